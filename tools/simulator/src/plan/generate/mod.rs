//! Generates a plan from a seed. Each seed first chooses which kinds of faults occur at all, so that some
//! runs have a single kind and others many together (swarm testing, Groce et al., ISSTA 2012).
//!
//! All probabilities are in thousandths. Tests name particular seeds, so a new random choice should get its
//! own generator, which leaves the rest of each plan as it was.
//!
//! This file generates ordinary plans. `end_to_end.rs` generates those with HTTP users, and `operator.rs`
//! adds the operator's tasks to them. `plan/fault.rs` describes each kind of fault.

mod end_to_end;
mod operator;

pub use crate::plan::{BANK, INTEREST};
use crate::{
    plan::{
        Action, Operation, Plan, REPLICAS_MAX, Settings,
        fault::{Fault, Kind, Machines, PlannedFault},
    },
    random::Random,
};
use chinwag_model_catalogue::{application::TAGS_MAX, model::ServiceKind};

/// How long the phase with faults and requests lasts, in milliseconds.
const FAULT_PHASE_MS: u64 = 12_000;

/// The number of operations in a large run.
const LARGE_OPERATIONS: usize = 3_000;

/// The longest message delay in a large run, in milliseconds. Each user waits for its replies, so on slower
/// links most operations would begin only after the faults have ended.
const LARGE_DELAY_MS: u64 = 5;

/// The kinds from which [`faults`] chooses. Other functions generate the remaining kinds.
const BASIC_FAULTS: [Kind; 18] = [
    Kind::Crash,
    Kind::Kill,
    Kind::SyncFails,
    Kind::Lie,
    Kind::Full,
    Kind::Pause,
    Kind::Slow,
    Kind::Jump,
    Kind::Drift,
    Kind::Partition,
    Kind::OneWay,
    Kind::Clog,
    Kind::Checkpoint,
    Kind::CopyDisk,
    Kind::SwapDisk,
    Kind::Wipe,
    Kind::Roam,
    Kind::Vanish,
];

impl Plan {
    /// Returns the plan of a seed. Every third plan is end-to-end.
    pub fn from_seed(seed: u64) -> Self {
        if seed.is_multiple_of(3) {
            return end_to_end(seed);
        }
        let is_bank = random_for(seed, 0xba4c).chance(150);
        fully_checked_plan(seed, is_bank)
    }
}

/// Returns a plan with users, an operator, and a random subset of all features.
pub fn end_to_end(seed: u64) -> Plan {
    with_connections(end_to_end::plan(seed))
}

/// Returns an end-to-end plan with thousands of operations.
pub fn large(seed: u64) -> Plan {
    let mut plan = end_to_end(seed);
    plan.settings.delay_ms = plan.settings.delay_ms.min(LARGE_DELAY_MS);

    let mut random = random_for(seed, 0x1a26e);
    let repeated = plan.operations.iter().cycle().take(LARGE_OPERATIONS);
    let length_ms = plan.settings.faults_end_ms;
    plan.operations = repeated
        .map(|operation| Operation { at_ms: random.below(length_ms), ..*operation })
        .collect();
    plan.operations.sort_by_key(|operation| operation.at_ms);
    plan
}

/// Returns a plan with ordered updates, in which leaders lose power during and between consensus rounds.
pub fn with_crashing_leaders(seed: u64) -> Plan {
    let mut plan = fully_checked_plan(seed, /* is_bank */ true);
    let mut random = Random::from_seeds(&[seed, 0x1ead]);
    let Plan { operations, faults, settings, service, .. } = &mut plan;

    let has_leader = service.has_ordered_updates() && !operations.is_empty();
    let crashes = if has_leader { random.between(4, 12) } else { 0 };
    for _ in 0..crashes {
        let at_ms = random.pick(operations).at_ms + random.between(1, 6 * settings.delay_ms);
        let at_operation = random.below(5);
        let down_ms = random.pick(&[10, 300, 1_000, 3_000]);
        faults.push(Fault::CrashLeader { at_operation, down_ms }.at(at_ms));
    }
    faults.sort_by_key(|fault| fault.at_ms);
    plan
}

/// Returns the generator for one part of a plan. `part` is an arbitrary constant that tells the parts apart.
/// Changing this formula would change the plans of the seeds that tests name.
fn random_for(seed: u64, part: u64) -> Random {
    Random::from_seeds(&[seed, 0, part])
}

