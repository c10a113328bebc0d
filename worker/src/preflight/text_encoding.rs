//! The check `text-encoding`: a `latin1` column whose definition or first rows look like UTF-8 would arrive garbled,
//! so it needs a source encoding or acceptance. The value checks of the copy and of CDC test all other rows.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::plan::data_loss::Loss;
use common::plan::preflight_result::{Check, CheckScope};
use common::plan::{Plan, TablePlan};
use common::row::column_search::ColumnTest;
use common::row::conversion::encoding::looks_like_utf8_in_latin1;
use common::schema::inventory::{Consequence, ENCODING_KIND, Item, Reason};
use common::schema::{CanonicalType, ColumnDefault};
use connector_base::Connector;
use connector_base::shared::preflight::check_result_builders::format_name_list;

use super::first_rows;

pub const TEXT_ENCODING_CHECK: &str = "text-encoding";
const FIX: &str = "`sterna check --data` shows the values; if they are garbled, pass --source-encoding \
    utf-8,latin1, or correct the labels of an ENUM or SET on the source";

/// Returns `None` if nothing suspicious was found.
pub(super) async fn check(source: &dyn Connector, plan: &Plan) -> Option<Check> {
    let found = first_rows::find_columns(source, plan, &converted_columns).await;
    let found = BTreeSet::from_iter(found.into_iter().chain(garbled_definitions(plan)));
    let items = Vec::from_iter(found.into_iter().map(item));
    if items.is_empty() {
        return None;
    }
    let names = Vec::from_iter(items.iter().map(|item| item.name.clone()));
    let found = format!(
        "these latin1 columns appear to hold UTF-8: {}",
        format_name_list(&names)
    );
    let check = Check::warning(
        TEXT_ENCODING_CHECK,
        CheckScope::Source,
        Code::CheckFound,
        found,
    )
    .means("a character such as é would arrive as Ã©")
    .fix(format!("-- {FIX}"));
    Some(check.with_items(items))
}

/// Returns the items for the defaults and labels of a running job, which CDC may have changed.
pub(super) fn review(plan: &Plan) -> Vec<Item> {
    garbled_definitions(plan).into_iter().map(item).collect()
}

fn item((table, column): (String, String)) -> Item {
    let name = format!("{table}.{column}");
    let note =
        format!("the latin1 column appears to hold UTF-8, so that é would arrive as Ã©: {FIX}");
    Item::omitted(
        ENCODING_KIND,
        &name,
        Reason::NotRequested,
        Consequence::Results,
    )
    .with_parent(table)
    .with_note(note)
}

/// Returns the table and column names whose default or one of whose labels looks like UTF-8.
fn garbled_definitions(plan: &Plan) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for table in &plan.tables {
        for (column, passes) in converted_columns(table) {
            let texts = match (&column.canonical, &column.default) {
                (CanonicalType::Enum { values } | CanonicalType::Set { values }, _) => &values[..],
                (_, Some(ColumnDefault::Literal(text))) => std::slice::from_ref(text),
                _ => &[],
            };
            if !texts.iter().all(|text| passes(text.as_bytes())) {
                found.push((table.source.full_name(), column.name));
            }
        }
    }
    found
}

/// Returns the source columns that the job converts from `latin1`.
fn converted_columns(table: &TablePlan) -> Vec<ColumnTest> {
    let mut columns: Vec<ColumnTest> = Vec::new();
    for (row, verdict) in table.rows().copied_columns().zip(&table.columns) {
        let mut losses = verdict.losses.iter();
        if losses.any(|possible| possible.loss == Loss::Utf8InLatin1)
            && let Some(column) = table.source.column(table.source_name(&row.name))
            && column.generated.is_none()
        {
            columns.push((column.clone(), |cell| !looks_like_utf8_in_latin1(cell)));
        }
    }
    columns
}
