//! `sterna demo`: copies sample data on a local cluster, and kills a worker and the leader during
//! the copy.
//!
//! The result is verified by code that is independent of the copy code. The exit status is 0 only
//! if source and target match.

mod local_cluster;

use std::path::{Path, PathBuf};
use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::spec::job::{Endpoint, JobSpec};
use common::state::Phase;
use common::status::JobStatus;
use connector_sqlite::demo_database::{DemoTableChecksum, checksum_tables, create_demo_database};
use proto::v1;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use self::local_cluster::DemoCluster;
use crate::cli::{DemoArgs, GlobalArgs, OutputFormat};
use crate::cluster_client::{AdminStub, ClusterClient, new_uid};
use crate::output;
use crate::output::error::{Result, io_failure};
use crate::signals::Signals;

const JOB: &str = "demo";
const POLL_INTERVAL: Duration = Duration::from_millis(40);
const DEADLINE: Duration = Duration::from_secs(600);
/// Percentage of committed partitions at which the worker and the leader are killed.
const KILL_WORKER_AT: u32 = 15;
const KILL_LEADER_AT: u32 = 45;
/// Exit status when source and target differ.
const EXIT_MISMATCH: u8 = 22;

pub async fn run(args: DemoArgs, global: &GlobalArgs, mut signals: Signals) -> Result<u8> {
    let dir = std::env::temp_dir().join(format!("sterna-demo-{}", std::process::id()));
    std::fs::create_dir_all(&dir)
        .map_err(|error| io_failure(Code::Internal, dir.display(), &error))?;
    let demo = Demo {
        dir: dir.clone(),
        started: Instant::now(),
        quiet: global.quiet,
    };
    let result = tokio::select! {
        result = demo.run_scenario(&args, global) => result,
        stop = signals.wait_for_stop() => Ok(stop.exit_code()),
    };
    let keep = args.keep || matches!(&result, Err(_) | Ok(EXIT_MISMATCH));
    if keep {
        output::print_note(
            false,
            &format!("databases and logs are in {}", dir.display()),
        );
    } else {
        // Ignore errors: any leftovers are in the system's temporary directory.
        drop(std::fs::remove_dir_all(&dir));
    }
    result
}

struct Demo {
    dir: PathBuf,
    started: Instant,
    quiet: bool,
}

/// The processes that the demo killed, and the time that the leader failover took.
#[derive(Default)]
struct InjectedFailures {
    worker: Option<String>,
    leader: Option<String>,
    failover: Option<Duration>,
}

impl Demo {
    fn log_step(&self, text: &str) {
        let at = self.started.elapsed().as_secs_f64();
        output::print_note(self.quiet, &format!("{at:6.1} s  {text}"));
    }

    async fn run_scenario(&self, args: &DemoArgs, global: &GlobalArgs) -> Result<u8> {
        let (source, target) = (self.dir.join("source.db"), self.dir.join("target.db"));
        self.log_step(&format!(
            "generating {} rows of sample data",
            output::format_count(args.rows.into())
        ));
        create_demo_database(&source, args.rows)
            .await
            .map_err(internal_error)?;
        self.log_step("starting 3 coordinator and 3 worker processes");
        let mut cluster = DemoCluster::start(&self.dir).await?;
        let played = self.migrate(&mut cluster, &source, &target).await;
        cluster.kill_all().await;
        let (status, story) = played?;
        self.log_step("comparing both databases with an independent verifier");
        let before = checksum_tables(&source).await.map_err(internal_error)?;
        let after = checksum_tables(&target).await.map_err(internal_error)?;
        self.report_result(&before, &after, &status, &story, global)
    }

    async fn migrate(
        &self,
        cluster: &mut DemoCluster,
        source: &Path,
        target: &Path,
    ) -> Result<(JobStatus, InjectedFailures)> {
        let client = ClusterClient::new(&cluster.addresses)?;
        let leader = wait_for_leader(&client, None).await?;
        self.log_step(&format!("{leader} is the leader"));
        let endpoint = |path: &Path| Endpoint {
            url: format!("sqlite:{}", path.display()),
            password: None,
        };
        let mut spec = JobSpec::new(JOB, endpoint(source), endpoint(target));
        // Use small partitions, so that some are in flight when a process is killed.
        spec.partition_bytes = 256 << 10;
        spec.bucket_bytes = 64 << 10;
        spec.split_bytes_min = 128 << 10;
        client.submit(&spec, &new_uid()).await?;
        let mut story = InjectedFailures::default();
        let mut phase = None;
        let deadline = Instant::now() + DEADLINE;
        while Instant::now() < deadline {
            let status = client.job_status(JOB).await?;
            if phase.replace(status.phase) != Some(status.phase) {
                self.log_step(&phase_line(&status));
            }
            match status.phase {
                Phase::Completed => return Ok((status, story)),
                Phase::Failed | Phase::Cancelled => {
                    let what = format!("the job is {}", status.phase);
                    let unknown = Failure::new(Code::Internal, what);
                    return Err(status.failure.unwrap_or(unknown));
                }
                Phase::Copying => {
                    self.inject_failure(&client, cluster, &status, &mut story)
                        .await?
                }
                _ => {}
            }
            sleep(POLL_INTERVAL).await;
        }
        let what = format!(
            "the job did not finish within {}",
            output::format_duration(DEADLINE)
        );
        Err(Failure::new(Code::TimedOut, what))
    }

