//! Gives the target the accounts and privileges of the source. These statements cannot be rolled
//! back, so a rehearsal checks the privileges that they need instead.

use common::base::error_code::ErrorClass;
use common::schema::access_control::{AccessKind, AccessRule, pending_changes};
use connector_base::api::access_control::{AccessGap, AccessMode, AccessRequest};
use connector_base::{Result, Role};

use crate::catalog::roles_and_grants::{AccountScope, granted_database, own_account, read_rules};
use crate::connection::privileges::Grants;
use crate::connection::quote::quote_ident;
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};

/// Implements `TargetConnector::sync_access`.
pub async fn sync_access(host: &MysqlHost, request: AccessRequest) -> Result<Vec<AccessGap>> {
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
            gaps.extend(missing_privileges(&mut session, host, &pending, &own).await?)
        }
        AccessMode::Apply => {
            for rule in &pending {
                request.current.still_ours().await?;
                match session.run(&rule.grant).await {
                    Err(failed) if failed.error.class == ErrorClass::Permanent => {
                        gaps.push(AccessGap::rejected(rule, &failed.error));
                    }
                    outcome => drop(outcome?),
                }
            }
        }
    }
    Ok(gaps)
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
