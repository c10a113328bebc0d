//! Adapts indexes and foreign keys to InnoDB's restrictions. They are created after the load, when
//! an error is costly, and foreign keys cannot be tested on temporary tables. Anything that the
//! server would reject is therefore adjusted during planning or omitted with a note.

use std::collections::{BTreeMap, BTreeSet};

use crate::engine::MappingDiagnostics;
use crate::engine::mapping::indexes_and_keys::{omitted_foreign_key_note, type_name};
use crate::schema::{CanonicalType, Column, ForeignKey, Index, IndexColumn, Omission, TableSchema};

/// Maximum number of indexes per table, including the primary key and the implicit indexes of
/// foreign keys.
const INDEXES_MAX: usize = 64;
/// Index names reserved by the server, in lower case.
pub(crate) const RESERVED_INDEX_NAMES: [&str; 3] =
    ["primary", "gen_clust_index", "fts_doc_id_index"];

fn index_columns_max(is_mariadb: bool) -> usize {
    if is_mariadb { 32 } else { 16 }
}

/// Removes duplicate columns from each index and enforces the column limit. An ordinary index is
/// truncated; a unique or special index is omitted.
pub(crate) fn limit_index_columns(
    table: &mut TableSchema,
    is_mariadb: bool,
    mapping: &mut MappingDiagnostics,
) {
    let (name, max) = (table.full_name(), index_columns_max(is_mariadb));
    let mut indexes = std::mem::take(&mut table.indexes);
    indexes.retain_mut(|index| {
        let mut seen = BTreeSet::new();
        index.columns.retain(|part| seen.insert(part.name.clone()));
        if index.columns.len() <= max {
            return true;
        }
        let keep = !index.unique && index.native.is_none();
        let what = if keep {
            "is truncated"
        } else {
            "is not created"
        };
        let note = format!(
            "index {} of {name} {what}: the target allows at most {max} columns per index",
            index.name
        );
        mapping.omit(Omission::index(table, index, note));
        index.columns.truncate(max);
        keep
    });
    table.indexes = indexes;
}

/// Adds an index that starts with the AUTO_INCREMENT column, if there is none. InnoDB requires one;
/// MyISAM does not.
pub(crate) fn index_auto_increment(table: &mut TableSchema) {
    let counter = table.columns.iter().find(|column| column.auto_increment);
    let Some(name) = counter.map(|column| column.name.clone()) else {
        return;
    };
    if table.has_index_on(&name) {
        return;
    }
    table.indexes.push(Index {
        name: unused_index_name(table, &name),
        unique: false,
        columns: vec![IndexColumn {
            name,
            prefix: None,
            descending: false,
        }],
        native: None,
        partial: None,
    });
}

/// Adapts foreign keys from another engine. Tables and columns must already have their target
/// names.
pub(crate) fn adapt_foreign_keys(
    tables: &mut [TableSchema],
    is_mariadb: bool,
    mapping: &mut MappingDiagnostics,
) {
    retain_foreign_keys(tables, is_mariadb, mapping, |key, _, parent| {
        if reorder_to_match_index(key, parent) {
            return None;
        }
        let columns = key.references_columns.join(", ");
        Some(format!(
            "the referenced table {} has no index on {columns}",
            parent.name
        ))
    });
    for table in tables {
        avoid_index_name_conflicts(table);
        limit_indexes(table, mapping);
    }
}

/// Adapts foreign keys from MariaDB to MySQL, which is stricter.
pub(crate) fn adapt_mariadb_foreign_keys(
    tables: &mut [TableSchema],
    mapping: &mut MappingDiagnostics,
) {
    retain_foreign_keys(tables, false, mapping, |key, table, parent| {
        let mut pairs = key.columns.iter().zip(&key.references_columns);
        pairs.find_map(|(one, two)| {
            invalid_reference_reason(table.column(one)?, parent.column(two)?)
        })
    });
    for table in tables {
        disable_base_column_cascades(table, mapping);
    }
}

