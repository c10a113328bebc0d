//! Restores the archives that earlier releases wrote.
//!
//! A fixture holds one archive per engine. On the source, the queries in `expected/ENGINE*.sql`
//! returned `expected/ENGINE-POINT.tsv` at each restore point.

use std::fs::{read_dir, read_to_string};
use std::process::Command;

use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::servers::{mariadb, postgres};

use super::unpack_fixture;

enum RestoreTo {
    FullBackup,
    /// The time in the file `expected/POINT`.
    Time,
    Latest,
}

/// The name of a restore point, its selection, and the suffix of its query file.
type RestorePoint = (&'static str, RestoreTo, &'static str);

const RELEASES: [(&str, &[RestorePoint]); 3] = [
    // A full and an incremental backup.
    (
        "f66aab4",
        &[
            ("full", RestoreTo::FullBackup, ".sql"),
            ("moment", RestoreTo::Time, ".sql"),
            ("latest", RestoreTo::Latest, ".sql"),
        ],
    ),
    // A full and three incremental backups, in manifest formats 1 to 3, across schema changes.
    ("354db363", AROUND_SCHEMA_CHANGES),
    // A full and three incremental backups. Large objects and altered or new tables need format 4.
    ("8795778e", AROUND_SCHEMA_CHANGES),
];

const AROUND_SCHEMA_CHANGES: &[RestorePoint] = &[
    ("full", RestoreTo::FullBackup, "-old.sql"),
    ("before", RestoreTo::Time, "-old.sql"),
    ("after", RestoreTo::Time, "-new.sql"),
    ("latest", RestoreTo::Latest, "-new.sql"),
];

fn read_expected(dir: &TestDir, name: &str) -> String {
    let text = read_to_string(dir.path().join("expected").join(name));
    text.expect("the fixture has the file")
        .trim_end()
        .to_owned()
}

/// Backup names start with their time, so the full backup has the lowest.
fn full_backup_name(archive: &str) -> String {
    let entries = read_dir(archive).expect("the fixture has the archive");
    let name = entries.flatten().map(|entry| entry.file_name()).min();
    name.expect("a backup").to_string_lossy().into_owned()
}

/// Restores every point into a new database. `create_database` returns the database's URL, and
/// `run_queries` takes its name and the SQL.
async fn assert_restores(
    engine: &str,
    create_database: impl AsyncFn(&str) -> String,
    run_queries: impl Fn(&str, &str) -> String,
) {
    for (release, points) in RELEASES {
        let dir = unpack_fixture(&format!("{release}-archive"));
        let archive = dir.file(engine);
        for (point, restore_to, suffix) in points {
            let database = format!("restored_{release}_{point}");
            let target = create_database(&database).await;
            let restore = Sterna::new(
                dir.path(),
                &["restore", &format!("file://{archive}"), &target],
            );
            let restore = match restore_to {
                RestoreTo::FullBackup => restore.args(&["--backup", &full_backup_name(&archive)]),
                RestoreTo::Time => restore.args(&["--to-time", &read_expected(&dir, point)]),
                RestoreTo::Latest => restore,
            };
            restore.env("XDG_STATE_HOME", &dir.file("state")).ok().await;
            let queries = read_expected(&dir, &format!("{engine}{suffix}"));
            let rows = run_queries(&database, &queries);
            let expected = read_expected(&dir, &format!("{engine}-{point}.tsv"));
            assert_eq!(rows.trim_end(), expected, "{release}: {point}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn released_postgres_archives_restore_to_each_point() {
    let server = postgres::PgServer::start(&[]);
    let create_database = async |database: &str| {
        server.create(database);
        server.url(database)
    };
    let run_queries = |database: &str, sql: &str| server.sql(database, sql);
    assert_restores("postgres", create_database, run_queries).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn released_mariadb_archives_restore_to_each_point() {
    let server = mariadb::acquire().await;
    let create_database = async |database: &str| server.create(database).await;
    let run_queries = |database: &str, sql: &str| {
        let output = Command::new("mariadb")
            .args(["--no-defaults", "--default-character-set=utf8mb4", "-N"])
            .args(["-uroot", "-h127.0.0.1", &format!("-P{}", server.port)])
            .args([database, "-e", sql])
            .output()
            .expect("the mariadb client runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    assert_restores("mariadb", create_database, run_queries).await;
}
