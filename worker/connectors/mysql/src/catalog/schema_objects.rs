//! Reads sequences, libraries, routines, views, triggers and events as the statements that recreate
//! them, including their original session settings.
//!
//! An object that depends on an excluded or restructured table is omitted with a note, as are
//! JSON duality views. Definers are checked later, when the objects are created on
//! the target.

use std::collections::BTreeSet;

use common::base::error_code::{Code, ErrorClass};
use common::schema::inventory::{Consequence, Item, Notes, Reason};
use common::schema::{Engine, ObjectStage, SchemaObject, TableSchema};
use common::spec::job::JobSpec;
use common::sql::lexer::{Syntax, TokenKind};
use connector_base::Result;
use connector_base::api::write_block::BLOCK_TRIGGER_PREFIX;
use connector_base::shared::connection::query_batch::QueryBatch;

use super::database_name_rewrite;
use super::show_create_object::{next_definition, show_create, show_create_sql};
use crate::connection::quote::{quote_ident, text_literal};
use crate::connection::session::{MysqlSession, SQL_MODE, TextRow};
use crate::error::NO_SUCH_TABLE;

/// The schema objects read from a database, and notes about those that cannot be migrated
/// unchanged.
#[derive(Default)]
pub(crate) struct CollectedObjects {
    pub objects: Vec<SchemaObject>,
    pub notes: Notes,
    pub definers: BTreeSet<String>,
}

/// Reads all non-table objects of `database` in creation order. Dependencies between views are not
/// ordered.
pub(crate) async fn read_objects(
    session: &mut MysqlSession,
    database: &str,
    spec: &JobSpec,
    tables: &[TableSchema],
) -> Result<CollectedObjects> {
    let mut found = collect_objects(session, database, spec, tables).await?;
    found.note_definers();
    Ok(found)
}

/// Like [`read_objects`], without the note about definers.
pub(crate) async fn collect_objects(
    session: &mut MysqlSession,
    database: &str,
    spec: &JobSpec,
    tables: &[TableSchema],
) -> Result<CollectedObjects> {
    let mut found = CollectedObjects::default();
    // Other engines never run these statements.
    let is_migrated = { spec.target.engine() }.is_none_or(|engine| engine == Engine::Mysql);
    // For another engine, planning resolves the tables of a view under the job's rules.
    let missing = excluded_or_transformed(spec, database, if is_migrated { tables } else { &[] });
    let listings = &mut listing_queries(database);
    collect_sequences(session, listings, database, &mut found).await?;
    collect_libraries(session, database, &mut found).await?;
    collect_routines(session, listings, database, &mut found).await?;
    collect_views(session, listings, database, &missing, &mut found).await?;
    collect_triggers(session, listings, database, &missing, &mut found).await?;
    collect_events(session, listings, database, &mut found).await?;
    omit_duality_views(session, database, &mut found).await?;
    found.definers.retain(|_| is_migrated);
    Ok(found)
}

/// Returns the tables that the job excludes or renames, or whose columns it renames or drops.
fn excluded_or_transformed(
    spec: &JobSpec,
    database: &str,
    tables: &[TableSchema],
) -> BTreeSet<String> {
    let tables = Vec::from_iter(
        tables
            .iter()
            .filter(|table| table.schema.iter().all(|name| name == database)),
    );
    let names: Vec<String> = tables.iter().map(|table| table.full_name()).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let (chosen, _) = spec.select(&names);
    let chosen: BTreeSet<&str> = chosen.into_iter().collect();
    let changed = |name: &str| {
        let mut rules = spec.rules.iter().filter(|rule| rule.table == name);
        rules.any(|rule| {
            let mut columns = rule.columns.iter();
            rule.rename.is_some() || columns.any(|c| c.rename.is_some() || c.drop)
        })
    };
    let missing = names
        .iter()
        .zip(tables)
        .filter(|(name, _)| !chosen.contains(*name) || changed(name));
    missing.map(|(_, table)| table.name.clone()).collect()
}

/// ER_VIEW_INVALID: a view references an object that is missing or inaccessible.
const VIEW_INVALID: &str = "1356";

