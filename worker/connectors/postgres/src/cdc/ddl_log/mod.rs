//! Dates schema changes for incremental backups.
//!
//! Logical decoding omits DDL, but the WAL that the slot retains shows every write of a catalog row. If
//! the server does not send that WAL, logical decoding bounds the time of each change, and the result is
//! marked as incomplete.

mod attribution;
mod catalog_history;
mod catalog_rows;
mod decoded_commits;
mod deleted_rows;
mod wal_reader;

use std::collections::{BTreeMap, BTreeSet};

use common::archive::ddl_log::DdlLog;
use common::base::error_code::{Code, ErrorClass};
use common::cdc::StartPosition;
use common::schema::history::TableHistory;
use connector_base::{Error, Result};
use serde::Deserialize;

use self::catalog_history::{CATALOGS, Catalog, CatalogHistory, HistoryBuilder, RowHistory};
use self::catalog_rows::CurrentCatalog;
use self::wal_reader::WalRange;
pub(crate) use self::wal_reader::probe_wal_access;
use super::catalog_lookup::open_catalog_session;
use super::position::{self, SlotIdentity, XidSnapshot};
use super::wal_end::current_wal_end;
use crate::catalog::table_queries::query_as;
use crate::connection::quote::quote_literal;
use crate::connection::session::{PgEndpoint, PgSession};

/// The latest major version whose WAL format is known.
const VERSION_MAX: u32 = 18;

#[derive(Deserialize)]
struct WalSource {
    #[serde(flatten)]
    range: WalRange,
    database: u32,
    version: u32,
    files: Vec<(u32, Catalog)>,
}

/// Implements `SchemaTracing::read_ddl_log`.
pub(crate) async fn read_ddl_log(
    host: &PgEndpoint,
    from: &StartPosition,
    end: u64,
    tables: &BTreeMap<String, TableHistory>,
) -> Result<DdlLog> {
    let slot = quote_literal(&SlotIdentity::parse(&from.identity)?.slot);
    let mut session = open_catalog_session(host).await?;
    session.run("BEGIN ISOLATION LEVEL REPEATABLE READ").await?;
    let catalog = CurrentCatalog::read(&mut session, &host.schema, &slot).await?;
    let (written, mut log) = (catalog.written_since(&from.position), DdlLog::default());
    let may_have_drops = !deleted_rows::has_none(&mut session).await.unwrap_or(false);
    let _ = session.run("ROLLBACK").await;
    drop(session);
    if written.is_empty() && !may_have_drops {
        return Ok(log);
    }
    let start = from.position.order.1;
    let mut history = Box::pin(read_history(host, &slot, start, &catalog)).await;
    if history
        .as_ref()
        .is_err_and(|error| error.class == ErrorClass::Transient)
    {
        history = Box::pin(read_history(host, &slot, start, &catalog)).await;
    }
    match history {
        Ok(history) => log.commits = attribution::attribute(&catalog, &history, tables, end),
        Err(error) => {
            let mut why = format!(
                "cannot read the WAL, which needs the line `host replication USER ADDRESS METHOD` in \
                 pg_hba.conf: {}",
                error.failure.what
            );
            match Box::pin(decoded_commits::decode(host, from, end, &written)).await {
                Ok(mut decoded) => {
                    decoded.may_have_drops = may_have_drops;
                    log.commits = decoded.attribute(&catalog, &written, tables, &host.schema);
                    if log.commits.is_empty() {
                        return Ok(log);
                    }
                }
                Err(error) => {
                    why = format!("{why}; cannot decode it either: {}", error.failure.what)
                }
            }
            log.incomplete = Some(why);
        }
    }
    Ok(log)
}

