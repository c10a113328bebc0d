//! The most access that objects may have when a job creates them: what the source grants to a role
//! of the same name. A target withholds any other privilege that it would grant by default.

use std::collections::{BTreeMap, BTreeSet};

use super::access_control::{AccessKind, AccessRule, PUBLIC, rules_for_job, unquoted};
use super::policies::{restricted_table, revealed_table};
use super::{Engine, SchemaObject, TableSchema};
use crate::cdc::refresh_planned_objects::altered_kind;
use crate::spec::job::JobSpec;
use crate::sql::lexer::Syntax;

/// Stands for the privileges of an owner.
const ALL_PRIVILEGES: &str = "ALL";

/// An object that has privileges on the source.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Securable {
    /// A table, by its full name on the source. Rules and reloads create it under other names.
    Table(String),
    /// The sequences that belong to a table, which the target names itself.
    SequencesOf(String),
    /// Any other object. See [`Securable::named`].
    Named(String),
}

impl Securable {
    /// Returns the object that the target's SQL calls `name`, such as `ROUTINE public.total()`.
    pub fn named(name: &str) -> Securable {
        Securable::Named(unquoted(name))
    }
}

#[derive(Clone, Debug)]
pub(super) struct SourceGrant {
    role: String,
    pub(super) privileges: Vec<String>,
    is_grantable: bool,
}

/// The source's privileges and row-level security. By default, they are unknown.
#[derive(Clone, Debug, Default)]
pub struct AccessLimits {
    grants: Option<BTreeMap<Securable, Vec<SourceGrant>>>,
    /// The direct members of each role.
    members: BTreeMap<String, Vec<String>>,
    /// The unquoted source names of the tables with row-level security.
    secured_tables: BTreeSet<String>,
    /// The views whose rows depend on their owner, because of forced row-level security.
    filtered_views: BTreeSet<String>,
    /// Whether the job gives the objects their owners later.
    awaits_owners: bool,
    /// The roles that get their objects later, even without `--grants`.
    kept_owners: BTreeSet<String>,
}

impl AccessLimits {
    /// Returns the limits that the source's `rules` set. Without rules, no role has any privilege.
    pub fn from_rules(rules: Vec<AccessRule>, engine: Engine, spec: &JobSpec) -> AccessLimits {
        let mut grants = BTreeMap::<Securable, Vec<SourceGrant>>::new();
        let mut named = Vec::new();
        for mut rule in rules {
            // A job that covers only some tables has the same limits.
            rule.database_wide = false;
            let is_sequence = rule.object.starts_with("SEQUENCE ");
            let Some(table) = rule.table.take() else {
                named.push(rule);
                continue;
            };
            let object = if is_sequence {
                Securable::SequencesOf(table)
            } else {
                Securable::Table(table)
            };
            grants
                .entry(object)
                .or_default()
                .extend(source_grant(&rule));
            named.extend(is_sequence.then_some(rule));
        }
        let mut limits = AccessLimits::from_named_rules(&rules_for_job(named, engine, None, spec));
        limits.grants.get_or_insert_default().extend(grants);
        limits.awaits_owners = spec.grants && !spec.is_reload() && (spec.adopt || !spec.has_rows());
        limits
    }

    /// Returns the limits of rules that have the target's names, with every object [`Securable::Named`].
    pub fn from_named_rules(rules: &[AccessRule]) -> AccessLimits {
        let mut limits = AccessLimits::default();
        for rule in rules {
            // A membership with options may pass on no privileges.
            if let Some(role) = rule
                .granted_role()
                .filter(|_| rule.grant.ends_with(&rule.account))
            {
                let members = limits.members.entry(role.to_owned()).or_default();
                members.push(rule.account.clone());
            }
            if let Some(grant) = source_grant(rule) {
                let grants = limits.grants.get_or_insert_default();
                grants
                    .entry(Securable::named(&rule.object))
                    .or_default()
                    .push(grant);
            }
        }
        limits
    }

    /// Returns whether the source is known to have the object.
    pub fn knows(&self, object: &Securable) -> bool {
        self.grants
            .as_ref()
            .is_some_and(|grants| grants.contains_key(object))
    }

