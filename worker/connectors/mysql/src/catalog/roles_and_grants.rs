//! Reads the accounts, roles and privileges of a database as access rules.
//!
//! A source lists the accounts that have privileges in the database, directly, through a database
//! pattern or through a role. A target lists every account. Privileges are rewritten for the current
//! database, so that they match whatever it is called. Server-wide privileges are only named.
//!
//! Selected databases keep their names. Their privileges, and server-wide ones, are copied as written.

use std::collections::{BTreeMap, BTreeSet};

use common::schema::access_control::{AccessKind, AccessRule, PUBLIC};
use common::spec::job::JobSpec;
use connector_base::Result;

use super::inspection::current_database;
use crate::connection::privileges::matches_like;
use crate::connection::quote::{parse_quoted, quote_ident, text_literal};
use crate::connection::server_variables::current_account;
use crate::connection::session::database_selection::is_internal;
use crate::connection::session::{MysqlHost, MysqlSession};
use crate::error::NO_SUCH_TABLE;

/// The object of a privilege on the whole current database.
const THIS_DATABASE: &str = "*";
const GLOBAL_PRIVILEGES: &str = "the server-wide privileges";
/// Errors for an account that was just dropped, or that the server ignores because of `skip_name_resolve`.
const UNKNOWN_ACCOUNT: [u16; 3] = [1133, 1141, 1396];

/// The accounts to list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AccountScope {
    /// The accounts of this database, with their password hashes.
    Source,
    /// The accounts of this database, locked and without passwords.
    Backup,
    /// Every account of the server.
    Target,
}

#[derive(Default)]
struct Account {
    /// Whether the account can create accounts. Each server has its own administrators.
    is_admin: bool,
    /// Whether the account can read or write the tables of every database.
    has_global_access: bool,
    /// The roles that are active at login.
    default_roles: Vec<String>,
}

/// A role that is granted to an account.
struct RoleEdge {
    role: String,
    member: String,
    is_admin: bool,
}

/// Returns a quoted account name. A MariaDB role has no host.
pub(crate) fn account_name(user: &str, host: &str) -> String {
    match (user, host) {
        (PUBLIC, "") => PUBLIC.to_owned(),
        (_, "") => quote_ident(user),
        _ => format!("{}@{}", quote_ident(user), quote_ident(host)),
    }
}

/// Returns the session's account in the form that rules use.
pub(crate) async fn own_account(session: &mut MysqlSession) -> Result<String> {
    let current = session.query_value("SELECT CURRENT_USER()").await?;
    let current = current.unwrap_or_default();
    let (user, host) = current.rsplit_once('@').unwrap_or((&current, ""));
    Ok(account_name(user, host))
}

/// Returns the rows of a query on the grant tables. MySQL 5.7 has no tables for roles.
async fn query<const N: usize>(session: &mut MysqlSession, sql: &str) -> Result<Vec<[String; N]>> {
    let rows = match session.query_rows(sql).await {
        Err(failed) if failed.number == NO_SUCH_TABLE => Vec::new(),
        Err(failed)
            if UNKNOWN_ACCOUNT.contains(&failed.number) && session.host().selection.is_some() =>
        {
            Vec::new()
        }
        Err(failed) if failed.error.failure.code == common::base::error_code::Code::Privileges => {
            let mut error = failed.error;
            let grantee = current_account(session).await?;
            error.failure.fixes = vec![format!("GRANT SELECT ON mysql.* TO {grantee}")];
            return Err(error);
        }
        rows => rows?,
    };
    let cells = |row: Vec<Option<String>>| {
        let mut cells = row.into_iter();
        std::array::from_fn(|_| cells.next().flatten().unwrap_or_default())
    };
    Ok(rows.into_iter().map(cells).collect())
}

