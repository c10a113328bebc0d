//! Client certificate authentication for bulk reads, CDC and verification, each of which opens its
//! own connections.

use std::process::Command;

use test_support::processes::sterna_command::Sterna;
use test_support::servers::mariadb::MariadbServer;
use test_support::servers::postgres;
use test_support::test_env::{Database, Kind, TestEnv};

/// Script that creates a CA and signs certificates for the server and the user `known`. It also
/// writes the user's key with a passphrase, the key and certificate in one file, and an untrusted
/// certificate.
const CREATE_CERTIFICATES: &str = r#"
set -e
new() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 "$@"; }
signed() { new -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE "$@"; }
new -subj /CN=authority -keyout ca.key -out ca.crt
signed -subj /CN=localhost -keyout server.key -out server.crt
signed -subj /CN=known -keyout own.key -out own.crt
new -subj /CN=known -keyout stranger.key -out stranger.crt
openssl pkey -in own.key -aes256 -passout pass:secret -out locked.key
cat own.crt own.key >both.pem
chmod a+rx . && chmod a+r *
"#;

async fn lab_with_certificates() -> TestEnv {
    let lab = TestEnv::new(&[]).await.expect("available");
    let mut shell = Command::new("sh");
    let output = shell
        .args(["-c", CREATE_CERTIFICATES])
        .current_dir(lab.dir.path())
        .output();
    let output = output.expect("sh runs");
    assert!(output.status.success(), "{output:?}");
    lab
}

fn with_url_options(database: &Database, options: &str) -> Database {
    Database {
        kind: database.kind,
        url: format!("{}?{options}", database.url),
        name: database.name.clone(),
    }
}

/// Checks that `shop` rejects missing and invalid certificates. With the valid one, uses `shop` as
/// a CDC source while `change` writes a row, and then as a target. `names` are the URL parameters
/// for the certificate and key.
async fn check_as_source_and_target(
    lab: &TestEnv,
    shop: &Database,
    names: [&str; 2],
    change: impl Future<Output = ()>,
) {
    let showing = |certificate: &str, key: &str| {
        let [certificate, key] = [certificate, key].map(|file| lab.dir.file(file));
        with_url_options(
            shop,
            &format!("{}={certificate}&{}={key}", names[0], names[1]),
        )
    };
    let copy = lab.database(Kind::Sqlite, "tgt").await;
    let unreadable = format!("cannot read {}", lab.dir.file("none.crt"));
    for (source, why) in [
        (&with_url_options(shop, ""), "error[ST2002]"),
        (
            &showing("stranger.crt", "stranger.key"),
            "does not trust the CA",
        ),
        (
            &showing("own.crt", "stranger.key"),
            "stranger.key does not match certificate",
        ),
        (
            &showing("own.crt", "locked.key"),
            "no unencrypted PEM private key",
        ),
        (&showing("ca.crt", "ca.crt"), "which Prisma calls sslcert"),
        (
            &showing("own.key", "own.key"),
            "own.key contains no PEM certificate",
        ),
        (&showing("none.crt", "own.key"), unreadable.as_str()),
    ] {
        let refused = lab.clone(source, &copy, &[]).run().await;
        assert!(
            refused.code != 0 && refused.stderr.contains(why),
            "{why}: {refused}"
        );
    }
    let own = showing("own.crt", "own.key");
    lab.follow_until_synced(&own, &copy, &[]).await;
    change.await;
    // A job must resume with a different file, because certificates get renewed.
    let renewed = with_url_options(shop, &format!("{}={}", names[0], lab.dir.file("both.pem")));
    lab.follow(&renewed, &copy, &["--complete"]).ok().await;
    assert_eq!(
        copy.query_bool("SELECT count(*) = 2 FROM visit").await,
        Ok(true)
    );
    let file = lab.database(Kind::Sqlite, "src").await;
    file.exec(&[
        "CREATE TABLE halt (id int PRIMARY KEY)",
        "INSERT INTO halt VALUES (1)",
    ])
    .await;
    lab.clone(&file, &own, &[]).ok().await;
}

/// Builds `sterna plan` for `shop` without certificate options in the URL.
fn plan(lab: &TestEnv, shop: &Database) -> Sterna {
    let target = format!("sqlite:{}", lab.dir.file("planned.db"));
    Sterna::new(lab.dir.path(), &["plan", &shop.url, &target])
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_authenticates_by_client_certificate() {
    let lab = lab_with_certificates().await;
    let server = postgres::PgServer::start(&[]);
    server.create("shop");
    server.sql(
        "shop",
        "CREATE USER known SUPERUSER; CREATE TABLE visit (id int PRIMARY KEY); INSERT INTO visit VALUES (1)",
    );
    server.require_client_cert(&lab.dir.file("ca.crt"));
    let shop = Database {
        kind: Kind::Postgres,
        url: server.url("shop").replace("postgres@", "known@"),
        name: "shop".to_owned(),
    };
    let change = async {
        server.sql("shop", "INSERT INTO visit VALUES (2)");
    };
    check_as_source_and_target(&lab, &shop, ["sslcert", "sslkey"], change).await;
    let command = plan(&lab, &shop).env("PGSSLCERT", &lab.dir.file("own.crt"));
    command.env("PGSSLKEY", &lab.dir.file("own.key")).ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_requires_a_client_certificate() {
    let lab = lab_with_certificates().await;
    let files = [
        ("ca", "ca.crt"),
        ("cert", "server.crt"),
        ("key", "server.key"),
    ];
    let options = files.map(|(option, file)| format!("--ssl-{option}={}", lab.dir.file(file)));
    let server = MariadbServer::start(&options.each_ref().map(String::as_str)).await;
    let url = server.create("shop").await;
    let setup = [
        "CREATE TABLE visit (id int PRIMARY KEY)",
        "INSERT INTO visit VALUES (1)",
        "CREATE USER known REQUIRE SUBJECT '/CN=known'",
        "GRANT ALL ON *.* TO known",
    ];
    server.exec("shop", &setup).await;
    let shop = Database {
        kind: Kind::Mariadb,
        url: url.replace("root@", "known@"),
        name: "shop".to_owned(),
    };
    let change = server.exec("shop", &["INSERT INTO visit VALUES (2)"]);
    check_as_source_and_target(&lab, &shop, ["ssl-cert", "ssl-key"], change).await;
    let home = lab.dir.path().display().to_string();
    let with_file = |key: &str| {
        let config = format!("[client]\nssl-cert={home}/own.crt\nssl_key={home}/{key}\n");
        std::fs::write(lab.dir.file(".my.cnf"), config).expect("ours");
    };
    with_file("own.key");
    plan(&lab, &shop).env("HOME", &home).ok().await;
    // An unusable certificate must not block an account that requires none.
    with_file("locked.key");
    let open = Database { url, ..shop };
    let planned = plan(&lab, &open).env("HOME", &home).ok().await;
    assert!(
        planned
            .stderr
            .contains("connecting without a client certificate"),
        "{planned}"
    );
}
