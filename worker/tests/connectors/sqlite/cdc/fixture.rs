//! A fixture for CDC between two SQLite files.

use std::path::Path;

use common::cdc::FollowMode;
use common::plan::TablePlan;

use crate::conformance::backend::ScratchDatabase;
use crate::conformance::fixture::ConformanceFixture;
use crate::conformance::test_replicator::CdcPair;
use crate::sqlite::conformance_backend::SqliteBackend;
use crate::sqlite::support::*;

/// Establishes the start position and copies the source. Calls `meanwhile` before copying each
/// table.
pub async fn initial_copy(
    from: &Path,
    to: &Path,
    meanwhile: impl AsyncFnMut(&ConformanceFixture<'static>),
) -> CdcPair<'static> {
    let mut spec = spec(from, &format!("sqlite:{}", to.display()));
    spec.follow = FollowMode::Live;
    let [from, to] = [from, to].map(|path| ScratchDatabase::from_url(endpoint(path).url));
    CdcPair::initial_copy(
        ConformanceFixture::between(&SqliteBackend, from, to, spec).await,
        meanwhile,
    )
    .await
}

/// Asserts that both files have the same rows in every table.
pub async fn assert_equal(from: &Path, to: &Path, plans: &[TablePlan]) {
    for plan in plans {
        let (source, target) = (dump(from, &plan.source).await, dump(to, &plan.source).await);
        if source == target {
            continue;
        }
        let missing: Vec<_> = source
            .iter()
            .filter(|row| !target.contains(row))
            .take(5)
            .collect();
        let extra: Vec<_> = target
            .iter()
            .filter(|row| !source.contains(row))
            .take(5)
            .collect();
        panic!(
            "{}: {} rows and {}; missing {missing:?}, extra {extra:?}",
            plan.source.name,
            source.len(),
            target.len()
        );
    }
}
