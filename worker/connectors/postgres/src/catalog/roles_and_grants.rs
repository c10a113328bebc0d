//! Reads the roles, owners, privileges and settings of a database as access rules.
//!
//! A source lists the roles that have privileges in the database, their members and their groups. A
//! target lists every role. Names are fully qualified, so that both sides print equal statements.
//! Built-in roles and those of managed services are never created, and their rules are optional.
//! So are the rules of extensions' objects, whose owners are never changed.

use common::schema::access_control::{AccessKind, AccessRule};
use common::spec::job::JobSpec;
use connector_base::Result;

use super::table_queries::{USER_SCHEMAS, is_hypertable, not_in_extension, query_as};
use crate::connection::quote::quote_literal;
use crate::connection::session::PgSession;

/// Stands for the database, whose name differs between source and target.
pub(crate) const THIS_DATABASE: &str = "DATABASE sterna:database";
/// Ends the statement that changes the owner of a hypertable.
pub(crate) const WITH_CHUNKS: &str = " /* with its chunks */";
/// Settings whose values are lists. The catalog stores their elements already quoted where
/// necessary.
const LIST_SETTINGS: &str = "('search_path', 'temp_tablespaces', 'local_preload_libraries', \
     'session_preload_libraries', 'shared_preload_libraries', 'unix_socket_directories')";
/// Settings that describe one side of a cutover, and must not follow the application.
const SIDE_SETTINGS: &str = "('default_transaction_read_only', 'session_replication_role')";
/// Condition on `pg_roles r` for the roles that come with a server or a managed service.
const IS_BUILT_IN: &str =
    "(r.oid < 16384 OR r.rolname ~ '^(pg_|rds_|rdsadmin|cloudsql|alloydb|azure_|azuresu)')";

/// The rows of the CTE `o` for the relations and routines of extensions, which have rank 5.
pub(crate) const EXTENSION_OBJECTS: &str = "SELECT x.keyword || (pg_identify_object(x.class, x.id, 0)).identity, x.owner, x.acl, \
     x.acl_type, NULL, NULL::oid, 5 FROM (SELECT tableoid, oid, 'ROUTINE '::text, proowner, proacl, 'f'::text FROM \
     pg_proc UNION ALL SELECT tableoid, oid, CASE relkind WHEN 'S' THEN 'SEQUENCE ' ELSE 'TABLE ' END, relowner, \
     relacl, CASE relkind WHEN 'S' THEN 's' ELSE 'r' END FROM pg_class) x(class, id, keyword, owner, acl, acl_type) \
     JOIN pg_depend e ON e.classid = x.class AND e.objid = x.id WHERE e.deptype = 'e' AND e.refclassid = \
     'pg_extension'::regclass AND x.id >= 16384";

/// The rows of the CTE `o` for administrative objects, which have rank 6. The target may lack them or
/// restrict their owners, so their rules are optional.
const ADMINISTRATIVE_OBJECTS: &str = "SELECT upper(replace(replace(i.type, '-', ' '), 'server', 'foreign server')) \
     || ' ' || i.identity, x.owner, x.acl, x.acl_type, NULL, NULL::oid, 6 FROM (SELECT tableoid, oid, fdwowner, \
     fdwacl, 'F'::text FROM pg_foreign_data_wrapper UNION ALL SELECT tableoid, oid, srvowner, srvacl, 'S' FROM \
     pg_foreign_server UNION ALL SELECT tableoid, oid, lanowner, lanacl, 'l' FROM pg_language UNION ALL SELECT \
     tableoid, oid, opcowner, NULL, NULL FROM pg_opclass UNION ALL SELECT tableoid, oid, opfowner, NULL, NULL FROM \
     pg_opfamily UNION ALL SELECT tableoid, oid, conowner, NULL, NULL FROM pg_conversion UNION ALL SELECT \
     tableoid, oid, evtowner, NULL, NULL FROM pg_event_trigger UNION ALL SELECT \
     'pg_publication'::regclass, oid, pubowner, NULL, NULL FROM pg_publication WHERE pubname !~ \
     '^sterna_[0-9a-f]{32}$') x(class, id, owner, acl, acl_type), pg_identify_object(x.class, x.id, 0) i WHERE \
     x.id >= 16384 AND NOT EXISTS (SELECT FROM pg_depend e WHERE e.classid = x.class AND e.objid = x.id AND \
     e.deptype = 'e')";

