//! Recordings with changes of the members, and with copies.

use super::{Small, SmallStep, accepted, settle_and_stop, start};
use crate::common::processes::{Cluster, Process, TIMEOUT, chinwag, text, wait_until};
use chinwag::{
    Config, ReplicaId, Route, Timestamp, net,
    protocol::{
        Change, Destination, Effects, GAP_NUMBERS, Gap, Group, MemberState, Membership, Message,
        Replica, ReplicaManager, rules::STANDARD,
    },
    services::{OrSet, OrSetOp, READY_MADE},
    telemetry::{TraceInput, TraceOwner},
};
use chinwag_models::trace::{self, Checker, Conformance, End, Instrumented, Trace};
use std::{iter, num::NonZeroU64, path::Path, process::Stdio, sync::Arc, time::Duration};

/// Starts a replica that joins through rm2 and records, with this data directory.
fn join(cluster: &Cluster, directory: &str, address: &str) -> Process {
    let mut command = chinwag();
    command.current_dir(cluster.directory.path()).stderr(Stdio::null());
    command.args(["serve", "--join", &cluster.config.replicas[2], "--listen", address]);
    Process::spawn(command.args(["--data-dir", directory, "--record", "trace"]))
}

/// Waits until the member at this address has these members, and no open entry.
fn wait_for_members(address: &str, names: &[&str]) {
    wait_until(&format!("{address} has the members {names:?}"), || {
        let config = Config::fetch(address, None, Duration::from_millis(500));
        config.ok().and_then(|config| config.group).is_some_and(|group| {
            let found: Vec<_> = group.members().map(|(name, _)| name.to_string()).collect();
            found == names && group.membership().lost == 0
        })
    });
}

/// Adds an element and reads the set, in a new session at one member.
fn add(cluster: &Cluster, at: u16, element: &str) {
    let mut client = cluster.client::<OrSet>(TIMEOUT);
    client.set_route(Route::Only(ReplicaId(at)));
    client.update(OrSetOp::Add(element.into())).unwrap();
    client.query(()).unwrap();
}

fn wait_until_logs_are_empty(cluster: &Cluster, members: &[u16]) {
    wait_until("all logs are empty", || {
        members.iter().all(|id| cluster.status::<OrSet>(*id).is_some_and(|status| status.log == 0))
    });
}

/// Records a join in a new entry, a leave, a lost member with a lost update, and a join in a used entry.
fn record_changes() -> Cluster {
    let mut cluster = start::<OrSet>(100, true);
    let addresses: Vec<_> =
        net::free_addresses(2).unwrap().iter().map(ToString::to_string).collect();
    add(&cluster, 0, "before");
    let first = join(&cluster, "first", &addresses[0]);
    wait_for_members(&addresses[0], &["rm0", "rm1", "rm2", "rm3"]);
    add(&cluster, 3, "in a new entry");
    add(&cluster, 1, "handed over");
    text(&cluster.call(&["remove", "rm1"]));
    assert!(cluster.exit(1).success());
    wait_until_logs_are_empty(&cluster, &[0, 2, 3]);

    drop(first);
    cluster.kill(2);
    let mut session = cluster.client::<OrSet>(TIMEOUT);
    session.set_route(Route::Only(ReplicaId(0)));
    session.update(OrSetOp::Add("lost".into())).unwrap();
    cluster.kill(0);
    cluster.run(2, false);
    let first = join(&cluster, "first", &addresses[0]);
    session.set_route(Route::Only(ReplicaId(2)));
    session.update(OrSetOp::Add("orphan".into())).unwrap();
    wait_for_members(&addresses[0], &["rm0", "rm2", "rm3"]);
    text(&cluster.call(&["remove", "rm0", "--lost", "--yes"]));
    wait_for_members(&addresses[0], &["rm2", "rm3"]);

    let second = join(&cluster, "second", &addresses[1]);
    wait_for_members(&addresses[1], &["rm0.1", "rm2", "rm3"]);
    add(&cluster, 0, "in a used entry");
    wait_until_logs_are_empty(&cluster, &[0, 2, 3]);
    for status in [first.terminate(), second.terminate(), cluster.terminate(2)] {
        assert!(status.success());
    }
    cluster
}

/// One test has both parts, because the recording takes the time after which a member counts as lost.
#[test]
fn recording_with_changes_conforms_unless_it_is_altered() {
    let cluster = record_changes();
    let path = cluster.file("trace");

    let summary = accepted(trace::check_directory(&path, &READY_MADE).unwrap());

    assert_eq!(summary.missing, Vec::<String>::new());
    assert_eq!((summary.groups, summary.updates, summary.forged_requests), (5, 6, 0));
    assert!(summary.quiescent && summary.copies >= 2, "{summary:?}");
    assert_eq!(trace::record_directory(&path, &READY_MADE).unwrap().violated, Vec::<String>::new());
    assert_alterations_are_refused(&path);
    assert_missing_recording_is_reported(&path);
}

