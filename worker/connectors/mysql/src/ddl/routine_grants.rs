//! Reads the grants on a routine that is about to be replaced, because `DROP` deletes them, and
//! checks that Sterna's account can keep them and the definer.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::cdc::refresh_planned_objects::{altered_kind, is_alteration};
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::SchemaObject;
use common::verify::SchemaDifference;
use connector_base::Role;
use connector_base::shared::preflight::check_result_builders::{format_name_list, with_fixes};

use crate::catalog::roles_and_grants::account_name;
use crate::connection::privileges::Grants;
use crate::connection::quote::{quote_ident, text_literal};
use crate::connection::server_variables::current_account;
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};
use crate::error::MysqlError;

const ROUTINE_KINDS: [&str; 4] = ["function", "procedure", "package", "package body"];
const CHECK_NAME: &str = "replaced-objects";

/// Returns whether the object's statements drop a routine and create it again.
pub(crate) fn is_replacement(object: &SchemaObject) -> bool {
    let has = |verb: &str| object.statements.iter().any(|sql| sql.starts_with(verb));
    is_alteration(object)
        && ROUTINE_KINDS.contains(&altered_kind(object))
        && has("DROP ")
        && has("CREATE ")
}

/// Returns the grants of other accounts on a routine, or `None` if the account may not read them.
pub(crate) async fn read_grants(
    session: &mut MysqlSession,
    database: &str,
    kind: &str,
    name: &str,
) -> Result<Option<Vec<String>>, MysqlError> {
    let sql = format!(
        "SELECT user, host, REPLACE(proc_priv, 'Grant', 'Grant option') FROM mysql.procs_priv WHERE db = {} AND \
         routine_type = {} AND routine_name = {} AND proc_priv <> '' AND CONCAT(user, '@', host) <> CURRENT_USER()",
        text_literal(database),
        text_literal(&kind.to_uppercase()),
        text_literal(name)
    );
    let rows = match session.query_rows(&sql).await {
        Err(failed) if failed.error.failure.code == Code::Privileges => return Ok(None),
        rows => rows?,
    };
    let routine = format!("{kind} {}.{}", quote_ident(database), quote_ident(name));
    let grants = rows.iter().filter_map(|row| match row.as_slice() {
        [Some(user), Some(host), Some(privileges)] => Some(format!(
            "GRANT {privileges} ON {routine} TO {}",
            account_name(user, host)
        )),
        _ => None,
    });
    Ok(Some(grants.collect()))
}

/// Implements `TargetSchema::check_replacements`.
pub(crate) async fn check(
    host: &MysqlHost,
    changes: &[SchemaDifference],
) -> connector_base::Result<Option<Check>> {
    let is_routine = |change: &SchemaDifference| ROUTINE_KINDS.contains(&change.kind.as_str());
    let replaced = Vec::from_iter(changes.iter().filter(|change| {
        (is_routine(change) || change.kind == "view")
            && change.expected.is_some()
            && change.found.is_some()
    }));
    if replaced.is_empty() {
        return Ok(None);
    }
    let mut session = host.open(Role::Target, SessionUse::Read).await?;
    let (own, is_mariadb) = (Grants::current(&mut session).await?, session.info.mariadb);
    let account = current_account(&mut session).await?;
    let mut lacking = BTreeSet::new();
    let definer = if is_mariadb {
        "SET USER"
    } else {
        "SET_ANY_DEFINER"
    };
    if ![definer, "SET_USER_ID", "SUPER"]
        .iter()
        .any(|name| own.on_server(name))
    {
        lacking.insert(format!("{definer} ON *.*"));
    }

    for change in &replaced {
        if is_mariadb || !is_routine(change) {
            continue;
        }
        let (database, name) = &host.locate(&host.database, &change.kind, &change.name);
        let grants = read_grants(&mut session, database, &change.kind, name).await?;
        if grants.is_none() {
            lacking.insert("SELECT ON mysql.*".to_owned());
        }
        if grants != Some(Vec::new()) && !own.on_database("GRANT OPTION", database) {
            lacking.insert(format!("GRANT OPTION ON {}.*", quote_ident(database)));
        }
    }
    let names = Vec::from_iter(
        replaced
            .iter()
            .map(|change| format!("{} {}", change.kind, change.name)),
    );
    let found = format!(
        "{account} may be unable to keep the definers and grants of {} on the new side",
        format_name_list(&names)
    );
    let check = Check::warning(CHECK_NAME, CheckScope::Both, Code::Privileges, found).means(
        "the switch replaces these changed objects, and applications may lose access to them",
    );
    let fixes = lacking
        .iter()
        .map(|privilege| format!("GRANT {privilege} TO {account}"));
    Ok((!lacking.is_empty()).then(|| with_fixes(check, fixes)))
}
