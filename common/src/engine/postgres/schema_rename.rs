//! Renames schemas in native PostgreSQL DDL. A schema name is recognized before a dot or after the
//! keyword SCHEMA. Function bodies are never modified.

use std::collections::BTreeMap;

use super::ddl_tokens::{Token, for_each_sql_fragment, tokenize_ddl};
use crate::base::error_code::{Code, Failure};
use crate::engine::RenameOutcome;
use crate::schema::{SchemaObject, TableSchema};
use crate::sql::lexer::Syntax;

/// Maps source schema names to target schema names.
type SchemaRenames = BTreeMap<String, String>;

/// Keywords after which `a.b` means schema and object, never table and column.
const KEYWORDS_BEFORE_SCHEMA: [&str; 19] = [
    "from",
    "join",
    "only",
    "on",
    "table",
    "view",
    "into",
    "update",
    "references",
    "sequence",
    "function",
    "procedure",
    "type",
    "domain",
    "collate",
    "index",
    "trigger",
    "by",
    "exists",
];
/// Keywords that the server quotes when they are used as identifiers.
const KEYWORDS: &str = " all analyse analyze and any array as asc asymmetric authorization between bigint binary bit \
    boolean both case cast char character check coalesce collate collation column concurrently constraint create \
    cross current_catalog current_date current_role current_schema current_time current_timestamp current_user dec \
    decimal default deferrable desc distinct do else end except exists extract false fetch float for foreign freeze \
    from full grant greatest group grouping having ilike in initially inner inout int integer intersect interval into \
    is isnull join json json_array json_arrayagg json_exists json_object json_objectagg json_query json_scalar \
    json_serialize json_table json_value lateral leading least left like limit localtime localtimestamp merge_action \
    national natural nchar none normalize not notnull null nullif numeric offset on only or order out outer overlaps \
    overlay placing position precision primary real references returning right row select session_user setof similar \
    smallint some substring symmetric system_user table tablesample then time timestamp to trailing treat trim true \
    union unique user using values varchar variadic verbose when where window with xmlattributes xmlconcat \
    xmlelement xmlexists xmlforest xmlnamespaces xmlparse xmlpi xmlroot xmlserialize xmltable ";
/// Functions whose first argument names a relation.
const NAME_ARGUMENT_FUNCTIONS: [&str; 4] = ["setval", "nextval", "to_regclass", "to_regprocedure"];
/// Object identifier types, whose literals may be schema-qualified names.
const OID_ALIAS_TYPES: [&str; 8] = [
    "regclass",
    "regcollation",
    "regconfig",
    "regdictionary",
    "regoper",
    "regproc",
    "regprocedure",
    "regtype",
];

/// Removes the quotes from an identifier.
fn unquote_identifier(name: &str) -> String {
    if name.starts_with('"') {
        Syntax::STANDARD.unquote(name)
    } else {
        name.to_owned()
    }
}

/// Quotes an identifier only if the server would, because source and target DDL are later compared
/// as text.
fn quote_if_needed(name: &str) -> String {
    let begins = name.starts_with(|c: char| c.is_ascii_lowercase() || c == '_');
    let rest = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    let is_keyword = KEYWORDS.contains(&format!(" {name} "));
    if begins && name.chars().all(rest) && !is_keyword {
        name.to_owned()
    } else {
        format!("\"{}\"", name.replace('"', "\"\""))
    }
}

