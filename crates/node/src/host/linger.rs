//! Lets the leader of a distant vote wait briefly for further ordered updates, as a database does in a group
//! commit. `src/replica_manager/positions.rs` makes the proposals.
//!
//! One vote is open at a time. If the next one began at once, the clients that have just got their replies
//! would always miss it, and each of their updates would take two round trips.
//!
//! To the protocol, proposals have room for no update during the wait. Then a copy of the leader's own
//! message `Chosen` arrives, and the leader continues. `proofs/coq/ForcedClaim.v` allows both at any time.

use crate::protocol::{ManagerState, Sequencing};
use chinwag_proto::{Ballot, Phase};
use std::time::Duration;

/// The leader waits at most for this part of the round trip of its last vote.
const WAIT_ONE_IN: u32 = 4;

/// With a shorter round trip, the clients would not be back in time.
const ROUND_TRIP_MIN: Duration = Duration::from_millis(8);

/// A wait of the leader between two proposals.
#[derive(Clone, Copy, Debug)]
pub(super) struct Linger {
    /// The proposal before the wait.
    ballot: Ballot,
    /// The wait ends with this number of requests, or at `until`.
    requests: usize,
    until: Duration,
}

impl Linger {
    /// Returns the wait that is worthwhile if a voter with this round trip completes the open vote.
    pub fn after_vote(now: Duration, state: &ManagerState, round_trip: Duration) -> Option<Self> {
        let Phase::Leader { proposal: Some(open), .. } = &state.sequencer.phase else {
            return None;
        };
        if round_trip < ROUND_TRIP_MIN {
            return None;
        }
        let requests = &state.sequencer.requests;
        let proposed = open.records.iter().filter_map(|record| requests.get(&record.update.id));
        let waiting = requests.len() - proposed.clone().count();
        // The clients of other replicas need a further round trip to come back.
        let returning = proposed.filter(|request| request.replies).count();
        // The wait must not delay more clients than it can help.
        if returning < waiting.max(1) {
            return None;
        }
        let until = now + round_trip / WAIT_ONE_IN;
        Some(Self { ballot: open.ballot, requests: waiting + returning, until })
    }

    /// Returns whether the replica leads and has no open proposal. Any other state ends a wait.
    pub fn is_possible(state: &ManagerState) -> bool {
        matches!(state.sequencer.phase, Phase::Leader { proposal: None, .. })
    }

    /// Returns the end of the wait, which is `now` if all clients are back.
    pub fn deadline(&self, now: Duration, state: &ManagerState) -> Duration {
        if state.sequencer.requests.len() >= self.requests { now } else { self.until }
    }

    /// Returns a wait that lasts until this time, even if all clients are back.
    pub fn postponed(self, until: Duration) -> Self {
        Self { requests: usize::MAX, until, ..self }
    }

    /// Returns the message with which the leader continues.
    pub fn end(self) -> Sequencing {
        Sequencing::Chosen { ballot: self.ballot }
    }
}

/// The simulator tests the duration of the wait, and whom it helps.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        host::{
            Host, HostConfig, Input,
            fixtures::{MEMBERS, MS, PEER, SECOND, TestStorage, address, config, update},
        },
        protocol::{ErasedOp, Message, ServiceTable, Update},
        transport::Link,
        wire::{ClusterId, Codec},
    };
    use chinwag_proto::{ClientId, Sender};
    use chinwag_services::{BankAccount, BankOp};

    fn codec() -> Codec {
        Codec::new(ClusterId(7), MEMBERS, ServiceTable::of::<BankAccount>())
    }

    fn deliver(host: &mut Host, sender: Sender, message: &Message) {
        let bytes = codec().encode_message(sender, message).unwrap();
        host.handle(MS, Input::Message { from: address(1).into(), bytes: &bytes }).unwrap();
    }

    fn from_voter(host: &mut Host, message: Sequencing) {
        deliver(host, Sender::Replica(PEER), &Message::Sequencing(message));
    }

    fn withdraw(host: &mut Host, client: u64) {
        let op = ErasedOp::new::<BankAccount>(BankOp::Withdraw(0));
        let message = Message::Update(Update { op, ..update(client, 0) });
        deliver(host, Sender::FrontEnd(ClientId(client)), &message);
    }

    fn open_ballot(host: &Host) -> Option<Ballot> {
        let Phase::Leader { proposal, .. } = &host.state().sequencer.phase else {
            panic!("the replica does not lead")
        };
        proposal.as_ref().map(|proposal| proposal.ballot)
    }

    /// Returns a leader and the ballot of its first vote, which has just ended. A second update is waiting.
    fn leader_after_vote(round_trip: Duration) -> (Host, Ballot) {
        let config = HostConfig { codec: codec(), ..config() };
        let mut host = Host::open(config, TestStorage::default(), (), Duration::ZERO).unwrap();
        host.set_peer(PEER, address(1));
        host.measure_links(MS, |_| Some(Link { round_trip, ..Link::default() }));
        withdraw(&mut host, 1);
        let view = host.state().replica.votes().view;
        from_voter(&mut host, Sequencing::Joined { view, accepted: None });
        let ballot = open_ballot(&host).unwrap();
        withdraw(&mut host, 2);
        from_voter(&mut host, Sequencing::Accepted { ballot });
        (host, ballot)
    }

    #[test]
    fn leader_waits_only_after_a_distant_vote() {
        let waits = [ROUND_TRIP_MIN - MS, ROUND_TRIP_MIN]
            .map(|round_trip| open_ballot(&leader_after_vote(round_trip).0).is_none());

        assert_eq!(waits, [false, true]);
    }

    #[test]
    fn late_vote_begins_no_wait() {
        let (mut host, ballot) = leader_after_vote(SECOND);
        withdraw(&mut host, 3);
        host.handle(MS, Input::Tick).unwrap();

        from_voter(&mut host, Sequencing::Accepted { ballot });

        assert!(open_ballot(&host).is_some() && host.linger.is_none());
    }

    #[test]
    fn wait_lasts_while_the_disk_is_full() {
        let (mut host, _) = leader_after_vote(SECOND);
        withdraw(&mut host, 3);

        let proposes = [(SECOND, true), (5 * SECOND, false)].map(|(now, is_full)| {
            host.storage_mut::<TestStorage>().is_full = is_full;
            assert!(host.handle(now, Input::Tick).unwrap().wake_at > now);
            open_ballot(&host).is_some()
        });

        assert_eq!(proposes, [false, true]);
    }
}
