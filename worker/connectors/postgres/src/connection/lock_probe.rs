//! Finds the sessions of Sterna that block other programs. Every role can read `pg_locks` and signal
//! its own sessions.

use async_trait::async_trait;
use connector_base::shared::connection::server_instance_pin::{number_column, text_column};
use connector_base::shared::lock_yield::{ActiveSession, LockEndpoint, LockProbe};
use connector_base::{Result, Role};

use super::session::{PgEndpoint, PgPurpose, PgSession};

struct PgLockProbe(PgSession);

#[async_trait]
impl LockEndpoint for PgEndpoint {
    fn key(&self) -> String {
        let chosen = self.options.chosen();
        chosen.map_or_else(|| self.name.clone(), |host| host.name())
    }

    fn is_full(&self) -> bool {
        self.pool.was_just_refused()
    }

    async fn open_probe(&self) -> Result<Box<dyn LockProbe>> {
        let session = self.open(Role::Source, PgPurpose::Read).await?;
        Ok(Box::new(PgLockProbe(session)))
    }
}

#[async_trait]
impl LockProbe for PgLockProbe {
    async fn inspect(&mut self, sessions: &mut [ActiveSession]) -> Result<()> {
        let pids = Vec::from_iter(sessions.iter().map(|session| session.id.to_string()));
        let pids = pids.join(", ");
        // `pg_blocking_pids` is expensive, so it is called only for waiters on Sterna's objects.
        // Autovacuum, which has a database but no role, may wait; WAL replay may not.
        // CREATE INDEX CONCURRENTLY waits for one transaction of a snapshot after another, so all
        // sessions of that snapshot yield together.
        let sql = format!(
            "WITH l AS (SELECT pid, granted, locktype, ROW(locktype, database, relation, virtualxid, \
             transactionid, classid, objid)::text AS object FROM pg_catalog.pg_locks WHERE locktype \
             <> 'advisory' AND (NOT granted OR pid IN ({pids}))), \
             a AS (SELECT * FROM pg_catalog.pg_stat_get_activity(NULL)), \
             blocker AS (SELECT unnest(pg_catalog.pg_blocking_pids(pid)) AS pid, locktype FROM l WHERE \
             NOT granted AND (locktype = 'virtualxid' OR object IN (SELECT object FROM l WHERE pid IN \
             ({pids}))) AND pid NOT IN (SELECT pid FROM a WHERE application_name = 'sterna' OR \
             (usesysid IS NULL AND datid IS NOT NULL))) \
             SELECT pid, 'waiting' FROM l WHERE NOT granted AND pid IN ({pids}) UNION \
             SELECT pid, 'blocking' FROM blocker UNION \
             SELECT unnest(ARRAY(SELECT peer.pid FROM a JOIN a peer USING (datid, backend_xmin) WHERE \
             a.pid = blocker.pid AND a.application_name = 'sterna')), 'blocking' FROM blocker WHERE \
             locktype = 'virtualxid'"
        );
        let rows = self.0.rows(&sql).await?;
        for session in sessions {
            let own = rows
                .iter()
                .filter(|row| number_column(row, 0) == session.id);
            let states = Vec::from_iter(own.map(|row| text_column(row, 1)));
            session.status.is_waiting = states.iter().any(|state| state == "waiting");
            session.status.is_blocking = states.iter().any(|state| state == "blocking");
        }
        Ok(())
    }

    async fn cancel(&mut self, session: u64) -> Result<()> {
        self.signal("pg_cancel_backend", session).await
    }

    async fn terminate(&mut self, session: u64) -> Result<()> {
        self.signal("pg_terminate_backend", session).await
    }
}

impl PgLockProbe {
    async fn signal(&mut self, function: &str, pid: u64) -> Result<()> {
        let sql = format!(
            "SELECT pg_catalog.{function}(pid) FROM pg_catalog.pg_stat_get_activity({pid}) WHERE \
             application_name LIKE 'sterna%'"
        );
        self.0.run(&sql).await?;
        Ok(())
    }
}
