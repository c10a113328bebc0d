//! Dates the current catalog rows on a server that does not send its WAL. The `xmin` of a row names the
//! transaction that wrote it, and logical decoding gives the position and time of its commit.
//!
//! From PostgreSQL 15 on, `pgoutput` omits transactions without published rows, so a temporary copy of
//! the slot is decoded with `test_decoding`. Where that fails, `pgoutput` is the fallback. Neither
//! reports subtransactions, whose changes stay undated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::base::id::Millis;
use common::base::limits;
use common::cdc::StartPosition;
use connector_base::Result;
use pgwire_replication::client::ReplicationEvent;

use super::catalog_history::{CatalogHistory, RowHistory};
use super::catalog_rows::{CurrentCatalog, RowRole};
use crate::cdc::catalog_lookup::open_catalog_session;
use crate::cdc::position::{self, SlotIdentity, XidSnapshot};
use crate::cdc::slot_receiver::{ReplicationStart, SlotReceiver};
use crate::cdc::unix_time;
use crate::connection::quote::quote_literal;
use crate::connection::session::{PgEndpoint, PgSession};

/// Number of changes after which a decoding call returns. The server buffers the output of each call.
const CHANGES_PER_CALL: u32 = 200_000;
/// Time without a message after which the remaining transactions stay undated.
const SILENCE_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
struct DecodedCommits {
    /// The end LSN and the time of each transaction.
    commits: BTreeMap<u32, (u64, Millis)>,
    truncating: BTreeSet<u32>,
}

/// Returns the last write of each row. A relation with a write of unknown time is omitted.
pub async fn date_rows(
    host: &PgEndpoint,
    from: &StartPosition,
    end: u64,
    catalog: &CurrentCatalog,
) -> Result<CatalogHistory> {
    let mut history = CatalogHistory::default();
    let text = position::parse_catalog_state(&from.position.text).snapshot;
    let Ok(snapshot) = XidSnapshot::parse(&text) else {
        return Ok(history);
    };
    let rows = Vec::from_iter(
        catalog
            .rows
            .iter()
            .filter(|row| !snapshot.is_visible(row.xid)),
    );
    let xids = BTreeSet::from_iter(rows.iter().map(|row| row.xid));
    if xids.is_empty() {
        return Ok(history);
    }
    let (identity, start) = (SlotIdentity::parse(&from.identity)?, from.position.order.1);
    let mut session = open_catalog_session(host).await?;
    let decoded = match decode_copy(&mut session, &identity.slot, end, &xids).await {
        Ok(decoded) => decoded,
        Err(error) => {
            tracing::info!(%error, "cannot date schema changes with test_decoding");
            drop(session);
            Box::pin(decode_slot(host, &identity, (start, end), &xids)).await?
        }
    };
    let date = |xid: u32| decoded.commits.get(&xid).filter(|it| it.0 <= end).copied();
    let undated = rows.iter().filter(|row| date(row.xid).is_none());
    let undated = BTreeSet::from_iter(undated.map(|row| row.relation));
    for row in rows.iter().filter(|row| !undated.contains(&row.relation)) {
        if let Some((lsn, at)) = date(row.xid).filter(|it| it.0 > start) {
            let commit = history.commits.entry(lsn).or_default();
            (commit.at, commit.drops_files) = (at, decoded.truncating.contains(&row.xid));
            commit.catalogs.insert(row.catalog);
            let written = RowHistory {
                commits: vec![lsn],
                is_new: row.role == RowRole::Creation,
                relation: None,
            };
            history.current.insert(row.version(), written);
        }
    }
    Ok(history)
}

/// Finds `xids` in a temporary copy of `slot`, which the server drops after an error or with the
/// session. No row leaves the server.
async fn decode_copy(
    session: &mut PgSession,
    slot: &str,
    end: u64,
    xids: &BTreeSet<u32>,
) -> Result<DecodedCommits> {
    let copy = format!("'ddl_times_sterna_{}'", session.server.pid);
    let create = format!(
        "SELECT pg_copy_logical_replication_slot({}, {copy}, true, 'test_decoding')::text",
        quote_literal(slot)
    );
    session.scalar(&create).await?;
    // All other changes collapse into one row, so the result is empty only at the end.
    let sql = format!(
        "SELECT CASE WHEN xid::text::int8 IN ({}) THEN xid::text END, max(lsn - '0/0')::text, \
         floor(1000 * extract(epoch FROM max(CASE WHEN data LIKE 'COMMIT %' THEN \
         rtrim(split_part(data, '(at ', 2), ')') END)::timestamptz))::int8::text, bool_or(data LIKE \
         'table %: TRUNCATE: %')::text FROM pg_logical_slot_get_changes({copy}, '{}', \
         {CHANGES_PER_CALL}, 'include-timestamp', 'on') GROUP BY 1",
        Vec::from_iter(xids.iter().map(u32::to_string)).join(", "),
        position::format_lsn(end)
    );
    let mut decoded = DecodedCommits::default();
    while decoded.commits.len() < xids.len() {
        let rows = session
            .rows_within(&sql, limits::CATALOG_DEADLINE_MS)
            .await?;
        if rows.is_empty() {
            break;
        }
        for row in rows {
            if let [Some(xid), Some(lsn), Some(at), Some(truncates)] = &row[..]
                && let (Ok(xid), Ok(lsn), Ok(at)) = (xid.parse::<u32>(), lsn.parse(), at.parse())
            {
                decoded.commits.insert(xid, (lsn, Millis(at)));
                decoded
                    .truncating
                    .extend((truncates == "true").then_some(xid));
            }
        }
    }
    session
        .scalar(&format!("SELECT pg_drop_replication_slot({copy})::text"))
        .await?;
    Ok(decoded)
}

/// Finds `xids` in the job's own slot, without advancing it past `from`.
async fn decode_slot(
    host: &PgEndpoint,
    identity: &SlotIdentity,
    (from, end): (u64, u64),
    xids: &BTreeSet<u32>,
) -> Result<DecodedCommits> {
    let mut session = open_catalog_session(host).await?;
    let start = ReplicationStart {
        host,
        identity,
        publication: identity.publication_name(),
        from,
        retain_from: Some(from),
    };
    let mut receiver = SlotReceiver::open(start, &mut session).await?;
    let (mut decoded, mut open, mut reached) = (DecodedCommits::default(), None, from);
    while reached < end && decoded.commits.len() < xids.len() {
        match receiver.next(SILENCE_MAX).await? {
            Some(ReplicationEvent::Begin { xid, .. }) => open = xids.get(&xid).copied(),
            Some(ReplicationEvent::XLogData { data, .. }) if data.first() == Some(&b'T') => {
                decoded.truncating.extend(open);
            }
            Some(ReplicationEvent::Commit {
                end_lsn,
                commit_time_micros,
                ..
            }) => {
                reached = end_lsn.as_u64();
                let commit = (reached, unix_time(commit_time_micros));
                decoded.commits.extend(open.take().map(|xid| (xid, commit)));
            }
            Some(ReplicationEvent::KeepAlive { wal_end, .. }) if open.is_none() => {
                reached = wal_end.as_u64()
            }
            Some(_) => {}
            None => break,
        }
    }
    Ok(decoded)
}
