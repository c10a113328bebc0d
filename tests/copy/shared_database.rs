//! Databases shared by several applications, migrated by a user with privileges on only one. The
//! other applications' objects must not block the job on either side.

use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::test_env::{Database, Kind, TestEnv};

use crate::cutover::fixture::CutoverFixture;

/// Returns the same database with a URL for `user`, without a password.
fn as_user(user: &str, database: &Database) -> Database {
    let (scheme, rest) = database.url.split_once("://").expect("a server");
    let (_, address) = rest.split_once('@').expect("a user");
    Database {
        url: format!("{scheme}://{user}@{address}"),
        ..database.clone()
    }
}

/// Objects of another application, in an inaccessible schema and in an accessible one.
const OTHER_APPLICATION: &str = "CREATE SCHEMA auth; CREATE TABLE auth.login (id serial PRIMARY KEY); CREATE TABLE auth.token \
    (id int GENERATED ALWAYS AS IDENTITY); CREATE SEQUENCE auth.ticket; CREATE TABLE theirs (id serial PRIMARY KEY)";

#[tokio::test(flavor = "multi_thread")]
async fn unrelated_sequences_need_no_privileges() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "shared").await;
    let target = lab.database(Kind::Postgres, "shared_copy").await;
    source
        .exec(&[
            "CREATE ROLE tenant LOGIN",
            OTHER_APPLICATION,
            "CREATE TABLE mine (id serial PRIMARY KEY); INSERT INTO mine DEFAULT VALUES",
            "GRANT SELECT ON mine TO tenant",
        ])
        .await;
    let grant = format!("GRANT CREATE ON DATABASE {} TO tenant", target.name);
    let others = OTHER_APPLICATION
        .replace("auth", "hidden")
        .replace("theirs", "lodger");
    let open = "GRANT CREATE ON SCHEMA public TO tenant";
    target.exec(&[&others, &grant, open]).await;
    let (from, to) = (as_user("tenant", &source), as_user("tenant", &target));
    let only = ["-t", "mine", "--no-replay"];
    // The sequence of the selected table must be readable.
    let refused = lab.clone(&from, &to, &only).run().await;
    let grant = r#"GRANT SELECT ON SEQUENCE mine_id_seq TO "tenant""#;
    assert!(refused.stderr.contains(grant), "{refused}");
    source.exec(&[grant]).await;
    let file = lab.database(Kind::Sqlite, "shared").await;
    lab.copy(&from, &file, &only).await;
    let copied = lab.copy(&from, &to, &only).await;
    assert!(copied.stdout.contains("auth.ticket"), "{copied}");
    let counts_on = "SELECT nextval('mine_id_seq') = 2";
    assert_eq!(target.query_bool(counts_on).await, Ok(true));
    assert_existing_table_privileges(&lab, (&source, &target)).await;
}