/// Reads the rules of the endpoint's databases, except those that `spec` excludes.
pub(crate) async fn read_rules(
    session: &mut MysqlSession,
    host: &MysqlHost,
    scope: AccountScope,
    spec: Option<&JobSpec>,
) -> Result<Vec<AccessRule>> {
    let is_server = host.selection.is_some();
    let databases = match spec {
        _ if !is_server => vec![current_database(session, &host.database).await?],
        Some(spec) => session.job_databases(spec).await?,
        None => session.databases().await?,
    };
    let (accounts, edges) = (read_accounts(session).await?, read_edges(session).await?);
    let own = own_account(session).await?;
    let (mut grantees, mut objects, mut definers) =
        (BTreeSet::new(), BTreeMap::new(), BTreeSet::new());
    for database in &databases {
        grantees.extend(read_grantees(session, database).await?);
        read_objects(session, database, &mut objects, &mut definers).await?;
    }
    grantees.retain(|name| accounts.contains_key(name));
    let global = read_global_rules(session, &accounts, &own, scope).await?;
    let holders = global
        .iter()
        .filter(|rule| is_server && rule.kind == AccessKind::Attribute);
    grantees.extend(holders.map(|rule| rule.account.clone()));
    // A failback leaves out the accounts of the target's unrelated databases.
    if is_server && spec.is_none_or(|spec| !spec.is_reverse()) {
        let ordinary = accounts
            .iter()
            .filter(|(name, account)| !account.is_admin && **name != own);
        grantees.extend(ordinary.map(|(name, _)| name.clone()));
    }
    let listed = match scope {
        AccountScope::Target => accounts.keys().cloned().collect(),
        AccountScope::Source | AccountScope::Backup => with_members(&grantees, &edges, &accounts),
    };
    let mut rules = Vec::new();
    // MySQL's CREATE USER names the default roles, so roles come first.
    let mut ordered = Vec::from_iter(listed.iter().filter(|name| *name != PUBLIC));
    ordered.sort_by_key(|name| !edges.iter().any(|edge| edge.role == **name));
    for name in ordered {
        rules.extend(account_rules(session, name, scope).await?);
    }
    rules.extend(role_rules(&listed, &edges, &accounts, session.info.mariadb));
    rules.extend(global);
    for definer in definers.difference(&listed) {
        let what = "the privileges, for views and routines defined in the name";
        rules.push(unsupported(AccessKind::Caveat, definer, what));
    }
    for name in &grantees {
        let lines: Vec<[String; 1]> = query(session, &format!("SHOW GRANTS FOR {name}")).await?;
        rules.extend(match is_server {
            true => qualified_rules(name, &lines.concat(), &databases, &objects, |pattern| {
                *name != own && would_select(pattern, host, spec)
            }),
            false => privilege_rules(name, &lines.concat(), &databases[0], &objects),
        });
    }
    rules.extend(objects.into_iter().map(|(object, table)| AccessRule {
        table,
        database_wide: object.ends_with(THIS_DATABASE),
        ..AccessRule::new(AccessKind::Owner, "", &object, String::new())
    }));
    Ok(rules)
}

/// Returns the rules for server-wide privileges. Only the move of a server grants them, and never
/// those of an administrator.
async fn read_global_rules(
    session: &mut MysqlSession,
    accounts: &BTreeMap<String, Account>,
    own: &str,
    scope: AccountScope,
) -> Result<Vec<AccessRule>> {
    let (is_server, mut rules) = (session.host().selection.is_some(), Vec::new());
    for (name, account) in accounts {
        let is_listed = (!account.is_admin && name != own) || scope == AccountScope::Target;
        if is_server && is_listed {
            let lines: Vec<[String; 1]> =
                query(session, &format!("SHOW GRANTS FOR {name}")).await?;
            rules.extend(global_rules(name, &lines.concat()));
        } else if is_server && name != own {
            rules.push(unsupported(
                AccessKind::Caveat,
                name,
                "the administrative privileges",
            ));
        } else if is_listed && account.has_global_access {
            rules.push(unsupported(AccessKind::Attribute, name, GLOBAL_PRIVILEGES));
        }
    }
    Ok(rules)
}

