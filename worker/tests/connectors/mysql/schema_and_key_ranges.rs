//! Tests of MySQL key ranges, table definitions, target modes, connection errors and write
//! detection.

use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::plan::partitioner::TableSplit;
use common::protocol::task::TaskKind;
use common::row::digest::Digest;
use common::schema::{CanonicalType, TableRef};
use common::spec::job::{Endpoint, SecretRef, TargetMode};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{CatalogReader, Role, RowSource, TargetDdl, TargetTableState};
use connector_mysql::MysqlConnector;
use secrecy::SecretString;

use super::support::{
    connector, create_pair, create_pair_at, ddl_work, digest_ranges, endpoint, new_job_id, plan,
    private_server, query, query_at, run, run_at, shared_port, spec, with_mode,
};
use crate::conformance::job_steps::run_ddl;

/// Asserts that the ranges between sampled key bounds cover every row exactly once and are
/// reasonably balanced.
async fn assert_ranges_cover_table(name: &str, statements: &[&str], rows: u64) {
    let (source, _) = create_pair(name).await;
    run(&format!("{name}_s"), statements).await;
    run(&format!("{name}_s"), &["ANALYZE TABLE t"]).await;
    let table = plan(&source, "t").await.source;
    let sampled = source.sample(table.clone(), 8).await.expect("sampled").key;
    assert!(
        (4..=32).contains(&sampled.bounds.len()),
        "{name}: {:?}",
        sampled.bounds
    );
    let split = TableSplit::Bucketed {
        columns: sampled.columns().to_vec(),
        bounds: sampled.bounds,
        n: 4,
        seed: 7,
        dealt: false,
    };
    let total = digest_ranges(&source, &table, &Default::default(), Vec::new()).await;
    assert_eq!(total.rows, rows, "{name}");
    let (mut sum, mut largest) = (Digest::default(), 0);
    for bucket in 0..split.buckets() {
        let ranges = vec![split.range(bucket)];
        let part = digest_ranges(&source, &table, &sampled.key, ranges).await;
        largest = largest.max(part.rows);
        sum += part;
    }
    assert_eq!(sum, total, "{name}");
    assert!(largest < rows / 2, "{name}: one bucket has {largest} rows");
    let ranges = (0..split.buckets()).map(|bucket| split.range(bucket));
    let together = digest_ranges(&source, &table, &sampled.key, ranges.collect()).await;
    assert_eq!(together, total, "{name}");
}

#[tokio::test]
async fn integer_keys_are_split_by_row_distribution() {
    assert_ranges_cover_table(
        "cut_int",
        &[
            "CREATE TABLE t (id BIGINT PRIMARY KEY, c CHAR(100))",
            "INSERT INTO t SELECT seq, 'x' FROM seq_1_to_20000",
            "INSERT INTO t VALUES (-9223372036854775808, 'low'), (9223372036854775807, 'high')",
        ],
        20_002,
    )
    .await;
}

#[tokio::test]
async fn composite_keys_are_split_on_all_columns() {
    assert_ranges_cover_table(
        "cut_pair",
        &[
            "CREATE TABLE t (tenant INT, at DATETIME(3), name VARCHAR(20), c CHAR(50), \
             PRIMARY KEY (tenant, at, name))",
            "INSERT INTO t SELECT seq % 2, '2024-01-01' + INTERVAL seq DIV 10 MINUTE, \
             CONCAT('n', seq), 'x' FROM seq_1_to_20000",
        ],
        20_000,
    )
    .await;
}

#[tokio::test]
async fn text_keys_are_split_in_collation_order() {
    assert_ranges_cover_table(
        "cut_text",
        &[
            "CREATE TABLE t (k VARCHAR(40) CHARACTER SET latin1 COLLATE latin1_german1_ci \
             PRIMARY KEY, c CHAR(50))",
            "INSERT INTO t SELECT CONCAT(ELT(1 + seq % 6, 'a', 'B', 'ä', 'ß', '_', 'Z'), '\\'\\\\', \
             seq), 'x' FROM seq_1_to_20000",
        ],
        20_000,
    )
    .await;
    assert_ranges_cover_table(
        "cut_unique",
        &[
            "CREATE TABLE t (k VARBINARY(16) NOT NULL, c CHAR(50), UNIQUE KEY u (k))",
            "INSERT INTO t SELECT UNHEX(MD5(seq)), 'x' FROM seq_1_to_20000",
        ],
        20_000,
    )
    .await;
}

