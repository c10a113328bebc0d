//! What the target has already, by the names of the job's tables.

use common::code::{Code, Failure};
use common::job::{JobSpec, TargetMode};
use common::naming;
use common::schema::{Engine, TableRef, TableSchema};

use crate::connector::{Occupied, listed};

/// The job by the names of tables that an application has made there. One that makes its own beside them is
/// probably a mistake.
pub fn called_there(
    spec: &JobSpec,
    tables: &[TableSchema],
    there: &[TableSchema],
    from: Engine,
    to: Engine,
    notes: &mut Vec<String>,
) -> JobSpec {
    let tables: Vec<&TableSchema> = tables.iter().collect();
    let spec = naming::onto(spec, &tables, there, (from, to));
    if from != to && spec.target_mode == TargetMode::RequireEmpty && spec.purpose.is_migration() {
        let places: Vec<TableRef> = { tables.iter() }
            .map(|table| naming::target(&spec, table, from, to))
            .collect();
        let missed = naming::missed(&places, there, to);
        if !missed.is_empty() {
            notes.push(format!(
                "the target has tables whose names differ from the job's only in letter case, \
                 and they will not be used: {}; to empty and load them instead, use \
                 --target-mode truncate",
                missed.join(", ")
            ));
        }
    }
    spec
}

/// Where nothing is copied the rows must be there.
pub fn refuse_absent(names: &[String], occupied: &[Occupied]) -> Option<Failure> {
    let there = names.iter().zip(occupied);
    let absent: Vec<String> = there
        .filter(|(_, occupied)| **occupied == Occupied::Absent)
        .map(|(name, _)| name.clone())
        .collect();
    (!absent.is_empty()).then(|| Failure::new(Code::TargetMissing, listed(&absent)))
}
