//! Applies CDC changes to a PostgreSQL target in batches. Rows are deleted and updated through a
//! VALUES list, and inserted with INSERT, or with COPY if there are very many. The shared
//! [`FencedApplier`] handles step order, fencing and checkpoints.
//!
//! The session uses `session_replication_role = replica`, which disables triggers and foreign key
//! checks, so tables can be changed in any order. That setting also disables deferrable unique
//! constraints; on tables that have one, duplicates are detected by counting the rows with the
//! inserted keys.

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::TableNo;
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::ported_object::ON_UPDATE_TRIGGER_PREFIX;
use connector_base::api::applier_tables::ApplierTables;
use connector_base::api::change_stream_and_applier::SwapGuard;
use connector_base::api::foreign_key_row_search::{RowSearch, find_table_plan};
use connector_base::api::table_alteration::SchemaAlteration;
use connector_base::api::write_block::BLOCK_TRIGGER_PREFIX;
use connector_base::shared::recovery::change_pipeline::statement::{
    PipelineSession, StatementCounts,
};
use connector_base::shared::recovery::fenced_applier::{ApplyBackend, FencedApplier};
use connector_base::shared::recovery::metadata_tables::MetadataTables;
use connector_base::shared::recovery::{StatementOutput, StatementResult};
use connector_base::{ApplierRequest, Error, Result, TableSwap, TargetApplier};

pub(crate) use super::reload_table_swap::drop_staging_schemas;
use super::table_applier::TableApplier;
use super::{alter_table, foreign_key_row_lookup, reload_table_swap};
use crate::connection::quote::quote_literal;
use crate::connection::session::{PgEndpoint, PgSession};
use crate::connection::version::Feature;
use crate::cutover::target_write_detection;
use crate::ddl::DdlSession;
use crate::ddl::initial_privileges::InitialPrivileges;
use crate::error::PgError;
use crate::load::partition_writer;

pub(crate) fn open_applier(
    host: &PgEndpoint,
    work: ApplierRequest,
    tables: ApplierTables,
) -> Result<Box<dyn TargetApplier>> {
    let sets = PostgresApplier {
        host: host.clone(),
        work: work.clone(),
        tables,
        fires_triggers: false,
    };
    Ok(Box::new(FencedApplier::new(sets, work)))
}

struct PostgresApplier {
    host: PgEndpoint,
    work: ApplierRequest,
    tables: ApplierTables,
    /// Whether the role may not set `session_replication_role`.
    fires_triggers: bool,
}

impl PostgresApplier {
    fn ddl_session(&self, session: PgSession, same_engine: bool) -> DdlSession {
        DdlSession {
            session,
            privileges: InitialPrivileges::new(&self.host),
            lease: self.work.current.clone(),
            schema: self.host.schema.clone(),
            same_engine,
        }
    }

    fn plans(&self, tables: &[TableNo]) -> Result<Vec<&TablePlan>> {
        tables
            .iter()
            .map(|no| find_table_plan(&self.tables, *no))
            .collect()
    }
}

#[async_trait]
impl PipelineSession for PgSession {
    async fn run_request(
        &mut self,
        sql: &str,
        deadline_ms: u64,
    ) -> StatementResult<Vec<StatementCounts>> {
        let outputs = self.run_joined(&[sql], sql, deadline_ms).await?;
        let counts = outputs.iter().map(|output| StatementCounts {
            rows: output.affected,
            warnings: 0,
        });
        Ok(counts.collect())
    }

    async fn run_lookups(
        &mut self,
        queries: &[String],
        deadline_ms: u64,
    ) -> StatementResult<Vec<StatementOutput>> {
        Ok(self.run_statements(queries, deadline_ms).await?)
    }

    fn is_duplicate_key(error: &Error) -> bool {
        crate::error::is_duplicate_key(error)
    }
}

