//! Generates the DDL statements for a PostgreSQL target. If the source is also PostgreSQL and a
//! table is not transformed, its native DDL is used. Otherwise the DDL is built from the planned
//! columns, whose types are already mapped to PostgreSQL.

use std::collections::BTreeSet;

use common::plan::{Plan, TablePlan};
use common::row::conversion::temporal::parse_iso8601;
use common::schema::{
    CanonicalType, CheckConstraint, Column, ColumnDefault, Engine, ForeignKey, Index, ObjectStage,
    SchemaObject, TableRef, TableSchema,
};

use super::column_sequences::{
    OwnedSequence, SYNTAX, ownership_statements, planned_sequence, serial_default,
};
use super::required_types;
use crate::catalog::hypertables;
use crate::catalog::tables::ATTACH_SEPARATOR;
use crate::connection::quote::{ident, idents, qualified, quote_literal};

/// Returns all DDL statements of a plan in execution order. Implements `TargetDdl::ddl`.
pub(crate) fn plan_statements(plan: &Plan, default_schema: &str) -> Vec<String> {
    let same_engine = plan.source.engine == Engine::Postgres;
    let tables = &plan.tables;
    let of_stage = |stage: ObjectStage| {
        let objects = plan.objects.iter().filter(move |o| o.stage == stage);
        objects.flat_map(|object| object.statements.iter().cloned())
    };
    let mut statements: Vec<String> = target_schemas(tables, default_schema)
        .into_iter()
        .filter(|schema| schema != "public")
        .map(|schema| format!("CREATE SCHEMA IF NOT EXISTS {}", ident(&schema)))
        .collect();
    let mut seen = BTreeSet::from_iter(statements.clone());
    let types = tables.iter().flat_map(required_types::statements);
    for statement in types.chain(of_stage(ObjectStage::BeforeTables)) {
        if seen.insert(statement.clone()) {
            statements.push(statement);
        }
    }
    statements.extend(
        tables
            .iter()
            .map(|table| create_table_sql(table, default_schema)),
    );
    statements.extend(
        tables
            .iter()
            .filter_map(|table| add_primary_key_sql(table, default_schema)),
    );
    let mut attached = Vec::new();
    for table in tables {
        for index in index_statements(table, same_engine, default_schema) {
            statements.push(index.create);
            attached.extend(index.attach);
        }
    }
    statements.extend(attached);
    for table in tables {
        let keys = foreign_key_statements(table, same_engine, default_schema);
        statements.extend(keys.into_iter().map(|(_, sql)| sql));
    }
    statements.extend(of_stage(ObjectStage::AfterData));
    statements
}

/// Returns the default schema and the distinct target schemas of `tables`.
pub(crate) fn target_schemas(tables: &[TablePlan], default_schema: &str) -> Vec<String> {
    let named = tables
        .iter()
        .filter_map(|table| table.target.schema.clone());
    let mut schemas = vec![default_schema.to_owned()];
    let mut seen = BTreeSet::from_iter(schemas.clone());
    for schema in named {
        if seen.insert(schema.clone()) {
            schemas.push(schema);
        }
    }
    schemas
}

/// Returns the quoted, schema-qualified name of `table`.
pub(crate) fn qualified_table_name(table: &TableSchema, default_schema: &str) -> String {
    let schema = table.schema.as_deref().unwrap_or(default_schema);
    qualified(schema, &table.name)
}

/// Returns the quoted, schema-qualified name of a table or sequence.
pub(crate) fn qualified_name(relation: &TableRef, default_schema: &str) -> String {
    qualified(
        relation.schema.as_deref().unwrap_or(default_schema),
        &relation.name,
    )
}

/// Returns the quoted, schema-qualified target names of `tables`.
pub(crate) fn qualified_table_names(tables: &[TablePlan], default_schema: &str) -> Vec<String> {
    let name = |table: &TablePlan| qualified_table_name(&table.target, default_schema);
    tables.iter().map(name).collect()
}

/// Returns an SQL expression for an array of strings.
pub(crate) fn text_array(values: &[String]) -> String {
    let literals = Vec::from_iter(values.iter().map(|value| quote_literal(value)));
    format!("ARRAY[{}]::text[]", literals.join(", "))
}

/// Returns an SQL expression for the array of the tables' OIDs.
pub(crate) fn oid_array<'a>(
    tables: impl IntoIterator<Item = &'a TableSchema>,
    default_schema: &str,
) -> String {
    let number = |table| {
        format!(
            "to_regclass({})",
            quote_literal(&qualified_table_name(table, default_schema))
        )
    };
    let numbers: Vec<String> = tables.into_iter().map(number).collect();
    format!("ARRAY[{}]::oid[]", numbers.join(", "))
}

