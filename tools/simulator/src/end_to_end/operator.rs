//! Simulates the operator of a cluster, who starts and stops processes, runs commands, and follows the advice
//! in their errors and in `docs/operate/disks.md`. This tests that the advice leads back to a working
//! cluster. The operator knows which machines are gone for good, but the commands do not.
//!
//! Some terms: the *epoch* numbers the cluster configurations. A restore begins a new *timeline*, a history
//! that is separate from the earlier one. An *old copy* is an outdated copy of a data directory. An *audit*
//! compares the values of the members, and *outvotes* one that differs from the majority.
//!
//! A *task* is an action of the operator that the plan lists among its faults (see `plan/fault.rs`). Commands
//! run in `console.rs`, and start from a *cluster view*: what each reachable replica reports about itself.

use super::{
    EndToEnd, Replicas,
    console::Console,
    oracle::{Oracle, updates_of},
};
use crate::{
    cluster::{node_address, restarts::is_state_loss},
    end_to_end::ledger::{Entry, Ledger, Second, Tags, WRONG},
    machine::{EXTENT, Node, damage::Damage, disk::SimDisk},
    outcome::Feature,
    plan::{
        Plan,
        fault::{Fault, Kind, PlannedFault},
    },
    random::Random,
};
use chinwag_model_catalogue::application::Payload;
use chinwag_node::{
    admin::{ClusterView, CommandError, Configure, Environment, Remove, RestoreAdvice},
    protocol::{ErasedOp, Message, ServiceVTable, Update},
    replica::{Applicant, HostError, conversion},
    storage::{
        Backup, BackupHeader, Disk, FileStorage, FirstMember, Identity, Storage, StorageError,
        StoredReplica, journal_number, journal_reader::STOPPED,
    },
    wire::{Conflict, Packet},
};
use chinwag_proto::{
    Sender,
    causal::{ClientId, LogRecord, ReplicaId, RequestId, Serial, Timestamp},
    membership::{KeyId, Member, MemberName, MemberState, Setting, Timeline},
    node::ReplicaNode,
};
use std::{
    collections::BTreeSet,
    net::SocketAddr,
    time::{Duration, UNIX_EPOCH},
};

/// The wall-clock time at which a run starts, in microseconds since 1970. A restore derives its timeline from
/// the wall clock.
const START_TIME_MICROS: u64 = 1_800_000_000_000_000;

/// How long each command waits for its outcome.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);

/// An address at which nobody listens.
const UNREACHABLE_IP: [u8; 4] = [10, 9, 9, 9];

const REMOVAL_IS_DURABLE: &str = "a removal succeeds only when a quorum has stored it";

/// The state of the simulated operator.
pub(super) struct Operator {
    random: Random,
    /// The tasks in progress, in the order in which they began.
    running: Vec<Kind>,
    /// The number of the newest data directory. Founding members have the lowest ones.
    directory: u32,
    /// The number of the newest key. Zero while all replicas have the operator's key.
    key: KeyId,
    /// The address that the next command does not reach.
    pub unreached: Option<SocketAddr>,
    backup: Option<Backup>,
    /// The machines that still have a directory from before a restore.
    abandoned: BTreeSet<ReplicaId>,
    /// The replica that has started from an old copy since the last restore.
    old_copy: Option<OldCopy>,
    /// Whether only a restore can make the replicas equal again.
    must_restore: bool,
    /// Whether all replicas need the second version of the service in the end.
    must_upgrade: bool,
}

/// A replica that was started from an old copy of its data directory.
struct OldCopy {
    replica: ReplicaId,
    /// The newest directory of the replica, until the operator puts it back.
    newest: Option<SimDisk>,
}

impl Operator {
    pub fn new(plan: &Plan) -> Self {
        Self {
            random: Random::from_seeds(&[plan.seed, 0x09e2]),
            running: Vec::new(),
            directory: 100,
            key: 0,
            unreached: None,
            backup: None,
            abandoned: BTreeSet::new(),
            old_copy: None,
            must_restore: false,
            must_upgrade: false,
        }
    }

    /// Returns whether a task can begin now. Two tasks may overlap, as if there were two operators, unless
    /// one of them restores the cluster.
    pub fn is_free_for(&self, kind: Kind) -> bool {
        let restores = |kind| matches!(kind, Kind::LoseQuorum | Kind::Restore);
        match self.running[..] {
            [] => true,
            [first] => !restores(first) && !restores(kind),
            _ => false,
        }
    }
}

// ---- the plan ----

