//! Finds the ways in which a job would give an account more access than it has on the source. Each is
//! either prevented, by a decision that the plan records, or becomes an item for the acceptance gate.

use std::collections::BTreeSet;

use common::base::error_code::ErrorClass;
use common::cdc::refresh_planned_objects::{former_objects, is_alteration, revises_objects};
use common::plan::Plan;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::SchemaObject;
use common::schema::access_changes::bare_name;
use common::schema::access_control::{AccessKind, AccessRule, PUBLIC};
use common::schema::access_limits::{AccessLimits, Securable, is_security_definer};
use common::schema::inventory::{Consequence, Inventory, Item, Reason};
use common::schema::object_owners::owner_dependent_objects;
use common::schema::table_index::TableIndex;
use common::spec::job::JobSpec;
use connector_base::{Connector, Result, Role};

use super::access_control::AccessMigration;
use super::check_from_error;
use super::target_exposure::{enforces_limits, fills_database};
use crate::task::inspect::planned_catalog::PlannedCatalog;

#[derive(Default)]
struct Findings {
    items: Vec<Item>,
    kept_owners: BTreeSet<String>,
    existing_accounts: BTreeSet<String>,
}

/// Records the findings in the catalog. Returns a failed check if they cannot be determined.
pub(crate) async fn review(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    planned: &mut PlannedCatalog<'_>,
) -> Option<Check> {
    let catalog = planned.catalog();
    let engine = catalog.source.engine;
    let replaces_owners = spec.recreates_some() && enforces_limits(target);
    if !fills_database(spec)
        || engine != catalog.target.engine
        || !(spec.grants || replaces_owners || catalog.objects.iter().any(makes_owners_matter))
    {
        return None;
    }
    let plan = planned.plan()?;
    let access = AccessMigration {
        source,
        target,
        engine,
        spec,
        plan: Some(&plan),
    };
    let found = match Box::pin(find(&access, &plan)).await {
        Ok(found) => found,
        Err(error) => return Some(check_from_error("grants", CheckScope::Both, &error)),
    };
    let rehearsal = match found.kept_owners.is_empty() {
        true => None,
        false => Some(Box::pin(access.rehearse_owners(&found.kept_owners)).await),
    };
    let findings = &mut planned.catalog_mut().findings;
    findings.inventory.extend(found.items);
    findings.kept_owners = found.kept_owners;
    findings.existing_accounts = found.existing_accounts;
    rehearsal.filter(|check| check.code.is_some())
}

fn makes_owners_matter(object: &SchemaObject) -> bool {
    is_security_definer(object) || object.kind == SchemaObject::ROW_SECURITY
}

/// Repeats the decision about owners for a CDC job whose source now has `objects`. Returns all roles
/// that keep their objects, and the objects that would run as Sterna's role.
pub(crate) async fn review_later_owners(
    access: &AccessMigration<'_>,
    plan: &Plan,
    objects: &[SchemaObject],
) -> Result<(BTreeSet<String>, Inventory)> {
    let spec = access.spec;
    let mut found = Findings {
        kept_owners: plan.strategy.kept_owners.clone(),
        ..Findings::default()
    };
    if plan.strategy.gates_every_harm
        && revises_objects(plan, spec)
        && fills_database(spec)
        && !spec.grants
        && enforces_limits(access.target)
        && objects.iter().any(makes_owners_matter)
    {
        let mut objects = objects.to_vec();
        objects.retain(|object| !is_alteration(object) && spec.excluding(object).is_none());
        // What the source has created or altered is the job's, even if the target has it by now.
        let planned = BTreeSet::from_iter(former_objects(plan).iter().map(|old| &old.statements));
        let changed = objects
            .iter()
            .filter(|now| !planned.contains(&now.statements));
        let changed = BTreeSet::from_iter(changed.map(|object| bare_name(&object.name)));
        let mut foreign = foreign_objects(access).await?;
        foreign.retain(|object| !changed.contains(&bare_name(object)));
        let rules = read_rules(access).await?;
        keep_owners(access, &objects, (&rules, foreign), &mut found).await?;
    }
    let mut inventory = Inventory::default();
    inventory.extend(found.items);
    Ok((found.kept_owners, inventory))
}

async fn read_rules(access: &AccessMigration<'_>) -> Result<Vec<AccessRule>> {
    match access.read_rules().await {
        // Without the source's privileges, the target withholds all.
        Err(error) if error.class == ErrorClass::Permanent && !access.spec.grants => Ok(Vec::new()),
        rules => rules,
    }
}

