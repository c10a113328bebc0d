//! LIKE with a constant pattern. The engines differ in case sensitivity and in the default escape
//! character.

use std::collections::BTreeSet;

use sqlparser::ast::Expr;

use super::context::Context;
use super::value::{Kind, Value};
use super::{Result, unsupported};
use crate::engine::sql_dialect::Operation;

impl<'a> Context<'a> {
    pub(super) fn like(
        &mut self,
        operand: &'a Expr,
        pattern: &'a Expr,
        escape: Option<&'a Expr>,
        ignores_case: bool,
    ) -> Result<Value> {
        let (operand, pattern) = (self.operand(operand)?, self.operand(pattern)?);
        let Some(mut pattern) = pattern.as_text().map(str::to_owned) else {
            return unsupported("LIKE with a pattern that is not a constant");
        };
        let escape = match escape {
            None => (!self.source.ascii_case_only).then_some('\\'),
            Some(escape) => match self.expr(escape)?.as_text().map(str::parse::<char>) {
                Some(Ok(c)) if c.is_ascii_punctuation() && !"%_".contains(c) => Some(c),
                _ => return unsupported(format!("ESCAPE {escape}")),
            },
        };
        let mut text = self.convert(&operand, Kind::Text)?;
        self.require_exact(&text);
        if self.source.ascii_case_only {
            pattern.make_ascii_lowercase();
            text = self.fold_letters(text, &pattern)?;
        } else if ignores_case
            || self
                .source_collation(std::slice::from_ref(&text))
                .is_insensitive
        {
            let mut operands = [text, self.string(&pattern)?];
            if !self.fold_case(&mut operands, false)? {
                self.collation_caveat();
                operands[0] = self.build("lower({0})", &[&operands[0]], Kind::Text)?;
            }
            pattern = pattern.to_lowercase();
            [text, _] = operands;
        }
        self.collate_binary(std::slice::from_mut(&mut text), false)?;
        let Some(pattern) = rewrite_pattern(&pattern, escape, self.target.matches_globs) else {
            return unsupported("a LIKE pattern that ends with its escape character");
        };
        self.apply(
            Operation::Match,
            &[&text, &self.string(&pattern)?],
            Kind::Boolean,
        )
    }

    /// Converts at least the ASCII letters of `pattern` to lower case, and no non-ASCII letter.
    fn fold_letters(&mut self, mut text: Value, pattern: &str) -> Result<Value> {
        let letters: BTreeSet<char> = pattern.chars().filter(char::is_ascii_lowercase).collect();
        if let (Ok(template), false) = (self.template(Operation::AsciiLower), letters.is_empty()) {
            return self.build(template, &[&text], Kind::Text);
        }
        for letter in letters {
            let template = format!(
                "replace({{0}}, '{}', '{letter}')",
                letter.to_ascii_uppercase()
            );
            text = self.build(&template, &[&text], Kind::Text)?;
        }
        Ok(text)
    }
}

/// Rewrites a LIKE pattern for [`Operation::Match`].
fn rewrite_pattern(pattern: &str, escape: Option<char>, as_glob: bool) -> Option<String> {
    let (mut rewritten, mut chars) = (String::new(), pattern.chars());
    while let Some(c) = chars.next() {
        let is_escaped = Some(c) == escape;
        let c = if is_escaped { chars.next()? } else { c };
        match (c, is_escaped, as_glob) {
            ('%', false, true) => rewritten.push('*'),
            ('_', false, true) => rewritten.push('?'),
            ('*' | '?' | '[', _, true) => rewritten.extend(['[', c, ']']),
            ('%' | '_', true, false) | ('!', _, false) => rewritten.extend(['!', c]),
            _ => rewritten.push(c),
        }
    }
    Some(rewritten)
}
