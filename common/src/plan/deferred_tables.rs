//! Plans the deferred tables of a CDC job, whose changes cannot be replicated. They are copied like
//! all others, fall behind, and are synced once more when writes stop.
//!
//! No replay corrects such a copy. It should therefore satisfy the table's unique indexes by itself,
//! and the foreign keys from or to the table are created only after the final sync.

use std::collections::BTreeSet;

use super::partitioner::TableSplit;
use super::preflight_result::{Check, CheckScope};
use super::{Plan, TablePlan};
use crate::base::count_formatting::{format_bytes, format_seconds};
use crate::base::error_code::{Code, Failure};
use crate::base::id::TableNo;
use crate::engine::type_name_parser::contains_word;
use crate::schema::log_gap::LogGap;
use crate::spec::job::{FollowMode, JobSpec};

const CHECK_NAME: &str = "deferred-tables";
const NAMES_SHOWN_MAX: usize = 10;
/// Assumed throughput of a final sync that rewrites few rows, including its verification.
const SYNCED_BYTES_PER_MS: u64 = 10_000;
/// Assumed rate at which a final sync rewrites rows that differ.
const REWRITTEN_ROWS_PER_MS: u64 = 5;
/// Assumed overhead of one table's tasks and sessions.
const SYNC_PER_TABLE_MS: u64 = 100;

impl JobSpec {
    /// Returns whether the job uses CDC even if the change log does not cover every table. A
    /// one-time copy uses snapshot mode instead.
    pub fn may_defer_tables(&self) -> bool {
        matches!(self.follow, FollowMode::Live | FollowMode::PointInTime)
    }
}

impl Plan {
    /// Returns why the changes of `table` cannot be replicated in this plan's direction.
    pub fn log_gap(&self, table: &TablePlan) -> Option<LogGap> {
        if self.source.archive.is_some() {
            return None;
        }
        let inherited = &self.strategy.assigned_log_gaps;
        match table.log_gap(self.source.engine) {
            None if !inherited.is_empty() => inherited.get(&table.source.full_name()).copied(),
            gap => gap,
        }
    }

    /// Returns the tables that are synced when writes stop.
    pub fn final_sync_tables(&self) -> BTreeSet<TableNo> {
        if self.target.archive.is_some() {
            return BTreeSet::new();
        }
        let mut tables: BTreeSet<TableNo> = self.deferred_tables().collect();
        // A one-time copy has no write stop, and relies on its verification.
        if self.follow == FollowMode::Live {
            tables.extend(self.untraced_tables());
        }
        tables
    }

    /// Returns the tables whose foreign keys are created only at cutover or completion.
    pub fn tables_with_postponed_keys(&self) -> BTreeSet<TableNo> {
        &self.tables_with_keys_after_sync() | &self.tables_with_cutover_keys()
    }

    /// Returns the tables whose foreign keys wait for the final sync, because the target would
    /// validate them against outdated rows.
    pub fn tables_with_keys_after_sync(&self) -> BTreeSet<TableNo> {
        let synced = self.final_sync_tables();
        if synced.is_empty()
            || self.target.archive.is_some()
            || !self.target.engine.facts().keys.are_checked
        {
            return BTreeSet::new();
        }
        let names = BTreeSet::from_iter(synced.iter().map(|no| &self.table(*no).target.name));
        let is_postponed = |no: &TableNo| {
            let mut keys = self.table(*no).target.foreign_keys.iter();
            keys.any(|key| synced.contains(no) || names.contains(&key.references_table))
        };
        (0..self.tables.len() as u32)
            .map(TableNo)
            .filter(is_postponed)
            .collect()
    }

