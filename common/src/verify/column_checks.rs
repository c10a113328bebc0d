//! Selects the columns of two checks that do not rely on the copy's expressions: the servers' NULL
//! counts, and the comparison of the stored generated columns that the target computes.

use xxhash_rust::xxh3::xxh3_128;

use crate::base::glob_pattern::Pattern;
use crate::plan::TablePlan;
use crate::plan::data_loss::ColumnVerdict;
use crate::plan::loss_acceptance::Accepted;
use crate::row::digest::Digest;
use crate::schema::{Column, TableSchema};
use crate::spec::job::JobSpec;
use crate::spec::transform_rules::ColumnRule;

/// With `COUNT(*)`, this reaches SQLite's limit of result columns.
const COUNTED_COLUMNS_MAX: usize = 1_999;

/// Returns the columns whose NULLs a server counts, with their positions among the copied columns.
pub fn counted_columns(table: &TableSchema) -> impl Iterator<Item = (usize, &Column)> {
    let columns = table.copied_columns().enumerate();
    columns
        .filter(|(_, column)| column.nullable)
        .take(COUNTED_COLUMNS_MAX)
}

/// Returns whether a column is generated and stored. System versioning is not an expression.
pub(crate) fn is_stored_generated(column: &Column) -> bool {
    let generated = column.generated.as_ref();
    generated.is_some_and(|generated| {
        generated.stored && !["ROW START", "ROW END"].contains(&&*generated.expression)
    })
}

/// Reduces NULL counts by column position to their total and a weighted sum. The digests of a
/// table's parts add up to that of the table.
fn null_digest(counts: impl Iterator<Item = (usize, u64)>) -> Digest {
    counts.fold(Digest::default(), |total, (at, rows)| {
        let sum = xxh3_128(&(at as u64).to_le_bytes()).wrapping_mul(u128::from(rows));
        total + Digest { rows, sum }
    })
}

impl TablePlan {
    /// Returns the digest of the source's NULL counts, which are in the order of [`counted_columns`].
    pub fn source_null_digest(&self, nulls: &[u64]) -> Digest {
        let pairs = self.null_preserving_columns().zip(nulls);
        null_digest(pairs.filter_map(|(at, count)| Some((at?, *count))))
    }

    /// Returns the corresponding digest of the NULL counts of all written columns.
    pub fn target_null_digest(&self, nulls: &[u64]) -> Digest {
        let positions = self.null_preserving_columns().flatten();
        null_digest(positions.filter_map(|at| Some((at, *nulls.get(at)?))))
    }

    /// Returns the position of each counted source column in the written rows, or `None` if the job
    /// may create or remove its NULLs.
    fn null_preserving_columns(&self) -> impl Iterator<Item = Option<usize>> {
        counted_columns(&self.source)
            .map(|(at, column)| self.unchanged_position(at, column, ColumnVerdict::is_converted))
    }

    /// Returns the position in the written rows of the source's copied column `at`, unless the job
    /// drops it or may change its values.
    fn unchanged_position(
        &self,
        mut at: usize,
        column: &Column,
        is_converted: fn(&ColumnVerdict) -> bool,
    ) -> Option<usize> {
        if let Some(rule) = &self.rule {
            let own = rule.of(&column.name);
            if own.is_some_and(|own| own.drop || own.changes_values()) {
                return None;
            }
            let name = own.map_or(&*column.name, ColumnRule::name);
            at = self
                .rows()
                .copied_columns()
                .position(|column| column.name == name)?;
        }
        let is_changed = self.columns.get(at).is_some_and(|verdict| {
            verdict.unlike || is_converted(verdict) || verdict.loses_values()
        });
        (!is_changed).then_some(at)
    }

