//! Names the views, routines, triggers and foreign keys that use a table that a switch leaves behind.
//!
//! Definitions are matched by name, because catalogs do not record what a routine's body uses. A column
//! that is named like such a table therefore also matches.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::plan::preflight_result::Check;
use common::schema::access_limits::is_routine;
use common::schema::table_index::TableIndex;
use common::schema::{SchemaObject, TableSchema};
use common::spec::job::JobSpec;
use connector_base::Role;
use connector_base::shared::preflight::check_result_builders::format_name_list;

use super::endpoint::CutoverEndpoint;

/// `spec` reads the `old` side, and `unreplicated` has the full names of the tables.
pub(super) async fn check(
    old: &CutoverEndpoint,
    spec: &JobSpec,
    unreplicated: &[&str],
) -> Option<Check> {
    let warning = |code: Code, found: String| {
        Check::warning("objects-left-behind", old.work.end, code, found)
    };
    let seen = match old.connector.inspect(Role::Source, spec).await {
        Ok(seen) => seen,
        Err(error) => {
            let impact = "could not check for objects that use tables that are not replicated";
            return Some(warning(error.failure.code, error.failure.what).means(impact));
        }
    };
    let unreplicated = BTreeSet::from_iter(unreplicated.iter().copied());
    let mut titles = find_objects(&seen.tables, &seen.objects, &unreplicated);
    let present = TableIndex::new(&seen.tables);
    for table in &old.work.tables {
        let current = present.get(&table.schema, &table.name);
        for key in current.iter().flat_map(|table| &table.foreign_keys) {
            if unreplicated.contains(key.parent().to_string().as_str()) {
                titles.push(format!("foreign key {} on {}", key.name, table.full_name()));
            }
        }
    }
    if titles.is_empty() {
        return None;
    }
    let found = format!(
        "objects that refer to tables that are not replicated: {}",
        format_name_list(&titles)
    );
    let check = warning(Code::SchemaDrift, found)
        .means("these objects may be missing or fail on the new side");
    Some(check.fix("-- copy the tables that applications need, then create these objects there"))
}

/// Returns the titles of the objects that name an `unreplicated` table, or a view above one.
fn find_objects(
    tables: &[TableSchema],
    objects: &[SchemaObject],
    unreplicated: &BTreeSet<&str>,
) -> Vec<String> {
    let mut missing: BTreeSet<String> = BTreeSet::new();
    for table in tables {
        if unreplicated.contains(table.full_name().as_str()) {
            missing.extend(longest_word(&table.name));
        }
    }
    let mut remaining = Vec::from_iter(objects.iter().filter(|object| has_body(object)));
    let mut titles = Vec::new();
    while !missing.is_empty() {
        let (users, others): (Vec<&SchemaObject>, Vec<&SchemaObject>) =
            remaining.into_iter().partition(|object| {
                let mut used = object.statements.iter().flat_map(|sql| words(sql));
                used.any(|word| missing.contains(&word))
            });
        remaining = others;
        missing.clear();
        for object in users {
            titles.push(object.title());
            if object.kind.ends_with("view") {
                let (_, name) = SchemaObject::split_name(&object.kind, &object.name);
                missing.extend(longest_word(name));
            }
        }
    }
    titles
}

fn has_body(object: &SchemaObject) -> bool {
    let kinds = [
        "view",
        "materialized view",
        "trigger",
        "event",
        "rule",
        "policy",
    ];
    is_routine(object) || kinds.contains(&object.kind.as_str())
}

fn words(text: &str) -> impl Iterator<Item = String> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|word| !word.is_empty())
        .map(str::to_lowercase)
}

/// Returns the word that stands for `name`. Only a quoted name has several.
fn longest_word(name: &str) -> Option<String> {
    words(name).max_by_key(String::len)
}
