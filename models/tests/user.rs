//! Models of services that users write.

use chinwag::{
    AppliedUpdate, RequestId, Service, Timestamp,
    protocol::Request,
    testing::{Model, model},
};
use chinwag_models::{
    engine::{self, End, Options, Report, System as _, Tables, Target, search},
    mutants,
    node::DriverMutation,
    scenario::{PROTOCOL, Script, export},
    system::System,
    user,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

/// Texts by the updates that added them, and whether they are done. With `LAST`, the last change wins, so
/// concurrent changes do not commute.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Todo<const LAST: bool>(BTreeMap<RequestId, (String, bool)>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
enum Op {
    Add(String),
    Check(RequestId, bool),
}

impl<const LAST: bool> Service for Todo<LAST> {
    type Op = Op;
    type Query = ();
    type Answer = Vec<(String, bool)>;

    fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
        match update.op {
            Op::Add(text) => self.0.entry(update.id).or_default().0 = text.clone(),
            Op::Check(item, done) => {
                let known = &mut self.0.entry(*item).or_default().1;
                *known = if LAST { *done } else { *known || *done };
            }
        }
    }

    fn answer(&self, (): &()) -> Self::Answer {
        self.0.values().cloned().collect()
    }
}

/// Five requests: one client adds an item, marks it and reads; another one reads and marks it otherwise.
fn five_requests<const LAST: bool>() -> Model<Todo<LAST>> {
    let milk = RequestId::in_model(0, 0);
    let read = || Request::Query(());
    let check = |done| Request::Update(Op::Check(milk, done));
    model("five requests")
        .client([Request::Update(Op::Add("milk".into())), check(true), read()])
        .client([read(), check(false)])
}

fn searched<S: Service>(model: Model<S>, bug: Option<&str>) -> Report {
    let model = user::model(model).unwrap();
    let rules =
        bug.map_or(&chinwag::protocol::rules::STANDARD, |bug| mutants::find(bug).unwrap().rules);
    let system = System::new(&model, rules, DriverMutation::None);
    let rules = system.rules();
    let options = Options { liveness: true, ..Options::default() };
    search(&Arc::new(Tables::new(Arc::new(system), rules)), &options, &mut |_| {})
}

fn violated(report: &Report) -> Vec<&'static str> {
    report.violations().map(|found| found.property.name).collect()
}

#[test]
fn lawful_service_is_verified_in_little_memory() {
    let report = searched(five_requests::<false>(), None);
    assert_eq!((report.end, violated(&report)), (End::Exhaustive, vec![]));
    assert!(report.unique > 10_000 && report.visited_bytes < 40 * report.unique, "{report:?}");
}

#[test]
fn operations_that_do_not_commute_are_found() {
    let report = searched(five_requests::<true>(), None);
    assert!(violated(&report).contains(&"replicas with equal updates give equal answers"));
}

#[test]
fn service_property_is_judged_at_every_replica() {
    let model = || {
        five_requests::<false>().always("each item has a text", |todo: &Todo<false>| {
            todo.0.values().all(|(text, _)| !text.is_empty())
        })
    };
    // The second client marks the item without having seen it.
    let report = searched(model(), None);
    assert!(violated(&report).contains(&chinwag_models::properties::SERVICE_INVARIANTS));
    let told =
        |clients: [Vec<Request<Todo<false>>>; 1]| Model { clients: clients.into(), ..model() };
    let add = Request::Update(Op::Add("milk".into()));
    let check = || Request::Update(Op::Check(RequestId::in_model(0, 0), true));
    let alone = || told([vec![add.clone(), check(), check()]]);
    assert!(violated(&searched(alone(), None)).is_empty());
    let report = searched(alone(), Some("ignores missing dependencies"));
    assert!(!violated(&report).is_empty(), "a replica applies the mark before its item");
}

#[test]
fn a_counterexample_of_a_users_model_is_a_scenario() {
    let described = Model { name: "a scenario of todo".into(), ..five_requests::<false>() };
    let model = user::model(described).unwrap();
    let bug = mutants::find("answers too early").unwrap();
    let system = Arc::new(System::new(&model, bug.rules, DriverMutation::None));
    let rules = system.rules();
    let tables = Tables::new(Arc::clone(&system), rules);
    let property = *system.properties().iter().find(|p| p.name == "read your writes").unwrap();
    let found = engine::shortest(&Arc::new(tables), Target::of(&property), &Options::default());

    let text = export(&system, &found.unwrap().unwrap(), Some(bug), Some(&property)).unwrap();

    assert!(text.contains("\nservice of a scenario of todo\n"), "{text}");
    let recording = Script::read(&text).unwrap().record(PROTOCOL, "repeated").unwrap();
    assert_eq!(recording.violated, ["read your writes"]);
}

#[test]
fn unsearchable_model_is_refused_with_a_reason() {
    let add = || Request::Update(Op::Add("milk".into()));
    let why = |model: Model<Todo<false>>| user::model(model).unwrap_err();
    assert!(why(model("none")).contains("use 1 to 8 clients"));
    assert!(why(model("reads").client([Request::Query(())])).contains("must send an update"));
    assert!(why(model("many").client(vec![add(); 33])).contains("use at most 32"));
    assert!(why(model("large").replicas(9).client([add()])).contains("use 1 to 5 replicas"));
}

/// A subscription that can be cancelled forever. When the cancellation is settled, it drops the timestamp,
/// and with `FORGETS` also the fact.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Member<const FORGETS: bool> {
    is_active: bool,
    is_cancelled: bool,
    cancelled_at: Option<Timestamp>,
}

impl<const FORGETS: bool> Service for Member<FORGETS> {
    /// Whether the update cancels.
    type Op = bool;
    type Query = ();
    type Answer = bool;

    fn apply(&mut self, update: AppliedUpdate<'_, bool>) {
        if *update.op {
            self.is_cancelled = true;
            self.cancelled_at = Some(update.ts.clone());
        }
        self.is_active = !self.is_cancelled;
    }

    fn settled(&mut self, everywhere: &Timestamp) {
        if self.cancelled_at.take_if(|ts| everywhere.covers(ts)).is_some() {
            self.is_cancelled = !FORGETS;
        }
    }

    fn answer(&self, (): &()) -> bool {
        self.is_active
    }
}

#[test]
fn tombstone_that_is_dropped_too_early_is_found() {
    fn found<const FORGETS: bool>() -> Vec<&'static str> {
        let cancels = model::<Member<FORGETS>>("late").client([Request::Update(true)]);
        violated(&searched(cancels.client([Request::Update(false), Request::Query(())]), None))
    }

    assert_eq!(found::<true>(), ["replicas with equal updates give equal answers"]);
    assert!(found::<false>().is_empty());
}
