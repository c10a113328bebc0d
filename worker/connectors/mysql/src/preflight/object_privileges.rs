//! Checks that views, triggers, routines and events can be created on the target. They are created
//! only after the copy and need additional privileges and settings.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::{Code, ErrorClass};
use common::plan::naming::shell_word;
use common::plan::preflight_result::Check;
use common::schema::SchemaObject;
use common::schema::inventory::{Consequence, Item, Reason};
use common::spec::job::exact_pattern;
use connector_base::shared::preflight::check_result_builders::{
    format_name_list, object_conflict_check,
};
use connector_base::shared::preflight::object_conflicts::reject_kind_conflicts;
use connector_base::{Probed, Result};

use super::check_context::{MysqlCheckContext, PROBE_NAME, is_privilege_error, worst_check};
use crate::catalog::database_name_rewrite::external_tables;
use crate::catalog::schema_objects::parse_definer;
use crate::connection::privileges::{Grants, classify_probe};
use crate::connection::quote::{quote_ident, table_name};
use crate::connection::server_variables::{current_account, global_variable};
use crate::connection::session::MysqlSession;
use crate::ddl::create_objects::{account_exists, list_name_conflicts};
use crate::error::BINLOG_REQUIRES_SUPER;

/// The statement that allows accounts without `SUPER` to create triggers and functions while binary
/// logging is enabled.
pub(crate) const TRUST_FUNCTION_CREATORS: &str = "SET GLOBAL log_bin_trust_function_creators = 1";
/// Characteristics that declare a stored function safe for replication.
const SAFE_CHARACTERISTICS: [&str; 3] = ["DETERMINISTIC", "NO SQL", "READS SQL DATA"];

pub(crate) async fn check_objects(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let name = "objects";
    let found =
        list_name_conflicts(&mut ctx.session, &ctx.host.database, &ctx.request.objects).await?;
    if let Err(error) = reject_kind_conflicts(&found) {
        return object_conflict_check(error);
    }
    let missing = objects_to_create(ctx).await?;
    if missing.is_empty() {
        return Ok(ctx.passed(name, "no objects other than tables need to be created"));
    }
    let grants = Grants::current(&mut ctx.session).await?;
    let mut by_database: BTreeMap<String, Vec<SchemaObject>> = BTreeMap::new();
    for object in missing {
        let (database, _) = ctx
            .host
            .locate(&ctx.host.database, &object.kind, &object.name);
        by_database.entry(database).or_default().push(object);
    }
    let mut checks = Vec::new();
    for (database, missing) in by_database {
        checks.push(check_database_objects(ctx, &grants, &database, missing).await?);
    }
    Ok(worst_check(checks))
}

async fn check_database_objects(
    ctx: &mut MysqlCheckContext<'_>,
    grants: &Grants,
    database: &str,
    missing: Vec<SchemaObject>,
) -> Result<Check> {
    let name = "objects";
    let privileges: BTreeSet<&str> = { missing.iter() }
        .filter_map(|object| required_privilege(&object.kind))
        .collect();

    let lacks = |privilege: &&str| !grants.might_allow(privilege, database);
    let lacking: Vec<&str> = privileges.into_iter().filter(lacks).collect();
    if !lacking.is_empty() {
        let (privileges, database) = (lacking.join(", "), quote_ident(database));
        let grantee = current_account(&mut ctx.session).await?;
        return Ok(ctx
            .failed(
                name,
                Code::Privileges,
                format!("the user lacks these privileges: {privileges}"),
            )
            .means(
                "the job creates the source's views, triggers, routines and events after \
                 copying the data",
            )
            .fix(format!("GRANT {privileges} ON {database}.* TO {grantee}")));
    }
    if let Some(failed) = Box::pin(check_external_tables(ctx, name, &missing)).await? {
        return Ok(failed);
    }
    let refused = rejected_by_binlog_rules(ctx, database, &missing).await?;
    if refused.is_empty() {
        return check_definers(ctx, name, database, &missing).await;
    }
    let found = format!(
        "log_bin_trust_function_creators is OFF, so the server will refuse to create {}",
        format_name_list(&refused)
    );
    let impact = "with binary logging enabled, creating triggers and functions requires SUPER, and \
         functions must be declared DETERMINISTIC, NO SQL or READS SQL DATA";
    let check = ctx.failed(name, Code::CheckFound, found);
    Ok(check
        .means(impact)
        .fix(ctx.hosting.set_global("log_bin_trust_function_creators", 1)))
}

