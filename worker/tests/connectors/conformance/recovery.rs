//! Conformance tests for recovery that is interrupted, is stale or finds its metadata missing, and
//! for cleanup at the end of a job.

use std::time::{Duration, Instant};

use common::base::error_code::{Code, ErrorClass};
use common::base::limits::LOCK_WAIT_MS;
use common::protocol::lease::Epoch;
use connector_base::RecoveryOutcome;

use super::backend::TestBackend;
use super::fixture::{ConformanceFixture, ROWS};
use super::job_steps;
use crate::support::interrupt_future::poll_at_most;

/// The minimum number of interrupted takeovers to test.
const MIN_INTERRUPTIONS: u32 = 10;

/// After a takeover is interrupted at any await point, the next takeover finds the correct state.
pub async fn interrupted_takeover_can_be_retried(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "cut").await else {
        return;
    };
    let (mut old, loaded) = case.loaded_writer(1).await;
    old.prepare(loaded).await.expect("prepared");
    let (mut epoch, mut polls, mut interruptions) = (1, 0, 0);
    loop {
        polls += 1;
        assert_eq!(case.row_count().await, 0);
        // Alternate between a disconnected and a still connected previous owner.
        let alive = (case.is_multi_writer() && polls % 2 == 0).then_some(old);
        let mut middle = case.writer(epoch + 1).await;
        let completed = poll_at_most(polls, middle.begin(None)).await;
        drop(middle);
        let mut next = case.writer(epoch + 2).await;
        assert_eq!(
            next.begin(None).await.expect("begun"),
            RecoveryOutcome::Absent
        );
        assert_eq!(case.prepared().await, [], "{polls}");
        if let Some(mut zombie) = alive {
            zombie
                .commit()
                .await
                .expect_err("the transaction was rolled back");
        }
        let loaded = case.load(next.as_mut()).await.expect("loaded");
        next.prepare(loaded).await.expect("prepared");
        (old, epoch) = (next, epoch + 2);
        let Some(completed) = completed else {
            interruptions += 1;
            continue;
        };
        assert_eq!(completed.expect("begun"), RecoveryOutcome::Absent);
        if interruptions >= MIN_INTERRUPTIONS {
            break;
        }
        // The engine responded too quickly to yield enough interruption points, so start over.
        assert!(polls > 1, "the operation was never interrupted");
        polls = 0;
    }
    old.commit().await.expect("committed");
    assert_eq!(case.row_count().await, ROWS);
}

/// After a commit on the preparing session is interrupted at any await point, the next owner finds
/// the transaction either fully committed or absent.
pub async fn interrupted_commit_is_atomic(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "commit").await else {
        return;
    };
    for polls in 1.. {
        let part = polls as u32;
        let mut owner = case.writer_for(part, 1).await;
        let outcome = owner.begin(None).await.expect("begun");
        assert_eq!(outcome, RecoveryOutcome::Absent);
        let loaded = case.load(owner.as_mut()).await.expect("loaded");
        owner.prepare(loaded).await.expect("complete");
        let completed = poll_at_most(polls, owner.commit()).await;
        drop(owner);
        let mut next = case.writer_for(part, 2).await;
        let outcome = next.begin(Some(Epoch(1))).await.expect("begun");
        match outcome {
            RecoveryOutcome::Committed(epoch) => {
                assert_eq!((epoch, case.row_count().await), (Epoch(1), ROWS), "{polls}");
            }
            RecoveryOutcome::Absent => {
                assert!(
                    !case.is_durable(),
                    "a durably prepared transaction with a commit decision was lost"
                );
                assert_eq!(case.row_count().await, 0, "{polls}");
                let loaded = case.load(next.as_mut()).await.expect("loaded");
                next.prepare(loaded).await.expect("prepared");
                next.commit().await.expect("committed");
            }
        }
        assert_eq!(case.prepared().await, [], "{polls}");
        if let Some(completed) = completed {
            return completed.expect("committed");
        }
        truncate_target(&case).await;
    }
}

/// Truncates the target table through a new job, as a user who starts over would.
async fn truncate_target(case: &ConformanceFixture<'_>) {
    let mut spec = case.spec.clone();
    spec.target_mode = common::spec::job::TargetMode::Truncate;
    let kind = common::protocol::task::TaskKind::Create;
    let work = job_steps::ddl_work(&job_steps::unique_id(), 0, kind, &spec, &case.plan);
    let emptied = job_steps::run_ddl(case.target.as_ref(), work).await;
    emptied.expect("emptied");
    assert_eq!(case.row_count().await, 0);
}

