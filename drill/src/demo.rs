//! `sterna demo`: a drill on sample data that kills a worker and the leader during one copy.

use cli::{DemoArgs, GlobalArgs, Result, Signals};
use common::base::fault_injection::Fault;
use serde_json::json;

use crate::EXIT_FAILED;
use crate::comparison::TableComparison;
use crate::local_cluster::WORKERS;
use crate::report::ScenarioReport;
use crate::runner::{Drill, DrillData, DrillOutcome};
use crate::scenario::{Action, Scenario};

const SCENARIO: Scenario = Scenario {
    name: "demo",
    summary: "Kill a worker, then the leader",
    steps: &[
        (Action::KillWorker, &[Fault::WorkerBeforePrepare]),
        (Action::KillLeader, &[Fault::WorkerBeforeCommit]),
    ],
};
const SEED: u32 = 0;

pub async fn run(args: DemoArgs, global: &GlobalArgs, mut signals: Signals) -> Result<u8> {
    let data = DrillData::Sample { rows: args.rows };
    let mut drill = Drill::new("sterna-demo-", data, SEED, global.quiet).await?;
    let result = Box::pin(run_demo(&mut drill, &args, global, &mut signals)).await;
    let has_failed = matches!(result, Err(_) | Ok(EXIT_FAILED));
    drill.finish(args.keep, has_failed).await?;
    result
}

async fn run_demo(
    drill: &mut Drill,
    args: &DemoArgs,
    global: &GlobalArgs,
    signals: &mut Signals,
) -> Result<u8> {
    let exit = match drill.run(&[SCENARIO], signals).await? {
        DrillOutcome::Finished(reports) => print_result(&reports[0], global)?,
        DrillOutcome::Stopped(stop) => return Ok(stop.exit_code()),
    };
    if args.keep_running {
        drill.cluster.start_coordinators().await?;
        drill.cluster.start_workers(&WORKERS, "").await?;
        let addresses = drill.cluster.addresses();
        drill.log.step(&format!(
            "the cluster keeps running until Ctrl-C: sterna -C {addresses} status -j demo"
        ));
        signals.wait_for_stop().await;
    }
    Ok(exit)
}

fn print_result(report: &ScenarioReport, global: &GlobalArgs) -> Result<u8> {
    if let Some(failure) = &report.job.failure {
        return Err(failure.clone());
    }
    for problem in &report.problems {
        cli::print_note(false, problem);
    }
    let is_equal = report.tables.iter().all(TableComparison::is_equal);
    let exit = if is_equal { 0 } else { EXIT_FAILED };
    let (worker, leader) = (report.job.faults.first(), report.job.faults.get(1));
    let json = json!({
        "api_version": common::base::failure_json::API_VERSION,
        "equal": is_equal,
        "rows": report.rows,
        "killed_worker": worker.map(|fault| &fault.process),
        "killed_leader": leader.map(|fault| &fault.process),
        "failover_ms": leader.and_then(|fault| fault.failover_ms),
        "partitions": report.job.partition_counts,
        "exit_code": exit,
    });
    let rows = report.tables.iter().map(comparison_row).collect();
    let table = cli::render_table(&["TABLE", "#ROWS", "RESULT"], rows);
    let conclusion = if is_equal {
        let redone = cli::plural(report.job.partitions_redone, "partition");
        format!("source = target. {redone} had to be copied again.")
    } else {
        "source and target DIFFER.".to_owned()
    };
    cli::print_result(global, &json, &format!("{table}\n\n{conclusion}"))?;
    Ok(exit)
}

fn comparison_row(table: &TableComparison) -> Vec<String> {
    let result = if table.is_equal() {
        format!("source = target ({:016x})", table.checksum)
    } else {
        let rows = cli::plural(table.target_rows, "row");
        format!("DIFFERENT: {rows} on the target")
    };
    let rows = cli::format_count(table.source_rows);
    vec![table.table.clone(), rows, result]
}