async fn assert_existing_table_privileges(lab: &TestEnv, (source, target): (&Database, &Database)) {
    let (from, to) = (as_user("tenant", source), as_user("tenant", target));
    // Neither side's other sequences concern a verification or an append.
    source.exec(&["CREATE SEQUENCE neighbor"]).await;
    target.exec(&["CREATE SEQUENCE neighbor"]).await;
    let verify = || {
        Sterna::new(
            lab.dir.path(),
            &["verify", &from.url, &to.url, "-t", "mine"],
        )
    };
    verify().ok().await;
    let append = [
        "-t",
        "mine",
        "--no-replay",
        "--target-mode",
        "append",
        "-x",
        "sequence neighbor",
    ];
    target.exec(&["DELETE FROM mine"]).await;
    lab.copy(&from, &to, &append).await;

    // A role that can only read the table's sequence can compare the table, but not load it.
    target
        .exec(&["ALTER TABLE mine OWNER TO CURRENT_USER; GRANT ALL ON mine TO tenant; GRANT SELECT ON mine_id_seq TO tenant"])
        .await;
    verify().ok().await;
    let refused = lab.clone(&from, &to, &append).run().await;
    let grant = "GRANT SELECT, UPDATE ON SEQUENCE mine_id_seq";
    assert!(refused.stderr.contains(grant), "{refused}");

    // Only an owner can enable row-level security.
    source
        .exec(&["ALTER TABLE mine ENABLE ROW LEVEL SECURITY"])
        .await;
    target
        .exec(&["GRANT ALL ON SEQUENCE mine_id_seq TO tenant"])
        .await;
    let truncate = ["-t", "mine", "--no-replay", "--target-mode", "truncate"];
    source.exec(&["DROP SEQUENCE neighbor"]).await;
    let refused = lab.clone(source, &to, &truncate).run().await;
    assert!(
        refused.code == 4 && refused.stderr.contains("only the owner"),
        "{refused}"
    );
    let is_intact = "SELECT count(*) = 1 AND NOT (SELECT relrowsecurity FROM pg_class WHERE relname = 'mine') FROM mine";
    assert_eq!(target.query_bool(is_intact).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_schemas_that_receive_objects_need_privileges() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "closed").await;
    let target = lab.database(Kind::Postgres, "closed_copy").await;
    source
        .exec(&[
            "CREATE SCHEMA app; CREATE TABLE app.t (id int PRIMARY KEY); INSERT INTO app.t VALUES (1)",
            r#"CREATE SCHEMA "Re.ports"; CREATE VIEW "Re.ports".v AS SELECT * FROM app.t"#,
        ])
        .await;
    let grant = format!("GRANT CREATE ON DATABASE {} TO lodger", target.name);
    let closed = r#"REVOKE CREATE ON SCHEMA public FROM PUBLIC; CREATE SCHEMA app; CREATE SCHEMA "Re.ports""#;
    target
        .exec(&["CREATE ROLE lodger LOGIN", &grant, closed])
        .await;
    let to = as_user("lodger", &target);
    let refused = lab.clone(&source, &to, &[]).run().await;
    assert_eq!(refused.code, 4, "{refused}");
    assert!(!refused.stderr.contains("public"), "{refused}");
    for schema in ["app", "Re.ports"] {
        let grant = format!(r#"GRANT CREATE, USAGE ON SCHEMA "{schema}" TO "lodger""#);
        assert!(refused.stderr.contains(&grant), "{refused}");
        target.exec(&[grant]).await;
    }
    lab.copy(&source, &to, &[]).await;
    let copied = r#"SELECT count(*) = 1 FROM "Re.ports".v"#;
    assert_eq!(target.query_bool(copied).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_application_is_cut_over_by_its_own_user() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "moving").await;
    let target = lab.database(Kind::Postgres, "moving_copy").await;
    source.exec(&["CREATE ROLE mover LOGIN REPLICATION"]).await;
    for side in [&source, &target] {
        let grant = format!("GRANT CREATE ON DATABASE {} TO mover", side.name);
        side.exec(&[OTHER_APPLICATION, &grant]).await;
    }
    let setup = "SET ROLE mover; CREATE SCHEMA app; CREATE TABLE app.t (id serial PRIMARY KEY); INSERT INTO app.t DEFAULT VALUES";
    source.exec(&[setup]).await;
    let (from, to) = (as_user("mover", &source), as_user("mover", &target));
    let fixture = CutoverFixture::start_with(
        TestDir::new(),
        (&from.url, &to.url),
        "",
        &[],
        &["-t", "app.*"],
    )
    .await;
    fixture.switch("cutover").await;
    target.exec(&["INSERT INTO app.t DEFAULT VALUES"]).await;
    fixture.switch("reverse").await;
    source.exec(&["INSERT INTO app.t DEFAULT VALUES"]).await;
    fixture.complete().await;
    assert_eq!(
        source.query_bool("SELECT sum(id) = 6 FROM app.t").await,
        Ok(true)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_sequences_are_never_moved_back() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "counted").await;
    let target = lab.database(Kind::Postgres, "counted_copy").await;
    let tables = "CREATE TABLE mine (id serial PRIMARY KEY); CREATE TABLE theirs (id serial PRIMARY KEY); CREATE \
                  SEQUENCE ahead; CREATE SEQUENCE behind; CREATE SEQUENCE down INCREMENT -1";
    let source_sql = "INSERT INTO mine DEFAULT VALUES; SELECT setval('behind', 7)";
    let target_sql = "SELECT setval('mine_id_seq', 50), setval('theirs_id_seq', 50), setval('ahead', 50), setval('down', -50)";
    source.exec(&[tables, source_sql]).await;
    target.exec(&[tables, target_sql]).await;
    let assert_values = async || {
        let all = "SELECT array_agg(last_value ORDER BY sequencename) = '{50,7,-50,50,50}' FROM pg_sequences";
        assert_eq!(target.query_bool(all).await, Ok(true));
    };
    let appended = lab
        .clone(&source, &target, &["--target-mode", "append"])
        .run()
        .await;
    assert_eq!(appended.code, 0, "{appended}");
    assert_values().await;
    lab.copy(
        &source,
        &target,
        &["-t", "mine", "--target-mode", "truncate"],
    )
    .await;
    assert_values().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_sequence_shared_with_other_tables_is_not_recreated() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "counted").await;
    let target = lab.database(Kind::Mariadb, "counted_copy").await;
    let sequence = "CREATE SEQUENCE ticket NOCACHE";
    source
        .exec(&[sequence, "CREATE TABLE mine (id int PRIMARY KEY)"])
        .await;
    let other_table = "CREATE TABLE theirs (id int DEFAULT NEXTVAL(ticket))";
    target
        .exec(&[sequence, other_table, "DO SETVAL(ticket, 50)"])
        .await;
    lab.copy(&source, &target, &["--target-mode", "recreate"])
        .await;
    assert_eq!(
        target.query_bool("SELECT NEXTVAL(ticket) = 51").await,
        Ok(true)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn table_with_only_column_privileges_can_be_excluded() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "shared").await;
    let target = lab.database(Kind::Mariadb, "shared_copy").await;
    source
        .exec(&[
            "CREATE OR REPLACE USER tenant",
            "CREATE TABLE theirs (id int PRIMARY KEY, secret int)",
            "GRANT SELECT (id) ON theirs TO tenant",
            "CREATE TABLE mine (id int PRIMARY KEY)",
            "INSERT INTO mine VALUES (1)",
            "GRANT SELECT ON mine TO tenant",
        ])
        .await;
    let from = as_user("tenant", &source);
    let refused = lab.clone(&from, &target, &["--no-replay"]).run().await;
    assert!(refused.stderr.contains("-x theirs"), "{refused}");
    lab.copy(
        &from,
        &target,
        &[
            "--no-replay",
            "-x",
            "theirs",
            "--accept=unknown-effect:of the source",
        ],
    )
    .await;
    assert_eq!(
        target.query_bool("SELECT count(*) = 1 FROM mine").await,
        Ok(true)
    );
    source.exec(&["DROP USER tenant"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recreating_one_table_replaces_only_what_it_uses() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "staging").await;
    let target = lab.database(Kind::Postgres, "production").await;
    for (side, labels, number) in [(&source, "'old', 'new'", 1), (&target, "'old'", 15)] {
        let schema = format!(
            "CREATE TYPE era AS ENUM ({labels}); CREATE TABLE country (eras era[]);
            INSERT INTO country VALUES (enum_range(NULL::era)); CREATE SEQUENCE invoice START {number};
            CREATE FUNCTION rate() RETURNS int LANGUAGE sql AS 'SELECT {number}'"
        );
        side.exec(&[schema]).await;
    }
    lab.copy(
        &source,
        &target,
        &["-t", "country", "--target-mode", "recreate"],
    )
    .await;
    let holds =
        "SELECT rate() = 15 AND nextval('invoice') = 15 AND 'new' = ANY (eras) FROM country";
    assert_eq!(target.query_bool(holds).await, Ok(true));
}
