//! Runs the DDL tasks on a PostgreSQL target: tables, primary keys, indexes, foreign keys and other
//! schema objects.
//!
//! Each task inspects the target and creates only what is missing, so it is idempotent. Every
//! object is created in its own transaction. The task first registers its session in the fence and
//! terminates the sessions of older epochs, so that a stale worker cannot run a late DROP.

mod alter_enum;
pub(crate) mod create_objects;
pub(crate) mod drop_existing;
pub(crate) mod dry_run;
pub(crate) mod foreign_keys;
mod moved_rows;
pub(crate) mod reload_staging_tables;
pub(crate) mod rename_replaced_types;
pub(crate) mod sequence_advance;
mod sequences_after_copy;
pub(crate) mod sql_builder;
pub(crate) mod truncate;

use common::base::error_code::{Code, ErrorClass};
use common::base::fault_injection::Fault;
use common::base::limits;
use common::base::remedy::{Action, Remedy};
use common::plan::TablePlan;
use common::protocol::task::TaskKind;
use common::schema::{Engine, PartitionRole, TableRef, TableSchema};
use common::spec::job::TargetMode;
use connector_base::shared::fault_injection;
use connector_base::shared::recovery::metadata_tables::metadata_missing_error;
use connector_base::shared::recovery::{self, table_creation_lock};
use connector_base::{DdlRequest, Error, LeaseCheck, Result, TargetTableState};

