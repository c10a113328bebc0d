//! Summarizes the rows of a view, in any order and in bounded memory, for a comparison between
//! engines.
//!
//! Numbers that an engine computes in floating point are equal if ten significant digits agree.
//! Rounding them for a digest cannot decide that alone, because two close numbers may round apart.
//! They are therefore also kept, up to a limit.

use crate::row::batch::{DigestColumn, RowBatch};
use crate::row::canonical_text::is_zero_date;
use crate::row::digest::{Digest, RowHasher};
use crate::schema::{CellForm, Column};
use crate::sql::translate::ColumnComparison;

const RELATIVE_TOLERANCE: f64 = 1e-10;
/// The largest rounding residue that equals an exact zero, which has no significant digits.
const ZERO_TOLERANCE: f64 = 1e-9;
/// Number of low mantissa bits that the digest ignores. The other 34 hold ten decimal digits.
const IGNORED_BITS: u32 = 18;
/// Maximum number of approximate values that are kept: at most 24 MiB with their row hashes.
const KEPT_VALUES_MAX: usize = 1 << 20;

/// The result of comparing two digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowMatch {
    Equal,
    Different,
    /// Only approximate values differ after rounding, and there are too many to compare one by one.
    Undecided,
}

struct DigestedColumn {
    comparison: ColumnComparison,
    normalization: DigestColumn,
    is_dated: bool,
}

/// The digest of the rows that one side has returned.
pub struct ViewDigest {
    columns: Vec<DigestedColumn>,
    /// The digest without the approximate values.
    exact: Digest,
    /// The digest with the approximate values rounded.
    rounded: Digest,
    /// Each row's exact hash, and its approximate values. `None` once there are too many.
    kept: Option<(Vec<u128>, Vec<f64>)>,
}

impl ViewDigest {
    /// Creates an empty digest for rows in the canonical form of `columns`.
    pub fn new<'a>(
        columns: impl IntoIterator<Item = &'a Column>,
        comparisons: &[ColumnComparison],
    ) -> ViewDigest {
        let columns = columns
            .into_iter()
            .zip(comparisons)
            .map(|(column, comparison)| DigestedColumn {
                comparison: *comparison,
                normalization: DigestColumn::new(&column.canonical, CellForm::Canonical),
                is_dated: column.canonical.is_dated(),
            });
        ViewDigest {
            columns: columns.collect(),
            exact: Digest::default(),
            rounded: Digest::default(),
            kept: comparisons
                .contains(&ColumnComparison::Approximate)
                .then(Default::default),
        }
    }

    pub fn rows(&self) -> u64 {
        self.exact.rows
    }

    pub fn add(&mut self, batch: &RowBatch) {
        let (mut hasher, mut cells, mut numbers) =
            (RowHasher::default(), batch.cells(), Vec::new());
        for _ in 0..batch.rows() {
            numbers.clear();
            for (column, cell) in self.columns.iter().zip(&mut cells) {
                let number = column.hash(cell, &mut hasher);
                numbers
                    .extend((column.comparison == ColumnComparison::Approximate).then_some(number));
            }
            let hash = hasher.finish();
            self.exact.add_hash(hash);
            hasher.cell(1, &hash.to_le_bytes());
            numbers
                .iter()
                .for_each(|number| hasher.cell(1, &rounded(*number).to_le_bytes()));
            self.rounded.add_hash(hasher.finish());
            self.kept
                .take_if(|(_, values)| values.len() + numbers.len() > KEPT_VALUES_MAX);
            if let Some((hashes, values)) = &mut self.kept {
                hashes.push(hash);
                values.extend(&numbers);
            }
        }
    }

    pub fn compare(&self, other: &ViewDigest) -> RowMatch {
        if self.exact != other.exact {
            return RowMatch::Different;
        }
        if self.rounded == other.rounded {
            return RowMatch::Equal;
        }
        match self.sorted_values().zip(other.sorted_values()) {
            None => RowMatch::Undecided,
            Some((left, right)) => match left.zip(right).all(|(left, right)| is_close(left, right))
            {
                true => RowMatch::Equal,
                false => RowMatch::Different,
            },
        }
    }

    /// Returns the approximate values, with the rows in an order that both sides share.
    fn sorted_values(&self) -> Option<impl Iterator<Item = f64>> {
        let (hashes, values) = self.kept.as_ref()?;
        let mut rows = Vec::from_iter(
            hashes
                .iter()
                .zip(values.chunks(values.len().checked_div(hashes.len())?)),
        );
        // Order by coarse values first, so that noise in one column does not outrank the next.
        let coarse = |value: &f64| {
            if value.abs() <= ZERO_TOLERANCE {
                0.0
            } else {
                *value as f32
            }
        };
        rows.sort_unstable_by(|(left_hash, left), (right_hash, right)| {
            let pairs = left.iter().zip(*right);
            let by_coarse = pairs
                .clone()
                .map(|(left, right)| coarse(left).total_cmp(&coarse(right)));
            let by_value = by_coarse.chain(pairs.map(|(left, right)| left.total_cmp(right)));
            by_value.fold(left_hash.cmp(right_hash), std::cmp::Ordering::then)
        });
        Some(rows.into_iter().flat_map(|(_, values)| values).copied())
    }
}

