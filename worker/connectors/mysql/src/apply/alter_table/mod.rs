//! Alters target tables in place. The statements come from the typed difference and the target's
//! current catalog.
//!
//! DDL is not transactional, so all statements are generated before the first one runs, and a retry
//! generates only those that remain. Tables are renamed last, in one statement.

mod column_definition;
mod foreign_keys;
mod table_clauses;
mod table_options;

use std::collections::BTreeSet;

use common::base::error_code::ErrorClass;
use common::base::limits;
use common::plan::TablePlan;
use common::schema::inventory::Notes;
use common::schema::{Column, ColumnDefault, TableRef, TableSchema};
use connector_base::Result;
use connector_base::api::foreign_keys::ParentTable;
use connector_base::api::table_alteration::{SchemaAlteration, TableAlteration};
use connector_base::shared::connection::query_batch::QueryBatch;
use connector_base::shared::pending_changes::PendingTables;

use self::foreign_keys::KeyStatements;
use self::table_clauses::TableClauses;
use crate::catalog::garbled_definition_repair::repair_definition;
use crate::catalog::{columns, create_table_parser};
use crate::connection::quote::{database_of, quote_ident, quote_string, table_name};
use crate::connection::session::database_selection::DATABASE_DENIED;
use crate::connection::session::{MysqlHost, MysqlSession, SQL_MODE, SQL_MODE_LAX};
use crate::cutover::drop_trigger_statements;
use crate::ddl::leased_session::{MysqlDdlSession, with_table_context};
use crate::ddl::sql_builder;
use crate::ddl::table_lookup::{RELATION_KIND, look_up};
use crate::error::TABLE_DENIED;
use crate::load::source_checks::admits_violations;

/// Server errors for a change that a foreign key or a CHECK constraint prevents. The planned ones are
/// absent by then, so only the target has the constraint.
const PREVENTED_BY_CONSTRAINT: [u16; 7] = [1553, 1828, 1829, 1832, 1833, 3780, 3959];

/// The statements of an alteration, in order. The foreign keys are absent while `tables` run.
#[derive(Default)]
struct Script<'a> {
    sequences: Vec<String>,
    keys: KeyStatements,
    tables: Vec<(&'a TableAlteration, String)>,
    renames: Vec<String>,
}

/// Returns the statements of an alteration, and runs them unless `is_preview`. `plans` lists all
/// tables of the job.
pub(crate) async fn alter_tables(
    ddl: &mut MysqlDdlSession,
    database: &str,
    (alteration, plans): (&SchemaAlteration, &[TablePlan]),
    is_preview: bool,
) -> Result<Vec<String>> {
    let script = Box::pin(build_script(&mut ddl.session, database, alteration, plans)).await?;
    if !is_preview {
        // The variable is read-only on some servers.
        let _ = ddl.session.run(sql_builder::EXPLICIT_DEFAULTS).await;
        ddl.run_ddl_together(&script.sequences).await?;
        ddl.run_ddl_together(&script.keys.drops).await?;
        for (table, statement) in &script.tables {
            if let Err(error) = Box::pin(run_statement(ddl, table, statement)).await {
                if error.class == ErrorClass::Permanent {
                    restore_keys(ddl, &script.keys.rollbacks).await?;
                }
                return Err(error);
            }
        }
        restore_keys(ddl, &script.keys.restores).await?;
        ddl.run_ddl_together(&script.renames).await?;
    }
    let tables = Vec::from_iter(script.tables.into_iter().map(|(_, statement)| statement));
    Ok([
        script.sequences,
        script.keys.drops,
        tables,
        script.keys.restores,
        script.renames,
    ]
    .concat())
}

/// Runs a table's statement. Before a sync, values that do not fit may be truncated.
async fn run_statement(
    ddl: &mut MysqlDdlSession,
    table: &TableAlteration,
    statement: &str,
) -> Result<()> {
    let settings = |mode: &str, checks: u8| {
        format!("SET SESSION sql_mode = '{mode}' /*M! , check_constraint_checks = {checks} */")
    };
    // MariaDB's JSON constraint comes with the type, possibly before the updates that make rows valid.
    // Rows may also violate any constraint that the source has added without checks.
    let is_lenient =
        table.is_synced || statement.contains("json_valid(") || admits_violations(&table.after);
    if is_lenient {
        let mode = if table.is_synced {
            SQL_MODE_LAX
        } else {
            SQL_MODE
        };
        ddl.session.run(&settings(mode, 0)).await?;
    }
    let mut outcome = ddl.run_ddl(statement).await;
    if is_lenient {
        let restored = ddl.session.run(&settings(SQL_MODE, 1)).await;
        outcome = outcome.and(restored.map(drop));
    }
    outcome.map_err(|failed| {
        if PREVENTED_BY_CONSTRAINT.contains(&failed.number) {
            table.blocked(failed.error.server_message())
        } else {
            with_table_context(failed, &table.before.target)
        }
    })
}

