//! The balance and the cost of sampling for each shape of key, and the agreement of server and
//! worker on hash classes.

use common::row::row_hash::RowHash;
use common::schema::{CellForm, KeySample, TableSchema};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{Connector, ReadRequest, RowSource};
use connector_mysql::MysqlConnector;
use mysql_async::prelude::Queryable;
use test_support::servers::mysql9::Mysql9;
use test_support::traffic::TrafficProxy;

use super::support::{
    connect_at, create_pair_at, digest_ranges, endpoint_at, full_scan, plan, private_server, run_at,
};

const ROWS: u64 = 20_000;
const BUCKETS: u32 = 8;

/// The key columns of a table, and their values for row `n`.
const SHAPES: &[(&str, &str)] = &[
    ("a INT PRIMARY KEY", "n"),
    ("a BIGINT PRIMARY KEY", "IF(n % 3, n, -n * n * n * n)"),
    ("a DECIMAL(20, 6) PRIMARY KEY", "n * n * 0.000001 - 3"),
    ("a BINARY(16) PRIMARY KEY", "UNHEX(MD5_OF_N)"),
    ("a CHAR(36) CHARSET ascii PRIMARY KEY", "MD5_OF_N"),
    (
        "a UUID PRIMARY KEY",
        "INSERT(INSERT(MD5_OF_N, 13, 1, '4'), 17, 1, 'a')",
    ),
    ("a UUID PRIMARY KEY", "UUID()"),
    (
        "a VARCHAR(60) COLLATE utf8mb4_bin PRIMARY KEY",
        "CONCAT('https://example.org/', TO_BASE64(n * 7))",
    ),
    (
        "a VARCHAR(40) COLLATE utf8mb4_unicode_ci PRIMARY KEY",
        "CONCAT(ELT(1 + n % 7, 'ä', 'A', 'ß', 'ss', '中', 'я', '_'), n)",
    ),
    (
        "a VARCHAR(40) COLLATE latin1_german2_ci PRIMARY KEY",
        "CONCAT(ELT(1 + n % 3, 'Müller', 'MUELLER', 'Öz'), n)",
    ),
    (
        "a TIMESTAMP(3) PRIMARY KEY",
        "'2020-01-01' + INTERVAL n * n SECOND",
    ),
    (
        "a INT, b INT, PRIMARY KEY (a, b)",
        "IF(n % 2, 500, n % 1000), n",
    ),
    (
        "a CHAR(9), b DATE, c INT, PRIMARY KEY (a, b, c)",
        "ELT(1 + n % 3, 'acme', 'ACME', n), '2020-01-01' + INTERVAL n % 5 DAY, n",
    ),
];

/// Creates table `t` with `ROWS` rows.
async fn create_table(port: u16, columns: &str, values: &str, options: &str) {
    let values = values.replace("MD5_OF_N", "LEFT(SHA2(n, 256), 32)");
    let create = format!("CREATE TABLE t (body CHAR(60), {columns}) {options}");
    let insert = format!(
        "INSERT INTO t WITH RECURSIVE s (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM s WHERE i < 199) \
         SELECT 'x', {values} FROM (SELECT 1 + x.i * 200 + y.i AS n FROM s x, s y WHERE x.i < {ROWS} / 200) AS numbers"
    );
    run_at(
        port,
        "keys_s",
        &["DROP TABLE IF EXISTS t", &create, &insert],
    )
    .await;
}

/// Returns the number of rows that all sessions have read by stepping through an index or a table.
async fn rows_scanned(port: u16) -> u64 {
    let mut conn = connect_at(port, "keys_s").await;
    let counters: Vec<(String, u64)> = conn
        .query("SHOW GLOBAL STATUS LIKE 'Handler_read%'")
        .await
        .expect("queried");
    let steps = counters
        .iter()
        .filter(|(name, _)| name.ends_with("next") || name.ends_with("prev"));
    steps.map(|(_, rows)| rows).sum()
}

/// Returns the rows of the largest bucket in percent of an even share. The buckets must cover the table.
async fn largest_bucket_percent(
    source: &MysqlConnector,
    table: &TableSchema,
    key: &KeySample,
) -> u64 {
    let mut counts = Vec::new();
    for bucket in 0..=key.bounds.len() {
        let ranges = vec![key.bounds.range(bucket)];
        counts.push(digest_ranges(source, table, &key.key, ranges).await.rows);
    }
    assert_eq!(counts.iter().sum::<u64>(), ROWS);
    counts.iter().max().expect("a bucket") * u64::from(BUCKETS) * 100 / ROWS
}

