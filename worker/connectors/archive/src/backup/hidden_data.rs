//! Keeps a backup from copying hidden data that has moved since the previous backup with rules: into a
//! new column of its table, or with that table to another name. Nothing is written before this check.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::{COPIES_FOLDER, is_backup_name};
use common::base::error_code::{Code, ErrorClass, Failure};
use common::schema::{PartitionRole, TableSchema};
use common::spec::job::{JobSpec, exact_pattern};
use common::spec::transform_rules::{ColumnRule, InheritedRule, TableRule};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{Connector, Error, Result};

use super::backup_catalog::{backup_folder, complete_backups, list_backups, require_manifest};
use crate::incremental::parent_validation::open_archive;
use crate::store::object_operations::StoreFolder;
use crate::store::schema_file::BackupSchema;

/// Fails if the job backs up `tables`, and one of them may hold what its own and `inherited` rules hide.
pub async fn ensure_hidden(
    (spec, inherited): (&JobSpec, &[InheritedRule]),
    (source, tables): (&dyn Connector, &[TableSchema]),
    secrets: &Secrets,
) -> Result<()> {
    // An incremental backup leaves a new or altered table to the job that copies it.
    if !spec.target.is_archive() || !spec.moves_rows() || spec.since().is_some() {
        return Ok(());
    }
    let effective = spec.inherit(inherited);
    let mut hiding = effective.tables_with_hidden_data();
    hiding.retain(|name| !spec.excludes(name));
    if hiding.is_empty() {
        return Ok(());
    }
    // Planning does not check the rules of the tables that such a job leaves out.
    if spec.continues_tables() {
        let listed = source.source_tables(spec).await?;
        let listed = BTreeSet::from_iter(listed.iter().map(TableSchema::full_name));
        if let Some(name) = hiding.iter().find(|name| !listed.contains(**name)) {
            let what = format!("the rule for {name} matches no table; it may have been renamed");
            return Err(Error::permanent(Code::RuleInvalid, what));
        }
    }
    let previous = previous_definitions(spec, &hiding, secrets).await?;
    let (mut problems, rules) = (Vec::new(), effective.rules_by_table());
    let names = BTreeSet::from_iter(tables.iter().map(TableSchema::full_name));
    let accepted = BTreeSet::from_iter(spec.accept.iter().map(ToString::to_string));
    let hidden = hiding
        .iter()
        .filter_map(|name| previous.get(*name).zip(rules.get(name)));
    let hidden = Vec::from_iter(hidden);
    for now in tables {
        let name = now.full_name();
        let before = previous.get(&name);
        if hiding.contains(name.as_str()) {
            let known = before.zip(rules.get(name.as_str()));
            problems.extend(
                known
                    .into_iter()
                    .flat_map(|(before, rule)| unnamed(before, now, rule)),
            );
            continue;
        }
        let flag = format!("unknown-effect:{}", exact_pattern(&name));
        let original = hidden.iter().find(|(old, rule)| {
            // Two tables that a chain must copy again together may have exchanged their names.
            let is_changed = (spec.continues_tables() && names.contains(&old.full_name()))
                || before.is_none_or(|before| !resembles(before, old, rule));
            is_changed && resembles(now, old, rule) && !accepted.contains(&flag)
        });
        problems.extend(original.map(|(old, _)| {
            format!(
                "table {name} may be {} under another name: give it a rule, or exclude it, or if it is \
                 another table, add {flag:?} to `accept`",
                old.full_name()
            )
        }));
    }
    if problems.is_empty() {
        return Ok(());
    }
    let what = format!("the backup may reveal hidden data: {}", problems.join("; "));
    let fix = "correct the job file; after a change of rules or exclusions, take a full backup";
    Err(Error::refused(
        Failure::new(Code::SchemaDrift, what).fix(fix),
    ))
}

/// Describes the columns that a table with hidden values has gained, and that its rule does not name.
fn unnamed(before: &TableSchema, now: &TableSchema, rule: &TableRule) -> Vec<String> {
    let hides_values = rule.columns.iter().any(ColumnRule::hides_values);
    let added = now.columns.iter().filter(|column| {
        hides_values
            && before.column(&column.name).is_none()
            && rule.of(&column.name).is_none()
            && !column.is_implicit
    });
    let table = now.full_name();
    Vec::from_iter(added.map(|column| {
        format!(
            "add the new column {table}.{} to the table's rule",
            column.name
        )
    }))
}

/// Returns whether `table` has most columns of `old`, including one that its `rule` hides.
fn resembles(table: &TableSchema, old: &TableSchema, rule: &TableRule) -> bool {
    let names = old.columns.iter().map(|column| column.name.as_str());
    let shared = Vec::from_iter(names.filter(|name| table.column(name).is_some()));
    let is_hidden = |name: &&str| rule.of(name).is_some_and(ColumnRule::hides_values);
    // A table partition gets the filter of its partitioned table.
    table.member != Some(PartitionRole::Leaf)
        && 2 * shared.len() > old.columns.len()
        && (rule.filter.is_some() || shared.iter().any(is_hidden))
}

/// Returns the latest archived source definitions by name. Reads backups until it has all `needed`.
async fn previous_definitions(
    spec: &JobSpec,
    needed: &BTreeSet<&str>,
    secrets: &Secrets,
) -> Result<BTreeMap<String, TableSchema>> {
    let (archive, mut found) = (archive_root(spec, secrets)?, BTreeMap::new());
    for backup in backups_with_rules(&archive, spec).await? {
        let schema = match read_schema(&archive, &backup).await {
            // A new full backup is the remedy for a damaged one, and the way to rotate the key.
            Err(error) if error.class == ErrorClass::Permanent => continue,
            schema => schema?,
        };
        for table in schema.tables.iter().map(|table| table.source()) {
            found
                .entry(table.full_name())
                .or_insert_with(|| table.clone());
        }
        if needed.iter().all(|name| found.contains_key(*name)) {
            break;
        }
    }
    Ok(found)
}

/// Opens the archive itself, also for a job that copies tables into the folder of a backup.
fn archive_root(spec: &JobSpec, secrets: &Secrets) -> Result<StoreFolder> {
    let mut folder = open_archive(&spec.target, secrets)?;
    if spec.continues_tables() && folder.name() == Some(COPIES_FOLDER) {
        folder = folder.parent();
    }
    Ok(match folder.name().is_some_and(is_backup_name) {
        true => folder.parent(),
        false => folder,
    })
}

/// Returns the complete backups that were made with rules, newest first. Those with the job's own
/// rules precede the others, among which is the series that an edit of the rules has ended.
async fn backups_with_rules(archive: &StoreFolder, spec: &JobSpec) -> Result<Vec<String>> {
    let (found, own) = (list_backups(archive).await?, spec.backup_scope().selection);
    let ranked = complete_backups(&found)
        .into_iter()
        .filter_map(|(name, backup)| {
            let rules = backup.source.selection()?.rules.as_ref()?;
            Some((own.rules.as_ref() == Some(rules), backup.order(), name))
        });
    let mut ranked = Vec::from_iter(ranked);
    ranked.sort_unstable();
    Ok(ranked
        .into_iter()
        .rev()
        .map(|(_, _, name)| name.to_owned())
        .collect())
}

async fn read_schema(archive: &StoreFolder, backup: &str) -> Result<BackupSchema> {
    let manifest = require_manifest(archive, backup).await?;
    BackupSchema::read(&backup_folder(archive, backup), &manifest).await
}
