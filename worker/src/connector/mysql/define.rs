//! Runs create, index, foreign-key and objects tasks. Each looks at what is there and does the rest, so a
//! second run ends the same. The task's session is registered in the fence first, and sessions of
//! older epochs are killed: a zombie's DROP can't come late.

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

/// See [`crate::connector::Writable::define`].
pub async fn run(host: &Host, work: DefineWork) -> Result<()> {
    for table in &work.tables {
        inspect::refuse_unsupported(&table.target)?;
    }
    let mut at = Target {
        session: host.open(Role::Target, Duty::Define).await?,
        current: work.current.clone(),
        again: false,
    };
    // `inspect` has told those who may not set it.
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
            // A cutover that was given up has made them by another task.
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
    // What is there of a job that has begun here may be its own.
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
    // A new copy lies in a database that goes, and takes its values from the sequences that stay.
    let home = work.spec.reload.as_ref().map_or(home, |_| database);
    carry::run(at, home, work, ObjectStage::BeforeTables).await?;
    for table in &work.tables {
        create(at, database, table, work.spec.target_mode).await?;
        faults::point(Fault::CreateMidway).await?;
    }
    Ok(())
}

/// Databases beside the URL's that tables go to.
fn databases<'a>(default: &'a str, tables: &'a [TablePlan]) -> BTreeSet<&'a str> {
    let names = tables
        .iter()
        .map(|table| database_of(default, &table.target));
    names.filter(|name| *name != default).collect()
}

/// The table a task is about: `tables` holds the whole plan, or just this one.
fn planned(work: &DefineWork, table: u32) -> Result<&TablePlan> {
    let by_number = work.tables.get(table as usize);
    let alone = work.tables.first().filter(|_| work.tables.len() == 1);
    by_number
        .or(alone)
        .ok_or_else(|| Error::permanent(Code::Internal, format!("the plan has no table with number {table}")))
}

/// Writes the task's session into the fence. A create task makes fence and ledger if need be; any
/// other finds them, and a row of its job, or its job is over.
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

/// Whether a table is there and holds a row.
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

/// Makes a table, or finds it as it should be.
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
        // An empty one with these columns is what an earlier run of this task has made.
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

/// Rows that hold the numbers of labels mean what the target has made of these: MariaDB cuts blanks off binary ones too.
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

/// What is a table at the source now may have been a view.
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

/// A table that is there must have the planned columns and a transactional engine.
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
    // One that fills itself is nobody's business here.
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

/// Builds what is missing of a table's indexes, all in one pass over it, then its counter.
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
    // Rows that came one by one have moved the counter already.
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

/// Those that the table has.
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

/// What the server would give next in a table that counts; it may keep 1 to itself.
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

/// A refused definition, with the table it is about.
pub fn about(failed: Failed, table: &TableSchema) -> Error {
    let mut error = failed.error;
    let what = &mut error.failure.what;
    *what = format!("table {}: {what}", table.full_name());
    error
}

/// Those of the foreign keys that the table has.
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

/// Adds what is missing of a table's foreign keys. The session has foreign_key_checks off: the
/// rows are the source's, and a parent may be left out of the job.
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

/// The same for a new copy. What it refers to may wait for its own, as when a key has got a wider type: such a key is
/// made when the job ends.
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

/// The parts of an ALTER TABLE that add them.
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

/// Drops a table that the source has dropped, and with it what refers to it in the job's other tables: the source
/// has no such key any more. Keys of others are in the way, where the server looks after them.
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
