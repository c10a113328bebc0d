//! Emulation of foreign key cascades for sources whose change log contains only the change to the
//! parent row. The effect on child rows is derived from that change and from the child rows
//! currently on the target.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::net_changes::OwnedRow;
use crate::base::id::TableNo;
use crate::plan::TablePlan;
use crate::plan::foreign_keys::ParentSet;
use crate::plan::partitioner::TableSplit;
use crate::plan::scope::identifying_filter;
use crate::schema::difference::TableChange;
use crate::schema::{CanonicalType, Column, ForeignKey, TableSchema};
use crate::spec::job::{FollowMode, JobSpec};
use crate::spec::transform_rules::{ColumnRule, TableRule};

/// The referential action that a foreign key applies to child rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReferentialAction {
    Cascade,
    SetNull,
}

/// A cascading foreign key between two tables of a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cascade {
    pub parent: TableNo,
    /// Indexes of the referenced columns in the parent's [`TablePlan::rows`].
    pub referenced: Vec<usize>,
    pub child: TableNo,
    /// Indexes of the referencing columns in the child's [`TablePlan::rows`].
    pub columns: Vec<usize>,
    /// The foreign key as defined on the source.
    pub key: ForeignKey,
}

/// The effect of a cascade on the child rows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CascadeEffect {
    Deleted,
    /// The foreign key columns are set to these values.
    Set(OwnedRow),
}

impl CascadeEffect {
    /// Returns whether the child rows still reference their parent, by its new key values.
    pub fn is_moved(&self) -> bool {
        matches!(self, CascadeEffect::Set(cells) if cells.iter().all(Option::is_some))
    }
}

/// Cascades still to be applied. Maps a foreign key's index and an effect to the key values of the
/// affected child rows.
pub type PendingCascades = BTreeMap<(usize, CascadeEffect), BTreeSet<OwnedRow>>;

/// Cascades that may have been missed because a parent table's changes were skipped during its
/// reload. Children of deleted rows are found afterwards, but not children of rows whose key
/// changed or that were deleted and reinserted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissedCascades {
    pub parent: TableNo,
    /// All tables to which changes of the parent table can cascade.
    pub below: BTreeSet<TableNo>,
}

/// All cascading foreign keys of a plan, identified by index.
#[derive(Clone, Debug, Default)]
pub struct Cascades {
    keys: Vec<Cascade>,
    by_parent: BTreeMap<TableNo, Vec<usize>>,
}

fn parse_action(rule: &str) -> Option<ReferentialAction> {
    match rule {
        "CASCADE" => Some(ReferentialAction::Cascade),
        "SET NULL" => Some(ReferentialAction::SetNull),
        _ => None,
    }
}

/// Returns the first clause by which the foreign key modifies child rows, such as
/// `ON DELETE CASCADE`.
pub fn cascading_clause(key: &ForeignKey) -> Option<String> {
    let rules = [("DELETE", &key.on_delete), ("UPDATE", &key.on_update)];
    let acting =
        |(_, rule): &(&str, &String)| parse_action(rule).is_some() || *rule == "SET DEFAULT";
    let (on, rule) = rules.into_iter().find(acting)?;
    Some(format!("ON {on} {rule}"))
}

/// Returns the names of those `tables` that a cascade from any other table can reach.
pub fn reached_from_outside(tables: &[&TableSchema]) -> BTreeSet<String> {
    let own = ParentSet::of(tables.iter().copied());
    reached_through(tables, |key| !own.has_parent_of(key))
}

/// Returns the names of the tables with a cascading key that `is_origin`, and of their descendants.
pub fn reached_through(
    tables: &[&TableSchema],
    is_origin: impl Fn(&ForeignKey) -> bool,
) -> BTreeSet<String> {
    let (mut reached, mut others) = (Vec::<&TableSchema>::new(), tables.to_vec());
    loop {
        let (parents, count) = (ParentSet::of(reached.iter().copied()), reached.len());
        let reaches = |key: &ForeignKey| {
            cascading_clause(key).is_some() && (is_origin(key) || parents.has_parent_of(key))
        };
        reached.extend(others.extract_if(.., |table| table.foreign_keys.iter().any(reaches)));
        if reached.len() == count {
            return reached.into_iter().map(TableSchema::full_name).collect();
        }
    }
}

