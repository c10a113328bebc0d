//! Leaves out and lists what TimescaleDB stores besides the dimensions and rows of hypertables.

use std::collections::BTreeSet;

use common::schema::inventory::{Consequence, Item, Notes, Reason};
use connector_base::Result;
use serde::Deserialize;

use super::CatalogObject;
use crate::catalog::table_queries::{is_chunk, query_as};
use crate::connection::session::PgSession;

/// Query for what the extension stores besides dimensions and rows. Lower job IDs are its own jobs.
const OMISSIONS_QUERY: &str = "WITH h AS (SELECT *, concat(nullif(hypertable_schema, current_schema()) || '.', \
    hypertable_name) AS name FROM timescaledb_information.hypertables) \
    SELECT 'chunk layout' AS kind, name, name AS parent, NULL::int8 AS view FROM h \
    UNION ALL SELECT 'compression settings', name, name, NULL FROM h WHERE compression_enabled \
    UNION ALL SELECT 'scheduled job', j.application_name::text, h.name, NULL FROM \
    timescaledb_information.jobs j LEFT JOIN h USING (hypertable_schema, hypertable_name) WHERE j.job_id >= 1000 \
    UNION ALL SELECT 'view', c.oid::regclass::text, h.name, c.oid::int8 FROM \
    timescaledb_information.continuous_aggregates a LEFT JOIN h USING (hypertable_schema, hypertable_name) \
    JOIN pg_namespace n ON n.nspname = a.view_schema JOIN pg_class c ON c.relnamespace = n.oid AND \
    c.relname = a.view_name ORDER BY 1, 2";

#[derive(Debug, Deserialize)]
struct OmissionRow {
    kind: String,
    name: String,
    parent: Option<String>,
    /// The OID of a continuous aggregate's view.
    view: Option<u32>,
}

/// Lists the extension's contents that are not migrated, and removes continuous aggregates and the
/// objects of chunks from `objects`. Adds both kinds of relation to `excluded`.
pub(crate) async fn omit_internals(
    session: &mut PgSession,
    objects: &mut Vec<CatalogObject>,
    excluded: &mut Vec<u32>,
    notes: &mut Notes,
) -> Result<()> {
    if !objects
        .iter()
        .any(|object| object.object.kind == "extension" && object.object.name == "timescaledb")
    {
        return Ok(());
    }
    let chunks = format!(
        "SELECT c.oid::text FROM pg_class c WHERE {}",
        is_chunk("c.oid")
    );
    let chunks = session.rows(&chunks).await?.concat();
    let mut internal: BTreeSet<u32> = chunks
        .into_iter()
        .filter_map(|oid| oid?.parse().ok())
        .collect();
    let rows: Vec<OmissionRow> = query_as(session, OMISSIONS_QUERY).await?;
    internal.extend(rows.iter().filter_map(|row| row.view));
    objects.retain(|object| {
        !object
            .relation
            .iter()
            .chain(&object.view_oid)
            .any(|oid| internal.contains(oid))
    });
    excluded.extend(internal);
    for OmissionRow {
        kind, name, parent, ..
    } in rows
    {
        let omitted = |consequence| Item::omitted(&kind, &name, Reason::Unsupported, consequence);
        let mut item = match kind.as_str() {
            "chunk layout" => omitted(Consequence::Metadata).with_note(format!(
                "hypertable {name}: all rows are migrated, but not the names, boundaries, \
                 locations and individual settings of its chunks"
            )),
            "compression settings" => omitted(Consequence::Performance).with_note(format!(
                "hypertable {name}: its rows are migrated uncompressed, without its compression \
                 settings"
            )),
            "view" => omitted(Consequence::Rows).with_note(format!(
                "continuous aggregate {name} is not migrated: a new one would lack the periods \
                 whose chunks were dropped"
            )),
            _ => omitted(Consequence::Behavior),
        };
        item.parent = parent;
        notes.list(item);
    }
    Ok(())
}
