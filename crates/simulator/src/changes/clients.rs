//! The clients of a run with changes. Each has one request at a time, and repeats it at any process until it
//! has a result: also at readers and at removed members.

use super::{
    Tally, World,
    tally::{Mark, has},
    world::{CLIENTS, Scheduled, address_of},
};
use chinwag_node::{
    protocol::{ErasedOp, ErasedQuery, Message, Update},
    wire::Packet,
};
use chinwag_proto::{ClientId, Period, Refusal, ReplicaId, RequestId, Sender, Serial, Timestamp};
use std::{collections::BTreeSet, net::SocketAddr};

/// The longest pause between two requests of a client, in milliseconds.
const PAUSE_MS_MAX: u64 = 600;

/// A client with its present session.
pub(super) struct Client {
    /// The identifier of its present or last request.
    id: RequestId,
    period: Period,
    seen: Timestamp,
    /// The updates that the session has made or read.
    known: BTreeSet<u32>,
    /// The processes that have answered the session.
    sources: BTreeSet<usize>,
    /// Whether a reader has answered the session.
    has_read_at_reader: bool,
    request: Option<Message>,
    /// The process that gets the next request.
    target: usize,
    due: u64,
    /// The number of further requests.
    pub left: u64,
}

impl Client {
    fn new(id: ClientId, target: usize, left: u64) -> Self {
        Self {
            id: RequestId { client: id, serial: Serial::default() },
            period: 0,
            seen: Timestamp::zero(1),
            known: BTreeSet::new(),
            sources: BTreeSet::new(),
            has_read_at_reader: false,
            request: None,
            target,
            due: 0,
            left,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.left == 0 && self.request.is_none()
    }
}

impl World {
    pub(super) fn start_clients(&mut self) {
        for index in 0..self.settings.clients as usize {
            let target = index % self.processes.len();
            self.clients.push(Client::new(ClientId(index as u64), target, u64::MAX));
            self.wake_client_after(index, 500);
        }
    }

    pub(super) fn wake_client_after(&mut self, index: usize, ms: u64) {
        self.clients[index].due = self.now + ms * 1_000;
        self.after(ms, Scheduled::Client(index));
    }

    /// Sends the next request of a client, or repeats the present one.
    pub(super) fn wake_client(&mut self, index: usize) {
        let client = &self.clients[index];
        if client.due != self.now || client.is_idle() {
            return;
        }
        let mut moves = client.request.is_some() || self.random.chance(150);
        let is_new = client.request.is_none();
        if is_new {
            self.begin_request(index);
        }
        let running = |index: &usize| self.processes[*index].host.is_some();
        let running: Vec<_> = (0..self.processes.len()).filter(running).collect();
        for _ in 0..self.settings.copies {
            let client = &mut self.clients[index];
            if moves && !running.is_empty() {
                client.target = self.random.pick(&running);
            }
            moves = true;
            let target = &self.processes[client.target];
            let request = client.request.as_ref().expect("the request has begun");
            let bytes = self.codec.encode_message(Sender::FrontEnd(client.id.client), request);
            let from = address_of(CLIENTS + index as u16);
            let bytes = bytes.expect("a request is short");
            if is_new && matches!(request, Message::Update(_)) {
                self.sent_updates.push(bytes.clone());
            }
            self.send(from, target.address, bytes);
        }
        if self.settings.backlog > 0
            && is_new
            && !running.is_empty()
            && !self.sent_updates.is_empty()
        {
            let old = self.random.below(self.sent_updates.len() as u64) as usize;
            let to = self.processes[self.random.pick(&running)].address;
            self.send(address_of(CLIENTS + index as u16), to, self.sent_updates[old].clone());
        }
        self.wake_client_after(index, 300 + self.settings.delay_ms);
    }

    fn begin_request(&mut self, index: usize) {
        let client = &mut self.clients[index];
        client.left -= 1;
        client.id.serial.number += 1;
        // Otherwise the acknowledgements of a session would hide a forgotten identifier.
        if self.settings.backlog > 0 && self.random.chance(500) {
            client.id.client.0 += self.settings.clients;
        }
        let id = client.id;
        let prev = client.seen.clone();
        let mark = match self.random.below(20) {
            0..8 => {
                return client.request =
                    Some(Message::Query { id, prev, query: ErasedQuery::new::<Tally>(()) });
            }
            8..17 => Mark::Causal,
            // A client that waits for the vote makes no causal updates, so only some clients do so.
            _ if index % 2 == 1 => Mark::Causal,
            17..19 => Mark::Forced,
            _ => Mark::Immediate,
        };
        let op = mark(self.oracle.new_tag());
        client.request = Some(Message::Update(Update {
            id,
            period: client.period,
            acknowledged: id.serial,
            prev,
            op: ErasedOp::new::<Tally>(op),
            time_ms: 0,
        }));
    }

