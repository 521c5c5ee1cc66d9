//! `chinwag doctor`: finds the problems of a cluster, and prints their remedies.
//!
//! The command asks each replica for its status. `Probe::problems` has the checks of a single replica, and
//! `cluster_problems` those of the whole cluster. `comparison.rs` compares the replicas' values, `listing.rs`
//! checks the config file, and `restore_steps.rs` prints the way out of a lost quorum.

use crate::{
    CliError,
    admin::{
        comparison,
        environment::AdminEnvironment,
        keys, listing, restore_steps,
        status::{self, StatusArgs},
    },
    config_with,
    output::rename_program,
};
use chinwag_node::{
    admin::{ClusterView, Obstacle, RestoreAdvice},
    client::KnownReplica,
    config::Config,
    replica::Verdict,
    storage::REMEDY,
    transport::CongestionControl,
    wire::{
        LinkError, LostPeer, Names, PanicReport, Readiness, SLOW_DISK_REMEDY, Status,
        USELESS_SNAPSHOT,
    },
};
use chinwag_proto::{causal::ReplicaId, membership::MemberName, service::Service};
use chinwag_runtime::{client::QuicConnection, net};
use chinwag_service::store::{FOLD_AFTER_MS, Store};
use clap::Args;
use serde_json::json;
use std::{
    collections::BTreeSet,
    thread,
    time::{Duration, Instant},
};

/// A link counts as lossy if its packet loss and its round-trip time both reach these limits. On such a link,
/// the congestion control Cubic reaches only a few Mbit/s.
const LOSSY_PERMILLE_MIN: u16 = 10;
const LOSSY_ROUND_TRIP_MIN: Duration = Duration::from_millis(20);

/// How often the command asks a recovering replica whether it has finished.
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The advice that is printed if the values of replicas differ.
const CAUSES_AND_REMEDY: &str = "Likely causes are updates that do not commute, a clock, randomness or the \
    order of a hash table in `apply`, a field with `serde(skip)`, or a wrong migration. Correct the \
    service, and run `chinwag remove NAME` for each wrong member. Then start it, and each wrong read \
    replica, with an empty directory. If no majority is right, stop all members, and `chinwag restore` a \
    right directory. If the replicas only store the same answers in other ways, implement \
    `Service::comparable` instead";

/// The consequence of a member's long absence for the store.
const HOLDS_BACK_FOLDS: &str = "its absence holds back the folds of counters, so each addition keeps its own \
    row on disk until this member is back";

/// Options of `chinwag doctor`.
#[derive(Args)]
pub struct DoctorArgs {
    #[command(flatten)]
    status: StatusArgs,
    /// How long the comparison of values waits for a replica that is behind, in milliseconds.
    ///
    /// For the comparison, each replica clones its value and reads all of it. 0 skips the comparison.
    #[arg(long, default_value_t = 2_000)]
    compare_ms: u32,
}