/// Reads the catalog writes that committed after `start`, including all that `catalog` shows.
async fn read_history(
    host: &PgEndpoint,
    slot: &str,
    start: u64,
    catalog: &CurrentCatalog,
) -> Result<CatalogHistory> {
    // The server sends only flushed WAL, and this flushes asynchronous commits.
    Box::pin(current_wal_end(host)).await?;
    let source = locate_wal(open_catalog_session(host).await?, slot).await?;
    if source.version > VERSION_MAX {
        return Err(Error::permanent(Code::Internal, "its format is unknown"));
    }
    let mut builder = HistoryBuilder::new(source.database, source.version, &source.files, start);
    for row in &catalog.rows {
        builder
            .history
            .current
            .insert(row.version(), RowHistory::default());
    }
    builder.history.is_complete = true;
    let visit = |record: &[u8], lsn: u64| builder.add_record(record, lsn);
    wal_reader::read_records(host, source.range, visit).await?;
    let history = builder.history;
    if source
        .files
        .iter()
        .any(|(file, _)| history.created_files.contains(file))
    {
        return Err(Error::permanent(
            Code::Internal,
            "a system catalog was rewritten",
        ));
    }
    Ok(history)
}

async fn locate_wal(mut session: PgSession, slot: &str) -> Result<WalSource> {
    let sql = format!(
        "SELECT restart_lsn - '0/0' AS start, CASE WHEN pg_is_in_recovery() THEN \
         pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END - '0/0' AS \"end\", \
         current_setting('wal_block_size')::int AS page_bytes, \
         pg_size_bytes(current_setting('wal_segment_size')) AS segment_bytes, datoid::int8 AS database, \
         current_setting('server_version_num')::int / 10000 AS version, (SELECT \
         json_agg(json_build_array(pg_relation_filenode(('pg_catalog.pg_' || name)::regclass)::int8, \
         name)) FROM unnest(string_to_array('{CATALOGS}', ' ')) name) AS files FROM \
         pg_replication_slots WHERE slot_name = {slot} AND restart_lsn IS NOT NULL"
    );
    let found = query_as::<WalSource>(&mut session, &sql).await?.pop();
    found.ok_or_else(|| Error::permanent(Code::Internal, "the replication slot retains no WAL"))
}

/// Implements `SchemaTracing::find_logged_new_tables`: finds the table partitions that were created in a
/// published table.
pub(crate) async fn find_logged_new_tables(
    host: &PgEndpoint,
    from: &StartPosition,
) -> Result<BTreeSet<u64>> {
    #[derive(Deserialize)]
    struct Partition {
        oid: u64,
        created: u32,
        published: u32,
    }
    let text = position::parse_catalog_state(&from.position.text).snapshot;
    let Ok(snapshot) = XidSnapshot::parse(&text) else {
        return Ok(BTreeSet::new());
    };
    // Unlike PARTITION OF, ATTACH PARTITION writes every column in a later command than the system
    // columns. Command IDs are not replicated to a standby.
    let sql = format!(
        "SELECT c.oid::int8, s.xmin::text::int8 AS created, r.xmin::text::int8 AS published FROM \
         pg_class c JOIN pg_attribute s ON s.attrelid = c.oid AND s.attnum = -1 JOIN pg_inherits i ON \
         i.inhrelid = c.oid JOIN pg_publication_rel r ON r.prrelid = i.inhparent JOIN pg_publication p \
         ON p.oid = r.prpubid WHERE p.pubname = {} AND c.relispartition AND c.relpersistence = 'p' AND \
         c.relfilenode = c.oid AND NOT pg_is_in_recovery() AND age(s.xmin) >= 0 AND (SELECT \
         bool_and(a.xmin = s.xmin) AND bool_or(a.attnum > 0 AND a.cmin = s.cmin) FROM pg_attribute a \
         WHERE a.attrelid = c.oid)",
        quote_literal(SlotIdentity::parse(&from.identity)?.publication_name())
    );
    let mut session = open_catalog_session(host).await?;
    let mut found: Vec<Partition> = query_as(&mut session, &sql).await?;
    found.retain(|partition| {
        !snapshot.is_visible(partition.created) && snapshot.is_visible(partition.published)
    });
    Ok(found.iter().map(|partition| partition.oid).collect())
}