/// Returns the quoted names of the tables and views that the job creates in selected databases.
fn planned_relations(ctx: &MysqlCheckContext<'_>) -> BTreeSet<String> {
    let (host, request) = (ctx.host, ctx.request);
    if host.selection.is_none() {
        return BTreeSet::new();
    }
    let views = request
        .objects
        .iter()
        .filter(|object| object.kind == "view")
        .map(|view| {
            let (database, name) = host.locate(&host.database, &view.kind, &view.name);
            format!("{}.{}", quote_ident(&database), quote_ident(name))
        });
    request
        .tables
        .iter()
        .map(|table| table_name(&host.database, table))
        .chain(views)
        .collect()
}

/// Fails if a view reads a table of another database that is missing or unreadable on the target.
async fn check_external_tables(
    ctx: &mut MysqlCheckContext<'_>,
    name: &str,
    missing: &[SchemaObject],
) -> Result<Option<Check>> {
    let (mut found, mut exclusions) = (Vec::new(), Vec::new());
    let planned = planned_relations(ctx);
    for view in missing {
        if view.kind != "view" || view.optional {
            continue;
        }
        for table in external_tables(view.statements.last().map_or("", String::as_str)) {
            if planned.contains(&table) {
                continue;
            }
            let Err(failed) = ctx
                .query_rows(&format!("SELECT 1 FROM {table} LIMIT 0"))
                .await
            else {
                continue;
            };
            if failed.error.class != ErrorClass::Permanent {
                return Err(failed.into());
            }
            found.push(format!("{} reads {table}", view.title()));
            exclusions.push(format!("-x {}", shell_word(&exact_pattern(&view.title()))));
            break;
        }
    }
    Ok((!found.is_empty()).then(|| {
        ctx.failed(name, Code::CheckFound, format_name_list(&found))
            .means("the target lacks these tables, or the user may not read them")
            .fix("-- copy the other database first, and grant SELECT on it")
            .fix(format!("-- or exclude the views: {}", exclusions.join(" ")))
    }))
}

/// Warns about definers that exist on the target but cannot read the target database, as is common
/// when both databases share a server. This is not a failure, because the privileges can be granted
/// after the job.
async fn check_definers(
    ctx: &mut MysqlCheckContext<'_>,
    name: &str,
    database: &str,
    missing: &[SchemaObject],
) -> Result<Check> {
    let planned = missing.iter().filter(|_| !ctx.request.spec.grants);
    let planned = planned.filter_map(|object| object.statements.last());
    let as_definer = planned.filter(|sql| !sql.contains("SQL SECURITY INVOKER"));
    let accounts = BTreeSet::from_iter(as_definer.filter_map(|sql| Some(parse_definer(sql)?.0)));
    let mut lacking = Vec::new();
    let mut hidden = None;
    for account in accounts {
        let shown = match ctx.query_rows(&format!("SHOW GRANTS FOR {account}")).await {
            // A definer that the target lacks is replaced.
            Err(failed)
                if failed.error.class == ErrorClass::Permanent && !is_privilege_error(&failed) =>
            {
                continue;
            }
            shown => shown,
        };
        let subject = "the privileges of definers";
        match classify_probe(&mut ctx.session, shown, subject, "SELECT ON mysql.*").await? {
            Probed::Unknown(unknown) => hidden = Some(unknown),
            Probed::Known(rows) => {
                let grants = Grants::parse(&rows.concat(), ctx.session.info.mariadb);
                if !grants.has_roles() && !grants.might_allow("SELECT", database) {
                    lacking.push(account.to_owned());
                }
            }
        }
    }
    if lacking.is_empty() {
        let impact = "views, triggers and routines that keep their definer may fail on the target";
        return Ok(match hidden {
            Some(unknown) => unknown.warning(name, ctx.side, impact),
            None => ctx.passed(name, "views, triggers and routines can be created"),
        });
    }
    let (accounts, database) = (lacking.join(", "), quote_ident(database));
    let found = format!(
        "views, triggers or routines have definers without SELECT on {database}: {accounts}"
    );
    Ok(ctx
        .warning(name, Code::Privileges, found)
        .means(
            "these objects will fail on the target, and a view that uses another view or a \
             function will stop the job after the copy",
        )
        .fix(format!(
            "GRANT SELECT, EXECUTE ON {database}.* TO {accounts}"
        ))
        .fix(
            "-- also grant the definers their other source privileges, such as TRIGGER, or \
             use --grants to migrate them",
        ))
}