/// Finds the problems of a cluster, and prints their remedies.
pub fn doctor(DoctorArgs { status: args, compare_ms }: &DoctorArgs) -> Result<(), CliError> {
    let config = config_with(&args.config, args.keys.as_ref())?;
    let wait = Duration::from_millis(args.timeout_ms);
    let json = args.json;
    let mut terminal = AdminEnvironment::open(args, /* yes */ false)?;
    let view = ClusterView::fetch_from_all(&mut terminal);

    // Until the first reconfiguration, a client takes `replicas` for the members, even if it is wrong.
    let mut seeds = config.clone();
    if let Ok(view) = &view
        && view.configuration.epoch == 0
        && view.check_one_cluster().is_ok()
    {
        seeds.replicas = view.members().iter().map(|name| view.address_of(*name).into()).collect();
        seeds.members_file = None;
    }
    let mut client = status::client(&seeds, wait)?;

    // Connect and measure the round trips first, so that this does not add to the first replica's latency.
    status::ask_all(&mut client, wait / 2);
    let known = client.known_replicas();
    let names = status::names(&client);
    let is_displaced = |name| view.as_ref().is_ok_and(|view| view.is_displaced(name));

    let probes = known.iter().map(|KnownReplica { name, address, .. }| {
        let (answer, took) = ask(&mut client, name.id, wait);
        let status = if is_displaced(*name) { None } else { answer };
        Probe {
            replica: name.id,
            member: *name,
            names,
            address,
            status,
            took,
            refusal: client.explain_refusal(name.id),
            waits_for_disk: client.has_slow_disk(name.id)
                || view.as_ref().is_ok_and(|view| view.has_slow_disk(*name)),
            is_busy: match &view {
                Ok(view) => view.is_busy(*name) || view.answer_of(*name).is_some(),
                Err(_) => client.has_connected(name.id),
            },
            is_heard: view.as_ref().is_ok_and(|view| view.is_heard(*name)),
        }
    });
    let probes: Vec<_> = probes.collect();

    let mut problems = Vec::new();
    for probe in &probes {
        let name = probe.member;
        let found = if is_displaced(name) {
            vec![format!(
                "another replica has its address. If its data are lost, run `chinwag remove {name}`"
            )]
        } else {
            probe.problems(&mut client, &probes, wait)
        };
        if !json && found.is_empty() {
            println!("{:?} is healthy, and answers in {:.1?}", probe.member, probe.took);
        }
        let notes =
            [probe.request_panic(), probe.blocked_requests(), probe.lossy_link(&config, &probes)];
        for note in notes.into_iter().flatten() {
            print_note(&name.to_string(), &note, json);
        }
        problems.extend(found.into_iter().map(|problem| (name.to_string(), problem)));
    }

    let statuses = probes.iter().filter_map(|probe| Some((probe.replica, probe.status.as_ref()?)));
    let statuses: Vec<_> = statuses.collect();
    if let Ok(view) = view {
        if view.check_one_cluster().is_ok() {
            for (who, note) in listing::notes(&config, &view) {
                print_note(&who, &note, json);
            }
            problems.extend(listing::non_members(&config, &view));
        }
        let found = cluster_problems(&config, &mut terminal, &view);
        problems.extend(found.into_iter().map(|problem| ("all".into(), problem)));
    }
    if config.service == Store::NAME {
        let is_member =
            |id| known.iter().any(|known| known.name.id == id && !known.is_read_replica);
        let members = statuses.iter().filter(|(replica, _)| is_member(*replica));
        let lost: Vec<_> = members.map(|(replica, status)| (*replica, &status.lost[..])).collect();
        let absent = held_back_folds(&lost);
        problems.extend(
            absent
                .into_iter()
                .map(|replica| (names.get(replica).to_string(), HOLDS_BACK_FOLDS.into())),
        );
    }
    problems.extend(
        outdated_replicas(&statuses)
            .map(|(replica, problem)| (names.get(replica).to_string(), problem)),
    );

    for (who, problem) in &problems {
        if json {
            println!("{}", json!({ "of": who, "problem": problem }))
        } else {
            println!("{who}: {}", rename_program(problem))
        }
    }

    let verdicts = compare(&mut client, &probes, Duration::from_millis((*compare_ms).into()));
    for verdict in &verdicts {
        print_verdict(verdict, &names, json);
    }

    let differences = verdicts.iter().filter(|verdict| matches!(verdict, Verdict::Different(..)));
    match problems.len() + differences.count() {
        0 => Ok(()),
        1 => Err(CliError::failed("1 problem")),
        n => Err(CliError::failed(format!("{n} problems"))),
    }
}

/// Finds the problems that concern the whole cluster: missed revocations, a split, or a lost quorum.
fn cluster_problems(
    config: &Config,
    terminal: &mut AdminEnvironment,
    view: &ClusterView,
) -> Vec<String> {
    let mut found = missed_revocations(config, view);
    if let Err(error) = view.check_one_cluster() {
        found.push(error.message);
        return found;
    }

    found.extend(view.split_brain_warnings());
    if view.has_quorum() && !view.hears_quorum() {
        let problem = "a quorum is running, but no member that answers has contact with one, so ordered \
                       updates, fresh reads and reconfigurations fail. Resolve the problems above";
        found.push(problem.into());
    }
    if let Some(advice) = RestoreAdvice::find(terminal, view.clone()) {
        found.push(restore_steps::explain(config, view, &advice));
    }
    found
}

