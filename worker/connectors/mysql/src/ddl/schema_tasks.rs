//! Runs the DDL tasks on a target: creating tables, indexes, foreign keys and other objects, and
//! dropping tables.
//!
//! Each task inspects the catalog and does only the remaining work, so it is idempotent. A task
//! first registers its session in the fence and kills sessions of older epochs, so a stale worker
//! cannot run a late `DROP`.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::plan::TablePlan;
use common::protocol::task::TaskKind;
use common::schema::{CellForm, Column, ObjectStage, TableSchema};
use common::spec::job::{FollowMode, TargetMode};
use connector_base::shared::fault_injection;
use connector_base::shared::recovery::metadata_tables::metadata_missing_error;
use connector_base::shared::recovery::{self, table_creation_lock};
use connector_base::{DdlRequest, Error, Result, Role, TargetTableState};

use super::leased_session::MysqlDdlSession;
use super::{create_objects, sql_builder};
use crate::catalog::inspection;
use crate::catalog::type_mapping::{self, TypeClass, normalize_type};
use crate::connection::quote::{database_of, quote_ident, table_name, text_literal};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};
use crate::error::{INVALID_FK_REFERENCE, MALFORMED_FOREIGN_KEY, MysqlError};
use crate::load::metadata_tables;

/// Runs one DDL task on the target.
pub async fn run_ddl_task(host: &MysqlHost, work: DdlRequest) -> Result<()> {
    for table in &work.tables {
        inspection::require_supported_types(&table.target)?;
    }
    let mut ddl = MysqlDdlSession {
        session: host.open(Role::Target, SessionUse::Ddl).await?,
        lease: work.current.clone(),
        is_retry: false,
    };
    // Schema inspection has already reported if the user cannot set this variable.
    let _ = ddl.session.run(sql_builder::EXPLICIT_DEFAULTS).await;
    let objects_db = sql_builder::objects_database(host.database.as_str(), &work.tables);
    match &work.kind {
        TaskKind::Create => create_all(&mut ddl, host, &work, objects_db).await?,
        TaskKind::Index { table } => {
            ddl.is_retry = register_session(&mut ddl, host, &work).await?;
            let table = task_table(&work, table.0)?;
            create_indexes(&mut ddl, &host.database, &table.target).await?;
        }
        TaskKind::ForeignKeys { table } => {
            ddl.is_retry = register_session(&mut ddl, host, &work).await?;
            let table = task_table(&work, table.0)?;
            match work.spec.reload {
                Some(_) => {
                    create_compatible_foreign_keys(&mut ddl, &host.database, &table.target).await?
                }
                None => create_foreign_keys(&mut ddl, &host.database, &table.target).await?,
            }
        }
        TaskKind::Drop { table } => {
            register_session(&mut ddl, host, &work).await?;
            let table = task_table(&work, table.0)?;
            replicate_table_drop(&mut ddl, &host.database, &table.target, &work.tables).await?;
        }
        TaskKind::Objects => {
            // A task of an aborted cutover may have created the objects already.
            let may_exist = work.spec.follow == FollowMode::Live;
            ddl.is_retry = register_session(&mut ddl, host, &work).await? || may_exist;
            create_objects::create_objects(&mut ddl, objects_db, &work, ObjectStage::AfterData)
                .await?;
        }
        other => {
            let what = format!("task {} is not a DDL task for the target", other.name());
            return Err(Error::permanent(Code::Internal, what));
        }
    }
    Ok(())
}

