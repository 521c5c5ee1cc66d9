//! Builds a cluster from the command line, and refuses one that the models cannot judge. The notation of its
//! scripts is in `models/src/script.rs`.

use chinwag_models::{
    Transcript,
    clusters::{Cluster, Feature},
    model::Form,
    script, witnesses,
};
use chinwag_proto::{actor::Line, causal::ReplicaId, membership::MEMBERS_MAX, service::Request};
use clap::{Args, value_parser};

/// The name of a cluster from the command line.
pub const NAME: &str = "your cluster";

/// The arguments for a small cluster.
pub const EXAMPLE: &str = r#"--replicas 2 --client "write:1@rm0 read@rm1" --with crashes"#;
const TELL: &str = r#"--client "write:1 tell:1" --client "listen read""#;
const RING: &str = r#"--replicas 3 --client "write:1@rm0 read@rm2" --with ring,relays"#;
const COPIES: &str = r#"--replicas 2 --client "write:1@rm0 read" --with copies"#;
const ONE_WAY: &str = r#"--client "write:1@rm0 read@rm1" --with one-way-links"#;
const FORGED: &str = r#"--client "write:1@rm1" --client "write:2@rm0" --with forged-timestamp"#;

/// Maximum number of writes of all clients.
const WRITES_MAX: usize = 256;

/// The clients without `--client`. One posts a message, one reads and replies, and one only reads.
const BULLETIN_BOARD: &[&str] = &["write:1@rm0", "read write:2", "read read"];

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

#[derive(Args, Default, PartialEq)]
#[group(id = "own_cluster", conflicts_with_all = ["model", "size"])]
#[command(next_help_heading = "A cluster of your own")]
pub struct Options {
    /// A client's requests, such as "write:1@rm0 read"; repeat it for each client. --list explains them
    /// [default: a bulletin board with an author, a client that replies, and a reader]
    #[arg(long, value_name = "SCRIPT")]
    client: Vec<String>,
    /// The number of replicas [default: 2]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=MEMBERS_MAX as i64))]
    replicas: Option<u16>,
    /// How often the clients may time out and retry, in total. With retries, their messages can be lost
    #[arg(long, value_name = "N")]
    retries: Option<u8>,
    /// Faults and settings, such as crashes,pulls. --list names them
    #[arg(long, value_name = "FEATURES", value_delimiter = ',')]
    with: Vec<String>,
    /// Search only the plain form, which takes far longer
    #[arg(long)]
    plain: bool,
    /// Search only the folded form, which says PASSED or UNKNOWN, and never shows a run
    #[arg(long, conflicts_with = "plain")]
    folded: bool,
}

type Script = Vec<Line<Transcript>>;

