//! Tests table reloads during CDC by running whole jobs against the core alone. Modeled workers
//! report success unless a test overrides the result of a task.

mod model;

use std::collections::BTreeSet;

use common::change::{Aside, DriftMode, FollowMode, LogFacts, Mark};
use common::code::{Code, ErrorClass, Failure};
use common::directive::{Order, directives};
use common::epoch::Lease;
use common::id::{JobId, TableNo, WorkerId};
use common::job::Dropped;
use common::schema::{InspectedTable, KeySample};
use common::state::{Command, EventKind, Intent, Phase, TaskStage};
use common::task::{FollowTo, Survey, TaskKind, TaskResult};
use common::verify::SchemaDifference;
use model::{JOB, Model, schema};

/// Overrides the result of a task. `None` selects the default result.
type Said<'a> = &'a dyn Fn(JobId, &TaskKind) -> Option<Result<TaskResult, Failure>>;

const NOTHING: Said<'static> = &|_, _| None;

struct Cluster {
    model: Model,
    worker: WorkerId,
    /// Whether the source has a third table.
    has_newer: bool,
    /// A table whose definition no longer matches the job's plan.
    other: Option<TableNo>,
}

impl Cluster {
    /// Creates a cluster whose job is in the Following phase.
    fn following(drift: DriftMode) -> Cluster {
        let mut cluster = Cluster::begun(drift);
        cluster.rest(NOTHING);
        assert_eq!(cluster.phase(JOB), Phase::Following);
        cluster
    }

    fn begun(drift: DriftMode) -> Cluster {
        let mut model = Model::new(true);
        model.log = Some(LogFacts::Usable);
        model.asked = match drift {
            DriftMode::Stop => |spec| spec.follow = FollowMode::Live,
            DriftMode::Apply => |spec| {
                (spec.follow, spec.drift) = (FollowMode::Live, DriftMode::Apply);
            },
        };
        let worker = model.join("w1", 8);
        model.submit("shop").expect("a new job");
        Cluster {
            model,
            worker,
            has_newer: false,
            other: None,
        }
    }

    fn phase(&self, job: JobId) -> Phase {
        self.model.state.job(job).expect("the job exists").phase
    }

    fn reload(&mut self, table: &str) {
        let tables = vec![table.to_owned()];
        let asked = Command::Reload { job: JOB, tables };
        self.model.apply(asked).expect("it follows");
    }

    /// Runs the leader and the worker until only continuous CDC tasks remain.
    fn rest(&mut self, said: Said<'_>) {
        for _ in 0..500 {
            let turned = !self.model.turn().is_empty();
            let wanted = directives(&self.model.state, self.worker);
            let mut worked = false;
            for directive in wanted {
                worked |= self.work(directive.lease, directive.order, said);
            }
            self.model.view.now = self.model.view.now.plus(100);
            if !turned && !worked {
                return;
            }
        }
        panic!("no rest: {:#?}", self.model.state.events_after(0).last());
    }

    fn work(&mut self, lease: Lease, order: Order, said: Said<'_>) -> bool {
        let command = match order {
            Order::Prepare { spec, .. }
                if lease.job == JOB && self.other == Some(spec.table) && !spec.left_out =>
            {
                let mut failure = Failure::new(Code::SchemaDrift, "table users was altered");
                failure.table = Some("users".to_owned());
                Command::RecordFailed {
                    lease,
                    class: ErrorClass::Permanent,
                    failure,
                }
            }
            Order::Prepare { spec, .. } => {
                let loaded = Model::loaded(spec.partition);
                Command::RecordPrepared { lease, loaded }
            }
            Order::Commit => Command::RecordCommitted {
                lease,
                committed: lease.epoch,
            },
            Order::Run { task } => match said(lease.job, &task) {
                Some(Ok(result)) => Command::RecordTask { lease, result },
                Some(Err(failure)) => Command::RecordFailed {
                    lease,
                    class: ErrorClass::Permanent,
                    failure,
                },
                None if task.is_endless() => return false,
                None => Command::RecordTask {
                    lease,
                    result: self.honest(lease.job, &task),
                },
            },
        };
        // The command is rejected if the unit is already prepared or an earlier command in this
        // iteration dropped it.
        self.model.apply(command).is_ok()
    }

