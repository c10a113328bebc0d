//! Conformance tests for a partition's transaction, which commits atomically, exactly once and only
//! for its current owner.

use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::protocol::lease::Epoch;
use connector_base::RecoveryOutcome;
use tokio::time::timeout;

use super::backend::TestBackend;
use super::fixture::{ConformanceFixture, ROWS};

pub async fn rows_and_ledger_commit_atomically(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "together").await else {
        return;
    };
    let (mut writer, loaded) = case.loaded_writer(1).await;
    writer.prepare(loaded).await.expect("prepared");
    assert_eq!(
        case.row_count().await,
        0,
        "rows must be invisible before the commit"
    );
    writer.commit().await.expect("committed");
    writer.commit().await.expect("commit should be idempotent");
    assert_eq!(case.row_count().await, ROWS);
    let back = super::job_steps::target_digest(case.target.as_ref(), case.table()).await;
    assert_eq!(back, loaded.digest);
    // Later writers learn of the commit from the ledger.
    let mut late = case.writer(1).await;
    late.commit()
        .await
        .expect("the ledger should record the commit");
    let mut next = case.writer(2).await;
    let outcome = next.begin(Some(Epoch(1))).await.expect("begun");
    assert_eq!(outcome, RecoveryOutcome::Committed(Epoch(1)));
    assert_eq!(case.row_count().await, ROWS);
}

pub async fn orphaned_transaction_follows_the_recorded_decision(backend: &dyn TestBackend) {
    for (name, decided) in [("decided", Some(Epoch(1))), ("undecided", None)] {
        let Some(case) = ConformanceFixture::new(backend, name).await else {
            return;
        };
        let (mut writer, loaded) = case.loaded_writer(1).await;
        writer.prepare(loaded).await.expect("prepared");
        drop(writer);
        // Without durable prepared transactions, the transaction ends with its session.
        let prepared = Vec::from_iter(case.is_durable().then(|| case.txn(1)));
        assert_eq!(case.prepared().await, prepared);
        assert_eq!(case.row_count().await, 0);
        let expected = match decided.filter(|_| case.is_durable()) {
            Some(epoch) => RecoveryOutcome::Committed(epoch),
            None => RecoveryOutcome::Absent,
        };
        let mut next = case.writer(2).await;
        assert_eq!(next.begin(decided).await.expect("begun"), expected);
        assert_eq!(case.prepared().await, []);
        if expected == RecoveryOutcome::Absent {
            let loaded = case.load(next.as_mut()).await.expect("loaded");
            next.prepare(loaded).await.expect("prepared");
            next.commit().await.expect("committed");
        }
        assert_eq!(case.row_count().await, ROWS, "{name}");
    }
}

/// The other tests adapt to the capabilities that an engine reports, so under-reporting would
/// silently weaken them.
pub async fn engine_reports_durable_prepare(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "durable").await else {
        return;
    };
    assert!(case.is_durable() && case.is_multi_writer());
}

/// The original owner stays connected if prepared transactions are durable.
pub async fn another_worker_commits_what_was_prepared(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "other").await else {
        return;
    };
    let (mut owner, loaded) = case.loaded_writer(1).await;
    owner.prepare(loaded).await.expect("prepared");
    if !case.is_durable() {
        drop(owner);
        let lost = case.writer(1).await.commit().await.expect_err("gone");
        assert_eq!(lost.class, ErrorClass::Transient, "{lost}");
        case.copy_and_commit(2).await;
        assert_eq!(case.row_count().await, ROWS);
        return;
    }
    let mut other = case.writer(1).await;
    other.commit().await.expect("committed");
    assert_eq!(case.row_count().await, ROWS);
    other.commit().await.expect("commit should be idempotent");
    let late = owner.commit().await;
    late.expect("the original owner's late commit should succeed");
    owner.rollback().await.expect("nothing to undo");
    assert_eq!(case.row_count().await, ROWS);
}

/// A new owner terminates the previous owner's session or, on a single-writer engine, waits for it.
pub async fn new_owner_takes_over_from_a_connected_owner(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "zombie").await else {
        return;
    };
    let (mut first, loaded) = case.loaded_writer(1).await;
    let mut owner = case.writer(2).await;
    if !case.is_multi_writer() {
        first.prepare(loaded).await.expect("prepared");
        let mut waiting = Box::pin(owner.begin(None));
        let early = timeout(Duration::from_millis(300), &mut waiting).await;
        early.expect_err("the engine allows only one writer");
        first.commit().await.expect("committed");
        let outcome = waiting.await.expect("the write lock should be free");
        assert_eq!(outcome, RecoveryOutcome::Committed(Epoch(1)));
        return;
    }
    let outcome = timeout(Duration::from_secs(120), owner.begin(None)).await;
    let outcome = outcome.expect("in time").expect("begun");
    assert_eq!(outcome, RecoveryOutcome::Absent);
    let late = first.prepare(loaded).await;
    late.expect_err("the old owner's session was terminated");
    first.rollback().await.expect("rolled back");
    let late = case.writer(1).await.begin(None).await;
    let late = late.expect_err("the fence has a higher epoch");
    assert_eq!(late.class, ErrorClass::Fenced);
    let loaded = case.load(owner.as_mut()).await.expect("loaded");
    owner.prepare(loaded).await.expect("prepared");
    owner.commit().await.expect("committed");
    assert_eq!(case.row_count().await, ROWS);
    assert_eq!(case.prepared().await, []);
}

