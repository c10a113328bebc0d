//! A backup chain holds everything up to a schema change, and continues after it.

use test_support::test_env::Kind;

use super::fixture::{ChainFixture, dump};
use super::postgres_chains::TWO_TABLES;

const EXIT_NOT_FOUND: i32 = 6;

async fn check_accidents(kind: Kind) {
    let chain = ChainFixture::new(kind, TWO_TABLES).await;
    let source = &chain.source;
    source.exec(&["CREATE TABLE c (id int PRIMARY KEY)"]).await;
    chain.create(&["--keep-log"]).ok().await;
    source
        .exec(&["INSERT INTO a VALUES (2, 0), (3, 0)", "UPDATE b SET n = 1"])
        .await;
    let (before, expected) = (chain.moment().await, dump(source));
    let ddl = [
        "DROP TABLE a",
        // The stored rows do not determine the values of the new type.
        match kind {
            Kind::Postgres => "ALTER TABLE b ADD w int DEFAULT 7, ALTER n TYPE text",
            _ => "ALTER TABLE b ADD w int DEFAULT 7, MODIFY n text",
        },
        "UPDATE b SET n = 2",
        "INSERT INTO c VALUES (1)",
    ];
    source.exec(&ddl).await;
    let between = chain.moment().await;
    let report = chain
        .create(&["--since", "latest", "-o", "json"])
        .ok()
        .await
        .json();
    // Only the altered table is copied again.
    let copied = &report["report"]["changes"]["table_changes"]["copy"]["tables"];
    assert_eq!(*copied, serde_json::json!({"b": "b"}), "{report}");

    let (restore, restored) = chain.restore(&["--to-time", &before]).await;
    restore.expect_ok();
    assert_eq!(dump(&restored), expected);
    let (refused, _) = chain.restore(&["--to-time", &between]).await;
    assert!(
        refused.code == EXIT_NOT_FOUND && refused.stderr.contains("-x b"),
        "{refused}"
    );
    let (restore, restored) = chain.restore(&["--to-time", &between, "-x", "b"]).await;
    restore.expect_ok();
    assert_eq!(
        restored.query_bool("SELECT count(*) = 1 FROM c").await,
        Ok(true)
    );

    check_log_finds_the_position(&chain).await;
    check_copies_belong_to_the_chain(&chain).await;
}

async fn check_log_finds_the_position(chain: &ChainFixture) {
    let entries = chain.list("log", &["-t", "a"], "entries").await;
    let summary = entries
        .iter()
        .map(|entry| (entry["written"].as_u64(), entry["effect"].as_str()));
    assert_eq!(
        Vec::from_iter(summary),
        [(Some(2), None), (None, Some("dropped"))]
    );
    let position = entries[0]["position"].as_str().expect("a position");
    let (restore, restored) = chain.restore(&["--to-position", position]).await;
    restore.expect_ok();
    let state = "SELECT (SELECT count(*) FROM a) = 3 AND (SELECT n FROM b) = 0";
    assert_eq!(restored.query_bool(state).await, Ok(true));
}

