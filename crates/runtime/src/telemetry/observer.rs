//! Turns the events of a host into log lines and metrics. The log contains no keys and values.

use crate::telemetry::{
    Metrics, WARN_INTERVAL, Warnings,
    live::{self, DescribeValue, GossipCounts, Live},
    pages::INVALID_KEYS,
};
use crate::tls::KeyFile;
use chinwag_node::{
    protocol::{Change, ConsensusMessage, Event, Message, ReplicaState},
    replica::{DropReason, Observer, recorded_by},
    storage::SavedState,
    transport::Clock,
    wire::{Conflict, Divergence, LinkError, LostPeer, Names, PeerLink, Readiness},
};
use chinwag_proto::{
    Destination, Sender,
    causal::{ReplicaId, RequestId},
    membership::{MemberName, Membership},
};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};
use tracing::{debug, error, info, trace, warn};

/// How often metrics are sampled from the state.
pub const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// The time without a commit after which a replica counts as hanging. Even an idle replica commits every
/// [`STOP_POLL`](crate::net::STOP_POLL).
pub const HEALTHY_WITHIN: Duration = Duration::from_secs(10);

/// How often the warning about an unreachable peer is repeated.
pub const REMIND_INTERVAL: Duration = Duration::from_secs(600);

/// The readiness of a replica, for other threads, and a snapshot for the live view.
#[derive(Debug, Default)]
pub struct Health {
    /// An index into [`Readiness::ALL`].
    readiness: AtomicUsize,
    /// The time of the last commit, in milliseconds; zero before the first commit.
    committed_at: AtomicU64,
    lost: Mutex<Vec<LostPeer>>,
    pub(crate) live: Live,
    /// The mistake that the HTTP API has found in its credentials at the last reload.
    api_problem: Mutex<Option<&'static str>>,
    /// The key ring of the replica, if it has one.
    pub(crate) keys: OnceLock<KeyFile>,
}

impl Health {
    /// Returns the readiness of the replica at its last commit.
    pub fn readiness(&self) -> Readiness {
        Readiness::ALL[self.readiness.load(Relaxed)]
    }

