//! Combines the plan, the scan and the target's schema into the findings of an assessment.

use std::collections::BTreeMap;

use super::constraint_findings::constraint_findings;
use super::finding::{Finding, Severity};
use super::planning::{ScannableJob, plan_remaining};
use super::scan_result::{ColumnProblems, ProblemCount, Resolution, ValueProblem};
use super::schema_differences::find_differences;
use crate::engine::mapping::indexes_and_keys::is_in_unique_key;
use crate::engine::type_name_parser::is_text_type_name;
use crate::engine::value_storage::SpecialType;
use crate::plan::data_loss::{ColumnVerdict, Fidelity, Loss};
use crate::plan::naming::ParentTableIndex;
use crate::plan::{Plan, TablePlan, mapping};
use crate::row::conversion::is_all_zero_date;
use crate::schema::{
    CanonicalType as T, Catalog, Column, ColumnDefault, Engine, StoredForm, TableSchema,
};
use crate::spec::job::JobSpec;
use crate::verify::TableVerdict;

pub(super) const GEOMETRY_AS_BYTES: &str = "geometry-as-bytes";

/// Returns all findings. `spec` is the migration, `existing` are the target's
/// tables if it loads some of them, and `scanned` holds the result for each source table by name.
pub fn collect_findings(
    catalog: &Catalog,
    spec: &JobSpec,
    job: ScannableJob,
    existing: &[TableSchema],
    scanned: &BTreeMap<String, TableVerdict>,
) -> Vec<Finding> {
    let ScannableJob {
        plan,
        mut findings,
        spec: reduced,
    } = job;
    for table in &plan.tables {
        let name = table.source.full_name();
        let verdict = scanned.get(&name);
        let problems = verdict.map_or(&[][..], |verdict| &verdict.problems);
        findings.extend(table_findings(spec, &plan, table, problems));
        let violations = verdict.map_or(&[][..], |verdict| &verdict.violations);
        findings.extend(constraint_findings(spec, &name, violations));
    }
    if spec.makes_tables() {
        extend_to_foreign_keys(&plan, &mut findings);
    }
    let rows_of = |name: &str| {
        scanned
            .get(name)
            .map_or(0, |verdict| verdict.at_source.rows)
    };
    findings.extend(find_differences(&plan, existing, rows_of, |name| {
        !reduced.chooses(name) || reduced.excludes(name)
    }));
    let mut resolved = spec.clone();
    for finding in &findings {
        let choice = finding.choice.as_ref().filter(|_| finding.needs_decision());
        if let Some(setting) = finding.resolution.as_ref().or(choice) {
            setting.apply(&mut resolved, &finding.table, &finding.column);
        }
    }
    if let Err(failure) = plan_remaining(catalog, &resolved) {
        let finding = Finding::new("plan-refused", Severity::Blocking, ("", ""), failure.what);
        findings.push(finding.with_choice(None, failure.fixes.join("; ")));
    }

    findings
}

fn table_findings(
    spec: &JobSpec,
    plan: &Plan,
    table: &TablePlan,
    problems: &[ColumnProblems],
) -> Vec<Finding> {
    let (name, mut findings) = (table.source.full_name(), Vec::new());
    let problems_of = |column: &str| {
        problems
            .iter()
            .find(|found| found.column == column)
            .cloned()
            .unwrap_or_default()
    };
    for entry in problems_of("").problems {
        findings.push(counted_finding((&name, ""), entry).with_choice(None, "correct the filter"));
    }
    let columns = table
        .rows()
        .copied_columns()
        .zip(table.written())
        .zip(&table.columns);
    for ((row, target), verdict) in columns {
        let source = table.source_column(row).unwrap_or(row);
        let column = AssessedColumn {
            spec,
            plan,
            table,
            name: &name,
            source,
            target,
            verdict,
        };
        let mut found = problems_of(&source.name);
        // Such a cast is refused even if the column has no values.
        if verdict.verdict == Fidelity::Lossy {
            found.add(ValueProblem::Loss(Loss::TypeCast), 0, []);
        }
        if found.problems.is_empty() {
            findings.extend(column.suggestion());
        }
        let resolution = best_resolution(found.resolutions);
        findings.extend(
            found
                .problems
                .into_iter()
                .map(|entry| column.explain_conversion(column.finding(entry, resolution.clone())))
                .map(|finding| column.ask_before_text(finding)),
        );
    }
    findings
}

/// Returns the first resolution, but a unit only if the values allow no other.
fn best_resolution(resolutions: Vec<Resolution>) -> Option<Resolution> {
    let is_unit = |resolution: &Resolution| matches!(resolution, Resolution::StoredAs(form) if form.unit_ns().is_some());
    let units = resolutions
        .iter()
        .filter(|resolution| is_unit(resolution))
        .count();
    resolutions
        .into_iter()
        .find(|resolution| units == 1 || !is_unit(resolution))
}

