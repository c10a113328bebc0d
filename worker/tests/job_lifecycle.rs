//! Tests of a copy job's lifecycle in a real worker, with SQLite files as source and target and a
//! scripted coordinator.

use std::path::{Path, PathBuf};
use std::time::Duration;

use common::base::id::{JobId, JobUid, PartitionNo, TableNo, TaskNo};
use common::plan::partitioner::TableSplit;
use common::plan::{LoadSummary, PartitionSpec, build_plan};
use common::protocol::job_context::JobContext;
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::protocol::messages::{Directive, WorkOrder, WorkUnitOutcome};
use common::protocol::task::{TaskKind, TaskResult, WriteDetectionResult};
use common::row::digest::Digest;
use common::schema::RangeKey;
use common::spec::job::{Endpoint, JobSpec};
use fake_coordinator::{FakeCoordinator, FakeRole, until};
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection};
use sqlx::{Connection, Row};
use tempfile::TempDir;
use worker::{WorkerConfig, WorkerHandle, start};

const ROWS: u64 = 4_000;
const LEADER: FakeRole = FakeRole::Leads { term: 5 };

struct WorkerFixture {
    dir: TempDir,
    leader: FakeCoordinator,
    worker: WorkerHandle,
    context: JobContext,
    tasks: u32,
}

async fn open(path: &Path) -> SqliteConnection {
    let options = SqliteConnectOptions::new()
        .filename(path)
        .create_if_missing(true);
    SqliteConnection::connect_with(&options)
        .await
        .expect("the file opens")
}

async fn run_sql(path: &Path, sql: &'static str) {
    let mut connection = open(path).await;
    sqlx::raw_sql(sql)
        .execute(&mut connection)
        .await
        .expect("the statement runs");
    connection.close().await.expect("the file closes");
}

async fn start_worker(name: &str, leader: &FakeCoordinator) -> WorkerHandle {
    let config = WorkerConfig::new(name, vec![leader.address()], 2);
    start(config, Default::default())
        .await
        .expect("the configuration is valid")
}

