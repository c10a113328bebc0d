//! Copies and verifies PostgreSQL large objects, which the change log omits.
//!
//! Both sides list their objects in OID order with digests that they compute themselves. Only the
//! objects that differ are transferred, and their range is then listed again. An object on the
//! target is changed or removed only if the job created it, or was told to replace the target's.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use common::base::error_code::{Code, Failure};
use common::cdc::FollowMode;
use common::cutover::{ReverseReplication, Side};
use common::plan::preflight_result::{Check, CheckScope};
use common::protocol::task::{TaskKind, TaskResult};
use common::schema::access_control::AccessKind;
use common::schema::inventory::{Consequence, Inventory, Item, Reason};
use common::schema::restricted_objects::{ALL_LARGE_OBJECTS, LARGE_OBJECT, has_large_objects};
use common::schema::{Catalog, SchemaObject, TableSchema};
use common::spec::job::{BackupChainRole, JobPurpose, JobSpec};
use common::throttle::MonitoredSide;
use connector_base::api::large_objects::{
    LISTED_MAX, LargeObject, LargeObjectCursor, LargeObjectWriter, unreadable_item,
};
use connector_base::shared::preflight::check_result_builders::{check_not_run, format_name_list};
use connector_base::{Connector, Error, Result};
use tokio::time::Instant;

use crate::preflight::access_control::AccessMigration;
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::throttle::rate_limiter::UnitThrottle;

/// Maximum number of attempts before the task fails because large objects keep changing.
const ATTEMPTS_MAX: usize = 5;
const EXCLUSION: &str = "-x 'large object *'";

/// Makes the target's large objects equal to the source's. Without `last`, another task follows, so
/// objects that keep changing are skipped.
pub(crate) async fn run(ctx: &TaskContext, last: bool) -> Result<TaskResult> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    if !spec.selects_large_objects() || plan.source.engine != plan.target.engine {
        return Ok(TaskResult::Done);
    }
    let (source, target) = (ctx.source()?, ctx.target()?);
    if spec.grants && !spec.target.is_archive() {
        Box::pin(create_accounts(ctx, &*source, &*target)).await?;
    }
    let work = ctx.ddl_request(TaskKind::Objects, Vec::new(), Vec::new())?;
    let mut sync = LargeObjectSync {
        ctx,
        source: &*source,
        target: &*target,
        writer: target.writable()?.large_object_writer(work).await?,
        // A task that is released at each throttle pause would start over and might never finish.
        throttle: UnitThrottle::without_pause_limit(ctx.shared.throttles.for_job(ctx.lease.job)),
        last,
    };
    // Applications have stopped when continuous CDC ends, which a pass without changes confirms.
    let must_be_still = last && plan.follow == FollowMode::Live;
    for _ in 0..ATTEMPTS_MAX {
        let (mut next, mut changed) = (Some(0), false);
        while let Some(first) = next {
            let (end, has_changed) = Box::pin(sync.sync_page(first)).await?;
            next = end.checked_add(1);
            changed |= has_changed;
        }
        if !changed || !must_be_still {
            sync.writer.finish().await?;
            return Ok(TaskResult::Done);
        }
    }
    Err(kept_changing())
}

/// Copies the large objects of a database that got its first one after a cutover had planned its
/// tasks.
pub(crate) async fn copy_unplanned(ctx: &TaskContext) -> Result<()> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    if plan.source.engine != plan.target.engine
        || plan.copies_large_objects(spec)
        || !spec.selects_large_objects()
    {
        return Ok(());
    }
    if !ctx
        .source()?
        .large_object_source()
        .list_objects(0..=u32::MAX)
        .await?
        .is_empty()
    {
        Box::pin(run(ctx, true)).await?;
    }
    Ok(())
}

/// Creates the owners and grantees, because the task that migrates privileges may run later.
async fn create_accounts(
    ctx: &TaskContext,
    source: &dyn Connector,
    target: &dyn Connector,
) -> Result<()> {
    let access = AccessMigration {
        source,
        target,
        engine: ctx.plan()?.source.engine,
        spec: &ctx.job.spec,
        plan: None,
    };
    let mut rules = access.read_rules().await?;
    rules.retain(|rule| {
        rule.kind <= AccessKind::Membership || rule.object.starts_with("LARGE OBJECTS ")
    });
    access.apply(rules, ctx.lease_check()).await
}

