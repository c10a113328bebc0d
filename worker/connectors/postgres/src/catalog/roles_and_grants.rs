//! Reads the roles that have privileges in the source database, with their password hashes,
//! settings and grants, as statements to run on the target.
//!
//! Each statement is idempotent and skips objects that the target lacks. An existing role keeps its
//! password. LOGIN is the only privileged attribute that is copied, so a superuser must be created
//! manually.

use std::collections::BTreeMap;

use common::plan::naming;
use common::schema::{Engine, ObjectStage, SchemaObject};
use common::spec::job::JobSpec;
use connector_base::Result;
use serde::Deserialize;

use super::table_queries::{USER_SCHEMAS, query_as};
use crate::cdc::catalog_lookup;
use crate::connection::quote::quote_literal;
use crate::connection::session::PgEndpoint;

/// Placeholder for the name of the target database, substituted when the statement runs.
const DATABASE_PLACEHOLDER: &str = "sterna:database";
/// Settings whose values are lists. The catalog stores their elements already quoted where
/// necessary.
const LIST_SETTINGS: &str = "('search_path', 'temp_tablespaces', 'local_preload_libraries', \
     'session_preload_libraries', 'shared_preload_libraries', 'unix_socket_directories')";

/// A statement that sets up a role on the target, with the SQL condition under which it runs.
#[derive(Debug, Deserialize)]
struct RoleStatement {
    role: String,
    condition: String,
    sql: String,
}

/// Returns one schema object per role, with the statements that recreate the role and its grants.
/// Implements `Connector::accounts`.
pub async fn read_roles(host: &PgEndpoint, spec: &JobSpec) -> Result<Vec<SchemaObject>> {
    let mut moves = naming::schema_renames(spec);
    moves.extend(naming::default_schema_rename(spec));
    let mut session = catalog_lookup::open_catalog_session(host).await?;
    let may = "SELECT has_table_privilege('pg_catalog.pg_authid', 'SELECT')::text";
    let sees_hashes = session.scalar(may).await?.as_deref() == Some("true");
    let mut roles: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for query in [
        create_roles_query(sees_hashes),
        role_settings_query(),
        memberships_query(),
    ]
    .into_iter()
    .chain(grant_queries())
    {
        let query = format!("WITH RECURSIVE {} {query}", relevant_roles_cte());
        for deed in query_as::<RoleStatement>(&mut session, &query).await? {
            let statements = vec![deed.condition, deed.sql];
            let mut deed = role_object(deed.role, statements);
            // Apply schema renames to the condition and the statement before they are nested in
            // string literals.
            Engine::Postgres.dialect().rename_object(&mut deed, &moves);
            // Quotes the names that PostgreSQL 16 reserves, which is harmless on older targets.
            Engine::Postgres
                .dialect()
                .respell("16", Vec::new(), std::slice::from_mut(&mut deed));
            let [condition, sql] = deed.statements.as_slice() else {
                continue;
            };
            let block = format!(
                "BEGIN IF {condition} THEN EXECUTE replace({}, '{DATABASE_PLACEHOLDER}', \
                 quote_ident(current_database())); END IF; END",
                quote_literal(sql)
            );
            let statement = format!("DO {}", quote_literal(&block));
            roles.entry(deed.name).or_default().push(statement);
        }
    }
    let roles = roles.into_iter();
    Ok(roles.map(|(name, all)| role_object(name, all)).collect())
}

fn role_object(name: String, statements: Vec<String>) -> SchemaObject {
    SchemaObject {
        kind: "role".to_owned(),
        name,
        stage: ObjectStage::AfterData,
        statements,
        undo: Vec::new(),
        optional: false,
        needs: Vec::new(),
    }
}

