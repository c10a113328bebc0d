//! Indexes and foreign keys on the way to another engine: what the target can't have is left out with
//! a note, because it concerns rows that are yet to come or how fast they are found.

use std::collections::BTreeMap;

use super::{Dialect, Ends, Mapping, names};
use crate::schema::{Column, Engine, ForeignKey, TableSchema};

/// Tables by those that their foreign keys refer to.
pub struct Referring<'a>(BTreeMap<String, Vec<&'a TableSchema>>);

impl<'a> Referring<'a> {
    pub fn new(tables: &[&'a TableSchema]) -> Referring<'a> {
        let mut referring: BTreeMap<String, Vec<&'a TableSchema>> = BTreeMap::new();
        for &table in tables {
            for key in &table.foreign_keys {
                let name = key.references_table.to_ascii_lowercase();
                referring.entry(name).or_default().push(table);
            }
        }
        Referring(referring)
    }

    /// Those that refer to a table of this name, in whatever schema.
    pub fn to(&self, table: &TableSchema) -> &[&'a TableSchema] {
        let found = self.0.get(&table.name.to_ascii_lowercase());
        found.map_or(&[][..], Vec::as_slice)
    }
}

/// Whether a unique key or the primary key has the column.
pub fn is_unique(table: &TableSchema, name: &str) -> bool {
    let mut unique = table.indexes.iter().filter(|index| index.unique);
    table.primary_key.iter().any(|key| key == name)
        || unique.any(|index| index.columns.iter().any(|part| part.name == name))
}

/// Columns of a primary key hold no NULL but in SQLite.
pub fn not_null_keys(
    source: &TableSchema,
    table: &mut TableSchema,
    ends: &Ends<'_>,
    mapping: &mut Mapping,
) {
    let from = ends.from.dialect();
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

/// The source may take texts for equal that the target tells apart.
pub fn note_collations(
    source: &TableSchema,
    table: &TableSchema,
    from: Engine,
    mapping: &mut Mapping,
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
        .filter(|column| is_unique(table, &column.name));
    let looser: Vec<&str> = keyed
        .filter(|column| from.folds_case(column) || from.pads(column))
        .map(|column| column.name.as_str())
        .collect();
    if !looser.is_empty() {
        mapping.notes.push(format!(
            "{}: on the target, the unique keys on {} accept values that differ only in case, \
             accents or trailing spaces, which the source treats as duplicates",
            source.name,
            looser.join(", ")
        ));
    }
}

/// Indexes that the columns don't say everything of.
pub fn drop_special_indexes(
    source: &TableSchema,
    table: &mut TableSchema,
    ends: &Ends<'_>,
    mapping: &mut Mapping,
) {
    let from = ends.from.dialect();
    table.indexes.retain(|index| {
        let native = index.native.as_deref().unwrap_or_default();
        // The connectors give no columns where those don't say everything.
        let special = from.is_special_index(native);
        let kept = index.partial.is_some() || (!index.columns.is_empty() && !special);
        if !kept {
            mapping.notes.push(format!(
                "index {} of {} is not created: it is an expression index or of a kind that \
                 {} does not support",
                index.name,
                source.name,
                ends.to.title()
            ));
        }
        kept
    });
    for index in &mut table.indexes {
        index.native = None;
    }
}

/// Keys on the beginning of values become keys on whole ones.
pub fn drop_prefixes(source: &TableSchema, table: &mut TableSchema, mapping: &mut Mapping) {
    for index in &mut table.indexes {
        let prefixed = index.columns.iter().any(|part| part.prefix.is_some());
        if prefixed && index.unique {
            mapping.notes.push(format!(
                "unique index {} of {} covers whole values on the target instead of a prefix",
                index.name, source.name
            ));
        }
        for part in &mut index.columns {
            part.prefix = None;
        }
    }
}

/// Foreign keys as the target can have them. Schemas and tables are the target's already.
pub fn map_foreign_keys(tables: &mut [TableSchema], to: Engine, mapping: &mut Mapping) {
    let all = tables.to_vec();
    let can = &to.facts().keys;
    for table in tables.iter_mut() {
        let mut keys = std::mem::take(&mut table.foreign_keys);
        let nullable = |name: &String| table.column(name).is_none_or(|column| column.nullable);
        for (place, key) in keys.iter_mut().enumerate() {
            if key.name.is_empty() && can.must_be_named {
                key.name = format!("{}_fkey{}", table.name, place + 1);
            }
            names::shorten(&mut key.name, to, "foreign key", &table.name, mapping);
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
                    mapping.notes.push(format!(
                        "foreign key {} of {}: ON {event} {action} becomes NO ACTION on the \
                         target",
                        key.name, table.name
                    ));
                    *action = "NO ACTION".into();
                }
            }
        }
        keys.retain_mut(|key| {
            let place = place_of(&all, &key.references_schema, &key.references_table);
            let Some(parent) = place.map(|at| &all[at]) else {
                return true;
            };
            as_called(key, parent);
            let why = obstacle(key, table, parent, to);
            let note = why.as_ref().map(|why| not_made(key, table, why));
            mapping.notes.extend(note);
            why.is_none()
        });
        table.foreign_keys = keys;
    }
}

/// The note about a foreign key that is left out.
pub fn not_made(key: &ForeignKey, table: &TableSchema, why: &str) -> String {
    let (key, table) = (&key.name, &table.name);
    format!("foreign key {key} of {table} is not created: {why}")
}

/// Why a target of another engine can't have the key of `table` to `parent`, both as they are there; None = it can.
pub fn obstacle(
    key: &ForeignKey,
    table: &TableSchema,
    parent: &TableSchema,
    to: Engine,
) -> Option<String> {
    let (name, referred) = (&parent.name, &key.references_columns);
    // SQLite looks at what a key refers to only when a row is written.
    if referred.len() != key.columns.len() {
        return Some(format!("the referenced table {name} has no primary key with the same number of columns"));
    }
    if let Some((column, other)) = strangers(key, table, parent, to.dialect()) {
        return Some(format!(
            "columns {column} and {name}.{other} have types that {} does not allow together \
             in a foreign key",
            to.title()
        ));
    }
    let lacks_key = to.facts().keys.refer_to_unique && !has_unique(parent, referred);
    lacks_key.then(|| format!("the referenced table {name} has no unique key on {}", referred.join(", ")))
}

/// Which of the numbered names is meant. SQLite finds them without case; PostgreSQL may have two that differ in nothing
/// else.
pub fn called<'a>(names: impl Iterator<Item = (usize, &'a String)>, name: &str) -> Option<usize> {
    let alike = names.filter(|(_, one)| one.eq_ignore_ascii_case(name));
    alike.min_by_key(|(_, one)| *one != name).map(|(at, _)| at)
}

