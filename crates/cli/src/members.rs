//! `chinwag members` and `chinwag remove`. A replica joins by `chinwag serve --join`.

use crate::{CliError, status::StatusArgs, terminal::Terminal};
use chinwag_node::operator::{Remove, Survey, texts};
use chinwag_proto::{GroupAction, MemberName, MemberState};
use clap::Args;
use serde_json::json;
use std::time::Duration;

/// The end of the help of `remove`.
pub const ABOUT: &str =
    "The member stops taking updates, hands over its records, and exits. Nothing is lost.
With --lost, the others remove a member that does not answer. Updates that only this
member had are lost.
The command needs the key ring of the replicas. It can be interrupted and repeated.";

/// Options of `chinwag remove`.
#[derive(Args)]
pub struct RemoveArgs {
    /// The name or the address of the member, as `chinwag members` shows them.
    member: String,
    /// Remove a member that does not answer. Updates that only this member had are lost.
    #[arg(long)]
    lost: bool,
    /// With --lost: do not ask.
    #[arg(long, requires = "lost")]
    yes: bool,
    /// How long to wait for the outcome, in seconds.
    #[arg(long, default_value_t = 60)]
    wait_s: u32,
    #[command(flatten)]
    cluster: StatusArgs,
}

/// Prints the members of a cluster, and the unfinished changes.
pub fn members(args: &StatusArgs) -> Result<(), CliError> {
    let survey = Survey::take(&mut Terminal::open(args, false)?)?;
    let group = &survey.group;
    if !args.json {
        println!("epoch {}", group.epoch);
    }
    for (id, member) in group.places().filter(|(_, member)| member.state != MemberState::Free) {
        let name = MemberName { id, generation: member.generation };
        let address = survey.address_of(name);
        let answer = survey.answer_of(name);
        let is_lost = member.state == MemberState::Lost;
        let waits_for = if is_lost { survey.unconfirmed() } else { Vec::new() };
        let (state, text) = match answer {
            _ if is_lost => ("lost", format!("was removed as lost; {}", closing(&waits_for))),
            None => ("member", "does not answer".into()),
            Some(own) if own.leave == Some(GroupAction::HandOver) => (
                "member",
                "answers, and takes no updates until `chinwag recover` is finished".into(),
            ),
            Some(own) if own.leave.is_some() => ("leaving", "answers, and leaves".into()),
            Some(own) if own.group.epoch < group.epoch => {
                ("member", format!("answers, and is still in epoch {}", own.group.epoch))
            }
            Some(_) => ("member", "answers".into()),
        };
        let object = json!({
            "name": name.to_string(), "replica": id.0, "address": address, "state": state,
            "answers": answer.is_some(), "epoch": group.epoch, "waits_for": texts(&waits_for),
        });
        if args.json { println!("{object}") } else { println!("{name} {address} {text}") }
    }
    Ok(())
}

/// Removes a member, and waits until a majority of the others knows it.
pub fn remove(args: &RemoveArgs) -> Result<(), CliError> {
    let mut terminal = Terminal::open(&args.cluster, args.yes)?;
    let survey = Survey::take(&mut terminal)?;
    let name = survey.find(&args.member)?;
    let is_gone = !survey.members().contains(&name);
    let patience = Duration::from_secs(args.wait_s.into());
    let survey = Remove { name, lost: args.lost, patience }.run(&mut terminal, survey)?;
    let group = &survey.group;
    if args.cluster.json {
        let object = json!({
            "removed": name.to_string(), "already": is_gone, "epoch": group.epoch,
            "members": texts(&survey.members()),
        });
        println!("{object}");
        return Ok(());
    }
    let outcome = if is_gone {
        "is no member any more"
    } else if args.lost {
        "is removed"
    } else {
        "has left"
    };
    println!("{name} {outcome}. The members are {}", texts(&survey.members()).join(", "));
    let unconfirmed = survey.unconfirmed();
    if group.membership().is_lost(name.id) && !unconfirmed.is_empty() {
        println!("{name}: {}", closing(&unconfirmed));
    }
    Ok(())
}

/// Explains why the entry of a lost member is still open.
fn closing(waits_for: &[MemberName]) -> String {
    match waits_for {
        [] => "the members are closing its entry".into(),
        names => format!("its entry stays open until {} confirms this", texts(names).join(" and ")),
    }
}
