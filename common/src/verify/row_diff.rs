//! Classifies the differences between the source and target rows of one key, and formats them for
//! reports.

use std::collections::BTreeMap;

use super::checksum::{CellEncoding, RowChecksummer};
use super::{ColumnDifference, DifferenceCounts, DifferenceKind, RowDifference};
use crate::base::limits::VALUE_SHOWN_BYTES;
use crate::schema::{CanonicalType, TableSchema};

/// A row that differs between source and target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowMismatch {
    pub class: DifferenceKind,
    pub key: u128,
    /// Number of unmatched copies of the row. It exceeds 1 only in tables without a key.
    pub copies: u64,
    /// A fingerprint of both sides' rows for this key. If a recheck yields the same one, the rows
    /// have not changed.
    pub state: u128,
}

/// The rows with one key on one side, as a map from row hash to number of copies.
pub type RowMultiset = BTreeMap<u128, u64>;

/// Computes a fingerprint of the source and target rows for one key.
pub fn key_fingerprint(source: &RowMultiset, target: &RowMultiset) -> u128 {
    let mut text = Vec::new();
    for rows in [source, target] {
        text.extend_from_slice(&(rows.len() as u64).to_le_bytes());
        for (row, copies) in rows {
            text.extend_from_slice(&row.to_le_bytes());
            text.extend_from_slice(&copies.to_le_bytes());
        }
    }
    xxhash_rust::xxh3::xxh3_128(&text)
}

/// Classifies the unmatched rows of one key as different, missing or extra.
pub fn classify_key(key: u128, source: &RowMultiset, target: &RowMultiset) -> Vec<RowMismatch> {
    let beyond = |one: &RowMultiset, two: &RowMultiset| -> u64 {
        let more = |(row, n): (&u128, &u64)| n.saturating_sub(two.get(row).copied().unwrap_or(0));
        one.iter().map(more).sum()
    };
    let (missing, extra) = (beyond(source, target), beyond(target, source));
    let different = missing.min(extra);
    let state = key_fingerprint(source, target);
    let found = [
        (DifferenceKind::Different, different),
        (DifferenceKind::Missing, missing - different),
        (DifferenceKind::Extra, extra - different),
    ];
    let found = found.into_iter().filter(|(_, copies)| *copies > 0);
    let suspect = |(class, copies)| RowMismatch {
        class,
        key,
        copies,
        state,
    };
    found.map(suspect).collect()
}

/// Compares the rows with one key, each side counted by value and by stored representation.
pub fn compare_multisets(
    key: u128,
    (source, source_stored): &(RowMultiset, RowMultiset),
    (target, target_stored): &(RowMultiset, RowMultiset),
) -> Vec<RowMismatch> {
    if source != target || source_stored == target_stored {
        return classify_key(key, source, target);
    }
    let differing = source_stored
        .iter()
        .filter(|(row, n)| target_stored.get(row) != Some(n));
    vec![RowMismatch {
        class: DifferenceKind::Representation,
        key,
        copies: differing.count() as u64,
        state: 0,
    }]
}

/// Counts mismatching rows by kind.
pub fn count_mismatches(suspects: &[RowMismatch]) -> DifferenceCounts {
    let mut counts = DifferenceCounts::default();
    for suspect in suspects {
        counts.add(suspect.class, suspect.copies);
    }
    counts
}

/// The hash and display text of each cell of a row, which suffice to report a difference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowPreview {
    cells: Vec<Option<CellPreview>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct CellPreview {
    canonical: u128,
    raw: u128,
    text: String,
}

impl RowPreview {
    /// Builds the preview of one row. `rows` describes its columns and `folder` normalizes its
    /// cells.
    pub fn of(folder: &RowChecksummer, rows: &TableSchema, cells: &[Option<&[u8]>]) -> RowPreview {
        let columns = rows.copied_columns().enumerate();
        let shown = columns.zip(cells).map(|((at, column), cell)| {
            cell.map(|cell| CellPreview {
                canonical: xxhash_rust::xxh3::xxh3_128(&folder.canonical(at, cell)),
                raw: xxhash_rust::xxh3::xxh3_128(cell),
                text: match folder.words() {
                    CellEncoding::Classed => format_cell(&CanonicalType::Any, cell),
                    CellEncoding::CopyText => format_copy_cell(&column.canonical, cell),
                    CellEncoding::Plain => format_cell(&column.canonical, cell),
                },
            })
        });
        RowPreview {
            cells: shown.collect(),
        }
    }
}

