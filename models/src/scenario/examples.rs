//! The scenarios of `models/scenarios`. They are in the program, so that it needs no files.

/// A scenario: its name, and its text.
pub type NamedScenario = (&'static str, &'static str);

macro_rules! scenarios {
    ($($name:literal)*) => {
        &[$(($name, include_str!(concat!("../../scenarios/", $name, ".txt")))),*]
    };
}

/// All scenarios. `tests/scenarios.rs` compares this list with the directory.
pub const SCENARIOS: &[NamedScenario] = scenarios!(
    "c01_covered_is_not_counted"
    "c02_deduplication_table"
    "c03_single_pass"
    "c03b_stable_set_order"
    "c03c_linear_extension"
    "c04_waits_for_the_value"
    "c04b_reflects_only_what_ran"
    "c04c_no_false_dependency"
    "c04d_componentwise"
    "c05_filter_before_merge"
    "c06_gap"
    "c07_what_was_sent_may_be_lost"
    "c08_fragment_claims_what_it_carries"
    "c09_only_the_own_entry_moves"
    "c10_recorded_twice"
    "c11_late_duplicate"
    "c11b_acknowledged_with_the_next"
    "c11c_acknowledged_is_not_known"
    "c12_duplicates_are_answered"
    "c12b_after_it_ran"
    "c13_collected_when_everyone_has_it"
    "c13b_collected_when_it_has_run"
    "c13c_blocked_forever"
    "c14_the_logs_drain"
    "c14b_ring"
    "c15_stale_gossip"
    "c16_known_and_not_stable"
    "c17_counter_survives"
    "c17b_gossip_is_journalled"
    "c17c_implausible_dependencies"
    "c18_restored_from_a_backup"
    "c19_phantom"
    "c20_reads_own_writes"
    "c20b_hearsay"
    "c20c_monotonic_reads"
    "c20d_replies_are_merged"
    "c21_numbers_are_not_used_again"
    "c21b_dependencies_stay"
    "c21c_told_while_waiting"
    "c22_leader_is_lost_after_its_reply"
    "c23_read_only"
    "c24_blocked_queries"
    "c24b_pull"
    "c25_what_must_not_be_built"
    "c26_quiet_means_equal"
);
