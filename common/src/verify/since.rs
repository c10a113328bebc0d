//! Detects schema drift on the source since a job was planned, and builds the final verification's
//! notes and errors for missing objects and differing rows.

use std::collections::{BTreeMap, BTreeSet};

use crate::code::{Code, Failure};
use crate::id::TableNo;
use crate::job::JobSpec;
use crate::naming::{as_typed, is_helper};
use crate::pattern;
use crate::plan::{self, Plan, TablePlan};
use crate::remedy::{Action, Remedy, StepKind};
use crate::revision;
use crate::schema::{Catalog, There};
use crate::shell::shell_quoted;
use crate::task::Compared;
use crate::verify::plan::migration;
use crate::verify::{Difference, SchemaDifference, schema};

/// Maximum number of objects or rows listed in an error.
const NAMED_MAX: usize = 5;
/// The explanation of a reload command that includes dropped tables.
pub const AS_IT_IS: &str = "reloads those of these tables that still exist on the source, and the job continues";

/// Returns the differences between plan `before`, updated with the `altered` tables, and a plan
/// built `now`. Both use the same rules, so every difference is a change on the source.
pub fn changed(
    before: &Plan,
    altered: &BTreeMap<TableNo, TablePlan>,
    now: &Plan,
) -> Vec<SchemaDifference> {
    let tables = (0u32..).map(TableNo).zip(&before.tables);
    let tables: Vec<&TablePlan> = tables
        .map(|(no, table)| altered.get(&no).unwrap_or(table))
        .collect();
    let there = There {
        tables: tables.iter().map(|table| table.target.clone()).collect(),
        objects: revision::earlier(before).to_vec(),
    };
    let mut found = schema::differences(&now.target, true, &now.tables, &now.objects, &there);
    let present: BTreeSet<String> = { now.tables.iter() }
        .map(|table| table.source.full_name())
        .collect();
    for table in tables {
        let name = table.source.full_name();
        if !present.contains(&name) {
            found.push(gone("table", &name, &table.target.name));
        }
    }
    for object in there.objects.iter().filter(|one| !one.is_value()) {
        let same = |other: &crate::schema::SchemaObject| {
            other.kind == object.kind && other.name == object.name
        };
        if !now.objects.iter().any(same) {
            found.push(gone(&object.kind, &object.name, &object.name));
        }
    }
    found
}

/// Builds the difference for an object that was dropped on the source but still exists on the
/// target.
pub fn gone(kind: &str, object: &str, name: &str) -> SchemaDifference {
    SchemaDifference {
        object: object.to_owned(),
        kind: kind.to_owned(),
        name: name.to_owned(),
        expected: None,
        found: Some(format!("a {kind}")),
    }
}

/// Builds a plan from the source's current catalog.
pub fn replan(catalog: Catalog, spec: &JobSpec) -> Result<Plan, Failure> {
    plan::plan(catalog, &migration(spec), 0, 1)
}

/// Returns the source changes in `changed` that the target, whose objects are `there`, does not
/// reflect.
pub fn lacking(
    changed: Vec<SchemaDifference>,
    now: &Plan,
    alike: bool,
    there: &There,
) -> Vec<SchemaDifference> {
    let lacks = schema::differences(&now.target, alike, &now.tables, &now.objects, there);
    let is_there = |one: &SchemaDifference| match one.kind.as_str() {
        "table" => there.tables.iter().any(|table| table.name == one.name),
        kind => {
            { there.objects.iter() }.any(|object| object.kind == kind && object.name == one.name)
        }
    };
    let is_one = |one: &SchemaDifference| {
        lacks.iter().any(|other| other.is_about(one)) || (one.expected.is_none() && is_there(one))
    };
    changed.into_iter().filter(is_one).collect()
}

/// Compares the indexes, defaults, keys, checks, comments and options of `altered` tables with the
/// target. Their plans already match the source, whether or not the target was updated. Across
/// engines, only foreign keys are compared.
pub fn left(
    altered: &BTreeMap<TableNo, TablePlan>,
    now: &Plan,
    alike: bool,
    there: &There,
) -> Vec<SchemaDifference> {
    if altered.is_empty() {
        return Vec::new();
    }
    let names: BTreeSet<String> = { altered.values() }
        .map(|table| table.source.full_name())
        .collect();
    // Compare all tables, because a leftover foreign key may reference an unaltered one.
    let mut found = schema::differences(&now.target, alike, &now.tables, &[], there);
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
    let kinds = if alike { &kinds[..] } else { &kinds[..1] };
    found.retain(|one| kinds.contains(&one.kind.as_str()) && names.contains(&one.object));
    found
}

