//! Indexes and foreign keys that the target cannot create as defined in the source. They are
//! created after loading, so `plan` must report how they change, rather than letting the copy fail
//! at its end.

use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Database, Kind, TestEnv};

/// Returns 20 column definitions (`c1 int, c2 int, …`) and the list of their names.
fn many_columns() -> (String, String) {
    let names = Vec::from_iter((1..=20).map(|no| format!("c{no}")));
    (names.join(" int, ") + " int", names.join(", "))
}

/// Asserts that the plan contains `notes`, then copies and verifies. Returns the target.
async fn copy_with_notes(lab: &TestEnv, source: &Database, to: Kind, notes: &[&str]) -> Database {
    let target = lab.database(to, "keyed_copy").await;
    let sterna = |verb| Sterna::new(lab.dir.path(), &[verb, &source.url, &target.url]);
    let accept = [
        "--accept=omitted-integrity:*",
        "--accept=changed-results:group*",
        "--accept=changed-results:t.id",
    ];
    let plan = sterna("plan")
        .args(&["-o", "json"])
        .args(&accept)
        .ok()
        .await;
    for note in notes {
        assert!(plan.stdout.contains(note), "{note}: {plan}");
    }
    lab.copy(source, &target, &accept).await;
    let verify = sterna("verify").env("XDG_STATE_HOME", &lab.dir.file("verified"));
    verify.ok().await;
    target
}

async fn assert_foreign_key_violation(database: &Database, statement: &str) {
    let result = database.query_bool(statement).await;
    let is_refused = result
        .as_ref()
        .is_err_and(|why| why.contains("foreign key constraint"));
    assert!(is_refused, "{statement}: {result:?}");
}

