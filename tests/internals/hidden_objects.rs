//! Objects and statistics that an account cannot see are reported with the required `GRANT`, and
//! are never assumed to be absent.

use common::base::error_code::Code;
use common::base::id::JobUid;
use common::cutover::WriteBlockMethod;
use common::plan::preflight_result::{CheckOutcome, CheckScope};
use common::spec::job::{Endpoint, JobSpec};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{CutoverRole, LeaseCheck, Role, WriteBlockRequest};
use mysql_async::prelude::Queryable;
use serde_json::Value;
use sqlx::{Connection, PgConnection};
use test_support::processes::sterna_command::{CommandOutput, Sterna, TestDir, clone, short_wait};
use test_support::servers::mariadb::MariadbServer;
use test_support::servers::mysql9::Mysql9;
use test_support::servers::postgres;
use test_support::test_env::{Kind, TestEnv, connect_mysql, mysql_exec};
use test_support::wait::until;
use worker::connector;

/// Runs a command with JSON output and a state directory of its own.
async fn run(args: &[&str]) -> CommandOutput {
    let dir = TestDir::new();
    let command = Sterna::new(dir.path(), args).env("XDG_STATE_HOME", &dir.file("state"));
    command.args(&["-o", "json"]).run().await
}

/// Runs a command that is refused until the hidden objects are accepted, and returns its ST2019 notes.
async fn accepted_visibility_notes(args: &[&str]) -> String {
    let refused = run(args).await;
    let flag = "unknown-effect:of the source";
    assert!(
        refused.code == 8 && refused.to_string().contains(flag),
        "{refused}"
    );
    visibility_notes(&[args, &["--accept", flag]].concat()).await
}

/// Runs a command that must succeed and returns its ST2019 notes.
async fn visibility_notes(args: &[&str]) -> String {
    let finished = run(args).await;
    finished.expect_ok();
    let notes = finished.json()["notes"].clone();
    let notes = notes
        .as_array()
        .expect("notes")
        .iter()
        .filter_map(Value::as_str);
    notes.filter(|note| note.starts_with("ST2019")).collect()
}

/// Returns the source's preflight check `name`, or null.
async fn check(source: &str, target: &str, name: &str) -> Value {
    run(&["check", source, target, "--include-check", name])
        .await
        .json()["checks"][0]
        .clone()
}

/// Returns the grade and error code of the cutover check `name`.
async fn cutover_check(url: &str, role: CutoverRole, name: &str) -> (CheckOutcome, Option<Code>) {
    let spec = JobSpec::new("shop", Endpoint::new(url), Endpoint::new(url));
    let side = connector::open(&spec.source, &Secrets::default()).expect("a valid URL");
    let request = WriteBlockRequest {
        job: JobUid("0".repeat(32)),
        name: "shop".to_owned(),
        end: CheckScope::Source,
        turn: 1,
        tables: side
            .inspect(Role::Source, &spec)
            .await
            .expect("inspected")
            .tables,
        stop: WriteBlockMethod::Triggers,
        active_rows: Default::default(),
        current: LeaseCheck::always(),
    };
    let checks = side
        .write_blocker()
        .expect("a server")
        .run_prechecks(&request, role)
        .await;
    let check = checks.iter().find(|check| check.name == name).expect(name);
    (check.grade, check.code)
}

