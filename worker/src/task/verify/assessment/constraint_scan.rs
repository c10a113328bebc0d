//! Evaluates the target's constraints on the rows that a migration would write, and writes nothing.
//!
//! The constrained columns of each table are read once. The target evaluates its own expressions and
//! collations on batches of converted values, and the [`KeyLog`] compares the results across rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use common::assessment::constraint_findings::ConstraintKind;
use common::assessment::constraint_plan::{Constraint, ConstraintPlan, Probe, plan_constraints};
use common::assessment::converted_rows::{ConvertedRow, Fit, RowConverter};
use common::assessment::scan_result::{ViolatingRows, Violation};
use common::assessment::scanner::ScanContext;
use common::base::error_code::ErrorClass;
use common::base::id::TableNo;
use common::plan::TablePlan;
use common::protocol::task::TaskResult;
use common::schema::{CellForm, KeyRange, KeySample, TableRef, TableSchema};
use common::spec::job::Endpoint;
use common::throttle::{MonitoredSide, ThrottleClass};
use connector_base::api::row_evaluator::RowEvaluator;
use connector_base::{Connector, Error, MemoryReservation, ReadRequest, Result, TargetTableState};
use futures::FutureExt;
use futures::future::try_join_all;

use super::key_log::{Entry, KeyLog};
use crate::connector;
use crate::preflight::group::merge::selected_tables;
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::stored_tables::inspect_target_fully;
use crate::task::copy::read_ahead;
use crate::task::copy::transforming_reader::resolve_salts;
use crate::task::verify::missing_parents;
use crate::task::verify::throttled_range_reader::RangeScan;
use crate::throttle::rate_limiter::UnitThrottle;

/// Number of rejected rows that ends a constraint's evaluation. Each takes a bisection to find.
const REJECTED_ROWS_MAX: u32 = 3;
/// Size of the values in one query, unless a single row is larger.
const QUERY_BYTES_MAX: usize = 512 << 10;
/// Number of tables that are read at once, which hides the round trips of small ones.
const LANES_MAX: u32 = 4;
const RANGES_MAX: u64 = 4_096;

/// Returns one result for each table of the job.
pub(crate) async fn run(ctx: &TaskContext) -> Result<TaskResult> {
    let (plan, spec, target) = (ctx.plan()?, &ctx.job.spec, ctx.target()?);
    let mut existing = Box::pin(existing_tables(ctx)).await?;
    let mut evaluator = target.row_evaluator().await?;
    for (place, check) in evaluator.unvalidated_checks().await? {
        if let Some(table) = existing.iter_mut().find(|table| table.place() == place) {
            table.checks.push(check);
        }
    }
    let ConstraintPlan {
        constraints,
        copied,
        stored,
        unchecked,
        ..
    } = plan_constraints(plan, spec, &existing);
    let mut unsupported: BTreeMap<TableRef, Vec<String>> = BTreeMap::new();
    if !existing.is_empty() {
        for (place, title) in evaluator.unsupported_constraints().await? {
            unsupported.entry(place).or_default().push(title);
        }
    }
    drop(evaluator);
    let mut tables = Vec::new();
    for (no, probes) in &copied {
        tables.push((Rows::Copied(plan.table(*no), None), probes.as_slice()));
    }
    let merged = Box::pin(merged_tables(ctx, &constraints, &copied)).await?;
    for (table, source, probes) in &merged {
        tables.push((Rows::Copied(table, Some(source)), probes.as_slice()));
    }
    for table in &existing {
        if let Some(probes) = stored.get(&table.place()) {
            tables.push((Rows::Stored(table), probes.as_slice()));
        }
    }
    let gaps = Gaps {
        unchecked,
        rejected: BTreeMap::new(),
    };
    let (log, gaps) = Box::pin(scan_tables(ctx, &constraints, &tables, gaps)).await?;
    let mut results = Box::pin(collect_results(ctx, &constraints, log, gaps)).await?;
    for (table, result) in plan.tables.iter().zip(&mut results) {
        for title in unsupported
            .remove(&table.target.place())
            .unwrap_or_default()
        {
            result.push(ViolatingRows::unchecked(title));
        }
    }
    Ok(TaskResult::Violations(results))
}

