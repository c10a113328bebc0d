//! Python environments for tests that use real third-party programs.

use std::path::PathBuf;
use std::process::Command;

/// Returns a Python interpreter that can import `module`, or `None` if pip cannot install `packages`.
/// The virtual environment is named after the module, and all test runs on this machine share it.
pub fn python_with(module: &str, packages: &[&str]) -> Option<PathBuf> {
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let home = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".cache"));
    let venv = cache.or(home)?.join("sterna").join(module);
    let python = venv.join("bin/python");
    let is_installed = || {
        let output = Command::new(&python)
            .args(["-c", &format!("import {module}")])
            .output();
        output.is_ok_and(|output| output.status.success())
    };
    if !is_installed() {
        let script = "python3 -m venv \"$0\" && \"$0/bin/pip\" install -q --timeout 20 \"$@\"";
        let install = Command::new("timeout")
            .args(["240", "sh", "-c", script])
            .arg(&venv)
            .args(packages)
            .output();
        if !install.is_ok_and(|install| install.status.success()) || !is_installed() {
            return None;
        }
    }
    Some(python)
}
