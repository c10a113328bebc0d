//! A worker's memory use is bounded by slots and batches, regardless of table or row size.

use test_support::data::dataset;
use test_support::oracle::{self, leftovers};
use test_support::processes::cluster::Cluster;
use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::servers::mariadb;
use test_support::test_env::{Kind, TestEnv};
use test_support::wait::{secs, until};

use crate::backup::restore::round_trip::local_archive;

const PEAK_MAX: u64 = 256 << 20;
/// PostgreSQL expression for 64 MiB of incompressible bytes.
const NOISE: &str =
    "(SELECT string_agg(sha512(int4send(i)), '' ORDER BY i) FROM generate_series(1, 1 << 20) i)";

/// Copies each URL in `urls` to the next on a cluster with one worker. Returns the worker's peak
/// memory in bytes.
async fn peak_of_jobs(urls: &[&str], more: &str) -> u64 {
    let cluster = Box::pin(Cluster::start(1, 1)).await;
    cluster.wait_workers(1).await;
    for (no, pair) in urls.windows(2).enumerate() {
        let name = format!("memory-{no}");
        let applied = cluster.apply(&name, pair[0], pair[1], more).await;
        applied.expect_ok();
        let finished = cluster.wait_completed(&name, secs(900)).await;
        assert_eq!(
            finished.code,
            0,
            "{finished}\n{:#}",
            cluster.status(&name).await
        );
    }
    let peak = cluster.workers[0].peak_memory();
    assert!(peak > 0, "/proc didn't say");
    println!("peak memory of the worker: {} MiB", peak >> 20);
    peak
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_table_fits_into_256_mib() {
    let server = mariadb::acquire().await;
    let source = dataset::wide_table(&server, "wide", 60_000).await;
    let target = server.create("copy").await;
    let peak = peak_of_jobs(&[&source, &target], "").await;
    assert!(peak < PEAK_MAX, "{} MiB", peak >> 20);
    oracle::assert_large_equal(&source, &target, "wide", "id").await;
    leftovers::none_in_mariadb(&server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_row_of_64_mib_fits_into_256_mib() {
    let server = mariadb::acquire().await;
    let source = server.create("huge").await;
    server
        .exec(
            "huge",
            &[
                "CREATE TABLE huge (id INT PRIMARY KEY, value LONGBLOB)",
                "INSERT INTO huge VALUES (1, REPEAT(UNHEX('00270A5C41FF0922'), 8388608)), (2, 'small')",
            ],
        )
        .await;
    let target = server.create("copy").await;
    let peak = peak_of_jobs(&[&source, &target], "").await;
    assert!(peak < PEAK_MAX, "{} MiB", peak >> 20);
    oracle::assert_large_equal(&source, &target, "huge", "id").await;
    leftovers::none_in_mariadb(&server).await;
}

/// Archive files are written and read whole, one per slot at a time.
#[tokio::test(flavor = "multi_thread")]
async fn large_rows_go_through_an_archive_in_256_mib() {
    const FILES: &str = "[chunk]\nsplit_bytes_min = \"24MiB\"";
    let Some(lab) = TestEnv::new(&[Kind::Sqlite]).await else {
        return;
    };
    let source = lab.database(Kind::Sqlite, "src").await;
    let archive = local_archive(&lab, Kind::Sqlite);
    let target = lab.database(Kind::Sqlite, "tgt").await;
    source
        .exec(&[
            "CREATE TABLE film (id INTEGER PRIMARY KEY, v BLOB)",
            "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 96) \
             INSERT INTO film SELECT i, randomblob(1048576) FROM n",
            "CREATE TABLE book (id INTEGER PRIMARY KEY, v TEXT)",
            "INSERT INTO book SELECT id, hex(substr(v, 1, 524288)) FROM film",
        ])
        .await;
    let peak = peak_of_jobs(&[&source.url, &archive.url, &target.url], FILES).await;
    assert!(peak < PEAK_MAX, "{} MiB", peak >> 20);
    let intact = "SELECT count(*) = 96 AND sum(length(v)) = 96 * 1048576 FROM film";
    assert_eq!(target.query_bool(intact).await, Ok(true));
}

/// Covers incompressible bytes, and text that would normally be dictionary-encoded.
#[tokio::test(flavor = "multi_thread")]
async fn a_row_of_64_mib_goes_through_an_archive_in_256_mib() {
    let lab = TestEnv::new(&[Kind::Sqlite]).await.expect("available");
    for (kind, value) in [
        ("BLOB", "randomblob(67108864)"),
        ("TEXT", "hex(randomblob(33554432))"),
    ] {
        let source = lab.database(Kind::Sqlite, &format!("src_{kind}")).await;
        let target = lab.database(Kind::Sqlite, &format!("tgt_{kind}")).await;
        let archive = format!("file://{}", lab.dir.file(kind));
        source
            .exec(&[
                format!("CREATE TABLE huge (id INTEGER PRIMARY KEY, is_long BOOLEAN, v {kind})"),
                format!("INSERT INTO huge VALUES (1, 0, NULL), (2, 1, {value}), (3, 0, NULL)"),
            ])
            .await;
        let peak = peak_of_jobs(&[&source.url, &archive, &target.url], "").await;
        assert!(peak < PEAK_MAX, "{kind}: {} MiB", peak >> 20);
        target
            .exec(&[
                &format!("ATTACH '{}' AS source", source.name),
                "CREATE TABLE same AS SELECT id FROM huge one JOIN source.huge two USING (id) WHERE one.v IS two.v",
            ])
            .await;
        assert_eq!(
            target.query_bool("SELECT count(*) = 3 FROM same").await,
            Ok(true)
        );
    }
}

/// PostgreSQL transfers these incompressible bytes as twice as many hexadecimal digits.
#[tokio::test(flavor = "multi_thread")]
async fn a_bytea_of_64_mib_goes_through_an_archive_in_256_mib() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "src").await;
    let archive = local_archive(&lab, Kind::Postgres);
    let target = lab.database(Kind::Postgres, "tgt").await;
    source
        .exec(&[
            "CREATE TABLE huge (id int PRIMARY KEY, v bytea)",
            &format!("INSERT INTO huge VALUES (1, ''), (2, {NOISE}), (3, NULL)"),
        ])
        .await;
    let peak = peak_of_jobs(&[&source.url, &archive.url, &target.url], "").await;
    assert!(peak < PEAK_MAX, "{} MiB", peak >> 20);
    let intact =
        format!("SELECT array_agg(v ORDER BY id) = ARRAY['', {NOISE}, NULL]::bytea[] FROM huge");
    assert_eq!(target.query_bool(&intact).await, Ok(true));
}

/// A keyless table is read in a snapshot, and a rate limit makes the server send its rows in small
/// portions.
#[tokio::test(flavor = "multi_thread")]
async fn a_bytea_of_64_mib_is_read_in_portions_of_a_snapshot_in_256_mib() {
    const LIMIT: &str = "[throttle]\nmax_rate = { rows = \"100/s\" }";
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "src").await;
    let archive = local_archive(&lab, Kind::Postgres);
    source
        .exec(&[
            "CREATE TABLE huge (id int, v bytea, note text); ALTER TABLE huge REPLICA IDENTITY FULL",
            &format!("INSERT INTO huge VALUES (1, '', ''), (2, {NOISE}, E'a\\tb'), (3, NULL, NULL)"),
        ])
        .await;
    let peak = peak_of_jobs(&[&source.url, &archive.url], LIMIT).await;
    assert!(peak < PEAK_MAX, "{} MiB", peak >> 20);
    let target = lab.database(Kind::Postgres, "tgt").await;
    lab.copy(&archive, &target, &["--verify", "none"]).await;
    let intact = format!("SELECT v = {NOISE} AND note = E'a\\tb' FROM huge WHERE id = 2");
    assert_eq!(target.query_bool(&intact).await, Ok(true));
}

