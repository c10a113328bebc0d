//! Unusual source databases, which must either be copied correctly or be rejected before anything
//! is created.

use test_support::accounts::use_superuser;
use test_support::oracle::row_diff;
use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::test_env::{Kind, TestEnv};

#[tokio::test(flavor = "multi_thread")]
async fn a_database_without_tables_is_copied() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "report").await;
    let target = lab.database(Kind::Mariadb, "copy").await;
    let empty = lab.clone(&source, &target, &[]).run().await;
    assert_eq!(empty.code, 8, "{empty}");
    assert!(empty.stderr.contains("ST2017"), "{empty}");
    assert!(!empty.stderr.contains("pattern"), "{empty}");
    // Older servers support packages only in this mode, which quotes identifiers differently.
    let in_mode = "SET sql_mode = ORACLE";
    source
        .exec(&[
            "CREATE VIEW now_utc AS SELECT UTC_TIMESTAMP() AS t",
            in_mode,
            "CREATE PACKAGE rates AS FUNCTION vat RETURN INT; END",
            "CREATE PACKAGE BODY rates AS FUNCTION vat RETURN INT AS BEGIN RETURN 19; END; END",
        ])
        .await;
    lab.copy(&source, &target, &[]).await;
    let both = ["SELECT t FROM now_utc", in_mode, "SELECT rates.vat()"];
    target.exec(&both).await;
    lab.copy(&source, &target, &["--target-mode", "recreate"])
        .await;
    target.exec(&both).await;
    let verify = || Sterna::new(lab.dir.path(), &["verify", &source.url, &target.url]);
    for (name, code) in [("equal", 0), ("lacking", 10)] {
        let output = verify()
            .args(&["--state-dir", &lab.dir.file(name)])
            .run()
            .await;
        assert_eq!(output.code, code, "{output}");
        target.exec(&["DROP VIEW IF EXISTS now_utc"]).await;
    }
}