/// The privileges on `*.*` with which an account reaches other databases or the server.
const SERVER_PRIVILEGES: [&str; 7] = [
    "SELECT",
    "INSERT",
    "UPDATE",
    "DELETE",
    "FILE",
    "SUPER",
    "CREATE USER",
];

/// Names the objects that the job will create without their definers.
pub(crate) async fn check_lost_definers(ctx: &mut MysqlCheckContext<'_>) -> Result<Option<Check>> {
    if ctx.request.objects.is_empty() {
        return Ok(None);
    }
    let missing = objects_to_create(ctx).await?;
    let grants = Grants::current(&mut ctx.session).await?;
    let privileges = ["SUPER", "SET USER", "SET_USER_ID", "SET_ANY_DEFINER"];
    let may_assign = privileges.iter().any(|name| grants.on_server(name));
    let own = current_account(&mut ctx.session).await?;
    let mut by_definer: BTreeMap<String, Vec<&SchemaObject>> = BTreeMap::new();
    for object in &missing {
        let sql = object.statements.last().map_or("", String::as_str);
        if let Some((account, _)) = parse_definer(sql)
            && account.replace(['`', '"'], "'") != own
            && !sql.contains("SQL SECURITY INVOKER")
        {
            by_definer
                .entry(account.to_owned())
                .or_default()
                .push(object);
        }
    }
    // The job creates the accounts before their objects.
    let creates_accounts = ctx.request.spec.grants;
    // An account without server-wide privileges can reach little more than the job's database.
    let is_privileged = SERVER_PRIVILEGES.iter().any(|name| grants.on_server(name));
    let (mut lost, mut items) = (Vec::new(), Vec::new());
    for (account, objects) in by_definer {
        if !may_assign || !(creates_accounts || account_exists(&mut ctx.session, &account).await?) {
            let titles = Vec::from_iter(objects.iter().map(|object| object.title()));
            lost.push(format!("{account} of {}", format_name_list(&titles)));
            let raised = objects.iter().filter(|object| {
                is_privileged && ["trigger", "event"].contains(&object.kind.as_str())
            });
            items.extend(raised.map(|object| {
                let kind = format!("definer of {}", object.kind);
                Item::omitted(
                    &kind,
                    &object.name,
                    Reason::MissingDependency,
                    Consequence::Protection,
                )
                .with_note(format!(
                    "triggers and events of {account} would run as {own}, which has server-wide \
                         privileges: create the definer on the target or add --grants, and give {own} \
                         SET USER (MySQL: SET_ANY_DEFINER)"
                ))
            }));
        }
    }
    if lost.is_empty() {
        return Ok(None);
    }
    let found = format!(
        "the target lacks these definers, or the user cannot assign them: {}",
        format_name_list(&lost)
    );
    let check = ctx
        .warning("definers", Code::Privileges, found)
        .means(
            "these views and routines use SQL SECURITY INVOKER, so their callers need privileges on \
             the tables, and these triggers and events run as the target user",
        )
        .fix("-- create the definers and grant the privileges in docs/setup/mysql-mariadb.md, or grant the callers access to the tables");
    Ok(Some(check.with_items(items)))
}