async fn find(access: &AccessMigration<'_>, plan: &Plan) -> Result<Findings> {
    let (spec, mut found) = (access.spec, Findings::default());
    let rules = read_rules(access).await?;
    if spec.grants && spec.source.is_archive() {
        spare_existing_accounts(access, &rules, &mut found).await?;
    }
    if spec.grants && !spec.include.is_empty() {
        found
            .items
            .extend(database_grants(access, plan, &rules).await?);
    }
    if !spec.grants && enforces_limits(access.target) {
        let foreign = foreign_objects(access).await?;
        keep_owners(access, &plan.objects, (&rules, foreign), &mut found).await?;
        let disowned = Box::pin(disowned_tables(access, plan, &found.kept_owners)).await?;
        found.items.extend(disowned);
        found
            .items
            .extend(opened_routines(access, plan, rules).await?);
    }
    if spec.shares_tables() && enforces_limits(access.target) && !spec.target.is_assumed_empty() {
        found.items.extend(unprotected_tables(access, plan).await?);
    }
    Ok(found)
}

fn lost_protection(kind: &str, name: &str, note: String) -> Item {
    Item::omitted(kind, name, Reason::NotRequested, Consequence::Protection).with_note(note)
}

async fn keep_owners(
    access: &AccessMigration<'_>,
    objects: &[SchemaObject],
    (rules, foreign): (&[AccessRule], BTreeSet<String>),
    found: &mut Findings,
) -> Result<()> {
    let accounts = access.target.writable()?.accounts().await?;
    let (touching, rules): (Vec<_>, Vec<_>) = rules
        .iter()
        .cloned()
        .partition(|rule| foreign.contains(&rule.object));
    for (object, owner) in owner_dependent_objects(objects, &rules, &accounts) {
        if found.kept_owners.contains(owner) {
            continue;
        }
        // An owner gets all of its objects back, so it must have none among the target's own.
        if accounts.assignable.contains(owner) && touching.iter().all(|rule| rule.account != owner)
        {
            found.kept_owners.insert(owner.to_owned());
            continue;
        }
        let own = &accounts.own;
        let note = format!(
            "objects that run as {owner} would run as {own}: on the target, create {owner} and grant \
             it to {own}; or add --grants, or exclude these objects"
        );
        let kind = format!("owner of {}", object.kind);
        found.items.push(lost_protection(&kind, &object.name, note));
    }
    Ok(())
}

/// Returns the recreated tables that would be taken from an owner whose `SECURITY DEFINER` routines stay
/// on the target, and could then not read them.
async fn disowned_tables(
    access: &AccessMigration<'_>,
    plan: &Plan,
    kept_owners: &BTreeSet<String>,
) -> Result<Vec<Item>> {
    let (spec, target) = (access.spec, access.target);
    if !spec.recreates_some() || spec.target.is_assumed_empty() {
        return Ok(Vec::new());
    }
    let own = target.writable()?.accounts().await?.own;
    let mut owners = target.access_rules(spec).await?;
    owners.retain(|rule| {
        let is_lost = rule.account != own && !kept_owners.contains(&rule.account);
        rule.kind == AccessKind::Owner && !rule.optional && is_lost
    });
    let (routines, mut tables): (Vec<_>, Vec<_>) = owners
        .into_iter()
        .partition(|rule| rule.object.starts_with("ROUTINE "));
    let recreated = BTreeSet::from_iter(plan.tables.iter().map(|table| table.target.full_name()));
    tables.retain(|rule| {
        rule.object.starts_with("TABLE ") && rule.table.iter().any(|name| recreated.contains(name))
    });
    if tables.is_empty() || routines.is_empty() {
        return Ok(Vec::new());
    }
    let objects = target.inspect(Role::Source, spec).await?.objects;
    let definers = objects.iter().filter(|object| is_security_definer(object));
    let definers = BTreeSet::from_iter(definers.map(|object| bare_name(&object.name)));
    let acting = routines
        .iter()
        .filter(|rule| definers.contains(&bare_name(&rule.object)));
    let acting = BTreeSet::from_iter(acting.map(|rule| &rule.account));
    let item = |rule: &AccessRule| {
        let name = rule
            .table
            .as_ref()
            .filter(|_| acting.contains(&rule.account))?;
        let note = format!(
            "{name} would belong to {own}, and the routines that run as {} could not use it: add \
             --grants, or use --target-mode truncate, or afterwards run {}",
            rule.account, rule.grant
        );
        let item = Item::omitted(
            "owner of table",
            name,
            Reason::NotRequested,
            Consequence::Results,
        );
        Some(item.with_note(note))
    };
    Ok(tables.iter().filter_map(item).collect())
}

/// Returns the target's routines, views and types, if the job has selected only some tables. They keep
/// their owners and privileges.
async fn foreign_objects(access: &AccessMigration<'_>) -> Result<BTreeSet<String>> {
    if access.spec.include.is_empty() || access.spec.target.is_assumed_empty() {
        return Ok(BTreeSet::new());
    }
    let existing = access.target.access_rules(access.spec).await?.into_iter();
    let objects = existing.filter(|rule| {
        rule.kind == AccessKind::Owner && rule.table.is_none() && !rule.database_wide
    });
    Ok(objects.map(|rule| rule.object).collect())
}

