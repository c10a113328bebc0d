//! Rewrites table plans so that a reload creates staging tables, which stay in a separate schema
//! until the table swap.
//!
//! Native DDL is adapted by replacing object names. This relies on the statement formats that
//! catalog inspection generates, in which names are relative to the default schema.

use common::plan::TablePlan;
use common::schema::{Engine, TableRef, TableSchema};
use common::spec::job::ReloadSpec;
use common::sql::lexer::Syntax;

use crate::catalog::tables::ATTACH_SEPARATOR;
use crate::connection::quote::{ident, qualified};

/// Name of the CHECK constraint that enforces the partition bounds on a staging table until it is
/// attached.
pub(crate) const BOUNDS_CONSTRAINT: &str = "sterna_bounds";

/// Statement prefixes that are followed by a table name.
const TABLE_PREFIXES: [&str; 6] = [
    "CREATE TABLE ",
    "CREATE UNLOGGED TABLE ",
    "ALTER TABLE ONLY ",
    "ALTER TABLE ",
    "COMMENT ON TABLE ",
    "COMMENT ON COLUMN ",
];
const INDEX_PREFIXES: [&str; 2] = ["CREATE INDEX ", "CREATE UNIQUE INDEX "];
const IDENTITY_SEQUENCE_CLAUSE: &str = " AS IDENTITY (SEQUENCE NAME ";
/// Prefix of the statement that makes a column the owner of a sequence.
const ALTER_SEQUENCE: &str = "ALTER SEQUENCE ";

/// Rewrites `tables` so that they are created in the reload's staging schemas.
pub(crate) fn plan_staging_tables(tables: &mut [TablePlan], reload: &ReloadSpec) {
    let copied: Vec<TableRef> = tables.iter().map(|plan| plan.target.place()).collect();
    for plan in tables {
        let parents: Vec<String> = { inheritance_parents(&plan.target).into_iter() }
            .map(str::to_owned)
            .collect();
        move_to_staging_schema(&mut plan.target, reload);
        if let Some(native) = plan
            .target
            .native_ddl
            .as_mut()
            .filter(|_| !parents.is_empty())
        {
            *native = with_placeholder_parents(native, &parents, &copied, reload);
        }
    }
}

/// Returns the SQL names of the tables from which `table` inherits.
pub(crate) fn inheritance_parents(table: &TableSchema) -> Vec<&str> {
    let lineage = Engine::Postgres.dialect().kin(table);
    lineage.map(|lineage| lineage.parents).unwrap_or_default()
}

/// Rewrites a child table's DDL so that its staging table inherits from empty placeholders of the
/// parents. With the real parents, queries on them would return the child's rows twice. Without any
/// parent, the columns would remain local even after a later INHERIT.
fn with_placeholder_parents(
    native: &str,
    parents: &[String],
    copied: &[TableRef],
    reload: &ReloadSpec,
) -> String {
    let (mut sql, mut placeholders) = (String::new(), Vec::new());
    for parent in parents {
        let name = last_name_part(parent);
        let schema = parent[..parent.len() - name.len()].strip_suffix('.');
        let table = TableRef {
            schema: schema.map(|schema| Syntax::STANDARD.unquote(schema)),
            name: Syntax::STANDARD.unquote(name),
        };
        let staging = reload.schema(table.schema.as_deref());
        let model = if copied.contains(&table) {
            with_schema(parent, &staging)
        } else {
            parent.clone()
        };
        let like_schema = format!("{staging}_like");
        let placeholder = with_schema(parent, &like_schema);
        sql.push_str(&format!(
            "CREATE SCHEMA IF NOT EXISTS {};\nCREATE TABLE IF NOT EXISTS {placeholder} (LIKE {model} INCLUDING \
             CONSTRAINTS INCLUDING GENERATED INCLUDING STORAGE INCLUDING COMPRESSION);\n",
            ident(&like_schema)
        ));
        placeholders.push(placeholder);
    }
    let [from, to] =
        [parents, &placeholders].map(|names| format!(") INHERITS ({})", names.join(", ")));
    sql + &native.replacen(&from, &to, 1)
}

