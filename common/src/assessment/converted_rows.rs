//! Converts some columns of source rows into the values that a migration would write.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::scan_result::{Example, ValueProblem};
use super::scanner::{DecodedRow, Pipeline, ScanContext};
use crate::base::error_code::Failure;
use crate::plan::data_loss::Loss;
use crate::row::batch::RowBatch;
use crate::transform::value_errors::quote_truncated;

/// Whether the job as given writes a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fit {
    #[default]
    Written,
    /// The value is written once its loss is accepted.
    IfAccepted,
    /// The value has a finding of its own, and no known result.
    Unfit,
}

#[derive(Clone, Debug, Default)]
struct Cell {
    value: Option<Vec<u8>>,
    fit: Fit,
    is_masked: bool,
}

/// Some cells of a row, by their position among the copied columns.
#[derive(Debug)]
pub struct ConvertedRow {
    key: String,
    cells: Vec<(usize, Cell)>,
}

impl ConvertedRow {
    /// Returns the rows of a batch from the target, which has the columns at `positions`.
    pub fn from_stored(batch: &RowBatch, positions: &BTreeSet<usize>) -> Vec<ConvertedRow> {
        let mut cells = batch.cells().map(|value| Cell {
            value: value.map(<[u8]>::to_vec),
            ..Cell::default()
        });
        Vec::from_iter((0..batch.rows()).map(|_| ConvertedRow {
            key: String::new(),
            cells: positions.iter().copied().zip(&mut cells).collect(),
        }))
    }

    fn select<'a>(&'a self, positions: &'a [usize]) -> impl Iterator<Item = &'a Cell> {
        positions
            .iter()
            .filter_map(move |at| Some(&self.cells.iter().find(|cell| cell.0 == *at)?.1))
    }

    /// Adds the name of a merge's source to the description of the row.
    pub fn name_source(&mut self, name: &str) {
        self.key = format!("{} in {name}", self.key);
    }

    pub fn values<'a>(&'a self, positions: &'a [usize]) -> Vec<Option<&'a [u8]>> {
        self.select(positions)
            .map(|cell| cell.value.as_deref())
            .collect()
    }

    pub fn fit(&self, positions: &[usize]) -> Fit {
        self.select(positions)
            .map(|cell| cell.fit)
            .max()
            .unwrap_or_default()
    }

    /// Describes the row, with the cells at `positions` unless one is masked.
    pub fn example(&self, positions: &[usize]) -> Example {
        let quote = |cell: &Cell| {
            let text = cell
                .value
                .as_deref()
                .map_or_else(|| "NULL".to_owned(), quote_truncated);
            (!cell.is_masked).then_some(text)
        };
        let values: Option<Vec<String>> = self.select(positions).map(quote).collect();
        Example {
            key: self.key.clone(),
            value: values.map(|values| values.join(", ")),
        }
    }
}

/// Applies the job's filter, rules and conversions, and stops at no value.
pub struct RowConverter<'a> {
    context: ScanContext<'a>,
    pipeline: Pipeline,
    /// The output columns, and whether each is masked.
    outputs: Vec<(usize, bool)>,
    inputs: BTreeSet<usize>,
}

impl<'a> RowConverter<'a> {
    /// Converts the columns at `outputs`, of rows that are read in ranges of `range_key`.
    pub fn new(
        context: ScanContext<'a>,
        salts: &BTreeMap<String, Vec<u8>>,
        outputs: &BTreeSet<usize>,
        range_key: &[String],
    ) -> Result<RowConverter<'a>, Failure> {
        let (pipeline, source) = (Pipeline::new(context, salts)?, &context.table.source);
        let (transform, key) = (&pipeline.transform, source.change_key());
        let needs_all = transform.looks_at_rows()
            || key.is_empty()
            || range_key.iter().any(|name| source.column(name).is_none());
        let mut inputs =
            BTreeSet::from_iter(outputs.iter().filter_map(|no| transform.source_index(*no)));
        for (at, column) in source.copied_columns().enumerate() {
            if needs_all || key.contains(&column.name) || range_key.contains(&column.name) {
                inputs.insert(at);
            }
        }
        let outputs = Vec::from_iter(
            outputs
                .iter()
                .map(|no| (*no, transform.quote_value(*no, b"").is_none())),
        );
        Ok(RowConverter {
            context,
            pipeline,
            outputs,
            inputs,
        })
    }

    /// Returns the positions of the copied source columns that a batch must have.
    pub fn inputs(&self) -> &BTreeSet<usize> {
        &self.inputs
    }

    pub fn convert(&self, batch: &RowBatch) -> Vec<ConvertedRow> {
        let mut raw = vec![None; self.context.table.source.copied_columns().count()];
        let (mut cells, mut rows) = (batch.cells(), Vec::new());
        for _ in 0..batch.rows() {
            for (at, cell) in self.inputs.iter().zip(&mut cells) {
                raw[*at] = cell;
            }
            rows.extend(
                self.pipeline
                    .with_decoded(&raw, |row| self.convert_row(row)),
            );
        }
        rows
    }

    fn convert_row(&self, row: &DecodedRow<'_>) -> Option<ConvertedRow> {
        let transform = &self.pipeline.transform;
        let cell = |&(no, is_masked): &(usize, bool)| {
            let written = transform
                .detect_losses(no, row.cells)
                .ok()
                .and_then(|detected| detected.written);
            let problems = self.pipeline.problems(no, row).into_iter();
            let fit = problems
                .map(|problem| self.fit_despite(no, problem))
                .max()
                .unwrap_or_default();
            let value = written.map(Cow::into_owned);
            (
                no,
                Cell {
                    value,
                    fit,
                    is_masked,
                },
            )
        };
        transform
            .passes_filter(row.cells)
            .ok()?
            .then(|| ConvertedRow {
                key: transform.describe_key(row.cells),
                cells: self.outputs.iter().map(cell).collect(),
            })
    }

    fn fit_despite(&self, no: usize, problem: ValueProblem) -> Fit {
        let ScanContext { spec, table, .. } = self.context;
        let (Some(loss), Some(verdict)) = (problem.loss(), table.columns.get(no)) else {
            return if problem.is_warning() {
                Fit::Written
            } else {
                Fit::Unfit
            };
        };
        let is_accepted = if loss == Loss::TypeCast {
            // The plan of an assessment accepts every cast.
            let (name, column) = (table.source.full_name(), table.source_name(&verdict.column));
            spec.accept.iter().any(|acceptance| {
                !acceptance.is_implied() && acceptance.covers(loss, &name, column)
            })
        } else {
            verdict
                .losses
                .iter()
                .any(|possible| possible.loss == loss && possible.accepted)
        };
        match loss {
            _ if is_accepted => Fit::Written,
            Loss::TypeCast | Loss::StorageClass | Loss::InvalidText => Fit::Unfit,
            _ => Fit::IfAccepted,
        }
    }
}
