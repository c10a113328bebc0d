//! Finds the source rows that were modified after the target's position, so that verification can
//! classify their differences as in flight.
//!
//! The change log is read once for all tables, incrementally and only as far as needed. Only hashes
//! of the modified rows' keys are kept.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use common::change::cascade::{Cascades, Due};
use common::change::{ChangeBatch, ChangeCounts, LogOrder, Op, Position, Secured};
use common::code::{Code, ErrorClass};
use common::id::{JobUid, TableNo};
use common::limits::{COMPARE_KEYS_MAX, COMPARE_LOG_DEADLINE_MS};
use common::plan::TablePlan;
use common::value::RowBatch;
use common::verify::Class;
use common::verify::fold::Folder;
use common::verify::pair::Suspect;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::connector::changes::{ALWAYS, Drift, Effect, Event};
use crate::connector::{Connector, Error, Result, StreamRequest};
use crate::task::examine::range::Range;
use crate::task::follow::images::Table;
use crate::task::follow::unlogged_cascades;
use crate::unit::TaskContext;

/// The process-wide cache of scanned changes. Its lock also serializes scans, because a source may
/// allow only one reader of a job's change log.
static LOG: Mutex<Option<Beyond>> = Mutex::const_new(None);

/// The log position and table definitions that the target reflects.
pub struct Stand<'a> {
    pub at: Secured,
    /// The table plans, indexed by table number.
    pub tables: Cow<'a, [TablePlan]>,
    /// Suspended or dropped tables, whose changes are skipped. See [`StreamRequest::since`].
    pub gone: BTreeMap<TableNo, LogOrder>,
}

/// The state of an incremental scan of the change log after the target's position.
struct Beyond {
    job: JobUid,
    at: Secured,
    gone: BTreeMap<TableNo, LogOrder>,
    /// The position up to which all modified keys are cached.
    read: Position,
    touched: BTreeMap<TableNo, Result<Touched>>,
    /// Tables whose changes are skipped because they are suspended or can no longer be decoded.
    passed: BTreeMap<TableNo, LogOrder>,
    strangers: BTreeSet<String>,
    /// For each table that can no longer be decoded, the responsible DDL statement and the reason.
    unread: BTreeMap<TableNo, String>,
    /// Foreign keys whose cascading actions are not logged. They may have changed any row of the
    /// tables in `cascaded`.
    cascades: Cascades,
    cascaded: BTreeSet<TableNo>,
}

/// The key hashes of the modified rows of one table.
struct Touched {
    table: Table,
    folder: Folder,
    keys: HashSet<u128>,
    /// Whether the table was truncated.
    emptied: bool,
}

/// The differing rows of one table to look for in the change log.
struct Question {
    no: TableNo,
    /// Hashes of the keys that have not been found in the change log yet.
    open: BTreeSet<u128>,
}

/// Marks the differing rows that were modified after the target's position as in flight.
///
/// Fails if differences remain and DDL changed the table after that position, because it is then
/// unknown whether the rows differed before the DDL.
pub async fn explain(
    ctx: &TaskContext,
    stand: &Stand<'_>,
    no: TableNo,
    suspects: &mut [Suspect],
) -> Result<()> {
    if suspects.is_empty() {
        return Ok(());
    }
    let source = ctx.source()?;
    // This position is after every change that the comparison can have seen.
    let end = source.followable()?.log_end().await?.order;
    if end <= stand.at.position.order {
        return Ok(());
    }
    let mut question = Question {
        no,
        open: suspects.iter().map(|one| one.key).collect(),
    };
    let mut log = LOG.lock().await;
    let known = log.take().filter(|known| known.is_about(ctx, stand));
    let mut beyond = match known {
        Some(known) => known,
        None => Beyond::new(ctx, stand, unlogged_cascades(ctx, &stand.tables).await?),
    };
    let read = loop {
        let before = beyond.read.order;
        let reading = beyond.read(ctx, stand, &*source, end, &mut question);
        match reading.await {
            // Another worker may have taken over the stream. Retry as long as the scan makes
            // progress.
            Err(error) if error.class == ErrorClass::Transient && beyond.read.order > before => {}
            read => break read,
        }
    };
    let emptied = beyond.has_emptied(no);
    let unread = beyond.unread.get(&no).cloned();
    *log = Some(beyond);
    read?;
    for one in &mut *suspects {
        let went = emptied && one.class == Class::Extra;
        if one.class != Class::Representation && (went || !question.open.contains(&one.key)) {
            one.class = Class::InFlight;
        }
    }
    let is_open = |one: &Suspect| !matches!(one.class, Class::Representation | Class::InFlight);
    match (unread, stand.tables.get(no.0 as usize)) {
        (Some(statement), Some(table)) if suspects.iter().any(is_open) => {
            Err(unproven(ctx, table, &statement))
        }
        _ => Ok(()),
    }
}

