//! Ports views, triggers and routines to another engine or flavor.
//!
//! A plan stores only the source's definitions and their states ([`Plan::ported`]). The target's
//! definitions are derived when they are needed, so that they fit tables that have changed during
//! CDC. The state machine never translates, because a later version may translate differently.

mod acceptance;
mod dependencies;
mod inventory;
pub mod omission_script;
mod on_update;
mod views;

use std::collections::{BTreeMap, BTreeSet};

pub use self::views::{ComparedRelation, ViewComparison};
use super::mapping::case_insensitive::changed_sensitivity;
use super::{Plan, TablePlan, naming};
use crate::engine::flavors_differ;
use crate::schema::inventory::Item;
use crate::schema::ported_object::{ObjectStatus, PortState, PortedObject, TargetObject};
use crate::schema::table_index::TableIndex;
use crate::schema::{
    EndpointFacts, Engine, ExistingObjects, Omission, SchemaObject, TableRef, TableSchema,
};
use crate::spec::job::{JobPurpose, JobSpec};
use crate::transform::table_schema::database_references::redirect_to_target;

const PROCEDURAL_KINDS: [&str; 3] = ["function", "procedure", "trigger"];

/// One object to create on the target.
pub struct PortStep<'a> {
    pub object: &'a PortedObject,
    pub target: TargetObject,
    /// The positions of the earlier steps on which the object depends.
    pub needs: Vec<usize>,
    /// For a translated view, the way to compare it with the source's.
    pub comparison: Option<ViewComparison>,
    /// The reason why the object must not be added to the target, although one that an earlier job
    /// created is kept up to date.
    pub withheld: Option<&'static str>,
}

/// The objects to create, in dependency order, and those that cannot be ported.
#[derive(Default)]
pub struct Porting<'a> {
    pub steps: Vec<PortStep<'a>>,
    pub omitted: Vec<ObjectStatus>,
    /// What the steps leave out of the objects that they create.
    pub items: Vec<Item>,
}

impl Porting<'_> {
    /// Returns the steps `roots` and all that depend on them, dependents first.
    pub fn with_dependents(&self, mut roots: BTreeSet<usize>) -> Vec<usize> {
        for (position, step) in self.steps.iter().enumerate() {
            if step.needs.iter().any(|needed| roots.contains(needed)) {
                roots.insert(position);
            }
        }
        roots.into_iter().rev().collect()
    }
}

/// Returns whether objects must be ported rather than copied.
pub fn is_other_product(source: &EndpointFacts, target: &EndpointFacts) -> bool {
    source.engine != target.engine || flavors_differ(source, target)
}

/// Returns the reason for omitting an object that uses the omitted object `needed`.
pub fn dependency_reason(needed: &SchemaObject) -> String {
    format!("it uses {}, which is not migrated", needed.title())
}

/// Adds the source's `objects` to a plan between two products. `existing` has the target tables
/// that the job does not create.
pub(super) fn plan_objects(
    plan: &mut Plan,
    spec: &JobSpec,
    objects: &[SchemaObject],
    existing: Option<&ExistingObjects>,
) {
    // The parent job is responsible for the objects.
    if !is_other_product(&plan.source, &plan.target) || spec.has_parent() {
        return;
    }
    let excluded = objects
        .iter()
        .filter(|object| !object.is_state() && spec.excluding(object).is_some());
    plan.withdraw_items(excluded.map(Item::excluded_object));
    let existing = TableIndex::new(existing.into_iter().flat_map(|existing| &existing.tables));
    let sensitivity = changed_sensitivity(plan, spec, &existing);
    plan.withdraw_items(sensitivity);
    let (names, folds) = (&plan.target.engine.facts().names, plan.target.folds_names);
    let exists = |table: &TableSchema| {
        existing
            .find(table, |left, right| names.alike_tables(left, right, folds))
            .is_some()
    };
    let tables = plan
        .tables
        .iter()
        .map(|table| (&table.source, exists(&table.target)));
    let sources = source_objects(plan, spec, objects, tables);
    plan.ported = sources.into_iter().map(PortedObject::planned).collect();
    plan.strategy.ports_objects = spec.creates_objects();
    let Porting {
        steps,
        mut omitted,
        mut items,
    } = port_objects(plan, spec);
    for step in steps {
        let adopted = "the job creates no objects on a target that was loaded separately";
        let reason = step
            .withheld
            .or((!plan.strategy.ports_objects).then_some(adopted));
        let source = &step.object.source;
        omitted.extend(reason.map(|reason| ObjectStatus::omitted(source, reason)));
        let view = step.comparison.filter(|_| reason.is_none());
        items.extend(view.and_then(|view| view.inexact_results(&source.name)));
    }
    record_states(plan, omitted);
    let check_options = plan.lost_check_options(spec, objects);
    plan.withdraw_items(items.into_iter().chain(check_options));
    let created = plan.tables.iter().filter(|table| !exists(&table.target));
    let engine = plan.source.engine;
    plan.omissions
        .extend(created.filter_map(|table| omitted_hierarchy(engine, &table.source)));
}

