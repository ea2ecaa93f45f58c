//! The tests that several mutants must fail.

use crate::{LIB, Test};

// The seeded simulation, with the seeds that `make test` runs.
pub(crate) const ONE_ORDER: Test = lib(
    "lab::verify::simulation::p14_without_faults_writes_without_a_clock_take_effect_as_on_a_single_server",
);
pub(crate) const MOVE: Test =
    lib("lab::verify::simulation::p9_a_change_of_members_fails_no_request_and_loses_nothing");
pub(crate) const FAULTS: Test = lib("lab::verify::simulation::p1_p2_p3_p4_p6_p7_hold_under_faults");
pub(crate) const FAULTS_IN_A_MOVE: Test =
    lib("lab::verify::simulation::p1_p2_p3_p4_p6_p7_hold_under_faults_while_members_change");
pub(crate) const COUNTERS: Test =
    lib("lab::verify::simulation::p14_an_addition_counts_once_and_a_reset_is_not_undone");
pub(crate) const SETS: Test =
    lib("lab::verify::simulation::p14_an_inserted_member_stays_and_a_removed_one_stays_away");
pub(crate) const MAPS: Test =
    lib("lab::verify::simulation::p14_changes_of_different_fields_all_stay");
pub(crate) const SESSIONS: Test =
    lib("lab::verify::simulation::p14_a_renewal_brings_nothing_back_and_nothing_expires_early");
pub(crate) const LONG_CUTS: Test =
    lib("lab::verify::simulation::p16_a_session_keeps_its_lifetime_and_stays_expired");
pub(crate) const LIMITERS: Test =
    lib("lab::verify::simulation::p16_the_window_of_a_limiter_ends_whole");

pub(crate) const LIFETIMES_CHECKED: Test = (
    "load",
    "verify::p16_holds_for_sessions_and_limiters_while_a_side_has_only_fallbacks",
);
pub(crate) const SPECIFIED: Test = lib(
    "dynamo::version::tests::specified::every_replica_shows_what_the_operations_that_it_knows_specify",
);
pub(crate) const CHANGES_CHECKED: Test = (
    "commands",
    "verify::p14_counters_sets_maps_and_sessions_keep_every_change_while_nothing_fails",
);
pub(crate) const SYNCED: Test = (
    "machine",
    "syncs::p1_two_nodes_have_synced_a_write_before_it_is_acknowledged",
);
pub(crate) const CHECKED: Test = (
    "commands",
    "verify::p1_p2_p3_p4_p6_p7_hold_while_nodes_are_killed_and_paused",
);
pub(crate) const NO_DOT_TWICE: Test = lib(
    "actors::store::store_keeper::tests::durability::no_dot_is_used_twice_whatever_is_forgotten_or_restarted",
);
pub(crate) const NO_FAULT: Test =
    lib("dynamo::quorum::write::tests::seed_defect_02_no_fault_counts_as_an_acknowledgement");

/// A test of the library itself.
pub(crate) const fn lib(name: &'static str) -> Test {
    (LIB, name)
}
