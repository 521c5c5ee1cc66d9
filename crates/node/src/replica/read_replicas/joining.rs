//! Turns a read replica into a member as soon as it has caught up. `following.rs` keeps it up to date
//! meanwhile.
//!
//! The read replica first asks the members to probe its address, and requests the reconfiguration only when a
//! quorum has reached it. Each step is derived from the newest configuration, so the join continues by itself
//! after a restart.

use super::Following;
use crate::{
    protocol::Gossip,
    replica::{
        HostError, HostParts, snapshot::installer::SnapshotInstaller, state_machine::StateMachine,
    },
    wire::{ConfigurationReply, ConfigurationRequest, NameProbe, Packet},
};
use chinwag_proto::{
    causal::ReplicaId,
    membership::{
        ChangeRefusal, Configuration, ConfigurationAction, ConfigurationCommand, KeyId, MemberName,
    },
};
use std::{collections::BTreeSet, time::Duration};
use tracing::{info, warn};

/// How often a request is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How long a quorum may take to reach the address, while the read replica itself hears the members.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a quorum may take to reach a host name. Name servers can remember for half a minute that a new
/// name did not exist, as in Kubernetes.
const NAME_PROBE_TIMEOUT: Duration = Duration::from_secs(60);

/// A member that is removed by force leaves its entry of the vector timestamps behind, and the cluster must
/// *close* that entry before it can be reused. The read replica waits this long for that, and then joins with
/// another entry.
const CLOSING_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a warning about the same obstacle is repeated.
const WARN_INTERVAL: Duration = Duration::from_secs(30);

/// A read replica that wants to become a member.
#[derive(Clone, Debug)]
pub struct Applicant {
    /// The address at which members and clients will reach it: `host:port`.
    pub address: String,
    /// The random number that identifies its data directory.
    pub directory: u32,
}

/// The progress of a join.
#[derive(Debug)]
pub(in crate::replica) struct Joining {
    applicant: Applicant,
    key: Option<KeyId>,
    ask_at: Duration,
    /// The members that have reached the address.
    reached_by: BTreeSet<ReplicaId>,
    /// When the members were first asked to probe the address.
    probed_at: Option<Duration>,
    has_warned_of_name: bool,
    /// When the read replica began to wait for a lost member's timestamp entry to become reusable.
    open_since: Option<Duration>,
    warned: Option<(ChangeRefusal, Duration)>,
    /// The member that this read replica becomes when its journal is durable.
    joined: Option<MemberName>,
}

impl Joining {
    pub fn new(applicant: Applicant, key: Option<KeyId>, now: Duration) -> Self {
        Self {
            applicant,
            key,
            ask_at: now,
            reached_by: BTreeSet::new(),
            probed_at: None,
            has_warned_of_name: false,
            open_since: None,
            warned: None,
            joined: None,
        }
    }

    pub fn joined(&self) -> Option<MemberName> {
        self.joined
    }

    pub fn deadline(&self) -> Duration {
        self.ask_at
    }

    /// Notes that the protocol has handled the reply of a member.
    pub fn on_reply(&mut self, reply: &Gossip, machine: &StateMachine) {
        let replica = machine.durable();
        self.joined =
            self.joined.or(machine.node().joins_as(replica, reply, self.applicant.directory));
    }

    /// Queues the next request of the join, if it is due. Fails if a member already uses this replica's key,
    /// or if no quorum has reached its address in time.
    pub fn send_requests(
        &mut self,
        cx: &mut HostParts,
        following: &Following,
        installer: &SnapshotInstaller,
    ) -> Result<(), HostError> {
        let now = cx.now;
        if now < self.ask_at {
            return Ok(());
        }
        self.ask_at = now + RETRY_INTERVAL;

        if installer.is_active() || !following.is_current(now, cx.machine.durable().replica_ts()) {
            self.probed_at = None;
            return Ok(());
        }

        let configuration = cx.machine.node().configuration(cx.machine.durable());
        let Applicant { address, directory } = self.applicant.clone();
        if configuration.owner_of(directory).is_some() {
            return Ok(());
        }
        if let Some(holder) = self.key.and_then(|key| configuration.holder_of(key)) {
            return Err(HostError::KeyInUse(holder));
        }

        if let Some(member) = configuration.find(&address) {
            // Another member has this address. Only the operator may remove it, because that can lose
            // updates.
            self.warn_of(now, ChangeRefusal::InUse(member));
        } else if configuration.membership().lost != 0
            && now < *self.open_since.get_or_insert(now) + CLOSING_TIMEOUT
        {
            // Wait to reuse the lost member's entry, because a new entry would make every timestamp longer.
        } else if self.is_reached_by_quorum(&configuration) {
            let action = ConfigurationAction::Join { address, directory, key: self.key };
            let request = ConfigurationRequest::Submit(
                configuration.timeline(),
                ConfigurationCommand { changes: configuration.changes, action },
            );
            following.send_to_source(&Packet::ConfigurationRequest(request), &mut cx.outbox);
        } else {
            let probe = self.next_probe(now, &configuration)?;
            following.send_to_all(&Packet::ConfigurationRequest(probe), &mut cx.outbox);
        }
        Ok(())
    }