    /// Records the tables on which `objects`, with the source's names, enable row-level security.
    pub fn with_row_security(mut self, objects: &[SchemaObject], spec: &JobSpec) -> AccessLimits {
        let enabling = objects.iter().filter(|object| {
            sets_row_security(object, "ENABLE") && spec.excluding(object).is_none()
        });
        self.secured_tables = enabling.map(|object| unquoted(&object.name)).collect();
        self
    }

    /// Records the views among `objects` that read a table with forced row-level security.
    pub fn with_filtered_views(mut self, objects: &[SchemaObject]) -> AccessLimits {
        self.filtered_views = views_behind_row_security(objects, "FORCE");
        self
    }

    pub fn with_kept_owners(mut self, owners: &BTreeSet<String>) -> AccessLimits {
        self.kept_owners.clone_from(owners);
        self
    }

    /// Returns whether a source table has row-level security.
    pub fn has_row_security(&self, table: &TableSchema) -> bool {
        self.secured_tables.contains(&unquoted(&table.full_name()))
    }

    /// Returns whether the source's privileges are known. Those of another engine are not.
    pub fn are_known(&self) -> bool {
        self.grants.is_some()
    }

    /// Returns whether no role may use the object yet, because it would run as Sterna's role
    /// instead of its owner on the source.
    pub fn withholds_all(&self, object: &SchemaObject, securable: &Securable) -> bool {
        let owners = self.grantees(securable, ALL_PRIVILEGES, true);
        let is_kept = owners.iter().any(|owner| self.kept_owners.contains(*owner));
        self.filtered_views.contains(&object.name)
            || ((self.awaits_owners || is_kept)
                && (object.kind.ends_with("view") || is_security_definer(object)))
    }

    /// Returns the quoted roles that were granted `privilege` on the whole object, and its owner.
    pub fn grantees(
        &self,
        object: &Securable,
        privilege: &str,
        with_grant_option: bool,
    ) -> Vec<&str> {
        let grants = self.grants.as_ref().and_then(|grants| grants.get(object));
        let matching = grants.into_iter().flatten().filter(|grant| {
            let mut held = grant.privileges.iter();
            (grant.is_grantable || !with_grant_option)
                && held.any(|held| held == privilege || held == ALL_PRIVILEGES)
        });
        matching.map(|grant| grant.role.as_str()).collect()
    }

    /// Returns whether `role` has the privilege on the source, also through another role or `PUBLIC`.
    pub fn allows(
        &self,
        role: &str,
        object: &Securable,
        privilege: &str,
        with_grant_option: bool,
    ) -> bool {
        let mut unvisited = self.grantees(object, privilege, with_grant_option);
        let mut holders = BTreeSet::new();
        while let Some(holder) = unvisited.pop() {
            if holders.insert(holder) {
                let members = self.members.get(holder).into_iter().flatten();
                unvisited.extend(members.map(String::as_str));
            }
        }
        holders.contains(role) || holders.contains(PUBLIC)
    }
}

/// Returns the views among `objects` that read, as their owner and also through other views, a table
/// whose row-level security is set by `verb`: `ENABLE` or `FORCE`.
pub(super) fn views_behind_row_security(objects: &[SchemaObject], verb: &str) -> BTreeSet<String> {
    let is_invoker = |view: &SchemaObject| {
        ["'true'", "'on'", "true", "on"].iter().any(|on| {
            let option = format!("security_invoker={on}");
            view.statements.iter().any(|sql| sql.contains(&option))
        })
    };
    let mut views = BTreeSet::new();
    let mut unvisited = Vec::from_iter(
        objects
            .iter()
            .filter(|object| sets_row_security(object, verb)),
    );
    while let Some(read) = unvisited.pop() {
        let name = read.name.rsplit('.').next().unwrap_or_default();
        let reads = |sql: &String| {
            sql.contains(name) && Syntax::STANDARD.tokens(sql).any(|token| token.text == name)
        };
        for view in objects
            .iter()
            .filter(|object| object.kind.ends_with("view"))
        {
            if view.statements.iter().any(reads)
                && !is_invoker(view)
                && views.insert(view.name.clone())
            {
                unvisited.push(view);
            }
        }
    }
    views
}

