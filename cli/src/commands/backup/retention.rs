//! Determines which finished backups `sterna backup prune` keeps.
//!
//! The rules apply to each series (one source, one table selection) separately. Only intact backups
//! count towards a rule, so neither a partial nor a damaged backup displaces a good one.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::retention::{
    RetentionCandidate, RetentionPolicy, retain_with_ancestors, select_retained,
};
use common::archive::{BackupScope, Manifest, backup_start_time};
use common::base::error_code::Code;
use common::base::id::Millis;
use connector_archive::StoreFolder;
use connector_archive::backup::backup_catalog::{self, BackupState, BackupSummary, ListedBackup};
use connector_archive::restore::integrity_check::{IntegrityLevel, require_intact};

use crate::output::error::Result;

/// The reasons for keeping each retained backup, by backup name.
pub type RetentionReasons = BTreeMap<String, Vec<String>>;

/// A group of backups of the same source and tables, in which newer backups replace older ones.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum BackupSeries<'a> {
    Scoped(&'a BackupScope),
    /// Backups that record no scope are grouped by database and table names.
    Unscoped(&'a Option<String>, Option<&'a BTreeSet<String>>),
}

/// The backups in an archive, with the results of their integrity checks.
pub struct BackupInventory<'a> {
    all: &'a [ListedBackup],
    finished: BTreeMap<&'a str, &'a BackupSummary>,
    /// Table names; loaded only if some backup records no scope.
    tables: BTreeMap<&'a str, BTreeSet<String>>,
    /// Backups with damaged files of their own.
    damaged: BTreeSet<&'a str>,
}

impl<'a> BackupInventory<'a> {
    pub fn new(all: &'a [ListedBackup]) -> BackupInventory<'a> {
        let finished = all.iter().filter_map(|backup| match &backup.state {
            BackupState::Whole(summary) => Some((backup.name.as_str(), &**summary)),
            _ => None,
        });
        BackupInventory {
            all,
            finished: finished.collect(),
            tables: BTreeMap::new(),
            damaged: BTreeSet::new(),
        }
    }

    /// Checks the file sizes of every backup, then the checksums of those that replace a removed one.
    pub async fn inspect(
        &mut self,
        archive: &StoreFolder,
        keep: &RetentionPolicy,
        verify_all: bool,
    ) -> Result<()> {
        let needs_tables = self
            .finished
            .values()
            .any(|summary| summary.source.scope.is_none());
        for name in self.finished.clone().into_keys() {
            let manifest = self.check(archive, name, IntegrityLevel::Sizes).await?;
            if needs_tables {
                let tables = manifest.tables.into_iter().map(|table| table.name);
                self.tables.insert(name, tables.collect());
            }
        }
        // Damage changes which backups are kept. Each round reads at least one more backup.
        let mut verified = BTreeSet::new();
        loop {
            let pending = &self.replacements(keep, verify_all) - &verified;
            if pending.is_empty() {
                return Ok(());
            }
            for name in pending {
                self.check(archive, name, IntegrityLevel::Checksums).await?;
                verified.insert(name);
            }
        }
    }

    async fn check(
        &mut self,
        archive: &StoreFolder,
        name: &'a str,
        level: IntegrityLevel,
    ) -> Result<Manifest> {
        let manifest = backup_catalog::require_manifest(archive, name)
            .await
            .map_err(|error| error.failure)?;
        let files = manifest.objects().cloned().collect();
        match require_intact(&archive.within(name), files, level).await {
            Ok(()) => {}
            Err(error) if error.failure.code == Code::ArchiveDamaged => {
                self.damaged.insert(name);
            }
            Err(error) => return Err(error.failure),
        }
        Ok(manifest)
    }

    /// Returns the backups that cannot be fully restored, because they or their ancestors are
    /// damaged or missing.
    pub fn unrestorable(&self) -> Vec<&'a str> {
        self.finished
            .keys()
            .copied()
            .filter(|name| !self.is_intact(name))
            .collect()
    }

    pub fn reasons(&self, keep: &RetentionPolicy) -> RetentionReasons {
        let mut reasons = RetentionReasons::new();
        for (series, members) in self.series() {
            let mut rivals = self.candidates_for(&series);
            // A damaged backup may be partly restorable, so it stays as long as an intact one would.
            let mut unexpired = self.apply_rules(&rivals, keep);
            rivals.retain(|name| self.is_intact(name));
            let mut counted = self.apply_rules(&rivals, keep);
            for name in members {
                let why = if self.is_intact(name) {
                    counted.remove(name)
                } else {
                    let is_replaced = rivals.last().is_some_and(|last| self.is_newer(last, name));
                    (unexpired.remove(name).is_some() || !is_replaced).then(|| {
                        vec!["damaged; does not count towards a retention rule".to_owned()]
                    })
                };
                reasons.extend(why.map(|why| (name.to_owned(), why)));
            }
        }
        for unfinished in self.all {
            if let BackupState::Unfinished(rest) = &unfinished.state
                && let Some(parent) = &rest.parent
            {
                let why = format!("unfinished backup {} is based on it", unfinished.name);
                reasons.entry(parent.clone()).or_default().push(why);
            }
        }
        // A chain can span series, for example when the source's address changed.
        for name in self.finished.keys() {
            if reasons.contains_key(*name) {
                for base in self.chain(name) {
                    reasons
                        .entry(base.to_owned())
                        .or_insert_with(|| vec![format!("{name} is based on it")]);
                }
            }
        }
        reasons
    }

