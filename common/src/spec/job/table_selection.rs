//! Selects a job's source tables and objects according to its include and exclude patterns.

use std::collections::BTreeSet;

use super::{BackupChainRole, JobSpec, TargetMode};
use crate::base::error_code::{Code, Failure};
use crate::base::glob_pattern::{Pattern, PatternSet, unmatched_patterns};
use crate::schema::restricted_objects::{ALL_LARGE_OBJECTS, LARGE_OBJECT};
use crate::schema::table_hierarchy::TableHierarchy;
use crate::schema::{Engine, ObjectStage, SchemaObject, TableSchema};

/// A job's compiled table patterns.
struct TableFilter<'a> {
    include: PatternSet<'a>,
    parent_include: PatternSet<'a>,
    exclude: PatternSet<'a>,
}

fn is_match(patterns: &PatternSet<'_>, names: &[&str]) -> bool {
    names.iter().any(|name| patterns.is_match(name))
}

/// Returns whether any name matches an include list. An empty list matches everything.
fn is_included(patterns: &PatternSet<'_>, names: &[&str]) -> bool {
    patterns.is_empty() || is_match(patterns, names)
}

impl TableFilter<'_> {
    /// Returns whether a table is selected by its own name.
    fn selects(&self, table: &str) -> bool {
        is_included(&self.include, &[table]) && self.allows(&[table], &[])
    }

    /// Returns whether a table is within the parent job's selection and not excluded, ignoring the
    /// include patterns. `line` has the table and its partitioned ancestors, and `inherited` the
    /// tables from which it inherits.
    fn allows(&self, line: &[&str], inherited: &[&str]) -> bool {
        (is_included(&self.parent_include, line) || is_match(&self.parent_include, inherited))
            && !is_match(&self.exclude, line)
    }
}

