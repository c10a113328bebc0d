//! Dates schema changes for incremental backups. The `xmin` of a catalog row names the transaction that
//! wrote it, and logical decoding gives the position and time of its commit.
//!
//! From PostgreSQL 15 on, `pgoutput` omits transactions without published rows, so a temporary copy of
//! the slot is decoded with `test_decoding`. Where that fails, `pgoutput` is the fallback. Neither
//! reports subtransactions, whose changes stay undated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::base::id::Millis;
use common::base::limits;
use common::cdc::StartPosition;
use common::schema::history::DdlCommits;
use connector_base::Result;
use pgwire_replication::client::ReplicationEvent;
use serde::Deserialize;

use super::catalog_lookup::open_catalog_session;
use super::position::{self, SlotIdentity, XidSnapshot};
use super::slot_receiver::{ReplicationStart, SlotReceiver};
use crate::catalog::table_queries::{USER_SCHEMAS, query_as};
use crate::connection::quote::quote_literal;
use crate::connection::session::{PgEndpoint, PgSession};

/// Number of changes after which a decoding call returns. The server buffers the output of each call.
const CHANGES_PER_CALL: u32 = 200_000;
/// Time without a message after which the remaining transactions stay undated.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The relation, `xmin` and [`EntryKind`] of the catalog rows that define a relation.
const RELATION_ENTRIES: &str = "SELECT attrelid, xmin, 'column' FROM pg_attribute \
    UNION ALL SELECT typrelid, xmin, 'column' FROM pg_type \
    UNION ALL SELECT i.inhrelid, t.xmin, 'column' FROM pg_inherits i JOIN pg_type t ON t.typrelid = i.inhparent \
    UNION ALL SELECT a.attrelid, u.x, 'column' FROM used u JOIN pg_type t ON u.type IN (t.oid, t.typelem, \
    t.typbasetype) JOIN pg_attribute a ON a.atttypid = t.oid \
    UNION ALL SELECT adrelid, xmin, 'other' FROM pg_attrdef \
    UNION ALL SELECT conrelid, xmin, 'other' FROM pg_constraint \
    UNION ALL SELECT indrelid, xmin, 'other' FROM pg_index \
    UNION ALL SELECT seqrelid, xmin, 'other' FROM pg_sequence \
    UNION ALL SELECT ev_class, xmin, 'other' FROM pg_rewrite \
    UNION ALL SELECT objoid, xmin, 'other' FROM pg_description WHERE classoid = 'pg_class'::regclass \
    UNION ALL SELECT d.refobjid, s.xmin, 'storage' FROM pg_class s JOIN pg_depend d ON d.classid = \
    'pg_class'::regclass AND d.objid = s.oid AND d.refobjsubid > 0 WHERE s.relkind = 'S' \
    UNION ALL SELECT i.indrelid, x.xmin, 'storage' FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid \
    UNION ALL SELECT oid, xmin, 'storage' FROM pg_class";

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum EntryKind {
    Column,
    /// A `pg_class` row, which TRUNCATE also writes.
    Storage,
    Other,
}

#[derive(Deserialize)]
struct CatalogEntry {
    name: String,
    xid: u32,
    kind: EntryKind,
    /// See [`DdlCommits::logged_table_id`].
    logged: Option<u64>,
}

#[derive(Default)]
struct DecodedCommits {
    /// The end LSN and the time of each transaction.
    commits: BTreeMap<u32, (u64, Millis)>,
    truncating: BTreeSet<u32>,
}

