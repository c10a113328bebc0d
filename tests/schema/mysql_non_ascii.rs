//! Non-ASCII text in MySQL definitions. The catalog shows emoji as `?` and garbles expressions.
//! Dumps come from the same catalog, so these tests check results with queries.

use mysql_async::prelude::Queryable;
use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Database, Kind, TestEnv, connect_mysql};

use crate::backup::restore::round_trip::local_archive;

const KINDS: [Kind; 4] = [Kind::Mariadb, Kind::Mysql9, Kind::Postgres, Kind::Sqlite];
const VOTES: [&str; 2] = [
    "CREATE TABLE votes (id int PRIMARY KEY,
        vote enum('👍 yes', '👎 no', 'isn''t it?') NOT NULL DEFAULT '👎 no',
        moods set('plain', '😀 glad', '😡 cross') DEFAULT 'plain,😡 cross',
        wide enum('a', '🐦') CHARSET utf16 DEFAULT '🐦',
        icon varchar(9) NOT NULL DEFAULT '📁é?',
        story text DEFAULT ('é 😀'),
        old varchar(9) CHARSET latin1 DEFAULT 'é?',
        shown varchar(20) AS (concat(icon, 'é😀')) STORED,
        older varchar(20) AS (concat(old, 'é')) VIRTUAL) CHARSET utf8mb4 COLLATE utf8mb4_bin",
    "INSERT INTO votes (id) VALUES (1)",
];

async fn assert_query_true(database: &Database, query: &str) {
    let result = database.query_bool(query).await;
    assert_eq!(result, Ok(true), "{:?}: {query}", database.kind);
}

fn verify(lab: &TestEnv, source: &Database, target: &Database) -> Sterna {
    Sterna::new(lab.dir.path(), &["verify", &source.url, &target.url])
        .env("XDG_STATE_HOME", &lab.dir.file("verified"))
}

