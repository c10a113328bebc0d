//! Runs the DDL tasks of a job on a SQLite target. Each task is one fenced write transaction, so it
//! is atomic, and a retry sees in the fence table whether it has completed. If the source is also
//! SQLite, its original statements are used to preserve every clause.

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::fault_injection::Fault;
use common::base::limits;
use common::cdc::FollowMode;
use common::engine::type_name_parser::contains_word;
use common::plan::{Plan, TablePlan};
use common::protocol::lease::WorkUnit;
use common::protocol::task::TaskKind;
use common::schema::counters::CounterFloor;
use common::schema::{Column, Engine, ForeignKey, Index, TableSchema};
use common::spec::job::TargetMode;
use connector_base::shared::fault_injection;
use connector_base::shared::missing_columns::refuse_missing_columns;
use connector_base::{DdlRequest, Error, Result};

use super::column_and_key_clauses::{column_clause, foreign_key_clause};
use super::source_clauses::{KeyKind, SourceClauses};
use crate::catalog::inspection::{AUTO_INDEX_PREFIX, read_create_statements, read_indexes};
use crate::catalog::schema_objects;
use crate::connection::session::{SqliteSession, args, bind, quote};
use crate::load::metadata_tables::{self, run_leased};

/// Runs a DDL task in one transaction and rolls back on error.
pub(crate) async fn run_ddl_task(session: &mut SqliteSession, work: &DdlRequest) -> Result<()> {
    if work.kind == TaskKind::Create
        && work.spec.follow == FollowMode::Live
        && work.spec.cutover.reverse
    {
        session.use_wal_if_new().await?;
    }
    session.begin_write(limits::BEGIN_DEADLINE_MS).await?;
    // Recheck the lease, because the lock wait may have been long. The job cannot end while this
    // session holds the lock.
    let done = async {
        work.current.still_ours().await?;
        run_fenced(session, work).await?;
        work.current.still_ours().await
    };
    match done.await {
        Ok(()) => session.commit().await,
        Err(error) => {
            session.rollback().await?;
            Err(error)
        }
    }
}

async fn run_fenced(session: &mut SqliteSession, work: &DdlRequest) -> Result<()> {
    match &work.kind {
        TaskKind::Create => {
            schema_objects::check_object_conflicts(session, &work.spec, &work.objects).await?;
            metadata_tables::create_tables(session).await?;
            if metadata_tables::has_partitions(session, &work.job).await? {
                let what = "the create task is obsolete: the job has already started copying into \
                     the target tables";
                return Err(Error {
                    class: ErrorClass::Fenced,
                    failure: Failure::new(Code::Internal, what),
                });
            }
        }
        // The job has ended on this target, so this worker is stale.
        _ if !metadata_tables::tables_exist(session).await?
            || !metadata_tables::has_job(session, &work.job).await? =>
        {
            let what = format!(
                "job {} has no row in sterna_fence, which means that the job has already \
             ended on this target",
                work.job
            );
            return Err(Error::permanent(Code::TargetRejected, what));
        }
        _ => {}
    }
    let unit = WorkUnit::Task(work.task).to_string();
    let has_run = metadata_tables::raise_fence(session, &work.job, &unit, work.epoch).await? > 0;
    // A batch only creates what is missing, and a table sync runs several in one task.
    if has_run && !matches!(work.kind, TaskKind::Batch(_)) {
        return Ok(());
    }
    run_statements(session, work).await?;
    metadata_tables::confirm_fence(session, &work.job, &unit, work.epoch).await
}

