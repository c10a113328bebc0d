//! Lists the definitions that the target will lack, and what a failback needs.

use std::collections::BTreeSet;

use super::columns::column_names;
use super::server_zones::{ServerZones, time_zone};
use super::values::like_patterns;
use crate::assessment::decision::{Decision, JobSetting};
use crate::assessment::finding::Severity;
use crate::cutover::reverse_replication_plan::{
    failback_obstacles, predict_reverse_check, rounded_in_reverse,
};
use crate::plan::Plan;
use crate::plan::loss_acceptance::Accepted;
use crate::plan::loss_acceptance::LossAcceptance;
use crate::plan::objects::port_objects;
use crate::plan::preflight_result::CheckOutcome;
use crate::schema::inventory::{Consequence, Disposition, Item, REVIEW_ADVICE, Reason};
use crate::spec::job::{FollowMode, JobSpec};
use crate::sql::translate::{Purpose, Server, Translator};

/// Returns the titles of the omitted constraints, and of the omitted objects that applications use.
pub(crate) fn omitted_definitions(plan: &Plan) -> BTreeSet<String> {
    let is_noticed = |item: &&Item| match item.disposition {
        Disposition::Omitted {
            reason,
            consequence,
        } => {
            // The check `omissions` reports privileges and schemas, which never cross engines.
            reason != Reason::NotRequested
                && !["privileges", "schema"].contains(&item.kind.as_str())
                && (matches!(consequence, Consequence::Integrity | Consequence::Behavior)
                    || item.affects_writes())
        }
        _ => false,
    };
    plan.inventory()
        .omitted()
        .filter(is_noticed)
        .map(Item::title)
        .collect()
}

/// Returns the titles of the definitions that are created, but are exact only for some values.
fn definitions_with_caveats(spec: &JobSpec, plan: &Plan) -> Vec<String> {
    let mut titles = Vec::new();
    if !spec.makes_tables() || plan.source.engine == plan.target.engine {
        return titles;
    }
    let translator = Translator::new(Server::from(&plan.source), Server::from(&plan.target));
    for table in &plan.tables {
        let (name, rows) = (table.source.full_name(), table.rows());
        let zones = table.time_zones(rows, &table.target);
        let has_caveats = |sql: &str, purpose: Purpose| {
            let translated =
                translator.zoned_expression(sql, purpose, (rows, &table.target), &zones);
            translated.is_ok_and(|translation| !translation.caveats.is_empty())
        };
        let checks = rows
            .checks
            .iter()
            .filter(|check| has_caveats(&check.expression, Purpose::Check));
        titles.extend(checks.map(|check| format!("CHECK ({}) on {name}", check.expression)));
        for (position, column) in rows.columns.iter().enumerate() {
            if column
                .generated
                .iter()
                .any(|generated| has_caveats(&generated.expression, Purpose::Generated(position)))
            {
                titles.push(format!("generated column {name}.{}", column.name));
            }
        }
    }
    for step in port_objects(plan, spec).steps {
        if step
            .comparison
            .iter()
            .any(|comparison| !comparison.caveats.is_empty())
        {
            titles.push(step.object.source.title());
        }
    }
    titles
}

