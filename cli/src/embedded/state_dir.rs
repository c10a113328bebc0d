//! The state directory from which `sterna clone`, `sterna verify` and `sterna repair` resume. It
//! records its source and target and the last submitted job.
//!
//! The lock on the embedded coordinator's store prevents concurrent use. Verifications and repairs
//! use subdirectories, so they never interfere with the migration's job.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use common::base::error_code::{Code, Failure};
use common::engine::server_url::{names_same_database, shares_host};
use common::engine::url_encoding::equal_ignoring_tls;
use common::row::digest::RowHasher;
use common::spec::job::{JobPurpose, JobSpec};
use common::stored;
use serde::{Deserialize, Serialize};

use crate::config::endpoint_url::quote;
use crate::output::error::{Result, io_failure};
use crate::private_files;

const METADATA_FILE: &str = "clone.json";
/// Holds the address of the embedded coordinator while a migration runs.
const ADDRESS_FILE: &str = "address";

/// Contents of `clone.json`: the source and target to which a state directory belongs, and its last
/// job. Contains no passwords.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StateDirMetadata {
    pub source: String,
    pub target: String,
    /// The job that was last submitted from this directory.
    pub submitted: Option<SubmittedJob>,
}

impl StateDirMetadata {
    pub fn is_group(&self) -> bool {
        self.submitted.as_ref().is_some_and(SubmittedJob::is_group)
    }

    fn matches_databases(&self, spec: &JobSpec) -> bool {
        names_same_database(&self.source, &spec.source.url)
            && names_same_database(&self.target, &spec.target.url)
    }

    /// Returns whether `spec` continues the directory's unfinished job although it does not name
    /// the directory. Separate jobs often have the same database names, and therefore the same
    /// default name. Only a job that the user has named may move one side to other hosts.
    fn is_continued_by(&self, spec: &JobSpec, is_named: bool) -> bool {
        let Some(job) = self.submitted.as_ref().filter(|job| !job.reported) else {
            return false;
        };
        let source_stays = shares_host(&self.source, &spec.source.url);
        let target_stays = shares_host(&self.target, &spec.target.url);
        let may_move = is_named && job.spec.name == spec.name;
        self.matches_databases(spec)
            && ((source_stays && target_stays) || (may_move && (source_stays || target_stays)))
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SubmittedJob {
    pub uid: String,
    pub spec: JobSpec,
    /// True once the job's result has been reported to the user.
    #[serde(default)]
    pub reported: bool,
    /// The members, if `spec` is the template of a group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<SubmittedJob>,
}

impl SubmittedJob {
    pub fn new(uid: &str, spec: &JobSpec) -> SubmittedJob {
        SubmittedJob {
            uid: uid.to_owned(),
            spec: spec.options(),
            reported: false,
            members: Vec::new(),
        }
    }

    pub fn is_group(&self) -> bool {
        !self.members.is_empty()
    }

    /// Returns the members of a group, or else the job itself.
    pub(super) fn jobs(&self) -> std::slice::Iter<'_, SubmittedJob> {
        if self.is_group() {
            self.members.iter()
        } else {
            std::slice::from_ref(self).iter()
        }
    }
}

/// The state directory of one source and target.
pub struct StateDir {
    path: PathBuf,
    metadata: StateDirMetadata,
    /// For a custom `--state-dir`, a symbolic link in the default location through which other
    /// commands find the job. It is removed once the result is reported.
    link: Option<PathBuf>,
}

impl StateDir {
    /// Opens or creates the state directory. Fails if it belongs to other databases. `is_named` is
    /// whether the job's name comes from a job file.
    pub fn open(path: Option<&Path>, spec: &JobSpec, is_named: bool) -> Result<StateDir> {
        StateDir::open_as(path, spec, is_named, false)
    }

