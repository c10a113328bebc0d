//! The schedule of a job with one large and many small tables: early work, task batches and
//! statistics.

use crate::support::cluster_model::{self, ClusterModel, JOB};
use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::TableNo;
use common::cdc::{CdcAvailability, FollowMode};
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::task::{SchemaCheckResult, TaskKind, TaskResult, WriteDetectionResult};
use common::schema::{Catalog, Engine, Index, IndexColumn, InspectedTable, KeySample};
use control::state::{Command, Intent, Job, PartitionStage, Phase};

const LARGE: TableNo = TableNo(0);
const TABLES: usize = 41;

/// A job and the tasks that it has run, with the phase of each.
struct Run {
    model: ClusterModel,
    has_unique_index: bool,
    history: Vec<(Phase, TaskKind)>,
}

impl Run {
    fn new(log: Option<CdcAvailability>) -> Run {
        let mut model = ClusterModel::new(true);
        model.log = log;
        model.add_worker("a", 4);
        Run {
            model,
            has_unique_index: false,
            history: Vec::new(),
        }
    }

    fn job(&self) -> &Job {
        self.model.state.job(JOB).expect("submitted")
    }

    fn extend_catalog(&self, catalog: &mut Catalog) {
        (catalog.source.engine, catalog.target.engine) = (Engine::Postgres, Engine::Postgres);
        catalog.target.version = "15.4".to_owned();
        let index = |(name, unique): (&str, bool)| Index {
            name: name.to_owned(),
            unique,
            columns: vec![IndexColumn {
                name: "id".to_owned(),
                prefix: None,
                descending: false,
            }],
            native: None,
            partial: None,
        };
        let indexes = [("one", false), ("two", self.has_unique_index)];
        catalog.tables[0].schema.indexes = indexes.map(index).to_vec();
        // These tables are small enough for batches, but too large to be copied in groups.
        catalog.tables.extend((2..TABLES).map(|no| InspectedTable {
            schema: cluster_model::schema(&format!("t{no}"), 3 << 20),
            key: KeySample::default(),
        }));
    }

    /// Runs the job until it reaches `phase` or ends. `change` may replace a task's report.
    fn until(&mut self, phase: Phase, mut change: impl FnMut(Lease, &TaskKind) -> Option<Command>) {
        self.model.submit("shop").expect("submitting is idempotent");
        for _ in 0..1_000 {
            if self.job().phase() >= phase {
                return;
            }
            while !self.model.tick().is_empty() {}
            if let Some((lease, kind)) = self.model.running_tasks().pop() {
                let mut result = self.model.task_result(&kind, true);
                if let TaskResult::Inspected(catalog) = &mut result {
                    self.extend_catalog(catalog);
                }
                let report = change(lease, &kind).unwrap_or(Command::RecordTask { lease, result });
                self.history.push((self.job().phase(), kind));
                self.model.apply(report).expect("accepted");
            }
            for (lease, stage) in self.model.leased_partitions() {
                let report = match (lease.unit, stage) {
                    (WorkUnit::Partition(no), PartitionStage::Leased { .. }) => {
                        Command::prepared(lease, ClusterModel::load_result(no))
                    }
                    _ => Command::RecordCommitted {
                        lease,
                        committed: lease.epoch,
                    },
                };
                self.model.apply(report).expect("accepted");
            }
        }
        panic!("the job is stuck in {}", self.job().phase());
    }

    fn complete(&mut self, change: impl FnMut(Lease, &TaskKind) -> Option<Command>) {
        self.until(Phase::Completed, change);
        assert_eq!(
            (self.job().phase(), &self.job().failure()),
            (Phase::Completed, &None)
        );
        assert!(
            self.job()
                .totals
                .iter()
                .all(|table| table.indexed && table.verified)
        );
    }

    /// Returns the phases in which the named task ran for the large table.
    fn phases_of(&self, name: &str) -> Vec<Phase> {
        let tasks = self.history.iter();
        let tasks = tasks.filter(|(_, kind)| kind.name() == name && kind.table() == Some(LARGE));
        tasks.map(|(phase, _)| *phase).collect()
    }
}

