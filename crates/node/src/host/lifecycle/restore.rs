//! How the replicas of a restored cluster begin: they agree on the number after which updates are
//! counted.
//!
//! Each replica is restored separately, and offers the time of its restore as this number. The highest
//! offer wins, so that no number of an earlier restore from the same backup is used again. A replica
//! accepts no requests and sends no gossip until all have stored the number.
//!
//! An offer counts only as the reply to a request of this process, because a message of an earlier restore
//! can still arrive.

use crate::{
    host::{Context, DropReason, HostError, Observer, outbox::Outbox},
    protocol::Replica,
    wire::{Packet, RestoreOffer},
};
use chinwag_proto::{ReplicaId, Restore};
use std::time::Duration;

/// How often a replica asks a peer that has not agreed for its offer.
const OFFER_INTERVAL: Duration = Duration::from_millis(100);

/// The peers that have not agreed on the start yet.
#[derive(Debug)]
pub(super) struct Restoring {
    undecided: Vec<ReplicaId>,
    ask_at: Duration,
}

impl Restoring {
    pub fn new(now: Duration, peers: &[ReplicaId]) -> Self {
        Self { undecided: peers.to_vec(), ask_at: now }
    }

    pub fn deadline(&self) -> Duration {
        self.ask_at
    }

    /// Asks the undecided peers for their offers, if that is due.
    pub fn ask(&mut self, now: Duration, outbox: &mut Outbox) {
        if now < self.ask_at {
            return;
        }
        self.ask_at = now + OFFER_INTERVAL;
        for peer in &self.undecided {
            outbox.queue_packet(*peer, Packet::OfferRequest);
        }
    }

    /// Handles the offer of a peer. Errors: the peer was not restored together with this replica.
    pub fn on_offer(
        &mut self,
        cx: &mut Context,
        peer: ReplicaId,
        offer: RestoreOffer,
        peers: &[ReplicaId],
    ) -> Result<(), HostError> {
        let own = offer_of(cx.machine.replica());
        if offer.backup != own.backup || offer.agreed && offer.start != own.start {
            return Err(HostError::RestoredApart { peer, same_backup: offer.backup == own.backup });
        }
        if offer.start < own.start {
            return Ok(());
        }
        if offer.start > own.start {
            if !store(cx, RestoreOffer { agreed: false, ..offer })? {
                return Ok(());
            }
            self.undecided = peers.to_vec();
        }
        self.undecided.retain(|undecided| *undecided != peer);
        Ok(())
    }

    /// Stores the agreement if all peers have agreed. Returns whether the restore has ended.
    pub fn conclude(&self, cx: &mut Context) -> Result<bool, HostError> {
        let agreed = RestoreOffer { agreed: true, ..offer_of(cx.machine.replica()) };
        Ok(self.undecided.is_empty() && store(cx, agreed)?)
    }
}

/// Returns the offer that a replica has stored.
pub fn offer_of(replica: &Replica) -> RestoreOffer {
    match replica.restore() {
        Some(&Restore { backup, start, agreed, .. }) => RestoreOffer { backup, start, agreed },
        // The replica was never restored: its cluster is in service, or was just made.
        None => RestoreOffer { backup: 0, start: 0, agreed: true },
    }
}

/// Makes a start durable before anyone is told of it. Returns false if there is no space for it yet.
fn store(cx: &mut Context, offer: RestoreOffer) -> Result<bool, HostError> {
    let mut replica = cx.machine.replica().clone();
    replica.agree(offer.start, offer.agreed);
    let is_stored = cx.machine.install(replica, &mut cx.journal, &mut cx.observer)?.is_some();
    if !is_stored {
        cx.observer.dropped(DropReason::DiskFull);
    }
    Ok(is_stored)
}
