//! Advances sequences after a copy and during a cutover.
//!
//! A sequence keeps its bounds and its offset within its increment. It never moves backwards unless it cycles.
//! Values that leave no room for a successor, such as a placeholder row with id 2147483647, are ignored.

use std::collections::BTreeSet;

use common::base::limits;
use common::cutover::named_sequences::{SequenceAdvance, SequenceState};
use common::schema::TableRef;
use common::schema::counters::{CounterFloor, LaggingCounter};
use connector_base::{Result, Role};
use serde::Deserialize;

use super::sql_builder::{qualified_name, qualified_table_name, text_array};
use crate::catalog::sequence_links::default_sequence_sql;
use crate::catalog::sequence_privileges::IS_READABLE;
use crate::catalog::table_queries::query_as;
use crate::connection::quote::{ident, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};

/// First key of the advisory lock that serializes tasks whose tables share a sequence.
const ADVISORY_LOCK_CLASS: i32 = 0x5354_5351;

/// A sequence in use is advanced with `nextval` by up to this many values, which takes about 30 ms.
/// `setval` would move it backwards if other sessions passed the new value during the statement.
const NEXTVAL_CALLS_MAX: u32 = 100_000;

/// The ways in which a sequence may be moved.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SequenceMove {
    /// To the given value, in either direction.
    Exact,
    /// To the given value, unless the sequence is already ahead.
    Forward,
    /// Like `Forward`, for a sequence that other tenants use meanwhile. It moves by whole increments
    /// and ignores a value beyond its bounds, so that its keys stay distinct from the other side's.
    Shared,
}

/// A column and a sequence that it owns or takes its default from.
#[derive(Debug, Deserialize)]
pub(crate) struct SequenceColumn {
    /// The sequence name, quoted for SQL.
    pub sequence: String,
    /// Zero-based position of the table in the list given to [`sequence_columns`].
    pub table_index: u32,
    pub column: String,
    /// Whether an ordered index yields the maximum. Inheritance children may lack that index.
    pub is_indexed: bool,
    pub cycles: bool,
    /// Whether the account may read and set the sequence.
    pub can_advance: bool,
    /// The table name, quoted for SQL.
    table: String,
    is_numeric: bool,
    pub increment: i64,
    /// The last value that both the sequence and the column's type can hold.
    pub last_usable: i64,
}

/// Returns the sequence-backed columns of `tables`, an SQL array of qualified table names.
pub(crate) async fn sequence_columns(
    session: &mut PgSession,
    tables: &str,
) -> Result<Vec<SequenceColumn>> {
    let sql = format!(
        "WITH t AS MATERIALIZED (SELECT to_regclass(name)::oid AS oid, no FROM unnest({tables}) WITH ORDINALITY \
         u(name, no)), link AS MATERIALIZED (\
         SELECT t.oid, t.no, o.refobjsubid AS attnum, o.objid AS sequence FROM t JOIN pg_depend o ON o.refobjid = t.oid \
         AND o.refclassid = 'pg_class'::regclass AND o.classid = 'pg_class'::regclass AND o.deptype IN ('a', 'i') \
         UNION SELECT t.oid, t.no, d.adnum, {} FROM t JOIN pg_attrdef d ON d.adrelid = t.oid) \
         SELECT q.seqrelid::regclass::text AS sequence, link.no - 1 AS table_index, a.attname AS column, \
         link.oid::regclass::text AS table, q.seqincrement AS increment, q.seqcycle AS cycles, \
         {IS_READABLE} AND has_table_privilege(c.oid, 'UPDATE') AS can_advance, \
         y.typcategory = 'N' AS is_numeric, EXISTS (SELECT FROM pg_index i WHERE i.indrelid = link.oid \
         AND i.indkey[0] = a.attnum AND i.indpred IS NULL AND i.indisvalid \
         AND pg_index_column_has_property(i.indexrelid, 1, 'orderable')) AND NOT EXISTS (SELECT FROM pg_class r \
         WHERE r.oid = link.oid AND r.relhassubclass AND r.relkind = 'r') AS is_indexed, \
         CASE WHEN q.seqincrement > 0 THEN least(q.seqmax, w.max) ELSE greatest(q.seqmin, -w.max - 1) END AS last_usable \
         FROM link JOIN pg_sequence q ON q.seqrelid = link.sequence JOIN pg_class c ON c.oid = q.seqrelid \
         JOIN pg_attribute a ON a.attrelid = link.oid AND a.attnum = link.attnum JOIN pg_type y ON y.oid = a.atttypid \
         LEFT JOIN (VALUES (2, 32767), (4, 2147483647)) w(bytes, max) ON w.bytes = y.typlen \
         ORDER BY link.no, a.attnum, q.seqrelid",
        default_sequence_sql()
    );
    query_as(session, &sql).await
}

/// Returns whether other tenants may use a sequence: it serves a table that the job shares with them,
/// or it serves none of the job's `columns` and the job shares any table. `shared_tables` holds values
/// of [`SequenceColumn::table_index`].
pub(crate) fn is_shared(
    sequence: &str,
    columns: &[SequenceColumn],
    shared_tables: &BTreeSet<u32>,
) -> bool {
    let mut users = columns
        .iter()
        .filter(|column| column.sequence == sequence)
        .peekable();
    !shared_tables.is_empty()
        && (users.peek().is_none()
            || users.any(|column| shared_tables.contains(&column.table_index)))
}

