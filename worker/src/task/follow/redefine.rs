//! A table's rows are read as before, but its indexes, defaults or constraints are others. Few logs tell of that,
//! so the source's catalogue is asked. It is ahead of what is applied: the target gets at once only what can refuse
//! no row, defaults and the loss of indexes and keys. New indexes and foreign keys stand in the mark, and are made when the
//! job ends or is cut over.

use std::collections::{BTreeMap, BTreeSet};

use common::change::{Apart, Aside, DriftMode, LogFacts};
use common::code::{Code, Failure};
use common::cutover::definitions;
use common::family;
use common::id::TableNo;
use common::plan::{self, Plan, TablePlan};
use common::schema::{
    CanonicalType, Catalog, Column, InspectedTable, KeySample, Member, TableSchema,
};

use super::write::ApplyBuffer;
use crate::connector::Result;
use crate::task::inspect;
use crate::unit::TaskContext;

/// Why a table is copied again.
const OTHERWISE: &str = "its constraints or defaults changed";

/// Whether the job gives the target what the source's tables get: it was told to, and has made them itself.
pub fn is_asked(ctx: &TaskContext) -> Result<bool> {
    let spec = &ctx.job.spec;
    let is_own = spec.reload.is_none() && spec.makes_tables() && !spec.target.is_archive();
    Ok(spec.drift == DriftMode::Apply && is_own && definitions::makes_keys(ctx.plan()?, spec))
}

/// Brings the target's tables to the source's `tables`; one that can't be is set aside, to be copied again, where
/// `may_copy`. Whether anything was done: the set is of no use then.
pub async fn carry(
    ctx: &TaskContext,
    buffer: &mut ApplyBuffer<'_>,
    tables: &[TableSchema],
    may_copy: bool,
) -> Result<bool> {
    let (mut altered, mut apart) = (BTreeMap::new(), Apart::default());
    let mut found = redefined(ctx, buffer, tables);
    // The indexes of partitions go with that of their table.
    found.sort_by_key(|(_, before, _)| before.source.member == Some(Member::Leaf));
    for (no, before, table) in found {
        if in_place(ctx, buffer, &before, &table).await? {
            altered.insert(no, table);
        } else if may_copy {
            let why = OTHERWISE.to_owned();
            apart.aside.insert(no, Aside { why, gone: false });
        }
    }
    if may_copy {
        for no in moved(ctx.plan()?, buffer, tables) {
            let why = "its partition bounds or parent tables changed".to_owned();
            apart.aside.insert(no, Aside { why, gone: false });
        }
    }
    buffer
        .table_editor()
        .record_definitions(altered, &apart)
        .await
}

/// Followed tables that have other bounds, or are partitions or heirs of others than before. A table that came takes
/// its own along itself.
fn moved(plan: &Plan, buffer: &ApplyBuffer<'_>, tables: &[TableSchema]) -> Vec<TableNo> {
    let (engine, plans) = (plan.source.engine, buffer.plans());
    let now = family::above(engine, tables);
    let before = family::above(engine, plans.iter().map(|plan| &plan.source));
    if plan.target.engine != engine || (now.is_empty() && before.is_empty()) {
        return Vec::new();
    }
    let followed: BTreeMap<String, (TableNo, &TablePlan)> = { (0u32..).map(TableNo).zip(&plans) }
        .filter(|(no, _)| !buffer.checkpoint().apart.aside.contains_key(no))
        .map(|(no, plan)| (plan.source.full_name(), (no, plan)))
        .collect();
    let bounds = |table| engine.dialect().kin(table)?.bounds;
    let moved = |table| {
        let name = TableSchema::full_name(table);
        let ((no, known), above) = (followed.get(&name)?, now.get(&name));
        let has_moved = above != before.get(&name) || bounds(table) != bounds(&known.source);
        let mut above = above.into_iter().flatten();
        (has_moved && above.all(|whole| followed.contains_key(whole))).then_some(*no)
    };
    tables.iter().filter_map(moved).collect()
}

