//! Builds a cluster from the command line, and refuses one that the models cannot judge. The notation of its
//! scripts is in `models/src/script.rs`.

use chinwag_models::{
    Checked,
    clusters::{Cluster, Feature},
    model::Form,
    script, witnesses,
};
use chinwag_proto::{
    actor::Line,
    causal::ReplicaId,
    membership::MEMBERS_MAX,
    service::{self, Order},
};
use clap::{Args, value_parser};
use std::iter;

/// The name of a cluster from the command line.
pub const NAME: &str = "your cluster";

/// The arguments for a small cluster.
pub const EXAMPLE: &str = r#"--replicas 2 --client "write:1@rm0 read@rm1" --with crashes"#;
const TELL: &str = r#"--client "write:1 tell:1" --client "listen read""#;
const RING: &str = r#"--replicas 3 --client "write:1@rm0 read@rm2" --with ring,relays"#;
const COPIES: &str = r#"--replicas 2 --client "write:1@rm0 read" --with copies"#;
const ONE_WAY: &str = r#"--client "write:1@rm0 read@rm1" --with one-way-links"#;
const READ_ONLY: &str = r#"--replicas 3 --client "write:1 read@rm2" --with read-only"#;
const FORGED: &str = r#"--client "write:1@rm1" --client "write:2@rm0" --with forged-timestamp"#;

/// Maximum number of writes of all clients.
const WRITES_MAX: usize = 256;

/// Explains the words that the scripts of all services have.
pub const WORDS: &str = "\
With a suffix such as @rm1, a request goes to rm1 first. Without one, the search tries every replica.
A script can also have these words:

  tell:1           sends a message to the client fe1, which passes on all that this one has seen
  listen           waits for such a message
  restart          waits for all responses, and goes on as a new process with the same timestamp";

/// The reason why a cluster is refused.
pub struct Mistake {
    /// A sentence without its full stop.
    pub problem: String,
    /// The arguments for a similar cluster that the program `check` accepts.
    pub example: &'static str,
    /// The request or the feature that does not exist, if that is the problem.
    pub unknown_word: Option<String>,
}

type Result<T> = std::result::Result<T, Mistake>;

#[derive(Args, Default, PartialEq)]
#[group(id = "own_cluster")]
#[command(next_help_heading = "A cluster of your own")]
pub struct Options {
    /// A client's requests, separated by spaces; repeat it for each client
    #[arg(long, value_name = "SCRIPT")]
    client: Vec<String>,
    /// The number of replicas [default: 2]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=MEMBERS_MAX as i64))]
    replicas: Option<u16>,
    /// How often the clients may time out and retry, in total. With retries, their messages can be lost
    #[arg(long, value_name = "N")]
    retries: Option<u8>,
    /// Faults and settings, such as crashes,pulls
    #[arg(long, value_name = "FEATURES", value_delimiter = ',')]
    with: Vec<String>,
    /// Search only the plain form, which takes far longer
    #[arg(long)]
    plain: bool,
    /// Search only the folded form, which says PASSED or UNKNOWN, and never shows a run
    #[arg(long, conflicts_with = "plain")]
    folded: bool,
}

type Script<S> = Vec<Line<S>>;

impl Options {
    /// Returns the cluster that the options describe. `retries` is the default of their option.
    pub fn cluster<S: Checked>(&self, retries: u8) -> Result<Cluster> {
        // A `Cluster` borrows its lists for the whole program, because the built-in ones are constants.
        let clients = self.client.iter().map(|words| &*words.clone().leak());
        let features = self.with.iter().map(|name| find_feature(name.trim()));
        let cluster = Cluster {
            name: NAME,
            witness: witnesses::SERVED_REQUEST,
            replicas: self.replicas.unwrap_or(2),
            clients: if self.client.is_empty() {
                S::CLIENTS
            } else {
                Vec::from_iter(clients).leak()
            },
            gossip_in_flight: 1,
            retries: self.retries.unwrap_or(retries),
            features: features.collect::<Result<Vec<_>>>()?.leak(),
        };

        let scripts = validate_scripts::<S>(&cluster)?;
        validate_features(&cluster, &scripts)?;
        Ok(cluster)
    }

    /// Returns the way to search the cluster.
    pub fn form(&self) -> Form {
        if self.plain {
            Form::Plain
        } else if self.folded {
            Form::Folded
        } else {
            Form::Fastest
        }
    }
}

/// Formats the options that describe a cluster, each after a space.
pub fn to_arguments(cluster: &Cluster) -> String {
    let mut arguments = format!(" --replicas {}", cluster.replicas);
    for words in cluster.clients {
        arguments += &format!(" --client {}", quoted(words));
    }
    if cluster.retries > 0 {
        arguments += &format!(" --retries {}", cluster.retries);
    }
    if !cluster.features.is_empty() {
        let names: Vec<_> = cluster.features.iter().map(|feature| feature.name()).collect();
        arguments += &format!(" --with {}", names.join(","));
    }
    arguments
}

