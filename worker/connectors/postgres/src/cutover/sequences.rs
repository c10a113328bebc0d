//! Reads and advances sequences during a cutover, because logical decoding does not replicate their
//! values.

use std::collections::{BTreeMap, BTreeSet};

use common::base::id::TableNo;
use common::cutover::SequenceValue;
use common::cutover::block_scope::BlockScope;
use common::cutover::key_generators::KeyGenerator;
use common::sql::lexer::Syntax;
use connector_base::{Result, WriteBlockRequest};
use serde::Deserialize;

use super::table_names_array;
use crate::catalog::sequence_privileges::IS_READABLE;
use crate::catalog::table_queries::{USER_SCHEMAS, not_in_extension, query_as};
use crate::connection::session::{PgEndpoint, PgSession};
use crate::ddl::sequence_advance::{
    SequenceMove, advance_lagging, continue_at, is_shared, sequence_columns,
};

/// Number of sequences read or advanced per round trip.
pub(super) const SEQUENCES_PER_QUERY: usize = 100;

/// A sequence and the column that owns it, if any.
#[derive(Debug, Deserialize)]
struct JobSequence {
    /// The sequence name, quoted for SQL.
    name: String,
    /// One-based position of the owning table in the job, or `None` if no table owns the sequence.
    table: Option<u32>,
    column: Option<String>,
    step: i64,
}

#[derive(Debug, Deserialize)]
struct NextValueRow {
    at: usize,
    next: Option<i64>,
}

/// Returns the sequences owned by the job's tables, and unowned sequences. An unowned sequence that
/// is not readable is assumed to belong to another application and is skipped.
async fn list_sequences(
    session: &mut PgSession,
    host: &PgEndpoint,
    work: &WriteBlockRequest,
) -> Result<Vec<JobSequence>> {
    // Materialize the name lookups, which a join condition would repeat for every sequence.
    let sql = format!(
        "WITH v AS MATERIALIZED (SELECT to_regclass(name)::oid AS oid, no FROM unnest({}) WITH ORDINALITY \
         t(name, no)) SELECT c.oid::regclass::text AS name, v.no::int8 AS table, quote_ident(a.attname) AS column, \
         q.seqincrement AS step FROM pg_sequence q JOIN pg_class c ON c.oid = q.seqrelid JOIN pg_namespace \
         n ON n.oid = c.relnamespace LEFT JOIN pg_depend o ON o.classid = 'pg_class'::regclass AND o.objid = \
         c.oid AND o.refclassid = 'pg_class'::regclass AND o.refobjsubid > 0 AND o.deptype IN ('a', 'i') \
         LEFT JOIN pg_attribute a ON a.attrelid = o.refobjid AND a.attnum = o.refobjsubid LEFT JOIN v ON \
         v.oid = o.refobjid WHERE {USER_SCHEMAS} AND {} AND \
         (o.refobjid IS NULL AND {IS_READABLE} OR v.no IS NOT NULL) ORDER BY c.oid",
        table_names_array(host, &work.tables),
        not_in_extension("pg_class", "c.oid")
    );
    query_as(session, &sql).await
}

/// Returns the next value of each of the job's sequences. Implements `CutoverCounters::counter_values`.
pub(crate) async fn read_next_values(
    host: &PgEndpoint,
    work: &WriteBlockRequest,
) -> Result<Vec<SequenceValue>> {
    let mut session = super::pooled_session(host, work).await?;
    let sequences = list_sequences(&mut session, host, work).await?;
    let mut numbers = Vec::with_capacity(sequences.len());
    for some in sequences.chunks(SEQUENCES_PER_QUERY) {
        let each = some.iter().enumerate().map(|(at, sequence)| {
            let JobSequence { name, step, .. } = sequence;
            format!(
                "SELECT {at} AS at, CASE WHEN NOT is_called THEN last_value WHEN last_value::numeric + \
                 ({step}) BETWEEN -9223372036854775808 AND 9223372036854775807 THEN last_value + ({step}) \
                 END AS next FROM {name}"
            )
        });
        let sql = each.collect::<Vec<_>>().join(" UNION ALL ");
        let rows: Vec<NextValueRow> = query_as(&mut session, &sql).await?;
        for NextValueRow { at, next } in rows {
            let (Some(sequence), Some(next)) = (some.get(at), next) else {
                continue;
            };
            numbers.push(to_counter_value(sequence, next));
        }
    }
    Ok(numbers)
}

