//! Normalizes PostgreSQL expressions that change when they are printed, executed and printed again.
//! For example, `status IN ('a', 'b')` and `n BETWEEN 1 AND 5 AND …` are printed differently on the
//! source and on its copy.

use super::ddl_tokens::{Token, tokenize_ddl};

const OPEN: Token<'_> = Token::Sign("(");
const CLOSE: Token<'_> = Token::Sign(")");

/// Rewrites DDL to a form for comparison, which is the same before and after a server executes it.
pub(crate) fn normalize_ddl(text: &str) -> String {
    let mut all = tokenize_ddl(text);
    // Go backward, so that inner expressions are normalized before outer ones.
    for at in (0..all.len()).rev() {
        let rest = all.get(at..).unwrap_or_default();
        if let Some((length, new)) = distribute_array_cast(rest)
            .or_else(|| flatten_first_operand(rest))
            .or_else(|| respell_not_null(rest))
            .or_else(|| unwrap_is_document(&all[..at], rest))
        {
            all.splice(at..at + length, new);
        }
    }
    all.into_iter().map(Token::written).collect()
}

/// Rewrites `(ARRAY[a, b])::t[]` as `ARRAY[(a)::t, (b)::t]`. Returns the number of tokens to
/// replace and their replacement.
fn distribute_array_cast<'a>(all: &[Token<'a>]) -> Option<(usize, Vec<Token<'a>>)> {
    let [OPEN, Token::Name("ARRAY"), Token::Sign("["), ..] = all else {
        return None;
    };
    let (end, commas) = scan_brackets(all, 2, |token| token == Token::Sign(","))?;
    let colon = Token::Sign(":");
    let after = all[end + 1..].strip_prefix(&[CLOSE, colon, colon])?;
    let named = after
        .iter()
        .position(|token| matches!(token, Token::Sign(_)))?;
    after[named..].strip_prefix(&[Token::Sign("["), Token::Sign("]")])?;
    let (mut new, mut from) = (all[1..3].to_vec(), 3);
    for to in commas.into_iter().chain([end]) {
        let blanks = all[from..to]
            .iter()
            .take_while(|one| matches!(one, Token::Blank(_)));
        let (blanks, element) = all[from..to].split_at(blanks.count());
        let cast = [&[CLOSE, colon, colon], &after[..named]].concat();
        new.extend([blanks, &[OPEN], element, &cast, &all[to..=to]].concat());
        from = to + 1;
    }
    Some((all.len() - after.len() + named + 2, new))
}

/// Rewrites `((a AND b) AND c` as `(a AND b AND c`, and likewise for OR.
fn flatten_first_operand<'a>(all: &[Token<'a>]) -> Option<(usize, Vec<Token<'a>>)> {
    let [OPEN, OPEN, ..] = all else {
        return None;
    };
    let (end, operators) =
        scan_brackets(all, 1, |token| matches!(token, Token::Name("AND" | "OR")))?;
    let next = all.get(end + 2)?;
    let is_uniform = !operators.is_empty() && operators.iter().all(|at| all[*at] == *next);
    is_uniform.then(|| (end + 1, all[1..end].to_vec()))
}

/// Rewrites `ADD [CONSTRAINT n] NOT NULL c` in the form of servers before version 18.
fn respell_not_null<'a>(all: &[Token<'a>]) -> Option<(usize, Vec<Token<'a>>)> {
    use Token::Name;
    let ([Name("ADD"), _, Name("CONSTRAINT"), _, _, _, rest @ ..] | [Name("ADD"), _, rest @ ..]) =
        all
    else {
        return None;
    };
    let [Name("NOT"), _, Name("NULL"), _, column, after @ ..] = rest else {
        return None;
    };
    let new = [
        tokenize_ddl("ALTER COLUMN "),
        vec![*column],
        tokenize_ddl(" SET NOT NULL"),
    ];
    Some((all.len() - after.len(), new.concat()))
}

/// Removes the parentheses of `(x IS DOCUMENT)` and `(x) IS DOCUMENT`, which differ between minor
/// releases. Those of a function call, an AND or an OR carry meaning.
fn unwrap_is_document<'a>(
    before: &[Token<'a>],
    all: &[Token<'a>],
) -> Option<(usize, Vec<Token<'a>>)> {
    if all.first() != Some(&OPEN) || matches!(before.last(), Some(Token::Name(_))) {
        return None;
    }
    let (end, operators) =
        scan_brackets(all, 0, |token| matches!(token, Token::Name("AND" | "OR")))?;
    let inner = &all[1..end];
    let is_test = matches!(inner, [.., Token::Name("IS"), _, Token::Name("DOCUMENT")]);
    let is_operand = matches!(
        all[end + 1..],
        [_, Token::Name("IS"), _, Token::Name("DOCUMENT"), ..]
    );
    (operators.is_empty() && (is_test || is_operand)).then(|| (end + 1, inner.to_vec()))
}

/// Returns the index of the bracket that closes the one at `start`, and the indexes of the matching
/// tokens directly inside it.
fn scan_brackets(
    all: &[Token<'_>],
    start: usize,
    predicate: impl Fn(Token<'_>) -> bool,
) -> Option<(usize, Vec<usize>)> {
    let (mut depth, mut found) = (0, Vec::new());
    for (at, token) in all.iter().enumerate().skip(start) {
        match token {
            Token::Sign("(" | "[") => depth += 1,
            Token::Sign(")" | "]") if depth == 1 => return Some((at, found)),
            Token::Sign(")" | "]") => depth -= 1,
            _ if depth == 1 && predicate(*token) => found.push(at),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    #[test]
    fn other_expressions_are_unchanged() {
        for text in [
            "(((a) OR (b)) AND (c))",
            "((a) AND ((b) AND (c)))",
            "'((a AND b) AND c)'",
            "(ARRAY[a, b])::text",
            "((a AND b",
            "(ARRAY[a",
            "NOT (a OR x IS DOCUMENT)",
            "f(x) IS DOCUMENT",
        ] {
            assert_eq!(super::normalize_ddl(text), text);
        }
    }
}
