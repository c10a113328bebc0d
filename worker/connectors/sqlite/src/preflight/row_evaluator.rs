//! Evaluates keys and conditions in an in-memory database, whose table has the affinities and
//! collations of the target's columns.

use async_trait::async_trait;
use common::assessment::row_query::RowQuery;
use common::base::error_code::Code;
use common::schema::{Column, Engine};
use connector_base::api::row_evaluator::{RowEvaluator, SelectedRow};
use connector_base::{Error, Result};
use rusqlite::{Connection, params_from_iter};

use crate::catalog::type_mapping::Affinity;
use crate::catalog::value_conversion::read_canonical;
use crate::connection::session::quote;
use crate::connection::value_types::SqliteValueRef;

pub(crate) struct SqliteEvaluator;

#[async_trait]
impl RowEvaluator for SqliteEvaluator {
    async fn select(
        &mut self,
        query: &RowQuery,
        rows: &[Vec<Option<&[u8]>>],
    ) -> Result<Vec<SelectedRow>> {
        evaluate(query, rows)
            .map_err(|error| Error::permanent(Code::TargetRejected, error.to_string()))
    }
}

fn evaluate(
    query: &RowQuery,
    rows: &[Vec<Option<&[u8]>>],
) -> std::result::Result<Vec<SelectedRow>, Box<dyn std::error::Error>> {
    let mut columns = vec!["sterna_no TEXT".to_owned()];
    columns.extend(query.inputs.iter().map(|(column, _)| definition(column)));
    let mut query = query.clone();
    let derived = std::mem::take(&mut query.derived);
    columns.extend(derived.iter().map(|(column, _)| definition(column)));
    let conn = Connection::open_in_memory()?;
    conn.execute_batch(&format!("BEGIN; CREATE TABLE t ({})", columns.join(", ")))?;
    let marks = ", ?".repeat(query.inputs.len()) + &", NULL".repeat(derived.len());
    let mut insert = conn.prepare(&format!("INSERT INTO t VALUES (?{marks})"))?;
    for (no, row) in (0..).zip(rows) {
        let mut values = vec![SqliteValueRef::Int(no)];
        for (cell, (column, canonical)) in row.iter().zip(&query.inputs) {
            let affinity = Affinity::from_declared(&column.native_type);
            values.push(match cell {
                Some(cell) => read_canonical(canonical, affinity, cell)?,
                None => SqliteValueRef::Null,
            });
        }
        insert.execute(params_from_iter(values))?;
    }
    for (column, value) in &derived {
        conn.execute(
            &format!("UPDATE t SET {} = {value}", quote(&column.name)),
            [],
        )?;
    }
    let all = "SELECT * FROM t".to_owned();
    let sql = query.to_sql(Engine::Sqlite, all, |value, _| value.to_owned(), comparable);
    let mut select = conn.prepare(&sql)?;
    let selected = select.query_map([], |row| {
        (0..=query.keys.len())
            .map(|at| row.get::<_, Option<String>>(at))
            .collect()
    })?;
    Ok(selected.collect::<rusqlite::Result<Vec<SelectedRow>>>()?)
}

fn definition(column: &Column) -> String {
    let collation = quote(column.collation.as_deref().unwrap_or("BINARY"));
    format!(
        "{} {} COLLATE {collation}",
        quote(&column.name),
        column.native_type
    )
}

/// The comparisons use the key's collation, and so reveal `NOCASE` and `RTRIM`.
fn comparable(key: &str) -> String {
    format!(
        "CASE typeof({key}) WHEN 'null' THEN NULL WHEN 'text' THEN 't' || hex(CASE WHEN {key} = {key} || ' ' \
         THEN rtrim({key}) WHEN {key} = lower({key}) THEN lower({key}) ELSE {key} END) ELSE quote(CASE \
         WHEN {key} = CAST({key} AS INTEGER) THEN CAST({key} AS INTEGER) ELSE {key} END) END"
    )
}
