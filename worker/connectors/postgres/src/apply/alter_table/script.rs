//! The statements of an alteration, ordered by phase, and the description of a table from which they
//! are generated.

use std::collections::BTreeMap;

use common::schema::difference::TableChange;
use common::schema::{Column, SchemaObject, TableRef};
use connector_base::api::table_alteration::TableAlteration;
use connector_base::shared::pending_changes::PendingColumns;

use super::existing_table::{ExistingColumn, ExistingTable};
use super::native_definition::NativeDefinition;
use crate::catalog::hypertables::adapt_statement;
use crate::connection::quote::qualified;
use crate::connection::session::PgEndpoint;
use crate::connection::version::ServerVersion;
use crate::ddl::column_sequences::serial_default;

/// Each phase covers all tables, parents first, before the next one starts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    RenameTables,
    DropForeignKeys,
    Detach,
    DropConstraints,
    RenameColumns,
    /// From here on, the objects that depend on changed columns are absent.
    DropColumns,
    RenameRelations,
    ChangeTypes,
    AddColumns,
    Attributes,
    AddConstraints,
    Attach,
    /// Runs after the commit, so that its table scans do not block readers.
    Validate,
}

/// A column that is dropped or gets another type.
pub(super) struct ChangedColumn {
    /// The position of its table in the alteration.
    pub table: usize,
    pub oid: u32,
    pub number: i16,
    pub is_dropped: bool,
}

#[derive(Default)]
pub(super) struct Script {
    pub phases: BTreeMap<Phase, Vec<String>>,
    /// A replacement for [`Phase::ChangeTypes`] that discards the values that a sync restores.
    pub placeholder_conversions: Vec<String>,
    pub changed_columns: Vec<ChangedColumn>,
    /// The indexes and sequences to rename. Their names are unique within a schema.
    pub relation_renames: Vec<(TableRef, TableRef)>,
    /// The planned sequences that exist, possibly under another name.
    pub kept_sequences: Vec<String>,
}

impl Script {
    pub(super) fn push(&mut self, phase: Phase, statement: String) {
        self.phases.entry(phase).or_default().push(statement);
    }

    /// Alters a table together with its table partitions or child tables.
    pub(super) fn alter(&mut self, phase: Phase, table: &AlteredTable<'_>, action: &str) {
        self.push(phase, format!("ALTER TABLE {} {action}", table.name()));
    }

    pub(crate) fn alter_only(&mut self, phase: Phase, table: &AlteredTable<'_>, action: &str) {
        let sql = format!("ALTER TABLE ONLY {} {action}", table.name());
        self.push(phase, adapt_statement(&table.change.after.target, &sql));
    }

    /// Removes something that child tables may keep, but table partitions may not.
    pub(super) fn remove(&mut self, phase: Phase, table: &AlteredTable<'_>, action: &str) {
        if table.existing.is_partitioned {
            self.alter(phase, table, action);
        } else {
            self.alter_only(phase, table, action);
        }
    }

    pub(crate) fn rename_relation(&mut self, table: &AlteredTable<'_>, from: &str, to: &str) {
        const NAME_BYTES_MAX: usize = 63;
        if from != to && to.len() <= NAME_BYTES_MAX {
            let relation = |name: &str| TableRef {
                schema: table.change.after.target.schema.clone(),
                name: name.to_owned(),
            };
            self.relation_renames.push((relation(from), relation(to)));
        }
    }
}

/// One table of an alteration, with its state on the target.
pub(super) struct AlteredTable<'a> {
    pub position: usize,
    pub change: &'a TableAlteration,
    pub existing: &'a ExistingTable,
    pub pending: PendingColumns<'a>,
    pub before: NativeDefinition<'a>,
    pub after: NativeDefinition<'a>,
    /// The parents that the table has on the target, by their new names.
    pub parents: Vec<String>,
    /// The tables of the alteration from which this one inherits changes, directly or indirectly.
    pub ancestors: Vec<&'a TableAlteration>,
    /// The tables of the alteration that inherit changes from this one and store rows.
    pub descendants: Vec<&'a TableAlteration>,
    pub objects: &'a [SchemaObject],
    pub host: &'a PgEndpoint,
    pub version: ServerVersion,
}

impl AlteredTable<'_> {
    /// Returns the table's new name, quoted and qualified.
    pub(super) fn name(&self) -> String {
        self.qualify(&self.change.after.target.name)
    }

    /// Returns the qualified name of a relation in the table's new schema.
    pub(crate) fn qualify(&self, name: &str) -> String {
        qualified(
            self.host
                .schema_of(self.change.after.target.schema.as_deref()),
            name,
        )
    }

    pub(crate) fn existing_column(&self, column: &Column) -> Option<&ExistingColumn> {
        self.existing
            .column(self.pending.current_name(&column.name)?)
    }

    /// Returns whether a serial column is an identity on the target, and stays one. Version 0.1.0
    /// created such columns, and so does a table whose sequence another table has taken.
    pub(crate) fn keeps_identity(&self, column: &Column) -> bool {
        let old = self.change.old_column(&column.name);
        let is_serial = old.and_then(serial_default).is_some() && serial_default(column).is_some();
        let existing = self.existing_column(column);
        is_serial && !self.after.is_native() && existing.is_some_and(|found| found.is_identity)
    }

    /// Returns whether the statement of an ancestor makes this change.
    pub(super) fn inherits(&self, change: &TableChange) -> bool {
        self.ancestors.iter().any(|ancestor| ancestor.has(change))
    }

    /// Returns whether the table stays attached to one of its `parents` throughout.
    pub(crate) fn keeps_parent(&self, parent: &String) -> bool {
        let (parents, bounds) = self.after.parents();
        !self.is_reparented() || (parents.contains(parent) && bounds == self.existing.bounds)
    }

    pub(crate) fn is_reparented(&self) -> bool {
        self.after.is_native() && self.change.has(&TableChange::Partitioning)
    }

    pub(crate) fn planned_object(&self, kind: &str, name: &str) -> Option<&SchemaObject> {
        self.objects
            .iter()
            .find(|object| object.kind == kind && object.name == name)
    }
}
