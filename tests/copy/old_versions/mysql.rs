//! MySQL 5.7 and 8.0.

use std::process::Command;

use test_support::oracle::row_diff;
use test_support::processes::sterna_command::TestDir;
use test_support::servers::old_version::OldServer;
use test_support::test_env::{Kind, TestEnv};

use super::version_tests;
use crate::cutover::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;
use crate::verify::assertions::assert_verifies_equal;

version_tests! {
    torture_5_7 = torture("mysql-5.7");
    default_settings_5_7 = default_settings("mysql-5.7");
    cutover_5_7 = cutover("mysql-5.7");
    column_defaults_5_7 = column_defaults("mysql-5.7");
    stored_programs_5_7 = stored_programs("mysql-5.7");
    in_place_5_7 = in_place("mysql-5.7");
    torture_8_0 = torture("mysql-8.0");
    default_settings_8_0 = default_settings("mysql-8.0");
    cutover_8_0 = cutover("mysql-8.0");
    column_defaults_8_0 = column_defaults("mysql-8.0");
    in_place_8_0 = in_place("mysql-8.0");
}

async fn torture(version: &str) -> Option<()> {
    let server = OldServer::start(version, true).await?;
    let lab = TestEnv::new(&[Kind::Mysql9]).await?;
    let (source, target) = (
        server.database("torture").await,
        lab.database(Kind::Mysql9, "upgraded").await,
    );
    let script = test_support::project_file("tests/torture/mysql_torture.sql");
    // With --force, each version skips the statements that it does not know.
    Command::new("mariadb")
        .args([
            "--no-defaults",
            "--force",
            "--binary-mode",
            "--default-character-set=utf8mb4",
            "-uroot",
            "-h127.0.0.1",
            "-P",
            source.port(),
        ])
        .stdin(std::fs::File::open(script).expect("readable"))
        .output()
        .expect("the client runs");
    source.exec(&["DELETE FROM bulk WHERE id > 9000", "CREATE TABLE narrow (id int PRIMARY KEY, a text, b text CHARACTER SET utf8mb4) CHARACTER SET utf8"]).await;
    lab.copy(&source, &target, &[]).await;
    row_diff::assert_same(&source, &target, &[]).await;
    // The default collation of utf8mb4 changed in 8.0, and SHOW CREATE TABLE of 5.7 omits it.
    let columns = "SELECT CONCAT_WS(' ', table_name, column_name, is_nullable, REPLACE(collation_name, 'utf8mb3', 'utf8')) \
                   FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name IN (SELECT \
                   table_name FROM information_schema.tables WHERE table_type = 'BASE TABLE')";
    let (mut missing, found) = (
        query_strings(&source, columns).await,
        query_strings(&target, columns).await,
    );
    missing.retain(|column| !found.contains(column));
    assert!(missing.is_empty(), "{missing:?}");
    assert_verifies_equal(&lab, &source, &target, &[]).await;
    Some(())
}

async fn default_settings(version: &str) -> Option<()> {
    super::copy_with_default_settings(
        version,
        &[Kind::Mysql9, Kind::Mariadb, Kind::Postgres, Kind::Sqlite],
    )
    .await
}

async fn cutover(version: &str) -> Option<()> {
    super::cut_over_and_fail_back(version, &[Kind::Mysql9, Kind::Postgres]).await
}

const SHOP: &str = "CREATE TABLE client (id int PRIMARY KEY, name varchar(5), old int, state enum('a','b')) CHARSET utf8
    CREATE TABLE sale (id int PRIMARY KEY, client int, n int, CONSTRAINT buyer FOREIGN KEY (client) REFERENCES client (id)) CHARSET utf8mb4
    INSERT INTO client VALUES (1, 'ann', 1, 'a'), (2, 'bob', 2, 'b'), (9, 'idle', 9, 'b')
    INSERT INTO sale VALUES (1, 1, NULL), (2, 1, 2)";
const BEFORE_CUTOVER: &str = "ALTER TABLE client ADD tag varchar(9) NOT NULL DEFAULT 'paid' AFTER id, DROP old
    INSERT INTO client (id) VALUES (3)
    ALTER TABLE client ADD seen timestamp DEFAULT CURRENT_TIMESTAMP, ADD body json, ADD shown bool DEFAULT 1
    UPDATE client SET body = '[1]' WHERE id = 1
    ALTER TABLE client CHANGE name title varchar(50), MODIFY state enum('a','b','c'), ALTER tag SET DEFAULT 'new'
    UPDATE sale SET n = 1
    ALTER TABLE sale MODIFY n bigint NOT NULL, ADD agent int, ADD note varchar(9) DEFAULT 'x'
    RENAME TABLE sale TO purchase
    ALTER TABLE purchase ADD CONSTRAINT seller FOREIGN KEY (agent) REFERENCES client (id) ON DELETE CASCADE
    UPDATE purchase SET agent = id
    DELETE FROM client WHERE id = 2";
