//! Reads table definitions and the server properties needed for planning.
//!
//! A column of unknown type gets the canonical type `Any`, which MySQL does not otherwise use. The
//! job may exclude its table, so [`require_supported_types`] rejects it only when a selected table
//! is sampled.

use common::base::error_code::{Code, ErrorClass};
use common::plan::naming::shell_word;
use common::schema::inventory::{Consequence, Item, Notes, Reason};
use common::schema::{CanonicalType, Column, ColumnDefault, EndpointFacts, Engine, TableSchema};
use common::spec::job::{self, JobSpec};
use connector_base::shared::connection::connection_limit;
use connector_base::shared::connection::query_batch::QueryBatch;
use connector_base::shared::connection::server_instance_pin::number_column;
use connector_base::{Error, Inspection, Result, Role};

use super::columns::{read_database_columns, read_table_columns};
use super::table_options::engine_options;
use super::{
    create_table_parser, database_name_rewrite, garbled_definition_repair, schema_objects,
    selected_databases,
};
use crate::connection::quote::{database_of, table_name, text_literal};
use crate::connection::session::database_selection::UNKNOWN_DATABASE;
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};
use crate::ddl::sql_builder;
use crate::error::{COLUMN_DENIED, MysqlError, NO_SUCH_TABLE, TABLE_DENIED};
use crate::load::metadata_tables::METADATA_TABLES;
use crate::load::prepared_transaction_recovery;
use crate::read::source_write_detection;

/// Maximum number of times that the table definitions are read while concurrent DDL disturbs them.
const READ_ATTEMPTS_MAX: u32 = 4;

/// Reads server properties and the catalog: full definitions on a source, and table names on a
/// target.
pub(crate) async fn inspect(host: &MysqlHost, role: Role, spec: &JobSpec) -> Result<Inspection> {
    Ok(inspect_with_items(host, role, spec).await?.0)
}

/// Also returns the items that the inspection has left out.
pub(crate) async fn inspect_with_items(
    host: &MysqlHost,
    role: Role,
    spec: &JobSpec,
) -> Result<(Inspection, Vec<Item>)> {
    if host.selection.is_some() {
        selected_databases::require_same_names(spec)?;
    }
    let purpose = match role {
        Role::Source => SessionUse::Read,
        Role::Target => SessionUse::Load,
    };
    let mut session = host.open_new(role, purpose).await?;
    let sql = "SELECT @@lower_case_table_names, @@GLOBAL.max_connections, DATABASE()";
    let row = session.query_row(sql).await?.unwrap_or_default();
    let facts = EndpointFacts {
        archive: None,
        folds_names: number_column(&row, 0) != 0,
        engine: Engine::Mysql,
        version: session.info.version.clone(),
        durable_prepare: !session.info.galera,
        writers_max: connection_limit::usable_connections(number_column(&row, 1)),
        has_unknown_encoding: false,
        schema: None,
    };
    let mut notes = Notes::default();
    let mut objects = Vec::new();
    let marker = source_write_detection::read_write_marker(&mut session).await?;
    let tables = match role {
        Role::Source => {
            let database = row.get(2).cloned().flatten();
            let database = database.unwrap_or_else(|| host.database.clone());
            let tables = read_tables(&mut session, &database, Some(spec), &mut notes).await?;
            let collected = match host.selection {
                Some(_) => {
                    Box::pin(selected_databases::read_objects(
                        &mut session,
                        spec,
                        &tables,
                    ))
                    .await?
                }
                None => {
                    schema_objects::read_objects(&mut session, &database, spec, &tables).await?
                }
            };
            objects = collected.objects;
            notes.merge(collected.notes);
            if !spec.grants {
                notes.push(super::inventory::PRIVILEGES_NOTE.to_owned());
            } else if host.selection.is_none() {
                notes.push("server-wide privileges are not migrated".to_owned());
            }
            tables
        }
        Role::Target => {
            check_target(&mut session, host, &mut notes).await?;
            list_table_names(&mut session).await?
        }
    };
    let inspection = Inspection {
        facts,
        tables,
        mark: marker,
        objects,
        notes: notes.texts,
    };
    Ok((inspection, notes.items))
}

/// Returns the server's name for the current database. On a case-insensitive server, it may differ
/// in case from the URL.
pub(crate) async fn current_database(session: &mut MysqlSession, typed: &str) -> Result<String> {
    let called = session.query_value("SELECT DATABASE()").await?;
    Ok(called.unwrap_or_else(|| typed.to_owned()))
}

