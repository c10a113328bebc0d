//! Detects transaction poolers, such as PgBouncer, that share one server session among clients. The
//! job's settings and locks would leak to those clients.
//!
//! Detection compares backend process IDs before any setting is changed. Poolers in session mode
//! are supported.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use common::base::error_code::Code;
use common::base::limits;
use connector_base::Error;
use sqlx::{PgConnection, Row};
use tokio::time::timeout;

use crate::connection::startup::DriverConnection;
use crate::error::PgError;

/// Number of process ID comparisons. On a busy pool, a single comparison can miss the sharing by
/// chance.
const SAMPLES: usize = 3;

/// Endpoints that are known to give each connection a dedicated server session.
static DEDICATED_ENDPOINTS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// A lock per endpoint, so that concurrent sessions do not each open a second connection.
static DETECTIONS: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>> =
    Mutex::new(BTreeMap::new());

fn detection_lock(name: &str) -> Arc<tokio::sync::Mutex<()>> {
    let mut locks = DETECTIONS.lock().unwrap_or_else(PoisonError::into_inner);
    Arc::clone(locks.entry(name.to_owned()).or_default())
}

/// Returns whether the endpoint `name` has been verified to provide dedicated server sessions.
pub(crate) fn has_dedicated_sessions(name: &str) -> bool {
    let own = DEDICATED_ENDPOINTS
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    own.contains(name)
}

/// Fails if the unconfigured connection `conn` shares its server session with other clients.
/// `other` opens a second connection for comparison.
pub(crate) async fn reject_transaction_pooler(
    name: &str,
    conn: &mut DriverConnection,
    other: impl Future<Output = Result<DriverConnection, PgError>>,
) -> Result<(), PgError> {
    let deadline = Duration::from_millis(limits::CONNECT_DEADLINE_MS);
    let _guard = timeout(deadline, detection_lock(name).lock_owned()).await;
    if has_dedicated_sessions(name) {
        return Ok(());
    }
    // Ignore connection failures here; the job reports them when it connects.
    match timeout(deadline, async {
        let own = backend_pid(conn).await.ok()?;
        if conn.announced_pid == Some(own) {
            return Some(false);
        }
        is_shared(conn, own, other.await.ok()?).await.ok()
    })
    .await
    {
        Ok(Some(true)) => Err(transaction_pooler_error(name)),
        Ok(Some(false)) => {
            let mut own = DEDICATED_ENDPOINTS
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            own.insert(name.to_owned());
            Ok(())
        }
        _ => Ok(()),
    }
}

async fn is_shared(
    conn: &mut PgConnection,
    own: i32,
    mut other: DriverConnection,
) -> sqlx::Result<bool> {
    let mut shared = false;
    for _ in 0..SAMPLES {
        shared |= backend_pid(&mut other).await? == own || backend_pid(conn).await? != own;
    }
    Ok(shared)
}

async fn backend_pid(conn: &mut PgConnection) -> sqlx::Result<i32> {
    let query = sqlx::raw_sql("SELECT pg_catalog.pg_backend_pid()");
    query.fetch_one(conn).await?.try_get(0)
}

fn transaction_pooler_error(name: &str) -> PgError {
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
    PgError {
        // There is no SQLSTATE, because the server itself rejected nothing.
        sqlstate: String::new(),
        error,
    }
}