fn unproven(ctx: &TaskContext, table: &TablePlan, statement: &str) -> Error {
    let name = table.source.full_name();
    let what = format!(
        "cannot verify table {name}: it was altered on the source after the last change \
         applied to the target: {statement}"
    );
    let mut error = Error::permanent(Code::SchemaDrift, what);
    error
        .failure
        .add_remedies([ctx.job.spec.reload_remedy(&name)]);
    error
}

impl Beyond {
    fn new(ctx: &TaskContext, stand: &Stand<'_>, cascades: Cascades) -> Beyond {
        Beyond {
            job: ctx.job.uid.clone(),
            at: stand.at.clone(),
            gone: stand.gone.clone(),
            read: stand.at.position.clone(),
            touched: BTreeMap::new(),
            passed: stand.gone.clone(),
            strangers: BTreeSet::new(),
            unread: BTreeMap::new(),
            cascades,
            cascaded: BTreeSet::new(),
        }
    }

    /// Returns whether the cached scan is for the same job, position and table definitions.
    fn is_about(&self, ctx: &TaskContext, stand: &Stand<'_>) -> bool {
        let same = |(no, touched): (&TableNo, &Result<Touched>)| {
            let now = stand.tables.get(no.0 as usize);
            touched
                .as_ref()
                .is_ok_and(|touched| Some(&touched.table.plan) == now)
        };
        let place = (&self.job, &self.at, &self.gone);
        place == (&ctx.job.uid, &stand.at, &stand.gone) && self.touched.iter().all(same)
    }

    fn has_emptied(&self, no: TableNo) -> bool {
        let touched = self.touched.get(&no).and_then(|found| found.as_ref().ok());
        touched.is_some_and(|touched| touched.emptied)
    }

    /// Scans the change log up to `end` and removes every modified key from `question`.
    async fn read(
        &mut self,
        ctx: &TaskContext,
        stand: &Stand<'_>,
        source: &dyn Connector,
        end: LogOrder,
        question: &mut Question,
    ) -> Result<()> {
        match self.touched.get(&question.no) {
            Some(Ok(touched)) => question.open.retain(|key| !touched.keys.contains(key)),
            Some(Err(error)) => return Err(error.clone()),
            None => {}
        }
        if self.cascaded.contains(&question.no) {
            question.open.clear();
        }
        // The timeout applies per event, so a long scan fails only if the stream stalls.
        let patience = Duration::from_millis(COMPARE_LOG_DEADLINE_MS);
        let mut after = self.read.clone();
        while after.order < end && !question.open.is_empty() {
            tracing::info!(lease = %ctx.lease, from = %after, "final verification is scanning the source's change log for in-flight changes");
            let mut stream = source
                .followable()?
                .changes(self.request(stand, after.clone()))
                .await?;
            stream.tell_at(end);
            let drift = loop {
                let event = timeout(patience, stream.next()).await;
                match event.map_err(|_| late(question.open.len()))?? {
                    Event::Begin(_) => {}
                    Event::Rows(batch) => self.take(ctx, stand, &batch, question)?,
                    Event::Commit { position, .. } | Event::Idle { position } => {
                        self.is_read(&position);
                        if position.order >= end || question.open.is_empty() {
                            return Ok(());
                        }
                    }
                    Event::Drift(drift) => break drift,
                }
            };
            if !self.passes(&drift, &after) {
                return Ok(());
            }
            if drift.position.order > after.order {
                self.is_read(&drift.position);
                after = drift.position;
            }
        }
        Ok(())
    }

    fn request(&self, stand: &Stand<'_>, after: Position) -> StreamRequest {
        StreamRequest {
            job: self.job.clone(),
            tables: stand.tables.to_vec(),
            after,
            identity: stand.at.identity.clone(),
            since: self.passed.clone(),
            choice: None,
            strangers: self.strangers.clone(),
            // Verification reads ahead of the target. The next incremental backup and other workers
            // still start at the target's position, so the replication slot must not advance.
            kept_from: Some(stand.at.position.order),
        }
    }

