//! From a catalog to a plan: which tables, mapped how, cut into which partitions.

mod generated;
mod keyless;
mod others;
mod respell;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use self::others::as_planned;
use self::others::{among, still_there};
use crate::code::{Code, Failure};
use crate::fidelity::{ColumnVerdict, Loss};
use crate::id::{PartitionNo, TableNo};
use crate::job::{FollowMode, JobSpec, TargetMode};
use crate::limits;
use crate::mapping::{self, Mapped};
use crate::naming;
use crate::note::Note;
use crate::partition::{Split, buckets_of, partitions_of};
use crate::rules::TableRule;
use crate::schema::{
    CanonicalType, Catalog, CellForm, Column, EndpointFacts, Engine, InspectedTable, KeyRange,
    KeySample, LogFacts, ObjectStage, SchemaObject, TableSchema, There,
};
use crate::shape;
use crate::value::Held;
use crate::verify::SchemaDifference;

/// What a job will do, fixed when planning ends. Workers cache it by job and revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub source: EndpointFacts,
    pub target: EndpointFacts,
    pub tables: Vec<TablePlan>,
    /// Carried with the tables: one engine on both ends only.
    #[serde(default)]
    pub objects: Vec<SchemaObject>,
    /// What they were before a revision, the first plan's first: see [`crate::revision`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<Vec<SchemaObject>>,
    pub notes: Vec<String>,
    /// `Off`, `PointInTime` or `Live`: [`FollowMode::Auto`] is settled by then.
    #[serde(default = "not_followed")]
    pub follow: FollowMode,
    /// Of a job that compares: what the target's schema has otherwise than planned.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schema_differences: Vec<SchemaDifference>,
    /// The job's end begins with a look at the source's catalogue. False in plans of older versions: their logs,
    /// when they are applied again, know tasks by their numbers.
    #[serde(default)]
    pub surveyed: bool,
    /// The job reads one consistent snapshot of the source; `follow` is `Off`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub snapshot: bool,
}

fn not_followed() -> FollowMode {
    FollowMode::Off
}

/// One table of a plan. Rows are read as `source` says, changed on the way if the job has a rule
/// for them, and travel on as [`TablePlan::rows`]; the copied columns of `rows` and
/// [`TablePlan::written`] correspond one to one, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TablePlan {
    pub source: TableSchema,
    /// The rows after the job's rule, in the source's (or a computed column's) canonical types;
    /// None = as in `source`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shaped: Option<TableSchema>,
    /// The table to make, in the target's own types.
    pub target: TableSchema,
    pub form: CellForm,
    /// Cells travel, and are digested, as PostgreSQL's types send and receive them: see
    /// [`is_binary`]. Fixed by the plan, so that every worker's digests are of the same bytes.
    #[serde(default)]
    pub binary: bool,
    pub split: Split,
    /// One for each copied column of `target`, in order.
    #[serde(default)]
    pub columns: Vec<ColumnVerdict>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<TableRule>,
}

impl TablePlan {
    /// The rows that are written, and what their digest is about, on either end.
    pub fn rows(&self) -> &TableSchema {
        self.shaped.as_ref().unwrap_or(&self.source)
    }

    /// The target's columns for the copied ones of [`TablePlan::rows`]: an archive takes generated ones too.
    pub fn written(&self) -> impl Iterator<Item = &Column> {
        let all = self.rows().copied_columns().count() == self.target.columns.len();
        { self.target.columns.iter() }.filter(move |column| all || column.generated.is_none())
    }

