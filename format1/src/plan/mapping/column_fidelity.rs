//! Computes each column's fidelity verdict from the ranges of its source and target types, and from
//! each engine's handling of special values (NUL bytes, NaN, zero dates, -0).

use super::accepted_losses::AcceptanceMatcher;
use super::casts::{TableOrigin, find_origin};
use crate::plan::data_loss::{ColumnVerdict, Loss};
use crate::plan::naming;
use crate::schema::TableSchema;
use crate::spec::job::JobSpec;

/// Updates the accepted flags in existing verdicts from the job's current options. A lossy cast
/// stays accepted, because rows have already been written with it.
pub fn refresh_accepted_losses(
    rows: &TableSchema,
    target: &TableSchema,
    verdicts: &mut [ColumnVerdict],
    spec: &JobSpec,
) {
    let default = naming::default_schema(&spec.source);
    let mut accepted = AcceptanceMatcher::new(spec);
    let origin = find_origin(spec, rows);
    let pairs = rows.columns.iter().zip(&target.columns);
    let copied = pairs.filter(|(_, target)| target.generated.is_none());
    for ((source, _), verdict) in copied.zip(verdicts) {
        let names = acceptance_names(&origin, &source.name, rows, default.as_deref());
        let losses: Vec<Loss> = verdict
            .losses
            .iter()
            .map(|possible| possible.loss)
            .collect();
        let flags = accepted.meet(&names, &losses);
        for (possible, flag) in verdict.losses.iter_mut().zip(flags) {
            possible.accepted = flag || possible.loss == Loss::TypeCast;
        }
    }
}

/// Returns the names by which `--accept` can refer to a column, with the preferred name first.
fn acceptance_names(
    origin: &TableOrigin<'_>,
    shaped: &str,
    table: &TableSchema,
    default: Option<&str>,
) -> Vec<String> {
    let column = origin.column(shaped);
    let mut names = vec![format!("{}.{column}", origin.full_name)];
    match (&table.schema, default) {
        (Some(_), _) => names.push(format!("{}.{column}", table.name)),
        (None, Some(schema)) => names.push(format!("{schema}.{}.{column}", table.name)),
        (None, None) => {}
    }
    names
}
