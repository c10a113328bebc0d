//! Tests of the client for bulk reads and the binlog. Each read is the first connection of its endpoint,
//! so no driver session has authenticated or chosen a host before it.

use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::cdc::FollowMode;
use common::protocol::task::TaskKind;
use common::schema::CellForm;
use common::spec::job::{Endpoint, SecretRef};
use connector_base::api::snapshot::SnapshotRequest;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{CatalogReader, ReadRequest, Role, RowQueries, RowSource};
use connector_mysql::MysqlConnector;
use mysql_async::prelude::Queryable;
use test_support::servers::mysql9::Mysql9;

use super::cdc::{BinlogFixture, TABLES, transactions_of};
use super::load::two_phase_commit::shared_ports;
use super::support::{
    connect_at, ddl_work, full_scan, private_server, query_at, run_at, run_ddl, shared_port, spec,
};

const INSERT: &str = "INSERT INTO a VALUES (1, 'one'), (2, NULL)";

fn connector(url: &str, password: &str) -> MysqlConnector {
    let mut secrets = Secrets::default();
    secrets.insert("source", password.to_owned().into());
    let endpoint = Endpoint {
        password: Some(SecretRef::Session("source".to_owned())),
        ..Endpoint::new(url)
    };
    MysqlConnector::new(&endpoint, &secrets).expect("a valid URL")
}

fn url(fixture: &BinlogFixture, user: &str, options: &str) -> String {
    format!(
        "mysql://{user}@127.0.0.1:{}/{}{options}",
        fixture.port, fixture.database
    )
}

fn scan(fixture: &BinlogFixture, table: usize) -> ReadRequest {
    let table = &fixture.tables[table].source;
    full_scan(table, table, CellForm::Native)
}

async fn read_cells(
    source: &MysqlConnector,
    request: ReadRequest,
) -> connector_base::Result<Vec<Option<Vec<u8>>>> {
    let (mut reader, mut cells) = (source.read(request).await?, Vec::new());
    while let Some(batch) = reader.next().await? {
        cells.extend(batch.cells().map(|cell| cell.map(<[u8]>::to_vec)));
    }
    Ok(cells)
}

async fn assert_reads_inserted_rows(source: &MysqlConnector, request: ReadRequest) {
    let expected = [Some("1"), Some("one"), Some("2"), None];
    let cells = read_cells(source, request).await.expect("read");
    assert_eq!(cells, expected.map(|cell| cell.map(Vec::from)));
}

