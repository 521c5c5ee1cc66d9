//! A session's knowledge of the replicas: addresses, response times and status. It selects the replica for
//! each request, and leaves the requests themselves to `requests/`.

use crate::{
    net::{Link, canonical},
    protocol::{ClientId, Destination, Membership, ReplicaId},
    session::ClientError,
    wire::{Readiness, Status},
};
use std::{net::SocketAddr, time::Duration};

/// How often an active session measures the response times of other replicas. A session with a single
/// request does not measure.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of replicas that a session probes at once. The others follow in later rounds.
const PROBES_AT_ONCE: u16 = 8;

/// The assumed response time of a silent replica, at least and at most.
const PENALTY_MIN: Duration = Duration::from_secs(1);
const PENALTY_MAX: Duration = Duration::from_secs(1_000);

/// The assumed response time of an unknown replica. It is tried before silent ones.
const UNKNOWN_RESPONSE_TIME: Duration = Duration::from_millis(500);

/// A client changes to a replica that takes less than the current response time divided by this. A change
/// has a cost, because the session's own updates may not have arrived there yet.
const STICKINESS: u32 = 2;

/// The minimum delay before a second copy, because shorter delays are noise on a busy machine.
const HEDGE_AFTER_MIN: Duration = Duration::from_millis(5);

/// The replicas that a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The fastest replica, and others when it does not answer.
    Fastest,
    /// Only this replica. Other replicas can still be asked for their status.
    Only(ReplicaId),
}

pub(super) struct Replicas {
    membership: Membership,
    replicas: Vec<Replica>,
    route: Route,
    /// The first choice without measurements. It depends on the client's identifier, to distribute the load.
    rotation: usize,
    /// The replica that answered last.
    current: Option<ReplicaId>,
    /// A replica that counts as the fastest while it answers.
    preferred: Option<ReplicaId>,
    /// The replica that gets the next request, because it has applied all dependencies of the request.
    first_choice: Option<ReplicaId>,
    /// Whether requests wait for the first status, because no replica has answered yet.
    is_searching: bool,
    /// Whether a replica is silent, so that its name may have another address now.
    needs_lookup: bool,
    /// The number in the status requests since [`Replicas::forget_statuses`].
    status_round: u32,
    /// The status requests that the session has not sent yet, each with its round.
    status_requests: Vec<(ReplicaId, u32)>,
    probe_at: Duration,
    next_to_probe: u16,
}

#[derive(Default)]
struct Replica {
    address: Option<SocketAddr>,
    /// The name of a replica without an address, after a lookup has failed.
    unresolved: Option<String>,
    /// The smoothed response time and its smoothed deviation.
    response_time: Option<(Duration, Duration)>,
    /// Added to the response time while the replica does not answer.
    penalty: Duration,
    /// The status since [`Replicas::forget_statuses`].
    status: Option<Status>,
    /// When the probe without an answer was sent.
    probed_at: Option<Duration>,
    /// When the first request for a status was sent. Its answer gives the first response time.
    first_asked_at: Option<Duration>,
    link: Link,
    /// The round trip to this replica, according to the last status of another one.
    reported_round_trip: Duration,
}

impl Replicas {
    pub fn new(membership: Membership, addresses: &[Option<SocketAddr>], client: ClientId) -> Self {
        let replica = |&address| Replica { address, ..Replica::default() };
        let rotation = client.0 % u64::from(membership.replicas);
        Self {
            membership,
            replicas: addresses.iter().map(replica).collect(),
            route: Route::Fastest,
            rotation: usize::try_from(rotation).expect("it has 16 bits"),
            current: None,
            preferred: None,
            first_choice: None,
            is_searching: false,
            needs_lookup: false,
            // An earlier client can have used the same port.
            status_round: (client.0 >> 32) as u32,
            status_requests: Vec::new(),
            probe_at: Duration::ZERO,
            next_to_probe: 0,
        }
    }

    pub fn membership(&self) -> Membership {
        self.membership
    }

    // ---- addresses ----

    pub fn address(&self, replica: ReplicaId) -> Option<SocketAddr> {
        self.replicas.get(replica.index())?.address
    }

