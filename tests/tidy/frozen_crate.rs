//! Guards `format1`, the frozen state machine that replays the Raft logs of older releases. The
//! other tidy rules do not apply to its sources.

use xxhash_rust::xxh3::Xxh3;

use crate::{
    assert_no_findings, code_lines, contains_word, read, root, rust_sources, text_files_in,
};

pub const SOURCE_FOLDER: &str = "format1/src";
const SOURCE_DIGEST: u64 = 0x5cfb_11dd_7e6b_0ecc;

/// The only code that may use the crate.
const USERS: [&str; 2] = ["store/", "coordinator/src/raft/"];

#[test]
fn frozen_sources_are_unchanged() {
    let mut digest = Xxh3::new();
    for (path, text) in text_files_in(root().join(SOURCE_FOLDER)) {
        digest.update(format!("{path}\0{text}\0").as_bytes());
    }
    let digest = digest.digest();
    assert!(
        digest == SOURCE_DIGEST,
        "{SOURCE_FOLDER} has the digest {digest:#018x}. Old logs must replay unchanged, so revert \
         the edit, and correct the state in a migration of `store` instead"
    );
}

#[test]
fn frozen_crate_depends_on_no_live_crate() {
    let lock_file = read(&root().join("Cargo.lock"));
    let package = lock_file
        .split("[[package]]")
        .find_map(|package| package.strip_prefix("\nname = \"sterna-format1\""))
        .expect("format1 is a member of the workspace");
    assert!(!package.contains("\"sterna"), "{package}");
}

#[test]
fn only_the_migration_and_raft_use_the_frozen_crate() {
    let mut found = Vec::new();
    for (path, text) in rust_sources() {
        if USERS.iter().any(|folder| path.starts_with(folder)) || !text.contains("format1") {
            continue;
        }
        for (number, line) in code_lines(&text) {
            if contains_word(&line, "format1::") || contains_word(&line, "use format1") {
                found.push(format!("{path}:{number}: uses `format1`"));
            }
        }
    }
    assert_no_findings(&found);
}
