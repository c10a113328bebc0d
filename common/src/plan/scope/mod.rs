//! The scope of a job: the rows and columns of each table that it owns on each side.
//!
//! A job never changes, deletes or blocks a row outside its scope, and never reports one as a
//! difference. The scope is a function of the plan, so all workers agree on it.

mod active_rows;
mod claims;
mod inherited_rules;
mod partitions;
mod predicate;
mod shard_filters;
mod target_filter;
mod translation;

use std::borrow::Cow;

pub use self::active_rows::{ActiveRows, RowOverlap};
pub(super) use self::partitions::inherit_filters;
pub use self::predicate::RowPredicate;
use self::predicate::{ColumnTest, ValueTest};
pub(super) use self::shard_filters::add_shard_filters;
pub use self::target_filter::TargetFilter;
use super::data_loss::{ColumnVerdict, Loss};
use super::mapping::refresh_accepted_losses;
use super::partitioner::TableSplit;
use super::{Plan, TablePlan};
use crate::engine::predicate_syntax::is_canonical_uuid;
use crate::row::partition_hash::HashedType;
use crate::schema::{CanonicalType, Column, Engine, TableSchema};
use crate::spec::job::{FollowMode, JobPurpose, JobSpec};
use crate::transform::expression::Expression;

/// The rows and columns of one table that a job owns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableScope {
    pub source: RowScope,
    pub target: RowScope,
    /// A condition that all of the job's target rows satisfy, even if `target` is unknown.
    pub target_bound: Option<RowPredicate>,
    /// The target columns that the job writes.
    pub columns: Vec<String>,
}

/// The rows that a job owns on one side.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RowScope {
    #[default]
    All,
    Matching(RowPredicate),
    /// The target rows that pass a filter without an SQL form; see [`RowScope::filter`].
    Evaluated,
    /// No SQL condition tells the job's rows from others. The job owns only the rows that it can
    /// prove that it wrote.
    Unknown,
}

impl RowScope {
    pub fn is_all(&self) -> bool {
        matches!(self, RowScope::All)
    }

    pub fn is_unknown(&self) -> bool {
        matches!(self, RowScope::Unknown)
    }

    pub fn predicate(&self) -> Option<&RowPredicate> {
        match self {
            RowScope::Matching(predicate) => Some(predicate),
            RowScope::All | RowScope::Evaluated | RowScope::Unknown => None,
        }
    }

    /// Compiles the filter that workers must apply to the table's target rows, if there is one.
    pub fn filter(&self, table: &TablePlan) -> Option<TargetFilter> {
        match self {
            RowScope::Evaluated => TargetFilter::compile(table),
            _ => None,
        }
    }
}

impl Plan {
    /// Returns what the job owns of a table, which must have its column verdicts. This parses the
    /// table's filter, so callers keep the result.
    pub fn scope(&self, spec: &JobSpec, table: &TablePlan) -> TableScope {
        let table = &*with_stated_acceptances(table, spec);
        let filter = table.rule.as_ref().and_then(|rule| rule.filter.as_deref());
        let source = match table.source_predicate(self.source.engine) {
            Some(predicate) => RowScope::Matching(predicate),
            None if filter.is_some_and(|text| text.trim() != "true") => RowScope::Unknown,
            None => RowScope::All,
        };
        let columns = table.written().map(|column| column.name.clone()).collect();
        if spec.fills_shard() {
            // A row of another shard is a difference.
            return TableScope {
                source,
                target: RowScope::All,
                target_bound: None,
                columns,
            };
        }
        let is_archived = self.target.archive.is_some();
        let target_bound = table
            .target_predicate(self.target.engine)
            .filter(|_| !is_archived);
        let name = table.source.full_name();
        let is_known = match spec.purpose {
            _ if is_archived => true,
            _ if self.strategy.shared_tables.contains(&name) => false,
            // Every repair has the target mode append.
            JobPurpose::Repair(_) => true,
            _ if spec.shares_tables() => self.strategy.claimed_tables.contains(&name),
            _ => !spec.has_rows() || filter.is_none() || target_bound.is_some(),
        };
        // Without a predicate, rows that other writers add later would count as the job's.
        let needs_predicate = spec.moves_rows() && spec.shares_tables() && !is_archived;
        let target = match target_bound.clone() {
            Some(predicate) if is_known => RowScope::Matching(predicate),
            None if is_known && !needs_predicate => {
                let is_exact =
                    TargetFilter::compile(table).is_some_and(|filter| filter.is_exact(table));
                match is_exact && !is_archived && !source.is_all() {
                    true => RowScope::Evaluated,
                    false => RowScope::All,
                }
            }
            _ => RowScope::Unknown,
        };
        TableScope {
            source,
            target,
            target_bound,
            columns,
        }
    }