/// Returns the SQL with its schemas renamed, or `None` if a qualifier could be either a schema or a
/// table of the same name.
fn rename_in_sql(text: &str, renames: &SchemaRenames) -> Option<String> {
    let tokens = tokenize_ddl(text);
    // Only queries use a bare table name as a qualifier.
    let is_query = tokens.iter().any(|token| token.is_word(&["select"]));
    let symbol = |at: Option<usize>, symbol: &str| {
        at.and_then(|at| tokens.get(at)) == Some(&Token::Sign(symbol))
    };
    let names_other = |name: &str| {
        let same = |(at, token): (usize, &Token<'_>)| {
            matches!(token, Token::Name(other) if unquote_identifier(other) == name)
                && !symbol(Some(at + 1), ".")
                && !follows_keyword(&tokens, at, &["schema"])
        };
        tokens.iter().enumerate().any(same)
    };
    let mut out = String::with_capacity(text.len());
    for (at, token) in tokens.iter().enumerate() {
        let new = match token {
            Token::Name(name) => renames.get(&unquote_identifier(name)),
            Token::Text(inner) if is_object_literal(&tokens, at) => {
                let inner = Syntax::STANDARD.first_token(inner)?.value();
                out.push_str(&format!(
                    "'{}'",
                    rename_in_sql(&inner, renames)?.replace('\'', "''")
                ));
                continue;
            }
            Token::Text(inner) if is_in_search_path(&tokens, at) => {
                out.push_str(&rename_in_literal(inner, renames, false));
                continue;
            }
            Token::Text(inner) if is_schema_literal(&tokens, at) => {
                out.push_str(&rename_in_literal(inner, renames, true));
                continue;
            }
            _ => None,
        };
        let within = symbol(at.checked_sub(1), ".");
        let is_qualifier = symbol(Some(at + 1), ".") && !within;
        let is_schema = follows_keyword(&tokens, at, &["schema"])
            || is_created_schema(&tokens, at)
            || (new.is_some() && is_in_search_path(&tokens, at));
        match new.filter(|_| is_qualifier || is_schema) {
            None => out.push_str(token.written()),
            Some(new) => {
                let name = unquote_identifier(token.written());
                if is_query && !is_schema && names_other(&name) && !must_be_schema(&tokens, at) {
                    return None;
                }
                out.push_str(&quote_if_needed(new));
            }
        }
    }
    Some(out)
}

/// Returns the last non-whitespace token before `at`, with its index.
fn previous_token<'a>(tokens: &[Token<'a>], at: usize) -> Option<(usize, Token<'a>)> {
    let earlier = tokens[..at].iter().enumerate().rev();
    let mut non_blank = earlier.filter(|(_, token)| !matches!(token, Token::Blank(_)));
    non_blank.next().map(|(at, token)| (at, *token))
}

