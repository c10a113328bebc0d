//! Poolers, as PgBouncer, that hand one session of the server to many clients in turn: what a job sets
//! there would stay for them, and its locks would be anybody's. They are told by the sessions' numbers,
//! before anything is set. One that gives each client a session of its own is no hindrance.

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

/// Others that use the pool too may make two looks alike by chance.
const LOOKS: usize = 3;

/// Endpoints that were found to give sessions of their own.
static OWN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Whether that was looked at, of the endpoint `name`.
pub fn is_known(name: &str) -> bool {
    let own = OWN.lock().unwrap_or_else(PoisonError::into_inner);
    own.contains(name)
}

/// An error if `conn`, on which nothing was set yet, has a session that others get as well. `other` makes a
/// second connection.
pub async fn check(
    name: &str,
    conn: &mut PgConnection,
    other: impl Future<Output = Result<Connection, Failed>>,
) -> Result<(), Failed> {
    if is_known(name) {
        return Ok(());
    }
    let deadline = Duration::from_millis(limits::CONNECT_DEADLINE_MS);
    // Where no second connection is to be had, or one is lost, the job will say so itself.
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
        // The server refused nothing; its session is good for others.
        sqlstate: String::new(),
        error,
    }
}
