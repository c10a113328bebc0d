//! Connections to PostgreSQL.

use std::process::Command;

use test_support::processes::sterna_command::short_wait;
use test_support::servers::postgres::PgServer;
use test_support::wait::until;

use super::{Client, TABLE, TLS_FAILED, wait_for_second_row};

/// Starts a server with the database `shop`. Returns it with the URL of its user `app`.
pub(super) fn start() -> (PgServer, String) {
    let server = PgServer::start(&[]);
    server.create("shop");
    server.sql(
        "shop",
        &format!("{TABLE}; CREATE USER app SUPERUSER PASSWORD 'e=mc²'"),
    );
    server.require_tls();
    let url = format!("postgres://app@localhost:{}/shop", server.port);
    (server, url)
}

/// Installs a server certificate and the `pg_hba.conf` rule for `app`, and waits until they apply.
pub(super) async fn configure(
    server: &PgServer,
    client: &Client,
    certificate: &str,
    transport: &str,
    method: &str,
) {
    let data = server.sql("shop", "SHOW data_directory");
    for (from, to) in [(certificate, "server.crt"), ("server.key", "server.key")] {
        let content = std::fs::read(client.path(from)).expect("readable");
        std::fs::write(format!("{data}/{to}"), content).expect("writable");
    }
    let rules = format!("host all postgres all trust\n{transport} all app all {method}\n");
    std::fs::write(format!("{data}/pg_hba.conf"), rules).expect("writable");
    let loaded_at = || server.sql("shop", "SELECT pg_conf_load_time()");
    let before = loaded_at();
    server.sql("shop", "SELECT pg_reload_conf()");
    until("the reload", short_wait(), || async {
        (loaded_at() != before).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn server_certificates_are_verified_as_in_libpq() {
    let (client, (server, url)) = (Client::new().await, start());
    for (certificate, mode, ca, error) in [
        ("self-signed.crt", "verify-full", "self-signed.crt", None),
        ("self-signed.crt", "require", "ca.crt", TLS_FAILED),
        ("version-1.crt", "verify-full", "ca.crt", None),
        ("version-1.crt", "verify-ca", "other.crt", TLS_FAILED),
        ("client.crt", "verify-full", "ca.crt", TLS_FAILED),
        ("chain.crt", "verify-full", "ca.crt", None),
        ("signed-by-leaf.crt", "verify-ca", "ca.crt", TLS_FAILED),
        (
            "outside-constraints.crt",
            "verify-full",
            "constrained.crt",
            TLS_FAILED,
        ),
        ("other-name.crt", "verify-ca", "ca.crt", None),
        ("other-name.crt", "verify-full", "ca.crt", TLS_FAILED),
        ("server.crt", "verify-full", "ca.crt", None),
        ("server.crt", "verify-ca", "missing.crt", TLS_FAILED),
        ("expired.crt", "verify-ca", "ca.crt", TLS_FAILED),
    ] {
        println!("server certificate: {certificate}");
        configure(&server, &client, certificate, "hostssl", "trust").await;
        client
            .expect(
                &format!("{url}?sslmode={mode}&sslrootcert={ca}"),
                &[],
                error,
            )
            .await;
    }
    // X.509 version 1 certificates on both sides, with the handshake signatures of TLS 1.2.
    server.sql(
        "shop",
        "ALTER SYSTEM SET ssl_max_protocol_version = 'TLSv1.2'",
    );
    server.sql(
        "shop",
        &format!("ALTER SYSTEM SET ssl_ca_file = '{}'", client.path("ca.crt")),
    );
    configure(&server, &client, "version-1.crt", "hostssl", "cert").await;
    client
        .expect(
            &format!("{url}?sslcert=client.crt&sslkey=server.key"),
            &[],
            None,
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_named_ca_replaces_the_system_roots() {
    let (client, (server, url)) = (Client::new().await, start());
    configure(&server, &client, "server.crt", "hostssl", "trust").await;
    let (system, trusted) = (
        format!("{url}?sslrootcert=system"),
        [("SSL_CERT_FILE", "ca.crt")],
    );
    client.expect(&system, &[], TLS_FAILED).await;
    client.expect(&system, &trusted, None).await;
    let chain_only = format!("{url}?sslmode=verify-ca");
    client.expect(&chain_only, &trusted, None).await;
    client
        .expect(
            &format!("{chain_only}&sslrootcert=other.crt"),
            &trusted,
            TLS_FAILED,
        )
        .await;
    configure(&server, &client, "other-name.crt", "hostssl", "trust").await;
    client.expect(&chain_only, &trusted, TLS_FAILED).await;
    // As in libpq, the default CA file makes `require` verify the chain.
    std::fs::create_dir(client.path(".postgresql")).expect("writable");
    for (ca, error) in [("ca.crt", None), ("other.crt", TLS_FAILED)] {
        std::fs::copy(client.path(ca), client.path(".postgresql/root.crt")).expect("copied");
        client
            .expect(&format!("{url}?sslmode=require"), &[], error)
            .await;
    }
    client.write(".postgresql/root.crl", "");
    client.expect(&url, &[], Some("ST1001")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn authentication_is_never_weaker_than_requested() {
    let (client, (server, url)) = (Client::new().await, start());
    server.sql(
        "shop",
        "SET password_encryption = md5; ALTER USER app PASSWORD 'secret'",
    );
    let variables = [("PGPASSWORD", "secret"), ("PGCHANNELBINDING", "require")];
    for (transport, method) in [
        ("hostssl", "trust"),
        ("hostssl", "password"),
        ("hostnossl", "md5"),
    ] {
        configure(&server, &client, "server.crt", transport, method).await;
        client.expect(&url, &variables[..1], None).await;
        client.expect(&url, &variables, TLS_FAILED).await;
    }
    client
        .expect(
            &format!("{url}?sslmode=require"),
            &variables[..1],
            Some("ST2002"),
        )
        .await;
    client
        .expect(&url, &[("PGSSLCRL", "revoked.crl")], Some("ST1001"))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pghostaddr_applies_only_to_a_url_without_a_host() {
    let (client, (server, url)) = (Client::new().await, start());
    // A listener that never answers: a connection to it would time out.
    let _decoy = std::net::TcpListener::bind(("127.0.0.2", server.port)).expect("a free port");
    client
        .expect(&url, &[("PGHOSTADDR", "127.0.0.2")], None)
        .await;
    configure(&server, &client, "other-name.crt", "hostssl", "trust").await;
    let url = format!(
        "postgres://app@:{}/shop?sslmode=verify-full&sslrootcert=ca.crt",
        server.port
    );
    let variables = [
        ("PGHOST", "db.example.test"),
        ("PGHOSTADDR", "127.0.0.1"),
        ("TMPDIR", &client.path("missing")),
    ];
    client.expect(&url, &variables, None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cdc_uses_saslprep_channel_binding_keepalive_and_a_rotated_password() {
    if !test_support::skip::are_installed(&["ss"]) {
        return;
    }
    let (client, (server, url)) = (Client::new().await, start());
    configure(
        &server,
        &client,
        "version-1.crt",
        "hostssl",
        "scram-sha-256",
    )
    .await;
    client.write(
        ".pgpass",
        [&b"# caf\xe9\n"[..], "*:*:*:app:e=mc²\n".as_bytes()].concat(),
    );
    let (mut job, target) = client
        .follow(&format!("{url}?channel_binding=require"))
        .await;
    let filter = format!("dport = :{}", server.port);
    until("keepalive on every socket", short_wait(), || async {
        let output = Command::new("ss")
            .args(["-Htno", "state", "established", &filter])
            .output();
        let sockets = String::from_utf8(output.expect("ss runs").stdout).expect("text");
        (!sockets.is_empty() && sockets.lines().all(|line| line.contains("keepalive")))
            .then_some(())
    })
    .await;
    // The job must not connect while the account and the file disagree. The restart also ends handshakes in progress.
    job.signal("STOP");
    client.write(".pgpass", "*:*:*:app:second\n");
    server.sql("shop", "ALTER USER app PASSWORD 'second'; SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_replication");
    server.stop();
    server.restart();
    server.sql("shop", "INSERT INTO item VALUES (2)");
    job.signal("CONT");
    wait_for_second_row(&mut job, &target).await;
}
