//! Finds, creates and drops Sterna's metadata tables on a target: fence, ledger and CDC
//! checkpoints. They are in the schema `sterna` if privileges allow, and otherwise in the default
//! schema as `sterna_fence`, `sterna_ledger` and `sterna_follow`. [`MetadataTables`] describes
//! their contents.

use common::base::error_code::Code;
use connector_base::LeaseCheck;
use connector_base::shared::recovery::metadata_tables::MetadataTables;

use crate::catalog::default_privileges::create_private_table;
use crate::connection::quote::{ident, qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgSession};
use crate::error::{PgError, UNIQUE_VIOLATION};

/// The schema that holds Sterna's metadata tables.
pub(crate) const METADATA_SCHEMA: &str = "sterna";
/// Name of the fence table in the default schema, used if the `sterna` schema cannot be created.
const FALLBACK_FENCE: &str = "sterna_fence";
const FALLBACK_LEDGER: &str = "sterna_ledger";
const FALLBACK_FOLLOW: &str = "sterna_follow";
/// The errors for a schema, table or row type that is created concurrently, despite IF NOT EXISTS.
const LOST_RACE: [&str; 4] = [UNIQUE_VIOLATION, "42P06", "42P07", "42710"];

fn in_own_schema() -> MetadataTables {
    MetadataTables {
        fence: qualified(METADATA_SCHEMA, "fence"),
        ledger: qualified(METADATA_SCHEMA, "ledger"),
        checkpoints: qualified(METADATA_SCHEMA, "follow"),
        in_own_schema: true,
    }
}

fn in_default_schema(schema: &str) -> MetadataTables {
    MetadataTables {
        fence: qualified(schema, FALLBACK_FENCE),
        ledger: qualified(schema, FALLBACK_LEDGER),
        checkpoints: qualified(schema, FALLBACK_FOLLOW),
        in_own_schema: false,
    }
}

/// Locates the metadata tables. Returns `None` if they do not exist or the user lacks privileges on
/// them.
pub(crate) async fn find(
    session: &mut PgSession,
    host: &PgEndpoint,
) -> Result<Option<MetadataTables>, PgError> {
    if let Some(metadata) = session.cached_metadata() {
        return Ok(Some(metadata));
    }
    let may = |what: &str| format!("has_table_privilege(c.oid, '{what}')");
    let sql = format!(
        "SELECT (n.nspname = {0} AND c.relname IN ('fence', 'ledger'))::text FROM \
         pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
         WHERE c.relkind = 'r' AND ((n.nspname = {0} AND c.relname IN ('fence', 'ledger')) OR \
         (n.nspname = {1} AND c.relname IN ({2}, {3}))) \
         AND has_schema_privilege(n.oid, 'USAGE') AND {4} AND {5} AND {6} AND {7}",
        quote_literal(METADATA_SCHEMA),
        quote_literal(&host.schema),
        quote_literal(FALLBACK_FENCE),
        quote_literal(FALLBACK_LEDGER),
        may("SELECT"),
        may("INSERT"),
        may("UPDATE"),
        may("DELETE"),
    );
    let rows = session.rows(&sql).await?;
    let found = |flag: &str| {
        let has_flag = |row: &&Vec<Option<String>>| row.first() == Some(&Some(flag.to_owned()));
        rows.iter().filter(has_flag).count() == 2
    };
    session.metadata = if found("true") {
        Some(in_own_schema())
    } else if found("false") {
        Some(in_default_schema(&host.schema))
    } else {
        None
    };
    Ok(session.metadata.clone())
}

/// Locates the metadata tables, creating or upgrading them if necessary.
pub(crate) async fn ensure(
    session: &mut PgSession,
    host: &PgEndpoint,
    current: &LeaseCheck,
) -> Result<MetadataTables, PgError> {
    // Each lost race means that another job has created the schema or one of the three tables.
    let mut races_left = 4;
    loop {
        match find_or_create(session, host, current).await {
            Err(failed) if races_left > 0 && LOST_RACE.contains(&failed.sqlstate.as_str()) => {
                races_left -= 1;
            }
            result => return result,
        }
    }
}

async fn find_or_create(
    session: &mut PgSession,
    host: &PgEndpoint,
    current: &LeaseCheck,
) -> Result<MetadataTables, PgError> {
    session.metadata = None;
    if let Some(metadata) = find(session, host).await? {
        upgrade_tables(&metadata, session, host, current).await?;
        return Ok(metadata);
    }
    let sql = format!("CREATE SCHEMA IF NOT EXISTS {}", ident(METADATA_SCHEMA));
    confirm_lease(current).await?;
    let dedicated = match session.run(&sql).await {
        Ok(_) => create_tables(in_own_schema(), session, host, current).await,
        Err(failed) => Err(failed),
    };
    match dedicated {
        Err(failed) if failed.error.failure.code == Code::Privileges => {
            create_tables(in_default_schema(&host.schema), session, host, current).await
        }
        result => result,
    }
}

