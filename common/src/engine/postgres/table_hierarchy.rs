//! Derives partition and inheritance relationships from the DDL of PostgreSQL tables.

use std::collections::BTreeMap;

use crate::engine::TableInheritance;
use crate::schema::{PartitionRole, TableSchema};
use crate::sql::lexer::Syntax;

/// Returns, for each table, the index of the table of which it is a table partition, if any.
pub(crate) fn partition_parents(tables: &[&TableSchema]) -> Vec<Option<usize>> {
    let members = { tables.iter().enumerate() }.filter(|(_, table)| table.member.is_some());
    let indexes: BTreeMap<&str, usize> = members
        .filter_map(|(at, table)| Some((ddl_table_name(table)?, at)))
        .collect();
    let parent_of = |table: &&TableSchema| indexes.get(parse_attach_partition(table)?.0).copied();
    tables.iter().map(parent_of).collect()
}

/// Extracts a table's name, inheritance parents and partition bounds from its DDL.
pub(crate) fn parse_inheritance(table: &TableSchema) -> Option<TableInheritance<'_>> {
    Some(TableInheritance {
        name: ddl_table_name(table)?,
        parents: parse_inherits_clause(table.native_ddl.as_deref()?).unwrap_or_default(),
        bounds: parse_attach_partition(table).map(|(_, bounds)| bounds),
    })
}

fn parse_inherits_clause(definition: &str) -> Option<Vec<&str>> {
    let syntax = Syntax::STANDARD;
    let clause = &definition[syntax.find(definition, ") INHERITS (")?..];
    let parents = syntax.split(&clause[syntax.parenthesized(clause)?], ",");
    Some(parents.into_iter().map(str::trim_start).collect())
}

/// Returns the table's name as written in its DDL.
fn ddl_table_name(table: &TableSchema) -> Option<&str> {
    let (_, rest) = table.native_ddl.as_deref()?.split_once("TABLE ")?;
    Some(split_name(rest).0)
}

/// Returns the parent table and the bounds from a table partition's ATTACH PARTITION statement.
fn parse_attach_partition(table: &TableSchema) -> Option<(&str, &str)> {
    let is_leaf = table.member == Some(PartitionRole::Leaf);
    let definition = table.native_ddl.as_deref().filter(|_| is_leaf)?;
    let mut altered = definition.rsplit("ALTER TABLE ONLY ").map(split_name);
    altered.find_map(|(parent, rest)| {
        let (_, bounds) = split_name(rest.strip_prefix(" ATTACH PARTITION ")?);
        Some((parent, bounds.split(";\n").next()?.trim_start()))
    })
}

/// Splits `text` into its leading, possibly quoted, name and the remainder.
fn split_name(text: &str) -> (&str, &str) {
    text.split_at(Syntax::STANDARD.find(text, " ").unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::Engine;
    use crate::schema::table_hierarchy::TableHierarchy;

    #[test]
    fn nested_partitions_are_found() {
        let table = |member, definition: &str| TableSchema {
            member,
            native_ddl: Some(definition.to_owned()),
            ..TableSchema::default()
        };
        let leaf = |kind, parent, name| {
            let attach = format!("ALTER TABLE ONLY {parent} ATTACH PARTITION {name} DEFAULT");
            let definition = format!("CREATE {kind} {name} (x int);\n{attach}");
            table(Some(PartitionRole::Leaf), &definition)
        };
        let root = "CREATE TABLE \"a b\" (\n  x int\n) PARTITION BY LIST (x)";
        let all = [
            table(Some(PartitionRole::Root), root),
            leaf("TABLE", "\"a b\"", "c"),
            leaf("UNLOGGED TABLE", "c", "d"),
            leaf("TABLE", "f", "e"),
            table(None, "CREATE TABLE g (x int)"),
        ];
        let hierarchy = TableHierarchy::new(Engine::Postgres, &all);
        assert_eq!(hierarchy.partitions(0), [1, 2]);
        assert_eq!(hierarchy.partitions(4), [0; 0]);
        assert_eq!(hierarchy.parent(3), None);
    }

    #[test]
    fn inherits_inside_quotes_is_ignored() {
        let parents = |definition| parse_inherits_clause(definition).unwrap_or_default();
        let child = "CREATE TABLE h (\n  x text DEFAULT ') INHERITS (no)'\n) INHERITS (s.a, \"b, c)\") WITH (x)";
        assert_eq!(parents(child), ["s.a", "\"b, c)\""]);
        assert_eq!(parents("CREATE TABLE h () INHERITS (p)"), ["p"]);
        assert!(parents("CREATE TABLE \") INHERITS (p)\" (x int)").is_empty());
    }
}
