//! Re-reads values that neither the change log nor the target has, such as unchanged TOAST values,
//! from a snapshot of the source.
//!
//! Catch-up after the initial copy holds one snapshot from its start. Strict apply takes a snapshot
//! only when a change omits a value that may have changed; the snapshot includes that change. Until
//! CDC passes the snapshot, target rows may be newer than the log position. The snapshot is then released.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::base::limits;
use common::cdc::net_changes::{NetChanges, RowPatch, iter_changes};
use common::cdc::{ChangeBatch, LogOrder};
use common::row::batch::RowBatch;
use connector_base::api::change_stream_and_applier::SourceTransaction;
use connector_base::{CdcSource, Connector, Error, FetchRequest, LookupSnapshot, Result};
use tokio::time::{Instant, sleep};

use super::target_session::{ApplySession, RowKey};
use crate::task::cdc::row_transform::ReplicatedTable;

/// Number of rows in the first fetch. Later fetches adapt to the row size.
const INITIAL_FETCH_ROWS: usize = 16;
/// Interval between checks that a logged transaction has become visible on the source.
const VISIBILITY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The rows and columns of one table whose values the log omitted.
#[derive(Default)]
struct OmittedValues {
    keys: BTreeSet<RowKey>,
    columns: BTreeSet<u32>,
}

/// Re-reads rows from the source and tracks whether the target is ahead of the log as a result.
#[derive(Default)]
pub(crate) struct Rereader {
    /// The source keys of the buffered partial rows, by their masked or trimmed keys.
    source_keys: BTreeMap<TableNo, BTreeMap<RowKey, RowKey>>,
    /// False during catch-up after the initial copy.
    strict: bool,
    /// Whether the target matches the source as it was just before the current transaction.
    exact: bool,
    transaction: SourceTransaction,
    snapshot: Option<LookupSnapshot>,
    /// Values to re-read after the buffered changes are flushed.
    omitted: BTreeMap<TableNo, OmittedValues>,
    /// The latest log position that rows read outside the snapshot may reflect.
    read_until: LogOrder,
}

impl Rereader {
    pub(crate) fn new(strict: bool) -> Self {
        Self {
            strict,
            exact: strict,
            ..Self::default()
        }
    }

    /// Sets the snapshot that catch-up reads from.
    pub(crate) fn set_snapshot(&mut self, snapshot: Option<LookupSnapshot>) {
        self.snapshot = snapshot;
    }

    /// Returns whether the target matches the source as it was just before the current transaction.
    pub(crate) fn is_exact(&self) -> bool {
        self.exact
    }

    /// Returns whether no row read from the source can be newer than `position`.
    pub(crate) fn is_covered_by(&self, position: LogOrder) -> bool {
        let is_passed = |snapshot: &LookupSnapshot| position >= snapshot.end;
        self.snapshot.as_ref().is_none_or(is_passed) && position >= self.read_until
    }

    pub(crate) fn begin_transaction(
        &mut self,
        source: &dyn Connector,
        origin: &SourceTransaction,
    ) -> Result<()> {
        self.exact = match &self.snapshot {
            Some(held) => !source
                .change_log()?
                .is_in_snapshot(origin, &held.snapshot)?,
            None => self.strict,
        };
        self.transaction.clone_from(origin);
        Ok(())
    }

    /// Records that the log reached `position` without a transaction.
    pub(crate) fn advance(&mut self, position: LogOrder) {
        self.exact |= self.strict && self.is_covered_by(position);
    }

    /// Records that rows as new as `position` were copied to the target.
    pub(crate) fn record_read_ahead(&mut self, position: LogOrder) {
        self.read_until = position;
    }

    /// Schedules `columns` of a row to be re-read at the next flush.
    pub(crate) fn schedule(&mut self, no: TableNo, key: RowKey, columns: Vec<u32>) {
        let omitted = self.omitted.entry(no).or_default();
        omitted.keys.insert(key);
        omitted.columns.extend(columns);
    }

    /// Returns whether values must be re-read at the next flush.
    pub(crate) fn has_scheduled(&self) -> bool {
        !self.omitted.is_empty()
    }

    /// Opens a snapshot that includes the current transaction. Returns `None` if none is needed.
    pub(crate) async fn open_snapshot(
        &mut self,
        source: &dyn CdcSource,
    ) -> Result<Option<LookupSnapshot>> {
        if !self.exact {
            return Ok(None);
        }
        let deadline = Instant::now() + Duration::from_millis(limits::BEGIN_DEADLINE_MS);
        loop {
            let Some(held) = source.open_lookup_snapshot().await? else {
                let message =
                    "the change log omits values, and the source has no snapshot to read them from";
                return Err(Error::permanent(Code::Internal, message));
            };
            // A server may stream a transaction before it is visible to other sessions.
            if source.is_in_snapshot(&self.transaction, &held.snapshot)? {
                return Ok(Some(held));
            }
            if Instant::now() > deadline {
                let message = format!(
                    "a logged transaction did not become visible on the source within {} s",
                    limits::BEGIN_DEADLINE_MS / 1_000
                );
                return Err(Error::transient(Code::SourceFailed, message));
            }
            sleep(VISIBILITY_POLL_INTERVAL).await;
        }
    }