/// Returns whether the change adds or drops a cascading foreign key.
pub fn changes_cascade(change: &TableChange) -> bool {
    match change {
        TableChange::AddForeignKey(key) | TableChange::DropForeignKey(key) => {
            cascading_clause(key).is_some()
        }
        _ => false,
    }
}

/// Returns the reason why the job cannot emulate this foreign key's cascade on the target, or
/// `None` if it can. `tables` are the tables that the job copies.
pub fn unsupported_cascade_reason(
    spec: &JobSpec,
    tables: &[TableSchema],
    child: &TableSchema,
    key: &ForeignKey,
) -> Option<&'static str> {
    let parent = find_table_index(tables.iter(), key).map(|at| &tables[at]);
    let mut sides = vec![(child, &key.columns)];
    sides.extend(parent.map(|parent| (parent, &key.references_columns)));
    let is_changed = |(table, names): &(&TableSchema, &Vec<String>)| {
        spec.rule_of(table)
            .is_some_and(|rule| rule_affects_columns(rule, names))
    };
    let is_plain = |(table, names): &(&TableSchema, &Vec<String>)| {
        let mut columns = table.columns.iter();
        columns.all(|column| !contains_column(&column.name, names) || supports_exact_lookup(column))
    };
    // A plain copy can read a snapshot instead, which needs no emulation.
    let is_identified = |table: &TableSchema| {
        spec.follow != FollowMode::Auto && identifying_filter(spec, table).is_some()
    };
    let is_filtered = |table: &TableSchema| spec.expected_filter(table).is_some();
    let is_merged = spec.is_merged_without_shards() && spec.may_defer_tables();
    if spec.target.is_archive() {
        // Parent rows are deleted routinely, so such a backup reads a snapshot and starts no chain. Keys are rarely
        // updated: with ON UPDATE alone the binlog stays usable, and with it incremental backups.
        let must_not_fail = spec.chain.is_some() || spec.follow == FollowMode::Auto;
        let deletes = must_not_fail && parse_action(&key.on_delete).is_some();
        (deletes || spec.allow_changing_source)
            .then_some("cascades cannot be applied to an archive")
    } else if is_merged && let Some(reason) = merge_obstacle(spec, tables, child, key) {
        Some(reason)
    } else if spec.shares_tables()
        && !is_merged
        && !sides.iter().all(|(table, _)| is_identified(table))
    {
        Some("the target table may also contain rows from other sources")
    } else if sides.iter().any(|(table, _)| is_filtered(table)) && !is_identified(child) {
        Some(
            "the job's rules filter rows, which requires --follow and a filter with an SQL form on the child table",
        )
    } else if changes_filtered_column(spec, child, key) {
        Some("the action can change a column that the child table's filter reads")
    } else if [&key.on_delete, &key.on_update].contains(&&"SET DEFAULT".to_owned()) {
        Some("SET DEFAULT is not emulated on the target")
    } else if sides.iter().any(is_changed) {
        Some("the job's rules change or use the values of the foreign key")
    } else if !sides.iter().all(is_plain) {
        Some(
            "a foreign key column is generated, or its type is not boolean, integer, text, \
             binary, UUID or date",
        )
    } else {
        None
    }
}

