//! Parses a column definition into the type that the catalog would show, and its default.

use std::ops::Range;

use common::schema::{CanonicalType, Column, GeneratedExpression};

use super::DdlParser;
use crate::catalog::type_mapping::{CatalogColumnType, canonical_type};
use crate::connection::quote::quote_string;

#[derive(Debug)]
pub(crate) struct ColumnDefinition {
    /// The attributes that determine row images. The character set is `None` unless it is stated.
    pub column: Column,
    /// Whether the column is a `TIMESTAMP` without the `NULL` attribute, whose nullability and
    /// default depend on `explicit_defaults_for_timestamp`.
    pub is_implicit_timestamp: bool,
    pub default: Option<DefaultValue>,
    pub placement: Option<Placement>,
}

#[derive(Debug)]
pub(crate) enum DefaultValue {
    Null,
    Number(String),
    Text(String),
    Bits(u64),
    CurrentTimestamp { fraction: u8 },
    Expression,
}

#[derive(Debug)]
pub(crate) enum Placement {
    First,
    After(String),
}

/// Returns the character set for the name of a character set or collation. MariaDB's `uca1400`
/// collations apply to several.
pub(crate) fn charset_of(name: &str) -> Option<String> {
    match name.to_ascii_lowercase().split('_').next()? {
        "uca1400" => None,
        "utf8" => Some("utf8mb3".to_owned()),
        charset => Some(charset.to_owned()),
    }
}