fn follows_keyword(tokens: &[Token<'_>], at: usize, words: &[&str]) -> bool {
    previous_token(tokens, at).is_some_and(|(_, token)| token.is_word(words))
}

/// Returns whether the token is the name in `CREATE SCHEMA IF NOT EXISTS name`.
fn is_created_schema(tokens: &[Token<'_>], at: usize) -> bool {
    let words = ["exists", "not", "if", "schema"];
    let mut position = at;
    words.iter().all(|word| {
        let found = previous_token(tokens, position).filter(|(_, token)| token.is_word(&[word]));
        position = found.map_or(0, |(at, _)| at);
        found.is_some()
    })
}

/// Returns whether the token is a list element in `SET search_path TO a, 'b'`.
fn is_in_search_path(tokens: &[Token<'_>], at: usize) -> bool {
    let mut position = at;
    while let Some((earlier, token)) = previous_token(tokens, position) {
        if token != Token::Sign(",") {
            let sets = token == Token::Sign("=") || token.is_word(&["to"]);
            return sets && follows_keyword(tokens, earlier, &["search_path"]);
        }
        let Some((element, _)) = previous_token(tokens, earlier) else {
            return false;
        };
        position = element;
    }
    false
}

/// Returns whether the token is the argument of `to_regnamespace('name')`.
fn is_schema_literal(tokens: &[Token<'_>], at: usize) -> bool {
    let open = previous_token(tokens, at).filter(|(_, token)| *token == Token::Sign("("));
    open.is_some_and(|(open, _)| follows_keyword(tokens, open, &["to_regnamespace"]))
}

/// Renames the schema in a string literal. If `is_sql`, the content is a possibly quoted
/// identifier; otherwise it is a raw name, as in a search path.
fn rename_in_literal(text: &str, moves: &SchemaRenames, is_sql: bool) -> String {
    let inner = Syntax::STANDARD.unquote(text);
    let name = if is_sql {
        unquote_identifier(&inner)
    } else {
        inner.clone()
    };
    let new = moves.get(&name).map(|new| {
        if is_sql {
            quote_if_needed(new)
        } else {
            new.clone()
        }
    });
    format!("'{}'", new.unwrap_or(inner).replace('\'', "''"))
}

/// Returns whether the literal names an object, as in `'name'::regclass` or `setval('name', …)`.
fn is_object_literal(tokens: &[Token<'_>], at: usize) -> bool {
    let colons = tokens[at + 1..]
        .iter()
        .take(2)
        .all(|t| *t == Token::Sign(":"));
    let cast = tokens.get(at + 3).filter(|_| colons);
    let taken = || {
        let (open, token) = previous_token(tokens, at)?;
        let called = previous_token(tokens, open).filter(|_| token == Token::Sign("("))?;
        called.1.is_word(&NAME_ARGUMENT_FUNCTIONS).then_some(())
    };
    cast.is_some_and(|token| token.is_word(&OID_ALIAS_TYPES)) || taken().is_some()
}

/// Returns whether the qualifier at `at` must be a schema rather than a table.
fn must_be_schema(tokens: &[Token<'_>], at: usize) -> bool {
    let after_words = previous_token(tokens, at).is_some_and(|(_, token)| {
        token.is_word(&KEYWORDS_BEFORE_SCHEMA) || token == Token::Sign(":")
    });
    after_words || tokens.get(at + 3) == Some(&Token::Sign("("))
}

/// Rejects a schema map between a default and a non-default schema. Native DDL omits the default
/// schema, so only the URLs can change it.
pub(crate) fn validate_schema_map(
    map: &[(String, String)],
    (source, target): (&str, &str),
) -> Result<(), Failure> {
    for (from, to) in map {
        let (end, name) = match (from == source, to == target) {
            (true, false) => ("target", to),
            (false, true) => ("source", from),
            _ => continue,
        };
        let what = format!(
            "--map-schema {from}={to} involves a default schema; between two PostgreSQL \
             databases, the URLs must select the default schemas"
        );
        let fix =
            format!("remove this --map-schema option and add ?schema={name} to the {end} URL");
        return Err(Failure::new(Code::Usage, what).fix(fix));
    }
    Ok(())
}

/// Renames schemas in all native DDL of a table.
pub(crate) fn rename_in_table(table: &mut TableSchema, moves: &SchemaRenames) {
    let change = |text: &mut String| {
        if let Some(new) = rename_in_sql(text, moves) {
            *text = new;
        }
    };
    for_each_sql_fragment(table, change);
}

/// Renames schemas in the name and statements of a non-table object.
pub(crate) fn rename_in_object(object: &mut SchemaObject, moves: &SchemaRenames) -> RenameOutcome {
    let SchemaObject {
        kind,
        name,
        statements,
        undo,
        ..
    } = object;
    if kind == "schema" {
        if let Some(new) = moves.get(&unquote_identifier(name)) {
            *name = quote_if_needed(new);
        }
    } else if let Some(new) = rename_in_sql(name, moves) {
        *name = new;
    }
    let mut names_old = false;
    for statement in statements.iter_mut().chain(undo) {
        names_old |= body_mentions_schema(statement, moves);
        match rename_in_sql(statement, moves) {
            Some(new) => *statement = new,
            None => return RenameOutcome::Unclear,
        }
    }
    if names_old {
        RenameOutcome::ButTheBody
    } else {
        RenameOutcome::Whole
    }
}

/// Returns whether a function body in the statement mentions a renamed schema.
fn body_mentions_schema(statement: &str, moves: &SchemaRenames) -> bool {
    let is_in = |body: &str| {
        tokenize_ddl(body)
            .iter()
            .any(|token| moves.contains_key(&unquote_identifier(token.written())))
    };
    tokenize_ddl(statement)
        .into_iter()
        .any(|token| match token {
            Token::Body(body) => is_in(body.trim_matches('$')),
            _ => false,
        })
}

/// Renames the default schema, which native DDL mentions only in the `search_path` of
/// functions.
pub(crate) fn rename_default_schema(
    object: &mut SchemaObject,
    moves: &SchemaRenames,
) -> RenameOutcome {
    if moves.is_empty() {
        return RenameOutcome::Whole;
    }
    let mut names_old = false;
    for statement in object.statements.iter_mut().chain(&mut object.undo) {
        names_old |= body_mentions_schema(statement, moves);
        let tokens = tokenize_ddl(statement);
        let new = |(at, token): (usize, &Token<'_>)| match token {
            Token::Text(text) if is_in_search_path(&tokens, at) => {
                rename_in_literal(text, moves, false)
            }
            token => token.written().to_owned(),
        };
        *statement = tokens.iter().enumerate().map(new).collect();
    }
    if names_old {
        RenameOutcome::ButTheBody
    } else {
        RenameOutcome::Whole
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn renamed(text: &str) -> Option<String> {
        let moves = [
            ("sales", "crm"),
            ("My Shop", "shop"),
            ("a", "b"),
            ("b", "a"),
        ];
        let moves = moves.map(|(from, to)| (from.to_owned(), to.to_owned()));
        rename_in_sql(text, &SchemaRenames::from(moves))
    }

    #[test]
    fn schemas_are_renamed_in_every_position() {
        for (text, expected) in [
            (
                "CREATE SCHEMA IF NOT EXISTS sales",
                "CREATE SCHEMA IF NOT EXISTS crm",
            ),
            (
                "COMMENT ON SCHEMA \"My Shop\" IS 'sales.x'",
                "COMMENT ON SCHEMA shop IS 'sales.x'",
            ),
            (
                "CREATE TABLE sales.sales (\n  id integer DEFAULT nextval('sales.s_seq'::regclass),\n  m \
                 sales.mood DEFAULT 'sales.x'::text\n)",
                "CREATE TABLE crm.sales (\n  id integer DEFAULT nextval('crm.s_seq'::regclass),\n  m \
                 crm.mood DEFAULT 'sales.x'::text\n)",
            ),
            (
                "m region DEFAULT 'sales.x'::region",
                "m region DEFAULT 'sales.x'::region",
            ),
            (
                "SELECT pg_catalog.setval('\"My Shop\".s', 5, true)",
                "SELECT pg_catalog.setval('shop.s', 5, true)",
            ),
            (
                "FOREIGN KEY (x) REFERENCES a.t(id)",
                "FOREIGN KEY (x) REFERENCES b.t(id)",
            ),
            (
                "CREATE VIEW b.v AS\n SELECT t.sales AS sales,\n    sales.f(t.x) AS f\n   FROM sales.t",
                "CREATE VIEW a.v AS\n SELECT t.sales AS sales,\n    crm.f(t.x) AS f\n   FROM crm.t",
            ),
            (
                "CREATE FUNCTION sales.f() RETURNS int AS $f$SELECT n FROM sales.t$f$",
                "CREATE FUNCTION crm.f() RETURNS int AS $f$SELECT n FROM sales.t$f$",
            ),
            (
                "CREATE FUNCTION sales.f() RETURNS int SET search_path TO 'sales', 'public', 'My Shop' AS $$ $$",
                "CREATE FUNCTION crm.f() RETURNS int SET search_path TO 'crm', 'public', 'shop' AS $$ $$",
            ),
            (
                "ALTER ROLE sales SET search_path TO public, \"My Shop\", sales",
                "ALTER ROLE sales SET search_path TO public, shop, crm",
            ),
            (
                "to_regnamespace('\"My Shop\"') IS NOT NULL AND to_regprocedure('sales.f(sales.mood)') IS NOT NULL",
                "to_regnamespace('shop') IS NOT NULL AND to_regprocedure('crm.f(crm.mood)') IS NOT NULL",
            ),
        ] {
            assert_eq!(renamed(text).as_deref(), Some(expected));
        }
    }

    #[test]
    fn table_named_like_its_schema_is_ambiguous() {
        let view = "CREATE VIEW sales.v AS\n SELECT sales.n\n   FROM sales.sales";
        assert_eq!(renamed(view), None);
    }
}