fn kept_changing() -> Error {
    let what = format!(
        "large objects on the source kept changing during all {ATTEMPTS_MAX} attempts to copy them; \
         stop the applications that write them"
    );
    Error::permanent(Code::SourceChanged, what)
}

fn conflict(numbers: &[u32]) -> Error {
    let what = format!(
        "the target has other large objects with the same OIDs: {}",
        describe(numbers)
    );
    let failure = Failure::new(Code::TargetNotEmpty, what)
        .fix("if they are not needed, remove them on the target with lo_unlink")
        .fix("or overwrite them: add --large-objects to --target-mode recreate or truncate")
        .fix(format!("or copy no large objects: {EXCLUSION}"));
    Error::refused(failure)
}

fn describe(numbers: &[u32]) -> String {
    format_name_list(&Vec::from_iter(numbers.iter().map(u32::to_string)))
}

/// Returns whether the user has declared the target's large objects to be outdated copies.
fn may_overwrite(spec: &JobSpec) -> bool {
    (spec.has_rows() && !shares_inactive_side(spec))
        || (spec.large_objects && spec.is_destructive())
}

/// Returns whether the job replicates to a side whose other tables, and so its large objects, may
/// still be in use.
fn shares_inactive_side(spec: &JobSpec) -> bool {
    spec.is_reverse()
        && (!spec.include.is_empty() || !spec.exclude.is_empty() || spec.has_filters())
}

/// The objects of both sides, up to the OID for which both lists are complete.
struct Page {
    source: BTreeMap<u32, LargeObject>,
    target: BTreeMap<u32, LargeObject>,
    end: u32,
}

impl Page {
    fn new(source: Vec<LargeObject>, target: Vec<LargeObject>, end: u32) -> Page {
        let limits = [&source, &target]
            .map(|list| list.get(LISTED_MAX - 1).map_or(end, |object| object.number));
        let end = limits[0].min(limits[1]);
        let [source, target] = [source, target].map(|list| {
            let within = list.into_iter().filter(|object| object.number <= end);
            BTreeMap::from_iter(within.map(|object| (object.number, object)))
        });
        Page {
            source,
            target,
            end,
        }
    }

    /// Returns the readable source objects whose contents the target lacks.
    fn outdated(&self) -> BTreeSet<u32> {
        let differs = |object: &&LargeObject| {
            object.digest.is_some()
                && self
                    .target
                    .get(&object.number)
                    .is_none_or(|copy| copy.digest != object.digest)
        };
        self.source
            .values()
            .filter(differs)
            .map(|object| object.number)
            .collect()
    }

    fn existing(&self, numbers: &BTreeSet<u32>) -> Vec<u32> {
        Vec::from_iter(
            numbers
                .iter()
                .copied()
                .filter(|number| self.target.contains_key(number)),
        )
    }
}

fn has_digest(objects: &BTreeMap<u32, LargeObject>, number: u32, digest: &str) -> bool {
    objects
        .get(&number)
        .is_some_and(|object| object.digest.as_deref() == Some(digest))
}

struct LargeObjectSync<'a> {
    ctx: &'a TaskContext,
    source: &'a dyn Connector,
    target: &'a dyn Connector,
    writer: Box<dyn LargeObjectWriter>,
    throttle: UnitThrottle,
    last: bool,
}