/// Returns the tables of a merge's other sources, with the probes that compare rows across sources.
/// The first member that has a table looks for its overlapping keys. Every member needs all parents.
async fn merged_tables(
    ctx: &TaskContext,
    constraints: &[Constraint],
    copied: &BTreeMap<TableNo, Vec<Probe>>,
) -> Result<Vec<(TablePlan, Endpoint, Vec<Probe>)>> {
    let (spec, plan) = (&ctx.job.spec, ctx.plan()?);
    let Some(own) = spec
        .group
        .as_ref()
        .filter(|_| spec.is_merged())
        .map(|group| group.index)
    else {
        return Ok(Vec::new());
    };
    let (reference, mut covered, mut tables) =
        (plan.reference_tables(), BTreeSet::new(), Vec::new());
    for (index, source) in spec.merged_sources.iter().enumerate() {
        if index == own {
            continue;
        }
        let present =
            selected_tables(&*connector::open(source, &ctx.shared.secrets)?, spec).await?;
        for (no, probes) in copied {
            let mut table = plan.table(*no).without_bounds();
            if !present.contains_key(&table.source.full_name())
                || (index > 0 && reference.contains(no))
            {
                continue;
            }
            covered.extend((index < own).then_some(*no));
            let mut probes = probes.clone();
            probes.retain(|probe| {
                probe.is_reference
                    || (constraints[probe.constraint].kind == ConstraintKind::Unique
                        && !covered.contains(no))
            });
            // The planned filter selects the rows of this member.
            let filter = spec
                .rule_of(&table.source)
                .and_then(|rule| rule.filter.clone());
            if let Some(rule) = &mut table.rule {
                (rule.filter, rule.derived_filter) = (filter, None);
            }
            if !probes.is_empty() {
                tables.push((table, source.clone(), probes));
            }
        }
    }
    Ok(tables)
}

fn open_source(ctx: &TaskContext, other: Option<&Endpoint>) -> Result<Box<dyn Connector>> {
    other.map_or_else(
        || ctx.source(),
        |endpoint| connector::open(endpoint, &ctx.shared.secrets),
    )
}

