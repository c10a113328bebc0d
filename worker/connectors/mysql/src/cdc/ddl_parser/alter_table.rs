//! Parses the clauses of `ALTER TABLE`. A clause that is not understood is assumed to have changed
//! rows and columns.

use std::ops::Range;

use connector_base::api::change_stream_and_applier::DdlEffect;

use super::column_definition::{ColumnDefinition, charset_of};
use super::{DdlParser, TableOperation};

pub(crate) const REASON_PARTITION: &str =
    "a table partition operation added or removed rows, which the binlog does not record";
const REASON_CONSTRAINTS: &str = "indexes, constraints or column defaults changed";
const REASON_COLUMNS_CHANGED: &str = "columns were dropped, renamed or modified";
const REASON_ALTER_IGNORE: &str =
    "ALTER IGNORE may have deleted rows that violate the new definition";
const REASON_TABLESPACE: &str = "the tablespace was discarded or imported, which replaces all rows";
const REASON_UNKNOWN_CLAUSE: &str = "the effect of this alteration on existing rows is unknown";
pub(crate) const REASON_PRIMARY_KEY: &str = "the primary key changed";
const PRIMARY_KEY: AlterClause = AlterClause::UnloggedRows(REASON_PRIMARY_KEY);

#[derive(Debug)]
pub(crate) enum AlterClause {
    AddColumn {
        /// `None` if the definition is not understood.
        definition: Option<Box<ColumnDefinition>>,
        if_not_exists: bool,
    },
    ChangeColumn {
        name: String,
        change: ColumnChange,
        if_exists: bool,
    },
    /// Changes the default or the visibility of a column.
    ColumnDefault(String),
    DefaultCharset(String),
    /// Drops or renames a secondary index or a constraint.
    DropKey(String),
    /// Adds a foreign key with a cascading action.
    AddCascade,
    /// Any other change of an index or a constraint.
    Metadata,
    /// Redefines the named table partitions, or all if none is named. No row is lost: the statement
    /// fails if a row fits none of the new partitions.
    Repartition(Vec<String>),
    DropPartitions(Vec<String>),
    /// Keeps the columns, but may change rows or their identity for the given reason.
    UnloggedRows(&'static str),
    Unknown,
}

#[derive(Debug)]
pub(crate) enum ColumnChange {
    Drop,
    Rename(String),
    Redefine(Box<ColumnDefinition>),
}

impl AlterClause {
    /// Returns the clause's possible effect on a table whose history is unknown, with a description.
    pub(crate) fn effect(&self) -> (DdlEffect, &'static str) {
        match self {
            Self::AddColumn { .. } => (DdlEffect::Columns, "columns were added"),
            Self::ChangeColumn { .. } => (DdlEffect::Rows, REASON_COLUMNS_CHANGED),
            Self::ColumnDefault(_)
            | Self::DefaultCharset(_)
            | Self::DropKey(_)
            | Self::AddCascade
            | Self::Metadata => (DdlEffect::Beside, REASON_CONSTRAINTS),
            Self::Repartition(_) => (DdlEffect::Beside, "the table partitions changed"),
            Self::DropPartitions(_) => (DdlEffect::Rows, REASON_PARTITION),
            Self::UnloggedRows(why) => (DdlEffect::Rows, why),
            Self::Unknown => (DdlEffect::Rows, REASON_UNKNOWN_CLAUSE),
        }
    }
}

impl DdlParser<'_> {
    /// Parses the statement from the table name at token `name`.
    pub(super) fn parse_alter_table(
        &self,
        name: usize,
        ignores_errors: bool,
    ) -> Option<Vec<TableOperation>> {
        let words = self.tokens;
        let table = self.table_at(name)?;
        let (items, repartitions) = self.split_clauses(name)?;
        let (mut clauses, mut operations) = (Vec::new(), Vec::new());
        clauses.extend(ignores_errors.then_some(AlterClause::UnloggedRows(REASON_ALTER_IGNORE)));
        for clause in items {
            let (first, second) = (words.keyword(clause.start), words.keyword(clause.start + 1));
            let other = || self.table_at(words.find(clause.clone(), "TABLE")? + 1);
            match (first.as_str(), second.as_str()) {
                ("RENAME", "INDEX" | "KEY" | "COLUMN") => {}
                ("RENAME", word) => {
                    let skips =
                        matches!(word, "TO" | "AS") || words.is_symbol(clause.start + 1, '=');
                    let to = self.table_at(clause.start + 1 + usize::from(skips))?;
                    operations.push(TableOperation::Rename(table.clone(), to));
                    continue;
                }
                ("EXCHANGE", _) => {
                    let exchanged = vec![AlterClause::UnloggedRows(REASON_PARTITION)];
                    operations.push(TableOperation::Alter(other()?, exchanged));
                }
                ("CONVERT", "PARTITION") => operations.push(TableOperation::Create(other()?)),
                ("CONVERT", "TABLE") => operations.push(TableOperation::Drop(other()?)),
                _ => {}
            }
            let cascades = self.has_cascade(&clause);
            clauses.extend(
                self.parse_clause(clause)
                    .unwrap_or_else(|| vec![AlterClause::Unknown]),
            );
            clauses.extend(cascades.then_some(AlterClause::AddCascade));
        }
        clauses.extend(repartitions.then(|| AlterClause::Repartition(Vec::new())));
        if !clauses.is_empty() {
            operations.insert(0, TableOperation::Alter(table, clauses));
        }
        Some(operations)
    }

