//! Compares a change with the table that the target really has, which the user may have altered.

use common::plan::{Plan, TablePlan};
use common::schema::difference::{Backfill, TableChange, TableDifference, widens};
use common::schema::{CanonicalType, Column, Engine, TableSchema};
use common::sql::condition::references_column;
use connector_base::{ReadRequest, Result};

use super::decision::TargetState;
use super::planning::{PlannedChange, old_name};
use super::row_effects::ChangedTable;
use crate::runtime::work_unit_context::TaskContext;
use crate::stored_tables::{TargetTables, unwritten_columns};
use crate::task::verify::schema_check::is_same_dialect;

/// With `is_exact`, the target must also have made the changes that it could do without.
pub(crate) fn target_state(
    plan: &Plan,
    table: &ChangedTable<'_>,
    stored: &TargetTables,
    is_exact: bool,
) -> TargetState {
    let (before, change) = (&table.before.target, &table.change);
    let fit = Fit {
        engine: plan.target.engine,
        before,
        change,
        is_exact,
        has_own_types: !is_same_dialect(plan),
    };
    let is_renamed = before.place() != change.after.target.place();
    let changes_columns = change.target.has(|change| change.column().is_some());
    let old = stored.find(table.before);
    // Beside the old table, one with the new name is not the job's.
    let new = stored
        .find(&change.after)
        .filter(|new| old.is_none_or(|old| old.place() == new.place()));
    match (old, new) {
        (_, Some(new)) if fit.has_own_types && rejects_new_labels(fit.engine, table, new) => {
            TargetState::Different
        }
        (_, Some(new)) if fit.holds(new) && (is_renamed || !fit.holds(before)) => {
            TargetState::Migrated
        }
        (_, Some(new)) if fit.holds(new) && changes_columns && fit.is_as_before(new) => {
            TargetState::SufficientAsBefore
        }
        (_, Some(new)) if fit.holds(new) => TargetState::Sufficient,
        (Some(old), _) if fit.is_as_before(old) => TargetState::AsBefore,
        _ => TargetState::Different,
    }
}

/// Returns whether a CHECK constraint that stands for a source enum or set lists only its old values.
fn rejects_new_labels(engine: Engine, table: &ChangedTable<'_>, actual: &TableSchema) -> bool {
    let after = &table.change.after;
    after.source.columns.iter().any(|column| {
        let old = old_name(&table.traced.origins, &column.name)
            .and_then(|name| table.before.source.column(name));
        let (
            Some(CanonicalType::Enum { values: old } | CanonicalType::Set { values: old }),
            CanonicalType::Enum { values: new } | CanonicalType::Set { values: new },
            Some(target),
        ) = (
            old.map(|column| &column.canonical),
            &column.canonical,
            after.target_column(&column.name),
        )
        else {
            return false;
        };
        actual.checks.iter().any(|check| {
            let is_listed = |label: &String| {
                let mut strings = engine.syntax().strings(&check.expression);
                // The constraint of a set encloses each member in commas.
                strings.any(|literal| {
                    literal.value() == *label || literal.value() == format!(",{label},")
                })
            };
            references_column(&check.expression, engine, &target.name)
                && old.iter().all(is_listed)
                && !new.iter().all(is_listed)
        })
    })
}

struct Fit<'f> {
    engine: Engine,
    before: &'f TableSchema,
    change: &'f PlannedChange,
    is_exact: bool,
    /// Whether the user chooses types that the source does not dictate. Values are then checked.
    has_own_types: bool,
}

impl Fit<'_> {
    /// Returns whether `actual` can store the new rows.
    fn holds(&self, actual: &TableSchema) -> bool {
        let (after, engine) = (&self.change.after.target, self.engine);
        let has_type = |name: &str| {
            find_column(actual, name)
                .zip(after.column(name))
                .is_some_and(|(found, wanted)| {
                    let is_retyped = self
                        .old_column(name)
                        .is_none_or(|old| old.canonical != found.canonical);
                    let is_same = wanted.canonical == found.canonical;
                    widens(engine, wanted, found) || (self.has_own_types && (is_retyped || is_same))
                })
        };
        let is_nullable =
            |name: &str| find_column(actual, name).is_some_and(|column| column.nullable);
        let is_spare = |name: &str| {
            find_column(after, name).is_some()
                || find_column(actual, name)
                    .is_none_or(|column| !self.is_exact && is_optional(column))
        };
        self.change
            .target
            .changes
            .iter()
            .all(|change| match change {
                TableChange::AddColumn { name, .. }
                | TableChange::WidenType(name)
                | TableChange::ChangeType(name) => has_type(name),
                TableChange::DropColumn(name) => is_spare(name),
                TableChange::RenameColumn { from, to } => {
                    is_spare(from) && find_column(actual, to).is_some()
                }
                TableChange::DropNotNull(name) => is_nullable(name),
                TableChange::SetNotNull(name) => !self.is_exact || !is_nullable(name),
                TableChange::Generation(name) => {
                    let [found, wanted] = [actual, after]
                        .map(|table| find_column(table, name).map(|column| &column.generated));
                    found == wanted || self.has_own_types
                }
                TableChange::PrimaryKey => {
                    actual
                        .primary_key
                        .join(",")
                        .eq_ignore_ascii_case(&after.primary_key.join(","))
                        || self.change.after.has_partitioned_target()
                }
                _ if self.is_exact => true,
                TableChange::DropIndex(name) => {
                    let [found, wanted] = [actual, after].map(|table| {
                        table
                            .indexes
                            .iter()
                            .find(|index| index.unique && index.name == *name)
                            .map(|index| &index.columns)
                    });
                    found.is_none() || found == wanted
                }
                TableChange::DropCheck(check) => !actual.checks.contains(check),
                // A table that the user has partitioned differently does not follow the source.
                TableChange::Partitioning => TableDifference::by_name(engine, self.before, actual)
                    .changes
                    .contains(change),
                _ => true,
            })
    }

    /// Returns whether the columns that the change redefines have their planned definitions.
    fn is_as_before(&self, actual: &TableSchema) -> bool {
        let own = TableDifference::by_name(self.engine, self.before, actual).changes;
        let is_own = |name: &str| own.iter().any(|change| change.column() == Some(name));
        self.change
            .target
            .changes
            .iter()
            .all(|change| match change.column() {
                Some(name) => {
                    !is_own(name) && self.old_column(name).is_none_or(|old| !is_own(&old.name))
                }
                None => !own.contains(change),
            })
    }

    fn old_column(&self, name: &str) -> Option<&Column> {
        let renamed = self
            .change
            .target
            .changes
            .iter()
            .find_map(|change| match change {
                TableChange::RenameColumn { from, to } if to == name => Some(from.as_str()),
                _ => None,
            });
        self.before.column(renamed.unwrap_or(name))
    }
}

