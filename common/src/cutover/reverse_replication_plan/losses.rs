//! The losses of reverse replication: which are accepted, and which values remain a risk.

use super::{
    DISABLE_REVERSE_REMEDY, abbreviate_list, column_pairs, converts_rows, predict_reverse_plan,
    stored_target_table,
};
use crate::base::error_code::{Code, Failure};
use crate::base::glob_pattern::escape;
use crate::plan::data_loss::{ColumnVerdict, Loss};
use crate::plan::loss_acceptance::{Accepted, LossAcceptance};
use crate::plan::preflight_result::{Check, CheckScope};
use crate::plan::{Plan, TablePlan, naming};
use crate::schema::{CanonicalType, Column, StoredForm};
use crate::spec::job::JobSpec;

/// Losses that affect only rare values. The check lists them without raising a warning.
const RARE_LOSSES: [Loss; 7] = [
    Loss::ZeroDate,
    Loss::DateRange,
    Loss::NulInText,
    Loss::NotANumber,
    Loss::NegativeZero,
    Loss::StorageClass,
    Loss::InvalidText,
];

impl JobSpec {
    /// Returns whether the job replicates to, or verifies, a former source whose values it may round.
    pub fn rounds_in_reverse(&self) -> bool {
        self.accept.contains(&LossAcceptance::reverse_marker())
    }
}

impl TablePlan {
    /// Returns whether an accepted rounding can make distinct values of a column of the rows equal.
    pub fn rounds_column(&self, name: &str) -> bool {
        mapped_columns(self).any(|column| column.row.name == name && column.is_rounded())
    }
}

/// Returns what the reverse replication of job `spec` accepts, under the target's names. Only
/// rounding carries over: any other loss would discard what an application has written since.
pub(super) fn reverse_acceptances(
    spec: &JobSpec,
    plan: &Plan,
    tables: &[&TablePlan],
) -> Vec<LossAcceptance> {
    let is_carried = |acceptance: &LossAcceptance| {
        acceptance.loss == Loss::NumberRange && !acceptance.is_implied()
    };
    let carried = Vec::from_iter(spec.accept.iter().filter_map(|acceptance| {
        match acceptance.pattern_for(Accepted::ReverseRounding) {
            Some(pattern) => Some(LossAcceptance::conversion(
                Loss::NumberRange,
                pattern.to_owned(),
            )),
            None => is_carried(acceptance).then(|| acceptance.clone()),
        }
    }));
    let generated = spec
        .accept
        .iter()
        .filter(|acceptance| acceptance.loss == Accepted::GeneratedValues);
    let mut accepted = Vec::from_iter(generated.cloned());
    accepted.extend((!carried.is_empty()).then(LossAcceptance::reverse_marker));
    let default = naming::default_schema(&spec.source);
    let named = Vec::from_iter(carried.iter().filter(|acceptance| acceptance.column != "*"));
    for table in tables.iter().filter(|_| !named.is_empty()) {
        let (source, stored) = (&table.source, stored_target_table(table, plan).full_name());
        let schema = source.schema.as_ref().or(default.as_ref());
        let qualified = schema.map(|schema| format!("{schema}.{}", source.name));
        for (name, target) in column_pairs(table) {
            for acceptance in &named {
                let (loss, mut names) = (Loss::NumberRange, qualified.iter().chain([&source.name]));
                if names.any(|table| acceptance.covers(loss, table, name))
                    && !acceptance.covers(loss, &stored, &target.name)
                {
                    let column = escape(&format!("{stored}.{}", target.name));
                    accepted.push(LossAcceptance::conversion(loss, column));
                }
            }
        }
    }
    accepted.extend(carried);
    accepted
}

/// Returns the source columns that have less precision than their target columns, unless the job
/// accepts their rounding in reverse replication.
pub fn rounded_in_reverse(spec: &JobSpec, plan: &Plan) -> Vec<String> {
    let reverse = converts_rows(plan).then(|| predict_reverse_plan(spec, plan).ok());
    let mut names = Vec::new();
    for table in reverse.iter().flatten().flat_map(|plan| &plan.tables) {
        let columns = mapped_columns(table).filter(MappedColumn::needs_rounding);
        names.extend(
            columns.map(|column| format!("{}.{}", table.target.full_name(), column.target.name)),
        );
    }
    names
}

/// Returns whether reverse replication may round a value of the table.
fn may_round_values(table: &TablePlan) -> bool {
    mapped_columns(table).any(|column| column.is_rounded())
}

/// Returns whether the former source may store a value otherwise than it was written: rounded, or
/// with the members of a set in another order.
pub fn may_change_values(table: &TablePlan) -> bool {
    let is_set = |column: &Column| matches!(column.canonical, CanonicalType::Set { .. });
    mapped_columns(table)
        .any(|column| column.is_rounded() || (is_set(column.target) && !is_set(column.row)))
}

