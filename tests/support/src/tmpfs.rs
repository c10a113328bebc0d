//! A private, resizable tmpfs for disk-full tests. Requires Linux and root; otherwise the test is
//! reported as skipped.
//!
//! A watchdog shell reads from a pipe held by this process. It unmounts the file system when the
//! value is dropped or the test binary exits for any reason.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::skip::report_skip;

/// Normal size of the file system. Only the used part consumes memory.
const DEFAULT_SIZE_MIB: u64 = 2048;
const BLOCK_BYTES: u64 = 4096;

/// A mounted tmpfs.
pub struct Tmpfs {
    path: PathBuf,
    watchdog: Child,
}

impl Tmpfs {
    /// Mounts a tmpfs at `path`, creating the directory if necessary. Returns `None` if mounting is
    /// not permitted.
    pub fn mount(path: &Path) -> Option<Tmpfs> {
        std::fs::create_dir_all(path).expect("the mount point can be created");
        let size = format!("size={DEFAULT_SIZE_MIB}m,mode=0755");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "sterna-test"])
            .arg(path)
            .output()
            .expect("mount runs");
        if !mounted.status.success() {
            let stderr = String::from_utf8_lossy(&mounted.stderr);
            report_skip(&format!(
                "disk-full tests need a tmpfs, but mount failed: {stderr}"
            ));
            return None;
        }
        let watchdog = Command::new("sh")
            .args(["-c", "read -r _; umount -l \"$DIR\"; rmdir \"$DIR\""])
            .env("DIR", path)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Use a separate process group, so that the watchdog survives signals sent to the
            // test's group.
            .process_group(0)
            .spawn()
            .expect("sh runs");
        Some(Tmpfs {
            path: path.to_owned(),
            watchdog,
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the number of bytes in use.
    pub fn used_bytes(&self) -> u64 {
        let output = Command::new("df")
            .args(["--output=used", "--block-size=1"])
            .arg(&self.path)
            .output()
            .expect("df runs");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let used = text
            .lines()
            .nth(1)
            .and_then(|line| line.trim().parse().ok());
        used.unwrap_or_else(|| panic!("df said {text:?}"))
    }

    /// Shrinks the file system so that only about `bytes` more can be written.
    pub fn limit_free_space(&self, bytes: u64) {
        // Retry with more headroom: writes may be in progress, and a size below the current usage
        // is rejected.
        for attempt in 0..20 {
            let size = self.used_bytes() + bytes + attempt * 64 * BLOCK_BYTES;
            if self.resize(size.div_ceil(BLOCK_BYTES) * BLOCK_BYTES) {
                return;
            }
        }
        panic!("cannot shrink {}", self.path.display());
    }

    /// Restores the normal size of the file system.
    pub fn restore_size(&self) {
        assert!(self.resize(DEFAULT_SIZE_MIB << 20), "cannot grow the tmpfs");
    }

    fn resize(&self, bytes: u64) -> bool {
        let size = format!("remount,size={bytes}");
        let remounted = Command::new("mount")
            .args(["-o", &size])
            .arg(&self.path)
            .stderr(Stdio::null())
            .status();
        remounted.expect("mount runs").success()
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        drop(self.watchdog.stdin.take());
        let _ = self.watchdog.wait();
    }
}