/// glibc would retain freed blocks of this size in each thread's arena.
#[tokio::test(flavor = "multi_thread")]
async fn rows_of_12_mib_go_to_an_archive_in_256_mib() {
    let lab = TestEnv::new(&[Kind::Sqlite]).await.expect("available");
    let source = lab.database(Kind::Sqlite, "src").await;
    for table in ["a", "b", "c", "d"] {
        source
            .exec(&[
                format!("CREATE TABLE {table} (id INTEGER PRIMARY KEY, v BLOB)"),
                format!(
                    "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 8) \
                     INSERT INTO {table} SELECT i, randomblob(12 << 20) FROM n"
                ),
            ])
            .await;
    }
    let peak = peak_of_jobs(&[&source.url, &local_archive(&lab, Kind::Sqlite).url], "").await;
    assert!(peak < PEAK_MAX, "{} MiB", peak >> 20);
}

/// Each slot reads a table whose size estimate understates its rows, because PostgreSQL compressed
/// them.
#[tokio::test(flavor = "multi_thread")]
async fn large_rows_of_several_tables_share_the_memory_budget() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "src").await;
    let archive = local_archive(&lab, Kind::Postgres);
    let target = lab.database(Kind::Postgres, "tgt").await;
    let tables = ["a", "b", "c", "d"];
    for table in tables {
        let long = format!("repeat('{table}', 40 << 20)");
        source
            .exec(&[
                format!("CREATE TABLE {table} (id int PRIMARY KEY, v text)"),
                format!("INSERT INTO {table} VALUES (1, {long})"),
            ])
            .await;
    }
    let peak = peak_of_jobs(&[&source.url, &archive.url, &target.url], "").await;
    assert!(peak < PEAK_MAX, "{} MiB", peak >> 20);
    for table in tables {
        let intact = format!("SELECT v = repeat('{table}', 40 << 20) FROM {table}");
        assert_eq!(target.query_bool(&intact).await, Ok(true));
    }
}

