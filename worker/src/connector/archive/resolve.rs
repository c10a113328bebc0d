//! Finalizes a backup when its job ends. First records an outcome for the open epochs of all
//! partitions. Then publishes the manifest if the job succeeded, or deletes the backup if the job
//! was cancelled.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::{self, DataObject, Kind, Manifest, Moment, SCHEMA, Source, Stored};
use common::change::Mark;
use common::code::Code;
use common::fault::Fault;
use common::id::{Millis, PartitionNo, TableNo};

use super::apply;
use super::books::{BOOKS, Books, OBJECTS, Opened, Record};
use super::bucket::Bucket;
use super::kept::Schema;
use super::noted;
use super::parent;
use super::shelf::{self, now};
use crate::connector::{Error, ResolveWork, Result};
use crate::faults;

/// Runs the resolve task of a backup job and returns the numbers of committed and aborted
/// partitions. Idempotent.
pub async fn run(archive: &Bucket, folder: Bucket, work: &ResolveWork) -> Result<(u32, u32)> {
    let books = Books(folder.clone());
    // Once the manifest exists, the job records are being deleted, so the remaining ones are
    // unreliable.
    let mut finished = if work.completes {
        shelf::finished(&folder).await?
    } else {
        None
    };
    let mut ended = (0, 0);
    if finished.is_none() && books.opened().await?.is_some() {
        match close(&books, work).await {
            Ok(closed) => ended = closed,
            // Another worker may have completed the backup and deleted the job records
            // concurrently.
            Err(error) if work.completes => {
                finished = Some(shelf::finished(&folder).await?.ok_or(error)?);
            }
            Err(error) => return Err(error),
        }
        faults::point(Fault::ResolveMidway).await?;
    }
    if !work.drop_bookkeeping {
        return Ok(ended);
    }
    if !work.completes {
        faults::point(Fault::ResolveBeforeForget).await?;
        let name = folder.name().unwrap_or_default().to_owned();
        if shelf::give_up(archive, &name, now().0).await? {
            shelf::delete(archive, &name).await?;
        }
        return faults::point(Fault::ResolveAfterForget)
            .await
            .map(|()| ended);
    }
    let manifest = match finished {
        Some(manifest) => manifest,
        None => finish(&books, work).await?,
    };
    faults::point(Fault::ResolveBeforeForget).await?;
    sweep(&folder, &manifest).await?;
    noted::forget(&folder).await?;
    faults::point(Fault::ResolveAfterForget).await?;
    Ok(ended)
}

