//! Follows renamed enum values by OID. Rows store that OID, but the WAL is decoded to the label that
//! the value had when a row was written.

use std::borrow::Cow;
use std::collections::BTreeMap;

use common::schema::history::RenamedLabel;

use super::{Attribute, EnumValue, TableVersion, TableVersions};
use crate::cdc::position::XidSnapshot;

/// Returns the old and the new state of each value whose label differs.
fn renamed_values<'a>(
    before: &'a TableVersion,
    after: &'a TableVersion,
) -> impl Iterator<Item = (&'a EnumValue, &'a EnumValue)> {
    let values = before.enum_values.iter();
    values
        .filter_map(move |(oid, old)| Some((old, after.enum_values.get(oid)?)))
        .filter(|(old, new)| old != new)
}

/// Returns the values that were added or renamed.
fn changed_values<'a>(
    before: &'a TableVersion,
    after: &'a TableVersion,
) -> impl Iterator<Item = &'a EnumValue> {
    let values = after.enum_values.iter();
    values
        .filter(move |&(oid, value)| before.enum_values.get(oid) != Some(value))
        .map(|(_, value)| value)
}

/// Returns whether a value has taken a label that another one has in any of the `versions`.
fn is_label_reused(versions: &TableVersions, now: &TableVersion) -> bool {
    let known = versions.earlier.iter().chain([&versions.planned]);
    known
        .flat_map(|before| renamed_values(before, now))
        .any(|(old, _)| changed_values(&versions.planned, now).any(|changed| changed == old))
}

/// The enum values that were renamed after a table's planned version.
#[derive(Default)]
pub(crate) struct LabelChanges {
    pub renamed: Vec<RenamedLabel>,
    /// True if the same renames on the target may not give its rows the source's values.
    pub is_ambiguous: bool,
}

impl LabelChanges {
    pub(crate) fn between(versions: &TableVersions, now: &TableVersion) -> LabelChanges {
        let (before, mut renamed) = (&versions.planned, Vec::new());
        let is_reused = is_label_reused(versions, now);
        let mut is_ambiguous = is_reused;
        for (old, new) in renamed_values(before, now).filter(|_| !is_reused) {
            let has_type = |column: &&Attribute| old.types.contains(&column.type_oid);
            let columns = Vec::from_iter(before.columns().filter(has_type));
            // Another changed value of the type may have had either label in between.
            let changed = changed_values(before, now).filter(|other| other.types == old.types);
            is_ambiguous |= columns.is_empty() || changed.count() > 1;
            for column in columns {
                renamed.push(RenamedLabel::new(&column.name, &old.label, &new.label));
            }
        }
        LabelChanges {
            renamed,
            is_ambiguous,
        }
    }
}

/// Gives the enum values of one column their planned labels.
#[derive(Debug)]
pub(crate) struct LabelProjection {
    /// The planned text for each earlier one, quoted as in the column's values.
    labels: BTreeMap<Vec<u8>, Vec<u8>>,
    is_array: bool,
    /// The planned version's snapshot. A rename locks no table, so the transactions that were in
    /// progress may have earlier labels too.
    snapshot: XidSnapshot,
}

impl LabelProjection {
    /// Returns `None` if none of the column's values had another label.
    pub(crate) fn for_column(versions: &TableVersions, name: &str) -> Option<Self> {
        let planned = &versions.planned;
        let (mut labels, mut is_array) = (BTreeMap::new(), false);
        let earlier = versions.earlier.iter();
        for (old, new) in earlier.flat_map(|version| renamed_values(version, planned)) {
            let type_oid = planned.column_named(name)?.type_oid;
            if old.types.contains(&type_oid)
                && planned.enum_values.values().all(|value| value != old)
            {
                is_array = type_oid == old.types[1];
                let [from, to] = [old, new].map(|value| label_text(&value.label, is_array));
                labels.insert(from, to);
            }
        }
        if labels.is_empty() {
            return None;
        }
        Some(Self {
            labels,
            is_array,
            snapshot: XidSnapshot::parse(&planned.snapshot).ok()?,
        })
    }

    /// Returns the planned text of a value that transaction `xid` wrote.
    pub(crate) fn project<'a>(&'a self, text: &'a [u8], xid: u32) -> Cow<'a, [u8]> {
        let planned = |text: &'a [u8]| self.labels.get(text).map_or(text, Vec::as_slice);
        if !self.snapshot.had_started(xid) {
            return Cow::Borrowed(text);
        }
        if !self.is_array {
            return Cow::Borrowed(planned(text));
        }
        let mut projected = Vec::with_capacity(text.len());
        let (mut start, mut is_quoted, mut is_escaped) = (0, false, false);
        for (at, &byte) in text.iter().enumerate() {
            match byte {
                _ if is_escaped => is_escaped = false,
                b'\\' => is_escaped = true,
                b'"' => is_quoted = !is_quoted,
                b'{' | b',' | b'}' if !is_quoted => {
                    // Only the array's bounds can precede an opening brace.
                    let part = &text[start..at];
                    projected.extend_from_slice(if byte == b'{' { part } else { planned(part) });
                    projected.push(byte);
                    start = at + 1;
                }
                _ => {}
            }
        }
        Cow::Owned(projected)
    }
}

/// Returns a label as the server prints it alone or as an array element.
fn label_text(label: &str, is_element: bool) -> Vec<u8> {
    let is_special = label.is_empty()
        || label.eq_ignore_ascii_case("null")
        || label.contains(|c: char| "{},\"\\ \t\n\r\x0b\x0c".contains(c));
    if is_element && is_special {
        let escaped = label.replace('\\', "\\\\").replace('"', "\\\"");
        return format!("\"{escaped}\"").into_bytes();
    }
    label.as_bytes().to_vec()
}
