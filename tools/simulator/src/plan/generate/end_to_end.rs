//! Generates the plans of end-to-end runs: their settings, the operations of users, and the faults.
//! `operator.rs` adds the tasks of the operator. All probabilities are in thousandths.

use super::{BANK, FAULT_PHASE_MS, faults, late_ms, operator::Schedule};
use crate::{
    plan::{
        Action, GATEWAYS_MAX, Operation, Plan, STORE, Settings,
        fault::{Fault, Kind, Machines, PlannedFault},
    },
    random::Random,
};
use chinwag_model_catalogue::model::ServiceKind;

pub(super) fn plan(seed: u64) -> Plan {
    let random = &mut Random::from_seeds(&[seed, 0xe2e]);
    let replicas = random.pick(&[1, 2, 2, 3, 3, 3, 3, 4, 5, 5]);
    let mut settings = Settings {
        replicas,
        clients: random.between(2, 5),
        copies: random.pick(&[1, 1, 1, 2]),
        batch: random.pick(&[0, 0, 0, 1, 4]),
        ack_replicas: if random.chance(200) {
            replicas.min(random.pick(&[2, 2, 2, 3, 5]))
        } else {
            1
        },
        faults_end_ms: FAULT_PHASE_MS,
        loss: random.pick(&[0, 0, 20, 100, 300]),
        duplicate: random.pick(&[0, 0, 50, 300]),
        late: random.pick(&[0, 0, 0, 5]),
        late_ms: late_ms(random),
        outlier: random.pick(&[0, 0, 20, 200]),
        delay_ms: random.pick(&[1, 5, 20, 20, 100, 100, 400, 1_000]),
        gateways: random.between(1, GATEWAYS_MAX.into()),
        member_apis: Random::from_seeds(&[seed, 0xa91]).pick(&[0, 0, 1, 3]),
        counters: Random::from_seeds(&[seed, 0xf01d]).pick(&[0, 1]),
        shared_clients: Random::from_seeds(&[seed, 0x7a5c]).pick(&[0, 1, 1, 2]),
        subscribers: random.below(3),
        fragment: random.pick(&[0, 0, 0, 0, 1, 3]),
        backlog: random.pick(&[0, 0, 0, 5, 15]),
        audit_s: random.chance(200).into(),
        ordered: random.chance(400).into(),
        ..Settings::default()
    };
    if settings.backlog > 0 {
        // With a backlog limit, replicas forget request identifiers within seconds. Delay some requests
        // beyond that.
        settings.late = 20;
    }
    let operator_tasks = Schedule::generate(random, &mut settings);

    // Registers and sets are good tests, because wrong dependencies change their values.
    let service = random.pick(&[
        ServiceKind::Registers,
        ServiceKind::Registers,
        ServiceKind::Set,
        ServiceKind::Counter,
        BANK,
        STORE,
        STORE,
        STORE,
    ]);
    if service == STORE {
        settings.lease_ms = random.pick(&[300, 1_000, 2_500, 2_500, 6_000]);
        settings.holders = random.between(1, 3);
        settings.writers = Random::from_seeds(&[seed, 0xc4ec]).pick(&[0, 2]);
    }

    let operations = operations(random, &settings);
    let mut faults = faults(random, &settings, settings.faults_end_ms);
    faults.retain(|fault| !fault.kind().needs_checker() && fault.kind() != Kind::CopyDisk);
    if service == STORE {
        // Leases assume that the clock of the leader does not run fast.
        faults.retain(|fault| ![Kind::Jump, Kind::Drift].contains(&fault.kind()));
    }
    for planned in faults.iter_mut().filter(|fault| fault.kind() == Kind::Kill).step_by(2) {
        if let Fault::Kill { machine, down_ms } = planned.fault {
            planned.fault = Fault::Stop { machine, down_ms };
        }
    }

    faults.extend(operator_tasks);
    add_faults(random, &settings, &mut faults);
    add_damage(&mut Random::from_seeds(&[seed, 0xda3a]), &settings, &mut faults);
    if service == STORE {
        add_wrong_clocks(&mut Random::from_seeds(&[seed, 0xc10c]), &mut settings, &mut faults);
    }
    faults.sort_by_key(|fault| fault.at_ms);

    Plan { seed, settings, service, operations, faults }
}