/// Formats a cell for display, truncated: printable text as it is, and anything else as `0x…`.
fn format_cell(canonical: &CanonicalType, cell: &[u8]) -> String {
    let binary = matches!(canonical, CanonicalType::Bytes { .. });
    let cut = &cell[..cell.len().min(VALUE_SHOWN_BYTES)];
    let text = match std::str::from_utf8(cut) {
        Ok(text) => Some(text),
        // The truncation split a character.
        Err(error) if cut.len() < cell.len() && error.error_len().is_none() => {
            std::str::from_utf8(&cut[..error.valid_up_to()]).ok()
        }
        Err(_) => None,
    };
    let printable = |text: &&str| {
        !text
            .chars()
            .any(|c| c.is_control() && c != '\n' && c != '\t')
    };
    if *canonical == CanonicalType::Any && !cell.is_empty() {
        return format_dynamic_cell(cell);
    }
    let mut shown = match text.filter(|_| !binary).filter(printable) {
        Some(text) => text.to_owned(),
        None => {
            let half = &cut[..cut.len().min(VALUE_SHOWN_BYTES / 2)];
            format!("0x{}", hex::encode(half))
        }
    };
    if cell.len() > VALUE_SHOWN_BYTES {
        shown.push_str(&format!("… ({} bytes)", cell.len()));
    }
    shown
}

/// Formats a cell in COPY text format, in which binary values are already hexadecimal.
fn format_copy_cell(canonical: &CanonicalType, cell: &[u8]) -> String {
    let plain = CellEncoding::CopyText.plain(cell);
    let is_hex = matches!(canonical, CanonicalType::Bytes { .. }) && plain.starts_with(b"\\x");
    let text = CanonicalType::Text { max_chars: None };
    if is_hex {
        let digits = String::from_utf8_lossy(&plain[2..plain.len().min(VALUE_SHOWN_BYTES)]);
        if plain.len() > VALUE_SHOWN_BYTES {
            format!("0x{digits}… ({} bytes)", (plain.len() - 2) / 2)
        } else {
            format!("0x{digits}")
        }
    } else {
        format_cell(&text, &plain)
    }
}

/// Formats a SQLite cell according to its leading storage class byte.
fn format_dynamic_cell(cell: &[u8]) -> String {
    let (class, value) = (cell[0], &cell[1..]);
    let bytes = CanonicalType::Bytes { max_len: None };
    match (class, <[u8; 8]>::try_from(value)) {
        (b'r', Ok(bits)) => format!("{:?}", f64::from_be_bytes(bits)),
        (b'b', _) => format_cell(&bytes, value),
        _ => format_cell(&CanonicalType::Text { max_chars: None }, value),
    }
}

/// Builds the report entry for a mismatch from the row on each side that has it.
pub fn describe_mismatch(
    mismatch: RowMismatch,
    checksummer: &RowChecksummer,
    rows: &TableSchema,
    source: Option<&RowPreview>,
    target: Option<&RowPreview>,
) -> RowDifference {
    let names: Vec<&str> = rows.copied_columns().map(|column| &*column.name).collect();
    let cell = |row: Option<&RowPreview>, at: usize| -> Option<CellPreview> {
        row.and_then(|row| row.cells.get(at).cloned().flatten())
    };
    let text = |cell: Option<CellPreview>| cell.map(|cell| cell.text);
    let either = source.or(target);
    let indexes: Vec<usize> = match checksummer.key_places() {
        [] => (0..names.len()).collect(),
        indexes => indexes.to_vec(),
    };
    let key = indexes
        .iter()
        .map(|at| (names[*at].to_owned(), text(cell(either, *at))));
    let differ = |at: &usize| {
        let (left, right) = (cell(source, *at), cell(target, *at));
        let identity = |cell: &Option<CellPreview>| {
            cell.as_ref().map(|cell| match mismatch.class {
                DifferenceKind::Representation => cell.raw,
                _ => cell.canonical,
            })
        };
        identity(&left) != identity(&right)
    };
    let both = source.is_some() && target.is_some();
    let columns = (0..names.len()).filter(|at| both && differ(at));
    let columns = columns.map(|at| ColumnDifference {
        column: names[at].to_owned(),
        source: text(cell(source, at)),
        target: text(cell(target, at)),
    });
    RowDifference {
        class: mismatch.class,
        key_hash: format!("{:032x}", mismatch.key),
        key: key.collect(),
        columns: columns.collect(),
        copies: mismatch.copies,
    }
}

