//! Rerunning a command or reapplying a job file: with changed options, after the job has completed,
//! and with confirmation before target rows are deleted.

use std::process::{Command, Stdio};

use test_support::oracle::row_diff;
use test_support::processes::cluster::Cluster;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{self, TestDir, short_wait};
use test_support::test_env::{Kind, TestEnv};

/// A zero date stops the job. Rerunning with `--accept` continues from the same position.
#[tokio::test(flavor = "multi_thread")]
async fn resumed_clone_uses_new_options() {
    let kinds = [Kind::Mariadb, Kind::Postgres];
    let lab = TestEnv::new(&kinds).await.expect("available");
    let source = lab.database(Kind::Mariadb, "src").await;
    let target = lab.database(Kind::Postgres, "tgt").await;
    source
        .exec(&[
            "CREATE TABLE post (id INT PRIMARY KEY, day DATE)",
            "INSERT INTO post VALUES (1, '2020-01-01')",
        ])
        .await;
    let clone = |args: &[&str]| lab.follow(&source, &target, args);
    let mut first = clone(&[]).spawn();
    first.wait_output("in sync", short_wait()).await;
    source
        .exec(&["INSERT INTO post VALUES (2, '0000-00-00')"])
        .await;
    let stopped = first.finish(short_wait()).await;
    assert!(stopped.stderr.contains("zero-date:"), "{stopped}");
    let other = clone(&["-t", "post", "--drift", "apply"]).run().await;
    assert_eq!(other.code, 7, "{other}");
    let named = other.stderr.contains("tables.include (--table);");
    assert!(named && !other.stderr.contains("drift"), "{other}");
    let accepted = clone(&[
        "--accept",
        "zero-date:post.day",
        "--drift",
        "apply",
        "--complete",
    ]);
    accepted.ok().await;
    let null = "SELECT count(*) FROM post WHERE id = 2 AND day IS NULL";
    let found = lab.postgres.expect("asked for").sql(&target.name, null);
    assert_eq!(found, "1");
}

/// Rerunning with `--reload` reloads the table that stopped the job, while the other tables
/// continue from their position.
#[tokio::test(flavor = "multi_thread")]
async fn rerun_reloads_the_table_that_stopped_the_job() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "src").await;
    let target = lab.database(Kind::Mariadb, "tgt").await;
    let setup = [
        "CREATE TABLE item (id INT PRIMARY KEY, n INT)",
        "INSERT INTO item VALUES (1, 1)",
        "CREATE TABLE other (id INT PRIMARY KEY)",
    ];
    source.exec(&setup).await;
    let again = ["--complete", "--reload", "item"];
    let nothing = lab.follow(&source, &target, &again).run().await;
    assert_eq!(nothing.code, 2, "there is no job to resume: {nothing}");
    lab.follow_until_synced(&source, &target, &[]).await;
    let altered = [
        "ALTER TABLE item DROP n, ADD m VARCHAR(9) DEFAULT 'x'",
        "INSERT INTO item VALUES (2, 'y')",
        "INSERT INTO other VALUES (1)",
    ];
    source.exec(&altered).await;
    let stopped = lab.follow(&source, &target, &[]).run().await;
    assert!(stopped.stderr.contains("ST2015"), "{stopped}");
    lab.follow(&source, &target, &again).ok().await;
    row_diff::assert_same(&source, &target, &[]).await;
}

/// Simulates a scheduler that reapplies the file of a completed job whose target is now in use.
#[tokio::test(flavor = "multi_thread")]
async fn an_unchanged_file_changes_nothing() {
    let dir = TestDir::new();
    let (source, target) = (dir.file("a.db"), dir.file("b.db"));
    let sql = |path: String, text: &'static str| async move {
        test_support::data::dataset::sqlite_exec(&path, text).await;
    };
    let setup = "CREATE TABLE t (id INTEGER PRIMARY KEY); INSERT INTO t VALUES (1)";
    sql(source.clone(), setup).await;
    let cluster = Box::pin(Cluster::start(1, 1)).await;
    let urls = [format!("sqlite:{source}"), format!("sqlite:{target}")];
    let file = |more: &str| {
        let more = format!("mode = \"recreate\"\n{more}");
        cluster.job_file("small", &urls[0], &urls[1], &more)
    };
    let apply = |file: String, args: &'static [&'static str]| {
        let wait = ["apply", "-f", &file, "--wait-for", "Completed"];
        cluster.sterna(&wait).args(args).ok()
    };
    apply(file(""), &[]).await;
    sql(target.clone(), "INSERT INTO t VALUES (2)").await;
    let again = apply(file(""), &[]).await;
    assert!(again.stdout.contains("unchanged"), "{again}");
    // Changing only tuning settings does not restart the copy.
    let updated = apply(file("[parallel]\nmax_source_connections = 2"), &[]).await;
    assert!(updated.stdout.contains("parallel"), "{updated}");
    sql(target.clone(), "INSERT INTO t VALUES (3)").await;
    let resubmitted = apply(file(""), &["--again"]).await;
    assert!(
        resubmitted.stdout.contains("submitted again"),
        "{resubmitted}"
    );
    // This insert succeeds only because `--again` removed the added rows.
    sql(target, "INSERT INTO t VALUES (2), (3)").await;
}

