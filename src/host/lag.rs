//! How far other replicas are behind, as far as this replica knows. Their missing updates keep the log
//! long.

use crate::protocol::{ManagerState, Membership, ReplicaId, Service, Timestamp};

/// Returns the replicas that keep the log long. These are the ones that lack at least half as many updates
/// as the replica that lacks most.
pub fn kept_for(lags: &[u64]) -> Vec<ReplicaId> {
    let most = lags.iter().copied().max().unwrap_or_default();
    let lacks = |(lag, replica): (&u64, u16)| (*lag > most / 2).then_some(ReplicaId(replica));
    lags.iter().zip(0..).filter_map(lacks).collect()
}

/// Returns for each replica how many updates it is not known to hold, of those that `me` holds. Zero for `me`
/// and for replaced replicas.
pub(crate) fn lags<S: Service>(
    me: ReplicaId,
    membership: Membership,
    state: &ManagerState<S>,
) -> impl Iterator<Item = u64> + '_ {
    let held = state.replica.replica_ts();
    let lag = move |row: &Timestamp| {
        held.entries().map(|(origin, count)| count.saturating_sub(row.get(origin))).sum()
    };
    let counts = move |place: ReplicaId| place != me && membership.is_member(place);
    let rows = (0..).map(ReplicaId).zip(&state.known_by_peer);
    rows.map(move |(place, row)| if counts(place) { lag(row) } else { 0 })
}
