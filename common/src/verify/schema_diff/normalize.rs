//! Normalizes DDL, identifiers and type names, so that equivalent notations compare as equal.

use crate::schema::{Column, Engine, TableSchema};

/// Maximum number of DDL lines shown in a difference.
const LINES_SHOWN_MAX: usize = 5;

/// Normalizes white space and removes clauses that a server may print or omit without changing the
/// meaning.
pub fn normalize_sql(text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();
    let mut kept = Vec::with_capacity(words.len());
    let mut at = 0;
    while let Some(word) = words.get(at) {
        let needless = Engine::ALL.map(|engine| engine.dialect().needless_words(&words[at..]));
        let needless = needless.into_iter().max().unwrap_or(0);
        if needless == 0 {
            kept.push(*word);
        }
        at += needless.max(1);
    }
    let settled = |text, engine: &Engine| engine.dialect().settled(text);
    Engine::ALL.iter().fold(kept.join(" "), settled)
}

/// Returns a table's native DDL with its name unquoted, since a server may add quotes when it
/// renames a table.
pub fn ddl_with_unquoted_name(table: &TableSchema) -> Option<String> {
    let (name, definition) = (&table.name, table.native_ddl.as_ref()?);
    let quoted = ["\"\"", "``", "[]"].map(|marks| format!("{}{name}{}", &marks[..1], &marks[1..]));
    let rest = definition.strip_prefix("CREATE TABLE ");
    let rest = rest.and_then(|rest| quoted.iter().find_map(|name| rest.strip_prefix(name)));
    Some(rest.map_or_else(
        || definition.clone(),
        |rest| format!("CREATE TABLE {name}{rest}"),
    ))
}

/// Returns the lines that occur only in `one` and those that occur only in `two`.
pub fn differing_lines(one: &str, two: &str) -> (String, String) {
    let lines = |text: &str| -> Vec<String> {
        let lines = text
            .lines()
            .map(|line| normalize_sql(line.trim_end_matches([',', ';'])));
        lines.filter(|line| !line.is_empty()).collect()
    };
    let (one, two) = (lines(one), lines(two));
    let only = |these: &[String], others: &[String]| {
        let only = these.iter().filter(|line| !others.contains(line));
        let only: Vec<&str> = only.map(String::as_str).take(LINES_SHOWN_MAX).collect();
        only.join("\n")
    };
    (only(&one, &two), only(&two, &one))
}

/// Returns whether two names are equal under the engine's case rules.
pub fn same_name(engine: Engine, one: &str, two: &str) -> bool {
    engine.facts().names.alike(one, two)
}

pub fn same_names(engine: Engine, one: &[String], two: &[String]) -> bool {
    let mut pairs = one.iter().zip(two);
    one.len() == two.len() && pairs.all(|(one, two)| same_name(engine, one, two))
}

/// Returns whether two columns have the same type. Unless both sides are the same flavor (`alike`),
/// equal canonical types also match, since a server may report a synonym.
pub fn same_type(alike: bool, one: &Column, two: &Column) -> bool {
    let name = |column: &Column| {
        let lower = normalize_sql(&column.native_type).to_lowercase();
        lower.replace(", ", ",").replace(" (", "(")
    };
    let named_alike = name(one) == name(two);
    if alike {
        named_alike
    } else {
        named_alike || one.canonical == two.canonical
    }
}
