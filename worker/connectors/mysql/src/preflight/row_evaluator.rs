//! Evaluates keys and conditions on rows that are sent as a union of literals.

use async_trait::async_trait;
use common::assessment::row_query::RowQuery;
use common::schema::{CanonicalType as T, Column, Engine};
use connector_base::api::row_evaluator::{RowEvaluator, SelectedRow};
use connector_base::{Result, Role};

use crate::connection::quote::{charset_literal, quote_ident};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};

/// Maximum number of rows in one union. The server needs several kilobytes for each.
const UNION_ROWS_MAX: usize = 500;

struct MysqlEvaluator(MysqlSession);

pub(crate) async fn open(host: &MysqlHost) -> Result<Box<dyn RowEvaluator>> {
    let session = host.open(Role::Target, SessionUse::Read).await?;
    Ok(Box::new(MysqlEvaluator(session)))
}

#[async_trait]
impl RowEvaluator for MysqlEvaluator {
    async fn select(
        &mut self,
        query: &RowQuery,
        rows: &[Vec<Option<&[u8]>>],
    ) -> Result<Vec<SelectedRow>> {
        let mut selected = Vec::new();
        for first in (0..rows.len().max(1)).step_by(UNION_ROWS_MAX) {
            // This part defines the columns even without rows.
            let empty = format!("{} FROM DUAL WHERE 0", select_row(query, 0, &[]));
            let mut parts = vec![empty];
            for (no, row) in rows.iter().enumerate().skip(first).take(UNION_ROWS_MAX) {
                parts.push(select_row(query, no, row));
            }
            let sql = query.to_sql(Engine::Mysql, parts.join(" UNION ALL "), typed, comparable);
            selected.extend(self.0.query_rows(&sql).await?);
        }
        Ok(selected)
    }
}

fn select_row(query: &RowQuery, no: usize, row: &[Option<&[u8]>]) -> String {
    let mut list = vec![format!("SELECT {no} AS sterna_no")];
    for (at, (column, _)) in query.inputs.iter().enumerate() {
        let literal = match (row.get(at).copied().flatten(), &column.canonical) {
            (None, _) => "NULL".to_owned(),
            (Some(cell), T::Bytes { .. }) => charset_literal(cell, "binary"),
            (Some(cell), _) => charset_literal(cell, "utf8mb4"),
        };
        list.push(format!(
            "{} AS {}",
            typed(&literal, column),
            quote_ident(&column.name)
        ));
    }
    list.join(", ")
}

fn typed(value: &str, column: &Column) -> String {
    let native = column.native_type.to_ascii_lowercase();
    // MySQL would read a hexadecimal literal as a binary number.
    let text = format!("CONCAT({value})");
    let kind = match column.canonical {
        T::Int { unsigned: true, .. } | T::Bit { .. } => "UNSIGNED".to_owned(),
        T::Bool | T::Int { .. } | T::Year => "SIGNED".to_owned(),
        T::Decimal { precision, scale } => format!("DECIMAL({precision}, {scale})"),
        T::Float32 | T::Float64 => return format!("({text} + 0e0)"),
        T::Date => "DATE".to_owned(),
        T::Time { fraction } => format!("TIME({fraction})"),
        T::DateTime { fraction } | T::Timestamp { fraction } => format!("DATETIME({fraction})"),
        T::Bytes { .. } if native.starts_with("binary(") => native,
        T::Bytes { .. } => "BINARY".to_owned(),
        _ => {
            let collation = column.collation.as_deref().unwrap_or("utf8mb4_bin");
            let charset = collation.split('_').next().unwrap_or_default();
            let trim = if native.starts_with("char(") {
                "RTRIM"
            } else {
                ""
            };
            return format!("CONVERT({trim}({value}) USING {charset}) COLLATE {collation}");
        }
    };
    format!("CAST({text} AS {kind})")
}

/// The weights of trailing spaces count only in a `NO PAD` collation.
fn comparable(key: &str) -> String {
    format!(
        "HEX(WEIGHT_STRING(IF(CONCAT({key}, ' ') = CONCAT({key}), RTRIM({key}), CONCAT({key}))))"
    )
}
