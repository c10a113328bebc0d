//! Translates the conditions of CHECK constraints and partial indexes between SQL dialects. A
//! condition is translated only if it certainly has the same meaning on both engines; the caller
//! reports all others.

mod clauses;
mod parts;
mod print;
mod read;
mod words;

pub use self::clauses::{checks, deferred, generated, index_on, is_of_check, reads, where_clause};
pub use self::parts::Between;

/// Returns the condition in the target's dialect and the target columns that it references. Returns
/// `None` if the target cannot express it or might evaluate it differently.
pub fn translate(sql: &str, between: &Between<'_>) -> Option<(String, Vec<String>)> {
    let condition = read::read(sql, between.from)?;
    print::print(&condition, between)
}

#[cfg(test)]
mod tests;
