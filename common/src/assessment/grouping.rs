//! Turns the findings about single columns and tables into one decision per kind.

use std::collections::BTreeMap;

use super::behavior::columns::{ColumnPair, casts_by_type};
use super::behavior::own_schema::search_indexes;
use super::decision::{Decision, JobSetting};
use super::finding::{Finding, Severity};
use super::report::GEOMETRY_AS_BYTES;
use super::scan_result::Resolution;
use crate::engine::type_name_parser::parse_canonical_type;
use crate::plan::Plan;
use crate::plan::loss_acceptance::Accepted;
use crate::schema::{CanonicalType as T, Engine, StoredForm};
use crate::spec::job::JobSpec;

/// Number of different clauses that a decision quotes.
const TEXTS_MAX: usize = 6;

/// Returns the decisions for `findings`, and takes from them the fixes that change a type family.
pub(crate) fn group_findings(
    spec: &JobSpec,
    plan: &Plan,
    findings: &mut [Finding],
) -> Vec<Decision> {
    let columns = BTreeMap::from_iter(ColumnPair::in_plan(plan).map(|it| (it.name(), it)));
    let (mut retyped, mut settings) = (Vec::new(), Vec::new());
    for finding in findings.iter_mut() {
        let Some(column) = columns.get(&finding.subject()) else {
            continue;
        };
        let is_retyped =
            |it: &mut Resolution| changes_family(it, &column.target.canonical, plan.target.engine);
        if spec.makes_tables()
            && let Some(resolution) = finding.resolution.take_if(is_retyped)
        {
            retyped.push(finding.subject());
            settings.push(JobSetting::for_finding(finding, &resolution));
            finding.advice += if finding.advice.is_empty() {
                "choose type-change"
            } else {
                "; or choose type-change"
            };
        }
    }
    retyped.dedup();
    settings.dedup();
    let retyping = Decision::new(
        "type-change",
        retyped,
        "only another kind of type holds all values unchanged",
    );
    let advice = "the application then reads every value of these columns as that type";

    let search = search_indexes(spec, plan, findings);
    let is_superseded = |it: &Finding| {
        it.resolution.is_none()
            && search
                .iter()
                .any(|search| search.subjects.contains(&it.table))
    };
    let mut groups: BTreeMap<_, Vec<&Finding>> = BTreeMap::new();
    for it in findings.iter().filter(|it| !is_superseded(it)) {
        let is_open = it.resolution.is_none();
        if !is_open || it.choice.is_some() || it.needs_decision() {
            let kind = (
                it.severity,
                it.code,
                is_open,
                is_open && it.choice.is_none(),
            );
            groups.entry(kind).or_default().push(it);
        }
    }
    let decisions = groups.values().filter_map(|it| decide(it, &columns));
    decisions
        .chain(search)
        .chain(retyping.map(|it| it.with_choice(settings, advice)))
        .collect()
}

/// Combines findings with the same code that all have a fix, only a choice, or neither.
fn decide(group: &[&Finding], columns: &BTreeMap<String, ColumnPair<'_>>) -> Option<Decision> {
    let first = group.first()?;
    let mut subjects = Vec::from_iter(group.iter().map(|it| it.subject()));
    subjects.dedup();
    let mut settings = Vec::from_iter(group.iter().filter_map(|it| {
        Some(JobSetting::for_finding(
            it,
            it.resolution.as_ref().or(it.choice.as_ref())?,
        ))
    }));
    if let (GEOMETRY_AS_BYTES, Some(Resolution::Cast(to))) = (first.code, &first.choice) {
        let columns = subjects.iter().filter_map(|it| columns.get(it).copied());
        settings = casts_by_type(&Vec::from_iter(columns), to);
    }
    let description = match first.code.parse() {
        // These descriptions differ mostly in their columns' types.
        Ok(Accepted::Conversion(loss)) if group.len() > 1 => loss.title().to_owned(),
        _ => join_distinct(group.iter().map(|it| it.description.as_str())),
    };
    let mut decision = Decision::new(first.code, subjects, description)?;
    decision.severity = first.severity;
    Some(match (&first.resolution, &first.choice) {
        (Some(_), Some(Resolution::Accept(loss))) if first.severity == Severity::Blocking => {
            decision.with_fix(
                settings,
                format!(
                    "to keep the default mapping, accept {loss} instead: {}",
                    first.advice
                ),
            )
        }
        (Some(_), _) => decision.with_fix(settings, ""),
        (None, _) => decision.with_choice(
            settings,
            join_distinct(group.iter().map(|it| it.advice.as_str())),
        ),
    })
}

fn join_distinct<'a>(texts: impl Iterator<Item = &'a str>) -> String {
    let mut distinct = Vec::new();
    for text in texts.flat_map(|it| it.split("; ")) {
        if distinct.len() < TEXTS_MAX && !distinct.contains(&text) {
            distinct.push(text);
        }
    }
    distinct.join("; ")
}

/// Returns whether a driver would return another kind of value for a column of type `planned`.
fn changes_family(resolution: &Resolution, planned: &T, engine: Engine) -> bool {
    let family = |canonical: &T| match canonical {
        T::Int { .. } | T::Decimal { .. } | T::Float32 | T::Float64 => T::Numeric,
        T::Text { .. } | T::Enum { .. } | T::Set { .. } => T::Text { max_chars: None },
        T::Bytes { .. } => T::Bytes { max_len: None },
        T::DateTime { .. } | T::Timestamp { .. } => T::Date,
        other => other.clone(),
    };
    let resolved = match resolution {
        Resolution::Cast(to) => parse_canonical_type(engine, to).unwrap_or(T::Any),
        Resolution::StoredAs(StoredForm::Text) => T::Text { max_chars: None },
        Resolution::StoredAs(StoredForm::Bytes) => T::Bytes { max_len: None },
        Resolution::StoredAs(StoredForm::Number) => T::Numeric,
        _ => return false,
    };
    family(&resolved) != family(planned)
}