async fn run_statements(session: &mut SqliteSession, work: &DdlRequest) -> Result<()> {
    match work.kind.first_member() {
        TaskKind::Create => {
            fault_injection::point(Fault::CreateAfterBooks).await?;
            // Create all tables under their source names and rename afterwards, so that SQLite also
            // updates the foreign keys.
            let mut changes = Vec::new();
            for table in &work.tables {
                changes.extend(prepare_table(session, table, work).await?);
                fault_injection::point(Fault::CreateMidway).await?;
            }
            for sql in changes {
                run_leased(session, work, &sql).await?;
            }
        }
        // During a reload, the old table holds the index names until the table swap.
        TaskKind::Index { .. } | TaskKind::EarlyIndexes { .. } | TaskKind::Analyze { .. }
            if work.spec.staging().is_some() => {}
        TaskKind::Index { .. } | TaskKind::EarlyIndexes { .. } => {
            for table in work.task_tables()? {
                create_indexes(session, table, work).await?;
                set_next_value(session, &table.target).await?;
            }
        }
        TaskKind::Analyze { .. } => {
            for table in work.task_tables()? {
                analyze_table(session, &table.target.name).await?;
            }
        }
        // Foreign keys are part of `CREATE TABLE`, because SQLite cannot add them later.
        TaskKind::ForeignKeys { .. } => {}
        TaskKind::Drop { table } => {
            if let Some(table) = work.tables.get(table.0 as usize) {
                replicate_drop_table(session, work, &table.target.name).await?;
            }
        }
        TaskKind::Objects => schema_objects::create_objects(session, work).await?,
        other => {
            let what = format!("{} is not a DDL task", other.name());
            return Err(Error::permanent(Code::Internal, what));
        }
    }
    Ok(())
}

/// Gathers a table's planner statistics from a bounded number of rows of each index.
pub(crate) async fn analyze_table(session: &mut SqliteSession, name: &str) -> Result<()> {
    session
        .query("PRAGMA analysis_limit = 1000", args([]))
        .await?;
    let analyze = format!("ANALYZE main.{}", quote(name));
    session.run(&analyze, args([])).await?;
    Ok(())
}

/// Drops a table that was dropped on the source. Fails if another table references it, because
/// SQLite cannot drop that foreign key and a dangling one rejects all inserts. A SQLite source is
/// exempt, since it has the same dangling key.
async fn replicate_drop_table(
    session: &mut SqliteSession,
    work: &DdlRequest,
    name: &str,
) -> Result<()> {
    let sql = "SELECT m.name FROM sqlite_master AS m, pragma_foreign_key_list(m.name) AS k \
               WHERE m.type = 'table' AND k.\"table\" = ?1 COLLATE NOCASE \
               AND m.name <> ?1 COLLATE NOCASE";
    if work.spec.source.engine() != Some(Engine::Sqlite)
        && let Some(row) = session.query_row(sql, args([name])).await?
    {
        let other: String = crate::connection::session::cell(&row, 0)?;
        let what = format!(
            "table {other} has a foreign key that references {name}, and SQLite cannot drop a \
             foreign key"
        );
        return Err(Error::permanent(Code::TargetRejected, what));
    }
    let drop = format!("DROP TABLE IF EXISTS {}", quote(name));
    run_leased(session, work, &drop).await
}

/// Returns whether the table is empty and an earlier task of this job completed here. This happens
/// when the job failed on the source side after creating the tables.
async fn is_from_earlier_attempt(
    session: &mut SqliteSession,
    work: &DdlRequest,
    name: &str,
) -> Result<bool> {
    let sql = format!(
        "SELECT EXISTS (SELECT 1 FROM sterna_fence WHERE job = ? AND unit LIKE 't%' AND n > 0) AND NOT EXISTS \
         (SELECT 1 FROM {})",
        quote(name)
    );
    Ok(session.query_i64(&sql, args([&work.job.0])).await? == Some(1))
}

