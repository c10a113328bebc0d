//! Scheduled jobs run only on the active side, and merging them spares the target's own rows.

use test_support::processes::sterna_command::{Sterna, clone};
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Kind, TestEnv};

use super::{DATABASE, listed_items, start_servers};
use crate::cutover::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;

/// There is no 30 February, so the jobs never run.
const SCHEMA: &str = "CREATE EXTENSION pg_cron; CREATE EXTENSION pg_partman;
    CREATE TABLE visit (id bigint PRIMARY KEY) PARTITION BY RANGE (id);
    CREATE TABLE visit_template (id bigint PRIMARY KEY);
    SELECT create_parent('public.visit', 'id', '100', p_premake := 1, p_template_table := 'public.visit_template');
    SELECT cron.schedule(name, '0 0 30 2 *', 'SELECT 1') FROM unnest('{kept,off,gone}'::text[]) name;
    SELECT cron.alter_job(2, active := false);
    INSERT INTO cron.job_run_details (jobid, status) SELECT 1, 'succeeded' FROM generate_series(1, 5000)";

/// Describes the jobs that are switched on.
fn running(server: &PgServer) -> String {
    let sql = "SELECT jobname || ': ' || command FROM cron.job WHERE active ORDER BY jobid;
        SELECT partition_interval || ' x ' || premake FROM part_config WHERE automatic_maintenance = 'on'";
    server.sql(DATABASE, sql).replace('\n', ", ")
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_and_their_changes_follow_the_active_side() {
    let Some((source, target, dir)) = start_servers(SCHEMA) else {
        return;
    };
    let fixture =
        CutoverFixture::start(dir, &source.url(DATABASE), &target.url(DATABASE), "", &[]).await;
    assert_eq!(running(&target), "");
    let own = "INSERT INTO cron.job (jobid, jobname, schedule, command) VALUES (90, 'own', '0 0 30 2 *', 'SELECT 9')";
    target.sql(DATABASE, own);
    source.sql(
        DATABASE,
        "SELECT cron.unschedule('gone'), cron.alter_job(1, command := 'SELECT 2'); UPDATE part_config SET premake = 2;
        SELECT cron.schedule('new', '0 0 30 2 *', 'SELECT 3'); DELETE FROM cron.job_run_details WHERE runid <= 10",
    );
    fixture.switch("cutover").await;
    assert_eq!(
        running(&target),
        "kept: SELECT 2, new: SELECT 3, own: SELECT 9, 100 x 2"
    );
    assert_eq!(running(&source), "");
    assert_eq!(
        target.sql(DATABASE, "SELECT count(*) FROM cron.job_run_details"),
        "4990"
    );

    target.sql(
        DATABASE,
        "SELECT cron.unschedule('new'), cron.schedule('last', '0 0 30 2 *', 'SELECT 4'); UPDATE part_config SET premake = 3",
    );
    fixture.switch("reverse").await;
    fixture.complete().await;
    assert_eq!(
        running(&source),
        "kept: SELECT 2, last: SELECT 4, own: SELECT 9, 100 x 3"
    );
    assert_eq!(running(&target), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_cannot_be_read_or_written_need_acceptance() {
    let Some((source, target, dir)) = start_servers(SCHEMA) else {
        return;
    };
    let (from, to) = (source.url(DATABASE), target.url(DATABASE));
    let account = "CREATE ROLE plain LOGIN IN ROLE pg_read_all_data;
        GRANT CREATE ON DATABASE postgres TO plain; GRANT CREATE ON SCHEMA public TO plain";
    source.sql(DATABASE, account);
    target.sql(DATABASE, account);
    target.sql(
        DATABASE,
        "CREATE EXTENSION pg_cron; CREATE EXTENSION pg_partman; SELECT cron.schedule('own', '0 0 30 2 *', 'SELECT 9')",
    );
    let plain = |url: &str| url.replace("postgres@", "plain@");
    for (from, to, table) in [
        (plain(&from), to.clone(), "job of pg_cron"),
        (from.clone(), plain(&to), "part_config of pg_partman"),
        (from.clone(), to.clone(), "job of pg_cron"),
    ] {
        let refused = Sterna::new(dir.path(), &["check", &from, &to]).run().await;
        let remedy = format!("omitted-rows:{table}");
        assert!(
            refused.code != 0 && refused.to_string().contains(&remedy),
            "{refused}"
        );
    }
    let accepted = clone(&dir, &from, &to).args(&[
        "--target-mode",
        "recreate",
        "--accept",
        "omitted-rows:* of pg_cron",
    ]);
    let listed = listed_items(&accepted.args(&["-o", "json"]).ok().await.json());
    assert!(
        listed.contains(&"extension data job of pg_cron".to_owned()),
        "{listed:?}"
    );
    assert_eq!(running(&target), "own: SELECT 9, 100 x 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incremental_backup_has_the_current_jobs() {
    let Some((source, target, dir)) = start_servers(SCHEMA) else {
        return;
    };
    let (from, archive) = (
        source.url(DATABASE),
        format!("file://{}", dir.file("archive")),
    );
    let backup =
        |option: &str| Sterna::new(dir.path(), &["backup", "create", &from, &archive, option]);
    backup("--keep-log").ok().await;
    source.sql(
        DATABASE,
        "SELECT cron.unschedule('gone'); INSERT INTO visit VALUES (1)",
    );
    backup("--since=latest").ok().await;
    Sterna::new(dir.path(), &["restore", &archive, &target.url(DATABASE)])
        .ok()
        .await;
    assert_eq!(running(&target), "100 x 1");
    assert_eq!(
        target.sql(DATABASE, "SELECT count(*) FROM cron.job_run_details"),
        "5000"
    );

    // The job that was scheduled after the recovery point must not run.
    let now = "SELECT to_char(now() AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.US\"Z\"')";
    source.sql(DATABASE, "INSERT INTO visit VALUES (2)");
    let time = source.sql(DATABASE, now);
    source.sql(
        DATABASE,
        "SELECT cron.schedule('purge', '0 0 30 2 *', 'DELETE FROM visit'); DELETE FROM visit",
    );
    backup("--since=latest").ok().await;
    let recovered = PgServer::start_with_extensions(&[]).expect("available");
    let restore = [
        "restore",
        &archive,
        &recovered.url(DATABASE),
        "--to-time",
        &time,
        "--start-scheduled-jobs",
    ];
    Sterna::new(dir.path(), &restore).ok().await;
    assert_eq!(recovered.sql(DATABASE, "SELECT count(*) FROM visit"), "2");
    assert_eq!(running(&recovered), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_starts_the_events_of_the_source_only_on_request() {
    for kind in [Kind::Mariadb, Kind::Mysql9] {
        let Some(env) = TestEnv::new(&[kind]).await else {
            continue;
        };
        let (source, target) = (
            env.database(kind, "shop").await,
            env.database(kind, "copy").await,
        );
        let mut setup = vec![
            "CREATE TABLE t (id int PRIMARY KEY)".to_owned(),
            "SET collation_connection = latin1_bin".to_owned(),
        ];
        for (name, status) in [("a", "ENABLE"), ("b", "DISABLE"), ("c", "DISABLE ON SLAVE")] {
            setup.push(format!("CREATE EVENT {name} ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' {status} DO DELETE FROM t"));
        }
        source.exec(&setup).await;
        let report = env.copy(&source, &target, &[]).await;
        assert!(report.stdout.contains(".`a` ENABLE"), "{report}");
        let enabled = "SELECT event_name FROM information_schema.events WHERE event_schema = DATABASE() AND status = 'ENABLED'";
        assert_eq!(query_strings(&target, enabled).await, [""; 0]);
        let starting = ["--target-mode", "recreate", "--start-scheduled-jobs"];
        env.copy(&source, &target, &starting).await;
        let sql = "SELECT concat_ws(' ', event_name, status, collation_connection) FROM information_schema.events \
                   WHERE event_schema = DATABASE() ORDER BY 1";
        assert_eq!(
            query_strings(&source, sql).await,
            query_strings(&target, sql).await
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn completing_a_partial_copy_starts_its_events_only_on_request() {
    let env = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = env.database(Kind::Mariadb, "shop").await;
    source
        .exec(&[
            "CREATE TABLE t (id int PRIMARY KEY)",
            "CREATE TABLE secret (id int PRIMARY KEY)",
            "CREATE EVENT a ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO DELETE FROM t",
        ])
        .await;
    for (name, flag, is_started) in [
        ("staging", None, false),
        ("successor", Some("--start-scheduled-jobs"), true),
    ] {
        let target = env.database(Kind::Mariadb, name).await;
        env.follow_until_synced(&source, &target, &["-x", "secret"])
            .await;
        let mut options = vec!["-x", "secret", "--complete"];
        options.extend(flag);
        env.follow(&source, &target, &options).ok().await;
        let sql = "SELECT status = 'ENABLED' FROM information_schema.events WHERE event_schema = DATABASE()";
        assert_eq!(target.query_bool(sql).await, Ok(is_started));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn excluded_tables_keep_their_jobs_on_the_source() {
    let Some((source, target, dir)) = start_servers(SCHEMA) else {
        return;
    };
    let (from, to, before) = (source.url(DATABASE), target.url(DATABASE), running(&source));
    let fixture = CutoverFixture::start_with(dir, (&from, &to), "", &[], &["-x", "visit"]).await;
    let checked = fixture.run(&["cutover", "--dry-run"]).await;
    assert!(checked.to_string().contains("scheduled-jobs"), "{checked}");
    fixture.switch("cutover").await;
    assert_eq!(running(&source), before);
    assert_eq!(running(&target), "kept: SELECT 1, gone: SELECT 1");
    fixture.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cutover_warns_of_jobs_that_it_cannot_start() {
    let Some((source, target, dir)) = start_servers(SCHEMA) else {
        return;
    };
    let fixture =
        CutoverFixture::start(dir, &source.url(DATABASE), &target.url(DATABASE), "", &[]).await;
    target.sql(DATABASE, "ALTER TABLE cron.job ADD CHECK (NOT active)");
    let switched = fixture.run(&["cutover", "--yes", "--wait"]).await;
    assert!(
        switched.code == 0 && switched.to_string().contains("jobs-paused"),
        "{switched}"
    );
    fixture.complete().await;
}