use self::foreign_keys::create_foreign_keys;
use self::truncate::TruncateItem;
use crate::catalog::tables;
use crate::catalog::tables::catalog_rows::ColumnRow;
use crate::connection::quote::{ident, qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::error::PgError;
use crate::load::metadata_tables;

/// Settings for DDL sessions. Function bodies are not validated, because they may reference objects
/// created later and the catalog does not record those dependencies.
const DDL_SETTINGS: &str = "SET check_function_bodies = off; SET client_min_messages = error";

/// Runs one DDL task on the target. Implements `TargetConnector::define`.
pub async fn run_ddl_task(host: &PgEndpoint, work: DdlRequest) -> Result<()> {
    let mut session = host.open_for_job(&work.job, PgPurpose::Ddl).await?;
    register_in_fence(&mut session, host, &work).await?;
    session.run(DDL_SETTINGS).await?;
    let mut ddl = DdlSession {
        session,
        lease: work.current.clone(),
        schema: host.schema.clone(),
        same_engine: work.spec.source.engine() == Some(Engine::Postgres),
    };
    match &work.kind {
        TaskKind::Create => run_create_task(&mut ddl, &work).await,
        TaskKind::Key { table } => create_primary_key(&mut ddl, task_table(&work, table.0)?).await,
        TaskKind::Index { table } => {
            let table = task_table(&work, table.0)?;
            // Jobs started by an older Sterna version have no separate primary key task.
            if work.spec.target_mode != TargetMode::Append {
                create_primary_key(&mut ddl, table).await?;
            }
            match create_indexes(&mut ddl, table, &work.tables).await {
                Err(error) if error.class == ErrorClass::Permanent => {
                    if !create_objects::create_index_dependencies(&mut ddl, &work).await? {
                        return Err(error);
                    }
                    create_indexes(&mut ddl, table, &work.tables).await
                }
                result => result,
            }?;
            sequences_after_copy::advance_sequences(&mut ddl, &work, table).await
        }
        TaskKind::ForeignKeys { table } => {
            create_foreign_keys(&mut ddl, task_table(&work, table.0)?).await
        }
        TaskKind::Drop { table } => {
            let table = task_table(&work, table.0)?;
            drop_removed_table(&mut ddl, table, &work.tables).await
        }
        TaskKind::Objects => create_objects::create_post_data_objects(&mut ddl, &work).await,
        other => {
            let what = format!("task {} is not a DDL task", other.name());
            Err(Error::permanent(Code::Internal, what))
        }
    }
}

/// A target session for running DDL under a task's lease.
pub struct DdlSession {
    pub session: PgSession,
    pub lease: LeaseCheck,
    /// The schema for tables whose plan does not name one.
    pub schema: String,
    /// True if the source is also PostgreSQL.
    pub same_engine: bool,
}

impl DdlSession {
    /// Runs a DDL statement after confirming that this worker still holds the task's lease.
    pub async fn execute(&mut self, sql: &str) -> std::result::Result<(), PgError> {
        let confirmed = self.lease.still_ours().await;
        confirmed.map_err(|error| PgError {
            sqlstate: String::new(),
            error,
        })?;
        let deadline_ms = limits::DDL_DEADLINE_MS;
        self.session.run_within(sql, deadline_ms).await.map(drop)
    }
}

/// Returns the plan of a task's table. `work.tables` holds either all planned tables or only that
/// table.
fn task_table(work: &DdlRequest, table: u32) -> Result<&TablePlan> {
    let by_number = work.tables.get(table as usize);
    let alone = work.tables.first().filter(|_| work.tables.len() == 1);
    by_number
        .or(alone)
        .ok_or_else(|| Error::permanent(Code::Internal, format!("the plan has no table {table}")))
}

/// Returns whether a target table is absent, is empty or contains rows.
pub async fn table_occupancy(
    session: &mut PgSession,
    host: &PgEndpoint,
    table: &TableRef,
) -> Result<TargetTableState> {
    let schema = host.schema_of(table.schema.as_deref());
    occupancy_by_name(session, schema, &table.name).await
}

async fn occupancy_by_name(
    session: &mut PgSession,
    schema: &str,
    name: &str,
) -> Result<TargetTableState> {
    let exists = format!(
        "SELECT c.relkind::text FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid \
         = c.relnamespace WHERE n.nspname = {} AND c.relname = {} AND c.relkind IN ('r', 'p', 'v', \
         'm', 'f')",
        quote_literal(schema),
        quote_literal(name)
    );
    let Some(kind) = session.scalar(&exists).await? else {
        return Ok(TargetTableState::Absent);
    };
    // The rows of child tables do not count.
    let only = if kind == "r" { "ONLY " } else { "" };
    let row_probe = format!(
        "SELECT 1::text FROM {only}{} LIMIT 1",
        qualified(schema, name)
    );
    Ok(match session.scalar(&row_probe).await? {
        Some(_) => TargetTableState::HoldsRows,
        None => TargetTableState::Empty,
    })
}

async fn run_create_task(ddl: &mut DdlSession, work: &DdlRequest) -> Result<()> {
    ensure_indexes_supported(ddl, &work.tables)?;
    create_objects::ensure_no_conflicts(&mut ddl.session, &work.spec, &work.objects).await?;
    for schema in sql_builder::target_schemas(&work.tables, &ddl.schema) {
        let exists_sql = format!(
            "SELECT 1::text FROM pg_catalog.pg_namespace WHERE nspname = {}",
            quote_literal(&schema)
        );
        if ddl.session.scalar(&exists_sql).await?.is_none() {
            let sql = format!("CREATE SCHEMA IF NOT EXISTS {}", ident(&schema));
            ddl.execute(&sql).await?;
        }
    }
    match work.spec.target_mode {
        TargetMode::Recreate => drop_existing::drop_for_recreate(ddl, work).await?,
        TargetMode::Truncate => truncate_existing(ddl, &work.tables).await?,
        TargetMode::RequireEmpty | TargetMode::Append => {}
    }
    create_objects::create_tables_and_dependencies(ddl, work).await
}

/// Fails if an index requires native DDL that cannot be used. Runs before any table is created.
fn ensure_indexes_supported(at: &DdlSession, tables: &[TablePlan]) -> Result<()> {
    for table in tables {
        let lost = sql_builder::unsupported_indexes(table, at.same_engine);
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
async fn drop_removed_table(
    at: &mut DdlSession,
    plan: &TablePlan,
    tables: &[TablePlan],
) -> Result<()> {
    let name = sql_builder::qualified_table_name(&plan.target, &at.schema);
    let own = sql_builder::oid_array(tables.iter().map(|table| &table.target), &at.schema);
    let keys = format!(
        "SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname) FROM \
         pg_catalog.pg_constraint WHERE contype = 'f' AND confrelid = to_regclass({0}) AND conrelid <> confrelid \
         AND conparentid = 0 AND conrelid = ANY ({own}) UNION ALL SELECT format('ALTER TABLE %s NO \
         INHERIT %s', h.oid::regclass, inhparent::regclass) FROM pg_catalog.pg_inherits JOIN pg_catalog.pg_class h \
         ON h.oid = inhrelid WHERE inhparent = to_regclass({0}) AND NOT h.relispartition AND h.oid = ANY \
         ({own})",
        quote_literal(&name)
    );
    for drop in query_first_column(&mut at.session, &keys).await? {
        at.execute(&drop).await?;
    }
    at.execute(&format!("DROP TABLE IF EXISTS {name}")).await?;
    Ok(())
}

/// Creates a table, or verifies that the existing table matches the plan.
pub async fn create_table(
    at: &mut DdlSession,
    plan: &TablePlan,
    mode: TargetMode,
) -> Result<CreateOutcome> {
    let table = &plan.target;
    let schema = table.schema.clone().unwrap_or_else(|| at.schema.clone());
    let found = occupancy_by_name(&mut at.session, &schema, &table.name).await?;
    if found == TargetTableState::Absent {
        let mut sql = sql_builder::create_table_sql(plan, &at.schema);
        // Append mode needs the primary key before any rows are inserted.
        if mode == TargetMode::Append {
            let key = sql_builder::add_primary_key_sql(plan, &at.schema);
            sql.extend(key.map(|key| format!(";\n{key}")));
        }
        return create_objects::try_create(at, &sql).await;
    }
    verify_columns(at, table).await?;
    // An empty table with matching columns is accepted, because an earlier attempt of this task may
    // have created it.
    if mode == TargetMode::RequireEmpty && found == TargetTableState::HoldsRows {
        let what = format!("target table {} is not empty", table.full_name());
        return Err(Error::permanent(Code::TargetNotEmpty, what));
    }
    Ok(CreateOutcome::Done)
}

/// Truncates the job's existing tables after verifying their columns.
async fn truncate_existing(ddl: &mut DdlSession, tables: &[TablePlan]) -> Result<()> {
    let mut names = Vec::new();
    for plan in tables {
        let table = &plan.target;
        let schema = table.schema.clone().unwrap_or_else(|| ddl.schema.clone());
        let found = occupancy_by_name(&mut ddl.session, &schema, &table.name).await?;
        if found == TargetTableState::Absent {
            continue;
        }
        verify_columns(ddl, table).await?;
        // Table partitions are either separate job tables or are truncated through the partitioned
        // table.
        let only = match plan.source.member {
            Some(PartitionRole::Root) if sql_builder::uses_native_ddl(plan) => continue,
            _ if is_partitioned(ddl, table).await? => "",
            _ => "ONLY ",
        };
        let name = sql_builder::qualified_table_name(table, &ddl.schema);
        let clause = format!("{only}{name}");
        names.push(TruncateItem { name, clause });
    }
    truncate::truncate_tables(ddl, &names).await
}

async fn is_partitioned(at: &mut DdlSession, table: &TableSchema) -> Result<bool> {
    let sql = format!(
        "SELECT (relkind = 'p')::text FROM pg_catalog.pg_class WHERE oid = {}::regclass",
        quote_literal(&sql_builder::qualified_table_name(table, &at.schema))
    );
    Ok(at.session.scalar(&sql).await?.as_deref() == Some("true"))
}

/// Whether a schema object was created or must be retried once its dependency exists.
#[derive(Debug)]
pub enum CreateOutcome {
    Done,
    /// A dependency does not exist yet, so the attempt should be repeated later.
    MissingDependency(Error),
}

/// Fails if the columns of an existing target table do not match the plan.
async fn verify_columns(ddl: &mut DdlSession, table: &TableSchema) -> Result<()> {
    let name = sql_builder::qualified_table_name(table, &ddl.schema);
    let existing = tables::read_columns(&mut ddl.session, &name).await?;
    let differs = |what: String| {
        let what = format!("table {}: {what}", table.full_name());
        Err(Error::permanent(Code::TargetDiffers, what))
    };
    for column in &table.columns {
        let Some(found) = existing.iter().find(|found| found.name == column.name) else {
            return differs(format!("column {} is missing on the target", column.name));
        };
        let (expected, actual) = (
            normalize_type_name(&column.native_type),
            normalize_type_name(&found.r#type),
        );
        if expected != actual {
            return differs(format!(
                "column {} has type {actual} on the target, expected {expected}",
                column.name
            ));
        }
        if column_attributes(found)
            != (
                column.generated.is_some(),
                column.nullable && !is_in_primary_key(table, column),
            )
        {
            return differs(format!(
                "column {} differs from the plan in its NOT NULL or GENERATED attribute on \
                 the target",
                column.name
            ));
        }
    }
    // An extra column is acceptable if it is nullable or gets a value automatically.
    let needed = |found: &&ColumnRow| {
        let has_default = found.expression.is_some() || !found.identity.is_empty();
        found.not_null && !has_default && table.column(&found.name).is_none()
    };
    match existing.iter().find(needed) {
        None => Ok(()),
        Some(found) => differs(format!(
            "target column {} is NOT NULL without a default, and the job has no values for it",
            found.name
        )),
    }
}

/// Returns whether a column is generated and whether it is nullable.
fn column_attributes(found: &ColumnRow) -> (bool, bool) {
    (!found.generated.is_empty(), !found.not_null)
}

fn is_in_primary_key(table: &TableSchema, column: &common::schema::Column) -> bool {
    table.primary_key.contains(&column.name)
}

/// Normalizes a type name to the form that `format_type` returns.
pub fn normalize_type_name(native_type: &str) -> String {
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
async fn create_primary_key(ddl: &mut DdlSession, plan: &TablePlan) -> Result<()> {
    let Some(add_key) = sql_builder::add_primary_key_sql(plan, &ddl.schema) else {
        return Ok(());
    };
    let exists_sql = format!(
        "SELECT 1::text FROM pg_catalog.pg_index WHERE indisprimary AND indrelid = {}::regclass",
        quote_literal(&sql_builder::qualified_table_name(
            &plan.target,
            &ddl.schema
        ))
    );
    if ddl.session.scalar(&exists_sql).await?.is_none() {
        let shorten = "shorten the long keys on the source or exclude the table with -x";
        let result = moved_rows::add_key_removing_copies(ddl, plan, &add_key).await;
        result.map_err(|failed| {
            with_key_size_remedy(failed, Remedy::step(shorten).then(Action::Recreate))
        })?;
    }
    Ok(())
}

/// Creates a table's missing indexes, and attaches the indexes of table partitions to those of
/// their parents.
pub async fn create_indexes(
    ddl: &mut DdlSession,
    plan: &TablePlan,
    tables: &[TablePlan],
) -> Result<()> {
    let table = &plan.target;
    let name = sql_builder::qualified_table_name(table, &ddl.schema);
    let sql = format!(
        "SELECT c.relname::text FROM pg_catalog.pg_index i JOIN pg_catalog.pg_class c ON c.oid = \
         i.indexrelid WHERE i.indrelid = {}::regclass",
        quote_literal(&name)
    );
    let existing = query_first_column(&mut ddl.session, &sql).await?;
    for index in sql_builder::index_statements(plan, ddl.same_engine, &ddl.schema) {
        if !existing.contains(&index.name) {
            let created = ddl.execute(&index.create).await;
            let manual_step = format!(
                "create index {} manually on the target, using md5() of the long columns",
                ident(&index.name)
            );
            let remedy = Remedy::on_target(manual_step).then(Action::Resume);
            created.map_err(|failed| with_key_size_remedy(failed, remedy))?;
            fault_injection::point(Fault::IndexMidway).await?;
        }
    }
    // Parent and partition tasks all try to attach; the last one to finish finds both indexes.
    let hierarchy = match &table.member {
        Some(_) => tables,
        None => &[],
    };
    let attached: Vec<String> = hierarchy
        .iter()
        .flat_map(|table| sql_builder::index_statements(table, ddl.same_engine, &ddl.schema))
        .filter_map(|index| index.attach)
        .collect();
    for attach in &attached {
        attach_index(ddl, attach).await?;
    }
    Ok(())
}

/// Adds the remedy `way_out` if the error is an exceeded size limit. A B-tree entry holds about
/// 2,700 bytes, whereas other engines hash or truncate longer keys.
fn with_key_size_remedy(failed: PgError, remedy: Remedy) -> Error {
    const PROGRAM_LIMIT_EXCEEDED: &str = "54000";
    let mut error = failed.error;
    if failed.sqlstate == PROGRAM_LIMIT_EXCEEDED {
        error.failure = error.failure.remedy(remedy);
    }
    error
}

/// Attaches a partition's index to its parent index. Does nothing if it is already attached or
/// either index does not exist yet.
async fn attach_index(at: &mut DdlSession, attach: &str) -> Result<()> {
    match at.execute(attach).await {
        Err(failed) if failed.sqlstate != crate::error::UNDEFINED_TABLE => Err(failed.into()),
        _ => Ok(()),
    }
}

pub async fn query_first_column(session: &mut PgSession, sql: &str) -> Result<Vec<String>> {
    let rows = session.rows(sql).await?;
    let first = rows.into_iter().filter_map(|row| row.into_iter().next()?);
    Ok(first.collect())
}

/// Registers a DDL task's session in the fence, and terminates the sessions of older epochs. A
/// create task first creates the fence and ledger tables if necessary. Any other task fails if
/// those tables or the job's fence rows are missing, which means that the job has ended.
pub async fn register_in_fence(
    session: &mut PgSession,
    host: &PgEndpoint,
    work: &DdlRequest,
) -> Result<()> {
    if !matches!(work.kind, TaskKind::Create) {
        let metadata = metadata_tables::find(session, host)
            .await?
            .ok_or_else(metadata_missing_error)?;
        recovery::register_ddl_session(session, &metadata, work).await?;
        return Ok(());
    }
    fault_injection::point(Fault::CreateBeforeBooks).await?;
    table_creation_lock::acquire(session, &work.job, &work.current).await?;
    let metadata = metadata_tables::ensure(session, host, &work.current).await?;
    recovery::register_ddl_session(session, &metadata, work).await?;
    fault_injection::point(Fault::CreateAfterBooks).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn type_aliases_normalize_to_the_same_name() {
        for (a, b) in [
            ("varchar(20)", "character varying(20)"),
            ("timestamptz(3)", "timestamp(3) with time zone"),
            ("timestamp", "timestamp without time zone"),
            ("decimal(10, 2)", "numeric(10,2)"),
            ("int8", "bigint"),
            ("timestamptz[]", "timestamp with time zone[]"),
        ] {
            assert_eq!(normalize_type_name(a), normalize_type_name(b));
        }
        assert_ne!(
            normalize_type_name("varchar(10)"),
            normalize_type_name("varchar(20)")
        );
        assert_ne!(
            normalize_type_name("timestamp"),
            normalize_type_name("timestamptz")
        );
        assert_eq!(normalize_type_name("\"char\""), "\"char\"");
    }
}
