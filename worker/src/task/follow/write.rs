//! What is gathered for the target, and its way there: whole source transactions in one
//! transaction of the target, with the mark. A transaction too large to be held is applied piece by
//! piece in it.

mod again;
mod apart;
mod cascade;
mod clock;
mod deferrable;
mod moved;
mod orphans;
mod session;
mod stop;

use std::collections::{BTreeMap, BTreeSet};

use common::change::cascade::Cascades;
use common::change::net::{Contradiction, Net};
use common::change::{Apart, ChangeBatch, ChangeCounts, LogOrder, Mark, Op, Position, Secured};
use common::code::{Code, ErrorClass};
use common::fault::Fault;
use common::id::{Millis, TableNo};
use common::job::JobSpec;
use common::limits;
use common::plan::TablePlan;

use self::again::Unknown;
pub use self::apart::as_altered;
use self::cascade::Pending;
pub use self::cascade::unlogged;
use self::clock::Clock;
pub use self::session::take_over;
use self::stop::about;
use super::drift::Settled;
use super::images::{Image, Table, Tables};
use crate::connector::changes::{Origin, WATCHED};
use crate::connector::spool::RowSpool;
use crate::connector::{Connector, Error, Held, Result, TargetApplier};
use crate::faults;
use crate::meter::{Meter, Wait, now_ms};
use crate::unit::TaskContext;

type Key = Vec<Vec<u8>>;

/// One lane: its session at the target and what is to go there next.
pub struct Set<'a> {
    /// The job, if it may copy a table again.
    job: Option<&'a JobSpec>,
    meter: &'a Meter,
    applier: Box<dyn TargetApplier>,
    tables: Tables,
    nets: BTreeMap<TableNo, Net>,
    /// Rows held back until the source transaction commits, see [`deferrable`].
    deferred: RowSpool,
    strict: bool,
    /// The source at one moment, see [`again`].
    held: Option<Held>,
    /// What is to be read there once the changes that are gathered are in the target.
    unknown: BTreeMap<TableNo, Unknown>,
    /// Foreign keys that change rows of which the log doesn't tell, see [`cascade`].
    cascades: Cascades,
    pending: Pending,
    /// Rows were read at the source that may be as new as this, see [`moved`].
    read_until: LogOrder,
    /// The present transaction.
    origin: Origin,
    /// The target stands exactly before the present transaction.
    exact: bool,
    /// Tables whose changes keep their order, see [`Net::in_order`] and [`cascade`].
    in_order: BTreeSet<TableNo>,
    /// What was refused may go well in the log's order.
    tangled: Option<TableNo>,
    /// The source has refused for good to read its rows again.
    unread: Option<TableNo>,
    /// What is committed.
    mark: Mark,
    /// What will be, once what is gathered is.
    next: Mark,
    /// Of tables without a key: the snapshot their copy was read in.
    snapshots: BTreeMap<TableNo, String>,
    /// Tables whose copy holds the present transaction already.
    skipped: BTreeSet<TableNo>,
    bytes: usize,
    /// Pieces are in the target's open transaction.
    open: bool,
    rows: u64,
    /// Where the job's following began.
    from: LogOrder,
    /// Of an archive.
    clock: Option<Clock>,
    /// An incremental backup keeps each of the source's transactions on its own.
    apiece: bool,
    /// Bytes that are in the open transaction.
    handed: usize,
    /// To be noted with the next mark, see [`session::watch`].
    watched: Option<String>,
}

