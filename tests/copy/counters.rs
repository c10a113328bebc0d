//! Counters never repeat a value after a copy, restore or repair, and `verify` reports one that would.

use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::test_env::{Database, Kind, TestEnv};

use crate::cutover::engine_pairs::DatabasePair;
use crate::cutover::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

const INSERT: &str = "INSERT INTO member (n) VALUES (0)";

async fn assert_next_id(database: &Database, expected: u32) {
    database.exec(&[INSERT]).await;
    let is_expected = format!("SELECT max(id) = {expected} FROM member");
    assert_eq!(
        database.query_bool(&is_expected).await,
        Ok(true),
        "{:?}: {is_expected}",
        database.kind
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn counters_only_advance() {
    for (kind, key) in [
        (Kind::Postgres, "serial PRIMARY KEY"),
        (Kind::Mariadb, "int AUTO_INCREMENT PRIMARY KEY"),
        (Kind::Mysql9, "int AUTO_INCREMENT PRIMARY KEY"),
        (Kind::Sqlite, "integer PRIMARY KEY AUTOINCREMENT"),
    ] {
        let Some(lab) = TestEnv::new(&[kind]).await else {
            continue;
        };
        let (source, target) = (
            lab.database(kind, "club").await,
            lab.database(kind, "copy").await,
        );
        let table = format!("CREATE TABLE member (id {key}, n int)");
        source
            .exec(&[&table, INSERT, "INSERT INTO member VALUES (2, 0)"])
            .await;
        lab.copy(&source, &target, &[]).await;
        assert_next_id(&target, 3).await;
        for (mode, next) in [("recreate", 4), ("truncate", 5)] {
            lab.copy(&source, &target, &["-t", "member", "--target-mode", mode])
                .await;
            assert_next_id(&target, next).await;
        }

        let plan = lab.dir.file("repair.json");
        let verify = || {
            Sterna::new(
                lab.dir.path(),
                &[
                    "verify",
                    &source.url,
                    &target.url,
                    "--plan",
                    &plan,
                    "-o",
                    "json",
                ],
            )
        };
        source.exec(&["INSERT INTO member VALUES (20, 0)"]).await;
        assert_eq!(verify().run().await.code, 10);
        Sterna::new(lab.dir.path(), &["repair", "--plan", &plan])
            .ok()
            .await;
        verify().ok().await;
        assert_next_id(&target, 21).await;

        // The source generates values whose rows it then deletes.
        let used = match kind {
            Kind::Postgres => "SELECT setval('member_id_seq', 40)",
            _ => "INSERT INTO member VALUES (40, 0)",
        };
        let delete = "DELETE FROM member WHERE id > 20";
        source.exec(&[used, delete]).await;
        target.exec(&[delete]).await;
        let lagging = verify().run().await;
        assert_eq!(lagging.code, 10, "{lagging}");
        assert_eq!(lagging.json()["schema_differences"][0]["kind"], "counter");
        Sterna::new(lab.dir.path(), &["repair", "--plan", &plan])
            .ok()
            .await;
        verify().ok().await;
        assert_next_id(&target, 41).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cutover_passes_the_rows_and_the_previous_values() {
    for (engine, key) in [
        (Engine::PostgresPrepared, "nextval('ids')"),
        (Engine::Mariadb, "nextval(ids)"),
    ] {
        let dir = TestDir::new();
        let pair = DatabasePair::new([engine; 2], &dir)
            .await
            .expect("available");
        let (source, target) = (&pair.source, &pair.target);
        let table = format!("CREATE TABLE member (id bigint PRIMARY KEY DEFAULT {key}, n int)");
        let next = format!(
            "SELECT concat_ws(' ', {key}, {})",
            key.replace("ids", "ticket")
        );
        source
            .exec(&[
                "CREATE SEQUENCE ids INCREMENT 10",
                "CREATE SEQUENCE ticket",
                &table,
            ])
            .await;
        target.exec(&["CREATE SEQUENCE ticket START 500"]).await;
        let options = ["--target-mode", "recreate", "--drift", "apply"];
        let fixture =
            CutoverFixture::start_with(dir, (&source.url, &target.url), "", &[], &options).await;
        source.exec(&["INSERT INTO member VALUES (25, 0)"]).await;
        fixture.switch("cutover").await;
        assert_eq!(query_strings(target, &next).await, ["31 500"]);
        let dir = fixture.complete().await;
        pair.tear_down().await;
        drop(dir);
    }
}
