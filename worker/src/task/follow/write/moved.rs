//! Children that followed their parent to other values while they were being copied: see [`super::cascade`]. One whose
//! own key changed by that, from a range that wasn't read yet to one that was, is in no copy and in no log. One that
//! was copied with values which another parent had before is taken for that one's child by the replay.
//!
//! So they are read at the source, as they are now. These rows are newer than the replay, like any of the copy, and
//! it ends beyond the moment of their reading. If they have moved on, it meets that change too.

use common::change::cascade::{Cascade, Due, Fate};
use common::change::net::Row;

use super::Set;
use super::cascade::{batch, replacing, rows};
use crate::connector::{Followable, ReadRequest, Result};

impl Set<'_> {
    /// After what is `done` was done to the rows that the target has.
    pub(super) async fn read_moved(&mut self, source: &dyn Followable, done: &Due) -> Result<()> {
        for (number, fate) in done.keys().filter(|(_, fate)| fate.is_moved()) {
            let Fate::Set(values) = fate else { continue };
            let first = &self.cascades.keys()[*number];
            let mut keys = self.cascades.below(first);
            keys.push(first.clone());
            let is_reused = self.pending.was_vacated(*number, values);
            for key in keys {
                let own = &self.tables[&key.child].key;
                let is_followed = !self.next.apart.aside.contains_key(&key.child);
                let is_own = key.columns.iter().any(|column| own.contains(column));
                // A table without a key was read at a known place of the log.
                if is_followed && (is_own || is_reused && !own.is_empty()) {
                    self.read_children(source, &key, values).await?;
                    self.read_until = source.log_end().await?.order;
                }
            }
        }
        Ok(())
    }

    async fn read_children(
        &mut self,
        source: &dyn Followable,
        key: &Cascade,
        values: &Row,
    ) -> Result<()> {
        let Some(table) = self.tables.get_mut(&key.child) else {
            return Ok(());
        };
        let request = ReadRequest::source(&table.plan, Vec::new(), Vec::new());
        let values = batch(values.len(), [values]);
        let mut reader = source.having(request, &key.key.columns, &values).await?;
        while let Some(read) = reader.next().await? {
            let read: Vec<Row> = rows(&table.rows(read)?).collect();
            self.applier
                .apply(replacing(table, &[], &read, false))
                .await?;
            self.open = true;
        }
        self.next.touched.insert(key.child);
        Ok(())
    }
}