/// Fails unless the target is writable and allows `XA RECOVER`. Adds notes about risky or slow
/// settings.
async fn check_target(
    session: &mut MysqlSession,
    host: &MysqlHost,
    notes: &mut Vec<String>,
) -> Result<()> {
    let sql = "SELECT @@read_only, @@innodb_read_only, @@innodb_flush_log_at_trx_commit, \
                 @@local_infile";
    let row = session.query_row(sql).await?.unwrap_or_default();
    let is = |at: usize, value: &str| row.get(at).is_some_and(|c| c.as_deref() == Some(value));
    let is_off = |at: usize| is(at, "0") || is(at, "OFF");
    if !is_off(1) || (!is_off(0) && !can_bypass_read_only(session).await?) {
        let what = format!("{}: the server is read-only", host.name);
        return Err(Error::permanent(Code::TargetReadOnly, what));
    }
    prepared_transaction_recovery::list_prepared(session).await?;
    if is(2, "0") {
        notes.push(
            "the target has innodb_flush_log_at_trx_commit = 0: a server crash can lose \
             committed transactions"
                .to_owned(),
        );
    }
    let explicit = "SELECT @@explicit_defaults_for_timestamp";
    if session.query_value(explicit).await?.as_deref() == Some("0")
        && session.run(sql_builder::EXPLICIT_DEFAULTS).await.is_err()
    {
        notes.push(
            "the target has explicit_defaults_for_timestamp off, and the user cannot set it: \
             a TIMESTAMP column without a default will be updated automatically on every \
             UPDATE"
                .to_owned(),
        );
    }
    if is(3, "0") {
        notes.push(
            "the target has local_infile off: rows are loaded with INSERT, which is slower"
                .to_owned(),
        );
    }
    Ok(())
}

/// Returns whether the user has a privilege that bypasses `read_only`.
pub(crate) async fn can_bypass_read_only(session: &mut MysqlSession) -> Result<bool> {
    let grants = session.query_rows("SHOW GRANTS").await?;
    let grants = grants.into_iter().flatten().flatten();
    let mut global = grants.filter(|grant| grant.contains(" ON *.* "));
    Ok(global.any(|grant| {
        ["READ_ONLY ADMIN", "READ ONLY ADMIN", "CONNECTION_ADMIN"]
            .iter()
            .any(|right| grant.contains(right))
            || (grant.contains(" SUPER") || grant.contains("ALL PRIVILEGES"))
    }))
}

async fn list_table_names(session: &mut MysqlSession) -> Result<Vec<TableSchema>> {
    let sql = |database: &str| {
        format!(
            "SELECT table_name FROM information_schema.tables WHERE table_schema = {database} AND \
             table_type <> 'SEQUENCE' ORDER BY table_name"
        )
    };
    let rows = session.query_tables(&sql).await?.into_iter();
    Ok(rows
        .filter(|(table, _)| !METADATA_TABLES.contains(&table.name.as_str()))
        .map(|(table, _)| TableSchema {
            schema: table.schema,
            ..empty_table(&table.name)
        })
        .collect())
}

fn empty_table(name: &str) -> TableSchema {
    TableSchema {
        schema: None,
        member: None,
        name: name.to_owned(),
        columns: Vec::new(),
        primary_key: Vec::new(),
        indexes: Vec::new(),
        foreign_keys: Vec::new(),
        auto_increment: None,
        native_options: String::new(),
        native_ddl: None,
        native_key: None,
        non_transactional: false,
        admits_violations: false,
        sequence_ddl: Vec::new(),
        checks: Vec::new(),
        comment: String::new(),
        rows_estimate: 0,
        bytes_estimate: 0,
    }
}

/// Reads the tables of the selected databases, or else those of `database`.
pub(crate) async fn read_tables(
    session: &mut MysqlSession,
    database: &str,
    spec: Option<&JobSpec>,
    notes: &mut Notes,
) -> Result<Vec<TableSchema>> {
    let databases = match session.host().selection.is_some() {
        true => session.databases().await?,
        false => vec![database.to_owned()],
    };
    let mut tables = Vec::new();
    for database in databases {
        tables.extend(read_database_tables(session, &database, spec, notes).await?);
    }
    Ok(tables)
}

/// Reads the definitions of all tables in the database. The server withholds the definition of a
/// table with only column-level privileges, which is an error if `spec` selects that table.
async fn read_database_tables(
    session: &mut MysqlSession,
    database: &str,
    spec: Option<&JobSpec>,
    notes: &mut Notes,
) -> Result<Vec<TableSchema>> {
    let (earlier_notes, mut attempts) = (notes.clone(), 1);
    loop {
        let (tables, is_consistent) =
            Box::pin(read_tables_once(session, database, spec, notes)).await?;
        if is_consistent || attempts == READ_ATTEMPTS_MAX {
            return Ok(tables);
        }
        notes.clone_from(&earlier_notes);
        attempts += 1;
    }
}