fn move_to_staging_schema(target: &mut TableSchema, reload: &ReloadSpec) {
    let schema = reload.schema(target.schema.as_deref());
    let table = qualified(&schema, &target.name);
    for text in [&mut target.native_ddl, &mut target.native_key] {
        *text = text
            .as_deref()
            .map(|text| rewrite_for_staging(text, &schema, &table));
    }
    for index in &mut target.indexes {
        // Attaching a table partition also attaches its indexes to those of the parent.
        let own = |text: &str| {
            text.split(ATTACH_SEPARATOR)
                .next()
                .map(|own| rewrite_for_staging(own, &schema, &table))
        };
        index.native = index.native.as_deref().and_then(own);
    }
    target.schema = Some(schema);
}

/// Returns the table's ATTACH PARTITION statement, which must not run before the table swap.
pub(crate) fn attach_statement(plan: &TablePlan) -> Option<&str> {
    let native = plan.target.native_ddl.as_deref()?;
    split_statements(native)
        .into_iter()
        .find(|one| is_attach_statement(one))
}

/// Returns the statements that make a swapped-in table's columns own their sequences. On the
/// target, these sequences may still belong to the table under its former name.
pub(crate) fn sequence_ownership_statements(plan: &TablePlan) -> Vec<String> {
    let native = plan.target.native_ddl.as_deref().unwrap_or_default();
    let given = split_statements(native).into_iter().filter_map(|one| {
        let rest = one.strip_prefix(ALTER_SEQUENCE)?;
        let sequence = &rest[..name_end(rest)];
        Some([
            format!("{ALTER_SEQUENCE}{sequence} OWNED BY NONE"),
            format!("{ALTER_SEQUENCE}{sequence} OWNER TO CURRENT_USER"),
            one.to_owned(),
        ])
    });
    given.flatten().collect()
}

/// Returns the name and bounds of a source table partition, for example `orders_2025` and
/// `FOR VALUES …`.
pub(crate) fn partition_bounds(plan: &TablePlan) -> Option<(&str, &str)> {
    let native = plan.source.native_ddl.as_deref()?;
    let mut statements = split_statements(native).into_iter();
    let attachment = statements.find(|one| is_attach_statement(one))?;
    let (_, rest) = attachment.split_once(" ATTACH PARTITION ")?;
    let (name, bounds) = rest.split_at(name_end(rest));
    Some((name, bounds.trim()))
}

fn is_attach_statement(statement: &str) -> bool {
    let rest = statement.strip_prefix("ALTER TABLE ONLY ");
    rest.is_some_and(|rest| rest[name_end(rest)..].starts_with(" ATTACH PARTITION "))
}

/// Rewrites DDL to use the staging table's name. Omits ATTACH PARTITION, and OWNED BY, because a
/// table cannot own a sequence in another schema.
fn rewrite_for_staging(text: &str, schema: &str, table: &str) -> String {
    let statements = split_statements(text);
    let retained = { statements.iter() }
        .filter(|sql| !sql.starts_with(ALTER_SEQUENCE) && !is_attach_statement(sql));
    let moved: Vec<String> = retained
        .map(|sql| rewrite_statement(sql, schema, table))
        .collect();
    moved.join(";\n")
}

