//! The connector conformance suite. Every test uses only the connector traits and runs for each
//! engine and server configuration. Connectors report their own limitations, such as a single
//! writer or no durable prepared transactions, and the tests adjust their expectations.
//!
//! To add an engine, implement `TestBackend` and list its test groups at the end of this file.

pub(crate) mod apply_assertions;
pub(crate) mod backend;
mod cdc_apply;
mod cdc_batches;
mod cdc_source;
mod database_copy;
pub(crate) mod fixture;
pub(crate) mod job_steps;
mod recovery;
pub(crate) mod test_replicator;
mod two_phase_commit;

macro_rules! cases {
    ($backend:path: $($module:ident::$case:ident,)*) => { $(
        #[tokio::test(flavor = "multi_thread")]
        async fn $case() {
            Box::pin(super::$module::$case(&$backend)).await;
        }
    )* };
}

/// Tests for every engine that can be a target.
macro_rules! load_tests {
    ($backend:path) => {
        cases! { $backend:
            database_copy::create_task_is_idempotent_and_fenced,
            database_copy::database_round_trip_preserves_rows,
            database_copy::existing_tables_follow_the_target_mode,
            database_copy::inspection_and_reads_leave_nothing_behind,
            two_phase_commit::a_dropped_load_leaves_no_rows_and_no_lock,
            two_phase_commit::new_owner_takes_over_from_a_connected_owner,
            two_phase_commit::orphaned_transaction_follows_the_recorded_decision,
            two_phase_commit::duplicate_key_fails_the_transaction,
            two_phase_commit::stale_owner_with_an_open_session_cannot_prepare,
            two_phase_commit::superseded_prepared_owner_cannot_commit,
            two_phase_commit::another_worker_commits_what_was_prepared,
            two_phase_commit::rolling_back_leaves_nothing,
            two_phase_commit::rows_and_ledger_commit_atomically,
            two_phase_commit::row_count_mismatch_fails_prepare,
            recovery::interrupted_recovery_commit_can_be_retried,
            recovery::interrupted_commit_is_atomic,
            recovery::a_late_resolver_leaves_newer_owners_alone,
            recovery::interrupted_takeover_can_be_retried,
            recovery::missing_metadata_is_a_permanent_error,
            recovery::resolving_leaves_nothing_behind,
        }
    };
}

/// Tests for engines whose prepared transactions outlive their sessions.
macro_rules! prepare_tests {
    ($backend:path) => {
        cases! { $backend:
            recovery::job_cleanup_does_not_wait_for_other_jobs,
            two_phase_commit::engine_reports_durable_prepare,
        }
    };
}

/// Tests for engines that can apply CDC changes.
macro_rules! apply_tests {
    ($backend:path) => {
        cases! { $backend:
            cdc_apply::stale_applier_cannot_commit_changes_or_checkpoint,
            cdc_apply::interrupted_apply_commit_is_atomic,
            cdc_apply::random_change_sets_match_the_model,
            cdc_apply::lanes_have_separate_checkpoints,
            cdc_apply::strict_apply_reports_mismatched_rows,
            cdc_batches::failed_batch_names_its_table_and_row,
            cdc_batches::keyless_deletes_remove_exactly_the_given_copies,
            cdc_batches::owners_stay_ordered_beyond_65535_tasks_and_epochs,
            cdc_batches::checkpoint_of_many_tables_stays_small,
        }
    };
}

/// Tests for engines that can apply CDC changes and block writes from other sessions.
macro_rules! write_block_tests {
    ($backend:path) => {
        cases! { $backend:
            cdc_apply::external_writes_are_distinguished_from_job_writes,
        }
    };
}

/// Tests for CDC sources, with a target of the same engine.
macro_rules! cdc_tests {
    ($backend:path) => {
        cases! { $backend:
            cdc_source::second_applier_fences_the_first_and_missing_row_is_reported,
            cdc_source::concurrent_writes_are_replicated_exactly,
            cdc_source::altered_table_stops_the_stream_with_schema_drift,
            cdc_source::stream_resumes_from_any_position,
            cdc_source::cdc_setup_and_release_are_idempotent,
        }
    };
}

macro_rules! engines {
    ($($name:ident: $backend:path, $($group:ident)*;)*) => { $(
        mod $name {
            $( $group! { $backend } )*
        }
    )* };
}

engines! {
    mariadb: crate::mysql::conformance_backend::MARIADB,
        load_tests prepare_tests apply_tests write_block_tests cdc_tests;
    mysql9: crate::mysql::conformance_backend::MYSQL9,
        load_tests prepare_tests apply_tests write_block_tests cdc_tests;
    postgres: crate::postgres::conformance_backend::PREPARING,
        load_tests prepare_tests apply_tests write_block_tests cdc_tests;
    // CDC does not use prepared transactions, so its tests need not be repeated for this
    // configuration.
    postgres_holding: crate::postgres::conformance_backend::HOLDING, load_tests;
    sqlite: crate::sqlite::conformance_backend::SqliteBackend,
        load_tests apply_tests write_block_tests cdc_tests;
}
