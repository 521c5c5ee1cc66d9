//! Describes how to test a service: sample operations and queries, properties, and hand-written models.
//!
//! From the samples, the command `check` generates *scripts*: short scenarios of a few updates, which it
//! explores exhaustively. It also runs longer *random histories*. This file only holds the description, and
//! the crate `chinwag-service` runs the checks.

use crate::{
    causal::{ClientId, RequestId, Serial},
    service::{Request, Service},
};
use derive_where::derive_where;
use std::{fmt, sync::Arc, time::Duration};

type Operations<S> = Arc<dyn Fn(&S, u64) -> Vec<<S as Service>::Op> + Send + Sync>;
type Computation<S> = Arc<dyn Fn(&S) -> Option<<S as Service>::Op> + Send + Sync>;
type Reference<Op, Query, Answer> = Arc<dyn Fn(&[Completed<Op>], &Query) -> Answer + Send + Sync>;
type ValueTest<S> = Arc<dyn Fn(&S) -> bool + Send + Sync>;
type EndTest<S> = Arc<dyn Fn(&S, &[Completed<<S as Service>::Op>]) -> bool + Send + Sync>;

/// A few operations and queries of a service, from which `check` generates its runs.
///
/// Few operations on one or two keys find most mistakes, because only operations on the same data conflict.
///
/// ```
/// # mod chinwag {
/// #     pub use chinwag_proto::{causal::*, service::*, storage::*, *};
/// #     pub use chinwag_service::*;
/// #     pub mod services { pub use chinwag_service::{demos::*, store::*}; }
/// #     pub mod testing { pub use chinwag_proto::service::*; }
/// # }
/// use chinwag::{services::{OrSet, OrSetOp}, testing::Samples};
///
/// let samples = Samples::<OrSet>::new()
///     .operations(|_| vec![OrSetOp::Add("tea".into()), OrSetOp::Remove("tea".into())])
///     .queries([()]);
/// ```
#[derive_where(Clone, Default)]
pub struct Samples<S: Service> {
    /// Lists the operations that a client can send, given the value that it sees and the client's number.
    #[doc(hidden)]
    pub operations: Option<Operations<S>>,
    /// Whether the operations depend on the number of the client.
    #[doc(hidden)]
    pub needs_client: bool,
    /// The queries by which values are compared.
    #[doc(hidden)]
    pub queries: Vec<S::Query>,
    /// The properties of all scripts and models, with their names.
    #[doc(hidden)]
    pub properties: Vec<(String, Property<S>)>,
    /// The scripts that the user has written.
    #[doc(hidden)]
    pub models: Vec<Model<S>>,
    /// The extent of the search.
    #[doc(hidden)]
    pub settings: SearchSettings,
}

/// The parts of [`Samples`] that do not depend on the service's types.
#[derive(Clone, Debug, Default)]
pub struct SearchSettings {
    /// The maximum number of updates in a generated script. With `None`, it is chosen according to how many
    /// scripts there would be.
    pub updates: Option<usize>,
    /// The number of longer, random histories.
    pub random_histories: Option<u64>,
    /// The seed of the random histories.
    pub seed: u64,
    /// The time limits of the service: see [`Samples::durations`].
    pub durations: Vec<Duration>,
    /// The names of the operation and query variants that the check need not exercise.
    pub excluded: Vec<String>,
    /// Whether any variant may go unexercised, because the user tests a part of the service.
    pub is_partial: bool,
}

/// A statement about the values of a service.
#[derive_where(Clone)]
pub enum Property<S: Service> {
    /// Must hold for every reachable value.
    Always(ValueTest<S>),
    /// Must hold for at least one reachable value.
    Sometimes(ValueTest<S>),
    /// Must hold at the end of each run, when all updates are applied.
    Finally(EndTest<S>),
    /// In a run without concurrent updates, the service must give the same answers as this function.
    Reference(Reference<S::Op, S::Query, S::Answer>),
}

