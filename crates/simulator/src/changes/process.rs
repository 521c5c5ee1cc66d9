//! A process with its data directory: a member, a reader, or a reader that becomes a member. It starts and
//! steps as `server` does.

use super::Tally;
use crate::{
    disk::{SharedCell, SimDisk, SimStorage, Written},
    random::Random,
};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    host::{
        Applicant, BATCH_INPUTS_MAX, Host, HostConfig, HostError, Input, Output,
        conversion::promote_in,
    },
    protocol::{Replica, ServiceTable},
    storage::{FileStorage, StorageError},
};
use chinwag_proto::{Group, Member, MemberName, ReplicaId, ReplicaManager, Rules};
use std::{collections::VecDeque, net::SocketAddr, time::Duration};

/// The journal grows by this many bytes at a time.
const EXTENT: usize = 2_048;

/// A checkpoint begins after batches of this size, in bytes.
const CHECKPOINT_BYTES: usize = 4_096;

/// Whether a process will run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessState {
    /// The process runs, or restarts by itself.
    Supervised,
    /// The machine is off until the operator brings it back.
    Absent,
    /// The process has ended with a final error, or the operator has ended it.
    Ended,
}

/// A process of a run.
pub struct Process {
    /// The host, while it runs.
    pub host: Option<Host>,
    /// Whether the process will run.
    pub state: ProcessState,
    /// The last error with which the host has ended.
    pub error: Option<HostError>,
    pub(super) address: SocketAddr,
    pub(super) directory: u32,
    /// The member that its data directory belongs to. `None` for a reader.
    pub(super) name: Option<MemberName>,
    /// The member of an interrupted promotion. The disk tells whether that has taken effect.
    pub(super) promoted: Option<MemberName>,
    pub(super) applicant: Option<Applicant>,
    pub(super) manager: Option<ReplicaManager>,
    /// The disk, while the host does not run.
    pub(super) disk: SimDisk,
    pub(super) written: Written,
    pub(super) inbox: VecDeque<(SocketAddr, Vec<u8>)>,
    /// The time of the next step.
    pub(super) due: Option<u64>,
    /// Until this time, the process exchanges messages only with clients.
    pub(super) isolated_until: u64,
    pub(super) paused_until: u64,
    /// How long the process stays down after its next power loss.
    pub(super) down_ms: u64,
    pub(super) started_at: u64,
    /// The members whose addresses the host has got.
    known_members: Vec<Member>,
}

impl Process {
    pub(super) fn new(address: SocketAddr, directory: u32) -> Self {
        Self {
            host: None,
            state: ProcessState::Supervised,
            error: None,
            address,
            directory,
            name: None,
            promoted: None,
            applicant: None,
            manager: None,
            disk: SimDisk::default(),
            written: SharedCell::default(),
            inbox: VecDeque::new(),
            due: None,
            isolated_until: 0,
            paused_until: 0,
            down_ms: 100,
            started_at: 0,
            known_members: Vec::new(),
        }
    }

    /// Returns the replica, while the host runs.
    pub fn replica(&self) -> Option<&Replica> {
        self.host.as_ref().map(|host| &host.state().replica)
    }

    /// Returns the member that the data directory belongs to, or `None` for a reader.
    pub fn name(&self) -> Option<MemberName> {
        self.name
    }

    /// Returns whether the process wants to join with an address at which nobody listens.
    pub(super) fn is_misplaced(&self) -> bool {
        self.applicant
            .as_ref()
            .is_some_and(|applicant| applicant.address.parse() != Ok(self.address))
    }

