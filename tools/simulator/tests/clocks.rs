//! Tests expiry at replicas whose clocks no peer can confirm. `leases.rs` has the wrong clocks that a peer
//! finds.

use chinwag_harness::{
    blocking::{SharedCluster, first_update},
    typed::TypedConnection,
};
use chinwag_model_catalogue::store::{texts, write};
use chinwag_node::{
    client::{ClientError, ClientSetup, Route, Session},
    protocol::{ErasedQuery, Message},
    replica::Subscription,
    transport::Clock,
    wire::{Cause, Packet, Relay, Since},
};
use chinwag_proto::{
    Refusal, Sender,
    causal::{ClientId, ReplicaId, RequestId, Timestamp, Update},
    service::Service,
};
use chinwag_service::store::{Page, Store, StoreAnswer, StoreOp, StoreQuery};
use chinwag_simulator::{machine::Node, plan::STORE};
use std::{assert_matches, cell::Cell, rc::Rc, task::Waker, time::Duration};

const SECOND: Duration = Duration::from_secs(1);
const HOUR_MS: i64 = 3_600_000;
const CLIENT: Sender = Sender::FrontEnd(ClientId(9));

struct Site(SharedCluster<Store>);

impl Site {
    /// Starts three members that know the time of day.
    fn new() -> Self {
        let cluster = SharedCluster::starting(3);
        cluster.cluster().plan.service = STORE;
        cluster.keep_replies_in_order();
        cluster.pass(2 * SECOND);
        Self(cluster)
    }

    fn update(&self, op: StoreOp) {
        self.0.client_of(0, 10 * SECOND).update(op).unwrap();
    }

    fn write(&self, key: &str, ttl_s: u64) {
        self.update(write(key, "here", Some(ttl_s * 1_000)));
    }

    /// Restarts rm0 after this downtime, with a clock that is wrong by so much.
    fn reboot(&self, down_s: u32, error_ms: i64, is_cut_off: bool) {
        self.0.pass(SECOND);
        self.0.cluster().switch_off(ReplicaId(0));
        self.0.pass(down_s * SECOND);
        self.0.cluster().nodes[0].clock_error_ms = error_ms;
        if is_cut_off {
            self.0.isolate(&[0]);
        }
        self.0.cluster().switch_on(ReplicaId(0), 0);
        self.0.pass(5 * SECOND);
    }

    /// Restarts rm0 and rm1 after a minute, without rm2, and with the clock of rm1 far behind.
    fn disagree_after_downtime(&self) {
        self.0.pass(SECOND);
        self.0.isolate(&[2]);
        self.0.cluster().switch_off(ReplicaId(0));
        self.0.cluster().switch_off(ReplicaId(1));
        self.0.pass(60 * SECOND);
        self.0.cluster().nodes[1].clock_error_ms = -9 * HOUR_MS;
        self.0.cluster().switch_on(ReplicaId(0), 0);
        self.0.cluster().switch_on(ReplicaId(1), 0);
        self.0.pass(5 * SECOND);
    }

    fn heal(&self) {
        self.0.isolate(&[]);
        self.0.pass(10 * SECOND);
    }

    /// Returns whether the answer of a replica has a value, or `None` if it refuses the query.
    fn finds(&self, replica: u16, query: StoreQuery) -> Option<bool> {
        match self.0.client_of(replica, 2 * SECOND).query(query) {
            Ok(StoreAnswer::Values(values)) => Some(!values.is_empty()),
            Ok(StoreAnswer::Keys(keys)) => Some(!keys.is_empty()),
            Err(ClientError::Unavailable { cause: Cause::Overdue, .. }) => None,
            other => panic!("{other:?}"),
        }
    }

    fn reads(&self, replica: u16, key: &str) -> Option<bool> {
        self.finds(replica, StoreQuery::Lookup(key.into()))
    }

    fn watch(&self, replica: u16, key: &str) -> Subscription {
        let subscriptions = self.0.host(replica).subscriptions(Waker::noop().clone());
        let query = ErasedQuery::new::<Store>(StoreQuery::Lookup(key.into()));
        let subscription = subscriptions.subscribe(query, Since::Now).unwrap();
        self.0.pass(SECOND);
        subscription
    }

