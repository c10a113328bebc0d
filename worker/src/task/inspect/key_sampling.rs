//! Samples the keys of source tables, several tables at a time, to split them into key ranges.

use common::base::fault_injection::Fault;
use common::base::limits;
use common::plan::{buckets_wanted, thin_bounds};
use common::schema::{EndpointFacts, InspectedTable, KeySample, TableSchema};
use common::spec::job::{FollowMode, JobPurpose, JobSpec};
use connector_base::shared::fault_injection;
use connector_base::{Connector, Error, Result};
use futures::future::{Either, select};
use futures::stream::{self, StreamExt, TryStreamExt};

/// Runs two futures concurrently. An error from `first` takes precedence and is returned without
/// waiting for `other`.
pub(crate) async fn try_join_prioritized<A, B>(
    first: impl Future<Output = Result<A>> + Unpin,
    other: impl Future<Output = Result<B>> + Unpin,
) -> Result<(A, B)> {
    match select(first, other).await {
        Either::Left((first, other)) => {
            let first = first?;
            Ok((first, other.await?))
        }
        Either::Right((other, first)) => Ok((first.await?, other?)),
    }
}

/// Returns whether the job needs no key samples, because it copies nothing or is a repair with
/// given ranges.
fn skips_sampling(spec: &JobSpec) -> bool {
    !spec.copies() || spec.repair().is_some()
}

/// Adds the heap layout of a large table that the job copies, from which the planner may choose page
/// ranges.
async fn with_heap_layout(
    source: &dyn Connector,
    mut table: InspectedTable,
    spec: &JobSpec,
) -> Result<InspectedTable> {
    if spec.moves_rows()
        && spec.copies()
        && table.schema.bytes_estimate >= spec.split_bytes_min
        && let Some(heap) = source.queries().heap_layout(&table).await?
        && !needs_own_snapshot(source, &table.schema, spec).await?
    {
        table.key.heap = Some(heap);
    }
    Ok(table)
}

/// Returns whether a table may have no key and is followed on a standby, which can tell the log
/// position of a snapshot only to the session that takes it.
async fn needs_own_snapshot(
    source: &dyn Connector,
    table: &TableSchema,
    spec: &JobSpec,
) -> Result<bool> {
    let may_lack_key = table.change_key().is_empty() || spec.rule_of(table).is_some();
    // CDC from a standby requires a publication.
    Ok(may_lack_key && spec.publication.is_some() && !source.identity().await?.upstream.is_empty())
}

pub(crate) async fn sample_tables(
    source: &dyn Connector,
    mut tables: Vec<TableSchema>,
    spec: &JobSpec,
    slots: u32,
    target: &EndpointFacts,
) -> Result<Vec<InspectedTable>> {
    // The planner makes partitions for this many writers. With buckets for any other number, some
    // partitions would be twice as large as the rest.
    let writers = match spec.purpose {
        JobPurpose::Assess => slots,
        _ => slots.min(target.writers_max),
    };
    if !skips_sampling(spec) {
        source
            .queries()
            .correct_size_estimates(&mut tables, spec.split_bytes_min)
            .await?;
    }
    let sampling = tables
        .into_iter()
        .enumerate()
        .map(|(index, table)| async move {
            let sampled = match buckets_wanted(table.bytes_estimate, spec, writers) {
                // No bounds are needed for a single bucket or for a table that is not copied.
                buckets if buckets <= 1 || skips_sampling(spec) => InspectedTable {
                    schema: table,
                    key: KeySample::default(),
                },
                buckets if matches!(spec.follow, FollowMode::Live | FollowMode::PointInTime) => {
                    source.sample_busy(table, buckets).await?
                }
                buckets => source.sample(table, buckets).await?,
            };
            let sampled = with_heap_layout(source, sampled, spec).await?;
            fault_injection::point(Fault::InspectMidSample).await?;
            Ok::<_, Error>((index, sampled))
        });
    // In order, finished small tables would occupy the buffer behind each large one.
    let connections = slots.min(spec.parallel.max_source_connections.unwrap_or(u32::MAX));
    let at_once = (connections as usize).clamp(1, limits::SAMPLES_AT_ONCE);
    let mut sampled: Vec<_> = stream::iter(sampling)
        .buffer_unordered(at_once)
        .try_collect()
        .await?;
    sampled.sort_unstable_by_key(|(index, _)| *index);
    let mut tables: Vec<InspectedTable> = sampled.into_iter().map(|(_, table)| table).collect();
    thin_bounds(&mut tables);
    Ok(tables)
}