/// Returns whether the source's native CREATE TABLE statement can be used unchanged.
pub(crate) fn uses_native_ddl(table: &TablePlan) -> bool {
    table.keeps_definition() && keeps_name(table) && table.target.native_ddl.is_some()
}

/// Returns whether the table has the same name on source and target. Schema names in native DDL
/// have already been rewritten for the target.
fn keeps_name(table: &TablePlan) -> bool {
    table.source.name == table.target.name
}

/// Returns whether the native DDL of indexes and foreign keys can be used. For a table with a
/// transformation rule, the plan contains only native DDL that remains valid.
fn uses_native_indexes(table: &TablePlan, same_engine: bool) -> bool {
    same_engine && (keeps_name(table) || table.rule.is_some())
}

/// Returns the statement that adds the primary key after the copy, or `None` if there is no key or
/// CREATE TABLE includes it. Sorting once is cheaper than maintaining the index per row, which was
/// measured at half of the load time.
pub(crate) fn add_primary_key_sql(table: &TablePlan, default_schema: &str) -> Option<String> {
    if uses_native_ddl(table) {
        let key = table.target.native_key.as_deref()?;
        return Some(hypertables::adapt_statement(&table.target, key));
    }
    let target = &table.target;
    if target.primary_key.is_empty() || target.member.is_some() {
        return None;
    }
    Some(format!(
        "ALTER TABLE {} ADD {}",
        qualified_table_name(target, default_schema),
        primary_key_clause(target)
    ))
}

/// Returns the statement that adds a lost primary key that CREATE TABLE includes. The key of a
/// partitioned table also creates or attaches those of its partitions.
pub(crate) fn restore_primary_key_sql(table: &TableSchema, default_schema: &str) -> String {
    let mut lines = table
        .native_ddl
        .iter()
        .flat_map(|ddl| ddl.lines())
        .map(str::trim);
    let native =
        lines.find(|line| line.starts_with("CONSTRAINT ") && line.contains(" PRIMARY KEY ("));
    let clause = native.map_or_else(
        || primary_key_clause(table),
        |line| line.trim_end_matches(',').to_owned(),
    );
    format!(
        "ALTER TABLE {} ADD {clause}",
        qualified_table_name(table, default_schema)
    )
}

fn primary_key_clause(table: &TableSchema) -> String {
    let columns = table.primary_key.iter().map(String::as_str);
    let native = table
        .native_key
        .as_deref()
        .and_then(|sql| SYNTAX.split(sql, ";\n").first().copied());
    let timings = [" DEFERRABLE", " DEFERRABLE INITIALLY DEFERRED"];
    let timing = timings
        .into_iter()
        .find(|timing| native.is_some_and(|sql| sql.ends_with(timing)));
    format!(
        "PRIMARY KEY ({}){}",
        idents(columns),
        timing.unwrap_or_default()
    )
}

/// Returns the CREATE TABLE script, without a primary key that [`add_primary_key_sql`] adds later.
pub(crate) fn create_table_sql(table: &TablePlan, default_schema: &str) -> String {
    let name = qualified_table_name(&table.target, default_schema);
    ordinary_table_sql(table, default_schema)
        + &hypertables::conversion_script(&table.target, &name)
}

fn ordinary_table_sql(table: &TablePlan, default_schema: &str) -> String {
    if let Some(native) = table
        .target
        .native_ddl
        .as_ref()
        .filter(|_| uses_native_ddl(table))
    {
        return native.clone();
    }
    let target = &table.target;
    let as_in_key = |column: &Column| Column {
        nullable: column.nullable && !target.primary_key.contains(&column.name),
        ..column.clone()
    };
    let columns = target.columns.iter().map(as_in_key);
    let mut items: Vec<String> = columns
        .map(|column| column_with_sequence(&column, planned_sequence(table, &column)))
        .collect();
    if !target.primary_key.is_empty() && add_primary_key_sql(table, default_schema).is_none() {
        items.push(primary_key_clause(target));
    }
    items.extend(target.checks.iter().map(|check| check.clause(ident)));
    let name = qualified_table_name(target, default_schema);
    let mut statements = vec![if items.is_empty() {
        format!("CREATE TABLE {name} ()")
    } else {
        format!("CREATE TABLE {name} (\n  {}\n)", items.join(",\n  "))
    }];
    statements.extend(ownership_statements(table, &name, &[]));
    if !target.comment.is_empty() {
        let comment = quote_literal(&target.comment.replace('\0', ""));
        statements.push(format!("COMMENT ON TABLE {name} IS {comment}"));
    }
    for column in target.columns.iter().filter(|c| !c.comment.is_empty()) {
        let comment = quote_literal(&column.comment.replace('\0', ""));
        let column = ident(&column.name);
        statements.push(format!("COMMENT ON COLUMN {name}.{column} IS {comment}"));
    }
    statements.join(";\n")
}

