//! Plays a story that moves a server, splits a database or merges shards. Every command names the group.

use std::path::Path;
use std::time::Instant;

use serde_json::Value;
use test_support::accounts::{self, Account, PASSWORD_VARIABLE};
use test_support::processes::fault_hold::FaultHold;
use test_support::test_env::Database;
use test_support::wait::pause;

use super::events::{EXIT_WRONG_STATE, POLL_INTERVAL};
use super::job::{Databases, HANG_TIMEOUT, Job};
use super::remedy_parser::parse_remedies;
use super::{Passed, log};
use crate::oracle::tenants::{self, TENANTS, Tenants};
use crate::oracle::{Checked, Oracle};
use crate::server_pool::Server;
use crate::site::Side;
use crate::story::{Event, Mode, Setup, Stage, Step, Story, label};

struct GroupRun<'a> {
    story: &'a Story,
    dir: &'a Path,
    sides: &'a [Vec<Database>; 2],
    active: Side,
    job: Job<'a>,
    tenants: Tenants<'a>,
    is_paused: bool,
    passed: Passed,
}

pub async fn run_story(story: &Story, dir: &Path) -> Checked<Passed> {
    let members = if story.has(Setup::FourMembers) { 4 } else { 2 };
    let (mut servers, mut sides) = (Vec::new(), [Vec::new(), Vec::new()]);
    let kinds = [(story.from, Setup::Split), (story.to, Setup::Merge)];
    for (databases, (kind, has_one)) in sides.iter_mut().zip(kinds) {
        let server = Server::acquire(kind, false).await;
        for index in 0..if story.has(has_one) { 1 } else { members } {
            let name = format!("shop{index}");
            databases.push(server.create_database(&name).await);
            if kind.is_mysql() {
                accounts::mysql::provision(server.port(), &name, Account::Cutover);
            }
        }
        servers.push(server);
    }
    std::fs::write(dir.join("job.toml"), job_file(story, &sides)).expect("writable");
    let mut run = GroupRun {
        story,
        dir,
        sides: &sides,
        active: Side::Source,
        job: Job::new(story, dir, ["-f", "job.toml"]).configured(),
        tenants: Tenants::create(story, &sides[0]).await,
        is_paused: false,
        passed: Passed::default(),
    };
    run.job.options.push("--set-replica-identity".to_owned());
    let verdict = Box::pin(run.play()).await;
    run.job.kill().await;
    for server in servers {
        Box::pin(server.release()).await;
    }
    run.passed.stops = run.job.stops;
    verdict.map(|()| run.passed)
}

fn job_file(story: &Story, [sources, targets]: &[Vec<Database>; 2]) -> String {
    let endpoint = |database: &Database| {
        let account = format!("//{}@", Account::Cutover.name());
        let url = database
            .url
            .replace("//root@", &account)
            .replace("//postgres@", &account);
        format!("url = '{url}', password = {{ env = '{PASSWORD_VARIABLE}' }}")
    };
    let source = format!("source = {{ {} }}\n", endpoint(&sources[0]));
    let target = format!("target = {{ {} }}\n", endpoint(&targets[0]));
    if story.has(Setup::WholeServer) {
        return format!("name = 'shop'\n{source}{target}databases.include = ['shop*']\n");
    }
    let (single, key, shards) = if story.has(Setup::Split) {
        (source, "shards", targets)
    } else {
        (target, "sources", sources)
    };
    let methods = [
        (Setup::ByHash, "hash"),
        (Setup::ByRange, "range"),
        (Setup::ByList, "list"),
    ];
    let method = methods
        .iter()
        .find(|method| story.has(method.0))
        .map_or("modulo", |method| method.1);
    let mut file = format!(
        "name = 'shop'\n{single}sharding = {{ method = '{method}', key = 'tenant', \
         reference = ['region'] }}\n{key} = [\n"
    );
    for (index, shard) in shards.iter().enumerate() {
        let values = Vec::from_iter(
            TENANTS.filter(|tenant| tenants::home(story, *tenant, shards.len()) == index),
        );
        let (from, to) = (values[0], values[values.len() - 1] + 1);
        let bounds = match (method, index) {
            ("list", 0) => ", default = true, nulls = true".to_owned(),
            ("list", _) => format!(", values = {values:?}"),
            ("range", 0) => format!(", to = {to}, nulls = true"),
            ("range", _) if index + 1 == shards.len() => format!(", from = {from}"),
            ("range", _) => format!(", from = {from}, to = {to}"),
            _ => String::new(),
        };
        file += &format!("  {{ {}{bounds} }},\n", endpoint(shard));
    }
    file + "]\n"
}

