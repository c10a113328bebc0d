//! Runs the DDL tasks on a target: creating tables, indexes, foreign keys and other objects, and
//! dropping tables.
//!
//! Each task inspects the catalog and does only the remaining work, so it is idempotent. A task
//! first registers its session in the fence and kills sessions of older epochs, so a stale worker
//! cannot run a late `DROP`.

use std::collections::BTreeSet;

use common::base::error_code::{Code, ErrorClass};
use common::base::fault_injection::Fault;
use common::base::limits::{BATCH_TABLES_MAX, BATCH_TABLES_MIN};
use common::plan::TablePlan;
use common::protocol::task::TaskKind;
use common::schema::{CellForm, Column, Engine, ObjectStage, TableSchema};
use common::spec::job::{FollowMode, JobSpec, TargetMode};
use connector_base::shared::fault_injection;
use connector_base::shared::missing_columns::refuse_missing_columns;
use connector_base::shared::recovery::metadata_tables::metadata_missing_error;
use connector_base::shared::recovery::{self, table_creation_lock};
use connector_base::{DdlRequest, Error, Result, TargetTableState};

use super::leased_session::{MysqlDdlSession, with_table_context};
use super::table_lookup::{RELATION_KIND, STORAGE_ENGINE, look_up};
use super::{create_objects, indexes_and_keys, sql_builder};
use crate::catalog::inspection;
use crate::catalog::local_times::can_rebuild_indexes;
use crate::catalog::occupancy::table_state;
use crate::catalog::type_mapping::{self, TypeClass, normalize_type};
use crate::connection::quote::{database_of, quote_ident, table_name, text_literal};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};
use crate::load::metadata_tables;
use crate::load::source_checks::admits_violations;

const TABLE_EXISTS: u16 = 1050;

/// Runs one DDL task on the target.
pub(crate) async fn run_ddl_task(host: &MysqlHost, work: DdlRequest) -> Result<()> {
    for table in &work.tables {
        inspection::require_supported_types(&table.target)?;
    }
    let mut ddl = MysqlDdlSession {
        session: host.open_for_job(&work.job, SessionUse::Ddl).await?,
        lease: work.current.clone(),
        is_retry: false,
        definers: Default::default(),
    };
    // Schema inspection has already reported if the user cannot set this variable.
    let _ = ddl.session.run(sql_builder::EXPLICIT_DEFAULTS).await;
    let database = host.database.as_str();
    let objects_db = match host.selection {
        Some(_) => database,
        None => sql_builder::objects_database(database, &work.tables),
    };
    let tables = Vec::from_iter(work.task_tables()?.iter().map(|table| &table.target));
    disable_checks(&mut ddl.session, &work).await?;
    match work.kind.first_member() {
        TaskKind::Create => create_all(&mut ddl, host, &work, objects_db).await?,
        TaskKind::Index { .. } | TaskKind::EarlyIndexes { .. } => {
            register_session(&mut ddl, host, &work).await?;
            let is_last = matches!(work.kind.first_member(), TaskKind::Index { .. });
            if is_last {
                Box::pin(restore_engines(&mut ddl, database, &tables, &work.spec)).await?;
            }
            let mut schemas = Vec::from_iter(tables.iter().copied().cloned());
            for table in schemas.iter_mut().filter(|_| work.spec.shares_tables()) {
                // `Counters::advance_counters` spares the other writers an ALTER TABLE.
                table.auto_increment = None;
            }
            let schemas = Vec::from_iter(&schemas);
            if is_last && can_rebuild_indexes(&work.spec) {
                Box::pin(indexes_and_keys::index_local_times(
                    &mut ddl, database, &schemas,
                ))
                .await?;
            }
            indexes_and_keys::create_indexes(&mut ddl, database, &schemas).await?;
        }
        TaskKind::ForeignKeys { .. } if work.spec.is_reload() => {
            register_session(&mut ddl, host, &work).await?;
            indexes_and_keys::create_compatible_foreign_keys(&mut ddl, database, &tables).await?;
        }
        TaskKind::ForeignKeys { .. } => {
            register_session(&mut ddl, host, &work).await?;
            let is_original = work.spec.is_reverse();
            indexes_and_keys::create_foreign_keys(&mut ddl, database, &tables, is_original).await?;
        }
        TaskKind::Analyze { .. } => {
            register_session(&mut ddl, host, &work).await?;
            indexes_and_keys::analyze(&mut ddl, database, &tables).await?;
        }
        TaskKind::Drop { table } => {
            register_session(&mut ddl, host, &work).await?;
            let table = work.table(*table)?;
            replicate_table_drop(&mut ddl, &host.database, &table.target, &work.tables).await?;
        }
        TaskKind::Objects => finish_objects(&mut ddl, host, &work, objects_db).await?,
        other => {
            let what = format!("task {} is not a DDL task for the target", other.name());
            return Err(Error::permanent(Code::Internal, what));
        }
    }
    Ok(())
}

