//! Members of a Galera cluster (MariaDB's and Percona's), which to applications are one server: a proxy
//! may lead each of our sessions to another one.
//!
//! - They take no XA transactions. A partition's is held open until the decision, as where PostgreSQL
//!   prepares none.
//! - What another member has committed may not be here yet, be it a row, a fence or the ledger: each
//!   session waits for it before it reads.
//! - A transaction goes to the others when it commits, and may be no longer than `wsrep_max_ws_size`. Ours
//!   go there in parts (measured: 5 MB past a limit of 1 MB).
//! - A lock keeps off sessions of this member alone. Of rows that two have written the first to commit
//!   wins, so the fence holds; the gate of a cutover, which writers only read, doesn't (measured).

use super::error::Failed;
use super::session::Session;
use super::variables::global;

/// Bytes of a long transaction that go to the others at a time.
const PART: u32 = 64 << 20;

/// A part of `wsrep_mode`.
const KEYS: &str = "REQUIRED_PRIMARY_KEY";

/// Once in a session that loads.
pub async fn settle(session: &mut Session) -> Result<(), Failed> {
    if !session.facts.galera {
        return Ok(());
    }
    let parts = format!(
        "SET SESSION wsrep_trx_fragment_unit = 'bytes', wsrep_trx_fragment_size = LEAST({PART}, \
         @@GLOBAL.wsrep_max_ws_size DIV 2)"
    );
    match session.run(&parts).await {
        // Galera 3 sends all of it at once, and commits in the middle of a LOAD DATA (`wsrep_load_data_splitting`).
        Err(failed) if failed.number != 0 => {
            session.facts.local_infile = false;
            Ok(())
        }
        ran => ran.map(drop),
    }
}

/// How many members the cluster has now; 1 = nobody writes elsewhere.
pub async fn members(session: &mut Session) -> Result<u32, Failed> {
    if !session.facts.galera {
        return Ok(1);
    }
    let row = session
        .row("SHOW GLOBAL STATUS LIKE 'wsrep_cluster_size'")
        .await?;
    let size = row.and_then(|row| row.into_iter().nth(1).flatten());
    Ok(size.and_then(|size| size.parse().ok()).unwrap_or(2))
}

/// A setting by which the cluster refuses what a job does, and the statement that changes it.
pub struct Strict {
    pub found: String,
    pub fix: String,
    /// It is about tables without a primary key alone.
    pub keys: bool,
}

/// None = nothing is in a job's way.
pub async fn strict(session: &mut Session) -> Result<Option<Strict>, Failed> {
    if !session.facts.galera {
        return Ok(None);
    }
    let mode = global(session, "pxc_strict_mode").await?;
    if let Some(mode) = mode.filter(|mode| ["ENFORCING", "MASTER"].contains(&mode.as_str())) {
        return Ok(Some(Strict {
            found: format!("pxc_strict_mode is {mode}"),
            fix: "SET GLOBAL pxc_strict_mode = PERMISSIVE".to_owned(),
            // It allows locks, for clusters of which one member is written to.
            keys: mode == "MASTER",
        }));
    }
    let mode = global(session, "wsrep_mode").await?.unwrap_or_default();
    if mode.split(',').any(|word| word == KEYS) {
        let others = mode.split(',').filter(|word| *word != KEYS);
        let others = others.collect::<Vec<_>>().join(",");
        return Ok(Some(Strict {
            fix: format!("SET GLOBAL wsrep_mode = '{others}'"),
            found: format!("wsrep_mode is {mode}"),
            keys: true,
        }));
    }
    let certified = global(session, "wsrep_certify_nonpk").await?;
    Ok((certified.as_deref() == Some("OFF")).then(|| Strict {
        found: "wsrep_certify_nonPK is OFF".to_owned(),
        fix: "SET GLOBAL wsrep_certify_nonPK = ON".to_owned(),
        keys: true,
    }))
}