/// The CTE `changed`: the differences from `pg_init_privs` of the built-in objects, and of the members
/// of extensions that [`EXTENSION_OBJECTS`] omits. Listing all their privileges would be slow.
const CHANGED_PRIVILEGES: &str = "changed AS MATERIALIZED (SELECT x.keyword || ' ' || \
     (pg_identify_object(x.class, x.id, 0)).identity AS name, x.col, d.* FROM (SELECT tableoid, oid, 0, \
     'ROUTINE'::text, ''::text, proowner, proacl, 'f'::text FROM pg_proc WHERE pronamespace = 11 AND oid < 16384 \
     UNION ALL SELECT tableoid, oid, 0, 'TABLE', '', relowner, relacl, 'r' FROM pg_class WHERE relnamespace = 11 \
     AND oid < 16384 UNION ALL SELECT c.tableoid, c.oid, attnum, 'TABLE', format(' (%I)', attname), relowner, \
     attacl, 'c' FROM pg_attribute JOIN pg_class c ON c.oid = attrelid WHERE NOT attisdropped UNION ALL SELECT \
     tableoid, oid, 0, 'TYPE', '', typowner, typacl, 'T' FROM pg_type UNION ALL SELECT tableoid, oid, 0, 'SCHEMA', \
     '', nspowner, nspacl, 'n' FROM pg_namespace WHERE oid = 11 OR oid >= 16384 UNION ALL SELECT tableoid, oid, 0, \
     'LANGUAGE', '', lanowner, lanacl, 'l' FROM pg_language UNION ALL SELECT tableoid, oid, 0, 'FOREIGN DATA \
     WRAPPER', '', fdwowner, fdwacl, 'F' FROM pg_foreign_data_wrapper UNION ALL SELECT tableoid, oid, 0, 'FOREIGN \
     SERVER', '', srvowner, srvacl, 'S' FROM pg_foreign_server) x(class, id, sub, keyword, col, owner, acl, \
     acl_type) LEFT JOIN pg_init_privs i ON (i.classoid, i.objoid, i.objsubid) = (x.class, x.id, x.sub), LATERAL \
     (SELECT grantee, privilege_type, is_grantable, bool_and(v.is_added) AS is_added FROM (VALUES (true, x.acl), \
     (false, coalesce(i.initprivs, acldefault(x.acl_type::\"char\", x.owner)))) v(is_added, acl), \
     aclexplode(nullif(v.acl, '{}')) WHERE grantee <> x.owner GROUP BY 1, 2, 3 HAVING bool_and(v.is_added) = \
     bool_or(v.is_added)) d WHERE x.acl IS NOT NULL AND x.acl IS DISTINCT FROM i.initprivs AND (x.id < 16384 OR \
     EXISTS (SELECT FROM pg_depend e WHERE e.classid = x.class AND e.objid = x.id AND e.deptype = 'e')))";

/// The rows of the CTE `o` that make Sterna's role a member of the owners of large objects. The task
/// that copies the objects assigns them. A name contains its owner, so these rules never differ.
const LARGE_OBJECT_OWNERS: &str = "SELECT 'LARGE OBJECTS OF ' || lomowner::regrole, lomowner, NULL, NULL, NULL, \
     NULL, 4 FROM pg_largeobject_metadata GROUP BY lomowner";

/// The roles to list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RoleScope {
    /// The roles of this database, with password hashes if they are readable.
    Source,
    /// Like `Source`, with the roles that have only settings in this database.
    Member,
    /// Like `Source`, with the roles that have no privilege in this database.
    Server,
    /// The roles of this database, without password hashes.
    Backup,
    /// Every role of the server.
    Target,
}