async fn create_all(
    ddl: &mut MysqlDdlSession,
    host: &MysqlHost,
    work: &DdlRequest,
    objects_db: &str,
) -> Result<()> {
    fault_injection::point(Fault::CreateBeforeBooks).await?;
    table_creation_lock::acquire(&mut ddl.session, &work.job, &ddl.lease).await?;
    let metadata = metadata_tables::find_metadata(&mut ddl.session, &host.database).await?;
    let is_known = match &metadata {
        Some(metadata) => metadata.contains_job(&mut ddl.session, &work.job).await?,
        None => false,
    };
    // If the job has already started on this target, it may have created the existing objects.
    if !is_known {
        create_objects::reject_conflicting_objects(&mut ddl.session, objects_db, work).await?;
    }
    register_session(ddl, host, work).await?;
    ddl.is_retry = is_known;
    fault_injection::point(Fault::CreateAfterBooks).await?;
    let database = host.database.as_str();
    for name in additional_databases(database, &work.tables) {
        ddl.run_ddl(&sql_builder::create_database_sql(name)).await?;
    }
    // The staging database of a reload is dropped later, so its tables must use the sequences in
    // the permanent database.
    let objects_db = work.spec.reload.as_ref().map_or(objects_db, |_| database);
    create_objects::create_objects(ddl, objects_db, work, ObjectStage::BeforeTables).await?;
    for table in &work.tables {
        create_table(ddl, database, table, work.spec.target_mode).await?;
        fault_injection::point(Fault::CreateMidway).await?;
    }
    Ok(())
}

/// Returns the target databases of `tables` other than the URL's database.
fn additional_databases<'a>(default: &'a str, tables: &'a [TablePlan]) -> BTreeSet<&'a str> {
    let names = tables
        .iter()
        .map(|table| database_of(default, &table.target));
    names.filter(|name| *name != default).collect()
}

/// Returns the plan of the task's table. `work.tables` holds either all planned tables or only that
/// one.
fn task_table(work: &DdlRequest, table: u32) -> Result<&TablePlan> {
    let by_number = work.tables.get(table as usize);
    let alone = work.tables.first().filter(|_| work.tables.len() == 1);
    by_number.or(alone).ok_or_else(|| {
        Error::permanent(
            Code::Internal,
            format!("the plan has no table with number {table}"),
        )
    })
}

/// Registers the task's session in the fence. A create task creates the fence and ledger tables if
/// needed. Other tasks fail if those tables or the job's rows are missing, which means that the job
/// has ended.
async fn register_session(
    ddl: &mut MysqlDdlSession,
    host: &MysqlHost,
    work: &DdlRequest,
) -> Result<bool> {
    let creates = matches!(work.kind, TaskKind::Create);
    let metadata = if creates {
        metadata_tables::ensure_metadata(&mut ddl.session, &host.database, &ddl.lease).await?
    } else {
        metadata_tables::find_metadata(&mut ddl.session, &host.database)
            .await?
            .ok_or_else(metadata_missing_error)?
    };
    recovery::register_ddl_session(&mut ddl.session, &metadata, work).await
}

/// Returns whether a table is absent, is empty or contains rows.
pub async fn table_occupancy(
    session: &mut MysqlSession,
    database: &str,
    table: &str,
) -> Result<TargetTableState> {
    let exists = format!(
        "SELECT 1 FROM information_schema.tables WHERE table_schema = {} AND table_name = {}",
        text_literal(database),
        text_literal(table)
    );
    if session.query_row(&exists).await?.is_none() {
        return Ok(TargetTableState::Absent);
    }
    let probe = format!(
        "SELECT 1 FROM {}.{} LIMIT 1",
        quote_ident(database),
        quote_ident(table)
    );
    Ok(match session.query_row(&probe).await? {
        Some(_) => TargetTableState::HoldsRows,
        None => TargetTableState::Empty,
    })
}

/// Creates a table, or validates, truncates or recreates an existing one according to `mode`.
pub async fn create_table(
    ddl: &mut MysqlDdlSession,
    database: &str,
    plan: &TablePlan,
    mode: TargetMode,
) -> Result<()> {
    let table = &plan.target;
    let name = table_name(database, table);
    let schema = database_of(database, table);
    let found = if mode == TargetMode::Recreate {
        drop_table_or_view(ddl, schema, &table.name).await?;
        TargetTableState::Absent
    } else {
        table_occupancy(&mut ddl.session, schema, &table.name).await?
    };
    if found == TargetTableState::Absent {
        let created = ddl
            .run_ddl(&sql_builder::create_table_sql(database, table))
            .await;
        created.map_err(|failed| with_table_context(failed, table))?;
        return verify_enum_definitions(&mut ddl.session, database, plan).await;
    }
    match mode {
        // An empty table with matching columns is accepted, because an earlier attempt may have
        // created it.
        TargetMode::RequireEmpty if found == TargetTableState::HoldsRows => {
            let what = format!("target table {} is not empty", table.name);
            return Err(Error::permanent(Code::TargetNotEmpty, what));
        }
        TargetMode::RequireEmpty | TargetMode::Append | TargetMode::Recreate => {}
        TargetMode::Truncate => {
            validate_existing_table(&mut ddl.session, database, table).await?;
            ddl.run_ddl(&format!("TRUNCATE TABLE {name}")).await?;
        }
    }
    validate_existing_table(&mut ddl.session, database, table).await
}

