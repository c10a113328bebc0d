//! Plans generated columns for another engine, which computes a column if its expression can be
//! translated and otherwise receives its values, and for an archive, which stores the values.

use std::collections::BTreeMap;

use super::data_loss::ColumnVerdict;
use super::mapping::{MappedTables, find_existing_table};
use super::{Plan, TablePlan};
use crate::base::error_code::{Code, Failure};
use crate::row::conversion::Conversion;
use crate::schema::table_index::TableIndex;
use crate::schema::{
    CanonicalType, Catalog, Engine, ExistingObjects, GeneratedExpression, Omission, TableSchema,
};

use crate::sql::translate::{Purpose, Server, TimeZones, Translator};
use crate::transform::table_schema::{
    TransformedTables, fill_generated_expressions, with_new_names,
};

/// The expressions of one table's generated columns, by source name.
type Expressions = BTreeMap<String, GeneratedExpression>;

/// The generated columns of each source table, if the engines differ. They are planned as ordinary
/// columns first, because a translation needs the target's types.
pub(super) struct GeneratedColumns(Vec<Expressions>);

impl GeneratedColumns {
    pub(super) fn find(catalog: &Catalog) -> GeneratedColumns {
        let from = catalog.source.engine;
        let expressions = |table: &TableSchema| {
            if from == catalog.target.engine
                || table
                    .columns
                    .iter()
                    .all(|column| column.generated.is_none())
            {
                return Expressions::new();
            }
            let mut table = table.clone();
            fill_generated_expressions(&mut table, from);
            table
                .columns
                .into_iter()
                .filter_map(|column| Some((column.name, column.generated?)))
                .collect()
        };
        GeneratedColumns(
            catalog
                .tables
                .iter()
                .map(|table| expressions(&table.schema))
                .collect(),
        )
    }

    /// Decides for each column whether the target computes it. It stays an ordinary column if it is
    /// one in an `existing` table or in an `earlier` plan.
    pub(super) fn assign(
        self,
        plan: &mut Plan,
        existing: Option<&ExistingObjects>,
        earlier: &[TablePlan],
    ) -> Result<(), Failure> {
        let existing = TableIndex::new(existing.map_or(&[][..], |existing| &existing.tables));
        let translator = Translator::new(Server::from(&plan.source), Server::from(&plan.target));
        let is_restricted = !plan.target.engine.facts().keys.check_changing_columns;
        for (table, expressions) in plan.tables.iter_mut().zip(self.0) {
            let name = table.source.full_name();
            let found = find_existing_table(&table.target, &existing, &plan.target);
            let renamed = with_row_names(table, &expressions, plan.source.engine);
            for (column, source) in in_dependency_order(&translator, table, &renamed) {
                let Some(position) = row_position(table, column) else {
                    continue;
                };
                let target_name = table.target.columns[position].name.clone();
                let before = earlier
                    .iter()
                    .find(|table| table.source.full_name() == name)
                    .map(|table| &table.target);
                let computed = match (
                    found.and_then(|table| table.column(&target_name)),
                    before.and_then(|table| table.column(&target_name)),
                ) {
                    (Some(own), _) => own
                        .generated
                        .clone()
                        .map(|generated| (generated, Vec::new()))
                        .ok_or_else(|| IS_ORDINARY.to_owned()),
                    (None, Some(own)) if own.generated.is_none() => Err(IS_ORDINARY.to_owned()),
                    _ => translate(
                        &translator,
                        table,
                        (position, source),
                        &renamed,
                        is_restricted,
                    ),
                };
                let source = &expressions[column];
                match computed {
                    Ok((computed, caveats)) => {
                        for caveat in caveats {
                            plan.notes.push(format!("{name}.{column}: {caveat}"));
                        }
                        plan.notes.extend(
                            virtual_note(&name, column, source).filter(|_| !computed.stored),
                        );
                        table.compute_on_target(position, source, computed);
                    }
                    Err(why) => {
                        let verdicts = table
                            .columns
                            .iter_mut()
                            .filter(|verdict| verdict.column == target_name);
                        verdicts.for_each(|verdict| verdict.generated = true);
                        let omission = omitted_expression(&name, column, source, &why);
                        plan.notes.push(omission.reason.clone());
                        plan.omissions.push(omission);
                    }
                }
            }
            if found.is_some() {
                reject_overwritten_values(table)?;
            }
        }
        Ok(())
    }
}

