//! Determines which finished backups `sterna backup prune` keeps.
//!
//! The rules apply to each series (one source, one table selection) separately. Only intact backups
//! count towards a rule, so neither a partial nor a damaged backup displaces a good one.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::retain::{Candidate, Keep, hold, kept};
use common::archive::{Manifest, Scope, taken_at};
use common::code::Code;
use worker::connector::archive::Bucket;
use worker::connector::archive::check::{Level, require_intact};
use worker::connector::archive::shelf::{self, Shelved, State, Summary};

use crate::error::Result;

/// The reasons for keeping each retained backup, by backup name.
pub type Reasons = BTreeMap<String, Vec<String>>;

/// A group of backups of the same source and tables, in which newer backups replace older ones.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Series<'a> {
    Scoped(&'a Scope),
    /// Backups that record no scope are grouped by database and table names.
    Unscoped(&'a Option<String>, Option<&'a BTreeSet<String>>),
}

/// The backups in an archive, with the results of their integrity checks.
pub struct Inventory<'a> {
    all: &'a [Shelved],
    finished: BTreeMap<&'a str, &'a Summary>,
    /// Table names; loaded only if some backup records no scope.
    tables: BTreeMap<&'a str, BTreeSet<String>>,
    /// Backups with damaged files of their own.
    damaged: BTreeSet<&'a str>,
}

impl<'a> Inventory<'a> {
    pub fn new(all: &'a [Shelved]) -> Inventory<'a> {
        let finished = all.iter().filter_map(|one| match &one.state {
            State::Whole(summary) => Some((one.name.as_str(), &**summary)),
            _ => None,
        });
        Inventory {
            all,
            finished: finished.collect(),
            tables: BTreeMap::new(),
            damaged: BTreeSet::new(),
        }
    }

    /// Checks the file sizes of every backup, then the checksums of those that replace a removed one.
    pub async fn inspect(&mut self, archive: &Bucket, keep: &Keep, verify_all: bool) -> Result<()> {
        let needs_tables = self.finished.values().any(|one| one.source.scope.is_none());
        for name in self.finished.clone().into_keys() {
            let manifest = self.check(archive, name, Level::Sizes).await?;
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
                self.check(archive, name, Level::Checksums).await?;
                verified.insert(name);
            }
        }
    }

    async fn check(&mut self, archive: &Bucket, name: &'a str, level: Level) -> Result<Manifest> {
        let manifest = shelf::manifest(archive, name)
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

    pub fn reasons(&self, keep: &Keep) -> Reasons {
        let mut reasons = Reasons::new();
        for (series, members) in self.series() {
            let mut rivals = self.rivals(&series);
            // A damaged backup may be partly restorable, so it stays as long as an intact one would.
            let mut unexpired = self.apply_rules(&rivals, keep);
            rivals.retain(|name| self.is_intact(name));
            let mut counted = self.apply_rules(&rivals, keep);
            for name in members {
                let why = if self.is_intact(name) {
                    counted.remove(name)
                } else {
                    let is_replaced = rivals.last().is_some_and(|last| *last > name);
                    (unexpired.remove(name).is_some() || !is_replaced)
                        .then(|| vec!["damaged; does not count towards a retention rule".to_owned()])
                };
                reasons.extend(why.map(|why| (name.to_owned(), why)));
            }
        }
        for unfinished in self.all {
            if let State::Unfinished(rest) = &unfinished.state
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

    fn apply_rules(&self, names: &[&'a str], keep: &Keep) -> Reasons {
        let backups = names.iter().map(|name| (*name, self.finished[name]));
        let candidates: Vec<Candidate> = backups
            .clone()
            .map(|(name, summary)| Candidate {
                name: name.to_owned(),
                at: taken_at(name).unwrap_or(summary.began.0),
                parent: summary.parent.clone(),
            })
            .collect();
        let mut reasons = kept(&candidates, keep);
        // Rules use the start time, but a backup may have ended after one that started later.
        if let Some(newest) = shelf::latest(backups)
            && !reasons.contains_key(newest)
        {
            let why = "it has the latest changes".to_owned();
            hold(&candidates, &mut reasons, (newest, why));
        }
        reasons
    }

    /// Returns the backups to verify before pruning: for each backup to be removed, the chains of
    /// the next and the latest kept backup, or of every kept backup if `all` is set.
    fn replacements(&self, keep: &Keep, all: bool) -> BTreeSet<&'a str> {
        let reasons = self.reasons(keep);
        let mut replacements: BTreeSet<&'a str> = BTreeSet::new();
        for (series, members) in self.series() {
            let mut kept = self.rivals(&series);
            kept.retain(|name| reasons.contains_key(*name) && self.is_intact(name));
            for removed in members
                .into_iter()
                .filter(|name| !reasons.contains_key(*name))
            {
                replacements.extend(kept.iter().find(|name| **name > removed));
                replacements.extend(kept.last());
                if all {
                    replacements.extend(&kept);
                }
            }
        }
        replacements
            .into_iter()
            .flat_map(|name| self.chain(name))
            .collect()
    }

    fn series(&self) -> BTreeMap<Series<'_>, Vec<&'a str>> {
        let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (name, summary) in &self.finished {
            let series = match &summary.source.scope {
                Some(scope) => Series::Scoped(scope),
                None => Series::Unscoped(&summary.source.database, self.tables.get(name)),
            };
            all.entry(series).or_default().push(*name);
        }
        all
    }

    /// Returns the backups that may displace a member of `series`, oldest first. Includes the
    /// members.
    fn rivals(&self, series: &Series<'_>) -> Vec<&'a str> {
        let covers = |name: &&str| {
            let source = &self.finished[name].source;
            match series {
                Series::Scoped(scope) => source.scope.as_ref() == Some(*scope),
                Series::Unscoped(database, tables) => {
                    source.database == **database
                        && source.selection().is_none_or(|own| own.rules.is_none())
                        && tables
                            .zip(self.tables.get(*name))
                            .is_none_or(|(needed, own)| needed.is_subset(own))
                }
            }
        };
        self.finished.keys().copied().filter(covers).collect()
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
