//! Connection URLs, option files and environment variables written for other clients and drivers.

use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Kind, TestEnv};

#[tokio::test(flavor = "multi_thread")]
async fn urls_and_settings_of_other_clients_are_accepted() {
    let kinds = [Kind::Mariadb, Kind::Postgres];
    let lab = TestEnv::new(&kinds).await.expect("available");
    let source = lab.database(Kind::Mariadb, "src").await;
    let target = lab.database(Kind::Postgres, "tgt").await;
    source
        .exec(&[
            "CREATE TABLE t (id INT PRIMARY KEY)",
            "INSERT INTO t VALUES (1)",
            "CREATE USER app@'%' IDENTIFIED BY 'p#ss'",
            "GRANT ALL ON *.* TO app@'%'",
            // Debian's packages configure root this way.
            "CREATE USER here@'%' IDENTIFIED VIA unix_socket",
        ])
        .await;
    let client = "[client]\nuser = app\npassword = \"p#ss\"\n";
    std::fs::write(lab.dir.file(".my.cnf"), client).expect("writable");
    let server = lab.postgres.expect("asked for");
    let socket = server.sql("postgres", "SHOW unix_socket_directories");
    let (from, to) = (
        format!(
            "jdbc:mysql://127.0.0.1:{}/{}?useSSL=false&serverTimezone=UTC",
            source.port(),
            source.name
        ),
        format!("postgresql+psycopg2:///{}?connect_timeout=5", target.name),
    );
    let state = lab.dir.file("state");
    let args = ["clone", &from, &to, "--state-dir", &state];
    Sterna::new(lab.dir.path(), &args)
        .env("HOME", &lab.dir.path().display().to_string())
        .env("PGHOST", &socket)
        .env("PGPORT", &server.port.to_string())
        .env("PGUSER", "postgres")
        .ok()
        .await;
    let by_address = format!("mysql://here@127.0.0.1:{}/{}", source.port(), source.name);
    let refused = Sterna::new(lab.dir.path(), &["plan", &by_address, &target.url]);
    let refused = refused.run().await;
    assert!(refused.stderr.contains("?socket="), "{refused}");
    let copied = target.query_bool("SELECT count(*) = 1 FROM t").await;
    assert_eq!(copied, Ok(true));
}