/// Quotes a script for a shell.
pub fn quoted(script: &str) -> String {
    if script.contains(['"', '$', '`', '\\', '!']) {
        format!("'{}'", script.replace('\'', r"'\''"))
    } else {
        format!("\"{script}\"")
    }
}

/// Says which parts of a server's gossip a cluster leaves out, and how to add them.
pub fn omissions(cluster: &Cluster) -> Option<String> {
    use Feature::{Batches, Fragments, OneWayLinks, Pulls, Relays};

    let omitted =
        [Pulls, Relays, Batches, Fragments].into_iter().filter(|part| !cluster.has(*part));
    let names: Vec<_> = omitted.map(Feature::name).collect();
    if names.is_empty() {
        return None;
    }

    let instead = if cluster.has(OneWayLinks) { " instead of one-way-links" } else { "" };
    let names = names.join(",");

    // These parts multiply the work by up to 15.
    if cluster.replicas > 3 || (cluster.replicas == 3 && cluster.retries > 0) {
        return Some(format!(
            "This leaves out parts of a server's gossip: {names}. With them, a cluster of this size can take \
             minutes, or be too large."
        ));
    }
    Some(format!(
        "This leaves out parts of a server's gossip. To add them: --with {names}{instead}"
    ))
}

fn refuse<T>(problem: &str, example: &'static str) -> Result<T> {
    Err(Mistake { problem: problem.into(), example, unknown_word: None })
}

fn refuse_word<T>(problem: String, word: &str) -> Result<T> {
    Err(Mistake { problem, example: EXAMPLE, unknown_word: Some(word.into()) })
}

fn find_feature(name: &str) -> Result<Feature> {
    if let Some((feature, ..)) = Feature::ALL.iter().find(|(_, known, _)| *known == name) {
        return Ok(*feature);
    }

    let names = Feature::ALL.map(|(_, name, _)| name).join(", ");
    refuse_word(format!("--with: there is no feature `{name}`. Choose from {names}"), name)
}

/// Parses the scripts of a cluster, and refuses those that the properties would misjudge.
pub fn validate_scripts<S: Checked>(cluster: &Cluster) -> Result<Vec<Script<S>>> {
    let scripts = cluster.clients.iter().map(|words| parse_script(words, cluster.replicas));
    let scripts = scripts.collect::<Result<Vec<_>>>()?;

    if scripts.is_empty() {
        return refuse("the cluster has no client", EXAMPLE);
    }

    validate_writes(&scripts)?;
    validate_messages(&scripts)?;
    Ok(scripts)
}

fn parse_script<S: Checked>(words: &str, replicas: u16) -> Result<Script<S>> {
    if words.trim().is_empty() {
        return refuse("--client has an empty script", EXAMPLE);
    }

    words.split_whitespace().map(|word| parse_word(word, replicas)).collect()
}

fn parse_word<S: Checked>(word: &str, replicas: u16) -> Result<Line<S>> {
    let Some(line) = script::parse::<S>(word, u16::MAX) else {
        let problem = format!(
            "--client: `{word}` is not a request. The requests are {}. Separate them by spaces. A suffix \
             such as `@rm0` chooses the replica, and a script can also have `tell:CLIENT`, `listen` and \
             `restart`",
            S::REQUESTS
        );
        return refuse_word(problem, word);
    };

    if let Some(op) = script::written(&line) {
        validate_update::<S>(word, op)?;
    }
    if word.contains("@rm") && !script::is_request(&line) {
        let problem = format!("--client: `{word}` goes to no replica, so it cannot name one");
        return refuse(&problem, TELL);
    }
    if script::parse::<S>(word, replicas).is_none() {
        let problem = format!(
            "--client: `{word}` names a replica that does not exist. With --replicas {replicas}, the last \
             one is rm{}",
            replicas - 1
        );
        return refuse(&problem, EXAMPLE);
    }
    Ok(line)
}

/// A replica would refuse an invalid update forever, and an ordered one would make the model infinite.
fn validate_update<S: Checked>(word: &str, op: &S::Op) -> Result<()> {
    if let Err(reason) = service::validate::<S>(op) {
        return refuse(&format!("--client: the service refuses `{word}`: {reason}"), EXAMPLE);
    }
    if S::order(op) != Order::Causal {
        let problem = format!(
            "--client: `{word}` is an ordered update, and these models have only causal ones. See \
             docs/use/check-a-service.md for a check of ordered updates"
        );
        return refuse(&problem, EXAMPLE);
    }
    Ok(())
}

/// The properties tell updates apart by a number from 0 to 255, which a repeated write gets too.
fn validate_writes<S: Checked>(scripts: &[Script<S>]) -> Result<()> {
    let writes = scripts.iter().flatten().filter_map(script::written).count();
    if writes > WRITES_MAX {
        let problem =
            format!("--client: the scripts have {writes} writes, and the limit is {WRITES_MAX}");
        return refuse(&problem, EXAMPLE);
    }
    Ok(())
}