/// Fails if the target changed the members of an `ENUM` or `SET` column on creation. Native rows
/// carry member numbers, so their values would change. MariaDB strips trailing spaces even from
/// binary members.
async fn verify_enum_definitions(
    session: &mut MysqlSession,
    database: &str,
    plan: &TablePlan,
) -> Result<()> {
    let (table, is_native) = (&plan.target, plan.form == CellForm::Native);
    let is_listed =
        |column: &Column| type_mapping::type_class(&column.native_type) == TypeClass::EnumOrSet;
    if !is_native || !table.columns.iter().any(is_listed) {
        return Ok(());
    }
    for created in inspection::existing_columns(session, database, table).await? {
        let planned = table.column(&created.name).filter(|other| is_listed(other));
        if let Some(planned) = planned.filter(|other| {
            normalize_type(&other.native_type) != normalize_type(&created.native_type)
        }) {
            let what = format!(
                "column {}.{}: the target created type {} instead of {}",
                table.name, created.name, created.native_type, planned.native_type
            );
            return Err(Error::permanent(Code::UnsupportedType, what));
        }
    }
    Ok(())
}

/// Drops the table or view with the given name. A source table may have been a view during an
/// earlier copy.
async fn drop_table_or_view(at: &mut MysqlDdlSession, database: &str, table: &str) -> Result<()> {
    let sql = format!(
        "SELECT IF(table_type = 'VIEW', 'VIEW', 'TABLE') FROM information_schema.tables WHERE table_schema = {} AND \
         table_name = {}",
        text_literal(database),
        text_literal(table)
    );
    if let Some(kind) = at.session.query_value(&sql).await? {
        at.run_ddl(&format!(
            "DROP {kind} {}.{}",
            quote_ident(database),
            quote_ident(table)
        ))
        .await?;
    }
    Ok(())
}

/// Fails unless an existing table uses InnoDB and has the planned columns.
async fn validate_existing_table(
    session: &mut MysqlSession,
    database: &str,
    table: &TableSchema,
) -> Result<()> {
    let sql = format!(
        "SELECT engine FROM information_schema.tables WHERE table_schema = {} AND table_name = {}",
        text_literal(database_of(database, table)),
        text_literal(&table.name)
    );
    let engine = session.query_value(&sql).await?.unwrap_or_default();
    if !engine.eq_ignore_ascii_case("InnoDB") {
        let what = format!(
            "target table {} uses storage engine {engine:?}, but InnoDB is required",
            table.name
        );
        let fix = format!("ALTER TABLE {} ENGINE=InnoDB", quote_ident(&table.name));
        let mut error = Error::permanent(Code::NotTransactional, what);
        error.failure.fixes.push(fix);
        return Err(error);
    }
    let existing = inspection::existing_columns(session, database, table).await?;
    let differs = |what: String| {
        let what = format!("table {}: {what}", table.name);
        Err(Error::permanent(Code::TargetDiffers, what))
    };
    for column in &table.columns {
        let Some(found) = existing.iter().find(|found| found.name == column.name) else {
            return differs(format!("column {} is missing", column.name));
        };
        if let Some(difference) = column_difference(column, found) {
            return differs(difference);
        }
    }
    // Extra target columns are allowed if the server can fill them.
    let needed = |found: &&Column| {
        let fills_itself =
            found.default.is_some() || found.auto_increment || found.generated.is_some();
        !found.nullable && !fills_itself && table.column(&found.name).is_none()
    };
    match existing.iter().find(needed) {
        None => Ok(()),
        Some(found) => differs(format!(
            "column {} exists only on the target and is NOT NULL without a default",
            found.name
        )),
    }
}