impl LargeObjectSync<'_> {
    async fn list(&mut self, range: RangeInclusive<u32>) -> Result<Page> {
        let (started, snapshot, end) = (Instant::now(), self.ctx.snapshot()?, *range.end());
        let listing = match &snapshot {
            Some(snapshot) => snapshot.large_objects(range.clone()),
            None => self
                .source
                .large_object_source()
                .list_objects(range.clone()),
        };
        let both = futures::future::try_join(listing, self.writer.list(range));
        let (source, target) = self.ctx.meter.timed(WaitOn::Source, both).await?;
        if source.iter().any(|object| object.digest.is_none()) {
            let mut omitted = Inventory::default();
            omitted.extend([unreadable_item()]);
            // A failback must not lose them unnoticed either.
            let mut spec = self.ctx.job.spec.clone();
            if spec.is_reverse() {
                spec.purpose = JobPurpose::Migrate;
            }
            omitted.require_acceptance(&spec).map_err(Error::refused)?;
        }
        self.pace(started, (0, 0)).await;
        Ok(Page::new(source, target, end))
    }

    async fn pace(&mut self, started: Instant, size: (u64, u64)) {
        let validity = &self.ctx.shared.lease_validity;
        self.throttle
            .wait(validity, started.elapsed(), &MonitoredSide::ALL, size)
            .await;
    }

    /// Syncs the objects from `first` on. Returns the last OID covered, and whether any differed.
    async fn sync_page(&mut self, first: u32) -> Result<(u32, bool)> {
        let mut page = self.list(first..=u32::MAX).await?;
        let mut outdated = page.outdated();
        let ctx = self.ctx;
        if shares_inactive_side(&ctx.job.spec) && !outdated.is_empty() {
            // Keep the inactive side's changes to objects that the active side has not changed.
            let numbers = Vec::from_iter(outdated.iter().copied());
            let own = self
                .target
                .large_object_source()
                .copied_large_objects(&ctx.job.uid, &numbers)
                .await?;
            for (number, digest) in self.first_copies(&numbers).await? {
                if !own.contains_key(&number) && has_digest(&page.source, number, &digest) {
                    outdated.remove(&number);
                }
            }
        }
        let has_changed = !outdated.is_empty();
        for _ in 0..ATTEMPTS_MAX {
            if outdated.is_empty() {
                break;
            }
            self.transfer(&page, &outdated).await?;
            page = self.list(first..=page.end).await?;
            // An object that was written since the first list is newer than the job's rows.
            outdated = &outdated & &page.outdated();
        }
        if self.last && !outdated.is_empty() {
            return Err(kept_changing());
        }
        self.finish_page(&page).await?;
        Ok((page.end, has_changed))
    }

    async fn transfer(&mut self, page: &Page, outdated: &BTreeSet<u32>) -> Result<()> {
        let (ctx, snapshot) = (self.ctx, self.ctx.snapshot()?);
        if !may_overwrite(&ctx.job.spec) {
            let mut foreign = page.existing(outdated);
            let own = self.copies_among(page, &foreign).await?;
            foreign.retain(|number| !own.contains(number));
            if !foreign.is_empty() {
                return Err(conflict(&foreign));
            }
        }
        let (mut waiting, mut read) = (outdated.clone(), LargeObjectCursor::default());
        while let Some(next) = waiting.first().copied() {
            if read.bytes == 0 || read.number != next {
                read = LargeObjectCursor {
                    number: next.saturating_sub(1),
                    bytes: 0,
                };
            }
            let started = Instant::now();
            let reading = match &snapshot {
                Some(snapshot) => snapshot.read_large_objects(read),
                None => self.source.large_object_source().read_chunks(read),
            };
            let mut chunks = ctx.meter.timed(WaitOn::Source, reading).await?;
            let Some(last) = chunks.last() else {
                break;
            };
            read = last.read();
            chunks.retain(|chunk| waiting.contains(&chunk.number));
            waiting.retain(|number| {
                *number > read.number || (*number == read.number && read.bytes > 0)
            });
            let bytes: u64 = chunks.iter().map(|chunk| chunk.bytes.len() as u64).sum();
            ctx.meter
                .timed(WaitOn::Target, self.writer.write(&chunks, &page.source))
                .await?;
            ctx.meter.add_rows(0, bytes);
            // Count each chunk as one row. No transaction is open during the wait.
            self.pace(started, (chunks.len() as u64, bytes)).await;
        }
        Ok(())
    }

    /// Returns those of the target's objects that the job has copied. For reverse replication, these
    /// include those of the original job, unless applications have changed them there.
    async fn copies_among(&mut self, page: &Page, numbers: &[u32]) -> Result<BTreeSet<u32>> {
        let ctx = self.ctx;
        if numbers.is_empty() || ctx.job.spec.target.is_archive() {
            return Ok(numbers.iter().copied().collect());
        }
        let mut own = self.first_copies(numbers).await?;
        own.retain(|number, digest| {
            may_overwrite(&ctx.job.spec) || has_digest(&page.target, *number, digest)
        });
        own.extend(
            self.target
                .large_object_source()
                .copied_large_objects(&ctx.job.uid, numbers)
                .await?,
        );
        Ok(own.into_keys().collect())
    }

    /// For reverse replication, returns the digests that both sides had at the first cutover.
    async fn first_copies(&mut self, numbers: &[u32]) -> Result<BTreeMap<u32, String>> {
        let Some(ReverseReplication {
            owner: Some(job),
            feeds,
            ..
        }) = self.ctx.job.spec.reverse()
        else {
            return Ok(BTreeMap::new());
        };
        let side = if *feeds == Side::Source {
            self.source
        } else {
            self.target
        };
        side.large_object_source()
            .copied_large_objects(job, numbers)
            .await
    }

    /// Removes the copies of deleted objects, and updates comments, owners and privileges.
    async fn finish_page(&mut self, page: &Page) -> Result<()> {
        let ctx = self.ctx;
        let spec = &ctx.job.spec;
        let with_access = spec.grants || spec.target.is_archive();
        let mut differing = Vec::new();
        for (number, copy) in &page.target {
            if page.source.get(number).is_none_or(|object| {
                object.digest.is_some()
                    && (object.comment != copy.comment || (with_access && object != copy))
            }) {
                differing.push(*number);
            }
        }
        let own = self.copies_among(page, &differing).await?;
        let (mut deleted, mut changed) = (Vec::new(), Vec::new());
        for number in differing {
            match page.source.get(&number) {
                Some(object) if own.contains(&number) || may_overwrite(spec) => {
                    changed.push(object.clone())
                }
                None if own.contains(&number) => deleted.push(number),
                _ => {}
            }
        }
        self.writer.update(&changed, &deleted).await
    }
}

