//! The ways on that a job's failure names, where they depend on what its target is.

use super::{JobSpec, TargetMode};
use crate::code::{Code, Failure};
use crate::pattern;
use crate::shell::shell_quoted;

const RELOAD: &str = "sterna reload -j ";
const RECREATE: &str = "--target-mode recreate";
const APPLY: &str = "--drift apply";
/// Words of ways on that a backup hasn't.
const OF_DATABASES: [&str; 5] = [
    RELOAD,
    APPLY,
    "at the target",
    "sterna repair",
    "sterna clone ",
];
const NEW_BACKUP: &str =
    "the same command again begins a new backup; in a cluster, cancel the job and apply it again";

impl JobSpec {
    /// The command that copies `tables` again, whose names have commas between.
    pub fn reload_command(&self, tables: &str) -> String {
        self.reload_pattern_command(&pattern::escape(tables))
    }

    /// The command that copies the tables matching `patterns` again.
    pub(crate) fn reload_pattern_command(&self, patterns: &str) -> String {
        format!("{RELOAD}{} -t {}", self.name, shell_quoted(patterns))
    }

    /// The same as a way on, with what it does.
    pub fn reload_advice(&self, tables: &str) -> String {
        let command = self.reload_command(tables);
        let them = if tables.contains(',') { "them" } else { "it" };
        format!("{command}: copies {them} again, alone, and the job goes on")
    }

    /// Whether only a new beginning helps: rows at the target may be wrong, or the backup that they come from is gone.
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
        ) || self.misses_its_backup(failure)
    }

    fn misses_its_backup(&self, failure: &Failure) -> bool {
        failure.code == Code::NoSuchBackup
            && self.source.is_archive()
            && self.purpose.is_migration()
    }

    /// Whether it is a backup that can't go on after this failure: it is of one moment, and no table of it is
    /// copied again.
    pub fn is_lost_backup(&self, failure: &Failure) -> bool {
        let of_one_table = failure.table.is_some()
            || matches!(failure.code, Code::SchemaDrift | Code::ReplayMismatch);
        let is_backup = self.target.is_archive() && self.purpose.is_migration();
        is_backup && (of_one_table || self.is_spoiled_by(failure) || self.misses_own_files(failure))
    }

    /// Of a backup: what it had written was pruned, removed or damaged.
    fn misses_own_files(&self, failure: &Failure) -> bool {
        matches!(failure.code, Code::NoSuchBackup | Code::ArchiveDamaged)
            && !self.source.is_archive()
    }

    /// Codes and tasks advise as for a database whose tables the job has made. A backup isn't mended, an
    /// application's tables aren't to be dropped unawares, and one that holds rows of others can't be copied again.
    pub fn advised(&self, mut failure: Failure) -> Failure {
        if self.misses_its_backup(&failure) {
            let anew =
                format!("run again with {RECREATE}: begins anew, from a backup that is there");
            failure = failure.fix(anew);
        }
        let mut fixes = failure.fixes.clone();
        // These two codes advise whoever restores.
        if fixes.is_empty() && !self.misses_own_files(&failure) {
            fixes.push(failure.code.fix().to_owned());
        }
        let has = |word: &str| fixes.iter().any(|fix| fix.contains(word));
        let (recreates, reloads, applies) = (has(RECREATE), has(RELOAD), has(APPLY));
        let last = if self.is_lost_backup(&failure) {
            fixes.retain(|fix| !OF_DATABASES.iter().any(|word| fix.contains(word)));
            fixes.retain(|fix| !fix.starts_with("run again"));
            for fix in &mut fixes {
                *fix = fix.replace(&format!(" with {RECREATE}"), "");
            }
            match self.since() {
                Some(_) => self.full_backup(),
                None => NEW_BACKUP.to_owned(),
            }
        } else if self.shares_tables() && (recreates || reloads) {
            fixes.retain(|fix| !fix.contains(RELOAD) && !fix.contains(APPLY));
            if applies {
                let goes_on = "goes on, unless a table would have to be copied again";
                fixes.insert(
                    0,
                    format!("{APPLY} (`drift = \"apply\"` in the job file): {goes_on}"),
                );
            }
            let anew = "cancel the job, remove the rows that it has added, and begin anew";
            if recreates {
                format!("mind that {RECREATE} drops the rows of others too; to keep them, {anew}")
            } else {
                anew.to_owned()
            }
        } else if self.target_mode == TargetMode::Truncate && recreates {
            format!(
                "mind that {RECREATE} drops the target's own tables; to keep them, cancel the job and begin anew"
            )
        } else {
            return failure;
        };
        if !fixes.contains(&last) {
            fixes.push(last);
        }
        failure.fixes = fixes;
        failure
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::Endpoint;

    #[test]
    fn nobody_is_led_to_drop_what_the_job_did_not_make() {
        let mut spec = JobSpec::new("j", Endpoint::new("sqlite:a"), Endpoint::new("sqlite:b"));
        let lost = Failure::new(Code::LogLost, "gone");
        let altered = Failure::new(Code::SchemaDrift, "altered").fix(spec.reload_advice("t"));
        let away = Failure::new(Code::Unreachable, "away");
        assert_eq!(spec.advised(lost.clone()), lost);
        spec.target_mode = TargetMode::Truncate;
        assert!(spec.advised(lost.clone()).fixes[1].contains("the target's own tables"));
        assert_eq!(spec.advised(altered.clone()), altered);
        spec.target_mode = TargetMode::Append;
        assert!(spec.advised(lost).fixes[1].contains("the rows of others"));
        let anew = "cancel the job, remove the rows that it has added, and begin anew";
        assert_eq!(spec.advised(altered).fixes, [anew]);
        let fixes = spec.advised(Failure::new(Code::SchemaDrift, "")).fixes;
        assert!(fixes[0].starts_with(APPLY) && fixes[1] == anew, "{fixes:?}");
        assert_eq!(spec.advised(away.clone()), away);
    }

    #[test]
    fn a_backup_is_begun_anew() {
        let spec = JobSpec::new("j", Endpoint::new("sqlite:a"), Endpoint::new("file:///b"));
        let altered = Failure::new(Code::SchemaDrift, "altered")
            .fix(spec.reload_advice("t"))
            .fix("DROP TABLE u at the target");
        assert_eq!(spec.advised(altered).fixes, [NEW_BACKUP]);
        let lost = spec.advised(Failure::new(Code::LogLost, "gone"));
        let more = "keep more of the log at the source, and copy again";
        assert_eq!(lost.fixes, [more, NEW_BACKUP]);
        let pruned = spec.advised(Failure::new(Code::NoSuchBackup, "pruned"));
        assert_eq!(pruned.fixes, [NEW_BACKUP]);
        assert!(!spec.is_lost_backup(&Failure::new(Code::Unreachable, "away")));
    }
}
