//! `chinwag recover`: lets the members that are left continue without a majority that is gone for good.

use crate::{
    CliError,
    members::after_removal,
    status::StatusArgs,
    terminal::{Terminal, check_keys},
};
use chinwag_node::operator::{Recover, Survey, texts};
use clap::Args;
use serde_json::json;
use std::time::Duration;

/// The end of the help of `recover`.
pub const ABOUT: &str =
    "One member gets the updates of all that answer, and begins a new timeline. The others
that answer join it, under new names. Use this only if the silent ones are gone for
good. If they still run, there are two clusters, and both decide ordered updates.
The command needs the operator's key ring. If it is interrupted, repeat it.";

/// Options of `chinwag recover`.
#[derive(Args)]
pub struct RecoverArgs {
    /// The name or the address of the member whose value stays. The default is the one with the best data.
    #[arg(long, value_name = "MEMBER")]
    keep: Option<String>,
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
    let mut terminal = Terminal::open(&args.cluster, args.yes)?;
    let survey = Survey::of_all(&mut terminal)?;
    check_keys(&survey.settings)?;
    let keeper = args.keep.as_deref().map(|text| survey.find(text)).transpose()?;
    let mut lost = survey.members();
    lost.retain(|name| survey.answer_of(*name).is_none());
    let patience = Duration::from_secs(args.wait_s.into());
    let survey = Recover { keeper, patience }.run(&mut terminal, survey)?;
    after_removal(&survey);
    let members = texts(&survey.members());
    if args.cluster.json {
        println!(
            "{}",
            json!({ "removed": texts(&lost), "epoch": survey.group.epoch, "members": members })
        );
    } else if lost.is_empty() {
        println!("Nothing is left to recover, because all members answer: {}", members.join(", "));
    } else {
        println!("The cluster is recovered. The members are {}", members.join(", "));
    }
    Ok(())
}
