//! The vote with outvoted members, and with members that leave.

use super::*;
use chinwag_proto::{GroupAction, GroupCommand, Timeline};

impl Members {
    /// Returns three members without load, of which rm0 leads.
    fn with_leader() -> Self {
        let mut members = Self::new(every::<1>);
        members.loaded.clear();
        members.order(0);
        members
    }

    fn with_outvoted_leader(damage: i64) -> Self {
        let mut members = Self::with_leader();
        members.damage(0, damage);
        members.run_until(|members| members.unready() == [0]);
        members.traffic.borrow_mut().sent.clear();
        members
    }

    /// Gives a member a forced update once, and waits for its position.
    #[track_caller]
    fn order(&mut self, at: u16) {
        let ordered = |members: &Self| members.cluster.host(at).status().value_ts.ordered();
        let before = ordered(self);
        self.add(at, FORCED);
        self.run_until(|members| ordered(members) > before);
    }

    /// Sends the request of an operator once.
    fn submit(&mut self, at: u16, action: GroupAction) {
        let request = GroupRequest::Submit(Timeline::FIRST, GroupCommand { changes: 0, action });
        self.cluster.send(Sender::Replica(ReplicaId::READER), at, &Packet::GroupRequest(request));
        self.step();
        assert!(self.replies.contains(&Packet::GroupReply(GroupReply::Submitted)));
    }

    /// The member keeps running, because it is never told to end.
    fn leave(&mut self, id: u16) {
        self.submit(id, GroupAction::Leave { id: ReplicaId(id), replica_ts: GROUP.zero() });
        self.lose(|_, _, packet| matches!(packet, Packet::Removed { .. }));
    }

    fn proposers(&self) -> Vec<u16> {
        self.senders(|sent| {
            matches!(sent, Packet::Message(Message::Sequencing(Sequencing::Propose(_))))
        })
    }
}

#[test]
fn outvoted_leader_decides_no_further_update() {
    for at in 0..3 {
        let mut members = Members::with_outvoted_leader(100);

        members.order(at);

        assert!(!members.proposers().contains(&0), "{:?}", members.proposers());
    }
}

#[test]
fn outvoted_member_votes_while_a_peer_is_absent() {
    let absences: [Selector; 2] =
        [|from, to, _| from == 1 || to == 1, |from, to, _| from == 2 || to == 2];
    for loses in absences {
        let mut members = Members::with_outvoted_leader(100);
        members.lose(loses);

        members.order(0);

        assert!(!members.proposers().contains(&0), "{:?}", members.proposers());
    }
}

#[test]
fn deadlines_of_an_outvoted_member_replace_no_leader() {
    let mut members = Members::with_outvoted_leader(TICKING);
    members.order(1);
    members.cluster.pass(SECOND);
    let view = |members: &Members| members.cluster.host(1).state().replica.votes().view;
    let before = view(&members);

    members.cluster.pass(10 * SECOND);

    assert_eq!(view(&members), before);
}

#[test]
fn alarm_ends_when_the_outvoted_member_has_left() {
    let mut members = Members::with_outvoted_leader(100);
    members.run_until(|members| members.alarms()[1..] == [[0], [0]]);

    members.leave(0);

    members.run_until(|members| members.alarms()[1..] == [NOBODY; 2]);
}

#[test]
fn outvoted_survivor_leads_its_recovery() {
    let mut members = Members::with_outvoted_leader(100);
    members.lose(|_, _, _| true);
    members.cluster.pass(10 * SECOND);

    members.submit(
        0,
        GroupAction::Recover {
            kept_keys: Vec::new(),
            timeline: Timeline { start: 1 << 50, random: 0 },
        },
    );

    members.run_until(|members| members.unready() == NOBODY);
    members.order(0);
}

#[test]
fn interrupted_leave_ends_under_ordered_load() {
    let mut members = Members::with_leader();
    members.lose(|from, _, _| from == 2);
    members.leave(2);

    for _ in 0..200 {
        members.order(0);
    }

    assert_eq!(members.cluster.host(0).group().members().count(), 2);
}
