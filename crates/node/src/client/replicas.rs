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

use super::directory::{Contact, HostName, KnownConfiguration, ReplicaDirectory, SenderInfo};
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

/// A request leaves a replica with a slow disk only if another member is this many times faster. The factor
/// is high because the request starts anew there, and that member may slow down too under the load.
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

/// A request for a status that is ready to be sent.
pub(super) struct StatusRequest {
    pub to: SocketAddr,
    pub packet: Packet,
}

/// A session's knowledge of the replicas, and its policy for choosing among them.
pub(super) struct Replicas {
    directory: ReplicaDirectory,
    /// The measurements of each contact in `directory`, indexed by [`Contact`].
    stats: Vec<ReplicaStats>,
    route: Route,
    /// Breaks ties between replicas of equal cost. It is the client's identifier, so that clients spread over
    /// the replicas.
    rotation: u64,
    /// The replica that answered last.
    current: Option<Contact>,
    /// A replica that counts as the fastest while it answers.
    preferred: Option<Contact>,
    /// Whether `preferred` serves the subscription of the session whose updates this one sends.
    is_preferred_watched: bool,
    /// The replica that a catch-up has selected, because it has applied the session's dependencies. The next
    /// [`Replicas::select`] uses it up, even if that is for another request or for a retry.
    first_choice: Option<Contact>,
    /// Whether requests wait for the first status, because no replica has answered yet.
    is_searching: bool,
    /// Whether a replica is silent, so that its name may have another address now.
    needs_lookup: bool,
    /// Whether a replica has become silent since the last status requests, so that it may have left.
    needs_discovery: bool,
    /// The earliest time at which the session may ask all addresses again.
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
    /// The status requests that the session has not sent yet.
    status_requests: Vec<UnsentRequest>,
    /// When the next probes are due.
    probe_at: Duration,
    /// The position among the replicas in use at which the next probes begin.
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
    /// The last status request, until its reply arrives.
    asked: Option<SentRequest>,
    /// The transport's measurements of the connection.
    link: Link,
    /// The round trip to this replica, according to the last status of another one.
    reported_round_trip: Duration,
}

/// A status request that waits for [`Replicas::take_status_requests`].
struct UnsentRequest {
    replica: Contact,
    round: u32,
}

/// A status request that has no reply yet.
#[derive(Clone, Copy)]
struct SentRequest {
    round: u32,
    sent_at: Duration,
}

