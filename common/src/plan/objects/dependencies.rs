//! Finds the dependencies between ported objects from the names in their definitions, without
//! parsing them. A column that is named like a view may add a false dependency.

use std::collections::{BTreeMap, BTreeSet};

use crate::plan::Plan;
use crate::schema::{Engine, SchemaObject, TableRef};
use crate::sql::lexer::{CommentStyle, Syntax, Token, TokenKind};

fn significant_tokens(engine: Engine, sql: &str) -> impl Iterator<Item = Token<'_>> {
    let mut syntax: Syntax = engine.syntax();
    // Unlike the SQL that a server generates, the body of a routine keeps its comments.
    if syntax.backslash_escapes {
        syntax.comments = CommentStyle::Versioned(&[]);
    }
    syntax
        .tokens(sql)
        .filter(|token| !matches!(token.kind, TokenKind::Whitespace | TokenKind::Comment))
}

fn identifier(token: &Token<'_>) -> Option<String> {
    matches!(token.kind, TokenKind::Word | TokenKind::QuotedIdentifier)
        .then(|| token.value().to_lowercase())
}

/// Returns all keywords and identifiers of a statement in lower case.
pub(super) fn identifiers(engine: Engine, sql: &str) -> BTreeSet<String> {
    significant_tokens(engine, sql)
        .filter_map(|token| identifier(&token))
        .collect()
}

/// Returns whether the name between two tokens can refer to an object of `kind`.
fn can_refer_to(kind: &str, before: &Token<'_>, after: Option<&Token<'_>>) -> bool {
    let precedes = |symbol| after.is_some_and(|token| token.is_symbol(symbol));
    let follows = |keywords: &[&str]| keywords.iter().any(|keyword| before.is_keyword(keyword));
    let is_listed = (before.is_symbol('(') || before.is_symbol(',')) && !precedes('.');
    match kind {
        "function" => precedes('(') && !follows(&["INTO", "CALL", "PROCEDURE"]),
        "procedure" => follows(&["CALL"]),
        "package" => precedes('.'),
        "view" => is_listed || follows(&["FROM", "JOIN", "STRAIGHT_JOIN", "INTO", "UPDATE"]),
        "sequence" | "library" => is_listed || follows(&["FOR"]),
        _ => false,
    }
}

/// Returns the position of each of the plan's ported objects with those of the objects that it
/// uses, which come before it. Triggers keep their order. A reference that closes a cycle is ignored.
/// `names` has the name of each object. With `has_databases`, their schemas can qualify a reference.
pub(super) fn in_dependency_order(
    plan: &Plan,
    names: &[TableRef],
    has_databases: bool,
) -> Vec<(usize, BTreeSet<usize>)> {
    let mut by_name: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (position, object) in names.iter().enumerate() {
        by_name
            .entry(object.name.to_lowercase())
            .or_default()
            .push(position);
    }
    let uses = Vec::from_iter(plan.ported.iter().zip(names).map(|(object, own)| {
        let sql = object.source.statements.join(";\n");
        let tokens = Vec::from_iter(significant_tokens(plan.source.engine, &sql));
        let mut used = BTreeSet::new();
        for at in 1..tokens.len() {
            let named = identifier(&tokens[at]).and_then(|name| by_name.get(&name));
            let (schema, before) = match has_databases && at > 2 && tokens[at - 1].is_symbol('.') {
                true => (Some(tokens[at - 2].value()), at - 3),
                false => (own.schema.clone(), at - 1),
            };
            used.extend(named.into_iter().flatten().copied().filter(|other| {
                names[*other].schema == schema
                    && can_refer_to(
                        &plan.ported[*other].source.kind,
                        &tokens[before],
                        tokens.get(at + 1),
                    )
            }));
        }
        used
    }));
    let (mut ordered, mut visited, mut done) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for root in 0..uses.len() {
        let mut path = Vec::from_iter(visited.insert(root).then_some(root));
        while let Some(&current) = path.last() {
            match uses[current].iter().find(|used| visited.insert(**used)) {
                Some(used) => path.push(*used),
                None => {
                    ordered.push((current, &uses[current] & &done));
                    done.insert(current);
                    path.pop();
                }
            }
        }
    }
    ordered
}

/// Returns the views that name one of `tables`, directly or through other views, the most distant
/// ones first.
pub(super) fn views_above<'a>(plan: &'a Plan, tables: &[TableRef]) -> Vec<&'a SchemaObject> {
    let engine = plan.source.engine;
    let views = plan
        .ported
        .iter()
        .map(|object| &object.source)
        .filter(|source| source.kind == "view");
    let mut remaining =
        Vec::from_iter(views.map(|view| (view, identifiers(engine, &view.statements.join(";\n")))));
    let mut names = Vec::from_iter(tables.iter().map(|table| table.name.to_lowercase()));
    let mut found = Vec::new();
    while let Some(name) = names.pop() {
        for (view, _) in remaining.extract_if(.., |(_, used)| used.contains(&name)) {
            names.push(
                engine
                    .dialect()
                    .object_syntax()
                    .view_name(&view.name)
                    .name
                    .to_lowercase(),
            );
            found.push(view);
        }
    }
    found.reverse();
    found
}
