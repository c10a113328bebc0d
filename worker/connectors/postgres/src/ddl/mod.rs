//! Runs the DDL tasks on a PostgreSQL target: tables, primary keys, indexes, foreign keys and other
//! schema objects.
//!
//! Each task inspects the target and creates only what is missing, so it is idempotent. Every
//! object is created atomically. The task first registers its session in the fence and
//! terminates the sessions of older epochs, so that a stale worker cannot run a late DROP.

pub(crate) mod alter_enum;
pub(crate) mod column_sequences;
pub(crate) mod create_objects;
pub(crate) mod drop_existing;
pub(crate) mod dry_run;
pub(crate) mod extension_data;
pub(crate) mod foreign_keys;
mod indexed_validation;
pub(crate) mod indexes;
pub(crate) mod initial_privileges;
pub(crate) mod materialized_views;
mod moved_rows;
mod object_editor;
pub(crate) mod reload_staging_tables;
pub(crate) mod rename_replaced_types;
pub(crate) mod required_types;
mod schema_order;
pub(crate) mod sequence_advance;
mod sequences_after_copy;
pub(crate) mod sql_builder;
pub(crate) mod sync_access;
pub(crate) mod target_only;
pub(crate) mod translated_checks;
pub(crate) mod truncate;

use std::borrow::Cow;
use std::collections::BTreeSet;

use common::base::error_code::{Code, ErrorClass};
use common::base::fault_injection::Fault;
use common::base::limits;
use common::plan::TablePlan;
use common::protocol::task::TaskKind;
use common::schema::access_limits::AccessLimits;
use common::schema::{Engine, PartitionRole, TableSchema};
use common::spec::job::TargetMode;
use connector_base::shared::fault_injection;
use connector_base::shared::missing_columns::refuse_missing_columns;
use connector_base::shared::recovery::metadata_tables::metadata_missing_error;
use connector_base::shared::recovery::{self, table_creation_lock};
use connector_base::{DdlRequest, Error, LeaseCheck, Result, TargetTableState};

