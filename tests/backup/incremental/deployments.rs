//! Restores to every moment of deployments that change a table several times between two backups. Each
//! restore equals the engine's dump, or is refused where the archive cannot know that moment.

use std::collections::BTreeSet;

use test_support::servers::postgres::PgServer;
use test_support::test_env::Kind;

use super::fixture::{ChainFixture, dump};

const EXIT_NOT_FOUND: i32 = 6;
const SETUP: [&str; 4] = [
    "CREATE TABLE account (id int PRIMARY KEY, n int DEFAULT 1, age int, mail varchar(9), note text)",
    "CREATE TABLE post (id int PRIMARY KEY, n int, author int, title varchar(9), body text)",
    "CREATE TABLE legacy (id serial PRIMARY KEY, n int); CREATE TABLE old (id serial PRIMARY KEY, n int)",
    "CREATE INDEX by_n ON post (n)",
];

/// One step per line: the expected outcome of a restore to the moment after it, and its SQL, with a
/// variant for MariaDB after `|`. The outcome is `=` for an equal dump, `!` for a refusal, or `.` for no
/// restore; the second one applies to a PostgreSQL source without readable WAL. `p` is an equal dump
/// on PostgreSQL and a refusal on MariaDB.
const SHORT: &str = "\
    =! ALTER TABLE account ADD tier int NOT NULL DEFAULT 7; UPDATE account SET tier = id
    !! ALTER TABLE account ALTER n SET DEFAULT 2
    .. ALTER TABLE account ALTER n SET DEFAULT 3; ALTER TABLE account RENAME COLUMN age TO years
    !! CREATE TABLE brief (id int PRIMARY KEY); INSERT INTO brief VALUES (1)
    =! DROP TABLE brief
    == DROP TABLE legacy";

const ACCIDENT: &str = "\
    == INSERT INTO legacy (n) VALUES (1); INSERT INTO old (n) VALUES (1)
    =! DROP TABLE legacy
    .. DROP TABLE old";

const EXPAND: &str = "\
    == UPDATE account SET age = id, mail = 'a'
    =! ALTER TABLE account ALTER mail TYPE varchar(90) | ALTER TABLE account MODIFY mail varchar(90)
    =! ALTER TABLE account ADD tier int NOT NULL DEFAULT 7; UPDATE account SET tier = id
    =! CREATE INDEX by_tier ON account (tier)
    =! ALTER TABLE account RENAME COLUMN age TO years
    =! ALTER TABLE account ADD CONSTRAINT positive CHECK (tier > 0)
    =! ALTER TABLE account ALTER n SET DEFAULT 2
    p! ALTER TABLE post ADD CONSTRAINT by_author FOREIGN KEY (author) REFERENCES account (id)
    p! ALTER TABLE post ADD slug varchar(20); UPDATE post SET slug = concat('s', id)
    == ALTER TABLE post ADD CONSTRAINT one_slug UNIQUE (slug)";

const CONTRACT: &str = "\
    =! CREATE INDEX by_title ON post (title); UPDATE post SET body = 'b'
    =! DROP INDEX by_n | DROP INDEX by_n ON post
    =! ALTER TABLE post DROP body
    =! ALTER TABLE post ADD score int DEFAULT 0
    =! ALTER TABLE old RENAME TO older
    =! ALTER TABLE older ADD flag int
    =! CREATE VIEW posts AS SELECT id FROM post
    !! ALTER TABLE account ADD remark int; UPDATE account SET note = 'n', remark = 1
    =! ALTER TABLE account DROP note";

const SWAP: &str = "\
    .. CREATE TABLE _post_new (LIKE post INCLUDING ALL)
    !! ALTER TABLE post RENAME TO _post_old; ALTER TABLE _post_new RENAME TO post
    !! DROP TABLE _post_old";

const OBJECTS: &str = "\
    =. ALTER TABLE account ADD tier int
    =. ALTER TABLE post ENABLE ROW LEVEL SECURITY
    !. CREATE VIEW olds AS SELECT id FROM old
    =. ALTER TABLE old RENAME TO older";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Source {
    Postgres,
    /// `pg_hba.conf` does not allow physical replication.
    PostgresWithoutWal,
    Mariadb,
}

fn start_without_physical_replication() -> PgServer {
    let server = PgServer::start(&["autovacuum=off"]);
    let path = server.sql("postgres", "SHOW hba_file");
    std::fs::write(path, "host all all 127.0.0.1/32 trust\n").expect("writable");
    server.sql("postgres", "SELECT pg_reload_conf()");
    server
}

