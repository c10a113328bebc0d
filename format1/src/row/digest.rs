//! An order-independent checksum of a set of rows.
//!
//! `Digest = (count, sum over rows of xxh3_128(row) mod 2^128)`. A row is encoded as its cells in
//! column order: `0x00` for NULL, otherwise `tag, length (u64, little-endian), bytes`. Hashes are
//! added because equal rows would cancel out under XOR, and lengths are included because plain
//! concatenation makes different rows equal; both occur in real data. Digests of disjoint sets add
//! up, so a table's digest is the sum of its partitions' digests.

use std::fmt;
use std::ops::{Add, AddAssign, Sub};

use serde::{Deserialize, Serialize};

/// Count and sum of 128-bit row hashes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    pub rows: u64,
    #[serde(with = "hex128")]
    pub sum: u128,
}

impl Digest {
    /// Adds one row, given its hash from [`RowHasher`].
    pub fn add_hash(&mut self, hash: u128) {
        self.rows += 1;
        self.sum = self.sum.wrapping_add(hash);
    }
}

impl Add for Digest {
    type Output = Digest;
    fn add(self, other: Digest) -> Digest {
        Digest {
            rows: self.rows + other.rows,
            sum: self.sum.wrapping_add(other.sum),
        }
    }
}

impl AddAssign for Digest {
    fn add_assign(&mut self, other: Digest) {
        *self = *self + other;
    }
}

impl Sub for Digest {
    type Output = Digest;
    fn sub(self, other: Digest) -> Digest {
        Digest {
            rows: self.rows.wrapping_sub(other.rows),
            sum: self.sum.wrapping_sub(other.sum),
        }
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{:032x}", self.rows, self.sum)
    }
}

/// 128-bit sums as 32 hex digits in text formats (JSON has no such number), 16 bytes in binary ones.
mod hex128 {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(sum: &u128, s: S) -> Result<S::Ok, S::Error> {
        if s.is_human_readable() {
            s.serialize_str(&format!("{sum:032x}"))
        } else {
            s.serialize_bytes(&sum.to_be_bytes())
        }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<u128, D::Error> {
        if d.is_human_readable() {
            let text = String::deserialize(d)?;
            u128::from_str_radix(&text, 16).map_err(D::Error::custom)
        } else {
            d.deserialize_bytes(U128Visitor)
        }
    }

    struct U128Visitor;
    impl serde::de::Visitor<'_> for U128Visitor {
        type Value = u128;
        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("16 bytes")
        }
        fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<u128, E> {
            let bytes = bytes
                .try_into()
                .map_err(|_| E::invalid_length(bytes.len(), &self))?;
            Ok(u128::from_be_bytes(bytes))
        }
    }
}
