//! Deletes the rows of committed partitions from the target, so that they can be copied again.
//! Implements `Writable::discard_partitions`.

use common::limits;
use common::snapshot::Outdated;

use super::fence;
use super::quote::{qualified, text};
use super::reader::condition;
use super::session::{Duty, Host, Session};
use crate::connector::recovery::books::gone;
use crate::connector::recovery::{self, discard};
use crate::connector::{DefineWork, ReadRequest, Result, Role};

pub async fn run(
    host: &Host,
    work: &DefineWork,
    outdated: &Outdated,
    rows: &ReadRequest,
) -> Result<()> {
    let mut session = host.open(Role::Target, Duty::Load).await?;
    let books = fence::find(&mut session, host).await?.ok_or_else(gone)?;
    recovery::register(&mut session, &books, work).await?;
    let name = qualified(
        host.schema_of(rows.table.schema.as_deref()),
        &rows.table.name,
    );
    let triggers_off = session
        .run("SET session_replication_role = replica")
        .await
        .is_ok();
    if !triggers_off && has_delete_triggers(&mut session, &name).await? {
        return Err(discard::would_fire_triggers(rows));
    }
    // ONLY excludes child tables. The job's rows are deleted through a partitioned table only if
    // they were loaded through it.
    let sql = format!(
        "SELECT relkind::text FROM pg_catalog.pg_class WHERE oid = {}::regclass",
        text(&name)
    );
    let is_partitioned = session.cell(&sql).await?.as_deref() == Some("p");
    let only = if is_partitioned && rows.form == common::schema::CellForm::Canonical {
        ""
    } else {
        "ONLY "
    };
    let statements = if outdated.key.is_none() && work.spec.makes_tables() && !is_partitioned {
        vec![format!("TRUNCATE ONLY {name}")]
    } else {
        discard::deletes(&format!("{only}{name}"), rows, condition)
    };
    session.run("BEGIN").await?;
    if discard::retract(&mut session, &books, &work.job, outdated).await? {
        for sql in statements {
            session.run_within(&sql, limits::DEFINE_DEADLINE_MS).await?;
        }
    }
    session.run("COMMIT").await?;
    Ok(())
}

/// Returns whether the table has enabled DELETE triggers, including those of foreign keys that
/// reference it.
async fn has_delete_triggers(session: &mut Session, table: &str) -> Result<bool> {
    let sql = format!(
        "SELECT '1' FROM pg_catalog.pg_trigger WHERE tgrelid = {}::regclass AND tgtype & 8 <> 0 AND tgenabled IN ('O', \
         'A') LIMIT 1",
        text(table)
    );
    Ok(session.row(&sql).await?.is_some())
}
