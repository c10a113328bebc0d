//! Gives the target the roles, owners and privileges of the source, or rehearses that in a
//! transaction that is rolled back.
//!
//! No superuser is needed. Sterna's role becomes a member of every owner, which PostgreSQL requires
//! to transfer an object, and through which Sterna keeps its access to the tables.

use std::collections::BTreeSet;

use common::base::error_code::ErrorClass;
use common::base::limits;
use common::schema::SchemaObject;
use common::schema::access_control::{AccessKind, AccessRule, pending_changes};
use common::schema::object_owners::TargetAccounts;
use connector_base::api::access_control::{AccessGap, AccessMode, AccessRequest};
use connector_base::shared::connection::server_instance_pin::text_column;
use connector_base::{Error, Result, Role};

use super::create_objects::{self, object_key};
use super::{DDL_SETTINGS, DdlSession, query_first_column, sql_builder};
use crate::catalog::roles_and_grants::{
    RoleScope, THIS_DATABASE, WITH_CHUNKS, read_database_properties, read_rules,
};
use crate::catalog::table_queries::USER_SCHEMAS;
use crate::connection::quote::{ident, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::connection::version::Feature;
use crate::ddl::initial_privileges::InitialPrivileges;
use crate::error::UNIQUE_VIOLATION;

/// SQLSTATE of a role that a concurrent job or an interrupted batch has created.
const DUPLICATE_OBJECT: &str = "42710";
/// SQLSTATEs of an `ALTER ROLE` that another session has overtaken. The statement does not lock the role,
/// and advisory locks do not span databases.
const ROLE_CONFLICTS: [&str; 2] = ["XX000", UNIQUE_VIOLATION];
/// Maximum number of objects tried in a rehearsal. Each holds locks until the rollback.
const REHEARSED_OBJECTS_MAX: usize = 1_000;

/// Implements `TargetDdl::sync_access`.
pub(crate) async fn sync_access(
    host: &PgEndpoint,
    request: AccessRequest,
) -> Result<Vec<AccessGap>> {
    let mut session = host.open_new(Role::Target, PgPurpose::Ddl).await?;
    session.run(DDL_SETTINGS).await?;
    // The server stores the name's bytes unconverted, so in another encoding it differs from the URL's.
    let sql = "SELECT quote_ident(current_user), current_database()::text";
    let names = session.row(sql).await?.unwrap_or_default();
    let mut sync = AccessSync {
        ddl: DdlSession {
            session,
            privileges: InitialPrivileges::new(host),
            lease: request.current,
            schema: host.schema.clone(),
            same_engine: true,
        },
        database: format!("DATABASE {}", ident(&text_column(&names, 1))),
        own_role: text_column(&names, 0),
        wanted: request.rules,
        is_rehearsal: request.mode != AccessMode::Apply,
        gaps: Vec::new(),
        failed: BTreeSet::new(),
    };
    let outcome = match &request.mode {
        AccessMode::Compare => sync.report_remaining(|rule| !rule.optional).await,
        AccessMode::Rehearse(objects) => sync.rehearse(objects).await,
        AccessMode::Apply => sync.apply().await,
    };
    // Closing the session also rolls back a rehearsal.
    sync.ddl.session.close();
    outcome.map(|()| sync.gaps)
}

/// Implements `TargetDdl::accounts`.
pub(crate) async fn read_accounts(host: &PgEndpoint) -> Result<TargetAccounts> {
    let mut session = host.open(Role::Target, PgPurpose::Read).await?;
    let sql = format!(
        "SELECT quote_ident(rolname), (rolname = current_user)::text, (rolsuper OR rolbypassrls)::text, \
         (pg_has_role(oid, 'USAGE') AND pg_has_role(oid, '{}'))::text FROM pg_catalog.pg_roles",
        set_role_privilege(&session)
    );
    let mut accounts = TargetAccounts::default();
    for row in session.rows(&sql).await? {
        let role = text_column(&row, 0);
        let [is_own, is_privileged, is_assignable] =
            [1, 2, 3].map(|at| text_column(&row, at) == "true");
        if is_own {
            (accounts.own, accounts.is_privileged) = (role.clone(), is_privileged);
        }
        accounts
            .assignable
            .extend(is_assignable.then(|| role.clone()));
        accounts.existing.insert(role);
    }
    Ok(accounts)
}

/// Returns the argument of `pg_has_role` that tests for the right to `SET ROLE`.
fn set_role_privilege(session: &PgSession) -> &'static str {
    if session.server.has(Feature::MembershipOptions) {
        "SET"
    } else {
        "MEMBER"
    }
}

