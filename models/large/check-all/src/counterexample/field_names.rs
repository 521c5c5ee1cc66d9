//! Readable names for the JSON fields in which `describe.rs` shows a node's state.

use chinwag_diagrams::Change;

/// Readable names for the fields whose own names are unclear.
const FIELDS: &[(&str, &str)] = &[
    ("value_ts", "value timestamp"),
    ("replica_ts", "replica timestamp"),
    ("discarded", "discarded up to"),
    ("waiting_queries", "blocked queries"),
    ("stands", "status"),
    ("owes_gossip_to", "must acknowledge to"),
    ("crashes_left", "crashes left"),
    ("forgotten", "removed identifiers"),
    ("broken_promises", "violated"),
    ("ts", "has seen"),
    ("executed", "executed operation table"),
    ("value", "applied"),
    ("in_flight", "unanswered"),
    ("outbox", "next requests"),
    ("last_answer", "last answer"),
    ("was_told_of", "heard of"),
    ("retries_left", "retries left"),
];

/// Fields that are omitted, because they only repeat the description of the step.
const HIDDEN_FIELDS: &[&str] = &["script_line"];

/// Replaces the names of fields with readable ones. A changed list element counts as one removed and one
/// added element.
pub(crate) fn with_readable_names(changes: Vec<Change>) -> Vec<Change> {
    let mut renamed = Vec::new();
    for change in changes {
        if HIDDEN_FIELDS.contains(&change.path.as_str()) {
            continue;
        }

        let (path, replaces_element) = match change.path.split_once('[') {
            Some((list, _)) => (list.to_owned(), change.before.is_some() && change.after.is_some()),
            None => (change.path.clone(), false),
        };
        let change = Change { name: readable_name(&path), path, ..change };
        if replaces_element {
            renamed.push(Change { after: None, ..change.clone() });
            renamed.push(Change { before: None, ..change });
        } else {
            renamed.push(change);
        }
    }
    renamed
}

fn readable_name(path: &str) -> Option<String> {
    if let Some(peer) = path.strip_prefix("table.") {
        return Some(format!("known about {peer}"));
    }
    let known = FIELDS.iter().find(|(field, _)| *field == path);
    known.map(|(_, name)| (*name).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_fields_have_readable_names() {
        let change = |path: &str, before: Option<&str>, after: Option<&str>| Change {
            path: path.into(),
            name: None,
            before: before.map(str::to_owned),
            after: after.map(str::to_owned),
        };

        let changes = with_readable_names(vec![
            change("in_flight[0]", Some("update a #0"), Some("query #1")),
            change("table.rm0", Some("[0,0]"), Some("[1,0]")),
            change("script_line", Some("0"), Some("1")),
            change("log", None, Some("rm0:1")),
        ]);

        let summary = |c: &Change| (c.name.clone(), c.before.is_some(), c.after.is_some());
        let word = |word: &str| Some(word.to_owned());
        assert_eq!(
            changes.iter().map(summary).collect::<Vec<_>>(),
            [
                (word("unanswered"), true, false),
                (word("unanswered"), false, true),
                (word("known about rm0"), true, true),
                (None, false, true),
            ]
        );
        assert_eq!(changes[0].path, "in_flight");
    }
}
