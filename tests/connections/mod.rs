//! URLs, TLS, authentication and client configuration, on SQL sessions, bulk reads and CDC streams. The tests administer
//! private servers and use administrator accounts, because privileges play no part in opening a connection.

mod bulk_reader;
mod changed_urls;
mod client_certificates;
mod client_compat;
mod following_job;
mod host_lists;
mod managed;
mod mysql;
mod postgres;
mod test_accounts;

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use test_support::processes::sterna_command::{Sterna, SternaProcess, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::until;

const TABLE: &str = "CREATE TABLE item (id int PRIMARY KEY); INSERT INTO item VALUES (1)";
const TLS_FAILED: Option<&str> = Some("ST2018");

/// A directory with the files of `certificates.sh`, which is also the home and working directory of each command.
struct Client(TestEnv);

impl Client {
    async fn new() -> Client {
        let lab = TestEnv::new(&[]).await.expect("needs no server");
        let script = include_str!("certificates.sh");
        let output = Command::new("sh")
            .args(["-c", script])
            .current_dir(lab.dir.path())
            .output();
        let output = output.expect("sh runs");
        assert!(output.status.success(), "{output:?}");
        Client(lab)
    }

    fn path(&self, name: &str) -> String {
        self.0.dir.file(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.path(name), content).expect("writable");
        std::fs::set_permissions(self.path(name), PermissionsExt::from_mode(0o600))
            .expect("our file");
    }

    fn sterna(&self, args: &[&str]) -> Sterna {
        Sterna::new(self.0.dir.path(), args)
            .env("HOME", &self.path(""))
            .env("XDG_STATE_HOME", &self.path("state"))
    }

    /// Asserts that `sterna plan` succeeds, or fails with `error`.
    async fn expect(&self, url: &str, variables: &[(&str, &str)], error: Option<&str>) {
        let command = self.sterna(&["plan", url, "sqlite:planned.db"]);
        let result = variables
            .iter()
            .fold(command, |command, (name, value)| command.env(name, value))
            .run()
            .await;
        let is_expected = match error {
            None => result.code == 0,
            Some(code) => result.code != 0 && result.stderr.contains(code),
        };
        assert!(
            is_expected,
            "{url} {variables:?} should give {error:?}: {result}"
        );
    }

    /// Starts CDC into SQLite, and waits until the initial copy is done.
    async fn follow(&self, url: &str) -> (SternaProcess, Database) {
        let target = self.0.database(Kind::Sqlite, "copy").await;
        let mut job = self
            .sterna(&["clone", url, &target.url, "--follow", "--progress", "plain"])
            .spawn();
        job.wait_output("in sync", short_wait()).await;
        (job, target)
    }
}

async fn wait_for_second_row(job: &mut SternaProcess, target: &Database) {
    until("the second row", short_wait(), || {
        assert!(job.is_running(), "{}", job.err());
        async move {
            (target.query_bool("SELECT count(*) = 2 FROM item").await == Ok(true)).then_some(())
        }
    })
    .await;
}
