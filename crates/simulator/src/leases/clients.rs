//! The clients of a run with leases. Each has one request at a time, and repeats it at any replica until it
//! has a result, so the oracle learns every outcome.

use super::{
    World,
    oracle::{LOCK, PAIR, SETTING},
    world::Scheduled,
};
use crate::network::Endpoint;
use chinwag_node::{
    protocol::{ErasedOp, ErasedQuery, Message, Update},
    wire::Packet,
};
use chinwag_proto::{ClientId, RequestId, Sender, Serial, Timestamp};
use chinwag_services::{Blob, Condition, Store, StoreAnswer, StoreOp, StoreQuery, Version};

/// The longest pause between two random requests of a client, in milliseconds.
const PAUSE_MS_MAX: u64 = 800;

/// How long [`World::update`] waits for its reply, in milliseconds.
const REPLY_WITHIN_MS: u64 = 30_000;

/// A client with its session.
pub(super) struct Client {
    /// Whether the client begins further requests by itself.
    pub is_random: bool,
    /// The identifier of its present or last request.
    id: RequestId,
    seen: Timestamp,
    request: Option<Message>,
    /// The true time at which the request was first sent.
    sent_at: u64,
    /// Whether its last update took effect.
    was_granted: bool,
    /// The text of its last acquisition, until it gives the lock up or learns of its loss.
    holder: Option<String>,
    /// The version of [`SETTING`] that it has last read.
    version: Option<Version>,
    /// The replica that gets the next request.
    target: Endpoint,
    due: u64,
}

/// Returns the update that takes a free lock.
pub fn acquire(holder: &str, ttl_ms: u64) -> StoreOp {
    guarded(Condition::Absent(LOCK.into()), write(LOCK, holder, Some(ttl_ms)))
}

/// Returns the update that extends a lease.
pub fn renew(holder: &str, ttl_ms: u64) -> StoreOp {
    guarded(is_held_by(holder), write(LOCK, holder, Some(ttl_ms)))
}

impl Client {
    pub fn new(id: ClientId) -> Self {
        Self {
            is_random: false,
            id: RequestId { client: id, serial: Serial::default() },
            seen: Timestamp::zero(1),
            request: None,
            sent_at: 0,
            was_granted: false,
            holder: None,
            version: None,
            target: 0,
            due: 0,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.request.is_none()
    }
}

impl World {
    /// Lets a client send an update, first to this replica. Returns whether it took effect, or `None` if no
    /// reply comes within 30 seconds.
    pub fn update(&mut self, client: usize, replica: usize, op: StoreOp) -> Option<bool> {
        self.clients[client].target = replica as Endpoint;
        self.begin_update(client, op);
        self.send_request(client);
        let is_answered = self.pass_until(REPLY_WITHIN_MS, |world| world.clients[client].is_idle());
        is_answered.then_some(self.clients[client].was_granted)
    }

    pub(super) fn wake_client_after(&mut self, index: usize, ms: u64) {
        self.clients[index].due = self.now + ms * 1_000;
        self.after(ms, Scheduled::Client(index));
    }

    /// Sends the next request of a client, or repeats the present one.
    pub(super) fn wake_client(&mut self, index: usize) {
        let client = &mut self.clients[index];
        if client.due != self.now || client.is_idle() && !client.is_random {
            return;
        }
        if !client.is_idle() || self.random.chance(300) {
            client.target = self.random.below(self.settings.replicas) as Endpoint;
        }
        if client.is_idle() {
            self.begin_at_random(index);
        }
        self.send_request(index);
    }

