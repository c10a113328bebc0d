//! Runs the DDL tasks on a PostgreSQL target: tables, primary keys, indexes, foreign keys and other
//! schema objects.
//!
//! Each task inspects the target and creates only what is missing, so it is idempotent. Every
//! object is created in its own transaction. The task first registers its session in the fence and
//! terminates the sessions of older epochs, so that a stale worker cannot run a late DROP.

pub mod empty;
pub mod fence;
pub mod keys;
pub mod objects;
pub mod outdated;
pub mod rehearsal;
pub mod replace;
mod unqualified;
mod values;

use common::code::{Code, ErrorClass};
use common::fault::Fault;
use common::job::TargetMode;
use common::limits;
use common::plan::TablePlan;
use common::remedy::{Action, Remedy};
use common::schema::{Engine, Member, TableRef, TableSchema};
use common::task::TaskKind;

use self::empty::Emptied;
use self::keys::foreign_keys;
use super::ddl;
use super::error::Failed;
use super::inspect_rows::ColumnRow;
use super::inspect_tables;
use super::quote::{ident, qualified, text};
use super::session::{Duty, Host, Session};
use crate::connector::{Current, DefineWork, Error, Occupied, Result};
use crate::faults;

/// Settings for DDL sessions. Function bodies are not validated, because they may reference objects
/// created later and the catalog does not record those dependencies.
const SETTINGS: &str = "SET check_function_bodies = off; SET client_min_messages = error";

/// Runs one DDL task on the target. Implements `Writable::define`.
pub async fn run(host: &Host, work: DefineWork) -> Result<()> {
    let mut session = host.open_for(&work.job, Duty::Define).await?;
    fence::register(&mut session, host, &work).await?;
    session.run(SETTINGS).await?;
    let mut at = Target {
        session,
        current: work.current.clone(),
        schema: host.schema.clone(),
        same_engine: work.spec.source.engine() == Some(Engine::Postgres),
    };
    match &work.kind {
        TaskKind::Create => create(&mut at, &work).await,
        TaskKind::Key { table } => key(&mut at, planned(&work, table.0)?).await,
        TaskKind::Index { table } => {
            let table = planned(&work, table.0)?;
            // Jobs started by an older Sterna version have no separate primary key task.
            if work.spec.target_mode != TargetMode::Append {
                key(&mut at, table).await?;
            }
            match index(&mut at, table, &work.tables).await {
                Err(error) if error.class == ErrorClass::Permanent => {
                    if !objects::for_indexes(&mut at, &work).await? {
                        return Err(error);
                    }
                    index(&mut at, table, &work.tables).await
                }
                made => made,
            }?;
            values::advance_sequences(&mut at, &work, table).await
        }
        TaskKind::ForeignKeys { table } => foreign_keys(&mut at, planned(&work, table.0)?).await,
        TaskKind::Drop { table } => {
            let table = planned(&work, table.0)?;
            drop_dropped(&mut at, table, &work.tables).await
        }
        TaskKind::Objects => objects::after_data(&mut at, &work).await,
        other => {
            let what = format!("task {} is not a DDL task", other.name());
            Err(Error::permanent(Code::Internal, what))
        }
    }
}

/// A target session for running DDL under a task's lease.
pub struct Target {
    pub session: Session,
    pub current: Current,
    /// The schema for tables whose plan does not name one.
    pub schema: String,
    /// True if the source is also PostgreSQL.
    pub same_engine: bool,
}

impl Target {
    /// Runs a DDL statement after confirming that this worker still holds the task's lease.
    pub async fn change(&mut self, sql: &str) -> std::result::Result<(), Failed> {
        let ours = self.current.still_ours().await;
        ours.map_err(|error| Failed {
            sqlstate: String::new(),
            error,
        })?;
        let deadline_ms = limits::DEFINE_DEADLINE_MS;
        self.session.run_within(sql, deadline_ms).await.map(drop)
    }
}

/// Returns the plan of a task's table. `work.tables` holds either all planned tables or only that
/// table.
fn planned(work: &DefineWork, table: u32) -> Result<&TablePlan> {
    let by_number = work.tables.get(table as usize);
    let alone = work.tables.first().filter(|_| work.tables.len() == 1);
    by_number
        .or(alone)
        .ok_or_else(|| Error::permanent(Code::Internal, format!("the plan has no table {table}")))
}

/// Returns whether a target table is absent, is empty or contains rows.
pub async fn occupied(session: &mut Session, host: &Host, table: &TableRef) -> Result<Occupied> {
    let schema = host.schema_of(table.schema.as_deref());
    occupied_at(session, schema, &table.name).await
}

