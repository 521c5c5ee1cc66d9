//! Selects the replica for each request of a session. `directory.rs` keeps the addresses, and `requests/`
//! sends the requests.
//!
//! The session prefers the replica with the lowest *cost*: its smoothed response time, plus a penalty after a
//! timeout or a refusal. It also collects each replica's *status*, a report of its timestamps and links.
//! Status requests are numbered in *rounds*, so that stale replies can be ignored.
//!
//! A [`Contact`] stands for one address. A *probe* is a status request that measures the response time, and a
//! *lookup* resolves a host name. In a status, `replica_ts` covers the updates that the replica has logged,
//! and `value_ts` those that it has applied.

use super::directory::{Contact, KnownConfiguration, ReplicaDirectory, SenderInfo};
use crate::{
    client::{ClientError, ClientSetup, MissingUpdates, UnavailableDependencies},
    transport::Link,
    wire::{Description, Packet, Readiness, Relay, Status},
};
use chinwag_proto::{
    Destination,
    causal::{ReplicaId, Timestamp},
};
use std::{net::SocketAddr, time::Duration};

/// How often an active session measures the response times of other replicas. A session with a single
/// request does not measure.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of replicas that a session probes concurrently. The others follow in later rounds.
const CONCURRENT_PROBES_MAX: usize = 8;

/// How often a session asks all addresses for their status while a replica is silent, to find a newer
/// configuration.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);

/// The bounds of the penalty, which doubles each time that a replica times out or refuses a request.
const PENALTY_MIN: Duration = Duration::from_secs(1);
const PENALTY_MAX: Duration = Duration::from_secs(1_000);

/// The cost of a read replica that the session avoids (see [`Replicas::is_avoided`]). With this cost, it is
/// tried once each member has timed out twice.
const AVOIDED_READ_REPLICA_COST: Duration = PENALTY_MIN.saturating_mul(2);

/// The assumed response time of an unknown replica. It is tried before silent ones.
const UNKNOWN_RESPONSE_TIME: Duration = Duration::from_millis(500);

/// A session switches only to a replica that is this many times faster than its current one, because its own
/// updates may not have arrived at the other replica yet.
const STICKINESS: u32 = 2;

/// A request leaves a replica with a slow disk if another member is this many times faster. The other one
/// starts from the beginning, and may slow down too once it gets the load.
const SLOW_DISK_LEFT_FROM: u32 = 4;

/// The replicas that a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The fastest replica, and others when it does not answer.
    Fastest,
    /// Only the replica with this id, which is 1 for both `rm1` and its successor `rm1.1`. Other replicas can
    /// still be asked for their status.
    Only(ReplicaId),
}

/// A session's knowledge of the replicas, and its policy for choosing among them.
pub(super) struct Replicas {
    directory: ReplicaDirectory,
    /// The measurements of each contact.
    replicas: Vec<ReplicaStats>,
    route: Route,
    /// Breaks ties between replicas of equal cost. It is the client's identifier, so that clients spread over
    /// the replicas.
    rotation: u64,
    /// The replica that answered last.
    current: Option<Contact>,
    /// A replica that counts as the fastest while it answers.
    preferred: Option<Contact>,
    /// The replica that gets the next request, because it has applied all dependencies of the request.
    first_choice: Option<Contact>,
    /// Whether requests wait for the first status, because no replica has answered yet.
    is_searching: bool,
    /// Whether a replica is silent, so that its name may have another address now.
    needs_lookup: bool,
    /// Whether a replica has become silent since the last status requests, so that it may have left.
    needs_discovery: bool,
    next_discovery_at: Duration,
    /// Whether an operation may be waiting for missing dependencies.
    needs_dependency_check: bool,
    /// Updates of a crashed member that only a read replica has. After reading them, a session could not
    /// write to any member. So it avoids read replicas until a member can get these updates.
    stranded: Option<Timestamp>,
    /// The number of the current round of status requests. [`Replicas::forget_statuses`] begins the next one.
    status_round: u32,
    /// Whether the replicas should send their gossip together with the statuses of this round.
    hurries_gossip: bool,
    /// The status requests that the session has not sent yet, each with its round.
    status_requests: Vec<(Contact, u32)>,
    probe_at: Duration,
    next_to_probe: usize,
}