    /// Returns whether a generation expression may read a column whose values the job changes.
    fn changes_generation_inputs(&self, is_converted: fn(&ColumnVerdict) -> bool) -> bool {
        let generated = self
            .rows()
            .columns
            .iter()
            .filter_map(|column| column.generated.as_ref());
        generated
            .map(|generated| generated.expression.to_lowercase())
            .any(|expression| {
                self.source
                    .copied_columns()
                    .enumerate()
                    .any(|(at, column)| {
                        (expression.is_empty()
                            || mentions(&expression, &column.name.to_lowercase()))
                            && self.unchanged_position(at, column, is_converted).is_none()
                    })
            })
    }

    /// Returns whether a column of the rows is generated, and either side stores its values.
    pub fn has_stored_result(&self, column: &Column) -> bool {
        let is_virtual = column
            .generated
            .as_ref()
            .is_some_and(|generated| !generated.stored);
        is_stored_generated(column)
            || (is_virtual
                && self
                    .target
                    .column(&column.name)
                    .is_some_and(is_stored_generated))
    }

    /// Returns whether the target may compute other values for a generated column of the rows.
    pub fn may_recompute(&self, column: &Column, spec: &JobSpec) -> bool {
        let name = format!(
            "{}.{}",
            self.source.full_name(),
            self.source_name(&column.name)
        );
        // Generated values are compared without conversion, so a zero date would differ.
        let is_converted: fn(&ColumnVerdict) -> bool = if column.canonical.is_dated() {
            ColumnVerdict::is_converted
        } else {
            |verdict| !verdict.keeps_meaning()
        };
        accepts_generated_values(spec, &name)
            || self.changes_generation_inputs(is_converted)
            || (spec.has_recovery_target() && self.has_several_inputs(column))
    }

    /// If the change log omits one of several inputs, as with TOAST, a backup reads the generated
    /// value from the source. That value is exact only at the end of the backup.
    fn has_several_inputs(&self, column: &Column) -> bool {
        column.generated.as_ref().is_some_and(|generated| {
            let expression = generated.expression.to_lowercase();
            let columns = self.source.copied_columns();
            columns
                .filter(|column| mentions(&expression, &column.name.to_lowercase()))
                .count()
                > 1
        })
    }

    /// Returns a plan for reading only, whose rows end with the stored generated columns. Returns
    /// `None` if there is none to compare.
    pub fn with_generated_values(&self, spec: &JobSpec) -> Option<TablePlan> {
        let mut plan = None;
        for column in &self.rows().columns {
            if !self.has_stored_result(column) || self.may_recompute(column, spec) {
                continue;
            }
            let mut targets = self.target.columns.iter();
            let target = self
                .target
                .column(&column.name)
                .or_else(|| targets.find(|target| target.name.eq_ignore_ascii_case(&column.name)));
            let Some(target) = target.filter(|target| target.generated.is_some()) else {
                continue;
            };
            let plan = plan.get_or_insert_with(|| self.without_bounds());
            if plan.columns.len() == plan.rows().copied_columns().count() {
                plan.columns.push(ColumnVerdict::exact(&target.name));
            }
            read_last(&mut plan.source, self.source_name(&column.name));
            read_last(&mut plan.target, &target.name);
            if let Some(shaped) = &mut plan.shaped {
                read_last(shaped, &column.name);
            }
        }
        plan
    }
}

/// Returns whether the job exempts a generated column, given as `table.column` of the source.
pub(super) fn accepts_generated_values(spec: &JobSpec, name: &str) -> bool {
    let mut accepted = spec
        .accept
        .iter()
        .filter_map(|acceptance| acceptance.pattern_for(Accepted::GeneratedValues));
    accepted.any(|pattern| Pattern::stored(pattern).is_match(name))
}

fn mentions(expression: &str, name: &str) -> bool {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    expression.match_indices(name).any(|(at, _)| {
        !expression[..at].ends_with(is_word) && !expression[at + name.len()..].starts_with(is_word)
    })
}

/// Turns a generated column into the last copied column.
fn read_last(table: &mut TableSchema, name: &str) {
    if let Some(at) = table.columns.iter().position(|column| column.name == name) {
        let mut column = table.columns.remove(at);
        column.generated = None;
        table.columns.push(column);
    }
}
