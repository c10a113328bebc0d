//! Tests of the MariaDB and MySQL 9 preflight checks. Each scenario makes exactly one check warn or
//! fail. The suggested fix is then run verbatim as root, after which all checks must pass.

use std::time::{Duration, Instant};

use CheckOutcome::{Failed, Warning};
use common::cdc::FollowMode;
use common::plan::preflight_result::{Check, CheckOutcome};
use common::spec::job::JobSpec;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{CatalogReader, CheckRequest, Role};
use connector_mysql::MysqlConnector;
use mysql_async::prelude::Queryable;
use test_support::servers::mysql9::Mysql9;

use super::support::{connect_at, endpoint_at, private_server, run_at};

/// The time allowed for a problem or its fix to become visible to other sessions.
const DEADLINE: Duration = Duration::from_secs(120);
const DATABASE: &str = "checked";

/// Statements that set up a server on which every check passes.
const PASSING_SETUP: &[&str] = &[
    "SET GLOBAL local_infile = 1",
    "SET GLOBAL max_connections = 150",
    "SET GLOBAL max_allowed_packet = 1073741824",
    "SET GLOBAL innodb_flush_log_at_trx_commit = 1",
    "SET GLOBAL sync_binlog = 1",
    "CREATE DATABASE checked CHARACTER SET utf8mb4",
    "CREATE TABLE checked.t (id INT PRIMARY KEY, v LONGTEXT)",
    "CREATE TABLE checked.u (id INT PRIMARY KEY, t INT)",
    "INSERT INTO checked.t VALUES (1, 'one')",
];

/// The server, account, role and CDC mode for which checks are run.
struct MysqlCheckContext {
    port: u16,
    user: &'static str,
    role: Role,
    follow: FollowMode,
}

/// A misconfiguration and the check that must report it.
struct Misconfiguration {
    name: &'static str,
    grade: CheckOutcome,
    role: Role,
    user: &'static str,
    follow: FollowMode,
    statements: &'static [&'static str],
    /// Cleanup statements to run after the fix.
    cleanup: &'static [&'static str],
}

impl Misconfiguration {
    const fn new(name: &'static str, grade: CheckOutcome, role: Role) -> Misconfiguration {
        Misconfiguration {
            name,
            grade,
            role,
            user: "root",
            follow: FollowMode::Live,
            statements: &[],
            cleanup: &[],
        }
    }

    const fn caused_by(self, statements: &'static [&'static str]) -> Misconfiguration {
        Misconfiguration { statements, ..self }
    }

    const fn cleanup(self, after: &'static [&'static str]) -> Misconfiguration {
        Misconfiguration {
            cleanup: after,
            ..self
        }
    }

    const fn user(self, user: &'static str) -> Misconfiguration {
        Misconfiguration { user, ..self }
    }

    const fn without_cdc(self) -> Misconfiguration {
        Misconfiguration {
            follow: FollowMode::Off,
            ..self
        }
    }
}

impl MysqlCheckContext {
    async fn checks(&self) -> Vec<Check> {
        let root = endpoint_at(self.port, DATABASE);
        let mut spec = JobSpec::new("check", root.clone(), endpoint_at(self.port, "nowhere"));
        let open =
            |endpoint| MysqlConnector::new(&endpoint, &Secrets::default()).expect("a valid URL");
        // Inspect as root, so that all objects are checked regardless of the account's privileges.
        let inspection = open(root.clone()).inspect(Role::Source, &spec).await;
        let inspection = inspection.expect("inspected");
        spec.follow = self.follow;
        let request = CheckRequest {
            role: self.role,
            spec,
            tables: inspection.tables,
            objects: inspection.objects,
            other: None,
        };
        let mut as_user = root;
        as_user.url = as_user.url.replace("//root@", &format!("//{}@", self.user));
        open(as_user).check(request).await
    }

    async fn failing_checks(&self) -> Vec<Check> {
        let mut checks = self.checks().await;
        checks.retain(|check| check.grade != CheckOutcome::Passed);
        checks
    }

