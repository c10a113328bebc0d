//! Tests table reloads during CDC by running whole jobs against the core alone. Modeled workers
//! report success unless a test overrides the result of a task.

mod table_sync;

use std::collections::BTreeSet;

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::{JobId, TableNo, WorkerId};
use common::cdc::{
    CdcAvailability, Checkpoint, DriftMode, FollowMode, StaleCause, TableSuspension,
};
use common::cutover::{CutoverOperation, Side};
use common::plan::data_loss::Loss;
use common::plan::loss_acceptance::LossAcceptance;
use common::protocol::lease::Lease;
use common::protocol::messages::WorkOrder;
use common::protocol::recovery_task::SyncStep;
use common::protocol::recovery_task::{RecoveryResult, RewrittenRows};
use common::protocol::table_sync::SyncRequest;
use common::protocol::task::{CdcStopPoint, SchemaCheckResult, TaskKind, TaskResult};
use common::schema::{InspectedTable, KeySample};
use common::spec::job::DroppedTablePolicy;
use common::verify::{DifferenceKind, SchemaDifference, TableRange};
use control::scheduling::directives::worker_directives;
use control::state::Entry;
use control::state::{
    Command, CutoverStep, EventKind, Intent, Phase, Rejected, SwitchRequest, TablePhase, TaskStage,
};

use crate::support::cluster_model::{self, ClusterModel, JOB, schema};

/// Overrides the result of a task. `None` selects the default result.
type ResultOverride<'a> = &'a dyn Fn(JobId, &TaskKind) -> Option<Result<TaskResult, Failure>>;

const NO_OVERRIDE: ResultOverride<'static> = &|_, _| None;

struct ReloadCluster {
    model: ClusterModel,
    worker: WorkerId,
    /// Whether the source has a third table.
    has_new_table: bool,
    /// A table whose definition no longer matches the job's plan.
    altered_table: Option<TableNo>,
}

impl ReloadCluster {
    /// Creates a cluster whose job is in the Following phase.
    fn following(drift: DriftMode) -> ReloadCluster {
        let mut cluster = ReloadCluster::submitted(drift);
        cluster.run_until_idle(NO_OVERRIDE);
        assert_eq!(cluster.phase(JOB), Phase::Following);
        cluster
    }

    fn submitted(drift: DriftMode) -> ReloadCluster {
        let mut model = ClusterModel::new(true);
        model.log = Some(CdcAvailability::Usable);
        model.configure = match drift {
            DriftMode::Stop => |spec| spec.follow = FollowMode::Live,
            DriftMode::Apply => |spec| {
                (spec.follow, spec.drift) = (FollowMode::Live, DriftMode::Apply);
            },
        };
        let worker = model.add_worker("w1", 8);
        model.submit("shop").expect("a new job");
        ReloadCluster {
            model,
            worker,
            has_new_table: false,
            altered_table: None,
        }
    }

    fn phase(&self, job: JobId) -> Phase {
        self.model.state.job(job).expect("the job exists").phase()
    }

    fn reload(&mut self, table: &str) {
        let tables = vec![table.to_owned()];
        let command = Command::Reload { job: JOB, tables };
        self.model.apply(command).expect("the CDC job has a plan");
    }

    /// Runs the leader and the worker until only continuous CDC tasks remain.
    fn run_until_idle(&mut self, overrides: ResultOverride<'_>) {
        for _ in 0..500 {
            let ticked = !self.model.tick().is_empty();
            let directives = worker_directives(&self.model.state, self.worker);
            let mut worked = false;
            for directive in directives {
                worked |= self.run_directive(directive.lease, directive.order, overrides);
            }
            self.model.view.now = self.model.view.now.plus(100);
            if !ticked && !worked {
                return;
            }
        }
        panic!("no rest: {:#?}", self.model.state.events_after(0).last());
    }