async fn occupied_at(session: &mut Session, schema: &str, name: &str) -> Result<Occupied> {
    let exists = format!(
        "SELECT c.relkind::text FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid \
         = c.relnamespace WHERE n.nspname = {} AND c.relname = {} AND c.relkind IN ('r', 'p', 'v', \
         'm', 'f')",
        text(schema),
        text(name)
    );
    let Some(kind) = session.cell(&exists).await? else {
        return Ok(Occupied::Absent);
    };
    // The rows of child tables do not count.
    let only = if kind == "r" { "ONLY " } else { "" };
    let look = format!(
        "SELECT 1::text FROM {only}{} LIMIT 1",
        qualified(schema, name)
    );
    Ok(match session.cell(&look).await? {
        Some(_) => Occupied::HoldsRows,
        None => Occupied::Empty,
    })
}

async fn create(at: &mut Target, work: &DefineWork) -> Result<()> {
    refuse_lost(at, &work.tables)?;
    objects::refuse_others(&mut at.session, &work.spec, &work.objects).await?;
    for schema in ddl::schemas(&work.tables, &at.schema) {
        let there = format!(
            "SELECT 1::text FROM pg_catalog.pg_namespace WHERE nspname = {}",
            text(&schema)
        );
        if at.session.cell(&there).await?.is_none() {
            let sql = format!("CREATE SCHEMA IF NOT EXISTS {}", ident(&schema));
            at.change(&sql).await?;
        }
    }
    match work.spec.target_mode {
        TargetMode::Recreate => replace::run(at, work).await?,
        TargetMode::Truncate => truncate(at, &work.tables).await?,
        TargetMode::RequireEmpty | TargetMode::Append => {}
    }
    objects::with_tables(at, work).await
}

/// Fails if an index requires native DDL that cannot be used. Runs before any table is created.
fn refuse_lost(at: &Target, tables: &[TablePlan]) -> Result<()> {
    for table in tables {
        let lost = ddl::lost(table, at.same_engine);
        if !lost.is_empty() {
            let what = format!(
                "index {} of table {} cannot be created on a renamed table, because it \
                 requires the source's native DDL",
                lost.join(", "),
                table.source.full_name()
            );
            return Err(Error::permanent(Code::NotBuilt, what));
        }
    }
    Ok(())
}

/// Drops a table that was dropped on the source, after removing the foreign keys and inheritance
/// links that the job's other tables have to it. Any other dependent object makes the drop fail.
async fn drop_dropped(at: &mut Target, plan: &TablePlan, tables: &[TablePlan]) -> Result<()> {
    let name = ddl::name(&plan.target, &at.schema);
    let own = ddl::numbers(tables.iter().map(|table| &table.target), &at.schema);
    let keys = format!(
        "SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname) FROM \
         pg_catalog.pg_constraint WHERE contype = 'f' AND confrelid = to_regclass({0}) AND conrelid <> confrelid \
         AND conparentid = 0 AND conrelid = ANY ({own}) UNION ALL SELECT format('ALTER TABLE %s NO \
         INHERIT %s', h.oid::regclass, inhparent::regclass) FROM pg_catalog.pg_inherits JOIN pg_catalog.pg_class h \
         ON h.oid = inhrelid WHERE inhparent = to_regclass({0}) AND NOT h.relispartition AND h.oid = ANY \
         ({own})",
        text(&name)
    );
    for drop in first_cells(&mut at.session, &keys).await? {
        at.change(&drop).await?;
    }
    at.change(&format!("DROP TABLE IF EXISTS {name}")).await?;
    Ok(())
}

/// Creates a table, or verifies that the existing table matches the plan.
pub async fn create_table(at: &mut Target, plan: &TablePlan, mode: TargetMode) -> Result<Made> {
    let table = &plan.target;
    let schema = table.schema.clone().unwrap_or_else(|| at.schema.clone());
    let found = occupied_at(&mut at.session, &schema, &table.name).await?;
    if found == Occupied::Absent {
        let mut sql = ddl::create(plan, &at.schema);
        // Append mode needs the primary key before any rows are inserted.
        if mode == TargetMode::Append {
            let key = ddl::key(plan, &at.schema);
            sql.extend(key.map(|key| format!(";\n{key}")));
        }
        return objects::attempt(at, &sql).await;
    }
    compare(at, table).await?;
    // An empty table with matching columns is accepted, because an earlier attempt of this task may
    // have created it.
    if mode == TargetMode::RequireEmpty && found == Occupied::HoldsRows {
        let what = format!("target table {} is not empty", table.full_name());
        return Err(Error::permanent(Code::TargetNotEmpty, what));
    }
    Ok(Made::Done)
}

