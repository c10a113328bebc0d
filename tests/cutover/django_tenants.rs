//! A Django application with its own role and row-level security is cut over, migrated, reversed,
//! migrated and cut over again under load. Sterna has the privileges of a managed service's administrator.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use test_support::oracle::active_record;
use test_support::processes::sterna_command::{TestDir, read_lossy, short_wait};
use test_support::python::python_with;
use test_support::servers::pgbouncer::PgBouncer;
use test_support::servers::postgres::{PgServer, bin_dir};
use test_support::skip::report_skip;
use test_support::wait::until;

use super::fixture::CutoverFixture;
use crate::schema::grants::{MANAGED_ADMIN, effective_privileges};

const APPLICATION_ROLES: &str = "SET ROLE admin; CREATE ROLE app LOGIN; CREATE ROLE reporting; CREATE ROLE analyst \
    LOGIN IN ROLE reporting; GRANT app TO admin; GRANT CREATE ON SCHEMA public TO app; ALTER ROLE app SET \
    statement_timeout = '10min'";

/// The application in `tests/apps/django/tenants`, which connects through PgBouncer.
struct Application {
    python: PathBuf,
    port: String,
}

impl Application {
    fn command(&self, words: [&str; 2]) -> Command {
        let mut command = Command::new(&self.python);
        command.current_dir(test_support::project_file("tests/apps/django"));
        command
            .args(["-B", "-m", "tenants", &self.port])
            .args(words);
        command
    }

    fn migrate(&self, name: &str) {
        let output = self
            .command(["migrate", name])
            .output()
            .expect("Python runs");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }

    fn serve(&self, seed: u64, log: String) -> Server {
        let file = std::fs::File::create(&log).expect("writable");
        let mut command = self.command(["serve", &seed.to_string()]);
        let process = command.stdin(Stdio::piped()).stdout(file).spawn();
        Server {
            process: process.expect("Python runs"),
            log,
        }
    }
}

/// A process that handles requests until it is stopped or dropped.
struct Server {
    process: Child,
    log: String,
}

impl Server {
    /// Returns the IDs of the notes whose commit the database has acknowledged.
    fn acknowledged(&self) -> Vec<String> {
        read_lossy(self.log.as_ref())
            .lines()
            .map(str::to_owned)
            .collect()
    }

    async fn until_more_requests(&mut self) {
        let count = self.acknowledged().len();
        until("more requests", short_wait(), || {
            assert!(
                matches!(self.process.try_wait(), Ok(None)),
                "a request failed"
            );
            std::future::ready((self.acknowledged().len() > count + 10).then_some(()))
        })
        .await;
    }

    fn stop(mut self) -> Vec<String> {
        drop(self.process.stdin.take());
        assert!(
            self.process.wait().expect("it ends").success(),
            "a request failed"
        );
        self.acknowledged()
    }
}

/// Returns the lines of a dump with owners, privileges and rows, but without sequence values.
fn dump(server: &PgServer) -> BTreeSet<String> {
    let output = Command::new(bin_dir().join("pg_dump"))
        .args(["--column-inserts", &server.url("shop")])
        .output();
    let output = output.expect("pg_dump runs");
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8_lossy(&output.stdout);
    let lines = text
        .lines()
        .filter(|line| !line.starts_with('\\') && !line.contains("setval"));
    lines.map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn django_is_cut_over_migrated_reversed_and_cut_over_again() {
    if !test_support::skip::are_installed(&["pgbouncer"]) {
        return;
    }
    let Some(python) = python_with("django", &["django>=5.2,<5.3", "psycopg[binary]"]) else {
        return report_skip("pip cannot install Django, so its cutover was not tested");
    };
    let seed = std::env::var("STERNA_TEST_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    println!("to replay: STERNA_TEST_SEED={seed}");
    let (source, target) = (PgServer::start(&[]), PgServer::start(&[]));
    for server in [&source, &target] {
        server.sql("postgres", MANAGED_ADMIN);
    }
    source.sql("shop", APPLICATION_ROLES);
    let pooler = PgBouncer::start(source.port, "shop");
    let application = Application {
        python,
        port: pooler.port.to_string(),
    };
    application.migrate("0001_notes");
    let dir = TestDir::new();
    let mut servers =
        [0, 1].map(|no| application.serve(seed * 2 + no, dir.file(&format!("requests-{no}"))));

    let (hook, settings) = pooler.hook();
    let hook = format!(
        "{{ exec = [{:?}], timeout = '60s' }}",
        hook.display().to_string()
    );
    let options =
        format!("hold = {hook}\nswitch = {hook}\nrelease = {hook}\nprobe = {{ user = 'app' }}\n");
    let [from, to] =
        [&source, &target].map(|server| server.url("shop").replace("postgres@", "admin@"));
    let fixture =
        CutoverFixture::start_with(dir, (&from, &to), &options, &settings, &["--grants"]).await;
    let releases = [
        ("cutover", Some("0002_tags")),
        ("reverse", Some("0003_longer_notes")),
        ("cutover", None),
    ];
    let columns = "SELECT string_agg(concat_ws(' ', table_name, column_name, data_type), ',' ORDER BY table_name, \
                   column_name) FROM information_schema.columns WHERE table_name LIKE 'tenants%'";
    for (verb, migration) in releases {
        until(
            "both sides to have the same columns",
            short_wait(),
            || async { (source.sql("shop", columns) == target.sql("shop", columns)).then_some(()) },
        )
        .await;
        fixture.until_ready(verb).await;
        fixture.switch(verb).await;
        assert_eq!(
            effective_privileges(&source),
            effective_privileges(&target),
            "after {verb}"
        );
        migration.inspect(|name| application.migrate(name));
        for server in &mut servers {
            server.until_more_requests().await;
        }
    }

    assert_nothing_is_lost(servers, fixture, [&source, &target]).await;
}

async fn assert_nothing_is_lost(
    servers: [Server; 2],
    fixture: CutoverFixture,
    [source, target]: [&PgServer; 2],
) {
    let mut acknowledged = servers.map(Server::stop).concat();
    acknowledged.sort();
    let stored = target.sql(
        "shop",
        "SELECT id FROM tenants_note ORDER BY id::text COLLATE \"C\"",
    );
    assert_eq!(Vec::from_iter(stored.lines()), acknowledged);
    let rows = "SELECT count(*), sum(edits) FROM tenants_note";
    until("the source to catch up", short_wait(), || async {
        (source.sql("shop", rows) == target.sql("shop", rows)).then_some(())
    })
    .await;
    fixture.complete().await;
    for server in [source, target] {
        server.sql("shop", &active_record::remove_postgres_sql());
    }
    let differences = &dump(source) ^ &dump(target);
    assert!(differences.is_empty(), "{differences:#?}");
}
