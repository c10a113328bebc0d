//! Queries with which a target evaluates its keys and conditions on rows that it does not store.

use crate::schema::{
    CanonicalType, Column, ColumnDefault, Engine, Index, IndexColumn, TableSchema,
};
use crate::sql::condition::references_column;
use crate::sql::lexer::{Token, TokenKind};

/// Selects keys from those of the given rows that satisfy a condition.
#[derive(Clone, Debug, Default)]
pub struct RowQuery {
    pub table: String,
    /// False if the job creates the table, whose types the target may still lack.
    pub is_existing: bool,
    /// The target column and the canonical type of each cell of a row.
    pub inputs: Vec<(Column, CanonicalType)>,
    /// The columns that the target fills, with their expressions, in dependency order.
    pub derived: Vec<(Column, String)>,
    /// Empty for all rows.
    pub condition: String,
    pub keys: Vec<String>,
}

impl RowQuery {
    /// Returns the statement that yields each selected row's number and keys. `rows` is a query for
    /// `sterna_no` and the inputs. `typed` gives an expression the type of a column, and `comparable`
    /// turns a key into text that is equal exactly if the keys are.
    pub fn to_sql(
        &self,
        engine: Engine,
        mut rows: String,
        typed: impl Fn(&str, &Column) -> String,
        comparable: impl Fn(&str) -> String,
    ) -> String {
        let table = quoted(engine, &self.table);
        for (column, expression) in &self.derived {
            let value = typed(&format!("({expression}\n)"), column);
            let name = quoted(engine, &column.name);
            rows = format!("SELECT {table}.*, {value} AS {name} FROM ({rows}) AS {table}");
        }
        let mut list = vec!["sterna_no".to_owned()];
        list.extend(self.keys.iter().map(|key| comparable(&format!("({key})"))));
        let sql = format!("SELECT {} FROM ({rows}) AS {table}", list.join(", "));
        match self.condition.as_str() {
            "" => sql,
            condition => format!("{sql} WHERE {condition}"),
        }
    }
}

pub(super) fn quoted(engine: Engine, name: &str) -> String {
    engine.facts().lexis.quoted(name)
}

/// The expressions of one constraint.
#[derive(Clone, Debug, Default)]
pub(super) struct Terms {
    pub condition: String,
    pub keys: Vec<String>,
}

impl Terms {
    pub(super) fn from_columns(engine: Engine, names: &[String]) -> Terms {
        Terms {
            condition: String::new(),
            keys: names.iter().map(|name| quoted(engine, name)).collect(),
        }
    }

    pub(crate) fn from_index(engine: Engine, table: &TableSchema, index: &Index) -> Terms {
        let key = |column: &IndexColumn| match column.prefix {
            Some(length) => format!("substr({}, 1, {length})", quoted(engine, &column.name)),
            None => quoted(engine, &column.name),
        };
        let keys = match (&index.partial, &index.native) {
            (Some(partial), _) if !partial.keys.is_empty() => partial.keys.clone(),
            (_, Some(native)) => parse_keys(engine, table, native),
            (Some(partial), None) => partial.columns.iter().map(key).collect(),
            (None, None) => index.columns.iter().map(key).collect(),
        };
        let condition = index
            .partial
            .as_ref()
            .map(|partial| partial.condition.clone());
        Terms {
            condition: condition.unwrap_or_default(),
            keys,
        }
    }

    /// Adds the collations and prefix lengths that only the table's own key clause states.
    pub(crate) fn with_table_clause(mut self, engine: Engine, table: &TableSchema) -> Terms {
        for item in table
            .native_ddl
            .iter()
            .flat_map(|ddl| list_items(engine, ddl))
        {
            let tokens = outer_tokens(engine, item);
            let is_named = tokens
                .first()
                .is_some_and(|token| token.is_keyword("constraint"));
            let kind = tokens.get(if is_named { 2 } else { 0 });
            if !kind.is_some_and(|token| token.is_keyword("primary") || token.is_keyword("unique"))
            {
                continue;
            }
            let columns = list_items(engine, item).into_iter().filter_map(|key| {
                let name = outer_tokens(engine, key).first()?.value();
                Some(quoted(engine, &find_column(engine, table, &name)?.name))
            });
            if Vec::from_iter(columns) == self.keys {
                self.keys = parse_keys(engine, table, item);
            }
        }
        self
    }

    /// Returns whether a key is exactly this column.
    pub(super) fn has_key(&self, engine: Engine, column: &Column) -> bool {
        let name = quoted(engine, &column.name);
        self.keys
            .iter()
            .any(|key| engine.facts().names.alike(key, &name))
    }

