//! Decides which constraints of the target an assessment evaluates, and on which rows.
//!
//! An existing table contributes all its constraints, except unique keys that the source's integer
//! keys imply. A table that the job creates contributes the unique keys whose values the job changes,
//! its translated expressions, and the foreign keys that become case-sensitive.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use super::constraint_findings::ConstraintKind;
use super::row_query::{RowQuery, Terms, find_column, quoted, unwritten_value, with_collation};
use crate::base::id::TableNo;
use crate::engine::type_name_parser::parse_canonical_type;
use crate::plan::data_loss::{Fidelity, Loss};
use crate::plan::mapping::case_insensitive::lost_columns;
use crate::plan::naming::ParentTableIndex;
use crate::plan::{Plan, TablePlan, mapping};
use crate::schema::table_index::TableIndex;
use crate::schema::{
    CanonicalType as T, CellForm, CheckConstraint, Column, Engine, ForeignKey, PartitionRole,
    TableRef, TableSchema,
};
use crate::spec::job::JobSpec;

/// A constraint of the target.
#[derive(Clone, Debug)]
pub struct Constraint {
    /// The table of the job under which violations are reported.
    pub table: TableNo,
    pub kind: ConstraintKind,
    pub title: String,
    /// Identifies the set of keys among which equal ones are sought. Foreign keys to the same columns
    /// share it.
    pub key_set: usize,
    /// `NULLS NOT DISTINCT` for a unique key, and `MATCH FULL` for a foreign key.
    pub compares_nulls: bool,
    /// The definition and the parent of a foreign key between two tables of the job.
    pub reference: Option<(ForeignKey, TableNo)>,
}

/// The evaluation of one constraint on the rows of one table.
#[derive(Clone, Debug)]
pub struct Probe {
    pub constraint: usize,
    /// Whether the rows only provide keys: parents, or rows that the target keeps.
    pub is_reference: bool,
    pub query: RowQuery,
    /// The position of each of the query's inputs among a row's copied columns.
    pub cells: Vec<usize>,
    /// Whether the keys are the inputs and are integers, which need no server to compare.
    pub is_local: bool,
}

/// The constraints to evaluate, and the tables to read for them.
#[derive(Debug, Default)]
pub struct ConstraintPlan {
    pub constraints: Vec<Constraint>,
    pub copied: BTreeMap<TableNo, Vec<Probe>>,
    pub stored: BTreeMap<TableRef, Vec<Probe>>,
    /// The reason for each constraint that cannot be evaluated.
    pub unchecked: BTreeMap<usize, String>,
}

/// A table as the target has or will have it.
#[derive(Clone, Copy)]
struct Subject<'a> {
    table: &'a TableSchema,
    planned: Option<TableNo>,
    is_existing: bool,
}

struct Planner<'a> {
    plan: &'a Plan,
    spec: &'a JobSpec,
    engine: Engine,
    /// The key set of each list of referenced columns.
    parents: BTreeMap<(TableRef, Vec<String>), usize>,
    result: ConstraintPlan,
}

/// `existing` are all tables of the target, if the job keeps their definitions.
pub fn plan_constraints(plan: &Plan, spec: &JobSpec, existing: &[TableSchema]) -> ConstraintPlan {
    let mut planner = Planner {
        plan,
        spec,
        engine: plan.target.engine,
        parents: BTreeMap::new(),
        result: ConstraintPlan::default(),
    };
    let (index, mut numbers) = (TableIndex::new(existing), BTreeMap::new());
    for (no, table) in (0u32..).map(TableNo).zip(&plan.tables) {
        let found = mapping::find_existing_table(&table.target, &index, &plan.target);
        let subject = Subject {
            table: found.unwrap_or(&table.target),
            planned: Some(no),
            is_existing: found.is_some(),
        };
        planner.add_unique_keys(no, subject);
        if let Some(found) = found {
            numbers.insert(found.place(), no);
            planner.add_checks(no, subject);
        } else if plan.source.engine != plan.target.engine {
            planner.add_translations(no, subject);
        }
    }
    let subject = |table| Subject {
        table,
        planned: numbers.get(&TableSchema::place(table)).copied(),
        is_existing: true,
    };
    for table in existing
        .iter()
        .filter(|table| table.member != Some(PartitionRole::Leaf))
    {
        for key in &table.foreign_keys {
            let named = TableSchema {
                schema: key.references_schema.clone(),
                name: key.references_table.clone(),
                ..TableSchema::default()
            };
            let parent = mapping::find_existing_table(&named, &index, &plan.target);
            planner.add_foreign_key(subject(table), key, parent.map(subject));
        }
    }
    if spec.makes_tables() {
        planner.add_case_sensitive_keys();
    }
    planner.finish()
}