/// If both databases are on one server, a view that still reads the source appears correct until
/// the source is dropped.
#[tokio::test(flavor = "multi_thread")]
async fn cross_database_view_reads_the_target_database() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    use_superuser(lab.dir.path(), "a view reads another database");
    let old = lab.database(Kind::Mariadb, "old").await;
    let source = lab.database(Kind::Mariadb, "src").await;
    let target = lab.database(Kind::Mariadb, "tgt").await;
    let bill = "CREATE TABLE bill (id INT PRIMARY KEY) PARTITION BY HASH (id)";
    old.exec(&[bill, "INSERT INTO bill VALUES (1)"]).await;
    let view = format!(
        "CREATE VIEW bills AS SELECT id FROM bill UNION ALL SELECT id FROM {}.bill",
        old.name
    );
    // Without the database qualifier, this name refers to the built-in function.
    let abs = "CREATE FUNCTION abs(n INT) RETURNS INT DETERMINISTIC RETURN n + 100";
    let pairs = format!(
        "CREATE VIEW pairs AS SELECT bill.id, {}.abs(o.id) AS n FROM bill PARTITION (p0) JOIN {}.bill PARTITION \
         (p0) o",
        source.name, old.name
    );
    // The server stores a procedure body verbatim.
    let typed = format!(
        "CREATE PROCEDURE more() INSERT INTO {}.bill VALUES (9)",
        source.name
    );
    // Fully qualified, as MySQL Workbench writes triggers.
    let trigger = format!(
        "CREATE TRIGGER `{0}`.`later` BEFORE INSERT ON `{0}`.`bill` FOR EACH ROW SET NEW.id = NEW.id + 10",
        source.name
    );
    let first = "INSERT INTO bill VALUES (2)";
    let all = [bill, first, abs, &view, &pairs, &typed, &trigger];
    source.exec(&all).await;
    lab.clone(&source, &target, &[]).ok().await;
    target.exec(&["INSERT INTO bill VALUES (3)"]).await;
    let all = target
        .query_bool("SELECT COUNT(*) = 3 AND MAX(id) = 13 FROM bills")
        .await;
    assert_eq!(all, Ok(true));
    let joined = target
        .query_bool("SELECT COUNT(*) = 2 AND MAX(id) = 13 AND MIN(n) = 101 FROM pairs")
        .await;
    assert_eq!(joined, Ok(true));
    target.exec(&["CALL more()"]).await;
    let is_unchanged = source.query_bool("SELECT COUNT(*) = 1 FROM bill").await;
    assert_eq!(is_unchanged, Ok(true));

    // Dynamic SQL cannot be rewritten.
    let dynamic = format!(
        "CREATE PROCEDURE wipe() EXECUTE IMMEDIATE 'DELETE FROM {}.bill'",
        source.name
    );
    source.exec(&[dynamic]).await;
    let again = lab.clone(&source, &target, &["--target-mode", "recreate"]);
    let refused = again.run().await;
    assert!(refused.stderr.contains("changed-results:wipe"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_unique_key_of_any_length_goes_to_mysql_9() {
    let Some(lab) = TestEnv::new(&[Kind::Mariadb, Kind::Mysql9]).await else {
        return;
    };
    let source = lab.database(Kind::Mariadb, "src").await;
    let target = lab.database(Kind::Mysql9, "tgt").await;
    source
        .exec(&[
            "CREATE TABLE link (id INT PRIMARY KEY, url TEXT, kind INT, UNIQUE KEY (url, kind))",
            "INSERT INTO link VALUES (1, 'a', 1), (2, 'a', 2), (3, NULL, 1), (4, NULL, 1)",
        ])
        .await;
    lab.copy(&source, &target, &[]).await;
    let mut conn = test_support::test_env::connect_mysql(&target.url).await;
    let twice = "INSERT INTO link VALUES (5, 'A', 2)";
    let refused = mysql_async::prelude::Queryable::query_drop(&mut conn, twice).await;
    assert!(
        refused.is_err(),
        "the unique key is missing or ignores the collation"
    );
}

/// Source rows that violate a foreign key are copied unchanged, and the key is enforced for new
/// rows.
#[tokio::test(flavor = "multi_thread")]
async fn orphan_rows_are_copied_and_reported() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Sqlite, "src").await;
    let target = lab.database(Kind::Postgres, "tgt").await;
    source
        .exec(&[
            "CREATE TABLE person (id INTEGER PRIMARY KEY)",
            "CREATE TABLE bill (id INTEGER PRIMARY KEY, of INTEGER REFERENCES person (id))",
            "INSERT INTO person VALUES (1)",
            "INSERT INTO bill VALUES (1, 1), (2, 7), (3, 8), (4, NULL)",
        ])
        .await;
    let plan = Sterna::new(lab.dir.path(), &["plan", &source.url, &target.url]);
    let plan = plan.ok().await;
    assert!(
        plan.stdout
            .contains("2 rows of bill have no parent row in person"),
        "{plan}"
    );
    let copied = lab.clone(&source, &target, &[]).ok().await;
    let (_, validate) = copied
        .stdout
        .split_once("After fixing the rows, run: ")
        .expect("a note");
    let validate = validate.lines().next().expect("a statement");
    let mut conn = target.pg().await;
    let new = sqlx::query("INSERT INTO bill VALUES (5, 9)")
        .execute(&mut conn)
        .await;
    assert!(new.is_err(), "the foreign key is not enforced");
    let early = sqlx::query(sqlx::AssertSqlSafe(validate.to_owned()));
    assert!(
        early.execute(&mut conn).await.is_err(),
        "validation must fail while orphan rows exist"
    );
    target
        .exec(&["DELETE FROM bill WHERE id IN (2, 3)", validate])
        .await;
}

/// The target computes the generated column, so rows are identified without it.
#[tokio::test(flavor = "multi_thread")]
async fn a_key_with_a_generated_column_is_copied() {
    let Some(lab) = TestEnv::new(&[Kind::Mysql9]).await else {
        return;
    };
    let source = lab.database(Kind::Mysql9, "src").await;
    let target = lab.database(Kind::Mysql9, "tgt").await;
    let tablespace = format!("of_{}", source.name);
    let create = format!("CREATE TABLESPACE {tablespace} ADD DATAFILE '{tablespace}.ibd'");
    let table = format!(
        "CREATE TABLE item (id INT, code INT AS (id + 100) STORED, name VARCHAR(9), PRIMARY KEY (id, code)) \
         TABLESPACE {tablespace}"
    );
    let rows = "INSERT INTO item (id, name) VALUES (1, 'a'), (2, 'b')";
    source.exec(&[create.as_str(), &table, rows]).await;
    let copied = lab.copy(&source, &target, &[]).await;
    assert!(copied.stdout.contains("a custom TABLESPACE"), "{copied}");
    let verified = Sterna::new(lab.dir.path(), &["verify", &source.url, &target.url]);
    verified
        .args(&["--state-dir", &lab.dir.file("v")])
        .ok()
        .await;
}

