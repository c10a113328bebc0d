//! Skips changes that the initial copy of a table without a key already contains.
//!
//! Changes to such a table are not idempotent, so each partition is copied in one snapshot, and a
//! row image is applied only if its transaction is not visible in the snapshot of its partition.
//! Hash classes have different snapshots. An update that moves a row between two classes can thus
//! become a delete or an insert. Page ranges are rewritten to match the newest of their snapshots.
//!
//! Tables of unknown ownership are copied in the same way; see `Plan::pins_copy`.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::Code;
use common::base::id::{PartitionNo, TableNo};
use common::cdc::net_changes::{OwnedRow, iter_changes};
use common::cdc::{ChangeBatch, ChangeOp, Checkpoint};
use common::plan::TablePlan;
use common::plan::partitioner::TableSplit;
use common::row::batch::RowBatch;
use common::row::row_hash::RowHash;
use connector_base::api::change_stream_and_applier::SourceTransaction;
use connector_base::{CdcSource, Connector, Error, Result, StreamRequest};

use crate::runtime::work_unit_context::TaskContext;

/// The snapshots in which the tables without a key were copied.
pub(crate) struct KeylessSnapshots {
    tables: BTreeMap<TableNo, CopiedTable>,
    transaction: Option<SourceTransaction>,
}

struct CopiedTable {
    /// `None` if the whole table matches one snapshot.
    hash: Option<RowHash>,
    /// The snapshot of each class. Empty once a replayed `TRUNCATE` has removed the copied rows.
    snapshots: Vec<String>,
}

impl KeylessSnapshots {
    /// Groups the ledger's snapshots by table, unless a resync has replaced them in the checkpoint.
    pub(crate) fn new(
        ctx: &TaskContext,
        mut snapshots: BTreeMap<PartitionNo, String>,
        checkpoint: &Checkpoint,
    ) -> Result<Self> {
        let (plan, mut tables) = (ctx.plan()?, BTreeMap::new());
        if let Some(resynced) = &checkpoint.resynced {
            snapshots.clear();
            tables.extend(resynced.snapshots.iter().map(|(no, snapshot)| {
                let snapshots = Vec::from_iter((!snapshot.is_empty()).then(|| snapshot.clone()));
                (
                    *no,
                    CopiedTable {
                        hash: None,
                        snapshots,
                    },
                )
            }));
        }
        // A table's classes are consecutive partitions.
        for (partition, snapshot) in snapshots {
            let Some(no) = ctx.job.table_of(partition) else {
                continue;
            };
            let table = tables.entry(no).or_insert_with(|| CopiedTable {
                hash: match &plan.table(no).split {
                    TableSplit::Hashed(hash) => Some(hash.clone()),
                    _ => None,
                },
                snapshots: Vec::new(),
            });
            let is_repeated =
                plan.table(no).split.needs_snapshot() && table.snapshots.contains(&snapshot);
            if !is_repeated && !checkpoint.truncated.contains(&no) {
                table.snapshots.push(snapshot);
            }
        }
        Ok(Self {
            tables,
            transaction: None,
        })
    }

    /// Makes a stream that merges changes by key start each table at the end of its snapshot.
    pub(crate) fn omit_copied_changes(&self, source: &dyn CdcSource, request: &mut StreamRequest) {
        for (no, table) in &self.tables {
            if let [snapshot] = table.snapshots.as_slice()
                && let Some(end) = source.snapshot_end(snapshot)
            {
                let since = request.since.entry(*no).or_insert(end);
                *since = end.max(*since);
            }
        }
    }

    pub(crate) fn begin_transaction(&mut self, origin: &SourceTransaction) {
        self.transaction = Some(origin.clone());
    }

    /// Returns whether each snapshot of a table contains the current source transaction.
    fn visibility(&self, source: &dyn Connector, no: TableNo) -> Result<Vec<bool>> {
        let (Some(table), Some(origin)) = (self.tables.get(&no), &self.transaction) else {
            return Ok(Vec::new());
        };
        let log = source.change_log()?;
        let visible = table
            .snapshots
            .iter()
            .map(|snapshot| log.is_in_snapshot(origin, snapshot));
        let mut visible = visible.collect::<Result<Vec<bool>>>()?;
        // The newest snapshot contains every transaction of the earlier ones.
        if table.hash.is_none() && visible.contains(&true) {
            visible.fill(true);
        }
        Ok(visible)
    }

    /// Returns the tables whose copies may already contain upcoming changes.
    pub(crate) fn pinned_tables(&self) -> BTreeSet<TableNo> {
        let pinned = self
            .tables
            .iter()
            .filter(|(_, table)| !table.snapshots.is_empty());
        pinned.map(|(no, _)| *no).collect()
    }

    pub(crate) fn contains(&self, no: TableNo) -> bool {
        self.tables.contains_key(&no)
    }

    /// Returns whether all of the table's copy already contains the current source transaction.
    pub(crate) fn skips(&self, source: &dyn Connector, no: TableNo) -> Result<bool> {
        let visible = self.visibility(source, no)?;
        Ok(!visible.is_empty() && !visible.contains(&false))
    }

    /// Removes from an untransformed batch the row images that the copy of their class contains.
    ///
    /// A `TRUNCATE` also empties the classes that were read after it, so all later changes apply to
    /// every class. The table is then added to `truncated`, which commits with the changes.
    pub(crate) fn remove_copied_rows(
        &mut self,
        source: &dyn Connector,
        plan: &TablePlan,
        batch: ChangeBatch,
        truncated: &mut BTreeSet<TableNo>,
    ) -> Result<ChangeBatch> {
        let mut visible = self.visibility(source, batch.table)?;
        let table = self.tables.get_mut(&batch.table);
        let Some(table) = table.filter(|_| visible.contains(&true)) else {
            return Ok(batch);
        };
        let hash = table
            .hash
            .as_ref()
            .filter(|hash| hash.classes as usize == visible.len() && plan.change_key().is_empty());
        let names = plan.source.copied_columns().map(|column| &column.name);
        let Some((hash, hashed)) = hash.and_then(|hash| Some((hash, hash.indexes_in(names)?)))
        else {
            let what = format!(
                "table {} gained a key or lost a column while its partitions were being copied",
                plan.source.full_name()
            );
            let mut error = Error::permanent(Code::ReplayMismatch, what);
            error.failure = error
                .failure
                .fix("finish altering the table, then copy it again");
            return Err(error);
        };
        let (mut ops, mut rows) = (Vec::new(), RowBatch::new(batch.rows.columns()));
        for (op, old, new, _) in iter_changes(&batch) {
            let is_missing = |row: &OwnedRow| {
                let class = hash.class_of(hashed.iter().map(|at| row[*at].as_deref()));
                !visible[class as usize]
            };
            let (old, new) = (old.filter(is_missing), new.filter(is_missing));
            match (&old, &new) {
                (Some(_), Some(_)) => ops.push(ChangeOp::Update),
                (Some(_), None) => ops.push(ChangeOp::Delete),
                (None, Some(_)) => ops.push(ChangeOp::Insert),
                (None, None) if op == ChangeOp::Truncate => {
                    ops.push(op);
                    visible.fill(false);
                    table.snapshots.clear();
                    truncated.insert(batch.table);
                }
                (None, None) => {}
            }
            for cell in old.iter().chain(&new).flatten() {
                match cell {
                    Some(cell) => rows.push(cell),
                    None => rows.push_null(),
                }
            }
        }
        Ok(ChangeBatch { ops, rows, ..batch })
    }
}
