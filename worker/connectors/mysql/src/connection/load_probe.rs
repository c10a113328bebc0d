//! Measures server load, replica lag and the activity of other clients for throttling.

use async_trait::async_trait;
use common::base::error_code::Code;
use common::schema::TableRef;
use common::throttle::MetricValue;
use connector_base::api::database_identity::random_lock_id;
use connector_base::api::load_probe::{
    LoadProbe, PROBE_LOCK_TIMEOUT, is_query, parse_load_level, single_read, without_server_message,
};
use connector_base::shared::connection::own_statement_counts;
use connector_base::{Error, Result, Role};

use super::quote::{quote_ident, text_literal};
use super::session::{MysqlHost, MysqlSession, SessionUse};
use crate::error::LOCK_WAIT_TIMEOUT;

/// The new and old names of the replica lag column.
const SECONDS_BEHIND: [&str; 2] = ["Seconds_Behind_Source", "Seconds_Behind_Master"];

pub(crate) struct MysqlLoadProbe {
    session: MysqlSession,
    host: MysqlHost,
    statements: StatementCounts,
}

/// Running totals of executed statements, split between Sterna and other clients.
#[derive(Default)]
struct StatementCounts {
    all: u64,
    sterna: u64,
    /// Statements by other clients. It can briefly be negative, because Sterna counts its own
    /// statements before the server does.
    others: i64,
}

impl StatementCounts {
    fn add(&mut self, all: u64, sterna: u64) -> u64 {
        // Ignore an interval in which the server's counter was reset (FLUSH GLOBAL STATUS).
        if self.all > 0 && all >= self.all {
            self.others += (all - self.all) as i64 - (sterna - self.sterna) as i64;
        }
        (self.all, self.sterna) = (all, sterna);
        self.others.max(0) as u64
    }
}

pub(crate) async fn open_load_probe(host: &MysqlHost) -> Result<MysqlLoadProbe> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let seconds = PROBE_LOCK_TIMEOUT.as_secs();
    let patience = format!("SET SESSION lock_wait_timeout = {seconds}");
    session.run(&patience).await?;
    Ok(MysqlLoadProbe {
        session,
        host: host.clone(),
        statements: StatementCounts::default(),
    })
}

#[async_trait]
impl LoadProbe for MysqlLoadProbe {
    async fn level(&mut self, name: &str) -> Result<MetricValue> {
        if is_query(name) {
            let query = single_read(name)?;
            self.session.run("START TRANSACTION READ ONLY").await?;
            let value = self.session.query_value(query).await;
            self.session.run("ROLLBACK").await?;
            return parse_load_level(
                "the query",
                value.map_err(|failed| without_server_message(failed.error))?,
            );
        }
        let variable = match name {
            "active_sessions" => "Threads_running",
            name => name,
        };
        let sql = format!(
            "SHOW GLOBAL STATUS WHERE Variable_name = {}",
            text_literal(variable)
        );
        let row = self.session.query_row(&sql).await?.unwrap_or_default();
        match row.into_iter().nth(1) {
            Some(cell) => parse_load_level(variable, cell),
            None => {
                let what = format!("the server has no status variable {variable}");
                Err(Error::permanent(Code::Usage, what))
            }
        }
    }

    async fn lag(&mut self, listed: Option<&str>) -> Result<MetricValue> {
        let wrong = |what: &str| Error::permanent(Code::Usage, what);
        if listed.is_some() {
            return Err(wrong(
                "a MySQL or MariaDB primary does not report replica lag; specify the replica \
                 by its URL",
            ));
        }
        let sql = if self.session.info.mariadb {
            "SHOW ALL SLAVES STATUS"
        } else {
            "SHOW REPLICA STATUS"
        };
        let rows = match self.session.query_column(sql, &SECONDS_BEHIND).await {
            // MySQL before 8.0.22.
            Err(failed) if failed.number != 0 && !self.session.info.mariadb => {
                let sql = "SHOW SLAVE STATUS";
                self.session.query_column(sql, &SECONDS_BEHIND).await?
            }
            rows => rows?,
        };
        let mut behind = None;
        for seconds in rows {
            let Some(seconds) = seconds else {
                return Err(wrong("replication is not running on the replica"));
            };
            behind = behind.max(Some(parse_load_level("the replica lag", Some(seconds))?));
        }
        behind.ok_or_else(|| wrong("the server is not a replica"))
    }

    async fn read(&mut self, table: Option<&TableRef>) -> Result<bool> {
        let sql = match table {
            None => "SELECT 1".to_owned(),
            Some(table) => {
                let database = table.schema.as_deref().unwrap_or(&self.host.database);
                let name = format!("{}.{}", quote_ident(database), quote_ident(&table.name));
                format!("SELECT 1 FROM {name} LIMIT 1")
            }
        };
        match self.session.query_value(&sql).await {
            Ok(_) => Ok(true),
            Err(failed) if failed.number == LOCK_WAIT_TIMEOUT => Ok(false),
            Err(failed) => Err(failed.into()),
        }
    }

    async fn others(&mut self) -> Result<u64> {
        let all = self
            .session
            .query_row("SHOW GLOBAL STATUS LIKE 'Questions'")
            .await?;
        let all = all.and_then(|row| row.into_iter().nth(1).flatten());
        let all: u64 = all.and_then(|cell| cell.parse().ok()).unwrap_or(0);
        Ok(self
            .statements
            .add(all, own_statement_counts::statement_count(&self.host.name)))
    }

    fn server(&self) -> &str {
        own_statement_counts::server_address(&self.host.name)
    }

    async fn mark(&mut self) -> Result<String> {
        let name = format!("sterna-{}", random_lock_id());
        let lock = format!("SELECT GET_LOCK('{name}', 0)");
        self.session.query_value(&lock).await?;
        Ok(name)
    }

    async fn has(&mut self, marker: &str) -> Result<bool> {
        let sql = format!("SELECT IS_USED_LOCK({})", text_literal(marker));
        Ok(self.session.query_value(&sql).await?.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_other_clients_across_a_counter_reset() {
        let mut counted = StatementCounts::default();
        assert_eq!(counted.add(5_000, 900), 0);
        // One of Sterna's statements is still in flight.
        assert_eq!(counted.add(5_099, 1_000), 0);
        assert_eq!(counted.add(5_400, 1_100), 200);
        assert_eq!(counted.add(20, 1_200), 200);
        assert_eq!(counted.add(420, 1_300), 500);
    }
}
