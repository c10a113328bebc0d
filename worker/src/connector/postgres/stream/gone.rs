//! Relations that the log has and the job hasn't. The log says what they were called, not whose partitions they
//! were: that stood in a catalogue which has forgotten it. If one held rows of the job until it was dropped, renamed
//! or detached, a table of the job isn't what was copied any more, and that is what a look finds.

use super::message::Relation;
use super::{Known, Stream, place};
use crate::connector::Result;

impl Stream {
    /// Classifies a replicated relation that is neither a job table nor currently a partition of
    /// one.
    ///
    /// The WAL records a relation's name but not its parent. If it held rows of the job before it
    /// was dropped, renamed or detached, a catalog poll finds that a job table has changed.
    pub(super) async fn unplanned(&mut self, relation: &Relation) -> Result<Known> {
        let name = format!("{}.{}", relation.schema, relation.name);
        let is_gone = self.is_gone(relation.oid).await?;
        if is_gone || !self.is_stranger(&name) {
            let changed = self.looks.changed(&mut self.catalog, &self.tables);
            if let Some((no, name, statement)) = changed.await? {
                return Ok(Known::Drifted {
                    table: Some(no),
                    name,
                    statement,
                });
            }
        }
        // The relation was created and dropped since the last poll, or its table is already
        // suspended, so its rows can be skipped. An incremental backup still needs them for
        // point-in-time restore.
        if is_gone && !self.keeps_moments {
            return Ok(Known::Gone);
        }
        Ok(Known::Drifted {
            table: None,
            name,
            statement: "the table is not part of the job; it was created, renamed or attached after \
                 planning".to_owned(),
        })
    }

    /// Returns whether the table is known to be outside the job.
    pub(super) fn is_stranger(&self, name: &str) -> bool {
        let default = format!("{}.", self.default_schema);
        let bare = name.strip_prefix(&default).unwrap_or(name);
        [name, bare]
            .iter()
            .any(|name| self.strangers.contains(*name))
    }

    /// Returns whether the relation has been dropped. Absence from the catalog counts only if the
    /// current transaction is already visible, because a commit reaches the WAL before other
    /// sessions see it.
    async fn is_gone(&mut self, oid: u32) -> Result<bool> {
        let snapshot = self.catalog.snapshot_without(oid).await?;
        match (&self.open, snapshot) {
            (Some(open), Some(snapshot)) => place::is_in(&open.origin, &snapshot),
            _ => Ok(false),
        }
    }
}
