//! The scenarios of `models/scenarios`. They are in the program, so that it needs no files.

/// A scenario: its name, and its text.
pub type NamedScenario = (&'static str, &'static str);

macro_rules! scenarios {
    ($($name:literal)*) => {
        &[$(($name, include_str!(concat!("../../../models/scenarios/", $name, ".txt")))),*]
    };
}

/// All scenarios. A test of the simulator compares this list with the directory.
pub const SCENARIOS: &[NamedScenario] = scenarios!(
    "c01_counted_is_not_applied"
    "c02_deduplication_table"
    "c03_unblocked_at_once"
    "c03b_stable_set_order"
    "c03c_linear_extension"
    "c04_waits_for_the_value"
    "c04b_received_is_not_applied"
    "c04c_no_false_dependency"
    "c04d_componentwise_comparison"
    "c05_filter_before_merge"
    "c06_no_gap_in_the_log"
    "c07_lost_gossip_is_repeated"
    "c08_timestamp_of_a_fragment"
    "c09_update_changes_one_entry"
    "c10_recorded_twice"
    "c11_late_duplicate"
    "c11b_piggybacked_acknowledgement"
    "c11c_acknowledged_but_unknown"
    "c12_duplicates_are_answered"
    "c12b_duplicate_after_apply"
    "c13_discarded_when_all_have_it"
    "c13b_discarded_after_apply"
    "c13c_blocked_forever"
    "c14_logs_become_empty"
    "c14b_logs_empty_on_a_ring"
    "c15_stale_gossip"
    "c16_blocked_record_arrives_again"
    "c17_counter_survives_a_crash"
    "c17b_gossip_is_journalled"
    "c17c_implausible_dependencies"
    "c18_restored_from_a_backup"
    "c19_dependency_on_a_lost_update"
    "c20_reads_own_writes"
    "c20b_client_messages"
    "c20c_monotonic_reads"
    "c20d_replies_are_merged"
    "c21_request_numbers_are_unique"
    "c21b_retry_keeps_dependencies"
    "c21c_client_message_during_a_query"
    "c22_leader_is_lost_after_its_reply"
    "c24_blocked_queries"
    "c24b_pull"
    "c25_conditional_updates_diverge"
    "c26_idle_replicas_are_equal"
    "five_phases"
);
