//! Describes the sessions and prepared transactions that block Sterna, by process ID, user,
//! application and start time.

use connector_base::{Result, Role, WaitCondition};

use super::session::{PgEndpoint, PgPurpose, PgSession};

/// Maximum number of blockers listed in a status message.
const LISTED_MAX: usize = 3;

/// SQL expression that describes a `pg_stat_activity` row for messages.
pub(crate) const DESCRIBE_SESSION: &str = "'session ' || pid || coalesce(' of ' || usename, '') || \
     coalesce(' on ' || datname, '') || ' (' || coalesce(nullif(application_name, '') || ', ', '') \
     || coalesce(state, 'in progress') || coalesce(', since ' || date_trunc('second', \
     xact_start)::text, '') || ')'";

/// SQL expression that describes a `pg_prepared_xacts` row for messages.
pub(crate) const DESCRIBE_PREPARED: &str = "'prepared transaction ' || quote_literal(gid) || ' of ' || owner || ' on ' \
     || database || ' (since ' || date_trunc('second', prepared)::text || ')'";

/// An open or prepared transaction that has written data.
pub(crate) struct OpenWriteTransaction {
    pub xid: String,
    /// A description of the session or prepared transaction.
    pub description: String,
    /// The statement that terminates or rolls back the transaction.
    pub fix: String,
}

/// Lists all open and prepared transactions on the server that have written data, oldest first.
pub(crate) async fn open_transactions(
    session: &mut PgSession,
) -> Result<Vec<OpenWriteTransaction>> {
    let sql = format!(
        "SELECT xid, who, fix FROM (SELECT backend_xid::text AS xid, {DESCRIBE_SESSION} AS who, 'SELECT \
         pg_terminate_backend(' || pid || ')' AS fix, xact_start AS since FROM \
         pg_catalog.pg_stat_activity WHERE backend_xid IS NOT NULL AND pid <> pg_backend_pid() \
         UNION ALL SELECT transaction::text, {DESCRIBE_PREPARED}, 'ROLLBACK PREPARED ' || \
         quote_literal(gid) || '; -- or COMMIT PREPARED; on database ' || database, prepared FROM \
         pg_catalog.pg_prepared_xacts) open ORDER BY since"
    );
    let rows = session.rows(&sql).await?;
    let open = |row: Vec<Option<String>>| {
        let mut cells = row.into_iter().map(Option::unwrap_or_default);
        Some(OpenWriteTransaction {
            xid: cells.next()?,
            description: cells.next()?,
            fix: cells.next()?,
        })
    };
    Ok(rows.into_iter().filter_map(open).collect())
}

/// Describes the open transactions or lock holders for which the job is waiting, if any. Implements
/// `RowQueries::describe_blockers`.
pub(crate) async fn describe_blockers(
    host: &PgEndpoint,
    waiting: WaitCondition,
) -> Result<Option<String>> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let mut named: Vec<String> = match waiting {
        WaitCondition::Open => {
            let open = open_transactions(&mut session).await?.into_iter();
            open.map(|open| open.description).collect()
        }
        WaitCondition::Lock => lock_holders(&mut session).await?,
    };
    named.truncate(LISTED_MAX);
    Ok((!named.is_empty()).then(|| named.join("; ")))
}

/// Describes the non-Sterna sessions and the prepared transactions that hold a lock for which a
/// Sterna session is waiting.
async fn lock_holders(session: &mut PgSession) -> Result<Vec<String>> {
    let own_waiters = "FROM pg_catalog.pg_stat_activity WHERE application_name = 'sterna' AND \
         wait_event_type = 'Lock'";
    // A prepared transaction has no session, so it is identified by the lock on its own transaction
    // ID.
    let prepared = format!(
        "SELECT own.transactionid FROM pg_catalog.pg_locks wants JOIN pg_catalog.pg_locks holds ON \
         holds.granted AND holds.pid IS NULL AND holds.locktype = wants.locktype AND \
         (holds.database, holds.relation, holds.transactionid) IS NOT DISTINCT FROM \
         (wants.database, wants.relation, wants.transactionid) JOIN pg_catalog.pg_locks own ON \
         own.pid IS NULL AND own.locktype = 'transactionid' AND own.virtualtransaction = \
         holds.virtualtransaction WHERE NOT wants.granted AND wants.pid IN (SELECT pid {own_waiters})"
    );
    let sql = format!(
        "SELECT {DESCRIBE_SESSION} FROM pg_catalog.pg_stat_activity WHERE application_name IS DISTINCT FROM \
         'sterna' AND pid IN (SELECT unnest(pg_catalog.pg_blocking_pids(pid)) {own_waiters}) UNION ALL \
         SELECT {DESCRIBE_PREPARED} FROM pg_catalog.pg_prepared_xacts WHERE transaction IN ({prepared})"
    );
    let rows = session.rows(&sql).await?;
    Ok(rows.into_iter().flatten().flatten().collect())
}
