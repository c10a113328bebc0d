//! Tables that are altered in place after a cutover, within one engine and between two.

use serde_json::Value;
use test_support::oracle::schema_dumps;
use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::wait::{secs, until};

use super::engine_pairs::{DatabasePair, INITIAL_LAST_ID, assert_writes_blocked, has_index};
use super::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

/// Runs `statements` on the active side, and switches once they are replicated. A switch is aborted
/// if a table is altered while it runs.
async fn deploy_and_switch(
    fixture: &CutoverFixture,
    pair: &DatabasePair,
    statements: &[&str],
    verb: &str,
) {
    let (active, inactive) = match verb {
        "cutover" => (&pair.source, &pair.target),
        _ => (&pair.target, &pair.source),
    };
    active.exec(statements).await;
    active
        .exec(&[format!("INSERT INTO word VALUES ('{verb}', 0)")])
        .await;
    let marker = format!("SELECT word FROM word WHERE word = '{verb}'");
    until("the deployment to be replicated", secs(120), || async {
        query_strings(inactive, &marker).await.pop()
    })
    .await;
    fixture.until_ready(verb).await;
    fixture.switch(verb).await;
    assert_writes_blocked(active).await;
}

async fn table_changes(fixture: &CutoverFixture) -> Value {
    fixture.run(&["status", "-o", "json"]).await.json()["table_changes"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_on_postgres_are_translated_for_mariadb() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::Mariadb, Engine::PostgresPrepared], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    source.exec(&[
        "CREATE TABLE tag (id int AUTO_INCREMENT PRIMARY KEY, uses mediumint unsigned, \
         title varchar(9) CHARACTER SET latin1, unused int, CONSTRAINT few CHECK (uses < 2))",
        "INSERT INTO tag VALUES (1, 1, 'a', 1)",
        "CREATE TABLE visit (id int PRIMARY KEY, tag int, FOREIGN KEY (tag) REFERENCES tag (id))",
        "INSERT INTO visit VALUES (1, 1)",
    ]).await;
    let urls = (source.url.as_str(), target.url.as_str());
    let fixture = CutoverFixture::start_with(dir, urls, "", &[], &["--drift", "apply"]).await;
    fixture.switch("cutover").await;
    let on_postgres = [
        "ALTER TABLE tag ADD shown smallint NOT NULL DEFAULT 1, DROP unused, DROP CONSTRAINT few",
        "ALTER TABLE tag ALTER title TYPE varchar(30), DROP CONSTRAINT tag_title_check",
        "ALTER TABLE tag RENAME uses TO hits",
        "ALTER TABLE tag RENAME TO label",
        "INSERT INTO label (hits, title, shown) VALUES (2, 'a much longer title', 0)",
        "CREATE UNIQUE INDEX one_title ON label (title)",
        "DROP TABLE visit",
        "CREATE TABLE note (id serial PRIMARY KEY, label int REFERENCES label, body text)",
        "INSERT INTO note (label, body) VALUES (2, 'new')",
    ];
    deploy_and_switch(&fixture, &pair, &on_postgres, "reverse").await;
    let columns = "SELECT concat_ws(' ', column_name, column_type, character_set_name) FROM \
        information_schema.columns WHERE table_schema = DATABASE() AND table_name = 'label' ORDER BY 1";
    assert_eq!(
        query_strings(source, columns).await,
        [
            "hits mediumint(8) unsigned",
            "id int(11)",
            "shown smallint(6)",
            "title varchar(30) latin1"
        ]
    );
    assert!(has_index(source, "one_title").await);
    let on_mariadb = [
        // The old copy of `visit` references this row.
        "DELETE FROM label WHERE id = 1",
        "DROP TABLE visit",
        "ALTER TABLE note ADD stars int DEFAULT 5",
        "RENAME TABLE note TO remark",
        "INSERT INTO remark (label, body) VALUES (2, 'newer')",
    ];
    deploy_and_switch(&fixture, &pair, &on_mariadb, "cutover").await;
    target
        .exec(&["INSERT INTO remark (body) VALUES ('newest')"])
        .await;
    pair.run_writes(target, INITIAL_LAST_ID).await;
    pair.until_equal().await;
    let changes = table_changes(&fixture).await;
    assert!(
        changes["reloaded"] == 0 && changes["added"] == 1,
        "{changes}"
    );
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_keeps_publications_and_mirrors_views_and_sequences() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::PostgresPrepared; 2], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    source
        .exec(&[
            "CREATE TABLE tag (id serial PRIMARY KEY, title text, unused int)",
            "CREATE SEQUENCE ticket AS int",
            "CREATE VIEW tags AS SELECT * FROM tag",
            "INSERT INTO tag (title) VALUES ('a')",
        ])
        .await;
    let fixture = CutoverFixture::start(dir, &source.url, &target.url, "", &[]).await;
    let optional = ["ALTER TABLE word ALTER n DROP NOT NULL"];
    source.exec(&optional).await;
    let dry_run = fixture.run(&["cutover", "--dry-run"]).await;
    assert!(
        dry_run.code != 0 && dry_run.stdout.contains("way-back-definitions"),
        "{dry_run}"
    );
    target.exec(&optional).await;
    fixture.switch("cutover").await;
    source
        .exec(&["CREATE PUBLICATION warehouse FOR TABLE tag"])
        .await;
    let deployment = [
        "DROP VIEW tags",
        "ALTER TABLE tag DROP unused, ALTER id TYPE bigint, ALTER title SET NOT NULL",
        "ALTER TABLE tag RENAME TO label",
        "CREATE VIEW tags AS SELECT * FROM label",
        "ALTER SEQUENCE tag_id_seq AS bigint",
        "ALTER SEQUENCE ticket AS bigint RESTART 3000000000",
        "INSERT INTO label (id, title) VALUES (5, 'b')",
    ];
    deploy_and_switch(&fixture, &pair, &deployment, "reverse").await;
    let published = "SELECT concat_ws(' ', tablename, nextval('ticket')) FROM pg_publication_tables \
        WHERE pubname = 'warehouse'";
    assert_eq!(query_strings(source, published).await, ["label 3000000000"]);
    source.exec(&["DROP PUBLICATION warehouse"]).await;
    assert_eq!(table_changes(&fixture).await["reloaded"], 0);
    let dir = fixture.complete().await;
    let allowed = [("VALUE of", "sequence values move only at a switch")];
    schema_dumps::assert_same(source, target, &allowed).await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_objects_of_a_renamed_table_are_dropped_in_both_directions() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::PostgresPrepared; 2], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    source
        .exec(&[
            "CREATE TABLE tag (id int PRIMARY KEY)",
            "CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'",
            "CREATE TRIGGER early BEFORE INSERT ON tag FOR EACH ROW EXECUTE FUNCTION pass()",
            "CREATE TRIGGER late BEFORE INSERT ON tag FOR EACH ROW EXECUTE FUNCTION pass()",
            "CREATE POLICY visible ON tag USING (true)",
        ])
        .await;
    let fixture = CutoverFixture::start(dir, &source.url, &target.url, "", &[]).await;
    fixture.switch("cutover").await;
    source
        .exec(&["CREATE POLICY own ON tag USING (true)"])
        .await;
    let objects = "SELECT tgname::text FROM pg_trigger WHERE tgname IN ('early', 'late') \
        UNION ALL SELECT polname::text FROM pg_policy ORDER BY 1";
    let on_target = [
        "DROP TRIGGER early ON tag",
        "ALTER TABLE tag RENAME TO \"Label\"",
        "DROP POLICY visible ON \"Label\"",
    ];
    deploy_and_switch(&fixture, &pair, &on_target, "reverse").await;
    assert_eq!(query_strings(source, objects).await, ["late", "own"]);
    let on_source = [
        "DROP POLICY own ON \"Label\"",
        "ALTER TABLE \"Label\" RENAME TO badge",
        "DROP TRIGGER late ON badge",
    ];
    deploy_and_switch(&fixture, &pair, &on_source, "cutover").await;
    assert!(query_strings(target, objects).await.is_empty());
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_with_renames_and_casts_are_altered_in_both_directions() {
    const RULES: &str = "[[table]]\nname = 'tag'\nrename = 'label'\n\
        column = [{ name = 'title', rename = 'caption' }]\n[[casts]]\nfrom = 'smallint*'\nto = 'bigint'";
    for engine in [Engine::PostgresPrepared, Engine::Mariadb] {
        let dir = TestDir::new();
        let pair = DatabasePair::new([engine; 2], &dir)
            .await
            .expect("available");
        let (source, target) = (&pair.source, &pair.target);
        source
            .exec(&[
                "CREATE TABLE tag (id int PRIMARY KEY, title varchar(9), unused int)",
                "CREATE TABLE stock (id int PRIMARY KEY, n smallint)",
                "INSERT INTO tag VALUES (1, 'a', 1)",
                "INSERT INTO stock VALUES (1, 1)",
            ])
            .await;
        let fixture = CutoverFixture::start(dir, &source.url, &target.url, RULES, &[]).await;
        fixture.switch("cutover").await;
        let on_target = [
            "ALTER TABLE label ADD shown int DEFAULT 7, DROP unused",
            "ALTER TABLE label RENAME COLUMN caption TO heading",
            "CREATE INDEX by_heading ON label (heading)",
            "ALTER TABLE stock RENAME COLUMN n TO amount",
            "INSERT INTO label VALUES (2, 'b', 8)",
            "INSERT INTO stock VALUES (2, 2)",
        ];
        deploy_and_switch(&fixture, &pair, &on_target, "reverse").await;
        assert!(has_index(source, "by_heading").await);
        let on_source = [
            "ALTER TABLE stock ADD shelf int DEFAULT 3",
            "UPDATE tag SET title = 'c' WHERE id = 1",
        ];
        deploy_and_switch(&fixture, &pair, &on_source, "cutover").await;
        for (side, table, column, amount) in [
            (source, "tag", "title", "smallint"),
            (target, "label", "heading", "bigint"),
        ] {
            let rows = format!(
                "SELECT concat({column}, shown, amount, shelf) FROM {table} JOIN stock USING (id) ORDER BY id"
            );
            assert_eq!(query_strings(side, &rows).await, ["c713", "b823"]);
            let dump = format!("{:?}", schema_dumps::dump(side).await).replace('`', "");
            assert!(
                dump.contains(&format!("amount {amount}")) && !dump.contains("unused"),
                "{dump}"
            );
        }
        fixture.complete().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_cannot_reverse_ddl_says_so_beforehand() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::Sqlite, Engine::PostgresPrepared], &dir)
        .await
        .expect("available");
    let (source, target) = (pair.source.url.as_str(), pair.target.url.as_str());
    let checked = Sterna::new(
        dir.path(),
        &["check", source, target, "--follow", "--drift=apply"],
    )
    .run()
    .await;
    let fixture =
        CutoverFixture::start_with(dir, (source, target), "", &[], &["--drift=apply"]).await;
    for output in [checked, fixture.run(&["cutover", "--dry-run"]).await] {
        assert!(output.stdout.contains("way-back-ddl"), "{output}");
    }
    fixture.complete_with(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_sequences_are_altered_in_both_directions() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::Mariadb; 2], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    source
        .exec(&[
            "CREATE SEQUENCE ticket MAXVALUE 9 NOCACHE",
            "CREATE SEQUENCE seat START 500 NOCACHE",
            "CREATE TABLE tag (id bigint PRIMARY KEY DEFAULT nextval(ticket), n bigint)",
        ])
        .await;
    let urls = (source.url.as_str(), target.url.as_str());
    let fixture = CutoverFixture::start_with(dir, urls, "", &[], &["--drift", "apply"]).await;
    source
        .exec(&[
            "CREATE SEQUENCE late NOCACHE",
            "ALTER TABLE tag ALTER n SET DEFAULT nextval(late)",
        ])
        .await;
    pair.run_writes(source, INITIAL_LAST_ID).await;
    pair.until_equal().await;
    let forward = [
        "ALTER SEQUENCE ticket MAXVALUE 999 INCREMENT 10",
        "ALTER SEQUENCE seat START 50 MAXVALUE 99 RESTART 7",
        "ALTER SEQUENCE late INCREMENT 2",
        "INSERT INTO tag VALUES (), ()",
    ];
    deploy_and_switch(&fixture, &pair, &forward, "cutover").await;
    let next = "SELECT concat_ws(' ', nextval(ticket), nextval(seat), nextval(late))";
    assert_eq!(query_strings(target, next).await, ["21 7 5"]);
    assert_eq!(query_strings(target, next).await, ["31 8 7"]);
    let reverse = [
        "ALTER SEQUENCE ticket NOMAXVALUE RESTART 3000000000",
        "ALTER SEQUENCE seat INCREMENT -1",
    ];
    deploy_and_switch(&fixture, &pair, &reverse, "reverse").await;
    assert_eq!(query_strings(source, next).await, ["3000000000 9 9"]);
    assert_eq!(query_strings(source, next).await, ["3000000010 8 11"]);
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn enum_values_from_mariadb_extend_the_original_type() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::PostgresPrepared, Engine::Mariadb], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    source
        .exec(&[
            "CREATE TYPE mood AS ENUM ('sad')",
            "CREATE TABLE tag (id int PRIMARY KEY, m mood)",
        ])
        .await;
    let urls = (source.url.as_str(), target.url.as_str());
    let fixture = CutoverFixture::start_with(dir, urls, "", &[], &["--drift=apply"]).await;
    fixture.switch("cutover").await;
    let deployment = [
        "ALTER TABLE tag MODIFY m enum('bad', 'sad', 'glad')",
        "INSERT INTO tag VALUES (1, 'glad')",
    ];
    target.exec(&deployment).await;
    until("the new row", short_wait(), || async {
        query_strings(source, "SELECT m::text FROM tag").await.pop()
    })
    .await;
    deploy_and_switch(&fixture, &pair, &[], "reverse").await;
    let values = "SELECT concat(m, enum_range(m)) FROM tag";
    assert_eq!(query_strings(source, values).await, ["glad{bad,sad,glad}"]);
    fixture.complete().await;
}