/// Compares the values of the replicas that have answered.
fn compare(client: &mut QuicConnection, probes: &[Probe<'_>], within: Duration) -> Vec<Verdict> {
    let ids = |is_wanted: fn(&&Probe<'_>) -> bool| -> Vec<_> {
        probes.iter().filter(is_wanted).map(|probe| probe.replica).collect()
    };
    if within.is_zero() {
        return vec![Verdict::NotCompared(ids(|_| true), "--compare-ms is 0".into())];
    }

    let mut verdicts = comparison::compare(client, &ids(|probe| probe.status.is_some()), within);
    let silent = ids(|probe| probe.status.is_none());
    if !silent.is_empty() {
        verdicts.push(Verdict::NotCompared(silent, "no answer".into()));
    }
    verdicts
}

/// Prints an observation that does not count as a problem.
fn print_note(who: &str, note: &str, json: bool) {
    if json {
        println!("{}", json!({ "of": who, "note": note }));
    } else {
        println!("{who}: note: {}", rename_program(note));
    }
}

fn print_verdict(verdict: &Verdict, names: &Names, json: bool) {
    let numbers = |ids: &[ReplicaId]| ids.iter().map(|id| id.0).collect::<Vec<_>>();
    let mut text = verdict.explain(names);
    let object = match verdict {
        Verdict::Equal(ids) => json!({ "values": "equal", "replicas": numbers(ids) }),
        Verdict::NotCompared(ids, reason) => {
            json!({ "values": "not compared", "replicas": numbers(ids), "reason": reason })
        }
        Verdict::Different(_, groups) => {
            text = format!("{text}. {CAUSES_AND_REMEDY}");
            json!({
                "values": "different", "replicas": numbers(&groups.concat()),
                "groups": groups.iter().map(|group| numbers(group)).collect::<Vec<_>>(),
                "of": "all", "problem": text,
            })
        }
    };

    if json {
        println!("{object}");
    } else {
        println!("values: {}", rename_program(&text));
    }
}

/// The result of asking one replica for its status.
struct Probe<'a> {
    replica: ReplicaId,
    member: MemberName,
    names: Names,
    address: &'a str,
    /// `None` if the replica did not answer, or if another replica has taken over its address.
    status: Option<Status>,
    took: Duration,
    /// Why the connection to the replica was refused, if it was.
    refusal: Option<String>,
    /// Whether the replica has told this command that it is waiting for its disk.
    waits_for_disk: bool,
    /// Whether the replica has accepted a connection of this command, or has answered an earlier request.
    is_busy: bool,
    /// Whether a member has had contact with the replica in the last seconds.
    is_heard: bool,
}

