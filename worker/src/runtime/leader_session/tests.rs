//! Tests of the worker's main loop against fake coordinators.

use std::time::{Duration, Instant};

use common::base::id::{JobId, JobUid, PartitionNo, TableNo, TaskNo};
use common::plan::{LoadSummary, PartitionSpec};
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::protocol::messages::{Directive, WorkOrder, WorkUnitOutcome};
use common::protocol::task::{TaskKind, TaskResult};
use connector_base::shared::commit_and_stop_signals::{UnitStopReason, wait_for_stop};
use fake_coordinator::{FakeCoordinator, FakeRole, until};
use futures::FutureExt;
use futures::future::BoxFuture;

use crate::runtime::work_unit_context::{UnitExit, UnitInput};
use crate::{WorkerConfig, WorkerHandle, start_with};

/// Time limit showing that neither the silence timeout nor the shutdown timeout (2 s each) was
/// awaited. The fastest of several attempts counts, because a busy host may be slow once.
const PROMPT_LIMIT: Duration = Duration::from_secs(1);
const ATTEMPTS: u64 = 5;

const INSTANT_TASK: TaskNo = TaskNo(7);
const PANICKING_TASK: TaskNo = TaskNo(13);

/// Runs a stub work unit. A partition reports that it is prepared and waits for a signal; a task
/// waits to be stopped.
fn stub(input: UnitInput) -> BoxFuture<'static, UnitExit> {
    async move {
        let lease = input.directive.lease;
        let mut signal = input.signal;
        match (input.directive.order, lease.unit) {
            (WorkOrder::Prepare { .. } | WorkOrder::PrepareGroup { .. }, _) => {
                let outcome = WorkUnitOutcome::Prepared(LoadSummary::default());
                let sent = input.prepared.send((lease, outcome)).await;
                sent.expect("the runner is receiving");
                let received = signal
                    .wait_for(|signal| signal.commit || signal.stop.is_some())
                    .await;
                let received = *received.expect("the runner is still running");
                match received.stop {
                    _ if received.commit => {
                        UnitExit::Report(WorkUnitOutcome::Committed(lease.epoch))
                    }
                    Some(UnitStopReason::LeaseLost) => UnitExit::LeftPrepared,
                    _ => UnitExit::Report(WorkUnitOutcome::Released),
                }
            }
            (WorkOrder::Commit, _) => UnitExit::Report(WorkUnitOutcome::Committed(lease.epoch)),
            (_, WorkUnit::Task(INSTANT_TASK)) => {
                UnitExit::Report(WorkUnitOutcome::Task(TaskResult::Done))
            }
            (_, WorkUnit::Task(PANICKING_TASK)) => panic!("deliberate panic for the test"),
            (WorkOrder::Run { .. }, _) => {
                wait_for_stop(&mut signal).await;
                UnitExit::Report(WorkUnitOutcome::Released)
            }
        }
    }
    .boxed()
}

async fn worker(leaders: &[&FakeCoordinator]) -> WorkerHandle {
    let addresses = leaders.iter().map(|leader| leader.address()).collect();
    let config = WorkerConfig::new("ann", addresses, 4);
    let started = start_with(config, Default::default(), stub).await;
    started.expect("the configuration is valid")
}

fn lease(unit: WorkUnit) -> Lease {
    Lease {
        job: JobId(1),
        unit,
        epoch: Epoch(3),
    }
}

fn directive(lease: Lease, order: WorkOrder) -> Directive {
    let uid = JobUid::parse("0123456789abcdef0123456789abcdef").expect("32 hex digits");
    Directive {
        lease,
        uid,
        revision: 0,
        order,
    }
}

fn partition() -> (Lease, Directive, Directive) {
    let lease = lease(WorkUnit::Partition(PartitionNo(0)));
    let spec = PartitionSpec {
        partition: PartitionNo(0),
        table: TableNo(0),
        class: 0,
        key: Default::default(),
        ranges: Vec::new(),
        left_out: false,
    };
    let prepare = WorkOrder::Prepare {
        spec,
        decided: None,
    };
    (
        lease,
        directive(lease, prepare),
        directive(lease, WorkOrder::Commit),
    )
}

fn task(no: TaskNo) -> (Lease, Directive) {
    let lease = lease(WorkUnit::Task(no));
    let task = TaskKind::Create;
    (lease, directive(lease, WorkOrder::Run { task }))
}

const LEADS: FakeRole = FakeRole::Leads { term: 5 };