/// Returns one rule for each privilege on `*.*`, because a target may accept only some of them.
fn global_rules(account: &str, lines: &[String]) -> Vec<AccessRule> {
    // Without MySQL's partial revokes, the account would gain access.
    if lines.iter().any(|line| line.starts_with("REVOKE ")) {
        return vec![unsupported(
            AccessKind::Attribute,
            account,
            GLOBAL_PRIVILEGES,
        )];
    }
    let mut rules = Vec::new();
    for line in lines {
        for grantee in BTreeSet::from([account.to_owned(), account.replace('`', "'")]) {
            let Some((list, rest)) = line.split_once(&format!(" ON *.* TO {grantee}")) else {
                continue;
            };
            let option = rest
                .contains(" WITH GRANT OPTION")
                .then_some("GRANT OPTION");
            let names = list
                .trim_start_matches("GRANT ")
                .split(',')
                .map(str::trim)
                .chain(option);
            rules.extend(
                names
                    .filter(|name| *name != "USAGE")
                    .map(|name| AccessRule {
                        grant: format!("GRANT {name} ON *.* TO {account}"),
                        ..unsupported(
                            AccessKind::Attribute,
                            account,
                            &format!("the server-wide privilege {name}"),
                        )
                    }),
            );
        }
    }
    rules
}

/// Returns whether the job would select a database that is named like a grant's pattern.
fn would_select(pattern: &str, host: &MysqlHost, spec: Option<&JobSpec>) -> bool {
    let name = pattern.replace('\\', "");
    host.selection
        .as_ref()
        .is_some_and(|selection| selection.selects(&name))
        && spec.is_none_or(|spec| !spec.excludes_database(&name))
}

/// Returns an account's privileges in the selected `databases`. Those on the system's databases and on
/// future ones are included if `is_wanted` accepts the name, and are optional.
fn qualified_rules(
    account: &str,
    lines: &[String],
    databases: &[String],
    objects: &BTreeMap<String, Option<String>>,
    is_wanted: impl Fn(&str) -> bool,
) -> Vec<AccessRule> {
    let rule = |grant: ShownGrant<'_>| {
        let (privileges, object) = (
            grant.privileges,
            qualified_object(&grant.database, &grant.object),
        );
        let sql = format!(
            "GRANT {privileges} ON {object} TO {account}{}",
            grant.option
        );
        let mut rule = AccessRule::new(AccessKind::Privilege, account, "", sql);
        if let Some(table) = objects.get(&object) {
            rule.revoke = format!("REVOKE {privileges} ON {object} FROM {account}");
            (rule.table, rule.object) = (table.clone(), object);
            return Some(rule);
        }
        // A pattern needs no existing database, and revoking it would affect others.
        rule.database_wide = true;
        rule.optional = !databases
            .iter()
            .any(|name| matches_like(&grant.database, name));
        let is_grantable = grant.object == THIS_DATABASE || is_internal(&grant.database);
        (is_grantable && (!rule.optional || is_wanted(&grant.database))).then_some(rule)
    };
    lines
        .iter()
        .filter_map(|line| parse_grant(line, account))
        .filter_map(rule)
        .collect()
}

fn qualified_object(database: &str, object: &str) -> String {
    let (kind, name) = object.split_at(object.find('`').unwrap_or(0));
    format!("{kind}{}.{name}", quote_ident(database))
}

/// Returns the database or pattern of a privilege that names one.
pub(crate) fn granted_database(rule: &AccessRule) -> Option<String> {
    parse_grant(&rule.grant, &rule.account).map(|grant| grant.database)
}

fn unsupported(kind: AccessKind, account: &str, what: &str) -> AccessRule {
    AccessRule {
        optional: true,
        ..AccessRule::new(kind, account, what, String::new())
    }
}

/// Returns all accounts and roles except the system's and the anonymous account.
async fn read_accounts(session: &mut MysqlSession) -> Result<BTreeMap<String, Account>> {
    let sql = "SELECT user, host, Create_user_priv = 'Y', 'Y' IN (Select_priv, Insert_priv, Update_priv, \
               Delete_priv) FROM mysql.user WHERE user NOT LIKE 'mysql.%' AND user NOT IN ('', 'mariadb.sys')";
    let mut accounts = BTreeMap::new();
    for [user, host, is_admin, has_global_access] in query(session, sql).await? {
        let account = Account {
            is_admin: is_admin == "1",
            has_global_access: has_global_access == "1",
            default_roles: Vec::new(),
        };
        accounts.insert(account_name(&user, &host), account);
    }
    let sql = if session.info.mariadb {
        "SELECT user, host, default_role, '' FROM mysql.user WHERE default_role <> ''"
    } else {
        "SELECT user, host, default_role_user, default_role_host FROM mysql.default_roles ORDER BY 3, 4"
    };
    for [user, host, role, role_host] in query(session, sql).await? {
        if let Some(account) = accounts.get_mut(&account_name(&user, &host)) {
            account.default_roles.push(account_name(&role, &role_host));
        }
    }
    Ok(accounts)
}