impl Probe<'_> {
    fn has_slow_disk(&self) -> bool {
        self.status.as_ref().map_or(self.waits_for_disk, |status| status.slow_sync_ms.is_some())
    }

    /// Describes the last panic if it only failed a request, which leaves the replica healthy.
    fn request_panic(&self) -> Option<String> {
        let report = self.status.as_ref()?.panic.as_deref()?;
        matches!(report, PanicReport::Request(_)).then(|| report.to_string())
    }

    /// Counts the requests that wait for their dependencies. A healthy cluster has some whenever a client is
    /// faster than gossip.
    fn blocked_requests(&self) -> Option<String> {
        let Status { pending, waiting, .. } = self.status.as_ref()?;
        (*pending > 0 || *waiting > 0).then(|| {
            format!(
                "{pending} updates and {waiting} queries wait for earlier updates. A short wait is \
                 normal. If it lasts, check the links to its peers, and look for a lost member with \
                 `chinwag members`"
            )
        })
    }

    /// Suggests another congestion control if a distant link loses many packets.
    fn lossy_link(&self, config: &Config, all: &[Self]) -> Option<String> {
        // A replica acknowledges packets late when it begins to wait for its disk, which looks like loss.
        if all.iter().any(Self::has_slow_disk) {
            return None;
        }

        let links = self.status.as_ref()?.links.iter();
        let distant =
            links.filter(|link| link.is_distant && link.round_trip() >= LOSSY_ROUND_TRIP_MIN);
        let worst = distant.max_by_key(|link| link.loss_permille)?;
        let is_lossy = worst.loss_permille >= LOSSY_PERMILLE_MIN;
        (is_lossy && config.congestion_control != Some(CongestionControl::Bbr)).then(|| {
            format!(
                "{:.1} % of its packets to {:?} are lost, which slows down replication. If the link is not \
                 simply full, set `congestion_control = \"bbr\"`",
                f64::from(worst.loss_permille) / 10.0,
                self.names.get(worst.peer)
            )
        })
    }

    /// Returns the problems of this replica with their remedies. `all` holds the probes of all replicas.
    fn problems(&self, client: &mut QuicConnection, all: &[Self], wait: Duration) -> Vec<String> {
        let Some(status) = &self.status else { return vec![self.explain_no_answer(all, wait)] };

        let mut found = unready_problems(status, &self.names);
        if !status.full {
            found.extend(lack_of_space(status));
        }
        if let Some(ms) = status.slow_sync_ms {
            found.push(format!("its disk is slow: syncs take {ms} ms. {SLOW_DISK_REMEDY}"));
        }
        if status.has_wrong_clock {
            found.push(format!(
                "its clock differs by more than {} s from those of most of its reachable peers, so values \
                 can expire late, or early while it is cut off. Synchronize the clocks, for example with \
                 NTP",
                chinwag_proto::node::CLOCK_TOLERANCE_MS / 1_000
            ));
        }

        found.extend(status.data_problem.clone());
        let divergence = status.divergence.as_ref().filter(|found| !found.is_outvoted);
        found.extend(divergence.map(|found| found.explain(&self.names)));
        let lasting =
            status.panic.as_deref().filter(|report| !matches!(report, PanicReport::Request(_)));
        found.extend(lasting.map(PanicReport::to_string));

        // Skip peers that do not answer this command either, because `explain_no_answer` reports them.
        let answers = |lost: &&LostPeer| {
            all.iter().any(|probe| probe.replica == lost.peer && probe.status.is_some())
        };
        found.extend(status.lost.iter().filter(answers).map(|lost| {
            match status.lag.get(lost.peer.index()) {
                None | Some(0) => lost.to_string(),
                Some(lag) => format!(
                    "{lost}. Updates that wait here for {:?}: {lag}",
                    self.names.get(lost.peer)
                ),
            }
        }));
        found.extend(
            status.conflicts.iter().map(|(peer, conflict)| conflict.explain(self.names.get(*peer))),
        );

        if matches!(status.panic.as_deref(), Some(PanicReport::Blocked { .. })) {
            return found;
        }

        // If all replicas answer and none has further records, gossip cannot supply what is missing. Ask them
        // again, because one may have accepted the missing update after its probe.
        let all_answer = all.iter().all(|probe| probe.status.is_some());
        let has_no_more = |probe: &Self| {
            let theirs = client.status(probe.replica, wait);
            theirs.is_some_and(|theirs| status.replica_ts.covers(&theirs.replica_ts))
        };
        if status.pending > 0 && all_answer && all.iter().all(has_no_more) {
            found.push(format!(
                "{} updates are blocked, and no replica has the updates that they depend on, for example \
                 because these were lost with a removed member. Only the sessions of the blocked updates \
                 are affected. The members apply them when they close the entry of that member: see \
                 `chinwag members`",
                status.pending
            ));
        }
        found
    }

    /// Explains why the replica does not answer, and for how long it has not answered its peers.
    fn explain_no_answer(&self, all: &[Self], wait: Duration) -> String {
        let name = self.address;
        if net::lookup(name).is_none() {
            return format!(
                "its name {name:?} has no address here. Correct `replicas` or the name server"
            );
        }

        let name = net::describe_with_addresses(name);
        if self.waits_for_disk {
            return format!("does not answer at {name} within {wait:?}: {}", LinkError::SlowDisk);
        }
        // A replica that refuses our key completes the handshake too.
        if self.is_busy && self.refusal.is_none() {
            return format!("does not answer at {name} within {wait:?}: {}", Obstacle::Busy);
        }

        let statuses = all.iter().filter_map(|probe| Some((probe.member, probe.status.as_ref()?)));
        let reports =
            statuses.flat_map(|(by, status)| status.lost.iter().map(move |lost| (by, lost)));
        let reports: Vec<_> = reports.filter(|(_, lost)| lost.peer == self.replica).collect();
        // Prefer the report of a peer that has seen a specific error to one that has only seen silence.
        let is_specific =
            |(_, lost): &&(MemberName, &LostPeer)| lost.link_error != LinkError::Silent;
        if let Some((by, lost)) = reports.iter().find(is_specific) {
            return format!("does not answer at {name} within {wait:?}. {by:?} reports: {lost}");
        }
        if let Some(refusal) = &self.refusal {
            return refusal.clone();
        }
        if self.is_heard {
            return format!(
                "does not answer at {name} within {wait:?}, but has answered a peer in the last seconds. \
                 Unless it has just stopped, it may be busy or far away: raise --timeout-ms, or run this \
                 command at its site. If it has moved, set `advertise` to its new address"
            );
        }

        let since = reports.first().map_or(String::new(), |(by, lost)| {
            format!(", and has not answered {by:?} for {} s", lost.seconds)
        });
        let is_running =
            |probe: &Self| probe.status.is_some() || probe.waits_for_disk || probe.is_busy;
        let remedy = if all.iter().any(is_running) {
            "If a member is gone for good and a quorum is left, run `chinwag remove`"
        } else {
            "If all members are gone for good, run `chinwag restore` with a data directory or a backup. A \
             new cluster starts only when the first machine in `replicas` does"
        };
        format!(
            "does not answer at {name} within {wait:?}{since}. Check that `chinwag serve` runs there and is \
             not overloaded, that this command uses the right key ring, and that no firewall or tunnel in \
             between drops UDP packets of up to 1,280 bytes. A replica behind a NAT answers only at its own \
             site. {remedy}"
        )
    }
}

