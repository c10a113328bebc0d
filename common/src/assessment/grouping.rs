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
    let columns =
        BTreeMap::from_iter(ColumnPair::in_plan(plan).map(|column| (column.name(), column)));
    let (mut retyped, mut settings) = (Vec::new(), Vec::new());
    for finding in findings.iter_mut() {
        let Some(column) = columns.get(&finding.subject()) else {
            continue;
        };
        let is_retyped = |resolution: &mut Resolution| {
            changes_family(resolution, &column.target.canonical, plan.target.engine)
        };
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
    let is_superseded = |finding: &Finding| {
        finding.resolution.is_none()
            && search
                .iter()
                .any(|search| search.subjects.contains(&finding.table))
    };
    let mut groups: BTreeMap<_, Vec<&Finding>> = BTreeMap::new();
    for finding in findings.iter().filter(|finding| !is_superseded(finding)) {
        let is_open = finding.resolution.is_none();
        if !is_open || finding.choice.is_some() || finding.needs_decision() {
            let kind = (
                finding.severity,
                finding.code,
                is_open,
                is_open && finding.choice.is_none(),
            );
            groups.entry(kind).or_default().push(finding);
        }
    }
    let decisions = groups.values().filter_map(|group| decide(group, &columns));
    decisions
        .chain(search)
        .chain(retyping.map(|decision| decision.with_choice(settings, advice)))
        .collect()
}

/// Combines findings with the same code that all have a fix, only a choice, or neither.
fn decide(group: &[&Finding], columns: &BTreeMap<String, ColumnPair<'_>>) -> Option<Decision> {
    let first = group.first()?;
    let mut subjects = Vec::from_iter(group.iter().map(|finding| finding.subject()));
    subjects.dedup();
    let mut settings = Vec::from_iter(group.iter().filter_map(|finding| {
        Some(JobSetting::for_finding(
            finding,
            finding.resolution.as_ref().or(finding.choice.as_ref())?,
        ))
    }));
    if let (GEOMETRY_AS_BYTES, Some(Resolution::Cast(to))) = (first.code, &first.choice) {
        let columns = subjects
            .iter()
            .filter_map(|subject| columns.get(subject).copied());
        settings = casts_by_type(&Vec::from_iter(columns), to);
    }
    let description = match first.code.parse() {
        // These descriptions differ mostly in their columns' types.
        Ok(Accepted::Conversion(loss)) if group.len() > 1 => loss.title().to_owned(),
        _ => join_distinct(group.iter().map(|finding| finding.description.as_str())),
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
            join_distinct(group.iter().map(|finding| finding.advice.as_str())),
        ),
    })
}

fn join_distinct<'a>(texts: impl Iterator<Item = &'a str>) -> String {
    let mut distinct = Vec::new();
    for text in texts.flat_map(|text| text.split("; ")) {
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
