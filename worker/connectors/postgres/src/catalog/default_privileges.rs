//! Finds the roles that `ALTER DEFAULT PRIVILEGES` gives access to the objects that Sterna creates.

use crate::connection::session::{PgEndpoint, PgSession};
use crate::error::PgError;

/// Lists the quoted roles to which the session's role grants privileges on new objects. Types and
/// large objects are omitted, and so is the built-in `EXECUTE` of `PUBLIC`.
pub(crate) const DEFAULT_GRANTEES_QUERY: &str = "SELECT DISTINCT CASE x.grantee WHEN 0 THEN 'PUBLIC' ELSE \
    x.grantee::regrole::text END FROM pg_catalog.pg_default_acl d, aclexplode(nullif(d.defaclacl, '{}')) x \
    WHERE pg_get_userbyid(d.defaclrole) = current_user AND x.grantee <> d.defaclrole AND (d.defaclobjtype \
    IN ('r', 'S', 'n') OR (d.defaclobjtype = 'f' AND x.grantee <> 0))";

pub(crate) async fn query_roles(
    session: &mut PgSession,
    sql: &str,
) -> Result<Vec<String>, PgError> {
    Ok(session
        .rows(sql)
        .await?
        .into_iter()
        .flatten()
        .flatten()
        .collect())
}

/// Returns the roles with default privileges, except the unquoted `trusted` roles.
pub(crate) async fn default_grantees(
    session: &mut PgSession,
    trusted: &[String],
) -> Result<Vec<String>, PgError> {
    let mut roles = query_roles(session, DEFAULT_GRANTEES_QUERY).await?;
    roles.retain(|role| !is_trusted(role, trusted));
    Ok(roles)
}

pub(crate) fn is_trusted(role: &str, trusted: &[String]) -> bool {
    trusted.iter().any(|name| name == role.trim_matches('"'))
}

/// Runs `create`, which creates Sterna's own `table`, and withholds the default privileges of
/// untrusted roles on it.
pub(crate) async fn create_private_table(
    session: &mut PgSession,
    host: &PgEndpoint,
    table: &str,
    create: &str,
) -> Result<(), PgError> {
    let untrusted = default_grantees(session, &host.trusted_roles).await?;
    let script = match untrusted.join(", ").as_str() {
        "" => create.to_owned(),
        roles => format!("{create}; REVOKE ALL ON {table} FROM {roles}"),
    };
    session.run(&script).await.map(drop)
}
