//! The verdict for a scenario: the violated property with its reason, and the differences from the expected
//! output.

use super::{Mismatch, ProtocolVariant, Run, Script, StopReason, SystemUnderTest, run::NOTHING};
use crate::{
    explain,
    recording::{Comparison, Recording, Verdict},
};
use chinwag_catalogue::view::View;
use chinwag_render::Ending;

/// A scenario that was played.
#[derive(Clone, Debug)]
pub struct ScenarioResult {
    /// The steps and the verdict.
    pub recording: Recording,
    /// The violated properties.
    pub violated: Vec<&'static str>,
    /// The paragraphs with different output, if the text contains any expected output.
    pub mismatches: Vec<Mismatch>,
}

impl Script {
    /// Runs the scenario in the model as far as possible, and records each step. `title` is the name of the
    /// recording.
    pub fn record(&self, by: ProtocolVariant, title: &str) -> Result<Recording, String> {
        self.evaluate(by, title).map(|played| played.recording)
    }

    /// Plays the scenario, and reports the differences in the output.
    pub fn evaluate(&self, by: ProtocolVariant, title: &str) -> Result<ScenarioResult, String> {
        let mut run = Run::new(by, ()).recorded();
        let (printed, stop) = self.execute(&mut run)?;
        let broken = match stop {
            None => Vec::new(),
            Some(StopReason::Violated(property_names)) => property_names,
            Some(StopReason::Diverged(reason) | StopReason::InvalidCommand(reason)) => {
                return Err(reason);
            }
        };
        let reasons = broken.iter().enumerate().flat_map(|(number, property_name)| {
            // The first violated property determines the title.
            let of = if number == 0 { String::new() } else { format!("“{property_name}”: ") };
            run.explain_violation(property_name)
                .into_iter()
                .map(move |reason| format!("{of}{reason}"))
        });
        let reasons = reasons.collect();
        let mut recording = run.recording();
        recording.run.title = title.into();
        recording.scenario = Some(self.write());
        recording.description = self.description();
        let mut mismatches = self.mismatches(&printed);
        if !self.has_expected_output() {
            // A text may omit the output, but a command without any effect is an error.
            mismatches.retain(|mismatch| mismatch.printed.iter().any(|line| line == NOTHING));
        }
        let is_whole = self.blocks.len() == printed.blocks.len();
        let is_as_said = self.has_expected_output() && mismatches.is_empty() && is_whole;
        if !broken.is_empty() {
            recording.headline = match broken.len() - 1 {
                0 => format!("Violated: {}", broken[0]),
                1 => format!("Violated: {}, and one more property", broken[0]),
                more => format!("Violated: {}, and {more} more properties", broken[0]),
            };
            recording.verdict = if is_as_said { Verdict::AsExpected } else { Verdict::Unexpected };
            recording.mark_violated(broken.iter().map(|s| (*s).into()).collect(), reasons);
            if is_as_said {
                recording.headline += ", as expected";
            }
        } else if !mismatches.is_empty() {
            recording.mark_mismatched(&mismatches);
        } else {
            recording.mark_passed(self.has_expected_output());
        }
        let told = [
            recording.reasons.clone(),
            recording.comparison.describe_rows(),
            recording.description.clone(),
        ];
        recording.run.explain = told.concat();
        Ok(ScenarioResult { recording, violated: broken, mismatches })
    }
}

impl Recording {
    fn mark_mismatched(&mut self, mismatches: &[Mismatch]) {
        let row = |m: &Mismatch| (format!("line {}, `{}`", m.line, m.command), m.columns());
        let rows = mismatches.iter().map(row).collect();
        self.comparison = Comparison { columns: ["expected", "printed"], rows };
        let lines: Vec<_> = mismatches.iter().map(|m| m.line.to_string()).collect();
        let lines = format!("line{} {}", if lines.len() == 1 { "" } else { "s" }, lines.join(", "));
        self.verdict = Verdict::Unexpected;
        self.headline = format!("Unexpected output: {lines}");
        self.run.outcome = Ending::Violated;
        self.run.claim = "The output is as expected".into();
        self.run.verdict = format!("{lines} printed something else; no property is violated");
    }

    fn mark_passed(&mut self, expects: bool) {
        let steps = self.frames.len();
        self.verdict = Verdict::AsExpected;
        self.run.outcome = Ending::Witnessed;
        (self.headline, self.run.claim) = if expects {
            (
                "Output as expected, and no property is violated".into(),
                "The output is as expected, and no property is violated".into(),
            )
        } else {
            (
                "No property is violated; the scenario has no expected output".into(),
                "No property is violated".into(),
            )
        };
        self.run.verdict = format!("confirmed in {steps} steps");
    }
}

impl<F: SystemUnderTest> Run<F> {
    /// Explains the violation in the last step: the operations, the nodes, the expected and the actual
    /// result.
    fn explain_violation(&self, property_name: &str) -> Vec<String> {
        let cluster = &self.cluster;
        let mut before = cluster.locals.clone();
        if let Some((node, local)) = &cluster.previous {
            before[*node] = local.clone();
        }
        let setting = cluster.constants();
        let was = View::of(&setting, before.iter().enumerate());
        let view = View::of(&setting, cluster.locals.iter().enumerate());
        let restless = || {
            let mut nodes: Vec<_> = cluster.due(true).into_iter().map(|(node, _)| node).collect();
            nodes.dedup();
            nodes.into_iter().map(|node| cluster.node_name(node)).collect()
        };
        explain::explain_violation(property_name, &was, &view, restless)
    }
}
