//! Decides how CDC continues after a schema change in the source's change log, based on the current
//! definitions on both sides.
//!
//! A change that cannot be applied in place stops the job with the checkpoint before the statement.
//! With `--drift apply`, the affected table is suspended and reloaded instead.

use std::collections::{BTreeMap, BTreeSet};

use common::change::{Apart, Aside, DriftMode};
use common::code::Code;
use common::id::TableNo;
use common::mapping::other_flavour;
use common::plan::{Plan, TablePlan};
use common::remedy::{Action, Remedy};
use common::schema::{Column, ColumnDefault, Member, TableRef, TableSchema, There};
use common::verify::{schema, since};

use super::look;
use super::redefine::{self, has_other_columns, is_freed, planned, reads_alike};
use super::write::ApplyBuffer;
use crate::connector::changes::{Added, Drift, Effect};
use crate::connector::{Connector, Error, Result, Role};
use crate::unit::TaskContext;

/// Maximum length of a DDL statement in messages, in characters.
const SHOWN_CHARS: usize = 200;

/// The way in which CDC continues after a schema change.
pub enum Settled {
    /// The statement does not affect replicated data.
    Passed,
    /// The target table matches the source again, and CDC continues with this new table plan.
    Altered(TableNo, Box<TablePlan>),
    /// These tables are suspended or new, and are not replicated until they are reloaded.
    Apart(Apart),
    /// The change log contains rows of these tables, which are not part of the job.
    Strangers(BTreeSet<String>),
}

/// Creates the event for a schema change that was detected outside the change log. It takes effect
/// at the current checkpoint.
pub fn unlogged(
    buffer: &ApplyBuffer<'_>,
    no: TableNo,
    plan: &TablePlan,
    what: &str,
    why: &str,
) -> Drift {
    Drift {
        position: buffer.checkpoint().position.clone(),
        tables: vec![no],
        new: Vec::new(),
        effect: Effect::Rows,
        added: None,
        name: plan.source.full_name(),
        statement: what.to_owned(),
        why: why.to_owned(),
    }
}

/// Decides how to handle a schema change, and alters the target table if that is sufficient. All
/// changes before the statement must be committed.
pub async fn settle(
    ctx: &TaskContext,
    source: &dyn Connector,
    buffer: &mut ApplyBuffer<'_>,
    drift: &Drift,
) -> Result<Settled> {
    let spec = &ctx.job.spec;
    if spec.reload.is_some() {
        return Err(stop(ctx, drift, "the table was being reloaded"));
    }
    let seen = source.inspect(Role::Source, spec).await?;
    if drift.tables.is_empty() {
        return unplanned(ctx, buffer, drift, seen.tables);
    }
    let concerned = present(buffer, drift, &seen.tables);
    let absent = absent(buffer, drift, &concerned, &seen.tables);
    for table in &absent {
        source.confirm_gone(table).await?;
    }
    if let [(no, Some(present))] = concerned.as_slice()
        && let Some(settled) = alter(ctx, buffer, drift, *no, present).await?
    {
        return Ok(settled);
    }
    if spec.drift == DriftMode::Stop {
        return Err(stop_at(ctx, buffer, drift, &concerned));
    }
    let aside = concerned.into_iter().map(|(no, present)| {
        let aside = Aside {
            why: drift.statement.chars().take(SHOWN_CHARS).collect(),
            gone: present.is_none(),
        };
        (no, aside)
    });
    // Skip new tables that have already been renamed again.
    let came = { drift.new.iter() }.filter(|name| is_listed(&seen.tables, name));
    let apart = Apart {
        aside: aside.collect(),
        newcomers: came.cloned().collect(),
    };
    tracing::info!(lease = %ctx.lease, table = %drift.name, statement = %drift.statement, "replication of the table is suspended after a schema change");
    Ok(Settled::Apart(apart))
}

