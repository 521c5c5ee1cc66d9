//! A web page for stepping through the states of a model. Stateright's own explorer runs on a second port.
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
//! `nearest.rs` searches onwards from a state. `stateright.rs` adapts a model to stateright's explorer.

mod explorer;
mod http;
mod links;
mod location;
mod nearest;
mod page;
mod path;
mod stateright;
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
    time::Duration,
};

/// The model that is shown when none is named.
pub const FIRST_MODEL: &str = "two-clients";

/// Serves both explorers until interrupted.
pub fn explore(args: &ExploreArgs, common: &CommonArgs, console: &Console) -> CommandResult {
    let model = lookup::model(&args.model)?;
    let seeded_bug = lookup::optional_seeded_bug(args.seeded_bug.as_deref())?;
    let start_page = location::start_fragment(model, seeded_bug);

    let port_error = |error: io::Error| {
        CliError(format!("port {} cannot be used: {error}; try --port", args.port))
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).map_err(port_error)?;
    let port = listener.local_addr().map_err(port_error)?.port();

    exit_at_memory_limit(SearchRunner::new(common).memory_max());
    let explorer = Explorer::new(common);
    let no_port = |error| CliError(format!("no port for stateright's explorer: {error}"));
    let reserved = reserve_port_after(args.port).map_err(no_port)?;
    let stateright_port = reserved.local_addr().map_err(no_port)?.port();

    console.print_line(&counterexample::describe_model(model, seeded_bug));
    console.print_line(&format!("http://127.0.0.1:{port}/{start_page}  (Ctrl-C to stop)"));
    let threads = common.threads.max(1);
    let name = model.name;
    console.print_line(&format!(
        "http://127.0.0.1:{stateright_port}/  stateright's own explorer, of the model {name}"
    ));

    progress::exit_on_interrupt();
    let settings = page::PageSettings { stateright_port, start_page, model };
    page::serve(listener, settings, explorer).map_err(port_error)?;
    stateright::serve(model, seeded_bug, reserved, threads).map_err(no_port)?;
    Ok(Exit::Passed)
}

/// Starts a thread that exits the process once it uses more than `bytes_max`. Stateright's explorer keeps
/// searching after a counterexample, and a seeded bug can make the state space infinite.
fn exit_at_memory_limit(bytes_max: u64) {
    std::thread::spawn(move || {
        while resident_bytes() <= bytes_max {
            std::thread::sleep(Duration::from_millis(500));
        }
        eprintln!("error: the explorer has reached its --memory-limit of {}", bytes(bytes_max));
        std::process::exit(Exit::CutOff as i32);
    });
}

/// Binds the port after the requested one if that is free, or else any.
fn reserve_port_after(port: u16) -> io::Result<TcpListener> {
    let next = if port == 0 { 0 } else { port.wrapping_add(1) };
    TcpListener::bind((Ipv4Addr::LOCALHOST, next))
        .or_else(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
}