    fn run_directive(
        &mut self,
        lease: Lease,
        order: WorkOrder,
        overrides: ResultOverride<'_>,
    ) -> bool {
        let command = match order {
            WorkOrder::Prepare { spec, .. }
                if lease.job == JOB && self.altered_table == Some(spec.table) && !spec.left_out =>
            {
                let mut failure = Failure::new(Code::SchemaDrift, "table users was altered");
                failure.table = Some("users".to_owned());
                Command::RecordFailed {
                    lease,
                    class: ErrorClass::Permanent,
                    failure,
                }
            }
            WorkOrder::Prepare { spec, .. } => {
                let loaded = ClusterModel::load_result(spec.partition);
                Command::prepared(lease, loaded)
            }
            WorkOrder::PrepareGroup { .. } => unreachable!("the job has too few tables for groups"),
            WorkOrder::Commit => Command::RecordCommitted {
                lease,
                committed: lease.epoch,
            },
            WorkOrder::Run { task } => match overrides(lease.job, &task) {
                Some(Ok(result)) => Command::RecordTask { lease, result },
                Some(Err(failure)) => Command::RecordFailed {
                    lease,
                    class: ErrorClass::Permanent,
                    failure,
                },
                None if task.is_endless() => return false,
                None => Command::RecordTask {
                    lease,
                    result: self.default_result(lease.job, &task),
                },
            },
        };
        // The command is rejected if the unit is already prepared or an earlier command in this
        // iteration dropped it.
        self.model.apply(command).is_ok()
    }

    fn sync_result(&self, job: JobId, task: &TaskKind) -> TaskResult {
        let job = self.model.state.job(job).expect("the job exists");
        match job.sync_step() {
            _ if task.resync_part().is_some() => {
                TaskResult::Recovered(Box::new(RecoveryResult::Repaired {
                    rows: RewrittenRows::default(),
                    snapshot: None,
                    read_until: None,
                }))
            }
            Some((_, SyncStep::Hold)) => TaskResult::Followed(Box::default()),
            Some((_, SyncStep::Prepare)) => TaskResult::Prepared(BTreeSet::new()),
            _ => TaskResult::Done,
        }
    }

    fn default_result(&self, job: JobId, task: &TaskKind) -> TaskResult {
        if matches!(task, TaskKind::Resync(_)) {
            return self.sync_result(job, task);
        }
        let mut result = self.model.task_result(task, true);
        if let TaskResult::Inspected(catalog) = &mut result {
            if self.has_new_table {
                catalog.tables.push(InspectedTable {
                    schema: schema("newer", 1 << 10),
                    key: KeySample::default(),
                });
            }
            let spec = &self.model.state.job(job).expect("the job exists").spec;
            catalog.tables.retain(|table| {
                let name = table.schema.full_name();
                !spec.select(&[&name]).0.is_empty()
            });
        }
        result
    }

    /// Reports a checkpoint modified by `change`. Like a worker, it ends the task if the leader refuses.
    fn report_checkpoint(&mut self, change: impl Fn(&mut Checkpoint)) {
        let TaskResult::Followed(mut checkpoint) = self.follow_result() else {
            panic!("a CDC task must end with a checkpoint");
        };
        change(&mut checkpoint);
        let lease = self.cdc_lease();
        let result = TaskResult::Followed(checkpoint.clone());
        let reported = self
            .model
            .apply(Command::RecordCheckpoint { lease, checkpoint });
        reported
            .or_else(|_| self.model.apply(Command::RecordTask { lease, result }))
            .expect("the lease is current");
    }

    fn cdc_lease(&self) -> Lease {
        let job = self.model.state.job(JOB).expect("the job exists");
        let open = { job.units.leased_tasks() }.find(|(_, task)| task.kind.is_endless());
        let (no, task) = open.expect("the CDC task is running");
        self.model.task_lease(no.0, task.epoch.0)
    }

    fn accept_zero_dates(&mut self) {
        let job = self.model.state.job(JOB).expect("the job exists");
        let mut spec = Box::new(job.spec.options());
        let acceptance = LossAcceptance::conversion(Loss::ZeroDate, "users.d".to_owned());
        spec.accept.push(acceptance);
        let amend = Command::AmendJob {
            job: JOB,
            spec,
            before: None,
        };
        self.model.apply(amend).expect("a running job accepts it");
    }

    /// Makes the CDC task report that `users` was altered and is suspended.
    fn suspend_users_table(&mut self, why: &str) {
        self.report_checkpoint(|checkpoint| {
            let suspension = TableSuspension::altered(why.to_owned(), false);
            checkpoint.apart.aside.insert(TableNo(1), suspension);
        });
    }

