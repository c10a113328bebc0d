//! Names the access that will differ between source and target: default privileges that Sterna
//! withholds, and restrictions that it cannot enforce.

use common::base::error_code::Code;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::access_control::{AccessKind, PUBLIC};
use common::schema::access_limits::{AccessLimits, Securable};
use common::schema::inventory::{Consequence, Item, Reason};
use common::schema::policies::restricted_table;
use common::schema::{EndpointFacts, Engine, SchemaObject, TableSchema};
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::{check_not_run, format_name_list};
use connector_base::{Connector, Role};

const DEFAULT_PRIVILEGES: &str = "default-privileges";
const DATABASE_GRANTS: &str = "database-grants";
const ROW_SECURITY_LOST: &str = "row-security-lost";

fn warning(name: &str, found: String) -> Check {
    Check::warning(name, CheckScope::Target, Code::Privileges, found)
}

pub(super) fn fills_database(spec: &JobSpec) -> bool {
    spec.is_initial_copy() && !spec.target.is_archive()
}

pub(super) fn enforces_limits(database: &dyn Connector) -> bool {
    database
        .writable()
        .is_ok_and(|target| target.enforces_access_limits())
}

/// Returns the warnings for a job that creates `migrated` out of the source's `objects`.
pub(super) async fn check(
    (source, from): (&dyn Connector, &EndpointFacts),
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &[TableSchema],
    (objects, migrated): (&[SchemaObject], &[SchemaObject]),
) -> Vec<Check> {
    if !fills_database(spec) {
        return Vec::new();
    }
    let mut checks = Vec::from_iter(check_default_privileges(target, spec).await);
    let limits = AccessLimits::default().with_row_security(objects, spec);
    let secured = tables.iter().filter(|table| limits.has_row_security(table));
    let secured = Vec::from_iter(secured.map(TableSchema::full_name));
    let policies = |objects: &[SchemaObject]| {
        objects
            .iter()
            .filter(|object| object.kind == "policy")
            .count()
    };
    let gap = if !enforces_limits(target) {
        Some("the target has none, so every account that can read these tables sees all rows")
    } else if policies(migrated) < policies(objects) {
        Some("the job's rules or exclusions omit policies, so roles will see other rows or none")
    } else if migrated
        .iter()
        .any(|object| object.optional && restricted_table(object).is_some())
    {
        Some(
            "a restrictive policy reads a table outside the job; if the target lacks that table, roles will see no rows",
        )
    } else {
        None
    };
    if let Some(gap) = gap.filter(|_| !secured.is_empty()) {
        let found = format!(
            "the source has row-level security on {}",
            format_name_list(&secured)
        );
        let check = warning(ROW_SECURITY_LOST, found).means(gap);
        checks.push(check.fix("-- restrict access to these tables on the target yourself"));
    }
    checks.extend(
        Box::pin(check_extensions(
            (source, from.engine),
            target,
            spec,
            migrated,
        ))
        .await,
    );
    checks
}

/// Names the privileges on objects of extensions that the source has revoked from `PUBLIC`, and that
/// the target's account cannot revoke.
async fn check_extensions(
    (source, engine): (&dyn Connector, Engine),
    target: &dyn Connector,
    spec: &JobSpec,
    migrated: &[SchemaObject],
) -> Option<Check> {
    const NAME: &str = "extension-privileges";
    if !migrated.iter().any(|object| object.kind == "extension") {
        return None;
    }
    let rules = source.access_rules(spec).await.ok()?;
    let limits = AccessLimits::from_rules(rules.clone(), engine, spec);
    let is_revoked = |object: &str, privilege: &str| {
        let object = Securable::named(object);
        !limits.allows(PUBLIC, &object, privilege, false)
    };
    // Creating extensions can be slow, so the target is tested only if the source has closed one of
    // their objects. Those are the objects whose owner Sterna never sets.
    let has_closed_member = rules.iter().any(|rule| {
        rule.kind == AccessKind::Owner
            && rule.grant.is_empty()
            && is_revoked(&rule.object, "EXECUTE")
            && is_revoked(&rule.object, "SELECT")
    });
    if !has_closed_member {
        return None;
    }
    let mut open = match target.privileges().irrevocable_privileges(migrated).await {
        Ok(open) => open,
        Err(error) => return Some(check_not_run(NAME, CheckScope::Target, error)),
    };
    open.retain(|(object, privilege)| {
        limits.knows(&Securable::named(object)) && is_revoked(object, privilege)
    });
    let open = Vec::from_iter(
        open.iter()
            .map(|(object, privilege)| format!("{privilege} ON {object}")),
    );
    let found = format!(
        "the role cannot repeat the source's revocation of {}",
        format_name_list(&open)
    );
    let mut check = warning(NAME, found)
        .means("every role can use these objects of extensions on the target")
        .fix("-- as a superuser, create the extensions on the target and revoke these privileges");
    check.fixes.extend(
        open.iter()
            .map(|privilege| format!("REVOKE {privilege} FROM PUBLIC")),
    );
    let items = open.iter().map(|privilege| {
        Item::omitted("revocation of", privilege, Reason::MissingPrivilege, Consequence::Protection)
            .with_note(format!("as a superuser, create the extension on the target and run REVOKE {privilege} FROM PUBLIC"))
    });
    (!open.is_empty()).then(|| check.with_items(items))
}

