//! Saves the target rows that a resync or repair is about to delete or overwrite, as JSON Lines.
//! They may be the last copy of acknowledged commits, so they include the columns that only the
//! target has.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use common::base::error_code::{Code, Failure};
use common::plan::TablePlan;
use common::protocol::table_sync::SyncMode;
use common::row::batch::RowBatch;
use common::schema::{CanonicalType, CellForm, Column};
use common::verify::DifferenceCounts;
use common::verify::checksum::{CellEncoding, cell_encoding};
use connector_base::shared::recovery::change_pipeline::statement::split_rows;
use connector_base::{Error, Result};
use serde_json::{Map, Value, json};

use super::staged_rows::{RowFile, next_batch};
use crate::runtime::loaded_job::{LoadedJob, TargetOnlyColumns};
use crate::runtime::saved_row_store::{
    self, DIRECTORY_VARIABLE, LIMIT_VARIABLE, SavedRowFile, SavedRowKind,
};
use crate::runtime::work_unit_context::{TaskContext, WorkerServices};
use crate::stored_tables::{TargetTables, unwritten_columns};
use crate::task::verify::hash_spool::HashSpool;
use crate::task::verify::range_hashing::RangeReader;

/// Returns the stored columns of the range's target table that the job does not write.
pub(crate) async fn target_only_columns(range: &RangeReader<'_>) -> Result<Vec<Column>> {
    let ctx = range.ctx;
    let read = || Box::pin(read_target_only_columns(ctx));
    let tables = ctx.job.target_only_columns.get_or_try_init(read).await?;
    Ok(tables
        .get(&range.table.target.full_name())
        .cloned()
        .unwrap_or_default())
}

async fn read_target_only_columns(ctx: &TaskContext) -> Result<TargetOnlyColumns> {
    let (plan, target) = (ctx.whole_plan().await?, ctx.target()?);
    let existing = TargetTables::read(&*target, &ctx.job.spec).await?;
    let tables = plan.tables.iter().filter_map(|table| {
        let columns = unwritten_columns(table, existing.find(table)?);
        Some((table.target.full_name(), columns))
    });
    Ok(tables.collect())
}

pub(crate) fn is_required(ctx: &TaskContext, counts: &DifferenceCounts) -> bool {
    counts.extra + counts.different > 0 && !ctx.job.spec.overrides.no_save_rows
}

/// Fails if rows will have to be saved in an unusable directory. The first pass calls it, so that the
/// job stops before any part is written.
pub(crate) fn ensure_possible(range: &RangeReader<'_>, counts: &DifferenceCounts) -> Result<()> {
    if !is_required(range.ctx, counts) {
        return Ok(());
    }
    let probed = range.ctx.shared.saved_rows.probe();
    probed.map_err(|error| RowSaver::new(range.ctx).error(&range.table, &error))
}