/// Returns the CTEs that define `s`: the roles that own an object, hold a privilege or appear in a
/// policy in this database, and the roles of which those are members.
fn relevant_roles_cte() -> String {
    format!(
        "acls(acl, owner) AS MATERIALIZED (SELECT c.relacl, c.relowner FROM pg_class c JOIN pg_namespace n ON \
         n.oid = c.relnamespace WHERE c.relkind IN ('r', 'p', 'v', 'm', 'S') AND {USER_SCHEMAS} UNION ALL SELECT \
         a.attacl, c.relowner FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid JOIN pg_namespace n ON \
         n.oid = c.relnamespace WHERE a.attacl IS NOT NULL AND {USER_SCHEMAS} UNION ALL SELECT p.proacl, p.proowner \
         FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace WHERE {USER_SCHEMAS} UNION ALL SELECT n.nspacl, \
         n.nspowner FROM pg_namespace n WHERE {USER_SCHEMAS} UNION ALL SELECT datacl, datdba FROM pg_database WHERE \
         datname = current_database()), named(oid) AS ((SELECT x.grantee FROM acls CROSS JOIN LATERAL \
         aclexplode(acls.acl) x UNION SELECT owner FROM acls UNION SELECT unnest(polroles) FROM pg_policy) UNION \
         SELECT m.roleid FROM named JOIN pg_auth_members m ON m.member = named.oid), s AS MATERIALIZED (SELECT \
         r.oid, quote_ident(r.rolname) AS role FROM pg_roles r JOIN named ON named.oid = r.oid WHERE r.oid <> 10 \
         AND r.rolname !~ '^pg_')"
    )
}

/// Returns the query that generates CREATE ROLE statements. Without access to the hashes in
/// `pg_authid`, the roles are created without passwords.
fn create_roles_query(sees_hashes: bool) -> String {
    let (password, hashes) = if sees_hashes {
        (
            "coalesce(' PASSWORD ' || quote_literal(h.rolpassword), '')",
            "LEFT JOIN pg_authid h ON h.oid = s.oid",
        )
    } else {
        ("''", "")
    };
    format!(
        "SELECT s.role, format('to_regrole(%L) IS NULL', s.role) AS condition, format('CREATE ROLE %s %s %s \
         CONNECTION LIMIT %s', s.role, CASE WHEN r.rolcanlogin THEN 'LOGIN' ELSE 'NOLOGIN' END, CASE WHEN \
         r.rolinherit THEN 'INHERIT' ELSE 'NOINHERIT' END, r.rolconnlimit) || coalesce(' VALID UNTIL ' || \
         quote_literal(r.rolvaliduntil), '') || {password} AS sql FROM s JOIN pg_roles r ON r.oid = s.oid {hashes}"
    )
}

fn role_settings_query() -> String {
    format!(
        "SELECT s.role, 'true' AS condition, format('ALTER ROLE %s%s SET %I TO %s', s.role, CASE WHEN \
         g.setdatabase <> 0 THEN ' IN DATABASE {DATABASE_PLACEHOLDER}' ELSE '' END, v.name, CASE WHEN v.name IN {LIST_SETTINGS} AND \
         v.value <> '' THEN v.value ELSE quote_literal(v.value) END) AS sql FROM s JOIN pg_db_role_setting g ON \
         g.setrole = s.oid AND g.setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = \
         current_database())) CROSS JOIN LATERAL (SELECT split_part(c, '=', 1) AS name, substr(c, strpos(c, '=') \
         + 1) AS value FROM unnest(g.setconfig) c) v"
    )
}

fn memberships_query() -> String {
    "SELECT s.role, 'true' AS condition, format('GRANT %I TO %s%s', o.rolname, s.role, CASE WHEN m.admin_option \
     THEN ' WITH ADMIN OPTION' ELSE '' END) AS sql FROM s JOIN pg_auth_members m ON m.member = s.oid JOIN \
     pg_roles o ON o.oid = m.roleid"
        .to_owned()
}