/// Reads the target tables of a database other than the URL's, and names them as a plan does.
pub(crate) async fn read_other_database(
    host: &MysqlHost,
    database: &str,
) -> Result<Vec<TableSchema>> {
    if database == host.database {
        return Ok(Vec::new());
    }
    let mut session = host.open(Role::Target, SessionUse::Read).await?;
    let mut tables = read_tables(&mut session, database, None, &mut Notes::default()).await?;
    for table in &mut tables {
        table.schema = Some(database.to_owned());
        for key in &mut table.foreign_keys {
            let schema = key.references_schema.take().or(table.schema.clone());
            key.references_schema = schema.filter(|name| *name != host.database);
        }
    }
    Ok(tables)
}

fn tables_query(columns: &str, database: &str) -> String {
    format!(
        "SELECT {columns} FROM information_schema.tables WHERE table_schema = {} AND table_type IN \
         ('BASE TABLE', 'SYSTEM VERSIONED') AND table_name NOT IN ({}) ORDER BY table_name",
        text_literal(database),
        METADATA_TABLES.map(text_literal).join(", ")
    )
}

/// Returns whether a base table is among the `unlisted` relations, which are otherwise views.
async fn has_omitted_table(
    session: &mut MysqlSession,
    database: &str,
    mut unlisted: Vec<String>,
) -> Result<bool> {
    unlisted.retain(|name| !METADATA_TABLES.contains(&name.as_str()));
    if unlisted.is_empty() {
        return Ok(false);
    }
    let rows = session
        .query_rows(&tables_query("table_name", database))
        .await?;
    Ok(rows
        .iter()
        .flatten()
        .flatten()
        .any(|name| unlisted.contains(name)))
}

/// Also returns whether the catalog's answers agree. They have no common snapshot, and MariaDB omits
/// a table while `ALTER TABLE` replaces its files.
async fn read_tables_once(
    session: &mut MysqlSession,
    database: &str,
    spec: Option<&JobSpec>,
    notes: &mut Notes,
) -> Result<(Vec<TableSchema>, bool)> {
    let listed = "table_name, table_rows, data_length, auto_increment, engine, table_collation, \
                  table_comment";
    let rows = session.query_rows(&tables_query(listed, database)).await?;
    let mut columns = read_database_columns(session, database).await?;
    let (mut tables, mut agrees) = (Vec::with_capacity(rows.len()), true);
    let mut definitions = QueryBatch::new(rows.iter().map(|row| {
        let name = row.first().and_then(Option::as_deref).unwrap_or_default();
        format!(
            "SHOW CREATE TABLE {}",
            table_name(database, &empty_table(name))
        )
    }));
    for row in rows {
        let cell = |at: usize| row.get(at).cloned().flatten();
        let number = |at: usize| cell(at).and_then(|cell| cell.parse::<u64>().ok());
        let name = cell(0).unwrap_or_default();
        let mut table = empty_table(&name);
        table.columns = columns.remove(&name).unwrap_or_default();
        table.schema = session.host().table_ref(database, &name).schema;
        let name = table.full_name();
        table.rows_estimate = number(1).unwrap_or(0);
        table.bytes_estimate = number(2).unwrap_or(0);
        table.auto_increment = number(3);
        let create = match show_create_table(session, &mut definitions, database, &mut table).await
        {
            // The table was dropped concurrently.
            Err(failed) if [NO_SUCH_TABLE, UNKNOWN_DATABASE].contains(&failed.number) => continue,
            Err(failed) if is_unreadable(&failed, spec) => {
                fail_if_selected(failed, &name, spec)?;
                tables.push(table);
                continue;
            }
            create => create?,
        };
        table.foreign_keys =
            create_table_parser::parse_foreign_keys(&create, database, &name, notes);
        let relative = resolve_names(&mut table, database, &create);
        let engine = cell(4).unwrap_or_default();
        agrees &= !engine.is_empty() && create_table_parser::has_columns(&create, &table.columns);
        let (collation, comment) = (cell(5).unwrap_or_default(), cell(6).unwrap_or_default());
        table.comment.clone_from(&comment);
        create_table_parser::parse_create_table(&relative, &mut table);
        adapt_storage_options(&mut table, &engine, &collation, &comment, notes);
        tables.push(table);
    }
    let omits = has_omitted_table(session, database, columns.into_keys().collect()).await?;
    Ok((tables, agrees && !omits))
}

