//! Sets sequence values on the target after a copy. Rewinding a sequence that other applications
//! use would generate duplicate keys, so only sequences exclusive to the job are set to the exact
//! source value; shared sequences only move forward.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::Code;
use common::plan::TablePlan;
use common::schema::{SchemaObject, TableSchema};
use common::spec::job::{FollowMode, TargetMode};
use connector_base::{DdlRequest, Error, Result};
use serde::Deserialize;

use super::sequence_advance::{
    SequenceColumn, SequenceMove, continue_at, is_shared, sequence_columns,
};
use super::{DdlSession, sql_builder};
use crate::catalog::table_queries::{USER_SCHEMAS, not_in_extension, query_as};
use crate::connection::quote::quote_literal;

/// A target sequence and its relationship to the job's tables.
#[derive(Debug, Deserialize)]
struct TargetSequence {
    /// The sequence name, quoted for SQL.
    name: String,
    /// True if a job table owns the sequence, or `None` if no table owns it.
    is_own: Option<bool>,
    /// True if a column default of a job table uses the sequence.
    is_asked: bool,
    /// True if a column default of a table outside the job uses the sequence.
    serves_others: bool,
    step: i64,
}

/// Returns the job's objects with their sequence values made safe for the target. Values of
/// sequences that serve only other tables are omitted, and possibly shared sequences only move
/// forward. A point-in-time restore has two values per sequence, of which the further one wins.
pub(crate) async fn with_safe_sequence_values(
    ddl: &mut DdlSession,
    work: &DdlRequest,
) -> Result<Vec<SchemaObject>> {
    let mut objects = work.objects.clone();
    if !objects.iter().any(SchemaObject::is_value) {
        return Ok(objects);
    }
    let tables = sql_builder::oid_array(work.tables.iter().map(|plan| &plan.target), &ddl.schema);
    let existing = read_target_sequences(ddl, &tables).await?;
    let others = format!(
        "SELECT 1::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.relkind IN ('r', 'p') AND \
         {USER_SCHEMAS} AND {} AND c.oid <> ALL ({tables}) LIMIT 1",
        not_in_extension("pg_class", "c.oid")
    );
    let is_alone = ddl.session.scalar(&others).await?.is_none();
    let sequence_of =
        |object: &SchemaObject| existing.get(&object.name).filter(|_| object.is_value());
    objects.retain(|object| {
        sequence_of(object)
            .is_none_or(|sequence| sequence.is_own != Some(false) || sequence.is_asked)
    });
    let (shared, mut columns) = (shared_tables(work, &work.tables), Vec::new());
    if !shared.is_empty() {
        columns = read_job_columns(ddl, work).await?;
    }
    let appends = work.spec.target_mode == TargetMode::Append;
    for object in &mut objects {
        let Some(sequence) = sequence_of(object) else {
            continue;
        };
        let mode = forward_move(&sequence.name, &columns, &shared);
        let is_forward_only = appends
            || mode == SequenceMove::Shared
            || sequence.serves_others
            || !sequence.is_own.unwrap_or(is_alone);
        // A shard's part of a cycle may begin after the value, which a plain `setval` would refuse.
        let (mode, kept) = match work.spec.fills_shard() {
            true if is_forward_only => (SequenceMove::Shared, 0),
            true => (SequenceMove::Exact, 0),
            false => (mode, usize::from(!is_forward_only)),
        };
        for statement in object.statements.iter_mut().skip(kept) {
            *statement = safe_setval(sequence, statement, mode).ok_or_else(|| {
                let what = format!(
                    "cannot parse the value of sequence {} from the statement: {statement}",
                    sequence.name
                );
                Error::permanent(Code::Internal, what)
            })?;
        }
    }
    Ok(objects)
}

/// Returns the positions of the tables that a live job merges or filters, which stay in use on both
/// sides.
fn shared_tables<'a>(
    work: &DdlRequest,
    tables: impl IntoIterator<Item = &'a TablePlan>,
) -> BTreeSet<u32> {
    let spec = &work.spec;
    let is_live = spec.follow == FollowMode::Live && spec.reload.is_none();
    let shared = (0u32..)
        .zip(tables)
        .filter(|(_, plan)| is_live && (spec.shares_tables() || plan.has_filter()));
    shared.map(|(at, _)| at).collect()
}

fn forward_move(name: &str, columns: &[SequenceColumn], shared: &BTreeSet<u32>) -> SequenceMove {
    if is_shared(name, columns, shared) {
        SequenceMove::Shared
    } else {
        SequenceMove::Forward
    }
}

async fn read_job_columns(ddl: &mut DdlSession, work: &DdlRequest) -> Result<Vec<SequenceColumn>> {
    let name = |plan: &TablePlan| sql_builder::qualified_table_name(&plan.target, &ddl.schema);
    let names = sql_builder::text_array(&Vec::from_iter(work.tables.iter().map(name)));
    sequence_columns(&mut ddl.session, &names).await
}

