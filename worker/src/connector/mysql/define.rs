//! Runs the DDL tasks on a target: creating tables, indexes, foreign keys and other objects, and
//! dropping tables.
//!
//! Each task inspects the catalog and does only the remaining work, so it is idempotent. A task
//! first registers its session in the fence and kills sessions of older epochs, so a stale worker
//! cannot run a late `DROP`.

use std::collections::BTreeSet;

use common::code::Code;
use common::fault::Fault;
use common::job::{FollowMode, TargetMode};
use common::plan::TablePlan;
use common::schema::{CellForm, Column, ObjectStage, TableSchema};
use common::task::TaskKind;

use super::error::{Failed, KEY_MISFORMED, NOTHING_TO_REFER_TO};
use super::quote::{database_of, ident, table_name, text};
use super::session::{Duty, Host, Session};
use super::target::Target;
use super::types::{self, Kind, bare};
use super::{carry, ddl, fence, inspect};
use crate::connector::recovery::books::gone;
use crate::connector::recovery::{self, turn};
use crate::connector::{DefineWork, Error, Occupied, Result, Role};
use crate::faults;

/// Runs one DDL task on the target.
pub async fn run(host: &Host, work: DefineWork) -> Result<()> {
    for table in &work.tables {
        inspect::refuse_unsupported(&table.target)?;
    }
    let mut at = Target {
        session: host.open(Role::Target, Duty::Define).await?,
        current: work.current.clone(),
        again: false,
    };
    // Schema inspection has already reported if the user cannot set this variable.
    let _ = at.session.run(ddl::EXPLICIT_DEFAULTS).await;
    let home = ddl::home(host.database.as_str(), &work.tables);
    match &work.kind {
        TaskKind::Create => create_all(&mut at, host, &work, home).await?,
        TaskKind::Index { table } => {
            at.again = register(&mut at, host, &work).await?;
            let table = planned(&work, table.0)?;
            index(&mut at, &host.database, &table.target).await?;
        }
        TaskKind::ForeignKeys { table } => {
            at.again = register(&mut at, host, &work).await?;
            let table = planned(&work, table.0)?;
            match work.spec.reload {
                Some(_) => fitting_keys(&mut at, &host.database, &table.target).await?,
                None => foreign_keys(&mut at, &host.database, &table.target).await?,
            }
        }
        TaskKind::Drop { table } => {
            register(&mut at, host, &work).await?;
            let table = planned(&work, table.0)?;
            drop_dropped(&mut at, &host.database, &table.target, &work.tables).await?;
        }
        TaskKind::Objects => {
            // A task of an aborted cutover may have created the objects already.
            let may_be_ours = work.spec.follow == FollowMode::Live;
            at.again = register(&mut at, host, &work).await? || may_be_ours;
            carry::run(&mut at, home, &work, ObjectStage::AfterData).await?;
        }
        other => {
            let what = format!("task {} is not a DDL task for the target", other.name());
            return Err(Error::permanent(Code::Internal, what));
        }
    }
    Ok(())
}

async fn create_all(at: &mut Target, host: &Host, work: &DefineWork, home: &str) -> Result<()> {
    faults::point(Fault::CreateBeforeBooks).await?;
    turn::take(&mut at.session, &work.job, &at.current).await?;
    let books = fence::find(&mut at.session, &host.database).await?;
    let is_known = match &books {
        Some(books) => books.knows(&mut at.session, &work.job).await?,
        None => false,
    };
    // If the job has already started on this target, it may have created the existing objects.
    if !is_known {
        carry::refuse_others(&mut at.session, home, work).await?;
    }
    register(at, host, work).await?;
    at.again = is_known;
    faults::point(Fault::CreateAfterBooks).await?;
    let database = host.database.as_str();
    for name in databases(database, &work.tables) {
        at.change(&ddl::create_database(name)).await?;
    }
    // The staging database of a reload is dropped later, so its tables must use the sequences in
    // the permanent database.
    let home = work.spec.reload.as_ref().map_or(home, |_| database);
    carry::run(at, home, work, ObjectStage::BeforeTables).await?;
    for table in &work.tables {
        create(at, database, table, work.spec.target_mode).await?;
        faults::point(Fault::CreateMidway).await?;
    }
    Ok(())
}

/// Returns the target databases of `tables` other than the URL's database.
fn databases<'a>(default: &'a str, tables: &'a [TablePlan]) -> BTreeSet<&'a str> {
    let names = tables
        .iter()
        .map(|table| database_of(default, &table.target));
    names.filter(|name| *name != default).collect()
}

