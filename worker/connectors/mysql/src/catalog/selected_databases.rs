//! Reads the databases of a selection, and the objects in them.

use common::base::error_code::{Code, Failure};
use common::schema::{Engine, ObjectStage, SchemaObject, TableSchema};
use common::spec::job::JobSpec;
use connector_base::shared::connection::server_instance_pin::text_column;
use connector_base::{Error, Result};

use super::schema_objects::{self, CollectedObjects};
use crate::connection::quote::{quote_ident, quote_string};
use crate::connection::session::database_selection::{DATABASE_DENIED, UNKNOWN_DATABASE};
use crate::connection::session::{MysqlSession, TextRow};

/// Fails if the job would give a database another name. Stored programs use the names as written.
pub(crate) fn require_same_names(spec: &JobSpec) -> Result<()> {
    let ends = [&spec.source, &spec.target];
    let what = if ends
        .iter()
        .any(|end| end.databases().is_none() || end.engine() != Some(Engine::Mysql))
    {
        "the URL option `databases` needs a MySQL or MariaDB server with that option on both sides"
    } else if !spec.schema_map.is_empty() {
        "--map-schema cannot rename the databases of a MySQL or MariaDB server"
    } else {
        return Ok(());
    };
    Err(Error::refused(
        Failure::new(Code::Usage, what).fix("copy each such database with a job of its own"),
    ))
}

/// Reads the job's databases, followed by their objects.
pub(crate) async fn read_objects(
    session: &mut MysqlSession,
    spec: &JobSpec,
    tables: &[TableSchema],
) -> Result<CollectedObjects> {
    let (mut all, mut contents) = (CollectedObjects::default(), Vec::new());
    let names = session.job_databases(spec).await?;
    let sql = "SELECT schema_name, default_character_set_name, default_collation_name \
               /*M!100500 , schema_comment */ FROM information_schema.schemata";
    let mut rows = session.query_rows(sql).await?;
    rows.retain(|row| names.contains(&text_column(row, 0)));
    rows.sort();
    for row in rows {
        let database = text_column(&row, 0);
        // The server qualifies names outside the current database.
        match session.use_database(&database).await {
            // The check `visibility` reports a denied database.
            Err(failed) if [UNKNOWN_DATABASE, DATABASE_DENIED].contains(&failed.number) => continue,
            used => used?,
        }
        let mut found = Box::pin(schema_objects::collect_objects(
            session, &database, spec, tables,
        ))
        .await?;
        qualify(&mut found, &database);
        all.objects.push(database_object(&row));
        contents.extend(found.objects);
        all.notes.merge(found.notes);
        all.definers.extend(found.definers);
    }
    all.objects.extend(contents);
    all.note_definers();
    let home = session.host().database.clone();
    session.use_database(&home).await?;
    Ok(all)
}

/// The statements also correct an existing database. Nothing ever drops it.
fn database_object(row: &TextRow) -> SchemaObject {
    let [name, charset, collation] = [0, 1, 2].map(|at| text_column(row, at));
    let mut definition = format!(
        "{} CHARACTER SET {charset} COLLATE {collation}",
        quote_ident(&name)
    );
    if let Some(Some(comment)) = row.get(3) {
        // MySQL skips this clause, which the text must therefore not end.
        let comment = quote_string(comment)
            .replace('*', "\\*")
            .replace('/', "\\/");
        definition += &format!(" /*M!100500 COMMENT {comment} */");
    }
    SchemaObject {
        kind: SchemaObject::DATABASE.to_owned(),
        name,
        stage: ObjectStage::BeforeTables,
        statements: vec![
            format!("CREATE DATABASE IF NOT EXISTS {definition}"),
            format!("ALTER DATABASE {definition}"),
        ],
        undo: Vec::new(),
        optional: false,
        needs: Vec::new(),
    }
}

fn qualify(found: &mut CollectedObjects, database: &str) {
    for object in &mut found.objects {
        let quoted = quote_ident(&object.name);
        for sql in object.undo.iter_mut().filter(|sql| sql.ends_with(&quoted)) {
            sql.insert_str(
                sql.len() - quoted.len(),
                &format!("{}.", quote_ident(database)),
            );
        }
        object.name = SchemaObject::name_in(database, &object.name);
        for table in &mut object.needs {
            *table = format!("{database}.{table}");
        }
    }
    for item in &mut found.notes.items {
        item.name = SchemaObject::name_in(database, &item.name);
        item.parent = item
            .parent
            .take()
            .map(|table| format!("{database}.{table}"));
    }
    let notes = found.notes.items.iter_mut().map(|item| &mut item.note);
    for note in notes
        .chain(&mut found.notes.texts)
        .filter(|note| !note.is_empty())
    {
        *note = format!("database {database}: {note}");
    }
}
