//! Decides which replicas get a request, and when to repeat it.

use crate::{
    protocol::{Destination, Message, Refusal, ReplicaId, Sender, Service},
    session::{Attempts, COPIES_MAX, HEDGE_ONE_IN, HEDGES_AT_ONCE, Hedge, Route, Session},
    wire::{DATAGRAM_BYTES_MAX, Packet, Topic},
};
use std::time::Duration;

/// How often an active session measures the response times of other replicas. A session with a single
/// request does not measure.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of replicas that a session probes at once. The others follow in later rounds.
pub const PROBES_AT_ONCE: u16 = 8;

impl<S: Service> Session<S> {
    /// Sends a message to the destination that the protocol names, or to the fastest replica. `burst` lists
    /// the replicas that got this message already.
    pub(crate) fn send(
        &mut self,
        now: Duration,
        to: Destination,
        message: &Message<S>,
        burst: &mut Vec<ReplicaId>,
    ) {
        let (number, copies) = match message {
            Message::Update(update) => (update.id.serial.number, 1),
            Message::Query { id, .. } => (id.serial.number, self.setup.sending.query_copies),
            _ => return,
        };
        let Ok(datagrams) = self.request_codec().datagrams(self.me(), message) else { return };
        let first_look = now + self.setup.retry_after.min(self.setup.give_up_after / 2);
        let attempts = Attempts::new(datagrams, now, first_look);
        self.attempts.entry(number).or_insert(attempts);
        for _ in 0..copies.clamp(1, COPIES_MAX) {
            let first = self.first_choice.take().filter(|first| !burst.contains(first));
            let Some(replica) = first.or_else(|| self.choose(to, burst)) else { return };
            burst.push(replica);
            self.send_to(now, number, replica);
        }
    }

    fn choose(&self, to: Destination, but: &[ReplicaId]) -> Option<ReplicaId> {
        let membership = self.setup.codec.membership;
        let count = match to {
            Destination::AnyWritable => membership.writable,
            _ => membership.replicas,
        };
        let allowed = |replica: &ReplicaId| !but.contains(replica);
        match (to, self.route) {
            (Destination::Replica(replica), _) | (_, Route::Only(replica)) => {
                Some(replica).filter(allowed)
            }
            (_, Route::Fastest) => {
                let known = |r: &ReplicaId| self.setup.replicas[r.index()].is_some();
                let all = || (0..count).map(ReplicaId).filter(allowed);
                self.nearest.among(all().filter(known)).or_else(|| self.nearest.among(all()))
            }
        }
    }

    pub(crate) fn send_to(&mut self, now: Duration, number: u64, replica: ReplicaId) {
        let Some(address) = self.setup.replicas[replica.index()] else { return };
        let Some(attempts) = self.attempts.get_mut(&number) else { return };
        if !self.trust.is_verified() && attempts.asked.is_empty() {
            attempts.round.push(replica);
            return self.ask_for_secret();
        }
        attempts.asks(replica, address, now);
        for bytes in attempts.datagrams.iter().cloned() {
            if bytes.len() <= DATAGRAM_BYTES_MAX {
                self.outgoing.push((address, bytes));
            } else {
                // Without room, the request counts as lost, and its timer repeats it.
                self.transfers.send(now, Sender::Replica(replica), Topic::Request(number), bytes);
            }
        }
        self.continue_transfers(now);
    }

    /// Asks all replicas for their status, because each reply has the secret that verifies tokens.
    pub(crate) fn ask_for_secret(&mut self) {
        for replica in self.everyone() {
            self.ask_status(replica);
        }
    }

    /// Sends or refuses the requests that have waited for the secret, which `fastest` has sent.
    pub(crate) fn release_held(&mut self, now: Duration, fastest: ReplicaId) {
        let is_free = self.route == Route::Fastest
            && self.nearest.preferred.is_none()
            && self.setup.codec.membership.is_writable(fastest);
        let mut due = Vec::new();
        for (number, held) in self.attempts.iter_mut().filter(|(_, a)| a.asked.is_empty()) {
            held.reason = self.trust.is_refuted().then_some(Refusal::UnknownSession);
            if self.trust.is_verified() {
                let mut chosen = std::mem::take(&mut held.round);
                if is_free && !chosen.contains(&fastest) {
                    chosen.pop();
                    chosen.push(fastest);
                }
                due.extend(chosen.into_iter().map(|replica| (*number, replica)));
                self.timers.insert(*number, now + self.setup.retry_after);
            }
        }
        for (number, replica) in due {
            self.send_to(now, number, replica);
        }
    }

