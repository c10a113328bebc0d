//! Children whose parent went while they, or it, were being copied: see [`super::cascade`]. They are looked for once,
//! when all tables stand at one place of the log. The source is asked about each: it may have orphans of its own,
//! and find a parent where the target doesn't, as by a text in another case.

use std::collections::BTreeSet;

use common::change::cascade::{Cascade, Fate, cells};
use common::change::net::Row;
use common::id::TableNo;
use common::plan::TablePlan;
use common::schema::ForeignKey;
use common::value::RowBatch;

use super::Set;
use super::cascade::{VALUES_MAX, batch, rows};
use crate::connector::search::{Among, columns_named};
use crate::connector::{Followable, ReadRequest, Result};

impl Set<'_> {
    /// A new copy has met no cascade from another table, and while the old one wasn't followed none went through it.
    pub(super) fn note_orphaned(&mut self, copied: &[TableNo]) {
        let mut reached = BTreeSet::new();
        for no in copied {
            self.cascades.reach(*no, &mut reached);
        }
        let children = self.cascades.keys().iter().map(|key| key.child);
        let children = children.filter(|child| reached.contains(child));
        self.next.orphaned.extend(children);
    }

    /// Gives the orphans of [`common::change::Mark::orphaned`] their fate, and commits. Nothing is gathered by now.
    pub async fn sweep(&mut self, source: &dyn Followable) -> Result<()> {
        let order = self.next.position.order;
        let is_ahead = self.next.since.values().any(|since| *since > order);
        if self.next.orphaned.is_empty() || is_ahead {
            return Ok(());
        }
        let mut due = std::mem::take(&mut self.next.orphaned);
        while let Some(child) = self.highest(&due) {
            due.remove(&child);
            let keys = self.cascades.keys().iter().filter(|key| key.child == child);
            for key in keys.cloned().collect::<Vec<Cascade>>() {
                // Its new copy has them looked for again.
                let is_aside = |no| self.next.apart.aside.contains_key(no);
                if [key.parent, child].iter().any(is_aside) {
                    continue;
                }
                if let Some(fate) = key.orphaned()
                    && self.sweep_one(source, &key, &fate).await?
                {
                    due.extend(self.cascades.to(child).map(|(_, own)| own.child));
                }
            }
        }
        self.write_mark().await
    }

    /// Parents come before their children, as far as keys don't go round.
    fn highest(&self, due: &BTreeSet<TableNo>) -> Option<TableNo> {
        let keys = self.cascades.keys().iter();
        let waiting = keys.filter(|key| key.parent != key.child && due.contains(&key.parent));
        let waiting: BTreeSet<TableNo> = waiting.map(|key| key.child).collect();
        due.difference(&waiting).next().or(due.first()).copied()
    }

    /// Whether rows went, whose own children are orphans now.
    async fn sweep_one(
        &mut self,
        source: &dyn Followable,
        key: &Cascade,
        fate: &Fate,
    ) -> Result<bool> {
        let among = Among::Orphans(key.parent, key.referenced.clone());
        let (mut search, mut went) = (self.search(key, fate, among), false);
        loop {
            let (mut found, is_all) = self.page(&mut search).await?;
            let values = found.iter().map(|row| cells(row, &key.columns)).collect();
            let tables = [key.parent, key.child].map(|no| &self.tables[&no].plan);
            let (kept, before) = (kept(source, tables, &key.key, values).await?, found.len());
            found.retain(|row| !kept.contains(&cells(row, &key.columns)));
            // Those that stay are found again.
            search.limit = search.limit.max((before - found.len()) * 2);
            went |= *fate == Fate::Deleted && !found.is_empty();
            self.change(key, fate, found).await?;
            if is_all {
                return Ok(went);
            }
        }
    }
}

/// Those of the values that children at the source have. Where a parent has them by now, it came beyond the
/// target's position, and so did its children.
async fn kept(
    source: &dyn Followable,
    [parent, child]: [&TablePlan; 2],
    key: &ForeignKey,
    values: BTreeSet<Row>,
) -> Result<BTreeSet<Row>> {
    let mut kept = BTreeSet::new();
    for some in Vec::from_iter(values).chunks(VALUES_MAX) {
        let some = batch(key.columns.len(), some);
        // Children first: a parent that comes in between is seen.
        let children = found(source, child, &key.columns, &some).await?;
        if !children.is_empty() {
            let parents = found(source, parent, &key.references_columns, &some).await?;
            kept.extend(children.difference(&parents).cloned());
        }
    }
    Ok(kept)
}

/// What the source has in these columns and takes for one of the values.
async fn found(
    source: &dyn Followable,
    table: &TablePlan,
    names: &[String],
    values: &RowBatch,
) -> Result<BTreeSet<Row>> {
    let mut request = ReadRequest::source(table, Vec::new(), Vec::new());
    request.table.columns = columns_named(&table.source, names)
        .into_iter()
        .cloned()
        .collect();
    let (mut reader, mut found) = (
        source.having(request, names, values).await?,
        BTreeSet::new(),
    );
    while let Some(read) = reader.next().await? {
        found.extend(rows(&read));
    }
    Ok(found)
}
