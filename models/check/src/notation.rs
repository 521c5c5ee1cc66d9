//! Explains the notation of a counterexample, in the terminal and in the explorer. The `Debug` output of the
//! protocol's types defines it.

/// One piece of notation.
struct Entry {
    /// A text that occurs only in runs which use this notation.
    marker: &'static str,
    example: &'static str,
    meaning: &'static str,
}

#[rustfmt::skip]
const ENTRIES: &[Entry] = &[
    Entry { marker: "", example: "rm1, fe0", meaning: "replica manager 1, and the front end of client 0" },
    Entry { marker: "", example: "[2,0]", meaning: "a timestamp: it stands for the updates whose own timestamps are at most [2,0]" },
    Entry { marker: ": update ", example: "update fe0#0 7 after [2,0]", meaning: "request 0 of fe0 has the operation 7, and depends on the updates in [2,0]" },
    Entry { marker: ": reply ", example: "reply fe0#0 at [3,0]", meaning: "that update is accepted, with the timestamp [3,0]" },
    Entry { marker: ": query ", example: "query fe0#1 () after [3,0]", meaning: "request 1 of fe0 reads, and must see the updates in [3,0]" },
    Entry { marker: ": answer ", example: "answer fe0#1 [7] at [3,0]", meaning: "its result, with the timestamp of the value" },
    Entry { marker: ": refused ", example: "refused fe0#0 ReadOnly", meaning: "the replica takes no updates, so the front end tries another" },
    Entry { marker: "#1.0", example: "fe0#1.0", meaning: "request 0 of fe0 after its first restart" },
    Entry { marker: "#180000000000", example: "fe0#1800000000000.0", meaning: "request 0 of fe0; with large-counts, its incarnation is a time, and counts begin at 4294967295" },
    Entry { marker: ": tell ", example: "tell \"\" at [3,0]", meaning: "a message between clients, with all that its sender has seen" },
    Entry { marker: " gossip [", example: "gossip [3,0] +1 [rm0:3]", meaning: "the sender has [3,0], and sends one record: the third of rm0" },
    Entry { marker: "a fragment", example: "a fragment of gossip", meaning: "one record of a message; each of them travels alone" },
    Entry { marker: "(more follows)", example: "[1,0] (more follows)", meaning: "not the last fragment, so it counts only up to its own record" },
    Entry { marker: "(asks)", example: "(asks)", meaning: "the sender asks for gossip in return, as an acknowledgement" },
    Entry { marker: ": pull ", example: "pull beyond [1,0]", meaning: "the sender has [1,0], and asks for all further records" },
    Entry { marker: ": value ", example: "value [7] at [3,0]", meaning: "the value and its timestamp; `check` lists the applied updates in their order" },
    Entry { marker: ": value ", example: "log [rm0:3] at [3,0]", meaning: "the update log, and the replica timestamp, which counts records without gaps" },
    Entry { marker: ": value ", example: "executed [fe0#0]", meaning: "the executed operation table" },
    Entry { marker: ": value ", example: "table [[3,0], [0,0]]", meaning: "the timestamp table: what each replica is known to have" },
    Entry { marker: "  update log ", example: "<rm0, ts, op, prev, id>", meaning: "a record: its origin, its timestamp, its operation, its dependencies and its request" },
    Entry { marker: " chooses ", example: "fe0 chooses rm1", meaning: "the front end sends its request to this replica" },
];

/// Returns a line for each piece of notation that occurs in a printed run.
pub fn explain(run: &str) -> String {
    let used = ENTRIES.iter().filter(|entry| run.contains(entry.marker));
    used.map(|Entry { example, meaning, .. }| format!("  {example:<27} {meaning}\n")).collect()
}
