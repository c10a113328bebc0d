//! Transformation rules and casts during a backup or restore give the same result as a direct copy
//! with the same rules.

use test_support::oracle::schema_dumps::assert_same;
use test_support::processes::sterna_command::{CommandOutput, Sterna};
use test_support::test_env::{Database, Kind, TestEnv};

const PEOPLE: &str = "CREATE TABLE people (id integer PRIMARY KEY, twice int GENERATED ALWAYS AS (n * 2) STORED,
    n smallint, mail varchar(40), low varchar(40) GENERATED ALWAYS AS (lower(mail)) STORED, price double precision)";
const ROWS: &str =
    "INSERT INTO people (id, n, mail, price) VALUES (1, 1, 'A@x', 1.5), (2, 2, 'B@x', 2.5)";
const RULES: &str = "[[table]]\nname = 'people'\nrename = 'adults'\nfilter = 'n > 1'\n\
    [[table.column]]\nname = 'n'\ncast = 'bigint'\n[[table.column]]\nname = 'twice'\nrename = 'doubled'\n";

fn archive_endpoint(lab: &TestEnv, source: &Database, name: &str) -> Database {
    Database {
        url: format!("file://{}", lab.dir.file(name)),
        ..source.clone()
    }
}

fn clone_with_rules(lab: &TestEnv, rules: &str, from: &Database, to: &Database) -> Sterna {
    let file = lab.dir.file("job.toml");
    let urls = format!(
        "[source]\nurl = '{}'\n[target]\nurl = '{}'",
        from.url, to.url
    );
    std::fs::write(
        &file,
        format!("version = 1\nname = 'ruled'\n{urls}\n{rules}"),
    )
    .expect("writable");
    Sterna::new(
        lab.dir.path(),
        &["clone", "-f", &file, "--progress", "none"],
    )
    .env("XDG_STATE_HOME", &lab.dir.file("state"))
}

fn assert_refused(found: &CommandOutput, why: &str) {
    assert!(found.code == 8 && found.stderr.contains(why), "{found}");
}

