//! Somebody writes where only the job should: rows at the target, its bookkeeping, the source. It
//! must be found: the job never ends as verified, and what the error's page tells then works.

use std::time::{Duration, Instant};

use super::dataset::READINGS;
use super::hands::Holder;
use super::judge;
use super::pool::Engine;
use super::scene::Scene;
use super::statements::books;
use crate::harness::wait::{pause, secs, until};

/// When the rogue wrote.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Struck {
    InTime,
    /// Perhaps when everything was copied or read back already: then it does no harm, or harm that
    /// nobody looks for.
    Late,
}

/// Where the rogue wrote.
#[derive(Clone, Copy, PartialEq, Eq)]
enum At {
    Rows,
    /// Only partitions that are still to be begun look there.
    Books,
}

/// The job ends without success, by one of these errors; or well, if it was late. Then the job is
/// begun anew.
async fn found(scene: &mut Scene, struck: Struck, codes: &[&str]) {
    if ended(scene, struck, codes).await == "Failed" {
        scene.cancel().await;
    }
    scene.recreate().await;
}

/// How the job ended: found, or completed because it was late.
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

/// What a job's state tells of something that was done before it was asked.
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

/// Runs statements at the target, as often as it takes to get past the job's own locks.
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

/// Runs statements in one transaction that has the file for itself: what the job's state is then
/// tells whether they come in time. Returns how many were done. The job's own writers follow each
/// other closely, so it asks for a turn without ever sleeping for long.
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
/// What a job may say whose bookkeeping isn't what it wrote.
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

/// A row in a table that is being copied, with a key of its own.
pub async fn row_before_its_table(scene: &mut Scene) {
    let insert = "INSERT INTO reading (id, sensor) VALUES (1000001, 'rogue')";
    let struck = at_target(scene, At::Rows, &[insert]).await;
    // SQLite numbers the row as one that is still to come is numbered.
    found(scene, struck, &["ST3003", "ST6001"]).await;
}

/// The same with the key of a row that is still to come, or is there.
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
        // All rows were there already.
        struck = Struck::Late;
    }
    found(scene, struck, &["ST3003", "ST6001"]).await;
}

pub async fn table_dropped(scene: &mut Scene) {
    let struck = at_target(scene, At::Rows, &["DROP TABLE reading"]).await;
    found(scene, struck, &["ST3003", "ST3006", "ST6001"]).await;
}

/// Somebody raises every fence far beyond what the cluster knows: a unit that meets that again and
/// again gives up.
pub async fn fence_raised(scene: &mut Scene) {
    let fence = books(&scene.target, "fence");
    let raise = format!("UPDATE {fence} SET epoch = epoch + 1000");
    let struck = at_target(scene, At::Books, &[&raise]).await;
    if ended(scene, struck, BOOKS).await == "Completed" {
        scene.recreate().await;
        return;
    }
    // Nothing may be ended past a fence that stands higher, not even by `cancel`: it is put back.
    // A fence whose first owner had not raised it yet stood at 0.
    let back = format!("UPDATE {fence} SET epoch = epoch - 1000 WHERE epoch >= 1000");
    at_target(scene, At::Books, &[&back]).await;
    scene.cancel().await;
    scene.recreate().await;
}

/// Fence and ledger are gone.
pub async fn books_dropped(scene: &mut Scene) {
    let drops = ["fence", "ledger"].map(|table| {
        let books = books(&scene.target, table);
        format!("DROP TABLE {books}")
    });
    let struck = at_target(scene, At::Books, &[&drops[0], &drops[1]]).await;
    found(scene, struck, BOOKS).await;
}

/// The ledger says of partitions that aren't copied that they are.
pub async fn ledger_forged(scene: &mut Scene) {
    let (fence, ledger) = (
        books(&scene.target, "fence"),
        books(&scene.target, "ledger"),
    );
    let cast = match scene.engine {
        Engine::Mariadb | Engine::Mysql9 => "UNSIGNED",
        _ => "INTEGER",
    };
    // A unit that is a partition is called by its number, after a letter.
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

/// A column more at the source: what was planned isn't all that is there any more.
pub async fn column_added_at_the_source(scene: &mut Scene) {
    let sql = "ALTER TABLE reading ADD COLUMN late VARCHAR(10)";
    source_changed(scene, &[sql], ALTERED).await;
}

/// A column less: what was planned can't be read any more.
pub async fn column_dropped_at_the_source(scene: &mut Scene) {
    let sql = "ALTER TABLE reading DROP COLUMN remark";
    source_changed(scene, &[sql], ALTERED).await;
}

/// The source is changed while the job runs: found, or everything was read after it, or the job looked no
/// more by then.
async fn source_changed(scene: &mut Scene, statements: &[&str], codes: &[&str]) {
    scene.source.exec(statements).await;
    let status = scene.cluster.status(&scene.job).await;
    let count = |name: &str| status["partitions"][name].as_u64().expect("a count");
    // Whether the source has moved is asked once, when all partitions are committed.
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

/// Rows of every table are written at the source when a part of one has been copied.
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
