//! TimescaleDB hypertables as sources, as targets and in backups.

use test_support::processes::sterna_command::{CommandOutput, Sterna, TestDir};
use test_support::servers::postgres::PgServer;

use crate::cutover::fixture::CutoverFixture;

/// One hypertable with keys and two dimensions, and one without keys whose chunks are in a user's schema.
const SCHEMA: &str = "CREATE EXTENSION timescaledb; CREATE SCHEMA chunks;
    CREATE TABLE device (id int PRIMARY KEY); INSERT INTO device VALUES (0), (1), (2);
    CREATE TABLE reading (at timestamptz, device int REFERENCES device, v int,
        PRIMARY KEY (device, at), UNIQUE (v, at, device));
    SELECT create_hypertable('reading', 'at', 'device', 2, chunk_time_interval => interval '1 day');
    INSERT INTO reading SELECT '2026-01-01'::timestamptz + g * interval '1 min', g % 3, g
        FROM generate_series(1, 5000) g;
    CREATE TABLE tick (n int8 NOT NULL, v int);
    CREATE FUNCTION last_tick() RETURNS int8 STABLE LANGUAGE sql AS 'SELECT 1';
    SELECT create_hypertable('tick', 'n', chunk_time_interval => 1000, associated_schema_name => 'chunks');
    SELECT set_integer_now_func('tick', 'last_tick');
    INSERT INTO tick SELECT g / 2, 1 FROM generate_series(1, 6000) g;";
const CONTENTS: &str = "SELECT * FROM timescaledb_information.dimensions ORDER BY 2, 3;
    SELECT count(*), md5(string_agg(r::text, '' ORDER BY r)) FROM reading r;
    SELECT count(*), md5(string_agg(t::text, '' ORDER BY t)) FROM tick t;";

fn start_server() -> Option<PgServer> {
    let server =
        PgServer::start_with_extensions(&["wal_level=logical", "max_prepared_transactions=32"])?;
    server.create("shop");
    server.create("copy");
    server.sql("shop", SCHEMA);
    Some(server)
}

fn assert_same(server: &PgServer, copy: &str) {
    let [source, copy] = ["shop", copy].map(|database| {
        let dump = server.dump(database, &["-s", "-O", "-x", "-n", "public"]);
        let lines = dump.lines().filter(|line| !line.starts_with('\\'));
        Vec::from_iter(lines).join("\n") + &server.sql(database, CONTENTS)
    });
    assert_eq!(source, copy);
}

async fn run(dir: &TestDir, args: &[&str]) -> CommandOutput {
    Sterna::new(dir.path(), args).ok().await
}

#[tokio::test(flavor = "multi_thread")]
async fn hypertables_are_copied_repaired_and_restored() {
    let Some(server) = start_server() else { return };
    let (dir, source, target) = (TestDir::new(), server.url("shop"), server.url("copy"));
    for mode in ["require-empty", "truncate", "recreate"] {
        let clone = Sterna::new(dir.path(), &["clone", &source, &target, "-o", "json"]);
        let clone = clone.args(&["--target-mode", mode, "--partition-size", "128KiB"]);
        let report = clone.ok().await.json();
        assert!(report["partitions"]["total"].as_u64() > Some(4), "{report}");
        assert_same(&server, "copy");
    }

    server.sql("copy", "UPDATE reading SET v = 0 WHERE v = 7; DELETE FROM tick WHERE n = 9; INSERT INTO tick VALUES (1, 1)");
    let plan = dir.file("repair.json");
    let verify = Sterna::new(dir.path(), &["verify", &source, &target, "--plan", &plan]);
    let damaged = verify.run().await;
    assert!(damaged.stderr.contains("ST6001"), "{damaged}");
    run(&dir, &["repair", "--plan", &plan]).await;
    assert_same(&server, "copy");

    let archive = format!("file://{}", dir.file("archive"));
    run(&dir, &["backup", "create", &source, &archive]).await;
    server.create("restored");
    run(&dir, &["restore", &archive, &server.url("restored")]).await;
    assert_same(&server, "restored");
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_pass_through_another_engine_into_an_existing_hypertable() {
    let Some(server) = start_server() else { return };
    let dir = TestDir::new();
    let file = format!("sqlite:{}", dir.file("ticks.db"));
    run(&dir, &["clone", &server.url("shop"), &file, "-t", "tick"]).await;
    server.sql("copy", SCHEMA);
    server.sql("copy", "UPDATE tick SET v = 2");
    let target = server.url("copy");
    let refused = Sterna::new(dir.path(), &["clone", &file, &target])
        .run()
        .await;
    assert!(
        refused.code != 0 && refused.stderr.contains("--target-mode"),
        "{refused}"
    );
    run(
        &dir,
        &["clone", &file, &target, "--target-mode", "truncate"],
    )
    .await;
    assert_same(&server, "copy");
}

#[tokio::test(flavor = "multi_thread")]
async fn hypertables_are_synced_at_each_switch() {
    let Some(server) = start_server() else { return };
    let (source, target) = (server.url("shop"), server.url("copy"));
    let fixture = CutoverFixture::start_with(
        TestDir::new(),
        (&source, &target),
        "",
        &[],
        &["--drift", "apply"],
    )
    .await;
    server.sql(
        "shop",
        "BEGIN; CREATE TABLE late (n int PRIMARY KEY); INSERT INTO late VALUES (1);
         SELECT create_hypertable('late', 'n', chunk_time_interval => 10, migrate_data => true); COMMIT",
    );
    fixture
        .until("the new table", |status| {
            status["table_changes"]["added"] == 1
        })
        .await;
    for (verb, active) in [("cutover", "shop"), ("reverse", "copy")] {
        let writes = "INSERT INTO late SELECT max(n) + 20 FROM late; INSERT INTO tick VALUES (9000, 1);
            INSERT INTO reading VALUES (now(), 1, 1); DELETE FROM reading WHERE v = (SELECT max(v) FROM reading)";
        server.sql(active, writes);
        fixture.until_ready(verb).await;
        fixture.switch(verb).await;
        let contents = format!("{CONTENTS} TABLE late ORDER BY n");
        assert_eq!(server.sql("shop", &contents), server.sql("copy", &contents));
        assert!(
            server
                .try_sql(active, "INSERT INTO tick VALUES (1, 1)")
                .is_err()
        );
    }
    fixture.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_check_names_the_privilege_that_a_new_owner_needs() {
    let Some(server) = start_server() else { return };
    let (dir, source, target) = (TestDir::new(), server.url("shop"), server.url("copy"));
    server.sql(
        "shop",
        "CREATE ROLE app ROLE postgres; ALTER TABLE reading OWNER TO app",
    );
    server.sql("copy", "CREATE EXTENSION timescaledb");
    let grant = "GRANT CREATE ON SCHEMA _timescaledb_internal TO app";
    let refused = Sterna::new(dir.path(), &["check", &source, &target, "--grants"])
        .run()
        .await;
    assert!(
        refused.code != 0 && refused.to_string().contains(grant),
        "{refused}"
    );
    server.sql("copy", grant);
    run(&dir, &["clone", &source, &target, "--grants"]).await;
    assert_eq!(
        server.sql(
            "copy",
            "SELECT tableowner FROM pg_tables WHERE tablename = 'reading'"
        ),
        "app"
    );
}
