//! The clients for Python and JavaScript, each in a process that exchanges lines of JSON with the test.

use super::{Client, FULL_TOKEN, Reply, Request};
use crate::{
    common::processes::{Process, TIMEOUT},
    end_to_end::deployment::PresentUrls,
    end_to_end::seeds::TestRng,
};
use rand::seq::{IndexedRandom, SliceRandom};
use serde::Serialize;
use serde_json::json;
use std::{
    io::{BufRead, BufReader, Write},
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::Path,
    process::Command,
    time::Duration,
};

/// How many URLs a client gets, from the end of the list. Clients divide their timeout among their servers,
/// so a longer list would leave too little time for each.
const URLS_MAX: usize = 4;

pub const PYTHON: Language = Language {
    interpreter: "python3",
    probe: ["-c", "from typing import Self"],
    driver: "driver.py",
};

pub const JAVASCRIPT: Language = Language {
    interpreter: "node",
    probe: ["-e", "Uint8Array.fromBase64('')"],
    driver: "driver.mjs",
};

pub struct Language {
    interpreter: &'static str,
    /// Arguments that fail if the interpreter is too old for the client.
    probe: [&'static str; 2],
    driver: &'static str,
}

impl Language {
    pub fn check_installed(&self) -> Result<(), String> {
        match Command::new(self.interpreter).args(self.probe).output() {
            Ok(output) if output.status.success() => Ok(()),
            _ => Err(format!("`{}` is missing or too old", self.interpreter)),
        }
    }
}

/// Selects the client object for a request.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Mode {
    /// The long-lived client.
    Same,
    /// A client for this request alone.
    New,
    /// The copy of the long-lived client in a forked child.
    Fork,
}

/// A running driver. It ends when this value is dropped.
pub struct Script {
    _process: Process,
    /// The driver's standard input and output. Unlike a pipe, a socket has a timeout.
    socket: BufReader<UnixStream>,
    modes: &'static [Mode],
    last_mode: Mode,
    present_urls: PresentUrls,
    rng: TestRng,
}

impl Script {
    /// Starts a driver that uses one of `modes` for each request.
    pub fn start(
        language: Language,
        modes: &'static [Mode],
        present_urls: PresentUrls,
        rng: TestRng,
    ) -> Self {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/end_to_end/clients");
        let (ours, theirs) = UnixStream::pair().unwrap();
        let theirs = OwnedFd::from(theirs);

        let mut command = Command::new(language.interpreter);
        command
            .arg(directory.join(language.driver))
            .stdin(theirs.try_clone().unwrap())
            .stdout(theirs);
        let _process = Process::spawn(&mut command);

        Self {
            _process,
            socket: BufReader::new(ours),
            modes,
            last_mode: Mode::Same,
            present_urls,
            rng,
        }
    }
}

impl Client for Script {
    fn send(&mut self, request: &Request, timeout: Duration) -> Reply {
        self.last_mode = *self.modes.choose(&mut self.rng).unwrap();
        let mut urls = self.present_urls.lock().unwrap().clone();
        urls.drain(..urls.len().saturating_sub(URLS_MAX));
        urls.shuffle(&mut self.rng);

        let mut order = json!({
            "mode": self.last_mode, "urls": urls, "token": FULL_TOKEN, "seconds": timeout.as_secs()
        });
        match request {
            Request::Update(op) => order["update"] = json!(op),
            Request::Query { query, .. } => order["query"] = json!(query),
        }

        let socket = self.socket.get_mut();
        socket.set_read_timeout(Some(timeout + TIMEOUT)).unwrap();
        socket.write_all(format!("{order}\n").as_bytes()).expect("the driver runs");

        let mut line = String::new();
        self.socket.read_line(&mut line).expect("the client obeys its time limit");
        Reply::from_json(serde_json::from_str(&line).expect("the driver prints a result"))
    }

    fn continued_session(&self) -> bool {
        self.last_mode == Mode::Same
    }
}
