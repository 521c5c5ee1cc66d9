//! A web page for stepping through the states of a model.
//!
//! `page` routes HTTP requests, `explorer` answers them, `path` executes steps, and `view` describes states.
//! The server keeps no sessions, because every request contains its *location*: a model, an optional seeded
//! bug, and a path from the initial state.
//!
//! The page moves through a path by *positions*. A position is one step together with its *eager* deliveries,
//! which the model performs immediately. A liveness counterexample ends with a *fair continuation*: the
//! deterministic, fault-free steps in which the replicas should have converged.
//!
//! `http.rs` is the HTTP server, `location.rs` defines locations, `links.rs` builds the page's index, and
//! `nearest.rs` searches onwards from a state.

mod explorer;
mod http;
mod links;
mod location;
mod nearest;
mod page;
mod path;
mod view;

use crate::{
    CliError, CommandResult, Exit,
    cli::{CommonArgs, ExploreArgs, lookup},
    counterexample,
    output::{
        console::{Console, bytes},
        progress,
    },
    runner::SearchRunner,
};
use chinwag_model_catalogue::model_checker::resident_bytes;
use explorer::Explorer;
use std::{
    io,
    net::{Ipv4Addr, TcpListener},
    thread,
    time::Duration,
};

/// The model that is shown when none is named.
pub const FIRST_MODEL: &str = "two-clients";

/// How often the explorer compares its memory with the limit.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Serves the explorer until it is interrupted, or reaches its memory limit.
pub fn explore(args: &ExploreArgs, common: &CommonArgs, console: &Console) -> CommandResult {
    let model = lookup::model(&args.model)?;
    let seeded_bug = lookup::optional_seeded_bug(args.seeded_bug.as_deref())?;
    let start_page = location::start_fragment(model, seeded_bug);

    let port_error = |error: io::Error| {
        CliError(format!("port {} cannot be used: {error}; try --port", args.port))
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).map_err(port_error)?;
    let port = listener.local_addr().map_err(port_error)?.port();

    console.print_line(&counterexample::describe_model(model, seeded_bug));
    console.print_line(&format!("http://127.0.0.1:{port}/{start_page}  (Ctrl-C to stop)"));
    progress::exit_on_interrupt();
    page::serve(listener, start_page, Explorer::default()).map_err(port_error)?;

    // The explorer caches the transitions that it meets, and a seeded bug can make them infinitely many.
    let bytes_max = SearchRunner::new(common).memory_max();
    while resident_bytes() <= bytes_max {
        thread::sleep(MEMORY_CHECK_INTERVAL);
    }
    console.error(&format!("the explorer has reached its --memory-limit of {}", bytes(bytes_max)));
    Ok(Exit::CutOff)
}
