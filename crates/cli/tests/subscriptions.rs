//! Tests subscriptions at replicas in this process: a subscriber gets every later change once, even if it
//! moves to another replica.

mod remote;

use crate::common::processes::{Cluster, TIMEOUT, wait_until};
use chinwag_node::{
    config::Config,
    replica::CHECKPOINT_BYTES_MIN,
    wire::{Notification, NotificationKind, Since},
};
use chinwag_proto::service::Service;
use chinwag_runtime::{
    client::blocking::Client,
    server::{Server, Subscription, Subscriptions},
};
use chinwag_service::{
    demos::Counter,
    store::{Store, StoreAnswer, StoreOp, StoreQuery},
};
use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

/// Replicas in threads of this process.
struct Site {
    files: Cluster,
    running: Vec<(Arc<AtomicBool>, JoinHandle<()>)>,
}

impl Site {
    fn new<S: Service>(replicas: u16) -> (Self, Vec<Subscriptions<S>>) {
        let files = Cluster::on_free_ports::<S>(replicas);
        files.configure(|_| {});
        files.create::<S>();
        let mut site = Self { files, running: Vec::new() };
        let handles =
            (0..replicas).map(|id| site.run(Server::open(site.path(id)).unwrap())).collect();
        (site, handles)
    }

    fn path(&self, id: u16) -> PathBuf {
        self.files.path(id)
    }

    fn run<S: Service>(&mut self, server: Server<S>) -> Subscriptions<S> {
        let stop = server.stop_flag();
        let subscriptions = server.subscriptions();
        self.running.push((stop, thread::spawn(|| server.run().unwrap())));
        subscriptions
    }

    fn client<S: Service>(&self) -> Client<S> {
        Client::connect(&Config::read(self.path(0)).unwrap()).unwrap()
    }

    fn stop(&mut self) {
        for (stop, thread) in self.running.drain(..) {
            stop.store(true, Ordering::Relaxed);
            thread.join().unwrap();
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.stop();
    }
}

fn next<S: Service>(subscription: &mut Subscription<S>) -> Arc<Notification<S>> {
    let mut all = std::iter::from_fn(|| subscription.wait(TIMEOUT));
    all.find(|next| !is_about_contact(next)).expect("a notification")
}

/// On a slow machine, a replica can be isolated in any test that starts or stops its peers.
fn is_about_contact<S: Service>(notification: &Notification<S>) -> bool {
    matches!(notification.kind, NotificationKind::Isolated | NotificationKind::Connected)
}

/// Waits until the subscription has delivered this many operations, and returns them.
fn operations<S: Service>(subscription: &mut Subscription<S>, count: usize) -> Vec<S::Op> {
    let mut all = Vec::new();
    while all.len() < count {
        let notification = next(subscription);
        assert_eq!(notification.kind, NotificationKind::Changed);
        all.extend(notification.updates.iter().map(|update| (*update.op).clone()));
    }
    all
}

#[test]
fn ten_thousand_subscribers_get_every_update() {
    let (site, handles) = Site::new::<Counter>(1);
    let client = site.client::<Counter>();
    let mut subscriptions: Vec<_> =
        (0..10_000).map(|_| handles[0].subscribe((), Since::Now).unwrap()).collect();
    for subscription in &mut subscriptions {
        assert_eq!(next(subscription).kind, NotificationKind::Started);
    }

    for amount in [1, 2, 3] {
        client.update(amount).unwrap();
    }

    for subscription in &mut subscriptions {
        assert_eq!(operations(subscription, 3), [1, 2, 3]);
    }
}

#[test]
fn subscribers_of_one_query_share_a_notification() {
    let (site, handles) = Site::new::<Counter>(1);
    let mut both = [(); 2].map(|()| handles[0].subscribe((), Since::Now).unwrap());
    for subscription in &mut both {
        next(subscription);
    }

    site.client::<Counter>().update(1).unwrap();

    let [first, second] = both.each_mut().map(next);
    assert!(Arc::ptr_eq(&first, &second));
}

#[test]
fn cursor_is_valid_at_every_replica() {
    let (site, handles) = Site::new::<Counter>(3);
    let client = site.client::<Counter>();
    let mut totals = handles[0].subscribe((), Since::Now).unwrap();
    let mut cursor = next(&mut totals).cursor.clone();
    // A replica cannot verify a watch cursor until it has learned the cluster's secret.
    for handle in &handles {
        let subscribe = || handle.subscribe((), Since::Cursor(cursor.clone()));
        wait_until("the replica has the secret", || subscribe().is_ok());
    }

    let mut seen = Vec::new();
    for amount in 0..60 {
        client.update(amount).unwrap();
        if amount % 3 == 0 {
            // This subscriber gets the updates that arrive until then, and the next one gets the rest.
            while let Some(notification) = totals.wait(Duration::from_millis(5)) {
                seen.extend(notification.updates.iter().map(|update| *update.op));
                cursor = notification.cursor.clone();
            }
            let subscriptions = &handles[amount as usize / 3 % 3];
            totals = subscriptions.subscribe((), Since::Cursor(cursor.clone())).unwrap();
        }
    }
    seen.extend(operations(&mut totals, 60 - seen.len()));

    assert_eq!(seen, (0..60).collect::<Vec<_>>());
}

#[test]
fn old_cursor_gets_the_current_state() {
    let (mut site, handles) = Site::new::<Store>(1);
    let client = site.client::<Store>();
    let query = StoreQuery::Lookup("key".into());
    let put = |value: usize| StoreOp::Put { key: "key".into(), value: format!("{value:050000}") };
    let cursor = next(&mut handles[0].subscribe(query.clone(), Since::Now).unwrap()).cursor.clone();
    // A checkpoint contains the value, and not the updates that led to it.
    let last = CHECKPOINT_BYTES_MIN / 50_000 + 1;
    for value in 0..=last {
        client.update(put(value)).unwrap();
    }

    site.stop();
    let subscriptions = site.run(crate::common::processes::reopen::<Store>(&site.path(0)));
    let mut values = subscriptions.subscribe(query, Since::Cursor(cursor)).unwrap();
    let state = next(&mut values);
    client.update(put(0)).unwrap();

    assert_eq!(state.kind, NotificationKind::TooOld);
    assert_eq!(state.answer, Some(StoreAnswer::Values(vec![format!("{last:050000}").into()])));
    assert_eq!(operations(&mut values, 1), [put(0)]);
}

#[test]
fn subscription_ends_with_its_replica() {
    let (mut site, handles) = Site::new::<Counter>(1);
    let mut totals = handles[0].subscribe((), Since::Now).unwrap();
    next(&mut totals);

    site.stop();

    assert_eq!(totals.wait(TIMEOUT), None);
    assert_eq!(handles[0].subscribe((), Since::Now).unwrap().wait(TIMEOUT), None);
}
