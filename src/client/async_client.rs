//! The asynchronous client for tokio (feature `tokio`). It shares the session in `session/mod.rs` with the
//! blocking client.

use crate::{
    client::{Acknowledged, MAIL_MAX, Name, POSTED_MAX, Poster, after_fence, session_methods},
    config::{self, Config},
    net::{
        Channel, Clock, KeyFile, LOOKUP_POLL, Lookups, Process, Role, SystemClock, Transport,
        socket::{as_seen_from, canonical, is_transient},
    },
    protocol::{ClientId, Event, Order, ReplicaId, RequestId, Service, Timestamp},
    session::{CatchUp, ClientError, IdempotencyKey, Route, Session, Ticket},
    wire::{
        DATAGRAM_BYTES_MAX, Notification, SessionError, SessionToken, Since, Status, SubscribeError,
    },
};
use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    ops::ControlFlow,
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::UdpSocket,
    runtime::Handle,
    time::{sleep, timeout},
};

/// A client of a cluster: one session, as [`Client`](crate::client::Client) is, with the same errors.
///
/// Dropping the future of a request acts like a timeout. A query or an unsent update has no effect. An update
/// that was sent may or may not take effect, and the session retries it with the next request.
pub struct AsyncClient<S: Service> {
    core: Session<S>,
    transport: Channel<Socket>,
    clock: SystemClock,
    lookups: Lookups,
    process: Process,
    /// The configuration from which the first `post` starts the poster.
    config: Option<Box<Config>>,
    poster: Option<Poster<S>>,
    /// The client identifier as the transport knows it: see [`Channel::begin_session`].
    seed: ClientId,
}

/// The updates that the reachable replicas held at one moment, and a replica that had applied them.
#[derive(Clone, Debug)]
pub struct Latest {
    seen: Timestamp,
    replica: Option<ReplicaId>,
    secret: Option<crate::protocol::ClusterSecret>,
}

/// A socket whose calls never block.
struct Socket {
    socket: Arc<UdpSocket>,
    is_ipv6: bool,
}

impl Transport for Socket {
    fn send(&mut self, to: SocketAddr, bytes: &[u8]) -> io::Result<()> {
        self.socket.try_send_to(bytes, as_seen_from(self.is_ipv6, to)).map(drop)
    }