impl DigestedColumn {
    /// Hashes the part of a cell that must be identical. Returns its approximate value, or else 0.
    fn hash(&self, cell: Option<&[u8]>, hasher: &mut RowHasher) -> f64 {
        // A zero date reaches another engine only as NULL, and only if the user accepted that.
        let Some(cell) = cell.filter(|cell| !(self.is_dated && is_zero_date(cell))) else {
            hasher.null();
            return 0.0;
        };
        match self.comparison {
            ColumnComparison::Approximate => {
                let number = std::str::from_utf8(cell)
                    .ok()
                    .and_then(|text| text.parse::<f64>().ok());
                let number = number.filter(|number| number.is_finite());
                hasher.cell(1, if number.is_some() { b"" } else { cell });
                return number.unwrap_or_default();
            }
            ColumnComparison::UnorderedList => {
                let mut bytes = cell.to_vec();
                bytes.sort_unstable();
                hasher.cell(1, &bytes);
            }
            ColumnComparison::Exact => hasher.cell(1, &self.normalization.canonical(cell)),
        }
        0.0
    }
}

fn rounded(number: f64) -> u64 {
    // Adding zero turns -0 into 0.
    ((number + 0.0).to_bits() + (1 << (IGNORED_BITS - 1))) >> IGNORED_BITS
}

fn is_close(left: f64, right: f64) -> bool {
    let tolerance = match left == 0.0 || right == 0.0 {
        true => ZERO_TOLERANCE,
        false => RELATIVE_TOLERANCE * left.abs().max(right.abs()),
    };
    (left - right).abs() <= tolerance
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::CanonicalType;

    /// Digests rows that are written as `key=number`.
    fn digest<'a>(rows: impl IntoIterator<Item = &'a str>) -> ViewDigest {
        let column = Column::new("c", "", CanonicalType::Numeric);
        let mut digest = ViewDigest::new(
            [&column; 2],
            &[ColumnComparison::Exact, ColumnComparison::Approximate],
        );
        let mut batch = RowBatch::new(2);
        for cell in rows.into_iter().flat_map(|row| row.split('=')) {
            match cell {
                "NULL" => batch.push_null(),
                cell => batch.push(cell.as_bytes()),
            }
        }
        digest.add(&batch);
        digest
    }

    #[test]
    fn approximate_values_agree_to_ten_digits() {
        for (left, right, expected) in [
            ("1=0.3 2=5", "2.0=5 1=0.30000000000000004", RowMatch::Equal),
            (
                "1=1.00000000002 1=7",
                "1=7 1=1.00000000004",
                RowMatch::Equal,
            ),
            ("1=0", "1=-5e-17", RowMatch::Equal),
            ("1=1.000000001", "1=1.000000002", RowMatch::Different),
            ("1=1e-20", "1=2e-20", RowMatch::Different),
            ("1=1 2=2", "1=2 2=1", RowMatch::Different),
            ("1=0", "1=NULL", RowMatch::Different),
            ("1=1 1=1", "1=1", RowMatch::Different),
            ("1.00000000000001=1", "1=1", RowMatch::Different),
        ] {
            let found = digest(left.split(' ')).compare(&digest(right.split(' ')));
            assert_eq!(found, expected, "{left} and {right}");
        }
    }

    #[test]
    fn values_beyond_the_memory_limit_are_never_assumed_equal() {
        let large = digest(std::iter::repeat_n("1=1", KEPT_VALUES_MAX + 1));
        assert!(large.kept.is_none());
        let [one, same, other] = ["1=1", "1=1.0", "1=2"].map(|row| ViewDigest {
            kept: None,
            ..digest([row])
        });
        assert_eq!(one.compare(&same), RowMatch::Equal);
        assert_eq!(one.compare(&other), RowMatch::Undecided);
    }
}