/// Makes a statement refer to `table`, which is the SQL name of a table in the staging `schema`.
pub(crate) fn rewrite_statement(statement: &str, schema: &str, table: &str) -> String {
    if let Some(rest) = statement.strip_prefix("ALTER INDEX ") {
        let end = name_end(rest);
        return format!(
            "ALTER INDEX {}{}",
            with_schema(&rest[..end], schema),
            &rest[end..]
        );
    }
    for start in INDEX_PREFIXES {
        let Some(rest) = statement.strip_prefix(start) else {
            continue;
        };
        let (name, rest) = rest.split_at(name_end(rest));
        let rest = rest.strip_prefix(" ON ").unwrap_or(rest);
        let rest = rest.strip_prefix("ONLY ").unwrap_or(rest);
        return format!("{start}{name} ON {table}{}", &rest[name_end(rest)..]);
    }
    for start in TABLE_PREFIXES {
        let Some(rest) = statement.strip_prefix(start) else {
            continue;
        };
        let (name, rest) = rest.split_at(name_end(rest));
        let column = match start {
            "COMMENT ON COLUMN " => format!(".{}", last_name_part(name)),
            _ => String::new(),
        };
        let rest = match rest.split_once(IDENTITY_SEQUENCE_CLAUSE) {
            Some((before, after)) => {
                let (name, after) = after.split_at(name_end(after));
                format!(
                    "{before}{IDENTITY_SEQUENCE_CLAUSE}{}{after}",
                    with_schema(name, schema)
                )
            }
            None => rest.to_owned(),
        };
        return format!("{start}{table}{column}{rest}");
    }
    statement.to_owned()
}

/// Qualifies `name` with `schema`, replacing any existing schema.
fn with_schema(name: &str, schema: &str) -> String {
    format!("{}.{}", ident(schema), last_name_part(name))
}

fn last_name_part(name: &str) -> &str {
    Syntax::STANDARD.split(name, ".").pop().unwrap_or(name)
}

/// Returns the length of the possibly qualified name at the start of `text`.
fn name_end(text: &str) -> usize {
    Syntax::STANDARD
        .unquoted_offsets(text)
        .find(|at| text[*at..].starts_with([' ', '(', ')', ',', ';']))
        .unwrap_or(text.len())
}

/// Splits a DDL script at each semicolon that ends a line outside quotes.
fn split_statements(text: &str) -> Vec<&str> {
    Syntax::STANDARD.split(text, ";\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn staging_ddl_changes_only_object_names() {
        let native = "CREATE TABLE orders (\n  id integer GENERATED ALWAYS AS IDENTITY (SEQUENCE NAME \
                      orders_id_seq START WITH 1) NOT NULL,\n  note text DEFAULT ';\nALTER TABLE \
                      orders '\n);\nALTER SEQUENCE s OWNED BY orders.n;\nCOMMENT ON COLUMN \
                      orders.\"a b\" IS 'x';\nALTER TABLE ONLY orders REPLICA IDENTITY FULL";
        let expected = "CREATE TABLE \"p\".\"orders\" (\n  id integer GENERATED ALWAYS AS IDENTITY \
                      (SEQUENCE NAME \"p\".orders_id_seq START WITH 1) NOT NULL,\n  note text DEFAULT \
                      ';\nALTER TABLE orders '\n);\nCOMMENT ON COLUMN \"p\".\"orders\".\"a b\" IS \
                      'x';\nALTER TABLE ONLY \"p\".\"orders\" REPLICA IDENTITY FULL";
        let table = qualified("p", "orders");
        assert_eq!(rewrite_for_staging(native, "p", &table), expected);
        for (native, expected) in [
            (
                "CREATE UNIQUE INDEX \"i x\" ON sales.orders USING btree (a)",
                "CREATE UNIQUE INDEX \"i x\" ON \"p\".\"orders\" USING btree (a)",
            ),
            (
                "ALTER TABLE ONLY sales.orders ADD CONSTRAINT k UNIQUE (a);\nALTER INDEX sales.k SET (f)",
                "ALTER TABLE ONLY \"p\".\"orders\" ADD CONSTRAINT k UNIQUE (a);\nALTER INDEX \"p\".k \
                 SET (f)",
            ),
        ] {
            assert_eq!(rewrite_for_staging(native, "p", &table), expected);
        }
    }
}
