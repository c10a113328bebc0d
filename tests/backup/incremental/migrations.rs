//! Restores to moments between ordinary migrations and the next backup, judged by the engine's dump.

use std::collections::BTreeSet;

use test_support::test_env::Kind;

use super::fixture::{ChainFixture, dump};

const EXIT_NOT_FOUND: i32 = 6;
const KINDS: usize = 10;

/// Ten tables, of which each migration alters one. `t1` and `t7` are referenced by `t9`.
struct Application {
    chain: ChainFixture,
    /// The current name of each table.
    tables: Vec<String>,
    /// The number of migrations, and the last key.
    migrations: usize,
    id: usize,
}

#[derive(Debug, Default)]
struct Outcomes {
    equal: usize,
    refused: Vec<String>,
    wrong: Vec<String>,
}

impl Application {
    async fn new(kind: Kind) -> Application {
        let (state, partitions) = match kind {
            Kind::Postgres => (
                "state",
                "; CREATE TABLE p0 PARTITION OF t8 FOR VALUES FROM (0) TO (1000)",
            ),
            _ => ("enum('a', 'z')", "(PARTITION p0 VALUES LESS THAN (1000))"),
        };
        let mut setup = Vec::from_iter(
            (kind == Kind::Postgres).then(|| "CREATE TYPE state AS ENUM ('a', 'z')".to_owned()),
        );
        for no in 0..KINDS {
            let rest = match no {
                1 => ", r0 int UNIQUE)".to_owned(),
                2 => (0..8).map(|at| format!(", d{at} int DEFAULT {at}")).collect::<Vec<_>>().concat() + ")",
                3 => ", w varchar(5) DEFAULT 'w')".to_owned(),
                6 => format!(", state {state} DEFAULT 'z')"),
                8 => format!(") PARTITION BY RANGE (id) {partitions}"),
                9 => ", r int, FOREIGN KEY (r) REFERENCES t1 (r0), FOREIGN KEY (r) REFERENCES t7 (id))".to_owned(),
                _ => ")".to_owned(),
            };
            setup.push(format!(
                "CREATE TABLE t{no} (id int PRIMARY KEY, n int{rest}"
            ));
        }
        let chain = ChainFixture::new(kind, &[]).await;
        chain.source.exec(&setup).await;
        let tables = Vec::from_iter((0..KINDS).map(|no| format!("t{no}")));
        let mut application = Application {
            chain,
            tables,
            migrations: 0,
            id: 2,
        };
        application.write().await;
        application.chain.create(&["--keep-log"]).ok().await;
        application
    }

    /// Changes every table in one transaction.
    async fn write(&mut self) {
        self.id += 2;
        let (id, mut statements) = (self.id, vec!["BEGIN".to_owned()]);
        for table in &self.tables {
            statements.push(format!(
                "INSERT INTO {table} (id, n) VALUES ({id}, 1), ({id} + 1, NULL)"
            ));
            statements.push(format!("UPDATE {table} SET n = {id} WHERE id = {id} - 2"));
            statements.push(format!("DELETE FROM {table} WHERE id = {id} - 3"));
        }
        statements.push("COMMIT".to_owned());
        self.chain.source.exec(&statements).await;
    }

