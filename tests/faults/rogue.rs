//! External writes during a job: to target rows, to the metadata tables, or to the source. The job
//! must detect them instead of completing as verified, and the documented remedy must work.

use std::time::{Duration, Instant};

use super::dataset::READINGS;
use super::hands::Holder;
use super::judge;
use super::pool::Engine;
use super::scene::Scene;
use super::statements::books;
use crate::harness::wait::{pause, secs, until};

/// Timing of the external write relative to the job's progress.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Struck {
    InTime,
    /// Possibly after copying or verification, so the write may be harmless or go undetected.
    Late,
}

/// The kind of table that the external write changed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum At {
    Rows,
    /// The metadata tables, which only partitions that have not started yet will read.
    Books,
}

/// Asserts that the job fails with one of `codes` (or completes, if the write was late), then
/// starts a job that recreates the target.
async fn found(scene: &mut Scene, struck: Struck, codes: &[&str]) {
    if ended(scene, struck, codes).await == "Failed" {
        scene.cancel().await;
    }
    scene.recreate().await;
}

/// Asserts that the job fails with one of `codes` (or completes, if the write was late) and returns
/// its final phase.
async fn ended(scene: &Scene, struck: Struck, codes: &[&str]) -> String {
    let status = scene.ended().await;
    let failure = &status["failure"];
    let code = failure["code"].as_str().unwrap_or_default();
    let phase = status["phase"].as_str().expect("a phase").to_owned();
    println!("   found: {phase} {failure}");
    if struck == Struck::Late && phase == "Completed" {
        return phase;
    }
    assert_eq!(phase, "Failed", "not found: {status:#}");
    assert_ne!(status["verified"], true, "{status:#}");
    assert!(codes.contains(&code), "{codes:?} expected: {status:#}");
    let waited = scene.cluster.wait_completed(&scene.job, secs(5)).await;
    assert_ne!(waited.code, 0, "{waited}");
    phase
}

/// Determines from the job's progress whether a write that was just made came early enough to be
/// detected.
async fn when(scene: &Scene, at: At) -> Struck {
    let status = scene.cluster.status(&scene.job).await;
    let count = |name: &str| status["partitions"][name].as_u64().expect("a count");
    let phase = status["phase"].as_str().expect("a name");
    let read_back = ["Verifying", "Completed"].contains(&phase);
    let begun = phase != "Copying" || count("committed") + count("in_flight") == count("total");
    if read_back || begun && at == At::Books {
        Struck::Late
    } else {
        Struck::InTime
    }
}

/// Runs statements on the target, retrying while the job's locks block them.
async fn at_target(scene: &Scene, at: At, statements: &[&str]) -> Struck {
    if scene.engine == Engine::Sqlite {
        let (done, struck) = with_the_file(scene, at, statements).await;
        assert_eq!(done, statements.len(), "refused: {statements:?}");
        return struck;
    }
    for statement in statements {
        until("the external write to succeed", secs(60), || async {
            let mut rogue = Holder::of(&scene.target).await;
            let done = rogue.run(statement).await;
            rogue.let_go().await;
            done.ok()
        })
        .await;
    }
    when(scene, at).await
}

/// Runs statements in an exclusive SQLite transaction. Returns how many succeeded and their timing,
/// determined while the lock is held. Polls for the lock every millisecond, because the job's
/// writers leave only short gaps.
async fn with_the_file(scene: &Scene, at: At, statements: &[&str]) -> (usize, Struck) {
    let mut rogue = Holder::of(&scene.target).await;
    rogue
        .run("PRAGMA busy_timeout = 0")
        .await
        .expect("a number");
    let deadline = Instant::now() + secs(300);
    while rogue.run("BEGIN EXCLUSIVE").await.is_err() {
        assert!(Instant::now() < deadline, "the external session never acquired the lock");
        pause(Duration::from_millis(1)).await;
    }
    let mut done = 0;
    for statement in statements {
        done += usize::from(rogue.run(statement).await.is_ok());
    }
    let struck = when(scene, at).await;
    rogue.run("COMMIT").await.expect("the session holds the exclusive lock");
    rogue.let_go().await;
    (done, struck)
}

const DIFFERS: &[&str] = &["ST6001"];
/// Error codes accepted when the metadata tables were modified.
const BOOKS: &[&str] = &["ST3003", "ST7001", "ST6001", "ST9999"];

async fn after_copying(scene: &mut Scene, statement: &str) {
    let struck = at_target(scene, At::Rows, &[statement]).await;
    found(scene, struck, DIFFERS).await;
}

pub async fn row_inserted(scene: &mut Scene) {
    let insert = "INSERT INTO reading (id, sensor) VALUES (1000001, 'rogue')";
    after_copying(scene, insert).await;
}

pub async fn row_changed(scene: &mut Scene) {
    let update = "UPDATE reading SET remark = 'rogue' WHERE id = 3003";
    after_copying(scene, update).await;
}

pub async fn row_deleted(scene: &mut Scene) {
    after_copying(scene, "DELETE FROM reading WHERE id = 3003").await;
}

pub async fn table_emptied(scene: &mut Scene) {
    after_copying(scene, "DELETE FROM logbook").await;
}

