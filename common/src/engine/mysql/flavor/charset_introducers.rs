//! Removes character set introducers from MySQL expressions for a MariaDB target. MySQL prefixes
//! every string literal, as in `_utf8mb4'é'`. MariaDB 10.11 accepts this but stores a different
//! string (`xC3xA9`), or an unparsable expression if the string contains a quote.

use crate::schema::{Column, ColumnDefault, Engine};

/// Removes introducers from a column's default and generation expressions.
pub(crate) fn remove_introducers(column: &mut Column) {
    if let Some(generated) = &mut column.generated {
        generated.expression = without_introducers(&generated.expression);
    }
    if let Some(ColumnDefault::Expression(expression)) = &mut column.default {
        *expression = without_introducers(expression);
    }
}

fn without_introducers(expression: &str) -> String {
    let syntax = Engine::Mysql.syntax();
    let (mut plain, mut rest) = (String::new(), expression);
    while !rest.is_empty() {
        let (word, after) = syntax.split_first(rest);
        let (literal, beyond) = syntax.split_first(after.trim_start());
        let is_quoted = literal.starts_with('\'');
        let Some(charset) = word
            .strip_prefix('_')
            .filter(|_| is_quoted || literal.starts_with("0x"))
        else {
            plain.push_str(word);
            rest = after;
            continue;
        };
        let is_same = charset.starts_with("utf8")
            || (["latin1", "ascii"].contains(&charset) && literal.is_ascii());
        if is_quoted && is_same {
            plain.push_str(literal);
        } else {
            plain.push_str(&format!("convert(binary {literal} using {charset})"));
        }
        rest = beyond;
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::without_introducers;

    #[test]
    fn only_introducers_are_removed() {
        for (given, plain) in [
            ("f(`_a'`,_utf8mb4'é\\' _x''')", "f(`_a'`,'é\\' _x''')"),
            ("json_extract(`j`,_latin1'$.a')", "json_extract(`j`,'$.a')"),
            ("_latin1 0xE9", "convert(binary 0xE9 using latin1)"),
        ] {
            assert_eq!(without_introducers(given), plain);
        }
    }
}
