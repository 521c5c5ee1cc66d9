//! Keeps a message that the host has decoded and authorized, but handles later. To the protocol, the network
//! has delayed it.
//!
//! `durability/deferred.rs` and `admission/held.rs` have the queues, with their order and their limits.

use super::Envelope;
use crate::{
    transport::{Address, Queued},
    wire::{Header, Packet},
};
use chinwag_proto::membership::Membership;
use std::{borrow::Borrow, time::Duration};

/// A message that makes its queue longer than this many bytes waits only in its encoded form.
///
/// The queues count encoded bytes, but a decoded message can take many times as much memory. So the messages
/// of a long backlog are decoded a second time, because the limit on memory matters more than their speed.
const DECODED_BYTES_MAX: usize = 256 << 10;

/// The reason for which a message waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// An update or gossip waits until checkpoints have caught up, or behind a message that does.
    Checkpoint,
    /// A fragment of prompt gossip stays unopened until it can share a sync: see `prompt.rs`.
    Sync,
    /// An update is held until its dependencies are applied, because the service cannot judge it earlier.
    Dependencies,
}

/// A message in one of the host's queues.
#[derive(Debug)]
pub(crate) struct WaitingMessage {
    reason: Wait,
    encoded: Queued,
    decoded: Option<Box<Decoded>>,
}

#[derive(Debug)]
struct Decoded {
    header: Header,
    packet: Packet,
    /// The members when the wait began. The decoder has given each timestamp an entry for each of them.
    membership: Membership,
}

impl WaitingMessage {
    /// Begins the wait of a packet. `queue_bytes` is the size of its queue, including this packet.
    pub fn new(
        reason: Wait,
        envelope: Envelope<'_>,
        packet: Packet,
        membership: Membership,
        queue_bytes: usize,
    ) -> Self {
        let Envelope { now, header, from, bytes, .. } = envelope;
        let mut decoded = None;
        if queue_bytes <= DECODED_BYTES_MAX {
            decoded = Some(Box::new(Decoded { header: header.clone(), packet, membership }));
        }
        Self { reason, encoded: Queued { from, bytes: bytes.to_vec(), since: now }, decoded }
    }

    pub fn sender(&self) -> Address {
        self.encoded.from
    }

    pub fn bytes(&self) -> &[u8] {
        &self.encoded.bytes
    }

    /// Returns the envelope with which the message continues after its wait.
    pub fn envelope<'a>(&'a self, now: Duration, header: &'a Header) -> Envelope<'a> {
        Envelope {
            now,
            header,
            from: self.sender(),
            bytes: self.bytes(),
            waited_for: Some(self.reason),
        }
    }

    /// Takes the decoded message. Returns `None` if it was not kept, or was decoded for other members.
    pub fn take_decoded(&mut self, membership: Membership) -> Option<(Header, Packet)> {
        let decoded = self.decoded.take()?;
        if decoded.membership != membership {
            return None;
        }
        Some((decoded.header, decoded.packet))
    }
}

impl Borrow<Queued> for WaitingMessage {
    fn borrow(&self) -> &Queued {
        &self.encoded
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{MEMBERS, MS, from_client};
    use chinwag_proto::causal::ClientId;

    #[test]
    fn decoded_message_needs_room_and_the_same_members() {
        let grown = Membership::new(MEMBERS.replicas + 1);

        for (case, queue_bytes, members_at_release, is_kept) in [
            ("short queue", DECODED_BYTES_MAX, MEMBERS, true),
            ("long queue", DECODED_BYTES_MAX + 1, MEMBERS, false),
            ("new member", DECODED_BYTES_MAX, grown, false),
        ] {
            let envelope = from_client(MS, ClientId(1));
            let mut message = WaitingMessage::new(
                Wait::Checkpoint,
                envelope,
                Packet::Stopped,
                MEMBERS,
                queue_bytes,
            );

            assert_eq!(message.take_decoded(members_at_release).is_some(), is_kept, "{case}");
        }
    }
}
