//! `chinwag update`, `chinwag query` and `chinwag watch`. The module `syntax` parses their requests.
//!
//! Each command is a new process, so a session continues only through a *session token*, which says which
//! updates the session has seen. It comes from `--token` or from the file of `--session`. To *catch up* is to
//! add the replicas' latest updates to the session. The *store* is the ready-made key-value service.

use crate::{
    CliError,
    client::{
        lock,
        syntax::{
            JSON_USAGE, render_json,
            store::{PageOptions, if_version, with_page, with_ttl},
        },
    },
    config_with,
    error::exit,
    literal_word_count,
    output::{self, program_name},
    services::{self, ErasedSyntax, IfOffered, ServiceArgs},
    stop_flag,
};
use chinwag_node::{
    client::{Acknowledged, ClientError, REQUEST_TIMEOUT, Route, Scope},
    config::Config,
    protocol::{ServiceVTable, validate},
    wire::{Codec, MESSAGE_BYTES_MAX, NotificationKind, Schema, SessionToken, Since, WatchCursor},
};
use chinwag_proto::{
    Refusal,
    causal::ReplicaId,
    service::{Order, Service},
};
use chinwag_runtime::{
    client::{QuicConnection, SessionFile, SessionFileError},
    http::PrefixEvent,
    net::STOP_POLL,
    shell::shell_word,
};
use chinwag_service::{
    dynamic::erased::{ErasedAnswer, ErasedOp, ErasedQuery, ErasedService},
    store::{ReadContext, Store, StoreAnswer, StoreQuery, StoreValue, Version},
    text,
};
use clap::Args;
use serde_json::json;
use std::{
    io::{self, Read},
    path::{Path, PathBuf},
    sync::atomic::Ordering,
    thread,
    time::{Duration, Instant},
};

/// Maximum number of bytes to read from standard input. A request of this size is rejected anyway.
const INPUT_BYTES_MAX: u64 = MESSAGE_BYTES_MAX as u64;

/// How often to check whether another process has released a session file.
const SESSION_POLL: Duration = Duration::from_millis(5);

/// How long to look for a replica that the config file does not list.
const FIND_TIMEOUT: Duration = Duration::from_secs(1);

/// Options of `chinwag update`, `query` and `watch`.
#[derive(Args)]
pub struct CallArgs {
    /// The config file of the cluster or of any of its replicas.
    #[arg(long, env = "CHINWAG_CONFIG", default_value = "chinwag-cluster/cluster.toml")]
    config: PathBuf,
    /// The key ring, instead of `key_file` in the config file.
    #[arg(long, env = "CHINWAG_KEYS")]
    keys: Option<PathBuf>,
    /// Keep the session in this file, which is created if necessary. A session reads its own writes, and its
    /// reads never go back in time.
    #[arg(long)]
    session: Option<PathBuf>,
    /// Continue from this session token, which an earlier command has printed with --json. Separate several
    /// tokens by commas.
    #[arg(long)]
    token: Option<String>,
    /// Send the request to this replica only.
    #[arg(long = "replica", value_name = "NUMBER")]
    at: Option<u16>,
    /// Make the request see the updates of all reachable replicas, including those at other sites.
    #[arg(long)]
    catch_up: bool,
    /// How long to wait before giving up, in milliseconds [default: 10000, plus 20 round trips].
    #[arg(long)]
    timeout_ms: Option<u64>,
    /// Print a JSON object. Its field `token` is the session token for --token.
    #[arg(long)]
    json: bool,
    /// The request, in one of the forms below. `-` stands for the text on standard input. After `--`, every
    /// word is literal, so put that before the words that come from your data.
    #[arg(allow_negative_numbers = true)]
    words: Vec<String>,
}

/// Options of `chinwag update`.
#[derive(Args)]
pub struct UpdateArgs {
    #[command(flatten)]
    call: CallArgs,
    #[command(flatten)]
    store: IfOffered<StoreUpdateArgs>,
}

