//! Hidden re-exports that keep the paths of released versions valid for external programs. Code in
//! this workspace uses the current paths.

pub mod archive {
    pub use crate::archive::{
        ABANDONED_TEXT as ABANDONED, ARCHIVE_SCHEMES as SCHEMES, AbandonedMarker as GivenUp,
        ArchiveTimestamp as Moment, BackupKind as Kind, BackupSource as Source,
        MANIFEST_FILE as MANIFEST, MANIFEST_FORMAT as FORMAT, ManifestTable as Table,
        SCHEMA_FILE as SCHEMA, StoredObject as Stored, backup_start_time as taken_at,
        is_backup_of_job as is_of_job, parse_abandoned_marker as given_up,
    };

    pub mod retain {
        pub use crate::archive::retention::{
            RetentionCandidate as Candidate, RetentionPolicy as Keep,
            retain_with_ancestors as hold, select_retained as kept,
        };
    }
}

pub mod bounds {
    pub use crate::row::key_range::{KeyBound, KeyRange, KeySample, PackedBounds as Bounds};
}

pub mod canonical {
    pub use crate::row::canonical_text::{
        canonical_decimal, canonical_inet, canonical_uuid as uuid, date_parts,
        decimal_digit_counts as digits, expand_exponent as expanded, int_range, is_date,
        is_zero_date, split_decimal as parts, trim_fraction_zeros as strip_fraction,
    };
}

pub mod cell {
    pub use crate::row::cell_encoding::CellEncoding as Words;
}

pub mod change {
    pub use crate::cdc::{
        CdcAvailability as LogFacts, ChangeBatch, ChangeCounts, ChangeOp as Op, Checkpoint as Mark,
        DriftMode, FollowMode, FollowProgress, LogOrder, LogState, PendingSwap as Joining,
        Position, StartPosition as Secured, TableSuspension as Aside, UnreplicatedTables as Apart,
    };

    pub mod cascade {
        pub use crate::cdc::foreign_key_cascade::{
            Cascade, CascadeEffect as Fate, Cascades, MissedCascades as Missed,
            PendingCascades as Due, cascades_differ as differ, cascading_clause as acts,
            project_row as cells, unsupported_cascade_reason as obstacle,
        };
    }

    pub mod net {
        pub use crate::cdc::net_changes::{
            InconsistentChange as Contradiction, NetChangeBuilder as Net, NetChanges,
            OwnedRow as Row, RowPatch as Patch, iter_changes as each,
        };
    }
}

pub mod check {
    pub use crate::plan::preflight_result::{
        Check, CheckOutcome as Grade, CheckOutcome as Verdict, CheckScope as End,
    };
}

pub mod code {
    pub use crate::base::error_code::{Code, ErrorClass, Failure};
}

pub mod condition {
    use crate::schema::{Column, Engine, TableSchema};
    pub use crate::sql::condition::{
        deferred_foreign_keys as deferred, extract_checks as checks,
        extract_generated_expressions as generated, has_check_keyword as is_of_check,
        references_column as reads, retarget_index as index_on, where_clause,
    };
    use crate::sql::translate::{Purpose, Server, Translator};

    #[derive(Clone, Copy, Debug)]
    pub struct Between<'a> {
        pub from: Engine,
        pub to: Engine,
        pub source: &'a [Column],
        pub target: &'a [Column],
        pub exact_texts: bool,
    }

    pub fn translate(sql: &str, between: &Between<'_>) -> Option<(String, Vec<String>)> {
        let server = |engine: Engine| Server {
            engine,
            version: engine.facts().flavours[0].version,
        };
        let [mut source, target] = [between.source, between.target].map(|columns| TableSchema {
            columns: columns.to_vec(),
            ..TableSchema::default()
        });
        if !between.exact_texts && between.from != between.to {
            for column in &mut source.columns {
                column.collation.get_or_insert_with(|| "unknown".to_owned());
            }
        }
        let translator = Translator::new(server(between.from), server(between.to));
        let translated = translator
            .expression(sql, Purpose::Check, &source, &target)
            .ok()?;
        Some((translated.sql, translated.columns))
    }
}

