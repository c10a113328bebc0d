//! Reads the source transactions of an incremental backup, for point-in-time restores and for
//! `sterna backup log`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use common::archive::{ArchiveTimestamp, DataObject};
use common::base::error_code::Code;
use common::cdc::LogOrder;
use connector_base::{Error, Result};
use serde::Serialize;

use super::decoded_batch_channel::run_blocking;
use crate::backup::backup_catalog::ChainLink;
use crate::backup::change_compaction::iter_rows;
use crate::backup::extension_data::is_extension_file;
use crate::backup::large_objects::is_large_object_file;
use crate::parquet_file::decode::{self, ParquetProjection};
use crate::parquet_file::schema_and_writer_settings::ParquetLayout;
use crate::source_format_lookup::engine_formats;
use crate::store::schema_file::{ArchivedTable, BackupSchema};
use crate::store::schema_timeline::SchemaTimeline;

/// Commit time and change log position of a source transaction.
pub struct ArchivedCommit {
    pub committed_at: ArchiveTimestamp,
    pub order: LogOrder,
    /// The position in the server's notation.
    pub position: String,
}

/// The net effect of one transaction on one table.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct TableEffect {
    /// Rows inserted or updated. A backup stores both as the new row.
    pub written: u64,
    pub deleted: u64,
    pub truncated: bool,
}

/// Reads the transaction list of an incremental backup, in commit order.
pub async fn read_transactions(link: &ChainLink) -> Result<Vec<ArchivedCommit>> {
    let parse = |row: &[&str]| {
        let [_, at, position, file, offset] = row else {
            return None;
        };
        Some(ArchivedCommit {
            committed_at: at.parse().ok()?,
            order: LogOrder(file.parse().ok()?, offset.parse().ok()?),
            position: (*position).to_owned(),
        })
    };
    let layout = Arc::new(ParquetLayout::for_transactions()?);
    let mut all = Vec::new();
    for object in &link.manifest.transactions {
        if !is_large_object_file(object) && !is_extension_file(object) {
            all.extend(read_leading_columns(link, object, &layout, 5, parse).await?);
        }
    }
    // For a log with whole seconds, backups without a rank store the middle of the second.
    let source = &link.manifest.source;
    if link.manifest.rank.is_none()
        && (engine_formats(source.engine).point_in_time_caveat)(&source.version).is_some()
    {
        for commit in &mut all {
            commit.committed_at.0.0 += 999 - commit.committed_at.0.0 % 1_000;
        }
    }
    Ok(all)
}

/// Returns the effect on `table` of each transaction that changed it, by index in the transaction list.
pub async fn read_table_effects(
    link: &ChainLink,
    schema: &BackupSchema,
    table: &ArchivedTable,
) -> Result<BTreeMap<usize, TableEffect>> {
    let (name, mut effects) = (
        table.schema.full_name(),
        BTreeMap::<usize, TableEffect>::new(),
    );
    let stored = link
        .manifest
        .tables
        .iter()
        .find(|stored| stored.name == name);
    let Some(stored) = stored.filter(|stored| stored.rows > 0) else {
        return Ok(effects);
    };
    let mut earlier = None;
    if schema
        .changes
        .iter()
        .any(|change| change.tables.contains(&name))
    {
        let mut timeline = SchemaTimeline::read_lineage(&link.folder, &link.manifest).await?;
        earlier = timeline.altered.remove(&name);
    }
    let parse = |row: &[&str]| {
        Some((
            row.first()?.parse::<usize>().ok()?,
            row.get(1)?.chars().next()?,
        ))
    };
    for (no, object) in stored.objects.iter().enumerate() {
        let definition = earlier
            .as_ref()
            .filter(|earlier| no < earlier.files)
            .map_or(&table.schema, |earlier| &earlier.table);
        let layout = Arc::new(ParquetLayout::for_changes(
            definition,
            table.form,
            schema.engine,
            &schema.objects,
        )?);
        for (transaction, operation) in
            read_leading_columns(link, object, &layout, 2, parse).await?
        {
            let effect = effects.entry(transaction).or_default();
            match operation {
                'i' | 'p' => effect.written += 1,
                'd' => effect.deleted += 1,
                't' => effect.truncated = true,
                _ => {}
            }
        }
    }
    Ok(effects)
}

/// Returns the altered tables that have rows of their later layouts in the first `transactions`.
pub(super) async fn find_later_layouts(
    link: &ChainLink,
    (schema, timeline): (&BackupSchema, &SchemaTimeline),
    transactions: u64,
) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for table in &schema.tables {
        let name = table.schema.full_name();
        let Some(earlier) = timeline.altered.get(&name) else {
            continue;
        };
        let stored = link
            .manifest
            .tables
            .iter()
            .find(|stored| stored.name == name);
        let Some(object) = stored.and_then(|stored| stored.objects.get(earlier.files)) else {
            continue;
        };
        let layout = Arc::new(ParquetLayout::for_changes(
            &table.schema,
            table.form,
            schema.engine,
            &schema.objects,
        )?);
        let parse: fn(&[&str]) -> Option<u64> = |row| row.first()?.parse().ok();
        let numbers = read_leading_columns(link, object, &layout, 1, parse).await?;
        if numbers.first().is_none_or(|first| *first < transactions) {
            names.insert(name);
        }
    }
    Ok(names)
}

/// Parses the first `columns` cells of each row of a file. These metadata cells are text in any cell form.
async fn read_leading_columns<T: Send + 'static>(
    link: &ChainLink,
    object: &DataObject,
    layout: &Arc<ParquetLayout>,
    columns: usize,
    parse: fn(&[&str]) -> Option<T>,
) -> Result<Vec<T>> {
    let data = link.folder.read(&object.stored).await?;
    let (layout, path) = (Arc::clone(layout), object.stored.path.clone());
    run_blocking(move || {
        let projection = ParquetProjection {
            form: layout.form,
            columns: (0..columns).collect(),
        };
        let mut rows = Vec::new();
        decode::decode_file(&layout, &projection, &path, data, &mut |batch| {
            rows.extend(iter_rows(&batch).map(|row| {
                let cells = row.into_iter().map(|cell| std::str::from_utf8(cell?).ok());
                parse(&cells.collect::<Option<Vec<&str>>>()?)
            }));
            true
        })?;
        rows.into_iter().collect::<Option<Vec<T>>>().ok_or_else(|| {
            let what = format!("{path} has an invalid transaction number, time or position");
            Error::permanent(Code::ArchiveDamaged, what)
        })
    })
    .await
}
