//! Determines whether target tables are absent, are empty or contain rows.

use connector_base::shared::connection::query_batch::QueryBatch;
use connector_base::{Result, TargetTableState};

use crate::connection::quote::{quote_ident, text_literal};
use crate::connection::session::MysqlSession;

/// Returns the state of each table, given by schema and name.
pub(crate) async fn table_states(
    session: &mut MysqlSession,
    tables: &[(&str, &str)],
) -> Result<Vec<TargetTableState>> {
    let mut lookups = QueryBatch::new(tables.iter().map(|(schema, name)| {
        format!(
            "SELECT 1 FROM information_schema.tables WHERE table_schema = {} AND table_name = {}",
            text_literal(schema),
            text_literal(name)
        )
    }));
    let (mut existing, mut probes) = (Vec::new(), Vec::new());
    for (at, (schema, name)) in tables.iter().enumerate() {
        if !lookups.next_rows(session).await?.is_empty() {
            let (schema, name) = (quote_ident(schema), quote_ident(name));
            probes.push(format!("SELECT 1 FROM {schema}.{name} LIMIT 1"));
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
    session: &mut MysqlSession,
    schema: &str,
    name: &str,
) -> Result<TargetTableState> {
    Ok(table_states(session, &[(schema, name)]).await?[0])
}