/// The session's measurements of one replica, and its last reported status.
#[derive(Default)]
struct ReplicaStats {
    /// The smoothed response time.
    response_time: Option<Duration>,
    /// Added to the response time while the replica does not answer.
    penalty: Duration,
    /// The dependencies of a query that has timed out here, and that another replica has answered. Probes
    /// lift the penalty only once the replica has applied them, because it answers probes during a catch-up.
    overdue: Option<Timestamp>,
    /// The replica's status, if it has answered in the current round.
    status: Option<Box<Status>>,
    /// When the outstanding probe was sent, if there is one.
    probed_at: Option<Duration>,
    /// When the first request for a status was sent. Its answer gives the first response time.
    first_asked_at: Option<Duration>,
    /// The round and the time of the last status request, until a status arrives.
    asked: Option<(u32, Duration)>,
    link: Link,
    /// The round trip to this replica, according to the last status of another one.
    reported_round_trip: Duration,
}

impl Replicas {
    pub fn new(setup: &ClientSetup) -> Self {
        let directory = ReplicaDirectory::new(
            setup.codec.membership,
            setup.codec.listed_members,
            &setup.replicas,
        );

        let mut replicas = Self {
            replicas: (0..directory.len()).map(|_| ReplicaStats::default()).collect(),
            directory,
            route: Route::Fastest,
            rotation: setup.client.0,
            current: None,
            preferred: None,
            first_choice: None,
            is_searching: setup.begins_at_nearest,
            needs_lookup: false,
            needs_discovery: false,
            next_discovery_at: Duration::ZERO,
            needs_dependency_check: false,
            stranded: None,
            // Start at an arbitrary number, so that we ignore replies to an earlier client on the same port.
            status_round: (setup.client.0 >> 32) as u32,
            hurries_gossip: false,
            status_requests: Vec::new(),
            probe_at: Duration::ZERO,
            next_to_probe: 0,
        };

        if let Some(member) = setup.bound_member {
            replicas.directory.set_relay(member);
            replicas.route = Route::Only(member);
            replicas.prefer(member);
        }
        replicas
    }

    // ---- members and addresses ----

    pub fn directory(&self) -> &ReplicaDirectory {
        &self.directory
    }

    pub fn address(&self, replica: Contact) -> Option<SocketAddr> {
        self.directory.address(replica)
    }

    /// Handles the sender of a reply. Returns whether to ask it for the configuration.
    pub fn on_reply(
        &mut self,
        now: Duration,
        from: Contact,
        sender_info: SenderInfo,
        retry_after: Duration,
    ) -> bool {
        let timeout = retry_after + self.link(from).round_trip + self.link(from).delay;
        let must_ask = self.directory.on_reply(now, from, sender_info, timeout);
        self.sync_with_directory();
        must_ask
    }

    pub fn on_description(&mut self, from: Option<SocketAddr>, description: Description) {
        self.change_configuration(|directory| directory.on_description(from, description));
    }

    pub fn adopt_configuration(&mut self, configuration: &KnownConfiguration) {
        self.change_configuration(|directory| directory.adopt(configuration));
    }

    /// Applies `change` to the directory, and adapts the route and the probes if the configuration has
    /// changed.
    fn change_configuration(&mut self, change: impl FnOnce(&mut ReplicaDirectory)) {
        let version = self.directory.version();
        let is_read_replica =
            |only: &Contact| self.directory.is_confirmed() && self.directory.is_read_replica(*only);
        let routed_read_replica = self.pinned_replica().filter(is_read_replica);

        change(&mut self.directory);
        if self.directory.version() == version {
            return;
        }

        self.sync_with_directory();
        // The ids of read replicas shift when a member joins, so keep the route pointing at the same read
        // replica.
        if let Some(id) = routed_read_replica.and_then(|contact| self.directory.id_of(contact)) {
            self.route = Route::Only(id);
        }
        self.probe_at = Duration::ZERO;

        // Find out who is behind the unused seed addresses, because one of them may be the only way to reach
        // a member from here.
        let unknown = self.directory.discovery_contacts().filter(|contact| {
            !self.directory.is_in_use(*contact) && !self.directory.has_answered(*contact)
        });
        self.status_requests.extend(unknown.map(|contact| (contact, self.status_round)));
    }