    /// Like [`StateDir::open`]. With `is_group`, `spec` is the template of a group, which never shares a
    /// directory with a single job.
    pub fn open_as(
        path: Option<&Path>,
        spec: &JobSpec,
        is_named: bool,
        is_group: bool,
    ) -> Result<StateDir> {
        let (source, target) = (spec.source.url.clone(), spec.target.url.clone());
        let link = match (path, &spec.purpose) {
            (Some(path), JobPurpose::Migrate) => link_path(path),
            _ => None,
        };
        let path = match path {
            Some(path) => path.to_owned(),
            None => resolve_default_dir(spec, is_named, is_group)?,
        };
        let path = match spec.purpose {
            JobPurpose::Migrate | JobPurpose::Reload(_) | JobPurpose::Reverse(_) => path,
            JobPurpose::Verify(_) => path.join("verify"),
            JobPurpose::Repair(_) => path.join("repair"),
            JobPurpose::Assess => path.join("assess"),
        };
        let unusable = |error| io_failure(Code::StateDirDamaged, path.display(), &error);
        private_files::create_dir(&path).map_err(unusable)?;
        let file = path.join(METADATA_FILE);
        let identity = match std::fs::read_to_string(&file) {
            Ok(text) => stored::from_json(text.as_bytes()).map_err(|error| {
                let what = format!("{}: {error}", file.display());
                Failure::new(Code::StateDirDamaged, what)
            })?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => StateDirMetadata {
                source: source.clone(),
                target: target.clone(),
                submitted: None,
            },
            Err(error) => return Err(unusable(error)),
        };
        let is_other_kind = identity.submitted.is_some() && identity.is_group() != is_group;
        if !identity.matches_databases(spec) || is_other_kind {
            let kind = if identity.is_group() {
                "the job group "
            } else {
                ""
            };
            let what = format!(
                "state directory {} belongs to {kind}{} -> {}",
                path.display(),
                identity.source,
                identity.target
            );
            return Err(Failure::new(Code::StateDirOther, what));
        }
        Ok(StateDir {
            path,
            metadata: identity,
            link,
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory in which the embedded coordinator stores its Raft log.
    pub fn coordinator_dir(&self) -> PathBuf {
        coordinator_dir(&self.path)
    }

    /// Lets other commands find the running job, which itself does not need the file.
    pub fn publish_address(&self, address: &str) {
        if let Err(error) = private_files::write(&self.path.join(ADDRESS_FILE), address.as_bytes())
        {
            tracing::info!(%error, "could not record the coordinator's address");
        }
    }

    pub fn submitted(&self) -> Option<&SubmittedJob> {
        self.metadata.submitted.as_ref()
    }

    /// Records that the job's result was reported, so that running the same command again starts a
    /// new job.
    pub fn mark_reported(&mut self) -> Result<()> {
        if let Some(submitted) = &mut self.metadata.submitted {
            submitted.reported = true;
        }
        if let Some(link) = &self.link {
            let _ = std::fs::remove_file(link);
        }
        self.save(None)
    }

    /// Durably writes the directory's metadata, including the job that is about to be submitted, if
    /// given.
    pub fn save(&mut self, submitted: Option<SubmittedJob>) -> Result<()> {
        if let Some(job) = submitted {
            self.metadata.source.clone_from(&job.spec.source.url);
            self.metadata.target.clone_from(&job.spec.target.url);
            self.metadata.submitted = Some(job);
            self.create_link();
        }
        let text = serde_json::to_vec_pretty(&stored::versioned(&self.metadata))
            .map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
        let file = self.path.join(METADATA_FILE);
        private_files::write(&file, &text)
            .map_err(|error| io_failure(Code::StateDirDamaged, file.display(), &error))
    }
}

impl StateDir {
    /// Links a custom state directory from the default location. Errors are ignored, because the
    /// job does not need the link.
    fn create_link(&self) {
        let (Some(link), Ok(path)) = (&self.link, self.path.canonicalize()) else {
            return;
        };
        let Some(base) = link.parent() else { return };
        let _ = private_files::create_dir(base);
        // Remove dangling links to directories that were deleted.
        for entry in std::fs::read_dir(base).into_iter().flatten().flatten() {
            let is_link = entry.file_type().is_ok_and(|kind| kind.is_symlink());
            if is_link && !entry.path().exists() {
                let _ = std::fs::remove_file(entry.path());
            }
        }
        let _ = std::os::unix::fs::symlink(path, link);
    }
}

pub fn coordinator_dir(dir: &Path) -> PathBuf {
    dir.join("coordinator")
}

pub fn published_address(dir: &Path) -> Option<String> {
    std::fs::read_to_string(dir.join(ADDRESS_FILE)).ok()
}

pub fn withdraw_address(dir: &Path) {
    let _ = std::fs::remove_file(dir.join(ADDRESS_FILE));
}

fn link_path(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    Some(
        base_dir()
            .ok()?
            .join(hashed_dir_name("", &path.display().to_string())),
    )
}

/// Returns the job that was last submitted from the state directory `dir`.
pub fn submitted_from(dir: &Path) -> Option<SubmittedJob> {
    read_metadata(dir)?.submitted
}

fn read_metadata(dir: &Path) -> Option<StateDirMetadata> {
    stored::from_json(&std::fs::read(dir.join(METADATA_FILE)).ok()?).ok()
}

/// Returns the `--state-dir` option that selects `dir`, or an empty string if `dir` is the default.
pub fn state_dir_option(dir: &Path, identity: &StateDirMetadata) -> String {
    let usual = default_path(&identity.source, &identity.target, identity.is_group()).ok();
    match usual.and_then(|usual| usual.canonicalize().ok()) {
        Some(usual) if usual == dir => String::new(),
        _ => format!(" --state-dir {}", quote(&dir.to_string_lossy())),
    }
}

/// Finds this user's state directory for the job with `uid`, and returns it with its metadata.
pub fn find_by_uid(uid: &str) -> Option<(PathBuf, StateDirMetadata)> {
    find_matching(|_, submitted| submitted.jobs().any(|job| job.uid == uid))
}

/// Finds a job of this user whose uid satisfies the predicate and that can be resumed because its
/// result has not been reported.
pub fn find_unfinished(is_it: impl Fn(&str) -> bool) -> Option<StateDirMetadata> {
    find_matching(|_, submitted| !submitted.reported && is_it(&submitted.uid))
        .map(|(_, identity)| identity)
}

/// Returns the uid of this user's unfinished job that has the source and target of `spec` swapped.
pub fn find_opposite_job(spec: &JobSpec) -> Option<String> {
    let mut unfinished =
        all_dirs().filter_map(|(_, known)| known.submitted.filter(|job| !job.reported));
    unfinished.find_map(|submitted| {
        let opposite = submitted.jobs().find(|job| job.spec.is_opposite_of(spec));
        opposite.map(|job| job.uid.clone())
    })
}

/// Returns the state directories of this user's unfinished jobs that satisfy the predicate.
pub fn unfinished_dirs(is_it: impl Fn(&SubmittedJob) -> bool) -> BTreeSet<PathBuf> {
    let is_wanted = |job: &SubmittedJob| !job.reported && job.jobs().any(&is_it);
    let dirs = all_dirs().filter(|(_, known)| known.submitted.as_ref().is_some_and(is_wanted));
    dirs.map(|(dir, _)| dir).collect()
}

fn all_dirs() -> impl Iterator<Item = (PathBuf, StateDirMetadata)> {
    let all = base_dir()
        .ok()
        .and_then(|base| std::fs::read_dir(base).ok());
    all.into_iter().flatten().flatten().filter_map(|entry| {
        let metadata = read_metadata(&entry.path())?;
        Some((entry.path().canonicalize().ok()?, metadata))
    })
}

fn find_matching(
    is_it: impl Fn(&StateDirMetadata, &SubmittedJob) -> bool,
) -> Option<(PathBuf, StateDirMetadata)> {
    all_dirs().find(|(_, known)| {
        known
            .submitted
            .as_ref()
            .is_some_and(|job| is_it(known, job))
    })
}

/// Returns the state directory to use without `--state-dir`. Also finds an unfinished job whose
/// accounts, connection options or hosts have changed, if there is exactly one.
fn resolve_default_dir(spec: &JobSpec, is_named: bool, is_group: bool) -> Result<PathBuf> {
    let own = default_path(&spec.source.url, &spec.target.url, is_group)?;
    let is_continued = |dir: &Path| {
        read_metadata(dir).is_some_and(|metadata| {
            metadata.is_group() == is_group && metadata.is_continued_by(spec, is_named)
        })
    };
    if is_continued(&own) {
        return Ok(own);
    }
    // Links lead to jobs that were started with a custom state directory.
    let entries = std::fs::read_dir(base_dir()?)
        .into_iter()
        .flatten()
        .flatten();
    let dirs = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let dirs = Vec::from_iter(dirs.map(|entry| entry.path()));
    let mut found = Vec::from_iter(dirs.iter().filter(|dir| is_continued(dir)));
    if found.is_empty() && !own.exists() {
        // The environment can add TLS options to a URL, which must not hide a finished job.
        found.extend(dirs.iter().filter(|dir| {
            read_metadata(dir).is_some_and(|metadata| {
                metadata.is_group() == is_group
                    && equal_ignoring_tls(&metadata.source, &spec.source.url)
                    && equal_ignoring_tls(&metadata.target, &spec.target.url)
            })
        }));
    }
    Ok(<[&PathBuf; 1]>::try_from(found).map_or(own, |[only]| only.clone()))
}

/// Returns `$XDG_STATE_HOME/sterna/<hash of the URLs>`. `XDG_STATE_HOME` defaults to
/// `~/.local/state`.
fn default_path(source: &str, target: &str, is_group: bool) -> Result<PathBuf> {
    let suffix = if is_group { "-group" } else { "" };
    Ok(base_dir()?.join(hashed_dir_name(source, target) + suffix))
}

pub fn base_dir() -> Result<PathBuf> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let base = match (set("XDG_STATE_HOME"), set("HOME")) {
        (Some(base), _) => PathBuf::from(base),
        (None, Some(home)) => PathBuf::from(home).join(".local/state"),
        (None, None) => {
            let what =
                "cannot choose a state directory because neither XDG_STATE_HOME nor HOME is set";
            return Err(Failure::new(Code::Usage, what).fix("add --state-dir DIR"));
        }
    };
    Ok(base.join("sterna"))
}

/// Returns the default directory in which `sterna worker` saves rows.
pub fn saved_rows_dir() -> PathBuf {
    base_dir().unwrap_or_default().join("saved-rows")
}

/// Returns the directory in which workers and clients keep the addresses that they have learned.
pub fn coordinators_dir() -> Option<PathBuf> {
    Some(base_dir().ok()?.join("coordinators"))
}

fn hashed_dir_name(source: &str, target: &str) -> String {
    let mut hasher = RowHasher::default();
    hasher.cell(1, source.as_bytes());
    hasher.cell(1, target.as_bytes());
    format!("{:032x}", hasher.finish())
}

#[cfg(test)]
mod tests {
    use common::spec::job::Endpoint;

    use super::*;

    fn spec(target: &str) -> JobSpec {
        JobSpec::new("x", Endpoint::new("sqlite:/s"), Endpoint::new(target))
    }

    #[test]
    fn a_directory_belongs_to_one_migration() {
        let dir = tempfile::tempdir().expect("a folder");
        let (spec_a, spec_b) = (spec("sqlite:/a"), spec("sqlite:/b"));
        let mut state = StateDir::open(Some(dir.path()), &spec_a, false).expect("new");
        let submitted = SubmittedJob::new(&"1".repeat(32), &spec_a);
        state.save(Some(submitted.clone())).expect("written");
        let again = StateDir::open(Some(dir.path()), &spec_a, false).expect("same");
        assert_eq!(again.submitted(), Some(&submitted));
        let other = StateDir::open(Some(dir.path()), &spec_b, false).err();
        assert_eq!(other.map(|f| f.code), Some(Code::StateDirOther));
    }

    #[test]
    fn verify_uses_a_separate_subdirectory() {
        let dir = tempfile::tempdir().expect("a folder");
        let migration = spec("sqlite:/a");
        let mut verify = migration.clone();
        verify.purpose = JobPurpose::Verify(common::verify::VerifyOptions::default());
        let mut state = StateDir::open(Some(dir.path()), &migration, false).expect("new");
        let submitted = SubmittedJob::new(&"1".repeat(32), &migration);
        state.save(Some(submitted)).expect("written");
        let separate = StateDir::open(Some(dir.path()), &verify, false).expect("new");
        assert_eq!(separate.submitted(), None);
        assert_ne!(separate.coordinator_dir(), state.coordinator_dir());
    }

    #[test]
    fn custom_directory_is_linked_until_the_result_is_reported() {
        let (usual, other) = (tempfile::tempdir(), tempfile::tempdir());
        let (usual, other) = (usual.expect("a folder"), other.expect("a folder"));
        let link = usual.path().join("sterna/link");
        let mut state = StateDir::open(Some(other.path()), &spec("sqlite:/a"), false).expect("new");
        state.link = Some(link.clone());
        let submitted = SubmittedJob::new(&"1".repeat(32), &spec("sqlite:/a"));
        state.save(Some(submitted)).expect("written");
        assert!(link.join(METADATA_FILE).exists());
        state.mark_reported().expect("written");
        assert!(!link.exists());
    }

    #[test]
    fn default_directories_differ_by_endpoint() {
        assert_ne!(hashed_dir_name("a", "bc"), hashed_dir_name("ab", "c"));
        assert_eq!(hashed_dir_name("a", "b"), hashed_dir_name("a", "b"));
    }

    #[test]
    fn serialized_format_matches_golden_files() {
        test_support::golden::GoldenFiles::default()
            .json::<StateDirMetadata>("local/state_directory")
            .verify();
    }
}
