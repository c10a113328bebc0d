//! JSON report of `sterna verify`. Within one `api_version`, fields may be added but are never
//! changed or removed.

use common::base::failure_json::API_VERSION;
use common::verify::RowDifference;
use serde_json::{Value, json as object};

use super::{VerifyOutcome, VerifyReport};

/// Renders the verification report as one JSON object.
pub fn render_json(report: &VerifyReport<'_>) -> Value {
    let (status, verify) = (report.status, report.verify);
    let (at_source, at_target) = report.row_counts();
    let failure = report.failure();
    let error = failure.map(|failure| {
        common::base::failure_json::failure_to_json(&failure, report.exit_code())["error"].clone()
    });
    let listed = report
        .differences()
        .map(|(table, diff)| difference_json(table, diff));
    object!({
        "api_version": API_VERSION,
        "kind": "verify-report",
        "job": status.job,
        "uid": status.uid,
        "source": status.source,
        "target": status.target,
        "outcome": match report.outcome() {
            VerifyOutcome::Equal => "equal",
            VerifyOutcome::RowsDiffer | VerifyOutcome::SchemaDiffers => "different",
            VerifyOutcome::Inconclusive => "inconclusive",
        },
        "summary": report.summary(),
        "inventory": report.inventory,
        "seconds": report.elapsed().as_secs_f64(),
        "rows_source": at_source,
        "rows_target": at_target,
        "counts": report.counts(),
        "sampled": verify.sampled,
        "selected_columns": verify.selected_columns,
        "tables": tables_json(report),
        "schema_differences": verify.schema,
        "differences": listed.collect::<Vec<Value>>(),
        "differences_untold": verify.untold,
        "objects": status.objects,
        "notes": status.notes,
        "plan": report.plan,
        "error": error,
        "next_steps": report.next_steps(),
        "exit_code": report.exit_code(),
    })
}

fn tables_json(report: &VerifyReport<'_>) -> Vec<Value> {
    let pairs = report.status.tables.iter().zip(&report.verify.tables);
    let tables = pairs.map(|(table, verdict)| {
        object!({
            "table": table.name,
            "target": table.target,
            "rows_source": verdict.at_source.rows,
            "rows_target": verdict.at_target.rows,
            "digest_source": verdict.at_source.to_string(),
            "digest_target": verdict.at_target.to_string(),
            "ranges": verdict.ranges,
            "ranges_done": verdict.ranges_done,
            "counts": verdict.counts,
            "uncompared_columns": table.uncompared_columns,
        })
    });
    tables.collect()
}

/// Renders one differing row. The key and the columns are arrays, which preserves the table's
/// column order.
fn difference_json(table: &str, diff: &RowDifference) -> Value {
    let key =
        { diff.key.iter() }.map(|(column, value)| object!({"column": column, "value": value}));
    object!({
        "table": table,
        "class": diff.class,
        "key": key.collect::<Vec<Value>>(),
        "key_hash": diff.key_hash,
        "columns": diff.columns,
        "copies": diff.copies,
    })
}