    /// Creates empty measurements for the directory's new and reused contacts.
    fn sync_with_directory(&mut self) {
        self.replicas.resize_with(self.directory.len(), ReplicaStats::default);
        for contact in self.directory.take_reused() {
            self.replicas[contact.index()] = ReplicaStats::default();
        }
    }

    /// Records the result of a lookup. Returns whether the requests in flight must go to the new address.
    pub fn on_lookup(&mut self, replica: Contact, name: String, found: Option<SocketAddr>) -> bool {
        let has_changed = self.directory.on_lookup(replica, name, found);
        self.sync_with_directory();
        if has_changed {
            // Earlier measurements say nothing about the new address.
            self.replicas[replica.index()].response_time = None;
            self.replicas[replica.index()].penalty = Duration::ZERO;
            self.replicas[replica.index()].asked = None;
        }
        has_changed
    }

    pub fn take_host_names(&mut self) -> Option<Vec<(Contact, String)>> {
        self.directory.take_host_names()
    }

    /// Returns an error if requests have nowhere to go: either the route names a replica that does not exist,
    /// or the lookup has failed for every replica on the route.
    pub fn address_error(&self) -> Option<ClientError> {
        if let Route::Only(id) = self.route
            && self.is_unknown(id)
        {
            return Some(ClientError::NoSuchReplica(id));
        }

        let is_allowed =
            |replica: &Contact| self.route == Route::Fastest || self.is_on_route(*replica);
        let allowed = self.directory.discovery_contacts().filter(is_allowed);
        let names: Option<Vec<_>> =
            allowed.map(|replica| self.directory.unresolved(replica).cloned()).collect();
        names.filter(|names| !names.is_empty()).map(ClientError::NoAddress)
    }

    /// Returns whether a status of this round has shown that no replica has this id.
    pub fn is_unknown(&self, id: ReplicaId) -> bool {
        self.directory.contact_of(id).is_none()
            && !self.directory.is_outdated()
            && self.statuses().next().is_some()
    }

    pub fn needs_lookup(&self) -> bool {
        self.needs_lookup
    }

    /// Reacts to a silent replica, which may have moved or left: looks for a newer configuration, and has the
    /// caller resolve all host names again until a replica answers.
    pub fn request_lookup(&mut self) {
        self.needs_lookup = true;
        self.needs_discovery = true;
    }

    // ---- selection ----

    pub fn route(&self) -> Route {
        self.route
    }

    pub fn set_route(&mut self, route: Route) {
        self.route = route;
    }

    /// Returns whether each update is initially sent to a single replica. Checked updates (see
    /// `requests/checked_updates.rs`) require this, because one replica's check says nothing about the other
    /// copies.
    pub fn sends_one_copy(&self, setup: &ClientSetup) -> bool {
        setup.update_copies <= 1 || self.route != Route::Fastest
    }

    /// Returns whether the session's [`Route`] allows this replica.
    pub fn is_on_route(&self, replica: Contact) -> bool {
        let id = self.directory.id_of(replica);
        id.is_some_and(|id| self.route == Route::Fastest || self.route == Route::Only(id))
    }

    /// Returns the replica of [`Route::Only`], if the session knows it.
    pub fn pinned_replica(&self) -> Option<Contact> {
        match self.route {
            Route::Fastest => None,
            Route::Only(id) => self.directory.contact_of(id),
        }
    }

    /// Returns whether the id in [`Route::Only`] may belong to a different replica than the session assumes.
    pub fn is_route_unsure(&self) -> bool {
        self.route != Route::Fastest && self.directory.is_misnumbered()
    }

