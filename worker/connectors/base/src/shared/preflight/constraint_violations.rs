//! Preflight check for source rows that violate the source's own foreign keys or CHECK constraints,
//! typically because they were written with constraint checking disabled.

use common::plan::preflight_result::Check;
use common::schema::table_index::TableIndex;
use common::schema::{ForeignKey, TableSchema};

use super::invalid_row_counts::{self, RowCheckMessages, RowCheckQuery, RowCounter};

const MESSAGES: RowCheckMessages = RowCheckMessages {
    name: "broken-rows",
    verb: "violate",
    singular_verb: "violates",
    none_found: "found no row that violates a foreign key or CHECK constraint",
    consequence: "rows that violate a foreign key are copied, and the target enforces that key only \
         for new rows; so are rows that violate a CHECK constraint, unless the target is MySQL, has \
         constraints of its own, or gets other values because of a rule or cast; then the job \
         fails: fix the rows first, or exclude the table with -x",
};

/// Runs the check `broken-rows`, which counts violations of the CHECK constraints of `tables` and
/// of the foreign keys among them.
pub async fn check(counter: &mut dyn RowCounter, tables: &[TableSchema]) -> Check {
    let questions = violation_queries(counter, tables);
    invalid_row_counts::check(counter, questions, MESSAGES).await
}

fn violation_queries(counter: &dyn RowCounter, tables: &[TableSchema]) -> Vec<RowCheckQuery> {
    let by_name = TableIndex::new(tables);
    let mut questions = Vec::new();
    for table in tables {
        let (from, name) = (counter.table_sql(table), table.full_name());
        for check in &table.checks {
            questions.push(RowCheckQuery {
                clauses: format!("FROM {from} WHERE NOT ({})", check.expression),
                subject: format!(
                    "the constraint CHECK ({}) of table {name}",
                    check.expression
                ),
                table_bytes: table.bytes_estimate,
            });
        }
        for key in &table.foreign_keys {
            // Foreign keys to tables outside the job are not migrated.
            if let Some(parent) = by_name.get(&key.references_schema, &key.references_table) {
                questions.push(RowCheckQuery {
                    clauses: format!(
                        "FROM {from} c WHERE {}",
                        orphan_condition(counter, key, parent)
                    ),
                    subject: format!("foreign key {} of table {name}", key.name),
                    table_bytes: table.bytes_estimate,
                });
            }
        }
    }
    questions
}

/// Returns the SQL condition that is true if the child row, aliased `c`, has no matching row in
/// `parent`.
fn orphan_condition(counter: &dyn RowCounter, key: &ForeignKey, parent: &TableSchema) -> String {
    let (mut filled, mut equal) = (Vec::new(), Vec::new());
    for (own, other) in key.columns.iter().zip(&key.references_columns) {
        let (own, other) = (counter.column_sql(own), counter.column_sql(other));
        filled.push(format!("c.{own} IS NOT NULL"));
        equal.push(format!("p.{other} = c.{own}"));
    }
    format!(
        "{} AND NOT EXISTS (SELECT 1 FROM {} p WHERE {})",
        filled.join(" AND "),
        counter.table_sql(parent),
        equal.join(" AND ")
    )
}