fn required_privilege(kind: &str) -> Option<&'static str> {
    Some(match kind {
        "view" => "CREATE VIEW",
        "trigger" => "TRIGGER",
        "function" | "procedure" | "package" | "package body" | "library" => "CREATE ROUTINE",
        "event" => "EVENT",
        _ => return None,
    })
}

/// Returns the objects that the job must create: all of them in recreate mode, otherwise those
/// missing on the target.
async fn objects_to_create(ctx: &mut MysqlCheckContext<'_>) -> Result<Vec<SchemaObject>> {
    let mut objects = ctx.request.objects.clone();
    objects.retain(|object| object.kind != SchemaObject::DATABASE);
    if objects.is_empty() || ctx.request.replaces() {
        return Ok(objects);
    }
    let mut existing = BTreeSet::new();
    for (kind, catalog, name, schema) in [
        ("'view'", "views", "table_name", "table_schema"),
        ("'trigger'", "triggers", "trigger_name", "trigger_schema"),
        (
            "LOWER(routine_type)",
            "routines",
            "routine_name",
            "routine_schema",
        ),
        ("'event'", "events", "event_name", "event_schema"),
    ] {
        let sql = |database: &str| {
            format!(
                "SELECT {kind}, {name} FROM information_schema.{catalog} WHERE {schema} = {database}"
            )
        };
        for (database, row) in ctx.session.query_databases(&sql).await? {
            let [kind, name] = [0, 1].map(|at: usize| row[at].clone().unwrap_or_default());
            existing.insert((kind, ctx.host.object_name(&database, &name)));
        }
    }
    objects.retain(|object| !existing.contains(&(object.kind.clone(), object.name.clone())));
    Ok(objects)
}

/// Returns the triggers and functions that the server would reject because of its binary logging
/// restrictions.
async fn rejected_by_binlog_rules(
    ctx: &mut MysqlCheckContext<'_>,
    database: &str,
    missing: &[SchemaObject],
) -> Result<Vec<String>> {
    let logged = missing
        .iter()
        .filter(|object| ["trigger", "function"].contains(&object.kind.as_str()));
    let logged: Vec<&SchemaObject> = logged.collect();
    let trusted = global_variable(&mut ctx.session, "log_bin_trust_function_creators").await?;
    let writes = global_variable(&mut ctx.session, "log_bin").await?;
    if logged.is_empty() || trusted.as_deref() != Some("OFF") || writes.as_deref() != Some("ON") {
        return Ok(Vec::new());
    }
    let rejects_all = lacks_super_for_triggers(&mut ctx.session, database).await?;
    let refused = logged.into_iter().filter(|object| {
        rejects_all || (object.kind == "function" && !is_replication_safe(object))
    });
    Ok(refused
        .map(|object| format!("{} {}", object.kind, object.name))
        .collect())
}

/// Tries to create a trigger on a nonexistent table, on a server that does not trust function
/// creators. On Galera, where every node would log the error, the grants decide.
pub(crate) async fn lacks_super_for_triggers(
    session: &mut MysqlSession,
    database: &str,
) -> Result<bool> {
    if session.info.galera {
        return Ok(!Grants::current(session).await?.on_server("SUPER"));
    }
    let probe = format!("{}.{}", quote_ident(database), quote_ident(PROBE_NAME));
    let sql = format!("CREATE TRIGGER {probe} BEFORE INSERT ON {probe} FOR EACH ROW SET @x = 1");
    match session.run(&sql).await {
        Err(failed) if failed.number == 0 => Err(failed.into()),
        tried => Ok(tried.is_err_and(|failed| failed.number == BINLOG_REQUIRES_SUPER)),
    }
}

/// Returns whether a function is declared safe for replication. The server prints each
/// characteristic on its own line.
fn is_replication_safe(function: &SchemaObject) -> bool {
    let declared = function.statements.last();
    declared.is_some_and(|sql| {
        sql.lines()
            .any(|line| SAFE_CHARACTERISTICS.contains(&line.trim()))
    })
}
