//! `chinwag repair`: replaces the value of a member. `comparison.rs` compares the values before and after it.

use crate::{
    CliError, backup,
    comparison::{compare, describe},
    config_with,
    members::{self, CHECK_INTERVAL, Link},
    services,
    status::{self, StatusArgs},
    survey::Survey,
};
use chinwag_node::{
    host::Verdict,
    wire::{GroupReply, GroupRequest, RepairProgress, RepairRequest},
};
use chinwag_proto::{MemberName, ReplicaId};
use chinwag_runtime::{client::QuicConnection, net::lookup};
use clap::Args;
use serde_json::json;
use std::{
    net::SocketAddr,
    path::PathBuf,
    thread,
    time::{Duration, Instant, SystemTime},
};

/// The end of the help of `repair`.
pub const ABOUT: &str =
    "The command compares the values, saves the member as a backup, lets it install a copy
of another member, and compares again. The member keeps the updates that only it has.
Correct the cause first, or the values will differ again.
The command needs the key ring of the replicas. It can be interrupted and repeated.";

/// Maximum number of copies. One can fail because its source is behind for a moment.
const ATTEMPTS_MAX: u64 = 3;

/// How long one comparison waits for a member that is behind.
const COMPARE_WITHIN: Duration = Duration::from_secs(2);

/// Options of `chinwag repair`.
#[derive(Args)]
pub struct RepairArgs {
    /// The name or the address of the member with the wrong value, as `chinwag members` shows them.
    member: String,
    /// The member with the right value. The default is one of a majority that agrees on another value.
    #[arg(long, value_name = "MEMBER")]
    from: Option<String>,
    /// The new file for the backup of the wrong value. The default is NAME-before-repair-TIME.backup.
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,
    /// Do not ask.
    #[arg(long)]
    yes: bool,
    /// How long to wait for a member that is silent, busy or behind, in seconds.
    #[arg(long, default_value_t = 60)]
    wait_s: u32,
    #[command(flatten)]
    cluster: StatusArgs,
}

/// Repairs a member, and waits until its value equals that of the source.
pub fn repair(args: &RepairArgs) -> Result<(), CliError> {
    let config = config_with(&args.cluster.config, args.cluster.keys.as_ref())?;
    let service = services::select_for(&config, &args.cluster.config)?.table;
    let wait = Duration::from_millis(args.cluster.timeout_ms);
    let patience = Duration::from_secs(args.wait_s.into());
    let survey = Survey::take(&config, wait)?;
    let (name, address) = find(&survey, &args.member)?;
    let named = args.from.as_ref().map(|text| find(&survey, text)).transpose()?;
    if named.is_some_and(|(source, _)| source == name) {
        return Err(CliError::usage(format!("--from: name another member than {name}")));
    }
    let mut link = Link::open(&survey.settings, address)
        .map_err(|error| CliError::usage(format!("cannot ask for a repair: {error}")))?;
    let mut client = status::data_client(service, &config, wait)?;
    // The replies tell the client the present members.
    status::ask_all(&mut client, wait);
    let answering: Vec<_> = members::answering(&survey).iter().map(|name| name.id).collect();
    let refused = |reason: &str| CliError::new(1, format!("{name} is not repaired: {reason}"));

    // A named source needs no evidence, so that a member that cannot be compared can be repaired too.
    let evidence_within = if named.is_some() { Duration::ZERO } else { patience };
    let values = groups(&mut client, &answering, &answering, evidence_within);
    let majority = values.iter().find(|group| 2 * group.len() > survey.group.members().count());
    let (source, source_address) = match (named, majority) {
        (Some(source), _) => source,
        (None, Some(majority)) if values.concat().contains(&name.id) => {
            let other = majority.iter().find(|id| **id != name.id);
            let other = other.and_then(|id| survey.group.name_of(*id));
            find(&survey, &other.expect("a compared majority has two members").to_string())?
        }
        (None, Some(_)) => return Err(refused("it was not compared. Name the source with --from")),
        (None, None) => {
            return Err(refused(
                "no majority agrees on a value. Find the right one with `chinwag query --replica N`, and \
                 name its member with --from",
            ));
        }
    };
    let pair = [name.id, source.id];
    let is_equal =
        |values: &[Vec<ReplicaId>]| values.iter().any(|group| contains_all(group, &pair));
    if is_equal(&values) {
        report(args, name, source, None);
        return Ok(());
    }

    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let default = || format!("{name}-before-repair-{}.backup", now.as_millis()).into();
    let file = args.backup.clone().unwrap_or_else(default);
    if file.symlink_metadata().is_ok() || file.as_os_str() == "-" {
        return Err(CliError::usage(format!("--backup: name a new file, not {}", file.display())));
    }
    eprintln!(
        "{name} is saved as {}, and then loses its value and gets that of {source}. Updates that only {name} \
         has are applied to the new value. Until then, {name} receives no updates from its peers, and does \
         not vote.",
        file.display()
    );
    members::confirm(&format!("Repair {name}?"), args.yes).map_err(refused)?;
    backup::save(&mut client, &config, name.id, &file, patience)?;

    let ticket = now.as_secs() << 32 | u64::from(now.subsec_nanos());
    let request = RepairRequest { member: name.id, source: source.id, ticket };
    copy(&mut link, request, address, source_address, wait, patience)
        .map_err(|(code, reason)| CliError::new(code, format!("{name} {reason}")))?;

    if !is_equal(&groups(&mut client, &answering, &pair, patience)) {
        let reason = "but no comparison has confirmed equal values. See `chinwag doctor`";
        return Err(CliError::new(1, format!("{name} has installed a copy of {source}, {reason}")));
    }
    report(args, name, source, Some(file));
    Ok(())
}

