//! Relations that the log has and the job hasn't. The log says what they were called, not whose partitions they
//! were: that stood in a catalogue which has forgotten it. If one held rows of the job until it was dropped, renamed
//! or detached, a table of the job isn't what was copied any more, and that is what a look finds.

use super::message::Relation;
use super::{Known, Stream, place};
use crate::connector::Result;

impl Stream {
    /// What a relation is to us that is neither a table of the job nor, by now, a partition of one.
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
        // It came and went since the last look, or its table is left out already: no row of it is to stay.
        // A backup of each moment would have to have them all the same.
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

    /// Whether the job knows that this is none of its tables.
    pub(super) fn is_stranger(&self, name: &str) -> bool {
        let default = format!("{}.", self.default_schema);
        let bare = name.strip_prefix(&default).unwrap_or(name);
        [name, bare]
            .iter()
            .any(|name| self.strangers.contains(*name))
    }

    /// Whether it was dropped. One whose making is in the log may still be to come: others see that later.
    async fn is_gone(&mut self, oid: u32) -> Result<bool> {
        let snapshot = self.catalog.snapshot_without(oid).await?;
        match (&self.open, snapshot) {
            (Some(open), Some(snapshot)) => place::is_in(&open.origin, &snapshot),
            _ => Ok(false),
        }
    }
}
