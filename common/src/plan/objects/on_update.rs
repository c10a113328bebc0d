//! Turns the `ON UPDATE CURRENT_TIMESTAMP` columns of a table into one trigger.

use std::collections::BTreeMap;

use super::{PortStep, Porting};
use crate::engine::object_syntax::OnUpdateColumn;
use crate::plan::{Plan, TablePlan};
use crate::schema::ported_object::{ObjectStatus, PortedObject, TargetObject};
use crate::schema::{CanonicalType, Column, ColumnDefault, ObjectStage, SchemaObject, TableSchema};

/// The kind of the object that stands for the clauses of one table.
pub(super) const KIND: &str = "on update clause of";
pub(super) const EXISTING_TABLE: &str = "Sterna adds triggers only to tables that it creates";

fn updating_columns(plan: &Plan, table: &TableSchema) -> Vec<Column> {
    let (from, to) = (plan.source.engine, plan.target.engine);
    if !from.facts().updates_timestamps || to.facts().updates_timestamps {
        return Vec::new();
    }
    let mut expanded = table.clone();
    from.dialect().spell_out(&mut expanded);
    expanded.columns.retain(|column| {
        column.updates_itself
            || matches!(
                column.default,
                Some(ColumnDefault::CurrentTimestamp {
                    on_update: true,
                    ..
                })
            )
    });
    expanded.columns
}

/// Returns the clauses of a source table as an object, which is optional if the target table
/// `existed` before the job.
pub(super) fn source_object(
    plan: &Plan,
    table: &TableSchema,
    existed: bool,
) -> Option<SchemaObject> {
    let clause = |column: Column| {
        let name = plan.source.engine.facts().lexis.quoted(&column.name);
        format!("{name} {} ON UPDATE CURRENT_TIMESTAMP", column.native_type)
    };
    let statements = Vec::from_iter(updating_columns(plan, table).into_iter().map(clause));
    (!statements.is_empty()).then(|| SchemaObject {
        kind: KIND.to_owned(),
        name: table.full_name(),
        stage: ObjectStage::AfterData,
        statements,
        undo: Vec::new(),
        optional: existed,
        needs: Vec::new(),
    })
}

pub(super) fn add_triggers<'a>(
    plan: &Plan,
    clauses: &[&'a PortedObject],
    porting: &mut Porting<'a>,
) {
    let tables = BTreeMap::from_iter(
        plan.tables
            .iter()
            .map(|table| (table.source.full_name(), table)),
    );
    for object in clauses {
        let table = tables
            .get(&object.source.name)
            .ok_or_else(|| "its table is not copied".to_owned());
        match table.and_then(|table| trigger(plan, table)) {
            Ok(target) => porting.steps.push(PortStep {
                object,
                target,
                needs: Vec::new(),
                comparison: None,
                withheld: object.source.optional.then_some(EXISTING_TABLE),
            }),
            Err(reason) => porting
                .omitted
                .push(ObjectStatus::omitted(&object.source, &reason)),
        }
    }
}

/// Returns the trigger of a table, or the reason why it has none.
pub(super) fn trigger(plan: &Plan, table: &TablePlan) -> Result<TargetObject, String> {
    let mut columns = Vec::new();
    for source in updating_columns(plan, &table.source) {
        let Some(target) = table.target_column(&source.name) else {
            continue;
        };
        let (CanonicalType::DateTime { fraction } | CanonicalType::Timestamp { fraction }) =
            target.canonical
        else {
            return Err(format!(
                "column {} is not a timestamp on the target",
                target.name
            ));
        };
        if plan.target.engine.facts().takes_any_value
            && let Some(zone) = table.time_zone_name(&target.name)
        {
            return Err(format!(
                "the target does not know the current time in {zone}"
            ));
        }
        columns.push(OnUpdateColumn {
            name: &target.name,
            fraction,
        });
    }
    if columns.is_empty() {
        return Err("its column is not copied".to_owned());
    }
    let syntax = plan.target.engine.dialect().object_syntax();
    let trigger = syntax.on_update_trigger(&table.target, &columns);
    trigger.ok_or_else(|| "a trigger on the target could not identify the updated row".to_owned())
}
