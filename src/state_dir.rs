//! The state directory of `sterna clone`, `verify` and `repair`: where it is, whose it is, and what
//! was last submitted from it. Who may work in it is decided by the lock of the coordinator's store
//! inside. A verify's and a repair's are folders of their own within it, so that they never meet
//! the clone's job.

use std::path::{Path, PathBuf};

use common::code::{Code, Failure};
use common::digest::RowHasher;
use common::engine::url::is_same_place;
use common::job::{JobSpec, Purpose};
use serde::{Deserialize, Serialize};

use crate::endpoint::quote;
use crate::error::{Result, io};

const FILE: &str = "clone.json";

/// What the directory is for. Holds no password: a [`JobSpec`] can't.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Identity {
    pub source: String,
    pub target: String,
    /// What was submitted last, under which uid.
    pub submitted: Option<Submitted>,
}

impl Identity {
    fn is_of(&self, spec: &JobSpec) -> bool {
        is_same_place(&self.source, &spec.source.url)
            && is_same_place(&self.target, &spec.target.url)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Submitted {
    pub uid: String,
    pub spec: JobSpec,
    /// Its end was told to whoever ran the command.
    #[serde(default)]
    pub reported: bool,
}

/// The state directory of one source and target.
pub struct StateDir {
    path: PathBuf,
    identity: Identity,
    /// A migration that keeps its progress elsewhere is found from the usual place by this link, until
    /// its end was told.
    link: Option<PathBuf>,
}

impl StateDir {
    /// Opens or creates it; refuses one that belongs to other endpoints.
    pub fn open(path: Option<&Path>, spec: &JobSpec) -> Result<StateDir> {
        let (source, target) = (spec.source.url.clone(), spec.target.url.clone());
        let link = match (path, &spec.purpose) {
            (Some(path), Purpose::Migrate) => link_to(path),
            _ => None,
        };
        let path = match path {
            Some(path) => path.to_owned(),
            None => usual(spec)?,
        };
        let path = match spec.purpose {
            Purpose::Migrate => path,
            Purpose::Verify(_) => path.join("verify"),
            Purpose::Repair(_) => path.join("repair"),
        };
        let unusable = |error| io(Code::StateDirDamaged, path.display(), &error);
        std::fs::create_dir_all(&path).map_err(unusable)?;
        let file = path.join(FILE);
        let identity = match std::fs::read_to_string(&file) {
            Ok(text) => serde_json::from_str(&text).map_err(|error| {
                let what = format!("{}: {error}", file.display());
                Failure::new(Code::StateDirDamaged, what)
            })?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Identity {
                source: source.clone(),
                target: target.clone(),
                submitted: None,
            },
            Err(error) => return Err(unusable(error)),
        };
        if !identity.is_of(spec) {
            let what = format!(
                "state directory {} belongs to {} -> {}",
                path.display(),
                identity.source,
                identity.target
            );
            return Err(Failure::new(Code::StateDirOther, what));
        }
        Ok(StateDir {
            path,
            identity,
            link,
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Where the coordinator keeps its log.
    pub fn data(&self) -> PathBuf {
        self.path.join("coordinator")
    }

    pub fn submitted(&self) -> Option<&Submitted> {
        self.identity.submitted.as_ref()
    }

    /// The job's end was told: the same command again is a new job.
    pub fn reported(&mut self) -> Result<()> {
        if let Some(submitted) = &mut self.identity.submitted {
            submitted.reported = true;
        }
        if let Some(link) = &self.link {
            let _ = std::fs::remove_file(link);
        }
        self.remember(None)
    }

    /// Keeps what is about to be submitted; durable before this returns.
    pub fn remember(&mut self, submitted: Option<Submitted>) -> Result<()> {
        if submitted.is_some() {
            self.identity.submitted = submitted;
            self.make_link();
        }
        let text = serde_json::to_vec_pretty(&self.identity)
            .map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
        let (file, new) = (self.path.join(FILE), self.path.join("clone.json.new"));
        let write = || {
            let mut handle = std::fs::File::create(&new)?;
            std::io::Write::write_all(&mut handle, &text)?;
            handle.sync_all()?;
            std::fs::rename(&new, &file)
        };
        write().map_err(|error| io(Code::StateDirDamaged, file.display(), &error))
    }
}

impl StateDir {
    /// Best effort: without it the job goes on all the same.
    fn make_link(&self) {
        let (Some(link), Ok(path)) = (&self.link, self.path.canonicalize()) else {
            return;
        };
        let Some(base) = link.parent() else { return };
        let _ = std::fs::create_dir_all(base);
        // Those of directories that were removed since lead nowhere.
        for entry in std::fs::read_dir(base).into_iter().flatten().flatten() {
            let is_link = entry.file_type().is_ok_and(|kind| kind.is_symlink());
            if is_link && !entry.path().exists() {
                let _ = std::fs::remove_file(entry.path());
            }
        }
        let _ = std::os::unix::fs::symlink(path, link);
    }
}

fn link_to(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    Some(base().ok()?.join(key("", &path.display().to_string())))
}

/// What `sterna clone` needs beside the two URLs to find that directory; nothing for the usual one.
pub fn option(dir: &Path, identity: &Identity) -> String {
    let usual = default_path(&identity.source, &identity.target).ok();
    match usual.and_then(|usual| usual.canonicalize().ok()) {
        Some(usual) if usual == dir => String::new(),
        _ => format!(" --state-dir {}", quote(&dir.to_string_lossy())),
    }
}

/// The migration that this user has begun under that uid, and where.
pub fn of_job(uid: &str) -> Option<(PathBuf, Identity)> {
    known(|_, submitted| submitted.uid == uid)
}

/// A migration that this user has begun, and whose end wasn't told yet: it can go on.
pub fn unfinished(is_it: impl Fn(&str) -> bool) -> Option<Identity> {
    known(|_, submitted| !submitted.reported && is_it(&submitted.uid)).map(|(_, identity)| identity)
}

fn known(is_it: impl Fn(&Identity, &Submitted) -> bool) -> Option<(PathBuf, Identity)> {
    let all = std::fs::read_dir(base().ok()?).ok()?;
    let mut all = all.flatten().filter_map(|entry| {
        let text = std::fs::read_to_string(entry.path().join(FILE)).ok()?;
        let dir = entry.path().canonicalize().ok()?;
        Some((dir, serde_json::from_str::<Identity>(&text).ok()?))
    });
    all.find(|(_, known)| {
        known
            .submitted
            .as_ref()
            .is_some_and(|job| is_it(known, job))
    })
}

/// Where a job is kept of which nobody says it. One that has begun may have done so with other words for TLS: they come
/// from the environment too.
fn usual(spec: &JobSpec) -> Result<PathBuf> {
    let own = default_path(&spec.source.url, &spec.target.url)?;
    if own.join(FILE).exists() {
        return Ok(own);
    }
    let begun = known(|identity, job| !job.reported && identity.is_of(spec));
    // Not one that was given a directory of its own.
    let begun = begun.and_then(|(_, begun)| default_path(&begun.source, &begun.target).ok());
    Ok(begun.filter(|path| path.join(FILE).exists()).unwrap_or(own))
}

/// `$XDG_STATE_HOME/sterna/<hash>`, below `~/.local/state` by default.
fn default_path(source: &str, target: &str) -> Result<PathBuf> {
    Ok(base()?.join(key(source, target)))
}

fn base() -> Result<PathBuf> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let base = match (set("XDG_STATE_HOME"), set("HOME")) {
        (Some(base), _) => PathBuf::from(base),
        (None, Some(home)) => PathBuf::from(home).join(".local/state"),
        (None, None) => {
            let what = "cannot choose a state directory because neither XDG_STATE_HOME nor HOME is set";
            return Err(Failure::new(Code::Usage, what).fix("add --state-dir DIR"));
        }
    };
    Ok(base.join("sterna"))
}

fn key(source: &str, target: &str) -> String {
    let mut hasher = RowHasher::default();
    hasher.cell(1, source.as_bytes());
    hasher.cell(1, target.as_bytes());
    format!("{:032x}", hasher.finish())
}

#[cfg(test)]
mod tests {
    use common::job::Endpoint;

    use super::*;

    fn spec(target: &str) -> JobSpec {
        JobSpec::new("x", Endpoint::new("sqlite:/s"), Endpoint::new(target))
    }

    #[test]
    fn a_directory_belongs_to_one_migration() {
        let dir = tempfile::tempdir().expect("a folder");
        let (spec_a, spec_b) = (spec("sqlite:/a"), spec("sqlite:/b"));
        let mut state = StateDir::open(Some(dir.path()), &spec_a).expect("new");
        let submitted = Submitted {
            uid: "1".repeat(32),
            spec: spec_a.clone(),
            reported: false,
        };
        state.remember(Some(submitted.clone())).expect("written");
        let again = StateDir::open(Some(dir.path()), &spec_a).expect("same");
        assert_eq!(again.submitted(), Some(&submitted));
        let other = StateDir::open(Some(dir.path()), &spec_b).err();
        assert_eq!(other.map(|f| f.code), Some(Code::StateDirOther));
    }

    #[test]
    fn a_verify_in_a_clone_s_directory_is_apart_from_it() {
        let dir = tempfile::tempdir().expect("a folder");
        let migration = spec("sqlite:/a");
        let mut verify = migration.clone();
        verify.purpose = Purpose::Verify(common::verify::VerifyOptions::default());
        let mut state = StateDir::open(Some(dir.path()), &migration).expect("new");
        let submitted = Submitted {
            uid: "1".repeat(32),
            spec: migration.clone(),
            reported: false,
        };
        state.remember(Some(submitted)).expect("written");
        let apart = StateDir::open(Some(dir.path()), &verify).expect("new");
        assert_eq!(apart.submitted(), None);
        assert_ne!(apart.data(), state.data());
    }

    #[test]
    fn a_directory_elsewhere_is_linked_until_its_end_was_told() {
        let (usual, other) = (tempfile::tempdir(), tempfile::tempdir());
        let (usual, other) = (usual.expect("a folder"), other.expect("a folder"));
        let link = usual.path().join("sterna/link");
        let mut state = StateDir::open(Some(other.path()), &spec("sqlite:/a")).expect("new");
        state.link = Some(link.clone());
        let submitted = Submitted {
            uid: "1".repeat(32),
            spec: spec("sqlite:/a"),
            reported: false,
        };
        state.remember(Some(submitted)).expect("written");
        assert!(link.join(FILE).exists());
        state.reported().expect("written");
        assert!(!link.exists());
    }

    #[test]
    fn default_directories_differ_by_endpoint() {
        assert_ne!(key("a", "bc"), key("ab", "c"));
        assert_eq!(key("a", "b"), key("a", "b"));
    }

    #[test]
    fn serialized_format_matches_golden_files() {
        test_support::golden::GoldenFiles::default()
            .json::<Identity>("local/state_directory")
            .verify();
    }
}
