//! A PostgreSQL server moves with its databases' properties, and no database is left behind.

use test_support::processes::sterna_command::TestDir;
use test_support::test_env::Kind;

use super::fixture::{ACCOUNT, LIVE, RunningGroup, Server, query_strings, with_job_file};

const ITEMS: &str = "CREATE TABLE items (id serial PRIMARY KEY); INSERT INTO items DEFAULT VALUES";
const PROPERTIES: &str = "SELECT concat_ws('|', datname, encoding, datcollate, to_jsonb(d) ->> 'datlocprovider', \
    datconnlimit, shobj_description(oid, 'pg_database'), (SELECT array_agg(setconfig::text ORDER BY setrole <> 0) \
    FROM pg_db_role_setting WHERE setdatabase = d.oid)) FROM pg_database d WHERE datname LIKE 'app%' ORDER BY 1";

async fn job_file(source: &Server, target: &Server) -> String {
    format!(
        "source = {{ url = '{}' }}\ntarget = {{ url = '{}' }}\ndatabases = {{ include = ['app*', 'post*'] }}\n",
        source.server_url().await,
        target.server_url().await
    )
}

async fn query(server: &Server, sql: &str) -> Vec<String> {
    query_strings(&server.database("postgres"), sql).await
}

#[tokio::test(flavor = "multi_thread")]
async fn databases_are_created_with_their_properties_and_roles() {
    let source = Server::start(Kind::Postgres, &["max_replication_slots=1"]).await;
    let (target, dir) = (Server::start(Kind::Postgres, &[]).await, TestDir::new());
    source.create("app", &[ITEMS]).await;
    source.process.exec(&[
        "CREATE DATABASE \"app é\" TEMPLATE template0 ENCODING 'LATIN1' LOCALE 'C' CONNECTION LIMIT 40",
        "COMMENT ON DATABASE app IS 'it''s ours'",
        "ALTER DATABASE app SET work_mem = '7MB'",
        "CREATE ROLE unused LOGIN",
        "ALTER ROLE unused IN DATABASE app SET work_mem = '9MB'",
    ]).await;
    target
        .process
        .exec(&[&format!("ALTER ROLE {ACCOUNT} CREATEROLE")])
        .await;
    let job = job_file(&source, &target).await;

    let live = with_job_file(&dir, &format!("{job}{LIVE}"), &["check"])
        .run()
        .await;
    assert!(
        live.to_string()
            .contains("ALTER SYSTEM SET max_replication_slots = 6"),
        "{live}"
    );
    let grants = with_job_file(&dir, &job, &["check", "--grants"])
        .run()
        .await;
    assert!(
        grants.to_string().contains("the password of unused"),
        "{grants}"
    );
    for command in [&["check", "--data"][..], &["plan"]] {
        with_job_file(&dir, &job, command).run().await.expect_ok();
    }
    assert_eq!(query(&target, PROPERTIES).await, [""; 0]);

    with_job_file(&dir, &job, &["clone", "--grants"])
        .run()
        .await
        .expect_ok();
    assert_eq!(
        query(&target, PROPERTIES).await,
        query(&source, PROPERTIES).await
    );
    assert_eq!(
        query_strings(&target.database("app"), "SELECT id::text FROM items").await,
        ["1"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_database_refuses_the_switch_in_both_directions() {
    let (source, target) = (
        Server::start(Kind::Postgres, &[]).await,
        Server::start(Kind::Postgres, &[]).await,
    );
    source.create("app", &[ITEMS]).await;
    source.create("app_empty", &[]).await;
    target.create("post_unrelated", &[]).await;
    source
        .process
        .exec(&["ALTER DATABASE app_empty SET work_mem = '7MB'"])
        .await;
    let job = job_file(&source, &target).await + LIVE;
    let group = RunningGroup::start(TestDir::new(), &job).await;
    for (verb, old, new) in [("cutover", &source, &target), ("reverse", &target, &source)] {
        old.create("app_new", &[]).await;
        let refused = group.run(&[verb, "--yes", "--wait"]).await.to_string();
        assert!(
            refused.contains("ST7002") && refused.contains("app_new"),
            "{refused}"
        );
        old.process.exec(&["DROP DATABASE app_new"]).await;
        group.switch(verb).await;
        new.database("app")
            .exec(&["INSERT INTO items DEFAULT VALUES"])
            .await;
    }
    assert_eq!(
        query(&target, PROPERTIES).await,
        query(&source, PROPERTIES).await
    );
    let ids = query_strings(
        &source.database("app"),
        "SELECT id::text FROM items ORDER BY 1",
    )
    .await;
    assert_eq!(ids, ["1", "2", "3"]);
    group.complete().await;
}
