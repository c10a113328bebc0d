//! Classifies virtual tables for migration.
//!
//! A virtual table that stores rows (full-text search, R-tree) is read, written and verified
//! through its module like an ordinary table. An external-content index is rebuilt from its content
//! table. A table that only computes its rows needs just its `CREATE` statement. The module
//! creates its own shadow tables.

use std::collections::BTreeSet;

use common::schema::inventory::{Consequence, Item, Notes, Reason};
use common::schema::{Engine, ObjectStage, SchemaObject, TableSchema};
use connector_base::Result;

use crate::connection::session::{SqliteSession, args, cell, quote};
use crate::ddl::column_and_key_clauses::drop_statement;

/// The schema object kind of a virtual table.
pub(crate) const VIRTUAL_TABLE_KIND: &str = "virtual table";
/// The normalized prefix of a virtual table's statement in the catalog.
const CREATE_PREFIX: &str = "CREATE VIRTUAL TABLE ";
/// Modules whose tables store rows, unless an option such as `content=` changes that.
const ROW_STORING_MODULES: [&str; 5] = ["fts3", "fts4", "fts5", "rtree", "rtree_i32"];

/// The kind of data in a virtual table, which determines how it is migrated.
#[derive(Clone, Debug, PartialEq, Eq)]
enum VirtualContent {
    Rows,
    /// An external-content index over the named table.
    IndexOf(String),
    /// Data that the visible columns do not expose: a contentless index or language IDs.
    Hidden,
    /// No stored data; the module computes the rows.
    Computed,
}

/// Returns whether `table` is a virtual table.
pub(crate) fn is_virtual(table: &TableSchema) -> bool {
    let create = table.native_ddl.as_deref();
    create.is_some_and(|create| create.starts_with(CREATE_PREFIX))
}

/// Returns whether the virtual table defined by `create` stores rows and is therefore copied as a
/// table.
pub(crate) fn stores_rows(create: &str) -> bool {
    parse_module(create)
        .is_some_and(|(module, options)| classify_content(&module, options) == VirtualContent::Rows)
}

fn classify_content(module: &str, options: &str) -> VirtualContent {
    if !ROW_STORING_MODULES.contains(&module) {
        return VirtualContent::Computed;
    }
    match module_option(options, "content").as_deref() {
        Some("") => VirtualContent::Hidden,
        Some(table) => VirtualContent::IndexOf(table.to_owned()),
        None if module_option(options, "languageid").is_some() => VirtualContent::Hidden,
        None => VirtualContent::Rows,
    }
}

/// Parses `CREATE VIRTUAL TABLE` into the lowercase module name and its argument text.
fn parse_module(create: &str) -> Option<(String, &str)> {
    let after = skip_identifier(create.strip_prefix(CREATE_PREFIX)?.trim_start())?.trim_start();
    let using = after
        .get(..5)
        .filter(|word| word.eq_ignore_ascii_case("using"));
    let rest = after[using?.len()..].trim_start();
    let end = rest.find(|c: char| c == '(' || c.is_whitespace());
    let (module, rest) = rest.split_at(end.unwrap_or(rest.len()));
    let options = rest.trim().strip_prefix('(').unwrap_or_default();
    let module = module.trim_matches(['"', '\'', '`', '[', ']']);
    Some((
        module.to_ascii_lowercase(),
        options.strip_suffix(')').unwrap_or(options),
    ))
}

/// Returns the rest of `text` after its leading identifier, which may be quoted.
fn skip_identifier(text: &str) -> Option<&str> {
    let name = Engine::Sqlite.syntax().first_token(text)?;
    name.is_closed.then(|| &text[name.end()..])
}

/// Returns the value of the module argument `name = value`, if present.
fn module_option(options: &str, name: &str) -> Option<String> {
    options.split(',').find_map(|argument| {
        let (key, value) = argument.split_once('=')?;
        let value = value.trim().trim_matches(['"', '\'', '`', '[', ']']);
        key.trim()
            .eq_ignore_ascii_case(name)
            .then(|| value.to_owned())
    })
}