/// Scans the tables concurrently, within the job's connection limits.
async fn scan_tables(
    ctx: &TaskContext,
    constraints: &[Constraint],
    tables: &[(Rows<'_>, &[Probe])],
    mut gaps: Gaps,
) -> Result<(KeyLog, Gaps)> {
    let (limits, target) = (&ctx.job.spec.parallel, ctx.target()?);
    let at_source = limits.max_source_connections.unwrap_or(u32::MAX);
    // A lane may read from the target while it evaluates there.
    let at_target = limits.max_target_connections.unwrap_or(u32::MAX) / 2;
    let count = at_source.min(at_target).clamp(1, LANES_MAX) as usize;
    let (log, next) = (Mutex::new(KeyLog::new()?), AtomicUsize::new(0));
    let mut lanes = Vec::new();
    for _ in 0..count.min(tables.len()) {
        let evaluator = target.row_evaluator().await?;
        let lane = ConstraintScan {
            ctx,
            constraints,
            evaluator,
            log: &log,
            read: 0,
            gaps: gaps.clone(),
        };
        lanes.push(lane.run(tables, &next).boxed());
    }
    for lane in try_join_all(lanes).await? {
        gaps.unchecked.extend(lane.unchecked);
        for (no, rows) in lane.rejected {
            *gaps.rejected.entry(no).or_default() += rows;
        }
    }
    Ok((
        log.into_inner().unwrap_or_else(PoisonError::into_inner),
        gaps,
    ))
}

/// Returns all tables of the target, if the job loads some of them.
async fn existing_tables(ctx: &TaskContext) -> Result<Vec<TableSchema>> {
    let (spec, target) = (&ctx.job.spec, ctx.target()?);
    if spec.makes_tables() {
        return Ok(Vec::new());
    }
    let names = Vec::from_iter(ctx.plan()?.tables.iter().map(|table| table.target.place()));
    let states = target.writable()?.occupied(&names).await?;
    if states
        .iter()
        .all(|state| *state == TargetTableState::Absent)
    {
        return Ok(Vec::new());
    }
    Ok(inspect_target_fully(&*target, spec).await?.tables)
}

#[derive(Clone, Copy)]
enum Rows<'a> {
    /// The rows of the job's source, or of another source of its merge.
    Copied(&'a TablePlan, Option<&'a Endpoint>),
    /// The rows that a target table has and keeps.
    Stored(&'a TableSchema),
}

impl Rows<'_> {
    /// In a merge, tells from which source the rows come.
    fn name_source(self, ctx: &TaskContext, mut rows: Vec<ConvertedRow>) -> Vec<ConvertedRow> {
        let spec = &ctx.job.spec;
        if let (Rows::Copied(_, other), Some(group)) = (self, &spec.group) {
            let source = other.unwrap_or(&ctx.job.spec.source);
            let mut sources = spec.merged_sources.iter().zip(&group.members);
            if let Some((_, name)) = sources.find(|(endpoint, _)| endpoint.url == source.url) {
                rows.iter_mut().for_each(|row| row.name_source(name));
            }
        }
        rows
    }

    /// Splits a large table, so that no read holds its snapshot for long.
    async fn requests(self, ctx: &TaskContext) -> Result<Vec<ReadRequest>> {
        let whole = match self {
            Rows::Copied(table, _) => ReadRequest::whole_source(table),
            Rows::Stored(table) => ReadRequest::all_rows(table),
        };
        let table = whole.table.clone();
        let parts =
            (table.bytes_estimate / ctx.job.spec.partition_bytes.max(1)).min(RANGES_MAX) as u32;
        let split = match self {
            _ if parts < 2 => KeySample::default(),
            Rows::Copied(_, other) => {
                open_source(ctx, other)?
                    .sample_busy(table, parts)
                    .await?
                    .key
            }
            Rows::Stored(_) => ctx.target()?.queries().sample_target(table, parts).await?,
        };
        // Each hash class would scan the whole table.
        if split.bounds.is_empty() || split.key.row_hash().is_some() {
            return Ok(vec![whole]);
        }
        let request = |range: KeyRange| ReadRequest {
            key: split.key.clone(),
            ranges: vec![range],
            ..whole.clone()
        };
        Ok(Vec::from_iter(
            (0..=split.bounds.len()).map(|at| request(split.bounds.range(at))),
        ))
    }
}

/// Limits a request to the copied columns at `positions`.
fn project(request: &mut ReadRequest, positions: &BTreeSet<usize>) {
    if positions.len() < request.table.copied_columns().count() {
        let columns = request.table.copied_columns().enumerate();
        let kept = columns.filter(|(at, _)| positions.contains(at));
        request.table.columns = kept.map(|(_, column)| column.clone()).collect();
        request.canonical.clone_from(&request.table);
        request.losses = positions
            .iter()
            .filter_map(|at| request.losses.get(*at).cloned())
            .collect();
    }
}

/// The constraints whose evaluation is incomplete.
#[derive(Clone)]
struct Gaps {
    /// The reason for each constraint that cannot be evaluated.
    unchecked: BTreeMap<usize, String>,
    /// The number of rejected rows of each constraint.
    rejected: BTreeMap<usize, u32>,
}

impl Gaps {
    fn is_open(&self, constraint: usize) -> bool {
        !self.unchecked.contains_key(&constraint)
            && self.rejected.get(&constraint) < Some(&REJECTED_ROWS_MAX)
    }
}

/// One lane of the scan.
struct ConstraintScan<'a> {
    ctx: &'a TaskContext,
    constraints: &'a [Constraint],
    evaluator: Box<dyn RowEvaluator>,
    log: &'a Mutex<KeyLog>,
    /// The number of the current read in `log`.
    read: u128,
    gaps: Gaps,
}

