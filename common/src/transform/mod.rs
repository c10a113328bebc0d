//! Transforms rows between reading and writing: applies the job's rules and checks each value
//! against its target type. Digests are computed on the output.
//!
//! Each input row yields at most one output row. Error messages never include the value of a masked
//! column.

pub mod expression;
mod latin1_check;
pub(crate) mod loss_detection;
mod original_values;
pub mod table_schema;
mod target_value_checks;
#[cfg(test)]
mod tests;
mod trim_nullif_and_mask;
pub(crate) mod uuid_format;
pub(crate) mod value_errors;

use std::borrow::Cow;
use std::collections::BTreeMap;

use cel::Value;

pub use self::expression::Expression;
use self::expression::computed_column;
use self::latin1_check::Latin1Check;
pub use self::original_values::OriginalValues;
use self::target_value_checks::{ValueCheck, ValueFit};
use self::trim_nullif_and_mask::ValueRule;
pub use self::value_errors::NotNullRemedy;
use crate::base::error_code::{Code, Failure};
use crate::base::limits;
use crate::cdc::net_changes::OwnedRow;
use crate::plan::TablePlan;

use crate::row::batch::RowBatch;
use crate::row::conversion::encoding::{TextDecoder, looks_like_utf8_in_latin1};
use crate::schema::{CanonicalType, CellForm, Column};

/// The compiled rules and value checks for the rows of one table.
#[derive(Debug)]
pub struct Transform {
    /// The name of the source table, for messages.
    table: String,
    /// Number of source columns in each input row.
    columns: usize,
    filter: Option<Expression>,
    outputs: Vec<OutputColumn>,
    key: Vec<KeyColumn>,
    /// Whether there are only value checks, so that a batch in which every value fits is passed on
    /// without copying.
    checks_only: bool,
    null_remedy: NotNullRemedy,
    filtered_rows: u64,
}

/// The transformation of one output column.
#[derive(Debug)]
struct OutputColumn {
    /// The name of the source or computed column, as used in `--accept`.
    name: String,
    from: OutputOrigin,
    latin1: Option<Latin1Check>,
    decoder: Option<TextDecoder>,
    uuid: Option<uuid_format::UuidFormat>,
    /// The conversion, if any, and the checks of its input and output, in order.
    value_checks: Vec<ValueCheck>,
    /// Whether the target column is NOT NULL.
    required: bool,
    /// Whether the column is part of the target's primary key.
    in_key: bool,
    /// Whether the column's values must not appear in messages.
    hidden: bool,
}

#[derive(Debug)]
enum OutputOrigin {
    /// The source column at this index, with its optional rule.
    Source(usize, Option<ValueRule>),
    Computed(Expression, CanonicalType),
}

/// A key column that identifies a row in messages.
#[derive(Debug)]
struct KeyColumn {
    name: String,
    index: usize,
}

impl Transform {
    /// Compiles a table's transformation, or returns `None` if rows pass through unchanged. `salts`
    /// maps each hash-masked source column to its salt, as read by the worker.
    pub fn compile(
        table: &TablePlan,
        salts: &BTreeMap<String, Vec<u8>>,
    ) -> Result<Option<Transform>, Failure> {
        // Tables in native form have no rules, and need no value checks unless their text is decoded.
        if table.form == CellForm::Native && table.shaped.is_none() {
            return Ok(None);
        }
        let transform = Transform::new(table, salts)?;
        let has_checks = transform
            .outputs
            .iter()
            .any(|output| output.latin1.is_some() || !output.value_checks.is_empty());
        Ok((has_checks || !transform.checks_only).then_some(transform))
    }

    /// Like [`Transform::compile`], even if rows pass through unchanged.
    pub fn new(table: &TablePlan, salts: &BTreeMap<String, Vec<u8>>) -> Result<Transform, Failure> {
        let filter = match table.rule.as_ref().and_then(|rule| rule.filter.as_ref()) {
            Some(text) => Some(Expression::compile(text, &table.source).map_err(|what| {
                let what = format!("{}: filter: {what}", table.source.full_name());
                Failure::new(Code::RuleInvalid, what)
            })?),
            None => None,
        };
        let columns = table.source.copied_columns().count();
        let mut outputs = Vec::new();
        let targets: Vec<&Column> = table.written().collect();
        for (no, row) in table.rows().copied_columns().enumerate() {
            let Some(target) = targets.get(no) else {
                let what = format!("the plan has no target column for {}", row.name);
                return Err(Failure::new(Code::Internal, what));
            };
            outputs.push(compile_column(table, no, row, target, salts)?);
        }
        let is_unchanged = |(no, output): (usize, &OutputColumn)| {
            let as_read = matches!(output.from, OutputOrigin::Source(place, None) if place == no);
            as_read && output.uuid.is_none() && output.decoder.is_none()
        };
        let checks_only = filter.is_none()
            && outputs.len() == columns
            && outputs.iter().enumerate().all(is_unchanged);
        Ok(Transform {
            table: table.source.full_name(),
            columns,
            filter,
            key: key_columns(table, &outputs),
            outputs,
            checks_only,
            null_remedy: NotNullRemedy::Anew,
            filtered_rows: 0,
        })
    }

