//! Decides which restrictions of a PostgreSQL source to repeat on the target during CDC.
//!
//! A privilege is revoked only if both sides once had it, so grants that only the target ever had
//! stay. A restriction that the source lifts again is lifted on the target too.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::SchemaObject;
use super::access_control::{AccessKind, AccessRule, PUBLIC};
use super::access_limits::{AccessLimits, Securable, source_grant};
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
    /// The target tables on which the job has enabled row-level security during CDC.
    secured: BTreeSet<String>,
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

    /// Returns the full source names of the tables on which the job has enabled row-level security
    /// during CDC.
    pub fn secured_tables(&self, plan: &Plan) -> BTreeSet<String> {
        let is_secured = |table: &&TablePlan| self.secured.contains(&target_name(plan, table));
        let tables = plan.tables.iter().filter(is_secured);
        tables.map(|table| table.source.full_name()).collect()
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
        let [planned, current, existing] = [former_objects(plan), objects[0], objects[1]]
            .map(|objects| AccessLimits::default().with_row_security(objects, spec));
        let mut statements = Vec::new();
        for table in &plan.tables {
            if planned.has_row_security(&table.target) {
                continue;
            }
            let name = target_name(plan, table);
            let action = if current.has_row_security(&table.source) {
                let is_open = !existing.has_row_security(&table.target);
                (is_open && self.secured.insert(name.clone())).then_some("ENABLE")
            } else {
                let is_opened = opened.contains(&table.source.full_name());
                (is_opened && self.secured.remove(&name)).then_some("DISABLE")
            };
            statements.extend(
                action.map(|action| format!("ALTER TABLE {name} {action} ROW LEVEL SECURITY")),
            );
        }
        statements
    }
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