/// PostgreSQL itself reports this only when it builds the index.
#[tokio::test(flavor = "multi_thread")]
async fn values_too_long_for_an_index_are_reported_before_the_copy() {
    // Each value is about 3,000 incompressible bytes.
    let mariadb = "CONCAT(TO_BASE64(RANDOM_BYTES(1024)), TO_BASE64(RANDOM_BYTES(1024)), HEX(RANDOM_BYTES(116)))";
    for (from, kind, long) in [
        (Kind::Sqlite, "TEXT", "hex(randomblob(1500))"),
        (Kind::Mariadb, "VARCHAR(3050) CHARSET latin1", mariadb),
    ] {
        let lab = TestEnv::new(&[from, Kind::Postgres])
            .await
            .expect("available");
        let source = lab.database(from, "long").await;
        let target = lab.database(Kind::Postgres, "long_copy").await;
        source
            .exec(&[
                &format!("CREATE TABLE page (id int PRIMARY KEY, url {kind}, title {kind})"),
                "CREATE UNIQUE INDEX by_url ON page (url)",
                "CREATE INDEX by_title ON page (title)",
                "INSERT INTO page VALUES (1, 'short', NULL)",
            ])
            .await;
        let output = async |verb| {
            let command = Sterna::new(lab.dir.path(), &[verb, &source.url, &target.url]);
            command.args(&["-o", "json"]).run().await.stdout
        };
        assert!(!output("plan").await.contains("may be too long"));
        let insert = format!("INSERT INTO page VALUES (2, {long}, 'short')");
        source.exec(&[insert]).await;
        for verb in ["check", "plan"] {
            let output = output(verb).await;
            let expected = "1 row may be too long for the index on (url) of page";
            assert!(output.contains(expected), "{output}");
            assert!(
                !output.contains("too long for the index on (title)"),
                "{output}"
            );
        }
        let state = lab.dir.file("long-state");
        let clone = || {
            Sterna::new(
                lab.dir.path(),
                &["clone", &source.url, &target.url, "--state-dir", &state],
            )
        };
        let stopped = clone().run().await;
        assert!(
            stopped.stderr.contains("create index \"by_url\""),
            "{stopped}"
        );
        target
            .exec(&["CREATE UNIQUE INDEX by_url ON page (md5(url))"])
            .await;
        clone().ok().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn overlong_primary_key_is_reported_with_a_remedy() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Sqlite, "long").await;
    let target = lab.database(Kind::Postgres, "long_copy").await;
    source
        .exec(&[
            "CREATE TABLE page (url TEXT NOT NULL PRIMARY KEY)",
            "INSERT INTO page VALUES (hex(randomblob(1500)))",
            "CREATE TABLE site (id INTEGER PRIMARY KEY)",
        ])
        .await;
    let sterna = |verb| Sterna::new(lab.dir.path(), &[verb, &source.url, &target.url]);
    let check = sterna("check").run().await;
    assert!(
        check
            .stdout
            .contains("too long for the primary key of page"),
        "{check}"
    );
    let clone = || sterna("clone").args(&["--state-dir", &lab.dir.file("state")]);
    let stopped = clone().run().await;
    assert!(
        stopped.stderr.contains("exclude the table with -x"),
        "{stopped}"
    );
    clone()
        .args(&["-x", "page", "--target-mode", "recreate"])
        .ok()
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_keys_are_adapted_for_mysql_or_reported() {
    let Some(lab) = TestEnv::new(&[Kind::Postgres, Kind::Mariadb, Kind::Mysql9]).await else {
        return;
    };
    let source = lab.database(Kind::Postgres, "keyed").await;
    let (columns, names) = many_columns();
    let parts = format!(
        "CREATE TABLE pair (a int, b int, PRIMARY KEY (a, b)); INSERT INTO pair VALUES (1, 2);
        CREATE TABLE turned (id int PRIMARY KEY, x int, y int, FOREIGN KEY (y, x) REFERENCES pair (b, a));
        CREATE TABLE twice (id int PRIMARY KEY REFERENCES twice, x int, FOREIGN KEY (x, x) REFERENCES pair);
        CREATE INDEX gen_clust_index ON twice (x, x);
        CREATE TABLE named (id int PRIMARY KEY, x int CONSTRAINT same REFERENCES turned, y int);
        CREATE INDEX same ON named (y);
        CREATE TABLE \"Named\" (id bigint PRIMARY KEY); INSERT INTO \"Named\" VALUES (7);
        CREATE TABLE cased (id int PRIMARY KEY, one int REFERENCES \"Named\", two int REFERENCES named);
        CREATE TABLE wide (id int PRIMARY KEY, {columns}, CONSTRAINT whole UNIQUE ({names}));
        CREATE INDEX finding ON wide ({names}); {}",
        "CREATE INDEX ON wide (c1);".repeat(64)
    );
    source.exec(&[parts]).await;
    let both = [
        "twice_x_x_fkey of twice is not created: it lists the same column twice",
        "of wide is not created: the target allows at most 64 indexes",
    ];
    let of_mysql = [
        "twice_id_fkey of twice is not created",
        "index whole of wide is not created",
        "index finding of wide is truncated",
    ];
    for (to, more) in [(Kind::Mariadb, &[][..]), (Kind::Mysql9, &of_mysql)] {
        let target = copy_with_notes(&lab, &source, to, &[&both, more].concat()).await;
        let rows = [
            "INSERT INTO turned VALUES (1, 1, 2)",
            "INSERT INTO named VALUES (5, 1, 0)",
            "INSERT INTO cased VALUES (1, 7, 5)",
        ];
        target.exec(&rows).await;
        assert_foreign_key_violation(&target, "INSERT INTO turned VALUES (2, 2, 1)").await;
        assert_foreign_key_violation(&target, "INSERT INTO named VALUES (6, 9, 0)").await;
        assert_foreign_key_violation(&target, "INSERT INTO cased VALUES (2, 5, 5)").await;
    }
}

/// SQLite accepts any foreign key definition and reports an invalid one only when a row is written.
#[tokio::test(flavor = "multi_thread")]
async fn invalid_sqlite_foreign_keys_are_reported() {
    let kinds = [Kind::Sqlite, Kind::Postgres, Kind::Mariadb];
    let lab = TestEnv::new(&kinds).await.expect("available");
    let source = lab.database(Kind::Sqlite, "keyed").await;
    let tables = [
        "CREATE TABLE pair (a int, b int, v int, PRIMARY KEY (a, b))",
        "CREATE TABLE bare (a int)",
        "CREATE TABLE one (id integer PRIMARY KEY, x int REFERENCES pair)",
        "CREATE TABLE two (id integer PRIMARY KEY, x int REFERENCES pair (v))",
        "CREATE TABLE three (id integer PRIMARY KEY, x int REFERENCES pair (gone))",
        "CREATE TABLE four (id integer PRIMARY KEY, x int REFERENCES bare)",
    ];
    source.exec(&tables).await;
    let notes = ["one", "two", "three", "four"].map(|table| format!("of {table} is not created"));
    for to in [Kind::Postgres, Kind::Mariadb] {
        copy_with_notes(&lab, &source, to, &notes.each_ref().map(String::as_str)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_keys_are_adapted_for_mysql_or_reported() {
    let Some(lab) = TestEnv::new(&[Kind::Mariadb, Kind::Mysql9]).await else {
        return;
    };
    let source = lab.database(Kind::Mariadb, "keyed").await;
    let (columns, names) = many_columns();
    let tables = [
        "SET foreign_key_checks = 0",
        "CREATE TABLE narrow (id int PRIMARY KEY, p int, CONSTRAINT old FOREIGN KEY (p) REFERENCES widened (id))",
        "CREATE TABLE widened (id bigint PRIMARY KEY)",
        "CREATE TABLE parent (id int PRIMARY KEY, b binary(16) UNIQUE)",
        "INSERT INTO parent (id) VALUES (1)",
        "CREATE TABLE child (id int PRIMARY KEY, p int, q int, u uuid, v int AS (p) VIRTUAL, s int AS (v + 1) STORED,
            CONSTRAINT base FOREIGN KEY (p) REFERENCES parent (id) ON DELETE CASCADE,
            CONSTRAINT plain FOREIGN KEY (q) REFERENCES parent (id) ON DELETE CASCADE,
            CONSTRAINT typed FOREIGN KEY (u) REFERENCES parent (b))",
        "CREATE TABLE seen (id int PRIMARY KEY, p int, v int AS (p) VIRTUAL,
            CONSTRAINT made FOREIGN KEY (v) REFERENCES parent (id))",
        "INSERT INTO child (id, q) VALUES (1, 1)",
        "CREATE TABLE grouped (g int, id int AUTO_INCREMENT, PRIMARY KEY (g, id)) ENGINE = MyISAM",
        "INSERT INTO grouped (g) VALUES (1), (2)",
        &format!("CREATE TABLE wide (id int PRIMARY KEY, {columns}, KEY finding ({names}))"),
    ];
    source.exec(&tables).await;
    let notes = [
        "old of narrow is not created",
        "base of child: ON DELETE CASCADE becomes NO ACTION",
        "typed of child is not created",
        "made of seen is not created",
        "index finding of wide is truncated",
    ];
    let target = copy_with_notes(&lab, &source, Kind::Mysql9, &notes).await;
    assert_foreign_key_violation(&target, "INSERT INTO child (id, p) VALUES (2, 9)").await;
    let changes = ["DELETE FROM parent", "INSERT INTO grouped (g) VALUES (1)"];
    target.exec(&changes).await;
    let done = "SELECT (SELECT count(*) FROM child) = 0 AND (SELECT max(id) FROM grouped) = 2";
    assert_eq!(target.query_bool(done).await, Ok(true));

    // The first two key columns become longer when converted to text.
    let long =
        "CREATE TABLE longer (a inet6, b uuid, c varchar(750) CHARSET utf8mb4, KEY (a, b, c))";
    source.exec(&[long]).await;
    let target = lab.database(Kind::Mysql9, "keyed_never").await;
    let plan = Sterna::new(lab.dir.path(), &["plan", &source.url, &target.url]);
    let refused = plan.run().await;
    let is_named = refused
        .to_string()
        .contains("table longer: Specified key was too long");
    assert!(refused.code == 8 && is_named, "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn versioned_table_with_a_key_default_is_copied() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "keyed").await;
    let table = [
        "CREATE TABLE t (id int NOT NULL DEFAULT 0 PRIMARY KEY, v text, UNIQUE KEY sqlite_v (v)) WITH SYSTEM VERSIONING",
        "INSERT INTO t VALUES (1, 'a')",
    ];
    source.exec(&table).await;
    let file = copy_with_notes(&lab, &source, Kind::Sqlite, &[]).await;
    file.exec(&["INSERT INTO t (v) VALUES ('b')"]).await;
    let by_default = file.query_bool("SELECT id = 0 FROM t WHERE v = 'b'").await;
    assert_eq!(by_default, Ok(true));
    let target = copy_with_notes(&lab, &source, Kind::Mariadb, &[]).await;
    let twice = target.query_bool("INSERT INTO t VALUES (2, 'a')").await;
    assert!(twice.is_err_and(|why| why.contains("Duplicate")));
}
