//! Adapts the remedies of a failure to the job's kind of target: tables that the job created,
//! existing tables, or a backup.

use super::{JobSpec, TargetMode};
use crate::base::error_code::{Code, Failure};
use crate::base::glob_pattern;
use crate::base::remedy::{Action, Remedy, RunMode, StepKind};
use crate::base::shell_quoting::shell_quoted;
use crate::schema::inventory::REVIEW_ADVICE;

const NEW_BACKUP: &str = "running the same command again begins a new backup; in a cluster, cancel the job and apply it again";
const ASSESS: &str = "to find and resolve all values that do not fit at once, run \
    `sterna check --data --write-job FILE.toml` with this job's arguments";
const DROPS_OWN_TABLES: &str = "warning: --target-mode recreate drops the target's own tables, \
    with any rows from other sources";
const RESTART_APPEND: &str = "cancel the job, delete the rows that it added, and start it again";

impl JobSpec {
    /// Returns the command that reloads `tables`, a comma-separated list of names.
    pub fn reload_command(&self, tables: &str) -> String {
        self.reload_action(tables).render(RunMode::Cluster)
    }

    /// The action that reloads `tables`, a comma-separated list of names.
    pub fn reload_action(&self, tables: &str) -> Action {
        self.reload_pattern_action(&glob_pattern::escape(tables))
    }

    /// The action that reloads the tables matching `patterns`.
    pub fn reload_pattern_action(&self, patterns: &str) -> Action {
        Action::Reload {
            job: self.name.clone(),
            tables: shell_quoted(patterns),
        }
    }

    /// [`JobSpec::reload_action`] with a description of its effect.
    pub fn reload_remedy(&self, tables: &str) -> Remedy {
        let which = if tables.contains(',') {
            "these tables"
        } else {
            "this table"
        };
        Remedy::from(self.reload_action(tables))
            .for_tables(tables)
            .effect(format!("copies only {which} again and resumes the job"))
    }

    /// [`JobSpec::reload_remedy`] as text.
    pub fn reload_advice(&self, tables: &str) -> String {
        self.reload_remedy(tables).render(RunMode::Cluster)
    }

    /// Returns whether the job must resync or start over after this failure, because the target's
    /// rows may be wrong or the backup being restored is gone.
    pub fn is_spoiled_by(&self, failure: &Failure) -> bool {
        use Code::{Differences, LogLost, SourceChanged, SourceOther};
        matches!(
            failure.code,
            SourceChanged
                | Differences
                | LogLost
                | SourceOther
                | Code::TargetOther
                | Code::RowCountMismatch
        ) || self.is_source_backup_missing(failure)
    }

    fn is_source_backup_missing(&self, failure: &Failure) -> bool {
        failure.code == Code::NoSuchBackup && self.source.is_archive() && self.moves_rows()
    }

    /// Returns whether the job is a backup that cannot continue after this failure. A backup is
    /// consistent at one point in time, so it cannot reload single tables.
    pub fn is_lost_backup(&self, failure: &Failure) -> bool {
        let of_one_table = failure.table.is_some()
            || matches!(failure.code, Code::SchemaDrift | Code::ReplayMismatch);
        let is_backup = self.target.is_archive() && self.moves_rows();
        is_backup
            && (of_one_table || self.is_spoiled_by(failure) || self.has_lost_own_files(failure))
    }

    /// For a backup job, returns whether the failure means that files it wrote were pruned, deleted
    /// or damaged.
    fn has_lost_own_files(&self, failure: &Failure) -> bool {
        matches!(failure.code, Code::NoSuchBackup | Code::ArchiveDamaged)
            && !self.source.is_archive()
    }

    /// Adapts the failure's remedies to this job. The default remedies assume that the job created
    /// the target tables. However, a backup cannot be repaired, existing tables must not be dropped
    /// without a warning, and tables with rows from other sources cannot be reloaded.
    pub fn advised(&self, failure: Failure) -> Failure {
        self.advised_for_plan(failure, self.resync_obstacle().is_none())
    }

