//! Applies a schema change to a target table whose definition is not the job's own mapping.

use crate::schema::difference::{ColumnOrigin, ColumnOrigins, widens};
use crate::schema::{CanonicalType, Column, Engine, ForeignKey, Index, TableSchema};

/// Returns `own` with the changes between `old` and `new`, which are the mapped definitions of its
/// source table. The result has the columns of `new`, in their order.
pub fn patched_definition(
    engine: Engine,
    own: &TableSchema,
    old: &TableSchema,
    new: &TableSchema,
    origins: &ColumnOrigins,
) -> TableSchema {
    let mut table = TableSchema {
        columns: Vec::new(),
        native_ddl: None,
        ..own.clone()
    };
    let (rules, mut kept) = (&engine.facts().names, Vec::new());
    // The user's table has keys of its own, without the columns that stand for their conditions.
    let is_wanted = |column: &&Column| {
        !column.is_index_selector()
            || old.column(&column.name).is_none()
            || own.column(&column.name).is_some()
    };
    for column in new.columns.iter().filter(is_wanted) {
        let before = match origins.get(&column.name) {
            Some(ColumnOrigin::Kept(name)) => old.column(name).zip(
                own.columns
                    .iter()
                    .find(|column| rules.alike(&column.name, name)),
            ),
            _ => None,
        };
        let patched = before.map_or_else(
            || column.clone(),
            |(old, own)| patched_column(engine, own, old, column),
        );
        kept.extend(before.map(|(old, _)| (old.name.clone(), patched.name.clone())));
        table.columns.push(patched);
    }
    let renamed = |name: &String| {
        let (_, new) = kept.iter().find(|(old, _)| rules.alike(old, name))?;
        Some(new.clone())
    };
    let [own, old] = [own, old].map(|table| with_renamed_keys(table, &renamed));
    table.primary_key = own.primary_key;
    patch(&mut table.primary_key, &old.primary_key, &new.primary_key);
    patch(&mut table.name, &old.name, &new.name);
    patch(&mut table.schema, &old.schema, &new.schema);
    patch(&mut table.comment, &old.comment, &new.comment);
    table.indexes = patched_indexes(own.indexes, &old.indexes, &new.indexes);
    table.foreign_keys =
        patched_foreign_keys(own.foreign_keys, &old.foreign_keys, &new.foreign_keys);
    let dropped = Vec::from_iter(
        old.checks
            .iter()
            .filter(|check| !new.checks.contains(check)),
    );
    table
        .checks
        .retain(|check| !dropped.iter().any(|other| other.name == check.name));
    let added = new
        .checks
        .iter()
        .filter(|check| !old.checks.contains(check));
    table.checks.extend(added.cloned());
    let sequences = new.sequence_ddl.iter();
    let added = sequences.filter(|sql| !old.sequence_ddl.contains(sql));
    table.sequence_ddl.extend(added.cloned());
    table
}

fn patch<T: Clone + PartialEq>(own: &mut T, old: &T, new: &T) {
    if old != new {
        own.clone_from(new);
    }
}

/// Returns whether an enum only gains values that its type name does not list, so that the column can
/// keep its `own` type.
fn extends_enum_type(engine: Engine, own: &Column, old: &Column, new: &Column) -> bool {
    use CanonicalType::Enum;
    let (Enum { .. }, Enum { values: before }, Enum { values: after }) =
        (&own.canonical, &old.canonical, &new.canonical)
    else {
        return false;
    };
    let dialect = engine.dialect();
    let is_named = old.native_type == new.native_type || dialect.create_type(new).is_some();
    is_named
        && dialect.create_type(own).is_none()
        && before.len() < after.len()
        && before.iter().all(|label| after.contains(label))
}

/// If the source changes only the precision of a timestamp, and just one of `own` and the mapping has a
/// time zone, returns `own` with enough precision.
fn with_own_time_type(own: &Column, old: &Column, new: &Column) -> Option<Column> {
    use CanonicalType::{DateTime, Timestamp};
    let mut column = own.clone();
    let ((Timestamp { fraction }, DateTime { .. }, DateTime { fraction: needed })
    | (DateTime { fraction }, Timestamp { .. }, Timestamp { fraction: needed })) =
        (&mut column.canonical, &old.canonical, &new.canonical)
    else {
        return None;
    };
    if *fraction < *needed && old.canonical != new.canonical {
        let parts = own.native_type.split_once(&format!("({fraction})"));
        let (name, rest) = parts.unwrap_or((own.native_type.as_str(), ""));
        column.native_type = format!("{name}({needed}){rest}");
        *fraction = *needed;
    }
    Some(column)
}

