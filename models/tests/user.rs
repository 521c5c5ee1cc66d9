//! Models of services that users write.

use chinwag::{
    AppliedUpdate, Order, RequestId, Service, Timestamp,
    protocol::Request,
    services::Stamps,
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
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex},
};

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
    let told = |clients: [Vec<Request<Todo<false>>>; 1]| Model {
        clients: clients.into(),
        queries: vec![()],
        ..model()
    };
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
    assert!(
        why(model("many").client(vec![add(); 33]).client([Request::Query(())]))
            .contains("use at most 32")
    );
    assert!(why(model("blind").client([add()])).contains("has no query"));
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

/// Shows everything that the protocol has told it: for each update, its decision, the updates that it had
/// seen, and the number of its records. Letters from `f` on are forced, and from `m` on immediate.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Witness(HashMap<RequestId, Witnessed>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Witnessed {
    text: String,
    stamps: Stamps,
    records: u8,
    seen: BTreeSet<String>,
}

impl Service for Witness {
    type Op = String;
    type Query = ();
    type Answer = BTreeSet<(String, BTreeSet<String>)>;

    fn apply(&mut self, update: AppliedUpdate<'_, String>) {
        if Self::fence().as_ref() == Some(update.op) {
            return;
        }
        let is_immediate = Self::order(update.op) == Order::Immediate;
        let seen =
            self.0.values().filter(|other| is_immediate || other.stamps.seen_by(update.prev));
        let seen = seen.map(|other| other.text.clone()).collect();
        let stamps = Stamps::of(update.ts);
        self.0.insert(update.id, Witnessed { text: update.op.clone(), stamps, records: 1, seen });
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, String>) {
        let known = self.0.get_mut(&update.id).unwrap();
        known.stamps.add(update.ts);
        known.records += 1;
    }

    fn order(op: &String) -> Order {
        match op.chars().next() {
            Some('f'..'m') => Order::Forced,
            Some('m'..) => Order::Immediate,
            _ => Order::Causal,
        }
    }

    fn decide(&self, so_far: &[String], op: &String) -> String {
        format!("{op} after {}", self.0.len() + so_far.len())
    }

    fn fence() -> Option<String> {
        Some("fence".into())
    }

    fn answer(&self, (): &()) -> Self::Answer {
        self.0.values().map(|own| (own.text.clone(), own.seen.clone())).collect()
    }
}

/// Returns the answers that each search reaches, each with the update that has two records. In a script, `q`
/// is a query, and each other letter an update.
fn answers_of_both_searches(scripts: &[&str], has_repetition: bool) -> [BTreeSet<String>; 2] {
    let request = |letter| {
        if letter == 'q' { Request::Query(()) } else { Request::Update(String::from(letter)) }
    };
    [true, false].map(|is_protocol| {
        let reached = Arc::new(Mutex::new(BTreeSet::new()));
        let noted = Arc::clone(&reached);
        let mut described = model::<Witness>("both").replicas(2).always("is noted", move |value| {
            let repeated = value.0.values().filter(|own| own.records > 1);
            let repeated: Vec<_> = repeated.map(|own| &own.text).collect();
            if !value.0.is_empty() && repeated.len() <= has_repetition.into() {
                let answer = value.answer(&());
                noted.lock().unwrap().insert(format!("{answer:?}, repeated: {repeated:?}"));
            }
            true
        });
        described.queries.push(());
        for script in scripts {
            described = described.client(script.chars().map(request));
        }
        if is_protocol {
            let report =
                searched(if has_repetition { described.losses() } else { described }, None);
            assert_eq!((report.end, violated(&report)), (End::Exhaustive, vec![]));
        } else {
            described.check();
        }
        reached.lock().unwrap().clone()
    })
}

/// The value also has a `HashMap`, whose order must cause no violation.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn both_searches_reach_the_same_values() {
    let cases: [(&[&str], bool); 7] = [
        (&["ab", "c"], false),
        (&["a", "qb", "qc"], false),
        (&["a", "qb"], true),
        (&["ab"], true),
        (&["af", "b"], false),
        (&["f", "g"], false),
        (&["m", "a"], false),
    ];

    for (scripts, has_repetition) in cases {
        let [of_protocol, of_guarantees] = answers_of_both_searches(scripts, has_repetition);

        assert_eq!(of_protocol, of_guarantees, "{scripts:?}");
    }
}