/// Returns SQL that makes `sequence` continue at `next`, the value of its counterpart on another
/// PostgreSQL server.
pub(crate) fn continue_at(sequence: &str, next: i128, mode: SequenceMove) -> String {
    set_next(sequence, &next.to_string(), mode)
}

impl SequenceColumn {
    /// Returns the query for [`read_lags`]. The sequence must reach `counter`, the source's ascending
    /// counter, and, if `scan_rows` is set, pass the column's values. Returns `None` without either bound.
    pub(crate) fn lag_query(&self, counter: Option<u64>, scan_rows: bool) -> Option<String> {
        let (increment, last) = (i128::from(self.increment), i128::from(self.last_usable));
        let counter = counter.filter(|next| increment > 0 && i128::from(*next) <= last);
        let mut bounds = Vec::from_iter(counter.map(|next| next.to_string()));
        let (column, table, limit) = (ident(&self.column), &self.table, last - increment);
        if scan_rows && self.is_numeric {
            bounds.push(if increment > 0 {
                format!("(SELECT floor(max({column})::numeric) + 1 FROM {table} WHERE {column} <= {limit})")
            } else {
                format!("(SELECT ceil(min({column})::numeric) - 1 FROM {table} WHERE {column} >= {limit})")
            });
        }
        // The statement takes its snapshot before it reads the sequence, so concurrent inserts cause no lag.
        (!bounds.is_empty()).then(|| {
            format!(
                "SELECT {}::text, s.next::text, {}(s.next, {})::text FROM (SELECT is_called, \
                 last_value::numeric + is_called::int * ({increment})::numeric AS next FROM {}) s",
                quote_literal(&self.sequence),
                if increment > 0 { "greatest" } else { "least" },
                bounds.join(", "),
                self.sequence
            )
        })
    }
}

/// Runs the `queries` of [`SequenceColumn::lag_query`], and returns the sequences that are behind.
async fn read_lags(session: &mut PgSession, queries: &[String]) -> Result<Vec<LaggingCounter>> {
    let mut lagging = Vec::new();
    for queries in queries.chunks(limits::BATCH_TABLES_MAX) {
        // A column may have no index.
        for row in session
            .rows_within(&queries.join("; "), limits::DDL_DEADLINE_MS)
            .await?
        {
            if let Ok([Some(name), Some(next), Some(required)]) = <[_; 3]>::try_from(row)
                && next != required
            {
                lagging.push(LaggingCounter {
                    name,
                    next,
                    required,
                });
            }
        }
    }
    Ok(lagging)
}

/// Advances the sequences that `queries` find to be behind. Applications may be using them.
pub(crate) async fn advance_lagging(session: &mut PgSession, queries: &[String]) -> Result<()> {
    for lagging in read_lags(session, queries)
        .await?
        .chunks(limits::BATCH_TABLES_MAX)
    {
        let advance =
            |lag: &LaggingCounter| set_next(&lag.name, &lag.required, SequenceMove::Shared);
        let sql = Vec::from_iter(lagging.iter().map(advance)).join("; ");
        session.run_within(&sql, limits::DDL_DEADLINE_MS).await?;
    }
    Ok(())
}

