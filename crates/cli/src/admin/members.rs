//! `chinwag members` and `chinwag remove`. A replica joins by `chinwag serve --join`.
//!
//! Each member owns one *entry* of the vector timestamps. A member that is removed without answering is
//! *lost*. Its entry stays *open* until the others have agreed on its last update. The *epoch* numbers the
//! cluster's configurations. The steps of a removal are in [`chinwag_node::admin`].

use crate::{
    CliError,
    admin::{
        environment::{AdminEnvironment, check_keys, fetch_cluster_view},
        listing,
        status::StatusArgs,
    },
    config_with,
};
use chinwag_node::admin::{ClusterView, Remove, to_strings};
use chinwag_proto::membership::{MemberName, MemberState};
use chinwag_runtime::tls::KeyRing;
use clap::Args;
use serde_json::json;
use std::time::Duration;

/// Explains what a removal does and what it can lose, for `remove --help`.
pub const ABOUT: &str =
    "A member that answers stops taking updates, hands over its records, and exits. Nothing is lost.
A member that is silent for 10 s, or whose port is closed, is removed by the others.
Updates that only this member had are lost, so the command names the read replicas that have some,
and asks first. The member's own key is revoked.
The command needs the operator's key ring. It can be interrupted and run again.";

/// Options of `chinwag remove`.
#[derive(Args)]
pub struct RemoveArgs {
    /// The name or the address of the member, as `chinwag members` shows them.
    member: String,
    /// Do not ask before the removal of a member that does not answer.
    #[arg(long)]
    yes: bool,
    /// How long to wait for the outcome, in seconds.
    #[arg(long, default_value_t = 60)]
    wait_s: u32,
    #[command(flatten)]
    cluster: StatusArgs,
}

/// Prints the members of a cluster, and any unfinished removals.
pub fn members(args: &StatusArgs) -> Result<(), CliError> {
    let config = config_with(&args.config, args.keys.as_ref())?;
    let wait = Duration::from_millis(args.timeout_ms);
    let view = fetch_cluster_view(&config, wait)?;
    view.check_one_cluster()?;

    let configuration = &view.configuration;
    if !args.json {
        println!("epoch {}", configuration.epoch);
    }
    for (id, member) in
        configuration.entries_by_id().filter(|(_, member)| member.state != MemberState::Free)
    {
        let name = MemberName { id, generation: member.generation };
        let address = view.address_of(name);
        let answer = view.answer_of(name);
        let is_lost = member.state == MemberState::Lost;
        let waits_for = if is_lost { view.unconfirmed() } else { Vec::new() };
        let (state, text) = match answer {
            _ if is_lost => {
                ("lost", format!("was removed as lost; {}", explain_open_entry(&waits_for)))
            }
            None => ("member", view.describe_silence(name).into()),
            Some(own) if own.is_leaving => ("leaving", "answers, and leaves".into()),
            Some(own) if own.configuration.epoch < configuration.epoch => {
                ("member", format!("answers, and is still in epoch {}", own.configuration.epoch))
            }
            Some(_) => ("member", "answers".into()),
        };

        let object = json!({
            "name": name.to_string(), "replica": id.0, "address": address, "state": state,
            "answers": answer.is_some(), "epoch": configuration.epoch, "waits_for": to_strings(&waits_for),
        });
        if args.json { println!("{object}") } else { println!("{name} {address} {text}") }
    }

    let addresses: Vec<_> = view.members().into_iter().map(|name| view.address_of(name)).collect();
    if !args.json {
        listing::warn_of_non_members(&config, &addresses, wait);
    }
    Ok(())
}

/// Removes a member, and waits until a quorum of the others knows of the removal.
pub fn remove(args: &RemoveArgs) -> Result<(), CliError> {
    let mut terminal = AdminEnvironment::open(&args.cluster, args.yes)?;
    let view = ClusterView::fetch_about(&mut terminal, &args.member)?;
    check_keys(&view.settings)?;

    let name = view.find(&args.member)?;
    let is_gone = !view.members().contains(&name);
    let is_lost = view.answer_of(name).is_none();
    // If the command is retried, the address of a lost member may already belong to its replacement.
    if args.yes && !is_lost && !is_gone && args.member != name.to_string() {
        return Err(CliError::failed(format!(
            "{name} answers at this address. To let it leave, run `chinwag remove {name}`"
        )));
    }

    let key = view.configuration.entries[name.id.index()].key;
    let timeout = Duration::from_secs(args.wait_s.into());
    let view = Remove { name, timeout }.run(&mut terminal, view)?;
    after_removal(&view);

    let configuration = &view.configuration;
    let is_key_revoked = key.is_some_and(|key| configuration.settings.revoked.contains(&key));
    if !is_gone && !is_key_revoked && view.settings.key_file.is_some() {
        eprintln!(
            "{name} never announced a key of its own, so its key still works. Use `chinwag keys revoke`. \
             If it had the operator's ring, delete that copy, or rotate the keys"
        );
    }

    if args.cluster.json {
        let object = json!({
            "removed": name.to_string(), "already": is_gone, "epoch": configuration.epoch,
            "members": to_strings(&view.members()),
        });
        println!("{object}");
        return Ok(());
    }

    let outcome = if is_gone {
        "is no longer a member"
    } else if is_lost {
        "is removed"
    } else {
        "has left"
    };
    println!("{name} {outcome}. The members are {}", to_strings(&view.members()).join(", "));
    let unconfirmed = view.unconfirmed();
    if configuration.membership().is_lost(name.id) && !unconfirmed.is_empty() {
        println!("{name}: {}", explain_open_entry(&unconfirmed));
    }
    Ok(())
}

/// Records the revoked keys in the operator's ring, so that restoring an earlier backup does not make them
/// valid again. Warns if too few members remain to acknowledge an update.
fn after_removal(view: &ClusterView) {
    let settings = &view.configuration.settings;
    if let Some(path) = &view.settings.key_file
        && let Ok(mut ring) = KeyRing::read(path)
        && ring.mark_revoked(&settings.revoked)
        && let Err(error) = ring.write(path)
    {
        eprintln!("{error}. A restore of an earlier backup would accept the removed keys again");
    }

    let members = view.members().len();
    if members < settings.ack_replicas().into() {
        eprintln!(
            "No update succeeds until you add members, or run `chinwag set ack_replicas {members}`"
        );
    }
}

/// Explains why the entry of a lost member is still open.
fn explain_open_entry(waits_for: &[MemberName]) -> String {
    match waits_for {
        [] => "the members are closing its entry".into(),
        names => {
            format!("its entry stays open until {} confirms this", to_strings(names).join(" and "))
        }
    }
}
