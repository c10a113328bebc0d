//! Selects the job's tables by its include and exclude patterns, and handles partitions and child
//! tables that depend on unselected tables.

use common::base::did_you_mean::closest_match;
use common::base::error_code::{Code, Failure};
use common::base::glob_pattern::is_literal;
use common::cdc::FollowMode;
use common::plan::{Plan, naming};
use common::schema::inventory::reconcile::names_item;
use common::schema::inventory::{Inventory, Item};
use common::schema::table_hierarchy::TableHierarchy;
use common::schema::{Engine, SchemaObject, TableRef, TableSchema};
use common::spec::job::JobPurpose;
use common::spec::job::{JobSpec, exact_pattern};
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Error, Inspection, Result};

pub(crate) const IDLE_EXCLUSION_FIX: &str = "correct the name, and give each table its own -x; for a \
    table that the source may lack, use a pattern such as -x '{NAME}'";

/// Returns whether the user has just chosen the job's tables, and it has not inherited them from
/// another job, whose excluded tables may since have been dropped.
pub(crate) fn is_new_migration(spec: &JobSpec) -> bool {
    spec.is_users_copy() && !spec.continues_tables() && spec.since().is_none()
}

/// Fails with all exclusions that would not have their effect. Adds notes about those that may have none.
pub(crate) fn check_exclusions(
    spec: &JobSpec,
    [source, target]: [&Inspection; 2],
    inventory: &Inventory,
    notes: &mut Vec<String>,
) -> Result<()> {
    let idle = idle_exclusions(spec, &source.tables, (&source.objects, &inventory.items));
    let mut failures = judge_idle_exclusions(spec, idle, [&source.tables, &target.tables], notes);
    if is_new_migration(spec) || spec.is_reload() {
        let engines = (source.facts.engine, target.facts.engine);
        failures.extend(excluded_partitions(spec, engines, &source.tables));
        failures.extend(revealing_tables(spec, source.facts.engine, &source.tables));
    }
    refuse_all(failures)
}

/// Fails if a running job would read an excluded table partition among `all` tables of the source.
pub(crate) fn ensure_partitions_included(
    spec: &JobSpec,
    plan: &Plan,
    all: &[TableSchema],
) -> Result<()> {
    let engines = (plan.source.engine, plan.target.engine);
    refuse_all(excluded_partitions(spec, engines, all))
}

/// Fails with the code of the first of `failures`, and the descriptions and fixes of all.
fn refuse_all(failures: Vec<Failure>) -> Result<()> {
    let combined = failures.into_iter().reduce(|mut all, next| {
        all.what = format!("{}\n{}", all.what, next.what);
        all.fixes.extend(next.fixes);
        all.fixes.sort();
        all.fixes.dedup();
        all
    });
    combined.map(Error::refused).map_or(Ok(()), Err)
}

/// Returns a failure for each excluded table partition whose rows the job reads through its root.
fn excluded_partitions(
    spec: &JobSpec,
    (from, to): (Engine, Engine),
    all: &[TableSchema],
) -> Vec<Failure> {
    if from == to || spec.exclude.is_empty() || all.iter().all(|table| table.member.is_none()) {
        return Vec::new();
    }
    let (chosen, hierarchy) = (spec.choose(from, all), TableHierarchy::new(from, all));
    let failure = |at: usize| {
        let root = all[hierarchy.line(at).skip(1).last()?].full_name();
        let checked = spec.ensure_partition_included(&all[at].full_name(), &root);
        checked.err().filter(|_| chosen.contains(&root))
    };
    (0..all.len()).filter_map(failure).collect()
}