    fn set_intent(&mut self, intent: Intent) {
        let command = Command::SetIntent { job: JOB, intent };
        self.model.apply(command).expect("the request is accepted");
    }

    fn follow_result(&self) -> TaskResult {
        let job = self.model.state.job(JOB).expect("the job exists");
        let open = { job.units.leased_tasks() }.find(|(_, task)| task.kind.is_endless());
        self.model
            .task_result(&open.expect("the CDC job has a plan").1.kind, true)
    }

    fn reload_count(&self) -> usize {
        let events = self.model.state.events_after(0);
        events
            .filter(|event| matches!(event.kind, EventKind::Reloaded { .. }))
            .count()
    }

    /// Asserts that exactly one reload has finished and that the job is in `phase`.
    fn assert_reloaded(&self, phase: Phase) {
        assert_eq!((self.phase(JOB), self.reload_count()), (phase, 1));
    }

    fn complete(&mut self, overrides: ResultOverride<'_>) {
        self.model
            .apply(cluster_model::complete_command())
            .expect("the CDC job has a plan");
        self.run_until_idle(overrides);
    }
}

#[test]
fn table_is_reloaded_during_cdc() {
    let mut cluster = ReloadCluster::following(DriftMode::Stop);
    cluster.reload("orders");
    let reload = JobId(2);
    let spec = cluster
        .model
        .state
        .job(reload)
        .expect("the reload runs as a separate job")
        .spec
        .clone();
    assert_eq!(spec.name, "shop/orders");
    // CDC continues for the other tables.
    let job = cluster.model.state.job(JOB).expect("the job exists");
    assert!(job.units.tasks().any(|(_, task)| {
        task.kind.is_endless() && matches!(task.stage, TaskStage::Leased { .. })
    }));
    cluster.run_until_idle(NO_OVERRIDE);
    assert_eq!(cluster.phase(reload), Phase::Completed);
    cluster.assert_reloaded(Phase::Following);
    cluster.complete(NO_OVERRIDE);
    assert_eq!(cluster.phase(JOB), Phase::Completed);
}

#[test]
fn completion_waits_for_a_running_reload() {
    let mut cluster = ReloadCluster::following(DriftMode::Stop);
    cluster.reload("orders");
    cluster.complete(NO_OVERRIDE);
    cluster.assert_reloaded(Phase::Completed);
}

#[test]
fn suspended_table_is_reloaded_automatically() {
    let mut cluster = ReloadCluster::following(DriftMode::Apply);
    cluster.suspend_users_table("ALTER TABLE users DROP COLUMN a");
    cluster.run_until_idle(NO_OVERRIDE);
    cluster.assert_reloaded(Phase::Following);
    cluster.complete(NO_OVERRIDE);
    assert_eq!(cluster.phase(JOB), Phase::Completed);
}

#[test]
fn reload_starts_beside_the_task_that_reported_its_table() {
    let mut cluster = ReloadCluster::following(DriftMode::Apply);
    let lease = cluster.cdc_lease();
    cluster.suspend_users_table("ALTER TABLE users DROP COLUMN a");
    assert_eq!(cluster.cdc_lease(), lease);
    assert!(cluster.model.state.reload_of(JOB).is_some());

    cluster.set_intent(Intent::Pause);
    let checkpoint = Box::default();
    let late = cluster
        .model
        .apply(Command::RecordCheckpoint { lease, checkpoint });
    assert!(late.is_err(), "the lease was revoked");
}

