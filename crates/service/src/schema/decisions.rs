//! Finds the variants of a service's operation type that no client can send, so that help texts and errors
//! omit them.
//!
//! These variants are *decisions*: operations that [`Service::decide`] produces as the outcome of an ordered
//! update. They are found by building sample values of each variant, and asking the service about them.
//!
//! `mod.rs` explains the tracer that builds these values.

use super::{Choice, Names, RUNS_MAX, Shape, Tracer, Walk, next_choices, trace};
use chinwag_proto::service::{Encoding, Service};
use serde::{Deserialize, de};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The variants of a service's operation type that are [decisions](Service::is_decision) for every sample
/// value. If a variant only wraps another enum, the variants of that enum are examined too.
pub struct Decisions {
    run: fn(&mut Tracer),
    /// Makes a sample, and returns whether it is a decision. `None` if the type rejects the sample.
    is_sample_decision: fn(&mut Tracer) -> Option<bool>,
    encoding: Encoding,
    /// The path of variant indexes to each decision.
    paths: Vec<Vec<usize>>,
    /// For each enum that contains decisions: the names of all its variants, and of those that a client can
    /// send.
    enums: Vec<(Names, Vec<&'static str>)>,
}

impl Decisions {
    /// Finds the decisions of the service `S`, which must not be type-erased.
    pub fn find<S: Service>() -> Self {
        let mut decisions = Self {
            run: super::run::<S::Op>,
            is_sample_decision: |tracer| {
                let op = S::Op::deserialize(tracer).ok()?;
                Some(S::is_decision(&op) && S::fence() != Some(op))
            },
            encoding: S::encoding(),
            paths: Vec::new(),
            enums: Vec::new(),
        };

        decisions.visit(&[]);
        decisions
    }

    /// Returns the schema of the operations that a client can send.
    pub fn describe_client_ops(self) -> String {
        let mut walk = Walk { hidden: self.paths, ..Walk::new(self.run, self.encoding) };
        walk.visit("operation", &[], Vec::new());
        walk.text
    }

    /// Removes the decisions from the list of expected variants in serde's "unknown variant" error.
    pub fn remove_from(&self, mut error: String) -> String {
        for (all, client_variants) in &self.enums {
            let serde_error = <de::value::Error as de::Error>::unknown_variant("", all).to_string();
            let expected = serde_error.split_once(", ").map_or(&*serde_error, |(_, list)| list);
            error = error
                .replace(expected, &format!("expected one of `{}`", client_variants.join("`, `")));
        }
        error
    }

    /// Sorts the variants of the enum at `path` into decisions and operations of clients.
    fn visit(&mut self, path: &[usize]) {
        let reached = trace(self.run, self.encoding, path, Vec::new(), None);
        let Some((Shape::Enum(names), _)) = reached.and_then(|tracer| tracer.found) else { return };

        let mut client_variants = Vec::new();
        for (index, name) in names.iter().enumerate() {
            let path = [path, &[index]].concat();
            match self.has_only_decisions(&path) {
                Some(true) => self.paths.push(path),
                Some(false) => {
                    client_variants.push(*name);
                    self.visit(&path);
                }
                // No sample could be built, so do not descend. This also ends the search in a recursive enum.
                None => client_variants.push(*name),
            }
        }

        if client_variants.len() < names.len() {
            self.enums.push((names, client_variants));
        }
    }

    /// Returns whether all samples of a variant are decisions, or `None` if it has no sample.
    fn has_only_decisions(&self, path: &[usize]) -> Option<bool> {
        // Each step of the path selects a variant, so the steps are the first choices of a sample.
        let mut choices: Vec<_> = path.iter().map(|&index| Choice { index, count: 0 }).collect();
        let mut result = None;

        for _ in 0..RUNS_MAX {
            let encoding = self.encoding;
            let mut tracer =
                Tracer { encoding, choices, is_sample: true, is_varied: true, ..Tracer::default() };
            match catch_unwind(AssertUnwindSafe(|| (self.is_sample_decision)(&mut tracer))) {
                Ok(Some(false)) => return Some(false),
                Ok(Some(true)) => result = Some(true),
                Ok(None) | Err(_) => {}
            }

            tracer.choices.truncate(tracer.chosen);
            let Some(next) = next_choices(tracer.choices) else { break };
            choices = next;
        }
        result
    }
}
