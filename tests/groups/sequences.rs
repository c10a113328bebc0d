//! The sequences of shards stay disjoint: after wrapping, when created late, and after another split.

use std::collections::BTreeSet;

use serde_json::Value;
use test_support::processes::sterna_command::{TestDir, short_wait};
use test_support::test_env::{Database, Kind};
use test_support::wait::until;

use super::fixture::{LIVE, RunningGroup, Server, query_strings, with_job_file};

const ORDERS: &str = "CREATE TABLE orders (id int PRIMARY KEY, tenant int NOT NULL)";
const NOTES: &str = "CREATE TABLE notes (id serial PRIMARY KEY, tenant int NOT NULL)";

async fn create_shards(server: &Server, count: usize) -> Vec<Database> {
    let mut shards = Vec::new();
    for index in 0..count {
        shards.push(server.create(&format!("s{index}"), &[]).await);
    }
    shards
}

fn split_job(source: &Server, target: &Server, shards: &[Database]) -> String {
    let entry = |shard: &Database| format!("{{ url = '{}' }}", target.url(&shard.name));
    format!(
        "source = {{ url = '{}' }}\nshards = [{}]\nsharding = {{ method = 'modulo', key = 'tenant' }}\n",
        source.url("whole"),
        Vec::from_iter(shards.iter().map(entry)).join(", ")
    )
}

async fn assert_disjoint(shards: &[Database], sequence: &str) {
    let mut all = BTreeSet::new();
    for shard in shards {
        let sql = match shard.kind {
            Kind::Postgres => {
                format!("SELECT nextval('{sequence}')::text FROM generate_series(1, 30)")
            }
            _ => format!("SELECT CONCAT(NEXTVAL({sequence})) FROM seq_1_to_30"),
        };
        let own = BTreeSet::from_iter(query_strings(shard, &sql).await);
        assert!(
            own.len() > 1 && all.is_disjoint(&own),
            "{sequence}: {all:?} {own:?}"
        );
        all.extend(own);
    }
}

/// Runs the statements that the status gives for each shard, after which it must have no warning.
async fn follow_warnings(group: &RunningGroup, shards: &[Database]) {
    for (index, shard) in shards.iter().enumerate() {
        let script = |status: &Value| {
            let warning = status["members"][index]["cutover"]["reverse"]["warnings"][0].as_str()?;
            Some(warning.split_once("run on this shard: ")?.1.to_owned())
        };
        let status = group
            .until("a warning", |status| script(status).is_some())
            .await;
        let sql = script(&status).expect("just found");
        shard.exec(&Vec::from_iter(sql.split("; "))).await;
    }
    let is_quiet = |status: &Value| status["cutover"]["reverse"]["warnings"].is_null();
    group.until("the warnings to end", is_quiet).await;
}

async fn cycling_and_late_sequences(kind: Kind) {
    let server = Server::start(kind, &[]).await;
    let ring = "CREATE SEQUENCE ring MAXVALUE 11 CYCLE";
    let whole = server.create("whole", &[ORDERS, ring]).await;
    let shards = create_shards(&server, 2).await;
    let job = split_job(&server, &server, &shards)
        + &LIVE.replace("[follow]", "[follow]\ndrift = 'apply'");
    let group = RunningGroup::start(TestDir::new(), &job).await;
    whole.exec(&["CREATE SEQUENCE late INCREMENT BY 50"]).await;
    let mut names = vec!["ring", "late"];
    if kind == Kind::Postgres {
        whole.exec(&["ALTER TABLE orders ADD n serial"]).await;
        names.push("orders_n_seq");
        for shard in &shards {
            until("the new column", short_wait(), || async {
                let sql = "SELECT relname::text FROM pg_class WHERE relname = 'orders_n_seq'";
                query_strings(shard, sql).await.pop()
            })
            .await;
        }
        group.until_in_sync().await;
    }
    group.switch("cutover").await;
    for name in &names {
        assert_disjoint(&shards, name).await;
    }

    for shard in &shards {
        shard.exec(&["CREATE SEQUENCE later"]).await;
    }
    follow_warnings(&group, &shards).await;
    names.push("later");
    group.switch("reverse").await;
    group.switch("cutover").await;
    for name in &names {
        assert_disjoint(&shards, name).await;
    }
    if kind == Kind::Mariadb {
        shards[1].exec(&[NOTES]).await;
        let has_remedy = |status: &Value| status.to_string().contains("auto_increment_offset = 2");
        group.until("a warning about the counter", has_remedy).await;
    }
    group.complete().await;
}

#[tokio::test]
async fn postgres_cycling_and_late_sequences_are_disjoint() {
    Box::pin(cycling_and_late_sequences(Kind::Postgres)).await;
}

#[tokio::test]
async fn mariadb_cycling_and_late_sequences_are_disjoint() {
    Box::pin(cycling_and_late_sequences(Kind::Mariadb)).await;
}

#[tokio::test]
async fn another_split_between_engines_replaces_the_increments() {
    let source = Server::start(Kind::Mariadb, &[]).await;
    let target = Server::start(Kind::Postgres, &[]).await;
    let notes = NOTES.replace("serial", "int AUTO_INCREMENT");
    source
        .create(
            "whole",
            &[
                notes.as_str(),
                "INSERT INTO notes (tenant) VALUES (0), (1), (2)",
            ],
        )
        .await;
    let shards = create_shards(&target, 3).await;
    for shard in &shards {
        shard.exec(&[NOTES]).await;
    }
    for used in [&shards[..2], &shards[..]] {
        let args = ["clone", "--target-mode", "truncate", "--yes"];
        with_job_file(&TestDir::new(), &split_job(&source, &target, used), &args)
            .ok()
            .await;
        assert_disjoint(used, "notes_id_seq").await;
    }
}