async fn select_only_account(port: u16) {
    let url = |user: &str, database: &str| format!("mysql://{user}@127.0.0.1:{port}/{database}");
    let mut admin = connect_mysql(&url("root", "")).await;
    let shop = "CREATE DATABASE copy; CREATE DATABASE shop; USE shop;
        CREATE TABLE `it``em` (a INT, b INT, PRIMARY KEY (a, b)); INSERT INTO `it``em` VALUES (1, 2);
        CREATE TABLE part (id INT PRIMARY KEY, a INT, `b, c)` INT, CONSTRAINT `ON DELETE CASCADE` FOREIGN KEY (a, `b, c)`)
          REFERENCES `it``em` (a, b) ON DELETE SET NULL ON UPDATE CASCADE);
        CREATE TRIGGER stamp BEFORE INSERT ON part FOR EACH ROW SET NEW.a = 1; CREATE VIEW parts AS SELECT id FROM part;
        CREATE PROCEDURE tidy() DELETE FROM part; CREATE EVENT nightly ON SCHEDULE EVERY 1 DAY DISABLE DO CALL tidy();
        CREATE USER reader; GRANT SELECT ON shop.* TO reader; CREATE USER narrow; GRANT SELECT ON shop.part TO narrow";
    admin.query_drop(shop).await.expect("the source is created");
    let (source, target, dir) = (url("reader", "shop"), url("root", "copy"), TestDir::new());
    let archive = format!("file://{}", dir.file("archive"));
    let reports = [
        accepted_visibility_notes(&["clone", &source, &target]).await,
        accepted_visibility_notes(&["verify", &source, &target]).await,
        accepted_visibility_notes(&["backup", "create", &source, &archive]).await,
    ];
    let mut definitions: Vec<(String, String)> = Vec::new();
    for show in ["SHOW CREATE TABLE shop.part", "SHOW CREATE TABLE copy.part"] {
        definitions.push(admin.query_first(show).await.expect(show).expect("one row"));
    }
    assert_eq!(definitions[0], definitions[1], "the foreign key is copied");
    let triggers = cutover_check(&source, CutoverRole::Old, "way-back-triggers").await;
    assert_eq!(triggers, (CheckOutcome::Failed, Some(Code::CheckFound)));
    let hidden = check(&source, &target, "visibility").await;
    assert_eq!(hidden["verdict"], "warning");
    let fixes = hidden["fixes"].as_array().expect("fixes");
    assert_eq!(
        fixes.len(),
        4,
        "views, triggers, events, routines: {hidden}"
    );
    for fix in fixes.iter().filter_map(Value::as_str) {
        assert!(
            reports.iter().all(|notes| notes.contains(fix)),
            "{fix}: {reports:?}"
        );
        admin.query_drop(fix).await.expect(fix);
    }
    assert_eq!(check(&source, &target, "visibility").await, Value::Null);
    let tables = check(&url("narrow", "shop"), &target, "visibility").await;
    assert_eq!(
        tables["fixes"][0],
        "GRANT SELECT ON `shop`.* TO 'narrow'@'%'"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_select_only_mariadb_account_copies_and_reports_hidden_objects() {
    let server = MariadbServer::start(&[]).await;
    select_only_account(server.port).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_select_only_mysql9_account_copies_and_reports_hidden_objects() {
    if let Some(server) = Mysql9::start() {
        select_only_account(server.port).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mariadb_replica_is_recognized_without_slave_monitor() {
    let (primary, replica) = (
        MariadbServer::start(&[]).await,
        MariadbServer::start(&["--server-id=2"]).await,
    );
    let connect = format!(
        "CHANGE MASTER 'named' TO master_host = '127.0.0.1', master_port = {}, master_user = 'root'",
        primary.port
    );
    replica.exec("", &[&connect, "START ALL SLAVES"]).await;
    let shop = [
        "CREATE TABLE item (id INT PRIMARY KEY)",
        "INSERT INTO item VALUES (1)",
        "CREATE USER backup",
        "GRANT ALL ON shop.* TO backup",
        "GRANT REPLICATION SLAVE, BINLOG MONITOR, PROCESS ON *.* TO backup",
        "CREATE DATABASE done",
    ];
    mysql_exec(&primary.create("shop").await, &shop).await;
    until("the replica has caught up", short_wait(), || async {
        replica
            .databases()
            .await
            .contains(&"done".to_owned())
            .then_some(())
    })
    .await;
    let [upstream, source] =
        [&primary, &replica].map(|server| server.url("shop").replace("root@", "backup@"));
    let dir = TestDir::new();
    let file = format!("sqlite:{}", dir.file("copy.db"));
    assert_eq!(
        check(&upstream, &file, "replica").await["verdict"],
        "passed"
    );
    assert_eq!(check(&source, &file, "replica").await["code"], "ST2012");
    let refused = run(&["clone", &source, &upstream, "--target-mode", "recreate"]).await;
    assert!(refused.to_string().contains("ST3008"), "{refused}");
    assert_eq!(primary.count("shop.item").await, 1);

    replica.exec("", &["STOP ALL SLAVES"]).await;
    let gaps = cutover_check(&source, CutoverRole::Old, "write-stop-gaps").await;
    assert_eq!(gaps, (CheckOutcome::Failed, Some(Code::NotVisible)));
    let refused = run(&["clone", &source, &file, "--follow"]).await;
    assert!(
        refused.code == 8 && refused.to_string().contains("GRANT SLAVE MONITOR"),
        "{refused}"
    );
    assert!(
        visibility_notes(&["clone", &source, &file])
            .await
            .contains("GRANT SLAVE MONITOR")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn hidden_postgres_load_and_lag_are_unknown() {
    let server = postgres::PgServer::start(&[]);
    server.create("shop");
    server.sql(
        "shop",
        "CREATE TABLE item (id int PRIMARY KEY); CREATE USER reader IN ROLE pg_read_all_data",
    );
    let _standby = server.standby();
    let _other = PgConnection::connect(&server.url("shop"))
        .await
        .expect("connected");
    let streaming =
        "SELECT count(*) FROM pg_stat_replication WHERE application_name = 'walreceiver'";
    until("the standby streams", short_wait(), || async {
        (server.sql("shop", streaming) == "1").then_some(())
    })
    .await;
    let (source, dir) = (
        server.url("shop").replace("postgres@", "reader@"),
        TestDir::new(),
    );
    let file = format!("sqlite:{}", dir.file("copy.db"));
    let limit = "throttle.critical_load.source.active_sessions=8";
    let grant = "GRANT pg_read_all_stats TO \"reader\"";
    let notes = visibility_notes(&["clone", &source, &file, "--set", limit]).await;
    assert!(notes.contains(grant), "{notes}");

    let endpoint = Endpoint::new(&source);
    let connector = connector::open(&endpoint, &Secrets::default()).expect("a valid URL");
    for expected in [Some(Code::NotVisible), None] {
        let mut probe = connector
            .monitor()
            .open_load_probe()
            .await
            .expect("connected");
        for answer in [
            probe.level("active_sessions").await,
            probe.lag(Some("walreceiver")).await,
        ] {
            assert_eq!(answer.err().map(|error| error.failure.code), expected);
        }
        server.sql("shop", grant);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unlogged_tables_of_a_standby_are_left_out_and_named() {
    let primary = postgres::PgServer::start(&[]);
    primary.create("shop");
    primary.create("copy");
    primary.sql("shop", "CREATE USER reader IN ROLE pg_read_all_data;
        CREATE TABLE item (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE kept PARTITION OF item DEFAULT;
        CREATE UNLOGGED TABLE scratch PARTITION OF item FOR VALUES IN (0); INSERT INTO item VALUES (0), (1);
        CREATE UNLOGGED TABLE cache (id serial PRIMARY KEY); CREATE VIEW cached AS TABLE cache");
    let standby = primary.standby();
    let (source, dir) = (
        standby.url("shop").replace("postgres@", "reader@"),
        TestDir::new(),
    );
    let archive = format!("file://{}", dir.file("archive"));
    let accept = "--accept=omitted-rows:*";
    assert_eq!(run(&["clone", &source, &primary.url("copy")]).await.code, 8);
    for notes in [
        visibility_notes(&["clone", &source, &primary.url("copy"), accept]).await,
        visibility_notes(&["backup", "create", &source, &archive, accept]).await,
    ] {
        assert!(notes.contains("scratch, cache"), "{notes}");
    }
    assert_eq!(primary.sql("copy", "TABLE item"), "1");
    let file = format!("sqlite:{}", dir.file("copy.db"));
    for (selected, named) in [("cache", "table cache"), ("item", "table scratch")] {
        let refused = clone(&TestDir::new(), &source, &file)
            .args(&["-t", selected])
            .run()
            .await;
        assert!(
            refused.stderr.contains("ST2007") && refused.stderr.contains(named),
            "{refused}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_checks_notice_hidden_writers_and_rows() {
    let server = postgres::PgServer::start(&[]);
    server.create("shop");
    server.sql("shop", "CREATE TABLE item (id int PRIMARY KEY); CREATE USER reader IN ROLE pg_read_all_data;
        ALTER TABLE item ENABLE ROW LEVEL SECURITY; ALTER DATABASE shop SET session_replication_role = replica");
    let mut writer = PgConnection::connect(&server.url("shop"))
        .await
        .expect("connected");
    sqlx::raw_sql("BEGIN; INSERT INTO item VALUES (1)")
        .execute(&mut writer)
        .await
        .expect("written");
    let (url, dir) = (
        server.url("shop").replace("postgres@", "reader@"),
        TestDir::new(),
    );
    for (role, name, grade, code) in [
        (
            CutoverRole::New,
            "other-writers",
            CheckOutcome::Failed,
            Code::CheckFound,
        ),
        (
            CutoverRole::Old,
            "write-stop-transactions",
            CheckOutcome::Warning,
            Code::NotVisible,
        ),
        (
            CutoverRole::Old,
            "write-stop-gaps",
            CheckOutcome::Failed,
            Code::CheckFound,
        ),
    ] {
        assert_eq!(
            cutover_check(&url, role, name).await,
            (grade, Some(code)),
            "{name}"
        );
    }
    let file = format!("sqlite:{}", dir.file("copy.db"));
    assert_eq!(
        check(&url, &file, "long-transactions").await["code"],
        "ST2019"
    );
    assert_eq!(check(&url, &file, "row-security").await["code"], "ST2006");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mysql_target_that_may_be_the_primary_of_the_source_is_not_recreated() {
    let (Some(source), Some(target)) = (
        TestEnv::new(&[Kind::Mysql9]).await,
        TestEnv::new(&[Kind::Mysql9]).await,
    ) else {
        return;
    };
    let [source_url, target_url] =
        [&source, &target].map(|lab| lab.mysql9.as_ref().expect("lent").url(""));
    let setup = "CREATE DATABASE namesake; CREATE TABLE namesake.item (id int PRIMARY KEY)";
    let account = "CREATE USER glance; GRANT SELECT ON namesake.* TO glance";
    mysql_exec(&source_url, &[setup, account]).await;
    mysql_exec(&target_url, &[setup]).await;
    let (from, to) = (
        source_url.replace("root", "glance") + "namesake",
        target_url + "namesake",
    );
    let args = [
        "clone",
        &from,
        &to,
        "--target-mode",
        "recreate",
        "--accept=unknown-effect:of the source",
        "--overwrite-active-target",
    ];
    let refused = run(&args[..6]).await;
    assert_eq!(refused.json()["error"]["code"], "ST2019", "{refused}");
    run(&args).await.expect_ok();
}
