//! Finds the values of a table that a migration could not store.
//!
//! Values pass through the same rules, conversions and checks as in a copy. Each one that does not
//! fit also passes through those of the column's possible resolutions, so that a single scan shows
//! which of them work. A resolution only widens a column, so values that fit need no second check.

use std::collections::BTreeMap;
use std::iter::once_with;

use super::behavior::evidence::Evidence;
use super::planning::TrialPlanner;
use super::scan_result::{ColumnProblems, Example, Resolution, ValueProblem, merge_problems};
use crate::base::error_code::Failure;
use crate::engine::value_storage::StorageLimits;
use crate::plan::data_loss::{Fidelity, Loss, PossibleLoss};
use crate::plan::{Plan, TablePlan, mapping};
use crate::row::batch::RowBatch;
use crate::row::canonical_text::date_parts;
use crate::schema::{CanonicalType as T, Column, StoredForm};
use crate::spec::job::JobSpec;
use crate::transform::Transform;

/// Decodes a native cell of a dynamically typed column. Returns its canonical text, or its raw value
/// with the loss at which a reader would stop.
pub type CellDecoder = Box<dyn Fn(&[u8]) -> (Vec<u8>, Option<Loss>) + Send>;
/// Creates the decoder for a source column with these possible losses.
pub type DecoderFactory = fn(&Column, &[PossibleLoss]) -> CellDecoder;

const EPOCH_UNITS: [StoredForm; 4] = [
    StoredForm::Seconds,
    StoredForm::Milliseconds,
    StoredForm::Microseconds,
    StoredForm::Nanoseconds,
];
/// A count since 1970 falls in these years for at most one of [`EPOCH_UNITS`].
const PLAUSIBLE_YEARS: std::ops::RangeInclusive<u32> = 1_980..=2_200;

/// The job and table that are scanned.
#[derive(Clone, Copy)]
pub struct ScanContext<'a> {
    pub spec: &'a JobSpec,
    pub plan: &'a Plan,
    pub table: &'a TablePlan,
    /// Set for a dynamically typed source, whose batches are then in native form.
    pub decoders: Option<DecoderFactory>,
}

/// The properties of a column that its value checks do not cover.
struct ColumnLimits {
    is_required: bool,
    is_cast_by_server: bool,
    needs_utf8: bool,
    storage: StorageLimits,
    key_bytes_max: Option<u64>,
}

impl ColumnLimits {
    fn new(
        ScanContext { plan, table, .. }: ScanContext<'_>,
        no: usize,
        row: &Column,
        target: &Column,
    ) -> ColumnLimits {
        let verdict = table.columns.get(no);
        let source = table
            .source_column(row)
            .filter(|_| verdict.is_none_or(|verdict| verdict.encoding.is_none()));
        let writer = plan.target.engine.dialect().values();
        let mut keys = table.target.indexes.iter().flat_map(|index| &index.columns);
        let is_indexed = table.target.primary_key.contains(&target.name)
            || keys.any(|key| key.name == target.name);
        let is_same_engine = plan.source.engine == plan.target.engine;
        ColumnLimits {
            is_required: !target.nullable,
            is_cast_by_server: verdict.is_some_and(|verdict| verdict.verdict == Fidelity::Lossy),
            needs_utf8: is_same_engine
                && !plan.target.has_unknown_encoding
                && source.is_some_and(|column| mapping::has_unknown_encoding(&plan.source, column))
                && !matches!(target.canonical, T::Bytes { .. }),
            storage: writer.storage_limits(target),
            key_bytes_max: { plan.target.engine.facts().keys.entry_bytes_max }
                .filter(|_| is_indexed && !is_same_engine),
        }
    }

    fn problems(&self, cell: &[u8]) -> impl Iterator<Item = ValueProblem> + use<> {
        let text = || std::str::from_utf8(cell);
        let exceeds_storage = self.storage.bytes_max.is_some_and(|max| cell.len() > max)
            || self
                .storage
                .can_encode
                .is_some_and(|can| !text().is_ok_and(can));
        let tests = [
            (self.is_cast_by_server, ValueProblem::Loss(Loss::TypeCast)),
            (
                self.needs_utf8 && text().is_err(),
                ValueProblem::Loss(Loss::InvalidText),
            ),
            (exceeds_storage, ValueProblem::StorageLimit),
            (
                self.key_bytes_max
                    .is_some_and(|max| cell.len() as u64 > max),
                ValueProblem::LongKey,
            ),
        ];
        tests
            .into_iter()
            .filter_map(|(applies, problem)| applies.then_some(problem))
    }
}

/// The path of a table's values from the source to the target.
pub(super) struct Pipeline {
    /// One decoder per source column, or none if cells are already canonical.
    decoders: Vec<CellDecoder>,
    pub transform: Transform,
    limits: Vec<ColumnLimits>,
}

/// A row in canonical form, with the loss at which a reader would stop in each cell.
pub(super) struct DecodedRow<'a> {
    pub cells: &'a [Option<&'a [u8]>],
    losses: &'a [Option<Loss>],
}

