//! The options and subcommands of `check-all`. Clap turns most doc comments here into help texts.
//!
//! `custom_model.rs` builds a model from options, `lookup.rs` resolves names, and `numbers.rs` parses
//! numbers. The crate's header defines *seeded bug* and *reachability check*.

pub(crate) mod custom_model;
pub(crate) mod lookup;
pub(crate) mod numbers;

use crate::{
    cli::numbers::{parse_number, parse_positive, parse_seconds, parse_size, parse_threads},
    explore::FIRST_MODEL,
};
use chinwag_model_catalogue::{model::Tier, shard::Shard};
use clap::{
    ArgAction, ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum,
    error::ErrorKind, parser::ValueSource,
};
use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

const EXAMPLES: &str = "\
Examples:
  check-all
      verify the small models
  check-all --model MODEL --seeded-bug \"answers too early\"
      one model with a seeded bug
  check-all explore MODEL
      click through the states in a browser";

const EXIT_CODES: &str = "\
Exit codes:
  0  passed                 3  cut off by a limit
  1  failed                 4  internal error, or output not written
  2  wrong command or file  130  interrupted twice";

/// Verifies all models of the protocol and the store, with the model checker of chinwag.
#[derive(Debug, Parser)]
#[command(name = "check-all", no_binary_name = true, version, max_term_width = 110)]
#[command(allow_negative_numbers = true)]
pub struct Cli {
    /// Without a command, `check-all` verifies the models.
    #[command(subcommand)]
    pub command: Option<Command>,
    /// List the models; with --verbose also their bounds, the properties and the seeded bugs
    #[arg(long, conflicts_with_all = [
        "models", "deep", "all", "print_expected", "json", "threads", "timeout", "memory_limit",
        "trace_dir", "quiet", "ascii", "width", "engine", "Custom",
    ])]
    pub list: bool,
    /// Verify this model only; may be repeated
    #[arg(long = "model", value_name = "MODEL")]
    pub models: Vec<String>,
    /// Verify the large models too: about a minute more
    #[arg(long)]
    pub deep: bool,
    /// Verify the largest models too: minutes and gigabytes
    #[arg(long)]
    pub all: bool,
    /// Print a line for each model, and the reachability checks
    #[arg(long, short)]
    pub verbose: bool,
    /// The model checker: chinwag, or stateright for the small models
    #[arg(long, value_name = "NAME", hide_possible_values = true)]
    pub engine: Option<Engine>,
    /// Verify with this seeded bug
    #[arg(long, value_name = "BUG", conflicts_with_all = ["list", "print_expected"])]
    pub seeded_bug: Option<String>,
    /// Verify only a share of the models, to split the work over machines
    #[arg(long, value_name = "I/N")]
    pub shard: Option<Shard>,
    /// Print each model's `expected_size`, for updating the catalogue
    #[arg(long = "print-expected")]
    pub print_expected: bool,
    /// Options of several commands.
    #[command(flatten)]
    pub common: CommonArgs,
    /// A model that replaces those of the catalogue.
    #[command(flatten)]
    pub custom: Custom,
}

/// A model checker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Engine {
    /// Our own model checker, `chinwag-model-checker`.
    Chinwag,
    /// The breadth-first checker of stateright.
    Stateright,
}

/// Options that define a model.
#[derive(Args, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Verify a model of your own")]
#[group(conflicts_with_all = ["models", "deep", "all"])]
pub struct Custom {
    /// Each client's requests, such as uq,f: u update, i independent, f forced, m immediate, q query,
    /// a asynchronous query, t0 tell client 0, w wait until told [default: uq]
    #[arg(long, value_name = "LETTERS", value_delimiter = ',')]
    pub requests: Vec<String>,
    /// Replicas that take updates [default: 2]
    #[arg(long, value_name = "N", value_parser = parse_positive::<u16>)]
    pub replicas: Option<u16>,
    /// How often each replica may crash
    #[arg(long, value_name = "N", value_parser = parse_number::<u8>)]
    pub crashes: Option<u8>,
    /// How often each client may time out and retry
    #[arg(long, value_name = "N", value_parser = parse_number::<u8>)]
    pub retries: Option<u8>,
    /// Further features, such as loss,no-pulls; see --list
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub with: Vec<String>,
}

/// Options of several commands.
#[derive(Args, Debug)]
pub struct CommonArgs {
    /// Threads that search; 0: one per processor
    #[arg(long, global = true, default_value_t = 0, value_name = "N", value_parser = parse_threads)]
    pub threads: usize,
    /// Stop after this time
    #[arg(long, global = true, value_name = "SECONDS", value_parser = parse_seconds)]
    pub timeout: Option<f64>,
    /// Memory limit, such as 12GiB [default: 3/4 of the available memory]
    #[arg(long, global = true, value_name = "SIZE", value_parser = parse_size,
        allow_hyphen_values = true)]
    pub memory_limit: Option<u64>,
    /// Write the result as JSON; `-`: standard output
    #[arg(long, global = true, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write violations as text, SVG and JSON
    #[arg(long, global = true, value_name = "DIR")]
    pub trace_dir: Option<PathBuf>,
    /// No progress and no diagrams
    #[arg(long, short, global = true)]
    pub quiet: bool,
    /// No colours
    #[arg(long, global = true)]
    pub no_color: bool,
    /// Draw diagrams with ASCII characters only
    #[arg(long, global = true)]
    pub ascii: bool,
    /// Width of diagrams in columns [default: the terminal's]
    #[arg(long, global = true, value_name = "N", value_parser = parse_positive::<usize>)]
    pub width: Option<usize>,
}

