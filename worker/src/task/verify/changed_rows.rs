//! Finds the rows of a range that need a comparison after CDC; see [`common::verify::changed_rows`].
//!
//! 1. One scan of each side lists the changed keys, and sums the hashes of the others.
//! 2. Each side subtracts the keys that only the other has changed.
//! 3. The target subtracts the keys that the change log deletes after the target's position.
//!
//! The sums must then be equal, so a wrong or incomplete log only causes a full comparison.

use std::collections::BTreeSet;

use common::base::error_code::ErrorClass;
use common::base::id::TableNo;
use common::cdc::StartPosition;
use common::schema::WriteCounters;
use common::throttle::MonitoredSide::{self, Source, Target};
use common::verify::changed_rows::{RowVersions, explain_surplus, is_eligible};
use connector_base::shared::read::row_versions::RowVersionScanner;
use connector_base::{Error, ReadRequest, Result, Role};
use tokio::time::Instant;

use super::in_flight_changes;
use super::range_hashing::RangeReader;
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;

/// The division of a range into equal rows and rows to compare.
pub(super) struct ChangedRows {
    pub equal_rows: u64,
    /// The number of all rows on the target.
    pub target_rows: u64,
    /// The conditions for the rows to compare on source and target, if there are any.
    pub conditions: Option<[String; 2]>,
}

/// Returns the horizon for a read-back that is about to start, unless it is known to be useless.
pub(crate) async fn target_horizon(
    ctx: &TaskContext,
    no: TableNo,
    source_horizon: &WriteCounters,
    is_source_busy: bool,
) -> Result<Option<WriteCounters>> {
    let (source, target, table) = (ctx.source()?, ctx.target()?, ctx.table(no)?);
    let (Some(at_source), Some(at_target)) = (
        source.queries().row_versions(),
        target.queries().row_versions(),
    ) else {
        return Ok(None);
    };
    if !is_eligible(ctx.plan()?, &ctx.job.spec, &table) {
        return Ok(None);
    }
    if is_source_busy {
        let no_rows = ReadRequest::whole_source(&table).matching(Some("false".to_owned()));
        let trial = at_source
            .scan_versions(Role::Source, source_horizon, &no_rows)
            .await;
        if unless_rejected(trial)?.is_none() {
            return Ok(None);
        }
    }
    unless_rejected(at_target.target_horizon().await.map_err(Error::of_target))
}

/// If the table was altered or dropped, the full comparison gives the better explanation.
fn unless_rejected<T>(result: Result<Option<T>>) -> Result<Option<T>> {
    match result {
        Err(error) if error.class == ErrorClass::Permanent => {
            tracing::info!(%error, "cannot read row versions");
            Ok(None)
        }
        result => result,
    }
}

/// Returns `None` if all rows must be compared.
pub(super) async fn find(
    range: &RangeReader<'_>,
    no: TableNo,
    at: &StartPosition,
) -> Result<Option<ChangedRows>> {
    let ctx = range.ctx;
    if !is_eligible(ctx.plan()?, &ctx.job.spec, &range.table) {
        return Ok(None);
    }
    let fetching = Box::pin(ctx.shared.contexts.fetch_current(ctx.lease.job, &ctx.job));
    let horizons = fetching.await?.row_horizons.remove(&no);
    let (source, target) = (ctx.source()?, ctx.target()?);
    let (Some(horizons), Some(at_source), Some(at_target)) = (
        horizons,
        source.queries().row_versions(),
        target.queries().row_versions(),
    ) else {
        return Ok(None);
    };
    let search = VersionSearch {
        range,
        scanners: [at_source, at_target],
        horizons: horizons.into(),
    };
    unless_rejected(Box::pin(search.run(no, at)).await)
}

/// The arrays are indexed by side.
struct VersionSearch<'a> {
    range: &'a RangeReader<'a>,
    scanners: [&'a dyn RowVersionScanner; 2],
    horizons: [WriteCounters; 2],
}

impl VersionSearch<'_> {
    async fn run(&self, no: TableNo, at: &StartPosition) -> Result<Option<ChangedRows>> {
        let scans = tokio::try_join!(
            Box::pin(self.scan(Source, None)),
            Box::pin(self.scan(Target, None))
        )?;
        let (Some(source), Some(target)) = scans else {
            return Ok(None);
        };
        let target_rows = target.unchanged.rows + target.changed_keys.len() as u64;
        let mut keys = &source.changed_keys | &target.changed_keys;
        let (Some(stale_source), Some(stale_target)) = (
            self.scan_keys(Source, &keys - &source.changed_keys).await?,
            self.scan_keys(Target, &keys - &target.changed_keys).await?,
        ) else {
            return Ok(None);
        };
        let equal = source.unchanged - stale_source.unchanged;
        let at_target = target.unchanged - stale_target.unchanged;
        if at_target.rows > equal.rows {
            let mut deleted =
                Box::pin(in_flight_changes::deleted_keys(self.range.ctx, no, at)).await?;
            deleted.retain(|key| !keys.contains(key));
            let candidates = BTreeSet::from_iter(deleted.clone());
            let found = self
                .scan_keys(Target, candidates)
                .await?
                .unwrap_or_default();
            match explain_surplus(at_target - equal, deleted, found.unchanged_keys) {
                Some(deleted) => keys.extend(deleted),
                None => return Ok(None),
            }
        } else if at_target != equal {
            return Ok(None);
        }
        Ok(Some(ChangedRows {
            equal_rows: equal.rows,
            target_rows,
            conditions: (!keys.is_empty())
                .then(|| [Source, Target].map(|side| self.key_condition(side, &keys))),
        }))
    }

    fn key_condition(&self, side: MonitoredSide, keys: &BTreeSet<String>) -> String {
        let tables = [&self.range.table.source, &self.range.table.target];
        self.scanners[side as usize].key_condition(tables[side as usize], keys)
    }

    async fn scan_keys(
        &self,
        side: MonitoredSide,
        keys: BTreeSet<String>,
    ) -> Result<Option<RowVersions>> {
        if keys.is_empty() {
            return Ok(Some(RowVersions::default()));
        }
        Box::pin(self.scan(side, Some(self.key_condition(side, &keys)))).await
    }

    async fn scan(
        &self,
        side: MonitoredSide,
        condition: Option<String>,
    ) -> Result<Option<RowVersions>> {
        let (ctx, at, started) = (self.range.ctx, side as usize, Instant::now());
        let (role, wait) = match side {
            Source => (Role::Source, WaitOn::Source),
            Target => (Role::Target, WaitOn::Target),
        };
        let request = self.range.unfiltered_request(side).matching(condition);
        let scanning = self.scanners[at].scan_versions(role, &self.horizons[at], &request);
        let found = ctx.meter.timed(wait, scanning).await;
        ctx.wait_for_throttle(started.elapsed(), &[side], (0, 0))
            .await;
        found.map_err(|error| {
            if side == Target {
                error.of_target()
            } else {
                error
            }
        })
    }
}