/// Returns whether the table can have values whose rounding the job does not accept.
pub fn needs_rounding(table: &TablePlan) -> bool {
    mapped_columns(table).any(|column| column.needs_rounding())
}

/// Builds the `way-back` check from the reverse replication plan. It lists the target values that
/// the source could not store.
pub fn check_reverse_plan(planned: Result<Plan, Failure>) -> Check {
    let (name, scope) = ("way-back", CheckScope::Both);
    let plan = match planned {
        Ok(plan) => plan,
        Err(failure) => {
            return Check::failed(name, scope, failure.code, failure.what)
                .means("writes to the target could not be replicated back to the source")
                .fix(DISABLE_REVERSE_REMEDY);
        }
    };
    let mut kinds = Vec::new();
    let mut is_usual = false;
    for loss in Loss::ALL {
        let columns = matching_columns(&plan, |column| {
            let mut losses = column.verdict.losses.iter();
            losses.any(|possible| {
                possible.loss == *loss
                    && !(*loss == Loss::NumberRange
                        && column.is_rounded()
                        && !column.may_overflow())
            })
        });
        if let Some(columns) = abbreviate_list(&columns) {
            is_usual |= !RARE_LOSSES.contains(loss);
            kinds.push(format!("{loss} ({columns})"));
        }
    }
    let nulls = matching_columns(&plan, |column| {
        column.row.nullable && !column.target.nullable && column.verdict.unlike
    });
    if let Some(columns) = abbreviate_list(&nulls) {
        is_usual = true;
        kinds.push(format!("NULL ({columns})"));
    }
    if kinds.is_empty() {
        let found = if plan.tables.iter().any(may_round_values) {
            "reverse replication rounds the digits that the source cannot store"
        } else {
            "the source can store every value that the target accepts"
        };
        return Check::passed(name, scope, found);
    }
    let found = format!(
        "the target accepts values that the source columns cannot store: {}",
        kinds.join(", ")
    );
    let impact = "such a value on the target prevents failback until you correct its row; \
         applications keep running";
    if is_usual {
        let mut check = Check::warning(name, scope, Code::NotRepresentable, found).means(impact);
        if plan.tables.iter().any(needs_rounding) {
            check = check.fix("-- to round times and numbers as the source itself would, accept reverse-rounding:*");
        }
        check
    } else {
        Check::passed(name, scope, found).means(impact)
    }
}

struct MappedColumn<'a> {
    row: &'a Column,
    target: &'a Column,
    verdict: &'a ColumnVerdict,
}

impl MappedColumn<'_> {
    /// Returns whether rounding is accepted, or `None` if no value has digits to round.
    fn rounding(&self) -> Option<bool> {
        use CanonicalType as T;
        let scale = |column: &Column| match column.canonical {
            T::Time { fraction } | T::DateTime { fraction } | T::Timestamp { fraction } => {
                Some(usize::from(fraction))
            }
            T::Decimal { scale, .. } => Some(usize::from(scale)),
            T::Numeric | T::Float32 | T::Float64 => None,
            _ => Some(0),
        };
        let scales = scale(self.row).zip(scale(self.target));
        let has_digits = self.verdict.is_converted()
            || (self.target.stored_as == Some(StoredForm::Number)
                && !matches!(self.target.canonical, T::Int { .. }))
            || scales.is_none_or(|(from, to)| from > to);
        let mut losses = self.verdict.losses.iter();
        losses
            .find(|possible| has_digits && possible.loss == Loss::NumberRange)
            .map(|possible| possible.accepted)
    }

    fn is_rounded(&self) -> bool {
        self.rounding() == Some(true)
    }

    fn may_overflow(&self) -> bool {
        matches!(
            self.target.canonical,
            CanonicalType::Int { .. } | CanonicalType::Decimal { .. }
        )
    }

    fn needs_rounding(&self) -> bool {
        self.rounding() == Some(false)
    }
}

fn mapped_columns(table: &TablePlan) -> impl Iterator<Item = MappedColumn<'_>> {
    let pairs = table
        .rows()
        .copied_columns()
        .zip(table.target.copied_columns());
    pairs
        .zip(&table.columns)
        .map(|((row, target), verdict)| MappedColumn {
            row,
            target,
            verdict,
        })
}

/// Returns the qualified names, on the original target, of the columns that match the predicate.
fn matching_columns(plan: &Plan, predicate: impl Fn(&MappedColumn<'_>) -> bool) -> Vec<String> {
    let mut names = Vec::new();
    for table in &plan.tables {
        for column in mapped_columns(table).filter(&predicate) {
            let name = table.source_name(&column.row.name);
            names.push(format!("{}.{name}", table.source.full_name()));
        }
    }
    names
}
