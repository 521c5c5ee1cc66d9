//! A session with its transport and clock. The blocking and the asynchronous client differ only in how they
//! wait, so everything else is here.

use super::background::{BackgroundSender, Barrier, POSTED_MAX};
use crate::{
    net::{Found, Lookups, Process},
    settings::MembersFile,
};
use chinwag_node::{
    config::Config,
    protocol::{ErasedAnswer, ErasedOp, ErasedQuery, ErasedService, ServiceTable},
    session::{
        Acknowledged, ClientError, ClientSetup, Completion, KnownReplica, Operation, OperationId,
        Output, Route, Session, Transmit,
    },
    transport::{Clock, Transport},
    wire::{Notification, SessionError, SessionToken, Since, Status, SubscribeError, description},
};
use chinwag_proto::{Order, Refusal, ReplicaId, RequestId, Service, Timestamp};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Maximum number of messages to handle in a row, so that a flood cannot delay a request.
const DRAINED_MAX: usize = 64;

/// A caller waits at least this long, because a client with a timeout of zero would not read its socket.
const WAIT_MIN: Duration = Duration::from_millis(1);

pub(super) type OperationResult = Result<Output, ClientError>;

/// A blocking client over any transport and clock, for tools and tests. [`Client`](super::Client) documents
/// its requests.
pub struct Connection<T, C> {
    pub(super) session: Session,
    pub(super) transport: T,
    pub(super) clock: C,
    lookups: Lookups,
    process: Process,
    /// The results that their callers have not taken yet.
    results: BTreeMap<OperationId, OperationResult>,
    /// The configuration from which the first `post` starts the background sender.
    config: Option<Box<Config>>,
    background: Option<BackgroundSender>,
    /// The number of calls of [`Connection::value_reports`].
    pub(super) report_rounds: u32,
    pub(super) members_file: Option<MembersFile>,
    /// The operations in progress that end early if all replicas refuse the key.
    refusable: BTreeSet<OperationId>,
}

