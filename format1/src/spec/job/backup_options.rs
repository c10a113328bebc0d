//! Job options for backups and restores: incremental chains, backup scope, and validation of
//! options that archives do not support.

use serde::{Deserialize, Serialize};

use super::JobSpec;
use crate::archive::TableCopy;
use crate::base::id::JobUid;
use crate::engine::archive::{
    RecoveryTarget, {self},
};

/// A backup's role in a chain of incremental backups.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupChainRole {
    /// A full backup after which the source retains its change log for incremental backups.
    Begins,
    /// An incremental backup, which contains only the changes since its parent.
    Since(IncrementalBase),
    /// A full backup of the tables that a schema change outdated in the chain of this job. The source
    /// logs their later changes for that chain.
    CopiesFor(JobUid),
}

/// The parent of an incremental backup.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncrementalBase {
    pub backup: String,
    /// The job that took the chain's full backup. The source retains its change log under this UID.
    pub keeper: JobUid,
    /// The copy from which the parent's outdated tables continue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<Box<TableCopy>>,
    /// The newer full backup, if this backup only closes the gap up to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub superseded_by: Option<String>,
}

impl JobSpec {
    /// Returns the parent of an incremental backup, or `None` for any other job.
    pub fn since(&self) -> Option<&IncrementalBase> {
        match &self.chain {
            Some(BackupChainRole::Since(since)) => Some(since),
            _ => None,
        }
    }

    /// Returns whether the job restores an archive to a given time or position.
    pub fn has_recovery_target(&self) -> bool {
        let found = RecoveryTarget::take_from(archive::archive_location(&self.source.url));
        self.source.is_archive() && found.is_ok_and(|(_, until)| until.is_some())
    }

    /// Returns the remedy that tells the user how to take a new full backup.
    pub fn full_backup(&self) -> String {
        let plain = |c: char| c.is_ascii_alphanumeric() || "-_.:/@%=+,".contains(c);
        let word = |url: &str| {
            if url.chars().all(plain) {
                url.to_owned()
            } else {
                format!("'{}'", url.replace('\'', r"'\''"))
            }
        };
        let (source, target) = (
            &self.source.url,
            archive::archive_location(&self.target.url),
        );
        let is_plain = self.rules.is_empty()
            && self.casts.is_empty()
            && self.include.is_empty()
            && self.exclude.is_empty();
        // A command without the job's rules would back up the data that they mask.
        let command = if is_plain {
            format!(
                "sterna backup create {} {} --keep-log",
                word(source),
                word(target)
            )
        } else {
            "run the same command with --keep-log and without --since".to_owned()
        };
        format!("{command}: creates a full backup as the base for new incremental backups")
    }

    /// Returns whether the job bulk-copies rows from the source.
    pub fn copies(&self) -> bool {
        !self.has_rows() && self.since().is_none()
    }
}
