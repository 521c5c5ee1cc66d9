//! The clients of a run. Each has a deployed session, an address, and a clock.

use super::*;
use crate::slips::ClientSlip;
use chinwag::{
    Route,
    session::{ClientSetup, Hedge, RequestPolicy},
};

/// How long a client waits for an answer before it asks another replica.
pub const RETRY_AFTER: Duration = Duration::from_millis(200);

/// The address and the configuration of a client.
#[derive(Debug)]
pub struct Seat {
    /// The current address.
    pub address: SocketAddr,
    client: u16,
    moves: u16,
    /// The incarnation of the session, one for each process.
    incarnation: u32,
    /// Whether its configuration contains the replacement.
    knows: bool,
    /// The time at which the session next checks its timers.
    due: Option<u64>,
    dice: Random,
}

impl Seat {
    /// Creates a client without requests.
    pub fn new(client: u16) -> Self {
        Self {
            address: client_address(client, 0),
            client,
            moves: 0,
            incarnation: 0,
            knows: false,
            due: None,
            dice: Random::of(&[client.into(), 0xc11e]),
        }
    }

    /// Changes the address of the client.
    pub fn roam(&mut self) {
        self.moves += 1;
        self.address = client_address(self.client, self.moves);
    }

    /// Returns the settings of its session.
    pub fn setup(&self, plan: &Plan, common: &Common) -> ClientSetup {
        let membership = common.membership(self.knows);
        let address = |id| membership.is_member(id).then(|| node_address(id));
        let hedge = [Hedge::Queries, Hedge::All, Hedge::Off][usize::from(self.client) % 3];
        ClientSetup {
            front_end: ClientId(self.client.into()),
            incarnation: self.incarnation,
            codec: common.codec(self.knows),
            earlier: self.knows.then(|| common.codec(false)).into_iter().collect(),
            replicas: membership.places().map(address).collect(),
            retry_after: RETRY_AFTER,
            give_up_after: RETRY_AFTER * 50,
            sending: RequestPolicy {
                update_copies: plan.set.copies as u16,
                hedge,
                ..RequestPolicy::default()
            },
        }
    }

    /// Chooses mostly the fastest replica, and sometimes any other, so that sessions move between replicas.
    fn route(&mut self, membership: Membership) -> Route {
        if self.dice.chance(700) {
            return Route::Fastest;
        }
        let all: Vec<_> = membership.members().collect();
        Route::Only(self.dice.one(&all))
    }
}

fn client_address(client: u16, moves: u16) -> SocketAddr {
    ([10, 1, (moves >> 8) as u8, moves as u8], 5_000 + client).into()
}

impl<J: Judge> Cluster<J> {
    /// Returns the time on the clocks of clients.
    fn time(&self) -> Duration {
        Duration::from_micros(self.now)
    }

    pub(super) fn errand(&mut self, number: usize) {
        let errand = self.plan.errands[number];
        let client = usize::from(errand.client);
        let now = self.time();
        if self.vanished[client] {
            return;
        }
        let seat = &mut self.clients[client];
        let route = seat.route(self.common.membership(seat.knows));
        self.callers[client].driver().set_route(route);
        let sent = self.callers[client].driver().state().next;
        self.callers[client].ask(now, errand.what);
        if self.callers[client].driver().state().next == sent {
            self.tell(|| format!("client {client} delays its next request: {:?}", errand.what));
        }
        self.counts.errands += 1;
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
        let driver = self.callers[index].driver();
        // The request may go to another replica, because the chosen one may not answer.
        driver.set_route(Route::Fastest);
        driver.handle_time(now);
        self.callers[index].look(now);
        self.counts.wakes += 1;
        self.send_from_client(index);
    }

    /// Ends the process of a client. Another process continues the session from another port.
    pub(super) fn renew(&mut self, client: u16, knows: bool) {
        let seat = &mut self.clients[usize::from(client)];
        seat.roam();
        seat.knows |= knows;
        let keeps = self.common.client_slip() == Some(ClientSlip::KeepsItsIncarnation);
        seat.incarnation += u32::from(!keeps);
        self.tell(|| format!("client {client} continues in another process"));
        self.open_session(client);
    }

    /// Opens the session of a client with the incarnation of its present process.
    pub(super) fn open_session(&mut self, client: u16) {
        let now = self.time();
        let index = usize::from(client);
        let setup = self.clients[index].setup(&self.plan, &self.common);
        self.callers[index].renew(now, setup, &self.common);
        if !self.vanished[index] {
            self.send_from_client(index);
        }
    }

    /// Sends the datagrams of a client's session, and schedules its next check of the timers.
    pub(super) fn send_from_client(&mut self, client: usize) {
        let me = Sender::FrontEnd(ClientId(client as u64));
        let Seat { address: from, knows, .. } = self.clients[client];
        let driver = self.callers[client].driver();
        let mut datagrams = driver.take_datagrams();
        let told = driver.take_told();
        let wake_at = driver.wake_at().map(|at| at.as_micros() as u64);
        for (ClientId(other), message) in told {
            let Ok(encoded) = self.common.codec(knows).datagrams(me, &message) else {
                return self.fail("every message to a client can be sent");
            };
            let to = self.clients[other as usize].address;
            datagrams.extend(encoded.into_iter().map(|bytes| (to, bytes)));
        }
        for (to, bytes) in datagrams {
            self.tell_message(client, "sends", &bytes);
            self.send(from, to, bytes);
        }
        if let Some(at) = wake_at {
            self.wake_client(client, at.max(self.now + 1));
        }
    }

    fn tell_message(&mut self, client: usize, does: &str, bytes: &[u8]) {
        if self.story.is_none() {
            return;
        }
        let codec = self.common.codec(self.clients[client].knows);
        if let Ok((_, Packet::Message(message))) = codec.decode::<J::Service>(bytes) {
            self.tell(|| format!("client {client} {does} {message:?}"));
        }
    }

    /// Schedules a check of a client's timers for this time, unless an earlier one is scheduled.
    pub(super) fn wake_client(&mut self, client: usize, at: u64) {
        let due = &mut self.clients[client].due;
        if due.is_none_or(|due| at < due) {
            *due = Some(at);
            self.at(at, Scheduled::Wake(client as u16));
        }
    }

    pub(super) fn arrive_at_client(&mut self, client: u16, bytes: &[u8]) {
        let now = self.time();
        let index = usize::from(client);
        if self.vanished[index] {
            return;
        }
        self.tell_message(index, "receives", bytes);
        let codec = self.common.codec(self.clients[index].knows);
        match codec.decode::<J::Service>(bytes) {
            Err(_) => self.counts.unreadable += 1,
            Ok((Sender::FrontEnd(from), Packet::Message(Message::Tell { body, .. }))) => {
                self.callers[index].hear(now, from, &body, bytes);
            }
            Ok(_) => {
                self.callers[index].driver().handle_datagram(now, bytes);
                self.callers[index].look(now);
            }
        }
        self.send_from_client(index);
        self.look(Moment::Any);
    }
}