/// Returns the plan of the task's table. `work.tables` holds either all planned tables or only that
/// one.
fn planned(work: &DefineWork, table: u32) -> Result<&TablePlan> {
    let by_number = work.tables.get(table as usize);
    let alone = work.tables.first().filter(|_| work.tables.len() == 1);
    by_number
        .or(alone)
        .ok_or_else(|| Error::permanent(Code::Internal, format!("the plan has no table with number {table}")))
}

/// Registers the task's session in the fence. A create task creates the fence and ledger tables if
/// needed. Other tasks fail if those tables or the job's rows are missing, which means that the job
/// has ended.
async fn register(at: &mut Target, host: &Host, work: &DefineWork) -> Result<bool> {
    let creates = matches!(work.kind, TaskKind::Create);
    let books = if creates {
        fence::ensure(&mut at.session, &host.database, &at.current).await?
    } else {
        fence::find(&mut at.session, &host.database)
            .await?
            .ok_or_else(gone)?
    };
    recovery::register(&mut at.session, &books, work).await
}

/// Returns whether a table is absent, is empty or contains rows.
pub async fn occupied(session: &mut Session, database: &str, table: &str) -> Result<Occupied> {
    let exists = format!(
        "SELECT 1 FROM information_schema.tables WHERE table_schema = {} AND table_name = {}",
        text(database),
        text(table)
    );
    if session.row(&exists).await?.is_none() {
        return Ok(Occupied::Absent);
    }
    let look = format!("SELECT 1 FROM {}.{} LIMIT 1", ident(database), ident(table));
    Ok(match session.row(&look).await? {
        Some(_) => Occupied::HoldsRows,
        None => Occupied::Empty,
    })
}

/// Creates a table, or validates, truncates or recreates an existing one according to `mode`.
pub async fn create(
    at: &mut Target,
    database: &str,
    plan: &TablePlan,
    mode: TargetMode,
) -> Result<()> {
    let table = &plan.target;
    let name = table_name(database, table);
    let home = database_of(database, table);
    let found = if mode == TargetMode::Recreate {
        drop_whatever(at, home, &table.name).await?;
        Occupied::Absent
    } else {
        occupied(&mut at.session, home, &table.name).await?
    };
    if found == Occupied::Absent {
        let created = at.change(&ddl::create(database, table)).await;
        created.map_err(|failed| about(failed, table))?;
        return refuse_other_labels(&mut at.session, database, plan).await;
    }
    match mode {
        // An empty table with matching columns is accepted, because an earlier attempt may have
        // created it.
        TargetMode::RequireEmpty if found == Occupied::HoldsRows => {
            let what = format!("target table {} is not empty", table.name);
            return Err(Error::permanent(Code::TargetNotEmpty, what));
        }
        TargetMode::RequireEmpty | TargetMode::Append | TargetMode::Recreate => {}
        TargetMode::Truncate => {
            compare(&mut at.session, database, table).await?;
            at.change(&format!("TRUNCATE TABLE {name}")).await?;
        }
    }
    compare(&mut at.session, database, table).await
}

/// Fails if the target changed the members of an `ENUM` or `SET` column on creation. Native rows
/// carry member numbers, so their values would change. MariaDB strips trailing spaces even from
/// binary members.
async fn refuse_other_labels(
    session: &mut Session,
    database: &str,
    plan: &TablePlan,
) -> Result<()> {
    let (table, is_native) = (&plan.target, plan.form == CellForm::Native);
    let is_listed = |column: &Column| types::kind(&column.native_type) == Kind::Member;
    if !is_native || !table.columns.iter().any(is_listed) {
        return Ok(());
    }
    for made in inspect::columns_there(session, database, table).await? {
        let planned = table.column(&made.name).filter(|one| is_listed(one));
        if let Some(planned) =
            planned.filter(|one| bare(&one.native_type) != bare(&made.native_type))
        {
            let what = format!(
                "column {}.{}: the target created type {} instead of {}",
                table.name, made.name, made.native_type, planned.native_type
            );
            return Err(Error::permanent(Code::UnsupportedType, what));
        }
    }
    Ok(())
}