/// Describes the first difference between a planned column and the column `found` on the target.
fn column_difference(column: &Column, found: &Column) -> Option<String> {
    let (expected, actual) = (
        normalize_type(&column.native_type),
        normalize_type(&found.native_type),
    );
    if expected != actual {
        return Some(format!(
            "column {} has type {actual}, expected {expected}",
            column.name
        ));
    }
    if column.generated.is_some() != found.generated.is_some() || column.nullable != found.nullable
    {
        return Some(format!(
            "column {} is {}, expected {}",
            column.name,
            describe_attributes(found),
            describe_attributes(column)
        ));
    }
    if column.charset.is_some() && column.charset != found.charset {
        return Some(format!(
            "column {} has character set {}, expected {}",
            column.name,
            found.charset.as_deref().unwrap_or("binary"),
            column.charset.as_deref().unwrap_or("binary")
        ));
    }
    None
}

/// Builds a table's missing indexes in one pass, then sets its `AUTO_INCREMENT` value.
pub async fn create_indexes(
    ddl: &mut MysqlDdlSession,
    database: &str,
    table: &TableSchema,
) -> Result<()> {
    let name = table_name(database, table);
    let existing = index_names(&mut ddl.session, database, table).await?;
    let missing = |item: &&common::schema::Index| {
        !existing
            .iter()
            .any(|name| name.eq_ignore_ascii_case(&item.name))
    };
    let items = table
        .indexes
        .iter()
        .filter(missing)
        .map(sql_builder::index_sql);
    let mut counted = table.clone();
    // Inserted rows may already have advanced the counter far enough.
    if next_auto_increment(&mut ddl.session, database, table).await? >= counted.auto_increment {
        counted.auto_increment = None;
    }
    for statement in sql_builder::add_index_clauses(&counted, items.collect()) {
        let alter = format!("ALTER TABLE {name} {statement}");
        let altered = ddl.run_ddl(&alter).await;
        altered.map_err(|failed| with_table_context(failed, table))?;
        fault_injection::point(Fault::IndexMidway).await?;
    }
    Ok(())
}

/// Returns the names of the table's existing indexes.
pub async fn index_names(
    session: &mut MysqlSession,
    database: &str,
    table: &TableSchema,
) -> Result<Vec<String>> {
    let sql = format!(
        "SELECT DISTINCT index_name FROM information_schema.statistics WHERE table_schema = {} \
         AND table_name = {}",
        text_literal(database_of(database, table)),
        text_literal(&table.name)
    );
    query_first_column(session, &sql).await
}

/// Returns the table's next `AUTO_INCREMENT` value. The server may report none when the value is 1.
pub async fn next_auto_increment(
    session: &mut MysqlSession,
    database: &str,
    table: &TableSchema,
) -> Result<Option<u64>> {
    let sql = format!(
        "SELECT auto_increment FROM information_schema.tables WHERE table_schema = {} AND \
         table_name = {}",
        text_literal(database_of(database, table)),
        text_literal(&table.name)
    );
    let next = session.query_value(&sql).await?;
    Ok(next.and_then(|next| next.parse().ok()))
}

/// Prefixes the error of a failed DDL statement with the table name.
pub fn with_table_context(failed: MysqlError, table: &TableSchema) -> Error {
    let mut error = failed.error;
    let what = &mut error.failure.what;
    *what = format!("table {}: {what}", table.full_name());
    error
}

fn describe_attributes(column: &Column) -> &'static str {
    match (column.generated.is_some(), column.nullable) {
        (false, true) => "nullable",
        (false, false) => "NOT NULL",
        (true, true) => "generated and nullable",
        (true, false) => "generated and NOT NULL",
    }
}

/// Returns the names of the table's existing foreign keys.
pub async fn foreign_key_names(
    session: &mut MysqlSession,
    database: &str,
    table: &TableSchema,
) -> Result<Vec<String>> {
    let sql = format!(
        "SELECT constraint_name FROM information_schema.table_constraints WHERE table_schema = {} \
         AND table_name = {} AND constraint_type = 'FOREIGN KEY'",
        text_literal(database_of(database, table)),
        text_literal(&table.name)
    );
    query_first_column(session, &sql).await
}

