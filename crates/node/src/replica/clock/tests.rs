//! Runs the clocks of a whole cluster against the true time, with random faults.

use super::*;
use chinwag_proto::membership::Membership;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

const START_MS: u64 = 1_000_000_000_000;
const STEP_MS: u64 = 250;

/// The "few seconds" of the guarantee: a clock that agrees with a right one, and a reading that has aged.
const SLACK_MS: u64 = CLOCK_TOLERANCE_MS + 1_000;

/// How long members need to notice a change. They read each other's clocks every 2 s.
const SETTLING_MS: u64 = 5_000;

struct Member {
    node: ReplicaNode,
    clock: ClusterClock,
    stored: Option<StoredTime>,
    uptime_ms: u64,
    error_ms: i64,
    /// What both of its clocks gain in each step.
    slew_ms: i64,
    /// Until when it is down or asleep.
    off_until_ms: u64,
    cut_until_ms: u64,
    /// Whether time has passed that it could not count, and it has heard of no majority since.
    has_missed_time: bool,
}

struct Cluster {
    now_ms: u64,
    members: Vec<Member>,
}

impl Member {
    fn new(id: u16, count: u16) -> Self {
        Self {
            node: ReplicaNode::new(ReplicaId(id), Membership::new(count)),
            clock: ClusterClock::default(),
            stored: None,
            uptime_ms: 0,
            error_ms: 0,
            slew_ms: 0,
            off_until_ms: 0,
            cut_until_ms: 0,
            has_missed_time: false,
        }
    }

    fn uptime(&self) -> Duration {
        Duration::from_millis(self.uptime_ms)
    }

    fn time(&self) -> TrustedTime {
        self.clock.time(self.uptime(), &self.node).unwrap()
    }

    fn restart(&mut self, at_ms: u64) {
        self.clock = ClusterClock::new(Duration::ZERO, self.stored);
        self.uptime_ms = 0;
        self.sleep(at_ms);
    }

    fn sleep(&mut self, until_ms: u64) {
        self.off_until_ms = until_ms;
        self.has_missed_time = true;
    }
}

impl Cluster {
    /// Returns members with right clocks, which have compared them.
    fn new(count: u16) -> Self {
        let mut cluster = Self {
            now_ms: START_MS,
            members: (0..count).map(|id| Member::new(id, count)).collect(),
        };
        cluster.pass(SETTLING_MS);
        cluster
    }

    fn is_connected(&self, id: usize) -> bool {
        self.now_ms >= self.members[id].off_until_ms.max(self.members[id].cut_until_ms)
    }

    fn pass(&mut self, ms: u64) {
        (0..ms / STEP_MS).for_each(|_| self.step());
    }

    fn step(&mut self) {
        self.now_ms += STEP_MS;
        let now_ms = self.now_ms;
        let count = self.members.len();

        let mut askers = Vec::new();
        for id in 0..count {
            let hears =
                |peer: &usize| *peer != id && self.is_connected(id) && self.is_connected(*peer);
            let peers: Vec<_> =
                (0..count).filter(hears).map(|peer| self.members[peer].node.id).collect();
            let member = &mut self.members[id];
            if now_ms < member.off_until_ms {
                continue;
            }

            let has_started = member.uptime_ms == 0;
            member.uptime_ms = (member.uptime_ms + STEP_MS).strict_add_signed(member.slew_ms);
            member.error_ms += member.slew_ms;
            let now = member.uptime();
            let has_jumped = member.clock.set_own(now, now_ms.strict_add_signed(member.error_ms));
            member.clock.set_peers(now, &member.node, &peers);
            member.stored = member.clock.time_to_store(now, &member.node, false).or(member.stored);
            if has_started || has_jumped || (now_ms / STEP_MS + id as u64).is_multiple_of(8) {
                askers.push((id, peers));
            }
        }

        for (id, peers) in askers {
            peers.into_iter().for_each(|peer| self.ask(id, peer));
        }
    }

    /// Lets a member read the clock of a peer, as a heartbeat and a request for the clock do.
    fn ask(&mut self, id: usize, peer: ReplicaId) {
        let other = &self.members[peer.index()];
        let KnownClock { time_ms, is_good } = other.clock.own(other.uptime()).unwrap();

        let member = &mut self.members[id];
        let now = member.uptime();
        let reading = ClockReading { asked_at: now, time_ms };
        if member.clock.on_reading(now, &member.node, peer, reading, None) {
            member.clock.on_reading(now, &member.node, peer, reading, Some(is_good));
        }
    }

