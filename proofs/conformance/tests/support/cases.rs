//! The cases of `proofs/conformance/tests/negative_controls.rs`: states and inputs for which a deliberately
//! broken rule gives another result than the correct one. A name in backticks at the start of a comment is
//! the corresponding Coq definition or model.

use chinwag_models::Transcript;
use chinwag_proto::{
    Effects, Gossip, Message, Sender, Timer,
    causal::{ClientId, LogRecord, ReplicaId, RequestId, Serial, Timestamp, Update},
    membership::{Configuration, GAP_NUMBERS, Gap, MemberState, Membership, Period},
    node::{DurableState, Input, ReplicaNode, ReplicaState},
    ordered::{Ballot, ConsensusMessage, Proposal, View},
    service::Service,
};
use std::sync::Arc;

pub const CLIENT: ClientId = ClientId(0);
pub const OTHER: ClientId = ClientId(1);

/// A replica, with its constants and its state.
#[derive(Clone)]
pub struct Rm(pub ReplicaNode, pub ReplicaState<Transcript>);

impl Rm {
    /// Creates a replica of a cluster of three.
    pub fn new(id: u16) -> Rm {
        Rm::in_cluster(Membership::new(3), id)
    }

    pub fn in_cluster(membership: Membership, id: u16) -> Rm {
        let node = ReplicaNode::new(ReplicaId(id), membership);
        let replica = DurableState::empty(membership.replicas.into());
        let state = node.start(replica, &mut Effects::default());
        Rm(node, state)
    }

    pub fn handle(&mut self, input: Input<Transcript>) -> Effects<Transcript> {
        let mut fx = Effects::default();
        self.0.handle(&mut self.1, input, &mut fx);
        fx
    }

    pub fn after(mut self, input: Input<Transcript>) -> Rm {
        self.handle(input);
        self
    }

    /// Returns the gossip of this replica for another one.
    pub fn gossip_for(&mut self, to: u16) -> Gossip<Transcript> {
        let fx = self.handle(Input::Timer(Timer::Gossip { to: ReplicaId(to) }));
        fx.sends
            .into_iter()
            .find_map(|(_, message)| match message {
                Message::Gossip(gossip) => Some(gossip),
                _ => None,
            })
            .expect("it has news")
    }

    pub fn receive_gossip(&mut self, from: &mut Rm) {
        let gossip = from.gossip_for(self.0.id.0);
        self.handle(gossip_input(from.0.id.0, gossip));
    }
}

pub fn ts<const N: usize>(entries: [u64; N]) -> Timestamp {
    entries.into_iter().collect()
}

pub fn serial(number: u64) -> Serial {
    Serial { incarnation: 0, number }
}

/// Returns an update of this client. It acknowledges all requests before `acknowledged`.
pub fn update<const N: usize>(
    client: ClientId,
    number: u64,
    acknowledged: u64,
    prev: [u64; N],
) -> Input<Transcript> {
    let id = RequestId { client, serial: serial(number) };
    let acknowledged = serial(acknowledged);
    let op = (10 * client.0 + number) as u8;
    let update = Update::new(op, ts(prev), id, acknowledged, Default::default());
    Input::Message(Sender::FrontEnd(client), Message::Update(update))
}

pub fn gossip_input(from: u16, gossip: Gossip<Transcript>) -> Input<Transcript> {
    Input::Message(Sender::Replica(ReplicaId(from)), Message::Gossip(gossip))
}

pub type Case = (Rm, Input<Transcript>);

/// `o2'`: the dependency of an update arrives last, together with another record that becomes stable only
/// then and has the lower key.
pub fn late_cause() -> Case {
    let mut rm1 = Rm::new(1).after(update(CLIENT, 1, 0, [0, 0, 0]));
    let mut rm0 = Rm::new(0).after(update(CLIENT, 2, 0, [0, 1, 0]));
    let mut rm2 = Rm::new(2).after(update(OTHER, 1, 0, [1, 1, 0]));
    rm2.receive_gossip(&mut rm0);
    let gossip = rm1.gossip_for(2);
    rm2.handle(update(OTHER, 2, 0, [0, 1, 0]));
    (rm2, gossip_input(1, gossip))
}