fn rejection(lease: Lease) -> Command {
    Command::RecordFailed {
        lease,
        class: ErrorClass::Permanent,
        failure: Failure::new(Code::TargetRejected, "rejected"),
    }
}

#[test]
fn a_large_table_is_finished_during_the_copy_and_small_ones_share_tasks() {
    let mut run = Run::new(None);
    run.complete(|_, _| None);
    assert_eq!(run.phases_of("early_indexes"), [Phase::Copying; 2]);
    assert_eq!(run.phases_of("analyze"), [Phase::Copying]);
    assert_eq!(run.phases_of("verify"), [Phase::Copying]);
    for name in ["key", "index", "analyze", "verify"] {
        let tasks = run.history.iter().filter(|(_, kind)| kind.name() == name);
        let sizes = Vec::from_iter(tasks.map(|(_, kind)| kind.members().len()));
        assert_eq!((sizes.len(), sizes.iter().sum()), (3, TABLES), "{name}");
    }
}

#[test]
fn key_ranges_decide_after_a_read_back_by_pages_differs() {
    let mut run = Run::new(None);
    run.model.configure = |spec| (spec.partition_bytes, spec.bucket_bytes) = (64, 64);
    // Each range reports the whole table, as if its rows had moved.
    run.complete(|lease, kind| {
        let result = TaskResult::Cut(cluster_model::catalog(true).tables.remove(0).key);
        (kind.wants_cut() && kind.table() == Some(LARGE))
            .then_some(Command::RecordTask { lease, result })
    });
    let phases = run.phases_of("verify");
    assert_eq!(phases[..4], [Phase::Copying; 4]);
    assert_eq!(phases[4..], [Phase::Verifying; 3]);
}

#[test]
fn a_unique_index_waits_for_the_replay() {
    let mut run = Run::new(Some(CdcAvailability::Usable));
    run.has_unique_index = true;
    run.complete(|_, kind| {
        if let TaskKind::EarlyIndexes { indexes, .. } = kind {
            assert_eq!(indexes, &["one"]);
        }
        None
    });
    assert_eq!(run.phases_of("early_indexes"), [Phase::Copying]);
    assert_eq!(run.phases_of("analyze"), [Phase::Indexing]);
}

#[test]
fn an_early_read_back_does_not_count_for_a_changed_table() {
    let mut run = Run::new(Some(CdcAvailability::Usable));
    run.model.changed_tables.push(LARGE.0);
    run.complete(|_, _| None);
    assert_eq!(run.phases_of("verify"), [Phase::Copying]);
    assert_eq!(run.phases_of("compare"), [Phase::Verifying]);
}

#[test]
fn a_busy_source_and_a_live_job_get_no_early_read_back() {
    let mut run = Run::new(Some(CdcAvailability::Usable));
    run.until(Phase::Indexing, |lease, kind| {
        let result = TaskResult::Probed(WriteDetectionResult::Unknown, None);
        matches!(kind, TaskKind::ProbeWrites { .. })
            .then_some(Command::RecordTask { lease, result })
    });
    assert_eq!(run.phases_of("verify"), []);

    let mut run = Run::new(Some(CdcAvailability::Usable));
    run.model.configure = |spec| spec.follow = FollowMode::Live;
    run.until(Phase::Following, |_, _| None);
    assert_eq!(run.phases_of("verify"), []);
    assert_eq!(run.phases_of("analyze"), [Phase::Copying]);
}

