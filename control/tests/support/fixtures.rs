//! Catalogs and task results for tests without databases. The coordinator tests and the benchmarks
//! include this file too, and each user needs only part of it.

#![allow(dead_code)]

use common::protocol::task::{SchemaCheckResult, TaskKind, TaskResult, WriteDetectionResult};
use common::schema::{
    CanonicalType, Catalog, Column, EndpointFacts, Engine, InspectedTable, TableSchema,
    WriteCounters,
};

/// Returns a 64-bit integer column that is not nullable.
pub fn integer_column(name: &str) -> Column {
    let canonical = CanonicalType::Int {
        bits: 64,
        unsigned: false,
    };
    Column {
        nullable: false,
        ..Column::new(name, "INTEGER", canonical)
    }
}

/// Returns a table whose only column is the primary key `id`.
pub fn table_schema(name: &str, rows_estimate: u64, bytes_estimate: u64) -> TableSchema {
    TableSchema {
        name: name.to_owned(),
        columns: vec![integer_column("id")],
        primary_key: vec!["id".to_owned()],
        rows_estimate,
        bytes_estimate,
        ..TableSchema::default()
    }
}

/// Describes a SQLite endpoint with the given capabilities.
pub fn endpoint_facts(durable_prepare: bool, writers_max: u32) -> EndpointFacts {
    EndpointFacts {
        archive: None,
        folds_names: false,
        engine: Engine::Sqlite,
        version: "3".to_owned(),
        durable_prepare,
        writers_max,
        has_unknown_encoding: false,
        schema: None,
    }
}

/// Returns a catalog of `tables`, with no other objects and no change log.
pub fn catalog(
    source: EndpointFacts,
    target: EndpointFacts,
    tables: Vec<InspectedTable>,
) -> Catalog {
    Catalog {
        source,
        target,
        tables,
        objects: Vec::new(),
        mark: Some(WriteCounters("1".to_owned())),
        log: None,
        there: None,
        notes: Vec::new(),
        servers: None,
        findings: Default::default(),
    }
}

/// Returns the result of a successful task in a bulk copy of an idle source. Panics for inspection,
/// CDC and comparison tasks, whose results the caller must provide.
pub fn copy_task_result(task: &TaskKind) -> TaskResult {
    match task {
        TaskKind::Inspect { .. }
        | TaskKind::Secure
        | TaskKind::Reconcile
        | TaskKind::Follow { .. }
        | TaskKind::RetainLog(_)
        | TaskKind::FailOver(_)
        | TaskKind::Resync(_)
        | TaskKind::Join(_)
        | TaskKind::Cutover(_)
        | TaskKind::Drain(_)
        | TaskKind::Compare { .. }
        | TaskKind::CountRows(_)
        | TaskKind::Examine { .. }
        | TaskKind::Repair { .. } => unreachable!("{task:?} has no default result"),
        TaskKind::Catalogue { .. } => TaskResult::Surveyed(SchemaCheckResult::default()),
        TaskKind::Batch(members) => {
            TaskResult::Batch(members.iter().map(copy_task_result).collect())
        }
        TaskKind::ProbeWrites { .. } => TaskResult::Probed(WriteDetectionResult::Unmoved, None),
        TaskKind::Settle { .. } => TaskResult::Settled(WriteDetectionResult::Unmoved),
        TaskKind::Verify { expected, .. } => TaskResult::Digested(*expected),
        TaskKind::Resolve { .. } => TaskResult::Resolved {
            committed: 0,
            rolled_back: 0,
        },
        TaskKind::Create
        | TaskKind::Release
        | TaskKind::Key { .. }
        | TaskKind::Index { .. }
        | TaskKind::EarlyIndexes { .. }
        | TaskKind::Analyze { .. }
        | TaskKind::ForeignKeys { .. }
        | TaskKind::Drop { .. }
        | TaskKind::LargeObjects { .. }
        | TaskKind::TakeBack
        | TaskKind::Snapshot(_)
        | TaskKind::Objects => TaskResult::Done,
        TaskKind::CompareViews { .. } => TaskResult::Ported(Vec::new()),
    }
}