#[tokio::test]
async fn ranges_of_a_composite_key_use_the_index() {
    let (source, _) = create_pair("cut_plan").await;
    run(
        "cut_plan_s",
        &[
            "CREATE TABLE t (a INT, b INT, c CHAR(50), PRIMARY KEY (a, b))",
            "INSERT INTO t SELECT seq DIV 100, seq, 'x' FROM seq_1_to_20000",
            "ANALYZE TABLE t",
        ],
    )
    .await;
    drop(source);
    let explained = query(
        "cut_plan_s",
        "EXPLAIN FORMAT=JSON SELECT * FROM t WHERE (`a` >= 10 AND (`a` > 10 OR (`a` = 10 AND \
         `b` >= 5))) AND (`a` <= 12 AND (`a` < 12 OR (`a` = 12 AND `b` < 7)))",
    )
    .await;
    assert!(
        explained.contains("\"access_type\": \"range\""),
        "{explained}"
    );
}

#[tokio::test]
async fn definitions_are_copied_idempotently() {
    let (source, target) = create_pair("def").await;
    run(
        "def_s",
        &[
            "CREATE TABLE p (id INT UNSIGNED NOT NULL AUTO_INCREMENT, code VARCHAR(20) CHARACTER SET \
             latin1 NOT NULL DEFAULT 'it''s' COMMENT 'KEY `x` (1),', price DECIMAL(8,2) DEFAULT 1.50, \
             at TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP, body TEXT, \
             twice INT GENERATED ALWAYS AS (id * 2) VIRTUAL, u CHAR(36) DEFAULT uuid(), \
             hid INT INVISIBLE, PRIMARY KEY (id), UNIQUE KEY code (code, price), KEY body (body(10)), \
             FULLTEXT KEY ft (body), CONSTRAINT ck CHECK (price >= 0)) AUTO_INCREMENT=500 \
             COMMENT='the p''s' COLLATE=utf8mb4_bin",
            "CREATE TABLE t (a INT, b INT UNSIGNED, n INT AUTO_INCREMENT, PRIMARY KEY (a), KEY n (n), \
             KEY b (b), CONSTRAINT fk FOREIGN KEY (b) REFERENCES p (id) ON DELETE CASCADE)",
            "CREATE VIEW v AS SELECT 1",
        ],
    )
    .await;
    let inspection = source
        .inspect(Role::Source, &spec())
        .await
        .expect("inspected");
    let views: Vec<&str> = { inspection.objects.iter() }
        .map(|object| object.name.as_str())
        .collect();
    assert_eq!(views, ["v"]);
    assert!(inspection.mark.is_some(), "the binary log is on");
    let tables = [plan(&source, "p").await, plan(&source, "t").await];
    let job = new_job_id();
    for epoch in 1..=2 {
        let kinds = [
            (0, TaskKind::Create),
            (1, TaskKind::Index { table: TableNo(0) }),
            (2, TaskKind::Index { table: TableNo(1) }),
            (3, TaskKind::ForeignKeys { table: TableNo(1) }),
        ];
        for (task, kind) in kinds {
            let defined = run_ddl(&target, ddl_work(&job, task, epoch, kind, &tables)).await;
            defined.expect("defined");
        }
    }
    for table in ["p", "t"] {
        assert_eq!(
            show_create_table("def_t", table).await,
            show_create_table("def_s", table).await
        );
    }
    let zombie = run_ddl(&target, ddl_work(&job, 0, 1, TaskKind::Create, &tables)).await;
    assert_eq!(zombie.expect_err("fenced").class, ErrorClass::Fenced);
}

/// Returns the lines of SHOW CREATE TABLE, sorted because index order may differ.
async fn show_create_table(database: &str, table: &str) -> Vec<String> {
    use mysql_async::prelude::Queryable;
    let mut conn = super::support::connect(database).await;
    let row: Option<(String, String)> = conn
        .query_first(format!("SHOW CREATE TABLE {table}"))
        .await
        .expect("shown");
    conn.disconnect().await.expect("closed");
    let create = row
        .expect("one row")
        .1
        .replace(&format!("`{database}`."), "");
    let mut lines: Vec<String> = create
        .lines()
        .map(|line| line.trim_end_matches(',').to_owned())
        .collect();
    lines.sort();
    lines
}

