//! Hidden re-exports that keep the paths of released versions valid for external programs. Code in
//! this workspace uses the current paths.

#![allow(deprecated)]

pub use crate::{WorkerPermissions as Asks, WorkerStats as Figures};

pub mod bench {
    pub use crate::bench::{CopyCodec as Shape, CopyField as Field, TextCopyEncoder as Encoder};

    pub mod infile {
        pub use connector_mysql::load::infile_encoder::{FORMAT, stream};
    }
}

pub mod checks {
    pub use crate::preflight::{
        OverwrittenTable as Doomed, before_job, blocking_error as in_the_way,
        find_overwritten_tables as doomed, run, warning_notes as notes, worst_grade as worst,
    };

    pub mod kin {
        pub use crate::preflight::same_database::{
            check, ensure_distinct as refuse, share_read_only_scope as are_closed_together,
        };
    }

    pub mod rehearsal {
        pub use crate::preflight::ddl_dry_run::{check, is_required as is_due};
    }
}

pub mod connector {
    pub use connector_base::{
        ApplierRequest as ApplyWork, BatchSize as Portion, CaptureSetupRequest as SecureWork,
        CdcResource as Kept, CdcSource as Followable, ChangeStream, CheckRequest,
        ClientCertificate, CutoverRole as Place, DatabaseIdentity as Signs,
        DdlDryRunResult as Rehearsed, DdlRequest as DefineWork, ExternalWrites as Others,
        FetchRequest, HostInfo as Machine, IdentityMarker as Sign, Inspection,
        LeaseCheck as Current, LoadProbe as Gauge, LookupSnapshot as Held,
        MemoryReservation as Room, PROBE_LOCK_TIMEOUT as LOCK_WAIT, ReadRequest,
        RecoveryOutcome as Recovered, RejectedDefinition as Refused, ResolveRequest as ResolveWork,
        Role, SnapshotRowFetcher as Past, SourceReader, SourceTransaction as Origin, StreamRequest,
        TableSwap as Exchange, TargetApplier, TargetConnector as Writable,
        TargetTableState as Occupied, TargetWriter, WaitCondition as Waiting,
        WriteBaselineRequest as WatchWork, WriteBlockRequest as GuardWork,
        WriteBlocker as Guardable,
    };

    pub use crate::connector::staging_plan as beside;

    pub mod archive {
        pub use connector_archive::{
            ArchiveConnector as Archive, StoreFolder as Bucket, new_backup_name as name_for,
        };

        pub mod bucket {
            pub use connector_archive::store::object_operations::{
                ListedObject as Entry, ObjectCreateOutcome as Created, StoreFolder as Bucket,
            };
        }

        pub mod check {
            pub use connector_archive::restore::integrity_check::{
                ChecksumSample as Depth, DamagedFile as Damage, IntegrityReport as Checked,
                check_integrity as check,
            };
        }

        pub mod keepers {
            pub use connector_archive::incremental::log_retention_markers::LogRetentionMarkers as Keepers;
        }

        pub mod parent {
            pub use connector_archive::incremental::parent_validation::{
                check_database, check_tables, link_to_parent as fitted,
                manifest_end_position as secured, read_end_position as end_of,
            };
        }

        pub mod shelf {
            pub use connector_archive::backup::backup_catalog::{
                BackupState as State, BackupSummary as Summary, ChainLink as Link,
                IncompleteBackup as Remnant, ListedBackup as Shelved, abandon_backup as give_up,
                backup_folder as folder_of, current_time as now, delete_abandoned_files as sweep,
                delete_backup as delete, filter_orphan_files as strays_of,
                find_manifest as finished, latest_backup as latest, list_backups as backups,
                list_orphan_files as strays, load_chain as chain, publish_manifest as publish,
                require_manifest as manifest, resolve_backup as choose,
                source_database as database,
            };
        }
    }

