//! Interprets the poll result of one table: how its definition differs from the plan, and whether its
//! rows may have changed without being logged.

use std::collections::BTreeMap;

use common::base::id::TableNo;
use common::plan::TablePlan;
use common::schema::history::{ColumnId, RenamedLabel};
use common::schema::log_gap::LogGap;
use common::schema::{CanonicalType, Engine, PartitionRole};
use connector_base::Result;
use connector_base::api::change_stream_and_applier::DdlEffect;
use serde::Deserialize;

use super::{PolledPublication, SchemaPoller};
use crate::cdc::catalog_lookup::StreamCatalog;
use crate::cdc::decode::tuple_decoder::describe_columns;
use crate::cdc::position::{PolledCatalogState, XidSnapshot, is_later_snapshot, snapshot_age_sql};
use crate::cdc::prerequisites::is_logged;
use crate::cdc::schema_history::TableVersion;
use crate::cdc::schema_history::enum_labels::LabelChanges;
use crate::connection::md5_hash::short_md5_hex;

/// Number of rows among which one that predates a table rewrite is sought.
const SAMPLED_ROWS: u32 = 1_000;

/// The name of a relation and the transaction that left it empty, as far as they are known.
type RewrittenRelation = (Option<String>, Option<u32>);

/// The poll result for a table that may have changed.
#[derive(Debug, Deserialize)]
pub(super) struct PolledTable {
    no: u32,
    found: bool,
    /// True if the table's `pg_class` row has changed for any reason.
    is_touched: bool,
    /// True if a table without a history was renamed.
    is_renamed: bool,
    is_made: bool,
    is_partition: bool,
    is_published: bool,
    /// True if any relation that stores the table's rows is unlogged.
    is_unlogged: bool,
    is_hypertable: bool,
    /// True if the table may have been truncated on a server that does not publish TRUNCATE.
    may_have_new_file: bool,
    /// See [`super::query::rewritten_relations`].
    rewrites: Option<Vec<RewrittenRelation>>,
    /// False if different rows may have shared a value of the planned change key.
    has_key: bool,
    /// True if ALTER TABLE may have rewritten the rows.
    rewritten: bool,
    altered_columns: Option<MissingValues>,
    /// `None` if the columns and the definition hash are unchanged.
    version: Option<TableVersion>,
    /// The user-defined column types whose catalog entries have changed.
    types: Option<Vec<PolledType>>,
    /// Hash of the leaf partitions that already existed at the previous poll. The next field is the
    /// hash of all current ones.
    before: Option<String>,
    now: Option<String>,
    came: Option<Vec<AttachedPartition>>,
}

impl PolledTable {
    /// Replaces the lists of partitions that the query returns with their hashes.
    pub(super) fn hash_partitions(&mut self) {
        let of_version = self
            .version
            .as_mut()
            .and_then(|version| version.partitions_hash.as_mut());
        for list in [self.before.as_mut(), self.now.as_mut(), of_version]
            .into_iter()
            .flatten()
        {
            *list = short_md5_hex(list.as_bytes());
        }
    }
}

#[derive(Debug, Deserialize)]
struct PolledType {
    name: String,
    /// The enum values, or `None` for a composite type.
    labels: Option<Vec<String>>,
    /// True if an existing enum value was renamed. A rename of the newest value cannot be
    /// distinguished from an addition.
    is_renamed: bool,
}

/// A newly attached table partition, with the transaction and command that attached it.
#[derive(Debug, Deserialize)]
struct AttachedPartition {
    name: String,
    xid: String,
    command: i64,
}

