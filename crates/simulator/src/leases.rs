//! Runs of the store with ticks, leases, conditions and batches. Clients take locks, announce themselves with
//! keys that expire, replace versions, and write two keys at once.
//!
//! These runs share the network and the disks with the others. They have an event loop and checks of their
//! own, because the other checkers know only updates of clients, and no time.

mod clients;
mod oracle;
mod process;
mod world;

pub use clients::{acquire, renew};
pub use world::{Outage, World};

use crate::{
    outcome::{End, RunResult},
    plan::Settings,
    random::Random,
};
use chinwag_proto::Rules;
use std::panic;

/// Returns the settings of a seed.
pub fn settings(seed: u64) -> Settings {
    let mut random = Random::of(&[seed, 0x1ea5]);
    Settings {
        replicas: random.pick(&[1, 2, 3, 3, 3, 3, 5]),
        lease_ms: random.pick(&[300, 1_000, 2_500, 2_500, 6_000]),
        clients: random.between(2, 4),
        copies: random.pick(&[1, 1, 2]),
        ack_replicas: 1,
        faults_end_ms: 30_000,
        loss: random.pick(&[0, 0, 20, 100, 300]),
        duplicate: random.pick(&[0, 0, 50, 300]),
        late: random.pick(&[0, 0, 5, 20]),
        late_ms: 8_000,
        delay_ms: random.pick(&[1, 5, 20, 20, 100, 300]),
        ..Settings::default()
    }
}

/// Runs the random requests and faults of a seed, and then waits until all keys have expired.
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
