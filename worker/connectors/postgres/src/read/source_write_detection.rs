//! Detects whether the source was written to. Two equal markers prove that no row or catalog change
//! became visible between them. Sequences are not covered. There is no marker if a table hierarchy
//! includes foreign tables, whose servers are not queried.
//!
//! The marker is the transaction snapshot, which advances with every writing transaction. After a
//! crash with `synchronous_commit = off`, the snapshot can repeat although changes were lost. The
//! marker therefore includes the server start time and the statistics reset time, which a backend
//! crash also changes.
//!
//! Rolled-back transactions and writes to other databases also change the marker, which only costs
//! a second read. Transactions in which this process emitted a WAL message change no rows and are
//! excluded.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use common::schema::WriteCounters;
use connector_base::shared::read::row_count::deadline_ms;
use connector_base::{ReadRequest, Role};

use super::table_identity::qualified_name;
use crate::connection::quote::quote_literal;
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::error::PgError;

/// A transaction of this process: the server run identifier and the transaction ID.
type OwnTransaction = (String, u64);

static OWN_TRANSACTIONS: Mutex<BTreeSet<OwnTransaction>> = Mutex::new(BTreeSet::new());

/// SQL expression that identifies the current run of the server, because transaction IDs can be
/// reused after a restart.
pub(super) const SERVER_RUN: &str = "extract(epoch FROM pg_catalog.pg_postmaster_start_time())::text || ' ' || \
                   coalesce((SELECT extract(epoch FROM stats_reset)::text FROM \
                   pg_catalog.pg_stat_bgwriter), '')";

/// SQL expression for the name of a foreign table that is a table partition or child table, or NULL
/// if there is none.
const FOREIGN_CHILD: &str = "(SELECT c.relname::text FROM pg_catalog.pg_inherits i JOIN pg_catalog.pg_class \
                         c ON c.oid = i.inhrelid WHERE c.relkind = 'f' LIMIT 1)";

/// SQL expression for a standby's replay LSN, or NULL if unknown. A standby's snapshot lists no
/// open transactions, so their commits are visible only in that LSN.
const REPLAY_LSN: &str = "CASE WHEN pg_catalog.pg_is_in_recovery() THEN ' ' || \
                        pg_catalog.pg_last_wal_replay_lsn()::text ELSE '' END";

pub(crate) async fn read_write_marker(
    session: &mut PgSession,
) -> Result<Option<WriteCounters>, PgError> {
    let sql = format!(
        "SELECT pg_catalog.pg_current_snapshot()::text, {SERVER_RUN}, {FOREIGN_CHILD}, {REPLAY_LSN}"
    );
    let row = match session.row(&sql).await {
        Ok(row) => row.unwrap_or_default(),
        // A broken connection is an error; a denied function only means that there is no marker.
        Err(failed) if failed.is_fatal() => return Err(failed),
        Err(_) => return Ok(None),
    };
    let [Some(snapshot), Some(run), None, Some(replayed)] = row.as_slice() else {
        return Ok(None);
    };
    let own = OWN_TRANSACTIONS
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    let seen = strip_own_transactions(snapshot, |number| own.contains(&(run.clone(), number)));
    Ok(Some(WriteCounters(format!("{seen} {run}{replayed}"))))
}

/// Writes a logical decoding message to the WAL in its own transaction, and returns its LSN.
pub(crate) async fn emit_wal_message(session: &mut PgSession) -> Result<Option<String>, PgError> {
    let sql = format!(
        "SELECT pg_catalog.pg_logical_emit_message(true, 'sterna', 'end')::text, \
         pg_catalog.txid_current()::text, {SERVER_RUN}"
    );
    let mut row = session.row(&sql).await?.unwrap_or_default().into_iter();
    let (lsn, xid, run) = (row.next(), row.next(), row.next());
    let xid = xid.flatten().and_then(|xid| xid.parse().ok());
    if let (Some(xid), Some(run)) = (xid, run.flatten()) {
        let mut own = OWN_TRANSACTIONS
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        own.insert((run, xid));
    }
    Ok(lsn.flatten())
}

/// Normalizes a snapshot (`xmin:xmax:xip,…`) by removing this process's own transactions from its
/// end. The visibility of all other transactions is unchanged.
fn strip_own_transactions(snapshot: &str, is_own: impl Fn(u64) -> bool) -> String {
    let mut parts = snapshot.splitn(3, ':');
    let (_, end, open) = (parts.next(), parts.next(), parts.next().unwrap_or_default());
    let Some(mut end) = end.and_then(|end| end.parse::<u64>().ok()) else {
        return snapshot.to_owned();
    };
    let is_open = |number: u64| open.split(',').any(|open| open.parse() == Ok(number));
    while end > 0 && is_own(end - 1) && !is_open(end - 1) {
        end -= 1;
    }
    format!("{end}:{open}")
}

/// Returns a checksum of the rows in a table's foreign table partitions, if the request reads any.
pub(crate) async fn checksum_foreign_rows(
    host: &PgEndpoint,
    request: &ReadRequest,
) -> connector_base::Result<Option<String>> {
    if !request.includes_partitions() {
        return Ok(None);
    }
    let name = qualified_name(host, &request.table);
    let foreign = format!(
        "WITH RECURSIVE tree(oid) AS (SELECT pg_catalog.to_regclass({})::oid UNION SELECT i.inhrelid FROM \
         pg_catalog.pg_inherits i JOIN tree ON i.inhparent = tree.oid) SELECT oid FROM tree JOIN \
         pg_catalog.pg_class c USING (oid) WHERE c.relkind = 'f'",
        quote_literal(&name)
    );
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let found = session
        .run_statements(std::slice::from_ref(&foreign), deadline_ms(request))
        .await?;
    if found[0].rows.is_empty() {
        return Ok(None);
    }
    // The account may have privileges only on the partitioned table.
    let sql = format!(
        "SELECT coalesce(sum(pg_catalog.hashtext(ROW(t.*)::text)), 0)::text FROM {name} t WHERE t.tableoid IN ({foreign})"
    );
    let outputs = session.run_statements(&[sql], deadline_ms(request)).await?;
    Ok(outputs[0].rows.concat().pop().flatten())
}

#[cfg(test)]
mod tests {
    use super::strip_own_transactions;

    #[test]
    fn strips_only_own_transactions() {
        let own = |number: u64| [750, 751, 753].contains(&number);
        assert_eq!(
            strip_own_transactions("750:750:", own),
            strip_own_transactions("752:752:", own)
        );
        assert_ne!(
            strip_own_transactions("752:752:", own),
            strip_own_transactions("753:753:", own)
        );
        // Transaction 752 belongs to another session and changes the marker; the own transaction
        // 753 does not.
        assert_eq!(
            strip_own_transactions("753:753:", own),
            strip_own_transactions("754:754:", own)
        );
        // Transaction 749 is open in the first snapshot and finished in the second.
        assert_ne!(
            strip_own_transactions("749:752:749", own),
            strip_own_transactions("752:752:", own)
        );
    }
}
