//! Shared fixtures for the unit tests of the host's parts: a cluster of two replicas that runs a counter.

use super::{
    Envelope, HostConfig, HostParts,
    durability::{journal::Journal, outbox::Outbox},
    observer::Observers,
    state_machine::{StateMachine, StepLimits},
    statistics::Statistics,
};
use crate::{
    protocol::{
        Change, Effects, ErasedOp, ErasedQuery, Input, LogRecord, Message, ServiceVTable, Update,
    },
    storage::{Checkpoint, MemoryStorage, SavedState, Storage, StorageError},
    transport::Address,
    wire::{ClusterId, Codec, Header, Packet, payload::Kind},
};
use chinwag_proto::{
    Sender,
    causal::{ClientId, ReplicaId, RequestId, Serial},
    membership::Membership,
    node::ReplicaNode,
    storage::Rows,
};
use chinwag_service::{
    demos::Counter,
    store::{Store, StoreOp},
};
use std::{any::Any, net::SocketAddr, sync::Arc, time::Duration};

pub const MS: Duration = Duration::from_millis(1);
pub const SECOND: Duration = Duration::from_secs(1);
pub const MEMBERS: Membership = Membership::new(2);
pub const PEER: ReplicaId = ReplicaId(1);

pub const COUNTER: &ServiceVTable = ServiceVTable::for_service::<Counter>();
pub const STORE: &ServiceVTable = ServiceVTable::for_service::<Store>();

/// Returns the operation that adds this amount to the counter.
pub fn add(amount: i64) -> ErasedOp {
    ErasedOp::new::<Counter>(amount)
}

/// Returns the query for the total of the counter.
pub fn total() -> ErasedQuery {
    ErasedQuery::new::<Counter>(())
}

pub fn address(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// Returns the settings of the first of two replicas.
pub fn config() -> HostConfig {
    HostConfig {
        grace: Duration::ZERO,
        ..HostConfig::new(
            ReplicaNode::new(ReplicaId(0), MEMBERS),
            Codec::new(ClusterId(7), MEMBERS, COUNTER),
        )
    }
}

/// Returns the first update of a client, which depends on this number of the peer's updates.
pub fn update(client: u64, peer_updates: u64) -> Update {
    let id = RequestId { client: ClientId(client), serial: Serial::default() };
    let prev = MEMBERS.zero().with(PEER, peer_updates);
    Update::new(add(1), prev, id, id.serial, Default::default())
}

/// Returns the change that logs the peer's update with this number, which depends on all earlier ones.
pub fn store_change(number: u64, op: StoreOp) -> Change {
    let update = Update { op: ErasedOp::new::<Store>(op), ..update(number, number - 1) };
    let replica_ts = MEMBERS.zero().with(PEER, number);
    Change::Log {
        records: vec![Arc::new(LogRecord::new(PEER, replica_ts.clone(), update))],
        replica_ts,
    }
}

pub fn header(sender: Sender) -> &'static Header {
    Box::leak(Box::new(config().codec.header(sender, Kind::ToReplica)))
}

pub(super) fn from_client(now: Duration, client: ClientId) -> Envelope<'static> {
    Envelope {
        now,
        header: header(Sender::FrontEnd(client)),
        from: address(9).into(),
        bytes: &[0; 40],
        waited_for: None,
    }
}

/// Storage in memory that can be full or slow.
#[derive(Debug, Default)]
pub struct TestStorage {
    memory: MemoryStorage,
    pub is_full: bool,
    /// Whether a checkpoint ends only if the host waits for it.
    pub is_slow: bool,
}

impl Storage for TestStorage {
    fn load(&mut self) -> Result<SavedState, StorageError> {
        self.memory.load()
    }

    fn reserve(&mut self, _bytes: usize) -> Result<(), StorageError> {
        if self.is_full { Err(StorageError::NoSpace { path: "journal".into() }) } else { Ok(()) }
    }

    fn append(&mut self, batch: &[u8]) -> Result<(), StorageError> {
        self.memory.append(batch)
    }

    fn sync(&mut self) -> Result<(), StorageError> {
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
pub(super) type Parts = HostParts;

impl Parts {
    pub fn new(config: &HostConfig) -> Self {
        let statistics = Statistics::new(config.node.id);
        let mut observer = Observers { statistics, outside: Box::new(()) };
        let journal = Journal::new(Box::new(TestStorage::default()), config, Duration::ZERO);
        let replica =
            crate::protocol::empty_replica(COUNTER, config.node.membership.replicas.into());
        let (machine, _) = StateMachine::start(config.node.clone(), replica, &mut observer);
        Self { now: Duration::ZERO, machine, journal, outbox: Outbox::new(config, 0), observer }
    }

    pub fn storage(&mut self) -> &mut TestStorage {
        (self.journal.storage_mut() as &mut dyn Any).downcast_mut().unwrap()
    }

    /// Lets the protocol handle a message, and queues the changes.
    pub fn step(&mut self, sender: Sender, message: Message) {
        let mut fx = Effects::default();
        let input = Input::Message(sender, message);
        let limits =
            StepLimits { window: None, discard_records_max: usize::MAX, holds_proposals: false };
        COUNTER.scope(|| self.machine.step(input, limits, &mut fx, &mut self.observer)).unwrap();
        self.journal.queue(&mut fx.journal);
    }

    pub fn record(&mut self, update: Update) {
        self.step(Sender::FrontEnd(update.id.client), Message::Update(update));
    }

    /// Returns the packets that were queued for a certain address.
    pub fn sent(&mut self) -> Vec<(Address, Packet)> {
        let released = self.outbox.take_released(&mut self.observer);
        released
            .iter()
            .map(|(to, bytes)| (*to, self.outbox.codec().decode(bytes).unwrap().1))
            .collect()
    }
}
