//! Decides what a job does with foreign keys to tables outside it, and when it creates its keys.
//!
//! An archive stores such keys. A database of the same product gets them if it has the parent and the
//! account may reference it. The keys to one parent are kept or omitted together.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::Code;
use common::cdc::FollowMode;
use common::cdc::foreign_key_cascade::{cascading_clause, reached_from_outside, reached_through};
use common::engine::mapping::indexes_and_keys::unsupported_foreign_key_reason;
use common::plan::foreign_keys::ParentSet;
use common::plan::preflight_result::{Check, CheckScope};
use common::plan::{Plan, mapping, naming};
use common::schema::CutoverKeys;
use common::schema::inventory::{Consequence, Item, Reason};
use common::schema::table_index::TableIndex;
use common::schema::{
    Catalog, CdcAvailability, EndpointFacts, Engine, ForeignKey, TableRef, TableSchema,
};
use common::spec::job::{BackupChainRole, JobPurpose, JobSpec};
use connector_base::api::foreign_keys::ParentTable;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Connector, Inspection, Result};

use crate::preflight::same_database::share_read_only_scope;

/// Why the keys to a parent are omitted, and the clause that says so.
type Obstacle = (Reason, String);

/// What inspection has found out about the foreign keys of a job's tables.
#[derive(Default)]
pub(crate) struct InspectedKeys {
    /// The tables that a cascade from outside the job can change, or `None` if no key cascades.
    pub cascaded: Option<Vec<String>>,
    pub omitted: Vec<Item>,
    /// Whether existing keys could act on the changes that a plain copy would replay.
    pub prevent_replay: bool,
    pub at_cutover: Option<CutoverKeys>,
}

impl InspectedKeys {
    /// An incremental backup defers only those tables of its `base` that the chain already copies.
    pub(crate) fn continue_chain(&mut self, base: &[TableSchema]) {
        let reached = reached_from_outside(&Vec::from_iter(base));
        self.cascaded = has_cascades(base).then(|| Vec::from_iter(reached));
    }
}

/// Removes the omitted keys from `tables`. `others` are the tables of a reload's parent job.
pub(crate) async fn resolve_keys(
    [(connector, at_source), (target, at_target)]: [(&dyn Connector, &Inspection); 2],
    spec: &JobSpec,
    tables: &mut [TableSchema],
    others: Vec<TableRef>,
) -> Result<InspectedKeys> {
    let source = &at_source.facts;
    let mut own = ParentSet::of(tables.iter());
    own.extend(others);
    let mut found = InspectedKeys {
        cascaded: cascaded_tables(spec, tables, &own),
        ..InspectedKeys::default()
    };
    if spec.target.is_archive() {
        return Ok(found);
    }
    let mut external = Vec::new();
    for table in tables.iter() {
        let keys = table
            .foreign_keys
            .iter()
            .filter(|key| !own.has_parent_of(key));
        external.extend(keys.map(|key| (table, key)));
    }
    let obstacles =
        find_obstacles((connector, source), (target, at_target), spec, &external).await?;
    for (table, key) in &external {
        let obstacle = obstacles.get(&key.parent());
        found
            .omitted
            .extend(obstacle.map(|obstacle| omission(spec, table, key, obstacle)));
    }
    let keeps_external = found.omitted.len() < external.len();
    for table in tables.iter_mut() {
        table
            .foreign_keys
            .retain(|key| !obstacles.contains_key(&key.parent()));
    }
    let is_live = spec.follow == FollowMode::Live;
    let meets_keys = !spec.makes_tables()
        && at_target
            .tables
            .iter()
            .any(|table| !table.foreign_keys.is_empty());
    let may_postpone = creates_keys(spec)
        && !spec.is_reload()
        && spec.follow != FollowMode::Off
        && source.archive.is_none()
        && !at_target.facts.engine.facts().keys.in_definition
        && (is_live || meets_keys || tables.iter().any(|table| !table.foreign_keys.is_empty()));
    if may_postpone && target.writable()?.fires_triggers().await? {
        found.prevent_replay = meets_keys && spec.follow == FollowMode::Auto;
        found.at_cutover = Some(CutoverKeys::All);
    } else if may_postpone && is_live && keeps_external {
        found.at_cutover = Some(CutoverKeys::External);
    }
    Ok(found)
}

/// Warns that new keys constrain tables outside the job, which may be production's even for a test copy.
pub(crate) fn check_outside_parents(spec: &JobSpec, catalog: &Catalog) -> Option<Check> {
    if spec.target.is_archive() {
        return check_chain(spec, catalog);
    }
    let tables = catalog.tables.iter().map(|table| &table.schema);
    let own = ParentSet::of(tables.clone());
    let keys = tables
        .flat_map(|table| &table.foreign_keys)
        .filter(|key| key.references_schema.is_some() && !own.has_parent_of(key));
    let names = Vec::from_iter(BTreeSet::from_iter(
        keys.map(|key| key.parent().to_string()),
    ));
    let applies = creates_keys(spec) && spec.makes_tables() && !spec.is_reload();
    (applies && !names.is_empty()).then(|| {
        let found = format!("the new tables will reference {}", format_name_list(&names));
        Check::warning(
            "outside-parents",
            CheckScope::Target,
            Code::CheckFound,
            found,
        )
        .means("the copied rows can prevent deletes and key changes in these tables")
        .fix("-- for a test copy, drop these foreign keys afterwards")
    })
}