impl WorkerFixture {
    /// Creates a source with two tables and a job for it, without running any task.
    async fn new() -> WorkerFixture {
        let dir = TempDir::new().expect("a temporary directory");
        let source = dir.path().join("source.db");
        run_sql(
            &source,
            "CREATE TABLE users(id INTEGER PRIMARY KEY, name TEXT NOT NULL, score REAL, photo BLOB);
             WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 4000)
             INSERT INTO users SELECT i, 'user ' || i, i / 7.0, randomblob(i % 300) FROM n;
             CREATE INDEX users_name ON users(name);
             CREATE TABLE notes(txt TEXT, n INTEGER);
             INSERT INTO notes VALUES (NULL, 1), ('', NULL), ('twice', 2), ('twice', 2);",
        )
        .await;
        let leader = FakeCoordinator::start(LEADER).await;
        let worker = start_worker("ann", &leader).await;
        let end = |path: &PathBuf| Endpoint {
            url: format!("sqlite:{}", path.display()),
            password: None,
        };
        let target = dir.path().join("target.db");
        let mut spec = JobSpec::new("flow", end(&source), end(&target));
        // The fake leader does not schedule snapshot tasks.
        spec.follow = common::spec::job::FollowMode::Off;
        (
            spec.split_bytes_min,
            spec.bucket_bytes,
            spec.partition_bytes,
        ) = (1, 64 << 10, 128 << 10);
        let uid = JobUid::parse("0123456789abcdef0123456789abcdef").expect("32 hex digits");
        let context = JobContext::new(uid, spec);
        leader.set_context(context.clone());
        WorkerFixture {
            dir,
            leader,
            worker,
            context,
            tasks: 0,
        }
    }

    /// Creates a fixture whose job has been inspected and planned, and whose target tables exist.
    async fn ready() -> WorkerFixture {
        let mut fixture = WorkerFixture::new().await;
        let outcome = fixture.run_task(TaskKind::Inspect { slots: 2 }).await;
        let WorkUnitOutcome::Task(TaskResult::Inspected(catalog)) = outcome else {
            panic!("inspection said {outcome:?}");
        };
        assert_eq!(catalog.tables.len(), 2);
        let plan = build_plan(*catalog, &fixture.context.spec, 7, 2).expect("a plan");
        let mut partitions = vec![0; plan.tables.len()];
        for (table, _, _) in plan.partitions() {
            partitions[table.0 as usize] += 1;
        }
        (fixture.context.plan, fixture.context.partitions) = (Some(plan), partitions);
        fixture.leader.set_context(fixture.context.clone());
        assert_eq!(
            fixture.run_task(TaskKind::Create).await,
            WorkUnitOutcome::Task(TaskResult::Done)
        );
        fixture
    }

    fn directive(&self, unit: WorkUnit, epoch: u32, order: WorkOrder) -> Directive {
        let lease = Lease {
            job: JobId(1),
            unit,
            epoch: Epoch(epoch),
        };
        Directive {
            lease,
            uid: self.context.uid.clone(),
            revision: 0,
            order,
        }
    }

    async fn run_task(&mut self, kind: TaskKind) -> WorkUnitOutcome {
        let unit = WorkUnit::Task(TaskNo(self.tasks));
        self.tasks += 1;
        let directive = self.directive(unit, 1, WorkOrder::Run { task: kind });
        let lease = directive.lease;
        self.leader.set_directives(vec![directive]);
        let outcome = self.leader.wait_for_ack(lease).await;
        self.leader.set_directives(Vec::new());
        outcome
    }

    fn partition_specs(&self) -> Vec<PartitionSpec> {
        let plan = self
            .context
            .plan
            .as_ref()
            .expect("the job should be planned");
        let partitions = (0u32..).zip(plan.partitions());
        let spec = |(no, (table, class, buckets)): (u32, (TableNo, u32, Vec<u32>))| {
            let split = &plan.table(table).split;
            let key = match split {
                TableSplit::Bucketed { columns, .. } => RangeKey::values(columns.clone()),
                TableSplit::Hashed(hash) => hash.to_key(),
                _ => RangeKey::default(),
            };
            PartitionSpec {
                partition: PartitionNo(no),
                table,
                class,
                ranges: if key.columns.is_empty() {
                    Vec::new()
                } else {
                    buckets.iter().map(|bucket| split.range(*bucket)).collect()
                },
                key,
                left_out: false,
            }
        };
        partitions.map(spec).collect()
    }

    fn prepare_directive(&self, spec: &PartitionSpec, epoch: u32) -> Directive {
        let order = WorkOrder::Prepare {
            spec: spec.clone(),
            decided: None,
        };
        self.directive(WorkUnit::Partition(spec.partition), epoch, order)
    }

    fn commit_directive(&self, spec: &PartitionSpec, epoch: u32) -> Directive {
        self.directive(
            WorkUnit::Partition(spec.partition),
            epoch,
            WorkOrder::Commit,
        )
    }

    /// Assigns a partition to the worker and waits until its transaction is prepared.
    async fn prepare_partition(&self, spec: &PartitionSpec, epoch: u32) -> LoadSummary {
        let directive = self.prepare_directive(spec, epoch);
        let lease = directive.lease;
        self.leader.set_directives(vec![directive]);
        match self.leader.wait_for_ack(lease).await {
            WorkUnitOutcome::Prepared(loaded) => loaded,
            other => panic!("{lease} said {other:?}"),
        }
    }

    async fn commit_partition(&self, leader: &FakeCoordinator, spec: &PartitionSpec, epoch: u32) {
        let directive = self.commit_directive(spec, epoch);
        let lease = directive.lease;
        leader.set_directives(vec![directive]);
        let committed = |report: &common::protocol::messages::WorkerReport| {
            let outcome = WorkUnitOutcome::Committed(Epoch(epoch));
            report
                .acks
                .iter()
                .any(|ack| ack.lease == lease && ack.outcome == outcome)
        };
        leader.wait_for_report("CommitAck", committed).await;
        leader.set_directives(Vec::new());
    }

    async fn count(&self, table: &'static str) -> u64 {
        let mut connection = open(&self.dir.path().join("target.db")).await;
        let sql = match table {
            "users" => "SELECT count(*) FROM users",
            _ => "SELECT count(*) FROM notes",
        };
        let row = sqlx::query(sql)
            .fetch_one(&mut connection)
            .await
            .expect("the table should exist");
        row.get::<i64, _>(0) as u64
    }
}

