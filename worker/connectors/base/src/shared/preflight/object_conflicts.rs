//! Errors for existing target objects (views, triggers, routines, events, sequences) that have the
//! name of a migrated object but a different definition or type. All engines use these messages.

use std::collections::BTreeMap;

use common::base::error_code::Code;
use common::base::remedy::{Remedy, StepKind};
use common::plan::naming::shell_word;
use common::schema::SchemaObject;
use common::spec::job;

use super::check_result_builders::format_name_list;
use crate::{Error, Result};

const NAMES_SHOWN_MAX: usize = 10;

/// Returns the error for target objects whose definitions differ from the source's, with the
/// statements that drop them.
pub fn object_conflict_error(others: &[&SchemaObject]) -> Error {
    let shown = others.iter().take(NAMES_SHOWN_MAX);
    let shown = shown.map(|object| format!("{} {}", object.kind, object.name));
    let mut what = shown.collect::<Vec<_>>().join(", ");
    if others.len() > NAMES_SHOWN_MAX {
        what.push_str(&format!(" and {} more", others.len() - NAMES_SHOWN_MAX));
    }
    what.push_str(match others {
        [_] => " already exists on the target with a different definition",
        _ => " already exist on the target with different definitions",
    });

    let mut error = Error::permanent(Code::TargetNotEmpty, what);
    let drops = others.iter().take(NAMES_SHOWN_MAX);
    let drops = drops.flat_map(|object| &object.undo);
    let fixes = drops.map(|drop| format!("{drop} -- on the target"));
    error.failure.fixes.extend(fixes);
    let recreate = "--target-mode recreate: drops these objects and the job's tables, and recreates them \
         from the source";
    error.failure = error
        .failure
        .remedy(Remedy::new(StepKind::RecreateTables, recreate));
    error
}

/// A target object with the name of a migrated object but a different type, such as a table that
/// the source has replaced with a view.
pub struct KindConflict<'a> {
    pub source_object: &'a SchemaObject,
    /// The type of the target object as the server names it, such as "table".
    pub kind: String,
    /// The statement that drops the target object regardless of its dependents.
    pub drop_sql: String,
}

/// Returns, keyed by name, the `objects` that share a namespace with tables: views, materialized
/// views and sequences.
pub fn relations_by_name(objects: &[SchemaObject]) -> BTreeMap<&str, &SchemaObject> {
    let kinds = ["view", "materialized view", "sequence"];
    let relations = objects
        .iter()
        .filter(|object| kinds.contains(&object.kind.as_str()));
    relations
        .map(|object| (object.name.as_str(), object))
        .collect()
}

/// Finds target objects that have the name of one of the given relations but a different type.
///
/// Each row holds a name, a type and an SQL name. The callback builds a DROP statement from the
/// upper-case type and the SQL name.
pub fn find_kind_conflicts<'a>(
    relations: &BTreeMap<&str, &'a SchemaObject>,
    rows: &[Vec<Option<String>>],
    removal: impl Fn(&str, &str) -> String,
) -> Vec<KindConflict<'a>> {
    let conflict = |row: &Vec<Option<String>>| {
        let [Some(name), Some(kind), Some(called)] = row.as_slice() else {
            return None;
        };
        let object = relations
            .get(name.as_str())
            .filter(|object| object.kind != *kind)?;
        Some(KindConflict {
            source_object: object,
            kind: kind.clone(),
            drop_sql: removal(&kind.to_uppercase(), called),
        })
    };
    rows.iter().filter_map(conflict).collect()
}

/// Rejects target objects of a conflicting type. No target mode drops them, not even `recreate`,
/// because they may contain rows that the job would not restore.
///
/// # Errors
///
/// Returns [`Code::TargetNotEmpty`] unless the list is empty.
pub fn reject_kind_conflicts(found: &[KindConflict<'_>]) -> Result<()> {
    if found.is_empty() {
        return Ok(());
    }
    let messages = |KindConflict {
                        source_object: object,
                        kind,
                        ..
                    }: &KindConflict<'_>| {
        format!(
            "{} is a {kind} on the target and a {} on the source",
            object.name, object.kind
        )
    };
    let messages: Vec<String> = found.iter().map(messages).collect();
    let mut error = Error::permanent(Code::TargetNotEmpty, format_name_list(&messages));
    let removals: Vec<&str> = found
        .iter()
        .map(|conflict| conflict.drop_sql.as_str())
        .collect();
    let exclusions = |conflict: &KindConflict<'_>| {
        format!(
            "-x {}",
            shell_word(&job::exact_pattern(&conflict.source_object.title()))
        )
    };
    let exclusions: Vec<String> = found.iter().map(exclusions).collect();
    error.failure.add_remedies([
        Remedy::on_target(format!(
            "-- if these objects and their rows are no longer needed, run on the target: {}",
            removals.join("; ")
        )),
        Remedy::new(
            StepKind::ExcludeTable,
            format!("-- or exclude the source objects: {}", exclusions.join(" ")),
        ),
    ]);
    Err(error)
}