    /// Opens the host. A reader begins with the members in `group`.
    pub(super) fn open(
        &mut self,
        shared: &Config,
        rules: &'static Rules,
        fragment: usize,
        group: Option<Group>,
        now: u64,
    ) -> Result<(), HostError> {
        if let Some(name) = self.promoted.take() {
            let mut disk = SimDisk { left: None, ..self.disk.clone() };
            disk.disk.fails_at = None;
            let is_member =
                FileStorage::on(disk, &shared.identity(ServiceTable::of::<Tally>(), name.id), None)
                    .is_ok();
            self.name = is_member.then_some(name);
        }
        let id = self.name.map_or(ReplicaId::READER, |name| name.id);
        let mut random = Random::of(&[now, self.directory.into()]);
        let replica = shared.replica.clone().map(|replica| ReplicaConfig { id: id.0, ..replica });
        let config = Config { replica, ..shared.clone() };
        let secret = [(); 24].map(|()| random.below(256) as u8);
        let mut config = HostConfig::of(
            &config,
            ServiceTable::of::<Tally>(),
            random.below(1 << 16) as u16,
            secret,
        );
        config.checkpoint_bytes_min = CHECKPOINT_BYTES;
        config.manager = config.manager.with_rules(rules);
        if fragment > 0 {
            config.codec = config.codec.with_records_max(fragment);
        }
        if let Some(group) = group
            && self.name.is_none()
        {
            let members: Vec<_> = group.members().map(|(name, _)| name.id).collect();
            config.first_source = random.pick(&members);
            config.first_group = Some(group);
            config.applicant = self.applicant.clone();
        }
        let identity = shared.identity(ServiceTable::of::<Tally>(), id);
        let file = match FileStorage::on(self.disk.clone(), &identity, None) {
            Err(StorageError::Uninitialised { .. }) => {
                FileStorage::on(self.disk.clone(), &identity, Some(self.directory.into()))
            }
            opened => opened,
        };
        self.written = SharedCell::default();
        let storage = SimStorage {
            service: ServiceTable::of::<Tally>(),
            file: file?.with_extent(EXTENT),
            mutation: None,
            me: (id, shared.membership()),
            written: self.written.clone(),
            late: None,
            random,
            polls_left: 0,
        };
        self.manager = Some(config.manager.clone());
        self.started_at = now;
        self.known_members.clear();
        self.host = Some(Host::open(config, storage, (), Duration::ZERO)?);
        Ok(())
    }

    /// Turns the data directory of a reader into that of a member.
    pub(super) fn promote(&mut self, shared: &Config, name: MemberName) -> Result<(), HostError> {
        self.promoted = Some(name);
        let [reader, member] =
            [ReplicaId::READER, name.id].map(|id| shared.identity(ServiceTable::of::<Tally>(), id));
        let storage = FileStorage::on(self.disk.clone(), &reader, None)?.with_extent(EXTENT);
        let manager = self.manager.as_ref().expect("the reader has run");
        self.disk = promote_in(ServiceTable::of::<Tally>(), storage, manager, name, &member)?;
        Ok(())
    }

    /// Does one round of `server::serve`. Returns `None` if the host does not run.
    pub(super) fn step(&mut self, now: u64) -> Option<Result<Output, HostError>> {
        let host = self.host.as_mut()?;
        let time = Duration::from_micros(now - self.started_at);
        update_addresses(host, &mut self.known_members);
        let count = self.inbox.len().min(BATCH_INPUTS_MAX);
        let mut handle = || {
            for (from, bytes) in self.inbox.drain(..count) {
                host.handle_input(time, Input::Message { from: from.into(), bytes: &bytes })?;
            }
            host.handle_input(time, Input::Tick)?;
            update_addresses(host, &mut self.known_members);
            host.commit(time)
        };
        Some(handle())
    }

    /// Ends the host. Its files keep all written bytes.
    pub(super) fn stop(&mut self) {
        if let Some(host) = self.host.take() {
            self.disk = host.into_storage::<SimStorage>().file.disk().clone();
        }
        self.inbox.clear();
        self.due = None;
    }

    /// Returns the disk, whether the host runs or not.
    pub(super) fn disk(&mut self) -> &mut SimDisk {
        match &mut self.host {
            Some(host) => host.storage_mut::<SimStorage>().file.disk(),
            None => &mut self.disk,
        }
    }
}

/// Passes the addresses of all members to the host after each change of its group, as the server does.
fn update_addresses(host: &mut Host, known: &mut Vec<Member>) {
    if *known == host.group().entries {
        return;
    }
    let group = host.group().clone();
    for (name, member) in group.members() {
        host.set_peer(name.id, member.address.parse().expect("a run has no names to look up"));
    }
    *known = group.entries;
}