/// Returns the expressions with the column names of [`TablePlan::rows`], if the table's rule renames
/// columns in expressions.
fn with_row_names(table: &TablePlan, expressions: &Expressions, engine: Engine) -> Expressions {
    let mut renamed = expressions.clone();
    if let Some(rule) = table
        .rule
        .as_ref()
        .filter(|rule| rule.renames_in_expressions)
    {
        for generated in renamed.values_mut() {
            generated.expression =
                with_new_names(rule, &table.source.name, &generated.expression, engine);
        }
    }
    renamed
}

fn omitted_expression(
    table: &str,
    column: &str,
    source: &GeneratedExpression,
    why: &str,
) -> Omission {
    let note = format!(
        "{table}.{column} becomes an ordinary column on the target: its values are copied, but not \
         its generation expression ({why})"
    );
    let clause = format!("GENERATED ALWAYS AS ({})", source.expression);
    Omission::column_clause("generated column", table, column, &clause, note)
}

fn row_position(table: &TablePlan, source_name: &str) -> Option<usize> {
    let mut rows = table.rows().columns.iter();
    rows.position(|column| table.source_name(&column.name) == source_name)
}

/// Orders the expressions so that each follows those of the columns that it reads.
fn in_dependency_order<'a>(
    translator: &Translator<'_>,
    table: &TablePlan,
    expressions: &'a Expressions,
) -> Vec<(&'a String, &'a GeneratedExpression)> {
    let inputs = |column: &str, source: &GeneratedExpression| {
        let purpose = Purpose::Generated(row_position(table, column)?);
        let translated =
            translator.expression(&source.expression, purpose, table.rows(), &table.target);
        Some(translated.ok()?.columns)
    };
    let mut waiting = Vec::from_iter(
        expressions
            .iter()
            .map(|entry| (entry, inputs(entry.0, entry.1).unwrap_or_default())),
    );
    let mut ordered = Vec::new();
    while !waiting.is_empty() {
        let is_waiting = |name: &String| {
            let name = table.source_name(name);
            waiting
                .iter()
                .any(|((column, _), _)| column.as_str() == name)
        };
        let ready = waiting
            .iter()
            .position(|(_, inputs)| !inputs.iter().any(is_waiting));
        ordered.push(waiting.remove(ready.unwrap_or(0)).0);
    }
    ordered
}

fn virtual_note(table: &str, column: &str, source: &GeneratedExpression) -> Option<String> {
    let note = "computed by the target; only `sterna verify` compares its values";
    (!source.stored).then(|| format!("{table}.{column}: {note}"))
}

const IS_ORDINARY: &str = "the target table already has it as an ordinary column";

/// Translates the expression of the column at `position` with its caveats, or says why not.
/// `is_restricted` is whether the target limits expressions to columns that it never changes itself.
fn translate(
    translator: &Translator<'_>,
    table: &TablePlan,
    (position, source): (usize, &GeneratedExpression),
    generated: &Expressions,
    is_restricted: bool,
) -> Result<(GeneratedExpression, Vec<String>), String> {
    let (target, column) = (&table.target, &table.target.columns[position]);
    let translated = translator
        .zoned_expression(
            &source.expression,
            Purpose::Generated(position),
            (table.rows(), target),
            &table.time_zones(table.rows(), target),
        )
        .map_err(|reason| reason.to_string())?;
    let inputs = || translated.columns.iter();
    let key_columns = Vec::from_iter(target.foreign_keys.iter().flat_map(|key| &key.columns));
    let is_foreign_key = |name: &String| key_columns.contains(&name);
    let is_set_by_server = |name: &String| {
        is_foreign_key(name)
            || target
                .column(name)
                .is_some_and(|column| column.auto_increment)
    };
    let is_changed = |name: &String| table.changes_meaning(name);
    let is_generated = |name: &String| generated.contains_key(table.source_name(name));
    let is_uncomputed = |name: &String| {
        is_generated(name)
            && target
                .column(name)
                .is_none_or(|column| column.generated.is_none())
    };
    let later = &target.columns[position..];
    let is_later =
        |name: &String| is_generated(name) && later.iter().any(|column| column.name == *name);
    let obstacles = [
        (
            target.change_key().contains(&column.name) || is_foreign_key(&column.name),
            "it is part of a key",
        ),
        (
            inputs().any(is_uncomputed),
            "it reads a generated column that the target does not compute",
        ),
        (
            is_restricted && inputs().any(is_later),
            "it reads a later generated column",
        ),
        (
            inputs().chain([&column.name]).any(is_changed),
            "the job changes its values or inputs",
        ),
        (
            is_restricted && (!column.nullable || inputs().any(is_set_by_server)),
            "it is NOT NULL, or reads a foreign key or an auto-increment column",
        ),
    ];
    match obstacles.into_iter().find(|(applies, _)| *applies) {
        Some((_, why)) => Err(why.to_owned()),
        None => Ok((
            GeneratedExpression {
                expression: translated.sql,
                stored: true,
            },
            translated.caveats,
        )),
    }
}

