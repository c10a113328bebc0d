//! A database that several applications share, and a user with rights on one of them: what is the others' is in
//! nobody's way, at either end.

use crate::harness::lab::{Database, Kind, Lab};

/// The same database for a user without a password.
fn seen_by(user: &str, database: &Database) -> Database {
    let (scheme, rest) = database.url.split_once("://").expect("a server");
    let (_, place) = rest.split_once('@').expect("a user");
    Database {
        url: format!("{scheme}://{user}@{place}"),
        ..database.clone()
    }
}

/// Another application's, in a schema that is closed and in one that is open.
const OTHERS: &str = "CREATE SCHEMA auth; CREATE TABLE auth.login (id serial PRIMARY KEY); CREATE TABLE auth.token \
    (id int GENERATED ALWAYS AS IDENTITY); CREATE SEQUENCE auth.ticket; CREATE TABLE theirs (id serial PRIMARY KEY)";

#[tokio::test(flavor = "multi_thread")]
async fn sequences_of_others_need_not_be_read() {
    let lab = Lab::new(&[Kind::Postgres]).await.expect("never off");
    let source = lab.database(Kind::Postgres, "shared").await;
    let target = lab.database(Kind::Postgres, "shared_copy").await;
    source
        .exec(&[
            "CREATE ROLE tenant LOGIN",
            OTHERS,
            "CREATE TABLE mine (id serial PRIMARY KEY); INSERT INTO mine DEFAULT VALUES",
            "GRANT SELECT ON mine TO tenant",
        ])
        .await;
    let grant = format!("GRANT CREATE ON DATABASE {} TO tenant", target.name);
    let others = OTHERS.replace("auth", "hidden").replace("theirs", "lodger");
    let open = "GRANT CREATE ON SCHEMA public TO tenant";
    target.exec(&[&others, &grant, open]).await;
    let (from, to) = (seen_by("tenant", &source), seen_by("tenant", &target));
    let only = ["-t", "mine", "--no-replay"];
    // Its own it must.
    let refused = lab.clone(&from, &to, &only).run().await;
    let grant = r#"GRANT SELECT ON SEQUENCE mine_id_seq TO "tenant""#;
    assert!(refused.stderr.contains(grant), "{refused}");
    source.exec(&[grant]).await;
    let file = lab.database(Kind::Sqlite, "shared").await;
    lab.copy(&from, &file, &only).await;
    let copied = lab.copy(&from, &to, &only).await;
    assert!(copied.stdout.contains("auth.ticket"), "{copied}");
    let counts_on = "SELECT nextval('mine_id_seq') = 2";
    assert_eq!(target.says(counts_on).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_schemas_that_get_something_must_be_open() {
    let lab = Lab::new(&[Kind::Postgres]).await.expect("never off");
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
    let to = seen_by("lodger", &target);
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
    assert_eq!(target.says(copied).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_of_which_some_columns_are_seen_can_be_left_out() {
    let lab = Lab::new(&[Kind::Mariadb]).await.expect("never off");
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
    let from = seen_by("tenant", &source);
    let refused = lab.clone(&from, &target, &["--no-replay"]).run().await;
    assert!(refused.stderr.contains("-x theirs"), "{refused}");
    lab.copy(&from, &target, &["--no-replay", "-x", "theirs"])
        .await;
    assert_eq!(target.says("SELECT count(*) = 1 FROM mine").await, Ok(true));
    source.exec(&["DROP USER tenant"]).await;
}
