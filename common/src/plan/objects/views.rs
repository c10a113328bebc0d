//! Translates views to another engine in dependency order, and describes how to compare them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{PortStep, Porting, dependencies};
use crate::engine::object_syntax::qualified_name;
use crate::plan::data_loss::ColumnVerdict;
use crate::plan::partitioner::TableSplit;
use crate::plan::{Plan, TablePlan, naming};
use crate::schema::inventory::{Consequence, Item, Reason};
use crate::schema::ported_object::{ObjectStatus, PortedObject, TargetObject};
use crate::schema::{CanonicalType, CellForm, Column, Engine, SchemaObject, TableRef, TableSchema};
use crate::spec::job::JobSpec;
use crate::spec::name_rule::NameRule;
use crate::sql::translate::{
    ColumnComparison, Relations, Server, TranslatedView, Translator, UTC_CAVEAT, Untranslatable,
};

/// A view or some columns of a table on both sides. Columns correspond by position.
#[derive(Clone, Debug)]
pub struct ComparedRelation {
    /// The relation as if it were a copied table.
    pub plan: TablePlan,
    pub columns: Vec<ColumnComparison>,
}

/// What is needed to compare a translated view with the source's.
#[derive(Clone, Debug)]
pub struct ViewComparison {
    pub view: ComparedRelation,
    /// Whether the rows depend on the clock or on random numbers.
    pub is_volatile: bool,
    /// Whether the rows depend on the time zone of the session.
    pub reads_session_zone: bool,
    /// The ways in which the view may behave differently on other data.
    pub caveats: Vec<String>,
    /// The positions in the plan of the tables that the view reads, also through other views.
    tables: BTreeSet<usize>,
    /// The lower-case identifiers in the translated queries, which name every column that they read.
    identifiers: BTreeSet<String>,
}

impl ViewComparison {
    /// Returns the item for a view with caveats, whose rows can differ after later writes. The servers'
    /// zones decide whether UTC makes a difference.
    pub(super) fn inexact_results(mut self, name: &str) -> Option<Item> {
        self.caveats.retain(|caveat| caveat != UTC_CAVEAT);
        let note = format!("view {name}: {}", self.caveats.join("; "));
        let (reason, consequence) = (Reason::NoEquivalent, Consequence::Results);
        let item = Item::omitted("exact results of view", name, reason, consequence);
        (!self.caveats.is_empty()).then(|| item.with_note(note))
    }

    /// Returns the estimated size of the tables that the view reads.
    pub fn input_bytes(&self, plan: &Plan) -> u64 {
        self.tables
            .iter()
            .map(|table| plan.tables[*table].source.bytes_estimate)
            .sum()
    }

    /// Returns the tables that the view reads, reduced to the columns that can affect it.
    pub fn inputs(&self, plan: &Plan) -> Vec<ComparedRelation> {
        let input = |table: &usize| {
            let table = &plan.tables[*table];
            let is_read = |column: &Column| self.identifiers.contains(&column.name.to_lowercase());
            // A view that only counts rows names no column.
            let reads_none = !table.target.columns.iter().any(is_read);
            let (source, target) =
                corresponding_columns(table, |column| reads_none || is_read(column));
            // Text in a source encoding stays undecoded, and its difference explains why a view that
            // computes with it differs too.
            let conversions = Vec::from_iter(source.columns.iter().map(|column| {
                conversion(table, &column.name).filter(|verdict| verdict.encoding.is_none())
            }));
            ComparedRelation::new(
                vec![ColumnComparison::Exact; source.columns.len()],
                source,
                target,
            )
            .with_conversions(plan.source.engine, conversions)
        };
        self.tables.iter().map(input).collect()
    }
}

impl ComparedRelation {
    fn new(
        columns: Vec<ColumnComparison>,
        mut source: TableSchema,
        mut target: TableSchema,
    ) -> ComparedRelation {
        for side in [&mut source, &mut target] {
            for (column, comparison) in side.columns.iter_mut().zip(&columns) {
                // Readers skip generated columns.
                column.generated = None;
                if *comparison == ColumnComparison::Approximate
                    && column.canonical != CanonicalType::Float32
                {
                    column.canonical = CanonicalType::Numeric;
                }
            }
        }
        let plan = TablePlan {
            source,
            shaped: None,
            target,
            form: CellForm::Canonical,
            binary: false,
            split: TableSplit::Whole,
            columns: Vec::new(),
            rule: None,
        };
        ComparedRelation { plan, columns }
    }

