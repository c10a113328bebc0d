//! Gives the target the accounts and privileges of the source. These statements cannot be rolled
//! back, so a rehearsal only prepares them, and checks the privileges and plugins that they need.
//!
//! Only `CREATE USER` may create an account, because it alone sets the authentication.

use std::collections::BTreeSet;

use common::base::error_code::ErrorClass;
use common::schema::access_control::{AccessKind, AccessRule, pending_changes};
use common::schema::object_owners::TargetAccounts;
use connector_base::api::access_control::{AccessGap, AccessMode, AccessRequest};
use connector_base::{Result, Role};

use crate::catalog::roles_and_grants::{
    AccountScope, account_names, granted_database, own_account, read_rules,
};
use crate::connection::privileges::Grants;
use crate::connection::quote::{quote_ident, quote_string};
use crate::connection::session::{MysqlHost, MysqlSession, SQL_MODE, SessionUse};
use crate::error::SYNTAX_ERROR;

const WRONG_VALUE_FOR_VARIABLE: u16 = 1231;

/// Implements `TargetDdl::sync_access`.
pub(crate) async fn sync_access(
    host: &MysqlHost,
    request: AccessRequest,
) -> Result<Vec<AccessGap>> {
    if request.rules.is_empty() {
        return Ok(Vec::new());
    }
    let mut session = host.open_new(Role::Target, SessionUse::Ddl).await?;
    let own = own_account(&mut session).await?;
    let mut existing = read_rules(&mut session, host, AccountScope::Target, None).await?;
    if matches!(request.mode, AccessMode::Rehearse(_)) {
        // Objects that do not exist yet need the same privileges once they do.
        let objects = request
            .rules
            .iter()
            .filter(|rule| rule.kind == AccessKind::Owner);
        existing.extend(objects.cloned());
    }
    let pending = pending_changes(&request.rules, &existing, &own);
    let (unsupported, pending): (Vec<_>, Vec<_>) =
        pending.into_iter().partition(|rule| rule.grant.is_empty());
    let mut gaps = Vec::from_iter(unsupported.iter().map(AccessGap::missing));
    match request.mode {
        AccessMode::Compare => gaps = pending.iter().map(AccessGap::missing).collect(),
        AccessMode::Rehearse(_) => {
            gaps.extend(missing_plugins(&mut session, &pending).await?);
            gaps.extend(unparsable_statements(&mut session, &pending).await?);
            gaps.extend(missing_privileges(&mut session, host, &pending, &own).await?);
        }
        AccessMode::Apply => gaps.extend(apply(&mut session, &pending, &request).await?),
    }
    Ok(gaps)
}

/// Implements `TargetDdl::accounts`. No object has an owner here.
pub(crate) async fn read_target_accounts(host: &MysqlHost) -> Result<TargetAccounts> {
    let mut session = host.open(Role::Target, SessionUse::Read).await?;
    Ok(TargetAccounts {
        existing: account_names(&mut session).await?,
        ..TargetAccounts::default()
    })
}

/// Returns a gap for each statement in the syntax of another product or version.
async fn unparsable_statements(
    session: &mut MysqlSession,
    pending: &[AccessRule],
) -> Result<Vec<AccessGap>> {
    let mut gaps = Vec::new();
    for rule in pending {
        let prepare = format!("PREPARE rehearsed FROM {}", quote_string(&rule.grant));
        match session.run(&prepare).await {
            // The server's message would quote the password hash.
            Err(failed) if failed.number == SYNTAX_ERROR => gaps.push(AccessGap {
                what: format!(
                    "{}: the target does not know the source's syntax",
                    rule.describe()
                ),
                fix: Some(format!(
                    "-- create {} on the target yourself, or omit --grants",
                    rule.account
                )),
                is_fatal: !rule.optional,
            }),
            Err(failed) if failed.error.class != ErrorClass::Permanent => return Err(failed.into()),
            _ => {}
        }
    }
    Ok(gaps)
}

/// Applies the `pending` rules, and returns those that the server has rejected. An account that cannot
/// be created gets no privileges, and no `GRANT` is suggested for it.
async fn apply(
    session: &mut MysqlSession,
    pending: &[AccessRule],
    request: &AccessRequest,
) -> Result<Vec<AccessGap>> {
    // Without this mode, GRANT creates a missing account with no password. MySQL 8 removed both.
    let mode = format!("SET SESSION sql_mode = '{SQL_MODE},NO_AUTO_CREATE_USER'");
    match session.run(&mode).await {
        Err(failed) if failed.number == WRONG_VALUE_FOR_VARIABLE => {}
        outcome => drop(outcome?),
    }
    let (mut gaps, mut absent) = (Vec::new(), BTreeSet::new());
    for rule in pending {
        if absent.contains(&rule.account) {
            continue;
        }
        request.current.still_ours().await?;
        match session.run(&rule.grant).await {
            Err(failed) if failed.error.class == ErrorClass::Permanent => {
                absent.extend((rule.kind == AccessKind::Account).then_some(&rule.account));
                gaps.push(AccessGap::rejected(rule, &failed.error));
            }
            outcome => drop(outcome?),
        }
    }
    Ok(gaps)
}