    async fn assert_only_failure(&self, name: &str, grade: CheckOutcome) -> Check {
        let deadline = Instant::now() + DEADLINE;
        let mut bad = self.failing_checks().await;
        // InnoDB caches its transaction list briefly after each query of it.
        while bad.is_empty() && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(150)).await;
            bad = self.failing_checks().await;
        }
        let names: Vec<_> = bad.iter().map(|bad| (&*bad.name, bad.grade)).collect();
        assert_eq!(names, [(name, grade)], "{bad:#?}");
        let bad = bad.remove(0);
        assert!(!bad.means.is_empty() && bad.code.is_some(), "{bad:#?}");
        assert!(!bad.fixes.is_empty(), "{bad:#?}");
        bad
    }

    async fn wait_until_passing(&self) {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let bad = self.failing_checks().await;
            if bad.is_empty() {
                return;
            }
            assert!(Instant::now() < deadline, "{bad:#?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn assert_fix_works(&self, name: &str, grade: CheckOutcome) {
        let bad = self.assert_only_failure(name, grade).await;
        println!("{name}: {} / {:?}", bad.found, bad.fixes);
        let fixes: Vec<&str> = bad.fixes.iter().map(String::as_str).collect();
        let fixes: Vec<&str> = fixes
            .into_iter()
            .filter(|fix| !fix.starts_with("--"))
            .collect();
        assert!(
            !fixes.is_empty(),
            "the check suggests no executable fix: {bad:#?}"
        );
        run_at(self.port, DATABASE, &fixes).await;
        self.wait_until_passing().await;
    }
}

async fn run_scenarios(port: u16, wrongs: &[Misconfiguration]) {
    for wrong in wrongs {
        let scenario = MysqlCheckContext {
            port,
            user: wrong.user,
            role: wrong.role,
            follow: wrong.follow,
        };
        run_at(port, "", wrong.statements).await;
        scenario.assert_fix_works(wrong.name, wrong.grade).await;
        run_at(port, "", wrong.cleanup).await;
    }
    for role in [Role::Source, Role::Target] {
        let follow = FollowMode::Live;
        MysqlCheckContext {
            port,
            user: "root",
            role,
            follow,
        }
        .wait_until_passing()
        .await;
    }
}

const COMMON_SCENARIOS: &[Misconfiguration] = &[
    Misconfiguration::new("charset", Warning, Role::Target)
        .caused_by(&["ALTER DATABASE checked CHARACTER SET latin1"]),
    Misconfiguration::new("connections", Warning, Role::Target)
        .caused_by(&["SET GLOBAL max_connections = 12"]),
    Misconfiguration::new("max-allowed-packet", Warning, Role::Target)
        .caused_by(&["SET GLOBAL max_allowed_packet = 16777216"]),
    Misconfiguration::new("keyless-tables", Warning, Role::Source)
        .without_cdc()
        .caused_by(&["CREATE TABLE checked.keyless (a INT)"])
        .cleanup(&["DROP TABLE checked.keyless"]),
    Misconfiguration::new("storage-engines", Warning, Role::Source)
        .without_cdc()
        .caused_by(&["CREATE TABLE checked.isam (id INT PRIMARY KEY) ENGINE = MyISAM"])
        .cleanup(&["DROP TABLE checked.isam"]),
    Misconfiguration::new("binlog-format", Failed, Role::Source)
        .caused_by(&["SET GLOBAL binlog_format = 'STATEMENT'"]),
    Misconfiguration::new("binlog-row-image", Failed, Role::Source)
        .caused_by(&["SET GLOBAL binlog_row_image = 'MINIMAL'"]),
    Misconfiguration::new("log-retention", Warning, Role::Source)
        .caused_by(&["SET GLOBAL binlog_expire_logs_seconds = 3600"]),
    // Simulate the retention setting of Amazon RDS.
    Misconfiguration::new("log-retention", Warning, Role::Source)
        .caused_by(&[
            "CREATE TABLE mysql.rds_configuration (name VARCHAR(100), value VARCHAR(100))",
            "INSERT INTO mysql.rds_configuration VALUES ('binlog retention hours', NULL)",
            "CREATE PROCEDURE mysql.rds_set_configuration (n VARCHAR(100), v INT) \
             UPDATE mysql.rds_configuration SET value = v WHERE name = n",
        ])
        .cleanup(&[
            "DROP PROCEDURE mysql.rds_set_configuration",
            "DROP TABLE mysql.rds_configuration",
        ]),
    Misconfiguration::new("local-infile", Warning, Role::Target)
        .caused_by(&["SET GLOBAL local_infile = 0"]),
    Misconfiguration::new("triggers", Warning, Role::Target).caused_by(&[
        "CREATE TRIGGER checked.g BEFORE INSERT ON checked.t FOR EACH ROW SET NEW.v = 'x'",
    ]),
    Misconfiguration::new("durability", Warning, Role::Target)
        .caused_by(&["SET GLOBAL innodb_flush_log_at_trx_commit = 2"]),
];

