//! Reads and alters the sequences of shards, which must generate different keys.

use std::collections::BTreeMap;

use common::base::id::TableNo;
use common::cutover::shard_sequences::{SeriesChange, ShardSequence};
use common::schema::{TableRef, TableSchema};
use connector_base::{Result, Role, WriteBlockRequest};
use serde::Deserialize;

use super::sequences::SEQUENCES_PER_QUERY;
use super::table_names_array;
use crate::catalog::sequence_privileges::IS_READABLE;
use crate::catalog::table_queries::{USER_SCHEMAS, not_in_extension, query_as};
use crate::connection::quote::quote_literal;
use crate::connection::session::{PgEndpoint, PgPurpose};
use crate::ddl::sequence_advance::{SequenceMove, continue_at, sequence_columns};
use crate::error::retry_if_dropped;

#[derive(Deserialize)]
struct SequenceRow {
    name: TableRef,
    sql_name: String,
    /// The name under the session's search path.
    visible_name: String,
    /// The kind of dependency on the owning column.
    ownership: Option<String>,
    can_read: bool,
    step: i64,
    limits: Option<(i64, i64)>,
    bound: i64,
}

/// Implements `CutoverCounters::shard_sequences`.
pub(super) async fn list(
    host: &PgEndpoint,
    role: Role,
    tables: &[TableSchema],
) -> Result<Vec<ShardSequence>> {
    let mut session = host.open(role, PgPurpose::Ddl).await?;
    let sql = format!(
        "SELECT json_build_object('schema', nullif(n.nspname::text, {}), 'name', c.relname) AS name, \
         format('%I.%I', n.nspname, c.relname) AS sql_name, c.oid::regclass::text AS visible_name, \
         o.deptype::text AS ownership, {IS_READABLE} AS can_read, q.seqincrement AS step, \
         CASE WHEN q.seqincrement < 0 THEN q.seqmin ELSE q.seqmax END AS bound, \
         CASE WHEN q.seqcycle THEN ARRAY[q.seqmin, q.seqmax] END AS limits FROM pg_sequence q \
         JOIN pg_class c ON c.oid = q.seqrelid JOIN pg_namespace n ON n.oid = c.relnamespace \
         LEFT JOIN pg_depend o ON o.classid = 'pg_class'::regclass AND o.objid = c.oid AND \
         o.refclassid = o.classid AND o.refobjsubid > 0 AND o.deptype IN ('a', 'i') \
         WHERE {USER_SCHEMAS} AND {} ORDER BY c.oid",
        quote_literal(&host.schema),
        not_in_extension("pg_class", "c.oid")
    );
    let rows: Vec<SequenceRow> = query_as(&mut session, &sql).await?;
    if rows.is_empty() {
        return Ok(Vec::new());
    }
    let mut columns = BTreeMap::new();
    for link in sequence_columns(&mut session, &table_names_array(host, tables)).await? {
        columns.insert(link.sequence, (TableNo(link.table_index), link.column));
    }
    let mut sequences = Vec::new();
    for some in rows.chunks(SEQUENCES_PER_QUERY) {
        let queries = Vec::from_iter(some.iter().map(|row| match row.can_read {
            true => format!(
                "SELECT (last_value::numeric + is_called::int * ({}))::text FROM {}",
                row.step, row.sql_name
            ),
            false => "SELECT NULL::text".to_owned(),
        }));
        let values = session.rows(&queries.join("; ")).await;
        let values = values.map_err(|failed| retry_if_dropped(failed.error))?;
        for (row, next) in some.iter().zip(values) {
            let mut sequence =
                ShardSequence::new(row.name.clone(), row.sql_name.clone(), row.step.into());
            sequence.column = columns.remove(&row.visible_name);
            sequence.is_owned = row.ownership.is_some();
            sequence.is_identity = row.ownership.as_deref() == Some("i");
            sequence.next = next.iter().flatten().find_map(|text| text.parse().ok());
            sequence.cycle = row.limits.map(|(min, max)| (min.into(), max.into()));
            sequence.limit = Some(row.bound.into());
            sequences.push(sequence);
        }
    }
    Ok(sequences)
}

/// Implements `CutoverCounters::interleave_sequences`.
pub(super) async fn interleave(
    host: &PgEndpoint,
    work: &WriteBlockRequest,
    changes: &[SeriesChange],
) -> Result<()> {
    let mut session = super::pooled_session(host, work).await?;
    for some in changes.chunks(SEQUENCES_PER_QUERY) {
        let mut statements = Vec::new();
        for change in some {
            let name = &change.sequence.sql_name;
            statements.extend(change.alter_sql());
            statements.push(continue_at(name, change.next, SequenceMove::Exact));
        }
        work.current.still_ours().await?;
        session.run(&statements.join("; ")).await?;
    }
    Ok(())
}

/// Implements `CutoverCounters::interleave_script`. `ALTER SEQUENCE` blocks `nextval` until the commit.
pub(super) fn script(change: &SeriesChange) -> String {
    let (name, next) = (
        &change.sequence.sql_name,
        change.successor_sql("last_value"),
    );
    let advance = format!("SELECT setval({}, {next}) FROM {name}", quote_literal(name));
    format!("BEGIN; {} COMMIT;", change.script(&advance))
}