/// Lists each kind of object, in the order in which [`read_objects`] collects them.
fn listing_queries(database: &str) -> QueryBatch {
    let database = text_literal(database);
    QueryBatch::new([
        format!(
            "SELECT table_name FROM information_schema.tables WHERE table_schema = {database} AND \
             table_type = 'SEQUENCE' ORDER BY table_name"
        ),
        format!(
            "SELECT routine_type, routine_name FROM information_schema.routines WHERE \
             routine_schema = {database} ORDER BY routine_type, routine_name"
        ),
        format!(
            "SELECT table_name FROM information_schema.views WHERE table_schema = {database} ORDER BY \
             table_name"
        ),
        format!(
            "SELECT trigger_name, event_object_table FROM information_schema.triggers WHERE \
             trigger_schema = {database} ORDER BY event_object_table, action_timing, event_manipulation, \
             action_order"
        ),
        format!(
            "SELECT event_name FROM information_schema.events WHERE event_schema = {database} ORDER BY \
             event_name"
        ),
    ])
}

/// Returns the rows of the next listing, with NULL as the empty string.
async fn next_listing(
    session: &mut MysqlSession,
    listings: &mut QueryBatch,
) -> Result<Vec<Vec<String>>> {
    let rows = listings.next_rows(session).await?;
    let cells = |row: TextRow| row.into_iter().map(Option::unwrap_or_default).collect();
    Ok(rows.into_iter().map(cells).collect())
}

/// Returns the names of the next listing, and the `queries` of each in the same order.
async fn next_names<const N: usize>(
    session: &mut MysqlSession,
    listings: &mut QueryBatch,
    queries: impl Fn(&str) -> [String; N],
) -> Result<(Vec<String>, QueryBatch)> {
    let names = next_listing(session, listings).await?.concat();
    let batch = QueryBatch::new(names.iter().map(String::as_str).flat_map(queries));
    Ok((names, batch))
}

async fn collect_sequences(
    session: &mut MysqlSession,
    listings: &mut QueryBatch,
    database: &str,
    found: &mut CollectedObjects,
) -> Result<()> {
    let queries = |name: &str| {
        [
            show_create_sql("SEQUENCE", database, name),
            sequence_state_sql(database, name),
        ]
    };
    let (names, mut batch) = next_names(session, listings, queries).await?;
    for name in names {
        let shown = next_definition(session, &mut batch, "SEQUENCE", database, &name).await?;
        let state = batch.next_rows(session).await;
        let Some(shown) = shown else {
            continue;
        };
        let Some(create) = shown.cell(1) else {
            found.note_unreadable("sequence", &name);
            continue;
        };
        found.objects.push(SchemaObject {
            kind: "sequence".to_owned(),
            undo: vec![format!("DROP SEQUENCE IF EXISTS {}", quote_ident(&name))],
            stage: ObjectStage::BeforeTables,
            statements: vec![create.to_owned()],
            name: name.clone(),
            optional: false,
            needs: Vec::new(),
        });
        found.objects.push(SchemaObject {
            kind: SEQUENCE_VALUE.to_owned(),
            undo: Vec::new(),
            stage: ObjectStage::AfterData,
            statements: vec![setval_statement(&name, &state?.concat())],
            name,
            optional: false,
            needs: Vec::new(),
        });
    }
    Ok(())
}

/// The object kind that represents a sequence's current value.
const SEQUENCE_VALUE: &str = "sequence value";

fn sequence_state_sql(database: &str, name: &str) -> String {
    format!(
        "SELECT next_not_cached_value, cycle_count FROM {}.{}",
        quote_ident(database),
        quote_ident(name)
    )
}

/// Returns the statement that sets a target sequence to the result of [`sequence_state_sql`].
fn setval_statement(name: &str, state: &[Option<String>]) -> String {
    let number = |at: usize| -> i128 {
        let cell = state.get(at).and_then(|cell| cell.as_deref()?.parse().ok());
        cell.unwrap_or(0)
    };
    let (next, rounds) = (number(0), number(1));
    format!("DO SETVAL({}, {next}, 0, {rounds})", quote_ident(name))
}

