//! A minimal CDC task for tests. It reads changes from a source, reduces them to net changes in the
//! simplest way and applies them to a target, using only the connector traits.

use std::collections::BTreeMap;
use std::time::Duration;

use common::change::net::NetChanges;
use common::change::{ChangeBatch, Mark, Op, Position, Secured};
use common::epoch::Epoch;
use common::id::{PartitionNo, TableNo, TaskNo};
use common::plan::TablePlan;
use common::value::RowBatch;
use worker::connector::changes::{Event, Marks};
use worker::connector::{
    ApplyWork, ChangeStream, Current, Error, Followable, ReadRequest, Recovered, Result,
    SecureWork, StreamRequest, TargetApplier,
};

use super::case::Case;
use super::job;
use crate::net::{Row, push, rows};

/// A CDC source and its copy.
pub struct Pair<'a> {
    pub case: Case<'a>,
    pub p0: Secured,
}

impl<'a> Pair<'a> {
    /// Creates the target tables, establishes the start position and copies the source. Calls
    /// `meanwhile` before copying each table.
    pub async fn copied(case: Case<'a>, mut meanwhile: impl AsyncFnMut(&Case<'a>)) -> Pair<'a> {
        case.create().await;
        let p0 = secure(&case).await.expect("secured");
        for (no, table) in (0u32..).zip(&case.plan.tables) {
            meanwhile(&case).await;
            let mut request = ReadRequest::source(table, Vec::new(), Vec::new());
            request.pinned = table.change_key().is_empty();
            let txn = job::txn(&case.job, no, 1);
            let writer = case.writable().writer(txn, table.clone()).await;
            let mut writer = writer.expect("a writer");
            assert_eq!(writer.begin(None).await.expect("begun"), Recovered::Absent);
            let source = case.source.as_ref();
            let loaded = job::load(source, table, request, writer.as_mut()).await;
            writer
                .prepare(loaded.expect("rows"))
                .await
                .expect("prepared");
            writer.commit().await.expect("committed");
        }
        Pair { case, p0 }
    }

    pub fn source(&self) -> &dyn Followable {
        followable(&self.case)
    }

    pub async fn stream(&self, after: &Position) -> Box<dyn ChangeStream> {
        let request = StreamRequest {
            job: self.case.job.clone(),
            tables: self.case.plan.tables.clone(),
            after: after.clone(),
            identity: self.p0.identity.clone(),
            since: Default::default(),
            choice: None,
            strangers: Default::default(),
            kept_from: None,
        };
        self.source().changes(request).await.expect("a stream")
    }

    pub async fn applier(&self, epoch: u32) -> (Box<dyn TargetApplier>, Marks) {
        let work = ApplyWork {
            job: self.case.job.clone(),
            task: TaskNo(100),
            epoch: Epoch(epoch),
            lane: 0,
            tables: self.case.plan.tables.clone(),
            current: Current::always(),
        };
        let applier = self.case.writable().applier(work).await;
        let mut applier = applier.expect("an applier");
        let marks = applier.begin().await.expect("begun");
        (applier, marks)
    }

    /// Applies changes from the target's checkpoint to the current end of the change log.
    pub async fn catch_up(&self, epoch: u32, strict: bool) -> Result<Position> {
        let end = self.source().log_end().await?;
        let mut follower = Follower::new(self, epoch).await;
        loop {
            if follower.position.order >= end.order {
                return Ok(follower.position);
            }
            follower.step(self, strict).await?;
        }
    }
}

pub fn followable<'c>(case: &'c Case<'_>) -> &'c dyn Followable {
    case.source.followable().expect("the source should support CDC")
}

/// Establishes the start position and makes the source retain its change log for the job.
pub async fn secure(case: &Case<'_>) -> Result<Secured> {
    let work = SecureWork {
        job: case.job.clone(),
        tables: case.plan.tables.clone(),
        sets_identity: false,
        current: Current::always(),
    };
    followable(case).secure(work).await
}

/// A change stream, an applier and the position that they have reached.
pub struct Follower {
    pub stream: Box<dyn ChangeStream>,
    pub applier: Box<dyn TargetApplier>,
    pub position: Position,
    marks: Marks,
    pending: Vec<ChangeBatch>,
    origin: worker::connector::Origin,
    pub transactions: u64,
}

impl Follower {
    pub async fn new(pair: &Pair<'_>, epoch: u32) -> Follower {
        let (applier, marks) = pair.applier(epoch).await;
        let position = match marks.lanes.get(&0) {
            Some(mark) => serde_json::from_str::<Mark>(mark).expect("a mark").position,
            None => pair.p0.position.clone(),
        };
        Follower {
            stream: pair.stream(&position).await,
            applier,
            position,
            marks,
            pending: Vec::new(),
            origin: Default::default(),
            transactions: 0,
        }
    }