const MARIADB_SCENARIOS: &[Misconfiguration] = &[
    Misconfiguration::new("privileges", Failed, Role::Source)
        .user("reader")
        .caused_by(&[
            "CREATE USER reader",
            "GRANT SELECT ON checked.t TO reader",
            "GRANT REPLICATION SLAVE, BINLOG MONITOR, PROCESS ON *.* TO reader",
        ])
        .cleanup(&["DROP USER reader"]),
    Misconfiguration::new("log-rights", Failed, Role::Source)
        .user("reader")
        .caused_by(&[
            "CREATE USER reader",
            "GRANT SELECT ON checked.* TO reader",
            "GRANT BINLOG MONITOR, PROCESS ON *.* TO reader",
        ])
        .cleanup(&["DROP USER reader"]),
    Misconfiguration::new("read-only", Failed, Role::Target)
        .user("writer")
        .caused_by(&[
            "CREATE USER writer",
            "GRANT PROCESS, SLAVE MONITOR ON *.* TO writer",
            "GRANT ALL ON checked.* TO writer",
            "SET GLOBAL read_only = 1",
        ])
        .cleanup(&["DROP USER writer"]),
    Misconfiguration::new("privileges", Failed, Role::Target)
        .user("writer")
        .caused_by(&[
            "CREATE USER writer",
            "GRANT PROCESS, SLAVE MONITOR ON *.* TO writer",
            "GRANT SELECT, INSERT, TRIGGER ON checked.* TO writer",
        ])
        .cleanup(&["DROP USER writer"]),
    Misconfiguration::new("replication-role", Warning, Role::Target)
        .caused_by(&["CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = 1"]),
];

const MYSQL_SCENARIOS: &[Misconfiguration] = &[
    Misconfiguration::new("privileges", Failed, Role::Source)
        .user("reader")
        .caused_by(&[
            "CREATE USER reader",
            "GRANT SELECT ON checked.t TO reader",
            "GRANT REPLICATION SLAVE, REPLICATION CLIENT, PROCESS, XA_RECOVER_ADMIN ON *.* TO reader",
        ])
        .cleanup(&["DROP USER reader"]),
    Misconfiguration::new("log-rights", Failed, Role::Source)
        .user("reader")
        .caused_by(&[
            "CREATE USER reader",
            "GRANT SELECT ON checked.* TO reader",
            "GRANT REPLICATION CLIENT, PROCESS, XA_RECOVER_ADMIN ON *.* TO reader",
        ])
        .cleanup(&["DROP USER reader"]),
    Misconfiguration::new("binlog-json", Failed, Role::Source)
        .caused_by(&["SET GLOBAL binlog_row_value_options = 'PARTIAL_JSON'"]),
    Misconfiguration::new("read-only", Failed, Role::Target)
        .user("writer")
        .caused_by(&[
            "CREATE USER writer", "GRANT PROCESS, REPLICATION CLIENT ON *.* TO writer",
            "GRANT ALL ON checked.* TO writer",
            "GRANT XA_RECOVER_ADMIN ON *.* TO writer",
            "SET GLOBAL super_read_only = 1",
        ])
        .cleanup(&["DROP USER writer"]),
    Misconfiguration::new("privileges", Failed, Role::Target)
        .user("writer")
        .caused_by(&[
            "CREATE USER writer", "GRANT PROCESS, REPLICATION CLIENT ON *.* TO writer",
            "GRANT SELECT, INSERT, TRIGGER ON checked.* TO writer",
            "GRANT XA_RECOVER_ADMIN ON *.* TO writer",
        ])
        .cleanup(&["DROP USER writer"]),
    Misconfiguration::new("two-phase", Failed, Role::Target)
        .user("writer")
        .caused_by(&["CREATE USER writer", "GRANT PROCESS, REPLICATION CLIENT ON *.* TO writer", "GRANT ALL ON checked.* TO writer"])
        .cleanup(&["DROP USER writer"]),
    Misconfiguration::new("replication-role", Warning, Role::Target)
        .caused_by(&["CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = 1"]),
];

