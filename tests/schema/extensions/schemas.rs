//! Extensions and objects in schemas that are outside `search_path`, or that belong to a provider.

use test_support::processes::sterna_command::{Sterna, TestDir, clone};
use test_support::servers::postgres::PgServer;

use crate::cutover::fixture::CutoverFixture;

/// Starts a server with the databases `source` and `target`, which the role `mover` can fill.
fn start_server() -> PgServer {
    let server = PgServer::start(&["wal_level=logical", "max_prepared_transactions=16"]);
    server.sql(
        "postgres",
        "CREATE ROLE mover LOGIN REPLICATION CREATEROLE IN ROLE pg_read_all_data;
        GRANT SET ON PARAMETER session_replication_role TO mover;
        CREATE DATABASE source OWNER mover; CREATE DATABASE target OWNER mover",
    );
    server
}

fn urls(server: &PgServer) -> [String; 2] {
    ["source", "target"].map(|name| server.url(name).replace("postgres@", "mover@"))
}

#[tokio::test(flavor = "multi_thread")]
async fn definitions_keep_the_implicit_operators_of_extensions() {
    let (server, dir) = (start_server(), TestDir::new());
    server.sql(
        "source",
        "SET ROLE mover; CREATE SCHEMA extensions; SET search_path = public, extensions;
        CREATE EXTENSION citext SCHEMA extensions; CREATE EXTENSION hstore SCHEMA extensions;
        CREATE TABLE account (id int PRIMARY KEY, mail citext CHECK (nullif(mail, 'root') IS NOT NULL), tags hstore);
        CREATE INDEX ON account (id) WHERE mail IS DISTINCT FROM 'nobody';
        CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN new; END';
        CREATE TRIGGER audit BEFORE UPDATE ON account FOR EACH ROW
            WHEN (old.tags IS DISTINCT FROM new.tags) EXECUTE FUNCTION audit();
        CREATE VIEW pairs AS SELECT CASE mail WHEN 'ADA' THEN 1 END AS is_ada FROM account a JOIN account b USING (mail);
        INSERT INTO account VALUES (1, 'ada')",
    );
    let [source, target] = urls(&server);
    clone(&dir, &source, &target).ok().await;
    assert_eq!(server.sql("target", "TABLE pairs"), "1");
    let [copied, original] = ["target", "source"].map(|database| {
        let dump = server.dump(database, &["--schema-only", "--schema=public"]);
        // The lines of psql's meta-commands have a random key.
        Vec::from_iter(
            dump.lines()
                .filter(|line| !line.starts_with('\\'))
                .map(str::to_owned),
        )
    });
    assert_eq!(copied, original);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_view_does_not_read_a_namesake_beside_an_extension() {
    let (server, dir) = (start_server(), TestDir::new());
    server.sql(
        "source",
        "SET ROLE mover; CREATE TABLE t (id int PRIMARY KEY); CREATE VIEW a AS SELECT 0 AS id;
        CREATE VIEW b AS SELECT 1 AS id; CREATE OR REPLACE VIEW a AS SELECT DISTINCT id FROM b",
    );
    server.sql(
        "target",
        "SET ROLE mover; CREATE EXTENSION citext; CREATE VIEW b AS SELECT 2 AS id",
    );
    let [source, target] = urls(&server);
    clone(&dir, &source, &format!("{target}?schema=tenant"))
        .ok()
        .await;
    assert_eq!(server.sql("target", "TABLE tenant.a"), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn check_names_an_extension_that_the_target_has_in_another_schema() {
    let (server, dir) = (start_server(), TestDir::new());
    let provided = "CREATE SCHEMA extensions; COMMENT ON SCHEMA extensions IS 'provided';";
    let table = "SET ROLE mover; CREATE TABLE t (id int PRIMARY KEY, tags hstore)";
    server.sql(
        "source",
        &format!("{provided} CREATE EXTENSION hstore; {table}"),
    );
    server.sql(
        "target",
        &format!("{provided} CREATE EXTENSION hstore SCHEMA extensions"),
    );
    let [source, target] = urls(&server);
    let check = Sterna::new(dir.path(), &["check", &source, &target, "-o", "json"]);
    let report = check.ok().await.json();
    let mut checks = report["checks"].as_array().expect("checks").iter();
    let objects = checks
        .find(|check| check["name"] == "objects")
        .expect("listed");
    server.sql("target", objects["fixes"][0].as_str().expect("a statement"));
    // The account cannot comment on the provider's schema.
    clone(&dir, &source, &target).ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failback_leaves_objects_with_an_owner_that_the_target_lacks() {
    let (server, dir) = (start_server(), TestDir::new());
    server.sql(
        "source",
        "CREATE SCHEMA provider; GRANT USAGE ON SCHEMA provider TO PUBLIC;
        CREATE FUNCTION provider.one() RETURNS int LANGUAGE sql AS 'SELECT 1';
        SET ROLE mover; CREATE TABLE t (id int PRIMARY KEY)",
    );
    let [source, target] = urls(&server);
    let fixture = CutoverFixture::start_with(dir, (&source, &target), "", &[], &["--grants"]).await;
    fixture.switch("cutover").await;
    fixture.switch("reverse").await;
    fixture.complete().await;
    let owner = "SELECT nspowner::regrole FROM pg_namespace WHERE nspname = 'provider'";
    assert_eq!(server.sql("source", owner), "postgres");
}