/// Warns that a plain copy cannot replay changes, only because unlogged cascades enter the job.
pub(crate) fn check_outside_cascades(spec: &JobSpec, catalog: &Catalog) -> Option<Check> {
    let Some(CdcAvailability::Unusable(failure)) = &catalog.log else {
        return None;
    };
    (spec.follow == FollowMode::Auto && catalog.findings.untraced_children.is_some()).then(|| {
        Check::warning(
            "outside-cascades",
            CheckScope::Source,
            Code::CheckFound,
            failure.what.clone(),
        )
        .means("the job uses snapshot mode, which can be slower and omits later changes")
        .fix("-- add the parent to the job, or use --follow")
    })
}

/// Warns of the tables that a backup chain cannot restore to every point in time.
fn check_chain(spec: &JobSpec, catalog: &Catalog) -> Option<Check> {
    let tables = Vec::from_iter(catalog.tables.iter().map(|table| &table.schema));
    let names = Vec::from_iter(reached_from_outside(&tables));
    let applies = matches!(spec.chain, None | Some(BackupChainRole::Begins))
        && catalog.findings.untraced_children.is_some();
    (applies && !names.is_empty()).then(|| {
        let found = format!("unlogged cascades from outside the backup reach {}", format_name_list(&names));
        Check::warning("outside-parents", CheckScope::Source, Code::CheckFound, found)
            .means("incremental backups copy these tables in full, and restore them only as of such a copy")
            .fix("-- for one consistent state, take a full backup with --snapshot")
    })
}

fn creates_keys(spec: &JobSpec) -> bool {
    spec.moves_rows() && (spec.adopt || !spec.has_rows())
}

fn has_cascades(tables: &[TableSchema]) -> bool {
    let mut keys = tables.iter().flat_map(|table| &table.foreign_keys);
    keys.any(|key| cascading_clause(key).is_some())
}

/// The planner adds the descendants, except in a backup chain.
fn cascaded_tables(spec: &JobSpec, tables: &[TableSchema], own: &ParentSet) -> Option<Vec<String>> {
    if !has_cascades(tables) {
        return None;
    }
    let is_external = |key: &ForeignKey| cascading_clause(key).is_some() && !own.has_parent_of(key);
    // Within a chain, only ON UPDATE actions can reach a table that is not deferred.
    let leaves_chain = |key: &ForeignKey| {
        !matches!(spec.chain, Some(BackupChainRole::CopiesFor(_)))
            || !["NO ACTION", "RESTRICT"].contains(&key.on_delete.as_str())
            || key.references_schema.is_some()
            || spec.excludes(&key.references_table)
    };
    Some(if spec.chain.is_some() {
        let is_origin = |key: &ForeignKey| is_external(key) && leaves_chain(key);
        Vec::from_iter(reached_through(&Vec::from_iter(tables), is_origin))
    } else {
        let children = tables
            .iter()
            .filter(|table| table.foreign_keys.iter().any(is_external));
        children.map(TableSchema::full_name).collect()
    })
}

/// Lists the keys among the source's current `tables` whose parents the running job does not know.
pub(crate) fn omitted_keys(plan: &Plan, spec: &JobSpec, tables: &[TableSchema]) -> Vec<Item> {
    let chosen = spec.choose(plan.source.engine, tables);
    let tables = Vec::from_iter(
        tables
            .iter()
            .filter(|table| chosen.contains(&table.full_name())),
    );
    let (parents, mut items) = (plan.key_parents(tables.iter().copied()), Vec::new());
    for table in tables {
        let keys = table
            .foreign_keys
            .iter()
            .filter(|key| !parents.has_parent_of(key));
        items.extend(keys.map(|key| {
            omission(
                spec,
                table,
                key,
                &(Reason::MissingDependency, String::new()),
            )
        }));
    }
    items
}

fn omission(
    spec: &JobSpec,
    table: &TableSchema,
    key: &ForeignKey,
    (reason, why): &Obstacle,
) -> Item {
    let (name, table) = (&key.name, table.full_name());
    let parent = key.parent();
    let is_absent = *reason == Reason::MissingDependency && why.is_empty();
    // Unlike the selection of some tables, the move of a server does not ask for this loss.
    let (reason, consequence, why) = if spec.separates_from(&parent) {
        let why = "and the target has no foreign keys between databases: it will accept rows \
             without a parent, and cascade no changes";
        (
            Reason::NoEquivalent,
            Consequence::Protection,
            why.to_owned(),
        )
    } else {
        let why = format!("which is not copied{why}: the foreign key is not created");
        (*reason, Consequence::Integrity, why)
    };
    let note = format!("foreign key {name} of {table} references {parent}, {why}");
    let name = format!("{name} on {table}");
    Item::omitted("foreign key", name.trim_start(), reason, consequence)
        .with_parent(table)
        .with_note(note)
        .implied_if(is_absent && consequence == Consequence::Integrity)
}