/// `sent-twice`: two replicas recorded the same update.
pub fn second_record() -> Case {
    let rm0 = Rm::new(0).after(update(CLIENT, 1, 0, [0, 0, 0]));
    let mut rm1 = Rm::new(1).after(update(CLIENT, 1, 0, [0, 0, 0]));
    let gossip = rm1.gossip_for(0);
    (rm0, gossip_input(1, gossip))
}

/// Returns gossip with two updates for rm1.
pub fn two_records() -> Gossip<Transcript> {
    let rm0 = Rm::new(0).after(update(CLIENT, 1, 0, [0; 3]));
    rm0.after(update(CLIENT, 2, 0, [1, 0, 0])).gossip_for(1)
}

/// `second_half`: the first record of a gossip message is missing.
pub fn second_half() -> Case {
    let mut gossip = two_records();
    gossip.log.remove(0);
    (Rm::new(1), gossip_input(0, gossip))
}

/// `back0`: one of the two peers has acknowledged the record.
pub fn one_has_it() -> Case {
    let mut rm0 = Rm::new(0).after(update(CLIENT, 1, 0, [0; 3]));
    let mut rm2 = Rm::new(2);
    rm2.receive_gossip(&mut rm0);
    let gossip = rm2.gossip_for(0);
    (rm0, gossip_input(2, gossip))
}

/// `all_have_it`: a record is blocked on missing dependencies, and both peers have it too.
pub fn all_have_what_waits() -> Case {
    both_have_it(Rm::new(0).after(update(CLIENT, 2, 0, [0, 1, 0])))
}

/// rm1 has acknowledged all records of rm0, and now rm2 does so too.
fn both_have_it(mut rm0: Rm) -> Case {
    let mut rm1 = Rm::new(1);
    let mut rm2 = Rm::new(2);
    rm1.receive_gossip(&mut rm0);
    rm2.receive_gossip(&mut rm0);
    rm0.receive_gossip(&mut rm1);
    let gossip = rm2.gossip_for(0);
    (rm0, gossip_input(2, gossip))
}

/// `again0`: a replica restarts when no peer has its record.
pub fn holds_one() -> Rm {
    Rm::new(0).after(update(CLIENT, 1, 0, [0; 3]))
}

/// `all_heard`: both peers have acknowledged the record, and an update may acknowledge the previous one.
pub fn all_heard(acknowledged: u64) -> Case {
    let mut rm0 = Rm::new(0).after(update(CLIENT, 1, 0, [0; 3]));
    rm0.handle(update(CLIENT, 2, acknowledged, [1, 0, 0]));
    both_have_it(rm0)
}

/// `all_heard 0`: nothing is acknowledged.
pub fn unacknowledged() -> Case {
    all_heard(0)
}

/// `says_finished`: an update acknowledges the previous one, and no peer has received it.
pub fn says_finished() -> Case {
    (holds_one(), update(CLIENT, 2, 2, [1, 0, 0]))
}

/// `late-duplicates`: a copy of the first update arrives after its identifier was forgotten.
pub fn late_copy() -> Case {
    let (rm0, last) = all_heard(2);
    (rm0.after(last), update(CLIENT, 1, 0, [0; 3]))
}

/// `late_half`: the second half of a gossip message arrives and claims all records.
pub fn late_half() -> Case {
    let (rm, input) = second_half();
    let Input::Message(_, Message::Gossip(mut gossip)) = input else { unreachable!() };
    gossip.complete = true;
    (rm, gossip_input(0, gossip))
}

/// Returns the first half of a gossip message. It claims only the records that it carries, and is not marked
/// as the last.
pub fn first_half() -> Case {
    let half = two_records().fragments(1, |_| 1).swap_remove(0);
    (Rm::new(1), gossip_input(0, half))
}

/// `lie`: an update with impossible dependencies.
pub fn lie() -> Case {
    (Rm::new(0), update(CLIENT, 1, 0, [5, 0, 0]))
}

