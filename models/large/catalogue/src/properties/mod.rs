//! The properties of the protocol, one line each: scope, name and predicate. `docs/reference/properties.md`
//! explains them.
//!
//! The model checker and the simulator share this table. The simulator omits the properties for which
//! [`is_step_property`] holds, because they need the details of each step or state that only a model has.
//!
//! A row with `Always` is an invariant. A row with `Sometimes` is a *witness*: a situation that a model must
//! reach, to show that its invariants do not hold vacuously.
//!
//! Each row of [`PROPERTIES`] names the module with its predicate, which reads the node states in a [`View`].
//! The predicate of an invariant returns a [`Verdict`], which has the reason for a violation.
//! `step_properties.rs` only reports what `node/` has found in single steps. `premises.rs` lists the
//! situation that a model must reach to test each invariant.

pub mod absences;
mod bookkeeping;
mod causality;
pub mod checked;
mod convergence;
pub mod fields;
pub mod ordered;
mod premises;
pub mod reason;
pub mod reconfiguration;
mod sessions;
mod step_properties;
pub mod store;
pub mod subscriptions;
mod witnesses;

pub use premises::{PREMISES, Premise, premise_of};

use crate::view::View;
use reason::{Reason, Verdict};

/// The part of a state that a property needs.
///
/// The predicate's [`View`] contains no other nodes. For example, "no three replicas have different values"
/// is trivially true of each pair, so you can state it only with `Idle` or `End`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Each node by itself.
    Node,
    /// Each pair of nodes.
    Pair,
    /// All nodes, when nothing is left to do.
    Idle,
    /// All nodes at the end of a fair continuation, which injects no new faults, delivers every message and
    /// continues until gossip stops.
    End,
}

/// Whether a property must always hold or sometimes occur.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The property holds at every moment (within its scope).
    Always,
    /// A witness: the situation must occur, so that other properties are not trivially true.
    Sometimes,
}

