//! Explains violations of the properties of changes of the members.

use crate::{properties::changes, view::View};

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
