//! Draws a plan from a seed. Each seed draws first which kinds of faults there are at all, so that some
//! runs meet one kind alone, and some meet many at once (swarm testing, Groce et al., ISSTA 2012).

pub use crate::plan::{BANK, INTEREST};
use crate::{
    fault::{Fault, KINDS, Kind, LATER},
    plan::{CLIENTS_MAX, Errand, Plan, REPLICAS_MAX, Setting, Task},
    random::Random,
    users,
};
use chinwag::storage::DurabilityLevel;
use chinwag_models::model::Serves;

/// Duration of faults and requests in a run of few updates.
const SMALL_MS: u64 = 12_000;

/// Duration of faults and requests in a run of thousands of updates.
const LARGE_MS: u64 = 60_000;

impl Plan {
    /// Returns the plan of this seed, with thousands of updates or with a few.
    pub fn of_seed(seed: u64, large: bool) -> Self {
        plan(seed, large)
    }
}

/// Returns the plan of a seed.
pub fn plan(seed: u64, large: bool) -> Plan {
    let is_bank = Random::of(&[seed, u64::from(large), 0xba4c]).chance(150);
    of_service(seed, large, is_bank)
}

/// Returns a plan with ordered updates, in which leaders lose power during and between their votes.
pub fn with_crashing_leaders(seed: u64, large: bool) -> Plan {
    let mut plan = of_service(seed, large, true);
    let mut random = Random::of(&[seed, 0x1ead]);
    let Plan { errands, faults, set, serves, .. } = &mut plan;
    for _ in 0..if serves.has_order() { random.between(4, 12) } else { 0 } {
        let at_ms = random.one(errands).at_ms + random.between(1, 6 * set.delay_ms);
        let much = random.below(5);
        let for_ms = random.one(&[10, 300, 1_000, 3_000]);
        faults.push(Fault { at_ms, kind: Kind::CrashLeader, who: 0, much, for_ms });
    }
    faults.sort_by_key(|fault| fault.at_ms);
    plan
}

fn of_service(seed: u64, large: bool, is_bank: bool) -> Plan {
    let mut random = Random::of(&[seed, u64::from(large), 0x5cea]);
    let length = if large { LARGE_MS } else { SMALL_MS };
    let replicas = random.between(1, u64::from(REPLICAS_MAX));
    let read_only = if random.chance(300) { random.below(replicas) } else { 0 };
    let writable = replicas - read_only;
    let clients = random.between(1, if large { u64::from(CLIENTS_MAX) } else { 5 });
    let set = Setting {
        replicas,
        writable,
        clients,
        copies: if random.chance(300) { random.between(1, 3) } else { 1 },
        batch: random.one(&[0, 0, 0, 1, 4]),
        ack_replicas: if random.chance(150) { random.between(1, writable) } else { 1 },
        calm_ms: length,
        loss: random.one(&[0, 0, 20, 100, 300, 500]),
        twice: random.one(&[0, 0, 50, 300]),
        late: random.one(&[0, 0, 5, 20]),
        corrupt: random.one(&[0, 0, 10, 100]),
        stray: random.one(&[0, 0, 20, 200]),
        delay_ms: random.one(&[1, 5, 20, 100]),
        fragment: 0,
        large: u64::from(large),
    };
    let set = in_pieces(seed, set);
    let serves =
        [Serves::Transcript, Serves::Counter, Serves::Set, Serves::Registers, Serves::Board];
    let level = match random.below(10) {
        0 => DurabilityLevel::Interval,
        1 => DurabilityLevel::Os,
        _ => DurabilityLevel::Fsync,
    };
    let serves = if !is_bank {
        random.one(&serves)
    } else if !large && seed.is_multiple_of(3) {
        INTEREST
    } else {
        BANK
    };
    let serves = users::operations(seed).unwrap_or(serves);
    let level = if serves.has_order() { DurabilityLevel::Fsync } else { level };
    // Short intervals between updates put several of them into one gossip message.
    let busy = if set.fragment > 0 { length / 6 } else { length };
    let errands = errands(&mut random, &set, busy);
    let mut faults = faults(&mut random, &set, level, length);
    faults.extend(severed(seed, &set, length));
    faults.extend(later(seed, &set, level));
    faults.extend(replaced(seed, &set, level));
    if serves.has_order() {
        // The vote needs a majority that can communicate, and its promises are not recovered from old copies.
        let ends_vote = [Kind::Sever, Kind::Restore, Kind::Wipe, Kind::Lie];
        faults.retain(|fault| !ends_vote.contains(&fault.kind));
    }
    if faults.iter().any(|fault| fault.kind == Kind::Replace) {
        // A replica without data correctly waits for all others, across a severed link forever.
        faults.retain(|fault| fault.kind != Kind::Sever);
    }
    faults.sort_by_key(|fault| fault.at_ms);
    Plan { seed, set, serves, level, errands, faults }
}