/// Returns the parents of those of the `external` keys that the target does not get.
async fn find_obstacles(
    (connector, source): (&dyn Connector, &EndpointFacts),
    (target, at_target): (&dyn Connector, &Inspection),
    spec: &JobSpec,
    external: &[(&TableSchema, &ForeignKey)],
) -> Result<BTreeMap<TableRef, Obstacle>> {
    let (engine, not_copied) = (source.engine, || (Reason::MissingDependency, String::new()));
    if external.is_empty()
        || engine != at_target.facts.engine
        || mapping::flavors_differ(source, &at_target.facts)
        || spec.is_reverse()
    {
        return Ok(external
            .iter()
            .map(|(_, key)| (key.parent(), not_copied()))
            .collect());
    }
    let on_target = |key: &ForeignKey| {
        let schema =
            naming::schema_in_target(spec, key.references_schema.as_deref(), engine, engine);
        TableRef {
            schema: schema.ok().flatten(),
            ..key.parent()
        }
    };
    let mut parents = BTreeMap::new();
    // A file without tables may not exist yet.
    if creates_keys(spec) && !(engine.facts().is_file && at_target.tables.is_empty()) {
        let names = BTreeSet::from_iter(external.iter().map(|(_, key)| on_target(key)));
        let names = Vec::from_iter(names);
        let found = target.writable()?.schema().parent_tables(&names).await?;
        parents.extend(names.into_iter().zip(found));
    }
    let existing = match spec.purpose {
        JobPurpose::Verify(_) | JobPurpose::Assess => at_target.tables.clone(),
        _ if spec.moves_rows()
            && (spec.makes_tables() || spec.staging().is_some() || at_target.tables.is_empty()) =>
        {
            Vec::new()
        }
        // The inspection of a writable target may list only names.
        _ => target.source_tables(spec).await?,
    };
    let is_beside_source = Box::pin(is_copy_beside_source(connector, target, spec)).await?;
    let (existing, mut obstacles) = (TableIndex::new(&existing), BTreeMap::new());
    for (table, key) in external {
        let name = naming::target_table_ref(spec, table, engine, engine);
        let obstacle = match existing.get(&name.schema, &name.name) {
            // An existing table keeps the keys that its owner gave it.
            Some(stored) => {
                let mut keys = stored.foreign_keys.iter();
                keys.all(|other| {
                    other.name != key.name || other.references_table != key.references_table
                })
                .then(not_copied)
            }
            None if is_beside_source
                && key.references_schema.is_some()
                && on_target(key) == key.parent() =>
            {
                let why = ", and the copy would prevent deletes in that table of the source";
                Some((Reason::NotRequested, why.to_owned()))
            }
            None => creation_obstacle(spec, (table, key), parents.get(&on_target(key)), engine),
        };
        obstacles.extend(obstacle.map(|obstacle| (key.parent(), obstacle)));
    }
    Ok(obstacles)
}

/// Returns whether the job makes a one-time copy whose keys could reference the source's own tables.
async fn is_copy_beside_source(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
) -> Result<bool> {
    Ok(spec.loads_live_database()
        && spec.follow != FollowMode::Live
        && !spec.source.is_archive()
        && !spec.target.is_assumed_empty()
        && share_read_only_scope(source, target).await?)
}

fn creation_obstacle(
    spec: &JobSpec,
    (table, key): (&TableSchema, &ForeignKey),
    parent: Option<&ParentTable>,
    engine: Engine,
) -> Option<Obstacle> {
    let parent = match parent {
        Some(ParentTable::Found(parent)) => parent,
        Some(ParentTable::Denied) => {
            let why = ", and the target's account lacks the privilege to reference it";
            return Some((Reason::MissingPrivilege, why.to_owned()));
        }
        _ => return Some((Reason::MissingDependency, String::new())),
    };
    let mut rules = spec
        .rule_of(table)
        .into_iter()
        .flat_map(|rule| &rule.columns);
    let why = if rules.any(|rule| rule.changes_values() && key.columns.contains(&rule.column)) {
        "a rule changes the key's values".to_owned()
    } else if key
        .references_columns
        .iter()
        .any(|name| parent.column(name).is_none())
    {
        "the target's table lacks the referenced columns".to_owned()
    } else {
        unsupported_foreign_key_reason(key, table, parent, engine)?
    };
    Some((Reason::Rejected, format!(", and {why}")))
}
