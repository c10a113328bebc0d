//! External writes during a job: to target rows, to the metadata tables, or to the source. The job
//! must detect them instead of completing as verified, and the documented remedy must work.

use std::time::{Duration, Instant};

use test_support::wait::{pause, secs, until};

use super::statements::metadata_table;
use crate::faults::fixture::dataset::READINGS;
use crate::faults::fixture::server_control::HeldSession;
use crate::faults::fixture::server_pool::Engine;
use crate::faults::fixture::{FaultFixture, assertions};

/// Timing of the external write relative to the job's progress.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteTiming {
    InTime,
    /// Possibly after copying or verification, so the write may be harmless or go undetected.
    Late,
}

/// The kind of table that the external write changed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteLocation {
    Rows,
    /// The metadata tables, which only partitions that have not started yet will read.
    Books,
}

/// Asserts that the job fails with one of `codes` (or completes, if the write was late), then
/// starts a job that recreates the target.
async fn expect_detection_and_recreate(
    fixture: &mut FaultFixture,
    timing: WriteTiming,
    codes: &[&str],
) {
    if expect_detection(fixture, timing, codes).await == "Failed" {
        fixture.cancel().await;
    }
    fixture.recreate().await;
}

/// Asserts that the job fails with one of `codes` (or completes, if the write was late) and returns
/// its final phase.
async fn expect_detection(fixture: &FaultFixture, timing: WriteTiming, codes: &[&str]) -> String {
    let status = fixture.until_ended().await;
    let failure = &status["failure"];
    let code = failure["code"].as_str().unwrap_or_default();
    let phase = status["phase"].as_str().expect("a phase").to_owned();
    println!("   found: {phase} {failure}");
    if timing == WriteTiming::Late && phase == "Completed" {
        return phase;
    }
    assert_eq!(phase, "Failed", "not found: {status:#}");
    assert_ne!(status["verified"], true, "{status:#}");
    assert!(codes.contains(&code), "{codes:?} expected: {status:#}");
    let waited = fixture.cluster.wait_completed(&fixture.job, secs(5)).await;
    assert_ne!(waited.code, 0, "{waited}");
    phase
}

/// Determines from the job's progress whether a write that was just made came early enough to be
/// detected.
async fn write_timing(fixture: &FaultFixture, at: WriteLocation) -> WriteTiming {
    let status = fixture.cluster.status(&fixture.job).await;
    let count = |name: &str| status["partitions"][name].as_u64().expect("a count");
    let phase = status["phase"].as_str().expect("a name");
    let read_back = ["Verifying", "Completed"].contains(&phase);
    let all_started =
        phase != "Copying" || count("committed") + count("in_flight") == count("total");
    if read_back || all_started && at == WriteLocation::Books {
        WriteTiming::Late
    } else {
        WriteTiming::InTime
    }
}

/// Runs statements on the target, retrying while the job's locks block them.
async fn write_to_target(
    fixture: &FaultFixture,
    at: WriteLocation,
    statements: &[&str],
) -> WriteTiming {
    if fixture.engine == Engine::Sqlite {
        let (done, timing) = write_to_sqlite_target(fixture, at, statements).await;
        assert_eq!(done, statements.len(), "refused: {statements:?}");
        return timing;
    }
    for statement in statements {
        until("the external write to succeed", secs(60), || async {
            let mut rogue = HeldSession::connect(&fixture.target).await;
            let done = rogue.run(statement).await;
            rogue.close().await;
            done.ok()
        })
        .await;
    }
    write_timing(fixture, at).await
}

/// Runs statements in an exclusive SQLite transaction. Returns how many succeeded and their timing,
/// determined while the lock is held. Polls for the lock every millisecond, because the job's
/// writers leave only short gaps.
async fn write_to_sqlite_target(
    fixture: &FaultFixture,
    at: WriteLocation,
    statements: &[&str],
) -> (usize, WriteTiming) {
    let mut rogue = HeldSession::connect(&fixture.target).await;
    rogue
        .run("PRAGMA busy_timeout = 0")
        .await
        .expect("a number");
    let deadline = Instant::now() + secs(300);
    while rogue.run("BEGIN EXCLUSIVE").await.is_err() {
        assert!(
            Instant::now() < deadline,
            "the external session never acquired the lock"
        );
        pause(Duration::from_millis(1)).await;
    }
    let mut done = 0;
    for statement in statements {
        done += usize::from(rogue.run(statement).await.is_ok());
    }
    let timing = write_timing(fixture, at).await;
    rogue
        .run("COMMIT")
        .await
        .expect("the session holds the exclusive lock");
    rogue.close().await;
    (done, timing)
}