/// Notes the indexes and foreign keys that the source's `tables` have got, and alters nothing.
pub async fn note_keys(
    ctx: &TaskContext,
    buffer: &mut ApplyBuffer<'_>,
    tables: &[TableSchema],
) -> Result<bool> {
    let has_more = |before: &TableSchema, now: &TableSchema| {
        let mut keys = now.foreign_keys.iter();
        let mut indexes = now.indexes.iter();
        indexes.any(|index| !before.indexes.contains(index))
            || keys.any(|key| !before.foreign_keys.contains(key))
    };
    let mut keyed = BTreeMap::new();
    for (no, before, table) in redefined(ctx, buffer, tables) {
        // What was noted before may be gone again, and needn't be made.
        let has_less = buffer.checkpoint().altered.contains_key(&no)
            && has_more(&table.target, &before.target);
        let is_keyed = has_more(&before.target, &table.target) || has_less;
        if is_keyed && reads_alike(&before.source, &table.source) {
            keyed.insert(no, with_keys(before, table));
        }
    }
    buffer
        .table_editor()
        .record_definitions(keyed, &Apart::default())
        .await
}

/// The plan of a table of which only indexes and foreign keys are carried: whatever else is otherwise is named in the
/// end, as it is of a table that was never altered.
pub fn with_keys(mut before: TablePlan, now: TablePlan) -> TablePlan {
    for (table, now) in [
        (&mut before.source, now.source),
        (&mut before.target, now.target),
    ] {
        (table.indexes, table.foreign_keys) = (now.indexes, now.foreign_keys);
    }
    before
}

/// Alters the target's table. False: only a new copy is as the source's.
pub async fn in_place(
    ctx: &TaskContext,
    buffer: &mut ApplyBuffer<'_>,
    before: &TablePlan,
    table: &TablePlan,
) -> Result<bool> {
    // Without a primary key a unique one tells the rows apart.
    let lost_key = table.source.primary_key.is_empty() && is_freed(&before.source, &table.source);
    // As where it lists labels in the column's type.
    let is_retyped = |old: &Column| {
        let now = table.target.column(&old.name);
        now.is_some_and(|now| now.native_type != old.native_type)
    };
    if lost_key
        || buffer
            .cascades
            .actions_differ(&before.source, &table.source)
        || before.target.columns.iter().any(is_retyped)
        || !admits_alike(&before.source, &table.source)
    {
        return Ok(false);
    }
    buffer.table_editor().try_alter(ctx, before, table).await
}

/// The tables that are followed, have the columns that they had and are defined otherwise: as they were, and are.
fn redefined(
    ctx: &TaskContext,
    buffer: &ApplyBuffer<'_>,
    tables: &[TableSchema],
) -> Vec<(TableNo, TablePlan, TablePlan)> {
    let present: BTreeMap<String, &TableSchema> = { tables.iter() }
        .map(|table| (table.full_name(), table))
        .collect();
    let redefined = |(no, before): (TableNo, TablePlan)| {
        let present = present.get(&before.source.full_name())?;
        // Of other columns the log tells, in its time.
        let is_followed = !buffer.checkpoint().apart.aside.contains_key(&no);
        if !is_followed || !has_columns_of(&before.source, present) {
            return None;
        }
        if is_defined_alike(&before.source, present) {
            return None;
        }
        // One that can't be planned is named by whoever looks at the catalogue last.
        let table = planned(ctx, buffer, &before, present).ok()?;
        let is_other = !is_defined_alike(&before.source, &table.source);
        is_other.then_some((no, before, table))
    };
    let plans = (0u32..).map(TableNo).zip(buffer.plans());
    plans.filter_map(redefined).collect()
}

