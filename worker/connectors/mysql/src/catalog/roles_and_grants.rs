//! Generates the `CREATE USER` and `GRANT` statements that migrate accounts, including password
//! hashes.
//!
//! Only accounts with direct privileges in the source database are included. Global privileges and
//! privileges granted through roles are not migrated. The statements are idempotent, and an account
//! that already exists keeps its password.

use std::collections::BTreeSet;

use common::plan::Plan;
use common::schema::{ObjectStage, SchemaObject};
use connector_base::{Result, Role};

use super::inspection::current_database;
use crate::connection::quote::{quote_ident, text_literal};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};

/// Returns one schema object per account, with the statements that create the account and grant its
/// privileges on the target.
pub async fn read_accounts(host: &MysqlHost, plan: &Plan) -> Result<Vec<SchemaObject>> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    // MySQL password hashes can contain any byte. MariaDB has neither such hashes nor this setting.
    let _ = session
        .run("SET SESSION print_identified_with_as_hex = 1")
        .await;
    let same = plan.tables.iter();
    let same = same.filter(|table| table.source.name == table.target.name);
    let migrated: BTreeSet<&str> = same
        .map(|table| table.source.name.as_str())
        .chain(plan.objects.iter().map(|object| object.name.as_str()))
        .collect();
    let mut accounts = Vec::new();
    let database = current_database(&mut session, &host.database).await?;
    for (user, from) in list_grantees(&mut session, &database).await? {
        let account = format!("{}@{}", quote_ident(&user), quote_ident(&from));
        let shown = session
            .query_value(&format!("SHOW CREATE USER {account}"))
            .await?;
        let create = shown.unwrap_or_default();
        let Some(rest) = create.strip_prefix("CREATE USER ") else {
            continue;
        };
        let mut statements = vec![format!("CREATE USER IF NOT EXISTS {rest}")];
        for row in session
            .query_rows(&format!("SHOW GRANTS FOR {account}"))
            .await?
        {
            let grant = row.into_iter().next().flatten().unwrap_or_default();
            statements.extend(rewrite_grant(&grant, &database, &migrated));
        }
        accounts.push(SchemaObject {
            kind: "user".to_owned(),
            name: format!("{user}@{from}"),
            stage: ObjectStage::AfterData,
            statements,
            undo: Vec::new(),
            optional: false,
            needs: Vec::new(),
        });
    }
    Ok(accounts)
}

async fn list_grantees(
    session: &mut MysqlSession,
    database: &str,
) -> Result<Vec<(String, String)>> {
    let database = text_literal(database);
    // In `mysql.db`, the database name is a LIKE pattern.
    let sql = format!(
        "SELECT user, host FROM mysql.db WHERE {database} LIKE db AND host <> '' UNION SELECT user, host FROM \
         mysql.tables_priv WHERE db = {database} UNION SELECT user, host FROM mysql.procs_priv WHERE db = \
         {database} ORDER BY 1, 2"
    );
    let rows = session.query_rows(&sql).await?;
    let user = |row: Vec<Option<String>>| {
        let mut cells = row.into_iter().flatten();
        let user = cells.next()?;
        // Skip system accounts and the anonymous account.
        let is_own = user.is_empty() || user.starts_with("mysql.") || user == "mariadb.sys";
        Some((user, cells.next()?)).filter(|_| !is_own)
    };
    Ok(rows.into_iter().filter_map(user).collect())
}

/// Rewrites a line of `SHOW GRANTS` to refer to the current database: ``GRANT SELECT ON `shop`.* TO
/// …`` becomes `GRANT SELECT ON * TO …`. Returns `None` if the grant is outside `database` or names
/// an object that the target lacks.
fn rewrite_grant(grant: &str, database: &str, migrated: &BTreeSet<&str>) -> Option<String> {
    let (privileges, rest) = grant.split_once(" ON ")?;
    let kind = ["PROCEDURE ", "FUNCTION "].iter();
    let kind = kind.copied().find(|kind| rest.starts_with(kind));
    let rest = &rest[kind.map_or(0, str::len)..];
    let pattern = database.replace('_', "\\_").replace('%', "\\%");
    let names = [quote_ident(database), quote_ident(&pattern)];
    let tail = names
        .iter()
        .find_map(|name| rest.strip_prefix(&format!("{name}.")))?;
    let (what, to) = tail.split_once(" TO ")?;
    let name = what.trim_matches('`').replace("``", "`");
    let is_migrated = what == "*" || migrated.contains(name.as_str());
    is_migrated.then(|| format!("{privileges} ON {}{what} TO {to}", kind.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn migrates_only_grants_within_the_database() {
        let migrated = BTreeSet::from(["t", "p"]);
        for (grant, expected) in [
            (
                "GRANT SELECT, INSERT ON `my\\_shop`.* TO `app`@`%`",
                Some("GRANT SELECT, INSERT ON * TO `app`@`%`"),
            ),
            (
                "GRANT SELECT (`a`) ON `my_shop`.`t` TO `app`@`%` WITH GRANT OPTION",
                Some("GRANT SELECT (`a`) ON `t` TO `app`@`%` WITH GRANT OPTION"),
            ),
            (
                "GRANT EXECUTE ON PROCEDURE `my_shop`.`p` TO `app`@`%`",
                Some("GRANT EXECUTE ON PROCEDURE `p` TO `app`@`%`"),
            ),
            ("GRANT SELECT ON `my_shop`.`gone` TO `app`@`%`", None),
            ("GRANT SELECT ON `other`.* TO `app`@`%`", None),
            ("GRANT USAGE ON *.* TO `app`@`%`", None),
            ("GRANT `role` TO `app`@`%`", None),
        ] {
            assert_eq!(
                rewrite_grant(grant, "my_shop", &migrated).as_deref(),
                expected,
                "{grant}"
            );
        }
    }
}
