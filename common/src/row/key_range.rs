//! Key bounds that divide a table into buckets, and the key ranges between them. Bounds are stored
//! compactly because every coordinator may hold a million of them.

use std::fmt;

use serde::de::{SeqAccess, Visitor};
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::range_key::RangeKey;

/// A boundary between two key ranges: one literal per column of the key or of a key prefix. The
/// literals are opaque outside the source connector; only the source server compares them, with its
/// own collation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct KeyBound(pub Vec<String>);

/// The half-open range `[from, until)` of a table's key. `None` means unbounded on that side.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    pub from: Option<KeyBound>,
    pub until: Option<KeyBound>,
}

/// Key values sampled during schema inspection, at which a table can be split into buckets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeySample {
    /// The key columns that the bounds refer to; empty if the table cannot be split by key.
    #[serde(rename = "columns")]
    pub key: RangeKey,
    /// The bounds, strictly ascending in the source's sort order. k bounds define k+1 buckets.
    pub bounds: PackedBounds,
    /// Set if the planner may split the table by pages instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heap: Option<HeapLayout>,
}

impl KeySample {
    pub fn columns(&self) -> &[String] {
        &self.key.columns
    }

    /// Returns a sample of the values of `columns`.
    pub fn new(columns: Vec<String>, bounds: PackedBounds) -> KeySample {
        KeySample {
            key: RangeKey::values(columns),
            bounds,
            heap: None,
        }
    }
}

/// The physical layout of a source table that can be read by page ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeapLayout {
    /// The number of pages; for a partitioned table, that of its largest table partition.
    pub pages: u32,
    /// The number of the table's file, which every rewrite changes. `None` for a partitioned table.
    pub file: Option<u32>,
    /// Whether the rows of a page belong to many key ranges, each of which would read the page.
    pub is_scattered: bool,
}

/// A compactly stored ascending sequence of [`KeyBound`]s, serialized as a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PackedBounds {
    /// The values of all bounds, concatenated.
    text: String,
    /// The end offset of each value in the concatenated text.
    value_ends: Vec<u32>,
    /// The number of values up to the end of each bound.
    bound_ends: Vec<u32>,
}

impl PackedBounds {
    pub fn len(&self) -> usize {
        self.bound_ends.len()
    }

    pub fn is_empty(&self) -> bool {
        self.bound_ends.is_empty()
    }

    pub fn push(&mut self, bound: &KeyBound) {
        for value in &bound.0 {
            self.text.push_str(value);
            // The cast is safe: a plan fits in one message, which is far smaller than 4 GiB.
            self.value_ends.push(self.text.len() as u32);
        }
        self.bound_ends.push(self.value_ends.len() as u32);
    }

    pub fn get(&self, at: usize) -> Option<KeyBound> {
        let end = *self.bound_ends.get(at)? as usize;
        let begin = start_offset(&self.bound_ends, at);
        let value = |at: usize| {
            let (begin, end) = (
                start_offset(&self.value_ends, at),
                self.value_ends[at] as usize,
            );
            self.text[begin..end].to_owned()
        };
        Some(KeyBound((begin..end).map(value).collect()))
    }

    /// Returns the half-open range from bound `at - 1` to bound `at`. The first range has no lower
    /// bound and the last has no upper bound.
    pub fn range(&self, at: usize) -> KeyRange {
        KeyRange {
            from: at.checked_sub(1).and_then(|before| self.get(before)),
            until: self.get(at),
        }
    }

    /// Estimates the size of the bounds in a Raft log entry.
    pub fn bytes(&self) -> usize {
        self.text.len() + 8 * self.len()
    }

    /// Removes every second bound, starting with the first.
    pub fn halve(&mut self) {
        let kept = (1..self.len()).step_by(2);
        *self = kept.filter_map(|at| self.get(at)).collect();
    }

    pub fn iter(&self) -> impl Iterator<Item = KeyBound> + '_ {
        (0..self.len()).filter_map(|at| self.get(at))
    }
}

/// Returns the start offset of element `at`, given the end offsets of all elements.
fn start_offset(ends: &[u32], at: usize) -> usize {
    match at.checked_sub(1) {
        Some(before) => ends[before] as usize,
        None => 0,
    }
}

impl FromIterator<KeyBound> for PackedBounds {
    fn from_iter<I: IntoIterator<Item = KeyBound>>(bounds: I) -> PackedBounds {
        let mut packed = PackedBounds::default();
        bounds.into_iter().for_each(|bound| packed.push(&bound));
        packed
    }
}

impl Serialize for PackedBounds {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = serializer.serialize_seq(Some(self.len()))?;
        for bound in self.iter() {
            list.serialize_element(&bound)?;
        }
        list.end()
    }
}

impl<'de> Deserialize<'de> for PackedBounds {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<PackedBounds, D::Error> {
        struct BoundsVisitor;
        impl<'de> Visitor<'de> for BoundsVisitor {
            type Value = PackedBounds;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a list of key bounds")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<PackedBounds, A::Error> {
                let mut bounds = PackedBounds::default();
                while let Some(bound) = list.next_element::<KeyBound>()? {
                    bounds.push(&bound);
                }
                Ok(bounds)
            }
        }
        deserializer.deserialize_seq(BoundsVisitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bound(values: &[&str]) -> KeyBound {
        KeyBound(values.iter().map(|value| (*value).to_owned()).collect())
    }

    #[test]
    fn packed_bounds_round_trip() {
        let all = [
            bound(&["1"]),
            bound(&[]),
            bound(&["", "ä"]),
            bound(&["2", "b"]),
        ];
        let packed: PackedBounds = all.iter().cloned().collect();
        assert_eq!(packed.iter().collect::<Vec<_>>(), all);
        assert_eq!((packed.len(), packed.get(4)), (4, None));
        let text = serde_json::to_string(&packed).expect("a list");
        assert_eq!(text, r#"[["1"],[],["","ä"],["2","b"]]"#);
        let again: PackedBounds = serde_json::from_str(&text).expect("the same list");
        assert_eq!(again, packed);
    }
}
