//! Accounts, owners and privileges as a list of rules, and the changes that give one database the
//! rules of another. Copies, cutovers and restores all use this comparison.
//!
//! Accounts belong to a whole server, so they are only ever added. A privilege is revoked only on
//! an object of the job, and only from `PUBLIC` or an account that the source lists.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Engine, ObjectStage, SchemaObject};
use crate::plan::{Plan, naming};
use crate::spec::job::JobSpec;

/// The grantee that stands for every account.
pub const PUBLIC: &str = "PUBLIC";

/// The subject of an [`AccessRule`]. Rules are applied in the order of these variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AccessKind {
    /// A user or role exists.
    Account,
    /// An account will lack something, such as its password, unless the target already has it.
    Caveat,
    /// An account has a server-wide attribute or privilege.
    Attribute,
    Membership,
    /// An object exists and, on engines that have owners, belongs to the account.
    Owner,
    Privilege,
    DefaultPrivilege,
    Setting,
}

/// One fact about an account, with the SQL that establishes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessRule {
    pub kind: AccessKind,
    /// The account, quoted for SQL.
    pub account: String,
    /// The object as SQL names it, such as `TABLE public.orders`, or empty if there is none. For a
    /// caveat or attribute, its description.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub object: String,
    /// The full name of the table to which the object belongs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<String>,
    /// The statement that establishes the fact, or empty if Sterna never does that. It may contain
    /// a password hash, except in a backup.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub grant: String,
    /// The statement that reverts `grant`, or empty if the fact is never removed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub revoke: String,
    /// Whether a failure is only a warning, as for a rule about a provider's administrator.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
    /// Whether the rule applies only if the job covers the whole database, because it affects
    /// tables outside the job too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub database_wide: bool,
}

impl AccessRule {
    pub fn new(kind: AccessKind, account: &str, object: &str, grant: String) -> AccessRule {
        AccessRule {
            kind,
            account: account.to_owned(),
            object: object.to_owned(),
            table: None,
            grant,
            revoke: String::new(),
            optional: false,
            database_wide: false,
        }
    }

    /// Describes the rule for messages. The text never contains a password hash.
    pub fn describe(&self) -> String {
        match self.kind {
            AccessKind::Account => format!("account {}", self.account),
            AccessKind::Caveat | AccessKind::Attribute => {
                format!("{} of {}", self.object, self.account)
            }
            _ => self.grant.clone(),
        }
    }

    /// Returns whether a rule of a table is a privilege on some of its columns.
    pub fn is_for_columns(&self) -> bool {
        let privileges = self.grant.split(" ON ").next();
        self.kind == AccessKind::Privilege && privileges.is_some_and(|list| list.contains('('))
    }

    /// Returns whether a rule of a server's move concerns an account rather than a database.
    pub fn is_server_wide(&self) -> bool {
        self.kind <= AccessKind::Membership
            || (self.kind == AccessKind::Setting && self.object.is_empty())
    }

    /// Returns the role that a membership grants.
    pub fn granted_role(&self) -> Option<&str> {
        let rest = self
            .grant
            .strip_prefix("GRANT ")
            .filter(|_| self.kind == AccessKind::Membership)?;
        Some(rest.split_once(&format!(" TO {}", self.account))?.0)
    }

    /// Returns whether the rule changes what one of the `existing` accounts can do outside the job's
    /// database, or gives its access to another. A new role has privileges only in that database.
    pub fn widens(&self, existing: &BTreeSet<String>) -> bool {
        let affected = self.granted_role().unwrap_or(&self.account);
        self.kind >= AccessKind::Attribute
            && self.is_server_wide()
            && !self.grant.contains(" IN DATABASE ")
            && !self.grant.is_empty()
            && existing.contains(affected)
    }

    /// Returns the rule as an object that a DDL task can create.
    pub fn to_object(&self) -> SchemaObject {
        let statement = |sql: &String| Vec::from_iter((!sql.is_empty()).then(|| sql.clone()));
        SchemaObject {
            kind: "role".to_owned(),
            name: self.object.clone(),
            stage: ObjectStage::AfterData,
            statements: statement(&self.grant),
            undo: statement(&self.revoke),
            optional: self.optional,
            needs: Vec::new(),
        }
    }