/// Creates or prepares a table according to the target mode. Returns the `ALTER TABLE` statements
/// to run after all tables exist.
async fn prepare_table(
    session: &mut SqliteSession,
    plan: &TablePlan,
    work: &DdlRequest,
) -> Result<Vec<String>> {
    let (table, mode) = (&plan.target, work.spec.target_mode);
    let existing = object_type(session, &table.name).await?;
    if existing.is_some() {
        match mode {
            TargetMode::RequireEmpty
                if is_from_earlier_attempt(session, work, &table.name).await? =>
            {
                run_leased(session, work, &format!("DROP TABLE {}", quote(&table.name))).await?;
            }
            TargetMode::RequireEmpty => {
                let what = format!(
                    "a table or view named {} already exists on the target",
                    table.name
                );
                return Err(Error::permanent(Code::TargetNotEmpty, what));
            }
            TargetMode::Recreate => {
                let sql = match existing.as_deref() {
                    Some("view") => format!("DROP VIEW {}", quote(&table.name)),
                    _ => format!("DROP TABLE {}", quote(&table.name)),
                };
                run_leased(session, work, &sql).await?;
            }
            TargetMode::Append | TargetMode::Truncate => {
                check_existing_table(session, table).await?;
                if mode == TargetMode::Truncate {
                    let sql = format!("DELETE FROM {}", quote(&table.name));
                    run_leased(session, work, &sql).await?;
                }
                return Ok(Vec::new());
            }
        }
    }
    let from = work.spec.source.engine();
    let (create, changes) = table_statements(plan, &work.tables, from == Some(Engine::Sqlite))?;
    run_leased(session, work, &create).await?;
    Ok(changes)
}

/// Returns the DDL statements that the job would run for `plan` on an empty target.
pub(crate) fn plan_statements(plan: &Plan) -> Vec<String> {
    let same_engine = plan.source.engine == Engine::Sqlite;
    let tables = plan.tables.iter();
    // Skip tables that cannot be created. The create task reports the error.
    let (mut all, changes): (Vec<String>, Vec<Vec<String>>) = tables
        .filter_map(|table| table_statements(table, &plan.tables, same_engine).ok())
        .unzip();
    all.extend(changes.into_iter().flatten());
    for table in &plan.tables {
        let indexes = table
            .target
            .indexes
            .iter()
            .filter(|index| is_explicit_index(index));
        all.extend(indexes.filter_map(|index| index_statement(table, index)));
    }
    let objects = plan.objects.iter();
    all.extend(objects.flat_map(|object| object.statements.clone()));
    all
}

/// Returns the `CREATE TABLE` statement and any `ALTER TABLE` statements for a table. For a SQLite
/// source, prefers altering the original definition so that no clause is lost.
fn table_statements(
    plan: &TablePlan,
    all: &[TablePlan],
    same_engine: bool,
) -> Result<(String, Vec<String>)> {
    // The original statement is unusable if the rules remove one of its foreign keys. A foreign key
    // follows a rename of its parent only if the parent is renamed with `ALTER TABLE`.
    let same_keys = plan.source.foreign_keys.len() == plan.target.foreign_keys.len();
    let follows = |key: &ForeignKey| {
        let other = all
            .iter()
            .filter(|other| other.rule.is_some())
            .find(|other| {
                let name = &other.source.name;
                name.eq_ignore_ascii_case(&key.references_table)
            });
        other.is_none_or(|other| !is_name_taken(other, all) && alter_statements(other).is_some())
    };
    let use_native = same_engine && same_keys && !is_name_taken(plan, all);
    let use_native = use_native && plan.source.foreign_keys.iter().all(follows);
    for native in plan.source.native_ddl.iter().filter(|_| use_native) {
        if plan.keeps_definition() {
            return Ok((native.clone(), Vec::new()));
        }
        if let Some(changes) = alter_statements(plan) {
            return Ok((native.clone(), changes));
        }
    }
    let lacks_expression = |column: &&Column| {
        column
            .generated
            .iter()
            .any(|generated| generated.expression.is_empty())
    };
    match plan.target.columns.iter().find(lacks_expression) {
        Some(column) => {
            let what = format!(
                "cannot recreate generated column {}.{}: the job's rules require a new table \
                 definition, and the column's expression is not available",
                plan.source.name, column.name
            );
            Err(Error::permanent(Code::NotBuilt, what))
        }
        None if same_engine => {
            let source = SourceClauses::read(plan);
            Ok((create_table_with(&plan.target, &source), Vec::new()))
        }
        None => Ok((create_table_sql(&plan.target), Vec::new())),
    }
}

/// Returns whether another table is renamed to this table's source name, so that this table cannot
/// be created under that name first.
fn is_name_taken(plan: &TablePlan, all: &[TablePlan]) -> bool {
    let (name, own) = (&plan.source.name, &plan.target.name);
    let mut others = all.iter().map(|other| &other.target.name);
    !own.eq_ignore_ascii_case(name) && others.any(|other| other.eq_ignore_ascii_case(name))
}

