//! Rows that a reader or its key ranges miss are noticed through the server's `COUNT(*)`.

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{CommandOutput, Sterna, TestDir, short_wait};
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::traffic::TrafficProxy;

const ITEMS: &str = "CREATE TABLE item (id int PRIMARY KEY, v text); \
    INSERT INTO item SELECT g, CASE WHEN g = 700 THEN 'LOST' ELSE md5(g::text) END FROM generate_series(1, 3000) g; ANALYZE item;";

/// A command with JSON output and small partitions. Commands with the same `state` resume each other.
pub fn command(dir: &TestDir, state: &str, args: &[&str]) -> Sterna {
    let options = [
        "-o",
        "json",
        "--partition-size",
        "64KiB",
        "--state-dir",
        &dir.file(state),
    ];
    Sterna::new(dir.path(), args).args(&options)
}

pub fn assert_fails(finished: &CommandOutput, code: &str) {
    assert_ne!(finished.code, 0, "{finished}");
    assert_eq!(finished.json()["error"]["code"], code, "{finished}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_loses_a_row_fails_clone_backup_verify_and_repair() {
    // A private server is quiet, so that the clone may skip the comparison.
    let (server, dir) = (PgServer::start(&[]), TestDir::new());
    server.create("shop");
    server.sql("shop", ITEMS);
    let relay = TrafficProxy::start(server.port, Some("LOST")).await;
    let direct = server.url("shop");
    let lossy = format!("{}?sslmode=disable", relay.url(&direct));
    let file = dir.file("copy.db");
    let copy = Database {
        kind: Kind::Sqlite,
        url: format!("sqlite:{file}"),
        name: file,
    };
    let archive = format!("file://{}", dir.file("backups"));
    for args in [
        &["clone", &lossy, &copy.url][..],
        &["verify", &lossy, &copy.url],
        &["backup", "create", &lossy, &archive],
    ] {
        assert_fails(&command(&dir, args[0], args).run().await, "ST6007");
    }

    server.create("same_engine");
    let binary = command(
        &dir,
        "binary",
        &["clone", &lossy, &server.url("same_engine")],
    );
    assert_fails(&binary.run().await, "ST6007");

    // The lost row is the only difference between these databases.
    server.create("fewer");
    server.sql("fewer", &format!("{ITEMS} DELETE FROM item WHERE id = 700"));
    let hidden = command(&dir, "hidden", &["verify", &server.url("fewer"), &lossy]);
    assert_fails(&hidden.run().await, "ST6007");

    copy.exec(&["INSERT INTO item VALUES (700, 'wrong')"]).await;
    let path = dir.file("plan.json");
    let verify = command(
        &dir,
        "direct",
        &["verify", &direct, &copy.url, "--plan", &path],
    );
    assert_fails(&verify.run().await, "ST6001");
    let plan = std::fs::read_to_string(&path).expect("a repair plan");
    let plan = relay
        .url(&plan)
        .replace("/shop\"", "/shop?sslmode=disable\"");
    std::fs::write(&path, plan).expect("writable");
    let repair = Sterna::new(dir.path(), &["repair", "--plan", &path, "-o", "json"]);
    assert_fails(&repair.run().await, "ST6007");
    assert_eq!(
        copy.query_bool("SELECT count(*) = 3000 FROM item").await,
        Ok(true)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_row_outside_all_key_ranges_fails_clone_and_verify() {
    let (server, dir) = (PgServer::start(&[]), TestDir::new());
    server.create("shop");
    server.create("copy");
    let not_null = |on: bool| {
        format!(
            "UPDATE pg_attribute SET attnotnull = {on} WHERE attrelid = 'item'::regclass AND attname = 'id';"
        )
    };
    for sql in [
        ITEMS,
        &not_null(false),
        "INSERT INTO item VALUES (NULL, 'corrupt')",
        &not_null(true),
    ] {
        server.sql("shop", sql);
    }
    for name in ["clone", "verify"] {
        let job = command(
            &dir,
            name,
            &[name, &server.url("shop"), &server.url("copy")],
        );
        assert_fails(&job.run().await, "ST6007");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writes_are_no_row_count_mismatch() {
    let engines = [
        (Kind::Postgres, ""),
        (Kind::Mariadb, ""),
        (Kind::Mariadb, "ENGINE=MyISAM"),
        (Kind::Sqlite, ""),
    ];
    for (kind, options) in engines {
        let lab = TestEnv::new(&[kind]).await.expect("available");
        let source = lab.database(kind, "busy").await;
        let target = lab.database(Kind::Sqlite, "busy_copy").await;
        if kind == Kind::Sqlite {
            source.exec(&["PRAGMA journal_mode = WAL"]).await;
        }
        let rows: Vec<String> = (0..1_500).map(|id| format!("({id}, '{id:080}')")).collect();
        let create = format!("CREATE TABLE item (id integer PRIMARY KEY, v text) {options}");
        source
            .exec(&[
                create,
                format!("INSERT INTO item VALUES {}", rows.join(", ")),
            ])
            .await;
        lab.copy(&source, &target, &["--no-replay"]).await;
        source.exec(&["DELETE FROM item WHERE id = 5"]).await;
        let mut verify = command(&lab.dir, "verify", &["verify", &source.url, &target.url]).spawn();
        let mut ids = 2_000..50_000;
        while verify.is_running() && !ids.is_empty() {
            let inserts = ids
                .by_ref()
                .take(20)
                .map(|id| format!("INSERT INTO item VALUES ({id}, '')"));
            source.exec(&inserts.collect::<Vec<_>>()).await;
        }
        assert_fails(&verify.finish(short_wait()).await, "ST6001");
    }
}

/// InnoDB's counters do not move with a write to MyISAM, and an UPDATE keeps the row count.
#[tokio::test(flavor = "multi_thread")]
async fn an_updated_myisam_table_is_not_taken_for_unchanged() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "myisam").await;
    let target = lab.database(Kind::Sqlite, "myisam_copy").await;
    source
        .exec(&[
            "CREATE TABLE t (id int PRIMARY KEY, v int) ENGINE=MyISAM",
            "INSERT INTO t VALUES (1, 1)",
        ])
        .await;
    let (job, hold) = (
        lab.clone(&source, &target, &["--no-replay", "-o", "json"]),
        FaultHold::new(),
    );
    let mut job = job
        .env("STERNA_LOG", "warn")
        .env("STERNA_FAULT", &hold.at("worker-before-commit"))
        .spawn();
    job.wait_output("fault point stalls", short_wait()).await;
    source.exec(&["UPDATE t SET v = 2"]).await;
    hold.release();
    assert_fails(&job.finish(short_wait()).await, "ST2005");
}
