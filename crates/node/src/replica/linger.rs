//! Lets a leader whose acceptors are far away wait briefly for further ordered updates before it proposes, as
//! a database does in a group commit. `src/ordered/proposals.rs` makes the proposals.
//!
//! Only one consensus round runs at a time. If the next one began immediately, the clients that have just got
//! their replies would always miss it, and each of their updates would take two round trips.
//!
//! The protocol knows nothing of the wait. The host sets the batch limit for proposals to zero, and later
//! wakes the leader with a duplicate of its own `Chosen` message. The claim that `proofs/` proves
//! allows both at any time.

use crate::protocol::{ConsensusMessage, ReplicaState};
use chinwag_proto::ordered::{Ballot, Phase};
use std::time::Duration;

/// The longest wait is the round-trip time of the last consensus round divided by this number.
const WAIT_ONE_IN: u32 = 4;

/// The leader does not wait below this round-trip time, because clients could not send their next updates in
/// time.
const ROUND_TRIP_MIN: Duration = Duration::from_millis(8);

/// A wait of the leader between two proposals.
#[derive(Clone, Copy, Debug)]
pub(super) struct Linger {
    /// The proposal before the wait.
    ballot: Ballot,
    /// The wait ends as soon as this many requests are queued, and at `until` at the latest.
    requests: usize,
    until: Duration,
}

impl Linger {
    /// Returns how to wait in case the vote that has just arrived completes the consensus round, or `None` if
    /// waiting would not pay off. `round_trip` is the round-trip time to the voter.
    pub fn after_vote(now: Duration, state: &ReplicaState, round_trip: Duration) -> Option<Self> {
        let Phase::Leader { proposal: Some(open), .. } = &state.consensus.phase else {
            return None;
        };
        if round_trip < ROUND_TRIP_MIN {
            return None;
        }

        let requests = &state.consensus.requests;
        let proposed = open.records.iter().filter_map(|record| requests.get(&record.update.id));
        let waiting = requests.len() - proposed.clone().count();
        // Count only the leader's own clients, because those of other replicas need another round trip to
        // send their next update.
        let returning = proposed.filter(|request| request.replies).count();
        // The wait must not delay more clients than it can help.
        if returning < waiting.max(1) {
            return None;
        }

        let until = now + round_trip / WAIT_ONE_IN;
        Some(Self { ballot: open.ballot, requests: waiting + returning, until })
    }

    /// Returns whether the replica leads and has no open proposal. Any other state ends a wait.
    pub fn is_possible(state: &ReplicaState) -> bool {
        matches!(state.consensus.phase, Phase::Leader { proposal: None, .. })
    }

    /// Returns the end of the wait, which is `now` if all expected requests have arrived.
    pub fn deadline(&self, now: Duration, state: &ReplicaState) -> Duration {
        if state.consensus.requests.len() >= self.requests { now } else { self.until }
    }

    /// Returns a wait that lasts until this time, even if all expected requests have arrived.
    pub fn postponed(self, until: Duration) -> Self {
        Self { requests: usize::MAX, until, ..self }
    }

    /// Returns the message with which the leader continues.
    pub fn end(self) -> ConsensusMessage {
        ConsensusMessage::Chosen { ballot: self.ballot }
    }
}

/// The simulator's tests cover the duration of the wait and its effect on clients.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        protocol::{ErasedOp, Message, ServiceVTable, Update},
        replica::{
            Host, HostConfig, Input,
            fixtures::{MEMBERS, MS, PEER, SECOND, TestStorage, address, config, update},
        },
        transport::Link,
        wire::{ClusterId, Codec},
    };
    use chinwag_proto::{Sender, causal::ClientId};
    use chinwag_service::demos::{BankAccount, BankOp};

    fn codec() -> Codec {
        Codec::new(ClusterId(7), MEMBERS, ServiceVTable::for_service::<BankAccount>())
    }

    fn deliver(host: &mut Host, sender: Sender, message: &Message) {
        let bytes = codec().encode_message(sender, message).unwrap();
        host.handle(MS, Input::Message { from: address(1).into(), bytes: &bytes }).unwrap();
    }

    fn from_acceptor(host: &mut Host, message: ConsensusMessage) {
        deliver(host, Sender::Replica(PEER), &Message::Consensus(message));
    }

    fn withdraw(host: &mut Host, client: u64) {
        let op = ErasedOp::new::<BankAccount>(BankOp::Withdraw(0));
        let message = Message::Update(Update { op, ..update(client, 0) });
        deliver(host, Sender::FrontEnd(ClientId(client)), &message);
    }

    fn open_ballot(host: &Host) -> Option<Ballot> {
        let Phase::Leader { proposal, .. } = &host.state().consensus.phase else {
            panic!("the replica does not lead")
        };
        proposal.as_ref().map(|proposal| proposal.ballot)
    }

    /// Returns a leader and the ballot of its first round, which has just ended. A second update is waiting.
    fn leader_after_vote(round_trip: Duration) -> (Host, Ballot) {
        let config = HostConfig { codec: codec(), ..config() };
        let mut host = Host::open(config, TestStorage::default(), (), Duration::ZERO).unwrap();
        host.set_peer(PEER, address(1));
        host.measure_links(MS, |_| Some(Link { round_trip, ..Link::default() }));

        withdraw(&mut host, 1);
        let view = host.state().durable.acceptor().view;
        from_acceptor(&mut host, ConsensusMessage::Joined { view, accepted: None });
        let ballot = open_ballot(&host).unwrap();
        withdraw(&mut host, 2);
        from_acceptor(&mut host, ConsensusMessage::Accepted { ballot });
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

        from_acceptor(&mut host, ConsensusMessage::Accepted { ballot });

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