#[test]
fn aborted_cutover_leaves_an_ordinary_cdc_task() {
    let mut cluster = ReloadCluster::following(DriftMode::Stop);
    let mut spec = Box::new(
        cluster
            .model
            .state
            .job(JOB)
            .expect("the job exists")
            .spec
            .clone(),
    );
    spec.cutover.max_proof_age_ms = None;
    let amendment = Command::AmendJob {
        job: JOB,
        spec,
        before: None,
    };
    cluster
        .model
        .apply(amendment)
        .expect("the option can change");
    let modes = |cluster: &ReloadCluster| {
        let job = cluster.model.state.job(JOB).expect("the job exists");
        let open = job.units.leased_tasks().chain(job.units.waiting_tasks());
        Vec::from_iter(open.filter_map(|(_, task)| match task.kind {
            TaskKind::Follow {
                checkpoints_when_idle,
                ..
            } => Some(checkpoints_when_idle),
            _ => None,
        }))
    };
    let request = SwitchRequest {
        job: JOB,
        to: Side::Target,
        dry_run: false,
        without_reverse: true,
    };
    cluster
        .model
        .apply(Command::Switch(request))
        .expect("the job is in sync");
    cluster.run_until_idle(&|_, task| match task {
        TaskKind::Cutover(step) if step.act == CutoverOperation::Arm => {
            Some(Err(Failure::new(Code::TargetRejected, "no privilege")))
        }
        TaskKind::Cutover(step)
            if matches!(
                step.act,
                CutoverOperation::Look | CutoverOperation::CheckDefinitions
            ) =>
        {
            Some(Ok(TaskResult::Checked(Vec::new())))
        }
        TaskKind::Cutover(_) => Some(Ok(TaskResult::Done)),
        _ => None,
    });
    let job = cluster.model.state.job(JOB).expect("the job exists");
    let attempt = job.attempt().expect("the cutover began");
    assert!(
        attempt
            .took
            .iter()
            .any(|(step, _)| *step == CutoverStep::Arming)
    );
    assert_eq!(attempt.step, CutoverStep::Undone);
    assert_eq!(modes(&cluster), [false]);
}

#[test]
fn table_altered_before_its_copy_is_reloaded_alone() {
    for drift in [DriftMode::Apply, DriftMode::Stop] {
        let mut cluster = ReloadCluster::submitted(drift);
        cluster.altered_table = Some(TableNo(1));
        cluster.run_until_idle(NO_OVERRIDE);
        if drift == DriftMode::Stop {
            assert_eq!(cluster.phase(JOB), Phase::Failed);
            // Resuming the job reloads the altered table.
            cluster.set_intent(Intent::Run);
            cluster.run_until_idle(NO_OVERRIDE);
        }
        cluster.assert_reloaded(Phase::Following);
        cluster.complete(NO_OVERRIDE);
        assert_eq!(cluster.phase(JOB), Phase::Completed);
    }
}

#[test]
fn new_table_is_added_to_the_job() {
    let mut cluster = ReloadCluster::following(DriftMode::Apply);
    cluster.has_new_table = true;
    cluster.report_checkpoint(|checkpoint| {
        checkpoint.apart.newcomers.insert("newer".to_owned());
    });
    cluster.run_until_idle(NO_OVERRIDE);
    let job = cluster.model.state.job(JOB).expect("the job exists");
    assert_eq!(job.totals.len(), 3);
    assert_eq!(job.units.partitions().len(), 4);
    cluster.complete(NO_OVERRIDE);
    assert_eq!(cluster.phase(JOB), Phase::Completed);
}

#[test]
fn refused_cutover_has_the_remedies_for_a_new_table() {
    let fixes = |cluster: &mut ReloadCluster| {
        let request = SwitchRequest {
            job: JOB,
            to: Side::Target,
            dry_run: false,
            without_reverse: false,
        };
        match cluster.model.apply(Command::Switch(request)) {
            Err(Rejected::Refused(failure)) if failure.code == Code::WrongState => failure.fixes,
            other => panic!("{other:?}"),
        }
    };
    let mut cluster = ReloadCluster::following(DriftMode::Stop);
    cluster.has_new_table = true;
    cluster.report_checkpoint(|checkpoint| {
        checkpoint.apart.newcomers.insert("newer".to_owned());
    });
    cluster.run_until_idle(NO_OVERRIDE);
    let reload = "sterna reload -j shop -t 'newer'";
    assert_eq!(fixes(&mut cluster), [reload]);

    let alter = "ALTER TABLE newer REPLICA IDENTITY FULL";
    let fails: ResultOverride<'_> = &|job, task| {
        let inspects = job != JOB && matches!(task, TaskKind::Inspect { .. });
        inspects.then(|| Err(Failure::new(Code::LogUnusable, "no key").fix(alter)))
    };
    cluster.reload("newer");
    cluster.run_until_idle(fails);
    let found = fixes(&mut cluster);
    assert_eq!(found[0], alter);
    assert!(found.iter().any(|fix| fix.starts_with(reload)), "{found:?}");
}