    /// Runs the next migration and a write that needs it. Returns the DDL.
    async fn migrate(&mut self) -> String {
        let (no, old) = (self.migrations % KINDS, self.migrations / KINDS);
        let (new, id, is_postgres) = (old + 1, self.id, self.chain.source.kind == Kind::Postgres);
        let (from, to, table) = (new * 1000, new * 1000 + 1000, self.tables[no].clone());
        let labels = Vec::from_iter((1..=new).map(|at| format!("'v{at}'"))).join(", ");
        let ddl = match (no, is_postgres) {
            (0, _) => format!("ALTER TABLE t0 ADD a{new} int NOT NULL DEFAULT 7"),
            (1, _) => format!("ALTER TABLE t1 RENAME COLUMN r{old} TO r{new}"),
            (2, _) => format!("ALTER TABLE t2 DROP d{old}"),
            (3, true) => format!("ALTER TABLE t3 ALTER w TYPE varchar({new}0)"),
            (3, false) => format!("ALTER TABLE t3 MODIFY w varchar({new}0) DEFAULT 'w'"),
            (4, _) => format!("CREATE INDEX i{new} ON t4 (n)"),
            (5, _) => format!("ALTER TABLE t5 ALTER n SET DEFAULT {new}"),
            (6, true) => format!("ALTER TYPE state ADD VALUE 'v{new}' BEFORE 'z'"),
            (6, false) => {
                format!("ALTER TABLE t6 MODIFY state enum('a', 'z', {labels}) DEFAULT 'z'")
            }
            (7, _) => format!("ALTER TABLE {table} RENAME TO renamed{new}"),
            (8, true) => {
                format!("CREATE TABLE p{new} PARTITION OF t8 FOR VALUES FROM ({from}) TO ({to})")
            }
            (8, false) => {
                format!("ALTER TABLE t8 ADD PARTITION (PARTITION p{new} VALUES LESS THAN ({to}))")
            }
            _ => format!("CREATE TABLE new{new} (id int PRIMARY KEY, n int)"),
        };
        let mut statements = vec![ddl.clone()];
        match no {
            0 => statements.push(format!("UPDATE t0 SET a{new} = 8 WHERE id = {id}")),
            3 => statements.push(format!(
                "UPDATE t3 SET w = repeat('x', {new}0) WHERE id = {id}"
            )),
            6 => statements.push(format!("UPDATE t6 SET state = 'v{new}' WHERE id = {id}")),
            7 => self.tables[7] = format!("renamed{new}"),
            8 => statements.push(format!("INSERT INTO t8 VALUES ({from}, 0)")),
            9 => self.tables.push(format!("new{new}")),
            _ => {}
        }
        self.chain.source.exec(&statements).await;
        self.migrations += 1;
        ddl
    }
}