    /// Returns the columns that the terms read, directly or through generated columns. Each follows
    /// those from which it is generated.
    pub(super) fn columns<'a>(&self, engine: Engine, table: &'a TableSchema) -> Vec<&'a Column> {
        let (mut seen, mut ordered) = (Vec::new(), Vec::new());
        for sql in self.keys.iter().chain([&self.condition]) {
            collect_columns(engine, table, sql, &mut seen, &mut ordered);
        }
        ordered
    }
}

fn collect_columns<'a>(
    engine: Engine,
    table: &'a TableSchema,
    sql: &str,
    seen: &mut Vec<usize>,
    ordered: &mut Vec<&'a Column>,
) {
    for (at, column) in table.columns.iter().enumerate() {
        if !seen.contains(&at) && references_column(sql, engine, &column.name) {
            seen.push(at);
            if let Some(generated) = &column.generated {
                collect_columns(engine, table, &generated.expression, seen, ordered);
            }
            ordered.push(column);
        }
    }
}

pub(super) fn find_column<'a>(
    engine: Engine,
    table: &'a TableSchema,
    name: &str,
) -> Option<&'a Column> {
    table
        .columns
        .iter()
        .find(|column| engine.facts().names.alike(&column.name, name))
}

/// Returns the column with the collation that a dynamically typed engine states only in its DDL.
pub(super) fn with_collation(engine: Engine, table: &TableSchema, column: &Column) -> Column {
    let mut column = column.clone();
    let ddl = table
        .native_ddl
        .as_deref()
        .filter(|_| engine.facts().takes_any_value);
    for item in list_items(engine, ddl.unwrap_or_default()) {
        let tokens = outer_tokens(engine, item);
        if tokens
            .first()
            .is_some_and(|token| token.value() == column.name)
            && let Some(pair) = tokens.windows(2).find(|pair| pair[0].is_keyword("collate"))
        {
            column.collation = Some(pair[1].value());
        }
    }
    column
}

/// Returns the expression for a column that the job does not write, or `None` if evaluating its
/// default could have side effects.
pub(super) fn unwritten_value(column: &Column) -> Option<String> {
    Some(match (&column.generated, &column.default) {
        (Some(generated), _) => generated.expression.clone(),
        (None, None) => "NULL".to_owned(),
        (None, Some(ColumnDefault::CurrentTimestamp { .. })) => "CURRENT_TIMESTAMP".to_owned(),
        (None, Some(ColumnDefault::Literal(text))) if !text.contains('\\') => {
            format!("'{}'", text.replace('\'', "''"))
        }
        (None, Some(ColumnDefault::Expression(sql))) if !sql.contains('(') => sql.clone(),
        (None, Some(_)) => return None,
    })
}

/// Returns the items of the first parenthesized list.
fn list_items(engine: Engine, sql: &str) -> Vec<&str> {
    let list = engine
        .syntax()
        .parenthesized(sql)
        .map_or("", |range| &sql[range]);
    let ranges = engine.syntax().split_top_level(list, &[',']);
    ranges.into_iter().map(|range| &list[range]).collect()
}

fn outer_tokens(engine: Engine, sql: &str) -> Vec<Token<'_>> {
    let tokens = engine.syntax().tokens(sql);
    tokens
        .filter(|token| {
            token.depth == 0 && !matches!(token.kind, TokenKind::Whitespace | TokenKind::Comment)
        })
        .collect()
}

/// Returns the keys of an index definition as expressions, without order and operator class.
fn parse_keys(engine: Engine, table: &TableSchema, definition: &str) -> Vec<String> {
    let parse = |key: &str| {
        let tokens = outer_tokens(engine, key);
        let is_option = |at: &usize| {
            let (before, token) = (&tokens[at - 1], &tokens[*at]);
            let follows_value = before.kind != TokenKind::Symbol || before.is_symbol(')');
            ["asc", "desc", "nulls", "autoincrement"]
                .iter()
                .any(|keyword| token.is_keyword(keyword))
                || (follows_value && token.text.ends_with("_ops"))
        };
        let tokens = &tokens[..(1..tokens.len()).find(is_option).unwrap_or(tokens.len())];
        let (first, last) = (tokens.first()?, tokens.last()?);
        let column =
            find_column(engine, table, &first.value()).map(|column| quoted(engine, &column.name));
        let rest = &key[first.end()..last.end()];
        Some(
            match (column, rest.trim_matches(['(', ')']).parse::<u32>()) {
                (Some(name), _) if rest.is_empty() => name,
                (Some(name), Ok(length)) if rest.starts_with('(') => {
                    format!("substr({name}, 1, {length})")
                }
                _ => key[first.start..last.end()].to_owned(),
            },
        )
    };
    list_items(engine, definition)
        .into_iter()
        .filter_map(parse)
        .collect()
}