/// Asks a replica for its status, and returns it with the response time. A replica that has just started
/// recovers for a moment, which is no problem, so it gets the time `wait` to finish.
fn ask(client: &mut QuicConnection, id: ReplicaId, wait: Duration) -> (Option<Status>, Duration) {
    let began = Instant::now();
    loop {
        let asked_at = Instant::now();
        let status = client.status(id, wait);
        if status.as_ref().is_none_or(|status| !status.recovering) || began.elapsed() >= wait {
            return (status, asked_at.elapsed());
        }
        thread::sleep(RECOVERY_POLL_INTERVAL);
    }
}

/// Describes each reason for which a replica is not ready, so that `doctor` fails whenever `/readyz` does.
/// The reasons outside the replica, such as a mistake in the token file, are in [`Status::data_problem`].
fn unready_problems(status: &Status, names: &Names) -> Vec<String> {
    // The advice on damaged data would mislead if the replica itself says what its snapshot lacks.
    let knows_cause =
        status.data_problem.as_ref().is_some_and(|text| text.starts_with(USELESS_SNAPSHOT));

    let explain = |reason: Readiness| {
        let details = match reason {
            Readiness::Recovering => Some(format!(
                "it accepts no updates yet, because it is {reason}. Start the peers that are down, and \
                 check its links to the others"
            )),
            Readiness::Diverged => status.divergence.as_ref().map(|found| found.explain(names)),
            Readiness::Full => lack_of_space(status),
            Readiness::Behind if !knows_cause => Some(format!("{reason}. {REMEDY}")),
            Readiness::Slow => Some(format!("it is not ready, but {reason}")),
            Readiness::Behind | Readiness::ReadOnly | Readiness::CatchingUp | Readiness::Ready => {
                None
            }
        };
        details.unwrap_or_else(|| reason.to_string())
    };
    status.unready_reasons().map(explain).collect()
}

/// Describes a disk that is full, or nearly so.
fn lack_of_space(status: &Status) -> Option<String> {
    let state = if status.full {
        "is full"
    } else if status.was_full {
        "was full within the last minute"
    } else if status.free_space?.is_low() {
        "has little space left"
    } else {
        return None;
    };

    // A quota or a limit of the file system can stop updates although there is space.
    Some(match status.free_space.filter(|space| space.is_low()) {
        Some(space) => format!("its disk {state}: {space}"),
        None => format!(
            "its disk {state}, and it refuses updates while there is no space. Free some space; a restart is \
             not necessary"
        ),
    })
}

/// Finds the keys that are revoked in the operator's key ring, but not in the cluster.
fn missed_revocations(config: &Config, view: &ClusterView) -> Vec<String> {
    let mut missed = keys::revoked_in(config);
    missed.retain(|key| !view.configuration.settings.revoked.contains(&key.id));
    let report = |key: &chinwag_runtime::tls::NamedKey| {
        format!("a revoked key still works. Run `chinwag keys revoke RING {} --again`", key.name)
    };
    missed.iter().map(report).collect()
}

