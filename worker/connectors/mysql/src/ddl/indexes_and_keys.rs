//! Creates the missing indexes and foreign keys of loaded tables, and gathers their statistics. The
//! statements for several tables are sent together.

use common::base::fault_injection::Fault;
use common::schema::TableSchema;
use connector_base::Result;
use connector_base::shared::fault_injection;

use super::leased_session::{MysqlDdlSession, with_table_context};
use super::sql_builder;
use super::table_lookup::{self, FOREIGN_KEY_NAMES, INDEX_NAMES, look_up};
use crate::catalog::local_times::{IS_UTC_QUERY, indexes_local_times};
use crate::connection::quote::{quote_ident, table_name};
use crate::error::{INVALID_FK_REFERENCE, MALFORMED_FOREIGN_KEY};

/// Builds each table's missing indexes in one pass, then sets its `AUTO_INCREMENT` value.
pub(crate) async fn create_indexes(
    ddl: &mut MysqlDdlSession,
    database: &str,
    tables: &[&TableSchema],
) -> Result<()> {
    let existing = look_up(&mut ddl.session, database, tables, INDEX_NAMES).await?;
    let counters = table_lookup::next_auto_increments(&mut ddl.session, database, tables).await?;
    let mut statements = Vec::new();
    for ((table, existing), next) in tables.iter().zip(existing).zip(counters) {
        let missing =
            { table.indexes.iter() }.filter(|index| !contains_name(&existing, &index.name));
        let leading = missing
            .clone()
            .filter_map(|index| Some(&index.columns.first()?.name));
        let mut kept = keep_index_clauses(table, &existing, &Vec::from_iter(leading));
        // The table lacks the selector of a partial index that the source has gained since planning.
        let last_keys =
            (missing.clone()).filter_map(|index| table.column(&index.columns.last()?.name));
        for selector in last_keys.filter(|column| column.is_index_selector()) {
            let clause = format!(
                "ADD COLUMN IF NOT EXISTS {}",
                sql_builder::column_sql(selector)
            );
            statements.push(alter_table_sql(database, table, &clause));
        }
        let items = missing.map(sql_builder::index_sql).collect();
        let mut counted = TableSchema::clone(table);
        // Inserted rows may already have advanced the counter far enough.
        if next >= counted.auto_increment {
            counted.auto_increment = None;
        }
        for clause in sql_builder::add_index_clauses(&counted, items) {
            let clause = std::mem::take(&mut kept) + &clause;
            statements.push(alter_table_sql(database, table, &clause));
        }
    }
    alter_tables(ddl, tables, &statements, Fault::IndexMidway).await
}

/// Builds the indexes on local times in the zone of the application's sessions. The tables are rebuilt
/// first, because such an index may have existed while rows were written in UTC.
pub(crate) async fn index_local_times(
    ddl: &mut MysqlDdlSession,
    database: &str,
    tables: &[&TableSchema],
) -> Result<()> {
    let mut tables = tables.to_vec();
    tables.retain(|table| indexes_local_times(table));
    if tables.is_empty() || ddl.session.query_value(IS_UTC_QUERY).await?.as_deref() == Some("1") {
        return Ok(());
    }
    ddl.session
        .run("SET SESSION time_zone = @@global.time_zone")
        .await?;
    let rebuild =
        |table: &&TableSchema| alter_table_sql(database, table, "FORCE, ALGORITHM = COPY");
    let statements = Vec::from_iter(tables.iter().map(rebuild));
    let mut built = alter_tables(ddl, &tables, &statements, Fault::IndexMidway).await;
    if built.is_ok() {
        built = create_indexes(ddl, database, &tables).await;
    }
    let restored = ddl.session.run("SET SESSION time_zone = '+00:00'").await;
    built.and(restored.map(drop).map_err(Into::into))
}