/// Runs a task of the plan to completion. Returns false if the task does not fit the present state.
pub(super) fn run_task(world: &mut EndToEnd, task: PlannedFault) -> bool {
    // A task without a machine ignores the following facts.
    let id = ReplicaId(task.fault.machine().unwrap_or_default());
    let node = &world.cluster.nodes[id.index()];
    let name = node.name_in(&world.cluster.configuration);
    let is_free = !node.is_on && name.is_none();
    let is_on = node.is_on;
    let runs_member = node.host.is_some() && node.name.is_some();

    let mut has_begun = true;
    world.operator.running.push(task.kind());
    match (task.fault, name) {
        (Fault::Off { .. }, _) if is_on => world.cluster.switch_off(id),
        (Fault::On { .. }, _) if may_return(world, id) => world.cluster.switch_on(id, 0),
        (Fault::Follow { .. }, _) if is_free => install_read_replica(world, id),
        (Fault::Join { is_misplaced: false, .. }, _) if is_free => {
            join(world, id, node_address(id))
        }
        (Fault::Join { .. }, _) if is_free => {
            join(world, id, (UNREACHABLE_IP, node_address(id).port()).into())
        }
        (Fault::Replace { machine, old }, _) if is_free || old == machine => {
            has_begun = replace(world, id, ReplicaId(old))
        }
        (Fault::Leave { .. }, Some(name)) => {
            drop(remove(world, name, /* accepts_loss */ false))
        }
        (Fault::RemoveLost { .. }, _) => match member_at(&world.cluster, id) {
            Some(name) => drop(remove(world, name, /* accepts_loss */ true)),
            None => has_begun = false,
        },
        (Fault::LoseQuorum { other_survivors, restore_after_ms, .. }, Some(_)) if is_on => {
            let survives = |node: &Node| node.id == id || other_survivors.contains(node.id.0);
            for other in machines(&world.cluster, |node| !is_read_replica(node) && !survives(node))
            {
                world.cluster.switch_off(other);
            }
            world.pass(restore_after_ms);
            has_begun = follow_doctor(world);
        }
        (Fault::Backup { .. }, _) if runs_member => has_begun = back_up(world, id),
        (Fault::Restore { within_ms }, _) => has_begun = restore_backup(world, within_ms),
        (Fault::WrongValue { .. }, Some(_)) if runs_member => has_begun = change_value(world, id),
        (Fault::NewKey { .. }, Some(_)) if runs_member => {
            world.cluster.stop(id, world.cluster.now + 1_000);
            issue_key(world, id);
        }
        (Fault::Set { extra_acks }, _) => {
            set_ack_replicas(world, world.cluster.plan.settings.ack_replicas + extra_acks)
        }
        (Fault::Move { to, down_ms, .. }, Some(_)) if runs_member => {
            has_begun = relocate(world, id, ReplicaId(to), down_ms)
        }
        (Fault::Damage { permille, is_hidden, .. }, _) => {
            has_begun =
                damage(world, id, Damage { seed: task.at_ms, permille, is_found: !is_hidden })
        }
        (Fault::LoseJournal { down_ms, .. }, _) => has_begun = lose_journal(world, id, down_ms),
        (Fault::Upgrade { down_ms, .. }, _) => upgrade(world, id, down_ms),
        (Fault::Poison, _) => {
            world.oracle.poisons_next = true;
            world.operator.must_upgrade = true;
        }
        (Fault::OldCopy { .. }, _) if runs_member => has_begun = start_old_copy(world, id),
        (Fault::BlockedUpdate { .. }, _) => {
            has_begun = send_blocked_update(&mut world.cluster, &mut world.oracle, id)
        }
        _ => has_begun = false,
    }

    world.operator.running.pop();
    has_begun
}

/// Handles a process that has exited. Returns the violated property if the exit was
/// unjustified.
pub(super) fn on_exit(world: &mut EndToEnd, id: ReplicaId) -> Result<(), String> {
    let node = &world.cluster.nodes[id.index()];
    let is_member = node.name_in(&world.cluster.configuration).is_some();
    if node.has_left {
        if world.oracle.members.has_lost_records(&world.cluster, node) {
            return Err("a member whose records are lost never reports a clean leave".into());
        }
        if is_member {
            return Err("no healthy replica stops: a member reports that it has left".into());
        }
        return Ok(());
    }

    let error = node.error.as_ref().expect("the process has ended");
    let is_misplaced =
        node.applicant.as_ref().is_some_and(|own| own.address.parse() != Ok(node_address(id)));
    let has_old_copy = world.operator.old_copy.as_ref().is_some_and(|old| old.replica == id);
    let mut known = node.known_members.iter().filter(|known| known.state == MemberState::Active);
    let is_alone = known.all(|known| known.directory == node.directory);

    match error {
        HostError::Unreached { .. } if is_misplaced => {}
        HostError::Unreached { .. } => world.cluster.switch_on(id, 500),
        // A late reply from the earlier address looks like a second process. A supervisor tries again.
        HostError::SecondProcess { .. } if !node.hints.is_empty() => {
            world.cluster.switch_on(id, 500)
        }
        HostError::Removed { .. } if !is_member && !world.oracle.members.has_left(node) => {}
        HostError::KeyRevoked
            if !is_member
                && node.name.is_none()
                && world.oracle.members.was_key_of_member(node) => {}
        HostError::Superseded { .. } if !is_member => {}
        HostError::HoldsLostUpdates if world.oracle.members.has_lost() => {
            world.cluster.counts.add(Feature::StoppedReadReplica);
        }
        // A damaged member without peers cannot get a snapshot to repair itself.
        HostError::Storage(StorageError::Unreadable(_)) if is_damaged(node) && is_alone => {}
        _ if is_state_loss(error) && has_old_copy => on_refused_copy(world, id),
        _ if is_state_loss(error)
            && (world.operator.must_restore || world.operator.abandoned.contains(&id)) => {}
        _ => return Err(format!("no healthy replica stops: {error}")),
    }
    Ok(())
}