#[test]
fn a_horizon_counts_only_after_a_matching_and_uninterrupted_read_back() {
    for (is_equal, is_restarted) in [(true, false), (false, false), (true, true)] {
        let mut run = Run::new(Some(CdcAvailability::Usable));
        run.until(Phase::Verifying, |lease, kind| {
            let result = match kind {
                TaskKind::ProbeWrites { .. } => TaskResult::Probed(
                    WriteDetectionResult::Unknown,
                    Some(common::schema::WriteCounters("horizon".to_owned())),
                ),
                TaskKind::Verify { .. } if !is_equal => TaskResult::Digested(Default::default()),
                _ => return None,
            };
            Some(Command::RecordTask { lease, result })
        });
        if is_restarted {
            run.model.add_worker("a", 4);
        }
        let horizons = run.model.state.job_context(run.job()).row_horizons;
        assert_eq!(horizons.contains_key(&LARGE), is_equal && !is_restarted);
    }
}

#[test]
fn an_interruption_discards_early_read_backs() {
    for interruption in ["pause", "failure", "restart"] {
        let mut run = Run::new(None);
        run.until(Phase::Indexing, |_, _| None);
        let set_intent = |intent| Command::SetIntent { job: JOB, intent };
        match interruption {
            "pause" => _ = run.model.apply(set_intent(Intent::Pause)),
            "restart" => _ = run.model.add_worker("a", 4),
            _ => run.until(Phase::Failed, |lease, kind| {
                (kind.name() == "index").then(|| rejection(lease))
            }),
        }
        run.model.apply(set_intent(Intent::Run)).expect("resumed");
        run.complete(|_, _| None);
        assert_eq!(
            run.phases_of("verify"),
            [Phase::Copying, Phase::Verifying],
            "{interruption}"
        );
    }
}

#[test]
fn a_difference_fails_the_job_only_in_the_verifying_phase() {
    for table in [LARGE, TableNo(30)] {
        let mut run = Run::new(None);
        let digest = |kind: &TaskKind| match kind {
            TaskKind::Verify { expected, .. } if kind.table() != Some(table) => {
                TaskResult::Digested(*expected)
            }
            _ => TaskResult::Digested(Default::default()),
        };
        run.until(Phase::Completed, |lease, kind| {
            let result = match kind {
                TaskKind::Batch(members) => TaskResult::Batch(members.iter().map(digest).collect()),
                kind => digest(kind),
            };
            (kind.name() == "verify").then_some(Command::RecordTask { lease, result })
        });
        let job = run.job();
        let code = job.failure().map(|failure| failure.code);
        assert_eq!(
            (job.phase(), job.stage, code),
            (
                Phase::Failed,
                control::state::Stage::Verifying,
                Some(Code::Differences)
            )
        );
        assert!(!job.totals[table.0 as usize].verified);
    }
}

#[test]
fn failed_batches_and_optional_tasks_do_not_fail_the_job() {
    let mut run = Run::new(Some(CdcAvailability::Usable));
    run.complete(|lease, kind| {
        let is_optional = ["early_indexes", "analyze", "probe_writes"].contains(&kind.name());
        (is_optional || kind.members().len() > 1).then(|| rejection(lease))
    });
    let keys = { run.history.iter() }.filter(|(_, kind)| matches!(kind, TaskKind::Key { .. }));
    assert_eq!(keys.count(), TABLES);
}

#[test]
fn a_table_that_grew_during_cdc_is_compared_by_its_current_size() {
    const GROWN: TableNo = TableNo(30);
    let mut run = Run::new(Some(CdcAvailability::Usable));
    run.until(Phase::Verifying, |_, _| None);
    let revision = run.job().revision;
    run.complete(|lease, kind| {
        let result = TaskResult::Surveyed(SchemaCheckResult {
            grown_tables: vec![(GROWN, 1 << 30, 1 << 40)],
            ..SchemaCheckResult::default()
        });
        matches!(kind, TaskKind::Catalogue { .. }).then_some(Command::RecordTask { lease, result })
    });
    assert!(run.job().revision > revision, "workers keep the old plan");
    let plan = run.job().plan.as_ref().expect("planned");
    assert_eq!(plan.table(GROWN).source.bytes_estimate, 1 << 40);
    let mut tasks = run.history.iter();
    assert!(tasks.any(|(_, kind)| kind.name() == "compare" && kind.table() == Some(GROWN)));
}
