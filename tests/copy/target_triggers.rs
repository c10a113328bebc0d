//! Triggers on existing target tables must not fire during a copy or repair. Where they cannot be
//! disabled, the job writes nothing.

use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Database, Kind, TestEnv};

/// Returns a schema with a trigger that logs every inserted row.
fn schema(kind: Kind) -> Vec<&'static str> {
    let tables = [
        "CREATE TABLE item (id INT PRIMARY KEY, n INT)",
        "CREATE TABLE log (item INT PRIMARY KEY)",
    ];
    let trigger = match kind {
        Kind::Postgres => &[
            "CREATE FUNCTION put() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log \
             VALUES (NEW.id + 100); RETURN NEW; END'",
            "CREATE TRIGGER made AFTER INSERT ON item FOR EACH ROW EXECUTE FUNCTION put()",
        ][..],
        Kind::Sqlite => &[
            "CREATE TRIGGER made AFTER INSERT ON item BEGIN INSERT INTO log VALUES \
                          (NEW.id + 100); END",
        ],
        _ => &[
            "CREATE TRIGGER made AFTER INSERT ON item FOR EACH ROW INSERT INTO log VALUES \
                (NEW.id + 100)",
        ],
    };
    tables.iter().chain(trigger).copied().collect()
}

async fn assert_verify_exit(lab: &TestEnv, source: &Database, target: &Database, exit: i32) {
    let plan = lab.dir.file("plan.json");
    let args = ["verify", &source.url, &target.url, "--plan", &plan];
    let state = lab
        .dir
        .file(&format!("{}-{exit}", target.name.replace('/', "_")));
    let verify = Sterna::new(lab.dir.path(), &args).args(&["--state-dir", &state]);
    let verified = verify.run().await;
    assert_eq!(verified.code, exit, "{verified}");
}

async fn check_triggers_do_not_fire(kind: Kind) {
    let Some(lab) = TestEnv::new(&[kind]).await else {
        return;
    };
    let (source, target) = (
        lab.database(kind, "src").await,
        lab.database(kind, "tgt").await,
    );
    source.exec(&schema(kind)).await;
    target.exec(&schema(kind)).await;
    source
        .exec(&["INSERT INTO item VALUES (1, 1), (2, 2)"])
        .await;
    let drops = match kind {
        Kind::Mariadb | Kind::Mysql9 => &["DROP TRIGGER made"][..],
        _ => &[],
    };
    let copy = lab.clone(&source, &target, &["--target-mode", "truncate"]);
    if !drops.is_empty() {
        let refused = copy.run().await;
        assert_eq!(refused.code, 8, "{refused}");
        assert!(refused.stderr.contains("DROP TRIGGER"), "{refused}");
        target.exec(drops).await;
        lab.copy(&source, &target, &["--target-mode", "truncate"])
            .await;
    } else {
        copy.ok().await;
    }
    assert_verify_exit(&lab, &source, &target, 0).await;
    // The trigger has been recreated or was never dropped. A repair must not fire it.
    target.exec(&["DELETE FROM item WHERE id = 2"]).await;
    assert_verify_exit(&lab, &source, &target, 10).await;
    let plan = lab.dir.file("plan.json");
    let repair = |name: &str| {
        let state = lab.dir.file(name);
        let args = ["repair", "--plan", &plan, "--state-dir", &state];
        Sterna::new(lab.dir.path(), &args)
    };
    if !drops.is_empty() {
        let refused = repair("first").run().await;
        assert_eq!(refused.code, 8, "{refused}");
        assert!(refused.stderr.contains("trigger made on item"), "{refused}");
        target.exec(drops).await;
    }
    repair("second").ok().await;
    let again = if drops.is_empty() {
        0
    } else {
        // Only the trigger is missing.
        10
    };
    assert_verify_exit(&lab, &source, &target, again).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_rejects_tables_whose_triggers_would_fire() {
    Box::pin(check_triggers_do_not_fire(Kind::Mariadb)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_keeps_triggers_off() {
    Box::pin(check_triggers_do_not_fire(Kind::Postgres)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_keeps_triggers_off() {
    Box::pin(check_triggers_do_not_fire(Kind::Sqlite)).await;
}