/// Backs up after every five migrations, and restores the moment after every `step`th one.
async fn measure(kind: Kind, migrations: usize, step: usize) -> Outcomes {
    let mut application = Application::new(kind).await;
    let mut moments = Vec::new();
    for no in 1..=migrations {
        application.write().await;
        let ddl = application.migrate().await;
        application.write().await;
        let chain = &application.chain;
        if (no - 1) % step == 0 {
            moments.push((ddl, chain.moment().await, dump(&chain.source)));
        }
        if no % 5 == 0 || no == migrations {
            chain.create(&["--since", "latest"]).ok().await;
        }
    }
    let mut outcomes = Outcomes::default();
    for (ddl, time, expected) in moments {
        let (restore, restored) = application.chain.restore(&["--to-time", &time]).await;
        let found = dump(&restored);
        if restore.code == EXIT_NOT_FOUND {
            outcomes.refused.push(format!("{ddl}: {}", restore.stderr));
        } else if restore.code == 0 && found == expected {
            outcomes.equal += 1;
        } else {
            let lines = &BTreeSet::from_iter(found) ^ &BTreeSet::from_iter(expected);
            outcomes.wrong.push(format!("{ddl}: {restore} {lines:?}"));
        }
    }
    println!("{outcomes:#?}");
    assert!(outcomes.wrong.is_empty());
    application.chain.list("log", &[], "entries").await;
    application.chain.assert_continues().await;
    outcomes
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_moments_equal_their_dumps() {
    assert_eq!(Box::pin(measure(Kind::Postgres, 10, 4)).await.equal, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_moments_equal_their_dumps() {
    assert_eq!(Box::pin(measure(Kind::Mariadb, 10, 3)).await.equal, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn nine_in_ten_moments_are_restored() {
    for kind in [Kind::Postgres, Kind::Mariadb] {
        assert!(Box::pin(measure(kind, 32, 1)).await.equal >= 29);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_definition_is_restored_only_on_request() {
    let setup = [
        "CREATE TYPE state AS ENUM ('open'); CREATE TABLE job (id int PRIMARY KEY, state state)",
        "CREATE TABLE doc (id int PRIMARY KEY, n int, body text); ALTER TABLE doc ALTER body SET STORAGE EXTERNAL",
        "INSERT INTO doc VALUES (1, 0, repeat('x', 9000)); INSERT INTO job VALUES (1, 'open')",
    ];
    let chain = ChainFixture::new(Kind::Postgres, &setup).await;
    chain.create(&["--keep-log"]).ok().await;
    // The update lists the unchanged TOAST column by its old name.
    chain
        .source
        .exec(&[
            "UPDATE doc SET n = 1",
            "ALTER TABLE doc RENAME body TO content",
        ])
        .await;
    let between = chain.moment().await;
    chain
        .source
        .exec(&[
            "ALTER TABLE doc ALTER content SET DEFAULT ''",
            "ALTER TYPE state RENAME VALUE 'open' TO 'new'",
        ])
        .await;
    chain.create(&["--since", "latest"]).ok().await;
    let (refused, target) = chain.restore(&["--to-time", &between]).await;
    assert_eq!(refused.code, EXIT_NOT_FOUND, "{refused}");
    let url = format!("{}?definitions=nearest", chain.archive.url);
    chain
        .sterna(&["restore", &url, &target.url, "--to-time", &between])
        .ok()
        .await;
    let rows = "SELECT n = 1 AND length(content) = 9000 AND state = 'open' FROM doc, job";
    assert_eq!(target.query_bool(rows).await, Ok(true));
    chain.assert_continues().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_renumbered_enum_needs_a_copy() {
    let setup = [
        "CREATE TABLE job (id int PRIMARY KEY, state enum('a', 'z')) SELECT 1 id, 'z' state",
        "CREATE TABLE keyless (a int, b int); INSERT INTO keyless VALUES (1, 1), (1, 2), (1, 3)",
    ];
    let chain = ChainFixture::new(Kind::Mariadb, &setup).await;
    chain.create(&["--keep-log"]).ok().await;
    let statements = [
        "DELETE FROM keyless WHERE b = 3",
        "ALTER TABLE keyless DROP b, ADD c enum('x', 'y') DEFAULT 'y' FIRST, MODIFY a bigint",
        "DELETE FROM keyless LIMIT 1",
        "CREATE TABLE filled SELECT * FROM keyless",
        "ALTER TABLE job MODIFY state enum('a', 'm', 'z')",
    ];
    chain.source.exec(&statements).await;
    let backup = chain.create(&["--since", "latest", "-o", "json"]);
    let report = backup.ok().await.json();
    let copied = &report["report"]["changes"]["table_changes"]["copy"]["tables"];
    assert_eq!(*copied, serde_json::json!({"job": "job"}), "{report}");
    chain.assert_continues().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn moment_of_a_short_lived_partition_is_refused() {
    let setup = ["CREATE TABLE payment (id int PRIMARY KEY) PARTITION BY RANGE (id)"];
    let chain = ChainFixture::new(Kind::Postgres, &setup).await;
    chain.create(&["--keep-log"]).ok().await;
    chain
        .source
        .exec(&[
            "CREATE TABLE brief PARTITION OF payment DEFAULT",
            "INSERT INTO payment VALUES (1)",
        ])
        .await;
    let between = chain.moment().await;
    chain.source.exec(&["DROP TABLE brief"]).await;
    chain.assert_continues().await;
    let (refused, _) = chain.restore(&["--to-time", &between]).await;
    assert!(
        refused.code == EXIT_NOT_FOUND && refused.stderr.contains("-x brief"),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_follow_a_renamed_table() {
    let setup = [
        "CREATE TABLE a (id serial PRIMARY KEY); CREATE VIEW v AS TABLE a",
        "CREATE TRIGGER t BEFORE UPDATE ON a FOR EACH ROW EXECUTE PROCEDURE suppress_redundant_updates_trigger()",
    ];
    let chain = ChainFixture::new(Kind::Postgres, &setup).await;
    chain.create(&["--keep-log"]).ok().await;
    let rename = "ALTER TABLE a RENAME TO b; ALTER SEQUENCE a_id_seq RENAME TO b_id_seq";
    chain.source.exec(&[rename]).await;
    let (time, expected) = (chain.moment().await, dump(&chain.source));
    chain.assert_continues().await;
    let (restore, restored) = chain.restore(&["--to-time", &time]).await;
    restore.expect_ok();
    assert_eq!(dump(&restored), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn column_is_restored_to_before_it_was_added_again() {
    let chain = ChainFixture::new(Kind::Postgres, super::postgres_chains::TWO_TABLES).await;
    chain.create(&["--keep-log"]).ok().await;
    chain.source.exec(&["UPDATE a SET n = 1"]).await;
    let (before, expected) = (chain.moment().await, dump(&chain.source));
    chain
        .source
        .exec(&[
            "ALTER TABLE a DROP n, ADD n int",
            "INSERT INTO a VALUES (2, 2)",
        ])
        .await;
    let after = chain.moment().await;
    chain.assert_continues().await;
    let (restore, restored) = chain.restore(&["--to-time", &before]).await;
    assert_eq!(dump(&restored), expected, "{restore}");
    let (refused, _) = chain.restore(&["--to-time", &after]).await;
    assert_eq!(refused.code, EXIT_NOT_FOUND, "{refused}");
}
