//! Migrates accounts, owners and privileges, and reports in advance what cannot be migrated. Copies,
//! cutovers and restores share this code.

use std::collections::BTreeSet;

use common::base::error_code::{Code, ErrorClass};
use common::plan::Plan;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::access_control::{AccessKind, AccessRule, PUBLIC, rules_for_job};
use common::schema::object_owners::rules_of_owners;
use common::schema::{Engine, SchemaObject};
use common::spec::group::GroupMember;
use common::spec::job::{FollowMode, JobSpec};
use connector_base::api::access_control::{AccessGap, AccessMode, AccessRequest};
use connector_base::shared::preflight::check_result_builders::{check_not_run, with_fixes};
use connector_base::{Connector, LeaseCheck, Result};

const CHECK_NAME: &str = "grants";
const ROLES_CHECK: &str = "server-roles";
/// Maximum number of gaps that a check names.
const GAPS_SHOWN_MAX: usize = 20;

/// The two databases of a job, which have the same engine.
pub(crate) struct AccessMigration<'a> {
    pub source: &'a dyn Connector,
    pub target: &'a dyn Connector,
    pub engine: Engine,
    pub spec: &'a JobSpec,
    /// `None` before the job is planned.
    pub plan: Option<&'a Plan>,
}

impl AccessMigration<'_> {
    /// Reads the source's rules. They contain password hashes, so they are never part of the plan,
    /// which is stored and displayed.
    pub(crate) async fn read_rules(&self) -> Result<Vec<AccessRule>> {
        let mut rules = self.source.access_rules(self.spec).await?;
        if self.plan.is_none() {
            rules.retain(|rule| !rule.table.iter().any(|name| self.spec.excludes(name)));
            rules = before_tables(rules);
        }
        Ok(rules_for_job(rules, self.engine, self.plan, self.spec))
    }

    /// Reads the rules that the job applies: without `--grants`, only the settings of a moved database
    /// and the rules of the owners that the plan keeps.
    pub(crate) async fn read_migrated_rules(&self) -> Result<Vec<AccessRule>> {
        let mut rules = self.read_rules().await?;
        let strategy = self.plan.map(|plan| &plan.strategy);
        let kept = strategy.map(|strategy| rules_of_owners(&rules, &strategy.kept_owners));
        let spared = match strategy {
            Some(strategy) => strategy.existing_accounts.clone(),
            // A rehearsal before planning must not demand a change that the restore withholds.
            None if self.spec.grants && self.spec.source.is_archive() => {
                self.target.writable()?.accounts().await?.existing
            }
            None => BTreeSet::new(),
        };
        rules.retain(|rule| {
            let is_setting = rule.kind == AccessKind::Setting && rule.account == PUBLIC;
            (self.spec.grants || (is_setting && self.spec.migrates_database_settings()))
                && !rule.widens(&spared)
        });
        rules.extend(kept.into_iter().flatten());
        let member = self.plan.and_then(|plan| plan.strategy.group.as_ref());
        if !self.spec.migrates_server_roles() {
            return Ok(rules);
        }
        if member.is_some_and(GroupMember::is_primary) {
            rules.retain(|rule| !rule.is_server_wide());
            rules.extend(self.source.database_server()?.roles().await?);
        } else if self.spec.follow == FollowMode::Live {
            // The primary may come later, so a member keeps the roles that its objects need. A one-time
            // copy also keeps their settings, because it must be usable even if the primary fails.
            rules.retain(|rule| rule.kind != AccessKind::Setting || !rule.is_server_wide());
        }
        Ok(rules)
    }

    /// Applies `rules` to the target. Fails unless every rule that is not optional holds afterwards.
    pub(crate) async fn apply(&self, rules: Vec<AccessRule>, current: LeaseCheck) -> Result<()> {
        let check = to_check(self.sync(rules, AccessMode::Apply, current).await?);
        if check.code.is_some() {
            tracing::info!(gaps = %check.found, "some privileges were not migrated");
        }
        super::blocking_error(&[check]).map_or(Ok(()), Err)
    }

    /// Tries the source's rules, if `with_rules` is set, and `objects` on the target, without
    /// leaving a trace.
    pub(crate) async fn rehearse(&self, with_rules: bool, objects: Vec<SchemaObject>) -> Check {
        let rehearsal = async {
            let rules = match with_rules {
                true => self.read_migrated_rules().await?,
                false => Vec::new(),
            };
            let mode = AccessMode::Rehearse(objects);
            self.sync(rules, mode, LeaseCheck::always()).await
        };
        match rehearsal.await {
            Ok(gaps) => to_check(gaps),
            Err(error) => check_not_run(CHECK_NAME, CheckScope::Both, error),
        }
    }

    /// Tries the rules with which `owners` keep their objects, before the target has the tables.
    pub(super) async fn rehearse_owners(&self, owners: &BTreeSet<String>) -> Check {
        let rehearsal = async {
            let rules = rules_of_owners(&self.read_rules().await?, owners);
            let mode = AccessMode::Rehearse(Vec::new());
            self.sync(before_tables(rules), mode, LeaseCheck::always())
                .await
        };
        match rehearsal.await {
            Ok(gaps) => to_check(gaps),
            Err(error) => check_not_run(CHECK_NAME, CheckScope::Both, error),
        }
    }

    /// Warns about the owners and privileges that the target lacks, for a job that does not migrate
    /// them. Returns `None` if there are none, or if an account may not read them.
    pub(crate) async fn compare(&self) -> Result<Option<Check>> {
        let comparison = async {
            let rules = self.read_rules().await?;
            self.sync(rules, AccessMode::Compare, LeaseCheck::always())
                .await
        };
        let gaps = match comparison.await {
            Err(error) if error.class == ErrorClass::Permanent => return Ok(None),
            gaps => gaps?,
        };
        let found = format!("the new side lacks: {}", describe(&gaps));
        let fix = if self.spec.is_reverse() {
            "-- apply only the changes that you made since the last switch; the other differences \
             exist because the job never migrated owners and privileges"
        } else {
            "-- apply these by hand, or start the job with --grants"
        };
        let check = Check::warning("grants-differ", CheckScope::Both, Code::Privileges, found)
            .means("the application may be unable to log in there, or may see other rows")
            .fix(fix);
        Ok((!gaps.is_empty()).then_some(check))
    }

    /// Returns those of `rules` that do not hold on the target.
    pub(super) async fn missing(&self, mut rules: Vec<AccessRule>) -> Result<Vec<AccessRule>> {
        let required = rules.iter().cloned().map(|rule| AccessRule {
            optional: false,
            ..rule
        });
        let gaps = self
            .sync(
                required.collect(),
                AccessMode::Compare,
                LeaseCheck::always(),
            )
            .await?;
        rules.retain(|rule| gaps.iter().any(|gap| gap.what == rule.describe()));
        Ok(rules)
    }

    async fn sync(
        &self,
        rules: Vec<AccessRule>,
        mode: AccessMode,
        current: LeaseCheck,
    ) -> Result<Vec<AccessGap>> {
        let request = AccessRequest {
            rules,
            mode,
            current,
        };
        self.target.writable()?.sync_access(request).await
    }
}