#[derive(Args, Default)]
struct StoreUpdateArgs {
    /// Let the value that is written to the store expire after this time, such as 30s or 2h.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    ttl: Option<Duration>,
    /// Change the store only if the key has this version, which `query read` prints.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<Version>,
    /// Replace only the values that an earlier read of the store has seen. Pass the `context` that `query
    /// --json` printed for that read.
    #[arg(long, conflicts_with = "if_version")]
    context: Option<ReadContext>,
}

impl ServiceArgs for StoreUpdateArgs {}

/// Options of `chinwag query` and `watch`.
#[derive(Args)]
pub struct QueryArgs {
    #[command(flatten)]
    call: CallArgs,
    #[command(flatten)]
    fence: IfOffered<FenceArgs>,
    #[command(flatten)]
    store: IfOffered<StoreQueryArgs>,
}

/// The options for a service with a *fence*: an ordered update without effect, which a client sends to learn
/// of all earlier ordered updates.
#[derive(Args, Default)]
struct FenceArgs {
    /// See every ordered update that was acknowledged before this query. This needs a quorum.
    #[arg(long)]
    fresh: bool,
}

impl ServiceArgs for FenceArgs {
    fn is_offered() -> bool {
        services::all().iter().any(|service| service.table.fence().is_some())
    }
}

#[derive(Args, Default)]
struct StoreQueryArgs {
    #[command(flatten)]
    page: PageOptions,
    /// Print the text or the bytes of `query get KEY` unchanged, without a newline.
    #[arg(long, conflicts_with = "json")]
    raw: bool,
}

impl ServiceArgs for StoreQueryArgs {}

/// Options of `chinwag watch`.
#[derive(Args)]
pub struct WatchArgs {
    #[command(flatten)]
    query: QueryArgs,
    /// Continue after the notification with this cursor, which --json prints.
    #[arg(long, value_name = "CURSOR")]
    since: Option<WatchCursor>,
}

/// Sends an update, and prints its timestamp.
pub fn update(options: &UpdateArgs) -> Result<(), CliError> {
    let UpdateArgs { call: args, store: IfOffered(options) } = options;
    let config = config_with(&args.config, args.keys.as_ref())?;
    let service = services::select_for(&config, &args.config)?;

    let words = with_input(&args.words)?;
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    let op = service.parse_update(&words).map_err(CliError::usage)?;
    let mut op = with_store_options(service.table, op, options)?;

    let guards = if service.table.is::<Store>() { lock::inherited_guards()? } else { Vec::new() };
    // Otherwise the lock would get the blame.
    if !guards.is_empty() {
        validate(&op).map_err(|reason| to_cli_error(&ClientError::Invalid(reason)))?;
    }
    for guard in &guards {
        op = ErasedOp::new::<Store>(op.into_typed::<Store>().only_if(guard.clone()));
    }

    let (mut client, session) = connect(service.table, args, &config)?;
    if args.catch_up {
        let order = Some(ErasedService::order(&op));
        client.catch_up_with(order, Scope::Cluster).map_err(|error| to_cli_error(&error))?;
    }

    let result = send_update(service, &mut client, op, args.json)
        .map_err(|error| lock::explain(&error, &guards));
    // If only saving the session fails, avoid the exit code for "no effect", or a script would retry an
    // update that has taken effect.
    with_saved_session(result, save_session(&mut client, session), exit::OUTCOME_UNKNOWN)
}