    /// Sets the remedy that errors suggest for a NOT NULL column. The default is
    /// [`NotNullRemedy::Anew`].
    pub fn freed(self, freed: NotNullRemedy) -> Transform {
        Transform {
            null_remedy: freed,
            ..self
        }
    }

    /// Rounds the fractional seconds that the target cannot store, instead of truncating them.
    pub fn round_times(&mut self) {
        for check in self
            .outputs
            .iter_mut()
            .flat_map(|output| &mut output.value_checks)
        {
            check.rounds_times = true;
        }
    }

    /// Returns the number of rows that the filter has removed so far.
    pub fn left_out(&self) -> u64 {
        self.filtered_rows
    }

    /// Transforms a batch. The result may have fewer rows, or none.
    pub fn apply(&mut self, batch: RowBatch) -> Result<RowBatch, Failure> {
        if batch.columns() != self.columns {
            let what = format!(
                "{}: the batch has {} columns, but the plan has {}",
                self.table,
                batch.columns(),
                self.columns
            );
            return Err(Failure::new(Code::Internal, what));
        }
        if self.checks_only && self.all_fit(&batch) {
            return Ok(batch);
        }
        let mut out = RowBatch::new(self.outputs.len());
        let mut row: Vec<Option<&[u8]>> = Vec::with_capacity(self.columns);
        let mut cells = batch.cells();
        for _ in 0..batch.rows() {
            row.clear();
            row.extend(cells.by_ref().take(self.columns));
            if !self.passes_filter(&row)? {
                self.filtered_rows += 1;
                continue;
            }
            for output in &self.outputs {
                self.write_cell(output, &row, &mut out)?;
            }
        }
        Ok(out)
    }

    /// Returns whether there is a row filter.
    pub fn filters(&self) -> bool {
        self.filter.is_some()
    }

    /// Returns whether the transformation needs complete rows, because it has a filter or a
    /// computed column.
    pub(crate) fn looks_at_rows(&self) -> bool {
        let computed = |output: &OutputColumn| matches!(output.from, OutputOrigin::Computed(..));
        self.filter.is_some() || self.outputs.iter().any(computed)
    }

    /// Returns the indexes of the source columns that the filter reads.
    pub fn filter_inputs(&self) -> impl Iterator<Item = usize> {
        self.filter.iter().flat_map(|filter| filter.uses())
    }

    /// Returns whether a computed column reads the source column at `index`.
    pub fn computes_from(&self, index: usize) -> bool {
        self.outputs.iter().any(|output| match &output.from {
            OutputOrigin::Computed(expression, _) => expression.uses().any(|at| at == index),
            OutputOrigin::Source(..) => false,
        })
    }

    /// Returns whether a row passes the filter. Only its [`Transform::filter_inputs`] are needed.
    pub fn selects(&self, row: &OwnedRow) -> Result<bool, Failure> {
        self.passes_filter(&Vec::from_iter(row.iter().map(Option::as_deref)))
    }

    /// Transforms one row, or returns `None` if the filter removes it.
    pub fn one(&mut self, row: &OwnedRow) -> Result<Option<OwnedRow>, Failure> {
        let row: Vec<Option<&[u8]>> = row.iter().map(Option::as_deref).collect();
        if !self.passes_filter(&row)? {
            return Ok(None);
        }
        let mut out = RowBatch::new(self.outputs.len());
        for output in &self.outputs {
            self.write_cell(output, &row, &mut out)?;
        }
        Ok(Some(out.cells().map(|cell| cell.map(Box::from)).collect()))
    }

    /// Transforms only the output columns at `indexes`, for a row of which just the key is known.
    /// All other cells are NULL.
    pub fn key(&self, row: &OwnedRow, indexes: &[usize]) -> Result<OwnedRow, Failure> {
        let row: Vec<Option<&[u8]>> = row.iter().map(Option::as_deref).collect();
        let mut out = RowBatch::new(self.outputs.len());
        for (index, output) in self.outputs.iter().enumerate() {
            if indexes.contains(&index) {
                self.write_cell(output, &row, &mut out)?
            } else {
                out.push_null()
            }
        }
        Ok(out.cells().map(|cell| cell.map(Box::from)).collect())
    }