/// Interrupts the three code paths that carry out a commit decision, rotating among them from one
/// await point to the next.
pub async fn interrupted_recovery_commit_can_be_retried(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "decided").await else {
        return;
    };
    if !case.is_durable() {
        // Without durable prepared transactions there is nothing to commit, so test interrupted
        // cleanup instead.
        return check_interrupted_resolvers(&case).await;
    }
    let mut completed = [false; 3];
    for polls in 1.. {
        let (method, part) = (polls % 3, polls as u32);
        if completed[method] {
            continue;
        }
        let mut old = case.writer_for(part, 1).await;
        old.begin(None).await.expect("begun");
        let loaded = case.load(old.as_mut()).await.expect("loaded");
        old.prepare(loaded).await.expect("prepared");
        drop(old);
        completed[method] = commit_within_polls(&case, method, polls, part).await;
        let mut next = case.writer_for(part, 3).await;
        let outcome = next.begin(Some(Epoch(1))).await.expect("begun");
        assert_eq!(outcome, RecoveryOutcome::Committed(Epoch(1)), "{polls}");
        assert_eq!(case.row_count().await, ROWS, "{polls}");
        assert_eq!(case.prepared().await, [], "{polls}");
        truncate_target(&case).await;
        if completed == [true; 3] {
            break;
        }
    }
}

async fn check_interrupted_resolvers(case: &ConformanceFixture<'_>) {
    for polls in 1.. {
        let epoch = 2 * polls as u32;
        let (mut old, loaded) = case.loaded_writer(epoch).await;
        old.prepare(loaded).await.expect("complete");
        drop(old);
        let resolve = || case.resolve(0, epoch + 1, None, false);
        let completed = poll_at_most(polls, resolve()).await;
        assert_eq!(resolve().await.expect("resolved"), (0, 0), "{polls}");
        let late = case.writer(epoch).await.begin(None).await;
        let late = late.expect_err("the fence has a higher epoch");
        assert_eq!(late.class, ErrorClass::Fenced, "{polls}");
        assert_eq!(case.row_count().await, 0, "{polls}");
        if let Some(completed) = completed {
            completed.expect("resolved");
            return;
        }
    }
}

/// Commits through the code path selected by `method`. Returns true if it finished within `polls`
/// polls.
async fn commit_within_polls(
    case: &ConformanceFixture<'_>,
    method: usize,
    polls: usize,
    part: u32,
) -> bool {
    let decided = Some(Epoch(1));
    let done = match method {
        0 => {
            let resolved = poll_at_most(polls, case.resolve(part, 2, decided, false)).await;
            resolved.map(|ended| ended.map(drop))
        }
        1 => {
            let mut other = case.writer_for(part, 1).await;
            poll_at_most(polls, other.commit()).await
        }
        _ => {
            let mut next = case.writer_for(part, 2).await;
            let outcome = poll_at_most(polls, next.begin(decided)).await;
            outcome.map(|outcome| outcome.map(drop))
        }
    };
    done.map(|done| done.expect("done")).is_some()
}

/// A stale cleanup task that runs after the job was resumed must not affect newer owners.
pub async fn a_late_resolver_leaves_newer_owners_alone(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "late").await else {
        return;
    };
    let (mut owner, loaded) = case.loaded_writer(3).await;
    owner.prepare(loaded).await.expect("prepared");
    if case.is_multi_writer() {
        let late = case.resolve(0, 2, None, false).await;
        assert_eq!(late.expect_err("stale").class, ErrorClass::Fenced);
    }
    if case.is_durable() {
        // The active partition had not started when this cleanup task was dispatched.
        let late = case.resolve(7, 2, None, false).await;
        assert_eq!(late.expect_err("stale").class, ErrorClass::Fenced);
        assert_eq!(case.prepared().await, [case.txn(3)]);
    }
    owner
        .commit()
        .await
        .expect("the owner's session should still be open");
    assert_eq!(case.row_count().await, ROWS);
    // The metadata of a committed partition is removed regardless of its epoch.
    case.resolve(7, 3, None, true).await.expect("resolved");
    assert_eq!(case.leftovers().await, Vec::<String>::new());
}