/// The plan of a table as it is now, among the others.
pub fn planned(
    ctx: &TaskContext,
    buffer: &ApplyBuffer<'_>,
    before: &TablePlan,
    present: &TableSchema,
) -> std::result::Result<TablePlan, Failure> {
    let missing = || Failure::new(Code::Internal, "the job has no plan");
    let plan = ctx.job.plan.as_ref().ok_or_else(missing)?;
    let others = buffer.plans();
    // As a new copy of it has them, or it would be another table again after each: without keys to what is gone.
    let apart = &buffer.checkpoint().apart;
    let is_there = |(no, other): &(TableNo, &TablePlan)| {
        let is_gone = apart.aside.get(no).is_some_and(|aside| aside.gone);
        !is_gone || apart.newcomers.contains(&other.source.full_name())
    };
    let there = (0u32..).map(TableNo).zip(&others).filter(is_there);
    let names: Vec<String> = there.map(|(_, other)| other.source.name.clone()).collect();
    let mut schema = present.clone();
    inspect::cut_dangling_keys(std::slice::from_mut(&mut schema), &names);
    let catalog = Catalog {
        source: plan.source.clone(),
        target: plan.target.clone(),
        tables: vec![InspectedTable {
            schema,
            key: KeySample::default(),
        }],
        objects: Vec::new(),
        mark: None,
        log: Some(LogFacts::Usable),
        there: None,
        notes: Vec::new(),
        servers: None,
    };
    let plan = plan::plan_among(catalog, &ctx.job.spec, 0, 1, &others)?;
    let table = plan.tables.into_iter().next().ok_or_else(missing)?;
    // Partitions are those of the first copy.
    Ok(TablePlan {
        split: before.split.clone(),
        ..table
    })
}

/// Whether a row of one is one of the other, by what the tables declare.
pub fn reads_alike(before: &TableSchema, now: &TableSchema) -> bool {
    let same = |(one, two): (&Column, &Column)| one.nullable == two.nullable;
    has_columns_of(before, now)
        && before.columns.iter().zip(&now.columns).all(same)
        && before.primary_key == now.primary_key
}

fn has_columns_of(before: &TableSchema, now: &TableSchema) -> bool {
    let same = |(one, two): (&Column, &Column)| {
        one.name == two.name
            && one.native_type == two.native_type
            && (one.canonical == two.canonical || got_labels(one, two))
            && one.charset == two.charset
            && one.collation == two.collation
            && one.generated == two.generated
    };
    before.columns.len() == now.columns.len() && before.columns.iter().zip(&now.columns).all(same)
}

/// Labels that came to an enum type change no row, and no log need tell of them.
fn got_labels(before: &Column, now: &Column) -> bool {
    match (&before.canonical, &now.canonical) {
        (CanonicalType::Enum { values: old }, CanonicalType::Enum { values }) => {
            let mut left = values.iter();
            old.iter().all(|label| left.any(|one| one == label))
        }
        _ => false,
    }
}

/// Whether it has columns that it hadn't, or of other types: in whatever order.
pub fn has_other_columns(before: &TableSchema, now: &TableSchema) -> bool {
    let [before, now] = [before, now].map(|table| {
        let mut table = table.clone();
        table.columns.sort_by(|one, two| one.name.cmp(&two.name));
        table
    });
    !reads_alike(&before, &now)
}

/// What no target is given in place: to make it stricter all rows must be as they are at the source now.
fn admits_alike(before: &TableSchema, now: &TableSchema) -> bool {
    let same = |one: &Column| {
        now.column(&one.name).is_some_and(|two| {
            one.nullable == two.nullable && one.auto_increment == two.auto_increment
        })
    };
    before.primary_key == now.primary_key
        && before.checks == now.checks
        && before.columns.iter().all(same)
}

/// Of tables with the same columns.
fn is_defined_alike(before: &TableSchema, now: &TableSchema) -> bool {
    let same = |(one, two): (&Column, &Column)| one.default == two.default;
    admits_alike(before, now)
        && before.columns.iter().zip(&now.columns).all(same)
        && before.indexes == now.indexes
        && before.foreign_keys == now.foreign_keys
}

/// Whether something was unique beside the primary key, and isn't.
pub fn is_freed(before: &TableSchema, now: &TableSchema) -> bool {
    !unique(before).is_subset(&unique(now))
}

fn unique(table: &TableSchema) -> BTreeSet<Vec<&str>> {
    let keys = table.indexes.iter().filter(|index| index.unique);
    let columns = keys.map(|index| index.columns.iter().map(|column| column.name.as_str()));
    columns.map(Iterator::collect).collect()
}
