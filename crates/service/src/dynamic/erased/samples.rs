//! Type-erases the [`Samples`] of a service (its test operations, queries, properties and models), so that
//! the code which checks them is compiled only once.

use super::{ErasedAnswer, ErasedOp, ErasedQuery, ErasedService};
use chinwag_proto::service::{Completed, Model, ModelStep, Property, Request, Samples, Service};
use std::sync::Arc;

/// Converts the samples of a service into samples of [`ErasedService`].
pub fn erase_samples<S: Service>(samples: Samples<S>) -> Samples<ErasedService> {
    let Samples { operations, needs_client, queries, properties, models, settings } = samples;

    let mut erased = Samples::new();
    if let Some(list) = operations {
        erased = erased.operations_of(move |value: &ErasedService, client| {
            list(value.get::<S>(), client).into_iter().map(ErasedOp::new::<S>).collect()
        });
    }

    Samples {
        operations: erased.operations,
        needs_client,
        queries: queries.into_iter().map(ErasedQuery::new::<S>).collect(),
        properties: properties.into_iter().map(erase_property).collect(),
        models: models.into_iter().map(erase_model).collect(),
        settings,
    }
}

fn erase_model<S: Service>(model: Model<S>) -> Model<ErasedService> {
    let Model { name, replicas, clients, queries, properties } = model;

    let erase_request = |request| match request {
        Request::<S>::Update(op) => Request::Update(ErasedOp::new::<S>(op)),
        Request::Independent(op) => Request::Independent(ErasedOp::new::<S>(op)),
        Request::Query(query) => Request::Query(ErasedQuery::new::<S>(query)),
        Request::Tell { to, body } => Request::Tell { to, body },
    };
    let erase_step = |step| match step {
        ModelStep::Fixed(request) => ModelStep::Fixed(erase_request(request)),
        ModelStep::Computed(compute) => {
            ModelStep::Computed(Arc::new(move |value: &ErasedService| {
                compute(value.get::<S>()).map(ErasedOp::new::<S>)
            }))
        }
    };

    let clients =
        clients.into_iter().map(|steps| steps.into_iter().map(erase_step).collect()).collect();
    let queries = queries.into_iter().map(ErasedQuery::new::<S>).collect();
    let properties = properties.into_iter().map(erase_property).collect();
    Model { name, replicas, clients, queries, properties }
}

fn erase_property<S: Service>(
    (name, property): (String, Property<S>),
) -> (String, Property<ErasedService>) {
    let erased = match property {
        Property::Always(holds) => {
            Property::Always(Arc::new(move |value: &ErasedService| holds(value.get::<S>())))
        }
        Property::Sometimes(holds) => {
            Property::Sometimes(Arc::new(move |value: &ErasedService| holds(value.get::<S>())))
        }
        Property::Finally(holds) => Property::Finally(Arc::new(
            move |value: &ErasedService, completed: &[Completed<ErasedOp>]| {
                holds(value.get::<S>(), &typed::<S>(completed))
            },
        )),
        Property::Reference(answer) => Property::Reference(Arc::new(
            move |completed: &[Completed<ErasedOp>], query: &ErasedQuery| {
                ErasedAnswer::new::<S>(answer(&typed::<S>(completed), query.get::<S>()))
            },
        )),
    };

    (name, erased)
}

fn typed<S: Service>(completed: &[Completed<ErasedOp>]) -> Vec<Completed<S::Op>> {
    let typed = |Completed { id, op, outcome, time_ms, seen }: Completed<ErasedOp>| {
        let outcome = outcome.map(ErasedOp::into_typed::<S>);
        Completed { id, op: op.into_typed::<S>(), outcome, time_ms, seen }
    };
    completed.iter().cloned().map(typed).collect()
}
