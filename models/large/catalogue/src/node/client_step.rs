//! Checks each step of a client's front end against an independent description of what it should do. A check
//! sees only one step: the states before and after it, the input and the effects.
//!
//! Properties that span several steps use the ghost state in `client.rs` instead.

use super::violation;
use crate::application::Application;
use chinwag_proto::{
    Destination, Effects, Event, Message, Refusal, Sender, Timer,
    causal::{
        Cancel, FrontEnd, FrontEndState, InFlight, ReplicaId, RequestId, Routing, Serial, Timestamp,
    },
    membership::Membership,
    node::Input,
    service::Request,
};

type State = FrontEndState<Application>;

/// One step of a front end.
pub struct ClientStep<'a> {
    /// The front end.
    pub node: &'a FrontEnd,
    /// The state before the step.
    pub before: &'a State,
    /// The input.
    pub input: &'a Input<Application>,
    /// The state after the step.
    pub after: &'a State,
    /// The effects.
    pub fx: &'a Effects<Application>,
}

impl ClientStep<'_> {
    /// Returns the properties that the step violates, as bits of [`violation`].
    pub fn check(&self) -> u64 {
        // The scripts never cancel a request, so try each possible cancellation on a clone of the state.
        // Report only the violations that cancelling can cause, and leave the others to a real step, because
        // a counterexample can show only real steps.
        let cancellation_bits = violation::REPORTED | violation::NEEDLESS_WAIT | violation::TIMERS;
        let queued = (0..self.after.outbox.len()).map(|index| Cancel::Queued { index });
        let sent = self.after.in_flight.keys().map(|&number| Cancel::InFlight { number });

        // Check the real step first, and then each cancellation.
        let periods = if self.follows_periods() { 0 } else { violation::SAME_REQUEST };
        let mut found = self.check_alone() | periods;

        for cancel in queued.chain(sent) {
            let input = &Input::Cancel(cancel);
            let mut after = self.after.clone();
            let mut fx = Effects::default();
            self.node.handle(&mut after, input.clone(), &mut fx);
            let step =
                ClientStep { node: self.node, before: self.after, input, after: &after, fx: &fx };
            found |= step.check_alone() & cancellation_bits;
        }
        found
    }

    /// Checks this step itself, without trying further inputs.
    fn check_alone(&self) -> u64 {
        let invariants = [
            (self.acknowledges_finished_requests(), violation::ACKNOWLEDGED),
            (self.requests_stay_the_same(), violation::SAME_REQUEST),
            (self.sends_due_requests(), violation::RETRIED),
            (self.reports_each_answer_once() && self.reports_the_content(), violation::REPORTED),
            (self.waits_only_for_replies(), violation::NEEDLESS_WAIT),
            (self.has_seen_its_replies(), violation::SESSION_TS),
            (self.after.in_flight.len() <= self.node.limits.in_flight, violation::LIMIT),
            (self.timers_run(), violation::TIMERS),
        ];

        invariants.iter().filter(|(holds, _)| !holds).fold(0, |found, (_, bit)| found | bit)
    }

    /// Checks how the client tracks the *period*, the counter that each update carries so that replicas can
    /// forget old identifiers. A refusal sets the period, a reply can only raise it, and a refused update can
    /// be sent again in the new period.
    ///
    /// Only the runtime calls `on_period` and `renew`, so this check calls them on a clone of the state.
    fn follows_periods(&self) -> bool {
        let Input::Message(_, Message::Refused { id, reason: Refusal::OutsideWindow { period } }) =
            *self.input
        else {
            return self.issued().all(|(_, sent)| sent.label == self.before.label);
        };

        let mut state = self.after.clone();
        self.node.on_period(&mut state, period + 1);
        self.node.on_period(&mut state, period);
        let moved = self.node.renew(&mut state, id.serial.number);
        self.node.on_refused(
            &mut state,
            id,
            Refusal::OutsideWindow { period },
            &mut Effects::default(),
        );

        state.label.period == period
            && matches!(moved, Some(Message::Update(update)) if update.period == period + 1)
    }

    /// Returns the requests that this step has sent for the first time, with their numbers.
    fn issued(&self) -> impl Iterator<Item = (u64, &InFlight<Application>)> {
        let is_new = |number: &u64| !self.before.in_flight.contains_key(number);
        self.after.in_flight.iter().map(|(n, sent)| (*n, sent)).filter(move |(n, _)| is_new(n))
    }

    fn serial(&self, number: u64) -> Serial {
        Serial { incarnation: self.node.incarnation, number }
    }

    fn is_own(&self, id: RequestId) -> bool {
        id.client == self.node.id && id.serial.incarnation == self.node.incarnation
    }

    /// An update acknowledges all requests before the oldest one in progress, and no others.
    fn acknowledges_finished_requests(&self) -> bool {
        let Some(oldest) = self.after.in_flight.keys().next() else { return true };
        self.issued().all(|(_, sent)| sent.acknowledged == self.serial(*oldest))
    }

    /// A request has a number that no earlier one had, and keeps its content until it is answered.
    fn requests_stay_the_same(&self) -> bool {
        let old = self.before;
        let new = self.after;
        let unchanged =
            |(n, sent): (&u64, &_)| new.in_flight.get(n).is_none_or(|same| same == sent);

        old.in_flight.iter().all(unchanged)
            && self.issued().all(|(n, _)| (old.next..new.next).contains(&n))
            && new.next >= old.next
            && self.fx.sends.iter().all(|(_, message)| self.matches_its_request(message))
    }

    /// Returns whether an outgoing update or query has the content of the request in flight with its number.
    fn matches_its_request(&self, message: &Message<Application>) -> bool {
        let find =
            |id: RequestId| self.after.in_flight.get(&id.serial.number).filter(|_| self.is_own(id));

        match message {
            Message::Update(update) => find(update.id).is_some_and(|sent| {
                let (Request::Update(op) | Request::Independent(op)) = &sent.request else {
                    return false;
                };
                (&update.prev, update.acknowledged, update.period, &update.op)
                    == (&sent.prev, sent.acknowledged, sent.label.period, op)
            }),
            Message::Query { id, prev, .. } => find(*id).is_some_and(|sent| {
                matches!(sent.request, Request::Query(())) && sent.prev == *prev
            }),
            _ => true,
        }
    }

    /// A new request goes to the configured number of replicas. After a timeout, or a refusal by a read
    /// replica, the client retries that request, starting at the next replica. It sends no other requests.
    fn sends_due_requests(&self) -> bool {
        let is_open = |number| self.before.in_flight.contains_key(&number);
        let (retried, copies) = match self.input {
            Input::Timer(Timer::Retry { number }) if is_open(*number) => {
                (Some(*number), self.node.copies)
            }
            Input::Message(_, Message::Refused { id, reason: Refusal::ReadOnly })
                if self.is_own(*id) && is_open(id.serial.number) =>
            {
                (Some(id.serial.number), 1)
            }
            _ => (None, 0),
        };
        let contact = match retried {
            Some(_) => next_member(self.node.membership, self.before.contact),
            None => self.before.contact,
        };

        let issued = self.issued();
        let issued =
            issued.map(|(n, sent)| (n, self.destinations(sent, contact, self.node.copies)));
        let retry =
            retried.map(|n| (n, self.destinations(&self.before.in_flight[&n], contact, copies)));
        let due = retry
            .into_iter()
            .chain(issued)
            .flat_map(|(n, to)| to.into_iter().map(move |to| (to, n)));

        let sent = self.fx.sends.iter().filter_map(|(to, message)| match message {
            Message::Update(update) => Some((*to, update.id.serial.number)),
            Message::Query { id, .. } => Some((*to, id.serial.number)),
            _ => None,
        });
        self.after.contact == contact && sent.eq(due)
    }

    /// Returns the expected destinations of a request: one for a query, and `copies` for an update.
    fn destinations(
        &self,
        sent: &InFlight<Application>,
        contact: ReplicaId,
        copies: u16,
    ) -> Vec<Destination> {
        let is_query = matches!(sent.request, Request::Query(()));
        let copies = if is_query { 1 } else { copies };

        let mut at = contact;
        let mut destination = || match (self.node.routing, is_query) {
            (Routing::Home(_), _) => {
                let destination = Destination::Replica(at);
                at = next_member(self.node.membership, at);
                destination
            }
            (Routing::Any, true) => Destination::AnyReplica,
            (Routing::Any, false) => Destination::AnyMember,
        };
        (0..copies).map(|_| destination()).collect()
    }

    /// The application learns exactly once of the reply that completes its request. A request ends only with
    /// such a reply or with a cancellation.
    fn reports_each_answer_once(&self) -> bool {
        let is_in_flight = |id: &RequestId| {
            self.is_own(*id) && self.before.in_flight.contains_key(&id.serial.number)
        };
        let answered = match self.input {
            Input::Message(_, Message::UpdateReply { id, .. } | Message::QueryReply { id, .. })
                if is_in_flight(id) =>
            {
                Some(*id)
            }
            _ => None,
        };

        let ended = self.before.in_flight.keys().filter(|n| !self.after.in_flight.contains_key(n));
        let told = self.fx.events.iter().filter_map(|event| match event {
            Event::Acknowledged { id, .. } | Event::Answered { id, .. } => Some(*id),
            Event::Told { .. }
            | Event::StateLost { .. }
            | Event::Panicked(_)
            | Event::QueryRefused { .. } => None,
        });
        let finished = match self.input {
            Input::Cancel(Cancel::InFlight { number }) => Some(*number),
            _ => answered.map(|id| id.serial.number),
        };

        told.eq(answered) && ended.copied().eq(finished)
    }

    /// The application receives each reply, and each message from another client, unchanged.
    fn reports_the_content(&self) -> bool {
        let Input::Message(_, message) = self.input else { return self.fx.events.is_empty() };
        let expected = match message.clone() {
            Message::UpdateReply { id, ts, decided } => Event::Acknowledged { id, ts, decided },
            Message::QueryReply { id, ts, answer } => Event::Answered { id, answer, ts },
            Message::Tell { body, .. } => return self.fx.events == [Event::Told { body }],
            _ => return self.fx.events.is_empty(),
        };
        self.fx.events.iter().all(|event| *event == expected)
    }

    /// Requests are sent in order. The head of the queue waits only if it depends on an outstanding reply, or
    /// if too many requests are in flight.
    fn waits_only_for_replies(&self) -> bool {
        let outbox = &self.after.outbox;
        let in_flight = &self.after.in_flight;
        let asked = match self.input {
            Input::Request(request) => Some(request),
            _ => None,
        };
        let mut queue: Vec<_> = self.before.outbox.iter().chain(asked).collect();
        if let Input::Cancel(Cancel::Queued { index }) = self.input {
            queue.remove(*index);
        }

        let told = self.fx.sends.iter().filter(|(_, sent)| matches!(sent, Message::Tell { .. }));
        let in_order = queue.ends_with(&outbox.iter().collect::<Vec<_>>())
            && queue.len() == outbox.len() + self.issued().count() + told.count();

        let is_full = in_flight.len() >= self.node.limits.in_flight;
        let must_wait = match outbox.front() {
            None => true,
            Some(Request::Independent(_)) => is_full,
            Some(_) => is_full || !in_flight.is_empty(),
        };

        let oldest = in_flight.keys().next();
        let in_turn = |(n, sent): (u64, &InFlight<_>)| {
            matches!(sent.request, Request::Independent(_)) || oldest == Some(&n)
        };
        in_order && must_wait && self.issued().all(in_turn)
    }

    /// The session's timestamp merges exactly the timestamps of its replies and of messages from other
    /// clients. Each new request carries it.
    fn has_seen_its_replies(&self) -> bool {
        let is_in_flight = |id: &RequestId| self.before.in_flight.contains_key(&id.serial.number);
        let mut seen: Timestamp = self.before.ts.clone();
        match self.input {
            // A late reply counts too, because another replica may have recorded the update under a further
            // timestamp.
            Input::Message(Sender::Replica(_), Message::UpdateReply { id, ts, .. })
                if self.is_own(*id) =>
            {
                seen.merge(ts);
            }
            Input::Message(Sender::Replica(_), Message::QueryReply { id, ts, .. })
                if self.is_own(*id) && is_in_flight(id) =>
            {
                seen.merge(ts);
            }
            Input::Message(Sender::FrontEnd(_), Message::Tell { ts, .. }) => seen.merge(ts),
            _ => {}
        }

        let told = self.fx.sends.iter().all(|(_, message)| match message {
            Message::Tell { ts, .. } => *ts == seen,
            _ => true,
        });
        self.after.ts == seen && told && self.issued().all(|(_, sent)| sent.prev == seen)
    }

    /// A retry timer runs for each request in progress, and for no other. The check assumes that this was
    /// true before the step, and that a timer stops when it fires.
    fn timers_run(&self) -> bool {
        let number = |timer: &Timer| match timer {
            Timer::Retry { number } => Some(*number),
            Timer::Gossip { .. } | Timer::Order => None,
        };
        let fired = match self.input {
            Input::Timer(timer) => number(timer),
            _ => None,
        };

        let still_running = self.before.in_flight.keys().copied().filter(|n| Some(*n) != fired);
        let mut running: std::collections::BTreeSet<_> =
            still_running.chain(self.fx.start_timers.iter().filter_map(number)).collect();
        let stopped: Vec<_> = self.fx.cancel_timers.iter().filter_map(number).collect();
        running.retain(|n| !stopped.contains(n));

        running.iter().eq(self.after.in_flight.keys())
    }
}

/// Returns the member after `at`, wrapping around after the last one.
fn next_member(membership: Membership, at: ReplicaId) -> ReplicaId {
    let after = membership.members().find(|member| *member > at);
    after.or_else(|| membership.members().next()).unwrap_or(at)
}