impl<'a> GroupRun<'a> {
    fn side(&self, side: Side) -> &'a [Database] {
        &self.sides[side as usize]
    }

    fn first_databases(&self) -> Databases<'a> {
        self.sides.each_ref().map(|side| &side[0])
    }

    fn has_switched(&self) -> bool {
        self.passed.events.contains(&Event::Cutover)
    }

    async fn play(&mut self) -> Checked {
        self.tenants.write(self.side(self.active)).await;
        self.job.hold = Some(FaultHold::new());
        self.job.start();
        self.job
            .wait_for(&["fault point stalls", "in sync"])
            .await?;
        for stage in [Stage::Copying, Stage::Following] {
            self.tenants.write(self.side(self.active)).await;
            for (_, step) in self.story.steps.iter().filter(|step| step.0 == stage) {
                let Step::Event(event) = *step else { continue };
                log(self.dir, &label(event));
                if Box::pin(self.perform(event)).await? {
                    self.passed.events.push(event);
                }
                self.tenants.write(self.side(self.active)).await;
            }
            self.catch_up().await?;
        }
        let mut complete = vec!["complete", "--yes"];
        complete.extend(self.has_switched().then_some("--lift"));
        self.insist(&complete).await?;
        self.job.options.push("--complete".to_owned());
        self.job.run_to_end(self.first_databases()).await?;
        self.tenants.check(self.side(Side::Source)).await?;
        self.tenants.check(self.side(Side::Target)).await
    }

    /// Performs an event, and returns whether it took effect.
    async fn perform(&mut self, event: Event) -> Checked<bool> {
        match event {
            Event::Kill => self.job.kill().await,
            Event::Pause => {
                self.is_paused |= self.request(&["pause"]).await?;
                return Ok(self.is_paused);
            }
            Event::Reload => return self.request(&["reload", "-t", "*orders"]).await,
            Event::Resync => return self.request(&["resync"]).await,
            Event::Deploy(deployment) => {
                // Schema changes on shards are not coordinated.
                if self.story.mode != Mode::Apply
                    || self.has_switched() && self.story.has(Setup::Split)
                {
                    return Ok(false);
                }
                self.tenants
                    .deploy(deployment, self.side(self.active))
                    .await;
            }
            Event::Verify => {
                self.catch_up().await?;
                return self.insist(&["verify"]).await;
            }
            Event::Cutover | Event::Failback => {
                self.catch_up().await?;
                self.tenants.write(self.side(self.active)).await;
                let verb = ["cutover", "reverse"][self.active as usize];
                while !self.insist(&[verb, "--wait"]).await? {
                    self.catch_up().await?;
                }
                tenants::check_blocked(self.side(self.active)).await?;
                self.active = self.active.other();
                self.tenants.check(self.side(self.active)).await?;
            }
            _ => self.catch_up().await?,
        }
        Ok(true)
    }

    /// Runs a command that the group may refuse with an error code. Returns whether it succeeded.
    async fn request(&mut self, args: &[&str]) -> Checked<bool> {
        self.job.keep_running(self.first_databases()).await?;
        let output = self.job.control(args).await?;
        Ok(output.is_some_and(|output| output.code == 0))
    }

    /// Repeats a command until it succeeds or the process exits. Returns whether it succeeded.
    async fn insist(&mut self, args: &[&str]) -> Checked<bool> {
        let started = Instant::now();
        while let Some(output) = self.job.control(args).await? {
            let waits =
                started.elapsed() < HANG_TIMEOUT && parse_remedies(&output.stderr).is_empty();
            match output.code {
                0 => return Ok(true),
                EXIT_WRONG_STATE if waits => pause(POLL_INTERVAL).await,
                _ => self.job.recover(&output, self.first_databases()).await?,
            }
            self.wait_for_replication().await?;
        }
        Ok(false)
    }

    async fn catch_up(&mut self) -> Checked {
        self.job.hold = None;
        if std::mem::take(&mut self.is_paused) {
            self.request(&["resume"]).await?;
        }
        self.wait_for_replication().await?;
        self.job.record_in_sync();
        Ok(())
    }

    /// Waits until the inactive side matches the model.
    async fn wait_for_replication(&mut self) -> Checked {
        let started = Instant::now();
        loop {
            Box::pin(self.job.keep_running(self.first_databases())).await?;
            let status = self.job.status(None).await?;
            let is_in_sync = |job: &Value| job["follow"]["in_sync"] == true || self.has_switched();
            let members = status["members"].as_array();
            let checked = Box::pin(self.tenants.check(self.side(self.active.other()))).await;
            if checked.is_ok() && members.is_some_and(|all| all.iter().all(is_in_sync)) {
                return Ok(());
            }
            if started.elapsed() > HANG_TIMEOUT
                || !status["cutover"]["reverse"]["failure"].is_null()
            {
                return Oracle::Remedies
                    .reject("never in sync", format!("{checked:?}\n{status:#}"));
            }
            pause(POLL_INTERVAL + started.elapsed() / 10).await;
        }
    }
}
