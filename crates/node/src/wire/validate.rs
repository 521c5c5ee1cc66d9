//! Checks that decoded packets and journal changes break no assumption of the handlers, so that malformed
//! input cannot make a replica panic. Each function is named after the thing that it checks. Compact
//! timestamps and records are checked where they are read, in `fields.rs` and `compact.rs`.

use crate::{
    protocol::{Change, ConsensusMessage, Gossip, Message, Proposal, ReadReplicaReply, Update},
    wire::{
        AuditMessage, CHUNK_BYTES_MAX, COUNT_MAX, ConfigurationRequest, DecodeError, ENTRIES_MAX,
        ExportStep, Header, LAGS_MAX, LOST_PEERS_MAX, POLL_QUERY_BYTES_MAX, Packet, PeerReport,
        Relay, ValueReport, fields::written_entries,
    },
};
use chinwag_proto::{
    Sender,
    causal::{ReplicaId, RequestId, Timestamp},
    membership::{
        ADDRESS_BYTES_MAX, Configuration, ConfigurationAction, ConfigurationCommand, GAP_NUMBERS,
        Gap, MEMBERS_MAX, Membership, ReadReplicaProgress,
    },
    ordered::{Ballot, View},
    storage::KEY_BYTES_MAX,
};

/// The highest sequence number at which a new member or a restored cluster may start counting. It keeps all
/// counts far below [`COUNT_MAX`].
const START_MAX: u64 = COUNT_MAX / 2;

type Checked = Result<(), DecodeError>;

/// Checks a header, and normalizes the length of its timestamps.
pub(super) fn header(header: &mut Header, members: Membership) -> Checked {
    if let Sender::Replica(id) = header.sender {
        let is_member = id.0 < members.replicas.max(MEMBERS_MAX);
        ensure(is_member || id == ReplicaId::READ_REPLICA, DecodeError::Sender)?;
    }

    if let Some(flow) = &mut header.flow {
        timestamp(&mut flow.replica_ts, members)?;
    }
    if let Some(value_ts) = &mut header.value_ts {
        timestamp(value_ts, members)?;
    }
    count(header.epoch)
}

/// Checks a packet, and normalizes the length of its timestamps. [`request`] has already checked the
/// identifier in a protocol message.
pub(super) fn packet(packet: &mut Packet, sender: Sender, members: Membership) -> Checked {
    match packet {
        Packet::Message(inner) => message(inner, members),
        Packet::Poll(poll) => {
            request(poll.id, sender)?;
            timestamp(&mut poll.ts, members)?;
            let key_bytes = poll.last_key.as_ref().map_or(0, String::len);
            ensure(key_bytes <= KEY_BYTES_MAX, DecodeError::TooLong)?;
            ensure(poll.query.len() <= POLL_QUERY_BYTES_MAX, DecodeError::TooLong)
        }
        Packet::PollReply { id, .. }
        | Packet::AnswerTooLarge { id, .. }
        | Packet::Explanation(id, _) => request(*id, sender),
        Packet::ExportRequest(export) => {
            if let ExportStep::Capture { prev } = &mut export.step {
                timestamp(prev, members)?;
            }
            request(export.id, sender)
        }
        Packet::ExportReply { id, .. } => request(*id, sender),
        Packet::Declined { id, ts, .. } => request(*id, sender).and(timestamp(ts, members)),
        Packet::Status(_, status)
        | Packet::Relay(Relay::FromPeer(_, status) | Relay::ToClient { status, .. }) => {
            timestamp(&mut status.replica_ts, members)?;
            timestamp(&mut status.value_ts, members)?;
            timestamp(&mut status.discarded, members)?;

            let longest = status.lag.len().max(status.conflicts.len()).max(status.links.len());
            ensure(longest <= LAGS_MAX.into(), DecodeError::Count)?;
            ensure(status.lost.len() <= LOST_PEERS_MAX.into(), DecodeError::Count)
        }
        Packet::ValueRequest { at, .. } | Packet::Audit(AuditMessage::Request(_, at)) => {
            at.as_mut().map_or(Ok(()), |ts| timestamp(ts, members))
        }
        Packet::ValueReport(_, ValueReport { value_ts: ts, .. })
        | Packet::Audit(AuditMessage::Report(_, ValueReport { value_ts: ts, .. }))
        | Packet::Heartbeat { replica_ts: ts, .. } => timestamp(ts, members),
        Packet::HeartbeatReply(PeerReport { replica_ts, value_ts, .. }) => {
            timestamp(replica_ts, members)?;
            timestamp(value_ts, members)
        }
        Packet::Audit(AuditMessage::Outcome(digests)) => {
            ensure(digests.is_sorted_by(|a, b| a.0 < b.0), DecodeError::Malformed)?;
            ensure(digests.iter().all(|(id, _)| id.0 < MEMBERS_MAX), DecodeError::Malformed)
        }
        Packet::ReadReplicaPoll(poll) => progress(&mut poll.progress, members),
        Packet::ReadReplicaAnswer(answer) => {
            timestamp(&mut answer.asked, members)?;
            progress(&mut answer.member, members)?;
            match &mut answer.reply {
                Some(ReadReplicaReply::Records(records)) => gossip(records, members),
                Some(ReadReplicaReply::TooOld) | None => Ok(()),
            }
        }
        Packet::SnapshotChunk(chunk) | Packet::BackupChunk(chunk) => {
            let length = chunk.bytes.len() as u64;
            ensure(length <= CHUNK_BYTES_MAX.into(), DecodeError::Malformed)?;
            count(chunk.total)?;
            ensure(chunk.offset.saturating_add(length) <= chunk.total, DecodeError::Count)
        }
        Packet::Superseded { configuration: later, .. } => configuration(later),
        Packet::ConfigurationRequest(ConfigurationRequest::Submit(_, submitted)) => {
            command(submitted)
        }
        Packet::ConfigurationRequest(ConfigurationRequest::ProbeName(probe)) => {
            ensure(probe.name.len() <= ADDRESS_BYTES_MAX, DecodeError::Record)
        }
        Packet::OtherVersion { .. }
        | Packet::StatusRequest { .. }
        | Packet::SnapshotRequest(_)
        | Packet::BackupRequest(_)
        | Packet::Rejected { .. }
        | Packet::Losses(_)
        | Packet::KeyRevoked { .. }
        | Packet::LossesRequest
        | Packet::Relay(Relay::FromClient { .. } | Relay::ToPeer(_))
        | Packet::Stopped
        | Packet::ClockRequest { .. }
        | Packet::ClockReply { .. }
        | Packet::ConfigurationRequest(ConfigurationRequest::Probe { .. })
        | Packet::ConfigurationReply(_)
        | Packet::Removed { .. } => Ok(()),
    }
}

