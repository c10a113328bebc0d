//! Every command reports the same omissions, and a loss of rows or protection needs `--accept`.

use serde_json::Value;
use test_support::processes::sterna_command::{Sterna, TestDir, read_lossy};
use test_support::test_env::{Kind, TestEnv};

use crate::assessment::fixture::{Migration, assert_true};
use crate::cutover::engine_pairs::DatabasePair;
use crate::cutover::fixture::CutoverFixture;
use crate::faults::fixture::server_pool::Engine;

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)";
const PROTECT: &str = "ALTER TABLE t ENABLE ROW LEVEL SECURITY";
const ACCEPT: [&str; 2] = ["--accept", "omitted-protection:t"];

/// Returns the reason for which a report lists an item with `consequence`.
#[track_caller]
fn reason<'a>(report: &'a Value, name: &str, consequence: &str) -> &'a Value {
    let mut items = report["inventory"]["items"]
        .as_array()
        .into_iter()
        .flatten();
    let item = items.find(|item| item["name"] == name && item["consequence"] == consequence);
    &item.unwrap_or_else(|| panic!("{name} is not listed: {report:#}"))["reason"]
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_row_security_is_refused_until_accepted_and_then_qualifies_each_verdict() {
    let env = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = env.database(Kind::Postgres, "src").await;
    source.script(&format!("{TABLE}; {PROTECT}")).await;
    let target = format!("sqlite:{}", env.dir.file("copy.db"));
    let sterna = |command: &str| {
        Sterna::new(
            env.dir.path(),
            &[command, &source.url, &target, "-o", "json"],
        )
    };
    for command in ["check", "plan", "clone"] {
        let refused = sterna(command).run().await;
        assert_eq!(refused.code, 8, "{refused}");
        assert!(!refused.stdout.contains("--write-job"), "{refused}");
        assert!(refused.stdout.contains(ACCEPT[1]), "{refused}");
    }
    // This also shows that the refused job has created no table.
    sterna("check").args(&ACCEPT).ok().await;
    let planned = sterna("plan").args(&ACCEPT).ok().await.json();
    let cloned = sterna("clone").args(&ACCEPT).ok().await.json();
    assert_eq!(cloned["inventory"], planned["inventory"]);
    assert_eq!(reason(&cloned, "t", "protection"), "no_equivalent");
    assert_eq!(cloned["report"]["complete"], false);
    assert!(cloned["report"]["proof"].to_string().contains("omission"));
    let page = env.dir.file("report.html");
    let verified = sterna("verify").args(&["--html", &page]).ok().await.json();
    assert_eq!(reason(&verified, "t", "protection"), "no_equivalent");
    assert!(read_lossy(page.as_ref()).contains("row level security of t"));

    source
        .script(&format!(
            "ALTER DATABASE {} SET search_path = public",
            source.name
        ))
        .await;
    let archive = format!("file://{}", env.dir.file("archive"));
    Sterna::new(env.dir.path(), &["backup", "create", &source.url, &archive])
        .ok()
        .await;
    let file = format!("sqlite:{}", env.dir.file("restored.db"));
    let restore = || Sterna::new(env.dir.path(), &["restore", &archive, &file, "-o", "json"]);
    assert_eq!(restore().run().await.code, 8);
    let restored = restore().args(&ACCEPT).ok().await.json();
    assert_eq!(
        reason(&restored, "search_path", "behavior"),
        "no_equivalent"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_virtual_table_that_becomes_an_ordinary_one_is_listed() {
    let env = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = env.database(Kind::Sqlite, "src").await;
    source.script("CREATE VIRTUAL TABLE f USING fts5(a)").await;
    let target = env.database(Kind::Postgres, "tgt").await;
    let cloned = env.copy(&source, &target, &["-o", "json"]).await.json();
    assert_eq!(reason(&cloned, "f", "behavior"), "no_equivalent");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_reports_what_the_backup_omitted() {
    let env = TestEnv::new(&[Kind::Sqlite]).await.expect("available");
    let source = env.database(Kind::Sqlite, "src").await;
    source.script(TABLE).await;
    let copy = env.database(Kind::Sqlite, "copy").await;
    let whole = env.copy(&source, &copy, &["-o", "json"]).await.json();
    assert_eq!(whole["report"]["complete"], true, "{whole:#}");

    source.script("CREATE VIEW v AS SELECT id FROM t").await;
    let (job, archive) = (
        env.dir.file("job.toml"),
        format!("file://{}", env.dir.file("archive")),
    );
    let text = format!(
        "version = 1\nname = 'b'\nsource.url = '{}'\ntarget.url = '{archive}'\n\
         [[table]]\nname = 't'\nrename = 'u'\n",
        source.url
    );
    std::fs::write(&job, text).expect("written");
    let sterna = |args: &[&str]| Sterna::new(env.dir.path(), args).args(&["-o", "json"]);
    let saved = sterna(&["clone", "-f", &job]).ok().await.json();
    assert_eq!(reason(&saved, "v", "behavior"), "missing_dependency");
    let target = env.database(Kind::Sqlite, "tgt").await;
    let restored = sterna(&["restore", &archive, &target.url])
        .ok()
        .await
        .json();
    assert_eq!(reason(&restored, "v", "behavior"), "not_in_backup");
}

#[tokio::test(flavor = "multi_thread")]
async fn row_security_that_is_enabled_during_cdc_prevents_the_cutover() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::PostgresPrepared, Engine::Sqlite], &dir)
        .await
        .expect("available");
    pair.source
        .exec(&["CREATE TABLE t (id int PRIMARY KEY)"])
        .await;
    let urls = (pair.source.url.as_str(), pair.target.url.as_str());
    let fixture = CutoverFixture::start_with(dir, urls, "", &[], &[]).await;
    fixture.until_ready("cutover").await;
    pair.source.exec(&[PROTECT]).await;
    let refused = fixture.run(&["cutover", "--yes", "--wait"]).await;
    assert_ne!(refused.code, 0, "{refused}");
    assert!(refused.to_string().contains(ACCEPT[1]), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn omitted_unique_and_exclusion_constraints_affect_integrity() {
    let env = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = env.database(Kind::Postgres, "src").await;
    let table = "CREATE TABLE t (id int PRIMARY KEY, u int CONSTRAINT late UNIQUE DEFERRABLE, \
        r int4range, CONSTRAINT apart EXCLUDE USING gist (r WITH &&))";
    source.script(table).await;
    let target = format!("sqlite:{}", env.dir.file("copy.db"));
    let plan = Sterna::new(
        env.dir.path(),
        &["plan", &source.url, &target, "-o", "json"],
    );
    let planned = plan
        .args(&["--accept", "omitted-integrity:* on t"])
        .ok()
        .await
        .json();
    for name in ["late on t", "apart on t"] {
        assert_eq!(reason(&planned, name, "integrity"), "no_equivalent");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn conflict_clauses_of_sqlite_are_listed_for_another_engine() {
    let env = TestEnv::new(&[Kind::Sqlite, Kind::Postgres])
        .await
        .expect("available");
    let source = env.database(Kind::Sqlite, "src").await;
    let target = env.database(Kind::Postgres, "dst").await;
    source
        .exec(&["CREATE TABLE kv (k text PRIMARY KEY ON CONFLICT REPLACE)"])
        .await;
    let plan = Sterna::new(
        env.dir.path(),
        &["plan", &source.url, &target.url, "-o", "json"],
    );
    let planned = plan
        .args(&["--accept=changed-results:kv"])
        .ok()
        .await
        .json();
    assert_eq!(reason(&planned, "kv", "results"), "no_equivalent");
}

#[tokio::test(flavor = "multi_thread")]
async fn definitions_that_affect_writes_are_one_decision() {
    let source = "CREATE TABLE t (id int PRIMARY KEY, n int, sum bigint AS (crc32(n)) STORED,
            version varchar(99) DEFAULT @@version);
        CREATE TRIGGER pay BEFORE INSERT ON t FOR EACH ROW SET NEW.n = 1;
        CREATE VIEW small AS SELECT id, n FROM t WHERE n < 9 WITH CHECK OPTION;
        CREATE FUNCTION one() RETURNS int DETERMINISTIC RETURN 1";
    let job = Migration::new((Kind::Mariadb, source), (Kind::Postgres, "")).await;
    let refused = job.run("clone", &[]).await;
    assert_eq!(refused.code, 8, "{refused}");
    for name in ["pay", "small", "t.sum", "t.version"] {
        let flag = format!("changed-results:{name}");
        assert!(refused.stderr.contains(&flag), "{flag}: {refused}");
    }
    assert!(!refused.stderr.contains("changed-results:one"), "{refused}");
    assert_true(&job.target, &["to_regclass('t') IS NULL"]).await;

    let report = job.assess(&[]).await;
    let decisions = report["data"]["decisions"].as_array().expect("a list");
    let blocking = decisions
        .iter()
        .filter(|decision| decision["severity"] == "blocking");
    let codes = Vec::from_iter(blocking.filter_map(|decision| decision["code"].as_str()));
    assert_eq!(codes, ["changed-results"], "{report}");
    job.enable_choices();
    job.run_job("clone", &[]).await.expect_ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trigger_that_appears_during_cdc_needs_acceptance() {
    let job = Migration::new((Kind::Mariadb, TABLE), (Kind::Postgres, "")).await;
    let (source, target) = (&job.source, &job.target);
    job.env.follow_until_synced(source, target, &[]).await;
    let trigger = "CREATE TRIGGER shift BEFORE INSERT ON t FOR EACH ROW SET NEW.id = NEW.id + 1";
    source.exec(&[trigger]).await;
    let complete = || job.env.follow(source, target, &["--complete"]);
    let (refused, accept) = (complete().run().await, "changed-results:shift");
    assert!(
        refused.code == 8 && refused.stderr.contains(accept),
        "{refused}"
    );
    complete().args(&["--accept", accept]).ok().await;
}