    /// Returns by how many seconds the earliest and the latest time of a member are ahead.
    fn errors_s(&self, id: usize) -> [i64; 2] {
        let time = self.members[id].time();
        [time.earliest_ms, time.latest_ms]
            .map(|ms| (ms.cast_signed() - self.now_ms.cast_signed()) / 1_000)
    }
}

/// Most clocks stay right, or one of two does. The others jump, also by the same amount. In some runs they
/// slew instead of being cut off, because nobody can notice a clock that slews alone.
fn run(seed: u64) {
    let random = &mut StdRng::seed_from_u64(seed);
    let count = random.random_range(2..=5);
    let wrong = ((count - 1) / 2).max(1);
    let has_outages = count == 2 || random.random_bool(0.6);
    let mut cluster = Cluster::new(u16::try_from(count).unwrap());
    let mut settled_at_ms = 0;
    // Of two clocks, the right one wins only if it has been good all along.
    let mut is_decidable = true;

    for _ in 0..600 {
        let now_ms = cluster.now_ms;
        let id = random.random_range(0..count);
        let outage_ms = if has_outages { *[500, 4_000, 40_000].choose(random).unwrap() } else { 0 };
        let errors_ms = [0, 0, -3_600_000, -9_000, -1_500, 1_500, 9_000, 3_600_000];
        let member = &mut cluster.members[id];
        let has_fault = now_ms >= member.off_until_ms && random.random_ratio(1, 20);
        match random.random_range(0..5) {
            _ if !has_fault => {}
            0 | 1 if id < wrong && !has_outages && random.random() => {
                member.slew_ms = *[-20, 0, 20].choose(random).unwrap();
            }
            0 | 1 if id < wrong => member.error_ms = *errors_ms.choose(random).unwrap(),
            2 => member.cut_until_ms = now_ms + outage_ms,
            // Two wrong members that hear only each other are a majority of those in contact.
            kind if count < 5 || !has_outages || id < wrong => {
                is_decidable &= count > 2 || id < wrong;
                if kind == 3 {
                    member.restart(now_ms + outage_ms)
                } else {
                    member.sleep(now_ms + outage_ms)
                }
            }
            _ => {}
        }
        // Two right members stay connected, for the same reason.
        if count == 5 {
            cluster.members[wrong].cut_until_ms = 0;
            cluster.members[wrong + 1].cut_until_ms = 0;
        }
        cluster.step();

        if has_fault || !(0..count).all(|id| cluster.is_connected(id)) {
            settled_at_ms = cluster.now_ms + SETTLING_MS;
        }
        check(&mut cluster, is_decidable.then_some(settled_at_ms), seed);
    }
}

fn check(cluster: &mut Cluster, settled_at_ms: Option<u64>, seed: u64) {
    let now_ms = cluster.now_ms;
    for member in cluster.members.iter_mut().filter(|member| now_ms >= member.off_until_ms) {
        let time = member.time();
        let place = || format!("seed {seed}, at {now_ms}, {:?} trusts {time:?}", member.node.id);
        member.has_missed_time &= time.basis == TimeBasis::StoredTime;

        assert!(time.earliest_ms <= now_ms + SLACK_MS, "it deletes early: {}", place());
        let cannot_know = member.has_missed_time && member.error_ms < 0;
        assert!(
            cannot_know || time.latest_ms + SLACK_MS >= now_ms,
            "it shortens values: {}",
            place()
        );
        if settled_at_ms.is_some_and(|at_ms| now_ms >= at_ms) {
            let is_on_time =
                time.earliest_ms + SLACK_MS >= now_ms && time.latest_ms <= now_ms + SLACK_MS;
            assert!(is_on_time, "values expire late: {}", place());
        }
    }
}

#[test]
fn time_is_right_under_random_faults() {
    (0..100).for_each(run);
}

#[test]
fn only_member_trusts_its_clock_after_any_jump() {
    let mut cluster = Cluster::new(1);

    let errors = [60_000, -60_000].map(|error_ms| {
        cluster.members[0].error_ms = error_ms;
        cluster.step();
        cluster.errors_s(0)
    });

    assert_eq!(errors, [[60, 60], [-60, -60]]);
}

