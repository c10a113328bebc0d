//! Lets rows into a MariaDB table although they violate one of the source's own CHECK constraints.
//! A source holds such rows after `ADD COLUMN … JSON NOT NULL`, which fills in empty strings, and
//! after writes with `check_constraint_checks = 0`.
//!
//! Invariant: checks stay on for values that the job changes, and for a table with a constraint that the
//! source lacks. The server can disable only all constraints of a statement.

use common::plan::TablePlan;
use common::schema::{CheckConstraint, Engine};
use common::sql::condition::extract_checks;

use crate::connection::quote::{database_of, text_literal};

/// The assignment that restores the session's normal setting.
pub(crate) const CHECKS_ON: &str = "check_constraint_checks = 1";

/// Returns whether the table's rows may violate its constraints.
pub(crate) fn admits_violations(plan: &TablePlan) -> bool {
    plan.target.admits_violations || !preserved_checks(plan).is_empty()
}

/// Returns the source's CHECK constraints, including those of JSON columns, if the table keeps its
/// definition.
fn preserved_checks(plan: &TablePlan) -> Vec<CheckConstraint> {
    match &plan.source.native_ddl {
        Some(ddl) if plan.keeps_definition() && ddl.contains("CHECK") => {
            extract_checks(ddl, Engine::Mysql)
        }
        _ => Vec::new(),
    }
}

/// Returns the assignment that disables checks unless the target table has a constraint of its own.
/// The server decides that for each write, because a user may add a constraint during CDC.
pub(super) fn checks_setting(database: &str, plan: &TablePlan) -> Option<String> {
    let literal = |check: &CheckConstraint| format!("X'{}'", hex::encode(&check.expression));
    let expressions = Vec::from_iter(preserved_checks(plan).iter().map(literal));
    let own_constraint = match expressions.is_empty() {
        false => format!(
            "AND CAST(check_clause AS BINARY) NOT IN ({})",
            expressions.join(", ")
        ),
        // The server reformats a translated constraint, so only their number is known.
        true => format!("HAVING COUNT(*) > {}", plan.target.checks.len()),
    };
    admits_violations(plan).then(|| {
        format!(
            "check_constraint_checks = EXISTS (SELECT 1 FROM information_schema.check_constraints \
             WHERE constraint_schema = {} AND table_name = {} {own_constraint})",
            text_literal(database_of(database, &plan.target)),
            text_literal(&plan.target.name),
        )
    })
}