/// Updates the sequence value objects with the source's current values.
pub(crate) async fn refresh_sequence_values(
    session: &mut MysqlSession,
    database: &str,
    objects: &mut [SchemaObject],
) -> Result<()> {
    let values = Vec::from_iter(
        objects
            .iter_mut()
            .filter(|object| object.kind == SEQUENCE_VALUE),
    );
    let mut batch = QueryBatch::new(values.iter().map(|object| {
        let (database, name) = session.host().locate(database, &object.kind, &object.name);
        sequence_state_sql(&database, name)
    }));
    for object in values {
        let (_, name) = session.host().locate(database, &object.kind, &object.name);
        match batch.next_rows(session).await {
            // Final verification reports a dropped sequence.
            Err(failed) if failed.number == NO_SUCH_TABLE => {}
            state => object.statements = vec![setval_statement(name, &state?.concat())],
        }
    }
    Ok(())
}

/// The statement that enables ORACLE mode, which MariaDB requires for packages before 11.4.
const SET_ORACLE_MODE: &str = "SET SESSION sql_mode = ORACLE";

fn is_package(kind: &str) -> bool {
    kind.starts_with("package")
}

async fn collect_routines(
    session: &mut MysqlSession,
    listings: &mut QueryBatch,
    database: &str,
    found: &mut CollectedObjects,
) -> Result<()> {
    let rows = next_listing(session, listings).await?;
    let mut batch = QueryBatch::new(rows.iter().filter_map(|row| match row.as_slice() {
        [word, name] if !is_package(&word.to_lowercase()) => {
            Some(show_create_sql(word, database, name))
        }
        _ => None,
    }));
    for row in rows {
        let [word, name] = row.as_slice() else {
            continue;
        };
        let kind = word.to_lowercase();
        let shown = if is_package(&kind) {
            session.run(SET_ORACLE_MODE).await?;
            let shown = show_create(session, word, database, name).await;
            let back = format!("SET SESSION sql_mode = '{SQL_MODE}'");
            session.run(&back).await?;
            shown
        } else {
            next_definition(session, &mut batch, word, database, name).await
        };
        let Some(shown) = shown? else { continue };
        let Some(create) = shown.cell(2) else {
            found.note_unreadable(&kind, name);
            continue;
        };
        let mut statements = creation_settings(shown.cell(1), shown.cell(4));
        statements.push(unqualify_libraries(create, database));
        found.add(&kind, name, statements);
    }
    Ok(())
}

async fn collect_views(
    session: &mut MysqlSession,
    listings: &mut QueryBatch,
    database: &str,
    missing: &BTreeSet<String>,
    found: &mut CollectedObjects,
) -> Result<()> {
    let (mut views, mut broken) = (Vec::new(), BTreeSet::new());
    let queries = |name: &str| {
        [
            show_create_sql("VIEW", database, name),
            "SHOW WARNINGS".to_owned(),
        ]
    };
    let (names, mut batch) = next_names(session, listings, queries).await?;
    for name in names {
        let shown = next_definition(session, &mut batch, "VIEW", database, &name).await;
        let warnings = batch.next_rows(session).await;
        // SHOW CREATE VIEW can fail for an invalid view.
        let shown = match shown {
            Ok(Some(shown)) => shown,
            Ok(None) => continue,
            Err(error) if error.class != ErrorClass::Permanent => return Err(error),
            Err(error) => {
                let why = format!("view {name} is not migrated: {}", error.failure.what);
                let reason = match error.failure.code {
                    Code::Privileges => Reason::MissingPrivilege,
                    _ => Reason::Invalid,
                };
                let item = Item::omitted("view", &name, reason, Consequence::Behavior);
                found.notes.list(item.with_note(why));
                continue;
            }
        };
        // MariaDB shows an invalid view, with a warning.
        let is_invalid =
            |row: &TextRow| row.get(1).and_then(Option::as_deref) == Some(VIEW_INVALID);
        if warnings?.iter().any(is_invalid) {
            found.notes.push(format!(
                "view {name} is invalid on the source, for example because a table it reads \
                 was dropped: it is created only if the target accepts it"
            ));
            broken.insert(name.clone());
        }
        match shown.cell(1) {
            Some(create) => {
                let mut statements = creation_settings(None, shown.cell(3));
                statements.push(database_name_rewrite::insert_placeholder(create, database));
                views.push((name, statements));
            }
            None => found.note_unreadable("view", &name),
        }
    }
    omit_dependent_views(&mut views, missing.clone(), found);
    for (name, statements) in views {
        let read = statements.last().map(|sql| quoted_identifiers(sql));
        let view = found.add("view", &name, statements);
        view.optional = broken.contains(&name);
        view.needs.extend(read.into_iter().flatten());
    }
    Ok(())
}

