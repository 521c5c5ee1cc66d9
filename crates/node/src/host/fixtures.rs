//! The values and the neighbouring parts that the tests of a part need.

use super::{
    Context, Counters, Envelope, HostConfig, journal::Journal, outbox::Outbox,
    state_machine::StateMachine,
};
use crate::{
    storage::{Checkpoint, MemoryStorage, Saved, Storage, StorageError},
    transport::Address,
    wire::{ClusterId, Codec, Packet},
};
use chinwag_proto::{
    ClientId, Effects, Input, Membership, Message, ReplicaId, ReplicaManager, RequestId, Rows,
    Sender, Serial, Update,
};
use chinwag_services::Counter;
use std::{net::SocketAddr, sync::Arc, time::Duration};

pub const MS: Duration = Duration::from_millis(1);
pub const SECOND: Duration = Duration::from_secs(1);
pub const MEMBERS: Membership = Membership::of(2);
pub const PEER: ReplicaId = ReplicaId(1);

pub fn address(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// Returns the settings of the first of two replicas.
pub fn config() -> HostConfig {
    HostConfig::without_handshake(
        ReplicaManager::new(ReplicaId(0), MEMBERS),
        Codec::new(ClusterId(7), MEMBERS),
    )
}

/// Returns the first update of a client, which depends on this number of the peer's updates.
pub fn update(client: u64, of_peer: u64) -> Update<Counter> {
    let id = RequestId { client: ClientId(client), serial: Serial::default() };
    Update {
        id,
        period: 0,
        acknowledged: id.serial,
        prev: MEMBERS.zero().with(PEER, of_peer),
        op: 1,
        time_ms: 0,
    }
}

pub fn from_client(now: Duration, client: ClientId) -> Envelope<'static> {
    Envelope { now, sender: Sender::FrontEnd(client), from: address(9).into(), bytes: &[0; 40] }
}

/// Storage in memory that can be full, and counts its syncs.
#[derive(Debug, Default)]
pub struct TestStorage {
    memory: MemoryStorage,
    pub is_full: bool,
    /// Whether a checkpoint ends only if the host waits for it.
    pub is_slow: bool,
    pub syncs: u32,
}

impl Storage for TestStorage {
    fn load(&mut self) -> Result<Saved, StorageError> {
        self.memory.load()
    }

    fn reserve(&mut self, _bytes: usize) -> Result<(), StorageError> {
        if self.is_full { Err(StorageError::NoSpace { path: "journal".into() }) } else { Ok(()) }
    }

    fn append(&mut self, batch: &[u8]) -> Result<(), StorageError> {
        self.memory.append(batch)
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.syncs += 1;
        Ok(())
    }

    fn begin_checkpoint(&mut self, checkpoint: Checkpoint) -> Result<(), StorageError> {
        self.reserve(checkpoint.root_bytes())?;
        self.memory.begin_checkpoint(checkpoint)
    }

    fn finish_checkpoint(&mut self, wait: bool) -> Result<Option<Arc<dyn Rows>>, StorageError> {
        if self.is_slow && !wait { Ok(None) } else { self.memory.finish_checkpoint(wait) }
    }
}

/// The parts on which most other parts depend, for an empty replica.
pub type Parts = Context<Counter, TestStorage, Counters>;

impl Parts {
    pub fn new(config: &HostConfig) -> Self {
        let mut observer = Counters::default();
        let (journal, saved) =
            Journal::open(TestStorage::default(), config, Duration::ZERO).unwrap();
        let (machine, ..) =
            StateMachine::recover(config.node.clone(), saved, &mut observer).unwrap();
        Self { now: Duration::ZERO, machine, journal, outbox: Outbox::new(config, &[]), observer }
    }

    /// Lets the protocol handle a message, and queues the changes.
    pub fn step(&mut self, sender: Sender, message: Message<Counter>) {
        let mut fx = Effects::default();
        self.machine.step(Input::Message(sender, message), &mut fx, &mut self.observer).unwrap();
        self.journal.queue(&mut fx.journal);
    }

    pub fn record(&mut self, update: Update<Counter>) {
        self.step(Sender::FrontEnd(update.id.client), Message::Update(update));
    }

    /// Returns the packets that were queued for a certain address.
    pub fn sent(&mut self) -> Vec<(Address, Packet<Counter>)> {
        let released = self.outbox.take_released(&mut self.observer);
        released
            .iter()
            .map(|(to, bytes)| (*to, self.outbox.codec().decode(bytes).unwrap().1))
            .collect()
    }
}
