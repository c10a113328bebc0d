//! Conformance tests for copying whole databases and for handling existing target tables.

use common::base::error_code::{Code, ErrorClass};
use common::protocol::lease::Epoch;
use common::protocol::task::TaskKind;
use common::schema::TableRef;
use common::spec::job::{JobSpec, TargetMode};
use connector_base::{Role, TargetTableState};

use super::backend::{ScratchDatabase, TestBackend};
use super::fixture::{ConformanceFixture, ROWS};
use super::job_steps;
use crate::sqlite::support::{query_column, run_script};

/// An SQLite schema and rows that every engine can represent.
const SHOP: &str = "CREATE TABLE artist (id INTEGER NOT NULL PRIMARY KEY, name VARCHAR(120));
    CREATE TABLE album (id INTEGER NOT NULL PRIMARY KEY, title VARCHAR(160) NOT NULL,
      artist INTEGER NOT NULL REFERENCES artist (id), gain DOUBLE, cover BLOB);
    CREATE INDEX album_by_artist ON album (artist);
    CREATE TABLE pair (a INTEGER NOT NULL, b INTEGER NOT NULL, v VARCHAR(9), PRIMARY KEY (a, b));
    CREATE TABLE bag (n INTEGER, v VARCHAR(40));
    CREATE TABLE vacant (id INTEGER NOT NULL PRIMARY KEY);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 600)
      INSERT INTO artist SELECT i, CASE WHEN i % 7 THEN 'Zoë ' || i || ' ''x''' END FROM n;
    INSERT INTO album SELECT id * 3, 'tab' || char(9) || '\\N ' || id, id, id / 7.0, x'00ff5c0a' FROM artist;
    INSERT INTO pair SELECT id % 20, id, 'v' || id FROM artist;
    INSERT INTO bag SELECT id % 3, 'twice' FROM artist WHERE id < 20;";

/// Returns all rows of all tables as SQL literals, which also show each value's storage class.
async fn dump_rows(at: &ScratchDatabase) -> Vec<String> {
    let path = at.endpoint.url.trim_start_matches("sqlite:").to_owned();
    let mut all = Vec::new();
    for (table, columns) in [
        ("artist", "id, name"),
        ("album", "id, title, artist, gain, cover"),
        ("pair", "a, b, v"),
        ("bag", "n, v"),
        ("vacant", "id"),
    ] {
        let cells = columns.split(", ").map(|name| format!("quote({name})"));
        let cells: Vec<String> = cells.collect();
        let row = cells.join(" || ',' || ");
        let sql = format!("SELECT '{table} ' || {row} FROM {table} ORDER BY 1");
        all.extend(query_column(path.as_ref(), &sql).await);
    }
    all
}

/// Copies from an SQLite file to the engine, then to a second database of that engine, and back to
/// a file.
pub async fn database_round_trip_preserves_rows(backend: &dyn TestBackend) {
    let (first, last) = (
        ScratchDatabase::sqlite_file("first"),
        ScratchDatabase::sqlite_file("last"),
    );
    let path = first.endpoint.url.trim_start_matches("sqlite:").to_owned();
    run_script(path.as_ref(), SHOP).await;
    let (Some(second), Some(third)) = (
        backend.empty_database("one").await,
        backend.empty_database("other").await,
    ) else {
        return;
    };
    let databases = [&first, &second, &third, &last];
    for pair in databases.windows(2) {
        let endpoints = [pair[0], pair[1]].map(|database| database.endpoint.clone());
        let [from, to] = endpoints;
        let mut spec = JobSpec::new("travel", from, to);
        // Split every table that can be split.
        (
            spec.partition_bytes,
            spec.bucket_bytes,
            spec.split_bytes_min,
        ) = (1, 1, 0);
        let copied = job_steps::copy(&spec).await;
        assert_eq!(copied.plan.tables.len(), 5);
    }
    assert_eq!(dump_rows(&last).await, dump_rows(&first).await);
}