/// An invariant or a witness.
#[derive(Clone, Copy, Debug)]
pub struct Property {
    /// The property in words.
    pub name: &'static str,
    /// The kind of the property.
    pub kind: Kind,
    /// The part of the state that the predicate reads.
    pub scope: Scope,
    /// The predicate.
    pub holds: fn(&View<'_>) -> bool,
    /// Returns why an invariant is violated, or `None` if it holds. A witness is never violated.
    pub violation: fn(&View<'_>) -> Option<Reason>,
}

impl Property {
    /// Returns whether the property is judged only in models whose replicas can all reach each other.
    pub fn needs_connected_replicas(&self) -> bool {
        matches!(self.scope, Scope::Idle | Scope::End) && self.name != QUORUM_PROGRESS
    }
}

macro_rules! properties {
    ($($kind:ident $scope:ident $sentence:literal => $holds:path;)*) => {
        &[$(Property {
            name: $sentence,
            kind: Kind::$kind,
            scope: Scope::$scope,
            holds: properties!(@holds $kind $holds),
            violation: properties!(@violation $kind $holds),
        }),*]
    };
    (@holds Always $predicate:path) => { |view| Verdict::is_ok(&$predicate(view)) };
    (@holds Sometimes $predicate:path) => { $predicate };
    (@violation Always $predicate:path) => { |view| $predicate(view).err() };
    (@violation Sometimes $predicate:path) => { |_| None };
}

/// All invariants and witnesses.
#[rustfmt::skip]
pub const PROPERTIES: &[Property] = properties! {
    Always Node "replica state is well-formed"                                                   => bookkeeping::is_well_formed;
    Always Pair "timestamps refer only to existing updates"                                      => bookkeeping::timestamps_count_existing_updates;
    Always Node "an update's timestamp is its dependencies plus itself"                          => bookkeeping::timestamp_is_dependencies_plus_itself;
    Always Pair "timestamps are unique"                                                          => bookkeeping::timestamps_are_unique;
    Always Node "the value contains only received updates"                                       => bookkeeping::value_within_log;
    Always Node "the log has no gaps"                                                            => bookkeeping::log_has_no_gaps;
    Always Node "the value contains exactly the updates that its timestamp covers"               => causality::value_matches_timestamp;
    Always Pair "timestamps are causally closed"                                                 => causality::timestamps_are_closed;
    Always Pair "updates are applied in causal order"                                            => causality::execution_respects_causality;
    Always Pair "updates are applied after everything their clients had seen"                    => causality::execution_respects_client_dependencies;
    Always Pair "ordered updates run in the same order everywhere"                               => ordered::same_order;
    Always Pair "an ordered update has one outcome"                                              => ordered::one_outcome;
    Always Node "an ordered update survives the loss of a replica"                               => ordered::survive_a_loss;
    Always Node "no balance is ever negative"                                                    => ordered::no_overdraft;
    Always Pair "an immediate update has one place among all updates"                            => ordered::immediate_updates_have_one_place;
    Always Node "an update is applied at most once"                                              => causality::at_most_once;
    Always Node "no update is mistaken for another"                                              => causality::no_false_duplicate;
    Always Node "a replica records an update once"                                               => bookkeeping::one_record_each;
    Always Node "read your writes"                                                               => sessions::reads_own_writes;
    Always Node "monotonic reads"                                                                => sessions::reads_are_monotonic;
    Always Node "a client sees updates that other clients told it about"                         => sessions::sees_updates_from_client_messages;
    Always Pair "monotonic writes"                                                               => sessions::writes_are_monotonic;
    Always Pair "writes follow reads"                                                            => sessions::writes_follow_reads;
    Always Node "a read reflects everything its session has seen"                                => sessions::answers_are_fresh;
    Always Pair "an answer contains the updates that its timestamp covers"                       => sessions::answers_reflect_their_timestamp;
    Always Node "timestamps never decrease"                                                      => bookkeeping::timestamps_are_monotonic;
    Always Pair "a replica never overestimates the data of a peer"                               => bookkeeping::timestamp_table_is_sound;
    Always Pair "a log record is discarded only after every replica has it"                      => bookkeeping::discarded_is_everywhere;
    Always Node "a log record is discarded only after it is applied"                             => bookkeeping::discarded_is_applied;
    Always Node "nothing stays blocked once its dependencies are met"                            => convergence::nothing_stable_is_blocked;
    Always Pair "replicas with equal timestamps have equal values"                               => convergence::equal_timestamps_equal_values;
    Always Pair "replicas with equal updates give equal answers"                                 => convergence::equal_updates_equal_answers;
    Always Node "values have the properties of their service"                                    => convergence::service_invariants_hold;
    Always Node "a reply covers every record of its update"                                      => bookkeeping::replies_cover;
    Always Node "a read replica records no updates"                                              => bookkeeping::read_replica_makes_no_record;
    Always Node "nothing is sent before it is durable"                                           => bookkeeping::durable_before_sent;
    Always Node "the journal reproduces the replica"                                             => bookkeeping::journal_reproduces_replica;
    Always Node "an isolated replica still serves clients"                                       => bookkeeping::isolated_replica_serves;
    Always Node "a record is journalled once"                                                    => bookkeeping::journalled_once;
    Always Node "a late duplicate is never applied again"                                        => bookkeeping::late_duplicate_is_not_applied;
    Always Pair "a late duplicate is never recorded again"                                       => bookkeeping::late_duplicate_is_not_recorded;
    Always Node "an update acknowledges exactly the finished requests"                           => step_properties::acknowledges_exactly;
    Always Node "a request stays the same until it is answered"                                  => step_properties::requests_stay_the_same;
    Always Node "an open request goes to the next replica"                                       => step_properties::requests_reach_the_right_replicas;
    Always Node "a client gets each reply once"                                                  => step_properties::replies_are_reported_once;
    Always Node "a request waits only for the replies that it depends on"                        => step_properties::requests_wait_for_replies_only;
    Always Node "a session's timestamp covers exactly its replies"                               => step_properties::sessions_cover_their_replies;
    Always Node "client requests never exceed a limit"                                           => step_properties::limits_are_kept;
    Always Node "a timer runs for each peer and each open request"                               => step_properties::timers_run;
    Always Node "a timer runs while a replica waits for consensus"                               => step_properties::consensus_timer_runs;
    Always Node "gossip carries exactly the records that a peer may lack"                        => step_properties::gossip_is_exact;
    Always Node "fragments have the same content as their message"                               => step_properties::fragments_match_their_message;
    Always Node "a replica accepts gossip up to the first gap"                                   => step_properties::gossip_is_accepted;
    Always Node "a replica that lost updates reports it"                                         => step_properties::loss_is_reported;
    Always Node "a replica requests missing updates at once"                                     => step_properties::missing_updates_are_fetched;
    Always Node "a full batch goes to every partner at once"                                     => step_properties::batches_are_sent;
    Always Node "a log record is discarded once every replica is known to have it"               => step_properties::logs_are_collected;
    Always Node "an acceptor keeps its promises"                                                 => step_properties::promises_are_kept;
    Always Node "a quorum has accepted each recorded position"                                   => step_properties::quorum_has_accepted;
    Always Node "a new leader completes the newest proposal of a quorum"                         => step_properties::leaders_propose_correctly;
    Always Node "an immediate update is proposed after all barriers are raised"                  => step_properties::barriers_are_awaited;
    Always Node "the reply to an immediate update waits for all members"                         => step_properties::immediate_replies_wait;
    Always Node "consensus takes each step that is due"                                          => step_properties::consensus_makes_progress;
    Always Node "a reply waits until enough replicas have the update"                            => step_properties::replies_wait_for_replicas;
    Always Node "a starting replica waits for the answers of its peers"                          => step_properties::starts_wait_for_answers;
    Always Node "a replica stops if a peer knows that it has lost state"                         => step_properties::lost_state_stops_replicas;
    Always Node "no handler panics"                                                              => step_properties::nothing_panics;
    Always Pair "a leader and its acceptors agree on their votes"                                => ordered::votes_agree;
    Always Pair "later proposals keep what was chosen"                                           => ordered::chosen_proposals_are_kept;
    Always Pair "each proposal of a view has its own number"                                     => ordered::ballots_are_unique;
    Always Pair "a subscriber gets every update once and in order"                               => subscriptions::subscribers_get_every_update_once;
    Always Pair "a settled update is applied everywhere"                                         => subscriptions::settled_updates_are_applied;
    Always Pair "each epoch has one configuration"                                               => reconfiguration::epochs_have_one_configuration;
    Always Node "a reconfiguration makes one change"                                             => step_properties::configurations_make_one_change;
    Always Node "an invalid command has no effect"                                               => step_properties::invalid_commands_are_ignored;
    Always Node "a read replica takes a snapshot only if records are gone"                       => step_properties::read_replicas_get_records;
    Always Pair "one of two members can give the other a snapshot"                               => absences::snapshots_are_usable;
    Always Pair "nothing expires early"                                                          => store::nothing_expires_early;
    Always Node "a lock has one holder at each position"                                         => store::locks_have_one_holder;
    Always Node "the store acts as a plain sequential store"                                     => step_properties::store_is_plain;
    Always Node "a leader ends each lease that is due"                                           => step_properties::due_leases_end;
    Always Node "removed members and lost updates have no effect"                                => step_properties::removed_members_have_no_effect;
    Always Node "an identifier stays while a record of it can be applied"                        => step_properties::identifiers_stay;
    Always Node "a restore keeps its backup and reuses no number"                                => step_properties::restores_are_safe;
    Always Node "each durable field agrees with the records"                                     => fields::agree_with_records;
    Always Node "a batch takes effect whole or not at all"                                       => store::batches_are_atomic;
    Always Pair "a checked update replaces the values of its replica"                            => checked::replaces_values;
    Always Node "a client reads no value from before its checked update"                         => checked::reads_no_earlier_value;
    Always Node "a deleted value never returns"                                                  => checked::deleted_values_never_return;
    Always Node "puts leave a value"                                                             => checked::puts_leave_a_value;
    Always Node "each request gets the correct reply"                                            => step_properties::replies_are_correct;
    Always Idle "idle replicas are equal"                                                        => convergence::idle_is_equal;
    Always End  "every update is eventually applied everywhere"                                  => convergence::all_applied_everywhere;
    Always End  "client histories are causally consistent"                                       => crate::histories::histories_are_causal;
    Always End  "every query is eventually answered"                                             => convergence::all_answered;
    Always End  "logs are eventually empty"                                                      => convergence::logs_become_empty;
    Always End  "the executed operation table eventually holds only unacknowledged updates"      => convergence::executed_table_empties;
    Always End  "every update is eventually settled"                                             => subscriptions::all_settled;
    Always End  "a quorum makes progress while a minority stays down"                            => ordered::quorum_makes_progress;
    Always End  "only a lost member loses records"                                               => reconfiguration::only_lost_members_lose_records;
    Always End  "old identifiers eventually expire"                                              => absences::old_identifiers_expire;
    Always End  "each durable field ends within its bound"                                       => fields::end_within_bounds;
    Always End  "every deadline eventually passes"                                               => store::deadlines_pass;
    Always End  "every reconfiguration is finished"                                              => reconfiguration::changes_are_finished;

    Sometimes Node "an update is applied"                                                           => witnesses::an_update_is_applied;
    Sometimes Pair "an update is applied at two replicas"                                           => witnesses::an_update_is_applied_at_two;
    Sometimes Pair "an ordered update is applied at two replicas"                                   => witnesses::an_ordered_update_is_applied_at_two;
    Sometimes Pair "an immediate update is applied at two replicas"                                 => witnesses::an_immediate_update_is_applied_at_two;
    Sometimes Node "a bank has money"                                                               => ordered::a_bank_has_money;
    Sometimes Pair "a replica knows that a peer has an update"                                      => witnesses::a_peer_is_known_to_hold;
    Sometimes Node "a client reads its own write"                                                   => witnesses::reads_own_write;
    Sometimes Node "a client reads twice"                                                           => witnesses::reads_again;
    Sometimes Node "a client reads after it was told about an update"                               => witnesses::reads_after_a_client_message;
    Sometimes Node "a client writes twice"                                                          => witnesses::writes_twice;
    Sometimes Node "a client writes after a read"                                                   => witnesses::writes_after_a_read;
    Sometimes Node "an answer contains an update"                                                   => witnesses::an_answer_shows_an_update;
    Sometimes Node "an update waits for its dependencies"                                           => witnesses::an_update_waits;
    Sometimes Node "a query waits"                                                                  => witnesses::a_query_waits;
    Sometimes Pair "replicas apply concurrent updates in different orders"                          => witnesses::orders_differ;
    Sometimes Pair "one update is recorded twice"                                                   => witnesses::recorded_twice;
    Sometimes Node "a log record is discarded"                                                      => witnesses::a_record_is_discarded;
    Sometimes Node "an identifier leaves the executed operation table"                              => witnesses::an_identifier_is_dropped;
    Sometimes Node "a late duplicate arrives"                                                       => witnesses::a_late_duplicate;
    Sometimes Node "a client is told about an update before it has read it"                         => witnesses::client_message_before_read;
    Sometimes Pair "a value timestamp covers an update that is not applied yet"                     => witnesses::covered_out_of_order;
    Sometimes Pair "two proposals compete for one position"                                         => witnesses::proposals_compete;
    Sometimes Pair "a new leader completes the proposal of another one"                             => witnesses::a_proposal_is_inherited;
    Sometimes Pair "a subscriber can change to a replica with further updates"                      => witnesses::a_subscriber_can_change;
    Sometimes Node "an update is settled"                                                           => witnesses::an_update_is_settled;
    Sometimes Node "a read replica takes a snapshot"                                                => witnesses::a_read_replica_installs_a_snapshot;
    Sometimes Node "a reply waits for another replica"                                              => witnesses::a_reply_is_held;
    Sometimes Node "a new member records an update"                                                 => reconfiguration::a_new_member_records;
    Sometimes Node "a member is removed"                                                            => reconfiguration::a_member_is_removed;
    Sometimes Node "a new member takes the entry of an earlier one"                                 => reconfiguration::an_entry_is_reused;
    Sometimes Node "an update is applied without its lost dependency"                               => reconfiguration::an_orphan_is_applied;
    Sometimes Node "a log is trimmed"                                                               => absences::a_log_is_trimmed;
    Sometimes Node "a member takes a snapshot"                                                      => absences::a_member_installs_a_snapshot;
    Sometimes Node "the identifiers of a period expire"                                             => absences::a_period_has_expired;
    Sometimes Node "an update of a later period is recorded"                                        => absences::a_later_period_is_used;
    Sometimes Node "a key expires"                                                                  => store::a_key_expires;
    Sometimes Node "a lease is renewed"                                                             => store::a_lease_is_renewed;
    Sometimes Node "a second leader makes a tick"                                                   => store::a_second_leader_ticks;
    Sometimes Node "a client waits for a lock"                                                      => store::a_client_waits_for_a_lock;
    Sometimes Node "the store declines an update"                                                   => store::an_update_is_declined;
    Sometimes Node "a batch of two changes is applied"                                              => store::a_batch_is_applied;
    Sometimes Node "a checked update takes one round trip"                                          => checked::takes_one_trip;
    Sometimes Node "a checked update takes two round trips"                                         => checked::takes_two_trips;
    Sometimes Pair "a value stays after a checked update times out"                                 => checked::a_value_stays_after_a_timeout;
    Sometimes Idle "two updates are applied everywhere"                                             => witnesses::two_updates_are_everywhere;
};

/// The property that the model checker checks itself, because a run that violates it has no final state.
pub const TERMINATION: Invariant = Invariant { name: "gossip terminates" };

/// The property of final states that is checked even if some replicas cannot reach each other.
pub const QUORUM_PROGRESS: &str = "a quorum makes progress while a minority stays down";

/// The property that is judged only in models whose clients keep histories.
pub const CAUSAL_HISTORIES: &str = "client histories are causally consistent";

/// The property that a replica replies without waiting for its peers.
pub const AVAILABILITY: &str = "an isolated replica still serves clients";

/// A property that must always hold, identified by its name.
#[derive(Clone, Copy, Debug)]
pub struct Invariant {
    /// The property in words.
    pub name: &'static str,
}

/// Returns all invariants in the order of the table, followed by [`TERMINATION`].
pub fn invariants() -> impl Iterator<Item = Invariant> {
    let table = PROPERTIES.iter().filter(|property| property.kind == Kind::Always);
    let table = table.map(|p| Invariant { name: p.name });
    table.chain([TERMINATION])
}

/// Returns whether only the models check this property, because it needs the input and effects of each step,
/// or state that simulated and recorded replicas lack. These properties form two ranges of [`PROPERTIES`].
pub fn is_step_property(property_name: &str) -> bool {
    let first = index_of("an update acknowledges exactly the finished requests");
    let last = index_of("each request gets the correct reply");
    let is_final = index_of(property_name) >= index_of("every update is eventually settled")
        && index_of(property_name) <= index_of("every reconfiguration is finished");
    is_final || index_of(property_name).is_some_and(|at| first <= Some(at) && Some(at) <= last)
}

/// Returns the index of the property with this name in [`PROPERTIES`].
pub fn index_of(property_name: &str) -> Option<usize> {
    PROPERTIES.iter().position(|p| p.name == property_name)
}