    fn add_read_replica(&self) {
        let node = Node::new(ReplicaId(3), self.0.cluster().config.service);
        self.0.cluster().nodes.push(node);
        self.0.restart_on(3, Default::default());
    }

    /// Asks rm0 for its status. Returns the error of its time in whole seconds, and how long it has taken.
    fn time_of_status(&self) -> (u64, Duration) {
        let asked_at = self.0.now();
        self.0.send(CLIENT, 0, &Packet::StatusRequest { round: 0, hurries_gossip: false });

        loop {
            self.0.pass(SECOND / 1_000);
            let waited = self.0.now() - asked_at;
            if let [Packet::Status(_, status)] = &self.0.take_replies()[..] {
                let cluster = self.0.cluster();
                let right_ms = cluster.nodes[1].time_of_day_ms(cluster.now);
                return ((status.time_ms.unwrap().abs_diff(right_ms) + 500) / 1_000, waited);
            }
            assert!(waited < 5 * SECOND, "no status");
        }
    }

    fn stored(&self, key: &str) -> [bool; 3] {
        [0, 1, 2].map(|replica| !texts(&self.0.value(replica), key).is_empty())
    }
}

/// The clock of a client, whose time of day a test can set ahead by some milliseconds.
struct ClientClock(SharedCluster<Store>, Rc<Cell<u64>>);

impl Clock for ClientClock {
    fn now(&self) -> Duration {
        self.0.now()
    }

    fn time_ms(&self) -> u64 {
        self.0.time_ms() + self.1.get()
    }
}

fn count(key: &str, ttl_s: u64) -> StoreOp {
    StoreOp::Add { key: key.into(), amount: 1, ttl_ms: Some(ttl_s * 1_000) }
}