const ROWS_DIFFER_CODES: &[&str] = &["ST6001"];
/// Error codes accepted when the metadata tables were modified.
const METADATA_ERROR_CODES: &[&str] = &["ST3003", "ST7001", "ST6001", "ST9999"];

async fn write_after_copy(fixture: &mut FaultFixture, statement: &str) {
    let timing = write_to_target(fixture, WriteLocation::Rows, &[statement]).await;
    expect_detection_and_recreate(fixture, timing, ROWS_DIFFER_CODES).await;
}

pub async fn row_inserted(fixture: &mut FaultFixture) {
    let insert = "INSERT INTO reading (id, sensor) VALUES (1000001, 'rogue')";
    write_after_copy(fixture, insert).await;
}

pub async fn row_changed(fixture: &mut FaultFixture) {
    let update = "UPDATE reading SET remark = 'rogue' WHERE id = 3003";
    write_after_copy(fixture, update).await;
}

pub async fn row_deleted(fixture: &mut FaultFixture) {
    write_after_copy(fixture, "DELETE FROM reading WHERE id = 3003").await;
}

pub async fn table_emptied(fixture: &mut FaultFixture) {
    write_after_copy(fixture, "DELETE FROM logbook").await;
}

/// Inserts a row with an unused key into a table that is being copied.
pub async fn row_before_its_table(fixture: &mut FaultFixture) {
    let insert = "INSERT INTO reading (id, sensor) VALUES (1000001, 'rogue')";
    let timing = write_to_target(fixture, WriteLocation::Rows, &[insert]).await;
    // SQLite may give the row the rowid of a row that has not been copied yet.
    expect_detection_and_recreate(fixture, timing, &["ST3003", "ST6001"]).await;
}

/// Inserts rows with the keys of source rows into a table that is being copied.
pub async fn conflicting_row_inserted(fixture: &mut FaultFixture) {
    let ids = (1..=READINGS).rev().step_by(997);
    let inserts: Vec<String> = ids
        .map(|id| format!("INSERT INTO reading (id, sensor) VALUES ({}, 'x')", id * 3))
        .collect();
    let (mut written, mut timing) = (0, WriteTiming::InTime);
    if fixture.engine == Engine::Sqlite {
        let inserts: Vec<&str> = inserts.iter().map(String::as_str).collect();
        (written, timing) = write_to_sqlite_target(fixture, WriteLocation::Rows, &inserts).await;
    } else {
        let mut rogue = HeldSession::connect(&fixture.target).await;
        for insert in &inserts {
            written += usize::from(rogue.run(insert).await.is_ok());
        }
        rogue.close().await;
    }
    if written == 0 {
        // All of these rows had already been copied.
        timing = WriteTiming::Late;
    }
    expect_detection_and_recreate(fixture, timing, &["ST3003", "ST6001"]).await;
}

pub async fn table_dropped(fixture: &mut FaultFixture) {
    let timing = write_to_target(fixture, WriteLocation::Rows, &["DROP TABLE reading"]).await;
    expect_detection_and_recreate(fixture, timing, &["ST3003", "ST3006", "ST6001"]).await;
}

/// Raises every fence far above the cluster's epochs. A work unit that is fenced repeatedly fails.
pub async fn fence_raised(fixture: &mut FaultFixture) {
    let fence = metadata_table(&fixture.target, "fence");
    let raise = format!("UPDATE {fence} SET epoch = epoch + 1000");
    let timing = write_to_target(fixture, WriteLocation::Books, &[&raise]).await;
    if expect_detection(fixture, timing, METADATA_ERROR_CODES).await == "Completed" {
        fixture.recreate().await;
        return;
    }
    // Even `cancel` cannot resolve transactions past a higher fence, so restore the fences first. A
    // fence that its first owner had not raised yet was 0.
    let back = format!("UPDATE {fence} SET epoch = epoch - 1000 WHERE epoch >= 1000");
    write_to_target(fixture, WriteLocation::Books, &[&back]).await;
    fixture.cancel().await;
    fixture.recreate().await;
}