/// Ends the open epochs of all partitions. Returns the numbers of committed and aborted partitions.
async fn close(books: &Books, work: &ResolveWork) -> Result<(u32, u32)> {
    let is_cancelled = work.drop_bookkeeping && !work.completes;
    let mut ended = (0, 0);
    for unit in &work.units {
        let closing = books.close_before(unit.partition, unit.fence, unit.decided);
        match closing.await {
            Ok(Some(_)) => ended.0 += 1,
            Ok(None) => ended.1 += 1,
            // A cancelled backup is deleted anyway, and some job records may already be gone.
            Err(error) if is_cancelled && error.failure.code == Code::ArchiveDamaged => {
                ended.1 += 1;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(ended)
}

/// Builds and publishes the manifest. Returns the stored manifest, which another worker may have
/// published first.
async fn finish(books: &Books, work: &ResolveWork) -> Result<Manifest> {
    match manifest(books, work).await {
        Ok(manifest) => shelf::publish(&books.0, &manifest).await,
        // Another worker may have published the manifest and deleted the job records concurrently.
        Err(error) => shelf::finished(&books.0).await?.ok_or(error),
    }
}

/// Returns the initial schema, updated with the final auto-increment values and schema objects,
/// which the change log does not carry.
async fn schema(books: &Books, noted: &Stored) -> Result<Schema> {
    let text = books.0.read(noted).await?;
    let mut schema = Schema::parse(&noted.path, &text)?;
    for table in &mut schema.tables {
        if table.schema.auto_increment.is_some() {
            let next = books.next(&table.folder).await?;
            table.schema.auto_increment = table.schema.auto_increment.max(next);
        }
    }
    if let Some(objects) = books.get(OBJECTS).await? {
        schema.objects = objects;
    }
    Ok(schema)
}

/// Builds the error for a missing job record. Ignoring the record would silently omit rows from the
/// backup.
fn lost(books: &Books, note: &str) -> Error {
    let what = format!(
        "cannot complete the backup: job record {}/{note} is missing. Check the bucket for a \
         lifecycle rule that expires objects, then cancel this job and create a new backup",
        books.0.url()
    );
    Error::permanent(Code::ArchiveDamaged, what)
}

/// Returns the merged files of a table that changed during the copy. Fails if no merge is recorded.
pub async fn merged(books: &Books, table: &str) -> Result<Vec<DataObject>> {
    let noted = books.merged(table).await?;
    noted.ok_or_else(|| lost(books, &format!("{BOOKS}/merged/{table}")))
}

/// Returns the commit records of all partitions. Fails if any is missing.
async fn committed(books: &Books, partitions: u32) -> Result<Vec<(PartitionNo, Record)>> {
    let committed = books.committed().await?;
    // Partitions are numbered consecutively and are all committed by now. If the job gives no
    // count, the data files show the highest number.
    let numbers: BTreeSet<u32> = committed.iter().map(|(no, _)| no.0).collect();
    let written = books.last_written().await?.map(|no| no.0);
    let last = numbers.last().copied().max(written);
    let end = last.map_or(0, |last| last + 1).max(partitions);
    match (0..end).find(|no| !numbers.contains(no)) {
        Some(missing) => Err(lost(books, &format!("job/{missing:05}-e*.ended"))),
        None => Ok(committed),
    }
}

/// Returns the data files of each table: the merged files if it changed during the copy, otherwise
/// the copied files.
async fn rows(
    books: &Books,
    schema: &Schema,
    mark: Option<&Mark>,
    partitions: u32,
) -> Result<Vec<Vec<DataObject>>> {
    let mut copied: BTreeMap<String, Vec<DataObject>> = BTreeMap::new();
    for (_, record) in committed(books, partitions).await? {
        let objects = copied.entry(record.table).or_default();
        objects.extend(record.objects);
    }
    let mut rows = Vec::with_capacity(schema.tables.len());
    for (no, table) in (0u32..).map(TableNo).zip(&schema.tables) {
        let copied = copied.remove(&table.folder).unwrap_or_default();
        rows.push(if mark.is_some_and(|mark| mark.touched.contains(&no)) {
            merged(books, &table.folder).await?
        } else {
            copied
        });
    }
    Ok(rows)
}

/// The kind of a backup, the files of each table, and the list of its transactions.
type Contents = (Kind, Vec<Vec<DataObject>>, Vec<DataObject>);

async fn contents(
    books: &Books,
    schema: &Schema,
    (opened, mark): (&Opened, Option<&Mark>),
    partitions: u32,
) -> Result<Contents> {
    if opened.parent.is_none() {
        let rows = rows(books, schema, mark, partitions).await?;
        return Ok((Kind::Full, rows, Vec::new()));
    }
    let mut journaled = apply::journaled(books).await?;
    let tables = (0..schema.tables.len() as u32).map(TableNo);
    let objects = tables.map(|no| journaled.tables.remove(&no).unwrap_or_default());
    let objects = objects.collect();
    Ok((Kind::Incremental, objects, journaled.transactions))
}

/// Returns the time, by the source's clock, up to which the backup contains all transactions.
fn until(kind: Kind, mark: &Mark) -> Option<Moment> {
    let clock = mark.clock?;
    Some(Moment(match kind {
        // No change in the backup is later than this.
        Kind::Full => clock.max(mark.committed_at),
        // Some change logs have one-second timestamps, and more transactions may commit within the
        // last second.
        Kind::Incremental => Millis((clock.0 / 1_000 * 1_000).saturating_sub(1)),
    }))
}

async fn manifest(books: &Books, work: &ResolveWork) -> Result<Manifest> {
    let Some(opened) = books.opened().await? else {
        return Err(lost(books, "job/open"));
    };
    let schema = schema(books, &opened.schema).await?;
    // Include the epoch: an interrupted attempt may have left a schema file with different
    // ciphertext.
    let path = match work.epoch.0 {
        0 | 1 => SCHEMA.to_owned(),
        epoch => format!("schema-{epoch}.json"),
    };
    let mark = apply::mark(books).await?;
    let known = (&opened, mark.as_ref());
    let (kind, objects, transactions) = contents(books, &schema, known, work.partitions).await?;
    let stored = books.0.write(&path, schema.to_text()?.into()).await?;
    let tables = schema.tables.iter().zip(objects);
    let tables = tables.map(|(table, objects)| archive::Table {
        name: table.schema.full_name(),
        rows: objects.iter().map(|object| object.rows).sum(),
        objects,
    });
    let until = mark.as_ref().and_then(|mark| until(kind, mark));
    let (identity, to) = mark.map_or((None, None), |mark| (mark.identity, Some(mark.position)));
    let manifest = Manifest {
        format: kind.format(),
        sterna: env!("CARGO_PKG_VERSION").to_owned(),
        kind,
        parent: opened.parent,
        job: work.job.to_string(),
        began: opened.began,
        ended: now(),
        source: Source {
            engine: schema.engine,
            version: schema.version.clone(),
            identity,
            database: opened.database,
            scope: opened.scope,
        },
        from: None,
        to,
        until,
        schema: stored,
        tables: tables.collect(),
        transactions,
        notes: Vec::new(),
    };
    parent::fitted(&books.0, manifest).await
}

/// Deletes files that the manifest does not list, such as those of aborted epochs.
async fn sweep(folder: &Bucket, manifest: &Manifest) -> Result<()> {
    let strays = shelf::strays(folder, manifest).await?.into_iter();
    folder
        .remove(strays.map(|entry| entry.path).collect())
        .await
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use common::digest::Digest;
    use common::epoch::Epoch;
    use common::id::{JobUid, TaskNo};
    use common::plan::Loaded;
    use common::schema::{CellForm, Engine};

    use super::super::kept::Table;
    use super::*;
    use crate::connector::{ApplyWork, Current, TargetApplier};

    fn work() -> ResolveWork {
        ResolveWork {
            job: JobUid("1".to_owned()),
            task: TaskNo(0),
            epoch: Epoch(2),
            units: Vec::new(),
            drop_bookkeeping: true,
            completes: true,
            partitions: 0,
        }
    }

    #[test]
    fn a_backup_reaches_from_all_that_was_committed_to_its_last_transaction() {
        let mark = Mark {
            clock: Some(Millis(7_100)),
            committed_at: Millis(7_200),
            ..Mark::default()
        };
        let full = until(Kind::Full, &mark);
        assert_eq!(full, Some(Moment(Millis(7_200))));
        let incremental = until(Kind::Incremental, &mark);
        assert_eq!(incremental, Some(Moment(Millis(6_999))));
    }

    #[tokio::test]
    async fn a_backup_is_not_finished_without_the_notes_of_every_partition() {
        let place = tempfile::tempdir().expect("a folder");
        let archive = Bucket::in_folder(place.path());
        let folder = archive.within("2026-12-18T170000Z-00000001");
        let lost = run(&archive, folder.clone(), &work()).await;
        let lost = lost.expect_err("no job records exist");
        assert_eq!(lost.failure.code, Code::ArchiveDamaged);

        let noted = Schema {
            engine: Engine::Sqlite,
            version: "3".to_owned(),
            default_schema: None,
            tables: Vec::new(),
            objects: Vec::new(),
        };
        let text = Bytes::from(noted.to_text().expect("a text"));
        let schema = folder.write("job/schema-1.json", text).await;
        let opened = Opened {
            schema: schema.expect("written"),
            began: Moment::default(),
            parent: None,
            database: None,
            scope: None,
        };
        let books = Books(folder.clone());
        books.open(&opened).await.expect("noted");
        let record = Record {
            table: "t".to_owned(),
            loaded: Loaded::default(),
            objects: Vec::new(),
            snapshot: None,
        };
        let rows = folder.write("data/t/00002-e1-0.parquet", Bytes::from_static(b"rows"));
        rows.await.expect("written");
        for partition in [1, 0, 2].map(PartitionNo) {
            let prepared = books.prepare(partition, Epoch(1), &record).await;
            prepared.expect("prepared");
            let committed = books.commit(partition, Epoch(1)).await;
            committed.expect("committed");
            let ended = run(&archive, folder.clone(), &work()).await;
            assert_eq!(ended.is_ok(), partition == PartitionNo(2), "{ended:?}");
        }
    }

    /// Creates a backup that is ready to finalize, with one table and one empty committed
    /// partition.
    async fn ready(folder: &Bucket) -> Books {
        let table = Table {
            folder: "t".to_owned(),
            form: CellForm::Native,
            schema: serde_json::from_value(serde_json::json!({
                "name": "t", "columns": [], "primary_key": [], "indexes": [], "foreign_keys": [],
                "auto_increment": null, "rows_estimate": 0, "bytes_estimate": 0
            }))
            .expect("a table"),
        };
        let noted = Schema {
            engine: Engine::Sqlite,
            version: "3".to_owned(),
            default_schema: None,
            tables: vec![table],
            objects: Vec::new(),
        };
        let text = Bytes::from(noted.to_text().expect("a text"));
        let schema = folder.write("job/schema-1.json", text).await;
        let opened = Opened {
            schema: schema.expect("written"),
            began: Moment::default(),
            parent: None,
            database: None,
            scope: None,
        };
        let books = Books(folder.clone());
        books.open(&opened).await.expect("noted");
        let record = Record {
            table: "t".to_owned(),
            loaded: Loaded::default(),
            objects: Vec::new(),
            snapshot: None,
        };
        let (partition, epoch) = (PartitionNo(0), Epoch(1));
        let prepared = books.prepare(partition, epoch, &record).await;
        prepared.expect("prepared");
        books.commit(partition, epoch).await.expect("committed");
        books
    }

    #[tokio::test]
    async fn a_partition_that_left_nothing_behind_is_missed_too() {
        let place = tempfile::tempdir().expect("a folder");
        let archive = Bucket::in_folder(place.path());
        let folder = archive.within("2026-12-18T170000Z-00000001");
        ready(&folder).await;
        for (partitions, is_whole) in [(2, false), (1, true)] {
            let work = ResolveWork {
                partitions,
                ..work()
            };
            let ended = run(&archive, folder.clone(), &work).await;
            assert_eq!(ended.is_ok(), is_whole, "{ended:?}");
        }
    }

    #[tokio::test]
    async fn a_table_that_was_written_to_is_not_kept_as_it_was_copied() {
        let place = tempfile::tempdir().expect("a folder");
        let archive = Bucket::in_folder(place.path());
        let folder = archive.within("2026-12-18T170000Z-00000001");
        let books = ready(&folder).await;
        let replay = ApplyWork {
            job: work().job,
            task: TaskNo(1),
            epoch: Epoch(1),
            lane: 0,
            tables: Vec::new(),
            current: Current::always(),
        };
        let mut replay = apply::Applier::new(books.clone(), replay, Engine::Sqlite);
        replay.begin().await.expect("the first applier starts");
        let mark = Mark {
            touched: BTreeSet::from([TableNo(0)]),
            ..Mark::default()
        };
        let mark = serde_json::to_string(&mark).expect("a text");
        replay.commit(&[(0, mark)]).await.expect("committed");
        let lost = run(&archive, folder.clone(), &work()).await;
        let lost = lost.expect_err("no merge is recorded").failure;
        assert!(lost.what.contains("job/merged/t"), "{lost}");
        books.note_merged("t", &[]).await.expect("noted");
        run(&archive, folder, &work()).await.expect("the backup completes");
    }

    /// Simulates a worker that died while deleting the job records. The remaining records describe
    /// an empty backup.
    #[tokio::test]
    async fn a_whole_backup_keeps_its_rows_whatever_is_left_of_the_notes() {
        let place = tempfile::tempdir().expect("a folder");
        let archive = Bucket::in_folder(place.path());
        let folder = archive.within("2026-12-18T170000Z-00000001");
        let noted = Schema {
            engine: Engine::Sqlite,
            version: "3".to_owned(),
            default_schema: None,
            tables: Vec::new(),
            objects: Vec::new(),
        };
        let text = Bytes::from(noted.to_text().expect("a text"));
        let schema = folder.write(SCHEMA, text.clone()).await.expect("written");
        let rows = folder.write("data/t/00000-e1-0.parquet", Bytes::from_static(b"rows"));
        let object = DataObject {
            stored: rows.await.expect("written"),
            rows: 1,
            digest: Digest::default(),
            exact: 0,
        };
        let manifest = Manifest {
            format: Kind::Full.format(),
            sterna: "0".to_owned(),
            kind: Kind::Full,
            parent: None,
            job: work().job.to_string(),
            began: Moment::default(),
            ended: Moment::default(),
            source: Source {
                engine: Engine::Sqlite,
                version: "3".to_owned(),
                identity: None,
                database: None,
                scope: None,
            },
            from: None,
            to: None,
            until: None,
            schema,
            tables: vec![archive::Table {
                name: "t".to_owned(),
                rows: 1,
                objects: vec![object.clone()],
            }],
            transactions: Vec::new(),
            notes: Vec::new(),
        };
        let whole = shelf::publish(&folder, &manifest).await.expect("whole");
        let books = Books(folder.clone());
        let opened = Opened {
            schema: folder
                .write("job/schema-1.json", text)
                .await
                .expect("written"),
            began: Moment::default(),
            parent: None,
            database: None,
            scope: None,
        };
        books.open(&opened).await.expect("noted");

        // A stale worker that reads the leftover records receives the published manifest.
        let late = finish(&books, &work()).await.expect("the backup is complete");
        assert_eq!(late, whole);
        let ended = run(&archive, folder.clone(), &work()).await;
        assert_eq!(ended.expect("repeatable"), (0, 0));
        assert_eq!(folder.read(&object.stored).await.expect("there"), "rows");
        assert_eq!(books.opened().await.expect("asked"), None);
    }
}