/// `after1`: an update with a missing dependency.
pub fn builds_on_another() -> Case {
    (Rm::new(0), update(CLIENT, 1, 0, [0, 1, 0]))
}

/// `waits`: a query whose client has seen an update that is missing here.
pub fn early_query() -> Case {
    let query = Message::Query {
        id: RequestId { client: CLIENT, serial: serial(1) },
        prev: ts([1, 0, 0]),
        query: (),
    };
    (Rm::new(1), Input::Message(Sender::FrontEnd(CLIENT), query))
}

/// `two_with`: a replica accepts an update.
pub fn first_update() -> Case {
    (Rm::new(0), update(CLIENT, 1, 0, [0; 3]))
}

/// `never_told`: gossip that asks for an acknowledgement arrives. The receiver does not relay, because it
/// would then have further reasons to send gossip, and to ask for an acknowledgement.
pub fn asked_for_a_receipt() -> Case {
    let mut rm0 = Rm::new(0).after(update(CLIENT, 1, 0, [0; 3]));
    let mut rm1 = Rm::new(1);
    rm1.0.relays = false;
    (rm1, gossip_input(0, rm0.gossip_for(1)))
}

/// `echoes`: the replica sends the acknowledgement.
pub fn receipt() -> Case {
    let (rm1, gossip) = asked_for_a_receipt();
    (rm1.after(gossip), Input::Timer(Timer::Gossip { to: ReplicaId(0) }))
}

/// `kept_and_waiting`, in a cluster of two: a query waits at rm1 for an update, and the update arrives.
pub fn asked_before() -> Case {
    let membership = Membership::new(2);
    let mut rm0 = Rm::in_cluster(membership, 0).after(update(CLIENT, 1, 0, [0; 2]));
    let query = Message::Query {
        id: RequestId { client: OTHER, serial: serial(1) },
        prev: ts([1, 0]),
        query: (),
    };
    let rm1 = Rm::in_cluster(membership, 1).after(Input::Message(Sender::FrontEnd(OTHER), query));
    (rm1, gossip_input(0, rm0.gossip_for(1)))
}

/// `taken_by_read_replica`: an update arrives at a read replica.
pub fn at_a_read_replica() -> Case {
    (Rm::in_cluster(Membership::new(2), ReplicaId::READ_REPLICA.0), update(CLIENT, 1, 0, [0; 2]))
}

// ---- cases for the further controls ----

/// Update 2 arrives and acknowledges update 1.
pub fn acknowledging() -> Case {
    let rm0 = Rm::new(0).after(update(CLIENT, 1, 0, [0; 3]));
    let gossip = rm0.after(update(CLIENT, 2, 2, [1, 0, 0])).gossip_for(1);
    (Rm::new(1), gossip_input(0, gossip))
}

/// All replicas have the acknowledgement of update 1 while a second record of it is blocked.
pub fn acknowledged_and_waiting() -> Case {
    let rm0 = Rm::new(0).after(update(CLIENT, 1, 0, [0; 3]));
    let mut rm0 = rm0.after(update(CLIENT, 2, 2, [1, 0, 0]));
    let mut rm1 = Rm::new(1).after(update(CLIENT, 1, 0, [0, 0, 1]));
    let mut rm2 = Rm::new(2);
    rm0.receive_gossip(&mut rm1);
    rm1.receive_gossip(&mut rm0);
    rm2.receive_gossip(&mut rm0);
    rm0.receive_gossip(&mut rm1);
    let gossip = rm2.gossip_for(0);
    (rm0, gossip_input(2, gossip))
}

/// The replica has a record that rm1 lacks.
pub fn news() -> Case {
    let rm0 = Rm::new(0).after(update(CLIENT, 1, 0, [0; 3]));
    (rm0, Input::Timer(Timer::Gossip { to: ReplicaId(1) }))
}

/// A copy of a blocked update arrives.
pub fn waits_already() -> Case {
    let again = || update(CLIENT, 1, 0, [0, 1, 0]);
    (Rm::new(0).after(again()), again())
}