/// Records the partitioning or inheritance of a table. Inspection has already added the note.
fn omitted_hierarchy(engine: Engine, table: &TableSchema) -> Option<Omission> {
    let kind = match table.member {
        Some(_) => "partitioning",
        None if table.is_hypertable() => "partitioning",
        None => engine
            .dialect()
            .kin(table)?
            .parents
            .first()
            .map(|_| "inheritance")?,
    };
    let reason = format!("not migrated: the target gets an ordinary table without {kind}");
    Some(Omission::new(
        kind,
        &table.full_name(),
        table.native_ddl.as_ref()?,
        reason,
    ))
}

/// Lists the objects to port or report. Each table comes with whether its target table existed
/// before the job.
fn source_objects<'a>(
    plan: &Plan,
    spec: &JobSpec,
    objects: &[SchemaObject],
    tables: impl Iterator<Item = (&'a TableSchema, bool)>,
) -> Vec<SchemaObject> {
    let sequences = plan.translated_sequences();
    let is_listed = |object: &&SchemaObject| {
        let is_created =
            object.kind == "sequence" && sequences.contains(object.name.trim_matches('"'));
        !object.is_state() && !is_created
    };
    let definitions = objects.iter().filter(is_listed).cloned();
    let clauses =
        tables.filter_map(|(table, existed)| on_update::source_object(plan, table, existed));
    let all = definitions.chain(clauses);
    all.filter(|object| spec.excluding(object).is_none())
        .collect()
}

/// Returns the objects to port from the source's current catalog, or `None` if they are as planned.
pub fn changed_objects(
    plan: &Plan,
    spec: &JobSpec,
    tables: &[TableSchema],
    objects: &[SchemaObject],
) -> Option<Vec<SchemaObject>> {
    let planned = BTreeMap::from_iter(
        plan.ported
            .iter()
            .map(|object| (key(&object.source), &object.source)),
    );
    let chosen = spec.choose(plan.source.engine, tables);
    let tables = tables
        .iter()
        .filter(|table| chosen.contains(&table.full_name()));
    let tables = tables.map(|table| {
        let name = table.full_name();
        let existed = planned
            .get(&(on_update::KIND, name.as_str()))
            .map(|clause| clause.optional);
        (table, existed.unwrap_or(!spec.makes_tables()))
    });
    let current = source_objects(plan, spec, objects, tables);
    let is_planned = |object: &SchemaObject| planned.get(&key(object)) == Some(&object);
    (current.len() != plan.ported.len() || !current.iter().all(is_planned)).then_some(current)
}

/// Replaces the plan's objects with the result of [`changed_objects`].
pub(crate) fn revise(plan: &mut Plan, sources: Vec<SchemaObject>) {
    let before = std::mem::take(&mut plan.ported);
    let before = BTreeMap::from_iter(before.iter().map(|object| (key(&object.source), object)));
    for source in sources {
        let unchanged = before
            .get(&key(&source))
            .filter(|known| known.source == source);
        let unchanged = unchanged.map(|known| PortedObject::clone(known));
        plan.ported
            .push(unchanged.unwrap_or_else(|| PortedObject::planned(source)));
    }
}

fn key(object: &SchemaObject) -> (&str, &str) {
    (&object.kind, &object.name)
}