/// Returns the omission if a job leaves the source's large objects behind.
/// For a comparison, makes their entry in `objects` differ if they do.
pub(crate) async fn review(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    objects: &mut [SchemaObject],
) -> Result<Option<Item>> {
    let Some(entry) = objects
        .iter_mut()
        .find(|object| object.kind == LARGE_OBJECT)
    else {
        return Ok(None);
    };
    let is_other_engine = spec.source.engine() != spec.target.engine();
    if is_other_engine || !spec.selects_large_objects() {
        if !spec.include.is_empty() || spec.excluding(entry).is_some() {
            return Ok(Some(Item::excluded(LARGE_OBJECT, ALL_LARGE_OBJECTS)));
        }
        let (reason, why) = if is_other_engine {
            (
                Reason::NoEquivalent,
                "only the columns that hold their OIDs are copied to another engine",
            )
        } else {
            (
                Reason::NotRequested,
                "rules cannot filter or mask them; --large-objects copies them unchanged",
            )
        };
        let item = Item::omitted(LARGE_OBJECT, ALL_LARGE_OBJECTS, reason, Consequence::Rows);
        return Ok(Some(
            item.with_note(format!("large objects are not migrated: {why}")),
        ));
    }
    if matches!(spec.purpose, JobPurpose::Verify(_) | JobPurpose::Repair(_)) {
        let differing = first_differences(source, target, true).await?;
        if !differing.is_empty() {
            entry.statements = vec![format!(
                "the source's contents of {} (copy again with --target-mode truncate --large-objects)",
                describe(&differing)
            )];
        }
    }
    Ok(None)
}