/// Truncates the job's existing tables after verifying their columns.
async fn truncate(at: &mut Target, tables: &[TablePlan]) -> Result<()> {
    let mut names = Vec::new();
    for plan in tables {
        let table = &plan.target;
        let schema = table.schema.clone().unwrap_or_else(|| at.schema.clone());
        let found = occupied_at(&mut at.session, &schema, &table.name).await?;
        if found == Occupied::Absent {
            continue;
        }
        compare(at, table).await?;
        // Table partitions are either separate job tables or are truncated through the partitioned
        // table.
        let only = match plan.source.member {
            Some(Member::Root) if ddl::is_native(plan) => continue,
            _ if is_partitioned(at, table).await? => "",
            _ => "ONLY ",
        };
        let name = ddl::name(table, &at.schema);
        let how = format!("{only}{name}");
        names.push(Emptied { name, how });
    }
    empty::run(at, &names).await
}

async fn is_partitioned(at: &mut Target, table: &TableSchema) -> Result<bool> {
    let sql = format!(
        "SELECT (relkind = 'p')::text FROM pg_catalog.pg_class WHERE oid = {}::regclass",
        text(&ddl::name(table, &at.schema))
    );
    Ok(at.session.cell(&sql).await?.as_deref() == Some("true"))
}

/// The outcome of an attempt to create an object.
#[derive(Debug)]
pub enum Made {
    Done,
    /// A dependency does not exist yet, so the attempt should be repeated later.
    Later(Error),
}

