//! Tests of SQLite row estimates, key sampling and range reads. The ranges must cover every row
//! exactly once for every kind of key.

use common::plan::partitioner::TableSplit;
use common::row::digest::Digest;
use common::schema::{CellForm, KeySample, TableSchema};
use connector_base::{CatalogReader, ReadRequest, Role, RowSource};
use connector_sqlite::SqliteConnector;

use super::support::*;

const TABLES: &str = r#"
CREATE TABLE n (i INTEGER PRIMARY KEY);
WITH RECURSIVE c(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM c WHERE i < 2999) INSERT INTO n SELECT i FROM c;
CREATE TABLE dense (id INTEGER PRIMARY KEY, v);
INSERT INTO dense SELECT i, 'row ' || i FROM n;
CREATE TABLE gaps (id INTEGER PRIMARY KEY, v);
INSERT INTO gaps SELECT CASE i % 3 WHEN 0 THEN i WHEN 1 THEN i * 1000000000 ELSE -i END, i FROM n WHERE i > 0;
INSERT INTO gaps VALUES (9223372036854775807, 'max'), (-9223372036854775808, 'min');
CREATE TABLE rowids (v);
INSERT INTO rowids (rowid, v) SELECT i * 7, i FROM n;
CREATE TABLE shadow (rowid TEXT, oid INT, v);
INSERT INTO shadow SELECT 'r', 1, i FROM n;
CREATE TABLE texts (k TEXT COLLATE NOCASE PRIMARY KEY, v) WITHOUT ROWID;
INSERT INTO texts SELECT CASE i % 2 WHEN 0 THEN 'K' ELSE 'k' END || printf('%05d', i), i FROM n;
CREATE TABLE mixed (k PRIMARY KEY, v) WITHOUT ROWID;
INSERT INTO mixed SELECT CASE i % 4 WHEN 0 THEN i WHEN 1 THEN '' || i WHEN 2 THEN CAST('' || i AS BLOB) ELSE i + 0.5 END, i FROM n;
CREATE TABLE pairs (a INTEGER, b TEXT, v, PRIMARY KEY (b DESC, a)) WITHOUT ROWID;
INSERT INTO pairs SELECT i % 50, 'b' || (i / 50), i FROM n;
CREATE TABLE word (w TEXT COLLATE NOCASE PRIMARY KEY, v);
INSERT INTO word SELECT CASE WHEN i % 100 THEN char(65 + i % 2 * 32) || i END, i FROM n;
CREATE TABLE link (a INT, b TEXT, PRIMARY KEY (a, b));
INSERT INTO link SELECT nullif(i % 7, i), 'b' || i FROM n;
INSERT INTO link SELECT DISTINCT i % 7, NULL FROM n;
"#;

#[tokio::test(flavor = "multi_thread")]
async fn every_row_is_in_exactly_one_range() {
    for has_writers in [false, true] {
        assert_ranges_cover_tables(has_writers).await;
    }
}

async fn assert_ranges_cover_tables(has_writers: bool) {
    let (_keep, from, _) = temp_paths();
    run_script(&from, TABLES).await;
    let source = connector(&from);
    for table in source
        .inspect(Role::Source, &dummy_spec())
        .await
        .expect("a source")
        .tables
    {
        let whole_table = digest(&source, full_scan(&table, CellForm::Native))
            .await
            .expect("read");
        let rows: u64 = query_column(&from, &format!("SELECT count(*) || '' FROM {}", table.name))
            .await[0]
            .parse()
            .expect("a number");
        assert_eq!(
            (whole_table.rows, table.rows_estimate),
            (rows, rows),
            "{}",
            table.name
        );
        let sampling = if has_writers {
            source.sample_busy(table.clone(), 20)
        } else {
            source.sample(table.clone(), 20)
        };
        let sampled = sampling.await.expect("sampled");
        let hash = sampled.key.key.row_hash();
        assert_eq!(hash.is_some(), has_writers && table.change_key().is_empty());
        assert!(
            sampled.key.bounds.len() >= if hash.is_some() { 7 } else { 15 },
            "{}: {:?}",
            table.name,
            sampled.key.bounds.len()
        );
        let split = TableSplit::Bucketed {
            n: 6,
            seed: 42,
            columns: sampled.key.columns().to_vec(),
            bounds: sampled.key.bounds.clone(),
            dealt: false,
        };
        let mut sum = Digest::default();
        let mut largest = 0;
        for (_, buckets) in split.classes(1) {
            let request = ReadRequest {
                key: sampled.key.key.clone(),
                ranges: buckets.iter().map(|bucket| split.range(*bucket)).collect(),
                ..full_scan(&table, CellForm::Native)
            };
            let part = digest(&source, request).await.expect("read");
            largest = largest.max(part.rows);
            sum += part;
        }
        assert_eq!(sum, whole_table, "{}", table.name);
        assert_buckets_are_even(&source, &table, &sampled.key).await;
        assert!(
            largest < rows,
            "{}: all rows are in one partition",
            table.name
        );
    }
}