    /// Returns whether a materialized view may read a deferred table, directly or through other
    /// objects, so that its refresh must follow the final sync. So must a publication, which forbids
    /// deletes from a table without a replica identity.
    pub fn materializes_deferred_rows(&self) -> bool {
        let is_keyless = |no| self.table(no).target.primary_key.is_empty();
        if self
            .objects
            .iter()
            .any(|object| object.kind == "publication")
            && self.deferred_tables().any(is_keyless)
        {
            return true;
        }
        let tables = self
            .deferred_tables()
            .map(|no| self.table(no).target.name.as_str());
        let mut names = Vec::from_iter(tables);
        // Objects follow those that they depend on.
        for object in &self.objects {
            let reads = |sql: &String| names.iter().any(|name| contains_word(sql, name));
            if !object.statements.iter().any(reads) {
                continue;
            }
            if object.is_state() && !object.is_value() {
                return true;
            }
            names.extend(object.name.split('(').next());
        }
        false
    }

    /// Returns the source names of `tables`.
    pub fn source_names(&self, tables: impl IntoIterator<Item = TableNo>) -> BTreeSet<String> {
        tables
            .into_iter()
            .map(|no| self.table(no).source.full_name())
            .collect()
    }

    /// Estimates how much the final sync of `tables` adds to the write downtime. Nothing shows how
    /// many rows of a deferred table have changed, so all of them count.
    pub(crate) fn final_sync_ms(&self, tables: &BTreeSet<TableNo>) -> u64 {
        let deferred = tables.iter().filter(|no| self.is_deferred(**no));
        let rows: u64 = deferred
            .map(|no| self.table(*no).source.rows_estimate)
            .sum();
        self.final_comparison_ms(tables) + rows / REWRITTEN_ROWS_PER_MS
    }

    /// Estimates the duration of a final sync of `tables` that finds no differences.
    pub fn final_comparison_ms(&self, tables: &BTreeSet<TableNo>) -> u64 {
        let cost_ms = |no: &TableNo| {
            SYNC_PER_TABLE_MS + self.table(*no).source.bytes_estimate / SYNCED_BYTES_PER_MS
        };
        tables
            .union(&self.tables_with_keys_after_sync())
            .map(cost_ms)
            .sum()
    }

    /// States the cost of the final sync of `tables`, unless there are none.
    pub fn check_final_sync(&self, spec: &JobSpec, tables: &BTreeSet<TableNo>) -> Option<Check> {
        tables.first()?;
        let describe = |no: &TableNo| {
            let table = self.table(*no);
            let why = self
                .log_gap(table)
                .map_or("unlogged cascades", LogGap::label);
            format!(
                "{} ({why}, {})",
                table.source.full_name(),
                format_bytes(table.source.bytes_estimate)
            )
        };
        let mut names = Vec::from_iter(tables.iter().take(NAMES_SHOWN_MAX).map(describe));
        if tables.len() > names.len() {
            names.push(format!("and {} more", tables.len() - names.len()));
        }
        let cost_ms = self.final_sync_ms(tables);
        let found = format!(
            "these tables are synced when writes stop, which adds about {} to a cutover, or {} if \
             many rows have changed: {}",
            format_seconds(self.final_comparison_ms(tables)),
            format_seconds(cost_ms),
            names.join(", ")
        );
        let mut check = Check::warning(CHECK_NAME, CheckScope::Both, Code::CheckFound, found)
            .means("the change log does not cover them, so their copies are outdated until then")
            .fix(
                "-- exclude such tables, make them ordinary tables, or add their cascading parents",
            );
        if self.materializes_deferred_rows() {
            check
                .found
                .push_str("; refreshing the materialized views adds to that");
        }
        if cost_ms > spec.cutover.max_write_stop_ms {
            check = check.fix("-- raise max_write_stop, or the cutover may roll back");
        }
        Some(check)
    }

    /// Fails if a sync could not tell the job's rows in a deferred table from those of other writers.
    pub fn check_deferred_ownership(&self, spec: &JobSpec) -> Option<Check> {
        let mut tables = self
            .final_sync_tables()
            .into_iter()
            .map(|no| self.table(no));
        let table = tables.find(|table| self.scope(spec, table).target.is_unknown())?;
        let found = format!(
            "the change log does not cover table {}, and no row filter identifies the job's rows \
             in it on the target",
            table.source.full_name()
        );
        let check = Check::failed(CHECK_NAME, CheckScope::Both, Code::LogUnusable, found)
            .means("a sync of the table could change the rows of other writers");
        Some(check.fix("-- exclude the table with -x, or give it a row filter"))
    }