impl ColumnVerdict {
    /// Returns whether translated expressions read the column's converted values as the source reads
    /// the original ones.
    pub(crate) fn keeps_meaning(&self) -> bool {
        use Conversion as C;
        self.encoding.is_none()
            && self.converter().is_none_or(|converter| {
                converter.clause().is_none()
                    && matches!(
                        converter.standard(),
                        Some(C::ZeroDateToInfinity | C::Reinterpret(CanonicalType::Bool))
                    )
            })
    }
}

impl TablePlan {
    /// Returns the time zone in which the values of a target column are converted.
    pub(super) fn time_zone_name(&self, column: &str) -> Option<String> {
        let converter = self
            .columns
            .iter()
            .find(|verdict| verdict.column == column)?
            .converter()?;
        converter.time_zone().map(|zone| zone.name().to_owned())
    }

    /// Returns the zones for two sides of this table whose columns correspond by position.
    pub(crate) fn time_zones(&self, source: &TableSchema, target: &TableSchema) -> TimeZones {
        let pairs = source.columns.iter().zip(&target.columns);
        pairs
            .filter_map(|(from, to)| Some((from.name.clone(), self.time_zone_name(&to.name)?)))
            .collect()
    }

    /// Returns whether the job changes a column in a way that translated expressions do not undo.
    fn changes_meaning(&self, name: &str) -> bool {
        let rule = self.rule.as_ref().and_then(|rule| rule.behind(name));
        let is_converted = self
            .columns
            .iter()
            .any(|verdict| verdict.column == name && !verdict.keeps_meaning());
        let follows_renames = self.rule.iter().any(|rule| rule.renames_in_expressions);
        rule.is_some_and(|rule| {
            (rule.rename.is_some() && !follows_renames)
                || rule.stored_as.is_some()
                || rule.changes_values()
        }) || (is_converted && self.time_zone_name(name).is_none())
    }

    /// Makes the column at `position` of the rows generated on both sides, so that it is not copied.
    fn compute_on_target(
        &mut self,
        position: usize,
        source: &GeneratedExpression,
        target: GeneratedExpression,
    ) {
        let name = self
            .source_name(&self.rows().columns[position].name)
            .to_owned();
        let shaped = self
            .shaped
            .iter_mut()
            .map(|rows| &mut rows.columns[position]);
        for column in self
            .source
            .columns
            .iter_mut()
            .filter(|column| column.name == name)
            .chain(shaped)
        {
            column.generated = Some(source.clone());
        }
        let column = &mut self.target.columns[position];
        column.generated = Some(target);
        column.default = None;
        self.columns.retain(|verdict| verdict.column != column.name);
    }
}

/// Refuses an existing table that would compute a column whose values the source stores.
fn reject_overwritten_values(table: &TablePlan) -> Result<(), Failure> {
    let mut pairs = table.rows().columns.iter().zip(&table.target.columns);
    let Some((_, column)) =
        pairs.find(|(row, target)| row.generated.is_none() && target.generated.is_some())
    else {
        return Ok(());
    };
    let what = format!(
        "target table {}: column {} is generated and cannot be written",
        table.target.full_name(),
        column.name
    );
    Err(Failure::new(Code::TargetDiffers, what)
        .fix("omit the column with a `drop` rule, or alter it on the target"))
}

/// The generation expression, if any, of each column of each table after rules are applied.
pub(super) struct GenerationExpressions(Vec<Vec<Option<GeneratedExpression>>>);

/// Turns generated columns into ordinary ones, so that their values are read. Returns the
/// expressions from `shaping`, which was computed before this change.
pub(crate) fn take_generation_expressions(
    catalog: &mut Catalog,
    shaping: TransformedTables,
) -> GenerationExpressions {
    let tables = catalog.tables.iter_mut();
    for column in tables.flat_map(|table| &mut table.schema.columns) {
        column.generated = None;
    }
    let tables = shaping.tables.into_iter();
    let tables = tables.map(|table| table.schema.columns.into_iter());
    GenerationExpressions(Vec::from_iter(
        tables.map(|columns| columns.map(|one| one.generated).collect()),
    ))
}

impl GenerationExpressions {
    /// Restores the generation expressions in the table definitions that the archive stores.
    pub(super) fn again(self, mapped: &mut MappedTables) {
        for ((table, _), expression) in mapped.tables.iter_mut().zip(self.0) {
            for (column, expression) in table.columns.iter_mut().zip(expression) {
                column.generated = expression;
            }
        }
    }
}
