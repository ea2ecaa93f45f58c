//! The table of mutants.

use quorate::mutant::Mutant;

use crate::Test;
use crate::witnesses::{
    CHANGES_CHECKED, CHECKED, COUNTERS, FAULTS, FAULTS_IN_A_MOVE, LIFETIMES_CHECKED, LIMITERS,
    LONG_CUTS, MAPS, MOVE, NO_DOT_TWICE, NO_FAULT, ONE_ORDER, SESSIONS, SETS, SPECIFIED, SYNCED,
    lib,
};

/// Each mutant, the rule that it breaks, and the tests that must detect it.
pub(crate) const RULES: [(Mutant, &str, &[Test]); 54] = [
    (
        Mutant::NoSyncBeforeAck,
        "P1: W nodes have synced before the 2xx",
        &[
            lib(
                "actors::store::store_keeper::tests::durability::each_durability_syncs_as_often_as_it_says",
            ),
            SYNCED,
        ],
    ),
    (
        Mutant::EngineIgnoresSync,
        "P1: a sync reaches the disk",
        &[SYNCED],
    ),
    (
        Mutant::LastWriteWins,
        "P3: concurrent writes all stay",
        &[
            FAULTS,
            lib("dynamo::version::algebra::sync_keeps_what_nobody_has_seen_covered"),
            lib("dynamo::version::tests::seed_defect_05_disjoint_clocks_merge_without_loss"),
            (
                "cluster",
                "quorums::seed_defect_04_two_puts_with_one_clock_both_stay",
            ),
            CHECKED,
        ],
    ),
    (
        Mutant::LeaseNotDurable,
        "P2: a dot names one write",
        &[NO_DOT_TWICE],
    ),
    (
        Mutant::LeaseResumedInside,
        "P2: a dot names one write",
        &[
            NO_DOT_TWICE,
            lib("storage::identity::tests::epochs_are_leased_before_use_and_never_given_twice"),
        ],
    ),
    (
        Mutant::EpochNotReopened,
        "P2: a clock swallows no later write",
        &[
            FAULTS,
            lib("dynamo::version::tests::seed_defect_08_a_clock_from_the_future_swallows_no_write"),
        ],
    ),
    (
        Mutant::DotReusedAfterCrash,
        "P2: a dot names one write",
        &[
            FAULTS,
            lib(
                "actors::store::store_keeper::tests::ahead::a_dot_that_went_ahead_and_was_lost_is_not_used_again",
            ),
            (
                "model",
                "syncs::no_crash_between_two_steps_of_a_write_loses_one",
            ),
        ],
    ),
    (
        Mutant::DeciderCountsUnsynced,
        "P1: W nodes have synced before the 2xx",
        &[
            FAULTS,
            lib(
                "actors::requests::write_coordinator::tests::unsynced::a_decider_counts_only_once_it_has_synced",
            ),
            lib(
                "actors::requests::write_coordinator::tests::unsynced::a_remote_decider_that_replied_before_its_sync_counts_like_any_owner",
            ),
        ],
    ),
    (
        Mutant::FaultCountsAsAck,
        "P1: W nodes have the write",
        &[
            FAULTS,
            NO_FAULT,
            lib(
                "actors::requests::write_coordinator::tests::a_write_that_was_decided_and_found_no_quorum_is_unknown",
            ),
        ],
    ),
    (
        Mutant::HintFaultCountsAsAck,
        "P5: a hint counts once it is durable",
        &[FAULTS, NO_FAULT],
    ),
    (
        Mutant::AnyStatusIsAnAnswer,
        "P6: a 404 is no acknowledgement",
        &[lib(
            "actors::peers::peer::tests::a_status_tells_whether_the_operation_may_have_been_applied",
        )],
    ),
    (
        Mutant::MemoryNeverFull,
        "a node stays within --memory",
        &[lib(
            "actors::requests::admission::tests::a_request_waits_for_memory_for_half_of_its_time",
        )],
    ),
    (
        Mutant::PressureIgnored,
        "a node stays within --memory under several loads at once",
        &[lib(
            "limits::traffic::tests::under_pressure_pools_are_smaller_and_its_end_wakes_those_that_wait",
        )],
    ),
    (
        Mutant::HintsDroppedOnRestart,
        "P5: hints survive a restart",
        &[
            lib("storage::conformance::fjall::hints_are_kept_by_target_apart_from_records"),
            (
                "faults",
                "hints::p5_with_all_owners_dead_fallbacks_decide_and_their_hints_survive_their_own_death",
            ),
        ],
    ),
    (
        Mutant::HintDroppedUnacknowledged,
        "P5: a hint goes only as acknowledged",
        &[
            lib(
                "actors::store::store_keeper::tests::hints::a_hint_goes_only_when_exactly_its_state_was_acknowledged",
            ),
            lib(
                "actors::replication::hint_keeper::tests::a_hint_that_is_refused_or_changes_meanwhile_is_sent_again",
            ),
        ],
    ),
    (
        Mutant::HintDroppedDuringBackup,
        "P13: a backup has every acknowledged write",
        &[lib(
            "actors::replication::hint_keeper::tests::a_delivered_hint_stays_until_the_snapshot_of_a_backup_is_taken",
        )],
    ),
    (
        Mutant::ReapAtTwoOfThree,
        "P7: all owners hold what is forgotten",
        &[lib(
            "actors::replication::reaper::tests::p7_the_last_of_three_owners_has_heard_of_a_delete_before_it_is_forgotten",
        )],
    ),
    (
        Mutant::SilenceAllowsReaping,
        "P7: every member allows forgetting",
        &[
            lib("dynamo::reaping::tests::every_member_must_allow_it"),
            lib(
                "actors::replication::reaper::tests::p7_nothing_is_forgotten_while_a_member_may_still_know_better",
            ),
        ],
    ),
    (
        Mutant::FirstReplyAnswersRead,
        "P4: R owners stand behind a read",
        &[
            FAULTS,
            lib("dynamo::quorum::read::tests::a_fault_is_no_reply_and_an_absent_record_is_one"),
            lib(
                "actors::requests::read_coordinator::tests::as_many_replies_as_the_quorum_needs_are_an_answer",
            ),
        ],
    ),
    (
        Mutant::IncomingOwnersVouch,
        "P4: R owners before a move vouch too",
        &[
            FAULTS_IN_A_MOVE,
            lib(
                "dynamo::quorum::read::tests::p4_no_write_is_acknowledged_under_the_next_ring_that_a_read_under_this_one_could_miss",
            ),
            lib(
                "actors::requests::read_coordinator::tests::moves::p4_a_read_that_has_not_heard_of_a_cancel_is_told_by_the_owners_before",
            ),
        ],
    ),
    (
        Mutant::OneClockExpiresValues,
        "most owners end a value",
        &[
            lib("dynamo::version::expiry::tests::one_wrong_clock_ends_nothing"),
            lib(
                "actors::replication::expiry::tests::one_clock_that_is_wrong_or_unknown_removes_nothing",
            ),
        ],
    ),
    (
        Mutant::ExpiredIsShown,
        "a value is not shown after its time",
        &[
            SESSIONS,
            lib(
                "dynamo::version::expiry::tests::what_has_expired_is_shown_no_more_and_what_stays_is",
            ),
        ],
    ),
    (
        Mutant::ExpiryTakesAll,
        "P3: what was written meanwhile stays",
        &[
            SESSIONS,
            lib(
                "actors::replication::expiry::tests::what_has_expired_goes_from_all_owners_and_what_stays_is_untouched",
            ),
        ],
    ),
    (
        Mutant::FirstNodeLists,
        "P4: a list shows what reads show",
        &[lib(
            "dynamo::listing::tests::all_pages_together_show_what_was_always_there_and_nothing_that_never_was",
        )],
    ),
    (
        Mutant::NoticeDropped,
        "a watcher ends with what a read shows",
        &[
            lib(
                "dynamo::watch::tests::every_commit_of_a_watched_key_is_followed_by_a_notice_or_a_reset",
            ),
            (
                "commands",
                "watch::verify_compares_its_mirrors_with_the_final_reads",
            ),
        ],
    ),
    (
        Mutant::OwnClockIsTheTime,
        "P12: one wrong clock shortens and hides nothing",
        &[
            lib("dynamo::time::tests::p12_every_node_finds_the_time_of_the_correct_clocks"),
            (
                "programs",
                "clocks::p12_p1_p2_p3_p4_p6_p7_hold_while_clocks_jump_and_links_are_slow_or_lossy",
            ),
        ],
    ),
    (
        Mutant::FirstReceiverEndsReads,
        "P9: a change of members fails no request",
        &[
            MOVE,
            (
                "model",
                "p9_every_read_is_answered_while_two_nodes_receive_the_same_partitions",
            ),
            (
                "load",
                "verify::p9_no_request_fails_while_several_nodes_join_or_leave_in_one_commit",
            ),
        ],
    ),
    (
        Mutant::OwnerIgnoresCondition,
        "P14: of two racing conditional writes one is refused",
        &[ONE_ORDER],
    ),
    (
        Mutant::LateAttemptReplaces,
        "P2: a delayed attempt replaces no newer value",
        &[
            FAULTS,
            lib(
                "actors::store::store_keeper::tests::order::p2_a_late_attempt_replaces_nothing_that_its_coordinator_had_not_read",
            ),
        ],
    ),
    (
        Mutant::RefusalDoesNotWait,
        "P14: no client is refused for a value that later reads do not show",
        &[ONE_ORDER],
    ),
    (
        Mutant::ChangeTriedTwice,
        "P14: an addition counts once",
        &[COUNTERS],
    ),
    (
        Mutant::NoOffsets,
        "P14: a reset is not undone",
        &[COUNTERS, SPECIFIED],
    ),
    (
        Mutant::RemovalKeepsMember,
        "P14: a removed member stays removed",
        &[SETS, SPECIFIED],
    ),
    (
        Mutant::MergeDropsEntries,
        "P14: changes of different fields all stay",
        &[MAPS, SPECIFIED, CHANGES_CHECKED],
    ),
    (
        Mutant::RenewalRewrites,
        "P14: a renewal brings nothing back",
        &[SESSIONS, SPECIFIED],
    ),
    (
        Mutant::EarlierExpiryWins,
        "nothing expires earlier than its writer was told",
        &[SESSIONS, SPECIFIED],
    ),
    (
        Mutant::LaterWriteOvertakes,
        "the writes of a key in a request keep their order",
        &[("bad_input", "many::a_failure_ends_the_writes_of_its_key")],
    ),
    (
        Mutant::ExpiryWithoutRead,
        "a renewal that owners acknowledged holds",
        &[lib(
            "actors::replication::expiry::tests::a_renewal_that_only_the_other_owner_has_keeps_the_value",
        )],
    ),
    (
        Mutant::AllLivesAreOne,
        "P16: what has expired does not return",
        &[LONG_CUTS],
    ),
    (
        Mutant::SilenceIsPermanent,
        "P16: a write without a lifetime removes none",
        &[LONG_CUTS, LIMITERS, LIFETIMES_CHECKED],
    ),
    (
        Mutant::NoRestatement,
        "P16: a change keeps the end that it knew",
        &[LONG_CUTS],
    ),
    (
        Mutant::RestatementWins,
        "P16: a change does not undo a shorter lifetime",
        &[lib(
            "dynamo::version::tests::lifetimes::a_change_does_not_undo_a_shorter_lifetime_and_never_outlasts_the_one_that_it_knew",
        )],
    ),
    (
        Mutant::RenewalBeginsAnew,
        "P16: a renewal in time holds",
        &[lib(
            "dynamo::version::tests::lifetimes::renewals_in_time_hold_when_they_arrive_together_after_the_old_end",
        )],
    ),
    (
        Mutant::ExpiredLifeIsForgotten,
        "P16: a life ends what arrives late",
        &[LONG_CUTS],
    ),
    (
        Mutant::AdditionOutlivesCounter,
        "P16: a counter ends whole",
        &[
            lib(
                "dynamo::version::tests::lifetimes::a_counter_ends_whole_with_the_additions_of_a_side_that_has_missed_its_lifetime",
            ),
            LIMITERS,
        ],
    ),
    (
        Mutant::BaseIsNoLife,
        "P16: a counter ends with its base",
        &[LIMITERS],
    ),
    (
        Mutant::UnstampedIsOld,
        "P12: a wrong clock removes nothing",
        &[lib(
            "dynamo::version::tests::lifetimes::p12_an_item_of_a_writer_without_the_time_ends_only_by_a_lifetime_that_saw_it",
        )],
    ),
    (
        Mutant::SlowClockDecides,
        "P12: a slow clock removes nothing",
        &[lib(
            "dynamo::version::tests::lifetimes::p12_a_slow_clock_ends_nothing_with_a_life_that_is_over_and_a_wrong_one_moves_no_time",
        )],
    ),
    (
        Mutant::LifetimeCountsFromArrival,
        "a lifetime counts from its commit",
        &[lib(
            "dynamo::version::tests::lifetimes::a_relative_lifetime_counts_from_the_decision_unless_that_may_follow_the_answer",
        )],
    ),
    (
        Mutant::OlderValueReturns,
        "P16: the latest value decides for Redis",
        &[lib(
            "script::tests::the_latest_value_decides_also_once_it_has_expired_and_was_removed",
        )],
    ),
    (
        Mutant::OffsetLeavesItsShare,
        "P14: a reset is not undone",
        &[lib(
            "dynamo::version::tests::lifetimes::a_reset_holds_however_many_other_counters_are_removed",
        )],
    ),
    (
        Mutant::FallbacksAnswerDelete,
        "P5: a delete needs one owner",
        &[LONG_CUTS],
    ),
    (
        Mutant::DeleteSparesExpired,
        "P7: a renewal does not undo a delete",
        &[lib(
            "dynamo::version::tests::lifetimes::a_renewal_that_a_delete_has_missed_does_not_undo_it",
        )],
    ),
    (
        Mutant::RedisReadStepsBack,
        "a Redis read shows no less than an earlier one",
        &[COUNTERS],
    ),
];
