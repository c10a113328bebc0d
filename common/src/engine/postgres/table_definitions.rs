//! Splits PostgreSQL's table definitions into properties, and lists its type widenings.

use crate::engine::table_definitions::{
    NativeProperties, Property, TableDefinitions, keeps_labels, top_level_words,
};
use crate::engine::type_name_parser::ParsedTypeName;
use crate::schema::{CanonicalType, Column, TableSchema};
use crate::sql::lexer::Syntax;

const SYNTAX: Syntax = Syntax {
    escape_strings: true,
    ..Syntax::STANDARD
};

pub(crate) struct PostgresDefinitions;

impl TableDefinitions for PostgresDefinitions {
    fn native_properties(&self, table: &TableSchema) -> NativeProperties {
        let mut properties = NativeProperties::default();
        let options = if table.is_hypertable() {
            Property::Structure
        } else {
            Property::Options
        };
        properties.append(options, &table.native_options);
        let scripts = table.native_ddl.iter().chain(&table.native_key);
        for statement in scripts.flat_map(|script| SYNTAX.split(script, ";\n")) {
            read_statement(&top_level_words(SYNTAX, statement), &mut properties);
        }
        properties
    }

    fn index_body(&self, native: &str) -> String {
        let body = |statement: &str| match top_level_words(SYNTAX, statement).as_slice() {
            [.., "ATTACH", "PARTITION", _] => String::new(),
            ["ALTER", "INDEX", _, rest @ ..]
            | [
                "ALTER",
                "TABLE",
                "ONLY",
                _,
                "ADD",
                "CONSTRAINT",
                _,
                rest @ ..,
            ]
            | ["ALTER", "TABLE", _, "ADD", "CONSTRAINT", _, rest @ ..] => rest.join(" "),
            words @ ["CREATE", ..] => {
                let method = words.iter().position(|word| *word == "USING");
                words[method.unwrap_or(0)..].join(" ")
            }
            words => words.join(" "),
        };
        Vec::from_iter(SYNTAX.split(native, ";\n").into_iter().map(body)).join(" ")
    }

    fn widens(&self, old: &Column, new: &Column) -> bool {
        let (from, to) = (old.native_type.as_str(), new.native_type.as_str());
        if let CanonicalType::Enum { values } = &new.canonical {
            let CanonicalType::Enum { values: labels } = &old.canonical else {
                return false;
            };
            return from == to && keeps_labels(labels, values);
        }
        let elements = from.strip_suffix("[]").zip(to.strip_suffix("[]"));
        let (from, to) = elements.unwrap_or((from, to));
        let capacities = capacity(from).zip(capacity(to));
        capacities.is_some_and(|((from, old_size), (to, new_size))| {
            let is_related = match (from, to) {
                (Family::Integer, Family::Numeric(Some(0)))
                | (Family::Integer | Family::Numeric(_), Family::Numeric(None)) => true,
                _ => from == to,
            };
            is_related && old_size <= new_size
        })
    }
}

/// Types that print equal values alike. `character` is absent because it pads its values, and
/// `real` because `double precision` prints more digits.
#[derive(Clone, Copy, PartialEq)]
enum Family {
    Integer,
    /// With its scale, unless it is unconstrained.
    Numeric(Option<u32>),
    Text,
    Bits,
    Time,
    Timestamp,
    TimestampWithZone,
}

/// Returns a type's family, and its maximum number of digits, characters or fractional digits.
fn capacity(type_name: &str) -> Option<(Family, u32)> {
    let parsed = ParsedTypeName::of(type_name)?;
    let size = parsed.number(0).unwrap_or(u32::MAX);
    let name = format!("{} {}", parsed.head, parsed.tail);
    Some(match name.trim_end() {
        "smallint" => (Family::Integer, 5),
        "integer" => (Family::Integer, 10),
        "bigint" => (Family::Integer, 19),
        "numeric" if parsed.numbers.is_empty() => (Family::Numeric(None), size),
        "numeric" => (Family::Numeric(Some(parsed.number(1).unwrap_or(0))), size),
        "character varying" | "varchar" | "text" => (Family::Text, size),
        "bit varying" => (Family::Bits, size),
        "time" | "time without time zone" => (Family::Time, size.min(6)),
        "timestamp" | "timestamp without time zone" => (Family::Timestamp, size.min(6)),
        "timestamptz" | "timestamp with time zone" => (Family::TimestampWithZone, size.min(6)),
        _ => return None,
    })
}