fn assert_alterations_are_refused(path: &Path) {
    type Alteration = fn(&mut Small);
    let cases: [(&str, Alteration); 8] = [
        // A copy of a state that its sender never had.
        ("never sent this", |trace| {
            alter_first(trace, |_, step| match &mut step.input {
                TraceInput::Copy { original, .. } => {
                    original.0 ^= 1;
                    Some(())
                }
                _ => None,
            })
        }),
        ("make a different state of the same copy", |trace| {
            alter_first(trace, |_, step| match &mut step.input {
                TraceInput::Copy { adopted, .. } => {
                    adopted.0 ^= 1;
                    Some(())
                }
                _ => None,
            })
        }),
        ("no copy has arrived", |trace| {
            remove_steps(trace, |_, step| matches!(step.input, TraceInput::Copy { .. }))
        }),
        // A reader that gets no reply cannot know that it is a member.
        ("has not joined as this member", |trace| {
            remove_steps(trace, |node, step| node == ReplicaId::READER && step.seq > 0)
        }),
        // A reply to a reader that overstates the records of all members.
        ("never sent this", |trace| {
            alter_first(trace, |node, step| match &mut step.input {
                TraceInput::Message { message: Message::Gossip(reply), .. }
                    if node == ReplicaId::READER =>
                {
                    reply.table.pop().map(drop)
                }
                _ => None,
            })
        }),
        // Gossip of the successor in the name of the lost member with the same entry.
        ("never sent this", |trace| {
            alter_first(trace, |_, step| match &mut step.input {
                TraceInput::Message { message: Message::Gossip(gossip), .. } => {
                    let generation = &mut gossip.group.sender.generation;
                    (*generation == 1).then(|| *generation = 0)
                }
                _ => None,
            })
        }),
        // A second group for an epoch.
        ("compute a different result", |trace| {
            alter_first(trace, |_, step| {
                step.journal.iter_mut().find_map(|change| match change {
                    Change::Enter { group, .. } => {
                        Arc::make_mut(group).changes += 1;
                        Some(())
                    }
                    _ => None,
                })
            })
        }),
        ("compute a different result", |trace| {
            alter_first(trace, |_, step| {
                let gap =
                    step.journal.iter().position(|change| matches!(change, Change::PassGap { .. }));
                gap.map(|gap| drop(step.journal.remove(gap)))
            })
        }),
    ];
    let whole = Trace::read(path).unwrap();
    for (number, (expected, alter)) in cases.into_iter().enumerate() {
        let mut altered = whole.clone();
        alter(&mut altered);

        let verdict = trace::check(&altered).unwrap();

        let Conformance::Refused(refused) = verdict else { panic!("{number}: {verdict:?}") };
        assert!(refused.why.contains(expected), "{number}: {refused}");
    }
}

fn assert_missing_recording_is_reported(path: &Path) {
    let mut trace: Small = Trace::read(path).unwrap();
    trace.boots.retain(|boot| matches!(boot.header.owner(), TraceOwner::Founder(_)));

    let missing = accepted(trace::check(&trace).unwrap()).missing;

    assert!(
        missing.iter().any(|why| why.starts_with("joined-") && why.ends_with("recorded nothing"))
    );
}

/// Records renewals, new periods and trimmed logs while rm2 is absent, and its return by a copy.
fn record_absence() -> Cluster {
    let mut cluster = Cluster::of::<OrSet>(3).launch::<OrSet>(|replica| {
        replica.record = Some("trace".into());
        replica.gossip_interval_ms = 100;
        replica.backlog_records_max = NonZeroU64::new(8);
        replica.retry_window_s = NonZeroU64::new(1);
        replica.period_updates_min = NonZeroU64::new(5);
    });
    add(&cluster, 0, "before");
    cluster.wait_until_all_agree::<OrSet>();
    cluster.kill(0);
    cluster.kill(1);
    add(&cluster, 2, "unsent");
    cluster.kill(2);
    cluster.run(0, false);
    cluster.run(1, false);
    for number in 0..10 {
        add(&cluster, number % 2, &number.to_string());
    }
    wait_until("both members have trimmed their logs", || {
        // rm2 has only the first record.
        let is_trimmed = |id| {
            cluster
                .status::<OrSet>(id)
                .is_some_and(|s| s.replica_ts.weight() > u128::from(s.log) + 1)
        };
        is_trimmed(0) && is_trimmed(1)
    });
    // Gossip from before the trimming can still wait in the links to rm2, and would make the copy needless.
    for id in [0, 1] {
        cluster.terminate(id);
        cluster.run(id, false);
    }
    cluster.run(2, false);
    cluster.wait_until_all_agree::<OrSet>();
    add(&cluster, 2, "after");
    cluster
}

