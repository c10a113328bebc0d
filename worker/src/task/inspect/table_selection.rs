//! Selects the job's tables by its include and exclude patterns, and handles partitions, child
//! tables and foreign keys that depend on unselected tables.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::cdc::{FollowMode, foreign_key_cascade};
use common::plan::naming;
use common::plan::unlogged_cascades::other_database_note;
use common::schema::inventory::Item;
use common::schema::inventory::reconcile::names_item;
use common::schema::table_hierarchy::TableHierarchy;
use common::schema::{Engine, SchemaObject, TableSchema};
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Error, Result};

/// Returns a note for each exclude pattern that matches no table or object.
pub fn unmatched_exclude_notes(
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
pub fn select_tables(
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
pub fn filter_selected(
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
pub fn ensure_parents_exist(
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
pub fn parent_job_tables(spec: &JobSpec, engine: Engine, tables: &[TableSchema]) -> Vec<String> {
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
    chosen.map(|table| table.name.clone()).collect()
}

/// Returns the lower-case names of the tables that foreign keys may reference. Case is ignored
/// because some engines ignore it; a key kept by mistake fails later with a specific error.
fn lowercase_table_names(tables: &[TableSchema], others: &[String]) -> BTreeSet<String> {
    let names = tables.iter().map(|table| &table.name).chain(others);
    names.map(|name| name.to_lowercase()).collect()
}

/// Returns the tables with a cascading foreign key to a table outside the job, or `None` if no
/// cascade can change any of `tables`. `notes` are those of the source's inspection.
pub fn external_cascades(
    tables: &[TableSchema],
    others: &[String],
    notes: &[String],
) -> Option<Vec<String>> {
    let (names, notes) = (
        lowercase_table_names(tables, others),
        BTreeSet::from_iter(notes),
    );
    let mut children: Option<Vec<String>> = None;
    for table in tables {
        let mut is_external = notes.contains(&other_database_note(&table.name));
        for key in &table.foreign_keys {
            if foreign_key_cascade::cascading_clause(key).is_some() {
                children.get_or_insert_default();
                is_external |= !names.contains(&key.references_table.to_lowercase());
            }
        }
        if is_external {
            children.get_or_insert_default().push(table.full_name());
        }
    }
    children
}

/// Removes the foreign keys that reference tables outside the job. Returns a note for each.
pub fn remove_dangling_keys(tables: &mut [TableSchema], others: &[String]) -> Vec<String> {
    let names = lowercase_table_names(tables, others);
    let mut notes = Vec::new();
    for table in tables {
        let name = table.name.clone();
        table.foreign_keys.retain(|key| {
            let is_copied = names.contains(&key.references_table.to_lowercase());
            if !is_copied {
                notes.push(format!(
                    "foreign key {} of {name} references {}, which is not copied: the foreign \
                     key is not created",
                    key.name, key.references_table
                ));
            }
            is_copied
        });
    }
    notes
}

#[cfg(test)]
mod tests {
    use common::schema::ForeignKey;
    use common::spec::job::Endpoint;

    use super::*;

    fn table(name: &str, references: &[&str]) -> TableSchema {
        let key = |to: &&str| ForeignKey {
            deferred: false,
            references_schema: None,
            native: None,
            name: format!("{name}_{to}"),
            columns: vec!["a".to_owned()],
            references_table: (*to).to_owned(),
            references_columns: vec!["a".to_owned()],
            on_delete: "NO ACTION".to_owned(),
            on_update: "NO ACTION".to_owned(),
        };
        TableSchema {
            name: name.to_owned(),
            foreign_keys: references.iter().map(key).collect(),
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
        let tables = || vec![table("orders", &[]), table("users", &[])];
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

    #[test]
    fn foreign_key_to_an_unselected_table_is_removed_with_a_note() {
        let mut tables = vec![
            table("orders", &["Users", "regions"]),
            table("users", &["users"]),
        ];
        let notes = remove_dangling_keys(&mut tables, &[]);
        assert_eq!(notes.len(), 1);
        assert!(notes[0].contains("regions"), "{notes:?}");
        assert_eq!(tables[0].foreign_keys.len(), 1);
        assert_eq!(tables[1].foreign_keys.len(), 1);
    }
}