/// Adds foreign keys. One whose other table does not fit yet is created when the job ends.
async fn restore_keys(ddl: &mut MysqlDdlSession, statements: &[String]) -> Result<()> {
    for statement in statements {
        match ddl.run_ddl(statement).await {
            Err(failed) if failed.number != 0 && failed.error.class == ErrorClass::Permanent => {
                tracing::warn!(%statement, error = %failed.error, "cannot restore a foreign key yet");
            }
            outcome => outcome?,
        }
    }
    Ok(())
}

async fn build_script<'a>(
    session: &mut MysqlSession,
    database: &str,
    alteration: &'a SchemaAlteration,
    plans: &[TablePlan],
) -> Result<Script<'a>> {
    let mut candidates = PendingTables::candidates(alteration);
    let mut children = Vec::from_iter(plans.iter().map(|plan| &plan.target));
    children.retain(|table| {
        !candidates.contains(&table.place())
            && table
                .foreign_keys
                .iter()
                .any(|key| candidates.contains(&key.parent()))
    });
    let mut job_tables = BTreeSet::from_iter(plans.iter().map(|plan| plan.target.place()));
    job_tables.retain(|name| !candidates.contains(name));
    candidates.extend(children.iter().map(|table| table.place()));
    let found = existing_names(session, database, &candidates).await?;
    let names = PendingTables::new(alteration, &found)?;
    job_tables.extend(names.current.clone());
    let existing = read_tables(session, database, &names.current).await?;
    let (server, mut altered) = (session.info.clone(), Vec::new());
    let mut script = Script {
        sequences: sequence_statements(session.host(), alteration),
        ..Script::default()
    };
    for (change, existing) in alteration.tables.iter().zip(&existing) {
        let table = TableClauses::new(change, existing, &server)?;
        let mut bodies = vec![table.clauses.join(", "), table.defaults.join(", ")];
        bodies.extend(table_options::partition_clauses(change, existing)?);
        for body in bodies.iter().filter(|body| !body.is_empty()) {
            script.tables.push((
                change,
                format!("ALTER TABLE {} {body}", table_name(database, existing)),
            ));
        }
        altered.push(table);
    }
    let affects_keys = altered.iter().any(|table| !table.key_columns.is_empty());
    children.retain(|table| affects_keys && found.contains(&table.place()));
    let child_names = Vec::from_iter(children.iter().map(|table| table.place()));
    let existing_children = read_tables(session, database, &child_names).await?;
    let planned = alteration
        .tables
        .iter()
        .map(|table| &table.before.target)
        .chain(children);
    for table in planned.zip(existing.iter().chain(&existing_children)) {
        script
            .keys
            .add_table(database, table, &altered, &job_tables);
    }
    script.renames = rename_statements(session, database, &names.renames).await?;
    Ok(script)
}

/// A table that moves between the job's databases loses its write block, which the caller restores.
async fn rename_statements(
    session: &mut MysqlSession,
    database: &str,
    renames: &[(TableRef, TableRef)],
) -> Result<Vec<String>> {
    let (mut statements, mut moves) = (Vec::new(), Vec::new());
    for (from, to) in renames {
        let other = to.schema.as_deref().filter(|_| from.schema != to.schema);
        statements.extend(other.map(sql_builder::create_database_sql));
        if other.is_some() && session.host().selection.is_some() {
            let schema = from.schema.as_deref().unwrap_or(database);
            statements.extend(drop_trigger_statements(session, schema, &from.name).await?);
        }
        let names = [from, to].map(|name| table_name(database, &named_table(name)));
        moves.push(names.join(" TO "));
    }
    statements.extend((!moves.is_empty()).then(|| format!("RENAME TABLE {}", moves.join(", "))));
    Ok(statements)
}