/// The place of the table that a foreign key names.
pub fn place_of(tables: &[TableSchema], schema: &Option<String>, name: &str) -> Option<usize> {
    let beside = tables
        .iter()
        .enumerate()
        .filter(|(_, one)| one.schema == *schema);
    called(beside.map(|(at, table)| (at, &table.name)), name)
}

/// Has the key name its table and columns as these do.
fn as_called(key: &mut ForeignKey, parent: &TableSchema) {
    key.references_table.clone_from(&parent.name);
    for name in &mut key.references_columns {
        let names = parent.columns.iter().map(|column| &column.name).enumerate();
        if let Some(at) = called(names, name) {
            name.clone_from(&parent.columns[at].name);
        }
    }
}

/// Columns of a key that can't refer to each other in the target.
fn strangers<'a>(
    key: &'a ForeignKey,
    table: &TableSchema,
    parent: &TableSchema,
    to: &dyn Dialect,
) -> Option<(&'a String, &'a String)> {
    let mut pairs = key.columns.iter().zip(&key.references_columns);
    pairs.find(|(one, two)| match (table.column(one), parent.column(two)) {
        (Some(one), Some(two)) => !to.refers(one, two),
        _ => false,
    })
}

/// The name of a column's type, in lower case: lengths make no difference to a key.
pub fn type_name(column: &Column) -> String {
    let native = column.native_type.to_ascii_lowercase();
    let name = native.split('(').next();
    name.unwrap_or_default().trim().to_owned()
}

fn has_unique(parent: &TableSchema, columns: &[String]) -> bool {
    let wanted = sorted(columns.iter().map(String::as_str));
    let primary = sorted(parent.primary_key.iter().map(String::as_str));
    let mut unique = parent.indexes.iter().filter(|index| index.unique);
    wanted == primary
        || unique.any(|index| sorted(index.columns.iter().map(|part| part.name.as_str())) == wanted)
}

fn sorted<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut names: Vec<&str> = names.collect();
    names.sort_unstable();
    names
}