/// Inserts a row with an unused key into a table that is being copied.
pub async fn row_before_its_table(scene: &mut Scene) {
    let insert = "INSERT INTO reading (id, sensor) VALUES (1000001, 'rogue')";
    let struck = at_target(scene, At::Rows, &[insert]).await;
    // SQLite may give the row the rowid of a row that has not been copied yet.
    found(scene, struck, &["ST3003", "ST6001"]).await;
}

/// Inserts rows with the keys of source rows into a table that is being copied.
pub async fn row_in_the_way(scene: &mut Scene) {
    let ids = (1..=READINGS).rev().step_by(997);
    let inserts: Vec<String> = ids
        .map(|id| format!("INSERT INTO reading (id, sensor) VALUES ({}, 'x')", id * 3))
        .collect();
    let (mut written, mut struck) = (0, Struck::InTime);
    if scene.engine == Engine::Sqlite {
        let inserts: Vec<&str> = inserts.iter().map(String::as_str).collect();
        (written, struck) = with_the_file(scene, At::Rows, &inserts).await;
    } else {
        let mut rogue = Holder::of(&scene.target).await;
        for insert in &inserts {
            written += usize::from(rogue.run(insert).await.is_ok());
        }
        rogue.let_go().await;
    }
    if written == 0 {
        // All of these rows had already been copied.
        struck = Struck::Late;
    }
    found(scene, struck, &["ST3003", "ST6001"]).await;
}

pub async fn table_dropped(scene: &mut Scene) {
    let struck = at_target(scene, At::Rows, &["DROP TABLE reading"]).await;
    found(scene, struck, &["ST3003", "ST3006", "ST6001"]).await;
}

/// Raises every fence far above the cluster's epochs. A work unit that is fenced repeatedly fails.
pub async fn fence_raised(scene: &mut Scene) {
    let fence = books(&scene.target, "fence");
    let raise = format!("UPDATE {fence} SET epoch = epoch + 1000");
    let struck = at_target(scene, At::Books, &[&raise]).await;
    if ended(scene, struck, BOOKS).await == "Completed" {
        scene.recreate().await;
        return;
    }
    // Even `cancel` cannot resolve transactions past a higher fence, so restore the fences first. A
    // fence that its first owner had not raised yet was 0.
    let back = format!("UPDATE {fence} SET epoch = epoch - 1000 WHERE epoch >= 1000");
    at_target(scene, At::Books, &[&back]).await;
    scene.cancel().await;
    scene.recreate().await;
}

/// Drops the fence and ledger tables.
pub async fn books_dropped(scene: &mut Scene) {
    let drops = ["fence", "ledger"].map(|table| {
        let books = books(&scene.target, table);
        format!("DROP TABLE {books}")
    });
    let struck = at_target(scene, At::Books, &[&drops[0], &drops[1]]).await;
    found(scene, struck, BOOKS).await;
}

/// Adds ledger rows for partitions that have not been copied.
pub async fn ledger_forged(scene: &mut Scene) {
    let (fence, ledger) = (
        books(&scene.target, "fence"),
        books(&scene.target, "ledger"),
    );
    let cast = match scene.engine {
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
    let struck = at_target(scene, At::Books, &[&forge]).await;
    found(scene, struck, BOOKS).await;
}

const ALTERED: &[&str] = &["ST2005", "ST2008"];

/// Adds a source column, so that the plan no longer covers the whole table.
pub async fn column_added_at_the_source(scene: &mut Scene) {
    let sql = "ALTER TABLE reading ADD COLUMN late VARCHAR(10)";
    source_changed(scene, &[sql], ALTERED).await;
}

/// Drops a source column, so that the table can no longer be read as planned.
pub async fn column_dropped_at_the_source(scene: &mut Scene) {
    let sql = "ALTER TABLE reading DROP COLUMN remark";
    source_changed(scene, &[sql], ALTERED).await;
}

/// Changes the source during the job. The job must detect the change, unless it read all affected
/// data afterwards or had already checked the source.
async fn source_changed(scene: &mut Scene, statements: &[&str], codes: &[&str]) {
    scene.source.exec(statements).await;
    let status = scene.cluster.status(&scene.job).await;
    let count = |name: &str| status["partitions"][name].as_u64().expect("a count");
    // Write detection runs once, after all partitions are committed.
    let in_time = status["phase"] == "Copying" && count("committed") < count("total");
    let phase = ended(scene, Struck::Late, codes).await;
    if phase == "Completed" && in_time {
        judge::databases(&scene.source, &scene.target).await;
    }
    scene.source_changed().await;
    if phase == "Failed" {
        scene.cancel().await;
    }
    scene.recreate().await;
}

/// Updates every source table after part of one table has been copied.
pub async fn rows_written_at_the_source(scene: &mut Scene) {
    let changes = [
        "UPDATE customer SET name = 'late'",
        "UPDATE product SET note = 'late'",
        "UPDATE purchase SET note = 'late'",
        "UPDATE purchase_line SET quantity = 999",
        "UPDATE logbook SET line = 'late'",
        "UPDATE reading SET remark = 'late'",
    ];
    source_changed(scene, &changes, &["ST2005"]).await;
}