/// Returns a failure for each selected table that would reveal the rows of an excluded table, or the
/// values that another table hides.
fn revealing_tables(spec: &JobSpec, engine: Engine, all: &[TableSchema]) -> Vec<Failure> {
    let (hiding, mut failures) = (spec.tables_with_hidden_data(), Vec::new());
    if !spec.hides_related_data() || (spec.exclude.is_empty() && hiding.is_empty()) {
        return failures;
    }
    let (chosen, hierarchy) = (spec.choose(engine, all), TableHierarchy::new(engine, all));
    let names = Vec::from_iter(all.iter().map(TableSchema::full_name));
    let named = spec.reload().map_or(&spec.include, |reload| &reload.within);
    let mut refuse = |what: String, fix: &str| {
        failures.push(Failure::new(Code::UnsupportedTable, what).fix(fix));
    };
    for (at, name) in names.iter().enumerate() {
        if !chosen.contains(name) {
            continue;
        }
        let mut ancestors = hierarchy.ancestors(at).into_iter().map(|at| &names[at]);
        if let Some(parent) = ancestors.find(|parent| spec.excludes(parent))
            && !named.contains(&exact_pattern(name))
        {
            refuse(
                format!(
                    "table {name} inherits from the excluded table {parent}, and holds some of its rows"
                ),
                "exclude this table too, or name it exactly with -t (add -t '*' to keep the other tables)",
            );
        }
        let is_hidden = |table: &String| hiding.contains(table.as_str());
        let mut members = engine.dialect().merged_tables(&all[at]).into_iter();
        if let Some(member) = members.find(|member| {
            spec.excludes(member)
                || is_hidden(member)
                || (is_hidden(name) && chosen.contains(member))
        }) {
            refuse(
                format!(
                    "MERGE table {name} has the rows of {member}, but a rule or exclusion hides data in only one of them"
                ),
                "exclude the MERGE table with -x, and give the rules to its members",
            );
        }
    }
    failures
}

/// Returns the exclude patterns that match no table, object or inventory item of a source.
pub(crate) fn idle_exclusions(
    spec: &JobSpec,
    tables: &[TableSchema],
    (objects, items): (&[SchemaObject], &[Item]),
) -> Vec<String> {
    let names = Vec::from_iter(tables.iter().map(TableSchema::full_name));
    let mut idle = spec.idle_excludes(&Vec::from_iter(names.iter().map(String::as_str)));
    let of_objects = Vec::from_iter(objects.iter().filter_map(|object| spec.excluding(object)));
    idle.retain(|glob| {
        let is_named = |item: &Item| item.name == *glob || names_item(glob, item);
        !of_objects.contains(&glob.as_str()) && !items.iter().any(is_named)
    });
    idle
}

/// Returns a failure for each plain name among the `idle` patterns of a new job, because a typo would
/// copy the table. Adds a note for each other pattern, unless it matches a table of the target.
fn judge_idle_exclusions(
    spec: &JobSpec,
    idle: Vec<String>,
    tables: [&[TableSchema]; 2],
    notes: &mut Vec<String>,
) -> Vec<Failure> {
    let [source, target] =
        tables.map(|tables| Vec::from_iter(tables.iter().map(TableSchema::full_name)));
    let [source, target] =
        [&source, &target].map(|names| Vec::from_iter(names.iter().map(String::as_str)));
    let (idle_on_target, mut failures) = (spec.idle_excludes(&target), Vec::new());
    // The checks of these groups search the sources of all members.
    let is_strict = is_new_migration(spec) && !spec.moves_database_of_server() && !spec.is_merged();
    for glob in idle {
        let what = format!("exclude pattern {glob:?} has no effect: no source table matches it");
        if is_strict && is_literal(&glob) {
            let hint = closest_match(&glob, &source).map(|name| format!("; did you mean {name}?"));
            let failure = Failure::new(Code::NoTableMatches, what + &hint.unwrap_or_default());
            failures.push(failure.fix(IDLE_EXCLUSION_FIX));
        } else if idle_on_target.contains(&glob)
            && (!spec.moves_database_of_server() || glob.contains(' '))
        {
            notes.push(what);
        }
    }
    failures
}

