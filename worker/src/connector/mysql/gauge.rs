//! Measures server load, replica lag and the activity of other clients for throttling.

use async_trait::async_trait;
use common::code::Code;
use common::schema::TableRef;
use common::throttle::Level;

use super::error::LOCK_WAIT_TIMEOUT;
use super::quote::{ident, text};
use super::session::{Duty, Host, Session};
use crate::connector::gauge::{Gauge, LOCK_WAIT, is_query, level};
use crate::connector::identity::lock_name;
use crate::connector::{Error, Result, Role, own};

/// The new and old names of the replica lag column.
const SECONDS_BEHIND: [&str; 2] = ["Seconds_Behind_Source", "Seconds_Behind_Master"];

pub struct Watcher {
    session: Session,
    host: Host,
    counted: Counted,
}

/// Running totals of executed statements, split between Sterna and other clients.
#[derive(Default)]
struct Counted {
    all: u64,
    ours: u64,
    /// Statements by other clients. It can briefly be negative, because Sterna counts its own
    /// statements before the server does.
    others: i64,
}

impl Counted {
    fn add(&mut self, all: u64, ours: u64) -> u64 {
        // Ignore an interval in which the server's counter was reset (FLUSH GLOBAL STATUS).
        if self.all > 0 && all >= self.all {
            self.others += (all - self.all) as i64 - (ours - self.ours) as i64;
        }
        (self.all, self.ours) = (all, ours);
        self.others.max(0) as u64
    }
}

pub async fn open(host: &Host) -> Result<Watcher> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    let seconds = LOCK_WAIT.as_secs();
    let patience = format!("SET SESSION lock_wait_timeout = {seconds}");
    session.run(&patience).await?;
    Ok(Watcher {
        session,
        host: host.clone(),
        counted: Counted::default(),
    })
}

#[async_trait]
impl Gauge for Watcher {
    async fn level(&mut self, name: &str) -> Result<Level> {
        if is_query(name) {
            return level("the query", self.session.cell(name).await?);
        }
        let variable = match name {
            "active_sessions" => "Threads_running",
            name => name,
        };
        let sql = format!(
            "SHOW GLOBAL STATUS WHERE Variable_name = {}",
            text(variable)
        );
        let row = self.session.row(&sql).await?.unwrap_or_default();
        match row.into_iter().nth(1) {
            Some(cell) => level(variable, cell),
            None => {
                let what = format!("the server has no status variable {variable}");
                Err(Error::permanent(Code::Usage, what))
            }
        }
    }

    async fn lag(&mut self, listed: Option<&str>) -> Result<Level> {
        let wrong = |what: &str| Error::permanent(Code::Usage, what);
        if listed.is_some() {
            return Err(wrong(
                "a MySQL or MariaDB primary does not report replica lag; specify the replica \
                 by its URL",
            ));
        }
        let sql = if self.session.facts.mariadb {
            "SHOW ALL SLAVES STATUS"
        } else {
            "SHOW REPLICA STATUS"
        };
        let rows = match self.session.column(sql, &SECONDS_BEHIND).await {
            // MySQL before 8.0.22.
            Err(failed) if failed.number != 0 && !self.session.facts.mariadb => {
                let sql = "SHOW SLAVE STATUS";
                self.session.column(sql, &SECONDS_BEHIND).await?
            }
            rows => rows?,
        };
        let mut behind = None;
        for seconds in rows {
            let Some(seconds) = seconds else {
                return Err(wrong("replication is not running on the replica"));
            };
            behind = behind.max(Some(level("the replica lag", Some(seconds))?));
        }
        behind.ok_or_else(|| wrong("the server is not a replica"))
    }

    async fn read(&mut self, table: Option<&TableRef>) -> Result<bool> {
        let sql = match table {
            None => "SELECT 1".to_owned(),
            Some(table) => {
                let database = table.schema.as_deref().unwrap_or(&self.host.database);
                let name = format!("{}.{}", ident(database), ident(&table.name));
                format!("SELECT 1 FROM {name} LIMIT 1")
            }
        };
        match self.session.cell(&sql).await {
            Ok(_) => Ok(true),
            Err(failed) if failed.number == LOCK_WAIT_TIMEOUT => Ok(false),
            Err(failed) => Err(failed.into()),
        }
    }

    async fn others(&mut self) -> Result<u64> {
        let all = self
            .session
            .row("SHOW GLOBAL STATUS LIKE 'Questions'")
            .await?;
        let all = all.and_then(|row| row.into_iter().nth(1).flatten());
        let all: u64 = all.and_then(|cell| cell.parse().ok()).unwrap_or(0);
        Ok(self.counted.add(all, own::sent(&self.host.name)))
    }

    fn server(&self) -> &str {
        own::server(&self.host.name)
    }

    async fn mark(&mut self) -> Result<String> {
        let name = format!("sterna-{}", lock_name());
        let lock = format!("SELECT GET_LOCK('{name}', 0)");
        self.session.cell(&lock).await?;
        Ok(name)
    }

    async fn has(&mut self, mark: &str) -> Result<bool> {
        let asked = format!("SELECT IS_USED_LOCK({})", text(mark));
        Ok(self.session.cell(&asked).await?.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_are_seen_also_after_the_server_began_to_count_anew() {
        let mut counted = Counted::default();
        assert_eq!(counted.add(5_000, 900), 0);
        // One of Sterna's statements is still in flight.
        assert_eq!(counted.add(5_099, 1_000), 0);
        assert_eq!(counted.add(5_400, 1_100), 200);
        assert_eq!(counted.add(20, 1_200), 200);
        assert_eq!(counted.add(420, 1_300), 500);
    }
}