pub mod cut {
    pub use crate::plan::split_and_loss_summary::{
        AcceptedLoss, SplitSummary as Cut, accepted_losses as accepted,
    };
}

pub mod cutover {
    pub use crate::cutover::{
        CutoverOperation as Act, CutoverTask as Move, ReverseReplication as Reverse,
        SequenceValue as Number, VerificationCoverage as Proven, WriteBlockMethod as Stop,
        check_lag as lag, decide_cutovers as decide, estimate_downtime_ms as estimated_stop_ms,
        is_caught_up as is_near,
    };

    pub mod back {
        pub use crate::cutover::reverse_replication_plan::{
            check_irreversible as closed, check_reverse_plan as check, converts_rows as is_mapped,
            filter_reverse_checks as only_where_asked, predict_reverse_check as foreseen,
            replication_job_spec as stream, verification_spec as comparing,
        };
    }

    pub mod definitions {
        pub use crate::cutover::schema_changes::{
            adjust_for_dropped_tables as beside_dropped, check_schema_changes as foreseen,
            check_unapplied_changes as left, is_applied_at_cutover as is_made,
            manages_target_keys as makes_keys, unreadable_catalog_warning as unknown,
            writing_objects as acting,
        };
    }

    pub mod numbers {
        pub use crate::cutover::sequence_values::map_sequence_values as carried;
    }
}

pub mod detached {
    pub use crate::cdc::detach_dropped_partitions::partitions_to_detach as partitions;
}

pub mod detect {
    pub use crate::control::failure_detector::{FailureDetector, WorkerHealth as Health};
}

pub mod digest {
    pub use crate::row::digest::{Digest, RowHasher};
}

pub mod directive {
    pub use crate::protocol::messages::{
        Ack, Directive, Directives, JobContext, Reconciliation, UnitProgress as Progress,
        WaitTimes as Busy, WorkOrder as Order, WorkUnitOutcome as Outcome, WorkerReport as Report,
        directive_summary as outline, reconcile, worker_directives as directives,
    };
}

pub mod endpoint {
    pub use crate::spec::endpoint::Endpoint;
}

pub mod engine {
    pub use crate::engine::{
        CaseFolding as Fold, CommentSupport as Comments, ConstraintSupport as Keys,
        EngineFacts as Facts, IdentifierLimit as Longest, IdentifierRules as Names,
        MappingContext as Ends, MappingDiagnostics as Mapping, ObjectBehavior as Objects,
        RenameOutcome as Renamed, ServerFlavor as Flavour, SyntaxRules as Lexis,
        TableInheritance as Kin, flavors_differ as other_flavour,
    };

    pub mod archive {
        pub use crate::engine::archive::{
            BackupPrefix as Part, BackupRef as Named, OBJECT_INDEX_KEY as OBJECTS,
            PARTITION_INDEX_KEY as PARTITIONS, PlannedArchive as Planned, RecoveryTarget as Until,
            archive_location as place, describe_backup_ref as shown, parse_planned_url as planned,
            parse_recovery_time as time, to_planned_url as as_planned,
            url_database_name as database, url_for_engine as taking,
        };
    }

    pub mod catalogue {
        pub use crate::engine::mapping::documented_type_list::{
            BYTES, TEXT, TypeEntries as Entries, TypeEntry as Entry, binary, chars, decimal,
            engine_types as of, example_enum_values as values, int, unsigned,
        };
    }

    pub mod keys {
        pub use crate::engine::mapping::indexes_and_keys::{
            ReferencingTables as Referring, drop_prefixes, drop_special_indexes,
            find_referenced_table as place_of, is_in_unique_key as is_unique, map_foreign_keys,
            note_collations, omitted_foreign_key_note as not_made, resolve_name as called,
            set_primary_key_not_null as not_null_keys, type_name,
            unsupported_foreign_key_reason as obstacle,
        };
    }

    pub mod names {
        pub use crate::engine::identifiers::shorten_identifier as shorten;
    }

    pub mod spelling {
        pub use crate::engine::type_name_parser::{
            ParsedTypeName as Spelled, contains_word as mentions, is_text_type_name as is_texty,
            parse_canonical_type as canonical,
        };
    }

