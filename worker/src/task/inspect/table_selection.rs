//! Selects the job's tables by its include and exclude patterns, and handles partitions and child
//! tables that depend on unselected tables.

use common::base::error_code::Code;
use common::cdc::FollowMode;
use common::plan::naming;
use common::schema::inventory::Item;
use common::schema::inventory::reconcile::names_item;
use common::schema::table_hierarchy::TableHierarchy;
use common::schema::{Engine, SchemaObject, TableRef, TableSchema};
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Error, Result};

/// Returns a note for each exclude pattern that matches no table or object.
pub(crate) fn unmatched_exclude_notes(
    spec: &JobSpec,
    tables: &[TableSchema],
    (objects, items): (&[SchemaObject], &[Item]),
) -> Vec<String> {
    let names: Vec<String> = tables.iter().map(TableSchema::full_name).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let of_objects: Vec<&str> = objects
        .iter()
        .filter_map(|one| spec.excluding(one))
        .collect();
    let idle = spec.idle_excludes(&names).into_iter();
    let idle = idle.filter(|glob| !spec.moves_database_of_server() || glob.contains(' '));
    let idle = idle.filter(|glob| !of_objects.contains(&glob.as_str()));
    let idle = idle.filter(|glob| {
        !items
            .iter()
            .any(|it| it.name == *glob || names_item(glob, it))
    });
    idle.map(|glob| format!("exclude pattern {glob:?} has no effect: no source table matches it"))
        .collect()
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
    if spec.moves_database_of_server() && spec.reload.is_none() {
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
    let is_first = spec.purpose.is_migration() && spec.reload.is_none() && !spec.has_rows();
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
            naming::shell_word(&common::spec::job::exact_pattern(&parent_name))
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
    let Some(reload) = &spec.reload else {
        return Vec::new();
    };
    let parent_spec = JobSpec {
        include: reload.within.clone(),
        reload: None,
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
