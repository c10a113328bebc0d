//! Unpacks the data that earlier releases stored, which is in `tests/compat/`.

use std::path::Path;

use crate::processes::sterna_command::TestDir;

/// Returns the absolute path of a file in `tests/compat/`.
pub fn compat_path(file: &str) -> String {
    crate::project_file(&format!("tests/compat/{file}"))
}

/// Unpacks `NAME.tar.gz` or `NAME.tar.zst` into a new temporary directory.
pub fn unpack_fixture(name: &str) -> TestDir {
    let dir = TestDir::new();
    let paths = ["gz", "zst"].map(|extension| compat_path(&format!("{name}.tar.{extension}")));
    let path = paths.iter().find(|path| Path::new(path).exists());
    let path = path.expect("the fixture exists");
    let mut tar = std::process::Command::new("tar");
    let unpacked = tar.args(["-xf", path]).current_dir(dir.path()).status();
    assert!(unpacked.expect("tar runs").success());
    dir
}
