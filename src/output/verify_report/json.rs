//! JSON report of `sterna verify`. Within one `api_version`, fields may be added but are never
//! changed or removed.

use common::status::API_VERSION;
use common::verify::RowDifference;
use serde_json::{Value, json as object};

use super::{VerifyOutcome, VerifyReport};
use crate::output::error;

/// Renders the verification report as one JSON object.
pub fn render_json(proof: &VerifyReport<'_>) -> Value {
    let (status, verify) = (proof.status, proof.verify);
    let (at_source, at_target) = proof.row_counts();
    let failure = proof.failure();
    let error =
        failure.map(|failure| error::render_json(&failure, proof.exit_code())["error"].clone());
    let listed = proof
        .differences()
        .map(|(table, one)| difference_json(table, one));
    object!({
        "api_version": API_VERSION,
        "kind": "verify-report",
        "job": status.job,
        "uid": status.uid,
        "source": status.source,
        "target": status.target,
        "outcome": match proof.outcome() {
            VerifyOutcome::Equal => "equal",
            VerifyOutcome::RowsDiffer | VerifyOutcome::SchemaDiffers => "different",
            VerifyOutcome::Inconclusive => "inconclusive",
        },
        "summary": proof.summary(),
        "seconds": proof.elapsed().as_secs_f64(),
        "rows_source": at_source,
        "rows_target": at_target,
        "counts": proof.counts(),
        "sampled": verify.sampled,
        "selected_columns": verify.selected_columns,
        "tables": tables_json(proof),
        "schema_differences": verify.schema,
        "differences": listed.collect::<Vec<Value>>(),
        "differences_untold": verify.untold,
        "notes": status.notes,
        "plan": proof.plan,
        "error": error,
        "next_steps": proof.next_steps(),
        "exit_code": proof.exit_code(),
    })
}

fn tables_json(proof: &VerifyReport<'_>) -> Vec<Value> {
    let pairs = proof.status.tables.iter().zip(&proof.verify.tables);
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
fn difference_json(table: &str, one: &RowDifference) -> Value {
    let key = { one.key.iter() }.map(|(column, value)| object!({"column": column, "value": value}));
    object!({
        "table": table,
        "class": one.class,
        "key": key.collect::<Vec<Value>>(),
        "key_hash": one.key_hash,
        "columns": one.columns,
        "copies": one.copies,
    })
}
