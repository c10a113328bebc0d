//! Reads sequences, libraries, routines, views, triggers and events as the statements that recreate
//! them, including their original session settings.
//!
//! An object that depends on an excluded or restructured table is omitted with a note, as are
//! histograms and JSON duality views. Definers are checked later, when the objects are created on
//! the target.

mod newer;
mod shown;

use std::collections::BTreeSet;

use common::code::{Code, ErrorClass};
use common::engine::archive;
use common::job::JobSpec;
use common::schema::{Engine, ObjectStage, SchemaObject, TableSchema};
use common::sql::lexer::{Syntax, TokenKind};

use self::shown::show;
use super::error::{Failed, NO_SUCH_TABLE};
use super::own_name;
use super::quote::{ident, text};
use super::session::{SQL_MODE, Session, TextRow};
use crate::connector::Result;
use crate::connector::guard::GUARDS;

/// The schema objects read from a database, and notes about those that cannot be migrated
/// unchanged.
#[derive(Default)]
pub struct Collection {
    pub objects: Vec<SchemaObject>,
    pub notes: Vec<String>,
    definers: BTreeSet<String>,
    /// The name of the source database, if the target database has a different name.
    renamed: Option<String>,
}

/// Reads all non-table objects of `database` in creation order. Dependencies between views are not
/// ordered.
pub async fn of(
    session: &mut Session,
    database: &str,
    spec: &JobSpec,
    tables: &[TableSchema],
) -> Result<Collection> {
    let mut found = Collection::default();
    // These objects are not migrated to other engines.
    let carried = { spec.target.engine() }.is_none_or(|engine| engine == Engine::Mysql);
    let there = archive::database(&spec.target.url).filter(|there| carried && there != database);
    found.renamed = there.map(|_| database.to_owned());
    let missing = reshaped(spec, tables);
    sequences(session, database, &mut found).await?;
    newer::libraries(session, database, &mut found).await?;
    routines(session, database, &mut found).await?;
    views(session, database, &missing, &mut found).await?;
    triggers(session, database, &missing, &mut found).await?;
    events(session, database, &mut found).await?;
    newer::left_behind(session, database, &mut found).await?;
    if carried && !found.definers.is_empty() {
        let definers: Vec<&str> = found.definers.iter().map(String::as_str).collect();
        found.notes.push(format!(
            "if a definer ({}) does not exist on the target or the target user cannot assign \
             it, its views and routines use SQL SECURITY INVOKER, and its triggers and events \
             run as the target user",
            definers.join(", ")
        ));
    }
    Ok(found)
}

/// Returns the tables that the job excludes or renames, or whose columns it renames or drops.
fn reshaped(spec: &JobSpec, tables: &[TableSchema]) -> BTreeSet<String> {
    let names: Vec<String> = tables.iter().map(TableSchema::full_name).collect();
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
    let gone = names
        .iter()
        .filter(|name| !chosen.contains(*name) || changed(name));
    gone.map(|name| (*name).to_owned()).collect()
}

/// ER_VIEW_INVALID: a view references an object that is missing or inaccessible.
const VIEW_INVALID: &str = "1356";

/// Runs a catalog query and returns its rows, with NULL as the empty string.
async fn listed(session: &mut Session, sql: String) -> Result<Vec<Vec<String>>> {
    let rows = session.rows(&sql).await?;
    let cells = |row: TextRow| row.into_iter().map(Option::unwrap_or_default).collect();
    Ok(rows.into_iter().map(cells).collect())
}

async fn sequences(session: &mut Session, database: &str, found: &mut Collection) -> Result<()> {
    let sql = format!(
        "SELECT table_name FROM information_schema.tables WHERE table_schema = {} AND \
         table_type = 'SEQUENCE' ORDER BY table_name",
        text(database)
    );
    for name in listed(session, sql).await?.into_iter().flatten() {
        let Some(shown) = show(session, "SEQUENCE", database, &name).await? else {
            continue;
        };
        let Some(create) = shown.cell(1) else {
            found.unreadable("sequence", &name);
            continue;
        };
        found.objects.push(SchemaObject {
            kind: "sequence".to_owned(),
            undo: vec![format!("DROP SEQUENCE IF EXISTS {}", ident(&name))],
            stage: ObjectStage::BeforeTables,
            statements: vec![create.to_owned()],
            name: name.clone(),
            optional: false,
            needs: Vec::new(),
        });
        found.objects.push(SchemaObject {
            kind: VALUE.to_owned(),
            undo: Vec::new(),
            stage: ObjectStage::AfterData,
            statements: vec![value(session, database, &name).await?],
            name,
            optional: false,
            needs: Vec::new(),
        });
    }
    Ok(())
}

/// The object kind that represents a sequence's current value.
pub const VALUE: &str = "sequence value";

