//! Enforces and verifies the rule of [`common::schema::counters`].
//!
//! The rule is applied when a table has been loaded and when the job completes. The counters of shards and
//! of tenants that stay in use on both sides keep series of their own, so only the former applies to them.
//! A cutover transfers the source's values itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::base::limits::BATCH_TABLES_MAX;
use common::cutover::named_sequences::{SequenceAdvance, SequenceState};
use common::engine::type_name_parser::contains_word;
use common::plan::{TablePlan, naming};
use common::schema::access_changes::bare_name;
use common::schema::counters::{CounterFloor, CounterUsers, LaggingCounter, UnindexedScan};
use common::schema::{CanonicalType, Catalog, ColumnDefault, TableRef, TableSchema};
use common::spec::job::{FollowMode, JobPurpose, JobSpec, TargetMode};
use connector_base::api::change_stream_and_applier::ROUTE_LANE;
use connector_base::{Connector, Result, Role, TargetTableState};

use crate::runtime::work_unit_context::TaskContext;

/// The time that the servers' own replication gets to catch up, and in which a busy source shows itself.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// A larger table is not scanned for a column whose counter continues from the source's current value.
const SCANNED_BYTES_MAX: u64 = 1 << 30;

type SequenceStates = BTreeMap<TableRef, SequenceState>;

/// Adds to a new job's catalog the counters that it must preserve, or those that it must report.
pub(crate) async fn inspect(ctx: &TaskContext, catalog: &mut Catalog) -> Result<()> {
    let spec = &ctx.job.spec.reading(&catalog.source);
    if spec.target.is_archive() || spec.is_sharded() || spec.is_merged() {
        return Ok(());
    }
    let (source, target) = (ctx.source()?, ctx.target()?);
    if spec.is_destructive() && spec.loads_live_database() {
        record_previous(&*target, spec, catalog).await?;
    } else if compares_counters(&*target, spec).await? {
        catalog.findings.lagging_counters =
            find_lagging((&*source, &*target), spec, catalog).await?;
    }
    Ok(())
}

async fn record_previous(
    target: &dyn Connector,
    spec: &JobSpec,
    catalog: &mut Catalog,
) -> Result<()> {
    let (from, to) = (catalog.source.engine, catalog.target.engine);
    let previous = &mut catalog.findings.previous_counters;
    let counted = catalog.tables.iter().map(|table| &table.schema);
    let counted = Vec::from_iter(counted.filter(|table| table.counter_column().is_some()));
    for tables in counted.chunks(BATCH_TABLES_MAX) {
        let names = tables
            .iter()
            .map(|table| naming::target_table_ref(spec, table, from, to));
        let names = Vec::from_iter(names);
        let states = target.writable()?.occupied(&names).await?;
        let existing = tables.iter().zip(names).zip(states);
        let existing = existing.filter(|(_, state)| *state != TargetTableState::Absent);
        let existing =
            Vec::from_iter(
                existing.map(|((table, TableRef { schema, name }), _)| TableSchema {
                    schema,
                    name,
                    ..TableSchema::clone(table)
                }),
            );
        let values = next_values(target, &Vec::from_iter(&existing)).await?;
        for (table, next) in existing.iter().zip(values) {
            let ahead = next.filter(|next| *next > table.auto_increment.unwrap_or(1));
            previous
                .tables
                .extend(ahead.map(|next| (table.place(), next)));
        }
    }
    // Any other sequence belongs to the target's users, who may restart it meanwhile.
    let named = BTreeSet::from_iter(catalog.objects.iter().map(|object| bare_name(&object.name)));
    let defaults = catalog
        .tables
        .iter()
        .flat_map(|table| default_expressions(&table.schema));
    let defaults = Vec::from_iter(defaults.filter(|sql| sql.contains("nextval("))).join(" ");
    let mut sequences = read_sequences(target, Role::Target).await?;
    sequences.retain(|sequence, _| {
        named.contains(&sequence.name) || contains_word(&defaults, &sequence.name)
    });
    for (name, state) in sequences {
        if let (Ok(next), false) = (i64::try_from(state.next), state.cycles) {
            previous.sequences.push((name, next, state.ascends));
        }
    }
    Ok(())
}

