//! The command line.

use crate::numbers::{parse_number, parse_positive, parse_seconds, parse_size, parse_threads};
use chinwag_catalogue::{model::Tier, shard::Shard};
use chinwag_history::formats::Format;
use clap::{
    ArgAction, ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum,
    error::{ContextKind, ErrorKind},
    parser::ValueSource,
};
use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

const EXAMPLES: &str = "\
Examples:
  check
      verify the small models
  check --model MODEL --mutant \"answers too early\"
      one model with a seeded bug
  check history FILE
      judge the reads and writes of any store
  check explore MODEL
      click through the states in a browser";

const EXIT_CODES: &str = "\
Exit codes:
  0  as expected            3  cut off by a limit, or not decided
  1  violation              4  internal error, or output not written
  2  wrong command or file  130  interrupted twice";

/// Verifies models and histories.
#[derive(Debug, Parser)]
#[command(name = "check", no_binary_name = true, version, max_term_width = 110)]
#[command(allow_negative_numbers = true)]
pub struct Cli {
    /// Without a command, `check` verifies the models.
    #[command(subcommand)]
    pub command: Option<Command>,
    /// List models, properties and seeded bugs
    #[arg(long, conflicts_with_all = [
        "models", "deep", "all", "print_expected", "json", "report", "threads", "timeout", "memory_limit",
        "trace_dir", "quiet", "ascii", "width", "verbose", "engine", "Custom",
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
    /// The search: chinwag, or stateright for the small models
    #[arg(long, value_name = "NAME", hide_possible_values = true)]
    pub engine: Option<Engine>,
    /// Verify with this seeded bug
    #[arg(long, value_name = "BUG", conflicts_with_all = ["list", "print_expected"])]
    pub mutant: Option<String>,
    /// Verify only a share of the models, to split the work over machines; see `check merge`
    #[arg(long, value_name = "I/N")]
    pub shard: Option<Shard>,
    /// Print the numbers of states for the catalogue, and the exhaustive pairs
    #[arg(long = "print-expected")]
    pub print_expected: bool,
    /// Options of several commands.
    #[command(flatten)]
    pub common: Common,
    /// A model that replaces those of the catalogue.
    #[command(flatten)]
    pub custom: Custom,
}

/// A model checker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Engine {
    /// The packed search of `chinwag-engine`.
    Chinwag,
    /// The breadth-first checker of stateright.
    Stateright,
}

/// Options that define a model.
#[derive(Args, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Verify a model of your own")]
#[group(conflicts_with_all = ["models", "deep", "all"])]
pub struct Custom {
    /// For each client, such as uq,f: u update, i independent, f forced, m immediate, q query,
    /// a asynchronous query, t0 tell client 0, w wait until told [default: uq]
    #[arg(long, value_name = "LETTERS", value_delimiter = ',')]
    pub requests: Vec<String>,
    /// Replicas that take updates [default: 2]
    #[arg(long, value_name = "N", value_parser = parse_positive::<u16>)]
    pub replicas: Option<u16>,
    /// Crashes of each replica
    #[arg(long, value_name = "N", value_parser = parse_number::<u8>)]
    pub crashes: Option<u8>,
    /// Timeouts of each client
    #[arg(long, value_name = "N", value_parser = parse_number::<u8>)]
    pub retries: Option<u8>,
    /// Further features, such as loss,pull; see --list
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub with: Vec<String>,
}

/// Options of several commands. [`IGNORED`] lists where each has no effect.
#[derive(Args, Debug)]
pub struct Common {
    /// Threads that search; 0: one per processor
    #[arg(long, global = true, default_value_t = 0, value_name = "N", value_parser = parse_threads)]
    pub threads: usize,
    /// Stop after this time
    #[arg(long, global = true, value_name = "SECONDS", value_parser = parse_seconds)]
    pub timeout: Option<f64>,
    /// Stop a search that needs more, such as 12GiB; otherwise 3/4 of the available memory
    #[arg(long, global = true, value_name = "SIZE", value_parser = parse_size,
        allow_hyphen_values = true)]
    pub memory_limit: Option<u64>,
    /// Write the result as JSON; `-`: standard output
    #[arg(long, global = true, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write violations as text, pictures and more
    #[arg(long, global = true, value_name = "DIR")]
    pub trace_dir: Option<PathBuf>,
    /// Write the result as a web page
    #[arg(long, global = true, value_name = "DIR")]
    pub report: Option<PathBuf>,
    /// No progress and no diagrams
    #[arg(long, short, global = true)]
    pub quiet: bool,
    /// No colours
    #[arg(long, global = true)]
    pub no_color: bool,
    /// Draw diagrams with ASCII characters only
    #[arg(long, global = true)]
    pub ascii: bool,
    /// Columns of diagrams; otherwise those of the terminal
    #[arg(long, global = true, value_name = "N", value_parser = parse_positive::<usize>)]
    pub width: Option<usize>,
}

