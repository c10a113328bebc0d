//! Maps column defaults to another engine. Defaults affect only future rows, so one that the target
//! would reject or interpret differently is omitted with a note.

use core::net::IpAddr;

use crate::engine::{EngineFacts, MappingContext, MappingDiagnostics};
use crate::row::canonical_text::{
    canonical_uuid, decimal_digit_counts, expand_exponent, int_range, is_date, trim_fraction_zeros,
};
use crate::row::json_normalization;
use crate::schema::{CanonicalType, Column, ColumnDefault, Engine, Omission, TableSchema};
use crate::sql::translate::{Purpose, TimeZones};

/// Maps the defaults of a table whose columns have their target types.
pub(crate) fn map_defaults(
    source: &TableSchema,
    table: &mut TableSchema,
    context: &MappingContext<'_>,
    mapping: &mut MappingDiagnostics,
) {
    for position in 0..table.columns.len() {
        let implicit = || implicit_default(source.columns.get(position)?, context.from);
        let Some(default) = table.columns[position].default.take().or_else(implicit) else {
            continue;
        };
        map_default(
            (position, default),
            source,
            table,
            &TimeZones::new(),
            context,
            mapping,
        );
    }
}

/// Gives the target column at `position` the equivalent of a default, or reports its omission.
pub(crate) fn map_default(
    (position, default): (usize, ColumnDefault),
    source: &TableSchema,
    table: &mut TableSchema,
    zones: &TimeZones,
    context: &MappingContext<'_>,
    mapping: &mut MappingDiagnostics,
) {
    let column = &table.columns[position];
    let translate = |sql| translate_default(sql, position, source, table, zones, context);
    let (shown, mapped) = match &default {
        ColumnDefault::Expression(text) if is_null(text) => return,
        ColumnDefault::Expression(text) => (text.clone(), translate(text)),
        ColumnDefault::CurrentTimestamp { .. } => (
            "CURRENT_TIMESTAMP".to_owned(),
            translate("CURRENT_TIMESTAMP"),
        ),
        ColumnDefault::Literal(text) => (
            format!("'{}'", text.replace('\'', "''")),
            convert_constant(&default, column, context),
        ),
        ColumnDefault::Bytes(digits) => (
            format!("x'{digits}'"),
            convert_constant(&default, column, context),
        ),
    };
    match mapped {
        Ok(mapped) => table.columns[position].default = Some(mapped),
        Err(reason) => {
            let note = format!(
                "{}.{}: the default {shown} is not migrated, because {reason}",
                source.name, column.name
            );
            mapping.omit(Omission::column_clause(
                "default",
                &source.full_name(),
                &column.name,
                &format!("DEFAULT {shown}"),
                note,
            ));
        }
    }
}

/// Returns the default that a source column has without declaring one.
pub(crate) fn implicit_default(column: &Column, from: Engine) -> Option<ColumnDefault> {
    from.sql_dialect()
        .implicit_default(column)
        .map(ColumnDefault::Literal)
}

fn translate_default(
    sql: &str,
    position: usize,
    source: &TableSchema,
    table: &TableSchema,
    zones: &TimeZones,
    context: &MappingContext<'_>,
) -> Result<ColumnDefault, String> {
    let translated = context.translator().zoned_expression(
        sql,
        Purpose::Default(position),
        (source, table),
        zones,
    );
    let translated = translated.map_err(|reason| reason.to_string())?;
    Ok(match table.columns[position].canonical {
        // ON UPDATE becomes a trigger, which is planned with the other schema objects.
        CanonicalType::DateTime { fraction } | CanonicalType::Timestamp { fraction }
            if translated.is_current_timestamp =>
        {
            ColumnDefault::CurrentTimestamp {
                fraction,
                on_update: false,
            }
        }
        _ => ColumnDefault::Expression(translated.sql),
    })
}

fn convert_constant(
    default: &ColumnDefault,
    column: &Column,
    context: &MappingContext<'_>,
) -> Result<ColumnDefault, String> {
    let bytes = |digits: String, max_len: &Option<u32>| {
        max_len
            .is_none_or(|max| digits.len() / 2 <= max as usize)
            .then_some(ColumnDefault::Bytes(digits))
    };
    let converted = match (default, &column.canonical) {
        _ if column.auto_increment => return Err("the column auto-increments".to_owned()),
        (ColumnDefault::Bytes(digits), CanonicalType::Bytes { max_len }) => {
            bytes(digits.clone(), max_len)
        }
        (ColumnDefault::Literal(text), CanonicalType::Bytes { max_len }) => {
            bytes(hex::encode(text), max_len)
        }
        (ColumnDefault::Literal(text), canonical) => {
            convert_literal(text, canonical, context.to.facts()).map(ColumnDefault::Literal)
        }
        _ => None,
    };
    converted.ok_or_else(|| format!("it is not a value of type {}", column.native_type))
}

