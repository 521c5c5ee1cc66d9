//! The subject of this process: the protocol with the models of its catalogue, or a user's service.

use crate::{Complaint, cli::Command};
use chinwag::command::{ReadyMade, Services, Syntax, WithService};
use chinwag_models::{
    catalogue::CATALOGUE,
    model::Model,
    recording::Recording,
    trace::{self, Conformance, TraceError},
    user,
};
use std::{path::Path, sync::OnceLock};

/// The checked models, and the name of the program.
pub struct Subject {
    /// The words that start this program, for commands that it recommends.
    pub command: String,
    /// The models that are checked if none is named.
    pub models: &'static [Model],
    /// Whether the models belong to a user's service.
    pub is_users: bool,
    /// Checks the traces in a directory.
    pub check_traces: fn(&Path) -> Result<Conformance, TraceError>,
    /// Reads the traces in a directory, to show them.
    pub read_traces: fn(&Path) -> Result<Recording, TraceError>,
}

static SUBJECT: OnceLock<Subject> = OnceLock::new();

/// Returns the subject of this process.
pub fn subject() -> &'static Subject {
    SUBJECT.get_or_init(|| Subject {
        command: "cargo run --release --bin check --".into(),
        models: CATALOGUE,
        is_users: false,
        check_traces: trace::check_directory::<ReadyMade>,
        read_traces: trace::record_directory::<ReadyMade>,
    })
}

impl Subject {
    /// The models of the services of a program.
    pub fn of<P: Services>(program: &str, command: Option<&Command>) -> Result<Self, Complaint> {
        let mut models = Vec::new();
        for name in P::names() {
            models.extend(P::with(name, Models).into_iter().flatten());
        }
        let models: Vec<_> = models.into_iter().collect::<Result<_, _>>().map_err(Complaint)?;
        // A recording is compared with the protocol itself, so it needs no model.
        if models.is_empty() && !matches!(command, Some(Command::Conformance { .. })) {
            return Err(Complaint(format!(
                "the service {} has no models: list some in `Service::models`",
                P::names().join(", ")
            )));
        }
        Ok(Self {
            command: format!("{program} check"),
            models: models.leak(),
            is_users: true,
            check_traces: trace::check_directory::<P>,
            read_traces: trace::record_directory::<P>,
        })
    }

    /// Sets the subject of this process. Only the first call has an effect.
    pub fn install(self) {
        let _ = SUBJECT.set(self);
    }
}

struct Models;

impl WithService for Models {
    type Output = Vec<Result<Model, String>>;

    fn run<S: Syntax>(self) -> Self::Output {
        S::models().into_iter().map(user::model).collect()
    }
}