/// Returns, by unquoted table name, the objects that undo the row-level security that `former` enables
/// or forces and `current` does not.
pub fn row_security_removals(
    former: &[SchemaObject],
    current: &[SchemaObject],
) -> BTreeMap<String, SchemaObject> {
    let current = current
        .iter()
        .filter(|object| object.kind == SchemaObject::ROW_SECURITY);
    let current = BTreeMap::from_iter(current.map(|object| (unquoted(&object.name), object)));
    let mut removals = BTreeMap::new();
    for object in former
        .iter()
        .filter(|object| object.kind == SchemaObject::ROW_SECURITY)
    {
        let name = unquoted(&object.name);
        let mut statements = Vec::new();
        for (verb, opposite) in [("ENABLE", "DISABLE"), ("FORCE", "NO FORCE")] {
            let is_set = |object: &SchemaObject| sets_row_security(object, verb);
            if is_set(object) && !current.get(&name).is_some_and(|now| is_set(now)) {
                let table = &object.name;
                statements.push(format!("ALTER TABLE {table} {opposite} ROW LEVEL SECURITY"));
            }
        }
        if !statements.is_empty() {
            let removal = SchemaObject {
                statements,
                optional: true,
                ..object.clone()
            };
            removals.insert(name, removal);
        }
    }
    removals
}

/// Returns, by unquoted table name, the statements that enable or force row-level security and that
/// create policies. They omit that name, so that they compare equal for a renamed table.
pub fn row_security_by_table(objects: &[SchemaObject]) -> BTreeMap<String, BTreeSet<String>> {
    let mut tables = BTreeMap::<String, BTreeSet<String>>::new();
    for object in objects {
        let (table, keyword, count) = match revealed_table(object).or(restricted_table(object)) {
            // A second statement is the policy's comment.
            Some(table) => (table, "ON", 1),
            None if object.kind == SchemaObject::ROW_SECURITY => (&*object.name, "TABLE", 2),
            None => continue,
        };
        let statements = object.statements.iter().take(count);
        let unnamed = statements.map(|sql| sql.replacen(&format!(" {keyword} {table} "), " ", 1));
        tables.entry(unquoted(table)).or_default().extend(unnamed);
    }
    tables
}

fn sets_row_security(object: &SchemaObject, verb: &str) -> bool {
    let mut statements = object.statements.iter();
    statements.any(|sql| {
        let start = sql.strip_suffix(" ROW LEVEL SECURITY");
        start.is_some_and(|start| start.rsplit(' ').next() == Some(verb))
    })
}

/// Returns whether the object creates or alters a PostgreSQL routine.
pub fn is_routine(object: &SchemaObject) -> bool {
    ["function", "procedure", "aggregate"].contains(&altered_kind(object))
}

/// Returns whether the object is a PostgreSQL routine that runs with the privileges of its owner.
pub fn is_security_definer(object: &SchemaObject) -> bool {
    // The server prints the attributes on the line after the language.
    let mut attributes = object
        .statements
        .iter()
        .flat_map(|sql| sql.split("\n LANGUAGE ").skip(1))
        .filter_map(|rest| rest.lines().nth(1));
    is_routine(object)
        && attributes.any(|line| line.starts_with(' ') && line.contains(" SECURITY DEFINER"))
}

pub(super) fn source_grant(rule: &AccessRule) -> Option<SourceGrant> {
    let list = match rule.kind {
        AccessKind::Owner => ALL_PRIVILEGES,
        AccessKind::Privilege if !rule.is_for_columns() => {
            rule.grant.strip_prefix("GRANT ")?.split_once(" ON ")?.0
        }
        _ => return None,
    };
    Some(SourceGrant {
        role: rule.account.clone(),
        privileges: list.split(", ").map(str::to_owned).collect(),
        is_grantable: list == ALL_PRIVILEGES || rule.grant.ends_with(" WITH GRANT OPTION"),
    })
}
