//! Refuses a restore whose tables the archive does not hold as of the recovery point.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::{ArchiveTimestamp, SchemaChange};
use common::base::error_code::{Code, Failure};
use common::plan::naming::shell_word;
use common::spec::job::{JobSpec, exact_pattern};
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Error, Result};

use crate::store::schema_file::BackupSchema;
use crate::store::schema_timeline::EarlierDefinition;

/// The option of an archive URL that accepts table definitions of another moment.
pub(crate) const NEAREST_OPTION: &str = "definitions=nearest";

/// The nearest times around the recovery point to which a table can be restored, as far as known.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RestorableTimes {
    pub before: Option<ArchiveTimestamp>,
    pub after: Option<ArchiveTimestamp>,
}

/// The stored layouts of a table that is restored to a point before its last alteration. Their origins
/// are those of the restored columns.
#[derive(Debug)]
pub(super) struct PartialAlteration {
    pub final_name: String,
    pub earlier: EarlierDefinition,
    /// `None` if no row before the point has the later layout.
    pub later: Option<EarlierDefinition>,
}

/// The schema changes that limit a restore.
#[derive(Debug, Default)]
pub(crate) struct SchemaGaps {
    /// The source names of tables whose rows at the recovery point are not in the archive.
    pub(super) outdated: BTreeMap<String, RestorableTimes>,
    /// The source names of tables whose definition or existence at the recovery point is unknown.
    pub(super) undetermined: BTreeMap<String, RestorableTimes>,
    /// Changes that the restore omits although they may precede the recovery point.
    pub(super) uncertain: Vec<SchemaChange>,
    /// The tables and other objects whose definitions changed at an unknown time between the two backups.
    pub(super) redefined: Vec<String>,
    /// The tables that the change log does not cover, and whose copy in the last backup follows the
    /// recovery point. They are restored from the copy before it.
    pub(super) copied_later: BTreeSet<String>,
    /// The tables that the last backup alters after the recovery point.
    pub(super) altered_later: BTreeMap<String, PartialAlteration>,
    /// The other objects that changed both before and after the recovery point.
    pub(super) undetermined_objects: BTreeMap<String, RestorableTimes>,
    /// Why the backup could only bound the times of schema changes.
    pub(super) incomplete: Option<String>,
    pub(super) has_other_privileges: bool,
    /// The sequences whose values at the recovery point neither a backup nor the rows determine.
    pub(super) unknown_sequences: BTreeSet<String>,
    /// What else the restore may lack.
    pub(super) notes: Vec<String>,
}

impl SchemaGaps {
    /// Fails if the job selects an outdated or undetermined table. Otherwise, returns notes for the user.
    pub(crate) fn check(
        &self,
        schema: &BackupSchema,
        spec: &JobSpec,
        backup: &str,
    ) -> Result<Vec<String>> {
        let chosen = spec.choose(
            schema.engine,
            schema.tables.iter().map(|table| &table.schema),
        );
        let archived = schema
            .tables
            .iter()
            .map(|table| (table.source().full_name(), table.schema.full_name()));
        let archived = BTreeMap::from_iter(archived);
        let selected = |table: &String| match archived.get(table) {
            Some(name) => chosen.get(name).cloned(),
            None => (!spec.select(&[table]).0.is_empty()).then(|| table.clone()),
        };
        let [outdated, mut undetermined] = [&self.outdated, &self.undetermined].map(|tables| {
            BTreeMap::from_iter(
                tables
                    .iter()
                    .filter_map(|(table, times)| Some((selected(table)?, *times))),
            )
        });
        if !outdated.is_empty() {
            // The exclusions must also cover the tables that would be refused next.
            undetermined.extend(outdated.clone());
            let what = format!(
                "{backup} lacks the rows of these tables, which were altered or created before that \
                 point and not copied again until later"
            );
            return Err(Error::refused(
                refusal(&what, &outdated).fix(exclusion(&undetermined)),
            ));
        }
        self.check_definitions(undetermined, schema, spec, backup)?;
        let notes = self.uncertain.iter().filter_map(|change| {
            let tables = Vec::from_iter(change.tables.iter().filter_map(selected));
            (!tables.is_empty()).then(|| {
                format!(
                    "{} is restored without this schema change, whose time is not in the change log \
                     and may precede the recovery point: {}",
                    format_name_list(&tables),
                    change.statement
                )
            })
        });
        Ok(notes
            .chain(self.describe_redefined())
            .chain(self.notes.clone())
            .collect())
    }

    fn check_definitions(
        &self,
        undetermined: BTreeMap<String, RestorableTimes>,
        schema: &BackupSchema,
        spec: &JobSpec,
        backup: &str,
    ) -> Result<()> {
        let mut options = [&spec.source.url, &spec.target.url]
            .into_iter()
            .flat_map(|url| url.split(['?', '&', '#']));
        let mut unknown = self.undetermined_objects.clone();
        if spec.restores_some() && self.incomplete.is_none() {
            let selected = schema.objects_for(spec, &mut Vec::new());
            unknown.retain(|title, _| selected.iter().any(|object| object.title() == *title));
        }
        unknown.extend(undetermined.clone());
        if !unknown.is_empty() && !options.any(|option| option == NEAREST_OPTION) {
            let what = format!(
                "{backup} lacks the definitions of these objects, which changed both before and after \
                 that point, or at a time that the change log does not show"
            );
            let fix = format!(
                "to accept the definitions of the previous or the next backup, add the option \
                 ?{NEAREST_OPTION} to the archive URL"
            );
            let mut failure = refusal(&what, &unknown);
            if unknown.len() == undetermined.len() {
                failure = failure.fix(exclusion(&undetermined));
            }
            failure = failure.fix(fix);
            if let Some(why) = &self.incomplete {
                failure = failure.fix(format!(
                    "for exact times in later backups, correct this: {why}"
                ));
            }
            return Err(Error::refused(failure));
        }
        Ok(())
    }

    fn describe_redefined(&self) -> Option<String> {
        let names = BTreeSet::from_iter(
            self.redefined
                .iter()
                .chain(self.undetermined_objects.keys())
                .cloned(),
        );
        let names = Vec::from_iter(names);
        (!names.is_empty()).then(|| {
            format!(
                "these definitions changed between the backups before and after the recovery point, and \
                 may be restored in the other version: {}",
                format_name_list(&names)
            )
        })
    }
}

fn refusal(what: &str, tables: &BTreeMap<String, RestorableTimes>) -> Failure {
    let names = Vec::from_iter(tables.keys().cloned());
    let before = match tables.values().map(|times| times.before).min().flatten() {
        Some(time) => format!("up to {time}"),
        None => "before the schema change".to_owned(),
    };
    let after: Option<Vec<_>> = tables.values().map(|times| times.after).collect();
    let after = match after.into_iter().flatten().max() {
        Some(time) => format!("from {time}"),
        None => "after the new copy".to_owned(),
    };
    let what = format!("{what}: {}; nothing was restored", format_name_list(&names));
    Failure::new(Code::NoSuchBackup, what).fix(format!(
        "choose a time {before} or {after}; `sterna backup log` lists the changes and copies"
    ))
}

fn exclusion(tables: &BTreeMap<String, RestorableTimes>) -> String {
    let options = tables
        .keys()
        .map(|name| format!("-x {}", shell_word(&exact_pattern(name))));
    format!(
        "to restore the other tables, add {}",
        Vec::from_iter(options).join(" ")
    )
}