    /// Returns the output index of the source column at `index`, or `None` if it is dropped.
    pub fn place_of(&self, index: u32) -> Option<u32> {
        let is_match = |output: &OutputColumn| matches!(output.from, OutputOrigin::Source(at, _) if at == index as usize);
        self.outputs.iter().position(is_match).map(|at| at as u32)
    }

    fn all_fit(&self, batch: &RowBatch) -> bool {
        let fits = |cell: &[u8], output: &OutputColumn| {
            let mut guards = output.value_checks.iter();
            guards.all(|guard| guard.look(cell) == ValueFit::Fits)
                && !(output.latin1.is_some() && looks_like_utf8_in_latin1(cell))
        };
        let mut cells = batch.cells().zip(self.outputs.iter().cycle());
        cells.all(|(cell, output)| cell.is_none_or(|cell| fits(cell, output)))
    }

    pub(crate) fn passes_filter(&self, row: &[Option<&[u8]>]) -> Result<bool, Failure> {
        let Some(filter) = &self.filter else {
            return Ok(true);
        };
        let what = match filter.eval(row) {
            Ok(Value::Bool(keep)) => return Ok(keep),
            Ok(other) => format!(
                "must return true or false, but returned type {}",
                other.type_of()
            ),
            Err(what) => what,
        };
        let what = format!("{}: filter: {what}{}", self.table, self.describe_row(row));
        Err(Failure::new(Code::RuleFailed, what))
    }

    /// Computes one output cell, before its conversion and checks. `None` is NULL.
    fn unchecked_value<'a>(
        &self,
        output: &OutputColumn,
        row: &[Option<&'a [u8]>],
    ) -> Result<Option<Cow<'a, [u8]>>, Failure> {
        let cell = match &output.from {
            OutputOrigin::Source(index, change) => {
                let cell = row
                    .get(*index)
                    .copied()
                    .flatten()
                    .map(|cell| match &output.decoder {
                        Some(decoder) => decoder.decode(cell),
                        None => Cow::Borrowed(cell),
                    });
                match (cell, change) {
                    (Some(Cow::Borrowed(cell)), Some(change)) => change.of(cell),
                    (Some(Cow::Owned(cell)), Some(change)) => {
                        change.of(&cell).map(|cell| cell.into_owned().into())
                    }
                    (cell, _) => cell,
                }
            }
            OutputOrigin::Computed(expression, ty) => {
                let mut text = Vec::new();
                let written = expression
                    .eval(row)
                    .and_then(|value| computed_column::write_computed_value(&value, ty, &mut text));
                match written {
                    Ok(true) => Some(Cow::Owned(text)),
                    Ok(false) => None,
                    Err(what) => {
                        let (table, name) = (&self.table, &output.name);
                        let what = format!("{table}.{name}: {what}{}", self.describe_row(row));
                        return Err(Failure::new(Code::RuleFailed, what));
                    }
                }
            }
        };
        Ok(match output.uuid {
            Some(format) => cell.map(|cell| format.of(cell)),
            None => cell,
        })
    }

    /// Computes one output cell and appends it to `out`.
    fn write_cell(
        &self,
        output: &OutputColumn,
        row: &[Option<&[u8]>],
        out: &mut RowBatch,
    ) -> Result<(), Failure> {
        self.check_latin1(output, row)?;
        let Some(cell) = self.unchecked_value(output, row)? else {
            if output.required && !matches!(output.from, OutputOrigin::Source(_, None)) {
                return Err(self.not_null_error(output, row, "the rule produces NULL"));
            }
            out.push_null();
            return Ok(());
        };

        if output.value_checks.is_empty() {
            return self.push(output, &cell, out);
        }
        match self.check_value(output, cell, row)? {
            Some(cell) => self.push(output, &cell, out),
            None => {
                out.push_null();
                Ok(())
            }
        }
    }

    /// Runs the column's value checks and returns the value to write; `None` means NULL.
    fn check_value<'a>(
        &self,
        output: &OutputColumn,
        mut cell: Cow<'a, [u8]>,
        row: &[Option<&[u8]>],
    ) -> Result<Option<Cow<'a, [u8]>>, Failure> {
        for guard in &output.value_checks {
            let becomes = match guard.look(&cell) {
                ValueFit::Fits => continue,
                ValueFit::Is(same) => Some(same.into_owned()),
                ValueFit::Becomes(becomes) if guard.accepted => becomes.map(Cow::into_owned),
                ValueFit::Becomes(_) => {
                    return Err(self.unfit_value_error(output, guard, &cell, row, true));
                }
                ValueFit::Never => {
                    return Err(self.unfit_value_error(output, guard, &cell, row, false));
                }
            };
            match becomes {
                Some(changed) => cell = Cow::Owned(changed),
                None if output.required => {
                    return Err(self.late_acceptance_error(output, &cell, row));
                }
                None => return Ok(None),
            }
        }
        Ok(Some(cell))
    }

    fn push(&self, output: &OutputColumn, cell: &[u8], out: &mut RowBatch) -> Result<(), Failure> {
        if cell.len() > limits::CELL_BYTES_MAX {
            let (table, name, length) = (&self.table, &output.name, cell.len());
            let what =
                format!("{table}.{name}: a value of {length} bytes exceeds the limit of 1 GiB");
            return Err(Failure::new(Code::NotRepresentable, what));
        }
        out.push(cell);
        Ok(())
    }
}

