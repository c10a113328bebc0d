//! Defaults on the way to another engine. They concern rows that are yet to come: one that the target
//! would refuse, or read in another way, is left out with a note.

use super::{Ends, Facts, Mapping};
use crate::canonical::is_date;
use crate::schema::{CanonicalType, Column, ColumnDefault};

pub fn map_default(table: &str, column: &mut Column, ends: &Ends<'_>, mapping: &mut Mapping) {
    let to = ends.to.facts();
    let auto = column.auto_increment;
    let canonical = column.canonical.clone();
    let Some(default) = &mut column.default else {
        return;
    };
    if matches!(default, ColumnDefault::Expression(text) if is_null(text)) {
        column.default = None;
        return;
    }
    // Where any column takes any value, a moment is a text of one form, in UTC.
    let is_text = matches!(canonical, CanonicalType::Text { .. });
    if matches!(default, ColumnDefault::CurrentTimestamp { .. })
        && is_text
        && ends.from.facts().takes_any_value
    {
        *default = ColumnDefault::Expression("CURRENT_TIMESTAMP".to_owned());
    }
    let kept = match default {
        ColumnDefault::Literal(_) | ColumnDefault::Bytes(_) if auto => false,
        ColumnDefault::Literal(text) => is_value(text, &canonical, to),
        ColumnDefault::Bytes(_) => matches!(canonical, CanonicalType::Bytes { .. }),
        ColumnDefault::CurrentTimestamp {
            fraction,
            on_update,
        } => {
            if *on_update && !to.updates_timestamps {
                *on_update = false;
                let what = format!(
                    "{table}.{}: ON UPDATE CURRENT_TIMESTAMP is left out",
                    column.name
                );
                mapping.notes.push(what);
            }
            match &canonical {
                CanonicalType::DateTime { fraction: wanted }
                | CanonicalType::Timestamp { fraction: wanted } => {
                    *fraction = *wanted;
                    true
                }
                _ => to.takes_any_value,
            }
        }
        ColumnDefault::Expression(text) => match function(text, &canonical, ends) {
            Some(like) => {
                like.clone_into(text);
                true
            }
            None => false,
        },
    };
    if !kept {
        let shown = match &column.default {
            Some(ColumnDefault::Expression(text) | ColumnDefault::Literal(text)) => text.as_str(),
            Some(ColumnDefault::Bytes(_)) => "of bytes",
            _ => "CURRENT_TIMESTAMP",
        };
        let what = format!("{table}.{}: the default {shown} is left out", column.name);
        mapping.notes.push(what);
        column.default = None;
    }
}

/// `NULL::character varying`: as good as none.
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

/// The target's function that gives the like of the source's.
fn function(text: &str, canonical: &CanonicalType, ends: &Ends<'_>) -> Option<&'static str> {
    let lower = text.to_ascii_lowercase();
    let name = lower.trim_matches(['(', ')']);
    // An extension's may be named with its schema.
    let name = name.rsplit('.').next().unwrap_or_default();
    let to = ends.to.dialect();
    to.default_function(name, canonical, ends.version)
}

/// Whether a default's text is a value of the type.
fn is_value(text: &str, canonical: &CanonicalType, to: &Facts) -> bool {
    match canonical {
        CanonicalType::Bool => matches!(text, "0" | "1"),
        CanonicalType::Int { .. }
        | CanonicalType::Decimal { .. }
        | CanonicalType::Numeric
        | CanonicalType::Float32
        | CanonicalType::Float64
        | CanonicalType::Year
        | CanonicalType::Bit { .. } => text.parse::<f64>().is_ok_and(f64::is_finite),
        CanonicalType::Date | CanonicalType::DateTime { .. } | CanonicalType::Timestamp { .. } => {
            to.takes_any_value || is_date(text)
        }
        CanonicalType::Enum { values } => values.iter().any(|value| value == text),
        CanonicalType::Text { .. } => to.nul_in_text || !text.contains('\0'),
        _ => true,
    }
}