#[tokio::test]
async fn existing_tables_follow_the_target_mode() {
    let (source, target) = create_pair("mode").await;
    run(
        "mode_s",
        &["CREATE TABLE t (id INT PRIMARY KEY, c VARCHAR(9))"],
    )
    .await;
    let tables = [plan(&source, "t").await];
    let job = new_job_id();
    let mut task = 0;
    let mut create = async |mode: TargetMode| {
        task += 1;
        let work = ddl_work(&job, task, 1, TaskKind::Create, &tables);
        run_ddl(&target, with_mode(mode, work))
            .await
            .map_err(|error| error.failure.code)
    };
    let fill = "INSERT INTO t VALUES (1, 'x')";
    assert_eq!(create(TargetMode::RequireEmpty).await, Ok(()));
    run("mode_t", &[fill]).await;
    assert_eq!(
        create(TargetMode::RequireEmpty).await,
        Err(Code::TargetNotEmpty)
    );
    assert_eq!(create(TargetMode::Append).await, Ok(()));
    assert_eq!(query("mode_t", "SELECT COUNT(*) FROM t").await, "1");
    assert_eq!(create(TargetMode::Truncate).await, Ok(()));
    assert_eq!(query("mode_t", "SELECT COUNT(*) FROM t").await, "0");
    run("mode_t", &["ALTER TABLE t MODIFY c VARCHAR(8)"]).await;
    assert_eq!(create(TargetMode::Append).await, Err(Code::TargetDiffers));
    run("mode_t", &["ALTER TABLE t ENGINE=MyISAM"]).await;
    assert_eq!(
        create(TargetMode::Append).await,
        Err(Code::NotTransactional)
    );
    assert_eq!(create(TargetMode::Recreate).await, Ok(()));
    let names = ["t", "nothing"].map(|name| TableRef {
        schema: None,
        name: name.to_owned(),
    });
    let occupied = target.occupied(&names).await.expect("inspected");
    assert_eq!(
        occupied,
        [TargetTableState::Empty, TargetTableState::Absent]
    );
}

#[tokio::test]
async fn unsupported_type_error_names_the_column() {
    let (source, _) = create_pair("odd").await;
    run("odd_s", &["CREATE TABLE t (id INT PRIMARY KEY, place INT)"]).await;
    let mut table = plan(&source, "t").await.source;
    // Simulate the inspection result for an unknown type.
    table.columns[1].canonical = CanonicalType::Any;
    let error = source.sample(table, 1).await.expect_err("not supported");
    assert_eq!(error.failure.code, Code::UnsupportedType);
    assert!(error.failure.what.contains("t.place"), "{error}");
}

#[tokio::test]
async fn connection_failures_have_specific_codes() {
    let code = async |connector: MysqlConnector| {
        let error = connector
            .inspect(Role::Source, &spec())
            .await
            .expect_err("refused");
        assert!(!error.to_string().contains("s3cret"), "{error}");
        (error.class, error.failure.code)
    };
    let missing = connector("no_such_database");
    assert_eq!(
        code(missing).await,
        (ErrorClass::Permanent, Code::NoSuchDatabase)
    );
    let mut secrets = Secrets::default();
    secrets.insert("source", SecretString::from("s3cret"));
    let mut wrong = endpoint("mysql");
    wrong.password = Some(SecretRef::Session("source".into()));
    let wrong = MysqlConnector::new(&wrong, &secrets).expect("valid");
    assert_eq!(
        code(wrong).await,
        (ErrorClass::Permanent, Code::AccessDenied)
    );
    let unreachable = test_support::network::ports::free_port();
    assert_ne!(unreachable, shared_port());
    let unreachable = Endpoint {
        url: format!("mysql://root@127.0.0.1:{unreachable}/x"),
        password: None,
    };
    let unreachable = MysqlConnector::new(&unreachable, &Secrets::default()).expect("valid");
    assert_eq!(
        code(unreachable).await,
        (ErrorClass::Transient, Code::Unreachable)
    );
}