/// Drops the fence and ledger tables.
pub async fn metadata_dropped(fixture: &mut FaultFixture) {
    let drops = ["fence", "ledger"].map(|table| {
        let name = metadata_table(&fixture.target, table);
        format!("DROP TABLE {name}")
    });
    let timing = write_to_target(fixture, WriteLocation::Books, &[&drops[0], &drops[1]]).await;
    expect_detection_and_recreate(fixture, timing, METADATA_ERROR_CODES).await;
}

/// Adds ledger rows for partitions that have not been copied.
pub async fn ledger_forged(fixture: &mut FaultFixture) {
    let (fence, ledger) = (
        metadata_table(&fixture.target, "fence"),
        metadata_table(&fixture.target, "ledger"),
    );
    let cast = match fixture.engine {
        Engine::Mariadb | Engine::Mysql9 => "UNSIGNED",
        _ => "INTEGER",
    };
    // The work unit of a partition is named `p` followed by the partition number.
    let forge = format!(
        "INSERT INTO {ledger} (job, part, epoch, row_count, byte_count, digest) \
         SELECT job, CAST(SUBSTR(unit, 2) AS {cast}), epoch, 0, 0, \
         '00000000000000000000000000000000' FROM {fence} f WHERE unit LIKE 'p%' AND \
         CAST(SUBSTR(unit, 2) AS {cast}) NOT IN (SELECT part FROM {ledger})"
    );
    let timing = write_to_target(fixture, WriteLocation::Books, &[&forge]).await;
    expect_detection_and_recreate(fixture, timing, METADATA_ERROR_CODES).await;
}

const SOURCE_ALTERED_CODES: &[&str] = &["ST2005", "ST2008"];

/// Adds a source column, so that the plan no longer covers the whole table.
pub async fn column_added_at_the_source(fixture: &mut FaultFixture) {
    let sql = "ALTER TABLE reading ADD COLUMN late VARCHAR(10)";
    change_source(fixture, &[sql], SOURCE_ALTERED_CODES).await;
}

/// Drops a source column, so that the table can no longer be read as planned.
pub async fn column_dropped_at_the_source(fixture: &mut FaultFixture) {
    let sql = "ALTER TABLE reading DROP COLUMN remark";
    change_source(fixture, &[sql], SOURCE_ALTERED_CODES).await;
}

/// Changes the source during the job. The job must detect the change, unless it read all affected
/// data afterwards or had already checked the source.
async fn change_source(fixture: &mut FaultFixture, statements: &[&str], codes: &[&str]) {
    fixture.source.exec(statements).await;
    let status = fixture.cluster.status(&fixture.job).await;
    let count = |name: &str| status["partitions"][name].as_u64().expect("a count");
    // Write detection runs once, after all partitions are committed.
    let in_time = status["phase"] == "Copying" && count("committed") < count("total");
    let phase = expect_detection(fixture, WriteTiming::Late, codes).await;
    if phase == "Completed" && in_time {
        assertions::assert_databases_equal(&fixture.source, &fixture.target).await;
    }
    fixture.accept_source_change().await;
    if phase == "Failed" {
        fixture.cancel().await;
    }
    fixture.recreate().await;
}

/// Updates every source table after part of one table has been copied.
pub async fn rows_written_at_the_source(fixture: &mut FaultFixture) {
    let changes = [
        "UPDATE customer SET name = 'late'",
        "UPDATE product SET note = 'late'",
        "UPDATE purchase SET note = 'late'",
        "UPDATE purchase_line SET quantity = 999",
        "UPDATE logbook SET line = 'late'",
        "UPDATE reading SET remark = 'late'",
    ];
    change_source(fixture, &changes, &["ST2005"]).await;
}
