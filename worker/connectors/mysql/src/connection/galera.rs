//! Support for Galera clusters (MariaDB and Percona), in which a proxy may route each session to a
//! different node.
//!
//! - XA is not supported. A partition's transaction stays open until the commit decision.
//! - Commits from other nodes, including fence and ledger updates, arrive asynchronously. Every
//!   session waits for them before reading.
//! - Write sets are limited to `wsrep_max_ws_size`. Sterna uses streaming replication (tested with
//!   5 MB under a 1 MB limit).
//! - Locks are local to a node. The fence works because the first of two conflicting writes wins.
//!   The cutover write block, whose row writers only read, was observed not to work across nodes.

use super::server_variables::global_variable;
use super::session::MysqlSession;
use crate::error::MysqlError;

/// Maximum fragment size for streaming replication of a large transaction, in bytes.
const FRAGMENT_BYTES: u32 = 64 << 20;

/// The `wsrep_mode` flag that requires every table to have a primary key.
const REQUIRED_PRIMARY_KEY: &str = "REQUIRED_PRIMARY_KEY";

/// Enables streaming replication for a load session on a Galera node. Call once per session.
pub(crate) async fn enable_streaming_replication(
    session: &mut MysqlSession,
) -> Result<(), MysqlError> {
    if !session.info.galera {
        return Ok(());
    }
    let parts = format!(
        "SET SESSION wsrep_trx_fragment_unit = 'bytes', wsrep_trx_fragment_size = LEAST({FRAGMENT_BYTES}, \
         @@GLOBAL.wsrep_max_ws_size DIV 2)"
    );
    match session.run(&parts).await {
        // Galera 3 has no streaming replication, and commits in the middle of LOAD DATA
        // (`wsrep_load_data_splitting`).
        Err(failed) if failed.number != 0 => {
            session.info.local_infile = false;
            Ok(())
        }
        ran => ran.map(drop),
    }
}

/// Returns the current number of Galera nodes, or 1 for a standalone server.
pub(crate) async fn cluster_size(session: &mut MysqlSession) -> Result<u32, MysqlError> {
    if !session.info.galera {
        return Ok(1);
    }
    let row = session
        .query_row("SHOW GLOBAL STATUS LIKE 'wsrep_cluster_size'")
        .await?;
    let size = row.and_then(|row| row.into_iter().nth(1).flatten());
    Ok(size.and_then(|size| size.parse().ok()).unwrap_or(2))
}

/// A Galera setting that rejects operations that a job needs, and the statement that changes it.
pub(crate) struct GaleraRestriction {
    pub found: String,
    pub fix: String,
    /// Whether the restriction affects only tables without a primary key.
    pub keyless_only: bool,
}

/// Returns the Galera setting that would block a job, if any.
pub(crate) async fn find_restriction(
    session: &mut MysqlSession,
) -> Result<Option<GaleraRestriction>, MysqlError> {
    if !session.info.galera {
        return Ok(None);
    }
    let mode = global_variable(session, "pxc_strict_mode").await?;
    if let Some(mode) = mode.filter(|mode| ["ENFORCING", "MASTER"].contains(&mode.as_str())) {
        return Ok(Some(GaleraRestriction {
            found: format!("pxc_strict_mode is {mode}"),
            fix: "SET GLOBAL pxc_strict_mode = PERMISSIVE".to_owned(),
            // MASTER mode, meant for single-writer clusters, allows explicit locks.
            keyless_only: mode == "MASTER",
        }));
    }
    let mode = global_variable(session, "wsrep_mode")
        .await?
        .unwrap_or_default();
    if mode.split(',').any(|word| word == REQUIRED_PRIMARY_KEY) {
        let others = mode.split(',').filter(|word| *word != REQUIRED_PRIMARY_KEY);
        let others = others.collect::<Vec<_>>().join(",");
        return Ok(Some(GaleraRestriction {
            fix: format!("SET GLOBAL wsrep_mode = '{others}'"),
            found: format!("wsrep_mode is {mode}"),
            keyless_only: true,
        }));
    }
    let certified = global_variable(session, "wsrep_certify_nonpk").await?;
    Ok(
        (certified.as_deref() == Some("OFF")).then(|| GaleraRestriction {
            found: "wsrep_certify_nonPK is OFF".to_owned(),
            fix: "SET GLOBAL wsrep_certify_nonPK = ON".to_owned(),
            keyless_only: true,
        }),
    )
}
