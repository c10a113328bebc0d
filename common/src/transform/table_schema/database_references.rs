//! Makes the triggers, routines and events of a copy refer to the copy's database. A server that has
//! databases instead of schemas stores their bodies as written, so `shop.stock` would still name the
//! source.
//!
//! A body is rewritten only if every use of the name is certain. Otherwise it is reported and left as it
//! is, because a partly rewritten statement may be invalid.

use crate::engine::type_name_parser::contains_word;
use crate::plan::naming;
use crate::schema::inventory::{Consequence, Item, Reason};
use crate::schema::{Engine, SchemaObject};
use crate::spec::job::JobSpec;
use crate::sql::lexer::{CommentStyle, Syntax, Token, TokenKind};

const KINDS_WITH_BODIES: [&str; 6] = [
    "trigger",
    "function",
    "procedure",
    "event",
    "package",
    "package body",
];

/// Replaces the source's database with the target's in the body of `object`. Returns the item that the
/// user must accept if the body may still name the source.
pub(crate) fn redirect_to_target(object: &mut SchemaObject, spec: &JobSpec) -> Option<Item> {
    if !KINDS_WITH_BODIES.contains(&object.kind.as_str()) {
        return None;
    }
    let (engine, from, to) = database_rename(spec)?;
    let definition = object.statements.last_mut()?;
    let Some(rewritten) = replace_database(engine, definition, &from, &to) else {
        return Some(unredirected_item(object, &format!("database {from}")));
    };
    *definition = rewritten;
    None
}

/// Returns the item for an object whose body may still refer to `original`, such as `database shop`.
pub(super) fn unredirected_item(object: &SchemaObject, original: &str) -> Item {
    let kind = format!("renaming in the body of {}", object.kind);
    let note = format!(
        "{} may still refer to {original}, and so read or change the original instead of the copy",
        object.title()
    );
    Item::omitted(
        &kind,
        &object.name,
        Reason::Unsupported,
        Consequence::Results,
    )
    .with_note(note)
}

/// Returns the engine and the names of the database on both sides, if they differ. A job for several
/// databases keeps their names.
fn database_rename(spec: &JobSpec) -> Option<(Engine, String, String)> {
    let engine = spec.source.engine()?;
    let is_backup = spec.target.is_archive() && spec.moves_rows();
    let has_several = spec.source.databases().is_some() || spec.target.databases().is_some();
    if engine.facts().has_schemas || spec.target.engine()? != engine || is_backup || has_several {
        return None;
    }
    let from = naming::default_schema(&spec.source)?;
    let mapped = naming::schema_in_target(spec, None, engine, engine).ok()?;
    let to = mapped.or_else(|| naming::default_schema(&spec.target))?;
    (from != to).then_some((engine, from, to))
}

/// Returns `sql` with the qualifier `to` instead of `from`, or `None` if the meaning of a use of
/// `from` is uncertain.
fn replace_database(engine: Engine, sql: &str, from: &str, to: &str) -> Option<String> {
    let syntax = Syntax {
        comments: CommentStyle::Versioned(&[]),
        ..engine.syntax()
    };
    let is_significant =
        |token: &Token<'_>| !matches!(token.kind, TokenKind::Whitespace | TokenKind::Comment);
    let tokens = Vec::from_iter(syntax.tokens(sql).filter(is_significant));
    let has_keyword = |keyword| tokens.iter().any(|token| token.is_keyword(keyword));
    let is_at = |at: usize, symbol| tokens.get(at).is_some_and(|token| token.is_symbol(symbol));
    if has_keyword("JAVASCRIPT") {
        return (!sql.contains(&format!("{from}."))).then(|| sql.to_owned());
    }
    // With ANSI_QUOTES, the lexer takes a quoted name for a string.
    let is_named = |at: &usize| {
        let token = &tokens[*at];
        token.value().eq_ignore_ascii_case(from) && !token.text.starts_with('\'')
    };
    let (qualifiers, others): (Vec<usize>, Vec<usize>) = (1..tokens.len())
        .filter(is_named)
        .filter(|at| !is_at(at + 1, '@') && !is_at(at - 1, '@'))
        .partition(|at| is_at(at + 1, '.') && !is_at(at - 1, '.'));
    // `shop.id` is a column if the body also has a table, an alias or a row of that name.
    let may_be_table = !others.is_empty() || ["new", "old"].contains(&&*from.to_lowercase());
    let is_in_string =
        |token: &Token<'_>| token.kind == TokenKind::String && contains_word(token.text, from);
    if has_keyword("EXECUTE") && tokens.iter().any(is_in_string) {
        return None;
    }
    let (mut rewritten, mut copied) = (String::new(), 0);
    for at in qualifiers {
        let token = &tokens[at];
        let is_database = !may_be_table || is_at(at + 3, '.') || is_at(at + 3, '(');
        // Only some servers ignore the case of a database's name.
        if !is_database || token.value() != from {
            return None;
        }
        rewritten += &sql[copied..token.start];
        rewritten += &spell_like(token, to);
        copied = token.end();
    }
    Some(rewritten + &sql[copied..])
}

/// Quotes `name` if it or the replaced `token` needs that, so that a failback restores the original text.
fn spell_like(token: &Token<'_>, name: &str) -> String {
    let is_plain = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    match token.text.chars().next() {
        Some('"') => format!("\"{}\"", name.replace('"', "\"\"")),
        _ if is_plain && !token.is_quoted() => name.to_owned(),
        _ => format!("`{}`", name.replace('`', "``")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_certain_references_are_replaced() {
        let replace = |body, to| replace_database(Engine::Mysql, body, "shop", to);
        for (body, expected) in [
            (
                "DO CALL shop.f(); DELETE t FROM t, `shop`.u",
                "DO CALL copy.f(); DELETE t FROM t, `copy`.u",
            ),
            (
                "DEFINER=`shop`@`%` x SELECT * FROM \"shop\".t",
                "DEFINER=`shop`@`%` x SELECT * FROM \"copy\".t",
            ),
            (
                "SELECT shop.shop.id, shop.f(1) FROM shop",
                "SELECT copy.shop.id, copy.f(1) FROM shop",
            ),
            (
                "SELECT 'shop.t' FROM shop -- shop.t",
                "SELECT 'shop.t' FROM shop -- shop.t",
            ),
        ] {
            assert_eq!(replace(body, "copy").as_deref(), Some(expected));
        }
        for uncertain in [
            "SELECT shop.id FROM t shop",
            "SELECT shop.shop.name FROM shop.shop",
            "DELETE FROM SHOP.t",
            "EXECUTE IMMEDIATE 'DO shop.f()'",
        ] {
            assert_eq!(replace(uncertain, "copy"), None, "{uncertain}");
        }
        assert_eq!(
            replace("CALL shop.f()", "shop-2").as_deref(),
            Some("CALL `shop-2`.f()")
        );
    }
}
