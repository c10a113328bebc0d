//! Maps indexes and foreign keys to another engine. Those that the target does not support are
//! omitted with a note, since they affect only future writes and query speed.

use std::collections::BTreeMap;

use crate::engine::{Dialect, MappingContext, MappingDiagnostics, identifiers};
use crate::schema::{
    CanonicalType, Column, Engine, ForeignKey, Index, IndexColumn, Omission, PartialIndex,
    TableSchema,
};

/// An index from each table name to the tables that reference it through a foreign key.
pub struct ReferencingTables<'a>(BTreeMap<String, Vec<&'a TableSchema>>);

impl<'a> ReferencingTables<'a> {
    pub fn new(tables: &[&'a TableSchema]) -> ReferencingTables<'a> {
        let mut referring: BTreeMap<String, Vec<&'a TableSchema>> = BTreeMap::new();
        for &table in tables {
            for key in &table.foreign_keys {
                let name = key.references_table.to_ascii_lowercase();
                referring.entry(name).or_default().push(table);
            }
        }
        ReferencingTables(referring)
    }

    /// Returns the tables that reference a table of this name in any schema.
    pub fn to(&self, table: &TableSchema) -> &[&'a TableSchema] {
        let found = self.0.get(&table.name.to_ascii_lowercase());
        found.map_or(&[][..], Vec::as_slice)
    }
}

/// Returns whether the column is part of the primary key or of a unique index.
pub(crate) fn is_in_unique_key(table: &TableSchema, name: &str) -> bool {
    let mut unique = table.indexes.iter().filter(|index| index.unique);
    table.primary_key.iter().any(|key| key == name)
        || unique.any(|index| index.columns.iter().any(|part| part.name == name))
}

/// Makes the primary key columns NOT NULL. Only SQLite allows NULL in them.
pub(crate) fn set_primary_key_not_null(
    source: &TableSchema,
    table: &mut TableSchema,
    context: &MappingContext<'_>,
    mapping: &mut MappingDiagnostics,
) {
    let from = context.from.dialect();
    for column in &mut table.columns {
        let in_key = table.primary_key.contains(&column.name);
        if in_key && column.nullable && !from.is_row_number(source, &column.name) {
            mapping.notes.push(format!(
                "{}.{}: primary key columns are NOT NULL on the target; a NULL in this column \
                 stops the job",
                source.name, column.name
            ));
        }
        column.nullable &= !in_key;
    }
}

/// Adds notes where the source's collation treats strings as equal that the target distinguishes.
pub(crate) fn note_collations(
    source: &TableSchema,
    table: &TableSchema,
    from: Engine,
    mapping: &mut MappingDiagnostics,
) {
    let from = from.dialect();
    if source.columns.iter().any(|column| from.folds_case(column)) {
        mapping.notes.push(format!(
            "{}: text comparison is case-insensitive on the source but will be bytewise on \
             the target",
            source.name
        ));
    }
    let keyed = source
        .columns
        .iter()
        .filter(|column| is_in_unique_key(table, &column.name));
    let looser: Vec<&str> = keyed
        .filter(|column| from.folds_case(column) || from.pads(column))
        .map(|column| column.name.as_str())
        .collect();
    if !looser.is_empty() {
        mapping.notes.push(format!(
            "{}: on the target, a unique key on {} accepts values that differ only in case, \
             accents or trailing spaces, which the source treats as duplicates",
            source.name,
            looser.join(" or ")
        ));
    }
}

/// Omits the indexes that only native DDL describes.
pub(crate) fn drop_special_indexes(
    source: &TableSchema,
    table: &mut TableSchema,
    context: &MappingContext<'_>,
    mapping: &mut MappingDiagnostics,
) {
    let from = context.from.dialect();
    table.indexes.retain(|index| {
        let native = index.native.as_deref().unwrap_or_default();
        // Connectors return an empty column list for an index that columns alone cannot describe.
        let special = from.is_special_index(native);
        let supported = index.partial.is_some() || (!index.columns.is_empty() && !special);
        if !supported {
            let note = format!(
                "index {} of {} is not created: {} has no equivalent of its kind or options",
                index.name,
                source.name,
                context.to.title()
            );
            mapping.omit(Omission::index(source, index, note));
        }
        supported
    });
    for index in &mut table.indexes {
        index.native = None;
    }
}

/// Returns whether the column of a key part holds text or bytes, to which `substr` applies.
pub(crate) fn is_string(part: &IndexColumn, table: &TableSchema) -> bool {
    table.column(&part.name).is_some_and(|column| {
        matches!(
            column.canonical,
            CanonicalType::Text { .. } | CanonicalType::Bytes { .. }
        )
    })
}

/// Returns the index with `substr` expressions in place of its prefixes.
pub(crate) fn with_substrings(index: &Index, table: &TableSchema, to: Engine) -> Index {
    let key = |part: &IndexColumn| {
        let name = to.facts().lexis.quoted(&part.name);
        let order = if part.descending { " DESC" } else { "" };
        let column = table.column(&part.name);
        match part.prefix.filter(|_| is_string(part, table)) {
            Some(length) if column.is_some_and(|column| to.dialect().folds_case(column)) => {
                format!("lower(substr({name}, 1, {length})){order}")
            }
            Some(length) => format!("substr({name}, 1, {length}){order}"),
            None => name + order,
        }
    };
    Index {
        columns: Vec::new(),
        partial: Some(PartialIndex {
            keys: index.columns.iter().map(key).collect(),
            ..PartialIndex::default()
        }),
        ..index.clone()
    }
}

/// Converts prefix indexes to indexes on the full column values, which queries can use. For each
/// unique one, appends an expression index that keeps the prefixes unique.
pub(crate) fn replace_prefixes(
    source: &TableSchema,
    table: &mut TableSchema,
    to: Engine,
    mapping: &mut MappingDiagnostics,
) {
    let mut added = Vec::new();
    for index in table.indexes.iter().filter(|index| index.unique) {
        let prefixed = Vec::from_iter(index.columns.iter().filter(|part| part.prefix.is_some()));
        if prefixed.iter().any(|part| !is_string(part, table)) {
            let note = format!(
                "unique index {} of {} covers whole values on the target instead of a prefix",
                index.name, source.name
            );
            mapping.omit(Omission::index(source, index, note));
        } else if !prefixed.is_empty() {
            added.push(Index {
                name: format!("{}_{}_prefix", table.name, index.name),
                ..with_substrings(index, table, to)
            });
        }
    }
    for part in table
        .indexes
        .iter_mut()
        .flat_map(|index| &mut index.columns)
    {
        part.prefix = None;
    }
    table.indexes.extend(added);
}

/// Adapts foreign keys to what the target supports. Schemas and tables must already have their
/// target names.
pub(crate) fn map_foreign_keys(
    tables: &mut [TableSchema],
    to: Engine,
    mapping: &mut MappingDiagnostics,
) {
    let all = tables.to_vec();
    let can = &to.facts().keys;
    for table in tables.iter_mut() {
        let mut keys = std::mem::take(&mut table.foreign_keys);
        let nullable = |name: &String| table.column(name).is_none_or(|column| column.nullable);
        for (index, key) in keys.iter_mut().enumerate() {
            if key.name.is_empty() && can.must_be_named {
                key.name = format!("{}_fkey{}", table.name, index + 1);
            }
            identifiers::shorten_identifier(&mut key.name, to, "foreign key", &table.name, mapping);
            key.native = None;
            if key.deferred && !can.deferred {
                key.deferred = false;
                mapping.notes.push(format!(
                    "foreign key {} of {} is not deferrable on the target and is checked \
                     immediately",
                    key.name, table.name
                ));
            }
            let can_be_null = key.columns.iter().all(nullable);
            for (event, action) in [
                ("DELETE", &mut key.on_delete),
                ("UPDATE", &mut key.on_update),
            ] {
                let unknown = *action == "SET DEFAULT" || (*action == "SET NULL" && !can_be_null);
                if unknown && !can.sets_anything {
                    let note = format!(
                        "foreign key {} of {}: ON {event} {action} becomes NO ACTION on the \
                         target",
                        key.name, table.name
                    );
                    mapping.omit(Omission::key_action(
                        &table.name,
                        &key.name,
                        event,
                        action,
                        note,
                    ));
                    *action = "NO ACTION".into();
                }
            }
        }
        keys.retain_mut(|key| {
            let index = find_referenced_table(&all, &key.references_schema, &key.references_table);
            let Some(parent) = index.map(|at| &all[at]) else {
                return true;
            };
            normalize_referenced_names(key, parent);
            let why = unsupported_foreign_key_reason(key, table, parent, to);
            if let Some(why) = &why {
                let note = omitted_foreign_key_note(key, table, why);
                mapping.omit(Omission::foreign_key(table, key, note));
            }
            why.is_none()
        });
        table.foreign_keys = keys;
    }
}

/// Returns the note about a foreign key that is not created on the target.
pub fn omitted_foreign_key_note(key: &ForeignKey, table: &TableSchema, why: &str) -> String {
    let (key, table) = (&key.name, &table.name);
    format!("foreign key {key} of {table} is not created: {why}")
}

/// Returns the reason why engine `to` cannot create the foreign key from `table` to `parent`, or
/// `None` if it can. Both tables are target definitions.
pub fn unsupported_foreign_key_reason(
    key: &ForeignKey,
    table: &TableSchema,
    parent: &TableSchema,
    to: Engine,
) -> Option<String> {
    let (name, referred) = (&parent.name, &key.references_columns);
    // SQLite validates the referenced columns only when a row is written.
    if referred.len() != key.columns.len() {
        return Some(format!(
            "the referenced table {name} has no primary key with the same number of columns"
        ));
    }
    if let Some((column, other)) = incompatible_columns(key, table, parent, to.dialect()) {
        return Some(format!(
            "columns {column} and {name}.{other} have types that {} does not allow together \
             in a foreign key",
            to.title()
        ));
    }
    let lacks_key = to.facts().keys.refer_to_unique && !has_unique(parent, referred);
    lacks_key.then(|| {
        format!(
            "the referenced table {name} has no unique key on {}",
            referred.join(", ")
        )
    })
}

/// Returns the index of `name` in `names`, ignoring case but preferring an exact match. SQLite
/// ignores case, whereas PostgreSQL allows names that differ only in case.
pub(crate) fn resolve_name<'a>(
    names: impl Iterator<Item = (usize, &'a String)>,
    name: &str,
) -> Option<usize> {
    let matching = names.filter(|(_, other)| other.eq_ignore_ascii_case(name));
    matching
        .min_by_key(|(_, other)| *other != name)
        .map(|(at, _)| at)
}

/// Returns the index of the table that a foreign key references.
pub(crate) fn find_referenced_table(
    tables: &[TableSchema],
    schema: &Option<String>,
    name: &str,
) -> Option<usize> {
    let in_schema = tables
        .iter()
        .enumerate()
        .filter(|(_, one)| one.schema == *schema);
    resolve_name(in_schema.map(|(at, table)| (at, &table.name)), name)
}

/// Rewrites the referenced table and column names in the letter case of their definitions.
fn normalize_referenced_names(key: &mut ForeignKey, parent: &TableSchema) {
    key.references_table.clone_from(&parent.name);
    for name in &mut key.references_columns {
        let names = parent.columns.iter().map(|column| &column.name).enumerate();
        if let Some(at) = resolve_name(names, name) {
            name.clone_from(&parent.columns[at].name);
        }
    }
}

/// Returns the first column pair of a foreign key whose types are incompatible on the target.
fn incompatible_columns<'a>(
    key: &'a ForeignKey,
    table: &TableSchema,
    parent: &TableSchema,
    to: &dyn Dialect,
) -> Option<(&'a String, &'a String)> {
    let mut pairs = key.columns.iter().zip(&key.references_columns);
    pairs.find(
        |(left, right)| match (table.column(left), parent.column(right)) {
            (Some(left), Some(right)) => !to.refers(left, right),
            _ => false,
        },
    )
}

/// Returns the column's native type in lower case, up to the first parenthesis.
pub fn type_name(column: &Column) -> String {
    let native = column.native_type.to_ascii_lowercase();
    let name = native.split('(').next();
    name.unwrap_or_default().trim().to_owned()
}

fn has_unique(parent: &TableSchema, columns: &[String]) -> bool {
    let expected = sorted(columns.iter().map(String::as_str));
    let primary = sorted(parent.primary_key.iter().map(String::as_str));
    let mut unique = parent.indexes.iter().filter(|index| index.unique);
    expected == primary
        || unique
            .any(|index| sorted(index.columns.iter().map(|part| part.name.as_str())) == expected)
}

fn sorted<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut names: Vec<&str> = names.collect();
    names.sort_unstable();
    names
}
