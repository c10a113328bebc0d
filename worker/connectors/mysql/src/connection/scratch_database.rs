//! Scratch databases for live drills. The session that creates one holds a user-level lock of the
//! same name.

use async_trait::async_trait;
use common::base::id::JobUid;
use connector_base::shared::connection::scratch_database::{
    CLAIM_LENGTH, ScratchServer, ScratchSession, parse_integers, scratch_job,
};
use connector_base::{Result, Role};

use super::quote::{quote_ident, quote_string};
use super::session::{MysqlHost, MysqlSession, SessionUse};

/// A session that is closed after use, so that no job inherits its settings.
pub(crate) struct MysqlScratch(MysqlSession);

impl MysqlScratch {
    pub(crate) async fn open_server(host: &MysqlHost) -> Result<MysqlScratch> {
        Ok(MysqlScratch(
            host.open_new(Role::Target, SessionUse::Ddl).await?,
        ))
    }

    pub(crate) async fn open_client(host: &MysqlHost) -> Result<MysqlScratch> {
        scratch_job(&host.database)?;
        let mut client = MysqlScratch::open_server(host).await?;
        let select_database = format!("USE {}", quote_ident(&host.database));
        for sql in [
            select_database.as_str(),
            "SET @sterna_pass = NULL, foreign_key_checks = 1, default_storage_engine = InnoDB",
            // Gap locks would make the writers deadlock.
            "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
        ] {
            client.0.run(sql).await?;
        }
        Ok(client)
    }
}

impl Drop for MysqlScratch {
    fn drop(&mut self) {
        self.0.close();
    }
}

#[async_trait]
impl ScratchServer for MysqlScratch {
    async fn create_database(&mut self, name: &str) -> Result<()> {
        let claim = format!("DO GET_LOCK({}, 0)", quote_string(name));
        self.0.run(&claim).await?;
        let create = format!("CREATE DATABASE {}", quote_ident(name));
        self.0.run(&create).await?;
        Ok(())
    }

    async fn unclaimed_databases(&mut self) -> Result<Vec<String>> {
        let sql = format!(
            "SELECT schema_name FROM information_schema.schemata \
             WHERE IS_FREE_LOCK(LEFT(schema_name, {CLAIM_LENGTH}))"
        );
        let rows = self.0.query_rows(&sql).await?;
        Ok(rows.into_iter().flatten().flatten().collect())
    }

    async fn jobs_with_metadata(&mut self) -> Result<Vec<JobUid>> {
        let sql = "SELECT table_name FROM information_schema.columns \
                   WHERE table_schema = 'sterna' AND column_name = 'job'";
        let mut jobs = Vec::new();
        for table in self.0.query_rows(sql).await?.concat() {
            let table = quote_ident(&table.unwrap_or_default());
            let sql = format!("SELECT DISTINCT job FROM sterna.{table}");
            let rows = self.0.query_rows(&sql).await?;
            jobs.extend(rows.into_iter().flatten().flatten().map(JobUid));
        }
        Ok(jobs)
    }

    async fn drop_database(&mut self, name: &str) -> Result<()> {
        scratch_job(name)?;
        let sql = format!("DROP DATABASE IF EXISTS {}", quote_ident(name));
        self.0.run(&sql).await?;
        Ok(())
    }
}

#[async_trait]
impl ScratchSession for MysqlScratch {
    async fn run_sql(&mut self, sql: &str) -> Result<Vec<i64>> {
        parse_integers(&self.0.query_rows(sql).await?)
    }

    fn generated_key_type(&self) -> &'static str {
        "BIGINT NOT NULL AUTO_INCREMENT"
    }

    async fn select_shard(&mut self, index: usize, shards: usize) -> Result<()> {
        let offset = index + 1;
        let sql =
            format!("SET auto_increment_increment = {shards}, auto_increment_offset = {offset}");
        self.0.run(&sql).await?;
        Ok(())
    }
}