    pub fn preferred(&self) -> Option<Contact> {
        self.preferred
    }

    pub fn prefer(&mut self, replica: ReplicaId) {
        self.preferred = self.directory.contact_of(replica);
    }

    pub fn first_choice(&self) -> Option<Contact> {
        self.first_choice
    }

    pub fn set_first_choice(&mut self, replica: Option<Contact>) {
        self.first_choice = replica;
    }

    /// Returns whether a request must wait for a status, which shows the nearest replica.
    pub fn is_searching_nearest(&self) -> bool {
        self.is_searching && self.may_choose() && self.directory.in_use().count() > 1
    }

    /// Returns whether the session chooses its replicas by their response times.
    pub fn may_choose(&self) -> bool {
        self.route == Route::Fastest && self.preferred.is_none()
    }

    /// Selects the replica for a message to this destination, but none of `excluded`.
    pub fn select(&mut self, to: Destination, excluded: &[Contact]) -> Option<Contact> {
        let first = self.first_choice.take();
        let is_allowed =
            |replica: &Contact| !excluded.contains(replica) && self.directory.is_in_use(*replica);
        if let Some(first) = first.filter(is_allowed) {
            self.is_searching = false;
            return Some(first);
        }

        if let (Destination::Replica(id), _) | (_, Route::Only(id)) = (to, self.route) {
            let Some(only) = self.directory.contact_of(id) else {
                // The id may belong to a new member. Any status reveals whether there is a newer
                // configuration.
                self.request_all_statuses();
                return None;
            };
            return Some(only).filter(is_allowed);
        }

        let is_able =
            |replica: &Contact| to != Destination::AnyMember || self.directory.is_member(*replica);
        let allowed = || self.directory.in_use().filter(is_allowed).filter(is_able);
        let reachable = allowed().filter(|replica| self.address(*replica).is_some());
        self.fastest(reachable).or_else(|| self.fastest(allowed()))
    }

    /// Returns the fastest of these replicas.
    pub fn fastest(&self, candidates: impl Iterator<Item = Contact>) -> Option<Contact> {
        candidates.min_by_key(|replica| (self.cost(*replica), self.tie_break_rank(*replica)))
    }

    /// Returns the rank of a replica in this client's order for breaking ties.
    fn tie_break_rank(&self, replica: Contact) -> u64 {
        let count = self.replicas.len() as u64;
        (u64::from(replica.0) + count - self.rotation % count) % count
    }

    /// Returns the time that a request at this replica is expected to take.
    pub fn cost(&self, replica: Contact) -> Duration {
        let ReplicaStats { response_time, penalty, link, .. } = self.replicas[replica.index()];
        if self.is_avoided(replica) {
            return penalty + AVOIDED_READ_REPLICA_COST;
        }
        if self.preferred == Some(replica) {
            return penalty;
        }

        // A probe passes the queue of updates, so it makes a busy replica look faster than it is.
        let time = response_time.unwrap_or(UNKNOWN_RESPONSE_TIME).max(link.delay);
        penalty + if self.current == Some(replica) { time / STICKINESS } else { time }
    }

    pub fn stranded(&self) -> Option<&Timestamp> {
        self.stranded.as_ref()
    }

    pub fn set_stranded(&mut self, updates: Option<Timestamp>) {
        self.stranded = updates;
    }

    /// Returns whether a replica is a read replica that may have updates which no member can get.
    pub fn is_avoided(&self, replica: Contact) -> bool {
        self.stranded.is_some() && !self.directory.is_member(replica)
    }

    // ---- links ----

    pub fn measure_links(&mut self, link: impl Fn(SocketAddr) -> Option<Link>) {
        for (contact, replica) in (0..).map(Contact).zip(&mut self.replicas) {
            replica.link = self.directory.address(contact).and_then(&link).unwrap_or_default();
        }
    }

    pub fn link(&self, replica: Contact) -> Link {
        self.replicas[replica.index()].link
    }