/// Returns the queries of the tables' sequence-backed columns for [`read_lags`].
async fn floor_queries(
    session: &mut PgSession,
    host: &PgEndpoint,
    floors: &[CounterFloor<'_>],
) -> Result<Vec<String>> {
    let names = floors
        .iter()
        .map(|floor| qualified_table_name(floor.table, &host.schema));
    let columns = sequence_columns(session, &text_array(&Vec::from_iter(names))).await?;
    let with_query = |column: SequenceColumn| {
        let floor = floors.get(column.table_index as usize)?;
        let scans = !column.cycles && (column.is_indexed || floor.scans(&column.column));
        let mut query = column.lag_query(floor.of_column(&column.column), scans)?;
        if column.cycles {
            // A cycle has no order to keep, so the floor is only its starting point.
            query.push_str(" WHERE NOT s.is_called");
        }
        Some(query)
    };
    Ok(columns.into_iter().filter_map(with_query).collect())
}

/// Implements `Counters::lagging_counters`.
pub(crate) async fn find_lagging(
    host: &PgEndpoint,
    floors: &[CounterFloor<'_>],
) -> Result<Vec<LaggingCounter>> {
    let mut session = host.open(Role::Target, PgPurpose::Read).await?;
    session.set_search_path(&[&host.schema]).await?;
    let queries = floor_queries(&mut session, host, floors).await?;
    read_lags(&mut session, &queries).await
}

/// Implements `Counters::advance_counters`.
pub(crate) async fn advance_to_floors(
    host: &PgEndpoint,
    floors: &[CounterFloor<'_>],
) -> Result<()> {
    let mut session = host.open(Role::Target, PgPurpose::Ddl).await?;
    let queries = floor_queries(&mut session, host, floors).await?;
    advance_lagging(&mut session, &queries).await
}

/// Implements `ServerObjects::sequence_states`.
pub(crate) async fn read_states(
    host: &PgEndpoint,
    role: Role,
    names: &[TableRef],
) -> Result<Vec<Option<SequenceState>>> {
    let mut session = host.open(role, PgPurpose::Read).await?;
    let mut states = Vec::new();
    for names in names.chunks(limits::BATCH_TABLES_MAX) {
        let queries = Vec::from_iter(names.iter().map(|name| {
            format!(
                "SELECT (last_value::numeric + is_called::int * seqincrement)::text, seqincrement::text, \
                 seqcycle::int::text FROM {} s JOIN pg_catalog.pg_sequence ON seqrelid = s.tableoid",
                qualified_name(name, &host.schema)
            )
        }));
        let rows = session.rows(&queries.join("; ")).await?;
        states.extend(rows.iter().map(|row| SequenceState::from_row(row)));
    }
    Ok(states)
}

/// Implements `ServerObjects::advance_sequences`.
pub(crate) async fn advance_named(
    host: &PgEndpoint,
    role: Role,
    advances: &[SequenceAdvance],
) -> Result<()> {
    let mut session = host.open(role, PgPurpose::Ddl).await?;
    for advances in advances.chunks(limits::BATCH_TABLES_MAX) {
        let statements = Vec::from_iter(
            advances
                .iter()
                .map(|advance| named_advance_sql(advance, &host.schema)),
        );
        // A tied column may have no index.
        session
            .run_within(&statements.join("; "), limits::DDL_DEADLINE_MS)
            .await?;
    }
    Ok(())
}

fn named_advance_sql(advance: &SequenceAdvance, schema: &str) -> String {
    // The lowest next values of an ascending sequence, and the highest of a descending one.
    let (mut floors, mut ceilings) = (vec!["s.next".to_owned()], vec!["s.next".to_owned()]);
    if let Some(state) = advance.state {
        let bounds = if state.ascends {
            &mut floors
        } else {
            &mut ceilings
        };
        bounds.push(state.next.to_string());
    }
    for column in &advance.columns {
        let (name, table) = (ident(&column.name), qualified_name(&column.table, schema));
        let (highest, lowest) = if column.is_negated {
            ("-min", "-max")
        } else {
            ("max", "min")
        };
        floors.push(format!(
            "(SELECT floor({highest}(t.{name})::numeric) + 1 FROM {table} t)"
        ));
        ceilings.push(format!(
            "(SELECT ceil({lowest}(t.{name})::numeric) - 1 FROM {table} t)"
        ));
    }
    let next = format!(
        "s.next + q.seqincrement * div(CASE WHEN q.seqincrement > 0 THEN greatest({}) - 1 ELSE least({}) + 1 END \
         - s.next + q.seqincrement, q.seqincrement)",
        floors.join(", "),
        ceilings.join(", ")
    );
    let mode = if advance.is_shared {
        SequenceMove::Shared
    } else {
        SequenceMove::Forward
    };
    set_next(&qualified_name(&advance.name, schema), &next, mode)
}

/// Returns statements that lock the sequence and set its next value; they must run in one
/// transaction. `next` may refer to `s.next`, the current next value.
fn set_next(sequence: &str, next: &str, mode: SequenceMove) -> String {
    let oid = format!("{}::regclass", quote_literal(sequence));
    let lock =
        format!("SELECT pg_catalog.pg_advisory_xact_lock({ADVISORY_LOCK_CLASS}, {oid}::oid::int4)");
    let from = format!(
        "FROM pg_catalog.pg_sequence q, LATERAL (SELECT is_called, last_value::numeric + is_called::int * \
         q.seqincrement AS next FROM {sequence}) s, LATERAL (SELECT ({next})::numeric AS next OFFSET 0) v"
    );
    if mode == SequenceMove::Shared {
        let aligned = "(s.next + d.steps * q.seqincrement)";
        // `nextval` would return values from the session's cache without moving the sequence.
        return format!(
            "{lock}; DISCARD SEQUENCES; SELECT CASE WHEN s.is_called AND d.steps <= {NEXTVAL_CALLS_MAX} THEN (SELECT \
             max(pg_catalog.nextval({oid})) FROM pg_catalog.generate_series(1, d.steps::int)) ELSE \
             pg_catalog.setval({oid}, {aligned}::int8, false) END {from}, \
             LATERAL (SELECT ceil((v.next - s.next) / q.seqincrement) AS steps) d \
             WHERE q.seqrelid = {oid} AND d.steps > 0 AND {aligned} BETWEEN q.seqmin AND q.seqmax"
        );
    }
    let moves = if mode == SequenceMove::Exact {
        "<>"
    } else {
        ">"
    };
    format!(
        "{lock}; SELECT pg_catalog.setval({oid}, least(greatest(v.next, q.seqmin), q.seqmax)::int8, \
         v.next NOT BETWEEN q.seqmin AND q.seqmax) {from} \
         WHERE q.seqrelid = {oid} AND (v.next - s.next) * q.seqincrement {moves} 0"
    )
}