fn find_column<'t>(table: &'t TableSchema, name: &str) -> Option<&'t Column> {
    table.column(name).or_else(|| {
        table
            .columns
            .iter()
            .find(|column| column.name.eq_ignore_ascii_case(name))
    })
}

/// Returns whether an insert may omit the column.
fn is_optional(column: &Column) -> bool {
    column.nullable
        || column.default.is_some()
        || column.auto_increment
        || column.generated.is_some()
}

/// Describes a change to the target that keeps it from storing the table's planned rows.
pub(crate) fn find_early_change(table: &TablePlan, stored: &TargetTables) -> Option<String> {
    let Some(actual) = stored.find(table) else {
        return Some("the table was dropped or renamed".to_owned());
    };
    if let Some(missing) = table
        .written()
        .find(|column| find_column(actual, &column.name).is_none())
    {
        return Some(format!("column {} was dropped or renamed", missing.name));
    }
    for planned in table.written() {
        let found = find_column(actual, &planned.name).map(|column| &column.canonical);
        if let (CanonicalType::Enum { values }, Some(CanonicalType::Enum { values: known })) =
            (&planned.canonical, found)
            && let Some(label) = values.iter().find(|label| !known.contains(label))
        {
            return Some(format!(
                "value '{label}' of column {} was dropped or renamed",
                planned.name
            ));
        }
    }
    let required = unwritten_columns(table, actual)
        .into_iter()
        .find(|column| !is_optional(column))?;
    Some(format!(
        "column {} was added without a default",
        required.name
    ))
}

/// Returns whether the new columns that `actual` already has hold the values of the source's old rows.
/// With `is_altered`, the job frees a name before it uses that name again.
pub(crate) async fn has_backfills(
    ctx: &TaskContext,
    table: &ChangedTable<'_>,
    actual: &TableSchema,
    is_altered: bool,
) -> Result<bool> {
    let after = &table.change.after;
    let exists = |name: &str| find_column(actual, name).is_some();
    let is_users = |name: &str| {
        exists(name) && !(is_altered && find_column(&table.before.target, name).is_some())
    };
    let (mut request, mut expected) = (ReadRequest::target(after), Vec::new());
    request.table.name.clone_from(&actual.name);
    request.table.schema.clone_from(&actual.schema);
    (request.table.columns, request.canonical.columns) = (Vec::new(), Vec::new());
    for change in &table.change.target.changes {
        match change {
            TableChange::RenameColumn { from, to } if is_users(to) && exists(from) => {
                return Ok(false);
            }
            TableChange::AddColumn { name, backfill } if is_users(name) => {
                let mut pairs = after.rows().copied_columns().zip(after.written());
                let Some((row, column)) =
                    pairs.find(|(_, column)| column.name.eq_ignore_ascii_case(name))
                else {
                    continue;
                };
                expected.push(match backfill {
                    Backfill::Null => None,
                    Backfill::Value(cell) => Some(cell.as_slice()),
                    _ => return Ok(false),
                });
                request.canonical.columns.push(row.clone());
                request.table.columns.push(column.clone());
            }
            _ => {}
        }
    }
    if expected.is_empty() {
        return Ok(true);
    }
    for schema in [&mut request.table, &mut request.canonical] {
        (schema.primary_key, schema.indexes) = (Vec::new(), Vec::new());
    }
    let target = ctx.target()?;
    let mut reader = target.read(request).await?;
    while let Some(batch) = reader.next().await? {
        if batch
            .cells()
            .zip(expected.iter().cycle())
            .any(|(cell, wanted)| cell != *wanted)
        {
            return Ok(false);
        }
    }
    Ok(true)
}
