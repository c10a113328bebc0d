//! Template data directories for database servers. Initialization takes seconds, so each template
//! is created once per process and copied for each server.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

/// A template directory that is removed when this process exits for any reason.
pub struct DataDirTemplate {
    dir: PathBuf,
    /// Removes the directory when its stdin pipe from this process closes.
    _watchdog: Child,
}

impl DataDirTemplate {
    fn new(init: impl FnOnce(&Path)) -> DataDirTemplate {
        let dir = tempfile::Builder::new()
            .prefix("sterna-template-")
            .tempdir()
            .expect("a temporary directory")
            .keep();
        let watchdog = Command::new("sh")
            .args(["-c", "read -r _; rm -rf \"$DIR\""])
            .env("DIR", &dir)
            .stdin(Stdio::piped())
            // Use a separate process group, so that the watchdog survives signals sent to the
            // test's group.
            .process_group(0)
            .spawn()
            .expect("sh runs");
        init(&dir);
        DataDirTemplate {
            dir,
            _watchdog: watchdog,
        }
    }
}

/// Copies the template into `dir`, preserving ownership. The first call creates the template with
/// `init`.
pub fn copy(template: &OnceLock<DataDirTemplate>, init: impl FnOnce(&Path), dir: &Path) {
    let source = template.get_or_init(|| DataDirTemplate::new(init));
    // Most of a new data directory is preallocated log space.
    let copied = Command::new("cp")
        .args(["-a", "--sparse=always"])
        .arg(source.dir.join("."))
        .arg(dir)
        .status();
    assert!(copied.expect("cp runs").success(), "{}", dir.display());
}