struct AccessSync {
    ddl: DdlSession,
    /// The replacement for [`THIS_DATABASE`].
    database: String,
    own_role: String,
    wanted: Vec<AccessRule>,
    is_rehearsal: bool,
    gaps: Vec<AccessGap>,
    /// The statements that have been reported as gaps.
    failed: BTreeSet<String>,
}

impl AccessSync {
    async fn rehearse(&mut self, objects: &[SchemaObject]) -> Result<()> {
        self.ddl.execute("BEGIN").await?;
        if !self.wanted.is_empty() {
            self.apply().await?;
        }
        self.try_objects(objects).await?;
        Ok(self.ddl.execute("ROLLBACK").await?)
    }

    async fn apply(&mut self) -> Result<()> {
        let mut pending = self.pending().await?;
        pending.retain(|rule| rule.kind <= AccessKind::Membership);
        self.run(&pending).await?;
        self.join_owners().await?;
        self.check_chunk_owners().await?;
        self.transfer_ownership().await?;
        // A change of owner rewrites the object's privileges, so they are compared only now.
        let mut pending = self.pending().await?;
        pending.retain(|rule| rule.kind > AccessKind::Owner);
        self.run(&pending).await?;
        self.admit_owners().await?;
        // Without the grant option, GRANT only sends a warning. A rehearsal has not transferred the
        // objects in schemas, so their privileges cannot be equal yet.
        let is_rehearsal = self.is_rehearsal;
        self.report_remaining(|rule| {
            rule.kind == AccessKind::Privilege && (!is_rehearsal || is_container(rule))
        })
        .await
    }

    async fn pending(&mut self) -> Result<Vec<AccessRule>> {
        let DdlSession {
            session, schema, ..
        } = &mut self.ddl;
        let mut existing = read_rules(session, schema, RoleScope::Target).await?;
        if self
            .wanted
            .iter()
            .any(|rule| rule.kind == AccessKind::Setting && is_container(rule))
        {
            existing.extend(read_database_properties(session).await?);
        }
        let mut pending = pending_changes(&self.wanted, &existing, &self.own_role);
        let unsettable = existing
            .iter()
            .filter(|rule| rule.kind == AccessKind::Owner && rule.optional);
        let unsettable = BTreeSet::from_iter(unsettable.map(|rule| &rule.object));
        for rule in &mut pending {
            rule.grant = rule.grant.replacen(THIS_DATABASE, &self.database, 1);
            // Sterna's role keeps the objects whose owner it could not set, such as a superuser's. A
            // failback must not insist on taking the originals from that owner.
            rule.optional |= rule.kind == AccessKind::Owner
                && rule.account == self.own_role
                && unsettable.contains(&rule.object);
        }
        Ok(pending)
    }

    async fn report_remaining(&mut self, counts: impl Fn(&AccessRule) -> bool) -> Result<()> {
        let mut pending = self.pending().await?;
        pending.retain(|rule| counts(rule) && !self.failed.contains(&rule.grant));
        self.gaps.extend(pending.iter().map(AccessGap::missing));
        Ok(())
    }

    /// Makes Sterna's role a member of each role that owns objects or has default privileges. The
    /// rules of a role that it cannot join become one gap.
    async fn join_owners(&mut self) -> Result<()> {
        let needs_membership = |rule: &AccessRule| {
            matches!(rule.kind, AccessKind::Owner | AccessKind::DefaultPrivilege)
                && !rule.grant.is_empty()
        };
        let ddl = &mut self.ddl;
        let existing = read_rules(&mut ddl.session, &ddl.schema, RoleScope::Target).await?;
        let pending = pending_changes(&self.wanted, &existing, &self.own_role);
        // The objects in a provider's schema already have their owners and privileges.
        let mut settled = BTreeSet::from_iter(existing.iter().map(|rule| &rule.object));
        for rule in &pending {
            settled.remove(&rule.object);
        }
        let is_settled = |rule: &AccessRule| settled.contains(&rule.object);
        // The tables may not exist yet, but the owners of a schema or database are known to differ.
        let rules = self.wanted.iter().filter(|rule| !is_container(rule));
        let rules = rules.filter(|rule| rule.table.is_some() || !is_settled(rule));
        let rules = Vec::from_iter(rules.chain(&pending).filter(|rule| needs_membership(rule)));
        let owners = BTreeSet::from_iter(rules.iter().map(|rule| &rule.account));
        let can_set = set_role_privilege(&self.ddl.session);
        let joins = Vec::from_iter(owners.into_iter().map(|owner| {
            let mut owned = rules.iter().filter(|rule| rule.account == *owner);
            let grant = format!("GRANT {owner} TO {}", self.own_role);
            let description = "the ownership of the objects";
            AccessRule {
                optional: owned.all(|rule| rule.optional || is_settled(rule)),
                ..AccessRule::new(AccessKind::Attribute, owner, description, grant)
            }
        }));
        for join in joins {
            let role = format!("to_regrole({})", quote_literal(&join.account));
            let sql = format!(
                "SELECT (pg_has_role({role}, 'USAGE') AND pg_has_role({role}, '{can_set}'))::text"
            );
            if self.ddl.session.scalar(&sql).await?.as_deref() == Some("true") {
                continue;
            }
            self.run(std::slice::from_ref(&join)).await?;
            if self.failed.contains(&join.grant) {
                // A default privilege that already holds must stay wanted, or it would be revoked.
                let is_lost = |rule: &AccessRule| {
                    rule.account == join.account
                        && needs_membership(rule)
                        && (rule.kind == AccessKind::Owner || pending.contains(rule))
                };
                // An owner rule also marks its object as one of the job's.
                for rule in self.wanted.iter_mut().filter(|rule| is_lost(rule)) {
                    rule.grant.clear();
                }
            }
        }
        Ok(())
    }