    pub(super) fn on_reply(&mut self, index: usize, bytes: &[u8]) {
        let Ok((_, packet)) = self.codec.decode(bytes) else {
            return self.fail("every reply can be decoded".into());
        };
        let client = &mut self.clients[index];
        match (packet, client.request.clone()) {
            (
                Packet::Message(Message::UpdateReply { id, ts, decided }),
                Some(Message::Update(update)),
            ) if id == client.id => {
                let is_granted = !matches!(
                    decided.as_ref().map(ErasedOp::get::<Store>),
                    Some(StoreOp::Unexpected(_))
                );
                client.seen.merge(&ts);
                client.was_granted = is_granted;
                if !is_granted && is_of_lock(update.op.get::<Store>()) {
                    client.holder = None;
                }
                let sent_at = client.sent_at;
                self.log(|| format!("fe{index}: {:?} at {ts:?}: {is_granted}", update.op));
                self.count("updates answered");
                if is_granted {
                    let kind =
                        self.oracle.on_granted(update.op.get::<Store>(), ts, sent_at..self.now);
                    self.count(kind);
                } else {
                    self.count("batches declined");
                }
            }
            (Packet::Message(Message::QueryReply { id, ts, answer }), Some(_))
                if id == client.id =>
            {
                let StoreAnswer::Items(items) = answer.into_typed::<Store>() else {
                    return self.fail("a reply fits its request".into());
                };
                client.seen.merge(&ts);
                client.version = items.first().map(|item| item.version);
            }
            // The client repeats a refused request after its timeout.
            _ => return,
        }
        self.clients[index].request = None;
        let pause_ms = self.random.below(PAUSE_MS_MAX);
        self.wake_client_after(index, pause_ms);
    }

    fn begin_at_random(&mut self, index: usize) {
        let ttl_ms = self.settings.lease_ms;
        let client = &mut self.clients[index];
        let text = format!("fe{index}#{}", client.id.serial.number + 1);
        let both = PAIR.map(|key| write(key, &text, None)).to_vec();
        let op = match (self.random.below(20), client.holder.clone()) {
            (0..9, None) => acquire(client.holder.insert(text), ttl_ms),
            (0..8, Some(holder)) => renew(&holder, ttl_ms),
            (8, Some(holder)) => {
                client.holder = None;
                self.oracle.on_release(&holder);
                guarded(is_held_by(&holder), StoreOp::Delete(LOCK.into()))
            }
            (9..12, _) => write(&format!("presence/{index}"), "here", Some(ttl_ms)),
            (12..14, _) => StoreOp::Batch { conditions: Vec::new(), changes: both },
            (14, _) => StoreOp::Batch {
                conditions: vec![Condition::Absent(PAIR[0].into())],
                changes: both,
            },
            (15, _) => StoreOp::DeletePrefix("pair/".into()),
            // The text stays the same, so only the version shows that another client has written.
            (16..18, _) => {
                let key = SETTING.to_owned();
                let condition = match client.version {
                    Some(version) => Condition::Version { key, any_of: vec![version] },
                    None => Condition::Absent(key),
                };
                guarded(condition, write(SETTING, "on", None))
            }
            _ => {
                client.id.serial.number += 1;
                let query = StoreQuery::Read(vec![SETTING.into()]);
                let prev = client.seen.clone();
                client.request = Some(Message::Query {
                    id: client.id,
                    prev,
                    query: ErasedQuery::new::<Store>(query),
                });
                return;
            }
        };
        self.begin_update(index, op);
    }

    fn begin_update(&mut self, index: usize, op: StoreOp) {
        let client = &mut self.clients[index];
        client.id.serial.number += 1;
        client.sent_at = self.now;
        client.request = Some(Message::Update(Update {
            id: client.id,
            period: 0,
            acknowledged: client.id.serial,
            prev: client.seen.clone(),
            op: ErasedOp::new::<Store>(op),
            time_ms: 0,
        }));
    }

    fn send_request(&mut self, index: usize) {
        let client = &self.clients[index];
        let request = client.request.as_ref().expect("the request has begun");
        let bytes = self.codec.encode_message(Sender::FrontEnd(client.id.client), request);
        let bytes = bytes.expect("a request is short");
        let replicas = self.settings.replicas as Endpoint;
        let first = client.target;
        for copy in 0..self.settings.copies as Endpoint {
            self.send(replicas + index as Endpoint, (first + copy) % replicas, bytes.clone());
        }
        self.wake_client_after(index, 300 + self.settings.delay_ms);
    }
}

fn is_of_lock(op: &StoreOp) -> bool {
    let StoreOp::Batch { conditions, .. } = op else { return false };
    matches!(&conditions[..], [Condition::Absent(key) | Condition::Equals { key, .. }] if key == LOCK)
}

fn is_held_by(holder: &str) -> Condition {
    Condition::Equals { key: LOCK.into(), value: holder.into() }
}

fn guarded(condition: Condition, change: StoreOp) -> StoreOp {
    StoreOp::Batch { conditions: vec![condition], changes: vec![change] }
}

fn write(key: &str, text: &str, ttl_ms: Option<u64>) -> StoreOp {
    StoreOp::Write { key: key.into(), value: Blob::Text(text.into()), ttl_ms }
}