/// Gives back the values that counters have lost with their tables, or to the source's lower values.
/// Writes may be blocked.
pub(crate) async fn restore_previous(ctx: &TaskContext) -> Result<()> {
    let plan = ctx.plan()?;
    let previous = &plan.strategy.previous_counters;
    if previous.is_empty() {
        return Ok(());
    }
    let values = BTreeMap::from_iter(previous.tables.iter().cloned());
    let floors = plan.tables.iter().filter_map(|table| {
        let next = *values.get(&table.target.place())?;
        // The new column may be narrower than the old one.
        let fits = match table.target.counter_column()?.canonical {
            CanonicalType::Int { bits, unsigned } => {
                u128::from(next) < 1 << (bits - u8::from(!unsigned))
            }
            _ => true,
        };
        fits.then(|| CounterFloor::without_scan(&table.target, Some(next)))
    });
    let sequences = previous.sequences.iter().map(|(name, next, ascends)| {
        (
            name.clone(),
            SequenceState {
                next: (*next).into(),
                ascends: *ascends,
                cycles: false,
            },
        )
    });
    advance(ctx, &Vec::from_iter(floors), &sequences.collect()).await
}

/// Returns whether the job's tables share their key space with other tenants or shards.
fn has_own_series(spec: &JobSpec) -> bool {
    let stays_in_use = !spec.moves_rows() || spec.follow == FollowMode::Live;
    spec.is_sharded() || spec.is_merged() || (spec.has_filters() && stays_in_use)
}

/// Returns the floor for `next`, the value of the source's counter. Unless that value `is_current`, rows
/// may have passed it.
fn planned_floor<'a>(
    spec: &JobSpec,
    table: &'a TablePlan,
    next: Option<u64>,
    is_current: bool,
) -> CounterFloor<'a> {
    // The column may be renamed, or take its default from a sequence that it does not own.
    let rows = table.rows();
    let mut pairs = rows.columns.iter().zip(&table.target.columns);
    // On another engine, a counter replaces the sequence of the primary key.
    let has_key_sequence = table.source.counter_column().is_none();
    let column = pairs.find_map(|(from, to)| {
        let is_key = has_key_sequence && rows.primary_key == [from.name.as_str()];
        (from.auto_increment || (is_key && to.auto_increment)).then_some(to)
    });
    let users = if has_own_series(spec) {
        CounterUsers::Tenants
    } else if spec.target_mode == TargetMode::Append {
        CounterUsers::Applications
    } else {
        CounterUsers::Nobody
    };
    CounterFloor {
        table: &table.target,
        next: column.map(|column| column.name.as_str()).zip(next),
        scan: unindexed_scan(&table.source, is_current && !spec.source.is_archive()),
        users,
    }
}

fn unindexed_scan(source: &TableSchema, is_current: bool) -> UnindexedScan {
    match is_current && source.bytes_estimate > SCANNED_BYTES_MAX {
        true => UnindexedScan::WithoutFloor,
        false => UnindexedScan::Always,
    }
}

/// Advances the counters of `tables`, which have just been loaded, to the source's `values`.
pub(super) async fn advance_loaded(
    ctx: &TaskContext,
    tables: &[TablePlan],
    values: &[Option<u64>],
) -> Result<()> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    // Within one engine, new tables get the source's values with their definitions and objects.
    let can_wait = plan.source.engine == plan.target.engine
        && spec.makes_tables()
        && spec.follow != FollowMode::Live
        && !has_own_series(spec);
    // A file has one writer, whose index task sets the value.
    if can_wait || spec.target.is_archive() || plan.target.engine.facts().is_file {
        return Ok(());
    }
    let is_current = plan.follow != FollowMode::Off || plan.snapshot;
    let counted = tables.iter().zip(values);
    let counted =
        counted.filter(|(table, _)| !spec.makes_tables() || may_have_counter(&table.target));
    let floors = counted.map(|(table, next)| planned_floor(spec, table, *next, is_current));
    let floors = Vec::from_iter(floors);
    advance(ctx, &floors, &SequenceStates::new()).await
}

