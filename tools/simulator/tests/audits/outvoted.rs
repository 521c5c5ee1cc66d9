//! Tests what a member of the store does once an audit has outvoted it. That member is always rm0, which
//! leads until then.

use super::{SECOND, every, is_audit};
use crate::exports::{Reply, ask, capture};
use chinwag_harness::blocking::{SharedCluster, TestClient, Traffic, first_update};
use chinwag_model_catalogue::store::{LOCK, texts, write};
use chinwag_node::{
    client::ClientError,
    protocol::{ConsensusMessage, ErasedQuery, Message},
    transport::Clock,
    wire::{CaptureState, Cause, ConfigurationRequest, ExportStep, Packet, Readiness, Since},
};
use chinwag_proto::{
    Refusal, Sender,
    causal::{ReplicaId, Timestamp, Update},
    membership::{ConfigurationAction, ConfigurationCommand, Timeline},
};
use chinwag_service::store::{Condition, Store, StoreOp, StoreQuery};
use chinwag_simulator::{machine::Node, plan::STORE};
use std::{assert_matches, cell::RefCell, rc::Rc, task::Waker};

const KEY: &str = "balance";

struct Site {
    cluster: SharedCluster<Store>,
    traffic: Rc<RefCell<Traffic>>,
}

impl Site {
    /// Starts three members. rm0 leads and has a wrong value, which no audit finds before [`Site::audit`].
    fn diverged() -> Self {
        let cluster = SharedCluster::starting(3);
        cluster.cluster().plan.service = STORE;
        cluster.set_peer_delay(3, 20);
        cluster.keep_replies_in_order();
        let traffic = cluster.watch();
        traffic.borrow_mut().loses = |_, _, packet| is_audit(packet);
        cluster.restart_with(every::<1>);
        let site = Self { cluster, traffic };

        site.client(0).update(lock("other", 3_600_000)).unwrap();
        site.cluster.pass(SECOND);
        for (at, text) in [(0, "wrong"), (1, "right"), (2, "right")] {
            site.cluster.send_update(at, first_write(text));
        }
        site.cluster.pass(SECOND);

        assert_eq!(site.stored(KEY), [["wrong"], ["right"], ["right"]]);
        assert_eq!(site.leaders(), [0]);
        site.cluster.take_replies();
        site
    }

    fn outvoted() -> Self {
        let site = Self::diverged();
        site.audit();
        site
    }

    /// Runs until an audit has outvoted rm0.
    fn audit(&self) {
        self.traffic.borrow_mut().loses = |_, _, _| false;
        self.run_until(|| self.cluster.host(0).status().readiness() == Readiness::Diverged);
    }

    #[track_caller]
    fn run_until(&self, holds: impl Fn() -> bool) {
        let end = self.cluster.now() + 30 * SECOND;
        while !holds() {
            assert!(self.cluster.now() < end, "the condition never holds");
            self.cluster.pass(SECOND / 100);
        }
    }

    fn client(&self, at: u16) -> TestClient<Store> {
        self.cluster.client_of(at, 10 * SECOND)
    }

    fn stored(&self, key: &str) -> [Vec<String>; 3] {
        [0, 1, 2].map(|at| texts(&self.cluster.value(at), key))
    }

    fn leaders(&self) -> Vec<u16> {
        (0..3).filter(|at| self.cluster.host(*at).status().leads).collect()
    }

    /// Returns the members that send such a packet within the next five seconds.
    fn next_senders(&self, is_wanted: fn(&Packet) -> bool) -> Vec<u16> {
        self.traffic.borrow_mut().sent.clear();
        self.cluster.pass(5 * SECOND);
        self.traffic.borrow().senders(is_wanted)
    }
}

/// Returns an update that has the same identifier for each text, so a member applies only the first.
fn first_write(text: &str) -> Update<Store> {
    first_update(77, Timestamp::zero(3), write(KEY, text, None))
}

fn refusal<T>(result: Result<T, ClientError>) -> Option<Refusal> {
    match result {
        Err(ClientError::Unavailable { refusal, cause: Cause::Outvoted, .. }) => Some(refusal),
        _ => None,
    }
}

fn lookup() -> StoreQuery {
    StoreQuery::Lookup(KEY.into())
}

fn lock(key: &str, ttl_ms: u64) -> StoreOp {
    StoreOp::Lock { key: key.into(), holder: "ann".into(), ttl_ms, fence: None }
}

/// Returns an update whose condition holds only for the wrong value.
fn pay_if_wrong() -> StoreOp {
    StoreOp::Batch {
        conditions: vec![Condition::Equals { key: KEY.into(), value: "wrong".into() }],
        changes: vec![write("paid", "yes", None)],
    }
}