// ---- cases for `tests/membership.rs` ----

/// Returns gossip of rm1 with a record of one update from each of these origins, with these dependencies.
fn copies_of_an_update(period: Period, copies: &[(u16, [u64; 3])]) -> Gossip<Transcript> {
    let id = RequestId { client: CLIENT, serial: serial(1) };
    let mut gossip = Gossip::new(Vec::new(), ts([0; 3]));
    for (origin, prev) in copies {
        let origin = ReplicaId(*origin);
        let update =
            Update { period, ..Update::new(1, ts(*prev), id, serial(0), Default::default()) };
        gossip.log.push(Arc::new(LogRecord::new(origin, ts(*prev).with(origin, 1), update)));
        gossip.ts.set(origin, 1);
    }
    gossip
}

/// Returns a configuration of epoch 1, in which all three members have this period.
fn renewed(period: Period) -> Configuration {
    let mut next =
        Configuration { epoch: 1, period, ..Configuration::founding(Membership::new(3), &[]) };
    for member in &mut next.entries {
        (member.period, member.previous_period) = (period, period);
    }
    next
}

/// A replica enters an epoch when it has a record of a much later period.
pub fn record_of_a_later_period() -> Case {
    let mut gossip = copies_of_an_update(5, &[(1, [0; 3])]);
    gossip.configuration.record = Some(Arc::new(renewed(0)));
    (Rm::new(0), gossip_input(1, gossip))
}

/// The period of an applied update ends while a second record of it is blocked.
pub fn period_ends_while_blocked() -> Case {
    let mut gossip = copies_of_an_update(0, &[(1, [0; 3]), (2, [0, 7, 0])]);
    gossip.configuration.record = Some(Arc::new(renewed(5)));
    (Rm::new(0), gossip_input(1, gossip))
}

/// A record arrives from a replica that has the entry of a member, but is another one.
pub fn gossip_of_a_stranger() -> Case {
    let mut gossip = copies_of_an_update(0, &[(1, [0; 3])]);
    gossip.configuration.sender.generation = 1;
    (Rm::new(0), gossip_input(1, gossip))
}

/// A replica lacks the cut of a proposal, and hears that the leader has trimmed these records.
pub fn cut_is_trimmed() -> Case {
    let cut = ts([0, 5, 0]);
    let ballot = Ballot { view: View { round: 1, leader: ReplicaId(1) }, count: 1 };
    let configuration = Some(Arc::new(Configuration { cut: cut.clone(), ..renewed(0) }));
    let proposal = Arc::new(Proposal { ballot, records: Vec::new(), configuration });
    let message = Message::Consensus(ConsensusMessage::Propose(proposal));
    let rm0 = Rm::new(0).after(Input::Message(Sender::Replica(ReplicaId(1)), message));

    let mut gossip = Gossip::new(Vec::new(), cut.clone());
    gossip.configuration.trimmed = Some(cut);
    (rm0, gossip_input(1, gossip))
}

/// Returns gossip of rm1 that closes the empty entry of rm0, in a configuration with this cut.
pub fn closing_of_rm0<S: Service>(cut: [u64; 3]) -> Input<S> {
    let gaps = vec![Gap { origin: ReplicaId(0), last: 0, end: GAP_NUMBERS }];
    let mut closing = Configuration { epoch: 2, changes: 1, cut: ts(cut), gaps, ..renewed(0) };
    closing.entries[0].state = MemberState::Free;

    let mut fragment = Gossip { complete: false, ..Gossip::new(Vec::new(), ts([0; 3])) };
    fragment.configuration.sender.epoch = closing.epoch;
    fragment.configuration.record = Some(Arc::new(closing));
    Input::Message(Sender::Replica(ReplicaId(1)), Message::Gossip(fragment))
}

/// An update arrives at a lost member that has passed its own gap, but lacks the cut of the closing epoch.
pub fn update_after_own_gap() -> Case {
    (Rm::new(0).after(closing_of_rm0([0, 1, 0])), update(CLIENT, 1, 0, [0; 3]))
}