/// Returns the statements that create the MariaDB sequences that new defaults use.
fn sequence_statements(host: &MysqlHost, alteration: &SchemaAlteration) -> Vec<String> {
    let mut defaults = String::new();
    for table in &alteration.tables {
        let is_changed = |column: &&Column| table.old_column(&column.name) != Some(*column);
        for column in table.after.target.columns.iter().filter(is_changed) {
            if let Some(ColumnDefault::Expression(default)) = &column.default {
                defaults += default;
            }
        }
    }
    let tables = alteration.tables.iter();
    let changed =
        tables.filter(|table| table.before.target.sequence_ddl != table.after.target.sequence_ddl);
    let mut statements = sql_builder::sequence_statements(changed.map(|table| &table.after));
    for sequence in alteration
        .objects
        .iter()
        .filter(|object| object.kind == "sequence")
    {
        let (database, name) = host.locate(&host.database, &sequence.kind, &sequence.name);
        let qualifier = match host.selection {
            Some(_) => quote_ident(&database) + ".",
            None => String::new(),
        };
        if defaults.contains(&format!("{qualifier}{}", quote_ident(name))) {
            let head = format!("SEQUENCE IF NOT EXISTS {qualifier}");
            statements.extend(
                sequence
                    .statements
                    .iter()
                    .map(|sql| sql.replacen("SEQUENCE ", &head, 1)),
            );
        }
    }
    statements
}

fn named_table(name: &TableRef) -> TableSchema {
    TableSchema {
        schema: name.schema.clone(),
        name: name.name.clone(),
        ..TableSchema::default()
    }
}

async fn existing_names(
    session: &mut MysqlSession,
    database: &str,
    names: &BTreeSet<TableRef>,
) -> Result<BTreeSet<TableRef>> {
    let (tables, mut found) = (
        Vec::from_iter(names.iter().map(named_table)),
        BTreeSet::new(),
    );
    for tables in tables.chunks(limits::BATCH_TABLES_MAX) {
        let kinds = look_up(session, database, &Vec::from_iter(tables), RELATION_KIND).await?;
        for (table, kind) in tables.iter().zip(kinds) {
            found.extend(kind.first().map(|_| table.place()));
        }
    }
    Ok(found)
}

/// Implements `TargetSchema::parent_tables`.
pub(crate) async fn parent_tables(
    session: &mut MysqlSession,
    database: &str,
    names: &[TableRef],
) -> Result<Vec<ParentTable>> {
    let mut parents = Vec::new();
    for name in names {
        let table = named_table(name);
        // Preparing a statement checks its privileges, and creates nothing.
        let create = format!(
            "CREATE TABLE {}.sterna_probe (a int, FOREIGN KEY (a) REFERENCES {} (a))",
            quote_ident(database),
            table_name(database, &table)
        );
        let prepare = format!("PREPARE sterna_probe FROM {}", quote_string(&create));
        if let Err(failed) = session.run(&prepare).await
            && [TABLE_DENIED, DATABASE_DENIED].contains(&failed.number)
        {
            parents.push(ParentTable::Denied);
            continue;
        }
        let mut found = None;
        if look_up(session, database, &[&table], RELATION_KIND)
            .await?
            .concat()
            .iter()
            .any(|kind| kind != "VIEW")
        {
            found = read_tables(session, database, std::slice::from_ref(name))
                .await?
                .pop();
        }
        // No other table can be a parent.
        let found = found.filter(|table| {
            table.native_options.contains("ENGINE=InnoDB")
                && !table.native_options.contains("PARTITION BY")
        });
        parents.push(found.map_or(ParentTable::Missing, |table| {
            ParentTable::Found(Box::new(table))
        }));
    }
    Ok(parents)
}

/// Reads the current definitions of target tables.
async fn read_tables(
    session: &mut MysqlSession,
    database: &str,
    names: &[TableRef],
) -> Result<Vec<TableSchema>> {
    let mut tables = Vec::from_iter(names.iter().map(named_table));
    let pairs = Vec::from_iter(
        tables
            .iter()
            .map(|table| (database_of(database, table), table.name.as_str())),
    );
    let columns = columns::read_table_columns(session, &pairs).await?;
    let mut queries = QueryBatch::new(
        tables
            .iter()
            .map(|table| format!("SHOW CREATE TABLE {}", table_name(database, table))),
    );
    for (table, mut columns) in tables.iter_mut().zip(columns) {
        let row = queries.next_rows(session).await?.pop();
        let create = row
            .and_then(|row| row.into_iter().nth(1)?)
            .unwrap_or_default();
        let create =
            repair_definition(session, &table_name(database, table), &mut columns, &create).await?;
        table.columns = columns;
        table.foreign_keys = create_table_parser::parse_foreign_keys(
            &create,
            database_of(database, table),
            &table.name,
            &mut Notes::default(),
        );
        for key in &mut table.foreign_keys {
            let schema = key.references_schema.take().or(table.schema.clone());
            key.references_schema =
                schema.filter(|name| name != database || session.host().selection.is_some());
        }
        create_table_parser::parse_create_table(&create, table);
    }
    Ok(tables)
}