/// Returns a plan that is not end-to-end. Only the bank has ordered updates.
fn fully_checked_plan(seed: u64, is_bank: bool) -> Plan {
    let mut random = random_for(seed, 0x5cea);
    let length_ms = FAULT_PHASE_MS;
    let replicas = random.between(1, u64::from(REPLICAS_MAX));
    let clients = random.between(1, 5);
    let settings = Settings {
        replicas,
        clients,
        copies: if random.chance(300) { random.between(1, 3) } else { 1 },
        batch: random.pick(&[0, 0, 0, 1, 4]),
        ack_replicas: if random.chance(150) { random.between(1, replicas) } else { 1 },
        faults_end_ms: length_ms,
        loss: random.pick(&[0, 0, 20, 100, 300, 500]),
        duplicate: random.pick(&[0, 0, 50, 300]),
        late: random.pick(&[0, 0, 5, 20]),
        late_ms: late_ms(&mut random),
        corrupt: random.pick(&[0, 0, 10, 100]),
        outlier: random.pick(&[0, 0, 20, 200]),
        delay_ms: random.pick(&[1, 1, 5, 5, 20, 20, 100, 100, 400, 1_000]),
        fragment: 0,
        ..Settings::default()
    };
    let settings = with_fragments(seed, settings);

    let services = [
        ServiceKind::Transcript,
        ServiceKind::Counter,
        ServiceKind::Set,
        ServiceKind::Registers,
        ServiceKind::Board,
    ];
    let service = if !is_bank {
        random.pick(&services)
    } else if seed.is_multiple_of(2) {
        INTEREST
    } else {
        BANK
    };

    // Short intervals between updates put several of them into one gossip message.
    let busy_ms = if settings.fragment > 0 { length_ms / 6 } else { length_ms };
    let operations = operations(&mut random, &settings, busy_ms);

    let mut faults = faults(&mut random, &settings, length_ms);
    faults.extend(severed_links(seed, &settings, length_ms));
    faults.extend(special_faults(seed, &settings));
    faults.extend(client_restarts(seed, &settings));
    if service.has_ordered_updates() {
        // Consensus needs a quorum that can communicate, and acceptors whose disks never forget a promise.
        let breaks_consensus = [Kind::Sever, Kind::SwapDisk, Kind::Wipe, Kind::Lie];
        faults.retain(|fault| !breaks_consensus.contains(&fault.kind()));
    }

    let mut plan = Plan { seed, settings, service, operations, faults };
    if settings.replicas >= 3 && settings.clients >= 2 && random.chance(300) {
        add_burst(&mut random, &mut plan);
    }
    plan.faults.sort_by_key(|fault| fault.at_ms);
    with_connections(plan)
}

/// Lets messages travel on connections in about a third of the runs, with round trips of up to 600 ms.
fn with_connections(mut plan: Plan) -> Plan {
    let mut random = random_for(plan.seed, 0xc0cc);
    // Runs with small gossip fragments are meant to reorder them, which a connection would prevent.
    if !random.chance(370) || plan.settings.fragment > 0 {
        return plan;
    }

    plan.settings = Settings {
        rate: random.pick(&[30, 125, 1_250, 12_500]),
        delay_ms: random.pick(&[1, 20, 100, 300, 300]),
        loss: random.pick(&[0, 0, 10, 100]),
        duplicate: 0,
        late: 0,
        corrupt: 0,
        outlier: 0,
        lead_score: random_for(plan.seed, 0x1ead).pick(&[0, 1, 1, 2]),
        ..plan.settings
    };

    for _ in 0..random.pick(&[0, 2, 10]) {
        // Break a connection soon after an operation, while its request, reply or record is in flight.
        let after_ms = random.below(100 + 2 * plan.settings.delay_ms);
        let at_ms = random.pick(&plan.operations).at_ms + after_ms;
        let machine = random.below(plan.settings.replicas) as u16;
        plan.faults.push(Fault::Disconnect { machine }.at(at_ms));
    }
    plan.faults.sort_by_key(|fault| fault.at_ms);
    plan
}

/// Returns the longest delay of late duplicates. Delays of minutes are rare, because simulating idle replicas
/// costs as much as simulating busy ones.
fn late_ms(random: &mut Random) -> u64 {
    if random.chance(100) { 240_000 } else { 20_000 }
}

/// Squeezes all operations into a short time in which the gossip of one replica is held back. Chains of
/// dependent updates then wait at several replicas, and become stable together.
fn add_burst(random: &mut Random, plan: &mut Plan) {
    let at_ms = random.between(2_000, FAULT_PHASE_MS / 2);
    for operation in &mut plan.operations {
        operation.at_ms = at_ms + operation.at_ms / 40;
    }
    // Drop most queries, because a query would block until the delay ends, and hold up its client's later
    // updates.
    plan.operations.retain(|operation| operation.action != Action::Query || random.chance(100));
    let machine = random.below(plan.settings.replicas) as u16;
    for to in 0..plan.settings.replicas as u16 {
        plan.faults.push(Fault::Clog { machine, to, for_ms: 2_000 }.at(at_ms));
    }
}