#[test]
fn requests_are_refused_also_after_a_restart() {
    let site = Site::outvoted();
    let errors = || {
        let updates = [write("new", "text", None), pay_if_wrong()];
        let [causal, ordered] = updates.map(|op| refusal(site.client(0).update(op)));
        [refusal(site.client(0).query(lookup())), causal, ordered]
    };

    let before = errors();
    site.traffic.borrow_mut().loses = |_, _, packet| is_audit(packet);
    site.cluster.restart(0);

    assert_eq!([before, errors()], [[Some(Refusal::Damaged); 3]; 2]);
    assert_eq!(site.stored(KEY), [["wrong"], ["right"], ["right"]]);
}

#[test]
fn client_gets_the_value_of_another_member() {
    let site = Site::diverged();
    let mut client = site.cluster.client(0, 10 * SECOND);
    let before = client.query(lookup()).unwrap();

    site.audit();

    assert_eq!([before.texts(), client.query(lookup()).unwrap().texts()], [["wrong"], ["right"]]);
}

#[test]
fn export_gets_no_further_page_and_no_capture() {
    let site = Site::diverged();
    let before = ask(&site.cluster, 0, 0, capture());

    site.traffic.borrow_mut().loses = |_, _, _| false;
    site.run_until(|| {
        ask(&site.cluster, 0, 0, ExportStep::Keep);
        site.cluster.host(0).status().readiness() == Readiness::Diverged
    });

    let after = [ExportStep::Read, capture()].map(|step| ask(&site.cluster, 0, 0, step));
    assert_eq!(before, Reply::State(CaptureState::Captured));
    assert_eq!(after, [Reply::State(CaptureState::Gone), Reply::Refused(Refusal::Damaged)]);
}

#[test]
fn duplicate_of_an_update_is_acknowledged() {
    let site = Site::outvoted();

    site.cluster.send_update(0, first_write("wrong"));
    site.cluster.pass(SECOND);

    assert_matches!(
        site.cluster.take_replies()[..],
        [Packet::Message(Message::UpdateReply { .. })]
    );
}

#[test]
fn update_that_may_be_chosen_is_not_refused() {
    let site = Site::outvoted();
    site.client(1).update(lock("first", 3_600_000)).unwrap();
    site.cluster.pass(SECOND);
    site.traffic.borrow_mut().loses = |_, to, _| to == 1;
    let update = first_update(78, Timestamp::zero(3), lock(LOCK, 3_600_000));
    site.cluster.send_update(1, update.clone());
    site.cluster.pass(SECOND / 10);

    site.cluster.send_update(0, update);
    site.run_until(|| site.stored(LOCK)[0] == ["ann"]);

    let is_refusal = |reply: &Packet| matches!(reply, Packet::Message(Message::Refused { .. }));
    assert!(!site.cluster.take_replies().iter().any(is_refusal));
}

#[test]
fn waiting_query_is_refused() {
    let site = Site::diverged();
    let id = first_update::<Store>(78, Timestamp::zero(3), lock(LOCK, 1)).id;
    let value_ts = site.cluster.host(0).status().value_ts;
    let prev = value_ts.with(ReplicaId(1), value_ts.get(ReplicaId(1)) + 1);
    let query = Message::Query { id, prev, query: ErasedQuery::new::<Store>(lookup()) };
    site.cluster.send(Sender::FrontEnd(id.client), 0, &Packet::Message(query));
    site.run_until(|| site.cluster.host(0).status().waiting == 1);

    site.audit();
    site.cluster.send_update(1, first_update(79, Timestamp::zero(3), write("new", "text", None)));
    site.cluster.pass(SECOND);

    let mut replies = site.cluster.take_replies();
    replies.retain(|reply| !matches!(reply, Packet::Message(Message::UpdateReply { .. })));
    let refusal = Packet::Message(Message::Refused { id, reason: Refusal::Damaged });
    assert_eq!(replies, [Packet::Explanation(id, Cause::Outvoted.into()), refusal]);
}

#[test]
fn old_and_new_local_subscriptions_fail() {
    let site = Site::diverged();
    let subscribe = || {
        let subscriptions = site.cluster.host(0).subscriptions(Waker::noop().clone());
        let subscription = subscriptions.subscribe(ErasedQuery::new::<Store>(lookup()), Since::Now);
        site.cluster.pass(SECOND);
        subscription.unwrap()
    };
    let old = subscribe();

    site.audit();
    let mut new = subscribe();

    assert_eq!([old.failure(), new.failure()], [Some(Refusal::Damaged); 2]);
    assert!(new.try_next().is_none());
}

#[test]
fn remote_subscriber_gets_no_value() {
    let site = Site::outvoted();
    let mut client = site.client(0);

    client.subscribe(&lookup(), Since::Now).unwrap();

    assert_eq!(refusal(client.next_notification(30 * SECOND)), Some(Refusal::Damaged));
}