impl Common {
    /// Returns whether results should also go to files.
    pub fn writes_files(&self) -> bool {
        self.json.is_some() || self.report.is_some() || self.trace_dir.is_some()
    }
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Check that the properties find each seeded bug
    #[command(allow_negative_numbers = true)]
    Mutants {
        /// Show how this one is found; a part of its name is enough
        name: Option<String>,
        /// Stop the search for a bug after this number of states
        #[arg(long, default_value_t = 5_000_000, value_name = "N", value_parser = parse_positive::<u64>,
            conflicts_with = "name")]
        states_max: u64,
        /// List every property that finds a bug, not only the first
        #[arg(long, conflicts_with = "name")]
        keep_going: bool,
    },
    /// Show the shortest run to a violation or to a reachability check
    #[command(allow_negative_numbers = true)]
    Show {
        /// The model
        model: String,
        /// The property or reachability check, or a part of its name; otherwise the first violation
        property: Option<String>,
        /// Enable this seeded bug
        #[arg(long, value_name = "BUG")]
        mutant: Option<String>,
    },
    /// Judge the recorded reads and writes of any store
    #[command(allow_negative_numbers = true)]
    History(HistoryArgs),
    /// Repeat counterexamples and other scenarios, and compare their output with their texts
    #[command(allow_negative_numbers = true)]
    Scenario(ScenarioArgs),
    /// Give one verdict for all reports of `--shard I/N --json FILE`
    #[command(allow_negative_numbers = true)]
    Merge {
        /// The reports
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Walk through a model at random, or sample the large pairs of features
    #[command(allow_negative_numbers = true)]
    Random(WalkArgs),
    /// Click through the states of a model or a run in a browser
    #[command(allow_negative_numbers = true)]
    Explore(ExploreArgs),
}

impl Command {
    /// The word on the command line.
    pub fn name(&self) -> &'static str {
        match self {
            Command::Mutants { .. } => "mutants",
            Command::Show { .. } => "show",
            Command::History(_) => "history",
            Command::Scenario(_) => "scenario",
            Command::Merge { .. } => "merge",
            Command::Random(_) => "random",
            Command::Explore(_) => "explore",
        }
    }
}

/// Scenarios.
#[derive(Args, Debug)]
pub struct ScenarioArgs {
    /// A NAME.scenario.txt of --trace-dir, or another text in the language of models/scenarios/README.md;
    /// `-`: standard input
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Enable this seeded bug
    #[arg(long, value_name = "BUG")]
    pub mutant: Option<String>,
}

/// Options of `check explore`.
#[derive(Args, Debug)]
pub struct ExploreArgs {
    /// A model, a file of `--trace-dir` or a scenario (NAME.txt); otherwise the model `two-clients`. The
    /// model `actors` opens stateright's explorer on the plain actors
    #[arg(value_name = "MODEL | FILE")]
    pub what: Option<String>,
    /// Enable this seeded bug
    #[arg(long, value_name = "BUG")]
    pub mutant: Option<String>,
    /// The port on 127.0.0.1; 0: any
    #[arg(long, default_value_t = 3000, value_parser = parse_number::<u16>)]
    pub port: u16,
}

/// Options of `check history`.
#[derive(Args, Debug)]
pub struct HistoryArgs {
    /// Histories in a format of crates/history/tests/histories/README.md; `-`: standard input
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// lines, or elle for the histories of Jepsen; otherwise detected from the content
    #[arg(long)]
    pub format: Option<Format>,
    /// The value of all keys before the first write, such as 0
    #[arg(long, value_name = "VALUE")]
    pub initial: Option<String>,
    /// Judge only this; may be repeated: cc (causal consistency), cm (causal memory), ccv (causal
    /// convergence), sessions (the four session guarantees)
    #[arg(long, value_name = "QUESTION", hide_possible_values = true)]
    pub ask: Vec<ConsistencyArg>,
}

/// A question about a history.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum ConsistencyArg {
    /// Causal consistency.
    Cc,
    /// Causal memory.
    Cm,
    /// Causal convergence.
    Ccv,
    /// The four session guarantees.
    Sessions,
}

/// A random walk.
#[derive(Args, Debug)]
pub struct WalkArgs {
    /// The model; otherwise the first states of each pair that is too large for `check` are searched
    pub model: Option<String>,
    /// Enable this seeded bug
    #[arg(long, value_name = "BUG")]
    pub mutant: Option<String>,
    /// Repeat the walks of this seed; otherwise a new one is chosen and printed
    #[arg(long, value_parser = parse_number::<u64>, requires = "model")]
    pub seed: Option<u64>,
    /// Steps of each walk
    #[arg(long, default_value_t = 200, value_parser = parse_positive::<usize>, requires = "model")]
    pub steps: usize,
    /// Number of walks
    #[arg(long, default_value_t = 1000, value_parser = parse_positive::<u64>, requires = "model")]
    pub walks: u64,
    /// Show the last walk even if it violates nothing
    #[arg(long, requires = "model")]
    pub show: bool,
}

