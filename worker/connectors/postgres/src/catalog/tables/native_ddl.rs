//! Reconstructs a table's native DDL from catalog rows, as `pg_dump` does. Table partitions are
//! created as standalone tables and then attached, which preserves their column order. The result
//! is a script that the server runs as one transaction.

use common::schema::ForeignKey;

use super::catalog_rows::{ColumnRow, ConstraintRow, RelationRow};
use crate::connection::quote::{ident, quote_literal};
use crate::connection::version::{Feature, ServerVersion};

/// The catalog rows from which one table's DDL is built.
pub(super) struct TableCatalogRows<'a> {
    pub relation: &'a RelationRow,
    pub columns: &'a [ColumnRow],
    pub constraints: &'a [ConstraintRow],
    /// SQL names of the table's inheritance parents, or of its partitioned table.
    pub parents: Vec<&'a str>,
    pub version: ServerVersion,
}

/// Returns the DDL that adds the primary key after the load, which is faster than loading with it.
/// Returns `None` for partitioned tables, table partitions and child tables, whose keys are
/// interdependent and are created with the table.
pub(crate) fn native_primary_key(parts: &TableCatalogRows<'_>) -> Option<String> {
    let key = parts.constraints.iter().find(|c| c.r#type == "p")?;
    if !is_standalone(parts) {
        return None;
    }
    let (name, definition) = (ident(&key.name), &key.definition);
    let table = &parts.relation.sql;
    let mut statements = vec![format!(
        "ALTER TABLE ONLY {table} ADD CONSTRAINT {name} {definition}"
    )];
    statements.extend(key_options(parts));
    Some(statements.join(";\n"))
}

fn is_standalone(parts: &TableCatalogRows<'_>) -> bool {
    let relation = parts.relation;
    !relation.partition && !relation.root && parts.parents.is_empty()
}

fn key_options(parts: &TableCatalogRows<'_>) -> Option<String> {
    let key = parts.constraints.iter().find(|c| c.r#type == "p")?;
    let options = key.options.as_ref()?;
    let index = key.index_sql(parts.relation);
    Some(format!("ALTER INDEX {index} SET ({options})"))
}

/// Returns CREATE TABLE and the related statements that must run before the table is loaded.
pub(crate) fn native_create_table(parts: &TableCatalogRows<'_>) -> String {
    let relation = parts.relation;
    let inherits = !relation.partition && !parts.parents.is_empty();
    let mut items: Vec<String> = parts
        .columns
        .iter()
        .filter(|column| column.local || !inherits)
        .map(|column| column_definition(column, parts))
        .collect();
    for constraint in parts.constraints {
        let is_inline = match constraint.r#type.as_str() {
            "p" => !is_standalone(parts),
            "c" => constraint.valid && (constraint.local || relation.partition),
            _ => false,
        };
        if is_inline {
            let (name, definition) = (ident(&constraint.name), &constraint.definition);
            items.push(format!("CONSTRAINT {name} {definition}"));
        }
    }
    let unlogged = if relation.unlogged { "UNLOGGED " } else { "" };
    let mut sql = format!("CREATE {unlogged}TABLE {} (", relation.sql);
    if !items.is_empty() {
        sql.push_str(&format!("\n  {}\n", items.join(",\n  ")));
    }
    sql.push(')');
    if inherits {
        sql.push_str(&format!(" INHERITS ({})", parts.parents.join(", ")));
    }
    if let Some(key) = &relation.key {
        sql.push_str(&format!(" PARTITION BY {key}"));
    }
    if let Some(method) = &relation.method {
        sql.push_str(&format!(" USING {}", ident(method)));
    }
    if !relation.options.is_empty() {
        sql.push_str(&format!(" WITH ({})", relation.options));
    }
    let mut statements = vec![sql];
    statements.extend(post_create_statements(parts, inherits));
    statements.join(";\n")
}

/// Returns whether a foreign key is enforced, and adds a note if it is not. PostgreSQL 18 allows
/// NOT ENFORCED keys; another engine would enforce them and reject the application's writes.
pub(super) fn is_enforced(key: &ForeignKey, table: &str, notes: &mut Vec<String>) -> bool {
    let definition = key.native.as_deref().unwrap_or_default();
    let enforced = !definition.ends_with(" NOT ENFORCED");
    if !enforced {
        notes.push(format!(
            "foreign key {} of table {table} is NOT ENFORCED: such keys are not migrated to \
             another engine",
            key.name
        ));
    }
    enforced
}

fn column_definition(column: &ColumnRow, parts: &TableCatalogRows<'_>) -> String {
    let mut sql = format!("{} {}", ident(&column.name), column.r#type);
    if let Some(compression) = &column.compression {
        sql.push_str(&format!(" COMPRESSION {compression}"));
    }
    if let Some(collation) = &column.collation {
        sql.push_str(&format!(" COLLATE {collation}"));
    }
    // Since PostgreSQL 17, a table partition inherits its parent's identity column and cannot
    // declare its own.
    let inherited = parts.relation.partition && parts.version.has(Feature::InheritedIdentity);
    match (column.identity.as_str(), column.generated.as_str()) {
        ("", "") => {
            if let Some(expression) = &column.expression {
                sql.push_str(&format!(" DEFAULT {expression}"));
            }
        }
        ("", kind) => {
            let expression = column.expression.as_deref().unwrap_or("NULL");
            let kind = if kind == "v" { "VIRTUAL" } else { "STORED" };
            sql.push_str(&format!(" GENERATED ALWAYS AS ({expression}) {kind}"));
        }
        _ if inherited => {}
        (when, _) => {
            let when = if when == "a" { "ALWAYS" } else { "BY DEFAULT" };
            let options = identity_options(column);
            sql.push_str(&format!(" GENERATED {when} AS IDENTITY ({options})"));
        }
    }
    // A child table must not repeat an inherited NOT NULL, which would then outlive the parent's. A
    // table partition needs it, because it is created standalone.
    if column.not_null && (parts.relation.partition || !column.not_null_inherited) {
        let (constraint, no_inherit) = not_null_clauses(column);
        sql.push_str(&format!("{constraint} NOT NULL{no_inherit}"));
    }
    sql
}

fn identity_options(column: &ColumnRow) -> String {
    let mut options = Vec::new();
    let mut add = |word: &str, value: &Option<String>| {
        if let Some(value) = value {
            options.push(format!("{word} {value}"));
        }
    };
    add("SEQUENCE NAME", &column.sequence_sql);
    add("START WITH", &column.seq_start);
    add("INCREMENT BY", &column.seq_increment);
    add("MINVALUE", &column.seq_min);
    add("MAXVALUE", &column.seq_max);
    add("CACHE", &column.seq_cache);
    if column.seq_cycle == Some(true) {
        options.push("CYCLE".to_owned());
    }
    options.join(" ")
}

/// Returns the ALTER TABLE actions for a column that the table has only from its parent.
fn inherited_column_changes(column: &ColumnRow) -> Vec<String> {
    let name = ident(&column.name);
    let mut actions = Vec::new();
    if let Some(expression) = &column.expression
        && column.generated.is_empty()
    {
        actions.push(format!("ALTER COLUMN {name} SET DEFAULT {expression}"));
    }
    if column.not_null && !column.not_null_inherited {
        actions.push(match not_null_clauses(column) {
            (constraint, "") if constraint.is_empty() => {
                format!("ALTER COLUMN {name} SET NOT NULL")
            }
            (constraint, no_inherit) => format!("ADD{constraint} NOT NULL {name}{no_inherit}"),
        });
    }
    actions
}

/// Returns the clauses before and after `NOT NULL`, which are empty before PostgreSQL 18.
fn not_null_clauses(column: &ColumnRow) -> (String, &'static str) {
    let name = column.not_null_name.as_deref();
    let constraint = name.map(|name| format!(" CONSTRAINT {}", ident(name)));
    let no_inherit = if column.not_null_no_inherit {
        " NO INHERIT"
    } else {
        ""
    };
    (constraint.unwrap_or_default(), no_inherit)
}

/// Returns the statements for table properties that CREATE TABLE cannot express.
fn post_create_statements(parts: &TableCatalogRows<'_>, inherits: bool) -> Vec<String> {
    let relation = parts.relation;
    let table = &relation.sql;
    let alter = |what: String| format!("ALTER TABLE ONLY {table} {what}");
    let mut statements = Vec::new();
    if let Some(of_type) = &relation.of_type {
        statements.push(alter(format!("OF {of_type}")));
    }
    for column in parts.columns {
        let name = ident(&column.name);
        if inherits && !column.local {
            statements.extend(inherited_column_changes(column).into_iter().map(alter));
        }
        let mut set = |what: String| statements.push(alter(format!("ALTER COLUMN {name} {what}")));
        if let Some(storage) = &column.storage {
            set(format!("SET STORAGE {storage}"));
        }
        if let Some(statistics) = column.statistics {
            set(format!("SET STATISTICS {statistics}"));
        }
        if let Some(options) = &column.options {
            set(format!("SET ({options})"));
        }
        let serial = column.identity.is_empty();
        if let Some(sequence) = column.sequence_sql.as_ref().filter(|_| serial) {
            let owned = format!("ALTER SEQUENCE {sequence} OWNED BY {table}.{name}");
            statements.push(owned);
        }
        if let Some(comment) = &column.comment {
            let comment = quote_literal(comment);
            statements.push(format!("COMMENT ON COLUMN {table}.{name} IS {comment}"));
        }
    }
    statements.extend(key_options(parts).filter(|_| !is_standalone(parts)));
    match relation.identity.as_str() {
        "f" => statements.push(alter("REPLICA IDENTITY FULL".to_owned())),
        "n" => statements.push(alter("REPLICA IDENTITY NOTHING".to_owned())),
        _ => {}
    }
    if let (Some(parent), Some(bound)) = (parts.parents.first(), &relation.bound) {
        let attach = format!("ALTER TABLE ONLY {parent} ATTACH PARTITION {table} {bound}");
        statements.push(attach);
    }
    if let Some(comment) = &relation.comment {
        statements.push(format!(
            "COMMENT ON TABLE {table} IS {}",
            quote_literal(comment)
        ));
    }
    statements
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn not_enforced_foreign_keys_are_skipped_with_a_note() {
        let mut notes = Vec::new();
        for (definition, enforced) in [
            ("FOREIGN KEY (a) REFERENCES t(id) NOT VALID", true),
            ("FOREIGN KEY (a) REFERENCES t(id) NOT ENFORCED", false),
        ] {
            let key = ForeignKey {
                deferred: false,
                name: "k".into(),
                columns: vec!["a".into()],
                references_schema: None,
                references_table: "t".into(),
                references_columns: vec!["id".into()],
                on_delete: "NO ACTION".into(),
                on_update: "NO ACTION".into(),
                native: Some(definition.into()),
            };
            assert_eq!(is_enforced(&key, "u", &mut notes), enforced, "{definition}");
        }
        assert_eq!(notes.len(), 1);
    }
}