/// Returns a member that answers, with its address.
fn find(survey: &Survey, text: &str) -> Result<(MemberName, SocketAddr), CliError> {
    let name = members::find(survey, text)?;
    let is_present = members::answering(survey).contains(&name);
    let address =
        is_present.then(|| lookup(survey.address_of(name))).flatten().ok_or_else(|| {
            let members = members::listed(survey);
            CliError::new(
                1,
                format!("a repair needs an answer of {name}. The members are {members}"),
            )
        })?;
    Ok((name, address))
}

/// Compares the `asked` members until the `needed` ones take part, or `patience` has passed. Prints the
/// verdicts, and returns the groups with equal values.
fn groups(
    client: &mut QuicConnection,
    asked: &[ReplicaId],
    needed: &[ReplicaId],
    patience: Duration,
) -> Vec<Vec<ReplicaId>> {
    let began = Instant::now();
    loop {
        let verdicts = compare(client, asked, COMPARE_WITHIN);
        let groups = verdicts.iter().flat_map(|verdict| match verdict {
            Verdict::Equal(group) => vec![group.clone()],
            Verdict::Different(_, groups) => groups.clone(),
            Verdict::NotCompared(..) => Vec::new(),
        });
        let groups: Vec<_> = groups.collect();
        if contains_all(&groups.concat(), needed) || began.elapsed() >= patience {
            for verdict in &verdicts {
                eprintln!("values: {}", describe(verdict));
            }
            return groups;
        }
        thread::sleep(CHECK_INTERVAL);
    }
}

fn contains_all(group: &[ReplicaId], wanted: &[ReplicaId]) -> bool {
    wanted.iter().all(|id| group.contains(id))
}

/// Lets the member install a copy. Errors: the exit code, and the outcome in words.
fn copy(
    link: &mut Link,
    first: RepairRequest,
    member: SocketAddr,
    source: SocketAddr,
    wait: Duration,
    patience: Duration,
) -> Result<(), (u8, String)> {
    let mut request = first;
    let mut answered_at = Instant::now();
    while answered_at.elapsed() < patience {
        // The source must know of the repair before the member asks it for the copy.
        let mut ask = |to| link.ask(to, GroupRequest::Repair(request), wait);
        let reply = match ask(source) {
            Some(GroupReply::Repair(RepairProgress::Waiting)) => ask(member),
            other => other,
        };
        match reply {
            Some(GroupReply::Repair(RepairProgress::Installed)) => return Ok(()),
            Some(GroupReply::Repair(RepairProgress::Failed)) => {
                request.ticket += 1;
                if request.ticket == first.ticket + ATTEMPTS_MAX {
                    return Err((1, "is not repaired: its copies have failed. See its log".into()));
                }
            }
            Some(GroupReply::Refused(reason)) => {
                return Err((1, format!("is not repaired: {reason}")));
            }
            Some(GroupReply::Repair(RepairProgress::Waiting | RepairProgress::Copying)) => {
                answered_at = Instant::now();
            }
            Some(GroupReply::Submitted | GroupReply::Reached { .. }) | None => {}
        }
        thread::sleep(CHECK_INTERVAL);
    }
    Err((3, "may still be repaired: it or its source does not answer. Repeat the command".into()))
}

/// Prints the result. Without a backup, nothing was changed.
fn report(args: &RepairArgs, name: MemberName, source: MemberName, backup: Option<PathBuf>) {
    let backup = backup.map(|file| file.display().to_string());
    match backup {
        _ if args.cluster.json => {
            let object = json!({
                "repaired": name.to_string(), "from": source.to_string(), "already": backup.is_none(),
                "backup": backup,
            });
            println!("{object}");
        }
        Some(file) => println!(
            "{name} is repaired, and has the value of {source}. Its old state is in {file}"
        ),
        None => println!("{name} needs no repair: it has the value of {source}"),
    }
}