/// Returns a column definition for CREATE TABLE.
pub(crate) fn column_definition(column: &Column) -> String {
    column_with_sequence(column, None)
}

fn column_with_sequence(column: &Column, sequence: Option<OwnedSequence>) -> String {
    let mut sql = format!("{} {}", ident(&column.name), column.native_type);
    if let Some(collation) = &column.collation {
        sql.push_str(&format!(" COLLATE {collation}"));
    }
    if let Some(generated) = &column.generated {
        let kind = if generated.stored {
            "STORED"
        } else {
            "VIRTUAL"
        };
        let expression = &generated.expression;
        sql.push_str(&format!(" GENERATED ALWAYS AS ({expression}) {kind}"));
    } else if let Some(identity) = sequence.and_then(|sequence| sequence.identity_clause()) {
        sql.push_str(&format!(" {identity}"));
    } else if column.auto_increment && serial_default(column).is_none() {
        sql.push_str(" GENERATED BY DEFAULT AS IDENTITY");
    } else if let Some(value) = &column.default {
        sql.push_str(&format!(
            " DEFAULT {}",
            default_expression(value, &column.canonical)
        ));
    }
    if !column.nullable {
        sql.push_str(" NOT NULL");
    }
    sql.extend(enum_check(column).map(|check| format!(" {}", check.clause(ident))));
    sql
}

/// Returns the constraint that limits a text column to the values of another engine's enum.
pub(crate) fn enum_check(column: &Column) -> Option<CheckConstraint> {
    let (CanonicalType::Enum { values }, "text") = (&column.canonical, column.native_type.as_str())
    else {
        return None;
    };
    let values = Vec::from_iter(values.iter().map(|value| quote_literal(value)));
    Some(CheckConstraint {
        name: String::new(),
        expression: format!("{} IN ({})", ident(&column.name), values.join(", ")),
    })
}

/// Returns the SQL that follows DEFAULT in a column definition.
pub(crate) fn default_expression(value: &ColumnDefault, canonical: &CanonicalType) -> String {
    match value {
        // The default is stored as an integer, but a bit column needs a bit string literal.
        ColumnDefault::Literal(number) if matches!(canonical, CanonicalType::Bit { .. }) => {
            let width = match canonical {
                CanonicalType::Bit { width } => usize::from(*width),
                _ => 1,
            };
            format!("B'{:0width$b}'", number.parse::<u64>().unwrap_or(0))
        }
        // Canonical text is in UTC, and a user may run the statement in another time zone.
        ColumnDefault::Literal(literal)
            if matches!(canonical, CanonicalType::Timestamp { .. })
                && literal.contains(':')
                && parse_iso8601(literal).is_some_and(|time| !time.has_offset) =>
        {
            quote_literal(&format!("{literal}+00"))
        }
        ColumnDefault::Literal(literal) => quote_literal(literal),
        ColumnDefault::Bytes(digits) => format!("'\\x{digits}'::bytea"),
        ColumnDefault::Expression(expression) => expression.clone(),
        ColumnDefault::CurrentTimestamp { fraction, .. } => match fraction {
            6.. => "CURRENT_TIMESTAMP".to_owned(),
            digits => format!("CURRENT_TIMESTAMP({digits})"),
        },
    }
}

/// The statements that create one index.
#[derive(Debug)]
pub(crate) struct IndexDdl {
    pub name: String,
    pub create: String,
    /// The statement that attaches the index to the parent table's index, once both exist.
    pub attach: Option<String>,
}

/// Returns the DDL for a table's indexes, unique constraints and exclusion constraints.
pub(crate) fn index_statements(
    table: &TablePlan,
    same_engine: bool,
    default_schema: &str,
) -> Vec<IndexDdl> {
    let natives = uses_native_indexes(table, same_engine);
    let target = &table.target;
    let statements = target.indexes.iter().filter_map(|index| {
        if let Some(native) = index.native.as_ref().filter(|_| natives) {
            let (create, attach) = match native.rsplit_once(ATTACH_SEPARATOR) {
                Some((create, attach)) => (create, Some(attach.to_owned())),
                None => (native.as_str(), None),
            };
            return Some(IndexDdl {
                name: index.name.clone(),
                create: hypertables::adapt_statement(target, create),
                attach,
            });
        }
        let create = column_index_sql(index, target, default_schema)?;
        Some(IndexDdl {
            name: index.name.clone(),
            create,
            attach: None,
        })
    });
    statements.collect()
}