/// Returns why a merge without shards, which cannot sync a table, cannot reproduce every action of
/// `key` on exactly the rows of one source.
fn merge_obstacle(
    spec: &JobSpec,
    tables: &[TableSchema],
    child: &TableSchema,
    key: &ForeignKey,
) -> Option<&'static str> {
    let Some(at) = find_table_index(tables.iter(), key).filter(|_| !spec.is_reload()) else {
        return Some("a merge must copy both tables from its start");
    };
    let (parent, member) = (&tables[at], spec.merge_member());
    let map = member.as_ref().and_then(|member| member.shard_map());
    let Some(map) = map.filter(|map| !map.keeps_target_rows) else {
        return Some("the target table may contain rows of none of the merged sources");
    };
    let is_partial = |table: &TableSchema| {
        map.is_reference(&table.full_name()) || spec.expected_filter(table).is_some()
    };
    let is_text = |column: &Column| {
        contains_column(&column.name, &key.columns)
            && matches!(column.canonical, CanonicalType::Text { .. })
    };
    if is_partial(parent) || is_partial(child) {
        Some(
            "a merge without `sharding.method` cannot reproduce them for reference or filtered tables",
        )
    } else if !includes_unique_key(parent, &key.references_columns) {
        Some("the referenced columns are not unique, so other sources may have the same values")
    } else if spec.source.engine() != spec.target.engine() && child.columns.iter().any(is_text) {
        Some("the target of the merge may compare the text of the key differently")
    } else if parent.full_name() != child.full_name() && is_reached_from(tables, at, child) {
        Some("a merge without `sharding.method` cannot reproduce a cycle of cascades among tables")
    } else {
        None
    }
}

fn includes_unique_key(table: &TableSchema, names: &[String]) -> bool {
    let unique = table.indexes.iter().filter(|index| index.unique);
    unique
        .map(|index| Vec::from_iter(index.columns.iter().map(|column| &column.name)))
        .chain([Vec::from_iter(&table.primary_key)])
        .any(|key| !key.is_empty() && key.iter().all(|column| contains_column(column, names)))
}

/// Returns whether a change of `origin` can cascade to the table at index `start`.
fn is_reached_from(tables: &[TableSchema], start: usize, origin: &TableSchema) -> bool {
    let (mut ancestors, mut next) = (BTreeSet::new(), vec![start]);
    while let Some(at) = next.pop() {
        if ancestors.insert(at) {
            let keys = tables[at].foreign_keys.iter();
            let keys = keys.filter(|key| cascading_clause(key).is_some());
            next.extend(keys.filter_map(|key| find_table_index(tables.iter(), key)));
        }
    }
    ancestors
        .iter()
        .any(|at| tables[*at].full_name() == origin.full_name())
}

/// Returns whether the job can sync `child` when writes stop, instead of emulating its cascades.
pub fn can_defer_child(spec: &JobSpec, child: &TableSchema) -> bool {
    spec.may_defer_tables()
        && !spec.target.is_archive()
        && (!spec.shares_tables() || identifying_filter(spec, child).is_some())
}

/// Returns whether an action could move child rows into or out of their filter.
fn changes_filtered_column(spec: &JobSpec, child: &TableSchema, key: &ForeignKey) -> bool {
    let updates = parse_action(&key.on_update).is_some() || key.on_delete == "SET NULL";
    updates
        && identifying_filter(spec, child).is_some_and(|filter| {
            filter
                .columns()
                .iter()
                .any(|name| contains_column(name, &key.columns))
        })
}

fn rule_affects_columns(rule: &TableRule, names: &[String]) -> bool {
    let is_changed = |column: &ColumnRule| {
        contains_column(&column.column, names) && (column.drop || column.changes_values())
    };
    !rule.computed.is_empty() || rule.columns.iter().any(is_changed)
}

/// Returns whether every engine stores the column's values exactly, so that rows can be looked up
/// by them.
fn supports_exact_lookup(column: &Column) -> bool {
    use CanonicalType as T;
    let is_plain = matches!(
        column.canonical,
        T::Bool | T::Int { .. } | T::Text { .. } | T::Bytes { .. } | T::Uuid | T::Date
    );
    is_plain && column.generated.is_none()
}

