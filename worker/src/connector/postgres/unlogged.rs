//! Handles unlogged tables on a standby, which has their definitions but none of their rows.
//!
//! They are excluded and reported, just as `pg_dump` omits their data. They never count as empty,
//! because a repair would then delete their rows on the target.

use common::code::Code;
use common::job::{self, JobSpec};
use common::naming::as_typed;
use common::remedy::{Remedy, StepKind};

use super::inspect_sql::SCHEMAS;
use super::inspect_tables::Catalogued;
use super::quote::text;
use super::session::{Duty, Host};
use crate::connector::{Error, Result, Role, Unknown, listed};

/// Removes a standby's selected unlogged tables from `tables` and adds them to the excluded OIDs.
///
/// # Errors
///
/// Fails if the job requires such a table: it is selected by name, no other table is selected, or
/// it is a table partition that is read through its parent for another engine.
pub fn leave_out(
    tables: &mut Vec<Catalogued>,
    left_out: &mut Vec<u32>,
    spec: &JobSpec,
    same_engine: bool,
) -> Result<()> {
    let is_selected = |one: &mut Catalogued| one.unlogged && !left_out.contains(&one.oid);
    let unlogged: Vec<Catalogued> = tables.extract_if(.., is_selected).collect();
    let nothing_else = tables.len() == left_out.len();
    for Catalogued { oid, table, .. } in unlogged {
        let name = table.full_name();
        let through_parent = table.member.is_some() && !same_engine;
        if nothing_else || through_parent || spec.include.contains(&name) {
            let what = format!("table {name} is unlogged, so a standby does not have its rows");
            let mut error = Error::permanent(Code::UnsupportedTable, what);
            let exclude = if through_parent {
                "or exclude its partitioned table with -x".to_owned()
            } else {
                format!("or exclude it: -x {}", as_typed(&job::only(&name)))
            };
            error.failure = error
                .failure
                .fix("use the primary as the source")
                .remedy(Remedy::new(StepKind::ExcludeTable, exclude));
            return Err(error);
        }
        left_out.push(oid);
    }
    Ok(())
}

/// Reports the selected unlogged tables whose rows a standby cannot provide. Implements
/// `Connector::hidden`.
pub async fn hidden(host: &Host, spec: &JobSpec) -> Result<Vec<Unknown>> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    if !session.facts.in_recovery {
        return Ok(Vec::new());
    }
    // List each table with its partitioned ancestors, because selecting an ancestor selects the
    // table.
    let sql = format!(
        "SELECT c.oid::text, concat_ws('.', nullif(an.nspname::text, {}), a.relname) FROM pg_class c JOIN \
         pg_namespace n ON n.oid = c.relnamespace LEFT JOIN LATERAL pg_partition_ancestors(c.oid) p ON true \
         JOIN pg_class a ON a.oid = coalesce(p.relid::oid, c.oid) JOIN pg_namespace an ON an.oid = \
         a.relnamespace WHERE c.relkind = 'r' AND c.relpersistence = 'u' AND {SCHEMAS} ORDER BY c.oid, \
         a.oid <> c.oid",
        text(&host.schema)
    );
    let rows = session.rows(&sql).await?;
    let mut names = Vec::new();
    for rows in rows.chunk_by(|one, other| one.first() == other.first()) {
        let lineage: Vec<String> = rows.iter().filter_map(|row| row.get(1)?.clone()).collect();
        if lineage.iter().any(|name| spec.chooses(name))
            && !lineage.iter().any(|name| spec.excludes(name))
        {
            names.extend(lineage.into_iter().next());
        }
    }
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let subject = format!("unlogged tables on a standby ({})", listed(&names));
    let fix = "-- connect to the primary, or exclude these tables with -x";
    Ok(vec![Unknown::new(subject, fix)])
}
