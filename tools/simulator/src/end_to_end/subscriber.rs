//! Simulates a subscriber, and passes each of its notifications to the oracle. After a restart, the
//! subscriber resumes from its cursor, which marks the last notification that it has received.
//!
//! A replica serves only subscribers with its own version of the service, so each restart uses the newest
//! version that any replica has.

use super::{
    Replicas,
    connection::{Connection, session_kind},
    operator::newest_version,
    oracle::Oracle,
};
use crate::{
    end_to_end::ledger::{First, Second, Tags, Versioned},
    outcome::Feature,
    plan::GATEWAYS_MAX,
};
use chinwag_node::{
    client::{ClientError, ClientSetup, Operation},
    protocol::ErasedQuery,
    wire::{Notification, NotificationKind, Since, WatchCursor},
};

/// The pause after an error, in microseconds.
const RETRY_PAUSE: u64 = 500_000;

pub(super) struct Subscriber {
    number: u16,
    connection: Connection,
    /// The version of the service in the running process.
    version: u32,
    cursor: Option<WatchCursor>,
    /// Whether the running process has received `cursor`, and not an earlier one.
    has_own_cursor: bool,
    /// The updates that the last answer reflected, if there was one.
    seen: Option<Tags>,
    /// The subscriber does nothing before this time.
    paused_until: u64,
}

impl Subscriber {
    pub fn new(number: u16, cluster: &mut Replicas) -> Self {
        let connection = subscribe(cluster, number, Since::Now);
        let version = newest_version(cluster).version;
        Self {
            number,
            connection,
            version,
            cursor: None,
            has_own_cursor: false,
            seen: None,
            paused_until: 0,
        }
    }

    /// Ends the process. Another one continues from the last cursor after a pause.
    pub fn restart(&mut self, cluster: &mut Replicas, pause_ms: u64) {
        let since = self.cursor.clone().map_or(Since::Now, Since::Cursor);
        if self.cursor.is_some() {
            cluster.counts.add(Feature::ResumedSubscription);
        }
        let connection = subscribe(cluster, self.number, since);
        std::mem::replace(&mut self.connection, connection).close(cluster);
        self.has_own_cursor = false;
        self.version = newest_version(cluster).version;
        self.paused_until = cluster.now + pause_ms * 1_000;
    }

    /// Restarts the process if the replicas have a newer version of the service.
    pub fn upgrade(&mut self, cluster: &mut Replicas) {
        if self.version < newest_version(cluster).version {
            self.restart(cluster, 0);
        }
    }

    pub fn poll(&mut self, cluster: &mut Replicas, oracle: &mut Oracle) {
        while cluster.now >= self.paused_until {
            if self.connection.is_idle() {
                self.connection.submit(cluster, Operation::AwaitNotification);
            }
            let Some(result) = self.connection.poll(cluster) else { return };
            let result = result.map(|_| self.connection.session.take_notification());
            cluster.log(|| format!("subscriber {} gets {result:?}", self.number));

            match result {
                Ok(Some(notification)) if self.version == 1 => {
                    self.on_notification(cluster, oracle, notification.typed::<First>());
                }
                Ok(Some(notification)) => {
                    self.on_notification(cluster, oracle, notification.typed::<Second>());
                }
                Err(ClientError::Refused(reason)) if reason.ends_session() => {
                    // A resumed session does not depend on its cursor before the first notification.
                    let mut tokens = vec![self.connection.session.token()];
                    tokens.extend(self.cursor.take().map(|cursor| cursor.session().clone()));
                    oracle.on_session_refused(cluster, &tokens);

                    self.seen = None;
                    self.restart(cluster, RETRY_PAUSE / 1_000);
                }
                // The subscription starts over, unless it is still at the cursor of an earlier process.
                Err(ClientError::SessionLost { .. }) if self.has_own_cursor => {
                    self.cursor = None;
                    self.seen = None;
                }
                Err(_) => self.paused_until = cluster.now + RETRY_PAUSE,
                Ok(None) => panic!("the wait for a notification ends without one"),
            }
        }
    }

    fn on_notification<const VERSION: u32>(
        &mut self,
        cluster: &mut Replicas,
        oracle: &mut Oracle,
        notification: Notification<Versioned<VERSION>>,
    ) {
        oracle.check_notification(self.number.into(), self.seen.as_ref(), &notification);

        match notification.kind {
            NotificationKind::Changed => cluster.counts.add(Feature::Notification),
            NotificationKind::TooOld => cluster.counts.add(Feature::CursorTooOld),
            NotificationKind::Started
            | NotificationKind::Progress
            | NotificationKind::Isolated
            | NotificationKind::Connected => {}
        }

        if let Some(answer) = notification.answer {
            self.seen = Some(answer.applied);
        }
        self.cursor = Some(notification.cursor);
        self.has_own_cursor = true;
    }

    /// Restarts the process with an updated config file, if it knows no present member.
    pub fn restart_if_stranded(&mut self, cluster: &mut Replicas) {
        if self.connection.is_stranded(cluster) {
            cluster.counts.add(Feature::Stranded);
            self.restart(cluster, 0);
        }
    }

    pub fn has_seen(&self, applied: &Tags) -> bool {
        self.seen.as_ref().is_some_and(|seen| applied.is_subset(seen))
    }

    pub fn next_deadline(&self) -> Option<u64> {
        if self.connection.is_idle() {
            Some(self.paused_until)
        } else {
            self.connection.next_deadline()
        }
    }

    pub fn close(self, cluster: &mut Replicas) {
        self.connection.close(cluster);
    }
}

/// Subscribes on a machine of its own, with the subscriber's number as the query.
fn subscribe(cluster: &mut Replicas, number: u16, since: Since) -> Connection {
    let service = newest_version(cluster);
    let query = if service.version == 1 {
        ErasedQuery::new::<First>(number.into())
    } else {
        ErasedQuery::new::<Second>(number.into())
    };

    let adapt = |setup| ClientSetup { kind: session_kind(number), ..setup };
    let mut connection = Connection::open_with(cluster, GATEWAYS_MAX + number, service, adapt);
    connection.session.subscribe(&query, since).expect("the cluster has issued the cursor");
    connection
}
