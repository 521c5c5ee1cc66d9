//! Tests the decisions of the operator's commands when most members do not answer them.

use chinwag_node::{
    admin::{ClusterView, ClusterViewBuilder, CommandError, Configure, Environment, RestoreAdvice},
    config::Config,
    wire::{ConfigurationReply, ConfigurationRequest, Description, LinkError},
};
use chinwag_proto::{
    causal::ReplicaId,
    membership::{Configuration, MemberName, Membership, Setting},
};
use std::{io, num::NonZeroU64, path::Path, time::Duration};

const MEMBERSHIP: Membership = Membership::new(5);
const FILE: &str = "cluster = 'c'\nservice = 'kv'\nreplicas = ['a:1', 'b:1', 'c:1', 'd:1', 'e:1']";

/// Five members, of which only the first two answer.
struct Minority {
    config: Config,
    answers: [Description; 2],
    /// The reason why the others do not answer, if it is known.
    silence: Option<LinkError>,
    now: Duration,
}

impl Minority {
    fn new() -> Self {
        let config = Config::parse(Path::new("file"), FILE).unwrap();
        let answers = [0, 1].map(|id| Description {
            replica: ReplicaId(id),
            cluster: None,
            settings: FILE.into(),
            configuration: Configuration::founding(MEMBERSHIP, &config.replicas),
            unconfirmed: Vec::new(),
            is_leaving: false,
            replica_ts: MEMBERSHIP.zero(),
            heard: Vec::new(),
            is_outvoted: false,
            read_replicas: Vec::new(),
            awaits_data: false,
            is_damaged: false,
        });
        Self { config, answers, silence: None, now: Duration::ZERO }
    }

    fn address_to_restore(&mut self) -> Option<String> {
        let view = ClusterView::fetch(self).unwrap();
        RestoreAdvice::find(self, view).map(|advice| advice.best.unwrap().0)
    }
}

impl Environment for Minority {
    fn config(&self) -> &Config {
        &self.config
    }

    fn now(&self) -> Duration {
        self.now
    }

    fn sleep(&mut self, time: Duration) {
        self.now += time;
    }

    fn describe(&mut self, builder: &mut ClusterViewBuilder) {
        for (index, address) in builder.take_addresses().into_iter().enumerate() {
            let kind = io::ErrorKind::TimedOut;
            let error = self.silence.map_or(kind.into(), |cause| io::Error::new(kind, cause));
            builder.on_answer(address, self.answers.get(index).cloned().ok_or(error));
        }
    }

    fn ask(
        &mut self,
        _: &ClusterView,
        _: MemberName,
        _: ConfigurationRequest,
    ) -> Result<Option<ConfigurationReply>, CommandError> {
        Err(CommandError::new(1, "submitted"))
    }

    fn tell(&mut self, _: &str) {}

    fn confirm(&mut self, _: &str) -> Result<(), &'static str> {
        Ok(())
    }
}

#[test]
fn restore_prefers_ordered_updates_to_more_updates() {
    let mut cluster = Minority::new();
    cluster.answers[0].replica_ts.set(ReplicaId::SEQUENCER, 1);
    cluster.answers[1].replica_ts.set(ReplicaId(1), 9);

    assert_eq!(cluster.address_to_restore().as_deref(), Some("a:1"));
}

#[test]
fn slow_disks_need_no_restore() {
    let mut cluster = Minority { silence: Some(LinkError::SlowDisk), ..Minority::new() };

    assert_eq!(cluster.address_to_restore(), None);
}

#[test]
fn setting_is_submitted_if_a_member_hears_a_quorum() {
    let mut cluster = Minority::new();
    cluster.answers[0].heard = vec![ReplicaId(1), ReplicaId(2)];
    let view = ClusterView::fetch(&mut cluster).unwrap();

    let set = Configure::Set(Setting::AckReplicas, NonZeroU64::MIN);
    let outcome = set.run(&mut cluster, view, Duration::ZERO);

    assert_eq!(outcome.err().unwrap().message, "submitted");
}
