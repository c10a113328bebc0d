//! Maps sequence and AUTO_INCREMENT values to the corresponding columns of the new side during a
//! cutover.

use std::collections::BTreeMap;

use super::block_scope::table_on_side;
use super::{SequenceValue, Side, reverse_replication_plan};
use crate::base::error_code::{Code, Failure};
use crate::base::id::TableNo;
use crate::plan::{Plan, TablePlan};
use crate::schema::access_changes::bare_name;
use crate::schema::{CanonicalType, ColumnDefault};

/// Translates the old side's next sequence values to the tables and columns of side `to`.
pub fn map_sequence_values(
    plan: &Plan,
    to: Side,
    sequences: Vec<SequenceValue>,
) -> Vec<SequenceValue> {
    let same_engine = plan.source.engine == plan.target.engine;
    let (mut mapped, mut known) = (Vec::new(), BTreeMap::new());
    let mut standalone: BTreeMap<String, u64> = BTreeMap::new();
    for sequence in sequences {
        let table = sequence.table.and_then(|no| plan.tables.get(no.0 as usize));
        let Some((no, table)) = sequence.table.zip(table) else {
            // A negative value is stored as its bit pattern, and no counter can continue from it.
            if i64::try_from(sequence.next).is_ok() {
                let next = standalone.entry(bare_name(&sequence.name)).or_default();
                *next = sequence.next.max(*next);
            }
            // A standalone sequence has the same name on the other side, if it exists there.
            mapped.push(sequence);
            continue;
        };
        let name = column_name_on_side(table, to, &sequence.name);
        if same_engine {
            mapped.push(SequenceValue { name, ..sequence });
        } else {
            known.insert((no, name), sequence.next);
        }
    }
    if same_engine {
        return mapped;
    }
    let from = if to.is_source() {
        plan.target.engine
    } else {
        plan.source.engine
    };
    // Engines differ in which columns auto-increment. Some derive the next value from existing rows
    // and have no counter to query.
    for (no, table) in (0u32..).map(TableNo).zip(&plan.tables) {
        let columns = &table_on_side(table, to).columns;
        let has_counter = columns.iter().any(|column| column.auto_increment);
        let old = table_on_side(table, to.other());
        let sequence = old.key_sequence(from).filter(|_| has_counter);
        if let Some(next) = sequence.and_then(|name| standalone.get(&bare_name(name))) {
            let key = column_name_on_side(table, to, &old.primary_key[0]);
            known.insert((no, key), *next);
        }
        for column in columns {
            let next = known.get(&(no, column.name.clone())).copied();
            // The default may draw from a sequence that the column does not own.
            let may_count = !has_counter
                && next.is_some()
                && matches!(column.default, Some(ColumnDefault::Expression(_)));
            if !column.auto_increment && !may_count {
                continue;
            }
            mapped.push(SequenceValue {
                table: Some(no),
                name: column.name.clone(),
                next: next.unwrap_or(1),
            });
        }
    }
    mapped
}

/// Fails if a counter of the old side has outgrown its column on side `to`, where every insert would
/// then be rejected.
pub fn require_values_fit(
    plan: &Plan,
    to: Side,
    sequences: &[SequenceValue],
) -> Result<(), Failure> {
    for sequence in sequences {
        let Some(table) = sequence.table.and_then(|no| plan.tables.get(no.0 as usize)) else {
            continue;
        };
        let name = column_name_on_side(table, to, &sequence.name);
        let fits = |side: Side, name: &str| {
            let engine = if side.is_source() {
                plan.source.engine
            } else {
                plan.target.engine
            };
            let column = table_on_side(table, side).column(name);
            match column.map(|column| engine.dialect().held(&column.canonical)) {
                Some(CanonicalType::Int { bits, unsigned }) => {
                    u128::from(sequence.next) < 1 << (bits - u8::from(!unsigned))
                }
                _ => true,
            }
        };
        if fits(to.other(), &sequence.name) && !fits(to, &name) {
            let table = table_on_side(table, to).full_name();
            let what = format!(
                "the next generated value of {table}.{name} is {}, which its type on the new side cannot hold",
                sequence.next
            );
            return Err(Failure::new(Code::TargetDiffers, what).fix(
                "on the active side, restart the sequence at a lower value that no row uses",
            ));
        }
    }
    Ok(())
}

/// Returns the name on side `to` of the column that is called `name` on the other side.
pub(super) fn column_name_on_side(table: &TablePlan, to: Side, name: &str) -> String {
    let mut pairs = reverse_replication_plan::column_pairs(table);
    let found = pairs.find_map(|(source, target)| match to {
        Side::Target => (source == name).then_some(target.name.as_str()),
        Side::Source => (target.name == name).then_some(source),
    });
    found.unwrap_or(name).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cutover::reverse_replication_plan::tests::{customer_plan, renaming_job};
    use crate::schema::Engine;

    #[test]
    fn sequence_values_follow_renamed_columns() {
        let plan = customer_plan(&renaming_job(Engine::Postgres, Engine::Mysql));
        let number = |name: &str, next| SequenceValue {
            table: Some(TableNo(0)),
            name: name.to_owned(),
            next,
        };
        let forward = map_sequence_values(
            &plan,
            Side::Target,
            vec![number("id", 7), number("name", 90)],
        );
        assert_eq!(forward, [number("no", 7)]);
        let back = map_sequence_values(&plan, Side::Source, vec![number("no", 9)]);
        assert_eq!(back, [number("id", 9)]);
        // Without a known value, the existing rows determine the next one.
        let back = map_sequence_values(&plan, Side::Source, Vec::new());
        assert_eq!(back, [number("id", 1)]);
    }
}
