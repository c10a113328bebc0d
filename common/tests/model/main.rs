//! Tests of `common` through its public interface.

mod expression_limits;
mod remedies;
mod sql_translation;
