//! Conformance tests for applying CDC changes. Each change is applied exactly once, is checked
//! against the fence, and commits in the same transaction as its checkpoint.

use common::base::error_code::{Code, ErrorClass};
use common::base::id::{TableNo, TaskNo};
use common::cdc::Checkpoint;
use common::cdc::net_changes::{NetChanges, RowPatch};
use common::plan::preflight_result::CheckScope;
use common::protocol::lease::Epoch;
use connector_base::api::change_stream_and_applier::WRITE_BASELINE_LANE;
use connector_base::{
    ApplierRequest, ExternalWrites, LeaseCheck, ReadRequest, TargetApplier, WriteBaselineRequest,
};
use test_support::wait::{secs, until};

use super::backend::TestBackend;
use super::fixture::ConformanceFixture;
use super::job_steps;
use crate::support::concurrent_writers::write_block_work;
use crate::support::interrupt_future::poll_at_most;
use crate::support::net_changes::{
    ApplyNetChanges, ExpectedTable, Row, XorShiftRng, batch_rows, no_changes, push_row, text,
};

const TABLE: &str = "CREATE TABLE t (id INTEGER NOT NULL PRIMARY KEY, u VARCHAR(30) NOT NULL UNIQUE, \
                     a INT, b VARCHAR(50))";

/// Opens an applier for the CDC task without calling `begin`.
async fn open_applier(
    case: &ConformanceFixture<'_>,
    epoch: u32,
    lane: u32,
) -> Box<dyn TargetApplier> {
    let work = ApplierRequest {
        job: case.job.clone(),
        task: TaskNo(3),
        epoch: Epoch(epoch),
        lane,
        tables: case.plan.tables.clone(),
        current: LeaseCheck::always(),
    };
    case.writable().applier(work).await.expect("opened")
}

async fn start_applier(
    case: &ConformanceFixture<'_>,
    epoch: u32,
    lane: u32,
) -> Box<dyn TargetApplier> {
    let mut applier = open_applier(case, epoch, lane).await;
    applier.begin().await.expect("begun");
    applier
}

/// Returns all rows of the target table, sorted.
async fn target_rows(case: &ConformanceFixture<'_>) -> Vec<Row> {
    let request = ReadRequest::target(case.table());
    let mut reader = case.target.read(request).await.expect("opened");
    let mut all = Vec::new();
    while let Some(batch) = reader.next().await.expect("read") {
        all.extend(batch_rows(&batch));
    }
    all.sort();
    all
}

fn single_insert(id: u64, strict: bool) -> NetChanges {
    let mut net = no_changes(0, 4, 1);
    push_row(&mut net.inserts, &[text(id), text(id), text(1), None]);
    net.strict = strict;
    net
}

pub async fn random_change_sets_match_the_model(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::with_tables(backend, "random", TABLE).await else {
        return;
    };
    let index = case.ddl_work(1, case.index_task());
    let indexed = job_steps::run_ddl(case.target.as_ref(), index).await;
    indexed.expect("indexed");
    let (mut model, mut rng) = (ExpectedTable::default(), XorShiftRng(7));
    let mut applier = start_applier(&case, 1, 0).await;
    for round in 0..30u64 {
        let size = if round % 3 == 0 { 400 } else { 5 };
        let net = model.random_changes(&mut rng, size);
        let missed = applier.apply(net).await.expect("applied");
        assert!(missed.is_empty());
        if round % 4 == 3 {
            let checkpoint = format!("mark '{round}\\");
            applier.commit(&[(0, checkpoint)]).await.expect("committed");
        }
    }
    let end = applier.commit(&[(0, "end".into())]).await;
    end.expect("committed");
    assert!(
        target_rows(&case).await == model.sorted(),
        "the target rows differ"
    );
    let checkpoints = open_applier(&case, 2, 0).await.begin().await;
    let checkpoints = checkpoints.expect("begun");
    assert_eq!(checkpoints.lanes.get(&0).map(String::as_str), Some("end"));
}

/// Asserts that applying `net` fails with a mismatch error that contains `named`, and that the
/// applier cannot commit afterwards.
async fn assert_mismatch(case: &ConformanceFixture<'_>, net: NetChanges, named: &str) {
    let mut applier = start_applier(case, 1, 0).await;
    let error = applier.apply(net).await.expect_err("it doesn't fit");
    assert_eq!(error.failure.code, Code::ReplayMismatch, "{error}");
    assert!(error.failure.what.contains(named), "{error}");
    applier.commit(&[]).await.expect_err("poisoned");
}

