//! Builds a job's plan from the inspected catalog: the tables to copy, their target definitions and
//! their partitions. Planning is deterministic for a given seed.

pub mod capabilities;
mod converted_columns;
pub mod data_loss;
mod deferred_tables;
pub mod definition_policy;
pub mod foreign_keys;
mod generated_columns;
pub mod mapping;
pub mod naming;
pub mod objects;
pub mod page_ranges;
pub mod pagination;
mod partitioned_targets;
pub mod partitioner;
pub mod preflight_result;
pub mod scope;
pub mod strategy;
mod table_reload_planning;

use serde::{Deserialize, Serialize};

use self::data_loss::{ColumnVerdict, Loss};
use self::partitioner::TableSplit;
use self::strategy::PlanStrategy;
pub use self::table_reload_planning::with_planned_rules;
use crate::base::id::{PartitionNo, TableNo};
use crate::row::batch::StoredAs;
use crate::schema::ported_object::PortedObject;
use crate::schema::{
    CanonicalType, CellForm, Column, EndpointFacts, KeyRange, Omission, SchemaObject, TableSchema,
};
use crate::spec::job::{FollowMode, JobSpec};
use crate::spec::transform_rules::TableRule;
use crate::verify::SchemaDifference;

/// The tables, mappings and partitions of a job, as determined by planning. Workers cache it by job
/// and revision.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub source: EndpointFacts,
    pub target: EndpointFacts,
    pub tables: Vec<TablePlan>,
    /// The non-table objects to migrate. Empty unless source and target use the same engine.
    #[serde(default)]
    pub objects: Vec<SchemaObject>,
    /// The objects before the plan was revised, starting with those of the original plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<Vec<SchemaObject>>,
    /// The source's objects, if the target is another engine or flavor.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ported: Vec<PortedObject>,
    /// The parts of table definitions that are not migrated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub omissions: Vec<Omission>,
    pub notes: Vec<String>,
    /// The effective follow mode. Planning has resolved [`FollowMode::Auto`] to one of the others.
    #[serde(default = "not_followed")]
    pub follow: FollowMode,
    /// For a verification job, the differences between the target's schema and the expected one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schema_differences: Vec<SchemaDifference>,
    /// Whether the job reinspects the source catalog before it finishes. False in plans of older
    /// versions, whose Raft logs must replay with unchanged task numbers.
    #[serde(default)]
    pub surveyed: bool,
    /// The job reads one consistent snapshot of the source; `follow` is `Off`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub snapshot: bool,
    #[serde(default, skip_serializing_if = "PlanStrategy::is_default")]
    pub strategy: PlanStrategy,
}

fn not_followed() -> FollowMode {
    FollowMode::Off
}

/// The plan for one table. Rows are read as `source`, transformed by any rule into
/// [`TablePlan::rows`], and written to [`TablePlan::written`]. The copied columns of the last two
/// correspond one to one, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TablePlan {
    pub source: TableSchema,
    /// The schema of the rows after the job's rule and the built-in conversions; `None` if there are
    /// neither.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shaped: Option<TableSchema>,
    /// The definition of the target table, in the target's native types.
    pub target: TableSchema,
    pub form: CellForm,
    /// Whether cells are transferred and digested in PostgreSQL's binary COPY format. The plan
    /// fixes this so that all workers digest the same bytes.
    #[serde(default)]
    pub binary: bool,
    pub split: TableSplit,
    /// The verdict for each copied column of `target`, in order.
    #[serde(default)]
    pub columns: Vec<ColumnVerdict>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<TableRule>,
}

impl TablePlan {
    /// Returns the schema of the rows after transformation. These rows are written to the target
    /// and covered by digests.
    pub fn rows(&self) -> &TableSchema {
        self.shaped.as_ref().unwrap_or(&self.source)
    }

    /// Returns the target columns that receive the copied columns of [`TablePlan::rows`]. An
    /// archive also receives generated columns.
    pub fn written(&self) -> impl Iterator<Item = &Column> {
        let all = self.rows().copied_columns().count() == self.target.columns.len();
        { self.target.columns.iter() }.filter(move |column| all || column.generated.is_none())
    }

    /// Returns the target's column for a source column, unless a rule drops it.
    pub fn target_column(&self, source_name: &str) -> Option<&Column> {
        let rule = self.rule.as_ref().and_then(|rule| rule.of(source_name));
        if rule.is_some_and(|rule| rule.drop) {
            return None;
        }
        let name = rule.map_or(source_name, |rule| rule.name());
        let mut pairs = self.rows().copied_columns().zip(self.written());
        let written = pairs.find(|(row, _)| row.name == name);
        written
            .map(|(_, target)| target)
            .or_else(|| self.target.column(name))
    }

