//! Splits MySQL's table definitions into properties, and lists its type widenings.

use super::normalize_definitions::normalize_ddl;
use super::types::to_canonical;
use crate::engine::table_definitions::{
    NativeProperties, Property, TableDefinitions, keeps_labels, top_level_words,
};
use crate::engine::type_name_parser::ParsedTypeName;
use crate::schema::{CanonicalType, Column, Engine, TableSchema};

pub(crate) struct MysqlDefinitions;

impl TableDefinitions for MysqlDefinitions {
    fn native_properties(&self, table: &TableSchema) -> NativeProperties {
        let syntax = Engine::Mysql.syntax();
        let mut properties = NativeProperties::default();
        let body = table.native_ddl.as_deref().unwrap_or_default();
        let items = &body[syntax.parenthesized(body).unwrap_or_default()];
        for item in syntax.split(items, ",\n") {
            match top_level_words(syntax, item).as_slice() {
                ["PRIMARY", key @ ..] => properties.append(Property::PrimaryKey, &key.join(" ")),
                ["KEY" | "UNIQUE", ..] | ["CONSTRAINT", _, "CHECK", _] => {}
                [name, words @ ..] if name.starts_with('`') => {
                    if let Some(column) = table.column(&syntax.unquote(name)) {
                        read_column(column, words, &mut properties);
                    }
                }
                _ => properties.append(Property::Options, item),
            }
        }
        let options = &table.native_options;
        let partitions = Engine::Mysql.dialect().partitions_in(options);
        let (options, partitions) = options.split_at(partitions.unwrap_or(options.len()));
        properties.append(Property::Partitioning, partitions);
        for option in top_level_words(syntax, &normalize_ddl(options)) {
            if !option.starts_with("COMMENT=") {
                properties.append(Property::Options, option);
            }
        }
        properties
    }

    fn index_body(&self, native: &str) -> String {
        let mut words = top_level_words(Engine::Mysql.syntax(), native);
        if let Some(name) = words.iter().position(|word| word.starts_with('`')) {
            words.remove(name);
        }
        words.join(" ")
    }

    fn widens(&self, old: &Column, new: &Column) -> bool {
        let types = ParsedTypeName::of(&old.native_type).zip(ParsedTypeName::of(&new.native_type));
        types.is_some_and(|(old, new)| is_widening(&old, &new))
    }

    fn is_renamed_with_table(&self, suffix: &str) -> bool {
        suffix.starts_with("_ibfk_") || suffix.starts_with("_chk_")
    }
}

/// More fractional digits are not listed, because the server pads the text of each value to them.
fn is_widening(old: &ParsedTypeName, new: &ParsedTypeName) -> bool {
    use CanonicalType as T;
    let Some(types) = to_canonical(old).zip(to_canonical(new)) else {
        return false;
    };
    let fits =
        |old: Option<u32>, new: Option<u32>| old.unwrap_or(u32::MAX) <= new.unwrap_or(u32::MAX);
    match types {
        _ if old.tail.contains("zerofill") || new.tail.contains("zerofill") => false,
        (
            T::Int { bits, unsigned },
            T::Int {
                bits: new_bits,
                unsigned: new_unsigned,
            },
        ) => (unsigned == new_unsigned && bits <= new_bits) || (unsigned && bits < new_bits),
        (
            T::Decimal { precision, scale },
            T::Decimal {
                precision: digits,
                scale: new_scale,
            },
        ) => precision <= digits && scale == new_scale && old.tail == new.tail,
        // CHAR strips trailing spaces. The limit of a TEXT type is in bytes, so it may hold more
        // characters than its canonical type.
        (T::Text { max_chars: from }, T::Text { max_chars: to }) => {
            fits(from, to)
                && (old.head == "char" || old.head == new.head || new.head.ends_with("text"))
        }
        // BINARY pads its values.
        (T::Bytes { max_len: from }, T::Bytes { max_len: to }) => {
            fits(from, to) && new.head != "binary"
        }
        (T::Enum { values: from }, T::Enum { values: to })
        | (T::Set { values: from }, T::Set { values: to }) => keeps_labels(&from, &to),
        _ => false,
    }
}

/// Reads the `words` that follow a column's name.
fn read_column(column: &Column, words: &[&str], properties: &mut NativeProperties) {
    let type_words = top_level_words(Engine::Mysql.syntax(), &column.native_type).len();
    let mut words = words.get(type_words..).unwrap_or_default();
    let options = || Property::ColumnOptions(column.name.clone());
    loop {
        words = match words {
            [] => return,
            ["ON", "UPDATE", value, rest @ ..] => {
                properties.append(Property::OnUpdate(column.name.clone()), value);
                rest
            }
            // The table's list of CHECK constraints omits the one that marks MariaDB's JSON type.
            ["CHECK", condition, rest @ ..] if condition.starts_with("(json_valid(") => {
                properties.append(options(), condition);
                rest
            }
            ["GENERATED", "ALWAYS", "AS", _, _, rest @ ..]
            | ["CHARACTER", "SET", _, rest @ ..]
            | ["COLLATE" | "DEFAULT" | "COMMENT" | "CHECK", _, rest @ ..]
            | ["NOT" | "NULL" | "AUTO_INCREMENT", rest @ ..] => rest,
            [option, rest @ ..] => {
                properties.append(options(), option);
                rest
            }
        };
    }
}