/// Reads all target sequences, keyed by name. `tables` is an SQL array of the OIDs of the job's
/// tables.
async fn read_target_sequences(
    ddl: &mut DdlSession,
    tables: &str,
) -> Result<BTreeMap<String, TargetSequence>> {
    let sql = format!(
        "WITH own AS MATERIALIZED (SELECT oid FROM pg_class WHERE oid = ANY ({tables})) SELECT \
         q.seqrelid::regclass::text AS name, CASE WHEN d.refobjid IS NOT NULL THEN d.refobjid IN (TABLE own) END AS \
         is_own, EXISTS (SELECT FROM pg_depend u JOIN pg_attrdef a ON a.oid = u.objid WHERE u.classid = \
         'pg_attrdef'::regclass AND u.refclassid = 'pg_class'::regclass AND u.refobjid = q.seqrelid AND a.adrelid IN \
         (TABLE own)) AS is_asked, EXISTS (SELECT FROM pg_depend u JOIN pg_attrdef a ON a.oid = u.objid WHERE u.classid = \
         'pg_attrdef'::regclass AND u.refclassid = 'pg_class'::regclass AND u.refobjid = q.seqrelid AND a.adrelid NOT IN \
         (TABLE own)) AS serves_others, q.seqincrement AS step FROM pg_sequence q LEFT JOIN pg_depend d ON d.classid = \
         'pg_class'::regclass AND d.objid = q.seqrelid AND d.refclassid = 'pg_class'::regclass AND d.refobjsubid > 0 \
         AND d.deptype IN ('a', 'i')"
    );
    let found: Vec<TargetSequence> = query_as(&mut ddl.session, &sql).await?;
    Ok(found
        .into_iter()
        .map(|sequence| (sequence.name.clone(), sequence))
        .collect())
}

/// Rewrites a planned `setval(…, 5, true)` so that it moves the sequence only as `mode` allows. The
/// value is parsed from the statement, because plans and archives store nothing else.
fn safe_setval(sequence: &TargetSequence, setval: &str, mode: SequenceMove) -> Option<String> {
    let (end, is_called) = [true, false]
        .into_iter()
        .filter_map(|is_called| Some((setval.rfind(&format!(", {is_called})"))?, is_called)))
        .max()?;
    let value: i64 = setval[..end].rsplit_once(", ")?.1.parse().ok()?;
    let TargetSequence { name, step, .. } = sequence;
    let next = i128::from(value) + i128::from(if is_called { *step } else { 0 });
    if mode != SequenceMove::Forward {
        return Some(continue_at(name, next, mode));
    }
    let behind = if *step > 0 { "<" } else { ">" };
    Some(format!(
        "SELECT pg_catalog.setval({}, {value}, {is_called}) FROM {name} WHERE last_value::numeric + CASE WHEN \
         is_called THEN {step} ELSE 0 END {behind} {next}",
        quote_literal(name)
    ))
}

/// Advances the sequences used by the tables' columns, except those whose values are set by the
/// plan's schema objects.
pub(super) async fn advance_sequences(
    ddl: &mut DdlSession,
    work: &DdlRequest,
    tables: &[TablePlan],
) -> Result<()> {
    let (mut due, mut names) = (Vec::new(), Vec::new());
    for plan in tables {
        let is_left_to_objects =
            sql_builder::uses_native_ddl(plan) && !has_exact_counter(ddl, work, plan);
        let has_counter = first_counter(&plan.target).is_some();
        if !work.spec.makes_tables() || (has_counter && !is_left_to_objects) {
            due.push(plan);
            names.push(sql_builder::qualified_table_name(&plan.target, &ddl.schema));
        }
    }
    if due.is_empty() {
        return Ok(());
    }
    let mut statements = Vec::new();
    let columns = sequence_columns(&mut ddl.session, &sql_builder::text_array(&names)).await?;
    let shared = shared_tables(work, due.iter().copied());
    for column in &columns {
        let mode = forward_move(&column.sequence, &columns, &shared);
        let plan = due.get(column.table_index as usize);
        statements.extend(plan.and_then(|plan| advance_sql(ddl, work, plan, column, mode)));
    }
    Ok(ddl.execute_each(&statements).await?)
}

fn first_counter(table: &TableSchema) -> Option<usize> {
    { table.columns.iter() }.position(|column| column.auto_increment)
}

/// The counter of a live job was just read, and the source may have renamed its sequence since
/// planning.
fn has_exact_counter(ddl: &DdlSession, work: &DdlRequest, plan: &TablePlan) -> bool {
    let is_live = work.spec.follow == FollowMode::Live && work.spec.reload.is_none();
    is_live && ddl.same_engine && first_counter(plan.rows()).is_some()
}

fn advance_sql(
    ddl: &DdlSession,
    work: &DdlRequest,
    plan: &TablePlan,
    column: &SequenceColumn,
    mode: SequenceMove,
) -> Option<String> {
    let table = &plan.target;
    let counted = first_counter(table)
        .or(first_counter(plan.rows()))
        .and_then(|position| table.columns.get(position));
    let is_counted = counted.is_some_and(|counted| counted.name == column.column);
    let carries = |object: &SchemaObject| object.name == column.sequence && object.is_value();
    let (is_native, is_own) = (sql_builder::uses_native_ddl(plan), work.spec.makes_tables());
    match table.auto_increment.filter(|_| is_counted) {
        Some(next) if has_exact_counter(ddl, work, plan) => {
            Some(continue_at(&column.sequence, next.into(), mode))
        }
        _ if is_native && (is_own || work.objects.iter().any(carries)) => None,
        counter => column.advance(counter, true, mode),
    }
}