    /// Returns the clauses after the table name, and whether a new partitioning scheme follows them.
    pub(super) fn split_clauses(&self, name: usize) -> Option<(Vec<Range<usize>>, bool)> {
        let words = self.tokens;
        let mut start = words.table_name(name)?.2;
        start += match words.keyword(start).as_str() {
            "WAIT" => 2,
            "NOWAIT" => 1,
            _ => 0,
        };
        // These clauses come last, without a comma.
        let partitioning = self.top_level(start..words.len()).find(|at| {
            words.are_keywords(*at, &["PARTITION", "BY"])
                || words.are_keywords(*at, &["REMOVE", "PARTITIONING"])
        });
        let clauses = self.split_list(start..partitioning.unwrap_or(words.len()));
        Some((clauses, partitioning.is_some()))
    }

    fn parse_clause(&self, clause: Range<usize>) -> Option<Vec<AlterClause>> {
        let words = self.tokens;
        let (first, second) = (words.keyword(clause.start), words.keyword(clause.start + 1));
        let object = self.skip_if_exists(clause.start + 2);
        let names = || {
            (object..clause.end)
                .filter_map(|at| self.name_at(at))
                .collect()
        };
        Some(vec![match (first.as_str(), second.as_str()) {
            // The server discards the rows whose values no new LIST partition has.
            ("REORGANIZE", _)
                if (object..words.len()).any(|at| words.are_keywords(at, &["VALUES", "IN"])) =>
            {
                AlterClause::UnloggedRows(REASON_PARTITION)
            }
            ("ADD" | "COALESCE" | "REORGANIZE", "PARTITION") => AlterClause::Repartition(names()),
            ("DROP", "PARTITION") => AlterClause::DropPartitions(names()),
            ("TRUNCATE" | "EXCHANGE" | "CONVERT", "PARTITION") | ("CONVERT", "TABLE") => {
                AlterClause::UnloggedRows(REASON_PARTITION)
            }
            ("DISCARD" | "IMPORT", _) => AlterClause::UnloggedRows(REASON_TABLESPACE),
            ("ANALYZE" | "CHECK" | "OPTIMIZE" | "REBUILD" | "REPAIR", "PARTITION")
            | ("ALTER", "INDEX" | "KEY")
            | ("ENABLE" | "DISABLE", "KEYS")
            | ("FORCE", _)
            | ("ORDER", "BY") => return Some(Vec::new()),
            ("ADD", _) => return self.parse_add(clause),
            ("DROP", "PRIMARY") => PRIMARY_KEY,
            ("DROP" | "RENAME", "INDEX" | "KEY" | "CONSTRAINT") => self.dropped_key(object)?,
            ("DROP", "FOREIGN" | "CHECK") | ("ALTER", "CHECK" | "CONSTRAINT") => {
                AlterClause::Metadata
            }
            ("ALTER" | "CHANGE" | "DROP" | "MODIFY" | "RENAME", _) => {
                return self.parse_column_change(clause);
            }
            _ => return self.parse_table_options(clause),
        }])
    }

    pub(super) fn dropped_key(&self, at: usize) -> Option<AlterClause> {
        let name = self.name_at(at)?;
        Some(if name.eq_ignore_ascii_case("PRIMARY") {
            PRIMARY_KEY
        } else {
            AlterClause::DropKey(name)
        })
    }

    /// Returns the index after `verb [COLUMN] [IF [NOT] EXISTS]`, and whether it has the condition.
    fn column_start(&self, verb: usize) -> (usize, bool) {
        let at = verb + 1 + usize::from(self.tokens.is_keyword(verb + 1, "COLUMN"));
        (self.skip_if_exists(at), self.tokens.is_keyword(at, "IF"))
    }

