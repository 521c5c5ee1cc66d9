//! `chinwag members` and `chinwag doctor`.

use crate::{Failure, config_with, output::named, status, status::StatusArgs};
use chinwag::{
    Group, ReplicaId,
    runtime::{LostPeer, Obstacle, Status, kept_for, udp},
};
use serde_json::json;
use std::time::{Duration, Instant};

/// Prints the members of a cluster, without asking them.
pub fn members(args: &StatusArgs) -> Result<(), Failure> {
    let config = config_with(&args.config, args.keys.as_ref())?;
    let group = config.group();
    let places = group.places().zip(&config.replicas);
    for (replica, name) in places.filter(|(replica, _)| group.is_member(*replica)) {
        let address = udp::lookup(name).map(|address| address.to_string());
        let takes = if group.is_writable(replica) { "updates" } else { "queries only" };
        let at = address.as_deref().unwrap_or("no address");
        match args.json {
            true => println!(
                "{}",
                json!({
                    "replica": replica.0, "name": name, "address": address, "takes": takes,
                })
            ),
            false if at == name => println!("{replica:?} {name} takes {takes}"),
            false => println!("{replica:?} {name} ({at}) takes {takes}"),
        }
    }
    Ok(())
}

/// Finds the problems of a cluster, and prints their remedies.
pub fn doctor(args: &StatusArgs) -> Result<(), Failure> {
    let config = config_with(&args.config, args.keys.as_ref())?;
    let (wait, json) = (Duration::from_millis(args.timeout_ms), args.json);
    let mut client = status::client(&config, wait)?;
    let group = config.group();
    let places = group.places().zip(&config.replicas);
    let members: Vec<_> = places.filter(|(replica, _)| group.is_member(*replica)).collect();
    let asked = members.into_iter().map(|(replica, name)| {
        let start = Instant::now();
        Asked { replica, name, status: client.status(replica, wait), took: start.elapsed() }
    });
    let asked: Vec<_> = asked.collect();
    let mut problems = Vec::new();
    for one in &asked {
        let found = one.problems(&asked, wait);
        if !json && found.is_empty() {
            println!("{:?} is healthy, and answers in {:.1?}", one.replica, one.took);
        }
        problems.extend(found.into_iter().map(|problem| (Some(one.replica), problem)));
    }
    let statuses = asked.iter().filter_map(|one| Some((one.replica, one.status.as_ref()?)));
    let statuses: Vec<_> = statuses.collect();
    problems.extend(minority(group, &statuses).map(|problem| (None, problem)));
    problems.extend(among(&statuses).map(|problem| (None, problem)));
    problems.extend(behind(&statuses).map(|(replica, problem)| (Some(replica), problem)));
    for (replica, problem) in &problems {
        let who = replica.map_or("all".into(), |replica| format!("{replica:?}"));
        match json {
            true => println!("{}", json!({ "of": who, "problem": problem })),
            false => println!("{who}: {}", named(problem)),
        }
    }
    match problems.len() {
        0 => Ok(()),
        1 => Err(Failure::new(1, "1 problem")),
        n => Err(Failure::new(1, format!("{n} problems"))),
    }
}

/// A replica that was asked for its status.
struct Asked<'a> {
    replica: ReplicaId,
    name: &'a str,
    status: Option<Status>,
    took: Duration,
}

