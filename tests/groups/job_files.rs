//! Job files and options that describe groups, and resuming a group with the same command.

use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::test_env::Kind;

use super::fixture::{LIVE, RunningGroup, Server, query_strings, with_job_file};

const TABLE: [&str; 2] = [
    "CREATE TABLE t (id int PRIMARY KEY)",
    "INSERT INTO t VALUES (1), (2), (3)",
];

#[tokio::test]
async fn problems_of_a_group_file_have_line_numbers() {
    let dir = TestDir::new();
    let job = "source = { url = 'sqlite:a' }
        target = { url = 'sqlite:b' }
        sharding = { key = 'id' }
        shards = [
          { name = 'x', url = 'sqlite:c', from = 1.5 },
          { name = 'x', url = 'sqlite:c' },
          { url = 'oracle:d', vaules = [1] },
        ]";
    let output = with_job_file(&dir, job, &["check", "-o", "json"])
        .run()
        .await;
    let what = output.json()["error"]["what"].to_string();
    for place in [
        ":4: `target.url`",
        ":5: `sharding.method`",
        ":7: `shards[1].from`",
        ":8: `shards[2].name`",
        ":8: `shards[2].url`",
        ":9: `shards[3].vaules`",
    ] {
        assert!(what.contains(place), "{place}: {output}");
    }
    let files = ["clone", "sqlite:a", "sqlite:b", "--all-databases"];
    assert_eq!(Sterna::new(dir.path(), &files).run().await.code, 2);
}

#[tokio::test]
async fn written_job_file_keeps_the_shards() {
    let (dir, server) = (TestDir::new(), Server::start(Kind::Postgres, &[]).await);
    server.create("whole", &TABLE).await;
    let shards = [
        server.create("even", &[]).await,
        server.create("odd", &[]).await,
    ];
    let [whole, even, odd] = ["whole", "even", "odd"].map(|name| server.url(name));
    let job = format!(
        "source.url = '{whole}'
         sharding = {{ method = 'modulo', key = 'id' }}
         shards = [{{ url = '{even}' }}, {{ url = '{odd}' }}]"
    );
    let file = dir.file("written.toml");
    with_job_file(&dir, &job, &["check", "--data", "--write-job", &file])
        .run()
        .await
        .expect_ok();
    for command in ["plan", "clone"] {
        let output = Sterna::new(dir.path(), &[command, "-f", &file, "-o", "json"])
            .run()
            .await;
        output.expect_ok();
        assert_eq!(output.json()["members"][1]["job"], "shop.1", "{output}");
    }
    let ids = "SELECT id::text FROM t ORDER BY 1";
    assert_eq!(query_strings(&shards[0], ids).await, ["2"]);
    assert_eq!(query_strings(&shards[1], ids).await, ["1", "3"]);
}

#[tokio::test]
async fn resumed_group_adds_databases_and_loses_no_member() {
    let (source, target) = (
        Server::start(Kind::Postgres, &[]).await,
        Server::start(Kind::Postgres, &[]).await,
    );
    let first = source.create("app_b", &TABLE).await;
    let job = format!(
        "source.url = '{}'\ntarget.url = '{}'\ndatabases.include = ['app_*']{LIVE}",
        source.server_url().await,
        target.server_url().await
    );
    let dir = interrupt(RunningGroup::start(TestDir::new(), &job).await).await;

    source.create("app_a", &TABLE).await;
    let omitting = ["clone", "--exclude-database", "app_b", "-o", "json"];
    let refused = with_job_file(&dir, &job, &omitting).run().await;
    assert_eq!(refused.json()["error"]["code"], "ST1011", "{refused}");

    let group = RunningGroup::start(dir, &job).await;
    let status = group.run(&["status", "-o", "json"]).await.json();
    assert_eq!(status["members"][0]["job"], "shop.app_b");
    assert_eq!(
        query_strings(&target.database("app_a"), "SELECT count(*)::text FROM t").await,
        ["3"]
    );

    let dir = interrupt(group).await;
    with_job_file(&dir, &job, &["clone", "--cancel"])
        .run()
        .await
        .expect_ok();
    assert_eq!(
        query_strings(&first, "SELECT count(*)::text FROM pg_replication_slots").await,
        ["0"]
    );
}

#[tokio::test]
async fn clone_reloads_and_resyncs_a_resumed_group() {
    let server = Server::start(Kind::Postgres, &[]).await;
    let job = super::commands::split(&server).await + LIVE;
    server.database("shop").exec(&["ANALYZE orders"]).await;
    let mut group = RunningGroup::start(TestDir::new(), &job).await;
    let status = group.run(&["status", "-o", "json"]).await.json();
    assert_eq!(status["rows_estimated"], 10);
    for command in [&["clone", "--reload", "orders"][..], &["clone", "--resync"]] {
        let dir = interrupt(group).await;
        let shards = ["s0", "s1"].map(|name| server.database(name));
        for shard in &shards {
            shard.exec(&["DELETE FROM orders WHERE id < 3"]).await;
        }
        let process = with_job_file(&dir, &job, command).spawn();
        group = RunningGroup::attach(dir, process).await;
        for shard in &shards {
            let count = query_strings(shard, "SELECT count(*)::text FROM orders").await;
            assert_eq!(count, ["5"], "{command:?}");
        }
    }
    group.complete().await;
}

async fn interrupt(group: RunningGroup) -> TestDir {
    group.process.signal("INT");
    assert_eq!(group.process.finish(short_wait()).await.code, 130);
    group.dir
}
