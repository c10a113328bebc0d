//! Identifies the sessions and transactions that block Sterna, by connection ID, user, command and
//! duration.

use connector_base::{Result, Role, WaitCondition};

use super::quote::text_literal;
use super::session::{MysqlHost, MysqlSession, SessionUse};

/// Maximum number of blocking sessions listed in a message.
const MAX_LISTED_SESSIONS: usize = 3;

/// Describes the sessions or transactions that Sterna is waiting for. Any session with Sterna's
/// user and database is assumed to belong to Sterna.
pub(crate) async fn describe_blockers(
    host: &MysqlHost,
    waiting: WaitCondition,
) -> Result<Option<String>> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let (database, mariadb) = (text_literal(&host.database), session.info.mariadb);
    let job_sessions = format!(
        "SELECT id FROM information_schema.processlist WHERE user = SUBSTRING_INDEX(USER(), '@', \
         1) AND db = {database} AND id <> CONNECTION_ID()"
    );
    let mut threads = match waiting {
        // On MariaDB only prepared transactions delay the start position, and they are listed
        // separately.
        WaitCondition::Open if mariadb => Vec::new(),
        WaitCondition::Open => {
            let sql = "SELECT trx_mysql_thread_id FROM information_schema.innodb_trx WHERE \
                       trx_mysql_thread_id NOT IN (0, CONNECTION_ID()) AND trx_rows_modified > 0 \
                       ORDER BY trx_started";
            query_session_ids(&mut session, sql).await?
        }
        WaitCondition::Lock if mariadb => {
            let sql = format!(
                "SELECT DISTINCT b.trx_mysql_thread_id FROM information_schema.innodb_lock_waits w \
                 JOIN information_schema.innodb_trx b ON b.trx_id = w.blocking_trx_id JOIN \
                 information_schema.innodb_trx r ON r.trx_id = w.requesting_trx_id WHERE \
                 r.trx_mysql_thread_id IN ({job_sessions})"
            );
            query_session_ids(&mut session, &sql).await?
        }
        WaitCondition::Lock => {
            let sql = format!(
                "SELECT DISTINCT b.processlist_id FROM (SELECT requesting_thread_id AS wants, \
                 blocking_thread_id AS holds FROM performance_schema.data_lock_waits UNION SELECT \
                 w.owner_thread_id, h.owner_thread_id FROM performance_schema.metadata_locks w JOIN \
                 performance_schema.metadata_locks h ON h.lock_status = 'GRANTED' AND \
                 h.object_type = w.object_type AND h.object_schema <=> w.object_schema AND \
                 h.object_name <=> w.object_name AND h.owner_thread_id <> w.owner_thread_id WHERE \
                 w.lock_status = 'PENDING') waits JOIN performance_schema.threads r ON r.thread_id \
                 = waits.wants JOIN performance_schema.threads b ON b.thread_id = waits.holds WHERE \
                 r.processlist_id IN ({job_sessions})"
            );
            query_session_ids(&mut session, &sql).await?
        }
    };
    threads.truncate(MAX_LISTED_SESSIONS);
    let mut named = Vec::new();
    for thread in threads {
        named.extend(describe_session(&mut session, thread).await?);
    }
    if named.is_empty() {
        named.extend(match waiting {
            WaitCondition::Open => describe_first_prepared(&mut session).await?,
            WaitCondition::Lock => describe_table_lock_wait(&mut session, &job_sessions).await?,
        });
    }
    Ok((!named.is_empty()).then(|| named.join("; ")))
}

async fn query_session_ids(session: &mut MysqlSession, sql: &str) -> Result<Vec<u64>> {
    let rows = session.query_rows(sql).await?;
    let cells = rows.into_iter().flatten().flatten();
    Ok(cells.filter_map(|cell| cell.parse().ok()).collect())
}

async fn describe_session(session: &mut MysqlSession, thread: u64) -> Result<Option<String>> {
    let sql = format!(
        "SELECT CONCAT('session ', id, ' of ', user, COALESCE(CONCAT(' on ', db), ''), ' (', \
         LOWER(command), ', for ', time, ' s)') FROM information_schema.processlist WHERE id = \
         {thread}"
    );
    Ok(session.query_value(&sql).await?)
}

async fn describe_first_prepared(session: &mut MysqlSession) -> Result<Option<String>> {
    let rows = session.query_rows("XA RECOVER").await?;
    let first = rows.into_iter().next();
    let xid = first.and_then(|row| row.into_iter().nth(3).flatten());
    Ok(xid.map(|xid| format!("the prepared XA transaction {xid}")))
}

/// Describes a wait for a table lock. MariaDB does not report the lock holder, so the oldest open
/// transaction is named instead.
async fn describe_table_lock_wait(
    session: &mut MysqlSession,
    job_sessions: &str,
) -> Result<Option<String>> {
    let sql = format!(
        "SELECT 1 FROM information_schema.processlist WHERE state LIKE 'Waiting for table%' AND id \
         IN ({job_sessions})"
    );
    if session.query_value(&sql).await?.is_none() {
        return Ok(None);
    }
    let sql = format!(
        "SELECT trx_mysql_thread_id FROM information_schema.innodb_trx WHERE trx_mysql_thread_id \
         NOT IN (0, CONNECTION_ID()) AND trx_mysql_thread_id NOT IN ({job_sessions}) ORDER BY trx_started \
         LIMIT 1"
    );
    let oldest = query_session_ids(session, &sql).await?.first().copied();
    let lock = "a table lock";
    let Some(oldest) = oldest else {
        return Ok(Some(lock.to_owned()));
    };
    let named = describe_session(session, oldest).await?;
    Ok(Some(match named {
        Some(named) => format!("{lock}; the oldest open transaction belongs to {named}"),
        None => lock.to_owned(),
    }))
}
