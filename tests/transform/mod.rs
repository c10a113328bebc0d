//! Table transformations: filters, renames, masks, casts and computed columns.

mod case_insensitive;
mod hiding;
mod name_rule;
mod rules;
mod scope;
mod sequences;
