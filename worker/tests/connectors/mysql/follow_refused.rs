//! Tests that settings, privileges and tables that prevent CDC cause specific errors, either before
//! the job starts or when they appear in the binlog.

use common::code::Code;
use worker::connector::mysql::Mysql;
use worker::connector::{Connector, Followable, Role};
use worker::secret::Secrets;

use crate::harness::mysql9::Mysql9;
use crate::mysql::follow::{Followed, TABLES, told};
use crate::mysql::server::{endpoint_at, port, spec};

#[tokio::test(flavor = "multi_thread")]
async fn a_mysql_log_with_parts_of_json_is_an_error_by_name() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    let tables = [("j", "CREATE TABLE j (id INT PRIMARY KEY, d JSON)")];
    let (followed, p0) = Followed::begin(server.port, "json_follow", &tables).await;
    followed
        .run(&[
            "INSERT INTO j VALUES (1, '{\"a\": \"0123456789012345678901234567890\", \"b\": 1}')",
            "SET SESSION binlog_row_value_options = PARTIAL_JSON",
            "UPDATE j SET d = JSON_SET(d, '$.b', 2)",
        ])
        .await;
    let error = followed.failure(&p0.position).await.expect_err("refused");
    assert_eq!(error.failure.code, Code::LogUnusable, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_images_are_an_error_by_name() {
    for port in [Some(port()), Mysql9::shared().map(|server| server.port)] {
        let Some(port) = port else { continue };
        let (followed, p0) = Followed::begin(port, "image_follow", &TABLES).await;
        followed
            .run(&[
                "INSERT INTO a VALUES (1, 'x')",
                "SET SESSION binlog_row_image = 'MINIMAL'",
                "UPDATE a SET v = 'y'",
            ])
            .await;
        let error = followed.failure(&p0.position).await.expect_err("refused");
        assert_eq!(error.failure.code, Code::LogUnusable, "{error}");
        assert!(error.failure.what.contains(" a"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_statement_in_place_of_rows_is_told() {
    for port in [Some(port()), Mysql9::shared().map(|server| server.port)] {
        let Some(port) = port else { continue };
        let (followed, p0) = Followed::begin(port, "words_follow", &TABLES).await;
        followed
            .run(&[
                "INSERT INTO a VALUES (1, 'x')",
                "SET SESSION binlog_format = 'STATEMENT'",
                "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",
                "UPDATE a SET v = 'y'",
            ])
            .await;
        let told = followed.failure(&p0.position).await.expect("a drift");
        assert_eq!(told, "UPDATE a SET v = 'y'");
    }
}

/// A server does not list tables on which the account has no privilege, so Sterna must confirm that
/// a source table is gone before dropping its copy.
#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_is_not_shown_is_not_taken_for_one_that_is_gone() {
    for port in [Some(port()), Mysql9::shared().map(|server| server.port)] {
        let Some(port) = port else { continue };
        let tables = [
            ("gone", "CREATE TABLE gone (id INT PRIMARY KEY)"),
            ("secret", "CREATE TABLE secret (id INT PRIMARY KEY)"),
            ("seen", "CREATE TABLE seen (id INT PRIMARY KEY)"),
        ];
        let (followed, _) = Followed::begin(port, "hidden", &tables).await;
        followed
            .run(&[
                "CREATE USER narrow",
                "GRANT SELECT ON gone TO narrow",
                "GRANT SELECT ON seen TO narrow",
                "DROP TABLE gone",
                "DROP TABLE seen",
                "CREATE VIEW seen AS SELECT 1 AS id",
            ])
            .await;
        let mut endpoint = endpoint_at(port, &followed.database);
        endpoint.url = endpoint.url.replace("root@", "narrow@");
        let source = Mysql::new(&endpoint, &Secrets::default()).expect("a valid URL");
        for (name, is_gone) in [("gone", true), ("secret", false), ("seen", true)] {
            let table = followed.tables.iter().find(|t| t.source.name == name);
            let place = table.expect("the table should be in the plan").source.place();
            match source.confirm_gone(&place).await {
                Ok(()) => assert!(is_gone, "{name}"),
                Err(error) => {
                    let way_on = error.failure.fixes.concat();
                    let is_named = way_on.starts_with("GRANT SELECT ON `hidden_s`.* TO 'narrow'");
                    assert!(!is_gone && is_named, "{name}: {error} {way_on}");
                }
            }
        }
        followed.run(&["DROP USER narrow"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_statement_grants_all_that_following_needs() {
    use common::change::LogFacts;
    for port in [Some(port()), Mysql9::shared().map(|server| server.port)] {
        let Some(port) = port else { continue };
        let (followed, _) = Followed::begin(port, "granted", &TABLES).await;
        followed
            .run(&["CREATE USER plain", "GRANT SELECT ON * TO plain"])
            .await;
        let mut endpoint = endpoint_at(port, &followed.database);
        endpoint.url = endpoint.url.replace("root@", "plain@");
        let facts = async || {
            let source = Mysql::new(&endpoint, &Secrets::default()).expect("a valid URL");
            source.log_facts(&[], &spec()).await.expect("asked")
        };
        let LogFacts::Unusable(refused) = facts().await else {
            panic!("an account with only SELECT was allowed to use CDC");
        };
        followed.run(&[&refused.fixes[0]]).await;
        assert_eq!(facts().await, LogFacts::Usable, "after {refused}");
        followed.run(&["DROP USER plain"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_server_is_not_followed() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    let (followed, p0) = Followed::begin(server.port, "other_follow", &TABLES).await;
    let followed = Followed {
        identity: "mysql server_uuid 0".to_owned(),
        ..followed
    };
    let error = followed.failure(&p0.position).await.expect_err("refused");
    assert_eq!(error.failure.code, Code::SourceOther, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_position_is_taken_from_what_the_user_gives() {
    for port in [Some(port()), Mysql9::shared().map(|server| server.port)] {
        let Some(port) = port else { continue };
        let (followed, _) = Followed::begin(port, "given_follow", &TABLES).await;
        let end = followed.source.log_end().await.expect("known");
        followed.run(&["INSERT INTO a VALUES (1, 'x')"]).await;
        let given = followed
            .source
            .log_position(&end.text)
            .await
            .expect("taken");
        assert_eq!(given.position.order, end.order);
        assert_eq!(given.identity, followed.identity);
        assert_eq!(followed.all(&given.position).await.0, told(&[&["a+1,x"]]));
        let wrong = followed.source.log_position("bin.999999:4").await;
        assert_eq!(wrong.expect_err("refused").failure.code, Code::LogLost);
        let wrong = followed.source.log_position("yesterday").await;
        assert_eq!(wrong.expect_err("refused").failure.code, Code::Usage);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn facts_name_what_is_in_the_way() {
    use common::change::LogFacts;
    for port in [Some(port()), Mysql9::shared().map(|server| server.port)] {
        let Some(port) = port else { continue };
        let (followed, _) = Followed::begin(port, "facts_follow", &TABLES).await;
        let source = &followed.source;
        let facts = |tables: Vec<common::schema::TableSchema>| async move {
            source.log_facts(&tables, &spec()).await.expect("asked")
        };
        let tables = followed.tables.iter().map(|table| table.source.clone());
        assert_eq!(facts(tables.collect()).await, LogFacts::Usable);
        followed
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
                LogFacts::Unusable(failure) => {
                    assert!(failure.what.contains(words), "{failure}");
                    assert!(
                        failure
                            .fixes
                            .iter()
                            .any(|fix| fix.starts_with("ALTER TABLE"))
                    );
                }
                LogFacts::Usable if name == "c" && logs_cascades => {}
                other => panic!("{name}: {other:?}"),
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cascades_are_in_the_log_of_a_mysql_that_does_them_above_innodb() {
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
    let (followed, p0) = Followed::begin(server.port, "cascade_follow", &tables).await;
    let schemas = followed.tables.iter().map(|table| table.source.clone());
    let facts = followed
        .source
        .log_facts(&schemas.collect::<Vec<_>>(), &spec())
        .await;
    if facts.expect("asked") != common::change::LogFacts::Usable {
        return;
    }
    followed
        .run(&[
            "INSERT INTO p VALUES (1), (2)",
            "INSERT INTO c VALUES (10, 1), (20, 2)",
            "DELETE FROM p WHERE id = 1",
            "UPDATE p SET id = 3",
        ])
        .await;
    let (found, _) = followed.all(&p0.position).await;
    let mut last: Vec<String> = found.into_iter().skip(2).flatten().collect();
    last.sort();
    assert_eq!(last, ["c-10,1", "c:20,2>20,NULL", "p-1", "p:2>3"]);
}