/// Drops the table or view with the given name. A source table may have been a view during an
/// earlier copy.
async fn drop_whatever(at: &mut Target, database: &str, table: &str) -> Result<()> {
    let sql = format!(
        "SELECT IF(table_type = 'VIEW', 'VIEW', 'TABLE') FROM information_schema.tables WHERE table_schema = {} AND \
         table_name = {}",
        text(database),
        text(table)
    );
    if let Some(kind) = at.session.cell(&sql).await? {
        at.change(&format!("DROP {kind} {}.{}", ident(database), ident(table)))
            .await?;
    }
    Ok(())
}

/// Fails unless an existing table uses InnoDB and has the planned columns.
async fn compare(session: &mut Session, database: &str, table: &TableSchema) -> Result<()> {
    let sql = format!(
        "SELECT engine FROM information_schema.tables WHERE table_schema = {} AND table_name = {}",
        text(database_of(database, table)),
        text(&table.name)
    );
    let engine = session.cell(&sql).await?.unwrap_or_default();
    if !engine.eq_ignore_ascii_case("InnoDB") {
        let what = format!("target table {} uses storage engine {engine:?}, but InnoDB is required", table.name);
        let fix = format!("ALTER TABLE {} ENGINE=InnoDB", ident(&table.name));
        let mut error = Error::permanent(Code::NotTransactional, what);
        error.failure.fixes.push(fix);
        return Err(error);
    }
    let there = inspect::columns_there(session, database, table).await?;
    let differs = |what: String| {
        let what = format!("table {}: {what}", table.name);
        Err(Error::permanent(Code::TargetDiffers, what))
    };
    for column in &table.columns {
        let Some(found) = there.iter().find(|found| found.name == column.name) else {
            return differs(format!("column {} is missing", column.name));
        };
        let (wanted, has) = (bare(&column.native_type), bare(&found.native_type));
        if wanted != has {
            return differs(format!("column {} has type {has}, expected {wanted}", column.name));
        }
        if column.generated.is_some() != found.generated.is_some()
            || column.nullable != found.nullable
        {
            return differs(format!("column {} differs from the plan in nullability or in whether it is generated", column.name));
        }
        if column.charset.is_some() && column.charset != found.charset {
            return differs(format!("column {} has a different character set than planned", column.name));
        }
    }
    // Extra target columns are allowed if the server can fill them.
    let needed = |found: &&Column| {
        let fills_itself =
            found.default.is_some() || found.auto_increment || found.generated.is_some();
        !found.nullable && !fills_itself && table.column(&found.name).is_none()
    };
    match there.iter().find(needed) {
        None => Ok(()),
        Some(found) => differs(format!("column {} exists only on the target and is NOT NULL without a default", found.name)),
    }
}

/// Builds a table's missing indexes in one pass, then sets its `AUTO_INCREMENT` value.
pub async fn index(at: &mut Target, database: &str, table: &TableSchema) -> Result<()> {
    let name = table_name(database, table);
    let there = index_names(&mut at.session, database, table).await?;
    let missing = |item: &&common::schema::Index| {
        !there
            .iter()
            .any(|name| name.eq_ignore_ascii_case(&item.name))
    };
    let items = table.indexes.iter().filter(missing).map(ddl::index_item);
    let mut counted = table.clone();
    // Inserted rows may already have advanced the counter far enough.
    if next_value(&mut at.session, database, table).await? >= counted.auto_increment {
        counted.auto_increment = None;
    }
    for statement in ddl::index_changes(&counted, items.collect()) {
        let alter = format!("ALTER TABLE {name} {statement}");
        let altered = at.change(&alter).await;
        altered.map_err(|failed| about(failed, table))?;
        faults::point(Fault::IndexMidway).await?;
    }
    Ok(())
}

/// Returns the names of the table's existing indexes.
pub async fn index_names(
    session: &mut Session,
    database: &str,
    table: &TableSchema,
) -> Result<Vec<String>> {
    let sql = format!(
        "SELECT DISTINCT index_name FROM information_schema.statistics WHERE table_schema = {} \
         AND table_name = {}",
        text(database_of(database, table)),
        text(&table.name)
    );
    first_cells(session, &sql).await
}

/// Returns the table's next `AUTO_INCREMENT` value. The server may report none when the value is 1.
pub async fn next_value(
    session: &mut Session,
    database: &str,
    table: &TableSchema,
) -> Result<Option<u64>> {
    let sql = format!(
        "SELECT auto_increment FROM information_schema.tables WHERE table_schema = {} AND \
         table_name = {}",
        text(database_of(database, table)),
        text(&table.name)
    );
    let next = session.cell(&sql).await?;
    Ok(next.and_then(|next| next.parse().ok()))
}

