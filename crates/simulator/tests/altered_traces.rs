//! The trace checker rejects each alteration of a recording, unless the result is another valid execution.
//!
//! The recording is a simulated one, because the order of the messages decides which alterations are valid.
//! For example, a recording can lack a gossip message if the next one has all of its news.

use chinwag::{
    encoding::erased::{ErasedService, ServiceTable},
    protocol::{Message, Sender, Timer},
    telemetry::{TraceInput, TraceStep},
};
use chinwag_models::{
    application::Application,
    trace::{self, End, Instrumented, Trace},
};
use chinwag_simulator::{Plan, recorded};
use std::{fs, path::Path};

type Small = Trace<Instrumented<ErasedService>>;
type SmallStep = TraceStep<Instrumented<ErasedService>>;

/// Three replicas, one of which is killed. The run is short enough to try all alterations.
const PLAN: &str = "
    service set
    faults_end_ms 1200
    delay_ms 20
    do 300 0 update
    fault 400 kill 0 0 100
    do 700 0 update
    do 800 0 query";

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn dropped_step_is_rejected() {
    for_each_step("dropped", |whole, boot, step| {
        let is_last = step + 1 == whole.boots[boot].steps.len();
        let mut other = whole.clone();
        other.boots[boot].steps.remove(step);

        assert!(is_last && whole.boots[boot].end == End::Cut || is_refused(&other));
        other.boots[boot].renumber();
        // Only the number of steps tells whether the last step of a file is missing.
        assert!(is_last || is_idle(whole, boot, step) || is_refused(&other));
    });
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn doubled_step_is_rejected() {
    for_each_step("doubled", |whole, boot, step| {
        let doubled = &whole.boots[boot].steps[step];
        let mut other = whole.clone();
        other.boots[boot].steps.insert(step, doubled.clone());

        assert!(is_refused(&other));
        other.boots[boot].renumber();
        assert!(doubled.journal.is_empty() || is_refused(&other));
    });
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn swapped_steps_are_rejected() {
    for_each_step("swapped", |whole, boot, step| {
        let mut other = whole.clone();
        let [first, second, ..] = &mut other.boots[boot].steps[step..] else { return };
        std::mem::swap(first, second);
        std::mem::swap(&mut first.commit, &mut second.commit);

        assert!(is_refused(&other));
        other.boots[boot].renumber();
        let are_idle = is_idle(whole, boot, step) && is_idle(whole, boot, step + 1);
        // An acknowledgement and the next request for it can cross in a real run too.
        let may_cross = asks_for_the_receipt_just_given(whole, boot, step + 1);
        assert!(are_idle || may_cross || is_refused(&other));
    });
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn altered_field_is_rejected() {
    for_each_step("altered", |whole, boot, step| {
        let original = &whole.boots[boot].steps[step];
        for (path, altered) in alterations(original) {
            let Some(altered) = altered else { continue };
            let mut other = whole.clone();
            other.boots[boot].steps[step] = altered;

            let is_idle = is_idle(whole, boot, step);
            assert!(is_harmless(&path, original, is_idle) || is_refused(&other), "{path}");
        }
    });
}

/// Records the plan in a directory with this name, and calls the test with the file and place of each step.
fn for_each_step(name: &str, test: impl Fn(&Small, usize, usize)) {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-steps"));
    let _ = fs::remove_dir_all(&directory); // It need not be there.
    recorded(&Plan::parse(PLAN).unwrap(), None, false, &directory);
    ServiceTable::of::<Application>().scope(|| {
        let mut whole = Small::read(&directory).unwrap();
        for boot in &mut whole.boots {
            boot.renumber();
        }
        let verdict = trace::check(&whole).unwrap();
        assert!(verdict.is_complete() && whole.boots.len() == 4, "{verdict:?}");
        for (boot, file) in whole.boots.iter().enumerate() {
            for (place, step) in file.steps.iter().enumerate() {
                eprintln!("file {boot}, step {place}: {:?}", step.input);
                test(&whole, boot, place);
            }
        }
    });
}

fn is_refused(trace: &Small) -> bool {
    trace::check(trace).map_or(true, |verdict| verdict.is_refused())
}

/// Returns whether the step leaves the state unchanged.
fn is_idle(trace: &Small, boot: usize, step: usize) -> bool {
    let steps = &trace.boots[boot].steps;
    step > 0 && steps[step].after == steps[step - 1].after && steps[step].journal.is_empty()
}

/// Returns whether this step is gossip that asks for an acknowledgement, and restores the state before the
/// previous step.
fn asks_for_the_receipt_just_given(trace: &Small, boot: usize, step: usize) -> bool {
    let [.., start, gives, asks] = &trace.boots[boot].steps[..=step] else { return false };
    let is_question = matches!(&asks.input, TraceInput::Message { message: Message::Gossip(gossip), .. }
        if gossip.asks);
    let is_timer = matches!(gives.input, TraceInput::Timer(Timer::Gossip { .. }));
    is_timer && is_question && asks.after == start.after && asks.journal.is_empty()
}

/// Returns whether an alteration of this field can lead to another valid execution.
fn is_harmless(path: &str, step: &SmallStep, is_idle: bool) -> bool {
    match &step.input {
        // The end of a batch matters only to a crash.
        _ if path == "/commit" => true,
        _ if !path.starts_with("/input/") => false,
        // A client chooses its requests freely.
        TraceInput::Message { from: Sender::FrontEnd(_), .. } => true,
        // Another message or timer can be without effect too.
        TraceInput::Message { .. } => is_idle,
        TraceInput::Timer(Timer::Gossip { .. }) => is_idle && step.sends.is_empty(),
        _ => false,
    }
}

/// Returns the step with each of its numbers, words and truth values altered. `None` means that the altered
/// step cannot be decoded.
fn alterations(step: &SmallStep) -> Vec<(String, Option<SmallStep>)> {
    fn walk(value: &serde_json::Value, path: &str, found: &mut Vec<String>) {
        match value {
            serde_json::Value::Array(all) => {
                for (i, inner) in all.iter().enumerate() {
                    walk(inner, &format!("{path}/{i}"), found);
                }
            }
            serde_json::Value::Object(all) => {
                for (key, inner) in all.iter() {
                    walk(inner, &format!("{path}/{key}"), found);
                }
            }
            serde_json::Value::Null => {}
            _ => found.push(path.into()),
        }
    }
    let whole = serde_json::to_value(step).unwrap();
    let mut paths = Vec::new();
    walk(&whole, "", &mut paths);
    let alter = |path: &String| {
        let mut other = whole.clone();
        let leaf = other.pointer_mut(path).unwrap();
        *leaf = match &*leaf {
            serde_json::Value::Number(n) => (n.as_u64().unwrap() ^ 1).into(),
            serde_json::Value::Bool(truth) => (!truth).into(),
            serde_json::Value::String(text) => {
                let end = if text.ends_with('0') { "1" } else { "0" };
                format!("{}{end}", &text[..text.len() - 1]).into()
            }
            other => panic!("{other} in a step"),
        };
        (path.clone(), serde_json::from_value(other).ok())
    };
    paths.iter().map(alter).collect()
}
