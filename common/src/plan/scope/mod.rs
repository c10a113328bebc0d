//! The scope of a job: the rows and columns of each table that it owns on each side.
//!
//! A job never changes, deletes or blocks a row outside its scope, and never reports one as a
//! difference. The scope is a function of the plan, so all workers agree on it.

mod predicate;
mod translation;

pub use self::predicate::RowPredicate;
use self::predicate::{ColumnTest, ValueTest};
use super::data_loss::{ColumnVerdict, Loss};
use super::{Plan, TablePlan};
use crate::engine::predicate_syntax::is_canonical_uuid;
use crate::schema::{CanonicalType, Column, Engine};
use crate::spec::job::{JobSpec, TargetContents};

/// The rows and columns of one table that a job owns.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TableScope {
    pub source: RowScope,
    pub target: RowScope,
    /// The target columns that the job writes.
    pub columns: Vec<String>,
}

/// The rows that a job owns on one side.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum RowScope {
    #[default]
    All,
    Matching(RowPredicate),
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
            RowScope::All | RowScope::Unknown => None,
        }
    }
}

impl Plan {
    /// Returns what the job owns of a table, which must have its column verdicts. This parses the
    /// table's filter, so callers keep the result.
    pub fn scope(&self, spec: &JobSpec, table: &TablePlan) -> TableScope {
        let source = match table.source_predicate(self.source.engine) {
            Some(predicate) => RowScope::Matching(predicate),
            None if table.has_filter() => RowScope::Unknown,
            None => RowScope::All,
        };
        let is_claimed = || {
            self.strategy
                .claimed_tables
                .contains(&table.source.full_name())
        };
        let target = match (
            spec.target_contents(),
            table.target_predicate(self.target.engine),
        ) {
            _ if self.target.archive.is_some() => RowScope::All,
            (TargetContents::Shared, Some(predicate)) if is_claimed() => {
                RowScope::Matching(predicate)
            }
            (TargetContents::Shared, _) => RowScope::Unknown,
            (_, Some(predicate)) => RowScope::Matching(predicate),
            (TargetContents::Loaded, None) if table.has_filter() => RowScope::Unknown,
            (_, None) => RowScope::All,
        };
        let columns = table.written().map(|column| column.name.clone()).collect();
        TableScope {
            source,
            target,
            columns,
        }
    }
}

impl TablePlan {
    /// Returns the row filter as a predicate on the source table, if it has an exact SQL form.
    pub fn source_predicate(&self, engine: Engine) -> Option<RowPredicate> {
        self.bind_filter(engine, &|test| {
            let is_coerced = self.verdict(&test.column).is_some_and(|verdict| {
                let mut losses = verdict.losses.iter();
                verdict.encoding.is_some()
                    || losses.any(|it| it.accepted && it.loss == Loss::StorageClass)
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
            (!is_changed).then(|| target.clone())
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
        self.columns
            .get(self.written().position(|it| it.name == target.name)?)
    }
}

/// Returns whether a test may have another result for a value once it is stored in `target`.
fn may_change_result(test: &ColumnTest, verdict: &ColumnVerdict, target: &Column) -> bool {
    let is_text = matches!(test.test, ValueTest::Strings(_));
    let changes_value = |loss: Loss| match loss {
        Loss::RowIdentity => false,
        // An integer either fits another integer type or stops the job.
        Loss::NumberRange => false,
        Loss::TypeCast => is_text,
        _ => true,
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
        _ => false,
    };
    is_normalized
        || verdict.unlike
        || (verdict.is_converted() && test.test != ValueTest::Never)
        || verdict
            .losses
            .iter()
            .any(|it| it.accepted && changes_value(it.loss))
}