/// Omits unsupported foreign keys with a note. `fit` receives each key with its child and parent
/// table, and may adjust the key or return the reason to omit it.
fn retain_foreign_keys(
    tables: &mut [TableSchema],
    is_mariadb: bool,
    mapping: &mut MappingDiagnostics,
    fit: impl Fn(&mut ForeignKey, &TableSchema, &TableSchema) -> Option<String>,
) {
    let named = tables
        .iter()
        .map(|entry| ((&entry.schema, &entry.name), entry));
    let named: BTreeMap<_, &TableSchema> = named.collect();
    let mut retained = Vec::new();
    for table in &*tables {
        let mut keys = table.foreign_keys.clone();
        keys.retain_mut(|key| {
            let Some(parent) = named.get(&(&key.references_schema, &key.references_table)) else {
                return true;
            };
            let parent: &TableSchema = parent;
            let is_own = std::ptr::eq(table, parent);
            let why =
                invalid_columns_reason(key, is_own, is_mariadb).or_else(|| fit(key, table, parent));
            if let Some(why) = &why {
                let note = omitted_foreign_key_note(key, table, why);
                mapping.omit(Omission::foreign_key(table, key, note));
            }
            why.is_none()
        });
        retained.push(keys);
    }
    for (table, keys) in tables.iter_mut().zip(retained) {
        table.foreign_keys = keys;
    }
}

/// Returns the reason why InnoDB rejects a foreign key's column list, if it does. `is_own` is true
/// for a self-referencing key.
fn invalid_columns_reason(key: &ForeignKey, is_own: bool, is_mariadb: bool) -> Option<String> {
    let max = index_columns_max(is_mariadb);
    if key.columns.len() > max {
        Some(format!("the target allows at most {max} columns per key"))
    } else if BTreeSet::from_iter(&key.columns).len() < key.columns.len() {
        Some("it lists the same column twice".to_owned())
    } else if is_own && !is_mariadb && key.columns == key.references_columns {
        Some("its columns reference themselves".to_owned())
    } else {
        None
    }
}

/// Returns the columns of the primary key and of each index, up to the first prefixed column.
fn unprefixed_columns(table: &TableSchema) -> impl Iterator<Item = Vec<&String>> {
    let of_indexes = table.indexes.iter().map(|index| {
        let unprefixed = index
            .columns
            .iter()
            .take_while(|column| column.prefix.is_none());
        unprefixed.map(|part| &part.name).collect()
    });
    std::iter::once(table.primary_key.iter().collect()).chain(of_indexes)
}

fn has_index(table: &TableSchema, columns: &[String]) -> bool {
    let prefix: Vec<&String> = columns.iter().collect();
    unprefixed_columns(table).any(|index| index.starts_with(&prefix))
}

/// Reorders a foreign key's columns to match an index of the parent, which other engines do not
/// require. Returns false if no index starts with the referenced columns.
fn reorder_to_match_index(key: &mut ForeignKey, parent: &TableSchema) -> bool {
    if has_index(parent, &key.references_columns) {
        return true;
    }
    let position_of = |name: &&String| {
        key.references_columns
            .iter()
            .position(|column| column == *name)
    };
    let positions = unprefixed_columns(parent).find_map(|index| {
        let first = index.get(..key.columns.len())?;
        first
            .iter()
            .map(position_of)
            .collect::<Option<Vec<usize>>>()
    });
    let Some(positions) = positions else {
        return false;
    };
    for names in [&mut key.columns, &mut key.references_columns] {
        *names = positions.iter().map(|at| names[*at].clone()).collect();
    }
    true
}

/// Renames foreign keys whose implicit index, which takes the key's name, would collide with an
/// existing index.
fn avoid_index_name_conflicts(table: &mut TableSchema) {
    for at in 0..table.foreign_keys.len() {
        let key = &table.foreign_keys[at];
        if !has_index(table, &key.columns) {
            table.foreign_keys[at].name = unused_index_name(table, &key.name);
        }
    }
}

/// Returns `name`, with a numeric suffix if it is reserved or used by an index of the table.
pub(super) fn unused_index_name(table: &TableSchema, name: &str) -> String {
    let is_free = |name: &String| {
        let lower = name.to_lowercase();
        let mut indexes = table.indexes.iter();
        !RESERVED_INDEX_NAMES.contains(&&*lower)
            && indexes.all(|index| index.name.to_lowercase() != lower)
    };
    let short: String = name.chars().take(60).collect();
    let numbered = (2..).map(|number| format!("{short}_{number}"));
    let mut names = std::iter::once(name.to_owned()).chain(numbered);
    names.find(is_free).unwrap_or_default()
}

