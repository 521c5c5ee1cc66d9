//! Generates the plans of end-to-end runs.

use super::{BANK, SMALL_MS, faults, late_ms, operator::Schedule};
use crate::{
    fault::{Fault, Kind},
    plan::{Action, GATEWAYS_MAX, Operation, Plan, STORE, Settings},
    random::Random,
};
use chinwag_catalogue::model::ServiceKind;

pub(super) fn plan(seed: u64) -> Plan {
    let random = &mut Random::of(&[seed, 0xe2e]);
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
        faults_end_ms: SMALL_MS,
        loss: random.pick(&[0, 0, 20, 100, 300]),
        duplicate: random.pick(&[0, 0, 50, 300]),
        late: random.pick(&[0, 0, 0, 5]),
        late_ms: late_ms(random),
        outlier: random.pick(&[0, 0, 20, 200]),
        delay_ms: random.pick(&[1, 5, 20, 20, 100, 100, 400, 1_000]),
        gateways: random.between(1, GATEWAYS_MAX.into()),
        member_apis: Random::of(&[seed, 0xa91]).pick(&[0, 0, 1, 3]),
        subscribers: random.below(3),
        fragment: random.pick(&[0, 0, 0, 0, 1, 3]),
        backlog: random.pick(&[0, 0, 0, 5, 15]),
        audit_s: random.chance(200).into(),
        ordered: random.chance(400).into(),
        ..Settings::default()
    };
    if settings.backlog > 0 {
        // Requests arrive when their periods have ended.
        settings.late = 20;
    }
    let of_operator = Schedule::generate(random, &mut settings);
    // The values of registers and sets depend on the dependencies of their updates.
    let serves = random.pick(&[
        ServiceKind::Registers,
        ServiceKind::Registers,
        ServiceKind::Set,
        ServiceKind::Counter,
        BANK,
        STORE,
        STORE,
        STORE,
    ]);
    if serves == STORE {
        settings.lease_ms = random.pick(&[300, 1_000, 2_500, 2_500, 6_000]);
        settings.holders = random.between(1, 3);
        settings.writers = Random::of(&[seed, 0xc4ec]).pick(&[0, 2]);
    }
    let operations = operations(random, &settings);
    let mut faults = faults(random, &settings, settings.faults_end_ms);
    faults.retain(|fault| !fault.kind.needs_checker() && fault.kind != Kind::CopyDisk);
    if serves == STORE {
        // Leases assume that the clock of the leader does not run fast.
        faults.retain(|fault| ![Kind::Jump, Kind::Drift].contains(&fault.kind));
    }
    for fault in faults.iter_mut().filter(|fault| fault.kind == Kind::Kill).step_by(2) {
        fault.kind = Kind::Stop;
    }
    faults.extend(of_operator);
    add_faults(random, &settings, &mut faults);
    add_damage(&mut Random::of(&[seed, 0xda3a]), &settings, &mut faults);
    faults.sort_by_key(|fault| fault.at_ms);
    Plan { seed, settings, serves, operations, faults }
}

/// Each run chooses first which actions it has, as it does for faults.
fn operations(random: &mut Random, settings: &Settings) -> Vec<Operation> {
    let mut actions = vec![Action::Update, Action::KeyedUpdate, Action::KeyedUpdate, Action::Query];
    for action in [Action::FreshQuery, Action::ReusedKey, Action::ForgedUpdate, Action::Tell(0)] {
        if random.chance(400) {
            actions.push(action);
        }
    }
    // Some programs keep their session, and others make a new client for each request.
    let new_sessions = random.pick(&[0, 100, 900]);
    let mut operations = Vec::new();
    for _ in 0..random.between(20, 100) * settings.faults_end_ms / SMALL_MS {
        let at_ms = random.below(settings.faults_end_ms);
        let client = random.below(settings.clients) as u16;
        let action = match random.pick(&actions) {
            Action::Tell(_) => Action::Tell((client + 1) % settings.clients as u16),
            action => action,
        };
        if random.chance(new_sessions) {
            operations.push(Operation { at_ms, client, action: Action::NewSession });
        }
        operations.push(Operation { at_ms, client, action });
    }
    operations.sort_by_key(|operation| operation.at_ms);
    operations
}

fn add_faults(random: &mut Random, settings: &Settings, faults: &mut Vec<Fault>) {
    let any = |random: &mut Random, kind| Fault {
        at_ms: random.between(1_000, settings.faults_end_ms),
        kind,
        target: random.below(settings.replicas) as u16,
        amount: 0,
        duration_ms: random.pick(&[10, 300, 2_000, 4_000]),
    };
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
            let amount = if kind == Kind::CrashStart { random.between(1, 12) } else { 0 };
            faults.push(Fault { amount, ..any(random, kind) });
        }
    }
    if random.chance(400) {
        // A user that repeats an update at another gateway then reaches other replicas.
        let fault = any(random, Kind::Partition);
        let amount = isolating(fault.target, settings);
        faults.push(Fault { amount, duration_ms: random.between(1_000, 5_000), ..fault });
    }
    // An old copy ends the guarantees that the checks of group records and leases rely on.
    if settings.spares + settings.backlog + settings.lease_ms == 0 && random.chance(700) {
        let saved =
            Fault { at_ms: random.between(1_000, SMALL_MS / 2), ..any(random, Kind::CopyDisk) };
        let at_ms = saved.at_ms + random.between(200, SMALL_MS / 3);
        faults.extend([saved, Fault { at_ms, kind: Kind::OldCopy, ..saved }]);
        if random.chance(600) {
            // Without its peers, the copy soon accepts updates.
            let amount = isolating(saved.target, settings);
            let duration_ms = random.between(1_000, 5_000);
            faults.push(Fault {
                at_ms: at_ms - 1,
                kind: Kind::Partition,
                amount,
                duration_ms,
                ..saved
            });
        }
    }
}

/// Damages any machines except one, which can still be lost or removed. A damaged directory cannot be
/// migrated or edited, and copies of a simulated disk share their damage.
fn add_damage(random: &mut Random, settings: &Settings, faults: &mut Vec<Fault>) {
    let excluded = [Kind::OldCopy, Kind::Poison, Kind::Upgrade, Kind::WrongValue];
    if faults.iter().any(|fault| excluded.contains(&fault.kind)) {
        return;
    }
    let intact = random.below(settings.replicas) as u16;
    for _ in 0..random.pick(&[0, 3, 8]) {
        let fault = Fault {
            at_ms: random.between(1_000, settings.faults_end_ms),
            kind: random.pick(&[Kind::Damage, Kind::Damage, Kind::Damage, Kind::LoseJournal]),
            target: random.below(settings.machines()) as u16,
            amount: random.pick(&[30, 200, 1_000]),
            duration_ms: random.pick(&[0, 300]),
        };
        if fault.target != intact {
            faults.push(fault);
        }
    }
}

/// Returns the side of a partition that has this replica and every second process outside the cluster.
fn isolating(replica: u16, settings: &Settings) -> u64 {
    1 << replica | 0x5555 << settings.machines() & 0xffff
}
