//! Compares the indexes and foreign keys of a table by their definitions, ignoring their names.

use super::TableDiffContext;
use super::normalize::{normalize_sql, same_name, same_names};
use crate::schema::{Engine, ForeignKey, Index, PartialIndex, TableSchema};
use crate::verify::SchemaDifference;

pub(crate) fn compare_indexes(
    context: TableDiffContext<'_>,
    planned: &TableSchema,
    other: &TableSchema,
    found: &mut Vec<SchemaDifference>,
) {
    for index in &planned.indexes {
        let actual = other.indexes.iter().find(|known| known.name == index.name);
        if has_equivalent_index(context, other, index) {
            continue;
        }
        let actual = actual.map(describe_index);
        found.push(context.differs("index", &index.name, Some(describe_index(index)), actual));
    }
    // Extra indexes are ignored across engines, since the target may create its own.
    let extra = other.indexes.iter().filter(|_| context.alike);
    for index in extra {
        let known = planned.indexes.iter().any(|known| known.name == index.name);
        if !known
            && !has_equivalent_index(context, planned, index)
            && !is_implicit_index(context, other, index)
        {
            found.push(context.differs("index", &index.name, None, Some(describe_index(index))));
        }
    }
    compare_foreign_keys(context, planned, other, found);
}

/// Finds the missing native indexes of a table that a rule has redefined within one engine. The
/// target may spell them differently, so a name or a column list suffices.
pub(super) fn compare_native_indexes(
    context: TableDiffContext<'_>,
    planned: &TableSchema,
    other: &TableSchema,
    found: &mut Vec<SchemaDifference>,
) {
    for index in planned
        .indexes
        .iter()
        .filter(|index| index.native.is_some() && index.partial.is_none())
    {
        let (engine, columns) = (context.engine, column_names(index));
        let exists = other.indexes.iter().any(|known| {
            known.unique == index.unique
                && (known.name == index.name
                    || same_index(engine, known, index)
                    || (!columns.is_empty() && same_names(engine, &column_names(known), &columns)))
        });
        if !exists {
            found.push(context.differs("index", &index.name, Some(describe_index(index)), None));
        }
    }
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
        if !partial.keys.is_empty() {
            // The server prints expressions in its own way, so the name identifies the index.
            let mut known = table.indexes.iter();
            return known.any(|known| known.name == index.name && known.unique == index.unique);
        }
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

fn same_index(engine: Engine, left: &Index, right: &Index) -> bool {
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
    left.unique == right.unique
        && same_names(engine, &column_names(left), &column_names(right))
        && parts(left) == parts(right)
        && native(left) == native(right)
}

/// Returns whether the server created this index implicitly for a foreign key. It drops such an
/// index once another one starts with the same columns.
fn is_implicit_index(context: TableDiffContext<'_>, table: &TableSchema, index: &Index) -> bool {
    let over = column_names(index);
    let shares_prefix = |other: &Index| {
        let first = other.columns.iter().take(over.len());
        let leading = first.filter(|column| column.prefix.is_none() && !column.descending);
        let leading = Vec::from_iter(leading.map(|column| column.name.clone()));
        other.name != index.name && same_names(context.engine, &leading, &over)
    };
    let mut keys = table.foreign_keys.iter();
    context.engine.facts().keys.make_indexes
        && keys.any(|key| same_names(context.engine, &key.columns, &over))
        && !table.indexes.iter().any(shares_prefix)
}

fn compare_foreign_keys(
    context: TableDiffContext<'_>,
    planned: &TableSchema,
    other: &TableSchema,
    found: &mut Vec<SchemaDifference>,
) {
    let over = |left: &ForeignKey, right: &ForeignKey| {
        same_names(context.engine, &left.columns, &right.columns)
            && same_name(
                context.engine,
                &left.references_table,
                &right.references_table,
            )
            && same_names(
                context.engine,
                &left.references_columns,
                &right.references_columns,
            )
    };
    let same = |left: &ForeignKey, right: &ForeignKey| {
        over(left, right)
            && normalized_actions(context.engine, left) == normalized_actions(context.engine, right)
    };
    for key in &planned.foreign_keys {
        if other.foreign_keys.iter().any(|known| same(known, key)) {
            continue;
        }
        let actual = other.foreign_keys.iter().find(|known| over(known, key));
        let (expected, actual) = (
            Some(describe_foreign_key(key)),
            actual.map(describe_foreign_key),
        );
        found.push(context.differs("foreign_key", &key.name, expected, actual));
    }
    // The plan may omit foreign keys to tables outside the job.
    let points_in = |key: &&ForeignKey| {
        let mut tables = context.tables.iter().map(|table| &table.target);
        tables.any(|table| {
            same_name(context.engine, &table.name, &key.references_table)
                && (key.references_schema.is_none() || key.references_schema == table.schema)
        })
    };
    let is_planned = |key: &&ForeignKey| planned.foreign_keys.iter().any(|known| over(known, key));
    let extra = other.foreign_keys.iter().filter(|key| !is_planned(key));
    for key in extra.filter(points_in) {
        found.push(context.differs(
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
