//! Tests of the PostgreSQL preflight checks for privileges, objects and sessions. Each scenario
//! makes exactly one check warn or fail. The suggested fix is then run verbatim as a superuser,
//! after which all checks must pass.

mod server_settings;

use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use common::cdc::FollowMode;
use common::plan::preflight_result::{Check, CheckOutcome};
use common::spec::job::{JobPurpose, JobSpec, TargetMode};
use common::verify::{RepairOptions, VerifyOptions};
use connector_base::{CatalogReader, CheckRequest, Role};
use test_support::servers::postgres::{PgServer, bin_dir};

use super::support::{connector, endpoint};

/// The time allowed for a problem or its fix to become visible to other sessions.
const DEADLINE: Duration = Duration::from_secs(120);

/// Returns a shared server on which every check passes.
fn passing_server() -> &'static PgServer {
    static SERVER: OnceLock<PgServer> = OnceLock::new();
    SERVER.get_or_init(|| PgServer::start(&["fsync=on"]))
}

/// The database, account and job options for which checks are run.
#[derive(Clone)]
pub struct PostgresCheckContext<'a> {
    pub server: &'a PgServer,
    pub database: &'a str,
    pub user: &'a str,
    pub role: Role,
    pub follow: FollowMode,
    pub mode: TargetMode,
    pub purpose: JobPurpose,
}

