//! Extracts CHECK constraints, generated column expressions and other clauses from native DDL.

use super::words::{Placed, Word, words};
use crate::engine::spelling::mentions;
use crate::schema::{CheckConstraint, Engine};

/// Returns the enforced CHECK constraints of a CREATE TABLE statement.
pub fn checks(create: &str, engine: Engine) -> Vec<CheckConstraint> {
    let words = words(create, engine);
    let unenforced = engine.facts().lexis.unenforced;
    let mut found = Vec::new();
    let mut at = 0;
    while at < words.len() {
        let end = if is(&words, at, "check") {
            closing(&words, at + 1)
        } else {
            None
        };
        let Some(end) = end else {
            at += 1;
            continue;
        };
        let rest = create[words[end].end..].trim_start();
        let enforced = !unenforced.is_some_and(|comment| rest.starts_with(comment));
        let enforced = enforced && !(is(&words, end + 1, "not") && is(&words, end + 2, "enforced"));
        if enforced {
            found.push(CheckConstraint {
                name: name_before(&words, at),
                expression: create[words[at + 1].end..words[end].start]
                    .trim()
                    .to_owned(),
            });
        }
        at = end + 1;
    }
    found
}

/// Returns the generated column expressions of a CREATE TABLE statement, in column order.
pub fn generated(create: &str, engine: Engine) -> Vec<String> {
    let words = words(create, engine);
    // `AS (` cannot be part of a CAST, because no type name starts with a parenthesis.
    let expression = |at: usize| {
        let end = closing(&words, at + 1)?;
        let text = create.get(words[at + 2].start..words[end - 1].end)?;
        Some(text.to_owned())
    };
    let made = (0..words.len()).filter(|at| is(&words, *at, "as"));
    made.filter_map(expression).collect()
}

/// Returns whether an expression references the column. String literals, functions and types of the
/// same name do not count.
pub fn reads(expression: &str, engine: Engine, column: &str) -> bool {
    let words = words(expression, engine);
    let is_mark = |at: usize, mark| {
        words
            .get(at)
            .is_some_and(|one| one.word == Word::Mark(mark))
    };
    // An unquoted identifier may contain characters at which the lexer splits tokens, so blank out
    // the other tokens and search the remaining text.
    let mut left = expression.to_owned();
    for (at, placed) in words.iter().enumerate() {
        let is_other = match &placed.word {
            Word::Name(name) if name.to_lowercase() == column.to_lowercase() => return true,
            Word::Name(_) | Word::Text(_) => true,
            Word::Bare(_) => is_mark(at + 1, "(") || is_mark(at.wrapping_sub(1), "::"),
            _ => false,
        };
        if is_other {
            let blanks = " ".repeat(placed.end - placed.start);
            left.replace_range(placed.start..placed.end, &blanks);
        }
    }
    mentions(&left, column)
}

/// Returns whether a DDL fragment contains the CHECK keyword.
pub fn is_of_check(part: &str, engine: Engine) -> bool {
    let words = words(part, engine);
    (0..words.len()).any(|at| is(&words, at, "check"))
}

/// Returns the predicate that follows WHERE in an index definition.
pub fn where_clause(create: &str, engine: Engine) -> Option<String> {
    let tokens = engine.syntax().tokens(create);
    let keyword = tokens
        .filter(|token| token.depth == 0 && token.is_keyword("where"))
        .last()?;
    Some(create[keyword.end()..].trim().to_owned())
}

/// Rewrites a CREATE INDEX statement, or an ALTER TABLE that adds a key, to apply to `table`.
/// Returns `None` if the statement also uses the old table name as a qualifier.
pub fn index_on(create: &str, engine: Engine, table: &str) -> Option<String> {
    let words = words(create, engine);
    let is_dot = |at: usize| words.get(at).is_some_and(|one| one.word == Word::Mark("."));
    let mut at = (0..words.len()).find(|at| is(&words, *at, "on") || is(&words, *at, "table"))? + 1;
    at += usize::from(is(&words, at, "only"));
    at += 2 * usize::from(is_dot(at + 1));
    let old = words.get(at)?;
    let name = |at: usize| match &words[at].word {
        Word::Bare(name) | Word::Name(name) | Word::Text(name) => Some(name.to_lowercase()),
        _ => None,
    };
    let is_again = |later: usize| is_dot(later + 1) && name(later) == name(at);
    (name(at).is_some() && !(at + 1..words.len()).any(is_again)).then(|| {
        let (before, after) = (&create[..old.start], &create[old.end..]);
        format!("{before}\"{}\"{after}", table.replace('"', "\"\""))
    })
}

/// Returns, for each REFERENCES clause of a CREATE TABLE statement, whether it is INITIALLY
/// DEFERRED.
pub fn deferred(create: &str, engine: Engine) -> Vec<bool> {
    let words = words(create, engine);
    let mut found = Vec::new();
    for at in 0..words.len() {
        if is(&words, at, "references") {
            found.push(false);
        }
        let initially = is(&words, at, "initially") && is(&words, at + 1, "deferred");
        if let (true, Some(last)) = (initially, found.last_mut()) {
            *last = true;
        }
    }
    found
}

fn is(words: &[Placed], at: usize, bare: &str) -> bool {
    matches!(words.get(at), Some(Placed { word: Word::Bare(word), .. }) if word == bare)
}

/// Returns the index of the parenthesis that closes the one at `open`.
fn closing(words: &[Placed], open: usize) -> Option<usize> {
    let mut depth = 0;
    for (at, placed) in words.iter().enumerate().skip(open) {
        match placed.word {
            Word::Mark("(") => depth += 1,
            Word::Mark(")") => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return (at > open).then_some(at);
        }
    }
    None
}

/// Returns the name in `CONSTRAINT name CHECK`, or an empty string for an unnamed constraint.
fn name_before(words: &[Placed], check: usize) -> String {
    let named = check >= 2 && is(words, check - 2, "constraint");
    match words.get(check.wrapping_sub(1)).filter(|_| named) {
        Some(Placed {
            word: Word::Name(name) | Word::Bare(name),
            ..
        }) => name.clone(),
        _ => String::new(),
    }
}
