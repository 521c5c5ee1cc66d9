//! Lets one client serve many sessions, one after the other.

use super::Session;
use crate::{RequestId, Service, Timestamp};

impl<S: Service> Session<S> {
    /// Begins another session, which has seen `seen`, with the knowledge about the replicas.
    ///
    /// `next` is the identifier of its first request. Requests in progress are abandoned.
    pub(super) fn restart(&mut self, next: RequestId, seen: Timestamp) {
        (self.front_end.id, self.front_end.incarnation) = (next.front_end, next.serial.incarnation);
        self.state = self.front_end.start(seen);
        self.state.next = next.serial.number;
        (self.is_idle, self.first_choice) = (true, None);
        self.subscriber = None;
        self.events.clear();
        self.timers.clear();
        self.attempts.clear();
        self.drop_ended_transfers();
    }
}