/// Returns the operations of all users. As with faults, each run first chooses which kinds it has.
fn operations(random: &mut Random, settings: &Settings) -> Vec<Operation> {
    let mut actions = vec![Action::Update, Action::KeyedUpdate, Action::KeyedUpdate, Action::Query];
    for action in [Action::FreshQuery, Action::ReusedKey, Action::ForgedUpdate, Action::Tell(0)] {
        if random.chance(400) {
            actions.push(action);
        }
    }

    // Some programs keep their session, and others make a new client for each request.
    let new_session_permille = random.pick(&[0, 100, 900]);
    let mut operations = Vec::new();
    for _ in 0..random.between(20, 100) * settings.faults_end_ms / FAULT_PHASE_MS {
        let at_ms = random.below(settings.faults_end_ms);
        let client = random.below(settings.clients) as u16;
        let action = match random.pick(&actions) {
            Action::Tell(_) => Action::Tell((client + 1) % settings.clients as u16),
            action => action,
        };
        if random.chance(new_session_permille) {
            operations.push(Operation { at_ms, client, action: Action::NewSession });
        }
        operations.push(Operation { at_ms, client, action });
    }

    operations.sort_by_key(|operation| operation.at_ms);
    operations
}

/// Adds the faults that [`faults`] does not choose: those of gateways, subscribers and leaders, upgrades, and
/// starts from an old copy of a data directory.
fn add_faults(random: &mut Random, settings: &Settings, faults: &mut Vec<PlannedFault>) {
    for (kind, permille) in [
        (Kind::KillGateway, 400),
        (Kind::Resubscribe, 600),
        (Kind::BlockedUpdate, 200),
        (Kind::CrashStart, 150),
        (Kind::Upgrade, 200),
        (Kind::Poison, 150),
        (Kind::CrashLeader, 300),
        (Kind::PauseLeader, 300),
        (Kind::IsolateLeader, 300),
    ] {
        let count = if random.chance(permille) { random.between(1, 4) } else { 0 };
        for _ in 0..count {
            let at_operation = if kind == Kind::CrashStart { random.between(1, 12) } else { 0 };
            let Occasion { at_ms, machine, duration_ms } = Occasion::choose(random, settings);
            let fault = match kind {
                Kind::KillGateway => Fault::KillGateway { gateway: machine },
                Kind::Resubscribe => {
                    Fault::Resubscribe { subscriber: machine, after_ms: duration_ms }
                }
                Kind::BlockedUpdate => Fault::BlockedUpdate { machine },
                Kind::CrashStart => {
                    Fault::CrashStart { machine, at_operation, down_ms: duration_ms }
                }
                Kind::Upgrade => Fault::Upgrade { machine, down_ms: duration_ms },
                Kind::Poison => Fault::Poison,
                Kind::CrashLeader => Fault::CrashLeader { at_operation, down_ms: duration_ms },
                Kind::PauseLeader => Fault::PauseLeader { for_ms: duration_ms },
                Kind::IsolateLeader => {
                    Fault::IsolateLeader { with: Machines::NONE, for_ms: duration_ms }
                }
                _ => unreachable!("{kind:?} is not in the list above"),
            };
            faults.push(fault.at(at_ms));
        }
    }

    if random.chance(400) {
        // Partition the gateways too, so that a retry at another gateway reaches other replicas.
        let Occasion { at_ms, machine, .. } = Occasion::choose(random, settings);
        faults.push(partition(random, settings, machine).at(at_ms));
    }

    // Start a replica from an old copy of its directory only in runs without reconfigurations and leases,
    // because their checks rely on guarantees that an old copy breaks.
    if settings.spares + settings.backlog + settings.lease_ms == 0 && random.chance(700) {
        let saved_at_ms = random.between(1_000, FAULT_PHASE_MS / 2);
        let Occasion { machine, duration_ms, .. } = Occasion::choose(random, settings);
        faults.push(Fault::CopyDisk { machine, down_ms: duration_ms }.at(saved_at_ms));

        let at_ms = saved_at_ms + random.between(200, FAULT_PHASE_MS / 3);
        faults.push(Fault::OldCopy { machine }.at(at_ms));
        if random.chance(600) {
            // Isolate the old copy, so that it accepts updates before a peer can tell it that it is outdated.
            faults.push(partition(random, settings, machine).at(at_ms - 1));
        }
    }
}

