//! Verifies the actors of the protocol with stateright, shows them in its explorer, and runs them over UDP.
//! [`run_protocol`] is the program `check`, and [`run_service`] does the same for a service of your own, as
//! in `examples/add_wins.rs`. The models themselves are in `models/src/`.
//!
//! | Files | Subject |
//! |---|---|
//! | `protocol.rs`, `service.rs` | the command lines of these two programs |
//! | `options.rs`, `own_cluster.rs` | the options that both have, and the clusters that they refuse |
//! | `plan.rs`, `watch.rs` | run the searches |
//! | `verify.rs`, `obstacles.rs`, `notation.rs` | print their verdict |
//! | `explore.rs`, `proxy.rs`, `page.rs`, `diagram.rs` | start the explorer, and write what it shows |
//! | `spawn.rs`, `state_file.rs` | run an actor, and save its state |

mod diagram;
mod explore;
mod notation;
mod obstacles;
mod options;
mod own_cluster;
mod page;
mod plan;
mod protocol;
mod proxy;
mod service;
mod spawn;
mod state_file;
mod verify;
mod watch;

pub use chinwag_models::{
    Checked,
    invariants::{Actor, Invariant},
    model::replicas,
};

use std::{error::Error, io, panic, process::ExitCode, sync::Once};

/// Stateright's property, for the model of a service.
pub type Property<S> = stateright::Property<chinwag_models::model::ClusterModel<S>>;

/// The exit code of the process.
#[derive(Clone, Copy)]
enum Exit {
    Passed = 0,
    Failed = 1,
    Error = 2,
    Unknown = 3,
}

const EXIT_CODES: &str =
    "Exit codes: 0 passed, 1 failed, 2 wrong command or file, 3 unknown outcome";

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Runs the program `check` with the arguments of this process.
pub fn run_protocol() -> ExitCode {
    run(protocol::run)
}

/// Runs the command `check`, `explore` or `spawn` for a service, with the arguments of this process.
pub fn run_service<S: Checked>() -> ExitCode {
    run(service::run::<S>)
}

fn run(program: fn() -> Result<Exit>) -> ExitCode {
    // A buggy handler panics in many states of a search. Print only the first panic, which shows its
    // location.
    let print_panic = panic::take_hook();
    let first_panic = Once::new();
    panic::set_hook(Box::new(move |panic| first_panic.call_once(|| print_panic(panic))));

    let exit = program().unwrap_or_else(|error| {
        let kind = error.downcast_ref().map(io::Error::kind);
        if kind != Some(io::ErrorKind::BrokenPipe) {
            eprintln!("error: {error}");
        }
        Exit::Error
    });
    ExitCode::from(exit as u8)
}