/// Durably saves the `rows` at the locations of each action, and returns the file.
pub(super) async fn save(
    range: &RangeReader<'_>,
    rows: &mut RowFile,
    actions: &[(&'static str, &HashSpool)],
    kind: SavedRowKind,
) -> Result<PathBuf> {
    let (ctx, saver) = (range.ctx, RowSaver::new(range.ctx));
    let table = with_columns(&range.table, &range.target_only_columns);
    let failed = |error: io::Error| saver.error(&table, &error);
    let mut file = ctx
        .shared
        .saved_rows
        .create_file(kind)
        .await
        .map_err(failed)?;
    for (action, locations) in actions {
        let mut locations = locations.cursor();
        while let Some(batch) = next_batch(&mut locations).await? {
            saver.append(&mut file, &table, action, &rows.read(&batch)?)?;
            tokio::task::yield_now().await;
        }
    }
    let path = file.commit(&ctx.job.uid).await.map_err(failed)?;
    let name = table.target.full_name();
    tracing::info!(table = name, file = %path.display(), "saved rows that are deleted or overwritten");
    Ok(path)
}

/// Saves the rows that a final sync deletes from the original source. They may be the last copy, if a
/// crash has emptied the active side's table. An error must not prevent the failback.
pub(super) async fn save_at_failback(
    range: &RangeReader<'_>,
    rows: &mut RowFile,
    deleted: &HashSpool,
) {
    let job = &range.ctx.job;
    let is_failback = job.spec.fed_side().is_source()
        && job.sync.iter().any(|sync| sync.mode == SyncMode::NoReplay);
    if !is_failback {
        return;
    }
    let table = range.table.target.full_name();
    match save(range, rows, &[("deleted", deleted)], SavedRowKind::Planned).await {
        Ok(path) => {
            tracing::warn!(table, file = %path.display(), "saved the rows that the failback deletes")
        }
        Err(error) => {
            tracing::warn!(table, %error, "the failback continues without saving the rows that it deletes")
        }
    }
}

/// Returns a plan for reading target rows that end with the `target_only` columns.
pub(crate) fn with_columns(table: &TablePlan, target_only: &[Column]) -> TablePlan {
    let (mut wide, mut rows) = (table.clone(), table.rows().clone());
    rows.columns.extend_from_slice(target_only);
    wide.target.columns.extend_from_slice(target_only);
    wide.shaped = Some(rows);
    wide
}

/// Saves rows for one job. Its methods take the plans of [`with_columns`].
pub(crate) struct RowSaver {
    shared: Arc<WorkerServices>,
    job: Arc<LoadedJob>,
}

impl RowSaver {
    pub(crate) fn new(ctx: &TaskContext) -> RowSaver {
        RowSaver {
            shared: Arc::clone(&ctx.shared),
            job: Arc::clone(&ctx.job),
        }
    }

    /// Durably saves rows that the replay deletes until a later change restores them.
    pub(crate) async fn save_displaced(&self, table: &TablePlan, rows: &RowBatch) -> Result<()> {
        let failed = |error: io::Error| self.error(table, &error);
        let creating = self.shared.saved_rows.create_file(SavedRowKind::Planned);
        let mut file = creating.await.map_err(failed)?;
        self.append(&mut file, table, "displaced", rows)?;
        let path = file.commit(&self.job.uid).await.map_err(failed)?;
        let name = table.target.full_name();
        tracing::warn!(table = name, file = %path.display(), "saved rows that the replay deletes temporarily");
        Ok(())
    }

    fn append(
        &self,
        file: &mut SavedRowFile<'_>,
        table: &TablePlan,
        action: &str,
        rows: &RowBatch,
    ) -> Result<()> {
        let name = table.target.full_name();
        let encoding = cell_encoding(self.job.spec.source.engine(), table.form);
        let is_stored_form = table.form == CellForm::Native && encoding == CellEncoding::Plain;
        let columns = Vec::from_iter(table.written().zip(table.rows().copied_columns()));
        for cells in split_rows(rows) {
            let mut row = Map::new();
            for ((column, format), cell) in columns.iter().zip(cells.iter()) {
                let value = cell.map(|cell| {
                    let decoded = is_stored_form
                        .then(|| decode_stored(column, cell))
                        .flatten();
                    decoded.unwrap_or_else(|| to_json(&format.canonical, encoding, cell))
                });
                row.insert(column.name.clone(), value.unwrap_or_default());
            }
            let line = json!({"table": name, "action": action, "row": row}).to_string() + "\n";
            file.append(line.as_bytes())
                .map_err(|error| self.error(table, &error))?;
        }
        Ok(())
    }

    fn error(&self, table: &TablePlan, error: &io::Error) -> Error {
        let what = format!(
            "the rewrite of {} has stopped, because its rows cannot be saved on {} in {}: {error}",
            table.target.full_name(),
            host_name(),
            self.shared.saved_rows.directory().display()
        );
        let mut failure = Failure::new(Code::StateDirFull, what).fix_and_resume(format!(
            "move the saved files elsewhere, raise {LIMIT_VARIABLE} or set {DIRECTORY_VARIABLE}"
        ));
        let job = &self.job;
        // Another resync needs all of its overrides again.
        let flags = if job.spec.overrides.allow_mass_delete {
            "--allow-mass-delete --no-save-rows"
        } else {
            "--no-save-rows"
        };
        failure.add_remedies(job.spec.override_advice("to discard the rows", flags));
        Error::refused(failure)
    }
}

/// Adds the note to the outcome of a rewrite if the job has saved rows, also in an earlier attempt.
pub(crate) fn with_note(ctx: &TaskContext, outcome: Result<()>) -> Result<Option<String>> {
    let note = ctx
        .shared
        .saved_rows
        .has_files_of(&ctx.job.uid)
        .then(|| note(ctx));
    match (outcome, note) {
        (Err(mut error), Some(note)) => {
            error.failure.what.push_str(&format!(
                "; other rows may have been rewritten already: {note}"
            ));
            Err(error)
        }
        (outcome, note) => outcome.map(|()| note),
    }
}

/// Returns the note that says where this worker saves the job's rows.
fn note(ctx: &TaskContext) -> String {
    let warning = if saved_row_store::is_ephemeral() {
        "; WARNING: copy these files now, because they are lost when that worker is removed"
    } else {
        ""
    };
    format!(
        "deleted and overwritten rows are saved on {} in {} (to restore them, see docs/guides/saved-rows.md){warning}",
        host_name(),
        ctx.shared.saved_rows.pattern(&ctx.job.uid).display()
    )
}

/// Decodes what is read as it is stored: an enum or a set as a number, and text in the column's
/// character set. Returns `None` for any other value.
fn decode_stored(column: &Column, cell: &[u8]) -> Option<Value> {
    let number = || std::str::from_utf8(cell).ok()?.parse::<u64>().ok();
    Some(match (&column.canonical, column.charset.as_deref()) {
        (CanonicalType::Enum { values }, _) => match number()?.checked_sub(1) {
            Some(index) => values.get(index as usize)?.as_str().into(),
            None => "".into(),
        },
        (CanonicalType::Set { values }, _) => {
            let bits = number()?;
            let members = (0..u64::BITS)
                .zip(values)
                .filter(|(bit, _)| (bits >> *bit) & 1 == 1);
            Vec::from_iter(members.map(|(_, label)| label.as_str()))
                .join(",")
                .into()
        }
        (_, None | Some("ascii" | "utf8" | "utf8mb3" | "utf8mb4")) => return None,
        (_, Some("latin1")) => encoding_rs::WINDOWS_1252
            .decode_without_bom_handling(cell)
            .0
            .into_owned()
            .into(),
        _ => bytes_to_json(cell),
    })
}

/// Converts a value to a string, or to `{"base64": …}` if it is not text.
fn to_json(format: &CanonicalType, encoding: CellEncoding, cell: &[u8]) -> Value {
    let has_class = encoding == CellEncoding::Classed || *format == CanonicalType::Any;
    match cell {
        [b'r', bits @ ..] if has_class => match <[u8; 8]>::try_from(bits) {
            Ok(bits) => format!("{:?}", f64::from_be_bytes(bits)).into(),
            Err(_) => text_to_json(bits),
        },
        [b'b', bytes @ ..] if has_class => bytes_to_json(bytes),
        [_, text @ ..] if has_class => text_to_json(text),
        _ if encoding == CellEncoding::Plain && matches!(format, CanonicalType::Bytes { .. }) => {
            bytes_to_json(cell)
        }
        _ => text_to_json(&encoding.plain(cell)),
    }
}

fn text_to_json(text: &[u8]) -> Value {
    std::str::from_utf8(text).map_or_else(|_| bytes_to_json(text), Value::from)
}

fn bytes_to_json(bytes: &[u8]) -> Value {
    json!({"base64": BASE64_STANDARD.encode(bytes)})
}

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname")
        .or_else(|_| std::fs::read_to_string("/etc/hostname"));
    name.map_or_else(
        |_| "the worker's host".to_owned(),
        |name| name.trim().to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_values_are_saved_as_the_application_sees_them() {
        let labels = || ["0", "1", "2"].map(str::to_owned).to_vec();
        for (canonical, cell, expected) in [
            (CanonicalType::Enum { values: labels() }, &b"2"[..], "1"),
            (CanonicalType::Set { values: labels() }, &b"5"[..], "0,2"),
            (
                CanonicalType::Text { max_chars: None },
                &b"\xfc\x80"[..],
                "ü€",
            ),
        ] {
            let mut column = Column::new("c", "", canonical);
            column.charset = Some("latin1".to_owned());
            assert_eq!(decode_stored(&column, cell), Some(json!(expected)));
        }
    }
}
