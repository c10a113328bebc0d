//! Tests of key sampling and write detection on a PostgreSQL source. Sampled ranges must cover a
//! table without gaps for every key type and collation.

use common::plan::partitioner::TableSplit;
use common::schema::{CellForm, KeyBound, KeyRange, KeySample};
use connector_base::{CatalogReader, LogPositions, ReadRequest, RowSource};
use test_support::processes::sterna_command::short_wait;
use test_support::wait::until;

use super::support::{column, database, digest, plan, server, table, text};

const TABLES: &str = r#"
CREATE COLLATION ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
CREATE COLLATION de (provider = icu, locale = 'de');
CREATE TYPE mood AS ENUM ('z', 'y', 'x');
CREATE TABLE k_int (k int PRIMARY KEY, x text);
INSERT INTO k_int SELECT (g * 7919) % 100003, 'x' FROM generate_series(1, 20000) g;
CREATE TABLE k_icu (k text COLLATE de PRIMARY KEY, x text);
INSERT INTO k_icu SELECT (ARRAY['ä','A','a','Z','_','ß','é',E'\\','''','"'])[1 + g % 10] || md5(g::text), 'x'
  FROM generate_series(1, 20000) g;
CREATE TABLE k_c (k text COLLATE "C" PRIMARY KEY, x text);
INSERT INTO k_c SELECT * FROM k_icu;
CREATE TABLE k_ci (k text COLLATE ci PRIMARY KEY, x text);
INSERT INTO k_ci SELECT CASE g % 2 WHEN 0 THEN upper(md5(g::text)) ELSE md5(g::text) END, 'x'
  FROM generate_series(1, 20000) g;
CREATE TABLE k_float (k float8 PRIMARY KEY, x text);
INSERT INTO k_float SELECT g / 7.0, 'x' FROM generate_series(-10000, 9990) g;
INSERT INTO k_float VALUES ('NaN', 'x'), ('Infinity', 'x'), ('-Infinity', 'x');
CREATE TABLE k_numeric (k numeric PRIMARY KEY, x text);
INSERT INTO k_numeric SELECT k::numeric, x FROM k_float;
CREATE TABLE k_date (k date PRIMARY KEY, x text);
INSERT INTO k_date SELECT '2000-01-01 BC'::date + g * 100, 'x' FROM generate_series(1, 20000) g;
INSERT INTO k_date VALUES ('infinity', 'x'), ('-infinity', 'x');
CREATE TABLE k_pair (a mood, k uuid, x text, PRIMARY KEY (a, k));
INSERT INTO k_pair SELECT (ARRAY['x','y','z'])[1 + g % 3]::mood, md5(g::text)::uuid, 'x'
  FROM generate_series(1, 20000) g;
CREATE TABLE k_char (k char(40) PRIMARY KEY, x text);
INSERT INTO k_char SELECT md5(g::text), 'x' FROM generate_series(1, 20000) g;
CREATE TABLE k_array (k int[] PRIMARY KEY, x text);
INSERT INTO k_array SELECT ARRAY[g % 10, g], 'x' FROM generate_series(1, 20000) g;
CREATE TABLE k_bytea (k bytea NOT NULL UNIQUE, x text);
INSERT INTO k_bytea SELECT decode(md5(g::text), 'hex'), 'x' FROM generate_series(1, 20000) g;
CREATE TABLE n_null (k int UNIQUE, x text);
CREATE TABLE n_part (k int NOT NULL, x text);
CREATE UNIQUE INDEX ON n_part (k) WHERE x = 'x';
CREATE UNIQUE INDEX ON n_part (abs(k));
CREATE TABLE n_defer (k int NOT NULL UNIQUE DEFERRABLE, x text);
CREATE TABLE n_money (k money PRIMARY KEY, x text);
"#;

/// Returns the ranges between the sampled bounds. The first and last ranges are unbounded.
fn ranges(key: &KeySample) -> Vec<KeyRange> {
    let mut from = None;
    let mut ranges = Vec::new();
    for bound in key.bounds.iter().map(Some).chain([None]) {
        ranges.push(KeyRange {
            from: from.clone(),
            until: bound.clone(),
        });
        from = bound;
    }
    ranges
}

#[tokio::test]
async fn sampled_ranges_have_no_gaps_for_any_key_order() {
    let server = server();
    let source = database(server, "samples");
    server.sql("samples", TABLES);
    for name in [
        "k_int",
        "k_icu",
        "k_c",
        "k_ci",
        "k_float",
        "k_numeric",
        "k_date",
        "k_pair",
        "k_char",
        "k_array",
        "k_bytea",
    ] {
        let mut schema = table(name, vec![column("k", "text", text())]);
        schema.rows_estimate = 20_000;
        let found = source.sample(schema.clone(), 8).await.expect("sampled");
        let key = found.key;
        assert_eq!(key.bounds.len(), 7, "{name}: {key:?}");
        let plan = plan(&schema, CellForm::Native);
        assert_eq!(plan.split, TableSplit::Whole);
        let request = |ranges| ReadRequest::source(&plan, key.key.clone(), ranges);
        let total = digest(&source, request(Vec::new())).await;
        let all = digest(&source, request(ranges(&key))).await;
        assert_eq!(all, total, "{name}");
        for range in ranges(&key) {
            let rows = digest(&source, request(vec![range])).await.rows;
            assert!((1_000..6_000).contains(&rows), "{name}: a bucket of {rows}");
        }
    }
}

#[tokio::test]
async fn ascending_keys_are_split_evenly() {
    let source = database(server(), "even_samples");
    server().sql(
        "even_samples",
        "CREATE TABLE t (k int PRIMARY KEY, x text); \
         INSERT INTO t SELECT g, repeat('x', 900) FROM generate_series(1, 32000) g",
    );
    let schema = table("t", vec![column("k", "text", text())]);
    let plan = plan(&schema, CellForm::Native);
    let key = source.sample(schema, 32).await.expect("sampled").key;
    for range in ranges(&key) {
        let request = ReadRequest::source(&plan, key.key.clone(), vec![range]);
        let rows = digest(&source, request).await.rows;
        assert!((850..1_150).contains(&rows), "a bucket of {rows}");
    }
}

/// Returns a sample with the given columns and bounds, whose values are separated by commas.
fn key_sample(columns: &str, bounds: impl IntoIterator<Item = String>) -> KeySample {
    let split = |list: &str| Vec::from_iter(list.split(',').map(str::to_owned));
    let bounds = bounds.into_iter().map(|bound| KeyBound(split(&bound)));
    KeySample::new(split(columns), bounds.collect())
}

#[tokio::test]
async fn composite_ranges_select_the_rows_of_a_row_comparison() {
    let source = database(server(), "composite_ranges");
    server().sql(
        "composite_ranges",
        "CREATE TABLE t (a numeric, b int, c int, k text, PRIMARY KEY (a, b, c));
         INSERT INTO t SELECT g / 25, g / 5 % 5, g % 5, '' FROM generate_series(0, 124) g",
    );
    // The first bounds spell one value of `a` in several ways.
    let bounds = [
        "1.0,1,2", "1.00,1,4", "1,3", "1,3,1", "1,4,3", "2", "2,0,4", "3,2,2", "4,1",
    ];
    let key = key_sample("a,b,c", bounds.map(str::to_owned));
    let plan = plan(
        &table("t", vec![column("k", "text", text())]),
        CellForm::Native,
    );
    let mut rows = Vec::new();
    for range in ranges(&key) {
        let request = ReadRequest::source(&plan, key.key.clone(), vec![range]);
        rows.push(digest(&source, request).await.rows);
    }
    assert_eq!(rows, [32, 2, 6, 1, 7, 2, 4, 33, 18, 20]);
}

#[tokio::test]
async fn ranges_read_each_page_about_once_with_a_dominant_tenant_or_without_statistics() {
    let server = server();
    let source = database(server, "range_reads");
    let sql = |sql: &str| server.sql("range_reads", sql);
    sql(
        "CREATE TABLE tenants (a int, b int, k text, PRIMARY KEY (a, b)) WITH (autovacuum_enabled = off);
         INSERT INTO tenants SELECT CASE WHEN g < 2000 THEN 1 WHEN g < 98000 THEN 2 ELSE 3 END, g, ''
           FROM generate_series(1, 100000) g;
         ANALYZE tenants;
         CREATE TABLE fresh (b int PRIMARY KEY, k text) WITH (autovacuum_enabled = off);
         INSERT INTO fresh SELECT b, k FROM tenants;",
    );
    // Sessions report their page accesses when they end.
    let page_reads = async |name: &str| -> f64 {
        let sessions = "SELECT count(*) FROM pg_stat_activity WHERE datname = 'range_reads'";
        let is_alone = || async { (sql(sessions) == "1").then_some(()) };
        until("all sessions to end", short_wait(), is_alone).await;
        let reads = format!(
            "SELECT (heap_blks_read + heap_blks_hit + idx_blks_read + idx_blks_hit) * 8192.0 \
             / pg_total_relation_size(relid) FROM pg_statio_user_tables WHERE relname = '{name}'"
        );
        sql(&reads).parse().expect("a number")
    };
    for (name, columns, prefix) in [("tenants", "a,b", "2,"), ("fresh", "b", "")] {
        let key = key_sample(columns, (1..20).map(|n| format!("{prefix}{}", n * 5_000)));
        let plan = plan(
            &table(name, vec![column("k", "text", text())]),
            CellForm::Native,
        );
        let before = page_reads(name).await;
        let request = ReadRequest::source(&plan, key.key.clone(), ranges(&key));
        assert_eq!(digest(&source, request).await.rows, 100_000);
        let times = page_reads(name).await - before;
        assert!(times < 1.5, "{name}: each page was read {times} times");
    }
}

#[tokio::test]
async fn unsuitable_keys_are_not_used_for_splitting() {
    let server = server();
    let source = database(server, "no_samples");
    server.sql("no_samples", TABLES);
    for name in ["n_null", "n_part", "n_defer", "n_money"] {
        let schema = table(name, vec![column("k", "text", text())]);
        let found = source.sample(schema, 8).await.expect("sampled");
        assert!(found.key.columns().is_empty(), "{name}: {:?}", found.key);
    }
}

#[tokio::test]
async fn write_counters_change_only_on_writes() {
    let server = server();
    let source = database(server, "marks");
    server.sql("marks", "CREATE TABLE t (i int); CHECKPOINT");
    let counters = async || {
        source
            .write_counters()
            .await
            .expect("asked")
            .expect("a mark")
    };
    let mut before = counters().await;
    // Other tests and background activity on the shared server also change the counters.
    let mut is_stable = false;
    for _ in 0..10_000 {
        let again = counters().await;
        is_stable = again == before;
        before = again;
        if is_stable {
            break;
        }
    }
    assert!(is_stable);
    server.sql("marks", "INSERT INTO t VALUES (1)");
    assert_ne!(counters().await, before);
}

#[tokio::test]
async fn write_detection_is_unavailable_with_foreign_partitions() {
    let server = server();
    let source = database(server, "marks_elsewhere");
    server.sql(
        "marks_elsewhere",
        "CREATE FOREIGN DATA WRAPPER w; CREATE SERVER s FOREIGN DATA WRAPPER w; \
         CREATE TABLE t (i int) PARTITION BY LIST (i); CREATE FOREIGN TABLE beside (i int) SERVER s",
    );
    assert!(source.write_counters().await.expect("asked").is_some());
    server.sql(
        "marks_elsewhere",
        "CREATE FOREIGN TABLE old PARTITION OF t FOR VALUES IN (1) SERVER s",
    );
    assert_eq!(source.write_counters().await.expect("asked"), None);
}

#[tokio::test]
async fn reading_the_wal_position_does_not_count_as_a_write() {
    let source = database(server(), "own_marks");
    // Retry, because other tests also write to the shared server.
    let started = std::time::Instant::now();
    while started.elapsed().as_secs() < 120 {
        let before = source
            .write_counters()
            .await
            .expect("asked")
            .expect("a mark");
        source.log_end().await.expect("a position");
        if source.write_counters().await.expect("asked") == Some(before) {
            return;
        }
    }
    panic!("the write counters changed on every attempt");
}