pub async fn resolving_leaves_nothing_behind(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "resolve").await else {
        return;
    };
    let durable = u32::from(case.is_durable());
    let resolve = async |epoch, decided, drop| {
        let ended = case.resolve(0, epoch, decided, drop).await;
        ended.expect("resolved")
    };
    let (mut writer, loaded) = case.loaded_writer(1).await;
    writer.prepare(loaded).await.expect("prepared");
    // Keep the owner connected, except on single-writer engines, where it would block the cleanup.
    let owner = case.is_multi_writer().then_some(writer);
    assert_eq!(resolve(2, None, false).await, (0, durable));
    assert_eq!(resolve(2, None, false).await, (0, 0));
    // Confirm that the metadata tables are detected, so that the later check for their absence is
    // meaningful.
    assert_ne!(case.leftovers().await, Vec::<String>::new());
    drop(owner);
    let late = case.writer(1).await.begin(None).await;
    assert_eq!(late.expect_err("fenced").class, ErrorClass::Fenced);
    let (mut writer, loaded) = case.loaded_writer(3).await;
    writer.prepare(loaded).await.expect("prepared");
    drop(writer);
    assert_eq!(resolve(4, Some(Epoch(3)), true).await, (durable, 0));
    assert_eq!(case.row_count().await, u64::from(durable) * ROWS);
    assert_eq!(case.leftovers().await, Vec::<String>::new());
    assert_eq!(
        resolve(5, None, true).await,
        (0, 0),
        "nothing is left to resolve"
    );
    let late = case.writer(9).await.begin(None).await;
    let late = late.expect_err("the job ended");
    assert_eq!(late.class, ErrorClass::Permanent);
    let index = case.ddl_work(1, case.index_task());
    let late = job_steps::run_ddl(case.target.as_ref(), index).await;
    late.expect_err("the job ended");
}

/// Jobs share the metadata tables. A finishing job must not request a table lock while another job
/// is active, because all other sessions would queue behind the request.
pub async fn job_cleanup_does_not_wait_for_other_jobs(backend: &dyn TestBackend) {
    let Some(mut case) = ConformanceFixture::new(backend, "neighbour").await else {
        return;
    };
    let (mut writer, loaded) = case.loaded_writer(1).await;
    writer.prepare(loaded).await.expect("prepared");
    let working = case.job.clone();
    // Take the fastest attempt: a lock wait would delay every attempt, but machine load delays only
    // some.
    let mut fastest = Duration::MAX;
    for _ in 0..3 {
        case.job = job_steps::unique_id();
        let started = Instant::now();
        case.resolve(0, 1, None, true).await.expect("ended");
        fastest = fastest.min(started.elapsed());
    }
    assert!(fastest < Duration::from_millis(LOCK_WAIT_MS), "{fastest:?}");
    writer.commit().await.expect("committed");
    case.job = working;
    case.resolve(0, 2, Some(Epoch(1)), true)
        .await
        .expect("ended");
    assert_eq!(case.leftovers().await, Vec::<String>::new());
}

/// Deleting a job's fence rows causes a specific, permanent error, even for the current owner.
pub async fn missing_metadata_is_a_permanent_error(backend: &dyn TestBackend) {
    let Some(fence) = backend.fence_table() else {
        return;
    };
    let Some(case) = ConformanceFixture::new(backend, "gone").await else {
        return;
    };
    let (mut writer, loaded) = case.loaded_writer(1).await;
    let delete = format!("DELETE FROM {fence} WHERE job = '{}'", case.job);
    backend.run(&case.to, &[&delete]).await;
    let error = writer.prepare(loaded).await.expect_err("no fence");
    assert_eq!(error.class, ErrorClass::Permanent, "{error}");
    assert_eq!(error.failure.code, Code::TargetRejected);
    assert!(error.failure.what.contains("job's metadata"), "{error}");
    writer.rollback().await.expect("rolled back");
    let error = case.writer(2).await.begin(None).await;
    let error = error.expect_err("no fence");
    assert_eq!(error.class, ErrorClass::Permanent, "{error}");
    let index = case.ddl_work(1, case.index_task());
    let error = job_steps::run_ddl(case.target.as_ref(), index).await;
    let error = error.expect_err("the job has no fence row");
    assert_eq!(error.class, ErrorClass::Permanent, "{error}");
    assert_eq!(case.row_count().await, 0);
}