// ---- after the faults ----

/// Finishes an upgrade, and starts half of the machines that are off. The others are gone for good.
pub(super) fn end_faults(world: &mut EndToEnd) {
    let members =
        machines(&world.cluster, |node| node.name_in(&world.cluster.configuration).is_some());
    let best = members.into_iter().max_by_key(|id| {
        let node = &world.cluster.nodes[id.index()];
        (!world.operator.abandoned.contains(id), world.oracle.members.epoch_of(node), node.is_on)
    });

    for id in machines(&world.cluster, |_| true) {
        if world.operator.must_upgrade {
            let down_ms = world.operator.random.between(1, 1_000);
            upgrade(world, id, down_ms);
        }
        // The most up-to-date member always returns, because no command helps if no member is left.
        let returns = Some(id) == best || world.operator.random.chance(500);
        let node = &world.cluster.nodes[id.index()];
        if returns && may_return(world, id) && node.error.is_none() && !node.has_left {
            world.cluster.switch_on(id, 0);
        }
    }

    for subscriber in &mut world.subscribers {
        subscriber.upgrade(&mut world.cluster);
    }

    // The commands must also work while one member is cut off, as long as the others form a quorum.
    let voters = dispensable_voters(world);
    let EndToEnd { cluster, operator, .. } = world;
    if !voters.is_empty() && !missing_members(cluster).is_empty() {
        let cut_off = operator.random.pick(&voters);
        cluster.log(|| format!("machine {} stays cut off", cut_off.0));
        for other in machines(cluster, |_| true) {
            cluster.network.sever((cut_off.0, other.0));
        }
    }
}

/// Returns the machines of the members that can take part in consensus, provided that they would still form a
/// quorum with one fewer. Otherwise returns none.
fn dispensable_voters(EndToEnd { cluster, oracle, .. }: &EndToEnd) -> Vec<ReplicaId> {
    let voters = machines(cluster, |node| {
        node.is_on
            && node.name_in(&cluster.configuration).is_some()
            && oracle.members.epoch_of(node) == Some(cluster.configuration.epoch)
    });
    if 2 * voters.len() > cluster.configuration.members().count() + 2 { voters } else { Vec::new() }
}

/// Does the next repair that chinwag leaves to an operator. Returns `Ok` when nothing is left to repair.
/// Otherwise the error names the property to report if the repairs never finish.
pub(super) fn repair_next(world: &mut EndToEnd) -> Result<(), String> {
    if world.cluster.nodes.iter().any(|node| node.is_on && node.host.is_none()) {
        return Err("every replica restarts".into());
    }

    restore_after_old_copy(world)?;
    await_repairs(&mut world.cluster)?;
    help_stranded(world);

    if let Some(name) = missing_members(&world.cluster).first() {
        // After a reconfiguration, the member that is cut off may be needed for a quorum. `chinwag remove`
        // would say so, and the operator would repair its links.
        if dispensable_voters(world).is_empty() {
            world.cluster.repair_severed_links();
        }
        let result = remove(world, *name, /* accepts_loss */ true);
        if result.as_ref().is_err_and(|error| error.advises_restore) {
            world.cluster.counts.add(Feature::Remedy);
            if missing_members(&world.cluster).len()
                == world.cluster.configuration.members().count()
            {
                restore_any_backup(world);
            } else {
                follow_doctor(world);
            }
        }

        let mut hosts =
            world.cluster.nodes.iter().filter_map(|node| node.name.and(node.host.as_ref()));
        let cause = if hosts.any(|host| host.status().recovering) {
            "a member still starts, "
        } else if world.cluster.network.is_severed() {
            "a member is cut off, "
        } else {
            ""
        };
        return Err(format!(
            "the recommended commands lead to a writable cluster: {cause}{result:?}"
        ));
    }

    world.cluster.repair_severed_links();
    let cluster = &world.cluster;
    if cluster.configuration.members().count()
        < cluster.configuration.settings.ack_replicas().into()
    {
        add_member(world);
        return Err("every join ends".into());
    }

    let needs_snapshot =
        |node: &&Node| node.host.as_ref().is_some_and(|host| host.status().needs_snapshot);
    if let Some(node) = cluster.nodes.iter().find(needs_snapshot) {
        return Err(format!("a replica gets the snapshot that it needs: machine {}", node.id.0));
    }

    replace_wrong_values(world)
}

/// Returns the members whose machines are off, or have another data directory.
pub(super) fn missing_members(cluster: &Replicas) -> Vec<MemberName> {
    let gone = cluster.configuration.members().filter(|(name, member)| {
        let node = cluster.node_of(member);
        !node.is_on || node.name_in(&cluster.configuration) != Some(*name)
    });
    gone.map(|(name, _)| name).collect()
}

