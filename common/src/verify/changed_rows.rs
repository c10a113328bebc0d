//! Limits the comparison after CDC to the rows that either side has changed, according to the row
//! versions of the servers. The change log is not trusted.
//!
//! The source's *horizon* precedes the copy, and the target's precedes a read-back that matched the
//! copy. A row whose version is older than its side's horizon is *unchanged*, and therefore equals
//! the copied row with its key. Rows that are unchanged on both sides are equal.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::limits::SMALL_TABLE_BYTES;
use crate::cdc::FollowMode;
use crate::plan::{Plan, TablePlan};
use crate::row::digest::Digest;
use crate::schema::CellForm;
use crate::spec::job::JobSpec;

/// Maximum number of keys that one scan lists.
pub const LISTED_KEYS_MAX: usize = 50_000;

/// The result of a scan of row versions. Keys have the notation of [`format_key`].
#[derive(Debug, Default)]
pub struct RowVersions {
    /// The digest of the unchanged rows, which covers each row's key and number of NULLs.
    pub unchanged: Digest,
    pub changed_keys: BTreeSet<String>,
    /// The hash of each unchanged row by key, if the scan was limited to some keys.
    pub unchanged_keys: BTreeMap<String, u128>,
}

/// Returns the text of a key's values as a compact JSON array.
pub fn format_key(values: Vec<String>) -> String {
    serde_json::Value::from(values).to_string()
}

/// Returns the keys that the source had deleted when it was scanned, if they account exactly for
/// the `surplus` of the target's unchanged rows. `deleted` is in commit order and may continue
/// beyond the scan; `hashes` has those of its keys that are unchanged on the target.
pub fn explain_surplus(
    surplus: Digest,
    deleted: Vec<String>,
    mut hashes: BTreeMap<String, u128>,
) -> Option<Vec<String>> {
    let found = deleted
        .into_iter()
        .filter_map(|key| hashes.remove_entry(&key));
    let (mut keys, mut digest) = (Vec::new(), Digest::default());
    for (key, hash) in found.take(surplus.rows as usize) {
        keys.push(key);
        digest.add_hash(hash);
    }
    (digest == surplus).then_some(keys)
}

/// Returns whether the job may compare only the changed rows of a table: a large one with a primary
/// key, whose target is an exact copy.
pub fn is_eligible(plan: &Plan, spec: &JobSpec, table: &TablePlan) -> bool {
    let key = &table.source.primary_key;
    !matches!(plan.follow, FollowMode::Off | FollowMode::Live)
        && plan.source.engine.dialect().has_row_versions()
        && plan.source.archive.is_none()
        && plan.target.archive.is_none()
        && spec.makes_tables()
        && !spec.is_reload()
        && !spec.is_sharded()
        && table.source.bytes_estimate >= SMALL_TABLE_BYTES
        && table.form == CellForm::Native
        && table.rule.is_none()
        && table.shaped.is_none()
        && !key.is_empty()
        && *key == table.change_key()
        && *key == table.target.primary_key
        && plan.log_gap(table).is_none()
        && !plan.is_shared(table)
        && table.with_generated_values(spec).is_none()
}

/// Returns whether one task may find all changed rows of a table. A sequential scan is the cheapest
/// and needs no separate count, but throttling cannot interrupt it.
pub fn fits_single_scan(spec: &JobSpec, table: &TablePlan) -> bool {
    const PARTITIONS_MAX: u64 = 8;
    table.source.bytes_estimate / PARTITIONS_MAX <= spec.partition_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_deletes_explain_a_surplus() {
        let explain = |rows, sum| {
            let deleted = ["b", "new", "b", "a", "c"].map(String::from).to_vec();
            let hashes =
                [("a", 1_u128), ("b", 2), ("c", 4)].map(|(key, hash)| (key.to_owned(), hash));
            explain_surplus(Digest { rows, sum }, deleted, hashes.into()).map(|keys| keys.concat())
        };
        assert_eq!(explain(2, 3).as_deref(), Some("ba"));
        assert_eq!(explain(2, 10), None);
        assert_eq!(explain(4, 7), None);
        assert_eq!(explain(0, 1), None);
    }
}
