//! Maps PostgreSQL column types to canonical types, and parses column defaults into
//! engine-independent values where possible.

use common::schema::{CanonicalType, ColumnDefault, Engine};

/// Number of fractional digits of `money` in most locales.
pub(crate) const MONEY_DIGITS: u16 = 2;

/// A column's base type, with domains resolved.
#[derive(Clone, Copy, Debug)]
pub(super) struct PgBaseType<'a> {
    /// The type name (`pg_type.typname`).
    pub name: &'a str,
    /// The kind of type (`typtype`): `b` base, `c` composite, `e` enum, `r` range, `m` multirange
    /// or `p` pseudo-type.
    pub kind: &'a str,
    /// True for a type in `pg_catalog`, as opposed to a user type with the same name.
    pub builtin: bool,
    /// The type modifier. For `money`, which has none, the number of fractional digits in this
    /// database.
    pub typmod: i64,
}

/// Returns the canonical type of a PostgreSQL type. Types without a canonical equivalent are
/// transferred as text.
pub(crate) fn canonical_type(raw: &PgBaseType<'_>, labels: Option<&Vec<String>>) -> CanonicalType {
    use CanonicalType as C;
    if raw.kind == "e" {
        let values = labels.cloned().unwrap_or_default();
        return C::Enum { values };
    }
    if !raw.builtin {
        return C::Text { max_chars: None };
    }
    let int = |bits| C::Int {
        bits,
        unsigned: false,
    };
    let fraction = u8::try_from(raw.typmod).unwrap_or(6);
    let length = u32::try_from(raw.typmod - 4).ok();
    match raw.name {
        "bool" => C::Bool,
        "int2" => int(16),
        "int4" => int(32),
        "int8" => int(64),
        "oid" => C::Int {
            bits: 32,
            unsigned: true,
        },
        "numeric" => numeric_type(raw.typmod),
        "money" => match u16::try_from(raw.typmod) {
            Ok(scale) if scale != MONEY_DIGITS => C::Decimal {
                precision: 19,
                scale,
            },
            _ => C::Numeric,
        },
        "float4" => C::Float32,
        "float8" => C::Float64,
        "varchar" | "bpchar" => C::Text { max_chars: length },
        "name" => C::Text {
            max_chars: Some(63),
        },
        // A byte above 127 is printed as a backslash and three digits.
        "char" => C::Text { max_chars: Some(4) },
        "bytea" => C::Bytes { max_len: None },
        "date" => C::Date,
        "time" => C::Time { fraction },
        "timestamp" => C::DateTime { fraction },
        "timestamptz" => C::Timestamp { fraction },
        "uuid" => C::Uuid,
        "json" | "jsonb" => C::Json,
        "inet" | "cidr" => C::Inet,
        "bit" => match u8::try_from(raw.typmod) {
            Ok(width @ 1..=64) => C::Bit { width },
            _ => C::Text { max_chars: None },
        },
        _ => C::Text { max_chars: None },
    }
}

/// Decodes the type modifier of `numeric(p,s)`. Since PostgreSQL 15, the scale is a signed 11-bit
/// value.
fn numeric_type(typmod: i64) -> CanonicalType {
    let Ok(packed) = u32::try_from(typmod - 4) else {
        return CanonicalType::Numeric;
    };
    let precision = (packed >> 16) as u16;
    let scale = ((packed & 0x7ff) ^ 0x400) as i32 - 0x400;
    match u16::try_from(scale) {
        Ok(scale) if scale <= precision => CanonicalType::Decimal { precision, scale },
        _ => CanonicalType::Numeric,
    }
}

/// Parses a column default in the output format of `pg_get_expr`.
pub(crate) fn parse_default(expression: &str, canonical: &CanonicalType) -> ColumnDefault {
    use CanonicalType as C;
    if let (Some(fraction), C::DateTime { .. } | C::Timestamp { .. }) =
        (current_timestamp_precision(expression), canonical)
    {
        return ColumnDefault::CurrentTimestamp {
            fraction,
            on_update: false,
        };
    }
    let verbatim = || ColumnDefault::Expression(expression.to_owned());
    let literal = match (parse_literal(expression), canonical) {
        (Some(text), C::Bool) => match text.as_str() {
            "true" | "t" => Some("1".to_owned()),
            "false" | "f" => Some("0".to_owned()),
            _ => None,
        },
        (Some(text), C::Timestamp { .. }) => text.strip_suffix("+00").map(str::to_owned),
        (Some(text), C::Bytes { .. }) => match text.strip_prefix("\\x") {
            Some(digits) => return ColumnDefault::Bytes(digits.to_owned()),
            None => None,
        },
        (Some(text), C::Bit { .. }) => {
            let number = u64::from_str_radix(&text, 2).ok();
            number.map(|number| number.to_string())
        }
        (Some(text), C::Numeric | C::Decimal { .. }) => text
            .parse::<f64>()
            .is_ok_and(f64::is_finite)
            .then_some(text),
        (literal, _) => literal,
    };
    literal.map_or_else(verbatim, ColumnDefault::Literal)
}