#[test]
fn failed_reload_blocks_completion_but_not_cdc() {
    let mut cluster = ReloadCluster::following(DriftMode::Apply);
    cluster.suspend_users_table("ALTER TABLE users ADD COLUMN d date");
    let fails: ResultOverride<'_> = &|job, task| {
        let creates = job != JOB && matches!(task, TaskKind::Create);
        creates.then(|| Err(Failure::new(Code::NotRepresentable, "users.d: 0000-00-00")))
    };
    cluster.run_until_idle(fails);
    assert_eq!(cluster.phase(JOB), Phase::Following);
    let job = cluster.model.state.job(JOB).expect("the job exists");
    assert!(
        job.cdc.reloads.failed.contains_key("users"),
        "{:?}",
        job.cdc.reloads.failed
    );
    cluster.complete(fails);
    assert_eq!(cluster.phase(JOB), Phase::Failed);
    let job = cluster.model.state.job(JOB).expect("the job exists");
    let failure = job.failure().cloned().expect("a reason");
    assert_eq!(failure.code, Code::SchemaDrift);
    assert!(failure.what.contains("0000-00-00"), "{failure}");
    // Once the value is fixed on the source, the pending completion succeeds.
    cluster.reload("users");
    cluster.run_until_idle(NO_OVERRIDE);
    assert_eq!(cluster.phase(JOB), Phase::Completed);
}

#[test]
fn failed_reload_is_tried_again_with_a_new_acceptance() {
    let mut cluster = ReloadCluster::following(DriftMode::Apply);
    cluster.suspend_users_table("ALTER TABLE users ADD COLUMN d date");
    cluster.run_until_idle(&|job, task| {
        let creates = job != JOB && matches!(task, TaskKind::Create);
        creates.then(|| Err(Failure::new(Code::NotRepresentable, "users.d: 0000-00-00")))
    });
    assert_eq!(cluster.model.state.unsynced_tables(JOB).len(), 1);
    cluster.accept_zero_dates();
    cluster.run_until_idle(NO_OVERRIDE);
    assert_eq!(cluster.model.state.unsynced_tables(JOB), []);
}

#[test]
fn an_amendment_keeps_the_failure_of_a_reload_that_it_does_not_repeat() {
    let mut cluster = ReloadCluster::following(DriftMode::Apply);
    cluster.reload("ordres");
    cluster.run_until_idle(TABLES_MISSING);
    cluster.accept_zero_dates();
    let job = cluster.model.state.job(JOB).expect("the job exists");
    assert!(job.cdc.reloads.failed.contains_key("ordres"));
}

#[test]
fn resume_reloads_table_with_unrepresentable_value_in_change_log() {
    let mut cluster = ReloadCluster::following(DriftMode::Stop);
    let mut failure = Failure::new(Code::NotRepresentable, "users.d: 0000-00-00");
    failure.table = Some("users".to_owned());
    let fails: ResultOverride<'_> = &|_, task| task.is_endless().then(|| Err(failure.clone()));
    cluster.run_until_idle(fails);
    assert_eq!(cluster.phase(JOB), Phase::Failed);
    cluster.set_intent(Intent::Run);
    cluster.run_until_idle(NO_OVERRIDE);
    cluster.assert_reloaded(Phase::Following);
}

#[test]
fn cancelling_a_job_cancels_its_reloads() {
    let mut cluster = ReloadCluster::following(DriftMode::Stop);
    cluster.reload("orders");
    cluster.model.tick();
    cluster.set_intent(Intent::Cancel);
    cluster.run_until_idle(NO_OVERRIDE);
    assert_eq!(cluster.phase(JOB), Phase::Cancelled);
    assert_eq!(cluster.phase(JobId(2)), Phase::Cancelled);
}

/// Fails the inspection of a reload job because its tables do not exist on the source.
const TABLES_MISSING: ResultOverride<'static> = &|job, task| {
    let looks = job != JOB && matches!(task, TaskKind::Inspect { .. });
    looks.then(|| Err(Failure::new(Code::NoTableMatches, "no table matches")))
};