#[test]
fn recording_with_a_return_by_a_copy_conforms() {
    // The next period can begin while the members stop. Such a recording must conform too, but its end is
    // not quiescent.
    let (_cluster, whole) = iter::repeat_with(|| {
        let mut cluster = record_absence();
        let whole: Small = Trace::read(&settle_and_stop::<OrSet>(&mut cluster)).unwrap();
        (cluster, whole)
    })
    .take(4)
    .find(|(_, whole)| accepted(trace::check(whole).unwrap()).quiescent)
    .expect("one of four recordings has a quiescent end");
    let mut untrimmed = whole.clone();
    remove_steps(&mut untrimmed, |_, step| matches!(step.input, TraceInput::Trim { .. }));
    let mut crashed = whole.clone();
    crash_before_install(&mut crashed);

    let summary = accepted(trace::check(&whole).unwrap());

    assert_eq!((summary.missing.len(), summary.updates, summary.copies), (0, 13, 1));
    assert!(summary.quiescent && summary.groups > 0, "{summary:?}");
    assert!(trace::check(&untrimmed).unwrap().is_refused());
    assert_eq!(accepted(trace::check(&crashed).unwrap()).copies, 1);
}

/// Replaces the step that installs the copy of rm2 by a crash and a start, which recovers the copy.
fn crash_before_install(trace: &mut Small) {
    let last = trace.boots.len() - 1;
    let mut next = trace.boots[last].clone();
    let install = next.steps.iter().position(|step| step.input == TraceInput::Install).unwrap();
    next.steps = trace.boots[last].steps.split_off(install);
    trace.boots[last].end = End::Cut;
    next.header.boot += 1;
    let start = &mut next.steps[0];
    start.input = TraceInput::Start { replica: start.after.replica };
    let pull = Message::Pull { replica_ts: start.after.replica_ts.clone() };
    start.sends = [0, 1].map(|peer| (Destination::Replica(ReplicaId(peer)), pull.clone())).into();
    trace.boots.push(next);
    trace.boots[last + 1].renumber();
}

/// A replay finds an altered step first, so these properties get their steps directly.
#[test]
fn each_property_of_groups_can_fail() {
    let founders = Membership::of(3);
    let held: Timestamp = [1, 0, 1].into_iter().collect();
    let mut states: Vec<_> = founders
        .members()
        .map(|id| {
            ReplicaManager::new(id, founders).start(Replica::empty(3), &mut Effects::default())
        })
        .collect();
    let log = Change::<Instrumented<OrSet>>::Log { replica_ts: held.clone(), records: Vec::new() };
    states[0].replica.commit(&STANDARD, &log);
    let enter = |alter: &dyn Fn(&mut Group)| {
        let mut group = Group { epoch: 1, ..Group::founding(founders, &[]) };
        alter(&mut group);
        Change::Enter { group: Arc::new(group), is_member: true }
    };
    let gap = Gap { origin: ReplicaId(2), last: 0, end: GAP_NUMBERS };
    let cases = [
        ("only one group", vec![enter(&|_| ()), enter(&|group| group.changes = 1)]),
        ("a majority must hold the cut", vec![enter(&|group| group.cut = held.clone())]),
        ("loses its records", vec![enter(&|group| group.entries[0].state = MemberState::Free)]),
        ("counts a part as lost", vec![enter(&|group| group.gaps.push(gap))]),
        ("trimmed beyond the cut", vec![Change::Trim { upto: held.clone() }]),
    ];

    for (expected, journal) in cases {
        let states: Vec<_> = states.iter().map(Some).collect();
        let why = Checker::new(founders).step(&states, 1, &journal).unwrap_err();

        assert!(why.contains(expected), "{why}");
    }
}

/// Alters the first step for which `alter` returns `Some`. It also gets the number of the replica.
fn alter_first(trace: &mut Small, alter: fn(ReplicaId, &mut SmallStep) -> Option<()>) {
    let altered = trace.boots.iter_mut().find_map(|boot| {
        boot.steps.iter_mut().find_map(|step| alter(ReplicaId(boot.header.node), step))
    });
    altered.expect("the recording has such a step");
}

fn remove_steps(trace: &mut Small, is_removed: fn(ReplicaId, &SmallStep) -> bool) {
    for boot in &mut trace.boots {
        let node = ReplicaId(boot.header.node);
        boot.steps.retain(|step| !is_removed(node, step));
        boot.renumber();
    }
}