/// Disables CHECK constraints for a task that alters loaded tables, and adds no such constraint. An
/// ALTER TABLE that copies a table would reject the rows that violate one on the source.
async fn disable_checks(session: &mut MysqlSession, work: &DdlRequest) -> Result<()> {
    let alters_loaded_tables = matches!(
        work.kind.first_member(),
        TaskKind::Index { .. } | TaskKind::EarlyIndexes { .. } | TaskKind::ForeignKeys { .. }
    );
    if alters_loaded_tables && session.info.mariadb && work.tables.iter().any(admits_violations) {
        session
            .run("SET SESSION check_constraint_checks = 0")
            .await?;
    }
    Ok(())
}

/// Creates the objects that follow the data, and sets the values of sequences.
async fn finish_objects(
    ddl: &mut MysqlDdlSession,
    host: &MysqlHost,
    work: &DdlRequest,
    objects_db: &str,
) -> Result<()> {
    // A task of an aborted cutover may have created the objects already.
    let may_exist = work.spec.follow == FollowMode::Live;
    ddl.is_retry = register_session(ddl, host, work).await? || may_exist;
    create_objects::create_objects(ddl, objects_db, work, ObjectStage::AfterData).await
}

/// Gives loaded tables the source's storage engine, if the job requests it or their columns were widened
/// for InnoDB. CDC defers such tables, so only idempotent table syncs write to them afterwards.
async fn restore_engines(
    ddl: &mut MysqlDdlSession,
    database: &str,
    tables: &[&TableSchema],
    spec: &JobSpec,
) -> Result<()> {
    let mut tables = tables.to_vec();
    tables.retain(|table| table.keeps_storage_engine());
    if tables.is_empty() {
        return Ok(());
    }
    let engines = look_up(&mut ddl.session, database, &tables, STORAGE_ENGINE).await?;
    let columns = inspection::existing_columns_of_each(&mut ddl.session, database, &tables).await?;
    for ((table, engine), existing) in tables.into_iter().zip(engines).zip(columns) {
        if engine == ["InnoDB"]
            && (spec.keeps_storage_engines() || is_widened(table, &existing))
            && let Some(clauses) = sql_builder::restore_engine_clauses(table)
        {
            let sql = format!("ALTER TABLE {} {clauses}", table_name(database, table));
            let altered = ddl.run_ddl(&sql).await;
            altered.map_err(|failed| with_table_context(failed, table))?;
        }
    }
    Ok(())
}

/// Returns whether an existing table has the longer columns with which `table` is loaded.
fn is_widened(table: &TableSchema, existing: &[Column]) -> bool {
    let loaded = Engine::Mysql.dialect().loading_definition(table);
    loaded.is_some_and(|loaded| validate_table(&loaded, "InnoDB", existing).is_ok())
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
    let objects_db = work.spec.reload().map_or(objects_db, |_| database);
    create_objects::create_objects(ddl, objects_db, work, ObjectStage::BeforeTables).await?;
    ddl.run_ddl_together(&sql_builder::sequence_statements(&work.tables))
        .await?;
    let mode = work.spec.target_mode;
    if mode == TargetMode::Recreate {
        drop_existing(ddl, database, &work.tables).await?;
    }
    for tables in work.tables.chunks(BATCH_TABLES_MAX) {
        let created = if work.tables.len() >= BATCH_TABLES_MIN {
            create_tables_together(ddl, database, tables, mode).await?
        } else {
            vec![false; tables.len()]
        };
        for (table, is_created) in tables.iter().zip(created) {
            if is_created {
                verify_enum_definitions(&mut ddl.session, database, table).await?;
            } else {
                create_table(ddl, database, table, mode).await?;
            }
            fault_injection::point(Fault::CreateMidway).await?;
        }
    }
    Ok(())
}

/// Drops all tables before any is created, because the foreign key of an old table would reject a
/// new parent with another key type. A source table may have been a view during an earlier copy.
async fn drop_existing(
    ddl: &mut MysqlDdlSession,
    database: &str,
    plans: &[TablePlan],
) -> Result<()> {
    for plans in plans.chunks(BATCH_TABLES_MAX) {
        let tables = Vec::from_iter(plans.iter().map(|plan| &plan.target));
        let found = look_up(&mut ddl.session, database, &tables, RELATION_KIND).await?;
        let mut statements = Vec::new();
        for (table, kinds) in tables.iter().zip(found) {
            let name = table_name(database, table);
            statements.extend(kinds.iter().map(|kind| format!("DROP {kind} {name}")));
        }
        ddl.run_ddl_together(&statements).await?;
    }
    Ok(())
}