async fn check_copies_belong_to_the_chain(chain: &ChainFixture) {
    chain
        .source
        .exec(&[
            "CREATE TABLE a (name char(1) PRIMARY KEY)",
            "INSERT INTO a VALUES ('x')",
            "UPDATE b SET w = 8",
        ])
        .await;
    chain.assert_continues().await;
    let remove = format!("rm -r {}/*/copies/*/data/b-*", chain.archive.name);
    assert!(
        std::process::Command::new("sh")
            .args(["-c", &remove])
            .status()
            .expect("sh runs")
            .success()
    );
    let checked = chain
        .sterna(&["backup", "check", &chain.archive.url])
        .run()
        .await;
    assert!(
        checked.code == 12 && checked.stdout.contains("/copies/"),
        "{checked}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_is_restored_to_just_before_ddl() {
    Box::pin(check_accidents(Kind::Postgres)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_is_restored_to_just_before_ddl() {
    Box::pin(check_accidents(Kind::Mariadb)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_sequences_are_beyond_every_value_in_use() {
    let setup = [
        "CREATE TABLE item (id serial PRIMARY KEY); INSERT INTO item DEFAULT VALUES; CREATE SEQUENCE ticket",
    ];
    let chain = ChainFixture::new(Kind::Postgres, &setup).await;
    chain.create(&["--keep-log"]).ok().await;
    chain
        .source
        .exec(&["INSERT INTO item SELECT FROM generate_series(1, 4); SELECT setval('ticket', 50)"])
        .await;
    let before = chain.moment().await;
    chain.source.exec(&["TRUNCATE item RESTART IDENTITY"]).await;
    chain.create(&["--since", "latest"]).ok().await;
    let (restore, restored) = chain.restore(&["--to-time", &before]).await;
    restore.expect_ok();
    let next = "SELECT nextval('item_id_seq') = 6 AND nextval('ticket') = 51";
    assert_eq!(restored.query_bool(next).await, Ok(true));
    chain.assert_continues().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn masked_table_stays_masked_in_its_new_copy() {
    let chain = ChainFixture::new(Kind::Postgres, TWO_TABLES).await;
    let rules = chain.lab.dir.file("job.toml");
    let (source, archive) = (&chain.source.url, &chain.archive.url);
    let job = format!(
        "version = 1\nname = 'masked'\n[source]\nurl = '{source}'\n[target]\nurl = '{archive}'\n[[table]]\nname = 'a'\n\
         [[table.column]]\nname = 'n'\ndrop = true\n"
    );
    std::fs::write(&rules, job).expect("writable");
    let create = || chain.sterna(&["backup", "create", "-f", &rules, "--full-every", "7d"]);
    create().ok().await;
    chain
        .source
        .exec(&[
            "INSERT INTO a VALUES (2, 5)",
            "ALTER TABLE a ALTER id TYPE text USING id * 7",
        ])
        .await;
    create().ok().await;
    chain.source.exec(&["INSERT INTO a VALUES ('8', 5)"]).await;
    create().ok().await;
    let backups = chain.list("list", &[], "backups").await;
    assert_eq!(
        backups
            .iter()
            .filter(|backup| backup["state"] == "full")
            .count(),
        1
    );
    let (restore, restored) = chain.restore(&[]).await;
    restore.expect_ok();
    let rows = "SELECT string_agg(a::text, '' ORDER BY id) = '(14)(7)(8)' FROM a";
    assert_eq!(restored.query_bool(rows).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_referencing_table_keeps_its_inherited_mask_and_key_in_its_new_copy() {
    let chain = ChainFixture::new(Kind::Postgres, TWO_TABLES).await;
    let schema = "CREATE TABLE c (id int PRIMARY KEY, a int REFERENCES a, n int); \
        INSERT INTO a VALUES (77, 0); INSERT INTO c VALUES (1, 77, 0)";
    chain.source.exec(&[schema]).await;
    let rules = chain.lab.dir.file("job.toml");
    let (source, archive) = (&chain.source.url, &chain.archive.url);
    let job = format!(
        "name = 'masked'\nsource.url = '{source}'\ntarget.url = '{archive}'\n[[table]]\nname = 'a'\n\
         column = [{{ name = 'id', mask = {{ hash = {{ salt = {{ env = 'SALT' }} }} }} }}]\n"
    );
    std::fs::write(&rules, job).expect("writable");
    let create = ["backup", "create", "-f", &rules, "--full-every", "7d"];
    chain.sterna(&create).env("SALT", "pepper").ok().await;
    chain
        .source
        .exec(&["ALTER TABLE c ALTER n TYPE text"])
        .await;
    chain.sterna(&create).env("SALT", "pepper").ok().await;
    let (restore, restored) = chain.restore(&[]).await;
    restore.expect_ok();
    let is_masked = "SELECT length(c.a) = 64 FROM c, pg_constraint WHERE conname = 'c_a_fkey'";
    assert_eq!(restored.query_bool(is_masked).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn table_is_copied_when_modify_replaces_values() {
    let chain = ChainFixture::new(Kind::Mariadb, TWO_TABLES).await;
    let source = &chain.source;
    source
        .exec(&["UPDATE a SET id = 0", "UPDATE b SET n = NULL"])
        .await;
    chain.create(&["--keep-log"]).ok().await;
    let ddl = "SET sql_mode = ''; ALTER TABLE a MODIFY id int AUTO_INCREMENT; \
               ALTER TABLE b MODIFY n int NOT NULL";
    source.exec(&[ddl]).await;
    chain.assert_continues().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_mariadb_sequence_is_restored_beyond_its_rows() {
    let chain = ChainFixture::new(Kind::Mariadb, TWO_TABLES).await;
    let source = &chain.source;
    source
        .exec(&[
            "CREATE SEQUENCE ticket NOCACHE",
            "CREATE TABLE item (id int PRIMARY KEY DEFAULT nextval(ticket))",
        ])
        .await;
    chain.create(&["--keep-log"]).ok().await;
    source.exec(&["INSERT INTO item VALUES (), (), ()"]).await;
    let before = chain.moment().await;
    source
        .exec(&["DROP TABLE item", "DROP SEQUENCE ticket"])
        .await;
    chain.create(&["--since", "latest"]).ok().await;
    let (restore, restored) = chain.restore(&["--to-time", &before]).await;
    assert!(restore.to_string().contains("ticket"), "{restore}");
    restore.expect_ok();
    let next = "SELECT NEXTVAL(ticket) = 4";
    assert_eq!(restored.query_bool(next).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_sequence_values_need_acceptance() {
    let setup = [
        "CREATE SEQUENCE invoice_no; CREATE SEQUENCE ticket; CREATE TABLE kept (id int PRIMARY KEY)",
        "CREATE TABLE invoice (id serial PRIMARY KEY, code text DEFAULT 'INV-' || nextval('invoice_no'))",
    ];
    let chain = ChainFixture::new(Kind::Postgres, &setup).await;
    let source = &chain.source;
    chain.create(&["--keep-log"]).ok().await;
    source
        .exec(&["INSERT INTO invoice DEFAULT VALUES; SELECT nextval('ticket')"])
        .await;
    let before = chain.moment().await;
    source
        .exec(&[
            "DROP TABLE invoice; DROP SEQUENCE invoice_no, ticket",
            "CREATE SEQUENCE ticket",
        ])
        .await;
    chain.assert_continues().await;
    let (refused, _) = chain.restore(&["--to-time", &before]).await;
    assert!(refused.code != 0, "{refused}");
    for expected in ["ST2011", "omitted-rows:invoice_no", "omitted-rows:ticket"] {
        assert!(refused.stderr.contains(expected), "{refused}");
    }
    let options = [
        "--to-time",
        before.as_str(),
        "--accept=omitted-rows:invoice_no",
        "--accept=omitted-rows:ticket",
    ];
    let (restore, restored) = chain.restore(&options).await;
    restore.expect_ok();
    let next = "SELECT nextval('invoice_id_seq') = 2";
    assert_eq!(restored.query_bool(next).await, Ok(true));
}
