//! Connections to MySQL and MariaDB.

use test_support::processes::sterna_command::short_wait;
use test_support::servers::mariadb::MariadbServer;
use test_support::test_env::{Kind, TestEnv, mysql_exec};

use super::{Client, TABLE, TLS_FAILED, wait_for_second_row};

/// Starts a server whose X.509 version 1 certificate does not match the host name. Returns it with
/// the URL of its user `app`.
async fn start(client: &Client) -> (MariadbServer, String) {
    let certificate = format!("--ssl-cert={}", client.path("version-1.crt"));
    let key = format!("--ssl-key={}", client.path("server.key"));
    let server = MariadbServer::start(&[&certificate, &key, "--userstat"]).await;
    server.create("shop").await;
    let user = "CREATE USER app IDENTIFIED BY 'first'; GRANT ALL ON *.* TO app";
    server.exec("shop", &[TABLE, user]).await;
    let url = format!("mysql://app@127.0.0.1:{}/shop", server.port);
    (server, url)
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_is_the_default_and_option_files_turn_on_verification() {
    let client = Client::new().await;
    let (server, url) = start(&client).await;
    for (options, error) in [
        ("", None),
        ("ssl", None),
        ("ssl-mode VERIFY_CA", Some("ST1001")),
        ("skip-ssl\n[mysql]\nloose-ssl", None),
        ("ssl\nssl-ca=ca.crt", None),
        ("ssl\nssl-ca=other.crt", TLS_FAILED),
        ("ssl-ca=ca.crt\nloose_ssl_mode=VERIFY_IDENTITY", TLS_FAILED),
        ("ssl-crl=revoked.crl", Some("ST1001")),
    ] {
        println!("options: {options:?}");
        client.write(
            ".my.cnf",
            [
                &b"# caf\xe9\n[Client]\npassword=first\n"[..],
                options.as_bytes(),
            ]
            .concat(),
        );
        client.expect(&url, &[], error).await;
    }
    let encrypted = "information_schema.user_statistics WHERE user = 'app' AND total_ssl_connections >= total_connections";
    assert_eq!(server.count(encrypted).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn cdc_uses_verify_ca_and_a_rotated_password() {
    let client = Client::new().await;
    let (server, url) = start(&client).await;
    let target = client.0.database(Kind::Sqlite, "copy").await;
    client.write("password", "first");
    let job_file = format!(
        "version = 1\nname = 'shop'\n[source]\nurl = '{url}?ssl-mode=VERIFY_CA&ssl-ca=ca.crt'\n\
         password = {{ file = '{}' }}\n[target]\nurl = '{}'\n[follow]\nmode = 'live'\n",
        client.path("password"),
        target.url
    );
    client.write("job.toml", job_file);
    let mut job = client
        .sterna(&["clone", "-f", "job.toml", "--progress", "plain"])
        .spawn();
    job.wait_output("in sync", short_wait()).await;
    // The job must not connect while the account and the file disagree.
    job.signal("STOP");
    client.write("password", "second");
    let rotation = [
        "INSTALL SONAME 'auth_ed25519'",
        "ALTER USER app IDENTIFIED VIA ed25519 USING PASSWORD('second')",
        "KILL USER app",
        "INSERT INTO item VALUES (2)",
    ];
    server.exec("shop", &rotation).await;
    job.signal("CONT");
    wait_for_second_row(&mut job, &target).await;
}

/// The first connection performs full authentication, and the others use the server's cache.
#[tokio::test(flavor = "multi_thread")]
async fn caching_sha2_password_works_over_tls() {
    let Some(lab) = TestEnv::new(&[Kind::Mysql9]).await else {
        return;
    };
    let source = lab.database(Kind::Mysql9, "sha2").await;
    let user =
        "DROP USER IF EXISTS over_tls; CREATE USER over_tls IDENTIFIED BY 'secret' REQUIRE SSL";
    mysql_exec(&source.url, &[TABLE, user, "GRANT ALL ON *.* TO over_tls"]).await;
    let url = format!(
        "mysql://over_tls:secret@127.0.0.1:{}/{}",
        source.port(),
        source.name
    );
    Client(lab)
        .sterna(&["clone", &url, "sqlite:copy.db"])
        .ok()
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sha256_password_works_only_over_tls() {
    let Some(lab) = TestEnv::new(&[Kind::Mysql9]).await else {
        return;
    };
    let source = lab.database(Kind::Mysql9, "sha256").await;
    let user = "DROP USER IF EXISTS sha256; CREATE USER sha256 IDENTIFIED WITH sha256_password BY 'secret'";
    mysql_exec(&source.url, &[TABLE, user, "GRANT ALL ON *.* TO sha256"]).await;
    let (client, url) = (
        Client(lab),
        source.url.replace("//root@", "//sha256:secret@"),
    );
    client
        .expect(&format!("{url}?ssl-mode=DISABLED"), &[], TLS_FAILED)
        .await;
    client
        .expect(&url.replace("secret", "wrong"), &[], Some("ST2002"))
        .await;
    let (mut job, target) = client.follow(&url).await;
    source.exec(&["INSERT INTO item VALUES (2)"]).await;
    wait_for_second_row(&mut job, &target).await;
}

/// The PAM plugin stands in for IAM authentication, which also asks for the password in clear text.
#[tokio::test(flavor = "multi_thread")]
async fn a_short_lived_password_is_sent_in_clear_text_only_over_tls() {
    // The loader complains about a library that it cannot preload.
    let loaded = std::process::Command::new("true")
        .env("LD_PRELOAD", "libpam_wrapper.so")
        .output();
    if !loaded.is_ok_and(|output| output.stderr.is_empty()) {
        return test_support::skip::report_skip("libpam-wrapper is not installed");
    }
    let client = Client::new().await;
    // With pam_wrapper, the server reads this service, which accepts the password in the file `valid`.
    std::fs::create_dir(client.path("pam")).expect("writable");
    let rules = format!(
        "auth required pam_exec.so expose_authtok /bin/grep -qxFf {}\naccount required pam_permit.so\n",
        client.path("valid")
    );
    std::fs::write(client.path("pam/tokens"), rules).expect("writable");
    let (certificate, key) = (
        format!("--ssl-cert={}", client.path("version-1.crt")),
        format!("--ssl-key={}", client.path("server.key")),
    );
    let mut server = MariadbServer::start(&[
        &certificate,
        &key,
        "--plugin-load-add=auth_pam_v1",
        "--pam-use-cleartext-plugin",
    ])
    .await;
    server.create("shop").await;
    let user = "CREATE USER app IDENTIFIED VIA pam USING 'tokens'; GRANT ALL ON *.* TO app";
    server.exec("shop", &[TABLE, user]).await;
    server.stop().await;
    server
        .launch_with_env(&[
            ("LD_PRELOAD", "libpam_wrapper.so"),
            ("PAM_WRAPPER", "1"),
            ("PAM_WRAPPER_SERVICE_DIR", &client.path("pam")),
        ])
        .await;
    let url = format!("mysql://app@127.0.0.1:{}/shop", server.port);
    client
        .expect(
            &format!("{url}?ssl-mode=DISABLED"),
            &[("STERNA_SOURCE_PASSWORD", "unused")],
            TLS_FAILED,
        )
        .await;

    let target = client.0.database(Kind::Sqlite, "copy").await;
    let issue =
        |token: &str| std::fs::write(client.path("valid"), format!("{token}\n")).expect("writable");
    issue("first");
    let job_file = format!(
        "version = 1\nname = 'shop'\n[source]\nurl = '{url}'\npassword = {{ command = ['cat', 'valid'], ttl = '1s' }}\n\
         [target]\nurl = '{}'\n[follow]\nmode = 'live'\n",
        target.url
    );
    client.write("job.toml", job_file);
    let mut job = client
        .sterna(&["clone", "-f", "job.toml", "--progress", "plain"])
        .spawn();
    job.wait_output("in sync", short_wait()).await;
    issue(&"second".repeat(50));
    server
        .exec("shop", &["KILL USER app", "INSERT INTO item VALUES (2)"])
        .await;
    wait_for_second_row(&mut job, &target).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_tls_is_rejected_only_if_tls_is_required() {
    let client = Client::new().await;
    let server = MariadbServer::start(&["--skip-ssl"]).await;
    server.create("shop").await;
    server.exec("shop", &[TABLE]).await;
    for (scheme, error) in [("mariadb", TLS_FAILED), ("mysql", None)] {
        let url = format!(
            "jdbc:{scheme}://127.0.0.1:{}/shop?user=root&useSsl=true",
            server.port
        );
        client.expect(&url, &[], error).await;
    }
}
