//! The name rule holds in the copy, verification, CDC, schema changes and failback.

use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::until;

use crate::cutover::engine_pairs::DatabasePair;
use crate::cutover::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

const SNAKE_CASE: &str = "--name-rule=snake_case";

/// Waits until the query of `condition` is valid and returns true on a shared server.
async fn until_true(database: &Database, condition: &str) {
    let query = format!("SELECT {condition}");
    until(condition, short_wait(), || async {
        (database.query_bool(&query).await == Ok(true)).then_some(())
    })
    .await;
}

/// Waits until a PostgreSQL table exists and has a row that contains the JSON object `values`.
async fn until_row(database: &Database, table: &str, values: &str) {
    let exists = format!("SELECT oid::text FROM pg_class WHERE oid = to_regclass('{table}')");
    let row = format!("SELECT t::text FROM {table} t WHERE to_jsonb(t) @> '{values}'");
    until(&row, short_wait(), || async {
        query_strings(database, &exists).await.pop()?;
        query_strings(database, &row).await.pop().map(drop)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn definitions_follow_the_name_rule_and_collisions_are_refused() {
    let Some(env) = TestEnv::new(&[Kind::Sqlite, Kind::Postgres]).await else {
        return;
    };
    let source = env.database(Kind::Sqlite, "src").await;
    let target = env.database(Kind::Postgres, "tgt").await;
    let schema = "CREATE TABLE UserAccount (UserID INTEGER PRIMARY KEY, LoginName TEXT,
            IsActive INT CHECK (IsActive < 2), is_active INT);
        CREATE UNIQUE INDEX one_login ON UserAccount (LoginName) WHERE UserID > 0;
        CREATE TABLE user_account (id INTEGER PRIMARY KEY);
        CREATE TABLE OrderLine (LineID INTEGER PRIMARY KEY, UserID INT REFERENCES UserAccount (userid));
        CREATE VIEW UserLogins AS SELECT UserID, LoginName FROM UserAccount;
        CREATE VIEW FirstLogins AS SELECT LoginName FROM UserLogins WHERE UserID = 1;
        INSERT INTO UserAccount VALUES (1, 'ann', 1, 7); INSERT INTO OrderLine VALUES (1, 1)";
    source.script(schema).await;
    let (from, to) = (source.url.as_str(), target.url.as_str());
    let run = async |args: &[&str]| Sterna::new(env.dir.path(), args).run().await;

    let within_engine = run(&["plan", from, "sqlite:other.db", SNAKE_CASE]).await;
    assert!(
        within_engine.code != 0 && within_engine.to_string().contains("name_rule"),
        "{within_engine}"
    );
    let state = env.dir.file("refused");
    let refused = run(&["clone", from, to, SNAKE_CASE, "--state-dir", &state]).await;
    for part in ["ST2010", "UserAccount.IsActive", "UserAccount.is_active"] {
        assert!(refused.to_string().contains(part), "{part}: {refused}");
    }
    until_true(&target, "to_regclass('order_line') IS NULL").await;

    let job = format!(
        "version = 1\nname = 'names'\nname_rule = 'snake_case'\n[source]\nurl = '{from}'\n\
         [target]\nurl = '{to}'\n[[table]]\nname = 'user_account'\nrename = 'Legacy'\n\
         [[table]]\nname = 'UserAccount'\ncolumn = [{{ name = 'is_active', rename = 'OldFlag' }}]\n"
    );
    let file = env.dir.file("job.toml");
    std::fs::write(&file, job).expect("written");
    run(&["clone", "-f", &file]).await.expect_ok();
    run(&["verify", "-f", &file]).await.expect_ok();
    for condition in [
        "is_active = 1 AND \"OldFlag\" = 7 FROM user_account",
        "count(*) = 0 FROM \"Legacy\"",
        "login_name = 'ann' FROM first_logins",
    ] {
        until_true(&target, condition).await;
    }
    for (row, condition) in [
        ("user_account VALUES (2, 'bob', 2)", "check_violation"),
        ("user_account VALUES (2, 'ann', 1)", "unique_violation"),
        ("order_line VALUES (2, 9)", "foreign_key_violation"),
    ] {
        let block = format!(
            "DO $$ BEGIN INSERT INTO {row}; RAISE 'accepted'; EXCEPTION WHEN {condition} THEN END $$"
        );
        target.exec(&[block]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn name_rule_holds_from_copy_to_failback() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::Mariadb, Engine::PostgresPrepared], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    let schema = [
        "CREATE TABLE OrderLine (LineID int PRIMARY KEY, ItemCount int, OldNote int, \
         NextCount bigint AS (ItemCount + 1) STORED, CONSTRAINT few CHECK (ItemCount < 9))",
        "INSERT INTO OrderLine (LineID, ItemCount) VALUES (1, 1)",
    ];
    source.exec(&schema).await;
    let options = [SNAKE_CASE, "--drift=apply"];
    let fixture =
        CutoverFixture::start_with(dir, (&source.url, &target.url), "", &[], &options).await;
    let changes = [
        "ALTER TABLE OrderLine ADD UnitPrice int DEFAULT 5",
        "ALTER TABLE OrderLine RENAME COLUMN OldNote TO NewNote",
        "CREATE TABLE StockItem (ItemID int PRIMARY KEY)",
        "INSERT INTO StockItem VALUES (1)",
        "UPDATE OrderLine SET NewNote = 3",
    ];
    source.exec(&changes).await;
    until_row(target, "order_line", r#"{"unit_price": 5, "new_note": 3}"#).await;
    until_row(target, "stock_item", r#"{"item_id": 1}"#).await;
    fixture.until_ready("cutover").await;
    fixture.switch("cutover").await;
    let writes = [
        "INSERT INTO order_line (line_id, item_count) VALUES (2, 4)",
        "INSERT INTO stock_item VALUES (2)",
    ];
    target.exec(&writes).await;
    until_row(target, "order_line", r#"{"line_id": 2, "next_count": 5}"#).await;
    fixture.until_ready("reverse").await;
    fixture.switch("reverse").await;
    let returned = "SELECT concat(NextCount) FROM OrderLine JOIN StockItem ON ItemID = LineID \
        ORDER BY LineID";
    assert_eq!(query_strings(source, returned).await, ["2", "5"]);
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}