    pub mod theirs {
        pub use crate::engine::driver_url_conversion::{
            OptionTranslation as Said, RawUrlOption as Theirs, UrlComponent as Part,
            normalize_url as ours,
        };
    }

    pub mod url {
        pub use crate::engine::url_encoding::{
            decode_component as decoded, encode_component as encoded,
            equal_ignoring_tls as is_same_place,
        };
    }
}

pub mod epoch {
    pub use crate::protocol::lease::{Epoch, Lease, TxnId, WorkUnit as Unit};
}

pub mod expression {
    pub use crate::transform::expression::{
        Expression, cell_to_cel_value as bind, unknown_column_message as no_column,
    };

    pub mod computed {
        pub use crate::transform::expression::computed_column::write_computed_value as write;
    }
}

pub mod family {
    pub use crate::schema::table_hierarchy::{
        TableHierarchy as Family, direct_parent_names as above, partition_parent_names as wholes,
    };
}

pub mod fault {
    pub use crate::base::fault_injection::{
        EnabledFault as Armed, Fault, FaultAction as Action, FaultRegistry as Armory,
        parse_faults as parse,
    };
}

pub mod fidelity {
    pub use crate::plan::data_loss::{
        ColumnVerdict, Fidelity as Verdict, Loss, LossAcceptance as Acceptance, PossibleLoss,
    };
}

pub mod id {
    pub use crate::base::id::{JobId, JobUid, Millis, PartitionNo, TableNo, TaskNo, WorkerId};
}

pub mod job {
    pub use crate::spec::job::{
        BackupChainRole as Chain, ConnectionLimits as Parallel, DriftMode,
        DroppedTablePolicy as Dropped, Endpoint, FollowMode, IncrementalBase as Since,
        JobPurpose as Purpose, JobSpec, OptionChange as Change, ReloadSpec as Reload, SecretRef,
        SpecProblem as Problem, THROTTLE_KEY as THROTTLE, TargetMode, VerifyMode,
        diff_specs as changes, exact_pattern as only, is_same_migration as is_one_migration,
    };

    pub mod archive {
        pub use crate::spec::job::backup_options::{
            BackupChainRole as Chain, IncrementalBase as Since, archive_problems as problems,
        };
    }
}

pub mod job_file {
    pub use crate::base::byte_size::parse_bytes;
    pub use crate::base::did_you_mean::closest_match as nearest;
    pub use crate::spec::job_file::{
        ConfigEntry as Entry, ConfigNode as Node, ConfigValue as Value, FileProblem,
        JOB_FILE_VERSION as VERSION, diff_throttle as differences, flatten_tree as flat,
        has_password, has_secret_option, merge_tree as merge, parse_job_file as read,
        read_throttle, remove_key as remove, throttle_to_tree as tree,
        unknown_throttle_keys as unknown_keys,
    };
}

pub mod json {
    pub use crate::row::json_normalization::{
        canonical_json as canonical, is_valid_json as is_document,
    };
}