/// Creates absent tables and truncates existing ones in one round trip. Returns for
/// each table whether it is ready. A rejected statement is left for [`create_table`] to repeat and
/// report.
async fn create_tables_together(
    ddl: &mut MysqlDdlSession,
    database: &str,
    plans: &[TablePlan],
    mode: TargetMode,
) -> Result<Vec<bool>> {
    let tables = Vec::from_iter(plans.iter().map(|plan| &plan.target));
    let before = look_up(&mut ddl.session, database, &tables, RELATION_KIND).await?;
    let (mut statements, mut created) = (Vec::new(), Vec::new());
    let mut truncated: Vec<&TableSchema> = Vec::new();
    for (table, kinds) in tables.iter().zip(&before) {
        if kinds.is_empty() {
            statements.push(sql_builder::create_table_sql(database, table));
        } else if mode == TargetMode::Truncate {
            statements.push(format!("TRUNCATE TABLE {}", table_name(database, table)));
            truncated.push(*table);
        }
        created.push(kinds.is_empty() || mode == TargetMode::Truncate);
    }
    validate_existing_tables(&mut ddl.session, database, &truncated).await?;
    match ddl.run_ddl_together(&statements).await {
        Ok(()) => Ok(created),
        // The table was created by another session, so it must be validated.
        Err(failed) if failed.number == TABLE_EXISTS => Ok(vec![false; tables.len()]),
        Err(failed) if failed.error.class == ErrorClass::Permanent && ddl.session.is_alive() => {
            let after = look_up(&mut ddl.session, database, &tables, RELATION_KIND).await?;
            let kinds = before.iter().zip(&after);
            Ok(kinds
                .map(|(before, after)| before.len() < after.len())
                .collect())
        }
        Err(failed) => Err(failed.into()),
    }
}

/// Returns the target databases of `tables` other than the URL's database.
fn additional_databases<'a>(default: &'a str, tables: &'a [TablePlan]) -> BTreeSet<&'a str> {
    let names = tables
        .iter()
        .map(|table| database_of(default, &table.target));
    names.filter(|name| *name != default).collect()
}

/// Registers the task's session in the fence. A create task creates the fence and ledger tables if
/// needed. Other tasks fail if those tables or the job's rows are missing, which means that the job
/// has ended.
pub(super) async fn register_session(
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

/// Creates a table, or validates or truncates an existing one according to `mode`.
pub(crate) async fn create_table(
    ddl: &mut MysqlDdlSession,
    database: &str,
    plan: &TablePlan,
    mode: TargetMode,
) -> Result<()> {
    let table = &plan.target;
    let name = table_name(database, table);
    let schema = database_of(database, table);
    let found = table_state(&mut ddl.session, schema, &table.name).await?;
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
        TargetMode::RequireEmpty | TargetMode::Recreate if found == TargetTableState::HoldsRows => {
            let what = format!("target table {} is not empty", table.name);
            return Err(Error::permanent(Code::TargetNotEmpty, what));
        }
        _ => validate_existing_tables(&mut ddl.session, database, &[table]).await?,
    }
    if mode == TargetMode::Truncate {
        ddl.run_ddl(&format!("TRUNCATE TABLE {name}")).await?;
    }
    Ok(())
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

/// Fails unless each of the existing tables uses InnoDB and has the planned columns.
async fn validate_existing_tables(
    session: &mut MysqlSession,
    database: &str,
    tables: &[&TableSchema],
) -> Result<()> {
    if tables.is_empty() {
        return Ok(());
    }
    let engines = look_up(session, database, tables, STORAGE_ENGINE).await?;
    let columns = inspection::existing_columns_of_each(session, database, tables).await?;
    for ((table, engine), existing) in tables.iter().zip(&engines).zip(&columns) {
        let engine = engine.first().map_or("", String::as_str);
        if engine != "InnoDB" || !is_widened(table, existing) {
            let missing = table
                .columns
                .iter()
                .filter(|column| existing.iter().all(|found| found.name != column.name));
            if engine == "InnoDB" {
                let name = table_name(database, table);
                refuse_missing_columns(table, &name, missing, sql_builder::column_sql)?;
            }
            validate_table(table, engine, existing)?;
        }
    }
    Ok(())
}

fn validate_table(table: &TableSchema, engine: &str, existing: &[Column]) -> Result<()> {
    if !engine.eq_ignore_ascii_case("InnoDB") {
        let what = format!(
            "target table {} uses storage engine {engine:?}, but InnoDB is required",
            table.name
        );
        let fix = format!(
            "ALTER TABLE {} ENGINE=InnoDB -- on the target",
            quote_ident(&table.name)
        );
        let mut error = Error::permanent(Code::NotTransactional, what);
        error.failure.fixes.push(fix);
        return Err(error);
    }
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
    // MySQL 5.7 has another name for utf8mb3.
    let charset = |column: &Column| Some(Engine::Mysql.dialect().settled(column.charset.clone()?));
    if column.charset.is_some() && charset(column) != charset(found) {
        return Some(format!(
            "column {} has character set {}, expected {}",
            column.name,
            found.charset.as_deref().unwrap_or("binary"),
            column.charset.as_deref().unwrap_or("binary")
        ));
    }
    None
}

fn describe_attributes(column: &Column) -> &'static str {
    match (column.generated.is_some(), column.nullable) {
        (false, true) => "nullable",
        (false, false) => "NOT NULL",
        (true, true) => "generated and nullable",
        (true, false) => "generated and NOT NULL",
    }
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