/// When a job's state directory is lost, the next job or check reports its replication slot and the
/// statement that drops it. Also checks that objects created only at completion are not reported as
/// differences during CDC.
#[tokio::test(flavor = "multi_thread")]
async fn abandoned_replication_slot_is_reported() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "src").await;
    let target = lab.database(Kind::Postgres, "tgt").await;
    source
        .exec(&[
            "CREATE TABLE item (id INT PRIMARY KEY)",
            "INSERT INTO item VALUES (1)",
            "CREATE FUNCTION same() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'",
            "CREATE TRIGGER later BEFORE INSERT ON item FOR EACH ROW EXECUTE FUNCTION same()",
        ])
        .await;
    let args = ["clone", &source.url, &target.url, "--follow", "--progress"];
    let state = lab.dir.file("first");
    let first = Sterna::new(lab.dir.path(), &args);
    let mut first = first.args(&["plain", "--state-dir", &state]).spawn();
    first.wait_output("in sync", short_wait()).await;
    let stderr = first.err();
    let hint = stderr.split("sterna -C ").nth(1).expect("an address");
    let address = hint.split(' ').next().expect("a word");
    let job = hint
        .split("-j ")
        .nth(1)
        .and_then(|rest| rest.split_whitespace().next());
    let args = ["-C", address, "verify", "-j", job.expect("its name")];
    Sterna::new(lab.dir.path(), &args).ok().await;
    first.signal("INT");
    let stopped = first.finish(short_wait()).await;
    assert_eq!(stopped.code, 130, "{stopped}");
    let server = lab.postgres.expect("asked for");
    let slots = format!(
        "SELECT slot_name FROM pg_replication_slots WHERE database = '{}'",
        source.name
    );
    let slot = server.sql("postgres", &slots);
    let copy = lab.database(Kind::Postgres, "copy").await;
    let next = lab.clone(&source, &copy, &[]).ok().await;
    let drop = format!("SELECT pg_drop_replication_slot('{slot}')");
    assert!(next.stdout.contains(&drop), "{next}");
    let checked = Sterna::new(lab.dir.path(), &["check", &source.url, &copy.url])
        .run()
        .await;
    assert!(checked.stdout.contains(&drop), "{checked}");
    server.sql(&source.name, &drop);
    server.sql(&source.name, &format!("DROP PUBLICATION \"{slot}\""));
}

/// By default the WAL does not identify rows of a keyless table. `--set-replica-identity` changes
/// that for the duration of the job and then restores the setting.
#[tokio::test(flavor = "multi_thread")]
async fn replica_identity_is_set_for_cdc_and_restored() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "src").await;
    let target = lab.database(Kind::Postgres, "tgt").await;
    source
        .exec(&[
            "CREATE TABLE visit (a int, b text)",
            "INSERT INTO visit VALUES (1, 'x'), (2, 'y'), (2, 'y')",
            // A unique index works as the replica identity.
            "CREATE TABLE route (a int NOT NULL, b int NOT NULL)",
            "CREATE UNIQUE INDEX route_ab ON route (a, b)",
            "ALTER TABLE route REPLICA IDENTITY USING INDEX route_ab",
            "INSERT INTO route VALUES (1, 2)",
            // A table whose replica identity index was dropped logs no old row values.
            "CREATE TABLE tour (a int NOT NULL)",
            "CREATE UNIQUE INDEX tour_a ON tour (a)",
            "ALTER TABLE tour REPLICA IDENTITY USING INDEX tour_a",
            "DROP INDEX tour_a",
        ])
        .await;
    let refused = lab.follow(&source, &target, &[]).run().await;
    assert_eq!(refused.code, 8, "{refused}");
    let option = "--set-replica-identity";
    assert!(refused.stderr.contains(option), "{refused}");
    assert!(!refused.stderr.contains("route"), "{refused}");
    lab.follow_until_synced(&source, &target, &[option]).await;
    // A second job relies on the changed replica identity and finishes last.
    let copy = lab.database(Kind::Sqlite, "copy").await;
    lab.follow_until_synced(&source, &copy, &[]).await;
    let changes = "DELETE FROM visit WHERE ctid = (SELECT max(ctid) FROM visit)";
    source
        .exec(&["UPDATE visit SET b = 'z' WHERE a = 1", changes])
        .await;
    source.exec(&["UPDATE route SET b = 3"]).await;
    let ended = lab.follow(&source, &target, &[option, "--complete"]);
    ended.ok().await;
    row_diff::assert_same(&source, &target, &[]).await;
    source.exec(&["UPDATE visit SET b = 'u'"]).await;
    lab.follow(&source, &copy, &["--complete"]).ok().await;
    assert_eq!(
        copy.query_bool("SELECT min(b) = 'u' FROM visit").await,
        Ok(true)
    );
    for at in [&source, &target] {
        let as_it_was = "SELECT relreplident = 'd' FROM pg_class WHERE relname = 'visit'";
        assert_eq!(at.query_bool(as_it_was).await, Ok(true), "{}", at.url);
    }
    let as_it_was = "SELECT relreplident = 'n' FROM pg_class WHERE relname = 'tour'";
    assert_eq!(source.query_bool(as_it_was).await, Ok(true));
}