pub(crate) async fn account_names(session: &mut MysqlSession) -> Result<BTreeSet<String>> {
    Ok(read_accounts(session).await?.into_keys().collect())
}

async fn read_edges(session: &mut MysqlSession) -> Result<Vec<RoleEdge>> {
    let sql = if session.info.mariadb {
        "SELECT role, '', user, host, admin_option FROM mysql.roles_mapping"
    } else {
        "SELECT from_user, from_host, to_user, to_host, with_admin_option FROM mysql.role_edges"
    };
    let edge = |[role, role_host, user, host, admin]: [String; 5]| RoleEdge {
        role: account_name(&role, &role_host),
        member: account_name(&user, &host),
        is_admin: admin == "Y",
    };
    Ok(query(session, sql).await?.into_iter().map(edge).collect())
}

async fn read_grantees(session: &mut MysqlSession, database: &str) -> Result<BTreeSet<String>> {
    let database = text_literal(database);
    // In `mysql.db`, the database name is a LIKE pattern.
    let sql = format!(
        "SELECT user, host FROM mysql.db WHERE {database} LIKE db UNION SELECT user, host FROM \
         mysql.tables_priv WHERE db = {database} UNION SELECT user, host FROM mysql.procs_priv WHERE db = {database}"
    );
    let rows = query(session, &sql).await?.into_iter();
    Ok(rows
        .map(|[user, host]| account_name(&user, &host))
        .collect())
}

/// Implements `Privileges::automatic_grantees`. Administrators are omitted.
pub(crate) async fn database_grantees(session: &mut MysqlSession) -> Result<Vec<String>> {
    let mut rows: Vec<[String; 2]> = Vec::new();
    for database in session.databases().await? {
        let sql = format!(
            "SELECT user, host FROM mysql.db WHERE {} LIKE db AND 'Y' IN (Select_priv, Insert_priv, \
             Update_priv, Delete_priv)",
            text_literal(&database)
        );
        rows.extend(query::<2>(session, &sql).await?);
    }
    let mut names = BTreeSet::from_iter(rows.iter().map(|[user, host]| account_name(user, host)));
    for (name, account) in read_accounts(session).await? {
        if account.is_admin {
            names.remove(&name);
        } else if account.has_global_access {
            names.insert(name);
        }
    }
    names.remove(&own_account(session).await?);
    Ok(Vec::from_iter(names))
}

/// Adds the objects that can have privileges, each with its table name if it is a table, and the
/// definers of views and stored programs.
async fn read_objects(
    session: &mut MysqlSession,
    database: &str,
    objects: &mut BTreeMap<String, Option<String>>,
    definers: &mut BTreeSet<String>,
) -> Result<()> {
    let (literal, is_server) = (text_literal(database), session.host().selection.is_some());
    let named = |object: &str| match is_server {
        true => qualified_object(database, object),
        false => object.to_owned(),
    };
    objects.insert(named(THIS_DATABASE), None);
    for sql in [
        "SELECT 'TABLE', table_name, table_type NOT IN ('VIEW', 'SEQUENCE'), '' FROM information_schema.tables \
         WHERE table_schema",
        "SELECT 'TABLE', table_name, 0, IF(security_type = 'DEFINER', definer, '') FROM information_schema.views \
         WHERE table_schema",
        "SELECT routine_type, routine_name, 0, IF(security_type = 'DEFINER', definer, '') FROM \
         information_schema.routines WHERE routine_schema",
    ] {
        for [kind, name, is_table, definer] in query(session, &format!("{sql} = {literal}")).await?
        {
            let object = format!("{kind} {}", quote_ident(&name));
            let table = session.host().table_ref(database, &name).to_string();
            objects.insert(named(&object), (is_table == "1").then_some(table));
            let definer = definer.rsplit_once('@');
            definers.extend(definer.map(|(user, host)| account_name(user, host)));
        }
    }
    Ok(())
}

