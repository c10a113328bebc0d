//! Pages of a job's plan: the type mapping of each column, and the items that are not migrated.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use common::plan::data_loss::{Fidelity, PossibleLoss};
use common::schema::inventory::Item;
use control::state::Job;
use serde::{Deserialize, Serialize};

use super::paging::{PageFilter, Paging};

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ColumnPage {
    #[serde(flatten)]
    pub paging: Paging,
    /// The number of columns with each verdict, in all pages.
    pub verdicts: BTreeMap<Fidelity, u64>,
    /// The least faithful mappings first.
    pub columns: Vec<ColumnMapping>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ColumnMapping {
    /// The table and column on the source.
    pub source: String,
    pub target: String,
    pub from: String,
    pub to: String,
    pub verdict: Fidelity,
    pub losses: Vec<PossibleLoss>,
    pub why: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct InventoryPage {
    #[serde(flatten)]
    pub paging: Paging,
    /// Without a plan, the inventory is unknown.
    pub is_planned: bool,
    /// The number of migrated items of each kind.
    pub migrated: BTreeMap<String, u64>,
    /// The omitted items by severity, then the excluded ones.
    pub items: Vec<Item>,
}

/// `job` is `None` if only its summary is retained.
pub(crate) fn column_page(job: Option<&Job>, filter: &PageFilter) -> ColumnPage {
    let plan = job.and_then(|job| job.plan.as_ref());
    let (mut all, mut verdicts) = (Vec::new(), BTreeMap::<Fidelity, u64>::new());
    for table in plan.into_iter().flat_map(|plan| &plan.tables) {
        for column in &table.columns {
            *verdicts.entry(column.verdict).or_default() += 1;
            all.push((table, column));
        }
    }
    all.sort_by_key(|(_, column)| Reverse(column.verdict));
    let (paging, page) = filter.select(all, |(table, mapping)| {
        let (name, column) = (table.source.full_name(), table.source_name(&mapping.column));
        format!(
            "{name}.{column} {} {} {:?}",
            mapping.from, mapping.to, mapping.verdict
        )
    });
    let columns = page.into_iter().map(|(table, mapping)| ColumnMapping {
        source: format!(
            "{}.{}",
            table.source.full_name(),
            table.source_name(&mapping.column)
        ),
        target: format!("{}.{}", table.target.full_name(), mapping.column),
        from: mapping.from.clone(),
        to: mapping.to.clone(),
        verdict: mapping.verdict,
        losses: mapping.losses.clone(),
        why: mapping.why.clone(),
    });
    ColumnPage {
        paging,
        verdicts,
        columns: columns.collect(),
    }
}

pub(crate) fn inventory_page(job: Option<&Job>, filter: &PageFilter) -> InventoryPage {
    let mut inventory = job.map(Job::inventory).unwrap_or_default();
    inventory
        .items
        .sort_by_key(|item| (item.consequence().is_none(), item.consequence()));
    let (paging, items) = filter.select(inventory.items, Item::title);
    InventoryPage {
        paging,
        is_planned: job.is_some_and(|job| job.plan.is_some()),
        migrated: inventory.migrated,
        items,
    }
}
