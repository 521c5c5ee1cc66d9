//! Runs with group records: replicas join, follow, leave, are removed as lost, and return by copies.
//!
//! These runs share the network and the disks with the others. They have an event loop and checks of their
//! own, because the checkers of the other runs assume fixed members.

mod clients;
mod operator;
mod oracle;
mod process;
mod tally;
mod world;

pub use operator::Action;
pub use process::{Process, ProcessState};
pub use tally::Tally;
pub use world::World;

use crate::{
    outcome::{End, RunResult},
    plan::Settings,
    random::Random,
};
use chinwag_proto::Rules;
use std::panic;

/// The mean time between two changes, in milliseconds.
const CHANGE_INTERVAL_MS: u64 = 3_000;

/// Returns the settings of a seed.
pub fn settings(seed: u64) -> Settings {
    let mut random = Random::of(&[seed, 0xc4a9]);
    let replicas = random.pick(&[1, 2, 3, 3, 3, 3, 4, 5]);
    let changes = random.pick(&[2, 3, 4, 4, 6, 6, 8, 8, 12, 24]);
    Settings {
        replicas,
        changes,
        clients: random.between(2, 4),
        copies: random.pick(&[1, 1, 2]),
        batch: random.pick(&[0, 0, 0, 1, 4]),
        ack_replicas: if replicas > 1 && random.chance(150) { 2 } else { 1 },
        faults_end_ms: 4_000 + changes * CHANGE_INTERVAL_MS,
        loss: random.pick(&[0, 0, 20, 100, 300]),
        duplicate: random.pick(&[0, 0, 50, 300]),
        late: random.pick(&[0, 0, 5, 20]),
        late_ms: 12_000,
        outlier: random.pick(&[0, 0, 0, 20]),
        delay_ms: random.pick(&[1, 5, 20, 20, 100, 100, 300]),
        fragment: random.pick(&[0, 0, 0, 1, 3]),
        log_records_max: random.pick(&[0, 0, 0, 40]),
        reject_missing: random.chance(100).into(),
        backlog: random.pick(&[0, 0, 5, 15]),
        audit_s: random.pick(&[0, 0, 1]),
        ..Settings::default()
    }
}

/// Runs the random changes and faults of a seed, and then waits for convergence.
pub fn run(seed: u64, settings: Settings, rules: &'static Rules, logs_events: bool) -> RunResult {
    let mut world = World::new(seed, settings, rules, logs_events);
    let healed = panic::catch_unwind(panic::AssertUnwindSafe(|| {
        world.plan_at_random();
        world.pass(settings.faults_end_ms);
        world.finish()
    }));
    let healed_ms = healed.unwrap_or_else(|cause| {
        let text = cause.downcast_ref::<String>().map(String::as_str);
        let text = text.or(cause.downcast_ref::<&str>().copied()).unwrap_or("?");
        world.violation = Some(format!("nothing panics: {text}"));
        None
    });
    RunResult {
        end: world.violation.map_or(End::Passed, End::Violated),
        digest: world.digest,
        virtual_ms: world.now / 1_000,
        healed_ms,
        stats: world.network.stats,
        checks: world.counts.steps,
        counts: world.counts,
        story: world.story.unwrap_or_default(),
    }
}