/// Implements `CdcSource::date_schema_changes`.
pub async fn date_schema_changes(
    host: &PgEndpoint,
    from: &StartPosition,
    end: u64,
    names: &BTreeSet<String>,
) -> Result<BTreeMap<String, DdlCommits>> {
    let text = position::parse_catalog_state(&from.position.text).snapshot;
    let Ok(snapshot) = XidSnapshot::parse(&text) else {
        return Ok(BTreeMap::new());
    };
    let oldest = text
        .split(':')
        .next()
        .and_then(|xid| xid.parse::<u64>().ok())
        .unwrap_or_default();
    let (identity, start) = (SlotIdentity::parse(&from.identity)?, from.position.order.1);
    let mut session = open_catalog_session(host).await?;
    let mut entries: Vec<CatalogEntry> =
        query_as(&mut session, &entries_query(host, &identity, oldest as u32)).await?;
    entries.retain(|entry| names.contains(&entry.name) && !snapshot.is_visible(entry.xid));
    let xids = BTreeSet::from_iter(entries.iter().map(|entry| entry.xid));
    if xids.is_empty() {
        return Ok(BTreeMap::new());
    }
    let decoded = match decode_copy(&mut session, &identity.slot, end, &xids).await {
        Ok(decoded) => decoded,
        Err(error) => {
            tracing::info!(%error, "cannot date schema changes with test_decoding");
            drop(session);
            Box::pin(decode_slot(host, &identity, (start, end), &xids)).await?
        }
    };
    let (mut dated, mut undated) = (BTreeMap::<String, DdlCommits>::new(), BTreeSet::new());
    entries.sort_by_key(|entry| decoded.commits.get(&entry.xid).map(|(lsn, _)| *lsn));
    for entry in entries {
        let Some(&(lsn, at)) = decoded
            .commits
            .get(&entry.xid)
            .filter(|(lsn, _)| *lsn <= end)
        else {
            undated.insert(entry.name);
            continue;
        };
        if lsn > start
            && !(entry.kind == EntryKind::Storage && decoded.truncating.contains(&entry.xid))
        {
            let table = dated.entry(entry.name).or_default();
            table.commits.push((position::lsn_position(lsn), at));
            table.commits.dedup();
            table.alters_columns |= entry.kind == EntryKind::Column;
            table.logged_table_id = table.logged_table_id.or(entry.logged);
        }
    }
    dated.retain(|name, _| !undated.contains(name));
    Ok(dated)
}

/// Returns the query for the catalog rows that transaction `oldest` or a later one wrote.
fn entries_query(host: &PgEndpoint, identity: &SlotIdentity, oldest: u32) -> String {
    let recent = format!("BETWEEN 0 AND age('{oldest}'::xid)");
    let (schema, publication) = (
        quote_literal(&host.schema),
        quote_literal(identity.publication_name()),
    );
    // Unlike PARTITION OF, ATTACH PARTITION writes every column in a later command than the system
    // columns. Command IDs are not replicated to a standby.
    let is_logged = format!(
        "c.relispartition AND c.relpersistence = 'p' AND c.relfilenode = c.oid AND NOT \
         pg_is_in_recovery() AND (SELECT bool_and(a.xmin = e.x) AND bool_or(a.attnum > 0 AND a.cmin = \
         s.cmin) FROM pg_attribute a JOIN pg_attribute s ON s.attrelid = a.attrelid AND s.attnum = -1 \
         WHERE a.attrelid = c.oid) AND EXISTS (SELECT FROM pg_inherits i JOIN pg_publication_rel r ON \
         r.prrelid = i.inhparent JOIN pg_publication p ON p.oid = r.prpubid WHERE i.inhrelid = c.oid \
         AND p.pubname = {publication} AND age(r.xmin) NOT {recent})"
    );
    format!(
        "WITH used(type, x) AS (SELECT oid, xmin FROM pg_type WHERE typtype IN ('e', 'd', 'r') AND \
         age(xmin) {recent} UNION ALL SELECT enumtypid, xmin FROM pg_enum WHERE age(xmin) {recent}) \
         SELECT DISTINCT name, x::text::int8 AS xid, kind, logged FROM (SELECT CASE c.relkind WHEN 'S' \
         THEN 'sequence ' || c.oid::regclass WHEN 'v' THEN 'view ' || c.oid::regclass WHEN 'm' THEN \
         'materialized view ' || c.oid::regclass WHEN 'c' THEN 'type ' || c.oid::regclass ELSE \
         concat(nullif(n.nspname::text, {schema}) || '.', c.relname) END, e.x, e.kind, CASE WHEN \
         {is_logged} THEN c.oid::int8 END FROM ({RELATION_ENTRIES}) e(relation, x, kind) JOIN pg_class c \
         ON c.oid = e.relation JOIN pg_namespace n ON n.oid = c.relnamespace WHERE {USER_SCHEMAS} \
         UNION ALL SELECT CASE t.typtype WHEN 'd' THEN 'domain ' ELSE 'type ' END || format_type(t.oid, \
         NULL), u.x, 'other', NULL FROM used u JOIN pg_type t ON t.oid = u.type \
         UNION ALL SELECT 'function ' || oid::regprocedure, xmin, 'other', NULL FROM pg_proc \
         UNION ALL SELECT 'schema ' || quote_ident(nspname), xmin, 'other', NULL FROM pg_namespace \
         UNION ALL SELECT 'extension ' || extname, xmin, 'other', NULL FROM pg_extension \
         UNION ALL SELECT format('trigger %I on %s', tgname, tgrelid::regclass), xmin, 'other', NULL \
         FROM pg_trigger) entries(name, x, kind, logged) WHERE age(x) {recent}"
    )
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
                let commit = (reached, super::unix_time(commit_time_micros));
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
