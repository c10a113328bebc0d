//! Reports skipped tests on stderr and in the file named by `STERNA_TEST_SKIPPED`, which `scripts/test`
//! reads. Rust's test runner would otherwise count a test that returns early as passed.

use std::io::Write;

/// Reports the current test as skipped. Must be called on the test's thread, whose name identifies
/// the test.
pub fn report_skip(why: &str) {
    eprintln!("SKIPPED: {why}");
    let Some(path) = std::env::var_os("STERNA_TEST_SKIPPED") else {
        return;
    };
    let thread = std::thread::current();
    let line = format!("{}\t{why}\n", thread.name().unwrap_or_default());
    let file = std::fs::OpenOptions::new()
        .append(true)
        .create(true)
        .open(&path);
    let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
    written.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
}

/// Returns whether the programs are in `PATH`, and reports a skip otherwise. A user without root
/// cannot install them.
pub fn are_installed(programs: &[&str]) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let exists = |program: &str| std::env::split_paths(&path).any(|dir| dir.join(program).exists());
    let missing = programs.iter().find(|program| !exists(program));
    if let Some(program) = missing {
        report_skip(&format!("{program} is not installed"));
    }
    missing.is_none()
}
