//! The schema history of a PostgreSQL table: its catalog entries as of several snapshots, stored in
//! `TableHistory::native`. A table is identified by its OID, and a column by its attribute number.
//!
//! ALTER TABLE excludes writers. A transaction that one version's snapshot includes, and the previous
//! one's does not, therefore wrote rows with a layout between those two versions.

pub(crate) mod alignment;
pub(crate) mod enum_labels;

use std::collections::BTreeMap;

use common::base::id::TableNo;
use common::plan::TablePlan;
use common::schema::TableSchema;
use common::schema::difference::Backfill;
use common::schema::history::{ColumnId, SchemaHistory};
use connector_base::api::change_stream_and_applier::SKIP_ALL_CHANGES;
use connector_base::{SourceTransaction, StreamRequest};
use serde::{Deserialize, Serialize, Serializer};

use super::decode::pgoutput::RelationColumn;
use super::position::{self, SlotIdentity};

/// A `pg_attribute` row. It is stored and queried as an array of its fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Attribute {
    pub number: ColumnId,
    pub name: String,
    /// The transaction that last changed the row, or 0 if it is unknown.
    pub xmin: u32,
    pub is_dropped: bool,
    pub is_generated: bool,
    pub type_name: String,
    /// 0 if the type is unknown, as is that of a dropped column.
    pub type_oid: u32,
    pub modifier: i32,
    /// The type's length and category, which change only with a table rewrite.
    pub length: Option<i16>,
    pub category: Option<char>,
}

impl Serialize for Attribute {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let fields = (
            self.number,
            &self.name,
            self.xmin,
            self.is_dropped,
            self.is_generated,
            &self.type_name,
            self.type_oid,
            self.modifier,
            self.length,
            self.category,
        );
        fields.serialize(serializer)
    }
}

impl From<&Attribute> for RelationColumn {
    fn from(attribute: &Attribute) -> RelationColumn {
        RelationColumn {
            name: attribute.name.clone(),
            is_identity: false,
            type_oid: attribute.type_oid,
            modifier: attribute.modifier,
        }
    }
}

/// A `pg_enum` row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EnumValue {
    label: String,
    /// The OIDs of the enum type and its array type.
    types: [u32; 2],
}

/// A table's catalog entries as of one snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TableVersion {
    pub snapshot: String,
    /// An LSN after every transaction in the snapshot.
    pub lsn: u64,
    pub oid: u32,
    pub schema: String,
    pub name: String,
    /// All attributes in order, including the dropped ones.
    pub attributes: Vec<Attribute>,
    /// Hash of the columns, defaults, constraints, indexes, types and owned sequences.
    pub definition_hash: i64,
    /// The file numbers of the relations that store the rows, and of their unique indexes.
    pub files: Vec<u32>,
    /// The values of the enum types that the columns use, by OID.
    pub enum_values: BTreeMap<u32, EnumValue>,
    /// Hash of the leaf partitions, if they are copied as one table.
    pub partitions_hash: Option<String>,
    /// True if one of those partitions has its columns in another order.
    pub has_reordered_partition: bool,
}

impl TableVersion {
    pub(super) fn columns(&self) -> impl Iterator<Item = &Attribute> {
        self.attributes
            .iter()
            .filter(|attribute| !attribute.is_dropped)
    }

    pub(super) fn column(&self, number: ColumnId) -> Option<&Attribute> {
        let attribute = self.attributes.get((number as usize).checked_sub(1)?);
        attribute.filter(|attribute| !attribute.is_dropped)
    }

    pub(crate) fn column_named(&self, name: &str) -> Option<&Attribute> {
        self.columns().find(|column| column.name == name)
    }

    /// Returns whether `table` has this version's name, column names and types.
    pub(super) fn describes(&self, table: &TableSchema) -> bool {
        let columns = table
            .columns
            .iter()
            .map(|column| (&column.name, &column.native_type));
        self.name == table.name
            && columns.eq(self
                .columns()
                .map(|column| (&column.name, &column.type_name)))
    }

    /// Returns whether one of the column names belongs to another column in `later`.
    pub(crate) fn has_name_reused_in(&self, later: &TableVersion) -> bool {
        self.columns().any(|old| {
            let new = later.column_named(&old.name);
            new.is_some_and(|new| new.number != old.number)
        })
    }

