//! Parses catalog SQL within limits. The parser builds a chain of operators in a loop, but the
//! resulting tree is cloned and dropped recursively, so its height is checked on the tokens first.

use sqlparser::ast::{Expr, Ident, Query};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, Tokenizer};

use super::{Result, Untranslatable, refuse, unsupported};
use crate::engine::sql_dialect::Typing;
use crate::schema::Engine;

const INPUT_BYTES_MAX: usize = 256 << 10;
const TREE_HEIGHT_MAX: usize = 500;
/// The catalogs enclose every join in parentheses, and MySQL allows 61 tables in a join.
pub(crate) const NESTING_MAX: usize = 80;

pub(super) struct ParsedView {
    /// The explicit column names, if any.
    pub columns: Vec<String>,
    pub query: Box<Query>,
    pub has_check_option: bool,
}

pub(crate) fn too_complex<T>() -> Result<T> {
    refuse("it is too long or too deeply nested to translate")
}

fn syntax_error(error: impl Into<ParserError>) -> Untranslatable {
    let detail = match error.into() {
        ParserError::TokenizerError(detail) | ParserError::ParserError(detail) => detail,
        ParserError::RecursionLimitExceeded => "too deeply nested".to_owned(),
    };
    Untranslatable::Unsupported(format!("its syntax is not supported ({detail:.120})"))
}

/// Returns the name that an identifier denotes.
pub(super) fn name(ident: &Ident, engine: Engine) -> String {
    match (ident.quote_style, engine.sql_dialect().semantics().typing) {
        (None, Typing::Strict) => ident.value.to_ascii_lowercase(),
        _ => ident.value.clone(),
    }
}

pub(super) fn expression(sql: &str, engine: Engine) -> Result<Expr> {
    let mut parser = parser(sql, engine)?;
    let expr = parser.parse_expr().map_err(syntax_error)?;
    parser.expect_token(&Token::EOF).map_err(syntax_error)?;
    Ok(expr)
}

pub(super) fn view(sql: &str, engine: Engine) -> Result<ParsedView> {
    let mut header = engine.syntax().tokens(sql);
    let Some(kind) =
        header.find(|token| token.is_keyword("view") || token.is_keyword("materialized"))
    else {
        return refuse("its definition is not a CREATE VIEW statement");
    };
    if !kind.is_keyword("view") {
        return unsupported("a materialized view");
    }
    let mut parser = parser(&sql[kind.end()..], engine)?;
    let _ = parser.parse_keywords(&[Keyword::IF, Keyword::NOT, Keyword::EXISTS]);
    parser.parse_object_name(false).map_err(syntax_error)?;
    let mut columns = Vec::new();
    if parser.consume_token(&Token::LParen) {
        columns = parser
            .parse_comma_separated(Parser::parse_identifier)
            .map_err(syntax_error)?;
        parser.expect_token(&Token::RParen).map_err(syntax_error)?;
    }
    let options = parser.parse_options(Keyword::WITH).map_err(syntax_error)?;
    if let Some(option) = options
        .iter()
        .find(|option| !option.to_string().starts_with("check_option"))
    {
        return unsupported(format!("the view option {option}"));
    }
    parser.expect_keyword(Keyword::AS).map_err(syntax_error)?;
    let query = parser.parse_query().map_err(syntax_error)?;
    let has_clause = parser.parse_keyword(Keyword::WITH);
    if has_clause {
        let _ = parser.parse_one_of_keywords(&[Keyword::CASCADED, Keyword::LOCAL]);
        parser
            .expect_keywords(&[Keyword::CHECK, Keyword::OPTION])
            .map_err(syntax_error)?;
    }
    let _ = parser.consume_token(&Token::SemiColon);
    parser.expect_token(&Token::EOF).map_err(syntax_error)?;
    Ok(ParsedView {
        columns: columns.iter().map(|column| name(column, engine)).collect(),
        query,
        has_check_option: has_clause || !options.is_empty(),
    })
}

fn parser(sql: &str, engine: Engine) -> Result<Parser<'static>> {
    if sql.len() > INPUT_BYTES_MAX {
        return too_complex();
    }
    let dialect = engine.sql_dialect();
    let (mut tokens, mut previous) = (Vec::new(), Token::EOF);
    for token in Tokenizer::new(dialect.grammar(), sql)
        .tokenize()
        .map_err(syntax_error)?
    {
        match dialect.normalize_token(token.clone(), &previous) {
            Some(normalized) => tokens.extend(normalized),
            None => return unsupported(format!("the operator {token}")),
        }
        if !matches!(token, Token::Whitespace(_)) {
            previous = token;
        }
    }
    if tree_height(&tokens).is_none_or(|height| height > TREE_HEIGHT_MAX) {
        return too_complex();
    }
    let parser = Parser::new(dialect.grammar()).with_recursion_limit(NESTING_MAX);
    Ok(parser.with_tokens(tokens))
}

/// The tokens between a pair of parentheses.
#[derive(Default)]
struct Group {
    /// Operators and keywords since the last comma.
    operators: usize,
    /// Set operators, whose chain continues past commas.
    set_operators: usize,
    longest_chain: usize,
    highest_child: usize,
}

impl Group {
    fn height(&self) -> usize {
        1 + self.longest_chain.max(self.operators) + self.set_operators + self.highest_child
    }
}

/// Returns an upper bound for the height of the syntax tree, or `None` if it is nested too deeply.
fn tree_height(tokens: &[Token]) -> Option<usize> {
    let (mut group, mut enclosing) = (Group::default(), Vec::new());
    for token in tokens {
        match token {
            Token::LParen | Token::LBracket | Token::LBrace => {
                if enclosing.len() == NESTING_MAX {
                    return None;
                }
                group.operators += usize::from(*token != Token::LParen);
                enclosing.push(std::mem::take(&mut group));
            }
            Token::RParen | Token::RBracket | Token::RBrace => {
                if let Some(parent) = enclosing.pop() {
                    let child = std::mem::replace(&mut group, parent);
                    group.highest_child = group.highest_child.max(child.height());
                }
            }
            Token::Comma => {
                group.longest_chain = group
                    .longest_chain
                    .max(std::mem::take(&mut group.operators))
            }
            Token::Word(word) => match word.keyword {
                Keyword::NoKeyword | Keyword::WHEN | Keyword::THEN => {}
                Keyword::UNION | Keyword::EXCEPT | Keyword::INTERSECT | Keyword::MINUS => {
                    group.set_operators += 1
                }
                _ => group.operators += 1,
            },
            Token::Whitespace(_)
            | Token::Period
            | Token::Number(..)
            | Token::SingleQuotedString(_) => {}
            _ => group.operators += 1,
        }
    }
    Some(group.height() + enclosing.iter().map(Group::height).sum::<usize>())
}
