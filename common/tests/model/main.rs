//! Tests of `common` through its public interface.

mod expression_fuzz;
mod expression_limits;
mod manifest_fuzz;
mod patterns;
mod remedies;
mod sql_translation;