/// Advances the counters of a completed copy, restore or repair to the source's, and past the rows.
pub(crate) async fn advance_at_completion(ctx: &TaskContext) -> Result<()> {
    let spec = &ctx.job.spec;
    let is_repair = matches!(&spec.purpose, JobPurpose::Repair(options) if !options.dry_run);
    let is_live = !is_repair && spec.follow == FollowMode::Live;
    if !(is_repair || spec.loads_live_database()) || has_own_series(spec) {
        return Ok(());
    }
    let plan = ctx.whole_plan().await?;
    let is_counted =
        |table: &&TablePlan| may_have_counter(&table.target) || may_have_counter(&table.source);
    let tables = Vec::from_iter(plan.tables.iter().filter(is_counted));
    if is_live && !tables.is_empty() {
        let current = ctx.shared.contexts.fetch_current(ctx.lease.job, &ctx.job);
        if Box::pin(current).await?.has_switched {
            return Ok(());
        }
    }
    let sources = Vec::from_iter(tables.iter().map(|table| &table.source));
    let saves_scan = |table: &&TableSchema| {
        unindexed_scan(table, !spec.source.is_archive()) != UnindexedScan::Always
    };
    let mut current = None;
    if is_live || sources.iter().any(saves_scan) {
        // A job can be completed after the loss of its source.
        current = next_values(&*ctx.source()?, &sources).await.ok();
    }
    let is_current = current.is_some();
    let values =
        current.unwrap_or_else(|| sources.iter().map(|table| table.auto_increment).collect());
    let floors = tables.iter().zip(values);
    let floors =
        Vec::from_iter(floors.map(|(table, next)| planned_floor(spec, table, next, is_current)));
    // A migration copies the values of sequences as objects.
    let sequences = match is_repair {
        true => job_sequences(&*ctx.source()?, spec, &sources).await?,
        false => SequenceStates::new(),
    };
    advance(ctx, &floors, &sequences).await
}

async fn advance(
    ctx: &TaskContext,
    floors: &[CounterFloor<'_>],
    sequences: &SequenceStates,
) -> Result<()> {
    let target = ctx.target()?;
    for floors in floors.chunks(BATCH_TABLES_MAX) {
        ctx.lease_check().still_ours().await?;
        target.advance_counters(floors).await?;
    }
    let lagging = lagging_sequences(&*target, sequences).await?.into_keys();
    let advances = Vec::from_iter(lagging.map(|name| SequenceAdvance {
        state: sequences.get(&name).copied(),
        name,
        columns: Vec::new(),
        namesake: None,
        is_shared: true,
    }));
    if advances.is_empty() {
        return Ok(());
    }
    target
        .server_objects()
        .advance_sequences(Role::Target, &advances)
        .await
}

/// Returns whether the job verifies a whole copy whose counters must be final. A CDC job sets them only
/// at its cutover or completion.
async fn compares_counters(target: &dyn Connector, spec: &JobSpec) -> Result<bool> {
    let is_full = matches!(&spec.purpose, JobPurpose::Verify(options)
        if options.following.is_none() && !options.rows_only && !options.ignores_schema);
    if !is_full || spec.preview().is_some() || spec.has_filters() {
        return Ok(false);
    }
    // An account that only verifies may be unable to read Sterna's metadata.
    let routes = target.writable()?.lane_of_all_jobs(ROUTE_LANE).await;
    Ok(routes.unwrap_or_default().is_empty())
}

/// Returns the target's counters that lag behind their rows, or behind a source counter at rest.
async fn find_lagging(
    (source, target): (&dyn Connector, &dyn Connector),
    spec: &JobSpec,
    catalog: &Catalog,
) -> Result<Vec<LaggingCounter>> {
    let existing = catalog.there.iter().flat_map(|existing| &existing.tables);
    let existing = existing.filter(|table| may_have_counter(table));
    let existing =
        BTreeMap::from_iter(existing.map(|table| (table.full_name().to_lowercase(), table)));
    let (from, to) = (catalog.source.engine, catalog.target.engine);
    let pairs = catalog.tables.iter().filter_map(|table| {
        let name = naming::target_table_ref(spec, &table.schema, from, to).to_string();
        Some((&table.schema, *existing.get(&name.to_lowercase())?))
    });
    let (sources, targets): (Vec<&TableSchema>, Vec<&TableSchema>) = pairs.unzip();
    let mut values = Vec::from_iter(sources.iter().map(|table| table.auto_increment));
    let mut sequences = job_sequences(source, spec, &sources).await?;
    let pairs = (&sources[..], &targets[..]);
    let lagging = compare(target, pairs, &values, &sequences).await?;
    if lagging.is_empty() {
        return Ok(lagging);
    }
    tokio::time::sleep(RECHECK_DELAY).await;
    for (before, now) in values.iter_mut().zip(next_values(source, &sources).await?) {
        *before = before.filter(|before| now == Some(*before));
    }
    let now = read_sequences(source, Role::Source).await?;
    sequences.retain(|name, before| now.get(name).is_some_and(|now| now.next == before.next));
    compare(target, pairs, &values, &sequences).await
}

async fn compare(
    target: &dyn Connector,
    (sources, targets): (&[&TableSchema], &[&TableSchema]),
    values: &[Option<u64>],
    sequences: &SequenceStates,
) -> Result<Vec<LaggingCounter>> {
    let floors = sources.iter().zip(targets).zip(values);
    let floors =
        Vec::from_iter(floors.map(|((source, target), next)| counter_floor(source, target, *next)));
    let mut lagging = Vec::new();
    for floors in floors.chunks(BATCH_TABLES_MAX) {
        lagging.extend(target.lagging_counters(floors).await?);
    }
    for (name, state) in lagging_sequences(target, sequences).await? {
        lagging.push(LaggingCounter::new(
            name.to_string(),
            state.next,
            sequences[&name].next,
        ));
    }
    let mut names = BTreeSet::new();
    lagging.retain(|counter| names.insert(counter.name.clone()));
    Ok(lagging)
}

/// Applies the source's `next` value to the target table if both count in the same column.
fn counter_floor<'a>(
    source: &TableSchema,
    target: &'a TableSchema,
    next: Option<u64>,
) -> CounterFloor<'a> {
    let columns = source.counter_column().zip(target.counter_column());
    let is_same = columns.is_some_and(|(from, to)| from.name.eq_ignore_ascii_case(&to.name));
    CounterFloor {
        scan: unindexed_scan(source, true),
        ..CounterFloor::without_scan(target, next.filter(|_| is_same))
    }
}