/// Handles a logged table that is not in the plan. A new table that matches the job's patterns is
/// recorded for copying. Others, such as detached partitions and renamed tables, are ignored.
fn unplanned(
    ctx: &TaskContext,
    buffer: &ApplyBuffer<'_>,
    drift: &Drift,
    tables: Vec<TableSchema>,
) -> Result<Settled> {
    let own = { tables.iter() }.filter(|table| table.member != Some(Member::Leaf));
    let mut strangers: BTreeSet<String> = own.map(TableSchema::full_name).collect();
    let newcomers = look::among(ctx, tables, &buffer.existing_plans())?;
    // The statement created the table, or the table is logged because a reload has started to copy
    // it.
    let is_known = newcomers.iter().any(|name| is_named(&drift.name, name));
    if is_known || !drift.new.is_empty() {
        return Ok(Settled::Apart(Apart {
            aside: BTreeMap::new(),
            newcomers,
        }));
    }
    // An incremental backup would lack the rows that the table contained at that time.
    if ctx.job.spec.since().is_some() {
        return Err(stop(ctx, drift, &drift.why));
    }
    tracing::info!(lease = %ctx.lease, table = %drift.name, "ignoring changes of a table that is not part of the job");
    strangers.retain(|name| !newcomers.contains(name));
    strangers.insert(drift.name.clone());
    Ok(Settled::Strangers(strangers))
}

/// Returns the current source definition of each table that the statement affects, or `None` for a
/// table that no longer exists.
fn present(
    buffer: &ApplyBuffer<'_>,
    drift: &Drift,
    tables: &[TableSchema],
) -> Vec<(TableNo, Option<TableSchema>)> {
    let now = |no: &TableNo| {
        let name = buffer.plan(*no)?.source.full_name();
        let mut present = tables.iter();
        present.find(|table| table.full_name() == name).cloned()
    };
    let concerned = drift.tables.iter();
    concerned.map(|no| (*no, now(no))).collect()
}

/// Returns the old and new names of affected tables that the source does not list. A renamed table
/// must not be treated as dropped merely because the account cannot see it.
fn absent(
    buffer: &ApplyBuffer<'_>,
    drift: &Drift,
    concerned: &[(TableNo, Option<TableSchema>)],
    tables: &[TableSchema],
) -> Vec<TableRef> {
    let gone = concerned.iter().filter(|(_, present)| present.is_none());
    let gone = gone.filter_map(|(no, _)| buffer.plan(*no));
    let mut absent: Vec<TableRef> = gone.map(|plan| plan.source.place()).collect();
    if !absent.is_empty() {
        let given = drift.new.iter().filter(|name| !is_listed(tables, name));
        absent.extend(given.map(|name| TableRef {
            schema: None,
            name: name.clone(),
        }));
    }
    absent
}

fn is_listed(tables: &[TableSchema], name: &str) -> bool {
    tables.iter().any(|table| table.full_name() == name)
}

/// Returns whether a table name from the change log, which may be schema-qualified, refers to
/// `name`.
fn is_named(logged: &str, name: &str) -> bool {
    logged == name || logged.rsplit('.').next() == Some(name)
}

