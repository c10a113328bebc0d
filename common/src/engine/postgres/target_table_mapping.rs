//! Maps tables from other engines to PostgreSQL. Unsigned integers get the next larger type, and
//! types without an equivalent become text, which can store all their values.

use std::collections::BTreeMap;

use crate::engine::mapping::{column_defaults, foreign_key_types, indexes_and_keys};
use crate::engine::{MappingContext, MappingDiagnostics, identifiers};
use crate::schema::{
    CanonicalType, Column, ColumnDefault, Engine, Index, IndexColumn, Omission, TableSchema,
};

/// PostgreSQL's limit for `varchar(n)`.
const VARCHAR_MAX: u32 = 10_485_760;
/// Column length, in characters, that always fits in a B-tree entry (2,704 bytes).
const KEY_CHARS_MAX: u32 = 600;

/// Chooses the canonical and PostgreSQL type for a column, or returns `None` if no type fits.
pub(crate) fn map_column_type(column: &Column) -> Option<(CanonicalType, String)> {
    let int = |bits| CanonicalType::Int {
        bits,
        unsigned: false,
    };
    let fraction = |name: &str, fraction: u8| match fraction {
        6.. => name.to_owned(),
        fraction => format!("{name}({fraction})"),
    };
    let same = column.canonical.clone();
    Some(match &column.canonical {
        CanonicalType::Bool => (same, "boolean".into()),
        CanonicalType::Int { bits, unsigned } => match (bits, unsigned) {
            (..=8, _) | (9..=16, false) => (int(16), "smallint".into()),
            (9..=16, true) | (17..=24, _) | (25..=32, false) => (int(32), "integer".into()),
            (25..=32, true) | (33.., false) => (int(64), "bigint".into()),
            // Only integer types can auto-increment, and in practice a counter never reaches 2^63.
            (33.., true) if column.auto_increment => (int(64), "bigint".into()),
            (33.., true) => {
                let canonical = CanonicalType::Decimal {
                    precision: 20,
                    scale: 0,
                };
                (canonical, "numeric(20,0)".into())
            }
        },
        CanonicalType::Decimal { precision, scale } => {
            if (1..=1000).contains(precision) {
                (same, format!("numeric({precision},{scale})"))
            } else {
                (CanonicalType::Numeric, "numeric".into())
            }
        }
        CanonicalType::Numeric => (same, "numeric".into()),
        CanonicalType::Float32 => (same, "real".into()),
        CanonicalType::Float64 => (same, "double precision".into()),
        CanonicalType::Text { max_chars } => match max_chars {
            Some(max) if (1..=VARCHAR_MAX).contains(max) => (same, format!("varchar({max})")),
            _ => (CanonicalType::Text { max_chars: None }, "text".into()),
        },
        CanonicalType::Bytes { .. } => (CanonicalType::Bytes { max_len: None }, "bytea".into()),
        CanonicalType::Date => (same, "date".into()),
        CanonicalType::Time { fraction: f } => (same, fraction("interval", *f)),
        CanonicalType::DateTime { fraction: f } => (same, fraction("timestamp", *f)),
        CanonicalType::Timestamp { fraction: f } => (same, fraction("timestamptz", *f)),
        CanonicalType::Year => (int(16), "smallint".into()),
        // jsonb is avoided because it reorders keys and drops white space.
        CanonicalType::Json => (same, "json".into()),
        CanonicalType::Uuid => (same, "uuid".into()),
        CanonicalType::Inet => (same, "inet".into()),
        // The canonical type keeps the value list, from which the DDL generates a CHECK constraint.
        CanonicalType::Enum { .. } | CanonicalType::Set { .. } => (same, "text".into()),
        CanonicalType::Bit { width } => (same, format!("bit({width})")),
        CanonicalType::Any => return None,
    })
}

/// Adapts keys, defaults and names after the column types have been mapped.
pub(crate) fn finish_tables(
    sources: &[&TableSchema],
    tables: &mut [TableSchema],
    context: &MappingContext<'_>,
    mapping: &mut MappingDiagnostics,
) {
    for (source, table) in sources.iter().zip(tables.iter_mut()) {
        indexes_and_keys::set_primary_key_not_null(source, table, context, mapping);
        for column in &mut table.columns {
            column.auto_increment |= context.from.dialect().is_row_number(source, &column.name);
            restrict_auto_increment(&source.name, column, mapping);
        }
        column_defaults::map_defaults(source, table, context, mapping);
        indexes_and_keys::drop_special_indexes(source, table, context, mapping);
        map_prefix_indexes(source, table, mapping);
    }
    name_indexes(tables, mapping);
    foreign_key_types::align_foreign_key_types(tables, false);
    indexes_and_keys::map_foreign_keys(tables, Engine::Postgres, mapping);
}