    /// Keeps the source keys of the partial rows in `batch`, if the table's rule changes them.
    pub(crate) fn keep_source_keys(&mut self, table: &ReplicatedTable, batch: &ChangeBatch) {
        let Some(transform) = table
            .transform
            .as_ref()
            .filter(|_| table.needs_source_keys(batch))
        else {
            return;
        };
        let keys = self.source_keys.entry(table.no).or_default();
        for (_, _, new, unchanged) in iter_changes(batch) {
            let Some(row) = new.filter(|_| !unchanged.is_empty()) else {
                continue;
            };
            let source_cell = |index: &usize| {
                let mut cells = (0u32..).zip(&row);
                let (_, cell) =
                    cells.find(|(at, _)| transform.place_of(*at) == Some(*index as u32))?;
                cell.as_deref().map(<[u8]>::to_vec)
            };
            let source: Option<RowKey> = table.key.iter().map(source_cell).collect();
            if transform.selects(&row).unwrap_or(false)
                && let (Ok(shaped), Some(source)) = (transform.key(&row, &table.key), source)
            {
                keys.insert(table.key_of(&shaped), source);
            }
        }
    }

    /// Frees the kept source keys, once no change is buffered.
    pub(crate) fn forget_source_keys(&mut self) {
        self.source_keys.clear();
    }

    /// Switches to a snapshot returned by [`Self::open_snapshot`].
    pub(crate) fn switch_snapshot(&mut self, snapshot: LookupSnapshot) {
        self.snapshot = Some(snapshot);
        self.exact = false;
    }

    /// Releases the snapshot once strict apply has passed it.
    pub(crate) fn release_passed_snapshot(&mut self) {
        if self.exact && self.strict {
            self.snapshot = None;
        }
    }

    /// Copies the `missing` rows, whose key changed and which the target lacks, and then the scheduled values.
    pub(crate) async fn flush(
        &mut self,
        session: &mut ApplySession<'_>,
        missing: Vec<(TableNo, Vec<RowKey>)>,
    ) -> Result<()> {
        for (no, keys) in missing {
            self.reread(session, no, &keys, None).await?;
        }
        for (no, omitted) in std::mem::take(&mut self.omitted) {
            let keys: Vec<RowKey> = omitted.keys.into_iter().collect();
            self.reread(session, no, &keys, Some(&omitted.columns))
                .await?;
        }
        Ok(())
    }

    /// Inserts the rows with `keys` from the snapshot, or updates `only` the given columns of those rows.
    async fn reread(
        &mut self,
        session: &mut ApplySession<'_>,
        no: TableNo,
        mut keys: &[RowKey],
        only: Option<&BTreeSet<u32>>,
    ) -> Result<()> {
        let (Some(snapshot), Some(table)) = (&mut self.snapshot, session.tables.get_mut(&no))
        else {
            let message = format!("cannot re-read a row of {no}: no source snapshot is open");
            return Err(Error::permanent(Code::Internal, message));
        };
        let mut count = INITIAL_FETCH_ROWS;
        while !keys.is_empty() {
            let (chunk, rest) = keys.split_at(count.min(keys.len()));
            keys = rest;
            let mut request = FetchRequest {
                table: table.plan.clone(),
                no,
                keys: RowBatch::new(table.key.len()),
            };
            for key in chunk {
                if let Some(cells) = self.source_keys.get(&no).and_then(|keys| keys.get(key)) {
                    cells.iter().for_each(|cell| request.keys.push(cell));
                    continue;
                }
                table.push_source_key(key, &mut request.keys)?;
            }
            let mut fetched = snapshot.fetch(request).await;
            if let Err(error) = &mut fetched
                && error.class == ErrorClass::Permanent
            {
                error.failure.table = Some(table.plan.source.full_name());
            }
            let rows = table.transform_rows(fetched?)?;
            count = if rows.is_full() {
                (count / 2).max(1)
            } else {
                count * 2
            };
            let patches = only.map(|columns| to_patches(&rows, &table.key, columns));
            let changes = NetChanges {
                table: no,
                truncate: false,
                deletes: RowBatch::new(table.key.len()),
                inserts: match only {
                    Some(_) => RowBatch::new(rows.columns()),
                    None => rows,
                },
                patches: patches.unwrap_or_default(),
                strict: false,
            };
            let mut applier = session.applier.lock().await;
            applier.apply_changes(vec![changes.into()], None).await?;
        }
        Ok(())
    }
}

/// Converts rows into partial updates of `columns`.
fn to_patches(rows: &RowBatch, key: &[usize], columns: &BTreeSet<u32>) -> Vec<RowPatch> {
    let cells: Vec<Option<&[u8]>> = rows.cells().collect();
    let patches = cells.chunks(rows.columns().max(1)).map(|row| RowPatch {
        key: { key.iter() }
            .map(|index| row[*index].unwrap_or_default().to_vec())
            .collect(),
        cells: { columns.iter() }
            .map(|column| (*column, row[*column as usize].map(<[u8]>::to_vec)))
            .collect(),
        came: false,
    });
    patches.collect()
}