/// With rm2 cut off, the quorum needs the vote of rm0.
#[test]
fn former_leader_votes_but_decides_no_condition() {
    let site = Site::outvoted();
    let leaders = site.leaders();
    site.cluster.cut_off(2);

    let outcome = site.client(1).update(pay_if_wrong());

    assert_matches!(outcome, Err(ClientError::Declined(_)));
    assert_eq!([leaders, site.leaders()], [vec![], vec![1]]);
}

#[test]
fn waiting_update_is_not_decided_later() {
    let site = Site::diverged();
    let value_ts = site.cluster.host(0).status().value_ts;
    let prev = value_ts.with(ReplicaId(1), value_ts.get(ReplicaId(1)) + 1);
    site.cluster.send_update(0, first_update(78, prev, pay_if_wrong()));
    site.run_until(|| site.cluster.host(0).state().consensus.requests.len() == 1);

    site.audit();
    site.client(1).update(write("new", "text", None)).unwrap();
    site.cluster.pass(5 * SECOND);

    assert!(site.stored("paid").iter().all(Vec::is_empty));
}

#[test]
fn another_member_ends_the_leases() {
    let site = Site::diverged();
    site.client(0).update(lock(LOCK, 8_000)).unwrap();

    site.audit();
    site.traffic.borrow_mut().sent.clear();
    assert_eq!(site.stored(LOCK), [["ann"]; 3]);
    site.run_until(|| site.stored(LOCK).iter().all(Vec::is_empty));

    let proposers = site.traffic.borrow().senders(is_proposal);
    assert!(!proposers.contains(&0), "{proposers:?}");
}

#[test]
fn another_member_removes_expired_values() {
    let site = Site::outvoted();
    let own_records = || site.cluster.host(0).status().replica_ts.get(ReplicaId(0));
    let before = own_records();

    site.client(1).update(write("short", "text", Some(2_000))).unwrap();
    site.run_until(|| site.stored("short") == [["text"]; 3]);
    site.run_until(|| site.stored("short").iter().all(Vec::is_empty));

    assert_eq!(own_records(), before);
}

/// Only rm0 knows of the update that rm1 has acknowledged, so rm2 has no reason for an election.
#[test]
fn round_of_a_lost_leader_is_finished() {
    let site = Site::outvoted();
    site.client(1).update(lock("first", 3_600_000)).unwrap();
    site.cluster.pass(SECOND);
    site.traffic.borrow_mut().loses =
        |from, to, packet| from == 1 && (to == 2 || !is_proposal(packet));

    site.client(1).update(lock(LOCK, 3_600_000)).unwrap();
    site.cluster.cut_off(1);

    site.run_until(|| site.stored(LOCK) == [["ann"]; 3]);
    assert!(!site.leaders().contains(&0));
}

#[test]
fn former_leader_can_leave() {
    let site = Site::outvoted();
    let action = ConfigurationAction::Leave { id: ReplicaId(0), replica_ts: Timestamp::zero(3) };
    let request =
        ConfigurationRequest::Submit(Timeline::FIRST, ConfigurationCommand { changes: 0, action });
    site.traffic.borrow_mut().loses = |_, _, packet| matches!(packet, Packet::Removed { .. });

    let operator = Sender::Replica(ReplicaId::READ_REPLICA);
    site.cluster.send(operator, 0, &Packet::ConfigurationRequest(request));

    site.run_until(|| site.cluster.host(1).configuration().members().count() == 2);
}

#[test]
fn read_replica_follows_another_member() {
    let site = Site::diverged();
    let is_answer = |packet: &Packet| matches!(packet, Packet::ReadReplicaAnswer(_));
    let node = Node::new(ReplicaId(3), site.cluster.cluster().config.service);
    site.cluster.cluster().nodes.push(node);
    site.cluster.restart_on(3, Default::default());
    assert!(site.next_senders(is_answer).contains(&0));

    site.audit();
    site.cluster.pass(10 * SECOND);

    let sources = site.next_senders(is_answer);
    assert!(!sources.is_empty() && !sources.contains(&0), "{sources:?}");
}

#[test]
fn member_serves_again_once_its_value_is_equal() {
    let site = Site::outvoted();

    site.client(1).update(StoreOp::Delete(KEY.into())).unwrap();
    site.client(1).update(write(KEY, "new", None)).unwrap();
    site.run_until(|| site.cluster.host(0).status().readiness() == Readiness::Ready);

    assert_eq!(site.client(0).query(lookup()).unwrap().texts(), ["new"]);
}

fn is_proposal(packet: &Packet) -> bool {
    matches!(packet, Packet::Message(Message::Consensus(ConsensusMessage::Propose(_))))
}