impl Pipeline {
    pub(super) fn new(
        context: ScanContext<'_>,
        salts: &BTreeMap<String, Vec<u8>>,
    ) -> Result<Pipeline, Failure> {
        let table = context.table;
        let transform = Transform::new(table, salts)?;
        let decoder = |(index, column): (u32, &Column)| {
            let verdict = transform
                .place_of(index)
                .and_then(|no| table.columns.get(no as usize));
            Some(context.decoders?(
                column,
                verdict.map_or(&[], |verdict| &verdict.losses),
            ))
        };
        let columns = table
            .rows()
            .copied_columns()
            .zip(table.written())
            .enumerate();
        Ok(Pipeline {
            decoders: (0..)
                .zip(table.source.copied_columns())
                .filter_map(decoder)
                .collect(),
            limits: columns
                .map(|(no, (row, target))| ColumnLimits::new(context, no, row, target))
                .collect(),
            transform,
        })
    }

    pub(crate) fn with_decoded<R>(
        &self,
        row: &[Option<&[u8]>],
        visit: impl FnOnce(&DecodedRow<'_>) -> R,
    ) -> R {
        if self.decoders.is_empty() {
            return visit(&DecodedRow {
                cells: row,
                losses: &[],
            });
        }
        let decoded = Vec::from_iter(
            row.iter()
                .zip(&self.decoders)
                .map(|(cell, decode)| cell.map(decode)),
        );
        visit(&DecodedRow {
            cells: &Vec::from_iter(decoded.iter().map(|cell| Some(&cell.as_ref()?.0[..]))),
            losses: &Vec::from_iter(decoded.iter().map(|cell| cell.as_ref()?.1)),
        })
    }

    /// Returns the problems of the output column `no`.
    pub(super) fn problems(&self, no: usize, row: &DecodedRow<'_>) -> Vec<ValueProblem> {
        let unread = self
            .transform
            .source_index(no)
            .and_then(|index| *row.losses.get(index)?);
        if unread == Some(Loss::StorageClass) {
            return vec![ValueProblem::Loss(Loss::StorageClass)];
        }
        let Ok(checked) = self.transform.detect_losses(no, row.cells) else {
            return vec![ValueProblem::RuleFailed];
        };
        let limits = &self.limits[no];
        // The rounding that a cast implies is part of that cast.
        let losses = checked
            .losses
            .into_iter()
            .filter(|_| !limits.is_cast_by_server);
        let mut problems = Vec::from_iter(unread.into_iter().chain(losses).map(ValueProblem::from));
        problems.dedup();
        problems.extend(checked.is_out_of_range.then_some(ValueProblem::OutOfRange));
        match &checked.written {
            Some(cell) => problems.extend(limits.problems(cell)),
            None if limits.is_required && problems.is_empty() => problems.push(ValueProblem::Null),
            None => {}
        }
        problems
    }
}

/// A resolution that has fit all unfit values of a column so far.
struct Candidate {
    resolution: Resolution,
    pipeline: Pipeline,
}

impl Candidate {
    /// Returns the resolutions that can be planned for the output column `no`, best first.
    fn all(context: ScanContext<'_>, no: usize) -> Vec<Candidate> {
        let ScanContext {
            spec, plan, table, ..
        } = context;
        let row = table.rows().copied_columns().nth(no);
        let (Some(column), Some(target)) = (
            row.and_then(|row| table.source_column(row)),
            table.written().nth(no),
        ) else {
            return Vec::new();
        };
        let planner = TrialPlanner {
            source: &plan.source,
            target: &plan.target,
            table: &table.source,
            existing: (!spec.makes_tables()).then_some(&table.target),
        };
        let candidate = |resolution: Resolution| {
            let mut spec = spec.clone();
            resolution.apply(&mut spec, &table.source.full_name(), &column.name);
            let table = &planner.plan_column(column, &spec).ok()?;
            let pipeline =
                Pipeline::new(ScanContext { table, ..context }, &BTreeMap::new()).ok()?;
            Some(Candidate {
                resolution,
                pipeline,
            })
        };
        possible_resolutions(context, column, target)
            .into_iter()
            .filter_map(candidate)
            .collect()
    }

    fn fits(&self, cell: &[u8]) -> bool {
        self.pipeline.with_decoded(&[Some(cell)], |row| {
            self.pipeline
                .problems(0, row)
                .iter()
                .all(|problem| problem.is_warning())
                && self.is_plausible(row)
        })
    }