impl Replicas {
    pub fn new(setup: &ClientSetup) -> Self {
        let directory = ReplicaDirectory::new(
            setup.codec.membership,
            setup.codec.listed_members,
            &setup.replicas,
        );

        let mut replicas = Self {
            stats: (0..directory.len()).map(|_| ReplicaStats::default()).collect(),
            directory,
            route: Route::Fastest,
            rotation: setup.client.0,
            current: None,
            preferred: None,
            is_preferred_watched: false,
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

    /// Returns the addresses that the session knows, and their roles.
    pub fn directory(&self) -> &ReplicaDirectory {
        &self.directory
    }

    /// Returns the address of a replica, or `None` while its host name is not resolved.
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
        let link = self.link(from);
        let timeout = retry_after + link.round_trip + link.delay;

        let must_ask = self.directory.on_reply(now, from, sender_info, timeout);
        self.sync_with_directory();
        must_ask
    }

    /// Handles the reply to a request for the configuration. `from` is its source address, if that is known.
    pub fn on_description(&mut self, from: Option<SocketAddr>, description: Description) {
        self.change_configuration(|directory| directory.on_description(from, description));
    }

    /// Adopts the configuration that another session has learnt, if it follows the one that we know.
    pub fn adopt_configuration(&mut self, configuration: &KnownConfiguration) {
        self.change_configuration(|directory| directory.adopt(configuration));
    }

    /// Applies `change` to the directory, and adapts the route and the probes if the configuration has
    /// changed.
    fn change_configuration(&mut self, change: impl FnOnce(&mut ReplicaDirectory)) {
        let version = self.directory.version();
        let pinned_read_replica = self.pinned_read_replica();

        change(&mut self.directory);
        if self.directory.version() == version {
            assert_eq!(self.stats.len(), self.directory.len(), "a new contact raises the version");
            return;
        }

        self.sync_with_directory();

        // The ids of read replicas shift when a member joins, so keep the route pointing at the same read
        // replica.
        if let Some(contact) = pinned_read_replica
            && let Some(id) = self.directory.id_of(contact)
        {
            self.route = Route::Only(id);
        }

        // New members have no response time yet, so the next probes are due at once.
        self.probe_at = Duration::ZERO;

        // Find out who is behind the unused seed addresses, because one of them may be the only way to reach
        // a member from here.
        for seed in self.directory.seeds() {
            if !self.directory.is_in_use(seed) && !self.directory.has_answered(seed) {
                self.status_requests
                    .push(UnsentRequest { replica: seed, round: self.status_round });
            }
        }
    }

    /// Returns the replica of [`Route::Only`], if it is known to be a read replica.
    fn pinned_read_replica(&self) -> Option<Contact> {
        // The seeds may be incomplete, so that the id really belongs to a member.
        if !self.directory.is_confirmed() {
            return None;
        }
        self.pinned_replica().filter(|pinned| self.directory.is_read_replica(*pinned))
    }

    /// Creates empty measurements for the directory's new and reused contacts.
    fn sync_with_directory(&mut self) {
        self.stats.resize_with(self.directory.len(), ReplicaStats::default);
        for contact in self.directory.take_reused() {
            self.stats[contact.index()] = ReplicaStats::default();
        }
    }

    /// Records the result of a lookup. Returns whether the requests in flight must go to the new address.
    pub fn on_lookup(&mut self, replica: Contact, name: String, found: Option<SocketAddr>) -> bool {
        let must_resend = self.directory.on_lookup(replica, name, found);
        self.sync_with_directory();

        if must_resend {
            // Earlier measurements say nothing about the new address.
            let stats = &mut self.stats[replica.index()];
            stats.response_time = None;
            stats.penalty = Duration::ZERO;
            stats.asked = None;
        }
        must_resend
    }

    /// Returns the host names from the configuration that need lookups, if they have changed since the last
    /// call.
    pub fn take_host_names(&mut self) -> Option<Vec<HostName>> {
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

        let mut names = Vec::new();
        for replica in self.directory.discovery_contacts() {
            // Without a pinned replica, even a spare seed counts, because it can lead to the cluster.
            if self.route != Route::Fastest && !self.is_on_route(replica) {
                continue;
            }
            // Any other replica has an address, or can still get one.
            names.push(self.directory.unresolved(replica)?.clone());
        }

        if names.is_empty() { None } else { Some(ClientError::NoAddress(names)) }
    }

    /// Returns whether a status of this round has shown that no replica has this id.
    pub fn is_unknown(&self, id: ReplicaId) -> bool {
        // Any status would have revealed a newer configuration, in which the id could exist.
        let is_up_to_date = !self.directory.is_outdated() && self.statuses().next().is_some();
        is_up_to_date && self.directory.contact_of(id).is_none()
    }

    /// Returns whether the caller should resolve all host names again, because a replica is silent.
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

    /// Returns which replicas may get the requests of the session.
    pub fn route(&self) -> Route {
        self.route
    }

    /// Sets which replicas may get the requests of the session.
    pub fn set_route(&mut self, route: Route) {
        self.route = route;
        // A first choice from before would take the next request off the new route.
        self.first_choice = self.first_choice.filter(|first| self.is_on_route(*first));
    }

    /// Returns whether each update is initially sent to a single replica. Checked updates (see
    /// `requests/checked_updates.rs`) require this, because one replica's check says nothing about the other
    /// copies.
    pub fn sends_one_copy(&self, setup: &ClientSetup) -> bool {
        setup.update_copies <= 1 || self.route != Route::Fastest
    }

    /// Returns whether the session's [`Route`] allows this replica.
    pub fn is_on_route(&self, replica: Contact) -> bool {
        let Some(id) = self.directory.id_of(replica) else { return false };
        match self.route {
            Route::Fastest => true,
            Route::Only(only) => id == only,
        }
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

    /// Returns the replica that counts as the fastest while it answers.
    pub fn preferred(&self) -> Option<Contact> {
        self.preferred
    }

    /// Makes a replica count as the fastest while it answers. An unknown id ends the preference.
    pub fn prefer(&mut self, replica: ReplicaId) {
        self.preferred = self.directory.contact_of(replica);
        self.is_preferred_watched = false;
    }

    /// Lets the response times alone decide again.
    pub fn end_preference(&mut self) {
        self.preferred = None;
    }

    /// Prefers the replica at which another session is subscribed, because this one sends its updates.
    pub fn prefer_watched(&mut self, replica: Contact) {
        self.preferred = Some(replica);
        self.is_preferred_watched = true;
    }

    /// Returns whether this is the replica of the last [`Replicas::prefer_watched`].
    pub fn is_watched(&self, replica: Contact) -> bool {
        self.is_preferred_watched && self.preferred == Some(replica)
    }

    /// Returns the replica that gets the next request, because it has applied all its dependencies.
    pub fn first_choice(&self) -> Option<Contact> {
        self.first_choice
    }

    /// Sets the replica that the next [`Replicas::select`] tries first, regardless of its cost.
    pub fn set_first_choice(&mut self, replica: Option<Contact>) {
        self.first_choice = replica;
    }

    /// Returns the replica from which the session has got its latest updates, or to which it has just moved.
    pub fn last_used(&self) -> Option<Contact> {
        self.first_choice.or(self.current)
    }

    /// Returns whether the session is pinned to a replica, prefers it, or has used it last.
    pub fn is_chosen(&self, replica: Contact) -> bool {
        [self.pinned_replica(), self.preferred, self.last_used()].contains(&Some(replica))
    }

    /// Returns whether a request must wait for a status, which shows the nearest replica.
    pub fn is_searching_nearest(&self) -> bool {
        self.is_searching && self.may_choose() && self.directory.in_use().count() > 1
    }

    /// Returns whether the session may use more than one replica.
    pub fn has_choice(&self) -> bool {
        self.route == Route::Fastest && self.directory.in_use().count() > 1
    }

    /// Returns whether the session chooses its replicas by their response times.
    pub fn may_choose(&self) -> bool {
        self.route == Route::Fastest && self.preferred.is_none()
    }

    /// Selects the replica for a message to this destination, but none of `excluded`. Uses up the
    /// [`Replicas::first_choice`].
    pub fn select(&mut self, to: Destination, excluded: &[Contact]) -> Option<Contact> {
        if let Some(first) = self.first_choice.take()
            && self.directory.is_in_use(first)
            && !excluded.contains(&first)
        {
            self.is_searching = false;
            return Some(first);
        }

        match (to, self.route) {
            (Destination::Replica(id), _) => self.select_by_id(id, excluded),
            (_, Route::Only(id)) => self.select_by_id(id, excluded),
            (_, Route::Fastest) => self.select_by_cost(to, excluded),
        }
    }

    /// Selects the replica with this id, unless it is unknown or one of `excluded`.
    fn select_by_id(&mut self, id: ReplicaId, excluded: &[Contact]) -> Option<Contact> {
        let Some(replica) = self.directory.contact_of(id) else {
            // The id may belong to a new member. Any status reveals whether there is a newer configuration.
            self.request_all_statuses();
            return None;
        };
        assert!(self.directory.is_in_use(replica), "a spare contact has no replica id");

        if excluded.contains(&replica) { None } else { Some(replica) }
    }

    /// Selects the fastest replica that can serve this destination, but none of `excluded`.
    fn select_by_cost(&self, to: Destination, excluded: &[Contact]) -> Option<Contact> {
        let needs_member = to == Destination::AnyMember;
        let candidates = || {
            self.directory
                .in_use()
                .filter(|replica| !excluded.contains(replica))
                .filter(|replica| !needs_member || self.directory.is_member(*replica))
        };

        let resolved = candidates().filter(|replica| self.address(*replica).is_some());
        if let Some(fastest) = self.fastest(resolved) {
            return Some(fastest);
        }

        // No candidate has an address yet, so the request has to wait for a lookup.
        self.fastest(candidates())
    }

    /// Returns the fastest of these replicas.
    pub fn fastest(&self, candidates: impl Iterator<Item = Contact>) -> Option<Contact> {
        candidates.min_by_key(|replica| (self.cost(*replica), self.tie_break_rank(*replica)))
    }

    /// Returns the rank of a replica in this client's order for breaking ties.
    fn tie_break_rank(&self, replica: Contact) -> u64 {
        let count = self.stats.len() as u64;
        (u64::from(replica.0) + count - self.rotation % count) % count
    }

    /// Returns the time that a request at this replica is expected to take.
    pub fn cost(&self, replica: Contact) -> Duration {
        let ReplicaStats { response_time, penalty, link, .. } = self.stats[replica.index()];
        if self.is_avoided(replica) {
            return penalty + AVOIDED_READ_REPLICA_COST;
        }
        if self.preferred == Some(replica) {
            return penalty;
        }

        // A probe passes the queue of updates, so it makes a busy replica look faster than it is.
        let time = response_time.unwrap_or(UNKNOWN_RESPONSE_TIME).max(link.delay);
        if self.current == Some(replica) {
            return penalty + time / STICKINESS;
        }
        penalty + time
    }

    /// Returns the updates that only a read replica has, and that no member can get.
    pub fn stranded(&self) -> Option<&Timestamp> {
        self.stranded.as_ref()
    }

    /// Makes the session avoid read replicas until a member can get these updates.
    pub fn set_stranded(&mut self, updates: Option<Timestamp>) {
        self.stranded = updates;
    }

    /// Returns whether a replica is a read replica that may have updates which no member can get.
    pub fn is_avoided(&self, replica: Contact) -> bool {
        self.stranded.is_some() && !self.directory.is_member(replica)
    }

    // ---- links ----

    /// Reads the transport's measurements of the connection to each address.
    pub fn measure_links(&mut self, link: impl Fn(SocketAddr) -> Option<Link>) {
        for (contact, stats) in (0..).map(Contact).zip(&mut self.stats) {
            stats.link = match self.directory.address(contact) {
                Some(address) => link(address).unwrap_or_default(),
                None => Link::default(),
            };
        }
    }

    /// Returns the connection to a replica as of the last [`Replicas::measure_links`].
    pub fn link(&self, replica: Contact) -> Link {
        self.stats[replica.index()].link
    }

    /// Returns whether a message that has had no reply for the time `waited` is only waiting for its turn at
    /// a busy replica. Its timeout then says nothing, and must cause no further message.
    ///
    /// A session that has a choice does not wait for a replica that may be dead. Nor does it wait for a slow
    /// disk if another member is much faster.
    pub fn is_queued_at(&self, replica: Contact, waited: Duration) -> bool {
        let link = self.link(replica);
        if !link.may_be_queued(waited) {
            return false;
        }

        // A pinned session has no other replica to turn to.
        if self.route != Route::Fastest {
            return true;
        }

        if link.is_stalled() {
            return false;
        }
        if link.has_slow_disk {
            let mut others = self.directory.members().filter(|member| *member != replica);
            let is_another_much_faster =
                others.any(|other| self.cost(other) * SLOW_DISK_LEFT_FROM < link.delay);
            return !is_another_much_faster;
        }
        true
    }

    /// Returns the round trip to the most distant member, from here or from another replica.
    pub fn longest_round_trip(&self) -> Duration {
        let mut longest = Duration::ZERO;
        for member in self.directory.members() {
            let stats = &self.stats[member.index()];
            longest = longest.max(stats.link.round_trip).max(stats.reported_round_trip);
        }
        longest
    }

    // ---- response times ----

    /// Records that a replica answered a request, with the response time if it is known.
    pub fn on_answer(&mut self, replica: Contact, after: Option<Duration>) {
        self.current = Some(replica);
        self.is_searching = false;
        self.needs_lookup = false;

        let stats = &mut self.stats[replica.index()];
        stats.overdue = None;
        match after {
            Some(after) => stats.measure(after),
            None => stats.penalty = Duration::ZERO,
        }
    }

    /// Records that another replica answered first. `after` is a lower bound for this replica's response
    /// time.
    pub fn on_slower_than(&mut self, replica: Contact, after: Duration) {
        // A sample would lift the penalty, although the replica has not answered.
        if self.is_penalised(replica) {
            return;
        }

        // A lower bound is news only if it exceeds the estimate.
        let stats = &mut self.stats[replica.index()];
        if stats.response_time.is_none_or(|time| time < after) {
            stats.measure(after);
        }
    }

    /// Records that another replica has answered a query with these dependencies, which this one got too.
    pub fn on_query_overtaken(&mut self, replica: Contact, prev: &Timestamp) {
        if self.is_penalised(replica) {
            self.stats[replica.index()].overdue = Some(prev.clone());
        }
    }

    /// Records that a replica timed out or refused a request, so that others are preferred.
    pub fn penalise(&mut self, replica: Contact) {
        let penalty = &mut self.stats[replica.index()].penalty;
        *penalty = (*penalty * 2).clamp(PENALTY_MIN, PENALTY_MAX);
    }

    /// Returns whether a replica still has a penalty, for example from a timeout or a refusal.
    pub fn is_penalised(&self, replica: Contact) -> bool {
        !self.stats[replica.index()].penalty.is_zero()
    }

    /// Penalises the silent replicas and clears the penalties of all others, whose requests timed out only
    /// because dependencies were missing.
    pub fn avoid_silent(&mut self, has_answered: impl Fn(Contact) -> bool) {
        for (contact, stats) in (0..).map(Contact).zip(&mut self.stats) {
            stats.penalty = if has_answered(contact) { Duration::ZERO } else { PENALTY_MIN };
            stats.overdue = None;
        }
    }

    /// Returns whether the member with this status has contact with a quorum.
    ///
    /// This turns false a little before the member starts to refuse ordered updates. The session can then
    /// switch to another member before it depends on many updates that no leader can get.
    pub fn has_quorum(&self, status: &Status) -> bool {
        let reaches_majority = 2 * status.lost.len() < self.directory.members().count();
        let gets_ordered_updates = !status.unreachable.contains(&ReplicaId::SEQUENCER);
        reaches_majority && gets_ordered_updates
    }

    /// Moves the session away from a replica that reaches no quorum, but only if a status shows another
    /// member with a quorum and all updates in `seen`. Returns whether there is one. If the client is
    /// partitioned together with the replica, it thus keeps using it.
    pub fn leave_isolated(&mut self, isolated: Contact, seen: &Timestamp) -> bool {
        let mut alternatives = Vec::new();
        for (replica, status) in self.statuses() {
            let is_other_member = replica != isolated && self.directory.is_member(replica);
            if is_other_member && self.has_quorum(status) && status.value_ts.covers(seen) {
                alternatives.push(replica);
            }
        }
        let Some(better) = self.fastest(alternatives.into_iter()) else { return false };

        // Exceed the better member's cost, which can still include a penalty from an earlier failure.
        self.stats[isolated.index()].penalty = self.cost(better) + PENALTY_MIN;
        // As the replica last used, it also gets the posted updates, whose sender has penalties of its own.
        self.first_choice = Some(better);
        true
    }

    /// Returns whether the response time of a replica is known.
    pub fn is_measured(&self, replica: Contact) -> bool {
        self.stats[replica.index()].response_time.is_some()
    }

    /// Returns the smoothed response time of the replica that has answered last, or zero if there is none.
    pub fn response_time(&self) -> Duration {
        let Some(current) = self.current else { return Duration::ZERO };
        self.stats[current.index()].response_time.unwrap_or_default()
    }

    // ---- status and probes ----

    /// Returns the status of a replica, if it has answered in this round.
    pub fn status(&self, replica: Contact) -> Option<&Status> {
        self.stats[replica.index()].status.as_deref()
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
        let (_, first_status) = self.statuses().next()?;
        let mut held_anywhere = first_status.replica_ts.clone();
        for (_, status) in self.statuses() {
            held_anywhere.merge(&status.replica_ts);
        }
        let answered =
            self.statuses().filter_map(|(replica, _)| self.directory.id_of(replica)).collect();

        let missing = missing_ranges(prev, &held_anywhere);
        if !missing.is_empty() {
            return Some(UnavailableDependencies {
                missing,
                answered,
                waiting_at: None,
                is_context: false,
            });
        }

        // Each update exists somewhere, but a single replica must have all of them. After writes on both
        // sides of a partition none does, so report the one that comes closest.
        let (closest, status) =
            self.statuses()
                .filter(|(replica, _)| self.is_on_route(*replica))
                .min_by_key(|(_, status)| missing_ranges(prev, &status.replica_ts).len())?;
        let missing = missing_ranges(prev, &status.replica_ts);
        if missing.is_empty() {
            return None;
        }

        let waiting_at = self.directory.id_of(closest);
        Some(UnavailableDependencies { missing, answered, waiting_at, is_context: false })
    }

    /// Returns whether a status with this round answers the latest requests.
    pub fn is_current_round(&self, round: u32) -> bool {
        round == self.status_round
    }

    /// Begins a round of status requests, in which replies to earlier ones do not count.
    pub fn forget_statuses(&mut self) {
        for stats in &mut self.stats {
            stats.status = None;
        }
        self.status_round = self.status_round.wrapping_add(1);
        self.hurries_gossip = false;
    }

    /// Makes each replica gossip as soon as it gets a status request of this round, so that one replica soon
    /// has the updates of all.
    pub fn hurry_gossip(&mut self) {
        self.hurries_gossip = true;
    }

    /// Asks a replica for its status, with the next [`Replicas::take_status_requests`].
    pub fn request_status(&mut self, replica: Contact) {
        // Discard an outstanding probe, because we could not tell which of the two requests a reply answers.
        self.stats[replica.index()].probed_at = None;
        self.status_requests.push(UnsentRequest { replica, round: self.status_round });
    }

    /// Returns whether the last status request to a replica has had no answer.
    pub fn awaits_status(&self, replica: Contact) -> bool {
        self.stats[replica.index()].asked.is_some()
    }

    /// Returns whether a status request of this round is waiting for its turn at a busy replica.
    pub fn is_status_queued(&self, now: Duration, replica: Contact) -> bool {
        let Some(request) = self.stats[replica.index()].asked else { return false };
        let waited = now.saturating_sub(request.sent_at);
        self.is_current_round(request.round) && self.is_queued_at(replica, waited)
    }

    /// Asks all replicas for their status. A session that is bound to a member asks only that member, because
    /// no other one can serve it.
    pub fn request_all_statuses(&mut self) {
        if let Some(member) = self.directory.relay() {
            self.request_status(member);
            return;
        }

        for replica in self.directory.in_use().collect::<Vec<_>>() {
            self.request_status(replica);
        }
    }

    /// Notes that an operation may be waiting for missing dependencies, which only new statuses can show.
    pub fn request_dependency_check(&mut self) {
        self.needs_dependency_check = true;
    }

    /// Returns whether [`Replicas::request_dependency_check`] was called since the last call.
    pub fn take_dependency_check_request(&mut self) -> bool {
        std::mem::take(&mut self.needs_dependency_check)
    }

    /// Returns the status requests to send now. Different clients ask different replicas first, so that
    /// equally near replicas share the clients. A busy replica is not asked twice.
    pub fn take_status_requests(&mut self, now: Duration) -> Vec<StatusRequest> {
        if std::mem::take(&mut self.needs_discovery) {
            self.discover_configuration(now);
        }

        let mut unsent = std::mem::take(&mut self.status_requests);
        unsent.sort_by_key(|request| self.tie_break_rank(request.replica));

        let mut requests = Vec::new();
        for UnsentRequest { replica, round } in unsent {
            let Some(to) = self.directory.address(replica) else { continue };
            if self.is_status_queued(now, replica) {
                continue;
            }

            let stats = &mut self.stats[replica.index()];
            stats.asked = Some(SentRequest { round, sent_at: now });
            stats.first_asked_at.get_or_insert(now);

            let is_relayed = self.directory.relay().is_some_and(|relay| relay != replica);
            let packet = if is_relayed {
                let Some(peer) = self.directory.id_of(replica) else { continue };
                Packet::Relay(Relay::FromClient { peer, round })
            } else {
                Packet::StatusRequest { round, hurries_gossip: self.hurries_gossip }
            };
            requests.push(StatusRequest { to, packet });
        }
        requests
    }

    /// Asks all known addresses for their status after a replica has gone silent, to discover a
    /// reconfiguration.
    fn discover_configuration(&mut self, now: Duration) {
        // The replies so far have confirmed the seeds, so nothing suggests that a member has left.
        if self.directory.is_confirmed() && self.directory.known_configuration().is_none() {
            return;
        }

        // There is nobody else to ask. If the session is bound to a member, all its requests would go through
        // that member.
        if self.directory.len() <= 1 || self.directory.relay().is_some() {
            return;
        }

        if now < self.next_discovery_at {
            return;
        }
        self.next_discovery_at = now + DISCOVERY_INTERVAL;

        for contact in self.directory.discovery_contacts().collect::<Vec<_>>() {
            let is_requested =
                self.status_requests.iter().any(|request| request.replica == contact);
            if !is_requested {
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
                self.stats[peer.index()].reported_round_trip = link.round_trip();
            }
        }

        // Once a member can get the stranded updates, reading them no longer keeps the session from writing.
        let is_member = self.directory.is_member(replica);
        if is_member && self.stranded.as_ref().is_some_and(|updates| !status.cannot_get(updates)) {
            self.stranded = None;
        }

        let stats = &mut self.stats[replica.index()];
        if stats.asked.is_some_and(|request| request.round == round) {
            stats.asked = None;
        }
        if stats.overdue.as_ref().is_some_and(|prev| status.value_ts.covers(prev)) {
            stats.overdue = None;
        }

        // A sample lifts the penalty. So take none from a replica that accepts no updates now, or that lags,
        // even if it responds quickly. Whether a slow one is worth leaving depends on the session's own
        // distance to the others.
        let is_ready = matches!(status.readiness(), Readiness::Ready | Readiness::Slow);
        let is_joining = is_member && !self.directory.takes_updates(replica);
        let is_usable = is_ready && !is_joining && stats.overdue.is_none();

        let sent_at = stats.take_sample_start();
        if is_usable
            && let Some(sent_at) = sent_at
            && let Some(arrived) = arrived
        {
            stats.measure(arrived.saturating_sub(sent_at));
        }

        // A reply to an earlier request can lack updates that were acknowledged since.
        if round == self.status_round {
            stats.status = Some(status);
        }
    }

    /// Returns when a session in use has to call [`Replicas::probe`], or `None` if it has no choice of
    /// replicas.
    pub fn probe_deadline(&self) -> Option<Duration> {
        if self.has_choice() { Some(self.probe_at) } else { None }
    }

    /// Asks the next few replicas for their status, to measure their response times.
    pub fn probe(&mut self, now: Duration) {
        let all: Vec<_> = self.directory.in_use().collect();
        self.probe_at = now + PROBE_INTERVAL;

        for _ in 0..CONCURRENT_PROBES_MAX.min(all.len()) {
            self.next_to_probe %= all.len();
            let replica = all[self.next_to_probe];
            self.next_to_probe += 1;

            // The current replica needs no probe, because its answers to requests are measured.
            if self.address(replica).is_some() && self.current != Some(replica) {
                self.request_status(replica);
                self.stats[replica.index()].probed_at = Some(now);
            }
        }
    }

    /// Returns whether a probe has had no reply yet.
    pub fn awaits_probe(&self) -> bool {
        self.directory.in_use().any(|replica| self.stats[replica.index()].probed_at.is_some())
    }
}

impl ReplicaStats {
    /// Returns when the request was sent that a status answers, if its response time can serve as a sample.
    /// That holds for a probe, and for the first status request to a replica that is not measured yet.
    fn take_sample_start(&mut self) -> Option<Duration> {
        let probed_at = self.probed_at.take();
        let first_asked_at = self.first_asked_at.take();

        if self.response_time.is_some() { probed_at } else { probed_at.or(first_asked_at) }
    }

    /// Adds a sample to the moving average with a weight of 1/8, as TCP does (RFC 6298), and lifts the
    /// penalty.
    fn measure(&mut self, sample: Duration) {
        if !self.penalty.is_zero() {
            self.penalty = Duration::ZERO;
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
    let mut missing = Vec::new();
    for (origin, to) in needed.entries() {
        let last_held = held.get(origin);
        if last_held < to {
            missing.push(MissingUpdates { origin, from: last_held + 1, to });
        }
    }
    missing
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