/// Returns a gap for each new account that needs an authentication plugin which the target lacks.
async fn missing_plugins(
    session: &mut MysqlSession,
    pending: &[AccessRule],
) -> Result<Vec<AccessGap>> {
    let sql = "SELECT plugin_name FROM information_schema.plugins WHERE plugin_status = 'ACTIVE'";
    let loaded = session.query_rows(sql).await?.concat();
    let mut gaps = Vec::new();
    for rule in pending
        .iter()
        .filter(|rule| rule.kind == AccessKind::Account)
    {
        let mut plugins = authentication_plugins(rule).into_iter();
        let is_loaded = |plugin: &str| {
            loaded
                .iter()
                .flatten()
                .any(|name| name.eq_ignore_ascii_case(plugin))
        };
        gaps.extend(
            plugins
                .find(|plugin| !is_loaded(plugin))
                .map(|plugin| AccessGap {
                    what: format!(
                        "{}: the target lacks the authentication plugin {plugin}",
                        rule.describe()
                    ),
                    fix: Some(format!(
                        "-- install {plugin} on the target, or create {} there yourself",
                        rule.account
                    )),
                    is_fatal: !rule.optional,
                }),
        );
    }
    Ok(gaps)
}

/// Returns the plugins that an account's `CREATE USER` statement names.
fn authentication_plugins(rule: &AccessRule) -> Vec<&str> {
    let options = rule.grant.split_once(&rule.account).unwrap_or_default().1;
    let methods = options.split(" REQUIRE ").next().unwrap_or_default();
    let words = Vec::from_iter(methods.split(' '));
    let plugins = words.windows(3).filter_map(|words| match *words {
        ["IDENTIFIED", "WITH" | "VIA", plugin] | [_, "OR", plugin] => {
            Some(plugin.trim_matches(['\'', '`']))
        }
        ["IDENTIFIED", "BY", "PASSWORD"] => Some("mysql_native_password"),
        _ => None,
    });
    plugins.collect()
}

/// Returns a gap for each privilege that Sterna's account `own` lacks to apply the `pending` rules.
async fn missing_privileges(
    session: &mut MysqlSession,
    host: &MysqlHost,
    pending: &[AccessRule],
    own: &str,
) -> Result<Vec<AccessGap>> {
    let grants = Grants::current(session).await?;

    let mut gaps: Vec<AccessGap> = Vec::new();
    for rule in pending {
        let mut lacking = Vec::new();
        if rule.kind == AccessKind::Account && !grants.on_server("CREATE USER") {
            lacking.push("CREATE USER ON *.*".to_owned());
        }
        if rule.kind == AccessKind::Attribute {
            let needed = privilege_names(&rule.grant).chain(["GRANT OPTION"]);
            lacking.extend(
                needed
                    .filter(|name| !grants.on_server(name))
                    .map(|name| format!("{name} ON *.*")),
            );
        }
        if rule.kind == AccessKind::Privilege {
            let database = granted_database(rule).unwrap_or_else(|| host.database.clone());
            let needed = privilege_names(&rule.grant).chain(["GRANT OPTION"]);
            let needed =
                needed.filter(|name| !grants.might_allow(name, &database.replace('\\', "")));
            lacking.extend(needed.map(|name| format!("{name} ON {}.*", quote_ident(&database))));
        }
        for privilege in lacking {
            let fix = Some(format!("GRANT {privilege} TO {own}"));
            if gaps.iter().all(|gap| gap.fix != fix) {
                gaps.push(AccessGap {
                    what: format!("{}: {own} lacks {privilege}", rule.describe()),
                    fix,
                    is_fatal: !(rule.optional && host.selection.is_some()),
                });
            }
        }
    }
    Ok(gaps)
}

/// Returns the privileges that a GRANT or REVOKE statement names, without their columns. `ALL
/// PRIVILEGES` is omitted, because an administrator may hold its parts separately.
fn privilege_names(statement: &str) -> impl Iterator<Item = &str> {
    let list = statement.split_once(' ').map_or("", |(_, rest)| rest);
    let list = list.split(" ON ").next().unwrap_or_default();
    let names = list.split(", ").filter_map(|name| name.split(" (").next());
    names.filter(|name| !name.starts_with('`') && !["ALL PRIVILEGES", "USAGE"].contains(name))
}

#[cfg(test)]
mod tests {
    use super::{AccessKind, AccessRule, authentication_plugins};

    #[test]
    fn plugins_are_read_from_the_statements_of_both_servers() {
        for (options, expected) in [
            ("ACCOUNT LOCK", &[][..]),
            (
                "IDENTIFIED BY PASSWORD '*AB' WITH MAX_USER_CONNECTIONS 3",
                &["mysql_native_password"],
            ),
            (
                "IDENTIFIED VIA ed25519 USING 'x' OR unix_socket",
                &["ed25519", "unix_socket"],
            ),
            (
                "IDENTIFIED WITH 'caching_sha2_password' AS 0x24 REQUIRE SUBJECT 'a OR b'",
                &["caching_sha2_password"],
            ),
        ] {
            let account = "`this OR that`@`%`";
            let create = format!("CREATE USER IF NOT EXISTS {account} {options}");
            let rule = AccessRule::new(AccessKind::Account, account, "", create);
            assert_eq!(authentication_plugins(&rule), expected, "{options}");
        }
    }
}