    /// Returns false if a guessed unit gives an unlikely year.
    fn is_plausible(&self, row: &DecodedRow<'_>) -> bool {
        if !matches!(self.resolution, Resolution::StoredAs(form) if form.unit_ns().is_some()) {
            return true;
        }
        let written = self
            .pipeline
            .transform
            .detect_losses(0, row.cells)
            .ok()
            .and_then(|detected| detected.written);
        let date = written.and_then(|cell| date_parts(&cell));
        row.cells[0] == Some(b"0") || date.is_some_and(|(year, ..)| PLAUSIBLE_YEARS.contains(&year))
    }
}

/// Lists the settings that may let a column keep all its values. Those that keep its type are first.
fn possible_resolutions(
    context: ScanContext<'_>,
    source: &Column,
    target: &Column,
) -> Vec<Resolution> {
    use StoredForm as F;
    let (text, bytes) = (T::Text { max_chars: None }, T::Bytes { max_len: None });
    let (forms, types): (&[F], _) = match source.canonical {
        T::Date | T::DateTime { .. } => (&[F::Iso8601Local, F::Text], vec![text]),
        T::Timestamp { .. } => (&[F::Iso8601, F::Text], vec![text]),
        T::Bool | T::Int { .. } | T::Decimal { .. } => {
            (&[F::Number, F::Text, F::Bytes], vec![T::Numeric, text])
        }
        T::Bytes { .. } => (&[F::Bytes], vec![bytes]),
        // Such text needs its encoding, which only the user knows.
        _ if mapping::has_unknown_encoding(&context.plan.source, source) => (&[], vec![text]),
        _ => (&[F::Text, F::Bytes], vec![text, bytes]),
    };
    let mut all = Vec::new();
    if target.canonical.is_dated() {
        all.push(Resolution::InfiniteZeroDates);
        all.extend(EPOCH_UNITS.map(Resolution::StoredAs));
    }
    let dialect = context.plan.target.engine.dialect();
    // A type such as `interval` is transferred as text, but gives that text a meaning of its own.
    let parses_text = matches!(target.canonical, T::Text { .. }) && !dialect.is_called_text(target);
    if context.decoders.is_some() && !parses_text {
        all.extend(forms.iter().copied().map(Resolution::StoredAs));
    }
    let cast = |canonical| {
        dialect.column(
            &context.table.source,
            &[],
            &Column::new(&source.name, "", canonical),
        )
    };
    if context.spec.makes_tables() {
        all.extend(
            types
                .into_iter()
                .filter_map(cast)
                .map(|(_, native)| Resolution::Cast(native)),
        );
    }
    all
}

/// Scans the rows of one range.
pub struct Scanner<'a> {
    context: ScanContext<'a>,
    pipeline: Pipeline,
    /// The output columns that have problems, with their remaining candidates.
    columns: BTreeMap<usize, (ColumnProblems, Vec<Candidate>)>,
    filter: ColumnProblems,
    evidence: Evidence,
}

impl<'a> Scanner<'a> {
    /// `salts` are those of [`Transform::compile`].
    pub fn new(
        context: ScanContext<'a>,
        salts: &BTreeMap<String, Vec<u8>>,
    ) -> Result<Scanner<'a>, Failure> {
        Ok(Scanner {
            context,
            pipeline: Pipeline::new(context, salts)?,
            columns: BTreeMap::new(),
            filter: ColumnProblems::default(),
            evidence: Evidence::new(context.plan, context.table),
        })
    }

    /// Checks a batch of untransformed source rows.
    pub fn scan(&mut self, batch: &RowBatch) {
        let Scanner {
            context,
            pipeline,
            columns,
            filter,
            evidence,
        } = self;
        let transform = &pipeline.transform;
        for raw in Vec::from_iter(batch.cells()).chunks(batch.columns().max(1)) {
            pipeline.with_decoded(raw, |row| {
                let example = |value| Example {
                    key: transform.describe_key(row.cells),
                    value,
                };
                match transform.passes_filter(row.cells) {
                    Ok(true) => evidence.observe(row.cells),
                    Ok(false) => return,
                    Err(_) => {
                        return filter.add(
                            ValueProblem::RuleFailed,
                            1,
                            once_with(|| example(None)),
                        );
                    }
                }
                for no in 0..pipeline.limits.len() {
                    let problems = pipeline.problems(no, row);
                    if problems.is_empty() {
                        continue;
                    }
                    let index = transform.source_index(no);
                    let (found, candidates) = columns.entry(no).or_insert_with(|| {
                        (ColumnProblems::default(), Candidate::all(*context, no))
                    });
                    if let Some(cell) = index.and_then(|index| raw[index]) {
                        candidates.retain(|candidate| candidate.fits(cell));
                    }
                    let value = || transform.quote_value(no, row.cells[index?]?);
                    for problem in problems {
                        found.add(problem, 1, once_with(|| example(value())));
                    }
                }
            });
        }
    }

    /// Returns the columns that have problems.
    pub fn finish(self) -> Vec<ColumnProblems> {
        let table = self.context.table;
        let names = Vec::from_iter(
            table
                .rows()
                .copied_columns()
                .map(|column| table.source_name(&column.name)),
        );
        let columns = self
            .columns
            .into_iter()
            .map(|(no, (found, candidates))| ColumnProblems {
                column: names[no].to_owned(),
                resolutions: candidates
                    .into_iter()
                    .map(|candidate| candidate.resolution)
                    .collect(),
                ..found
            });
        let filter = Some(self.filter).filter(|filter| !filter.problems.is_empty());
        let mut found = Vec::from_iter(columns.chain(filter));
        merge_problems(&mut found, self.evidence.finish());
        found
    }
}
