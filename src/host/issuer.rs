//! Checks the tokens and positions of subscribers inside the process of a replica. `host/polls.rs` checks
//! those of other subscribers.

use crate::{
    protocol::{ClusterSecret, Replica, Restore, Service},
    wire::{Claim, Codec, Cursor, SessionError, Since},
};

/// The parts of a replica that decide whether a token or position is valid.
#[derive(Default)]
pub(crate) struct Issuer {
    secret: Option<ClusterSecret>,
    restores: Vec<Restore>,
}

impl Issuer {
    pub fn of<S: Service>(replica: &Replica<S>) -> Self {
        Self { secret: replica.lineage.secret, restores: replica.restores().to_vec() }
    }

    /// Returns the start of a subscription, if this cluster has issued it and still has its updates.
    pub fn open(
        &self,
        since: &Since,
        codec: Codec,
        earlier: &[Codec],
    ) -> Result<Cursor, SessionError> {
        let (ts, from) = match since {
            Since::Now => return Ok(Cursor::Session(codec.membership.zero())),
            Since::Session(token) => {
                let claims = token.claims(codec, earlier)?;
                for claim in &claims {
                    claim.verify(self.secret.ok_or(SessionError::Unverified)?)?;
                }
                let ts = Claim::merged(&claims, codec.membership.writable.into());
                (ts.clone(), Cursor::Session(ts))
            }
            Since::Position(position) => {
                let (place, proof) = position.open(codec, earlier)?;
                if !place.is_issued_with(self.secret, proof) {
                    return Err(self
                        .secret
                        .map_or(SessionError::Unverified, |_| SessionError::NotIssued));
                }
                (place.ts.clone(), Cursor::Place(place))
            }
        };
        if self.restores.iter().any(|restore| restore.lacks(&ts)) {
            return Err(SessionError::Lost);
        }
        Ok(from)
    }
}