    fn apply_rules(&self, names: &[&'a str], keep: &RetentionPolicy) -> RetentionReasons {
        let backups = names.iter().map(|name| (*name, self.finished[name]));
        let candidates: Vec<RetentionCandidate> = backups
            .clone()
            .map(|(name, summary)| RetentionCandidate {
                name: name.to_owned(),
                // A time in the future would make all other backups seem old.
                at: retention_time(name, summary).min(backup_catalog::current_time().0),
                parent: summary.parent.clone(),
            })
            .collect();
        let mut reasons = select_retained(&candidates, keep);
        // An incremental backup without a rank can be dated up to a second before its parent.
        if let Some(newest) = backup_catalog::latest_backup(backups)
            && !reasons.contains_key(newest)
        {
            let why = "it has the latest changes".to_owned();
            retain_with_ancestors(&candidates, &mut reasons, (newest, why));
        }
        reasons
    }

    /// Returns the backups to verify before pruning: for each backup to be removed, the chains of
    /// the next and the latest kept backup, or of every kept backup if `all` is set.
    fn replacements(&self, keep: &RetentionPolicy, all: bool) -> BTreeSet<&'a str> {
        let reasons = self.reasons(keep);
        let mut replacements: BTreeSet<&'a str> = BTreeSet::new();
        for (series, members) in self.series() {
            let mut retained = self.candidates_for(&series);
            retained.retain(|name| reasons.contains_key(*name) && self.is_intact(name));
            for removed in members
                .into_iter()
                .filter(|name| !reasons.contains_key(*name))
            {
                replacements.extend(retained.iter().find(|name| self.is_newer(name, removed)));
                replacements.extend(retained.last());
                if all {
                    replacements.extend(&retained);
                }
            }
        }
        replacements
            .into_iter()
            .flat_map(|name| self.chain(name))
            .collect()
    }

    fn series(&self) -> BTreeMap<BackupSeries<'_>, Vec<&'a str>> {
        let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (name, summary) in &self.finished {
            let series = match &summary.source.scope {
                Some(scope) => BackupSeries::Scoped(scope),
                None => BackupSeries::Unscoped(&summary.source.database, self.tables.get(name)),
            };
            all.entry(series).or_default().push(*name);
        }
        all
    }

    /// Returns the backups that may displace a member of `series`, oldest first. Includes the
    /// members.
    fn candidates_for(&self, series: &BackupSeries<'_>) -> Vec<&'a str> {
        let covers = |name: &&str| {
            let source = &self.finished[name].source;
            match series {
                BackupSeries::Scoped(scope) => source.scope.as_ref() == Some(*scope),
                BackupSeries::Unscoped(database, tables) => {
                    source.database == **database
                        && source.selection().is_none_or(|own| own.rules.is_none())
                        && tables
                            .zip(self.tables.get(*name))
                            .is_none_or(|(needed, own)| needed.is_subset(own))
                }
            }
        };
        let mut names = Vec::from_iter(self.finished.keys().copied().filter(covers));
        names.sort_by_key(|name| self.finished[name].order());
        names
    }

    fn is_newer(&self, name: &str, other: &str) -> bool {
        (self.finished[name].order(), name) > (self.finished[other].order(), other)
    }

    /// Returns the backup and its ancestors, up to the first missing one. A cycle is cut off.
    fn chain(&self, name: &'a str) -> Vec<&'a str> {
        let parent = |name: &&'a str| self.finished.get(name).copied()?.parent.as_deref();
        std::iter::successors(Some(name), parent)
            .take(self.finished.len() + 1)
            .collect()
    }

    fn is_intact(&self, name: &'a str) -> bool {
        let chain = self.chain(name);
        let base = chain.last().and_then(|base| self.finished.get(base));
        base.is_some_and(|base| base.parent.is_none())
            && !chain.iter().any(|link| self.damaged.contains(link))
    }
}

/// Returns the time by which the rules date a backup. The last backup of a chain is taken after the
/// next chain's full backup, but holds the changes before it.
fn retention_time(name: &str, summary: &BackupSummary) -> Millis {
    match summary.superseded_by.as_deref().and_then(backup_start_time) {
        Some(full) => Millis(full.0.saturating_sub(1)),
        None => backup_start_time(name).unwrap_or(summary.began.0),
    }
}
