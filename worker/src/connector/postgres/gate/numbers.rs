//! Sequences: what each would give next, and moving them on. They are in no log of rows.

use std::collections::BTreeMap;

use common::cutover::Number;
use common::id::TableNo;
use common::limits;
use serde::Deserialize;

use super::super::inspect_sql::{SCHEMAS, ask, own};
use super::super::quote::text;
use super::super::sequences::READABLE;
use super::super::session::{Host, Session};
use super::names;
use crate::connector::{GuardWork, Result};

/// Sequences that one statement asks, or one message moves.
const AT_ONCE: usize = 100;

/// A sequence, and the column that it belongs to.
#[derive(Debug, Deserialize)]
struct Sequence {
    /// As SQL.
    name: String,
    /// The table's place among the job's, from 1 on; None = it belongs to none.
    table: Option<u32>,
    column: Option<String>,
    /// As SQL.
    relation: Option<String>,
    /// The column holds numbers, and an index finds the greatest at once. Others, as `'A' || nextval(…)`, have
    /// none that could be compared.
    is_indexed: bool,
    step: i64,
}

#[derive(Debug, Deserialize)]
struct Next {
    at: usize,
    next: Option<i64>,
}

/// Those of the job's tables, and those of no table. One of these that may not be read is another application's.
async fn sequences(session: &mut Session, host: &Host, work: &GuardWork) -> Result<Vec<Sequence>> {
    // Each name is looked up once: in a join's condition it would be for each sequence again.
    let sql = format!(
        "WITH v AS MATERIALIZED (SELECT to_regclass(name)::oid AS oid, no FROM unnest({}) WITH ORDINALITY \
         t(name, no)) SELECT c.oid::regclass::text AS name, v.no::int8 AS table, quote_ident(a.attname) AS column, \
         o.refobjid::regclass::text AS relation, EXISTS (SELECT FROM pg_index i WHERE i.indrelid = \
         o.refobjid AND i.indkey[0] = o.refobjsubid AND i.indpred IS NULL AND i.indisvalid AND EXISTS (SELECT \
         FROM pg_type y WHERE y.oid = a.atttypid AND y.typcategory = 'N')) AS is_indexed, \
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

/// See [`crate::connector::Guardable::numbers`].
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

/// An identifier of SQL as a name.
fn bare(ident: &str) -> String {
    let quoted = { ident.strip_prefix('"') }.and_then(|ident| ident.strip_suffix('"'));
    quoted.map_or_else(|| ident.to_owned(), |name| name.replace("\"\"", "\""))
}

/// Another engine's columns count upwards from 1 only. What doesn't is told by the sequence's own name,
/// which only a server knows that has it too; below 0 by the same 64 bits.
fn number(sequence: &Sequence, next: i64) -> Number {
    let of_column = (sequence.table, &sequence.column);
    match (u64::try_from(next), of_column) {
        (Ok(next), (Some(table), Some(column))) if sequence.step > 0 => Number {
            table: Some(TableNo(table.saturating_sub(1))),
            name: bare(column),
            next,
        },
        _ => Number {
            table: None,
            name: sequence.name.clone(),
            next: next.cast_unsigned(),
        },
    }
}

/// See [`crate::connector::Guardable::raise`].
pub async fn raise(host: &Host, work: &GuardWork, numbers: &[Number]) -> Result<()> {
    let mut session = super::open(host, work).await?;
    let sequences = sequences(&mut session, host, work).await?;
    let (mut of_columns, mut by_name) = (BTreeMap::new(), BTreeMap::new());
    for number in numbers {
        match number.table {
            Some(table) => of_columns.insert((table, number.name.clone()), number.next),
            None => by_name.insert(number.name.as_str(), number.next),
        };
    }
    let mut moves = Vec::new();
    for sequence in &sequences {
        let table = sequence.table.map(|no| TableNo(no.saturating_sub(1)));
        let column = table.zip(sequence.column.as_deref().map(bare));
        let of_column = column.and_then(|column| of_columns.get(&column).copied());
        let by_name = by_name.get(sequence.name.as_str()).copied();
        moves.extend(match by_name {
            Some(next) => Some(moved(sequence, i128::from(next.cast_signed()))),
            // Beyond its column's rows also where nobody has a number for it.
            None if sequence.column.is_some() && sequence.step > 0 => {
                let next = of_column.map_or(i128::from(i64::MIN), i128::from);
                Some(moved(sequence, next))
            }
            None => None,
        });
    }
    for some in moves.chunks(AT_ONCE) {
        work.current.still_ours().await?;
        let sql = some.join("; ");
        session.run_all(&sql, limits::STATEMENT_DEADLINE_MS).await?;
    }
    Ok(())
}

/// The statement that brings a sequence to `next`, or beyond the rows that are there, or leaves it where it
/// is if that is further on.
fn moved(sequence: &Sequence, next: i128) -> String {
    let Sequence { name, step, .. } = sequence;
    let (further, end, beyond) = if *step > 0 {
        ("greatest", "least(v.next, q.seqmax)", "v.next > q.seqmax")
    } else {
        ("least", "greatest(v.next, q.seqmin)", "v.next < q.seqmin")
    };
    let rows = match (&sequence.relation, &sequence.column) {
        (Some(table), Some(column)) if sequence.is_indexed && *step > 0 => {
            format!(", (SELECT max({column})::numeric + 1 FROM {table})")
        }
        _ => String::new(),
    };
    format!(
        "SELECT pg_catalog.setval(q.seqrelid::regclass, {end}::int8, {beyond}) FROM pg_catalog.pg_sequence \
         q, (SELECT CASE WHEN is_called THEN last_value::numeric + ({step}) ELSE last_value END AS now FROM \
         {name}) s, LATERAL (SELECT {further}(s.now, {next}{rows}) AS next) v WHERE q.seqrelid = \
         {}::regclass AND v.next <> s.now",
        text(name)
    )
}