/// Returns the source tables that the job selects. Fails if an include pattern matches nothing or
/// there is nothing to copy. `migrated` is the number of other objects to migrate, since a database
/// may contain only views or routines.
pub(crate) fn select_tables(
    spec: &JobSpec,
    engine: Engine,
    tables: Vec<TableSchema>,
    migrated: usize,
) -> Result<Vec<TableSchema>> {
    let all: Vec<String> = tables.iter().map(TableSchema::full_name).collect();
    let names: Vec<&str> = all.iter().map(String::as_str).collect();
    let (chosen, (_, unmatched)) = (spec.choose(engine, &tables), spec.select(&names));
    if spec.since().is_some() {
        // The changes up to the removal of the last table must still be backed up.
        return Ok(filter_selected(spec, engine, tables));
    }
    if spec.moves_database_of_server() && !spec.is_reload() {
        // An empty database moves too, and a pattern may be meant for another database.
        return Ok(filter_selected(spec, engine, tables));
    }
    if !unmatched.is_empty() && (!spec.continues_tables() || chosen.is_empty()) {
        let available = if all.is_empty() {
            "no tables".to_owned()
        } else {
            format_name_list(&all)
        };
        let unmatched = unmatched.join(", ");
        let what = format!("no source table matches {unmatched}; the source contains {available}");
        return Err(Error::permanent(Code::NoTableMatches, what));
    }
    if tables.is_empty() && migrated == 0 {
        let what = "the source contains no tables and no other objects that can be migrated to this \
             target";
        return Err(Error::permanent(Code::NothingToCopy, what));
    }
    if tables.is_empty() && spec.follow == FollowMode::Live {
        let what = "the source contains no tables to replicate; copy its other objects without \
             --follow";
        return Err(Error::permanent(Code::NothingToCopy, what));
    }
    if chosen.is_empty() && !tables.is_empty() {
        let what = format!("all source tables ({}) are excluded", tables.len());
        return Err(Error::permanent(Code::NoTableMatches, what));
    }
    Ok(filter_selected(spec, engine, tables))
}

/// Returns the source tables that the job selects, and allows patterns that match nothing, since
/// their tables may have been dropped.
pub(crate) fn filter_selected(
    spec: &JobSpec,
    engine: Engine,
    mut tables: Vec<TableSchema>,
) -> Vec<TableSchema> {
    let chosen = spec.choose(engine, &tables);
    tables.retain(|table| chosen.contains(&table.full_name()));
    tables
}

/// Fails if a selected partition or child table has a parent that is neither selected nor on the
/// target. `all` lists the source's tables and `existing` the target's.
pub(crate) fn ensure_parents_exist(
    spec: &JobSpec,
    from: Engine,
    to: Engine,
    all: &[TableSchema],
    existing: &[TableSchema],
) -> Result<()> {
    let is_first = spec.is_initial_copy();
    if !is_first || spec.target.is_archive() {
        return Ok(());
    }
    let (chosen, hierarchy) = (spec.choose(from, all), TableHierarchy::new(from, all));
    for (at, table) in all.iter().enumerate() {
        let name = table.full_name();
        // Without its native DDL, an inheritance child is created as a standalone table.
        let is_alone = from != to || spec.rules.iter().any(|rule| rule.table == name);
        if !chosen.contains(&name) || (table.member.is_none() && is_alone) {
            continue;
        }
        let is_missing = |parent: &&TableSchema| {
            let target = naming::target_table_ref(spec, parent, from, to);
            !chosen.contains(&parent.full_name())
                && existing.iter().all(|other| other.place() != target)
        };
        let Some(parent) = hierarchy.above(at).map(|at| &all[at]).find(is_missing) else {
            continue;
        };
        let (relation, others) = match table.member {
            Some(_) => (
                "is a partition of",
                " and exclude its other partitions with -x",
            ),
            None => ("inherits from", " too, or exclude both tables with -x"),
        };
        let parent_name = parent.full_name();
        let what = format!(
            "table {name} {relation} {parent_name}, which is not selected for copying and does not exist \
             on the target"
        );
        let mut error = Error::permanent(Code::UnsupportedTable, what);
        let fix = format!(
            "select the parent table with -t {}{others}",
            naming::shell_word(&exact_pattern(&parent_name))
        );
        error.failure.fixes.push(fix);
        return Err(error);
    }
    Ok(())
}

