//! Gives the referencing and referenced columns of each foreign key numeric types that are
//! compatible on the target.

use super::indexes_and_keys::{find_referenced_table, resolve_name};
use crate::schema::{CanonicalType, Column, TableSchema};

/// The index of a table and the index of a column within it.
type ColumnPosition = (usize, usize);

/// Aligns the numeric types of foreign key columns. If one is an integer and the other a decimal,
/// the referencing column takes the referenced column's type. With `same_width`, two integer columns
/// both take the wider type.
pub(crate) fn align_foreign_key_types(tables: &mut [TableSchema], same_width: bool) {
    let pairs = foreign_key_column_pairs(tables);
    // Type changes propagate along chains of keys, by at least one pair per pass.
    for _ in 0..=pairs.len() {
        let mut changed = false;
        for (own, referred) in &pairs {
            let (child, parent) = (column_at(tables, *own), column_at(tables, *referred));
            use CanonicalType as T;
            let (narrow, wide) = match (&child.canonical, &parent.canonical) {
                (
                    T::Int { bits, unsigned },
                    T::Int {
                        bits: other,
                        unsigned: other_unsigned,
                    },
                ) if same_width && unsigned == other_unsigned && bits != other => {
                    if bits > other {
                        (*referred, child.clone())
                    } else {
                        (*own, parent.clone())
                    }
                }
                (T::Int { .. }, T::Decimal { scale: 0, .. })
                | (T::Decimal { scale: 0, .. }, T::Int { .. }) => (*own, parent.clone()),
                _ => continue,
            };
            let column = &mut tables[narrow.0].columns[narrow.1];
            column.canonical = wide.canonical;
            column.native_type = wide.native_type;
            changed = true;
        }
        if !changed {
            return;
        }
    }
}

fn column_at(tables: &[TableSchema], (table, column): ColumnPosition) -> &Column {
    &tables[table].columns[column]
}

/// Pairs each foreign key column with the column that it references.
pub(crate) fn foreign_key_column_pairs(
    tables: &[TableSchema],
) -> Vec<(ColumnPosition, ColumnPosition)> {
    let locate = |schema: &Option<String>, table: &str, column: &str| {
        let at = find_referenced_table(tables, schema, table)?;
        let names = tables[at]
            .columns
            .iter()
            .map(|entry| &entry.name)
            .enumerate();
        Some((at, resolve_name(names, column)?))
    };
    let mut pairs = Vec::new();
    for table in tables {
        for key in &table.foreign_keys {
            for (own, other) in key.columns.iter().zip(&key.references_columns) {
                let entry = locate(&table.schema, &table.name, own);
                pairs.extend(entry.zip(locate(
                    &key.references_schema,
                    &key.references_table,
                    other,
                )));
            }
        }
    }
    pairs
}
