//! Classifies each clause of an `ALTER TABLE` statement in the binlog. A clause that is not known
//! to be harmless is assumed to have changed rows.

use std::ops::Range;

use super::{GONE, Look, Meaning, NOT_KNOWN, Touched};
use crate::connector::changes::{Added, Effect};

pub const KEYS: &str = "indexes, constraints or column defaults changed";
pub const OTHER_KEY: &str = "the primary key changed";
const CAME: &str = "columns were added";
const PARTITION: &str = "a table partition operation added or removed rows, which the binlog does not record";
const COLUMNS: &str = "columns were dropped, renamed or modified";
const IGNORED: &str = "ALTER IGNORE may have deleted rows that violate the new definition";
const FILE: &str = "the tablespace was discarded or imported, which replaces all rows";

/// The effect of one `ALTER TABLE` clause and its description, or `None` if the clause is
/// irrelevant to replication.
type Done = Option<(Effect, &'static str)>;

const HARMLESS: Done = None;
const BESIDE: Done = Some((Effect::Beside, KEYS));
const OTHER_COLUMNS: Done = Some((Effect::Rows, COLUMNS));

impl Look<'_> {
    pub(super) fn alter(&self, from: usize) -> Meaning {
        let words = &self.words;
        let Some(kind) = self.kind(from) else {
            return self.unknown(from);
        };
        if words.word(kind) != "TABLE" {
            return Meaning::Nothing;
        }
        let name = self.after_if(kind + 1);
        let Some((_, _, mut at)) = words.table(name) else {
            return self.unknown(from);
        };
        at += match (words.is(at, "WAIT"), words.is(at, "NOWAIT")) {
            (true, _) => 2,
            (_, true) => 1,
            _ => 0,
        };
        let ignores = words.find(from..kind, "IGNORE").is_some();
        let mut done = ignores.then_some((Effect::Rows, IGNORED));
        let (mut tables, mut new) = (Vec::from_iter(self.ours(name)), Vec::new());
        let mut cascades = false;
        let clauses = self.clauses(at);
        for clause in &clauses {
            cascades |= self.cascades(clause);
            let found = self.clause(clause.clone());
            // The clause involves a second table, through a rename or a partition operation.
            if let Some(with) = self.other_table(clause) {
                tables.extend(self.ours(with));
                // A table that is converted to or exchanged with a partition is not new.
                let is_name = words.is(clause.start, "RENAME");
                if is_name || words.are(clause.start, &["CONVERT", "PARTITION"]) {
                    new.extend(self.came(with));
                }
            }
            if found.map(|(effect, _)| effect) > done.map(|(effect, _)| effect) {
                done = found;
            }
        }
        match done {
            None => Meaning::Nothing,
            Some((effect, why)) => match self.touched(tables, new, effect, why) {
                Meaning::Touched(touched) => Meaning::Touched(Touched {
                    cascades,
                    added: self.added(&clauses).filter(|_| effect == Effect::Columns),
                    ..touched
                }),
                meaning => meaning,
            },
        }
    }

    /// Splits the statement into clauses at commas outside parentheses. A partition operation is
    /// not split, because it is always the only clause and may list several partitions.
    fn clauses(&self, from: usize) -> Vec<Range<usize>> {
        let (mut found, mut start, mut depth) = (Vec::new(), from, 0);
        for at in from..self.words.len() {
            if self.words.is_sign(at, '(') {
                depth += 1;
            } else if self.words.is_sign(at, ')') {
                depth -= 1;
            } else if depth == 0
                && self.words.is_sign(at, ',')
                && !self.words.is(start + 1, "PARTITION")
            {
                found.push(start..at);
                start = at + 1;
            }
        }
        found.push(start..self.words.len());
        found
    }

    fn clause(&self, clause: Range<usize>) -> Done {
        let words = &self.words;
        let (first, second) = (words.word(clause.start), words.word(clause.start + 1));
        match (first.as_str(), second.as_str()) {
            ("ADD", _) => self.add(clause),
            ("DROP", "INDEX" | "KEY" | "FOREIGN" | "CHECK") => BESIDE,
            ("DROP", "PRIMARY") => Some((Effect::Rows, OTHER_KEY)),
            ("DROP", "CONSTRAINT") => {
                let name = words.name(self.after_if(clause.start + 2));
                let is_key = name.is_some_and(|name| name.eq_ignore_ascii_case("PRIMARY"));
                if is_key {
                    Some((Effect::Rows, OTHER_KEY))
                } else {
                    BESIDE
                }
            }
            ("DROP" | "TRUNCATE" | "EXCHANGE" | "CONVERT", "PARTITION") | ("CONVERT", "TABLE") => {
                Some((Effect::Rows, PARTITION))
            }
            ("ALTER", "INDEX" | "KEY") => HARMLESS,
            ("ALTER", "CHECK" | "CONSTRAINT") => BESIDE,
            // ALTER [COLUMN] c SET DEFAULT …, DROP DEFAULT; MySQL: SET VISIBLE.
            ("ALTER", _) => {
                let name = clause.start + 1 + usize::from(second == "COLUMN");
                let how = self.after_if(name) + 1;
                let known = words.is(how, "SET") || words.are(how, &["DROP", "DEFAULT"]);
                if known { BESIDE } else { OTHER_COLUMNS }
            }
            ("RENAME", "INDEX" | "KEY") => BESIDE,
            ("RENAME", "COLUMN") | ("CHANGE" | "MODIFY" | "DROP", _) => OTHER_COLUMNS,
            ("RENAME", _) => Some((Effect::Rows, GONE)),
            ("DISCARD" | "IMPORT", _) => Some((Effect::Rows, FILE)),
            ("ENABLE" | "DISABLE", "KEYS") | ("FORCE", "") | ("ORDER", "BY") => HARMLESS,
            ("REMOVE", "PARTITIONING") | ("PARTITION", "BY") => HARMLESS,
            // No rows are lost: the statement fails if a row fits none of the new partitions.
            (
                "ANALYZE" | "CHECK" | "COALESCE" | "OPTIMIZE" | "REBUILD" | "REORGANIZE" | "REPAIR",
                "PARTITION",
            ) => HARMLESS,
            ("CONVERT", _) => OTHER_COLUMNS,
            _ if self.is_options(clause) => HARMLESS,
            _ => Some((Effect::Rows, NOT_KNOWN)),
        }
    }

    fn add(&self, clause: Range<usize>) -> Done {
        let words = &self.words;
        let mut at = clause.start + 1;
        if words.is(at, "CONSTRAINT") {
            let kinds = ["PRIMARY", "UNIQUE", "FOREIGN", "CHECK"];
            let is_kind = |at: &usize| kinds.iter().any(|kind| words.is(*at, kind));
            at = (at + 1..clause.end).find(is_kind).unwrap_or(clause.end);
        }
        match words.word(at).as_str() {
            "PRIMARY" => Some((Effect::Rows, OTHER_KEY)),
            "INDEX" | "KEY" | "FULLTEXT" | "SPATIAL" | "UNIQUE" | "CHECK" | "FOREIGN" => BESIDE,
            // Without INDEX or KEY, `vector` is a column name in MySQL.
            "VECTOR" if ["INDEX", "KEY"].contains(&&*words.word(at + 1)) => BESIDE,
            "PARTITION" => HARMLESS,
            "SYSTEM" | "PERIOD" => Some((Effect::Rows, NOT_KNOWN)),
            _ if clause.clone().any(|at| self.is_primary(at)) => Some((Effect::Rows, OTHER_KEY)),
            _ => Some((Effect::Columns, CAME)),
        }
    }

    /// Returns the added column, if the statement adds exactly one and determines its value in
    /// existing rows.
    fn added(&self, clauses: &[Range<usize>]) -> Option<Added> {
        // With these keywords, the values in existing rows cannot be derived from the statement.
        const UNSAID: [&str; 5] = ["AS", "AUTO_INCREMENT", "GENERATED", "SERIAL", "TIMESTAMP"];
        let words = &self.words;
        let has_column = |clause: &&Range<usize>| {
            let done = self.clause((*clause).clone());
            done.is_some_and(|(effect, _)| effect == Effect::Columns)
        };
        let mut came = clauses.iter().filter(has_column);
        let (Some(clause), None) = (came.next(), came.next()) else {
            return None;
        };
        let skipped = usize::from(words.is(clause.start + 1, "COLUMN"));
        let name = self.after_if(clause.start + 1 + skipped);
        let said = name + 1..clause.end;
        let has = |word: &str| words.find(said.clone(), word).is_some();
        if UNSAID.iter().any(|word| has(word)) {
            return None;
        }
        let holds = match words.find(said.clone(), "DEFAULT") {
            // NOT NULL without DEFAULT uses the type's implicit default, such as '' or 0.
            None if has("NOT") => return None,
            None => None,
            Some(default) => {
                let value = words.word(default + 1);
                let is_whole = default + 2 >= clause.end || !words.word(default + 2).is_empty();
                let is_number = value.bytes().all(|byte| byte.is_ascii_digit());
                match value.as_str() {
                    "NULL" => None,
                    "" => return None,
                    _ if is_number && is_whole => Some(value),
                    _ => return None,
                }
            }
        };
        Some(Added {
            column: words.name(name)?.to_owned(),
            holds,
        })
    }

    /// Returns whether token `at` is the column attribute `PRIMARY KEY` or its short form `KEY`.
    fn is_primary(&self, at: usize) -> bool {
        let words = &self.words;
        words.is(at, "KEY") && !words.is(at - 1, "UNIQUE")
    }

    /// Returns whether the clause has a `CASCADE`, `SET NULL` or `SET DEFAULT` referential action.
    fn cascades(&self, clause: &Range<usize>) -> bool {
        let words = &self.words;
        clause.clone().any(|at| {
            let is_rule = words.are(at, &["ON", "DELETE"]) || words.are(at, &["ON", "UPDATE"]);
            let (next, after) = (words.word(at + 2), words.word(at + 3));
            is_rule
                && (next == "CASCADE"
                    || (next == "SET" && ["NULL", "DEFAULT"].contains(&after.as_str())))
        })
    }

    /// Returns the token index of the second table's name in a `RENAME`, `EXCHANGE` or `CONVERT`
    /// clause.
    fn other_table(&self, clause: &Range<usize>) -> Option<usize> {
        let words = &self.words;
        match words.word(clause.start).as_str() {
            "RENAME" if ["INDEX", "KEY", "COLUMN"].contains(&&*words.word(clause.start + 1)) => {
                None
            }
            "RENAME" => {
                let skipped = ["TO", "AS"]
                    .iter()
                    .any(|word| words.is(clause.start + 1, word))
                    || words.is_sign(clause.start + 1, '=');
                Some(clause.start + 1 + usize::from(skipped))
            }
            "EXCHANGE" | "CONVERT" => words.find(clause.clone(), "TABLE").map(|at| at + 1),
            _ => None,
        }
    }

    /// Returns whether the clause only assigns table options that do not change rows.
    fn is_options(&self, clause: Range<usize>) -> bool {
        const KNOWN: [&str; 24] = [
            "ALGORITHM",
            "AUTO_INCREMENT",
            "AVG_ROW_LENGTH",
            "CHARSET",
            "CHECKSUM",
            "COLLATE",
            "COMMENT",
            "COMPRESSION",
            "DELAY_KEY_WRITE",
            "ENCRYPTED",
            "ENCRYPTION",
            "ENCRYPTION_KEY_ID",
            "ENGINE",
            "KEY_BLOCK_SIZE",
            "LOCK",
            "MAX_ROWS",
            "MIN_ROWS",
            "PACK_KEYS",
            "PAGE_COMPRESSED",
            "PAGE_COMPRESSION_LEVEL",
            "ROW_FORMAT",
            "STATS_AUTO_RECALC",
            "STATS_PERSISTENT",
            "STATS_SAMPLE_PAGES",
        ];
        let words = &self.words;
        let mut at = clause.start;
        while at < clause.end && !words.are(at, &["PARTITION", "BY"]) {
            at += usize::from(words.is(at, "DEFAULT"));
            let is_set = words.are(at, &["CHARACTER", "SET"]);
            let known = is_set || KNOWN.contains(&words.word(at).as_str());
            let mut value = at + 1 + usize::from(is_set);
            value += usize::from(words.is_sign(value, '='));
            let is_innodb = !words.is(at, "ENGINE") || {
                let engine = words.name(value).unwrap_or_default();
                engine.eq_ignore_ascii_case("InnoDB")
            };
            if !known || !is_innodb || words.name(value).is_none() {
                return false;
            }
            at = value + 1;
        }
        clause.start < clause.end
    }
}
