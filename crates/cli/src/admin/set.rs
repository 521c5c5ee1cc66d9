//! `chinwag set`: shows or changes the settings that all members share.

use crate::{
    CliError,
    admin::{environment::AdminEnvironment, status::StatusArgs},
};
use chinwag_node::admin::{ClusterView, Configure};
use chinwag_proto::membership::Setting;
use clap::Args;
use serde_json::json;
use std::{num::NonZeroU64, time::Duration};

/// Options of `chinwag set`.
#[derive(Args)]
pub struct SetArgs {
    /// The setting to change. If none is named, the command shows all settings.
    #[arg(value_parser = parse_setting, requires = "value")]
    setting: Option<Setting>,
    /// The new value, 1 or more.
    value: Option<NonZeroU64>,
    /// How long to wait for the outcome, in seconds.
    #[arg(long, default_value_t = 60)]
    wait_s: u32,
    #[command(flatten)]
    cluster: StatusArgs,
}

fn parse_setting(name: &str) -> Result<Setting, String> {
    let found = Setting::ALL.into_iter().find(|setting| setting.to_string() == name);
    let all = Setting::ALL.map(|setting| setting.to_string()).join(", ");
    found.ok_or(format!("use one of {all}. Each process takes other settings from its file"))
}

/// Changes a setting and waits until all members use it, or prints all settings if none is named.
pub fn set(args: &SetArgs) -> Result<(), CliError> {
    let mut terminal = AdminEnvironment::open(&args.cluster, /* yes */ false)?;
    let mut view = ClusterView::fetch(&mut terminal)?;
    if let (Some(setting), Some(value)) = (args.setting, args.value) {
        let timeout = Duration::from_secs(args.wait_s.into());
        view = Configure::Set(setting, value).run(&mut terminal, view, timeout)?;
    }

    for setting in args.setting.map_or(Setting::ALL.to_vec(), |changed| vec![changed]) {
        let value = view.configuration.settings.get(setting);
        if args.cluster.json {
            println!("{}", json!({ "setting": setting, "value": value }));
        } else {
            println!("{setting} = {value}");
        }
    }
    Ok(())
}
