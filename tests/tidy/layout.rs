//! Checks that the database connectors have the same subfolders.

use std::collections::{BTreeMap, BTreeSet};

use crate::rust_sources;

const CONNECTOR_FOLDERS: [&str; 9] = [
    "apply",
    "catalog",
    "cdc",
    "connection",
    "cutover",
    "ddl",
    "load",
    "preflight",
    "read",
];

/// Returns the Rust files and subfolders of every folder that contains Rust code.
fn folder_entries() -> BTreeMap<String, BTreeSet<String>> {
    let mut folders: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for path in rust_sources().keys() {
        let mut rest = path.as_str();
        while let Some((folder, entry)) = rest.rsplit_once('/') {
            let entries = folders.entry(folder.to_owned()).or_default();
            entries.insert(entry.to_owned());
            rest = folder;
        }
    }
    folders
}

#[test]
fn database_connectors_have_the_same_subfolders() {
    let folders = folder_entries();
    for engine in ["mysql", "postgres", "sqlite"] {
        let entries = folders[&format!("worker/connectors/{engine}/src")].iter();
        let subfolders: Vec<_> = entries.filter(|name| !name.ends_with(".rs")).collect();
        assert_eq!(subfolders, CONNECTOR_FOLDERS, "{engine}");
    }
}