/// Covers `sterna clone -vv … 2>&1 | head` and a log on a full disk.
#[tokio::test(flavor = "multi_thread")]
async fn job_completes_when_stderr_is_closed() {
    let dir = TestDir::new();
    let source = dir.file("a.db");
    let setup = "CREATE TABLE t (id INTEGER PRIMARY KEY); INSERT INTO t VALUES (1)";
    test_support::data::dataset::sqlite_exec(&source, setup).await;
    let (reader, unread) = std::io::pipe().expect("a pipe");
    drop(reader);
    let urls = [source, dir.file("b.db")].map(|file| format!("sqlite:{file}"));
    let mut clone = tokio::process::Command::new(sterna_command::binary());
    clone.args(["clone", "-vv", "--state-dir", &dir.file("state")]);
    clone.args(urls).stdout(Stdio::null()).stderr(unread);
    let ended = tokio::time::timeout(short_wait(), clone.kill_on_drop(true).status()).await;
    assert!(ended.expect("it ends").expect("the process runs").success());
}

/// On a terminal, no table is dropped without confirmation.
#[tokio::test(flavor = "multi_thread")]
async fn deleting_target_rows_requires_confirmation() {
    let dir = TestDir::new();
    let (source, target) = (dir.file("a.db"), dir.file("b.db"));
    let source_sql = "CREATE TABLE t (id INTEGER PRIMARY KEY); INSERT INTO t VALUES (1)";
    test_support::data::dataset::sqlite_exec(&source, source_sql).await;
    let target_sql = "CREATE TABLE t (id INTEGER PRIMARY KEY); INSERT INTO t VALUES (7), (8)";
    test_support::data::dataset::sqlite_exec(&target, target_sql).await;
    let typed = |answer: &str, more: &str| {
        let (bin, state) = (sterna_command::binary(), dir.file("state"));
        let command = format!(
            "{bin} clone sqlite:{source} sqlite:{target} --target-mode recreate --progress none \
             --state-dir {state} {more}"
        );
        // `script` runs the command in a pseudo-terminal.
        let script = format!("printf '{answer}\\n' | script -qefc \"$COMMAND\" /dev/null");
        let mut shell = Command::new("sh");
        shell
            .args(["-c", &script])
            .env("COMMAND", command)
            .stdin(Stdio::null());
        let output = shell.output().expect("sh runs");
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        (output.status.code(), stdout)
    };
    let (code, stdout) = typed("no", "");
    assert!(stdout.contains("t  2 rows"), "{stdout}");
    assert_eq!(code, Some(8), "{stdout}");
    let (code, stdout) = typed("yes", "");
    assert_eq!(code, Some(0), "{stdout}");
    let (code, stdout) = typed("no", "--yes");
    assert!(code == Some(0) && !stdout.contains("Continue?"), "{stdout}");
}

/// The error says that the plan is outdated, and its remedy works.
#[tokio::test(flavor = "multi_thread")]
async fn table_altered_before_the_copy_is_reported() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "src").await;
    let target = lab.database(Kind::Postgres, "tgt").await;
    source
        .exec(&[
            "CREATE TABLE item (id int PRIMARY KEY, n int)",
            "INSERT INTO item SELECT i, i FROM generate_series(1, 500) i",
        ])
        .await;
    let first = lab.follow(&source, &target, &[]).env("STERNA_LOG", "warn");
    let hold = FaultHold::new();
    let first = first.env("STERNA_FAULT", &hold.at("worker-before-begin"));
    let mut first = first.spawn();
    first.wait_output("fault point stalls", short_wait()).await;
    let alter = "ALTER TABLE item ALTER n TYPE bigint USING n * 2";
    source.exec(&[alter]).await;
    hold.release();
    let stopped = first.finish(short_wait()).await;
    let expected = "item was altered after the job was planned";
    assert!(stopped.stderr.contains(expected), "{stopped}");
    let recreate = ["--complete", "--target-mode", "recreate", "--yes"];
    lab.follow(&source, &target, &recreate).ok().await;
    row_diff::assert_same(&source, &target, &[]).await;
}
