//! Runs PgBouncer in front of a test server and provides the cutover hook that redirects it.
//! PgBouncer stops when the test process exits for any reason.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use crate::network::ports::free_port;

const RUN_SCRIPT: &str = r#"
as=""
if [ "$(id -u)" = 0 ]; then
  as="setpriv --reuid=postgres --regid=postgres --clear-groups"
  chown -R postgres "$DIR"
fi
$as pgbouncer -q "$DIR/pgbouncer.ini" &
pid=$!
read -r _
kill "$pid"
wait "$pid"
rm -rf "$DIR"
"#;

/// A running PgBouncer in transaction pooling mode.
pub struct PgBouncer {
    pub port: u16,
    dir: PathBuf,
    /// Stops PgBouncer when its stdin pipe from this process closes.
    watchdog: Child,
}

impl PgBouncer {
    /// Starts a PgBouncer that exposes `database` of the server at `port` under the name `shop`.
    pub fn start(port: u16, database: &str) -> PgBouncer {
        let own = free_port();
        let dir = std::env::temp_dir().join(format!("sterna-pooler-{own}"));
        std::fs::create_dir_all(&dir).expect("a directory");
        let file = format!(
            "[databases]\nother = host=127.0.0.1 port=1\nshop = host=127.0.0.1 port={port} \
             dbname={database}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {own}\nauth_type = \
             trust\nauth_file = {0}/users\nadmin_users = postgres\npool_mode = transaction\nlogfile = \
             {0}/log\nignore_startup_parameters = extra_float_digits\n",
            dir.display()
        );
        std::fs::write(dir.join("pgbouncer.ini"), file).expect("written");
        std::fs::write(dir.join("users"), "\"postgres\" \"\"\n\"app\" \"\"\n").expect("written");
        let watchdog = Command::new("sh")
            .args(["-c", RUN_SCRIPT])
            .current_dir("/")
            .env("DIR", &dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .process_group(0)
            .spawn()
            .expect("sh runs");
        PgBouncer {
            port: own,
            dir,
            watchdog,
        }
    }

    /// Returns the URL to which applications connect.
    pub fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/shop", self.port)
    }

    /// Returns the path of the cutover hook and the environment variables that point it to this
    /// PgBouncer.
    pub fn hook(&self) -> (PathBuf, [(&'static str, String); 4]) {
        let console = format!(
            "host=127.0.0.1 port={} user=postgres dbname=pgbouncer",
            self.port
        );
        let file = self.dir.join("pgbouncer.ini").display().to_string();
        let settings = [
            ("PGBOUNCER", console),
            ("PGBOUNCER_INI", file),
            ("PGBOUNCER_NAME", "shop".to_owned()),
            // Transactions last longer on a busy machine.
            ("PGBOUNCER_WAIT", "30".to_owned()),
        ];
        (hook_script("pgbouncer"), settings)
    }
}

/// Returns the path of a hook script in `deploy/switch`.
pub fn hook_script(name: &str) -> PathBuf {
    PathBuf::from(crate::project_file("deploy/switch")).join(name)
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        drop(self.watchdog.stdin.take());
        let _ = self.watchdog.wait();
    }
}