/// Reads the rules of the session's database, whose unqualified tables are in `default_schema`.
/// Changes the session's `search_path`.
pub(crate) async fn read_rules(
    session: &mut PgSession,
    default_schema: &str,
    scope: RoleScope,
) -> Result<Vec<AccessRule>> {
    session.set_search_path(&["pg_catalog"]).await?;
    let readable = "SELECT has_table_privilege('pg_catalog.pg_authid', 'SELECT')::text";
    let sees_hashes = !matches!(scope, RoleScope::Backup | RoleScope::Target)
        && session.scalar(readable).await?.as_deref() == Some("true");
    let parts = [
        accounts_query(sees_hashes),
        attributes_query(scope),
        memberships_query(),
        owners_query(),
        privileges_query(),
        changed_privileges_query(),
        default_privileges_query(),
        settings_query(),
    ];
    let sql = format!(
        "WITH RECURSIVE {CHANGED_PRIVILEGES}, {}, {}, rules(kind, account, object, \"table\", \"grant\", revoke, optional, \
         database_wide, rank) AS ({}) SELECT kind, account, object, \"table\", \"grant\", revoke, optional, \
         database_wide FROM rules ORDER BY rank, object, account, \"grant\"",
        objects_cte(default_schema),
        roles_cte(scope),
        parts.join(" UNION ALL ")
    );
    query_as(session, &sql).await
}

/// Reads the comment, connection limit and template flag of the session's database as settings.
/// A limit of 0 stops the clients of one side, and must not follow them.
pub(crate) async fn read_database_properties(session: &mut PgSession) -> Result<Vec<AccessRule>> {
    let sql = format!(
        "SELECT 'setting' AS kind, 'PUBLIC' AS account, '{THIS_DATABASE}' AS object, v.sql AS \"grant\", true AS \
         optional FROM pg_database d, LATERAL (VALUES ('COMMENT ON {THIS_DATABASE} IS ' || \
         quote_literal(shobj_description(d.oid, 'pg_database'))), ('ALTER {THIS_DATABASE} CONNECTION LIMIT ' || \
         nullif(greatest(d.datconnlimit, 0), 0)), ('ALTER {THIS_DATABASE} IS_TEMPLATE ' || nullif(d.datistemplate, false))) \
         v(sql) WHERE d.datname = current_database() AND v.sql IS NOT NULL"
    );
    query_as(session, &sql).await
}

/// Reads the rules of a job's database. A server's move includes the database's properties.
pub(crate) async fn read_job_rules(
    session: &mut PgSession,
    default_schema: &str,
    spec: &JobSpec,
) -> Result<Vec<AccessRule>> {
    let scope = if spec.target.is_archive() {
        RoleScope::Backup
    } else if spec.moves_server() && spec.grants && !spec.is_reverse() {
        RoleScope::Member
    } else {
        RoleScope::Source
    };
    let mut rules = read_rules(session, default_schema, scope).await?;
    if spec.moves_server() {
        rules.extend(read_database_properties(session).await?);
        for rule in rules
            .iter_mut()
            .filter(|rule| rule.kind == AccessKind::Setting)
        {
            rule.database_wide = false;
            if rule.grant.contains(THIS_DATABASE) {
                THIS_DATABASE.clone_into(&mut rule.object);
            }
        }
    }
    Ok(rules)
}

/// Reads all roles, with their attributes, memberships and server-wide settings.
pub(crate) async fn read_server_roles(session: &mut PgSession) -> Result<Vec<AccessRule>> {
    let mut rules = read_rules(session, "", RoleScope::Server).await?;
    rules.retain(|rule| rule.is_server_wide() && !rule.grant.contains(THIS_DATABASE));
    Ok(rules)
}

/// Returns the rows of the CTE `o` for routines, types and the other objects that are not relations.
fn other_objects_query() -> String {
    let scoped = |class: &str,
                  prefix: &str,
                  keyword: &str,
                  (acl, kind): (&str, &str),
                  rest: &str| {
        format!(
            "SELECT {keyword} || ' ' || (pg_identify_object(x.tableoid, x.oid, 0)).identity, \
             x.{prefix}owner, {acl}, {kind}, NULL, NULL::oid, 4 FROM {class} x JOIN pg_namespace n ON \
             n.oid = x.{prefix}namespace WHERE {USER_SCHEMAS} AND {} AND NOT EXISTS (SELECT FROM pg_depend i \
             WHERE i.classid = x.tableoid AND i.objid = x.oid AND i.deptype = 'i'){rest}",
            not_in_extension(class, "x.oid")
        )
    };
    let no_acl = ("NULL::aclitem[]", "NULL");
    let is_declared = " AND (x.typtype IN ('b', 'e', 'd', 'r') OR EXISTS (SELECT FROM pg_class c WHERE \
                       c.oid = x.typrelid AND c.relkind = 'c'))";
    let not_write_block = " AND x.proname !~ '^sterna_gate_'";
    let others = [
        scoped(
            "pg_proc",
            "pro",
            "'ROUTINE'",
            ("x.proacl", "'f'"),
            not_write_block,
        ),
        scoped("pg_type", "typ", "'TYPE'", ("x.typacl", "'T'"), is_declared),
        scoped("pg_collation", "coll", "'COLLATION'", no_acl, ""),
        scoped("pg_operator", "opr", "'OPERATOR'", no_acl, ""),
        scoped("pg_statistic_ext", "stx", "'STATISTICS'", no_acl, ""),
        scoped(
            "pg_ts_config",
            "cfg",
            "'TEXT SEARCH CONFIGURATION'",
            no_acl,
            "",
        ),
        scoped("pg_ts_dict", "dict", "'TEXT SEARCH DICTIONARY'", no_acl, ""),
    ];
    others.join(" UNION ALL ")
}

