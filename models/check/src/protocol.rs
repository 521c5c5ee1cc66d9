//! The command line of the program `check`, which selects the models and workloads of the protocol.
//! `service.rs` has that for a reader's service, and the program `check-all` the models for the rest of
//! chinwag.

use crate::{
    EXIT_CODES, Exit, Result, explore,
    options::Bounds,
    own_cluster::{self, Mistake},
    plan::{self, Plan},
    spawn, verify,
};
use chinwag_models::{
    Transcript,
    clusters::{CLUSTERS, Cluster, Feature},
    model::{ClusterModel, Form},
    own_properties, search,
    seeded_bugs::{
        self, Variant,
        causal::{self, Effect},
    },
    workloads::{self, Scope},
};
use clap::{
    Args, Parser, Subcommand,
    error::{ContextKind, ErrorKind},
};
use std::{
    env,
    io::{self, Write},
    process,
};

const EXAMPLES: &str = "\
Examples:
  check --seeded-bug \"answers too early\"              see a counterexample
  check explore --seeded-bug \"answers too early\"      open it in a browser
  check --size 5                                      verify workloads with one more request
  check --replicas 3                                  verify the textbook's bulletin board
  check --client \"write:1@rm0 read\" --with crashes    verify a cluster of your own

Without --client, a cluster of your own is a bulletin board with an author, a client that replies, and a
reader. It has no retries unless you ask for them. --list explains the scripts and the features.";

const SCRIPTS: &str = "\
Requests, for --client. The first client is fe0, and the replicas are rm0, rm1 and so on:

  write:7          appends 7 to the value, after the responses to all earlier requests
  independent:7    appends 7, without waiting for them
  read             reads the value

A number can be written twice. Values then list the second write under an unused number.";

/// Maximum number of steps in a workload above the default size. With four clients that write, some of these
/// take minutes and gigabytes even in the correct protocol.
const RAISED_STEPS_MAX: usize = 1_000_000_000;

/// The features and requests that only `check-all` has: the beginnings of their names, and its arguments.
const IN_CHECK_ALL: [(&[&str], &str); 7] = [
    (&["join", "member", "reconfig"], "--replicas 1 --requests uq --with join"),
    (&["leave"], "--requests uq --with leave"),
    (&["remov"], "--requests uq --with remove"),
    (&["restore"], "--requests uq --with restore"),
    (&["read-replica", "read_replica"], "--requests uq --with read-replica"),
    (&["force", "ordered", "consensus"], "--requests fq"),
    (&["immediate"], "--requests mq"),
];

/// Verifies with stateright that clients get a consistent and available service, and that replicas converge.
#[derive(Parser)]
#[command(name = "check", version, args_conflicts_with_subcommands = true)]
#[command(after_help = format!("{EXAMPLES}\n\n{EXIT_CODES}"))]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    /// List the models, the scopes of the workloads, the seeded bugs, and the parts of a cluster of your own
    #[arg(long, exclusive = true)]
    list: bool,
    #[command(flatten)]
    options: ModelOptions,
}

#[derive(Subcommand)]
enum Command {
    /// Open the actors in stateright's explorer, at the counterexample if there is one
    Explore {
        /// The port on 127.0.0.1, or 0 for any free one
        #[arg(long, default_value_t = 3000)]
        port: u16,
        #[command(flatten)]
        options: ModelOptions,
    },
    /// Run one of the actors as a process, over UDP
    Spawn(spawn::Options),
}

#[derive(Args)]
struct ModelOptions {
    /// Search only this model, and workloads only with --size; may be repeated
    #[arg(long, conflicts_with = "own_cluster")]
    model: Vec<String>,
    /// After the models, search every workload of up to N requests at two replicas, and shorter ones with
    /// faults and features. Each further request raises them all, and takes over 50 times as long [default:
    /// 4]
    #[arg(long, value_name = "N", conflicts_with = "own_cluster")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=workloads::SIZE_MAX as i64))]
    size: Option<u8>,
    /// Put this seeded bug into the protocol; a part of its name is enough
    #[arg(long, value_name = "BUG")]
    seeded_bug: Option<String>,
    #[command(flatten)]
    bounds: Bounds,
    #[command(flatten)]
    own_cluster: own_cluster::Options,
}

