//! Explains violations of the properties of changes of the members, trimming and periods.

use chinwag_catalogue::{
    properties::{absences, changes},
    view::View,
};

pub(super) fn groups(view: &View<'_>) -> Vec<String> {
    let each = view.every_replica().flat_map(|(id, m)| {
        changes::groups(m).map(move |group| format!("{id:?} has entered {group}."))
    });
    each.collect()
}

pub(super) fn lost_records(view: &View<'_>) -> Vec<String> {
    let each = view.every_replica().flat_map(|(id, m)| {
        changes::missing_records(view, m).map(move |record| {
            format!(
                "{id:?} had {:?} and was not lost, but a running replica lacks this record.",
                record.key()
            )
        })
    });
    each.collect()
}

pub(super) fn unfinished(view: &View<'_>) -> Vec<String> {
    let each = view
        .replicas
        .iter()
        .filter_map(|(id, m)| Some(format!("{id:?} {}.", changes::unfinished(view, m)?)));
    each.collect()
}

pub(super) fn impossible_copies(view: &View<'_>) -> Vec<String> {
    let stuck =
        view.replica_pairs().filter(|((_, a), (_, b))| absences::lack_each_others_records(a, b));
    let each = stuck.map(|((i, a), (j, b))| {
        let gone = a.state.replica.discarded();
        format!(
            "{i:?} has discarded {gone:?}, and {j:?} has only {:?}.",
            b.state.replica.replica_ts()
        )
    });
    let wrong = view
        .replicas
        .iter()
        .filter(|(_, m)| m.violations & chinwag_catalogue::node::violation::COPY != 0);
    each.chain(wrong.map(|(id, _)| format!("{id:?} did not trim or install a copy as it should.")))
        .collect()
}

pub(super) fn old_periods(view: &View<'_>) -> Vec<String> {
    let each = view.replicas.iter().flat_map(|(id, m)| {
        let newest = m.state.replica.period();
        absences::old_periods(m).map(move |old| {
            format!("{id:?} is in period {newest}, and keeps identifiers of period {old}.")
        })
    });
    each.collect()
}