/// Returns the names of all tables of the job to which a reload belongs. Empty if the job is not a
/// reload.
pub(crate) fn parent_job_tables(
    spec: &JobSpec,
    engine: Engine,
    tables: &[TableSchema],
) -> Vec<TableRef> {
    let Some(reload) = spec.reload() else {
        return Vec::new();
    };
    let parent_spec = JobSpec {
        include: reload.within.clone(),
        purpose: JobPurpose::Migrate,
        ..spec.clone()
    };
    let chosen = parent_spec.choose(engine, tables);
    let chosen = { tables.iter() }.filter(|table| chosen.contains(&table.full_name()));
    chosen.map(TableSchema::place).collect()
}

#[cfg(test)]
mod tests {
    use common::spec::job::Endpoint;

    use super::*;

    fn table(name: &str) -> TableSchema {
        TableSchema {
            name: name.to_owned(),
            ..TableSchema::default()
        }
    }

    fn spec(include: &[&str]) -> JobSpec {
        let mut spec = JobSpec::new("j", Endpoint::new("sqlite:a"), Endpoint::new("sqlite:b"));
        spec.include = include.iter().map(|glob| (*glob).to_owned()).collect();
        spec
    }

    #[test]
    fn only_a_plain_exclusion_must_match() {
        let (source, target) = ([table("secrets")], [table("theirs")]);
        for (pattern, notes) in [
            ("secrets", Some(0)),
            ("theirs", None),
            ("{theirs}", Some(0)),
            ("{later}", Some(1)),
            ("*_tmp", Some(1)),
            ("Secrets", None),
            ("secrets,theirs", None),
        ] {
            let mut spec = spec(&[]);
            spec.exclude = vec![pattern.to_owned()];
            let (idle, mut found) = (idle_exclusions(&spec, &source, (&[], &[])), Vec::new());
            let failures = judge_idle_exclusions(&spec, idle, [&source, &target], &mut found);
            assert_eq!(
                failures.is_empty().then_some(found.len()),
                notes,
                "{pattern}"
            );
        }
    }

    #[test]
    fn a_merge_table_does_not_reveal_an_excluded_member() {
        let merged = TableSchema {
            native_key: Some("ENGINE=MRG_MyISAM UNION=(`a)`,`old`.`b`) COMMENT='x'".to_owned()),
            ..table("merged")
        };
        let tables = [merged, table("a)"), table("b")];
        for (pattern, holds) in [
            ("a)", false),
            ("old.b", false),
            ("b", true),
            ("merged", true),
        ] {
            let mut spec = spec(&[]);
            spec.exclude = vec![pattern.to_owned()];
            let found = revealing_tables(&spec, Engine::Mysql, &tables);
            assert_eq!(found.is_empty(), holds, "{pattern}");
            spec.has_earlier_defaults = true;
            assert!(revealing_tables(&spec, Engine::Mysql, &tables).is_empty());
        }
    }

    #[test]
    fn unmatched_patterns_are_reported() {
        let tables = || vec![table("orders"), table("users")];
        let chosen =
            select_tables(&spec(&["ord*"]), Engine::Sqlite, tables(), 0).expect("one matches");
        assert_eq!(chosen.len(), 1);
        let error = select_tables(&spec(&["ord*", "nope*"]), Engine::Sqlite, tables(), 0)
            .expect_err("one pattern matches nothing");
        assert_eq!(error.failure.code, Code::NoTableMatches);
        assert!(error.failure.what.contains("nope*"), "{error}");
        let error =
            select_tables(&spec(&[]), Engine::Sqlite, Vec::new(), 0).expect_err("nothing there");
        assert_eq!(error.failure.code, Code::NothingToCopy);
        let views = select_tables(&spec(&[]), Engine::Sqlite, Vec::new(), 2)
            .expect("a database with only views can be migrated");
        assert!(views.is_empty());
    }
}
