//! The subscription behind a gateway's watch, which must not split the session of its client in a partition.
//!
//! All watches and requests prefer one replica, the [`Home`]. A request can still go to another one, so the
//! watch also holds back each cursor until [`CursorGuard`] admits it.

use crate::{
    client::AsyncConnection,
    http::{connections::lock, sessions::Sessions, watch::events::End},
};
use chinwag_node::{
    client::{
        Operation, Output,
        pool::{CursorCheck, CursorGuard},
    },
    wire::{Notification, NotificationKind},
};
use chinwag_proto::causal::ReplicaId;
use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// A replica that sends no status in this time, plus two round trips, counts as dead or hung.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The bounds of the pause between two rounds of status requests, which doubles while gossip is awaited.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The replica at which a watch has last begun, or to which one has last moved.
///
/// Until the members notice a partition, each accepts updates that depend on the other side. So an update
/// must go to the replica from which its client has its cursors.
#[derive(Default)]
pub struct Home(Mutex<Option<ReplicaId>>);

impl Home {
    /// Returns the replica, or `None` before the first watch has found one.
    pub fn replica(&self) -> Option<ReplicaId> {
        *lock(&self.0)
    }
}

/// A subscription over a dedicated connection, because long-lived watches would exhaust the session pool.
pub struct GatewayWatch {
    pub client: AsyncConnection,
    guard: CursorGuard,
    began: Instant,
    home: Arc<Home>,
    /// The replica of the last notification.
    replica: Option<ReplicaId>,
}

impl GatewayWatch {
    /// Wraps a connection that has merged the client's tokens, and has subscribed. `replica` has these
    /// tokens.
    pub fn new(client: AsyncConnection, home: Arc<Home>, replica: Option<ReplicaId>) -> Self {
        let guard = client.with_session(|session| CursorGuard::new(Duration::ZERO, session));
        let mut watch = Self { client, guard, began: Instant::now(), home, replica: None };
        watch.share_replica(replica);
        watch
    }

    /// Waits until the client may get the latest notification. Fails if the watch must end instead.
    pub async fn admit(&mut self, api: &Sessions, notification: &Notification) -> Result<(), End> {
        self.share_replica(self.client.with_session(|session| session.last_replica()));

        // These events have no cursor.
        if matches!(notification.kind, NotificationKind::Isolated | NotificationKind::Connected) {
            return Ok(());
        }

        let mut check = {
            let (now, knowledge) = (self.began.elapsed(), api.knowledge());
            self.client.with_session(|session| self.guard.check(now, &knowledge, session))
        };

        let mut pause = Duration::ZERO;
        while let CursorCheck::Ask(replicas) = check {
            sleep(pause).await;
            pause = (pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);

            let round = Operation::Status { replicas, wait: STATUS_TIMEOUT };
            let Output::Statuses(statuses) = self.client.execute(round).await? else {
                unreachable!("a round of status requests ends with the statuses")
            };
            check = self.guard.on_statuses(self.began.elapsed(), &statuses);
        }

        if check == CursorCheck::End {
            let reason = "the gateway serves both sides of a partition. Resume with your cursor and \
                          the header Chinwag-Session";
            return Err(End::Interrupted(reason.to_owned()));
        }
        self.client.with_session(|session| self.guard.on_sent(session, &notification.cursor));
        Ok(())
    }

    /// Moves the home to the replica of this watch if that has changed, and otherwise the watch to the home.
    fn share_replica(&mut self, replica: Option<ReplicaId>) {
        if replica.is_some() && replica != self.replica {
            self.replica = replica;
            *lock(&self.home.0) = replica;
        }

        if let Some(home) = self.home.replica() {
            self.client.with_session(|session| session.prefer(home));
        }
    }
}