#[tokio::test]
async fn partition_is_prepared_committed_and_removed() {
    let leader = FakeCoordinator::start(LEADS).await;
    let worker = worker(&[&leader]).await;
    let (lease, prepare, commit) = partition();
    leader.set_directives(vec![prepare]);
    for repeat in 0..3 {
        let outcome = leader.wait_for_ack(lease).await;
        assert_eq!(
            outcome,
            WorkUnitOutcome::Prepared(LoadSummary::default()),
            "report {repeat}"
        );
    }
    assert_eq!(worker.figures().running, 1);
    leader.set_directives(vec![commit]);
    let committed = |report: &common::protocol::messages::WorkerReport| {
        report
            .acks
            .iter()
            .any(|ack| ack.outcome == WorkUnitOutcome::Committed(Epoch(3)))
    };
    let report = leader.wait_for_report("CommitAck", committed).await;
    assert!(report.running.is_empty(), "{report:?}");
    leader.set_directives(Vec::new());
    leader
        .wait_for_report("silence", |report| report.acks.is_empty())
        .await;
    assert_eq!(worker.id(), Some(common::base::id::WorkerId(1)));
    worker.stop().await;
}

#[tokio::test]
async fn units_keep_running_while_the_worker_follows_a_leader_hint() {
    let (first, second) = (
        FakeCoordinator::start(LEADS).await,
        FakeCoordinator::start(FakeRole::Mute).await,
    );
    let worker = worker(&[&first]).await;
    let (lease, directive) = task(TaskNo(0));
    first.set_directives(vec![directive.clone()]);
    first
        .wait_for_report("a running task", |report| report.running == [lease])
        .await;
    let (mut old, mut new) = (&first, &second);
    for attempt in 1..=ATTEMPTS {
        new.clear_report();
        new.set_directives(vec![directive.clone()]);
        new.set_role(FakeRole::Leads { term: 5 + attempt });
        let changed = Instant::now();
        old.set_role(FakeRole::Follows(Some(new.address())));
        new.wait_for_report("a report", |report| report.running == [lease])
            .await;
        let took = changed.elapsed();
        if took < PROMPT_LIMIT {
            break;
        }
        assert!(attempt < ATTEMPTS, "{took:?}");
        (old, new) = (new, old);
    }
    let text = worker.metrics_text();
    assert!(
        !text.contains("sterna_worker_units_total{"),
        "a unit ended: {text}"
    );
    worker.stop().await;
}

#[tokio::test]
async fn directives_of_an_older_term_are_ignored() {
    let (new, old) = (
        FakeCoordinator::start(LEADS).await,
        FakeCoordinator::start(FakeRole::Leads { term: 4 }).await,
    );
    let worker = worker(&[&new]).await;
    let (lease, directive) = task(TaskNo(0));
    new.set_directives(vec![directive.clone()]);
    new.wait_for_report("a running task", |report| report.running == [lease])
        .await;
    // The old leader assigns no work to this worker.
    new.set_role(FakeRole::Follows(Some(old.address())));
    until("the old leader to be tried", || {
        (old.sessions() > 0).then_some(())
    })
    .await;
    until("its directives to be ignored", || {
        let text = worker.metrics_text();
        (!text.contains("stale_directives_total 0")).then_some(())
    })
    .await;
    assert_eq!(worker.figures().running, 1);
    new.clear_report();
    new.set_role(FakeRole::Leads { term: 6 });
    new.wait_for_report("the same task", |report| report.running == [lease])
        .await;
    worker.stop().await;
}

#[tokio::test]
async fn units_stop_without_a_leader_and_are_reported_later() {
    let leader = FakeCoordinator::start(LEADS).await;
    leader.set_self_stop_ms(2_000);
    let worker = worker(&[&leader]).await;
    let ((task, run), (part, prepare, commit)) = (task(TaskNo(0)), partition());
    leader.set_directives(vec![run.clone(), prepare.clone()]);
    leader
        .wait_for_report("both running", |report| report.running.len() == 2)
        .await;
    leader.set_role(FakeRole::Follows(None));
    until("the units to stop", || {
        (worker.figures().running == 0).then_some(())
    })
    .await;
    leader.clear_report();
    leader.set_role(FakeRole::Leads { term: 6 });
    assert_eq!(leader.wait_for_ack(task).await, WorkUnitOutcome::Released);
    let left = leader.wait_for_ack(part).await;
    assert_eq!(
        left,
        WorkUnitOutcome::Prepared(LoadSummary::default()),
        "the transaction must stay prepared on the target"
    );
    assert_eq!(worker.figures().running, 0, "no lease is run twice");
    leader.set_directives(vec![commit]);
    let committed = |report: &common::protocol::messages::WorkerReport| {
        report
            .acks
            .iter()
            .any(|ack| ack.outcome == WorkUnitOutcome::Committed(Epoch(3)))
    };
    leader
        .wait_for_report("the commit of the prepared transaction", committed)
        .await;
    worker.stop().await;
}

#[tokio::test]
async fn commit_of_an_unknown_lease_is_executed() {
    let leader = FakeCoordinator::start(LEADS).await;
    let worker = worker(&[&leader]).await;
    let (lease, _, commit) = partition();
    leader.set_directives(vec![commit]);
    assert_eq!(
        leader.wait_for_ack(lease).await,
        WorkUnitOutcome::Committed(Epoch(3))
    );
    worker.stop().await;
}

