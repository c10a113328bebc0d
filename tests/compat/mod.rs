//! Checks that this version can use the data that earlier releases stored.
//!
//! Each tarball in `compat/` was written by the release in its name. Never regenerate one; add
//! another for a later release.

mod archives;
mod clusters;
mod formats;
mod server_clusters;

use std::path::Path;

use test_support::processes::sterna_command::TestDir;

/// Returns the absolute path of a file in `compat/`.
fn compat_path(file: &str) -> String {
    test_support::project_file(&format!("tests/compat/{file}"))
}

/// Unpacks `compat/NAME.tar.gz` or `compat/NAME.tar.zst` into a new temporary directory.
fn unpack_fixture(name: &str) -> TestDir {
    let dir = TestDir::new();
    let paths = ["gz", "zst"].map(|extension| compat_path(&format!("{name}.tar.{extension}")));
    let path = paths.iter().find(|path| Path::new(path).exists());
    let path = path.expect("the fixture exists");
    let mut tar = std::process::Command::new("tar");
    let unpacked = tar.args(["-xf", path]).current_dir(dir.path()).status();
    assert!(unpacked.expect("tar runs").success());
    dir
}
