//! The migration histories of two real applications are deployed under load, half before and half
//! after a cutover. The tests print the figures for docs/internals/testing.md.

use std::process::Stdio;
use std::time::{Duration, Instant};

use test_support::oracle::{row_diff, schema_dumps};
use test_support::processes::sterna_command::TestDir;
use test_support::python::python_with;
use test_support::skip::report_skip;
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::{secs, until};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use super::fixture::CutoverFixture;

const PACKAGES: [&str; 5] = [
    "django>=5.2,<5.3",
    "wagtail==8.1.1",
    "django-oauth-toolkit==3.4.2",
    "psycopg[binary]",
    "pymysql",
];

/// The only manual step, between engines: Django drops unique keys as constraints.
fn unique_constraints_sql() -> &'static str {
    let guide = include_str!("../../docs/guides/schema-changes.md");
    let mut blocks = guide
        .split("```")
        .filter_map(|block| block.strip_prefix("sql"));
    blocks
        .find(|block| block.contains("USING INDEX"))
        .expect("documented")
}

/// Dumps a schema in a form that does not depend on how its objects were created.
async fn normalized_dump(database: &Database) -> schema_dumps::SchemaDump {
    if database.kind == Kind::Postgres {
        database
            .exec(&[
                // The same next value can be stored with or without `is_called`.
                "SELECT nextval(seqrelid) FROM pg_sequence",
                // PostgreSQL reformats an IN list when it reads its own dump.
                "DO $$ BEGIN EXECUTE 'DROP INDEX unique_in_progress_workflow; ' || \
             pg_get_indexdef('unique_in_progress_workflow'::regclass); END $$",
            ])
            .await;
    }
    let mut dump = schema_dumps::dump(database).await;
    // MariaDB lists indexes in the order of their creation, which only rebuilding them would change.
    for definition in dump.values_mut() {
        let mut lines = Vec::from_iter(definition.lines().map(|line| line.trim_end_matches(',')));
        lines.sort_by_key(|line| line.contains(" KEY `").then_some(*line));
        *definition = lines.join("\n");
    }
    dump
}

async fn assert_same_dumps(source: &Database, target: &Database) {
    // The first side's types interpret the values, and only PostgreSQL has booleans and JSON.
    row_diff::assert_same(target, source, &[]).await;
    if source.kind == target.kind {
        let mut left = normalized_dump(source).await;
        let mut right = normalized_dump(target).await;
        assert!(!left.is_empty());
        left.retain(|name, definition| {
            right.get(name) != Some(&*definition) || right.remove(name).is_none()
        });
        assert!(left == right, "{left:#?}\n{right:#?}");
    }
}

