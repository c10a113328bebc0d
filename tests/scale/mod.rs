//! Large and distant migrations. These tests count round trips, scans and statements; times are
//! measured in `benches/peers`.

mod cdc_apply;
mod connections;
mod key_splitting;
mod large_catalogs;
mod page_ranges;
mod phases;
mod small_tables;
mod verification;
