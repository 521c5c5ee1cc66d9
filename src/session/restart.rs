//! Lets one client serve many sessions, one after the other, and names the updates with an idempotency key.

use crate::{
    protocol::{ClientId, RequestId, Service, Timestamp},
    session::{Session, Trust},
};
use sha2::{Digest, Sha256};

/// The name under which any client of the cluster can repeat an update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// The name, which must also distinguish users that do not trust each other.
    pub name: String,
    /// Counts the updates with this name, up to [`RequestId::KEY_NUMBER_MAX`]. Replicas forget and ignore the
    /// updates with lower numbers.
    pub number: u64,
    /// A collision-resistant digest of the operation. Replicas can differ permanently if two different
    /// operations have the same one.
    pub operation: [u8; 32],
}

impl IdempotencyKey {
    /// Returns the identifier of the update with these dependencies.
    ///
    /// Each replica applies the first record of an identifier that it gets. So the identifier covers all that
    /// `Service::apply` can see, including the version that gives the operation its meaning.
    pub(crate) fn identifier<S: Service>(&self, prev: &Timestamp) -> RequestId {
        let name = Sha256::digest(&self.name);
        let mut digest = Sha256::new().chain_update(name).chain_update(self.operation);
        digest.update(self.number.to_be_bytes());
        digest.update(S::version().to_be_bytes());
        // The replacement of a replica adds a zero, which must not change the identifier.
        for (origin, count) in prev.entries().filter(|(_, count)| *count > 0) {
            digest.update(origin.0.to_be_bytes());
            digest.update(count.to_be_bytes());
        }
        let client = u64::from_be_bytes(*name.first_chunk().expect("a digest has 32 bytes"));
        RequestId::of_key(ClientId(client), self.number, digest.finalize().into())
    }
}

impl<S: Service> Session<S> {
    /// Begins another session that has seen nothing, with the knowledge about the replicas.
    ///
    /// The session is a new incarnation, so it ignores every reply to an earlier one.
    pub(crate) fn restart(&mut self) {
        let mut next = self.id(self.state.next);
        next.serial.incarnation += 1;
        self.subscriber = None;
        self.first_choice = None;
        self.trust = Trust::of(self.trust.secret());
        self.state.ts = self.setup.codec.membership.zero();
        self.rename(next);
    }

    /// Abandons the requests in progress, and gives the next request this identifier.
    pub(crate) fn rename(&mut self, next: RequestId) {
        self.front_end.id = next.front_end;
        self.front_end.incarnation = next.serial.incarnation;
        self.state = self.front_end.start(self.state.ts.clone());
        self.state.next = next.serial.number;
        self.is_idle = true;
        self.declined = None;
        self.events.clear();
        self.timers.clear();
        self.attempts.clear();
        self.drop_ended_transfers();
    }
}