/// Limits gossip to a few records per fragment in some runs, so that even a few updates need several
/// fragments, which can overtake each other. Clients in these runs send each update to several replicas.
fn with_fragments(seed: u64, settings: Settings) -> Settings {
    let mut random = random_for(seed, 0xf1ec);
    if !random.chance(150) {
        return settings;
    }

    let replicas = random.pick(&[3, 3, 3, 4, 5]);
    let ack_replicas = 1;
    let fragment = random.pick(&[1, 1, 1, 2, 3]);
    let copies = random.between(2, 3);
    let loss = random.pick(&[100, 300, 500]);
    let outlier = random.pick(&[20, 200]);
    let delay_ms = random.pick(&[5, 20, 100]);
    let several = Settings { replicas, ack_replicas, ..settings };
    Settings { fragment, copies, loss, outlier, delay_ms, ..several }
}

fn operations(random: &mut Random, settings: &Settings, length_ms: u64) -> Vec<Operation> {
    let count = random.between(4, 60);
    let independent = random.chance(300);
    let mut updates = 0;

    let mut operations: Vec<_> = (0..count)
        .map(|_| {
            let client = random.below(settings.clients) as u16;
            let action = match random.below(10) {
                0..=4 if updates < TAGS_MAX => Action::Update,
                5 if independent && updates < TAGS_MAX => Action::Independent,
                6 if settings.clients > 1 => {
                    let other = random.between(1, settings.clients - 1) as u16;
                    Action::Tell((client + other) % settings.clients as u16)
                }
                _ => Action::Query,
            };
            updates += usize::from(matches!(action, Action::Update | Action::Independent));
            Operation { at_ms: random.below(length_ms), client, action }
        })
        .collect();

    operations.sort_by_key(|operation| operation.at_ms);
    operations
}

/// Chooses a subset of [`BASIC_FAULTS`], and returns faults of these kinds within the first `length_ms`.
fn faults(random: &mut Random, settings: &Settings, length_ms: u64) -> Vec<PlannedFault> {
    let enabled: Vec<Kind> = BASIC_FAULTS
        .into_iter()
        .filter(|kind| {
            let permille = match kind {
                // After a disk has lost confirmed data, few guarantees remain.
                Kind::Lie => 60,
                Kind::CopyDisk | Kind::SwapDisk | Kind::Wipe | Kind::Vanish => 150,
                _ => 350,
            };
            random.chance(permille)
        })
        .collect();
    let mut faults = Vec::new();
    if enabled.is_empty() {
        return faults;
    }

    let count = random.between(1, 14);
    for _ in 0..count {
        let kind = random.pick(&enabled);
        let at_ms = random.between(1, length_ms);
        add_fault(random, settings, kind, at_ms, &mut faults);
    }
    faults.sort_by_key(|fault| fault.at_ms);
    faults
}

/// Returns faults that sever links until the replicas have converged. A random path through all replicas
/// stays intact, so gossip can still reach each of them.
fn severed_links(seed: u64, settings: &Settings, length_ms: u64) -> Vec<PlannedFault> {
    let mut random = random_for(seed, 0x5e7e);
    // With `ack_replicas` above 1, a reply could wait forever for an acknowledgement over a severed link.
    if settings.replicas < 3 || settings.ack_replicas > 1 || !random.chance(150) {
        return Vec::new();
    }

    let replicas = settings.replicas as u16;
    let mut path: Vec<_> = (0..replicas).collect();
    for last in (1..path.len()).rev() {
        path.swap(last, random.below(last as u64 + 1) as usize);
    }
    let kept_links: Vec<_> = path.windows(2).map(|pair| [pair[0], pair[1]]).collect();

    let mut faults = Vec::new();
    for (machine, peer) in (0..replicas).flat_map(|b| (0..b).map(move |a| (a, b))) {
        let may_sever =
            !kept_links.contains(&[machine, peer]) && !kept_links.contains(&[peer, machine]);
        if may_sever && random.chance(500) {
            faults.push(Fault::Sever { machine, peer }.at(random.below(length_ms)));
        }
    }
    faults
}

