//! Dates the schema changes of an incremental backup from the source's DDL log.
//!
//! Every stored commit has an exact entry at its position, so the number of passed entries tells a
//! restore which commits have passed. A change that the log does not explain keeps its inexact entry.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::ddl_log::{DdlCommit, DdlSubject, DefinitionPart as Part};
use common::archive::{ArchiveTimestamp, SchemaChange, SchemaChangeEffect as Effect};
use common::cdc::Checkpoint;
use common::plan::naming;
use common::schema::difference::TableDifference;
use connector_base::Result;

use super::{noticed, record, shown};
use crate::task::cdc::{ApplyBuffer, CdcTask};

/// The number of commits that a backup's schema file can hold.
const COMMITS_MAX: usize = 20_000;
/// Starts the name that a source gives to a table whose real name is lost. Any pattern may match it.
const UNKNOWN_NAME_PREFIX: &str = "oid_";

impl CdcTask<'_> {
    /// Stores the DDL log in the timeline, and replaces the inexact entries of the pending checkpoint.
    pub(super) async fn date_changes(&mut self, buffer: &mut ApplyBuffer<'_>) -> Result<()> {
        let end = buffer.pending().position.clone();
        let source = self.source.change_log()?;
        let mut log = source
            .schema_tracing()
            .read_ddl_log(&self.from, &end, &self.backup.base_histories)
            .await?;
        let has_evidence = !log.commits.is_empty();
        self.retain_relevant(&mut log.commits, buffer.pending());
        // An incomplete log without commits makes the whole period unknown.
        if has_evidence && log.commits.is_empty() {
            log.incomplete = None;
        }
        if log.commits.len() > COMMITS_MAX {
            log.commits.clear();
            log.incomplete = Some(format!("there were more than {COMMITS_MAX} schema changes"));
        }
        for commit in &mut log.commits {
            commit.at = buffer.checkpoints.commit_time(commit.at);
            commit.position = shown(&commit.position);
        }
        let checkpoint = &mut buffer.checkpoints.pending;
        let explained = remove_explained(checkpoint, &log.commits);
        let exact = checkpoint
            .schema_changes
            .iter()
            .filter(|change| change.is_exact);
        let mut recorded = BTreeMap::<_, Vec<SchemaChange>>::new();
        for change in exact {
            recorded
                .entry(change.position.order)
                .or_default()
                .push(change.clone());
        }
        for commit in &log.commits {
            let known = recorded.entry(commit.position.order).or_default();
            let entry = self.entry_for(commit, &explained);
            let is_known = known.iter().any(|change| {
                matches!(commit.subject, DdlSubject::Kind(_))
                    || (change.tables.is_superset(&entry.tables)
                        && [change.effect, Effect::None].contains(&entry.effect))
            });
            if !is_known {
                known.push(entry.clone());
                checkpoint.schema_changes.push(entry);
            }
        }
        for change in checkpoint.schema_changes.clone() {
            if !change.is_exact && change.effect == Effect::None {
                let entry = noticed(checkpoint, &change.statement);
                record(checkpoint, &entry, change.tables, change.effect);
            }
        }
        self.backup.timeline.ddl = log;
        Ok(())
    }

    /// Removes the commits of tables that the job does not select or has copied since, and those without
    /// an effect, such as `CREATE TABLE IF NOT EXISTS` for an existing table.
    fn retain_relevant(&self, commits: &mut Vec<DdlCommit>, checkpoint: &Checkpoint) {
        let (spec, base) = (&self.ctx.job.spec, &self.backup.base_tables);
        let copy = spec.since().and_then(|base| base.copy.as_ref());
        let is_definite =
            |commit: &DdlCommit| commit.parts.iter().any(|part| *part != Part::Incidental);
        let definite = commits.iter().filter(|commit| is_definite(commit));
        let mut altered =
            BTreeSet::from_iter(definite.map(|commit| commit.subject.name().to_owned()));
        altered.extend(
            checkpoint
                .altered
                .values()
                .map(|table| table.source.full_name()),
        );
        altered.extend(self.redefined_before_planning());
        let objects = self.ctx.plan().into_iter().flat_map(|plan| &plan.objects);
        altered.extend(
            objects
                .filter(|object| object.kind.ends_with(" of"))
                .flat_map(|object| object.needs.clone()),
        );
        let mut existing = BTreeSet::from_iter(base.keys().cloned());
        commits.retain(|commit| {
            let DdlSubject::Table(name) = &commit.subject else {
                return true;
            };
            let is_copied = copy.is_some_and(|copy| {
                commit.position.order <= copy.to.order
                    && copy.tables.values().any(|table| table == name)
            });
            let is_selected = base.contains_key(name)
                || name
                    .strip_prefix(UNKNOWN_NAME_PREFIX)
                    .is_some_and(|suffix| suffix.starts_with(char::is_numeric))
                || !spec.select(&[name.as_str()]).0.is_empty();
            if is_copied || !is_selected || !altered.contains(name) {
                return false;
            }
            let drops = commit.parts.contains(&Part::Dropped) && existing.remove(name);
            if commit.parts.contains(&Part::Created) {
                existing.insert(name.clone())
            } else {
                drops || existing.contains(name)
            }
        });
    }

    /// Returns the tables that the job planned with other options than they have in the parent backup.
    fn redefined_before_planning(&self) -> Vec<String> {
        let Ok(plan) = self.ctx.plan() else {
            return Vec::new();
        };
        Vec::from_iter(plan.tables.iter().filter_map(|table| {
            let name = table.source.full_name();
            let base = self.backup.base_tables.get(&name)?;
            (!TableDifference::by_name(plan.source.engine, base, &table.target).is_empty())
                .then_some(name)
        }))
    }

    /// `explained` has the inexact entries that the commits replace.
    fn entry_for(&self, commit: &DdlCommit, explained: &[SchemaChange]) -> SchemaChange {
        let (name, timeline) = (commit.subject.name(), &self.backup.timeline);
        let is_known = |name: &str| self.backup.base_tables.contains_key(name);
        let is_unfollowed = matches!(commit.subject, DdlSubject::Table(_))
            && !timeline.altered.contains_key(name)
            && !timeline.created.contains(name)
            && (is_known(name) || !naming::is_shadow_table(name, is_known));
        let is_renamed = || {
            timeline
                .altered
                .values()
                .any(|altered| altered.table.full_name() == name)
        };
        let replaced = |effect: Effect| {
            explained
                .iter()
                .find(|change| change.effect == effect && change.tables.contains(name))
        };
        let (creates, drops) = (
            commit.parts.contains(&Part::Created),
            commit.parts.contains(&Part::Dropped),
        );
        let outdating = replaced(Effect::Outdated).filter(|_| may_change_rows(commit));
        let (effect, statement) = if creates && is_unfollowed {
            (Effect::Outdated, "the table was created")
        } else if drops && (replaced(Effect::Dropped).is_some() || (is_unfollowed && !is_renamed()))
        {
            (Effect::Dropped, "the table was dropped or renamed")
        } else if let Some(change) = outdating.or(replaced(Effect::None)) {
            (change.effect, change.statement.as_str())
        } else {
            (Effect::None, "the definition changed")
        };
        SchemaChange {
            tables: BTreeSet::from([name.to_owned()]),
            effect,
            statement: statement.to_owned(),
            position: commit.position.clone(),
            at: ArchiveTimestamp(commit.at),
            is_exact: true,
        }
    }
}

fn may_change_rows(commit: &DdlCommit) -> bool {
    commit
        .parts
        .iter()
        .any(|part| !matches!(part, Part::Other | Part::Incidental))
}

/// Removes and returns the inexact entries that follow a commit which can have caused them.
fn remove_explained(checkpoint: &mut Checkpoint, commits: &[DdlCommit]) -> Vec<SchemaChange> {
    let explains = |commit: &DdlCommit, change: &SchemaChange| {
        // A change that a transaction revealed has the position before that transaction.
        let precedes = commit.position.order <= change.position.order || commit.at <= change.at.0;
        matches!(&commit.subject, DdlSubject::Table(name) if change.tables.contains(name))
            && precedes
            && match change.effect {
                Effect::Dropped => commit.parts.contains(&Part::Dropped),
                Effect::Outdated => may_change_rows(commit),
                Effect::None | Effect::Copied => true,
            }
    };
    Vec::from_iter(checkpoint.schema_changes.extract_if(.., |change| {
        !change.is_exact && commits.iter().any(|commit| explains(commit, change))
    }))
}
