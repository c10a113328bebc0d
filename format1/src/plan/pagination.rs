//! Divides a catalog or a plan into a header and pages, so that no gRPC message or Raft log entry
//! grows with the number of tables.
//!
//! The header is the value without its lists. Appending all pages to the header, in order, restores
//! the value. A page ends with the item that takes it past [`PAGE_BYTES`].

use serde::{Deserialize, Serialize};

use super::{Plan, TablePlan};
use crate::schema::ported_object::PortedObject;
use crate::schema::{InspectedTable, Omission, SchemaObject, TableSchema};
use crate::verify::SchemaDifference;

/// Consecutive items of one list of a [`Catalog`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CatalogPage {
    Tables(Vec<InspectedTable>),
    Objects(Vec<SchemaObject>),
    Notes(Vec<String>),
    ExistingTables(Vec<TableSchema>),
    ExistingObjects(Vec<SchemaObject>),
}

/// Consecutive items of one list of a [`Plan`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlanPage {
    Tables(Vec<TablePlan>),
    Objects(Vec<SchemaObject>),
    FormerObjects(Vec<SchemaObject>),
    Notes(Vec<String>),
    SchemaDifferences(Vec<SchemaDifference>),
    Ported(Vec<PortedObject>),
    Omissions(Vec<Omission>),
}

impl Plan {
    pub fn append_page(&mut self, page: PlanPage) {
        match page {
            PlanPage::Tables(tables) => self.tables.extend(tables),
            PlanPage::Objects(mut objects) => {
                self.strategy.inventory.take_from(&mut objects);
                self.objects.extend(objects);
            }
            PlanPage::FormerObjects(objects) => self.former.get_or_insert_default().extend(objects),
            PlanPage::Ported(objects) => self.ported.extend(objects),
            PlanPage::Omissions(omissions) => self.omissions.extend(omissions),
            PlanPage::Notes(notes) => self.notes.extend(notes),
            PlanPage::SchemaDifferences(found) => self.schema_differences.extend(found),
        }
    }
}