pub async fn existing_tables_follow_the_target_mode(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "mode").await else {
        return;
    };
    case.copy_and_commit(1).await;
    let nothing = TableRef {
        schema: None,
        name: "nothing".to_owned(),
    };
    let names = [case.table_ref(), nothing];
    let occupied = async || case.writable().occupied(&names).await.expect("inspected");
    assert_eq!(
        occupied().await,
        [TargetTableState::HoldsRows, TargetTableState::Absent]
    );
    // Each call uses a new job.
    let create = async |mode| {
        let mut spec = case.spec.clone();
        spec.target_mode = mode;
        let work = job_steps::ddl_work(
            &job_steps::unique_id(),
            0,
            TaskKind::Create,
            &spec,
            &case.plan,
        );
        let created = job_steps::run_ddl(case.target.as_ref(), work).await;
        created.map_err(|error| error.failure.code)
    };
    let refused = Err(Code::TargetNotEmpty);
    assert_eq!(create(TargetMode::RequireEmpty).await, refused);
    assert_eq!(create(TargetMode::Append).await, Ok(()));
    assert_eq!(case.row_count().await, ROWS);
    assert_eq!(create(TargetMode::Truncate).await, Ok(()));
    assert_eq!(
        occupied().await,
        [TargetTableState::Empty, TargetTableState::Absent]
    );
    assert_eq!(create(TargetMode::Recreate).await, Ok(()));
    assert_eq!(case.row_count().await, 0);
    // Appending to a table with different columns would put values in the wrong columns.
    let mut other = case.plan.clone();
    let column = other.tables[0].target.columns[1].clone();
    other.tables[0].target.columns.push(common::schema::Column {
        name: "more".to_owned(),
        ..column
    });
    let mut spec = case.spec.clone();
    spec.target_mode = TargetMode::Append;
    let work = job_steps::ddl_work(&job_steps::unique_id(), 0, TaskKind::Create, &spec, &other);
    let refused = job_steps::run_ddl(case.target.as_ref(), work).await;
    let refused = refused.expect_err("other columns");
    assert_eq!(refused.failure.code, Code::TargetDiffers, "{refused}");
}

pub async fn create_task_is_idempotent_and_fenced(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "created").await else {
        return;
    };
    let create = async |epoch| {
        let mut work = case.ddl_work(0, TaskKind::Create);
        work.epoch = Epoch(epoch);
        job_steps::run_ddl(case.target.as_ref(), work).await
    };
    create(2)
        .await
        .expect("repeating the task with a higher epoch should succeed");
    let zombie = create(1).await.expect_err("an older epoch");
    assert_eq!(zombie.class, ErrorClass::Fenced, "{zombie}");
    // Once partitions have started, any create task is stale.
    case.copy_and_commit(1).await;
    let late = create(3).await.expect_err("partitions have begun");
    assert_eq!(late.class, ErrorClass::Fenced, "{late}");
}

/// Inspection leaves nothing behind, and a dropped reader holds no locks.
pub async fn inspection_and_reads_leave_nothing_behind(backend: &dyn TestBackend) {
    let Some(case) = ConformanceFixture::new(backend, "looked").await else {
        return;
    };
    case.copy_and_commit(1).await;
    let source = case.target.inspect(Role::Source, &case.spec).await;
    let tables = source.expect("a source").tables;
    let table = tables
        .iter()
        .find(|table| table.name == case.table_ref().name);
    let sampled = case.target.sample(table.expect("t").clone(), 4).await;
    let plan = common::plan::TablePlan {
        source: sampled.expect("sampled").schema,
        ..case.table().clone()
    };
    let request = connector_base::ReadRequest::whole_source(&plan);
    let mut reader = case.target.read(request).await.expect("opened");
    reader.next().await.expect("read").expect("rows");
    drop(reader);
    let end = case.resolve(0, 9, None, true).await;
    end.expect("no lock should block the cleanup");
    assert_eq!(case.leftovers().await, Vec::<String>::new());
    assert_eq!(case.row_count().await, ROWS);
}
