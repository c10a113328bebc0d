//! Determines whether target tables are absent, are empty or contain rows.

use connector_base::shared::connection::query_batch::QueryBatch;
use connector_base::{Result, TargetTableState};

use crate::catalog::table_queries::is_hypertable;
use crate::connection::quote::{qualified, quote_literal};
use crate::connection::session::PgSession;

/// Returns the state of each table, given by schema and name.
pub(crate) async fn table_states(
    session: &mut PgSession,
    tables: &[(&str, &str)],
) -> Result<Vec<TargetTableState>> {
    let is_hypertable = is_hypertable("c.oid");
    let mut lookups = QueryBatch::new(tables.iter().map(|(schema, name)| {
        format!(
            "SELECT (c.relkind = 'r' AND NOT {is_hypertable})::text \
             FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON \
             n.oid = c.relnamespace WHERE n.nspname = {} AND c.relname = {} AND c.relkind IN \
             ('r', 'p', 'v', 'm', 'f')",
            quote_literal(schema),
            quote_literal(name)
        )
    }));
    let (mut existing, mut probes) = (Vec::new(), Vec::new());
    for (at, (schema, name)) in tables.iter().enumerate() {
        if let [Some(has_own_rows)] = &lookups.next_rows(session).await?.concat()[..] {
            // The rows of child tables do not count.
            let only = if has_own_rows == "true" { "ONLY " } else { "" };
            let table = qualified(schema, name);
            probes.push(format!("SELECT 1::text FROM {only}{table} LIMIT 1"));
            existing.push(at);
        }
    }
    let mut probes = QueryBatch::new(probes);
    let mut states = vec![TargetTableState::Absent; tables.len()];
    for at in existing {
        states[at] = if probes.next_rows(session).await?.is_empty() {
            TargetTableState::Empty
        } else {
            TargetTableState::HoldsRows
        };
    }
    Ok(states)
}

pub(crate) async fn table_state(
    session: &mut PgSession,
    schema: &str,
    name: &str,
) -> Result<TargetTableState> {
    Ok(table_states(session, &[(schema, name)]).await?[0])
}
