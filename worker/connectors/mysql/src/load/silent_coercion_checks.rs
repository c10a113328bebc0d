//! Rejects values that the server would change without a warning. Canonical values are checked
//! before they are sent. Native values come from the same engine and need no check.

use common::schema::{CanonicalType, Column};

use crate::catalog::type_mapping::{TypeClass, type_class};

/// The check that a value must pass to be stored unchanged in a column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CoercionCheck {
    /// No check is needed, because the server warns about every change.
    None,
    /// Requires an integer, because the server silently rounds `1.5`.
    Integer,
    /// Rejects trailing spaces, which `CHAR` removes.
    Char,
    /// Requires an exact label, because the server matches labels by collation and treats numbers
    /// as indexes.
    Enum(Vec<String>),
    Set(Vec<String>),
    /// Requires four digits, because the server expands two-digit years.
    Year,
    Date,
    /// Allows at most this many fractional second digits, because the server rounds the rest.
    Time(usize),
    DateTime(usize),
}

/// Returns the value check for a target column.
pub(crate) fn check_for_column(column: &Column) -> CoercionCheck {
    let lower = column.native_type.trim().to_ascii_lowercase();
    let fraction = || {
        let digits = lower
            .split_once('(')
            .and_then(|(_, rest)| rest.split_once(')'));
        digits.map_or(0, |(digits, _)| digits.trim().parse().unwrap_or(0))
    };
    match (type_class(&column.native_type), &column.canonical) {
        (TypeClass::Integer | TypeClass::Bit, _) => CoercionCheck::Integer,
        (TypeClass::Text, _) if lower.starts_with("char") => CoercionCheck::Char,
        (TypeClass::EnumOrSet, CanonicalType::Enum { values }) => {
            CoercionCheck::Enum(values.clone())
        }
        (TypeClass::EnumOrSet, CanonicalType::Set { values }) => CoercionCheck::Set(values.clone()),
        (TypeClass::Temporal, _) if lower.starts_with("year") => CoercionCheck::Year,
        (TypeClass::Temporal, _)
            if lower.starts_with("datetime") || lower.starts_with("timestamp") =>
        {
            CoercionCheck::DateTime(fraction())
        }
        (TypeClass::Temporal, _) if lower.starts_with("date") => CoercionCheck::Date,
        (TypeClass::Temporal, _) => CoercionCheck::Time(fraction()),
        _ => CoercionCheck::None,
    }
}

impl CoercionCheck {
    /// Returns the reason why the server would silently change `cell`, or `None` if the value is
    /// safe or would cause a warning.
    pub(crate) fn rejection_reason(&self, cell: &[u8]) -> Option<&'static str> {
        let (fits, why) = match self {
            CoercionCheck::None => return None,
            CoercionCheck::Integer => (is_integer(cell), "the value is not an integer"),
            CoercionCheck::Char => (
                !cell.ends_with(b" "),
                "a CHAR column would remove the trailing spaces",
            ),
            CoercionCheck::Enum(values) => (
                is_member(values, cell),
                "the value is not a member of the ENUM",
            ),
            CoercionCheck::Set(values) => (
                cell.is_empty()
                    || cell
                        .split(|b| *b == b',')
                        .all(|member| is_member(values, member)),
                "the value contains an element that is not a member of the SET",
            ),
            CoercionCheck::Year => (
                cell.len() == 4 && is_digits(cell),
                "the value is not a four-digit year",
            ),
            CoercionCheck::Date => (
                is_date(cell),
                "the value is not a date in YYYY-MM-DD format",
            ),
            CoercionCheck::Time(fraction) => (
                is_time(cell, *fraction),
                "the value is not a valid time or has more fractional digits than the column",
            ),
            CoercionCheck::DateTime(fraction) => (
                cell.len() > 10
                    && is_date(&cell[..10])
                    && cell[10] == b' '
                    && cell.get(13) == Some(&b':')
                    && is_time(&cell[11..], *fraction),
                "the value is not a valid date and time or has more fractional digits than \
                 the column",
            ),
        };
        (!fits).then_some(why)
    }
}

fn is_digits(text: &[u8]) -> bool {
    !text.is_empty() && text.iter().all(u8::is_ascii_digit)
}

fn is_integer(cell: &[u8]) -> bool {
    is_digits(cell.strip_prefix(b"-").unwrap_or(cell))
}

fn is_member(values: &[String], cell: &[u8]) -> bool {
    values.iter().any(|value| value.as_bytes() == cell)
}

fn is_date(cell: &[u8]) -> bool {
    let parts: Vec<&[u8]> = cell.split(|b| *b == b'-').collect();
    cell.len() == 10
        && parts.len() == 3
        && parts[0].len() == 4
        && parts.iter().all(|p| is_digits(p))
}

/// Returns whether the cell has the form `[-]H…:MM:SS[.f]` with at most `fraction` significant
/// fractional digits.
fn is_time(cell: &[u8], fraction: usize) -> bool {
    let cell = cell.strip_prefix(b"-").unwrap_or(cell);
    let (clock, rest) = match cell.iter().position(|b| *b == b'.') {
        Some(at) => (&cell[..at], &cell[at + 1..]),
        None => (cell, &b"0"[..]),
    };
    let parts: Vec<&[u8]> = clock.split(|b| *b == b':').collect();
    let counted = rest.iter().rposition(|b| *b != b'0').map_or(0, |at| at + 1);
    parts.len() == 3 && parts.iter().all(|p| is_digits(p)) && is_digits(rest) && counted <= fraction
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_values_that_the_server_would_change_silently() {
        let datetime = CoercionCheck::DateTime(3);
        assert_eq!(
            datetime.rejection_reason(b"2024-01-02 03:04:05.120000"),
            None
        );
        assert!(
            datetime
                .rejection_reason(b"2024-01-02 03:04:05.1234")
                .is_some()
        );
        assert!(datetime.rejection_reason(b"0044-03-15 BC").is_some());
        assert!(datetime.rejection_reason(b"infinity").is_some());
        assert_eq!(
            CoercionCheck::Time(0).rejection_reason(b"-838:59:59.000"),
            None
        );
        assert!(CoercionCheck::Time(0).rejection_reason(b"12").is_some());
        assert!(
            CoercionCheck::Date
                .rejection_reason(b"2024-01-02 00:00:00")
                .is_some()
        );
        assert_eq!(CoercionCheck::Integer.rejection_reason(b"-17"), None);
        assert!(CoercionCheck::Integer.rejection_reason(b"1.5").is_some());
        assert!(CoercionCheck::Year.rejection_reason(b"24").is_some());
        let members = CoercionCheck::Enum(vec!["a".into(), "1".into()]);
        assert_eq!(members.rejection_reason(b"1"), None);
        assert!(
            members.rejection_reason(b"A").is_some() && members.rejection_reason(b"2").is_some()
        );
        let set = CoercionCheck::Set(vec!["a".into(), "b".into()]);
        assert_eq!(
            set.rejection_reason(b"a,b").or(set.rejection_reason(b"")),
            None
        );
        assert!(set.rejection_reason(b"a,B").is_some());
        assert!(CoercionCheck::Char.rejection_reason(b"a ").is_some());
    }
}
