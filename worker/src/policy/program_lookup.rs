//! Finds the file that a program name stands for.

use std::io;
use std::path::PathBuf;

use rustix::fs::Access;

pub(crate) fn find_executable(program: &str) -> io::Result<PathBuf> {
    let candidates = if program.contains('/') {
        vec![PathBuf::from(program)]
    } else {
        let folders = std::env::var_os("PATH").unwrap_or_default();
        Vec::from_iter(std::env::split_paths(&folders).map(|folder| folder.join(program)))
    };
    candidates
        .into_iter()
        .find(|path| path.is_file() && rustix::fs::access(path.as_path(), Access::EXEC_OK).is_ok())
        .ok_or_else(|| io::Error::other(format!("{program} is not an executable file")))
}
