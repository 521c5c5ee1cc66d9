//! Runs the clients of a plan: starts their operations, delivers their messages and fires their timers.
//!
//! Each client has a [`ClientProcess`] for its address and timer, a [`Driver`] that owns its production
//! session, and a [`Workload`] that records its observations for the checker.

use super::*;
use crate::seeded_bugs::SessionBug;
use chinwag_node::client::{ClientSetup, Route};

/// How long a client waits for an answer before it asks another replica.
pub const RETRY_AFTER: Duration = Duration::from_millis(200);

/// The request timeouts, which are assigned to the clients round-robin. The short ones let ordinary faults
/// cause timeouts.
const TIMEOUTS: [Duration; 4] = [
    Duration::from_secs(1),
    Duration::from_millis(300),
    Duration::from_secs(10),
    Duration::from_secs(3),
];

/// The process of a client, apart from its session.
#[derive(Debug)]
pub struct ClientProcess {
    /// The current address.
    pub address: SocketAddr,
    client: u16,
    /// How often the client has changed its address.
    moves: u16,
    /// Counts the processes that have continued this session, which keeps their request identifiers distinct.
    incarnation: u32,
    /// The time at which the session next checks its timers.
    due: Option<u64>,
    random: Random,
}

impl ClientProcess {
    /// Creates a client without requests.
    pub fn new(client: u16) -> Self {
        Self {
            address: client_address(client, 0),
            client,
            moves: 0,
            incarnation: 0,
            due: None,
            random: Random::from_seeds(&[client.into(), 0xc11e]),
        }
    }

    /// Changes the address of the client.
    pub fn roam(&mut self) {
        self.moves += 1;
        self.address = client_address(self.client, self.moves);
    }

    /// Returns the settings for this client's session. It is sequential, because the checker demands that
    /// requests take effect in the order of the program.
    pub fn setup(&self, plan: &Plan, config: &ClusterConfig) -> ClientSetup {
        let membership = config.membership;
        let address = |id| membership.is_member(id).then(|| node_address(id));
        let replicas = membership.entries().map(address).collect();
        ClientSetup {
            incarnation: self.incarnation,
            retry_after: RETRY_AFTER,
            give_up_after: TIMEOUTS[usize::from(self.client) % TIMEOUTS.len()],
            update_copies: plan.settings.copies as u16,
            ..ClientSetup::new(ClientId(self.client.into()), config.codec(), replicas).sequential()
        }
    }

    /// Chooses mostly the fastest replica, and sometimes any other, so that sessions move between replicas.
    fn route(&mut self, membership: Membership) -> Route {
        if self.random.chance(700) {
            return Route::Fastest;
        }
        let all: Vec<_> = membership.members().collect();
        Route::Only(self.random.pick(&all))
    }
}

fn client_address(client: u16, moves: u16) -> SocketAddr {
    ([10, 1, (moves >> 8) as u8, moves as u8], 5_000 + client).into()
}

impl<C: Checker> Cluster<C> {
    /// Returns the time on the clocks of clients.
    fn time(&self) -> Duration {
        Duration::from_micros(self.now)
    }

    /// Starts the operation with this index in the plan.
    pub(super) fn start_operation(&mut self, number: usize) {
        let operation = self.plan.operations[number];
        let client = usize::from(operation.client);
        let now = self.time();
        if self.vanished[client] {
            return;
        }

        let process = &mut self.clients[client];
        let route = process.route(self.config.membership);
        self.workloads[client].driver().set_route(route);

        let next_before = self.workloads[client].driver().state().next;
        self.workloads[client].start_action(now, operation.action);
        if self.workloads[client].driver().state().next == next_before {
            self.log(|| format!("client {client} delays its next request: {:?}", operation.action));
        }

        self.counts.operations += 1;
        self.send_from_client(client);
    }

