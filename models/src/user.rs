//! Services that users write, for the models of this crate.
//!
//! The models work with one application type. A value of a user's service is in it as bytes, in the encoding
//! that replicas store and send, with sorted sets and maps. So two values are equal exactly if their
//! encodings are, and the checker can pack them like all other parts of a state.

pub use crate::user_service::{UserOp, UserValue};
use crate::{
    application::TAGS_MAX,
    model::{DEFAULTS, Model, NetworkModel, ServiceKind},
    node::UNLIMITED,
    user_service::{SUBJECTS, Subject},
};
use chinwag::{
    AppliedUpdate, Datum, Order, Service, Timestamp,
    encoding::{
        self,
        erased::{ErasedService, ServiceTable},
    },
    protocol::Request,
    testing::Samples,
    types::Property,
};
use std::{
    collections::HashMap,
    sync::{Mutex, PoisonError, RwLock},
};

/// Maximum number of models that are made from the samples.
const GENERATED_MODELS_MAX: usize = 8;

struct Described<S: Service> {
    /// The operations of the clients, and then those that the service has decided.
    operations: RwLock<Vec<S::Op>>,
    places: &'static [UserOp],
    queries: Vec<S::Query>,
    /// The first text of each answer by its encoding, because equal maps can print in different orders.
    texts: Mutex<HashMap<Vec<u8>, String>>,
    model: chinwag::testing::Model<S>,
}

impl<S: Service> Described<S> {
    fn changed(&self, value: &[u8], change: impl FnOnce(&mut S)) -> Vec<u8> {
        let mut value = self.read(value);
        change(&mut value);
        encode(&value)
    }

    fn operation(&self, place: u16) -> S::Op {
        let all = self.operations.read().unwrap_or_else(PoisonError::into_inner);
        all[usize::from(place)].clone()
    }

    fn text_of(&self, answer: &S::Answer) -> String {
        let text = format!("{answer:?}");
        let Some(bytes) =
            text.contains('{').then(|| encoding::encode_sorted::<S, _>(answer).ok()).flatten()
        else {
            return text;
        };
        self.texts
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(bytes)
            .or_insert(text)
            .clone()
    }

    fn read(&self, value: &[u8]) -> S {
        encoding::decode::<S, S>(value).expect("a stored value can be read back")
    }
}

fn encode<S: Service>(value: &S) -> Vec<u8> {
    let mut bytes = encoding::encode_sorted::<S, S>(value).expect("a value can be stored");
    bytes.shrink_to_fit();
    bytes
}

/// Calls `function` with the update as the user's service gets it.
fn with<Op>(op: &Op, update: AppliedUpdate<'_, ()>, function: impl FnOnce(AppliedUpdate<'_, Op>)) {
    let prev = &shortest(update.prev);
    let ts = &shortest(update.ts);
    function(AppliedUpdate { prev, ts, ..update.with_op(op) });
}

/// Returns an equal timestamp without zeros at its end. Values are compared as bytes and answers as text, so
/// a stored timestamp must look the same whether it was stored before or after a replacement.
fn shortest(ts: &Timestamp) -> Timestamp {
    let positive = ts.counts().enumerate().filter(|(_, count)| *count > 0);
    ts.widened(positive.last().map_or(1, |(place, _)| place + 1))
}

impl<S: Service> Subject for Described<S> {
    fn name(&self) -> &str {
        &self.model.name
    }

