//! The status of a replica as a message carries it.

use crate::wire::{
    Conflict, DecodeError, LAGS_MAX, LOST_PEERS_MAX, LostPeer, Reader, Status, Writer,
};
use chinwag_proto::ReplicaId;

pub(crate) fn write_status<'a>(out: &'a mut Writer, status: &Status) -> &'a mut Writer {
    let Status { replica_ts, value_ts, discarded, .. } = status;
    out.timestamp(replica_ts).timestamp(value_ts).timestamp(discarded);
    let Status { log, pending, waiting, dedup_entries, dropped, other_versions, .. } = status;
    out.put(&[*log, *pending, *waiting, *dedup_entries, *dropped, *other_versions]);
    let Status { durability, ack_replicas, full, recovering, .. } = status;
    out.put(durability).put(ack_replicas).put(full).put(recovering);
    let Status { updates, queries, lag, .. } = status;
    out.put(&[*updates, *queries]).put(&lag.len());
    for updates in lag {
        out.put(updates);
    }
    out.put(&status.data_problem).put(&status.panic);
    out.put(&status.service_version).put(&status.log_full);
    out.put(&(u8::from(status.was_full) | u8::from(status.leads) << 1));
    out.put(&status.lost.len());
    for LostPeer { peer, seconds, link_error } in &status.lost {
        out.put(&peer.0).put(seconds).put(link_error);
    }
    out.put(&status.conflicts.len());
    for (peer, conflict) in &status.conflicts {
        out.put(&peer.0).put(conflict);
    }
    out.put(&status.leader_changes).put(&status.links).put(&status.divergence)
}

pub(crate) fn read_status(reader: &mut Reader<'_>) -> Result<Status, DecodeError> {
    let replica_ts = reader.timestamp()?;
    let value_ts = reader.timestamp()?;
    let discarded = reader.timestamp()?;
    let [log, pending, waiting, dedup_entries, dropped, other_versions] = reader.take()?;
    let durability = reader.take()?;
    let ack_replicas = reader.take()?;
    let full = reader.take()?;
    let recovering = reader.take()?;
    let [updates, queries] = reader.take()?;
    let lags = reader.take()?;
    if lags > LAGS_MAX {
        return Err(DecodeError::Count);
    }
    let lag = (0..lags).map(|_| reader.take()).collect::<Result<_, _>>()?;
    let (data_problem, panic) = reader.take()?;
    let service_version = reader.take()?;
    let log_full = reader.take()?;
    let flags @ 0..4_u8 = reader.take()? else { return Err(DecodeError::Malformed) };
    let lost = read_lost(reader)?;
    let conflicts = read_conflicts(reader)?;
    let leader_changes = reader.take()?;
    let count: u16 = reader.take()?;
    if count > LAGS_MAX {
        return Err(DecodeError::Count);
    }
    let links = (0..count).map(|_| reader.take()).collect::<Result<_, _>>()?;
    Ok(Status {
        replica_ts,
        value_ts,
        discarded,
        log,
        pending,
        waiting,
        dedup_entries,
        dropped,
        other_versions,
        durability,
        ack_replicas,
        full,
        log_full,
        was_full: flags & 1 != 0,
        leads: flags & 2 != 0,
        recovering,
        updates,
        queries,
        lag,
        data_problem,
        panic,
        service_version,
        lost,
        conflicts,
        links,
        leader_changes,
        divergence: reader.take()?,
    })
}

fn read_lost(reader: &mut Reader<'_>) -> Result<Vec<LostPeer>, DecodeError> {
    let count: u16 = reader.take()?;
    if count > LOST_PEERS_MAX {
        return Err(DecodeError::Count);
    }
    let lost = |reader: &mut Reader<'_>| {
        let peer = ReplicaId(reader.take()?);
        let seconds = reader.take()?;
        let link_error = reader.take()?;
        Ok(LostPeer { peer, seconds, link_error })
    };
    (0..count).map(|_| lost(reader)).collect()
}

fn read_conflicts(reader: &mut Reader<'_>) -> Result<Vec<(ReplicaId, Conflict)>, DecodeError> {
    let count: u16 = reader.take()?;
    if count > LAGS_MAX {
        return Err(DecodeError::Count);
    }
    (0..count).map(|_| Ok((ReplicaId(reader.take()?), reader.take()?))).collect()
}