    /// Lets the session of a client check its timers.
    pub(super) fn wake(&mut self, client: u16) {
        let now = self.time();
        let index = usize::from(client);
        if self.clients[index].due != Some(self.now) {
            return;
        }
        self.clients[index].due = None;
        if self.vanished[index] {
            return;
        }

        let links = self.links_of(self.clients[index].address);
        let driver = self.workloads[index].driver();
        driver.measure_links(links);
        // The request may go to another replica, because the chosen one may not answer.
        driver.set_route(Route::Fastest);
        driver.handle_time(now);
        self.workloads[index].poll(now);

        self.counts.wakes += 1;
        self.send_from_client(index);
    }

    /// Ends the process of a client. Another process continues the session from another port.
    pub(super) fn restart_client(&mut self, client: u16) {
        self.network.disconnect_all(self.now, self.nodes.len() as Endpoint + client);
        let process = &mut self.clients[usize::from(client)];
        process.roam();
        let reuses_incarnation = self.config.client_bug() == Some(SessionBug::ReusesIncarnation);
        process.incarnation += u32::from(!reuses_incarnation);
        self.log(|| format!("client {client} continues in another process"));
        self.open_session(client);
    }

    /// Opens the session of a client with the incarnation of its present process.
    pub(super) fn open_session(&mut self, client: u16) {
        let now = self.time();
        let index = usize::from(client);
        let setup = self.clients[index].setup(&self.plan, &self.config);
        self.workloads[index].restart(now, setup);
        if !self.vanished[index] {
            self.send_from_client(index);
        }
    }

    /// Sends the messages of a client's session, and schedules its next check of the timers.
    pub(super) fn send_from_client(&mut self, client: usize) {
        let me = Sender::FrontEnd(ClientId(client as u64));
        let from = self.clients[client].address;
        let driver = self.workloads[client].driver();
        let mut messages = driver.take_transmits();
        let to_clients = driver.take_client_messages();
        let wake_at = driver.wake_at().map(|at| at.as_micros() as u64);

        for (ClientId(other), message) in to_clients {
            let Ok(encoded) = self.codec.encode_message(me, &message) else {
                return self.fail("every message to a client can be sent");
            };
            let to = self.clients[other as usize].address;
            messages.push((to, encoded));
        }

        for (to, bytes) in messages {
            self.log_message(client, "sends", &bytes);
            self.send(from, to, bytes);
        }

        if let Some(at) = wake_at {
            self.schedule_wake(client, at.max(self.now + 1));
        }
    }

    fn log_message(&mut self, client: usize, verb: &str, bytes: &[u8]) {
        if self.event_log.is_none() {
            return;
        }
        if let Ok((_, Packet::Message(message))) = self.codec.decode(bytes) {
            self.log(|| format!("client {client} {verb} {message:?}"));
        }
    }

    /// Schedules a check of a client's timers for this time, unless an earlier one is scheduled.
    pub(super) fn schedule_wake(&mut self, client: usize, at: u64) {
        let due = &mut self.clients[client].due;
        if due.is_none_or(|due| at < due) {
            *due = Some(at);
            self.schedule(at, Scheduled::Wake(client as u16));
        }
    }

    /// Delivers a message to a client of the plan, and checks the resulting state.
    pub(super) fn arrive_at_client(&mut self, client: u16, bytes: &[u8]) {
        let now = self.time();
        let index = usize::from(client);
        if self.vanished[index] {
            return;
        }

        self.log_message(index, "receives", bytes);
        match self.codec.decode(bytes) {
            Err(_) => self.counts.unreadable += 1,
            Ok((Sender::FrontEnd(from), Packet::Message(Message::Tell { body, .. }))) => {
                self.workloads[index].on_client_message(now, from, &body, bytes);
            }
            Ok(_) => {
                self.workloads[index].driver().handle_message(now, bytes);
                self.workloads[index].poll(now);
            }
        }

        self.send_from_client(index);
        self.check(CheckPhase::Any);
    }
}
