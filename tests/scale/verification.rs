//! Splitting and cost of the verification of large tables.

use serde_json::Value;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{self, CommandOutput, Sterna, TestDir, short_wait};
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::traffic::TrafficProxy;
use test_support::wait::until;

const OPTIONS: [&str; 3] = ["--no-governor", "-o", "json"];
const SMALL_PARTS: [&str; 2] = ["--partition-size", "32KiB"];

async fn run(args: &[&str], more: &[&str], exit_code: i32) -> CommandOutput {
    let dir = TestDir::new();
    let command = Sterna::new(dir.path(), args).args(&["--state-dir", &dir.file("state")]);
    // A repair takes its throttling options from the plan.
    let options = &OPTIONS[usize::from(args[0] == "repair")..];
    let finished = command.args(options).args(more).run().await;
    assert_eq!(finished.code, exit_code, "{finished}");
    finished
}

/// Starts a server on which the databases `shop` and `copy` have the same tables.
fn server_with(tables: &str, settings: &[&str]) -> PgServer {
    let server = PgServer::start(&[&["autovacuum=off"], settings].concat());
    for database in ["shop", "copy"] {
        server.create(database);
        server.sql(database, tables);
    }
    server
}

/// Returns the number of rows read from the source's tables, which sessions report when they end.
async fn rows_read(server: &PgServer) -> u64 {
    let sessions = "SELECT count(*) FROM pg_stat_activity WHERE datname = 'shop'";
    let is_alone = || async { (server.sql("shop", sessions) == "1").then_some(()) };
    until("all sessions to end", short_wait(), is_alone).await;
    let sql = "SELECT sum(seq_tup_read + coalesce(idx_tup_fetch, 0)) FROM pg_stat_user_tables";
    server.sql("shop", sql).parse().expect("a number")
}

#[tokio::test(flavor = "multi_thread")]
async fn the_number_of_scans_does_not_depend_on_the_differences() {
    const ROWS: u64 = 140_000;
    let table = format!(
        "CREATE TABLE t AS SELECT 'c' || 1000000 + n AS id, n FROM generate_series(1, {ROWS}) n;
         ALTER TABLE t ADD PRIMARY KEY (id); ANALYZE t"
    );
    let (server, dir) = (server_with(&table, &[]), TestDir::new());
    server.sql("copy", "UPDATE t SET n = -1 WHERE n % 2 = 0");
    let (source, target, plan) = (
        server.url("shop"),
        server.url("copy"),
        dir.file("plan.json"),
    );
    let before = rows_read(&server).await;
    let verified = run(&["verify", &source, &target], &["--plan", &plan], 10).await;
    assert_eq!(verified.json()["counts"]["different"], ROWS / 2);
    // The comparison and its recheck each count and read the rows.
    let after = rows_read(&server).await;
    assert_eq!((after - before) / ROWS, 4);
    run(&["repair", "--plan", &plan], &[], 0).await;
    assert_eq!((rows_read(&server).await - after) / ROWS, 8);
    assert_eq!(
        server.sql("copy", "SELECT count(*) FROM t WHERE n > 0"),
        ROWS.to_string()
    );
}

/// Creates one table for each kind of key. Column `n` numbers the rows.
async fn create_keyed_tables(database: &Database) -> [&'static str; 6] {
    let (bytewise, binary, uuid) = match database.kind {
        Kind::Postgres => ("COLLATE \"C\"", "bytea", "uuid"),
        Kind::Sqlite => ("", "BLOB", "UUID_TEXT"),
        _ => ("COLLATE utf8mb4_nopad_bin", "varbinary(16)", "uuid"),
    };
    let text = |n: u32| {
        format!(
            "'{}{n:05}{}'",
            ["B", "a''", "ä"][n as usize / 400],
            [" ", ""][n as usize % 2]
        )
    };
    let value = |table: &str, n: u32| match (table, database.kind) {
        ("by_bytes", Kind::Postgres) => format!("'\\x{:04x}005c27'", n * 50),
        ("by_bytes", _) => format!("X'{:04x}005c27'", n * 50),
        ("by_uuid", _) => format!("'{:08x}-0000-1000-8000-{:012x}'", n * 3_000_000, n % 7),
        ("keyless", _) if n.is_multiple_of(9) => "NULL".to_owned(),
        _ => text(n),
    };
    let tables = [
        ("by_text", "varchar(20) NOT NULL PRIMARY KEY".to_owned()),
        (
            "by_bytewise_text",
            format!("varchar(20) {bytewise} NOT NULL PRIMARY KEY"),
        ),
        ("by_bytes", format!("{binary} NOT NULL PRIMARY KEY")),
        ("by_uuid", format!("{uuid} NOT NULL PRIMARY KEY")),
        (
            "by_tenant",
            "varchar(20) NOT NULL, PRIMARY KEY (tenant, id)".to_owned(),
        ),
        ("keyless", "varchar(20)".to_owned()),
    ];
    for (name, id) in &tables {
        let rows =
            Vec::from_iter((0..1_200).map(|n| format!("({n}, -3, '{n:050}', {})", value(name, n))));
        let keyword = if database.kind.is_mysql() {
            "TABLE"
        } else {
            ""
        };
        database
            .exec(&[
                format!("CREATE TABLE {name} (n int, tenant int NOT NULL, v varchar(50), id {id})"),
                format!("INSERT INTO {name} VALUES {}", rows.join(", ")),
                format!("ANALYZE {keyword} {name}"),
            ])
            .await;
    }
    tables.map(|(name, _)| name)
}