/// The properties need each `listen` to match exactly one `tell`, of a client that does not wait for the
/// listener itself.
fn validate_messages<S: Checked>(scripts: &[Script<S>]) -> Result<()> {
    let is_listen = |line: &Line<S>| matches!(line, Line::Listen);
    let listens = |script: &[Line<S>]| script.iter().filter(|line| is_listen(line)).count();

    let mut tellers = vec![None; scripts.len()];
    for (client, script) in scripts.iter().enumerate() {
        for told in script.iter().filter_map(script::told) {
            let to = usize::try_from(told.0).unwrap_or(usize::MAX);
            let problem = match scripts.get(to) {
                None => format!("the last client is fe{}", scripts.len() - 1),
                Some(_) if to == client => "a client cannot tell itself".into(),
                Some(receiver) if listens(receiver) == 0 => format!("fe{to} has no `listen`"),
                Some(_) if tellers[to].is_some() => format!("fe{to} may be told only once"),
                Some(_) => {
                    tellers[to] = Some(client);
                    continue;
                }
            };
            return refuse(&format!("fe{client} cannot `tell:{to}`, because {problem}"), TELL);
        }
    }

    for (client, script) in scripts.iter().enumerate() {
        let Some(listen) = script.iter().position(is_listen) else { continue };
        let chain = iter::successors(tellers[client], |&teller| tellers[teller]);

        let problem = if listens(script) > 1 {
            "may `listen` only once".into()
        } else if tellers[client].is_none() {
            format!("would `listen` forever, because no --client has `tell:{client}`")
        } else if chain.take(scripts.len()).any(|teller| teller == client) {
            "may not `listen`, because the messages of the clients would form a circle".into()
        } else if script[..listen].iter().any(|line| matches!(line, Line::Restart)) {
            "may not `listen` after a `restart`, which could lose the message".into()
        } else {
            continue;
        };
        return refuse(&format!("fe{client} {problem}"), TELL);
    }
    Ok(())
}

fn validate_features<S: Checked>(cluster: &Cluster, scripts: &[Script<S>]) -> Result<()> {
    use Feature::{Batches, Copies, ForgedTimestamp, OneWayLinks, Pulls, Relays, Ring};

    for (feature, example) in [(Ring, RING), (Copies, COPIES)] {
        if cluster.replicas == 1 && cluster.has(feature) {
            return refuse(&format!("`{}` needs at least two --replicas", feature.name()), example);
        }
    }
    if cluster.writable().len() == 0 {
        return refuse(
            "`read-only` leaves no replica for the updates. Add one to --replicas",
            READ_ONLY,
        );
    }
    if cluster.has(Ring) && !cluster.has(Relays) {
        let problem =
            "`ring` needs `relays`, or a replica would never learn what its distant peers have";
        return refuse(problem, RING);
    }
    if cluster.has(Feature::Crashes) && cluster.has(Feature::RepeatedCrashes) {
        return refuse(
            "`crashes` allows only one crash, so it contradicts `repeated-crashes`",
            EXAMPLE,
        );
    }
    for feature in [Pulls, Batches] {
        if cluster.has(OneWayLinks) && cluster.has(feature) {
            let name = feature.name();
            let problem =
                format!("`{name}` would send gossip in both directions, against `one-way-links`");
            return refuse(&problem, ONE_WAY);
        }
    }

    if cluster.has(ForgedTimestamp) {
        validate_forgery(cluster, scripts)?;
    }
    Ok(())
}

/// Unless the forged claim comes true in every run, even the correct protocol leaves fe0 waiting.
fn validate_forgery<S: Checked>(cluster: &Cluster, scripts: &[Script<S>]) -> Result<()> {
    if cluster.has(Feature::LargeCounts) {
        return refuse("with `large-counts`, the `forged-timestamp` would be a true one", FORGED);
    }
    if cluster.retries > 0 || cluster.has(Feature::Copies) {
        let problem = "`forged-timestamp` needs rm0 to accept an update, but with --retries or `copies`, \
                       another replica may accept it instead";
        return refuse(problem, FORGED);
    }

    // A read-only replica would send an update on, perhaps to rm0.
    let writable = cluster.writable().len();
    let avoids_rm0 = |line: &Line<S>| match line {
        Line::Send { to: Some(to), .. } if to.0 > 0 => {
            script::is_read(line) || to.index() < writable
        }
        Line::Send { .. } | Line::Listen => false,
        Line::Restart => true,
    };
    let writes_at_rm0 = |script: &Script<S>| {
        matches!(script[0], Line::Send { to: Some(ReplicaId(0)), .. })
            && script::written(&script[0]).is_some()
    };
    if !scripts[0].iter().all(avoids_rm0) || !scripts[1..].iter().any(writes_at_rm0) {
        let problem = "with `forged-timestamp`, fe0 waits for the first update of rm0. So another client \
                       must begin with a write at rm0. fe0 may not tell or listen, and must name another \
                       replica in each request: for a write, one that is not read-only";
        return refuse(problem, FORGED);
    }
    Ok(())
}