/// A finished update with its outcome, as a `finally` property receives it.
#[derive(Clone, Debug, PartialEq)]
pub struct Completed<Op> {
    /// The identifier of the update.
    pub id: RequestId,
    /// The operation that the client has sent.
    pub op: Op,
    /// The operation that the replicas have applied, or the reason why the service has declined the update.
    pub outcome: Result<Op, String>,
    /// The [time](crate::service::AppliedUpdate::time_ms) of the update.
    pub time_ms: u64,
    /// All updates that this one depends on, directly or through others.
    pub seen: Vec<RequestId>,
}

impl<Op> Completed<Op> {
    /// Returns whether this update depends on another one. Two updates are concurrent if neither has seen the
    /// other.
    pub fn has_seen(&self, other: &Self) -> bool {
        self.seen.contains(&other.id)
    }
}

/// A step of a client in a [`Model`].
#[derive_where(Clone)]
pub enum ModelStep<S: Service> {
    /// A request that is the same in every run.
    Fixed(Request<S>),
    /// The client reads the value, and computes an update from it.
    Computed(Computation<S>),
}

/// A hand-written scenario that lists the requests of each client. It can be longer than the generated
/// scripts.
///
/// A client waits for the reply to each of its requests before the next one, and can use any replica for
/// each. A query makes its later updates depend on the updates in the answer.
///
/// ```
/// # mod chinwag {
/// #     pub use chinwag_proto::{causal::*, service::*, storage::*, *};
/// #     pub use chinwag_service::*;
/// #     pub mod services { pub use chinwag_service::{demos::*, store::*}; }
/// #     pub mod testing { pub use chinwag_proto::service::*; }
/// # }
/// use chinwag::{services::{OrSet, OrSetOp}, testing::{Model, Request}};
///
/// let add = || Request::Update(OrSetOp::Add("milk".into()));
/// let remove = || Request::Update(OrSetOp::Remove("milk".into()));
/// let model: Model<OrSet> = chinwag::testing::model("two editors")
///     .client([add(), Request::Query(())])
///     .client([Request::Query(()), remove()]);
/// ```
#[derive_where(Clone)]
pub struct Model<S: Service> {
    /// The name on the command line and in reports.
    pub name: String,
    /// The number of replicas, if the user has set it.
    #[doc(hidden)]
    pub replicas: Option<u16>,
    /// The requests of each client, in order.
    #[doc(hidden)]
    pub clients: Vec<Vec<ModelStep<S>>>,
    /// Further queries by which values are compared.
    #[doc(hidden)]
    pub queries: Vec<S::Query>,
    /// The properties, with their names.
    #[doc(hidden)]
    pub properties: Vec<(String, Property<S>)>,
}

/// Begins the description of a [`Model`].
pub fn model<S: Service>(name: impl Into<String>) -> Model<S> {
    Model {
        name: name.into(),
        replicas: None,
        clients: Vec::new(),
        queries: Vec::new(),
        properties: Vec::new(),
    }
}

macro_rules! property_methods {
    () => {
        /// Adds a property that the value of every replica must have at every moment, such as "the stock is
        /// never negative".
        pub fn always(
            mut self,
            name: impl Into<String>,
            holds: impl Fn(&S) -> bool + Send + Sync + 'static,
        ) -> Self {
            self.properties.push((name.into(), Property::Always(Arc::new(holds))));
            self
        }

        /// Adds a property that at least one value must have, such as "the last seat is sold". It shows that
        /// the search reaches the situations that the other properties are about.
        pub fn sometimes(
            mut self,
            name: impl Into<String>,
            holds: impl Fn(&S) -> bool + Send + Sync + 'static,
        ) -> Self {
            self.properties.push((name.into(), Property::Sometimes(Arc::new(holds))));
            self
        }

        /// Adds a property of the end of every run, such as "each buyer has a unique seat". It gets the final
        /// value, and each update with its outcome and with the updates that it had seen.
        pub fn finally(
            mut self,
            name: impl Into<String>,
            holds: impl Fn(&S, &[Completed<S::Op>]) -> bool + Send + Sync + 'static,
        ) -> Self {
            self.properties.push((name.into(), Property::Finally(Arc::new(holds))));
            self
        }

        /// Compares the service with a plain sequential type `R`, such as a `BTreeSet` for a replicated set.
        ///
        /// In each run without concurrency, `apply` gets the updates in their order, except for the declined
        /// ones. `answer` must then give the answers of the service.
        pub fn reference<R: Default>(
            mut self,
            apply: impl Fn(&mut R, &Completed<S::Op>) + Send + Sync + 'static,
            answer: impl Fn(&R, &S::Query) -> S::Answer + Send + Sync + 'static,
        ) -> Self {
            let expected = move |updates: &[Completed<S::Op>], query: &S::Query| {
                let mut reference = R::default();
                for update in updates.iter().filter(|update| update.outcome.is_ok()) {
                    apply(&mut reference, update);
                }
                answer(&reference, query)
            };

            self.properties.push(("the reference".into(), Property::Reference(Arc::new(expected))));
            self
        }
    };
}

