//! Invariants `keyless_rows_match` and `unique_values`, for runs with source incidents: CDC commits
//! no change that a real target would reject or would apply twice.
//!
//! A change to the table without a key must find exactly the row that preceded it on the source. A
//! change to the other table must not duplicate a value of its unique index.

use crate::databases::source_rows::{KEYLESS_TABLE, table_of, unique_conflicts};
use crate::databases::source_servers::{Rows, SourceTxn, key_of};
use crate::databases::target_model::ModelTarget;

/// Checks a change against the `rows` before it.
pub fn check_change(rows: &Rows, (position, _): SourceTxn, tables: &[u32]) -> Option<String> {
    let key = key_of(position);
    let expected = Some(position - 1).filter(|before| *before > 0 && key_of(*before) == key);
    let found = rows.get(&key).map(|txn| txn.0);
    (table_of(key, tables) == KEYLESS_TABLE && found != expected).then(|| {
        format!("keyless_rows_match: change {position} found row {found:?} instead of {expected:?}")
    })
}

/// Checks the target after a commit of the `written` rows.
pub fn check_commit(target: &ModelTarget, written: &Rows, tables: &[u32]) -> Option<String> {
    let holders = unique_conflicts(&target.rows, written, tables);
    (target.has_unique_index && !holders.is_empty())
        .then(|| format!("unique_values: {written:?} has the unique value of keys {holders:?}"))
}