/// Asserts that the copied row and a newly inserted row both have the original characters.
async fn assert_characters_intact(target: &Database) {
    target.exec(&["INSERT INTO votes (id) VALUES (2)"]).await;
    let both = "SELECT count(*) = 2 FROM votes WHERE vote = '👎 no' AND moods = 'plain,😡 cross' AND wide = '🐦' \
        AND icon = '📁é?' AND story = 'é 😀' AND old = 'é?'";
    assert_query_true(target, both).await;
    let generated = "SELECT shown = '📁é?é😀' AND older = 'é?é' FROM votes WHERE id = 1";
    assert_query_true(target, generated).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn enum_values_defaults_and_expressions_keep_their_characters() {
    let Some(lab) = TestEnv::new(&KINDS).await else {
        return;
    };
    for from in [Kind::Mariadb, Kind::Mysql9] {
        let source = lab.database(from, "garbled").await;
        source.exec(&VOTES).await;
        for to in KINDS {
            let target = lab.database(to, "garbled_copy").await;
            let accepted = [
                "--accept=changed-results:votes.moods",
                "--accept=changed-results:votes.older",
                "--accept=changed-results:votes.vote",
                "--accept=changed-results:votes.wide",
            ];
            lab.copy(&source, &target, &accepted).await;
            assert_characters_intact(&target).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_keeps_emoji_and_verify_detects_their_loss() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "garbled").await;
    source.exec(&VOTES).await;
    let lax = [
        "SET sql_mode = ''",
        "CREATE TABLE alike (v enum('👍', '👎') COLLATE utf8mb4_general_ci, b enum(x'ff', x'fe') CHARSET binary, KEY (v))",
        "INSERT INTO alike VALUES (2, 2)",
    ];
    source.exec(&lax).await;
    let archive = local_archive(&lab, Kind::Mariadb);
    lab.clone(&source, &archive, &[]).ok().await;
    let target = lab.database(Kind::Mariadb, "garbled_copy").await;
    lab.copy(&archive, &target, &[]).await;
    assert_characters_intact(&target).await;
    assert_query_true(
        &target,
        "SELECT hex(v) = 'F09F918E' AND hex(b) = 'FE' FROM alike",
    )
    .await;

    let verify = || verify(&lab, &source, &target).args(&["-t", "alike"]);
    verify().ok().await;
    let as_shown = lax[1].replace(['👍', '👎'], "?");
    target
        .exec(&[lax[0], "DROP TABLE alike", &as_shown, lax[2]])
        .await;
    let found = verify().run().await;
    assert!(found.code == 10 && found.stdout.contains('👍'), "{found}");
}

/// The binlog contains only the indexes of enum values.
#[tokio::test(flavor = "multi_thread")]
async fn existing_and_added_enum_values_are_replicated() {
    let kinds = [Kind::Mariadb, Kind::Postgres];
    let lab = TestEnv::new(&kinds).await.expect("available");
    for to in kinds {
        let source = lab.database(Kind::Mariadb, "garbled").await;
        let target = lab.database(to, "garbled_copy").await;
        let table = |name| {
            format!("CREATE TABLE {name} (id int PRIMARY KEY, v enum('👍')) COLLATE utf8mb4_bin")
        };
        source.exec(&["same", "grown"].map(table)).await;
        let apply = ["--drift", "apply"];
        lab.follow_until_synced(&source, &target, &apply).await;
        let changes = [
            "INSERT INTO same VALUES (1, '👍')",
            "ALTER TABLE grown MODIFY v enum('👍', '👎')",
            "INSERT INTO grown VALUES (1, '👎')",
        ];
        source.exec(&changes).await;
        let complete = ["--complete", "--accept=changed-results:grown.v"];
        let ended = lab.follow(&source, &target, &apply).args(&complete);
        ended.ok().await;
        assert_query_true(
            &target,
            "SELECT same.v = '👍' AND grown.v = '👎' FROM same, grown",
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn enum_values_are_compared_case_sensitively() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "cased").await;
    let target = lab.database(Kind::Mariadb, "cased_copy").await;
    for (end, label) in [(&source, "Yes"), (&target, "yes")] {
        let table = format!("CREATE TABLE t (id int PRIMARY KEY, v enum('{label}'))");
        end.exec(&[&table, "INSERT INTO t VALUES (1, 1)"]).await;
    }
    let refused = lab
        .clone(&source, &target, &["--target-mode", "truncate"])
        .run()
        .await;
    let is_named = refused
        .stderr
        .contains("has type enum('yes'), expected enum('Yes')");
    assert!(refused.code != 0 && is_named, "{refused}");
    assert_query_true(&target, "SELECT count(*) = 1 FROM t").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn enum_values_altered_by_the_target_stop_the_job() {
    let Some(lab) = TestEnv::new(&[Kind::Mysql9, Kind::Mariadb]).await else {
        return;
    };
    let source = lab.database(Kind::Mysql9, "cut").await;
    let target = lab.database(Kind::Mariadb, "cut_copy").await;
    source
        .exec(&["CREATE TABLE t (id int PRIMARY KEY, v enum('a ') CHARSET binary)"])
        .await;
    let refused = lab.clone(&source, &target, &[]).run().await;
    let is_named = refused
        .stderr
        .contains("created type enum('a') instead of enum('a ')");
    assert!(refused.code != 0 && is_named, "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn definitions_from_a_latin1_client_are_preserved() {
    let Some(lab) = TestEnv::new(&[Kind::Mariadb, Kind::Mysql9]).await else {
        return;
    };
    for kind in [Kind::Mariadb, Kind::Mysql9] {
        let source = lab.database(kind, "latin").await;
        let mut client = connect_mysql(&source.url).await;
        for statement in [
            &b"SET NAMES latin1"[..],
            b"CREATE TABLE t (id int PRIMARY KEY, `gr\xf6\xdfe` varchar(9) CHARSET utf8mb4) ENGINE = MyISAM CHARSET latin1",
            b"CREATE VIEW v AS SELECT `gr\xf6\xdfe` AS size, '\xe9' AS e FROM t",
            b"CREATE TRIGGER fills BEFORE INSERT ON t FOR EACH ROW SET NEW.gr\xf6\xdfe = 'gro\xdf'",
            b"CREATE FUNCTION f () RETURNS char(2) CHARSET utf8mb4 DETERMINISTIC RETURN '\xc3\xa9'",
        ] {
            client.query_drop(statement).await.expect("the statement succeeds");
        }
        client.disconnect().await.expect("it ends");
        let target = lab.database(kind, "latin_copy").await;
        lab.copy(&source, &target, &[]).await;
        for end in [&source, &target] {
            end.exec(&["INSERT INTO t (id) VALUES (1)"]).await;
            assert_query_true(
                end,
                "SELECT size = 'groß' AND e = 'é' AND hex(f()) = hex('Ã©') FROM v",
            )
            .await;
        }
        verify(&lab, &source, &target).ok().await;
    }
}