/// Keeps auto-increment only on signed integer columns.
fn restrict_auto_increment(table: &str, column: &mut Column, mapping: &mut MappingDiagnostics) {
    let counts = matches!(
        column.canonical,
        CanonicalType::Int {
            unsigned: false,
            ..
        }
    );
    if column.auto_increment && !counts {
        column.auto_increment = false;
        let note = format!(
            "{table}.{} ({}) does not auto-increment on the target; cast it to bigint to keep \
             auto-increment",
            column.name, column.native_type
        );
        mapping.omit(Omission::column_clause(
            "auto-increment",
            table,
            &column.name,
            "GENERATED BY DEFAULT AS IDENTITY",
            note,
        ));
    }
    if column.auto_increment && matches!(column.default, Some(ColumnDefault::Expression(_))) {
        column.default = None;
    }
}

fn is_long(column: &Column) -> bool {
    match column.canonical {
        CanonicalType::Text { max_chars: length } | CanonicalType::Bytes { max_len: length } => {
            length.is_none_or(|length| length > KEY_CHARS_MAX)
        }
        _ => false,
    }
}

/// Replaces prefix indexes, which PostgreSQL lacks. A short column is indexed in full, and a long one
/// through `substr`. Queries on the column cannot use that key, so an index that starts with it is
/// created only to enforce uniqueness.
fn map_prefix_indexes(
    source: &TableSchema,
    table: &mut TableSchema,
    mapping: &mut MappingDiagnostics,
) {
    let mut indexes = std::mem::take(&mut table.indexes);
    let needs_prefix = |part: &IndexColumn| {
        part.prefix.is_some() && source.column(&part.name).is_some_and(is_long)
    };
    indexes.retain_mut(|index| {
        if !index.columns.iter().any(needs_prefix) {
            return true;
        }
        let prefix_chars: u32 = index.columns.iter().filter_map(|part| part.prefix).sum();
        let is_useful =
            index.unique || (!needs_prefix(&index.columns[0]) && prefix_chars <= KEY_CHARS_MAX);
        if !is_useful
            || index
                .columns
                .iter()
                .any(|part| needs_prefix(part) && !indexes_and_keys::is_string(part, table))
        {
            let note = format!(
                "index {} of {} is not created: PostgreSQL has no prefix indexes, and the \
                 full values may exceed its index entry size limit",
                index.name, source.name
            );
            mapping.omit(Omission::index(source, index, note));
            return false;
        }
        for part in &mut index.columns {
            if !index.unique && !needs_prefix(part) {
                part.prefix = None;
            }
        }
        *index = indexes_and_keys::with_substrings(index, table, Engine::Postgres);
        true
    });
    table.indexes = indexes;
    indexes_and_keys::replace_prefixes(source, table, Engine::Postgres, mapping);
}

/// Makes index names unique per schema, because PostgreSQL keeps indexes and tables in one
/// namespace.
fn name_indexes(tables: &mut [TableSchema], mapping: &mut MappingDiagnostics) {
    let mut uses: BTreeMap<(Option<String>, String), u32> = BTreeMap::new();
    for table in tables.iter() {
        let own = [table.name.clone(), format!("{}_pkey", table.name)];
        let indexes = table.indexes.iter().map(|index| index.name.clone());
        for name in own.into_iter().chain(indexes) {
            *uses.entry((table.schema.clone(), name)).or_default() += 1;
        }
    }
    for table in tables.iter_mut() {
        let (schema, name) = (table.schema.clone(), table.name.clone());
        for (position, index) in table.indexes.iter_mut().enumerate() {
            let before = (schema.clone(), index.name.clone());
            let shared = uses.get(&before).is_some_and(|uses| *uses > 1);
            prefix_with_table_name(index, position, &name, shared);
            identifiers::shorten_identifier(
                &mut index.name,
                Engine::Postgres,
                "index",
                &name,
                mapping,
            );
            let mut free = (schema.clone(), index.name.clone());
            if free == before {
                continue;
            }
            // The new name may itself collide with another index.
            let mut more = 2;
            while uses.contains_key(&free) {
                free.1 = numbered_name(&index.name, more);
                more += 1;
            }
            index.name.clone_from(&free.1);
            uses.insert(free, 1);
        }
    }
}

/// Appends `_NUMBER` to a name, truncating the name so that the result is a valid identifier.
fn numbered_name(name: &str, number: u32) -> String {
    let mut prefix = name.to_owned();
    loop {
        let numbered = format!("{prefix}_{number}");
        if Engine::Postgres.facts().names.fits(&numbered) || prefix.pop().is_none() {
            return numbered;
        }
    }
}

fn prefix_with_table_name(index: &mut Index, position: usize, table: &str, shared: bool) {
    if index.name.is_empty() || index.name.starts_with("sqlite_autoindex_") {
        index.name = format!("{table}_unique_{}", position + 1);
    } else if shared {
        index.name = format!("{table}_{}", index.name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_index_names_fit_in_63_bytes() {
        assert_eq!(numbered_name("a", 2), "a_2");
        assert_eq!(numbered_name(&"é".repeat(31), 2), "é".repeat(30) + "_2");
    }
}