/// Tests the checks for prepared and open transactions of other sessions.
async fn check_other_sessions(port: u16) {
    let scenario = |role| MysqlCheckContext {
        port,
        user: "root",
        role,
        follow: FollowMode::Live,
    };
    let mut other = connect_at(port, DATABASE).await;
    for sql in [
        "XA START 'a ''forgotten'' one', 'b', 3",
        "INSERT INTO t VALUES (7, 'prepared')",
        "XA END 'a ''forgotten'' one', 'b', 3",
        "XA PREPARE 'a ''forgotten'' one', 'b', 3",
    ] {
        other.query_drop(sql).await.expect(sql);
    }
    other.disconnect().await.expect("closed");
    scenario(Role::Target)
        .assert_fix_works("prepared-transactions", Warning)
        .await;

    let mut other = connect_at(port, DATABASE).await;
    for sql in ["BEGIN", "INSERT INTO t VALUES (8, 'open')"] {
        other.query_drop(sql).await.expect(sql);
    }
    scenario(Role::Target)
        .assert_fix_works("foreign-writers", Warning)
        .await;
    drop(other);
}

#[tokio::test]
async fn each_check_fails_alone_and_its_fix_works_on_mariadb() {
    let server = private_server("--sync-binlog=1").await;
    run_at(server.port, "", PASSING_SETUP).await;
    run_scenarios(server.port, &[]).await;
    run_scenarios(server.port, COMMON_SCENARIOS).await;
    run_scenarios(server.port, MARIADB_SCENARIOS).await;
    check_other_sessions(server.port).await;
}

#[tokio::test]
async fn each_check_fails_alone_and_its_fix_works_on_mysql9() {
    let Some(server) = Mysql9::start() else {
        return;
    };
    let port = server.port;
    run_at(port, "", PASSING_SETUP).await;
    run_scenarios(port, &[]).await;
    run_scenarios(port, COMMON_SCENARIOS).await;
    run_scenarios(port, MYSQL_SCENARIOS).await;
    check_other_sessions(port).await;
}

#[tokio::test]
async fn cdc_requires_the_binlog() {
    let server = private_server("--skip-log-bin --sync-binlog=1").await;
    run_at(server.port, "", PASSING_SETUP).await;
    let scenario = |follow| MysqlCheckContext {
        port: server.port,
        user: "root",
        role: Role::Source,
        follow,
    };
    let bad = scenario(FollowMode::Live)
        .assert_only_failure("binary-log", Failed)
        .await;
    assert!(bad.fixes[0].contains("--log-bin"), "{bad:#?}");
    let bad = scenario(FollowMode::Auto).failing_checks().await;
    let names = Vec::from_iter(bad.iter().map(|bad| (&*bad.name, bad.grade)));
    assert_eq!(names, [("binary-log", Warning)]);
    for bad in &bad {
        assert!(!bad.means.is_empty() && bad.code.is_some(), "{bad:#?}");
        assert!(!bad.fixes.is_empty(), "{bad:#?}");
    }
    scenario(FollowMode::Off).wait_until_passing().await;
}
