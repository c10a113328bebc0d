//! Applies batches of net changes to a MySQL target. The shared `FencedApplier` orders and sends the
//! statements, and maintains the fence and checkpoints.
//!
//! `foreign_key_checks` is off, so tables can be changed in any order and nothing cascades.
//! `unique_checks` stays on.

use async_trait::async_trait;
use common::base::id::TableNo;
use common::base::limits;
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use connector_base::api::applier_tables::ApplierTables;
use connector_base::api::change_stream_and_applier::SwapGuard;
use connector_base::api::foreign_key_row_search::{RowSearch, find_table_plan};
use connector_base::api::table_alteration::SchemaAlteration;
use connector_base::shared::recovery::change_pipeline::statement::{
    PipelineSession, REQUEST_BYTES_MAX, StatementCounts,
};
use connector_base::shared::recovery::fenced_applier::{ApplyBackend, FencedApplier};
use connector_base::shared::recovery::metadata_tables::MetadataTables;
use connector_base::shared::recovery::{StatementOutput, StatementResult};
use connector_base::{ApplierRequest, Error, Result, TableSwap, TargetApplier};

pub(crate) use super::foreign_key_row_lookup::search_source;
pub(crate) use super::reload_table_swap::{drop_staging_databases, redirect_to_staging};
use super::table_applier::MysqlTableApplier;
use super::{alter_table, foreign_key_row_lookup, reload_table_swap};
use crate::catalog::inspection::existing_columns_of_each;
use crate::connection::galera;
use crate::connection::session::{MysqlHost, MysqlSession, SqlSession};
use crate::ddl::leased_session::MysqlDdlSession;
use crate::load::partition_writer;

pub(crate) fn open_applier(
    host: &MysqlHost,
    work: ApplierRequest,
    tables: ApplierTables,
) -> Result<Box<dyn TargetApplier>> {
    let sets = MysqlApplyEngine {
        host: host.clone(),
        work: work.clone(),
        tables,
    };
    Ok(Box::new(FencedApplier::new(sets, work)))
}

struct MysqlApplyEngine {
    host: MysqlHost,
    work: ApplierRequest,
    tables: ApplierTables,
}

#[async_trait]
impl PipelineSession for MysqlSession {
    async fn run_request(
        &mut self,
        sql: &str,
        deadline_ms: u64,
    ) -> StatementResult<Vec<StatementCounts>> {
        let outcomes = self.run_all(sql, deadline_ms).await?;
        let counts = outcomes.iter().map(|outcome| StatementCounts {
            rows: outcome.affected,
            warnings: outcome.warnings.into(),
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

    fn request_bytes_max(&self) -> usize {
        REQUEST_BYTES_MAX.min(self.info.max_allowed_packet / 2)
    }

    fn is_duplicate_key(error: &Error) -> bool {
        crate::error::is_duplicate_key(error)
    }
}

#[async_trait]
impl ApplyBackend for MysqlApplyEngine {
    type Session = MysqlSession;
    type Table = MysqlTableApplier;

    async fn connect(&self) -> Result<(MysqlSession, Option<MetadataTables>)> {
        partition_writer::connect_target(&self.host).await
    }

    async fn configure_session(&mut self, session: &mut MysqlSession) -> Result<()> {
        let settings: &[&str] = if session.info.mariadb {
            // Prevent the optimizer from converting a long IN list into a derived table.
            &[
                "SET SESSION in_predicate_conversion_threshold = 0",
                "SET SESSION optimizer_max_sel_arg_weight = 0",
            ]
        } else {
            &["SET SESSION range_optimizer_max_mem_size = 0"]
        };
        for setting in settings {
            // Older servers do not have these variables.
            let _ = session.run(setting).await;
        }
        galera::enable_streaming_replication(session).await?;
        crate::preflight::target_triggers::reject_triggers(session, &self.host, &self.tables).await
    }

    async fn open_tables(
        &self,
        session: &mut MysqlSession,
        tables: &[TableNo],
    ) -> Result<Vec<MysqlTableApplier>> {
        let (database, mut queries, mut writers) = (&self.host.database, Vec::new(), Vec::new());
        for no in tables {
            queries.push(MysqlTableApplier::index_query(
                database,
                find_table_plan(&self.tables, *no)?,
            ));
        }
        let indexes = session
            .run_statements(&queries, limits::TRANSFER_DEADLINE_MS)
            .await?;
        for (no, indexes) in tables.iter().zip(indexes) {
            let plan = find_table_plan(&self.tables, *no)?;
            let mut writer = MysqlTableApplier::new(database, plan, &session.info, &[]);
            writer.use_indexes(plan, &session.info, &indexes.rows);
            writers.push(writer);
        }
        Ok(writers)
    }

    async fn open_wide_tables(
        &self,
        session: &mut MysqlSession,
        tables: &[TableNo],
    ) -> Result<Vec<(TableNo, MysqlTableApplier)>> {
        let (database, mut targets, mut writers) = (&self.host.database, Vec::new(), Vec::new());
        for no in tables {
            targets.push(&find_table_plan(&self.tables, *no)?.target);
        }
        let existing = existing_columns_of_each(session, database, &targets).await?;
        for (no, mut columns) in tables.iter().zip(existing) {
            let plan = find_table_plan(&self.tables, *no)?;
            let planned = Vec::from_iter(
                plan.target
                    .columns
                    .iter()
                    .map(|column| column.name.to_lowercase()),
            );
            columns.retain(|column| {
                column.generated.is_none() && !planned.contains(&column.name.to_lowercase())
            });
            if !columns.is_empty() {
                writers.push((
                    *no,
                    MysqlTableApplier::new(database, plan, &session.info, &columns),
                ));
            }
        }
        Ok(writers)
    }

    async fn search(&self, session: &mut MysqlSession, search: &RowSearch) -> Result<RowBatch> {
        foreign_key_row_lookup::search_target(session, &self.host.database, &self.tables, search)
            .await
    }

    async fn alter_tables(
        &mut self,
        session: MysqlSession,
        alteration: &SchemaAlteration,
        is_preview: bool,
    ) -> Result<(MysqlSession, Vec<String>)> {
        let mut ddl =
            MysqlDdlSession::from_load_session(session, self.work.current.clone()).await?;
        let statements = Box::pin(alter_table::alter_tables(
            &mut ddl,
            &self.host.database,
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
        session: MysqlSession,
        tables: &[TableSwap],
        guard: &dyn SwapGuard,
    ) -> Result<MysqlSession> {
        let mut at = MysqlDdlSession::from_load_session(session, self.work.current.clone()).await?;
        reload_table_swap::swap_tables(&mut at, &self.host.database, tables, &self.tables, guard)
            .await?;
        Ok(at.session)
    }

    async fn detach(&mut self, _: &mut MysqlSession, _: &TablePlan) -> Result<()> {
        Ok(())
    }
}