use self::foreign_keys::create_foreign_keys;
use self::initial_privileges::{Created, InitialPrivileges};
use self::truncate::TruncateItem;
use crate::catalog::occupancy::table_state;
use crate::catalog::tables;
use crate::catalog::tables::catalog_rows::ColumnRow;
use crate::connection::extension_operators::with_extension_operators;
use crate::connection::quote::{ident, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::connection::version::Feature;
use crate::error::PgError;
use crate::load::metadata_tables;

/// Settings for DDL sessions. Function bodies are not validated, because they may reference objects
/// created later and the catalog does not record those dependencies.
const DDL_SETTINGS: &str = "SET check_function_bodies = off; SET client_min_messages = error";

/// Opens the session of a DDL task and registers it in the fence.
pub(crate) async fn open_session(host: &PgEndpoint, work: &DdlRequest) -> Result<DdlSession> {
    let mut session = host.open_for_job(&work.job, PgPurpose::Ddl).await?;
    session.use_database_zone().await?;
    register_in_fence(&mut session, host, work).await?;
    let same_engine = work.spec.source.engine() == Some(Engine::Postgres);
    let search_path = if same_engine {
        ""
    } else {
        required_types::EXTEND_SEARCH_PATH
    };
    let autovacuum = cancel_autovacuum_sql(&session, work);
    session
        .run(&format!("{DDL_SETTINGS}; {autovacuum}{search_path}"))
        .await?;
    // The target's own event triggers apply to the initial copy, as they would to a restored dump.
    let is_initial = work.spec.makes_tables()
        && !work.spec.is_reload()
        && work.spec.include.is_empty()
        && work
            .objects
            .iter()
            .all(|object| object.kind != "event trigger");
    // TimescaleDB passes DDL on to chunks in event triggers.
    let has_hypertables = work.tables.iter().any(|table| table.target.is_hypertable());
    if session.server.has_event_triggers && (is_initial || has_hypertables) {
        session
            .scalar_if_available("RESET session_replication_role")
            .await?;
    }
    Ok(DdlSession {
        session,
        lease: work.current.clone(),
        schema: host.schema.clone(),
        privileges: InitialPrivileges::new(host),
        same_engine,
    })
}

/// Returns the statement that lowers `deadlock_timeout`, if permitted, for a task on newly loaded
/// tables. Autovacuum is likely to be processing them, and yields only after that time. Other tasks
/// keep the default, because after an early deadlock check a reader could become the victim.
fn cancel_autovacuum_sql(session: &PgSession, work: &DdlRequest) -> String {
    let follows_load = matches!(
        work.kind,
        TaskKind::Key { .. }
            | TaskKind::EarlyIndexes { .. }
            | TaskKind::Index { .. }
            | TaskKind::Analyze { .. }
            | TaskKind::ForeignKeys { .. }
    );
    if !follows_load || !work.spec.makes_tables() {
        return String::new();
    }
    let is_permitted = if session.server.has(Feature::ParameterPrivileges) {
        "has_parameter_privilege('deadlock_timeout', 'SET')"
    } else {
        "current_setting('is_superuser') = 'on'"
    };
    format!("SELECT set_config('deadlock_timeout', '20', false) WHERE {is_permitted}; ")
}

/// Runs one DDL task on the target. Implements `TargetDdl::define`.
pub(crate) async fn run_ddl_task(
    host: &PgEndpoint,
    mut work: DdlRequest,
    access: AccessLimits,
) -> Result<()> {
    let mut ddl = open_session(host, &work).await?;
    ddl.privileges.limits = access;
    let tables = work.task_tables()?;
    match work.kind.first_member() {
        TaskKind::Create => run_create_task(&mut ddl, &mut work).await,
        TaskKind::Key { .. } => {
            // Only a table sync sends a batch of one table.
            let is_sync = matches!(&work.kind, TaskKind::Batch(members) if members.len() == 1);
            indexes::create_primary_keys(&mut ddl, tables, is_sync).await
        }
        TaskKind::EarlyIndexes { .. } => indexes::create_indexes(&mut ddl, tables).await,
        TaskKind::Index { .. } => {
            // Jobs started by an older Sterna version have no separate primary key task.
            if work.spec.target_mode != TargetMode::Append {
                indexes::create_primary_keys(&mut ddl, tables, false).await?;
            }
            translated_checks::add_checks(&mut ddl, tables).await?;
            match indexes::create_indexes(&mut ddl, tables).await {
                Err(error) if error.class == ErrorClass::Permanent => {
                    if !create_objects::create_index_dependencies(&mut ddl, &work).await? {
                        return Err(error);
                    }
                    indexes::create_indexes(&mut ddl, tables).await
                }
                result => result,
            }?;
            indexes::attach_indexes(&mut ddl, &work.tables).await
        }
        TaskKind::ForeignKeys { .. } => {
            indexed_validation::set_visibility_map(&mut ddl, &work).await?;
            create_foreign_keys(&mut ddl, tables).await
        }
        TaskKind::Analyze { .. } => {
            indexes::analyze(&mut ddl, tables).await?;
            indexed_validation::set_visibility_map(&mut ddl, &work).await
        }
        TaskKind::Drop { table } => {
            let table = work.table(*table)?;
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
pub(crate) struct DdlSession {
    pub session: PgSession,
    pub lease: LeaseCheck,
    /// The schema for tables whose plan does not name one.
    pub schema: String,
    /// True if the source is also PostgreSQL.
    pub same_engine: bool,
    pub privileges: InitialPrivileges,
}

impl DdlSession {
    /// Runs a DDL statement after confirming that this worker still holds the task's lease.
    pub(crate) async fn execute(&mut self, sql: &str) -> std::result::Result<(), PgError> {
        self.run_under_lease(&with_extension_operators(sql)).await
    }

    async fn run_under_lease(&mut self, sql: &str) -> std::result::Result<(), PgError> {
        let confirmed = self.lease.still_ours().await;
        confirmed.map_err(|error| PgError {
            sqlstate: String::new(),
            error,
        })?;
        let deadline_ms = limits::DDL_DEADLINE_MS;
        self.session.run_within(sql, deadline_ms).await.map(drop)
    }

    /// Runs statements with few round trips, up to the first error. Each has its own transaction,
    /// so that locks do not accumulate. The lease is checked before each round trip; within one, a
    /// new owner terminates the session.
    pub(crate) async fn execute_each(
        &mut self,
        statements: &[String],
    ) -> std::result::Result<(), PgError> {
        for statements in statements.chunks(limits::BATCH_TABLES_MAX) {
            let statements =
                Vec::from_iter(statements.iter().map(|sql| with_extension_operators(sql)));
            let script = format!("BEGIN; {};\nCOMMIT", statements.join(";\nCOMMIT; BEGIN; "));
            if let Err(failed) = self.run_under_lease(&script).await {
                // This fails only if the connection is lost, which the first error reports.
                let _ = self.session.run("ROLLBACK").await;
                return Err(failed);
            }
        }
        Ok(())
    }
}

/// Runs a query for each of the qualified `names` in one round trip, and returns the values of its
/// only column. In the query, `t.oid` is the relation's OID, or NULL if it does not exist.
async fn query_each_relation(
    session: &mut PgSession,
    names: &[String],
    query: &str,
) -> Result<Vec<Vec<String>>> {
    let mut found = vec![Vec::new(); names.len()];
    if names.is_empty() {
        return Ok(found);
    }
    let sql = format!(
        "SELECT (t.no - 1)::text, q.value::text FROM (SELECT no, pg_catalog.to_regclass(name)::oid \
         AS oid FROM pg_catalog.unnest({}) WITH ORDINALITY u(name, no) OFFSET 0) t, LATERAL \
         ({query} OFFSET 0) q(value)",
        sql_builder::text_array(names)
    );
    for row in session.rows(&sql).await? {
        if let [Some(at), Some(value)] = row.as_slice()
            && let Some(values) = at.parse().ok().and_then(|at: usize| found.get_mut(at))
        {
            values.push(value.clone());
        }
    }
    Ok(found)
}

/// Returns those of the qualified `names` that exist as relations.
async fn existing_relations(
    session: &mut PgSession,
    names: Vec<String>,
) -> Result<BTreeSet<String>> {
    let found = query_each_relation(session, &names, "SELECT t.oid").await?;
    let existing = names
        .into_iter()
        .zip(found)
        .filter(|(_, oid)| !oid.is_empty());
    Ok(existing.map(|(name, _)| name).collect())
}

async fn run_create_task(ddl: &mut DdlSession, work: &mut DdlRequest) -> Result<()> {
    let schemas = schema_order::early_schemas(&work.tables, &mut work.objects, &ddl.schema);
    let work = &*work;
    // Other plans have either translated indexes, or those that the target already has.
    if ddl.same_engine && work.spec.moves_rows() {
        ensure_indexes_supported(ddl, &work.tables)?;
    }
    create_objects::ensure_no_conflicts(&mut ddl.session, &work.spec, &work.objects).await?;
    let sql = "SELECT nspname::text FROM pg_catalog.pg_namespace";
    let existing = BTreeSet::from_iter(query_first_column(&mut ddl.session, sql).await?);
    let mut missing = Vec::new();
    for schema in schemas {
        if !existing.contains(&schema) {
            missing.push(ident(&schema));
        }
    }
    for names in missing.chunks(limits::BATCH_TABLES_MAX) {
        let script = Vec::from_iter(
            names
                .iter()
                .map(|name| format!("CREATE SCHEMA IF NOT EXISTS {name}")),
        );
        let created = Vec::from_iter(names.iter().map(|name| Created::Schema(name)));
        ddl.create_restricted(script.join("; "), &created).await?;
    }
    let mut to_create = Vec::from_iter(work.tables.iter());
    match work.spec.target_mode {
        TargetMode::Recreate => drop_existing::drop_for_recreate(ddl, work).await?,
        TargetMode::Truncate => {
            let securing = ddl.row_security_statements(&work.tables).await?;
            to_create = truncate_existing(ddl, &work.tables).await?;
            // The tables stay empty until this task ends, and a failed TRUNCATE must lock nobody out.
            ddl.execute_each(&securing).await?;
        }
        TargetMode::RequireEmpty | TargetMode::Append => {}
    }
    if !ddl.same_engine {
        // The server names an identity column's sequence TABLE_COLUMN_seq unless that name is taken.
        to_create.sort_by_key(|table| !table.target.name.ends_with("_seq"));
    }
    create_objects::create_tables_and_dependencies(ddl, work, to_create).await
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
pub(crate) async fn create_table(
    at: &mut DdlSession,
    plan: &TablePlan,
    mode: TargetMode,
) -> Result<CreateOutcome> {
    let table = &plan.target;
    let schema = table.schema.clone().unwrap_or_else(|| at.schema.clone());
    let found = table_state(&mut at.session, &schema, &table.name).await?;
    if found == TargetTableState::Absent {
        let sql = create_table_script(plan, &at.schema, mode);
        return create_objects::try_create(at, sql, Created::Table(plan)).await;
    }
    let name = sql_builder::qualified_table_name(table, &at.schema);
    verify_columns(
        table,
        &name,
        &tables::read_columns(&mut at.session, &name).await?,
    )?;
    // An empty table with matching columns is accepted, because an earlier attempt of this task may
    // have created it.
    if mode == TargetMode::RequireEmpty && found == TargetTableState::HoldsRows {
        let what = format!("target table {} is not empty", table.full_name());
        return Err(Error::permanent(Code::TargetNotEmpty, what));
    }
    Ok(CreateOutcome::Done)
}

fn create_table_script(plan: &TablePlan, default_schema: &str, mode: TargetMode) -> String {
    let mut plan = Cow::Borrowed(plan);
    if plan.target.admits_violations {
        plan.to_mut().target.checks.clear();
    }
    let plan = &*plan;
    let mut sql = required_types::preamble(plan);
    sql.push_str(&sql_builder::create_table_sql(plan, default_schema));
    // Append mode needs the primary key before any rows are inserted.
    if mode == TargetMode::Append {
        let key = sql_builder::add_primary_key_sql(plan, default_schema);
        sql.extend(key.map(|key| format!(";\n{key}")));
    }
    sql
}

/// Truncates the job's existing tables after verifying their columns. Returns the absent tables.
async fn truncate_existing<'a>(
    ddl: &mut DdlSession,
    plans: &'a [TablePlan],
) -> Result<Vec<&'a TablePlan>> {
    let query = "SELECT c.relkind::text || c.oid::text FROM pg_catalog.pg_class c WHERE c.oid = \
                 t.oid AND c.relkind IN ('r', 'p', 'v', 'm', 'f')";
    let (mut items, mut absent) = (Vec::new(), Vec::new());
    for plans in plans.chunks(limits::BATCH_TABLES_MAX) {
        let mut names = Vec::new();
        for plan in plans {
            names.push(sql_builder::qualified_table_name(&plan.target, &ddl.schema));
        }
        let found = query_each_relation(&mut ddl.session, &names, query).await?;
        let found: Vec<Option<(u32, bool)>> = Vec::from_iter(found.iter().map(|values| {
            let (kind, oid) = values.first()?.split_at(1);
            Some((oid.parse::<u32>().ok()?, kind == "p"))
        }));
        let oids = Vec::from_iter(found.iter().flatten().map(|(oid, _)| *oid));
        let columns = tables::read_columns_by_oid(&mut ddl.session, &oids).await?;
        for ((plan, name), found) in plans.iter().zip(names).zip(found) {
            let Some((oid, is_partitioned)) = found else {
                absent.push(plan);
                continue;
            };
            let existing = columns.get(&oid).map(Vec::as_slice);
            verify_columns(&plan.target, &name, existing.unwrap_or_default())?;
            // Table partitions are either separate job tables or are truncated through the
            // partitioned table.
            let only = match plan.source.member {
                Some(PartitionRole::Root) if sql_builder::uses_native_ddl(plan) => continue,
                _ if is_partitioned || plan.target.is_hypertable() => "",
                _ => "ONLY ",
            };
            let clause = format!("{only}{name}");
            items.push(TruncateItem { name, clause });
        }
    }
    truncate::truncate_tables(ddl, &items).await?;
    for _ in &items {
        fault_injection::point(Fault::CreateMidway).await?;
    }
    Ok(absent)
}

/// Whether a schema object was created or must be retried once its dependency exists.
#[derive(Debug)]
pub(crate) enum CreateOutcome {
    Done,
    /// A dependency does not exist yet, so the attempt should be repeated later.
    MissingDependency(Error),
}

/// Fails if the columns of an existing target table do not match the plan.
fn verify_columns(table: &TableSchema, quoted_name: &str, existing: &[ColumnRow]) -> Result<()> {
    let mut missing = Vec::new();
    let differs = |what: String| {
        let what = format!("table {}: {what}", table.full_name());
        Err(Error::permanent(Code::TargetDiffers, what))
    };
    for column in &table.columns {
        let Some(found) = existing.iter().find(|found| found.name == column.name) else {
            missing.push(column);
            continue;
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
    refuse_missing_columns(
        table,
        quoted_name,
        missing.into_iter(),
        sql_builder::column_definition,
    )?;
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
pub(crate) fn normalize_type_name(native_type: &str) -> String {
    // The qualification depends on the session's `search_path`.
    if native_type.ends_with(".citext") {
        return "citext".to_owned();
    }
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

pub(crate) async fn query_first_column(session: &mut PgSession, sql: &str) -> Result<Vec<String>> {
    let rows = session.rows(sql).await?;
    let first = rows.into_iter().filter_map(|row| row.into_iter().next()?);
    Ok(first.collect())
}

/// Registers a DDL task's session in the fence, and terminates the sessions of older epochs. A
/// create task first creates the fence and ledger tables if necessary. Any other task fails if
/// those tables or the job's fence rows are missing, which means that the job has ended.
pub(crate) async fn register_in_fence(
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
