//! Asks for the place of a member, as soon as this reader has the data. `following.rs` keeps it up to date.
//!
//! The reader lets the members send a probe to its address, and asks for the join only when a majority has
//! reached it. Each step follows from the newest group record, so a reader that restarts continues by itself.

use super::Following;
use crate::{
    host::{Context, HostError, installer::SnapshotInstaller, state_machine::StateMachine},
    protocol::Gossip,
    wire::{GroupReply, GroupRequest, NameProbe, Packet},
};
use chinwag_proto::{
    ChangeRefusal, Group, GroupAction, GroupCommand, KeyId, MemberName, ReplicaId,
};
use std::{collections::BTreeSet, time::Duration};
use tracing::{info, warn};

/// How often a request is repeated.
const ASK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a majority may take to reach the address, while the reader itself hears the members.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a majority may take to reach a host name. Name servers can remember for half a minute that a new
/// name did not exist, as in Kubernetes.
const NAME_PROBE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a reader waits for the entry of a lost member, before it takes another one.
const CLOSING_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a warning about the same obstacle is repeated.
const WARN_INTERVAL: Duration = Duration::from_secs(30);

/// A reader that wants to become a member.
#[derive(Clone, Debug)]
pub struct Applicant {
    /// The address at which members and clients will reach it: `host:port`.
    pub address: String,
    /// The random number of its data directory.
    pub directory: u32,
}

/// The progress of a join.
#[derive(Debug)]
pub(in crate::host) struct Joining {
    applicant: Applicant,
    key: Option<KeyId>,
    ask_at: Duration,
    /// The members that have reached the address, and the time of the first probe.
    reached_by: BTreeSet<ReplicaId>,
    probed_at: Option<Duration>,
    has_warned_of_name: bool,
    /// When the reader began to wait for the closing of an entry.
    open_since: Option<Duration>,
    warned: Option<(ChangeRefusal, Duration)>,
    /// The member that this reader becomes when its journal is durable.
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
        let replica = machine.replica();
        self.joined =
            self.joined.or(machine.manager().joins_as(replica, reply, self.applicant.directory));
    }

    /// Queues the requests that are due. Errors: the join cannot succeed.
    pub fn ask(
        &mut self,
        cx: &mut Context,
        following: &Following,
        installer: &SnapshotInstaller,
    ) -> Result<(), HostError> {
        let now = cx.now;
        if now < self.ask_at {
            return Ok(());
        }
        self.ask_at = now + ASK_INTERVAL;
        if installer.is_active() || !following.is_current(now, cx.machine.replica().replica_ts()) {
            self.probed_at = None;
            return Ok(());
        }
        let group = cx.machine.manager().group(cx.machine.replica());
        let Applicant { address, directory } = self.applicant.clone();
        if group.owner_of(directory).is_some() {
            return Ok(());
        }
        if let Some(holder) = self.key.and_then(|key| group.holder_of(key)) {
            return Err(HostError::KeyInUse(holder));
        }
        if let Some(member) = group.find(&address) {
            // Only the operator can give up the updates of that member.
            self.warn_of(now, ChangeRefusal::InUse(member));
        } else if group.membership().lost != 0
            && now < *self.open_since.get_or_insert(now) + CLOSING_TIMEOUT
        {
            // Otherwise each timestamp would get a further entry.
        } else if self.is_reached(&group) {
            let action = GroupAction::Join { address, directory, key: self.key };
            let request = GroupRequest::Submit(
                group.timeline(),
                GroupCommand { changes: group.changes, action },
            );
            following.send_to_source(&Packet::GroupRequest(request), &mut cx.outbox);
        } else {
            let probe = self.next_probe(now, &group)?;
            following.send_to_all(&Packet::GroupRequest(probe), &mut cx.outbox);
        }
        Ok(())
    }

    /// Handles the reply of a member to a request.
    pub fn on_group_reply(&mut self, now: Duration, from: MemberName, reply: GroupReply) {
        match reply {
            GroupReply::Reached { directory } => {
                if directory == self.applicant.directory && self.reached_by.insert(from.id) {
                    info!("new replica: {from:?} reaches {}", self.applicant.address);
                }
            }
            // The next group record shows what to do.
            GroupReply::Submitted | GroupReply::Refused(ChangeRefusal::Changed) => {}
            GroupReply::Refused(objection) => self.warn_of(now, objection),
        }
    }

    fn warn_of(&mut self, now: Duration, objection: ChangeRefusal) {
        if self.warned.is_none_or(|(last, at)| last != objection || now >= at + WARN_INTERVAL) {
            self.warned = Some((objection, now));
            let remedy = match objection {
                ChangeRefusal::InUse(member) => {
                    format!(". If its data are lost, run `chinwag remove {member}`")
                }
                ChangeRefusal::NoMajority => ". Start them, or see `chinwag doctor`".into(),
                _ => String::new(),
            };
            warn!("new replica: waits, because {objection}{remedy}");
        }
    }

    /// Returns the request for a further probe. Errors: the members have had enough time.
    fn next_probe(&mut self, now: Duration, group: &Group) -> Result<GroupRequest, HostError> {
        let Applicant { address, directory } = self.applicant.clone();
        let waited = now.saturating_sub(*self.probed_at.get_or_insert(now));
        let members = group.members().map(|(name, _)| name);
        let silent: Vec<_> = members.filter(|name| !self.reached_by.contains(&name.id)).collect();
        match address.parse() {
            Ok(at) if waited < PROBE_TIMEOUT => Ok(GroupRequest::Probe { at, directory }),
            // Each member looks a name up itself, because it can have another meaning there, or none.
            Err(_) if waited < NAME_PROBE_TIMEOUT => {
                if waited >= PROBE_TIMEOUT && !self.has_warned_of_name {
                    self.has_warned_of_name = true;
                    warn!(
                        "new replica: waits, because the members {silent:?} do not reach {address}. Check \
                         the port, and that they can resolve this name"
                    );
                }
                Ok(GroupRequest::ProbeName(NameProbe { name: address, directory }))
            }
            Ok(_) | Err(_) => Err(HostError::Unreached { address, by: silent }),
        }
    }

    fn is_reached(&self, group: &Group) -> bool {
        let reached = group.members().filter(|(name, _)| self.reached_by.contains(&name.id));
        2 * reached.count() > group.members().count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chinwag_proto::Membership;

    #[test]
    fn name_is_probed_longer_than_an_address() {
        let group = Group::founding(Membership::of(1), &["rm0:7400".into()]);

        let seconds = ["10.0.0.1:7400", "new:7400"].map(|address| {
            let applicant = Applicant { address: address.into(), directory: 1 };
            let mut joining = Joining::new(applicant, None, Duration::ZERO);
            (0..100).find(|now| joining.next_probe(Duration::from_secs(*now), &group).is_err())
        });

        assert_eq!(seconds, [Some(10), Some(60)]);
    }
}
