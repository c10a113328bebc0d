//! Replaces target tables with their reloaded staging tables.
//!
//! A single `RENAME TABLE` swaps all tables. The statement is atomic even if the server crashes, so
//! readers see either the old tables or the new ones.

use common::base::error_code::ErrorClass;
use common::base::fault_injection::Fault;
use common::plan::TablePlan;
use common::schema::TableSchema;
use common::spec::job::ReloadSpec;
use connector_base::api::change_stream_and_applier::SwapGuard;
use connector_base::shared::fault_injection;
use connector_base::shared::target_only::Replacement;
use connector_base::{Error, Result, TableSwap};

use crate::connection::quote::{database_of, quote_ident, table_name, text_literal};
use crate::connection::session::MysqlSession;
use crate::cutover;
use crate::ddl::leased_session::MysqlDdlSession;
use crate::ddl::{sql_builder, target_only};
use crate::error::INVALID_FK_REFERENCE;

/// Suffix of the database that holds replaced tables until they are dropped. They cannot share a
/// database with the staging tables, which use the same constraint names: foreign key names, and in
/// MySQL also CHECK names, are unique per database.
const OLD_DATABASE_SUFFIX: &str = "_old";

/// Redirects the planned target tables to the staging database of the reload.
pub(crate) fn redirect_to_staging(tables: &mut [TablePlan], reload: &ReloadSpec) {
    for plan in tables {
        plan.target.schema = Some(reload.schema(plan.target.schema.as_deref()));
    }
}

/// Swaps the staging tables into place and drops the replaced tables. `plans` lists all tables of the
/// job.
pub(super) async fn swap_tables(
    ddl: &mut MysqlDdlSession,
    database: &str,
    tables: &[TableSwap],
    plans: &[TablePlan],
    guard: &dyn SwapGuard,
) -> Result<()> {
    // A refusal must precede the removal of any write block.
    for swap in tables {
        if let Some(table) = Replacement::of_swap(plans, swap)
            && storage_engine(&mut ddl.session, database, &swap.beside)
                .await?
                .is_some()
        {
            target_only::complete_staging_table(ddl, database, table).await?;
        }
    }
    let mut moves = Vec::new();
    for (index, swap) in tables.iter().enumerate() {
        let create = sql_builder::create_database_sql(&old_database_name(database, swap));
        ddl.run_ddl(&create).await?;
        let staging = table_name(database, &swap.beside.target);
        if storage_engine(&mut ddl.session, database, &swap.beside)
            .await?
            .is_none()
        {
            continue;
        }
        if ddl.session.host().selection.is_some() {
            // The table may be the first one of a new database.
            ddl.run_ddl(&sql_builder::create_database_sql(database_of(
                database,
                &swap.table.target,
            )))
            .await?;
        }
        drop_conflicting_constraints(ddl, database, swap).await?;
        let table = table_name(database, &swap.table.target);
        if let Some(engine) = storage_engine(&mut ddl.session, database, &swap.table).await? {
            // Only reverse replication recreates objects, and only InnoDB keeps foreign keys.
            if swap.recreated.is_some() && swap.table.target.foreign_keys.is_empty() {
                restore_engine(ddl, &staging, &engine).await?;
            }
            let schema = database_of(database, &swap.table.target);
            let name = &swap.table.target.name;
            for drop in cutover::drop_trigger_statements(&mut ddl.session, schema, name).await? {
                ddl.run_ddl(&drop).await?;
            }
            moves.push(format!(
                "{table} TO {}",
                qualified_old_name(database, index, swap)
            ));
        }
        moves.push(format!("{staging} TO {table}"));
    }
    if !moves.is_empty() {
        ddl.run_ddl(&format!("RENAME TABLE {}", moves.join(", ")))
            .await?;
    }
    fault_injection::point(Fault::JoinMidway).await?;
    drop_replaced_tables(ddl, database, tables, plans, guard)
        .await
        .map_err(|error| Error {
            // The swap has already happened, so only a retry can finish the cleanup.
            class: ErrorClass::Transient,
            ..error
        })
}