async fn create_tables(
    metadata: MetadataTables,
    session: &mut PgSession,
    host: &PgEndpoint,
    current: &LeaseCheck,
) -> Result<MetadataTables, PgError> {
    confirm_lease(current).await?;
    let create = format!(
        "CREATE TABLE IF NOT EXISTS {} (job text NOT NULL, unit text NOT NULL, \
             epoch bigint NOT NULL, n bigint NOT NULL, session bigint NOT NULL, \
             session_start bigint NOT NULL, PRIMARY KEY (job, unit))",
        metadata.fence
    );
    create_private_table(session, host, &metadata.fence, &create).await?;
    confirm_lease(current).await?;
    let create = format!(
        "CREATE TABLE IF NOT EXISTS {} (job text NOT NULL, part bigint NOT NULL, \
             epoch bigint NOT NULL, row_count bigint NOT NULL, byte_count bigint NOT NULL, \
             digest text NOT NULL, snapshot text, PRIMARY KEY (job, part))",
        metadata.ledger
    );
    create_private_table(session, host, &metadata.ledger, &create).await?;
    upgrade_tables(&metadata, session, host, current).await?;
    Ok(metadata)
}

/// Adds the checkpoint table and the ledger's `snapshot` column if they are missing, as in metadata
/// from older Sterna versions.
async fn upgrade_tables(
    metadata: &MetadataTables,
    session: &mut PgSession,
    host: &PgEndpoint,
    current: &LeaseCheck,
) -> Result<(), PgError> {
    let lacks = format!(
        "SELECT (to_regclass({}) IS NULL)::text, (NOT EXISTS (SELECT FROM pg_catalog.pg_attribute \
         WHERE attrelid = to_regclass({}) AND attname = 'snapshot' AND NOT attisdropped))::text",
        quote_literal(&metadata.checkpoints),
        quote_literal(&metadata.ledger)
    );
    let lacks = session.row(&lacks).await?.unwrap_or_default();
    let is_true = |at: usize| lacks.get(at) == Some(&Some("true".to_owned()));
    if is_true(0) {
        confirm_lease(current).await?;
        let create = format!(
            "CREATE TABLE IF NOT EXISTS {} (job text NOT NULL, lane bigint NOT NULL, \
             mark text NOT NULL, PRIMARY KEY (job, lane))",
            metadata.checkpoints
        );
        create_private_table(session, host, &metadata.checkpoints, &create).await?;
    }
    if is_true(1) {
        confirm_lease(current).await?;
        let add = format!(
            "ALTER TABLE {} ADD COLUMN IF NOT EXISTS snapshot text",
            metadata.ledger
        );
        session.run(&add).await?;
    }
    Ok(())
}

/// Drops the metadata tables and the `sterna` schema, unless another job uses them.
pub(crate) async fn drop_if_unused(
    session: &mut PgSession,
    metadata: &MetadataTables,
) -> Result<(), PgError> {
    // Check before locking: a waiting exclusive lock would block all running jobs behind it.
    if !is_empty(session, &metadata.fence).await.unwrap_or(false) {
        return Ok(());
    }
    session.suppress_event_triggers().await?;
    let follow = format!(
        "SELECT to_regclass({})::text",
        quote_literal(&metadata.checkpoints)
    );
    let mut tables = vec![metadata.fence.as_str(), metadata.ledger.as_str()];
    if session.scalar(&follow).await?.is_some() {
        tables.push(&metadata.checkpoints);
    }
    let lock = format!(
        "BEGIN; LOCK TABLE {} IN ACCESS EXCLUSIVE MODE",
        tables.join(", ")
    );
    // If the lock fails, another job has just started using the tables, so they are kept.
    let dropped = match session.run(&lock).await {
        Ok(_) => drop_if_empty(session, &tables).await,
        Err(_) => Ok(false),
    };
    match dropped {
        Ok(true) => session.run("COMMIT").await?,
        _ => session.run("ROLLBACK").await?,
    };
    if dropped.is_ok_and(|dropped| dropped) && metadata.in_own_schema {
        // A failure is harmless: the schema stays if it contains other objects or has another
        // owner.
        let drop = format!("DROP SCHEMA IF EXISTS {}", ident(METADATA_SCHEMA));
        let _ = session.run(&drop).await;
    }
    Ok(())
}

/// Drops the tables if all are empty. Returns `false` if another job uses them, and an error if the
/// user cannot drop them.
async fn drop_if_empty(session: &mut PgSession, tables: &[&str]) -> Result<bool, PgError> {
    let any_row = tables
        .iter()
        .map(|table| format!("SELECT 1 FROM {table} LIMIT 1"));
    let any_row = Vec::from_iter(any_row).join("; ");
    if !session.rows(&any_row).await?.is_empty() {
        return Ok(false);
    }
    session
        .run(&format!("DROP TABLE {}", tables.join(", ")))
        .await?;
    Ok(true)
}

async fn is_empty(session: &mut PgSession, table: &str) -> Result<bool, PgError> {
    let any = format!("SELECT 1 FROM {table} LIMIT 1");
    Ok(session.scalar(&any).await?.is_none())
}

async fn confirm_lease(current: &LeaseCheck) -> Result<(), PgError> {
    let confirmed = current.still_ours().await;
    confirmed.map_err(|error| PgError {
        sqlstate: String::new(),
        error,
    })
}
