//! Every difference between the dumps of both sides, with rows and privileges, is a listed item.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use test_support::processes::sterna_command::Sterna;
use test_support::servers::postgres::PgServer;

use super::{DATABASE, listed_items, start_servers};

/// Returns the entries of a dump by their headers.
fn dump_entries(server: &PgServer) -> BTreeMap<String, Vec<String>> {
    // A job of pg_cron must connect to its own server.
    let address = format!("\tlocalhost\t{}\t", server.port);
    let dump = server
        .dump(DATABASE, &[])
        .replace(&address, "\tthis server\t");
    let mut entries = BTreeMap::new();
    for entry in dump.split("\n--\n-- ") {
        let (header, body) = entry.split_once('\n').unwrap_or((entry, ""));
        let lines = body
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with("SET default_table"));
        let mut lines = Vec::from_iter(lines.map(str::to_owned));
        if header.starts_with("Data for ") {
            lines.sort();
        }
        if header.contains("; Type: ") {
            entries.insert(header.to_owned(), lines);
        }
    }
    entries
}

fn assert_differences_are_listed(source: &PgServer, target: &PgServer, status: &Value) {
    let (left, right, listed) = (
        dump_entries(source),
        dump_entries(target),
        listed_items(status),
    );
    assert!(
        left.keys()
            .any(|header| header.starts_with("Data for Name: job;"))
    );
    let lists_chunks = listed.iter().any(|item| item == "chunk layout reading");
    let mut unlisted = Vec::new();
    for header in BTreeSet::from_iter(left.keys().chain(right.keys())) {
        let is_listed = lists_chunks && header.contains("; Schema: _timescaledb_");
        if left.get(header) != right.get(header) && !is_listed {
            unlisted.push((header, left.get(header), right.get(header)));
        }
    }
    assert!(unlisted.is_empty(), "{unlisted:#?}\nlisted: {listed:?}");
    // The dump has a hypertable's rows in its chunks.
    let uses =
        "SELECT * FROM reading ORDER BY at; SELECT * FROM timescaledb_information.dimensions;
        SELECT st_astext(world, 3), st_astext(course::geometry) FROM road";
    assert_eq!(source.sql(DATABASE, uses), target.sql(DATABASE, uses));
}

#[tokio::test(flavor = "multi_thread")]
async fn clone_and_restore_list_every_difference() {
    let Some((source, target, dir)) = start_servers(include_str!("shop.sql")) else {
        return;
    };
    let (from, to) = (source.url(DATABASE), target.url(DATABASE));
    let sterna = |args: &[&str]| Sterna::new(dir.path(), args).args(&["-o", "json"]);
    let status = sterna(&["clone", &from, &to, "--start-scheduled-jobs"])
        .ok()
        .await
        .json();
    assert_differences_are_listed(&source, &target, &status);
    sterna(&["verify", &from, &to]).ok().await;
    target.sql(
        DATABASE,
        "UPDATE spatial_ref_sys SET auth_srid = 2 WHERE srid = 910001",
    );
    let damaged = sterna(&["verify", &from, &to]).run().await;
    assert!(
        damaged.code == 10 && damaged.stdout.contains("spatial_ref_sys of postgis"),
        "{damaged}"
    );

    let archive = format!("file://{}", dir.file("archive"));
    sterna(&["backup", "create", &from, &archive]).ok().await;
    let restored = PgServer::start_with_extensions(&[]).expect("installed");
    let status = sterna(&[
        "restore",
        &archive,
        &restored.url(DATABASE),
        "--start-scheduled-jobs",
    ])
    .ok()
    .await
    .json();
    assert_differences_are_listed(&source, &restored, &status);
}
