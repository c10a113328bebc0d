//! Chooses the built-in conversion and the source encoding of a column.

use crate::engine::value_storage::SpecialType;
use crate::schema::{CanonicalType as T, Column, Engine, StoredForm};

/// Returns whether a time zone changes the values that are copied from one column to the other.
pub fn needs_time_zone(source: (Engine, &Column), target: (Engine, &Column)) -> bool {
    let has_offsets = source.1.stored_as == Some(StoredForm::Iso8601);
    local_sides(source, target).is_some_and(|(reads, writes)| reads != writes || has_offsets)
}

/// Returns whether the source and the target hold local times, or `None` if no time zone can matter.
fn local_sides(source: (Engine, &Column), target: (Engine, &Column)) -> Option<(bool, bool)> {
    let (from, to) = (&source.1.canonical, &target.1.canonical);
    let is_count = source.1.stored_as.and_then(StoredForm::unit_ns).is_some();
    let has_date = *from == T::Date || *to == T::Date;
    // A count that stands for a date is a calendar day.
    if !(from.is_dated() || to.is_dated()) || (is_count && has_date) {
        return None;
    }
    let is_local = |(engine, column): (Engine, &Column)| match &column.canonical {
        _ if is_duration(engine, column) => None,
        // A dynamically typed engine stores the same text for both types.
        T::Timestamp { .. } => Some(engine.facts().takes_any_value),
        T::DateTime { .. } | T::Date => Some(true),
        T::Text { .. } | T::Enum { .. } => Some(!is_count),
        T::Bytes { .. } if to.is_dated() => Some(!is_count),
        other if is_number(other) && source.1.stored_as.is_some_and(StoredForm::is_temporal) => {
            Some(!is_count)
        }
        _ => None,
    };
    let (reads, writes) = (is_local(source)?, is_local(target)?);
    let may_have_offsets = reads && !from.is_dated() && !has_date;
    (reads != writes || may_have_offsets).then_some((reads, writes))
}

fn is_number(canonical: &T) -> bool {
    matches!(
        canonical,
        T::Int { .. } | T::Decimal { .. } | T::Numeric | T::Float32 | T::Float64
    )
}

pub(crate) fn is_duration(engine: Engine, column: &Column) -> bool {
    engine.dialect().values().special_type(column) == Some(SpecialType::Duration)
}
