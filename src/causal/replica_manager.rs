//! How a replica manager handles the updates and queries of front ends. `gossip.rs` has its messages to other
//! replica managers.
//!
//! `replica.rs` applies an update once it is *stable*, which means that all of its dependencies are applied.

use super::Replica;
use crate::{
    Effects, Message,
    causal::{LogRecord, Pacing, ReplicaId, RequestId, Timestamp, Update},
    node::Change,
    service::{Hashable, Service},
};
use derive_where::derive_where;
use smallvec::SmallVec;
use std::{collections::BTreeMap, sync::Arc};

/// Maximum total size of the answers that one step sends to waiting queries, in bytes. The remaining queries
/// are dropped, and their clients retry. Otherwise, one update could make the replica copy a large value
/// thousands of times.
const RELEASED_BYTES_MAX: usize = 32 << 20;

/// A list of other replica managers.
pub type Peers = SmallVec<ReplicaId, 16>;

/// The constants of a replica manager during one step.
#[derive(Clone, Debug)]
pub struct ReplicaManager<'a> {
    /// The number `i` of this replica manager, and of its entry in timestamps.
    pub id: ReplicaId,
    /// The other replica managers.
    pub peers: Peers,
    /// The peers that get gossip without asking for it: normally all of them, and on a ring the neighbours.
    pub partners: Peers,
    /// The replica managers that must have a record before it is discarded: the peers, plus any member whose
    /// removal is still in progress.
    pub keeps_records_for: Peers,
    /// The textbook's G: gossip is sent immediately after this many accepted updates. Zero turns this off.
    pub batch: u32,
    /// Whether it asks for gossip when it discovers that it is missing an update.
    pub pulls: bool,
    /// Whether its gossip includes its timestamp table. This is necessary unless all peers are partners.
    pub relays: bool,
    /// How much of a long log one step may read.
    pub pacing: Pacing<'a>,
}

/// The variables of a replica manager that a crash loses.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct VolatileState<S: Service> {
    /// The timestamp table: for each replica manager, the latest replica timestamp from its gossip.
    ///
    /// A row always remains a lower bound of what that peer has received, because records survive crashes.
    pub timestamp_table: Vec<Timestamp>,
    /// The queries that wait for updates which their clients have seen.
    pub waiting: BTreeMap<RequestId, WaitingQuery<S>>,
    /// For each replica manager, whether it has asked for an acknowledgement since the last gossip to it.
    pub pending_acks: Vec<bool>,
    /// The number of updates that were accepted here since the last full batch.
    pub unsent: u32,
}

/// A query, with the timestamp of its front end.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct WaitingQuery<S: Service> {
    /// Everything that the client has seen. The answer must reflect it.
    pub prev: Timestamp,
    /// The content of the query.
    pub query: S::Query,
}

impl ReplicaManager<'_> {
    /// Handles an update from a front end.
    ///
    /// `floor` is merged into the timestamp of a new update. It is zero in the textbook's protocol. Consensus
    /// raises it to place the update after a totally ordered one.
    pub fn on_update<S: Service>(
        &self,
        replica: &mut Replica<S>,
        state: &mut VolatileState<S>,
        update: Update<S>,
        floor: &Timestamp,
        fx: &mut Effects<S>,
    ) {
        if replica.is_new(update.id) {
            self.accept(replica, state, update, floor, fx);
        } else if !replica.executed.is_finished(update.id)
            && let Some(ts) = replica.timestamp_of(update.id)
        {
            // Differs from the textbook: a duplicate gets a response too, because the first response may have
            // been lost (`docs/learn/corner-cases.md#c12-duplicates-get-a-reply`). The exception is a
            // finished request, for which the client has declared that it no longer waits.
            fx.reply_to_update(update.id, ts);
        }
    }

    // ANCHOR: accept
    /// Gives a new update its unique timestamp, stores it in the log, and responds.
    pub fn accept<S: Service>(
        &self,
        replica: &mut Replica<S>,
        state: &mut VolatileState<S>,
        update: Update<S>,
        floor: &Timestamp,
        fx: &mut Effects<S>,
    ) {
        // Only our own entry of the replica timestamp grows, because `prev` can count records that have not
        // arrived here (`docs/learn/corner-cases.md#c9-accepting-an-update-raises-one-entry`).
        let i = self.id;
        let replica_ts = replica.replica_ts.with(i, replica.replica_ts.get(i) + 1);

        // The timestamp of the update is `prev`, with entry i taken from the replica timestamp.
        let mut ts = update.prev.with(i, replica_ts.get(i));
        ts.merge(floor);

        let record = Arc::new(LogRecord::new(i, ts.clone(), update));
        Self::append(replica, replica_ts, vec![Arc::clone(&record)], fx);
        self.pull_missing(replica, &record.update.prev, fx);

        // Respond immediately, without waiting until the update is stable or has reached another replica.
        fx.reply_to_update(record.update.id, ts);

        self.collect(replica, state, fx);
        Self::answer_waiting(replica, state, fx);
        self.count_for_batch(replica, state, fx);
    }
    // ANCHOR_END: accept

    // ANCHOR: on_query
    /// Handles a query from a front end. It waits while the value lacks an update that the client has seen.
    pub fn on_query<S: Service>(
        &self,
        replica: &Replica<S>,
        state: &mut VolatileState<S>,
        id: RequestId,
        query: WaitingQuery<S>,
        fx: &mut Effects<S>,
    ) {
        if query.prev <= replica.value_ts {
            Self::answer(replica, id, &query.query, fx);
        } else {
            self.pull_missing(replica, &query.prev, fx);
            state.waiting.insert(id, query);
        }
    }
    // ANCHOR_END: on_query

    /// Answers the waiting queries whose updates the value reflects by now.
    pub fn answer_waiting<S: Service>(
        replica: &Replica<S>,
        state: &mut VolatileState<S>,
        fx: &mut Effects<S>,
    ) {
        let mut bytes = 0;
        for (id, query) in state.waiting.extract_if(.., |_, query| query.prev <= replica.value_ts) {
            if bytes < RELEASED_BYTES_MAX {
                Self::answer(replica, id, &query.query, fx);
                bytes += fx.last_answer_bytes();
            }
        }
    }

    /// Phase 4, query response: sends the answer with the value timestamp, which tells the client which
    /// updates it has now seen.
    fn answer<S: Service>(
        replica: &Replica<S>,
        id: RequestId,
        query: &S::Query,
        fx: &mut Effects<S>,
    ) {
        match replica.value.answer(query) {
            Ok(answer) => {
                let ts = replica.value_ts.clone();
                fx.send_to_front_end(id, Message::QueryReply { id, ts, answer });
            }
            Err(failure) => fx.fail_query(id, failure),
        }
    }

    /// Appends records to the log. The journal reaches the disk before any message of this step leaves, so a
    /// crash never takes back a response.
    pub(super) fn append<S: Service>(
        replica: &mut Replica<S>,
        replica_ts: Timestamp,
        records: Vec<Arc<LogRecord<S>>>,
        fx: &mut Effects<S>,
    ) {
        replica.append(&replica_ts, &records, &mut fx.processed);
        fx.journal.push(Change::Log { replica_ts, records });
    }
}
