//! Runs `pg_dump` and compares its output object by object.

use std::collections::BTreeMap;
use std::process::Command;

use test_support::servers::postgres::{PgServer, bin_dir};

/// Returns the DDL of each object, without comments and blank lines, keyed by its dump header
/// (`Name; Type; Schema`).
pub fn schema(server: &PgServer, database: &str) -> BTreeMap<String, String> {
    let text = dump(server, database, &["-s"]);
    let mut objects: BTreeMap<String, String> = BTreeMap::new();
    let mut header = String::new();
    for line in text.lines() {
        if let Some(name) = line.strip_prefix("-- Name: ") {
            header = name.split("; Owner: ").next().unwrap_or(name).to_owned();
        } else if !line.starts_with(['-', '\\']) && !line.trim().is_empty() {
            let body = objects.entry(header.clone()).or_default();
            body.push_str(line);
            body.push('\n');
        }
    }
    objects
}

/// Returns the sorted `setval` statements of all sequences.
pub fn sequences(server: &PgServer, database: &str) -> Vec<String> {
    let text = dump(server, database, &["-a"]);
    let values = text
        .lines()
        .filter(|line| line.contains("pg_catalog.setval("));
    let mut values: Vec<String> = values.map(str::to_owned).collect();
    values.sort();
    values
}

/// Returns a script that loads the database's rows into another database.
pub fn rows(server: &PgServer, database: &str) -> String {
    dump(
        server,
        database,
        &["-a", "--disable-triggers", "--no-blobs", "-T", "*.toasted"],
    )
}

fn dump(server: &PgServer, database: &str, options: &[&str]) -> String {
    let port = server.port.to_string();
    let output = Command::new(bin_dir().join("pg_dump"))
        .args(["-h", "127.0.0.1", "-U", "postgres", "-p", &port])
        .args(options)
        .arg(database)
        .output()
        .expect("pg_dump runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// Describes each object that is missing, different or extra in `target`.
pub fn differences(
    source: &BTreeMap<String, String>,
    target: &BTreeMap<String, String>,
) -> Vec<String> {
    let mut differences = Vec::new();
    for (name, body) in source {
        match target.get(name) {
            None => differences.push(format!("missing: {name}\n{body}")),
            Some(other) if other != body => {
                differences.push(format!("other: {name}\n{body}<>\n{other}"));
            }
            Some(_) => {}
        }
    }
    let added = target
        .iter()
        .filter(|(name, _)| !source.contains_key(*name));
    differences.extend(added.map(|(name, body)| format!("added: {name}\n{body}")));
    differences
}