/// Checks the identifier in a request or in its reply.
pub(super) fn request(id: RequestId, sender: Sender) -> Checked {
    // The transport authenticates only the sender in the header.
    if let Sender::FrontEnd(client) = sender {
        ensure(id.client == client, DecodeError::Sender)?;
    }
    count(id.serial.number)
}

/// Checks a change from the journal.
pub(crate) fn change(change: &Change) -> Checked {
    match change {
        Change::JoinView { view: joined } => view(*joined),
        Change::Accept { proposal: accepted } => proposal(accepted),
        Change::RaiseBarrier { position } => count(*position),
        Change::PassGap { gap } => ensure(is_valid_gap(gap), DecodeError::Record),
        Change::EnterEpoch { configuration: entered, .. } => configuration(entered),
        Change::Leave { command: leave } => command(leave),
        Change::Log { .. } | Change::Discard { .. } | Change::Trim { .. } => Ok(()),
    }
}

/// Fails with `error` unless the condition holds.
pub(super) fn ensure(condition: bool, error: DecodeError) -> Checked {
    if condition { Ok(()) } else { Err(error) }
}

fn count(count: u64) -> Checked {
    ensure(count <= COUNT_MAX, DecodeError::Count)
}

/// Checks a timestamp, and removes its zeros beyond the known members. Otherwise one client could make all
/// timestamps of the cluster longer.
fn timestamp(ts: &mut Timestamp, members: Membership) -> Checked {
    // The limit includes trailing zeros, because their memory would stay allocated after they are removed.
    ensure(ts.len() <= ENTRIES_MAX, DecodeError::Count)?;

    let entries = written_entries(ts).max(members.replicas.into());
    if entries != ts.len() {
        let trimmed: Timestamp = ts.widened(entries).counts().take(entries).collect();
        *ts = trimmed.with(ReplicaId::SEQUENCER, ts.ordered());
    }

    ts.entries().try_for_each(|(_, entry)| count(entry))
}

fn progress(progress: &mut ReadReplicaProgress, members: Membership) -> Checked {
    timestamp(&mut progress.replica_ts, members)?;
    timestamp(&mut progress.discarded, members)?;
    count(progress.epoch)
}

fn message(message: &mut Message, members: Membership) -> Checked {
    match message {
        Message::Update(requested) => update(requested, members),
        Message::UpdateReply { ts, .. }
        | Message::Query { prev: ts, .. }
        | Message::QueryReply { ts, .. }
        | Message::Pull { replica_ts: ts }
        | Message::Tell { ts, .. } => timestamp(ts, members),
        Message::Refused { .. } => Ok(()),
        Message::Gossip(message) => gossip(message, members),
        Message::Consensus(message) => consensus(message, members),
    }
}

