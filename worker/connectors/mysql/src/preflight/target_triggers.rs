//! Detects triggers on target tables. MySQL cannot disable triggers, so Sterna refuses to write to
//! a table on which one would fire.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::plan::TablePlan;
use common::plan::preflight_result::{Check, CheckScope};
use connector_base::api::write_block::BLOCK_TRIGGER_PREFIX;
use connector_base::shared::connection::query_batch::QueryBatch;
use connector_base::shared::preflight::check_result_builders::{format_name_list, with_fixes};
use connector_base::{Error, Result};

use super::check_context::{MysqlCheckContext, column_text};
use crate::connection::privileges::Grants;
use crate::connection::quote::{quote_ident, text_literal};
use crate::connection::server_variables::current_account;
use crate::connection::session::{MysqlHost, MysqlSession};

/// A (database, table) pair.
type DatabaseAndTable<'a> = (&'a str, &'a str);

/// The triggers that would fire on writes to the target tables, and the remedies.
struct FiringTriggers {
    triggers: Vec<String>,
    fixes: Vec<String>,
}

pub(super) async fn check_triggers(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "triggers";
    if !ctx.request.writes() || ctx.request.replaces() {
        return Ok(ctx.passed(name, "no trigger fires on the job's writes"));
    }
    let (host, tables) = (ctx.host, &ctx.request.tables);
    let names = tables.iter().map(|table| {
        let database = table.schema.as_deref().unwrap_or(&host.database);
        (database, table.name.as_str())
    });
    let names: Vec<DatabaseAndTable<'_>> = names.collect();
    let Some(firing) = possible_triggers(&mut ctx.session, &names, ctx.side).await? else {
        return Ok(ctx.passed(name, "no trigger fires on the job's writes"));
    };
    let found = format!(
        "{} would fire on the job's writes",
        format_name_list(&firing.triggers)
    );
    let check = if ctx.request.fills() {
        ctx.failed(name, Code::CheckFound, found)
    } else {
        ctx.warning(name, Code::CheckFound, found)
    };
    let impact = "copied rows already include the effects of the source's triggers, so target triggers \
         would apply those effects twice";
    Ok(with_fixes(check.means(impact), firing.fixes))
}

/// Fails if a visible trigger exists on any of `tables`. Writing sessions call this because a
/// trigger may have been created after preflight. Hidden triggers are ignored, so tables that the
/// job created need no `TRIGGER` privilege.
pub(crate) async fn reject_triggers(
    session: &mut MysqlSession,
    host: &MysqlHost,
    tables: &[TablePlan],
) -> Result<()> {
    let names = tables.iter().map(|plan| {
        let database = plan.target.schema.as_deref().unwrap_or(&host.database);
        (database, plan.target.name.as_str())
    });
    let Some(acting) =
        visible_triggers(session, &names.collect::<Vec<_>>(), CheckScope::Target).await?
    else {
        return Ok(());
    };
    let named = format_name_list(&acting.triggers);
    let what = format!("{named} would fire on the job's writes to the target");
    let mut error = Error::permanent(Code::CheckFound, what);
    error.failure.fixes = acting.fixes;
    Err(error)
}

/// Returns descriptions of the triggers that may fire on `tables` and the remedies, or `None` if
/// there are no such triggers.
pub(crate) async fn describe_triggers(
    session: &mut MysqlSession,
    tables: &[DatabaseAndTable<'_>],
    side: CheckScope,
) -> Result<Option<(Vec<String>, Vec<String>)>> {
    let acting = possible_triggers(session, tables, side).await?;
    Ok(acting.map(|acting| (acting.triggers, acting.fixes)))
}

/// Returns the visible triggers on `tables`. If there are none, reports whether the account could
/// have missed hidden ones.
async fn possible_triggers(
    session: &mut MysqlSession,
    tables: &[DatabaseAndTable<'_>],
    side: CheckScope,
) -> Result<Option<FiringTriggers>> {
    match visible_triggers(session, tables, side).await? {
        None => hidden_triggers(session, tables).await,
        listed => Ok(listed),
    }
}

async fn visible_triggers(
    session: &mut MysqlSession,
    tables: &[DatabaseAndTable<'_>],
    side: CheckScope,
) -> Result<Option<FiringTriggers>> {
    let databases: BTreeSet<&str> = tables.iter().map(|(database, _)| *database).collect();
    if databases.is_empty() {
        return Ok(None);
    }
    let list: Vec<String> = databases
        .iter()
        .map(|database| text_literal(database))
        .collect();
    let sql = format!(
        "SELECT event_object_schema, event_object_table, trigger_name FROM \
         information_schema.triggers WHERE event_object_schema IN ({}) ORDER BY 1, 2, 3",
        list.join(", ")
    );
    let same = |left: &str, right: &str| left.to_lowercase() == right.to_lowercase();
    let mut triggers = Vec::new();
    let mut fixes = Vec::new();
    let mut dumped = BTreeSet::new();
    for row in session.query_rows(&sql).await? {
        let row: Vec<String> = row.into_iter().map(Option::unwrap_or_default).collect();
        let (database, table, trigger) = (
            column_text(&row, 0),
            column_text(&row, 1),
            column_text(&row, 2),
        );
        if trigger.starts_with(BLOCK_TRIGGER_PREFIX) {
            continue;
        }
        if !{ tables.iter() }.any(|(schema, name)| same(schema, database) && same(name, table)) {
            continue;
        }
        triggers.push(format!("trigger {trigger} on {table}"));
        dumped.insert(common::base::shell_quoting::shell_word(database));
        fixes.push(format!(
            "DROP TRIGGER {}.{} -- on the {}",
            quote_ident(database),
            quote_ident(trigger),
            side.word()
        ));
    }
    let keep = dumped.iter().map(|database| {
        format!(
            "-- first save the triggers so that you can recreate them after the job: \
             mariadb-dump (or mysqldump) --triggers --no-data --no-create-info {database} > \
             triggers.sql"
        )
    });
    let found = !fixes.is_empty();
    let fixes = keep.chain(fixes).collect();
    Ok(found.then_some(FiringTriggers { triggers, fixes }))
}

/// Reports an existing table on which the account lacks the `TRIGGER` privilege. Its triggers are
/// hidden but still fire.
async fn hidden_triggers(
    session: &mut MysqlSession,
    tables: &[DatabaseAndTable<'_>],
) -> Result<Option<FiringTriggers>> {
    let grants = Grants::current(session).await?;
    let mut hidden = tables.to_vec();
    hidden.retain(|(database, table)| !grants.on_table("TRIGGER", database, table));
    let lacking = BTreeSet::from_iter(hidden.iter().map(|(database, _)| *database));
    let mut triggers = Vec::new();
    let mut lookups = QueryBatch::new(hidden.iter().map(|(database, table)| {
        format!(
            "SELECT 1 FROM information_schema.tables WHERE table_schema = {} AND table_name = {}",
            text_literal(database),
            text_literal(table)
        )
    }));
    for (_, table) in hidden {
        if !lookups.next_rows(session).await?.is_empty() {
            triggers.push(format!(
                "any triggers on {table} (the user lacks the privilege to see them)"
            ));
            break;
        }
    }
    if triggers.is_empty() {
        return Ok(None);
    }
    let grantee = current_account(session).await?;
    let fix =
        |database: &&str| format!("GRANT TRIGGER ON {}.* TO {grantee}", quote_ident(database));
    Ok(Some(FiringTriggers {
        triggers,
        fixes: lacking.iter().map(fix).collect(),
    }))
}
