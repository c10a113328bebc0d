//! Finds the source rows that were modified after the target's position, so that verification can
//! classify their differences as in flight.
//!
//! The change log is read once for all tables, incrementally and only as far as needed. Only hashes
//! of the modified rows' keys and earlier values are kept, and the first deleted keys.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::base::id::{JobUid, TableNo};
use common::base::limits::{COMPARE_KEYS_MAX, COMPARE_LOG_DEADLINE_MS};
use common::cdc::foreign_key_cascade::{Cascades, PendingCascades};
use common::cdc::net_changes::OwnedRow;
use common::cdc::{
    ChangeBatch, ChangeCounts, ChangeOp, Checkpoint, LogOrder, Position, StartPosition,
};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::verify::DifferenceKind;
use common::verify::changed_rows::{format_key, is_eligible};
use common::verify::checksum::{RowChecksummer, RowHashes};
use common::verify::row_diff::{RowMismatch, count_mismatches};
use connector_base::api::change_stream_and_applier::{
    ChangeEvent, DdlEffect, SKIP_ALL_CHANGES, SchemaChangeEvent,
};
use connector_base::{ChangeStream, Error, Result, StreamRequest};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::range_hashing::RangeReader;
use super::schema_check::load_checkpoint;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::row_transform::ReplicatedTable;
use crate::task::cdc::{spool, unfiltered_changes, unlogged_cascades};

/// Memory for the deleted keys of one table.
const DELETED_KEY_BYTES_MAX: usize = 2 << 20;

/// The process-wide cache of scanned changes. Its lock also serializes scans, because a source may
/// allow only one reader of a job's change log.
static LOG_SCAN: Mutex<Option<InFlightScan>> = Mutex::const_new(None);

/// The log position and table definitions that the target reflects.
pub(super) struct AppliedState<'a> {
    pub at: StartPosition,
    /// The table plans, indexed by table number.
    pub tables: Cow<'a, [TablePlan]>,
    /// Suspended or dropped tables, whose changes are skipped. See [`StreamRequest::since`].
    pub suspended: BTreeMap<TableNo, LogOrder>,
}

impl<'a> AppliedState<'a> {
    pub(super) fn new(at: StartPosition, tables: &'a [TablePlan], checkpoint: &Checkpoint) -> Self {
        let suspended = checkpoint.apart.aside.keys();
        AppliedState {
            at,
            tables: Cow::Borrowed(tables),
            suspended: suspended.map(|no| (*no, SKIP_ALL_CHANGES)).collect(),
        }
    }
}

/// The state of an incremental scan of the change log after the target's position.
struct InFlightScan {
    job: JobUid,
    at: StartPosition,
    suspended: BTreeMap<TableNo, LogOrder>,
    /// The position up to which all modified keys are cached.
    scanned_to: Position,
    modified: BTreeMap<TableNo, Result<ModifiedRows>>,
    /// Tables whose changes are skipped because they are suspended or can no longer be decoded.
    skipped: BTreeMap<TableNo, LogOrder>,
    ignored_tables: BTreeSet<String>,
    /// For each table that can no longer be decoded, the responsible DDL statement and the reason.
    undecodable: BTreeMap<TableNo, String>,
    /// Foreign keys whose cascading actions are not logged. They may have changed any row of the
    /// tables in `cascaded`.
    cascades: Cascades,
    cascaded: BTreeSet<TableNo>,
}

/// The key hashes of the modified rows of one table.
struct ModifiedRows {
    table: ReplicatedTable,
    hasher: RowChecksummer,
    keys: HashMap<u128, PriorRow>,
    /// The result of [`deleted_keys`], and the memory that is left for it.
    deleted: Vec<String>,
    free_bytes: usize,
    /// Whether the table was truncated.
    truncated: bool,
}

/// The state of a modified row at the target's position, according to the changes after it.
#[derive(Clone, Copy)]
pub(super) enum PriorRow {
    Absent,
    /// The low half of the row's hash.
    Hash(u64),
    /// The log lacks the old row.
    Unknown,
    /// In a table without a key, the number of copies that the row has gained.
    Copies(i64),
}

