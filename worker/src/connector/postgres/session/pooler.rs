//! Detects transaction poolers, such as PgBouncer, that share one server session among clients. The
//! job's settings and locks would leak to those clients.
//!
//! Detection compares backend process IDs before any setting is changed. Poolers in session mode
//! are supported.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use common::code::Code;
use common::limits;
use sqlx::PgConnection;
use tokio::time::timeout;

use super::super::connect::Connection;
use super::super::error::Failed;
use crate::connector::Error;

/// Number of process ID comparisons. On a busy pool, a single comparison can miss the sharing by
/// chance.
const LOOKS: usize = 3;

/// Endpoints that are known to give each connection a dedicated server session.
static OWN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Returns whether the endpoint `name` has been verified to provide dedicated server sessions.
pub fn is_known(name: &str) -> bool {
    let own = OWN.lock().unwrap_or_else(PoisonError::into_inner);
    own.contains(name)
}

/// Fails if the unconfigured connection `conn` shares its server session with other clients.
/// `other` opens a second connection for comparison.
pub async fn check(
    name: &str,
    conn: &mut PgConnection,
    other: impl Future<Output = Result<Connection, Failed>>,
) -> Result<(), Failed> {
    if is_known(name) {
        return Ok(());
    }
    let deadline = Duration::from_millis(limits::CONNECT_DEADLINE_MS);
    // Ignore connection failures here; the job reports them when it connects.
    match timeout(deadline, async {
        is_shared(conn, other.await.ok()?).await.ok()
    })
    .await
    {
        Ok(Some(true)) => Err(refusal(name)),
        Ok(Some(false)) => {
            let mut own = OWN.lock().unwrap_or_else(PoisonError::into_inner);
            own.insert(name.to_owned());
            Ok(())
        }
        _ => Ok(()),
    }
}

async fn is_shared(conn: &mut PgConnection, mut other: Connection) -> sqlx::Result<bool> {
    let own = session(conn).await?;
    let mut shared = false;
    for _ in 0..LOOKS {
        shared |= session(&mut other).await? == own || session(conn).await? != own;
    }
    Ok(shared)
}

async fn session(conn: &mut PgConnection) -> sqlx::Result<i32> {
    let asked = sqlx::query_scalar("SELECT pg_catalog.pg_backend_pid()");
    asked.persistent(false).fetch_one(conn).await
}

fn refusal(name: &str) -> Failed {
    let what = format!(
        "{name}: the connection goes through a pooler that shares server sessions among \
         clients (such as PgBouncer with pool_mode = transaction), so the job's session \
         settings would leak to other clients"
    );
    let mut error = Error::permanent(Code::CheckFound, what);
    error.failure.fixes = vec![
        "use the address of the PostgreSQL server in the URL instead of the pooler".to_owned(),
        "or connect through a pool with pool_mode = session".to_owned(),
    ];
    Failed {
        // There is no SQLSTATE, because the server itself rejected nothing.
        sqlstate: String::new(),
        error,
    }
}