#[test]
fn wrong_clock_at_a_start_costs_no_value() {
    start_with_errors(&[-9 * HOUR_MS, 9 * HOUR_MS], &[true]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn no_clock_at_a_start_costs_a_value() {
    start_with_errors(&[-9 * HOUR_MS, 0, 9 * HOUR_MS], &[false, true]);
}

fn start_with_errors(errors_ms: &[i64], cut_off: &[bool]) {
    for &error_ms in errors_ms {
        for &is_cut_off in cut_off {
            let site = Site::new();
            site.write("old", 1_000);
            site.reboot(20, error_ms, is_cut_off);

            site.write("new", 300);
            site.write("short", 5);
            site.update(count("limit", 5));
            site.0.pass(3 * SECOND);
            let before = ["short", "limit"].map(|key| site.reads(0, key));
            site.0.pass(4 * SECOND);
            let after = ["short", "limit"].map(|key| site.reads(0, key));
            site.0.pass(120 * SECOND);
            site.heal();

            let case = format!("{error_ms} {is_cut_off}");
            assert_eq!((before, after), ([Some(true); 2], [Some(false); 2]), "{case}");
            assert_eq!(["old", "new"].map(|key| site.stored(key)), [[true; 3]; 2], "{case}");
        }
    }
}

#[test]
fn member_refuses_overdue_values_until_they_have_surely_expired() {
    let site = Site::new();
    site.write("logins/ann", 30);
    site.update(count("limit", 30));
    site.update(write("prices/tea", "3", None));
    site.reboot(60, 0, true);
    let page = |prefix: &str| StoreQuery::Keys(Page { prefix: prefix.into(), ..Page::default() });
    let read_all = || {
        let keys = ["logins/ann", "limit", "prices/tea"].map(|key| site.reads(0, key));
        (keys, ["logins/", "prices/"].map(|prefix| site.finds(0, page(prefix))))
    };

    let before = read_all();
    site.0.pass(30 * SECOND);

    assert_eq!(before, ([None, None, Some(true)], [None, Some(true)]));
    assert_eq!(read_all(), ([Some(false), Some(false), Some(true)], [Some(false), Some(true)]));
}

#[test]
fn certain_time_advances_across_restarts_without_a_peer() {
    let site = Site::new();
    site.write("login", 100);

    for _ in 0..2 {
        site.reboot(0, 9 * HOUR_MS, true);
        assert!(site.stored("login")[0]);
        site.0.pass(65 * SECOND);
    }

    assert!(!site.stored("login")[0]);
}

#[test]
fn peer_makes_up_for_the_downtime_in_the_certain_time() {
    let site = Site::new();
    site.reboot(100, 0, false);
    site.0.pass(15 * SECOND);
    site.write("login", 20);

    site.reboot(1, 9 * HOUR_MS, true);
    site.0.pass(30 * SECOND);

    assert!(!site.stored("login")[0]);
}

/// The sweeps have passed the deadline of the value before it arrives.
#[test]
fn recent_value_expires_although_its_write_is_late() {
    let site = Site::new();
    site.reboot(1, 9 * HOUR_MS, true);
    site.0.pass(20 * SECOND);
    let time_ms = site.0.host(0).status().time_ms.unwrap() - 10_000;
    let period = site.0.host(0).state().durable.period_of(ReplicaId(0));
    let update = first_update(9, Timestamp::zero(3), write("login", "here", Some(1_000)));

    site.0.send_update(0, Update { time_ms, period, ..update });
    site.0.pass(2 * SECOND);

    let replies = site.0.take_replies();
    assert_matches!(replies[..], [Packet::Message(Message::UpdateReply { .. })], "{replies:?}");
    assert!(!site.stored("login")[0]);
}

#[test]
fn rate_limit_of_a_lone_member_outlasts_a_second_restart() {
    for error_ms in [-9 * HOUR_MS, 9 * HOUR_MS] {
        let site = Site::new();
        site.reboot(1, error_ms, true);
        site.update(count("limit", 20));

        site.reboot(1, error_ms, true);
        site.0.pass(10 * SECOND);
        let before = site.reads(0, "limit");
        site.0.pass(20 * SECOND);

        assert_eq!((before, site.reads(0, "limit")), (Some(true), Some(false)), "{error_ms}");
    }
}

#[test]
fn rate_limit_of_a_lone_member_outlasts_late_updates() {
    // The first two are retries, and the last has the time of another member.
    for (lag_ms, wait_s) in [(20_000, 12), (40_000, 32), (9 * HOUR_MS as u64, 12)] {
        let site = Site::new();
        site.reboot(1, 9 * HOUR_MS, true);
        site.0.pass(60 * SECOND);
        site.update(count("limit", 20));
        site.0.pass(15 * SECOND);
        let time_ms = site.0.host(0).status().time_ms.unwrap() - lag_ms;
        let period = site.0.host(0).state().durable.period_of(ReplicaId(0));
        let update = first_update(9, Timestamp::zero(3), write("login", "here", Some(60_000)));

        site.0.send_update(0, Update { time_ms, period, ..update });
        site.0.pass(wait_s * SECOND);

        let found = (site.reads(0, "limit"), site.stored("login")[0]);
        assert_eq!(found, (Some(false), true), "{lag_ms}");
    }
}

#[test]
fn outvoted_member_does_not_store_its_own_time() {
    let site = Site::new();
    site.reboot(1, -9 * HOUR_MS, false);
    site.0.isolate(&[0]);
    site.0.pass(30 * SECOND);
    site.reboot(1, -9 * HOUR_MS, true);

    site.write("login", 60);
    site.heal();

    assert_eq!(site.stored("login"), [true; 3]);
}

#[test]
fn deadlines_count_from_the_later_of_two_clocks_after_a_restart() {
    let site = Site::new();
    site.0.cluster().switch_off(ReplicaId(2));
    site.reboot(300, -9 * HOUR_MS, false);
    site.0.pass(15 * SECOND);
    site.reboot(1, -9 * HOUR_MS, true);

    site.write("login", 60);
    site.0.cluster().switch_on(ReplicaId(2), 0);
    site.heal();

    assert_eq!(site.stored("login"), [true; 3]);
}

#[test]
fn member_does_not_store_the_time_of_one_wrong_peer() {
    let site = Site::new();
    site.write("login", 100);
    site.0.isolate(&[2]);
    site.0.cluster().nodes[1].clock_error_ms = -9 * HOUR_MS;
    site.0.pass(60 * SECOND);

    site.reboot(1, 0, true);
    site.0.pass(50 * SECOND);

    assert!(!site.stored("login")[0]);
}

#[test]
fn graceful_stop_loses_no_certain_time() {
    for uptime_s in [0, 3, 6] {
        let site = Site::new();
        site.0.pass(uptime_s * SECOND);
        site.write("login", 20);
        site.0.pass(SECOND);
        site.0.isolate(&[0]);

        site.0.host(0).close().unwrap();
        site.0.cluster().switch_off(ReplicaId(0));
        site.0.cluster().switch_on(ReplicaId(0), 0);
        site.0.pass(22 * SECOND);

        assert!(!site.stored("login")[0], "{uptime_s}");
    }
}

#[test]
fn clock_that_jumps_ahead_without_a_peer_deletes_nothing() {
    for jump_ms in [50_000, 9 * HOUR_MS] {
        let site = Site::new();
        site.reboot(1, 0, true);
        site.0.pass(60 * SECOND);
        site.write("login", 40);

        site.0.cluster().nodes[0].clock_error_ms = jump_ms;
        site.0.pass(10 * SECOND);

        assert!(site.stored("login")[0], "{jump_ms}");
    }
}

#[test]
fn outvoted_member_expires_its_new_values_when_cut_off() {
    for error_ms in [-9 * HOUR_MS, 9 * HOUR_MS] {
        let site = Site::new();
        site.reboot(1, error_ms, false);
        site.write("old", 1_000);
        site.0.isolate(&[0]);
        site.0.pass(20 * SECOND);

        site.write("short", 5);
        site.0.pass(3 * SECOND);
        let before = site.reads(0, "short");
        site.0.pass(4 * SECOND);

        assert_eq!((before, site.reads(0, "short")), (Some(true), Some(false)), "{error_ms}");
        assert!(site.stored("old")[0], "{error_ms}");
    }
}

/// The member has been alone for longer than its clock is ahead, so the value looks like one of its own.
#[test]
fn value_of_a_peer_is_not_recent_after_a_heal() {
    let site = Site::new();
    site.reboot(1, 60_000, false);
    site.0.isolate(&[0]);
    site.0.pass(120 * SECOND);
    site.0.client_of(1, 10 * SECOND).update(write("login", "here", Some(40_000))).unwrap();

    site.0.isolate(&[]);
    site.0.cut(0, 1);
    site.0.cut(0, 2);
    site.0.pass(20 * SECOND);

    assert_eq!(site.stored("login"), [true; 3]);
}

#[test]
fn value_with_the_time_of_another_member_is_not_recent() {
    let site = Site::new();
    site.reboot(1, 60_000, false);
    site.0.isolate(&[0]);
    site.0.pass(120 * SECOND);
    site.0.client_of(1, 10 * SECOND).update(write("probe", "", Some(1_000_000))).unwrap();
    let parts = site.0.value(1).answer(&StoreQuery::Parts(Default::default()));
    let StoreAnswer::Parts(parts) = parts else { panic!("{parts:?}") };
    let time_ms = parts.parts[0].expires_ms.unwrap() - 1_000_000;

    let update = first_update(9, Timestamp::zero(3), write("login", "here", Some(40_000)));
    let period = site.0.host(0).state().durable.period_of(ReplicaId(0));
    site.0.send_update(0, Update { time_ms, period, ..update });
    site.0.pass(20 * SECOND);

    assert!(site.stored("login")[0]);
}

#[test]
fn refused_read_reaches_a_distant_member_without_a_quorum() {
    let site = Site::new();
    site.write("login", 55);
    site.reboot(60, 0, true);
    site.0.cluster().switch_off(ReplicaId(1));
    site.0.set_client_delays([1, 1, 300]);
    site.0.isolate(&[0]);
    site.0.pass(10 * SECOND);
    assert_eq!(site.reads(0, "login"), None);

    let answer = site.0.client(0, 60 * SECOND).query(StoreQuery::Lookup("login".into()));

    assert_eq!(answer.unwrap(), StoreAnswer::Values(Vec::new()));
}

#[test]
fn refused_read_fails_before_its_timeout() {
    let site = Site::new();
    site.write("login", 30);
    site.reboot(60, 0, true);
    site.0.pass(5 * SECOND);
    site.0.cluster().switch_off(ReplicaId(1));
    site.0.cluster().switch_off(ReplicaId(2));
    let began = site.0.cluster().now;

    let result = site.0.client(0, 60 * SECOND).query(StoreQuery::Lookup("login".into()));

    assert_matches!(
        result,
        Err(ClientError::Unavailable { cause: Cause::Overdue, refusal: Refusal::NoQuorum, .. })
    );
    assert!(Duration::from_micros(site.0.cluster().now - began) < 5 * SECOND);
}

/// The member cannot tell this from a suspension of its machine, or from a correction of all clocks.
#[test]
fn remembered_clocks_do_not_outvote_the_own_one() {
    let site = Site::new();
    site.0.isolate(&[0]);
    site.0.pass(20 * SECOND);
    site.0.cluster().nodes.iter_mut().for_each(|node| node.clock_error_ms = 9 * HOUR_MS);

    site.write("login", 300);
    site.heal();
    site.0.pass(60 * SECOND);

    assert_eq!(site.stored("login"), [true; 3]);
}

#[test]
fn clock_that_is_behind_costs_at_most_the_downtime() {
    for uptime_s in [0, 3, 6] {
        let site = Site::new();
        site.0.pass(uptime_s * SECOND);
        site.reboot(1, -9 * HOUR_MS, true);

        site.write("login", 60);
        site.heal();
        site.0.pass(48 * SECOND);

        assert_eq!(site.stored("login"), [true; 3], "{uptime_s}");
    }
}

#[test]
fn one_wrong_clock_of_two_shifts_no_deadline() {
    for (error_ms, restarts) in
        [(-HOUR_MS, true), (HOUR_MS, true), (-HOUR_MS, false), (HOUR_MS, false)]
    {
        let site = Site::new();
        site.0.cluster().switch_off(ReplicaId(2));
        site.0.pass(10 * SECOND);
        site.write("old", 60);
        if restarts {
            site.reboot(1, error_ms, false);
        }
        site.0.cluster().nodes[0].clock_error_ms = error_ms;

        site.write("short", 5);
        site.0.pass(4 * SECOND);
        let before = [0, 1].map(|member| site.reads(member, "short"));
        site.0.pass(2 * SECOND);

        let after = [0, 1].map(|member| [site.reads(member, "short"), site.reads(member, "old")]);
        let is_named = [0, 1].map(|member| site.0.host(member).status().has_wrong_clock);
        let expected = ([Some(true); 2], [[Some(false), Some(true)]; 2], [true, false]);
        assert_eq!((before, after, is_named), expected, "{error_ms} {restarts}");
    }
}

#[test]
fn member_that_wakes_shortens_no_value_and_serves_no_expired_one() {
    let site = Site::new();
    site.write("old", 10);
    let now = site.0.cluster().now;
    site.0.cluster().nodes[0].sleep(now, now + 35_000_000);
    site.0.isolate(&[0]);
    site.0.pass(35 * SECOND);

    let old = site.reads(0, "old");
    site.write("login", 30);
    site.heal();

    assert_ne!(old, Some(true));
    assert_eq!(site.stored("login"), [true; 3]);
}

/// The query waits at the member, which therefore handles it before any timer.
#[test]
fn first_query_after_a_pause_reads_nothing_expired() {
    for is_asleep in [false, true] {
        let site = Site::new();
        site.write("code", 10);
        site.0.pass(SECOND + SECOND / 20);
        let now = site.0.cluster().now;
        site.0.cluster().nodes[0].idle_until = now + 35_000_000;
        if is_asleep {
            site.0.cluster().nodes[0].sleep(now, now + 35_000_000);
        }
        site.0.isolate(&[0]);
        site.0.pass(34 * SECOND);

        let id = RequestId::in_model(9, 0);
        let query = ErasedQuery::new::<Store>(StoreQuery::Lookup("code".into()));
        let query = Message::Query { id, prev: Timestamp::zero(3), query };
        site.0.send(CLIENT, 0, &Packet::Message(query));
        site.0.pass(2 * SECOND);

        match site.0.take_replies().pop() {
            Some(Packet::Message(Message::Refused { .. })) if is_asleep => {}
            Some(Packet::Message(Message::QueryReply { answer, .. })) => {
                assert_eq!(answer.into_typed::<Store>(), StoreAnswer::Values(Vec::new()));
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn status_after_a_jump_waits_one_round_trip() {
    let site = Site::new();
    site.0.set_peer_delay(3, 100);

    // A regular heartbeat cannot be due at each of these jumps.
    for error_ms in [HOUR_MS, 2 * HOUR_MS, 3 * HOUR_MS] {
        site.0.pass(SECOND / 2);
        site.0.cluster().nodes[0].clock_error_ms = error_ms;

        let (error_s, waited) = site.time_of_status();

        assert_eq!((error_s, waited.as_millis() / 100), (0, 2));
    }
}

#[test]
fn status_waits_one_second_for_silent_peers() {
    let site = Site::new();
    site.0.isolate(&[0]);
    site.0.cluster().nodes[0].clock_error_ms = HOUR_MS;

    let (error_s, waited) = site.time_of_status();

    assert_eq!((error_s, waited.as_millis() / 10), (3_600, 100));
}

#[test]
fn member_withholds_a_limited_number_of_statuses() {
    let site = Site::new();
    site.0.isolate(&[0]);
    site.0.cluster().nodes[0].clock_error_ms = HOUR_MS;

    let replies = [0..4_095, 4_095..4_096].map(|rounds| {
        for round in rounds {
            site.0.send(CLIENT, 0, &Packet::StatusRequest { round, hurries_gossip: false });
        }
        site.0.pass(SECOND / 4);
        site.0.take_replies().len()
    });

    assert_eq!(replies, [0, 4_096]);
}

/// Released members count each such request as a dropped message, which raises an alert.
#[test]
fn only_members_whose_clocks_differ_send_clock_requests() {
    let site = Site::new();
    let traffic = site.0.watch();

    let has_asked = [0, HOUR_MS].map(|error_ms| {
        site.0.cluster().nodes[0].clock_error_ms = error_ms;
        site.0.pass(5 * SECOND);
        !traffic.borrow().senders(|packet| matches!(packet, Packet::ClockRequest { .. })).is_empty()
    });

    assert_eq!(has_asked, [false, true]);
}

/// While gossip is acknowledged, no regular heartbeat reads a clock for 30 s.
#[test]
fn busy_members_read_a_clock_that_has_jumped() {
    let site = Site::new();
    let mut clients = [0, 1, 2].map(|member| site.0.client_of(member, SECOND));
    let mut work = |steps| {
        for _ in 0..steps {
            for client in &mut clients {
                client.update(write("price", "3", None)).unwrap();
            }
            site.0.pass(SECOND / 4);
        }
    };
    work(12);
    let traffic = site.0.watch();

    site.0.cluster().nodes[0].clock_error_ms = HOUR_MS;
    work(2);

    let senders = traffic.borrow().senders(|packet| matches!(packet, Packet::ClockRequest { .. }));
    assert!(senders.contains(&1) && senders.contains(&2), "{senders:?}");
}

#[test]
fn relayed_status_has_no_time_just_after_a_jump() {
    let site = Site::new();
    let has_time = || {
        site.0.send(CLIENT, 1, &Packet::Relay(Relay::FromClient { peer: ReplicaId(0), round: 0 }));
        site.0.pass(SECOND / 10);
        site.0.take_replies().iter().find_map(|reply| match reply {
            Packet::Relay(Relay::ToClient { status, .. }) => Some(status.time_ms.is_some()),
            _ => None,
        })
    };
    let before = has_time();

    site.0.watch().borrow_mut().loses = |_, _, packet| matches!(packet, Packet::HeartbeatReply(_));
    site.0.cluster().nodes[0].clock_error_ms = HOUR_MS;

    assert_eq!([before, has_time()], [Some(true), Some(false)]);
}

/// The clock of a simulated client shows the year 1970.
#[test]
fn client_that_never_catches_up_asks_for_the_time() {
    let site = Site::new();
    let (setup, socket) = site.0.socket(0);
    let setup = ClientSetup { builds_on_latest: false, replaces_latest: false, ..setup };
    let mut client = TypedConnection::<Store, _, _>::new(setup, socket, site.0.clone());

    client.update(write("notice", "here", Some(60_000))).unwrap();
    site.0.pass(5 * SECOND);

    assert_eq!(site.stored("notice"), [true; 3]);
}

/// The client reaches both sides, and the status of rm0 arrives last.
#[test]
fn cut_off_member_shortens_no_value_at_the_others() {
    let site = Site::new();
    site.0.set_client_delays([3, 1, 1]);
    site.reboot(60, -HOUR_MS, true);
    site.0.pass(10 * SECOND);
    let (setup, socket) = site.0.socket(1);
    let setup = ClientSetup { builds_on_latest: false, replaces_latest: false, ..setup };
    let mut client = TypedConnection::<Store, _, _>::new(setup, socket, site.0.clone());
    client.set_route(Route::Only(ReplicaId(1)));
    client.statuses(SECOND);

    client.update(write("login", "here", Some(20_000))).unwrap();
    site.0.pass(5 * SECOND);

    assert_eq!(site.stored("login"), [false, true, true]);
}

#[test]
fn client_asks_for_the_time_only_if_it_may_be_wrong() {
    let site = Site::new();
    let (setup, socket) = site.0.socket(0);
    let setup = ClientSetup { builds_on_latest: false, replaces_latest: false, ..setup };
    let ahead_ms = Rc::new(Cell::new(0));
    let clock = ClientClock(site.0.clone(), Rc::clone(&ahead_ms));
    let mut client = TypedConnection::<Store, _, _>::new(setup, socket, clock);
    // A client that has a choice also asks for statuses to measure the replicas.
    client.set_route(Route::Only(ReplicaId(0)));
    client.update(write("notice", "here", Some(5_000))).unwrap();

    for jump in 1..=2 {
        ahead_ms.set(jump * HOUR_MS as u64);
        let has_asked = [None, Some(5_000), Some(5_000)].map(|ttl_ms| {
            site.0.sent();
            client.update(write("notice", "here", ttl_ms)).unwrap();
            let [_, _, status_requests] = site.0.sent();
            status_requests != [0; 3]
        });
        site.0.pass(6 * SECOND);

        assert_eq!((has_asked, site.stored("notice")), ([false, true, false], [false; 3]));
    }
}

/// The sessions of an HTTP server share their catch-ups, which may have reached only a read replica.
#[test]
fn session_adopts_no_local_time_of_another_one() {
    let cluster = SharedCluster::<Store>::starting(3);
    let [mut first, mut second] = [9_000, 5_000].map(|time_ms| {
        let mut session = Session::new(cluster.socket(0).0, Timestamp::zero(3));
        session.set_time(SECOND, time_ms, None);
        session.restart(SECOND, ClientId(time_ms));
        session
    });

    second.adopt_catch_up(SECOND, &first.delegate().unwrap());

    assert_eq!(second.freeze_time(SECOND), 5_000);
}

/// The API of a read replica may never hear a member, but Django and Express cannot read without a time.
#[test]
fn token_has_the_local_time_until_a_member_answers() {
    let (setup, _) = SharedCluster::<Store>::starting(3).socket(0);
    let mut session = Session::new(setup, Timestamp::zero(3));

    session.set_time(SECOND, 5_000, None);

    assert_ne!(session.token_with_time(SECOND), session.token());
}

/// Both clocks count alike, so the member deletes by the earlier one.
#[test]
fn member_refuses_overdue_values_if_no_clock_is_good() {
    let site = Site::new();
    site.write("login", 20);
    site.disagree_after_downtime();

    // The member has a quorum, so a client that does not know the cause must keep trying.
    let result = site.0.client_of(0, 2 * SECOND).query(StoreQuery::Lookup("login".into()));
    assert_matches!(
        result,
        Err(ClientError::Unavailable { cause: Cause::Overdue, refusal: Refusal::Overloaded, .. })
    );
    assert!(site.stored("login")[0]);
}

#[test]
fn clock_of_a_lost_peer_delays_no_new_value() {
    let site = Site::new();
    site.disagree_after_downtime();
    site.0.isolate(&[0]);
    site.0.pass(10 * SECOND);

    site.write("short", 5);
    site.0.pass(7 * SECOND);

    assert!(!site.stored("short")[0]);
}

#[test]
fn read_that_all_replicas_refuse_fails_at_once() {
    let site = Site::new();
    site.write("login", 30);
    site.0.pass(SECOND);
    for member in 0..3 {
        site.0.cluster().switch_off(ReplicaId(member));
    }
    site.0.pass(60 * SECOND);
    site.0.isolate(&[0, 1]);
    site.0.watch().borrow_mut().loses = |_, _, packet| matches!(packet, Packet::Heartbeat { .. });
    for member in 0..3 {
        site.0.cluster().switch_on(ReplicaId(member), 0);
    }
    site.0.pass(5 * SECOND);
    let began = site.0.cluster().now;

    let result = site.0.client(0, 60 * SECOND).query(StoreQuery::Lookup("login".into()));

    assert_matches!(result, Err(ClientError::Unavailable { cause: Cause::Overdue, .. }));
    assert!(Duration::from_micros(site.0.cluster().now - began) < SECOND / 2);
}

#[test]
fn member_whose_only_peer_is_behind_ends_watches_of_overdue_values() {
    let site = Site::new();
    site.write("login", 80);
    site.update(write("price", "3", None));
    site.disagree_after_downtime();
    let watches = ["login", "price"].map(|key| site.watch(0, key));

    site.0.pass(25 * SECOND);

    assert_eq!(watches.map(|watch| watch.failure()), [Some(Refusal::Overloaded), None]);
}

#[test]
fn read_replica_refuses_only_overdue_values() {
    let site = Site::new();
    site.add_read_replica();
    site.write("link", 15);
    site.update(write("price", "3", None));
    site.0.pass(5 * SECOND);
    let is_refused = |key: &str| {
        let id = RequestId::in_model(9, 0);
        let query = ErasedQuery::new::<Store>(StoreQuery::Lookup(key.into()));
        let message = Message::Query { id, prev: Timestamp::zero(3), query };
        site.0.send(Sender::FrontEnd(id.client), 3, &Packet::Message(message));
        site.0.pass(SECOND);
        let mut replies = site.0.take_replies();
        replies.retain(|reply| matches!(reply, Packet::Message(_)));
        assert_eq!(replies.len(), 1);
        replies[0] == Packet::Message(Message::Refused { id, reason: Refusal::NoQuorum })
    };

    let with_contact = is_refused("link");
    site.0.isolate(&[3]);
    site.0.pass(12 * SECOND);

    assert_eq!([with_contact, is_refused("link"), is_refused("price")], [false, true, false]);
}

#[test]
fn cut_off_replica_ends_only_watches_of_overdue_values() {
    let site = Site::new();
    site.add_read_replica();
    site.write("link", 15);
    site.update(write("price", "3", None));
    site.0.pass(5 * SECOND);
    let early = ["link", "price"].map(|key| site.watch(3, key));

    site.0.isolate(&[3]);
    site.0.pass(15 * SECOND);
    let late = ["link", "price"].map(|key| site.watch(3, key));

    let failures = [early, late].map(|watches| watches.map(|watch| watch.failure()));
    assert_eq!(failures, [[Some(Refusal::Overloaded), None]; 2]);
}