    /// Returns the value by which the rules of two servers are matched.
    fn key(&self) -> (AccessKind, String) {
        let text = match self.kind {
            AccessKind::Account | AccessKind::Caveat => &self.account,
            AccessKind::Attribute => &self.describe(),
            _ => &self.grant,
        };
        (self.kind, unquoted(text))
    }
}

/// Server versions differ in the identifiers that they quote.
pub(crate) fn unquoted(sql: &str) -> String {
    sql.replace('"', "")
}

/// Returns the rules that apply to a job, with the target's names. Without a plan, the rules of all
/// tables are omitted.
pub fn rules_for_job(
    mut rules: Vec<AccessRule>,
    engine: Engine,
    plan: Option<&Plan>,
    spec: &JobSpec,
) -> Vec<AccessRule> {
    let mut renames = naming::schema_renames(spec);
    renames.extend(naming::default_schema_rename(spec));
    let is_whole = spec.include.is_empty() && renames.is_empty() && !spec.shares_tables();
    let tables = plan.iter().flat_map(|plan| &plan.tables);
    let tables = BTreeMap::from_iter(tables.map(|table| (table.source.full_name(), table)));
    rules.retain(|rule| is_whole || !rule.database_wide);
    rules.retain(|rule| rule.table.iter().all(|name| tables.contains_key(name)));
    let excluded = excluded_schemas(&rules, spec);
    for rule in &mut rules {
        // An excluded schema may belong to the target's provider.
        rule.optional |=
            rule.table.is_none() && excluded.iter().any(|schema| rule.is_in_schema(schema));
        let table = rule.table.as_ref().map(|name| tables[name]);
        if let Some(table) = table.filter(|table| table.rule.is_some()) {
            // The table's rule may have dropped or renamed the column of a privilege.
            rule.optional |= rule.is_for_columns();
            rule.rename_table(engine, &table.source.name, &table.target.name);
        }
        let mut object = rule.to_object();
        object.statements.push(format!("ALTER {}", rule.object));
        if !renames.is_empty() {
            engine.dialect().rename_object(&mut object, &renames);
        }
        if let Some(plan) = plan {
            let objects = std::slice::from_mut(&mut object);
            engine
                .dialect()
                .respell(&plan.target.version, Vec::new(), objects);
        }
        let renamed = object.statements.pop().unwrap_or_default();
        rule.object = renamed.trim_start_matches("ALTER ").to_owned();
        rule.grant = object.statements.pop().unwrap_or_default();
        rule.revoke = object.undo.pop().unwrap_or_default();
    }
    rules
}

fn excluded_schemas(rules: &[AccessRule], spec: &JobSpec) -> BTreeSet<String> {
    let excluded = rules.iter().filter_map(|rule| {
        let schema = SchemaObject {
            name: rule.object.strip_prefix("SCHEMA ")?.to_owned(),
            kind: "schema".to_owned(),
            ..rule.to_object()
        };
        spec.excluding(&schema).map(|_| schema.name)
    });
    excluded.collect()
}

impl AccessRule {
    fn is_in_schema(&self, schema: &str) -> bool {
        let name = self.object.split_once(' ').unwrap_or_default().1;
        name.split('.').next() == Some(schema)
    }

    fn rename_table(&mut self, engine: Engine, from: &str, to: &str) {
        let lexis = &engine.facts().lexis;
        let names = [lexis.quoted(from), from.to_owned()];
        let qualifier = names.iter().find_map(|name| {
            let qualifier = self.object.strip_suffix(name.as_str())?;
            qualifier.ends_with(['.', ' ']).then_some(qualifier)
        });
        if let Some(qualifier) = qualifier.filter(|_| from != to) {
            let renamed = format!("{qualifier}{}", lexis.quoted(to));
            self.grant = self.grant.replacen(&self.object, &renamed, 1);
            self.object = renamed;
        }
    }
}