/// Adopts the table's new definition if that cannot lose any row data. Returns `None` if the table
/// must be reloaded.
async fn alter(
    ctx: &TaskContext,
    buffer: &mut ApplyBuffer<'_>,
    drift: &Drift,
    no: TableNo,
    present: &TableSchema,
) -> Result<Option<Settled>> {
    let by_itself = ctx.job.spec.drift == DriftMode::Apply;
    let Some(before) = buffer.plan(no).cloned() else {
        return Ok(None);
    };
    let table = match planned(ctx, buffer, &before, present) {
        Ok(table)
            if buffer
                .cascades
                .actions_differ(&before.source, &table.source) =>
        {
            return Ok(None);
        }
        Ok(table) => table,
        // This statement is not the cause of the planning error.
        Err(_) if drift.effect == Effect::Beside => return Ok(Some(Settled::Passed)),
        Err(_) => return Ok(None),
    };
    let altered = |table| Ok(Some(Settled::Altered(no, Box::new(table))));
    let freed = is_freed(&before.source, &table.source);
    if drift.effect == Effect::Beside {
        return match reads_alike(&before.source, &table.source) {
            true if redefine::is_asked(ctx)? => {
                let is_done = redefine::in_place(ctx, buffer, &before, &table).await?;
                if is_done { altered(table) } else { Ok(None) }
            }
            // The target still has the dropped unique key and would reject rows.
            _ if freed && by_itself => Ok(None),
            // New indexes are created when the job ends.
            true => altered(redefine::with_keys(before, table)),
            // The difference comes from a later statement in the change log.
            false => Ok(Some(Settled::Passed)),
        };
    }
    // Values written to new columns before the table's snapshot would be neither copied nor
    // replayed.
    if buffer.copy_may_be_ahead(no) {
        return Ok(None);
    }
    if by_itself {
        let is_plain =
            |added: &Added| is_plain_addition(&before.source, &table.source, added) && !freed;
        if !drift.added.as_ref().is_some_and(is_plain) || before.rule.is_some() {
            return Ok(None);
        }
        if !redefine::is_asked(ctx)? {
            buffer.table_editor().alter(&before, &table).await?;
        } else if !redefine::in_place(ctx, buffer, &before, &table).await? {
            return Ok(None);
        }
        tracing::info!(lease = %ctx.lease, table = %drift.name, "added a new source column to the target table");
        return altered(table);
    }
    // The user may have made the same change on the target.
    if shows_at_target(ctx, &before, &table) && is_made_so(ctx, &table).await? {
        altered(table)
    } else {
        Ok(None)
    }
}

/// Returns whether the added column is the only change, and its current default equals the value
/// that existing rows received. A later statement may have changed the default or added another
/// column.
fn is_plain_addition(before: &TableSchema, now: &TableSchema, added: &Added) -> bool {
    let old = |column: &&Column| before.column(&column.name).is_some();
    let (kept, new): (Vec<&Column>, Vec<&Column>) = now.columns.iter().partition(old);
    let plain = |column: &Column| {
        let holds = match (&column.default, &added.holds) {
            (None, None) => column.nullable,
            (Some(ColumnDefault::Literal(value)), Some(held)) => value == held,
            _ => false,
        };
        let is_it = column.name.eq_ignore_ascii_case(&added.column);
        is_it && holds && column.generated.is_none() && !column.auto_increment
    };
    kept.into_iter().eq(&before.columns)
        && now.primary_key == before.primary_key
        && matches!(new.as_slice(), [one] if plain(one))
}

/// Returns whether the target's schema can show that the user made the same change there. If the
/// old definition also fits the new plan, a matching target table proves nothing about its rows.
fn shows_at_target(ctx: &TaskContext, before: &TablePlan, table: &TablePlan) -> bool {
    let old_fits = |plan| fits(plan, table, vec![before.target.clone()]);
    has_other_columns(&before.source, &table.source) && !ctx.plan().is_ok_and(old_fits)
}

async fn is_made_so(ctx: &TaskContext, table: &TablePlan) -> Result<bool> {
    let there = ctx.target()?.inspect(Role::Source, &ctx.job.spec).await?;
    Ok(fits(ctx.plan()?, table, there.tables))
}

/// Returns whether the corresponding table among the target's `tables` can store the planned
/// table's rows unchanged.
fn fits(plan: &Plan, table: &TablePlan, tables: Vec<TableSchema>) -> bool {
    const OF_ROWS: [&str; 7] = [
        "table",
        "column",
        "type",
        "nullability",
        "generated",
        "collation",
        "primary_key",
    ];
    let there = There {
        tables,
        objects: Vec::new(),
    };
    let (from, to) = (&plan.source, &plan.target);
    let alike = from.engine == to.engine && !other_flavour(from, to);
    let tables = std::slice::from_ref(table);
    let found = schema::differences(to, alike, tables, &[], &there);
    !found.iter().any(|one| OF_ROWS.contains(&one.kind.as_str()))
}