/// Describes a schema difference in one line.
fn said(one: &SchemaDifference) -> String {
    let SchemaDifference {
        object, kind, name, ..
    } = one;
    let what = if object == name || name.is_empty() || kind == "table" {
        format!("{kind} {object}")
    } else {
        format!("{kind} {name} of {object}")
    };
    match (&one.expected, &one.found) {
        (Some(_), None) => format!("{what} now exists on the source but is missing on the target"),
        (None, _) => format!("{what} was dropped on the source but still exists on the target"),
        (Some(now), Some(there)) => {
            let [now, there] = [now, there].map(|lines| lines.replace('\n', "; "));
            format!("{what} is now \"{now}\" on the source but \"{there}\" on the target")
        }
    }
}

/// Builds the report note for a schema change that was not migrated.
pub fn note(one: &SchemaDifference) -> String {
    let wanted = match &one.expected {
        Some(definition) if one.found.is_none() => format!(" ({})", definition.replace('\n', " ")),
        _ => String::new(),
    };
    format!(
        "{}{wanted}: not migrated, because it changed after the job was planned; apply the \
         change to the target manually, then check with `sterna verify`",
        said(one)
    )
}

/// Describes the first few differences in one line, with the number of remaining ones.
pub fn listed(all: &[SchemaDifference]) -> String {
    in_one_line(all.iter().map(said))
}

pub(super) fn in_one_line(mut all: impl ExactSizeIterator<Item = String>) -> String {
    let mut what: Vec<String> = all.by_ref().take(NAMED_MAX).collect();
    if all.len() > 0 {
        what.push(format!("{} more", all.len()));
    }
    what.join("; ")
}

/// Returns the changes that affect rows or values: tables and columns that one side lacks, and
/// changes to table hierarchies.
pub fn lost(changed: &[SchemaDifference], plan: &Plan, spec: &JobSpec) -> Vec<SchemaDifference> {
    let is_planned = |name: &str| plan.tables.iter().any(|one| one.source.full_name() == name);
    let is_lost = |one: &&SchemaDifference| {
        let of_rows = matches!(
            one.kind.as_str(),
            "table" | "partition" | "inheritance" | "column" | "generated"
        );
        // A shadow table left by an online schema change tool is only reported.
        let is_new = one.kind == "table" && one.found.is_none();
        let is_left = is_new && is_helper(&one.object, is_planned);
        // With `--allow-changing-source`, altered and dropped objects are tolerated, but objects
        // that the target lacks are not.
        let is_missing = one.expected.is_some() && one.found.is_none();
        of_rows && !is_left && (!spec.allow_changing_source || is_missing)
    };
    changed.iter().filter(is_lost).cloned().collect()
}

/// Builds the error for schema changes that affect data. `followed` is whether the job can reload a
/// table.
pub fn failure(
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
    let failure = Failure::new(code, listed(lost));
    let is_gone = |one: &&SchemaDifference| one.kind == "table" && one.expected.is_none();
    let names_of = |lost: Vec<&SchemaDifference>| {
        let names: BTreeSet<&str> = lost.iter().map(|one| one.object.as_str()).collect();
        Vec::from_iter(names).join(",")
    };
    let (gone, copied): (Vec<_>, Vec<_>) = lost.iter().partition(is_gone);
    // Dropping the table on the target would not help, because CDC would then stop at the DROP in
    // the log.
    if followed && !spec.shares_tables() && !gone.is_empty() {
        let reload = spec.reload_remedy(&names_of(lost.iter().collect()));
        return failure.remedy(reload.effect(AS_IT_IS));
    }
    let mut fixes = Vec::new();
    if !copied.is_empty() {
        fixes.push(before_proof(&names_of(copied), spec, followed));
    }
    if let Some(table) = gone.first() {
        let name = at_target(table, tables, spec);
        // Without CDC, a job cannot resume after its source has changed.
        let drop = format!("DROP TABLE {name} on the target");
        fixes.push(if followed {
            Remedy::on_target(drop).then(Action::Resume)
        } else {
            Remedy::on_target(format!("{drop}, then run sterna verify {}", ends(spec)))
                .effect("the job has not verified any table")
        });
    }
    fixes.into_iter().fold(failure, Failure::remedy)
}