#[tokio::test]
async fn dropping_a_reader_ends_its_session() {
    let (source, _) = create_pair("half").await;
    run(
        "half_s",
        &[
            "CREATE TABLE t (id INT PRIMARY KEY, c LONGTEXT)",
            "INSERT INTO t SELECT seq, REPEAT('x', 100000) FROM seq_1_to_400",
        ],
    )
    .await;
    let table = plan(&source, "t").await.source;
    let request = super::support::full_scan(&table, &table, common::schema::CellForm::Native);
    let mut reader = source.read(request).await.expect("opened");
    reader.next().await.expect("read").expect("a batch");
    drop(reader);
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(120);
    let count = "SELECT COUNT(*) FROM information_schema.processlist WHERE db = 'half_s' AND id <> \
                 CONNECTION_ID()";
    while query("", count).await != "0" {
        assert!(
            std::time::Instant::now() < deadline,
            "the reader's session is still open"
        );
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}

/// Uses a private server, because other tests write to the shared one.
#[tokio::test]
async fn write_counters_change_only_on_writes() {
    let server = private_server("--innodb-stats-auto-recalc=OFF").await;
    let (port, database) = (server.port, "marks_s");
    let (source, _) = create_pair_at(port, "marks").await;
    let tables = [
        "CREATE TABLE t (a INT PRIMARY KEY, b INT) PARTITION BY RANGE (a) (PARTITION p VALUES LESS THAN \
         (10), PARTITION q VALUES LESS THAN MAXVALUE)",
        "CREATE TABLE u (a INT PRIMARY KEY, b INT)",
        "INSERT INTO t VALUES (1, 1), (11, 1)",
        "INSERT INTO u VALUES (2, 2)",
    ];
    run_at(port, database, &tables).await;
    let counters = async || {
        source
            .write_counters()
            .await
            .expect("asked")
            .expect("a mark")
    };
    for written in [
        "SET SESSION sql_log_bin = 0; INSERT INTO t VALUES (3, 1)",
        "SET SESSION sql_log_bin = 0; DELETE FROM t WHERE a = 3",
        "ALTER TABLE t EXCHANGE PARTITION p WITH TABLE u",
        "ALTER TABLE t TRUNCATE PARTITION q",
        "ALTER TABLE t DROP PARTITION q",
        "ALTER TABLE u DROP COLUMN b, ADD COLUMN b INT DEFAULT 7, ALGORITHM = INSTANT",
        "RENAME TABLE t TO v, u TO t, v TO u",
        "TRUNCATE TABLE t",
    ] {
        let before = counters().await;
        assert_eq!(
            counters().await,
            before,
            "the write counters changed before {written}"
        );
        let statements: Vec<&str> = written.split("; ").collect();
        run_at(port, database, &statements).await;
        assert_ne!(counters().await, before, "{written}");
    }
    // Background purging advances the redo log without changing rows. Retry if it finished before
    // the first measurement.
    for round in 0..20 {
        let many = format!("INSERT INTO t (a) SELECT seq + {round} * 100000 FROM seq_1_to_100000");
        run_at(port, database, &[&many]).await;
        let (before, end) = (counters().await, innodb_lsn(port).await);
        for _ in 0..250 {
            if innodb_lsn(port).await != end {
                assert_eq!(counters().await, before);
                return;
            }
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    }
    panic!("no background activity advanced the redo log");
}

#[tokio::test]
async fn a_disabled_redo_log_is_no_write_counter() {
    let Some(server) = test_support::servers::mysql9::Mysql9::start() else {
        return;
    };
    let setup = [
        "CREATE DATABASE shop",
        "CREATE USER reader",
        "GRANT SELECT ON shop.* TO reader",
    ];
    run_at(server.port, "", &setup).await;
    let reader = Endpoint {
        url: format!("mysql://reader@127.0.0.1:{}/shop", server.port),
        password: None,
    };
    let source = MysqlConnector::new(&reader, &Secrets::default()).expect("valid");
    assert!(source.write_counters().await.expect("asked").is_some());
    run_at(server.port, "", &["ALTER INSTANCE DISABLE INNODB REDO_LOG"]).await;
    assert_eq!(source.write_counters().await.expect("asked"), None);
}

/// Returns the current LSN of the InnoDB redo log.
async fn innodb_lsn(port: u16) -> String {
    let end = "SELECT variable_value FROM information_schema.global_status WHERE variable_name = \
               'Innodb_lsn_current'";
    query_at(port, "", end).await
}
