//! The old server versions of the manual's support tables as sources.

mod mysql;
mod postgres;

use test_support::oracle::row_diff;
use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::servers::old_version::OldServer;
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::workload::{Workload, WorkloadOptions, audit, populate};

use crate::cutover::fixture::CutoverFixture;
use crate::verify::assertions::assert_verifies_equal;

fn workload_options() -> WorkloadOptions {
    WorkloadOptions {
        bulk_rows: 5_000,
        ..WorkloadOptions::new(7)
    }
}

async fn run(lab: &TestEnv, args: &[&str]) {
    Sterna::new(lab.dir.path(), args).ok().await;
}

/// Checks, plans, copies and backs up a server with default settings while it is being written to.
async fn copy_with_default_settings(version: &str, targets: &[Kind]) -> Option<()> {
    let server = OldServer::start(version, false).await?;
    let (lab, source) = (TestEnv::new(targets).await?, server.database("busy").await);
    populate(&source, workload_options()).await;
    let workload = Workload::start(&source, workload_options()).await;
    workload.wait_commits(20).await;
    let archive = format!("file://{}", lab.dir.file("archive"));
    run(&lab, &["backup", "create", &source.url, &archive]).await;
    for kind in targets {
        let (copy, restored) = (
            lab.database(*kind, "copy").await,
            lab.database(*kind, "restored").await,
        );
        for verb in ["check", "plan"] {
            run(&lab, &[verb, &source.url, &copy.url]).await;
        }
        lab.copy(&source, &copy, &["--partition-size", "128KiB"])
            .await;
        audit::assert_consistent(&copy).await;
        run(&lab, &["restore", &archive, &restored.url]).await;
        audit::assert_consistent(&restored).await;
    }
    workload.stop().await;
    Some(())
}

/// Replicates a source that is being written to, cuts over, writes to the target and fails back.
async fn cut_over_and_fail_back(version: &str, targets: &[Kind]) -> Option<()> {
    let server = OldServer::start(version, true).await?;
    let lab = TestEnv::new(targets).await?;
    for (no, kind) in targets.iter().enumerate() {
        let source = server.database(&format!("shop{no}")).await;
        let target = lab.database(*kind, "shop").await;
        populate(&source, workload_options()).await;
        let workload = Workload::start(&source, workload_options()).await;
        let job = CutoverFixture::start(TestDir::new(), &source.url, &target.url, "", &[]).await;
        workload.wait_commits(100).await;
        workload.stop().await;
        if *kind == Kind::Postgres {
            target
                .exec(&["ALTER TABLE wl_dup REPLICA IDENTITY FULL"])
                .await;
        }
        job.switch("cutover").await;

        write(&target).await;
        job.switch("reverse").await;
        write(&source).await;
        job.complete().await;
        row_diff::assert_same(&source, &target, &[]).await;
        if no == 0 {
            restore_incremental_backup(&lab, &source).await;
        }
    }
    Some(())
}

async fn write(database: &Database) {
    let workload = Workload::start(database, workload_options()).await;
    workload.wait_commits(50).await;
    workload.stop().await;
}

async fn restore_incremental_backup(lab: &TestEnv, source: &Database) {
    let archive = format!("file://{}", lab.dir.file("archive"));
    let backup = [
        "backup",
        "create",
        &source.url,
        &archive,
        "--full-every",
        "7d",
    ];
    run(lab, &backup).await;
    source.exec(&["TRUNCATE wl_dup"]).await;
    write(source).await;
    run(lab, &backup).await;
    let restored = lab.database(source.kind, "restored").await;
    run(lab, &["restore", &archive, &restored.url]).await;
    row_diff::assert_same(source, &restored, &[]).await;
    assert_verifies_equal(lab, source, &restored, &[]).await;
}

/// Defines one test for each scenario and server version.
macro_rules! version_tests {
    ($($name:ident = $scenario:expr;)+) => {
        $(
            #[tokio::test(flavor = "multi_thread")]
            async fn $name() {
                Box::pin($scenario).await;
            }
        )+
    };
}
use version_tests;
