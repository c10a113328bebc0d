//! Tests a plan's DDL on the target without lasting effects.
//!
//! MySQL cannot roll back DDL, so tables are created as temporary tables, and views, triggers and
//! routines are only parsed. Foreign keys are not tested: temporary tables cannot have them, and
//! planning already checks InnoDB's restrictions.

use common::plan::Plan;
use common::schema::{SchemaObject, TableSchema};

use super::check::PROBE;
use super::error::{Failed, SYNTAX_ERROR};
use super::quote::{table_name, text};
use super::session::{Duty, Host, SQL_MODE, Session};
use super::{ddl, own_name};
use crate::connector::{Refused, Rehearsed, Result, Role};

/// Server errors that a permanent table with the same definition would also cause.
const ABOUT_WORDS: &[u16] = &[
    1166, 1063, 1074, 1083, 1818, // invalid column name, specifier, length, labels or width
    1067, 1101, 1294, // invalid default or ON UPDATE
    1115, 1273, 4161, 1305,
    1128, // an unknown character set, collation, type, function or full-text parser
    1582, 1901, 3102, 3758, 3763, 3767, 3770, 3772, 3814, // a construct that is not allowed in an expression
    1069, 1070, 1117, 1118, // too many keys, key parts, columns or bytes per row
    1071, 1089, 1170, // a key that is too long or unsupported for its column
];

/// Tests the plan's definitions and returns those that the target rejects.
pub async fn run(host: &Host, plan: &Plan) -> Result<Rehearsed> {
    let mut session = host.open(Role::Target, Duty::Define).await?;
    // Use the same setting as the create task.
    let _ = session.run(ddl::EXPLICIT_DEFAULTS).await;
    let mut rehearsed = Rehearsed::default();
    for table in &plan.tables {
        let name = table.source.full_name();
        match try_table(&mut session, &host.database, &table.target).await {
            Ok(()) => {}
            Err(failed) if failed.number == 0 => return Err(failed.into()),
            Err(failed)
                if failed.number == SYNTAX_ERROR || ABOUT_WORDS.contains(&failed.number) =>
            {
                let about = format!("table {name}");
                rehearsed
                    .refused
                    .push(Refused::new(name, &about, failed.error));
            }
            Err(_) => rehearsed.untried = Some("some tables cannot be created as temporary tables"),
        }
    }
    let is_needed = |object: &&SchemaObject| !object.optional && !object.is_state();
    for object in plan.objects.iter().filter(is_needed) {
        match parse(&mut session, &host.database, object).await {
            Err(failed) if failed.number == 0 => return Err(failed.into()),
            Err(failed) if failed.number == SYNTAX_ERROR => {
                let name = object.title();
                rehearsed
                    .refused
                    .push(Refused::new(name.clone(), &name, failed.error));
            }
            // Other errors, such as missing tables or a statement that cannot be prepared, occur
            // after successful parsing.
            _ => {}
        }
    }
    Ok(rehearsed)
}

async fn try_table(
    session: &mut Session,
    database: &str,
    table: &TableSchema,
) -> std::result::Result<(), Failed> {
    // The table's database may not exist yet, and its name may be in use.
    let table = TableSchema {
        schema: None,
        name: PROBE.to_owned(),
        ..table.clone()
    };
    let (name, create) = (table_name(database, &table), ddl::create(database, &table));
    let temporary = create.replacen("CREATE TABLE", "CREATE TEMPORARY TABLE", 1);
    session.run(&temporary).await?;
    let items = table.indexes.iter().map(ddl::index_item);
    let items = items.filter(|item| !create.contains(item.as_str()));
    let mut tried = Ok(());
    for change in ddl::index_changes(&table, items.collect()) {
        if tried.is_ok() {
            let alter = format!("ALTER TABLE {name} {change}");
            tried = session.run(&alter).await.map(drop);
        }
    }
    let dropped = session.run(&format!("DROP TEMPORARY TABLE {name}")).await;
    tried.and(dropped.map(drop))
}

/// Checks an object's syntax by preparing its `CREATE` statement under its own `sql_mode`.
async fn parse(
    session: &mut Session,
    database: &str,
    object: &SchemaObject,
) -> std::result::Result<(), Failed> {
    let ours = format!("SET SESSION sql_mode = '{SQL_MODE}'");
    session.run(&ours).await?;
    for statement in &object.statements {
        if statement.starts_with("SET SESSION sql_mode") {
            session.run(statement).await?;
        } else if statement.starts_with("CREATE ") {
            let words = text(&own_name::filled(statement, database));
            session.run(&format!("SET @tried = {words}")).await?;
            session.run("PREPARE tried FROM @tried").await?;
        }
    }
    Ok(())
}