    /// Excludes the tables affected by a schema change, so that the scan can continue for the
    /// others. Returns false if the scan cannot make progress.
    fn passes(&mut self, drift: &Drift, after: &Position) -> bool {
        let mut is_new = drift.position.order > after.order;
        if drift.effect != Effect::Beside {
            for no in &drift.tables {
                is_new |= self.passed.insert(*no, ALWAYS) != Some(ALWAYS);
                let statement = || format!("{}; {}", drift.statement, drift.why);
                self.unread.entry(*no).or_insert_with(statement);
            }
        }
        if drift.tables.is_empty() {
            // The change log may qualify a name with its schema while the job does not.
            let bare = drift.name.split_once('.').map_or("", |(_, name)| name);
            for name in [&*drift.name, bare] {
                is_new |= self.strangers.insert(name.to_owned());
            }
        }
        is_new
    }

    /// Returns whether the key cache is below its size limit. Changes that do not fit are scanned
    /// again for each lookup.
    fn has_room(&self) -> bool {
        let touched = self.touched.values().flatten();
        touched.map(|touched| touched.keys.len()).sum::<usize>() < COMPARE_KEYS_MAX
    }

    fn is_read(&mut self, position: &Position) {
        if position.order > self.read.order && self.has_room() {
            self.read = position.clone();
        }
    }

    /// Records the keys that a batch modifies. An error is stored per table and returned only to
    /// lookups for that table.
    fn take(
        &mut self,
        ctx: &TaskContext,
        stand: &Stand<'_>,
        batch: &ChangeBatch,
        question: &mut Question,
    ) -> Result<()> {
        let (no, keeps) = (batch.table, self.has_room());
        let found =
            { self.touched.entry(no) }.or_insert_with(|| Touched::new(ctx, &stand.tables, no));
        if let Ok(touched) = found {
            let taken = touched.take(batch, &self.cascades, |key, keys| {
                if keeps {
                    keys.insert(key);
                }
                if no == question.no {
                    question.open.remove(&key);
                }
            });
            match taken {
                Ok(due) => {
                    for (number, _) in due.keys() {
                        let child = self.cascades.keys()[*number].child;
                        self.cascades.reach(child, &mut self.cascaded);
                    }
                }
                Err(error) => *found = Err(error),
            }
        }
        if self.cascaded.contains(&question.no) {
            question.open.clear();
        }
        match found {
            Err(error) if no == question.no => Err(error.clone()),
            _ => Ok(()),
        }
    }
}

fn late(rows: usize) -> Error {
    let what = format!(
        "{rows} rows differ, and verification cannot check whether they were modified \
         recently: the source's change log stream stalled for {} s",
        COMPARE_LOG_DEADLINE_MS / 1_000
    );
    Error::transient(Code::SourceFailed, what)
}

impl Touched {
    fn new(ctx: &TaskContext, tables: &[TablePlan], no: TableNo) -> Result<Touched> {
        let missing = || Error::permanent(Code::Internal, format!("table {no} is not in the job's plan"));
        let plan = tables.get(no.0 as usize).cloned().ok_or_else(missing)?;
        let range = Range::new(ctx, plan.clone(), Vec::new(), Vec::new(), None)?;
        Ok(Touched {
            folder: range.folder(),
            table: Table::new(ctx, plan, no)?,
            keys: HashSet::new(),
            emptied: false,
        })
    }

    /// Passes the key hash of every old and new row in the batch to the callback. Returns the
    /// foreign key actions that the changes trigger.
    fn take(
        &mut self,
        batch: &ChangeBatch,
        cascades: &Cascades,
        mut show: impl FnMut(u128, &mut HashSet<u128>),
    ) -> Result<Due> {
        let mut due = Due::new();
        for image in self.table.images(batch, &mut ChangeCounts::default())? {
            self.emptied |= image.op == Op::Truncate;
            if let Some(old) = image.old.as_ref().filter(|_| !batch.unchecked) {
                cascades.follow(batch.table, (old, image.new.as_ref()), &mut due);
            }
            for row in [image.old, image.new].into_iter().flatten() {
                let mut one = RowBatch::new(row.len());
                if row.is_empty() {
                    one.push_bare_row();
                }
                for cell in &row {
                    match cell {
                        Some(cell) => one.push(cell),
                        None => one.push_null(),
                    }
                }
                let keys = &mut self.keys;
                self.folder.each(&one, |hashes, _| show(hashes.key, keys));
            }
        }
        Ok(due)
    }
}