/// Describes the sequences of the tables' columns. Implements `CutoverCounters::key_generators`.
pub(crate) async fn read_key_generators(
    host: &PgEndpoint,
    work: &WriteBlockRequest,
) -> Result<Vec<KeyGenerator>> {
    let mut session = super::open_session(host, work).await?;
    let columns = sequence_columns(&mut session, &table_names_array(host, &work.tables)).await?;
    let mut generators = Vec::new();
    for some in columns.chunks(SEQUENCES_PER_QUERY) {
        let each = some.iter().enumerate().map(|(at, column)| {
            format!(
                "SELECT {at} AS at, last_value AS next FROM {}",
                column.sequence
            )
        });
        let sql = Vec::from_iter(each).join(" UNION ALL ");
        let rows: Vec<NextValueRow> = query_as(&mut session, &sql).await?;
        generators.extend(rows.iter().filter_map(|row| {
            let column = some.get(row.at)?;
            let table = TableNo(column.table_index);
            Some(KeyGenerator::new(
                table,
                &column.column,
                row.next?,
                column.increment,
                column.last_usable,
            ))
        }));
    }
    Ok(generators)
}

/// Converts a sequence's next value to the engine-independent form. Other engines support only
/// ascending, positive column counters. Any other sequence is identified by its name, which only a
/// server with the same sequence can use; a negative value is stored as its 64-bit pattern.
fn to_counter_value(sequence: &JobSequence, next: i64) -> SequenceValue {
    let of_column = (sequence.table, &sequence.column);
    match (u64::try_from(next), of_column) {
        (Ok(next), (Some(table), Some(column))) if sequence.step > 0 => SequenceValue {
            table: Some(TableNo(table.saturating_sub(1))),
            name: Syntax::STANDARD.unquote(column),
            next,
        },
        _ => SequenceValue {
            table: None,
            name: sequence.name.clone(),
            next: next.cast_unsigned(),
        },
    }
}

/// The origin of the values passed to [`advance_to_values`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueOrigin {
    /// The same sequences on another PostgreSQL server.
    Sequences,
    /// Like `Sequences`, but the values may also be lower than the current ones.
    Mirror,
    /// Counters of any engine, which are only lower bounds.
    Counters,
}

/// Advances the job's sequences to the given values. Implements `CutoverCounters::raise_counters` and
/// `CutoverCounters::continue_counters`.
pub(crate) async fn advance_to_values(
    host: &PgEndpoint,
    work: &WriteBlockRequest,
    scope: &BlockScope,
    values: &[SequenceValue],
    origin: ValueOrigin,
) -> Result<()> {
    let mut session = super::open_session(host, work).await?;
    let sequences = list_sequences(&mut session, host, work).await?;
    let (mut by_column, mut by_name) = (BTreeMap::new(), BTreeMap::new());
    for value in values {
        match value.table {
            Some(table) => by_column.insert((table, value.name.clone()), value.next),
            None => by_name.insert(value.name.as_str(), value.next),
        };
    }
    let columns = sequence_columns(&mut session, &table_names_array(host, &work.tables)).await?;
    let eligible = BTreeSet::from_iter(sequences.iter().map(|sequence| sequence.name.as_str()));
    by_name.retain(|name, _| eligible.contains(name));
    let (mut cycling, mut counters) = (BTreeSet::new(), Vec::new());
    for column in columns
        .iter()
        .filter(|column| eligible.contains(column.sequence.as_str()))
    {
        let key = (TableNo(column.table_index), column.column.clone());
        let counter = by_column.get(&key).copied();
        if let Some(next) = counter.filter(|_| origin != ValueOrigin::Counters) {
            by_name.entry(column.sequence.as_str()).or_insert(next);
        }
        counters.push((column, counter));
        // A member must not undo the advance of another one.
        if column.cycles && !scope.has_siblings {
            cycling.insert(column.sequence.as_str());
        }
    }
    let tables = (0u32..).zip(&work.tables);
    let shared =
        BTreeSet::from_iter(tables.filter_map(|(at, table)| scope.shares(table).then_some(at)));
    let mut statements = Vec::new();
    let mode = |name: &str, may_rewind: bool| match may_rewind {
        _ if scope.keeps_series || is_shared(name, &columns, &shared) => SequenceMove::Shared,
        true => SequenceMove::Exact,
        false => SequenceMove::Forward,
    };
    for (name, next) in &by_name {
        let mode = mode(
            name,
            origin == ValueOrigin::Mirror || cycling.contains(name),
        );
        statements.push(continue_at(name, next.cast_signed().into(), mode));
    }
    for chunk in statements.chunks(SEQUENCES_PER_QUERY) {
        work.current.still_ours().await?;
        let sql = chunk.join("; ");
        session.run(&sql).await?;
    }
    // Writes are blocked, so the maximum is read only if an index avoids a table scan.
    let queries = counters.into_iter().filter_map(|(column, counter)| {
        let sequence = column.sequence.as_str();
        if !by_name.contains_key(sequence) {
            return column.lag_query(counter, column.is_indexed);
        }
        let has_own_series = column.cycles || mode(sequence, false) == SequenceMove::Shared;
        column.lag_query(None, column.is_indexed && !has_own_series)
    });
    let queries = Vec::from_iter(queries);
    work.current.still_ours().await?;
    advance_lagging(&mut session, &queries).await
}