    /// Converts the source's values as the copy does. `conversions` correspond to the columns.
    fn with_conversions(
        mut self,
        from: Engine,
        conversions: Vec<Option<ColumnVerdict>>,
    ) -> ComparedRelation {
        let columns = self.plan.source.columns.iter().zip(conversions);
        let verdicts = Vec::from_iter(columns.map(|(column, conversion)| {
            conversion.unwrap_or_else(|| ColumnVerdict::exact(&column.name))
        }));
        if verdicts.iter().any(ColumnVerdict::is_converted) {
            self.plan.columns = verdicts;
            self.plan.apply_conversions(from);
        }
        self
    }
}

/// Returns the verdict of a source column whose values the copy converts.
fn conversion(table: &TablePlan, column: &str) -> Option<ColumnVerdict> {
    let target = table.target_column(column)?;
    let mut verdicts = table.columns.iter();
    verdicts
        .find(|verdict| verdict.column == target.name && verdict.is_converted())
        .cloned()
}

/// Returns a table on both sides with only the source columns whose target column is wanted.
fn corresponding_columns(
    table: &TablePlan,
    is_wanted: impl Fn(&Column) -> bool,
) -> (TableSchema, TableSchema) {
    let pairs = table.source.columns.iter().filter_map(|source| {
        let target = table
            .target_column(&source.name)
            .filter(|target| is_wanted(target))?;
        Some((source.clone(), target.clone()))
    });
    let (mut source, mut target) = (table.source.clone(), table.target.clone());
    (source.columns, target.columns) = pairs.unzip();
    (source, target)
}

fn source_name(plan: &Plan, view: &SchemaObject) -> TableRef {
    plan.source
        .engine
        .dialect()
        .object_syntax()
        .view_name(&view.name)
}

/// Returns the name of a view on the target, or the reason why it cannot have one.
pub(super) fn target_name(
    plan: &Plan,
    spec: &JobSpec,
    view: &SchemaObject,
) -> Result<TableRef, String> {
    let (from, to) = (plan.source.engine, plan.target.engine);
    let TableRef { schema, name } = source_name(plan, view);
    let name = NameRule::target_name(spec.name_rule, &name);
    if !to.facts().names.fits(&name) {
        return Err(format!("its name is not valid in {}", to.title()));
    }
    let schema = naming::schema_in_target(spec, schema.as_deref(), from, to);
    let schema = schema.map_err(|_| "its schema needs a --map-schema entry".to_owned())?;
    Ok(TableRef { schema, name })
}

/// Returns a view's DDL. Without a query, the result serves only to drop the view.
pub(super) fn target_view(plan: &Plan, name: TableRef, query: Option<&str>) -> TargetObject {
    let engine = plan.target.engine;
    let (create, sql_name) = (
        engine.dialect().object_syntax().create_view_keywords(),
        qualified_name(engine, &name),
    );
    TargetObject {
        kind: "view".to_owned(),
        name,
        statements: Vec::from_iter(query.map(|query| format!("{create} {sql_name} AS {query}"))),
        undo: vec![format!("DROP VIEW IF EXISTS {sql_name}")],
    }
}

/// Registers the tables that the views name. A schema may have thousands of others.
fn table_relations(plan: &Plan, spec: &JobSpec, views: &[&PortedObject]) -> Relations {
    let statements = views.iter().flat_map(|view| &view.source.statements);
    let named = BTreeSet::from_iter(
        statements.flat_map(|sql| dependencies::identifiers(plan.source.engine, sql)),
    );
    let defaults = [&spec.source, &spec.target].map(naming::default_schema);
    let mut relations = Relations::new(defaults[0].as_deref(), defaults[1].as_deref());
    relations.name_rule = spec.name_rule;
    for table in plan
        .tables
        .iter()
        .filter(|table| named.contains(&table.source.name.to_lowercase()))
    {
        let (source, target) = corresponding_columns(table, |_| true);
        let is_partial = source.columns.len() != table.source.columns.len();
        relations.add_table(
            &source,
            &target,
            is_partial,
            table.time_zones(&source, &target),
        );
    }
    relations
}