    fn parse_column_change(&self, clause: Range<usize>) -> Option<Vec<AlterClause>> {
        let words = self.tokens;
        let (at, if_exists) = self.column_start(clause.start);
        let name = self.name_at(at)?;
        let redefine = |from| {
            self.parse_column(from..clause.end)
                .map(ColumnChange::Redefine)
        };
        let change = match (&*words.keyword(clause.start), &*words.keyword(at + 1)) {
            ("ALTER", "SET" | "DROP") => return Some(vec![AlterClause::ColumnDefault(name)]),
            ("DROP", next) if at + 1 == clause.end || matches!(next, "CASCADE" | "RESTRICT") => {
                ColumnChange::Drop
            }
            ("RENAME", "TO") => ColumnChange::Rename(self.name_at(at + 2)?),
            ("CHANGE", _) => redefine(at + 1)?,
            ("MODIFY", _) => redefine(at)?,
            _ => return None,
        };
        let mut clauses = vec![AlterClause::ChangeColumn {
            name,
            change,
            if_exists,
        }];
        clauses.extend(self.has_primary_key(clause).then_some(PRIMARY_KEY));
        Some(clauses)
    }

    fn parse_add(&self, clause: Range<usize>) -> Option<Vec<AlterClause>> {
        let words = self.tokens;
        let (start, if_not_exists) = self.column_start(clause.start);
        let parenthesis = usize::from(words.is_symbol(start, '('));
        let mut clauses = Vec::new();
        for item in self.split_list(start + parenthesis..clause.end - parenthesis) {
            match (&*words.keyword(item.start), &*words.keyword(item.start + 1)) {
                ("CONSTRAINT" | "PRIMARY", _) if words.find(item.clone(), "PRIMARY").is_some() => {
                    clauses.push(PRIMARY_KEY);
                }
                ("CONSTRAINT" | "UNIQUE" | "CHECK" | "FOREIGN", _)
                | ("INDEX" | "KEY" | "FULLTEXT" | "SPATIAL", _)
                | ("VECTOR", "INDEX" | "KEY") => clauses.push(AlterClause::Metadata),
                ("SYSTEM", "VERSIONING") | ("PERIOD", "FOR" | "IF") => return None,
                _ => {
                    let definition = self.parse_column(item.clone());
                    clauses.push(AlterClause::AddColumn {
                        definition,
                        if_not_exists,
                    });
                    clauses.extend(self.has_primary_key(item).then_some(PRIMARY_KEY));
                }
            }
        }
        Some(clauses)
    }

    /// Returns whether a column has the attribute `PRIMARY KEY` or its short form `KEY`.
    pub(super) fn has_primary_key(&self, mut column: Range<usize>) -> bool {
        let words = self.tokens;
        column.any(|at| words.is_keyword(at, "KEY") && !words.is_keyword(at - 1, "UNIQUE"))
    }

    /// Returns whether the clause has a `CASCADE`, `SET NULL` or `SET DEFAULT` referential action.
    fn has_cascade(&self, clause: &Range<usize>) -> bool {
        let words = self.tokens;
        clause.clone().any(|at| {
            let is_rule = words.are_keywords(at, &["ON", "DELETE"])
                || words.are_keywords(at, &["ON", "UPDATE"]);
            let (next, after) = (words.keyword(at + 2), words.keyword(at + 3));
            is_rule
                && (next == "CASCADE"
                    || (next == "SET" && ["NULL", "DEFAULT"].contains(&after.as_str())))
        })
    }

    /// Returns `None` unless the clause only assigns table options that do not change rows.
    fn parse_table_options(&self, clause: Range<usize>) -> Option<Vec<AlterClause>> {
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
        let words = self.tokens;
        let (mut at, mut clauses) = (clause.start, Vec::new());
        while at < clause.end {
            at += usize::from(words.is_keyword(at, "DEFAULT"));
            let is_set = words.are_keywords(at, &["CHARACTER", "SET"]);
            let known = is_set || HARMLESS_OPTIONS.contains(&words.keyword(at).as_str());
            let mut value = at + 1 + usize::from(is_set);
            value += usize::from(words.is_symbol(value, '='));
            let name = words.identifier(value).filter(|_| known)?;
            match words.keyword(at).as_str() {
                "ENGINE" if !name.eq_ignore_ascii_case("InnoDB") => return None,
                "CHARACTER" | "CHARSET" | "COLLATE" => {
                    clauses.extend(charset_of(name).map(AlterClause::DefaultCharset));
                }
                _ => {}
            }
            at = value + 1;
        }
        Some(clauses)
    }
}
