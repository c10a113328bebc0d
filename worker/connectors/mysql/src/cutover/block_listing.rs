//! Lists the write blocks that any job has installed.

use common::base::error_code::Code;
use common::base::limits;
use common::schema::TableRef;
use connector_base::api::write_block::{
    BLOCK_TRIGGER_PREFIX, InstalledWriteBlock, WriteBlockListing,
};
use connector_base::{Result, Role};

use super::OPEN;
use crate::connection::quote::{quote_ident, text_literal};
use crate::connection::session::host_state::{CONTROL_TABLE, find_control_tables};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};
use crate::error::NO_SUCH_TABLE;

pub(super) async fn list(host: &MysqlHost, role: Role) -> Result<WriteBlockListing> {
    list_in(
        &mut host.open(role, SessionUse::Read).await?,
        &host.database,
    )
    .await
}

/// Implements `WriteBlocker::covering_gates`.
pub(crate) async fn list_covering(host: &MysqlHost, role: Role) -> Result<WriteBlockListing> {
    let mut session = host.open(role, SessionUse::Read).await?;
    let mut databases = Vec::from_iter(host.selection.is_none().then(|| host.database.clone()));
    for (name, covers_others) in find_control_tables(&mut session).await? {
        if !databases.contains(&name)
            && (covers_others
                || host
                    .selection
                    .as_ref()
                    .is_some_and(|selection| selection.selects(&name)))
        {
            databases.push(name);
        }
    }
    let mut all = Vec::new();
    for database in databases {
        let is_own = host
            .selection
            .as_ref()
            .map_or(database == host.database, |selection| {
                selection.selects(&database)
            });
        match list_in(&mut session, &database).await? {
            // A block without tables counts as covering all of them.
            WriteBlockListing::Known(blocks) => all.extend(
                blocks
                    .into_iter()
                    .filter(|block| is_own || !block.tables.is_empty()),
            ),
            unknown if is_own => return Ok(unknown),
            WriteBlockListing::Unknown(_) => {}
        }
    }
    Ok(WriteBlockListing::Known(all))
}

/// Lists the write blocks of all jobs in this database. Reads the control table directly, because
/// `information_schema` silently hides tables.
async fn list_in(session: &mut MysqlSession, database: &str) -> Result<WriteBlockListing> {
    let control = format!("{}.{}", quote_ident(database), quote_ident(CONTROL_TABLE));
    // The columns are job, closed, turn and, unless an older version created the table, table_list.
    let sql = format!("SELECT * FROM {control}");
    let rows = match session.query_rows(&sql).await {
        Err(failed) if failed.number == NO_SUCH_TABLE => Vec::new(),
        Err(failed) if failed.error.failure.code == Code::Privileges => {
            return Ok(WriteBlockListing::Unknown(failed.error.failure));
        }
        rows => rows?,
    };
    let cell =
        |row: &[Option<String>], at: usize| row.get(at).cloned().flatten().unwrap_or_default();
    let mut found = Vec::new();
    for row in rows {
        let (job, is_open) = (cell(&row, 0), cell(&row, 1).parse::<u8>() == Ok(OPEN));
        let mut block = InstalledWriteBlock::new(job.clone(), is_open, &cell(&row, 3));
        // The records of finished jobs accumulate, and each search reads all triggers of the server.
        if is_open && !block.tables.is_empty() {
            found.push(block);
            continue;
        }
        let sql = format!(
            "SELECT event_object_schema, event_object_table, action_statement FROM \
             information_schema.triggers WHERE LOCATE({}, trigger_name) = 1",
            text_literal(&format!("{BLOCK_TRIGGER_PREFIX}{job}"))
        );
        let mut triggers = session
            .query_with_timeout(&sql, limits::CATALOG_DEADLINE_MS)
            .await?;
        // The job's source and target may both be on this server.
        triggers.retain(|trigger| cell(trigger, 2).contains(&control));
        let guarded = triggers.iter().map(|trigger| TableRef {
            schema: Some(cell(trigger, 0)),
            name: cell(trigger, 1),
        });
        block.tables.extend(guarded);
        found.push(block);
    }
    Ok(WriteBlockListing::Known(found))
}