    /// Returns whether a table is copied at a known log position, so that CDC applies each change
    /// exactly once. An idempotent replay needs a key, and would overwrite another writer's row.
    pub fn pins_copy(&self, table: &TablePlan) -> bool {
        self.follow != FollowMode::Off
            && self.log_gap(table).is_none()
            && (table.change_key().is_empty()
                || (table.split == TableSplit::Whole
                    && self.source.archive.is_none()
                    && self.is_shared(table)))
    }

    /// Returns whether the plan lists the table as one of unknown ownership.
    pub fn is_shared(&self, table: &TablePlan) -> bool {
        let shared = &self.strategy.shared_tables;
        !shared.is_empty() && shared.contains(&table.source.full_name())
    }

    /// Returns whether the job can tell the rows that it copied from all others, in every table.
    pub fn identifies_copied_rows(&self, spec: &JobSpec) -> bool {
        let claimed = &self.strategy.claimed_tables;
        let is_identified =
            |table: &TablePlan| table.has_filter() && claimed.contains(&table.source.full_name());
        !spec.shares_tables() || (!claimed.is_empty() && self.tables.iter().all(is_identified))
    }
}

/// Returns a source table's filter if it can be expected, before planning, to identify the job's
/// target rows in SQL.
pub fn identifying_filter(spec: &JobSpec, table: &TableSchema) -> Option<RowPredicate> {
    let rule = spec.rule_of(table);
    let filter = translation::translate_filter(&spec.expected_filter(table)?, table)?;
    let unchanged = |test: &ColumnTest| {
        rule.and_then(|rule| rule.of(&test.column.name))
            .is_none()
            .then(|| test.column.clone())
    };
    let predicate = RowPredicate::bind(&filter, spec.source.engine()?, &unchanged)?;
    let is_claimed = (spec.is_sharded() || predicate.selects_values(table))
        && !spec.is_merged_without_shards()
        && !spec.overwrite_active_target;
    (is_claimed || !spec.shares_tables()).then_some(predicate)
}

/// A verification is planned as if every loss were accepted, but must have its migration's scope.
fn with_stated_acceptances<'a>(table: &'a TablePlan, spec: &JobSpec) -> Cow<'a, TablePlan> {
    if spec.moves_rows() || !table.has_filter() {
        return Cow::Borrowed(table);
    }
    let mut stated = table.without_bounds();
    // The target of a verification lists only the compared columns.
    let mut rows = table.rows().clone();
    rows.columns.retain(|column| column.generated.is_none());
    refresh_accepted_losses(&rows, &rows, &mut stated.columns, spec);
    Cow::Owned(stated)
}

impl TablePlan {
    /// Returns whether the row filter, if any, reads only the key, which every change log has.
    pub fn filters_by_key(&self) -> bool {
        let Some(filter) = self.rule.as_ref().and_then(|rule| rule.filter.as_ref()) else {
            return true;
        };
        let key = self.source.change_key();
        let is_key = |at: usize| {
            self.source
                .copied_columns()
                .nth(at)
                .is_some_and(|column| key.contains(&column.name))
        };
        Expression::compile(filter, &self.source).is_ok_and(|filter| filter.uses().all(is_key))
    }

