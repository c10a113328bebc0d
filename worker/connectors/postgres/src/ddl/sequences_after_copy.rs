//! Sets sequence values on the target after a copy. Rewinding a sequence that other applications
//! use would generate duplicate keys, so only sequences exclusive to the job are set to the exact
//! source value; shared sequences only move forward.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::Code;
use common::schema::SchemaObject;
use common::spec::job::{FollowMode, TargetMode};
use connector_base::{DdlRequest, Error, Result};
use serde::Deserialize;

use super::sequence_advance::{SequenceMove, continue_at, is_shared, sequence_columns};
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
    let (shared, mut columns) = (shared_tables(work), Vec::new());
    if !shared.is_empty() {
        let names = work
            .tables
            .iter()
            .map(|plan| sql_builder::qualified_table_name(&plan.target, &ddl.schema));
        let names = sql_builder::text_array(&Vec::from_iter(names));
        columns = sequence_columns(&mut ddl.session, &names).await?;
    }
    let appends = work.spec.target_mode == TargetMode::Append;
    for object in &mut objects {
        let Some(sequence) = sequence_of(object) else {
            continue;
        };
        let mode = match is_shared(&sequence.name, &columns, &shared) {
            true => SequenceMove::Shared,
            false => SequenceMove::Forward,
        };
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
fn shared_tables(work: &DdlRequest) -> BTreeSet<u32> {
    let spec = &work.spec;
    let is_live = spec.follow == FollowMode::Live && !spec.is_reload();
    let shared = (0u32..)
        .zip(&work.tables)
        .filter(|(_, plan)| is_live && (spec.shares_tables() || plan.has_filter()));
    shared.map(|(at, _)| at).collect()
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
