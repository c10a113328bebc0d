//! Kinds of objects that only newer MySQLs have. Others have no catalogue of them.

use common::code::ErrorClass;
use common::schema::SchemaObject;

use super::super::quote::{ident, text};
use super::super::session::Session;
use super::shown::show;
use super::{Collection, made_under};
use crate::connector::Result;

/// What routines in JavaScript import.
pub async fn libraries(
    session: &mut Session,
    database: &str,
    found: &mut Collection,
) -> Result<()> {
    let catalogue = ("libraries", "library_name", "library_schema");
    for name in names(session, database, catalogue).await? {
        let Some(shown) = show(session, "LIBRARY", database, &name).await? else {
            continue;
        };
        let Some(create) = shown.cell(2) else {
            found.unreadable("library", &name);
            continue;
        };
        let mut statements = made_under(shown.cell(1), None);
        statements.push(create.to_owned());
        found.add("library", &name, statements);
    }
    Ok(())
}

/// A routine's definition without its own database before its libraries, which the server writes on a line of their
/// own: at the target they are those of its database there.
pub fn with_own_libraries(create: &str, database: &str) -> String {
    const USING: &str = "\n    LANGUAGE JAVASCRIPT\n    USING (";
    let Some((head, rest)) = create.split_once(USING) else {
        return create.to_owned();
    };
    let (list, body) = rest.split_at(rest.find('\n').unwrap_or(rest.len()));
    let list = list.replace(&format!("{}.", ident(database)), "");
    format!("{head}{USING}{list}{body}")
}

/// Names what isn't carried.
pub async fn left_behind(
    session: &mut Session,
    database: &str,
    found: &mut Collection,
) -> Result<()> {
    let histograms = ("column_statistics", "DISTINCT table_name", "schema_name");
    for name in names(session, database, histograms).await? {
        found
            .notes
            .push(format!("the histogram of table {name} is not migrated"));
    }
    let views = ("json_duality_views", "table_name", "table_schema");
    for name in names(session, database, views).await? {
        // The server may list it among its views, too.
        let is_it = |object: &SchemaObject| object.kind == "view" && object.name == name;
        found.objects.retain(|object| !is_it(object));
        found
            .notes
            .push(format!("JSON duality view {name} is not migrated"));
    }
    Ok(())
}

/// By a catalogue, and its columns of names and of databases.
async fn names(
    session: &mut Session,
    database: &str,
    (catalogue, name, schema): (&str, &str, &str),
) -> Result<Vec<String>> {
    if session.facts.mariadb {
        return Ok(Vec::new());
    }
    let sql = format!(
        "SELECT {name} FROM information_schema.{catalogue} WHERE {schema} = {} ORDER BY 1",
        text(database)
    );
    match session.rows(&sql).await {
        // Older versions lack the catalog.
        Err(failed) if failed.error.class == ErrorClass::Permanent => Ok(Vec::new()),
        rows => Ok(rows?.into_iter().flatten().flatten().collect()),
    }
}