/// Removes and lists the views that read one of the `missing` tables, also through other views.
fn omit_dependent_views(
    views: &mut Vec<(String, Vec<String>)>,
    mut missing: BTreeSet<String>,
    found: &mut CollectedObjects,
) {
    loop {
        let lost = views.iter().position(|(name, statements)| {
            let names = statements.last().map(|sql| quoted_identifiers(sql));
            names.is_some_and(|names| names.iter().any(|n| n != name && missing.contains(n)))
        });
        let Some(at) = lost else { break };
        let (name, _) = views.remove(at);
        let item = Item::omitted_definition("view", &name, Reason::MissingDependency);
        found.notes.list(item.with_note(format!(
            "view {name} is not migrated: it depends on a table or view that the job excludes \
             or transforms"
        )));
        missing.insert(name);
    }
}

async fn collect_triggers(
    session: &mut MysqlSession,
    listings: &mut QueryBatch,
    database: &str,
    missing: &BTreeSet<String>,
    found: &mut CollectedObjects,
) -> Result<()> {
    let mut rows = next_listing(session, listings).await?;
    // Skip Sterna's write-blocking triggers and the temporary triggers of pt-online-schema-change.
    rows.retain(|row| !row[0].starts_with(BLOCK_TRIGGER_PREFIX) && !row[0].starts_with("pt_osc_"));
    let mut batch = QueryBatch::new(rows.iter().filter_map(|row| match row.as_slice() {
        [name, table] if !missing.contains(table) => {
            Some(show_create_sql("TRIGGER", database, name))
        }
        _ => None,
    }));
    for row in rows {
        let [name, table] = row.as_slice() else {
            continue;
        };
        if missing.contains(table) {
            found.notes.list(
                Item::omitted(
                    "trigger",
                    name,
                    Reason::MissingDependency,
                    Consequence::Behavior,
                )
                .with_parent(table)
                .with_note(format!(
                    "trigger {name} is not migrated: the job excludes or transforms its table \
                 {table}"
                )),
            );
            continue;
        }
        let shown = match next_definition(session, &mut batch, "TRIGGER", database, name).await {
            // MariaDB lists a trigger to accounts that may write to its table.
            Err(error) if error.failure.code == Code::Privileges => {
                found.note_unreadable("trigger", name);
                continue;
            }
            shown => shown?,
        };
        let Some(shown) = shown else { continue };
        let Some(create) = shown.cell(2) else {
            found.note_unreadable("trigger", name);
            continue;
        };
        let mut statements = creation_settings(shown.cell(1), shown.cell(4));
        statements.push(database_name_rewrite::unqualify_trigger(create));
        found.add("trigger", name, statements).needs = vec![table.clone()];
    }
    Ok(())
}

async fn collect_events(
    session: &mut MysqlSession,
    listings: &mut QueryBatch,
    database: &str,
    found: &mut CollectedObjects,
) -> Result<()> {
    let queries = |name: &str| [show_create_sql("EVENT", database, name)];
    let (names, mut batch) = next_names(session, listings, queries).await?;
    for name in names {
        let Some(shown) = next_definition(session, &mut batch, "EVENT", database, &name).await?
        else {
            continue;
        };
        let Some(create) = shown.cell(3) else {
            found.note_unreadable("event", &name);
            continue;
        };
        let mut statements = creation_settings(shown.cell(1), shown.cell(5));
        if let Some(zone) = shown.cell(2) {
            statements.push(format!("SET SESSION time_zone = {}", text_literal(zone)));
        }
        statements.push(create.to_owned());
        found.add("event", &name, statements);
    }
    Ok(())
}