/// Returns an item for the public `SECURITY DEFINER` routines of a database that only the source has
/// closed to `PUBLIC`.
async fn opened_routines(
    access: &AccessMigration<'_>,
    plan: &Plan,
    rules: Vec<AccessRule>,
) -> Result<Option<Item>> {
    let is_public = |rules: &[AccessRule], object: &str, privilege: &str| {
        let limits = AccessLimits::from_named_rules(rules);
        limits.allows(PUBLIC, &Securable::named(object), privilege, false)
    };
    let definers = plan
        .objects
        .iter()
        .filter(|object| is_security_definer(object));
    let definers = BTreeSet::from_iter(definers.map(|object| bare_name(&object.name)));
    let has_public_definer = rules.iter().any(|rule| {
        rule.account == PUBLIC
            && rule.object.starts_with("ROUTINE ")
            && definers.contains(&bare_name(&rule.object))
    });
    if !has_public_definer {
        return Ok(None);
    }
    // The job's own rules omit the database if it selects tables.
    let rules = access.source.access_rules(access.spec).await?;
    let database = rules
        .iter()
        .find(|rule| rule.object.starts_with("DATABASE "));
    let Some(database) = database.filter(|rule| !is_public(&rules, &rule.object, "CONNECT")) else {
        return Ok(None);
    };
    let is_open = access.spec.target.is_assumed_empty() || {
        let existing = access.target.access_rules(access.spec).await?;
        is_public(&existing, &database.object, "CONNECT")
    };
    let note = "every role could call the SECURITY DEFINER routines: revoke CONNECT on the target \
                database from PUBLIC, or add --grants";
    Ok(is_open.then(|| lost_protection("revocation of", "CONNECT", note.to_owned())))
}

/// Returns the shared tables that lack the source's row-level security. Enabling it without policies
/// would stop their other users.
async fn unprotected_tables(access: &AccessMigration<'_>, plan: &Plan) -> Result<Vec<Item>> {
    let spec = access.spec;
    let limits =
        |objects: &[SchemaObject]| AccessLimits::default().with_row_security(objects, spec);
    let wanted = limits(&access.source.inspect(Role::Source, spec).await?.objects);
    let target = access.target.inspect(Role::Source, spec).await?;
    let (secured, existing) = (limits(&target.objects), TableIndex::new(&target.tables));
    let open = plan.tables.iter().filter(|table| {
        let stored = existing.get(&table.target.schema, &table.target.name);
        wanted.has_row_security(&table.source)
            && stored.is_some_and(|stored| !secured.has_row_security(stored))
    });
    let note = "appended rows would be visible to every user of a table: enable row-level security \
                and create its policies on the target first";
    let item = |name: String| lost_protection("row-level security of", &name, note.to_owned());
    Ok(open.map(|table| item(table.source.full_name())).collect())
}

/// Withholds the rules of a backup that would change the server's existing accounts. They belong to
/// other databases too, and may have lost access on purpose.
async fn spare_existing_accounts(
    access: &AccessMigration<'_>,
    rules: &[AccessRule],
    found: &mut Findings,
) -> Result<()> {
    let mut existing = access.target.writable()?.accounts().await?.existing;
    let widening = Vec::from_iter(rules.iter().filter(|rule| rule.widens(&existing)).cloned());
    existing.retain(|name| {
        let mut rules = widening.iter();
        rules.any(|rule| rule.granted_role().unwrap_or(&rule.account) == name)
    });
    for rule in access.missing(widening).await? {
        let note = format!(
            "a restore does not change existing roles; if this is still wanted, run {}",
            rule.grant
        );
        let item = Item::omitted_definition("account change", &rule.grant, Reason::NotRequested);
        found.items.push(item.with_note(note));
    }
    found.existing_accounts = existing;
    Ok(())
}

/// Returns the new privileges on a whole MySQL database that has tables outside the job.
async fn database_grants(
    access: &AccessMigration<'_>,
    plan: &Plan,
    rules: &[AccessRule],
) -> Result<Vec<Item>> {
    let mut wide = rules.to_vec();
    wide.retain(|rule| rule.kind == AccessKind::Privilege && rule.object.ends_with('*'));
    if wide.is_empty() {
        return Ok(Vec::new());
    }
    let own = BTreeSet::from_iter(plan.tables.iter().map(|table| table.target.full_name()));
    let existing = access
        .target
        .inspect(Role::Target, access.spec)
        .await?
        .tables;
    if existing
        .iter()
        .all(|table| own.contains(&table.full_name()))
    {
        return Ok(Vec::new());
    }
    let item = |rule: AccessRule| {
        let note = format!("{} would also cover the target's other tables", rule.grant);
        lost_protection("limit on the access of", &rule.account, note)
    };
    Ok(access.missing(wide).await?.into_iter().map(item).collect())
}
