//! Tests of the SQLite preflight checks. Each scenario makes exactly one check warn or fail. The
//! suggested fix is then run verbatim, after which all checks must pass.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use common::cdc::FollowMode;
use common::plan::preflight_result::{Check, CheckOutcome};
use common::schema::TableSchema;
use common::spec::job::JobSpec;
use connector_base::{CatalogReader, CheckRequest, Role};
use test_support::tmpfs;

use super::support::{connect, connector, endpoint, query_column, run_script};

const ORDERS: &str = "CREATE TABLE orders (id INTEGER PRIMARY KEY, note TEXT); \
     WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 3000) \
     INSERT INTO orders SELECT i, 'the note of order ' || i FROM n;";

struct SqliteCheckContext {
    path: PathBuf,
    tables: Vec<TableSchema>,
    role: Role,
    follow: FollowMode,
}

impl SqliteCheckContext {
    /// Creates a source file with one table, then runs the scenario's SQL in `more`.
    async fn source(dir: &Path, more: &str) -> SqliteCheckContext {
        let path = dir.join("it's a shop.db");
        run_script(&path, &format!("{ORDERS}{more}")).await;
        SqliteCheckContext {
            tables: tables(&path).await,
            path,
            role: Role::Source,
            follow: FollowMode::Auto,
        }
    }

    fn target(path: PathBuf, tables: Vec<TableSchema>) -> SqliteCheckContext {
        SqliteCheckContext {
            path,
            tables,
            role: Role::Target,
            follow: FollowMode::Auto,
        }
    }

    async fn checks(&self) -> Vec<Check> {
        let (this, nowhere) = (endpoint(&self.path), endpoint(Path::new("/nowhere")));
        let mut spec = JobSpec::new("check", this, nowhere);
        spec.follow = self.follow;
        let request = CheckRequest {
            role: self.role,
            spec,
            tables: self.tables.clone(),
            objects: Vec::new(),
            other: None,
        };
        connector(&self.path).check(request).await
    }

    async fn failing_checks(&self) -> Vec<Check> {
        let mut checks = self.checks().await;
        checks.retain(|check| check.grade != CheckOutcome::Passed);
        checks
    }

    /// Asserts that the named check is the only one that does not pass, and returns it.
    async fn assert_only_failure(&self, name: &str, grade: CheckOutcome) -> Check {
        let mut bad = self.failing_checks().await;
        let names: Vec<_> = bad.iter().map(|bad| (&*bad.name, bad.grade)).collect();
        assert_eq!(names, [(name, grade)], "{bad:#?}");
        let bad = bad.remove(0);
        assert!(!bad.means.is_empty() && bad.code.is_some(), "{bad:#?}");
        assert!(!bad.fixes.is_empty(), "{bad:#?}");
        bad
    }

    /// Asserts that only the named check does not pass, and that all checks pass after its fixes
    /// are run.
    async fn assert_fix_works(&self, name: &str, grade: CheckOutcome) -> Check {
        let bad = self.assert_only_failure(name, grade).await;
        for fix in &bad.fixes {
            run_fix(&self.path, fix).await;
        }
        self.assert_passing().await;
        bad
    }

    async fn assert_passing(&self) {
        let bad = self.failing_checks().await;
        assert!(bad.is_empty(), "{bad:#?}");
    }
}

async fn tables(path: &Path) -> Vec<TableSchema> {
    let spec = JobSpec::new("check", endpoint(path), endpoint(Path::new("/nowhere")));
    let seen = connector(path).inspect(Role::Source, &spec).await;
    seen.expect("inspected").tables
}

/// Runs a suggested fix, which is an SQL statement or a shell command.
async fn run_fix(path: &Path, fix: &str) {
    match fix.split(' ').next() {
        Some("chmod" | "sqlite3") => {
            let ran = Command::new("sh").args(["-c", fix]).output();
            let ran = ran.expect("sh runs");
            assert!(ran.status.success(), "{fix}: {ran:?}");
        }
        Some("--") => {}
        _ => run_script(path, fix).await,
    }
}

fn make_read_only(path: &Path) {
    let mode = if path.is_dir() { 0o555 } else { 0o444 };
    let set = std::fs::set_permissions(path, PermissionsExt::from_mode(mode));
    set.expect("permissions can be set");
}

#[tokio::test]
async fn valid_files_pass_and_checks_create_no_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut source = SqliteCheckContext::source(dir.path(), "PRAGMA journal_mode = WAL").await;
    source.assert_passing().await;
    source.follow = FollowMode::Live;
    source.assert_passing().await;
    let existing = SqliteCheckContext::target(source.path.clone(), source.tables.clone());
    existing.assert_passing().await;
    let new = SqliteCheckContext::target(dir.path().join("new.db"), source.tables.clone());
    new.assert_passing().await;
    assert!(!new.path.exists(), "a check created the target file");
    let names: Vec<String> = std::fs::read_dir(dir.path())
        .expect("readable")
        .map(|entry| {
            entry
                .expect("an entry")
                .file_name()
                .to_string_lossy()
                .into()
        })
        .filter(|name: &String| !name.ends_with("-wal") && !name.ends_with("-shm"))
        .collect();
    assert_eq!(names, ["it's a shop.db"]);
}