async fn assert_buckets_are_even(source: &SqliteConnector, table: &TableSchema, key: &KeySample) {
    let share = table.rows_estimate / (key.bounds.len() as u64 + 1);
    for bucket in 0..=key.bounds.len() {
        let request = ReadRequest {
            key: key.key.clone(),
            ranges: vec![key.bounds.range(bucket)],
            ..full_scan(table, CellForm::Native)
        };
        let rows = digest(source, request).await.expect("read").rows;
        assert!(
            rows < share * 13 / 10,
            "{}: {rows} rows instead of {share}",
            table.name
        );
    }
}

/// The key's index is unreadable while the bounds are found, so walking it would fail.
#[tokio::test(flavor = "multi_thread")]
async fn large_table_is_split_by_key_without_reading_its_index() {
    let (_keep, from, _) = temp_paths();
    let rows = "PRAGMA journal_mode = DELETE; PRAGMA page_size = 4096;
        CREATE TABLE t (tenant INT, id TEXT COLLATE NOCASE, PRIMARY KEY (tenant, id));
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50000)
        INSERT INTO t SELECT i * i % 11 = 0, CASE WHEN i % 999 THEN
            char(65 + i % 2 * 32) || (i * i * 7919 % 1000003) END FROM n";
    run_script(&from, rows).await;
    let source = connector(&from);
    let seen = source.inspect(Role::Source, &dummy_spec()).await;
    let table = seen.expect("a source").tables.remove(0);
    let root = "SELECT rootpage || '' FROM sqlite_master WHERE type = 'index'";
    let root: usize = query_column(&from, root).await[0].parse().expect("a page");
    let intact = std::fs::read(&from).expect("read");
    let mut damaged = intact.clone();
    damaged[(root - 1) * 4096..root * 4096].fill(0);

    std::fs::write(&from, damaged).expect("written");
    let key = source.sample_busy(table.clone(), 4).await;
    let key = key.expect("sampled").key;
    std::fs::write(&from, intact).expect("written");

    assert_eq!(
        (key.columns(), key.bounds.len()),
        (&table.primary_key[..], 3)
    );
    assert_buckets_are_even(&source, &table, &key).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unsplittable_table_has_no_key_bounds() {
    let (_keep, from, _) = temp_paths();
    run_script(
        &from,
        "CREATE TABLE one (id INTEGER PRIMARY KEY); INSERT INTO one VALUES (5); CREATE TABLE none (a);
         CREATE TABLE hidden (rowid, oid, _rowid_);",
    )
    .await;
    let source = connector(&from);
    for table in source
        .inspect(Role::Source, &dummy_spec())
        .await
        .expect("a source")
        .tables
    {
        let sampled = source.sample(table, 8).await.expect("sampled");
        assert!(sampled.key.columns().is_empty() && sampled.key.bounds.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dropping_a_reader_releases_its_file_lock() {
    let (_keep, from, _) = temp_paths();
    run_script(&from, TABLES).await;
    run_script(
        &from,
        "CREATE TABLE wide (id INTEGER PRIMARY KEY, b); INSERT INTO wide SELECT i, zeroblob(4000) FROM n;",
    )
    .await;
    let source = connector(&from);
    let tables = source
        .inspect(Role::Source, &dummy_spec())
        .await
        .expect("a source")
        .tables;
    let wide = tables
        .iter()
        .find(|table| table.name == "wide")
        .expect("there");
    let mut reader = source
        .read(full_scan(wide, CellForm::Native))
        .await
        .expect("read");
    assert!(reader.next().await.expect("read").is_some());
    drop(reader);
    // A reader that still held its lock would make this fail.
    run_script(&from, "DELETE FROM wide").await;
}

/// A rate limit admits whole batches, so the reader must honor the requested batch size.
#[tokio::test(flavor = "multi_thread")]
async fn reader_honors_the_throttled_batch_size() {
    let (_keep, from, _) = temp_paths();
    let rows = "CREATE TABLE t (id INTEGER PRIMARY KEY); WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL \
                SELECT i + 1 FROM n WHERE i < 100) INSERT INTO t SELECT i FROM n";
    run_script(&from, rows).await;
    let source = connector(&from);
    let seen = source.inspect(Role::Source, &dummy_spec()).await;
    let request = full_scan(&seen.expect("a source").tables[0], CellForm::Native);
    request.portion.set(80);
    let mut reader = source.read(request).await.expect("opened");
    let mut portions = Vec::new();
    while let Some(batch) = reader.next().await.expect("read") {
        portions.push(batch.rows());
    }
    assert_eq!(portions, [10; 10]);
}
