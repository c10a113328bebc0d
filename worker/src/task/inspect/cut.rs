//! How the source's tables are cut, asked of several at a time and beside other questions.

use common::fault::Fault;
use common::job::{FollowMode, JobSpec, Purpose};
use common::limits;
use common::plan::{buckets_wanted, thin};
use common::schema::{InspectedTable, KeySample, TableSchema};
use futures::future::{Either, select};
use futures::stream::{self, StreamExt, TryStreamExt};

use crate::connector::{Connector, Error, Result};
use crate::faults;

/// Asks both at once. What `first` finds in the way is said before anything of `other`, and without waiting for it.
pub async fn with<A, B>(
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

/// A job that copies nothing, or brings its ranges along.
fn is_not_cut(spec: &JobSpec) -> bool {
    !spec.copies() || matches!(spec.purpose, Purpose::Repair(_))
}

pub async fn sample(
    source: &dyn Connector,
    tables: Vec<TableSchema>,
    spec: &JobSpec,
    slots: u32,
) -> Result<Vec<InspectedTable>> {
    let sampling = tables.into_iter().map(|table| async move {
        let sampled = match buckets_wanted(table.bytes_estimate, spec, slots) {
            // One bucket needs no bound, nor does a table that isn't copied.
            buckets if buckets <= 1 || is_not_cut(spec) => InspectedTable {
                schema: table,
                key: KeySample::default(),
            },
            buckets if matches!(spec.follow, FollowMode::Live | FollowMode::PointInTime) => {
                source.sample_living(table, buckets).await?
            }
            buckets => source.sample(table, buckets).await?,
        };
        faults::point(Fault::InspectMidSample).await?;
        Ok::<InspectedTable, Error>(sampled)
    });
    let sampled = stream::iter(sampling).buffered(limits::SAMPLES_AT_ONCE);
    let mut tables: Vec<InspectedTable> = sampled.try_collect().await?;
    thin(&mut tables);
    Ok(tables)
}
