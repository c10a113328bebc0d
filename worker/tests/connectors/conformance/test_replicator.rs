//! A minimal CDC task for tests. It reads changes from a source, reduces them to net changes in the
//! simplest way and applies them to a target, using only the connector traits.

use std::collections::BTreeMap;
use std::time::Duration;

use common::base::id::{PartitionNo, TableNo, TaskNo};
use common::cdc::net_changes::NetChanges;
use common::cdc::{ChangeBatch, ChangeOp, Checkpoint, Position, StartPosition};
use common::plan::Plan;
use common::protocol::lease::Epoch;
use common::row::batch::RowBatch;
use connector_base::api::change_stream_and_applier::{ChangeEvent, StoredCheckpoints};
use connector_base::{
    ApplierRequest, CaptureSetupRequest, CdcSource, ChangeStream, Error, LeaseCheck, ReadRequest,
    RecoveryOutcome, Result, StreamRequest, TargetApplier,
};

use super::fixture::ConformanceFixture;
use super::job_steps;
use crate::support::net_changes::{ApplyNetChanges, Row, batch_rows, push_row};

/// A CDC source and its copy.
pub struct CdcPair<'a> {
    pub case: ConformanceFixture<'a>,
    pub start: StartPosition,
}

impl<'a> CdcPair<'a> {
    /// Creates the target tables, establishes the start position and copies the source. Calls
    /// `meanwhile` before copying each table.
    pub async fn initial_copy(
        case: ConformanceFixture<'a>,
        mut meanwhile: impl AsyncFnMut(&ConformanceFixture<'a>),
    ) -> CdcPair<'a> {
        case.create_tables().await;
        let start = establish_start(&case)
            .await
            .expect("the start position should be established");
        for (no, table) in (0u32..).zip(&case.plan.tables) {
            meanwhile(&case).await;
            let mut request = ReadRequest::whole_source(table);
            request.pinned = table.change_key().is_empty();
            let txn = job_steps::txn(&case.job, no, 1);
            let writer = case.writable().writer(txn, table.clone()).await;
            let mut writer = writer.expect("a writer");
            assert_eq!(
                writer.begin(None).await.expect("begun"),
                RecoveryOutcome::Absent
            );
            let source = case.source.as_ref();
            let loaded = job_steps::load(source, table, request, writer.as_mut()).await;
            writer
                .prepare(loaded.expect("rows"))
                .await
                .expect("prepared");
            writer.commit().await.expect("committed");
        }
        CdcPair { case, start }
    }

    pub fn source(&self) -> &dyn CdcSource {
        cdc_source(&self.case)
    }

    pub async fn stream(&self, after: &Position) -> Box<dyn ChangeStream> {
        let request = StreamRequest {
            job: self.case.job.clone(),
            tables: self.case.plan.tables.clone(),
            after: after.clone(),
            identity: self.start.identity.clone(),
            since: Default::default(),
            choice: None,
            strangers: Default::default(),
            kept_from: None,
        };
        self.source().changes(request).await.expect("a stream")
    }

    pub async fn applier(&self, epoch: u32) -> (Box<dyn TargetApplier>, StoredCheckpoints) {
        let work = ApplierRequest {
            job: self.case.job.clone(),
            task: TaskNo(100),
            epoch: Epoch(epoch),
            lane: 0,
            tables: self.case.plan.tables.clone(),
            current: LeaseCheck::always(),
        };
        let applier = self.case.writable().applier(work).await;
        let mut applier = applier.expect("an applier");
        let checkpoints = applier.begin().await.expect("begun");
        (applier, checkpoints)
    }

    /// Applies changes from the target's checkpoint to the current end of the change log.
    pub async fn catch_up(&self, epoch: u32, strict: bool) -> Result<Position> {
        let end = self.source().log_end().await?;
        let mut follower = TestReplicator::new(self, epoch).await;
        loop {
            if follower.position.order >= end.order {
                return Ok(follower.position);
            }
            follower.step(self, strict).await?;
        }
    }
}

