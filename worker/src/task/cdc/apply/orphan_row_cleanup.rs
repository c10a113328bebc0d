//! Cleans up child rows whose parent was deleted while either table was being copied.
//!
//! Cleanup runs once, when all tables are at the same log position. Each orphan is checked against the
//! source, which may have orphans of its own or match a parent that the target does not match, for
//! example through a case-insensitive collation.

use std::collections::BTreeSet;

use common::base::id::TableNo;
use common::cdc::foreign_key_cascade::{CascadeEffect, Cascades, project_row};
use common::cdc::net_changes::OwnedRow;
use common::cdc::{FollowMode, StaleCause, TableSuspension};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::ForeignKey;
use connector_base::api::foreign_key_row_search::{SearchCondition, columns_named};
use connector_base::{CdcSource, ReadRequest, Result};

use super::cascade_writer::{CascadeWriter, SEARCH_VALUES_MAX, to_batch, to_rows};
use super::text_keys;

/// Applies the ON DELETE actions to the orphans in the scheduled tables. Returns whether cleanup ran.
pub(crate) async fn clean_up(
    writer: &mut CascadeWriter<'_, '_>,
    source: &dyn CdcSource,
) -> Result<bool> {
    let order = writer.checkpoint.position.order;
    let is_ahead = writer.checkpoint.since.values().any(|since| *since > order);
    let tracker = writer.tracker;
    let mut watched = tracker.text_keys.clone();
    let expects_cascades = !writer.strict && writer.session.plan.follow == FollowMode::Live;
    watched.retain(|child, _| expects_cascades || writer.checkpoint.orphaned.contains(child));
    if (writer.checkpoint.orphaned.is_empty() && watched.is_empty()) || is_ahead {
        return Ok(false);
    }
    let (foreign_keys, mut unexplained) = (&tracker.foreign_keys, BTreeSet::new());
    let mut remaining = std::mem::take(&mut writer.checkpoint.orphaned);
    while let Some(child) = next_table(foreign_keys, &remaining) {
        remaining.remove(&child);
        for (number, key) in foreign_keys.keys().iter().enumerate() {
            // The descendants of a suspended or deferred table are corrected together with it.
            if key.child == child
                && writer.is_replicated(key)
                && let Some(action) = key.orphaned()
                && clean_up_foreign_key(writer, source, number, &action, &mut unexplained).await?
            {
                remaining.extend(foreign_keys.to(child).map(|(_, key)| key.child));
            }
        }
    }
    let watched = Vec::from_iter(watched.into_values().flatten());
    for number in watched {
        let key = &foreign_keys.keys()[number];
        let orphans = SearchCondition::Orphans(key.parent, key.referenced.clone());
        if writer.is_replicated(key)
            && (unexplained.contains(&number) || text_keys::has_child(writer, key, orphans).await?)
        {
            let suspension = TableSuspension::stale(StaleCause::UntracedCascade, text_keys::DETAIL);
            writer.checkpoint.apart.aside.insert(key.child, suspension);
        }
    }
    Ok(true)
}

/// Selects parents before their children, unless the foreign keys form a cycle.
fn next_table(cascades: &Cascades, remaining: &BTreeSet<TableNo>) -> Option<TableNo> {
    let keys = cascades.keys().iter();
    let waiting = keys.filter(|key| key.parent != key.child && remaining.contains(&key.parent));
    let waiting: BTreeSet<TableNo> = waiting.map(|key| key.child).collect();
    remaining
        .difference(&waiting)
        .next()
        .or(remaining.first())
        .copied()
}

/// Cleans up the orphans of one foreign key. Returns whether rows were deleted, which may orphan
/// their own children. Adds the key to `unexplained` if an orphan may have missed an update instead.
async fn clean_up_foreign_key(
    writer: &mut CascadeWriter<'_, '_>,
    source: &dyn CdcSource,
    number: usize,
    action: &CascadeEffect,
    unexplained: &mut BTreeSet<usize>,
) -> Result<bool> {
    let tracker = writer.tracker;
    let key = &tracker.foreign_keys.keys()[number];
    let updates = ["CASCADE", "SET NULL"].contains(&key.key.on_update.as_str());
    let condition = SearchCondition::Orphans(key.parent, key.referenced.clone());
    let (mut search, mut deleted) = (writer.child_search(key, action, condition), false);
    loop {
        let (mut found, is_last) = writer.next_page(&mut search).await?;
        let values: BTreeSet<OwnedRow> = found
            .iter()
            .map(|row| project_row(row, &key.columns))
            .collect();
        if updates
            && values
                .iter()
                .any(|value| !tracker.was_vacated(number, value))
        {
            unexplained.insert(number);
        }
        let [parent, child] = [key.parent, key.child].map(|no| &*writer.session.tables[&no].plan);
        let retained = source_orphans(source, parent, child, &key.key, values).await?;
        let before = found.len();
        found.retain(|row| !retained.contains(&project_row(row, &key.columns)));
        if updates && parent.has_filter() && !writer.strict {
            // A parent outside the filter may only have changed its key since the target's position.
            found.retain(|row| tracker.may_be_deleted(number, &project_row(row, &key.columns)));
        }
        // The next search returns the retained rows again.
        search.limit = search.limit.max((before - found.len()) * 2);
        deleted |= *action == CascadeEffect::Deleted && !found.is_empty();
        writer.apply_action(key, action, found).await?;
        if is_last {
            return Ok(deleted);
        }
    }
}

/// Returns the `values` that have children but no identical parent on the source. A parent that has
/// them now was inserted after the target's position, and so were its children.
async fn source_orphans(
    source: &dyn CdcSource,
    parent: &TablePlan,
    child: &TablePlan,
    key: &ForeignKey,
    values: BTreeSet<OwnedRow>,
) -> Result<BTreeSet<OwnedRow>> {
    let mut orphans = BTreeSet::new();
    for chunk in Vec::from_iter(values).chunks(SEARCH_VALUES_MAX) {
        let chunk = to_batch(key.columns.len(), chunk);
        // Read the children first, so that a parent inserted between the reads is seen.
        let children = matching_values(source, child, &key.columns, &chunk).await?;
        if parent.has_filter() {
            // The target lacks the parents that the filter excludes.
            orphans.extend(children);
        } else if !children.is_empty() {
            let parents = matching_values(source, parent, &key.references_columns, &chunk).await?;
            orphans.extend(children.difference(&parents).cloned());
        }
    }
    Ok(orphans)
}

/// Returns the values in the columns `names` that the source considers equal to one of `values`.
async fn matching_values(
    source: &dyn CdcSource,
    table: &TablePlan,
    names: &[String],
    values: &RowBatch,
) -> Result<BTreeSet<OwnedRow>> {
    let mut request = ReadRequest::whole_source(table);
    request.table.columns = columns_named(&table.source, names)
        .into_iter()
        .cloned()
        .collect();
    let (mut reader, mut found) = (
        source.search_rows(request, names, values).await?,
        BTreeSet::new(),
    );
    while let Some(read) = reader.next().await? {
        found.extend(to_rows(&read));
    }
    Ok(found)
}