#[test]
fn clock_from_1970_delays_expiry_only_by_the_downtime() {
    let mut cluster = Cluster::new(2);
    cluster.members[1].error_ms = -START_MS.cast_signed();

    let back_at_ms = cluster.now_ms + 30_000;
    cluster.members.iter_mut().for_each(|member| member.restart(back_at_ms));
    cluster.pass(100_000);

    // The member has stored its time about 4 s before the crash.
    assert_eq!(cluster.errors_s(0), [-34, 0]);
}

#[test]
fn two_good_clocks_that_drift_apart_delete_nothing_early() {
    let mut cluster = Cluster::new(2);

    cluster.members[0].slew_ms = 25;
    cluster.pass(100_000);

    assert_eq!(
        [0, 1].map(|id| cluster.errors_s(id).map(|error_s| error_s > 5)),
        [[false, true]; 2]
    );
}

#[test]
fn no_reading_from_before_a_sleep_counts() {
    let mut cluster = Cluster::new(3);
    let Member { clock, node, uptime_ms, .. } = &mut cluster.members[0];
    let asked_at = Duration::from_millis(*uptime_ms);
    let reply = ClockReading { asked_at, time_ms: cluster.now_ms };
    cluster.now_ms += 35_000;

    let now = asked_at + Duration::from_millis(1);
    assert!(clock.set_own(now, cluster.now_ms));
    for peer in [1, 2] {
        clock.on_reading(now, node, ReplicaId(peer), reply, None);
    }

    assert_eq!(clock.compares_until(now, node), Some(now + COMPARISON_TIMEOUT));
    cluster.members[0].uptime_ms += 1;
    assert_eq!(cluster.errors_s(0), [-34, 0]);
}

#[test]
fn good_clock_of_a_peer_ends_with_its_jump() {
    let mut cluster = Cluster::new(2);
    cluster.members[0].error_ms = -60_000;
    cluster.pass(SETTLING_MS);

    let Member { clock, node, uptime_ms, .. } = &mut cluster.members[0];
    let now = Duration::from_millis(*uptime_ms);
    let reply = ClockReading { asked_at: now, time_ms: cluster.now_ms + 60_000 };
    clock.on_reading(now, node, ReplicaId(1), reply, None);

    assert_eq!(cluster.errors_s(0), [0, 60]);
}

#[test]
fn second_member_follows_the_clock_of_the_first() {
    let mut cluster = Cluster::new(1);
    cluster.members[0].node = ReplicaNode::new(ReplicaId(0), Membership::new(2));
    cluster.members.push(Member { error_ms: 60_000, ..Member::new(1, 2) });

    cluster.pass(SETTLING_MS);

    assert_eq!([0, 1].map(|id| cluster.errors_s(id)), [[0, 0]; 2]);
}

#[test]
fn two_wrong_clocks_of_five_do_not_win_by_answering_first() {
    let node = ReplicaNode::new(ReplicaId(0), Membership::new(5));
    let stored = StoredTime { certain_ms: START_MS, latest_ms: START_MS };
    let mut clock = ClusterClock::new(Duration::ZERO, Some(stored));
    let reading = ClockReading { asked_at: Duration::ZERO, time_ms: START_MS + 3_600_000 };
    clock.set_own(Duration::ZERO, reading.time_ms);
    clock.set_peers(Duration::ZERO, &node, &[1, 2, 3, 4].map(ReplicaId));

    clock.on_reading(Duration::ZERO, &node, ReplicaId(1), reading, None);

    assert_eq!(clock.time(Duration::ZERO, &node).unwrap().earliest_ms, START_MS);
}

#[test]
fn two_wrong_clocks_of_five_do_not_win_while_others_are_away() {
    for (away, jumps_later) in [(2, false), (3, false), (2, true), (3, true)] {
        let mut cluster = Cluster::new(5);
        let jump = |cluster: &mut Cluster| {
            cluster.members[3..].iter_mut().for_each(|member| member.error_ms = 3_600_000);
            cluster.pass(SETTLING_MS);
        };
        if !jumps_later {
            jump(&mut cluster);
        }

        cluster.members[..away].iter_mut().for_each(|member| member.cut_until_ms = u64::MAX);
        jump(&mut cluster);

        let earliest = [0, 1, 2, 3, 4].map(|id| cluster.errors_s(id)[0]);
        assert_eq!(earliest, [0; 5], "{away} {jumps_later}");
    }
}