    /// Returns whether a message that has had no reply for the time `waited` is only waiting for its turn at
    /// a busy replica. Its timeout then says nothing, and must cause no further message.
    ///
    /// A session that has a choice does not wait for a replica that may be dead, or whose disk is much slower
    /// than another member.
    pub fn is_queued_at(&self, replica: Contact, waited: Duration) -> bool {
        let link = self.link(replica);
        let is_much_faster =
            |other| other != replica && self.cost(other) * SLOW_DISK_LEFT_FROM < link.delay;
        let should_leave = || {
            link.is_stalled() || link.has_slow_disk && self.directory.members().any(is_much_faster)
        };

        link.may_be_queued(waited) && !(self.route == Route::Fastest && should_leave())
    }

    /// Returns the round trip to the most distant member, from here or from another replica.
    pub fn longest_round_trip(&self) -> Duration {
        let members = self.directory.members().map(|member| &self.replicas[member.index()]);
        let known = members.map(|replica| replica.link.round_trip.max(replica.reported_round_trip));
        known.max().unwrap_or_default()
    }

    // ---- response times ----

    /// Records that a replica answered a request, with the response time if it is known.
    pub fn on_answer(&mut self, replica: Contact, after: Option<Duration>) {
        self.current = Some(replica);
        self.is_searching = false;
        self.needs_lookup = false;
        let replica = &mut self.replicas[replica.index()];
        replica.overdue = None;
        match after {
            Some(after) => replica.measure(after),
            None => replica.penalty = Duration::ZERO,
        }
    }

    /// Records that another replica answered first. `after` is a lower bound for this replica's response
    /// time.
    pub fn on_slower_than(&mut self, replica: Contact, after: Duration) {
        let replica = &mut self.replicas[replica.index()];
        if replica.penalty.is_zero() && replica.response_time.is_none_or(|time| time < after) {
            replica.measure(after);
        }
    }

    /// Records that another replica has answered a query with these dependencies, which this one got too.
    pub fn on_query_overtaken(&mut self, replica: Contact, prev: &Timestamp) {
        if self.is_penalised(replica) {
            self.replicas[replica.index()].overdue = Some(prev.clone());
        }
    }

    /// Records that a replica timed out or refused a request, so that others are preferred.
    pub fn penalise(&mut self, replica: Contact) {
        let penalty = &mut self.replicas[replica.index()].penalty;
        *penalty = (*penalty * 2).clamp(PENALTY_MIN, PENALTY_MAX);
    }

    pub fn is_penalised(&self, replica: Contact) -> bool {
        !self.replicas[replica.index()].penalty.is_zero()
    }

    /// Penalises the silent replicas and clears the penalties of all others, whose requests timed out only
    /// because dependencies were missing.
    pub fn avoid_silent(&mut self, has_answered: impl Fn(Contact) -> bool) {
        for (contact, replica) in (0..).map(Contact).zip(&mut self.replicas) {
            replica.penalty = if has_answered(contact) { Duration::ZERO } else { PENALTY_MIN };
            replica.overdue = None;
        }
    }

    /// Returns whether the member with this status has contact with a quorum.
    ///
    /// This turns false a little before the member starts to refuse ordered updates. The session can then
    /// switch to another member before it depends on many updates that no leader can get.
    pub fn has_quorum(&self, status: &Status) -> bool {
        2 * status.lost.len() < self.directory.members().count()
            && !status.unreachable.contains(&ReplicaId::SEQUENCER)
    }

    /// Penalises a replica that reaches no quorum, but only if another member has a quorum and all updates in
    /// `seen`. If the client is partitioned together with the replica, it thus keeps using it.
    pub fn leave_isolated(&mut self, isolated: Contact, seen: &Timestamp) {
        let is_better = |&(replica, status): &(Contact, &Status)| {
            replica != isolated
                && self.directory.is_member(replica)
                && self.has_quorum(status)
                && status.value_ts.covers(seen)
        };
        let costs = self.statuses().filter(is_better).map(|(replica, _)| self.cost(replica));

        if let Some(cost) = costs.min() {
            // Exceed the better member's cost, which can still include a penalty from an earlier failure.
            self.replicas[isolated.index()].penalty = cost + PENALTY_MIN;
        } else {
            self.request_all_statuses();
        }
    }

