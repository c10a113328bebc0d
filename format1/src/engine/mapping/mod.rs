//! Helpers that all dialects share for listing types and for mapping defaults, indexes and foreign
//! keys to another engine.

pub mod indexes_and_keys;