    pub async fn event(&mut self) -> Result<Event> {
        let waited = tokio::time::timeout(Duration::from_secs(120), self.stream.next()).await;
        waited.expect("an event should arrive before the timeout")
    }

    /// Processes one event. A transaction is applied as soon as its commit is read.
    pub async fn step(&mut self, pair: &Pair<'_>, strict: bool) -> Result<()> {
        match self.event().await? {
            Event::Begin(origin) => self.origin = origin,
            Event::Rows(batch) => self.pending.push(batch),
            Event::Commit { position, .. } => {
                for changes in net(&pair.case.plan.tables, self.wanted(pair), strict) {
                    self.applier.apply(changes).await?;
                }
                let mark = Mark {
                    position: position.clone(),
                    ..Mark::default()
                };
                let mark = serde_json::to_string(&mark).expect("JSON");
                self.applier.commit(&[(0, mark)]).await?;
                self.stream.confirm(&position).await?;
                assert!(position.order >= self.position.order, "positions grow");
                self.position = position;
                self.transactions += 1;
            }
            Event::Idle { position } => {
                assert!(self.pending.is_empty());
                self.position = position;
            }
            Event::Drift(drift) => {
                let what = format!("{}: {}", drift.name, drift.statement);
                return Err(Error::permanent(common::code::Code::SchemaDrift, what));
            }
        }
        Ok(())
    }

    /// Takes the pending batches, omitting changes already included in the snapshot from which
    /// their table was copied.
    fn wanted(&mut self, pair: &Pair<'_>) -> Vec<ChangeBatch> {
        let mut wanted = std::mem::take(&mut self.pending);
        wanted.retain(|batch| {
            let snapshot = self.marks.snapshots.get(&PartitionNo(batch.table.0));
            !snapshot.is_some_and(|snapshot| {
                pair.source()
                    .is_in(&self.origin, snapshot)
                    .expect("a snapshot")
            })
        });
        wanted
    }
}

fn batch_of<'a>(columns: usize, rows: impl Iterator<Item = &'a Row>) -> RowBatch {
    let mut batch = RowBatch::new(columns);
    rows.for_each(|row| push(&mut batch, row));
    batch
}

/// Computes the net changes of complete transactions for each table.
pub fn net(plans: &[TablePlan], batches: Vec<ChangeBatch>, strict: bool) -> Vec<NetChanges> {
    let mut tables: BTreeMap<TableNo, Vec<(Op, Vec<Row>)>> = BTreeMap::new();
    for batch in batches {
        let mut rows = rows(&batch.rows).into_iter();
        let ops = tables.entry(batch.table).or_default();
        for op in batch.ops {
            ops.push((op, rows.by_ref().take(op.rows()).collect()));
        }
        assert_eq!(rows.next(), None);
    }
    let net = tables.into_iter().map(|(table, ops)| {
        let plan = &plans[table.0 as usize];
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
            multiset(table, names.len(), ops, strict)
        } else {
            by_key(table, names.len(), &key, ops, strict)
        }
    });
    net.collect()
}

fn multiset(table: TableNo, width: usize, ops: Vec<(Op, Vec<Row>)>, strict: bool) -> NetChanges {
    let mut counts: BTreeMap<Row, i64> = BTreeMap::new();
    for (op, rows) in ops {
        let signs: &[i64] = match op {
            Op::Insert => &[1],
            Op::Delete => &[-1],
            Op::Update => &[-1, 1],
            Op::Truncate => panic!("no test truncates a table"),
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

fn by_key(
    table: TableNo,
    width: usize,
    key: &[usize],
    ops: Vec<(Op, Vec<Row>)>,
    strict: bool,
) -> NetChanges {
    // For each key: whether the row existed before, and its final value.
    let mut keys: BTreeMap<Row, (bool, Option<Row>)> = BTreeMap::new();
    let of = |row: &Row| -> Row { key.iter().map(|place| row[*place].clone()).collect() };
    for (op, rows) in ops {
        let mut rows = rows.into_iter();
        if op != Op::Insert {
            let old = rows.next().expect("an old row");
            keys.entry(of(&old)).or_insert((true, None)).1 = None;
        }
        if op != Op::Delete {
            let new = rows.next().expect("a new row");
            let key = of(&new);
            keys.entry(key).or_insert((false, None)).1 = Some(new);
        }
    }
    let gone = keys.iter().filter(|(_, (before, _))| *before || !strict);
    let come = keys.values().filter_map(|(_, now)| now.as_ref());
    NetChanges {
        table,
        truncate: false,
        deletes: batch_of(key.len(), gone.map(|(key, _)| key)),
        inserts: batch_of(width, come),
        patches: Vec::new(),
        strict,
    }
}
