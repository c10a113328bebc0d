//! Values that a read or the target's own expressions change are noticed.

use test_support::processes::sterna_command::TestDir;
use test_support::servers::mariadb::MariadbServer;
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Kind, TestEnv};
use test_support::traffic::TrafficProxy;

use super::row_count::{assert_fails, command};

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_is_read_as_null_fails_clone_and_verify() {
    // A private server is quiet, so that the clone may skip the comparison.
    let (server, dir) = (PgServer::start(&[]), TestDir::new());
    server.create("shop");
    server.sql(
        "shop",
        "CREATE TABLE item (id int PRIMARY KEY, n int, v text);
         INSERT INTO item VALUES (1, NULL, 'NULLED'), (2, 2, NULL);
         CREATE ROLE reader LOGIN PASSWORD 'pw'; GRANT SELECT ON item TO reader",
    );
    let relay = TrafficProxy::start(server.port, Some("NULLED")).await;
    let lossy = format!("{}?sslmode=disable", relay.url(&server.url("shop")));
    // This account cannot use CDC, so it reads a snapshot.
    let reader = format!(
        "postgres://reader:pw@{}",
        lossy.rsplit_once('@').expect("a user").1
    );
    let [one, two, three] =
        ["1.db", "2.db", "3.db"].map(|name| format!("sqlite:{}", dir.file(name)));
    for (state, args) in [
        ("cdc", &["clone", &lossy, &one][..]),
        ("verify", &["verify", &lossy, &one]),
        ("snapshot", &["clone", &reader, &two]),
        ("plain", &["clone", &lossy, &three, "--no-replay"]),
    ] {
        assert_fails(&command(&dir, state, args).run().await, "ST6007");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_generated_values_are_compared() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "generated").await;
    source
        .exec(&[
            "CREATE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1'",
            "CREATE TABLE t (id int PRIMARY KEY, g int GENERATED ALWAYS AS (f(id)) STORED, v text)",
            "INSERT INTO t (id) VALUES (0), (1)",
            "CREATE OR REPLACE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT -$1'",
        ])
        .await;
    for (name, options) in [("replayed", &[][..]), ("unreplayed", &["--no-replay"])] {
        let target = lab.database(Kind::Postgres, name).await;
        for (verb, options) in [("clone", options), ("verify", &[])] {
            let job = command(
                &lab.dir,
                &format!("{verb}-{name}"),
                &[verb, &source.url, &target.url],
            );
            assert_fails(&job.args(options).run().await, "ST6001");
        }
        let args = [
            "clone",
            &source.url,
            &target.url,
            "--accept",
            "generated-values:t.g",
        ];
        let resumed = command(&lab.dir, &format!("clone-{name}"), &args)
            .args(options)
            .run()
            .await;
        resumed.expect_ok();
        assert_eq!(resumed.json()["tables"][0]["uncompared_columns"][0], "g");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn checksums_include_trailing_spaces_of_bpchar() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "padded").await;
    let target = lab.database(Kind::Postgres, "trimmed").await;
    source
        .exec(&["CREATE TABLE t (v bpchar)", "INSERT INTO t VALUES ('a ')"])
        .await;
    target
        .exec(&["CREATE TABLE t (v bpchar)", "INSERT INTO t VALUES ('a')"])
        .await;
    let verify = command(
        &lab.dir,
        "verify",
        &["verify", &source.url, &target.url, "--fast"],
    );
    assert_fails(&verify.run().await, "ST6001");
}

#[tokio::test(flavor = "multi_thread")]
async fn text_above_max_allowed_packet_arrives_or_fails() {
    let server = MariadbServer::start(&["--max-allowed-packet=1M"]).await;
    let lab = TestEnv::new(&[Kind::Sqlite]).await.expect("available");
    let source = server.create("shop").await;
    server
        .exec(
            "shop",
            &[
                "CREATE TABLE doc (id int PRIMARY KEY, body longtext) CHARSET latin1",
                "INSERT INTO doc VALUES (1, REPEAT(_latin1 X'E9', 700000))",
            ],
        )
        .await;
    let target = lab.database(Kind::Sqlite, "converted").await;
    command(&lab.dir, "converted", &["clone", &source, &target.url])
        .ok()
        .await;
    assert_eq!(
        target
            .query_bool("SELECT length(body) = 700000 FROM doc")
            .await,
        Ok(true)
    );

    // Only a warning tells this value from NULL.
    server
        .exec(
            "shop",
            &["ALTER TABLE doc ADD digits longtext AS (HEX(body)) VIRTUAL"],
        )
        .await;
    let target = lab.database(Kind::Sqlite, "overflowed").await;
    let args = [
        "clone",
        &source,
        &target.url,
        "--no-replay",
        "--accept=changed-results:doc.digits",
    ];
    assert_fails(
        &command(&lab.dir, "overflowed", &args).run().await,
        "ST4002",
    );
}