/// The program `tests/apps/django/histories.py`.
struct Application {
    process: Child,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Application {
    fn start() -> Option<Application> {
        static PYTHON: std::sync::OnceLock<Option<std::path::PathBuf>> = std::sync::OnceLock::new();
        let python = PYTHON.get_or_init(|| python_with("wagtail", &PACKAGES));
        let mut process = Command::new(python.as_ref()?)
            .arg(test_support::project_file("tests/apps/django/histories.py"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("Python runs");
        let answers = BufReader::new(process.stdout.take().expect("piped")).lines();
        Some(Application { process, answers })
    }

    /// Runs a command, and returns its answer and the number at the end of it.
    async fn run(&mut self, command: &str) -> (String, u64) {
        let input = self.process.stdin.as_mut().expect("piped");
        input
            .write_all(format!("{command}\n").as_bytes())
            .await
            .expect("written");
        let answer = self
            .answers
            .next_line()
            .await
            .expect("readable")
            .expect("the application runs");
        let number = answer.rsplit(' ').next().and_then(|word| word.parse().ok());
        (answer, number.expect("a number"))
    }
}

struct Deployment {
    application: Application,
    fixture: CutoverFixture,
    /// The number of times that an existing table has been synced or reloaded.
    recopied_tables: u64,
    added_tables: u64,
    markers: u64,
    /// The longest time from an in-place change to the end of a successful dry run of the failback.
    failback_delay_max: Duration,
}

impl Deployment {
    async fn start(application: Application, source: &Database, target: &Database) -> Self {
        let mut options = vec!["--drift=apply", "--dropped=drop"];
        options.extend((source.kind != target.kind).then_some("--cast=tinyint(1)=boolean"));
        let fixture = CutoverFixture::start_with(
            TestDir::new(),
            (&source.url, &target.url),
            "",
            &[],
            &options,
        )
        .await;
        fixture.run(&["verify"]).await.expect_ok();
        Deployment {
            application,
            fixture,
            recopied_tables: 0,
            added_tables: 0,
            markers: 0,
            failback_delay_max: Duration::ZERO,
        }
    }

    /// Waits until the inactive side has everything that is committed now. Returns the number of
    /// existing tables that were synced or reloaded since the last call.
    async fn settle(&mut self, active: &Database, inactive: &Database, verb: &str) -> u64 {
        self.markers += 1;
        active
            .exec(&[format!("INSERT INTO marker VALUES ({})", self.markers)])
            .await;
        let has_marker = format!("SELECT count(*) = {} FROM marker", self.markers);
        let (fixture, started) = (&self.fixture, Instant::now());
        until("the switch to be possible", secs(600), || async {
            let is_late = started.elapsed() > secs(180);
            if !is_late && inactive.query_bool(&has_marker).await != Ok(true) {
                return None;
            }
            let dry_run = fixture.run(&[verb, "--dry-run"]).await;
            assert!(!is_late, "{dry_run}\n{}", fixture.run(&["status"]).await);
            (dry_run.code == 0).then_some(())
        })
        .await;
        let delay = started.elapsed();
        let status = fixture.until("a status", |_| true).await;
        let count = |key: &str| status["table_changes"][key].as_u64().unwrap_or(0);
        let total = count("synced") + count("reloaded");
        let recopied = total - std::mem::replace(&mut self.recopied_tables, total);
        let added = count("added") - std::mem::replace(&mut self.added_tables, count("added"));
        println!("{added} added, {recopied} recopied, {verb} after {delay:.1?}");
        if verb == "reverse" && recopied + added == 0 {
            self.failback_delay_max = self.failback_delay_max.max(delay);
        }
        recopied
    }
}

async fn deploy_histories(from: Kind, to: Kind, is_burst: bool) {
    let lab = TestEnv::new(&[from, to]).await.expect("available");
    let Some(mut application) = Application::start() else {
        return report_skip("pip cannot install Wagtail, so its migrations were not deployed");
    };
    let (source, target) = (
        lab.database(from, "cms").await,
        lab.database(to, "cms_copy").await,
    );
    source
        .exec(&["CREATE TABLE marker (id int PRIMARY KEY)"])
        .await;
    let (_, total) = application.run(&format!("use {}", source.url)).await;
    let mut job = Deployment::start(application, &source, &target).await;
    let (mut with_ddl, mut recopies, mut manual_steps) = (0, 0, 0);
    for (verb, active, inactive, count) in [
        ("cutover", &source, &target, total / 2),
        ("reverse", &target, &source, total - total / 2),
    ] {
        if is_burst {
            job.fixture.run(&["pause"]).await.expect_ok();
        }
        for _ in 0..count {
            let (name, statements) = job.application.run("deploy").await;
            with_ddl += u64::from(statements > 0);
            if !is_burst && statements > 0 {
                print!("{name}: ");
                recopies += job.settle(active, inactive, verb).await.min(1);
            }
        }
        if is_burst {
            job.fixture.run(&["resume"]).await.expect_ok();
        }
        recopies += job.settle(active, inactive, verb).await;
        assert!(job.application.run("stop").await.1 > 0, "there was no load");
        job.fixture.switch(verb).await;
        if inactive.kind != from {
            inactive.exec(&[unique_constraints_sql()]).await;
            manual_steps += 1;
        }
        job.application.run(&format!("use {}", inactive.url)).await;
    }
    job.application.run("stop").await;
    recopies += job.settle(&source, &target, "cutover").await;
    let changes = job.fixture.until("a status", |_| true).await["table_changes"].clone();
    let delay = job.failback_delay_max;
    println!(
        "{from:?} to {to:?}: {total} migrations, {with_ddl} with DDL, {recopies} recopies, \
         {manual_steps} manual steps, failback within {delay:.1?}, {changes}"
    );
    job.fixture.complete().await;
    assert_same_dumps(&source, &target).await;
    assert!(changes["altered"].as_u64() > Some(0), "{changes}");
    assert!(total >= 60 && recopies * 10 <= total);
}

macro_rules! histories {
    ($($name:ident: $from:ident, $to:ident, $is_burst:literal;)*) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            Box::pin(deploy_histories(Kind::$from, Kind::$to, $is_burst)).await;
        })*
    };
}

histories! {
    one_by_one_on_postgres: Postgres, Postgres, false;
    one_by_one_on_mariadb: Mariadb, Mariadb, false;
    one_by_one_between_engines: Mariadb, Postgres, false;
    in_a_burst_on_postgres: Postgres, Postgres, true;
    in_a_burst_on_mariadb: Mariadb, Mariadb, true;
    in_a_burst_between_engines: Mariadb, Postgres, true;
}
