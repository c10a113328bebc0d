//! Detects schema drift on the source since a job was planned, and builds the final verification's
//! notes and errors for missing objects and differing rows.

use std::collections::BTreeSet;

use super::{RowDifference, SchemaDifference};
use crate::base::error_code::{Code, Failure};
use crate::base::glob_pattern;
use crate::base::remedy::{Action, Remedy, StepKind};
use crate::base::shell_quoting::shell_quoted;
use crate::plan::naming::{is_shadow_in_job, shell_word};
use crate::plan::{Plan, TablePlan};
use crate::protocol::task::CompareResult;
use crate::spec::job::JobSpec;

/// Precedes the kind of an object that only the target has ever had.
const TARGET_ONLY_PREFIX: &str = "target_only_";
/// Maximum number of objects or rows listed in an error.
const NAMED_MAX: usize = 5;
/// The explanation of a reload command that includes dropped tables.
pub const RELOAD_DROPPED_HINT: &str =
    "reloads those of these tables that still exist on the source, and the job continues";

/// Builds the difference for an object that was dropped on the source but still exists on the
/// target.
pub fn dropped_on_source(kind: &str, object: &str, name: &str) -> SchemaDifference {
    SchemaDifference {
        object: object.to_owned(),
        kind: kind.to_owned(),
        name: name.to_owned(),
        expected: None,
        found: Some(format!("a {kind}")),
    }
}

/// Describes a schema difference in one line.
fn describe_difference(diff: &SchemaDifference) -> String {
    let SchemaDifference {
        object, kind, name, ..
    } = diff;
    if let Some(kind) = kind.strip_prefix(TARGET_ONLY_PREFIX) {
        return format!("{kind} {name} of {object} exists only on the target");
    }
    let what = if object == name || name.is_empty() || kind == "table" {
        format!("{kind} {object}")
    } else {
        format!("{kind} {name} of {object}")
    };
    match (&diff.expected, &diff.found) {
        (Some(_), None) => format!("{what} now exists on the source but is missing on the target"),
        (None, _) => format!("{what} was dropped on the source but still exists on the target"),
        (Some(source), Some(target)) => {
            let [source, target] = [source, target].map(|lines| lines.replace('\n', "; "));
            format!("{what} is now \"{source}\" on the source but \"{target}\" on the target")
        }
    }
}

/// Describes the first few differences in one line, with the number of remaining ones.
pub fn summarize_differences(all: &[SchemaDifference]) -> String {
    join_abbreviated(all.iter().map(describe_difference))
}

pub(super) fn join_abbreviated(mut all: impl ExactSizeIterator<Item = String>) -> String {
    let mut what: Vec<String> = all.by_ref().take(NAMED_MAX).collect();
    if all.len() > 0 {
        what.push(format!("{} more", all.len()));
    }
    what.join("; ")
}

/// Returns the changes that affect rows or values: tables and columns that one side lacks, and
/// changes to table hierarchies.
pub fn changes_affecting_data(
    changed: &[SchemaDifference],
    plan: &Plan,
    spec: &JobSpec,
) -> Vec<SchemaDifference> {
    let is_planned = |name: &str| {
        plan.tables
            .iter()
            .any(|item| item.source.full_name() == name)
    };
    let is_lost = |item: &&SchemaDifference| {
        let of_rows = matches!(
            item.kind.as_str(),
            "table" | "partition" | "inheritance" | "column" | "generated"
        );
        // A shadow table left by an online schema change tool is only reported.
        let is_new = item.kind == "table" && item.found.is_none();
        let is_left = is_new && is_shadow_in_job(spec, &item.object, is_planned);
        // With `--allow-changing-source`, altered and dropped objects are tolerated, but objects
        // that the target lacks are not.
        let is_missing = item.expected.is_some() && item.found.is_none();
        of_rows && !is_left && (!spec.allow_changing_source || is_missing)
    };
    changed.iter().filter(is_lost).cloned().collect()
}

/// Builds the error for schema changes that affect data. `followed` is whether the job can reload a
/// table.
pub fn drift_failure(
    lost: &[SchemaDifference],
    tables: &[TablePlan],
    spec: &JobSpec,
    followed: bool,
) -> Failure {
    let code = if followed {
        Code::SchemaDrift
    } else {
        Code::SourceChanged
    };
    let failure = Failure::new(code, summarize_differences(lost));
    let is_dropped = |diff: &&SchemaDifference| diff.kind == "table" && diff.expected.is_none();
    let names_of = |lost: Vec<&SchemaDifference>| {
        let names: BTreeSet<&str> = lost.iter().map(|diff| diff.object.as_str()).collect();
        Vec::from_iter(names).join(",")
    };
    let (dropped, copied): (Vec<_>, Vec<_>) = lost.iter().partition(is_dropped);
    // Dropping the table on the target would not help, because CDC would then stop at the DROP in
    // the log.
    if followed && !spec.shares_tables() && !dropped.is_empty() {
        let reload = spec.reload_remedy(&names_of(lost.iter().collect()));
        return failure.remedy(reload.effect(RELOAD_DROPPED_HINT));
    }
    let mut fixes = Vec::new();
    if !copied.is_empty() {
        fixes.push(recopy_and_verify_remedy(&names_of(copied), spec, followed));
    }
    if let Some(table) = dropped.first() {
        let name = quoted_target_name(table, tables, spec);
        // Without CDC, a job cannot resume after its source has changed.
        let drop = format!("DROP TABLE {name} on the target");
        fixes.push(if followed {
            Remedy::on_target(drop).then(Action::Resume)
        } else {
            Remedy::on_target(format!(
                "{drop}, then run sterna verify {}",
                url_arguments(spec)
            ))
            .effect("the job has not verified any table")
        });
    }
    fixes.into_iter().fold(failure, Failure::remedy)
}

