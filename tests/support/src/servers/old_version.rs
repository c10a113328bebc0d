//! Private servers of the old versions that `tests/servers/old` installs.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use super::postgres::PgServer;
use crate::network::ports::database_port;
use crate::skip::report_skip;
use crate::test_env::{Database, Kind, mysql_exec};
use crate::wait::{secs, until};

/// Script that runs MySQL with the given options until its standard input closes.
const RUN_MYSQL: &str = r#"
dir=$(mktemp -d)
set -- --no-defaults --user="$(id -un)" --datadir="$dir/data" --innodb-flush-log-at-trx-commit=2 "$@"
"$BIN/mysqld" "$@" --initialize-insecure
"$BIN/mysqld" "$@" --bind-address=127.0.0.1 --port="$PORT" --socket="$dir/socket" --loose-mysqlx=OFF &
read -r _
kill -KILL $!
wait
rm -rf "$dir"
"#;

/// A server that is removed when dropped.
pub enum OldServer {
    Postgres(PgServer),
    Mysql { port: u16, watchdog: Child },
}

impl OldServer {
    /// Starts a version such as `postgres-9.6` or `mysql-5.7`. Its change log has the default settings
    /// unless `for_cdc` is set. Reports a skip and returns `None` if the version is not installed.
    pub async fn start(version: &str, for_cdc: bool) -> Option<OldServer> {
        let bin = std::env::var_os("STERNA_TEST_OLD_SERVERS")
            .map(|dir| PathBuf::from(dir).join(format!("sterna-{version}/bin")));
        let Some(bin) = bin.filter(|bin| bin.exists()) else {
            report_skip(&format!(
                "{version} is installed only by `scripts/test --full`"
            ));
            return None;
        };
        if version.starts_with("postgres") {
            let settings: &[&str] = if for_cdc {
                &["max_prepared_transactions=0"]
            } else {
                &["max_prepared_transactions=0", "wal_level=replica"]
            };
            return Some(OldServer::Postgres(PgServer::start_binaries_with(
                &bin, settings,
            )));
        }
        let port = database_port();
        let mut command = Command::new("sh");
        command
            .args(["-c", RUN_MYSQL, "sh"])
            .env("BIN", bin)
            .env("PORT", port.to_string());
        if for_cdc {
            command.args([
                "--log-bin=bin",
                &format!("--server-id={port}"),
                "--log-bin-trust-function-creators=1",
            ]);
        }
        let watchdog = command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .expect("sh runs");
        let server = OldServer::Mysql { port, watchdog };
        until("MySQL to listen", secs(300), || async {
            std::net::TcpStream::connect(("127.0.0.1", port)).ok()
        })
        .await;
        Some(server)
    }

    /// Creates an empty database.
    pub async fn database(&self, name: &str) -> Database {
        let (kind, url) = match self {
            OldServer::Postgres(server) => {
                server.create(name);
                (Kind::Postgres, server.url(name))
            }
            OldServer::Mysql { port, .. } => {
                let server = format!("mysql://root@127.0.0.1:{port}/");
                mysql_exec(
                    &server,
                    &[format!("CREATE DATABASE {name} CHARACTER SET utf8mb4")],
                )
                .await;
                (Kind::Mysql9, server + name)
            }
        };
        Database {
            kind,
            url,
            name: name.to_owned(),
        }
    }
}

impl Drop for OldServer {
    fn drop(&mut self) {
        if let OldServer::Mysql { watchdog, .. } = self {
            drop(watchdog.stdin.take());
            let _ = watchdog.wait();
        }
    }
}