/// Returns the `SET` statements for the session settings that an object captures when it is
/// created.
fn creation_settings(sql_mode: Option<&str>, collation: Option<&str>) -> Vec<String> {
    let mut settings = Vec::new();
    if let Some(mode) = sql_mode {
        settings.push(format!("SET SESSION sql_mode = {}", text_literal(mode)));
    }
    if let Some(collation) = collation {
        settings.push(format!(
            "SET SESSION collation_connection = {}",
            text_literal(collation)
        ));
    }
    settings
}

impl CollectedObjects {
    pub(crate) fn note_definers(&mut self) {
        if !self.definers.is_empty() {
            let definers: Vec<&str> = self.definers.iter().map(String::as_str).collect();
            self.notes.push(format!(
                "if a definer ({}) does not exist on the target or the target user cannot assign \
                 it, its views and routines use SQL SECURITY INVOKER, and its triggers and events \
                 run as the target user",
                definers.join(", ")
            ));
        }
    }

    fn add(&mut self, kind: &str, name: &str, statements: Vec<String>) -> &mut SchemaObject {
        let create = statements.last().map_or("", String::as_str);
        let definer = parse_definer(create);
        self.definers
            .extend(definer.map(|(account, _)| account.to_owned()));
        let drop = format!(
            "DROP {} IF EXISTS {}",
            kind.to_uppercase(),
            quote_ident(name)
        );
        let mode = is_package(kind).then(|| SET_ORACLE_MODE.to_owned());
        self.objects.push(SchemaObject {
            kind: kind.to_owned(),
            name: name.to_owned(),
            stage: ObjectStage::AfterData,
            undo: mode.into_iter().chain([drop]).collect(),
            statements,
            optional: false,
            needs: Vec::new(),
        });
        self.objects.last_mut().expect("an object was just added")
    }

    fn note_unreadable(&mut self, kind: &str, name: &str) {
        self.notes.list(Item::omitted(kind, name, Reason::MissingPrivilege, Consequence::Behavior).with_note(format!(
            "{kind} {name} is not migrated: the source user lacks the privilege to read its \
             definition"
        )));
    }
}

/// Returns the account in ``CREATE … DEFINER=`a`@`b` …`` and the byte range of that clause. Also
/// accepts the double quotes of `ANSI_QUOTES`.
pub(crate) fn parse_definer(create: &str) -> Option<(&str, std::ops::Range<usize>)> {
    let start = create.find("DEFINER=")?;
    // The clause must precede the object's name.
    if create[..start].contains(['`', '"']) {
        return None;
    }
    let account = &create[start + "DEFINER=".len()..];
    let mut end = 0;
    for part in 0..2 {
        let rest = &account[end..];
        let rest_at = match part {
            0 => 0,
            _ => usize::from(rest.starts_with('@')),
        };
        if part == 1 && rest_at == 0 {
            break;
        }
        end += rest_at + quoted_length(&rest[rest_at..])?;
    }
    let clause = start..start + "DEFINER=".len() + end;
    Some((&account[..end], clause))
}

/// Returns the byte length of the quoted identifier at the start of `text`.
fn quoted_length(text: &str) -> Option<usize> {
    let ansi_quotes = Syntax {
        double_quoted_strings: false,
        ..Engine::Mysql.syntax()
    };
    let name = ansi_quotes.first_token(text)?;
    (name.kind == TokenKind::QuotedIdentifier && name.is_closed).then_some(name.end())
}

/// Returns all backtick-quoted identifiers in a statement.
fn quoted_identifiers(sql: &str) -> BTreeSet<String> {
    let tokens = Engine::Mysql.syntax().tokens(sql);
    let names = tokens.filter(|token| token.kind == TokenKind::QuotedIdentifier && token.is_closed);
    names.map(|name| name.value()).collect()
}