/// Returns the statement that sets a target sequence to the source sequence's current value.
async fn value(
    session: &mut Session,
    database: &str,
    name: &str,
) -> std::result::Result<String, Failed> {
    let state = format!(
        "SELECT next_not_cached_value, cycle_count FROM {}.{}",
        ident(database),
        ident(name)
    );
    let state = session.row(&state).await?.unwrap_or_default();
    let number = |at: usize| -> i128 {
        let cell = state.get(at).and_then(|cell| cell.as_deref()?.parse().ok());
        cell.unwrap_or(0)
    };
    let (next, rounds) = (number(0), number(1));
    Ok(format!("DO SETVAL({}, {next}, 0, {rounds})", ident(name)))
}

/// Updates the sequence value objects with the source's current values.
pub async fn refresh(
    session: &mut Session,
    database: &str,
    objects: &mut [SchemaObject],
) -> Result<()> {
    for object in objects.iter_mut().filter(|object| object.kind == VALUE) {
        match value(session, database, &object.name).await {
            // Final verification reports a dropped sequence.
            Err(failed) if failed.number == NO_SUCH_TABLE => {}
            value => object.statements = vec![value?],
        }
    }
    Ok(())
}

/// The statement that enables ORACLE mode, which MariaDB requires for packages before 11.4.
const FOR_PACKAGES: &str = "SET SESSION sql_mode = ORACLE";

fn is_package(kind: &str) -> bool {
    kind.starts_with("package")
}

async fn routines(session: &mut Session, database: &str, found: &mut Collection) -> Result<()> {
    let sql = format!(
        "SELECT routine_type, routine_name FROM information_schema.routines WHERE \
         routine_schema = {} ORDER BY routine_type, routine_name",
        text(database)
    );
    for row in listed(session, sql).await? {
        let [word, name] = row.as_slice() else {
            continue;
        };
        let kind = word.to_lowercase();
        if is_package(&kind) {
            session.run(FOR_PACKAGES).await?;
        }
        let shown = show(session, word, database, name).await;
        if is_package(&kind) {
            let back = format!("SET SESSION sql_mode = '{SQL_MODE}'");
            session.run(&back).await?;
        }
        let Some(shown) = shown? else { continue };
        let Some(create) = shown.cell(2) else {
            found.unreadable(&kind, name);
            continue;
        };
        let mut statements = made_under(shown.cell(1), shown.cell(4));
        statements.push(newer::with_own_libraries(create, database));
        found.add(&kind, name, statements);
    }
    Ok(())
}

async fn views(
    session: &mut Session,
    database: &str,
    missing: &BTreeSet<String>,
    found: &mut Collection,
) -> Result<()> {
    let sql = format!(
        "SELECT table_name FROM information_schema.views WHERE table_schema = {} ORDER BY \
         table_name",
        text(database)
    );
    let (mut views, mut broken) = (Vec::new(), BTreeSet::new());
    for name in listed(session, sql).await?.into_iter().flatten() {
        // SHOW CREATE VIEW can fail for an invalid view.
        let shown = match show(session, "VIEW", database, &name).await {
            Ok(Some(shown)) => shown,
            Ok(None) => continue,
            Err(error) if error.class != ErrorClass::Permanent => return Err(error),
            Err(error) => {
                let why = format!("view {name} is not migrated: {}", error.failure.what);
                found.notes.push(why);
                continue;
            }
        };
        // MariaDB shows an invalid view, with a warning.
        let warnings = session.rows("SHOW WARNINGS").await?;
        let is_invalid =
            |row: &TextRow| row.get(1).and_then(Option::as_deref) == Some(VIEW_INVALID);
        if warnings.iter().any(is_invalid) {
            found.notes.push(format!(
                "view {name} is invalid on the source, for example because a table it reads \
                 was dropped: it is created only if the target accepts it"
            ));
            broken.insert(name.clone());
        }
        match shown.cell(1) {
            Some(create) => {
                let mut statements = made_under(None, shown.cell(3));
                statements.push(own_name::left_open(create, database));
                views.push((name, statements));
            }
            None => found.unreadable("view", &name),
        }
    }
    let mut missing = missing.clone();
    loop {
        let lost = views.iter().position(|(name, statements)| {
            let names = statements.last().map(|sql| idents_in(sql));
            names.is_some_and(|names| names.iter().any(|n| n != name && missing.contains(n)))
        });
        let Some(at) = lost else { break };
        let (name, _) = views.remove(at);
        found.notes.push(format!(
            "view {name} is not migrated: it depends on a table or view that the job excludes \
             or transforms"
        ));
        missing.insert(name);
    }
    for (name, statements) in views {
        let read = statements.last().map(|sql| idents_in(sql));
        let view = found.add("view", &name, statements);
        view.optional = broken.contains(&name);
        view.needs.extend(read.into_iter().flatten());
    }
    Ok(())
}