impl CommonArgs {
    /// Returns whether results should also go to files.
    pub fn writes_files(&self) -> bool {
        self.json.is_some() || self.trace_dir.is_some()
    }
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Check that the properties find each seeded bug
    #[command(allow_negative_numbers = true)]
    SeededBugs {
        /// Show how this bug is found; a part of its name is enough
        name: Option<String>,
        /// Stop the search for a bug after this number of states
        #[arg(long, default_value_t = 5_000_000, value_name = "N", value_parser = parse_positive::<u64>,
            conflicts_with = "name")]
        states_max: u64,
    },
    /// Show a run to a violation or to a reachability check
    #[command(allow_negative_numbers = true)]
    Show {
        /// The model
        model: String,
        /// The property or reachability check, or a part of its name; otherwise the first violation
        property: Option<String>,
        /// Enable this seeded bug
        #[arg(long, value_name = "BUG")]
        seeded_bug: Option<String>,
    },
    /// Click through the states of a model in a browser
    #[command(allow_negative_numbers = true)]
    Explore(ExploreArgs),
}

impl Command {
    /// Returns the subcommand's name, as the user types it.
    pub fn name(&self) -> &'static str {
        match self {
            Command::SeededBugs { .. } => "seeded-bugs",
            Command::Show { .. } => "show",
            Command::Explore(_) => "explore",
        }
    }
}

/// Options of `check-all explore`.
#[derive(Args, Debug)]
pub struct ExploreArgs {
    /// The model
    #[arg(default_value = FIRST_MODEL)]
    pub model: String,
    /// Enable this seeded bug
    #[arg(long, value_name = "BUG")]
    pub seeded_bug: Option<String>,
    /// The port on 127.0.0.1; 0: any
    #[arg(long, default_value_t = 3000, value_parser = parse_number::<u16>)]
    pub port: u16,
}

/// The common options that `explore` accepts. The others would have no effect, because it has no result.
const EXPLORER_OPTIONS: [&str; 3] = ["memory_limit", "no_color", "help"];

impl Cli {
    /// Parses the arguments that follow the program's name.
    ///
    /// Exits the process after printing the help, or with exit code 2 if an argument is invalid.
    pub fn parse_or_exit(args: impl IntoIterator<Item = OsString>) -> Self {
        // `--help` is as short as `-h`, so that it fits on one screen.
        let help = clap::Arg::new("help")
            .short('h')
            .long("help")
            .global(true)
            .help("Print help")
            .help_heading(None);
        let command = Cli::command()
            .bin_name("check-all")
            .after_help(format!("{EXAMPLES}\n\n{EXIT_CODES}"))
            .disable_help_flag(true)
            .arg(help.action(ArgAction::HelpShort));

        let common = command.get_arguments().filter(|option| option.is_global_set());
        let ignored = common.filter(|option| !EXPLORER_OPTIONS.contains(&option.get_id().as_str()));
        let ignored: Vec<_> = ignored.map(|option| option.clone().hide(true)).collect();
        let mut command = command.mut_subcommand("explore", |explore| explore.args(&ignored));

        let parsed = command.try_get_matches_from_mut(args).and_then(|matches| {
            reject_for_explorer(&matches, &ignored)?;
            Cli::from_arg_matches(&matches)
        });
        parsed.unwrap_or_else(|error| error.format(&mut command).exit())
    }

    /// Returns the selected tier, which is the size class of the largest models to verify. Returns `None` if
    /// the command line names or defines the models itself.
    pub fn tier(&self) -> Option<Tier> {
        if !self.models.is_empty() || self.custom != Custom::default() {
            None
        } else if self.all {
            Some(Tier::All)
        } else if self.deep {
            Some(Tier::Deep)
        } else {
            Some(Tier::Default)
        }
    }

    /// Returns an error message for mistakes that clap cannot detect: an option that would have no effect, or
    /// an output path that would turn out to be unusable only after the search.
    pub fn usage_error(&self) -> Option<String> {
        let options = [
            ("--list", self.list),
            ("--model", !self.models.is_empty()),
            ("--deep", self.deep),
            ("--all", self.all),
            ("--verbose", self.verbose),
            ("--engine", self.engine.is_some()),
            ("an option that defines a model", self.custom != Custom::default()),
            ("--shard", self.shard.is_some()),
            ("--print-expected", self.print_expected),
            ("--seeded-bug before a command", self.seeded_bug.is_some()),
        ];
        if self.command.is_some()
            && let Some((option, _)) = options.into_iter().find(|(_, is_given)| *is_given)
        {
            return Some(format!("{option} cannot be used with a command"));
        }

        if self.common.trace_dir.as_deref() == Some(Path::new("-")) {
            return Some("--trace-dir needs a directory, and `-` is standard output".to_owned());
        }

        let file = self.common.json.as_deref()?;
        let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty());
        match parent {
            Some(parent) if !parent.is_dir() => Some(format!(
                "--json {}: there is no directory {}",
                file.display(),
                parent.display()
            )),
            _ if file.is_dir() => Some(format!("--json {}: it is a directory", file.display())),
            _ => None,
        }
    }
}

/// Fails if the subcommand is `explore` and the user passed one of the `ignored` options.
fn reject_for_explorer(matches: &ArgMatches, ignored: &[clap::Arg]) -> Result<(), clap::Error> {
    if matches.subcommand_name() != Some("explore") {
        return Ok(());
    }

    let is_given = |option: &&clap::Arg| {
        matches.value_source(option.get_id().as_str()) == Some(ValueSource::CommandLine)
    };
    match ignored.iter().find(is_given) {
        Some(option) => {
            let option = option.get_long().unwrap_or_default();
            let reason =
                format!("`explore` has no option --{option}, because it would have no effect");
            Err(clap::Error::raw(ErrorKind::ArgumentConflict, reason))
        }
        None => Ok(()),
    }
}