/// Returns `grantees` and every account that has one of them as a role, except administrators.
fn with_members(
    grantees: &BTreeSet<String>,
    edges: &[RoleEdge],
    accounts: &BTreeMap<String, Account>,
) -> BTreeSet<String> {
    let mut listed = grantees.clone();
    let mut unvisited = Vec::from_iter(grantees);
    while let Some(role) = unvisited.pop() {
        for edge in edges.iter().filter(|edge| edge.role == *role) {
            let member = accounts.get(&edge.member);
            if member.is_some_and(|member| !member.is_admin) && listed.insert(edge.member.clone()) {
                unvisited.push(&edge.member);
            }
        }
    }
    listed
}

async fn account_rules(
    session: &mut MysqlSession,
    name: &str,
    scope: AccountScope,
) -> Result<Vec<AccessRule>> {
    let account = |create| AccessRule::new(AccessKind::Account, name, "", create);
    if parse_quoted(name.as_bytes()).1 == name.len() {
        return Ok(vec![account(format!("CREATE ROLE IF NOT EXISTS {name}"))]);
    }
    if scope != AccountScope::Source {
        let create = format!("CREATE USER IF NOT EXISTS {name} ACCOUNT LOCK");
        let what = "the password, and therefore the login,";
        return Ok(vec![
            account(create),
            unsupported(AccessKind::Caveat, name, what),
        ]);
    }
    // MySQL password hashes can contain any byte. MariaDB has neither such hashes nor this setting.
    let _ = session
        .run("SET SESSION print_identified_with_as_hex = 1")
        .await;
    let shown: Vec<[String; 1]> = query(session, &format!("SHOW CREATE USER {name}")).await?;
    let create = shown.concat().concat();
    Ok(vec![account(create.replacen(
        "CREATE USER ",
        "CREATE USER IF NOT EXISTS ",
        1,
    ))])
}

/// Returns the role memberships and default roles among the `listed` accounts.
fn role_rules(
    listed: &BTreeSet<String>,
    edges: &[RoleEdge],
    accounts: &BTreeMap<String, Account>,
    is_mariadb: bool,
) -> Vec<AccessRule> {
    let membership = |member: &str, sql| AccessRule::new(AccessKind::Membership, member, "", sql);
    let mut rules = Vec::new();
    for RoleEdge {
        role,
        member,
        is_admin,
    } in edges
    {
        if listed.contains(role) && listed.contains(member) {
            let grant = format!("GRANT {role} TO {member}");
            rules.push(membership(member, grant.clone()));
            rules
                .extend(is_admin.then(|| membership(member, format!("{grant} WITH ADMIN OPTION"))));
        }
    }
    let preposition = if is_mariadb { "FOR" } else { "TO" };
    for (name, account) in accounts.iter().filter(|(name, _)| listed.contains(*name)) {
        let roles = account.default_roles.iter();
        let roles = Vec::from_iter(roles.filter(|role| listed.contains(*role)).cloned());
        if !roles.is_empty() {
            let set = format!("SET DEFAULT ROLE {} {preposition} {name}", roles.join(", "));
            rules.push(membership(name, set));
        }
    }
    rules
}

/// A line of `SHOW GRANTS` that concerns the database.
struct ShownGrant<'a> {
    privileges: &'a str,
    /// The database name or pattern, without quotes.
    database: String,
    object: String,
    option: &'static str,
}

