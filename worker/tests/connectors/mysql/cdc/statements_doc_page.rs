//! Generates the MySQL and MariaDB section of docs/reference/ddl-statements.md from
//! `statements.txt`. Separate tests verify the listed effects on real servers.

use std::fmt::Write;

use super::statement_effects::parse_cases;

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../docs/reference/ddl-statements.md"
);
const BEGIN: &str =
    "<!-- written by worker/tests/connectors/mysql/cdc/statements_doc_page.rs -->\n";
const END: &str = "<!-- end -->\n";

/// Returns the page's label for an effect.
fn effect_label(effect: &str) -> String {
    let (effect, outcome) = effect.split_once(": ").unwrap_or((effect, ""));
    match (effect, outcome) {
        ("changes", _) => "applied".to_owned(),
        ("truncated", _) => "truncated".to_owned(),
        ("-", _) => "n/a".to_owned(),
        ("nothing", "") => "ignored".to_owned(),
        (_, "") => "**new table**".to_owned(),
        (_, "in place" | "dropped") => outcome.to_owned(),
        _ if effect.contains('+') => format!("**{outcome}**, **new table**"),
        _ => format!("**{outcome}**"),
    }
}

fn render_tables() -> String {
    let (mut text, mut last) = (String::new(), "");
    for (before, sql, effect) in parse_cases() {
        if before != last {
            last = before;
            let tables = before.split("; ").filter(|sql| sql.starts_with("CREATE"));
            let tables: Vec<String> = tables.map(|sql| format!("`{sql}`")).collect();
            let tables = tables.join(", ");
            let _ = writeln!(
                text,
                "\n{tables}:\n\n| Statement | MariaDB | MySQL |\n|---|---|---|"
            );
        }
        let [mariadb, mysql] = effect.map(effect_label);
        let _ = writeln!(text, "| `{sql}` | {mariadb} | {mysql} |");
    }
    text
}

#[test]
fn ddl_statements_page_is_up_to_date() {
    let page = std::fs::read_to_string(PAGE).expect("the page should exist");
    let (before, rest) = page
        .split_once(BEGIN)
        .expect("the page should contain the marker for generated tables");
    let (_, after) = rest
        .split_once(END)
        .expect("the page should contain the end marker");
    let expected = format!("{before}{BEGIN}{}\n{END}{after}", render_tables());
    if std::env::var_os("UPDATE").is_some() {
        return std::fs::write(PAGE, expected).expect("written");
    }
    assert_eq!(page, expected, "run this test with UPDATE=1");
}
