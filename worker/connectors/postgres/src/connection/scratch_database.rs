//! Scratch databases for live drills. The session that creates one takes its name as
//! `application_name`, which every role can see from every database.

use async_trait::async_trait;
use common::base::limits::TRANSFER_DEADLINE_MS;
use connector_base::shared::connection::scratch_database::{
    CLAIM_LENGTH, ScratchServer, ScratchSession, parse_integers, scratch_job,
};
use connector_base::{Result, Role};

use super::quote::{ident, quote_literal};
use super::session::{PgEndpoint, PgPurpose, PgSession};

/// A session that is closed after use, so that no job inherits its settings.
pub(crate) struct PgScratch(PgSession);

impl PgScratch {
    pub(crate) async fn open_server(host: &PgEndpoint) -> Result<PgScratch> {
        Ok(PgScratch(
            host.open_new(Role::Target, PgPurpose::Ddl).await?,
        ))
    }

    pub(crate) async fn open_client(host: &PgEndpoint) -> Result<PgScratch> {
        scratch_job(&host.database)?;
        let mut client = PgScratch::open_server(host).await?;
        let schema = ident(&host.schema);
        let setup = format!(
            "RESET sterna.pass; SET application_name = 'drill'; \
             SET search_path = {schema}; CREATE SCHEMA IF NOT EXISTS {schema}"
        );
        client.0.run(&setup).await?;
        Ok(client)
    }
}

impl Drop for PgScratch {
    fn drop(&mut self) {
        self.0.close();
    }
}

#[async_trait]
impl ScratchServer for PgScratch {
    async fn create_database(&mut self, name: &str) -> Result<()> {
        let claim = format!("SET application_name = {}", quote_literal(name));
        self.0.run(&claim).await?;
        // template1 may have tables and sessions. Before version 15, this waits for a checkpoint.
        let create = format!("CREATE DATABASE {} TEMPLATE template0", ident(name));
        self.0.run_within(&create, TRANSFER_DEADLINE_MS).await?;
        Ok(())
    }

    async fn unclaimed_databases(&mut self) -> Result<Vec<String>> {
        let sql = format!(
            "SELECT d.datname::text FROM pg_catalog.pg_database d WHERE \
             pg_catalog.pg_has_role(d.datdba, 'USAGE') AND NOT EXISTS (SELECT FROM \
             pg_catalog.pg_stat_activity a WHERE pg_catalog.left(a.application_name, {CLAIM_LENGTH}) \
             = pg_catalog.left(d.datname::text, {CLAIM_LENGTH}))"
        );
        let rows = self.0.rows(&sql).await?;
        Ok(rows.into_iter().flatten().flatten().collect())
    }

    async fn drop_database(&mut self, name: &str) -> Result<()> {
        scratch_job(name)?;
        let sql = format!("DROP DATABASE IF EXISTS {}", ident(name));
        self.0.run_within(&sql, TRANSFER_DEADLINE_MS).await?;
        Ok(())
    }
}

#[async_trait]
impl ScratchSession for PgScratch {
    async fn run_sql(&mut self, sql: &str) -> Result<Vec<i64>> {
        parse_integers(&self.0.rows(sql).await?)
    }
}
