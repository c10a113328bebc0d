//! Lets a comparison read a few differing rows of a large range again by key. The first read spools
//! the keys, which must consist of up to four integers.

use std::collections::{BTreeMap, BTreeSet};

use common::schema::{CanonicalType, Column};
use common::throttle::MonitoredSide;
use common::verify::checksum::CellEncoding;
use connector_base::Result;

use crate::task::verify::hash_spool::HashSpool;
use crate::task::verify::mismatch_list::{MismatchList, keys_of};
use crate::task::verify::range_hashing::RangeReader;

const KEY_COLUMNS_MAX: usize = 4;
/// Each key is one level of an expression, of which SQLite allows 1,000.
const KEYS_MAX: usize = 500;
/// A smaller range is read again as a whole.
const RANGE_ROWS_MIN: usize = 10_000;

/// The key values of one side's rows, by key hash.
pub(crate) struct KeySpool {
    /// The positions of the key columns. Empty if the rows cannot be read by key.
    columns: Vec<usize>,
    /// The tag that precedes the digits of an integer.
    prefix: &'static [u8],
    spool: HashSpool,
}

impl KeySpool {
    pub(crate) fn new(range: &RangeReader<'_>) -> KeySpool {
        let (spec, table, hasher) = (&range.ctx.job.spec, &range.table, range.hasher());
        let is_integer = |column: Option<&Column>| {
            column.is_some_and(|column| matches!(column.canonical, CanonicalType::Int { .. }))
        };
        let mut columns = hasher.key_places().to_vec();
        let is_usable = columns.len() <= KEY_COLUMNS_MAX
            && table.rule.is_none()
            && table.shaped.is_none()
            && !spec.source.is_archive()
            && !spec.target.is_archive()
            && range.snapshot_parts.is_empty()
            && range.source_digests.is_none()
            && columns.iter().all(|at| {
                is_integer(table.source.copied_columns().nth(*at))
                    && is_integer(table.written().nth(*at))
            });
        if !is_usable {
            columns.clear();
        }
        KeySpool {
            columns,
            prefix: if hasher.words() == CellEncoding::Classed {
                b"i"
            } else {
                b""
            },
            spool: HashSpool::default(),
        }
    }

    pub(crate) fn add(&mut self, key: u128, cells: &[Option<&[u8]>]) {
        match self.pack(cells) {
            Some([low, high]) => self.spool.push([key, low, high]),
            None => self.columns.clear(),
        }
    }

    fn pack(&self, cells: &[Option<&[u8]>]) -> Option<[u128; 2]> {
        let (mut words, last) = ([0; 2], self.columns.len().checked_sub(1)?);
        for (no, at) in self.columns.iter().enumerate() {
            let digits = cells[*at]?.strip_prefix(self.prefix)?;
            let value: i64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
            words[no / 2] |= u128::from(value as u64) << (no % 2 * 64);
        }
        // The spool does not store a repeated word.
        Some([words[0], words[last / 2]])
    }
}

/// The differing rows of a range. The arrays are indexed by side.
#[derive(Default)]
pub(crate) struct DifferingKeys {
    pub conditions: [String; 2],
    /// The number of rows that the first read found with each key hash.
    pub first_read: [BTreeMap<u128, u64>; 2],
}

impl DifferingKeys {
    /// Returns `None` if the range must be read as a whole.
    pub(crate) async fn new(
        range: &RangeReader<'_>,
        sides: [&KeySpool; 2],
        mismatches: &MismatchList,
    ) -> Result<Option<DifferingKeys>> {
        if sides
            .iter()
            .any(|side| side.columns.is_empty() || side.spool.len() < RANGE_ROWS_MIN)
        {
            return Ok(None);
        }
        let mismatches = mismatches.first(KEYS_MAX + 1).await?;
        if !(1..=KEYS_MAX).contains(&mismatches.len()) {
            return Ok(None);
        }
        let (hashes, mut keys, mut lookup) = (
            keys_of(&mismatches),
            BTreeSet::new(),
            DifferingKeys::default(),
        );
        for side in MonitoredSide::ALL {
            let mut cursor = sides[side as usize].spool.cursor();
            while let Some([hash, low, high]) = cursor.next().await? {
                if hashes.contains(&hash) {
                    *lookup.first_read[side as usize].entry(hash).or_default() += 1;
                    keys.insert([low, low >> 64, high, high >> 64].map(|word| word as i64));
                }
            }
        }
        let (plan, table) = (range.ctx.plan()?, &range.table);
        let layouts = [
            (
                plan.source.engine,
                Vec::from_iter(table.source.copied_columns()),
            ),
            (plan.target.engine, Vec::from_iter(table.written())),
        ];
        lookup.conditions = layouts.map(|(engine, columns)| {
            let quote = |at: &usize| engine.facts().lexis.quoted(&columns[*at].name);
            condition(&Vec::from_iter(sides[0].columns.iter().map(quote)), &keys)
        });
        Ok(Some(lookup))
    }
}

fn condition(columns: &[String], keys: &BTreeSet<[i64; KEY_COLUMNS_MAX]>) -> String {
    if let [column] = columns {
        let values = Vec::from_iter(keys.iter().map(|key| key[0].to_string()));
        return format!("{column} IN ({})", values.join(", "));
    }
    let rows = keys.iter().map(|key| {
        let terms = columns
            .iter()
            .zip(key)
            .map(|(column, value)| format!("{column} = {value}"));
        Vec::from_iter(terms).join(" AND ")
    });
    format!("({})", Vec::from_iter(rows).join(" OR "))
}
