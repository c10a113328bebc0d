//! Compares the stored generated columns of a table that a job without CDC has read back.
//!
//! The source may have changed since the copy, so rows are paired by all their copied values. The
//! generated values of such a pair must be equal.

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::glob_pattern::escape;
use common::base::shell_quoting::shell_word;
use common::protocol::task::CompareResult;
use common::verify::row_diff::RowMismatch;
use common::verify::schema_drift_and_failures::describe_key;
use common::verify::{DifferenceKind, RowDifference};
use connector_base::{Error, Result};

use super::range_comparison::FirstPass;
use super::range_hashing::RangeReader;
use super::row_samples::RowSamples;

pub(super) async fn compare(copied: &RangeReader<'_>) -> Result<CompareResult> {
    let mut compared = CompareResult::default();
    let Some(range) = copied.with_generated_values(true) else {
        return Ok(compared);
    };
    let pass = match Box::pin(FirstPass::run(&range)).await {
        Err(error)
            if error.failure.code == Code::SourceFailed
                && error.class == ErrorClass::Permanent
                && copied.ctx.plan()?.snapshot =>
        {
            // DDL after the snapshot leaves the copy valid, but the table unverified.
            tracing::warn!(%error, "cannot read the source's generated values");
            (compared.at_source.rows, compared.written_since) = (1, true);
            return Ok(compared);
        }
        pass => pass?,
    };
    let paired = |row: RowMismatch| (row.class == DifferenceKind::Different).then_some(row);
    let first = pass.mismatches.filter_map(paired).await?.first(1).await?;
    if first.is_empty() {
        compared.counts.in_flight = pass.mismatches.counts.extra;
        return Ok(compared);
    }
    let listed = RowSamples::new(&first).describe(&range, &first).await?;
    Err(difference_error(copied, &listed))
}

/// Returns whether a row differs, but only in columns that the target computes.
pub(super) fn explains(copied: &RangeReader<'_>, row: &RowDifference) -> bool {
    let is_copied = |name: &str| {
        copied
            .table
            .rows()
            .copied_columns()
            .any(|column| column.name == name)
    };
    !row.columns.is_empty()
        && !row
            .columns
            .iter()
            .any(|difference| is_copied(&difference.column))
}

pub(crate) fn difference_error(copied: &RangeReader<'_>, listed: &[RowDifference]) -> Error {
    let (table, key) = (copied.table.source.full_name(), copied.table.change_key());
    let mut what = format!("table {table}: the target computes other generated values");
    let mut flags = String::new();
    if let Some(mut row) = listed.first().cloned() {
        row.key
            .retain(|(name, _)| key.is_empty() || key.contains(name));
        what.push_str(&format!("; for example, where {}", describe_key(&row)));
        for found in &row.columns {
            let name = copied.table.source_name(&found.column);
            let [old, new] =
                [&found.source, &found.target].map(|value| value.as_deref().unwrap_or("NULL"));
            what.push_str(&format!(", {name} is {new} instead of {old}"));
            let code = format!("generated-values:{}", escape(&format!("{table}.{name}")));
            flags.push_str(&format!(" --accept {}", shell_word(&code)));
        }
    }
    let cause = "otherwise, look for a time zone, locale or function that differs from the one \
                 with which the source computed its values";
    let failure = Failure::new(Code::Differences, what)
        .fix(format!("to keep the target's values, resume with{flags}"))
        .fix(cause);
    Error::refused(failure)
}