/// Finds the members whose absence delays the folds of the store's counters, among the lost peers of each
/// member that has answered. They are outside the largest group that links connect, because gossip is
/// relayed.
fn held_back_folds(lost: &[(ReplicaId, &[LostPeer])]) -> BTreeSet<ReplicaId> {
    let is_long = |lost: &LostPeer| u64::from(lost.seconds) * 1_000 >= FOLD_AFTER_MS;
    let named = lost.iter().flat_map(|(_, lost)| *lost).map(|lost| lost.peer);
    let all: BTreeSet<_> = lost.iter().map(|(member, _)| *member).chain(named).collect();

    let absent_for = |first: ReplicaId| {
        let mut absent = &all - &[first].into();
        for _ in 0..lost.len() {
            for (member, lost) in lost {
                if !absent.contains(member) {
                    absent
                        .retain(|peer| lost.iter().any(|lost| lost.peer == *peer && is_long(lost)));
                }
            }
        }
        absent
    };
    lost.iter().map(|(member, _)| absent_for(*member)).min_by_key(BTreeSet::len).unwrap_or_default()
}

/// Finds replicas that were not upgraded.
fn outdated_replicas(all: &[(ReplicaId, &Status)]) -> impl Iterator<Item = (ReplicaId, String)> {
    let version = |(_, status): &(_, &Status)| status.service_version;
    let newest = all.iter().map(version).max().unwrap_or_default();
    let older = all.iter().filter(move |(_, status)| status.service_version < newest);
    older.map(move |(replica, status)| {
        let version = status.service_version;
        (
            *replica,
            format!("runs version {version} of the service, and others {newest}: upgrade it"),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use chinwag_harness::messages;
    use chinwag_node::wire::Packet;

    #[test]
    fn each_reason_for_unreadiness_is_a_problem() {
        let (_, bytes) = messages::seeds().into_iter().find(|(name, _)| name == "status").unwrap();
        let Ok((_, Packet::Status(_, sample))) = messages::codec().decode(&bytes) else {
            panic!("the sample is a status");
        };

        for reason in Readiness::ALL {
            let status = Status {
                recovering: reason == Readiness::Recovering,
                divergence: sample.divergence.clone().filter(|_| reason == Readiness::Diverged),
                full: reason == Readiness::Full,
                needs_snapshot: reason == Readiness::Behind,
                cannot_acknowledge: reason == Readiness::ReadOnly,
                catching_up: reason == Readiness::CatchingUp,
                is_slow: reason == Readiness::Slow,
                ..Status::clone(&sample)
            };

            let problems = unready_problems(&status, &Names::default());

            let expected = usize::from(reason != Readiness::Ready);
            assert_eq!((status.readiness(), problems.len()), (reason, expected));
        }
    }

    #[test]
    fn only_members_that_all_others_have_long_lost_hold_back_the_folds() {
        let lost = |peer, seconds| LostPeer {
            peer: ReplicaId(peer),
            generation: 0,
            seconds,
            link_error: LinkError::Silent,
        };
        let found = |at_rm1: &[LostPeer]| {
            let (at_rm0, at_rm2) = ([lost(2, 70)], [lost(0, 70), lost(1, 70)]);
            held_back_folds(&[
                (ReplicaId(0), &at_rm0),
                (ReplicaId(1), at_rm1),
                (ReplicaId(2), &at_rm2),
            ])
        };

        assert_eq!(found(&[lost(2, 70)]), [ReplicaId(2)].into());
        assert_eq!((found(&[lost(2, 69)]), found(&[])), ([].into(), [].into()));

        let (at_large_site, at_small_site) =
            ([3, 4].map(|id| lost(id, 70)), [0, 1, 2].map(|id| lost(id, 70)));
        let of_five = [4, 3, 2, 1, 0]
            .map(|id| (ReplicaId(id), if id < 3 { &at_large_site[..] } else { &at_small_site }));
        assert_eq!(held_back_folds(&of_five), [3, 4].map(ReplicaId).into());
    }
}
