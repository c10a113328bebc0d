//! The check `text-encoding`: a `latin1` column whose first rows look like UTF-8 would arrive garbled,
//! so it needs a source encoding or acceptance. `sterna check --data` examines all rows.

use std::time::Duration;

use common::base::error_code::Code;
use common::engine::value_storage::SpecialType;
use common::plan::preflight_result::{Check, CheckScope};
use common::plan::{Plan, TablePlan};
use common::row::conversion::encoding::looks_like_utf8_in_latin1;
use common::schema::inventory::{Consequence, Item, Reason};
use common::schema::{CellForm, TableSchema};
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Connector, ReadRequest, Result};

const SAMPLE_DEADLINE: Duration = Duration::from_secs(5);
const FIX: &str = "pass --source-encoding utf-8, or utf-8,latin1 if some values really are latin1";

/// Returns `None` if nothing suspicious was found in time.
pub(super) async fn check(source: &dyn Connector, plan: &Plan) -> Option<Check> {
    let mut items: Vec<Item> = Vec::new();
    let sampling = async {
        for table in &plan.tables {
            if let Some(sampled) = converted_columns(plan, table) {
                // Other checks report a table that cannot be read.
                let found = suspicious_columns(source, &sampled).await;
                items.extend(found.unwrap_or_default());
            }
        }
    };
    let _ = tokio::time::timeout(SAMPLE_DEADLINE, Box::pin(sampling)).await;
    if items.is_empty() {
        return None;
    }
    let names = Vec::from_iter(items.iter().map(|item| item.name.clone()));
    let found = format!(
        "these latin1 columns appear to hold UTF-8: {}",
        format_name_list(&names)
    );
    let check = Check::warning("text-encoding", CheckScope::Source, Code::CheckFound, found)
        .means("a character such as é would arrive as Ã©")
        .fix(format!("-- {FIX}"));
    Some(check.with_items(items))
}

/// Returns the source table with only the columns that the job converts from `latin1`, if it has any.
fn converted_columns(plan: &Plan, table: &TablePlan) -> Option<TableSchema> {
    let [reader, writer] = [&plan.source, &plan.target].map(|end| end.engine.dialect().values());
    let latin1 = Some(SpecialType::Latin1Text);
    let pairs = table.rows().copied_columns().zip(table.written());
    let mut columns = Vec::new();
    for ((row, target), verdict) in pairs.zip(&table.columns) {
        if let Some(column) = table.source.column(table.source_name(&row.name))
            && reader.special_type(column) == latin1
            && writer.special_type(target) != latin1
            && column.generated.is_none()
            && verdict.encoding.is_none()
        {
            columns.push(column.clone());
        }
    }
    (table.form == CellForm::Canonical && !columns.is_empty()).then(|| TableSchema {
        columns,
        ..table.source.clone()
    })
}

async fn suspicious_columns(source: &dyn Connector, table: &TableSchema) -> Result<Vec<Item>> {
    let mut reader = source.read(ReadRequest::all_rows(table)).await?;
    let batch = reader.next().await?.unwrap_or_default();
    let columns = table.columns.iter().enumerate().filter(|(index, _)| {
        let cells = batch.cells().skip(*index).step_by(table.columns.len());
        cells.flatten().any(looks_like_utf8_in_latin1)
    });
    let items = columns.map(|(_, column)| {
        let name = format!("{}.{}", table.full_name(), column.name);
        Item::omitted(
            "encoding of",
            &name,
            Reason::NotRequested,
            Consequence::Results,
        )
        .with_parent(table.full_name())
        .with_note(format!("UTF-8 in a latin1 column arrives garbled: {FIX}"))
    });
    Ok(items.collect())
}
