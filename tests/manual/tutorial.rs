//! Runs every shell block of docs/tutorial.md in order, against two private PostgreSQL servers.
//! Only addresses are replaced, so Sterna uses the account that the page creates.

use test_support::oracle::row_diff;
use test_support::processes::sterna_command::{CommandOutput, Sterna, SternaProcess, TestDir};
use test_support::servers::postgres::{PgServer, bin_dir};
use test_support::skip::report_skip;
use test_support::test_env::{Database, Kind};
use test_support::wait::secs;

use super::page::ManualPage;

/// The line in which the reader substitutes the address that `sterna clone` printed.
const EXPORT_ADDRESS: &str = "export STERNA_ADDR=127.0.0.1:42379\n";
/// The first lines of the blocks that run in the background.
const APPLICATION_TERMINAL: &str = "# Terminal 2: keeps running\n";
const MIGRATION_TERMINAL: &str = "# Terminal 3: keeps running\n";
/// Restores the server default that the page assumes.
const DEFAULT_SETTINGS: [&str; 1] = ["max_prepared_transactions=0"];

/// Builds a shell that stops at the first failed command or SQL statement.
fn terminal(dir: &TestDir, script: &str) -> Sterna {
    let psqlrc = dir.file("psqlrc");
    std::fs::write(&psqlrc, "\\set ON_ERROR_STOP on\n").expect("writable");
    let script = format!("PATH=\"$PATH:{}\"\n{script}", bin_dir().display());
    Sterna::shell(dir.path(), &script)
        .env("PSQLRC", &psqlrc)
        .env("XDG_STATE_HOME", &dir.file("state"))
}

/// Starts a command in place of its shell, so that dropping the result kills the command.
fn start(dir: &TestDir, command: &str) -> SternaProcess {
    terminal(dir, &format!("exec {command}")).spawn()
}

/// Returns the word that follows `prefix`.
fn word_after<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    text.split_once(prefix)?.1.split([' ', '/', '\n']).next()
}

/// Returns the number of commits that pgbench reports, or 0 for the output of other programs.
fn pgbench_commits(output: &CommandOutput) -> u64 {
    word_after(&output.stdout, "actually processed: ")
        .map_or(0, |count| count.parse().expect("a number"))
}

/// Runs the page. Returns the number of transactions that the application committed.
async fn run_tutorial(page: &ManualPage, dir: &TestDir) -> u64 {
    let mut application: Option<SternaProcess> = None;
    let mut migration: Option<SternaProcess> = None;
    let (mut address, mut commits) = (String::new(), 0);
    for block in page.blocks("sh") {
        if let Some(command) = block.strip_prefix(APPLICATION_TERMINAL) {
            application = Some(start(dir, command));
        } else if let Some(command) = block.strip_prefix(MIGRATION_TERMINAL) {
            let clone = migration.insert(start(dir, command));
            clone.wait_output("in sync:", secs(180)).await;
            let progress = clone.err();
            let printed = word_after(&progress, "sterna -C ").expect("the control address");
            address = format!("export STERNA_ADDR={printed}\n");
        } else {
            let script = block.replace(EXPORT_ADDRESS, "");
            assert!(
                !script.contains("STERNA_ADDR"),
                "unexpected address: {script}"
            );
            let output = terminal(dir, &format!("{address}{script}")).ok().await;
            commits += pgbench_commits(&output);
        }
        if block.contains("sterna cutover")
            && let Some(pgbench) = application.take()
        {
            let output = pgbench.finish(secs(60)).await;
            assert!(output.stderr.contains("read-only"), "{output}");
            commits += pgbench_commits(&output);
        }
        if block.contains("sterna complete") {
            let clone = migration.take().expect("the migration is running");
            clone.finish(secs(180)).await.expect_ok();
        }
    }
    commits
}

fn shop(server: &PgServer) -> Database {
    Database {
        kind: Kind::Postgres,
        url: server.url("shop"),
        name: "shop".to_owned(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tutorial_cuts_over_and_fails_back_without_losing_a_write() {
    assert_tutorial_migrates_to(PgServer::start(&DEFAULT_SETTINGS)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tutorial_upgrades_to_postgres_18() {
    let Some(bin) = std::env::var_os("STERNA_TEST_POSTGRES_18") else {
        return report_skip("STERNA_TEST_POSTGRES_18 is not set");
    };
    let target = PgServer::start_binaries_with(bin.as_ref(), &DEFAULT_SETTINGS);
    assert_tutorial_migrates_to(target).await;
}

async fn assert_tutorial_migrates_to(target: PgServer) {
    let (dir, source) = (TestDir::new(), PgServer::start(&DEFAULT_SETTINGS));
    let mut page = ManualPage::read("docs/tutorial.md");
    page.replace("db1", &format!("127.0.0.1:{}", source.port));
    page.replace("db2", &format!("127.0.0.1:{}", target.port));

    let commits = Box::pin(run_tutorial(&page, &dir)).await;

    // The page runs 200 transactions after the first cutover. Each inserts one history row.
    assert!(commits > 200, "the source received no writes during CDC");
    let history = target.sql("shop", "SELECT count(*) FROM pgbench_history");
    assert_eq!(history, commits.to_string());
    row_diff::assert_same(&shop(&source), &shop(&target), &[]).await;
    for server in [&source, &target] {
        let slots = "SELECT count(*) FROM pg_replication_slots";
        assert_eq!(server.sql("shop", slots), "0");
        let owners = "SELECT DISTINCT relowner::regrole FROM pg_class WHERE relname ~ '^pgbench_'";
        assert_eq!(server.sql("shop", owners), "app");
        let superuser = "SELECT rolsuper FROM pg_roles WHERE rolname = 'migrator'";
        assert_eq!(server.sql("shop", superuser), "f");
    }
    let write = "SET SESSION AUTHORIZATION app; INSERT INTO pgbench_history (delta) VALUES (1)";
    target.sql("shop", write);
    let rejected = source
        .try_sql("shop", write)
        .expect_err("writes are blocked");
    assert!(rejected.contains("read-only"), "{rejected}");
}