/// A row that fell into different parts on the two sides would be reported as missing and extra.
async fn assert_split_and_repaired(from: Kind, to: Kind, in_key_ranges: &[&str]) {
    let Some(lab) = TestEnv::new(&[from, to]).await else {
        return;
    };
    let (source, target) = (
        lab.database(from, "parts").await,
        lab.database(to, "parts_copy").await,
    );
    let tables = create_keyed_tables(&source).await;
    let bounded_key = "--accept=changed-results:by_bytes.id";
    let options = ["--no-governor", bounded_key];
    lab.copy(&source, &target, &options).await;
    for table in tables {
        let delete = format!("DELETE FROM {table} WHERE n % 100 = 1");
        target
            .exec(&[
                delete,
                format!("UPDATE {table} SET v = '' WHERE n % 100 = 2"),
            ])
            .await;
    }
    let (verify, path) = (
        ["verify", &source.url, &target.url],
        lab.dir.file("plan.json"),
    );
    let report = run(&verify, &[SMALL_PARTS, ["--plan", &path]].concat(), 10)
        .await
        .json();
    let counts = ["missing", "different", "extra"].map(|kind| report["counts"][kind].clone());
    assert_eq!(counts, [7 * 12, 5 * 12, 12], "{:#}", report["tables"]);
    let plan: Value = serde_json::from_slice(&std::fs::read(&path).expect("a plan")).expect("JSON");
    for table in tables {
        let ranges = plan["ranges"].as_array().expect("a list").iter();
        let ranges = Vec::from_iter(ranges.filter(|range| range["table"] == table));
        assert!(ranges.len() > 1, "{table}: {:#}", report["tables"]);
        let columns = ranges[0]["columns"].to_string();
        assert!(
            !in_key_ranges.contains(&table) || !columns.contains("hash"),
            "{table}: {columns}"
        );
    }
    run(&["repair", "--plan", &path], &[], 0).await;
    run(&verify, &[], 0).await;
}

macro_rules! pairs {
    ($($name:ident: $from:ident, $to:ident, $in_key_ranges:expr;)*) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            Box::pin(assert_split_and_repaired(Kind::$from, Kind::$to, &$in_key_ranges)).await;
        })*
    };
}

pairs! {
    every_key_splits_within_postgres: Postgres, Postgres, ["by_bytewise_text", "by_uuid", "by_tenant"];
    every_key_splits_within_mariadb: Mariadb, Mariadb, ["by_text", "by_bytes", "by_tenant"];
    every_key_splits_within_sqlite: Sqlite, Sqlite, [];
    every_key_splits_from_mariadb_to_postgres: Mariadb, Postgres, ["by_bytes"];
    every_key_splits_from_postgres_to_mariadb: Postgres, Mariadb, ["by_bytewise_text"];
    every_key_splits_from_postgres_to_sqlite: Postgres, Sqlite, ["by_bytes"];
    every_key_splits_from_sqlite_to_postgres: Sqlite, Postgres, [];
}

