//! The trigger for `ON UPDATE CURRENT_TIMESTAMP`, compared with MariaDB's own behavior.

use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Kind, TestEnv};

use super::{ACCEPT_VIEWS, PEOPLE, assert_states, copy, count};

/// An assignment, and whether it sets the columns `first_at` and `second_at` to the current time.
const UPDATES: [(&str, [u64; 2]); 6] = [
    ("word = 'a'", [0, 0]),
    ("word = 'A'", [1, 1]),
    ("word = NULL", [1, 1]),
    ("doc = '[2]'", [1, 1]),
    ("word = 'b', first_at = '2002-02-02 00:00:00'", [0, 1]),
    ("second_at = '2002-02-02 00:00:00'", [1, 0]),
];

#[tokio::test(flavor = "multi_thread")]
async fn the_trigger_behaves_like_the_clause() {
    let env = TestEnv::new(&[Kind::Mariadb, Kind::Postgres])
        .await
        .expect("available");
    let source = env.database(Kind::Mariadb, "src").await;
    source.exec(&[
        "CREATE TABLE t (id int, word varchar(9), doc json, `it's \"$$` int, twice int AS (id * 2) STORED, first_at \
         timestamp NOT NULL DEFAULT now() ON UPDATE now(), second_at datetime(3) ON UPDATE now(3))",
        "INSERT INTO t (id, word, doc, first_at) SELECT seq, 'a', '[1]', '2001-01-01' FROM seq_0_to_9",
    ]).await;
    let targets = [
        env.database(Kind::Postgres, "tgt").await,
        env.database(Kind::Sqlite, "tgt").await,
    ];
    for target in &targets {
        assert_states(&copy(&env, &source, target, &[]).await, "t=created");
    }
    targets[0]
        .exec(&["ALTER TABLE t ALTER doc TYPE json USING doc::json"])
        .await;
    for database in targets.iter().chain([&source]) {
        for (id, (assignment, expected)) in UPDATES.into_iter().enumerate() {
            database
                .exec(&[format!("UPDATE t SET {assignment} WHERE id = {id}")])
                .await;
            for (column, expected) in ["first_at", "second_at"].into_iter().zip(expected) {
                let touched = format!("t WHERE id >= {id} AND {column} > '2020-01-01'");
                assert_eq!(
                    count(database, &touched).await,
                    expected,
                    "{:?}: {assignment}: {column}",
                    database.kind
                );
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_account_that_cannot_disable_triggers_can_copy_and_resync() {
    let env = TestEnv::new(&[Kind::Mariadb, Kind::Postgres])
        .await
        .expect("available");
    let (source, target) = (
        env.database(Kind::Mariadb, "src").await,
        env.database(Kind::Postgres, "tgt").await,
    );
    source.exec(&PEOPLE).await;
    let role = format!("{}_owner", target.name);
    target
        .exec(&[
            format!("CREATE ROLE {role} LOGIN"),
            format!("ALTER DATABASE {} OWNER TO {role}", target.name),
        ])
        .await;
    let url = format!(
        "postgres://{role}@127.0.0.1:{}/{}",
        target.port(),
        target.name
    );
    for (score, args) in [&[][..], &["--target-mode", "truncate"], &["--resync"]]
        .into_iter()
        .enumerate()
    {
        source
            .exec(&[format!(
                "UPDATE person SET score = {score}, changed = changed"
            )])
            .await;
        Sterna::new(env.dir.path(), &["clone", &source.url, &url, ACCEPT_VIEWS])
            .args(args)
            .ok()
            .await;
        assert_eq!(
            count(
                &target,
                &format!("person WHERE score = {score} AND changed = '2001-01-01'")
            )
            .await,
            2
        );
    }
    target
        .exec(&[
            "UPDATE person SET score = 9 WHERE id = 1",
            "SET sterna.pass = 'on'",
            "UPDATE person SET score = 9",
        ])
        .await;
    assert_eq!(
        count(&target, "person WHERE changed > '2020-01-01'").await,
        1
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_of_the_application_gets_no_trigger() {
    let env = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let (source, target) = (
        env.database(Kind::Mariadb, "src").await,
        env.database(Kind::Sqlite, "tgt").await,
    );
    source.exec(&PEOPLE).await;
    target.exec(&["CREATE TABLE person (id integer PRIMARY KEY, name text, score integer, changed datetime)"]).await;
    let report = copy(&env, &source, &target, &["--target-mode", "truncate"]).await;
    assert_states(&report, "person=omitted scores=verified");
    assert_eq!(
        count(&target, "sqlite_master WHERE type = 'trigger'").await,
        0
    );
}
