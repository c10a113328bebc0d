//! Finds, creates and drops Sterna's metadata tables on the target: the fence, the ledger and the
//! CDC checkpoints.
//!
//! They are in a database named `sterna` if privileges allow. Otherwise they are `sterna_fence`,
//! `sterna_ledger` and `sterna_follow` in the target database. `MetadataTables` manages their
//! content.

use common::base::error_code::Code;
use connector_base::LeaseCheck;
use connector_base::shared::connection::query_batch::QueryBatch;
use connector_base::shared::recovery::metadata_tables::MetadataTables;

use crate::connection::quote::{quote_ident, text_literal};
use crate::connection::session::MysqlSession;
use crate::error::MysqlError;

/// Names of the tables that Sterna may create in a user database.
pub(crate) const METADATA_TABLES: [&str; 4] = [
    "sterna_fence",
    "sterna_ledger",
    "sterna_follow",
    "sterna_gate",
];
/// Name of Sterna's metadata database on a target.
const DATABASE: &str = "sterna";
/// Definition of the ledger's `snapshot` column, which the first Sterna version did not create.
const SNAPSHOT: &str = "snapshot LONGTEXT CHARACTER SET utf8mb4 NULL";
const DUPLICATE_COLUMN: u16 = 1060;

fn in_sterna_database() -> MetadataTables {
    MetadataTables {
        fence: format!("{}.{}", quote_ident(DATABASE), quote_ident("fence")),
        ledger: format!("{}.{}", quote_ident(DATABASE), quote_ident("ledger")),
        checkpoints: format!("{}.{}", quote_ident(DATABASE), quote_ident("follow")),
        in_own_schema: true,
    }
}

fn in_user_database(database: &str) -> MetadataTables {
    MetadataTables {
        fence: format!("{}.{}", quote_ident(database), quote_ident("sterna_fence")),
        ledger: format!("{}.{}", quote_ident(database), quote_ident("sterna_ledger")),
        checkpoints: format!("{}.{}", quote_ident(database), quote_ident("sterna_follow")),
        in_own_schema: false,
    }
}

/// Locates the metadata tables. Returns `None` if they do not exist or the user cannot see them.
pub(crate) async fn find_metadata(
    session: &mut MysqlSession,
    database: &str,
) -> Result<Option<MetadataTables>, MysqlError> {
    if let Some(metadata) = session.cached_metadata() {
        return Ok(Some(metadata));
    }
    // Query one database at a time. With two in one condition, the server scans all databases.
    for (schema, names, metadata) in [
        (DATABASE, "'fence', 'ledger'", in_sterna_database()),
        (
            database,
            "'sterna_fence', 'sterna_ledger'",
            in_user_database(database),
        ),
    ] {
        let sql = format!(
            "SELECT 1 FROM information_schema.tables WHERE table_schema = {} AND table_name IN ({names})",
            text_literal(schema)
        );
        if session.query_rows(&sql).await?.len() == 2 {
            session.metadata = Some(metadata.clone());
            return Ok(Some(metadata));
        }
    }
    Ok(None)
}

/// Locates the metadata tables, creating or upgrading them if necessary.
pub(crate) async fn ensure_metadata(
    session: &mut MysqlSession,
    database: &str,
    current: &LeaseCheck,
) -> Result<MetadataTables, MysqlError> {
    if let Some(metadata) = find_metadata(session, database).await? {
        upgrade_metadata(&metadata, session, current).await?;
        return Ok(metadata);
    }
    let sql = format!("CREATE DATABASE IF NOT EXISTS {}", quote_ident(DATABASE));
    require_lease(current).await?;
    let dedicated = match session.run(&sql).await {
        Ok(_) => create_metadata(in_sterna_database(), session, current).await,
        Err(failed) => Err(failed),
    };
    match dedicated {
        Ok(metadata) => Ok(metadata),
        Err(failed) if failed.error.failure.code == Code::Privileges => {
            create_metadata(in_user_database(database), session, current).await
        }
        Err(failed) => Err(failed),
    }
}

async fn create_metadata(
    metadata: MetadataTables,
    session: &mut MysqlSession,
    current: &LeaseCheck,
) -> Result<MetadataTables, MysqlError> {
    let options = "ENGINE=InnoDB DEFAULT CHARACTER SET ascii COLLATE ascii_bin";
    require_lease(current).await?;
    session
        .run(&format!(
            "CREATE TABLE IF NOT EXISTS {} (job CHAR(32) NOT NULL, unit VARCHAR(24) NOT NULL, \
             epoch INT UNSIGNED NOT NULL, n BIGINT NOT NULL, session BIGINT UNSIGNED NOT NULL, \
             session_start BIGINT UNSIGNED NOT NULL, PRIMARY KEY (job, unit)) {options}",
            metadata.fence
        ))
        .await?;
    require_lease(current).await?;
    session
        .run(&format!(
            "CREATE TABLE IF NOT EXISTS {} (job CHAR(32) NOT NULL, part INT UNSIGNED NOT NULL, \
             epoch INT UNSIGNED NOT NULL, row_count BIGINT UNSIGNED NOT NULL, \
             byte_count BIGINT UNSIGNED NOT NULL, digest CHAR(32) NOT NULL, \
             {SNAPSHOT}, PRIMARY KEY (job, part)) {options}",
            metadata.ledger
        ))
        .await?;
    upgrade_metadata(&metadata, session, current).await?;
    Ok(metadata)
}