/// The effect of a change, its description, and the reason for the effect.
type DetectedChange = (DdlEffect, String, &'static str);
type ChangeVerdict = Option<DetectedChange>;

/// For each altered column, the distinct values that it has in rows stored before it was added, as
/// `bytea` text. They are `None` if a rewrite has erased them.
type MissingValues = BTreeMap<ColumnId, Option<Vec<Option<String>>>>;

/// What a poll has found out about one table.
pub(crate) struct ExaminedTable {
    pub no: TableNo,
    pub name: String,
    /// The planned version, if its columns can be identified in the current one.
    pub planned: Option<TableVersion>,
    pub is_dropped: bool,
    pub current: Option<TableVersion>,
    pub missing_values: MissingValues,
    pub renamed_labels: Vec<RenamedLabel>,
    /// True if the definition hash differs from the history's.
    pub has_new_metadata: bool,
    /// False if a standby has replayed a column change between its snapshot and the poll.
    pub is_in_snapshot: bool,
    /// True if the definition is known to be unchanged, so that a table sync suffices.
    pub(super) only_lost_rows: bool,
    pub(super) rewrites: Vec<RewrittenRelation>,
    definition_change: ChangeVerdict,
    row_change: ChangeVerdict,
}

impl ExaminedTable {
    /// Returns the change of the columns or rows with the greatest effect.
    pub(crate) fn change(&self) -> Option<&DetectedChange> {
        let changes = self.row_change.iter().chain(&self.definition_change);
        changes.max_by_key(|change| change.0)
    }

    pub(crate) fn effect(&self) -> DdlEffect {
        self.change().map_or(DdlEffect::Beside, |change| change.0)
    }

    pub(crate) fn statement(&self) -> String {
        let change = self.change().map(|change| change.1.as_str());
        change
            .unwrap_or("the table's definition was altered")
            .to_owned()
    }

    pub(crate) fn reason(&self) -> &'static str {
        self.change()
            .map_or("no row has changed", |change| change.2)
    }

    pub(crate) fn has_altered_columns(&self) -> bool {
        !self.missing_values.is_empty()
    }

    /// Returns the reason why the WAL and the column identities may not explain the current rows.
    pub(crate) fn unlogged_rows(&self) -> Option<String> {
        let unidentified = self
            .definition_change
            .as_ref()
            .filter(|_| self.planned.is_none());
        self.row_change
            .as_ref()
            .or(unidentified)
            .map(|change| change.1.clone())
    }
}

const NOT_LOGGED: &str =
    "logical replication does not report how this change affected existing rows";

fn rows(statement: &str) -> ChangeVerdict {
    Some((DdlEffect::Rows, statement.to_owned(), NOT_LOGGED))
}

impl SchemaPoller {
    /// Compares a polled table with its plan, and records its partitions in the new `state`.
    pub(super) async fn examine_table(
        &self,
        catalog: &mut StreamCatalog,
        plans: &[TablePlan],
        mut seen: PolledTable,
        state: &mut PolledCatalogState,
    ) -> Result<ExaminedTable> {
        let (no, plan) = (TableNo(seen.no), &plans[seen.no as usize]);
        let stored = self.versions.get(&no).map(|versions| &versions.planned);
        let (since, mut partitions) = match stored {
            Some(version) if !is_later_snapshot(&self.state.snapshot, &version.snapshot) => {
                (&version.snapshot, version.partitions_hash.as_ref())
            }
            _ => (&self.state.snapshot, self.state.partitions.get(&seen.no)),
        };
        if !is_logged(&plan.source) {
            // Only the definition matters, because the rows are synced when writes stop.
            (seen.is_published, seen.rewrites, partitions) = (true, None, None);
            (seen.may_have_new_file, seen.came, seen.now) = (false, None, None);
        }
        let leaves = seen.now.clone().map(|now| (seen.no, now));
        state.partitions.extend(leaves);
        let tables_changed =
            !["", state.tables_hash.as_str()].contains(&self.state.tables_hash.as_str());
        seen.may_have_new_file &= tables_changed;
        seen.is_made |= seen.is_renamed && (tables_changed || !seen.is_published);
        let missing_values = seen.altered_columns.take().unwrap_or_default();
        let altered = Vec::from_iter(missing_values.keys().copied());
        let (mut planned, mut is_in_snapshot) = (None, true);
        if let Some(now) = &mut seen.version {
            let inferred = || now.infer_planned(plan, &altered);
            planned = stored.cloned().or_else(inferred).filter(|_| !seen.is_made);
            (now.snapshot, now.lsn) = (state.snapshot.clone(), state.lsn);
            let snapshot = XidSnapshot::parse(&state.snapshot)?;
            let mut rows = now.attributes.iter();
            is_in_snapshot =
                rows.all(|row| !altered.contains(&row.number) || snapshot.is_visible(row.xmin));
        }
        let labels = self.label_changes(&seen);
        let definition_change = detect_definition_change(plan, &seen, planned.as_ref())
            .or_else(|| describe_label_changes(&labels));
        let versions = planned.as_ref().zip(seen.version.as_ref());
        let mut row_change = self
            .detect_publication_gap(&seen)
            .or_else(|| detect_row_change(plan, &seen, partitions))
            .or_else(|| detect_type_change(plans, &seen, &labels))
            .or_else(|| detect_untraced_change(versions?, &altered, stored.is_some()));
        if row_change.is_none() {
            row_change = detect_attached_rows(catalog, &seen).await?;
        }
        let is_unchanged = row_change.is_none() && definition_change.is_none();
        if row_change.is_none() {
            row_change = detect_unlogged_period(catalog, &seen, since).await?;
        }
        Ok(ExaminedTable {
            no,
            name: plan.source.full_name(),
            has_new_metadata: versions.is_some_and(|(a, b)| a.definition_hash != b.definition_hash),
            planned,
            is_dropped: !seen.found && seen.version.is_none(),
            current: seen.version,
            missing_values,
            renamed_labels: labels.renamed,
            is_in_snapshot,
            only_lost_rows: is_unchanged && row_change.is_some(),
            rewrites: seen.rewrites.unwrap_or_default(),
            definition_change,
            row_change,
        })
    }

