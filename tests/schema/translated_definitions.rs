//! Definitions that another engine expresses in its own way hold in the copy, during CDC and after a
//! failback. What a schema change loses is refused at the cutover.

use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::servers::postgres::PgServer;
use test_support::test_env::Kind::{Mariadb, Mysql9, Postgres, Sqlite};
use test_support::test_env::{Database, TestEnv};
use test_support::wait::until;

use super::sql_translation::session::Session;
use crate::assessment::fixture::{Migration, TRUNCATE, assert_true, until_true};

const APPLY: [&str; 2] = ["--drift", "apply"];

async fn assert_rejected(database: &Database, statements: &[&str]) {
    let mut session = Session::open(database).await;
    for statement in statements {
        assert!(session.query(statement).await.is_err(), "{statement}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_enum_type_follows_its_labels() {
    let source = "CREATE TABLE ticket (id int PRIMARY KEY,
            priority enum('low', 'it''s $$', 'high') NOT NULL DEFAULT 'low', KEY (priority),
            urgent int AS (if(priority = 'high', 1, NULL)) STORED, state enum('a', 'b'));
        CREATE TABLE task (id int PRIMARY KEY, priority enum('low', 'high'), state enum('a', 'b'));
        CREATE VIEW early AS SELECT id, upper(priority) AS label FROM ticket WHERE priority <> 'low';
        INSERT INTO ticket (id, priority) VALUES (1, 'high'), (2, 'low'), (3, 'it''s $$');
        INSERT INTO task VALUES (1, 'high', 'a'), (2, 'low', 'b')";
    let job = Migration::new((Mariadb, source), (Postgres, "")).await;
    let accepted = ["--accept", "changed-results:{task.*,ticket.priority,early}"];
    let live = job.follow("", &[APPLY, accepted].concat()).await;
    let changes = [
        "ALTER TABLE task MODIFY priority enum('low', 'normal', 'high'), MODIFY state enum('b', 'a')",
        "INSERT INTO task VALUES (3, 'normal', 'a')",
    ];
    job.source.exec(&changes).await;
    let tasks = "string_agg(id::text, '' ORDER BY priority) = '231' AND
        string_agg(id::text, '' ORDER BY state, id) = '213' FROM task";
    until_true(&job.target, tasks).await;
    live.until_ready("cutover").await;
    live.switch("cutover").await;
    let tickets =
        "string_agg(id::text, '' ORDER BY priority) = '231' AND sum(urgent) = 1 FROM ticket";
    assert_true(&job.target, &[tickets, "sum(id) = 4 FROM early"]).await;
    assert_rejected(&job.target, &["INSERT INTO ticket VALUES (4, 'other')"]).await;
    job.target.exec(&["INSERT INTO ticket VALUES (4)"]).await;
    until_true(&job.source, "priority = 'low' FROM ticket WHERE id = 4").await;
    live.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_sequence_issues_each_number_once() {
    let source = "CREATE SEQUENCE document_number START 10 INCREMENT 10;
        CREATE TABLE invoice (number int PRIMARY KEY DEFAULT nextval('document_number'), total int);
        CREATE TABLE credit_note (LIKE invoice INCLUDING ALL);
        INSERT INTO credit_note (total) VALUES (1); INSERT INTO invoice (total) VALUES (2), (3);
        DELETE FROM invoice WHERE total = 3";
    let issue = |table: &str, total: u32| format!("INSERT INTO {table} (total) VALUES ({total})");
    let copy = Migration::new((Postgres, source), (Mariadb, "")).await;
    copy.env.copy(&copy.source, &copy.target, &[]).await;
    copy.target
        .exec(&[issue("credit_note", 4), issue("invoice", 5)])
        .await;
    let numbers = [
        "max(number) = 40 FROM credit_note",
        "max(number) = 50 FROM invoice",
    ];
    assert_true(&copy.target, &numbers).await;

    let back = copy.env.database(Postgres, "back").await;
    copy.env.copy(&copy.target, &back, &[]).await;
    back.exec(&[issue("credit_note", 6)]).await;
    assert_true(&back, &["max(number) = 60 FROM credit_note"]).await;
    drop(copy);

    let job = Migration::new((Postgres, source), (Mariadb, "")).await;
    let live = job.follow("", &[]).await;
    job.source
        .exec(&["SELECT nextval('document_number')"])
        .await;
    live.switch("cutover").await;
    job.target
        .exec(&[
            issue("credit_note", 4),
            "DO nextval(document_number)".to_owned(),
        ])
        .await;
    live.switch("reverse").await;
    job.source.exec(&[issue("invoice", 5)]).await;
    let numbers = [
        "max(number) = 50 FROM credit_note",
        "max(number) = 70 FROM invoice",
    ];
    assert_true(&job.source, &numbers).await;
    live.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_counters_for_one_sequence_need_acceptance() {
    let source =
        "CREATE SEQUENCE doc; CREATE TABLE invoice (id int PRIMARY KEY DEFAULT nextval('doc'));
        CREATE TABLE credit_note (LIKE invoice INCLUDING ALL)";
    let target = "CREATE TABLE invoice (id int AUTO_INCREMENT PRIMARY KEY);
        CREATE TABLE credit_note LIKE invoice";
    let job = Migration::new((Postgres, source), (Mariadb, target)).await;
    let refused = job.run("clone", &TRUNCATE).await;
    assert!(refused.stderr.contains("changed-results:doc"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_view_whose_later_rows_can_differ_needs_acceptance() {
    let source =
        "CREATE TABLE t (id int PRIMARY KEY, name varchar(9)); INSERT INTO t VALUES (1, 'abc');
        CREATE VIEW inexact AS SELECT id FROM t WHERE instr(name, 'b') > 0;
        CREATE VIEW plain AS SELECT id, name FROM t WHERE id > 0";
    let job = Migration::new((Mariadb, source), (Postgres, "")).await;
    let refused = job.env.clone(&job.source, &job.target, &[]).run().await;
    assert!(
        refused.stderr.contains("changed-results:inexact"),
        "{refused}"
    );
    let accept = ["--accept=changed-results:inexact"];
    job.env.copy(&job.source, &job.target, &accept).await;
    assert_true(
        &job.target,
        &["count(*) = 1 FROM inexact JOIN plain USING (id)"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_is_not_truncated_if_its_rows_cannot_be_loaded_again() {
    let source = "CREATE TABLE stock (id int PRIMARY KEY, n int CHECK (n > 0));
        PRAGMA ignore_check_constraints = 1; INSERT INTO stock VALUES (1, -1)";
    let job = Migration::new((Sqlite, source), (Postgres, "")).await;
    job.env.copy(&job.source, &job.target, &[]).await;
    let refused = job
        .env
        .clone(&job.source, &job.target, &TRUNCATE)
        .run()
        .await;
    assert!(
        refused.stderr.contains("DROP CONSTRAINT stock_n_check"),
        "{refused}"
    );
    assert_true(&job.target, &["count(*) = 1 FROM stock"]).await;
    job.source.exec(&["UPDATE stock SET n = 1"]).await;
    job.target.exec(&["DELETE FROM stock"]).await;
    job.env.copy(&job.source, &job.target, &TRUNCATE).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partial_unique_key_holds_on_mariadb() {
    let source = "CREATE TABLE booking (id int PRIMARY KEY, seat int, cancelled boolean NOT NULL);
        CREATE UNIQUE INDEX one_open ON booking (seat) WHERE NOT cancelled;
        INSERT INTO booking VALUES (1, 7, true), (2, 7, false)";
    let job = Migration::new((Postgres, source), (Mariadb, "")).await;
    let live = job.follow("", &APPLY).await;
    let changes = [
        "ALTER TABLE booking ADD paid int",
        "CREATE UNIQUE INDEX one_paid ON booking (seat) WHERE paid > 0",
        "UPDATE booking SET cancelled = true WHERE id = 2",
        "INSERT INTO booking VALUES (3, 7, false, 5)",
    ];
    job.source.exec(&changes).await;
    until_true(&job.target, "sum(paid) = 5 FROM booking").await;
    live.until_ready("cutover").await;
    live.switch("cutover").await;
    let duplicates = [
        "INSERT INTO booking VALUES (4, 7, false, NULL)",
        "INSERT INTO booking VALUES (4, 7, true, 1)",
    ];
    assert_rejected(&job.target, &duplicates).await;
    let changes = [
        "ALTER TABLE booking ADD age int",
        "INSERT INTO booking VALUES (4, 7, true, 0, 30)",
    ];
    job.target.exec(&changes).await;
    until_true(&job.source, "count(*) = 4 FROM booking").await;
    live.until_ready("reverse").await;
    live.switch("reverse").await;
    job.source.exec(&["UPDATE booking SET age = age + 1"]).await;
    until_true(&job.target, "sum(age) = 31 FROM booking").await;
    live.complete().await;
    job.run("verify", &[]).await.expect_ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn late_constraints_are_created_or_refused_without_drift_apply() {
    let source = "CREATE TABLE booking (id int PRIMARY KEY, seat int, cancelled boolean)";
    let job = Migration::new((Postgres, source), (Mariadb, "")).await;
    let live = job.follow("", &[]).await;
    let changes = [
        "CREATE UNIQUE INDEX one_open ON booking (seat) WHERE NOT cancelled",
        "ALTER TABLE booking ADD CONSTRAINT seated CHECK (seat > 0)",
        "INSERT INTO booking VALUES (1, 7, false)",
    ];
    job.source.exec(&changes).await;
    let refused = live.run(&["cutover", "--dry-run"]).await;
    let item = "omitted-integrity:seated on booking";
    assert!(
        refused.code != 0 && refused.to_string().contains(item),
        "{refused}"
    );
    job.source
        .exec(&["ALTER TABLE booking DROP CONSTRAINT seated"])
        .await;
    live.switch("cutover").await;
    job.target
        .exec(&["INSERT INTO booking VALUES (2, 7, true)"])
        .await;
    assert_rejected(&job.target, &["INSERT INTO booking VALUES (3, 7, false)"]).await;
    live.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_violate_a_check_arrive_on_another_engine() {
    let table = "CREATE TABLE stock (id int PRIMARY KEY, n int CHECK (n > 0), m int CHECK (m > 0))";
    for (from, setting, to) in [
        (Sqlite, "PRAGMA ignore_check_constraints = 1", Postgres),
        (Sqlite, "PRAGMA ignore_check_constraints = 1", Mariadb),
        (Mariadb, "SET check_constraint_checks = 0", Postgres),
        (Mariadb, "SET check_constraint_checks = 0", Sqlite),
    ] {
        let job = Migration::new((from, ""), (to, "")).await;
        job.source
            .exec(&[table, setting, "INSERT INTO stock VALUES (1, -1, 1)"])
            .await;
        job.run("check", &["--data"]).await.expect_ok();
        job.env.copy(&job.source, &job.target, &[]).await;
        assert_true(&job.target, &["n = -1 FROM stock"]).await;
        let invalid = [
            "INSERT INTO stock VALUES (2, -1, 1)",
            "INSERT INTO stock VALUES (2, 1, -1)",
        ];
        assert_rejected(&job.target, &invalid).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_violating_row_reaches_mysql_with_the_printed_remedy() {
    let Some(env) = TestEnv::new(&[Mysql9]).await else {
        return;
    };
    let (source, target) = (
        env.database(Sqlite, "src").await,
        env.database(Mysql9, "tgt").await,
    );
    let script = "CREATE TABLE stock (id int PRIMARY KEY, n int, CONSTRAINT held CHECK (n > 0));
        PRAGMA ignore_check_constraints = 1; INSERT INTO stock VALUES (1, -1)";
    source.script(script).await;
    let state = env.dir.file("state");
    let args = ["clone", &source.url, &target.url, "--state-dir", &state];
    let stopped = Sterna::new(env.dir.path(), &args).run().await;
    assert!(stopped.stderr.contains("NOT ENFORCED"), "{stopped}");
    target
        .exec(&["ALTER TABLE stock ALTER CHECK held NOT ENFORCED"])
        .await;
    Sterna::new(env.dir.path(), &args).ok().await;
    assert_true(&target, &["n = -1 FROM stock"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_strings_of_a_json_column_are_verified_on_sqlite() {
    let source = "CREATE TABLE account (id int PRIMARY KEY); INSERT INTO account VALUES (1);
        ALTER TABLE account ADD settings JSON NOT NULL";
    let job = Migration::new((Mariadb, source), (Sqlite, "")).await;
    job.env.copy(&job.source, &job.target, &[]).await;
    assert_true(&job.target, &["settings = '' FROM account"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_schema_change_loses_is_refused_at_the_cutover() {
    let source = "CREATE TABLE item (id int PRIMARY KEY, name text)";
    let job = Migration::new((Postgres, source), (Mariadb, "")).await;
    let live = job.follow("", &APPLY).await;
    let changes = [
        "ALTER TABLE item ADD CONSTRAINT lettered CHECK (name ~ '^[a-z]'), ADD token text DEFAULT md5('a')",
        "CREATE TABLE tag (id int PRIMARY KEY, name varchar(9))",
        "CREATE UNIQUE INDEX tag_name ON tag (lower(name))",
        "INSERT INTO item VALUES (1, 'a'); INSERT INTO tag VALUES (1, 'a')",
    ];
    job.source.exec(&changes).await;
    until_true(
        &job.target,
        "count(token) = 1 FROM item JOIN tag USING (id)",
    )
    .await;
    let accepted = [
        "omitted-integrity:lettered on item",
        "omitted-integrity:tag_name on tag",
        "changed-results:item.token",
    ];
    // The new table may still be loading.
    let refused = until("the checks of the cutover", short_wait(), || async {
        let output = live.run(&["cutover", "--dry-run"]).await;
        (!output.stderr.contains("ST1007")).then_some(output)
    })
    .await;
    assert_ne!(refused.code, 0, "{refused}");
    for item in accepted {
        assert!(refused.to_string().contains(item), "{item}: {refused}");
    }
    live.stop("INT").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_to_another_engine_asks_for_the_encoding() {
    let source = "CREATE TABLE t (id int PRIMARY KEY, name varchar(9)) CHARSET latin1;
        INSERT INTO t VALUES (1, X'C3A9')";
    let job = Migration::new((Mariadb, source), (Postgres, "")).await;
    let (archive, state) = (
        format!("file://{}", job.env.dir.file("archive")),
        job.env.dir.file("state"),
    );
    let command =
        |args: &[&str]| Sterna::new(job.env.dir.path(), args).env("XDG_STATE_HOME", &state);
    command(&["backup", "create", &job.source.url, &archive])
        .ok()
        .await;
    let restore = || command(&["restore", &archive, &job.target.url]);
    let refused = restore().run().await;
    assert!(
        refused.stderr.contains("utf8-in-latin1:t.name"),
        "{refused}"
    );
    restore().args(&["--source-encoding", "utf-8"]).ok().await;
    assert_true(&job.target, &["name = 'é' FROM t"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_check_names_the_privilege_for_enum_types_in_the_default_schema() {
    let env = TestEnv::new(&[Mariadb]).await.expect("available");
    let source = env.database(Mariadb, "sized").await;
    let table = "CREATE TABLE t (id int PRIMARY KEY, size enum('small', 'large'))";
    source.exec(&[table]).await;
    let server = PgServer::start(&[]);
    let role = "CREATE ROLE mover LOGIN; GRANT CREATE ON DATABASE postgres TO mover";
    server.sql("postgres", role);
    let target = server.url("postgres").replace("postgres@", "mover@");
    let map = format!("--map-schema={}=app", source.name);
    let options = [
        &source.url,
        &target,
        &map,
        "--accept=changed-results:t.size",
    ];
    let sterna = |command| Sterna::new(env.dir.path(), &[command]).args(&options);
    let refused = sterna("check").run().await;
    let grant = r#"GRANT CREATE, USAGE ON SCHEMA "public" TO "mover""#;
    assert!(
        refused.code != 0 && refused.stdout.contains(grant),
        "{refused}"
    );
    server.sql("postgres", grant);
    sterna("clone").ok().await;
    assert_eq!(server.sql("postgres", "SELECT count(*) FROM app.t"), "0");
}
