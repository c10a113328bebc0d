//! Conditions that rows must meet (CHECK constraints, indexes over some rows): from one engine's
//! dialect into another's, as far as both mean the same by it. What isn't certain isn't translated:
//! the caller names it instead.

mod clauses;
mod parts;
mod print;
mod read;
mod words;

pub use self::clauses::{checks, deferred, generated, index_on, is_of_check, reads, where_clause};
pub use self::parts::Between;

/// The condition in the target's words, and the target's columns that it is about. None = it can't
/// be said there, or might mean something else.
pub fn translate(sql: &str, between: &Between<'_>) -> Option<(String, Vec<String>)> {
    let condition = read::read(sql, between.from)?;
    print::print(&condition, between)
}

#[cfg(test)]
mod tests;