/// Common options without an effect on a command: its help leaves them out, and the program rejects them.
const IGNORED: [(&str, &[&str]); 6] = [
    ("mutants", &[]),
    ("show", &["report"]),
    ("history", &["threads", "timeout", "memory_limit", "report", "ascii", "width"]),
    ("scenario", &["threads", "timeout", "memory_limit", "report"]),
    ("merge", &["threads", "timeout", "memory_limit", "report", "trace_dir", "ascii", "width"]),
    ("random", &["threads", "memory_limit", "report"]),
];

/// Common options that `explore` has, which serves pages until it is stopped.
const EXPLORER: [&str; 3] = ["threads", "memory_limit", "no_color"];

/// Does a command ignore a common option?
fn ignores(command: &str, option: &str) -> bool {
    match IGNORED.iter().find(|(name, _)| *name == command) {
        Some((_, ignored)) => ignored.contains(&option),
        None => !EXPLORER.contains(&option),
    }
}

impl Cli {
    /// Parses the words after the name of the program; ends the process with help, or with exit code 2 and
    /// the mistake.
    pub fn read(words: impl IntoIterator<Item = OsString>) -> Self {
        // `--help` is as short as `-h`, so that it fits on one screen.
        let help = clap::Arg::new("help")
            .short('h')
            .long("help")
            .global(true)
            .help("Print help")
            .help_heading(None);
        let mut command = Cli::command()
            .bin_name("check")
            .after_help(format!("{EXAMPLES}\n\n{EXIT_CODES}"))
            .disable_help_flag(true)
            .arg(help.action(ArgAction::HelpShort));
        let common: Vec<clap::Arg> =
            command.get_arguments().filter(|option| option.is_global_set()).cloned().collect();
        let names: Vec<String> =
            command.get_subcommands().map(|command| command.get_name().to_owned()).collect();
        for name in names {
            let ignored = common.iter().filter(|option| ignores(&name, option.get_id().as_str()));
            let hidden: Vec<_> = ignored.map(|option| option.clone().hide(true)).collect();
            command = command.mut_subcommand(name, |command| command.args(hidden));
        }
        let parsed = command.try_get_matches_from_mut(words).and_then(|matches| {
            ignored_option(&matches, &common)?;
            Cli::from_arg_matches(&matches)
        });
        parsed.unwrap_or_else(|error| {
            let is_seed = |argument: String| argument == "--seed" || argument.starts_with("--seed=");
            let context = error.get(ContextKind::InvalidArg).map(ToString::to_string);
            if error.kind() == ErrorKind::UnknownArgument && context.is_some_and(is_seed) {
                let reason = "only `check random` has a --seed: everything else is deterministic; to \
                           look at a run of the simulator, `simulate --seed N --story`";
                command.error(ErrorKind::UnknownArgument, reason).exit()
            }
            error.format(&mut command).exit()
        })
    }

    /// Returns the tier that the command line selects, unless it names or defines models.
    pub fn tier(&self) -> Option<Tier> {
        if !self.models.is_empty() || self.custom != Custom::default() {
            None
        } else if matches!(self.command, Some(Command::Random(_))) {
            Some(Tier::Sampled)
        } else if self.all {
            Some(Tier::All)
        } else if self.deep {
            Some(Tier::Deep)
        } else {
            Some(Tier::Default)
        }
    }

    /// A combination of options that has no effect, or a file that cannot be written in the end.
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
            ("--mutant before a command", self.mutant.is_some()),
        ];
        if self.command.is_some()
            && let Some((option, _)) = options.into_iter().find(|(_, is_given)| *is_given)
        {
            return Some(format!("{option} cannot be used with a command"));
        }
        if self.common.report.is_some()
            && matches!(self.command, Some(Command::Mutants { name: Some(_), .. }))
        {
            return Some("`check mutants NAME` has no --report, only `check mutants`".to_owned());
        }
        let directories =
            [("--trace-dir", &self.common.trace_dir), ("--report", &self.common.report)];
        let is_stream = |directory: &Option<PathBuf>| directory.as_deref() == Some(Path::new("-"));
        if let Some((option, _)) =
            directories.into_iter().find(|(_, directory)| is_stream(directory))
        {
            return Some(format!("{option} needs a directory, and `-` is standard output"));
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

/// Fails if a common option was given to a command that ignores it.
fn ignored_option(matches: &ArgMatches, common: &[clap::Arg]) -> Result<(), clap::Error> {
    let Some((name, _)) = matches.subcommand() else { return Ok(()) };
    let is_given = |option: &&clap::Arg| {
        matches.value_source(option.get_id().as_str()) == Some(ValueSource::CommandLine)
    };
    let mut ignored = common.iter().filter(|option| ignores(name, option.get_id().as_str()));
    match ignored.find(is_given) {
        Some(option) => {
            let option = option.get_long().unwrap_or_default();
            let reason =
                format!("`check {name}` has no option --{option}, because it would have no effect");
            Err(clap::Error::raw(ErrorKind::ArgumentConflict, reason))
        }
        None => Ok(()),
    }
}