fn read_statement(words: &[&str], properties: &mut NativeProperties) {
    match words {
        ["CREATE", "TABLE", _, body, clauses @ ..]
        | ["CREATE", "UNLOGGED", "TABLE", _, body, clauses @ ..] => {
            properties.append(Property::Options, words[1]);
            let items = &body[SYNTAX.parenthesized(body).unwrap_or_default()];
            for item in SYNTAX.split(items, ",\n") {
                read_item(&top_level_words(SYNTAX, item), properties);
            }
            let mut property = Property::Options;
            for word in clauses {
                match *word {
                    "INHERITS" => property = Property::Partitioning,
                    "PARTITION" => property = Property::Structure,
                    "USING" | "WITH" => property = Property::Options,
                    _ => {}
                }
                properties.append(property.clone(), word);
            }
        }
        ["ALTER", "TABLE", "ONLY", table, action @ ..] => match action {
            ["ATTACH", "PARTITION", _, bounds @ ..] => {
                properties.append(Property::Partitioning, table);
                properties.append(Property::Partitioning, &bounds.join(" "));
            }
            ["ALTER", "COLUMN", _, "SET", "DEFAULT" | "NOT", ..]
            | ["ADD", "NOT", ..]
            | ["ADD", "CONSTRAINT", _, "NOT", ..] => {}
            ["ALTER", "COLUMN", name, option @ ..] => {
                properties.append(
                    Property::ColumnOptions(SYNTAX.unquote(name)),
                    &option.join(" "),
                );
            }
            ["ADD", item @ ..] => read_item(item, properties),
            _ => properties.append(Property::Options, &action.join(" ")),
        },
        ["ALTER", "SEQUENCE", sequence, "OWNED", "BY", column] => {
            let name = SYNTAX.tokens(column).last().map(|name| name.value());
            properties.append(Property::Identity(name.unwrap_or_default()), sequence);
        }
        ["COMMENT", ..] => {}
        ["ALTER", "INDEX", _, rest @ ..] | rest => {
            properties.append(Property::Options, &rest.join(" "))
        }
    }
}

/// Reads a column or a constraint of CREATE TABLE.
fn read_item(words: &[&str], properties: &mut NativeProperties) {
    match words {
        ["CONSTRAINT", name, "PRIMARY", definition @ ..] => {
            properties.append(Property::PrimaryKeyName, &SYNTAX.unquote(name));
            properties.append(Property::PrimaryKey, &definition.join(" "));
        }
        ["CONSTRAINT", name, "CHECK", _, options @ ..] => {
            properties.append(
                Property::CheckOptions(SYNTAX.unquote(name)),
                &options.join(" "),
            );
        }
        [] | ["CONSTRAINT", ..] => properties.append(Property::Options, &words.join(" ")),
        [name, ..] => {
            let name = SYNTAX.unquote(name);
            for start in 1..words.len() {
                match &words[start..] {
                    [when, "AS", "IDENTITY", options, ..] => {
                        properties.append(
                            Property::Identity(name.clone()),
                            &format!("{when} {options}"),
                        );
                    }
                    // A generated name appears only once its table or column has been renamed.
                    ["CONSTRAINT", constraint, ..] if constraint.contains("_not_null") => {}
                    ["COMPRESSION" | "CONSTRAINT" | "NO", value, ..] => {
                        properties.append(Property::ColumnOptions(name.clone()), value);
                    }
                    _ => {}
                }
            }
        }
    }
}