/// Applies `--ttl`, `--if-version` and `--context` to an update. Only the store accepts them.
fn with_store_options(
    service: &ServiceVTable,
    mut op: ErasedOp,
    options: &StoreUpdateArgs,
) -> Result<ErasedOp, CliError> {
    if let Some(ttl) = options.ttl {
        only_for_store(service, "--ttl")?;
        let expiring = with_ttl(op.get::<Store>(), ttl).map_err(CliError::usage)?;
        op = ErasedOp::new::<Store>(expiring);
    }
    if let Some(version) = options.if_version {
        only_for_store(service, "--if-version")?;
        let conditional = if_version(op.get::<Store>(), version).map_err(CliError::usage)?;
        op = ErasedOp::new::<Store>(conditional);
    }
    if let Some(context) = options.context.clone() {
        only_for_store(service, "--context")?;
        op = ErasedOp::new::<Store>(op.into_typed::<Store>().with_context(context));
    }
    Ok(op)
}

/// Sends a query, and prints its answer.
pub fn query(args: &QueryArgs) -> Result<(), CliError> {
    read(args, None)
}

/// Prints the answer to a query, and then each change of that answer.
pub fn watch(args: &WatchArgs) -> Result<(), CliError> {
    read(&args.query, Some(args.since.clone().map_or(Since::Now, Since::Cursor)))
}

/// Maximum number of samples in the help.
const EXAMPLES_MAX: usize = 8;

/// Returns the help on the updates of each service.
pub fn updates_help() -> String {
    requests_help("Updates", "update ", "query ", "operation")
}

/// Returns the help on the queries of each service.
pub fn queries_help() -> String {
    requests_help("Queries", "query ", "update ", "query")
}

/// Returns the help on one kind of request, with a section for each service.
///
/// `own` is the command for this kind, and usage lines that concern only the command `other` are left out.
/// `part` is the name of the request's type in the schema.
fn requests_help(heading: &str, own: &str, other: &str, part: &str) -> String {
    let section = |service: &ErasedSyntax| {
        let lines = service.usage.lines();
        let lines = lines.filter(|line| !line.starts_with(other) || line.contains(own));
        let mut lines: Vec<_> = lines.map(str::to_owned).collect();

        // Every command builds this text, so run the service's sample code only if the help is requested.
        let is_shown =
            std::env::args_os().any(|word| word == "--help" || word == "-h" || word == "help");
        if service.usage == JSON_USAGE && is_shown {
            lines.extend(json_forms(service.table, part));
        }

        format!("{heading} of the service {}:\n  {}", service.table.name(), lines.join("\n  "))
    };
    services::all().iter().map(section).collect::<Vec<_>>().join("\n\n")
}

/// Returns the structure of the operations or the queries of a service, and its samples.
fn json_forms(service: &ServiceVTable, part: &str) -> Vec<String> {
    let mut lines = Schema::request_lines(service, part);
    let samples = service.samples();
    let examples: Vec<_> = if part == "query" {
        samples.queries.iter().map(render_json).collect()
    } else {
        let ops = samples.operations.iter().flat_map(|list| list(&service.default_value(), 0));
        ops.map(|op| render_json(&op)).collect()
    };
    lines.extend(examples.iter().take(EXAMPLES_MAX).map(|json| format!("for example '{json}'")));
    lines
}

/// Prints the answer to a query, and with `since` also its changes.
fn read(options: &QueryArgs, since: Option<Since>) -> Result<(), CliError> {
    let QueryArgs { call: args, fence: IfOffered(fence), store: IfOffered(options) } = options;
    let config = config_with(&args.config, args.keys.as_ref())?;
    let service = services::select_for(&config, &args.config)?;

    let words = with_input(&args.words)?;
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    let mut query = service.parse_query(&words).map_err(CliError::usage)?;
    if let Some(option) = options.page.first_given() {
        only_for_store(service.table, option)?;
        let page =
            with_page(query.into_typed::<Store>(), &options.page).map_err(CliError::usage)?;
        query = ErasedQuery::new::<Store>(page);
    }
    if options.raw {
        only_for_store(service.table, "--raw")?;
    }

    let (mut client, session) = connect(service.table, args, &config)?;
    if fence.fresh {
        // Send the fence to any replica, because `--replica` may name a read replica, which takes no updates.
        client.set_route(Route::Fastest);
        client.synchronize().map_err(|error| to_cli_error(&error))?;
        client.set_route(args.at.map_or(Route::Fastest, |at| Route::Only(ReplicaId(at))));
    } else if args.catch_up {
        client.catch_up().map_err(|error| to_cli_error(&error))?;
    } else if args.session.is_none() && args.token.is_none() && args.at.is_none() {
        // A new session catches up, so that its first answer does not miss an update made just before.
        client.catch_up_with(None, Scope::Site).map_err(|error| to_cli_error(&error))?;
    }

    let result = match since {
        Some(_) if options.raw => Err(CliError::usage("--raw is only for `query get KEY`")),
        None if options.raw => print_raw(&mut client, query),
        Some(since) => print_changes(service, &mut client, &query, since, args.json),
        None => print_answer(service, &mut client, query, args.json),
    };
    with_saved_session(result, save_session(&mut client, session), exit::FAILED)
}

