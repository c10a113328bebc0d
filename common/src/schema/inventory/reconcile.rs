//! Reconciles the entries of a source's catalogs with the definitions that a job has inspected.
//!
//! The two are read by separate queries. An entry that neither the inspection nor the user's
//! patterns account for is omitted, so a definition that inspection overlooks is still reported.

use std::collections::{BTreeMap, BTreeSet};

use super::{Consequence, Inventory, Item, Reason};
use crate::base::glob_pattern::Pattern;
use crate::schema::table_hierarchy::TableHierarchy;
use crate::schema::{Engine, SchemaObject, TableSchema};
use crate::spec::job::JobSpec;

/// One thing that a source's catalogs list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatalogEntry {
    /// A table or object, which is migrated if inspection has one of this kind and name.
    Object {
        kind: &'static str,
        name: String,
        /// The full name of the table that the object belongs to.
        table: Option<String>,
    },
    /// An index or constraint, which is migrated if the definition of `table` has it.
    TablePart {
        kind: &'static str,
        name: String,
        table: String,
    },
    /// Something without a definition, whose disposition the connector knows.
    Decided(Box<Item>),
}

impl From<Item> for CatalogEntry {
    fn from(item: Item) -> CatalogEntry {
        CatalogEntry::Decided(Box::new(item))
    }
}

impl CatalogEntry {
    pub fn object(kind: &'static str, name: String, table: Option<String>) -> CatalogEntry {
        CatalogEntry::Object { kind, name, table }
    }

    /// Creates the entry for an object of a kind that the connector does not classify.
    pub fn unknown(kind: &str, name: &str) -> CatalogEntry {
        Item::omitted(kind, name, Reason::UnknownKind, Consequence::Unknown).into()
    }

    /// Creates the entry for something that `--grants` migrates, and that a backup always stores.
    /// `note` reports its omission.
    pub fn access_rule(kind: &str, name: &str, note: &str, spec: &JobSpec) -> CatalogEntry {
        let reason = if spec.grants || spec.target.is_archive() {
            return Item::migrated(kind, name).into();
        } else if spec.source.engine() == spec.target.engine() {
            Reason::NotRequested
        } else {
            Reason::NoEquivalent
        };
        Item::omitted(kind, name, reason, Consequence::Behavior)
            .with_note(note)
            .into()
    }

    fn table(&self) -> Option<&str> {
        match self {
            CatalogEntry::Object { table, .. } => table.as_deref(),
            CatalogEntry::TablePart { table, .. } => Some(table),
            CatalogEntry::Decided(item) => item.parent.as_deref(),
        }
    }
}

/// The account of a source's catalog entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reconciliation {
    pub inventory: Inventory,
    /// The entries that inspection has neither read nor explained. They are omitted, unless they
    /// were created after the inspection.
    pub unexplained: Vec<Item>,
}

/// Accounts for each of `entries`. `tables`, `objects` and `left_out` are the result of inspection,
/// before tables are selected. The contents of a table that is not migrated are not listed.
pub fn reconcile(
    entries: Vec<CatalogEntry>,
    (tables, objects, left_out): (&[TableSchema], &[SchemaObject], Vec<Item>),
    spec: &JobSpec,
    engine: Engine,
) -> Reconciliation {
    let (tables, chooses) = (selection(tables, spec, engine), spec.chooser());
    let objects = BTreeSet::from_iter(objects.iter().map(|object| (&*object.kind, &*object.name)));
    let explained = BTreeSet::from_iter(left_out.iter().map(Item::title));
    let (mut result, mut unexplained) = (Reconciliation::default(), Vec::new());
    let accounted = entries.into_iter().filter_map(|entry| {
        let parent = match entry.table() {
            Some(name) => Some(tables.get(name).copied().flatten()?),
            None => None,
        };
        let (kind, name, is_inspected) = match entry {
            CatalogEntry::Decided(item) => return Some(*item),
            CatalogEntry::TablePart { kind, name, table } => {
                let is_inspected = has_part(parent?, kind, &name);
                (kind, format!("{name} on {table}"), is_inspected)
            }
            CatalogEntry::Object { kind, name, .. } if objects.contains(&(kind, &*name)) => {
                (kind, name, true)
            }
            CatalogEntry::Object { kind, name, .. } if is_table(kind) => match tables.get(&name) {
                Some(Some(_)) => ("table", name, true),
                Some(None) => return Some(Item::excluded("table", &name)),
                None if chooses(&name) => (kind, name, false),
                None => return Some(Item::excluded(kind, &name)),
            },
            CatalogEntry::Object { kind, name, .. } => (kind, name, false),
        };
        if is_inspected {
            return Some(Item::migrated(kind, &name));
        }
        let mut item = Item::omitted(kind, &name, Reason::Unsupported, consequence(kind));
        item.parent = parent.map(TableSchema::full_name);
        if explained.contains(&item.title()) || is_excluded(&item, spec) {
            return Some(item);
        }
        unexplained.push(item);
        None
    });
    let items = left_out.into_iter().chain(accounted).map(|item| {
        let is_unselected = item.kind == "virtual table" && !chooses(&item.name);
        if item.consequence().is_some() && (is_unselected || is_excluded(&item, spec)) {
            Item::excluded(&item.kind, &item.name).with_note(item.note)
        } else {
            item
        }
    });
    result.inventory.extend(items);
    result.unexplained = unexplained;
    result
}