#[tokio::test]
async fn database_is_copied_indexed_and_verified() {
    let mut fixture = WorkerFixture::ready().await;
    let mut digests = [Digest::default(); 2];
    let specs = fixture.partition_specs();
    assert!(
        specs.len() > 2,
        "the large table should be split, but there are {} partitions",
        specs.len()
    );
    for spec in &specs {
        let before = fixture.count("users").await + fixture.count("notes").await;
        let loaded = fixture.prepare_partition(spec, 1).await;
        let prepared = fixture.count("users").await + fixture.count("notes").await;
        assert_eq!(prepared, before, "rows must be invisible before the commit");
        fixture.commit_partition(&fixture.leader, spec, 1).await;
        digests[spec.table.0 as usize] += loaded.digest;
    }
    assert_eq!(
        (fixture.count("users").await, fixture.count("notes").await),
        (ROWS, 4)
    );
    let (done, tables) = (
        WorkUnitOutcome::Task(TaskResult::Done),
        [TableNo(0), TableNo(1)],
    );
    for (table, expected) in tables.into_iter().zip(digests) {
        assert_eq!(fixture.run_task(TaskKind::Index { table }).await, done);
        for at_source in [false, true] {
            let verify = TaskKind::Verify {
                table,
                at_source,
                expected,
                part: None,
                spec: None,
                cut: None,
            };
            let outcome = fixture.run_task(verify).await;
            let result = digest_result(expected, !at_source && expected.rows == 4);
            assert_eq!(outcome, WorkUnitOutcome::Task(result));
        }
    }
    let unknown = WorkUnitOutcome::Task(TaskResult::Settled(WriteDetectionResult::Unknown));
    assert_eq!(
        fixture.run_task(TaskKind::Settle { mark: None }).await,
        unknown
    );
    let resolve = TaskKind::Resolve {
        units: Vec::new(),
        drop_bookkeeping: true,
        completes: true,
        partitions: 0,
    };
    let outcome = fixture.run_task(resolve).await;
    assert!(
        matches!(outcome, WorkUnitOutcome::Task(TaskResult::Resolved { .. })),
        "{outcome:?}"
    );
    fixture.worker.stop().await;
}

#[tokio::test]
async fn leader_change_after_prepare_does_not_repeat_the_copy() {
    let rig = WorkerFixture::ready().await;
    let spec = rig.partition_specs().remove(0);
    rig.prepare_partition(&spec, 1).await;
    let second = FakeCoordinator::start(FakeRole::Leads { term: 6 }).await;
    second.set_context(rig.context.clone());
    second.set_directives(vec![rig.prepare_directive(&spec, 1)]);
    rig.leader
        .set_role(FakeRole::Follows(Some(second.address())));
    let lease = rig.prepare_directive(&spec, 1).lease;
    assert!(
        matches!(
            second.wait_for_ack(lease).await,
            WorkUnitOutcome::Prepared(_)
        ),
        "the worker should repeat its acknowledgment to the new leader"
    );
    rig.commit_partition(&second, &spec, 1).await;
    let units = rig.worker.metrics_text();
    let once = r#"units_total{kind="partition",outcome="committed"} 1"#;
    assert!(units.contains(once), "{units}");
    rig.worker.stop().await;
}

#[tokio::test]
async fn stopping_rolls_back_and_another_worker_copies_again() {
    let fixture = WorkerFixture::ready().await;
    let spec = fixture.partition_specs().remove(0);
    let loaded = fixture.prepare_partition(&spec, 1).await;
    let lease = fixture.prepare_directive(&spec, 1).lease;
    let released = async {
        let released = |report: &common::protocol::messages::WorkerReport| {
            let found = report.acks.iter().find(|ack| ack.lease == lease);
            found.is_some_and(|ack| ack.outcome == WorkUnitOutcome::Released)
        };
        fixture
            .leader
            .wait_for_report("the lease to be released", released)
            .await;
        fixture.leader.set_directives(Vec::new());
    };
    futures::future::join(fixture.worker.stop(), released).await;
    assert_eq!(
        fixture.count("users").await + fixture.count("notes").await,
        0
    );
    let second = start_worker("bob", &fixture.leader).await;
    assert_eq!(fixture.prepare_partition(&spec, 2).await, loaded);
    fixture.commit_partition(&fixture.leader, &spec, 2).await;
    assert_eq!(
        fixture.count("users").await + fixture.count("notes").await,
        loaded.digest.rows
    );
    second.stop().await;
}

#[tokio::test]
async fn revoked_lease_leaves_no_rows_or_locks() {
    let rig = WorkerFixture::ready().await;
    let spec = rig.partition_specs().remove(0);
    rig.prepare_partition(&spec, 1).await;
    rig.leader.set_directives(Vec::new());
    let idle = || (rig.worker.figures().running == 0).then_some(());
    until("the work unit to stop", idle).await;
    assert_eq!(rig.count("users").await + rig.count("notes").await, 0);
    // The next owner can lock the file immediately.
    let again =
        tokio::time::timeout(Duration::from_secs(60), rig.prepare_partition(&spec, 2)).await;
    assert!(again.is_ok(), "the target is still locked");
    rig.commit_partition(&rig.leader, &spec, 2).await;
    rig.worker.stop().await;
}

/// The read-back of `notes` also reports the digest of its two NULLs.
fn digest_result(rows: Digest, has_nulls: bool) -> TaskResult {
    if !has_nulls {
        return TaskResult::Digested(rows);
    }
    let nulls = Digest {
        rows: 2,
        sum: 310_810_046_333_803_677_134_689_431_972_709_949_012,
    };
    TaskResult::Digested(rows).with_findings(|findings| findings.target_nulls = Some(nulls))
}
