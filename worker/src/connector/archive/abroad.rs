//! Tables of an archive that go to another engine than they came from: as their own source would show
//! them there.

use common::family::Family;
use common::schema::{Column, Engine, Member, TableSchema};

/// Fits the tables. Returns what there is to say.
pub fn fit(tables: &mut [TableSchema], engine: Engine) -> Vec<String> {
    let mut notes = Vec::new();
    let mut renumbered = Vec::new();
    let all = tables.to_vec();
    let family = Family::new(engine, &all);
    for (at, table) in tables.iter_mut().enumerate() {
        if table.member == Some(Member::Root) {
            let leaves = family.partitions(at);
            let leaves = || leaves.iter().map(|at| &all[*at]);
            table.rows_estimate = leaves().map(|leaf| leaf.rows_estimate).sum();
            table.bytes_estimate = leaves().map(|leaf| leaf.bytes_estimate).sum();
        }
        let hidden = |column: &Column| engine.dialect().is_hidden(column);
        if table.columns.iter().any(hidden) {
            table.columns.retain(|column| !hidden(column));
            renumbered.push(table.full_name());
        }
    }
    if !renumbered.is_empty() {
        notes.push(format!(
            "the numbers that {} itself gives to rows are not carried in: {}",
            engine.title(),
            renumbered.join(", ")
        ));
    }
    notes
}