fn default_expressions(table: &TableSchema) -> impl Iterator<Item = &str> {
    table
        .columns
        .iter()
        .filter_map(|column| match &column.default {
            Some(ColumnDefault::Expression(sql)) => Some(sql.as_str()),
            _ => None,
        })
}

fn may_have_counter(table: &TableSchema) -> bool {
    table.counter_column().is_some()
        || default_expressions(table).any(|sql| sql.contains("nextval("))
}

async fn next_values(
    database: &dyn Connector,
    tables: &[&TableSchema],
) -> Result<Vec<Option<u64>>> {
    let mut values = Vec::new();
    for tables in tables.chunks(BATCH_TABLES_MAX) {
        values.extend(database.next_values(tables).await?);
    }
    Ok(values)
}

/// Returns the sequences that the account can read.
async fn read_sequences(database: &dyn Connector, role: Role) -> Result<SequenceStates> {
    let listed = database
        .server_objects()
        .sequences(role, false)
        .await?
        .into_iter();
    let names = Vec::from_iter(
        listed
            .filter(|sequence| sequence.can_read)
            .map(|sequence| sequence.name),
    );
    if names.is_empty() {
        return Ok(SequenceStates::new());
    }
    let states = database
        .server_objects()
        .sequence_states(role, &names)
        .await?;
    let states = names.into_iter().zip(states);
    Ok(states
        .filter_map(|(name, state)| Some((name, state?)))
        .collect())
}

/// Returns the source's sequences that keep their names and belong to the job: all of a whole database,
/// and otherwise those that the defaults of `tables` use.
async fn job_sequences(
    source: &dyn Connector,
    spec: &JobSpec,
    tables: &[&TableSchema],
) -> Result<SequenceStates> {
    if !spec.schema_map.is_empty() {
        return Ok(SequenceStates::new());
    }
    let mut sequences = read_sequences(source, Role::Source).await?;
    if !spec.include.is_empty() || !spec.exclude.is_empty() {
        let defaults = tables.iter().flat_map(|table| default_expressions(table));
        let defaults = Vec::from_iter(defaults).join(" ");
        sequences.retain(|sequence, _| contains_word(&defaults, &sequence.name));
    }
    Ok(sequences)
}

/// Returns the target's sequences that are behind the `floors` of the same name.
async fn lagging_sequences(
    target: &dyn Connector,
    floors: &SequenceStates,
) -> Result<SequenceStates> {
    if floors.is_empty() {
        return Ok(SequenceStates::new());
    }
    let mut states = read_sequences(target, Role::Target).await?;
    states.retain(|name, state| floors.get(name).is_some_and(|floor| state.is_behind(floor)));
    Ok(states)
}