/// Returns a table's quoted and qualified target name, so that a suggested statement cannot hit
/// another table.
fn quoted_target_name(table: &SchemaDifference, tables: &[TablePlan], spec: &JobSpec) -> String {
    let planned = { tables.iter() }.find(|plan| plan.source.full_name() == table.object);
    let schema = planned.and_then(|plan| plan.target.schema.as_ref());
    let quoted = |name: &String| match spec.target.engine() {
        Some(engine) => engine.facts().lexis.quoted(name),
        None => name.clone(),
    };
    Vec::from_iter(schema.into_iter().chain([&table.name]).map(quoted)).join(".")
}

/// Returns the remedy that copies `tables`, a comma-separated list of names, again.
pub fn recopy_remedy(tables: &str, spec: &JobSpec, followed: bool) -> String {
    if followed {
        return spec.reload_advice(tables);
    }
    // `sterna clone -t` treats a comma as a separator only inside braces.
    let mut tables = glob_pattern::escape(tables);
    if tables.contains(',') {
        tables = format!("{{{tables}}}");
    }
    let tables = shell_quoted(&tables);
    let urls = url_arguments(spec);
    let grants = if spec.grants { " --grants" } else { "" };
    format!(
        "sterna clone {urls} -t {tables}{grants} --target-mode recreate: copies only these tables again"
    )
}

/// Returns the remedy that copies tables again for a job that failed before verification. Without
/// CDC that is a new job, which verifies only these tables.
fn recopy_and_verify_remedy(tables: &str, spec: &JobSpec, followed: bool) -> Remedy {
    if followed {
        return spec.reload_remedy(tables);
    }
    let again = recopy_remedy(tables, spec, followed);
    let urls = url_arguments(spec);
    let step = format!("{again}; then verify all tables with sterna verify {urls}");
    Remedy::new(StepKind::RecreateTables, step)
}

/// Returns the source and target URLs as shell arguments, or a placeholder for the job file if the
/// URLs alone would ignore its rules, and copy unmasked values or the rows of other tenants.
fn url_arguments(spec: &JobSpec) -> String {
    if !spec.rules.is_empty() {
        return "-f JOB_FILE".to_owned();
    }
    let [source, target] = [&spec.source, &spec.target].map(|end| shell_word(&end.url));
    format!("{source} {target}")
}

/// Builds the error for row differences that no pending change explains.
pub fn row_differences_failure(table: &str, compared: &CompareResult, spec: &JobSpec) -> Failure {
    let counts = &compared.counts;
    let rows = [
        (counts.missing, "missing"),
        (counts.extra, "extra"),
        (counts.different, "different"),
    ];
    let rows: Vec<String> = { rows.iter() }
        .filter(|(rows, _)| *rows > 0)
        .map(|(rows, word)| format!("{rows} {word}"))
        .collect();
    let mut what = format!(
        "table {table}: rows on the target: {} (the source has {} rows, the target {}); no \
         pending change in the source's change log explains this",
        rows.join(", "),
        compared.at_source.rows,
        compared.at_target.rows,
    );
    let keys: Vec<String> = compared
        .listed
        .iter()
        .take(NAMED_MAX)
        .map(describe_key)
        .collect();
    if !keys.is_empty() {
        what.push_str(&format!("; for example: {}", keys.join("; ")));
    }
    let urls = url_arguments(spec);
    let selection = shell_quoted(&glob_pattern::escape(table));
    // Without the job's scope, the repair would delete the rows of other writers.
    let scope = match (spec.has_filters(), spec.shares_tables()) {
        (true, _) => urls,
        (false, true) => format!("{urls} -t {selection} --target-mode append"),
        (false, false) => format!("{urls} -t {selection}"),
    };
    let mut repair = format!(
        "run sterna verify {scope} --plan repair.json, apply that plan with `sterna repair`"
    );
    let mut failure = Failure::new(Code::Differences, what);
    if !spec.shares_tables() {
        failure = failure.remedy(spec.reload_remedy(table));
        repair.insert_str(0, "or ");
    }
    failure.remedy(Remedy::on_target(repair).then(Action::Resume))
}

/// Returns a row's key columns and their values, for a message.
pub fn describe_key(row: &RowDifference) -> String {
    let cells = row.key.iter().map(|(column, value)| match value {
        Some(value) => format!("{column} = {value}"),
        None => format!("{column} is NULL"),
    });
    cells.collect::<Vec<String>>().join(", ")
}
