//! Row changes that are hard to replicate: cascades, keyless tables, unchanged TOAST values and
//! unlogged writes.

mod cascades;
mod keyless_tables;
mod row_matching;
mod shared_tables;
mod unchanged_toast;
mod unlogged;
mod updates;