/// Updates the states of the plan's objects. The last status of an object counts.
pub fn record_states(plan: &mut Plan, statuses: Vec<ObjectStatus>) {
    let by_key = BTreeMap::from_iter(
        statuses
            .iter()
            .map(|status| ((&*status.kind, &*status.name), status)),
    );
    for object in &mut plan.ported {
        if let Some(status) = by_key.get(&key(&object.source)) {
            (object.state, object.detail) = (status.state, status.detail.clone());
        }
    }
}

/// Returns whether the job has objects that it may be able to create, or has yet to report.
pub fn has_pending_objects(plan: &Plan) -> bool {
    let is_pending = |object: &PortedObject| {
        object.state != PortState::Omitted
            || unsupported_kind_reason(plan, &object.source).is_none()
    };
    plan.strategy.ports_objects && plan.ported.iter().any(is_pending)
}

/// Returns the ported objects whose definitions are carried to the other flavor of one engine.
pub(crate) fn carried_objects(plan: &Plan) -> impl Iterator<Item = &SchemaObject> {
    let sources = plan
        .ported
        .iter()
        .filter(|object| object.state != PortState::Kept)
        .map(|object| &object.source);
    sources.filter(|source| {
        plan.source.engine == plan.target.engine && unsupported_kind_reason(plan, source).is_none()
    })
}

fn unsupported_kind_reason(plan: &Plan, object: &SchemaObject) -> Option<&'static str> {
    let same_engine = plan.source.engine == plan.target.engine;
    match object.kind.as_str() {
        "view" | on_update::KIND => None,
        SchemaObject::DATABASE if same_engine => None,
        kind if PROCEDURAL_KINDS.contains(&kind) => {
            (!same_engine).then_some("procedural code is not translated to a different engine")
        }
        _ if same_engine => {
            Some("objects of this kind are not carried to a different database product")
        }
        _ => Some("objects of this kind are not translated to a different engine"),
    }
}

/// Derives the target's definition of each of the plan's ported objects.
pub fn port_objects<'a>(plan: &'a Plan, spec: &JobSpec) -> Porting<'a> {
    let spec = &spec.reading(&plan.source);
    let mut porting = Porting::default();
    let mut candidates = Vec::new();
    for object in &plan.ported {
        match unsupported_kind_reason(plan, &object.source) {
            Some(reason) => porting
                .omitted
                .push(ObjectStatus::omitted(&object.source, reason)),
            None => candidates.push(object),
        }
    }
    if plan.source.engine == plan.target.engine {
        carry_objects(plan, spec, &mut porting);
    } else {
        let (views, clauses): (Vec<_>, Vec<_>) = candidates
            .into_iter()
            .partition(|object| object.source.kind == "view");
        views::translate_views(plan, spec, views, &mut porting);
        on_update::add_triggers(plan, &clauses, &mut porting);
    }
    porting
}

/// Returns the lower-case source names of the tables whose name or column names a rule changes.
fn restructured_tables(plan: &Plan) -> BTreeSet<String> {
    let tables = plan.tables.iter().filter(|table| {
        table.rule.as_ref().is_some_and(|rule| {
            rule.rename.is_some()
                || rule
                    .columns
                    .iter()
                    .any(|column| column.drop || column.rename.is_some())
        })
    });
    tables
        .map(|table| table.source.name.to_lowercase())
        .collect()
}