/// The time, the machine and the duration for a fault.
struct Occasion {
    at_ms: u64,
    machine: u16,
    duration_ms: u64,
}

impl Occasion {
    fn choose(random: &mut Random, settings: &Settings) -> Self {
        Self {
            at_ms: random.between(1_000, settings.faults_end_ms),
            machine: random.below(settings.replicas) as u16,
            duration_ms: random.pick(&[10, 300, 2_000, 4_000]),
        }
    }
}

/// Adds disk corruption on random machines. One machine is spared, although other faults can still remove it.
///
/// Plans that migrate, edit or copy a data directory get no corruption. Migrating and editing fail on a
/// damaged directory, and the copies of a simulated disk share their damage.
fn add_damage(random: &mut Random, settings: &Settings, faults: &mut Vec<PlannedFault>) {
    let excluded = [Kind::OldCopy, Kind::Poison, Kind::Upgrade, Kind::WrongValue];
    if faults.iter().any(|fault| excluded.contains(&fault.kind())) {
        return;
    }

    let intact = random.below(settings.replicas) as u16;
    for _ in 0..random.pick(&[0, 3, 8]) {
        let at_ms = random.between(1_000, settings.faults_end_ms);
        let loses_journal = random.pick(&[false, false, false, true]);
        let machine = random.below(settings.machines()) as u16;
        let permille = random.pick(&[30, 200, 1_000]);
        let fault = if loses_journal {
            Fault::LoseJournal { machine, down_ms: random.pick(&[0, 300]) }
        } else {
            Fault::Damage { machine, permille, is_hidden: random.pick(&[false, true]) }
        };

        if machine != intact {
            faults.push(fault.at(at_ms));
        }
    }
}

/// Lets any member sleep, and gives one member a wall clock that jumps or slews.
///
/// The only member of a cluster trusts its clock, and a new or restored one knows no earlier time. So plans
/// in which the members can change, or a directory can be replaced, keep their right clocks.
fn add_wrong_clocks(random: &mut Random, settings: &mut Settings, faults: &mut Vec<PlannedFault>) {
    let excluded = [
        Kind::Leave,
        Kind::RemoveLost,
        Kind::Replace,
        Kind::LoseQuorum,
        Kind::Restore,
        Kind::Move,
        Kind::WrongValue,
    ];
    let has_same_members = !faults.iter().any(|fault| excluded.contains(&fault.kind()));
    if settings.replicas == 1 || !has_same_members || !random.chance(700) {
        return;
    }

    // Values must live for longer than the error that the oracle then accepts.
    settings.lease_ms = 6_000;
    let wrong = random.below(settings.replicas) as u16;
    for _ in 0..random.between(1, 4) {
        let Occasion { at_ms, machine, .. } = Occasion::choose(random, settings);
        let by_ms = random.pick(&[1_500, 8_000, 20_000]);
        let for_ms = random.pick(&[300, 3_000, 8_000]);
        let faults_of_clocks = [
            Fault::Sleep { machine, for_ms },
            Fault::ClockAhead { machine: wrong, by_ms, for_ms },
            Fault::ClockBehind { machine: wrong, by_ms, for_ms },
            Fault::Slew { machine: wrong, speed_permille: random.pick(&[700, 1_300]), for_ms },
        ];
        faults.push(random.pick(&faults_of_clocks).at(at_ms));
    }
}

/// Returns a partition in which one side has this replica and every second machine outside the cluster.
fn partition(random: &mut Random, settings: &Settings, machine: u16) -> Fault {
    let every_second_external = (settings.machines() as u16..16).step_by(2);
    let side = every_second_external.fold([machine].into(), Machines::and);
    Fault::Partition { machine, side, for_ms: random.between(1_000, 5_000) }
}