    /// The new owner of a hypertable needs CREATE on the schema of its chunks, which only a superuser can
    /// grant. Neither the hypertable nor the extension may exist yet.
    async fn check_chunk_owners(&mut self) -> Result<()> {
        let mut rules = Vec::from_iter(self.wanted.iter().filter(|rule| {
            rule.grant.ends_with(WITH_CHUNKS) && !rule.optional && rule.account != self.own_role
        }));
        if rules.is_empty() {
            return Ok(());
        }
        let ddl = &mut self.ddl;
        let existing = read_rules(&mut ddl.session, &ddl.schema, RoleScope::Target).await?;
        rules.retain(|rule| existing.iter().all(|other| other.grant != rule.grant));
        let owners = Vec::from_iter(rules.iter().map(|rule| rule.account.clone()));
        let sql = format!(
            "SELECT DISTINCT r FROM unnest({}) r WHERE current_setting('is_superuser') = 'off' AND \
             has_schema_privilege(to_regrole(r), to_regnamespace('_timescaledb_internal'), 'CREATE') IS NOT TRUE",
            sql_builder::text_array(&owners)
        );
        for owner in query_first_column(&mut ddl.session, &sql).await? {
            self.gaps.push(AccessGap {
                what: format!("role {owner} cannot become the owner of a hypertable's chunks"),
                fix: Some(format!(
                    "GRANT CREATE ON SCHEMA _timescaledb_internal TO {owner}; -- as a superuser, after \
                     creating the role and the extension"
                )),
                is_fatal: true,
            });
        }
        Ok(())
    }

    /// Changes the owners. A new owner needs CREATE on the object's schema, which it gets meanwhile.
    async fn transfer_ownership(&mut self) -> Result<()> {
        let mut pending = self.pending().await?;
        pending.retain(|rule| rule.kind == AccessKind::Owner);
        let (containers, objects): (Vec<_>, Vec<_>) = pending.into_iter().partition(is_container);
        self.run(&containers).await?;
        // A rehearsal would hold an exclusive lock on every table.
        if self.is_rehearsal || objects.is_empty() {
            return Ok(());
        }
        let owners = BTreeSet::from_iter(objects.iter().map(|rule| rule.account.clone()));
        let sql = format!(
            "SELECT format('CREATE ON SCHEMA %I {{}} %s', n.nspname, r) FROM pg_namespace n, unnest({}) r \
             WHERE {USER_SCHEMAS} AND NOT has_schema_privilege(to_regrole(r), n.oid, 'CREATE') AND \
             has_schema_privilege(n.oid, 'CREATE WITH GRANT OPTION') AND current_setting('is_superuser') = 'off'",
            sql_builder::text_array(&Vec::from_iter(owners))
        );
        let loans = query_first_column(&mut self.ddl.session, &sql).await?;
        let statements = |verb: &str, preposition: &str| {
            let statement =
                |loan: &String| format!("{verb} {}", loan.replacen("{}", preposition, 1));
            Vec::from_iter(loans.iter().map(statement))
        };
        self.ddl.execute_each(&statements("GRANT", "TO")).await?;
        self.run(&objects).await?;
        Ok(self.ddl.execute_each(&statements("REVOKE", "FROM")).await?)
    }

