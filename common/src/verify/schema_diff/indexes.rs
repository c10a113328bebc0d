//! Compares the indexes and foreign keys of a table by their definitions, ignoring their names.

use super::TableDiffContext;
use super::normalize::{normalize_sql, same_name, same_names};
use crate::schema::{Engine, ForeignKey, Index, PartialIndex, TableSchema};
use crate::verify::SchemaDifference;

pub fn compare_indexes(
    measure: TableDiffContext<'_>,
    wanted: &TableSchema,
    other: &TableSchema,
    found: &mut Vec<SchemaDifference>,
) {
    for index in &wanted.indexes {
        let there = other.indexes.iter().find(|known| known.name == index.name);
        if has_equivalent_index(measure, other, index) {
            continue;
        }
        let there = there.map(describe_index);
        found.push(measure.differs("index", &index.name, Some(describe_index(index)), there));
    }
    // Extra indexes are ignored across engines, since the target may create its own.
    let extra = other.indexes.iter().filter(|_| measure.alike);
    for index in extra {
        let known = wanted.indexes.iter().any(|known| known.name == index.name);
        if !known
            && !has_equivalent_index(measure, wanted, index)
            && !is_implicit_index(measure, other, index)
        {
            found.push(measure.differs("index", &index.name, None, Some(describe_index(index))));
        }
    }
    compare_foreign_keys(measure, wanted, other, found);
}

/// Returns whether the table has an equivalent of `index`. Across engines, a primary key on the
/// same columns counts, and a unique index can replace a non-unique one.
fn has_equivalent_index(measure: TableDiffContext<'_>, table: &TableSchema, index: &Index) -> bool {
    if measure.alike {
        return table
            .indexes
            .iter()
            .any(|known| same_index(measure.engine, known, index));
    }
    if let Some(partial) = &index.partial {
        let over = |partial: &PartialIndex| -> Vec<String> {
            let columns = partial.columns.iter();
            columns.map(|column| column.name.clone()).collect()
        };
        let mut known = table
            .indexes
            .iter()
            .filter_map(|index| index.partial.as_ref());
        return known.any(|known| same_names(measure.engine, &over(known), &over(partial)));
    }
    if index.native.is_some() {
        // Such an index is not migrated to another engine.
        return true;
    }
    let columns = column_names(index);
    let does = |known: &Index| {
        (known.unique || !index.unique)
            && same_names(measure.engine, &column_names(known), &columns)
    };
    table.indexes.iter().any(does) || same_names(measure.engine, &table.primary_key, &columns)
}

fn same_index(engine: Engine, one: &Index, two: &Index) -> bool {
    let native = |index: &Index| {
        let text = index.native.as_deref().map(normalize_sql)?;
        // The index name is ignored.
        Some(text.replace(&index.name, ""))
    };
    let parts = |index: &Index| -> Vec<(Option<u32>, bool)> {
        let columns = index.columns.iter();
        columns
            .map(|column| (column.prefix, column.descending))
            .collect()
    };
    one.unique == two.unique
        && same_names(engine, &column_names(one), &column_names(two))
        && parts(one) == parts(two)
        && native(one) == native(two)
}

/// Returns whether the server created this index implicitly for a foreign key. It drops such an
/// index once another one starts with the same columns.
fn is_implicit_index(measure: TableDiffContext<'_>, table: &TableSchema, index: &Index) -> bool {
    let over = column_names(index);
    let begins_alike = |other: &Index| {
        let first = other.columns.iter().take(over.len());
        let whole = first.filter(|column| column.prefix.is_none() && !column.descending);
        let whole = Vec::from_iter(whole.map(|column| column.name.clone()));
        other.name != index.name && same_names(measure.engine, &whole, &over)
    };
    let mut keys = table.foreign_keys.iter();
    measure.engine.facts().keys.make_indexes
        && keys.any(|key| same_names(measure.engine, &key.columns, &over))
        && !table.indexes.iter().any(begins_alike)
}

fn compare_foreign_keys(
    measure: TableDiffContext<'_>,
    wanted: &TableSchema,
    other: &TableSchema,
    found: &mut Vec<SchemaDifference>,
) {
    let over = |one: &ForeignKey, two: &ForeignKey| {
        same_names(measure.engine, &one.columns, &two.columns)
            && same_name(measure.engine, &one.references_table, &two.references_table)
            && same_names(
                measure.engine,
                &one.references_columns,
                &two.references_columns,
            )
    };
    let same = |one: &ForeignKey, two: &ForeignKey| {
        over(one, two)
            && normalized_actions(measure.engine, one) == normalized_actions(measure.engine, two)
    };
    for key in &wanted.foreign_keys {
        if other.foreign_keys.iter().any(|known| same(known, key)) {
            continue;
        }
        let there = other.foreign_keys.iter().find(|known| over(known, key));
        let (expected, there) = (
            Some(describe_foreign_key(key)),
            there.map(describe_foreign_key),
        );
        found.push(measure.differs("foreign_key", &key.name, expected, there));
    }
    // The plan omits foreign keys to tables outside the job.
    let points_in = |key: &&ForeignKey| {
        let mut tables = measure.tables.iter().map(|table| &table.target.name);
        tables.any(|table| same_name(measure.engine, table, &key.references_table))
    };
    let is_wanted = |key: &&ForeignKey| wanted.foreign_keys.iter().any(|known| over(known, key));
    let extra = other.foreign_keys.iter().filter(|key| !is_wanted(key));
    for key in extra.filter(points_in) {
        found.push(measure.differs(
            "foreign_key",
            &key.name,
            None,
            Some(describe_foreign_key(key)),
        ));
    }
}

fn normalized_actions(engine: Engine, key: &ForeignKey) -> [String; 2] {
    let one = engine.facts().keys.restrict_is_no_action;
    [&key.on_delete, &key.on_update].map(|action| match action.to_ascii_uppercase().as_str() {
        "" => "NO ACTION".to_owned(),
        "RESTRICT" if one => "NO ACTION".to_owned(),
        action => action.to_owned(),
    })
}

fn column_names(index: &Index) -> Vec<String> {
    let columns = index.columns.iter();
    columns.map(|column| column.name.clone()).collect()
}

fn describe_index(index: &Index) -> String {
    if let Some(native) = &index.native {
        return native.clone();
    }
    let unique = if index.unique { "unique " } else { "" };
    let columns = index.columns.iter().map(|column| {
        let prefix = column.prefix.map(|prefix| format!("({prefix})"));
        let descending = if column.descending { " DESC" } else { "" };
        format!("{}{}{descending}", column.name, prefix.unwrap_or_default())
    });
    format!("{unique}({})", columns.collect::<Vec<_>>().join(", "))
}

fn describe_foreign_key(key: &ForeignKey) -> String {
    format!(
        "({}) -> {} ({}) ON DELETE {} ON UPDATE {}",
        key.columns.join(", "),
        key.references_table,
        key.references_columns.join(", "),
        key.on_delete,
        key.on_update
    )
}