impl Asked<'_> {
    fn problems(&self, all: &[Self], wait: Duration) -> Vec<String> {
        let Some(status) = &self.status else { return vec![self.silence(all, wait)] };
        let mut found = Vec::new();
        if status.full || status.was_full {
            let since = if status.full { "is full" } else { "was full within the last minute" };
            found.push(format!(
                "its disk {since}, and it refuses updates while there is no space. Free some space; a \
                 restart is not necessary"
            ));
        }
        found.extend(status.data_problem.clone());
        // If all peers answer, recovering takes only a moment and is no problem.
        if status.recovering && all.iter().any(|one| one.status.is_none()) {
            found.push(
                "it takes no updates yet, because it waits until its peers have said which updates they know \
                 from it. Start the peers that do not run"
                    .into(),
            );
        }
        if status.log_full {
            let lags: Vec<_> = status.lag.iter().copied().map(u64::from).collect();
            found.extend(kept_for(&lags).into_iter().map(|absent| {
                let (log, place) = (status.log, absent.0);
                format!(
                    "it takes no updates, because its log is full: it keeps {log} updates that {absent:?} \
                     lacks. Start {absent:?}; if its data directory is lost, replace it with \
                     `chinwag replace {place}`"
                )
            }));
        }
        // The silence of a replica that does not answer here either is reported once, by `silence`.
        let answers = |lost: &&LostPeer| {
            all.iter().any(|one| one.replica == lost.peer && one.status.is_some())
        };
        found.extend(status.lost.iter().filter(answers).map(|lost| {
            match status.lag.get(lost.peer.index()) {
                None | Some(0) => lost.to_string(),
                Some(lag) => format!("{lost}. Updates that wait here for {:?}: {lag}", lost.peer),
            }
        }));
        found.extend(status.conflicts.iter().map(|(peer, conflict)| conflict.explain(*peer)));
        // No contact can help if all replicas answer, and none has further records.
        let has_no_more = |one: &Self| {
            one.status.as_ref().is_some_and(|theirs| status.replica_ts.covers(&theirs.replica_ts))
        };
        if status.pending > 0 && all.iter().all(has_no_more) {
            found.push(format!(
                "{} updates are blocked, and no replica has the updates that they depend on, for example \
                 because these were lost with a replaced replica. Only the sessions of the blocked updates \
                 are affected. A backup and a restore apply them without their dependencies",
                status.pending
            ));
        } else if status.pending > 0 || status.waiting > 0 {
            let Status { pending, waiting, .. } = status;
            found.push(format!(
                "{pending} updates and {waiting} queries wait for updates that have not arrived; \
                 if that lasts, check its contact to its peers"
            ));
        }
        found
    }

    /// Explains why the replica does not answer, and for how long it has not answered its peers.
    fn silence(&self, all: &[Self], wait: Duration) -> String {
        let name = self.name;
        if udp::lookup(name).is_none() {
            return format!(
                "its name {name:?} has no address here. Correct `replicas` or the name server"
            );
        }
        let statuses = all.iter().filter_map(|one| Some((one.replica, one.status.as_ref()?)));
        let reports =
            statuses.flat_map(|(by, status)| status.lost.iter().map(move |lost| (by, lost)));
        let reports: Vec<_> = reports.filter(|(_, lost)| lost.peer == self.replica).collect();
        // A peer that hears something of the replica knows more than one that hears nothing.
        let knows = |(_, lost): &&(ReplicaId, &LostPeer)| lost.obstacle != Obstacle::Silent;
        if let Some((by, lost)) = reports.iter().find(knows) {
            return format!("does not answer at {name} within {wait:?}. {by:?} reports: {lost}");
        }
        let since = reports.first().map_or(String::new(), |(by, lost)| {
            format!(", and has not answered {by:?} for {} s", lost.seconds)
        });
        format!(
            "does not answer at {name} within {wait:?}{since}. Check that `chinwag serve` runs there, that \
             this command uses the right key ring, and that no firewall drops UDP in between"
        )
    }
}

/// Finds out whether a cluster that uses ordered updates has too few replicas for them.
fn minority(group: Group, answers: &[(ReplicaId, &Status)]) -> Option<String> {
    let voters = group.members().filter(|replica| group.is_writable(*replica)).count();
    let present = answers.iter().filter(|(replica, _)| group.is_writable(*replica)).count();
    let has_order = answers.iter().any(|(_, status)| status.replica_ts.ordered() > 0);
    let needed = voters / 2 + 1;
    (has_order && present < needed).then(|| {
        format!(
            "ordered updates and fresh reads need {needed} of the {voters} writable replicas, and have only \
             {present}. Start the others"
        )
    })
}

/// Finds differences between the replicas.
fn among(all: &[(ReplicaId, &Status)]) -> Option<String> {
    let levels = |(_, status): &(_, &Status)| (status.durability, status.ack_replicas);
    let first = all.first().map(levels)?;
    let differs = all.iter().any(|status| levels(status) != first);
    differs.then(|| {
        "the replicas have different durability levels; give each the same `[replica.durability]`"
            .into()
    })
}

/// Finds replicas that were not upgraded.
fn behind(all: &[(ReplicaId, &Status)]) -> impl Iterator<Item = (ReplicaId, String)> {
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