/// Builds the error for a schema change, with the additional remedies that the current state of the
/// affected tables allows.
fn stop_at(
    ctx: &TaskContext,
    buffer: &ApplyBuffer<'_>,
    drift: &Drift,
    concerned: &[(TableNo, Option<TableSchema>)],
) -> Error {
    if concerned.iter().any(|(_, present)| present.is_none()) {
        // The table may have been renamed to one of the new tables.
        let came = &buffer.checkpoint().apart.newcomers;
        return stopped(
            ctx,
            drift,
            "the table no longer exists on the source",
            since::AS_IT_IS,
            came,
        );
    }
    let mut error = stop(ctx, drift, &drift.why);
    if let [(no, Some(present))] = concerned
        && let Some(before) = buffer.plan(*no).filter(|_| !buffer.copy_may_be_ahead(*no))
        && planned(ctx, buffer, before, present).is_ok_and(|now| shows_at_target(ctx, before, &now))
    {
        let alter = Remedy::on_target("or make the same change on the target");
        error.failure = error.failure.remedy(alter.then(Action::Resume));
    }
    error
}

/// Builds the error that stops CDC at a schema change. The checkpoint stays before the statement.
pub fn stop(ctx: &TaskContext, drift: &Drift, why: &str) -> Error {
    let then = "reloads only this table, and the job continues";
    stopped(ctx, drift, why, then, &BTreeSet::new())
}

/// Builds a schema change error that advises reloading the affected tables and the new tables in
/// `came`. `then` describes the effect of that reload.
fn stopped(
    ctx: &TaskContext,
    drift: &Drift,
    why: &str,
    then: &str,
    came: &BTreeSet<String>,
) -> Error {
    let Drift {
        name, statement, ..
    } = drift;
    let what = format!(
        "{name} was altered on the source: {statement}; {why} (all earlier changes are \
         applied, and the checkpoint is saved)"
    );
    let mut error = Error::permanent(Code::SchemaDrift, what);
    let mut tables: Vec<&str> = name.split(", ").collect();
    let more: Vec<&str> = { came.iter().map(String::as_str) }
        .filter(|new| !tables.contains(new))
        .collect();
    tables.extend(more);
    let reload = ctx.job.spec.reload_remedy(&tables.join(","));
    error
        .failure
        .add_remedies([reload.effect(then), Remedy::apply_drift()]);
    error
}

#[cfg(test)]
mod tests {
    use common::schema::CanonicalType;

    use super::*;

    fn column(name: &str, default: Option<&str>) -> Column {
        Column {
            default: default.map(|value| ColumnDefault::Literal(value.to_owned())),
            ..Column::new(name, "int", CanonicalType::Bool)
        }
    }

    fn table(columns: Vec<Column>) -> TableSchema {
        TableSchema {
            name: "t".to_owned(),
            columns,
            ..TableSchema::default()
        }
    }

    #[test]
    fn a_column_that_was_altered_again_since_is_no_plain_one() {
        let before = table(vec![column("id", None)]);
        let added = |holds: Option<&str>| Added {
            column: "n".to_owned(),
            holds: holds.map(str::to_owned),
        };
        let now = |default| table(vec![column("id", None), column("n", default)]);
        for (held, default, plain) in [
            (None, None, true),
            (Some("7"), Some("7"), true),
            // The default was changed or dropped after the column was added.
            (Some("7"), Some("8"), false),
            (Some("7"), None, false),
            (None, Some("8"), false),
        ] {
            let found = is_plain_addition(&before, &now(default), &added(held));
            assert_eq!(found, plain, "{held:?}, {default:?}");
        }
        let more = table(vec![
            column("id", None),
            column("n", None),
            column("m", None),
        ]);
        assert!(!is_plain_addition(&before, &more, &added(None)));
        assert!(!is_plain_addition(&before, &before, &added(None)));
    }
}