/// Maps the full name of each table to its definition, or to `None` if the job does not select it.
fn selection<'a>(
    tables: &'a [TableSchema],
    spec: &JobSpec,
    engine: Engine,
) -> BTreeMap<String, Option<&'a TableSchema>> {
    let chosen = spec.choose(engine, tables);
    // For another engine, table partitions are read through their partitioned table.
    let is_flattened = spec.target.engine().is_some_and(|to| to != engine);
    let hierarchy = is_flattened.then(|| TableHierarchy::new(engine, tables));
    BTreeMap::from_iter(tables.iter().enumerate().map(|(at, table)| {
        let root = hierarchy
            .as_ref()
            .and_then(|hierarchy| hierarchy.line(at).last());
        let is_chosen = chosen.contains(&tables[root.unwrap_or(at)].full_name());
        (table.full_name(), is_chosen.then_some(table))
    }))
}

fn is_table(kind: &str) -> bool {
    matches!(kind, "table" | "virtual table")
}

fn has_part(table: &TableSchema, kind: &str, name: &str) -> bool {
    match kind {
        "index" => table.indexes.iter().any(|index| index.name == name),
        "foreign key" => table.foreign_keys.iter().any(|key| key.name == name),
        "check constraint" => table.checks.iter().any(|check| check.name == name),
        "primary key" => !table.primary_key.is_empty(),
        _ => false,
    }
}

fn consequence(kind: &str) -> Consequence {
    match kind {
        _ if is_table(kind) => Consequence::Rows,
        "policy" | "security label" => Consequence::Protection,
        _ => Consequence::of_kind(kind),
    }
}

fn is_excluded(item: &Item, spec: &JobSpec) -> bool {
    spec.exclude.iter().any(|glob| names_item(glob, item))
}

/// Returns whether an exclude pattern such as `subscription *` matches the kind and name of `item`.
pub fn names_item(pattern: &str, item: &Item) -> bool {
    let rest = pattern.strip_prefix(&item.kind);
    rest.is_some_and(|rest| rest.starts_with(' '))
        && Pattern::stored(pattern).is_match(&item.title())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::job::Endpoint;

    #[test]
    fn entries_that_inspection_overlooks_are_omitted_unless_excluded() {
        let mut spec = JobSpec::new("j", Endpoint::new("sqlite:a"), Endpoint::new("sqlite:b"));
        spec.exclude = vec!["log*".to_owned(), "view old*".to_owned()];
        let tables = ["item", "log"].map(|name| TableSchema {
            name: name.to_owned(),
            ..TableSchema::default()
        });
        let mut entries = Vec::new();
        for name in ["item", "log", "log_2", "lost"] {
            entries.push(CatalogEntry::object("table", name.to_owned(), None));
            entries.push(CatalogEntry::TablePart {
                kind: "index",
                name: "i".to_owned(),
                table: name.to_owned(),
            });
        }
        entries.push(CatalogEntry::object("view", "older".to_owned(), None));
        let found = reconcile(entries, (&tables, &[], Vec::new()), &spec, Engine::Sqlite);
        let titles = |items: &[Item]| Vec::from_iter(items.iter().map(Item::title));
        assert_eq!(
            titles(&found.unexplained),
            ["index i on item", "table lost"]
        );
        assert_eq!(found.unexplained[1].consequence(), Some(Consequence::Rows));
        let excluded = ["table log", "table log_2", "view older"];
        assert_eq!(titles(&found.inventory.items), excluded);
        assert_eq!(found.inventory.omitted().count(), 0);
        assert_eq!(found.inventory.migrated["table"], 1);
    }
}
