//! When two spellings are one.

use crate::schema::{Column, Engine, TableSchema};

/// Lines of a definition that a difference shows.
const LINES_SHOWN_MAX: usize = 5;

/// White space makes no difference, nor do words that an engine prints or leaves out as it likes.
pub fn plain(text: &str) -> String {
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

/// A table's own definition without quotes around its name: a server may write them when it renames a table.
pub fn definition(table: &TableSchema) -> Option<String> {
    let (name, definition) = (&table.name, table.native_ddl.as_ref()?);
    let quoted = ["\"\"", "``", "[]"].map(|marks| format!("{}{name}{}", &marks[..1], &marks[1..]));
    let rest = definition.strip_prefix("CREATE TABLE ");
    let rest = rest.and_then(|rest| quoted.iter().find_map(|name| rest.strip_prefix(name)));
    Some(rest.map_or_else(
        || definition.clone(),
        |rest| format!("CREATE TABLE {name}{rest}"),
    ))
}

/// The lines that only one of them has.
pub fn lines_apart(one: &str, two: &str) -> (String, String) {
    let lines = |text: &str| -> Vec<String> {
        let lines = text
            .lines()
            .map(|line| plain(line.trim_end_matches([',', ';'])));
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

/// A server may keep names in lower case, or not tell cases apart.
pub fn same_name(engine: Engine, one: &str, two: &str) -> bool {
    engine.facts().names.alike(one, two)
}

pub fn same_names(engine: Engine, one: &[String], two: &[String]) -> bool {
    let mut pairs = one.iter().zip(two);
    one.len() == two.len() && pairs.all(|(one, two)| same_name(engine, one, two))
}

/// Between others than databases of one flavour (`alike`), a type is as planned if its name is, or what
/// it holds: the server may give its own word for what it was told.
pub fn same_type(alike: bool, one: &Column, two: &Column) -> bool {
    let name = |column: &Column| {
        let lower = plain(&column.native_type).to_lowercase();
        lower.replace(", ", ",").replace(" (", "(")
    };
    let named_alike = name(one) == name(two);
    if alike {
        named_alike
    } else {
        named_alike || one.canonical == two.canonical
    }
}