pub(super) fn translate_views<'a>(
    plan: &Plan,
    spec: &JobSpec,
    views: Vec<&'a PortedObject>,
    porting: &mut Porting<'a>,
) {
    let translator = Translator::new(Server::from(&plan.source), Server::from(&plan.target));
    let mut relations = table_relations(plan, spec, &views);
    let mut known = KnownRelations {
        tables: plan
            .tables
            .iter()
            .map(|table| table.source.place())
            .zip(0..)
            .collect(),
        views: BTreeMap::new(),
        target_names: plan
            .tables
            .iter()
            .map(|table| folded_name(plan, table.target.place()))
            .collect(),
    };
    let mut ready = VecDeque::from(views);
    // The views that wait for a relation, by its lower-case name.
    let mut waiting: BTreeMap<String, Vec<(&PortedObject, TableRef)>> = BTreeMap::new();
    while let Some(object) = ready.pop_front() {
        let name = source_name(plan, &object.source);
        let create = object
            .source
            .statements
            .iter()
            .find(|sql| sql.starts_with("CREATE"));
        let translated = match translator.view(
            create.map_or("", String::as_str),
            name.schema.as_deref(),
            &relations,
        ) {
            Err(Untranslatable::UnknownRelation(missing)) => {
                waiting
                    .entry(missing.name.to_lowercase())
                    .or_default()
                    .push((object, missing));
                continue;
            }
            translated => translated.map_err(|reason| reason.to_string()),
        };
        match translated.and_then(|view| Ok((view, known.claim_name(plan, spec, &object.source)?)))
        {
            Ok((view, target)) => {
                relations.add_view(name.clone(), target.clone(), &view);
                let released = waiting
                    .remove(&name.name.to_lowercase())
                    .unwrap_or_default();
                ready.extend(released.into_iter().map(|(object, _)| object));
                known.views.insert(name, porting.steps.len());
                let step = known.view_step(plan, object, (view, target), &porting.steps);
                porting.steps.push(step);
            }
            Err(reason) => porting
                .omitted
                .push(ObjectStatus::omitted(&object.source, &reason)),
        }
    }
    for (object, missing) in waiting.into_values().flatten() {
        let reason = describe_missing_relation(spec, &missing);
        porting
            .omitted
            .push(ObjectStatus::omitted(&object.source, &reason));
    }
}

fn describe_missing_relation(spec: &JobSpec, missing: &TableRef) -> String {
    if spec.separates_from(missing) {
        format!("it reads {missing}, and the target has no views between databases")
    } else {
        format!("it reads {missing}, which is not migrated")
    }
}

fn folded_name(plan: &Plan, mut name: TableRef) -> TableRef {
    name.name = plan
        .target
        .engine
        .facts()
        .names
        .folded_table(&name.name, plan.target.folds_names);
    name
}

/// The tables and the views translated so far.
struct KnownRelations {
    /// The position in the plan, by source name.
    tables: BTreeMap<TableRef, usize>,
    /// The position among the steps, by source name.
    views: BTreeMap<TableRef, usize>,
    target_names: BTreeSet<TableRef>,
}

impl KnownRelations {
    fn claim_name(
        &mut self,
        plan: &Plan,
        spec: &JobSpec,
        view: &SchemaObject,
    ) -> Result<TableRef, String> {
        let name = target_name(plan, spec, view)?;
        if self.target_names.insert(folded_name(plan, name.clone())) {
            Ok(name)
        } else {
            Err("another table or view has the same name on the target".to_owned())
        }
    }

    fn view_step<'a>(
        &self,
        plan: &Plan,
        object: &'a PortedObject,
        (view, target): (TranslatedView, TableRef),
        earlier: &[PortStep<'a>],
    ) -> PortStep<'a> {
        let needs = Vec::from_iter(
            view.reads
                .iter()
                .filter_map(|name| self.views.get(name).copied()),
        );
        let mut tables = BTreeSet::from_iter(
            view.reads
                .iter()
                .filter_map(|name| self.tables.get(name).copied()),
        );
        let mut identifiers = dependencies::identifiers(plan.target.engine, &view.select);
        for inner in needs
            .iter()
            .filter_map(|step| earlier.get(*step)?.comparison.as_ref())
        {
            tables.extend(&inner.tables);
            identifiers.extend(inner.identifiers.iter().cloned());
        }
        let conversions = Vec::from_iter(view.origins().map(|origin| {
            let (table, column) = origin?;
            conversion(&plan.tables[*self.tables.get(table)?], column)
        }));
        let relation = |TableRef { schema, name }, columns| TableSchema {
            schema,
            name,
            columns,
            ..TableSchema::default()
        };
        let at_source = relation(source_name(plan, &object.source), view.source_columns);
        let at_target = relation(target.clone(), view.target_columns);
        PortStep {
            object,
            target: target_view(plan, target, Some(&view.select)),
            needs,
            comparison: Some(ViewComparison {
                view: ComparedRelation::new(view.comparisons, at_source, at_target)
                    .with_conversions(plan.source.engine, conversions),
                is_volatile: view.volatile,
                reads_session_zone: view.reads_session_zone,
                caveats: view.caveats,
                tables,
                identifiers,
            }),
            withheld: None,
        }
    }
}