impl DdlParser<'_> {
    /// Parses a column's name, type and attributes. Returns `None` if any part is unknown.
    pub(super) fn parse_column(&self, part: Range<usize>) -> Option<Box<ColumnDefinition>> {
        let (raw, mut at) = self.parse_type(part.start + 1)?;
        let name = self.tokens.identifier(part.start)?;
        let mut column = Column::new(name, &raw.column_type, canonical_type(&raw)?);
        if column.canonical == CanonicalType::Json && self.statement.dialect.mariadb {
            column.native_type = "longtext".to_owned();
            column.charset = Some("utf8mb4".to_owned());
        }
        let mut definition = Box::new(ColumnDefinition {
            column,
            is_implicit_timestamp: raw.data_type == "timestamp",
            default: None,
            placement: None,
        });
        while at < part.end {
            at = self.parse_attribute(at, &mut definition)?;
        }
        if definition.column.auto_increment || self.has_primary_key(part) {
            definition.column.nullable = false;
        }
        Some(definition)
    }

    /// Returns the type at token `at`, without an integer's display width, and the index after it.
    fn parse_type(&self, at: usize) -> Option<(CatalogColumnType, usize)> {
        let words = self.tokens;
        let word = words.keyword(at).to_ascii_lowercase();
        let open = at + 1 + usize::from(words.is_keyword(at + 1, "PRECISION"));
        let mut end = self.skip_group(open);
        let arguments = Vec::from_iter((open..end).filter_map(|at| words.identifier(at)));
        let number = |index: usize| arguments.get(index)?.parse::<u64>().ok();
        let (mut length, scale) = (number(0), number(1));
        let data_type = match word.as_str() {
            "bool" | "boolean" => "tinyint",
            "integer" => "int",
            "numeric" | "dec" | "fixed" => "decimal",
            "real" => "double",
            "float" if scale.is_none() && length > Some(24) => "double",
            "character" => "char",
            other => other,
        };
        let mut column_type = match (data_type, length, scale) {
            ("enum" | "set", ..) => {
                // Hexadecimal and concatenated labels are not decoded.
                let labels = self.split_list(open + 1..end - 1).into_iter().map(|label| {
                    let text = words.string(label.start).filter(|_| label.len() == 1)?;
                    Some(quote_string(text.trim_end_matches(' ')))
                });
                format!(
                    "{data_type}({})",
                    labels.collect::<Option<Vec<_>>>()?.join(",")
                )
            }
            ("decimal", ..) => {
                format!(
                    "decimal({},{})",
                    length.get_or_insert(10),
                    scale.unwrap_or(0)
                )
            }
            ("char" | "varchar" | "binary" | "varbinary" | "bit" | "vector", ..)
            | ("time" | "datetime" | "timestamp", Some(1..), _) => {
                format!("{data_type}({})", length.get_or_insert(1))
            }
            ("float" | "double", Some(digits), Some(scale)) => {
                format!("{data_type}({digits},{scale})")
            }
            // The server chooses the type.
            ("text" | "blob", Some(_), _) | ("year", Some(2), _) => return None,
            _ => data_type.to_owned(),
        };
        if words.is_keyword(end, "UNSIGNED") {
            column_type.push_str(" unsigned");
            end += 1;
        }
        let raw = CatalogColumnType {
            data_type: data_type.to_owned(),
            column_type,
            precision: length,
            scale: scale.or(Some(0)),
            fraction: length,
            characters: length,
        };
        Some((raw, end))
    }

    /// Adds the attribute at token `at` to `definition`, and returns the index after it.
    fn parse_attribute(&self, at: usize, definition: &mut ColumnDefinition) -> Option<usize> {
        let words = self.tokens;
        let column = &mut definition.column;
        let (first, second) = (words.keyword(at), words.keyword(at + 1));
        Some(match (first.as_str(), second.as_str()) {
            ("NOT", "NULL") => {
                column.nullable = false;
                at + 2
            }
            ("NULL", _) => {
                (column.nullable, definition.is_implicit_timestamp) = (true, false);
                at + 1
            }
            ("DEFAULT", _) => {
                let (value, end) = self.parse_default(at + 1);
                definition.default = Some(value);
                end
            }
            ("AUTO_INCREMENT", _) => {
                column.auto_increment = true;
                at + 1
            }
            ("CHARACTER", "SET") | ("CHARSET" | "COLLATE", _) => {
                let name = at + 1 + usize::from(second == "SET");
                column.charset = column
                    .charset
                    .take()
                    .or(charset_of(words.identifier(name)?));
                name + 1
            }
            ("AS", _) => {
                column.generated = Some(GeneratedExpression {
                    expression: String::new(),
                    stored: false,
                });
                self.skip_group(at + 1)
            }
            ("FIRST", _) => {
                definition.placement = Some(Placement::First);
                at + 1
            }
            ("AFTER", _) => {
                definition.placement = Some(Placement::After(self.name_at(at + 1)?));
                at + 2
            }
            ("REFERENCES", _) => self.skip_group(words.table_name(at + 1)?.2),
            ("ON", _) if matches!(&*words.keyword(at + 2), "SET" | "NO") => at + 4,
            ("ON", _) => self.skip_group(at + 3),
            ("CHECK", _) => self.skip_group(at + 1),
            ("CONSTRAINT", "CHECK")
            | ("PRIMARY" | "UNIQUE" | "KEY" | "SIGNED" | "BINARY" | "VISIBLE" | "INVISIBLE", _)
            | ("VIRTUAL" | "STORED" | "PERSISTENT", _) => at + 1,
            ("COMMENT" | "CONSTRAINT" | "GENERATED" | "SRID", _) => at + 2,
            _ => return None,
        })
    }

    /// Returns the default at token `at` and the index after it.
    fn parse_default(&self, at: usize) -> (DefaultValue, usize) {
        let words = self.tokens;
        let inner = (at..words.len())
            .find(|at| !words.is_symbol(*at, '('))
            .unwrap_or(at);
        let (value, end) = self.parse_operand(inner);
        match self.skip_group(at) {
            _ if inner == at => (value, end),
            close if close == end + inner - at => (value, close),
            close => (DefaultValue::Expression, close),
        }
    }

    fn parse_operand(&self, at: usize) -> (DefaultValue, usize) {
        let words = self.tokens;
        if let Some(text) = words.string(at) {
            return (DefaultValue::Text(text.to_owned()), at + 1);
        }
        let is_negative = words.is_symbol(at, '-');
        let digits = at + usize::from(is_negative);
        let is_digits = |at| words.keyword(at).starts_with(|c: char| c.is_ascii_digit());
        if is_digits(digits) {
            let sign = if is_negative { "-" } else { "" };
            let whole = format!("{sign}{}", words.keyword(digits));
            if words.is_symbol(digits + 1, '.') && is_digits(digits + 2) {
                let number = format!("{whole}.{}", words.keyword(digits + 2));
                return (DefaultValue::Number(number), digits + 3);
            }
            return (DefaultValue::Number(whole), digits + 1);
        }
        let string = words.string(at + 1);
        let end = self.skip_group(at + 1) + usize::from(string.is_some());
        let value = match (words.keyword(at).as_str(), string) {
            ("NULL", None) => Some(DefaultValue::Null),
            ("FALSE", None) => Some(DefaultValue::Number("0".to_owned())),
            ("TRUE", None) => Some(DefaultValue::Number("1".to_owned())),
            ("B", Some(bits)) => u64::from_str_radix(bits, 2).ok().map(DefaultValue::Bits),
            ("_UTF8MB4" | "_UTF8MB3" | "_UTF8" | "_BINARY", Some(text)) => {
                Some(DefaultValue::Text(text.to_owned()))
            }
            ("CURRENT_TIMESTAMP" | "NOW", None) => {
                let argument = (at + 1..end).find_map(|at| words.identifier(at));
                let fraction = argument.unwrap_or("0").parse().ok();
                fraction.map(|fraction| DefaultValue::CurrentTimestamp { fraction })
            }
            _ => None,
        };
        (value.unwrap_or(DefaultValue::Expression), end)
    }
}
