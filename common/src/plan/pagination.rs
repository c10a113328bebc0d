//! Divides a catalog or a plan into a header and pages, so that no gRPC message grows
//! with the number of tables.
//!
//! The header is the value without its lists. Appending all pages to the header, in order, restores
//! the value. A page ends with the item that takes it past [`PAGE_BYTES`].

use std::io;
use std::mem::take;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Plan, TablePlan};
use crate::base::id::TableNo;
use crate::base::limits::PAGE_BYTES;
use crate::schema::inventory::Item;
use crate::schema::ported_object::PortedObject;
use crate::schema::{Catalog, InspectedTable, SchemaObject, TableSchema};
use crate::verify::SchemaDifference;

/// Consecutive items of one list of a [`Catalog`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CatalogPage {
    Tables(Vec<InspectedTable>),
    Objects(Vec<SchemaObject>),
    Notes(Vec<String>),
    InventoryItems(Vec<Item>),
    ExistingTables(Vec<TableSchema>),
    ExistingObjects(Vec<SchemaObject>),
}

/// Consecutive items of one list of a [`Plan`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlanPage {
    Tables(Vec<TablePlan>),
    Objects(Vec<SchemaObject>),
    FormerObjects(Vec<SchemaObject>),
    Notes(Vec<String>),
    SchemaDifferences(Vec<SchemaDifference>),
    Ported(Vec<PortedObject>),
}

impl Catalog {
    /// Reduces a large catalog to its header and returns its pages. A catalog that fits in one page
    /// stays whole and has no pages.
    pub fn take_pages(&mut self) -> Vec<CatalogPage> {
        let mut pages = Vec::new();
        if capped_json_bytes(self) <= PAGE_BYTES {
            return pages;
        }
        pages.extend(paginate(take(&mut self.tables)).map(CatalogPage::Tables));
        pages.extend(paginate(take(&mut self.objects)).map(CatalogPage::Objects));
        pages.extend(paginate(take(&mut self.notes)).map(CatalogPage::Notes));
        let items = take(&mut self.findings.inventory.items);
        pages.extend(paginate(items).map(CatalogPage::InventoryItems));
        if let Some(existing) = &mut self.there {
            pages.extend(paginate(take(&mut existing.tables)).map(CatalogPage::ExistingTables));
            pages.extend(paginate(take(&mut existing.objects)).map(CatalogPage::ExistingObjects));
        }
        pages
    }

    pub fn append_page(&mut self, page: CatalogPage) {
        match page {
            CatalogPage::Tables(tables) => self.tables.extend(tables),
            CatalogPage::Objects(objects) => self.objects.extend(objects),
            CatalogPage::Notes(notes) => self.notes.extend(notes),
            CatalogPage::InventoryItems(items) => self.findings.inventory.items.extend(items),
            CatalogPage::ExistingTables(tables) => {
                self.there.get_or_insert_default().tables.extend(tables)
            }
            CatalogPage::ExistingObjects(objects) => {
                self.there.get_or_insert_default().objects.extend(objects)
            }
        }
    }
}

impl Plan {
    /// Returns a copy of the plan-wide fields, with empty lists.
    pub fn header(&self) -> Plan {
        let mut strategy = self.strategy.clone();
        strategy.inventory.items = Vec::new();
        Plan {
            source: self.source.clone(),
            target: self.target.clone(),
            tables: Vec::new(),
            objects: Vec::new(),
            former: self.former.as_ref().map(|_| Vec::new()),
            ported: Vec::new(),
            omissions: Vec::new(),
            notes: Vec::new(),
            follow: self.follow,
            schema_differences: Vec::new(),
            surveyed: self.surveyed,
            snapshot: self.snapshot,
            strategy,
        }
    }

    pub fn append_page(&mut self, page: PlanPage) {
        match page {
            PlanPage::Tables(tables) => self.tables.extend(tables),
            PlanPage::Objects(objects) => self.objects.extend(objects),
            PlanPage::FormerObjects(objects) => self.former.get_or_insert_default().extend(objects),
            PlanPage::Ported(objects) => self.ported.extend(objects),
            PlanPage::Notes(notes) => self.notes.extend(notes),
            PlanPage::SchemaDifferences(found) => self.schema_differences.extend(found),
        }
    }
}

/// Copies the given tables of a plan for a worker, one page at a time and without key bounds. Stops
/// at the first table that the plan lacks.
pub fn table_pages(plan: Arc<Plan>, tables: Vec<TableNo>) -> impl Iterator<Item = PlanPage> {
    let copy = move |no: TableNo| {
        plan.tables
            .get(no.0 as usize)
            .map(TablePlan::without_bounds)
    };
    paginate(tables.into_iter().map_while(copy)).map(PlanPage::Tables)
}

/// Copies a whole plan for a worker, one page at a time and without key bounds and omissions.
pub fn all_pages(plan: Arc<Plan>) -> impl Iterator<Item = PlanPage> {
    let tables = (0..plan.tables.len() as u32).map(TableNo).collect();
    table_pages(plan.clone(), tables)
        .chain(copy_list(plan.clone(), |plan| &plan.objects[..]).map(PlanPage::Objects))
        .chain(
            copy_list(plan.clone(), |plan| {
                plan.former.as_deref().unwrap_or_default()
            })
            .map(PlanPage::FormerObjects),
        )
        .chain(copy_list(plan.clone(), |plan| &plan.ported[..]).map(PlanPage::Ported))
        .chain(copy_list(plan.clone(), |plan| &plan.notes[..]).map(PlanPage::Notes))
        .chain(
            copy_list(plan, |plan| &plan.schema_differences[..]).map(PlanPage::SchemaDifferences),
        )
}

fn copy_list<T: Clone + Serialize>(
    plan: Arc<Plan>,
    list: fn(&Plan) -> &[T],
) -> impl Iterator<Item = Vec<T>> {
    let count = list(&plan).len();
    paginate((0..count).map(move |at| list(&plan)[at].clone()))
}

fn paginate<T: Serialize>(items: impl IntoIterator<Item = T>) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter().fuse();
    std::iter::from_fn(move || {
        let (mut page, mut bytes) = (Vec::new(), 0);
        while bytes < PAGE_BYTES
            && let Some(item) = items.next()
        {
            bytes += capped_json_bytes(&item);
            page.push(item);
        }
        (!page.is_empty()).then_some(page)
    })
}

/// Returns the size of a value as JSON. Counting stops soon after [`PAGE_BYTES`].
fn capped_json_bytes(value: &impl Serialize) -> usize {
    struct Counter(usize);

    impl io::Write for Counter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 += bytes.len();
            if self.0 > PAGE_BYTES {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    let mut counter = Counter(0);
    // The only possible error is that of the counter.
    let _ = serde_json::to_writer(&mut counter, value);
    counter.0
}