fn counted_finding(subject: (&str, &str), entry: ProblemCount) -> Finding {
    let (code, title) = entry.problem.code_and_title();
    let severity = if entry.problem.is_warning() {
        Severity::Warning
    } else {
        Severity::Blocking
    };
    Finding {
        count: Some(entry.count),
        examples: entry.examples,
        ..Finding::new(code, severity, subject, title)
    }
}

/// A copied column with its plan.
struct AssessedColumn<'a> {
    spec: &'a JobSpec,
    plan: &'a Plan,
    table: &'a TablePlan,
    /// The full name of the source table.
    name: &'a str,
    source: &'a Column,
    target: &'a Column,
    verdict: &'a ColumnVerdict,
}

impl AssessedColumn<'_> {
    fn finding(&self, entry: ProblemCount, resolution: Option<Resolution>) -> Finding {
        use ValueProblem as P;
        let problem = entry.problem;
        let mut finding = counted_finding((self.name, &self.source.name), entry);
        finding.description += &format!(" ({} to {})", self.verdict.from, self.verdict.to);
        if let Some(loss) = problem.loss()
            && self.is_accepted(loss)
            && self.can_accept(loss)
        {
            finding.severity = Severity::Accepted;
            return finding.with_choice(None, format!("such a value {}", loss.accepted()));
        }
        finding.resolution = resolution.filter(|_| !problem.is_warning() && problem != P::Null);
        if problem == P::Loss(Loss::StorageClass)
            && is_in_unique_key(&self.table.target, &self.target.name)
        {
            finding.description += "; keys such as 1 and '1' would be duplicates on the target";
        }
        match problem {
            P::Loss(Loss::TypeCast) if finding.resolution.is_some() => finding,
            P::Loss(Loss::TypeCast) if self.needs_unit() => finding.with_choice(
                Resolution::StoredAs(StoredForm::Seconds),
                "the unit is a guess: state the application's, from nanoseconds to days (Django \
                 stores durations as microseconds)",
            ),
            P::Loss(Loss::InvalidText)
                if self.verdict.encoding.is_none()
                    && mapping::has_unknown_encoding(&self.plan.source, self.source) =>
            {
                finding.with_choice(
                    Resolution::SourceEncoding("utf-8,windows-1252".to_owned()),
                    "the encodings are a guess: each value is decoded with the first that fits",
                )
            }
            P::Loss(loss @ Loss::InvalidText)
                if matches!(self.source.canonical, T::Bytes { .. }) =>
            {
                finding.with_choice(
                    Resolution::Accept(loss),
                    "this destroys binary data; if the table is a cache, exclude it",
                )
            }
            P::Loss(loss) if self.can_accept(loss) => finding.with_choice(
                Resolution::Accept(loss),
                format!("such a value {}", loss.accepted()),
            ),
            P::Utf8InLatin1 if matches!(self.source.canonical, T::Text { .. }) => finding.with_choice(
                Resolution::Encoding("utf-8,latin1".to_owned()),
                "these values are decoded as UTF-8, and the others as latin1; if the examples are \
                 right as shown, accept utf8-in-latin1 instead",
            ),
            _ if finding.resolution.is_some() => finding,
            P::RuleFailed => finding.with_choice(None, "correct the expression"),
            P::LongKey => finding.with_choice(
                None,
                "if the target rejects them, shorten them or drop the index",
            ),
            _ => finding.with_choice(
                None,
                "correct these rows on the source, change the target column, \
                 or skip them with a `filter`",
            ),
        }
    }

    /// Adds the values that the column's conversion cannot keep, which no other type resolves.
    fn explain_conversion(&self, mut finding: Finding) -> Finding {
        let inexact = self
            .verdict
            .converter()
            .and_then(|converter| converter.inexact_values());
        if let Some((values, effect)) = inexact
            && finding.code == Loss::NumberRange.code()
        {
            finding.description += &format!(", or {values}");
            finding.advice += &format!("; in the conversion, it {effect}");
            finding.resolution = None;
        }
        finding
    }

    /// Leaves it to the user whether a number becomes text, which changes the results of queries.
    fn ask_before_text(&self, mut finding: Finding) -> Finding {
        let is_number = self.target.stored_as == Some(StoredForm::Number);
        let makes_text = |resolution: &mut Resolution| {
            is_number
                && matches!(resolution, Resolution::Cast(to) if is_text_type_name(to.as_str()))
        };
        let Some(cast) = finding.resolution.take_if(makes_text) else {
            return finding;
        };
        let advice = "text keeps every digit, but compares and sorts as text; to round a \
                      decimal instead, accept number-range";
        finding.with_choice(cast, advice)
    }

    fn is_accepted(&self, loss: Loss) -> bool {
        match loss {
            // The plan of an assessment accepts every cast.
            Loss::TypeCast => self
                .spec
                .accept
                .iter()
                .any(|acceptance| acceptance.covers(loss, self.name, &self.source.name)),
            _ => self
                .verdict
                .losses
                .iter()
                .any(|possible| possible.loss == loss && possible.accepted),
        }
    }

    /// Returns false if accepting the loss would write NULL to a column that must stay NOT NULL.
    fn can_accept(&self, loss: Loss) -> bool {
        let is_key = self.table.target.primary_key.contains(&self.target.name);
        !loss.leaves_null() || self.target.nullable || (self.spec.makes_tables() && !is_key)
    }

    fn needs_unit(&self) -> bool {
        let is_number = |column: &Column| {
            column.canonical == T::Numeric || column.canonical.rounds_to(&T::Numeric)
        };
        let is_temporal = |engine: Engine, column: &Column| {
            let special = engine.dialect().values().special_type(column);
            column.canonical.is_dated() || special == Some(SpecialType::Duration)
        };
        (is_number(self.source) && is_temporal(self.plan.target.engine, self.target))
            || (is_temporal(self.plan.source.engine, self.source) && is_number(self.target))
    }

    /// Returns a warning for a new column whose values fit, but which applications could not use as
    /// on the source.
    fn suggestion(&self) -> Option<Finding> {
        let (from, to) = (self.plan.source.engine, self.plan.target.engine);
        if !self.spec.makes_tables() || self.verdict.is_converted() || from == to {
            return None;
        }
        let warning = |code, description| {
            Finding::new(
                code,
                Severity::Warning,
                (self.name, &self.source.name),
                description,
            )
        };
        let writer = to.dialect().values();
        if from.dialect().values().special_type(self.source) == Some(SpecialType::WkbGeometry) {
            let cast = Resolution::Cast(writer.geometry_cast()?.to_owned());
            return Some(
                warning(GEOMETRY_AS_BYTES, "geometries are stored as bytes")
                    .with_choice(cast, "needs PostGIS in the target database"),
            );
        }
        let has_zero_default = matches!(&self.source.default, Some(ColumnDefault::Literal(text)) if is_all_zero_date(text.as_bytes()));
        let prefers_null = self
            .spec
            .accept
            .iter()
            .any(|acceptance| acceptance.loss == Loss::ZeroDate);
        let is_lost =
            has_zero_default && self.target.canonical.is_dated() && writer.has_infinite_dates();
        (is_lost && !prefers_null).then(|| Finding {
            resolution: Some(Resolution::InfiniteZeroDates),
            ..warning(
                "zero-date-default",
                "the default 0000-00-00 would be omitted",
            )
        })
    }
}