impl Planner<'_> {
    fn add(&mut self, table: TableNo, kind: ConstraintKind, title: String) -> usize {
        let key_set = self.result.constraints.len();
        self.result.constraints.push(Constraint {
            table,
            kind,
            title,
            key_set,
            compares_nulls: false,
            reference: None,
        });
        key_set
    }

    /// Returns the position of a target column among those that the job writes.
    fn written(&self, no: TableNo, column: &Column) -> Option<usize> {
        let names = &self.engine.facts().names;
        self.plan
            .table(no)
            .written()
            .position(|written| names.alike(&written.name, &column.name))
    }

    /// Returns whether the terms read a column that rejects every row, which another finding reports.
    fn is_moot(&self, no: TableNo, table: &TableSchema, terms: &Terms) -> bool {
        terms.columns(self.engine, table).into_iter().any(|column| {
            let has_value =
                column.nullable || column.default.is_some() || column.generated.is_some();
            !column.auto_increment && !has_value && self.written(no, column).is_none()
        })
    }

    fn add_unique_keys(&mut self, no: TableNo, subject: Subject<'_>) {
        let (engine, table) = (self.engine, subject.table);
        let primary =
            Terms::from_columns(engine, &table.primary_key).with_table_clause(engine, table);
        let mut keys = vec![("primary key".to_owned(), primary, false)];
        for index in table.indexes.iter().filter(|index| index.unique) {
            // The connector reports an exclusion constraint as unchecked.
            if index
                .native
                .iter()
                .any(|native| native.contains("EXCLUDE USING "))
            {
                continue;
            }
            let compares_nulls = index
                .native
                .iter()
                .any(|native| native.contains(" NULLS NOT DISTINCT"));
            let mut terms = Terms::from_index(engine, table, index);
            if index.native.is_none() && engine.facts().takes_any_value {
                terms = terms.with_table_clause(engine, table);
            }
            keys.push((format!("unique key {}", index.name), terms, compares_nulls));
        }
        let keeps_rows = subject.is_existing && self.spec.shares_tables();
        // The keys of a partitioned table are those of its table partitions.
        let is_merged = self.spec.is_merged() && self.plan.table(no).form != CellForm::Native;
        for (name, terms, compares_nulls) in keys {
            let is_numbered = table.columns.iter().any(|column| {
                column.auto_increment
                    && terms.has_key(engine, column)
                    && self.written(no, column).is_none()
            });
            let is_stricter = keeps_rows || is_merged || (compares_nulls && subject.is_existing);
            if terms.keys.is_empty()
                || is_numbered
                || self.is_moot(no, table, &terms)
                || (!is_stricter && self.is_implied(no, subject, &terms))
            {
                continue;
            }
            let title = format!("{name} ({})", terms.keys.join(", "));
            let id = self.add(no, ConstraintKind::Unique, title);
            self.result.constraints[id].compares_nulls = compares_nulls;
            self.add_probe(id, subject, &terms, false);
            if keeps_rows {
                self.add_probe(
                    id,
                    Subject {
                        planned: None,
                        ..subject
                    },
                    &terms,
                    true,
                );
            }
        }
    }

    /// Returns whether a unique key holds because one of the source does.
    fn is_implied(&self, no: TableNo, subject: Subject<'_>, terms: &Terms) -> bool {
        let (table, columns) = (
            self.plan.table(no),
            terms.columns(self.engine, subject.table),
        );
        let is_exact = |column: &Column| {
            self.written(no, column)
                .is_none_or(|at| !self.may_merge(table, at))
        };
        if !subject.is_existing {
            return table.form == CellForm::Native || columns.into_iter().all(is_exact);
        }
        let is_kept = |name: &String| {
            let target = table.target_column(name);
            let found =
                target.and_then(|column| find_column(self.engine, subject.table, &column.name));
            found.is_some_and(|column| {
                is_integer(column)
                    && column.generated.is_none()
                    && terms.has_key(self.engine, column)
                    && is_exact(column)
            }) && table.source.column(name).is_some_and(is_integer)
        };
        let indexes = table.source.indexes.iter().filter(|index| index.unique);
        indexes
            .map(|index| Vec::from_iter(index.columns.iter().map(|column| column.name.clone())))
            .chain([table.source.primary_key.clone()])
            .any(|key| !key.is_empty() && key.iter().all(is_kept))
    }

    /// Returns whether distinct source values of the written column `at` may be equal on the target.
    fn may_merge(&self, table: &TablePlan, at: usize) -> bool {
        let row = table.rows().copied_columns().nth(at);
        let Some(source) = row.and_then(|column| table.source_column(column)) else {
            return true;
        };
        let is_changed = table.columns.get(at).is_some_and(|verdict| {
            verdict.is_converted()
                || verdict.verdict == Fidelity::Lossy
                || verdict.loses_values()
                || verdict.losses.iter().any(|possible| match possible.loss {
                    Loss::NumberRange => !is_integer(source),
                    loss => matches!(loss, Loss::TextLength | Loss::RowIdentity),
                })
        });
        let is_text = matches!(source.canonical, T::Text { .. });
        // A dynamically typed source has several notations for one time or UUID.
        let is_parsed = self.plan.source.engine.facts().takes_any_value && !is_text;
        let cast = mapping::find_source_cast(self.spec, None, &source.name, source);
        // Engines disagree about the letters that differ only in case.
        let is_folded = self.plan.source.engine != self.engine
            && (table.written().nth(at))
                .is_some_and(|column| self.engine.dialect().folds_case(column));
        is_changed
            || is_folded
            || table
                .rule
                .iter()
                .any(|rule| rule.of(&source.name).is_some())
            || (!is_integer(source) && (is_parsed || cast.is_some()))
    }

    fn add_check(&mut self, no: TableNo, subject: Subject<'_>, check: &CheckConstraint) {
        let terms = Terms {
            condition: format!("NOT ({}\n)", check.expression),
            keys: Vec::new(),
        };
        if !self.is_moot(no, subject.table, &terms) {
            let id = self.add(no, ConstraintKind::Check, check.clause(str::to_owned));
            self.add_probe(id, subject, &terms, false);
        }
    }

    /// A translated expression can fail on a row that the source stored in a lenient mode.
    fn add_translations(&mut self, no: TableNo, subject: Subject<'_>) {
        // Any further constraints limit lengths, which the scan of values covers.
        let translated = self.plan.table(no).source.checks.len();
        if !subject.table.admits_violations && !self.engine.facts().takes_any_value {
            for check in subject.table.checks.iter().take(translated) {
                self.add_check(no, subject, check);
            }
        }
        for column in subject
            .table
            .columns
            .iter()
            .filter(|column| column.generated.is_some())
        {
            let id = self.add(
                no,
                ConstraintKind::Type,
                format!("generated column {}", column.name),
            );
            let terms = Terms::from_columns(self.engine, std::slice::from_ref(&column.name));
            self.add_probe(id, subject, &terms, false);
        }
    }

    fn add_checks(&mut self, no: TableNo, subject: Subject<'_>) {
        let source = &self.plan.table(no).source;
        let is_verbatim = self.plan.source.engine == self.engine
            && self.plan.table(no).rule.is_none()
            && source.columns == subject.table.columns;
        for check in &subject.table.checks {
            if !(is_verbatim && source.checks.contains(check)) {
                self.add_check(no, subject, check);
            }
        }
        // Only the server knows the constraints of a domain, and the syntax of its other own types.
        for column in subject.table.columns.iter().filter(|_| !is_verbatim) {
            if !self.engine.facts().takes_any_value
                && self.written(no, column).is_some()
                && parse_canonical_type(self.engine, &column.native_type).is_none()
            {
                let title = format!("type {} of column {}", column.native_type, column.name);
                let id = self.add(no, ConstraintKind::Type, title);
                let terms = Terms::from_columns(self.engine, std::slice::from_ref(&column.name));
                self.add_probe(id, subject, &terms, false);
            }
        }
    }

    /// Adds the foreign keys of created tables whose parent columns stop ignoring case.
    fn add_case_sensitive_keys(&mut self) {
        let plan = self.plan;
        let subject = |no: TableNo| Subject {
            table: &plan.table(no).target,
            planned: Some(no),
            is_existing: false,
        };
        let numbered = || (0u32..).map(TableNo).zip(&plan.tables);
        let numbers = BTreeMap::from_iter(numbered().map(|(no, table)| (table.target.place(), no)));
        let targets = Vec::from_iter(plan.tables.iter().map(|table| &table.target));
        let parents = ParentTableIndex::among(&targets);
        for (no, child) in numbered() {
            for key in &child.target.foreign_keys {
                let Some(parent) = parents.of(key, &child.target) else {
                    continue;
                };
                let parent = numbers[&parent.place()];
                let lost = lost_columns(plan, plan.table(parent));
                if lost
                    .iter()
                    .any(|lost| key.references_columns.contains(&lost.column))
                {
                    self.add_foreign_key(subject(no), key, Some(subject(parent)));
                }
            }
        }
    }

    fn add_foreign_key(
        &mut self,
        child: Subject<'_>,
        key: &ForeignKey,
        parent: Option<Subject<'_>>,
    ) {
        let (engine, terms) = (self.engine, Terms::from_columns(self.engine, &key.columns));
        let parent_no = parent.and_then(|parent| parent.planned);
        let Some(no) = child
            .planned
            .or(parent_no.filter(|_| !self.spec.shares_tables()))
        else {
            return;
        };
        if child.planned.is_some() && self.is_moot(no, child.table, &terms) {
            return;
        }
        let (name, list) = (child.table.full_name(), key.columns.join(", "));
        let title = format!("foreign key from {name} ({list}) to {}", key.parent());
        let id = self.add(no, ConstraintKind::ForeignKey, title);
        let Some(parent) = parent else {
            let why = "its parent is not in the target database";
            self.result.unchecked.insert(id, why.to_owned());
            return;
        };
        let referenced = match key.references_columns.as_slice() {
            [] => parent.table.primary_key.as_slice(),
            names => names,
        };
        let place = (parent.table.place(), referenced.to_vec());
        let key_set = *self.parents.entry(place).or_insert(id);
        if key_set == id {
            let terms = Terms::from_columns(engine, referenced);
            self.add_probe(id, parent, &terms, true);
            if parent_no.is_some() && self.spec.shares_tables() {
                self.add_probe(
                    id,
                    Subject {
                        planned: None,
                        ..parent
                    },
                    &terms,
                    true,
                );
            }
        }
        let table = with_parent_types(
            engine,
            (child.table, key.columns.as_slice()),
            (parent.table, referenced),
        );
        self.add_probe(
            id,
            Subject {
                table: &table,
                ..child
            },
            &terms,
            false,
        );
        let constraint = &mut self.result.constraints[id];
        constraint.key_set = key_set;
        constraint.compares_nulls = key
            .native
            .iter()
            .any(|native| native.contains(") MATCH FULL"));
        constraint.reference = child.planned.and(parent_no).map(|no| (key.clone(), no));
    }

    /// Evaluates the terms on the job's rows of a planned table, or else on the target's.
    fn add_probe(
        &mut self,
        constraint: usize,
        subject: Subject<'_>,
        terms: &Terms,
        is_reference: bool,
    ) {
        let (query, cells) = match self.build_query(subject, terms) {
            Ok(built) => built,
            Err(why) => {
                self.result.unchecked.insert(constraint, why);
                return;
            }
        };
        let names = Vec::from_iter(
            query
                .inputs
                .iter()
                .map(|(column, _)| quoted(self.engine, &column.name)),
        );
        let is_local = terms.condition.is_empty()
            && self.result.constraints[constraint].kind != ConstraintKind::Type
            && names == terms.keys
            && query
                .inputs
                .iter()
                .all(|(column, row)| is_integer(column) && matches!(row, T::Int { .. }));
        let probes = match subject.planned {
            Some(no) => self.result.copied.entry(no).or_default(),
            None => self.result.stored.entry(subject.table.place()).or_default(),
        };
        probes.push(Probe {
            constraint,
            is_reference,
            query,
            cells,
            is_local,
        });
    }

    fn build_query(
        &self,
        subject: Subject<'_>,
        terms: &Terms,
    ) -> Result<(RowQuery, Vec<usize>), String> {
        let planned = subject.planned.map(|no| self.plan.table(no));
        if planned.is_some_and(|table| table.form == CellForm::Native) {
            return Err("a partitioned table is copied unconverted within one engine".to_owned());
        }
        let rows = Vec::from_iter(
            planned
                .map_or(subject.table, TablePlan::rows)
                .copied_columns(),
        );
        let mut query = RowQuery {
            table: subject.table.name.clone(),
            is_existing: subject.is_existing,
            condition: terms.condition.clone(),
            keys: terms.keys.clone(),
            ..RowQuery::default()
        };
        let mut cells = Vec::new();
        for column in terms.columns(self.engine, subject.table) {
            let position = match subject.planned {
                Some(no) => self.written(no, column),
                None => rows.iter().position(|other| other.name == column.name),
            };
            let column = with_collation(self.engine, subject.table, column);
            if let Some(at) = position.filter(|at| *at < rows.len()) {
                cells.push(at);
                query.inputs.push((column, rows[at].canonical.clone()));
            } else if let Some(value) = unwritten_value(&column).filter(|_| !column.auto_increment)
            {
                query.derived.push((column, value));
            } else {
                return Err(format!(
                    "the default of column {} is not a constant",
                    column.name
                ));
            }
        }
        Ok((query, cells))
    }

    /// Makes all probes of a key set produce keys in the same form.
    fn finish(mut self) -> ConstraintPlan {
        let ConstraintPlan {
            constraints,
            copied,
            stored,
            ..
        } = &mut self.result;
        let probes = Vec::from_iter(copied.values_mut().chain(stored.values_mut()).flatten());
        let remote = probes.iter().filter(|probe| !probe.is_local);
        let remote = BTreeSet::from_iter(remote.map(|probe| constraints[probe.constraint].key_set));
        for probe in probes {
            probe.is_local = !remote.contains(&constraints[probe.constraint].key_set);
        }
        self.result
    }
}

fn is_integer(column: &Column) -> bool {
    matches!(column.canonical, T::Int { .. })
}

/// Gives a foreign key's columns the parent's types and collations, which decide what matches.
fn with_parent_types(
    engine: Engine,
    (child, columns): (&TableSchema, &[String]),
    (parent, referenced): (&TableSchema, &[String]),
) -> TableSchema {
    let mut table = TableSchema {
        native_ddl: None,
        ..child.clone()
    };
    for (own, other) in columns.iter().zip(referenced) {
        let own = table
            .columns
            .iter_mut()
            .find(|column| engine.facts().names.alike(&column.name, own));
        if let Some((own, other)) = own.zip(find_column(engine, parent, other)) {
            let other = with_collation(engine, parent, other);
            // The parent's length or precision would shorten a value until it matches.
            if !other.native_type.contains('(')
                || discriminant(&own.canonical) != discriminant(&other.canonical)
            {
                (own.native_type, own.canonical) = (other.native_type, other.canonical);
            }
            (own.charset, own.collation) = (other.charset, other.collation);
        }
    }
    table
}
