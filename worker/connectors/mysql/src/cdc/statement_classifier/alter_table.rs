//! Classifies each clause of an `ALTER TABLE` statement in the binlog. A clause that is not known
//! to be harmless is assumed to have changed rows.

use std::ops::Range;

use connector_base::api::change_stream_and_applier::{AddedColumn, DdlEffect};

use super::{AffectedTables, REASON_DROPPED, REASON_UNKNOWN, StatementClass, StatementClassifier};

pub const REASON_CONSTRAINTS: &str = "indexes, constraints or column defaults changed";
pub const REASON_PRIMARY_KEY: &str = "the primary key changed";
const REASON_COLUMNS_ADDED: &str = "columns were added";
const REASON_PARTITION: &str =
    "a table partition operation added or removed rows, which the binlog does not record";
const REASON_COLUMNS_CHANGED: &str = "columns were dropped, renamed or modified";
const REASON_ALTER_IGNORE: &str =
    "ALTER IGNORE may have deleted rows that violate the new definition";
const REASON_TABLESPACE: &str = "the tablespace was discarded or imported, which replaces all rows";

/// The effect of one `ALTER TABLE` clause and its description, or `None` if the clause is
/// irrelevant to replication.
type ClauseEffect = Option<(DdlEffect, &'static str)>;

const HARMLESS: ClauseEffect = None;
const METADATA_ONLY: ClauseEffect = Some((DdlEffect::Beside, REASON_CONSTRAINTS));
const COLUMNS_CHANGED: ClauseEffect = Some((DdlEffect::Rows, REASON_COLUMNS_CHANGED));

impl StatementClassifier<'_> {
    pub(super) fn classify_alter(&self, from: usize) -> StatementClass {
        let words = &self.tokens;
        let Some(kind) = self.find_object_type(from) else {
            return self.classify_unknown(from);
        };
        if words.keyword(kind) != "TABLE" {
            return StatementClass::Nothing;
        }
        let name = self.skip_if_exists(kind + 1);
        let Some((_, _, mut at)) = words.table_name(name) else {
            return self.classify_unknown(from);
        };
        at += match (words.is_keyword(at, "WAIT"), words.is_keyword(at, "NOWAIT")) {
            (true, _) => 2,
            (_, true) => 1,
            _ => 0,
        };
        let ignores = words.find(from..kind, "IGNORE").is_some();
        let mut done = ignores.then_some((DdlEffect::Rows, REASON_ALTER_IGNORE));
        let (mut tables, mut new) = (Vec::from_iter(self.job_table_at(name)), Vec::new());
        let mut cascades = false;
        let clauses = self.split_clauses(at);
        for clause in &clauses {
            cascades |= self.has_cascade(clause);
            let found = self.clause_effect(clause.clone());
            // The clause involves a second table, through a rename or a partition operation.
            if let Some(with) = self.find_second_table(clause) {
                tables.extend(self.job_table_at(with));
                // A table that is converted to or exchanged with a partition is not new.
                let is_name = words.is_keyword(clause.start, "RENAME");
                if is_name || words.are_keywords(clause.start, &["CONVERT", "PARTITION"]) {
                    new.extend(self.new_table_at(with));
                }
            }
            if found.map(|(effect, _)| effect) > done.map(|(effect, _)| effect) {
                done = found;
            }
        }
        match done {
            None => StatementClass::Nothing,
            Some((effect, why)) => match self.affecting(tables, new, effect, why) {
                StatementClass::Touched(touched) => StatementClass::Touched(AffectedTables {
                    cascades,
                    added: self
                        .added_column(&clauses)
                        .filter(|_| effect == DdlEffect::Columns),
                    ..touched
                }),
                meaning => meaning,
            },
        }
    }

    /// Splits the statement into clauses at commas outside parentheses. A partition operation is
    /// not split, because it is always the only clause and may list several partitions.
    fn split_clauses(&self, from: usize) -> Vec<Range<usize>> {
        let (mut found, mut start, mut depth) = (Vec::new(), from, 0);
        for at in from..self.tokens.len() {
            if self.tokens.is_symbol(at, '(') {
                depth += 1;
            } else if self.tokens.is_symbol(at, ')') {
                depth -= 1;
            } else if depth == 0
                && self.tokens.is_symbol(at, ',')
                && !self.tokens.is_keyword(start + 1, "PARTITION")
            {
                found.push(start..at);
                start = at + 1;
            }
        }
        found.push(start..self.tokens.len());
        found
    }

    fn clause_effect(&self, clause: Range<usize>) -> ClauseEffect {
        let words = &self.tokens;
        let (first, second) = (words.keyword(clause.start), words.keyword(clause.start + 1));
        match (first.as_str(), second.as_str()) {
            ("ADD", _) => self.add_clause_effect(clause),
            ("DROP", "INDEX" | "KEY" | "FOREIGN" | "CHECK") => METADATA_ONLY,
            ("DROP", "PRIMARY") => Some((DdlEffect::Rows, REASON_PRIMARY_KEY)),
            ("DROP", "CONSTRAINT") => {
                let name = words.identifier(self.skip_if_exists(clause.start + 2));
                let is_key = name.is_some_and(|name| name.eq_ignore_ascii_case("PRIMARY"));
                if is_key {
                    Some((DdlEffect::Rows, REASON_PRIMARY_KEY))
                } else {
                    METADATA_ONLY
                }
            }
            ("DROP" | "TRUNCATE" | "EXCHANGE" | "CONVERT", "PARTITION") | ("CONVERT", "TABLE") => {
                Some((DdlEffect::Rows, REASON_PARTITION))
            }
            ("ALTER", "INDEX" | "KEY") => HARMLESS,
            ("ALTER", "CHECK" | "CONSTRAINT") => METADATA_ONLY,
            // ALTER [COLUMN] c SET DEFAULT …, DROP DEFAULT; MySQL: SET VISIBLE.
            ("ALTER", _) => {
                let name = clause.start + 1 + usize::from(second == "COLUMN");
                let action = self.skip_if_exists(name) + 1;
                let known = words.is_keyword(action, "SET")
                    || words.are_keywords(action, &["DROP", "DEFAULT"]);
                if known {
                    METADATA_ONLY
                } else {
                    COLUMNS_CHANGED
                }
            }
            ("RENAME", "INDEX" | "KEY") => METADATA_ONLY,
            ("RENAME", "COLUMN") | ("CHANGE" | "MODIFY" | "DROP", _) => COLUMNS_CHANGED,
            ("RENAME", _) => Some((DdlEffect::Rows, REASON_DROPPED)),
            ("DISCARD" | "IMPORT", _) => Some((DdlEffect::Rows, REASON_TABLESPACE)),
            ("ENABLE" | "DISABLE", "KEYS") | ("FORCE", "") | ("ORDER", "BY") => HARMLESS,
            ("REMOVE", "PARTITIONING") | ("PARTITION", "BY") => HARMLESS,
            // No rows are lost: the statement fails if a row fits none of the new partitions.
            (
                "ANALYZE" | "CHECK" | "COALESCE" | "OPTIMIZE" | "REBUILD" | "REORGANIZE" | "REPAIR",
                "PARTITION",
            ) => HARMLESS,
            ("CONVERT", _) => COLUMNS_CHANGED,
            _ if self.is_harmless_options(clause) => HARMLESS,
            _ => Some((DdlEffect::Rows, REASON_UNKNOWN)),
        }
    }

    fn add_clause_effect(&self, clause: Range<usize>) -> ClauseEffect {
        let words = &self.tokens;
        let mut at = clause.start + 1;
        if words.is_keyword(at, "CONSTRAINT") {
            let kinds = ["PRIMARY", "UNIQUE", "FOREIGN", "CHECK"];
            let is_kind = |at: &usize| kinds.iter().any(|kind| words.is_keyword(*at, kind));
            at = (at + 1..clause.end).find(is_kind).unwrap_or(clause.end);
        }
        match words.keyword(at).as_str() {
            "PRIMARY" => Some((DdlEffect::Rows, REASON_PRIMARY_KEY)),
            "INDEX" | "KEY" | "FULLTEXT" | "SPATIAL" | "UNIQUE" | "CHECK" | "FOREIGN" => {
                METADATA_ONLY
            }
            // Without INDEX or KEY, `vector` is a column name in MySQL.
            "VECTOR" if ["INDEX", "KEY"].contains(&&*words.keyword(at + 1)) => METADATA_ONLY,
            "PARTITION" => HARMLESS,
            "SYSTEM" | "PERIOD" => Some((DdlEffect::Rows, REASON_UNKNOWN)),
            _ if clause.clone().any(|at| self.is_primary_key(at)) => {
                Some((DdlEffect::Rows, REASON_PRIMARY_KEY))
            }
            _ => Some((DdlEffect::Columns, REASON_COLUMNS_ADDED)),
        }
    }

    /// Returns the added column, if the statement adds exactly one and determines its value in
    /// existing rows.
    fn added_column(&self, clauses: &[Range<usize>]) -> Option<AddedColumn> {
        // With these keywords, the values in existing rows cannot be derived from the statement.
        const COMPUTED_KEYWORDS: [&str; 5] =
            ["AS", "AUTO_INCREMENT", "GENERATED", "SERIAL", "TIMESTAMP"];
        let words = &self.tokens;
        let has_column = |clause: &&Range<usize>| {
            let done = self.clause_effect((*clause).clone());
            done.is_some_and(|(effect, _)| effect == DdlEffect::Columns)
        };
        let mut added = clauses.iter().filter(has_column);
        let (Some(clause), None) = (added.next(), added.next()) else {
            return None;
        };
        let skipped = usize::from(words.is_keyword(clause.start + 1, "COLUMN"));
        let name = self.skip_if_exists(clause.start + 1 + skipped);
        let definition = name + 1..clause.end;
        let has = |word: &str| words.find(definition.clone(), word).is_some();
        if COMPUTED_KEYWORDS.iter().any(|word| has(word)) {
            return None;
        }
        let holds = match words.find(definition.clone(), "DEFAULT") {
            // NOT NULL without DEFAULT uses the type's implicit default, such as '' or 0.
            None if has("NOT") => return None,
            None => None,
            Some(default) => {
                let value = words.keyword(default + 1);
                let is_complete =
                    default + 2 >= clause.end || !words.keyword(default + 2).is_empty();
                let is_number = value.bytes().all(|byte| byte.is_ascii_digit());
                match value.as_str() {
                    "NULL" => None,
                    "" => return None,
                    _ if is_number && is_complete => Some(value),
                    _ => return None,
                }
            }
        };
        Some(AddedColumn {
            column: words.identifier(name)?.to_owned(),
            holds,
        })
    }

    /// Returns whether token `at` is the column attribute `PRIMARY KEY` or its short form `KEY`.
    fn is_primary_key(&self, at: usize) -> bool {
        let words = &self.tokens;
        words.is_keyword(at, "KEY") && !words.is_keyword(at - 1, "UNIQUE")
    }

    /// Returns whether the clause has a `CASCADE`, `SET NULL` or `SET DEFAULT` referential action.
    fn has_cascade(&self, clause: &Range<usize>) -> bool {
        let words = &self.tokens;
        clause.clone().any(|at| {
            let is_rule = words.are_keywords(at, &["ON", "DELETE"])
                || words.are_keywords(at, &["ON", "UPDATE"]);
            let (next, after) = (words.keyword(at + 2), words.keyword(at + 3));
            is_rule
                && (next == "CASCADE"
                    || (next == "SET" && ["NULL", "DEFAULT"].contains(&after.as_str())))
        })
    }

    /// Returns the token index of the second table's name in a `RENAME`, `EXCHANGE` or `CONVERT`
    /// clause.
    fn find_second_table(&self, clause: &Range<usize>) -> Option<usize> {
        let words = &self.tokens;
        match words.keyword(clause.start).as_str() {
            "RENAME" if ["INDEX", "KEY", "COLUMN"].contains(&&*words.keyword(clause.start + 1)) => {
                None
            }
            "RENAME" => {
                let skipped = ["TO", "AS"]
                    .iter()
                    .any(|word| words.is_keyword(clause.start + 1, word))
                    || words.is_symbol(clause.start + 1, '=');
                Some(clause.start + 1 + usize::from(skipped))
            }
            "EXCHANGE" | "CONVERT" => words.find(clause.clone(), "TABLE").map(|at| at + 1),
            _ => None,
        }
    }

    /// Returns whether the clause only assigns table options that do not change rows.
    fn is_harmless_options(&self, clause: Range<usize>) -> bool {
        const HARMLESS_OPTIONS: [&str; 24] = [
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
        let words = &self.tokens;
        let mut at = clause.start;
        while at < clause.end && !words.are_keywords(at, &["PARTITION", "BY"]) {
            at += usize::from(words.is_keyword(at, "DEFAULT"));
            let is_set = words.are_keywords(at, &["CHARACTER", "SET"]);
            let known = is_set || HARMLESS_OPTIONS.contains(&words.keyword(at).as_str());
            let mut value = at + 1 + usize::from(is_set);
            value += usize::from(words.is_symbol(value, '='));
            let is_innodb = !words.is_keyword(at, "ENGINE") || {
                let engine = words.identifier(value).unwrap_or_default();
                engine.eq_ignore_ascii_case("InnoDB")
            };
            if !known || !is_innodb || words.identifier(value).is_none() {
                return false;
            }
            at = value + 1;
        }
        clause.start < clause.end
    }
}