    /// Returns whether the response time of a replica is known.
    pub fn is_measured(&self, replica: Contact) -> bool {
        self.replicas[replica.index()].response_time.is_some()
    }

    /// Returns the smoothed response time of the replica that has answered last, or zero if there is none.
    pub fn response_time(&self) -> Duration {
        let current = self.current.map(|current| &self.replicas[current.index()]);
        current.and_then(|current| current.response_time).unwrap_or_default()
    }

    // ---- status and probes ----

    pub fn status(&self, replica: Contact) -> Option<&Status> {
        self.replicas[replica.index()].status.as_deref()
    }

    /// Returns the replicas that have answered in this round, with their status.
    pub fn statuses(&self) -> impl Iterator<Item = (Contact, &Status)> {
        self.directory.in_use().filter_map(|replica| Some((replica, self.status(replica)?)))
    }

    /// Returns the updates in `prev` that keep all replicas on the route from serving a request.
    ///
    /// The replica that accepted an update can fail or be cut off before it sends the update to a peer.
    /// Requests that depend on this update are then blocked at all other replicas. So a session asks all
    /// replicas for their status when a request takes long, and reports the missing updates when it gives up.
    pub fn missing_dependencies(&self, prev: &Timestamp) -> Option<UnavailableDependencies> {
        let id_of = |replica| self.directory.id_of(replica);
        let answered = self.statuses().filter_map(|(replica, _)| id_of(replica)).collect();

        let mut held_anywhere = self.statuses().next()?.1.replica_ts.clone();
        for (_, status) in self.statuses() {
            held_anywhere.merge(&status.replica_ts);
        }

        let mut missing = missing_ranges(prev, &held_anywhere);
        let mut waiting_at = None;
        if missing.is_empty() {
            // Each update exists somewhere, but a single replica must have all of them. After writes on both
            // sides of a partition none does, so report the one that comes closest.
            let usable = self.statuses().filter(|(replica, _)| self.is_on_route(*replica));
            let lacks = usable.map(|(replica, status)| {
                (id_of(replica), missing_ranges(prev, &status.replica_ts))
            });
            (waiting_at, missing) = lacks.min_by_key(|(_, missing)| missing.len())?;
        }

        (!missing.is_empty()).then_some(UnavailableDependencies { missing, answered, waiting_at })
    }

    /// Returns whether a status with this round answers the latest requests.
    pub fn is_current_round(&self, round: u32) -> bool {
        round == self.status_round
    }

    /// Begins a round of status requests, in which replies to earlier ones do not count.
    pub fn forget_statuses(&mut self) {
        for replica in &mut self.replicas {
            replica.status = None;
        }
        self.status_round = self.status_round.wrapping_add(1);
        self.hurries_gossip = false;
    }

    /// Makes each replica gossip as soon as it gets a status request of this round, so that one replica soon
    /// has the updates of all.
    pub fn hurry_gossip(&mut self) {
        self.hurries_gossip = true;
    }

    pub fn request_status(&mut self, replica: Contact) {
        // Discard an outstanding probe, because we could not tell which of the two requests a reply answers.
        self.replicas[replica.index()].probed_at = None;
        self.status_requests.push((replica, self.status_round));
    }

    /// Returns whether the last status request to a replica has had no answer.
    pub fn awaits_status(&self, replica: Contact) -> bool {
        self.replicas[replica.index()].asked.is_some()
    }

    /// Returns whether a status request of this round is waiting for its turn at a busy replica.
    pub fn is_status_queued(&self, now: Duration, replica: Contact) -> bool {
        self.replicas[replica.index()].asked.is_some_and(|(round, at)| {
            round == self.status_round && self.is_queued_at(replica, now.saturating_sub(at))
        })
    }

    /// Asks all replicas for their status. A session that is bound to a member asks only that member, because
    /// no other one can serve it.
    pub fn request_all_statuses(&mut self) {
        if let Some(member) = self.directory.relay() {
            return self.request_status(member);
        }
        for replica in self.directory.in_use().collect::<Vec<_>>() {
            self.request_status(replica);
        }
    }