/// Returns the `ALTER TABLE` statements that turn the source definition into the target definition,
/// or `None` if SQLite cannot do so.
fn alter_statements(plan: &TablePlan) -> Option<Vec<String>> {
    let (source, target) = (&plan.source, &plan.target);
    let rules = plan.rule.iter().flat_map(|rule| &rule.columns);
    let mut changes = Vec::new();
    let mut shape: Vec<(String, String)> = source
        .columns
        .iter()
        .map(|column| (column.name.clone(), column.native_type.clone()))
        .collect();
    let table = quote(&source.name);
    for rule in rules {
        let index = shape.iter().position(|(name, _)| *name == rule.column)?;
        if rule.drop && is_constrained(source, &rule.column) {
            return None;
        } else if rule.drop {
            shape.remove(index);
            changes.push(format!(
                "ALTER TABLE {table} DROP COLUMN {}",
                quote(&rule.column)
            ));
        } else if let Some(name) = &rule.rename {
            shape[index].0.clone_from(name);
            let (old, new) = (quote(&rule.column), quote(name));
            changes.push(format!("ALTER TABLE {table} RENAME COLUMN {old} TO {new}"));
        }
    }
    let expected = target.columns.iter();
    let expected: Vec<(&str, &str)> = expected
        .map(|column| (column.name.as_str(), column.native_type.as_str()))
        .collect();
    let shape: Vec<(&str, &str)> = shape
        .iter()
        .map(|(name, native)| (name.as_str(), native.as_str()))
        .collect();
    if shape != expected {
        return None;
    }
    if source.name != target.name {
        changes.push(format!(
            "ALTER TABLE {table} RENAME TO {}",
            quote(&target.name)
        ));
    }
    Some(changes)
}

/// Returns whether a primary key, unique or check constraint uses `column`. SQLite cannot drop such
/// a column.
fn is_constrained(table: &TableSchema, column: &String) -> bool {
    let unique = table
        .indexes
        .iter()
        .filter(|index| !is_explicit_index(index));
    let mut unique = unique.flat_map(|index| &index.columns);
    let mut checks = table.checks.iter();
    table.primary_key.contains(column)
        || unique.any(|part| part.name == *column)
        || checks.any(|check| contains_word(&check.expression, column))
}

async fn object_type(session: &mut SqliteSession, name: &str) -> Result<Option<String>> {
    let sql = "SELECT type FROM sqlite_master WHERE type IN ('table', 'view') \
               AND name = ? COLLATE NOCASE";
    match session.query_row(sql, args([name])).await? {
        Some(row) => Ok(Some(crate::connection::session::cell(&row, 0)?)),
        None => Ok(None),
    }
}

/// Checks that an existing table can receive the rows: it must have their columns and require no
/// others. Suppresses its triggers.
async fn check_existing_table(session: &mut SqliteSession, table: &TableSchema) -> Result<()> {
    let mut missing = Vec::from_iter(table.copied_columns().filter(|column| !column.is_implicit));
    let sql = "SELECT name FROM pragma_table_xinfo(?)";
    for row in session.query(sql, args([&table.name])).await? {
        let name = crate::connection::session::cell::<String>(&row, 0)?;
        missing.retain(|column| !column.name.eq_ignore_ascii_case(&name));
    }
    refuse_missing_columns(table, &quote(&table.name), missing.into_iter(), |column| {
        column_clause(column, false)
    })?;
    let sql = "SELECT name, (\"notnull\" OR pk) AND dflt_value IS NULL FROM pragma_table_xinfo(?) WHERE hidden = 0";
    let (mut existing, mut required) = (Vec::new(), Vec::new());
    for row in session.query(sql, args([&table.name])).await? {
        let name = crate::connection::session::cell::<String>(&row, 0)?.to_ascii_lowercase();
        if crate::connection::session::cell::<i64>(&row, 1)? != 0 {
            required.push(name.clone());
        }
        existing.push(name);
    }
    let mut expected: Vec<String> = table
        .copied_columns()
        .filter(|column| !column.is_implicit)
        .map(|column| column.name.to_ascii_lowercase())
        .collect();
    existing.sort();
    expected.sort();
    if expected.iter().any(|name| !existing.contains(name))
        || required.iter().any(|name| !expected.contains(name))
    {
        let what = format!(
            "target table {} has the columns ({}), but the job writes the columns ({})",
            table.name,
            existing.join(", "),
            expected.join(", ")
        );
        return Err(Error::permanent(Code::TargetDiffers, what));
    }
    crate::load::trigger_suppression::suppress_triggers(session, &[&table.name]).await
}