fn only_for_store(service: &ServiceVTable, option: &str) -> Result<(), CliError> {
    if service.is::<Store>() {
        return Ok(());
    }
    let name = service.name();
    Err(CliError::usage(format!(
        "{option} is for the service {}, and the cluster has {name}",
        Store::NAME
    )))
}

/// Writes the text or bytes of a key, without a newline.
fn print_raw(client: &mut QuicConnection, query: ErasedQuery) -> Result<(), CliError> {
    let StoreQuery::Get(key) = query.get::<Store>().clone() else {
        return Err(CliError::usage("--raw is only for `query get KEY`"));
    };

    let answer = client.query(query).map_err(|error| to_cli_error(&error))?;
    let bytes = match answer.get::<Store>() {
        StoreAnswer::Value(Some(StoreValue::Text(text))) => text.as_bytes(),
        StoreAnswer::Value(Some(StoreValue::Bytes(bytes))) => bytes,
        _ => return Err(CliError::failed(format!("key {key:?} has no text and no bytes"))),
    };
    output::bytes(&mut output::stdout(), bytes);
    Ok(())
}

fn save_session(client: &mut QuicConnection, session: Option<SessionFile>) -> Result<(), String> {
    // Check the session tokens first, because an invalid `--token` must not end up in the session file.
    if let Some(session) = session
        && client.has_genuine_token()
    {
        session.save(&client.token()).map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Adds a failure to save the session to the result of a request. A failed request keeps its exit code, and a
/// successful one gets `unsaved_code`.
fn with_saved_session(
    request: Result<(), CliError>,
    saved: Result<(), String>,
    unsaved_code: u8,
) -> Result<(), CliError> {
    let Err(reason) = saved else { return request };

    Err(match request {
        Ok(()) => CliError::new(
            unsaved_code,
            format!("the request succeeded, but the session was not saved: {reason}"),
        ),
        Err(error) => {
            CliError::new(error.code, format!("{error}. The session was not saved: {reason}"))
        }
    })
}

/// Returns the words with `-` replaced by the text on standard input, if exactly one word before `--` is `-`.
fn with_input(words: &[String]) -> Result<Vec<String>, CliError> {
    let mut words = words.to_vec();
    let before_literals = words.len().saturating_sub(literal_word_count());
    let mut dashes = words[..before_literals].iter_mut().filter(|word| *word == "-");
    let (Some(dash), None) = (dashes.next(), dashes.next()) else { return Ok(words) };

    let input = text::read(io::stdin().take(INPUT_BYTES_MAX))
        .map_err(|error| CliError::usage(format!("-: cannot read standard input: {error}")))?;
    // The final line break comes from the shell or an editor, and is not part of the value.
    let value = input.strip_suffix("\r\n").or(input.strip_suffix('\n'));
    *dash = value.unwrap_or(&input).to_owned();
    Ok(words)
}

/// Sends an update, and prints its timestamp, its outcome and any warning from the service.
fn send_update(
    service: &ErasedSyntax,
    client: &mut QuicConnection,
    op: ErasedOp,
    as_json: bool,
) -> Result<(), ClientError> {
    let Acknowledged { id, ts, outcome } = client.update(op.clone())?;

    // The update is already recorded, so a failure of the follow-up query is ignored. In that case, we print
    // the token from before the query, which covers the update.
    let token = client.token();
    let answer = (service.follow_up_query)(&op).and_then(|query| client.query(query).ok());
    let remark = answer.as_ref().and_then(|answer| (service.warning)(&op, answer));
    let position = (ErasedService::order(&op) != Order::Causal).then(|| ts.ordered());
    let outcome = outcome.filter(|decided| *decided != op);

    match (as_json, position) {
        (true, _) => {
            let token = if answer.is_some() { client.token() } else { token };
            let done = json!({
                "id": id, "ts": ts, "position": position, "remark": remark, "token": token,
                "outcome": outcome.as_ref().and_then(|op| serde_json::to_value(op).ok()),
            });
            println!("{done}");
        }
        (false, Some(position)) => println!("recorded at {ts:?}, position {position}"),
        (false, None) => println!("recorded at {ts:?}"),
    }

    if let Some(outcome) = outcome
        && !as_json
    {
        println!("outcome: {}", render_json(&outcome));
    }
    if let Some(remark) = remark
        && !as_json
    {
        eprintln!("{}: {remark}", program_name());
    }
    Ok(())
}

/// Sends a query, and prints every page of its answer.
fn print_answer(
    service: &ErasedSyntax,
    client: &mut QuicConnection,
    query: ErasedQuery,
    as_json: bool,
) -> Result<(), CliError> {
    let mut next = Some(query);
    let mut is_first = true;
    while let Some(query) = next.filter(|_| is_first || !output::has_ended()) {
        let page = service.table.is::<Store>().then(|| query.get::<Store>());
        let lookahead = page.and_then(StoreQuery::with_lookahead).map(ErasedQuery::new::<Store>);
        let is_page_of_keys = lookahead.is_some();
        let sent = lookahead.unwrap_or_else(|| query.clone());
        let (mut answer, ts) = client.query_with_ts(sent).map_err(|error| to_cli_error(&error))?;

        let mut after = next_element(&answer);
        if is_page_of_keys && let Some(page) = page {
            let mut keys = answer.into_typed::<Store>();
            after = page.end_page(&mut keys);
            answer = ErasedAnswer::new::<Store>(keys);
        }

        if as_json {
            // A `Value` sorts the fields, but cannot hold an integer of 128 bits.
            let answer = serde_json::to_value(&answer)
                .map(|value| value.to_string())
                .or_else(|_| serde_json::to_string(&answer))
                .map_err(|error| CliError::failed(format!("--json: {error}")))?;
            let context = if service.table.is::<Store>() {
                format!(r#","context":"{}""#, ReadContext::from_timestamp(ts))
            } else {
                String::new()
            };
            let next = if is_page_of_keys {
                format!(r#","next":{}"#, json!(after))
            } else {
                String::new()
            };
            println!(r#"{{"answer":{answer}{context}{next},"token":{}}}"#, json!(client.token()));
        } else if !(service.is_empty)(&answer) {
            println!("{}", (service.render)(&answer));
        } else if is_first {
            // Print this to standard error, because a line of output would look like a value.
            eprintln!("{}: no value found", program_name());
        }

        next = (service.next_page)(&query, &answer);
        is_first = false;
        if next.is_none()
            && !as_json
            && let Some(after) = after
        {
            eprintln!("{}: more follow the limit: {}", program_name(), how_to_continue(&after));
        }
    }
    Ok(())
}

/// Says how to read the page after this cursor.
fn how_to_continue(cursor: &str) -> String {
    if cursor.contains('\0') {
        return "change --limit, because no argument can hold the NUL in this page's last name"
            .into();
    }
    // Without `=`, a cursor that begins with a hyphen would count as an option.
    format!("continue with --after={}", shell_word(cursor))
}

/// Returns the cursor for the next page, if the answer is a page of the store's elements and more follow.
fn next_element(answer: &ErasedAnswer) -> Option<String> {
    match answer.service().is::<Store>().then(|| answer.get::<Store>()) {
        Some(StoreAnswer::Elements(page)) => page.next.as_ref().map(ToString::to_string),
        _ => None,
    }
}

/// Prints each notification until the process is asked to stop.
fn print_changes(
    service: &ErasedSyntax,
    client: &mut QuicConnection,
    query: &ErasedQuery,
    since: Since,
    as_json: bool,
) -> Result<(), CliError> {
    let stop = stop_flag()?;
    client.subscribe(query, since).map_err(CliError::usage)?;

    let is_prefix =
        service.table.is::<Store>() && matches!(query.get::<Store>(), StoreQuery::Changes(_));
    let (mut has_begun, mut is_interrupted, mut is_loading) = (false, false, false);
    let mut has_told_of_more = false;
    while !stop.load(Ordering::Relaxed) && !output::has_ended() {
        let notification = match client.next_notification(STOP_POLL) {
            Ok(Some(notification)) => notification,
            Ok(None) => continue,
            Err(error) if !has_begun || ends_watch(&error) => return Err(to_cli_error(&error)),
            Err(error) => {
                let begins_again = matches!(error, ClientError::SessionLost { .. });
                if !is_interrupted || begins_again {
                    eprintln!(
                        "{}: the watch is interrupted, and is reconnecting: {error}",
                        program_name()
                    );
                }
                is_interrupted = true;
                continue;
            }
        };

        has_begun = true;
        if std::mem::take(&mut is_interrupted) {
            eprintln!("{}: the watch continues", program_name());
        }

        let is_connectivity =
            matches!(notification.kind, NotificationKind::Isolated | NotificationKind::Connected);
        if as_json && !(is_prefix && is_connectivity) {
            let line = if is_prefix {
                serde_json::to_string(&PrefixEvent::from_notification(&notification))
            } else {
                serde_json::to_string(&notification)
            };
            println!("{}", line.map_err(|error| CliError::failed(format!("--json: {error}")))?);
            continue;
        }

        if is_prefix && !is_connectivity && is_loading == notification.cursor.is_complete() {
            is_loading = !is_loading;
            let state =
                if is_loading { "incomplete until further keys arrive" } else { "complete" };
            eprintln!("{}: the copy is {state}", program_name());
        }
        if let Some(remark) = remark_on(notification.kind) {
            eprintln!("{}: {remark}", program_name());
        }
        let Some(answer) = &notification.answer else { continue };
        if !(is_prefix && (service.is_empty)(answer)) {
            println!("{}", (service.render)(answer));
        }
        if next_element(answer).is_some() && !std::mem::replace(&mut has_told_of_more, true) {
            eprintln!(
                "{}: a watch shows only one page, and more elements follow. `query elements KEY` prints all",
                program_name()
            );
        }
    }
    Ok(())
}

/// Returns what a user must know about a notification apart from its answer.
fn remark_on(kind: NotificationKind) -> Option<&'static str> {
    match kind {
        NotificationKind::Started | NotificationKind::Changed | NotificationKind::Progress => None,
        NotificationKind::TooOld => Some("some changes were skipped; this is the current answer"),
        NotificationKind::Isolated => {
            Some("the replica has no contact with a quorum, so changes can arrive late")
        }
        NotificationKind::Connected => Some("the replica has contact with a quorum again"),
    }
}

/// Returns whether the error of a subscription is permanent, so that retrying cannot help.
fn ends_watch(error: &ClientError) -> bool {
    !matches!(
        error,
        ClientError::TimedOut { .. }
            | ClientError::DependencyUnavailable(_)
            | ClientError::SessionLost { .. }
            | ClientError::NoAddress(_)
            | ClientError::Refused(Refusal::Overloaded | Refusal::Damaged)
            | ClientError::Unavailable { .. }
    )
}

/// Adds the exit code to the error of a request.
pub fn to_cli_error(error: &ClientError) -> CliError {
    let code = match error {
        _ if !error.had_no_effect() => exit::OUTCOME_UNKNOWN,
        ClientError::TooLarge(_)
        | ClientError::UnencodableRequest(_)
        | ClientError::Invalid(_)
        | ClientError::Refused(Refusal::Invalid) => exit::USAGE,
        ClientError::DependencyUnavailable(_)
        | ClientError::SessionLost { .. }
        | ClientError::Refused(
            Refusal::MissingDependency | Refusal::Restored | Refusal::UnknownSession,
        ) => exit::SESSION_UNAVAILABLE,
        _ => exit::FAILED,
    };
    CliError::new(code, error)
}

/// Connects a client that continues the sessions of `--session` and `--token`, and obeys `--replica`.
fn connect(
    service: &'static ServiceVTable,
    args: &CallArgs,
    config: &Config,
) -> Result<(QuicConnection, Option<SessionFile>), CliError> {
    let timeout = args.timeout_ms.map(Duration::from_millis);
    let (seen, file) = match &args.session {
        None => (None, None),
        Some(path) => {
            let lock_timeout = timeout.unwrap_or(REQUEST_TIMEOUT);
            let (file, seen) = open_session(path, config.codec(service), lock_timeout)?;
            (Some(seen), Some(file))
        }
    };

    let mut client = QuicConnection::builder(service, config).connect().map_err(CliError::usage)?;
    if let Some(timeout) = timeout {
        client.set_timeout(timeout);
    }

    if let Some(seen) = &seen {
        client.merge_token(seen).map_err(|error| CliError::usage(format!("--session: {error}")))?;
    }
    // The session of an HTTP client has several tokens after concurrent requests.
    for token in args.token.iter().flat_map(|tokens| tokens.split(',')) {
        let merged =
            token.trim().parse().and_then(|token: SessionToken| client.merge_token(&token));
        merged.map_err(|error| CliError::usage(format!("--token: {error}")))?;
    }

    if let Some(at) = args.at {
        if at >= config.replica_count() {
            crate::admin::status::find_replica(&mut client, at, timeout.unwrap_or(FIND_TIMEOUT))?;
        }
        client.set_route(Route::Only(ReplicaId(at)));
    }
    Ok((client, file))
}

/// Opens a session file, and waits while other processes use it.
fn open_session(
    path: &Path,
    codec: Codec,
    lock_timeout: Duration,
) -> Result<(SessionFile, SessionToken), CliError> {
    let start = Instant::now();
    loop {
        match SessionFile::open(path, codec) {
            Err(SessionFileError::InUse) if start.elapsed() < lock_timeout => {
                thread::sleep(SESSION_POLL)
            }
            Err(error) => {
                let is_in_use = matches!(error, SessionFileError::InUse);
                let code = if is_in_use { exit::FAILED } else { exit::USAGE };
                return Err(CliError::new(code, format!("{}: {error}", path.display())));
            }
            Ok(opened) => return Ok(opened),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_updates_have_their_code_without_their_names() {
        let error = to_cli_error(&ClientError::Refused(Refusal::MissingDependency));

        assert_eq!(error.code, exit::SESSION_UNAVAILABLE);
    }

    #[test]
    fn unsaved_session_hides_no_unknown_outcome() {
        let unknown = CliError::new(exit::OUTCOME_UNKNOWN, "no reply");

        let error = with_saved_session(Err(unknown), Err("full".into()), exit::FAILED).unwrap_err();

        assert_eq!(error.code, exit::OUTCOME_UNKNOWN);
        assert_eq!(error.to_string(), "no reply. The session was not saved: full");
    }
}
