//! Finds the PostgreSQL objects that would gain privileges if Sterna's role owned them, because they
//! run as their owner.

use std::collections::BTreeSet;

use super::SchemaObject;
use super::access_changes::bare_name;
use super::access_control::{AccessKind, AccessRule, PUBLIC};
use super::access_limits::{is_security_definer, views_behind_row_security};

/// The accounts of a target server, quoted for SQL.
#[derive(Clone, Debug, Default)]
pub struct TargetAccounts {
    /// The account with which Sterna connects.
    pub own: String,
    /// Whether that account is exempt from privileges or from row-level security.
    pub is_privileged: bool,
    pub existing: BTreeSet<String>,
    /// The roles to which that account can transfer objects.
    pub assignable: BTreeSet<String>,
}

/// Returns those of `objects` that must not belong to Sterna's role, each with its owner by the
/// source's `rules`. An ordinary role can stand in for an owner of all tables, and any role for an
/// administrator, whose rules are optional.
pub fn owner_dependent_objects<'a>(
    objects: &'a [SchemaObject],
    rules: &'a [AccessRule],
    target: &TargetAccounts,
) -> Vec<(&'a SchemaObject, &'a str)> {
    let owners = || rules.iter().filter(|rule| rule.kind == AccessKind::Owner);
    let table_owners = owners().filter(|rule| rule.table.is_some());
    let table_owners = BTreeSet::from_iter(table_owners.map(|rule| &rule.account));
    let [secured, forced] =
        ["ENABLE", "FORCE"].map(|verb| views_behind_row_security(objects, verb));
    let mut found = Vec::new();
    for object in objects {
        let is_view = object.kind.ends_with("view") && secured.contains(&object.name);
        if !is_view && !is_security_definer(object) {
            continue;
        }
        let (keyword, name) = (
            if is_view { "TABLE " } else { "ROUTINE " },
            bare_name(&object.name),
        );
        let is_bypassed = target.is_privileged && (!is_view || forced.contains(&object.name));
        let gains = owners().filter(|rule| {
            rule.object.starts_with(keyword)
                && bare_name(&rule.object) == name
                && !rule.optional
                && rule.account != target.own
                && (is_bypassed || table_owners.iter().any(|owner| **owner != rule.account))
        });
        found.extend(gains.map(|rule| (object, rule.account.as_str())));
    }
    found
}

/// Returns the rules with which `owners` keep their objects, and these work as on the source.
pub fn rules_of_owners(rules: &[AccessRule], owners: &BTreeSet<String>) -> Vec<AccessRule> {
    let is_kept = |rule: &AccessRule| {
        owners.contains(&rule.account)
            && !rule.database_wide
            && !rule.object.starts_with("DATABASE ")
    };
    let owned = rules
        .iter()
        .filter(|rule| rule.kind == AccessKind::Owner && is_kept(rule));
    let owned = BTreeSet::from_iter(owned.map(|rule| &rule.object));
    let kept = rules.iter().filter(|rule| match rule.kind {
        AccessKind::Owner => is_kept(rule),
        AccessKind::Privilege => {
            is_kept(rule) || (rule.account == PUBLIC && owned.contains(&rule.object))
        }
        _ => false,
    });
    kept.cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::ObjectStage;

    #[test]
    fn a_definer_keeps_its_owner_if_sterna_could_do_more() {
        let function = SchemaObject {
            kind: "function".to_owned(),
            name: "total()".to_owned(),
            stage: ObjectStage::AfterData,
            statements: vec![
                "CREATE FUNCTION total()\n LANGUAGE sql\n SECURITY DEFINER\n".to_owned(),
            ],
            undo: Vec::new(),
            optional: false,
            needs: Vec::new(),
        };
        for (definer, table_owner, is_privileged, expected) in [
            ("app", "app", false, false),
            ("app", "app", true, true),
            ("app", "other", false, true),
            ("sterna", "other", true, false),
            ("postgres", "app", true, false),
        ] {
            let owner =
                |role, object| AccessRule::new(AccessKind::Owner, role, object, String::new());
            let mut rules = [
                owner(definer, "ROUTINE public.total()"),
                owner(table_owner, "TABLE public.t"),
            ];
            rules[0].optional = definer == "postgres";
            rules[1].table = Some("t".to_owned());
            let target = TargetAccounts {
                own: "sterna".to_owned(),
                is_privileged,
                ..TargetAccounts::default()
            };
            let found = owner_dependent_objects(std::slice::from_ref(&function), &rules, &target);
            assert_eq!(
                !found.is_empty(),
                expected,
                "{definer} {table_owner} {is_privileged}"
            );
        }
    }
}