/// Returns the CTEs `o`, the objects that have an owner, and `acl`, their privileges. `rank` puts
/// containers before their contents, and tables before their sequences.
///
/// A relation's name comes from the statement's snapshot, like its table and privileges. `regclass`
/// uses the newest catalog, and prints the OID of a relation that has been dropped since.
fn objects_cte(default_schema: &str) -> String {
    format!(
        "o(name, owner, acl, acl_type, tab, relid, rank) AS MATERIALIZED (\
         SELECT '{THIS_DATABASE}', datdba, datacl, 'd', NULL, NULL::oid, 0 FROM pg_database \
         WHERE datname = current_database() \
         UNION ALL SELECT 'SCHEMA ' || quote_ident(n.nspname), n.nspowner, n.nspacl, 'n', NULL, NULL, 1 \
         FROM pg_namespace n WHERE {USER_SCHEMAS} AND {} \
         UNION ALL SELECT CASE c.relkind WHEN 'S' THEN 'SEQUENCE ' ELSE 'TABLE ' END || \
         format('%I.%I', n.nspname, c.relname), \
         c.relowner, c.relacl, CASE c.relkind WHEN 'S' THEN 's' ELSE 'r' END, \
         (SELECT concat(nullif(m.nspname, {}) || '.', t.relname) FROM pg_class t JOIN pg_namespace m ON \
         m.oid = t.relnamespace WHERE t.relkind IN ('r', 'p') AND t.oid = CASE c.relkind WHEN 'S' THEN \
         (SELECT min(d.refobjid) FROM pg_depend d WHERE d.classid = c.tableoid AND d.objid = c.oid AND \
         d.refclassid = c.tableoid AND d.deptype IN ('a', 'i')) ELSE c.oid END), c.oid, \
         CASE c.relkind WHEN 'S' THEN 3 ELSE 2 END FROM pg_class c JOIN pg_namespace n ON \
         n.oid = c.relnamespace WHERE c.relkind IN ('r', 'p', 'f', 'v', 'm', 'S') AND {USER_SCHEMAS} AND {} \
         UNION ALL {} UNION ALL {EXTENSION_OBJECTS} UNION ALL {ADMINISTRATIVE_OBJECTS} \
         UNION ALL {LARGE_OBJECT_OWNERS}), \
         acl(name, tab, rank, grantee, privilege, col, is_grantable, is_revoked) AS MATERIALIZED (\
         SELECT o.name, o.tab, o.rank, x.grantee, x.privilege_type, '', x.is_grantable, false FROM o, \
         aclexplode(nullif(coalesce(o.acl, acldefault(o.acl_type::\"char\", o.owner)), '{{}}')) x \
         WHERE x.grantee <> o.owner \
         UNION SELECT o.name, o.tab, o.rank, x.grantee, x.privilege_type, format(' (%I)', a.attname), \
         x.is_grantable, false FROM o JOIN pg_attribute a ON a.attrelid = o.relid AND NOT a.attisdropped, \
         aclexplode(a.attacl) x \
         UNION SELECT o.name, o.tab, o.rank, o.owner, x.privilege_type, '', false, true FROM o, \
         aclexplode(acldefault(o.acl_type::\"char\", o.owner)) x WHERE o.acl IS NOT NULL AND \
         x.grantee = o.owner AND NOT EXISTS (SELECT FROM aclexplode(nullif(o.acl, '{{}}')) y WHERE \
         y.grantee = o.owner AND y.privilege_type = x.privilege_type))",
        not_in_extension("pg_namespace", "n.oid"),
        quote_literal(default_schema),
        not_in_extension("pg_class", "c.oid"),
        other_objects_query()
    )
}