    fn places(&self) -> &'static [UserOp] {
        self.places
    }

    fn start(&self) -> Vec<u8> {
        encode(&S::default())
    }

    fn apply(&self, value: &[u8], place: u16, update: AppliedUpdate<'_, ()>) -> Vec<u8> {
        let op = self.operation(place);
        self.changed(value, |value| with(&op, update, |update| value.apply(update)))
    }

    fn merge_duplicate(&self, value: &[u8], place: u16, update: AppliedUpdate<'_, ()>) -> Vec<u8> {
        let op = self.operation(place);
        self.changed(value, |value| with(&op, update, |update| value.merge_duplicate(update)))
    }

    fn settled(&self, value: &[u8], everywhere: &Timestamp) -> Vec<u8> {
        self.changed(value, |value| value.settled(&shortest(everywhere)))
    }

    fn show(&self, value: &[u8]) -> String {
        let value = self.read(value);
        let answers = self.queries.iter().map(|query| self.text_of(&value.answer(query)));
        answers.collect::<Vec<_>>().join("; ")
    }

    fn violated(&self, value: &[u8]) -> Option<&str> {
        let value = self.read(value);
        let violated = self.model.properties.iter().find(|(_, property)| match property {
            Property::Always(holds) => !holds(&value),
            // The default search judges these.
            Property::Sometimes(_) | Property::Finally(_) => false,
        });
        violated.map(|(name, _)| name.as_str())
    }

    fn order(&self, place: u16) -> Order {
        S::order(&self.operation(place))
    }

    fn decide(&self, value: &[u8], so_far: &[u16], place: u16) -> u16 {
        let so_far: Vec<_> = so_far.iter().map(|place| self.operation(*place)).collect();
        let decided = self.read(value).decide(&so_far, &self.operation(place));
        let mut all = self.operations.write().unwrap_or_else(PoisonError::into_inner);
        let known = all.iter().position(|op| *op == decided);
        let place = known.unwrap_or(all.len());
        if known.is_none() {
            all.push(decided);
        }
        place.try_into().expect("a model has few operations, and few values to decide them by")
    }

    fn op(&self, place: u16) -> String {
        format!("{:?}", self.operation(place))
    }
}

/// Makes the operations of a model known. Returns them in the order of the clients and their requests.
///
/// # Errors
///
/// A message for the author of the service: there are too many updates, or a type cannot be stored.
pub(crate) fn register<S: Service>(
    model: chinwag::testing::Model<S>,
) -> Result<&'static [UserOp], String> {
    let name = model.name.clone();
    let operations: Vec<_> = model.all_operations().cloned().collect();
    if operations.len() > TAGS_MAX {
        return Err(format!(
            "model {name:?} has {} updates; use at most {TAGS_MAX}, because each one multiplies the states",
            operations.len()
        ));
    }
    if S::fence().is_none()
        && let Some(op) = operations.iter().find(|op| S::order(op) == Order::Immediate)
    {
        return Err(format!(
            "{op:?} is immediate, so the service must implement `Service::fence`. Without it, one \
             unreachable replica would block all updates"
        ));
    }
    let queries = model.all_queries();
    operations.iter().try_for_each(|op| comes_back::<S>("operation", op))?;
    for op in &operations {
        chinwag::types::validate::<S>(op)
            .map_err(|why| format!("no client can send {op:?}: {why}"))?;
    }
    queries.iter().try_for_each(|query| comes_back::<S>("query", query))?;
    comes_back::<S>("value", &S::default())?;
    let mut all = SUBJECTS.write().unwrap_or_else(PoisonError::into_inner);
    let number = u16::try_from(all.len()).map_err(|_| "there are too many models".to_owned())?;
    let places = (0..operations.len() as u16).map(|place| UserOp { model: number, place });
    let operations = RwLock::new(operations);
    let places: &[UserOp] = places.collect::<Vec<_>>().leak();
    all.push(Box::leak(Box::new(Described {
        operations,
        places,
        queries,
        texts: Mutex::default(),
        model,
    })));
    Ok(places)
}

/// Fails if a value changes when it is stored and read again.
fn comes_back<S: Service>(what: &str, value: &impl Datum) -> Result<(), String> {
    let stored = encoding::encode_checked::<S, _>(value).map(drop);
    stored.map_err(|why| format!("the {what} {value:?} cannot be stored and read again: {why}"))
}

