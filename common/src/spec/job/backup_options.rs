//! Job options for backups and restores: incremental chains, backup scope, and validation of
//! options that archives do not support.

use serde::{Deserialize, Serialize};

use super::{DriftMode, Endpoint, FollowMode, JobPurpose, JobSpec, TargetMode};
use crate::archive::{BackupScope, BackupSelection, TableCopy, sha256};
use crate::base::error_code::{Code, Failure};
use crate::base::id::JobUid;
use crate::engine::archive::{self, RecoveryTarget};
use crate::schema::EndpointFacts;

/// A backup's role in a chain of incremental backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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

impl IncrementalBase {
    /// Returns whether no incremental backup can follow the parent after this failure.
    pub fn is_unusable_after(failure: &Failure) -> bool {
        matches!(
            failure.code,
            Code::LogLost
                | Code::LogUnusable
                | Code::SourceOther
                | Code::SchemaDrift
                | Code::ReplayMismatch
                | Code::NoSuchBackup
        )
    }
}

impl JobSpec {
    /// Returns the parent of an incremental backup, or `None` for any other job.
    pub fn since(&self) -> Option<&IncrementalBase> {
        match &self.chain {
            Some(BackupChainRole::Since(since)) => Some(since),
            _ => None,
        }
    }

    /// Returns whether the job's tables were chosen earlier, so that some may have been dropped.
    pub fn continues_tables(&self) -> bool {
        matches!(self.chain, Some(BackupChainRole::CopiesFor(_)))
            || self.is_reload()
            || self.reverses_ddl()
            || matches!(&self.purpose, super::JobPurpose::Verify(options) if options.ignores_schema)
    }

    /// Returns whether the job restores an archive to a given time or position.
    pub fn has_recovery_target(&self) -> bool {
        let found = RecoveryTarget::take_from(archive::archive_location(&self.source.url));
        self.source.is_archive() && found.is_ok_and(|(_, until)| until.is_some())
    }

    /// The scope that a backup made by this job records.
    pub fn backup_scope(&self) -> BackupScope {
        let rules = serde_json::to_vec(&self.rules).unwrap_or_default();
        let mut selection = BackupSelection {
            include: self.include.iter().cloned().collect(),
            exclude: self.exclude.iter().cloned().collect(),
            rules: (!self.rules.is_empty()).then(|| sha256(&rules)),
        };
        if selection.include.contains("*") {
            selection.include.clear();
        }
        BackupScope {
            location: database_location(&self.source),
            selection,
        }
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

    /// Returns a copy in which an archive target has the source's engine, since an archive stores
    /// tables unconverted.
    pub fn known_ends(&self) -> JobSpec {
        let mut spec = self.clone();
        if let (true, Some(engine)) = (spec.target.is_archive(), spec.source.engine()) {
            spec.target.url = archive::url_for_engine(&spec.target.url, engine);
        }
        spec
    }

    /// Returns a copy in which an archive source has the engine, version and backup given by
    /// `facts`.
    pub fn reading(&self, facts: &EndpointFacts) -> JobSpec {
        let mut spec = self.clone();
        spec.source.url = archive::to_planned_url(&spec.source.url, facts);
        spec
    }
}

/// The parts of a URL that identify a database: no scheme, account or connection options.
fn database_location(source: &Endpoint) -> String {
    const IDENTIFYING: [&str; 4] = ["host=", "port=", "socket=", "schema="];
    let url = if source.is_archive() {
        archive::archive_location(&source.url)
    } else {
        &source.url
    };
    let (base, query) = url.split_once('?').unwrap_or((url, ""));
    let address = base.split_once(':').map_or(base, |(_, rest)| rest);
    let address = address.strip_prefix("//").map_or(address, |rest| {
        let authority = rest.split('/').next().unwrap_or_default();
        &rest[authority.rfind('@').map_or(0, |at| at + 1)..]
    });
    let options = query
        .split('&')
        .filter(|option| IDENTIFYING.iter().any(|key| option.starts_with(key)));
    Vec::from_iter(std::iter::once(address).chain(options)).join(" ")
}

/// Returns the options that are invalid with an archive, as pairs of job file key and message.
pub(crate) fn archive_problems(spec: &JobSpec) -> Vec<(&'static str, &'static str)> {
    let mut problems = Vec::new();
    let (source, target) = (spec.source.is_archive(), spec.target.is_archive());
    let filled = [TargetMode::Append, TargetMode::Truncate].contains(&spec.target_mode);
    if target && filled && !spec.has_rows() {
        let why = "cannot be append or truncate for an archive, because each job creates a new \
             backup: omit the mode";
        problems.push(("target.mode", why));
    }
    if (source || target) && spec.follow == FollowMode::Live {
        let why = "continuous replication from or to an archive is not supported: omit --follow";
        problems.push(("follow.mode", why));
    }
    if target && spec.drift == DriftMode::Apply {
        let why = "cannot be apply for a backup, which is taken at one point in time and cannot \
             reload tables: omit --drift";
        problems.push(("follow.drift", why));
    }
    if spec.chain.is_some() && !(target && spec.follow == FollowMode::PointInTime) {
        let why = "--keep-log and --since require an archive target and the source's change log: \
             omit --no-replay";
        problems.push(("follow.mode", why));
    }
    if spec.chain.is_some()
        && spec
            .source
            .engine()
            .is_some_and(|engine| engine.facts().is_file)
    {
        let why = "incremental backups of a database file are not supported, because its triggers \
             do not record past row versions: omit --keep-log and --since";
        problems.push(("source.url", why));
    }
    let until = |end: &Endpoint| {
        RecoveryTarget::take_from(&end.url).is_ok_and(|(_, until)| until.is_some())
    };
    if target && !matches!(spec.purpose, JobPurpose::Verify(_)) && until(&spec.target) {
        let why = "to-time and to-position apply only when an archive is read: remove the option \
             from the URL";
        problems.push(("target.url", why));
    }
    for (key, end) in [("source.url", &spec.source), ("target.url", &spec.target)] {
        if end.is_archive()
            && RecoveryTarget::has_ambiguous_time(archive::archive_location(&end.url))
        {
            let why = "to-time must be a time with an offset, such as 2026-12-18T17:00:00Z";
            problems.push((key, why));
        }
    }
    if target && matches!(spec.purpose, JobPurpose::Repair(_)) {
        let why = "a backup cannot be repaired: create a new backup";
        problems.push(("target.url", why));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_rejects_live_and_append_modes() {
        let mut spec = JobSpec::new(
            "x",
            Endpoint::new("sqlite:s"),
            Endpoint::new("file:///backups/s"),
        );
        assert_eq!(archive_problems(&spec), []);
        assert_eq!(spec.problems(), []);
        spec.target_mode = TargetMode::Append;
        spec.follow = FollowMode::Live;
        let paths = |spec: &JobSpec| -> Vec<_> {
            let problems = spec.problems().into_iter();
            problems.map(|problem| problem.path).collect()
        };
        spec.drift = DriftMode::Apply;
        assert_eq!(paths(&spec), ["target.mode", "follow.mode", "follow.drift"]);
        std::mem::swap(&mut spec.source, &mut spec.target);
        assert_eq!(paths(&spec), ["follow.mode"]);
    }
}