    /// Sends all requests in progress to a replica as well, because it has another address.
    pub(crate) fn repeat_to(&mut self, now: Duration, replica: ReplicaId) {
        let may_ask = self.route == Route::Fastest || self.route == Route::Only(replica);
        let numbers: Vec<_> = self.attempts.keys().copied().filter(|_| may_ask).collect();
        for number in numbers {
            if self.is_query(number) || self.setup.codec.membership.is_writable(replica) {
                self.send_to(now, number, replica);
            }
        }
    }

    /// Sets the time at which a request counts as late, after it was first sent to these replicas.
    pub(crate) fn plan_hedge(&mut self, now: Duration, number: u64, to: &[ReplicaId]) {
        self.hedges = (self.hedges + 1).min(HEDGES_AT_ONCE * HEDGE_ONE_IN);
        let wanted = match self.setup.sending.hedge {
            Hedge::Off => false,
            Hedge::Queries => self.is_query(number),
            Hedge::All => true,
        };
        let (&[replica], Route::Fastest, true) = (to, self.route, wanted) else { return };
        let late = self.nearest.late_after(replica).filter(|late| *late < self.setup.retry_after);
        if let (Some(late), Some(attempts)) = (late, self.attempts.get_mut(&number)) {
            attempts.hedge_at = Some(now + late);
        }
    }

    /// Sends a late request to one more replica. To the protocol, this is an early retry. The first replica
    /// can still answer.
    pub(crate) fn hedge(&mut self, now: Duration, number: u64) {
        let updates = !self.is_query(number);
        let Some(attempts) = self.attempts.get_mut(&number) else { return };
        attempts.hedge_at = None;
        let asked: Vec<_> = attempts.asked.keys().copied().collect();
        let to = if updates { Destination::AnyWritable } else { Destination::AnyReplica };
        let Some(left) = self.hedges.checked_sub(HEDGE_ONE_IN) else { return };
        if let (Route::Fastest, Some(replica)) = (self.route, self.choose(to, &asked)) {
            self.hedges = left;
            self.send_to(now, number, replica);
        }
    }

    /// Returns whether answers may have arrived since the last request ended. Their age is unknown, so they
    /// must be handled before the next request begins.
    pub(crate) fn may_have_mail(&self) -> bool {
        !self.trust.is_verified() || self.probes.asked.iter().any(Option::is_some)
    }

    /// Returns when to probe other replicas next.
    pub(crate) fn probe_at(&self) -> Option<Duration> {
        let wanted = self.route == Route::Fastest && self.setup.codec.membership.replicas > 1;
        let in_use = self.probes.requests > 1 && !self.state.in_flight.is_empty();
        (wanted && in_use).then_some(self.probes.at)
    }

    pub(crate) fn probe(&mut self, now: Duration) {
        let count = self.setup.codec.membership.replicas;
        self.probes.at = now + PROBE_INTERVAL;
        for _ in 0..PROBES_AT_ONCE.min(count) {
            let replica = ReplicaId(self.probes.next % count);
            self.probes.next = replica.0 + 1;
            let has_address = self.setup.replicas[replica.index()].is_some();
            if has_address && self.nearest.in_use() != Some(replica) {
                self.ask_status(replica);
                self.probes.asked[replica.index()] = Some(now);
            }
        }
    }

    /// Asks a replica for its status.
    pub(crate) fn ask_status(&mut self, of: ReplicaId) {
        self.trust.on_question();
        // The next answer cannot be matched to one request.
        self.probes.asked[of.index()] = None;
        let request = Packet::<S>::StatusRequest { round: self.status_round };
        let bytes = self.setup.codec.encode(self.me(), &request);
        if let (Some(address), Ok(bytes)) = (self.setup.replicas[of.index()], bytes) {
            self.outgoing.push((address, bytes));
        }
    }

    /// Updates the response time of the sender, and of the asked replicas that have not answered yet.
    pub(crate) fn note_answer(&mut self, now: Duration, number: u64, sender: Sender) {
        let Sender::Replica(replica) = sender else { return };
        let Some(attempts) = self.attempts.get(&number) else { return };
        if self.is_idle || attempts.abandoned {
            return; // It may have lain in the socket for long.
        }
        self.must_look_up = false;
        if attempts.is_long {
            return self.nearest.answered(replica, None);
        }
        for (asked, time) in &attempts.asked {
            let took = now.saturating_sub(time.last);
            if *asked != replica {
                self.nearest.slower(*asked, took);
                continue;
            }
            // The reply to a repeated request may belong to either copy (Karn's algorithm).
            let is_certain = time.times == 1 || !self.nearest.is_known(replica);
            self.nearest.answered(replica, is_certain.then_some(took));
        }
    }

    /// Marks all replicas that did not answer since the last timeout, so that others are preferred.
    pub(crate) fn penalise(&mut self, number: u64) {
        let Some(attempts) = self.attempts.get_mut(&number) else { return };
        self.must_look_up = true;
        for replica in std::mem::take(&mut attempts.round) {
            self.nearest.silent(replica);
        }
    }
}
