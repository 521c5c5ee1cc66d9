//! The messages between a reader and a member. `host/readers/` exchanges them.

use super::{
    Codec, DecodeError, Reader, Writer,
    payload::{read_gossip, write_gossip},
};
use chinwag_proto::{
    ClusterSecret, Hashable, ReaderProgress, ReaderReply, RecordKey, Service, Timestamp,
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};

/// The request of a reader for its next records.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReaderPoll {
    /// How far the reader is.
    pub progress: ReaderProgress,
    /// When the reader wants the answer.
    pub pace: Pace,
}

/// When a member answers the poll of a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Pace {
    /// At once, and without records. The member then keeps its latest records for some time.
    Probe,
    /// Together with all other readers, at most once in an interval of gossip.
    Round,
    /// As soon as there is news, because a request waits or the reader has a backlog.
    Urgent,
}

/// The answer to a [`ReaderPoll`]. Readers with equal polls get equal answers.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct ReaderAnswer<S: Service> {
    /// The records of the reader according to its poll.
    pub asked: Timestamp,
    /// The secret of the member's cluster.
    pub secret: Option<ClusterSecret>,
    /// The start of the member's latest restore, or zero without one.
    pub timeline: u64,
    /// How far the member is.
    pub member: ReaderProgress,
    /// For each origin, the last record of the member, and the digest of all records up to it.
    pub digests: Vec<(RecordKey, u64)>,
    /// The reply of the protocol. `None` for a probe.
    pub reply: Option<ReaderReply<S>>,
}

impl ReaderPoll {
    pub(super) fn write<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        write_progress(out, &self.progress).put(&self.pace)
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { progress: read_progress(reader)?, pace: reader.take()? })
    }
}

impl<S: Service> ReaderAnswer<S> {
    pub(super) fn write<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        let Self { asked, secret, timeline, member, digests, reply } = self;
        write_progress(out.timestamp(asked).put(secret).put(timeline), member).put(digests);
        match reply {
            None => out.put(&0u8),
            Some(ReaderReply::TooOld) => out.put(&1u8),
            Some(ReaderReply::Records(gossip)) => write_gossip(out.put(&2u8), gossip),
        }
    }

    pub(super) fn read(codec: &Codec, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let asked = reader.timestamp()?;
        let secret = reader.take()?;
        let timeline = reader.count()?;
        let member = read_progress(reader)?;
        let digests = (0..reader.count()?).map(|_| reader.take()).collect::<Result<_, _>>()?;
        let reply = match reader.take::<u8>()? {
            0 => None,
            1 => Some(ReaderReply::TooOld),
            2 => Some(ReaderReply::Records(read_gossip(codec, reader)?)),
            _ => return Err(DecodeError::Malformed),
        };
        Ok(Self { asked, secret, timeline, member, digests, reply })
    }
}

fn write_progress<'a>(out: &'a mut Writer, progress: &ReaderProgress) -> &'a mut Writer {
    out.timestamp(&progress.held).timestamp(&progress.discarded).put(&progress.epoch)
}

fn read_progress(reader: &mut Reader<'_>) -> Result<ReaderProgress, DecodeError> {
    Ok(ReaderProgress {
        held: reader.timestamp()?,
        discarded: reader.timestamp()?,
        epoch: reader.count()?,
    })
}
