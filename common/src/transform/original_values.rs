//! Compares a side that was copied with an accepted loss, and still has the original values, with its
//! copy. An original value counts as what the copy has made of it, so that a sync keeps it.

use std::borrow::Cow;

use super::target_value_checks::{ValueCheck, ValueFit};
use crate::plan::TablePlan;
use crate::plan::data_loss::Loss;
use crate::row::conversion::{Converter, is_all_zero_date};
use crate::schema::EndpointFacts;
use crate::spec::job::JobSpec;

/// The checks of the initial copy, for the columns of reverse replication that are known to differ.
/// They change only values that the active side cannot store, so they hide no write to that side.
#[derive(Debug)]
pub struct OriginalValues {
    checks: Vec<(usize, ValueCheck)>,
    /// The forward and the reverse conversion, which together move a time that clocks skipped.
    round_trips: Vec<(usize, Converter, Converter)>,
    restores_zero_dates: bool,
}

impl OriginalValues {
    /// Makes all columns of a `table` of reverse replication comparable. A value that the inactive side
    /// stores in another notation then differs, and is merely written again.
    pub fn take(table: &mut TablePlan, spec: &JobSpec, active: &EndpointFacts) -> OriginalValues {
        let (mut checks, mut verdicts) = (Vec::new(), std::mem::take(&mut table.columns));
        let mut round_trips = Vec::new();
        let columns = table.rows().copied_columns().zip(table.written());
        for (at, ((row, original), verdict)) in columns.zip(&mut verdicts).enumerate() {
            if !row.canonical.rounds_to(&original.canonical) {
                verdict
                    .losses
                    .retain(|possible| possible.loss != Loss::TypeCast);
            }
            if !std::mem::take(&mut verdict.unlike) {
                continue;
            }
            round_trips.extend(verdict.converter().and_then(|reverse| {
                let forward = reverse.inverse(&table.source_column(row)?.canonical)?;
                Some((at, forward, reverse))
            }));
            let is_possible = |loss: &Loss| match loss {
                Loss::NumberRange if row.canonical.is_dated() => true,
                Loss::NumberRange | Loss::TextLength | Loss::NotAMember => !verdict.is_converted(),
                _ => {
                    (*loss == Loss::ZeroDate || !verdict.is_converted())
                        && active.engine.dialect().refuses(*loss, row, &active.version)
                }
            };
            let losses = Loss::ALL.iter().copied().filter(is_possible);
            checks.extend(
                losses.filter_map(|loss| Some((at, ValueCheck::new(loss, true, original, row)?))),
            );
        }
        table.columns = verdicts;
        OriginalValues {
            checks,
            round_trips,
            restores_zero_dates: spec.infinite_zero_dates,
        }
    }

    /// Returns a row of the inactive side as the initial copy has written it.
    pub(crate) fn as_copied<'a>(&self, row: &[Option<&'a [u8]>]) -> Vec<Option<Cow<'a, [u8]>>> {
        let mut cells = Vec::from_iter(row.iter().map(|cell| cell.map(Cow::Borrowed)));
        for (at, check) in &self.checks {
            let fit = match cells[*at].as_deref() {
                Some(cell) if !(self.restores_zero_dates && is_all_zero_date(cell)) => {
                    check.look(cell)
                }
                _ => continue,
            };
            let ValueFit::Becomes(changed) = fit else {
                continue;
            };
            let changed = changed.map(Cow::into_owned);
            cells[*at] = changed.map(Cow::Owned);
        }
        for (at, forward, reverse) in &self.round_trips {
            let Some(cell) = cells[*at].take() else {
                continue;
            };
            // A value that the conversion does not recognize was copied as NULL.
            let Some(copied) = forward.apply(&cell).map(Cow::into_owned) else {
                continue;
            };
            let returned = reverse.apply(&copied).map(Cow::into_owned);
            cells[*at] = Some(returned.map_or(cell, Cow::Owned));
        }
        cells
    }
}
