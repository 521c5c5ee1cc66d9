//! Explains violations of the properties of the store.

use chinwag_catalogue::{
    properties::store::{store, tick_times},
    store::{LOCK, PAIR, PRESENCE, SETTING, texts},
    view::View,
};

/// Lists the keys of each replica with their texts.
pub fn keys(view: &View<'_>) -> Vec<String> {
    let lines = view.replicas.iter().filter_map(|(id, m)| {
        let store = store(m)?;
        let all = [PRESENCE, LOCK, SETTING, PAIR[0], PAIR[1]].map(|key| (key, texts(store, key)));
        let present = all.iter().filter(|(_, texts)| !texts.is_empty());
        let present: Vec<_> = present.map(|(key, texts)| format!("{key} = {texts:?}")).collect();
        (!present.is_empty()).then(|| format!("{id:?} has {}.", present.join(" and ")))
    });
    lines.collect()
}

/// Lists the times that the ticks of each replica report.
pub fn ticks(view: &View<'_>) -> Vec<String> {
    let replicas = view.replicas.iter();
    replicas.map(|(id, m)| format!("{id:?} has ticks at {:?} ms.", tick_times(m))).collect()
}