pub fn cdc_source<'c>(case: &'c ConformanceFixture<'_>) -> &'c dyn CdcSource {
    case.source
        .change_log()
        .expect("the source should support CDC")
}

/// Establishes the start position and makes the source retain its change log for the job.
pub async fn establish_start(case: &ConformanceFixture<'_>) -> Result<StartPosition> {
    let work = CaptureSetupRequest {
        job: case.job.clone(),
        tables: case.plan.tables.clone(),
        skipped: Default::default(),
        may_fail_over: false,
        sets_identity: false,
        publication: None,
        current: LeaseCheck::always(),
    };
    cdc_source(case).establish_start_position(work).await
}

/// A change stream, an applier and the position that they have reached.
pub struct TestReplicator {
    pub stream: Box<dyn ChangeStream>,
    pub applier: Box<dyn TargetApplier>,
    pub position: Position,
    checkpoints: StoredCheckpoints,
    pending: Vec<ChangeBatch>,
    origin: connector_base::SourceTransaction,
    pub transactions: u64,
}

impl TestReplicator {
    pub async fn new(pair: &CdcPair<'_>, epoch: u32) -> TestReplicator {
        let (applier, checkpoints) = pair.applier(epoch).await;
        let position = match checkpoints.lanes.get(&0) {
            Some(checkpoint) => {
                serde_json::from_str::<Checkpoint>(checkpoint)
                    .expect("a mark")
                    .position
            }
            None => pair.start.position.clone(),
        };
        TestReplicator {
            stream: pair.stream(&position).await,
            applier,
            position,
            checkpoints,
            pending: Vec::new(),
            origin: Default::default(),
            transactions: 0,
        }
    }

    pub async fn next_event(&mut self) -> Result<ChangeEvent> {
        let waited = tokio::time::timeout(Duration::from_secs(120), self.stream.next()).await;
        waited.expect("an event should arrive before the timeout")
    }

    /// Processes one event. A transaction is applied as soon as its commit is read.
    pub async fn step(&mut self, pair: &CdcPair<'_>, strict: bool) -> Result<()> {
        match self.next_event().await? {
            ChangeEvent::Begin(origin) => self.origin = origin,
            ChangeEvent::Rows(batch) => self.pending.push(batch),
            ChangeEvent::Commit { position, .. } => {
                for changes in
                    compute_net_changes(&pair.case.plan, self.take_unapplied(pair), strict)
                {
                    self.applier.apply(changes).await?;
                }
                let checkpoint = Checkpoint {
                    position: position.clone(),
                    ..Checkpoint::default()
                };
                let checkpoint = serde_json::to_string(&checkpoint).expect("JSON");
                self.applier.commit(&[(0, checkpoint)]).await?;
                self.stream.confirm(&position).await?;
                assert!(position.order >= self.position.order, "positions grow");
                self.position = position;
                self.transactions += 1;
            }
            ChangeEvent::Idle { position } => {
                assert!(self.pending.is_empty());
                self.position = position;
            }
            ChangeEvent::Drift(drift) => {
                let what = format!("{}: {}", drift.name, drift.statement);
                return Err(Error::permanent(
                    common::base::error_code::Code::SchemaDrift,
                    what,
                ));
            }
        }
        Ok(())
    }

    /// Takes the pending batches, omitting changes already included in the snapshot from which
    /// their table was copied.
    fn take_unapplied(&mut self, pair: &CdcPair<'_>) -> Vec<ChangeBatch> {
        let mut batches = std::mem::take(&mut self.pending);
        batches.retain(|batch| {
            let snapshot = self.checkpoints.snapshots.get(&PartitionNo(batch.table.0));
            !snapshot.is_some_and(|snapshot| {
                pair.source()
                    .is_in_snapshot(&self.origin, snapshot)
                    .expect("a snapshot")
            })
        });
        batches
    }
}

