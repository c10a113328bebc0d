//! Tests a plan's DDL on the target without lasting effects.
//!
//! MySQL cannot roll back DDL, so tables are created as temporary tables, and views, triggers and
//! routines are only parsed. Foreign keys are not tested: temporary tables cannot have them, and
//! planning already checks InnoDB's restrictions.

use common::base::limits::{BATCH_TABLES_MAX, TRANSFER_DEADLINE_MS};
use common::plan::{Plan, TablePlan};
use common::schema::{ColumnDefault, SchemaObject, TableSchema};
use connector_base::{DdlDryRunResult, RejectedDefinition, Result, Role};

use super::leased_session::join_statements;
use super::sql_builder;
use crate::catalog::database_name_rewrite;
use crate::connection::quote::{quote_ident, table_name, text_literal};
use crate::connection::session::{MysqlHost, MysqlSession, SQL_MODE, SessionUse};
use crate::error::{MysqlError, SYNTAX_ERROR};
use crate::preflight::PROBE_NAME;

/// Server errors that a permanent table with the same definition would also cause.
const DEFINITION_ERRORS: &[u16] = &[
    1166, 1063, 1074, 1083, 1818, // invalid column name, specifier, length, labels or width
    1067, 1101, 1294, // invalid default or ON UPDATE
    1115, 1273, 4161, 1305,
    1128, // an unknown character set, collation, type, function or full-text parser
    1582, 1901, 3102, 3758, 3763, 3767, 3770, 3772,
    3814, // a construct that is not allowed in an expression
    1069, 1070, 1117, 1118, // too many keys, key parts, columns or bytes per row
    1071, 1089, 1170, // a key that is too long or unsupported for its column
    1286, 3161, // an unknown or disabled storage engine
];

/// Tests the plan's definitions and returns those that the target rejects.
pub(crate) async fn dry_run_ddl(host: &MysqlHost, plan: &Plan) -> Result<DdlDryRunResult> {
    let mut session = host.open_new(Role::Target, SessionUse::Ddl).await?;
    // Use the same setting as the create task.
    let _ = session.run(sql_builder::EXPLICIT_DEFAULTS).await;
    let mut rehearsed = DdlDryRunResult::default();
    let mut suspects = Vec::new();
    for tables in plan.tables.chunks(BATCH_TABLES_MAX) {
        match try_tables(&mut session, &host.database, tables).await {
            Ok(()) => {}
            Err(failed) if failed.number == 0 => return Err(failed.into()),
            Err(_) => suspects.extend(tables),
        }
    }
    for table in suspects {
        let name = table.source.full_name();
        match try_tables(&mut session, &host.database, std::slice::from_ref(table)).await {
            Ok(()) => {}
            Err(failed) if failed.number == 0 => return Err(failed.into()),
            Err(failed)
                if failed.number == SYNTAX_ERROR || DEFINITION_ERRORS.contains(&failed.number) =>
            {
                let about = format!("table {name}");
                rehearsed
                    .refused
                    .push(RejectedDefinition::new(name, &about, failed.error));
            }
            Err(_) => rehearsed.untried = Some("some tables cannot be created as temporary tables"),
        }
    }
    let is_needed = |object: &&SchemaObject| !object.optional && !object.is_state();
    for object in plan.objects.iter().filter(is_needed) {
        match check_syntax(&mut session, &host.database, object).await {
            Err(failed) if failed.number == 0 => return Err(failed.into()),
            Err(failed) if failed.number == SYNTAX_ERROR => {
                let name = object.title();
                rehearsed
                    .refused
                    .push(RejectedDefinition::new(name.clone(), &name, failed.error));
            }
            // Other errors, such as missing tables or a statement that cannot be prepared, occur
            // after successful parsing.
            _ => {}
        }
    }
    Ok(rehearsed)
}

/// Creates and drops each table as a temporary table, up to the first error.
async fn try_tables(
    session: &mut MysqlSession,
    database: &str,
    tables: &[TablePlan],
) -> std::result::Result<(), MysqlError> {
    let (schema, probe) = (quote_ident(database), quote_ident(PROBE_NAME));
    let drop_probe = format!("DROP TEMPORARY TABLE {schema}.{probe}");
    let mut statements = Vec::new();
    for table in tables {
        statements.extend(probe_statements(database, &table.target));
        statements.push(drop_probe.clone());
    }
    for script in join_statements(session, &statements) {
        if let Err(failed) = session.run_all(&script, TRANSFER_DEADLINE_MS).await {
            // The table may not exist, but some servers write DROP with IF EXISTS to the binlog.
            let _ = session.run(&drop_probe).await;
            return Err(failed);
        }
    }
    Ok(())
}

fn probe_statements(database: &str, table: &TableSchema) -> Vec<String> {
    // The table's database may not exist yet, and its name may be in use.
    let mut table = TableSchema {
        schema: None,
        name: PROBE_NAME.to_owned(),
        ..table.clone()
    };
    // Its translated sequences do not exist yet either.
    for column in table
        .columns
        .iter_mut()
        .filter(|_| !table.sequence_ddl.is_empty())
    {
        column.default.take_if(|default| matches!(default, ColumnDefault::Expression(sql) if sql.starts_with("nextval(")));
    }
    let (name, create) = (
        table_name(database, &table),
        sql_builder::create_table_sql(database, &table),
    );
    let temporary = create.replacen("CREATE TABLE", "CREATE TEMPORARY TABLE", 1);
    let items = table.indexes.iter().map(sql_builder::index_sql);
    let items = items.filter(|item| !create.contains(item.as_str()));
    let mut changes = Vec::from_iter(sql_builder::restore_engine_clauses(&table));
    changes.extend(sql_builder::add_index_clauses(&table, items.collect()));
    let alters = { changes.iter() }.map(|change| format!("ALTER TABLE {name} {change}"));
    std::iter::once(temporary).chain(alters).collect()
}

/// Checks an object's syntax by preparing its `CREATE` statement under its own `sql_mode`.
async fn check_syntax(
    session: &mut MysqlSession,
    database: &str,
    object: &SchemaObject,
) -> std::result::Result<(), MysqlError> {
    let set_mode = format!("SET SESSION sql_mode = '{SQL_MODE}'");
    session.run(&set_mode).await?;
    for statement in &object.statements {
        if statement.starts_with("SET SESSION sql_mode") {
            session.run(statement).await?;
        } else if statement.starts_with("CREATE ") {
            let literal = text_literal(&database_name_rewrite::fill_placeholder(
                statement, database,
            ));
            session.run(&format!("SET @tried = {literal}")).await?;
            session.run("PREPARE tried FROM @tried").await?;
        }
    }
    Ok(())
}