/// The differing rows of one table to look for in the change log.
struct KeyLookup {
    no: TableNo,
    /// Hashes of the keys that have not been found in the change log yet.
    remaining: BTreeSet<u128>,
    /// Whether every change counts, as in a table without a key.
    needs_all_changes: bool,
}

impl KeyLookup {
    fn is_done(&self) -> bool {
        self.remaining.is_empty() && !self.needs_all_changes
    }
}

/// Marks the differing rows that were modified after the target's position as in flight, and
/// returns their earlier states by key hash.
///
/// Fails if differences remain and DDL changed the table after that position, because it is then
/// unknown whether the rows differed before the DDL.
pub(crate) async fn mark_in_flight(
    ctx: &TaskContext,
    applied_state: &AppliedState<'_>,
    no: TableNo,
    mismatches: &mut [RowMismatch],
) -> Result<HashMap<u128, PriorRow>> {
    let mut prior = HashMap::new();
    let source = ctx.source()?;
    // This position is after every change that the comparison can have seen.
    let end = source.change_log()?.log_end().await?.order;
    if end <= applied_state.at.position.order {
        return Ok(prior);
    }
    let mut lookup = KeyLookup {
        no,
        needs_all_changes: applied_state.tables[no.0 as usize].change_key().is_empty(),
        remaining: mismatches.iter().map(|mismatch| mismatch.key).collect(),
    };
    let mut log = LOG_SCAN.lock().await;
    let (scan, read) = Box::pin(continue_scan(
        ctx,
        applied_state,
        log.take(),
        end,
        &mut lookup,
    ))
    .await?;
    let truncated = scan.was_truncated(no);
    let undecodable = scan.undecodable.get(&no).cloned();
    // An unlogged cascade may precede the first logged change of a row.
    if let Some(Ok(touched)) = scan.modified.get(&no)
        && !scan.cascaded.contains(&no)
    {
        let keys = mismatches.iter().map(|mismatch| mismatch.key);
        prior.extend(keys.filter_map(|key| Some((key, *touched.keys.get(&key)?))));
    }
    *log = Some(scan);
    read?;
    for mismatch in &mut *mismatches {
        let removed = truncated && mismatch.class == DifferenceKind::Extra;
        if mismatch.class != DifferenceKind::Representation
            && (removed || !lookup.remaining.contains(&mismatch.key))
        {
            mismatch.class = DifferenceKind::InFlight;
        }
    }
    let differs = count_mismatches(mismatches).differing() > 0;
    match (undecodable, applied_state.tables.get(no.0 as usize)) {
        (Some(statement), Some(table)) if differs => {
            Err(unverifiable_error(ctx, table, &statement))
        }
        _ => Ok(prior),
    }
}

/// Returns the first keys that a table has lost after the target's position, in commit order. The
/// table must be [eligible](is_eligible).
pub(crate) async fn deleted_keys(
    ctx: &TaskContext,
    no: TableNo,
    at: &StartPosition,
) -> Result<Vec<String>> {
    let checkpoint = load_checkpoint(ctx).await?;
    let plan = ctx.altered_plan(&checkpoint.altered).await?;
    let applied_state = AppliedState::new(at.clone(), &plan.tables, &checkpoint);
    let end = ctx.source()?.change_log()?.log_end().await?.order;
    let mut lookup = KeyLookup {
        no,
        remaining: BTreeSet::new(),
        needs_all_changes: true,
    };
    let mut log = LOG_SCAN.lock().await;
    let (scan, read) = Box::pin(continue_scan(
        ctx,
        &applied_state,
        log.take(),
        end,
        &mut lookup,
    ))
    .await?;
    let keys = match scan.modified.get(&no) {
        Some(Ok(touched)) => touched.deleted.clone(),
        _ => Vec::new(),
    };
    *log = Some(scan);
    read.map(|()| keys)
}