pub async fn strict_apply_reports_mismatched_rows(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::with_tables(backend, "strict", TABLE).await else {
        return;
    };
    let mut applier = start_applier(&case, 1, 0).await;
    for id in 0..300 {
        applier
            .apply(single_insert(id * 2, true))
            .await
            .expect("applied");
    }
    applier.commit(&[(0, "1".into())]).await.expect("committed");
    drop(applier);
    let mut deletion = no_changes(0, 4, 1);
    (100..110).for_each(|id| push_row(&mut deletion.deletes, &[text(id * 2)]));
    push_row(&mut deletion.deletes, &[text(211)]);
    assert_mismatch(&case, deletion.clone(), "211").await;
    assert_mismatch(&case, single_insert(4, true), "4").await;
    // Large batches use a different code path.
    let mut many = no_changes(0, 4, 1);
    for id in (0..200).map(|id| id * 2 + 1) {
        push_row(&mut many.inserts, &[text(id), text(id), None, None]);
    }
    push_row(&mut many.inserts, &[text(8), text("x"), None, None]);
    assert_mismatch(&case, many, "").await;
    let mut patch = no_changes(0, 4, 1);
    patch.patches.push(RowPatch {
        came: false,
        key: vec![b"7".to_vec()],
        cells: vec![(2, text(5))],
    });
    assert_mismatch(&case, patch.clone(), "7").await;
    let mut applier = start_applier(&case, 1, 0).await;
    (patch.strict, deletion.strict) = (false, false);
    let missed = applier.apply(patch).await.expect("returned");
    assert_eq!(missed, [[b"7".to_vec()]]);
    assert!(applier.apply(deletion).await.expect("applied").is_empty());
    applier.commit(&[(0, "2".into())]).await.expect("committed");
    assert_eq!(target_rows(&case).await.len(), 290);
}

pub async fn stale_applier_cannot_commit_changes_or_checkpoint(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::with_tables(backend, "follower", TABLE).await else {
        return;
    };
    let mut first = start_applier(&case, 1, 0).await;
    first.apply(single_insert(1, true)).await.expect("applied");
    first.commit(&[(0, "one".into())]).await.expect("committed");
    // Test a higher epoch, then the same epoch, as after an uncertain outcome. In the second case,
    // only the session distinguishes the owners.
    let successors = if case.is_multi_writer() {
        [2, 2]
    } else {
        [2, 3]
    };
    for epoch in successors {
        // Leave a transaction open, except on single-writer engines, where it would block the next
        // owner.
        if case.is_multi_writer() {
            first.apply(single_insert(2, true)).await.expect("applied");
        }
        let mut next = open_applier(&case, epoch, 0).await;
        let checkpoints = next.begin().await.expect("begun");
        assert_eq!(checkpoints.lanes[&0], "one");
        let late = first.commit(&[(0, "two".into())]).await;
        let late = late.expect_err("a newer owner has taken over");
        assert_ne!(late.class, ErrorClass::Permanent, "{late}");
        assert_eq!(target_rows(&case).await.len(), 1);
        first = next;
    }
    let mut old = open_applier(&case, 1, 0).await;
    let error = old.begin().await.expect_err("an older epoch");
    assert_eq!(error.class, ErrorClass::Fenced);
    drop(old);
    case.resolve(0, 9, None, true)
        .await
        .expect("the job should be cleaned up");
    first.commit(&[(0, "x".into())]).await.expect_err("gone");
    assert_eq!(target_rows(&case).await.len(), 1);
}

/// An owner that hangs during its commit, after updating the fence, is terminated. Its changes and
/// its checkpoint are either both committed or both absent.
pub async fn interrupted_apply_commit_is_atomic(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::with_tables(backend, "hang", TABLE).await else {
        return;
    };
    let mut rows = 0;
    for round in 1u32.. {
        let mut owner = start_applier(&case, round, 0).await;
        let net = single_insert(u64::from(round), true);
        owner.apply(net).await.expect("applied");
        let checkpoint = [(0, round.to_string())];
        let completed = poll_at_most(round as usize, owner.commit(&checkpoint)).await;
        // Keep the old owner connected, except on single-writer engines, where it would block the
        // next owner.
        let owner = case.is_multi_writer().then_some(owner);
        let next = open_applier(&case, round + 1, 0).await.begin().await;
        let is_committed = next.expect("begun").lanes.get(&0) == Some(&checkpoint[0].1);
        drop(owner);
        rows += usize::from(is_committed);
        assert_eq!(target_rows(&case).await.len(), rows, "{round}");
        if let Some(completed) = completed {
            completed.expect("committed");
            assert!(is_committed, "{round}");
            return;
        }
    }
}