    /// Places of copied columns that the target holds otherwise, as the user accepted.
    pub fn held(&self) -> Vec<(usize, Held)> {
        let pairs = self.rows().copied_columns().zip(self.written());
        let held = |((row, target), verdict): ((&Column, &Column), &ColumnVerdict)| {
            let (row, target) = (&row.canonical, &target.canonical);
            let mut losses = verdict.losses.iter();
            let is_cast = losses.any(|possible| possible.loss == Loss::TypeCast);
            match target {
                _ if verdict.unlike => Some(Held::Otherwise),
                _ if is_cast && !row.rounds_to(target) => Some(Held::Otherwise),
                CanonicalType::Float32 if row != target => Some(Held::Single),
                CanonicalType::Float64 if row != target => Some(Held::Double),
                _ => None,
            }
        };
        let held = pairs.zip(&self.columns).map(held).enumerate();
        held.filter_map(|(place, held)| held.map(|held| (place, held)))
            .collect()
    }

    /// Whether the job's rule leaves rows out.
    pub fn has_filter(&self) -> bool {
        self.rule.as_ref().is_some_and(|rule| rule.filter.is_some())
    }

    fn note_generated(&mut self, names: &[String]) {
        for verdict in self.columns.iter_mut().filter(|_| !names.is_empty()) {
            let behind = { self.rule.as_ref() }.and_then(|rule| rule.behind(&verdict.column));
            let name = behind.map_or(&verdict.column, |rule| &rule.column);
            verdict.generated = names.contains(name);
        }
    }

    /// The columns of [`TablePlan::rows`] that say which row a change is about.
    pub fn change_key(&self) -> Vec<String> {
        self.rows().change_key()
    }
}

/// x on the way out: what a partition consists of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSpec {
    pub partition: PartitionNo,
    pub table: TableNo,
    /// i of `P_i`.
    pub class: u32,
    /// The key columns the ranges are about, in order; empty for a whole table.
    pub columns: Vec<String>,
    pub ranges: Vec<KeyRange>,
    /// Its table became another one and is copied anew, alone: nothing is read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub left_out: bool,
}

/// x on the way back: what was loaded, as it was read at the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loaded {
    /// Bytes of all cells as they travelled.
    pub bytes: u64,
    pub digest: crate::digest::Digest,
}

impl Plan {
    /// All but the bounds between buckets: a large table has a million, and every worker has the plan.
    pub fn without_bounds(&self) -> Plan {
        let whole = |table: &TablePlan| TablePlan {
            source: table.source.clone(),
            split: Split::Whole,
            shaped: table.shaped.clone(),
            target: table.target.clone(),
            form: table.form,
            binary: table.binary,
            columns: table.columns.clone(),
            rule: table.rule.clone(),
        };
        Plan {
            source: self.source.clone(),
            target: self.target.clone(),
            tables: self.tables.iter().map(whole).collect(),
            objects: self.objects.clone(),
            former: self.former.clone(),
            notes: self.notes.clone(),
            follow: self.follow,
            schema_differences: self.schema_differences.clone(),
            surveyed: self.surveyed,
            snapshot: self.snapshot,
        }
    }

    /// What snapshot mode costs the source; None if the job does not use it.
    pub fn snapshot_cost(&self) -> Option<&'static str> {
        self.snapshot
            .then(|| self.source.engine.dialect().snapshot_cost())
    }

    /// Marks the losses that the job's options accept as they are now.
    pub fn accept_anew(&mut self, spec: &JobSpec) {
        let sources: Vec<&TableSchema> = self.tables.iter().map(|table| &table.source).collect();
        // Some have a rule that the job hasn't, for names that an application gave them at the target.
        let spec = as_planned(spec, &self.tables, &sources);
        for table in &mut self.tables {
            let rows = table.rows().clone();
            mapping::accept_anew(&rows, &table.target, &mut table.columns, &spec);
        }
    }

    /// Every partition in order: (table, class, buckets). Deterministic, so the log need not hold it.
    pub fn partitions(&self) -> Vec<(TableNo, u32, Vec<u32>)> {
        let mut partitions = Vec::new();
        for (table, plan) in (0u32..).zip(&self.tables) {
            for (class, buckets) in plan.split.classes(table) {
                partitions.push((TableNo(table), class, buckets));
            }
        }
        partitions
    }

    pub fn table(&self, table: TableNo) -> &TablePlan {
        &self.tables[table.0 as usize]
    }
}