    fn label_changes(&self, seen: &PolledTable) -> LabelChanges {
        match (self.versions.get(&TableNo(seen.no)), &seen.version) {
            (Some(versions), Some(now)) => LabelChanges::between(versions, now),
            _ => LabelChanges::default(),
        }
    }

    /// Returns a change if a DBA's publication may have omitted changes of the table.
    fn detect_publication_gap(&self, seen: &PolledTable) -> ChangeVerdict {
        let PolledPublication::External(name) = &self.publication else {
            return None;
        };
        (seen.found && !seen.is_made && !seen.is_unlogged && !seen.is_published).then(|| {
            let statement =
                format!("publication {name} was altered or stopped including the table");
            let reason = "changes of the table may be missing from the replication stream";
            (DdlEffect::Rows, statement, reason)
        })
    }
}

/// Returns a change if the table's name, columns or parent differ from the plan.
fn detect_definition_change(
    plan: &TablePlan,
    seen: &PolledTable,
    before: Option<&TableVersion>,
) -> ChangeVerdict {
    if !seen.found {
        return rows("the table was dropped or renamed");
    }
    if seen.is_made {
        return rows("the table was replaced by another table with the same name");
    }
    let is_leaf = plan.source.member == Some(PartitionRole::Leaf);
    if seen.is_touched && is_leaf != seen.is_partition {
        return rows(if is_leaf {
            "the table was detached from its partitioned table"
        } else {
            "the table was attached as a partition"
        });
    }
    let now = seen.version.as_ref()?;
    if before.is_some_and(|old| (&old.schema, &old.name) != (&now.schema, &now.name)) {
        return rows(&format!(
            "the table was renamed to {}.{}",
            now.schema, now.name
        ));
    }
    let planned: Vec<(&str, &str)> = { plan.source.copied_columns() }
        .map(|column| (&*column.name, &*column.native_type))
        .collect();
    // Generated columns count only if they are copied, as they are to another engine.
    let is_named = |name: &str| planned.iter().any(|(known, _)| *known == name);
    let columns = now
        .columns()
        .filter(|column| !column.is_generated || is_named(&column.name));
    let columns = Vec::from_iter(columns.map(|column| (&*column.name, &*column.type_name)));
    let retained = Vec::from_iter(
        columns
            .iter()
            .copied()
            .filter(|column| planned.contains(column)),
    );
    let statement = describe_columns(columns.iter().copied());
    if retained != planned {
        return rows(&statement);
    }
    if before.is_some_and(|old| old.has_name_reused_in(now)) {
        return rows("a column was dropped and added again");
    }
    (columns.len() > retained.len()).then_some((
        DdlEffect::Columns,
        statement,
        "columns were added",
    ))
}

/// Returns a change if the column identities do not tell which values the target has. A plan without
/// a history may already include a reused name. A change that precedes the previous poll was made
/// while the table was suspended, and a table sync may have copied its result.
fn detect_untraced_change(
    (before, now): (&TableVersion, &TableVersion),
    altered: &[ColumnId],
    has_history: bool,
) -> ChangeVerdict {
    let is_missed = now.columns().any(|new| {
        let old = before
            .column(new.number)
            .map(|column| (&column.name, column.type_oid, column.modifier));
        !altered.contains(&new.number) && old != Some((&new.name, new.type_oid, new.modifier))
    });
    if is_missed || (!has_history && before.has_name_reused_in(now)) {
        return rows("columns were altered at an unknown time");
    }
    None
}

/// Returns a change if the WAL may lack changes of the rows, or may not identify them. `partitions` is
/// the hash of the table's earlier partitions.
fn detect_row_change(
    plan: &TablePlan,
    seen: &PolledTable,
    partitions: Option<&String>,
) -> ChangeVerdict {
    if !seen.found || seen.is_made {
        return detect_definition_change(plan, seen, None);
    }
    if seen.is_hypertable && !plan.source.is_hypertable() {
        return rows("the table became a hypertable");
    }
    let was_unlogged = Engine::Postgres.dialect().log_gap(&plan.source) == Some(LogGap::Unlogged);
    match (was_unlogged, seen.is_unlogged) {
        (true, false) => return rows("the table is now logged"),
        (false, true) => return rows("the table or one of its table partitions is now unlogged"),
        _ => {}
    }
    if !seen.is_published && seen.came.is_some() {
        return rows("a table partition was added, which this server version does not publish");
    }
    if !seen.is_published {
        return rows("the table was removed from the job's publication");
    }
    if seen.may_have_new_file {
        return rows("the table was truncated or rewritten");
    }
    if seen.rewritten {
        return rows("the table was rewritten with different values or columns");
    }
    if !seen.has_key {
        let statement = "the key that identifies its rows was dropped or replaced".to_owned();
        let reason = "rows that share the old key cannot be replicated";
        return Some((DdlEffect::Rows, statement, reason));
    }
    if partitions.is_some_and(|before| seen.before.as_ref() != Some(before)) {
        return rows("a table partition was dropped or detached");
    }
    None
}