pub mod limits {
    pub use crate::base::limits::{
        APPLY_BUFFER_BYTES as FOLLOW_SET_BYTES, APPLY_BUFFER_ROWS as FOLLOW_SET_ROWS, ATTEMPTS_MAX,
        BATCH_BYTES, BATCH_QUEUE, BATCHES_IN_FLIGHT, BEGIN_DEADLINE_MS, BOUND_BYTES_MAX,
        BUCKET_BYTES, BUCKETS_PER_TABLE_MAX, CATALOG_DEADLINE_MS, CELL_BYTES_MAX,
        COMMANDS_PER_ENTRY_MAX, COMMIT_DEADLINE_MS, COMPARE_KEYS_MAX, COMPARE_LOG_DEADLINE_MS,
        CONNECT_DEADLINE_MS, CONTEXT_DEADLINE_MS, COORDINATORS_KNOWN_MAX,
        CUTOVER_CATCH_UP_MS as CUTOVER_NEAR_MS, CUTOVER_EXCESS_LAG_MS as CUTOVER_BEHIND_MS,
        CUTOVER_PREPARE_MS, CUTOVER_STEADY_MS, CUTOVER_VERIFY_BYTES as CUTOVER_PROVE_BYTES,
        CUTOVER_VERIFY_TABLES as CUTOVER_PROVE_TABLES, DDL_DEADLINE_MS as DEFINE_DEADLINE_MS,
        DIAL_BACKOFF_CAP_MS as ATTEND_BACKOFF_CAP_MS, DIAL_DEADLINE_MS as ATTEND_DEADLINE_MS,
        DIFFERENCES_PER_JOB, DIFFERENCES_PER_RANGE, DRAIN_MS, ENDED_JOBS_MAX, EVENTS_MAX,
        FINAL_SCHEMA_CHECKS_MAX as LAST_LOOKS_MAX, FOLLOW_AHEAD_BYTES, FOLLOW_ATTEMPTS_MAX,
        FOLLOW_BEHIND_MS, FOLLOW_EVENTS_QUEUE, FOLLOW_IN_SYNC_MS,
        FOLLOW_LAG_UNKNOWN_MS as FOLLOW_UNHEARD_MS, FOLLOW_LINGER_MS, FOLLOW_LOG_STATE_MS,
        FOLLOW_STALL_MS as FOLLOW_PATIENCE_MS, FOLLOW_STEADY_MS, FOLLOW_UNREAD_MS,
        IDLE_CHECKPOINT_MS as FOLLOW_IDLE_MARK_MS, LATE_WRITE_CHECK_VALID_MS as CUTOVER_LOOKED_MS,
        LEADER_SILENCE_MS, LEASE_CONFIRM_WAIT_MS as FRESH_WAIT_MS, LEASES_REMEMBERED_MAX,
        LOAD_MS_MAX, LOCK_WAIT_MS, LOG_HEARTBEAT_MS, LOG_SILENCE_MS, LONG_ROW_BYTES,
        LONG_ROW_WAIT_MS, LONG_ROWS_BYTES, Limits, MESSAGE_BYTES_MAX, OPEN_TRANSACTIONS_WAIT_MS,
        PAIRED_ROWS_MAX, PARTITION_BYTES, PARTITIONS_MAX, POSITION_WAIT_MS, PREPARED_QUEUE,
        RECHECK_DELAY_MS as LOOK_AGAIN_MS, RECHECK_ROUNDS as LOOK_AGAIN_ROUNDS,
        RELOAD_CAUGHT_UP_MS as RELOAD_NEAR_MS, RELOAD_ROUNDS_MAX, RELOADS_IN_A_ROW_MAX,
        REPAIR_BYTES, REPAIR_ROWS, REPORT_INBOX_MAX, REPORT_INTERVAL_MS, REPORTS_REMEMBERED_MAX,
        SAMPLES_AT_ONCE, SCHEMA_POLL_MS as LOOK_FOR_TABLES_MS, SHUTDOWN_ACK_MS as GOODBYE_MS,
        SNAPSHOT_CHUNK_BYTES, SPLIT_BYTES_MIN, SPOOL_BYTES_MAX, SPOOL_MEMORY_BYTES as GROUP_BYTES,
        STATEMENT_DEADLINE_MS, STOP_DECISION_MS, TICK_MS, TRANSFER_DEADLINE_MS,
        TRIGGER_LOCK_TIMEOUT_MS as GUARDS_PATIENCE_MS, UNIT_STOP_MS, VALUE_SHOWN_BYTES,
        VERIFY_BOUNDS_BYTES_MAX, VERIFY_PARTS_MAX, WRITE_BLOCK_WAIT_MS as GATE_WAIT_MS,
    };
}

pub mod mapping {
    pub use crate::compat::engine::catalogue;
    pub use crate::engine::type_name_parser::parse_canonical_type as canonical_of;
    pub use crate::plan::mapping::{
        MappedTables as Mapped, TableOrigin as Origin, find_cast as cast_of, find_origin as origin,
        flavors_differ as other_flavour, map_tables, map_tables_onto_existing as map_onto,
        prepare_canonical_read as as_read, refresh_accepted_losses as accept_anew,
    };

    pub mod page {
        pub use crate::plan::mapping::types_doc_page::render_types_page as types;
    }
}

pub mod naming {
    pub use crate::plan::naming::{
        ParentTableIndex as Parents, UnmappedSchema as Unmapped, add_case_renames as onto,
        case_mismatched_tables as missed, check_schema_renames as refuse_moves, default_schema,
        default_schema_rename as default_move, is_shadow_table as is_helper, schema_in_target,
        schema_renames as moves, selectable_tables as candidates, shell_word as as_typed,
        target_table_ref as target,
    };
}

