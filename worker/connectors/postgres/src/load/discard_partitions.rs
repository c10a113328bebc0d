//! Deletes the rows of committed partitions from the target, so that they can be copied again.
//! Implements `BulkLoader::discard_partitions`.

use common::base::limits;
use common::protocol::snapshot_task::OutdatedPartitions;
use connector_base::shared::recovery::metadata_tables::metadata_missing_error;
use connector_base::shared::recovery::{self, discard_partitions};
use connector_base::{DdlRequest, ReadRequest, Result, Role};

use super::metadata_tables;
use crate::catalog::table_queries::partition_tree_sql;
use crate::connection::quote::{qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::read::range_condition::range_condition;

pub(crate) async fn delete_partitions(
    host: &PgEndpoint,
    work: &DdlRequest,
    outdated: &OutdatedPartitions,
    rows: &ReadRequest,
) -> Result<()> {
    let mut session = host.open(Role::Target, PgPurpose::Load).await?;
    let metadata = metadata_tables::find(&mut session, host)
        .await?
        .ok_or_else(metadata_missing_error)?;
    recovery::register_ddl_session(&mut session, &metadata, work).await?;
    let name = qualified(
        host.schema_of(rows.table.schema.as_deref()),
        &rows.table.name,
    );
    let triggers_off = session
        .run("SET session_replication_role = replica")
        .await
        .is_ok();
    if !triggers_off && has_delete_triggers(&mut session, &name).await? {
        return Err(discard_partitions::would_fire_triggers(rows));
    }
    // ONLY excludes child tables. The job's rows are deleted through a partitioned table only if
    // they were loaded through it.
    let sql = format!(
        "SELECT relkind::text FROM pg_catalog.pg_class WHERE oid = {}::regclass",
        quote_literal(&name)
    );
    let is_partitioned =
        rows.table.is_hypertable() || session.scalar(&sql).await?.as_deref() == Some("p");
    let only = if is_partitioned
        && (rows.form == common::schema::CellForm::Canonical || rows.includes_partitions())
    {
        ""
    } else {
        "ONLY "
    };
    let is_whole_table = outdated.key.is_none() && rows.condition.is_none();
    let statements = if is_whole_table && work.spec.makes_tables() && !is_partitioned {
        vec![format!("TRUNCATE ONLY {name}")]
    } else {
        let relation = format!("{only}{name}");
        discard_partitions::row_delete_sql(&relation, rows, |key, range| {
            range_condition(&relation, key, range)
        })
    };
    session.run("BEGIN").await?;
    if discard_partitions::delete_ledger_rows(&mut session, &metadata, &work.job, outdated).await? {
        for sql in statements {
            session.run_within(&sql, limits::DDL_DEADLINE_MS).await?;
        }
    }
    session.run("COMMIT").await?;
    Ok(())
}

/// Returns whether the table or one of its table partitions has enabled DELETE triggers, including
/// those of foreign keys that reference it.
async fn has_delete_triggers(session: &mut PgSession, table: &str) -> Result<bool> {
    let oid = format!("{}::regclass", quote_literal(table));
    let sql = format!(
        "SELECT '1' FROM pg_catalog.pg_trigger WHERE (tgrelid = {oid} OR tgrelid IN (SELECT relid \
         FROM {} p)) AND tgtype & 8 <> 0 AND tgenabled IN ('O', 'A') LIMIT 1",
        partition_tree_sql(&oid)
    );
    Ok(session.row(&sql).await?.is_some())
}
