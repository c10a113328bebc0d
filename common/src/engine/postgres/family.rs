//! Whose partitions tables are, by their definitions alone.

use std::collections::BTreeMap;

use crate::schema::{Member, TableSchema};

/// See [`crate::engine::Dialect::parents`].
pub fn parents(tables: &[&TableSchema]) -> Vec<Option<usize>> {
    let members = { tables.iter().enumerate() }.filter(|(_, table)| table.member.is_some());
    let places: BTreeMap<&str, usize> = members
        .filter_map(|(at, table)| Some((name(table)?, at)))
        .collect();
    let place = |table: &&TableSchema| places.get(attached_to(table)?).copied();
    tables.iter().map(place).collect()
}

/// What a table's definition calls it.
fn name(table: &TableSchema) -> Option<&str> {
    let (_, rest) = table.native_ddl.as_deref()?.split_once("TABLE ")?;
    Some(split_name(rest).0)
}

/// What a partition's definition calls the table that it is a part of.
fn attached_to(table: &TableSchema) -> Option<&str> {
    let is_leaf = table.member == Some(Member::Leaf);
    let definition = table.native_ddl.as_deref().filter(|_| is_leaf)?;
    let mut altered = definition.rsplit("ALTER TABLE ONLY ").map(split_name);
    let attached = altered.find(|(_, rest)| rest.starts_with(" ATTACH PARTITION "));
    attached.map(|(name, _)| name)
}

/// The name that a text begins with, and the rest.
fn split_name(text: &str) -> (&str, &str) {
    let mut quoted = false;
    let end = text.find(|c| {
        quoted ^= c == '"';
        c == ' ' && !quoted
    });
    text.split_at(end.unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::family::Family;
    use crate::schema::Engine;

    #[test]
    fn partitions_are_found_through_those_between() {
        let table = |member, definition: &str| TableSchema {
            member,
            native_ddl: Some(definition.to_owned()),
            ..TableSchema::default()
        };
        let leaf = |made, parent, name| {
            let attach = format!("ALTER TABLE ONLY {parent} ATTACH PARTITION {name} DEFAULT");
            let definition = format!("CREATE {made} {name} (x int);\n{attach}");
            table(Some(Member::Leaf), &definition)
        };
        let root = "CREATE TABLE \"a b\" (\n  x int\n) PARTITION BY LIST (x)";
        let all = [
            table(Some(Member::Root), root),
            leaf("TABLE", "\"a b\"", "c"),
            leaf("UNLOGGED TABLE", "c", "d"),
            leaf("TABLE", "f", "e"),
            table(None, "CREATE TABLE g (x int)"),
        ];
        let family = Family::new(Engine::Postgres, &all);
        assert_eq!(family.partitions(0), [1, 2]);
        assert_eq!(family.partitions(4), [0; 0]);
        assert_eq!(family.parent(3), None);
    }
}