/// Builds CREATE INDEX from the index's column list. Returns `None` if the index cannot be
/// described by columns alone.
fn column_index_sql(index: &Index, table: &TableSchema, default_schema: &str) -> Option<String> {
    let keys = index.key_clause(|column| ident(&column.name))?;
    let unique = if index.unique { "UNIQUE " } else { "" };
    Some(format!(
        "CREATE {unique}INDEX {} ON {} {keys}",
        ident(&index.name),
        qualified_table_name(table, default_schema)
    ))
}

/// Returns the names of the indexes that require native DDL, if native DDL cannot be used for this
/// table.
pub(crate) fn unsupported_indexes(table: &TablePlan, same_engine: bool) -> Vec<String> {
    if uses_native_indexes(table, same_engine) {
        return Vec::new();
    }
    let indexes = table.target.indexes.iter();
    let special = indexes.filter(|index| index.columns.is_empty() && index.partial.is_none());
    special.map(|index| index.name.clone()).collect()
}

/// Returns the name and ADD CONSTRAINT statement of each foreign key of a table.
pub(crate) fn foreign_key_statements(
    table: &TablePlan,
    same_engine: bool,
    default_schema: &str,
) -> Vec<(String, String)> {
    let natives = uses_native_indexes(table, same_engine);
    let target = &table.target;
    let keys = target.foreign_keys.iter().enumerate().map(|(at, key)| {
        let key_name = match key.name.as_str() {
            "" => format!("fk_{at}_{}", target.name)
                .chars()
                .take(60)
                .collect(),
            name => name.to_owned(),
        };
        let definition = match key.native.as_ref().filter(|_| natives) {
            Some(native) => native.clone(),
            None => foreign_key_clause(key, default_schema),
        };
        let sql = format!(
            "ALTER TABLE {} ADD CONSTRAINT {} {definition}",
            qualified_table_name(target, default_schema),
            ident(&key_name)
        );
        (key_name, sql)
    });
    keys.collect()
}

fn foreign_key_clause(key: &ForeignKey, default_schema: &str) -> String {
    let schema = key.references_schema.as_deref().unwrap_or(default_schema);
    let mut sql = format!(
        "FOREIGN KEY ({}) REFERENCES {}",
        idents(key.columns.iter().map(String::as_str)),
        qualified(schema, &key.references_table)
    );
    if !key.references_columns.is_empty() {
        let columns = idents(key.references_columns.iter().map(String::as_str));
        sql.push_str(&format!(" ({columns})"));
    }
    for (event, rule) in [("DELETE", &key.on_delete), ("UPDATE", &key.on_update)] {
        if !rule.is_empty() && rule != "NO ACTION" {
            sql.push_str(&format!(" ON {event} {rule}"));
        }
    }
    if key.deferred {
        sql.push_str(" DEFERRABLE INITIALLY DEFERRED");
    }
    sql
}

/// Joins an object's statements into one script, which the server runs as a single transaction.
pub(crate) fn object_script(object: &SchemaObject) -> String {
    object.statements.join(";\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(name: &str, native: &str) -> Column {
        Column {
            always_has_fraction: false,
            is_implicit: false,
            name: name.into(),
            native_type: native.into(),
            canonical: CanonicalType::Text { max_chars: None },
            nullable: false,
            default: None,
            auto_increment: false,
            charset: None,
            collation: None,
            updates_itself: false,
            stored_as: None,
            generated: None,
            comment: String::new(),
        }
    }

    #[test]
    fn enum_from_another_engine_becomes_check_constraint() {
        let mut mood = column("m\"ood", "text");
        mood.canonical = CanonicalType::Enum {
            values: vec!["it's".into(), String::new()],
        };
        assert_eq!(
            column_definition(&mood),
            "\"m\"\"ood\" text NOT NULL CHECK (\"m\"\"ood\" IN ('it''s', ''))"
        );
        mood.native_type = "mood".into();
        assert_eq!(column_definition(&mood), "\"m\"\"ood\" mood NOT NULL");
    }

    #[test]
    fn identity_column_omits_default() {
        let mut id = column("id", "bigint");
        id.auto_increment = true;
        id.default = Some(ColumnDefault::Literal("0".into()));
        assert_eq!(
            column_definition(&id),
            "\"id\" bigint GENERATED BY DEFAULT AS IDENTITY NOT NULL"
        );
    }
}
