//! The optional fields between the sender and the payload of a message. With them, the receiver checks that
//! the timestamps in the payload count the same updates as its own, and controls the flow of gossip. The
//! protocol never sees these fields.

use super::{
    Flow,
    fields::{DecodeError, Reader, Writer},
};
use chinwag_proto::{ClusterSecret, Period, Standing};

const HAS_STANDING: u8 = 0x04;
const HAS_FLOW: u8 = 0x08;
const HAS_TIMELINE: u8 = 0x10;
const HAS_IDENTITY: u8 = 0x20;
const HAS_SECRET: u8 = 0x40;
const HAS_DIGESTS: u8 = 0x80;

/// The evidence in one message.
#[derive(Debug, Default)]
pub(crate) struct Evidence {
    /// In a request: the random identity of the cluster whose updates the session has seen. Between replicas
    /// after a change of the members: that of the sender, together with its timeline.
    pub identity: Option<[u8; 8]>,
    /// In a reply: the secret of the replica's cluster.
    pub secret: Option<ClusterSecret>,
    /// In a reply: the timeline of the replica's cluster, which is zero unless the cluster was restored.
    pub timeline: u64,
    /// From a replica: its epoch and its generation. A client sees by the epoch that the members have
    /// changed.
    pub standing: Standing,
    /// From a replica: the period around which it records updates.
    pub period: Period,
    /// In gossip: digests of the sender's records. `storage/digests.rs` selects the records.
    pub digests: Vec<u64>,
    /// Between replicas: the state of the flow of records.
    pub flow: Option<Flow>,
}

impl Evidence {
    /// The flags before the sender that announce these fields.
    pub(super) const FLAGS: u8 =
        HAS_STANDING | HAS_FLOW | HAS_TIMELINE | HAS_IDENTITY | HAS_SECRET | HAS_DIGESTS;

    pub(super) fn flags(&self) -> u8 {
        let digests = if self.digests.is_empty() { 0 } else { HAS_DIGESTS };
        let timeline = if self.timeline == 0 { 0 } else { HAS_TIMELINE };
        self.identity.map_or(0, |_| HAS_IDENTITY)
            | self.secret.map_or(0, |_| HAS_SECRET)
            | self.flow.as_ref().map_or(0, |_| HAS_FLOW)
            | timeline
            | if self.has_standing() { HAS_STANDING } else { 0 }
            | digests
    }

    fn has_standing(&self) -> bool {
        self.standing.epoch != 0 || self.period != 0
    }

    pub(super) fn write(&self, out: &mut Writer) {
        if let Some(identity) = &self.identity {
            out.raw(identity);
        }
        if let Some(secret) = &self.secret {
            out.raw(&secret.identity).raw(&secret.key);
        }
        if self.timeline != 0 {
            out.put(&self.timeline);
        }
        if self.has_standing() {
            out.put(&self.standing.epoch).put(&self.standing.generation).put(&self.period);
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

    pub(super) fn read(reader: &mut Reader<'_>, flags: u8) -> Result<Self, DecodeError> {
        let mut evidence = Self::default();
        if flags & HAS_IDENTITY != 0 {
            evidence.identity = Some(reader.array()?);
        }
        if flags & HAS_SECRET != 0 {
            evidence.secret = Some(ClusterSecret::new(reader.array()?));
        }
        if flags & HAS_TIMELINE != 0 {
            evidence.timeline = reader.count()?;
        }
        if flags & HAS_STANDING != 0 {
            evidence.standing = Standing { epoch: reader.count()?, generation: reader.take()? };
            evidence.period = reader.take()?;
        }
        if flags & HAS_DIGESTS != 0 {
            for _ in 0..reader.count()? {
                evidence.digests.push(u64::from_le_bytes(reader.array()?));
            }
        }
        if flags & HAS_FLOW != 0 {
            evidence.flow = Some(Flow::read(reader)?);
        }
        Ok(evidence)
    }
}
