//! Detects schema drift on the source since a job was planned, and builds the final verification's
//! notes and errors for missing objects and differing rows.

use std::collections::{BTreeMap, BTreeSet};

use super::planner::equivalent_migration;
use super::{RowDifference, SchemaDifference, schema_diff};
use crate::base::error_code::{Code, Failure};
use crate::base::glob_pattern;
use crate::base::id::TableNo;
use crate::base::remedy::{Action, Remedy, StepKind};
use crate::base::shell_quoting::shell_quoted;
use crate::cdc::refresh_planned_objects;
use crate::plan::naming::{is_shadow_in_job, shell_word};
use crate::plan::{self, Plan, TablePlan};
use crate::protocol::task::CompareResult;
use crate::schema::access_control::unquoted;
use crate::schema::difference::{TableChange, TableDifference};
use crate::schema::{Catalog, ExistingObjects, SchemaObject, TableSchema};
use crate::spec::job::JobSpec;
use crate::spec::name_rule::NameRule;

/// Maximum number of objects or rows listed in an error.
const NAMED_MAX: usize = 5;
/// The explanation of a reload command that includes dropped tables.
pub const RELOAD_DROPPED_HINT: &str =
    "reloads those of these tables that still exist on the source, and the job continues";

/// Returns the differences between plan `before`, updated with the `altered` tables, and a plan
/// built `now`. Both use the same rules, so every difference is a change on the source.
pub fn source_schema_changes(
    before: &Plan,
    altered: &BTreeMap<TableNo, TablePlan>,
    now: &Plan,
) -> Vec<SchemaDifference> {
    let tables = (0u32..).map(TableNo).zip(&before.tables);
    let tables: Vec<&TablePlan> = tables
        .map(|(no, table)| altered.get(&no).unwrap_or(table))
        .collect();
    let targets = Vec::from_iter(tables.iter().map(|table| &table.target));
    let objects = refresh_planned_objects::former_objects(before);
    let mut found = schema_diff::diff_with_existing(
        &now.target,
        true,
        &now.tables,
        &now.objects,
        (&targets[..], objects),
    );
    let present = BTreeMap::from_iter(
        now.tables
            .iter()
            .map(|table| (table.source.full_name(), &table.source)),
    );
    // Between engines, another version of Sterna or other sampled values can translate a table
    // differently.
    let is_untranslated = |change: &TableChange| {
        matches!(
            change,
            TableChange::Generation(_) | TableChange::Options | TableChange::Partitioning
        )
    };
    let is_unchanged = |source: &&TableSchema| {
        now.source.engine != now.target.engine
            && present.get(&source.full_name()).is_some_and(|current| {
                TableDifference::by_name(now.source.engine, source, current)
                    .changes
                    .iter()
                    .all(is_untranslated)
            })
    };
    let unchanged = BTreeSet::from_iter(
        tables
            .iter()
            .map(|table| &table.source)
            .filter(is_unchanged)
            .map(TableSchema::full_name),
    );
    found.retain(|difference| !unchanged.contains(&difference.object));
    for table in tables {
        let name = table.source.full_name();
        if !present.contains_key(&name) {
            found.push(dropped_on_source("table", &name, &table.target.name));
        }
    }
    let remaining = BTreeSet::from_iter(now.objects.iter().map(|item| (&item.kind, &item.name)));
    // The retained copy of a dropped table must stay protected.
    let kept = BTreeSet::from_iter(now.tables.iter().map(|table| table.target.full_name()));
    for object in objects.iter().filter(|item| !item.is_value()) {
        let is_retained =
            object.kind == SchemaObject::ROW_SECURITY && !kept.contains(&unquoted(&object.name));
        if !is_retained && !remaining.contains(&(&object.kind, &object.name)) {
            found.push(dropped_on_source(&object.kind, &object.name, &object.name));
        }
    }
    found
}

/// Builds the difference for an object that was dropped on the source but still exists on the
/// target.
pub(crate) fn dropped_on_source(kind: &str, object: &str, name: &str) -> SchemaDifference {
    SchemaDifference {
        object: object.to_owned(),
        kind: kind.to_owned(),
        name: name.to_owned(),
        expected: None,
        found: Some(format!("a {kind}")),
        is_target_only: false,
    }
}

/// Builds a plan from the source's current catalog.
pub fn replan(catalog: Catalog, spec: &JobSpec) -> Result<Plan, Failure> {
    plan::build_plan(catalog, &equivalent_migration(spec), 0, 1)
}

