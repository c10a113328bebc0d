//! Deletes the rows of outdated committed partitions from the target, in the same transaction as
//! their ledger rows, so that they can be copied again.

use common::base::limits;
use common::protocol::snapshot_task::OutdatedPartitions;
use connector_base::shared::recovery::metadata_tables::metadata_missing_error;
use connector_base::shared::recovery::{self, discard_partitions};
use connector_base::{DdlRequest, ReadRequest, Result};

use super::partition_writer;
use crate::connection::quote::{table_name, text_literal};
use crate::connection::session::MysqlHost;
use crate::read::reader::range_condition;

pub(crate) async fn discard_partitions(
    host: &MysqlHost,
    work: &DdlRequest,
    outdated: &OutdatedPartitions,
    rows: &ReadRequest,
) -> Result<()> {
    let (mut session, metadata) = partition_writer::connect_target(host).await?;
    let metadata = metadata.ok_or_else(metadata_missing_error)?;
    recovery::register_ddl_session(&mut session, &metadata, work).await?;
    let triggers = format!(
        "SELECT 1 FROM information_schema.triggers WHERE event_object_schema = {} AND event_object_table = {} AND \
         event_manipulation = 'DELETE'",
        text_literal(rows.table.schema.as_deref().unwrap_or(&host.database)),
        text_literal(&rows.table.name)
    );
    if session.query_row(&triggers).await?.is_some() {
        return Err(discard_partitions::would_fire_triggers(rows));
    }
    session.run("START TRANSACTION").await?;
    if discard_partitions::delete_ledger_rows(&mut session, &metadata, &work.job, outdated).await? {
        for sql in discard_partitions::row_delete_sql(
            &table_name(&host.database, &rows.table),
            rows,
            range_condition,
        ) {
            session
                .run_with_timeout(&sql, limits::DDL_DEADLINE_MS)
                .await?;
        }
    }
    session
        .run_with_timeout("COMMIT", limits::DDL_DEADLINE_MS)
        .await?;
    Ok(())
}
