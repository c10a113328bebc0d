//! UTF-8 in `latin1` columns arrives decoded or not at all, unless the user accepts it as it is read.

use serde_json::Value;
use test_support::processes::sterna_command::Sterna;
use test_support::test_env::Kind::{Mariadb, Postgres, Sqlite};
use test_support::wait::{secs, until};

use super::fixture::{Migration, assert_true, summarize, until_true};

const NAMES: &str = "CREATE TABLE t (id int PRIMARY KEY, name varchar(20)) CHARSET latin1";
const DECODE: &str = "--source-encoding=utf-8,latin1";

/// Writes the job file, with `rules` for the table `t`.
fn write_rules(job: &Migration, rules: &str) {
    let (source, target) = (&job.source.url, &job.target.url);
    let file = format!(
        "name = 'shop'\nsource.url = '{source}'\ntarget.url = '{target}'\n[[table]]\nname = 't'\n{rules}"
    );
    std::fs::write(job.job_path(), file).expect("writable");
}

#[tokio::test(flavor = "multi_thread")]
async fn utf8_in_latin1_columns_is_reported_and_decoded() {
    let source = "CREATE TABLE t (id int PRIMARY KEY, name varchar(9), city text) CHARSET latin1;
        INSERT INTO t VALUES (1, _binary 'Á🙂', 'Köln'), (2, 'café', 'Genève')";
    let is_decoded = [
        "name = 'Á🙂' AND city = 'Köln' FROM t WHERE id = 1",
        "name = 'café' FROM t WHERE id = 2",
    ];
    let job = Migration::new((Mariadb, source), (Postgres, "")).await;
    let quick = job
        .run("check", &["--include-check", "text-encoding", "-o", "json"])
        .await;
    assert_eq!(quick.json()["warnings"], 1, "{quick}");
    let refused = job.env.clone(&job.source, &job.target, &[]).run().await;
    for word in ["ST2011", "utf8-in-latin1:t.name", "--source-encoding"] {
        assert!(refused.stderr.contains(word), "{refused}");
    }
    assert!(!refused.stderr.contains("t.city"), "{refused}");
    assert_true(&job.target, &["to_regclass('t') IS NULL"]).await;
    assert_eq!(
        summarize(&job.assess(&[]).await),
        ["t.name utf8-in-latin1 1"]
    );
    job.enable_choices();
    job.run_job("clone", &[]).await.expect_ok();
    assert_true(&job.target, &is_decoded).await;

    let same_engine = job.env.database(Mariadb, "decoded").await;
    job.env
        .copy(
            &job.source,
            &same_engine,
            &["--source-encoding", "utf-8,latin1"],
        )
        .await;
    assert_true(&same_engine, &is_decoded).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn utf8_in_a_late_latin1_row_stops_the_copy() {
    let source = "CREATE TABLE t (id int PRIMARY KEY, name varchar(9)) CHARSET latin1;
        INSERT INTO t SELECT seq, IF(seq = 190000, 'RenÃ©', 'Zoë') FROM seq_1_to_200000";
    let restart = ["--source-encoding=utf-8,latin1", "--target-mode=recreate"];
    let accept = ["--accept=utf8-in-latin1:t.name"];
    for (remedy, stored) in [(&restart[..], "René"), (&accept, "RenÃ©")] {
        let job = Migration::new((Mariadb, source), (Sqlite, "")).await;
        let stopped = job.run("clone", &[]).await;
        assert_ne!(stopped.code, 0, "{stopped}");
        for word in ["ST4002", "190000", &remedy[0].replacen('=', " ", 1)] {
            assert!(stopped.stderr.contains(word), "{stopped}");
        }
        job.run("clone", remedy).await.expect_ok();
        let has_late_row = format!("name = '{stored}' FROM t WHERE id = 190000");
        let has_others = "count(*) = 199999 FROM t WHERE name = 'Zoë'";
        assert_true(&job.target, &[&has_late_row, has_others]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn utf8_in_a_latin1_change_stops_cdc() {
    let source = "CREATE TABLE t (id int PRIMARY KEY, name varchar(9)) CHARSET latin1";
    let job = Migration::new((Mariadb, source), (Postgres, "")).await;
    let live = job.follow("", &[]).await;
    job.source.exec(&["INSERT INTO t VALUES (1, 'Zoë')"]).await;
    until_true(&job.target, "count(*) = 1 FROM t").await;
    job.source.exec(&["UPDATE t SET name = 'ZoÃ«'"]).await;
    let stopped = live.finish().await;
    assert!(
        stopped.code != 0 && stopped.stderr.contains("utf8-in-latin1:t.name"),
        "{stopped}"
    );
    assert_true(&job.target, &["name = 'Zoë' FROM t"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn utf8_in_labels_defaults_and_truncated_values_is_refused() {
    let source = "CREATE TABLE t (id int PRIMARY KEY, drink enum('cafÃ©'), plain enum('café'),
            city varchar(9) DEFAULT 'ZÃ¼rich', name varchar(10)) CHARSET latin1;
        INSERT INTO t VALUES (1, 'cafÃ©', 'café', 'Bern', 'RenÃ©e ZoÃ')";
    let job = Migration::new((Mariadb, source), (Postgres, "")).await;
    let refused = job.run("clone", &[]).await;
    for column in ["drink", "plain", "city", "name"] {
        let is_named = refused
            .stderr
            .contains(&format!("utf8-in-latin1:t.{column}"));
        assert_eq!(is_named, column != "plain", "{column}: {refused}");
    }
    let options = [DECODE, "--accept=utf8-in-latin1:t.drink"];
    let stopped = job.run("clone", &options).await;
    assert!(stopped.stderr.contains("invalid-text:t.name"), "{stopped}");
    let options = [&options[..], &["--accept=invalid-text:t.name"]].concat();
    job.run("clone", &options).await.expect_ok();
    assert_true(&job.target, &["name = 'Renée Zo\u{fffd}' FROM t"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_do_not_conceal_utf8_in_latin1() {
    let source = format!(
        "{NAMES}; INSERT INTO t SELECT seq, IF(seq = 190000, 'voilÃ\u{a0}', 'x') FROM seq_1_to_200000"
    );
    let computed = "column = [{ name = 'name', drop = true }]\n\
        computed = [{ name = 'label', type = 'text', expression = 'name' }]";
    for (rules, options, expected) in [
        (
            "column = [{ name = 'name', trim = 'both' }]",
            &[][..],
            "utf8-in-latin1:t.name",
        ),
        (computed, &[DECODE], "utf8-in-latin1:t.label"),
        (
            "filter = \"name != 'voilà'\"",
            &[DECODE],
            "before it is decoded",
        ),
    ] {
        let job = Migration::new((Mariadb, &source), (Sqlite, "")).await;
        write_rules(&job, rules);
        let stopped = job.run_job("clone", options).await;
        assert!(
            stopped.code != 0 && stopped.stderr.contains(expected),
            "{stopped}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_does_not_garble_decoded_text() {
    let source = format!("{NAMES}; INSERT INTO t VALUES (1, 'RenÃ©')");
    let job = Migration::new((Mariadb, &source), (Postgres, "")).await;
    job.run("clone", &[DECODE]).await.expect_ok();
    for (options, stored) in [
        (&[][..], "René"),
        (&["--accept=utf8-in-latin1:t.name"], "RenÃ©"),
    ] {
        let plan = job.env.dir.file(&format!("{}.json", options.len()));
        job.run("verify", &[&["--plan", &plan], options].concat())
            .await;
        let repair = Sterna::new(job.env.dir.path(), &["repair", "--plan", &plan]);
        let repaired = repair.run().await;
        assert_eq!(
            repaired.stderr.contains("ST4002"),
            options.is_empty(),
            "{repaired}"
        );
        assert_true(&job.target, &[&format!("name = '{stored}' FROM t")]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_decoded_column_can_be_cast_to_a_type_with_a_character_set() {
    let source = format!("{NAMES}; INSERT INTO t VALUES (1, 'RenÃ©')");
    let job = Migration::new((Mariadb, &source), (Mariadb, "")).await;
    write_rules(
        &job,
        "column = [{ name = 'name', cast = 'varchar(40) character set utf8mb4' }]",
    );
    job.run_job("clone", &[DECODE]).await.expect_ok();
    assert_true(&job.target, &["name = 'René' FROM t"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acceptance_reaches_a_table_that_cdc_has_altered() {
    let source = format!("{NAMES}; INSERT INTO t VALUES (1, 'a')");
    let job = Migration::new((Mariadb, &source), (Postgres, "")).await;
    let mut live = job.follow("", &["--drift=apply"]).await;
    live.run(&["pause"]).await.expect_ok();
    job.source
        .exec(&[
            "ALTER TABLE t ADD city varchar(9)",
            "UPDATE t SET city = 'ZÃ¼rich'",
        ])
        .await;
    live.run(&["resume"]).await.expect_ok();
    until("the job to stop", secs(60), || {
        std::future::ready((!live.process().is_running()).then_some(()))
    })
    .await;
    let (file, state) = (live.file("job.toml"), live.file("state"));
    let clone = ["clone", "-f", &file, "--state-dir", &state, "--drift=apply"];
    let options = ["--complete", "--accept=utf8-in-latin1:t.city"];
    Sterna::new(job.env.dir.path(), &clone)
        .args(&options)
        .ok()
        .await;
    assert_true(&job.target, &["city = 'ZÃ¼rich' FROM t"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn utf8_in_a_latin1_change_stops_cdc_after_a_failback() {
    let job = Migration::new((Mariadb, NAMES), (Postgres, "")).await;
    let live = job.follow("", &[]).await;
    live.switch("cutover").await;
    live.switch("reverse").await;
    job.source
        .exec(&["INSERT INTO t VALUES (1, 'RenÃ©')"])
        .await;
    let names_loss = |status: &Value| status.to_string().contains("looks like UTF-8");
    live.until("the value to be reported", names_loss).await;
    assert_true(&job.target, &["count(*) = 0 FROM t"]).await;
    live.stop("INT").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_default_or_label_that_arrives_during_cdc_refuses_the_cutover() {
    let job = Migration::new((Mariadb, NAMES), (Postgres, "")).await;
    let live = job.follow("", &["--drift=apply"]).await;
    let changes = [
        "ALTER TABLE t ALTER name SET DEFAULT 'RenÃ©', ADD city enum('Bern', 'KÃ¶ln')",
        "INSERT INTO t VALUES (1, 'a', 'Bern')",
    ];
    job.source.exec(&changes).await;
    until_true(&job.target, "count(*) = 1 FROM t").await;
    let refused = live.run(&["cutover", "--yes", "--wait"]).await;
    for flag in ["utf8-in-latin1:t.name", "utf8-in-latin1:t.city"] {
        assert!(
            refused.code != 0 && refused.to_string().contains(flag),
            "{refused}"
        );
    }
    live.stop("INT").await;
}
