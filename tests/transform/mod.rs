//! Table transformations: filters, renames, masks, casts and computed columns.

mod rules;
mod scope;
