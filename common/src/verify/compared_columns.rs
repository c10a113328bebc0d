//! Adapts the source columns that another engine can store in several ways to the way the target does.

use std::collections::BTreeMap;

use super::column_checks::accepts_generated_values;
use crate::plan::data_loss::Loss;
use crate::plan::{TablePlan, naming};
use crate::schema::{CanonicalType, Catalog, Column, Engine, ExistingObjects, StoredForm};
use crate::spec::job::{JobPurpose, JobSpec};

pub(super) fn match_target_columns(
    catalog: &mut Catalog,
    existing: &mut ExistingObjects,
    spec: &JobSpec,
) {
    let (from, to) = (catalog.source.engine, catalog.target.engine);
    if from == to {
        return;
    }
    let sources = Vec::from_iter(catalog.tables.iter().map(|table| &table.schema));
    let spec = &naming::add_rule_renames(spec, &sources);
    let targets = existing
        .tables
        .iter_mut()
        .map(|table| ((table.schema.clone(), table.name.to_lowercase()), table));
    let mut targets = BTreeMap::from_iter(targets);
    for table in catalog.tables.iter_mut().map(|table| &mut table.schema) {
        let (name, rule) = (
            naming::target_table_ref(spec, table, from, to),
            spec.rule_of(table),
        );
        let Some(found) = targets.get_mut(&(name.schema, name.name.to_lowercase())) else {
            continue;
        };
        let table_name = table.full_name();
        for column in table
            .columns
            .iter_mut()
            .filter(|column| column.generated.is_some() || column.stored_as.is_some())
        {
            let name = rule
                .and_then(|rule| rule.of(&column.name))
                .map_or(&*column.name, |rule| rule.name());
            if let Some(own) = found
                .columns
                .iter_mut()
                .find(|column| column.name.eq_ignore_ascii_case(name))
            {
                let is_text = matches!(own.canonical, CanonicalType::Text { .. })
                    && to.dialect().is_called_text(own);
                // Earlier versions copied ISO 8601 timestamps as text.
                column.stored_as.take_if(|_| is_text);
                let full_name = format!("{table_name}.{}", column.name);
                if own.generated.is_none() || !accepts_generated_values(spec, &full_name) {
                    compare_generated_values(column, own, spec);
                }
            }
        }
    }
}

/// Makes a generated column ordinary on both sides, so that its values are compared. A repair cannot
/// write those that the target computes.
fn compare_generated_values(source: &mut Column, target: &mut Column, spec: &JobSpec) {
    if source.generated.is_some()
        && (target.generated.is_none() || matches!(spec.purpose, JobPurpose::Verify(_)))
    {
        (source.generated, source.default, target.generated) = (None, None, None);
    }
}

/// Compares every digit of the numbers that a dynamically typed target could round, unless the user
/// accepts that rounding. A text column has all digits, and so have the BLOBs that Sterna 0.2 wrote.
/// `existing` has the target's column for each copied column.
pub(super) fn compare_all_digits(
    table: &mut TablePlan,
    existing: &mut [Option<Column>],
    engine: Engine,
    spec: &JobSpec,
) {
    let (name, mut exact) = (table.source.full_name(), Vec::new());
    let planned = table
        .rows()
        .copied_columns()
        .zip(table.target.copied_columns());
    for (no, ((row, target), own)) in planned.zip(existing).enumerate() {
        let is_number =
            engine.facts().takes_any_value && target.stored_as == Some(StoredForm::Number);
        let Some(own) = own.as_mut().filter(|_| is_number) else {
            continue;
        };
        let is_text = engine.dialect().is_called_text(own);
        own.stored_as = target.stored_as.filter(|_| !is_text);
        let column = table.source_name(&row.name);
        let mut stated = spec
            .accept
            .iter()
            .filter(|acceptance| !acceptance.is_implied());
        let is_rounded = !matches!(row.canonical, CanonicalType::Int { .. })
            && stated.any(|acceptance| acceptance.covers(Loss::NumberRange, &name, column));
        if !is_rounded && row.canonical == target.canonical {
            exact.push(no);
        }
    }
    for (no, verdict) in table.columns.iter_mut().enumerate() {
        if exact.contains(&no) && !verdict.is_converted() {
            verdict
                .losses
                .retain(|possible| possible.loss != Loss::NumberRange);
        }
    }
}
