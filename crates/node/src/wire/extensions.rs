//! The optional fields between the sender and the payload of a message. With them, the receiver checks that
//! the timestamps in the payload count the same updates as its own, and controls the flow of gossip. The
//! protocol never sees these fields.

use super::{
    Flow,
    fields::{DecodeError, Reader, Writer},
};
use chinwag_proto::{ClusterSecret, MemberEpoch, Period, ReplicaId, Sender, Timeline};

const HAS_STANDING: u8 = 0x04;
const HAS_FLOW: u8 = 0x08;
const HAS_TIMELINE: u8 = 0x10;
const HAS_IDENTITY: u8 = 0x20;
const HAS_SECRET: u8 = 0x40;
const HAS_DIGESTS: u8 = 0x80;

/// The optional fields in the header of one message.
#[derive(Debug, Default)]
pub(crate) struct HeaderExtensions {
    /// In a request: the random identity of the cluster whose updates the session has seen. Between
    /// replicas: that of the sender, together with its timeline.
    pub identity: Option<[u8; 8]>,
    /// With the `identity` of a replica: the peer for which the message is meant, if it is for one.
    pub receiver: Option<ReplicaId>,
    /// In a reply: the secret of the replica's cluster.
    pub secret: Option<ClusterSecret>,
    /// With `identity` or `secret`: the timeline of the sender.
    pub timeline: Timeline,
    /// From a replica: its epoch and its generation. A client sees by the epoch that the members have
    /// changed.
    pub member_epoch: MemberEpoch,
    /// From a replica: the period around which it records updates.
    pub period: Period,
    /// In gossip: digests of the sender's records. `src/digests.rs` selects the records.
    pub digests: Vec<u64>,
    /// Between replicas: the state of the flow of records.
    pub flow: Option<Flow>,
}

impl HeaderExtensions {
    /// The flags before the sender that announce these fields.
    pub(super) const FLAGS: u8 =
        HAS_STANDING | HAS_FLOW | HAS_TIMELINE | HAS_IDENTITY | HAS_SECRET | HAS_DIGESTS;

    pub(super) fn flags(&self) -> u8 {
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        flag(self.identity.is_some(), HAS_IDENTITY)
            | flag(self.secret.is_some(), HAS_SECRET)
            | flag(self.timeline != Timeline::FIRST, HAS_TIMELINE)
            | flag(self.has_standing(), HAS_STANDING)
            | flag(!self.digests.is_empty(), HAS_DIGESTS)
            | flag(self.flow.is_some(), HAS_FLOW)
    }

    fn has_standing(&self) -> bool {
        self.member_epoch.epoch != 0 || self.period != 0
    }

    pub(super) fn write(&self, out: &mut Writer, sender: Sender) {
        if let Some(identity) = &self.identity {
            out.raw(identity);
            if matches!(sender, Sender::Replica(_)) {
                out.put(&self.receiver);
            }
        }
        if let Some(secret) = &self.secret {
            out.put(secret);
        }
        if self.timeline != Timeline::FIRST {
            out.put(&self.timeline);
        }
        if self.has_standing() {
            out.put(&self.member_epoch.epoch).put(&self.member_epoch.generation).put(&self.period);
        }
        if !self.digests.is_empty() {
            out.put(&self.digests.len());
        }
        for digest in &self.digests {
            out.raw(&digest.to_le_bytes());
        }
        if let Some(flow) = &self.flow {
            flow.write(out);
        }
    }

    pub(super) fn read(
        reader: &mut Reader<'_>,
        flags: u8,
        sender: Sender,
    ) -> Result<Self, DecodeError> {
        let mut extensions = Self::default();
        if flags & HAS_IDENTITY != 0 {
            extensions.identity = Some(reader.array()?);
            if matches!(sender, Sender::Replica(_)) {
                extensions.receiver = reader.take()?;
            }
        }
        if flags & HAS_SECRET != 0 {
            extensions.secret = Some(ClusterSecret::new(reader.array()?));
        }
        if flags & HAS_TIMELINE != 0 {
            extensions.timeline = reader.take()?;
        }
        if flags & HAS_STANDING != 0 {
            extensions.member_epoch = MemberEpoch {
                timeline: extensions.timeline,
                epoch: reader.count()?,
                generation: reader.take()?,
            };
            extensions.period = reader.take()?;
        }
        if flags & HAS_DIGESTS != 0 {
            for _ in 0..reader.count()? {
                extensions.digests.push(u64::from_le_bytes(reader.array()?));
            }
        }
        if flags & HAS_FLOW != 0 {
            extensions.flow = Some(Flow::read(reader)?);
        }
        Ok(extensions)
    }
}