impl JobSpec {
    fn table_filter(&self) -> TableFilter<'_> {
        TableFilter {
            include: PatternSet::stored(&self.include),
            parent_include: PatternSet::stored(self.reload().map_or(&[], |reload| &reload.within)),
            exclude: PatternSet::stored(&self.exclude),
        }
    }

    /// Returns the full names of the source tables that the job selects. A pattern that matches a
    /// partitioned table also selects its table partitions. An include pattern also selects
    /// inheritance children, because queries on their parent return their rows, unless a rule hides
    /// data of an ancestor.
    pub fn choose<'a>(
        &self,
        engine: Engine,
        tables: impl IntoIterator<Item = &'a TableSchema> + Clone,
    ) -> BTreeSet<String> {
        let (choice, hierarchy) = (
            self.table_filter(),
            TableHierarchy::new(engine, tables.clone()),
        );
        let names: Vec<String> = tables.into_iter().map(TableSchema::full_name).collect();
        // Reload and reverse jobs list each table explicitly. The exception is a table partition
        // that the reloaded parent would otherwise lack.
        let is_listed = |lineage: &[&str]| match self.reload() {
            Some(reload) => lineage.windows(2).all(|pair| {
                let parent = reload.wholes.get(pair[0]);
                parent.is_some_and(|parent| parent == pair[1])
            }),
            None => self.is_reverse(),
        };
        // Reloading a parent also reloads its child tables, because they share its columns and
        // would not match the new copy.
        let with_children = self.is_reload() && self.target.engine() == Some(engine);
        // A table partition needs its partitioned table on the target, which may be new or renamed.
        let is_new = |at: &usize| {
            self.reload()
                .is_none_or(|reload| !reload.wholes.values().any(|parent| *parent == names[*at]))
        };
        let named = (0..names.len())
            .filter(|at| with_children && is_match(&choice.include, &[&names[*at]]));
        let new_parents: BTreeSet<usize> = named
            .flat_map(|at| hierarchy.line(at).skip(1))
            .filter(is_new)
            .collect();
        let hiding = self.tables_with_hidden_data();
        let is_taken = |at: &usize| {
            let lineage: Vec<&str> = hierarchy.line(*at).map(|at| names[at].as_str()).collect();
            let mut own = lineage[..if is_listed(&lineage) {
                1
            } else {
                lineage.len()
            }]
                .to_vec();
            let ancestors = hierarchy.ancestors(*at).into_iter();
            let mut inherited = Vec::from_iter(ancestors.map(|at| names[at].as_str()));
            let follows = inherited.iter().all(|name| !hiding.contains(name));
            if with_children || (follows && !self.has_parent()) {
                own.extend_from_slice(&inherited);
            }
            inherited.retain(|_| follows);
            if hierarchy
                .line(*at)
                .any(|above| new_parents.contains(&above))
            {
                return choice.allows(&lineage, &inherited);
            }
            is_included(&choice.include, &own) && choice.allows(&lineage, &inherited)
        };
        let taken = (0..names.len()).filter(is_taken);
        // A comparison needs the root of a table partition to find its shard key.
        let needs_roots = (self.is_sharded() || self.is_merged()) && !self.moves_rows();
        let taken = taken.flat_map(|at| {
            hierarchy
                .line(at)
                .filter(move |ancestor| needs_roots || *ancestor == at)
        });
        taken.map(|at| names[at].clone()).collect()
    }

    /// Returns the tables whose rules filter rows or hide values.
    pub fn tables_with_hidden_data(&self) -> BTreeSet<&str> {
        let rules = self.rules.iter().filter(|rule| {
            let mut columns = rule.columns.iter();
            rule.filter.is_some()
                || rule.is_shard_rule()
                || columns.any(|column| column.hides_values())
        });
        rules.map(|rule| rule.table.as_str()).collect()
    }

    /// Returns the names in `tables` that the job selects, ignoring hierarchies, and the include
    /// patterns that match no name.
    pub fn select<'a>(&self, tables: &[&'a str]) -> (Vec<&'a str>, Vec<String>) {
        let choice = self.table_filter();
        let unmatched = unmatched_patterns(&self.include, tables);
        let is_selected = |table: &&str| choice.selects(table);
        (
            tables.iter().copied().filter(is_selected).collect(),
            unmatched,
        )
    }

    /// Returns whether [`JobSpec::select`] selects the table with this name.
    pub fn chooses(&self, table: &str) -> bool {
        self.chooser()(table)
    }

    /// Like [`JobSpec::chooses`], but compiles the patterns once for many names.
    pub fn chooser(&self) -> impl Fn(&str) -> bool {
        let filter = self.table_filter();
        move |table: &str| filter.selects(table)
    }

    /// Returns whether an exclude pattern matches the table.
    pub fn excludes(&self, table: &str) -> bool {
        self.exclude
            .iter()
            .any(|glob| Pattern::stored(glob).is_match(table))
    }

    /// Returns the exclude patterns that match none of `names`. A typo in one would copy a table
    /// that was meant to be excluded.
    pub fn idle_excludes(&self, names: &[&str]) -> Vec<String> {
        unmatched_patterns(&self.exclude, names)
    }

    /// Returns whether the job's rules and exclusions must also hold for the tables that they do not
    /// name. Those of reverse replication are derived from a plan, and hide nothing from a user.
    pub fn hides_related_data(&self) -> bool {
        !self.is_reverse() && !self.has_earlier_defaults
    }

    /// Fails if the job excludes a table `partition` whose rows it reads through the table `root`.
    pub fn ensure_partition_included(&self, partition: &str, root: &str) -> Result<(), Failure> {
        if !self.hides_related_data() || !self.excludes(partition) || self.excludes(root) {
            return Ok(());
        }
        let what = format!(
            "table partition {partition} cannot be excluded: between engines, all rows of {root} are \
             read through that table"
        );
        let fix = "exclude the partitioned table too, or detach the table partition, or use a row \
                   filter instead of this exclusion (docs/guides/transform.md)";
        Err(Failure::new(Code::UnsupportedTable, what).fix(fix))
    }

    /// Returns whether an existing target object must be kept even if it differs. A job for
    /// selected tables must not replace the types and routines that they share with other tables,
    /// and a shard or a database with other tenants has its own series of keys.
    pub fn leaves_alone(&self, object: &SchemaObject) -> bool {
        const UNOWNED_KINDS: [&str; 7] = [
            "pragma",
            "function",
            "procedure",
            "package",
            "package body",
            "library",
            "event",
        ];
        let is_shared = object.stage == ObjectStage::BeforeTables
            || UNOWNED_KINDS.contains(&object.kind.as_str());
        let has_own_series = object.kind == "sequence"
            && self.has_filters()
            && (self.shares_tables()
                || self.has_rows()
                || (self.fills_shard() && !self.makes_tables()));
        // Unlike a server or a publication, these must match the recreated tables.
        let is_replaced = ["event trigger", "foreign table"].contains(&object.kind.as_str())
            && self.target_mode == TargetMode::Recreate
            && !object.optional;
        has_own_series
            || (object.is_administrative() && !is_replaced)
            || (self.restores_some() && (is_shared || object.optional))
            || (self.recreates_some() && is_shared)
    }

    /// Returns whether a non-table object is neither excluded nor beyond the job's part of the
    /// database.
    pub fn selects_object(&self, object: &SchemaObject) -> bool {
        let is_within = match object.kind.as_str() {
            LARGE_OBJECT => self.selects_large_objects(),
            "foreign table" if self.excludes(&object.name) => false,
            // A recreated table rejoins the publications that the target has.
            "publication table" if self.target_mode == TargetMode::Recreate => true,
            // Moving an existing table would lock it.
            "tablespace" => self.makes_tables(),
            "subscription" if self.is_reverse() => false,
            _ => !object.is_database_wide() || (self.include.is_empty() && !self.shares_tables()),
        };
        is_within && self.excluding(object).is_none()
    }

    /// Returns whether the job copies any large objects that the source has. They belong to no table,
    /// and rules cannot filter or mask them.
    pub fn selects_large_objects(&self) -> bool {
        let title = format!("{LARGE_OBJECT} {ALL_LARGE_OBJECTS}");
        let excludes = |glob: &String| {
            glob.starts_with(LARGE_OBJECT) && Pattern::stored(glob).is_match(&title)
        };
        (self.large_objects || (self.include.is_empty() && self.rules.is_empty()))
            && !self.is_reload()
            && !self.copies_for_chain()
            && !self.exclude.iter().any(excludes)
    }

    /// Returns whether the target gets the passwords with which the source connects to other systems.
    /// A masked or filtered copy must not have access to them.
    pub fn copies_secrets(&self) -> bool {
        self.rules.is_empty() && !self.source.is_archive() && !self.target.is_archive()
    }

    /// Returns whether the job recreates only the tables that the user has selected.
    pub fn recreates_some(&self) -> bool {
        self.target_mode == TargetMode::Recreate
            && !self.include.is_empty()
            && self.loads_live_database()
    }

    /// Returns whether the job copies some tables of a backup chain again. It keeps the rules of all
    /// tables, which the copied ones may inherit.
    pub(crate) fn copies_for_chain(&self) -> bool {
        matches!(self.chain, Some(BackupChainRole::CopiesFor(_)))
    }

    /// Returns whether the job restores only selected tables from an archive.
    pub fn restores_some(&self) -> bool {
        self.source.is_archive() && !self.include.is_empty()
    }

    /// Returns the exclude pattern that matches a non-table object. The pattern must start with the
    /// object's kind, so that table patterns never match.
    pub fn excluding(&self, object: &SchemaObject) -> Option<&str> {
        let (kind, title) = (format!("{} ", object.owner_kind()), object.title());
        let excludes =
            |glob: &&String| glob.starts_with(&kind) && Pattern::stored(glob).is_match(&title);
        self.exclude.iter().find(excludes).map(String::as_str)
    }
}
