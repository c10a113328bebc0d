//! What a statement in the log means for the job's tables. Few may pass: those that can touch neither
//! rows nor their meaning. All others that may concern a table of the job are told, with what they may
//! have done to it.

mod alter;
mod names;

use std::fmt;
use std::ops::Range;

use common::id::TableNo;

pub use self::names::Names;
use super::statement::Statement;
use super::words::Words;
use crate::connector::changes::{Added, Effect};
use crate::connector::mysql::quote::unhex;

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Meaning {
    Begin,
    Commit,
    Rollback,
    Savepoint(String),
    RollbackTo(String),
    XaCommit(Xid),
    XaRollback(Xid),
    Truncate(TableNo),
    Touched(Touched),
    /// Stands in the log in place of the rows it changed.
    Written(Written),
    /// Triggers and routines aren't as they were.
    Programs,
    Nothing,
}

/// Tables that aren't as they were.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Touched {
    /// Of the job, ascending.
    pub tables: Vec<TableNo>,
    /// Names under which tables came that the job would have chosen.
    pub new: Vec<String>,
    pub effect: Effect,
    /// See [`crate::connector::changes::Drift::added`].
    pub added: Option<Added>,
    pub why: String,
    /// A foreign key came that changes rows by itself.
    pub cascades: bool,
}

/// A statement that writes rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// Tables that it names as those it writes to, by database and name; None = it isn't clear which.
    pub to: Option<Vec<(String, String)>>,
    /// Functions that it may call.
    pub calls: Vec<(String, String)>,
}

/// An XA transaction's name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Xid {
    pub format: i64,
    pub gtrid: Vec<u8>,
    pub bqual: Vec<u8>,
}

impl fmt::Display for Xid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        write!(
            f,
            "'{}','{}',{}",
            words(&self.gtrid),
            words(&self.bqual),
            self.format
        )
    }
}

const GONE: &str = "the table was dropped, renamed or replaced";
const MADE: &str = "a table with this name was created";
const NOT_KNOWN: &str = "the effect of this statement on existing rows is unknown";

/// What `statement` means.
pub fn meaning(names: &Names, statement: &Statement) -> Meaning {
    let look = Look {
        names,
        statement,
        words: Words::of(&statement.text, statement.dialect),
    };
    look.meaning()
}

struct Look<'a> {
    names: &'a Names,
    statement: &'a Statement,
    words: Words,
}

