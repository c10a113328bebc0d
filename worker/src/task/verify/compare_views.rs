//! Compares the rows of translated views on both sides, and drops a translation that is wrong.
//!
//! Different rows do not prove that: the source may be ahead of the target, and rules may filter or
//! mask data. A view is wrong only if the columns that it reads are equal on both sides, and it
//! returns the same differing rows before and after that check. In every other case it stays on the
//! target as unverified.

use std::collections::BTreeSet;
use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::base::limits::SINGLE_VIEW_COMPARISON_MS;
use common::plan::objects::{self, ComparedRelation, Porting, ViewComparison};
use common::protocol::task::TaskResult;
use common::schema::ported_object::{ObjectStatus, PortState, PortedObject};
use common::spec::job::JobPurpose;
use common::throttle::MonitoredSide;
use common::verify::view_digest::{RowMatch, ViewDigest};
use connector_base::{Error, ReadRequest, Result};
use tokio::time::{Instant, timeout_at};

use super::throttled_range_reader::RangeScan;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::copy::transforming_reader::compile_transform;
use crate::task::schema::port_objects::{self, KEPT, describe_error};

enum Verdict {
    Equal,
    Wrong(String),
    Inconclusive(String),
}

/// Compares the views that are in one of `states`, for at most `limit_ms`.
pub(crate) async fn run(
    ctx: &TaskContext,
    states: &[PortState],
    limit_ms: u64,
) -> Result<TaskResult> {
    let end = Instant::now() + Duration::from_millis(limit_ms);
    let plan = ctx.plan()?;
    let porting = objects::port_objects(plan, &ctx.job.spec);
    let steps = porting
        .steps
        .iter()
        .enumerate()
        .filter(|(_, step)| states.contains(&step.object.state));
    let mut views =
        Vec::from_iter(steps.filter_map(|(position, step)| {
            Some((position, step.object, step.comparison.as_ref()?))
        }));
    // A huge view must not use up the time of the small ones.
    views.sort_by_key(|(.., comparison)| comparison.input_bytes(plan));
    let (mut statuses, mut wrong) = (Vec::new(), Vec::new());
    for (position, object, comparison) in views {
        let deadline = end.min(Instant::now() + Duration::from_millis(SINGLE_VIEW_COMPARISON_MS));
        let verdict = ViewReader { ctx, deadline }.judge_in_time(comparison).await;
        if let (Verdict::Wrong(reason), PortState::Unverified) = (&verdict, object.state) {
            wrong.push((position, reason.clone()));
        }
        statuses.push(to_status(object, comparison, verdict));
    }
    if !wrong.is_empty() && ctx.job.spec.moves_rows() {
        statuses.extend(drop_wrong_views(ctx, &porting, wrong).await?);
    }
    Ok(TaskResult::Ported(statuses))
}

fn to_status(object: &PortedObject, comparison: &ViewComparison, verdict: Verdict) -> ObjectStatus {
    let (state, detail) = match (verdict, object.state) {
        (Verdict::Equal, PortState::Kept) => (
            PortState::Kept,
            format!("{KEPT}, and returns the same rows"),
        ),
        (Verdict::Inconclusive(reason), PortState::Kept) => (
            PortState::Kept,
            format!("{KEPT}, and is NOT verified: {reason}"),
        ),
        (Verdict::Wrong(reason), PortState::Kept) => {
            (PortState::Different, format!("{KEPT}, but {reason}"))
        }
        (Verdict::Equal, _) => (PortState::Verified, comparison.caveats.join("; ")),
        (Verdict::Inconclusive(reason), _) => {
            return ObjectStatus::unverified(&object.source, &reason);
        }
        (Verdict::Wrong(reason), _) => (
            PortState::Different,
            format!("exists on the target, but {reason}"),
        ),
    };
    ObjectStatus::new(&object.source, state, detail)
}

/// Drops each wrong view with the translated views that read it, and returns their statuses.
async fn drop_wrong_views(
    ctx: &TaskContext,
    porting: &Porting<'_>,
    mut wrong: Vec<(usize, String)>,
) -> Result<Vec<ObjectStatus>> {
    let mut editor = port_objects::open_editor(ctx).await?;
    let mut statuses = Vec::new();
    // The last status counts, so the innermost wrong view is named as the cause.
    wrong.sort_unstable_by(|left, right| right.cmp(left));
    for (root, reason) in wrong {
        let positions = porting.with_dependents(BTreeSet::from([root]));
        let targets = Vec::from_iter(
            positions
                .iter()
                .map(|position| &porting.steps[*position].target),
        );
        let remaining = editor.remove_own(&targets).await?;
        let indirect = objects::dependency_reason(&porting.steps[root].object.source);
        for (_, position) in positions
            .into_iter()
            .enumerate()
            .filter(|(at, _)| !remaining.contains(at))
        {
            let reason = if position == root { &reason } else { &indirect };
            statuses.push(ObjectStatus::omitted(
                &porting.steps[position].object.source,
                reason,
            ));
        }
    }
    Ok(statuses)
}

