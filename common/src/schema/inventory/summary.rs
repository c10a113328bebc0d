//! Describes the omitted items of an inventory for reports and verdicts.

use std::collections::BTreeMap;

use super::{Consequence, Inventory, Item};
use crate::base::count_formatting::plural;

const NAMES_SHOWN_MAX: usize = 20;

impl Inventory {
    /// Returns one line for each consequence, the most severe first.
    pub fn describe_omissions(&self) -> Vec<String> {
        let mut groups: BTreeMap<Consequence, Vec<&Item>> = BTreeMap::new();
        for item in &self.items {
            if let Some(consequence) = item.consequence() {
                groups.entry(consequence).or_default().push(item);
            }
        }
        Vec::from_iter(groups.into_iter().map(|(consequence, items)| {
            let shown = items.iter().take(NAMES_SHOWN_MAX).map(|item| item.title());
            let mut names = Vec::from_iter(shown).join(", ");
            if items.len() > NAMES_SHOWN_MAX {
                names += &format!(" and {} more", items.len() - NAMES_SHOWN_MAX);
            }
            format!("{names} ({})", consequence.describe())
        }))
    }

    /// Returns the words that must follow "verified"; empty if nothing is omitted.
    pub fn verdict_suffix(&self) -> String {
        let count = plural(self.omitted().count() as u64, "omission");
        match self.items.iter().filter_map(Item::consequence).min() {
            None => String::new(),
            Some(worst @ (Consequence::Rows | Consequence::Protection)) => {
                format!(" with {count} ({})", worst.describe())
            }
            Some(_) => format!(" with {count}"),
        }
    }
}
