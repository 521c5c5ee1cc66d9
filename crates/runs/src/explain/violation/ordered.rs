//! Explains violations of the properties of ordered updates.

use chinwag_catalogue::{
    application::{name, names},
    properties::ordered::{immediate, ordered, proposals, vote_without_dependencies},
    view::View,
};

/// Lists the total order of each replica.
pub fn positions(view: &View<'_>) -> Vec<String> {
    let lines = view.replicas.iter().filter_map(|(id, m)| {
        let all = ordered(m).map(|r| format!("{:?} at {:?}", r.update.op, r.ts));
        let all = all.collect::<Vec<_>>().join(", then ");
        (!all.is_empty()).then(|| format!("{id:?} has ordered {all}."))
    });
    lines.collect()
}

/// Lists the proposals that each replica has accepted or made.
pub fn ballots(view: &View<'_>) -> Vec<String> {
    let replicas = view.replicas.iter();
    replicas.flat_map(|(id, m)| proposals(m).map(move |p| format!("{id:?} has {p:?}."))).collect()
}

/// Lists the view of each replica.
pub fn views(view: &View<'_>) -> Vec<String> {
    let replicas = view.replicas.iter();
    replicas.map(|(id, m)| format!("{id:?} is in {:?}.", m.state.replica.votes().view)).collect()
}

/// Lists the votes for updates with missing dependencies.
pub fn votes(view: &View<'_>) -> Vec<String> {
    let lines = view.replicas.iter().filter_map(|(id, m)| {
        let update = &vote_without_dependencies(m)?.update;
        let replica_ts = m.state.replica.replica_ts();
        Some(format!(
            "{id:?} voted for {:?}, which depends on {:?}, but holds only {replica_ts:?}.",
            update.op, update.prev
        ))
    });
    lines.collect()
}

/// Lists the updates that each replica applied before each immediate one.
pub fn places(view: &View<'_>) -> Vec<String> {
    let lines = view.replicas.iter().flat_map(|(id, m)| {
        immediate(m).filter_map(move |tag| {
            let before = &m.order()[..m.order().iter().position(|other| *other == tag)?];
            Some(format!(
                "{id:?} applied {} before the immediate update {}.",
                names(before),
                name(tag)
            ))
        })
    });
    lines.collect()
}
