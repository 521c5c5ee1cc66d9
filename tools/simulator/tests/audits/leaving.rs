//! Tests audits and consensus while a member leaves the cluster.

use super::*;
use chinwag_proto::membership::{ConfigurationAction, ConfigurationCommand, Timeline};

impl Members {
    /// Returns three members without load, of which rm0 leads.
    fn with_leader() -> Self {
        let mut members = Self::new(every::<1>);
        members.loaded.clear();
        members.order(0);
        members
    }

    /// Sends a forced update to a member without retries, and waits until that member has applied it.
    #[track_caller]
    fn order(&mut self, at: u16) {
        let ordered = |members: &Self| members.cluster.host(at).status().value_ts.ordered();
        let before = ordered(self);
        self.add(at, FORCED);
        self.run_until(|members| ordered(members) > before);
    }

    /// Sends an operator's reconfiguration request, without retries.
    fn submit(&mut self, at: u16, action: ConfigurationAction) {
        let request = ConfigurationRequest::Submit(
            Timeline::FIRST,
            ConfigurationCommand { changes: 0, action },
        );
        self.cluster.send(
            Sender::Replica(ReplicaId::READ_REPLICA),
            at,
            &Packet::ConfigurationRequest(request),
        );
        self.step();
        assert!(self.replies.contains(&Packet::ConfigurationReply(ConfigurationReply::Submitted)));
    }

    /// Makes a member leave. It keeps running afterwards, because the notices of its removal are dropped.
    fn leave(&mut self, id: u16) {
        self.submit(
            id,
            ConfigurationAction::Leave { id: ReplicaId(id), replica_ts: MEMBERSHIP.zero() },
        );
        self.lose(|_, _, packet| matches!(packet, Packet::Removed { .. }));
    }
}

#[test]
fn alarm_ends_when_the_outvoted_member_has_left() {
    let mut members = Members::with_leader();
    members.damage(0, 100);
    members.run_until(|members| members.alarms()[1..] == [[0], [0]]);

    members.leave(0);

    members.run_until(|members| members.alarms()[1..] == [NOBODY; 2]);
}

#[test]
fn interrupted_leave_ends_under_ordered_load() {
    let mut members = Members::with_leader();
    members.lose(|from, _, _| from == 2);
    members.leave(2);

    for _ in 0..200 {
        members.order(0);
    }

    assert_eq!(members.cluster.host(0).configuration().members().count(), 2);
}
