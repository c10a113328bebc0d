//! What is at a target under the name of something a job carries, and isn't it: a view, trigger,
//! routine, event or sequence of somebody else's. Refused by name, for every engine in these words.

use std::collections::BTreeMap;

use common::code::Code;
use common::job;
use common::naming::as_typed;
use common::remedy::{Remedy, StepKind};
use common::schema::SchemaObject;

use super::{Error, Result, listed};

const NAMES_SHOWN_MAX: usize = 10;

/// The refusal, with the statements that would make room.
pub fn refusal(others: &[&SchemaObject]) -> Error {
    let shown = others.iter().take(NAMES_SHOWN_MAX);
    let shown = shown.map(|object| format!("{} {}", object.kind, object.name));
    let mut what = shown.collect::<Vec<_>>().join(", ");
    what.push_str(match others {
        [_] => " already exists on the target with a different definition",
        _ => " already exist on the target with different definitions",
    });
    if others.len() > NAMES_SHOWN_MAX {
        what.push_str(&format!(" (and {} more)", others.len() - NAMES_SHOWN_MAX));
    }
    let mut error = Error::permanent(Code::TargetNotEmpty, what);
    let drops = others.iter().take(NAMES_SHOWN_MAX);
    let fixes = drops.flat_map(|object| object.undo.iter().cloned());
    error.failure.fixes.extend(fixes);
    let recreate =
        "--target-mode recreate: drops these objects and the job's tables, and recreates them \
         from the source";
    error.failure = error
        .failure
        .remedy(Remedy::new(StepKind::RecreateTables, recreate));
    error
}

/// What has the name of a carried object and is of another kind, like a table that the source has made a view since.
pub struct Namesake<'a> {
    pub of: &'a SchemaObject,
    /// As the server calls it: `table`.
    pub kind: String,
    /// SQL that drops it, whatever refers to it.
    pub removal: String,
}

/// Those of `objects` whose names a server keeps with those of its tables, by name.
pub fn relations(objects: &[SchemaObject]) -> BTreeMap<&str, &SchemaObject> {
    let kinds = ["view", "materialized view", "sequence"];
    let relations = objects
        .iter()
        .filter(|one| kinds.contains(&one.kind.as_str()));
    relations.map(|one| (one.name.as_str(), one)).collect()
}

/// Those of the target's `rows` that have the name of one of `relations`. A row is a name, a kind, and the name from
/// which, with the kind as SQL has it, `removal` makes its statement.
pub fn namesakes<'a>(
    relations: &BTreeMap<&str, &'a SchemaObject>,
    rows: &[Vec<Option<String>>],
    removal: impl Fn(&str, &str) -> String,
) -> Vec<Namesake<'a>> {
    let namesake = |row: &Vec<Option<String>>| {
        let [Some(name), Some(kind), Some(called)] = row.as_slice() else {
            return None;
        };
        let of = relations.get(name.as_str()).filter(|of| of.kind != *kind)?;
        Some(Namesake {
            of,
            kind: kind.clone(),
            removal: removal(&kind.to_uppercase(), called),
        })
    };
    rows.iter().filter_map(namesake).collect()
}

/// No mode drops them, not even `recreate`: they may hold rows that the job doesn't bring again.
///
/// # Errors
///
/// [`Code::TargetNotEmpty`] if there is one.
pub fn refuse_namesakes(found: &[Namesake<'_>]) -> Result<()> {
    if found.is_empty() {
        return Ok(());
    }
    let told = |Namesake { of, kind, .. }: &Namesake<'_>| {
        format!(
            "{} is a {kind} at the target and a {} at the source",
            of.name, of.kind
        )
    };
    let told: Vec<String> = found.iter().map(told).collect();
    let mut error = Error::permanent(Code::TargetNotEmpty, listed(&told));
    let removals: Vec<&str> = found.iter().map(|one| one.removal.as_str()).collect();
    let left_out = |one: &Namesake<'_>| format!("-x {}", as_typed(&job::only(&one.of.title())));
    let left_out: Vec<String> = found.iter().map(left_out).collect();
    error.failure.add_remedies([
        Remedy::on_target(format!(
            "-- if these objects and their rows are no longer needed, run on the target: {}",
            removals.join("; ")
        )),
        Remedy::new(
            StepKind::ExcludeTable,
            format!("-- or exclude the source objects: {}", left_out.join(" ")),
        ),
    ]);
    Err(error)
}