/// Continues the cached scan, or starts one. Returns it for the cache even if reading fails.
async fn continue_scan(
    ctx: &TaskContext,
    applied_state: &AppliedState<'_>,
    cached: Option<InFlightScan>,
    end: LogOrder,
    lookup: &mut KeyLookup,
) -> Result<(InFlightScan, Result<()>)> {
    let known = cached.filter(|known| known.is_valid_for(ctx, applied_state));
    let mut scan = match known {
        Some(known) => known,
        None => InFlightScan::new(
            ctx,
            applied_state,
            unlogged_cascades(ctx, &applied_state.tables).await?,
        ),
    };
    let read = loop {
        let before = scan.scanned_to.order;
        let reading = scan.scan_to(ctx, applied_state, end, lookup);
        match reading.await {
            // Another worker may have taken over the stream. Retry as long as the scan makes
            // progress.
            Err(error)
                if error.class == ErrorClass::Transient && scan.scanned_to.order > before => {}
            read => break read,
        }
    };
    Ok((scan, read))
}

fn unverifiable_error(ctx: &TaskContext, table: &TablePlan, statement: &str) -> Error {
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

impl InFlightScan {
    fn new(
        ctx: &TaskContext,
        applied_state: &AppliedState<'_>,
        cascades: Cascades,
    ) -> InFlightScan {
        InFlightScan {
            job: ctx.job.uid.clone(),
            at: applied_state.at.clone(),
            suspended: applied_state.suspended.clone(),
            scanned_to: applied_state.at.position.clone(),
            modified: BTreeMap::new(),
            skipped: applied_state.suspended.clone(),
            ignored_tables: BTreeSet::new(),
            undecodable: BTreeMap::new(),
            cascades,
            cascaded: BTreeSet::new(),
        }
    }

    /// Returns whether the cached scan is for the same job, position and table definitions.
    fn is_valid_for(&self, ctx: &TaskContext, applied_state: &AppliedState<'_>) -> bool {
        let same = |(no, touched): (&TableNo, &Result<ModifiedRows>)| {
            let now = applied_state.tables.get(no.0 as usize);
            touched
                .as_ref()
                .is_ok_and(|touched| Some(&*touched.table.plan) == now)
        };
        let identity = (&self.job, &self.at, &self.suspended);
        identity == (&ctx.job.uid, &applied_state.at, &applied_state.suspended)
            && self.modified.iter().all(same)
    }

    fn was_truncated(&self, no: TableNo) -> bool {
        let touched = self.modified.get(&no).and_then(|found| found.as_ref().ok());
        touched.is_some_and(|touched| touched.truncated)
    }

    /// Scans the change log up to `end` and removes every modified key from `question`.
    async fn scan_to(
        &mut self,
        ctx: &TaskContext,
        applied_state: &AppliedState<'_>,
        end: LogOrder,
        question: &mut KeyLookup,
    ) -> Result<()> {
        match self.modified.get(&question.no) {
            Some(Ok(touched)) => question
                .remaining
                .retain(|key| !touched.keys.contains_key(key)),
            Some(Err(error)) => return Err(error.clone()),
            None => {}
        }
        if self.cascaded.contains(&question.no) {
            question.remaining.clear();
        }
        // The timeout applies per event, so a long scan fails only if the stream stalls.
        let wait_limit = Duration::from_millis(COMPARE_LOG_DEADLINE_MS);
        let mut after = self.scanned_to.clone();
        while after.order < end && !question.is_done() {
            tracing::info!(lease = %ctx.lease, from = %after, "final verification is scanning the source's change log for in-flight changes");
            let mut stream =
                spool::read_ahead(ctx, self.request(applied_state, after.clone())).await?;
            stream.tell_at(end);
            let drift = loop {
                let event = timeout(wait_limit, stream.next()).await;
                match event.map_err(|_| stalled_error(question.remaining.len()))?? {
                    ChangeEvent::Begin(_) => {}
                    ChangeEvent::Rows(batch) => self.record_batch(
                        ctx,
                        applied_state,
                        &batch,
                        stream.is_spooled(),
                        question,
                    )?,
                    ChangeEvent::Commit { position, .. } | ChangeEvent::Idle { position } => {
                        self.advance_to(&position);
                        if position.order >= end || question.is_done() {
                            return Ok(());
                        }
                    }
                    ChangeEvent::Drift(drift) => break drift,
                }
            };
            if !self.skip_schema_change(&drift, &after) {
                return Ok(());
            }
            if drift.position.order > after.order {
                self.advance_to(&drift.position);
                after = drift.position;
            }
        }
        Ok(())
    }

    fn request(&self, applied_state: &AppliedState<'_>, after: Position) -> StreamRequest {
        StreamRequest {
            job: self.job.clone(),
            tables: applied_state
                .tables
                .iter()
                .map(TablePlan::source_side)
                .collect(),
            after,
            identity: applied_state.at.identity.clone(),
            since: self.skipped.clone(),
            choice: None,
            strangers: self.ignored_tables.clone(),
            // Verification reads ahead of the target. The next incremental backup and other workers
            // still start at the target's position, so the replication slot must not advance.
            kept_from: Some(applied_state.at.position.order),
        }
    }

    /// Excludes the tables affected by a schema change, so that the scan can continue for the
    /// others. Returns false if the scan cannot make progress.
    fn skip_schema_change(&mut self, drift: &SchemaChangeEvent, after: &Position) -> bool {
        let mut is_new = drift.position.order > after.order;
        if drift.effect != DdlEffect::Beside {
            for no in &drift.tables {
                is_new |= self.skipped.insert(*no, SKIP_ALL_CHANGES) != Some(SKIP_ALL_CHANGES);
                let statement = || format!("{}; {}", drift.statement, drift.why);
                self.undecodable.entry(*no).or_insert_with(statement);
            }
        }
        if drift.tables.is_empty() {
            // The change log may qualify a name with its schema while the job does not.
            let bare = drift.name.split_once('.').map_or("", |(_, name)| name);
            for name in [&*drift.name, bare] {
                is_new |= self.ignored_tables.insert(name.to_owned());
            }
        }
        is_new
    }

    /// Returns whether the key cache is below its size limit. Changes that do not fit are scanned
    /// again for each lookup.
    fn has_capacity(&self) -> bool {
        let touched = self.modified.values().flatten();
        touched.map(|touched| touched.keys.len()).sum::<usize>() < COMPARE_KEYS_MAX
    }

    fn advance_to(&mut self, position: &Position) {
        if position.order > self.scanned_to.order && self.has_capacity() {
            self.scanned_to = position.clone();
        }
    }

    /// Records the keys that a batch modifies. An error is stored per table and returned only to
    /// lookups for that table.
    fn record_batch(
        &mut self,
        ctx: &TaskContext,
        applied_state: &AppliedState<'_>,
        batch: &ChangeBatch,
        is_spooled: bool,
        question: &mut KeyLookup,
    ) -> Result<()> {
        let (no, keeps) = (batch.table, self.has_capacity());
        let found = { self.modified.entry(no) }
            .or_insert_with(|| ModifiedRows::new(ctx, &applied_state.tables, no));
        if let Ok(touched) = found {
            touched.table.set_spooled(is_spooled);
            let taken = touched.visit_keys(batch, &self.cascades, keeps, |key| {
                if no == question.no {
                    question.remaining.remove(&key);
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
            question.remaining.clear();
        }
        match found {
            Err(error) if no == question.no => Err(error.clone()),
            _ => Ok(()),
        }
    }
}

fn stalled_error(rows: usize) -> Error {
    let what = format!(
        "verification cannot check whether the differing rows ({rows}) were modified \
         recently: the source's change log stream stalled for {} s",
        COMPARE_LOG_DEADLINE_MS / 1_000
    );
    Error::transient(Code::SourceFailed, what)
}

impl ModifiedRows {
    fn new(ctx: &TaskContext, tables: &[TablePlan], no: TableNo) -> Result<ModifiedRows> {
        let missing = || {
            Error::permanent(
                Code::Internal,
                format!("table {no} is not in the job's plan"),
            )
        };
        let plan = tables.get(no.0 as usize).cloned().ok_or_else(missing)?;
        let range = RangeReader::whole_table(ctx, plan.clone())?;
        let lists_deletes = is_eligible(ctx.plan()?, &ctx.job.spec, &plan);
        Ok(ModifiedRows {
            deleted: Vec::new(),
            free_bytes: if lists_deletes {
                DELETED_KEY_BYTES_MAX
            } else {
                0
            },
            hasher: range.hasher(),
            table: ReplicatedTable::new(ctx, plan, no)?,
            keys: HashMap::new(),
            truncated: false,
        })
    }

    /// Passes the key hash of every old and new row in the batch to the callback. Returns the
    /// foreign key actions that the changes trigger.
    fn visit_keys(
        &mut self,
        batch: &ChangeBatch,
        cascades: &Cascades,
        keeps: bool,
        mut visit: impl FnMut(u128),
    ) -> Result<PendingCascades> {
        let mut due = PendingCascades::new();
        // A row outside the filter can have children inside it.
        for (cause, _) in unfiltered_changes(cascades, &self.table, batch)? {
            if let Some(old) = cause.old.as_ref().filter(|_| !batch.unchecked) {
                cascades.follow(batch.table, (old, cause.new.as_ref()), &mut due);
            }
        }
        for image in self
            .table
            .row_changes(batch, &mut ChangeCounts::default())?
        {
            self.truncated |= image.op == ChangeOp::Truncate;
            if let Some(old) = image.old.as_ref().filter(|_| !batch.unchecked) {
                cascades.follow(batch.table, (old, image.new.as_ref()), &mut due);
            }
            if let Some(old) = image.old.as_ref().filter(|_| keeps) {
                self.record_deleted_key(old, image.new.as_ref());
            }
            for (row, gain) in [(image.old, -1), (image.new, 1)] {
                let Some(row) = row else { continue };
                let hashes = hash_row(&mut self.hasher, &row);
                visit(hashes.key);
                if keeps {
                    self.record_row(
                        hashes,
                        gain,
                        batch.old_is_key || !image.unchanged.is_empty(),
                    );
                }
            }
        }
        Ok(due)
    }

    /// Records the key of an old row, unless the new row has it too.
    fn record_deleted_key(&mut self, old: &OwnedRow, new: Option<&OwnedRow>) {
        let (columns, encoding) = (self.hasher.key_places(), self.hasher.words());
        if self.free_bytes == 0
            || new.is_some_and(|new| columns.iter().all(|at| old[*at] == new[*at]))
        {
            return;
        }
        let cells = columns.iter().filter_map(|at| old[*at].as_deref());
        let values = cells.map(|cell| String::from_utf8_lossy(&encoding.plain(cell)).into_owned());
        let key = format_key(values.collect());
        self.free_bytes = self
            .free_bytes
            .saturating_sub(2 * size_of::<String>() + key.len());
        self.deleted.push(key);
    }

    /// Records an old row, whose `gain` is -1, or a new row.
    fn record_row(&mut self, hashes: RowHashes, gain: i64, old_is_key: bool) {
        let first = match gain {
            _ if self.truncated || self.table.has_deferrable_key => PriorRow::Unknown,
            _ if self.table.key.is_empty() => PriorRow::Copies(0),
            1 => PriorRow::Absent,
            _ if old_is_key => PriorRow::Unknown,
            _ => PriorRow::Hash(hashes.row as u64),
        };
        if let PriorRow::Copies(gained) = self.keys.entry(hashes.key).or_insert(first) {
            *gained += gain;
        }
    }
}

pub(crate) fn hash_row(hasher: &mut RowChecksummer, row: &OwnedRow) -> RowHashes {
    let mut batch = RowBatch::new(row.len());
    if row.is_empty() {
        batch.push_bare_row();
    }
    batch.push_cells(row);
    let mut found = None;
    hasher.each(&batch, |hashes, _| found = Some(hashes));
    found.expect("the batch has one row")
}