/// Generates `CREATE TABLE` from a table definition, for use when no original SQLite statement
/// applies.
pub(crate) fn create_table_sql(table: &TableSchema) -> String {
    create_table_with(table, &SourceClauses::default())
}

fn create_table_with(table: &TableSchema, source: &SourceClauses) -> String {
    let mut clauses = Vec::new();
    let rowid_key = match table.primary_key.as_slice() {
        [key] => table
            .column(key)
            .filter(|column| column.native_type.eq_ignore_ascii_case("INTEGER")),
        _ => None,
    };
    let inline_key = rowid_key.filter(|_| !source.has_conflict_clause(&table.primary_key));
    for column in &table.columns {
        let is_key = inline_key.is_some_and(|key| key.name == column.name);
        clauses.push(column_clause(column, is_key) + source.column_suffix(column));
    }
    if inline_key.is_none() && !table.primary_key.is_empty() {
        let counts = rowid_key.is_some_and(|key| key.auto_increment);
        let option = if counts { " AUTOINCREMENT" } else { "" };
        clauses.push(format!(
            "PRIMARY KEY {}",
            source.key_clause(KeyKind::Primary, &table.primary_key, option)
        ));
    }
    // Automatic indexes correspond to `UNIQUE` constraints.
    let unique = table
        .indexes
        .iter()
        .filter(|index| !is_explicit_index(index));
    clauses.extend(unique.map(|index| {
        let columns: Vec<String> = { index.columns.iter() }
            .map(|column| column.name.clone())
            .collect();
        format!(
            "UNIQUE {}",
            source.key_clause(KeyKind::Unique, &columns, "")
        )
    }));
    clauses.extend(table.foreign_keys.iter().map(foreign_key_clause));
    clauses.extend(table.checks.iter().map(|check| check.clause(quote)));
    format!(
        "CREATE TABLE {} (\n  {}\n){}",
        quote(&table.name),
        clauses.join(",\n  "),
        match table.native_options.as_str() {
            "" => String::new(),
            options => format!(" {options}"),
        }
    )
}

/// Returns whether `index` is created by `CREATE INDEX` rather than by a table constraint.
pub(crate) fn is_explicit_index(index: &Index) -> bool {
    !index.name.starts_with(AUTO_INDEX_PREFIX)
}

/// Returns the `CREATE INDEX` statement, preferring the native one if it names the target table.
/// Returns `None` for an expression index without a usable native statement.
fn index_statement(plan: &TablePlan, index: &Index) -> Option<String> {
    let renamed = plan.rule.as_ref().and_then(|rule| rule.rename.as_ref());
    let same = plan.target.name == *renamed.unwrap_or(&plan.source.name);
    match &index.native {
        Some(native) if same => Some(native.clone()),
        _ if index.columns.is_empty() && index.partial.is_none() => None,
        _ => Some(create_index_sql(&plan.target, index)),
    }
}

/// Returns the name and `CREATE INDEX` statement of each explicit index. The statement is `None` if
/// it cannot be generated.
pub(crate) fn index_statements(plan: &TablePlan) -> Vec<(String, Option<String>)> {
    let own = plan
        .target
        .indexes
        .iter()
        .filter(|index| is_explicit_index(index));
    own.map(|index| (index.name.clone(), index_statement(plan, index)))
        .collect()
}

