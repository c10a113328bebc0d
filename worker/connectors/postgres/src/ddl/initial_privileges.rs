//! Sets the privileges of an object in the transaction that creates it, so that no other session
//! sees it more open than it is on the source.
//!
//! The privileges are read before and after the DDL. An object that existed gets its former owner
//! and privileges, whether the DDL skipped, replaced or recreated it. A new object loses the
//! privileges that exceed the [`AccessLimits`]. Row-level security starts without policies and is
//! not forced, so that only the owner, which is Sterna's role, sees the rows.

use std::collections::{BTreeMap, BTreeSet};

use common::cdc::refresh_planned_objects::{altered_kind, is_alteration};
use common::plan::TablePlan;
use common::schema::SchemaObject;
use common::schema::access_control::PUBLIC;
use common::schema::access_limits::{AccessLimits, Securable, is_routine, is_security_definer};

use super::reload_staging_tables::inheritance_parents;
use super::{DdlSession, sql_builder};
use crate::catalog::default_privileges::{default_grantees, is_trusted, query_roles};
use crate::connection::quote::quote_literal;
use crate::connection::session::{PgEndpoint, PgSession};
use crate::error::PgError;

/// The settings that decide the privileges of the objects that a session creates.
pub(crate) struct InitialPrivileges {
    pub limits: AccessLimits,
    trusted_roles: Vec<String>,
    /// Whether an untrusted role has default privileges. `None` until first used.
    has_defaults: Option<bool>,
}

impl InitialPrivileges {
    pub(crate) fn new(host: &PgEndpoint) -> InitialPrivileges {
        InitialPrivileges {
            limits: AccessLimits::default(),
            trusted_roles: host.trusted_roles.clone(),
            has_defaults: None,
        }
    }
}