/// Fails if a job table has an enabled trigger or foreign key. Called when the role is not allowed
/// to set `session_replication_role`.
async fn ensure_no_triggers(
    session: &mut PgSession,
    host: &PgEndpoint,
    tables: &[&TablePlan],
) -> Result<()> {
    let names = tables.iter().map(|plan| {
        let table = &plan.target;
        let schema = host.schema_of(table.schema.as_deref());
        quote_literal(&crate::connection::quote::qualified(schema, &table.name))
    });
    let names = names.collect::<Vec<_>>().join(", ");
    let sql = format!(
        "SELECT g.tgrelid::regclass::text FROM pg_catalog.pg_trigger g JOIN pg_catalog.pg_proc p \
         ON p.oid = g.tgfoid WHERE g.tgenabled IN ('O', 'R') AND p.proname <> 'unique_key_recheck' \
         AND g.tgname !~ '^({BLOCK_TRIGGER_PREFIX}|{ON_UPDATE_TRIGGER_PREFIX})' AND g.tgrelid = ANY (ARRAY(SELECT to_regclass(n) FROM unnest(ARRAY[{names}]::text[]) n)) \
         LIMIT 1"
    );
    let Some(table) = session.scalar(&sql).await? else {
        return Ok(());
    };
    let what = format!(
        "table {table} has foreign keys or triggers that would fire again for replicated \
         changes, and the target user lacks the privilege to disable them with \
         session_replication_role"
    );
    let mut error = Error::permanent(Code::Privileges, what);
    let user = crate::connection::quote::ident(&host.options.user);
    error
        .failure
        .fixes
        .push(if session.server.has(Feature::ParameterPrivileges) {
            format!("GRANT SET ON PARAMETER session_replication_role TO {user}")
        } else {
            format!("ALTER ROLE {user} SUPERUSER; -- required before PostgreSQL 15")
        });
    Err(error)
}

#[async_trait]
impl ApplyBackend for PostgresApplier {
    type Session = PgSession;
    type Table = TableApplier;

    async fn connect(&self) -> Result<(PgSession, Option<MetadataTables>)> {
        partition_writer::connect_target(&self.host).await
    }

    async fn configure_session(&mut self, session: &mut PgSession) -> Result<()> {
        let quiet: std::result::Result<u64, PgError> =
            session.run("SET session_replication_role = replica").await;
        match quiet {
            Ok(_) => Ok(()),
            Err(failed) if failed.error.failure.code == Code::Privileges => {
                self.fires_triggers = true;
                Ok(())
            }
            Err(failed) => Err(failed.into()),
        }
    }

    async fn open_tables(
        &self,
        session: &mut PgSession,
        tables: &[TableNo],
    ) -> Result<Vec<TableApplier>> {
        let plans = self.plans(tables)?;
        if self.fires_triggers && !plans.is_empty() {
            ensure_no_triggers(session, &self.host, &plans).await?;
        }
        TableApplier::open_all(session, &self.host, &plans).await
    }

    async fn open_wide_tables(
        &self,
        session: &mut PgSession,
        tables: &[TableNo],
    ) -> Result<Vec<(TableNo, TableApplier)>> {
        // This also detects a new foreign key, which would cascade the delete of a reinserted row.
        let writers = self.open_tables(session, tables).await?;
        let numbered = tables.iter().zip(writers);
        Ok(numbered
            .filter_map(|(no, writer)| Some((*no, writer.into_wide()?)))
            .collect())
    }

    async fn search(&self, session: &mut PgSession, search: &RowSearch) -> Result<RowBatch> {
        foreign_key_row_lookup::search_rows(session, &self.host, &self.tables, search).await
    }

    fn fence_increment(session: &PgSession, changed: &[&TableApplier]) -> String {
        let names = changed.iter().map(|table| table.name());
        target_write_detection::transaction_writes_sql(session, names)
    }

    async fn alter_tables(
        &mut self,
        session: PgSession,
        alteration: &SchemaAlteration,
        is_preview: bool,
    ) -> Result<(PgSession, Vec<String>)> {
        let mut ddl = self.ddl_session(session, false);
        let statements = Box::pin(alter_table::alter_tables(
            &mut ddl,
            &self.host,
            (alteration, &self.tables[..]),
            is_preview,
        ))
        .await?;
        if !is_preview {
            self.tables.adopt(alteration);
        }
        Ok((ddl.session, statements))
    }

    async fn swap_tables(
        &mut self,
        session: PgSession,
        tables: &[TableSwap],
        guard: &dyn SwapGuard,
    ) -> Result<PgSession> {
        let same_engine = tables.iter().any(|swap| swap.table.keeps_definition());
        let mut at = self.ddl_session(session, same_engine);
        reload_table_swap::swap_tables(&mut at, tables, &self.tables, guard).await?;
        Ok(at.session)
    }

    async fn detach(&mut self, session: &mut PgSession, partition: &TablePlan) -> Result<()> {
        alter_table::detach_from_parents(session, &partition.target, &self.host.schema).await
    }
}
