//! Changing the hosts or the account of a job that has started.

use std::path::Path;

use test_support::network::fault_proxy::Proxy;
use test_support::network::ports::database_port;
use test_support::processes::sterna_command::short_wait;
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Database, Kind};
use test_support::wait::until;

use super::following_job::{FollowingJob, mariadb_with_shop, postgres_with_shop, url};
use super::{Client, wait_for_second_row};

#[tokio::test(flavor = "multi_thread")]
async fn a_running_paused_or_failed_job_moves_but_not_to_an_unrelated_source() {
    let server = mariadb_with_shop().await;
    let (first, second) = (Proxy::to(server.port).await, Proxy::to(server.port).await);
    let job = FollowingJob::start(&url("mysql://root", &[first.port]), "auto_resync = true").await;
    let insert = async |id: u32| {
        server
            .exec("shop", &[&format!("INSERT INTO item VALUES ({id})")])
            .await;
        job.until_rows(id).await;
    };
    first.take_down();
    // Only the reload restores this row, so it must receive the new address too.
    job.target.exec(&["DELETE FROM item"]).await;
    job.cluster
        .sterna(&["reload", "-j", "shop", "-t", "item"])
        .ok()
        .await;
    job.apply(&url("mysql://root", &[second.port]))
        .await
        .expect_ok();
    insert(2).await;

    job.run("pause").await;
    second.take_down();
    server
        .exec("shop", &["CREATE USER app; GRANT ALL ON *.* TO app"])
        .await;
    let direct = url("mysql://app", &[server.port]);
    job.apply(&direct).await.expect_ok();
    job.run("resume").await;
    insert(3).await;

    // This server has the same `server_id` and a longer history, and started later as if restarted.
    let unrelated = mariadb_with_shop().await;
    for id in 100..120 {
        unrelated
            .exec("shop", &[&format!("INSERT INTO item VALUES ({id})")])
            .await;
    }
    job.apply(&url("mysql://root", &[unrelated.port]))
        .await
        .expect_ok();
    job.until_failed("ST2014").await;
    job.run("resume").await;
    job.until_failed("ST2014").await;
    job.apply(&direct).await.expect_ok();
    insert(4).await;

    let refused = job.apply(&direct.replace("/shop", "/mysql")).await;
    assert!(refused.stderr.contains("ST1004"), "{refused}");
}

