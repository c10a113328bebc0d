//! The connector conformance suite. Every test uses only the connector traits and runs for each
//! engine and server configuration. Connectors report their own limitations, such as a single
//! writer or no durable prepared transactions, and the tests adjust their expectations.
//!
//! To add an engine, implement [`Ground`] and list its test groups at the end of this file.

pub mod applying;
pub mod case;
pub mod follower;
pub mod following;
pub mod ground;
pub mod job;
pub mod recovering;
pub mod travelling;
pub mod types;
pub mod writing;

macro_rules! cases {
    ($ground:path: $($part:ident::$case:ident,)*) => { $(
        #[tokio::test(flavor = "multi_thread")]
        async fn $case() {
            Box::pin(super::$part::$case(&$ground)).await;
        }
    )* };
}

/// Tests for every engine that can be a target.
macro_rules! writes {
    ($ground:path) => {
        cases! { $ground:
            travelling::a_create_task_is_repeated_and_its_zombie_fenced,
            travelling::a_database_travels_there_and_back,
            travelling::tables_that_are_there_are_treated_as_the_mode_says,
            travelling::what_is_only_looked_at_stays_as_it_is,
            writing::a_dropped_load_leaves_no_rows_and_no_lock,
            writing::a_live_owner_is_followed_by_one,
            writing::a_lost_owner_s_transaction_ends_by_the_decision,
            writing::a_row_that_is_there_already_poisons_the_transaction,
            writing::a_zombie_that_was_not_killed_can_not_prepare,
            writing::an_owner_that_was_complete_commits_nothing_late,
            writing::another_worker_commits_what_was_prepared,
            writing::rolling_back_leaves_nothing,
            writing::rows_and_ledger_come_together_or_not_at_all,
            writing::rows_that_did_not_arrive_are_noticed,
            recovering::a_commit_by_decision_cut_off_anywhere_is_repeated,
            recovering::a_commit_cut_off_anywhere_is_whole_or_nothing,
            recovering::a_late_resolver_leaves_newer_owners_alone,
            recovering::a_take_over_cut_off_anywhere_is_repeated,
            recovering::bookkeeping_that_is_gone_is_named,
            recovering::resolving_leaves_nothing_behind,
        }
    };
}

/// Tests for engines whose prepared transactions outlive their sessions.
macro_rules! prepares {
    ($ground:path) => {
        cases! { $ground:
            recovering::the_end_of_a_job_waits_for_no_other,
            writing::it_says_that_it_keeps_what_is_prepared,
        }
    };
}

/// Tests for engines that can apply CDC changes.
macro_rules! applies {
    ($ground:path) => {
        cases! { $ground:
            applying::a_zombie_commits_nothing_and_its_successor_reads_the_truth,
            applying::changes_whose_commit_is_cut_off_are_whole_or_nothing,
            applying::random_sets_leave_what_the_model_has,
            applying::two_lanes_have_marks_of_their_own,
            applying::what_does_not_fit_is_named_where_counts_are_strict,
        }
    };
}

/// Tests for engines that can apply CDC changes and block writes from other sessions.
macro_rules! guards {
    ($ground:path) => {
        cases! { $ground:
            applying::a_stranger_s_rows_are_told_from_the_job_s,
        }
    };
}

/// Tests for CDC sources, with a target of the same engine.
macro_rules! follows {
    ($ground:path) => {
        cases! { $ground:
            following::a_second_follower_fences_the_first_and_a_missing_row_is_named,
            following::a_source_that_is_written_to_is_followed_exactly,
            following::an_altered_table_stops_the_stream_by_name,
            following::any_position_goes_on_with_what_comes_after_it,
            following::securing_is_repeated_and_taken_back,
        }
    };
}

macro_rules! engines {
    ($($name:ident: $ground:path, $($does:ident)*;)*) => { $(
        mod $name {
            $( $does! { $ground } )*
        }
    )* };
}

engines! {
    mariadb: crate::mysql::ground::MARIADB, writes prepares applies guards follows;
    mysql9: crate::mysql::ground::MYSQL9, writes prepares applies guards follows;
    postgres: crate::postgres::ground::PREPARING, writes prepares applies guards follows;
    // CDC does not use prepared transactions, so its tests need not be repeated for this
    // configuration.
    postgres_holding: crate::postgres::ground::HOLDING, writes;
    sqlite: crate::sqlite::ground::OnFiles, writes applies guards follows;
}