/// Adds the checkpoint table and the ledger's `snapshot` column if an older version did not create
/// them.
async fn upgrade_metadata(
    metadata: &MetadataTables,
    session: &mut MysqlSession,
    current: &LeaseCheck,
) -> Result<(), MysqlError> {
    if !has_checkpoint_table(session, metadata).await? {
        require_lease(current).await?;
        session
            .run(&format!(
                "CREATE TABLE IF NOT EXISTS {} (job CHAR(32) CHARACTER SET ascii NOT NULL, \
                 lane INT UNSIGNED NOT NULL, mark LONGTEXT NOT NULL, PRIMARY KEY (job, lane)) \
                 ENGINE=InnoDB DEFAULT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin",
                metadata.checkpoints
            ))
            .await?;
    }
    let snapshot = format!("SHOW COLUMNS FROM {} LIKE 'snapshot'", metadata.ledger);
    if session.query_row(&snapshot).await?.is_none() {
        require_lease(current).await?;
        let add = format!("ALTER TABLE {} ADD COLUMN {SNAPSHOT}", metadata.ledger);
        match session.run(&add).await {
            // Another job may have added the column concurrently.
            Err(failed) if failed.number != DUPLICATE_COLUMN => return Err(failed),
            _ => {}
        }
    }
    Ok(())
}

async fn has_checkpoint_table(
    session: &mut MysqlSession,
    metadata: &MetadataTables,
) -> Result<bool, MysqlError> {
    let (schema, name) = if metadata.in_own_schema {
        (text_literal(DATABASE), text_literal("follow"))
    } else {
        ("DATABASE()".to_owned(), text_literal("sterna_follow"))
    };
    let sql = format!(
        "SELECT 1 FROM information_schema.tables WHERE table_schema = {schema} AND \
         table_name = {name}"
    );
    Ok(session.query_row(&sql).await?.is_some())
}

/// Drops the metadata tables and the `sterna` database unless another job uses them.
pub(crate) async fn drop_metadata(
    session: &mut MysqlSession,
    metadata: &MetadataTables,
) -> Result<(), MysqlError> {
    // Check before locking, because a pending table lock would stall running jobs.
    if !is_empty(session, &metadata.fence).await.unwrap_or(false) {
        return Ok(());
    }
    let mut tables = vec![&metadata.fence, &metadata.ledger];
    if has_checkpoint_table(session, metadata).await? {
        tables.push(&metadata.checkpoints);
    }
    let locks: Vec<String> = tables.iter().map(|name| format!("{name} WRITE")).collect();
    let lock = format!("LOCK TABLES {}", locks.join(", "));
    // If the lock fails, another job has just started using the tables.
    if session.run(&lock).await.is_err() {
        return Ok(());
    }
    let dropped = drop_if_empty(session, &tables).await;
    session.run("UNLOCK TABLES").await?;
    if !dropped? || !metadata.in_own_schema {
        return Ok(());
    }
    let count = format!(
        "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = {}",
        text_literal(DATABASE)
    );
    if session.query_value(&count).await?.as_deref() == Some("0") {
        // Without the DROP privilege, a harmless empty database remains.
        let drop = format!("DROP DATABASE IF EXISTS {}", quote_ident(DATABASE));
        let _ = session.run(&drop).await;
    }
    Ok(())
}

/// Drops the tables if all are empty, and returns whether it did. The session must hold write locks
/// on them.
pub(crate) async fn drop_if_empty(
    session: &mut MysqlSession,
    tables: &[&String],
) -> Result<bool, MysqlError> {
    let mut first_rows = QueryBatch::new(
        tables
            .iter()
            .map(|table| format!("SELECT 1 FROM {table} LIMIT 1")),
    );
    for _ in tables {
        if !first_rows.next_rows(session).await?.is_empty() {
            return Ok(false);
        }
    }
    let names: Vec<&str> = tables.iter().map(|name| name.as_str()).collect();
    session
        .run(&format!("DROP TABLE {}", names.join(", ")))
        .await?;
    Ok(true)
}

async fn is_empty(session: &mut MysqlSession, table: &str) -> Result<bool, MysqlError> {
    let any = format!("SELECT 1 FROM {table} LIMIT 1");
    Ok(session.query_value(&any).await?.is_none())
}

async fn require_lease(current: &LeaseCheck) -> Result<(), MysqlError> {
    let checked = current.still_ours().await;
    checked.map_err(|error| MysqlError { number: 0, error })
}