async fn triggers(
    session: &mut Session,
    database: &str,
    missing: &BTreeSet<String>,
    found: &mut Collection,
) -> Result<()> {
    let sql = format!(
        "SELECT trigger_name, event_object_table FROM information_schema.triggers WHERE \
         trigger_schema = {} ORDER BY event_object_table, action_timing, event_manipulation, \
         action_order",
        text(database)
    );
    for row in listed(session, sql).await? {
        let [name, table] = row.as_slice() else {
            continue;
        };
        // Skip Sterna's write-blocking triggers and the temporary triggers of
        // pt-online-schema-change.
        if name.starts_with(GUARDS) || name.starts_with("pt_osc_") {
            continue;
        }
        if missing.contains(table) {
            found.notes.push(format!(
                "trigger {name} is not migrated: the job excludes or transforms its table \
                 {table}"
            ));
            continue;
        }
        let shown = match show(session, "TRIGGER", database, name).await {
            // MariaDB lists a trigger to accounts that may write to its table.
            Err(error) if error.failure.code == Code::Privileges => {
                found.unreadable("trigger", name);
                continue;
            }
            shown => shown?,
        };
        let Some(shown) = shown else { continue };
        let Some(create) = shown.cell(2) else {
            found.unreadable("trigger", name);
            continue;
        };
        let mut statements = made_under(shown.cell(1), shown.cell(4));
        statements.push(own_name::without_home(create));
        found.add("trigger", name, statements).needs = vec![table.clone()];
    }
    Ok(())
}

async fn events(session: &mut Session, database: &str, found: &mut Collection) -> Result<()> {
    let sql = format!(
        "SELECT event_name FROM information_schema.events WHERE event_schema = {} ORDER BY \
         event_name",
        text(database)
    );
    for name in listed(session, sql).await?.into_iter().flatten() {
        let Some(shown) = show(session, "EVENT", database, &name).await? else {
            continue;
        };
        let Some(create) = shown.cell(3) else {
            found.unreadable("event", &name);
            continue;
        };
        let mut statements = made_under(shown.cell(1), shown.cell(5));
        if let Some(zone) = shown.cell(2) {
            statements.push(format!("SET SESSION time_zone = {}", text(zone)));
        }
        statements.push(create.to_owned());
        found.add("event", &name, statements);
    }
    Ok(())
}

/// Returns the `SET` statements for the session settings that an object captures when it is
/// created.
fn made_under(sql_mode: Option<&str>, collation: Option<&str>) -> Vec<String> {
    let mut settings = Vec::new();
    if let Some(mode) = sql_mode {
        settings.push(format!("SET SESSION sql_mode = {}", text(mode)));
    }
    if let Some(collation) = collation {
        settings.push(format!(
            "SET SESSION collation_connection = {}",
            text(collation)
        ));
    }
    settings
}

impl Collection {
    fn add(&mut self, kind: &str, name: &str, statements: Vec<String>) -> &mut SchemaObject {
        let create = statements.last().map_or("", String::as_str);
        let own = { self.renamed.iter() }.find(|own| own_name::is_in(create, own));
        if let Some(own) = own.filter(|_| kind != "view") {
            self.notes.push(format!(
                "{kind} {name} refers to database {own} by name: on the target it still \
                 refers to that database, not to the target database"
            ));
        }
        let definer = definer(create);
        self.definers
            .extend(definer.map(|(account, _)| account.to_owned()));
        let drop = format!("DROP {} IF EXISTS {}", kind.to_uppercase(), ident(name));
        let mode = is_package(kind).then(|| FOR_PACKAGES.to_owned());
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

    fn unreadable(&mut self, kind: &str, name: &str) {
        self.notes.push(format!(
            "{kind} {name} is not migrated: the source user lacks the privilege to read its \
             definition"
        ));
    }
}

/// Returns the account in ``CREATE … DEFINER=`a`@`b` …`` and the byte range of that clause. Also
/// accepts the double quotes of `ANSI_QUOTES`.
pub fn definer(create: &str) -> Option<(&str, std::ops::Range<usize>)> {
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
fn idents_in(sql: &str) -> BTreeSet<String> {
    let tokens = Engine::Mysql.syntax().tokens(sql);
    let names = tokens.filter(|token| token.kind == TokenKind::QuotedIdentifier && token.is_closed);
    names.map(|name| name.value()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_definer_is_found_in_the_head_only() {
        let view = "CREATE ALGORITHM=UNDEFINED DEFINER=`a``b`@`%` SQL SECURITY DEFINER VIEW `v` AS";
        let (account, clause) = definer(view).expect("there");
        assert_eq!(account, "`a``b`@`%`");
        assert_eq!(&view[clause], "DEFINER=`a``b`@`%`");
        assert_eq!(definer("CREATE VIEW `v` AS select 'DEFINER=`x`@`y`'"), None);
        assert_eq!(
            definer("CREATE DEFINER=`role` VIEW").map(|d| d.0),
            Some("`role`")
        );
        let ansi = definer("CREATE DEFINER=\"a\"@\"%\" PACKAGE \"p\" AS");
        assert_eq!(ansi.map(|d| d.0), Some("\"a\"@\"%\""));
    }

    #[test]
    fn names_in_a_statement_are_unquoted() {
        let names = idents_in("select `t`.`a``b` AS `x` from (`t` join `u q`)");
        let expected = ["a`b", "t", "u q", "x"].map(str::to_owned);
        assert_eq!(names.into_iter().collect::<Vec<_>>(), expected);
    }
}