/// Parses a line such as ``GRANT SELECT ON `shop`.* TO `app`@`%` ``. Returns `None` for other
/// statements, global privileges, and the privileges of other accounts, such as nested roles.
fn parse_grant<'a>(line: &'a str, account: &str) -> Option<ShownGrant<'a>> {
    const GRANT_OPTION: &str = " WITH GRANT OPTION";
    let (line, option) = match line.strip_suffix(GRANT_OPTION) {
        Some(line) => (line, GRANT_OPTION),
        None => (line, ""),
    };
    // MySQL 5.7 prints accounts in single quotes.
    let grantees = [account.to_owned(), account.replace('`', "'")];
    let line = { grantees.iter() }.find_map(|name| line.strip_suffix(&format!(" TO {name}")))?;
    let (privileges, rest) = line.strip_prefix("GRANT ")?.split_once(" ON ")?;
    let (kind, rest) = rest.split_at(rest.find('`').filter(|_| !rest.starts_with('*'))?);
    let (database, length) = parse_quoted(rest.as_bytes());
    let object = match (kind, rest[length..].strip_prefix('.')?) {
        (_, THIS_DATABASE) => THIS_DATABASE.to_owned(),
        ("", name) => format!("TABLE {name}"),
        (kind, name) => format!("{kind}{name}"),
    };
    Some(ShownGrant {
        privileges,
        database: String::from_utf8_lossy(&database).into_owned(),
        object,
        option,
    })
}

/// Returns an account's privileges in `database`. Of several matching database patterns, the server
/// applies only the one with the longest literal prefix.
fn privilege_rules(
    account: &str,
    lines: &[String],
    database: &str,
    objects: &BTreeMap<String, Option<String>>,
) -> Vec<AccessRule> {
    let grants = lines.iter().filter_map(|line| parse_grant(line, account));
    let (mut patterns, mut grants): (Vec<_>, Vec<_>) =
        grants.partition(|grant| grant.object == THIS_DATABASE);
    grants.retain(|grant| grant.database == database);
    patterns.retain(|grant| matches_like(&grant.database, database));
    let is_exact = |grant: &ShownGrant<'_>| grant.database.replace('\\', "") == database;
    patterns.sort_by_key(|grant| (is_exact(grant), grant.database.find(['%', '_'])));
    grants.extend(patterns.pop());
    let rule = |grant: ShownGrant<'_>| {
        let ShownGrant {
            privileges,
            object,
            option,
            ..
        } = &grant;
        let sql = format!("GRANT {privileges} ON {object} TO {account}{option}");
        let mut rule = AccessRule::new(AccessKind::Privilege, account, object, sql);
        // Revoking a pattern would affect other databases.
        if grant.database == database {
            rule.revoke = format!("REVOKE {privileges} ON {object} FROM {account}");
        }
        rule.table.clone_from(objects.get(object)?);
        Some(rule)
    };
    grants.into_iter().filter_map(rule).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_are_rewritten_for_the_current_database() {
        let lines = [
            "GRANT USAGE ON *.* TO `app`@`%` IDENTIFIED BY PASSWORD '*1'",
            "GRANT DELETE ON `%`.* TO `app`@`%`",
            "GRANT SELECT, INSERT ON `my\\_sh%`.* TO `app`@`%` WITH GRANT OPTION",
            "GRANT UPDATE ON `other`.* TO `app`@`%`",
            "GRANT UPDATE (`a`) ON `my_shop`.`t` TO `app`@`%`",
            "GRANT UPDATE ON `my_shop`.`gone` TO `app`@`%`",
            "GRANT EXECUTE ON FUNCTION `my_shop`.`f` TO `app`@`%`",
            "GRANT DROP ON `my_shop`.* TO `nested_role`",
        ];
        let objects = ["*", "TABLE `t`", "FUNCTION `f`"].map(|name| (name.to_owned(), None));
        let rules = privilege_rules(
            "`app`@`%`",
            &lines.map(str::to_owned),
            "my_shop",
            &objects.into(),
        );
        assert_eq!(
            Vec::from_iter(
                rules
                    .iter()
                    .map(|rule| (rule.grant.as_str(), rule.revoke.is_empty()))
            ),
            [
                ("GRANT UPDATE (`a`) ON TABLE `t` TO `app`@`%`", false),
                ("GRANT EXECUTE ON FUNCTION `f` TO `app`@`%`", false),
                (
                    "GRANT SELECT, INSERT ON * TO `app`@`%` WITH GRANT OPTION",
                    true
                ),
            ]
        );
    }
}
