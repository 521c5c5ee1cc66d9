//! The explorer: a page that shows the states of a model to people, and beside it stateright's own.
//!
//! `page` handles HTTP, `explorer` answers, `path` takes steps, and `picture` describes states.
//! `recorded` answers for scenarios. The server stores nothing for a browser, because every
//! request contains its place.

mod explorer;
mod http;
mod links;
mod location;
mod nearest;
mod page;
mod path;
mod recorded;
mod stateright;
mod view;

use crate::{
    CliError, CommandResult, Exit,
    cli::{Common, ExploreArgs},
    console::{Console, bytes},
    input::STANDARD_INPUT,
    names, progress,
    runner::SearchRunner,
    scenario,
    show::SCENARIO,
};
use chinwag_catalogue::{engine::resident_bytes, model::Model};
use chinwag_models::mutants::Mutant;
use chinwag_render::FORMATS;
use chinwag_runs::{explain, scenario::ProtocolVariant};
use explorer::Explorer;
use location::Location;
use recorded::{OPENED, Opened};
use std::{
    io,
    net::{Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
    time::Duration,
};

/// The model that is shown when none is named.
const FIRST_MODEL: &str = "two-clients";

/// The first page.
struct StartPage {
    /// A description in one line.
    about: String,
    /// The URL fragment of this page.
    hash: String,
    /// The model for stateright's explorer.
    model: &'static Model,
    mutant: Option<&'static Mutant>,
    opened: Option<Opened>,
}

impl StartPage {
    fn place(model: &'static Model, mutant: Option<&'static Mutant>, place: &Location) -> Self {
        let about = explain::describe_model(model, mutant);
        let hash = place.hash();
        StartPage { about, hash, model, mutant, opened: None }
    }

    /// A run that is no path of a model.
    fn run(about: String, opened: Opened) -> Result<Self, CliError> {
        let model = names::model(FIRST_MODEL)?;
        let hash = format!("#run={OPENED}");
        Ok(StartPage { about, hash, model, mutant: None, opened: Some(opened) })
    }
}

/// Serves both explorers until interrupted.
pub fn explore(args: &ExploreArgs, common: &Common, console: &Console) -> CommandResult {
    let unusable = |error: io::Error| {
        CliError(format!("port {} cannot be used: {error}; try --port", args.port))
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).map_err(unusable)?;
    let port = listener.local_addr().map_err(unusable)?.port();
    end_at_memory_limit(SearchRunner::new(common).memory_max());
    let explorer = Explorer::new(common);
    let start_page = start_page(args)?;
    let no_port = |error| CliError(format!("no port for stateright's explorer: {error}"));
    let reserved = reserve_port_after(args.port).map_err(no_port)?;
    let stateright_port = reserved.local_addr().map_err(no_port)?.port();
    console.print_line(&start_page.about);
    console.print_line(&format!("http://127.0.0.1:{port}/{}  (Ctrl-C to stop)", start_page.hash));
    let model = start_page.model;
    let mutant = start_page.mutant;
    let threads = common.threads.max(1);
    let name = model.name;
    console.print_line(&format!(
        "http://127.0.0.1:{stateright_port}/  stateright's own explorer, of the model {name}"
    ));
    progress::end_on_interrupt();
    let StartPage { hash: start_page, opened, .. } = start_page;
    let setting = page::PageSettings { stateright_port, start_page, model, opened };
    page::serve(listener, setting, explorer).map_err(unusable)?;
    stateright::serve(model, mutant, reserved, threads).map_err(no_port)?;
    Ok(Exit::AsExpected)
}

/// Stateright's explorer searches on after a counterexample, and a seeded bug can make a model endless.
fn end_at_memory_limit(bytes_max: u64) {
    std::thread::spawn(move || {
        while resident_bytes() <= bytes_max {
            std::thread::sleep(Duration::from_millis(500));
        }
        eprintln!("error: the explorer has reached its --memory-limit of {}", bytes(bytes_max));
        std::process::exit(Exit::CutOff as i32);
    });
}

/// The model, or the run of the file, that the command line names.
fn start_page(args: &ExploreArgs) -> Result<StartPage, CliError> {
    let named = args.what.as_deref();
    let is_there = |what: &str| names::model(what).is_err() && Path::new(what).exists();
    let mutant = names::optional_mutant(args.mutant.as_deref())?;
    if let Some(file) = named
        .filter(|what| *what == STANDARD_INPUT || what.contains(['.', '/', '\\']) || is_there(what))
    {
        return from_file(Path::new(file), mutant);
    }
    let model = names::model(named.unwrap_or(FIRST_MODEL))?;
    Ok(StartPage::place(model, mutant, &Location::start(model, mutant)))
}

/// Opens a scenario, into which `mutant` is put.
fn from_file(file: &Path, mutant: Option<&'static Mutant>) -> Result<StartPage, CliError> {
    let complain = |what: String| CliError(format!("{}: {what}", file.display()));
    let (title, script) = scenario::read(&scenario_of(file).map_err(complain)?)?;
    // Record the run once here, to report errors at the start.
    let recorded = recorded::record(&title, &script, mutant.map(ProtocolVariant::from));
    recorded.map_err(|CliError(reason)| complain(reason))?;
    let mut start_page = StartPage::run(format!("the scenario {title}"), Opened { title, script })?;
    if let Some(mutant) = mutant {
        start_page.hash += &format!("&bug={}", mutant.name.replace(' ', "+"));
    }
    Ok(start_page)
}

/// Returns the scenario for a file: `--trace-dir` writes `NAME.scenario.txt` beside the other files of a run.
fn scenario_of(file: &Path) -> Result<PathBuf, String> {
    if file == Path::new(STANDARD_INPUT) {
        return Ok(file.to_owned());
    }
    if !file.is_file() {
        return Err("there is no such file or model".to_owned());
    }
    let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let stem = FORMATS.iter().find_map(|format| name.strip_suffix(format)?.strip_suffix('.'));
    let sibling = stem.map(|stem| file.with_file_name(format!("{stem}.{SCENARIO}")));
    match sibling.filter(|sibling| sibling.is_file()) {
        Some(sibling) => Ok(sibling),
        None if name.ends_with(".txt") => Ok(file.to_owned()),
        None => Err(format!(
            "not a scenario (NAME.txt), and there is no NAME.{SCENARIO} of --trace-dir beside it"
        )),
    }
}

/// Binds the port after the requested one if that is free, or else any.
fn reserve_port_after(port: u16) -> io::Result<TcpListener> {
    let next = if port == 0 { 0 } else { port.wrapping_add(1) };
    TcpListener::bind((Ipv4Addr::LOCALHOST, next))
        .or_else(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
}