pub async fn lanes_have_separate_checkpoints(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::with_tables(backend, "lanes", TABLE).await else {
        return;
    };
    let (mut left, mut right) = (
        start_applier(&case, 1, 0).await,
        start_applier(&case, 1, 1).await,
    );
    // Write in both lanes concurrently if the engine allows it.
    if case.is_multi_writer() {
        left.apply(single_insert(1, true)).await.expect("applied");
    }
    right.apply(single_insert(2, true)).await.expect("applied");
    let done = right.commit(&[(1, "right".into())]).await;
    done.expect("committed");
    left.rollback().await.expect("rolled back");
    left.apply(single_insert(3, true)).await.expect("applied");
    left.commit(&[(0, "left".into())]).await.expect("committed");
    let checkpoint = serde_json::to_string(&Checkpoint::default()).expect("text");
    let alone = left.commit(&[(0, checkpoint.clone())]).await;
    alone.expect("a checkpoint without changes");
    let seen = case.writable().checkpoint(&case.job).await;
    assert_eq!(seen.expect("read"), Some(Checkpoint::default()));
    let checkpoints = open_applier(&case, 2, 0)
        .await
        .begin()
        .await
        .expect("begun");
    assert_eq!(
        (&*checkpoints.lanes[&0], &*checkpoints.lanes[&1]),
        (&*checkpoint, "right")
    );
    let ids = target_rows(&case)
        .await
        .into_iter()
        .map(|row| row[0].clone());
    assert_eq!(ids.collect::<Vec<_>>(), [text(2), text(3)]);
}

/// Alters a write detection baseline so that it appears to come from another server or from before
/// a restart.
fn with_other_server_identity(baseline: &str) -> String {
    let mut baseline: serde_json::Value = serde_json::from_str(baseline).expect("JSON");
    for key in ["identity", "run"] {
        if let Some(value) = baseline.get_mut(key) {
            *value = "another".into();
        }
    }
    baseline.to_string()
}

/// Writes by other sessions to a CDC target are distinguished from the job's own writes until the
/// write block is enabled. An engine that cannot distinguish them reports the result as unknown.
pub async fn external_writes_are_distinguished_from_job_writes(backend: &dyn TestBackend) {
    let tables = format!("{TABLE}; CREATE TABLE z (id INTEGER NOT NULL PRIMARY KEY)");
    let Some(case) = ConformanceFixture::with_tables(backend, "strangers", &tables).await else {
        return;
    };
    let blocker = case
        .target
        .write_blocker()
        .expect("the engine should support write blocks");
    let tables = { case.plan.tables.iter() }.map(|plan| plan.target.clone());
    let mut work = write_block_work(&case.job, 1, &tables.collect::<Vec<_>>());
    work.end = CheckScope::Target;
    let watched = WriteBaselineRequest {
        job: case.job.clone(),
        unit: "tf0".to_owned(),
        tables: work.tables.clone(),
    };
    let mut applier = start_applier(&case, 1, 0).await;
    let baseline = blocker
        .new_write_baseline(&watched, None)
        .await
        .expect("asked");
    let others = async || blocker.external_writes(&work).await.expect("asked");
    // No baseline has been recorded yet.
    let before = others().await;
    assert!(matches!(before, ExternalWrites::Unknown(_)), "{before:?}");
    if let Some(baseline) = baseline {
        let again = blocker.new_write_baseline(&watched, Some(&baseline)).await;
        assert_eq!(again.expect("asked"), None, "that holds");
        applier
            .apply(single_insert(1, true))
            .await
            .expect("applied");
        let checkpoint = Checkpoint {
            touched: [TableNo(0)].into(),
            ..Checkpoint::default()
        };
        let checkpoint = serde_json::to_string(&checkpoint).expect("text");
        let checkpoints = [(0, checkpoint), (WRITE_BASELINE_LANE, baseline.clone())];
        applier.commit(&checkpoints).await.expect("committed");
        let own = others().await;
        assert!(matches!(own, ExternalWrites::Nobody(_)), "{own:?}");
        // After a server resets its log or counters, earlier writes cannot be detected.
        let renewed = blocker
            .new_write_baseline(&watched, Some(&with_other_server_identity(&baseline)))
            .await;
        let renewed = renewed.expect("asked").expect("that doesn't hold");
        let done = applier.commit(&[(WRITE_BASELINE_LANE, renewed)]).await;
        done.expect("committed");
        let lately = others().await;
        assert!(matches!(lately, ExternalWrites::Lately(..)), "{lately:?}");
        case.backend
            .run(&case.to, &["INSERT INTO z VALUES (1)"])
            .await;
        // A server may update its counters only after the session ends.
        until("the external write to be detected", secs(30), || async {
            let found = others().await;
            matches!(&found, ExternalWrites::Wrote { what, sure: true, .. } if what.contains('z'))
                .then_some(())
        })
        .await;
    }
    drop(applier);
    blocker
        .arm(&work, true)
        .await
        .expect("write block installed");
    assert_eq!(others().await, ExternalWrites::Shut);
    blocker.disarm(&work).await.expect("write block removed");
}