async fn until_rows(server: &PgServer, count: &str) {
    until("the rows", short_wait(), || async {
        (server.sql("shop", "SELECT count(*) FROM item") == count).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_target_address_reaches_reverse_replication_and_must_have_the_checkpoint() {
    let (source, server) = (postgres_with_shop(), PgServer::start(&[]));
    server.create("shop");
    let target = Database {
        kind: Kind::Postgres,
        url: server.url("shop"),
        name: "shop".to_owned(),
    };
    let job =
        FollowingJob::start_into(&source.url("shop"), Some(target), "auto_resync = true").await;
    let move_target = async |port: u16| {
        let target = url("postgres://postgres", &[port]);
        job.apply_with_target(&source.url("shop"), &target)
            .await
            .expect_ok();
    };
    let unrelated = postgres_with_shop();
    move_target(unrelated.port).await;
    job.until_failed("ST3011").await;
    // Resuming accepts another server only if it has the job's records.
    source.sql("shop", "INSERT INTO item VALUES (2)");
    job.run("resume").await;
    job.until_failed("ST3003").await;
    assert_eq!(unrelated.sql("shop", "SELECT count(*) FROM item"), "1");

    let address = Proxy::to(server.port).await;
    move_target(address.port).await;
    until_rows(&server, "2").await;
    // The row arrives before the resync has finished.
    until("the cutover to be possible", short_wait(), || async {
        let dry_run = job.cluster.sterna(&["cutover", "-j", "shop", "--dry-run"]);
        (dry_run.run().await.code == 0).then_some(())
    })
    .await;
    let cutover = ["cutover", "-j", "shop", "--yes", "--wait"];
    job.cluster.sterna(&cutover).ok().await;
    address.take_down();
    move_target(server.port).await;
    server.sql("shop", "INSERT INTO item VALUES (3)");
    until_rows(&source, "3").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_account_that_cannot_identify_the_server_cannot_change_its_host() {
    let server = postgres_with_shop();
    server.sql(
        "shop",
        "CREATE USER app REPLICATION; ALTER TABLE item OWNER TO app; GRANT CREATE ON DATABASE shop \
         TO app; CREATE USER other REPLICATION IN ROLE app; \
         REVOKE EXECUTE ON FUNCTION pg_postmaster_start_time FROM PUBLIC",
    );
    let job = FollowingJob::start(&url("postgres://app", &[server.port]), "").await;
    let address = Proxy::to(server.port).await;
    let refused = job.apply(&url("postgres://app", &[address.port])).await;
    assert!(refused.stderr.contains("ST1011"), "{refused}");
    job.apply(&url("postgres://other", &[server.port]))
        .await
        .expect_ok();
    server.sql(
        "shop",
        "ALTER USER app NOLOGIN; INSERT INTO item VALUES (2)",
    );
    job.until_rows(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn running_clone_again_with_another_url_continues_the_job() {
    let (client, server) = (Client::new().await, postgres_with_shop());
    server.sql(
        "shop",
        "CREATE USER app SUPERUSER; CREATE USER other SUPERUSER",
    );
    let target = client.0.database(Kind::Sqlite, "copy").await;
    let (first, second) = (Proxy::to(server.port).await, Proxy::to(server.port).await);
    let run = async |args: &[&str]| {
        let command = client.sterna(&["clone", "--follow", "--progress", "plain"]);
        let mut job = command.args(args).spawn();
        job.wait_output("in sync", short_wait()).await;
        job
    };
    // A new job would refuse the target, which has rows after the first run.
    for account in ["postgres://app", "postgres://other"] {
        run(&[&url(account, &[first.port]), &target.url])
            .await
            .kill()
            .await;
    }
    first.take_down();
    let name = Path::new(&target.name)
        .file_stem()
        .expect("a file")
        .display();
    let job_file = format!(
        "version = 1\nname = '{name}'\n[source]\nurl = '{}'\n[target]\nurl = '{}'\n",
        url("postgres://app", &[server.port]),
        target.url
    );
    client.write("job.toml", job_file);
    let mut job = run(&["-f", "job.toml"]).await;
    server.sql("shop", "INSERT INTO item VALUES (2)");
    wait_for_second_row(&mut job, &target).await;
    job.kill().await;

    // Without a job file or a state directory, other hosts mean another job.
    let moved = url("postgres://app", &[second.port]);
    let separate = client
        .sterna(&["clone", "--follow", &moved, &target.url])
        .run()
        .await;
    assert!(separate.stderr.contains("ST3001"), "{separate}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_directory_follows_its_server_to_another_port() {
    let (client, mut server) = (Client::new().await, mariadb_with_shop().await);
    let target = client.0.database(Kind::Sqlite, "copy").await;
    let run = async |port: u16| {
        let source = url("mysql://root", &[port]);
        let command = client.sterna(&["clone", &source, &target.url, "--follow"]);
        let mut job = command
            .args(&["--progress", "plain", "--state-dir", "job"])
            .spawn();
        job.wait_output("in sync", short_wait()).await;
        job
    };
    run(server.port).await.kill().await;
    // The pin recognizes a restart by the server's uptime, which has whole seconds.
    server.exec("shop", &["DO SLEEP(2)"]).await;
    server.stop().await;
    server.port = database_port();
    server.launch().await;
    server.exec("shop", &["INSERT INTO item VALUES (2)"]).await;
    let mut job = run(server.port).await;
    wait_for_second_row(&mut job, &target).await;
    job.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resync_from_an_unrelated_server_needs_permission() {
    let (server, unrelated) = (postgres_with_shop(), postgres_with_shop());
    unrelated.sql("shop", "DELETE FROM item");
    let address = Proxy::to(server.port).await;
    let job = FollowingJob::start(
        &url("postgres://postgres", &[address.port]),
        "auto_resync = true",
    )
    .await;
    address.switch_to(unrelated.port);
    address.disconnect_all();
    job.until_failed("ST2014").await;
    job.run("resync").await;
    job.until_failed("ST2014").await;

    let resync = |flags: &[&str]| job.cluster.sterna(&["resync", "-j", "shop"]).args(flags);
    let refused = resync(&["--dry-run"]).run().await;
    assert!(refused.stderr.contains("--trust-source"), "{refused}");
    let preview = resync(&["--dry-run", "--trust-source", "-o", "json"])
        .ok()
        .await;
    assert_eq!(preview.json()["tables"][0]["deleted"], 1, "{preview}");
    resync(&["--trust-source", "--no-save-rows"]).ok().await;
    job.until_rows(0).await;
    assert!(!job.cluster.dir.path().join("saved-rows").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn job_files_inherit_client_settings_without_changing_existing_jobs() {
    let (client, server) = (Client::new().await, postgres_with_shop());
    let job = FollowingJob::start(&server.url("shop"), "").await;
    let apply = |file: &str| {
        job.cluster
            .sterna(&["apply", "-f", file])
            .env("PGSSLMODE", "require")
    };
    let again = apply(&job.cluster.dir.file("shop.toml")).ok().await;
    assert!(again.stdout.contains("job/shop unchanged"), "{again}");

    // The server has no TLS.
    let target = format!("sqlite:{}", client.path("copy.db"));
    let file = job
        .cluster
        .job_file("new", &server.url("shop"), &target, "");
    let submitted = apply(&file).args(&["--wait-for", "completed"]).run().await;
    assert!(submitted.stderr.contains("ST2018"), "{submitted}");
    let local = client
        .sterna(&["clone", "-f", &file])
        .env("PGSSLMODE", "require")
        .run()
        .await;
    assert!(local.stderr.contains("ST2018"), "{local}");

    let service = format!(
        "[shop]\nhost=127.0.0.1\nport={}\nuser=postgres\ndbname=shop\npassword=canary\n",
        server.port
    );
    client.write(".pg_service.conf", service);
    let file = job
        .cluster
        .job_file("new", "postgres://?service=shop", &target, "");
    client
        .sterna(&["clone", "-f", &file, "--state-dir", "by-service"])
        .ok()
        .await;
    let stored = std::fs::read_to_string(client.path("by-service/clone.json")).expect("readable");
    assert!(!stored.contains("canary"), "{stored}");
}
