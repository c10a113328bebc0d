//! Parses an account's privileges and handles queries that require a privilege.
//!
//! `information_schema` silently omits objects that an account may not see. If no statement fails
//! without the privilege, `SHOW GRANTS` is the only way to distinguish an empty list from a hidden
//! one.

use common::base::error_code::Code;
use connector_base::{NotVisible, Probed, Result};

use super::quote::quote_ident;
use super::server_variables::current_account;
use super::session::{MysqlSession, SqlSession};
use crate::error::MysqlError;

/// Classifies a query's result: a denial is unknown, with the `GRANT` of `privilege` as its fix.
///
/// # Errors
///
/// Any failure other than a missing privilege.
pub(crate) async fn classify_probe<T>(
    session: &mut dyn SqlSession,
    result: std::result::Result<T, MysqlError>,
    subject: &str,
    privilege: &str,
) -> Result<Probed<T>> {
    match result {
        Ok(answer) => Ok(Probed::Known(answer)),
        Err(failed) if failed.error.failure.code == Code::Privileges => Ok(Probed::Unknown(
            needs_privilege(session, subject, privilege).await?,
        )),
        Err(failed) => Err(failed.into()),
    }
}

/// Builds the result for a `subject` that is hidden without `privilege`, which is written as in
/// `PROCESS ON *.*`.
pub(crate) async fn needs_privilege(
    session: &mut dyn SqlSession,
    subject: &str,
    privilege: &str,
) -> Result<NotVisible> {
    let grantee = current_account(session).await?;
    Ok(NotVisible::new(
        subject,
        format!("GRANT {privilege} TO {grantee}"),
    ))
}

/// The output of `SHOW GRANTS`.
pub(crate) struct Grants {
    granted: Vec<Grant>,
    /// MySQL's partial revokes.
    revoked: Vec<Grant>,
    has_roles: bool,
    mariadb: bool,
}

struct Grant {
    privileges: Vec<String>,
    /// The lower-case object of the grant: `*.*`, or a quoted database followed by `.*` or a quoted
    /// table.
    scope: String,
}

impl Grant {
    fn parse(line: &str, verb: &str, preposition: &str) -> Option<Grant> {
        let (privileges, rest) = line.strip_prefix(verb)?.split_once(" ON ")?;
        let option = rest
            .contains(" WITH GRANT OPTION")
            .then_some("GRANT OPTION");
        Some(Grant {
            privileges: { privileges.split(',').chain(option) }
                .map(|one| one.trim().to_owned())
                .collect(),
            scope: rest.split(preposition).next()?.to_lowercase(),
        })
    }
}

fn scopes<'a>(grants: &'a [Grant], privilege: &'a str) -> impl Iterator<Item = &'a str> {
    let covers = move |one: &String| {
        one == privilege || (one == "ALL PRIVILEGES" && privilege != "GRANT OPTION")
    };
    let matching = grants
        .iter()
        .filter(move |grant| grant.privileges.iter().any(covers));
    matching.map(|grant| grant.scope.as_str())
}

impl Grants {
    /// Reads the privileges of the session, including those of its active roles.
    pub(crate) async fn current(session: &mut MysqlSession) -> Result<Grants> {
        let rows = session.query_rows("SHOW GRANTS").await?;
        let lines = Vec::from_iter(rows.into_iter().flatten().flatten());
        Ok(Grants::parse(&lines, session.info.mariadb))
    }

    pub(crate) fn parse(lines: &[String], mariadb: bool) -> Grants {
        let all = |verb, preposition| {
            Vec::from_iter(
                lines
                    .iter()
                    .filter_map(|line| Grant::parse(line, verb, preposition)),
            )
        };
        Grants {
            granted: all("GRANT ", " TO "),
            revoked: all("REVOKE ", " FROM "),
            has_roles: lines.iter().any(|line| !line.contains(" ON ")),
            mariadb,
        }
    }

    /// Returns whether the privilege is held on every database.
    pub(crate) fn on_server(&self, privilege: &str) -> bool {
        // Managed services revoke privileges on the system databases, which hold no user objects.
        let is_system = |scope: &str| ["`mysql`.*", "`sys`.*"].contains(&scope);
        scopes(&self.granted, privilege).any(|scope| scope == "*.*")
            && scopes(&self.revoked, privilege).all(is_system)
    }

