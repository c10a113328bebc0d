//! Lists the existing target tables that a job would drop or truncate, with their row counts.

use common::job::JobSpec;
use common::naming;
use common::schema::{TableRef, TableSchema};

use super::{chosen, kin};
use crate::connector::{self, Occupied, Result, Role};
use crate::secret::Secrets;

/// Limit for counting the rows of a table. A lower bound is enough to warn the user.
const ROWS_MAX: u64 = 100_000;

/// An existing target table that the job would drop or truncate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doomed {
    pub name: String,
    pub rows: u64,
    /// Whether counting stopped at the limit, so the table has more than `rows` rows.
    pub more: bool,
}

/// Returns the target tables that the job would drop or truncate, without modifying either
/// database. Fails if source and target are the same database.
pub async fn doomed(spec: &JobSpec, secrets: &Secrets) -> Result<Vec<Doomed>> {
    let source = connector::open(&spec.source, secrets)?;
    let target = connector::open(&spec.target, secrets)?;
    let at_source = source.inspect(Role::Source, spec).await?;
    let at_target = target.inspect(Role::Target, spec).await?;
    let tables = chosen(spec, &at_source, Some(&at_target));
    kin::refuse(&*source, &*target, spec, &tables).await?;
    let (from, to) = (at_source.facts.engine, at_target.facts.engine);
    let all: Vec<&TableSchema> = tables.iter().collect();
    let spec = &naming::onto(spec, &all, &at_target.tables, (from, to));
    let names: Vec<TableRef> = { tables.iter() }
        .map(|table| naming::target(spec, table, from, to))
        .collect();
    let mut doomed = Vec::new();
    for (table, occupied) in names.iter().zip(target.writable()?.occupied(&names).await?) {
        let rows = match occupied {
            Occupied::Absent => continue,
            Occupied::Empty => 0,
            Occupied::HoldsRows => target.count(table, ROWS_MAX + 1).await?,
        };
        doomed.push(Doomed {
            name: table.to_string(),
            rows: rows.min(ROWS_MAX),
            more: rows > ROWS_MAX,
        });
    }
    Ok(doomed)
}