impl<T: Transport, C: Clock> Connection<T, C> {
    /// Returns the service whose requests the client sends.
    pub fn service(&self) -> &'static ServiceTable {
        self.session.setup().codec.service
    }

    /// Creates a client whose session has seen no updates.
    pub fn new(setup: ClientSetup, transport: T, clock: C) -> Self {
        let seen = setup.codec.membership.zero();
        Self::of(Session::new(setup, seen), transport, clock)
    }

    pub(super) fn of(session: Session, transport: T, clock: C) -> Self {
        Self {
            session,
            transport,
            clock,
            lookups: Lookups::none(),
            process: Process::current(),
            results: BTreeMap::new(),
            config: None,
            background: None,
            report_rounds: 0,
            members_file: None,
            refusable: BTreeSet::new(),
        }
    }

    /// Looks names up again while a replica does not answer. `found` are the results so far.
    pub(super) fn continue_lookups(&mut self, lookups: Lookups, found: Vec<Found>) {
        self.lookups = lookups;
        for Found { number, name, address } in found {
            self.session.handle_lookup(self.clock.now(), number, name, address);
        }
    }

    /// Lets `post` open a further session with the cluster with this configuration.
    pub(super) fn allow_background(&mut self, config: Config) {
        self.config = Some(Box::new(config));
    }

    // ---- settings and tokens ----

    /// Selects the replicas for all further requests.
    pub fn set_route(&mut self, route: Route) {
        self.session.set_route(route);
        if let Some(background) = &self.background {
            background.set_route(route);
        }
    }

    /// Sets the total time after which the client gives up a request.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.session.set_timeout(timeout);
        if let Some(background) = &mut self.background {
            background.set_timeout(timeout);
        }
    }

    /// See [`Session::prefer`].
    pub fn prefer(&mut self, replica: ReplicaId) {
        self.session.prefer(replica);
    }

    /// See [`Session::share`], which a client from `connect` has called.
    pub fn share(&mut self) {
        self.session.share();
    }

    /// See [`Session::build_on_latest`]. A client from `connect` begins with `true`.
    pub fn build_on_latest(&mut self, builds_on_latest: bool) {
        self.session.build_on_latest(builds_on_latest);
    }

    /// Returns the timestamp of all updates that the session has seen.
    pub fn seen(&self) -> &Timestamp {
        self.session.seen()
    }

    /// Returns a token of all updates that the session has seen.
    pub fn token(&self) -> SessionToken {
        self.session.token()
    }

    /// See [`Session::merge_token`].
    pub fn merge_token(&mut self, token: &SessionToken) -> Result<(), SessionError> {
        self.session.merge_token(token)
    }

    /// Checks that the replies so far have confirmed all tokens of this session. Sends nothing.
    pub fn check_tokens(&self) -> Result<(), SessionError> {
        self.session.check_tokens()
    }

    /// Replaces the subscription of this client.
    pub fn subscribe(&mut self, query: &ErasedQuery, since: Since) -> Result<(), SubscribeError> {
        self.session.subscribe(query, since)
    }

    // ---- blocking requests ----

    /// Sends an update, and waits until a replica has stored it.
    pub fn update(&mut self, op: ErasedOp) -> Result<Acknowledged<ErasedOp>, ClientError> {
        self.wait_for_posted(0).map_err(ClientError::for_later_request)?;
        self.call(Operation::Update(op)).map(acknowledgement)
    }

    /// Sends a query, and waits for the answer.
    pub fn query(&mut self, query: ErasedQuery) -> Result<ErasedAnswer, ClientError> {
        self.query_with_ts(query).map(|(answer, _)| answer)
    }

    /// Returns an answer with its timestamp. A late reply can have made the session see more.
    pub fn query_with_ts(
        &mut self,
        query: ErasedQuery,
    ) -> Result<(ErasedAnswer, Timestamp), ClientError> {
        self.wait_for_posted(0).map_err(ClientError::for_later_request)?;
        self.call(Operation::Query(query)).map(answer)
    }

    /// Queues an update for the background sender, if the update and the transport allow it.
    pub fn post(&mut self, op: ErasedOp) -> Result<RequestId, ClientError> {
        self.wait_for_posted(POSTED_MAX - 1).map_err(ClientError::for_later_request)?;
        self.call(Operation::Flush).map_err(ClientError::for_later_request)?;
        if let Some(catch_up) = self.prepare_post(&op)? {
            self.call(catch_up)?;
        }
        self.try_post(op).or_else(|op| self.update(op).map(|done| done.id))
    }

    /// Waits until a replica has stored every update that is still in progress.
    pub fn flush(&mut self) -> Result<(), ClientError> {
        self.wait_for_posted(0)?;
        self.call(Operation::Flush).map(drop)
    }

    /// Makes the session see all updates that the reachable replicas hold now.
    pub fn catch_up(&mut self) -> Result<(), ClientError> {
        self.call(Operation::CatchUp(None)).map(drop)
    }

    /// Makes the session see the updates of the nearest replica that can serve a request of this order, or
    /// with `None` a query. The first update then asks no further replica.
    pub fn catch_up_nearest(&mut self, order: Option<Order>) -> Result<(), ClientError> {
        self.call(Operation::CatchUpNearest(order))?;
        self.build_on_latest(false);
        Ok(())
    }

    /// Catches up, and also makes the session see every ordered update that was acknowledged before.
    pub fn synchronize(&mut self) -> Result<(), ClientError> {
        self.wait_for_posted(0).map_err(ClientError::for_later_request)?;
        self.call(Operation::Synchronize).map(drop)
    }

    /// Waits for the next notification. Returns `None` after `at_most`, and without a subscription.
    pub fn next_notification(
        &mut self,
        at_most: Duration,
    ) -> Result<Option<Notification>, ClientError> {
        let end = self.clock.now().saturating_add(at_most.max(WAIT_MIN));
        let id = self.submit(Operation::AwaitNotification)?;
        self.wait_until(id, end).unwrap_or_else(|| self.cancel(id))?;
        Ok(self.session.take_notification())
    }

    /// Returns the notifications as an iterator that waits for each.
    pub fn notifications(&mut self) -> impl Iterator<Item = Result<Notification, ClientError>> {
        std::iter::from_fn(|| self.next_notification(Duration::MAX).transpose())
    }

    /// Returns the status of one replica, or `None` if it does not answer in time.
    pub fn status(&mut self, replica: ReplicaId, wait: Duration) -> Option<Status> {
        let result = self.call(Operation::Status { replicas: vec![replica], wait });
        self.statuses_of(result).into_iter().nth(replica.index())?
    }

    /// Returns the wire version of a replica that has refused this client because it has another one.
    pub fn other_wire_version(&self, replica: ReplicaId) -> Option<u8> {
        self.transport.other_wire_version(self.session.address_of(replica)?)
    }

    /// Returns the members and the readers, as far as the replies so far have shown them.
    pub fn known_replicas(&self) -> Vec<KnownReplica> {
        self.session.known_replicas()
    }

    /// Returns the status of each replica by its number, or `None` for those that do not answer in time.
    pub fn statuses(&mut self, wait: Duration) -> Vec<Option<Status>> {
        let result = self.call(Operation::StatusOfAll { wait });
        self.statuses_of(result)
    }

    fn call(&mut self, operation: Operation) -> OperationResult {
        let id = self.submit(operation)?;
        self.wait_until(id, Duration::MAX).expect("the clock never reaches this time")
    }

    /// Drives the session until the operation ends. Returns `None` at `end`, while the operation continues.
    pub(super) fn wait_until(&mut self, id: OperationId, end: Duration) -> Option<OperationResult> {
        loop {
            if let Some(result) = self.take_result(id) {
                return Some(result);
            }
            let now = self.clock.now();
            if self.handle_timeouts(now) {
                continue;
            }
            self.receive(self.next_deadline(now).min(end).saturating_sub(now));
            if self.clock.now() >= end {
                return self.take_result(id);
            }
        }
    }

    fn wait_for_posted(&mut self, open_max: usize) -> Result<(), ClientError> {
        let Some(barrier) = self.posted_barrier(open_max)? else { return Ok(()) };
        barrier.wait();
        barrier.finish(&mut self.session)
    }

    // ---- steps that never wait, for both clients ----

    pub(super) fn submit(&mut self, operation: Operation) -> Result<OperationId, ClientError> {
        self.submit_made_at(self.clock.time_ms(), operation)
    }

    /// Submits an operation that the program has asked for at this time of day.
    pub(super) fn submit_made_at(
        &mut self,
        time_ms: u64,
        operation: Operation,
    ) -> Result<OperationId, ClientError> {
        self.check_process()?;
        // A status that has waited in the inbox can be from a cluster that was deleted since.
        let reads_statuses = matches!(
            operation,
            Operation::CatchUp(_) | Operation::CatchUpNearest(_) | Operation::Synchronize
        );
        if reads_statuses || self.session.expects_messages() {
            self.drain_inbox();
        }
        self.session.set_time(time_ms);
        let is_refusable =
            reads_statuses || matches!(operation, Operation::Update(_) | Operation::Query(_));
        let id = self.session.submit(self.clock.now(), operation)?;
        if is_refusable {
            self.refusable.insert(id);
        }
        self.take_output();
        Ok(id)
    }

    /// Ends an operation, and returns its result.
    pub(super) fn cancel(&mut self, id: OperationId) -> OperationResult {
        self.session.cancel(self.clock.now(), id);
        self.take_output();
        self.take_result(id).expect("a cancelled operation has ended")
    }

    pub(super) fn take_result(&mut self, id: OperationId) -> Option<OperationResult> {
        self.results.remove(&id)
    }

    /// Handles the finished lookups and the due timers. Returns whether there were any.
    pub(super) fn handle_timeouts(&mut self, now: Duration) -> bool {
        if let Some(names) = self.session.take_names() {
            self.lookups.set_learnt(names);
        }
        if self.session.needs_lookup() {
            self.lookups.begin(now);
        }
        let found = self.lookups.take();
        let is_due = !found.is_empty() || self.session.next_deadline().is_some_and(|at| at <= now);
        for Found { number, name, address } in found {
            if address.is_none_or(|address| self.lookups.allows(address)) {
                self.session.handle_lookup(now, number, name, address);
            }
        }
        if is_due {
            self.end_if_refused(now);
            self.session.measure_links(|address| self.transport.link(address));
            self.session.handle_timeout(now);
            self.take_output();
        }
        is_due
    }

    /// Ends the requests of a client that all replicas refuse, which would otherwise wait in vain.
    fn end_if_refused(&mut self, now: Duration) {
        let mut addresses = (0..self.session.number_count())
            .filter_map(|id| self.session.address_of(ReplicaId(id)))
            .peekable();
        if addresses.peek().is_none() || !addresses.clone().all(|at| self.transport.is_refused(at))
        {
            return;
        }
        let reason = match addresses.find_map(|at| self.transport.other_wire_version(at)) {
            Some(replica) => ClientError::OtherWireVersion { replica },
            None => ClientError::Refused(Refusal::NotPermitted),
        };

        for id in self.refusable.clone() {
            self.session.cancel(now, id);
            self.take_output();
            if let Some(Err(error @ ClientError::TimedOut)) = self.results.get_mut(&id) {
                *error = reason.clone();
            }
        }
    }

    /// Returns when to call [`Connection::handle_timeouts`].
    pub(super) fn next_deadline(&self, now: Duration) -> Duration {
        let of_session = self.session.next_deadline().unwrap_or(Duration::MAX);
        self.lookups.wake_at(now, self.session.needs_lookup(), of_session)
    }

    /// Waits at most `wait` for a message, and handles it. Returns whether one has arrived.
    pub(super) fn receive(&mut self, wait: Duration) -> bool {
        let Ok(Some((from, bytes))) = self.transport.receive(wait) else { return false };
        self.session.handle_message_from(self.clock.now(), from.socket, &bytes);
        if let (Some(file), Some(known)) = (&mut self.members_file, self.session.known_group())
            && description::is_reply(&bytes)
        {
            file.remember(known.record());
        }
        self.take_output();
        true
    }

    /// Handles the messages that have arrived.
    fn drain_inbox(&mut self) {
        for _ in 0..DRAINED_MAX {
            if !self.receive(Duration::ZERO) {
                return;
            }
        }
    }

    /// Sends the messages of the session, and stores its results.
    pub(super) fn take_output(&mut self) {
        loop {
            while let Some(Transmit { to, bytes }) = self.session.poll_transmit() {
                // A message that cannot be sent counts as lost, because timers repeat it.
                if self.lookups.allows(to) {
                    let _ = self.transport.send(to.into(), bytes);
                }
            }
            let _ = self.transport.flush();
            let Some(Completion { id, mut result, sent_to }) = self.session.poll_completion()
            else {
                return;
            };
            // The transport holds messages back until the handshake with their receiver is complete.
            if let Err(ClientError::OutcomeUnknown { id: request, .. }) = result
                && self.transport.take_back(&sent_to)
            {
                self.session.retract(self.clock.now(), request);
                result = Err(ClientError::TimedOut);
            }
            self.refusable.remove(&id);
            self.results.insert(id, result);
        }
    }

    /// Returns the result of [`Operation::Status`]. After an error, no replica has answered.
    pub(super) fn statuses_of(&self, result: OperationResult) -> Vec<Option<Status>> {
        match result {
            Ok(Output::Statuses(statuses)) => statuses,
            _ => vec![None; self.session.number_count().into()],
        }
    }

    /// Returns the barrier that opens when at most `open_max` of the updates posted so far have no result.
    /// `None` if the client has never posted.
    pub(super) fn posted_barrier(&self, open_max: usize) -> Result<Option<Barrier>, ClientError> {
        let Some(background) = &self.background else { return Ok(None) };
        self.check_process()?;
        Ok(Some(background.barrier(open_max)))
    }

    /// Checks an update for `post`, and returns the catch-up that must come before it.
    pub(super) fn prepare_post(&self, op: &ErasedOp) -> Result<Option<Operation>, ClientError> {
        let needs_catch_up = self.session.check_update(op)?
            && self.background.as_ref().is_none_or(BackgroundSender::is_idle);
        Ok(needs_catch_up.then(|| Operation::CatchUp(Some(ErasedService::order(op)))))
    }

    /// Queues an update for the background sender. Returns the operation if its caller must wait for the
    /// reply instead.
    pub(super) fn try_post(&mut self, op: ErasedOp) -> Result<RequestId, ErasedOp> {
        if ErasedService::order(&op) != Order::Causal {
            return Err(op);
        }
        if let (None, Some(config)) = (&self.background, &self.config) {
            self.background = BackgroundSender::start(config, &self.session).ok();
        }
        let Some(background) = &mut self.background else { return Err(op) };
        background.post(&mut self.session, op)
    }

    #[cfg(feature = "tokio")]
    pub(super) fn take_background(&mut self) -> Option<BackgroundSender> {
        self.background.take()
    }

    pub(super) fn check_process(&self) -> Result<(), ClientError> {
        if self.process.is_current() { Ok(()) } else { Err(ClientError::Forked) }
    }
}