#[tokio::test]
async fn drain_runs_assigned_units_and_stop_releases_them() {
    let leader = FakeCoordinator::start(LEADS).await;
    let worker = worker(&[&leader]).await;
    let ((running, run), (late, run_late)) = (task(TaskNo(0)), task(TaskNo(1)));
    leader.set_directives(vec![run.clone()]);
    leader
        .wait_for_report("a running task", |report| report.running == [running])
        .await;
    let drained = async {
        leader
            .wait_for_report("draining", |report| report.draining)
            .await;
        leader.set_directives(vec![run, run_late]);
        let both = [running, late];
        leader
            .wait_for_report("both units to start", |report| report.running == both)
            .await;
        // Expect both in one report, because the worker may exit before sending another.
        let released = |report: &common::protocol::messages::WorkerReport| {
            both.iter().all(|lease| {
                let mut acks = report.acks.iter();
                acks.any(|ack| ack.lease == *lease && ack.outcome == WorkUnitOutcome::Released)
            })
        };
        let stopped = async {
            leader
                .wait_for_report("both units to be released", released)
                .await;
            leader.set_directives(Vec::new());
        };
        futures::future::join(worker.stop(), stopped).await;
    };
    futures::future::join(worker.drain(), drained).await;
}

#[tokio::test]
async fn panic_fails_only_its_own_unit() {
    let leader = FakeCoordinator::start(LEADS).await;
    let worker = worker(&[&leader]).await;
    let ((broken, run), (fine, other)) = (task(PANICKING_TASK), task(INSTANT_TASK));
    leader.set_directives(vec![run, other]);
    let outcome = leader.wait_for_ack(broken).await;
    assert!(
        matches!(outcome, WorkUnitOutcome::Failed { .. }),
        "{outcome:?}"
    );
    assert_eq!(
        leader.wait_for_ack(fine).await,
        WorkUnitOutcome::Task(TaskResult::Done)
    );
    worker.stop().await;
}

#[tokio::test]
async fn worker_switches_away_from_a_silent_leader() {
    let (mute, other) = (
        FakeCoordinator::start(LEADS).await,
        FakeCoordinator::start(FakeRole::Follows(None)).await,
    );
    let worker = worker(&[&mute, &other]).await;
    mute.wait_for_report("a report", |_| true).await;
    mute.set_role(FakeRole::Mute);
    other.set_role(FakeRole::Leads { term: 6 });
    other.wait_for_report("a report", |_| true).await;
    worker.stop().await;
}

#[tokio::test]
async fn worker_without_a_leader_stops_immediately() {
    let follower = FakeCoordinator::start(FakeRole::Follows(None)).await;
    let mut fastest = Duration::MAX;
    for _ in 0..ATTEMPTS {
        let worker = worker(&[&follower]).await;
        let started = Instant::now();
        worker.stop().await;
        fastest = fastest.min(started.elapsed());
        if fastest < PROMPT_LIMIT {
            return;
        }
    }
    panic!("{fastest:?}");
}

#[tokio::test]
async fn revoked_lease_is_not_restarted() {
    let leader = FakeCoordinator::start(LEADS).await;
    let worker = worker(&[&leader]).await;
    let (lease, run) = task(TaskNo(0));
    leader.set_directives(vec![run.clone()]);
    leader
        .wait_for_report("a running task", |report| report.running == [lease])
        .await;
    leader.set_directives(Vec::new());
    leader
        .wait_for_report("it ended", |report| report.running.is_empty())
        .await;
    // Send the older directives again.
    leader.set_directives(vec![run.clone()]);
    assert_eq!(leader.wait_for_ack(lease).await, WorkUnitOutcome::Released);
    assert_eq!(
        worker.figures().running,
        0,
        "the revoked lease was restarted"
    );
    // The next epoch is another lease.
    let mut next = run.clone();
    next.lease.epoch = next.lease.epoch.next();
    leader.set_directives(vec![next.clone()]);
    leader
        .wait_for_report("the next epoch", |report| report.running == [next.lease])
        .await;
    leader.set_directives(vec![run]);
    assert_eq!(leader.wait_for_ack(lease).await, WorkUnitOutcome::Released);
    worker.stop().await;
}

#[tokio::test]
async fn revoked_lease_is_still_committed_on_a_commit_directive() {
    let leader = FakeCoordinator::start(LEADS).await;
    let worker = worker(&[&leader]).await;
    let (lease, prepare, commit) = partition();
    leader.set_directives(vec![prepare.clone()]);
    leader.wait_for_ack(lease).await;
    leader.set_directives(Vec::new());
    leader
        .wait_for_report("it ended", |report| report.running.is_empty())
        .await;
    leader.set_directives(vec![prepare]);
    assert_eq!(leader.wait_for_ack(lease).await, WorkUnitOutcome::Released);
    leader.set_directives(vec![commit]);
    let committed = |report: &common::protocol::messages::WorkerReport| {
        let mut acks = report.acks.iter();
        acks.any(|ack| ack.outcome == WorkUnitOutcome::Committed(Epoch(3)))
    };
    leader.wait_for_report("the commit", committed).await;
    worker.stop().await;
}
