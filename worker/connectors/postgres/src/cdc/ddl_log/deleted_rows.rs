//! Proves that no catalog row was deleted recently. The replication slot keeps deleted rows and their
//! index entries, so a bitmap scan then counts more entries than visible rows.

use connector_base::Result;
use serde_json::Value;

use crate::connection::session::PgSession;

/// An indexed condition for each catalog. `SCHEMAS` leaves out temporary objects; a dropped schema
/// shows in `pg_namespace`. Updates also leave dead entries in `pg_class`, so the next two scans can
/// stand in for the first.
const SCANS: [&str; 13] = [
    "pg_class WHERE relnamespace = SCHEMAS",
    "pg_index WHERE indexrelid >= 16384",
    "pg_sequence WHERE seqrelid >= 16384",
    "pg_type WHERE typnamespace = SCHEMAS",
    "pg_proc WHERE pronamespace = SCHEMAS",
    "pg_constraint WHERE connamespace = SCHEMAS",
    "pg_description WHERE objoid >= 16384",
    "pg_trigger WHERE oid >= 16384",
    "pg_rewrite WHERE oid >= 16384",
    "pg_namespace WHERE oid > 0",
    "pg_policy WHERE oid > 0",
    "pg_extension WHERE oid > 0",
    "pg_statistic_ext WHERE oid > 0",
];
const SCHEMAS: &str = "ANY (ARRAY(SELECT oid FROM pg_namespace WHERE nspname !~ '^pg_' AND nspname <> 'information_schema'))";

/// Returns false if the proof fails for any reason. The session must be in a transaction.
pub(super) async fn has_none(session: &mut PgSession) -> Result<bool> {
    let sql = format!(
        "EXPLAIN (ANALYZE, TIMING OFF, FORMAT JSON) SELECT xmin FROM {}",
        SCANS
            .join(" UNION ALL SELECT xmin FROM ")
            .replace("SCHEMAS", SCHEMAS)
    );
    // The cost of a disabled scan would start the JIT compiler.
    session
        .run(
            "SELECT set_config(name, '0', true) FROM pg_settings WHERE name IN ('jit', \
        'enable_seqscan', 'enable_bitmapscan', 'max_parallel_workers_per_gather')",
        )
        .await?;
    // A plain index scan marks the entries of rows that were deleted before the slot's horizon.
    session.scalar(&sql).await?;
    session
        .run("SET LOCAL enable_bitmapscan = on; SET LOCAL enable_indexscan = off")
        .await?;
    let plan = session.scalar(&sql).await?.unwrap_or_default();
    let plan: Value = serde_json::from_str(&plan).unwrap_or_default();
    let exact = children(&plan[0]["Plan"]).map(|heap| {
        children(heap).any(|index| {
            index["Node Type"] == "Bitmap Index Scan" && index["Actual Rows"] == heap["Actual Rows"]
        })
    });
    let exact: Vec<bool> = exact.collect();
    Ok(exact.len() == SCANS.len()
        && (exact[0] || (exact[1] && exact[2]))
        && !exact[3..].contains(&false))
}

fn children(node: &Value) -> impl Iterator<Item = &Value> {
    node["Plans"].as_array().into_iter().flatten()
}