    /// Returns whether the privilege is held on all of `database`.
    pub(crate) fn on_database(&self, privilege: &str, database: &str) -> bool {
        let db_scope = format!("{}.*", quote_ident(database)).to_lowercase();
        // MySQL lists a role's wildcard grant as the user's own, but does not apply it (9.7).
        let trusts_wildcards = self.mariadb || !self.has_roles;
        let covers = |scope: &str| {
            scope == "*.*"
                || scope.replace('\\', "") == db_scope
                || (trusts_wildcards && matches_like(scope, &db_scope))
        };
        scopes(&self.granted, privilege).any(covers)
            && !scopes(&self.revoked, privilege).any(|scope| scope == db_scope)
    }

    /// Returns whether the privilege is held on one table or view.
    pub(crate) fn on_table(&self, privilege: &str, database: &str, table: &str) -> bool {
        let name = format!("{}.{}", quote_ident(database), quote_ident(table)).to_lowercase();
        self.on_database(privilege, database)
            || scopes(&self.granted, privilege).any(|scope| scope == name)
    }

    /// Returns whether the privilege might be held anywhere in `database`. Use only for early checks
    /// of statements that would fail anyway without it.
    pub(crate) fn might_allow(&self, privilege: &str, database: &str) -> bool {
        let prefix = format!("{}.", quote_ident(database)).to_lowercase();
        let whole = format!("{prefix}*");
        self.on_database(privilege, database)
            || scopes(&self.granted, privilege)
                .any(|scope| scope.starts_with(&prefix) || matches_like(scope, &whole))
    }

    /// Returns whether the account has roles. Only [`Grants::current`] includes their privileges.
    pub(crate) fn has_roles(&self) -> bool {
        self.has_roles
    }
}

/// Matches `name` against a `LIKE` pattern, as used for database names in grants.
pub(crate) fn matches_like(pattern: &str, name: &str) -> bool {
    let (mut symbols, mut letters) = (pattern.chars(), name.chars());
    match (symbols.next(), letters.next()) {
        // A backslash escapes the next character. MariaDB displays it doubled.
        (Some('\\'), letter) => {
            let mut symbols = symbols.as_str().trim_start_matches('\\').chars();
            letter.is_some()
                && symbols.next() == letter
                && matches_like(symbols.as_str(), letters.as_str())
        }
        (Some('%'), letter) => {
            matches_like(symbols.as_str(), name)
                || (letter.is_some() && matches_like(pattern, letters.as_str()))
        }
        (Some(symbol), Some(letter)) => {
            (symbol == '_' || symbol == letter) && matches_like(symbols.as_str(), letters.as_str())
        }
        (symbol, letter) => symbol.is_none() && letter.is_none(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn determines_trigger_privilege_from_grants() {
        for (grant, shows) in [
            (
                "GRANT ALL PRIVILEGES ON *.* TO `root`@`localhost` WITH GRANT OPTION",
                true,
            ),
            ("GRANT SELECT, TRIGGER ON `my\\_shop`.* TO `u`@`%`", true),
            ("GRANT SELECT, INSERT ON `my_shop`.* TO `u`@`%`", false),
            ("GRANT ALL PRIVILEGES ON `other`.* TO `u`@`%`", false),
            ("GRANT ALL PRIVILEGES ON `my%`.* TO `u`@`%`", true),
            ("GRANT ALL PRIVILEGES ON `%shop_`.* TO `u`@`%`", false),
            ("GRANT ALL PRIVILEGES ON `m_\\_shop`.* TO `u`@`%`", true),
            ("GRANT ALL PRIVILEGES ON `m\\__shop`.* TO `u`@`%`", false),
            // A default grant in a new MariaDB installation.
            ("GRANT TRIGGER ON `test\\\\_%`.* TO PUBLIC", false),
            ("GRANT TRIGGER ON `my_shop`.`one` TO `u`@`%`", false),
            ("REVOKE SELECT, TRIGGER ON `my_shop`.* FROM `u`@`%`", false),
            ("GRANT `role` TO `u`@`%`", false),
        ] {
            let grants = Grants::parse(&[grant.to_owned()], true);
            assert_eq!(grants.on_database("TRIGGER", "my_shop"), shows, "{grant}");
        }
    }
}