    /// Returns the number of the reader with this address.
    pub fn reader_at(&self, address: SocketAddr) -> Option<ReplicaId> {
        let is_there =
            |id: &ReplicaId| self.address(*id).map(canonical) == Some(canonical(address));
        self.membership.members().filter(|id| !self.membership.is_writable(*id)).find(is_there)
    }

    /// Records the address of a replica. Returns whether it has changed.
    pub fn set_address(&mut self, replica: ReplicaId, address: SocketAddr) -> bool {
        let replica = &mut self.replicas[replica.index()];
        replica.unresolved = None;
        let has_changed = replica.address.replace(address) != Some(address);
        if has_changed {
            // Earlier measurements say nothing about the new address.
            replica.response_time = None;
            replica.penalty = Duration::ZERO;
        }
        has_changed
    }

    /// Records that a lookup has failed. An old address is kept, because it may still be right.
    pub fn set_unresolved(&mut self, replica: ReplicaId, name: String) {
        let replica = &mut self.replicas[replica.index()];
        if replica.address.is_none() {
            replica.unresolved = Some(name);
        }
    }

    /// Returns an error if no replica of the route has an address, and all names were looked up.
    pub fn address_error(&self) -> Option<ClientError> {
        let allowed = self.membership.members().filter(|replica| self.is_on_route(*replica));
        let names: Option<Vec<_>> =
            allowed.map(|replica| self.replicas[replica.index()].unresolved.clone()).collect();
        names.filter(|names| !names.is_empty()).map(ClientError::NoAddress)
    }

    pub fn needs_lookup(&self) -> bool {
        self.needs_lookup
    }

    /// Asks for lookups of all names, until a replica answers a request.
    pub fn request_lookup(&mut self) {
        self.needs_lookup = true;
    }

    // ---- selection ----

    pub fn route(&self) -> Route {
        self.route
    }

    pub fn set_route(&mut self, route: Route) {
        self.route = route;
    }

    pub fn is_on_route(&self, replica: ReplicaId) -> bool {
        self.route == Route::Fastest || self.route == Route::Only(replica)
    }

    pub fn preferred(&self) -> Option<ReplicaId> {
        self.preferred
    }

    pub fn prefer(&mut self, replica: ReplicaId) {
        self.preferred = Some(replica);
    }

    pub fn first_choice(&self) -> Option<ReplicaId> {
        self.first_choice
    }

    pub fn set_first_choice(&mut self, replica: Option<ReplicaId>) {
        self.first_choice = replica;
    }

    pub fn search_nearest(&mut self) {
        self.is_searching = self.membership.members().count() > 1;
    }

    /// Returns whether a request must wait for a status, which shows the nearest replica.
    pub fn is_searching(&self) -> bool {
        self.is_searching && self.may_choose()
    }

    /// Returns whether the session chooses its replicas by their response times.
    pub fn may_choose(&self) -> bool {
        self.route == Route::Fastest && self.preferred.is_none()
    }

    /// Selects the replica for a message to this destination, but none of `excluded`.
    pub fn select(&mut self, to: Destination, excluded: &[ReplicaId]) -> Option<ReplicaId> {
        let is_allowed = |replica: &ReplicaId| !excluded.contains(replica);
        if let Some(first) = self.first_choice.take().filter(is_allowed) {
            self.is_searching = false;
            return Some(first);
        }
        let count = match (to, self.route) {
            (Destination::Replica(replica), _) | (_, Route::Only(replica)) => {
                return Some(replica).filter(is_allowed);
            }
            (Destination::AnyWritable, Route::Fastest) => self.membership.writable,
            (_, Route::Fastest) => self.membership.replicas,
        };
        let allowed = || (0..count).map(ReplicaId).filter(is_allowed);
        let reachable = allowed().filter(|replica| self.address(*replica).is_some());
        self.fastest(reachable).or_else(|| self.fastest(allowed()))
    }

    /// Returns the fastest of these replicas.
    pub fn fastest(&self, candidates: impl Iterator<Item = ReplicaId>) -> Option<ReplicaId> {
        candidates.min_by_key(|replica| (self.cost(*replica), self.turn(*replica)))
    }

    fn turn(&self, replica: ReplicaId) -> usize {
        (replica.index() + self.replicas.len() - self.rotation) % self.replicas.len()
    }

