//! Reads the collations and conflict clauses of a SQLite source table, which only its `CREATE TABLE`
//! text has, so that a table that is created from its column list keeps them.

use std::collections::BTreeMap;

use common::plan::TablePlan;
use common::schema::{Column, Engine};
use common::sql::lexer::{Token, TokenKind};

use super::column_and_key_clauses::quoted_list;
use crate::connection::session::quote;

const CONFLICT_ACTIONS: [&str; 5] = ["ROLLBACK", "ABORT", "FAIL", "IGNORE", "REPLACE"];
const TABLE_CONSTRAINTS: [&str; 5] = ["CONSTRAINT", "PRIMARY", "UNIQUE", "CHECK", "FOREIGN"];

/// The clauses to add, by the target's column names. The default adds none.
#[derive(Default)]
pub(super) struct SourceClauses {
    columns: BTreeMap<String, String>,
    /// The column list and the conflict clause of each key.
    keys: BTreeMap<(KeyKind, Vec<String>), (String, String)>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeyKind {
    Primary,
    Unique,
}

fn conflict_clause(words: &[Token<'_>]) -> Option<String> {
    let [on, conflict, action, ..] = words else {
        return None;
    };
    let action = CONFLICT_ACTIONS
        .iter()
        .find(|keyword| action.is_keyword(keyword))?;
    (on.is_keyword("ON") && conflict.is_keyword("CONFLICT"))
        .then(|| format!(" ON CONFLICT {action}"))
}

fn collate_clause(words: &[Token<'_>]) -> String {
    let clause = words.windows(2).rfind(|pair| pair[0].is_keyword("COLLATE"));
    clause.map_or_else(String::new, |pair| {
        format!(" COLLATE {}", quote(&pair[1].value()))
    })
}

fn target_column<'a>(plan: &'a TablePlan, name: &Token<'_>) -> Option<&'a Column> {
    let name = name.value();
    let mut columns = plan.source.columns.iter();
    let source = columns.find(|column| column.name.eq_ignore_ascii_case(&name))?;
    plan.target_column(&source.name)
}

impl SourceClauses {
    pub(super) fn read(plan: &TablePlan) -> SourceClauses {
        let ddl = plan.source.native_ddl.as_deref().unwrap_or_default();
        let tokens = Engine::Sqlite.syntax().tokens(ddl).filter(|token| {
            token.depth > 0 && !matches!(token.kind, TokenKind::Whitespace | TokenKind::Comment)
        });
        let (tokens, mut clauses) = (Vec::from_iter(tokens), SourceClauses::default());
        for item in tokens.split(|token| token.depth == 1 && token.is_symbol(',')) {
            match item.first() {
                Some(first)
                    if TABLE_CONSTRAINTS
                        .iter()
                        .any(|keyword| first.is_keyword(keyword)) =>
                {
                    clauses.read_key(plan, item)
                }
                _ => clauses.read_column(plan, item),
            };
        }
        clauses
    }

    fn read_column(&mut self, plan: &TablePlan, item: &[Token<'_>]) -> Option<()> {
        let column = target_column(plan, item.first()?)?;
        let words = Vec::from_iter(item[1..].iter().filter(|token| token.depth == 1).cloned());
        // A cast may state another collation.
        let is_cast = column.native_type.to_ascii_uppercase().contains("COLLATE");
        let mut suffix = match is_cast {
            true => String::new(),
            false => collate_clause(&words),
        };
        for at in 1..words.len() {
            let Some(conflict) = conflict_clause(&words[at..]) else {
                continue;
            };
            if !words[at - 1].is_keyword("NULL") {
                let key = (quote(&column.name), conflict);
                let kind = match words[at - 1].is_keyword("UNIQUE") {
                    true => KeyKind::Unique,
                    false => KeyKind::Primary,
                };
                self.keys.insert((kind, vec![column.name.clone()]), key);
            } else if !column.nullable {
                suffix += &format!(" NOT NULL{conflict}");
            }
        }
        self.columns.insert(column.name.clone(), suffix);
        Some(())
    }

    fn read_key(&mut self, plan: &TablePlan, item: &[Token<'_>]) -> Option<()> {
        let open = item.iter().position(|token| token.is_symbol('('))?;
        let kind = item[..open].iter().find_map(|token| match token {
            _ if token.is_keyword("PRIMARY") => Some(KeyKind::Primary),
            _ => token.is_keyword("UNIQUE").then_some(KeyKind::Unique),
        })?;
        let close = open + 1 + item[open + 1..].iter().position(|token| token.depth == 1)?;
        let (mut names, mut list) = (Vec::new(), Vec::new());
        for part in item[open + 1..close].split(|token| token.is_symbol(',')) {
            let name = &target_column(plan, part.first()?)?.name;
            list.push(quote(name) + &collate_clause(part));
            names.push(name.clone());
        }
        let conflict = conflict_clause(&item[close + 1..]).unwrap_or_default();
        self.keys.insert((kind, names), (list.join(", "), conflict));
        Some(())
    }

    /// Returns the text to append to a column's definition.
    pub(crate) fn column_suffix(&self, column: &Column) -> &str {
        self.columns.get(&column.name).map_or("", String::as_str)
    }

    pub(crate) fn has_conflict_clause(&self, primary_key: &[String]) -> bool {
        let key = self.keys.get(&(KeyKind::Primary, primary_key.to_vec()));
        key.is_some_and(|(_, conflict)| !conflict.is_empty())
    }

    /// Returns what follows `PRIMARY KEY` or `UNIQUE`. `option` follows the last column.
    pub(crate) fn key_clause(&self, kind: KeyKind, key: &[String], option: &str) -> String {
        match self.keys.get(&(kind, key.to_vec())) {
            Some((list, conflict)) => format!("({list}{option}){conflict}"),
            None => format!("({}{option})", quoted_list(key)),
        }
    }
}