fn describe_label_changes(labels: &LabelChanges) -> ChangeVerdict {
    let statement = match labels.renamed.first() {
        Some(label) => format!("enum value {} was renamed to {}", label.from, label.to),
        None if labels.is_ambiguous => "enum values were renamed".to_owned(),
        None => return None,
    };
    Some((DdlEffect::Columns, statement, NOT_LOGGED))
}

/// Returns a change if a column's enum or composite type was altered in a way that affects existing
/// values.
fn detect_type_change(
    plans: &[TablePlan],
    seen: &PolledTable,
    labels: &LabelChanges,
) -> ChangeVerdict {
    if labels.is_ambiguous {
        return describe_label_changes(labels);
    }
    let now = seen
        .types
        .iter()
        .flatten()
        .filter(|now| now.labels.is_none() || labels.renamed.is_empty())
        .find(|now| affects_existing_values(plans, now))?;
    let has = match &now.labels {
        Some(labels) => format!("the enum values {}", labels.join(", ")),
        None => "different attributes".to_owned(),
    };
    let statement = format!("type {} now has {has}", now.name);
    Some((DdlEffect::Columns, statement, NOT_LOGGED))
}

/// Returns whether a type change affects existing rows. Adding enum values does not.
fn affects_existing_values(plans: &[TablePlan], now: &PolledType) -> bool {
    let mut columns = plans.iter().flat_map(|plan| &plan.source.columns);
    let column = columns.find(|column| column.native_type == now.name);
    match (column.map(|column| &column.canonical), &now.labels) {
        (Some(CanonicalType::Enum { values }), Some(labels)) => {
            let mut left = labels.iter();
            !values.iter().all(|value| left.any(|label| label == value))
        }
        (_, Some(_)) => now.is_renamed,
        (_, None) => true,
    }
}

/// Returns a change if a table partition was attached with existing rows, which logical decoding
/// does not deliver.
async fn detect_attached_rows(
    catalog: &mut StreamCatalog,
    seen: &PolledTable,
) -> Result<ChangeVerdict> {
    for partition in seen.came.iter().flatten() {
        let AttachedPartition { name, xid, command } = partition;
        // Command IDs are not replicated to a standby.
        let sql = format!(
            "SELECT 1::text FROM ONLY {name} WHERE age(xmin) > age('{xid}'::xid) OR (xmin = \
             '{xid}'::xid AND (cmin::text::int8 < {command} OR pg_is_in_recovery())) LIMIT 1"
        );
        if catalog.session().await?.scalar(&sql).await?.is_some() {
            let statement =
                format!("table {name} was attached as a partition while it already contained rows");
            return Ok(Some((DdlEffect::Rows, statement, NOT_LOGGED)));
        }
    }
    Ok(None)
}

/// Returns a change if the table may have been unlogged since the poll that took `snapshot`. SET
/// LOGGED rewrites every row, so one older row shows that the rewrite was VACUUM FULL or CLUSTER.
async fn detect_unlogged_period(
    catalog: &mut StreamCatalog,
    seen: &PolledTable,
    snapshot: &str,
) -> Result<ChangeVerdict> {
    let oldest = snapshot_age_sql(snapshot);
    for (name, _) in seen.rewrites.iter().flatten() {
        if let Some(name) = name {
            let sql = format!(
                "SELECT 1::text FROM (SELECT age(xmin) FROM ONLY {name} LIMIT {SAMPLED_ROWS}) \
                 r(age) WHERE r.age NOT BETWEEN 0 AND {oldest} LIMIT 1"
            );
            if catalog.session().await?.scalar(&sql).await?.is_some() {
                continue;
            }
        }
        let statement = "the table was rewritten, as by SET UNLOGGED and SET LOGGED".to_owned();
        let reason = "changes of an unlogged table are missing from the replication stream";
        return Ok(Some((DdlEffect::Rows, statement, reason)));
    }
    Ok(None)
}
