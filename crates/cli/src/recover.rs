//! `chinwag recover`: lets the members that are left continue without a majority that is gone for good.

use crate::{CliError, status::StatusArgs, terminal::Terminal};
use chinwag_node::operator::{Recover, Survey, texts};
use clap::Args;
use serde_json::json;
use std::time::Duration;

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
    let mut terminal = Terminal::open(&args.cluster, args.yes)?;
    let survey = Survey::take(&mut terminal)?;
    let keeper = survey.find(&args.keep)?;
    let mut lost = survey.members();
    let patience = Duration::from_secs(args.wait_s.into());
    let survey = Recover { keeper, patience }.run(&mut terminal, survey)?;
    lost.retain(|name| !survey.members().contains(name));
    let members = texts(&survey.members());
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
