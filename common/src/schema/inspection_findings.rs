//! What inspection finds for the planner besides definitions.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::counters::{LaggingCounter, PreviousCounters};
use super::inventory::Inventory;
use crate::spec::column_rule::InheritedRule;

/// The planner copies each field into the field of the same name in its `PlanStrategy`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InspectionFindings {
    pub inventory: Inventory,
    /// `None` if the source logs its foreign key cascades.
    pub untraced_children: Option<BTreeSet<String>>,
    pub cutover_keys: Option<CutoverKeys>,
    /// The full names of the source tables whose filter matches no target row.
    pub claimed_tables: BTreeSet<String>,
    pub unrelated_databases: Vec<String>,
    #[serde(skip_serializing_if = "PreviousCounters::is_empty")]
    pub previous_counters: PreviousCounters,
    /// Unlike the other fields, these become the schema differences of a verification.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lagging_counters: Vec<LaggingCounter>,
    /// What tables inherit from the rules of others, which need not be selected. The planner adds it
    /// to their rules.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub inherited_rules: Vec<InheritedRule>,
    /// See [`crate::plan::strategy::PlanStrategy::kept_owners`].
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub kept_owners: BTreeSet<String>,
    /// See [`crate::plan::strategy::PlanStrategy::existing_accounts`].
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub existing_accounts: BTreeSet<String>,
    /// Warnings about harm to data or applications, for users who never run `sterna check`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hazards: Vec<String>,
}

/// The tables whose foreign keys a CDC job creates only at cutover or completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CutoverKeys {
    /// The tables with a parent outside the job, whose writers a lagging copy must not constrain.
    External,
    /// All tables, because the account cannot disable the target's foreign keys and triggers.
    All,
}