    /// Lets owners use the schemas of their objects, unless the rules set the privileges of a schema.
    /// The check of a foreign key runs as the table's owner, and fails without that privilege.
    async fn admit_owners(&mut self) -> Result<()> {
        let owning = || {
            self.wanted
                .iter()
                .filter(|rule| rule.kind == AccessKind::Owner)
        };
        let managed = owning().filter_map(|rule| rule.object.strip_prefix("SCHEMA "));
        let managed = BTreeSet::from_iter(managed);
        let needed = owning().filter(|rule| !rule.optional).filter_map(|rule| {
            let (schema, _) = rule.object.split_once(' ')?.1.split_once('.')?;
            (!managed.contains(schema)).then(|| (schema.to_owned(), rule.account.clone()))
        });
        let (schemas, owners): (Vec<_>, Vec<_>) = BTreeSet::from_iter(needed).into_iter().unzip();
        if self.is_rehearsal || schemas.is_empty() {
            return Ok(());
        }
        let sql = format!(
            "SELECT format('GRANT USAGE ON SCHEMA %s TO %s', s, r) FROM unnest({}, {}) u(s, r) JOIN \
             pg_namespace n ON quote_ident(n.nspname) = s \
             WHERE NOT has_schema_privilege(to_regrole(r), n.oid, 'USAGE')",
            sql_builder::text_array(&schemas),
            sql_builder::text_array(&owners)
        );
        let grants = query_first_column(&mut self.ddl.session, &sql).await?;
        Ok(self.ddl.execute_each(&grants).await?)
    }

    /// Applies rules in batches, and records a gap for each one that has no statement or fails.
    async fn run(&mut self, rules: &[AccessRule]) -> Result<()> {
        let (unsupported, rules): (Vec<_>, Vec<_>) =
            rules.iter().partition(|rule| rule.grant.is_empty());
        self.gaps
            .extend(unsupported.into_iter().map(AccessGap::missing));
        for batch in rules.chunks(limits::BATCH_TABLES_MAX) {
            let statements = Vec::from_iter(batch.iter().map(|rule| rule.grant.clone()));
            if batch.len() > 1 && self.try_statements(&statements).await?.is_none() {
                continue;
            }
            for rule in batch {
                let statement = std::slice::from_ref(&rule.grant);
                if let Some(error) = self.try_statements(statement).await? {
                    self.gaps.push(AccessGap::rejected(rule, &error));
                    self.failed.insert(rule.grant.clone());
                }
            }
        }
        Ok(())
    }

    /// Runs statements up to the first one that the server rejects, and returns its error.
    async fn try_statements(&mut self, statements: &[String]) -> Result<Option<Error>> {
        let outcome = if self.is_rehearsal {
            let script = format!(
                "SAVEPOINT tried; {};\nRELEASE tried",
                statements.join(";\n")
            );
            self.ddl.execute(&script).await
        } else {
            self.ddl.execute_each(statements).await
        };
        let Err(mut failed) = outcome else {
            return Ok(None);
        };
        if matches!(statements, [only] if only.starts_with("ALTER ROLE "))
            && ROLE_CONFLICTS.contains(&failed.sqlstate.as_str())
        {
            failed.error.class = ErrorClass::Transient;
        }
        if failed.error.class != ErrorClass::Permanent {
            return Err(failed.into());
        }
        if self.is_rehearsal {
            self.ddl.execute("ROLLBACK TO tried; RELEASE tried").await?;
        }
        let is_done = statements.len() == 1
            && [DUPLICATE_OBJECT, UNIQUE_VIOLATION].contains(&failed.sqlstate.as_str());
        Ok((!is_done).then_some(failed.error))
    }

    /// Tries to create the objects that the target lacks, and records those that fail even after all
    /// others exist. Sequence values cannot be rolled back, and a refresh could take hours.
    async fn try_objects(&mut self, objects: &[SchemaObject]) -> Result<()> {
        let schema = self.ddl.schema.clone();
        self.ddl.session.set_search_path(&[&schema]).await?;
        let existing =
            create_objects::read_existing_objects(&mut self.ddl.session, objects).await?;
        let missing = objects.iter().filter(|object| {
            !object.undo.is_empty() && !existing.contains_key(&object_key(object))
        });
        let mut waiting = Vec::from_iter(missing.take(REHEARSED_OBJECTS_MAX));
        loop {
            let mut rejected = Vec::new();
            for object in &waiting {
                let error = self.try_statements(&object.statements).await?;
                rejected.extend(error.map(|error| (*object, error)));
            }
            if rejected.len() < waiting.len() {
                waiting = rejected.into_iter().map(|(object, _)| object).collect();
                continue;
            }
            self.gaps
                .extend(rejected.iter().map(|(object, error)| AccessGap {
                    what: format!("{}: {}", object.title(), error.server_message()),
                    fix: None,
                    is_fatal: !object.optional,
                }));
            return Ok(());
        }
    }
}

/// Returns whether the rule concerns the database or a schema.
fn is_container(rule: &AccessRule) -> bool {
    rule.object == THIS_DATABASE || rule.object.starts_with("SCHEMA ")
}