    /// Has each deferred table read by one statement if a unique value could otherwise move between
    /// its parts, and be copied twice. A non-transactional table keeps its key ranges, because each
    /// statement blocks its writers. Notes what it adds to a backup.
    pub(super) fn restrict_deferred_splits(&mut self) {
        for no in Vec::from_iter(self.deferred_tables()) {
            let table = &mut self.tables[no.0 as usize];
            if self.target.archive.is_some() {
                self.notes.push(format!(
                    "{}: not in the change log, so every backup copies all of it ({})",
                    table.source.full_name(),
                    format_bytes(table.source.bytes_estimate)
                ));
            }
            let has_unique = table.target.indexes.iter().any(|index| index.unique);
            let needs_one_read = has_unique && !table.source.non_transactional;
            if needs_one_read || !matches!(table.split, TableSplit::Bucketed { .. }) {
                table.split = TableSplit::Whole;
            }
        }
    }

    /// Defers, in this plan of reverse replication, the tables that the opposite direction defers.
    /// Changes could not be applied to them exactly once, or would be lost in a restart.
    ///
    /// # Errors
    ///
    /// Fails if a sync would overwrite original values with converted ones.
    pub fn inherit_deferred_tables(&mut self, forward: &Plan) -> Result<(), Failure> {
        for original in forward.deferred_tables().map(|no| forward.table(no)) {
            let name = original.target.full_name();
            let mut definition = original.source.native_ddl.iter();
            if self.source.engine != self.target.engine
                && definition.any(|sql| sql.contains("PERIOD FOR SYSTEM_TIME"))
            {
                let what = format!(
                    "only the source can fill the ROW START and ROW END columns of table {name}"
                );
                return Err(Failure::new(Code::CutoverRefused, what));
            }
            // The target may store the name in another case.
            for table in &self.tables {
                let stored = table.source.full_name();
                if stored.to_lowercase() != name.to_lowercase()
                    || table.log_gap(self.source.engine).is_some()
                {
                    continue;
                }
                // Each direction decides on its own source's cascades and conflicts.
                let gap = forward
                    .log_gap(original)
                    .filter(|gap| !matches!(gap, LogGap::Cascades | LogGap::MovingUniqueValues));
                self.strategy
                    .assigned_log_gaps
                    .extend(gap.map(|gap| (stored, gap)));
            }
        }
        for table in self
            .deferred_tables()
            .chain(self.untraced_tables())
            .map(|no| self.table(no))
        {
            if table.has_incomparable_column() {
                let what = format!(
                    "table {} has columns that cannot be compared, so its sync at failback would \
                     overwrite all of their original values",
                    table.source.full_name()
                );
                return Err(Failure::new(Code::CutoverRefused, what));
            }
        }
        Ok(())
    }

    /// Removes from this verification plan what the running CDC job with plan `followed` leaves to
    /// its final sync.
    pub fn skip_deferred_tables(&mut self, followed: &Plan) {
        let postponed = followed.source_names(followed.tables_with_postponed_keys());
        self.schema_differences.retain(|difference| {
            difference.kind != "foreign_key"
                || difference.found.is_some()
                || !postponed.contains(&difference.object)
        });
        let deferred = followed.source_names(followed.deferred_tables());
        let synced = followed.source_names(followed.final_sync_tables());
        for name in synced.difference(&deferred) {
            self.notes.push(format!(
                "table {name}: rows can differ until writes stop, because the change log omits some \
                 cascades to it; this does not prevent a cutover"
            ));
        }
        for table in self
            .tables
            .extract_if(.., |table| deferred.contains(&table.source.full_name()))
        {
            self.notes.push(format!(
                "table {}: rows not compared; deferred tables are verified when writes stop",
                table.source.full_name()
            ));
        }
    }
}
