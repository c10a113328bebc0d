//! The planner's choices on how a job's work is divided and scheduled.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::base::id::TableNo;
use crate::base::limits::COMPARISON_SLICES_MAX;
use crate::schema::counters::PreviousCounters;
use crate::schema::inventory::Inventory;
use crate::schema::log_gap::LogGap;
use crate::schema::{Catalog, CutoverKeys, TableSchema};
use crate::spec::group::GroupMember;

/// How a plan's work is divided into partitions and tasks.
///
/// The flags `checks_columns`, `normalizes_json`, `scopes_write_blocks` and `lists_omissions` describe
/// data that a job has stored. They are false in jobs that older versions began.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanStrategy {
    /// The group of the job, for code that has only the plan.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupMember>,
    /// For the primary of a server group, the selected databases that the target had at planning.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unrelated_databases: Vec<String>,
    #[serde(skip_serializing_if = "PreviousCounters::is_empty")]
    pub previous_counters: PreviousCounters,
    /// Whether more than lost rows and protection need acceptance. Jobs of Sterna 0.2 ask nothing new.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub gates_every_harm: bool,
    /// The roles that keep their objects without `--grants`, because some of these run as their owner.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub kept_owners: BTreeSet<String>,
    /// The backup's accounts that the target had before a restore, which never widens them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub existing_accounts: BTreeSet<String>,
    /// The notes that must be shown when the job starts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hazards: Vec<String>,
    /// Maximum number of hash slices in which a table is compared.
    pub comparison_slices: u32,
    /// Whether an early read-back uses the target's page ranges even if key ranges apply.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reads_back_by_pages: bool,
    /// Small tables that are copied together, one transaction per group.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub table_groups: Vec<Vec<TableNo>>,
    /// For each listed table, the tables whose copies must be committed before its own starts.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub copied_after: BTreeMap<TableNo, BTreeSet<TableNo>>,
    /// The number of source connections that the holders of a snapshot may keep open.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_sessions_max: Option<u32>,
    /// Whether a task watches the source's change log during the copy and the index builds.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub retains_log: bool,
    /// Whether a table that is only read back also has its NULL counts and its stored generated
    /// columns checked against the source.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub checks_columns: bool,
    /// Whether row digests normalize JSON in native form too. Never set for a backup, whose manifest
    /// stores the digests.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub normalizes_json: bool,
    /// Whether write blocks and reverse replication follow the job's scope, and the active side's
    /// triggers are dropped after each cutover attempt.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub scopes_write_blocks: bool,
    /// Whether the job creates the plan's ported objects, and updates their list during CDC.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ports_objects: bool,
    /// The source names of the tables that are deferred because of cascades or, in reverse replication,
    /// because the forward direction defers them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub assigned_log_gaps: BTreeMap<String, LogGap>,
    /// The source names of the shared tables that had no row matching their filter, or no row at all,
    /// when the job was planned or first tried to add them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub claimed_tables: BTreeSet<String>,
    /// The source names of the tables with a cascading foreign key to a table outside the job, or with
    /// inexact text keys. `None` if the source logs cascades, or no table has such an action.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub untraced_children: Option<BTreeSet<String>>,
    /// The foreign keys that wait for the cutover or completion, apart from those of deferred tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cutover_keys: Option<CutoverKeys>,
    /// The source names of the tables of unknown ownership.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub shared_tables: BTreeSet<String>,
    /// Whether the job created a target table, for the tables of which the target mode implies the
    /// opposite.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub created_tables: BTreeMap<TableNo, bool>,
    /// The columns, indexes and constraints that only earlier plans of a target table had.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub retired_items: BTreeMap<TableNo, TableSchema>,
    /// What inspection and planning found on the source. `Plan::inventory` returns the whole list.
    #[serde(skip_serializing_if = "Inventory::is_empty")]
    pub inventory: Inventory,
    /// Whether planning took the inventory. Without one, a later omission cannot be told from one that
    /// the user knew about, and needs no acceptance.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lists_omissions: bool,
}

impl PlanStrategy {
    /// Returns the strategy of a new plan whose snapshot uses at most half of a server's connections.
    pub(super) fn for_catalog(catalog: &Catalog, slots: u32) -> PlanStrategy {
        let (source, target) = (&catalog.source, &catalog.target);
        let findings = &catalog.findings;
        PlanStrategy {
            untraced_children: findings.untraced_children.clone(),
            cutover_keys: findings.cutover_keys,
            claimed_tables: findings.claimed_tables.clone(),
            previous_counters: findings.previous_counters.clone(),
            unrelated_databases: findings.unrelated_databases.clone(),
            gates_every_harm: true,
            kept_owners: findings.kept_owners.clone(),
            existing_accounts: findings.existing_accounts.clone(),
            hazards: findings.hazards.clone(),
            // Only a server discards its change log.
            retains_log: catalog.servers.is_some() && !source.engine.facts().is_file,
            snapshot_sessions_max: Some(source.writers_max / 2).filter(|sessions| *sessions > 0),
            reads_back_by_pages: target.archive.is_none()
                && target.engine.dialect().scans_page_ranges(&target.version),
            normalizes_json: target.archive.is_none()
                && source.engine == target.engine
                && target.engine.dialect().reformats_json(&target.version),
            comparison_slices: slots.clamp(2, COMPARISON_SLICES_MAX),
            checks_columns: true,
            scopes_write_blocks: true,
            ..PlanStrategy::default()
        }
    }
}
