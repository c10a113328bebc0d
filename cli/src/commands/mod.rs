//! Implementations of the CLI commands, grouped by task, and the dispatcher that runs them.

mod backup;
mod backup_selection;
mod check;
mod clone_and_follow;
mod cluster;
mod help;
mod incremental_backup;
mod job;
mod plan;
mod repair;
mod replication_slots;
mod restore;
mod unblock_writes;
mod verify;

use common::cutover::Side;
use futures::future::LocalBoxFuture;

use self::cluster::{
    certificates, event_history, list_and_drain_workers, raft_and_transaction_admin,
    run_coordinator, run_worker, snapshots, tokens,
};
use self::help::{completions_and_man_pages, explain_error_code, generate_docs};
use self::job::{
    apply_job_file, complete, cutover_and_reverse, delete, list_jobs, pause_resume_cancel,
    reload_tables, resync, set_throttle, status, wait,
};
use crate::cli::{
    Cli, Command, DemoArgs, DrillCommand, EXIT_CODES, GlobalArgs, OperatorCommand, TxnCommand,
};
use crate::cluster_client::ClusterClient;
use crate::output;
use crate::output::error::Result;
use crate::signals::Signals;

/// Runs a command with these arguments, and returns its exit status.
type Handler<Args> = for<'a> fn(Args, &'a GlobalArgs, Signals) -> LocalBoxFuture<'a, Result<u8>>;

/// `sterna demo` and `sterna drill`. The binary supplies them, so that no other crate depends on the
/// drills.
#[derive(Clone, Copy)]
pub struct DrillCommands {
    pub demo: Handler<DemoArgs>,
    pub drill: Handler<DrillCommand>,
}

/// Runs the parsed command and returns its exit status.
pub async fn run(cli: Cli, drills: DrillCommands, signals: Signals) -> Result<u8> {
    let Cli { global, command } = cli;
    let client = || ClusterClient::for_cluster(&global);
    match command {
        Command::Clone(args) => Box::pin(clone_and_follow::run(args, None, &global, signals)).await,
        Command::Follow(mut args) => {
            args.clone.job.follow = !args.clone.job.no_replay;
            let from = args.from.as_deref();
            Box::pin(clone_and_follow::run(args.clone, from, &global, signals)).await
        }
        Command::Plan(args) => Box::pin(plan::run(args, &global, signals)).await,
        Command::Check(args) => Box::pin(check::run(args, &global, signals)).await,
        Command::Verify(args) => Box::pin(verify::run(args, &global, signals)).await,
        Command::Repair(args) => Box::pin(repair::run(args, &global, signals)).await,
        Command::Backup(command) => Box::pin(backup::run(command, &global, signals)).await,
        Command::Restore(args) => Box::pin(restore::run(*args, &global, signals)).await,
        Command::Demo(args) => (drills.demo)(args, &global, signals).await,
        Command::Drill(command) => (drills.drill)(command, &global, signals).await,
        Command::Coordinator(args) => Box::pin(run_coordinator::run(args, &global, signals)).await,
        Command::Worker(args) => Box::pin(run_worker::run(args, &global, signals)).await,
        Command::Apply(args) => apply_job_file::run(args, &client()?, &global, signals).await,
        Command::Jobs => list_jobs::run(&client()?, &global).await,
        Command::Status(args) => status::run(args, &client()?, &global, signals).await,
        Command::Wait(args) => Box::pin(wait::run(args, &client()?, &global, signals)).await,
        Command::Events(args) => event_history::run(args, &client()?, &global, signals).await,
        Command::Pause(arg) => {
            pause_resume_cancel::run(&arg.job, "pause", &client()?, &global).await
        }
        Command::Resume(arg) => {
            pause_resume_cancel::run(&arg.job, "run", &client()?, &global).await
        }
        Command::Set(args) => set_throttle::run(&args, &client()?, &global).await,
        Command::Reload(args) => reload_tables::run(&args, &client()?, &global).await,
        Command::Resync(args) => Box::pin(resync::run(&args, &client()?, &global, signals)).await,
        Command::Complete(args) => complete::run(args, &client()?, &global).await,
        Command::Cutover(args) => {
            Box::pin(cutover_and_reverse::run(args, &client()?, &global, signals)).await
        }
        Command::Reverse(args) => {
            let to = Side::Source;
            Box::pin(cutover_and_reverse::switch_to(
                &args.job.job,
                to,
                &args.how,
                &client()?,
                &global,
                signals,
            ))
            .await
        }
        Command::Cancel(arg) => {
            pause_resume_cancel::run(&arg.job, "cancel", &client()?, &global).await
        }
        Command::Delete(args) => delete::run(args, &client()?, &global).await,
        Command::Tls(command) => certificates::run(command, &global).await,
        Command::Token(command) => tokens::run(command, &client()?, &global).await,
        Command::Operator(command) => Box::pin(run_operator_command(command, &global)).await,
        Command::Node(command) => list_and_drain_workers::run(command, &client()?, &global).await,
        Command::Explain(args) => explain_error_code::run(args.code.as_deref(), &global),
        Command::Completions { shell } => completions_and_man_pages::print_completions(shell),
        Command::Man { dir } => completions_and_man_pages::man(dir.as_deref()),
        Command::Version => print_version(&global),
        Command::ExitCodes => output::print_line(EXIT_CODES).map(|()| 0),
        Command::Docs(args) => generate_docs::run(&args),
    }
}

async fn run_operator_command(command: OperatorCommand, global: &GlobalArgs) -> Result<u8> {
    let client = || ClusterClient::for_cluster(global);
    match command {
        OperatorCommand::Raft(command) => {
            raft_and_transaction_admin::run_raft_command(command, client()?, global).await?
        }
        OperatorCommand::Txn(TxnCommand::List) => {
            raft_and_transaction_admin::print_transactions(&client()?, global).await?
        }
        OperatorCommand::Snapshot(command) => snapshots::run(command, global).await?,
        OperatorCommand::Slot(command) => return replication_slots::run(command, global).await,
        OperatorCommand::Unblock(args) => {
            return Box::pin(unblock_writes::run(*args, global)).await;
        }
    }
    Ok(0)
}

fn print_version(global: &GlobalArgs) -> Result<u8> {
    let version = env!("CARGO_PKG_VERSION");
    let api = common::base::failure_json::API_VERSION;
    match global.output {
        crate::cli::OutputFormat::Json => {
            output::print_json(&serde_json::json!({"api_version": api, "version": version}))?;
        }
        crate::cli::OutputFormat::Table => {
            output::print_line(&format!("sterna {version} (api {api})"))?
        }
    }
    Ok(0)
}