/// Runs the command that the arguments of this process name.
pub fn run() -> Result<Exit> {
    let cli = parse_arguments();
    match cli.command {
        None if cli.list => list(),
        None => verify::verify_protocol(&cli.options.plan()?),
        Some(Command::Explore { options, port }) => explore::explore(&options.plan()?, port),
        Some(Command::Spawn(options)) => spawn::spawn::<Transcript>(&options),
    }
}

/// Parses the command line. After a mistake, it prints clap's error and an example, and ends the process.
fn parse_arguments() -> Cli {
    Cli::try_parse().unwrap_or_else(|error| {
        if !error.use_stderr() || env::args_os().nth(1).is_some_and(|command| command == "spawn") {
            error.exit();
        }

        let unknown =
            error.get(ContextKind::InvalidArg).or(error.get(ContextKind::InvalidSubcommand));
        let unknown = unknown.map(ToString::to_string);
        if let Some(referral) = refer_to_check_all(&unknown.unwrap_or_default()) {
            eprintln!("error: {referral}");
            process::exit(Exit::Error as i32)
        }

        eprint!("{error}");
        if error.kind() == ErrorKind::UnknownArgument
            || error.get(ContextKind::InvalidSubcommand).is_some()
        {
            eprintln!("Put quotes around a script or a name that has several words.");
        }
        eprintln!("For example: check {}", own_cluster::EXAMPLE);
        process::exit(Exit::Error as i32)
    })
}

/// Returns the right command if a word asks for a part of the protocol that these models lack.
fn refer_to_check_all(word: &str) -> Option<String> {
    let is_meant = |name: &&str| word.trim_start_matches('-').starts_with(name);
    let (_, arguments) = IN_CHECK_ALL.iter().find(|(names, _)| names.iter().any(is_meant))?;

    let textbook = if arguments.ends_with("read-replica") {
        " For the textbook's read-only replicas, use --with read-only."
    } else {
        ""
    };
    Some(format!(
        "`{word}` needs the program check-all, because check has only causal updates among fixed \
         replicas.{textbook}\nFor example: cargo run -p chinwag-check-all -- {arguments}"
    ))
}

/// Puts the mistake in a cluster into words, with a command that works.
fn explain(Mistake { problem, example, unknown_word }: Mistake) -> String {
    let referral = unknown_word.and_then(|word| refer_to_check_all(&word));
    referral.unwrap_or_else(|| format!("{problem}.\nFor example: check {example}"))
}

fn list() -> Result<Exit> {
    let mut out = io::stdout();

    writeln!(out, "Models, for --model:")?;
    for cluster in CLUSTERS {
        writeln!(out, "\n{}", plan::describe(cluster, cluster.repeats()))?;
    }

    writeln!(
        out,
        "\nScopes, in which every workload is searched. --size raises their requests:\n"
    )?;
    writeln!(out, "{}", plan::describe_scopes(&workloads::scopes(workloads::SIZE)))?;

    writeln!(out, "Seeded bugs, for --seeded-bug:\n")?;
    for (name, effect) in causal::BUGS {
        match effect {
            Effect::FailsIn(model) => writeln!(out, "  {name:<46} fails in `{model}`")?,
            Effect::FailsInWorkload => writeln!(out, "  {name:<46} fails in a workload")?,
            Effect::KeepsGuarantees(reason) => {
                writeln!(out, "  {name:<46} keeps the guarantees: {reason}")?
            }
        }
    }

    writeln!(out, "\n{SCRIPTS}\n{}\n\nFeatures, for --with:\n", own_cluster::WORDS)?;
    for (_, name, description) in Feature::ALL {
        writeln!(out, "  {name:<16} {description}")?;
    }
    Ok(Exit::Passed)
}