    /// Returns the indexes of the copied columns whose values the target stores differently, each
    /// with the way to compare it.
    pub fn held(&self) -> Vec<(usize, StoredAs)> {
        let pairs = self.rows().copied_columns().zip(self.written());
        let stored = |((row, target), verdict): ((&Column, &Column), &ColumnVerdict)| {
            let (row, target) = (&row.canonical, &target.canonical);
            let mut losses = verdict.losses.iter();
            let is_cast = losses.any(|possible| possible.loss == Loss::TypeCast);
            match target {
                _ if verdict.unlike => Some(StoredAs::Otherwise),
                _ if is_cast && !row.rounds_to(target) => Some(StoredAs::Otherwise),
                CanonicalType::Float32 if row != target => Some(StoredAs::Single),
                CanonicalType::Float64 if row != target => Some(StoredAs::Double),
                _ => None,
            }
        };
        let stored = pairs.zip(&self.columns).map(stored).enumerate();
        stored
            .filter_map(|(index, stored)| stored.map(|stored| (index, stored)))
            .collect()
    }

    /// Returns whether a comparison can miss a changed value, because the target converts a column
    /// by rules that Sterna does not know.
    pub fn has_incomparable_column(&self) -> bool {
        self.held()
            .iter()
            .any(|(_, stored)| *stored == StoredAs::Otherwise)
    }

    /// Returns a copy without key bounds; see [`Plan::without_bounds`].
    pub fn without_bounds(&self) -> TablePlan {
        TablePlan {
            columns: self.columns.clone(),
            ..self.definitions()
        }
    }

    /// Returns a copy for a target connector. It omits the column verdicts, which only the worker reads.
    pub fn definitions(&self) -> TablePlan {
        TablePlan {
            target: self.target.clone(),
            columns: Vec::new(),
            ..self.source_side()
        }
    }

    /// Returns a copy for reading the source's change log. It omits the target's definition and the
    /// column verdicts, which are most of a plan's size. Verdicts stay if they may tell the reader
    /// how to convert a value.
    pub fn source_side(&self) -> TablePlan {
        let mut losses = self.columns.iter().flat_map(|column| &column.losses);
        let converts = losses.any(|it| it.accepted || it.loss == Loss::StorageClass);
        TablePlan {
            source: self.source.clone(),
            split: self.split.without_bounds(),
            shaped: self.shaped.clone(),
            target: TableSchema::default(),
            form: self.form,
            binary: self.binary,
            columns: if converts {
                self.columns.clone()
            } else {
                Vec::new()
            },
            rule: self.rule.clone(),
        }
    }

    /// Returns whether the table's rule has a row filter.
    pub fn has_filter(&self) -> bool {
        self.rule.as_ref().is_some_and(|rule| rule.filter.is_some())
    }

    /// Returns the columns of [`TablePlan::rows`] that identify the row of a change.
    pub fn change_key(&self) -> Vec<String> {
        self.rows().change_key()
    }
}

/// The table and key ranges of a partition, as sent to the worker that copies it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSpec {
    pub partition: PartitionNo,
    pub table: TableNo,
    /// The partition's class number within its table.
    pub class: u32,
    /// The key columns of the ranges, in order; empty if the partition is the whole table.
    pub columns: Vec<String>,
    pub ranges: Vec<KeyRange>,
    /// Whether to skip reading, because the table was altered and will be reloaded separately.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub left_out: bool,
}

/// The size and digest of the rows that a worker read and loaded for a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadSummary {
    /// Total size of the transferred cells.
    pub bytes: u64,
    pub digest: crate::row::digest::Digest,
}

impl Plan {
    /// Returns whether CDC may continue on another source server. A backup cannot, because the next
    /// one in its chain compares positions with it.
    pub fn can_fail_over(&self) -> bool {
        self.follow != FollowMode::Off
            && !self.source.engine.facts().is_file
            && self.target.archive.is_none()
    }

    /// Updates which losses are accepted, from the job's current options.
    pub fn accept_anew(&mut self, spec: &JobSpec) {
        let sources: Vec<&TableSchema> = self.tables.iter().map(|table| &table.source).collect();
        // The plan may contain rename rules that were added to match existing target tables.
        let spec = with_planned_rules(spec, &self.tables, &sources);
        for table in &mut self.tables {
            let rows = table.rows().clone();
            mapping::refresh_accepted_losses(&rows, &table.target, &mut table.columns, &spec);
        }
    }

    /// Returns every partition in order, as (table, class, buckets). The result is deterministic,
    /// so it is not stored in the Raft log.
    pub fn partitions(&self) -> Vec<(TableNo, u32, Vec<u32>)> {
        let mut partitions = Vec::new();
        for (table, plan) in (0u32..).zip(&self.tables) {
            for (class, buckets) in plan.split.classes(table) {
                partitions.push((TableNo(table), class, buckets));
            }
        }
        partitions
    }

    pub fn table(&self, table: TableNo) -> &TablePlan {
        &self.tables[table.0 as usize]
    }
}
