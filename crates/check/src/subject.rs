//! The subject of this process: the protocol with the models of its catalogue, or a user's service.

use crate::{CliError, cli::Command};
use chinwag::{encoding::erased::ServiceTable, services::READY_MADE};
use chinwag_models::{catalogue::CATALOGUE, model::Model, pairs::PAIRS, user};
use std::sync::OnceLock;

/// The checked models, and the name of the program.
pub struct Subject {
    /// The words that start this program, for commands that it recommends.
    pub command: String,
    /// The models that are checked if none is named.
    pub models: &'static [Model],
    /// Whether the models belong to a user's service.
    pub is_user_service: bool,
    /// The services of this program.
    pub services: Vec<&'static ServiceTable>,
}

static SUBJECT: OnceLock<Subject> = OnceLock::new();

/// Returns the subject of this process.
pub fn subject() -> &'static Subject {
    SUBJECT.get_or_init(|| Subject {
        command: "cargo run --release --bin check --".into(),
        models: [CATALOGUE, &PAIRS].concat().leak(),
        is_user_service: false,
        services: READY_MADE.to_vec(),
    })
}

impl Subject {
    /// The models of the services of a program.
    pub fn of(
        program: &str,
        services: &[&'static ServiceTable],
        command: Option<&Command>,
    ) -> Result<Self, CliError> {
        if matches!(command, Some(Command::Mutants { .. })) {
            return Err(CliError(format!(
                "the seeded bugs belong to the models of chinwag itself. To see one in a model of the \
                 service, run `{program} check --mutant NAME`; `{program} check --list` has the names"
            )));
        }
        let models = user::models_of(services).map_err(CliError)?;
        if models.is_empty() {
            return Err(CliError(user::no_models(services)));
        }
        Ok(Self {
            command: format!("{program} check"),
            models: models.leak(),
            is_user_service: true,
            services: services.to_vec(),
        })
    }

    /// Sets the subject of this process. Only the first call has an effect.
    pub fn install(self) {
        let _ = SUBJECT.set(self);
    }
}
