//! Table transformations: filters, renames, masks, casts and computed columns.

mod case_insensitive;
mod hiding;
mod rules;
mod scope;
mod sequences;
