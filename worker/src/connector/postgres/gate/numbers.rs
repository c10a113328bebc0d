//! Reads and advances sequences during a cutover, because logical decoding does not replicate their
//! values.

use std::collections::{BTreeMap, BTreeSet};

use common::cutover::Number;
use common::id::TableNo;
use common::limits;
use common::sql::lexer::Syntax;
use serde::Deserialize;

use super::super::inspect_sql::{SCHEMAS, ask, own};
use super::super::sequence_advance::{continue_at, sequence_columns};
use super::super::sequences::READABLE;
use super::super::session::{Host, Session};
use super::names;
use crate::connector::{GuardWork, Result};

/// Number of sequences read or advanced per round trip.
const AT_ONCE: usize = 100;

/// A sequence and the column that owns it, if any.
#[derive(Debug, Deserialize)]
struct Sequence {
    /// The sequence name, quoted for SQL.
    name: String,
    /// One-based position of the owning table in the job, or `None` if no table owns the sequence.
    table: Option<u32>,
    column: Option<String>,
    step: i64,
}

#[derive(Debug, Deserialize)]
struct Next {
    at: usize,
    next: Option<i64>,
}

/// Returns the sequences owned by the job's tables, and unowned sequences. An unowned sequence that
/// is not readable is assumed to belong to another application and is skipped.
async fn sequences(session: &mut Session, host: &Host, work: &GuardWork) -> Result<Vec<Sequence>> {
    // Materialize the name lookups, which a join condition would repeat for every sequence.
    let sql = format!(
        "WITH v AS MATERIALIZED (SELECT to_regclass(name)::oid AS oid, no FROM unnest({}) WITH ORDINALITY \
         t(name, no)) SELECT c.oid::regclass::text AS name, v.no::int8 AS table, quote_ident(a.attname) AS column, \
         q.seqincrement AS step FROM pg_sequence q JOIN pg_class c ON c.oid = q.seqrelid JOIN pg_namespace \
         n ON n.oid = c.relnamespace LEFT JOIN pg_depend o ON o.classid = 'pg_class'::regclass AND o.objid = \
         c.oid AND o.refclassid = 'pg_class'::regclass AND o.refobjsubid > 0 AND o.deptype IN ('a', 'i') \
         LEFT JOIN pg_attribute a ON a.attrelid = o.refobjid AND a.attnum = o.refobjsubid LEFT JOIN v ON \
         v.oid = o.refobjid WHERE {SCHEMAS} AND {} AND \
         (o.refobjid IS NULL AND {READABLE} OR v.no IS NOT NULL) ORDER BY c.oid",
        names(host, &work.tables),
        own("pg_class", "c.oid")
    );
    ask(session, &sql).await
}

/// Returns the next value of each of the job's sequences. Implements `Guardable::numbers`.
pub async fn read(host: &Host, work: &GuardWork) -> Result<Vec<Number>> {
    let mut session = super::open(host, work).await?;
    let sequences = sequences(&mut session, host, work).await?;
    let mut numbers = Vec::with_capacity(sequences.len());
    for some in sequences.chunks(AT_ONCE) {
        let each = some.iter().enumerate().map(|(at, sequence)| {
            let Sequence { name, step, .. } = sequence;
            format!(
                "SELECT {at} AS at, CASE WHEN NOT is_called THEN last_value WHEN last_value::numeric + \
                 ({step}) BETWEEN -9223372036854775808 AND 9223372036854775807 THEN last_value + ({step}) \
                 END AS next FROM {name}"
            )
        });
        let sql = each.collect::<Vec<_>>().join(" UNION ALL ");
        let rows: Vec<Next> = ask(&mut session, &sql).await?;
        for Next { at, next } in rows {
            let (Some(sequence), Some(next)) = (some.get(at), next) else {
                continue;
            };
            numbers.push(number(sequence, next));
        }
    }
    Ok(numbers)
}

/// Converts a sequence's next value to the engine-independent form. Other engines support only
/// ascending, positive column counters. Any other sequence is identified by its name, which only a
/// server with the same sequence can use; a negative value is stored as its 64-bit pattern.
fn number(sequence: &Sequence, next: i64) -> Number {
    let of_column = (sequence.table, &sequence.column);
    match (u64::try_from(next), of_column) {
        (Ok(next), (Some(table), Some(column))) if sequence.step > 0 => Number {
            table: Some(TableNo(table.saturating_sub(1))),
            name: Syntax::STANDARD.unquote(column),
            next,
        },
        _ => Number {
            table: None,
            name: sequence.name.clone(),
            next: next.cast_unsigned(),
        },
    }
}

/// The origin of the values passed to [`raise`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The same sequences on another PostgreSQL server. Their values are used regardless of the
    /// table contents.
    Sequences,
    /// Counters of any engine, which are only lower bounds.
    Counters,
}

/// Advances the job's sequences to the given values. Implements `Guardable::raise` and
/// `Guardable::continue_counters`.
pub async fn raise(
    host: &Host,
    work: &GuardWork,
    numbers: &[Number],
    origin: Origin,
) -> Result<()> {
    let mut session = super::open(host, work).await?;
    let sequences = sequences(&mut session, host, work).await?;
    let (mut of_columns, mut by_name) = (BTreeMap::new(), BTreeMap::new());
    for number in numbers {
        match number.table {
            Some(table) => of_columns.insert((table, number.name.clone()), number.next),
            None => by_name.insert(number.name.as_str(), number.next),
        };
    }
    let columns = sequence_columns(&mut session, &names(host, &work.tables)).await?;
    let eligible: BTreeSet<&str> = sequences.iter().map(|one| one.name.as_str()).collect();
    by_name.retain(|name, _| eligible.contains(name));
    let (mut cycling, mut counters) = (BTreeSet::new(), Vec::new());
    for column in columns
        .iter()
        .filter(|column| eligible.contains(column.sequence.as_str()))
    {
        let key = (TableNo(column.table_index), column.column.clone());
        match of_columns.get(&key).copied() {
            Some(next) if origin == Origin::Sequences => {
                by_name.entry(column.sequence.as_str()).or_insert(next);
            }
            counter => counters.push((column, counter)),
        }
        if column.cycles {
            cycling.insert(column.sequence.as_str());
        }
    }
    let mut moves = Vec::new();
    for (name, next) in &by_name {
        moves.push(continue_at(
            name,
            next.cast_signed().into(),
            cycling.contains(name),
        ));
    }
    for (column, counter) in counters {
        if !by_name.contains_key(column.sequence.as_str()) {
            // Writes are blocked, so the maximum is read only if an index avoids a table scan.
            moves.extend(column.advance(counter, column.is_indexed));
        }
    }
    for some in moves.chunks(AT_ONCE) {
        work.current.still_ours().await?;
        let sql = some.join("; ");
        session.run_all(&sql, limits::STATEMENT_DEADLINE_MS).await?;
    }
    Ok(())
}