#[test]
fn reload_of_unknown_table_does_not_block_the_job() {
    let mut cluster = ReloadCluster::following(DriftMode::Stop);
    cluster.reload("ordres");
    cluster.run_until_idle(TABLES_MISSING);
    let job = cluster.model.state.job(JOB).expect("the job exists");
    assert!(job.cdc.reloads.failed.contains_key("ordres"));
    cluster.complete(TABLES_MISSING);
    assert_eq!(cluster.phase(JOB), Phase::Completed);
}

#[test]
fn unknown_table_beside_a_known_one_is_reported() {
    let mut cluster = ReloadCluster::following(DriftMode::Stop);
    let tables = vec!["users".to_owned(), "ordres".to_owned()];
    let command = Command::Reload { job: JOB, tables };
    cluster.model.apply(command).expect("the job is following");
    cluster.run_until_idle(NO_OVERRIDE);
    let job = cluster.model.state.job(JOB).expect("the job exists");
    assert_eq!(Vec::from_iter(job.cdc.reloads.failed.keys()), ["ordres"]);
    cluster.complete(NO_OVERRIDE);
    assert_eq!(cluster.phase(JOB), Phase::Completed);
}

#[test]
fn table_dropped_before_its_reload_is_left_unchanged() {
    let mut cluster = ReloadCluster::following(DriftMode::Apply);
    cluster.suspend_users_table("ALTER TABLE users DROP COLUMN a");
    cluster.run_until_idle(TABLES_MISSING);
    cluster.complete(TABLES_MISSING);
    assert_eq!(cluster.phase(JOB), Phase::Completed);
    let job = cluster.model.state.job(JOB).expect("the job exists");
    assert_eq!(Vec::from_iter(job.tables.gone()), [TableNo(1)]);
}

/// The job passes through every phase even though none has any work.
#[test]
fn job_completes_after_all_source_tables_are_dropped() {
    let mut cluster = ReloadCluster::following(DriftMode::Apply);
    cluster.report_checkpoint(|checkpoint| {
        for table in [TableNo(0), TableNo(1)] {
            let suspension = TableSuspension::altered("DROP TABLE".to_owned(), true);
            checkpoint.apart.aside.insert(table, suspension);
        }
    });
    cluster.run_until_idle(NO_OVERRIDE);
    cluster.complete(NO_OVERRIDE);
    assert_eq!(cluster.phase(JOB), Phase::Completed);
}

/// No reload creates the foreign key, because no rows changed. The referenced columns may be unique
/// only through an index that is also new.
#[test]
fn new_foreign_key_is_created_after_all_indexes() {
    let mut cluster = ReloadCluster::following(DriftMode::Stop);
    let job = cluster.model.state.job(JOB).expect("the job exists");
    let mut table = job.plan.as_ref().expect("a plan").tables[1].clone();
    table
        .target
        .foreign_keys
        .push(cluster_model::foreign_key_to_orders());
    let checkpoint = Checkpoint {
        position: cluster_model::position(1),
        altered: [(TableNo(1), table)].into(),
        ..Checkpoint::default()
    };
    let is_last = |task: &TaskKind| task.is_follow(CdcStopPoint::Now);
    let followed = || Ok(TaskResult::Followed(Box::new(checkpoint.clone())));
    cluster.complete(&|_, task| is_last(task).then(followed));
    assert_eq!(cluster.phase(JOB), Phase::Completed);
    let job = cluster.model.state.job(JOB).expect("the job exists");
    let given = |kind: TaskKind| {
        let tasks = job.units.tasks().filter(|(_, task)| task.kind == kind);
        tasks.map(|(_, task)| task.assigned_at).last()
    };
    let indexes = [TableNo(0), TableNo(1)].map(|table| given(TaskKind::Index { table }));
    let key = given(TaskKind::ForeignKeys { table: TableNo(1) });
    assert!(key > indexes[0].max(indexes[1]), "{key:?} {indexes:?}");
}

