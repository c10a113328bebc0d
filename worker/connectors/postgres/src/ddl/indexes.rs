//! Creates the missing primary keys and indexes of loaded tables, and gathers their statistics. The
//! statements for several tables are sent together; errors are explained only for a single table.

use std::collections::BTreeMap;

use common::base::fault_injection::Fault;
use common::base::remedy::{Action, Remedy};
use common::plan::TablePlan;
use common::sql::lexer::Syntax;
use connector_base::shared::fault_injection;
use connector_base::{Error, Result};

use super::{DdlSession, existing_relations, moved_rows, query_each_relation, sql_builder};
use crate::connection::quote::ident;
use crate::connection::version::Feature;
use crate::error::PgError;

/// Creates the primary keys that the tables lack.
pub(crate) async fn create_primary_keys(
    ddl: &mut DdlSession,
    tables: &[TablePlan],
    is_sync: bool,
) -> Result<()> {
    let names = sql_builder::qualified_table_names(tables, &ddl.schema);
    let query = "SELECT 1 FROM pg_catalog.pg_index WHERE indisprimary AND indrelid = t.oid";
    let existing = query_each_relation(&mut ddl.session, &names, query).await?;
    let mut statements = Vec::new();
    for (table, keys) in tables.iter().zip(existing) {
        if keys.is_empty() {
            let lost =
                is_sync.then(|| sql_builder::restore_primary_key_sql(&table.target, &ddl.schema));
            statements.extend(sql_builder::add_primary_key_sql(table, &ddl.schema).or(lost));
        }
    }
    let added = match (tables, statements.as_slice()) {
        ([table], [add_key]) => {
            moved_rows::add_key_removing_copies(ddl, table, add_key, is_sync).await
        }
        _ => ddl.execute_each(&statements).await,
    };
    added.map_err(|failed| {
        let shorten = "shorten the long keys on the source or exclude the table with -x";
        with_key_size_remedy(failed, Remedy::step(shorten).then(Action::Recreate))
    })
}

/// Creates the indexes that the tables lack.
pub(crate) async fn create_indexes(ddl: &mut DdlSession, tables: &[TablePlan]) -> Result<()> {
    let names = sql_builder::qualified_table_names(tables, &ddl.schema);
    let query = "SELECT c.relname FROM pg_catalog.pg_index i JOIN pg_catalog.pg_class c ON c.oid = \
                 i.indexrelid WHERE i.indrelid = t.oid";
    let existing = query_each_relation(&mut ddl.session, &names, query).await?;
    let mut missing = Vec::new();
    for (table, existing) in tables.iter().zip(existing) {
        let planned = sql_builder::index_statements(table, ddl.same_engine, &ddl.schema);
        missing.extend(
            planned
                .into_iter()
                .filter(|index| !existing.contains(&index.name)),
        );
    }
    if tables.len() > 1 {
        let statements = Vec::from_iter(missing.into_iter().map(|index| index.create));
        ddl.execute_each(&statements).await?;
        return fault_injection::point(Fault::IndexMidway).await;
    }
    for index in missing {
        let created = ddl.execute(&index.create).await;
        let manual_step = format!(
            "create index {} manually on the target, using md5() of the long columns",
            ident(&index.name)
        );
        let remedy = Remedy::on_target(manual_step).then(Action::Resume);
        created.map_err(|failed| with_key_size_remedy(failed, remedy))?;
        fault_injection::point(Fault::IndexMidway).await?;
    }
    Ok(())
}

/// Attaches the unattached indexes of the table partitions among `tables` to their parent indexes,
/// where both exist. The tasks of a partition and of its parent both call this after creating their
/// own indexes, so the later one finds both.
pub(crate) async fn attach_indexes(ddl: &mut DdlSession, tables: &[TablePlan]) -> Result<()> {
    let mut by_index = BTreeMap::new();
    for table in tables {
        for index in sql_builder::index_statements(table, ddl.same_engine, &ddl.schema) {
            if let Some(attach) = index.attach
                && let Some((parent, child)) = attached_index_names(&attach)
            {
                by_index.insert(child, (parent, attach));
            }
        }
    }
    let parents = by_index
        .values()
        .map(|(parent, _)| parent.clone())
        .collect();
    let parents = existing_relations(&mut ddl.session, parents).await?;
    by_index.retain(|_, (parent, _)| parents.contains(parent));
    let names = Vec::from_iter(by_index.keys().cloned());
    let query = "SELECT 1 FROM pg_catalog.pg_class c WHERE c.oid = t.oid AND NOT c.relispartition";
    let unattached = query_each_relation(&mut ddl.session, &names, query).await?;
    let mut statements = Vec::new();
    for ((_, attach), unattached) in by_index.into_values().zip(unattached) {
        if !unattached.is_empty() {
            statements.push(attach);
        }
    }
    Ok(ddl.execute_each(&statements).await?)
}

/// Returns the two names in `ALTER INDEX parent ATTACH PARTITION child`.
fn attached_index_names(attach: &str) -> Option<(String, String)> {
    const KEYWORDS: &str = " ATTACH PARTITION ";
    let names = attach.strip_prefix("ALTER INDEX ")?;
    let (parent, rest) = names.split_at(Syntax::STANDARD.find(names, " ")?);
    Some((parent.to_owned(), rest.strip_prefix(KEYWORDS)?.to_owned()))
}

/// Gathers planner statistics. The server uses one transaction per table, and skips the tables that
/// the role does not own.
pub(crate) async fn analyze(ddl: &mut DdlSession, tables: &[TablePlan]) -> Result<()> {
    let names = sql_builder::qualified_table_names(tables, &ddl.schema);
    let separator = if ddl.session.server.has(Feature::AnalyzeList) {
        ", "
    } else {
        "; ANALYZE "
    };
    Ok(ddl
        .execute(&format!("ANALYZE {}", names.join(separator)))
        .await?)
}

/// Adds `remedy` if the error is an exceeded size limit. A B-tree entry holds about
/// 2,700 bytes, whereas other engines hash or truncate longer keys.
fn with_key_size_remedy(failed: PgError, remedy: Remedy) -> Error {
    const PROGRAM_LIMIT_EXCEEDED: &str = "54000";
    let mut error = failed.error;
    if failed.sqlstate == PROGRAM_LIMIT_EXCEEDED {
        error.failure = error.failure.remedy(remedy);
    }
    error
}