/// Returns whether `names` contains `column`, ignoring case, since a foreign key keeps the spelling
/// of its DDL statement.
fn contains_column(column: &str, names: &[String]) -> bool {
    names.iter().any(|name| name.eq_ignore_ascii_case(column))
}

/// Returns the index of the table that `key` references. Falls back to a case-insensitive match, as
/// some servers do.
fn find_table_index<'a>(
    tables: impl Iterator<Item = &'a TableSchema> + Clone,
    key: &ForeignKey,
) -> Option<usize> {
    let (schema, name) = (&key.references_schema, &key.references_table);
    let exact = tables
        .clone()
        .position(|table| table.schema == *schema && table.name == *name);
    exact.or_else(|| {
        { tables }
            .position(|table| table.schema == *schema && table.name.eq_ignore_ascii_case(name))
    })
}

/// Returns the indexes of the named source columns in the rows written to the target.
fn column_indexes(table: &TablePlan, names: &[String]) -> Option<Vec<usize>> {
    let index_of = |name: &String| {
        let mut columns = table.source.columns.iter();
        let name = &columns
            .find(|column| column.name.eq_ignore_ascii_case(name))?
            .name;
        let rule = table.rule.as_ref().and_then(|rule| rule.of(name));
        let name = rule.map_or(name.as_str(), ColumnRule::name);
        table
            .rows()
            .copied_columns()
            .position(|column| column.name == name)
    };
    names.iter().map(index_of).collect()
}

/// Returns the cells of `row` at the given column indexes.
pub fn project_row(row: &OwnedRow, indexes: &[usize]) -> OwnedRow {
    let cell = |index: &usize| row.get(*index).cloned().flatten();
    indexes.iter().map(cell).collect()
}

impl Cascade {
    /// Returns the values by which child rows reference `row`, or `None` if one is NULL and so
    /// cannot be referenced.
    pub fn values(&self, row: &OwnedRow) -> Option<OwnedRow> {
        Some(project_row(row, &self.referenced)).filter(|values| values.iter().all(Option::is_some))
    }

    /// Returns the effect on child rows when their parent row is deleted.
    pub fn orphaned(&self) -> Option<CascadeEffect> {
        parse_action(&self.key.on_delete).map(|action| match action {
            ReferentialAction::Cascade => CascadeEffect::Deleted,
            ReferentialAction::SetNull => self.set_null_effect(),
        })
    }

    fn set_null_effect(&self) -> CascadeEffect {
        CascadeEffect::Set(vec![None; self.columns.len()])
    }

    /// Returns the effect of updating the parent row `old` to `new` (or deleting it, if `None`),
    /// and the key values of the affected child rows.
    pub fn after(
        &self,
        old: &OwnedRow,
        new: Option<&OwnedRow>,
    ) -> Option<(CascadeEffect, OwnedRow)> {
        let values = self.values(old)?;
        let effect = match new.map(|new| project_row(new, &self.referenced)) {
            None => self.orphaned()?,
            Some(now) if now == values => return None,
            Some(now) => match parse_action(&self.key.on_update)? {
                ReferentialAction::Cascade => CascadeEffect::Set(now),
                ReferentialAction::SetNull => self.set_null_effect(),
            },
        };
        Some((effect, values))
    }
}

impl Cascades {
    /// Collects the cascading foreign keys of `tables`, skipping those that involve a table or
    /// column that is not copied.
    pub fn of(tables: &[TablePlan]) -> Cascades {
        Cascades::of_children(tables, |_| true)
    }

