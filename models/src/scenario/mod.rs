//! Scenarios as text: commands and their output. Every safety property is judged after each step.
//!
//! A scenario runs on the parties of the models. A [`Follower`] may do the same steps elsewhere, for instance
//! on hosts with sockets ([`Live`]), and must reach the same states. `models/scenarios/README.md` has the
//! language. Nothing is left to chance: no message moves and no timer fires unless the scenario says so.

mod chronicle;
mod command;
mod diff;
mod examples;
mod export;
mod fault;
mod flight;
pub mod follower;
mod live;
mod run;
mod script;
mod settle;
mod show;
mod stage;
mod verdict;

pub use command::{Asked, Command, Kind, Pick, Which};
pub use diff::Whose;
pub use examples::{Named, SCENARIOS};
pub use export::{export, is_sayable};
pub use live::Live;
pub use run::Run;
pub use script::{Block, Mismatch, Script};
pub use verdict::Played;

use crate::{
    application::Application,
    mutants::{
        self, Mutant,
        deployed::{HostSlip, Slip},
    },
    party::{Disk, Sent},
};
use chinwag::{
    ReplicaId,
    protocol::{Input, ManagerState, ReplicaManager, Rules, rules::STANDARD},
};

/// Another implementation that takes the same steps as the replicas of a scenario.
///
/// An error describes a difference from the model, and the scenario then fails.
pub trait Follower {
    /// Starts a replica without data. Replicas start in the order of their numbers.
    fn begin(&mut self, node: &ReplicaManager) -> Result<(), String>;

    /// Gives an input to a replica, and compares its messages and its state with those of the model.
    fn step(
        &mut self,
        id: ReplicaId,
        input: &Input<Application>,
        sends: &[Sent],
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
    fn has_datagrams(&self) -> bool {
        true
    }
}

/// The model alone.
impl Follower for () {
    fn begin(&mut self, _: &ReplicaManager) -> Result<(), String> {
        Ok(())
    }

    fn step(
        &mut self,
        _: ReplicaId,
        _: &Input<Application>,
        _: &[Sent],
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

    fn has_datagrams(&self) -> bool {
        false
    }
}

/// The rules and disks of the parties in a scenario.
#[derive(Clone, Copy, Debug)]
pub struct By {
    /// The rules.
    pub rules: &'static Rules,
    /// The disks.
    pub disk: Disk,
    /// Whether a replica with an old copy waits for its peers.
    pub waits_for_peers: bool,
}

/// The protocol.
pub const PROTOCOL: By = By { rules: &STANDARD, disk: Disk::Honest, waits_for_peers: true };

impl By {
    /// Returns the seeded bug of a host with this name, if scenarios can show it.
    pub fn of_host(name: &str) -> Option<(&'static str, Self)> {
        let (name, slip) = mutants::simulated().find(|(known, _)| *known == name)?;
        let by = Self { waits_for_peers: false, ..PROTOCOL };
        matches!(slip, Slip::Host(HostSlip::NoGrace)).then_some((name, by))
    }
}

impl From<&'static Mutant> for By {
    fn from(mutant: &'static Mutant) -> Self {
        Self { rules: mutant.rules, disk: mutant.disk, ..PROTOCOL }
    }
}

/// Why a scenario cannot continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// These properties are violated.
    Violated(Vec<&'static str>),
    /// The follower differs from the model.
    Differs(String),
    /// The command makes no sense here.
    Unusable(String),
}
