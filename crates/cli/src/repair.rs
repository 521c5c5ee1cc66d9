//! `chinwag repair`: replaces the value of a member. `comparison.rs` compares the values before and after it.

use crate::{
    CliError, config_with, services,
    status::{self, StatusArgs},
    terminal::{self, Data, Terminal},
};
use chinwag_node::operator::{Repair, Repaired};
use clap::Args;
use serde_json::json;
use std::{path::PathBuf, time::Duration};

/// The end of the help of `repair`.
pub const ABOUT: &str =
    "The command compares the values, saves the member as a backup, lets it install a copy
of another member, and compares again. The member keeps the updates that only it has.
Correct the cause first, or the values will differ again.
The command needs the operator's key ring. It can be interrupted and repeated.";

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
    let survey = terminal::survey(&config, wait)?;
    let name = survey.find(&args.member)?;
    let from = args.from.as_ref().map(|text| survey.find(text)).transpose()?;
    terminal::check_keys(&config)?;
    let mut client = status::data_client(service, &config, wait)?;
    // The replies tell the client the present members.
    status::ask_all(&mut client, wait);
    let data = Data { client, backup: args.backup.clone() };
    let mut terminal = Terminal::new(config, wait, args.yes, data);

    let Repaired { source, backup } =
        Repair { name, from, patience }.run(&mut terminal, &survey)?;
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
    Ok(())
}
