//! Finds the variants of an operation that no client can send, so that help texts and errors omit them.

use super::{Choice, Names, RUNS_MAX, Shape, Tracer, Walk, next_choices, trace};
use chinwag_proto::{Encoding, Service};
use serde::{Deserialize, de};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The variants of the operations of a service of which every sample is a [decision](Service::is_decision).
/// They can also belong to an enum that is the only content of a variant.
pub struct Decisions {
    run: fn(&mut Tracer),
    /// Makes a sample, and returns whether it is a decision. `None` if the type rejects the sample.
    judge: fn(&mut Tracer) -> Option<bool>,
    encoding: Encoding,
    paths: Vec<Vec<usize>>,
    /// The variants of each enum with decisions: all, and those that a client can send.
    enums: Vec<(Names, Vec<&'static str>)>,
}

impl Decisions {
    /// Finds the decisions of a service that is not erased.
    pub fn of<S: Service>() -> Self {
        let mut decisions = Self {
            run: super::run::<S::Op>,
            judge: |tracer| {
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

    /// Returns the lines of the schema that describe the other operations.
    pub fn describe_others(self) -> String {
        let mut walk = Walk { hidden: self.paths, ..Walk::new(self.run, self.encoding) };
        walk.visit("operation", &[], Vec::new());
        walk.text
    }

    /// Removes the decisions from the error of serde for an unknown variant.
    pub fn remove_from(&self, mut error: String) -> String {
        for (all, others) in &self.enums {
            let of_serde = <de::value::Error as de::Error>::unknown_variant("", all).to_string();
            let expected = of_serde.split_once(", ").map_or(&*of_serde, |(_, list)| list);
            error = error.replace(expected, &format!("expected one of `{}`", others.join("`, `")));
        }
        error
    }

    fn visit(&mut self, path: &[usize]) {
        let reached = trace(self.run, self.encoding, path, Vec::new(), None);
        let Some((Shape::Enum(names), _)) = reached.and_then(|tracer| tracer.found) else { return };
        let mut others = Vec::new();
        for (index, name) in names.iter().enumerate() {
            let path = [path, &[index]].concat();
            match self.has_only_decisions(&path) {
                Some(true) => self.paths.push(path),
                Some(false) => {
                    others.push(*name);
                    self.visit(&path);
                }
                // This also ends the search in an enum that contains itself.
                None => others.push(*name),
            }
        }
        if others.len() < names.len() {
            self.enums.push((names, others));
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
            match catch_unwind(AssertUnwindSafe(|| (self.judge)(&mut tracer))) {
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