#[tokio::test(flavor = "multi_thread")]
async fn final_verification_under_writes_returns_no_table_in_one_statement() {
    let explain = [
        "session_preload_libraries=auto_explain",
        "auto_explain.log_min_duration=0",
        "auto_explain.log_analyze=on",
    ];
    let (server, dir) = (server_with("SELECT", &explain), TestDir::new());
    let on_all = |sql: &str| {
        let tables = ["t_ordered", "t_random", "t_keyless"];
        server.sql(
            "shop",
            &tables.map(|table| sql.replace('?', table)).join("; "),
        )
    };
    server.sql(
        "shop",
        "CREATE TABLE t_ordered AS SELECT 'c' || 10000 + n AS id, n FROM generate_series(1, 3000) n;
         CREATE TABLE t_random AS SELECT md5(id) AS id, n FROM t_ordered; CREATE TABLE t_keyless AS TABLE t_random;
         ALTER TABLE t_ordered ADD PRIMARY KEY (id); ALTER TABLE t_random ADD PRIMARY KEY (id);
         ALTER TABLE t_keyless REPLICA IDENTITY FULL; ANALYZE",
    );
    let hold = FaultHold::new();
    let clone = || {
        sterna_command::clone(&dir, &server.url("shop"), &server.url("copy"))
            .args(&SMALL_PARTS)
            .args(&["--follow"])
    };
    let mut first = clone()
        .args(&["--no-governor", "--progress", "plain"])
        .spawn();
    first.wait_output("in sync", short_wait()).await;
    first.signal("INT");
    first.finish(short_wait()).await;
    on_all("INSERT INTO ? VALUES ('replicated', 0)");
    let last = clone()
        .args(&OPTIONS)
        .args(&["--complete", "--slots", "1"])
        .env("STERNA_LOG", "warn");
    let mut last = last.env("STERNA_FAULT", &hold.at("verify-midway")).spawn();
    last.wait_output("fault point stalls", short_wait()).await;
    on_all("UPDATE ? SET n = -n WHERE n % 10 = 1; DELETE FROM ? WHERE n % 10 = 2");
    let log = || std::fs::read_to_string(server.log_path()).expect("a log");
    let start = log().len();
    hold.release();
    let finished = last.finish(short_wait()).await;
    finished.expect_ok();
    for table in finished.json()["tables"].as_array().expect("a list") {
        assert_eq!(table["verified"], true, "{table:#}");
    }
    let rows_returned = |line: &str| {
        let (_, actual) = line.split_once(" on t_")?.1.rsplit_once("rows=")?;
        actual.split([' ', '.']).next()?.parse::<u32>().ok()
    };
    // A key sample has a bounded size, which exceeds that of these tables.
    // A scan that only takes the lock shows nothing but its estimate.
    let most = log()[start..]
        .lines()
        .filter(|line| !line.contains("Sample Scan") && !line.contains("never executed"))
        .filter_map(rows_returned)
        .max();
    assert!(most.is_some_and(|rows| rows < 1_500), "{most:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn server_side_checksums_distinguish_values_with_the_same_index_hash() {
    let server = server_with(
        "CREATE TABLE t (id int PRIMARY KEY, n bigint); INSERT INTO t VALUES (1, 1)",
        &[],
    );
    server.sql("copy", "UPDATE t SET n = 4294967296");
    run(
        &["verify", &server.url("shop"), &server.url("copy")],
        &["--fast"],
        10,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_table_is_counted_and_read_in_one_round_trip() {
    const TABLES: u64 = 40;
    for kind in [Kind::Postgres, Kind::Mariadb] {
        let lab = TestEnv::new(&[kind]).await.expect("available");
        let (source, target) = (
            lab.database(kind, "trips").await,
            lab.database(kind, "trips_copy").await,
        );
        let tables =
            Vec::from_iter((0..=TABLES).map(|no| format!("CREATE TABLE t{no} AS SELECT 1 AS n")));
        tokio::join!(source.exec(&tables), target.exec(&tables));
        let proxy = TrafficProxy::start(source.port().parse().expect("a port"), None).await;
        let verify = [
            "verify",
            &proxy.url(&source.url),
            &target.url,
            "--slots",
            "1",
        ];
        run(&verify, &["-t", "t0"], 0).await;
        let fixed = proxy.take().round_trips;
        run(&verify, &[], 0).await;
        let added = proxy.take().round_trips.saturating_sub(fixed);
        println!("{kind:?}: {added} round trips for {TABLES} tables");
        assert!(added < 2 * TABLES, "{kind:?}: {added}");
    }
}
