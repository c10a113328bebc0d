//! Restores the archives that release `f66aab4` wrote.
//!
//! The fixture holds one archive per engine, each with a full and an incremental backup. On the
//! source, `expected/ENGINE.sql` returned `expected/ENGINE-POINT.tsv` at each restore point.

use std::fs::{File, read_to_string};
use std::process::Command;

use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::servers::{mariadb, postgres};

use crate::compat::unpack_fixture;

/// Returns the name and the `restore` options of each restore point.
fn restore_points(full_backup: &str) -> [(&str, Vec<&str>); 3] {
    [
        ("full", vec!["--backup", full_backup]),
        ("moment", vec!["--to-time", "2026-12-30T00:38:57Z"]),
        ("latest", vec![]),
    ]
}

async fn restore(dir: &TestDir, engine: &str, target: &str, options: &[&str]) {
    let archive = format!("file://{}", dir.file(engine));
    Sterna::new(dir.path(), &["restore", &archive, target])
        .env("XDG_STATE_HOME", &dir.file("state"))
        .args(options)
        .ok()
        .await;
}

fn read_expected(dir: &TestDir, name: &str) -> String {
    read_to_string(dir.path().join("expected").join(name)).expect("the fixture has the file")
}

#[tokio::test(flavor = "multi_thread")]
async fn f66aab4_postgres_archive_restores_to_each_point() {
    let dir = unpack_fixture("f66aab4-archive");
    let server = postgres::PgServer::start(&[]);
    for (point, options) in restore_points("2026-12-30T003855Z-2f651aef") {
        let database = format!("restored_{point}");
        server.create(&database);
        restore(&dir, "postgres", &server.url(&database), &options).await;
        let rows = server.sql(&database, &read_expected(&dir, "postgres.sql"));
        let expected = read_expected(&dir, &format!("postgres-{point}.tsv"));
        assert_eq!(rows.trim_end(), expected.trim_end(), "{point}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn f66aab4_mariadb_archive_restores_to_each_point() {
    let dir = unpack_fixture("f66aab4-archive");
    let server = mariadb::acquire().await;
    for (point, options) in restore_points("2026-12-30T003855Z-9fa6db3c") {
        let database = format!("restored_{point}");
        restore(&dir, "mariadb", &server.create(&database).await, &options).await;
        let queries = File::open(dir.file("expected/mariadb.sql"));
        let output = Command::new("mariadb")
            .args(["--no-defaults", "--default-character-set=utf8mb4", "-N"])
            .args([
                "-uroot",
                "-h127.0.0.1",
                &format!("-P{}", server.port),
                &database,
            ])
            .stdin(queries.expect("the fixture has the file"))
            .output()
            .expect("the mariadb client runs");
        assert!(output.status.success(), "{output:?}");
        let expected = read_expected(&dir, &format!("mariadb-{point}.tsv"));
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{point}");
    }
}
