//! Implements [`UpdateTarget`] for servers, whose statements go through the pipeline.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use common::base::id::TableNo;
use common::cdc::net_changes::TableChanges;
use common::plan::scope::RowPredicate;

use super::ApplyBackend;
use crate::Result;
use crate::api::change_stream_and_applier::{BatchResult, MissingRows};
use crate::shared::recovery::change_pipeline::statement::{PipelineSession, RowCells, TableWriter};
use crate::shared::recovery::change_pipeline::{
    self, OnRejection, Transaction, lookup, needs_bulk_load, split_updates,
};
use crate::shared::recovery::row_updates::{FoundRows, UpdateTarget};

/// The parts of an applier that one batch needs, and the results of that batch.
pub(super) struct PipelineTarget<'a, E: ApplyBackend> {
    pub engine: &'a E,
    pub session: &'a mut E::Session,
    pub transaction: &'a mut Transaction,
    pub tables: &'a BTreeMap<TableNo, E::Table>,
    pub wide_tables: &'a mut BTreeMap<TableNo, E::Table>,
    pub scopes: &'a BTreeMap<TableNo, RowPredicate>,
    /// Statements on the metadata tables that share the last request.
    pub trailing: &'a [String],
    pub trailing_counts: Vec<u64>,
    pub missing: MissingRows,
}

impl<E: ApplyBackend> PipelineTarget<'_, E> {
    async fn send(
        &mut self,
        batch: &mut [TableChanges],
        is_last: bool,
        on_rejection: OnRejection,
    ) -> BatchResult<bool> {
        let mut paired = Vec::with_capacity(batch.len());
        for changes in batch {
            let (no, columns) = (changes.net.table, changes.updates.columns());
            let wide = self
                .wide_tables
                .get(&no)
                .filter(|wide| wide.layout().columns == columns);
            paired.push((wide.unwrap_or(&self.tables[&no]), changes));
        }
        let trailing = if is_last { self.trailing } else { &[] };
        let applying = change_pipeline::apply::<E::Table>(
            self.session,
            self.transaction,
            paired,
            trailing,
            on_rejection,
        );
        let Some((missing, counts)) = applying.await? else {
            return Ok(false);
        };
        for (no, keys) in missing {
            self.missing.entry(no).or_default().extend(keys);
        }
        self.trailing_counts = counts;
        Ok(true)
    }
}

#[async_trait]
impl<E: ApplyBackend> UpdateTarget for PipelineTarget<'_, E> {
    fn has_key(&self, table: TableNo) -> bool {
        self.tables[&table].layout().has_key
    }

    fn updates_in_place(&self, changes: &TableChanges) -> Result<bool> {
        let writer = &self.tables[&changes.net.table];
        let layout = writer.layout();
        if !layout.has_key || (layout.may_scan && changes.lacks_indexes) {
            return Ok(false);
        }
        // Only the bulk load path takes rows of any size.
        let row_bytes_max = self.session.request_bytes_max() / 4 * 3;
        let fits = |row: &RowCells<'_>| {
            row.iter().flatten().map(|cell| cell.len()).sum::<usize>() <= row_bytes_max
        };
        let (updates, key_updates) = split_updates(layout, &changes.updated_keys, &changes.updates);
        Ok(writer.update_rows_max(false) > 0
            && (key_updates.is_empty() || writer.update_rows_max(true) > 0)
            && updates.iter().chain(&key_updates).all(fits)
            && !writer.requires_load(&changes.updates)?)
    }

    fn loads_in_bulk(&self, changes: &TableChanges) -> bool {
        let (writer, rows) = (&self.tables[&changes.net.table], &changes.net.inserts);
        // Writing the rows reports an error.
        needs_bulk_load(writer, rows, self.session.request_bytes_max()).unwrap_or(true)
    }

    async fn widen(&mut self, tables: &[TableNo]) -> Result<BTreeSet<TableNo>> {
        let mut widened = BTreeSet::new();
        for (no, mut writer) in self.engine.open_wide_tables(self.session, tables).await? {
            if let Some(scope) = self.scopes.get(&no) {
                writer.restrict(scope);
            }
            self.wide_tables.insert(no, writer);
            widened.insert(no);
        }
        Ok(widened)
    }

    async fn find_rows(
        &mut self,
        keys: &[(TableNo, Vec<RowCells<'_>>)],
        is_wide: bool,
    ) -> BatchResult<Vec<FoundRows>> {
        let writers = if is_wide {
            &*self.wide_tables
        } else {
            self.tables
        };
        let mut tables = Vec::with_capacity(keys.len());
        for (no, keys) in keys {
            tables.push((*no, &writers[no], keys.as_slice()));
        }
        lookup::find_rows::<E::Table>(self.session, self.transaction, &tables).await
    }

    async fn write(&mut self, mut batch: Vec<TableChanges>, is_last: bool) -> BatchResult<()> {
        self.send(&mut batch, is_last, OnRejection::Diagnose)
            .await
            .map(drop)
    }

    async fn try_write(&mut self, batch: &mut [TableChanges], is_last: bool) -> BatchResult<bool> {
        self.send(batch, is_last, OnRejection::Undo).await
    }
}