    /// Notes that an operation may be waiting for missing dependencies, which only new statuses can show.
    pub fn request_dependency_check(&mut self) {
        self.needs_dependency_check = true;
    }

    pub fn take_dependency_check(&mut self) -> bool {
        std::mem::take(&mut self.needs_dependency_check)
    }

    /// Returns the status requests to send now. Different clients ask different replicas first, so that
    /// equally near replicas share the clients. A busy replica is not asked twice.
    pub fn take_status_requests(&mut self, now: Duration) -> Vec<(SocketAddr, Packet)> {
        self.discover_configuration(now);
        let mut requests = std::mem::take(&mut self.status_requests);
        requests.sort_by_key(|(replica, _)| self.tie_break_rank(*replica));

        let mut packets = Vec::new();
        for (replica, round) in requests {
            let Some(address) = self.directory.address(replica) else { continue };
            if self.is_status_queued(now, replica) {
                continue;
            }
            self.replicas[replica.index()].asked = Some((round, now));
            self.replicas[replica.index()].first_asked_at.get_or_insert(now);

            let request = if self.directory.relay().is_some_and(|relay| relay != replica) {
                let Some(peer) = self.directory.id_of(replica) else { continue };
                Packet::Relay(Relay::FromClient { peer, round })
            } else {
                Packet::StatusRequest { round, hurries_gossip: self.hurries_gossip }
            };
            packets.push((address, request));
        }
        packets
    }

    /// Asks all known addresses for their status after a replica has gone silent, to discover a
    /// reconfiguration. This is skipped if the replies so far have confirmed the seed addresses, and in a
    /// session that is bound to a member, because its requests would all go through that member.
    fn discover_configuration(&mut self, now: Duration) {
        let may_have_left =
            self.directory.known_configuration().is_some() || !self.directory.is_confirmed();
        if std::mem::take(&mut self.needs_discovery)
            && may_have_left
            && self.directory.len() > 1
            && self.directory.relay().is_none()
            && now >= self.next_discovery_at
        {
            self.next_discovery_at = now + DISCOVERY_INTERVAL;

            let is_new =
                |contact: &Contact| self.status_requests.iter().all(|(to, _)| to != contact);
            let new: Vec<_> = self.directory.discovery_contacts().filter(is_new).collect();
            for contact in new {
                self.request_status(contact);
            }
        }
    }

    /// Records the status of a replica. `arrived` is `None` if the reply may have waited in the socket.
    pub fn on_status(
        &mut self,
        arrived: Option<Duration>,
        replica: Contact,
        round: u32,
        status: Box<Status>,
    ) {
        self.is_searching = false;
        for link in &status.links {
            if let Some(peer) = self.directory.contact_of(link.peer) {
                self.replicas[peer.index()].reported_round_trip = link.round_trip();
            }
        }
        if self.directory.is_member(replica) {
            self.stranded.take_if(|updates| !status.cannot_get(updates));
        }

        let is_joining =
            self.directory.is_member(replica) && !self.directory.takes_updates(replica);
        let replica = &mut self.replicas[replica.index()];
        replica.asked.take_if(|(asked, _)| *asked == round);
        let first_asked_at = replica.first_asked_at.take();
        let first = if replica.response_time.is_none() { first_asked_at } else { None };
        replica.overdue.take_if(|prev| status.value_ts.covers(prev));
        // Avoid a replica that accepts no updates now, or that lags, even if it responds quickly. Whether a
        // slow one is worth leaving depends on the session's own distance to the others.
        if let (Some(sent), Some(arrived)) = (replica.probed_at.take().or(first), arrived)
            && matches!(status.readiness(), Readiness::Ready | Readiness::Slow)
            && !is_joining
            && replica.overdue.is_none()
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
        (self.route == Route::Fastest && self.directory.in_use().count() > 1)
            .then_some(self.probe_at)
    }