fn lock(log: &Mutex<KeyLog>) -> MutexGuard<'_, KeyLog> {
    log.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ConstraintScan<'_> {
    /// Scans the `next` table until none is left.
    async fn run(mut self, tables: &[(Rows<'_>, &[Probe])], next: &AtomicUsize) -> Result<Gaps> {
        while let Some(&(rows, probes)) = tables.get(next.fetch_add(1, Ordering::Relaxed)) {
            let scanned = Box::pin(self.scan_table(rows, probes)).await;
            match (scanned, rows) {
                // The account may be unable to read a table outside the job.
                (Err(error), Rows::Stored(_)) => self.give_up(probes, error)?,
                (scanned, _) => scanned?,
            }
        }
        Ok(self.gaps)
    }

    /// Records that the probes cannot be evaluated, unless the error calls for a retry.
    fn give_up(&mut self, probes: &[Probe], error: Error) -> Result<()> {
        if error.class != ErrorClass::Permanent {
            return Err(error);
        }
        for probe in probes {
            self.gaps
                .unchecked
                .insert(probe.constraint, error.failure.what.clone());
        }
        Ok(())
    }

    async fn scan_table(&mut self, rows: Rows<'_>, probes: &[Probe]) -> Result<()> {
        let (task, limiter) = (
            self.ctx,
            self.ctx.shared.throttles.for_job(self.ctx.lease.job),
        );
        let between_reads = UnitThrottle::without_pause_limit(Arc::clone(&limiter));
        for request in Box::pin(rows.requests(task)).await? {
            // A long pause ends only the current read, because the task would have to start over.
            loop {
                between_reads
                    .wait(
                        &task.shared.lease_validity,
                        Duration::ZERO,
                        &MonitoredSide::ALL,
                        (0, 0),
                    )
                    .await;
                let ctx = TaskContext {
                    throttle: Arc::new(UnitThrottle::new(
                        Arc::clone(&limiter),
                        ThrottleClass::AsWork,
                    )),
                    ..task.clone()
                };
                let rejected = self.gaps.rejected.clone();
                self.read = lock(self.log).begin_read();
                let is_complete = tokio::select! {
                    () = ctx.throttle.pause_expired() => false,
                    read = Box::pin(self.scan_range(&ctx, rows, request.clone(), probes)) => read.map(|()| true)?,
                };
                if is_complete {
                    lock(self.log).complete_read(self.read);
                    break;
                }
                self.gaps.rejected = rejected;
            }
        }
        Ok(())
    }

    async fn scan_range(
        &mut self,
        ctx: &TaskContext,
        rows: Rows<'_>,
        mut request: ReadRequest,
        probes: &[Probe],
    ) -> Result<()> {
        let mut positions =
            BTreeSet::from_iter(probes.iter().flat_map(|probe| probe.cells.clone()));
        let (database, side, converter) = match rows {
            Rows::Copied(table, other) => {
                let (spec, plan) = (&ctx.job.spec, ctx.plan()?);
                let decoders = connector::cell_decoders(plan.source.engine);
                let salts = table
                    .rule
                    .as_ref()
                    .map(|rule| resolve_salts(rule, &ctx.shared));
                let salts = salts.transpose()?.unwrap_or_default();
                let context = ScanContext {
                    spec,
                    plan,
                    table,
                    decoders,
                };
                let converter =
                    RowConverter::new(context, &salts, &positions, &request.key.columns)
                        .map_err(Error::refused)?;
                request.form = decoders.map_or(table.form, |_| CellForm::Native);
                project(&mut request, converter.inputs());
                (
                    open_source(ctx, other)?,
                    MonitoredSide::Source,
                    Some(converter),
                )
            }
            Rows::Stored(table) => {
                for (at, column) in table.copied_columns().enumerate() {
                    if request.key.columns.contains(&column.name)
                        || table.primary_key.contains(&column.name)
                    {
                        positions.insert(at);
                    }
                }
                project(&mut request, &positions);
                (ctx.target()?, MonitoredSide::Target, None)
            }
        };
        let reservation = MemoryReservation::for_rows_of(&request.table);
        (request.portion, request.room) = (read_ahead::batch_size(ctx), reservation.clone());
        let mut scan = RangeScan::open(ctx, side, None, database.read(request)).await?;
        while let Some(batch) = scan.next_batch().await? {
            let converted = match &converter {
                Some(converter) => rows.name_source(ctx, converter.convert(&batch)),
                None => ConvertedRow::from_stored(&batch, &positions),
            };
            for probe in probes {
                self.evaluate(probe, &converted).await?;
                // A table may have many probes, and other work units share this thread.
                tokio::task::yield_now().await;
            }
            let (count, bytes) = (batch.rows() as u64, batch.bytes() as u64);
            scan.record(count, bytes).await?;
            scan.throttle(count, bytes).await;
        }
        Ok(())
    }

    async fn evaluate(&mut self, probe: &Probe, rows: &[ConvertedRow]) -> Result<()> {
        let (no, ctx) = (probe.constraint, self.ctx);
        let has_keys = probe.is_reference || self.constraints[no].kind == ConstraintKind::Unique;
        let worst = if has_keys {
            Fit::IfAccepted
        } else {
            Fit::Written
        };
        let rows = Vec::from_iter(rows.iter().filter(|row| row.fit(&probe.cells) <= worst));
        let values = Vec::from_iter(rows.iter().map(|row| row.values(&probe.cells)));
        if probe.is_local {
            return rows
                .iter()
                .zip(&values)
                .try_for_each(|(row, key)| self.log_key(probe, row, key));
        }
        let mut pending = vec![(0_usize, rows.len())];
        while let Some((start, end)) = pending
            .pop()
            .filter(|_| self.gaps.is_open(no) && !rows.is_empty())
        {
            let bytes: usize = values[start..end]
                .iter()
                .flatten()
                .flatten()
                .map(|value| value.len())
                .sum();
            let halves = [(start.midpoint(end), end), (start, start.midpoint(end))];
            if bytes > QUERY_BYTES_MAX && end - start > 1 {
                pending.extend(halves);
                continue;
            }
            let selecting = self.evaluator.select(&probe.query, &values[start..end]);
            match ctx.meter.timed(WaitOn::Target, selecting).await {
                Ok(selected) => {
                    for cells in &selected {
                        let at = cells[0]
                            .as_deref()
                            .and_then(|text| text.parse::<usize>().ok());
                        let key = Vec::from_iter(
                            cells[1..]
                                .iter()
                                .map(|cell| cell.as_deref().map(str::as_bytes)),
                        );
                        self.log_key(probe, rows[start + at.unwrap_or_default()], &key)?;
                    }
                }
                Err(error) if error.class != ErrorClass::Permanent => return Err(error),
                Err(_) if end - start > 1 => pending.extend(halves),
                Err(_) => self.reject(probe, rows[start]).await?,
            }
        }
        Ok(())
    }

    /// Records a row on which the query fails, unless it also fails without rows.
    async fn reject(&mut self, probe: &Probe, row: &ConvertedRow) -> Result<()> {
        if let Err(error) = self.evaluator.select(&probe.query, &[]).await {
            return self.give_up(std::slice::from_ref(probe), error);
        }
        let no = probe.constraint;
        *self.gaps.rejected.entry(no).or_default() += 1;
        lock(self.log).push((self.read, no, no), &[], Entry::Rejected, || {
            row.example(&probe.cells)
        })
    }

    fn log_key(&mut self, probe: &Probe, row: &ConvertedRow, key: &[Option<&[u8]>]) -> Result<()> {
        let constraint = &self.constraints[probe.constraint];
        let is_exempt = match (constraint.kind, constraint.compares_nulls) {
            (ConstraintKind::Type, _) => true,
            (ConstraintKind::Unique, true) => false,
            (_, true) if !probe.is_reference => key.iter().all(Option::is_none),
            _ => key.contains(&None),
        };
        let entry = match row.fit(&probe.cells) {
            _ if is_exempt => return Ok(()),
            _ if probe.is_reference => Entry::Reference,
            Fit::Written => Entry::Row,
            _ => Entry::ConditionalRow,
        };
        lock(self.log).push(
            (self.read, probe.constraint, constraint.key_set),
            key,
            entry,
            || row.example(&probe.cells),
        )
    }
}

async fn collect_results(
    ctx: &TaskContext,
    constraints: &[Constraint],
    log: KeyLog,
    mut gaps: Gaps,
) -> Result<Vec<Vec<ViolatingRows>>> {
    let mut results = vec![Vec::new(); ctx.plan()?.tables.len()];
    for (no, constraint) in constraints.iter().enumerate() {
        if constraint.kind == ConstraintKind::ForeignKey && !gaps.is_open(constraint.key_set) {
            let why = "the keys of its parent could not be evaluated";
            gaps.unchecked.entry(no).or_insert_with(|| why.to_owned());
        }
        if let Some(why) = gaps.unchecked.get(&no) {
            let title = format!("{}: {why}", constraint.title);
            results[constraint.table.0 as usize].push(ViolatingRows::unchecked(title));
        }
    }
    for mut found in log.into_violations(constraints).await? {
        let constraint = &constraints[found.constraint];
        if found.violation == Violation::MissingParent {
            if gaps.unchecked.contains_key(&found.constraint) {
                continue;
            }
            if let Some((key, parent)) = &constraint.reference
                && missing_parents::fails_job(ctx, key, (constraint.table, *parent)).await?
            {
                found.violation = Violation::LostParent;
            }
        }
        results[constraint.table.0 as usize].push(ViolatingRows {
            violation: found.violation,
            constraint: constraint.title.clone(),
            count: found.rows,
            examples: found.examples,
        });
    }
    Ok(results)
}