/// Adds the tables' missing foreign keys. `foreign_key_checks` is off, because the rows come from
/// the source and a parent table may be excluded from the job. `is_original` means that an
/// application may have created the tables.
pub(crate) async fn create_foreign_keys(
    ddl: &mut MysqlDdlSession,
    database: &str,
    tables: &[&TableSchema],
    is_original: bool,
) -> Result<()> {
    let existing = look_up(&mut ddl.session, database, tables, FOREIGN_KEY_NAMES).await?;
    let mut statements = Vec::new();
    for (table, existing) in tables.iter().zip(existing) {
        let clauses = missing_foreign_key_clauses(database, table, &existing);
        if clauses.is_empty() {
            continue;
        }
        let mut body = String::new();
        if is_original {
            let indexes = look_up(&mut ddl.session, database, &[*table], INDEX_NAMES)
                .await?
                .concat();
            let leading = Vec::from_iter(
                table
                    .foreign_keys
                    .iter()
                    .filter_map(|key| key.columns.first()),
            );
            body = keep_index_clauses(table, &indexes, &leading);
        }
        body += &clauses.join(", ");
        statements.push(alter_table_sql(database, table, &body));
    }
    alter_tables(ddl, tables, &statements, Fault::ForeignKeysMidway).await
}

/// Adds missing foreign keys to staging tables, skipping those that are incompatible with the
/// referenced table. That table may await its own reload, for example after a key was widened.
/// Skipped keys are created when the job completes.
pub(crate) async fn create_compatible_foreign_keys(
    ddl: &mut MysqlDdlSession,
    database: &str,
    tables: &[&TableSchema],
) -> Result<()> {
    let existing = look_up(&mut ddl.session, database, tables, FOREIGN_KEY_NAMES).await?;
    for (table, existing) in tables.iter().zip(existing) {
        for clause in missing_foreign_key_clauses(database, table, &existing) {
            match ddl
                .run_ddl(&alter_table_sql(database, table, &clause))
                .await
            {
                Err(failed)
                    if MALFORMED_FOREIGN_KEY.contains(&failed.number)
                        || INVALID_FK_REFERENCE.contains(&failed.number) => {}
                altered => altered.map_err(|failed| with_table_context(failed, table))?,
            }
        }
    }
    fault_injection::point(Fault::ForeignKeysMidway).await
}

/// Updates the tables' index statistics. The statement stays out of the binlog, where CDC and write
/// detection would see it.
pub(crate) async fn analyze(
    ddl: &mut MysqlDdlSession,
    database: &str,
    tables: &[&TableSchema],
) -> Result<()> {
    let names = Vec::from_iter(tables.iter().map(|table| table_name(database, table)));
    let sql = format!("ANALYZE NO_WRITE_TO_BINLOG TABLE {}", names.join(", "));
    Ok(ddl.run_ddl(&sql).await?)
}

/// Runs the statements of several tables together, or those of one table one at a time.
async fn alter_tables(
    ddl: &mut MysqlDdlSession,
    tables: &[&TableSchema],
    statements: &[String],
    midway: Fault,
) -> Result<()> {
    let [table] = tables else {
        ddl.run_ddl_together(statements).await?;
        return fault_injection::point(midway).await;
    };
    for statement in statements {
        let altered = ddl.run_ddl(statement).await;
        altered.map_err(|failed| with_table_context(failed, table))?;
        fault_injection::point(midway).await?;
    }
    Ok(())
}

fn missing_foreign_key_clauses(
    database: &str,
    table: &TableSchema,
    existing: &[String],
) -> Vec<String> {
    let keys = sql_builder::named_foreign_keys(table).into_iter();
    keys.filter(|(name, _)| !contains_name(existing, name))
        .map(|(name, key)| format!("ADD {}", sql_builder::foreign_key_sql(database, &name, key)))
        .collect()
}

/// Returns clauses, each with a comma, that keep the planned indexes on the `leading` columns. The
/// server drops an index that it created for a foreign key when a new index or key covers its columns,
/// unless the index was renamed.
fn keep_index_clauses(table: &TableSchema, existing: &[String], leading: &[&String]) -> String {
    let mut clauses = String::new();
    for index in &table.indexes {
        let is_covered = index
            .columns
            .first()
            .is_some_and(|column| leading.contains(&&column.name));
        if is_covered && !index.unique && contains_name(existing, &index.name) {
            clauses += &format!("RENAME INDEX {0} TO {0}, ", quote_ident(&index.name));
        }
    }
    clauses
}

fn contains_name(names: &[String], name: &str) -> bool {
    names.iter().any(|other| other.eq_ignore_ascii_case(name))
}

fn alter_table_sql(database: &str, table: &TableSchema, clauses: &str) -> String {
    format!("ALTER TABLE {} {clauses}", table_name(database, table))
}