    pub(super) fn on_reply_to_client(&mut self, index: usize, from: SocketAddr, bytes: &[u8]) {
        let Ok((sender, packet)) = self.codec.decode(bytes) else {
            return self.fail("every reply can be decoded".into());
        };
        let client = &mut self.clients[index];
        let (Packet::Message(reply), Some(request)) = (packet, &client.request) else { return };
        let (Message::UpdateReply { id, .. }
        | Message::QueryReply { id, .. }
        | Message::Refused { id, .. }) = reply
        else {
            return;
        };
        if id != client.id {
            return;
        }
        // A replacement can have the address of its predecessor.
        let at_address =
            || (0..self.processes.len()).filter(|p| self.processes[*p].address == from);
        let sources: Vec<_> = at_address().collect();
        let is_reader = sender == Sender::Replica(ReplicaId::READER);
        let ts = match (reply, request) {
            (Message::UpdateReply { ts, .. }, Message::Update(update)) => {
                let mark = *update.op.get::<Tally>();
                client.known.extend(mark.tag());
                self.oracle.on_acknowledged(mark, &sources);
                self.log(|| {
                    format!("client {index}: p{sources:?} acknowledges {mark:?} as {ts:?}")
                });
                self.count("updates acknowledged");
                ts
            }
            (Message::QueryReply { ts, answer, .. }, _) => {
                let answer = answer.into_typed::<Tally>();
                if let Some(tag) = client.known.iter().find(|tag| !has(&answer, **tag)) {
                    let what = format!("client {index} misses update {tag} at p{sources:?}");
                    return self
                        .fail(format!("a query reflects its session or is refused: {what}"));
                }
                client.known.extend((0..answer.len() as u32).filter(|tag| has(&answer, *tag)));
                self.log(|| format!("client {index}: p{sources:?} answers at {ts:?}"));
                self.count("queries answered");
                ts
            }
            (Message::Refused { reason, .. }, _) => {
                return self.on_refusal(index, &sources, reason);
            }
            _ => return self.fail("a reply fits its request".into()),
        };
        let client = &mut self.clients[index];
        client.seen.merge(&ts);
        let replicas = sources.iter().filter_map(|index| self.processes[*index].replica());
        client.period = replicas.map(|replica| replica.period()).fold(client.period, Period::max);
        client.sources.extend(sources);
        client.has_read_at_reader |= is_reader;
        client.request = None;
        let pause_ms = self.random.below(PAUSE_MS_MAX);
        self.wake_client_after(index, pause_ms);
    }

    fn on_refusal(&mut self, index: usize, sources: &[usize], reason: Refusal) {
        self.log(|| format!("client {index}: p{sources:?} refuses: {reason:?}"));
        let client = &self.clients[index];
        let is_lost = |process| self.oracle.lost.contains(process);
        let may_have_lost = client.has_read_at_reader || client.sources.iter().any(is_lost);
        match reason {
            Refusal::Restored if may_have_lost => {
                let id = ClientId(client.id.client.0 + self.settings.clients);
                self.clients[index] = Client::new(id, client.target, client.left);
                self.count("sessions refused for a lost update");
                self.wake_client_after(index, 10);
            }
            // Another member can still accept the update, or have it.
            Refusal::OutsideWindow { .. } if self.random.chance(500) => {}
            Refusal::OutsideWindow { period } => {
                self.clients[index].period = period;
                self.clients[index].request = None;
                self.count("updates given up outside the window");
                self.wake_client_after(index, 10);
            }
            // The entry of a former member can have later numbers.
            Refusal::MissingDependency if sources.iter().any(|p| !self.is_member(*p)) => {}
            Refusal::ReadOnly | Refusal::Overloaded | Refusal::DiskFull | Refusal::LogFull => {}
            _ => self.fail(format!("only the loss of an update ends a session: {reason:?}")),
        }
    }
}