/// Returns the models of a program's service: those of its samples, or else one for each two neighbours among
/// the operations on the initial value.
///
/// # Errors
///
/// A message for the author of the service.
pub fn models_of(services: &[&'static ServiceTable]) -> Result<Vec<Model>, String> {
    let Some(mut samples) = samples_of(services) else { return Ok(Vec::new()) };
    if samples.models.is_empty() {
        let firsts = first_requests(&samples, 0).into_iter();
        let seconds = first_requests(&samples, 1).into_iter().cycle().skip(1);
        for (number, (first, second)) in (1..=GENERATED_MODELS_MAX).zip(firsts.zip(seconds)) {
            let query = || samples.queries.first().cloned().map(Request::Query);
            let pair = chinwag::testing::model(format!("samples-{number}"))
                .client([first].into_iter().chain(query()))
                .client([second].into_iter().chain(query()));
            samples.models.push(pair);
        }
    }
    samples.models.iter().map(|own| model(samples.complete(own.clone()))).collect()
}

/// Returns the lists of operations for the simulator: those of each model, and those on the initial value.
///
/// Operations on later values are left out, because they can name updates that a simulated run does not have.
///
/// # Errors
///
/// A message for the author of the service.
pub fn simulated_operations(
    services: &[&'static ServiceTable],
) -> Result<Vec<ServiceKind>, String> {
    let Some(mut samples) = samples_of(services) else { return Ok(Vec::new()) };
    let requests = first_requests(&samples, 0);
    if !requests.is_empty() {
        samples
            .models
            .push(chinwag::testing::model("samples").client(requests.into_iter().take(TAGS_MAX)));
    }
    samples.models.iter().map(|own| Ok(model(samples.complete(own.clone()))?.service)).collect()
}

/// Returns the samples of a program's service, and installs the service for all threads. Only the program
/// `chinwag` has several services, and these have no samples.
fn samples_of(services: &[&'static ServiceTable]) -> Option<Samples<ErasedService>> {
    let [service] = services else { return None };
    service.install();
    Some(ErasedService::samples())
}

/// Returns the updates of a client that sees the initial value.
fn first_requests<S: Service>(samples: &Samples<S>, client: u64) -> Vec<Request<S>> {
    let operations = samples.operations.iter().flat_map(|list| list(&S::default(), client));
    operations.map(Request::Update).collect()
}

/// Returns the error message for a command that needs samples, if these services have none.
pub fn no_models(services: &[&'static ServiceTable]) -> String {
    let names: Vec<_> = services.iter().map(|service| service.name()).collect();
    format!(
        "the service {} has no samples. List a few operations and queries in `Service::samples`",
        names.join(", ")
    )
}

/// Returns a user's model as one of this crate.
///
/// # Errors
///
/// A message for the author of the service.
pub fn model<S: Service>(described: chinwag::testing::Model<S>) -> Result<Model, String> {
    let chinwag::testing::Model { name, replicas, crashes, losses, .. } = &described;
    if let Some(problem) = described.problem() {
        return Err(problem);
    }
    let replicas = replicas.unwrap_or(DEFAULTS.replicas);
    let crashes = *crashes;
    let losses = *losses;
    let name: &'static str = name.clone().leak();
    let letter = |request: &Request<S>| match request {
        Request::Update(_) => 'u',
        Request::Independent(_) => 'i',
        Request::Query(_) => 'q',
        Request::Tell { .. } => unreachable!("a model with a message has a problem"),
    };
    let script =
        |requests: &Vec<Request<S>>| &*requests.iter().map(letter).collect::<String>().leak();
    let scripts: Vec<&'static str> = described.clients.iter().map(script).collect();
    let service = ServiceKind::User(register(described)?);
    // Each crash of a leader starts a new view, so the search ends only if crashes are limited.
    let (each, views) = if service.has_order() && crashes { (1, 2) } else { (UNLIMITED, 1) };
    let model = Model {
        name,
        purpose: "a model of this service",
        replicas,
        scripts: scripts.leak(),
        crashes: if crashes { vec![each; replicas.into()].leak() } else { &[] },
        network: if losses { NetworkModel::Lossy } else { NetworkModel::Reorders },
        retries: losses.into(),
        service,
        views,
        // The steps of the protocol are checked by the models of this crate.
        step_properties: false,
        final_invariants: false,
        ..DEFAULTS
    };
    Ok(Model { eager: model.may_be_eager(), ..model })
}
