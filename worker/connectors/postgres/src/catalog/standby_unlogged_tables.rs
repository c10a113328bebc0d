//! Handles unlogged tables on a standby, which has their definitions but none of their rows.
//!
//! They are listed as omitted, just as `pg_dump` omits their data. They never count as empty,
//! because a repair would then delete their rows on the target.

use common::base::error_code::Code;
use common::base::remedy::{Remedy, StepKind};
use common::plan::naming::shell_word;
use common::schema::inventory::{Consequence, Item, Notes, Reason};
use common::spec::job::{self, JobSpec};
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Error, NotVisible, Result, Role};

use super::table_queries::USER_SCHEMAS;
use super::tables::CatalogTable;
use crate::connection::quote::quote_literal;
use crate::connection::session::{PgEndpoint, PgPurpose};

/// Removes a standby's selected unlogged tables from `tables` and adds them to the excluded OIDs.
///
/// # Errors
///
/// Fails if the job requires such a table: it is selected by name, no other table is selected, or
/// it is a table partition that is read through its parent for another engine.
pub(crate) fn exclude_unlogged(
    tables: &mut Vec<CatalogTable>,
    excluded: &mut Vec<u32>,
    spec: &JobSpec,
    same_engine: bool,
    notes: &mut Notes,
) -> Result<()> {
    let is_selected = |entry: &mut CatalogTable| entry.unlogged && !excluded.contains(&entry.oid);
    let unlogged: Vec<CatalogTable> = tables.extract_if(.., is_selected).collect();
    let nothing_else = tables.len() == excluded.len();
    for CatalogTable { oid, table, .. } in unlogged {
        let name = table.full_name();
        let through_parent = table.member.is_some() && !same_engine;
        if nothing_else || through_parent || spec.include.contains(&name) {
            let what = format!("table {name} is unlogged, so a standby does not have its rows");
            let mut error = Error::permanent(Code::UnsupportedTable, what);
            let exclude = if through_parent {
                "or exclude its partitioned table with -x".to_owned()
            } else {
                format!(
                    "or exclude it: -x {}",
                    shell_word(&job::exact_pattern(&name))
                )
            };
            error.failure = error
                .failure
                .fix("use the primary as the source")
                .remedy(Remedy::new(StepKind::ExcludeTable, exclude));
            return Err(error);
        }
        let item = Item::omitted("table", &name, Reason::Invalid, Consequence::Rows);
        notes.list(item.with_note(format!(
            "table {name} is unlogged, so a standby does not have its rows"
        )));
        excluded.push(oid);
    }
    Ok(())
}

/// Reports the selected unlogged tables whose rows a standby cannot provide. Implements
/// `Privileges::hidden_objects`.
pub(crate) async fn unreadable_on_standby(
    host: &PgEndpoint,
    spec: &JobSpec,
) -> Result<Vec<NotVisible>> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    if !session.server.in_recovery {
        return Ok(Vec::new());
    }
    // List each table with its partitioned ancestors, because selecting an ancestor selects the
    // table.
    let sql = format!(
        "SELECT c.oid::text, concat_ws('.', nullif(an.nspname::text, {}), a.relname) FROM pg_class c JOIN \
         pg_namespace n ON n.oid = c.relnamespace LEFT JOIN pg_partition_ancestors(c.oid) p ON true \
         JOIN pg_class a ON a.oid = coalesce(p.relid::oid, c.oid) JOIN pg_namespace an ON an.oid = \
         a.relnamespace WHERE c.relkind = 'r' AND c.relpersistence = 'u' AND {USER_SCHEMAS} ORDER BY c.oid, \
         a.oid <> c.oid",
        quote_literal(&host.schema)
    );
    let rows = session.rows(&sql).await?;
    let mut names = Vec::new();
    for rows in rows.chunk_by(|a, b| a.first() == b.first()) {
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
    let subject = format!(
        "unlogged tables on a standby ({})",
        format_name_list(&names)
    );
    let fix = "-- connect to the primary, or exclude these tables with -x";
    Ok(vec![NotVisible {
        is_itemized: true,
        ..NotVisible::new(subject, fix)
    }])
}