    /// Like [`JobSpec::advised`], for a caller that knows from the plan whether the job can resync.
    pub fn advised_for_plan(&self, mut failure: Failure, can_resync: bool) -> Failure {
        if self.is_source_backup_missing(&failure) {
            let restart =
                Remedy::from(Action::Recreate).effect("restarts from a backup that still exists");
            failure = failure.remedy(restart);
        }
        if can_resync && failure.code == Code::RowCountMismatch && failure.fixes.is_empty() {
            let step = "check for a corrupt index and for a proxy or setting that limits results, \
                 and fix the cause";
            failure = failure.remedy(Remedy::step(step).then(Action::Resync));
        }
        let mut remedies = self.remedies_or_default(&failure);
        let assess = Remedy::step(ASSESS);
        let is_advised =
            remedies.contains(&assess) || remedies.contains(&Remedy::step(REVIEW_ADVICE));
        if self.assessment_explains(&failure) && !is_advised {
            remedies.push(assess);
            failure.set_remedies(remedies.clone(), RunMode::Cluster);
        }
        if remedies.iter().any(Remedy::resyncs) && !self.is_lost_backup(&failure) {
            for remedy in remedies.iter_mut().filter(|remedy| remedy.resyncs()) {
                if can_resync {
                    remedy.job.clone_from(&self.name);
                } else {
                    *remedy = restart_instead(remedy);
                }
            }
            failure.set_remedies(remedies.clone(), RunMode::Cluster);
        }
        let recreates = remedies.iter().any(Remedy::recreates_tables);
        let is_in_place = can_resync && failure.code == Code::ReplayMismatch;
        let reloads = !is_in_place && remedies.iter().any(Remedy::reloads_tables);
        let keeps_tables = self.shares_tables() || self.target_mode == TargetMode::Truncate;
        let last = if self.is_lost_backup(&failure) {
            remedies = remedies.into_iter().filter_map(before_new_backup).collect();
            match self.since() {
                Some(_) => self.full_backup(),
                None => NEW_BACKUP.to_owned(),
            }
        } else if failure.code == Code::TargetDiffers && keeps_tables && recreates && !reloads {
            // A new job would find the same difference.
            DROPS_OWN_TABLES.to_owned()
        } else if self.shares_tables() && (recreates || reloads) {
            self.remove_reloads(&mut remedies);
            if can_resync && failure.code == Code::SchemaDrift {
                let alter =
                    Remedy::on_target("if a column was widened, widen it on the target too");
                remedies.push(alter.then(Action::Resync));
            }
            if recreates {
                format!(
                    "warning: --target-mode recreate also drops rows from other sources; to keep them, {RESTART_APPEND}"
                )
            } else {
                RESTART_APPEND.to_owned()
            }
        } else if self.target_mode == TargetMode::Truncate && recreates {
            "warning: --target-mode recreate drops the target's own tables; to keep their definitions, \
             cancel the job and start it again".to_owned()
        } else {
            return failure;
        };
        let last = Remedy::step(last);
        if !remedies.contains(&last) {
            remedies.push(last);
        }
        failure.set_remedies(remedies, RunMode::Cluster);
        failure
    }

    /// An append reloads no table, and a merge applies no schema change either.
    fn remove_reloads(&self, remedies: &mut Vec<Remedy>) {
        let applies_drift = remedies.iter().any(Remedy::applies_drift);
        remedies.retain(|remedy| !remedy.reloads_tables() && !remedy.applies_drift());
        if self.is_merged() {
            if let Some(first) = remedies.first_mut() {
                first.step = first.step.trim_start_matches("or ").to_owned();
            }
        } else if applies_drift {
            let effect = "resumes the job unless a table would have to be reloaded";
            remedies.insert(0, Remedy::apply_drift().effect(effect));
        }
    }

    /// Returns whether an assessment would list this problem together with all others.
    fn assessment_explains(&self, failure: &Failure) -> bool {
        let is_about_values = match failure.code {
            Code::NotRepresentable
            | Code::ValueChanged
            | Code::LossNotAccepted
            | Code::UnsupportedType => true,
            Code::TargetDiffers | Code::TargetRejected => {
                self.source.engine() != self.target.engine() && !self.makes_tables()
            }
            _ => false,
        };
        is_about_values && self.moves_rows() && !self.is_reverse() && !self.target.is_archive()
    }

    fn remedies_or_default(&self, failure: &Failure) -> Vec<Remedy> {
        // The default advice for missing or damaged files is meant for a restore.
        if !failure.fixes.is_empty() || self.has_lost_own_files(failure) {
            return failure.remedies();
        }
        match failure.code {
            Code::SchemaDrift => vec![self.reload_remedy("TABLE"), Remedy::apply_drift()],
            code => vec![code.remedy()],
        }
    }
}