/// Gives the columns at the other ends of foreign keys the same new type, without which the target
/// could not create these keys.
fn extend_to_foreign_keys(plan: &Plan, findings: &mut Vec<Finding>) {
    let tables = Vec::from_iter(plan.tables.iter().map(|table| &table.source));
    let parents = ParentTableIndex::among(&tables);
    let mut linked: BTreeMap<(String, String), Vec<(String, String)>> = BTreeMap::new();
    for table in &tables {
        for key in &table.foreign_keys {
            let Some(parent) = parents.of(key, table) else {
                continue;
            };
            for (own, other) in key.columns.iter().zip(&key.references_columns) {
                let (own, other) = (
                    (table.full_name(), own.clone()),
                    (parent.full_name(), other.clone()),
                );
                linked.entry(own.clone()).or_default().push(other.clone());
                linked.entry(other).or_default().push(own);
            }
        }
    }
    let retypes = |finding: &&Finding| {
        matches!(
            finding.resolution,
            Some(Resolution::Cast(_) | Resolution::StoredAs(_))
        )
    };
    let mut pending = Vec::new();
    for finding in findings.iter().filter(retypes) {
        let others = linked.remove(&(finding.table.clone(), finding.column.clone()));
        pending.extend(
            others
                .into_iter()
                .flatten()
                .map(|other| (other, finding.clone())),
        );
    }
    while let Some((column, cause)) = pending.pop() {
        let Some(others) = linked.remove(&column) else {
            continue;
        };
        let description = format!(
            "a foreign key needs the same type as for {}",
            cause.subject()
        );
        findings.push(Finding {
            resolution: cause.resolution.clone(),
            ..Finding::new(
                "foreign-key-type",
                Severity::Warning,
                (&column.0, &column.1),
                description,
            )
        });
        pending.extend(others.into_iter().map(|other| (other, cause.clone())));
    }
}