/// Returns the omission if a job selects `tables` that may refer to the source's large objects, but
/// not the objects.
pub(crate) fn find_referenced(
    spec: &JobSpec,
    tables: &[TableSchema],
    objects: &[SchemaObject],
) -> Option<Item> {
    let entry = objects.iter().find(|object| object.kind == LARGE_OBJECT)?;
    let is_internal = matches!(spec.chain, Some(BackupChainRole::CopiesFor(_)));
    if spec.include.is_empty()
        || spec.large_objects
        || is_internal
        || spec.excluding(entry).is_some()
    {
        return None;
    }
    let table = tables.iter().find(|table| {
        let mut types = table
            .columns
            .iter()
            .filter_map(|column| column.native_type.rsplit('.').next());
        types.any(|name| ["oid", "lo"].contains(&name.trim_end_matches("[]")))
    })?;
    let note = format!(
        "large objects are not migrated, but table {} may refer to them: add --large-objects or {EXCLUSION}",
        table.full_name()
    );
    Some(
        Item::omitted(
            LARGE_OBJECT,
            ALL_LARGE_OBJECTS,
            Reason::NotRequested,
            Consequence::Rows,
        )
        .with_note(note),
    )
}

/// Warns that a job with CDC reads large objects later than the rows.
pub(crate) fn check_cdc(spec: &JobSpec, catalog: &Catalog) -> Option<Check> {
    let effect = match spec.follow {
        FollowMode::Live => {
            "a cutover reads all of them on both sides, which adds to the estimated downtime, \
             and triggers cannot block writes to them"
        }
        FollowMode::PointInTime => {
            "they are copied as of the job's end, and cannot be restored to a time \
             between two backups"
        }
        _ => return None,
    };
    let copies = spec.moves_rows()
        && spec.selects_large_objects()
        && catalog.source.engine == catalog.target.engine
        && has_large_objects(&catalog.objects);
    let found = "logical decoding omits the source's large objects";
    copies.then(|| {
        Check::warning(
            "large-object-changes",
            CheckScope::Source,
            Code::CheckFound,
            found,
        )
        .means(effect)
        .fix("-- stop the applications that write large objects before the job ends")
    })
}

/// Checks that a job would overwrite none of the target's large objects.
pub(crate) async fn check(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    objects: &[SchemaObject],
) -> Option<Check> {
    let copies = spec.moves_rows() && spec.selects_large_objects() && has_large_objects(objects);
    if !copies || spec.target.is_archive() || spec.is_reverse() || may_overwrite(spec) {
        return None;
    }
    let (name, scope) = ("large-objects", CheckScope::Target);
    Some(match first_differences(target, source, false).await {
        Err(error) => check_not_run(name, scope, error),
        Ok(numbers) if numbers.is_empty() => match first_differences(target, source, true).await {
            Ok(own) if !own.is_empty() => {
                let found = format!(
                    "the target has large objects that the source lacks, such as {}",
                    own[0]
                );
                Check::warning(name, scope, Code::TargetNotEmpty, found)
                    .means("the job keeps them, because it cannot know who uses them")
                    .fix("-- run vacuumlo after the job to remove those that no row refers to")
            }
            _ => Check::passed(name, scope, "no conflicting large objects"),
        },
        Ok(numbers) => {
            let failure = conflict(&numbers).failure;
            let check = Check::failed(name, scope, failure.code, failure.what)
                .means("large objects keep their OIDs, because table columns refer to them");
            failure
                .fixes
                .iter()
                .fold(check, |check, fix| check.fix(format!("-- {fix}")))
        }
    })
}

/// Returns the first objects of `one` side that have other contents on the `other`, or with
/// `counts_missing`, none.
async fn first_differences(
    one: &dyn Connector,
    other: &dyn Connector,
    counts_missing: bool,
) -> Result<Vec<u32>> {
    let mut next = Some(0);
    while let Some(first) = next {
        let listed = one
            .large_object_source()
            .list_objects(first..=u32::MAX)
            .await?;
        if listed.is_empty() {
            break;
        }
        let page = Page::new(
            listed,
            other
                .large_object_source()
                .list_objects(first..=u32::MAX)
                .await?,
            u32::MAX,
        );
        let differing = if counts_missing {
            Vec::from_iter(page.outdated())
        } else {
            let swapped = Page {
                source: page.target,
                target: page.source,
                end: page.end,
            };
            swapped.existing(&swapped.outdated())
        };
        if !differing.is_empty() {
            return Ok(differing);
        }
        next = page.end.checked_add(1);
    }
    Ok(Vec::new())
}