/// Snapshot mode replaces CDC where the user left the choice open and wants a consistent copy.
fn reads_snapshot(spec: &JobSpec, log: Option<&LogFacts>) -> bool {
    let lacks_cdc = log.is_some_and(|log| *log != LogFacts::Usable);
    spec.follow == FollowMode::Auto && lacks_cdc && !spec.allow_changing_source
}

/// What is done about changes: what the user asked for, as far as the source's log allows.
fn followed(
    spec: &JobSpec,
    log: Option<LogFacts>,
    notes: &mut Vec<String>,
) -> Result<FollowMode, Failure> {
    match (spec.follow, log) {
        (FollowMode::Auto, Some(LogFacts::Usable)) => Ok(FollowMode::PointInTime),
        (FollowMode::Auto, Some(LogFacts::Unusable(failure))) => {
            notes.push(format!(
                "changes made while copying are not replayed: {}",
                failure.what
            ));
            Ok(FollowMode::Off)
        }
        (FollowMode::Auto | FollowMode::Off, _) => Ok(FollowMode::Off),
        // There are no tables.
        (FollowMode::PointInTime, None) => Ok(FollowMode::Off),
        (_, Some(LogFacts::Unusable(failure))) => Err(failure),
        (mode, Some(LogFacts::Usable | LogFacts::OnRequest)) => Ok(mode),
        (_, None) => {
            let what = "inspection did not check whether the source's change log is usable for CDC";
            Err(Failure::new(Code::Internal, what))
        }
    }
}

/// Whether every copied column travels as its type sends it: the same at both ends, and made by the
/// job. A table that was there before may have others.
fn is_binary(mode: TargetMode, source: &TableSchema, target: &TableSchema, engine: Engine) -> bool {
    let is_made = matches!(mode, TargetMode::RequireEmpty | TargetMode::Recreate);
    let mut pairs = source.copied_columns().zip(target.copied_columns());
    is_made
        && source.copied_columns().next().is_some()
        && pairs.all(|(one, other)| {
            one.native_type == other.native_type && engine.dialect().is_binary(one)
        })
}

/// Makes the plan, or says everything that is in its way. `slots` is what the cluster has now.
pub fn plan(catalog: Catalog, spec: &JobSpec, seed: u64, slots: u32) -> Result<Plan, Failure> {
    plan_among(catalog, spec, seed, slots, &[])
}

