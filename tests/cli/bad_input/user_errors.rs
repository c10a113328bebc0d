//! Common user mistakes: each gives one clear error and the documented exit status, and changes
//! nothing.

use std::path::Path;

use test_support::data::dataset;
use test_support::oracle::{self, leftovers};
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{CommandOutput, Sterna, TestDir, clone, short_wait};
use test_support::servers::mariadb;
use test_support::skip::report_skip;
use test_support::test_env::{self, Kind, TestEnv};
use test_support::wait::secs;

/// Asserts the exit status and error code, and that exactly one error is printed, with its `what`,
/// `effect` and `do` parts.
fn assert_single_error(finished: &CommandOutput, exit: i32, code: &str) {
    assert_eq!(finished.code, exit, "{finished}");
    let errors = finished.stderr.matches("error[ST").count();
    assert_eq!(errors, 1, "one error: {finished}");
    assert!(
        finished.stderr.contains(&format!("error[{code}]")),
        "{code}: {finished}"
    );
    for part in ["what ", "effect ", "do "] {
        assert!(finished.stderr.contains(part), "no {part:?}: {finished}");
    }
    assert!(!finished.stderr.contains("panicked"), "{finished}");
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_password_exits_4_and_is_not_printed() {
    let server = mariadb::acquire().await;
    let dir = TestDir::new();
    let source = dataset::shop_sqlite(&dir.file("shop.db")).await;
    server.create("copy").await;
    server
        .exec(
            "",
            &[
                "CREATE USER app@'%' IDENTIFIED BY 'right'",
                "GRANT ALL ON *.* TO app@'%'",
            ],
        )
        .await;
    let target = format!("mysql://app:wr0ng-canary@127.0.0.1:{}/copy", server.port);
    let finished = clone(&dir, &source, &target).run().await;
    assert_single_error(&finished, 4, "ST2002");
    let output = format!("{}{}", finished.stdout, finished.stderr);
    assert!(!output.contains("wr0ng-canary"), "{output}");
    let right = target.replace("wr0ng-canary", "right");
    let dir = TestDir::new();
    clone(&dir, &source, &right).ok().await;
    oracle::assert_equal(&source, &server.url("copy")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_databases_files_and_servers() {
    let server = mariadb::acquire().await;
    let dir = TestDir::new();
    let source = dataset::shop_sqlite(&dir.file("shop.db")).await;
    let nowhere = server.url("not_there");
    let lost = clone(&dir, &source, &nowhere).run().await;
    assert_single_error(&lost, 8, "ST2003");
    assert!(
        lost.stderr.contains("CREATE DATABASE `not_there`"),
        "{lost}"
    );
    assert!(!server.databases().await.contains(&"not_there".to_owned()));
    let copy = server.create("copy").await;
    let (a, b) = (TestDir::new(), TestDir::new());
    assert_single_error(&clone(&a, &nowhere, &copy).run().await, 8, "ST2003");
    let missing = format!("sqlite:{}", dir.file("missing.db"));
    assert_single_error(&clone(&b, &missing, &copy).run().await, 8, "ST2003");
    assert!(
        !Path::new(&dir.file("missing.db")).exists(),
        "opening the source created the file"
    );
    let closed = format!(
        "mysql://root@127.0.0.1:{}/x",
        test_support::network::ports::free_port()
    );
    let dir = TestDir::new();
    assert_single_error(&clone(&dir, &closed, &copy).run().await, 5, "ST2001");
    leftovers::none_in_mariadb(&server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_is_not_empty_is_left_alone() {
    let server = mariadb::acquire().await;
    let dir = TestDir::new();
    let source = dataset::text_keyed(&server, "keyed", 100).await;
    let target = server.create("copy").await;
    let setup = [
        "CREATE TABLE keyed (mine INT PRIMARY KEY)",
        "INSERT INTO keyed VALUES (42)",
    ];
    server.exec("copy", &setup).await;
    server.create("twin").await;
    server.exec("twin", &setup).await;
    let finished = clone(&dir, &source, &target).run().await;
    assert_single_error(&finished, 8, "ST3001");
    assert!(
        finished.stderr.contains("keyed"),
        "the error must name the table: {finished}"
    );
    oracle::assert_equal(&server.url("twin"), &target).await;
    leftovers::none_in_mariadb(&server).await;
    // Repeat with a SQLite target.
    dataset::sqlite_exec(
        &dir.file("t.db"),
        "CREATE TABLE keyed (mine INTEGER PRIMARY KEY)",
    )
    .await;
    let before = std::fs::read(dir.file("t.db")).expect("readable");
    let dir2 = TestDir::new();
    let target = format!("sqlite:{}", dir.file("t.db"));
    let command = clone(&dir2, &source, &target);
    assert_single_error(&command.run().await, 8, "ST3001");
    assert_eq!(std::fs::read(dir.file("t.db")).expect("readable"), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn unwritable_target_is_rejected() {
    let server = mariadb::MariadbServer::start(&["--read-only=1"]).await;
    server.create("copy").await;
    server
        .exec(
            "",
            &["CREATE USER app@'%' IDENTIFIED BY 'pw'", "GRANT SELECT, INSERT, CREATE, DROP, ALTER, INDEX, REFERENCES, UPDATE, DELETE ON copy.* TO app@'%'"],
        )
        .await;
    let dir = TestDir::new();
    let source = dataset::shop_sqlite(&dir.file("shop.db")).await;
    let target = format!("mysql://app:pw@127.0.0.1:{}/copy", server.port);
    assert_single_error(&clone(&dir, &source, &target).run().await, 8, "ST3002");
    // The server is writable, but the user lacks privileges.
    let server = mariadb::acquire().await;
    server.create("copy").await;
    server
        .exec(
            "",
            &[
                "CREATE USER app@'%' IDENTIFIED BY 'pw'",
                "GRANT SELECT ON copy.* TO app@'%'",
            ],
        )
        .await;
    let target = format!("mysql://app:pw@127.0.0.1:{}/copy", server.port);
    let dir2 = TestDir::new();
    let finished = clone(&dir2, &source, &target).run().await;
    assert_single_error(&finished, 4, "ST2006");
    leftovers::none_in_mariadb(&server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unwritable_folder_is_a_read_only_target() {
    let dir = TestDir::new();
    let source = dataset::shop_sqlite(&dir.file("shop.db")).await;
    let finished = clone(&dir, &source, "sqlite:/proc/copy.db").run().await;
    assert_single_error(&finished, 8, "ST3002");
}

#[tokio::test(flavor = "multi_thread")]
async fn full_state_directory_is_a_temporary_failure() {
    if !mariadb::is_root() {
        report_skip("mounting a small state directory requires root");
        return;
    }
    let dir = TestDir::new();
    let mount = TmpfsMount::small(&dir.file("small"));
    let Some(mount) = mount else {
        report_skip("mounting a tmpfs is not allowed here");
        return;
    };
    let filler = format!("{}/filler", mount.0);
    let _ = std::fs::write(&filler, vec![0u8; 1 << 20]);
    let source = dataset::numbers_sqlite(&dir.file("a.db"), 20_000).await;
    let target = format!("sqlite:{}", dir.file("b.db"));
    let state = format!("{}/state", mount.0);
    let command = || {
        Sterna::new(
            dir.path(),
            &["clone", &source, &target, "--state-dir", &state],
        )
    };
    let finished = command().run().await;
    assert_single_error(&finished, 75, "ST8002");
    std::fs::remove_file(&filler).expect("removed");
    let again = Sterna::new(dir.path(), &["clone", &source, &target])
        .args(&["--state-dir", &dir.file("roomy")]);
    again.ok().await;
    oracle::assert_equal(&source, &target).await;
}

/// A tmpfs of 1 MiB.
struct TmpfsMount(String);

impl TmpfsMount {
    fn small(path: &str) -> Option<TmpfsMount> {
        std::fs::create_dir(path).ok()?;
        let args = ["-t", "tmpfs", "-o", "size=1m", "tmpfs", path];
        let status = std::process::Command::new("mount")
            .args(args)
            .status()
            .ok()?;
        status.success().then(|| TmpfsMount(path.to_owned()))
    }
}

impl Drop for TmpfsMount {
    fn drop(&mut self) {
        let _ = std::process::Command::new("umount").arg(&self.0).status();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_clone_of_the_same_job_is_refused() {
    let server = mariadb::acquire().await;
    let dir = TestDir::new();
    let source = dataset::narrow_table(&server, "big", 40_000).await;
    let target = server.create("copy").await;
    let hold = FaultHold::new();
    let mut first = clone(&dir, &source, &target)
        .env("STERNA_FAULT", &hold.at("worker-mid-load"))
        .env("STERNA_LOG", "warn")
        .spawn();
    first.wait_output("fault point stalls", short_wait()).await;
    let second = clone(&dir, &source, &target).run().await;
    assert_single_error(&second, 7, "ST1006");
    hold.release();
    let finished = first.finish(secs(120)).await;
    assert_eq!(finished.code, 0, "{finished}");
    oracle::assert_equal(&source, &target).await;
    // A state directory cannot be reused for a different migration.
    let other = server.create("other").await;
    assert_single_error(&clone(&dir, &source, &other).run().await, 7, "ST1008");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_problem_of_a_job_file_is_named_with_its_line() {
    let dir = TestDir::new();
    let toml = "version = 1\nname = \"a b\"\n[source]\nurl = \"oracle:x\"\npasword = 1\n\
                [target]\nmode = \"sometimes\"\n[tables]\ninclude = [\"[\"]\n";
    std::fs::write(dir.file("bad.toml"), toml).expect("writable");
    let finished = Sterna::new(dir.path(), &["apply", "-f", "bad.toml"])
        .run()
        .await;
    assert_single_error(&finished, 2, "ST1002");
    for (line, word) in [
        (2, "name"),
        (4, "source.url"),
        (5, "password"),
        (7, "mode"),
        (9, "include"),
    ] {
        let named = { finished.stderr.lines() }
            .any(|text| text.contains(word) && text.contains(&line.to_string()));
        assert!(named, "{word} in line {line}: {finished}");
    }
    let yaml =
        "version: 1\nname: ok\nsource:\n  url: sqlite:a\ntarget:\n  url: sqlite:b\n  colour: red\n";
    std::fs::write(dir.file("bad.yaml"), yaml).expect("writable");
    let finished = Sterna::new(dir.path(), &["apply", "-f", "bad.yaml"])
        .run()
        .await;
    assert_single_error(&finished, 2, "ST1002");
    assert!(
        finished.stderr.contains('7') && finished.stderr.contains("colour"),
        "{finished}"
    );
    for text in ["not toml at all", "", "name = \"x\"\nname = \"y\""] {
        std::fs::write(dir.file("bad.toml"), text).expect("writable");
        let finished = Sterna::new(dir.path(), &["apply", "-f", "bad.toml"])
            .run()
            .await;
        assert_single_error(&finished, 2, "ST1002");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unmatched_patterns_and_invalid_urls_are_rejected() {
    let dir = TestDir::new();
    let source = dataset::shop_sqlite(&dir.file("shop.db")).await;
    let target = format!("sqlite:{}", dir.file("copy.db"));
    let finished = clone(&dir, &source, &target)
        .args(&["-t", "art*", "-t", "nothing*"])
        .run()
        .await;
    assert_single_error(&finished, 8, "ST1003");
    assert!(finished.stderr.contains("nothing*"), "{finished}");
    assert!(
        !Path::new(&dir.file("copy.db")).exists(),
        "the target was created despite the error"
    );
    for bad in ["oracle://x/y", "mysql://", "nonsense", "sqlite:"] {
        let finished = clone(&dir, bad, &target).run().await;
        assert_single_error(&finished, 2, "ST1001");
    }
    assert_single_error(&clone(&dir, &source, &source).run().await, 2, "ST1001");
    let unknown = Sterna::new(dir.path(), &["clone", "--no-such-flag"])
        .run()
        .await;
    assert_eq!(unknown.code, 2, "{unknown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_that_changes_is_noticed() {
    let server = mariadb::acquire().await;
    for (database, allow) in [("one", false), ("two", true)] {
        let dir = TestDir::new();
        let source = dataset::narrow_table(&server, database, 40_000).await;
        let target = server.create(&format!("{database}_copy")).await;
        // Pause before the third partition commits: two are copied and eight are unread.
        let hold = FaultHold::new();
        let mut command = clone(&dir, &source, &target)
            .args(&["--partition-size", "200KiB", "--slots", "1", "--no-replay"])
            .env("STERNA_FAULT", &(hold.at("worker-before-commit") + "@3"));
        if allow {
            command = command.args(&["--allow-changing-source"]);
        }
        let running = command.spawn();
        let copy = format!("{database}_copy.narrow");
        test_support::wait::until("the first rows to be copied", secs(60), || async {
            (server.count(&copy).await > 0).then_some(())
        })
        .await;
        server
            .exec(database, &["UPDATE narrow SET n = n + 1"])
            .await;
        hold.release();
        let finished = running.finish(secs(120)).await;
        if allow {
            assert_eq!(finished.code, 0, "{finished}")
        } else {
            assert_single_error(&finished, 1, "ST2005")
        }
        if !allow {
            // The ledger stays so that the job can resume, but no prepared transaction may keep
            // holding locks.
            assert_eq!(
                leftovers::prepared_xids(&server).await,
                Vec::<String>::new()
            );
            // Follow the error's remedy exactly.
            let again = clone(&dir, &source, &target).args(&["--target-mode", "recreate"]);
            again.ok().await;
            oracle::assert_equal(&source, &target).await;
        }
        leftovers::none_in_mariadb(&server).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_cluster_or_job_is_reported() {
    let dir = TestDir::new();
    let unused_address = format!("127.0.0.1:{}", test_support::network::ports::free_port());
    for args in [
        &["jobs"][..],
        &["status", "-j", "x"],
        &["operator", "raft", "list-peers"],
    ] {
        let finished = Sterna::new(dir.path(), args)
            .args(&["-C", &unused_address])
            .run()
            .await;
        assert_single_error(&finished, 5, "ST8004");
    }
    let cluster = test_support::processes::cluster::Cluster::start(1, 0).await;
    let finished = cluster.sterna(&["status", "-j", "nobody"]).run().await;
    assert_single_error(&finished, 6, "ST1005");
    let finished = cluster.sterna(&["cancel", "-j", "nobody"]).run().await;
    assert_single_error(&finished, 6, "ST1005");
}

/// Returns the table names of a MariaDB database.
async fn tables(database: &test_env::Database) -> Vec<String> {
    use mysql_async::prelude::Queryable;
    let mut conn = test_env::connect_mysql(&database.url).await;
    conn.query("SHOW TABLES").await.expect("a list")
}

/// Asserts that `plan` and `clone` both fail with status `exit`, mention `word`, and leave the
/// target unchanged.
async fn assert_plan_and_clone_fail(
    lab: &TestEnv,
    from: &test_env::Database,
    args: &[&str],
    exit: i32,
    word: &str,
) {
    let to = lab.database(Kind::Mariadb, "copy").await;
    let plan = Sterna::new(lab.dir.path(), &["plan", &from.url, &to.url]).args(args);
    let planned = plan.run().await;
    assert_eq!(planned.code, exit, "{planned}");
    assert!(planned.stderr.contains(word), "no {word:?}: {planned}");
    let copied = lab.clone(from, &to, args).run().await;
    assert_eq!(copied.code, exit, "{copied}");
    assert!(copied.stderr.contains(word), "no {word:?}: {copied}");
    assert_eq!(tables(&to).await, Vec::<String>::new());
    lab.no_leftovers(&to).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lossy_migration_is_rejected_before_any_change() {
    let Some(lab) = TestEnv::new(&[Kind::Mariadb]).await else {
        return;
    };
    let sqlite = async |statement: &str| {
        let from = lab.database(Kind::Sqlite, "odd").await;
        from.exec(&[statement]).await;
        from
    };
    // The name exceeds MariaDB's limit of 64 characters.
    let long = "n".repeat(70);
    let create = format!("CREATE TABLE {long} (id INTEGER NOT NULL PRIMARY KEY)");
    let from = sqlite(&create).await;
    assert_plan_and_clone_fail(&lab, &from, &[], 8, &long).await;
    let create = format!("CREATE TABLE t (id INTEGER NOT NULL PRIMARY KEY, {long} TEXT)");
    let from = sqlite(&create).await;
    assert_plan_and_clone_fail(&lab, &from, &[], 8, &long).await;
    // A lossy cast is rejected unless it is explicitly accepted.
    let from = sqlite("CREATE TABLE t (id INTEGER NOT NULL PRIMARY KEY, price REAL)").await;
    let cast = ["--cast", "real=int"];
    assert_plan_and_clone_fail(&lab, &from, &cast, 8, "t.price").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_options_are_usage_errors() {
    let dir = TestDir::new();
    let source = dataset::shop_sqlite(&dir.file("shop.db")).await;
    let target = format!("sqlite:{}", dir.file("copy.db"));
    for (args, word) in [
        (["--accept", "zero-dates:a.b"], "did you mean zero-date?"),
        (["--accept", "no-such-thing:a.b"], "nul-in-text"),
        (["--accept", "zero-date"], "TABLE.COLUMN"),
        (["--cast", "text"], "FROM=TO"),
        (["--map-schema", "sales"], "FROM=TO"),
        (["-f", "job.toml"], "cannot be used with"),
    ] {
        for verb in ["plan", "clone"] {
            let command = Sterna::new(dir.path(), &[verb, &source, &target]);
            let finished = command.args(&args).run().await;
            assert_eq!(finished.code, 2, "{args:?}: {finished}");
            assert!(finished.stderr.contains(word), "{args:?}: {finished}");
        }
    }
    for bad in [
        "postgres://",
        "postgres://h",
        "postgres://h/",
        "postgresql://u@h/d?password=canary",
        "postgres://u@h/d?pass%77ord=canary",
        "postgres://u:can#ary@h/d",
    ] {
        let finished = clone(&dir, bad, &target).run().await;
        assert_single_error(&finished, 2, "ST1001");
        let output = format!("{}{}", finished.stdout, finished.stderr);
        assert!(
            !output.contains("canary") && !output.contains("can#ary"),
            "{output}"
        );
    }
    assert!(!Path::new(&dir.file("copy.db")).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_postgres_schema_is_reported() {
    let Some(lab) = TestEnv::new(&[Kind::Postgres]).await else {
        return;
    };
    let existing = lab.database(Kind::Postgres, "there").await;
    existing
        .exec(&["CREATE TABLE t (id INT PRIMARY KEY)"])
        .await;
    let other = lab.database(Kind::Postgres, "other").await;
    let separator = if existing.url.contains('?') { '&' } else { '?' };
    let nowhere = format!("{}{separator}schema=not_there", existing.url);
    let target = format!("sqlite:{}", lab.dir.file("copy.db"));
    let finished = clone(&lab.dir, &nowhere, &target).run().await;
    assert_eq!(finished.code, 8, "{finished}");
    assert!(finished.stderr.contains("not_there"), "{finished}");
    assert!(!Path::new(&lab.dir.file("copy.db")).exists());
    lab.no_leftovers(&other).await;
}