/// Fails if the columns of an existing target table do not match the plan.
async fn compare(at: &mut Target, table: &TableSchema) -> Result<()> {
    let name = ddl::name(table, &at.schema);
    let there = inspect_tables::columns_of(&mut at.session, &name).await?;
    let differs = |what: String| {
        let what = format!("table {}: {what}", table.full_name());
        Err(Error::permanent(Code::TargetDiffers, what))
    };
    for column in &table.columns {
        let Some(found) = there.iter().find(|found| found.name == column.name) else {
            return differs(format!("column {} is missing on the target", column.name));
        };
        let (wanted, has) = (bare(&column.native_type), bare(&found.r#type));
        if wanted != has {
            return differs(format!("column {} has type {has} on the target, expected {wanted}", column.name));
        }
        if declared(found)
            != (
                column.generated.is_some(),
                column.nullable && !in_key(table, column),
            )
        {
            return differs(format!("column {} differs from the plan in its NOT NULL or GENERATED attribute on \
                 the target", column.name));
        }
    }
    // An extra column is acceptable if it is nullable or gets a value automatically.
    let needed = |found: &&ColumnRow| {
        let fills_itself = found.expression.is_some() || !found.identity.is_empty();
        found.not_null && !fills_itself && table.column(&found.name).is_none()
    };
    match there.iter().find(needed) {
        None => Ok(()),
        Some(found) => differs(format!("target column {} is NOT NULL without a default, and the job has no values for it", found.name)),
    }
}

/// Returns whether a column is generated and whether it is nullable.
fn declared(found: &ColumnRow) -> (bool, bool) {
    (!found.generated.is_empty(), !found.not_null)
}

fn in_key(table: &TableSchema, column: &common::schema::Column) -> bool {
    table.primary_key.contains(&column.name)
}

/// Normalizes a type name to the form that `format_type` returns.
pub fn bare(native_type: &str) -> String {
    let lower = native_type.trim().replace(", ", ",");
    let word_end = lower
        .find(|c: char| !(c.is_ascii_alphanumeric() || c == '_'))
        .unwrap_or(lower.len());
    let (word, rest) = lower.split_at(word_end);
    let (long, suffix) = match word.to_ascii_lowercase().as_str() {
        "varchar" => ("character varying", ""),
        "char" => ("character", ""),
        "varbit" => ("bit varying", ""),
        "decimal" => ("numeric", ""),
        "bool" => ("boolean", ""),
        "int2" => ("smallint", ""),
        "int" | "int4" => ("integer", ""),
        "int8" => ("bigint", ""),
        "float4" => ("real", ""),
        "float8" => ("double precision", ""),
        "timestamptz" => ("timestamp", " with time zone"),
        "timetz" => ("time", " with time zone"),
        "timestamp" if !rest.contains(" time zone") => ("timestamp", " without time zone"),
        "time" if !rest.contains(" time zone") => ("time", " without time zone"),
        _ => return lower,
    };
    match rest.find('[') {
        Some(array) => format!("{long}{}{suffix}{}", &rest[..array], &rest[array..]),
        None => format!("{long}{rest}{suffix}"),
    }
}

/// Creates the primary key if the table does not have one yet.
async fn key(at: &mut Target, plan: &TablePlan) -> Result<()> {
    let Some(make) = ddl::key(plan, &at.schema) else {
        return Ok(());
    };
    let there = format!(
        "SELECT 1::text FROM pg_catalog.pg_index WHERE indisprimary AND indrelid = {}::regclass",
        text(&ddl::name(&plan.target, &at.schema))
    );
    if at.session.cell(&there).await?.is_none() {
        let shorten = "shorten the long keys on the source or exclude the table with -x";
        let made = at.change(&make).await;
        made.map_err(|failed| if_too_long(failed, Remedy::step(shorten).then(Action::Recreate)))?;
    }
    Ok(())
}

/// Creates a table's missing indexes, and attaches the indexes of table partitions to those of
/// their parents.
pub async fn index(at: &mut Target, plan: &TablePlan, tables: &[TablePlan]) -> Result<()> {
    let table = &plan.target;
    let name = ddl::name(table, &at.schema);
    let sql = format!(
        "SELECT c.relname::text FROM pg_catalog.pg_index i JOIN pg_catalog.pg_class c ON c.oid = \
         i.indexrelid WHERE i.indrelid = {}::regclass",
        text(&name)
    );
    let there = first_cells(&mut at.session, &sql).await?;
    for made in ddl::indexes(plan, at.same_engine, &at.schema) {
        if !there.contains(&made.name) {
            let created = at.change(&made.create).await;
            let by_hand = format!(
                "create index {} manually on the target, using md5() of the long columns",
                ident(&made.name)
            );
            let remedy = Remedy::on_target(by_hand).then(Action::Resume);
            created.map_err(|failed| if_too_long(failed, remedy))?;
            faults::point(Fault::IndexMidway).await?;
        }
    }
    // Parent and partition tasks all try to attach; the last one to finish finds both indexes.
    let family = match &table.member {
        Some(_) => tables,
        None => &[],
    };
    let attached: Vec<String> = family
        .iter()
        .flat_map(|table| ddl::indexes(table, at.same_engine, &at.schema))
        .filter_map(|made| made.attach)
        .collect();
    for attach in &attached {
        attach_index(at, attach).await?;
    }
    Ok(())
}

/// Adds the remedy `way_out` if the error is an exceeded size limit. A B-tree entry holds about
/// 2,700 bytes, whereas other engines hash or truncate longer keys.
fn if_too_long(failed: Failed, remedy: Remedy) -> Error {
    const PROGRAM_LIMIT_EXCEEDED: &str = "54000";
    let mut error = failed.error;
    if failed.sqlstate == PROGRAM_LIMIT_EXCEEDED {
        error.failure = error.failure.remedy(remedy);
    }
    error
}

/// Attaches a partition's index to its parent index. Does nothing if it is already attached or
/// either index does not exist yet.
async fn attach_index(at: &mut Target, attach: &str) -> Result<()> {
    match at.change(attach).await {
        Err(failed) if failed.sqlstate != super::error::UNDEFINED_TABLE => Err(failed.into()),
        _ => Ok(()),
    }
}

pub async fn first_cells(session: &mut Session, sql: &str) -> Result<Vec<String>> {
    let rows = session.rows(sql).await?;
    let first = rows.into_iter().filter_map(|row| row.into_iter().next()?);
    Ok(first.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_spellings_of_a_type_are_one() {
        for (a, b) in [
            ("varchar(20)", "character varying(20)"),
            ("timestamptz(3)", "timestamp(3) with time zone"),
            ("timestamp", "timestamp without time zone"),
            ("decimal(10, 2)", "numeric(10,2)"),
            ("int8", "bigint"),
            ("timestamptz[]", "timestamp with time zone[]"),
        ] {
            assert_eq!(bare(a), bare(b));
        }
        assert_ne!(bare("varchar(10)"), bare("varchar(20)"));
        assert_ne!(bare("timestamp"), bare("timestamptz"));
        assert_eq!(bare("\"char\""), "\"char\"");
    }
}