/// Adds the objects that go to the other flavor with their own definitions. A server does not
/// resolve the names in a trigger or routine until it runs, so dependencies are checked here.
fn carry_objects<'a>(plan: &'a Plan, spec: &JobSpec, porting: &mut Porting<'a>) {
    let engine = plan.source.engine;
    let schema = naming::schema_in_target(spec, None, engine, engine).unwrap_or_default();
    let (mut steps, restructured) = (BTreeMap::new(), restructured_tables(plan));
    let has_databases = spec.source.databases().is_some();
    let place = |object: &SchemaObject| {
        let (schema, name) = match has_databases {
            true => SchemaObject::split_name(&object.kind, &object.name),
            false => (schema.clone(), object.name.as_str()),
        };
        TableRef {
            schema,
            name: name.to_owned(),
        }
    };
    let names = Vec::from_iter(plan.ported.iter().map(|ported| place(&ported.source)));
    for (position, uses) in dependencies::in_dependency_order(plan, &names, has_databases) {
        let object = &plan.ported[position];
        if unsupported_kind_reason(plan, &object.source).is_some() {
            continue;
        }
        let missing = uses.iter().find(|used| !steps.contains_key(*used));
        let reason = missing
            .map(|missing| dependency_reason(&plan.ported[*missing].source))
            .or_else(|| {
                let names = dependencies::identifiers(engine, object.source.statements.last()?);
                let table = names.intersection(&restructured).next()?;
                Some(format!(
                    "it uses table {table}, whose name or columns the job's rules change"
                ))
            });
        if let Some(reason) = reason {
            porting
                .omitted
                .push(ObjectStatus::omitted(&object.source, &reason));
            continue;
        }
        let mut adapted = [object.source.clone()];
        engine
            .dialect()
            .respell(&plan.target.version, Vec::new(), &mut adapted);
        let [mut adapted] = adapted;
        porting.items.extend(redirect_to_target(&mut adapted, spec));
        // A job that fills existing tables could not be repeated once they have triggers.
        let is_withheld = adapted.kind == "trigger" && !spec.makes_tables();
        steps.insert(position, porting.steps.len());
        porting.steps.push(PortStep {
            object,
            target: TargetObject {
                kind: adapted.kind,
                name: names[position].clone(),
                statements: adapted.statements,
                undo: adapted.undo,
            },
            needs: uses.iter().map(|used| steps[used]).collect(),
            comparison: None,
            withheld: is_withheld.then_some(on_update::EXISTING_TABLE),
        });
    }
}

/// Returns the translated views and triggers that may depend on the columns of the tables that
/// the `reloaded` ones replace. Dependents come first.
pub fn objects_on_tables(
    plan: &Plan,
    spec: &JobSpec,
    reloaded: &[&TablePlan],
) -> Vec<TargetObject> {
    let names = Vec::from_iter(reloaded.iter().map(|table| table.source.place()));
    // A job that fills existing tables only updates a trigger that it finds, so one that is still
    // needed must stay.
    let loses_trigger = |old: &TablePlan| {
        let new = reloaded
            .iter()
            .find(|new| new.source.place() == old.source.place());
        new.is_some_and(|new| spec.makes_tables() || on_update::trigger(plan, new).is_err())
    };
    let (porting, spec) = (port_objects(plan, spec), &spec.reading(&plan.source));
    let views = dependencies::views_above(plan, &names).into_iter();
    let views = views.filter_map(|view| {
        let step = porting
            .steps
            .iter()
            .find(|step| key(&step.object.source) == key(view));
        // A view that has changed since it was created may not fit the old tables.
        let by_name = || {
            Some(views::target_view(
                plan,
                views::target_name(plan, spec, view).ok()?,
                None,
            ))
        };
        step.map(|step| step.target.clone()).or_else(by_name)
    });
    let planned = plan.tables.iter().filter(|table| loses_trigger(table));
    views
        .chain(planned.filter_map(|table| on_update::trigger(plan, table).ok()))
        .collect()
}

/// Reduces the plan of a verification to the translatable views that the target has.
pub(crate) fn select_views_to_verify(plan: &mut Plan, spec: &JobSpec, existing: &ExistingObjects) {
    plan.strategy.inventory = plan.inventory();
    plan.omissions.clear();
    let is_full = matches!(&spec.purpose, JobPurpose::Verify(options) if !options.ignores_schema && !options.rows_only && options.columns.is_empty() && options.sample_permille.is_none());
    if !is_full || plan.source.archive.is_some() || plan.target.archive.is_some() {
        return plan.ported.clear();
    }
    let syntax = plan.target.engine.dialect().object_syntax();
    let views = existing
        .objects
        .iter()
        .filter(|object| object.kind == "view");
    let views = BTreeSet::from_iter(views.map(|view| syntax.view_name(&view.name)));
    let steps = port_objects(plan, spec).steps.into_iter();
    let steps = steps.filter(|step| step.comparison.is_some() && views.contains(&step.target.name));
    let unverified = |step: PortStep<'_>| PortedObject {
        state: PortState::Unverified,
        ..PortedObject::planned(step.object.source.clone())
    };
    plan.ported = steps.map(unverified).collect();
}
