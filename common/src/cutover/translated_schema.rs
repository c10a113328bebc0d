//! Replicates the changes of tables after a cutover between two dialects, or through a rule.

use std::collections::BTreeSet;

use super::Side;
use super::reverse_replication_plan::column_pairs;
use crate::plan::data_loss::{ColumnVerdict, Fidelity, Loss, PossibleLoss};
use crate::plan::objects::is_other_product;
use crate::plan::{Plan, TablePlan};
use crate::row::conversion::{Conversion, Converter};
use crate::schema::{Column, EndpointFacts, StoredForm, TableSchema};
use crate::spec::job::{DriftMode, JobSpec};
use crate::spec::transform_rules::{ColumnRule, TableRule};

/// Returns whether the job's reverse replication can translate schema changes. The job must own
/// whole tables, and its patterns must select the same new tables on both sides.
pub fn can_translate_schema(spec: &JobSpec, plan: &Plan) -> bool {
    let is_suitable = |side: &EndpointFacts| !side.folds_names && !side.engine.facts().is_file;
    let is_selected = |table: &TablePlan| {
        table.source.name == table.target.name || !spec.excludes(&table.target.full_name())
    };
    spec.drift == DriftMode::Apply
        && is_other_product(&plan.source, &plan.target)
        && is_suitable(&plan.source)
        && is_suitable(&plan.target)
        && spec.schema_map.is_empty()
        && !spec.shares_tables()
        && !spec.has_filters()
        && plan.tables.iter().all(is_selected)
}

/// Returns the original job's plan for a table that is replicated from `active`, and was `known`
/// to that job. It serves write blocks, sequences and the next reverse plan, but converts no rows.
pub fn as_planned_forward(table: &TablePlan, active: Side, known: Option<&TablePlan>) -> TablePlan {
    let mut forward = match active {
        Side::Source => table.clone(),
        Side::Target => invert(table, known),
    };
    let copied = BTreeSet::from_iter(
        table
            .rows()
            .columns
            .iter()
            .map(|column| table.source_name(&column.name)),
    );
    let verdicts = column_pairs(&forward).map(|(name, target)| {
        let source = forward.source.column(name).unwrap_or(target);
        // The initial copy's conversions and accepted losses still describe the old rows.
        let mut earlier = known.iter().flat_map(|table| &table.columns);
        let earlier = earlier
            .find(|verdict| verdict.column == target.name)
            .cloned();
        let mut verdict = earlier.unwrap_or_else(|| ColumnVerdict {
            column: target.name.clone(),
            from: source.native_type.clone(),
            to: target.native_type.clone(),
            verdict: Fidelity::Guarded,
            losses: renamed_losses(table, active, known, (source, target)),
            why: String::new(),
            generated: match active {
                Side::Source => table
                    .columns
                    .iter()
                    .any(|verdict| verdict.generated && verdict.column == target.name),
                Side::Target => !copied.contains(target.name.as_str()),
            },
            unlike: false,
            encoding: None,
            conversion: count_conversion(table, active, (source, target)).map(Box::new),
        });
        let requested = requested_conversion(table, active, (source, target));
        if requested.is_some()
            || verdict
                .converter()
                .is_some_and(|converter| converter.clause().is_some())
        {
            verdict.conversion = requested.map(Box::new);
        }
        verdict
    });
    forward.columns = Vec::from_iter(verdicts);
    forward
}

/// Returns the forward conversion that a `using` clause gives a column in its current definition.
fn requested_conversion(
    table: &TablePlan,
    active: Side,
    (source, target): (&Column, &Column),
) -> Option<Converter> {
    let converter = |written: &Column| {
        let verdict = table
            .columns
            .iter()
            .find(|verdict| verdict.column == written.name)?;
        verdict
            .converter()
            .filter(|converter| converter.clause().is_some())
    };
    match active {
        Side::Source => converter(target),
        Side::Target => converter(source)?.inverse(&target.canonical),
    }
}

/// Returns the `stored_as` of a column of reverse replication, whose rule follows it through renames.
/// Only a database file needs a cast as well, and renames are not replicated to it.
fn carried_form(table: &TablePlan, column: &str) -> Option<StoredForm> {
    let rule = table.rule.as_ref()?.of(column)?;
    rule.stored_as.filter(|_| rule.cast_type().is_none())
}

