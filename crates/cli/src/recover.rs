//! `chinwag recover`: lets the members that are left continue without a majority that is gone for good.

use crate::{
    CliError, config_with,
    members::{
        CHECK_INTERVAL, Link, MEMBERS_NOTICE_WITHIN, answering, confirm, find, listed, names, texts,
    },
    status::StatusArgs,
    survey::Survey,
};
use chinwag_node::{
    config::Config,
    wire::{GroupReply, GroupRequest},
};
use chinwag_proto::{ChangeRefusal, GroupAction, GroupCommand, MemberName};
use chinwag_runtime::{files::restore_start, net::lookup};
use clap::Args;
use serde_json::json;
use std::{
    thread,
    time::{Duration, Instant},
};

/// The end of the help of `recover`.
pub const ABOUT: &str =
    "All members that answer stay, and all others are removed as lost. Use this only if the
others are gone for good. If they still run, there are two clusters afterwards, and
both grant locks.
The command needs the key ring of the replicas. If it is interrupted, repeat it.";

/// Options of `chinwag recover`.
#[derive(Args)]
pub struct RecoverArgs {
    /// The name or the address of a member that stays. It leads the vote of the survivors.
    #[arg(long, value_name = "MEMBER")]
    keep: String,
    /// Do not ask.
    #[arg(long)]
    yes: bool,
    /// How long to wait for the outcome, in seconds.
    #[arg(long, default_value_t = 60)]
    wait_s: u32,
    #[command(flatten)]
    cluster: StatusArgs,
}

/// Removes all members that do not answer, and waits until the survivors know it.
pub fn recover(args: &RecoverArgs) -> Result<(), CliError> {
    let config = config_with(&args.cluster.config, args.cluster.keys.as_ref())?;
    let mut survey = Survey::take(&config, Duration::from_millis(args.cluster.timeout_ms))?;
    let keeper = find(&survey, &args.keep)?;
    let survivors = answering(&survey);
    let mut lost = names(&survey.group);
    lost.retain(|name| !survivors.contains(name));
    if !survivors.contains(&keeper) {
        return Err(refusal(&format!("{keeper} does not answer as a member"), &survey));
    }
    let is_done = lost.is_empty() && survey.group.floor > 0;
    if is_done && !survey.unconfirmed().is_empty() {
        let behind = texts(&survey.unconfirmed()).join(", ");
        return Err(CliError::new(
            3,
            format!(
                "{behind} has not confirmed the recovery yet. Repeat the command, or replace it"
            ),
        ));
    }
    if !is_done {
        if survivors.len() > lost.len() {
            let reason = "a majority of the members answers, so `chinwag remove --lost` works";
            return Err(refusal(reason, &survey));
        }
        let [survivors, lost] = [&survivors, &lost].map(|names| texts(names).join(", "));
        eprintln!(
            "This keeps {survivors}, and removes {lost} for good. Updates that only the removed members \
             have are lost, including acknowledged ordered updates, and sessions that have seen them get \
             an error. If the removed members still run, there are two clusters afterwards, and both grant \
             locks."
        );
        confirm(&format!("Remove {lost}?"), args.yes).map_err(|reason| refusal(reason, &survey))?;
        survey = finish(args, &config, survey, keeper)?;
    }
    let members = texts(&names(&survey.group));
    if args.cluster.json {
        println!(
            "{}",
            json!({ "removed": texts(&lost), "epoch": survey.group.epoch, "members": members })
        );
    } else {
        println!("The cluster is recovered. The members are {}", members.join(", "));
    }
    Ok(())
}

/// Repeats the command until all survivors have its group record, and returns the survey that shows this.
fn finish(
    args: &RecoverArgs,
    config: &Config,
    mut survey: Survey,
    keeper: MemberName,
) -> Result<Survey, CliError> {
    let wait = Duration::from_millis(args.cluster.timeout_ms);
    let survivors = answering(&survey);
    let floor = restore_start();
    let action =
        GroupAction::Recover { survivors: survivors.iter().map(|name| name.id).collect(), floor };
    let command = GroupCommand { changes: survey.group.changes, action };
    let address = lookup(survey.address_of(keeper));
    let address =
        address.ok_or_else(|| refusal(&format!("{keeper} has no address at present"), &survey))?;
    let mut link = Link::open(&survey.settings, address).map_err(|error| {
        CliError::usage(format!("cannot ask for a change of the members: {error}"))
    })?;
    let began = Instant::now();
    let mut may_be_submitted = false;
    while began.elapsed() < Duration::from_secs(args.wait_s.into()) {
        if survey.group.changes == command.changes {
            match link.ask(address, GroupRequest::Submit(command.clone()), wait) {
                // The keeper may not have noticed yet what this command has seen.
                Some(GroupReply::Refused(_))
                    if may_be_submitted || began.elapsed() < MEMBERS_NOTICE_WITHIN => {}
                Some(GroupReply::Refused(objection)) => {
                    return Err(refusal(&objection.to_string(), &survey));
                }
                Some(
                    GroupReply::Submitted | GroupReply::Reached { .. } | GroupReply::Repair(_),
                )
                | None => may_be_submitted = true,
            }
        } else if names(&survey.group) != survivors {
            return Err(refusal(
                &format!("{}. Repeat the command", ChangeRefusal::Changed),
                &survey,
            ));
        } else if survey.unconfirmed().is_empty() {
            return Ok(survey);
        }
        thread::sleep(CHECK_INTERVAL);
        let next = survey.repeat(config, wait).ok();
        survey = next.filter(|next| next.group.epoch >= survey.group.epoch).unwrap_or(survey);
    }
    let reason = format!(
        "the recovery may still take effect: it needs the votes of all survivors. The members are {}. \
         Repeat the command",
        listed(&survey)
    );
    Err(CliError::new(3, reason))
}

fn refusal(reason: &str, survey: &Survey) -> CliError {
    CliError::new(1, format!("nothing is recovered: {reason}. The members are {}", listed(survey)))
}
