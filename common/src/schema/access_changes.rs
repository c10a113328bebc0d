//! Decides which restrictions of a PostgreSQL source to repeat on the target during CDC.
//!
//! A privilege is revoked only if both sides once had it, so grants that only the target ever had
//! stay. A restriction that the source lifts again is lifted on the target too.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::SchemaObject;
use super::access_control::{AccessKind, AccessRule, PUBLIC};
use super::access_limits::{AccessLimits, Securable, source_grant};
use crate::base::id::TableNo;
use crate::cdc::refresh_planned_objects::former_objects;
use crate::plan::{Plan, TablePlan};
use crate::spec::job::JobSpec;

/// An object, a role and a privilege, as SQL names them.
type Privilege = (String, String, String);

/// The access that a job has seen on both sides.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedAccess {
    granted: BTreeSet<Privilege>,
    /// Those of `granted` that the source no longer has.
    revoked: BTreeSet<Privilege>,
    /// The tables that have had row-level security on both sides. Their numbers outlast renames.
    secured_tables: BTreeSet<TableNo>,
}

impl SharedAccess {
    /// Records the current privileges, and returns the statements that the target needs. The `source`
    /// rules must be those of the job.
    pub fn update_privileges(
        &mut self,
        plan: &Plan,
        source: &[AccessRule],
        target: &[AccessRule],
    ) -> Vec<String> {
        let (limits, held) = (
            AccessLimits::from_named_rules(source),
            job_privileges(plan, target),
        );
        let is_allowed = |(object, role, name): &Privilege| {
            limits.allows(role, &Securable::named(object), name, false)
        };
        self.granted
            .extend(held.iter().filter(|entry| is_allowed(entry)).cloned());
        let mut statements = Vec::new();
        for entry in &self.granted {
            let (object, role, name) = entry;
            let securable = Securable::named(object);
            let grant = |role: &str| format!("GRANT {name} ON {object} TO {role}");
            if is_allowed(entry) {
                statements.extend(self.revoked.remove(entry).then(|| grant(role)));
            } else if limits.knows(&securable) && held.contains(entry) {
                if role == PUBLIC {
                    statements.extend(
                        limits
                            .grantees(&securable, name, false)
                            .into_iter()
                            .map(grant),
                    );
                }
                statements.push(format!("REVOKE {name} ON {object} FROM {role} CASCADE"));
                self.revoked.insert(entry.clone());
            }
        }
        statements
    }

    /// Records on which of the `created` tables the target's `objects` enable row-level security.
    pub fn record_row_security<'a>(
        &mut self,
        spec: &JobSpec,
        created: impl Iterator<Item = (TableNo, &'a TablePlan)>,
        objects: &[SchemaObject],
    ) {
        let existing = AccessLimits::default().with_row_security(objects, spec);
        let secured = created.filter(|(_, table)| existing.has_row_security(&table.target));
        self.secured_tables.extend(secured.map(|(no, _)| no));
    }

    /// Returns the full source names of the tables whose row-level security both sides have had,
    /// although the plan lacks it.
    pub fn secured_tables(&self, plan: &Plan, spec: &JobSpec) -> BTreeSet<String> {
        let tables =
            unplanned_security(plan, spec).filter(|entry| self.secured_tables.contains(&entry.0));
        tables.map(|(_, table)| table.source.full_name()).collect()
    }

    /// Returns the statements for the row-level security that the plan does not have, given the
    /// current `objects` of source and target. It is disabled only on the source tables in `opened`.
    pub fn update_row_security(
        &mut self,
        plan: &Plan,
        spec: &JobSpec,
        opened: &BTreeSet<String>,
        objects: [&[SchemaObject]; 2],
    ) -> Vec<String> {
        let [current, existing] =
            objects.map(|objects| AccessLimits::default().with_row_security(objects, spec));
        let mut statements = Vec::new();
        for (no, table) in unplanned_security(plan, spec) {
            let name = target_name(plan, table);
            let action = if current.has_row_security(&table.source) {
                self.secured_tables.insert(no);
                (!existing.has_row_security(&table.target)).then_some("ENABLE")
            } else {
                let is_opened = opened.contains(&table.source.full_name());
                (is_opened && self.secured_tables.remove(&no)).then_some("DISABLE")
            };
            statements.extend(
                action.map(|action| format!("ALTER TABLE {name} {action} ROW LEVEL SECURITY")),
            );
        }
        statements
    }
}

/// Returns the tables for whose current names the plan has no row-level security. That of the others
/// is updated with the plan's objects.
fn unplanned_security<'a>(
    plan: &'a Plan,
    spec: &JobSpec,
) -> impl Iterator<Item = (TableNo, &'a TablePlan)> + use<'a> {
    let planned = AccessLimits::default().with_row_security(former_objects(plan), spec);
    let tables = (0u32..).map(TableNo).zip(&plan.tables);
    tables.filter(move |(_, table)| !planned.has_row_security(&table.target))
}

/// Returns the name of the target table in SQL.
fn target_name(plan: &Plan, table: &TablePlan) -> String {
    let lexis = &plan.target.engine.facts().lexis;
    let parts = table.target.schema.iter().chain([&table.target.name]);
    Vec::from_iter(parts.map(|part| lexis.quoted(part))).join(".")
}

/// Returns the privileges among the target's `rules` that concern a table or a planned object.
fn job_privileges(plan: &Plan, rules: &[AccessRule]) -> BTreeSet<Privilege> {
    let planned = BTreeSet::from_iter(plan.objects.iter().map(|object| bare_name(&object.name)));
    let mut held = BTreeSet::new();
    for rule in rules {
        if rule.kind == AccessKind::Privilege
            && (rule.table.is_some() || planned.contains(&bare_name(&rule.object)))
            && let Some(grant) = source_grant(rule)
        {
            let names = grant.privileges.into_iter();
            held.extend(names.map(|name| (rule.object.clone(), rule.account.clone(), name)));
        }
    }
    held
}

/// Returns an object's name without its kind, schema and arguments, which rules and planned objects
/// spell differently.
pub fn bare_name(name: &str) -> String {
    let name = name.split('(').next().unwrap_or_default();
    name.rsplit(['.', ' '])
        .next()
        .unwrap_or_default()
        .replace(['"', '`'], "")
}