    pub mod changes {
        pub use connector_base::api::change_stream_and_applier::{
            AddedColumn as Added, ApplierRequest as ApplyWork, CaptureSetupRequest as SecureWork,
            ChangeEvent as Event, ChangeStream, DdlEffect as Effect, FetchRequest,
            SKIP_ALL_CHANGES as ALWAYS, SchemaChangeEvent as Drift, SourceTransaction as Origin,
            StoredCheckpoints as Marks, StreamRequest, TableSwap as Exchange, TargetApplier,
            WRITE_BASELINE_LANE as WATCHED, changed_defaults as other_defaults,
            is_change_skipped as passes, obsolete_indexes as lost_indexes,
            parse_checkpoint as mark_of,
        };
    }

    pub mod demo {
        pub use connector_sqlite::demo_database::{
            DemoTableChecksum as TableProof, checksum_tables as proof,
            create_demo_database as create,
        };
    }

    pub mod guard {
        pub use connector_base::api::write_block::{
            BLOCK_TRIGGER_PREFIX as GUARDS, CutoverRole as Place,
            WriteBaselineRequest as WatchWork, WriteBlockRequest as GuardWork,
            WriteBlocker as Guardable,
        };
    }

    pub mod identity {
        pub use connector_base::api::database_identity::{
            DatabaseIdentity as Signs, IdentityMarker as Sign, random_lock_id as lock_name,
        };
    }

    pub mod mysql {
        pub use connector_mysql::MysqlConnector as Mysql;

        pub mod binlog {
            pub mod compress {
                pub use connector_mysql::cdc::binlog::decompression::{
                    decompress_event as uncompress, decompress_value as uncompress_value,
                };
            }

            pub mod ddl {
                pub use connector_mysql::cdc::statement_classifier::{
                    AffectedTables as Touched, DmlStatement as Written, StatementClass as Meaning,
                    TableResolver as Names, Xid, classify_statement as meaning,
                };
            }

            pub mod facts {
                pub use connector_mysql::cdc::prerequisites::{
                    binlog_unusable_error as unusable, check_cdc_prerequisites as log_facts,
                    check_cdc_privileges as rights, check_cdc_tables as of_tables, is_replica,
                    logs_cascades, recheck_altered_tables as altered,
                };
            }

            pub mod group {
                pub use connector_mysql::cdc::stream::transaction_buffer::{
                    BufferedEvents as Frames, DriftNotice as Notice, EventGroup as Group, Gtid,
                };
            }

            pub mod gtid {
                pub use connector_mysql::cdc::binlog::gtid_set::GtidSet as Executed;
            }

            pub mod kept {
                pub use connector_mysql::cdc::binlog::retention::{
                    BinlogRetention as Kept, RetentionSetting as Rule, read_retention as kept,
                };
            }

            pub mod log {
                pub use connector_mysql::cdc::binlog::status_queries::{
                    BinlogFile as LogFile, BinlogStatus as Status, SqlResult as Asked,
                    binlog_disabled_error as off, binlog_end_position as end,
                    binlog_status as status, classify_dump_error as refused,
                    coordinates_to_position as bare, gtids_at as executed_at,
                    list_binlog_files as files, query_with_fallback as either, replica_id,
                    replica_uuid, require_binlog_reaches as reaches,
                    resolve_user_position as given, server_identity as identity,
                    validate_position as check,
                };
            }

            pub mod position {
                pub use connector_mysql::cdc::binlog::position::{
                    BinlogCoordinates as Point, BinlogPosition as Place, file_number,
                    parse_position_order as order_of,
                };
            }

            pub mod row {
                pub use connector_mysql::cdc::decode::rows_event::RowDecoder;
            }

            pub mod rows {
                pub use connector_mysql::cdc::decode::transaction_decoder::{
                    ChangeBatchDecoder as Rows, RowEventKind as Kind, TRUNCATE,
                    TableIdCache as Known, row_event_kind as kind, table_id,
                    table_map_names as names_of,
                };
            }