fn batch_of<'a>(columns: usize, rows: impl Iterator<Item = &'a Row>) -> RowBatch {
    let mut batch = RowBatch::new(columns);
    rows.for_each(|row| push_row(&mut batch, row));
    batch
}

/// Computes the net changes of complete transactions for each table.
pub fn compute_net_changes(job: &Plan, batches: Vec<ChangeBatch>, strict: bool) -> Vec<NetChanges> {
    let mut tables: BTreeMap<TableNo, Vec<(ChangeOp, Vec<Row>)>> = BTreeMap::new();
    for batch in batches {
        let mut rows = batch_rows(&batch.rows).into_iter();
        let ops = tables.entry(batch.table).or_default();
        for op in batch.ops {
            ops.push((op, rows.by_ref().take(op.rows()).collect()));
        }
        assert_eq!(rows.next(), None);
    }
    let net = tables.into_iter().map(|(table, ops)| {
        let plan = job.table(table);
        let names: Vec<&str> = plan
            .source
            .copied_columns()
            .map(|c| c.name.as_str())
            .collect();
        let key = plan.change_key();
        let key: Vec<usize> = { key.iter() }
            .map(|name| names.iter().position(|n| n == name).expect("copied"))
            .collect();
        if key.is_empty() {
            net_without_key(table, names.len(), ops, strict)
        } else {
            let is_unordered = job.source.engine.dialect().logs_net_changes();
            net_by_key(table, names.len(), &key, ops, strict, is_unordered)
        }
    });
    net.collect()
}

fn net_without_key(
    table: TableNo,
    width: usize,
    ops: Vec<(ChangeOp, Vec<Row>)>,
    strict: bool,
) -> NetChanges {
    let mut counts: BTreeMap<Row, i64> = BTreeMap::new();
    for (op, rows) in ops {
        let signs: &[i64] = match op {
            ChangeOp::Insert => &[1],
            ChangeOp::Delete => &[-1],
            ChangeOp::Update => &[-1, 1],
            ChangeOp::Truncate => panic!("no test truncates a table"),
        };
        for (row, sign) in rows.into_iter().zip(signs) {
            *counts.entry(row).or_default() += sign;
        }
    }
    let times = |sign: i64| {
        let rows = counts.iter().flat_map(move |(row, n)| {
            std::iter::repeat_n(row, usize::try_from(n * sign).unwrap_or(0))
        });
        batch_of(width, rows)
    };
    NetChanges {
        table,
        truncate: false,
        deletes: times(-1),
        inserts: times(1),
        patches: Vec::new(),
        strict,
    }
}

fn net_by_key(
    table: TableNo,
    width: usize,
    key: &[usize],
    ops: Vec<(ChangeOp, Vec<Row>)>,
    strict: bool,
    is_unordered: bool,
) -> NetChanges {
    // For each key: whether the row existed before, and its final value.
    let mut keys: BTreeMap<Row, (bool, Option<Row>)> = BTreeMap::new();
    let key_of = |row: &Row| -> Row { key.iter().map(|index| row[*index].clone()).collect() };
    for (op, rows) in ops {
        let mut rows = rows.into_iter();
        if op != ChangeOp::Insert {
            let old = rows.next().expect("an old row");
            let (existed, now) = keys.entry(key_of(&old)).or_insert((true, None));
            if is_unordered && op == ChangeOp::Update {
                // Another row may have taken this key already.
                *existed = true;
            } else {
                *now = None;
            }
        }
        if op != ChangeOp::Delete {
            let new = rows.next().expect("a new row");
            let key = key_of(&new);
            keys.entry(key).or_insert((false, None)).1 = Some(new);
        }
    }
    let deleted = keys.iter().filter(|(_, (before, _))| *before || !strict);
    let inserted = keys.values().filter_map(|(_, now)| now.as_ref());
    NetChanges {
        table,
        truncate: false,
        deletes: batch_of(key.len(), deleted.map(|(key, _)| key)),
        inserts: batch_of(width, inserted),
        patches: Vec::new(),
        strict,
    }
}