/// A compressed MySQL binlog transaction is decompressed one row at a time, also over TLS.
#[tokio::test(flavor = "multi_thread")]
async fn a_compressed_transaction_is_not_unpacked_whole() {
    let Some(lab) = TestEnv::new(&[Kind::Mysql9]).await else {
        return;
    };
    let source = lab.database(Kind::Mysql9, "src").await;
    let target = lab.database(Kind::Sqlite, "tgt").await;
    source
        .exec(&[
            "CREATE TABLE t (id INT PRIMARY KEY)",
            "CREATE TABLE film (id INT PRIMARY KEY, v LONGTEXT)",
        ])
        .await;
    let state = lab.dir.file("state");
    let encrypted = format!("{}?ssl-mode=required", source.url);
    let args = ["clone", &encrypted, &target.url, "--follow", "-x", "film"];
    let running = Sterna::new(lab.dir.path(), &args);
    let mut running = running
        .args(&["--progress", "plain", "--state-dir", &state])
        .spawn();
    running.wait_output("in sync", short_wait()).await;
    let before = running.peak_memory();
    source
        .exec(&[
            "SET SESSION binlog_transaction_compression = ON",
            "INSERT INTO film WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100) \
             SELECT i, REPEAT('x', 1048576) FROM n",
            "INSERT INTO t VALUES (1)",
        ])
        .await;
    let query = "SELECT count(*) = 1 FROM t";
    until(
        "the row written after the large transaction",
        secs(60),
        || async { (target.query_bool(query).await == Ok(true)).then_some(()) },
    )
    .await;
    source.exec(&["DROP TABLE film"]).await;
    let grown = running.peak_memory().saturating_sub(before);
    assert!(grown < 50 << 20, "{} MiB more", grown >> 20);
}