impl<'a> Set<'a> {
    pub async fn open(
        ctx: &'a TaskContext,
        strict: bool,
        from: &Secured,
        apart: &Apart,
    ) -> Result<Set<'a>> {
        let (applier, marks, mark, plans) = session::at_mark(ctx, from).await?;
        let watched = Box::pin(session::watch(ctx, strict, &plans, &marks)).await;
        let cascades = Box::pin(unlogged(ctx, &plans)).await?;
        let numbered = (0u32..).map(TableNo).zip(plans);
        let tables = numbered.map(|(no, plan)| Ok((no, Table::new(ctx, plan, no)?)));
        let tables: Tables = tables.collect::<Result<_>>()?;
        let snapshots = marks.snapshots.into_iter();
        let snapshots =
            snapshots.filter_map(|(no, snapshot)| Some((ctx.job.table_of(no)?, snapshot)));
        let mut next = apart::known(ctx, &mark, apart);
        let mut clock = None;
        if ctx.job.spec.target.is_archive() {
            next.identity = Some(from.identity.clone());
            let asked = Clock::ask(ctx).await?;
            next.clock = next.clock.or(Some(asked.asked));
            clock = Some(asked);
        }
        // A way back writes to the application's own tables, of which none is copied again.
        let spec = &ctx.job.spec;
        let mut set = Set {
            job: Some(spec).filter(|_| spec.reverse.is_none()),
            meter: &ctx.meter,
            applier,
            tables,
            nets: BTreeMap::new(),
            deferred: RowSpool::default(),
            strict,
            held: None,
            unknown: BTreeMap::new(),
            cascades,
            pending: Pending::default(),
            read_until: LogOrder::default(),
            origin: Origin::default(),
            exact: strict,
            in_order: BTreeSet::new(),
            tangled: None,
            unread: None,
            next,
            mark,
            snapshots: snapshots.collect(),
            skipped: BTreeSet::new(),
            bytes: 0,
            open: false,
            rows: 0,
            from: from.position.order,
            clock,
            apiece: ctx.job.spec.since().is_some(),
            handed: 0,
            watched,
        };
        if set.next != set.mark {
            // What it says in the end holds also where nothing comes any more.
            set.write_mark().await?;
        }
        Ok(set)
    }

    /// What the log leaves out of rows is read from `held`; changes of `in_order` stay in order.
    pub fn prepare(&mut self, held: Option<Held>, in_order: BTreeSet<TableNo>) {
        self.held = held;
        self.in_order = in_order;
    }

    /// The table whose changes were refused as a set, and may be taken in the log's order.
    pub fn tangled(&self) -> Option<TableNo> {
        self.tangled
    }

    pub fn mark(&self) -> &Mark {
        &self.mark
    }

    /// Counts of what was read, applied or not.
    pub fn read(&self) -> ChangeCounts {
        self.next.counts
    }

    /// Rows and bytes that aren't committed yet.
    pub fn size(&self) -> (u64, u64) {
        let rows = self
            .next
            .counts
            .rows()
            .saturating_sub(self.mark.counts.rows());
        (rows, self.bytes as u64)
    }

    /// The tables as they are from here on.
    pub fn plans(&self) -> Vec<TablePlan> {
        self.tables
            .values()
            .map(|table| table.plan.clone())
            .collect()
    }

    pub fn plan(&self, no: TableNo) -> Option<&TablePlan> {
        self.tables.get(&no).map(|table| &table.plan)
    }

    /// Notes that a statement was dealt with, and what the table is beyond it. What follows is read
    /// and applied by a new set.
    pub async fn pass(&mut self, to: &Position, settled: Settled) -> Result<()> {
        self.idle(to.clone());
        match settled {
            Settled::Passed | Settled::Strangers(_) => {}
            Settled::Altered(no, table) => {
                // What was copied had other columns: only both ends can be compared.
                self.next.touched.insert(no);
                self.next.altered.insert(no, *table);
            }
            Settled::Apart(apart) => self.next.apart.merge(&apart),
        }
        self.write_mark().await
    }

    /// Where the target will be once what is gathered is committed.
    pub fn reached(&self) -> &Position {
        &self.next.position
    }

    /// When the last transaction that is gathered was committed at the source.
    pub fn reached_at(&self) -> Millis {
        self.next.committed_at
    }

    pub fn has_work(&self) -> bool {
        self.open || self.pending.is_due() || self.nets.values().any(|net| !net.is_empty())
    }

    pub fn has_moved(&self) -> bool {
        self.next.position != self.mark.position
    }

    pub fn is_full(&self) -> bool {
        if self.apiece {
            return self.handed >= limits::FOLLOW_SET_BYTES;
        }
        self.open || self.bytes >= limits::FOLLOW_SET_BYTES || self.rows >= limits::FOLLOW_SET_ROWS
    }

    /// Time to commit without another reason: few large files are better than many small ones.
    pub fn is_due(&self) -> bool {
        self.has_work() && (!self.apiece || self.is_full())
    }

    /// Whether the table's copy may hold what the log is still to tell, which is passed over then.
    pub fn may_be_ahead(&self, no: TableNo) -> bool {
        !self.strict && self.snapshots.contains_key(&no)
    }

    pub fn begin(&mut self, source: &dyn Connector, origin: &Origin) -> Result<()> {
        self.exact = match &self.held {
            Some(held) => !source.followable()?.is_in(origin, &held.snapshot)?,
            None => self.strict,
        };
        self.origin.clone_from(origin);
        self.skipped.clear();
        for (table, snapshot) in &self.snapshots {
            if source.followable()?.is_in(origin, snapshot)? {
                self.skipped.insert(*table);
            }
        }
        Ok(())
    }

    pub async fn rows(&mut self, source: &dyn Connector, batch: ChangeBatch) -> Result<()> {
        let no = batch.table;
        if self.skipped.contains(&no) || self.next.apart.aside.contains_key(&no) {
            return Ok(());
        }
        if !batch.unknown.is_empty() {
            self.look_up(source).await?;
        }
        let Some(table) = self.tables.get_mut(&no) else {
            let what = format!("the log has changes of {no}, which the plan doesn't know");
            return Err(Error::permanent(Code::Internal, what));
        };
        if self.job.is_some_and(JobSpec::shares_tables) && batch.ops.contains(&Op::Truncate) {
            return Err(stop::shared_table_truncated(&table.plan));
        }
        let images = table
            .images(&batch, &mut self.next.counts)
            .and_then(|images| {
                deferrable::reorder(table, images, batch.old_is_key, &mut self.deferred)
            });
        let images = images.map_err(|error| about(self.job, &table.plan, error))?;
        self.next.touched.insert(no);
        for image in images {
            if self.cascades.keys().is_empty() {
                self.image(no, image).await?;
            } else {
                Box::pin(self.with_cascades(source, no, image, !batch.unchecked)).await?;
            }
        }
        if self.bytes >= limits::FOLLOW_SET_BYTES {
            self.apply().await?;
        }
        Ok(())
    }

    async fn image(&mut self, no: TableNo, image: Image) -> Result<()> {
        let Image {
            op,
            old,
            new,
            unchanged,
            unknown,
        } = image;
        let Some(table) = self.tables.get(&no) else {
            return Ok(());
        };
        let strict = table.is_strict(self.is_strict(no));
        let key = { new.as_ref().filter(|_| !unknown.is_empty()) }.map(|new| table.key_of(new));
        let fits = |net: &Net| {
            net.is_strict() == strict && net.has_room(old.as_ref(), new.as_ref(), &unchanged)
        };
        if !self.nets.get(&no).is_some_and(fits) {
            let net = table.net(strict, self.in_order.contains(&no));
            if self.nets.get(&no).is_some_and(|net| !net.is_empty()) {
                self.apply().await?;
            }
            self.nets.insert(no, net);
        }
        let Some(net) = self.nets.get_mut(&no) else {
            return Ok(());
        };
        let before = net.bytes();
        let added = net.add(op, old, new, &unchanged);
        self.bytes += net.bytes().saturating_sub(before);
        self.rows += 1;
        if let Some(key) = key {
            let here = self.unknown.entry(no).or_default();
            here.keys.insert(key);
            here.columns.extend(unknown);
        }
        added.map_err(|contradiction| self.mismatch(no, &contradiction))
    }

    /// A table without a key is exact from its snapshot on. What an incremental backup keeps has no rows that may
    /// be newer: one read at V in place of a change would be wrong at any moment before V.
    fn is_strict(&self, no: TableNo) -> bool {
        self.exact || self.apiece || self.snapshots.contains_key(&no)
    }

    fn mismatch(&self, no: TableNo, contradiction: &Contradiction) -> Error {
        let table = self.tables.get(&no);
        let table = table.map_or_else(|| no.to_string(), |table| table.plan.source.full_name());
        let what = format!("table {table}: the log has {contradiction}");
        let error = Error::permanent(Code::ReplayMismatch, what);
        match self.tables.get(&no) {
            Some(table) => about(self.job, &table.plan, error),
            None => error,
        }
    }

    pub async fn end(&mut self, position: Position, at: Millis) -> Result<()> {
        self.insert_deferred().await?;
        let before = self.next.committed_at;
        let at = { self.clock }.map_or(at, |clock| clock.dated(at, before, now_ms()));
        if self.apiece {
            self.apply().await?;
            self.applier.ended(&position, at).await?;
        }
        self.next.position = position;
        self.next.committed_at = at;
        self.next.counts.transactions += 1;
        Ok(())
    }

    pub fn idle(&mut self, position: Position) {
        if position.order > self.next.position.order {
            self.next.position = position;
        }
        // One that keeps nothing else is exact again.
        self.exact |= self.strict && self.is_beyond_held();
    }

    /// The log's end was asked for just now: what was committed before the source's clock was read comes before it.
    pub fn ends_here(&mut self) {
        if let Some(clock) = &self.clock {
            self.next.clock = Some(clock.asked);
        }
    }

    /// What the target has, once everything up to that end is there.
    pub async fn whole(&mut self) -> Result<Mark> {
        if self.next.clock != self.mark.clock {
            // Nothing came since an earlier attempt, which is news too.
            self.write_mark().await?;
        }
        Ok(self.mark.clone())
    }

    /// Hands what is gathered to the target's open transaction.
    async fn apply(&mut self) -> Result<()> {
        faults::point(Fault::FollowBeforeApply).await?;
        let mut again: Vec<(TableNo, Vec<Key>)> = Vec::new();
        for (no, net) in &mut self.nets {
            if net.is_empty() {
                continue;
            }
            let changes = net.take();
            let (rows, bytes) = (
                changes.inserts.rows() as u64,
                changes.inserts.bytes() as u64,
            );
            let is_patched = !changes.patches.is_empty();
            let came = changes.patches.iter().filter(|patch| patch.came);
            let came: BTreeSet<Key> = came.map(|patch| patch.key.clone()).collect();
            let applying = self.applier.apply(changes);
            let applied = self.meter.timed(Wait::Target, applying).await;
            let applied = applied.map_err(|error| match self.tables.get(no) {
                Some(table) => about(self.job, &table.plan, error),
                None => error,
            });
            if let Err(error) = &applied
                && error.class == ErrorClass::Permanent
                && (is_patched || self.pending.reaches(*no))
                && !self.in_order.contains(no)
            {
                self.tangled = Some(*no);
            }
            let mut missed = applied?;
            self.open = true;
            self.meter.add_rows(rows, bytes);
            missed.retain(|key| came.contains(key));
            if !missed.is_empty() {
                again.push((*no, missed));
            }
        }
        for (no, keys) in again {
            self.read_again(no, &keys, None).await?;
        }
        for (no, unknown) in std::mem::take(&mut self.unknown) {
            let keys: Vec<Key> = unknown.keys.into_iter().collect();
            self.read_again(no, &keys, Some(&unknown.columns)).await?;
        }
        if self.pending.is_due() {
            Box::pin(self.cascade_due()).await?;
        }
        if self.exact && self.strict {
            self.held = None;
        }
        self.handed += std::mem::take(&mut self.bytes);
        self.rows = 0;
        faults::point(Fault::FollowAfterApply).await
    }

    /// Commits what is gathered, and the mark.
    pub async fn commit(&mut self) -> Result<()> {
        self.apply().await?;
        self.write_mark().await
    }

    async fn write_mark(&mut self) -> Result<()> {
        let order = self.next.position.order;
        self.next.since.retain(|_, since| *since > order);
        let text = serde_json::to_string(&self.next).map_err(|error| {
            Error::permanent(Code::Internal, format!("a mark can't be written: {error}"))
        })?;
        faults::point(Fault::FollowBeforeCommit).await?;
        let mut marks = vec![(0, text)];
        marks.extend(self.watched.take().map(|watched| (WATCHED, watched)));
        self.applier.commit(&marks).await?;
        faults::point(Fault::FollowAfterCommit).await?;
        (self.open, self.handed) = (false, 0);
        self.mark.clone_from(&self.next);
        Ok(())
    }
}