    /// Like [`Cascades::of`], but only for the child tables that satisfy `is_wanted`.
    pub fn of_children(tables: &[TablePlan], is_wanted: impl Fn(&TablePlan) -> bool) -> Cascades {
        let mut all = Cascades::default();
        let mut by_folded_name: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (at, table) in tables.iter().enumerate() {
            let name = table.source.name.to_ascii_lowercase();
            by_folded_name.entry(name).or_default().push(at);
        }
        for (child, table) in (0u32..).map(TableNo).zip(tables) {
            let found = |key: &ForeignKey| {
                cascading_clause(key).filter(|_| is_wanted(table))?;
                let similar = by_folded_name.get(&key.references_table.to_ascii_lowercase())?;
                let sources = similar.iter().map(|at| &tables[*at].source);
                let parent = similar[find_table_index(sources, key)?];
                Some(Cascade {
                    parent: TableNo(parent as u32),
                    referenced: column_indexes(&tables[parent], &key.references_columns)?,
                    child,
                    columns: column_indexes(table, &key.columns)?,
                    key: key.clone(),
                })
            };
            for key in table.source.foreign_keys.iter().filter_map(found) {
                let numbers = all.by_parent.entry(key.parent).or_default();
                numbers.push(all.keys.len());
                all.keys.push(key);
            }
        }
        all
    }

    /// Returns all cascading foreign keys in index order.
    pub fn keys(&self) -> &[Cascade] {
        &self.keys
    }

    /// Returns the cascading foreign keys that reference `parent`, with their indexes.
    pub fn to(&self, parent: TableNo) -> impl Iterator<Item = (usize, &Cascade)> {
        let numbers = self.by_parent.get(&parent).into_iter().flatten();
        numbers.map(|number| (*number, &self.keys[*number]))
    }

    /// Adds `table` to `reached`, with every table to which its changes can cascade, directly or
    /// indirectly.
    pub fn reach(&self, table: TableNo, reached: &mut BTreeSet<TableNo>) {
        let mut next = vec![table];
        while let Some(table) = next.pop() {
            if reached.insert(table) {
                next.extend(self.to(table).map(|(_, key)| key.child));
            }
        }
    }

    /// Finds a reloaded table whose changes can cascade to `table`. `tables` must be the current
    /// table plans.
    pub fn missed(&self, tables: &[TablePlan], table: TableNo) -> Option<MissedCascades> {
        let is_new = |no: &&TableNo| tables[no.0 as usize].split == TableSplit::Elsewhere;
        let missed = |parent: &TableNo| {
            let mut below = BTreeSet::new();
            self.reach(*parent, &mut below);
            below.remove(parent);
            let parent = *parent;
            below
                .contains(&table)
                .then_some(MissedCascades { parent, below })
        };
        self.by_parent.keys().filter(is_new).find_map(missed)
    }

    /// Returns the foreign keys of descendant tables to which an update of `key` propagates,
    /// rewritten to reference the parent of `key` directly.
    pub fn below(&self, key: &Cascade) -> Vec<Cascade> {
        let (mut found, mut next) = (Vec::new(), vec![key.clone()]);
        while let Some(above) = next.pop() {
            for (_, own) in self.to(above.child) {
                let holds =
                    |column: &usize| own.referenced.iter().position(|other| other == column);
                let is_passed_on =
                    parse_action(&own.key.on_update) == Some(ReferentialAction::Cascade);
                let parts: Option<Vec<usize>> = above.columns.iter().map(holds).collect();
                let below = parts.filter(|_| is_passed_on).map(|parts| {
                    let mut below = key.clone();
                    below.child = own.child;
                    below.columns = parts.iter().map(|at| own.columns[*at]).collect();
                    below.key.columns = parts
                        .iter()
                        .map(|at| own.key.columns[*at].clone())
                        .collect();
                    below
                });
                if let Some(below) = below.filter(|below| !found.contains(below)) {
                    found.push(below.clone());
                    next.push(below);
                }
            }
        }
        found
    }

    /// Adds the cascades caused by one row change in `table` to `due`.
    pub fn follow(
        &self,
        table: TableNo,
        (old, new): (&OwnedRow, Option<&OwnedRow>),
        due: &mut PendingCascades,
    ) {
        for (number, key) in self.to(table) {
            if let Some((effect, values)) = key.after(old, new) {
                due.entry((number, effect)).or_default().insert(values);
            }
        }
    }
}
