//! Normalizes DDL, identifiers and type names, so that equivalent notations compare as equal.

use crate::schema::{Column, Engine, TableSchema};

/// Maximum number of DDL lines shown in a difference.
const LINES_SHOWN_MAX: usize = 5;

/// Normalizes white space and removes clauses that a server may print or omit without changing the
/// meaning.
pub(crate) fn normalize_sql(text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();
    let mut retained = Vec::with_capacity(words.len());
    let mut at = 0;
    while let Some(word) = words.get(at) {
        let needless = Engine::ALL.map(|engine| engine.dialect().needless_words(&words[at..]));
        let needless = needless.into_iter().max().unwrap_or(0);
        if needless == 0 {
            retained.push(*word);
        }
        at += needless.max(1);
    }
    let settled = |text, engine: &Engine| engine.dialect().settled(text);
    Engine::ALL.iter().fold(retained.join(" "), settled)
}

/// Returns a table's native DDL with its name unquoted, since a server may add quotes when it
/// renames a table.
pub(crate) fn ddl_with_unquoted_name(table: &TableSchema) -> Option<String> {
    let (name, definition) = (&table.name, table.native_ddl.as_ref()?);
    let quoted =
        ["\"\"", "``", "[]"].map(|quotes| format!("{}{name}{}", &quotes[..1], &quotes[1..]));
    let rest = definition.strip_prefix("CREATE TABLE ");
    let rest = rest.and_then(|rest| quoted.iter().find_map(|name| rest.strip_prefix(name)));
    Some(rest.map_or_else(
        || definition.clone(),
        |rest| format!("CREATE TABLE {name}{rest}"),
    ))
}

/// Returns the clauses of CREATE SEQUENCE that determine its further values. The limits imply the
/// data type, which not every server version prints.
pub(crate) fn sequence_limits(create: &str) -> String {
    let create = create.to_ascii_uppercase();
    let words = Vec::from_iter(create.split_whitespace());
    let clauses = (0..words.len()).filter_map(|start| match &words[start..] {
        ["INCREMENT", "BY", step, ..] => Some(format!("INCREMENT BY {step}")),
        [limit @ ("MINVALUE" | "MAXVALUE"), value, ..] => Some(format!("{limit} {value}")),
        ["CYCLE", ..] => Some("CYCLE".to_owned()),
        _ => None,
    });
    Vec::from_iter(clauses).join(" ")
}

/// Returns the lines that occur only in `left` and those that occur only in `right`.
pub(crate) fn differing_lines(left: &str, right: &str) -> (String, String) {
    let lines = |text: &str| -> Vec<String> {
        let lines = text
            .lines()
            .map(|line| normalize_sql(line.trim_end_matches([',', ';'])));
        lines.filter(|line| !line.is_empty()).collect()
    };
    let (left, right) = (lines(left), lines(right));
    let only = |these: &[String], others: &[String]| {
        let only = these.iter().filter(|line| !others.contains(line));
        let only: Vec<&str> = only.map(String::as_str).take(LINES_SHOWN_MAX).collect();
        only.join("\n")
    };
    (only(&left, &right), only(&right, &left))
}

/// Returns whether two names are equal under the engine's case rules.
pub(super) fn same_name(engine: Engine, one: &str, two: &str) -> bool {
    engine.facts().names.alike(one, two)
}

pub(crate) fn same_names(engine: Engine, left: &[String], right: &[String]) -> bool {
    let mut pairs = left.iter().zip(right);
    left.len() == right.len() && pairs.all(|(left, right)| same_name(engine, left, right))
}

/// Returns whether two columns have the same type. Unless both sides are the same flavor (`same_flavor`),
/// equal canonical types also match, since a server may report a synonym.
pub(crate) fn same_type(same_flavor: bool, left: &Column, right: &Column) -> bool {
    let name = |column: &Column| {
        let lower = normalize_sql(&column.native_type).to_lowercase();
        lower.replace(", ", ",").replace(" (", "(")
    };
    let names_match = name(left) == name(right);
    if same_flavor {
        names_match
    } else {
        // A catalog qualifies the type of an extension in another schema.
        let is_qualified = name(right).ends_with(&format!(".{}", name(left)));
        names_match || is_qualified || left.canonical == right.canonical
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sequence_is_compared_without_its_start_and_cache() {
        let create = "CREATE SEQUENCE s AS smallint START WITH 5 INCREMENT BY 2 MINVALUE 1 MAXVALUE 32767 CACHE 9 CYCLE";
        assert_eq!(
            sequence_limits(create),
            "INCREMENT BY 2 MINVALUE 1 MAXVALUE 32767 CYCLE"
        );
    }
}
