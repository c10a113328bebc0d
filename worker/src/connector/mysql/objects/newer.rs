//! Object kinds that exist only in newer MySQL versions.

use common::code::ErrorClass;
use common::schema::SchemaObject;

use super::super::quote::{ident, text};
use super::super::session::Session;
use super::shown::show;
use super::{Collection, made_under};
use crate::connector::Result;

/// Collects the libraries that JavaScript routines import. Only newer MySQL versions have them.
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

/// Removes `database` from the library names in a routine's `USING` clause, so that they resolve in
/// the target database. The server prints that clause on its own line.
pub fn with_own_libraries(create: &str, database: &str) -> String {
    const USING: &str = "\n    LANGUAGE JAVASCRIPT\n    USING (";
    let Some((head, rest)) = create.split_once(USING) else {
        return create.to_owned();
    };
    let (list, body) = rest.split_at(rest.find('\n').unwrap_or(rest.len()));
    let list = list.replace(&format!("{}.", ident(database)), "");
    format!("{head}{USING}{list}{body}")
}

/// Adds notes for histograms and JSON duality views, which are not migrated.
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
        // The server may also list a duality view as an ordinary view.
        let is_it = |object: &SchemaObject| object.kind == "view" && object.name == name;
        found.objects.retain(|object| !is_it(object));
        found
            .notes
            .push(format!("JSON duality view {name} is not migrated"));
    }
    Ok(())
}

/// Lists object names from a MySQL-only `information_schema` table, given as (table, name column,
/// schema column). Returns an empty list if the server lacks that table.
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
