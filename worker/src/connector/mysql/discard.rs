//! Deletes the rows of outdated committed partitions from the target, in the same transaction as
//! their ledger rows, so that they can be copied again.

use common::limits;
use common::snapshot::Outdated;

use super::quote::{table_name, text};
use super::reader::condition;
use super::session::Host;
use super::writer;
use crate::connector::recovery::books::gone;
use crate::connector::recovery::{self, discard};
use crate::connector::{DefineWork, ReadRequest, Result};

pub async fn run(
    host: &Host,
    work: &DefineWork,
    outdated: &Outdated,
    rows: &ReadRequest,
) -> Result<()> {
    let (mut session, books) = writer::connect(host).await?;
    let books = books.ok_or_else(gone)?;
    recovery::register(&mut session, &books, work).await?;
    let triggers = format!(
        "SELECT 1 FROM information_schema.triggers WHERE event_object_schema = {} AND event_object_table = {} AND \
         event_manipulation = 'DELETE'",
        text(rows.table.schema.as_deref().unwrap_or(&host.database)),
        text(&rows.table.name)
    );
    if session.row(&triggers).await?.is_some() {
        return Err(discard::would_fire_triggers(rows));
    }
    session.run("START TRANSACTION").await?;
    if discard::retract(&mut session, &books, &work.job, outdated).await? {
        for sql in discard::deletes(&table_name(&host.database, &rows.table), rows, condition) {
            session.run_within(&sql, limits::DEFINE_DEADLINE_MS).await?;
        }
    }
    session
        .run_within("COMMIT", limits::DEFINE_DEADLINE_MS)
        .await?;
    Ok(())
}