/// Returns the queries that generate GRANT and REVOKE statements. An owner's implicit privileges
/// are granted explicitly, because the job's user owns the tables on the target.
fn grant_queries() -> [String; 6] {
    // MAINTAIN was added in PostgreSQL 17, and older targets reject it.
    let granted = "string_agg(x.privilege_type, ', ' ORDER BY x.privilege_type) FILTER (WHERE \
                   x.privilege_type <> 'MAINTAIN')";
    let option = "CASE WHEN x.is_grantable THEN ' WITH GRANT OPTION' ELSE '' END";
    [
        format!(
            "SELECT s.role, format('to_regclass(%L) IS NOT NULL', c.oid::regclass) AS condition, format('GRANT %s \
             ON %s%s TO %s%s', {granted}, CASE c.relkind WHEN 'S' THEN 'SEQUENCE ' ELSE '' END, c.oid::regclass, \
             s.role, {option}) AS sql FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace CROSS JOIN \
             LATERAL aclexplode(coalesce(c.relacl, acldefault(CASE c.relkind WHEN 'S' THEN 's' ELSE 'r' \
             END::\"char\", c.relowner))) x JOIN s ON s.oid = x.grantee WHERE c.relkind IN ('r', 'p', 'v', 'm', 'S') \
             AND {USER_SCHEMAS} GROUP BY s.role, c.oid, c.relkind, x.is_grantable"
        ),
        format!(
            "SELECT s.role, format('to_regclass(%L) IS NOT NULL', c.oid::regclass) AS condition, format('GRANT %s \
             (%I) ON %s TO %s%s', x.privilege_type, a.attname, c.oid::regclass, s.role, {option}) AS sql FROM \
             pg_attribute a JOIN pg_class c ON c.oid = a.attrelid JOIN pg_namespace n ON n.oid = c.relnamespace \
             CROSS JOIN LATERAL aclexplode(a.attacl) x JOIN s ON s.oid = x.grantee WHERE {USER_SCHEMAS}"
        ),
        format!(
            "SELECT s.role, format('to_regprocedure(%L) IS NOT NULL', p.oid::regprocedure) AS condition, \
             format('GRANT EXECUTE ON ROUTINE %s TO %s%s', p.oid::regprocedure, s.role, {option}) AS sql FROM \
             pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace CROSS JOIN LATERAL \
             aclexplode(coalesce(p.proacl, acldefault('f', p.proowner))) x JOIN s ON s.oid = x.grantee WHERE \
             {USER_SCHEMAS}"
        ),
        // PUBLIC can execute a new routine by default, so a revocation on the source must be
        // repeated.
        format!(
            "SELECT quote_ident(o.rolname) AS role, format('to_regprocedure(%L) IS NOT NULL', \
             p.oid::regprocedure) AS condition, format('REVOKE ALL ON ROUTINE %s FROM PUBLIC', \
             p.oid::regprocedure) AS sql FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace JOIN pg_roles \
             o ON o.oid = p.proowner WHERE p.proacl IS NOT NULL AND {USER_SCHEMAS} AND NOT EXISTS (SELECT FROM \
             aclexplode(p.proacl) x WHERE x.grantee = 0)"
        ),
        format!(
            "SELECT s.role, format('to_regnamespace(%L) IS NOT NULL', quote_ident(n.nspname)) AS condition, \
             format('GRANT %s ON SCHEMA %I TO %s%s', {granted}, n.nspname, s.role, {option}) AS sql FROM \
             pg_namespace n CROSS JOIN LATERAL aclexplode(coalesce(n.nspacl, acldefault('n', n.nspowner))) x JOIN s \
             ON s.oid = x.grantee WHERE {USER_SCHEMAS} GROUP BY s.role, n.nspname, x.is_grantable"
        ),
        format!(
            "SELECT s.role, 'true' AS condition, format('GRANT %s ON DATABASE {DATABASE_PLACEHOLDER} TO %s%s', {granted}, \
             s.role, {option}) AS sql FROM pg_database d CROSS JOIN LATERAL aclexplode(d.datacl) x JOIN s ON s.oid = \
             x.grantee WHERE d.datname = current_database() GROUP BY s.role, x.is_grantable"
        ),
    ]
}