/// Gives a staging table the storage engine of the table that it replaces, unless its new definition
/// rules that out. Reverse replication reloads such a table from its InnoDB copy.
async fn restore_engine(ddl: &mut MysqlDdlSession, staging: &str, engine: &str) -> Result<()> {
    // Other engines may keep their rows elsewhere, or not at all.
    if !["Aria", "MEMORY", "MyISAM"].contains(&engine) {
        return Ok(());
    }
    let sql = format!("ALTER TABLE {staging} ENGINE = {engine}");
    match ddl.run_ddl(&sql).await {
        Err(failed) if failed.number != 0 && failed.error.class == ErrorClass::Permanent => {
            tracing::warn!(staging, engine, error = %failed.error, "a reloaded table keeps InnoDB");
            Ok(())
        }
        altered => Ok(altered?),
    }
}

/// Drops constraints of the job's leftover tables whose names would collide with those of the
/// staging table.
async fn drop_conflicting_constraints(
    ddl: &mut MysqlDdlSession,
    database: &str,
    swap: &TableSwap,
) -> Result<()> {
    let (new, table) = (&swap.beside.target, &swap.table.target);
    let schema = database_of(database, table);
    // In MariaDB, CHECK names are scoped to the table and may equal a column name.
    let kinds = if ddl.session.info.mariadb {
        "'FOREIGN KEY'"
    } else {
        "'FOREIGN KEY', 'CHECK'"
    };
    for old in swap.left.iter() {
        if database_of(database, old) != schema || old.name == table.name {
            continue;
        }
        let sql = format!(
            "SELECT o.constraint_type, o.constraint_name FROM information_schema.table_constraints o JOIN \
             information_schema.table_constraints n ON n.constraint_type = o.constraint_type AND \
             n.constraint_name = o.constraint_name WHERE o.table_schema = {} AND o.table_name = {} AND \
             n.table_schema = {} AND n.table_name = {} AND o.constraint_type IN ({kinds})",
            text_literal(schema),
            text_literal(&old.name),
            text_literal(database_of(database, new)),
            text_literal(&new.name)
        );
        for row in ddl.session.query_rows(&sql).await? {
            let cells: Vec<String> = row.into_iter().flatten().collect();
            let [kind, name] = cells.as_slice() else {
                continue;
            };
            let (old, name) = (table_name(database, old), quote_ident(name));
            ddl.run_ddl(&format!("ALTER TABLE {old} DROP {kind} {name}"))
                .await?;
        }
    }
    Ok(())
}

/// Drops the replaced tables and redirects the foreign keys that referenced them to the new tables.
async fn drop_replaced_tables(
    ddl: &mut MysqlDdlSession,
    database: &str,
    tables: &[TableSwap],
    plans: &[TablePlan],
    guard: &dyn SwapGuard,
) -> Result<()> {
    for (index, swap) in tables.iter().enumerate() {
        let old = qualified_old_name(database, index, swap);
        // MariaDB cannot rename a locked table, and renaming it back would lose newer writes.
        let (schema, name) = (old_database_name(database, swap), old_table_name(index));
        if let Some(copy) = guard.check_replaced(swap, &schema, &name).await? {
            let live_schema = quote_ident(database_of(database, &swap.table.target));
            let copy = format!("{live_schema}.{}", quote_ident(&copy));
            ddl.run_ddl(&format!("DROP TABLE IF EXISTS {copy}")).await?;
            ddl.run_ddl(&format!("CREATE TABLE {copy} AS SELECT * FROM {old}"))
                .await?;
        }
        ddl.run_ddl(&format!("DROP TABLE IF EXISTS {old}")).await?;
        // Referencing foreign keys followed the rename of the old table. Renaming the new table to
        // that name and back, in one statement, moves them to the new table.
        let table = table_name(database, &swap.table.target);
        let adopt = format!("RENAME TABLE {table} TO {old}, {old} TO {table}");
        while let Err(failed) = ddl.run_ddl(&adopt).await {
            let mut drops = Vec::new();
            if INVALID_FK_REFERENCE.contains(&failed.number) {
                drops =
                    obsolete_foreign_key_drops(&mut ddl.session, database, (index, tables), plans)
                        .await?;
            }
            if drops.is_empty() {
                return Err(failed.into());
            }
            for drop in drops {
                ddl.run_ddl(&drop).await?;
            }
        }
    }
    Ok(())
}