    /// Returns the time that a request at this replica is expected to take.
    pub fn cost(&self, replica: ReplicaId) -> Duration {
        let Replica { response_time, penalty, .. } = self.replicas[replica.index()];
        if self.preferred == Some(replica) {
            return penalty;
        }
        let time = response_time.map_or(UNKNOWN_RESPONSE_TIME, |(time, _)| time);
        penalty + if self.current == Some(replica) { time / STICKINESS } else { time }
    }

    // ---- links ----

    pub fn measure_links(&mut self, link: impl Fn(SocketAddr) -> Option<Link>) {
        for replica in &mut self.replicas {
            replica.link = replica.address.and_then(&link).unwrap_or_default();
        }
    }

    pub fn link(&self, replica: ReplicaId) -> Link {
        self.replicas[replica.index()].link
    }

    /// Returns the round trip to the most distant writable replica, from here or from another replica.
    pub fn longest_round_trip(&self) -> Duration {
        let writable = self.replicas.iter().take(self.membership.writable.into());
        let known =
            writable.map(|replica| replica.link.round_trip.max(replica.reported_round_trip));
        known.max().unwrap_or_default()
    }

    // ---- response times ----

    /// Records that a replica answered a request, with the response time if it is known.
    pub fn on_answer(&mut self, replica: ReplicaId, after: Option<Duration>) {
        self.current = Some(replica);
        self.is_searching = false;
        self.needs_lookup = false;
        let replica = &mut self.replicas[replica.index()];
        match after {
            Some(after) => replica.measure(after),
            None => replica.penalty = Duration::ZERO,
        }
    }

    /// Records that a replica had not answered after this time, while another one had.
    pub fn on_outrun(&mut self, replica: ReplicaId, after: Duration) {
        let replica = &mut self.replicas[replica.index()];
        if replica.penalty.is_zero() && replica.response_time.is_none_or(|(time, _)| time < after) {
            replica.measure(after);
        }
    }

    /// Records that a replica timed out or refused a request, so that others are preferred.
    pub fn penalise(&mut self, replica: ReplicaId) {
        let penalty = &mut self.replicas[replica.index()].penalty;
        *penalty = (*penalty * 2).clamp(PENALTY_MIN, PENALTY_MAX);
    }

    /// Returns the time after which an answer counts as late, by the estimate that TCP uses. `None` if the
    /// response time of the replica is unknown.
    pub fn late_after(&self, replica: ReplicaId) -> Option<Duration> {
        let (time, deviation) = self.replicas[replica.index()].response_time?;
        Some((time + deviation * 4).max(HEDGE_AFTER_MIN))
    }

    // ---- status and probes ----

    pub fn status(&self, replica: ReplicaId) -> Option<&Status> {
        self.replicas[replica.index()].status.as_ref()
    }

    /// Returns the replicas that have answered in this round, with their status.
    pub fn statuses(&self) -> impl Iterator<Item = (ReplicaId, &Status)> {
        self.membership.members().filter_map(|replica| Some((replica, self.status(replica)?)))
    }

    /// Begins a round of status requests, in which replies to earlier ones do not count.
    pub fn forget_statuses(&mut self) {
        for replica in &mut self.replicas {
            replica.status = None;
        }
        self.status_round = self.status_round.wrapping_add(1);
    }

    pub fn request_status(&mut self, replica: ReplicaId) {
        // The next answer cannot be matched to one request.
        self.replicas[replica.index()].probed_at = None;
        self.status_requests.push((replica, self.status_round));
    }

    pub fn request_all_statuses(&mut self) {
        for replica in self.membership.members() {
            self.request_status(replica);
        }
    }

    /// Returns the status requests to send now. Each client asks another replica first, so that equally near
    /// replicas share the clients.
    pub fn take_status_requests(&mut self, now: Duration) -> Vec<(SocketAddr, u32)> {
        let mut requests = std::mem::take(&mut self.status_requests);
        requests.sort_by_key(|(replica, _)| self.turn(*replica));
        let addressed = requests.into_iter().filter_map(|(replica, round)| {
            let replica = &mut self.replicas[replica.index()];
            let address = replica.address?;
            replica.first_asked_at.get_or_insert(now);
            Some((address, round))
        });
        addressed.collect()
    }

