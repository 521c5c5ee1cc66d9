//! Tests the decisions of the operator's commands when members do not answer them.

use chinwag_node::{
    admin::{
        ClusterView, ClusterViewBuilder, CommandError, Configure, Environment, Obstacle, Remove,
        RestoreAdvice,
    },
    config::Config,
    wire::{ConfigurationReply, ConfigurationRequest, Description},
};
use chinwag_proto::{
    causal::ReplicaId,
    membership::{ChangeRefusal, Configuration, MemberName, Membership, Setting},
};
use std::{io, num::NonZeroU64, path::Path, time::Duration};

const MEMBERSHIP: Membership = Membership::new(5);
const FILE: &str = "cluster = 'c'\nservice = 'kv'\nreplicas = ['a:1', 'b:1', 'c:1', 'd:1', 'e:1']";

/// Five members, of which only the first few answer.
struct Members {
    config: Config,
    answers: Vec<Description>,
    /// The reason why the others do not answer, if it is known.
    silence: Option<Obstacle>,
    now: Duration,
    /// The addresses for which the last cluster view would have waited longer.
    missing: Vec<String>,
    /// The reply to each request. Without one, the first request ends the command.
    reply: Option<ConfigurationReply>,
    requests: usize,
}

impl Members {
    fn new() -> Self {
        Self::answering(2)
    }

    fn answering(count: u16) -> Self {
        let config = Config::parse(Path::new("file"), FILE).unwrap();
        let answers = (0..count).map(|id| Description {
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
        let answers = answers.collect();
        Self {
            config,
            answers,
            silence: None,
            now: Duration::ZERO,
            missing: Vec::new(),
            reply: None,
            requests: 0,
        }
    }

    fn address_to_restore(&mut self) -> Option<String> {
        let view = ClusterView::fetch(self).unwrap();
        RestoreAdvice::find(self, view).map(|advice| advice.best.unwrap().0)
    }
}

impl Environment for Members {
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
        let mut addresses = builder.take_addresses();
        addresses.sort();
        for (index, address) in addresses.into_iter().enumerate() {
            let kind = io::ErrorKind::TimedOut;
            let error =
                self.silence.clone().map_or(kind.into(), |cause| io::Error::new(kind, cause));
            builder.on_answer(address, self.answers.get(index).cloned().ok_or(error));
        }
        self.missing = builder.missing_answers().into_iter().collect();
    }

    fn ask(
        &mut self,
        _: &ClusterView,
        _: MemberName,
        _: ConfigurationRequest,
    ) -> Result<Option<ConfigurationReply>, CommandError> {
        self.requests += 1;
        self.reply.clone().map(Some).ok_or(CommandError::new(1, "submitted"))
    }

    fn tell(&mut self, _: &str) {}

    fn confirm(&mut self, _: &str) -> Result<(), &'static str> {
        Ok(())
    }
}

#[test]
fn restore_prefers_ordered_updates_to_more_updates() {
    let mut cluster = Members::new();
    cluster.answers[0].replica_ts.set(ReplicaId::SEQUENCER, 1);
    cluster.answers[1].replica_ts.set(ReplicaId(1), 9);

    assert_eq!(cluster.address_to_restore().as_deref(), Some("a:1"));
}

#[test]
fn busy_members_need_no_restore() {
    for obstacle in [Obstacle::SlowDisk, Obstacle::Busy] {
        let mut cluster = Members { silence: Some(obstacle), ..Members::new() };

        assert_eq!(cluster.address_to_restore(), None);
    }
}

#[test]
fn command_waits_only_for_answers_that_decide_its_outcome() {
    let missing = |answering, subject| {
        let mut cluster = Members::answering(answering);
        let _ = ClusterView::fetch_about(&mut cluster, subject);
        cluster.missing.join(" ")
    };

    assert_eq!(missing(0, "rm0"), "a:1 b:1 c:1 d:1 e:1");
    assert_eq!(missing(2, "rm0"), "c:1 d:1 e:1");
    assert_eq!(missing(3, "rm0"), "");
    assert_eq!(missing(3, "rm4"), "e:1");
    assert_eq!(missing(3, "d:1"), "d:1");
}

#[test]
fn advice_for_a_restore_waits_for_a_silent_read_replica() {
    let mut cluster = Members::new();
    cluster.config.read_replicas = vec!["f:1".into()];

    cluster.address_to_restore();

    assert_eq!(cluster.missing, ["c:1", "d:1", "e:1", "f:1"]);
}

#[test]
fn busy_member_is_not_removed_as_lost() {
    let mut cluster = Members { silence: Some(Obstacle::Busy), ..Members::answering(4) };
    let view = ClusterView::fetch(&mut cluster).unwrap();
    let remove = Remove { name: view.members()[4], timeout: Duration::MAX };

    let message = remove.run(&mut cluster, view).err().unwrap().message;

    assert!(message.starts_with("rm4 is not removed: it is running, but too busy"), "{message}");
}

#[test]
fn removal_as_lost_ends_if_the_member_answers_again() {
    let view = ClusterView::fetch(&mut Members::answering(4)).unwrap();
    let remove = Remove { name: view.members()[4], timeout: Duration::MAX };
    let reply = Some(ConfigurationReply::Refused(ChangeRefusal::NotLost));

    let outcome = remove.run(&mut Members { reply, ..Members::answering(5) }, view);

    let message = outcome.err().unwrap().message;
    assert!(message.contains("it is running after all"), "{message}");
}

#[test]
fn long_wait_costs_about_one_request_a_second() {
    let reply = Some(ConfigurationReply::Submitted);
    let mut cluster = Members { reply, ..Members::answering(4) };
    let view = ClusterView::fetch(&mut cluster).unwrap();
    let remove = Remove { name: view.members()[4], timeout: Duration::from_secs(60) };

    let outcome = remove.run(&mut cluster, view);

    assert!(outcome.is_err());
    assert!((60..80).contains(&cluster.requests), "{}", cluster.requests);
}

#[test]
fn setting_is_submitted_if_a_member_hears_a_quorum() {
    let mut cluster = Members::new();
    cluster.answers[0].heard = vec![ReplicaId(1), ReplicaId(2)];
    let view = ClusterView::fetch(&mut cluster).unwrap();

    let set = Configure::Set(Setting::AckReplicas, NonZeroU64::MIN);
    let outcome = set.run(&mut cluster, view, Duration::ZERO);

    assert_eq!(outcome.err().unwrap().message, "submitted");
}