    /// Kills a busy worker or the leader once the copy has progressed far enough.
    async fn inject_failure(
        &self,
        client: &ClusterClient,
        cluster: &mut DemoCluster,
        status: &JobStatus,
        story: &mut InjectedFailures,
    ) -> Result<()> {
        let counts = status.partitions;
        let percent = counts.committed * 100 / counts.total.max(1);
        if story.worker.is_none() && percent >= KILL_WORKER_AT {
            let Some(busy) = busy_worker(client).await? else {
                return Ok(());
            };
            cluster.kill(&busy).await?;
            self.log_step(&format!(
                "kill -9 {busy}, a worker that is copying a partition ({} of {} committed)",
                counts.committed, counts.total
            ));
            story.worker = Some(busy);
        } else if story.leader.is_none() && percent >= KILL_LEADER_AT {
            let old = wait_for_leader(client, None).await?;
            cluster.kill(&old).await?;
            let killed = Instant::now();
            self.log_step(&format!(
                "kill -9 {old}, the leader ({} of {} committed)",
                counts.committed, counts.total
            ));
            let new = wait_for_leader(client, Some(&old)).await?;
            let failover = killed.elapsed();
            self.log_step(&format!(
                "{new} became the leader after {}",
                output::format_duration(failover)
            ));
            (story.leader, story.failover) = (Some(old), Some(failover));
        }
        Ok(())
    }

    fn report_result(
        &self,
        before: &[DemoTableChecksum],
        after: &[DemoTableChecksum],
        status: &JobStatus,
        story: &InjectedFailures,
        global: &GlobalArgs,
    ) -> Result<u8> {
        let equal = before == after && !before.is_empty();
        let exit = if equal { 0 } else { EXIT_MISMATCH };
        if global.output == OutputFormat::Json {
            let answer = json!({
                "api_version": common::status::API_VERSION,
                "equal": equal,
                "rows": before.iter().map(|table| table.rows).sum::<u64>(),
                "killed_worker": story.worker,
                "killed_leader": story.leader,
                "failover_ms": story.failover.map(|time| time.as_millis() as u64),
                "partitions": status.partitions,
                "exit_code": exit,
            });
            output::print_json(&answer)?;
            return Ok(exit);
        }
        let rows = before
            .iter()
            .map(|table| comparison_row(table, after))
            .collect();
        output::print_line(&output::render_table(&["TABLE", "#ROWS", "RESULT"], rows))
            .map(|()| exit)?;
        for extra in after
            .iter()
            .filter(|t| !before.iter().any(|b| b.table == t.table))
        {
            output::print_line(&format!("table {} exists only on the target", extra.table))?;
        }
        if story.worker.is_none() || story.leader.is_none() {
            self.log_step(
                "the copy finished before both processes could be killed: increase --rows",
            );
        }
        let redone = output::plural(status.partitions.redone, "partition");
        output::print_line(&if equal {
            format!("\nsource = target. {redone} had to be copied again.")
        } else {
            "\nsource and target DIFFER.".to_owned()
        })?;
        Ok(exit)
    }
}

fn comparison_row(table: &DemoTableChecksum, after: &[DemoTableChecksum]) -> Vec<String> {
    let copy = after.iter().find(|copy| copy.table == table.table);
    let result = match copy {
        None => "missing on the target".to_owned(),
        Some(copy) if copy == table => format!("source = target ({:016x})", table.hash),
        Some(copy) => format!(
            "DIFFERENT: {} on the target",
            output::plural(copy.rows, "row")
        ),
    };
    vec![
        table.table.clone(),
        output::format_count(table.rows),
        result,
    ]
}

fn phase_line(status: &JobStatus) -> String {
    match status.phase {
        Phase::Copying => format!(
            "Copying: {} partitions of {} tables, each with two-phase commit",
            status.partitions.total,
            status.tables.len()
        ),
        Phase::Completed => format!(
            "Completed: {}, {} retried",
            output::plural(status.rows_copied, "row"),
            output::plural(status.partitions.redone, "partition")
        ),
        phase => phase.to_string(),
    }
}

/// Waits for a leader and returns its name. Ignores the killed coordinator `dead`, which may still
/// be listed as the leader.
async fn wait_for_leader(client: &ClusterClient, dead: Option<&str>) -> Result<String> {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let answer: Value = client
            .call(async |mut admin: AdminStub| admin.list_peers(v1::Empty {}).await)
            .await?;
        let peers = answer["peers"].as_array().into_iter().flatten();
        let mut leaders = peers.filter(|peer| peer["state"] == "leader");
        let name = leaders.find_map(|peer| peer["name"].as_str());
        match name {
            Some(name) if Some(name) != dead => return Ok(name.to_owned()),
            _ if Instant::now() > deadline => {
                return Err(Failure::new(
                    Code::NoLeader,
                    "no leader was elected within 30 s",
                ));
            }
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}

async fn busy_worker(client: &ClusterClient) -> Result<Option<String>> {
    let answer: Value = client
        .call(async |mut admin: AdminStub| admin.list_workers(v1::Empty {}).await)
        .await?;
    let workers = answer["workers"].as_array().into_iter().flatten();
    let mut busy = workers.filter(|worker| worker["slots_busy"].as_u64() > Some(0));
    let name = busy.find_map(|worker| worker["name"].as_str());
    Ok(name.map(str::to_owned))
}

fn internal_error(error: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Internal, error.to_string())
}