/// Reads the relations of one comparison.
struct ViewReader<'a> {
    ctx: &'a TaskContext,
    deadline: Instant,
}

impl ViewReader<'_> {
    async fn judge_in_time(&self, comparison: &ViewComparison) -> Verdict {
        let (mut finding, mut is_retry) = (String::new(), false);
        while Instant::now() < self.deadline {
            match timeout_at(
                self.deadline,
                Box::pin(self.judge(comparison, &mut finding)),
            )
            .await
            {
                Ok(Ok(verdict)) => return verdict,
                Ok(Err(error)) if is_retry || error.class != ErrorClass::Transient => {
                    return Verdict::Inconclusive(describe_error(
                        &format!("{finding}the comparison failed"),
                        error,
                    ));
                }
                Ok(Err(_)) | Err(_) => is_retry = true,
            }
        }
        Verdict::Inconclusive(format!("{finding}the comparison reached its time limit"))
    }

    /// Compares a view. Sets `finding` once a difference is known, in case its cause is never found.
    async fn judge(&self, comparison: &ViewComparison, finding: &mut String) -> Result<Verdict> {
        let (at_source, at_target) = match self.read_both(&comparison.view).await {
            (Ok(_), Err(error))
                if error.class == ErrorClass::Permanent
                    && error.failure.code == Code::SourceFailed =>
            {
                return Ok(Verdict::Wrong(describe_error(
                    "its query fails on the target",
                    error,
                )));
            }
            (at_source, at_target) => (at_source?, at_target?),
        };
        let difference = format!(
            "its rows differ ({} on the source, {} on the target)",
            at_source.rows(),
            at_target.rows()
        );
        let inconclusive =
            |cause: &str| Ok(Verdict::Inconclusive(format!("{difference}, {cause}")));
        match at_source.compare(&at_target) {
            RowMatch::Equal => return Ok(Verdict::Equal),
            RowMatch::Undecided => return inconclusive("possibly only by rounding"),
            RowMatch::Different if comparison.is_volatile => {
                return inconclusive("but they depend on the time or on random numbers");
            }
            RowMatch::Different => {
                *finding = format!("{difference}, and before the cause was found, ")
            }
        }
        let different_input = self.find_different_input(comparison).await?;
        let (source_again, target_again) = self.read_both(&comparison.view).await;
        let (source_again, target_again) = (source_again?, target_again?);
        let is_equal = |left: &ViewDigest, right| left.compare(right) == RowMatch::Equal;
        if is_equal(&source_again, &target_again) {
            Ok(Verdict::Equal)
        } else if let Some(table) = different_input {
            inconclusive(&format!(
                "but so does table {table}, for example because of later writes or the job's rules"
            ))
        } else if is_equal(&at_source, &source_again) && is_equal(&at_target, &target_again) {
            Ok(Verdict::Wrong(difference))
        } else {
            inconclusive("but they changed during the comparison")
        }
    }

    async fn find_different_input(&self, comparison: &ViewComparison) -> Result<Option<String>> {
        for table in comparison.inputs(self.ctx.plan()?) {
            let (at_source, at_target) = self.read_both(&table).await;
            if at_source?.compare(&at_target?) != RowMatch::Equal {
                return Ok(Some(table.plan.source.full_name()));
            }
        }
        Ok(None)
    }

    async fn read_both(
        &self,
        relation: &ComparedRelation,
    ) -> (Result<ViewDigest>, Result<ViewDigest>) {
        tokio::join!(
            self.read(relation, MonitoredSide::Source),
            self.read(relation, MonitoredSide::Target)
        )
    }

    async fn read(&self, relation: &ComparedRelation, side: MonitoredSide) -> Result<ViewDigest> {
        let (ctx, table) = (self.ctx, &relation.plan);
        let (connector, mut request) = match side {
            MonitoredSide::Source => (ctx.source()?, ReadRequest::whole_source(table)),
            MonitoredSide::Target => (ctx.target()?, ReadRequest::target(table)),
        };
        request.portion = ctx.throttle.batch_size.clone();
        let rate = match &ctx.job.spec.purpose {
            JobPurpose::Verify(options) => options.rows_per_second,
            _ => None,
        };
        // The server's limit ends an abandoned query, so it comes after the client's.
        let limit =
            self.deadline.saturating_duration_since(Instant::now()) + Duration::from_secs(1);
        let mut scan =
            RangeScan::open(ctx, side, rate, connector.read_view(request, limit)).await?;
        let mut digest = ViewDigest::new(&table.rows().columns, &relation.columns);
        let mut transform =
            compile_transform(ctx, table)?.filter(|_| side == MonitoredSide::Source);
        while let Some(mut batch) = scan.next_batch().await? {
            if let Some(transform) = &mut transform {
                batch = transform.apply(batch).map_err(Error::refused)?;
            }
            digest.add(&batch);
            let (rows, bytes) = (batch.rows() as u64, batch.bytes() as u64);
            ctx.meter.add_rows(rows, bytes);
            scan.record(rows, bytes).await?;
            scan.throttle(rows, bytes).await;
        }
        Ok(digest)
    }
}
