//! Keys whose values only the source equates need acceptance, wherever those values are.

use std::time::Duration;

use test_support::network::fault_proxy::Proxy;
use test_support::processes::sterna_command::Sterna;
use test_support::test_env::Kind::{Mariadb, Postgres, Sqlite};

use super::fixture::{Migration, until_true};

const ITEM: &str = "changed-results:key-collation";
const ACCEPT: &str = "--accept=changed-results:key-collation";
const LOGINS: &str =
    "CREATE TABLE t (id int PRIMARY KEY, login varchar(20) UNIQUE) CHARSET utf8mb4";

#[tokio::test(flavor = "multi_thread")]
async fn keys_whose_values_compare_differently_need_acceptance() {
    let source = "CREATE TABLE t (login varchar(9) PRIMARY KEY, city varchar(9) UNIQUE,
            tag varchar(9) COLLATE utf8mb4_bin UNIQUE, mail varchar(9) UNIQUE,
            exact varchar(9) COLLATE utf8mb4_bin UNIQUE, note text) CHARSET utf8mb4;
        CREATE TABLE u (login varchar(9) REFERENCES t (login)) CHARSET utf8mb4;
        INSERT INTO t VALUES ('Rene', 'москва', 'new ', '東京', 'é', 'Köln');
        INSERT INTO u VALUES ('René')";
    // `NOCASE` folds only ASCII letters.
    for (to, names) in [
        (Postgres, ": t.tag, u.login;"),
        (Sqlite, ": t.city, t.tag, u.login;"),
    ] {
        let job = Migration::new((Mariadb, source), (to, "")).await;
        let refused = job.env.clone(&job.source, &job.target, &[]).run().await;
        for word in ["ST2011", names, ITEM] {
            assert!(refused.stderr.contains(word), "{refused}");
        }
        job.source.exec(&["DELETE FROM u"]).await;
        job.assess(&[]).await;
        job.enable_choices();
        job.run_job("clone", &[]).await.expect_ok();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_accent_in_the_last_row_is_found_by_the_assessment_and_by_the_copy() {
    let rows = "SELECT seq, IF(seq < 120000, CONCAT('user', seq), 'zoë') FROM seq_1_to_120000";
    let source = format!("{LOGINS}; INSERT INTO t {rows}");
    let job = Migration::new((Mariadb, &source), (Sqlite, "")).await;
    let report = job.assess(&[]).await;
    let mut checks = report["checks"].as_array().expect("checks").iter();
    assert!(checks.all(|check| check["name"] != "key-collation"));
    let file = std::fs::read_to_string(job.job_path()).expect("written");
    assert!(file.contains(ITEM), "{file}");

    let state = job.env.dir.file("state");
    let refused = job.run("clone", &["--state-dir", &state]).await;
    assert!(
        refused.code != 0 && refused.stderr.contains(ITEM),
        "{refused}"
    );
    job.run("clone", &["--state-dir", &state, ACCEPT])
        .await
        .expect_ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_accent_that_arrives_during_cdc_needs_acceptance_at_the_cutover() {
    let source = format!("{LOGINS}; CREATE TABLE gone (tag varchar(9) PRIMARY KEY)");
    let job = Migration::new((Mariadb, &source), (Postgres, "")).await;
    let live = job.follow("", &["--drift=apply"]).await;
    let changes = [
        "DROP TABLE gone",
        "ALTER TABLE t RENAME COLUMN login TO name",
        "INSERT INTO t VALUES (1, 'René')",
    ];
    job.source.exec(&changes).await;
    until_true(&job.target, "count(*) = 1 FROM t").await;
    let refused = live.run(&["cutover", "--yes", "--wait"]).await;
    let said = refused.to_string();
    assert!(refused.code != 0 && said.contains(ITEM), "{refused}");
    let (dir, stopped) = live.stop("INT").await;
    assert!(stopped.stderr.contains("t.name"), "{stopped}");
    let (file, state) = (dir.file("job.toml"), dir.file("state"));
    let clone = ["clone", "-f", &file, "--state-dir", &state];
    let options = ["--drift=apply", "--complete", ACCEPT];
    Sterna::new(dir.path(), &clone).args(&options).ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_table_of_a_distant_source_is_examined() {
    let create = |no| format!("CREATE TABLE t{no} (k varchar(9) PRIMARY KEY) CHARSET utf8mb4;");
    let source = String::from_iter((100..200).map(create)) + "INSERT INTO t199 VALUES ('René')";
    let job = Migration::new((Mariadb, &source), (Sqlite, "")).await;
    let address = job.source.url.rsplit_once(':').expect("a port").1;
    let port = address.split('/').next().and_then(|port| port.parse().ok());
    let proxy = Proxy::to(port.expect("a port")).await;
    proxy.delay(Duration::from_millis(40));
    let distant = proxy.readable_url(&job.source.url);
    let check = Sterna::new(job.env.dir.path(), &["check", &distant, &job.target.url]);
    let refused = check.run().await;
    assert!(
        refused.code != 0 && refused.stdout.contains(ITEM),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_accent_in_a_deferred_table_needs_acceptance_at_the_cutover() {
    let source = format!("{LOGINS}; CREATE TABLE tags (tag varchar(9) PRIMARY KEY) ENGINE MyISAM");
    let job = Migration::new((Mariadb, &source), (Postgres, "")).await;
    let live = job.follow("", &[]).await;
    job.source.exec(&["INSERT INTO tags VALUES ('café')"]).await;
    let refused = live.run(&["cutover", "--yes", "--wait"]).await;
    assert!(
        refused.code != 0 && refused.to_string().contains(ITEM),
        "{refused}"
    );
    live.stop("INT").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_with_an_emoji_needs_acceptance() {
    let source = format!("{LOGINS}; INSERT INTO t VALUES (1, '🍕')");
    let job = Migration::new((Mariadb, &source), (Sqlite, "")).await;
    let refused = job.env.clone(&job.source, &job.target, &[]).run().await;
    assert!(
        refused.code != 0 && refused.stderr.contains(ITEM),
        "{refused}"
    );
}