/// The target table is kept until all other tables are verified, and is dropped when the job ends.
#[test]
fn dropped_source_table_is_dropped_on_the_target_if_configured() {
    let mut cluster = ReloadCluster::following(DriftMode::Apply);
    let job = |cluster: &ReloadCluster| {
        cluster
            .model
            .state
            .job(JOB)
            .expect("the job exists")
            .clone()
    };
    let mut spec = job(&cluster).spec;
    spec.dropped = DroppedTablePolicy::Drop;
    let amend = Command::AmendJob {
        job: JOB,
        spec: Box::new(spec),
        before: None,
    };
    let amended = cluster.model.apply(amend);
    amended.expect("the option can be changed at any time");
    cluster.run_until_idle(NO_OVERRIDE);
    cluster.suspend_users_table("DROP TABLE users");
    cluster.run_until_idle(TABLES_MISSING);
    let users = BTreeSet::from([TableNo(1)]);
    assert_eq!(job(&cluster).to_drop(), users);
    assert!(!job(&cluster).tables.is_dropped_on_target(TableNo(1)));
    cluster.complete(TABLES_MISSING);
    assert_eq!(cluster.phase(JOB), Phase::Completed);
    let job = job(&cluster);
    let mut dropped = BTreeSet::from_iter(job.tables.gone());
    dropped.retain(|table| job.tables.is_dropped_on_target(*table));
    assert_eq!(dropped, users);
    let kinds: Vec<&str> = job
        .units
        .tasks()
        .map(|(_, task)| task.kind.name())
        .collect();
    let last = |name: &str| kinds.iter().rposition(|kind| *kind == name);
    let verified = last("compare").max(last("verify"));
    assert!(last("drop") > verified, "{kinds:?}");
}

/// Makes every schema check of the verification report a source table that the target lacks.
const EXTRA_SOURCE_TABLE: ResultOverride<'static> = &|_, task| {
    let changed = vec![SchemaDifference {
        object: "newer".to_owned(),
        kind: "table".to_owned(),
        name: "newer".to_owned(),
        expected: Some("a table".to_owned()),
        found: None,
        is_target_only: false,
    }];
    let found = TaskResult::Surveyed(SchemaCheckResult {
        changed,
        ..SchemaCheckResult::default()
    });
    matches!(task, TaskKind::Catalogue { .. }).then_some(Ok(found))
};

#[test]
fn job_fails_if_new_tables_keep_appearing_during_completion() {
    for (drift, expected) in [(DriftMode::Stop, 1), (DriftMode::Apply, 3)] {
        let mut cluster = ReloadCluster::following(drift);
        cluster.complete(EXTRA_SOURCE_TABLE);
        let job = cluster.model.state.job(JOB).expect("the job exists");
        let code = job.failure().map(|failure| failure.code);
        assert_eq!(
            (job.phase(), code),
            (Phase::Failed, Some(Code::SchemaDrift))
        );
        let is_check = |kind: &TaskKind| matches!(kind, TaskKind::Catalogue { .. });
        let checks = job.units.tasks().filter(|(_, task)| is_check(&task.kind));
        assert_eq!(checks.count(), expected, "{drift:?}");
    }
}

#[test]
fn disabled_safeguards_outlast_an_amendment_and_reach_no_reload() {
    let mut model = ClusterModel::new(true);
    model.log = Some(CdcAvailability::Usable);
    model.configure = |spec| {
        spec.follow = FollowMode::Live;
        spec.overrides.allow_mass_delete = true;
        spec.overrides.no_save_rows = true;
    };
    let worker = model.add_worker("w1", 8);
    model.submit("shop").expect("a new job");
    let mut cluster = ReloadCluster {
        model,
        worker,
        has_new_table: false,
        altered_table: None,
    };
    cluster.run_until_idle(NO_OVERRIDE);
    let spec_of = |cluster: &ReloadCluster, job| {
        cluster
            .model
            .state
            .job(job)
            .expect("it exists")
            .spec
            .clone()
    };
    let submitted = spec_of(&cluster, JOB);
    let mut spec = Box::new(submitted.options());
    let before = Some(spec.clone());
    (spec.drift, spec.overrides.trust_source) = (DriftMode::Apply, true);
    let amend = Command::AmendJob {
        job: JOB,
        spec,
        before,
    };
    cluster.model.apply(amend).expect("the options are current");
    let amended = spec_of(&cluster, JOB);
    assert_eq!(amended.drift, DriftMode::Apply);
    assert_eq!(amended.overrides, submitted.overrides);
    assert!(amended.overrides.allow_mass_delete);

    cluster.reload("users");
    let reload = spec_of(&cluster, JobId(2));
    assert!(reload.is_reload() && reload.overrides.is_default());
}
