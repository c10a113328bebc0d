//! What neither the log nor the target tells of a row is read at the source as it was at one moment, V:
//! see [`common::change::net`].
//!
//! A replay over a copy keeps V from its beginning. One that stands exactly where the log is takes V when a
//! change leaves a value unknown ([`common::change::ChangeBatch::unknown`]), with that change in it. Until
//! the replay is beyond V it is one over rows that may be newer, in these values, and V is let go then.

use std::collections::BTreeSet;
use std::time::Duration;

use common::change::net::{NetChanges, Patch};
use common::code::{Code, ErrorClass};
use common::id::TableNo;
use common::limits;
use common::value::RowBatch;
use tokio::time::{Instant, sleep};

use super::{Key, Set};
use crate::connector::{Connector, Error, FetchRequest, Held, Result};

/// Rows that are read again in one go, at first.
const AGAIN_ROWS: usize = 16;
/// Between two looks whether a transaction is seen by others.
const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// Values that the log doesn't tell, of one table.
#[derive(Default)]
pub struct Unknown {
    pub keys: BTreeSet<Key>,
    pub columns: BTreeSet<u32>,
}

impl Set<'_> {
    /// Everything that was read ahead of the log, at V or otherwise, is in the target, or gathered for it.
    pub fn is_beyond_held(&self) -> bool {
        let is_beyond = |held: &Held| self.next.position.order >= held.end;
        self.held.as_ref().is_none_or(is_beyond) && self.next.position.order >= self.read_until
    }

    /// The table of which the source has refused to read rows again.
    pub fn unread(&self) -> Option<TableNo> {
        self.unread
    }

    /// Takes V, if what it is needed for isn't in one that is kept.
    pub(super) async fn look_up(&mut self, source: &dyn Connector) -> Result<()> {
        let source = source.followable()?;
        let deadline = Instant::now() + Duration::from_millis(limits::BEGIN_DEADLINE_MS);
        while self.exact {
            let Some(held) = source.hold().await? else {
                let what = "the log leaves out values, and the source can't be read as it was";
                return Err(Error::permanent(Code::Internal, what));
            };
            // A server may send a transaction before others see it.
            if source.is_in(&self.origin, &held.snapshot)? {
                // What was gathered before is exact, and needs what is kept.
                self.apply().await?;
                self.held = Some(held);
                self.exact = false;
                // So that a quiet log goes on beyond it.
                source.log_end().await?;
            } else if Instant::now() > deadline {
                let what = "a transaction that the log has isn't seen at the source";
                return Err(Error::transient(Code::SourceFailed, what));
            } else {
                sleep(LOOK_AGAIN).await;
            }
        }
        Ok(())
    }

    /// Reads rows at V that got another key and aren't there, or `only` some columns of those that are.
    pub(super) async fn read_again(
        &mut self,
        no: TableNo,
        mut keys: &[Key],
        only: Option<&BTreeSet<u32>>,
    ) -> Result<()> {
        let (Some(held), Some(table)) = (&mut self.held, self.tables.get_mut(&no)) else {
            let what = format!("a row of {no} is to be read again, and nothing was kept for it");
            return Err(Error::permanent(Code::Internal, what));
        };
        let mut count = AGAIN_ROWS;
        while !keys.is_empty() {
            let (some, rest) = keys.split_at(count.min(keys.len()));
            keys = rest;
            let mut request = FetchRequest {
                table: table.plan.clone(),
                no,
                keys: RowBatch::new(table.key.len()),
            };
            for cell in some.iter().flatten() {
                request.keys.push(cell);
            }
            let fetched = held.fetch(request).await;
            if matches!(&fetched, Err(error) if error.class == ErrorClass::Permanent) {
                self.unread = Some(no);
            }
            let rows = table.rows(fetched?)?;
            count = if rows.is_full() {
                (count / 2).max(1)
            } else {
                count * 2
            };
            let patches = only.map(|columns| patches(&rows, &table.key, columns));
            let changes = NetChanges {
                table: no,
                truncate: false,
                deletes: RowBatch::new(table.key.len()),
                inserts: match only {
                    Some(_) => RowBatch::new(rows.columns()),
                    None => rows,
                },
                patches: patches.unwrap_or_default(),
                strict: false,
            };
            self.applier.apply(changes).await?;
        }
        Ok(())
    }
}

fn patches(rows: &RowBatch, key: &[usize], columns: &BTreeSet<u32>) -> Vec<Patch> {
    let cells: Vec<Option<&[u8]>> = rows.cells().collect();
    let each = cells.chunks(rows.columns().max(1)).map(|row| Patch {
        key: { key.iter() }
            .map(|place| row[*place].unwrap_or_default().to_vec())
            .collect(),
        cells: { columns.iter() }
            .map(|column| (*column, row[*column as usize].map(<[u8]>::to_vec)))
            .collect(),
        came: false,
    });
    each.collect()
}