    /// Handles the reply of a member to a request.
    pub fn on_configuration_reply(
        &mut self,
        now: Duration,
        from: MemberName,
        reply: ConfigurationReply,
    ) {
        match reply {
            ConfigurationReply::Reached { directory } => {
                if directory == self.applicant.directory && self.reached_by.insert(from.id) {
                    info!("new replica: {from:?} reaches {}", self.applicant.address);
                }
            }
            // Nothing to do: `send_requests` derives the next step from the next configuration.
            ConfigurationReply::Submitted | ConfigurationReply::Refused(ChangeRefusal::Changed) => {
            }
            ConfigurationReply::Refused(objection) => self.warn_of(now, objection),
        }
    }

    fn warn_of(&mut self, now: Duration, objection: ChangeRefusal) {
        if self.warned.is_none_or(|(last, at)| last != objection || now >= at + WARN_INTERVAL) {
            self.warned = Some((objection, now));
            let remedy = match objection {
                ChangeRefusal::InUse(member) => {
                    format!(". If its data are lost, run `chinwag remove {member}`")
                }
                ChangeRefusal::NoQuorum => ". Start them, or see `chinwag doctor`".into(),
                _ => String::new(),
            };
            warn!("new replica: waits, because {objection}{remedy}");
        }
    }

    /// Returns the next probe request. Fails if the members have not reached the address within the timeout.
    fn next_probe(
        &mut self,
        now: Duration,
        configuration: &Configuration,
    ) -> Result<ConfigurationRequest, HostError> {
        let Applicant { address, directory } = self.applicant.clone();
        let waited = now.saturating_sub(*self.probed_at.get_or_insert(now));
        let members = configuration.members().map(|(name, _)| name);
        let silent: Vec<_> = members.filter(|name| !self.reached_by.contains(&name.id)).collect();

        match address.parse() {
            Ok(at) if waited < PROBE_TIMEOUT => Ok(ConfigurationRequest::Probe { at, directory }),
            // Each member resolves the host name itself, because it may resolve differently there, or not at
            // all.
            Err(_) if waited < NAME_PROBE_TIMEOUT => {
                if waited >= PROBE_TIMEOUT && !self.has_warned_of_name {
                    self.has_warned_of_name = true;
                    warn!(
                        "new replica: waits, because the members {silent:?} do not reach {address}. Check \
                         the port, and that they can resolve this name"
                    );
                }
                Ok(ConfigurationRequest::ProbeName(NameProbe { name: address, directory }))
            }
            Ok(_) | Err(_) => Err(HostError::Unreached { address, by: silent }),
        }
    }

    fn is_reached_by_quorum(&self, configuration: &Configuration) -> bool {
        let reached =
            configuration.members().filter(|(name, _)| self.reached_by.contains(&name.id));
        2 * reached.count() > configuration.members().count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chinwag_proto::membership::Membership;

    #[test]
    fn name_is_probed_longer_than_an_address() {
        let configuration = Configuration::founding(Membership::new(1), &["rm0:7400".into()]);

        let seconds = ["10.0.0.1:7400", "new:7400"].map(|address| {
            let applicant = Applicant { address: address.into(), directory: 1 };
            let mut joining = Joining::new(applicant, None, Duration::ZERO);
            (0..100)
                .find(|now| joining.next_probe(Duration::from_secs(*now), &configuration).is_err())
        });

        assert_eq!(seconds, [Some(10), Some(60)]);
    }
}