    fn receive(
        &mut self,
        buffer: &mut [u8],
        _: Duration,
    ) -> io::Result<Option<(usize, SocketAddr)>> {
        match self.socket.try_recv_from(buffer) {
            Ok((length, from)) => Ok(Some((length, canonical(from)))),
            Err(error) if is_transient(error.kind()) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl<S: Service> AsyncClient<S> {
    /// Connects as this client, with a session that has seen `seen`. See [`client::connect`].
    pub async fn connect(
        config: &Config,
        name: Name,
        seen: Timestamp,
        give_up_after: Duration,
    ) -> io::Result<Self> {
        Self::connect_with_keys(config, None, name, seen, give_up_after).await
    }

    /// Connects with keys that [`KeyFile::reload`] can change while the client runs. With `None`, the client
    /// reads the key ring of the configuration once.
    pub async fn connect_with_keys(
        config: &Config,
        mut keys: Option<KeyFile>,
        name: Name,
        seen: Timestamp,
        give_up_after: Duration,
    ) -> io::Result<Self> {
        if keys.is_none() {
            keys = config::key_file(config, Role::Client)?;
        }
        let clock = SystemClock::default();
        let (mut lookups, mut found) = config.lookups();
        while lookups.must_wait(&found, clock.now()) {
            sleep(LOOKUP_POLL).await;
            found.extend(lookups.take());
        }
        let mut setup = super::client_setup(config, name, &found, give_up_after)?;
        let is_ipv6 = !setup.replicas.iter().flatten().all(SocketAddr::is_ipv4);
        let socket = if is_ipv6 {
            UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?
        } else {
            UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?
        };
        // Until then, tokio would refuse to send, and the first request would be lost.
        socket.writable().await?;
        let mut transport = config::sealed_with(
            config,
            keys,
            Role::Client,
            Socket { socket: Arc::new(socket), is_ipv6 },
        )?;
        setup.front_end = transport.begin_session(setup.front_end);
        let mut core = Session::new(setup, seen);
        core.builds_on_latest = true;
        lookups.is_ipv6 = is_ipv6;
        for found in found {
            core.found(clock.now(), found);
        }
        Ok(Self {
            core,
            transport,
            clock,
            lookups,
            seed: name.0,
            process: Process::current(),
            config: Some(Box::new(config.clone())),
            poster: None,
        })
    }

    session_methods!();

    /// Begins another session that has seen nothing, so that one client can serve many sessions one after the
    /// other.
    ///
    /// The new session uses the next incarnation, so no reply to an earlier session reaches it. An update of
    /// the earlier session that has no reply yet may or may not take effect.
    pub fn restart(&mut self) {
        // The identifier depends on the name of the key, which a reload can change.
        self.core.front_end.id = self.transport.begin_session(self.seed);
        self.core.restart();
    }

    /// Sends an update that any client can repeat: with the same key and after the same session token, it
    /// takes effect once.
    ///
    /// The update depends on exactly the updates that the session has seen. Unlike [`AsyncClient::update`],
    /// the session does not repeat it after an error. Clients with different named keys share no updates.
    pub async fn update_with_key(
        &mut self,
        key: &IdempotencyKey,
        op: S::Op,
    ) -> Result<Acknowledged, ClientError> {
        self.wait_for_posted(0).await.map_err(ClientError::for_later_request)?;
        self.take_mail();
        if self.core.open() > 0 {
            return Err(ClientError::EarlierUpdatePending);
        }
        // No datagram is handled until the update has begun, so it has the dependencies of its identifier.
        let id = key.identifier::<S>(self.seen());
        let renamed = Renamed::new(self, id);
        let client = &mut *renamed.client;
        let start = client.core.prepare(client.clock.now(), &op)?;
        let ticket = client.core.begin_update(client.clock.now(), op, &start);
        let end = Waiting::new(client, ticket).end().await?;
        client.core.outcome(end)
    }

    fn rename(&mut self, next: RequestId) {
        let front_end = self.transport.begin_session(next.front_end);
        self.core.rename(RequestId { front_end, ..next });
    }

    /// Makes the session see all updates that the reachable replicas hold now.
    ///
    /// Costs one round trip. Errors: no replica answered.
    pub async fn catch_up(&mut self) -> Result<(), ClientError> {
        self.find_latest(None).await.map(drop)
    }

    /// Does the round trip of [`AsyncClient::catch_up`] for an update of this order, or with `None` for a
    /// query. Other sessions can adopt the result. Errors: no replica answered.
    pub async fn find_latest(&mut self, order: Option<Order>) -> Result<Latest, ClientError> {
        // A status that has waited in the socket can be from a cluster that was deleted since.
        (0..MAIL_MAX).all(|_| self.take());
        let mut start = self.core.prepare_query(self.clock.now());
        start.order = order;
        self.finish(start).await?;
        Ok(Latest {
            seen: self.core.state.ts.clone(),
            replica: self.core.first_choice,
            secret: self.core.trust.secret(),
        })
    }

    /// Catches up without a round trip, by the result of another session of the same cluster.
    pub fn adopt(&mut self, latest: &Latest) {
        if latest
            .secret
            .is_some_and(|secret| !self.core.trust.on_reply(secret, &self.core.state.ts))
        {
            return;
        }
        self.core.state.ts.merge(&latest.seen);
        self.core.first_choice = latest.replica;
    }

    /// Makes the session see every ordered update that was acknowledged before, and all other updates that
    /// the reachable replicas hold now.
    ///
    /// The next query is then linearizable with regard to ordered updates. This needs a majority of the
    /// replicas, and a service with a [`fence`](Service::fence). Errors: [`ClientError::NoFence`], and those
    /// of an update, except that a missing reply is [`ClientError::NoMajority`].
    pub async fn synchronize(&mut self) -> Result<(), ClientError> {
        self.catch_up().await?;
        let Some(fence) = self.core.fence()? else { return Ok(()) };
        after_fence(self.update(fence).await)
    }

    async fn finish(&mut self, mut start: CatchUp) -> Result<CatchUp, ClientError> {
        self.check_process()?;
        while !self.core.is_caught_up(self.clock.now(), &mut start)? {
            self.advance(start.wake_at()).await;
        }
        Ok(start)
    }

    /// Changes the value, and waits until a replica has stored the update.
    pub async fn update(&mut self, op: S::Op) -> Result<Acknowledged, ClientError> {
        self.wait_for_posted(0).await.map_err(ClientError::for_later_request)?;
        self.take_mail();
        let start = self.core.prepare(self.clock.now(), &op)?;
        let start = self.finish(start).await?;
        let ticket = self.core.begin_update(self.clock.now(), op, &start);
        let end = Waiting::new(self, ticket).end().await?;
        self.core.outcome(end)
    }

    /// Changes the value without waiting for the acknowledgement. [`AsyncClient::flush`] waits for all.
    ///
    /// A thread of this client sends and repeats the updates in order. Later updates and queries wait for
    /// them, so the session still reads its own writes. If [`POSTED_MAX`] updates have no acknowledgement
    /// yet, this method waits for one. After an error, this update was not queued.
    ///
    /// After the client is dropped, the end of the runtime waits for the posted updates as `flush` does.
    /// Failures are logged.
    ///
    /// An ordered update waits for its reply, because the service can decline it. So does every update of a
    /// client without the resources for a thread.
    pub async fn post(&mut self, op: S::Op) -> Result<RequestId, ClientError> {
        self.wait_for_posted(POSTED_MAX - 1).await.map_err(ClientError::for_later_request)?;
        if self.core.open() > 0 {
            self.wait_for_first().await.map_err(ClientError::for_later_request)?;
        }
        let start = self.core.prepare(self.clock.now(), &op)?;
        if self.poster.as_ref().is_none_or(|poster| poster.open() == 0) {
            self.finish(start).await?;
        }
        match self.queue(op) {
            Ok(id) => Ok(id),
            Err(op) => self.update(op).await.map(|done| done.id),
        }
    }

    /// Waits until at most `open_max` posted updates have no result. Every request begins with this.
    async fn wait_for_posted(&mut self, open_max: usize) -> Result<(), ClientError> {
        self.check_process()?;
        let Some(poster) = &self.poster else { return Ok(()) };
        poster.wait_async(open_max).await;
        poster.collect(&mut self.core, open_max)
    }

    /// Waits until a replica has stored every update of [`AsyncClient::post`]. If the future is dropped, the
    /// updates stay in progress.
    ///
    /// Errors: an update was not acknowledged in time, and later ones may not have been either. They
    /// stay in progress. [`ClientError::PostFailed`] reports updates that the replicas refused.
    pub async fn flush(&mut self) -> Result<(), ClientError> {
        self.wait_for_posted(0).await?;
        while self.core.open() > 0 {
            self.wait_for_first().await?;
        }
        Ok(())
    }

    async fn wait_for_first(&mut self) -> Result<(), ClientError> {
        let ticket = self.core.first_open(self.clock.now());
        loop {
            if let Some(result) = self.result(ticket) {
                return result.map(drop);
            }
            self.advance(Session::<S>::end_of(ticket)).await;
        }
    }

    /// Sends a query and waits for the answer, which reflects all updates that the session has seen.
    pub async fn query(&mut self, query: S::Query) -> Result<S::Answer, ClientError> {
        self.wait_for_posted(0).await.map_err(ClientError::for_later_request)?;
        self.take_mail();
        let ticket = self.core.begin_query(self.clock.now(), query)?;
        match Waiting::new(self, ticket).end().await? {
            Event::Answered { answer, .. } => Ok(answer),
            _ => unreachable!("a query ends with its answer"),
        }
    }

    /// Waits for the next notification of [`AsyncClient::subscribe`]. Returns `None` without a subscription.
    /// Dropping the future loses no notification.
    ///
    /// Errors: no replica has served the subscription within the client's timeout, or the answer is too
    /// large. The subscription keeps its position, so the next call continues without a loss.
    pub async fn next_notification(&mut self) -> Result<Option<Notification<S>>, ClientError> {
        self.check_process()?;
        loop {
            match self.core.follow(self.clock.now(), Duration::MAX) {
                ControlFlow::Break(next) => return next,
                ControlFlow::Continue(at) => self.advance(at).await,
            }
        }
    }

    /// Returns the status of each replica, or `None` for those that do not answer in time.
    pub async fn statuses(&mut self, wait: Duration) -> Vec<Option<Status>> {
        self.take_mail();
        let end = self.clock.now() + wait;
        let everyone = self.core.everyone();
        self.core.forget_statuses();
        let mut again = self.clock.now();
        while self.clock.now() < end && self.core.any_silent(&everyone) {
            if self.clock.now() >= again {
                self.core.ask_silent(&everyone);
                again = self.clock.now() + self.core.setup.retry_after;
            }
            self.advance(again.min(end)).await;
        }
        self.core.statuses().to_vec()
    }

    fn send_datagrams(&mut self) {
        for (to, bytes) in self.core.take_datagrams() {
            // A datagram that cannot be sent counts as lost, because timers repeat it.
            let _ = self.transport.send(to, &bytes);
        }
    }

    /// Handles due timers, then waits for a datagram or for `end`. Each step between two awaits is
    /// complete, so dropping the future loses nothing.
    async fn advance(&mut self, end: Duration) {
        let now = self.clock.now();
        self.core.look_up(now, &mut self.lookups);
        self.core.handle_time(now);
        self.send_datagrams();
        if !self.take() {
            let wake_at = self.core.wake_by(end);
            let wake_at = self.core.look_up_at(now, &self.lookups, wake_at);
            let wait = wake_at.saturating_sub(now);
            let _ = timeout(wait, self.transport.inner().socket.readable()).await;
            self.take();
        }
    }

    /// The result of a request, if it has ended.
    fn result(&mut self, ticket: Ticket) -> Option<Result<Event<S>, ClientError>> {
        match self.core.poll(self.clock.now(), ticket) {
            Some(Err(ClientError::OutcomeUnknown { .. }))
                if self.core.addresses(ticket).is_some_and(|to| self.transport.take_back(&to)) =>
            {
                Some(Err(self.core.retract(ticket)))
            }
            Some(Ok(event)) => {
                // The replica keeps a long answer until it hears that the transfer has ended.
                self.send_datagrams();
                Some(Ok(event))
            }
            result => result,
        }
    }

    /// Handles one datagram, if one has arrived.
    fn take(&mut self) -> bool {
        let mut buffer = [0; DATAGRAM_BYTES_MAX + 1];
        let received = self.transport.receive(&mut buffer, Duration::ZERO);
        let Ok(Some((length, _))) = received else { return false };
        self.core.handle_datagram(self.clock.now(), &buffer[..length]);
        true
    }

    /// Handles datagrams that arrived after the last request ended.
    fn take_mail(&mut self) {
        (0..MAIL_MAX).any(|_| !self.core.may_have_mail() || !self.take());
    }
}

impl<S: Service> Drop for AsyncClient<S> {
    fn drop(&mut self) {
        if !self.process.is_current() {
            // Closing the socket would remove it from the event queue that the parent process shares.
            std::mem::forget(Arc::clone(&self.transport.inner().socket));
        } else if let (Some(poster), Ok(runtime)) = (self.poster.take(), Handle::try_current()) {
            // Dropping the poster waits for its queue, which must not block other tasks.
            runtime.spawn_blocking(|| drop(poster));
        }
    }
}

/// A client that uses the identifier of a key. Dropping this value restores the client's own identifiers.
struct Renamed<'a, S: Service> {
    client: &'a mut AsyncClient<S>,
    own: RequestId,
}

impl<'a, S: Service> Renamed<'a, S> {
    fn new(client: &'a mut AsyncClient<S>, id: RequestId) -> Self {
        let own = RequestId { front_end: client.seed, ..client.core.id(client.core.state.next) };
        client.rename(id);
        Self { client, own }
    }
}

impl<S: Service> Drop for Renamed<'_, S> {
    fn drop(&mut self) {
        self.client.rename(self.own);
    }
}

/// A request in progress. Dropping this value gives up the request.
struct Waiting<'a, S: Service> {
    client: &'a mut AsyncClient<S>,
    ticket: Option<Ticket>,
}

impl<'a, S: Service> Waiting<'a, S> {
    fn new(client: &'a mut AsyncClient<S>, ticket: Ticket) -> Self {
        Self { client, ticket: Some(ticket) }
    }

    async fn end(mut self) -> Result<Event<S>, ClientError> {
        while let Some(ticket) = self.ticket {
            if let Some(result) = self.client.result(ticket) {
                self.ticket = None;
                return result;
            }
            self.client.advance(Session::<S>::end_of(ticket)).await;
        }
        unreachable!("it ends with its result")
    }
}

impl<S: Service> Drop for Waiting<'_, S> {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            self.client.core.give_up(ticket);
        }
    }
}