/// Rehearses the accounts and privileges of a job with `--grants` before it creates anything.
pub(super) async fn check(
    source: &dyn Connector,
    target: &dyn Connector,
    (engine, to): (Engine, Engine),
    spec: &JobSpec,
) -> Option<Check> {
    if !(spec.grants || spec.migrates_database_settings())
        || !creates_accounts(spec)
        || spec.target.is_archive()
    {
        return None;
    }
    if engine != to {
        let found = format!("the backup has the accounts of {}", engine.title());
        let check = Check::failed(CHECK_NAME, CheckScope::Both, Code::Usage, found);
        let check = check.means("--grants works only between servers of the same engine");
        return Some(check.fix("-- omit --grants, and create the accounts on the target yourself"));
    }
    let migration = AccessMigration {
        source,
        target,
        engine,
        spec,
        plan: None,
    };
    let mut check = migration.rehearse(true, Vec::new()).await;
    if check.code.is_none() && spec.target.is_assumed_empty() {
        check.found =
            "owners, privileges and settings are not tested until the database exists".to_owned();
    }
    Some(check)
}

/// Rehearses all roles of a server, if `member` is the one that migrates them.
pub(super) async fn check_server_roles(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    member: Option<&GroupMember>,
) -> Option<Check> {
    if !member?.is_primary() || !spec.migrates_server_roles() || !creates_accounts(spec) {
        return None;
    }
    let rehearsal = async {
        let rules = source.database_server()?.roles().await?;
        let request = AccessRequest {
            rules,
            mode: AccessMode::Rehearse(Vec::new()),
            current: LeaseCheck::always(),
        };
        target.writable()?.sync_access(request).await
    };
    Some(match rehearsal.await {
        Ok(gaps) if gaps.is_empty() => Check::passed(
            ROLES_CHECK,
            CheckScope::Both,
            "the target accepts all roles",
        ),
        Ok(gaps) => {
            let mut check = to_check(gaps);
            ROLES_CHECK.clone_into(&mut check.name);
            check
        }
        Err(error) => check_not_run(ROLES_CHECK, CheckScope::Both, error),
    })
}

/// Adapts `rules` to a target that has no tables yet. Their owners and grantees can already be checked.
fn before_tables(mut rules: Vec<AccessRule>) -> Vec<AccessRule> {
    rules.retain(|rule| rule.table.is_none() || !rule.is_for_columns());
    rules.iter_mut().for_each(|rule| rule.table = None);
    rules
}

fn creates_accounts(spec: &JobSpec) -> bool {
    spec.is_users_copy() && (spec.adopt || !spec.has_rows())
}

fn describe(gaps: &[AccessGap]) -> String {
    let shown = gaps.iter().take(GAPS_SHOWN_MAX).map(|gap| gap.what.clone());
    let hidden = gaps.len().checked_sub(GAPS_SHOWN_MAX + 1);
    let hidden = hidden.map(|more| format!("{} more", more + 1));
    Vec::from_iter(shown.chain(hidden)).join("; ")
}

fn to_check(mut gaps: Vec<AccessGap>) -> Check {
    gaps.sort_by_key(|gap| !gap.is_fatal);
    let (found, scope) = (describe(&gaps), CheckScope::Both);
    let check = match gaps.first() {
        None => {
            return Check::passed(
                CHECK_NAME,
                scope,
                "the new side accepts all grants and definitions",
            );
        }
        Some(gap) if gap.is_fatal => Check::failed(CHECK_NAME, scope, Code::Privileges, found)
            .means("the target rejects these, so applications would not have their usual access"),
        Some(_) => Check::warning(
            CHECK_NAME,
            scope,
            Code::Privileges,
            format!("not migrated: {found}"),
        )
        .means("set these on the target as its administrator before applications connect"),
    };
    let fixes = gaps
        .into_iter()
        .take(GAPS_SHOWN_MAX)
        .filter_map(|gap| gap.fix);
    with_fixes(check, fixes.collect::<Vec<_>>())
}
