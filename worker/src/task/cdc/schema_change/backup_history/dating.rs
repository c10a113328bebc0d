//! Dates the schema changes of an incremental backup that its stream did not report as statements.
//!
//! A table whose changes cannot all be dated keeps an inexact entry at the end of the backup, so that
//! restores to earlier points do not trust its definition.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::{ArchiveTimestamp, SchemaChange, SchemaChangeEffect};
use common::base::id::TableNo;
use common::cdc::Checkpoint;
use common::schema::difference::{TableChange, TableDifference};
use common::schema::history::DdlCommits;
use connector_base::Result;

use super::{noticed, record};
use crate::task::cdc::{ApplyBuffer, CdcTask};

impl CdcTask<'_> {
    /// Replaces the inexact entries of the pending checkpoint, and adds those of unreported changes.
    pub(super) async fn date_changes(&self, buffer: &mut ApplyBuffer<'_>) -> Result<()> {
        let differences = self.differences_from_base(buffer)?;
        let checkpoint = &mut buffer.checkpoints.pending;
        let mut names = BTreeSet::from_iter(differences.keys().cloned());
        let undated = checkpoint
            .schema_changes
            .iter()
            .filter(|change| is_undated(change));
        names.extend(undated.flat_map(|change| change.tables.clone()));
        let known = BTreeSet::from_iter(self.backup.base_objects.iter().map(|it| &it.statements));
        let objects = self.ctx.plan()?.objects.iter();
        names.extend(
            objects
                .filter(|it| !it.is_state() && !known.contains(&it.statements))
                .map(|it| it.title()),
        );
        if names.is_empty() {
            return Ok(());
        }
        let dating = self.source.followable()?.date_schema_changes(
            &self.from,
            checkpoint.position.order,
            &names,
        );
        let copy = self
            .ctx
            .job
            .spec
            .since()
            .and_then(|base| base.copy.as_ref());
        for (name, mut dates) in dating.await?.unwrap_or_default() {
            if let Some(copy) = copy.filter(|copy| copy.tables.values().any(|table| *table == name))
            {
                dates
                    .commits
                    .retain(|(position, _)| position.order > copy.to.order);
            }
            apply_dates(checkpoint, &name, &dates);
            if !dates.commits.is_empty() && differences.get(&name).is_some_and(has_undated_drop) {
                let entry = noticed(checkpoint, "an index or a constraint was dropped");
                record(checkpoint, &entry, [name], SchemaChangeEffect::None);
            }
        }
        for change in checkpoint.schema_changes.clone() {
            if is_undated(&change) && change.effect == SchemaChangeEffect::None {
                let entry = noticed(checkpoint, &change.statement);
                record(checkpoint, &entry, change.tables, change.effect);
            }
        }
        Ok(())
    }

    /// Returns the tables whose definitions differ from those at the start of the backup.
    fn differences_from_base(
        &self,
        buffer: &ApplyBuffer<'_>,
    ) -> Result<BTreeMap<String, TableDifference>> {
        let (engine, mut differences) = (self.ctx.plan()?.source.engine, BTreeMap::new());
        for (no, plan) in (0u32..).map(TableNo).zip(buffer.plans()) {
            let plan = buffer.pending().altered.get(&no).unwrap_or(plan);
            let name = plan.source.full_name();
            let difference = match (
                self.backup.timeline.altered.get(&name),
                self.backup.base_tables.get(&name),
            ) {
                (Some(earlier), _) => {
                    TableDifference::between(engine, &earlier.table, &plan.target, &earlier.origins)
                }
                (None, Some(base)) => TableDifference::by_name(engine, base, &plan.target),
                (None, None) => continue,
            };
            differences.extend((!difference.is_empty()).then_some((name, difference)));
        }
        Ok(differences)
    }
}

fn is_undated(change: &SchemaChange) -> bool {
    !change.is_exact && change.effect != SchemaChangeEffect::Dropped
}

/// Replaces the inexact entries of the table or object `name` by its first and last commit, if those
/// explain them.
fn apply_dates(checkpoint: &mut Checkpoint, name: &str, dates: &DdlCommits) {
    let (Some(first), Some(last)) = (dates.commits.first(), dates.commits.last()) else {
        return;
    };
    let is_own = |change: &SchemaChange| is_undated(change) && change.tables.contains(name);
    let mut entries = Vec::from_iter(
        checkpoint
            .schema_changes
            .iter()
            .filter(|change| is_own(change))
            .cloned(),
    );
    // The stream can show a change whose catalog entry was overwritten later. New storage alone does not
    // tell since when rows are missing from the log.
    let is_explained = |change: &SchemaChange| {
        (first.0.order <= change.position.order || first.1 <= change.at.0)
            && (dates.alters_columns || change.effect == SchemaChangeEffect::None)
    };
    if !entries.iter().all(is_explained) {
        return;
    }
    checkpoint.schema_changes.retain(|change| !is_own(change));
    if entries.is_empty() {
        entries.push(SchemaChange {
            tables: BTreeSet::from([name.to_owned()]),
            ..noticed(checkpoint, "the definition changed")
        });
    }
    for mut entry in entries {
        for (position, at) in [first, last] {
            (entry.position, entry.at, entry.is_exact) =
                (position.clone(), ArchiveTimestamp(*at), true);
            record(checkpoint, &entry, entry.tables.clone(), entry.effect);
        }
    }
}

/// Returns whether an index or constraint was dropped, and neither replaced nor removed with a column.
fn has_undated_drop(difference: &TableDifference) -> bool {
    use TableChange as C;
    let changes = &difference.changes;
    let drops = |change: &&C| {
        matches!(
            change,
            C::DropIndex(_) | C::DropCheck(_) | C::DropForeignKey(_)
        )
    };
    changes.iter().filter(drops).any(|dropped| {
        !changes.iter().any(|other| match (dropped, other) {
            (C::DropIndex(old), C::AddIndex(new)) => old == new,
            (C::DropCheck(old), C::AddCheck(new)) => old.name == new.name,
            (C::DropForeignKey(old), C::AddForeignKey(new)) => old.name == new.name,
            (_, other) => matches!(other, C::DropColumn(_)),
        })
    })
}