/// Returns the virtual tables that are recreated from their statements, and a note for each one
/// that is not migrated. `chosen` lists the tables that the job copies.
pub(crate) async fn read_virtual_objects(
    session: &mut SqliteSession,
    chosen: &[&str],
) -> Result<(Vec<SchemaObject>, Notes)> {
    let mut known = BTreeSet::new();
    for row in session
        .query("SELECT lower(name) FROM pragma_module_list", args([]))
        .await?
    {
        known.insert(cell::<String>(&row, 0)?);
    }
    let (mut objects, mut notes) = (Vec::new(), Notes::default());
    let sql =
        "SELECT name, sql FROM sqlite_master WHERE type = 'table' AND rootpage = 0 ORDER BY rowid";
    for row in session.query(sql, args([])).await? {
        let (name, create): (String, String) = (cell(&row, 0)?, cell(&row, 1)?);
        let Some((module, options)) = parse_module(&create) else {
            continue;
        };
        let mut omit = |reason, consequence, why: &str| {
            let item = Item::omitted(VIRTUAL_TABLE_KIND, &name, reason, consequence);
            notes.list(item.with_note(format!("virtual table {name} is not migrated: {why}")));
        };
        if !known.contains(&module) {
            let why = format!(
                "Sterna's SQLite build lacks the module {module}; its shadow tables are copied as \
                 ordinary tables"
            );
            omit(Reason::Unsupported, Consequence::Behavior, &why);
            continue;
        }
        let (mut statements, mut needs) = (vec![create.clone()], Vec::new());
        match classify_content(&module, options) {
            VirtualContent::Rows => continue,
            VirtualContent::Computed => {}
            VirtualContent::IndexOf(table) => {
                let indexed = chosen
                    .iter()
                    .filter(|candidate| candidate.eq_ignore_ascii_case(&table));
                needs.extend(indexed.map(|candidate| (*candidate).to_owned()));
                if needs.is_empty() {
                    let why = format!("it indexes table {table}, which is not copied");
                    omit(Reason::MissingDependency, Consequence::Behavior, &why);
                    continue;
                }
                let name = quote(&name);
                statements.push(format!("INSERT INTO {name} ({name}) VALUES ('rebuild')"));
            }
            VirtualContent::Hidden => {
                let why = "it is a contentless index or uses languageid, so its data cannot be \
                           read; recreate it on the target, or triggers that write to it will fail";
                omit(Reason::Unsupported, Consequence::Rows, why);
                continue;
            }
        }
        objects.push(SchemaObject {
            kind: VIRTUAL_TABLE_KIND.to_owned(),
            undo: vec![drop_statement(VIRTUAL_TABLE_KIND, &name)],
            name,
            stage: ObjectStage::AfterData,
            statements,
            optional: false,
            needs,
        });
    }
    Ok((objects, notes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn virtual_tables_are_classified_by_their_statement() {
        let index = |table: &str| VirtualContent::IndexOf(table.to_owned());
        for (rest, expected) in [
            ("a USING fts5(title, body)", VirtualContent::Rows),
            (
                "\"a using \"\"b\" using FTS4 (content, tokenize=porter)",
                VirtualContent::Rows,
            ),
            ("[a b] USING rtree(id, x0, x1)", VirtualContent::Rows),
            (
                "a USING fts5(t, content='notes', content_rowid='id')",
                index("notes"),
            ),
            ("a USING fts4(content=\"notes\", t)", index("notes")),
            ("a USING fts5(t, content = '')", VirtualContent::Hidden),
            ("a USING fts4(t, languageid=\"l\")", VirtualContent::Hidden),
            ("a USING fts5vocab(b, 'row')", VirtualContent::Computed),
            ("a USING dbstat", VirtualContent::Computed),
        ] {
            let create = format!("{CREATE_PREFIX}{rest}");
            let (module, options) = parse_module(&create).expect(rest);
            assert_eq!(classify_content(&module, options), expected, "{rest}");
        }
        assert_eq!(parse_module("CREATE TABLE a (using int)"), None);
    }
}