/// Returns the CTEs `g`, every grantee, and `s`, the roles to list. Administrators are not listed
/// merely because they are members of a role: each server has its own.
fn roles_cte(scope: RoleScope) -> String {
    let listed = match scope {
        RoleScope::Target => "true",
        RoleScope::Member => {
            "NOT g.built_in AND (g.oid IN (TABLE above) OR (g.role <> quote_ident(current_user) AND g.oid IN \
             (SELECT setrole FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase WHERE \
             d.datname = current_database())))"
        }
        // Sterna's own role is listed only if this database uses it, or if it owns data in another.
        RoleScope::Server => {
            "NOT g.built_in AND (g.oid IN (TABLE above) OR g.role <> quote_ident(current_user) OR g.oid IN \
             (SELECT refobjid FROM pg_shdepend WHERE classid IN ('pg_database'::regclass, 'pg_class'::regclass) \
             AND deptype = 'o'))"
        }
        RoleScope::Source | RoleScope::Backup => "NOT g.built_in AND g.oid IN (TABLE above)",
    };
    format!(
        "g AS MATERIALIZED (SELECT r.oid, quote_ident(r.rolname) AS role, {IS_BUILT_IN} AS built_in, \
         r.rolsuper OR (r.rolname = current_user AND (r.rolcreaterole OR r.rolreplication)) AS is_admin \
         FROM pg_roles r UNION ALL SELECT 0, 'PUBLIC', false, false), \
         edges AS MATERIALIZED (SELECT m.roleid, m.member, m.admin_option, \
         coalesce((to_jsonb(m) ->> 'inherit_option')::bool, r.rolinherit) AS inherits, r.rolinherit, \
         coalesce((to_jsonb(m) ->> 'set_option')::bool, true) AS sets FROM pg_auth_members m JOIN pg_roles r \
         ON r.oid = m.member), \
         below(oid) AS ((SELECT owner FROM o WHERE rank <> 5 UNION SELECT grantee FROM acl UNION SELECT grantee FROM \
         changed UNION SELECT umuser FROM pg_user_mappings UNION SELECT (aclexplode(lomacl)).grantee FROM \
         pg_largeobject_metadata WHERE lomacl <> '{{}}' UNION SELECT unnest(polroles) \
         FROM pg_policy UNION SELECT defaclrole FROM pg_default_acl UNION SELECT x.grantee FROM pg_default_acl, \
         aclexplode(nullif(defaclacl, '{{}}')) x UNION SELECT oid FROM g WHERE role ~ '^pg_(read|write)_all_data$') \
         UNION SELECT e.member FROM below JOIN g ON g.oid = below.oid JOIN edges e ON e.roleid = g.oid \
         JOIN g m ON m.oid = e.member WHERE (e.inherits OR e.sets) AND NOT m.is_admin AND NOT m.built_in \
         AND (NOT g.built_in OR g.role ~ '_all_data$')), \
         above(oid) AS (TABLE below UNION SELECT e.roleid FROM above JOIN g ON g.oid = above.oid JOIN edges e \
         ON e.member = g.oid WHERE (e.inherits OR e.sets) AND NOT g.is_admin AND NOT g.built_in), \
         s AS MATERIALIZED (SELECT g.* FROM g WHERE g.oid <> 0 AND {listed})"
    )
}

/// Returns the roles, and a caveat for each login whose password hash cannot be included.
fn accounts_query(sees_hashes: bool) -> String {
    let password = if sees_hashes {
        "(SELECT ' PASSWORD ' || quote_literal(rolpassword) FROM pg_authid WHERE oid = s.oid)"
    } else {
        "NULL"
    };
    format!(
        "SELECT 'account', s.role, '', NULL, concat('CREATE ROLE ', s.role, CASE WHEN r.rolcanlogin THEN \
         ' LOGIN' END, CASE WHEN NOT r.rolinherit THEN ' NOINHERIT' END, ' CONNECTION LIMIT ', r.rolconnlimit, \
         ' VALID UNTIL ' || quote_literal(r.rolvaliduntil), {password}), '', false, false, 0 FROM s JOIN \
         pg_roles r USING (oid) UNION ALL SELECT 'caveat', s.role, 'the password', NULL, '', '', true, false, 0 \
         FROM s JOIN pg_roles r USING (oid) WHERE r.rolcanlogin AND NOT {sees_hashes}"
    )
}

