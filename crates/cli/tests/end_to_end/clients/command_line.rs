//! A test client that runs `chinwag update` and `chinwag query`, with or without a session file.

use super::{Client, Reply, Request};
use crate::{common::processes::chinwag, end_to_end::seeds::TestRng};
use rand::RngExt;
use serde_json::json;
use std::{path::PathBuf, time::Duration};

pub struct CommandLine {
    config: PathBuf,
    session_file: PathBuf,
    used_session: bool,
    rng: TestRng,
}

impl CommandLine {
    pub fn new(config: PathBuf, session_file: PathBuf, rng: TestRng) -> Self {
        Self { config, session_file, used_session: false, rng }
    }
}

impl Client for CommandLine {
    fn send(&mut self, request: &Request, timeout: Duration) -> Reply {
        let mut command = chinwag();
        match request {
            Request::Update(op) => command.args(["update", &json!(op).to_string()]),
            Request::Query { query, fresh } => {
                command.args(["query", &json!(query).to_string()]).args(fresh.then_some("--fresh"))
            }
        };
        command.args(["--json", "--timeout-ms", &timeout.as_millis().to_string()]);
        command.arg("--config").arg(&self.config);

        self.used_session = self.rng.random_bool(0.7);
        if self.used_session {
            command.arg("--session").arg(&self.session_file);
        }

        let output = command.output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        match (output.status.code(), serde_json::from_slice(&output.stdout)) {
            (Some(0), Ok(json)) => Reply::from_json(json),
            (Some(1 | 6), _) => Reply::NoEffect(error),
            (Some(3), _) => Reply::Unknown(error),
            _ => Reply::Unexpected(format!("{output:?}")),
        }
    }

    fn continued_session(&self) -> bool {
        self.used_session
    }
}
