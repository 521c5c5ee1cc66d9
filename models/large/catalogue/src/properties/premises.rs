//! Lists the *premise* of each invariant: the situation in which it could be violated.
//!
//! For example, "monotonic reads" holds vacuously unless a client reads twice. A model tests an invariant
//! only if it reaches the premise.

/// A situation that tests a property.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Premise {
    /// The model reaches the witness (the `Sometimes` property) with this name.
    Witness(&'static str),
    /// The model takes an action of this kind, such as a crash.
    Action(&'static str),
}

/// Returns the premise of a property. Witnesses have none.
pub fn premise_of(invariant: &str) -> Option<Premise> {
    PREMISES
        .iter()
        .find(|(_, invariants)| invariants.contains(&invariant))
        .map(|(premise, _)| *premise)
}

/// Each premise, with the properties that it tests.
pub const PREMISES: &[(Premise, &[&str])] = &[
    (
        Premise::Witness("an update is applied"),
        &[
            "replica state is well-formed",
            "no handler panics",
            "an update's timestamp is its dependencies plus itself",
            "the value contains only received updates",
            "the value contains exactly the updates that its timestamp covers",
            "values have the properties of their service",
        ],
    ),
    (
        Premise::Witness("an update is applied at two replicas"),
        &[
            "timestamps refer only to existing updates",
            "timestamps are unique",
            "the log has no gaps",
            "timestamps are causally closed",
            "replicas with equal timestamps have equal values",
        ],
    ),
    (
        Premise::Witness("an ordered update is applied at two replicas"),
        &[
            "ordered updates run in the same order everywhere",
            "an ordered update has one outcome",
            "an ordered update survives the loss of a replica",
            "consensus takes each step that is due",
        ],
    ),
    (Premise::Witness("a bank has money"), &["no balance is ever negative"]),
    (
        Premise::Witness("two proposals compete for one position"),
        &[
            "an acceptor keeps its promises",
            "a quorum has accepted each recorded position",
            "each proposal of a view has its own number",
            "a leader and its acceptors agree on their votes",
        ],
    ),
    (
        Premise::Witness("a new leader completes the proposal of another one"),
        &[
            "a new leader completes the newest proposal of a quorum",
            "later proposals keep what was chosen",
        ],
    ),
    (
        Premise::Witness("a subscriber can change to a replica with further updates"),
        &["a subscriber gets every update once and in order"],
    ),
    (
        Premise::Witness("an update is settled"),
        &["a settled update is applied everywhere", "every update is eventually settled"],
    ),
    (
        Premise::Witness("a reply waits for another replica"),
        &["a reply waits until enough replicas have the update"],
    ),
    (
        Premise::Witness("a member is removed"),
        &[
            "each epoch has one configuration",
            "a restore keeps its backup and reuses no number",
            "removed members and lost updates have no effect",
            "a reconfiguration makes one change",
            "an invalid command has no effect",
            "only a lost member loses records",
            "every reconfiguration is finished",
        ],
    ),
    (
        Premise::Witness("a read replica takes a snapshot"),
        &["a read replica takes a snapshot only if records are gone"],
    ),
    (Premise::Witness("a log is trimmed"), &["one of two members can give the other a snapshot"]),
    (
        Premise::Witness("the identifiers of a period expire"),
        &[
            "old identifiers eventually expire",
            "an identifier stays while a record of it can be applied",
        ],
    ),
    (
        Premise::Witness("a key expires"),
        &["nothing expires early", "every deadline eventually passes"],
    ),
    (
        Premise::Witness("a client waits for a lock"),
        &["a lock has one holder at each position", "a leader ends each lease that is due"],
    ),
    (
        Premise::Witness("the store declines an update"),
        &["the store acts as a plain sequential store"],
    ),
    (
        Premise::Witness("a batch of two changes is applied"),
        &["a batch takes effect whole or not at all"],
    ),
    (
        Premise::Witness("a checked update takes two round trips"),
        &[
            "a checked update replaces the values of its replica",
            "a client reads no value from before its checked update",
        ],
    ),
    (
        Premise::Witness("a value stays after a checked update times out"),
        &["a deleted value never returns", "puts leave a value"],
    ),
    (Premise::Action("lost"), &["a quorum makes progress while a minority stays down"]),
    (
        Premise::Witness("an immediate update is applied at two replicas"),
        &[
            "an immediate update has one place among all updates",
            "an immediate update is proposed after all barriers are raised",
            "the reply to an immediate update waits for all members",
        ],
    ),
    (
        Premise::Witness("an update waits for its dependencies"),
        &[
            "updates are applied in causal order",
            "nothing stays blocked once its dependencies are met",
        ],
    ),
    (
        Premise::Witness("one update is recorded twice"),
        &[
            "an update is applied at most once",
            "no update is mistaken for another",
            "a reply covers every record of its update",
        ],
    ),
    (
        Premise::Action("retry"),
        &[
            "a replica records an update once",
            "a request stays the same until it is answered",
            "an open request goes to the next replica",
            "a timer runs for each peer and each open request",
        ],
    ),
    (
        Premise::Action("update reply"),
        &[
            "a client gets each reply once",
            "a session's timestamp covers exactly its replies",
            "each request gets the correct reply",
        ],
    ),
    (
        Premise::Witness("a client reads its own write"),
        &["read your writes", "client histories are causally consistent"],
    ),
    (Premise::Witness("a client reads twice"), &["monotonic reads"]),
    (
        Premise::Witness("a client reads after it was told about an update"),
        &["a client sees updates that other clients told it about"],
    ),
    (
        Premise::Witness("a client writes twice"),
        &[
            "monotonic writes",
            "an update acknowledges exactly the finished requests",
            "a request waits only for the replies that it depends on",
        ],
    ),
    (
        Premise::Witness("a client writes after a read"),
        &["updates are applied after everything their clients had seen", "writes follow reads"],
    ),
    (
        Premise::Witness("a query waits"),
        &["a read reflects everything its session has seen", "every query is eventually answered"],
    ),
    (
        Premise::Witness("an answer contains an update"),
        &["an answer contains the updates that its timestamp covers"],
    ),
    (
        Premise::Witness("a replica knows that a peer has an update"),
        &["a replica never overestimates the data of a peer"],
    ),
    (
        Premise::Witness("a log record is discarded"),
        &[
            "a log record is discarded only after every replica has it",
            "a log record is discarded only after it is applied",
            "logs are eventually empty",
            "each durable field ends within its bound",
            "each durable field agrees with the records",
            "a log record is discarded once every replica is known to have it",
        ],
    ),
    (
        Premise::Witness("an identifier leaves the executed operation table"),
        &[
            "a late duplicate is never recorded again",
            "the executed operation table eventually holds only unacknowledged updates",
        ],
    ),
    (Premise::Witness("a late duplicate arrives"), &["a late duplicate is never applied again"]),
    (
        Premise::Witness("replicas apply concurrent updates in different orders"),
        &["replicas with equal updates give equal answers"],
    ),
    (
        Premise::Witness("two updates are applied everywhere"),
        &["idle replicas are equal", "every update is eventually applied everywhere"],
    ),
    (
        Premise::Action("refused"),
        &["a read replica records no updates", "client requests never exceed a limit"],
    ),
    (Premise::Action("consensus timer"), &["a timer runs while a replica waits for consensus"]),
    (Premise::Action("restored"), &["a replica that lost updates reports it"]),
    (
        Premise::Action("peers asked"),
        &[
            "a starting replica waits for the answers of its peers",
            "a replica stops if a peer knows that it has lost state",
        ],
    ),
    (Premise::Action("pull"), &["a replica requests missing updates at once"]),
    (
        Premise::Action("crash"),
        &[
            "timestamps never decrease",
            "nothing is sent before it is durable",
            "the journal reproduces the replica",
        ],
    ),
    (Premise::Action("query reply"), &["an isolated replica still serves clients"]),
    (
        Premise::Action("gossip"),
        &[
            "a record is journalled once",
            "gossip carries exactly the records that a peer may lack",
            "a replica accepts gossip up to the first gap",
            "fragments have the same content as their message",
            "a full batch goes to every partner at once",
        ],
    ),
];
