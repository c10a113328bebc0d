//! Tells permissive from restrictive row-level security policies.

use super::SchemaObject;
use crate::sql::lexer::Syntax;

/// Returns the table of a policy whose `mode` is `PERMISSIVE` or `RESTRICTIVE`.
fn policy_table<'a>(object: &'a SchemaObject, mode: &str) -> Option<&'a str> {
    let create = object
        .statements
        .first()
        .filter(|_| object.kind.ends_with("policy"))?;
    let syntax = Syntax::STANDARD;
    create.get(
        syntax.find(create, " ON ")? + " ON ".len()
            ..syntax.find(create, &format!(" AS {mode} FOR "))?,
    )
}

/// Returns the table whose rows the object reveals, if it is a permissive policy.
pub fn revealed_table(object: &SchemaObject) -> Option<&str> {
    policy_table(object, "PERMISSIVE")
}

/// Returns the table whose rows the object hides, if it is a restrictive policy. Without it, the
/// table's permissive policies would reveal too much.
pub fn restricted_table(object: &SchemaObject) -> Option<&str> {
    policy_table(object, "RESTRICTIVE")
}
