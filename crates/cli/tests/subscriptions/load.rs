//! Measures the time until 10,000 subscribers of one replica receive an update. Run it alone on an idle
//! machine:
//!
//! `cargo test --release --features program,tokio --test deployed -- --ignored --nocapture ten_thousand`

use super::Site;
use chinwag_node::wire::Since;
use chinwag_proto::{AppliedUpdate, RequestId, Service};
use serde::{Deserialize, Serialize};
use std::{
    cell::RefCell,
    collections::{BTreeMap, HashMap},
    rc::Rc,
    sync::Mutex,
    thread,
    time::{Duration, Instant},
};
use tokio::task::LocalSet;

const SUBSCRIBERS: u32 = 10_000;
const UPDATES: u32 = 200;
const PAUSE: Duration = Duration::from_millis(100);

/// Counts updates of each key, and remembers when each was applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Timed(BTreeMap<u32, u32>);

static APPLIED: Mutex<Option<HashMap<RequestId, Instant>>> = Mutex::new(None);

impl Service for Timed {
    type Op = u32;
    type Query = u32;
    type Answer = u32;

    fn apply(&mut self, update: AppliedUpdate<'_, u32>) {
        *self.0.entry(*update.op).or_default() += 1;
        APPLIED.lock().unwrap().get_or_insert_default().insert(update.id, Instant::now());
    }

    fn answer(&self, key: &u32) -> u32 {
        self.0.get(key).copied().unwrap_or(0)
    }

    fn concerns(key: &u32, query: &u32) -> Option<bool> {
        Some(key == query)
    }
}

/// Returns the times from each update until each of its subscribers knew of it, in ascending order.
fn delays(keys: u32) -> Vec<Duration> {
    let (mut site, handles) = Site::of::<Timed>(1);
    let mut client = site.client::<Timed>();
    let delays = Rc::new(RefCell::new(Vec::new()));
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let subscribers = LocalSet::new();
    for subscriber in 0..SUBSCRIBERS {
        let mut subscription = handles[0].subscribe(subscriber % keys, Since::Now).unwrap();
        let delays = Rc::clone(&delays);
        subscribers.spawn_local(async move {
            while let Some(notification) = subscription.next().await {
                let applied = |id| APPLIED.lock().unwrap().as_ref().unwrap()[id];
                let told = notification.updates.iter().map(|update| applied(&update.id).elapsed());
                delays.borrow_mut().extend(told);
            }
        });
    }
    let load = thread::spawn(move || {
        thread::sleep(Duration::from_secs(2)); // Meanwhile, the clients subscribe.
        for update in 0..UPDATES {
            client.update(update % keys).unwrap();
            thread::sleep(PAUSE);
        }
        site.stop();
    });
    runtime.block_on(subscribers);
    load.join().unwrap();
    let mut delays = Rc::into_inner(delays).unwrap().into_inner();
    delays.sort_unstable();
    delays
}

#[test]
#[ignore = "measures time, so it needs a machine of its own"]
fn ten_thousand_subscribers_are_notified_within_20_ms() {
    for (what, keys) in [("of one key", 1), ("of a key each", SUBSCRIBERS)] {
        let delays = delays(keys);
        let [half, most, all] =
            [50, 99, 100].map(|percent| delays[delays.len() * percent / 100 - 1]);
        println!(
            "{SUBSCRIBERS} subscribers {what}: {} told, 50 % {half:?}, 99 % {most:?}, {all:?}",
            delays.len()
        );
        assert_eq!(delays.len() as u32, UPDATES * SUBSCRIBERS / keys);
        assert!(most < Duration::from_millis(20), "{what}: {most:?}");
    }
}