fn compile_column(
    table: &TablePlan,
    no: usize,
    row: &Column,
    target: &Column,
    salts: &BTreeMap<String, Vec<u8>>,
) -> Result<OutputColumn, Failure> {
    let rule = table.rule.as_ref();
    let invalid = |name: &str, what: String| {
        let what = format!("{}.{name}: {what}", table.source.full_name());
        Failure::new(Code::RuleInvalid, what)
    };
    let verdict = table.columns.get(no);
    let checks = verdict.map_or_else(Vec::new, |verdict| {
        ValueCheck::for_column(verdict, row, target)
    });
    let decoder = verdict
        .and_then(|verdict| verdict.encoding.as_deref())
        .map(TextDecoder::new);
    let latin1 = |from: &OutputOrigin| Latin1Check::new(verdict?, row, from);
    let required = !target.nullable;
    let in_key = table.target.primary_key.contains(&target.name);
    if let Some(computed) = rule.and_then(|rule| rule.computed(&row.name)) {
        let expression = Expression::compile(&computed.expression, &table.source)
            .map_err(|what| invalid(&row.name, what))?;
        let hidden = expression.uses().any(|index| is_masked(table, index));
        let from = OutputOrigin::Computed(expression, row.canonical.clone());
        return Ok(OutputColumn {
            hidden,
            name: row.name.clone(),
            latin1: latin1(&from),
            from,
            decoder: None,
            uuid: uuid_format::UuidFormat::new(row, target),
            value_checks: checks,
            required,
            in_key,
        });
    }
    let column = rule.and_then(|rule| rule.behind(&row.name));
    let name = column.map_or(&row.name, |rule| &rule.column);
    let mut columns = table.source.copied_columns().enumerate();
    let Some((index, source)) = columns.find(|(_, column)| column.name == *name) else {
        return Err(invalid(name, "the source has no such column".to_owned()));
    };
    let change = match column {
        Some(rule) => {
            let salt = salts.get(name).map(Vec::as_slice);
            ValueRule::new(rule, &source.canonical, salt).map_err(|what| invalid(name, what))?
        }
        None => None,
    };
    let hidden = change.as_ref().is_some_and(ValueRule::hides);
    let from = OutputOrigin::Source(index, change);
    Ok(OutputColumn {
        name: name.clone(),
        hidden,
        latin1: latin1(&from),
        from,
        decoder: decoder.transpose().map_err(|what| invalid(name, what))?,
        uuid: uuid_format::UuidFormat::new(row, target),
        value_checks: checks,
        required,
        in_key,
    })
}

/// Returns whether a rule masks the source column at `index`.
fn is_masked(table: &TablePlan, index: usize) -> bool {
    let column = table.source.copied_columns().nth(index);
    let rule = column.and_then(|column| table.rule.as_ref()?.of(&column.name));
    rule.is_some_and(|rule| rule.mask.is_some())
}

/// Returns the key columns that may appear in messages: those that are neither masked nor
/// dropped.
fn key_columns(table: &TablePlan, outputs: &[OutputColumn]) -> Vec<KeyColumn> {
    let key = table.source.change_key();
    let shown = |name: &str| outputs.iter().any(|o| !o.hidden && o.name == name);
    let columns = table.source.copied_columns().enumerate();
    columns
        .filter(|(_, column)| key.contains(&column.name))
        .filter(|(_, column)| shown(&column.name))
        .map(|(index, column)| KeyColumn {
            name: column.name.clone(),
            index,
        })
        .collect()
}