/// The same for tables that are to be among others at the target, or to replace some of them: they get
/// the names and types they would have if all were planned at once.
pub fn plan_among(
    mut catalog: Catalog,
    spec: &JobSpec,
    seed: u64,
    slots: u32,
    others: &[TablePlan],
) -> Result<Plan, Failure> {
    let archived = catalog.source.archive.is_some() || catalog.target.archive.is_some();
    let spec = &spec.reading(&catalog.source);
    let others = still_there(others, spec, &catalog.tables);
    let others = &*others;
    let (from, to) = (catalog.source.engine, catalog.target.engine);
    let mut notes = std::mem::take(&mut catalog.notes);
    shape::refuse_unmasked(&catalog, spec)?;
    let generated = generated::abroad(&catalog);
    for table in &mut catalog.tables {
        notes.extend(mapping::as_read(&mut table.schema, spec, from, to));
    }
    let snapshot = reads_snapshot(spec, catalog.log.as_ref());
    let follow = followed(spec, catalog.log.take(), &mut notes)?;
    let sources: Vec<&TableSchema> = { catalog.tables.iter() }
        .map(|table| &table.schema)
        .collect();
    let there = catalog.there.as_ref();
    let there = there.map_or(&[][..], |there| &there.tables);
    let spec = &as_planned(spec, others, &sources);
    let spec = &naming::onto(spec, &sources, there, (from, to));
    let (shaping, mapped) = at_target(&mut catalog, spec, others)?;
    notes.extend(shaping.notes);
    notes.extend(mapped.notes);
    let objects = carried(&mut catalog, spec, &mut notes);
    let writers = slots.min(catalog.target.writers_max).max(1);
    let shapes = shaping.tables.into_iter().zip(mapped.tables);
    let mut tables: Vec<TablePlan> = { catalog.tables.into_iter() }
        .zip(shapes)
        .map(|(table, (shape, (target, columns)))| {
            let bytes = table.schema.bytes_estimate;
            let n = partitions_of(bytes, spec.partition_bytes, spec.split_bytes_min, writers);
            let form = form_of(&shape, &target, &mapped.taken);
            TablePlan {
                binary: form == CellForm::Native
                    && !archived
                    && is_binary(spec.target_mode, &table.schema, &target, to),
                split: split(table.key, n, seed),
                source: table.schema,
                shaped: shape.rule.as_ref().map(|_| shape.schema),
                target,
                form,
                columns,
                rule: shape.rule,
            }
        })
        .collect();
    let copied = tables.iter_mut().zip(&generated);
    copied.for_each(|(table, generated)| table.note_generated(generated));
    bounded(keyless::whole(respell::for_target(Plan {
        source: catalog.source,
        target: catalog.target,
        tables,
        objects,
        former: None,
        notes,
        follow,
        schema_differences: Vec::new(),
        surveyed: true,
        snapshot,
    })))
}

/// The tables after their rules, and as the target is to have them.
fn at_target(
    catalog: &mut Catalog,
    spec: &JobSpec,
    others: &[TablePlan],
) -> Result<(shape::Shaping, Mapped), Failure> {
    // With generated columns as such: a mask isn't to leave its value in a column that is made from it.
    let mut shaping = shaped(catalog, spec, others)?;
    let mut made = None;
    if catalog.target.archive.is_some() {
        made = Some(generated::made_ordinary(catalog, shaping));
        shaping = shaped(catalog, spec, others)?;
    }
    let schemas: Vec<&TableSchema> = shaping.tables.iter().map(|table| &table.schema).collect();
    let mut mapped = map_among(catalog, &schemas, others, spec)?;
    if let Some(made) = made {
        made.again(&mut mapped);
    }
    Ok((shaping, mapped))
}

/// Values are looked at on their way into a table that is `taken` as it is.
fn form_of(shape: &shape::Shaped, target: &TableSchema, taken: &BTreeSet<String>) -> CellForm {
    if taken.contains(&target.full_name()) {
        CellForm::Canonical
    } else {
        shape.form
    }
}

/// The tables after their rules, with keys to `others` by the names that these have at the target.
fn shaped(
    catalog: &Catalog,
    spec: &JobSpec,
    others: &[TablePlan],
) -> Result<shape::Shaping, Failure> {
    if others.is_empty() && spec.reload.is_none() {
        return shape::shape(catalog, spec);
    }
    let others = others.iter();
    let others: Vec<_> = others.map(|of| (&of.source, of.rule.as_ref())).collect();
    shape::shape_among(catalog, &with_own_rules(spec, catalog), &others)
}

/// What is made beside the tables.
fn carried(catalog: &mut Catalog, spec: &JobSpec, notes: &mut Vec<String>) -> Vec<SchemaObject> {
    let (from, to) = (&catalog.source, &catalog.target);
    let is_own = from.engine == to.engine && !mapping::other_flavour(from, to);
    let objects = std::mem::take(&mut catalog.objects);
    if !is_own {
        let named = objects.iter().filter(|one| !one.is_value());
        notes.extend(named.map(not_carried));
        return Vec::new();
    }
    let tables = Vec::from_iter(catalog.tables.iter().map(|table| &table.schema));
    let mut objects = shape::objects(objects, &tables, spec, notes);
    if spec.reverse.is_some() {
        // They are there.
        objects.clear();
    }
    if spec.reload.is_some() {
        let needed = to.engine.facts().objects.are_needed_by_tables;
        objects.retain(|object| needed && object.stage == ObjectStage::BeforeTables);
    }
    objects
}