pub mod nearest {
    pub use crate::base::did_you_mean::closest_match as nearest;
}

pub mod partition {
    pub use crate::plan::partitioner::{
        TableSplit as Split, bucket_count as buckets_of, class_of, hash_bucket,
        partition_count as partitions_of,
    };
}

pub mod plan {
    pub use crate::plan::{
        LoadSummary as Loaded, build_plan as plan, build_plan_among as plan_among,
        not_migrated_note as not_carried, thin_bounds as thin,
        with_applicable_rules as with_own_rules, with_planned_rules as as_planned,
    };
}

pub mod retry {
    pub use crate::base::retry::backoff_ms as wait_ms;
}

pub mod revision {
    pub use crate::cdc::refresh_planned_objects::{
        apply_revision as revise, former_objects as earlier, is_fixed_by_revision as makes,
        revised_objects as of, revises_objects as is_asked,
    };
}

pub mod rules {
    pub use crate::spec::transform_rules::{
        ColumnRule, ComputedColumn, HASH_CHARS, Mask, SecretRef, TableRule, Trim, TypeCast,
    };
}

pub mod schedule {
    pub use crate::control::scheduler::schedule;
}

pub mod schema {
    pub use crate::schema::{
        CdcAvailability as LogFacts, ExistingObjects as There, GeneratedExpression as Generated,
        PartialIndex as Partial, PartitionRole as Member, WriteCounters as SourceMark,
    };

    pub mod needs {
        pub use crate::schema::object_dependencies::{
            objects_for_tables as of_chosen, resolve_table_dependencies as settle,
        };
    }
}

pub mod shape {
    pub use crate::transform::table_schema::{
        TransformedTable as Shaped, TransformedTables as Shaping,
        reject_mask_leaks as refuse_unmasked, rename_object_schemas as renamed,
        transform_objects as objects, transform_tables as shape,
        transform_tables_among as shape_among,
    };
}

pub mod size {
    pub use crate::base::byte_size::parse_bytes;
}

pub mod state {
    pub use crate::state::{
        CopyConsistency as SourceProof, CutoverAttempt as Cutover, CutoverStep as Step,
        DecidedTransaction as Decided, PartitionStage as Stage, cutover_refusal as refusal,
        downtime_exceeded as too_long,
    };
}

pub mod status {
    pub use crate::status::{
        DifferingRangeStatus as DifferingStatus, JobListEntry as JobLine,
        PeerListEntry as PeerLine, StepDuration as StepTook,
        TransactionListEntry as TransactionLine, VerificationBasis as TableProof,
        event_to_json as event_line,
    };
}

pub mod task {
    pub use crate::protocol::task::{
        CdcStopPoint as FollowTo, CompareResult as Compared, DrainTask as Drain,
        PartitionRun as Part, ResolveUnit, SchemaCheckResult as Survey, TableSwapTask as Join,
        TargetRangeScan as TargetCut, TaskKind, TaskResult, WriteDetectionResult as Settled,
    };
}

pub mod throttle {
    pub use crate::throttle::{
        ClusterThrottle as Throttles, FULL_SHARE as WHOLE, HeldShare as Held,
        LatencyProbe as Probe, LoadLimits as Loads, LoadMeasurements as Seen, MetricValue as Level,
        MonitorAssignment as Watch, MonitoredSide as End, PollResult as Answer, RateLimit as Rate,
        RateShares as Shares, SHARE_VALIDITY_MS as KEEP_MS, ScheduledLimit as Ahead,
        SchedulingLimits as Gate, ShareHolder as Place, ThrottleCheck as Subject,
        ThrottleClass as Obeys, ThrottleDirectives as Orders, ThrottleReason as Reason,
        ThrottleRecord as Throttled, ThrottleReport as Obeyed, ThrottleSettings as Throttle,
        TimeOfDay as Clock, TimeWindow as Window, Weekdays as Days, WorkerAllowance as Pace,
        estimate_remaining_ms as time_left, forecast_limits as ahead,
        format_bytes_rate as bytes_rate, format_duration_ms as time, format_rows_rate as rows_rate,
        is_time_zone as is_zone, parse_duration_ms as parse_time, throttle_class as obeys,
    };
}