/// Returns the source changes in `changed` that the target, whose objects are `existing`, does not
/// reflect.
pub fn unapplied_changes(
    changed: Vec<SchemaDifference>,
    now: &Plan,
    same_flavor: bool,
    existing: &ExistingObjects,
) -> Vec<SchemaDifference> {
    let lacks = schema_diff::diff_schemas(
        &now.target,
        same_flavor,
        &now.tables,
        &now.objects,
        existing,
    );
    let exists = |diff: &SchemaDifference| match diff.kind.as_str() {
        "table" => existing.tables.iter().any(|table| table.name == diff.name),
        kind => { existing.objects.iter() }
            .any(|object| object.kind == kind && object.name == diff.name),
    };
    let is_unapplied = |diff: &SchemaDifference| {
        lacks.iter().any(|other| other.is_about(diff)) || (diff.expected.is_none() && exists(diff))
    };
    changed.into_iter().filter(is_unapplied).collect()
}

/// Compares the indexes, defaults, keys, checks, comments and options of `altered` tables with the
/// target. Their plans already match the source, whether or not the target was updated. Across
/// engines, only foreign keys are compared.
pub fn altered_table_differences(
    altered: &BTreeMap<TableNo, TablePlan>,
    now: &Plan,
    same_flavor: bool,
    existing: &ExistingObjects,
) -> Vec<SchemaDifference> {
    if altered.is_empty() {
        return Vec::new();
    }
    let names: BTreeSet<String> = { altered.values() }
        .map(|table| table.source.full_name())
        .collect();
    // Compare all tables, because a leftover foreign key may reference an unaltered one.
    let mut found = schema_diff::diff_schemas(&now.target, same_flavor, &now.tables, &[], existing);
    let kinds = [
        "foreign_key",
        "index",
        "default",
        "check",
        "definition",
        "options",
        "partition",
        "inheritance",
    ];
    let kinds = if same_flavor { &kinds[..] } else { &kinds[..1] };
    found.retain(|diff| kinds.contains(&diff.kind.as_str()) && names.contains(&diff.object));
    found
}

/// Marks an index or foreign key of the target that none of the job's plans has had, so that it is not
/// reported as dropped on the source.
pub fn mark_target_only(mut diff: SchemaDifference, plan: &Plan) -> SchemaDifference {
    let was_planned = |table: &TableSchema| {
        table.indexes.iter().any(|index| index.name == diff.name)
            || table.foreign_keys.iter().any(|key| key.name == diff.name)
    };
    diff.is_target_only = diff.expected.is_none()
        && ["index", "foreign_key"].contains(&diff.kind.as_str())
        && !plan.strategy.retired_items.values().any(was_planned);
    diff
}

/// Describes a schema difference in one line.
fn describe_difference(diff: &SchemaDifference) -> String {
    let SchemaDifference {
        object, kind, name, ..
    } = diff;
    if diff.is_target_only {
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

/// Builds the report note for a schema change that was not migrated.
pub fn drift_note(diff: &SchemaDifference) -> String {
    if diff.is_target_only {
        return format!(
            "{}: drop it there, unless you added it",
            describe_difference(diff)
        );
    }
    let detail = match &diff.expected {
        Some(definition) if diff.found.is_none() => format!(" ({})", definition.replace('\n', " ")),
        _ => String::new(),
    };
    format!(
        "{}{detail}: not migrated, because it changed after the job was planned; apply the \
         change to the target manually, then check with `sterna verify`",
        describe_difference(diff)
    )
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
    match NameRule::ALL
        .into_iter()
        .find(|(_, rule)| spec.name_rule == Some(*rule))
    {
        Some((keyword, _)) => format!("{source} {target} --name-rule {keyword}"),
        None => format!("{source} {target}"),
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::job::Endpoint;

    #[test]
    fn recopy_remedy_is_a_valid_command() {
        let source = Endpoint::new("postgres://u@h/d?schema=s&sslmode=require");
        let spec = JobSpec::new("j", source, Endpoint::new("sqlite:/x.db"));
        let lost = ["a", "b"].map(|name| SchemaDifference {
            object: name.to_owned(),
            kind: "table".to_owned(),
            name: name.to_owned(),
            expected: Some("a table".to_owned()),
            found: None,
            is_target_only: false,
        });
        let failure = drift_failure(&lost, &[], &spec, false);
        let urls = "'postgres://u@h/d?schema=s&sslmode=require' sqlite:/x.db";
        let command = format!(
            "sterna clone {urls} -t '{{a,b}}' --target-mode recreate: copies only these \
             tables again; then verify all tables with sterna verify {urls}"
        );
        assert_eq!(failure.fixes, [command]);
    }
}