async fn check_matches_direct_copy(kind: Kind) {
    let lab = TestEnv::new(&[kind]).await.expect("available");
    let live = lab.database(kind, "ruled").await;
    live.exec(&[PEOPLE, ROWS]).await;
    let copy = lab.database(kind, "ruled_copy").await;
    clone_with_rules(&lab, RULES, &live, &copy).ok().await;
    let (plain, ruled) = (
        archive_endpoint(&lab, &live, "plain"),
        archive_endpoint(&lab, &live, "ruled"),
    );
    lab.clone(&live, &plain, &[]).ok().await;
    clone_with_rules(&lab, RULES, &live, &ruled).ok().await;
    for (archive, rules) in [(&plain, RULES), (&ruled, "")] {
        let restored = lab.database(kind, "ruled_back").await;
        clone_with_rules(&lab, rules, archive, &restored).ok().await;
        assert_same(&copy, &restored, &[]).await;
        restored.exec(&["UPDATE adults SET n = 100000"]).await;
        let query =
            "SELECT count(*) = 1 AND min(doubled) = 200000 AND min(low) = 'b@x' FROM adults";
        assert_eq!(restored.query_bool(query).await, Ok(true));
    }

    let never = archive_endpoint(&lab, &live, "never");
    let masked =
        "[[table]]\nname = 'people'\n[[table.column]]\nname = 'mail'\nmask = { redact = 'x' }\n";
    let found = clone_with_rules(&lab, masked, &live, &never).run().await;
    assert_refused(&found, "people.low: is generated from mail");
    let found = lab.clone(&live, &never, &["--cast", "double*=smallint"]);
    assert_refused(
        &found.run().await,
        "specify the cast when you run `sterna restore`",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn matches_direct_copy_on_postgres() {
    check_matches_direct_copy(Kind::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn matches_direct_copy_on_mariadb() {
    check_matches_direct_copy(Kind::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn matches_direct_copy_on_sqlite() {
    check_matches_direct_copy(Kind::Sqlite).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn prefix_key_survives_a_column_rename() {
    let kind = Kind::Mariadb;
    let lab = TestEnv::new(&[kind]).await.expect("available");
    let live = lab.database(kind, "prefixed").await;
    let table = "CREATE TABLE t (k text NOT NULL, PRIMARY KEY (k(3)))";
    live.exec(&[table, "INSERT INTO t VALUES ('abcd')"]).await;
    let rules = "[[table]]\nname = 't'\n[[table.column]]\nname = 'k'\nrename = 'word'\n";
    let ruled = archive_endpoint(&lab, &live, "ruled");
    clone_with_rules(&lab, rules, &live, &ruled).ok().await;
    for (source, rules) in [(&live, rules), (&ruled, "")] {
        let copy = lab.database(kind, "prefixed_copy").await;
        clone_with_rules(&lab, rules, source, &copy).ok().await;
        copy.exec(&["INSERT IGNORE INTO t VALUES ('abce'), ('abd')"])
            .await;
        let query = "SELECT group_concat(word ORDER BY word) = 'abcd,abd' FROM t";
        assert_eq!(copy.query_bool(query).await, Ok(true));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn renamed_table_keeps_dependencies_that_mention_its_name() {
    let kind = Kind::Postgres;
    let lab = TestEnv::new(&[kind]).await.expect("available");
    let live = lab.database(kind, "words").await;
    live.exec(&["CREATE SEQUENCE s; CREATE TYPE place AS ENUM ('cache', 'disk');
        CREATE TYPE hit AS (cache int);
        CREATE TABLE cache (n int DEFAULT nextval('s'), p place, h hit); INSERT INTO cache DEFAULT VALUES"])
        .await;
    let copy = lab.database(kind, "words_copy").await;
    let rules = "[[table]]\nname = 'cache'\nrename = 'kept'\n";
    clone_with_rules(&lab, rules, &live, &copy).ok().await;
    copy.exec(&["INSERT INTO kept (p) VALUES ('cache')"]).await;
    assert_eq!(
        copy.query_bool("SELECT sum(n) = 3 FROM kept").await,
        Ok(true)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn mixed_storage_classes_are_converted_when_accepted() {
    let lab = TestEnv::new(&[Kind::Sqlite, Kind::Postgres]).await;
    let lab = lab.expect("available");
    let live = lab.database(Kind::Sqlite, "strays").await;
    live.exec(&["CREATE TABLE t (k INTEGER PRIMARY KEY DESC, n INT); INSERT INTO t VALUES (1, 1), ('7th', '2nd')",
        "CREATE TABLE u (n INT); INSERT INTO u VALUES (1), ('3rd')"])
        .await;
    let archive = archive_endpoint(&lab, &live, "kept");
    lab.clone(&live, &archive, &[]).ok().await;
    let accepted = [
        "storage-class:t.k",
        "storage-class:t.n",
        "storage-class:u.n",
    ];
    let accepted = accepted.map(|loss| ["--accept", loss]).concat();
    for source in [&live, &archive] {
        for kind in [Kind::Sqlite, Kind::Postgres] {
            let copy = lab.database(kind, "strays_copy").await;
            let clone = lab.clone(source, &copy, &["--cast", "int=bigint"]);
            clone.args(&accepted).ok().await;
            let sums = "SELECT sum(k) = 8 AND sum(n) = 3 AND (SELECT sum(n) FROM u) = 4 FROM t";
            assert_eq!(copy.query_bool(sums).await, Ok(true));
        }
    }
}

/// On another engine the generated column becomes an ordinary column, and its copied values would
/// reveal the masked data.
#[tokio::test(flavor = "multi_thread")]
async fn cross_engine_copy_rejects_column_generated_from_masked_one() {
    let kinds = [Kind::Postgres, Kind::Mariadb, Kind::Sqlite];
    let lab = TestEnv::new(&kinds).await.expect("available");
    // The expression of `tag` contains the masked column's name only as a string literal and, on
    // PostgreSQL, as a type name.
    let table = "CREATE TABLE post (id integer PRIMARY KEY, text varchar(9), kind varchar(9),
        low varchar(9) GENERATED ALWAYS AS (lower(text)) STORED,
        tag varchar(9) GENERATED ALWAYS AS (coalesce(lower(kind), 'text')) STORED)";
    let again = "ALTER TABLE post ADD up varchar(9) GENERATED ALWAYS AS (upper(low)) VIRTUAL";
    let column = |name: &str, rule: &str| format!("[[table.column]]\nname = '{name}'\n{rule}\n");
    let redact = "mask = { redact = 'x' }";
    for (from, to) in [0, 1, 2].map(|at| (kinds[at], kinds[(at + 1) % 3])) {
        let live = lab.database(from, "masked").await;
        live.exec(&[table, "INSERT INTO post (id, text) VALUES (1, 'Secret')"])
            .await;
        let is_chained = from != Kind::Postgres;
        if is_chained {
            live.exec(&[again]).await;
        }
        let archive = archive_endpoint(&lab, &live, &format!("{from:?}"));
        lab.clone(&live, &archive, &[]).ok().await;
        let copy = lab.database(to, "masked_copy").await;
        let mut rules = format!("[[table]]\nname = 'post'\n{}", column("text", redact));
        for source in [&live, &archive] {
            let found = clone_with_rules(&lab, &rules, source, &copy).run().await;
            assert_refused(&found, "post.low: is generated from the masked column text");
            assert_eq!(found.stderr.contains("post.up:"), is_chained, "{found}");
        }
        rules += &column("low", redact);
        if is_chained {
            rules += &column("up", "drop = true");
        }
        clone_with_rules(&lab, &rules, &live, &copy)
            .args(&["--accept=changed-results:post.*"])
            .ok()
            .await;
        let hidden = "SELECT text = 'x' AND low = 'x' AND tag = 'text' FROM post";
        assert_eq!(copy.query_bool(hidden).await, Ok(true));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filtered_backup_warns_of_toast_values_that_would_end_its_chain() {
    let env = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = env.database(Kind::Postgres, "src").await;
    let table = "CREATE TABLE t (id int PRIMARY KEY, tenant int, body text)";
    source.script(table).await;
    for (identity, is_warned) in [("DEFAULT", true), ("FULL", false)] {
        let alter = format!("ALTER TABLE t REPLICA IDENTITY {identity}");
        source.script(&alter).await;
        let job = format!(
            "name = 'b'\nsource.url = '{}'\ntarget.url = 'file://{}'\n\
             table = [{{ name = 't', filter = 'tenant == 1' }}]",
            source.url,
            env.dir.file(identity)
        );
        let file = env.dir.file("job.toml");
        std::fs::write(&file, job).expect("written");
        let backup = Sterna::new(env.dir.path(), &["backup", "create", "-f", &file]);
        let output = backup.ok().await.to_string();
        assert_eq!(output.contains("filtered-values"), is_warned, "{output}");
    }
}