    /// Asks the next few replicas for their status, to measure their response times.
    pub fn probe(&mut self, now: Duration) {
        let all: Vec<_> = self.directory.in_use().collect();
        self.probe_at = now + PROBE_INTERVAL;

        for _ in 0..CONCURRENT_PROBES_MAX.min(all.len()) {
            self.next_to_probe %= all.len();
            let replica = all[self.next_to_probe];
            self.next_to_probe += 1;
            if self.address(replica).is_some() && self.current != Some(replica) {
                self.request_status(replica);
                self.replicas[replica.index()].probed_at = Some(now);
            }
        }
    }

    pub fn awaits_probe(&self) -> bool {
        self.directory.in_use().any(|replica| self.replicas[replica.index()].probed_at.is_some())
    }
}

impl ReplicaStats {
    /// Adds a sample to the moving average with a weight of 1/8, as TCP does (RFC 6298).
    fn measure(&mut self, sample: Duration) {
        if !std::mem::take(&mut self.penalty).is_zero() {
            // Measurements from before the silence are useless.
            self.response_time = None;
        }

        self.response_time = Some(match self.response_time {
            None => sample,
            Some(time) => (time * 7 + sample) / 8,
        });
    }
}

/// Returns the updates in `needed` that `held` lacks, as one range for each origin.
fn missing_ranges(needed: &Timestamp, held: &Timestamp) -> Vec<MissingUpdates> {
    let range = |(origin, to)| MissingUpdates { origin, from: held.get(origin) + 1, to };
    needed.entries().map(range).filter(|range| range.from <= range.to).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        client::tests::setup,
        replica::{
            Host,
            fixtures::{COUNTER, MEMBERS, TestStorage, config},
        },
        wire::{ClusterId, Codec},
    };
    use chinwag_proto::{causal::ClientId, membership::Membership};

    const MS: Duration = Duration::from_millis(1);
    const NEAR: Contact = Contact(0);
    const FAR: Contact = Contact(1);

    fn two_replicas_at(address: Option<SocketAddr>) -> Replicas {
        let codec = Codec::new(ClusterId(7), Membership::new(2), COUNTER);
        let replicas = vec![address; 2];
        Replicas::new(&ClientSetup { client: ClientId(0), codec, replicas, ..setup(None) })
    }

    /// Returns two replicas whose response times are 4 ms (`NEAR`) and 50 ms (`FAR`).
    fn measured() -> Replicas {
        let address = Some(([127, 0, 0, 1], 9).into());
        let mut replicas = two_replicas_at(address);
        replicas.on_answer(FAR, Some(50 * MS));
        replicas.on_answer(NEAR, Some(4 * MS));
        assert_eq!(selected(&mut replicas), NEAR);
        replicas
    }

    fn selected(replicas: &mut Replicas) -> Contact {
        replicas.select(Destination::AnyReplica, &[]).unwrap()
    }

    #[test]
    fn preferred_replica_is_used_while_it_answers() {
        let mut replicas = measured();

        replicas.prefer(ReplicaId(1));
        assert_eq!(selected(&mut replicas), FAR);

        replicas.penalise(FAR);
        assert_eq!(selected(&mut replicas), NEAR);
    }

    #[test]
    fn repeatedly_slower_replica_is_abandoned() {
        let mut replicas = measured();

        for _ in 0..100 {
            replicas.on_slower_than(NEAR, 150 * MS);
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

    #[test]
    fn isolated_replica_is_left_even_for_one_that_has_failed_before() {
        let mut replicas = measured();
        let host = Host::open(config(), TestStorage::default(), (), Duration::ZERO).unwrap();
        replicas.penalise(FAR);
        replicas.on_status(None, FAR, replicas.status_round, host.status().into());

        replicas.leave_isolated(NEAR, &MEMBERS.zero());

        assert_eq!(selected(&mut replicas), FAR);
    }

    #[test]
    fn replica_without_address_is_not_probed() {
        let mut replicas = two_replicas_at(None);

        replicas.probe(Duration::ZERO);

        assert!(!replicas.awaits_probe());
    }
}