    /// Returns whether rows with this version's column names may have a new column of `later` in place
    /// of their last one.
    pub(crate) fn has_last_column_replaced_in(&self, later: &TableVersion) -> bool {
        let last = self
            .attributes
            .iter()
            .rfind(|attribute| !attribute.is_dropped);
        last.is_some_and(|old| {
            later.column(old.number).is_none()
                && later.columns().any(|new| {
                    new.number > old.number
                        && (new.length, new.category) == (old.length, old.category)
                })
        })
    }

    /// Infers the planned version of a table without a history. Its columns are the first attributes
    /// that existed before those numbered in `changed` were altered. Returns `None` if an unaltered
    /// attribute contradicts the plan.
    pub(crate) fn infer_planned(
        &self,
        plan: &TablePlan,
        changed: &[ColumnId],
    ) -> Option<TableVersion> {
        let mut planned = plan.source.columns.iter();
        let mut attributes = Vec::new();
        for now in &self.attributes {
            let mut old = now.clone();
            if changed.contains(&now.number) {
                (old.xmin, old.is_dropped) = (0, true);
                if let Some(column) = planned.next() {
                    (old.name, old.is_dropped) = (column.name.clone(), false);
                    old.is_generated |= column.generated.is_some();
                    if column.native_type != now.type_name {
                        old.type_name.clone_from(&column.native_type);
                        (old.type_oid, old.length, old.category) = (0, None, None);
                    }
                }
            } else if !now.is_dropped && planned.next()?.name != now.name {
                return None;
            }
            attributes.push(old);
        }
        let existing = attributes
            .iter()
            .position(|attribute| attribute.is_dropped && attribute.xmin == 0);
        attributes.truncate(existing.unwrap_or(attributes.len()));
        planned.next().is_none().then(|| TableVersion {
            attributes,
            ..self.clone()
        })
    }
}

/// The versions of a table that a stream may still meet.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct TableVersions {
    /// The server and timeline to which the snapshots belong.
    pub system: String,
    pub timeline: u32,
    /// Oldest first.
    pub earlier: Vec<TableVersion>,
    pub planned: TableVersion,
    #[serde(skip)]
    pub backfills: BTreeMap<ColumnId, Backfill>,
}

pub(super) type VersionsByTable = BTreeMap<TableNo, TableVersions>;

impl TableVersions {
    /// Returns the versions before and after a transaction, or `None` if it follows the planned one.
    pub(super) fn around(
        &self,
        origin: &SourceTransaction,
    ) -> Option<(&TableVersion, &TableVersion)> {
        let mut before = None;
        for version in self.earlier.iter().chain([&self.planned]) {
            if origin.order.1 <= version.lsn
                && position::snapshot_contains(origin, &version.snapshot).unwrap_or(false)
            {
                return Some((before.unwrap_or(version), version));
            }
            before = Some(version);
        }
        None
    }

    /// Makes `version` the planned one, and forgets those that no transaction after `lsn` can have.
    pub(super) fn push(&mut self, version: TableVersion, lsn: u64) {
        self.earlier
            .push(std::mem::replace(&mut self.planned, version));
        let passed = self.earlier.iter().rposition(|version| version.lsn <= lsn);
        self.earlier.drain(..passed.unwrap_or(0));
        let oldest = self
            .earlier
            .first()
            .map_or(0, |version| version.attributes.len());
        self.backfills.retain(|number, _| *number as usize > oldest);
    }

    /// A promoted standby assigns the transaction IDs after the start of its timeline again.
    fn is_valid_on(&self, server: &SlotIdentity) -> bool {
        let is_inherited = server.timeline == self.timeline + 1
            && server
                .timeline_start
                .is_some_and(|lsn| self.planned.lsn <= lsn);
        self.system == server.system && (self.timeline == server.timeline || is_inherited)
    }
}

/// Decodes the histories of the request's tables. Omits suspended tables, and histories that belong
/// to another plan or server.
pub(crate) fn decode_versions(
    request: &StreamRequest,
    history: &SchemaHistory,
    server: &SlotIdentity,
) -> VersionsByTable {
    let decoded = history.iter().filter_map(|(no, stored)| {
        let plan = request.tables.get(no.0 as usize)?;
        let mut versions: TableVersions = serde_json::from_str(&stored.native).ok()?;
        versions.backfills.clone_from(&stored.backfills);
        let is_usable = request.since.get(no) != Some(&SKIP_ALL_CHANGES)
            && versions.is_valid_on(server)
            && versions.planned.describes(&plan.source);
        is_usable.then_some((*no, versions))
    });
    decoded.collect()
}