/// Makes an integer primary key auto-increment if its default reads a sequence that it does not own.
pub(crate) fn replace_sequence_default(table: &mut TableSchema, from: Engine) {
    for column in &mut table.columns {
        column.auto_increment |=
            table.primary_key == [column.name.as_str()] && column.default_sequence(from).is_some();
    }
}

/// Returns whether the expression is NULL, possibly with a cast such as `NULL::character varying`.
fn is_null(text: &str) -> bool {
    let lower = text.to_ascii_lowercase();
    let Some(cast) = lower.trim_matches(['(', ')']).strip_prefix("null") else {
        return false;
    };
    let of_type = |c: char| c.is_alphanumeric() || " _.,\"()[]".contains(c);
    cast.is_empty()
        || cast
            .strip_prefix("::")
            .is_some_and(|name| name.chars().all(of_type))
}

/// Returns the literal in a form that the target accepts, or `None` if it is not a valid value of
/// the type. The source may never have checked this: SQLite accepts any default, and PostgreSQL
/// converts it only for each row.
fn convert_literal(text: &str, canonical: &CanonicalType, to: &EngineFacts) -> Option<String> {
    use CanonicalType as T;
    let within = |(min, max): (i128, i128)| {
        let number = parse_integer(text).filter(|number| (min..=max).contains(number));
        number.map(|number| number.to_string())
    };
    let fits = match canonical {
        T::Bool => return convert_boolean(text),
        T::Int { bits, unsigned } => return within(int_range(*bits, *unsigned)),
        T::Bit { width } => return within(int_range(*width, true)),
        T::Date | T::DateTime { .. } | T::Timestamp { .. } => {
            let verbatim = to.takes_any_value.then(|| text.to_owned());
            return convert_datetime(text, canonical).or(verbatim);
        }
        T::Year => matches!(parse_integer(text), Some(0 | 1_901..=2_155)),
        T::Decimal { precision, scale } => {
            decimal_digit_counts(&plain_decimal(text)).is_some_and(|(before, after)| {
                let is_rounded = !to.takes_any_value || after <= u32::from(*scale);
                is_rounded && before <= u32::from(precision.saturating_sub(*scale))
            })
        }
        T::Numeric | T::Float64 => text.parse().is_ok_and(f64::is_finite),
        T::Float32 => text.parse().is_ok_and(f32::is_finite),
        T::Time { .. } => is_time(text.strip_prefix('-').unwrap_or(text)),
        T::Enum { values } => values.iter().any(|value| value == text),
        T::Text { max_chars } => {
            (to.nul_in_text || !text.contains('\0'))
                && max_chars.is_none_or(|max| text.chars().count() <= max as usize)
        }
        T::Json => json_normalization::is_valid_json(text.as_bytes()),
        T::Uuid => canonical_uuid(text.as_bytes()).is_some(),
        T::Inet => {
            let address = text.split_once('/').map_or(text, |(address, _)| address);
            address.parse::<IpAddr>().is_ok()
        }
        T::Bytes { .. } | T::Set { .. } | T::Any => true,
    };
    fits.then(|| text.to_owned())
}

/// Converts a Boolean literal to `1` or `0`. Accepts `'t'` and `'f'`, which Rails used in SQLite.
fn convert_boolean(text: &str) -> Option<String> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Some("1".to_owned()),
        "0" | "f" | "false" => Some("0".to_owned()),
        _ => None,
    }
}

/// Returns a number in plain decimal notation, without an exponent.
fn plain_decimal(text: &str) -> Vec<u8> {
    expand_exponent(text.as_bytes()).unwrap_or_else(|| text.into())
}

/// Parses an integer written as `7`, `7.0` or `7e0`.
fn parse_integer(text: &str) -> Option<i128> {
    let plain = plain_decimal(text);
    let number = std::str::from_utf8(trim_fraction_zeros(&plain)).ok()?;
    number.parse().ok()
}

/// Normalizes a date or timestamp literal. A UTC suffix is accepted and removed.
fn convert_datetime(text: &str, canonical: &CanonicalType) -> Option<String> {
    let (day, time) = text.split_once([' ', 'T']).unwrap_or((text, "00:00:00"));
    let zones = ["Z", "+00", "+00:00"].into_iter();
    let bare = { zones }.find_map(|zone| time.strip_suffix(zone));
    let time = bare.unwrap_or(time);
    let fits = day.len() == "2000-01-01".len() && is_date(day) && is_time(time);
    fits.then(|| match canonical {
        CanonicalType::Date => day.to_owned(),
        _ => format!("{day} {time}"),
    })
}

/// Returns whether `text` has the form `H:MM`, optionally with seconds.
fn is_time(text: &str) -> bool {
    let Some((hours, rest)) = text.split_once(':') else {
        return false;
    };
    let (minutes, seconds) = rest.split_once(':').unwrap_or((rest, "0"));
    hours.parse::<u16>().is_ok()
        && minutes.parse().is_ok_and(|minutes: u8| minutes < 60)
        && (seconds.parse()).is_ok_and(|seconds: f64| (0.0..60.0).contains(&seconds))
}