pub mod transform {
    pub use crate::spec::transform_rules::HASH_CHARS;
    pub use crate::transform::NotNullRemedy as Freed;
    pub use crate::transform::expression::unknown_column_message as no_column;

    pub mod uuid {
        pub use crate::transform::uuid_format::UuidFormat as Spelling;
    }

    pub mod computed {
        pub use crate::row::canonical_text::int_range;
        pub use crate::transform::expression::computed_column::write_computed_value as write;
    }
}

pub mod turn {
    pub use crate::control::leader_command_batch::{build_proposal as turn, due_commands as due};
}

pub mod two_phase {
    pub use crate::control::two_phase_commit::{
        commands_from_report as intake, decide_commits_and_plans as decide,
    };
}

pub mod value {
    pub use crate::row::batch::{CellCursor, Cells, DigestColumn, RowBatch, StoredAs as Held};
}

pub mod verify {
    pub use crate::verify::{
        DifferenceCounts as Counts, DifferenceKind as Class, RangeResult as Examined,
        RepairResult as Repaired, RowDifference as Difference,
    };

    pub mod fold {
        pub use crate::verify::checksum::{
            BUCKETS_MAX, BucketChecksum as Bucket, CellEncoding as Words,
            RangeChecksums as Buckets, RowChecksummer as Folder, RowHashes as Hashes, buckets_for,
            cell_encoding as words_of,
        };
    }

    pub mod keys {
        pub use crate::verify::missing_key_constraints::{
            find_missing_keys as missing, missing_keys_failure as failure,
            should_verify_keys as are_due,
        };
    }

    pub mod pair {
        pub use crate::verify::row_diff::{
            RowMismatch as Suspect, RowMultiset as Rows, RowPreview as Shown,
            classify_key as classes, count_mismatches as counts, describe_mismatch as difference,
            key_fingerprint as state, pair_rows as pair,
        };
    }

    pub mod plan {
        pub use crate::verify::planner::plan_verification as plan;
    }

    pub mod schema {
        pub use crate::verify::schema_diff::diff_schemas as differences;
    }

    pub mod since {
        pub use crate::verify::schema_drift_and_failures::{
            RELOAD_DROPPED_HINT as AS_IT_IS, altered_table_differences as left,
            changes_affecting_data as lost, drift_failure as failure, drift_note as note,
            dropped_on_source as gone, recopy_remedy as again, replan,
            row_differences_failure as differences, source_schema_changes as changed,
            summarize_differences as listed, unapplied_changes as lacking,
        };
    }
}

pub mod view {
    pub use crate::control::cluster_observations::{
        CdcProgressHistory as FollowSeen, ChangeRates, ClusterView, WorkerView,
    };
}

/// Implements `Dialect::default_function`. The signature needs static strings, so each of the few
/// distinct translations is kept once.
pub(crate) fn default_function(
    title: &str,
    name: &str,
    canonical: &crate::schema::CanonicalType,
    version: &str,
) -> Option<&'static str> {
    use std::collections::BTreeSet;
    use std::sync::Mutex;

    use crate::schema::{Column, Engine, TableSchema};
    use crate::sql::translate::{Purpose, Server, Translator};
    static KEPT: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());

    let to = Engine::ALL
        .into_iter()
        .find(|engine| engine.title() == title)?;
    let table = TableSchema {
        columns: vec![Column::new("", "", canonical.clone())],
        ..TableSchema::default()
    };
    let call = format!("{name}()");
    let translated = Engine::ALL.into_iter().find_map(|engine| {
        let translator = Translator::new(
            Server {
                engine,
                version: "",
            },
            Server {
                engine: to,
                version,
            },
        );
        translator
            .expression(&call, Purpose::Default(0), &table, &table)
            .ok()
    })?;
    let mut kept = KEPT.lock().ok()?;
    let sql = kept
        .get(translated.sql.as_str())
        .copied()
        .unwrap_or_else(|| translated.sql.leak());
    kept.insert(sql);
    Some(sql)
}
