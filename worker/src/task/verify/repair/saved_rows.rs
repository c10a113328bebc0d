//! Saves the target rows that a resync or repair is about to delete or overwrite, as JSON Lines.
//! They may be the last copy of acknowledged commits, so they include the columns that only the
//! target has.

use std::collections::BTreeMap;
use std::io;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use common::base::error_code::{Code, Failure};
use common::plan::naming;
use common::schema::{CanonicalType, Column, TableSchema};
use common::verify::checksum::CellEncoding;
use connector_base::shared::recovery::change_pipeline::statement::split_rows;
use connector_base::{Error, Result};
use serde_json::{Map, Value, json};

use super::staged_rows::{RowFile, next_batch};
use crate::runtime::loaded_job::TargetOnlyColumns;
use crate::runtime::saved_row_store::{DIRECTORY_VARIABLE, LIMIT_VARIABLE};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::verify::hash_spool::HashSpool;
use crate::task::verify::range_hashing::RangeReader;

/// Returns the stored columns of the range's target table that the job does not write.
pub async fn target_only_columns(range: &RangeReader<'_>) -> Result<Vec<Column>> {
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
    let existing = target.writable()?.definitions().await?;
    let default = naming::default_schema(&ctx.job.spec.target);
    let name = |table: &TableSchema| {
        (
            table.schema.as_ref().or(default.as_ref()).cloned(),
            table.name.clone(),
        )
    };
    let existing = BTreeMap::from_iter(existing.iter().map(|table| (name(table), table)));
    let tables = plan.tables.iter().filter_map(|table| {
        let is_unwritten = |column: &&Column| {
            !table
                .written()
                .any(|it| it.name.eq_ignore_ascii_case(&column.name))
        };
        let columns = existing.get(&name(&table.target))?.copied_columns();
        Some((
            table.target.full_name(),
            columns.filter(is_unwritten).cloned().collect(),
        ))
    });
    Ok(tables.collect())
}

/// Durably saves the `rows` at the locations of each action. Returns a note that says where.
pub async fn save(
    range: &RangeReader<'_>,
    rows: &mut RowFile,
    actions: [(&'static str, &HashSpool); 2],
) -> Result<String> {
    let (ctx, table) = (range.ctx, &range.table);
    let (name, encoding) = (table.target.full_name(), range.hasher().words());
    let further = &range.target_only_columns;
    let formats = table.rows().copied_columns().chain(further);
    let columns: Vec<(&Column, &Column)> = table.written().chain(further).zip(formats).collect();
    let mut file = ctx
        .shared
        .saved_rows
        .create_file()
        .await
        .map_err(|error| save_error(range, &error))?;
    for (action, locations) in actions {
        let mut locations = locations.cursor();
        while let Some(batch) = next_batch(&mut locations).await? {
            let batch = rows.read(&batch)?;
            for cells in split_rows(&batch) {
                let mut row = Map::new();
                for ((column, format), cell) in columns.iter().zip(cells.iter()) {
                    let value = cell.map(|cell| to_json(&format.canonical, encoding, cell));
                    row.insert(column.name.clone(), value.unwrap_or_default());
                }
                let line = json!({"table": name, "action": action, "row": row}).to_string() + "\n";
                file.append(line.as_bytes())
                    .map_err(|error| save_error(range, &error))?;
            }
            tokio::task::yield_now().await;
        }
    }
    let pattern = file
        .commit(&ctx.job.uid)
        .await
        .map_err(|error| save_error(range, &error))?;
    tracing::info!(table = name, files = %pattern.display(), "saved the rows that will be deleted or overwritten");
    Ok(format!(
        "deleted and overwritten rows are saved on {} in {} (to restore them, see docs/guides/saved-rows.md)",
        host_name(),
        pattern.display()
    ))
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

fn save_error(range: &RangeReader<'_>, error: &io::Error) -> Error {
    let what = format!(
        "rows of {} were left unchanged, because they cannot be saved on {} in {}: {error}",
        range.table.target.full_name(),
        host_name(),
        range.ctx.shared.saved_rows.directory().display()
    );
    let mut failure = Failure::new(Code::StateDirFull, what).fix(format!(
        "move the saved files elsewhere, raise {LIMIT_VARIABLE} or set {DIRECTORY_VARIABLE}, and resume the job"
    ));
    failure.fixes.extend(
        range
            .ctx
            .job
            .spec
            .override_advice("to discard the rows", "--no-save-rows"),
    );
    Error::refused(failure)
}
