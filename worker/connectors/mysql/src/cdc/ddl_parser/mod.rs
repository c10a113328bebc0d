//! Parses the DDL in the binlog into operations on tables, independently of any job.
//!
//! The change stream reports these operations, and a schema trace replays them. The server has
//! accepted every statement, so the parser validates nothing.

pub(crate) mod alter_table;
pub(crate) mod changed_parts;
pub(crate) mod column_definition;

use std::ops::Range;

use self::alter_table::AlterClause;
use super::binlog::query_event::BinlogStatement;
use super::binlog::sql_lexer::StatementTokens;

#[derive(Clone, Debug)]
pub(crate) struct TableName {
    pub database: String,
    pub name: String,
}

#[derive(Debug)]
pub(crate) enum TableOperation {
    /// Creates or replaces a table.
    Create(TableName),
    Drop(TableName),
    DropDatabase(String),
    Rename(TableName, TableName),
    /// Has at least one clause. Clauses that are irrelevant to replication are omitted.
    Alter(TableName, Vec<AlterClause>),
}

impl TableOperation {
    pub(crate) fn tables(&self) -> impl Iterator<Item = &TableName> {
        let tables = match self {
            Self::Create(table) | Self::Drop(table) | Self::Alter(table, _) => [Some(table), None],
            Self::Rename(from, to) => [Some(from), Some(to)],
            Self::DropDatabase(_) => [None, None],
        };
        tables.into_iter().flatten()
    }

    pub(crate) fn clauses(&self) -> &[AlterClause] {
        match self {
            Self::Alter(_, clauses) => clauses,
            _ => &[],
        }
    }
}

pub(crate) enum Ddl {
    /// The operations in the order of execution; none for DDL on other objects.
    Tables(Vec<TableOperation>),
    /// A trigger or stored routine was created or dropped.
    Programs,
}

/// Returns the index of the first token after MariaDB's optional `SET STATEMENT … FOR`.
pub(crate) fn statement_start(tokens: &StatementTokens) -> usize {
    if !tokens.are_keywords(0, &["SET", "STATEMENT"]) {
        return 0;
    }
    tokens.find(0..tokens.len(), "FOR").map_or(0, |at| at + 1)
}

pub(crate) struct DdlParser<'a> {
    statement: &'a BinlogStatement,
    tokens: &'a StatementTokens,
}

impl<'a> DdlParser<'a> {
    pub(crate) fn new(statement: &'a BinlogStatement, tokens: &'a StatementTokens) -> Self {
        Self { statement, tokens }
    }

    /// Returns the token indexes of the verb, the object type and the name.
    fn parse_header(&self) -> Option<(usize, usize, usize)> {
        let (words, start) = (self.tokens, statement_start(self.tokens));
        if !["CREATE", "ALTER", "DROP", "RENAME"].contains(&words.keyword(start).as_str()) {
            return None;
        }
        let kind = self.find_object_type(start + 1)?;
        let is_body = words.are_keywords(kind, &["PACKAGE", "BODY"]);
        Some((
            start,
            kind,
            self.skip_if_exists(kind + 1 + usize::from(is_body)),
        ))
    }