    /// Returns why the server is not ready, if its replica cannot know the reason by itself.
    ///
    /// Add each such reason here. `/readyz` fails with this text, and the replica's status carries it to
    /// `chinwag doctor`.
    pub(crate) fn server_problem(&self) -> Option<&'static str> {
        let api_problem = *self.api_problem.lock().unwrap_or_else(PoisonError::into_inner);
        let has_invalid_keys = self.keys.get().is_some_and(KeyFile::is_invalid);
        api_problem.or(has_invalid_keys.then_some(INVALID_KEYS))
    }

    #[cfg(feature = "http")]
    pub(crate) fn set_api_problem(&self, problem: Option<&'static str>) {
        *self.api_problem.lock().unwrap_or_else(PoisonError::into_inner) = problem;
    }

    /// Returns the unreachable peers. They do not keep the replica from serving.
    pub fn lost_peers(&self) -> Vec<LostPeer> {
        self.lost.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_lost(&self, peers: &[LostPeer]) {
        peers.clone_into(&mut self.lost.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Returns whether the replica has committed within [`HEALTHY_WITHIN`].
    pub fn is_alive(&self, now: Duration) -> bool {
        let at = self.committed_at.load(Relaxed);
        at > 0 && now.saturating_sub(Duration::from_millis(at)) < HEALTHY_WITHIN
    }

    fn committed(&self, now: Duration, readiness: Readiness) {
        let index = Readiness::ALL.iter().position(|each| *each == readiness);
        self.readiness.store(index.expect("it is one of all"), Relaxed);
        let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        self.committed_at.store(now_ms.max(1), Relaxed);
    }
}

/// Returns what a replica calls itself in its log. While it joins, it has the ID of a read replica, but that
/// name would mislead the operator.
pub(crate) fn log_name(name: MemberName, is_joining: bool) -> String {
    if is_joining { "new replica".into() } else { name.to_string() }
}

/// An observer that writes the log, and updates the metrics and the [`Health`] of a replica.
#[derive(Debug)]
pub struct Telemetry<C> {
    me: ReplicaId,
    is_joining: bool,
    membership: Membership,
    names: Names,
    clock: C,
    metrics: Metrics,
    health: Arc<Health>,
    warnings: Warnings,
    /// For each unreachable peer, the error and the time of the last warning about it.
    lost: BTreeMap<ReplicaId, (LinkError, Duration)>,
    /// For each peer, whether its value differed in the last audit, and the time of that audit. Before the
    /// first audit, the time is when the peer became known.
    audits: BTreeMap<ReplicaId, (bool, Duration)>,
    readiness: Option<Readiness>,
    /// The time at which each query was blocked. The host can drop a query without reporting it here.
    blocked_since: BTreeMap<RequestId, Duration>,
    /// When the next sample of the state is due.
    sample_at: Duration,
    gossip: BTreeMap<ReplicaId, GossipCounts>,
    /// Called with a status line whenever the readiness changes.
    on_status: Option<fn(&str)>,
    describe_value: Option<DescribeValue>,
    stop: Arc<AtomicBool>,
}

impl<C: Clock> Telemetry<C> {
    /// Sets a callback that receives a status line whenever the readiness of the replica changes.
    pub fn set_on_status(&mut self, on_status: Option<fn(&str)>) {
        self.on_status = on_status;
    }

    /// Sets the function with which the live view shows the value. Without one, it shows no data.
    pub(crate) fn set_describe_value(&mut self, describe_value: Option<DescribeValue>) {
        self.describe_value = describe_value;
    }

    /// Shares the stop flag of the replica, so that a planned shutdown is not logged as a warning.
    pub(crate) fn set_stop_flag(&mut self, stop: Arc<AtomicBool>) {
        self.stop = stop;
    }

    /// Sets whether the replica only follows the members until they admit it.
    pub(crate) fn set_joining(&mut self, is_joining: bool) {
        self.is_joining = is_joining;
    }

    /// Creates the observer for the replica `me`.
    pub fn new(me: ReplicaId, clock: C, metrics: Metrics, health: Arc<Health>) -> Self {
        Self {
            on_status: None,
            describe_value: None,
            me,
            is_joining: false,
            membership: Membership::new(0),
            names: Names::default(),
            lost: BTreeMap::new(),
            audits: BTreeMap::new(),
            clock,
            metrics,
            health,
            warnings: Warnings::default(),
            readiness: None,
            blocked_since: BTreeMap::new(),
            sample_at: Duration::ZERO,
            gossip: BTreeMap::new(),
            stop: Arc::default(),
        }
    }

    fn name(&self) -> String {
        log_name(self.names.get(self.me), self.is_joining)
    }

    fn report_readiness(&mut self, readiness: Readiness) {
        let me = self.name();
        match readiness {
            Readiness::ReadOnly if self.stop.load(Relaxed) => {
                info!("{me}: hands its updates over before it stops")
            }
            Readiness::Diverged
            | Readiness::Full
            | Readiness::Behind
            | Readiness::ReadOnly
            | Readiness::Slow => {
                warn!("{me}: {readiness}")
            }
            Readiness::Recovering | Readiness::CatchingUp | Readiness::Ready => {
                info!("{me}: {readiness}")
            }
        }

        self.readiness = Some(readiness);
        if let Some(on_status) = self.on_status {
            on_status(&format!("{me}: {readiness}"));
        }
    }

    /// Logs a change of the consensus state, except for the ticks of an idle leader.
    fn log_consensus(&self, change: &Change) {
        if let Change::JoinView { view } = change {
            debug!(leader = %self.names.get(view.leader), "promised to follow a new leader");
        } else if let Change::Accept { proposal } = change {
            let leader = self.names.get(proposal.ballot.view.leader);
            let ids = proposal.records.iter().map(|record| record.update.id);
            for id in ids.filter(|id| !id.client.is_reserved()) {
                debug!(%id, %leader, "proposal accepted");
            }
        }
    }

    fn sample(&mut self, now: Duration, state: &ReplicaState) {
        self.sample_at = now + SAMPLE_INTERVAL;

        self.blocked_since.retain(|id, _| state.causal.waiting.contains_key(id));
        let oldest = self
            .blocked_since
            .values()
            .min()
            .map_or(Duration::ZERO, |since| now.saturating_sub(*since));
        self.metrics.oldest_blocked.set(oldest.as_secs_f64());

        self.metrics.sample(&self.names, self.me, self.membership, state);
        for (peer, (differs, at)) in &self.audits {
            self.metrics.set_audit_result(self.names.get(*peer), *differs, now.saturating_sub(*at));
        }

        let live = &self.health.live;
        live.publish(now, || {
            let mut view = live::live_view(
                self.me,
                self.membership,
                state,
                &self.gossip,
                &self.blocked_since,
                now,
            );
            if let Some(describe) = self.describe_value {
                view["value_text"] = describe(state.durable.value()).into();
            }
            view
        });
    }
}

impl<C: Clock + Send + 'static> Observer for Telemetry<C> {
    fn recovered(&mut self, saved: &SavedState) {
        let torn = saved.torn_bytes;
        self.metrics.torn_bytes.inc_by(torn);
        if torn > 0 {
            warn!("this replica has dropped a batch of {torn} bytes that was only partly written");
        }
    }

    fn started(&mut self, membership: Membership, names: Names) {
        let old_names = std::mem::replace(&mut self.names, names);
        let is_gone = |peer: &ReplicaId| {
            !membership.is_member(*peer) || old_names.get(*peer) != names.get(*peer)
        };
        for gone in self.membership.members().filter(is_gone) {
            self.metrics.remove_peer(old_names.get(gone));
            self.lost.remove(&gone);
            self.gossip.remove(&gone);
            self.audits.remove(&gone);
        }

        for peer in
            membership.members().filter(|peer| *peer != self.me && membership.is_member(self.me))
        {
            self.audits.entry(peer).or_insert((false, self.clock.now()));
        }

        self.membership = membership;
        self.metrics.set_silent_peers(&self.names, self.me, membership, &[]);
    }

    fn claimed_lead(&mut self) {
        info!(
            "{}: takes the lead, because that makes the ordered updates of its site faster",
            self.name()
        );
    }

    fn audited(&mut self, peers: &[ReplicaId], divergence: Option<&Divergence>) {
        let me = self.name();
        match divergence {
            Some(divergence) => error!("{me}: {}", divergence.explain(&self.names)),
            None if self.audits.values().any(|(differs, _)| *differs) => {
                info!("{me}: the values are equal again");
            }
            None => debug!("{me}: has the same value as {}", self.names.list(peers)),
        }

        for peer in peers {
            let differs = divergence.is_some_and(|found| found.peers.contains(peer));
            self.audits.insert(*peer, (differs, self.clock.now()));
        }
        self.sample_at = Duration::ZERO;
    }

    fn links_measured(&mut self, links: &[PeerLink], leader_changes: u64) {
        self.metrics.set_links(&self.names, links, leader_changes);
    }

    fn peers_lost(&mut self, peers: &[LostPeer]) {
        let me = self.name();
        let now = self.clock.now();
        self.metrics.set_silent_peers(&self.names, self.me, self.membership, peers);
        self.health.set_lost(peers);

        for lost in peers {
            let reported = self.lost.get(&lost.peer);
            let is_warning_due = |(link_error, at): &(_, Duration)| {
                (*link_error != lost.link_error && now >= *at + WARN_INTERVAL)
                    || now >= *at + REMIND_INTERVAL
            };
            if reported.is_none_or(is_warning_due) {
                warn!("{me}: {lost}");
                self.lost.insert(lost.peer, (lost.link_error, now));
            }
        }

        self.lost.retain(|peer, _| {
            let is_lost = peers.iter().any(|lost| lost.peer == *peer);
            if !is_lost && self.me == ReplicaId::READ_REPLICA {
                info!("{me}: a member answers again");
            } else if !is_lost {
                info!("{me}: {} answers again", self.names.get(*peer));
            }
            is_lost
        });
    }

    fn received(&mut self, from: Sender, message: &Message) {
        if let (Sender::Replica(peer), Message::Gossip { .. }) = (from, message) {
            let exchange = self.gossip.entry(peer).or_default();
            exchange.received += 1;
            exchange.heard_at = Some(self.clock.now());
        }
    }

    fn packet_received(&mut self, kind: &'static str, bytes: usize) {
        self.metrics.received.add(kind, 1);
        self.metrics.received_bytes.add(kind, bytes as u64);
        trace!(kind, bytes, "packet received");
    }

    fn packet_sent(&mut self, kind: &'static str, bytes: usize) {
        self.metrics.sent.add(kind, 1);
        self.metrics.sent_bytes.add(kind, bytes as u64);
        trace!(kind, bytes, "packet sent");
    }

    fn dropped(&mut self, cause: DropReason) {
        let me = self.name();
        let reason = cause.reason();
        self.metrics.dropped.add(reason, 1);

        // These drops need no warning here. `conflict` logs the peer and the remedy, and the socket loop logs
        // system errors. Early messages are normal at each start, and their senders retry. So is a name that
        // is not resolved yet; if it stays so, the peer is reported as unreachable.
        if let DropReason::Conflict(_)
        | DropReason::Unconfirmed
        | DropReason::NotReceived
        | DropReason::NoAddress
        | DropReason::Starting = cause
        {
            return;
        }
        if let Some(count) = self.warnings.count(reason, self.clock.now()) {
            warn!(count, reason, "{me}: dropped {count}: {reason}");
        }
    }

    fn conflict(&mut self, peer: ReplicaId, at: SocketAddr, conflict: Conflict) {
        if let Some(count) = self.warnings.count(conflict.reason(), self.clock.now()) {
            warn!(count, %at, "{}: {}", self.name(), conflict.explain(self.names.get(peer)));
        }
    }

    fn journalled(&mut self, changes: &[Change], bytes: usize) {
        changes.iter().for_each(|change| self.log_consensus(change));

        let records = changes.iter().map(|change| match change {
            Change::Log { records, .. } => records.len(),
            Change::Discard { .. }
            | Change::Trim { .. }
            | Change::JoinView { .. }
            | Change::Accept { .. }
            | Change::RaiseBarrier { .. }
            | Change::PassGap { .. }
            | Change::EnterEpoch { .. }
            | Change::Leave { .. } => 0,
        });
        let records: usize = records.sum();

        self.metrics.updates.inc_by(recorded_by(self.me, changes));
        self.metrics.batch_records.observe(records as f64);
        self.metrics.batch_bytes.observe(bytes as f64);
    }

    fn checkpointed(&mut self, bytes: usize) {
        self.metrics.checkpoint_bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
        debug!(bytes, "checkpoint written");
    }

    fn query_blocked(&mut self, id: RequestId) {
        let now = self.clock.now();
        // A retried query keeps the arrival time of its first attempt.
        self.blocked_since.entry(id).or_insert_with(|| {
            self.metrics.blocked_queries.inc();
            now
        });
    }

    fn sent(&mut self, to: Destination, message: &Message, _datagrams: usize) {
        if let (Destination::Replica(peer), Message::Gossip { .. }) = (to, message) {
            self.gossip.entry(peer).or_default().sent += 1;
        }

        if let (Destination::Replica(peer), Message::Consensus(ConsensusMessage::Forward(update))) =
            (to, message)
        {
            debug!(id = %update.id, leader = %self.names.get(peer), "update forwarded");
        }

        if let Message::QueryReply { id, .. } = message {
            self.metrics.queries.inc();
            if let Some(since) = self.blocked_since.remove(id) {
                let held = self.clock.now().saturating_sub(since);
                self.metrics.blocked_for.observe(held.as_secs_f64());
            }
        }
    }

    fn committed(&mut self, state: &ReplicaState, readiness: Readiness) {
        let now = self.clock.now();
        self.health.committed(now, readiness);

        let changed = self.readiness != Some(readiness);
        if changed {
            self.metrics.set_readiness(readiness);
            self.report_readiness(readiness);
        }
        if changed || now >= self.sample_at {
            self.sample(now, state);
        }
    }

    fn event(&mut self, event: &Event) {
        let me = self.name();
        match event {
            Event::StateLost { known, remembered } => {
                error!(known, remembered, "{me}: peers report that this replica has lost updates");
            }
            Event::Panicked(panic) => {
                self.metrics.panics.inc();
                // The log omits the operation, because it can contain secrets.
                if let Some(count) = self.warnings.count("panic", self.clock.now()) {
                    let method = &panic.method;
                    error!(
                        count,
                        "{me}: the service panicked in `{method}`. `chinwag doctor` shows the input"
                    );
                }
            }
            Event::Acknowledged { .. }
            | Event::Answered { .. }
            | Event::Told { .. }
            | Event::QueryRefused { .. } => {}
        }
    }
}
