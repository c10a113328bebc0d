//! A part of docs/statements.md: statements, and what becomes of them, as an engine's tests have them.

use std::fmt::Write;

/// What is there before, and (statement, what becomes of it) each.
pub type Group = (&'static str, &'static [(&'static str, &'static str)]);

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/statements.md");
const END: &str = "<!-- end -->\n";

fn table(groups: &[Group]) -> String {
    let mut text = String::new();
    for (before, statements) in groups {
        let made = before.split("; ").filter(|sql| !sql.starts_with("INSERT"));
        let made: Vec<String> = made.map(|sql| format!("`{sql}`")).collect();
        let _ = writeln!(text, "\n{}:\n\n| statement | |\n|---|---|", made.join(", "));
        for (sql, told) in *statements {
            let _ = writeln!(text, "| `{sql}` | {told} |");
        }
    }
    text
}

/// `by` is the file that has them.
pub fn assert_written(by: &str, groups: &[Group]) {
    let page = std::fs::read_to_string(PAGE).expect("the page should exist");
    let begin = format!("<!-- written by worker/tests/{by} -->\n");
    let (before, rest) = page.split_once(&begin).expect("the page should contain the marker for generated tables");
    let (_, after) = rest.split_once(END).expect("its end");
    let wanted = format!("{before}{begin}{}\n{END}{after}", table(groups));
    if std::env::var_os("UPDATE").is_some() {
        return std::fs::write(PAGE, wanted).expect("written");
    }
    assert_eq!(page, wanted, "run this test with UPDATE=1");
}
