//! Tests that a value which MySQL or MariaDB would truncate, clamp, round or zero causes an error
//! that identifies it, with every load method.

use common::base::error_code::Code;
use common::protocol::task::TaskKind;
use common::row::batch::RowBatch;
use common::schema::CellForm;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{BulkLoader, CatalogReader, Role};
use connector_mysql::MysqlConnector;
use test_support::servers::mysql9::Mysql9;

use crate::mysql::support::{
    ddl_work, endpoint_at, new_job_id, plan_of, query_at, run_at, run_ddl, shared_port, spec, txn,
};

/// Column types, each with a value that it cannot store unchanged.
const UNSTORABLE_VALUES: &[(&str, &[u8])] = &[
    ("TINYINT", b"999"),
    ("TINYINT", b"-129"),
    ("TINYINT UNSIGNED", b"-1"),
    ("INT", b"abc"),
    ("INT", b"12abc"),
    ("INT", b"1.5"),
    ("INT", b""),
    ("BIGINT", b"9223372036854775808"),
    ("BIGINT UNSIGNED", b"18446744073709551616"),
    ("DECIMAL(4,1)", b"1.25"),
    ("DECIMAL(4,1)", b"12345"),
    ("DECIMAL(65,30)", b"NaN"),
    ("DECIMAL(65,30)", b"0.0000000000000000000000000000001"),
    ("FLOAT", b"1e39"),
    ("DOUBLE", b"inf"),
    ("DOUBLE", b"NaN"),
    ("DOUBLE", b"-Infinity"),
    ("VARCHAR(3)", b"abcdef"),
    ("VARCHAR(3)", b"abc   "),
    ("VARCHAR(9)", b"\xC3\x28"),
    ("CHAR(9)", b"a "),
    ("TINYTEXT", &[b'x'; 256]),
    ("VARBINARY(3)", b"\0\0\0\0"),
    ("BINARY(2)", b"abc"),
    ("VARCHAR(9) CHARACTER SET latin1", "中".as_bytes()),
    ("VARCHAR(9) CHARACTER SET utf8mb3", "😀".as_bytes()),
    ("VARCHAR(9) CHARACTER SET ascii", "é".as_bytes()),
    ("VARCHAR(9) CHARACTER SET sjis", "é".as_bytes()),
    ("DATE", b"not a date"),
    ("DATE", b"2024-13-01"),
    ("DATE", b"2024-01-02 03:04:05"),
    ("DATE", b"10000-01-01"),
    ("DATE", b"infinity"),
    ("DATE", b"0044-03-15 BC"),
    ("TIME", b"12"),
    ("TIME", b"839:00:00"),
    ("TIME", b"01:02:03.5"),
    ("TIME(3)", b"01:02:03.0001"),
    ("DATETIME", b"2024-01-02 03:04:05.5"),
    ("DATETIME", b"2024-01-02 25:00:00"),
    ("DATETIME(3)", b"2024-01-02 03:04:05.1234"),
    ("TIMESTAMP NULL", b"2200-01-01 00:00:00"),
    ("YEAR", b"24"),
    ("YEAR", b"2200"),
    ("ENUM('a')", b"b"),
    ("ENUM('a')", b"A"),
    ("ENUM('a','b')", b"2"),
    ("SET('a','b')", b"a,c"),
    ("SET('a','b')", b"A"),
    ("BIT(2)", b"9"),
    ("BIT(2)", b"x"),
    ("POINT", b"nonsense"),
];