/// In some runs, a datagram carries few records. So even a few updates need several fragments, and these can
/// overtake each other. Requests are also sent to several replicas. These choices have their own random
/// numbers, so that the rest of a seed's plan does not change.
fn in_pieces(seed: u64, set: Setting) -> Setting {
    let mut random = Random::of(&[seed, set.large, 0xf1ec]);
    if !random.chance(150) {
        return set;
    }
    let replicas = random.one(&[3, 3, 3, 4, 5]);
    let writable = replicas;
    let ack_replicas = 1;
    let fragment = random.one(&[1, 1, 1, 2, 3]);
    let copies = random.between(2, 3);
    let loss = random.one(&[100, 300, 500]);
    let stray = random.one(&[20, 200]);
    let delay_ms = random.one(&[5, 20, 100]);
    let several = Setting { replicas, writable, ack_replicas, ..set };
    Setting { fragment, copies, loss, stray, delay_ms, ..several }
}

fn errands(random: &mut Random, set: &Setting, length: u64) -> Vec<Errand> {
    let (tasks, updates_max) = if set.large == 1 {
        (random.between(2_500, 6_000), 3_000)
    } else {
        (random.between(4, 60), chinwag_models::application::TAGS_MAX)
    };
    let independent = random.chance(300);
    let mut updates = 0;
    let mut errands: Vec<_> = (0..tasks)
        .map(|_| {
            let client = random.below(set.clients) as u16;
            let what = match random.below(10) {
                0..=4 if updates < updates_max => Task::Update,
                5 if independent && updates < updates_max => Task::Independent,
                6 if set.clients > 1 => {
                    let other = random.between(1, set.clients - 1) as u16;
                    Task::Tell((client + other) % set.clients as u16)
                }
                _ => Task::Query,
            };
            updates += usize::from(matches!(what, Task::Update | Task::Independent));
            Errand { at_ms: random.below(length), client, what }
        })
        .collect();
    errands.sort_by_key(|errand| errand.at_ms);
    errands
}

fn faults(random: &mut Random, set: &Setting, level: DurabilityLevel, length: u64) -> Vec<Fault> {
    let on: Vec<Kind> = KINDS
        .iter()
        .map(|(kind, _)| *kind)
        // Other functions draw these kinds.
        .filter(|kind| *kind != Kind::Sever && !LATER.contains(kind))
        .filter(|kind| {
            let likely = match kind {
                // After a disk has lost confirmed data, few guarantees remain.
                Kind::Lie => 60,
                Kind::Backup | Kind::Restore | Kind::Wipe | Kind::Vanish => 150,
                _ => 350,
            };
            random.chance(likely) && is_fair(*kind, level)
        })
        .collect();
    let mut faults = Vec::new();
    if on.is_empty() {
        return faults;
    }
    let count = random.between(1, if set.large == 1 { 60 } else { 14 });
    for _ in 0..count {
        let kind = random.one(&on);
        let at_ms = random.between(1, length);
        draw(random, set, (kind, at_ms), &mut faults);
    }
    faults.sort_by_key(|fault| fault.at_ms);
    faults
}

/// Links that are severed permanently. A line through all writable replicas remains, and a link from there to
/// each read-only replica, because read-only replicas forward nothing. They have their own random numbers, so
/// that the rest of a seed's plan does not change.
fn severed(seed: u64, set: &Setting, length: u64) -> Vec<Fault> {
    let mut random = Random::of(&[seed, set.large, 0x5e7e]);
    // An update that several replicas must hold could wait for a replica that its receiver cannot hear.
    if set.replicas < 3 || set.ack_replicas > 1 || !random.chance(150) {
        return Vec::new();
    }
    let mut line: Vec<_> = (0..set.writable).collect();
    for last in (1..line.len()).rev() {
        line.swap(last, random.below(last as u64 + 1) as usize);
    }
    let mut stay: Vec<_> = line.windows(2).map(|pair| [pair[0], pair[1]]).collect();
    stay.extend((set.writable..set.replicas).map(|last| [random.below(set.writable), last]));
    let mut faults = Vec::new();
    for (who, much) in (0..set.replicas).flat_map(|b| (0..b).map(move |a| (a, b))) {
        let goes = !stay.contains(&[who, much]) && !stay.contains(&[much, who]);
        if goes && random.chance(500) {
            let at_ms = random.below(length);
            let kind = Kind::Sever;
            let who = who as u16;
            faults.push(Fault { at_ms, kind, who, much, for_ms: 0 });
        }
    }
    faults
}

