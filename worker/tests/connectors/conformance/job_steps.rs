//! Runs the steps of a job in production order through the connector traits: inspect, plan, create
//! tables, copy partitions, create keys, indexes, foreign keys and other objects, and clean up.

use std::sync::atomic::{AtomicU32, Ordering};

use common::base::error_code::ErrorClass;
use common::base::id::{JobUid, PartitionNo, TableNo, TaskNo};
use common::base::limits::ATTEMPTS_MAX;
use common::cdc::FollowMode;
use common::plan::partitioner::TableSplit;
use common::plan::{LoadSummary, PartitionSpec, Plan, TablePlan, build_plan};
use common::protocol::lease::{Epoch, TxnId};
use common::protocol::task::TaskKind;
use common::row::batch::DigestColumn;
use common::row::digest::{Digest, RowHasher};
use common::schema::Catalog;
use common::schema::RangeKey;
use common::spec::job::{Endpoint, JobSpec};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{
    Connector, DdlRequest, LeaseCheck, ReadRequest, RecoveryOutcome, ResolveRequest, Result, Role,
    TargetWriter,
};

pub fn open(endpoint: &Endpoint) -> Box<dyn Connector> {
    worker::connector::open(endpoint, &Secrets::default()).expect("a valid URL")
}

/// Returns a unique job ID.
pub fn unique_id() -> JobUid {
    static NEXT: AtomicU32 = AtomicU32::new(0x8000_0000);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    JobUid::parse(&format!("{:016x}{number:016x}", std::process::id())).expect("32 hex digits")
}

/// Plans a job, splitting each table into a few buckets where possible.
pub async fn plan_test_job(source: &dyn Connector, target: &dyn Connector, spec: &JobSpec) -> Plan {
    let from = source.inspect(Role::Source, spec).await.expect("a source");
    let to = target.inspect(Role::Target, spec).await.expect("a target");
    let log = match source.change_log() {
        Ok(followable) if spec.follow == FollowMode::Live => Some(
            followable
                .availability(&from.tables, spec)
                .await
                .expect("asked"),
        ),
        _ => None,
    };
    let mut tables = Vec::new();
    let excluded = |name: &String| spec.exclude.contains(name);
    for table in from.tables.into_iter().filter(|t| !excluded(&t.name)) {
        let name = table.name.clone();
        let sampled = source.sample(table, 4).await;
        tables.push(sampled.unwrap_or_else(|error| panic!("{name}: {error}")));
    }
    let catalog = Catalog {
        source: from.facts,
        target: to.facts,
        tables,
        objects: from.objects,
        mark: from.mark,
        log,
        there: None,
        notes: from.notes,
        servers: None,
        findings: Default::default(),
    };
    build_plan(catalog, spec, 7, 2).expect("a plan")
}

/// Runs a DDL task on the target and retries transient errors with backoff, as a worker does.
pub async fn run_ddl(target: &dyn Connector, work: DdlRequest) -> Result<()> {
    for attempt in 1..ATTEMPTS_MAX {
        match target.writable()?.define(work.clone()).await {
            Err(error) if error.class == ErrorClass::Transient => {}
            done => return done,
        }
        let wait = common::base::retry::backoff_ms(attempt, u64::from(work.task.0));
        tokio::time::sleep(std::time::Duration::from_millis(wait)).await;
    }
    target.writable()?.define(work).await
}

pub fn ddl_work(
    job: &JobUid,
    task: u32,
    kind: TaskKind,
    spec: &JobSpec,
    plan: &Plan,
) -> DdlRequest {
    DdlRequest {
        job: job.clone(),
        task: TaskNo(task),
        epoch: Epoch(1),
        kind,
        spec: spec.clone(),
        tables: plan.tables.clone(),
        objects: plan.objects.clone(),
        current: LeaseCheck::always(),
    }
}

/// Creates the primary keys on engines that add them after loading.
pub async fn create_deferred_keys(
    target: &dyn Connector,
    job: &JobUid,
    spec: &JobSpec,
    plan: &Plan,
) {
    if !plan.target.engine.facts().keys.after_rows {
        return;
    }
    for (no, table) in (0..).zip(&plan.tables) {
        if !table.target.primary_key.is_empty() {
            let kind = TaskKind::Key { table: TableNo(no) };
            let key = ddl_work(job, 5_000 + no, kind, spec, plan);
            run_ddl(target, key).await.expect("a primary key");
        }
    }
}

pub fn txn(job: &JobUid, partition: u32, epoch: u32) -> TxnId {
    TxnId {
        job: job.clone(),
        partition: PartitionNo(partition),
        epoch: Epoch(epoch),
    }
}

fn digest_columns(table: &TablePlan) -> Vec<DigestColumn> {
    let columns = table.rows().copied_columns();
    let digested = columns.map(|column| {
        if table.binary {
            DigestColumn::as_it_is(&column.canonical)
        } else {
            DigestColumn::new(&column.canonical, table.form)
        }
    });
    digested.collect()
}