fn current_timestamp_precision(expression: &str) -> Option<u8> {
    let lower = expression.to_ascii_lowercase();
    let digits = ["current_timestamp(", "localtimestamp("]
        .iter()
        .find_map(|start| lower.strip_prefix(start)?.strip_suffix(')'));
    match (lower.as_str(), digits) {
        ("now()" | "current_timestamp" | "localtimestamp", _) => Some(6),
        (_, Some(digits)) => digits.parse().ok(),
        _ => None,
    }
}

/// Returns the value of a `'…'::type`, numeric or boolean literal, or `None` for any other
/// expression.
fn parse_literal(expression: &str) -> Option<String> {
    if matches!(expression, "true" | "false") {
        return Some(expression.to_owned());
    }
    let bare = expression.trim_start_matches('(').trim_end_matches(')');
    let digits = |text: &str| text.chars().all(|c| c.is_ascii_digit() || c == '.');
    if bare.parse::<f64>().is_ok() && digits(bare.trim_start_matches('-')) {
        return Some(bare.to_owned());
    }
    let string = Engine::Postgres.syntax().strings(expression).next()?;
    (string.start == 0 && is_cast(&expression[string.end()..])).then(|| string.value())
}

/// Returns whether the string is empty or a single cast, such as `::numeric(10,2)`.
fn is_cast(text: &str) -> bool {
    let Some(name) = text.strip_prefix("::") else {
        return text.is_empty();
    };
    let plain = |c: char| c.is_alphanumeric() || " _\".,()[]".contains(c);
    name.chars().all(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: CanonicalType = CanonicalType::Text { max_chars: None };

    #[test]
    fn decodes_numeric_typmod() {
        let typmod = |p: i64, s: i64| ((p << 16) | (s & 0x7ff)) + 4;
        let decimal = |precision, scale| CanonicalType::Decimal { precision, scale };
        assert_eq!(numeric_type(typmod(1000, 500)), decimal(1000, 500));
        assert_eq!(numeric_type(typmod(20, 0)), decimal(20, 0));
        assert_eq!(numeric_type(typmod(5, -2)), CanonicalType::Numeric);
        assert_eq!(numeric_type(typmod(3, 5)), CanonicalType::Numeric);
        assert_eq!(numeric_type(-1), CanonicalType::Numeric);
    }

    #[test]
    fn only_plain_values_are_literals() {
        let literal = |text: &str| ColumnDefault::Literal(text.into());
        let expression = |text: &str| ColumnDefault::Expression(text.into());
        for (text, found) in [
            ("'it''s'::text", literal("it's")),
            ("E'a\\\\b'::character varying(3)", literal("a\\b")),
            (
                "'a'::text || 'b'::text",
                expression("'a'::text || 'b'::text"),
            ),
            ("lower('A'::text)", expression("lower('A'::text)")),
            ("5", literal("5")),
            ("'-5'::integer", literal("-5")),
            ("(-1.50)", literal("-1.50")),
        ] {
            assert_eq!(parse_default(text, &TEXT), found, "{text}");
        }
        assert_eq!(parse_default("true", &CanonicalType::Bool), literal("1"));
        let stamp = CanonicalType::Timestamp { fraction: 6 };
        let now = |fraction| ColumnDefault::CurrentTimestamp {
            fraction,
            on_update: false,
        };
        assert_eq!(parse_default("now()", &stamp), now(6));
        assert_eq!(parse_default("CURRENT_TIMESTAMP(3)", &stamp), now(3));
        assert_eq!(parse_default("now()", &TEXT), expression("now()"));
        let date = "'2020-01-01 00:00:00+00'::timestamp with time zone";
        assert_eq!(parse_default(date, &stamp), literal("2020-01-01 00:00:00"));
    }
}
