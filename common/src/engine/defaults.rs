//! Maps column defaults to another engine. Defaults affect only future rows, so one that the target
//! would reject or interpret differently is omitted with a note.

mod value;

use super::{Ends, Mapping};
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
    reword(default, &canonical, ends);
    let kept = match default {
        ColumnDefault::Literal(_) | ColumnDefault::Bytes(_) if auto => false,
        ColumnDefault::Literal(text) => {
            let value = value::of(text, &canonical, to);
            value.map(|value| *text = value).is_some()
        }
        ColumnDefault::Bytes(digits) => match canonical {
            CanonicalType::Bytes { max_len } => {
                max_len.is_none_or(|most| digits.len() / 2 <= most as usize)
            }
            _ => false,
        },
        ColumnDefault::CurrentTimestamp {
            fraction,
            on_update,
        } => {
            if *on_update && !to.updates_timestamps {
                *on_update = false;
                mapping.notes.push(not_updated(table, &column.name));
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
            Some(ColumnDefault::Bytes(_)) => "(a binary value)",
            _ => "CURRENT_TIMESTAMP",
        };
        let what = format!("{table}.{}: the default {shown} is not migrated", column.name);
        mapping.notes.push(what);
        column.default = None;
    }
}

/// Returns the note that a column's ON UPDATE CURRENT_TIMESTAMP clause is not migrated.
pub fn not_updated(table: &str, column: &str) -> String {
    format!("{table}.{column}: ON UPDATE CURRENT_TIMESTAMP is not migrated")
}

/// Converts a default to the type of its column where the two differ.
fn reword(default: &mut ColumnDefault, canonical: &CanonicalType, ends: &Ends<'_>) {
    use {CanonicalType as T, ColumnDefault as D};
    let is_now = match &*default {
        D::CurrentTimestamp { on_update, .. } => !on_update,
        D::Expression(text) => ["now()", "CURRENT_TIMESTAMP"].contains(&text.as_str()),
        _ => false,
    };
    *default = match (&*default, canonical) {
        (_, T::Date) if is_now => D::Expression("CURRENT_DATE".to_owned()),
        // A dynamically typed engine stores the current time as UTC text in a fixed format.
        (_, T::Text { .. }) if is_now && ends.from.facts().takes_any_value => {
            D::Expression("CURRENT_TIMESTAMP".to_owned())
        }
        (D::Literal(text), T::Bytes { .. }) => {
            D::Bytes(text.bytes().map(|byte| format!("{byte:02x}")).collect())
        }
        _ => return,
    };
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

/// Returns the target's equivalent of a default function on the source.
fn function(text: &str, canonical: &CanonicalType, ends: &Ends<'_>) -> Option<&'static str> {
    let lower = text.to_ascii_lowercase();
    let name = lower.trim_matches(['(', ')']);
    // An extension's function may be schema-qualified.
    let name = name.rsplit('.').next().unwrap_or_default();
    let to = ends.to.dialect();
    to.default_function(name, canonical, ends.version)
}
