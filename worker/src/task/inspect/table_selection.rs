//! Selects the job's tables by its include and exclude patterns, and handles partitions and child
//! tables that depend on unselected tables.

use common::base::did_you_mean::closest_match;
use common::base::error_code::{Code, Failure};
use common::base::glob_pattern::is_literal;
use common::cdc::FollowMode;
use common::plan::naming;
use common::schema::inventory::reconcile::names_item;
use common::schema::inventory::{Inventory, Item};
use common::schema::table_hierarchy::TableHierarchy;
use common::schema::{Engine, SchemaObject, TableRef, TableSchema};
use common::spec::job::{JobSpec, exact_pattern};
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Error, Inspection, Result};

/// Returns whether the user has just chosen the job's tables, and it has not inherited them from
/// another job, whose excluded tables may since have been dropped.
pub(crate) fn is_new_migration(spec: &JobSpec) -> bool {
    spec.purpose.is_migration()
        && !spec.continues_tables()
        && spec.since().is_none()
        && spec.reverse.is_none()
}

/// Fails if an exclusion would not have its effect. Adds notes about those that may have none.
pub(crate) fn check_exclusions(
    spec: &JobSpec,
    [source, target]: [&Inspection; 2],
    inventory: &Inventory,
    notes: &mut Vec<String>,
) -> Result<()> {
    let engines = (source.facts.engine, target.facts.engine);
    ensure_exclusions_hold(spec, engines, &source.tables)?;
    let objects = (&source.objects[..], &inventory.items[..]);
    notes.extend(unmatched_exclude_notes(
        spec,
        [&source.tables, &target.tables],
        objects,
    )?);
    Ok(())
}

/// Fails if a selected table would reveal rows that the job excludes or values that it hides. `all`
/// lists the source's tables, including table partitions.
fn ensure_exclusions_hold(
    spec: &JobSpec,
    (from, to): (Engine, Engine),
    all: &[TableSchema],
) -> Result<()> {
    let hiding = spec.tables_with_hidden_data();
    let is_checked = is_new_migration(spec) || (spec.reload.is_some() && spec.reverse.is_none());
    if !is_checked || (spec.exclude.is_empty() && hiding.is_empty()) {
        return Ok(());
    }
    let (chosen, hierarchy) = (spec.choose(from, all), TableHierarchy::new(from, all));
    let names = Vec::from_iter(all.iter().map(TableSchema::full_name));
    let named = spec
        .reload
        .as_ref()
        .map_or(&spec.include, |reload| &reload.within);
    let refuse = |what: String, fix: &str| {
        Err(Error::refused(
            Failure::new(Code::UnsupportedTable, what).fix(fix),
        ))
    };
    for (at, name) in names.iter().enumerate() {
        let root = &names[hierarchy.line(at).last().unwrap_or(at)];
        if from != to && root != name && chosen.contains(root) && spec.excludes(name) {
            return refuse(
                format!(
                    "table partition {name} cannot be excluded: between engines, all rows of {root} are read through that table"
                ),
                "give the partitioned table a row filter instead (docs/guides/transform.md), or exclude it",
            );
        }
        if !chosen.contains(name) {
            continue;
        }
        let mut ancestors = hierarchy.ancestors(at).into_iter().map(|at| &names[at]);
        if let Some(parent) = ancestors.find(|parent| spec.excludes(parent))
            && !named.contains(&exact_pattern(name))
        {
            return refuse(
                format!(
                    "table {name} inherits from the excluded table {parent}, and holds some of its rows"
                ),
                "exclude this table too, or name it exactly with -t (add -t '*' to keep the other tables)",
            );
        }
        let is_hidden = |table: &String| hiding.contains(table.as_str());
        let mut members = from.dialect().merged_tables(&all[at]).into_iter();
        if let Some(member) = members.find(|member| {
            spec.excludes(member)
                || is_hidden(member)
                || (is_hidden(name) && chosen.contains(member))
        }) {
            return refuse(
                format!(
                    "MERGE table {name} has the rows of {member}, but a rule or exclusion hides data in only one of them"
                ),
                "exclude the MERGE table with -x, and give the rules to its members",
            );
        }
    }
    Ok(())
}

/// Returns a note for each exclude pattern that matches no table or object of the source, and no table
/// of the target. Fails if it is a plain name in a new job, because a typo would copy the table.
fn unmatched_exclude_notes(
    spec: &JobSpec,
    tables: [&[TableSchema]; 2],
    (objects, items): (&[SchemaObject], &[Item]),
) -> Result<Vec<String>> {
    let names = Vec::from_iter(tables.into_iter().flatten().map(TableSchema::full_name));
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
    // In these groups, the pattern may be meant for another member's source.
    let is_strict = is_new_migration(spec) && !spec.moves_database_of_server() && !spec.is_merged();
    let describe = |glob: String| {
        let what = format!("exclude pattern {glob:?} has no effect: no source table matches it");
        if !is_strict || !is_literal(&glob) {
            return Ok(what);
        }
        let hint = closest_match(&glob, &names).map(|name| format!("; did you mean {name}?"));
        let fix = "correct the name, and give each table its own -x; for a table that may be absent, \
                   use a pattern such as -x '{NAME}'";
        let failure = Failure::new(Code::NoTableMatches, what + &hint.unwrap_or_default());
        Err(Error::refused(failure.fix(fix)))
    };
    idle.map(describe).collect()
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
    fn only_a_plain_exclusion_must_match() {
        let (source, target) = ([table("secrets")], [table("theirs")]);
        for (pattern, notes) in [
            ("secrets", Some(0)),
            ("theirs", Some(0)),
            ("{later}", Some(1)),
            ("*_tmp", Some(1)),
            ("Secrets", None),
            ("secrets,theirs", None),
        ] {
            let mut spec = spec(&[]);
            spec.exclude = vec![pattern.to_owned()];
            let found = unmatched_exclude_notes(&spec, [&source, &target], (&[], &[]));
            assert_eq!(found.ok().map(|notes| notes.len()), notes, "{pattern}");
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
            let found = ensure_exclusions_hold(&spec, (Engine::Mysql, Engine::Mysql), &tables);
            assert_eq!(found.is_ok(), holds, "{pattern}");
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