async fn create_indexes(
    session: &mut SqliteSession,
    plan: &TablePlan,
    work: &DdlRequest,
) -> Result<()> {
    for index in plan
        .target
        .indexes
        .iter()
        .filter(|index| is_explicit_index(index))
    {
        let Some(sql) = index_statement(plan, index) else {
            let what = format!(
                "cannot create index {} of table {}: a partial or expression index is not \
                 supported when the job's rules rename its table or columns",
                index.name, plan.source.name
            );
            return Err(Error::permanent(Code::NotBuilt, what));
        };
        let lookup_sql =
            "SELECT sql FROM sqlite_master WHERE type = 'index' AND name = ? COLLATE NOCASE";
        match session.query_row(lookup_sql, args([&index.name])).await? {
            None => {
                run_leased(session, work, &sql).await?;
                fault_injection::point(Fault::IndexMidway).await?;
            }
            Some(row) => {
                let found: Option<String> = crate::connection::session::cell(&row, 0)?;
                if found.as_deref() != Some(&sql)
                    && !has_matching_index(session, &plan.target.name, index).await?
                {
                    let what = format!(
                        "index {} already exists on the target with a different definition",
                        index.name
                    );
                    return Err(Error::permanent(Code::TargetDiffers, what));
                }
            }
        }
    }
    Ok(())
}

/// Returns whether `table` has an index with the same name, uniqueness and columns, regardless of
/// its SQL text.
async fn has_matching_index(
    session: &mut SqliteSession,
    table: &str,
    index: &Index,
) -> Result<bool> {
    let definitions = read_create_statements(session).await?;
    let (existing, _) = read_indexes(session, table, &definitions).await?;
    let same = |found: &Index| {
        found.name.eq_ignore_ascii_case(&index.name)
            && (found.unique, &found.columns) == (index.unique, &index.columns)
    };
    Ok(!index.columns.is_empty() && existing.iter().any(same))
}

fn create_index_sql(table: &TableSchema, index: &Index) -> String {
    let keys = index.key_clause(|column| {
        let name = quote(&column.name);
        // SQLite has no prefix indexes. Use `substr` in a unique index, where the prefix defines
        // uniqueness.
        match (index.unique, column.prefix) {
            (true, Some(prefix)) => format!("substr({name}, 1, {prefix})"),
            _ => name,
        }
    });
    format!(
        "CREATE {}INDEX {} ON {} {}",
        if index.unique { "UNIQUE " } else { "" },
        quote(&index.name),
        quote(&table.name),
        keys.unwrap_or_default()
    )
}

/// Implements `Counters::advance_counters`.
pub(crate) async fn advance_to_floors(
    session: &mut SqliteSession,
    floors: &[CounterFloor<'_>],
) -> Result<()> {
    for floor in floors {
        let (table, floor) = (floor.table, floor.of_table());
        let next = crate::catalog::inspection::next_autoincrement(session, &table.name).await?;
        if floor > next.or(Some(1)) {
            let counted = TableSchema {
                auto_increment: floor,
                ..table.clone()
            };
            set_next_value(session, &counted).await?;
        }
    }
    Ok(())
}

/// Advances the table's `AUTOINCREMENT` counter to the source's value. Never lowers it.
pub(crate) async fn set_next_value(session: &mut SqliteSession, table: &TableSchema) -> Result<()> {
    let is_autoincrement = table.columns.iter().any(|column| column.auto_increment);
    let (true, Some(next)) = (is_autoincrement, table.auto_increment) else {
        return Ok(());
    };
    let exists_sql = "SELECT count(*) FROM sqlite_master WHERE name = 'sqlite_sequence'";
    if session.query_i64(exists_sql, args([])).await? != Some(1) {
        return Ok(());
    }
    let last = i64::try_from(next.saturating_sub(1)).unwrap_or(i64::MAX);
    let sql = "SELECT count(*) FROM sqlite_sequence WHERE name = ?";
    let sql = match session.query_i64(sql, args([&table.name])).await? {
        Some(0) | None => "INSERT INTO sqlite_sequence (seq, name) VALUES (?, ?)",
        Some(_) => "UPDATE sqlite_sequence SET seq = max(seq, ?) WHERE name = ?",
    };
    let mut arguments = args([]);
    bind(&mut arguments, last);
    bind(&mut arguments, table.name.as_str());
    session.run(sql, arguments).await?;
    Ok(())
}