fn update(update: &mut Update, members: Membership) -> Checked {
    count(update.acknowledged.number)?;
    ensure(update.acknowledged <= update.id.serial, DecodeError::Acknowledged)?;
    timestamp(&mut update.prev, members)
}

fn gossip(gossip: &mut Gossip, members: Membership) -> Checked {
    let Gossip { log, ts, table, configuration: report, .. } = gossip;
    timestamp(ts, members)?;
    ensure(table.len() <= ENTRIES_MAX, DecodeError::Table)?;
    table.iter_mut().try_for_each(|row| timestamp(row, members))?;

    count(report.sender.epoch)?;
    report.record.as_deref().map_or(Ok(()), configuration)?;
    ensure(report.trimmed.as_ref().is_none_or(has_room_for_gap), DecodeError::Count)?;

    // A correct sender's timestamp covers every row of its timestamp table, and every record that it sends.
    ensure(table.iter().all(|row| ts.covers(row)), DecodeError::Table)?;
    ensure(log.iter().all(|record| record.key().seq <= ts.get(record.origin)), DecodeError::Record)
}

fn consensus(message: &mut ConsensusMessage, members: Membership) -> Checked {
    match message {
        ConsensusMessage::Forward(forwarded) => {
            count(forwarded.id.serial.number).and(update(forwarded, members))
        }
        ConsensusMessage::NewView { view: new } => view(*new),
        ConsensusMessage::Joined { view: joined, accepted } => {
            view(*joined)?;
            accepted.as_deref().map_or(Ok(()), proposal)
        }
        ConsensusMessage::Propose(proposed) => proposal(proposed),
        ConsensusMessage::Accepted { ballot: voted }
        | ConsensusMessage::Chosen { ballot: voted } => ballot(*voted),
        ConsensusMessage::Command(forwarded) => command(forwarded),
        ConsensusMessage::RaiseBarrier { position } => count(*position),
        ConsensusMessage::BarrierRaised { position, replica_ts, epoch } => {
            count(*position).and(count(*epoch)).and(timestamp(replica_ts, members))
        }
    }
}

/// Checks a Paxos view, which is a round number together with its leader.
fn view(view: View) -> Checked {
    count(view.round)?;
    ensure(view.leader.0 < MEMBERS_MAX, DecodeError::Record)
}

fn ballot(ballot: Ballot) -> Checked {
    view(ballot.view).and(count(ballot.count))
}

/// Checks that a proposal holds either ordered records with consecutive positions, or a configuration.
fn proposal(proposal: &Proposal) -> Checked {
    ballot(proposal.ballot)?;
    proposal.configuration.as_deref().map_or(Ok(()), configuration)?;
    ensure(proposal.records.is_empty() == proposal.configuration.is_some(), DecodeError::Record)?;

    let first = proposal.records.first().map_or(0, |record| record.key().seq);
    let are_successive = (first..).zip(&proposal.records).all(|(position, record)| {
        record.origin == ReplicaId::SEQUENCER
            && record.key().seq == position
            && record.update.prev.ordered() + 1 == position
    });
    ensure(are_successive, DecodeError::Record)
}

fn configuration(configuration: &Configuration) -> Checked {
    let is_sound = configuration.is_sound()
        && configuration.timeline().start <= START_MAX
        && configuration.timelines.earlier.iter().all(|(_, kept)| has_room_for_gap(kept))
        && configuration.entries.iter().all(|member| member.start <= START_MAX)
        && has_room_for_gap(&configuration.cut)
        && configuration.gaps.iter().all(is_valid_gap);
    ensure(is_sound, DecodeError::Record)
}

fn command(command: &ConfigurationCommand) -> Checked {
    let is_sound = match &command.action {
        ConfigurationAction::Join { address, directory, .. } => {
            address.len() <= ADDRESS_BYTES_MAX && *directory != 0
        }
        ConfigurationAction::Leave { replica_ts, .. } => has_room_for_gap(replica_ts),
        ConfigurationAction::Move { address, .. } => address.len() <= ADDRESS_BYTES_MAX,
        ConfigurationAction::Set { .. }
        | ConfigurationAction::Revoke { .. }
        | ConfigurationAction::RemoveLost { .. }
        | ConfigurationAction::Renew { .. } => true,
    };
    ensure(is_sound, DecodeError::Record)
}

/// Returns whether a timestamp has a valid length, and stays within [`COUNT_MAX`] even after a *gap*: the
/// range of sequence numbers that an entry skips when its member is lost.
fn has_room_for_gap(ts: &Timestamp) -> bool {
    ts.len() <= ENTRIES_MAX && ts.entries().all(|(_, count)| count <= COUNT_MAX - GAP_NUMBERS)
}

fn is_valid_gap(gap: &Gap) -> bool {
    gap.is_sound() && gap.end <= COUNT_MAX
}