/// Returns statements that drop possibly obsolete foreign keys to the replaced table at index
/// `index`: those of tables that are no longer replicated (dropped or awaiting a reload) and of
/// tables that no longer reference it.
///
/// Used only when some foreign key is incompatible with the new table, for example after a key type
/// change. MariaDB does not report which one.
async fn obsolete_foreign_key_drops(
    session: &mut MysqlSession,
    database: &str,
    (index, tables): (usize, &[TableSwap]),
    plans: &[TablePlan],
) -> Result<Vec<String>> {
    let swap = &tables[index];
    let is_new = |table: &&TableSchema| {
        tables
            .iter()
            .any(|new| new.table.target.place() == table.place())
    };
    let is_loose = |table: &&TableSchema| {
        let mut keys = table.foreign_keys.iter();
        keys.all(|key| {
            !key.references_table
                .eq_ignore_ascii_case(&swap.table.target.name)
        })
    };
    let loose = plans.iter().map(|plan| &plan.target).filter(is_loose);
    let outdated: Vec<&TableSchema> = { swap.left.iter().chain(loose) }
        .filter(|table| !is_new(table))
        .collect();
    let sql = format!(
        "SELECT constraint_schema, table_name, constraint_name FROM information_schema.referential_constraints \
         WHERE unique_constraint_schema = {} AND referenced_table_name = {}",
        text_literal(&old_database_name(database, swap)),
        text_literal(&old_table_name(index))
    );
    let drop = |row: Vec<Option<String>>| {
        let [Some(schema), Some(name), Some(key)] = row.as_slice() else {
            return None;
        };
        // The server may store names in lower case.
        let table = outdated.iter().find(|table| {
            database_of(database, table).eq_ignore_ascii_case(schema)
                && table.name.eq_ignore_ascii_case(name)
        })?;
        Some(format!(
            "ALTER TABLE {} DROP FOREIGN KEY {}",
            table_name(database, table),
            quote_ident(key)
        ))
    };
    Ok(session
        .query_rows(&sql)
        .await?
        .into_iter()
        .filter_map(drop)
        .collect())
}

fn old_database_name(database: &str, exchange: &TableSwap) -> String {
    format!(
        "{}{OLD_DATABASE_SUFFIX}",
        database_of(database, &exchange.beside.target)
    )
}

/// Returns the quoted, qualified name that a replaced table has until it is dropped.
fn qualified_old_name(database: &str, index: usize, swap: &TableSwap) -> String {
    let schema = old_database_name(database, swap);
    format!(
        "{}.{}",
        quote_ident(&schema),
        quote_ident(&old_table_name(index))
    )
}

fn old_table_name(index: usize) -> String {
    format!("sterna_old_{index}")
}

/// Returns the storage engine of a target table, or `None` if it does not exist.
async fn storage_engine(
    session: &mut MysqlSession,
    database: &str,
    plan: &TablePlan,
) -> Result<Option<String>> {
    let sql = format!(
        "SELECT COALESCE(engine, 'InnoDB') FROM information_schema.tables \
         WHERE table_schema = {} AND table_name = {}",
        text_literal(database_of(database, &plan.target)),
        text_literal(&plan.target.name)
    );
    Ok(session.query_value(&sql).await?)
}

/// Drops all staging databases whose names start with the prefix `prefix`.
pub(crate) async fn drop_staging_databases(session: &mut MysqlSession, prefix: &str) -> Result<()> {
    let sql = format!(
        "SELECT schema_name FROM information_schema.schemata WHERE LEFT(schema_name, {}) = {}",
        prefix.len(),
        text_literal(prefix)
    );
    for row in session.query_rows(&sql).await? {
        for name in row.into_iter().flatten() {
            let drop = format!("DROP DATABASE IF EXISTS {}", quote_ident(&name));
            session
                .run_with_timeout(&drop, common::base::limits::DDL_DEADLINE_MS)
                .await?;
        }
    }
    Ok(())
}
