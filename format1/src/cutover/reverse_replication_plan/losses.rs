//! The losses of reverse replication: which are accepted, and which values remain a risk.

use super::{column_pairs, stored_target_table};
use crate::base::glob_pattern::escape;
use crate::plan::data_loss::{ColumnVerdict, Loss, LossAcceptance};
use crate::plan::{Plan, TablePlan, naming};
use crate::schema::{CanonicalType, Column, StoredForm};
use crate::spec::job::JobSpec;

/// Returns what the reverse replication of job `spec` accepts, under the target's names. Only
/// rounding carries over: any other loss would discard what an application has written since.
pub(super) fn reverse_acceptances(
    spec: &JobSpec,
    plan: &Plan,
    tables: &[&TablePlan],
) -> Vec<LossAcceptance> {
    // The Raft logs of older versions expect a job without these acceptances.
    let is_carried = |it: &LossAcceptance| {
        plan.strategy.syncs_tables && it.loss == Loss::NumberRange && !it.is_implied()
    };
    let carried =
        Vec::from_iter(
            spec.accept
                .iter()
                .filter_map(|it| match it.reverse_rounded_columns() {
                    Some(pattern) => Some(LossAcceptance {
                        loss: Loss::NumberRange,
                        column: pattern.to_owned(),
                    }),
                    None => is_carried(it).then(|| it.clone()),
                }),
        );
    let generated = spec
        .accept
        .iter()
        .filter(|it| it.generated_columns().is_some());
    let mut accepted = Vec::from_iter(generated.cloned());
    accepted.extend((!carried.is_empty()).then(LossAcceptance::reverse_marker));
    let default = naming::default_schema(&spec.source);
    let named = Vec::from_iter(carried.iter().filter(|it| it.column != "*"));
    for table in tables.iter().filter(|_| !named.is_empty()) {
        let (source, stored) = (&table.source, stored_target_table(table, plan).full_name());
        let schema = source.schema.as_ref().or(default.as_ref());
        let qualified = schema.map(|schema| format!("{schema}.{}", source.name));
        for (name, target) in column_pairs(table) {
            for acceptance in &named {
                let (loss, mut names) = (acceptance.loss, qualified.iter().chain([&source.name]));
                if names.any(|it| acceptance.covers(loss, it, name))
                    && !acceptance.covers(loss, &stored, &target.name)
                {
                    let column = escape(&format!("{stored}.{}", target.name));
                    accepted.push(LossAcceptance { loss, column });
                }
            }
        }
    }
    accepted.extend(carried);
    accepted
}

/// Returns whether the former source may store a value otherwise than it was written: rounded, or
/// with the members of a set in another order.
pub(crate) fn may_change_values(table: &TablePlan) -> bool {
    let is_set = |column: &Column| matches!(column.canonical, CanonicalType::Set { .. });
    mapped_columns(table).any(|it| it.is_rounded() || (is_set(it.target) && !is_set(it.row)))
}

/// Returns whether the table can have values whose rounding the job does not accept.
pub(crate) fn needs_rounding(table: &TablePlan) -> bool {
    mapped_columns(table).any(|column| column.needs_rounding())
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
            || self.target.stored_as == Some(StoredForm::Number)
            || scales.is_none_or(|(from, to)| from > to);
        let mut losses = self.verdict.losses.iter();
        losses
            .find(|it| has_digits && it.loss == Loss::NumberRange)
            .map(|it| it.accepted)
    }

    fn is_rounded(&self) -> bool {
        self.rounding() == Some(true)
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