    fn honest(&self, job: JobId, task: &TaskKind) -> TaskResult {
        let mut result = self.model.honest(task, true);
        if let TaskResult::Inspected(catalog) = &mut result {
            if self.has_newer {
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

    /// Ends the job's running CDC task with a checkpoint modified by `change`.
    fn found(&mut self, change: impl Fn(&mut Mark)) {
        let TaskResult::Followed(mut mark) = self.follow_result() else {
            panic!("a CDC task must end with a checkpoint");
        };
        change(&mut mark);
        let job = self.model.state.job(JOB).expect("the job exists");
        let open = { job.leased_tasks() }.find(|(_, task)| task.kind.is_endless());
        let (no, task) = open.expect("it follows");
        let lease = self.model.lease_of_task(no.0, task.epoch.0);
        let result = TaskResult::Followed(mark);
        self.model
            .apply(Command::RecordTask { lease, result })
            .expect("the lease is current");
    }

    /// Makes the CDC task report that `users` was altered and is suspended.
    fn altered(&mut self, why: &str) {
        self.found(|mark| {
            let aside = Aside {
                why: why.to_owned(),
                gone: false,
            };
            mark.apart.aside.insert(TableNo(1), aside);
        });
    }

    fn intend(&mut self, intent: Intent) {
        let command = Command::SetIntent { job: JOB, intent };
        self.model.apply(command).expect("it may");
    }

    fn follow_result(&self) -> TaskResult {
        let job = self.model.state.job(JOB).expect("the job exists");
        let open = { job.leased_tasks() }.find(|(_, task)| task.kind.is_endless());
        self.model.honest(&open.expect("it follows").1.kind, true)
    }

    fn reloaded(&self) -> usize {
        let events = self.model.state.events_after(0);
        events
            .filter(|event| matches!(event.kind, EventKind::Reloaded { .. }))
            .count()
    }

    /// Asserts that exactly one reload has finished and that the job is in `phase`.
    fn assert_reloaded(&self, phase: Phase) {
        assert_eq!((self.phase(JOB), self.reloaded()), (phase, 1));
    }

    fn complete(&mut self, said: Said<'_>) {
        self.model.apply(model::complete()).expect("it follows");
        self.rest(said);
    }
}

#[test]
fn a_table_is_copied_again_while_the_job_follows() {
    let mut cluster = Cluster::following(DriftMode::Stop);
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
    assert!(job.tasks().any(|(_, task)| {
        task.kind.is_endless() && matches!(task.stage, TaskStage::Leased { .. })
    }));
    cluster.rest(NOTHING);
    assert_eq!(cluster.phase(reload), Phase::Completed);
    cluster.assert_reloaded(Phase::Following);
    cluster.complete(NOTHING);
    assert_eq!(cluster.phase(JOB), Phase::Completed);
}

#[test]
fn completing_waits_for_a_copy_that_is_under_way() {
    let mut cluster = Cluster::following(DriftMode::Stop);
    cluster.reload("orders");
    cluster.complete(NOTHING);
    cluster.assert_reloaded(Phase::Completed);
}

#[test]
fn what_was_set_aside_is_copied_again_by_itself() {
    let mut cluster = Cluster::following(DriftMode::Apply);
    cluster.altered("ALTER TABLE users DROP COLUMN a");
    cluster.rest(NOTHING);
    cluster.assert_reloaded(Phase::Following);
    cluster.complete(NOTHING);
    assert_eq!(cluster.phase(JOB), Phase::Completed);
}

#[test]
fn a_table_altered_before_it_was_copied_costs_itself_alone() {
    for drift in [DriftMode::Apply, DriftMode::Stop] {
        let mut cluster = Cluster::begun(drift);
        cluster.other = Some(TableNo(1));
        cluster.rest(NOTHING);
        if drift == DriftMode::Stop {
            assert_eq!(cluster.phase(JOB), Phase::Failed);
            // Resuming the job reloads the altered table.
            cluster.intend(Intent::Run);
            cluster.rest(NOTHING);
        }
        cluster.assert_reloaded(Phase::Following);
        cluster.complete(NOTHING);
        assert_eq!(cluster.phase(JOB), Phase::Completed);
    }
}

#[test]
fn a_table_that_came_is_one_more() {
    let mut cluster = Cluster::following(DriftMode::Apply);
    cluster.has_newer = true;
    cluster.found(|mark| {
        mark.apart.newcomers.insert("newer".to_owned());
    });
    cluster.rest(NOTHING);
    let job = cluster.model.state.job(JOB).expect("the job exists");
    assert_eq!(job.totals.len(), 3);
    assert_eq!(job.partitions().len(), 4);
    cluster.complete(NOTHING);
    assert_eq!(cluster.phase(JOB), Phase::Completed);
}

#[test]
fn a_copy_that_fails_stops_nothing_but_the_end() {
    let mut cluster = Cluster::following(DriftMode::Apply);
    cluster.altered("ALTER TABLE users ADD COLUMN d date");
    let fails: Said<'_> = &|job, task| {
        let creates = job != JOB && matches!(task, TaskKind::Create);
        creates.then(|| Err(Failure::new(Code::NotRepresentable, "users.d: 0000-00-00")))
    };
    cluster.rest(fails);
    assert_eq!(cluster.phase(JOB), Phase::Following);
    let job = cluster.model.state.job(JOB).expect("the job exists");
    assert!(
        job.not_reloaded.contains_key("users"),
        "{:?}",
        job.not_reloaded
    );
    cluster.complete(fails);
    assert_eq!(cluster.phase(JOB), Phase::Failed);
    let job = cluster.model.state.job(JOB).expect("the job exists");
    let failure = job.failure.clone().expect("a reason");
    assert_eq!(failure.code, Code::SchemaDrift);
    assert!(failure.what.contains("0000-00-00"), "{failure}");
    // Once the value is fixed on the source, the pending completion succeeds.
    cluster.reload("users");
    cluster.rest(NOTHING);
    assert_eq!(cluster.phase(JOB), Phase::Completed);
}

#[test]
fn a_value_that_the_log_holds_for_ever_is_left_behind_by_a_resume() {
    let mut cluster = Cluster::following(DriftMode::Stop);
    let mut failure = Failure::new(Code::NotRepresentable, "users.d: 0000-00-00");
    failure.table = Some("users".to_owned());
    let fails: Said<'_> = &|_, task| task.is_endless().then(|| Err(failure.clone()));
    cluster.rest(fails);
    assert_eq!(cluster.phase(JOB), Phase::Failed);
    cluster.intend(Intent::Run);
    cluster.rest(NOTHING);
    cluster.assert_reloaded(Phase::Following);
}

#[test]
fn a_cancelled_job_takes_its_copies_with_it() {
    let mut cluster = Cluster::following(DriftMode::Stop);
    cluster.reload("orders");
    cluster.model.turn();
    cluster.intend(Intent::Cancel);
    cluster.rest(NOTHING);
    assert_eq!(cluster.phase(JOB), Phase::Cancelled);
    assert_eq!(cluster.phase(JobId(2)), Phase::Cancelled);
}

/// Fails the inspection of a reload job because its tables do not exist on the source.
const NONE_THERE: Said<'static> = &|job, task| {
    let looks = job != JOB && matches!(task, TaskKind::Inspect { .. });
    looks.then(|| Err(Failure::new(Code::NoTableMatches, "no table matches")))
};

#[test]
fn a_name_that_no_table_has_stops_nothing() {
    let mut cluster = Cluster::following(DriftMode::Stop);
    cluster.reload("ordres");
    cluster.rest(NONE_THERE);
    let job = cluster.model.state.job(JOB).expect("the job exists");
    assert!(job.not_reloaded.contains_key("ordres"));
    cluster.complete(NONE_THERE);
    assert_eq!(cluster.phase(JOB), Phase::Completed);
}

#[test]
fn a_table_that_was_dropped_meanwhile_stays_as_it_was() {
    let mut cluster = Cluster::following(DriftMode::Apply);
    cluster.altered("ALTER TABLE users DROP COLUMN a");
    cluster.rest(NONE_THERE);
    cluster.complete(NONE_THERE);
    assert_eq!(cluster.phase(JOB), Phase::Completed);
    let job = cluster.model.state.job(JOB).expect("the job exists");
    assert!(job.apart.aside[&TableNo(1)].gone);
}

/// The job passes through every phase even though none has any work.
#[test]
fn a_source_without_any_table_left_ends_the_job() {
    let mut cluster = Cluster::following(DriftMode::Apply);
    cluster.found(|mark| {
        for table in [TableNo(0), TableNo(1)] {
            let aside = Aside {
                why: "DROP TABLE".to_owned(),
                gone: true,
            };
            mark.apart.aside.insert(table, aside);
        }
    });
    cluster.rest(NOTHING);
    cluster.complete(NOTHING);
    assert_eq!(cluster.phase(JOB), Phase::Completed);
}

/// No reload creates the foreign key, because no rows changed. The referenced columns may be unique
/// only through an index that is also new.
#[test]
fn a_foreign_key_that_came_is_made_behind_all_indexes() {
    let mut cluster = Cluster::following(DriftMode::Stop);
    let job = cluster.model.state.job(JOB).expect("the job exists");
    let mut table = job.plan.as_ref().expect("a plan").tables[1].clone();
    table.target.foreign_keys.push(model::key_to_orders());
    let mark = Mark {
        position: model::position(1),
        altered: [(TableNo(1), table)].into(),
        ..Mark::default()
    };
    let is_last = |task: &TaskKind| task.is_follow(FollowTo::Now);
    let followed = || Ok(TaskResult::Followed(Box::new(mark.clone())));
    cluster.complete(&|_, task| is_last(task).then(followed));
    assert_eq!(cluster.phase(JOB), Phase::Completed);
    let job = cluster.model.state.job(JOB).expect("the job exists");
    let given = |kind: TaskKind| {
        let tasks = job.tasks().filter(|(_, task)| task.kind == kind);
        tasks.map(|(_, task)| task.assigned_at).last()
    };
    let indexes = [TableNo(0), TableNo(1)].map(|table| given(TaskKind::Index { table }));
    let key = given(TaskKind::ForeignKeys { table: TableNo(1) });
    assert!(key > indexes[0].max(indexes[1]), "{key:?} {indexes:?}");
}

/// The target table is kept until all other tables are verified, and is dropped when the job ends.
#[test]
fn a_table_that_the_source_dropped_goes_where_the_job_says_so() {
    let mut cluster = Cluster::following(DriftMode::Apply);
    let job = |cluster: &Cluster| cluster.model.state.job(JOB).expect("the job exists").clone();
    let mut spec = job(&cluster).spec;
    spec.dropped = Dropped::Drop;
    let amend = Command::AmendJob {
        job: JOB,
        spec: Box::new(spec),
        before: None,
    };
    let amended = cluster.model.apply(amend);
    amended.expect("the option can be changed at any time");
    cluster.rest(NOTHING);
    cluster.altered("DROP TABLE users");
    cluster.rest(NONE_THERE);
    let users = BTreeSet::from([TableNo(1)]);
    assert_eq!(job(&cluster).to_drop(), users);
    assert!(job(&cluster).dropped.is_empty());
    cluster.complete(NONE_THERE);
    assert_eq!(cluster.phase(JOB), Phase::Completed);
    let job = job(&cluster);
    assert_eq!(job.dropped, users);
    let kinds: Vec<&str> = job.tasks().map(|(_, task)| task.kind.name()).collect();
    let last = |name: &str| kinds.iter().rposition(|kind| *kind == name);
    let proven = last("compare").max(last("verify"));
    assert!(last("drop") > proven, "{kinds:?}");
}

/// Makes every schema check of the verification report a source table that the target lacks.
const ONE_MORE: Said<'static> = &|_, task| {
    let changed = vec![SchemaDifference {
        object: "newer".to_owned(),
        kind: "table".to_owned(),
        name: "newer".to_owned(),
        expected: Some("a table".to_owned()),
        found: None,
    }];
    let found = TaskResult::Surveyed(Survey {
        changed,
        ..Survey::default()
    });
    matches!(task, TaskKind::Catalogue { .. }).then_some(Ok(found))
};

#[test]
fn tables_that_keep_coming_while_a_job_ends_stop_it_after_all() {
    for (drift, looks) in [(DriftMode::Stop, 1), (DriftMode::Apply, 3)] {
        let mut cluster = Cluster::following(drift);
        cluster.complete(ONE_MORE);
        let job = cluster.model.state.job(JOB).expect("the job exists");
        let code = job.failure.as_ref().map(|failure| failure.code);
        assert_eq!((job.phase, code), (Phase::Failed, Some(Code::SchemaDrift)));
        let is_look = |kind: &TaskKind| matches!(kind, TaskKind::Catalogue { .. });
        let looked = job.tasks().filter(|(_, task)| is_look(&task.kind));
        assert_eq!(looked.count(), looks, "{drift:?}");
    }
}
