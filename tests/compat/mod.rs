//! Checks that this version can use the data that earlier releases stored.
//!
//! Each tarball in `compat/` was written by the release in its name. Never regenerate one; add
//! another for a later release.

mod archives;
mod clusters;
mod formats;

use test_support::processes::sterna_command::TestDir;

/// Unpacks `compat/NAME.tar.gz` into a new temporary directory.
fn unpack_fixture(name: &str) -> TestDir {
    let dir = TestDir::new();
    let path = test_support::project_file(&format!("tests/compat/{name}.tar.gz"));
    let mut tar = std::process::Command::new("tar");
    let unpacked = tar.args(["-xzf", &path]).current_dir(dir.path()).status();
    assert!(unpacked.expect("tar runs").success());
    dir
}