async fn assert_no_coercion(port: u16, own: &[(&str, &[u8])]) {
    for (options, tag) in [("", "bulk"), ("", "file"), ("?local-infile=off", "insert")] {
        let database = format!("coerced_{tag}");
        run_at(
            port,
            "",
            &[
                &format!("DROP DATABASE IF EXISTS {database}"),
                &format!("CREATE DATABASE {database} CHARACTER SET utf8mb4"),
            ],
        )
        .await;
        for (at, (kind, _)) in UNSTORABLE_VALUES.iter().chain(own).enumerate() {
            let create = format!("CREATE TABLE t{at} (id INT PRIMARY KEY, c {kind})");
            run_at(port, &database, &[&create]).await;
            if tag == "file" {
                // A trigger disables bulk INSERT, which forces LOAD DATA.
                let trigger = format!(
                    "CREATE TRIGGER g{at} AFTER DELETE ON t{at} FOR EACH ROW SET @gone = 1"
                );
                run_at(port, &database, &[&trigger]).await;
            }
        }
        let endpoint = endpoint_at(port, &format!("{database}{options}"));
        let target = MysqlConnector::new(&endpoint, &Secrets::default()).expect("valid");
        let inspected = target.inspect(Role::Source, &spec()).await.expect("read");
        let job = new_job_id();
        for (at, (kind, cell)) in UNSTORABLE_VALUES.iter().chain(own).enumerate() {
            let mut plan = plan_of(&inspected, &format!("t{at}"));
            plan.form = CellForm::Canonical;
            if at == 0 {
                let create = ddl_work(&job, 0, 1, TaskKind::Create, &[plan.clone()]);
                run_ddl(&target, create).await;
            }
            let opened = target.writer(txn(&job, at as u32, 1), plan).await;
            let mut writer = opened.expect("opened");
            writer.begin(None).await.expect("begun");
            let mut batch = RowBatch::new(2);
            batch.push(b"41");
            batch.push_null();
            batch.push(b"42");
            batch.push(cell);
            let loaded = writer.load(batch).await;
            let shown = String::from_utf8_lossy(cell);
            let error = loaded.expect_err(&format!("{tag} {kind} took {shown:?}"));
            let what = &error.failure.what;
            assert_eq!(
                error.failure.code,
                Code::ValueChanged,
                "{tag} {kind}: {what}"
            );
            let named = what.contains(&format!("table t{at}: "))
                && what.contains(": c = ")
                && what.contains("id = \"42\"");
            // For these types, the server does not report the row or column.
            let silent = matches!(*kind, "POINT" | "JSON" | "VECTOR(2)");
            assert!(named || silent, "{tag} {kind}: {what}");
            writer.rollback().await.expect("rolled back");
            let count = format!("SELECT COUNT(*) FROM t{at}");
            assert_eq!(query_at(port, &database, &count).await, "0");
        }
    }
}

#[tokio::test]
async fn mariadb_coerces_nothing() {
    let own: [(&str, &[u8]); 2] = [("UUID", b"no uuid"), ("INET6", b"1.2.3.4.5")];
    assert_no_coercion(shared_port(), &own).await;
}

/// Bulk INSERT splits a batch into several statements. The message reveals the load method, because
/// LOAD DATA produces warnings instead of errors.
#[tokio::test]
async fn mariadb_identifies_a_bad_row_late_in_a_batch() {
    let (port, database) = (shared_port(), "coerced_far");
    run_at(
        port,
        "",
        &[&format!("CREATE OR REPLACE DATABASE {database}")],
    )
    .await;
    let tables = [
        "CREATE TABLE plain (id INT PRIMARY KEY, c TINYINT)",
        "CREATE TABLE triggered LIKE plain",
        "CREATE TRIGGER g AFTER INSERT ON triggered FOR EACH ROW SET @seen = 1",
    ];
    run_at(port, database, &tables).await;
    let target =
        MysqlConnector::new(&endpoint_at(port, database), &Secrets::default()).expect("valid");
    let inspected = target.inspect(Role::Source, &spec()).await.expect("read");
    let job = new_job_id();
    let create = ddl_work(
        &job,
        0,
        1,
        TaskKind::Create,
        &[plan_of(&inspected, "plain")],
    );
    run_ddl(&target, create).await;
    for (no, table) in (0..).zip(["plain", "triggered"]) {
        let opened = target.writer(txn(&job, no, 1), plan_of(&inspected, table));
        let mut writer = opened.await.expect("opened");
        writer.begin(None).await.expect("begun");
        let mut batch = RowBatch::new(2);
        for id in 0..40_000 {
            batch.push(id.to_string().as_bytes());
            batch.push(if id == 34_567 { b"999" } else { b"100" });
        }
        let what = writer.load(batch).await.expect_err("refused").failure.what;
        assert!(what.contains("c = \"999\" (row id = \"34567\")"), "{what}");
        assert_eq!(what.contains("warnings"), table == "triggered", "{what}");
        writer.rollback().await.expect("rolled back");
    }
}

#[tokio::test]
async fn mysql_9_coerces_nothing() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    assert_no_coercion(server.port, &[("JSON", b"{"), ("VECTOR(2)", b"abc")]).await;
}