/// Something that a script creates. Names are quoted for SQL.
#[derive(Clone, Copy)]
pub(crate) enum Created<'a> {
    Table(&'a TablePlan),
    Object(&'a SchemaObject),
    Schema(&'a str),
    View(&'a str),
}

impl Created<'_> {
    fn is_routine(self) -> bool {
        matches!(self, Created::Object(object) if is_routine(object))
    }

    fn is_extension(self) -> bool {
        matches!(self, Created::Object(object) if object.kind == "extension")
    }

    /// Returns expressions for the catalog and OID of each object that can have privileges.
    fn catalog_entries(self, default_schema: &str) -> Vec<String> {
        let entry = |catalog: &str, lookup: &str, name: &str| {
            format!(
                "'{catalog}'::regclass, {lookup}({})::oid",
                quote_literal(name)
            )
        };
        let relation = |name: &str| entry("pg_class", "to_regclass", name);
        let schema = |name: &str| entry("pg_namespace", "to_regnamespace", name);
        match self {
            Created::Table(table) => {
                let name = sql_builder::qualified_table_name(&table.target, default_schema);
                // The script of a staging table creates placeholder parents, which show its rows.
                let parents = inheritance_parents(&table.target).into_iter();
                parents.chain([name.as_str()]).map(relation).collect()
            }
            Created::Schema(name) => vec![schema(name)],
            Created::View(name) => vec![relation(name)],
            Created::Object(object) => match altered_kind(object) {
                "schema" => vec![schema(&object.name)],
                "extension" => vec![format!(
                    "'pg_extension'::regclass, (SELECT oid FROM pg_extension WHERE extname = {})",
                    quote_literal(&object.name)
                )],
                "view" | "materialized view" | "sequence" | "foreign table" => {
                    vec![relation(&object.name)]
                }
                _ if self.is_routine() => vec![entry("pg_proc", "to_regprocedure", &object.name)],
                _ => Vec::new(),
            },
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Privilege {
    role: String,
    name: String,
    /// The column in parentheses, or empty.
    column: String,
    is_grantable: bool,
}

/// The owner and privileges of one object.
struct ObjectAccess {
    /// The position of its [`Created`].
    position: usize,
    owner: String,
    privileges: BTreeSet<Privilege>,
    /// The possible values of [`Privilege::column`].
    columns: BTreeSet<String>,
}

/// Returns the query for the privileges of `created`, their identity sequences and extension
/// members, or `None` if they cannot have any. It omits the objects that Sterna's role cannot alter,
/// such as those of a trusted extension.
fn privileges_query(created: &[Created<'_>], default_schema: &str) -> Option<String> {
    let mut entries = Vec::new();
    for (position, item) in created.iter().enumerate() {
        let own = item.catalog_entries(default_schema).into_iter();
        entries.extend(own.map(|entry| format!("({position}, {entry})")));
    }
    let entries = entries.join(", ");
    (!entries.is_empty()).then(|| format!(
        "WITH listed(no, class, id) AS (VALUES {entries}), t AS (TABLE listed UNION ALL SELECT no, class, objid \
         FROM listed JOIN pg_depend ON refclassid = class AND refobjid = id AND classid = class AND deptype = 'i' \
         AND refobjsubid > 0 UNION ALL SELECT no, classid::regclass, objid FROM listed JOIN pg_depend ON \
         refclassid = class AND refobjid = id AND deptype = 'e') \
         SELECT t.no::text, o.kind || ' ' || (pg_identify_object(t.class, t.id, 0)).identity, o.owner::regrole::text, \
         o.col, CASE x.grantee WHEN 0 THEN 'PUBLIC' ELSE x.grantee::regrole::text END, x.privilege_type, \
         x.is_grantable::text FROM t CROSS JOIN LATERAL (\
         SELECT CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, relowner, '', relacl FROM pg_class \
         WHERE tableoid = t.class AND oid = t.id \
         UNION ALL SELECT 'TABLE', relowner, format(' (%I)', attname), attacl FROM pg_class c JOIN pg_attribute ON \
         attrelid = c.oid WHERE c.tableoid = t.class AND c.oid = t.id AND relkind IN ('v', 'm') AND attnum > 0 \
         UNION ALL SELECT 'ROUTINE', proowner, '', coalesce(proacl, acldefault('f', proowner)) FROM pg_proc \
         WHERE tableoid = t.class AND oid = t.id \
         UNION ALL SELECT 'SCHEMA', nspowner, '', nspacl FROM pg_namespace WHERE tableoid = t.class AND oid = t.id \
         OFFSET 0) o(kind, owner, col, acl) LEFT JOIN LATERAL aclexplode(nullif(o.acl, '{{}}')) x ON \
         x.grantee <> o.owner WHERE pg_has_role(o.owner, 'USAGE') ORDER BY t.no"
    ))
}

/// Runs a [`privileges_query`]. The result is keyed by names such as `TABLE public.orders`.
async fn read_privileges(
    session: &mut PgSession,
    query: &str,
) -> Result<BTreeMap<String, ObjectAccess>, PgError> {
    let mut objects = BTreeMap::new();
    for row in session.rows(query).await? {
        let mut cells = row.into_iter();
        let [position, object, owner, column, role, name, is_grantable]: [String; 7] =
            std::array::from_fn(|_| cells.next().flatten().unwrap_or_default());
        let access = objects.entry(object).or_insert(ObjectAccess {
            position: position.parse().unwrap_or_default(),
            owner,
            privileges: BTreeSet::new(),
            columns: BTreeSet::new(),
        });
        access.columns.insert(column.clone());
        if !role.is_empty() {
            let is_grantable = is_grantable == "true";
            access.privileges.insert(Privilege {
                role,
                name,
                column,
                is_grantable,
            });
        }
    }
    Ok(objects)
}

/// Returns the statements that give an object its former owner and privileges.
fn restoring_statements(object: &str, before: &ObjectAccess, after: &ObjectAccess) -> Vec<String> {
    let mut statements = Vec::new();
    for Privilege {
        role, name, column, ..
    } in after.privileges.difference(&before.privileges)
    {
        statements.push(format!("REVOKE {name}{column} ON {object} FROM {role}"));
    }
    if before.owner != after.owner {
        statements.push(format!("ALTER {object} OWNER TO {}", before.owner));
    }
    for Privilege {
        role,
        name,
        column,
        is_grantable,
    } in before.privileges.difference(&after.privileges)
    {
        let option = if *is_grantable {
            " WITH GRANT OPTION"
        } else {
            ""
        };
        if after.columns.contains(column) {
            statements.push(format!(
                "GRANT {name}{column} ON {object} TO {role}{option}"
            ));
        }
    }
    statements
}

/// Returns whether the scripts of extensions commonly grant this privilege.
fn is_usual_for_extension(role: &str, privilege: &str) -> bool {
    role.starts_with("pg_")
        || (role == PUBLIC && ["EXECUTE", "SELECT", "USAGE"].contains(&privilege))
}

/// The owners and privileges of objects that are dropped and created again in one transaction.
#[derive(Default)]
pub(crate) struct SavedPrivileges(Option<(String, BTreeMap<String, ObjectAccess>)>);

impl DdlSession {
    pub(crate) async fn save_privileges(
        &mut self,
        objects: &[Created<'_>],
    ) -> Result<SavedPrivileges, PgError> {
        let Some(query) = privileges_query(objects, &self.schema) else {
            return Ok(SavedPrivileges(None));
        };
        let privileges = read_privileges(&mut self.session, &query).await?;
        Ok(SavedPrivileges(Some((query, privileges))))
    }

    pub(crate) async fn restore_privileges(
        &mut self,
        saved: &SavedPrivileges,
    ) -> Result<(), PgError> {
        let Some((query, privileges)) = &saved.0 else {
            return Ok(());
        };
        let mut statements = Vec::new();
        for (object, access) in read_privileges(&mut self.session, query).await? {
            if let Some(before) = privileges.get(&object) {
                statements.extend(restoring_statements(&object, before, &access));
            }
        }
        if statements.is_empty() {
            return Ok(());
        }
        self.execute(&statements.join(";\n")).await
    }

    /// Runs `script` and sets the privileges of what it creates, in one transaction. The tables
    /// among `created` must not exist yet.
    pub(crate) async fn create_restricted(
        &mut self,
        mut script: String,
        created: &[Created<'_>],
    ) -> Result<(), PgError> {
        for item in created {
            if let Created::Table(table) = item
                && self.privileges.limits.has_row_security(&table.source)
            {
                let name = sql_builder::qualified_table_name(&table.target, &self.schema);
                script.push_str(&format!(";\nALTER TABLE {name} ENABLE ROW LEVEL SECURITY"));
            }
        }
        let needs_query = self.may_need_changes(created).await?;
        let query = needs_query.then(|| privileges_query(created, &self.schema));
        let Some(query) = query.flatten() else {
            return self.execute(&script).await;
        };
        let outcome = Box::pin(self.create_and_adjust(&script, created, &query)).await;
        if outcome.is_err() {
            // This fails only if the connection is lost, which the first error reports.
            let _ = self.session.run("ROLLBACK").await;
        }
        outcome
    }

    /// Returns the statements that enable row-level security on those existing `tables` that have it
    /// only on the source.
    pub(super) async fn row_security_statements(
        &mut self,
        tables: &[TablePlan],
    ) -> connector_base::Result<Vec<String>> {
        let secured = tables
            .iter()
            .filter(|table| self.privileges.limits.has_row_security(&table.source));
        let oids = sql_builder::oid_array(secured.map(|table| &table.target), &self.schema);
        let names = super::truncate::tables_to_secure(&mut self.session, &oids).await?;
        let enable = |name| format!("ALTER TABLE {name} ENABLE ROW LEVEL SECURITY");
        Ok(names.into_iter().map(enable).collect())
    }

    async fn may_need_changes(&mut self, created: &[Created<'_>]) -> Result<bool, PgError> {
        let settings = &mut self.privileges;
        if settings.has_defaults.is_none() {
            let roles = default_grantees(&mut self.session, &settings.trusted_roles).await?;
            settings.has_defaults = Some(!roles.is_empty());
        }
        Ok(settings.has_defaults == Some(true)
            || created.iter().any(|item| {
                item.is_routine()
                    || item.is_extension()
                    || matches!(item, Created::Object(object) if is_alteration(object))
            }))
    }

    async fn create_and_adjust(
        &mut self,
        script: &str,
        created: &[Created<'_>],
        query: &str,
    ) -> Result<(), PgError> {
        let existing = read_privileges(&mut self.session, query).await?;
        self.execute(&format!("BEGIN; {script}")).await?;
        let mut statements = Vec::new();
        for (object, access) in read_privileges(&mut self.session, query).await? {
            statements.extend(match existing.get(&object) {
                Some(before) => restoring_statements(&object, before, &access),
                None => {
                    self.limiting_statements(&object, created[access.position], &access)
                        .await?
                }
            });
        }
        statements.push("COMMIT".to_owned());
        self.execute(&statements.join(";\n")).await
    }

    /// Returns the statements that reduce the privileges on a new object to those on the source.
    async fn limiting_statements(
        &mut self,
        object: &str,
        item: Created<'_>,
        access: &ObjectAccess,
    ) -> Result<Vec<String>, PgError> {
        let InitialPrivileges {
            limits,
            trusted_roles,
            ..
        } = &self.privileges;
        let securable = match item {
            Created::Table(table) if object.starts_with("SEQUENCE ") => {
                Securable::SequencesOf(table.source.full_name())
            }
            Created::Table(table) => Securable::Table(table.source.full_name()),
            _ => Securable::named(object),
        };
        let closed = AccessLimits::default();
        let limits = match item {
            Created::Object(created) if limits.withholds_all(created, &securable) => &closed,
            _ => limits,
        };
        // Such a routine reveals only what its caller can read, and column defaults may call it.
        let stays_public = !limits.are_known()
            && item.is_routine()
            && matches!(item, Created::Object(routine) if !is_security_definer(routine));
        // Another version of an extension may have other objects.
        let is_new_member = item.is_extension() && !limits.knows(&securable);
        let mut statements = Vec::new();
        for Privilege {
            role,
            name,
            is_grantable,
            ..
        } in &access.privileges
        {
            if is_trusted(role, trusted_roles)
                || (stays_public && role == PUBLIC)
                || (is_new_member && is_usual_for_extension(role, name))
                || limits.allows(role, &securable, name, *is_grantable)
            {
                continue;
            }
            statements.push(format!("REVOKE {name} ON {object} FROM {role}"));
            let mut entitled = Vec::new();
            if role == PUBLIC {
                let grantees = limits.grantees(&securable, name, false).into_iter();
                let sql = format!(
                    "SELECT r FROM unnest({}) r WHERE to_regrole(r) IS NOT NULL",
                    sql_builder::text_array(&Vec::from_iter(grantees.map(str::to_owned)))
                );
                entitled = query_roles(&mut self.session, &sql).await?;
            } else if limits.allows(role, &securable, name, false) {
                entitled.push(role.clone());
            }
            statements.extend(
                entitled
                    .iter()
                    .map(|role| format!("GRANT {name} ON {object} TO {role}")),
            );
        }
        Ok(statements)
    }
}