/// Collects the libraries that JavaScript routines import. Only newer MySQL versions have them.
async fn collect_libraries(
    session: &mut MysqlSession,
    database: &str,
    found: &mut CollectedObjects,
) -> Result<()> {
    let catalogue = ("libraries", "library_name", "library_schema");
    for name in list_optional_catalog(session, database, catalogue).await? {
        let Some(shown) = show_create(session, "LIBRARY", database, &name).await? else {
            continue;
        };
        let Some(create) = shown.cell(2) else {
            found.note_unreadable("library", &name);
            continue;
        };
        let mut statements = creation_settings(shown.cell(1), None);
        statements.push(create.to_owned());
        found.add("library", &name, statements);
    }
    Ok(())
}

/// Removes `database` from the library names in a routine's `USING` clause, so that they resolve in
/// the target database. The server prints that clause on its own line.
fn unqualify_libraries(create: &str, database: &str) -> String {
    const USING: &str = "\n    LANGUAGE JAVASCRIPT\n    USING (";
    let Some((head, rest)) = create.split_once(USING) else {
        return create.to_owned();
    };
    let (list, body) = rest.split_at(rest.find('\n').unwrap_or(rest.len()));
    let list = list.replace(&format!("{}.", quote_ident(database)), "");
    format!("{head}{USING}{list}{body}")
}

/// Leaves out and lists the JSON duality views.
async fn omit_duality_views(
    session: &mut MysqlSession,
    database: &str,
    found: &mut CollectedObjects,
) -> Result<()> {
    let views = ("json_duality_views", "table_name", "table_schema");
    for name in list_optional_catalog(session, database, views).await? {
        // The server may also list a duality view as an ordinary view.
        let is_it = |object: &SchemaObject| object.kind == "view" && object.name == name;
        found.objects.retain(|object| !is_it(object));
        found.notes.list(
            Item::omitted("view", &name, Reason::Unsupported, Consequence::Behavior)
                .with_note(format!("JSON duality view {name} is not migrated")),
        );
    }
    Ok(())
}

/// Lists object names from a MySQL-only `information_schema` table, given as (table, name column,
/// schema column). Returns an empty list if the server lacks that table.
async fn list_optional_catalog(
    session: &mut MysqlSession,
    database: &str,
    (catalogue, name, schema): (&str, &str, &str),
) -> Result<Vec<String>> {
    if session.info.mariadb {
        return Ok(Vec::new());
    }
    let sql = format!(
        "SELECT {name} FROM information_schema.{catalogue} WHERE {schema} = {} ORDER BY 1",
        text_literal(database)
    );
    match session.query_rows(&sql).await {
        // Older versions lack the catalog.
        Err(failed) if failed.error.class == ErrorClass::Permanent => Ok(Vec::new()),
        rows => Ok(rows?.into_iter().flatten().flatten().collect()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_definer_only_before_the_object_name() {
        let view = "CREATE ALGORITHM=UNDEFINED DEFINER=`a``b`@`%` SQL SECURITY DEFINER VIEW `v` AS";
        let (account, clause) = parse_definer(view).expect("there");
        assert_eq!(account, "`a``b`@`%`");
        assert_eq!(&view[clause], "DEFINER=`a``b`@`%`");
        assert_eq!(
            parse_definer("CREATE VIEW `v` AS select 'DEFINER=`x`@`y`'"),
            None
        );
        assert_eq!(
            parse_definer("CREATE DEFINER=`role` VIEW").map(|d| d.0),
            Some("`role`")
        );
        let ansi = parse_definer("CREATE DEFINER=\"a\"@\"%\" PACKAGE \"p\" AS");
        assert_eq!(ansi.map(|d| d.0), Some("\"a\"@\"%\""));
    }

    #[test]
    fn names_in_a_statement_are_unquoted() {
        let names = quoted_identifiers("select `t`.`a``b` AS `x` from (`t` join `u q`)");
        let expected = ["a`b", "t", "u q", "x"].map(str::to_owned);
        assert_eq!(names.into_iter().collect::<Vec<_>>(), expected);
    }
}
