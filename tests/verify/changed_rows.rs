//! Comparisons that read only the changed or differing rows of a large table find every difference.

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{self, CommandOutput, Sterna, TestDir, short_wait};
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Kind, TestEnv};
use test_support::wait::until;

use super::row_count::assert_fails;

const TABLES: &str = r#"
    CREATE TYPE mood AS ENUM ('good', 'bad');
    CREATE TABLE item (id bigint, tag char(9) DEFAULT 'a\"''ä', n int, m int, mood mood DEFAULT 'good',
        pad text DEFAULT repeat('x', 500), PRIMARY KEY (id, tag), UNIQUE (n));
    CREATE TABLE tree (id int PRIMARY KEY, parent int REFERENCES tree);
    INSERT INTO item (id, n, m) SELECT g, g, -g FROM generate_series(1, 10000) g; ANALYZE"#;
const SHORTCUT: &str = "compared only the changed rows";

/// Updates, deletes, inserts and changes the keys of ten evenly spread rows each.
fn writes(first: u32) -> String {
    format!(
        "UPDATE item SET m = NULL WHERE n % 1000 = {first}; DELETE FROM item WHERE n % 1000 = {first} + 1;
         INSERT INTO item (id, tag) SELECT id, 'new' FROM item WHERE n % 1000 = {first};
         UPDATE item SET id = -id WHERE n % 1000 = {first} + 2"
    )
}

/// Clones a source that is written before and after the replay. `early` runs on the target before
/// the read-back; `late` runs on source and target after the replay.
async fn clone_during_writes(
    server: &PgServer,
    options: &[&str],
    early: &str,
    late: [&str; 2],
) -> CommandOutput {
    let databases = server.sql("postgres", "SELECT count(*) FROM pg_database");
    let (source, target) = (format!("shop{databases}"), format!("copy{databases}"));
    server.create(&source);
    server.create(&target);
    server.sql(&source, TABLES);
    let (dir, copy, replay) = (TestDir::new(), FaultHold::new(), FaultHold::new());
    let faults = [
        copy.at_each("worker-after-commit"),
        replay.at("foreign-keys-midway"),
    ];
    let mut job = sterna_command::clone(&dir, &server.url(&source), &server.url(&target))
        .args(&["--no-governor", "-o", "json"])
        .args(options)
        .env("STERNA_LOG", "info")
        .env("STERNA_FAULT", &faults.join(","))
        .spawn();
    job.wait_output("fault point stalls", short_wait()).await;
    server.sql(&source, &writes(100));
    server.sql(&target, early);
    copy.release();
    let foreign_keys = "SELECT count(*) FROM pg_constraint WHERE contype = 'f'";
    let is_replayed = || async { (server.sql(&target, foreign_keys) == "1").then_some(()) };
    until("the foreign key", short_wait(), is_replayed).await;
    server.sql(&source, &writes(200));
    server.sql(&source, late[0]);
    server.sql(&target, late[1]);
    replay.release();
    job.finish(short_wait()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn only_changed_rows_are_read_again() {
    let server = PgServer::start(&[]);
    for size in ["64MiB", "512KiB"] {
        let (options, late) = (["--partition-size", size], ["VACUUM FREEZE item"; 2]);
        let finished = Box::pin(clone_during_writes(&server, &options, "", late)).await;
        finished.expect_ok();
        let report = &finished.json()["report"];
        assert_eq!(report["verified"], true, "{report:#}");
        assert_eq!(report["rows_verified"], 10_000, "{report:#}");
        let counts = finished.stderr.split("unchanged=").skip(1);
        let counts = counts.filter_map(|text| text.split_whitespace().next()?.parse::<u32>().ok());
        assert_eq!(counts.sum::<u32>(), 9_940, "{finished}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn differences_are_found_after_the_read_back() {
    let server = PgServer::start(&["max_replication_slots=20"]);
    let (update, delete, insert) = (
        "UPDATE item SET m = 0 WHERE id = 1;",
        "DELETE FROM item WHERE id = 2;",
        "INSERT INTO item (id) VALUES (0);",
    );
    let unlogged = |sql: &str| {
        let publish = |on: bool| {
            format!(
                "UPDATE pg_publication SET pubinsert = {on}, pubupdate = {on}, pubdelete = {on};"
            )
        };
        format!("BEGIN; {} {sql} {} COMMIT", publish(false), publish(true))
    };
    let swap = |rename: &str, [a, b, c]: [&str; 3]| {
        format!("{rename} {a} TO {c}; {rename} {b} TO {a}; {rename} {c} TO {b}")
    };
    let cases: [(&str, &str, &str, bool); 11] = [
        ("", "", update, true),
        ("", "", insert, true),
        ("", "", delete, false),
        ("", "", &format!("{delete} {insert}"), false),
        ("", "", "UPDATE item SET m = 0 WHERE id = 201", true),
        (
            "",
            "",
            &swap("ALTER TYPE mood RENAME VALUE", ["'good'", "'bad'", "'x'"]),
            false,
        ),
        (insert, "", "", false),
        ("", &unlogged(update), "", true),
        ("", &unlogged(insert), "", true),
        ("", &unlogged(delete), "", false),
        (
            "",
            &unlogged(delete),
            "DELETE FROM item WHERE id = 3",
            false,
        ),
    ];
    for (early, source, target, is_shortcut) in cases {
        println!("early: {early}; source: {source}; target: {target}");
        let finished = Box::pin(clone_during_writes(&server, &[], early, [source, target])).await;
        assert_fails(&finished, "ST6001");
        assert_eq!(
            finished.stderr.contains(SHORTCUT),
            is_shortcut,
            "{finished}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_few_differing_rows_are_read_again_by_key() {
    let rows = Vec::from_iter((0..11_000).map(|n| format!("({n}, -{n}, 7, 0)")));
    for (kind, key) in [
        (Kind::Postgres, "a, b"),
        (Kind::Mariadb, "b"),
        (Kind::Sqlite, "c, b, a"),
    ] {
        let lab = TestEnv::new(&[kind]).await.expect("available");
        let source = lab.database(kind, "lookup").await;
        let target = lab.database(kind, "lookup_copy").await;
        let table = [
            format!(
                "CREATE TABLE t (a int NOT NULL, b bigint NOT NULL, c int NOT NULL, v int, PRIMARY KEY ({key}))"
            ),
            format!("INSERT INTO t VALUES {}", rows.join(", ")),
        ];
        source.exec(&table).await;
        target.exec(&table).await;
        target
            .exec(&[
                "UPDATE t SET v = 1 WHERE a = 5",
                "UPDATE t SET b = 6 WHERE a = 6",
            ])
            .await;
        let verify = Sterna::new(lab.dir.path(), &["verify", &source.url, &target.url]);
        let finished = verify
            .args(&["-o", "json"])
            .env("STERNA_LOG", "debug")
            .run()
            .await;
        for difference in ["missing", "different", "extra"] {
            assert_eq!(finished.json()["counts"][difference], 1, "{finished}");
        }
        assert_eq!(
            finished.stderr.matches("rechecked by key").count(),
            2,
            "{finished}"
        );
    }
}
