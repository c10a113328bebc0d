//! Builds column definitions, foreign key clauses and `DROP` statements for SQLite.

use common::schema::{CanonicalType, Column, ColumnDefault, ForeignKey};

use crate::connection::session::{literal, quote};

/// Builds a column definition for `CREATE TABLE` or `ADD COLUMN`.
pub(crate) fn column_clause(column: &Column, rowid_key: bool) -> String {
    let mut clause = format!("{} {}", quote(&column.name), column.native_type);
    if let Some(collation) = &column.collation {
        clause.push_str(&format!(" COLLATE {collation}"));
    }
    if !column.nullable {
        clause.push_str(" NOT NULL");
    }
    if rowid_key {
        clause.push_str(" PRIMARY KEY");
        if column.auto_increment {
            clause.push_str(" AUTOINCREMENT");
        }
        return clause;
    }
    if let Some(generated) =
        { column.generated.as_ref() }.filter(|generated| !generated.expression.is_empty())
    {
        let storage = if generated.stored {
            "STORED"
        } else {
            "VIRTUAL"
        };
        clause.push_str(&format!(
            " GENERATED ALWAYS AS ({}) {storage}",
            generated.expression
        ));
    }
    match &column.default {
        None => {}
        Some(ColumnDefault::CurrentTimestamp { .. }) => {
            clause.push_str(" DEFAULT CURRENT_TIMESTAMP");
        }
        Some(ColumnDefault::Expression(expression)) => {
            clause.push_str(&format!(" DEFAULT ({expression})"));
        }
        Some(ColumnDefault::Bytes(digits)) => clause.push_str(&format!(" DEFAULT x'{digits}'")),
        Some(ColumnDefault::Literal(text)) => {
            clause.push_str(&format!(" DEFAULT {}", default_literal(column, text)));
        }
    }
    clause
}

fn default_literal(column: &Column, text: &str) -> String {
    match column.canonical {
        CanonicalType::Int { .. }
        | CanonicalType::Decimal { .. }
        | CanonicalType::Float32
        | CanonicalType::Float64
        | CanonicalType::Year
        | CanonicalType::Bit { .. }
            if text.parse::<f64>().is_ok_and(f64::is_finite) =>
        {
            text.to_owned()
        }
        CanonicalType::Bytes { .. } => format!("x'{}'", hex::encode(text)),
        _ => literal(text),
    }
}

pub(crate) fn foreign_key_clause(key: &ForeignKey) -> String {
    let mut clause = match key.name.as_str() {
        "" => String::new(),
        name => format!("CONSTRAINT {} ", quote(name)),
    };
    clause.push_str(&format!(
        "FOREIGN KEY ({}) REFERENCES {}",
        quoted_list(&key.columns),
        quote(&key.references_table)
    ));
    if !key.references_columns.is_empty() {
        clause.push_str(&format!(" ({})", quoted_list(&key.references_columns)));
    }
    for (event, action) in [("DELETE", &key.on_delete), ("UPDATE", &key.on_update)] {
        let known = ["CASCADE", "SET NULL", "RESTRICT", "SET DEFAULT"];
        if let Some(action) = known
            .iter()
            .find(|known| action.eq_ignore_ascii_case(known))
        {
            clause.push_str(&format!(" ON {event} {action}"));
        }
    }
    if key.deferred {
        clause.push_str(" DEFERRABLE INITIALLY DEFERRED");
    }
    clause
}

pub(crate) fn quoted_list(names: &[String]) -> String {
    let quoted: Vec<String> = names.iter().map(|name| quote(name)).collect();
    quoted.join(", ")
}

/// Builds the `DROP … IF EXISTS` statement for an object.
pub(crate) fn drop_statement(kind: &str, name: &str) -> String {
    let kind = kind.trim_start_matches("virtual ");
    format!("DROP {kind} IF EXISTS {}", quote(name))
}