impl<S: Service> Samples<S> {
    /// Returns a description without operations and queries.
    pub fn new() -> Self {
        Self::default()
    }

    /// Lists the operations that a client can send when it sees this value. All of them are tried.
    pub fn operations(mut self, list: impl Fn(&S) -> Vec<S::Op> + Send + Sync + 'static) -> Self {
        self.operations = Some(Arc::new(move |value, _| list(value)));
        self.needs_client = false;
        self
    }

    /// Like [`Samples::operations`], but `list` also gets the client's number. Use it for operations that
    /// name the client that sends them.
    ///
    /// The numbers are below 200. A client can make several updates, and then sees its earlier ones.
    pub fn operations_of(
        mut self,
        list: impl Fn(&S, u64) -> Vec<S::Op> + Send + Sync + 'static,
    ) -> Self {
        self.operations = Some(Arc::new(list));
        self.needs_client = true;
        self
    }

    /// Adds queries by which values are compared. Their answers should show all data that clients can see.
    pub fn queries(mut self, queries: impl IntoIterator<Item = S::Query>) -> Self {
        self.queries.extend(queries);
        self
    }

    property_methods!();

    /// Adds a model. The queries and the properties of the samples apply to it too.
    pub fn model(mut self, model: Model<S>) -> Self {
        self.models.push(model);
        self
    }

    /// Searches all scripts with up to this number of updates, however long that takes. A retry counts
    /// as an update. The default is 3, or more if there are few operations.
    pub fn updates(mut self, updates: usize) -> Self {
        self.settings.updates = Some(updates);
        self
    }

    /// Sets the number of random histories, which are longer than the scripts. The default is 1,000.
    pub fn random_histories(mut self, histories: u64) -> Self {
        self.settings.random_histories = Some(histories);
        self
    }

    /// Selects other random histories. The default is 0, and equal seeds give equal histories.
    pub fn seed(mut self, seed: u64) -> Self {
        self.settings.seed = seed;
        self
    }

    /// Declares the time limits of the service, such as the lifetime of a tombstone. The search then also
    /// tries pauses of these lengths between updates, and pauses that are a millisecond longer or shorter.
    /// You need not declare a limit whose effect is visible after two updates, because the search detects it.
    pub fn durations(mut self, durations: impl IntoIterator<Item = Duration>) -> Self {
        self.settings.durations.extend(durations);
        self
    }

    /// Exempts variants of operations and queries, such as `"Debug"`, from the coverage requirement. The
    /// check fails if any other variant is never exercised.
    pub fn excluding<'a>(mut self, variants: impl IntoIterator<Item = &'a str>) -> Self {
        self.settings.excluded.extend(variants.into_iter().map(str::to_owned));
        self
    }

    /// Turns the coverage requirement off, for a test of one part of a service. The result still lists the
    /// variants that were never exercised.
    pub fn excluding_others(mut self) -> Self {
        self.settings.is_partial = true;
        self
    }

    /// Returns a model that also has the queries and the properties of these samples.
    #[doc(hidden)]
    pub fn complete(&self, mut model: Model<S>) -> Model<S> {
        model.queries.extend(self.queries.iter().cloned());
        model.properties.extend(self.properties.iter().cloned());
        model
    }
}

