//! Handles refused updates.
//!
//! In most cases, the next replica gets the update at once. A full log is different: the logs of other
//! replicas are probably full too, and the absent replica must not get a copy, because then the outcome would
//! be unknown. So the session first asks the others whether they take updates.

use crate::{
    protocol::{Refusal, ReplicaId, Sender, Service},
    session::Session,
    wire::{Readiness, Status},
};
use std::time::Duration;

impl<S: Service> Session<S> {
    pub(crate) fn note_refusal(&mut self, number: u64, sender: Sender, reason: Refusal) {
        let Some(attempts) = self.attempts.get_mut(&number) else { return };
        attempts.refused += 1;
        attempts.reason = Some(reason);
        if let Sender::Replica(replica) = sender {
            attempts.round.retain(|asked| *asked != replica);
            if let Some(asked) = attempts.asked.get_mut(&replica) {
                asked.refused += 1;
            }
            if !reason.is_of_service() {
                self.nearest.silent(replica);
            }
        }
    }

    /// Looks for a replica with room, after an update was refused because of a full log. False if another
    /// copy may be recorded somewhere: then the session tries all replicas as usual.
    pub(crate) fn look_for_room(&mut self, now: Duration, number: u64) -> bool {
        let retry_after = self.setup.retry_after;
        let Some(attempts) = self.attempts.get_mut(&number) else { return false };
        if attempts.may_be_recorded(self.setup.codec.membership) {
            return false;
        }
        attempts.room_by = Some(now + retry_after);
        attempts.no_room = false;
        self.timers.insert(number, now + retry_after * 2);
        for replica in self.everyone() {
            self.ask_status(replica);
        }
        true
    }

    /// Sends the updates that wait for room to this replica, if its status says that it takes updates.
    pub(crate) fn offer(&mut self, now: Duration, replica: ReplicaId, status: &Status) {
        let takes_updates = self.setup.codec.membership.is_writable(replica)
            && status.readiness() == Readiness::Ready;
        let waits = self.attempts.iter_mut().filter(|(_, attempts)| {
            takes_updates && attempts.room_by.is_some() && !attempts.asked.contains_key(&replica)
        });
        let numbers: Vec<_> = waits
            .map(|(number, attempts)| {
                attempts.room_by = None;
                *number
            })
            .collect();
        for number in numbers {
            self.send_to(now, number, replica);
        }
    }
}
