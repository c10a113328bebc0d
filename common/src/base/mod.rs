//! Basic types and utilities: ids, error codes, limits, retry backoff, glob patterns and fault
//! injection.

pub mod byte_size;
pub mod count_formatting;
pub mod did_you_mean;
pub mod duration;
pub mod error_code;
pub mod failure_json;
pub mod fault_injection;
pub mod glob_pattern;
pub mod id;
pub mod limits;
pub mod log_position;
pub mod remedy;
pub mod retry;
pub(crate) mod secret_ref;
pub mod shell_quoting;