    /// Records the status of a replica. `arrived` is `None` if the reply may have waited in the socket.
    pub fn on_status(
        &mut self,
        arrived: Option<Duration>,
        replica: ReplicaId,
        round: u32,
        status: Status,
    ) {
        self.is_searching = false;
        for link in &status.links {
            if let Some(peer) = self.replicas.get_mut(link.peer.index()) {
                peer.reported_round_trip = link.round_trip();
            }
        }
        let replica = &mut self.replicas[replica.index()];
        let first = replica.first_asked_at.take().filter(|_| replica.response_time.is_none());
        // Avoid a replica that accepts no updates now, even if it responds quickly.
        if let (Some(sent), Some(arrived)) = (replica.probed_at.take().or(first), arrived)
            && status.readiness() == Readiness::Ready
        {
            replica.measure(arrived.saturating_sub(sent));
        }
        // A reply to an earlier request can lack updates that were acknowledged since.
        if round == self.status_round {
            replica.status = Some(status);
        }
    }

    /// Returns when a session in use has to call [`Replicas::probe`].
    pub fn probe_deadline(&self) -> Option<Duration> {
        (self.route == Route::Fastest && self.membership.replicas > 1).then_some(self.probe_at)
    }

    /// Asks the next replicas for their status, to measure their response times.
    pub fn probe(&mut self, now: Duration) {
        let count = self.membership.replicas;
        self.probe_at = now + PROBE_INTERVAL;
        for _ in 0..PROBES_AT_ONCE.min(count) {
            let replica = ReplicaId(self.next_to_probe % count);
            self.next_to_probe = replica.0 + 1;
            if self.address(replica).is_some() && self.current != Some(replica) {
                self.request_status(replica);
                self.replicas[replica.index()].probed_at = Some(now);
            }
        }
    }

    pub fn awaits_probe(&self) -> bool {
        self.replicas.iter().any(|replica| replica.probed_at.is_some())
    }
}

impl Replica {
    /// Adds a sample to the estimate, as TCP does (Jacobson and Karels; RFC 6298).
    fn measure(&mut self, sample: Duration) {
        if !std::mem::take(&mut self.penalty).is_zero() {
            // Measurements from before the silence are useless.
            self.response_time = None;
        }
        self.response_time = Some(match self.response_time {
            None => (sample, sample / 2),
            Some((time, deviation)) => {
                ((time * 7 + sample) / 8, (deviation * 3 + time.abs_diff(sample)) / 4)
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const NEAR: ReplicaId = ReplicaId(0);
    const FAR: ReplicaId = ReplicaId(1);

    fn measured() -> Replicas {
        let address = Some(([127, 0, 0, 1], 9).into());
        let mut replicas = Replicas::new(Membership::of(2), &[address; 2], ClientId(0));
        replicas.on_answer(FAR, Some(50 * MS));
        replicas.on_answer(NEAR, Some(4 * MS));
        assert_eq!(selected(&mut replicas), NEAR);
        replicas
    }

    fn selected(replicas: &mut Replicas) -> ReplicaId {
        replicas.select(Destination::AnyReplica, &[]).unwrap()
    }

    #[test]
    fn preferred_replica_is_used_while_it_answers() {
        let mut replicas = measured();
        replicas.prefer(FAR);
        assert_eq!(selected(&mut replicas), FAR);
        replicas.penalise(FAR);
        assert_eq!(selected(&mut replicas), NEAR);
    }

    #[test]
    fn repeatedly_slower_replica_is_abandoned() {
        let mut replicas = measured();
        for _ in 0..100 {
            replicas.on_outrun(NEAR, 150 * MS);
        }
        assert_eq!(selected(&mut replicas), FAR);
    }

    #[test]
    fn measurements_before_a_silence_are_ignored() {
        let mut replicas = measured();
        replicas.penalise(NEAR);
        assert_eq!(selected(&mut replicas), FAR);
        replicas.on_answer(NEAR, Some(150 * MS));
        assert_eq!(selected(&mut replicas), FAR);
    }

    /// A replica that was replaced has no address.
    #[test]
    fn replica_without_address_is_not_probed() {
        let mut replicas = Replicas::new(Membership::of(2), &[None; 2], ClientId(0));

        replicas.probe(Duration::ZERO);

        assert!(!replicas.awaits_probe());
    }
}