/// Returns a table's quoted and qualified target name, so that a suggested statement cannot hit
/// another table.
fn at_target(table: &SchemaDifference, tables: &[TablePlan], spec: &JobSpec) -> String {
    let planned = { tables.iter() }.find(|plan| plan.source.full_name() == table.object);
    let schema = planned.and_then(|plan| plan.target.schema.as_ref());
    let quoted = |name: &String| match spec.target.engine() {
        Some(engine) => engine.facts().lexis.quoted(name),
        None => name.clone(),
    };
    Vec::from_iter(schema.into_iter().chain([&table.name]).map(quoted)).join(".")
}

/// Returns the remedy that copies `tables`, a comma-separated list of names, again.
pub fn again(tables: &str, spec: &JobSpec, followed: bool) -> String {
    if followed {
        return spec.reload_advice(tables);
    }
    // `sterna clone -t` treats a comma as a separator only inside braces.
    let mut tables = pattern::escape(tables);
    if tables.contains(',') {
        tables = format!("{{{tables}}}");
    }
    let tables = shell_quoted(&tables);
    let ends = ends(spec);
    format!("sterna clone {ends} -t {tables} --target-mode recreate: copies only these tables again")
}

/// Returns the remedy that copies tables again for a job that failed before verification. Without
/// CDC that is a new job, which verifies only these tables.
fn before_proof(tables: &str, spec: &JobSpec, followed: bool) -> Remedy {
    if followed {
        return spec.reload_remedy(tables);
    }
    let again = again(tables, spec, followed);
    let ends = ends(spec);
    let step =
        format!("{again}; then verify all tables with sterna verify {ends}");
    Remedy::new(StepKind::RecreateTables, step)
}

/// Returns the source and target URLs as shell arguments.
fn ends(spec: &JobSpec) -> String {
    let [source, target] = [&spec.source, &spec.target].map(|end| as_typed(&end.url));
    format!("{source} {target}")
}

/// Builds the error for row differences that no pending change explains.
pub fn differences(table: &str, compared: &Compared, spec: &JobSpec) -> Failure {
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
    let keys: Vec<String> = compared.listed.iter().take(NAMED_MAX).map(key).collect();
    if !keys.is_empty() {
        what.push_str(&format!("; for example: {}", keys.join("; ")));
    }
    let ends = ends(spec);
    let selection = shell_quoted(&pattern::escape(table));
    let repair = format!(
        "or run sterna verify {ends} -t {selection} --plan repair.json, apply that plan with `sterna repair`"
    );
    Failure::new(Code::Differences, what)
        .remedy(spec.reload_remedy(table))
        .remedy(Remedy::on_target(repair).then(Action::Resume))
}

fn key(row: &Difference) -> String {
    let cells = row.key.iter().map(|(column, value)| match value {
        Some(value) => format!("{column} = {value}"),
        None => format!("{column} is NULL"),
    });
    cells.collect::<Vec<String>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::Endpoint;

    #[test]
    fn the_command_that_copies_tables_anew_does_so() {
        let source = Endpoint::new("postgres://u@h/d?schema=s&sslmode=require");
        let spec = JobSpec::new("j", source, Endpoint::new("sqlite:/x.db"));
        let lost = ["a", "b"].map(|name| SchemaDifference {
            object: name.to_owned(),
            kind: "table".to_owned(),
            name: name.to_owned(),
            expected: Some("a table".to_owned()),
            found: None,
        });
        let failure = failure(&lost, &[], &spec, false);
        let ends = "'postgres://u@h/d?schema=s&sslmode=require' sqlite:/x.db";
        let command = format!(
            "sterna clone {ends} -t '{{a,b}}' --target-mode recreate: copies only these \
             tables again; then verify all tables with sterna verify {ends}"
        );
        assert_eq!(failure.fixes, [command]);
    }
}