pub(super) fn acknowledgement(output: Output) -> Acknowledged<ErasedOp> {
    let Output::Acknowledged(acknowledged) = output else {
        unreachable!("an update ends with its acknowledgement")
    };
    acknowledged
}

pub(super) fn answer(output: Output) -> (ErasedAnswer, Timestamp) {
    let Output::Answer { answer, ts, .. } = output else {
        unreachable!("a query ends with its answer")
    };
    (answer, ts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::{ClientOptions, ClientTransport, SystemClock};
    use chinwag_node::wire::{ClusterId, Codec};
    use chinwag_proto::{ClientId, Membership};
    use chinwag_services::Counter;

    #[test]
    fn client_of_another_process_sends_nothing() {
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], 9));
        let mut transport = ClientTransport::open_alone(ClientOptions::default()).unwrap();
        transport.set_process(Process::OTHER);
        let setup = ClientSetup {
            client: ClientId(1),
            incarnation: 0,
            codec: Codec::new(ClusterId(7), Membership::of(1), ServiceTable::of::<Counter>()),
            replicas: vec![Some(address)],
            retry_after: Duration::from_millis(200),
            give_up_after: Duration::from_secs(1),
            update_copies: 1,
        };
        let mut client = Connection::new(setup, transport, SystemClock::default());
        client.process = Process::OTHER;

        let errors = [
            client.update(ErasedOp::new::<Counter>(1)).err(),
            client.post(ErasedOp::new::<Counter>(1)).err(),
            client.query(ErasedQuery::new::<Counter>(())).err(),
            client.synchronize().err(),
            client.next_notification(Duration::ZERO).err(),
        ];

        assert!(
            errors.iter().all(|error| matches!(error, Some(ClientError::Forked))),
            "{errors:?}"
        );
        assert!(client.transport.send(address.into(), Vec::new()).is_err());
        assert!(client.transport.receive(Duration::ZERO).is_err());
    }
}
