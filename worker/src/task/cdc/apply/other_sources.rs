//! Keeps a reproduced cascade away from the rows of the other sources of a merge without shards.
//!
//! The parent's unique key does not suffice: another source may have orphans, and a parent that is
//! inserted and deleted within one batch never reaches the target.

use std::collections::BTreeSet;

use common::base::error_code::{Code, Failure};
use common::cdc::foreign_key_cascade::{Cascade, project_row};
use common::cdc::net_changes::OwnedRow;
use common::row::batch::RowBatch;
use connector_base::api::foreign_key_row_search::columns_named;
use connector_base::{Connector, Error, ReadRequest, Result};

use crate::connector;
use crate::preflight::group::merge::selected_tables;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::row_transform::ReplicatedTable;

/// The sources of the other members, which are opened on first use.
pub(super) struct OtherSources<'a> {
    ctx: &'a TaskContext,
    opened: Vec<OtherSource>,
}

struct OtherSource {
    label: String,
    database: Box<dyn Connector>,
    tables: BTreeSet<String>,
}

/// A search for the source rows that reference the same parents as some target rows.
pub(super) struct ChildSearch {
    request: ReadRequest,
    values: RowBatch,
}

impl ChildSearch {
    pub(super) fn new(child: &ReplicatedTable, key: &Cascade, rows: &[OwnedRow]) -> Result<Self> {
        let mut values = RowBatch::new(key.columns.len());
        for row in BTreeSet::from_iter(rows.iter().map(|row| project_row(row, &key.columns))) {
            for (cell, index) in row.iter().flatten().zip(&key.columns) {
                values.push(&child.source_value(*index, cell)?);
            }
        }
        let mut request = ReadRequest::whole_source(&child.plan);
        let columns = columns_named(&child.plan.source, &key.key.columns);
        request.table.columns = columns.into_iter().cloned().collect();
        Ok(Self { request, values })
    }
}

impl<'a> OtherSources<'a> {
    pub(super) fn new(ctx: &'a TaskContext) -> Self {
        let opened = Vec::new();
        Self { ctx, opened }
    }

    /// Fails if another source has a row that `search` selects.
    pub(crate) async fn require_no_children(
        &mut self,
        key: &Cascade,
        search: ChildSearch,
    ) -> Result<()> {
        if self.opened.is_empty() {
            self.opened = open_sources(self.ctx).await?;
        }
        let table = search.request.table.full_name();
        for other in &self.opened {
            if !other.tables.contains(&table) {
                continue;
            }
            let (source, request) = (other.database.change_log()?, search.request.clone());
            let mut reader = source
                .search_rows(request, &key.key.columns, &search.values)
                .await?;
            while let Some(batch) = reader.next().await? {
                if !batch.is_empty() {
                    return Err(overlap_error(&other.label, &table, key, &batch));
                }
            }
        }
        Ok(())
    }
}

async fn open_sources(ctx: &TaskContext) -> Result<Vec<OtherSource>> {
    let (spec, mut opened) = (&ctx.job.spec, Vec::new());
    let missing = || Error::permanent(Code::Internal, "a member of the merge is missing");
    let member = spec.group.as_ref().ok_or_else(missing)?;
    for (index, label) in member.members.iter().enumerate() {
        if index != member.index {
            let endpoint = spec.merged_sources.get(index).ok_or_else(missing)?;
            let database = connector::open(endpoint, &ctx.shared.secrets)?;
            let tables = selected_tables(&*database, &ctx.job.spec).await?;
            opened.push(OtherSource {
                label: label.clone(),
                database,
                tables: tables.into_keys().collect(),
            });
        }
    }
    Ok(opened)
}

fn overlap_error(source: &str, table: &str, key: &Cascade, found: &RowBatch) -> Error {
    let cells = found.cells().take(found.columns()).flatten();
    let what = format!(
        "the cascade of foreign key {} could change the rows of source {source} in table {table} \
         with ({}) = ({})",
        key.key.name,
        key.key.columns.join(", "),
        Vec::from_iter(cells.map(String::from_utf8_lossy)).join(", ")
    );
    Error::refused(Failure::new(Code::TargetRejected, what).fix(format!(
        "renumber or delete these rows in {source}, and resume once the target has that change"
    )))
}
