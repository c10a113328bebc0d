//! Classifies SQL statements in the binlog by their effect on the job's tables.
//!
//! A statement is ignored only if it is known to change neither rows nor their interpretation.
//! Every other statement that might concern a table of the job is reported with its possible
//! effect.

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

/// The classification of an SQL statement in the binlog.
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
    /// DML that was logged as a statement instead of as row events.
    Written(Written),
    /// A trigger or stored routine was created or dropped.
    Programs,
    Nothing,
}

/// The tables that a statement affects, and its effect on them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Touched {
    /// The affected tables of the job, in ascending order.
    pub tables: Vec<TableNo>,
    /// Names of new tables that match the job's table selection.
    pub new: Vec<String>,
    pub effect: Effect,
    /// The added column and its value in existing rows, if the statement determines both.
    pub added: Option<Added>,
    pub why: String,
    /// Whether the statement adds a foreign key with a cascading action.
    pub cascades: bool,
}

/// The write targets and function calls of a DML statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The tables that the statement writes to, as (database, table), or `None` if they cannot be
    /// determined.
    pub to: Option<Vec<(String, String)>>,
    /// The functions that the statement may call, as (database, name).
    pub calls: Vec<(String, String)>,
}

/// The identifier of an XA transaction.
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

/// Classifies a binlog statement by its effect on the tables in `names`.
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
            // These statements change neither values nor their interpretation, whichever table they
            // name.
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
            // CREATE TABLE IF NOT EXISTS did nothing because the table existed.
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

    /// Classifies `RENAME TABLE a TO b, c TO d`.
    fn rename(&self, from: usize) -> Meaning {
        let words = &self.words;
        let targets = (from..words.len()).filter(|at| words.is(*at, "TO"));
        let new = targets.filter_map(|at| self.came(at + 1)).collect();
        let tables = self.named(from..words.len());
        self.touched(tables, new, Effect::Rows, GONE)
    }

    /// Classifies `CREATE INDEX` and `DROP INDEX` by the table after `ON`.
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

    /// Classifies an unrecognized statement as affecting every job table that it names. If it names
    /// none, it affects all job tables in its default database.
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

    /// Extracts the tables that a DML statement writes to and the functions that it may call.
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
            // `DELETE a FROM a, b …` and `DELETE FROM a USING …` are multi-table deletes.
            "DELETE" if words.is(next, "FROM") => {
                let ends = ["WHERE", "ORDER", "LIMIT", "RETURNING", "PARTITION"];
                let end = words.table(next + 1).map_or(next, |(_, _, end)| end);
                let is_one = end == words.len() || ends.iter().any(|word| words.is(end, word));
                one(next + 1).filter(|_| is_one)
            }
            "UPDATE" => words.find(next..words.len(), "SET").map(|set| next..set),
            // These statements write only through the routines that they call.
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

    /// Returns the token index of the object type keyword, such as `TABLE`, in a `CREATE`, `ALTER`
    /// or `DROP` statement.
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
            // SPATIAL is the object type in CREATE SPATIAL REFERENCE SYSTEM, but not in CREATE
            // SPATIAL INDEX.
            KINDS.contains(&word.as_str()) && !(word == "SPATIAL" && words.is(at + 1, "INDEX"))
        };
        (from..words.len().min(from + 24)).find(is_kind)
    }

    /// Returns the token index after an optional `IF EXISTS` or `IF NOT EXISTS`.
    fn after_if(&self, at: usize) -> usize {
        let words = &self.words;
        match (words.is(at, "IF"), words.is(at + 1, "NOT")) {
            (true, true) => at + 3,
            (true, false) => at + 2,
            _ => at,
        }
    }

    /// Returns the job table whose optionally qualified name starts at token `at`.
    fn ours(&self, at: usize) -> Option<TableNo> {
        let (database, table, _) = self.words.table(at)?;
        let database = database.unwrap_or(&self.statement.schema);
        self.names.find(database, table)
    }

    /// Returns all job tables that are named in a range of tokens.
    fn named(&self, part: Range<usize>) -> Vec<TableNo> {
        let mut found = Vec::new();
        let mut at = part.start;
        while at < part.end {
            found.extend(self.ours(at));
            at = self.words.table(at).map_or(at + 1, |(_, _, end)| end);
        }
        found
    }

    /// Returns the table name at token `at` if it matches the job's selection but is not yet part
    /// of the job.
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

/// Parses the XID from a logged statement of the form `XA COMMIT X'…',X'…',1`.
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