#[cfg(test)]
pub mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::row::batch::RowBatch;
    use crate::schema::{CellForm, Column};
    use crate::verify::checksum::RowHashes;

    pub fn table() -> TableSchema {
        let column =
            |name: &str| Column::new(name, "text", CanonicalType::Text { max_chars: None });
        TableSchema {
            name: "t".to_owned(),
            columns: vec![column("k"), column("v")],
            primary_key: vec!["k".to_owned()],
            ..TableSchema::default()
        }
    }

    pub(crate) fn checksummer(keyed: bool) -> RowChecksummer {
        let key: Vec<String> = keyed.then(|| "k".to_owned()).into_iter().collect();
        RowChecksummer::new(&table(), CellForm::Canonical, CellEncoding::Plain, &key)
    }

    pub fn batch(rows: &[[Option<&str>; 2]]) -> RowBatch {
        let mut batch = RowBatch::new(2);
        for cell in rows.iter().flatten() {
            match cell {
                Some(cell) => batch.push(cell.as_bytes()),
                None => batch.push_null(),
            }
        }
        batch
    }

    fn hashes(keyed: bool, rows: &[[Option<&str>; 2]]) -> Vec<RowHashes> {
        let mut found = Vec::new();
        checksummer(keyed).each(&batch(rows), |row, _| found.push(row));
        found
    }

    fn pair_rows(source: &[RowHashes], target: &[RowHashes]) -> Vec<RowMismatch> {
        let mut by_key = BTreeMap::<u128, [(RowMultiset, RowMultiset); 2]>::new();
        for (side, rows) in [source, target].into_iter().enumerate() {
            for row in rows {
                let (values, stored) = &mut by_key.entry(row.key).or_default()[side];
                *values.entry(row.row).or_default() += 1;
                *stored.entry(row.raw).or_default() += 1;
            }
        }
        let keys = by_key.iter();
        keys.flat_map(|(key, [source, target])| compare_multisets(*key, source, target))
            .collect()
    }

    fn classes(
        keyed: bool,
        source: &[[&str; 2]],
        target: &[[&str; 2]],
    ) -> Vec<(DifferenceKind, u64)> {
        let some = |rows: &[[&str; 2]]| -> Vec<[Option<&'static str>; 2]> {
            let own = |text: &str| Some(&*text.to_owned().leak());
            rows.iter().map(|row| [own(row[0]), own(row[1])]).collect()
        };
        let (source, target) = (hashes(keyed, &some(source)), hashes(keyed, &some(target)));
        let mismatches = pair_rows(&source, &target);
        let mut found: Vec<_> = { mismatches.iter() }
            .map(|mismatch| (mismatch.class, mismatch.copies))
            .collect();
        found.sort();
        found
    }

    #[test]
    fn every_class_is_found() {
        let source = [["1", "a"], ["2", "b"], ["3", "c"]];
        let target = [["1", "a"], ["2", "x"], ["4", "d"]];
        let all = [
            (DifferenceKind::Missing, 1),
            (DifferenceKind::Extra, 1),
            (DifferenceKind::Different, 1),
        ];
        assert_eq!(classes(true, &source, &target), all);
        assert_eq!(classes(true, &source, &source), []);
        let copies = [["1", "a"], ["1", "a"], ["1", "a"], ["2", "b"]];
        let fewer = [["1", "a"], ["2", "b"], ["2", "b"]];
        assert_eq!(
            classes(false, &copies, &fewer),
            [(DifferenceKind::Missing, 2), (DifferenceKind::Extra, 1)]
        );
    }

    #[test]
    fn a_difference_names_the_column_and_both_values() {
        let (rows, hasher) = (table(), checksummer(true));
        let shown = |cells: [Option<&[u8]>; 2]| RowPreview::of(&hasher, &rows, &cells);
        let (source, target) = (
            shown([Some(b"7"), Some(b"old")]),
            shown([Some(b"7"), Some(b"\x00\x01")]),
        );
        let mismatch = RowMismatch {
            class: DifferenceKind::Different,
            key: 7,
            copies: 1,
            state: 0,
        };
        let difference = describe_mismatch(mismatch, &hasher, &rows, Some(&source), Some(&target));
        assert_eq!(difference.key, [("k".to_owned(), Some("7".to_owned()))]);
        assert_eq!(difference.columns.len(), 1);
        assert_eq!(difference.columns[0].source.as_deref(), Some("old"));
        assert_eq!(difference.columns[0].target.as_deref(), Some("0x0001"));
    }

    proptest! {
        /// Compares the result with a reference model that treats each side as a multiset of rows.
        #[test]
        fn without_a_key_rows_are_compared_as_multisets(
            one in prop::collection::vec((0u8..6, 0u8..3), 0..40),
            two in prop::collection::vec((0u8..6, 0u8..3), 0..40),
        ) {
            let text = |rows: &[(u8, u8)]| -> Vec<[String; 2]> {
                rows.iter().map(|(k, v)| [k.to_string(), v.to_string()]).collect()
            };
            let (left, right) = (text(&one), text(&two));
            let cells = |rows: &'_ [[String; 2]]| -> Vec<RowHashes> {
                let rows: Vec<_> = rows.iter().map(|r| [Some(&*r[0]), Some(&*r[1])]).collect();
                hashes(false, &rows)
            };
            let (left, right) = (cells(&left), cells(&right));
            let found = count_mismatches(&pair_rows(&left, &right));
            let mut model: BTreeMap<(u8, u8), i64> = BTreeMap::new();
            one.iter().for_each(|row| *model.entry(*row).or_default() += 1);
            two.iter().for_each(|row| *model.entry(*row).or_default() -= 1);
            let missing: i64 = model.values().filter(|n| **n > 0).sum();
            let extra: i64 = -model.values().filter(|n| **n < 0).sum::<i64>();
            prop_assert_eq!((found.missing, found.extra), (missing as u64, extra as u64));
            prop_assert_eq!(found.different, 0);
        }
    }
}