/// The target's tables, which may be there already, and have `others` beside them.
fn map_among(
    catalog: &Catalog,
    schemas: &[&TableSchema],
    others: &[TablePlan],
    spec: &JobSpec,
) -> Result<Mapped, Failure> {
    let (all, places) = among(schemas, others);
    let nothing = There::default();
    let there = catalog.there.as_deref().unwrap_or(&nothing);
    let ends = (&catalog.source, &catalog.target);
    let mut mapped = mapping::map_onto(&all, ends, there, spec)?;
    let mut by_place: Vec<Option<_>> = mapped.tables.drain(..).map(Some).collect();
    let own = places.iter().filter_map(|place| by_place[*place].take());
    mapped.tables = own.collect();
    Ok(mapped)
}

/// A plan that the state has room for.
fn bounded(plan: Plan) -> Result<Plan, Failure> {
    let partitions: u64 = plan
        .tables
        .iter()
        .map(|table| u64::from(table.split.n()))
        .sum();
    if partitions > u64::from(limits::PARTITIONS_MAX) {
        let what = format!(
            "the job needs {partitions} partitions, but the limit is {}: increase \
             --partition-size (chunk.partition_bytes)",
            limits::PARTITIONS_MAX
        );
        return Err(Failure::new(Code::JobFile, what));
    }
    Ok(plan)
}

/// What a plan says of an object that is left behind.
pub fn not_carried(object: &SchemaObject) -> String {
    Note::not_migrated(&format!("{} {}", object.kind, object.name)).to_string()
}

/// Without the rules of others: for a table that isn't in the catalog one would be a mistake.
pub fn with_own_rules(spec: &JobSpec, catalog: &Catalog) -> JobSpec {
    let mut spec = spec.clone();
    let tables = catalog.tables.iter();
    let names: BTreeSet<String> = tables.map(|table| table.schema.full_name()).collect();
    spec.rules.retain(|rule| names.contains(&rule.table));
    spec
}

fn split(key: KeySample, n: u32, seed: u64) -> Split {
    if key.columns.is_empty() || key.bounds.is_empty() {
        return Split::Whole;
    }
    let buckets = key.bounds.len() as u32 + 1;
    let n = n.min(buckets);
    Split::Bucketed {
        columns: key.columns,
        bounds: key.bounds,
        n,
        seed,
        dealt: true,
    }
}

/// Leaves out every second bound, and again, until they fit into an entry of the log: buckets are larger
/// then, and partitions may be.
pub fn thin(tables: &mut [InspectedTable]) {
    let bytes = |tables: &[InspectedTable]| -> usize {
        tables.iter().map(|table| table.key.bounds.bytes()).sum()
    };
    while bytes(tables) > limits::BOUND_BYTES_MAX {
        let mut thinned = false;
        for table in tables.iter_mut().filter(|table| table.key.bounds.len() > 1) {
            table.key.bounds.halve();
            thinned = true;
        }
        if !thinned {
            return;
        }
    }
}

/// Buckets a table of `bytes` is cut into: what the inspecting worker samples bounds for.
/// At least one for each slot, if the table is worth splitting at all.
pub fn buckets_wanted(bytes: u64, spec: &JobSpec, slots: u32) -> u32 {
    if bytes < spec.split_bytes_min {
        return 1;
    }
    let partitions = partitions_of(bytes, spec.partition_bytes, spec.split_bytes_min, slots);
    let buckets = buckets_of(bytes, spec.bucket_bytes, partitions);
    buckets.clamp(1, u64::from(limits::BUCKETS_PER_TABLE_MAX)) as u32
}

#[cfg(test)]
mod tests;