/// Converts advice to resync into advice to start over, for a job that cannot resync.
fn restart_instead(remedy: &Remedy) -> Remedy {
    let step = match remedy.step.as_str() {
        "" => "cancel the job".to_owned(),
        step => format!("{step}, cancel the job"),
    };
    Remedy::new(remedy.kind, step).then(Action::Recreate)
}

/// The part of `remedy` that still applies when a backup must start over: a manual step that does
/// not involve the target.
fn before_new_backup(remedy: Remedy) -> Option<Remedy> {
    let applies = matches!(remedy.kind, StepKind::General | StepKind::ExcludeTable);
    (applies && !remedy.step.is_empty()).then(|| Remedy::new(remedy.kind, remedy.step))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::job::Endpoint;

    #[test]
    fn remedies_warn_before_dropping_existing_data() {
        let mut spec = JobSpec::new("j", Endpoint::new("sqlite:a"), Endpoint::new("sqlite:b"));
        let lost = Failure::new(Code::SourceChanged, "written");
        let altered = Failure::new(Code::SchemaDrift, "altered").remedy(spec.reload_remedy("t"));
        let away = Failure::new(Code::Unreachable, "away");
        assert_eq!(spec.advised(lost.clone()), lost);
        spec.target_mode = TargetMode::Truncate;
        assert!(spec.advised(lost.clone()).fixes[1].contains("the target's own tables"));
        assert_eq!(spec.advised(altered.clone()), altered);
        let differs = spec.advised(Failure::new(Code::TargetDiffers, ""));
        assert!(differs.fixes[1].starts_with("warning") && !differs.fixes[1].contains("cancel"));
        spec.target_mode = TargetMode::Append;
        assert!(spec.advised(lost).fixes[1].contains("rows from other sources"));
        assert_eq!(spec.advised(altered).fixes, [RESTART_APPEND]);
        let drift = spec.advised(Failure::new(Code::SchemaDrift, ""));
        assert!(drift.remedies()[0].applies_drift());
        assert_eq!(drift.fixes[1], RESTART_APPEND);
        assert_eq!(spec.advised(away.clone()), away);
    }

    #[test]
    fn only_jobs_that_can_resync_are_advised_to() {
        let mut spec = JobSpec::new("j", Endpoint::new("sqlite:a"), Endpoint::new("sqlite:b"));
        for code in [Code::LogLost, Code::SourceOther, Code::TargetOther] {
            let failure = || Failure::new(code, "");
            spec.target_mode = TargetMode::Truncate;
            let advised = spec.advised(failure());
            assert!(matches!(&advised.fixes[..], [fix] if fix.ends_with("sterna resync -j j")));
            assert_eq!(spec.advised(advised.clone()), advised);
            let embedded = advised.remedies()[0].render(RunMode::Embedded);
            assert!(embedded.ends_with("--resync"), "{embedded}");

            let in_snapshot_mode = spec.advised_for_plan(failure(), false);
            spec.target_mode = TargetMode::Append;
            for advised in [in_snapshot_mode, spec.advised(failure())] {
                let remedies = advised.remedies();
                assert!(remedies[0].recreates_tables() && !remedies.iter().any(Remedy::resyncs));
                assert!(advised.fixes[1].starts_with("warning"), "{advised:?}");
            }
        }
    }

    #[test]
    fn failed_backup_must_start_over() {
        let spec = JobSpec::new("j", Endpoint::new("sqlite:a"), Endpoint::new("file:///b"));
        let altered = Failure::new(Code::SchemaDrift, "altered")
            .remedy(spec.reload_remedy("t"))
            .remedy(Remedy::on_target("DROP TABLE u"));
        assert_eq!(spec.advised(altered).fixes, [NEW_BACKUP]);
        let lost = spec.advised(Failure::new(Code::LogLost, "gone"));
        let retention = Code::LogLost.remedy().step;
        assert_eq!(lost.fixes, [retention.as_str(), NEW_BACKUP]);
        let pruned = spec.advised(Failure::new(Code::NoSuchBackup, "pruned"));
        assert_eq!(pruned.fixes, [NEW_BACKUP]);
        assert!(!spec.is_lost_backup(&Failure::new(Code::Unreachable, "away")));
    }
}