/// Handles the *stranded* processes, which know too few present members to find the cluster. Restarts them if
/// they are read replicas or subscribers, and stops them if they are former members.
fn help_stranded(world: &mut EndToEnd) {
    let cluster = &mut world.cluster;
    for id in machines(cluster, |node| node.name_in(&cluster.configuration).is_none()) {
        let node = &cluster.nodes[id.index()];
        let Some(host) = &node.host else { continue };
        let is_present = |(name, known): &(MemberName, &Member)| {
            cluster
                .configuration
                .members()
                .any(|(present, member)| present == *name && member.address == known.address)
        };
        let known = host.configuration().members().filter(is_present).count();
        let has_left = host.state().durable.leave_request().is_some();
        let needed = if has_left { cluster.configuration.members().count() / 2 + 1 } else { 1 };
        if known >= needed {
            continue;
        }

        cluster.counts.add(Feature::Stranded);
        if node.name.is_some() {
            cluster.switch_off(id);
        } else {
            cluster.stop(id, cluster.now + 1_000);
        }
    }

    world.subscribers.iter_mut().for_each(|subscriber| subscriber.restart_if_stranded(cluster));
}

// ---- members ----

/// Runs `chinwag remove`. `accepts_loss` is the operator's answer if the command warns that updates may be
/// lost.
fn remove(world: &mut EndToEnd, name: MemberName, accepts_loss: bool) -> Result<(), CommandError> {
    with_cluster_view(world, |console, view| {
        let before = view.configuration.clone();
        if accepts_loss {
            console.on_confirm =
                Some(Box::new(move |world| world.oracle.members.on_loss_confirmed(name)));
        }
        let after = Remove { name, timeout: COMMAND_TIMEOUT }.run(console, view)?;

        let is_removed = |(name, _): (MemberName, _)| !after.members().contains(&name);
        let oracle = &mut console.world.oracle;
        oracle.expect(!after.members().contains(&name), REMOVAL_IS_DURABLE);
        if before.members().any(is_removed) {
            oracle.expect(
                oracle.members.is_quorum_after(&after.configuration, &before),
                REMOVAL_IS_DURABLE,
            );
        }
        Ok(())
    })
}

/// Gives a machine a new member key, which it uses from its next start.
fn issue_key(world: &mut EndToEnd, id: ReplicaId) {
    world.operator.key += 1;
    world.cluster.nodes[id.index()].key = Some(world.operator.key);
}

/// Runs `chinwag set ack_replicas`. If it succeeds, checks that all members use the new value.
fn set_ack_replicas(world: &mut EndToEnd, count: u64) {
    let set = Configure::Set(
        Setting::AckReplicas,
        count.try_into().expect("`ack_replicas` is at least 1"),
    );
    let Ok(view) =
        with_cluster_view(world, |console, view| set.run(console, view, COMMAND_TIMEOUT))
    else {
        return;
    };
    world.cluster.counts.add(Feature::Setting);

    // A member with a newer configuration is exempt, because another operator may have changed the setting
    // again.
    let members = world
        .cluster
        .nodes
        .iter()
        .filter(|node| node.name.is_some() && node.name_in(&view.configuration).is_some());
    let all_obey = members.filter_map(|node| node.host.as_ref()).all(|host| {
        host.configuration().is_after(&view.configuration)
            || u64::from(host.status().ack_replicas) == count
    });
    world
        .oracle
        .expect(all_obey || !world.oracle.is_causal(), "`set` succeeds only when all members obey");
}