async fn assert_shapes_split_evenly(port: u16, has_uuid_type: bool) {
    let (source, _) = create_pair_at(port, "keys").await;
    let proxy = TrafficProxy::start(port, None).await;
    let mut endpoint = endpoint_at(port, "keys_s");
    endpoint.url = proxy.url(&endpoint.url);
    let proxied = MysqlConnector::new(&endpoint, &Secrets::default()).expect("a valid URL");
    let mut failures = Vec::new();
    for (columns, values) in SHAPES
        .iter()
        .filter(|shape| has_uuid_type || !shape.0.contains("UUID"))
    {
        create_table(port, columns, values, "STATS_AUTO_RECALC = 0").await;
        let table = plan(&source, "t").await.source;
        let before = rows_scanned(port).await;
        let key = proxied
            .sample(table.clone(), BUCKETS)
            .await
            .expect(columns)
            .key;
        let (scanned, trips) = (rows_scanned(port).await - before, proxy.take().round_trips);
        let largest = largest_bucket_percent(&source, &table, &key).await;
        let result = format!(
            "{columns}: largest bucket {largest} %, {scanned} rows scanned, {trips} round trips"
        );
        println!("{result}");
        if largest > 130 || scanned > ROWS / 8 || trips > 40 || key.columns()[0] != "a" {
            failures.push(result);
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
    create_table(port, SHAPES[3].0, SHAPES[3].1, "").await;
    let sampled = proxied
        .sample(plan(&source, "t").await.source, 500)
        .await
        .expect("sampled");
    let (bounds, trips) = (sampled.key.bounds.len(), proxy.take().round_trips);
    println!("{bounds} bounds in {trips} round trips");
    assert!(bounds > 450 && trips <= 40);
}

#[tokio::test]
async fn mariadb_keys_split_evenly_without_a_scan() {
    let server = private_server("").await;
    assert_shapes_split_evenly(server.port, true).await;
    assert_hashes_agree(server.port, "UUID").await;
}

#[tokio::test]
async fn mysql_keys_split_evenly_without_a_scan() {
    let Some(server) = Mysql9::start() else {
        return;
    };
    assert_shapes_split_evenly(server.port, false).await;
    assert_hashes_agree(server.port, "CHAR(36)").await;
}

/// Asserts that the worker computes, for each row, the class in which the server returned it.
async fn assert_hashes_agree(port: u16, uuid_type: &str) {
    let (source, _) = create_pair_at(port, "hash").await;
    let create = format!(
        "CREATE TABLE t (f FLOAT, j JSON, g POINT, z INT ZEROFILL, a BIGINT UNSIGNED, b DECIMAL(9, 3), \
         c CHAR(9) CHARSET latin1, d TEXT CHARSET utf16, e BINARY(9), h DATETIME(3), i TIMESTAMP(2) NULL, \
         k TIME(1), l DATE, m ENUM('ä', 'b'), o SET('x', 'y'), p BIT(9), q {uuid_type})"
    );
    let insert = "INSERT INTO t WITH RECURSIVE s (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM s WHERE n < 199) \
         SELECT n / 7, '[1]', POINT(n, n), n, ~n, n / 8 - 3, ELT(n % 4, 'ü ', '', n), CONCAT('中', n), n, \
         IF(n % 2, '0000-00-00', '2020-01-01 01:02:03.5'), '2021-02-03', SEC_TO_TIME(n - 50), '2022-03-04', \
         1 + n % 2, n % 4, n, UUID() FROM s";
    run_at(
        port,
        "hash_s",
        &[&create, insert, "INSERT INTO t () VALUES ()"],
    )
    .await;
    let table = plan(&source, "t").await.source;
    let key = source.sample(table.clone(), 64).await.expect("sampled").key;
    let hash = key.key.row_hash().expect("a hash");
    let hashed = hash
        .indexes_in(table.columns.iter().map(|column| &column.name))
        .expect("known columns");
    assert!(hash.classes == 8 && hashed.len() >= 13, "{hash:?}");
    for form in [CellForm::Native, CellForm::Canonical] {
        let mut rows = 0;
        for class in 0..hash.classes {
            let request = ReadRequest {
                key: hash.to_key(),
                ranges: vec![RowHash::range(class)],
                ..full_scan(&table, &table, form)
            };
            let mut reader = source.read(request).await.expect("opened");
            while let Some(batch) = reader.next().await.expect("read") {
                for row in Vec::from_iter(batch.cells()).chunks(batch.columns()) {
                    assert_eq!(
                        hash.class_of(hashed.iter().map(|at| row[*at])),
                        class,
                        "{form:?}"
                    );
                    rows += 1;
                }
            }
        }
        assert_eq!(rows, 201);
    }
}

#[tokio::test]
async fn tables_with_outdated_statistics_split_evenly() {
    let mut server = private_server("--innodb-stats-auto-recalc=0").await;
    let (source, _) = create_pair_at(server.port, "keys").await;
    let mut statements = Vec::new();
    for (name, analyzed) in [("never", 0), ("early", ROWS / 10)] {
        let insert =
            format!("INSERT INTO {name} SELECT seq * seq, 'x' FROM seq_1_to_{ROWS} WHERE seq");
        statements.extend([
            format!("CREATE TABLE {name} (a INT PRIMARY KEY, body BINARY(200))"),
            format!("{insert} <= {analyzed}"),
            format!("ANALYZE TABLE {name}"),
            format!("{insert} > {analyzed}"),
        ]);
    }
    run_at(
        server.port,
        "keys_s",
        &Vec::from_iter(statements.iter().map(String::as_str)),
    )
    .await;
    for is_restarted in [false, true] {
        if is_restarted {
            server.stop().await;
            server.launch().await;
        }
        for name in ["never", "early"] {
            let mut tables = [plan(&source, name).await.source];
            source
                .queries()
                .correct_size_estimates(&mut tables, 256 << 10)
                .await
                .expect("measured");
            let [table] = tables;
            let sampled = source.sample(table, BUCKETS).await.expect("sampled");
            let largest = largest_bucket_percent(&source, &sampled.schema, &sampled.key).await;
            let bytes = sampled.schema.bytes_estimate;
            // Before the restart, nothing contradicts the analyzed size of `early`, which suffices to split it.
            let bytes_min = if is_restarted || name == "never" {
                1 << 20
            } else {
                256 << 10
            };
            assert!(
                largest <= 130 && bytes > bytes_min,
                "{name}, {is_restarted}: {largest} % of {bytes} bytes"
            );
            assert_eq!(
                sampled.key.key.row_hash().is_some(),
                is_restarted && name == "never"
            );
        }
    }
}