/// Returns the privileged attributes. Only BYPASSRLS is copied, because it decides which rows a
/// role sees. The attributes of Sterna's own role on the source serve only the migration.
fn attributes_query(scope: RoleScope) -> String {
    format!(
        "SELECT 'attribute', s.role, 'the attribute ' || a.name, NULL, CASE a.name WHEN 'BYPASSRLS' THEN \
         format('ALTER ROLE %s BYPASSRLS', s.role) ELSE '' END, '', true, false, 0 FROM s JOIN pg_roles r \
         USING (oid), LATERAL (VALUES ('SUPERUSER', r.rolsuper), ('BYPASSRLS', r.rolbypassrls), ('CREATEROLE', \
         r.rolcreaterole), ('CREATEDB', r.rolcreatedb), ('REPLICATION', r.rolreplication)) a(name, is_set) \
         WHERE a.is_set AND (r.rolname <> current_user OR {})",
        scope == RoleScope::Target
    )
}

/// Returns the memberships. ADMIN OPTION is a rule of its own, so that an existing membership is
/// recognized with or without it.
fn memberships_query() -> String {
    "SELECT DISTINCT 'membership', s.role, '', NULL, format('GRANT %s TO %s%s', g.role, s.role, v.options), '', \
     g.built_in OR g.is_admin OR s.is_admin OR v.options <> '', false, 0 FROM s JOIN edges e ON e.member = s.oid JOIN g ON \
     g.oid = e.roleid, LATERAL (VALUES (CASE WHEN e.inherits = e.rolinherit AND e.sets THEN '' ELSE \
     format(' WITH INHERIT %s, SET %s', e.inherits::text, e.sets::text) END), (CASE WHEN e.admin_option AND \
     e.inherits = e.rolinherit AND e.sets THEN ' WITH ADMIN OPTION' END)) v(options) WHERE v.options IS NOT NULL \
     AND (e.inherits OR e.sets) AND (g.oid IN (SELECT oid FROM s) OR (g.built_in AND NOT s.is_admin))"
        .to_owned()
}

fn owners_query() -> String {
    format!(
        "SELECT 'owner', g.role, o.name, o.tab, CASE o.rank WHEN 5 THEN '' ELSE format('ALTER %s OWNER TO %s%s', \
     regexp_replace(o.name, '^FOREIGN SERVER', 'SERVER'), g.role, CASE WHEN {} THEN \
     '{WITH_CHUNKS}' END) END, '', \
     g.built_in OR r.rolsuper OR o.rank IN (0, 5, 6) OR o.name = 'SCHEMA public', \
     o.rank IN (0, 5, 6) OR o.name = 'SCHEMA public', o.rank FROM o \
     JOIN g ON g.oid = o.owner JOIN pg_roles r ON r.oid = g.oid",
        is_hypertable("o.relid")
    )
}

/// Returns the privileges of each grantee, and those that an owner has revoked from itself. MAINTAIN
/// is separate, because servers before PostgreSQL 17 reject it.
fn privileges_query() -> String {
    "SELECT 'privilege', role, name, tab, CASE WHEN is_revoked THEN removes ELSE adds END, CASE WHEN is_revoked \
     THEN adds ELSE removes END, optional, rank >= 5, rank FROM (SELECT *, format('GRANT %s ON %s TO %s%s', list, name, \
     role, CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END) AS adds, format('REVOKE %s ON %s FROM %s CASCADE', \
     list, name, role) AS removes FROM (SELECT g.role, a.name, a.tab, a.rank, a.is_grantable, a.is_revoked, \
     g.built_in OR a.rank IN (0, 5, 6) OR a.name = 'SCHEMA public' OR a.privilege = 'MAINTAIN' AS optional, \
     string_agg(a.privilege || a.col, ', ' ORDER BY a.privilege COLLATE \"C\") AS list FROM acl a JOIN g ON \
     g.oid = a.grantee GROUP BY 1, 2, 3, 4, 5, 6, 7, a.col, a.privilege = 'MAINTAIN') grouped) privileges"
        .to_owned()
}