/// Returns what remains different in `plan`, which has all active settings.
pub(crate) fn remaining_differences(spec: &JobSpec, plan: &Plan) -> Vec<Decision> {
    let generated = column_names(plan, |column| {
        column.verdict().is_some_and(|verdict| verdict.generated)
    });
    let mut obstacles = failback_obstacles(spec, plan);
    // Only a job knows which rows of a shared table it claims.
    if obstacles.is_empty()
        && !spec.shares_tables()
        && !spec.source.is_archive()
        && !plan.tables.is_empty()
    {
        let check = predict_reverse_check(spec, plan);
        obstacles.extend((check.grade == CheckOutcome::Failed).then_some(check.found));
    }
    let notices = [
        (
            "generated-column",
            generated,
            "the values are copied, but the target does not compute them",
            "let a trigger or the application maintain them after the cutover",
        ),
        (
            "omitted-definition",
            Vec::from_iter(omitted_definitions(plan)),
            "the job does not create these definitions",
            REVIEW_ADVICE,
        ),
        (
            "translation-caveat",
            definitions_with_caveats(spec, plan),
            "these translations differ from the source for some values",
            "`sterna plan` and the job's report state the conditions",
        ),
        (
            "no-failback",
            obstacles,
            "changes cannot be replicated back to the source",
            "remove these rules, cast converted text to a text type, or cut over with --no-reverse",
        ),
    ];
    let notices = notices
        .into_iter()
        .filter_map(|(code, subjects, description, advice)| {
            Some(Decision::new(code, subjects, description)?.with_choice(Vec::new(), advice))
        });
    notices
        .chain(like_patterns(plan))
        .chain(reverse_rounding(spec, plan))
        .chain(replica_identity(spec, plan))
        .collect()
}

fn reverse_rounding(spec: &JobSpec, plan: &Plan) -> Option<Decision> {
    let mut names = BTreeSet::from_iter(rounded_in_reverse(spec, plan));
    if !spec.accept.contains(&LossAcceptance::reverse_rounding()) {
        // The zone that the user has yet to state may repeat an hour.
        names.extend(
            time_zone(spec, plan, &ServerZones::default())
                .into_iter()
                .flat_map(|decision| decision.subjects),
        );
    }
    let description =
        "after a cutover, a value that is more exact than the source would prevent failback";
    let decision = Decision::new("reverse-rounding", Vec::from_iter(names), description)?;
    let setting = JobSetting::Accept(LossAcceptance::reverse_rounding().to_string());
    Some(decision.with_fix(
        vec![setting],
        "reverse replication rounds as the source itself would; the copy is unaffected",
    ))
}

/// Within one engine, the source's tables need a replica identity first, which a check reports.
fn replica_identity(spec: &JobSpec, plan: &Plan) -> Option<Decision> {
    let engine = plan.target.engine;
    let logs_only_keys = !engine.dialect().logs_old_rows() && !engine.facts().is_file;
    if !logs_only_keys
        || engine == plan.source.engine
        || spec.set_replica_identity
        || spec.follow == FollowMode::Off
    {
        return None;
    }
    let keyless = plan
        .tables
        .iter()
        .filter(|table| table.target.primary_key.is_empty());
    let names = keyless.map(|table| table.source.full_name()).collect();
    let description = "failback needs a replica identity for target tables without a primary key";
    let decision = Decision::new("replica-identity", names, description)?;
    Some(decision.with_fix(
        vec![JobSetting::SetReplicaIdentity],
        "a cutover sets it on the target",
    ))
}

/// Asks for the omissions without whose acceptance the job is refused.
pub(crate) fn unaccepted_omissions(
    spec: &JobSpec,
    plan: &Plan,
    zones: &ServerZones,
    checked: &[Item],
) -> Vec<Decision> {
    let mut inventory = plan.inventory();
    inventory.extend(checked.iter().cloned());
    inventory.extend(zones.changed_definitions(spec, plan));
    let decide = |(consequence, open): (Consequence, Vec<&Item>)| {
        let code = Accepted::for_omission(consequence)?.code();
        let acceptances = open.iter().filter_map(|item| item.acceptance());
        let settings = acceptances.map(|acceptance| JobSetting::Accept(acceptance.to_string()));
        let titles = open.iter().map(|item| item.title()).collect();
        let mut decision = Decision::new(code, titles, "the job omits these items")?;
        decision.severity = Severity::Blocking;
        Some(decision.with_choice(settings.collect(), consequence.describe()))
    };
    let open = inventory.unaccepted(spec);
    open.into_iter().filter_map(decide).collect()
}
