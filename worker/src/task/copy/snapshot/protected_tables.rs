//! Reads the tables that cost an earlier snapshot as soon as a new one is open, and then unlocks
//! them. Later reads and counts of these tables use the stored results, so DDL neither waits for the
//! snapshot nor invalidates it. Tables that do not fit into the file are read like any other.

use std::collections::BTreeMap;

use async_trait::async_trait;
use common::protocol::snapshot_task::{OpenSnapshotRequest, TableCount};
use common::schema::{KeyRange, TableRef};
use connector_base::api::large_objects::{LargeObject, LargeObjectChunk, LargeObjectCursor};
use connector_base::api::snapshot::Snapshot;
use connector_base::{BatchSize, ReadRequest, Result, SourceReader};

use crate::runtime::work_unit_context::TaskContext;
use crate::task::copy::partition;
use crate::task::copy::read_ahead::{ReadAheadFile, StoredRead};
use crate::task::verify::null_counts;

struct SnapshotWithTables {
    snapshot: Box<dyn Snapshot>,
    /// Each read with its table, its ranges and whether its cells are binary.
    partitions: Vec<(TableRef, Vec<KeyRange>, bool, StoredRead)>,
    counts: BTreeMap<TableRef, (TableCount, Vec<u64>)>,
}

pub(crate) async fn read_and_unlock(
    ctx: &TaskContext,
    options: &OpenSnapshotRequest,
    mut snapshot: Box<dyn Snapshot>,
) -> Result<Box<dyn Snapshot>> {
    if options.protected.is_empty() {
        return Ok(snapshot);
    }
    let contexts = &ctx.shared.contexts;
    let current = Box::pin(contexts.fetch_current(ctx.lease.job, &ctx.job)).await?;
    let mut file = ReadAheadFile::create()?;
    let (mut partitions, mut tables) = (Vec::new(), BTreeMap::<TableRef, ReadRequest>::new());
    // A rewrite needs text, so binary partitions are read again if the file has room.
    let may_rewrite = !ctx.job.spec.target.is_archive();
    let mut reads = Vec::new();
    for is_for_rewrite in [false, true] {
        reads.extend(
            current
                .protected_partitions
                .iter()
                .map(|spec| (spec.clone(), is_for_rewrite)),
        );
    }
    for (spec, is_for_rewrite) in reads {
        let (table, ranges) = (ctx.table(spec.table)?, spec.ranges.clone());
        if is_for_rewrite && !(may_rewrite && table.binary) {
            continue;
        }
        let mut request = partition::read_request(ctx, &table, spec)?;
        let is_binary = table.binary && !is_for_rewrite;
        request.binary = is_binary;
        request.portion = BatchSize::default();
        let mut reader = snapshot.read(request).await?;
        let stored = file.store(&mut *reader).await?;
        if !stored.is_complete {
            // An unfinished read would close the session that holds the snapshot.
            while reader.next().await?.is_some() {}
            if !is_for_rewrite {
                tables.remove(&table.source.place());
            }
            break;
        }
        partitions.push((table.source.place(), ranges, is_binary, stored));
        let all_rows = null_counts::count_request(ctx.plan()?, &table);
        tables.insert(table.source.place(), all_rows);
    }
    let (names, requests): (Vec<_>, Vec<_>) = tables.into_iter().unzip();
    let counts = null_counts::count_in_snapshot(&*snapshot, requests).await?;
    snapshot.unlock_protected().await?;
    Ok(Box::new(SnapshotWithTables {
        snapshot,
        partitions,
        counts: names.into_iter().zip(counts).collect(),
    }))
}

#[async_trait]
impl Snapshot for SnapshotWithTables {
    fn sessions(&self) -> u32 {
        self.snapshot.sessions()
    }

    fn export(&self) -> Option<String> {
        self.snapshot.export()
    }

    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        let (name, mut partitions) = (request.table.place(), self.partitions.iter());
        // A table that snapshots do not cover is read twice in order to detect writes.
        let is_stable = self
            .counts
            .get(&name)
            .is_some_and(|(count, _)| count.in_snapshot);
        match partitions.find(|(table, ranges, is_binary, _)| {
            *table == name && *ranges == request.ranges && *is_binary == request.binary
        }) {
            Some((.., stored)) if is_stable => {
                let reader = stored.clone().reader(request.portion, request.room);
                Ok(Box::new(reader))
            }
            _ => self.snapshot.read(request).await,
        }
    }

    async fn count(&self, requests: &[ReadRequest]) -> Result<Vec<TableCount>> {
        let counts = self.count_with_nulls(requests).await?;
        Ok(counts.into_iter().map(|(count, _)| count).collect())
    }

    async fn count_with_nulls(
        &self,
        requests: &[ReadRequest],
    ) -> Result<Vec<(TableCount, Vec<u64>)>> {
        let stored = |request: &ReadRequest| self.counts.get(&request.table.place()).cloned();
        let mut others = requests.to_vec();
        others.retain(|request| stored(request).is_none());
        let mut counted = self.snapshot.count_with_nulls(&others).await?.into_iter();
        let count = |request| stored(request).or_else(|| counted.next());
        Ok(requests.iter().filter_map(count).collect())
    }

    async fn large_objects(
        &self,
        range: std::ops::RangeInclusive<u32>,
    ) -> Result<Vec<LargeObject>> {
        self.snapshot.large_objects(range).await
    }

    async fn read_large_objects(&self, read: LargeObjectCursor) -> Result<Vec<LargeObjectChunk>> {
        self.snapshot.read_large_objects(read).await
    }

    async fn keep_alive(&self) -> Result<()> {
        self.snapshot.keep_alive().await
    }
}
