//! Conformance tests for CDC batches that span several tables, and for large and long-running jobs.

use common::base::error_code::{Code, ErrorClass};
use common::base::id::{TableNo, TaskNo};
use common::cdc::Checkpoint;
use common::cdc::net_changes::NetChanges;
use common::protocol::lease::Epoch;
use connector_base::api::change_stream_and_applier::format_checkpoint;
use connector_base::{ApplierRequest, LeaseCheck, ReadRequest, Result, TargetApplier};

use super::apply_assertions::read_sorted;
use super::backend::TestBackend;
use super::fixture::ConformanceFixture;
use crate::support::net_changes::{ApplyNetChanges, Row, no_changes, push_row, text};

async fn start_applier(
    case: &ConformanceFixture<'_>,
    task: u32,
    epoch: u32,
) -> Result<Box<dyn TargetApplier>> {
    let work = ApplierRequest {
        job: case.job.clone(),
        task: TaskNo(task),
        epoch: Epoch(epoch),
        lane: 0,
        tables: case.plan.tables.clone(),
        current: LeaseCheck::always(),
    };
    let mut applier = case.writable().applier(work).await?;
    applier.begin().await?;
    Ok(applier)
}

async fn first_table_rows(case: &ConformanceFixture<'_>) -> Vec<Row> {
    let request = ReadRequest::target(case.table());
    read_sorted(case.target.as_ref(), request)
        .await
        .expect("read")
}

/// Returns the changes that insert 20 rows into each of three tables, or that update them.
fn three_tables(value: &str, updates: bool) -> Vec<NetChanges> {
    let mut batch: Vec<_> = (0..3).map(|table| no_changes(table, 2, 1)).collect();
    for changes in &mut batch {
        for id in 100..120 {
            push_row(&mut changes.inserts, &[text(id), text(value)]);
            if updates {
                push_row(&mut changes.deletes, &[text(id)]);
            }
        }
    }
    batch
}

pub async fn failed_batch_names_its_table_and_row(backend: &dyn TestBackend) {
    let create = |name| format!("CREATE TABLE {name} (id INTEGER PRIMARY KEY, v VARCHAR(9));");
    let tables = ["a", "b", "c"].map(create).concat();
    let Some(case) = ConformanceFixture::with_tables(backend, "batch", &tables).await else {
        return;
    };
    let lanes = [(0, "first".to_owned())];
    let mut applier = start_applier(&case, 3, 1).await.expect("begun");
    let mut first = three_tables("old", false);
    push_row(&mut first[1].inserts, &[text(777), None]);
    applier
        .apply_changes(first.into_iter().map(Into::into).collect(), Some(&lanes))
        .await
        .expect("applied");
    applier.commit(&lanes).await.expect("committed");
    let before = first_table_rows(&case).await;

    let [mut missing, mut duplicate, mut invalid] = ["new"; 3].map(|new| three_tables(new, true));
    push_row(&mut missing[1].deletes, &[text(555)]);
    push_row(&mut duplicate[1].inserts, &[text(777), None]);
    let mut failures = vec![(missing, "555", true), (duplicate, "777", true)];
    if case.is_multi_writer() {
        // A server may reject invalid text before it runs any statement of the request.
        push_row(&mut invalid[1].inserts, &[text(999), Some(vec![0xff])]);
        failures.push((invalid, "999", false));
    }
    for (batch, row, is_mismatch) in failures {
        applier = start_applier(&case, 3, 1).await.expect("begun");
        let failed = applier
            .apply_changes(batch.into_iter().map(Into::into).collect(), Some(&lanes))
            .await
            .expect_err(row);
        let failure = &failed.error.failure;
        assert_eq!(failed.table, Some(TableNo(1)), "{failure}");
        assert_eq!(
            failure.code == Code::ReplayMismatch,
            is_mismatch,
            "{failure}"
        );
        assert!(
            failure.what.contains("table b") && failure.what.contains(row),
            "{failure}"
        );
        applier.commit(&lanes).await.expect_err("poisoned");
        assert_eq!(first_table_rows(&case).await, before);
    }
}

pub async fn keyless_deletes_remove_exactly_the_given_copies(backend: &dyn TestBackend) {
    let table = "CREATE TABLE t (a INT, b VARCHAR(9)); CREATE INDEX by_a ON t (a, b)";
    let Some(mut case) = ConformanceFixture::with_tables(backend, "copies", table).await else {
        return;
    };
    // Between SQLite databases, the plan would use the rowid as a key.
    let plan = &mut case.plan.tables[0];
    for schema in [&mut plan.source, &mut plan.target] {
        schema.primary_key.clear();
        schema.columns.retain(|column| column.name != "rowid");
    }
    let (mut inserts, mut deletes) = (no_changes(0, 2, 2), no_changes(0, 2, 2));
    let mut expected = Vec::new();
    for no in 0..1_800 {
        let texts = [text("x"), text("X"), text("x "), text(""), None];
        let row = vec![text(no / 5).filter(|_| no >= 5), texts[no % 5].clone()];
        // Delete none, some or all of six copies.
        for copy in 0..6 {
            push_row(&mut inserts.inserts, &row);
            if copy < no % 7 {
                push_row(&mut deletes.deletes, &row);
            } else {
                expected.push(row.clone());
            }
        }
    }
    expected.sort();
    inserts.truncate = true;
    for is_indexed in [false, true] {
        if is_indexed {
            let index = case.ddl_work(1, case.index_task());
            super::job_steps::run_ddl(case.target.as_ref(), index)
                .await
                .expect("indexed");
        }
        let mut applier = start_applier(&case, 3, 1).await.expect("begun");
        applier.apply(inserts.clone()).await.expect("inserted");
        applier.apply(deletes.clone()).await.expect("deleted");
        applier.commit(&[]).await.expect("committed");
        assert!(
            first_table_rows(&case).await == expected,
            "indexed: {is_indexed}"
        );
    }
}

pub async fn owners_stay_ordered_beyond_65535_tasks_and_epochs(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "overflow").await else {
        return;
    };
    let owners = [
        (3, 65_534),
        (3, 65_535),
        (3, 70_000),
        (4, 1),
        (65_535, 5),
        (70_000, 1),
        (70_000, 2),
        (70_001, 1),
    ];
    let mut previous = (3, 1);
    let mut stale = start_applier(&case, 3, 1).await.expect("begun");
    for (task, epoch) in owners {
        let mut owner = start_applier(&case, task, epoch).await.expect("newer");
        stale.commit(&[]).await.expect_err("superseded");
        let refused = start_applier(&case, previous.0, previous.1).await.err();
        assert_eq!(
            refused.map(|error| error.class),
            Some(ErrorClass::Fenced),
            "{previous:?}"
        );
        owner.commit(&[]).await.expect("committed");
        (stale, previous) = (owner, (task, epoch));
    }
}

pub async fn checkpoint_of_many_tables_stays_small(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "bitmap").await else {
        return;
    };
    let checkpoint = Checkpoint {
        touched: (9..20_000).filter(|no| no % 7 != 0).map(TableNo).collect(),
        ..Checkpoint::default()
    };
    let stored = format_checkpoint(&checkpoint).expect("text");
    assert!(stored.len() < 6_000, "{}", stored.len());
    let mut applier = start_applier(&case, 3, 1).await.expect("begun");
    applier.commit(&[(0, stored)]).await.expect("committed");
    let read = case.writable().checkpoint(&case.job).await;
    assert_eq!(read.expect("read"), Some(checkpoint));
}