/// Reads source rows and loads them into `writer`. The caller must prepare the transaction.
pub async fn load(
    source: &dyn Connector,
    table: &TablePlan,
    mut request: ReadRequest,
    writer: &mut dyn TargetWriter,
) -> Result<LoadSummary> {
    request.binary = table.binary;
    let columns = digest_columns(table);
    let mut reader = source.read(request).await?;
    let (mut hasher, mut loaded) = (RowHasher::default(), LoadSummary::default());
    while let Some(batch) = reader.next().await? {
        batch.digest_into(&columns, &mut hasher, &mut loaded.digest);
        loaded.bytes += batch.bytes() as u64;
        writer.load(batch).await?;
    }
    if let Some(snapshot) = reader.snapshot() {
        writer.note_snapshot(snapshot);
    }
    Ok(loaded)
}

/// Computes the digest of a target table.
pub async fn target_digest(target: &dyn Connector, table: &TablePlan) -> Digest {
    digest(target, table, ReadRequest::target(table)).await
}

/// Computes the digest of a source table.
pub async fn source_digest(source: &dyn Connector, table: &TablePlan) -> Digest {
    let request = ReadRequest::whole_source(table);
    digest(source, table, request).await
}

async fn digest(end: &dyn Connector, table: &TablePlan, mut request: ReadRequest) -> Digest {
    request.binary = table.binary;
    let mut reader = end.read(request).await.expect("opened");
    let (columns, mut hasher) = (digest_columns(table), RowHasher::default());
    let mut digest = Digest::default();
    while let Some(batch) = reader.next().await.expect("read") {
        batch.digest_into(&columns, &mut hasher, &mut digest);
    }
    digest
}

/// The result of a complete copy job.
pub struct CopySummary {
    pub plan: Plan,
    /// The number of tables that were split by key.
    pub split_tables: usize,
}

/// Copies all tables and asserts that each table's digest matches the rows read back from the
/// target.
pub async fn copy(spec: &JobSpec) -> CopySummary {
    let (source, target) = (open(&spec.source), open(&spec.target));
    let (source, target) = (source.as_ref(), target.as_ref());
    let plan = plan_test_job(source, target, spec).await;
    let job = unique_id();
    let create = ddl_work(&job, 0, TaskKind::Create, spec, &plan);
    run_ddl(target, create).await.expect("created");
    let (mut partition, mut split_tables) = (0, 0);
    for (no, table) in (0..).zip(&plan.tables) {
        let classes = table.split.classes(no);
        split_tables += usize::from(classes.len() > 1);
        let mut total = Digest::default();
        for (class, buckets) in classes {
            let spec = PartitionSpec {
                partition: PartitionNo(partition),
                table: TableNo(no),
                class,
                key: match &table.split {
                    TableSplit::Bucketed { columns, .. } => RangeKey::values(columns.clone()),
                    TableSplit::Hashed(hash) => hash.to_key(),
                    _ => RangeKey::default(),
                },
                ranges: buckets.iter().map(|b| table.split.range(*b)).collect(),
                left_out: false,
            };
            total += copy_partition(source, target, &job, table, &spec).await;
            partition += 1;
        }
        let back = target_digest(target, table).await;
        assert_eq!(back, total, "table {}", table.target.name);
    }
    create_deferred_keys(target, &job, spec, &plan).await;
    finish(target, &job, spec, &plan).await;
    CopySummary { plan, split_tables }
}

async fn copy_partition(
    source: &dyn Connector,
    target: &dyn Connector,
    job: &JobUid,
    table: &TablePlan,
    spec: &PartitionSpec,
) -> Digest {
    let name = &table.source.name;
    let writable = target.writable().expect("a target");
    let writer = writable.writer(txn(job, spec.partition.0, 1), table.clone());
    let mut writer = writer.await.expect("opened");
    assert_eq!(
        writer.begin(None).await.expect("begun"),
        RecoveryOutcome::Absent
    );
    let request = ReadRequest::source(table, spec.key.clone(), spec.ranges.clone());
    let loaded = load(source, table, request, writer.as_mut()).await;
    let loaded = loaded.unwrap_or_else(|error| panic!("{name}: {error}"));
    writer.prepare(loaded).await.expect("prepared");
    writer.commit().await.expect("committed");
    loaded.digest
}

/// Creates the indexes, foreign keys and other objects, then ends the job.
async fn finish(target: &dyn Connector, job: &JobUid, spec: &JobSpec, plan: &Plan) {
    let tables = || (0..).zip(&plan.tables);
    let mut kinds: Vec<TaskKind> = tables()
        .map(|(no, _)| TaskKind::Index { table: TableNo(no) })
        .collect();
    let keyed = tables().filter(|(_, table)| !table.target.foreign_keys.is_empty());
    kinds.extend(keyed.map(|(no, _)| TaskKind::ForeignKeys { table: TableNo(no) }));
    // Run the task twice to check that it is idempotent.
    kinds.extend([TaskKind::Objects, TaskKind::Objects]);
    for (task, kind) in (1..).zip(kinds) {
        let defined = run_ddl(target, ddl_work(job, task, kind.clone(), spec, plan)).await;
        defined.unwrap_or_else(|error| panic!("{kind:?}: {error}"));
    }
    let end = ResolveRequest {
        job: job.clone(),
        task: TaskNo(9_999),
        epoch: Epoch(1),
        units: Vec::new(),
        drop_bookkeeping: true,
        completes: true,
        partitions: 0,
    };
    let ended = target.writable().expect("a target").resolve(end).await;
    assert_eq!(ended.expect("resolved"), (0, 0));
}