#[tokio::test]
async fn non_database_file_is_rejected() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("letter.db");
    std::fs::write(&path, "Dear Sir or Madam, ".repeat(200)).expect("written");
    let mut scenario = SqliteCheckContext::target(path, Vec::new());
    scenario.role = Role::Source;
    let bad = scenario.failing_checks().await;
    assert!(
        bad.iter().any(|bad| bad.grade == CheckOutcome::Failed),
        "{bad:#?}"
    );
}

#[tokio::test]
async fn unmet_cdc_prerequisites_are_reported() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut scenario = SqliteCheckContext::source(dir.path(), "").await;
    scenario.assert_passing().await;
    scenario.follow = FollowMode::Live;
    scenario.assert_fix_works("log", CheckOutcome::Failed).await;
    make_read_only(&scenario.path);
    scenario.assert_fix_works("log", CheckOutcome::Failed).await;
    make_read_only(dir.path());
    scenario
        .assert_fix_works("log", CheckOutcome::Warning)
        .await;
}

#[tokio::test]
async fn corrupt_file_is_reported_and_recoverable() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut scenario = SqliteCheckContext::source(dir.path(), "").await;
    let mut bytes = std::fs::read(&scenario.path).expect("read");
    // Overwrite the header of a leaf page of the table, which holds the cell count.
    let page = bytes.len() / 4096 / 2 * 4096;
    bytes[page..page + 200].fill(0xa5);
    std::fs::write(&scenario.path, bytes).expect("written");
    let bad = scenario
        .assert_only_failure("integrity", CheckOutcome::Failed)
        .await;
    run_fix(&scenario.path, &bad.fixes[0]).await;
    scenario.path = scenario.path.with_extension("recovered");
    scenario.assert_passing().await;
}

#[tokio::test]
async fn not_null_violations_are_reported() {
    let dir = tempfile::tempdir().expect("a directory");
    let scenario = SqliteCheckContext::source(
        dir.path(),
        "CREATE TABLE promised (id INTEGER PRIMARY KEY, a TEXT); INSERT INTO promised VALUES (1, NULL); \
         PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = 'CREATE TABLE promised (id INTEGER \
         PRIMARY KEY, a TEXT NOT NULL)' WHERE name = 'promised'; PRAGMA writable_schema = RESET;",
    )
    .await;
    let bad = scenario
        .assert_only_failure("integrity", CheckOutcome::Warning)
        .await;
    assert!(bad.found.contains("promised.a"), "{bad:#?}");
    run_script(&scenario.path, "DELETE FROM promised").await;
    scenario.assert_passing().await;
}

#[tokio::test]
async fn foreign_key_violations_are_reported() {
    let dir = tempfile::tempdir().expect("a directory");
    let scenario = SqliteCheckContext::source(
        dir.path(),
        "CREATE TABLE line (id INTEGER PRIMARY KEY, orders INT REFERENCES orders (id)); \
         INSERT INTO line VALUES (1, 1), (2, 999999), (3, 999999), (4, NULL);",
    )
    .await;
    let bad = scenario
        .assert_fix_works("foreign-keys", CheckOutcome::Warning)
        .await;
    assert!(bad.found.contains("2 rows of line"), "{bad:#?}");
    let left = query_column(&scenario.path, "SELECT count(*) || '' FROM line").await;
    assert_eq!(left, ["2"]);
}

#[tokio::test]
async fn read_only_target_is_reported() {
    let dir = tempfile::tempdir().expect("a directory");
    let source = SqliteCheckContext::source(dir.path(), "").await;
    let existing = SqliteCheckContext::target(source.path, source.tables.clone());
    make_read_only(&existing.path);
    existing
        .assert_fix_works("read-only", CheckOutcome::Failed)
        .await;
    let new = SqliteCheckContext::target(dir.path().join("new.db"), source.tables);
    for scenario in [&existing, &new] {
        make_read_only(dir.path());
        scenario
            .assert_fix_works("read-only", CheckOutcome::Failed)
            .await;
    }
}

#[tokio::test]
async fn concurrent_target_writer_is_reported() {
    let dir = tempfile::tempdir().expect("a directory");
    let source = SqliteCheckContext::source(dir.path(), "").await;
    let target = SqliteCheckContext::target(source.path, source.tables);
    let mut other = connect(&target.path).await;
    let locked = sqlx::raw_sql("BEGIN IMMEDIATE").execute(&mut other).await;
    locked.expect("the lock is free");
    target
        .assert_only_failure("foreign-writers", CheckOutcome::Warning)
        .await;
    sqlx::Connection::close(other).await.expect("closes");
    target.assert_passing().await;
}

#[tokio::test]
async fn insufficient_target_disk_space_is_reported() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut source = SqliteCheckContext::source(dir.path(), "").await;
    for table in &mut source.tables {
        table.bytes_estimate = 5 << 20;
    }
    let Some(disk) = tmpfs::Tmpfs::mount(&dir.path().join("small")) else {
        return;
    };
    let target = SqliteCheckContext::target(disk.path().join("new.db"), source.tables);
    target.assert_passing().await;
    disk.limit_free_space(1 << 20);
    let bad = target
        .assert_only_failure("space", CheckOutcome::Warning)
        .await;
    assert!(bad.fixes[0].contains("10 MiB"), "{bad:#?}");
    disk.limit_free_space(11 << 20);
    target.assert_passing().await;
}
