//! Splits a packet into an *outline*, which is independent of the service, and the *attachments* that follow
//! it. `payload.rs` checks the sender of the packet.
//!
//! The outline uses serde's derived encoding. The attachments are operations, queries, answers and lists of
//! records. They are encoded separately, because a service has its own encoding and migrations, and records
//! have a compact format. A receiver can read the outline whatever the sender's service version, so it can
//! refuse a request by its identifier even if it cannot read the attachments.

use crate::{
    protocol::ErasedService,
    wire::{
        DecodeError, ExportRequest, Packet, Poll, ReadReplicaAnswer, Reader, Writer, compact,
        validate::ensure,
    },
};
use chinwag_proto::{
    Message,
    causal::RequestId,
    membership::ReadReplicaReply,
    service::{AppliedUpdate, Converter, Service},
};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// A packet without its attachments.
#[derive(Serialize, Deserialize)]
pub(super) enum Outline<'a> {
    Message(Message<NoData>),
    ReadReplicaAnswer(Box<Cow<'a, ReadReplicaAnswer>>, Option<Box<ReadReplicaReply<NoData>>>),
    /// A packet without data of the service.
    Whole(Cow<'a, Packet>),
}

/// A placeholder for the service in an outline. Its operations, queries and answers encode to zero bytes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct NoData;

impl Service for NoData {
    type Op = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: AppliedUpdate<'_, ()>) {}

    fn answer(&self, (): &()) {}
}

/// Writes the outline of a packet, and then its attachments.
pub(super) fn write(out: &mut Writer, packet: &Packet) {
    // The first pass builds the outline, and the second writes the attachments behind it. This lets the
    // service encode its data directly into the message.
    let Ok(outline) = Outline::from_packet(packet, None);
    out.put(&outline);

    let Ok(_) = Outline::from_packet(packet, Some(out));
    if let Packet::Poll(poll) = packet {
        out.put(&poll.last_key);
    }
    if let Packet::ExportRequest(ExportRequest { query: Some(query), .. }) = packet {
        out.data(query);
    }
}

impl<'a> Outline<'a> {
    /// Returns the request to which a message of the protocol belongs.
    pub fn request(&self) -> Option<RequestId> {
        match self {
            Self::Message(Message::Update(update)) => Some(update.id),
            Self::Message(
                Message::Query { id, .. }
                | Message::UpdateReply { id, .. }
                | Message::QueryReply { id, .. }
                | Message::Refused { id, .. },
            ) => Some(*id),
            Self::Message(_) | Self::ReadReplicaAnswer(..) | Self::Whole(_) => None,
        }
    }

    /// Reads the attachments, and returns the whole packet. The caller must validate it.
    pub fn attach(self, reader: &mut Reader<'_>) -> Result<Packet, DecodeError> {
        let mut attach = Converter::<NoData, ErasedService, _, _> {
            context: reader,
            op: |reader, ()| reader.op(),
            query: |reader, ()| reader.query(),
            answer: |reader, ()| reader.answer(),
            records: |reader, in_outline| {
                ensure(in_outline.is_empty(), DecodeError::Malformed)?;
                compact::read_records(reader)
            },
        };

        Ok(match self {
            Self::Message(message) => Packet::Message(attach.message(&message)?),
            Self::ReadReplicaAnswer(answer, reply) => {
                let reply = reply.map(|reply| attach.read_replica_reply(&reply)).transpose()?;
                Packet::ReadReplicaAnswer(Box::new(ReadReplicaAnswer {
                    reply,
                    ..answer.into_owned()
                }))
            }
            Self::Whole(packet) => match packet.into_owned() {
                Packet::Poll(poll) => {
                    Packet::Poll(Poll { last_key: attach.context.take()?, ..poll })
                }
                Packet::ExportRequest(request) if request.step.has_query() => {
                    let query = Some(attach.context.query()?);
                    Packet::ExportRequest(ExportRequest { query, ..request })
                }
                packet => packet,
            },
        })
    }

    /// Returns the outline of a packet, and writes the attachments if there is a writer.
    fn from_packet(packet: &'a Packet, out: Option<&mut Writer>) -> Result<Self, !> {
        let mut detach = Converter::<ErasedService, NoData, _, _> {
            context: out,
            op: |out, op| write_to(out, |out| out.data(op)),
            query: |out, query| write_to(out, |out| out.data(query)),
            answer: |out, answer| write_to(out, |out| out.data(answer)),
            records: |out, log| {
                write_to(out, |out| compact::write_records(out, log)).map(|()| Vec::new())
            },
        };

        Ok(match packet {
            Packet::Message(message) => Self::Message(detach.message(message)?),
            Packet::ReadReplicaAnswer(answer) => {
                let reply = answer.reply.as_ref().map(|reply| detach.read_replica_reply(reply));
                Self::ReadReplicaAnswer(
                    Box::new(Cow::Borrowed(answer)),
                    reply.transpose()?.map(Box::new),
                )
            }
            whole => Self::Whole(Cow::Borrowed(whole)),
        })
    }
}

/// Writes an attachment, if there is a writer.
fn write_to(
    out: &mut Option<&mut Writer>,
    write: impl FnOnce(&mut Writer) -> &mut Writer,
) -> Result<(), !> {
    if let Some(out) = out {
        write(out);
    }
    Ok(())
}