/// Qualifies the parents of a table that has a schema. Any other table may move to a database with
/// another name, so its sequences lose their qualifier. Returns `create` with the same change.
fn resolve_names(table: &mut TableSchema, database: &str, create: &str) -> String {
    if table.schema.is_some() {
        for key in &mut table.foreign_keys {
            key.references_schema
                .get_or_insert_with(|| database.to_owned());
        }
        return create.to_owned();
    }
    for column in &mut table.columns {
        if let Some(ColumnDefault::Expression(text)) = &mut column.default {
            *text = database_name_rewrite::strip_database(text, database);
        }
    }
    database_name_rewrite::strip_database(create, database)
}

/// Rewrites the table options for InnoDB in the default location, and notes each change.
fn adapt_storage_options(
    table: &mut TableSchema,
    engine: &str,
    collation: &str,
    comment: &str,
    notes: &mut Notes,
) {
    let name = &table.full_name();
    if let Some(options) = create_table_parser::without_storage_location(&table.native_options) {
        notes.list(
            Item::omitted(
                "tablespace of table",
                name,
                Reason::Unsupported,
                Consequence::Performance,
            )
            .with_parent(name)
            .with_note(format!(
                "table {name} has a custom TABLESPACE or DATA DIRECTORY: on the target it is \
                 created in the default location"
            )),
        );
        table.native_options = options;
    }
    if !engine.eq_ignore_ascii_case("InnoDB") {
        table.native_key = Some(engine_options(table, engine));
        table.non_transactional = true;
        table.native_options =
            sql_builder::innodb_options(&table.native_options, collation, comment);
    }
}

/// Returns whether a `SHOW CREATE TABLE` error matters only if the job selects the table. Without a
/// job specification, only privilege errors qualify.
fn is_unreadable(failed: &MysqlError, spec: Option<&JobSpec>) -> bool {
    let lasts = failed.number != 0 && failed.error.class == ErrorClass::Permanent;
    [TABLE_DENIED, COLUMN_DENIED].contains(&failed.number) || (lasts && spec.is_some())
}

fn fail_if_selected(failed: MysqlError, table: &str, spec: Option<&JobSpec>) -> Result<()> {
    if !spec.is_some_and(|spec| spec.chooses(table)) {
        return Ok(());
    }
    let mut error = failed.error;
    let without = format!(
        "-x {}: exclude this table from the job",
        shell_word(&job::exact_pattern(table))
    );
    error.failure.fixes.push(without);
    Err(error)
}

/// Returns the next `SHOW CREATE TABLE` output, repairing corrupted characters there and in the
/// table's columns.
async fn show_create_table(
    session: &mut MysqlSession,
    definitions: &mut QueryBatch,
    database: &str,
    table: &mut TableSchema,
) -> std::result::Result<String, MysqlError> {
    let name = table_name(database, table);
    let row = definitions.next_rows(session).await?.pop();
    let create = row.and_then(|row| row.into_iter().nth(1)?);
    garbled_definition_repair::repair_definition(
        session,
        &name,
        &mut table.columns,
        &create.unwrap_or_default(),
    )
    .await
}

/// Returns the columns that `table` currently has on the server, with exact `ENUM` and `SET`
/// labels.
pub(crate) async fn existing_columns(
    session: &mut MysqlSession,
    database: &str,
    table: &TableSchema,
) -> Result<Vec<Column>> {
    Ok(existing_columns_of_each(session, database, &[table])
        .await?
        .concat())
}

/// Returns the [`existing_columns`] of several tables, which are read together.
pub(crate) async fn existing_columns_of_each(
    session: &mut MysqlSession,
    database: &str,
    tables: &[&TableSchema],
) -> Result<Vec<Vec<Column>>> {
    let mut names = Vec::new();
    for table in tables {
        names.push((database_of(database, table), table.name.as_str()));
    }
    let mut existing = read_table_columns(session, &names).await?;
    for (table, columns) in tables.iter().zip(&mut existing) {
        let name = table_name(database, table);
        for column in columns {
            garbled_definition_repair::repair_enum_labels(session, &name, column).await?;
        }
    }
    Ok(existing)
}

/// Fails if a copied column of the table has an unsupported type.
pub(crate) fn require_supported_types(table: &TableSchema) -> Result<()> {
    let unknown = |column: &&Column| column.canonical == CanonicalType::Any;
    match table.copied_columns().find(unknown) {
        None => Ok(()),
        Some(column) => {
            let what = format!(
                "column {}.{} has the unsupported type {}",
                table.name, column.name, column.native_type
            );
            Err(Error::permanent(Code::UnsupportedType, what))
        }
    }
}
