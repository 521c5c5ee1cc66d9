//! The vote at hosts in memory: outvoted members, and members that leave.

use super::*;
use chinwag_proto::{GroupAction, GroupCommand};

impl Network {
    /// Returns three members without load, of which rm0 leads.
    fn with_leader() -> Self {
        let mut network = Self::new(3, SECOND);
        network.loaded.clear();
        network.order(0);
        network
    }

    fn with_outvoted_leader(damage: i64) -> Self {
        let mut network = Self::with_leader();
        network.damage(0, damage);
        network.run_until(|network| network.unready() == [0]);
        network.proposers.clear();
        network
    }

    /// Gives a member a forced update once, and waits for its position.
    #[track_caller]
    fn order(&mut self, at: u16) {
        let ordered = |network: &Self| network.hosts[&at].status().value_ts.ordered();
        let before = ordered(self);
        self.updates += 1;
        let bytes = update(self.group, request(self.updates), self.group.zero(), FORCED);
        self.deliver(CLIENT, at, &bytes);
        self.run_until(|network| ordered(network) > before);
    }

    /// Sends the request of an operator once.
    fn submit(&mut self, at: u16, action: GroupAction) {
        let request = GroupRequest::Submit(GroupCommand { changes: 0, action });
        self.send(Sender::Replica(ReplicaId::READER), at, &Packet::GroupRequest(request));
        self.step();
        assert!(self.replies.contains(&Packet::GroupReply(GroupReply::Submitted)));
    }

    /// The member keeps running, because it is never told to end.
    fn leave(&mut self, id: u16) {
        self.submit(id, GroupAction::Leave { id: rm(id), replica_ts: self.group.zero() });
        self.loses = |_, _, packet| matches!(packet, Packet::Removed { .. });
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        self.run_until(|network| network.now >= end);
    }
}

#[test]
fn outvoted_leader_decides_no_further_update() {
    for at in 0..3 {
        let mut network = Network::with_outvoted_leader(100);

        network.order(at);

        assert!(!network.proposers.contains(&0), "{:?}", network.proposers);
    }
}

#[test]
fn outvoted_member_votes_while_a_peer_is_absent() {
    let absences: [fn(_, _, &_) -> _; 2] =
        [|from, to, _| from == 1 || to == 1, |from, to, _| from == 2 || to == 2];
    for loses in absences {
        let mut network = Network::with_outvoted_leader(100);
        network.loses = loses;

        network.order(0);

        assert!(!network.proposers.contains(&0), "{:?}", network.proposers);
    }
}

#[test]
fn deadlines_of_an_outvoted_member_replace_no_leader() {
    let mut network = Network::with_outvoted_leader(TICKING);
    network.order(1);
    network.pass(SECOND);
    let view = |network: &Network| network.hosts[&1].state().replica.votes().view;
    let before = view(&network);

    network.pass(10 * SECOND);

    assert_eq!(view(&network), before);
}

#[test]
fn alarm_ends_when_the_outvoted_member_has_left() {
    let mut network = Network::with_outvoted_leader(100);
    network.run_until(|network| network.alarms()[1..] == [[0], [0]]);

    network.leave(0);

    network.run_until(|network| network.alarms()[1..] == [NOBODY; 2]);
}

#[test]
fn outvoted_survivor_leads_its_recovery() {
    let mut network = Network::with_outvoted_leader(100);
    network.loses = |_, _, _| true;
    network.pass(10 * SECOND);

    network.submit(0, GroupAction::Recover { survivors: vec![rm(0)], floor: 1 });

    network.run_until(|network| network.unready() == NOBODY);
    network.order(0);
}

#[test]
fn interrupted_leave_ends_under_ordered_load() {
    let mut network = Network::with_leader();
    network.loses = |from, _, _| from == 2;
    network.leave(2);

    for _ in 0..200 {
        network.order(0);
    }

    assert_eq!(network.hosts[&0].group().members().count(), 2);
}