/// Draws the kinds of [`LATER`] except replacements, each in a quarter of the runs. They have their own
/// random numbers, so that the rest of a seed's plan does not change.
fn later(seed: u64, set: &Setting, level: DurabilityLevel) -> Vec<Fault> {
    let mut random = Random::of(&[seed, set.large, 0x1a7e]);
    let length = set.calm_ms;
    let mut faults = Vec::new();
    for kind in [Kind::Return, Kind::CrashStart, Kind::Boast] {
        let is_on = random.chance(250) && is_fair(kind, level);
        for _ in 0..if is_on { random.between(1, 3) } else { 0 } {
            let at_ms = random.between(1, length);
            let nodes = if kind.is_clients() { set.clients } else { set.replicas };
            let who = random.below(nodes) as u16;
            let much = match kind {
                Kind::CrashStart => random.between(1, 8),
                Kind::Boast => random.one(&[1, 10, 1_000_000]),
                _ => 0,
            };
            let for_ms = random.between(1, 1_000);
            let fault = Fault { at_ms, kind, who, much, for_ms };
            let after = |kind, random: &mut Random| Fault {
                at_ms: at_ms + random.between(500, 6_000),
                kind,
                ..fault
            };
            match kind {
                Kind::Return => faults.extend([
                    Fault { kind: Kind::Vanish, ..fault },
                    after(Kind::Return, &mut random),
                ]),
                _ => faults.push(fault),
            }
        }
    }
    faults
}

/// In a quarter of the suitable runs, a replica is replaced, and further faults affect the new replica and
/// the others meanwhile. In some runs, clients continue their sessions in other processes. All this has its
/// own random numbers, so that the rest of a seed's plan does not change.
fn replaced(seed: u64, set: &Setting, level: DurabilityLevel) -> Vec<Fault> {
    let mut random = Random::of(&[seed, set.large, 0x4e91]);
    let mut faults = Vec::new();
    if random.chance(250) {
        for _ in 0..random.between(1, 4) {
            let at_ms = random.between(1, set.calm_ms);
            let who = random.below(set.clients) as u16;
            faults.push(Fault { at_ms, kind: Kind::Renew, who, much: 0, for_ms: 0 });
        }
    }
    let may = set.replicas > 1 && set.writable == set.replicas && set.large == 0;
    if !may || !random.chance(250) {
        return faults;
    }
    let at_ms = random.between(1_000, set.calm_ms);
    let who = random.below(set.replicas) as u16;
    let runs_on = random.below(2);
    let cut = level == DurabilityLevel::Fsync && random.chance(300);
    let much = runs_on + if cut { 2 * random.between(1, 30) } else { 0 };
    let for_ms = random.one(&[100, 1_000, 5_000]);
    faults.push(Fault { at_ms, kind: Kind::Replace, who, much, for_ms });
    for _ in 0..random.below(4) {
        let kind =
            random.one(&[Kind::Kill, Kind::Crash, Kind::CrashStart, Kind::Pause, Kind::Full]);
        let who = if random.chance(600) { set.replicas } else { random.below(set.replicas) };
        let at_ms = at_ms + random.between(1, for_ms + 2_000);
        let much = if kind == Kind::Full { random.below(500) } else { random.between(1, 8) };
        let fault = Fault { at_ms, kind, who: who as u16, much, for_ms: random.between(1, 500) };
        faults.extend(is_fair(kind, level).then_some(fault));
    }
    faults
}

/// Returns whether the guarantees of this durability level cover the fault. The weaker levels guarantee
/// nothing to clients after power loss. A killed process loses nothing at any level.
fn is_fair(kind: Kind, level: DurabilityLevel) -> bool {
    let needs_sync = matches!(
        kind,
        Kind::Crash
            | Kind::CrashStart
            | Kind::SyncFails
            | Kind::Lie
            | Kind::Backup
            | Kind::Restore
            | Kind::Wipe
    );
    level == DurabilityLevel::Fsync || !needs_sync
}

fn draw(random: &mut Random, set: &Setting, (kind, at_ms): (Kind, u64), faults: &mut Vec<Fault>) {
    let nodes = if kind.is_clients() { set.clients } else { set.replicas };
    let who = random.below(nodes) as u16;
    let length = random.one(&[20, 200, 1_000, 5_000]);
    let for_ms = random.between(1, length);
    let much = match kind {
        Kind::Crash => random.one(&[0, 1, 1, 2, 2, 3, 4, 5, 6, 8]),
        Kind::Full => random.one(&[0, 0, 10, 100, 5_000]),
        Kind::Slow => random.between(1, 40),
        Kind::Jump => random.one(&[1, 100, 10_000, 3_600_000]),
        Kind::Drift => random.one(&[500, 900, 1_100, 2_000]),
        Kind::Partition => random.below(1 << set.replicas),
        Kind::OneWay | Kind::Clog => random.below(set.replicas),
        _ => 0,
    };
    let fault = Fault { at_ms, kind, who, much, for_ms };
    if kind == Kind::Clog && random.chance(300) {
        // Swizzle: links clog one after the other, and recover in a different order.
        for other in 0..set.replicas {
            let at_ms = at_ms + random.below(300);
            let for_ms = random.between(200, 3_000);
            faults.push(Fault { at_ms, who: other as u16, much: u64::from(who), for_ms, ..fault });
            let at_ms = at_ms + random.below(300);
            faults.push(Fault { at_ms, much: other, for_ms: random.between(200, 3_000), ..fault });
        }
        return;
    }
    if kind == Kind::Restore {
        let at_ms = random.below(at_ms);
        faults.push(Fault { at_ms, kind: Kind::Backup, ..fault });
    }
    faults.push(fault);
}