impl<'a> PostgresCheckContext<'a> {
    pub fn new(server: &'a PgServer, database: &'a str, role: Role) -> PostgresCheckContext<'a> {
        PostgresCheckContext {
            server,
            database,
            user: "postgres",
            role,
            follow: FollowMode::Live,
            mode: TargetMode::RequireEmpty,
            purpose: JobPurpose::Migrate,
        }
    }

    pub async fn checks(&self) -> Vec<Check> {
        let url = self.server.url(self.database);
        // Inspect as the superuser, so that all tables are checked regardless of the account's
        // privileges.
        let mut spec = JobSpec::new("check", endpoint(&url), endpoint("sqlite:/nowhere"));
        let tables = match self.server.try_sql(self.database, "SELECT 1") {
            Ok(_) => connector(&url).inspect(Role::Source, &spec).await,
            Err(stderr) => panic!("{stderr}"),
        };
        spec.follow = self.follow;
        spec.target_mode = self.mode;
        spec.purpose = self.purpose.clone();
        let request = CheckRequest {
            role: self.role,
            spec,
            tables: tables.expect("inspected").tables,
            objects: Vec::new(),
            other: None,
        };
        let url = url.replace("//postgres@", &format!("//{}@", self.user));
        connector(&url).check(request).await
    }

    /// Asserts that only the named check does not pass, runs its fixes, and waits until all checks
    /// pass.
    pub async fn assert_fix_works(&self, name: &str, grade: CheckOutcome) -> Check {
        let bad = self.assert_only_failure(name, grade).await;
        self.run_fixes(&bad);
        self.wait_until_passing().await;
        bad
    }

    pub async fn assert_only_failure(&self, name: &str, grade: CheckOutcome) -> Check {
        let checks = self.checks().await;
        let mut bad: Vec<Check> = checks
            .iter()
            .filter(|check| check.grade != CheckOutcome::Passed)
            .cloned()
            .collect();
        let names: Vec<_> = bad.iter().map(|bad| (&*bad.name, bad.grade)).collect();
        assert_eq!(names, [(name, grade)], "{bad:#?}");
        let bad = bad.remove(0);
        assert!(!bad.means.is_empty() && bad.code.is_some(), "{bad:#?}");
        assert!(!bad.fixes.is_empty(), "{bad:#?}");
        bad
    }

    pub fn run_fixes(&self, bad: &Check) {
        let script: Vec<String> = bad.fixes.iter().map(|fix| format!("{fix}\n;\n")).collect();
        self.server.sql(self.database, &script.concat());
        if bad.fixes.iter().any(|fix| fix.contains("then restart")) {
            self.server.stop();
            self.server.restart();
        }
    }

    pub async fn wait_until_passing(&self) {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let mut checks = self.checks().await;
            checks.retain(|check| check.grade != CheckOutcome::Passed);
            if checks.is_empty() {
                return;
            }
            assert!(Instant::now() < deadline, "{checks:#?}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

/// Repeats a query until it returns true.
pub fn wait_until_true(server: &PgServer, database: &str, sql: &str) {
    let deadline = Instant::now() + DEADLINE;
    while server.sql(database, sql) != "t" {
        assert!(Instant::now() < deadline, "{sql}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Creates a database with one table that passes every check, and returns its server.
fn create_passing_database(name: &str) -> &'static PgServer {
    let server = passing_server();
    server.create(name);
    server.sql(
        name,
        "CREATE TABLE orders (id int PRIMARY KEY, note text); \
         INSERT INTO orders SELECT g, 'note ' || g FROM generate_series(1, 100) g",
    );
    server
}

/// A background `psql` session that is killed on drop.
struct BackgroundPsql(Child);

impl BackgroundPsql {
    fn spawn(server: &PgServer, database: &str, script: &str) -> BackgroundPsql {
        let mut psql = Command::new(bin_dir().join("psql"));
        psql.args(["-X", "-h", "127.0.0.1", "-p", &server.port.to_string()])
            .args(["-U", "postgres", "-d", database]);
        for statement in script.split(';') {
            psql.args(["-c", statement]);
        }
        psql.stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        BackgroundPsql(psql.spawn().expect("psql runs"))
    }
}

impl Drop for BackgroundPsql {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn configured_server_passes_and_checks_create_no_objects() {
    let server = create_passing_database("check_good");
    let objects = "SELECT count(*) FROM pg_class";
    let before = server.sql("check_good", objects);
    for role in [Role::Source, Role::Target] {
        let scenario = PostgresCheckContext::new(server, "check_good", role);
        let checks = scenario.checks().await;
        let mut names: Vec<_> = checks.iter().map(|check| check.name.clone()).collect();
        names.sort();
        names.dedup();
        assert_eq!(names.len(), checks.len(), "a name twice: {checks:#?}");
        scenario.wait_until_passing().await;
    }
    assert_eq!(server.sql("check_good", objects), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_tables_are_reported() {
    let server = create_passing_database("check_read");
    server.sql(
        "check_read",
        "CREATE SCHEMA hidden; CREATE TABLE hidden.t (id int PRIMARY KEY); \
         CREATE ROLE check_reader LOGIN",
    );
    let mut scenario = PostgresCheckContext::new(server, "check_read", Role::Source);
    scenario.user = "check_reader";
    scenario.follow = FollowMode::Off;
    let bad = scenario
        .assert_fix_works("privileges", CheckOutcome::Failed)
        .await;
    assert!(bad.found.contains("orders") && bad.found.contains("hidden"));

    server.sql("check_read", "ALTER TABLE orders ENABLE ROW LEVEL SECURITY");
    scenario
        .assert_fix_works("row-security", CheckOutcome::Failed)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_cdc_privileges_are_reported() {
    let server = create_passing_database("check_follower");
    server.sql(
        "check_follower",
        "CREATE ROLE check_owner; CREATE ROLE check_follower LOGIN; \
         ALTER TABLE orders OWNER TO check_owner; GRANT SELECT ON orders TO check_follower",
    );
    let mut scenario = PostgresCheckContext::new(server, "check_follower", Role::Source);
    scenario.user = "check_follower";
    scenario.follow = FollowMode::Auto;
    let bad = scenario
        .assert_only_failure("log-privileges", CheckOutcome::Warning)
        .await;
    assert_eq!(bad.fixes.len(), 3, "{bad:#?}");
    scenario.follow = FollowMode::Live;
    scenario
        .assert_fix_works("log-privileges", CheckOutcome::Failed)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keyless_and_unlogged_tables_are_reported() {
    let server = create_passing_database("check_tables");
    let mut scenario = PostgresCheckContext::new(server, "check_tables", Role::Source);
    server.sql("check_tables", "CREATE TABLE keyless (a int)");
    scenario
        .assert_fix_works("keyless-tables", CheckOutcome::Failed)
        .await;
    server.sql(
        "check_tables",
        "CREATE UNLOGGED TABLE fleeting (id int PRIMARY KEY)",
    );
    // Only a one-time copy does without CDC because of such a table.
    scenario.follow = FollowMode::Auto;
    scenario
        .assert_fix_works("storage", CheckOutcome::Warning)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_indexes_and_outdated_collations_are_reported() {
    let server = create_passing_database("check_indexes");
    let scenario = PostgresCheckContext::new(server, "check_indexes", Role::Source);
    server.sql(
        "check_indexes",
        "CREATE INDEX of_notes ON orders (note); UPDATE pg_index SET indisvalid = false WHERE \
         indexrelid = 'of_notes'::regclass",
    );
    scenario
        .assert_fix_works("indexes", CheckOutcome::Warning)
        .await;
    server.sql(
        "check_indexes",
        "CREATE COLLATION older (provider = icu, locale = 'en', version = '1')",
    );
    scenario
        .assert_fix_works("collations", CheckOutcome::Warning)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blocking_transactions_are_reported() {
    // Use a private server, because prepared transactions are visible server-wide.
    let server = PgServer::start(&["fsync=on"]);
    let name = "postgres";
    server.sql(name, "CREATE TABLE orders (id int PRIMARY KEY)");
    for role in [Role::Source, Role::Target] {
        let scenario = PostgresCheckContext::new(&server, name, role);
        let lost = "BEGIN; INSERT INTO orders VALUES (1); PREPARE TRANSACTION 'it''s lost'";
        server.sql(name, lost);
        scenario
            .assert_fix_works("prepared-transactions", CheckOutcome::Warning)
            .await;
        let idle = Command::new(bin_dir().join("psql"))
            .args(["-X", "-h", "127.0.0.1", "-p", &server.port.to_string()])
            .args(["-U", "postgres", "-d", name, "-c", "BEGIN", "-f", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let idle = BackgroundPsql(idle.expect("psql runs"));
        wait_until_true(
            &server,
            name,
            "SELECT count(*) = 1 FROM pg_stat_activity WHERE state = 'idle in transaction' AND \
             state_change < clock_timestamp() - interval '5.1 s'",
        );
        scenario
            .assert_fix_works("long-transactions", CheckOutcome::Warning)
            .await;
        drop(idle);
    }
    let writer = BackgroundPsql::spawn(
        &server,
        name,
        "BEGIN;INSERT INTO orders VALUES (7);SELECT pg_sleep(300)",
    );
    let sleeps = "SELECT count(*) = 1 FROM pg_stat_activity WHERE query = 'SELECT pg_sleep(300)'";
    wait_until_true(&server, name, sleeps);
    let scenario = PostgresCheckContext::new(&server, name, Role::Target);
    scenario
        .assert_fix_works("foreign-writers", CheckOutcome::Warning)
        .await;
    drop(writer);
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_write_privileges_are_reported() {
    let server = create_passing_database("check_write");
    server.sql(
        "check_write",
        "CREATE ROLE check_writer LOGIN; GRANT SELECT ON orders TO check_writer; \
         GRANT SET ON PARAMETER session_replication_role TO check_writer; \
         REVOKE CREATE ON SCHEMA public FROM public",
    );
    let mut scenario = PostgresCheckContext::new(server, "check_write", Role::Target);
    scenario.user = "check_writer";
    scenario
        .assert_fix_works("privileges", CheckOutcome::Failed)
        .await;
    scenario.mode = TargetMode::Append;
    scenario
        .assert_fix_works("existing-tables", CheckOutcome::Failed)
        .await;
    scenario.mode = TargetMode::Truncate;
    scenario
        .assert_fix_works("existing-tables", CheckOutcome::Failed)
        .await;
    server.sql("check_write", "ALTER TABLE orders OWNER TO postgres");
    scenario.mode = TargetMode::Recreate;
    scenario
        .assert_fix_works("existing-tables", CheckOutcome::Failed)
        .await;
    server.sql(
        "check_write",
        "REVOKE SET ON PARAMETER session_replication_role FROM check_writer",
    );
    scenario
        .assert_fix_works("replication-role", CheckOutcome::Warning)
        .await;
    let read_only = "ALTER ROLE check_writer SET default_transaction_read_only = on";
    server.sql("check_write", read_only);
    scenario
        .assert_fix_works("read-only", CheckOutcome::Failed)
        .await;
    let read_only = "ALTER DATABASE check_write SET default_transaction_read_only = on";
    server.sql("postgres", read_only);
    scenario
        .assert_fix_works("read-only", CheckOutcome::Failed)
        .await;
    server.sql("check_write", "ALTER ROLE check_writer CONNECTION LIMIT 3");
    scenario
        .assert_fix_works("connections", CheckOutcome::Warning)
        .await;
}

/// Verification requires only read access. Repair requires write access to rows, but not table
/// ownership.
#[tokio::test(flavor = "multi_thread")]
async fn missing_verify_and_repair_privileges_are_reported() {
    let server = create_passing_database("check_compare");
    server.sql("check_compare", "CREATE ROLE check_judge LOGIN");
    let mut scenario = PostgresCheckContext::new(server, "check_compare", Role::Target);
    scenario.user = "check_judge";
    scenario.purpose = JobPurpose::Verify(VerifyOptions::default());
    scenario
        .assert_fix_works("existing-tables", CheckOutcome::Failed)
        .await;
    server.sql(
        "check_compare",
        "GRANT CREATE ON SCHEMA public TO check_judge; \
         GRANT SET ON PARAMETER session_replication_role TO check_judge",
    );
    scenario.purpose = JobPurpose::Repair(RepairOptions::default());
    scenario
        .assert_fix_works("existing-tables", CheckOutcome::Failed)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn triggers_that_the_job_would_fire_are_reported() {
    let server = create_passing_database("check_triggers");
    let scenario = PostgresCheckContext::new(server, "check_triggers", Role::Target);
    server.sql(
        "check_triggers",
        "CREATE FUNCTION nothing() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'; \
         CREATE EVENT TRIGGER watcher ON ddl_command_end EXECUTE FUNCTION nothing()",
    );
    scenario
        .assert_fix_works("triggers", CheckOutcome::Warning)
        .await;
    server.sql(
        "check_triggers",
        "CREATE FUNCTION same() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'; \
         CREATE TRIGGER t BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION same(); \
         ALTER TABLE orders ENABLE ALWAYS TRIGGER t",
    );
    scenario
        .assert_fix_works("triggers", CheckOutcome::Warning)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn risky_database_encodings_are_reported() {
    let server = passing_server();
    let create_database = |name: &str, encoding: &str| {
        server.sql(
            "postgres",
            &format!(
                "CREATE DATABASE {name} TEMPLATE template0 ENCODING '{encoding}' LOCALE 'C'; \
                 \\connect {name}\nCREATE TABLE t (id int PRIMARY KEY)"
            ),
        );
    };
    create_database("check_bytes", "SQL_ASCII");
    let scenario = PostgresCheckContext::new(server, "check_bytes", Role::Source);
    scenario
        .assert_only_failure("encoding", CheckOutcome::Warning)
        .await;
    create_database("check_latin", "LATIN1");
    PostgresCheckContext::new(server, "check_latin", Role::Source)
        .wait_until_passing()
        .await;
    let scenario = PostgresCheckContext::new(server, "check_latin", Role::Target);
    let bad = scenario
        .assert_only_failure("encoding", CheckOutcome::Warning)
        .await;
    scenario.run_fixes(&bad);
    let scenario = PostgresCheckContext::new(server, "check_latin_utf8", Role::Target);
    scenario.wait_until_passing().await;
}