async fn create_user(fixture: &BinlogFixture, user: &str, clause: &str) {
    let create = format!("CREATE USER {user} {clause}");
    fixture
        .run(&[&create, &format!("GRANT ALL ON *.* TO {user}")])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql9_accounts_authenticate_with_a_cold_cache() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    let (fixture, _) = BinlogFixture::begin(server.port, "cold_cache", &TABLES).await;
    fixture.run(&[INSERT]).await;
    // The nonce that masks the password has only 20 bytes.
    let password = "a password that is longer than the nonce";
    for (user, plugin, options) in [
        ("cold_rsa", "caching_sha2_password", "?ssl-mode=DISABLED"),
        (
            "cold_tls",
            "caching_sha2_password",
            "?ssl-mode=REQUIRED&compress=on",
        ),
        ("cold_sha256", "sha256_password", ""),
    ] {
        let clause = format!("IDENTIFIED WITH {plugin} BY '{password}'");
        create_user(&fixture, user, &clause).await;
        let url = url(&fixture, user, options);
        let error = read_cells(&connector(&url, "wrong"), scan(&fixture, 0))
            .await
            .expect_err(user);
        assert_eq!(error.failure.code, Code::AccessDenied, "{error}");
        assert_reads_inserted_rows(&connector(&url, password), scan(&fixture, 0)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_errors_are_classified() {
    for port in shared_ports() {
        let (fixture, _) = BinlogFixture::begin(port, "bulk_errors", &TABLES).await;
        for (url, code) in [
            (url(&fixture, "root", "_missing"), Code::NoSuchDatabase),
            (url(&fixture, "nobody_known", ""), Code::AccessDenied),
        ] {
            let error = read_cells(&connector(&url, ""), scan(&fixture, 0))
                .await
                .expect_err(&url);
            let found = (error.class, error.failure.code);
            assert_eq!(found, (ErrorClass::Permanent, code), "{error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_skips_a_read_only_host() {
    let (fixture, _) = BinlogFixture::begin(shared_port(), "bulk_hosts", &TABLES).await;
    fixture.run(&[INSERT]).await;
    let standby = private_server("--read-only").await;
    BinlogFixture::begin(standby.port, "bulk_hosts", &TABLES).await;
    let hosts = format!("@127.0.0.1:{},", standby.port);
    let url = url(&fixture, "root", "").replace('@', &hosts);
    assert_reads_inserted_rows(&connector(&url, ""), scan(&fixture, 0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_mariadb_connection_suffices_for_a_pinned_read_and_a_binlog_dump() {
    let server = private_server("--plugin-load-add=auth_ed25519").await;
    let (mut fixture, start) = BinlogFixture::begin(server.port, "single", &TABLES).await;
    fixture.run(&[INSERT]).await;
    let clause = "IDENTIFIED VIA ed25519 USING PASSWORD('secret') WITH MAX_USER_CONNECTIONS 1";
    create_user(&fixture, "single", clause).await;
    let source = connector(&url(&fixture, "single", ""), "secret");
    let request = ReadRequest {
        pinned: true,
        counted: true,
        ..scan(&fixture, 0)
    };
    assert_reads_inserted_rows(&source, request).await;
    fixture.source = source;
    let mut stream = fixture.open(&start.position).await.expect("opened");
    let event = stream.next().await;
    assert!(event.is_ok(), "{:?}", event.err());
}

async fn check_compression(port: u16) {
    // More than one packet and one compressed frame can hold.
    const BYTES: usize = 17 << 20;
    let (mut fixture, start) = BinlogFixture::begin(port, "compressed", &TABLES).await;
    let insert = format!("INSERT INTO b VALUES (1, REPEAT('x', {BYTES}))");
    let many = "INSERT INTO a WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200) \
                SELECT x.i * 1000 + y.i, LEFT(HEX(x.i * y.i * 2654435761), 9) FROM n x, n y";
    fixture.run(&[&insert]).await;
    let sent = async || {
        let mut conn = connect_at(port, "").await;
        let row = conn.query_first("SHOW GLOBAL STATUS LIKE 'Bytes_sent'");
        let (_, bytes): (String, usize) = row.await.expect("shown").expect("a row");
        bytes
    };
    let compressed = connector(&url(&fixture, "root", "?compress=on"), "");
    let plain = std::mem::replace(&mut fixture.source, compressed);
    let before = sent().await;
    let mut stream = fixture.open(&start.position).await.expect("opened");
    let expected = transactions_of(&[&[&format!("b+1,{BYTES} bytes")]]);
    assert_eq!(fixture.read_to_end(&mut stream).await.0, expected);
    let cells = read_cells(&fixture.source, scan(&fixture, 1))
        .await
        .expect("read");
    assert!(cells == [Some(b"1".to_vec()), Some(vec![b'x'; BYTES])]);
    let bytes = sent().await - before;
    assert!(bytes < BYTES / 10, "{bytes} bytes were sent");
    drop(stream);

    run_at(port, &fixture.database, &[many]).await;
    assert_eq!(
        query_at(port, &fixture.database, "SELECT COUNT(*) FROM a").await,
        "40000"
    );
    let expected = read_cells(&plain, scan(&fixture, 0)).await.expect("read");
    for (pinned, counted) in [(false, false), (false, true), (true, true)] {
        let request = ReadRequest {
            pinned,
            counted,
            ..scan(&fixture, 0)
        };
        let cells = read_cells(&fixture.source, request).await.expect("read");
        assert!(cells == expected, "pinned {pinned}, counted {counted}");
    }
}

/// Without a pipeline, the objects would be created too, so only the server's log shows it.
async fn check_ddl_pipeline(port: u16) {
    let (fixture, _) = BinlogFixture::begin(port, "pipelined", &TABLES).await;
    fixture
        .run(&[
            "CREATE TRIGGER one BEFORE INSERT ON a FOR EACH ROW SET NEW.v = 'one'",
            "CREATE TRIGGER two BEFORE INSERT ON b FOR EACH ROW SET NEW.v = 'two'",
            "SET GLOBAL log_output = 'TABLE', GLOBAL general_log = 1",
        ])
        .await;
    let inspection = fixture.source.inspect(Role::Source, &spec()).await;
    let objects = inspection.expect("inspected").objects;
    let target = connector(
        &format!("mysql://root@127.0.0.1:{port}/pipelined_t?compress=on"),
        "",
    );
    for (task, kind) in [(0, TaskKind::Create), (1, TaskKind::Objects)] {
        let mut work = ddl_work(&fixture.job, task, 1, kind, &fixture.tables);
        (work.spec.follow, work.objects) = (FollowMode::Live, objects.clone());
        run_ddl(&target, work).await;
    }
    let triggers =
        "SELECT COUNT(*) FROM information_schema.triggers WHERE trigger_schema = 'pipelined_t'";
    assert_eq!(query_at(port, "", triggers).await, "2");
    let pipelined = "SELECT COUNT(*) FROM mysql.general_log WHERE argument LIKE '%CREATE%TRIGGER%' AND thread_id IN \
                     (SELECT thread_id FROM mysql.general_log WHERE argument LIKE 'SET SESSION sql_notes = IF(ROW%')";
    assert_eq!(query_at(port, "", pipelined).await, "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_reads_dumps_and_pipelines_work_with_compression() {
    let server = private_server("").await;
    check_compression(server.port).await;
    check_ddl_pipeline(server.port).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql9_reads_dumps_and_pipelines_work_with_compression() {
    if let Some(server) = Mysql9::start() {
        check_compression(server.port).await;
        check_ddl_pipeline(server.port).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_aborts_a_view_read_at_its_time_limit() {
    for port in shared_ports() {
        let (fixture, _) = BinlogFixture::begin(port, "view_limit", &TABLES).await;
        let slow = "CREATE VIEW slow AS SELECT * FROM a WHERE SLEEP(id * 20) = 0";
        fixture
            .run(&[INSERT, slow, "CREATE VIEW quick AS SELECT * FROM a"])
            .await;
        let count_rows = async |view: &str, seconds| {
            let mut request = scan(&fixture, 0);
            request.table.name = view.to_owned();
            let limit = Duration::from_secs(seconds);
            let mut reader = fixture.source.read_view(request, limit).await?;
            connector_base::Result::Ok(reader.next().await?.map(|batch| batch.rows()))
        };
        assert_eq!(count_rows("quick", 60).await.expect("read"), Some(2));
        let error = count_rows("slow", 1).await.expect_err("aborted");
        assert!(error.failure.server_error().is_some(), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_sessions_survive_an_abandoned_compressed_read() {
    for port in shared_ports() {
        let (fixture, _) = BinlogFixture::begin(port, "bulk_snapshot", &TABLES).await;
        let large = "INSERT INTO b SELECT id, REPEAT('x', 3000000) FROM a";
        fixture.run(&[INSERT, large]).await;
        let source = connector(&url(&fixture, "root", "?compress=on"), "");
        let request = SnapshotRequest {
            guarded: Vec::new(),
            sessions: 1,
            import: None,
            protected: vec![scan(&fixture, 0).table],
            lockable: Vec::new(),
        };
        let snapshot = source.snapshot(&request).await.expect("taken");
        fixture.run(&["DELETE FROM a", "DELETE FROM b"]).await;
        let mut reader = snapshot.read(scan(&fixture, 1)).await.expect("opened");
        let batch = reader.next().await.expect("read").expect("a batch");
        assert_eq!(batch.rows(), 1);
        drop(reader);
        let counts = snapshot
            .count(&[scan(&fixture, 0), scan(&fixture, 1)])
            .await;
        assert_eq!(
            Vec::from_iter(counts.expect("counted").iter().map(|count| count.rows)),
            [2, 2]
        );
    }
}