async fn write(chain: &ChainFixture, id: usize) {
    let statements = ["account", "post"].map(|table| {
        format!("INSERT INTO {table} (id) VALUES ({id}); UPDATE {table} SET n = {id} WHERE id = {id} - 1")
    });
    let transaction = format!("BEGIN; {}; COMMIT", statements.join("; "));
    chain.source.exec(&[transaction]).await;
}

/// Returns the moments with an unexpected outcome.
async fn deploy(source: Source, steps: &str) -> Vec<String> {
    let kind = if source == Source::Mariadb {
        Kind::Mariadb
    } else {
        Kind::Postgres
    };
    let mut chain = ChainFixture::new(kind, &[]).await;
    let lacks_wal = source == Source::PostgresWithoutWal;
    let server = lacks_wal.then(start_without_physical_replication);
    if let Some(server) = &server {
        chain.source.url = server.url(&chain.source.name);
        server.create(&chain.source.name);
    }
    chain.source.exec(&SETUP).await;
    write(&chain, 2).await;
    let full = chain.create(&["--keep-log"]).ok().await;
    assert_eq!(full.stderr.contains("ddl-dating"), lacks_wal, "{full}");
    write(&chain, 3).await;
    let mut moments = Vec::new();
    for (no, step) in steps.lines().map(str::trim).enumerate() {
        let (expected, sql) = (step.as_bytes()[usize::from(lacks_wal)], &step[3..]);
        let expected = match (expected, kind) {
            (b'p', Kind::Postgres) => b'=',
            (b'p', _) => b'!',
            _ => expected,
        };
        let variants = sql.split_once(" | ").unwrap_or((sql, sql));
        let sql = if kind == Kind::Postgres {
            variants.0
        } else {
            variants.1
        };
        chain.source.exec(&[sql]).await;
        write(&chain, no + 4).await;
        if expected != b'.' {
            moments.push((sql, expected, chain.moment().await, dump(&chain.source)));
        }
    }
    chain.assert_continues().await;
    let mut unexpected = Vec::new();
    for (sql, expected, time, lines) in moments {
        let (restore, restored) = chain.restore(&["--to-time", &time]).await;
        let found = dump(&restored);
        let outcome = match restore.code {
            0 if found == lines => b'=',
            EXIT_NOT_FOUND => b'!',
            _ => b'?',
        };
        println!("{source:?} {} {sql}", char::from(outcome));
        if outcome != expected {
            let lines = &BTreeSet::from_iter(found) ^ &BTreeSet::from_iter(lines);
            unexpected.push(format!(
                "{sql}: {restore} {:?}",
                (restore.code == 0).then_some(lines)
            ));
        }
    }
    unexpected
}

async fn check(source: Source, deployments: &[&str]) {
    let mut unexpected = Vec::new();
    for steps in deployments {
        unexpected.extend(Box::pin(deploy(source, steps)).await);
    }
    assert!(unexpected.is_empty(), "{}", unexpected.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_moments_are_exact_or_refused() {
    check(Source::Postgres, &[SHORT, SWAP]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_moments_are_exact_or_refused() {
    check(Source::Mariadb, &[SHORT]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drop_is_bounded_without_the_wal() {
    check(Source::PostgresWithoutWal, &[ACCIDENT]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_before_ambiguous_changes_are_restored() {
    let chain = ChainFixture::new(Kind::Postgres, &SETUP).await;
    chain.create(&["--keep-log"]).ok().await;
    write(&chain, 1).await;
    chain.source.exec(&["ALTER TABLE post ADD score int"]).await;
    write(&chain, 2).await;
    let time = chain.moment().await;
    chain
        .source
        .exec(&[
            "ALTER TABLE account ADD remark text, DROP note",
            "DROP TABLE post",
        ])
        .await;
    chain.assert_continues().await;
    let (refused, target) = chain.restore(&["--to-time", &time]).await;
    assert_eq!(refused.code, EXIT_NOT_FOUND, "{refused}");
    let url = format!("{}?definitions=nearest", chain.archive.url);
    chain
        .sterna(&["restore", &url, &target.url, "--to-time", &time])
        .ok()
        .await;
    let rows = "SELECT count(*) = 2 FROM post JOIN account USING (id) WHERE note IS NULL";
    assert_eq!(target.query_bool(rows).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn long_deployments() {
    check(Source::Postgres, &[ACCIDENT, EXPAND, CONTRACT, OBJECTS]).await;
    check(Source::Mariadb, &[ACCIDENT, EXPAND, CONTRACT]).await;
    check(Source::PostgresWithoutWal, &[SWAP, SHORT, EXPAND, CONTRACT]).await;
}
