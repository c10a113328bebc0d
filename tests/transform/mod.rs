//! Table transformations: filters, renames, masks, casts and computed columns.

mod case_insensitive;
mod rules;
mod scope;
mod sequences;
