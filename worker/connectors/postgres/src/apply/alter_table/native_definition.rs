//! Reads the clauses of a planned table that only its native DDL has. A table that is created from its
//! columns yields the clauses that such a table gets.

use common::engine::top_level_words;
use common::plan::TablePlan;
use common::schema::{CheckConstraint, Column};

use crate::connection::quote::{ident, idents};
use crate::ddl::column_sequences::{OwnedSequence, SYNTAX, planned_sequence, serial_default};
use crate::ddl::sql_builder;

/// A table's native DDL, split into words.
pub(super) struct NativeDefinition<'a> {
    plan: &'a TablePlan,
    statements: Vec<Vec<&'a str>>,
    /// The columns and constraints of CREATE TABLE.
    items: Vec<Vec<&'a str>>,
}

pub(crate) fn inside_parentheses(sql: &str) -> &str {
    &sql[SYNTAX.parenthesized(sql).unwrap_or_default()]
}

/// Returns the words after the first occurrence of `keywords`.
fn following<'b, 'a>(words: &'b [&'a str], keywords: &[&str]) -> Option<&'b [&'a str]> {
    let start = words
        .windows(keywords.len())
        .position(|window| window == keywords)?;
    Some(&words[start + keywords.len()..])
}

impl<'a> NativeDefinition<'a> {
    pub(super) fn new(plan: &'a TablePlan) -> Self {
        let scripts = plan.target.native_ddl.iter().chain(&plan.target.native_key);
        let scripts = scripts.filter(|_| sql_builder::uses_native_ddl(plan));
        let statements = scripts.flat_map(|script| SYNTAX.split(script, ";\n"));
        let statements = Vec::from_iter(statements.map(|sql| top_level_words(SYNTAX, sql)));
        let body = statements
            .iter()
            .flatten()
            .copied()
            .find(|word| word.starts_with('('));
        let words = top_level_words(SYNTAX, inside_parentheses(body.unwrap_or_default()));
        let mut items = Vec::new();
        // The elements of an array constructor are separated by commas too.
        for item in words.chunk_by(|word, next| {
            !word.ends_with(',') || !(next.starts_with('"') || *next == "CONSTRAINT")
        }) {
            let mut item = item.to_vec();
            let last = item.pop().unwrap_or_default();
            item.push(last.trim_end_matches(','));
            items.push(item);
        }
        Self {
            plan,
            statements,
            items,
        }
    }

    pub(super) fn is_native(&self) -> bool {
        !self.statements.is_empty()
    }

    /// Returns the words after `keywords` in the first statement that has them.
    pub(super) fn clause(&self, keywords: &[&str]) -> Option<&[&'a str]> {
        self.statements
            .iter()
            .find_map(|words| following(words, keywords))
    }

    /// Returns the words after `keywords` in a column's definition, or in a statement that sets them.
    pub(crate) fn column_clause(&self, column: &str, keywords: &[&str]) -> Option<&[&'a str]> {
        let name = ident(column);
        let item = self.items.iter().find(|words| words[0] == name);
        let inline = item.and_then(|words| following(words, keywords));
        inline.or_else(|| self.clause(&[&["COLUMN", name.as_str(), "SET"][..], keywords].concat()))
    }

    /// Returns the parenthesized attribute options of a column.
    pub(crate) fn column_options(&self, column: &str) -> Option<&'a str> {
        let name = ident(column);
        let value = |words: &Vec<&'a str>| {
            following(words, &["COLUMN", &name, "SET"])?
                .first()
                .copied()
        };
        self.statements
            .iter()
            .filter_map(value)
            .find(|value| value.starts_with('('))
    }

    pub(crate) fn default_expression(&self, column: &Column) -> Option<String> {
        let default = column.default.as_ref().filter(|_| {
            self.is_native() || !column.auto_increment || serial_default(column).is_some()
        })?;
        let Some(words) = self.column_clause(&column.name, &["DEFAULT"]) else {
            return Some(sql_builder::default_expression(default, &column.canonical));
        };
        Some(
            words
                .split(|word| ["CONSTRAINT", "NOT"].contains(word))
                .next()?
                .join(" "),
        )
    }

    /// Returns the name that PostgreSQL 18 has for a column's NOT NULL constraint.
    pub(crate) fn not_null_name(&self, column: &str) -> String {
        match self.column_clause(column, &["CONSTRAINT"]) {
            Some([name, ..]) => SYNTAX.unquote(name),
            _ => format!("{}_{column}_not_null", self.plan.target.name),
        }
    }

    pub(super) fn sequence(&self, column: &Column) -> Option<OwnedSequence> {
        let sequence = |name: &str, identity, options: &str| OwnedSequence {
            name: name.to_owned(),
            identity,
            options: options.to_owned(),
        };
        if !self.is_native() {
            return planned_sequence(self.plan, column);
        }
        if let Some([options, ..]) = self.column_clause(&column.name, &["AS", "IDENTITY"]) {
            let options = inside_parentheses(options);
            let always = self.column_clause(&column.name, &["ALWAYS"]);
            let name = *top_level_words(SYNTAX, options).get(2)?;
            return Some(sequence(
                name,
                Some(always.map_or("BY DEFAULT", |_| "ALWAYS")),
                options,
            ));
        }
        let suffix = format!(".{}", ident(&column.name));
        self.statements.iter().find_map(|words| match words[..] {
            ["ALTER", "SEQUENCE", name, "OWNED", "BY", owner] if owner.ends_with(&suffix) => {
                Some(sequence(name, None, ""))
            }
            _ => None,
        })
    }

    pub(crate) fn check_clause(&self, check: &CheckConstraint) -> String {
        let name = ident(&check.name);
        let is_local = |words: &Vec<&str>| {
            words.starts_with(&["CONSTRAINT", &name]) && words.ends_with(&["NO", "INHERIT"])
        };
        let options = if self.items.iter().any(is_local) {
            " NO INHERIT"
        } else {
            ""
        };
        check.clause(ident) + options
    }

    pub(crate) fn primary_key_clause(&self) -> Option<String> {
        let all = self.items.iter().chain(&self.statements);
        let mut constraints = all.filter_map(|words| following(words, &["CONSTRAINT"]));
        let key = &self.plan.target.primary_key;
        match constraints.find(|words| words.get(1) == Some(&"PRIMARY")) {
            _ if key.is_empty() => None,
            Some(words) => Some(format!("CONSTRAINT {}", words.join(" "))),
            None => Some(format!(
                "PRIMARY KEY ({})",
                idents(key.iter().map(String::as_str))
            )),
        }
    }

    /// Returns the word after `keyword` in CREATE TABLE.
    pub(crate) fn table_option(&self, keyword: &str) -> Option<&'a str> {
        following(self.statements.first()?, &[keyword])?
            .first()
            .copied()
    }

    /// Returns the names of the parent tables as written in SQL, and the bounds of a table partition.
    pub(super) fn parents(&self) -> (Vec<String>, Option<String>) {
        for words in &self.statements {
            if let [_, _, _, parent, "ATTACH", "PARTITION", _, bounds @ ..] = words.as_slice() {
                return (vec![(*parent).to_owned()], Some(bounds.join(" ")));
            }
        }
        let list = self.table_option("INHERITS").map(inside_parentheses);
        let parents = list.into_iter().flat_map(|list| SYNTAX.split(list, ", "));
        (parents.map(str::to_owned).collect(), None)
    }
}
