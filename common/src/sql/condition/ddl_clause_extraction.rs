//! Extracts CHECK constraints, generated column expressions and other clauses from native DDL.

use super::tokens::{ConditionToken, SpannedToken, tokenize_condition};
use crate::engine::type_name_parser::contains_word;
use crate::schema::{CheckConstraint, Engine};

/// Returns the enforced CHECK constraints of a CREATE TABLE statement.
pub fn extract_checks(create: &str, engine: Engine) -> Vec<CheckConstraint> {
    let words = tokenize_condition(create, engine);
    let unenforced = engine.facts().lexis.unenforced;
    let mut found = Vec::new();
    let mut at = 0;
    while at < words.len() {
        let end = if is_keyword_at(&words, at, "check") {
            closing_paren(&words, at + 1)
        } else {
            None
        };
        let Some(end) = end else {
            at += 1;
            continue;
        };
        let rest = create[words[end].end..].trim_start();
        let enforced = !unenforced.is_some_and(|comment| rest.starts_with(comment));
        let enforced = enforced
            && !(is_keyword_at(&words, end + 1, "not")
                && is_keyword_at(&words, end + 2, "enforced"));
        if enforced {
            found.push(CheckConstraint {
                name: constraint_name(&words, at),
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
pub fn extract_generated_expressions(create: &str, engine: Engine) -> Vec<String> {
    let words = tokenize_condition(create, engine);
    // `AS (` cannot be part of a CAST, because no type name starts with a parenthesis.
    let expression = |at: usize| {
        let end = closing_paren(&words, at + 1)?;
        let text = create.get(words[at + 2].start..words[end - 1].end)?;
        Some(text.to_owned())
    };
    let starts = (0..words.len()).filter(|at| is_keyword_at(&words, *at, "as"));
    starts.filter_map(expression).collect()
}

/// Returns whether an expression references the column. String literals, functions and types of the
/// same name do not count.
pub fn references_column(expression: &str, engine: Engine, column: &str) -> bool {
    let words = tokenize_condition(expression, engine);
    let is_symbol = |at: usize, symbol| {
        words
            .get(at)
            .is_some_and(|next| next.word == ConditionToken::Mark(symbol))
    };
    // An unquoted identifier may contain characters at which the lexer splits tokens, so blank out
    // the other tokens and search the remaining text.
    let mut left = expression.to_owned();
    for (at, token) in words.iter().enumerate() {
        let is_other = match &token.word {
            ConditionToken::Name(name) if name.to_lowercase() == column.to_lowercase() => {
                return true;
            }
            ConditionToken::Name(_) | ConditionToken::Text(_) => true,
            ConditionToken::Bare(_) => {
                is_symbol(at + 1, "(") || is_symbol(at.wrapping_sub(1), "::")
            }
            _ => false,
        };
        if is_other {
            let blanks = " ".repeat(token.end - token.start);
            left.replace_range(token.start..token.end, &blanks);
        }
    }
    contains_word(&left, column)
}

/// Returns whether a DDL fragment contains the CHECK keyword.
pub fn has_check_keyword(part: &str, engine: Engine) -> bool {
    let words = tokenize_condition(part, engine);
    (0..words.len()).any(|at| is_keyword_at(&words, at, "check"))
}

/// Returns the predicate that follows WHERE in an index definition.
pub fn where_clause(create: &str, engine: Engine) -> Option<String> {
    let tokens = engine.syntax().tokens(create);
    let keyword = tokens
        .filter(|token| token.depth == 0 && token.is_keyword("where"))
        .last()?;
    Some(create[keyword.end()..].trim().to_owned())
}

/// Returns the text of each key of an index definition, and whether it is descending. Returns `None`
/// unless the index is a B-tree whose keys and predicate alone decide which rows are duplicates.
pub fn index_keys(create: &str, engine: Engine) -> Option<Vec<(&str, bool)>> {
    let create = *engine.syntax().split(create, ";").first()?;
    let words = tokenize_condition(create, engine);
    let open = words
        .iter()
        .position(|token| token.word == ConditionToken::Mark("("))?;
    let close = closing_paren(&words, open)?;
    let is_special = |at| {
        is_keyword_at(&words, at, "exclude")
            || is_keyword_at(&words, at, "distinct")
            || (is_keyword_at(&words, at, "using") && !is_keyword_at(&words, at + 1, "btree"))
    };
    let mut rest = close + 1;
    while is_keyword_at(&words, rest, "include") || is_keyword_at(&words, rest, "with") {
        rest = closing_paren(&words, rest + 1)? + 1;
    }
    if (0..open).any(is_special) || (rest < words.len() && !is_keyword_at(&words, rest, "where")) {
        return None;
    }
    let is_unique = (0..open).any(|at| is_keyword_at(&words, at, "unique"));
    let list = &create[words[open].end..words[close].start];
    let keys = engine
        .syntax()
        .split_top_level(list, &[','])
        .into_iter()
        .map(|range| {
            let key = &list[range];
            let words = tokenize_condition(key, engine);
            let mut last = words.len().checked_sub(1)?;
            if last >= 2 && is_keyword_at(&words, last - 1, "nulls") {
                last -= 2;
            }
            let descending = is_keyword_at(&words, last, "desc");
            last = last.checked_sub(usize::from(
                descending || is_keyword_at(&words, last, "asc"),
            ))?;
            // An ordinary index with such an option exists only for the order that it selects.
            if is_unique {
                last = without_byte_order(&words, last);
            }
            Some((&key[words[0].start..words[last].end], descending))
        });
    keys.collect()
}

/// Returns the last word of a key that precedes a pattern operator class or a bytewise collation.
fn without_byte_order(words: &[SpannedToken], mut last: usize) -> usize {
    let word = |at: usize| &words[at].word;
    if last >= 1
        && matches!(word(last), ConditionToken::Bare(class) if class.ends_with("_pattern_ops"))
    {
        last -= 1;
    }
    if last >= 2
        && is_keyword_at(words, last - 1, "collate")
        && matches!(word(last), ConditionToken::Name(name) if name == "C" || name == "POSIX")
    {
        last -= 2;
    }
    last
}

/// Returns the columns of a condition such as `a IS NOT NULL AND b IS NOT NULL`, or `None` if it has
/// any other form.
pub(crate) fn not_null_columns(condition: &str, engine: Engine) -> Option<Vec<String>> {
    let mut words = tokenize_condition(condition, engine);
    words.retain(|token| !matches!(token.word, ConditionToken::Mark("(" | ")")));
    let column = |test: &[SpannedToken]| {
        let mut keywords = (1..).zip(["is", "not", "null"]);
        let is_test = keywords.all(|(at, keyword)| is_keyword_at(test, at, keyword))
            && (test.len() == 4 || is_keyword_at(test, 4, "and"));
        match &test[0].word {
            ConditionToken::Bare(name) | ConditionToken::Name(name) if is_test => {
                Some(name.clone())
            }
            _ => None,
        }
    };
    words.chunks(5).map(column).collect()
}

/// Rewrites a CREATE INDEX statement, or an ALTER TABLE that adds a key, to apply to `table`.
/// Returns `None` if the statement also uses the old table name as a qualifier.
pub fn retarget_index(create: &str, engine: Engine, table: &str) -> Option<String> {
    let words = tokenize_condition(create, engine);
    let is_dot = |at: usize| {
        words
            .get(at)
            .is_some_and(|one| one.word == ConditionToken::Mark("."))
    };
    let mut at = (0..words.len())
        .find(|at| is_keyword_at(&words, *at, "on") || is_keyword_at(&words, *at, "table"))?
        + 1;
    at += usize::from(is_keyword_at(&words, at, "only"));
    at += 2 * usize::from(is_dot(at + 1));
    let old = words.get(at)?;
    let name = |at: usize| match &words[at].word {
        ConditionToken::Bare(name) | ConditionToken::Name(name) | ConditionToken::Text(name) => {
            Some(name.to_lowercase())
        }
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
pub fn deferred_foreign_keys(create: &str, engine: Engine) -> Vec<bool> {
    let words = tokenize_condition(create, engine);
    let mut found = Vec::new();
    for at in 0..words.len() {
        if is_keyword_at(&words, at, "references") {
            found.push(false);
        }
        let initially =
            is_keyword_at(&words, at, "initially") && is_keyword_at(&words, at + 1, "deferred");
        if let (true, Some(last)) = (initially, found.last_mut()) {
            *last = true;
        }
    }
    found
}

fn is_keyword_at(words: &[SpannedToken], at: usize, bare: &str) -> bool {
    matches!(words.get(at), Some(SpannedToken { word: ConditionToken::Bare(word), .. }) if word == bare)
}

/// Returns the index of the parenthesis that closes the one at `open`.
fn closing_paren(words: &[SpannedToken], open: usize) -> Option<usize> {
    let mut depth = 0;
    for (at, placed) in words.iter().enumerate().skip(open) {
        match placed.word {
            ConditionToken::Mark("(") => depth += 1,
            ConditionToken::Mark(")") => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return (at > open).then_some(at);
        }
    }
    None
}

/// Returns the name in `CONSTRAINT name CHECK`, or an empty string for an unnamed constraint.
fn constraint_name(words: &[SpannedToken], check: usize) -> String {
    let named = check >= 2 && is_keyword_at(words, check - 2, "constraint");
    match words.get(check.wrapping_sub(1)).filter(|_| named) {
        Some(SpannedToken {
            word: ConditionToken::Name(name) | ConditionToken::Bare(name),
            ..
        }) => name.clone(),
        _ => String::new(),
    }
}