            pub mod secure {
                pub use connector_mysql::cdc::start_position_and_lag::{
                    binlog_state as log_state, establish_start_position as secure,
                    probe_binlog_access as try_stream, release_dump_session as release,
                };
            }

            pub mod source {
                pub use connector_mysql::cdc::binlog::event_receiver::BinlogReceiver as Source;
            }

            pub mod statement {
                pub use connector_mysql::cdc::binlog::query_event::BinlogStatement as Statement;
            }

            pub mod stream {
                pub use connector_mysql::cdc::stream::BinlogChangeStream as Stream;
            }

            pub mod value {
                pub use connector_mysql::cdc::decode::value::{
                    BinlogColumnDecoder as Cell, BinlogEncoding as Wire, LONGLONG, TIMESTAMP2,
                };

                pub mod charset {
                    pub use connector_mysql::catalog::charset_conversion::{
                        Charset, MultibyteCharset as Wide,
                    };
                }
            }

            pub mod witness {
                pub use connector_mysql::cdc::external_write_scan::{
                    WatchedTables as Tables, WriteScanResult as Heard, scan_external_writes as hear,
                };
            }
        }

        pub mod infile {
            pub use connector_mysql::load::infile_encoder::{FORMAT, stream};
        }
    }

    pub mod others {
        pub use connector_base::api::external_write_check::{
            ExternalWrites as Others, check_external_writes as judged, format_time_ago as ago,
        };
    }

    pub mod own {
        pub use connector_base::shared::connection::own_statement_counts::{
            counts_by_server as by_server, process_id as process,
            record_savepoint as count_savepoint, record_statement as count,
            register_alias as is_also, savepoint_count as savepoints, server_address as server,
            statement_count as sent,
        };
    }

    pub mod pieces {
        pub use connector_base::api::large_objects::{
            LargeObjectChunk as Piece, LargeObjectCursor as Read,
        };
    }

    pub mod postgres {
        pub use connector_postgres::Postgres;

        pub mod copytext {
            pub use connector_postgres::connection::copy_format::text_copy::{
                CopyField as Field, TextCopyEncoder as Encoder, adopt_row, decode_cell, decode_row,
                escape, needs_escape as is_escaped, unescape,
            };
        }

        pub mod types {
            pub use connector_postgres::connection::copy_format::column_codec::{
                CopyCodec as Shape, TypeCategory as Kind, VALUE_FORMAT_SETTINGS as VALUES_PINNED,
                bit_width, codec_for as shape, select_expression as select, type_category as kind,
            };
        }
    }

    pub mod search {
        pub use connector_base::api::foreign_key_row_search::{
            RowSearch as Search, SearchCondition as Among, columns_at, columns_named,
            find_table_plan as planned, orphan_condition as orphans,
        };
    }

    pub mod sqlite {
        pub use connector_sqlite::SqliteConnector as Sqlite;

        pub mod demo {
            pub use connector_sqlite::demo_database::{
                DemoTableChecksum as TableProof, checksum_tables as proof,
                create_demo_database as create,
            };
        }
    }
}

pub mod hook {
    use common::cutover::{Hook, HookCall};
    use connector_base::{LeaseCheck, Result};

    use crate::policy::WorkerPolicy;

    pub async fn run(
        hook: &Hook,
        call: &HookCall,
        may_exec: bool,
        current: &LeaseCheck,
    ) -> Result<()> {
        crate::task::cutover::hooks::run(hook, call, &WorkerPolicy::new(None, may_exec), current)
            .await
    }
}

pub mod preview {
    pub use crate::preflight::plan_preview::{Preview, ddl, preview};
}

pub mod secret {
    pub use connector_base::shared::connection::secrets::Secrets;
}

pub mod slots {
    pub use crate::replication_slot_admin::{drop, list};
}