impl Look<'_> {
    fn meaning(&self) -> Meaning {
        let words = &self.words;
        let mut at = 0;
        if words.are(0, &["SET", "STATEMENT"]) {
            at = words.find(0..words.len(), "FOR").map_or(0, |at| at + 1);
        }
        match words.word(at).as_str() {
            "BEGIN" | "START" => Meaning::Begin,
            "COMMIT" => Meaning::Commit,
            "SAVEPOINT" => Meaning::Savepoint(self.name_at(at + 1)),
            "ROLLBACK" if words.is(at + 1, "TO") => {
                let skipped = usize::from(words.is(at + 2, "SAVEPOINT"));
                Meaning::RollbackTo(self.name_at(at + 2 + skipped))
            }
            "ROLLBACK" => Meaning::Rollback,
            "XA" => self.xa(at + 1),
            "TRUNCATE" => {
                let name = at + 1 + usize::from(words.is(at + 1, "TABLE"));
                let table = self.ours(name);
                table.map_or(Meaning::Nothing, Meaning::Truncate)
            }
            "CREATE" => self.create(at + 1),
            "ALTER" => self.alter(at + 1),
            "DROP" => self.drop(at + 1),
            "RENAME" if words.is(at + 1, "USER") => Meaning::Nothing,
            "RENAME" => self.rename(at + 2),
            "INSERT" | "REPLACE" | "UPDATE" | "DELETE" | "LOAD" | "WITH" | "CALL" | "DO"
            | "SELECT" | "MERGE" | "EXECUTE" | "VALUES" => self.written(at),
            // What may pass whatever it names: no row has another value or meaning after it.
            "" if words.is_empty() => Meaning::Nothing,
            "ANALYZE" | "CHANGE" | "CHECK" | "CHECKSUM" | "FLUSH" | "GRANT" | "INSTALL"
            | "KILL" | "OPTIMIZE" | "PURGE" | "RELEASE" | "REPAIR" | "RESET" | "REVOKE" | "SET"
            | "UNINSTALL" | "USE" => Meaning::Nothing,
            _ => self.unknown(at),
        }
    }

    fn create(&self, from: usize) -> Meaning {
        let Some(kind) = self.kind(from) else {
            return self.unknown(from);
        };
        let words = &self.words;
        match words.word(kind).as_str() {
            "TABLE" if words.find(from..kind, "TEMPORARY").is_some() => Meaning::Nothing,
            // It found its table.
            "TABLE" if words.is(kind + 1, "IF") && !self.statement.changed => Meaning::Nothing,
            "TABLE" => {
                let at = self.after_if(kind + 1);
                let came = self.came(at).into_iter().collect();
                self.touched(self.ours(at), came, Effect::Rows, MADE)
            }
            "INDEX" => self.index(kind),
            "TRIGGER" | "PROCEDURE" | "FUNCTION" | "PACKAGE" => Meaning::Programs,
            _ => Meaning::Nothing,
        }
    }

    fn drop(&self, from: usize) -> Meaning {
        let Some(kind) = self.kind(from) else {
            return self.unknown(from);
        };
        let words = &self.words;
        let name = self.after_if(kind + 1);
        match words.word(kind).as_str() {
            "TABLE" | "TABLES" if words.find(from..kind, "TEMPORARY").is_some() => Meaning::Nothing,
            "TABLE" | "TABLES" => {
                let tables = self.named(name..words.len());
                self.touched(tables, Vec::new(), Effect::Rows, GONE)
            }
            "INDEX" => self.index(kind),
            "DATABASE" | "SCHEMA" => {
                let tables = self.names.of_database(&self.name_at(name));
                self.touched(tables, Vec::new(), Effect::Rows, GONE)
            }
            "TRIGGER" | "PROCEDURE" | "FUNCTION" | "PACKAGE" => Meaning::Programs,
            _ => Meaning::Nothing,
        }
    }

    /// `a TO b, c TO d`.
    fn rename(&self, from: usize) -> Meaning {
        let words = &self.words;
        let targets = (from..words.len()).filter(|at| words.is(*at, "TO"));
        let new = targets.filter_map(|at| self.came(at + 1)).collect();
        let tables = self.named(from..words.len());
        self.touched(tables, new, Effect::Rows, GONE)
    }

    /// `INDEX name … ON table`.
    fn index(&self, kind: usize) -> Meaning {
        let words = &self.words;
        let Some(on) = words.find(kind + 2..words.len(), "ON") else {
            return self.unknown(kind);
        };
        let name = self.name_at(self.after_if(kind + 1));
        let (effect, why) = if name.eq_ignore_ascii_case("PRIMARY") {
            (Effect::Rows, alter::OTHER_KEY)
        } else {
            (Effect::Beside, alter::KEYS)
        };
        self.touched(self.ours(on + 1), Vec::new(), effect, why)
    }

    /// Not understood: it concerns what it names of ours; if that is nothing, and it ran in a database
    /// of ours, all tables there.
    fn unknown(&self, from: usize) -> Meaning {
        let mut tables = self.named(from..self.words.len());
        if tables.is_empty() {
            tables = self.names.of_database(&self.statement.schema);
        }
        self.touched(tables, Vec::new(), Effect::Rows, NOT_KNOWN)
    }

    fn touched(
        &self,
        tables: impl IntoIterator<Item = TableNo>,
        new: Vec<String>,
        effect: Effect,
        why: &str,
    ) -> Meaning {
        let mut tables: Vec<TableNo> = tables.into_iter().collect();
        tables.sort_unstable();
        tables.dedup();
        if tables.is_empty() && new.is_empty() {
            Meaning::Nothing
        } else {
            Meaning::Touched(Touched {
                tables,
                new,
                effect,
                added: None,
                why: why.to_owned(),
                cascades: false,
            })
        }
    }

    /// Which tables a statement that writes rows names as those it writes to.
    fn written(&self, at: usize) -> Meaning {
        let words = &self.words;
        let skip = |mut at: usize, those: &[&str]| {
            while those.iter().any(|word| words.is(at, word)) {
                at += 1;
            }
            at
        };
        let modes = [
            "LOW_PRIORITY",
            "HIGH_PRIORITY",
            "DELAYED",
            "QUICK",
            "IGNORE",
        ];
        let next = skip(at + 1, &modes);
        let one = |at: usize| words.table(at).map(|_| at..at + 1);
        let places: Option<Range<usize>> = match words.word(at).as_str() {
            "INSERT" | "REPLACE" => one(skip(next, &["INTO"])),
            // DELETE a FROM a, b … and DELETE FROM a USING … name several.
            "DELETE" if words.is(next, "FROM") => {
                let ends = ["WHERE", "ORDER", "LIMIT", "RETURNING", "PARTITION"];
                let end = words.table(next + 1).map_or(next, |(_, _, end)| end);
                let is_one = end == words.len() || ends.iter().any(|word| words.is(end, word));
                one(next + 1).filter(|_| is_one)
            }
            "UPDATE" => words.find(next..words.len(), "SET").map(|set| next..set),
            // Only what they call writes.
            "CALL" | "DO" | "SELECT" => Some(0..0),
            "LOAD" => {
                let into = words.find(next..words.len(), "INTO");
                into.and_then(|into| one(into + 2))
            }
            _ => None,
        };
        let schema = &self.statement.schema;
        let whole = |at: usize| {
            let (database, table, _) = words.table(at)?;
            let database = database.unwrap_or(schema);
            Some((database.to_owned(), table.to_owned()))
        };
        let is_call = |at: &usize| words.table(*at).is_some_and(|t| words.is_sign(t.2, '('));
        let calls = (at..words.len()).filter(is_call).filter_map(whole);
        Meaning::Written(Written {
            to: places.map(|places| places.filter_map(whole).collect()),
            calls: calls.collect(),
        })
    }

    /// The word that says what is created, altered or dropped.
    fn kind(&self, from: usize) -> Option<usize> {
        const KINDS: [&str; 21] = [
            "TABLE",
            "TABLES",
            "INDEX",
            "DATABASE",
            "SCHEMA",
            "VIEW",
            "TRIGGER",
            "PROCEDURE",
            "FUNCTION",
            "EVENT",
            "USER",
            "ROLE",
            "SERVER",
            "SEQUENCE",
            "PACKAGE",
            "TABLESPACE",
            "LOGFILE",
            "RESOURCE",
            "SPATIAL",
            "LIBRARY",
            "INSTANCE",
        ];
        let words = &self.words;
        let is_kind = |at: &usize| {
            let word = words.word(*at);
            // CREATE SPATIAL INDEX, but CREATE SPATIAL REFERENCE SYSTEM.
            KINDS.contains(&word.as_str()) && !(word == "SPATIAL" && words.is(at + 1, "INDEX"))
        };
        (from..words.len().min(from + 24)).find(is_kind)
    }

    /// Beyond `IF EXISTS` and `IF NOT EXISTS`.
    fn after_if(&self, at: usize) -> usize {
        let words = &self.words;
        match (words.is(at, "IF"), words.is(at + 1, "NOT")) {
            (true, true) => at + 3,
            (true, false) => at + 2,
            _ => at,
        }
    }

    /// The table of ours whose name, with or without its database, begins at `at`.
    fn ours(&self, at: usize) -> Option<TableNo> {
        let (database, table, _) = self.words.table(at)?;
        let database = database.unwrap_or(&self.statement.schema);
        self.names.find(database, table)
    }

    /// All tables of ours that are named in a part of the statement.
    fn named(&self, part: Range<usize>) -> Vec<TableNo> {
        let mut found = Vec::new();
        let mut at = part.start;
        while at < part.end {
            found.extend(self.ours(at));
            at = self.words.table(at).map_or(at + 1, |(_, _, end)| end);
        }
        found
    }

    /// The name at `at`, if a table of that name is new to the job.
    fn came(&self, at: usize) -> Option<String> {
        let (database, table, _) = self.words.table(at)?;
        let database = database.unwrap_or(&self.statement.schema);
        let is_new = self.names.is_new(database, table);
        is_new.then(|| table.to_owned())
    }

    fn xa(&self, at: usize) -> Meaning {
        let xid = || xa_id(&self.statement.text);
        let ended = |how: fn(Xid) -> Meaning| xid().map_or_else(|| self.unknown(at), how);
        match self.words.word(at).as_str() {
            "COMMIT" => ended(Meaning::XaCommit),
            "ROLLBACK" => ended(Meaning::XaRollback),
            "START" | "BEGIN" => Meaning::Begin,
            _ => Meaning::Nothing,
        }
    }

    fn name_at(&self, at: usize) -> String {
        self.words.name(at).unwrap_or_default().to_owned()
    }
}

/// The name in `XA COMMIT X'…',X'…',1`, as the servers log it.
fn xa_id(sql: &str) -> Option<Xid> {
    let mut parts = sql.split('\'');
    parts.next()?;
    let gtrid = unhex(parts.next()?)?;
    parts.next()?;
    let bqual = unhex(parts.next()?)?;
    let format = parts.next()?.trim_start_matches(',').trim();
    Some(Xid {
        format: format.split_whitespace().next()?.parse().ok()?,
        gtrid,
        bqual,
    })
}

#[cfg(test)]
pub mod tests;
