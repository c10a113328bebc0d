//! Preflight check for source rows that violate the source's own foreign keys or CHECK constraints,
//! typically because they were written with constraint checking disabled.

use common::check::Check;
use common::schema::{ForeignKey, TableSchema};

use super::counting::{self, Counter, Question, Words};

const WORDS: Words = Words {
    name: "broken-rows",
    verb: "violate",
    none: "found no row that violates a foreign key or CHECK constraint",
    means: "rows that violate a foreign key are copied, and the target enforces that key only \
         for new rows; rows that violate a migrated CHECK constraint are rejected, and the \
         job fails: fix the rows first, or exclude the table with -x",
};

/// Runs the check `broken-rows`, which counts violations of the CHECK constraints of `tables` and
/// of the foreign keys among them.
pub async fn check(counter: &mut dyn Counter, tables: &[TableSchema]) -> Check {
    let questions = questions(counter, tables);
    counting::check(counter, questions, WORDS).await
}

fn questions(counter: &dyn Counter, tables: &[TableSchema]) -> Vec<Question> {
    let mut questions = Vec::new();
    for table in tables {
        let (from, name) = (counter.table(table), table.full_name());
        for check in &table.checks {
            questions.push(Question {
                rows: format!("FROM {from} WHERE NOT ({})", check.expression),
                what: format!("the constraint CHECK ({}) of table {name}", check.expression),
                size: table.bytes_estimate,
            });
        }
        for key in &table.foreign_keys {
            let is_parent = |other: &&TableSchema| {
                other.name == key.references_table && other.schema == key.references_schema
            };
            // Foreign keys to tables outside the job are not migrated.
            if let Some(parent) = tables.iter().find(is_parent) {
                questions.push(Question {
                    rows: format!("FROM {from} c WHERE {}", orphan(counter, key, parent)),
                    what: format!("foreign key {} of table {name}", key.name),
                    size: table.bytes_estimate,
                });
            }
        }
    }
    questions
}

/// Returns the SQL condition that is true if the child row, aliased `c`, has no matching row in
/// `parent`.
fn orphan(counter: &dyn Counter, key: &ForeignKey, parent: &TableSchema) -> String {
    let (mut filled, mut equal) = (Vec::new(), Vec::new());
    for (own, other) in key.columns.iter().zip(&key.references_columns) {
        let (own, other) = (counter.column(own), counter.column(other));
        filled.push(format!("c.{own} IS NOT NULL"));
        equal.push(format!("p.{other} = c.{own}"));
    }
    format!(
        "{} AND NOT EXISTS (SELECT 1 FROM {} p WHERE {})",
        filled.join(" AND "),
        counter.table(parent),
        equal.join(" AND ")
    )
}
