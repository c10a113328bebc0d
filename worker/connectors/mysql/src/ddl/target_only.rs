//! Gives a staging table the indexes and constraints that its live table has only on the target.

use common::plan::TablePlan;
use common::protocol::task::TaskKind;
use common::schema::{Engine, TableSchema};
use connector_base::shared::target_only::Replacement;
use connector_base::{DdlRequest, Result};

use super::leased_session::MysqlDdlSession;
use super::{schema_tasks, sql_builder};
use crate::catalog::create_table_parser::{
    definition_lines, is_foreign_key, is_index, split_identifier,
};
use crate::connection::quote::{database_of, quote_ident, table_name};
use crate::connection::session::{MysqlHost, SessionUse};
use crate::error::NO_SUCH_TABLE;

/// The invisible primary key that MySQL can generate for a table without one.
const GENERATED_KEY_COLUMN: &str = "my_row_id";

/// The items of a table's definition. Indexes and constraints have their names and clauses.
#[derive(Default)]
struct Items {
    columns: Vec<String>,
    indexes: Vec<(String, String)>,
    checks: Vec<(String, String)>,
    foreign_keys: Vec<(String, String)>,
    is_partitioned: bool,
}

/// Implements `TargetSchema::keep_target_only`.
pub(crate) async fn run_task(
    host: &MysqlHost,
    work: &DdlRequest,
    live: &[TablePlan],
) -> Result<()> {
    let mut ddl = MysqlDdlSession {
        session: host.open_for_job(&work.job, SessionUse::Ddl).await?,
        lease: work.current.clone(),
        is_retry: false,
        definers: Default::default(),
    };
    schema_tasks::register_session(&mut ddl, host, work).await?;
    for staging in &work.tables {
        let Some(table) = Replacement::find(live, staging) else {
            continue;
        };
        if work.kind == TaskKind::Create {
            find_items(&mut ddl, &host.database, table).await?;
        } else {
            complete_staging_table(&mut ddl, &host.database, table).await?;
        }
    }
    Ok(())
}

/// Adds the target-only indexes and constraints that the staging table lacks.
pub(crate) async fn complete_staging_table(
    ddl: &mut MysqlDdlSession,
    database: &str,
    table: Replacement<'_>,
) -> Result<()> {
    let wanted = find_items(ddl, database, table).await?;
    let existing = read_items(ddl, database, &table.staging.target).await?;
    let staging = table_name(database, &table.staging.target);
    for (kind, wanted, existing) in [
        ("constraint", wanted.checks, existing.checks),
        ("index", wanted.indexes, existing.indexes),
        ("foreign key", wanted.foreign_keys, existing.foreign_keys),
    ] {
        for (name, clause) in wanted {
            if !existing
                .iter()
                .any(|(other, _)| other.eq_ignore_ascii_case(&name))
            {
                let added = ddl
                    .run_ddl(&format!("ALTER TABLE {staging} ADD {clause}"))
                    .await;
                added.map_err(|failed| table.rejection(&format!("{kind} {name}"), failed.error))?;
            }
        }
    }
    Ok(())
}

/// Returns the target-only items of the live table. Fails if a reload cannot keep them all.
async fn find_items(
    ddl: &mut MysqlDdlSession,
    database: &str,
    table: Replacement<'_>,
) -> Result<Items> {
    let mut items = read_items(ddl, database, &table.live.target).await?;
    items.columns.retain(|name| name != GENERATED_KEY_COLUMN);
    table.ensure_columns_planned(std::mem::take(&mut items.columns))?;
    if items.is_partitioned
        && !table
            .planned()
            .any(|table| table.native_options.contains("PARTITION BY"))
    {
        return Err(table.refusal("its partitions", "remove the partitioning"));
    }
    let keys = Vec::from_iter(table.planned().flat_map(sql_builder::named_foreign_keys));
    let is_planned_key = |name: &str| keys.iter().any(|(key, _)| key.eq_ignore_ascii_case(name));
    items.foreign_keys.retain(|(name, _)| !is_planned_key(name));
    // InnoDB names the index that it creates for a foreign key after the key.
    items
        .indexes
        .retain(|(name, _)| !table.plans_index(name) && !is_planned_key(name));
    let native = table.live.target.native_ddl.as_deref();
    items
        .checks
        .retain(|(_, clause)| !native.is_some_and(|sql| sql.contains(clause.as_str())));
    // In native DDL, only the checks inside column definitions are unnamed.
    table.remove_planned_checks(&mut items.checks, |name| {
        let stem = name.trim_end_matches(char::is_numeric);
        native.is_none() && (stem == "CONSTRAINT_" || stem.ends_with("_chk_"))
    });
    Ok(items)
}

async fn read_items(
    ddl: &mut MysqlDdlSession,
    database: &str,
    table: &TableSchema,
) -> Result<Items> {
    let sql = format!("SHOW CREATE TABLE {}", table_name(database, table));
    let row = match ddl.session.query_row(&sql).await {
        Err(failed) if failed.number == NO_SUCH_TABLE => None,
        row => row?,
    };
    let create = row
        .and_then(|row| row.into_iter().nth(1)?)
        .unwrap_or_default();
    let mut items = Items {
        is_partitioned: Engine::Mysql
            .syntax()
            .find(&create, "PARTITION BY ")
            .is_some(),
        ..Items::default()
    };
    let lines = definition_lines(&create).into_iter().skip(1);
    for line in lines.take_while(|line| !line.starts_with(')')) {
        let clause = line.trim_start().trim_end_matches(',');
        let Some((name, _)) = split_identifier(clause) else {
            continue;
        };
        if clause.starts_with('`') {
            items.columns.push(name);
        } else if is_index(clause) {
            items.indexes.push((name, clause.to_owned()));
        } else if is_foreign_key(clause) {
            let clause = with_qualified_parent(clause, database_of(database, table));
            items.foreign_keys.push((name, clause));
        } else if clause.starts_with("CONSTRAINT ") {
            items.checks.push((name, clause.to_owned()));
        }
    }
    Ok(items)
}

/// Qualifies the referenced table, which the server would look for in the staging database.
fn with_qualified_parent(clause: &str, database: &str) -> String {
    match Engine::Mysql
        .syntax()
        .split(clause, " REFERENCES ")
        .as_slice()
    {
        [key, parent]
            if split_identifier(parent).is_some_and(|(_, rest)| !rest.starts_with('.')) =>
        {
            format!("{key} REFERENCES {}.{parent}", quote_ident(database))
        }
        _ => clause.to_owned(),
    }
}