    /// Returns the row filter as a predicate on the source table, if it has an exact SQL form.
    pub fn source_predicate(&self, engine: Engine) -> Option<RowPredicate> {
        self.bind_filter(engine, &|test| {
            let is_coerced = self.verdict(&test.column).is_some_and(|verdict| {
                let mut losses = verdict.losses.iter();
                verdict.encoding.is_some()
                    || losses
                        .any(|possible| possible.accepted && possible.loss == Loss::StorageClass)
            });
            let is_read_as_stored = !is_coerced && test.column.stored_as.is_none();
            (is_read_as_stored || test.test == ValueTest::Never).then(|| test.column.clone())
        })
    }

    /// Returns the row filter as a predicate on the target table, if the tested values arrive
    /// unchanged. Every row of the job satisfies it; [`Plan::scope`] decides whether the converse holds.
    pub fn target_predicate(&self, engine: Engine) -> Option<RowPredicate> {
        self.bind_filter(engine, &|test| {
            let rule = self.rule.as_ref()?.of(&test.column.name);
            let target = self.target_column(&test.column.name)?;
            let is_changed = rule.is_some_and(|rule| rule.changes_values())
                || self
                    .verdict(&test.column)
                    .is_some_and(|verdict| may_change_result(test, verdict, target));
            let mut target = target.clone();
            if engine.facts().takes_any_value {
                // The type of an existing column is only inferred from the values that it holds.
                target.canonical.clone_from(&test.column.canonical);
            }
            (!is_changed).then_some(target)
        })
    }

    fn bind_filter(
        &self,
        engine: Engine,
        resolve: &dyn Fn(&ColumnTest) -> Option<Column>,
    ) -> Option<RowPredicate> {
        let filter = self.rule.as_ref()?.filter.as_ref()?;
        RowPredicate::bind(
            &translation::translate_filter(filter, &self.source)?,
            engine,
            resolve,
        )
    }

    fn verdict(&self, source: &Column) -> Option<&ColumnVerdict> {
        let target = self.target_column(&source.name)?;
        self.columns.get(
            self.written()
                .position(|column| column.name == target.name)?,
        )
    }
}

/// Returns whether a test may have another result for a value once it is stored in `target`.
fn may_change_result(test: &ColumnTest, verdict: &ColumnVerdict, target: &Column) -> bool {
    let reads_any_text =
        matches!(test.test, ValueTest::TextOrder(..)) || test.hashed == Some(HashedType::Text);
    let is_text = reads_any_text || matches!(test.test, ValueTest::Strings(_));
    let changes_value = |loss: Loss| match loss {
        // An integer either fits another integer type or stops the job.
        Loss::NumberRange => false,
        Loss::TypeCast => is_text,
        // The values that pass are the filter's own literals.
        Loss::NulInText | Loss::InvalidText => test.is_negated || reads_any_text,
        // The filter sees the converted value.
        Loss::StorageClass => false,
        _ => test.is_negated || test.test != ValueTest::Never,
    };
    // A UUID type normalizes its input, and CHAR drops trailing spaces.
    let is_uuid = |column: &Column| column.canonical == CanonicalType::Uuid;
    let is_normalized = match &test.test {
        ValueTest::Strings(values) if test.column.native_type != target.native_type => {
            let is_respelled = |value: &String| {
                value.ends_with(' ') || (is_uuid(target) && !is_canonical_uuid(value))
            };
            values.iter().any(is_respelled)
        }
        _ => reads_any_text && is_uuid(target) && !is_uuid(&test.column),
    };
    is_normalized
        || verdict.unlike
        || (verdict.is_converted() && test.test != ValueTest::Never)
        || verdict.changing_losses().any(changes_value)
}