/// Returns the forward conversion of a column whose numbers have a unit.
fn count_conversion(
    table: &TablePlan,
    active: Side,
    (source, target): (&Column, &Column),
) -> Option<Converter> {
    if active == Side::Source {
        source.stored_as?.unit_ns()?;
        let verdict = table
            .columns
            .iter()
            .find(|verdict| verdict.column == target.name)?;
        return verdict.converter();
    }
    let unit_ns = carried_form(table, &target.name)?.unit_ns()?;
    let verdict = table
        .columns
        .iter()
        .find(|verdict| verdict.column == source.name)?;
    match verdict.converter()? {
        Converter::Standard(Conversion::DurationToNumber { .. }) => {
            let conversion = Conversion::NumberToDuration { unit_ns };
            Some(Converter::Standard(conversion))
        }
        other => other.inverse(&target.canonical),
    }
}

/// Returns the accepted losses of a column that the `known` plan may have under another name.
fn renamed_losses(
    table: &TablePlan,
    active: Side,
    known: Option<&TablePlan>,
    (source, target): (&Column, &Column),
) -> Vec<PossibleLoss> {
    let verdict = |column: &Column| {
        table
            .columns
            .iter()
            .find(|verdict| verdict.column == column.name)
    };
    let earlier = match active {
        Side::Source => verdict(target),
        // Reverse replication records only that the column has had such a loss.
        Side::Target => known
            .filter(|_| verdict(source).is_some_and(|verdict| verdict.unlike))
            .and_then(|known| {
                known.columns.iter().find(|verdict| {
                    verdict.from == source.native_type
                        && table.source.column(&verdict.column).is_none()
                        && verdict.loses_values()
                })
            }),
    };
    let losses = earlier
        .into_iter()
        .flat_map(|verdict| verdict.losses.clone());
    losses
        .filter(|possible| possible.accepted && possible.loss != Loss::TypeCast)
        .collect()
}

/// Exchanges the sides of a table of reverse replication. The column verdicts are left empty.
fn invert(table: &TablePlan, known: Option<&TablePlan>) -> TablePlan {
    let mut source = TableSchema {
        name: table.target.name.clone(),
        columns: Vec::new(),
        primary_key: table.target.primary_key.clone(),
        indexes: table.target.indexes.clone(),
        foreign_keys: table.target.foreign_keys.clone(),
        ..known.map_or(&table.target, |known| &known.source).clone()
    };
    let mut rule = TableRule {
        table: source.full_name(),
        rename: (source.name != table.source.name).then(|| table.source.name.clone()),
        renames_in_expressions: table.rule.iter().any(|rule| rule.renames_in_expressions),
        ..TableRule::default()
    };
    // The catalog does not tell which columns stand for the predicates of the source's indexes.
    let (mut rows, mut target) = (table.source.clone(), table.source.clone());
    let selector = |column: &Column| {
        let planned = known.and_then(|known| known.target.column(&column.name));
        planned
            .filter(|planned| planned.is_index_selector())
            .cloned()
    };
    rows.columns.retain(|column| selector(column).is_none());
    target.columns.clone_from(&rows.columns);
    (target.columns).extend(table.source.columns.iter().filter_map(selector));
    for column in &rows.columns {
        // Reverse replication omits the columns that only the source generates.
        let earlier = known.and_then(|known| known.source_column(column));
        let mut original = table
            .target_column(&column.name)
            .or(earlier)
            .unwrap_or(column)
            .clone();
        original.generated.clone_from(&column.generated);
        let carried = carried_form(table, &column.name);
        original.stored_as = earlier.and_then(|earlier| earlier.stored_as).or(carried);
        let options = known.and_then(|known| known.rule.as_ref()?.of(&original.name));
        let rename = (original.name != column.name).then(|| column.name.clone());
        if options.is_some() || rename.is_some() || carried.is_some() {
            rule.columns.push(ColumnRule {
                column: original.name.clone(),
                rename,
                stored_as: options.and_then(|options| options.stored_as).or(carried),
                ..options.cloned().unwrap_or_default()
            });
        }
        source.columns.push(original);
    }
    let rule = (rule.rename.is_some() || !rule.columns.is_empty()).then_some(rule);
    TablePlan {
        source,
        shaped: rule.as_ref().map(|_| rows),
        target,
        rule,
        columns: Vec::new(),
        ..table.source_side()
    }
}