/// Generates returning clients, crashes during recovery and false dependencies, each in a quarter of the
/// runs.
fn special_faults(seed: u64, settings: &Settings) -> Vec<PlannedFault> {
    let mut random = random_for(seed, 0x1a7e);
    let length_ms = settings.faults_end_ms;
    let mut faults = Vec::new();

    for kind in [Kind::Return, Kind::CrashStart, Kind::FalseDependencies] {
        let count = if random.chance(250) { random.between(1, 3) } else { 0 };
        for _ in 0..count {
            let at_ms = random.between(1, length_ms);
            if kind == Kind::Return {
                let client = random.below(settings.clients) as u16;
                // An unused number, which keeps the plans of the seeds that tests name.
                random.between(1, 1_000);
                faults.push(Fault::Vanish { client }.at(at_ms));
                faults.push(Fault::Return { client }.at(at_ms + random.between(500, 6_000)));
                continue;
            }

            let machine = random.below(settings.replicas) as u16;
            let fault = if kind == Kind::CrashStart {
                let at_operation = random.between(1, 8);
                Fault::CrashStart { machine, at_operation, down_ms: random.between(1, 1_000) }
            } else {
                let excess = random.pick(&[1, 10, 1_000_000]);
                Fault::FalseDependencies { machine, excess, down_ms: random.between(1, 1_000) }
            };
            faults.push(fault.at(at_ms));
        }
    }
    faults
}

/// Returns faults that restart the processes of clients, in a quarter of the runs.
fn client_restarts(seed: u64, settings: &Settings) -> Vec<PlannedFault> {
    let mut random = random_for(seed, 0x4e91);
    let mut faults = Vec::new();
    if random.chance(250) {
        for _ in 0..random.between(1, 4) {
            let at_ms = random.between(1, settings.faults_end_ms);
            let client = random.below(settings.clients) as u16;
            faults.push(Fault::Renew { client }.at(at_ms));
        }
    }
    faults
}

/// Adds a fault of this kind with random parameters, and any other faults that belong with it.
fn add_fault(
    random: &mut Random,
    settings: &Settings,
    kind: Kind,
    at_ms: u64,
    faults: &mut Vec<PlannedFault>,
) {
    let nodes = if kind.targets_client() { settings.clients } else { settings.machines() };
    let machine = random.below(nodes) as u16;
    let length_ms = random.pick(&[20, 200, 1_000, 5_000]);
    let for_ms = random.between(1, length_ms);
    let down_ms = for_ms;

    let fault = match kind {
        Kind::Crash => {
            let at_operation = random.pick(&[0, 1, 1, 2, 2, 3, 4, 5, 6, 8]);
            Fault::Crash { machine, at_operation, down_ms }
        }
        Kind::Kill => Fault::Kill { machine, down_ms },
        Kind::SyncFails => Fault::SyncFails { machine, down_ms },
        Kind::Lie => Fault::Lie { machine, for_ms },
        Kind::Full => {
            Fault::Full { machine, free_bytes: random.pick(&[0, 0, 10, 100, 5_000]), for_ms }
        }
        Kind::Pause => Fault::Pause { machine, for_ms },
        Kind::Slow => Fault::Slow { machine, step_ms: random.between(1, 40), for_ms },
        Kind::Jump => {
            Fault::Jump { machine, by_ms: random.pick(&[1, 100, 10_000, 3_600_000]), down_ms }
        }
        Kind::Drift => {
            let speed_permille = random.pick(&[500, 900, 1_100, 2_000]);
            Fault::Drift { machine, speed_permille, down_ms }
        }
        Kind::Partition => {
            Fault::Partition { machine, side: Machines(random.below(1 << nodes)), for_ms }
        }
        Kind::OneWay => Fault::OneWay { machine, to: random.below(nodes) as u16, for_ms },
        Kind::Clog => Fault::Clog { machine, to: random.below(nodes) as u16, for_ms },
        Kind::Checkpoint => Fault::Checkpoint { machine, down_ms },
        Kind::CopyDisk => Fault::CopyDisk { machine, down_ms },
        Kind::SwapDisk => Fault::SwapDisk { machine, down_ms },
        Kind::Wipe => Fault::Wipe { machine, down_ms },
        Kind::Roam => Fault::Roam { client: machine },
        Kind::Vanish => Fault::Vanish { client: machine },
        _ => unreachable!("{kind:?} is not a basic fault"),
    };

    if kind == Kind::Clog && random.chance(300) {
        // Clog the machine's links one after the other, and let them recover in a different order.
        for other in 0..settings.replicas as u16 {
            let mut at_ms = at_ms;
            for (from, to) in [(other, machine), (machine, other)] {
                at_ms += random.below(300);
                let for_ms = random.between(200, 3_000);
                faults.push(Fault::Clog { machine: from, to, for_ms }.at(at_ms));
            }
        }
        return;
    }

    if kind == Kind::SwapDisk {
        faults.push(Fault::CopyDisk { machine, down_ms }.at(random.below(at_ms)));
    }
    faults.push(fault.at(at_ms));
}