/// Opens a terminal, collects a cluster view, and runs a command with both.
fn with_cluster_view<T>(
    world: &mut EndToEnd,
    command: impl FnOnce(&mut Console<'_>, ClusterView) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let mut console = Console::open(world);
    let result = ClusterView::fetch(&mut console).and_then(|view| command(&mut console, view));
    console.tell(
        result.as_ref().map_or_else(|error| &error.message[..], |_| "the command has succeeded"),
    );
    result
}

/// Returns whether a machine is off and may start. Only one machine with a directory from before a restore
/// may run at a time, because two could form a second cluster.
fn may_return(world: &EndToEnd, id: ReplicaId) -> bool {
    let nodes = &world.cluster.nodes;
    let abandoned = &world.operator.abandoned;
    let is_alone = abandoned.iter().all(|other| !nodes[other.index()].is_on);
    let node = &nodes[id.index()];
    !node.is_on && node.disk.is_some() && (!abandoned.contains(&id) || is_alone)
}

/// Deletes the data directory of a machine, and starts a read replica there.
fn install_read_replica(world: &mut EndToEnd, id: ReplicaId) {
    world.operator.directory += 1;
    world.operator.abandoned.remove(&id);
    let mut node = Node::new(id, newest_version(&world.cluster));
    node.directory = world.operator.directory;
    world.cluster.nodes[id.index()] = node;
    world.cluster.exchange_disk(id, SimDisk::default(), 0);
}

/// Starts an empty replica on a machine, which asks to become a member with this address.
fn join(world: &mut EndToEnd, id: ReplicaId, address: SocketAddr) {
    install_read_replica(world, id);
    if world.operator.key > 0 {
        issue_key(world, id);
    }
    let node = &mut world.cluster.nodes[id.index()];
    node.applicant = Some(Applicant { address: address.to_string(), directory: node.directory });
}

/// Lets a replica join on any free machine, unless one is joining already.
fn add_member(world: &mut EndToEnd) {
    let cluster = &world.cluster;
    let free = cluster.nodes.iter().filter(|node| node.name_in(&cluster.configuration).is_none());
    if !cluster.nodes.iter().any(Node::is_applying)
        && let Some(id) = free.min_by_key(|node| node.is_on).map(|node| node.id)
    {
        join(world, id, node_address(id));
    }
}

/// Removes the member on the machine `old`, and lets a successor join on `id`. Returns false if `old` has no
/// member, or if no other running member has the newest configuration.
fn replace(world: &mut EndToEnd, id: ReplicaId, old: ReplicaId) -> bool {
    let configuration = &world.cluster.configuration;
    let has_other = world.cluster.nodes.iter().any(|node| {
        node.id != old
            && node.is_on
            && node.name_in(configuration).is_some()
            && world.oracle.members.epoch_of(node) == Some(configuration.epoch)
    });
    let Some(name) = member_at(&world.cluster, old) else { return false };

    if has_other {
        if id == old {
            join(world, id, node_address(id));
        }
        world.operator.unreached = Some(node_address(old));
        drop(remove(world, name, /* accepts_loss */ true));
        if !world.cluster.nodes[id.index()].is_on
            && world.cluster.nodes[id.index()].name_in(&world.cluster.configuration).is_none()
        {
            join(world, id, node_address(id));
        }
    }
    has_other
}

/// Exchanges the data directories of two machines. Each member there gets the addresses of its peers.
fn relocate(world: &mut EndToEnd, from: ReplicaId, to: ReplicaId, down_ms: u64) -> bool {
    let cluster = &mut world.cluster;
    let other = &cluster.nodes[to.index()];
    let is_free = !other.is_on
        && member_at(cluster, to).is_none()
        && other.name_in(&cluster.configuration).is_none();
    let is_member = other.name.is_some() && other.name_in(&cluster.configuration).is_some();
    if !is_free && !is_member || [from, to].iter().any(|id| world.operator.abandoned.contains(id)) {
        return false;
    }

    if is_free {
        cluster.nodes[to.index()] = Node::new(to, other.service);
    }
    for id in [from, to] {
        cluster.stop(id, cluster.now + down_ms * 1_000);
    }

    cluster.nodes.swap(from.index(), to.index());
    cluster.nodes[from.index()].id = from;
    cluster.nodes[to.index()].id = to;

    for id in [from, to] {
        let peers = machines(cluster, |node| {
            node.id != id && node.name_in(&cluster.configuration).is_some()
        });
        cluster.nodes[id.index()].hints = peers.into_iter().map(node_address).collect();
        if cluster.nodes[id.index()].is_on {
            cluster.switch_on(id, down_ms);
        }
    }
    true
}

// ---- wrong values ----

/// Restarts a member with a changed value in its checkpoint.
fn change_value(world: &mut EndToEnd, id: ReplicaId) -> bool {
    let cluster = &mut world.cluster;
    cluster.stop(id, cluster.now + 1_000);
    let node = &mut cluster.nodes[id.index()];

    let entry = Entry { version: node.service.version, ..Entry::new(WRONG, Payload::Noop) };
    let op = if entry.version == 1 { entry.erased() } else { ErasedOp::new::<Second>(entry) };
    let zero = cluster.config.membership.zero();
    let record = LogRecord::new(
        ReplicaId(0),
        zero.with(ReplicaId(0), 1),
        plain_update(ClientId(0), zero, op),
    );

    let identity = cluster.config.identity_of(node.service, node.entry());
    let disk = node.disk.clone().expect("the member has run");
    let storage = FileStorage::open_on(disk, &identity, None)
        .expect("the member has just used this disk")
        .with_extent(EXTENT);
    let replica_node = node.replica_node(&cluster.config);
    // This fails if the service panics on a stored update.
    let Ok(disk) =
        conversion::rewrite(node.service, storage, &replica_node, &identity, |replica| {
            replica.causal.value.apply(&record)
        })
    else {
        return false;
    };

    node.disk = Some(disk);
    world.oracle.members.on_wrong_value(node.directory);
    true
}

/// Gives all replicas the right value, if any member still has it.
fn replace_wrong_values(world: &mut EndToEnd) -> Result<(), String> {
    let cluster = &world.cluster;
    let is_wrong =
        |node: &Node| node.replica().is_some_and(|own| Ledger::from_erased(own.value()).is_wrong);
    let find = |wrong| {
        let mut members =
            cluster.nodes.iter().filter(|node| node.name.is_some() && is_wrong(node) == wrong);
        members.find_map(|node| node.name_in(&cluster.configuration))
    };

    let right = find(/* wrong */ false);
    if let (Some(name), Some(right)) = (find(/* wrong */ true), right) {
        let wrong = world.oracle.members.with_wrong_value(&cluster.configuration);
        let is_minority = 2 * wrong.len() < cluster.configuration.members().count();
        let node = cluster.node_of(&cluster.configuration.entries[name.id.index()]);
        let alarm = node.host.as_ref().and_then(|host| host.status().divergence);
        if !alarm.is_some_and(|alarm| alarm.is_outvoted || !is_minority) {
            return Err("an audit finds each wrong value".into());
        }

        if !is_minority {
            let source = cluster.node_of(&cluster.configuration.entries[right.id.index()]).id;
            restore_directory(world, source, source);
        } else if remove(world, name, /* accepts_loss */ false).is_err() {
            // The removal may have failed because it would leave fewer members than `ack_replicas`.
            add_member(world);
        }
        return Err("a removal or a restore ends a wrong value".into());
    }

    // Audits do not cover read replicas, so reinstall those that differ from the members.
    let has_data = |node: &Node| node.host.as_ref().is_some_and(|host| !host.awaits_data());
    let differing = machines(cluster, |node| {
        is_read_replica(node) && has_data(node) && is_wrong(node) == right.is_some()
    });
    differing.iter().for_each(|id| install_read_replica(world, *id));
    if differing.is_empty() {
        Ok(())
    } else {
        Err("a new read replica gets the value of the members".into())
    }
}

// ---- damage ----

/// Returns whether the replica runs with its data, so that a fault can damage it.
fn can_be_damaged(node: &Node) -> bool {
    node.host.as_ref().is_some_and(|host| !host.awaits_data()) && !node.is_applying()
}

/// Corrupts rows of a replica. Returns whether the fault could be injected.
fn damage(world: &mut EndToEnd, id: ReplicaId, new: Damage) -> bool {
    let node = &mut world.cluster.nodes[id.index()];
    if !can_be_damaged(node) {
        return false;
    }

    let mut damage = node.disk().expect("the host is running").damage.lock();
    *damage = Damage { is_found: damage.is_found || new.is_found, ..new };
    true
}

/// Stops a replica cleanly, and deletes its journal. Returns whether the fault could be injected.
fn lose_journal(world: &mut EndToEnd, id: ReplicaId, down_ms: u64) -> bool {
    let node = &mut world.cluster.nodes[id.index()];
    let is_alone =
        node.host.as_ref().is_some_and(|host| host.configuration().members().count() == 1);
    if !can_be_damaged(node)
        || is_alone
        || node.may_stop
        || node.host.as_mut().expect("the host is running").close().is_err()
    {
        return false;
    }

    world.cluster.stop(id, world.cluster.now + down_ms * 1_000);
    let disk =
        world.cluster.nodes[id.index()].disk.as_mut().expect("a stopped host leaves its disk");
    let names = disk.names().expect("the disk works");
    if !names.iter().any(|name| name == STOPPED) {
        return false;
    }

    for name in names.iter().filter(|name| journal_number(name).is_some()) {
        disk.remove(name).expect("the disk works");
    }
    true
}

/// Reveals all damage, as a background scan would, and returns an error while a member is still damaged.
/// Gives such a member up only if no intact member can send it a usable snapshot.
fn await_repairs(cluster: &mut Replicas) -> Result<(), String> {
    let mut damaged = machines(cluster, |node| node.host.is_some());
    damaged.retain(|id| {
        let node = &mut cluster.nodes[id.index()];
        let damage = node.disk().expect("the host is running").damage.clone();
        let mut damage = damage.lock();
        damage.is_found = damage.permille > 0;
        node.name.is_some() && (damage.is_found || node.has_only_summary())
    });
    let Some(&id) = damaged.first() else { return Ok(()) };

    let node = &cluster.nodes[id.index()];
    let own = node.replica().expect("the host is running");
    let is_member =
        |node: &Node| node.name.is_some() && node.name_in(&cluster.configuration).is_some();
    let intact =
        cluster.nodes.iter().filter(|other| is_member(other) && !damaged.contains(&other.id));
    let has_source = intact
        .filter_map(Node::replica)
        .any(|source| source.replica_ts().covers(own.discarded()) && source.epoch() >= own.epoch());

    if !has_source || !is_member(node) {
        cluster.log(|| format!("machine {} gets no snapshot, and is given up", id.0));
        cluster.switch_off(id);
    }
    cluster.repair_severed_links();
    Err(format!("a damaged member repairs itself: machine {}", id.0))
}

// ---- backups, old copies and upgrades ----

/// Takes a backup of `source`, and keeps it for later restores. Returns whether that succeeded.
fn back_up(world: &mut EndToEnd, source: ReplicaId) -> bool {
    let Some(backup) = Console::open(world).backup(source) else { return false };
    world.cluster.counts.add(Feature::Backup);
    world.operator.backup = Some(backup);
    true
}

/// Restores the directory that `chinwag doctor` names. Returns false if it advises no restore.
fn follow_doctor(world: &mut EndToEnd) -> bool {
    let advice = with_cluster_view(world, |console, view| {
        view.check_one_cluster()?;
        Ok(RestoreAdvice::find(console, view))
    });
    let Ok(Some(RestoreAdvice { best: Some((address, best)), .. })) = advice else { return false };
    world.oracle.expect(!best.is_damaged, "`doctor` advises no damaged directory");

    let cluster = &world.cluster;
    let source = machines(cluster, |node| node_address(node.id).to_string() == address)[0];
    let members =
        machines(cluster, |node| node.is_on && node.name_in(&cluster.configuration).is_some());
    let target =
        if members.contains(&source) { source } else { *members.first().unwrap_or(&source) };
    restore_directory(world, source, target);
    true
}

/// Stops all members, restores the directory of `source` on `target`, and lets the other survivors join.
fn restore_directory(world: &mut EndToEnd, source: ReplicaId, target: ReplicaId) {
    let cluster = &mut world.cluster;
    cluster.stop(source, cluster.now + 1_000);
    let node = &cluster.nodes[source.index()];
    let intact = node.disk.clone().filter(|_| !is_damaged(node));
    let identity = cluster.config.identity_of(node.service, node.entry());
    let Some(backup) = intact.and_then(|disk| backup_of_disk(disk, identity)) else {
        return restore_any_backup(world);
    };

    let survivors =
        machines(cluster, |node| node.is_on && !is_read_replica(node) && node.id != target);
    for id in machines(cluster, |node| !is_read_replica(node)) {
        cluster.switch_off(id);
        world.operator.abandoned.insert(id);
    }
    cluster.counts.add(Feature::DirectoryRestore);
    begin_timeline(world, &backup, target, 1_000);
    survivors.into_iter().for_each(|id| join(world, id, node_address(id)));
}

fn backup_of_disk(disk: SimDisk, identity: Identity) -> Option<Backup> {
    let saved =
        FileStorage::open_on(disk, &identity, None).ok()?.with_extent(EXTENT).load().ok()?;
    let header = BackupHeader::new(&identity, &Timestamp::zero(1), UNIX_EPOCH);
    Some(Backup::from_stored_replica(
        header,
        StoredReplica { identity, saved, table_bytes: 0, lock: Box::new(()) },
    ))
}

/// Restores the latest backup, or else one from the creation of the cluster.
fn restore_any_backup(world: &mut EndToEnd) {
    if world.operator.backup.is_none() {
        let config = world.cluster.config;
        let identity = config.identity_of(config.service, ReplicaId(0));
        world.operator.backup = backup_of_disk(config.first_disk(ReplicaId(0), 1), identity);
    }
    restore_backup(world, 1_000);
}

/// Deletes all members, restores the first founder from the latest backup, and lets the others join it.
fn restore_backup(world: &mut EndToEnd, within_ms: u64) -> bool {
    let Some(backup) = world.operator.backup.take() else { return false };
    let cluster = &mut world.cluster;
    for id in machines(cluster, |node| !is_read_replica(node)) {
        cluster.nodes[id.index()] = Node::new(id, newest_version(cluster));
    }
    world.operator.abandoned.clear();

    begin_timeline(world, &backup, ReplicaId(0), within_ms);
    world.operator.backup = Some(backup);
    for other in world.cluster.config.membership.members().skip(1) {
        join(world, other, node_address(other));
    }
    true
}

/// Runs `chinwag restore` on a machine, and starts the member within this time.
fn begin_timeline(world: &mut EndToEnd, backup: &Backup, machine: ReplicaId, within_ms: u64) {
    let EndToEnd { cluster, oracle, operator, .. } = world;
    // A backup may hold an update on which the first version of the service panics. Only the second version
    // can restore that.
    let service = if operator.must_upgrade {
        ServiceVTable::for_service::<Second>()
    } else {
        cluster.config.service
    };
    let saved = backup.replica(service).expect("a backup can be read");
    cluster.log(|| format!("the cluster is restored with {:?}", updates_of(&saved)));

    // The config file of a member that joined later has no replica number, so it is restored as replica 0.
    let id = if cluster.config.membership.is_member(machine) { machine } else { ReplicaId(0) };
    operator.directory += 1;
    let directory = operator.directory;
    let identity = cluster.config.identity_of(service, id);
    let address = node_address(machine).to_string();
    let timeline = Timeline { start: START_TIME_MICROS + cluster.now, random: directory };
    let settings = cluster.config.founding_configuration().settings;
    let disk = backup.restore_on(
        service,
        SimDisk::default(),
        &identity,
        directory.into(),
        &FirstMember { address: &address, settings: settings.clone(), secret: Default::default() },
        timeline,
    );

    let mut replica_node = ReplicaNode::new(id, cluster.config.membership);
    replica_node.settings = settings;
    let restored =
        service.scope(|| replica_node.restore(saved.clone(), timeline, &address, directory));
    cluster.configuration = replica_node.configuration(&restored).into_owned();

    let mut node = Node::new(machine, service);
    node.name = cluster.configuration.name_of(id);
    node.directory = directory;
    cluster.nodes[machine.index()] = node;
    let after_ms = operator.random.between(1, within_ms.max(1));
    cluster.exchange_disk(machine, disk.expect("a backup can be restored"), after_ms);

    oracle.on_restore(&saved, restored.timeline());
    cluster.counts.add(Feature::Restore);
    operator.abandoned.remove(&machine);
    operator.old_copy = None;
    operator.must_restore = false;
}

/// Restarts a replica from the saved copy of its disk. Returns false if there is no such copy, or if an old
/// copy has already been started since the last restore.
fn start_old_copy(world: &mut EndToEnd, id: ReplicaId) -> bool {
    let EndToEnd { cluster, oracle, operator, .. } = world;
    if operator.old_copy.is_some() {
        return false;
    }
    let Some(copy) = cluster.nodes[id.index()].backup.take() else { return false };

    cluster.stop(id, cluster.now + 1_000);
    oracle.on_old_copy(&held_by_running_replicas(cluster));
    cluster.counts.add(Feature::OldCopy);
    let newest = cluster.exchange_disk(id, copy, 1);
    operator.old_copy = Some(OldCopy { replica: id, newest });
    true
}

/// Puts the newest directory back, after the peers have refused the old copy.
fn on_refused_copy(world: &mut EndToEnd, id: ReplicaId) {
    let EndToEnd { cluster, oracle, operator, .. } = world;
    cluster.counts.add(Feature::RefusedOldCopy);
    match operator.old_copy.as_mut().and_then(|old_copy| old_copy.newest.take()) {
        Some(newest) => {
            oracle.on_old_copy(&held_by_running_replicas(cluster));
            cluster.exchange_disk(id, newest, operator.random.between(1, 1_000));
        }
        // The newest directory was refused too. Peers have received updates or acknowledgements from the old
        // copy, so each of the two directories lacks something.
        None => operator.must_restore = true,
    }
}

/// Restores the cluster if `chinwag doctor` would advise that.
fn restore_after_old_copy(world: &mut EndToEnd) -> Result<(), String> {
    let members = world
        .cluster
        .nodes
        .iter()
        .filter(|node| node.name_in(&world.cluster.configuration).is_some());
    let mut conflicts =
        members.filter_map(|node| node.host.as_ref()).flat_map(|host| host.status().conflicts);
    if conflicts.any(|(_, conflict)| conflict == Conflict::OtherHistory) {
        world
            .oracle
            .expect(!world.oracle.is_causal(), "only an old copy causes different histories");
        world.operator.must_restore |= world.operator.old_copy.is_some();
    }

    if !world.operator.must_restore {
        return Ok(());
    }

    let running = machines(&world.cluster, |node| node.is_on);
    if running.is_empty() {
        return Err("only a replica that has lost state stops".into());
    }
    let source = world.operator.random.pick(&running);
    if back_up(world, source) {
        restore_backup(world, 1_000);
    }
    Err("a running member gives a backup".into())
}

/// Restarts a machine with the second version of the service, unless it has that already.
fn upgrade(world: &mut EndToEnd, id: ReplicaId, down_ms: u64) {
    let cluster = &mut world.cluster;
    world.operator.must_upgrade = true;
    if cluster.nodes[id.index()].service.version == 1 {
        cluster.stop(id, cluster.now + down_ms * 1_000);
        cluster.nodes[id.index()].service = ServiceVTable::for_service::<Second>();
    }
}

/// Sends an update that depends on updates which another replica will never make. Anyone with a client key
/// could do so. The update stays blocked forever, but must not block anything else.
fn send_blocked_update(cluster: &mut Replicas, oracle: &mut Oracle, id: ReplicaId) -> bool {
    let membership = cluster.config.membership;
    if membership.replicas < 2 {
        return false;
    }

    let (client, address) = cluster.open_socket(0);
    let prev =
        membership.zero().with(ReplicaId((id.0 + 1) % membership.replicas), 2 * START_TIME_MICROS);
    let update = plain_update(client, prev, oracle.new_blocked_update().erased());

    let codec = cluster.codec.with_types();
    let bytes = codec.encode(Sender::FrontEnd(client), &Packet::Message(Message::Update(update)));
    cluster.send(address, node_address(id), bytes.expect("the update is short"));
    cluster.external_clients.remove(&address);
    true
}

// ---- helpers ----

fn machines(cluster: &Replicas, is_wanted: impl Fn(&Node) -> bool) -> Vec<ReplicaId> {
    cluster.nodes.iter().filter(|node| is_wanted(node)).map(|node| node.id).collect()
}

/// Returns the member with the address of a machine, even if its data directory is gone.
fn member_at(cluster: &Replicas, id: ReplicaId) -> Option<MemberName> {
    cluster.configuration.find(&node_address(id).to_string())
}

/// Returns whether the directory of a stopped replica has unreadable rows.
fn is_damaged(node: &Node) -> bool {
    node.disk.as_ref().is_some_and(|disk| disk.damage.lock().permille > 0)
}

fn is_read_replica(node: &Node) -> bool {
    node.name.is_none() && node.applicant.is_none()
}

fn plain_update(client: ClientId, prev: Timestamp, op: ErasedOp) -> Update {
    let serial = Serial::default();
    Update {
        id: RequestId { client, serial },
        period: 0,
        acknowledged: serial,
        prev,
        op,
        time_ms: 0,
    }
}

pub(super) fn newest_version(cluster: &Replicas) -> &'static ServiceVTable {
    let all = cluster.nodes.iter().map(|node| node.service);
    all.max_by_key(|service| service.version).expect("a cluster has replicas")
}

fn held_by_running_replicas(cluster: &Replicas) -> Tags {
    let mut held = Tags::default();
    for replica in cluster.nodes.iter().filter_map(Node::replica) {
        held.merge(&updates_of(replica));
    }
    held
}