/// Returns the rules of [`CHANGED_PRIVILEGES`], revocations first. They name no object, because the
/// target does not list these objects, and they never undo the target's own changes.
fn changed_privileges_query() -> String {
    "SELECT 'privilege', g.role, '', NULL, format(CASE WHEN NOT c.is_added THEN 'REVOKE %s ON %s FROM %s' WHEN \
     c.is_grantable THEN 'GRANT %s ON %s TO %s WITH GRANT OPTION' ELSE 'GRANT %s ON %s TO %s' END, \
     c.privilege_type || c.col, c.name, g.role), '', true, true, 7 + c.is_added::int FROM changed c JOIN g ON \
     g.oid = c.grantee"
        .to_owned()
}

/// Returns the default privileges. An entry for a schema adds to the defaults, while one for the
/// database replaces them.
fn default_privileges_query() -> String {
    let actual =
        "SELECT grantee, privilege_type, is_grantable FROM aclexplode(nullif(d.defaclacl, '{}'))";
    let built_in = "SELECT grantee, privilege_type, is_grantable FROM aclexplode(acldefault(\
                    translate(d.defaclobjtype::text, 'S', 's')::\"char\", d.defaclrole)) WHERE d.defaclnamespace = 0";
    format!(
        "SELECT 'default_privilege', f.role, coalesce('SCHEMA ' || quote_ident(n.nspname), '{THIS_DATABASE}'), \
         NULL, CASE WHEN x.is_added THEN v.adds ELSE v.removes END, CASE WHEN x.is_added THEN v.removes ELSE \
         v.adds END, f.built_in OR f.is_admin OR g.built_in OR x.privilege_type = 'MAINTAIN', false, 0 FROM \
         pg_default_acl d JOIN g f ON f.oid = d.defaclrole LEFT JOIN pg_namespace n ON n.oid = d.defaclnamespace \
         CROSS JOIN LATERAL (SELECT *, true AS is_added FROM ({actual} EXCEPT {built_in}) a UNION ALL SELECT *, false \
         FROM ({built_in} EXCEPT {actual}) b) x JOIN g ON g.oid = x.grantee, LATERAL (SELECT concat('ALTER DEFAULT \
         PRIVILEGES FOR ROLE ', f.role, ' IN SCHEMA ' || quote_ident(n.nspname)) AS head, x.privilege_type || ' ON ' || \
         CASE d.defaclobjtype WHEN 'r' THEN 'TABLES' WHEN 'S' THEN 'SEQUENCES' WHEN 'f' THEN 'FUNCTIONS' WHEN 'T' \
         THEN 'TYPES' WHEN 'n' THEN 'SCHEMAS' ELSE 'LARGE OBJECTS' END AS what) p, LATERAL (SELECT format('%s GRANT \
         %s TO %s%s', p.head, p.what, g.role, CASE WHEN x.is_grantable THEN ' WITH GRANT OPTION' END) AS adds, \
         format('%s REVOKE %s FROM %s', p.head, p.what, g.role) AS removes) v"
    )
}

fn settings_query() -> String {
    format!(
        "SELECT 'setting', coalesce(s.role, 'PUBLIC'), '', NULL, format('ALTER %s SET %s TO %s', concat_ws(' IN ', \
         'ROLE ' || s.role, CASE WHEN d.setdatabase <> 0 THEN '{THIS_DATABASE}' END), quote_ident(v.name), CASE WHEN \
         v.name IN {LIST_SETTINGS} AND v.value NOT IN ('', '\"\"') THEN v.value ELSE quote_literal(v.value) END), '', true, \
         d.setrole = 0, 0 FROM pg_db_role_setting d LEFT JOIN s ON s.oid = d.setrole, LATERAL (SELECT \
         split_part(c, '=', 1) AS name, substr(c, strpos(c, '=') + 1) AS value FROM unnest(d.setconfig) c) v WHERE \
         v.name NOT IN {SIDE_SETTINGS} AND (s.oid IS NOT NULL OR (d.setrole = 0 AND d.setdatabase <> 0)) AND \
         d.setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))"
    )
}