    /// Returns `None` unless the statement is a known form of `CREATE`, `ALTER`, `DROP` or `RENAME`.
    pub(crate) fn parse(&self) -> Option<Ddl> {
        let (words, (start, kind, name)) = (self.tokens, self.parse_header()?);
        let verb = words.keyword(start);
        let has_modifier = |word| words.find(start..kind, word).is_some();
        let items = || self.split_list(name..words.len()).into_iter();
        let operations = match (verb.as_str(), words.keyword(kind).as_str()) {
            (_, "TABLE" | "TABLES") if has_modifier("TEMPORARY") => Vec::new(),
            // CREATE TABLE IF NOT EXISTS did nothing because the table existed.
            ("CREATE", "TABLE") if name > kind + 1 && !self.statement.changed => Vec::new(),
            ("CREATE", "TABLE") => vec![TableOperation::Create(self.table_at(name)?)],
            ("ALTER", "TABLE") => self.parse_alter_table(name, has_modifier("IGNORE"))?,
            ("DROP", "TABLE" | "TABLES") => items()
                .map(|item| self.table_at(item.start).map(TableOperation::Drop))
                .collect::<Option<_>>()?,
            ("RENAME", "TABLE" | "TABLES") => items()
                .map(|item| {
                    let from = self.table_at(item.start)?;
                    let to = self.table_at(words.find(item, "TO")? + 1)?;
                    Some(TableOperation::Rename(from, to))
                })
                .collect::<Option<_>>()?,
            ("CREATE" | "DROP", "INDEX") => {
                let table = self.table_at(words.find(kind + 2..words.len(), "ON")? + 1)?;
                let clause = if verb == "DROP" || has_modifier("REPLACE") {
                    self.dropped_key(name)?
                } else {
                    AlterClause::Metadata
                };
                vec![TableOperation::Alter(table, vec![clause])]
            }
            (_, "DATABASE" | "SCHEMA") if verb == "DROP" || has_modifier("REPLACE") => {
                vec![TableOperation::DropDatabase(self.name_at(name)?)]
            }
            ("CREATE" | "DROP", "TRIGGER" | "PROCEDURE" | "FUNCTION" | "PACKAGE") => {
                return Some(Ddl::Programs);
            }
            _ => Vec::new(),
        };
        Some(Ddl::Tables(operations))
    }

    /// Returns the token index of the object type keyword, such as `TABLE`, in a `CREATE`, `ALTER`
    /// or `DROP` statement.
    fn find_object_type(&self, from: usize) -> Option<usize> {
        const OBJECT_TYPES: [&str; 21] = [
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
        let words = self.tokens;
        let is_kind = |at: &usize| {
            let word = words.keyword(*at);
            // SPATIAL is the object type in CREATE SPATIAL REFERENCE SYSTEM, but not in CREATE
            // SPATIAL INDEX.
            OBJECT_TYPES.contains(&word.as_str())
                && !(word == "SPATIAL" && words.is_keyword(at + 1, "INDEX"))
        };
        (from..words.len().min(from + 24)).find(is_kind)
    }

    /// Returns the token index after an optional `IF EXISTS` or `IF NOT EXISTS`.
    fn skip_if_exists(&self, at: usize) -> usize {
        let words = self.tokens;
        match (words.is_keyword(at, "IF"), words.is_keyword(at + 1, "NOT")) {
            (true, true) => at + 3,
            (true, false) => at + 2,
            _ => at,
        }
    }

    /// Returns the indexes of the tokens in `part` that are outside parentheses, and of the
    /// outermost closing parentheses.
    fn top_level(&self, part: Range<usize>) -> impl Iterator<Item = usize> {
        let mut depth = 0;
        part.filter(move |at| {
            depth += i32::from(self.tokens.is_symbol(*at, '('));
            depth -= i32::from(self.tokens.is_symbol(*at, ')'));
            depth == 0
        })
    }

    /// Returns the index after the parenthesized group that starts at `at`, or `at` if none does.
    fn skip_group(&self, at: usize) -> usize {
        if !self.tokens.is_symbol(at, '(') {
            return at;
        }
        let end = self.tokens.len();
        self.top_level(at..end).next().map_or(end, |at| at + 1)
    }

    /// Splits `part` at commas outside parentheses. A partition operation is not split, because it
    /// is always the last clause and may list several partitions.
    fn split_list(&self, part: Range<usize>) -> Vec<Range<usize>> {
        let (mut items, mut start) = (Vec::new(), part.start);
        for at in self.top_level(part.clone()) {
            if self.tokens.is_symbol(at, ',') && !self.tokens.is_keyword(start + 1, "PARTITION") {
                items.push(start..at);
                start = at + 1;
            }
        }
        items.push(start..part.end);
        items.retain(|item| !item.is_empty());
        items
    }

    fn table_at(&self, at: usize) -> Option<TableName> {
        let (database, name, _) = self.tokens.table_name(at)?;
        Some(TableName {
            database: database.unwrap_or(&self.statement.schema).to_owned(),
            name: name.to_owned(),
        })
    }

    fn name_at(&self, at: usize) -> Option<String> {
        self.tokens.identifier(at).map(str::to_owned)
    }
}