fn patched_column(engine: Engine, own: &Column, old: &Column, new: &Column) -> Column {
    let mut column = own.clone();
    if extends_enum_type(engine, own, old, new) {
        column.canonical.clone_from(&new.canonical);
    } else if let Some(kept) = with_own_time_type(own, old, new) {
        column = kept;
    } else if (&old.native_type, &old.canonical) != (&new.native_type, &new.canonical) {
        column.native_type.clone_from(&new.native_type);
        column.canonical.clone_from(&new.canonical);
        // A new length does not change whether the column ignores case.
        let dialect = engine.dialect();
        let is_text = matches!(new.canonical, CanonicalType::Text { .. });
        if is_text
            && dialect.case_insensitive_type().is_some()
            && dialect.folds_case(old) == dialect.folds_case(new)
        {
            if dialect.folds_case(own) {
                column.native_type.clone_from(&own.native_type);
            } else if dialect.folds_case(new)
                && let Some((_, native)) = dialect.column(&TableSchema::default(), &[], new)
            {
                column.native_type = native;
            }
        }
        // The user has chosen text for the enum.
        if dialect.create_type(new).is_some()
            && dialect.is_called_text(own)
            && let Some((_, native)) = dialect.earlier_column(&TableSchema::default(), &[], new)
        {
            column.native_type = native;
        }
        if old.charset.is_some() != new.charset.is_some()
            || std::mem::discriminant(&old.canonical) != std::mem::discriminant(&new.canonical)
        {
            (column.charset, column.collation) = (new.charset.clone(), new.collation.clone());
        }
        if widens(engine, &column, own) {
            column = own.clone();
        }
    }
    patch(&mut column.name, &old.name, &new.name);
    patch(&mut column.nullable, &old.nullable, &new.nullable);
    patch(&mut column.default, &old.default, &new.default);
    patch(
        &mut column.auto_increment,
        &old.auto_increment,
        &new.auto_increment,
    );
    patch(&mut column.generated, &old.generated, &new.generated);
    patch(&mut column.comment, &old.comment, &new.comment);
    column
}

/// Renames the columns of the table's keys and indexes, and omits those with a dropped column.
fn with_renamed_keys(
    table: &TableSchema,
    renamed: &dyn Fn(&String) -> Option<String>,
) -> TableSchema {
    let mut table = table.clone();
    let rename = |name: &mut String| renamed(name).map(|new| *name = new).is_some();
    table.primary_key.retain_mut(rename);
    table.indexes.retain_mut(|index| {
        index
            .columns
            .iter_mut()
            .map(|column| &mut column.name)
            .all(rename)
    });
    table
        .foreign_keys
        .retain_mut(|key| key.columns.iter_mut().all(rename));
    table
}

/// Matches indexes by their columns, because engines name them differently.
fn patched_indexes(mut own: Vec<Index>, old: &[Index], new: &[Index]) -> Vec<Index> {
    let signature = |index: &Index| {
        let columns = Vec::from_iter(
            index
                .columns
                .iter()
                .map(|column| column.name.to_lowercase()),
        );
        (
            index.unique,
            columns.is_empty().then(|| index.name.clone()),
            columns,
        )
    };
    let has =
        |all: &[Index], index: &Index| all.iter().any(|other| signature(other) == signature(index));
    own.retain(|index| has(new, index) || !has(old, index));
    for index in new {
        if !has(old, index) && !has(&own, index) {
            own.push(index.clone());
        }
    }
    own
}

fn patched_foreign_keys(
    mut own: Vec<ForeignKey>,
    old: &[ForeignKey],
    new: &[ForeignKey],
) -> Vec<ForeignKey> {
    let find = |all: &[ForeignKey], key: &ForeignKey| {
        all.iter()
            .find(|other| other.columns == key.columns)
            .cloned()
    };
    own.retain_mut(|key| match (find(old, key), find(new, key)) {
        (Some(old), Some(new)) => {
            let before = key.clone();
            patch(
                &mut key.references_table,
                &old.references_table,
                &new.references_table,
            );
            patch(
                &mut key.references_columns,
                &old.references_columns,
                &new.references_columns,
            );
            patch(&mut key.on_delete, &old.on_delete, &new.on_delete);
            patch(&mut key.on_update, &old.on_update, &new.on_update);
            if *key != before {
                key.native = None;
            }
            true
        }
        (old, _) => old.is_none(),
    });
    for key in new {
        if find(old, key).is_none() && find(&own, key).is_none() {
            own.push(key.clone());
        }
    }
    own
}