/// A superseded owner cannot commit, even if it had prepared and was only waiting for the decision.
pub async fn superseded_prepared_owner_cannot_commit(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "complete").await else {
        return;
    };
    let (mut zombie, loaded) = case.loaded_writer(1).await;
    zombie.prepare(loaded).await.expect("complete");
    if !case.is_multi_writer() {
        // On a single-writer engine, no other owner can start while this transaction is open.
        return zombie.rollback().await.expect("rolled back");
    }
    case.copy_and_commit(2).await;
    let late = zombie
        .commit()
        .await
        .expect_err("a newer owner committed the partition");
    assert_eq!(late.class, ErrorClass::Fenced, "{late}");
    assert_eq!(case.row_count().await, ROWS);
}

/// Raises only the fence, as happens when terminating the old owner's session is not permitted.
pub async fn stale_owner_with_an_open_session_cannot_prepare(backend: &dyn TestBackend) {
    let Some(fence) = backend.fence_table() else {
        return;
    };
    let Some(case) = ConformanceFixture::new(backend, "fence").await else {
        return;
    };
    let (mut zombie, loaded) = case.loaded_writer(1).await;
    let job = &case.job;
    let raise = format!("UPDATE {fence} SET epoch = 2 WHERE job = '{job}' AND unit = 'p0'");
    backend.run(&case.to, &[&raise]).await;
    let error = zombie.prepare(loaded).await.expect_err("fenced");
    assert_eq!(error.class, ErrorClass::Fenced, "{error}");
    zombie.rollback().await.expect("rolled back");
    assert_eq!(case.prepared().await, []);
    assert_eq!(case.row_count().await, 0);
}

pub async fn duplicate_key_fails_the_transaction(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "twice").await else {
        return;
    };
    let (mut writer, loaded) = case.loaded_writer(1).await;
    // The error is reported either immediately or when the bulk load statement ends.
    let refused = match case.load(writer.as_mut()).await {
        Err(error) => error,
        Ok(mut more) => {
            more.bytes += loaded.bytes;
            more.digest += loaded.digest;
            writer
                .prepare(more)
                .await
                .expect_err("every key is duplicated")
        }
    };
    assert_eq!(refused.class, ErrorClass::Permanent, "{refused}");
    assert_eq!(refused.failure.code, Code::TargetRejected, "{refused}");
    writer
        .prepare(loaded)
        .await
        .expect_err("the transaction has already failed");
    writer
        .commit()
        .await
        .expect_err("the transaction has already failed");
    writer.rollback().await.expect("rolled back");
    assert_eq!(case.row_count().await, 0);
    assert_eq!(case.prepared().await, []);
}

pub async fn row_count_mismatch_fails_prepare(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "count").await else {
        return;
    };
    let (mut writer, mut loaded) = case.loaded_writer(1).await;
    loaded.digest.rows += 1;
    let refused = writer.prepare(loaded).await;
    refused.expect_err("one row is missing");
    writer
        .commit()
        .await
        .expect_err("the transaction has already failed");
    writer.rollback().await.expect("rolled back");
    assert_eq!(case.row_count().await, 0);
}

pub async fn rolling_back_leaves_nothing(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "back").await else {
        return;
    };
    let (mut writer, loaded) = case.loaded_writer(3).await;
    writer.prepare(loaded).await.expect("prepared");
    writer.rollback().await.expect("rolled back");
    writer
        .rollback()
        .await
        .expect("rollback should be idempotent");
    assert_eq!(case.row_count().await, 0);
    assert_eq!(case.prepared().await, []);
    let mut fresh = case.writer(3).await;
    fresh.rollback().await.expect("nothing to roll back");
    // The fence was raised before the transaction began, so it survives the rollback.
    let late = case.writer(2).await.begin(None).await;
    assert_eq!(late.expect_err("too old").class, ErrorClass::Fenced);
}

pub async fn a_dropped_load_leaves_no_rows_and_no_lock(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "drop").await else {
        return;
    };
    let (writer, _) = case.loaded_writer(1).await;
    drop(writer);
    case.copy_and_commit(2).await;
    assert_eq!(case.row_count().await, ROWS);
}
