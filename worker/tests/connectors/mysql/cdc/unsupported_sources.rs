//! Tests that settings, privileges and tables that prevent CDC cause specific errors, either before
//! the job starts or when they appear in the binlog.

use common::base::error_code::Code;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{CatalogReader, CdcSource, Connector, LogPositions, Role};
use connector_mysql::MysqlConnector;
use test_support::servers::mysql9::Mysql9;

use super::{BinlogFixture, TABLES, transactions_of};
use crate::mysql::support::{endpoint_at, shared_port, spec};

#[tokio::test(flavor = "multi_thread")]
async fn partial_json_updates_are_rejected() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    let tables = [("j", "CREATE TABLE j (id INT PRIMARY KEY, d JSON)")];
    let (fixture, start) = BinlogFixture::begin(server.port, "json_follow", &tables).await;
    fixture
        .run(&[
            "INSERT INTO j VALUES (1, '{\"a\": \"0123456789012345678901234567890\", \"b\": 1}')",
            "SET SESSION binlog_row_value_options = PARTIAL_JSON",
            "UPDATE j SET d = JSON_SET(d, '$.b', 2)",
        ])
        .await;
    let error = fixture
        .first_drift(&start.position)
        .await
        .expect_err("refused");
    assert_eq!(error.failure.code, Code::LogUnusable, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_row_images_are_rejected() {
    for port in [
        Some(shared_port()),
        Mysql9::shared().map(|server| server.port),
    ] {
        let Some(port) = port else { continue };
        let (fixture, start) = BinlogFixture::begin(port, "image_follow", &TABLES).await;
        fixture
            .run(&[
                "INSERT INTO a VALUES (1, 'x')",
                "SET SESSION binlog_row_image = 'MINIMAL'",
                "UPDATE a SET v = 'y'",
            ])
            .await;
        let error = fixture
            .first_drift(&start.position)
            .await
            .expect_err("refused");
        assert_eq!(error.failure.code, Code::LogUnusable, "{error}");
        assert!(error.failure.what.contains("table a:"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn statement_format_dml_is_reported_as_drift() {
    for port in [
        Some(shared_port()),
        Mysql9::shared().map(|server| server.port),
    ] {
        let Some(port) = port else { continue };
        let (fixture, start) = BinlogFixture::begin(port, "words_follow", &TABLES).await;
        fixture
            .run(&[
                "INSERT INTO a VALUES (1, 'x')",
                "SET SESSION binlog_format = 'STATEMENT'",
                "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",
                "UPDATE a SET v = 'y'",
            ])
            .await;
        let statement = fixture.first_drift(&start.position).await.expect("a drift");
        assert_eq!(statement, "UPDATE a SET v = 'y'");
    }
}

/// A server does not list tables on which the account has no privilege, so Sterna must confirm that
/// a source table is gone before dropping its copy.
#[tokio::test(flavor = "multi_thread")]
async fn hidden_table_is_not_mistaken_for_a_dropped_table() {
    for port in [
        Some(shared_port()),
        Mysql9::shared().map(|server| server.port),
    ] {
        let Some(port) = port else { continue };
        let tables = [
            ("gone", "CREATE TABLE gone (id INT PRIMARY KEY)"),
            ("secret", "CREATE TABLE secret (id INT PRIMARY KEY)"),
            ("seen", "CREATE TABLE seen (id INT PRIMARY KEY)"),
        ];
        let (fixture, _) = BinlogFixture::begin(port, "hidden", &tables).await;
        fixture
            .run(&[
                "CREATE USER narrow",
                "GRANT SELECT ON gone TO narrow",
                "GRANT SELECT ON seen TO narrow",
                "DROP TABLE gone",
                "DROP TABLE seen",
                "CREATE VIEW seen AS SELECT 1 AS id",
            ])
            .await;
        let mut endpoint = endpoint_at(port, &fixture.database);
        endpoint.url = endpoint.url.replace("root@", "narrow@");
        let source = MysqlConnector::new(&endpoint, &Secrets::default()).expect("a valid URL");
        for (name, is_dropped) in [("gone", true), ("secret", false), ("seen", true)] {
            let table = fixture.tables.iter().find(|t| t.source.name == name);
            let table_ref = table
                .expect("the table should be in the plan")
                .source
                .place();
            match source.privileges().confirm_gone(&table_ref).await {
                Ok(()) => assert!(is_dropped, "{name}"),
                Err(error) => {
                    let remedy = error.failure.fixes.concat();
                    let is_named = remedy.starts_with("GRANT SELECT ON `hidden_s`.* TO 'narrow'");
                    assert!(!is_dropped && is_named, "{name}: {error} {remedy}");
                }
            }
        }
        fixture.run(&["DROP USER narrow"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn suggested_grant_provides_all_cdc_privileges() {
    use common::cdc::CdcAvailability;
    for port in [
        Some(shared_port()),
        Mysql9::shared().map(|server| server.port),
    ] {
        let Some(port) = port else { continue };
        let (fixture, _) = BinlogFixture::begin(port, "granted", &TABLES).await;
        fixture
            .run(&["CREATE USER plain", "GRANT SELECT ON * TO plain"])
            .await;
        let mut endpoint = endpoint_at(port, &fixture.database);
        endpoint.url = endpoint.url.replace("root@", "plain@");
        let facts = async || {
            let source = MysqlConnector::new(&endpoint, &Secrets::default()).expect("a valid URL");
            source.availability(&[], &spec()).await.expect("asked")
        };
        let CdcAvailability::Unusable(refused) = facts().await else {
            panic!("an account with only SELECT was allowed to use CDC");
        };
        fixture.run(&[&refused.fixes[0]]).await;
        assert_eq!(facts().await, CdcAvailability::Usable, "after {refused}");
        fixture.run(&["DROP USER plain"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_rejects_a_different_server() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    let (fixture, start) = BinlogFixture::begin(server.port, "other_follow", &TABLES).await;
    let fixture = BinlogFixture {
        identity: "mysql server_uuid 0".to_owned(),
        ..fixture
    };
    let error = fixture
        .first_drift(&start.position)
        .await
        .expect_err("refused");
    assert_eq!(error.failure.code, Code::SourceOther, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn user_supplied_position_is_validated_and_used() {
    for port in [
        Some(shared_port()),
        Mysql9::shared().map(|server| server.port),
    ] {
        let Some(port) = port else { continue };
        let (fixture, _) = BinlogFixture::begin(port, "given_follow", &TABLES).await;
        let end = fixture.source.log_end().await.expect("known");
        fixture.run(&["INSERT INTO a VALUES (1, 'x')"]).await;
        let given = fixture.source.log_position(&end.text).await.expect("taken");
        assert_eq!(given.position.order, end.order);
        assert_eq!(given.identity, fixture.identity);
        assert_eq!(
            fixture.read_from(&given.position).await.0,
            transactions_of(&[&["a+1,x"]])
        );
        let wrong = fixture.source.log_position("bin.999999:4").await;
        assert_eq!(wrong.expect_err("refused").failure.code, Code::LogLost);
        let wrong = fixture.source.log_position("yesterday").await;
        assert_eq!(wrong.expect_err("refused").failure.code, Code::Usage);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn log_facts_report_tables_that_prevent_cdc() {
    use common::cdc::CdcAvailability;
    for port in [
        Some(shared_port()),
        Mysql9::shared().map(|server| server.port),
    ] {
        let Some(port) = port else { continue };
        let (fixture, _) = BinlogFixture::begin(port, "facts_follow", &TABLES).await;
        let source = &fixture.source;
        let facts = |tables: Vec<common::schema::TableSchema>| async move {
            source.availability(&tables, &spec()).await.expect("asked")
        };
        let tables = fixture.tables.iter().map(|table| table.source.clone());
        assert_eq!(facts(tables.collect()).await, CdcAvailability::Usable);
        fixture
            .run(&[
                "CREATE TABLE m (id INT PRIMARY KEY) ENGINE=MyISAM",
                "CREATE TABLE c (id FLOAT PRIMARY KEY, up FLOAT, CONSTRAINT gone FOREIGN KEY (up) \
                 REFERENCES c (id) ON DELETE CASCADE)",
            ])
            .await;
        let inspected = source
            .inspect(Role::Source, &spec())
            .await
            .expect("inspected");
        // MySQL 9.7 writes cascaded changes to the binlog, as the next test shows.
        let logs_cascades = Mysql9::shared().is_some_and(|server| server.port == port);
        for (name, words) in [("m", "MyISAM"), ("c", "foreign key gone of c")] {
            let table = inspected.tables.iter().find(|table| table.name == name);
            match facts(vec![table.expect("there").clone()]).await {
                CdcAvailability::Unusable(failure) => {
                    assert!(failure.what.contains(words), "{failure}");
                    assert!(
                        failure
                            .fixes
                            .iter()
                            .any(|fix| fix.starts_with("ALTER TABLE"))
                    );
                }
                CdcAvailability::Usable if name == "c" && logs_cascades => {}
                other => panic!("{name}: {other:?}"),
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql_logs_cascades_executed_in_the_sql_layer() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    let tables = [
        ("p", "CREATE TABLE p (id INT PRIMARY KEY)"),
        (
            "c",
            "CREATE TABLE c (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES p (id) ON \
             DELETE CASCADE ON UPDATE SET NULL)",
        ),
    ];
    let (fixture, start) = BinlogFixture::begin(server.port, "cascade_follow", &tables).await;
    let schemas = fixture.tables.iter().map(|table| table.source.clone());
    let facts = fixture
        .source
        .availability(&schemas.collect::<Vec<_>>(), &spec())
        .await;
    if facts.expect("asked") != common::cdc::CdcAvailability::Usable {
        return;
    }
    fixture
        .run(&[
            "INSERT INTO p VALUES (1), (2)",
            "INSERT INTO c VALUES (10, 1), (20, 2)",
            "DELETE FROM p WHERE id = 1",
            "UPDATE p SET id = 3",
        ])
        .await;
    let (found, _) = fixture.read_from(&start.position).await;
    let mut last: Vec<String> = found.into_iter().skip(2).flatten().collect();
    last.sort();
    assert_eq!(last, ["c-10,1", "c:20,2>20,NULL", "p-1", "p:2>3"]);
}
