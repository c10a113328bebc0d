//! A PostgreSQL server moves with its databases' properties, and no database is left behind.

use test_support::processes::sterna_command::{TestDir, short_wait};
use test_support::test_env::Kind;
use test_support::wait::until;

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
    target.allow_role_creation().await;
    let job = job_file(&source, &target).await;

    let live = with_job_file(&dir, &format!("{job}{LIVE}"), &["check"])
        .run()
        .await;
    assert!(
        live.to_string()
            .contains("ALTER SYSTEM SET max_replication_slots = 6"),
        "{live}"
    );
    let only_downtime = ["check", "--include-check", "group-downtime", "-o", "json"];
    for (mode, warnings) in [(LIVE, 1), ("", 0)] {
        let checked = with_job_file(&dir, &format!("{job}{mode}"), &only_downtime)
            .ok()
            .await;
        assert_eq!(checked.json()["warnings"], warnings, "{checked}");
    }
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

    let read_only = "ALTER DATABASE app SET default_transaction_read_only=on";
    source.process.exec(&[read_only]).await;
    let cloned = with_job_file(&dir, &job, &["clone", "--grants"]).ok().await;
    assert!(cloned.to_string().contains(read_only), "{cloned}");
    target.process.exec(&[read_only]).await;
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
    // From five databases on, each member finalizes its new side with consecutive queries.
    for name in ["app_empty", "app3", "app4", "app5"] {
        source.create(name, &[]).await;
    }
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

/// Starts a live group of two databases. The primary's database uses none of the added roles.
async fn start_with_roles() -> (Server, Server, String, RunningGroup) {
    let source = Server::start(Kind::Postgres, &[]).await;
    let target = Server::start(Kind::Postgres, &[]).await;
    source.create("app", &[ITEMS]).await;
    source
        .create(
            "app2",
            &[
                ITEMS,
                "CREATE ROLE clerk; CREATE ROLE tuned LOGIN; CREATE ROLE unused LOGIN",
                "GRANT SELECT ON items TO clerk",
                "ALTER ROLE clerk SET work_mem = '5MB'",
                "ALTER ROLE unused SET work_mem = '6MB'",
                "ALTER ROLE tuned IN DATABASE app2 SET work_mem = '7MB'",
                "ALTER DATABASE app2 SET work_mem = '8MB'",
            ],
        )
        .await;
    source.allow_role_creation().await;
    target.allow_role_creation().await;
    let job = format!(
        "grants = true\n{}{LIVE}probe = {{ user = 'tuned' }}",
        job_file(&source, &target).await
    );
    let group = RunningGroup::start(TestDir::new(), &job).await;
    (source, target, job, group)
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_primary_migrates_all_roles() {
    let (source, target, _, group) = start_with_roles().await;
    let verified = group.run(&["verify"]).await;
    verified.expect_ok();
    assert!(!verified.to_string().contains("work_mem"), "{verified}");

    group.switch("cutover").await;
    for (member, has_all_roles) in [("shop.app", true), ("shop.app2", false)] {
        let status = group
            .sterna(&["status", "-j", member, "-o", "json"])
            .ok()
            .await;
        let checks = status.json()["cutover"].to_string();
        assert!(checks.contains("tuned can log in"), "{checks}");
        assert_eq!(
            checks.contains("password of unused"),
            has_all_roles,
            "{checks}"
        );
    }
    target
        .database("app2")
        .exec(&[
            "CREATE ROLE late; CREATE ROLE stranger",
            "GRANT SELECT ON items TO late",
            "ALTER ROLE late SET work_mem = '9MB'",
        ])
        .await;
    group.switch("reverse").await;
    target.process.exec(&["DROP ROLE stranger"]).await;
    let roles = "SELECT concat_ws('|', rolname, rolconfig, has_table_privilege(oid, 'items', 'SELECT')) \
                 FROM pg_roles WHERE rolname ~ '^(clerk|tuned|unused|late|stranger)$' ORDER BY 1";
    for sql in [roles, PROPERTIES] {
        assert_eq!(
            query_strings(&target.database("app2"), sql).await,
            query_strings(&source.database("app2"), sql).await
        );
    }
    group.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelling_survives_dropped_databases_and_reports_a_failed_cleanup() {
    let (source, mut target, job, mut group) = start_with_roles().await;
    // `sterna apply` cannot list the databases, and says so unless it is quiet.
    source
        .process
        .exec(&["REVOKE SELECT ON pg_database FROM PUBLIC"])
        .await;
    let apply = ["-C", &group.address, "apply", "--quiet"];
    for (args, warns) in [(&apply[..3], true), (&apply[..], false)] {
        let applied = with_job_file(&group.dir, &job, args).run().await;
        assert_eq!(
            applied.to_string().contains("could not look"),
            warns,
            "{applied}"
        );
    }
    source
        .process
        .exec(&["GRANT SELECT ON pg_database TO PUBLIC"])
        .await;

    group.process.kill().await;
    let active = "SELECT slot_name::text FROM pg_replication_slots WHERE active";
    until("the slots to be idle", short_wait(), || async {
        query(&source, active).await.is_empty().then_some(())
    })
    .await;
    source.process.drop_database("app").await;
    target.process.drop_database("app2").await;
    target
        .process
        .exec(&[&format!("ALTER ROLE {ACCOUNT} NOLOGIN")])
        .await;
    target.process.stop().await;

    let cancel = || with_job_file(&group.dir, &job, &["clone", "--cancel"]);
    let mut waiting = cancel().spawn();
    waiting
        .wait_output("the cleanup is waiting for", short_wait())
        .await;
    target.process.run().await;
    let refused = waiting.finish(short_wait()).await;
    assert!(refused.to_string().contains("ST2002"), "{refused}");
    assert_ne!(refused.code, 0, "{refused}");

    target
        .process
        .exec(&[&format!("ALTER ROLE {ACCOUNT} LOGIN")])
        .await;
    cancel().ok().await;
    let slots = "SELECT slot_name::text FROM pg_replication_slots";
    assert_eq!(query(&source, slots).await, [""; 0]);
}