impl ModelOptions {
    /// Returns all that the options select.
    fn plan(&self) -> Result<Plan> {
        let seeded_bug = self.seeded_bug.as_deref().map(find_bug).transpose()?;
        let variant = seeded_bug.map_or(Variant::CORRECT, Variant::with_bug);

        let mut models = Vec::new();
        let mut scopes = Vec::new();
        let has_own_cluster = self.own_cluster != own_cluster::Options::default();
        if has_own_cluster {
            let cluster =
                self.own_cluster.cluster::<Transcript>(/* retries */ 0).map_err(explain)?;
            models.push(self.model(cluster, variant, self.own_cluster.form())?);
        } else if self.model.is_empty() {
            for cluster in CLUSTERS {
                models.push(self.built_in_model(*cluster, variant)?);
            }
            scopes = workloads::scopes(self.size.map_or(workloads::SIZE, usize::from));
        } else if let Some(size) = self.size {
            scopes = workloads::scopes(size.into());
        }
        for (index, name) in self.model.iter().enumerate() {
            if !self.model[..index].contains(name) {
                models.push(self.built_in_model(find_cluster(name)?, variant)?);
            }
        }

        // Clusters with equal writes skip a reader's properties, so their scopes are searched once more.
        if !own_properties::names().is_empty() {
            let distinct: Vec<_> = scopes.iter().filter_map(Scope::with_distinct_writes).collect();
            scopes.extend(distinct);
        }

        let is_raised = self.size.is_some_and(|size| usize::from(size) > workloads::SIZE);
        let mut workloads = Vec::new();
        for cluster in workloads::all(&scopes) {
            let mut workload = self.model(cluster, variant, Form::Fastest)?;
            if is_raised && self.bounds.steps_max.is_none() {
                workload.steps_max = RAISED_STEPS_MAX;
            }
            workloads.push(workload);
        }

        let bug = self.seeded_bug.as_ref().map(|bug| format!(" --seeded-bug \"{bug}\""));
        Ok(Plan {
            models,
            search_model: if has_own_cluster { search::search } else { search::search_model },
            scopes,
            workloads,
            search_workload: search::search_workload,
            model_of: Box::new(move |cluster| ClusterModel::new(cluster, variant)),
            seeded_bug,
            has_own_limit: self.bounds.steps_max.is_some(),
            command: "cargo run --bin check --".into(),
            arguments: bug.unwrap_or_default() + &self.bounds.to_arguments(),
        })
    }

    /// Returns one of the models, in the form that suits its size.
    fn built_in_model(&self, cluster: Cluster, variant: Variant) -> Result<ClusterModel> {
        // A reader can edit the built-in models too.
        own_cluster::validate_scripts::<Transcript>(&cluster).map_err(|mistake| {
            format!("the model `{}` in models/src/clusters.rs: {}", cluster.name, explain(mistake))
        })?;

        self.model(cluster, variant, if cluster.is_large() { Form::Compact } else { Form::Plain })
    }

    /// Returns the model of one cluster, with the bounds that the options ask for.
    fn model(&self, cluster: Cluster, variant: Variant, form: Form) -> Result<ClusterModel> {
        self.bounds.apply(ClusterModel::new(cluster, variant), form)
    }
}

fn find_cluster(name: &str) -> Result<Cluster> {
    Cluster::find(name).ok_or_else(|| {
        let names: Vec<_> = CLUSTERS.iter().map(|cluster| cluster.name).collect();
        format!("there is no model `{name}`: choose one of {}, or use check-all", names.join(", "))
            .into()
    })
}

/// Returns the whole name of a seeded bug. A part of the name is enough if it is unambiguous.
fn find_bug(text: &str) -> Result<&'static str> {
    let mut matches: Vec<_> = causal::BUGS.iter().filter(|(name, _)| name.contains(text)).collect();
    if matches.iter().any(|(name, _)| *name == text) {
        matches.retain(|(name, _)| *name == text);
    }

    match matches[..] {
        [(name, effect)] => {
            if let Effect::KeepsGuarantees(reason) = effect {
                eprintln!("note: \"{name}\" should keep the guarantees: {reason}");
            }
            Ok(name)
        }
        [] if seeded_bugs::variants().any(|(name, _)| name.contains(text)) => Err(format!(
            "\"{text}\" is a bug outside the causal protocol, so these models would not run it; use check-all"
        ).into()),
        [] => Err(format!("there is no seeded bug \"{text}\"; `check --list` names them").into()),
        _ => {
            let names: Vec<_> = matches.iter().map(|(name, _)| name).collect();
            Err(format!("\"{text}\" fits several seeded bugs: {names:?}").into())
        }
    }
}
