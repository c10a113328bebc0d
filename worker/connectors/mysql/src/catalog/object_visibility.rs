//! Determines which kinds of objects `information_schema` hides from the session's account because
//! of missing privileges.

use common::base::error_code::ErrorClass;
use common::schema::TableSchema;
use common::spec::job::JobSpec;
use connector_base::{NotVisible, Probed, Result, Role};

use crate::connection::privileges::{Grants, classify_probe, needs_privilege};
use crate::connection::quote::{quote_ident, text_literal};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};
use crate::error::NO_SUCH_TABLE;

/// Database privileges that make routines visible in the catalog, though not their definitions.
const LIST_ROUTINES: [&str; 4] = [
    "EXECUTE",
    "ALTER ROUTINE",
    "CREATE ROUTINE",
    "SHOW CREATE ROUTINE",
];

/// Returns the kinds of objects that the account cannot see, each with the `GRANT` that reveals
/// them.
pub(crate) async fn find_hidden_objects(
    host: &MysqlHost,
    spec: &JobSpec,
    tables: &[TableSchema],
) -> Result<Vec<NotVisible>> {
    let session = &mut host.open(Role::Source, SessionUse::Read).await?;
    let grants = Grants::current(session).await?;
    let mut hidden: Vec<NotVisible> = Vec::new();
    for database in session.job_databases(spec).await? {
        for found in find_in_database(session, &grants, &database, tables).await? {
            if hidden.iter().all(|other| other.fix != found.fix) {
                hidden.push(found);
            }
        }
    }
    Ok(hidden)
}

async fn find_in_database(
    session: &mut MysqlSession,
    grants: &Grants,
    database: &str,
    tables: &[TableSchema],
) -> Result<Vec<NotVisible>> {
    let (quoted, has_selection) = (quote_ident(database), session.host().selection.is_some());
    let sees_triggers = |table: &TableSchema| {
        (has_selection && table.schema.as_deref() != Some(database))
            || grants.on_table("TRIGGER", database, &table.name)
    };
    // The server checks the privilege before it looks for the table.
    let any_table = format!("SELECT 1 FROM {quoted}.sterna_check_probe LIMIT 0");
    let any_event = format!("SHOW EVENTS FROM {quoted} LIKE 'sterna'");
    let kinds = [
        (
            "tables that were not granted individually",
            "SELECT",
            is_allowed(session, &any_table).await?,
        ),
        (
            "view definitions",
            "SHOW VIEW",
            sees_views(session, grants, database).await?,
        ),
        ("triggers", "TRIGGER", tables.iter().all(sees_triggers)),
        ("events", "EVENT", is_allowed(session, &any_event).await?),
    ];
    let mut hidden = Vec::new();
    for (subject, privilege, is_visible) in kinds {
        if !is_visible {
            hidden.push(
                needs_privilege(session, subject, &format!("{privilege} ON {quoted}.*")).await?,
            );
        }
    }
    if let Probed::Unknown(unknown) = probe_routine_access(session, grants).await?
        && !sees_routines_of(session, grants, database).await?
    {
        hidden.push(unknown);
    }
    Ok(hidden)
}

/// Returns `Known` if the account can read every routine on the server, and otherwise the missing
/// `GRANT`.
pub(crate) async fn probe_routine_access(
    session: &mut MysqlSession,
    grants: &Grants,
) -> Result<Probed<()>> {
    let subject = "stored routines";
    if session.info.mariadb || session.info.is_mysql_57() {
        let result = session.query_rows("SELECT 1 FROM mysql.proc LIMIT 0").await;
        return classify_probe(session, result.map(drop), subject, "SELECT ON mysql.proc").await;
    }
    if grants.on_server("SHOW_ROUTINE") || grants.on_server("SELECT") {
        return Ok(Probed::Known(()));
    }
    Ok(Probed::Unknown(
        needs_privilege(session, subject, "SHOW_ROUTINE ON *.*").await?,
    ))
}

async fn sees_routines_of(
    session: &mut MysqlSession,
    grants: &Grants,
    database: &str,
) -> Result<bool> {
    let are_listed = LIST_ROUTINES
        .iter()
        .any(|privilege| grants.on_database(privilege, database));
    let unreadable = format!(
        "SELECT 1 FROM information_schema.routines WHERE routine_schema = {} AND \
         routine_definition IS NULL LIMIT 1",
        text_literal(database)
    );
    Ok(are_listed && session.query_row(&unreadable).await?.is_none())
}

async fn sees_views(session: &mut MysqlSession, grants: &Grants, database: &str) -> Result<bool> {
    if grants.on_database("SHOW VIEW", database) {
        return Ok(true);
    }
    let sql = format!(
        "SELECT table_name FROM information_schema.views WHERE table_schema = {}",
        text_literal(database)
    );
    let mut views = session
        .query_rows(&sql)
        .await?
        .into_iter()
        .flatten()
        .flatten();
    Ok(views.all(|view| grants.on_table("SHOW VIEW", database, &view)))
}

async fn is_allowed(session: &mut MysqlSession, sql: &str) -> Result<bool> {
    match session.query_rows(sql).await {
        Ok(_) => Ok(true),
        Err(failed) if failed.error.class == ErrorClass::Permanent => {
            Ok(failed.number == NO_SUCH_TABLE)
        }
        Err(failed) => Err(failed.into()),
    }
}