/// Adds a table's missing foreign keys. `foreign_key_checks` is off, because the rows come from the
/// source and a parent table may be excluded from the job.
pub async fn create_foreign_keys(
    at: &mut MysqlDdlSession,
    database: &str,
    table: &TableSchema,
) -> Result<()> {
    let items = missing_foreign_key_clauses(&mut at.session, database, table).await?;
    if items.is_empty() {
        return Ok(());
    }
    let name = table_name(database, table);
    let alter = format!("ALTER TABLE {name} {}", items.join(", "));
    let altered = at.run_ddl(&alter).await;
    altered.map_err(|failed| with_table_context(failed, table))?;
    fault_injection::point(Fault::ForeignKeysMidway).await
}

/// Adds missing foreign keys to a staging table, skipping those that are incompatible with the
/// referenced table. That table may await its own reload, for example after a key was widened.
/// Skipped keys are created when the job completes.
async fn create_compatible_foreign_keys(
    at: &mut MysqlDdlSession,
    database: &str,
    table: &TableSchema,
) -> Result<()> {
    let name = table_name(database, table);
    for item in missing_foreign_key_clauses(&mut at.session, database, table).await? {
        match at.run_ddl(&format!("ALTER TABLE {name} {item}")).await {
            Err(failed)
                if MALFORMED_FOREIGN_KEY.contains(&failed.number)
                    || INVALID_FK_REFERENCE.contains(&failed.number) => {}
            altered => altered.map_err(|failed| with_table_context(failed, table))?,
        }
    }
    fault_injection::point(Fault::ForeignKeysMidway).await
}

/// Returns the `ALTER TABLE` clauses that add a table's missing foreign keys.
async fn missing_foreign_key_clauses(
    session: &mut MysqlSession,
    database: &str,
    table: &TableSchema,
) -> Result<Vec<String>> {
    let existing = foreign_key_names(session, database, table).await?;
    let keys = sql_builder::named_foreign_keys(table).into_iter();
    let missing = keys.filter(|(name, _)| {
        !existing
            .iter()
            .any(|existing| existing.eq_ignore_ascii_case(name))
    });
    let added = missing
        .map(|(name, key)| format!("ADD {}", sql_builder::foreign_key_sql(database, &name, key)));
    Ok(added.collect())
}

/// Drops a target table that was dropped on the source, after removing the foreign keys that
/// reference it from the job's other tables. Foreign keys from tables outside the job make the drop
/// fail if the server enforces them.
async fn replicate_table_drop(
    ddl: &mut MysqlDdlSession,
    database: &str,
    table: &TableSchema,
    tables: &[TablePlan],
) -> Result<()> {
    let sql = format!(
        "SELECT DISTINCT table_schema, table_name, constraint_name FROM information_schema.key_column_usage \
         WHERE referenced_table_schema = {} AND referenced_table_name = {}",
        text_literal(database_of(database, table)),
        text_literal(&table.name)
    );
    let name = table_name(database, table);
    for row in ddl.session.query_rows(&sql).await? {
        let cells: Vec<String> = row.into_iter().flatten().collect();
        let [schema, child, key] = cells.as_slice() else {
            continue;
        };
        let child = format!("{}.{}", quote_ident(schema), quote_ident(child));
        let mut planned = tables.iter().map(|plan| table_name(database, &plan.target));
        if child != name && planned.any(|planned| planned.eq_ignore_ascii_case(&child)) {
            let drop = format!("ALTER TABLE {child} DROP FOREIGN KEY {}", quote_ident(key));
            ddl.run_ddl(&drop).await?;
        }
    }
    ddl.session
        .run("SET SESSION foreign_key_checks = 1")
        .await?;
    let dropped = ddl.run_ddl(&format!("DROP TABLE IF EXISTS {name}")).await;
    dropped.map_err(|failed| with_table_context(failed, table))
}

async fn query_first_column(session: &mut MysqlSession, sql: &str) -> Result<Vec<String>> {
    let rows = session.query_rows(sql).await?;
    Ok(rows
        .into_iter()
        .filter_map(|row| row.into_iter().next()?)
        .collect())
}
