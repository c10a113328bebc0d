//! Engine-independent fixture for cutover tests: runs a CDC job with `sterna clone` and sends it
//! cutover commands.

use serde_json::Value;
use test_support::processes::admin_client::{AdminQuery, query_admin};
use test_support::processes::sterna_command::{
    CommandOutput, Sterna, SternaProcess, TestDir, short_wait,
};
use test_support::wait::{secs, until};

/// A running `sterna clone` process with a CDC job named `shop`.
pub struct CutoverFixture {
    dir: TestDir,
    process: SternaProcess,
    /// Address of the embedded coordinator.
    address: String,
}

impl CutoverFixture {
    /// Starts the job and waits until it is in sync. `hooks` is appended to the job file's
    /// `[cutover]` section, and `env` sets variables for the process and its hooks.
    pub async fn start(
        dir: TestDir,
        source: &str,
        target: &str,
        hooks: &str,
        env: &[(&str, String)],
    ) -> CutoverFixture {
        CutoverFixture::start_with(dir, (source, target), hooks, env, &[]).await
    }

    /// Starts the job like `CutoverFixture::start`, with additional command-line options.
    pub async fn start_with(
        dir: TestDir,
        (source, target): (&str, &str),
        hooks: &str,
        env: &[(&str, String)],
        options: &[&str],
    ) -> CutoverFixture {
        let job = format!(
            "version = 1\nname = \"shop\"\n[source]\nurl = \"{source}\"\n[target]\nurl = \"{target}\"\n\
             [follow]\nmode = \"live\"\n[cutover]\nmax_write_stop = \"200s\"\n{hooks}"
        );
        let (file, state) = (dir.file("job.toml"), dir.file("state"));
        std::fs::write(&file, job).expect("written");
        let mut clone = Sterna::new(dir.path(), &["clone", "-f", &file]).args(options);
        for (key, value) in env {
            clone = clone.env(key, value);
        }
        let clone = clone.args(&["--state-dir", &state, "--progress", "plain"]);
        let mut running = clone.spawn();
        running.wait_output("to control this job", secs(60)).await;
        let stderr = running.err();
        let (_, after) = stderr
            .split_once("sterna -C ")
            .expect("the output contains the coordinator address");
        let address = after.split(' ').next().expect("an address").to_owned();
        let fixture = CutoverFixture {
            dir,
            process: running,
            address,
        };
        let in_sync =
            |status: &Value| status["follow"]["in_sync"] == true && status["phase"] == "Following";
        fixture.until("the job to be in sync", in_sync).await;
        fixture
    }

    /// Returns the path of `name` in the fixture's directory.
    pub fn file(&self, name: &str) -> String {
        self.dir.file(name)
    }

    /// Runs a `sterna` command against the job.
    pub async fn run(&self, args: &[&str]) -> CommandOutput {
        let command = Sterna::new(self.dir.path(), &["-C", &self.address]);
        command.args(args).args(&["-j", "shop"]).run().await
    }

    /// Waits until the job status satisfies `condition`, and returns that status.
    pub async fn until(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let condition = &condition;
        until(what, secs(300), || async move {
            let status = query_admin(&[&self.address], None, AdminQuery::Job("shop")).await?;
            condition(&status).then_some(status)
        })
        .await
    }

    /// Runs `cutover` or `reverse` to completion and asserts that the active side changed.
    pub async fn switch(&self, verb: &str) {
        let led = self.run(&[verb, "--yes", "--wait", "-o", "json"]).await;
        led.expect_ok();
        let status = led.json();
        let side = match verb {
            "cutover" => "target",
            _ => "source",
        };
        assert_eq!(status["authority"], side, "{status:#}");
        println!(
            "{verb}: stopped {} ms, {}",
            status["cutover"]["stopped_ms"], status["cutover"]["took"]
        );
    }

    /// Waits until a dry run of `cutover` or `reverse` passes, for example after a table reload.
    pub async fn until_ready(&self, verb: &str) {
        let started = std::time::Instant::now();
        until("the dry run to pass", secs(120), || async {
            let dry_run = self.run(&[verb, "--dry-run"]).await;
            if dry_run.code != 0 && started.elapsed() > secs(200) {
                let status = self.run(&["status"]).await;
                panic!("{dry_run}\n{status}");
            }
            (dry_run.code == 0).then_some(())
        })
        .await;
    }

    /// Waits until the cutover has reached a step.
    pub async fn until_step(&self, step: &str) {
        self.until(step, |status| status["cutover"]["step"] == step)
            .await;
    }

    pub fn process(&mut self) -> &mut SternaProcess {
        &mut self.process
    }

    /// Sends a signal to the process and waits for it to exit. The job can be resumed from the directory.
    pub async fn stop(self, signal: &str) -> (TestDir, CommandOutput) {
        self.process.signal(signal);
        (self.dir, self.process.finish(short_wait()).await)
    }

    /// Waits for the process to exit, and returns its report.
    pub async fn finish(self) -> CommandOutput {
        self.process.finish(short_wait()).await
    }

    /// Completes the job and removes the write blocks. Returns the directory, whose files exist
    /// until it is dropped.
    pub async fn complete(self) -> TestDir {
        self.complete_with(&["--lift"]).await
    }

    /// Runs `complete` with these options and waits for the job to end.
    pub async fn complete_with(self, options: &[&str]) -> TestDir {
        self.run(&[&["complete", "--yes"], options].concat())
            .await
            .expect_ok();
        self.process.finish(short_wait()).await.expect_ok();
        self.dir
    }
}