impl Options {
    /// Returns the cluster that the options describe, or `None` if none of them is given.
    pub fn cluster(&self) -> Result<Option<Cluster>, String> {
        if *self == Self::default() {
            return Ok(None);
        }

        // A `Cluster` borrows its lists for the whole program, because the built-in ones are constants.
        let clients = self.client.iter().map(|words| &*words.clone().leak());
        let features = self.with.iter().map(|name| find_feature(name.trim()));
        let cluster = Cluster {
            name: NAME,
            witness: witnesses::SERVED_REQUEST,
            replicas: self.replicas.unwrap_or(2),
            clients: if self.client.is_empty() {
                BULLETIN_BOARD
            } else {
                Vec::from_iter(clients).leak()
            },
            gossip_in_flight: 1,
            retries: self.retries.unwrap_or(0),
            features: features.collect::<Result<Vec<_>, _>>()?.leak(),
        };

        let scripts = validate_scripts(&cluster)?;
        validate_features(&cluster, &scripts)?;
        Ok(Some(cluster))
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
        arguments += &format!(" --client \"{words}\"");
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

fn refuse<T>(problem: &str, example: &str) -> Result<T, String> {
    Err(format!("{problem}.\nFor example: check {example}"))
}

/// Fails with the right command if a word asks for a part of the protocol that these models lack.
pub fn refer_to_check_all(word: &str) -> Result<(), String> {
    for (names, arguments) in IN_CHECK_ALL {
        if names.iter().any(|name| word.trim_start_matches('-').starts_with(name)) {
            return Err(format!(
                "`{word}` needs the program check-all, because check has only causal updates among fixed \
                 replicas.\nFor example: cargo run -p chinwag-check-all -- {arguments}"
            ));
        }
    }
    Ok(())
}

fn find_feature(name: &str) -> Result<Feature, String> {
    if let Some((feature, ..)) = Feature::ALL.iter().find(|(_, known, _)| *known == name) {
        return Ok(*feature);
    }

    refer_to_check_all(name)?;
    let names = Feature::ALL.map(|(_, name, _)| name).join(", ");
    refuse(&format!("--with: there is no feature `{name}`. Choose from {names}"), EXAMPLE)
}

/// Parses the scripts of a cluster, and refuses those that the properties would misjudge.
pub fn validate_scripts(cluster: &Cluster) -> Result<Vec<Script>, String> {
    let scripts = cluster.clients.iter().map(|words| parse_script(words, cluster.replicas));
    let scripts = scripts.collect::<Result<Vec<_>, _>>()?;

    validate_writes(&scripts)?;
    validate_messages(&scripts)?;
    Ok(scripts)
}

fn parse_script(words: &str, replicas: u16) -> Result<Script, String> {
    if words.trim().is_empty() {
        return refuse("--client has an empty script", EXAMPLE);
    }

    words.split_whitespace().map(|word| parse_word(word, replicas)).collect()
}

fn parse_word(word: &str, replicas: u16) -> Result<Line<Transcript>, String> {
    let Some(line) = script::parse(word, u16::MAX) else {
        refer_to_check_all(word)?;
        let problem = format!(
            "--client: `{word}` is not a request. Separate `write:N`, `independent:N`, `read`, `tell:CLIENT` \
             and `listen` by spaces, with N from 0 to 255. A suffix such as `@rm0` chooses the replica"
        );
        return refuse(&problem, EXAMPLE);
    };

    if word.contains('@') && script::written(&line).is_none() && !script::is_read(&line) {
        let problem =
            format!("--client: `{word}` is between two clients, so it cannot name a replica");
        return refuse(&problem, TELL);
    }
    if script::parse(word, replicas).is_none() {
        let problem = format!(
            "--client: `{word}` names a replica that does not exist. With --replicas {replicas}, the last \
             one is rm{}",
            replicas - 1
        );
        return refuse(&problem, EXAMPLE);
    }
    Ok(line)
}

/// The properties tell updates apart by a number from 0 to 255, which a repeated write gets too.
fn validate_writes(scripts: &[Script]) -> Result<(), String> {
    let writes = scripts.iter().flatten().filter_map(script::written).count();
    if writes > WRITES_MAX {
        let problem =
            format!("--client: the scripts have {writes} writes, and the limit is {WRITES_MAX}");
        return refuse(&problem, EXAMPLE);
    }
    Ok(())
}

/// The properties need each `listen` to match exactly one `tell`, of an earlier client.
fn validate_messages(scripts: &[Script]) -> Result<(), String> {
    let listens =
        |script: &Script| script.iter().filter(|line| matches!(line, Line::Listen)).count();
    let mut told = Vec::new();

    for (client, script) in scripts.iter().enumerate() {
        if listens(script) > 1 {
            return refuse(&format!("fe{client} may `listen` only once"), TELL);
        }
        if listens(script) == 1 && !told.contains(&client) {
            let problem = format!(
                "fe{client} would `listen` forever, because no --client before it has `tell:{client}`"
            );
            return refuse(&problem, TELL);
        }

        for line in script {
            let Line::Send { request: Request::Tell { to, .. }, .. } = line else { continue };
            let to = usize::try_from(to.0).unwrap_or(usize::MAX);
            let problem = match scripts.get(to) {
                None => format!("the last client is fe{}", scripts.len() - 1),
                Some(_) if to <= client => "a client may tell only a later --client".into(),
                Some(receiver) if listens(receiver) == 0 => format!("fe{to} has no `listen`"),
                Some(_) if told.contains(&to) => format!("fe{to} may be told only once"),
                Some(_) => {
                    told.push(to);
                    continue;
                }
            };
            return refuse(&format!("fe{client} cannot `tell:{to}`, because {problem}"), TELL);
        }
    }
    Ok(())
}

fn validate_features(cluster: &Cluster, scripts: &[Script]) -> Result<(), String> {
    use Feature::{Batches, Copies, ForgedTimestamp, OneWayLinks, Pulls, Relays, Ring};

    for (feature, example) in [(Ring, RING), (Copies, COPIES)] {
        if cluster.replicas == 1 && cluster.has(feature) {
            return refuse(&format!("`{}` needs at least two --replicas", feature.name()), example);
        }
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
fn validate_forgery(cluster: &Cluster, scripts: &[Script]) -> Result<(), String> {
    if cluster.has(Feature::LargeCounts) {
        return refuse("with `large-counts`, the `forged-timestamp` would be a true one", FORGED);
    }
    if cluster.retries > 0 || cluster.has(Feature::Copies) {
        let problem = "`forged-timestamp` needs rm0 to accept an update, but with --retries or `copies`, \
                       another replica may accept it instead";
        return refuse(problem, FORGED);
    }

    let avoids_rm0 = |line| matches!(line, &Line::Send { to: Some(ReplicaId(1..)), .. });
    let writes_at_rm0 = |script: &Script| {
        matches!(script[0], Line::Send { to: Some(ReplicaId(0)), .. })
            && script::written(&script[0]).is_some()
    };
    if !scripts[0].iter().all(avoids_rm0) || !scripts[1..].iter().any(writes_at_rm0) {
        let problem = "with `forged-timestamp`, fe0 waits for the first update of rm0. So another client \
                       must begin with a write at rm0. fe0 may only read and write, and must name another \
                       replica each time";
        return refuse(problem, FORGED);
    }
    Ok(())
}
