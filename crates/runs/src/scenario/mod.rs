//! Scenarios as text: commands and their output. Every safety property is checked after each step.
//!
//! A scenario runs on the nodes of the models. A [`SystemUnderTest`], such as the simulator's hosts, may take
//! the same steps and must reach the same states. `models/scenarios/README.md` has the language. Nothing is
//! left to chance: no message moves and no timer fires unless the scenario says so.

mod cluster;
mod command;
mod diff;
mod export;
mod fault;
mod network;
mod record;
mod result;
mod run;
mod script;
mod settle;
mod show;

pub use chinwag_catalogue::scenarios::{NamedScenario, SCENARIOS};
use chinwag_models::mutants::Variant;
pub use command::{ClientRequest, Command, Kind, MessageSelector, Selector};
pub use diff::DiffSide;
pub use export::{export, is_exportable};
pub use result::ScenarioResult;
pub use run::Run;
pub use script::{Block, Mismatch, Script};

use chinwag_catalogue::{application::Application, node::Outgoing};
use chinwag_models::mutants::{
    self, Mutant,
    runtime::{HostMutation, Mutation},
};
use chinwag_proto::{Input, ManagerState, ReplicaId, ReplicaManager};

/// Another implementation that takes the same steps as the replicas of a scenario.
///
/// An error describes a difference from the model, and the scenario then fails.
pub trait SystemUnderTest {
    /// Starts a replica without data. Replicas start in the order of their numbers.
    fn begin(&mut self, node: &ReplicaManager) -> Result<(), String>;

    /// Gives an input to a replica, and compares its messages and its state with those of the model.
    fn step(
        &mut self,
        id: ReplicaId,
        input: &Input<Application>,
        sends: &[Outgoing],
        state: &ManagerState<Application>,
    ) -> Result<(), String>;

    /// Restarts a replica from its disk. `state` is the state of the model.
    fn restart(&mut self, id: ReplicaId, state: &ManagerState<Application>) -> Result<(), String>;

    /// Copies the disk of a replica.
    fn back_up(&mut self, id: ReplicaId) -> Result<(), String>;

    /// Restarts a replica from the copy of its disk. `state` is the state of the model. The replica accepts
    /// no updates until its peers have answered.
    fn restore(&mut self, id: ReplicaId, state: &ManagerState<Application>) -> Result<(), String>;

    /// Gives a replica an input that reveals lost data. The replica must stop.
    fn lost(&mut self, id: ReplicaId, input: &Input<Application>) -> Result<(), String>;

    /// Do its messages travel as bytes, so that a record must be large to fill one?
    fn encodes_messages(&self) -> bool {
        true
    }
}

/// The model alone.
impl SystemUnderTest for () {
    fn begin(&mut self, _: &ReplicaManager) -> Result<(), String> {
        Ok(())
    }

    fn step(
        &mut self,
        _: ReplicaId,
        _: &Input<Application>,
        _: &[Outgoing],
        _: &ManagerState<Application>,
    ) -> Result<(), String> {
        Ok(())
    }

    fn restart(&mut self, _: ReplicaId, _: &ManagerState<Application>) -> Result<(), String> {
        Ok(())
    }

    fn back_up(&mut self, _: ReplicaId) -> Result<(), String> {
        Ok(())
    }

    fn restore(&mut self, _: ReplicaId, _: &ManagerState<Application>) -> Result<(), String> {
        Ok(())
    }

    fn lost(&mut self, _: ReplicaId, _: &Input<Application>) -> Result<(), String> {
        Ok(())
    }

    fn encodes_messages(&self) -> bool {
        false
    }
}

/// The behaviour of the nodes in a scenario.
#[derive(Clone, Copy, Debug)]
pub struct ProtocolVariant {
    /// The steps and the disks of the nodes.
    pub variant: Variant,
    /// Whether a replica with an old copy waits for its peers.
    pub waits_for_peers: bool,
}

/// The protocol.
pub const PROTOCOL: ProtocolVariant =
    ProtocolVariant { variant: Variant::CORRECT, waits_for_peers: true };

impl ProtocolVariant {
    /// Returns the seeded bug of a host with this name, if scenarios can show it.
    pub fn of_host(name: &str) -> Option<(&'static str, Self)> {
        let (name, assumption) = mutants::simulated().find(|(known, _)| *known == name)?;
        let by = Self { waits_for_peers: false, ..PROTOCOL };
        matches!(assumption, Mutation::Host(HostMutation::NoGracePeriod)).then_some((name, by))
    }
}

impl From<&'static Mutant> for ProtocolVariant {
    fn from(mutant: &'static Mutant) -> Self {
        Self { variant: mutant.variant, ..PROTOCOL }
    }
}

/// Why a scenario cannot continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// These properties are violated.
    Violated(Vec<&'static str>),
    /// The follower differs from the model.
    Diverged(String),
    /// The command makes no sense here.
    InvalidCommand(String),
}