/// Prefixes the error of a failed DDL statement with the table name.
pub fn about(failed: Failed, table: &TableSchema) -> Error {
    let mut error = failed.error;
    let what = &mut error.failure.what;
    *what = format!("table {}: {what}", table.full_name());
    error
}

/// Returns the names of the table's existing foreign keys.
pub async fn key_names(
    session: &mut Session,
    database: &str,
    table: &TableSchema,
) -> Result<Vec<String>> {
    let sql = format!(
        "SELECT constraint_name FROM information_schema.table_constraints WHERE table_schema = {} \
         AND table_name = {} AND constraint_type = 'FOREIGN KEY'",
        text(database_of(database, table)),
        text(&table.name)
    );
    first_cells(session, &sql).await
}

/// Adds a table's missing foreign keys. `foreign_key_checks` is off, because the rows come from the
/// source and a parent table may be excluded from the job.
pub async fn foreign_keys(at: &mut Target, database: &str, table: &TableSchema) -> Result<()> {
    let items = missing_keys(&mut at.session, database, table).await?;
    if items.is_empty() {
        return Ok(());
    }
    let name = table_name(database, table);
    let alter = format!("ALTER TABLE {name} {}", items.join(", "));
    let altered = at.change(&alter).await;
    altered.map_err(|failed| about(failed, table))?;
    faults::point(Fault::ForeignKeysMidway).await
}

/// Adds missing foreign keys to a staging table, skipping those that are incompatible with the
/// referenced table. That table may await its own reload, for example after a key was widened.
/// Skipped keys are created when the job completes.
async fn fitting_keys(at: &mut Target, database: &str, table: &TableSchema) -> Result<()> {
    let name = table_name(database, table);
    for item in missing_keys(&mut at.session, database, table).await? {
        match at.change(&format!("ALTER TABLE {name} {item}")).await {
            Err(failed)
                if KEY_MISFORMED.contains(&failed.number)
                    || NOTHING_TO_REFER_TO.contains(&failed.number) => {}
            altered => altered.map_err(|failed| about(failed, table))?,
        }
    }
    faults::point(Fault::ForeignKeysMidway).await
}

/// Returns the `ALTER TABLE` clauses that add a table's missing foreign keys.
async fn missing_keys(
    session: &mut Session,
    database: &str,
    table: &TableSchema,
) -> Result<Vec<String>> {
    let there = key_names(session, database, table).await?;
    let keys = ddl::named_keys(table).into_iter();
    let missing =
        keys.filter(|(name, _)| !there.iter().any(|there| there.eq_ignore_ascii_case(name)));
    let added =
        missing.map(|(name, key)| format!("ADD {}", ddl::foreign_key_item(database, &name, key)));
    Ok(added.collect())
}

/// Drops a target table that was dropped on the source, after removing the foreign keys that
/// reference it from the job's other tables. Foreign keys from tables outside the job make the drop
/// fail if the server enforces them.
async fn drop_dropped(
    at: &mut Target,
    database: &str,
    table: &TableSchema,
    tables: &[TablePlan],
) -> Result<()> {
    let sql = format!(
        "SELECT DISTINCT table_schema, table_name, constraint_name FROM information_schema.key_column_usage \
         WHERE referenced_table_schema = {} AND referenced_table_name = {}",
        text(database_of(database, table)),
        text(&table.name)
    );
    let name = table_name(database, table);
    for row in at.session.rows(&sql).await? {
        let cells: Vec<String> = row.into_iter().flatten().collect();
        let [home, of, key] = cells.as_slice() else {
            continue;
        };
        let of = format!("{}.{}", ident(home), ident(of));
        let mut own = tables.iter().map(|plan| table_name(database, &plan.target));
        if of != name && own.any(|own| own.eq_ignore_ascii_case(&of)) {
            let drop = format!("ALTER TABLE {of} DROP FOREIGN KEY {}", ident(key));
            at.change(&drop).await?;
        }
    }
    at.session.run("SET SESSION foreign_key_checks = 1").await?;
    let dropped = at.change(&format!("DROP TABLE IF EXISTS {name}")).await;
    dropped.map_err(|failed| about(failed, table))
}

async fn first_cells(session: &mut Session, sql: &str) -> Result<Vec<String>> {
    let rows = session.rows(sql).await?;
    Ok(rows
        .into_iter()
        .filter_map(|row| row.into_iter().next()?)
        .collect())
}