const AFTER_CUTOVER: &str = "ALTER TABLE client RENAME COLUMN title TO label
    ALTER TABLE purchase RENAME COLUMN client TO customer
    ALTER TABLE client ADD stars int NOT NULL DEFAULT 5, ADD city varchar(9) DEFAULT 'Oslo', DROP tag
    ALTER TABLE client ALTER stars SET DEFAULT 1
    INSERT INTO client (id, label) VALUES (4, 'a longer name')
    ALTER TABLE purchase RENAME TO deal";

/// The old server is first the source and then the target of the alterations.
async fn in_place(version: &str) -> Option<()> {
    let server = OldServer::start(version, true).await?;
    let kinds = [Kind::Mysql9, Kind::Postgres];
    let lab = TestEnv::new(&kinds).await?;
    for (no, kind) in kinds.into_iter().enumerate() {
        let source = server.database(&format!("shop{no}")).await;
        let target = lab.database(kind, "shop").await;
        source.exec(&Vec::from_iter(SHOP.lines())).await;
        let urls = (source.url.as_str(), target.url.as_str());
        let job =
            CutoverFixture::start_with(TestDir::new(), urls, "", &[], &["--drift", "apply"]).await;
        for (active, script, verb) in [
            (&source, BEFORE_CUTOVER, "cutover"),
            (&target, AFTER_CUTOVER, "reverse"),
        ] {
            active.exec(&Vec::from_iter(script.lines())).await;
            job.until_ready(verb).await;
            job.switch(verb).await;
            let status = job.run(&["status", "-o", "json"]).await.json();
            let changes = &status["table_changes"];
            assert!(
                changes["synced"] == 0 && changes["reloaded"] == 0,
                "{verb}: {changes}"
            );
        }
        job.complete().await;
        row_diff::assert_same(&source, &target, &[]).await;
    }
    Some(())
}

/// The catalog of MySQL 5.7 shows each of these defaults with a question mark.
async fn column_defaults(version: &str) -> Option<()> {
    let server = OldServer::start(version, true).await?;
    let kinds = [Kind::Mysql9, Kind::Mariadb, Kind::Postgres];
    let (lab, source) = (TestEnv::new(&kinds).await?, server.database("shop").await);
    source.exec(&["CREATE TABLE post (id int PRIMARY KEY, title varchar(9) DEFAULT 'a😀', \
             mood varchar(9) NOT NULL DEFAULT '😀?', tag varbinary(4) NOT NULL DEFAULT 0xff0041, body json)"]).await;
    for (id, kind) in kinds.into_iter().enumerate() {
        let target = lab.database(kind, "defaults").await;
        lab.follow_until_synced(&source, &target, &[]).await;
        source
            .exec(&[format!(
                r#"INSERT INTO post (id, body) VALUES (1{id}, '{{"a": [1.5,  1e30, "😀"]}}')"#
            )])
            .await;
        lab.follow(&source, &target, &["--complete"]).ok().await;
        for database in [&source, &target] {
            database
                .exec(&[format!("INSERT INTO post (id) VALUES ({id})")])
                .await;
        }
        row_diff::assert_same(&source, &target, &[]).await;
        assert_verifies_equal(&lab, &source, &target, &[]).await;
    }
    Some(())
}

/// The default SQL mode of MySQL 5.7 includes NO_AUTO_CREATE_USER, which later versions reject.
async fn stored_programs(version: &str) -> Option<()> {
    let server = OldServer::start(version, true).await?;
    let kinds = [Kind::Mysql9, Kind::Mariadb];
    let (lab, source) = (TestEnv::new(&kinds).await?, server.database("shop").await);
    source
        .exec(&[
            "SET sql_mode = 'NO_AUTO_CREATE_USER,NO_KEY_OPTIONS,PIPES_AS_CONCAT'",
            "CREATE TABLE item (id int PRIMARY KEY, tag char(9))",
            "CREATE TRIGGER tagged BEFORE INSERT ON item FOR EACH ROW SET NEW.tag = 'a' || NEW.id",
        ])
        .await;
    for kind in kinds {
        let target = lab.database(kind, "programs").await;
        lab.copy(&source, &target, &[]).await;
        assert_verifies_equal(&lab, &source, &target, &[]).await;
        target.exec(&["INSERT INTO item (id) VALUES (5)"]).await;
        assert_eq!(query_strings(&target, "SELECT tag FROM item").await, ["a5"]);
    }
    Some(())
}