/// Omits non-unique indexes, last first, until the table is within the index limit.
fn limit_indexes(table: &mut TableSchema, mapping: &mut MappingDiagnostics) {
    let count = |table: &TableSchema| {
        let keys = table.foreign_keys.iter().map(|key| &key.columns);
        let implicit = BTreeSet::from_iter(keys.filter(|columns| !has_index(table, columns)));
        usize::from(!table.primary_key.is_empty()) + table.indexes.len() + implicit.len()
    };
    while count(table) > INDEXES_MAX {
        let is_optional = |index: &Index| {
            let first = index
                .columns
                .first()
                .and_then(|part| table.column(&part.name));
            !index.unique && !first.is_some_and(|column| column.auto_increment)
        };
        let Some(at) = table.indexes.iter().rposition(is_optional) else {
            return;
        };
        let index = table.indexes.remove(at);
        let note = format!(
            "index {} of {} is not created: the target allows at most {INDEXES_MAX} indexes \
             per table",
            index.name,
            table.full_name()
        );
        mapping.omit(Omission::index(table, &index, note));
    }
}

/// Returns the reason why MySQL does not allow column `left` to reference column `right`, if any.
fn invalid_reference_reason(left: &Column, right: &Column) -> Option<String> {
    let is_virtual = |column: &&Column| column.generated.as_ref().is_some_and(|left| !left.stored);
    if let Some(column) = [left, right].into_iter().find(is_virtual) {
        return Some(format!(
            "MySQL does not allow the virtual column {} in a foreign key",
            column.name
        ));
    }
    let is_text = |column| ["char", "varchar"].contains(&&*type_name(column));
    let is_bytes = |column| ["binary", "varbinary"].contains(&&*type_name(column));
    let differ = match (&left.canonical, &right.canonical) {
        (CanonicalType::Int { .. }, CanonicalType::Int { .. }) => left.canonical != right.canonical,
        _ => (is_text(left) && is_bytes(right)) || (is_bytes(left) && is_text(right)),
    };
    let (left, right) = (&left.name, &right.name);
    differ.then(|| {
        format!(
            "columns {left} and {right} have types that MySQL does not allow together in a foreign key"
        )
    })
}

/// Replaces cascading actions with NO ACTION on the base columns of stored generated columns, as
/// MySQL requires.
fn disable_base_column_cascades(table: &mut TableSchema, mapping: &mut MappingDiagnostics) {
    let name = table.full_name();
    let TableSchema {
        columns,
        foreign_keys,
        ..
    } = table;
    for key in foreign_keys {
        let mut bases = key.columns.iter();
        let Some(stored) = bases.find_map(|base| dependent_stored_column(columns, base)) else {
            continue;
        };
        for (event, action) in [
            ("DELETE", &mut key.on_delete),
            ("UPDATE", &mut key.on_update),
        ] {
            if ["CASCADE", "SET NULL"].contains(&action.as_str()) {
                let note = format!(
                    "foreign key {} of {name}: ON {event} {action} becomes NO ACTION, which \
                     MySQL requires because the stored column {} is generated from a column \
                     of the key",
                    key.name, stored.name
                );
                mapping.omit(Omission::key_action(&name, &key.name, event, action, note));
                *action = "NO ACTION".into();
            }
        }
    }
}

/// Finds a stored generated column that depends on `base`, directly or through virtual columns.
/// Relies on the server quoting all identifiers.
fn dependent_stored_column<'a>(columns: &'a [Column], base: &str) -> Option<&'a Column> {
    let mut bases = vec![base];
    // One pass suffices: an expression can reference only ordinary columns and earlier generated
    // columns.
    columns.iter().find(|column| {
        let Some(generated) = &column.generated else {
            return false;
        };
        let is_named = |name: &&str| {
            let quoted = format!("`{}`", name.replace('`', "``"));
            generated.expression.contains(&quoted)
        };
        let is_dependent = bases.iter().any(is_named);
        bases.extend(is_dependent.then_some(column.name.as_str()));
        is_dependent && generated.stored
    })
}
