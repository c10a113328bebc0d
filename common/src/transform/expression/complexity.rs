//! Measures an expression before it is parsed, because the parser overflows the stack on long operator chains.
//!
//! Comments and literals must end exactly where CEL's lexer ends them. Otherwise a quote could hide tokens.

const DELIMITERS: [&str; 5] = ["'''", "\"\"\"", "'", "\"", "`"];

/// The number of tokens other than commas, and the deepest nesting of brackets, conditionals and unary operators.
/// The constants in `x in [a, b]` count as one token, because they add no recursion.
pub(super) fn measure(text: &str) -> (usize, usize) {
    let (mut tokens, mut depth, mut deepest) = (0, 0usize, 0);
    let (mut rest, mut previous) = (text, ' ');
    let (mut follows_in, mut is_in_list, mut follows_comma) = (false, false, false);
    while let Some(first) = rest.chars().next() {
        if rest.starts_with("//") {
            rest = rest.split_once('\n').map_or("", |(_, after)| after);
            continue;
        }
        if !first.is_whitespace() {
            let is_constant =
                is_in_list && follows_comma && matches!(first, '0'..='9' | '"' | '\'');
            tokens += usize::from(first != ',' && !is_constant);
            is_in_list = match first {
                '[' => follows_in,
                ']' => false,
                _ => is_in_list,
            };
            (follows_in, follows_comma) = (rest.starts_with("in "), first == ',');
        }
        match first {
            '(' | '[' | '{' | '?' => depth += 1,
            '!' | '-' if matches!(previous, '!' | '-') => depth += 1,
            ')' | ']' | '}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        (previous, deepest) = (first, deepest.max(depth));
        let after_word = rest.trim_start_matches(|c: char| c.is_alphanumeric() || c == '_');
        let word = rest[..rest.len() - after_word.len()].to_ascii_lowercase();
        let delimiter = DELIMITERS
            .into_iter()
            .find(|quote| after_word.starts_with(quote));
        rest = match (word.as_str(), delimiter) {
            ("", None) => &rest[first.len_utf8()..],
            (_, None) | ("in", _) => after_word,
            ("" | "b", Some(delimiter)) => skip_literal(after_word, delimiter, delimiter != "`"),
            ("r" | "rb" | "br", Some(delimiter)) => skip_literal(after_word, delimiter, false),
            // A syntax error. The parser recovers somewhere in the rest, so assume the worst.
            (_, Some(_)) => return (tokens + rest.len(), deepest),
        };
    }
    (tokens, deepest)
}

/// Returns the remainder of `text` after its leading literal.
fn skip_literal<'a>(text: &'a str, delimiter: &str, has_escapes: bool) -> &'a str {
    let mut chars = text[delimiter.len()..].chars();
    loop {
        if let Some(after) = chars.as_str().strip_prefix(delimiter) {
            return after;
        }
        match chars.next() {
            None => return "",
            Some('\\') if has_escapes => {
                chars.next();
            }
            Some(_) => {}
        }
    }
}
