//! The bounds that a command line can set for any search. `own_cluster.rs` has the options for a cluster.

use crate::{Result, plan};
use chinwag_models::{
    Checked, judge,
    model::{ClusterModel, Form},
    validation, workloads,
};
use clap::Args;
use std::num::NonZeroUsize;

/// Maximum number of steps in a workload, in a cluster of your own, or with a property of your own. Such a
/// search takes about a gigabyte.
const OWN_STEPS_MAX: usize = 10_000_000;

/// Maximum number of steps in a search with `--plain` or `--in-flight`, which can take minutes and
/// gigabytes.
const WIDER_STEPS_MAX: usize = 50_000_000;

#[derive(Args)]
pub struct Bounds {
    /// Let gossip timers fire until N gossip messages are in flight, instead of each model's own bound, 2
    /// for a workload, or 1 for a cluster of your own. The folded form needs no such bound
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    in_flight: Option<u8>,
    /// Give up after trying N steps in one model [default: 10000000 for a workload, and for a cluster or a
    /// property of your own, 50000000 with --plain or for a model with --in-flight, and
    /// 1000000000 for a workload with a raised --size]
    #[arg(long, value_name = "N")]
    pub steps_max: Option<NonZeroUsize>,
}

impl Bounds {
    /// Gives a model its form and its bounds. Fails if a search would ignore a part of it.
    pub fn apply<S: Checked>(&self, model: ClusterModel<S>, form: Form) -> Result<ClusterModel<S>> {
        let mut model = ClusterModel { form, ..model };
        if let Some(bound) = self.in_flight {
            model.cluster.gossip_in_flight = bound.into();
        }

        let is_model = plan::is_model(&model.cluster);
        if let Some(steps_max) = self.steps_max {
            model.steps_max = steps_max.get();
        } else if model.cluster.name == workloads::NAME || (!is_model && form != Form::Plain) {
            model.steps_max = OWN_STEPS_MAX;
        } else if !is_model || self.in_flight.is_some() {
            model.steps_max = WIDER_STEPS_MAX;
        } else if judge::sees_any_moment(&model) {
            model.steps_max = OWN_STEPS_MAX;
        }

        validation::validate(&model)?;
        Ok(model)
    }

    /// Formats the bounds as arguments, each after a space, to append to a suggested command.
    pub fn to_arguments(&self) -> String {
        let mut arguments = String::new();
        if let Some(bound) = self.in_flight {
            arguments += &format!(" --in-flight {bound}");
        }
        if let Some(steps_max) = self.steps_max {
            arguments += &format!(" --steps-max {steps_max}");
        }
        arguments
    }
}
