//! Copies child rows again whose values ON UPDATE CASCADE changed during the initial copy.
//!
//! A child whose key moved from an unread range to a range already read is in neither the copy nor the
//! log. A child copied with values that another parent had earlier is mistaken for that parent's child.
//! Both are read from the source in their current state. Like any copied row, they may be newer than
//! the log position, so catch-up continues past the time of the read and sees any later change.

use common::cdc::LogOrder;
use common::cdc::foreign_key_cascade::{Cascade, CascadeEffect, PendingCascades};
use common::cdc::net_changes::OwnedRow;
use connector_base::{CdcSource, ReadRequest, Result};

use super::cascade_writer::{CascadeWriter, to_batch, to_rows, update_rows};

/// Copies the children affected by the `applied` actions. Returns the end of the log after the last
/// read, or `None` if nothing was read.
pub(crate) async fn recopy_children(
    writer: &mut CascadeWriter<'_, '_>,
    source: &dyn CdcSource,
    applied: &PendingCascades,
) -> Result<Option<LogOrder>> {
    let mut read_until = None;
    for (number, action) in applied.keys().filter(|(_, action)| action.is_moved()) {
        let CascadeEffect::Set(values) = action else {
            continue;
        };
        let first = &writer.tracker.foreign_keys.keys()[*number];
        let mut keys = writer.tracker.foreign_keys.below(first);
        keys.push(first.clone());
        let is_reused = writer.tracker.was_vacated(*number, values);
        for key in keys {
            let row_key = &writer.session.tables[&key.child].key;
            let is_replicated = !writer.checkpoint.apart.aside.contains_key(&key.child);
            let changes_key = key.columns.iter().any(|column| row_key.contains(column));
            // A table without a key was copied at a known log position.
            if is_replicated && (changes_key || is_reused && !row_key.is_empty()) {
                copy_matching_rows(writer, source, &key, values).await?;
                read_until = Some(source.log_end().await?.order);
            }
        }
    }
    Ok(read_until)
}

/// Copies the child rows that reference `values` from the source to the target.
async fn copy_matching_rows(
    writer: &mut CascadeWriter<'_, '_>,
    source: &dyn CdcSource,
    key: &Cascade,
    values: &OwnedRow,
) -> Result<()> {
    let Some(table) = writer.session.tables.get_mut(&key.child) else {
        return Ok(());
    };
    let request = ReadRequest::whole_source(&table.plan);
    let mut values = values.clone();
    for (value, index) in values.iter_mut().zip(&key.columns) {
        if let Some(cell) = value {
            *cell = table.source_value(*index, cell)?;
        }
    }
    let values = to_batch(values.len(), [&values]);
    let mut reader = source
        .search_rows(request, &key.key.columns, &values)
        .await?;
    while let Some(read) = reader.next().await? {
        let updates = to_rows(&table.transform_rows(read)?)
            .map(|row| (row.clone(), row))
            .collect();
        let batch = vec![update_rows(table, updates, false)?];
        writer
            .session
            .applier
            .lock()
            .await
            .apply_changes(batch, None)
            .await?;
        writer.session.in_transaction = true;
    }
    writer.checkpoint.touched.insert(key.child);
    Ok(())
}