/// Returns the rules to apply, in order, to a database with the rules `existing`. The `grant` of a
/// returned rule may revoke a privilege. Rules for objects that the database lacks are omitted, and
/// `own_account`, with which Sterna connects, loses nothing.
pub fn pending_changes(
    wanted: &[AccessRule],
    existing: &[AccessRule],
    own_account: &str,
) -> Vec<AccessRule> {
    let of_kind = |rules: &[AccessRule], kind, field: fn(&AccessRule) -> &String| {
        let rules = rules.iter().filter(|rule| rule.kind == kind);
        BTreeSet::from_iter(rules.map(|rule| unquoted(field(rule))))
    };
    let accounts = |rules| of_kind(rules, AccessKind::Account, |rule| &rule.account);
    let objects = |rules| of_kind(rules, AccessKind::Owner, |rule| &rule.object);
    let keys = |rules: &[AccessRule]| BTreeSet::from_iter(rules.iter().map(AccessRule::key));

    let (wanted_keys, wanted_accounts, wanted_objects) =
        (keys(wanted), accounts(wanted), objects(wanted));
    let surplus = existing.iter().filter(|rule| {
        let is_listed =
            rule.account == PUBLIC || wanted_accounts.contains(&unquoted(&rule.account));
        !rule.revoke.is_empty()
            && is_listed
            && rule.account != own_account
            && wanted_objects.contains(&unquoted(&rule.object))
            && !wanted_keys.contains(&rule.key())
    });
    let mut changes = Vec::from_iter(surplus.map(|rule| AccessRule {
        grant: rule.revoke.clone(),
        revoke: rule.grant.clone(),
        ..rule.clone()
    }));

    let (existing_keys, existing_accounts, existing_objects) =
        (keys(existing), accounts(existing), objects(existing));
    let missing = wanted.iter().filter(|rule| match rule.kind {
        AccessKind::Caveat => !existing_accounts.contains(&unquoted(&rule.account)),
        AccessKind::Account | AccessKind::Attribute => !existing_keys.contains(&rule.key()),
        _ => {
            (rule.object.is_empty() || existing_objects.contains(&unquoted(&rule.object)))
                && !rule.grant.is_empty()
                && !existing_keys.contains(&rule.key())
        }
    });
    changes.extend(missing.cloned());
    // The sort is stable, so within a kind each revocation precedes the grant that replaces it.
    changes.sort_by_key(|rule| rule.kind);
    changes
}

#[cfg(test)]
mod tests {
    use super::AccessKind::{Account, Caveat, Owner, Privilege};
    use super::{AccessRule, PUBLIC, pending_changes};

    fn account(name: &str) -> AccessRule {
        AccessRule::new(Account, name, "", format!("CREATE ROLE {name}"))
    }

    fn table(name: &str) -> AccessRule {
        AccessRule::new(Owner, "", name, String::new())
    }

    fn privilege(what: &str, on: &str, to: &str) -> AccessRule {
        AccessRule {
            revoke: format!("REVOKE {what} ON {on} FROM {to}"),
            ..AccessRule::new(Privilege, to, on, format!("GRANT {what} ON {on} TO {to}"))
        }
    }

    #[test]
    fn only_privileges_of_listed_accounts_on_job_objects_are_revoked() {
        let wanted = [
            account("app"),
            account("mover"),
            table("t"),
            table("absent"),
            privilege("SELECT", "t", "app"),
            privilege("SELECT", "absent", "app"),
        ];
        let existing = [
            account("app"),
            account("mover"),
            table("\"t\""),
            table("unrelated"),
            privilege("SELECT, DELETE", "t", "app"),
            privilege("SELECT", "t", PUBLIC),
            privilege("SELECT", "t", "monitor"),
            privilege("SELECT", "t", "mover"),
            privilege("SELECT", "unrelated", "app"),
        ];
        let changes = pending_changes(&wanted, &existing, "mover");
        assert_eq!(
            Vec::from_iter(changes.iter().map(AccessRule::describe)),
            [
                "REVOKE SELECT, DELETE ON t FROM app",
                "REVOKE SELECT ON t FROM PUBLIC",
                "GRANT SELECT ON t TO app"
            ]
        );
    }

    #[test]
    fn caveat_applies_only_to_a_missing_account() {
        let password = AccessRule::new(Caveat, "app", "the password", String::new());
        let wanted = [account("app"), password];
        assert_eq!(pending_changes(&wanted, &[], ""), wanted);
        assert_eq!(pending_changes(&wanted, &[account("app")], ""), []);
    }
}