impl<S: Service> Model<S> {
    /// Adds a client with these requests.
    pub fn client(mut self, requests: impl IntoIterator<Item = Request<S>>) -> Self {
        self.clients.push(requests.into_iter().map(ModelStep::Fixed).collect());
        self
    }

    /// Adds a request to the last client: it reads the value, and sends the operation that `compute` makes of
    /// it. With `None`, the client waits for another value.
    ///
    /// # Panics
    ///
    /// If the model has no client yet. `.client([])` adds one without requests.
    pub fn then_update(
        mut self,
        compute: impl Fn(&S) -> Option<S::Op> + Send + Sync + 'static,
    ) -> Self {
        let steps = self.clients.last_mut().expect("call `client` before `then_update`");
        steps.push(ModelStep::Computed(Arc::new(compute)));
        self
    }

    /// Sets the number of replicas. The default is 3.
    pub fn replicas(mut self, replicas: u16) -> Self {
        self.replicas = Some(replicas);
        self
    }

    property_methods!();

    /// Returns the queries by which values are compared, each one once.
    #[doc(hidden)]
    pub fn all_queries(&self) -> Vec<S::Query> {
        let asked = self.fixed_requests().filter_map(|request| match request {
            Request::Query(query) => Some(query),
            Request::Update(_) | Request::Independent(_) | Request::Tell { .. } => None,
        });

        let mut queries = Vec::new();
        for query in asked.chain(&self.queries) {
            if !queries.contains(query) {
                queries.push(query.clone());
            }
        }
        queries
    }

    fn fixed_requests(&self) -> impl Iterator<Item = &Request<S>> {
        self.clients.iter().flatten().filter_map(|step| match step {
            ModelStep::Fixed(request) => Some(request),
            ModelStep::Computed(_) => None,
        })
    }

    /// Returns the reason why this model cannot be checked, or `None` if it is valid.
    #[doc(hidden)]
    pub fn problem(&self) -> Option<String> {
        let is_message = |request: &Request<S>| matches!(request, Request::Tell { .. });
        let is_query = |step: &ModelStep<S>| matches!(step, ModelStep::Fixed(Request::Query(_)));

        let problem = if !(1..=REPLICAS_MAX).contains(&self.replicas.unwrap_or(1)) {
            format!("use 1 to {REPLICAS_MAX} replicas")
        } else if !(1..=CLIENTS_MAX).contains(&self.clients.len()) {
            format!("use 1 to {CLIENTS_MAX} clients")
        } else if self.fixed_requests().any(is_message) {
            "clients can send updates and queries, and no messages to each other".into()
        } else if self.clients.iter().flatten().all(is_query) {
            "at least one client must send an update".into()
        } else if self.all_queries().is_empty() {
            "it has no query, so no values can be compared. Add one to a client or to the samples"
                .into()
        } else {
            return None;
        };

        Some(format!("model {:?}: {problem}", self.name))
    }
}

/// Maximum number of replicas in a model.
const REPLICAS_MAX: u16 = 5;

/// Maximum number of clients in a model.
const CLIENTS_MAX: usize = 8;

impl<S: Service> fmt::Debug for Samples<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { queries, models, .. } = self;
        write!(f, "queries {queries:?}, models {models:?}")
    }
}

impl<S: Service> fmt::Debug for Model<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} with {} clients", self.name, self.clients.len())
    }
}

impl RequestId {
    /// Returns the identifier of a request in a [`Model`]: `client` and `request` count from 0.
    ///
    /// A client counts updates and queries together. For example, if the first client adds an item and then
    /// reads, the item has the identifier `RequestId::in_model(0, 0)`.
    pub fn in_model(client: u64, request: u64) -> Self {
        let serial = Serial { incarnation: 0, number: request };
        Self { client: ClientId(client), serial }
    }
}