/// Names the roles whose default privileges the job withholds, since an application may rely on them.
pub(crate) async fn check_default_privileges(
    target: &dyn Connector,
    spec: &JobSpec,
) -> Option<Check> {
    if !fills_database(spec) || !enforces_limits(target) {
        return None;
    }
    let roles = match target.privileges().automatic_grantees(Role::Target).await {
        Ok(roles) => roles.join(", "),
        Err(error) => return Some(check_not_run(DEFAULT_PRIVILEGES, CheckScope::Target, error)),
    };
    let found = format!("the target has default privileges for {roles}");
    let check = warning(DEFAULT_PRIVILEGES, found)
        .means(
            "on the objects that Sterna creates, these roles get only the privileges that they have on \
             a source of the same engine at that time",
        )
        .fix("-- if an application relies on them, add ?trusted_roles=ROLE to the target URL before the copy, or use GRANT after it");
    (!roles.is_empty()).then_some(check)
}

/// Names the accounts that can use every table of the target but not of the source, if the target
/// cannot exempt a table. Returns `None` also if Sterna's account may not list them.
pub(super) async fn check_grants(
    source: &dyn Connector,
    target: &dyn Connector,
    source_engine: Engine,
    spec: &JobSpec,
) -> Option<Check> {
    if !fills_database(spec) {
        return None;
    }
    if enforces_limits(target) {
        return check_containers(source, target, source_engine, spec).await;
    }
    let mut accounts = target
        .privileges()
        .automatic_grantees(Role::Target)
        .await
        .ok()?;
    let entitled = source
        .privileges()
        .automatic_grantees(Role::Source)
        .await
        .unwrap_or_default();
    accounts.retain(|account| !entitled.contains(account));
    let found = format!(
        "privileges on the whole database are granted to {}",
        format_name_list(&accounts)
    );
    let check = warning(DATABASE_GRANTS, found)
        .means("these accounts can use every copied table, which they may be unable to do on the source")
        .fix("-- revoke the privileges that are not intended, or use another target database");
    (!accounts.is_empty()).then_some(check)
}

/// Names the database and the existing schemas that are open on the target but closed on the source.
/// Sterna does not close them, because other applications may use them.
async fn check_containers(
    source: &dyn Connector,
    target: &dyn Connector,
    engine: Engine,
    spec: &JobSpec,
) -> Option<Check> {
    if spec.target.engine() != Some(engine) {
        return None;
    }
    let rules = source.access_rules(spec).await.ok()?;
    let limits = AccessLimits::from_rules(rules, engine, spec);
    // No other role gets privileges on the copied objects by default.
    let mut roles = target
        .privileges()
        .automatic_grantees(Role::Target)
        .await
        .ok()?;
    roles.push(PUBLIC.to_owned());
    let mut surplus = Vec::new();
    for rule in target.access_rules(spec).await.ok()? {
        let (privilege, name) = match rule.object.split_once(' ') {
            Some(("DATABASE", _)) => ("CONNECT", "the database"),
            Some(("SCHEMA", _)) => ("USAGE", rule.object.as_str()),
            _ => continue,
        };
        let granted = rule.grant.split(" ON ").next().unwrap_or_default();
        let object = Securable::named(&rule.object);
        if roles.contains(&rule.account)
            && granted.starts_with("GRANT ")
            && granted.contains(privilege)
            && !limits.grantees(&object, privilege, false).is_empty()
            && !limits.allows(&rule.account, &object, privilege, false)
        {
            surplus.push(format!("{privilege} on {name} to {}", rule.account));
        }
    }
    let found = format!("only the target grants {}", format_name_list(&surplus));
    let check = warning(DATABASE_GRANTS, found)
        .means("roles that the source keeps out can use the copied objects on which they have privileges")
        .fix("-- revoke these privileges on the target before the copy");
    (!surplus.is_empty()).then_some(check)
}

/// Returns the job note for a warning that users must see even if they never run `sterna check`.
pub(super) fn note(check: &Check) -> Option<String> {
    let fixes = check.fixes.concat();
    let fix = fixes.trim_start_matches("-- ");
    [DEFAULT_PRIVILEGES, ROW_SECURITY_LOST]
        .contains(&check.name.as_str())
        .then(|| format!("{}: {}; {fix}", check.found, check.means))
}
