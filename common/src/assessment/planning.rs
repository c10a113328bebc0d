//! Plans an assessment. The columns and tables for which a migration would be refused become
//! findings and are left out, so that all others can be scanned.

use super::finding::{Finding, Severity};
use super::scan_result::Resolution;
use crate::base::error_code::{Code, Failure};
use crate::plan::data_loss::Loss;
use crate::plan::loss_acceptance::LossAcceptance;
use crate::plan::{self, Plan, TablePlan, naming};
use crate::schema::table_index::TableIndex;
use crate::schema::{
    Catalog, CellForm, Column, EndpointFacts, ExistingObjects, InspectedTable, KeySample,
    PartitionRole, TableSchema,
};
use crate::spec::job::{FollowMode, JobSpec};
use crate::spec::transform_rules::TableRule;

/// Returns the job as a migration that reads the rows once and needs no change log.
pub fn one_time_copy(spec: &JobSpec) -> JobSpec {
    JobSpec {
        purpose: spec.copying_purpose(),
        follow: FollowMode::Off,
        drift: Default::default(),
        dropped: Default::default(),
        snapshot: Default::default(),
        from: None,
        adopt: false,
        auto_resync: false,
        publication: None,
        set_replica_identity: false,
        notify: None,
        ..spec.clone()
    }
}

/// Builds the plan of an assessment job, which reads tables in canonical form.
pub fn plan_assessment(
    mut catalog: Catalog,
    spec: &JobSpec,
    seed: u64,
    slots: u32,
) -> Result<Plan, Failure> {
    catalog.objects.clear();
    catalog.findings = Default::default();
    // Nothing is written, so the target does not limit the number of partitions.
    catalog.target.writers_max = u32::MAX;
    let mut plan = plan::build_plan(catalog, &one_time_copy(spec), seed, slots)?;
    plan.strategy.table_groups = Default::default();
    // In canonical form, a partitioned table would repeat the rows of its table partitions.
    for table in plan.tables.iter_mut().filter(|table| {
        table.source.member.is_none()
            || (spec.is_merged() && table.source.member == Some(PartitionRole::Leaf))
    }) {
        table.form = CellForm::Canonical;
    }
    Ok(plan)
}

/// Plans the tables of `catalog` that the job does not exclude.
pub(super) fn plan_remaining(catalog: &Catalog, spec: &JobSpec) -> Result<Plan, Failure> {
    plan_assessment(remaining_catalog(catalog, spec), spec, 0, 1)
}

pub(super) fn remaining_catalog(catalog: &Catalog, spec: &JobSpec) -> Catalog {
    let mut catalog = catalog.clone();
    catalog
        .tables
        .retain(|table| !spec.excludes(&table.schema.full_name()));
    catalog
}

/// Plans one table, or one of its columns, apart from all others.
pub(super) struct TrialPlanner<'a> {
    pub source: &'a EndpointFacts,
    pub target: &'a EndpointFacts,
    pub table: &'a TableSchema,
    /// The table on the target, if the job keeps its definition.
    pub existing: Option<&'a TableSchema>,
}

impl TrialPlanner<'_> {
    fn plan(&self, schema: TableSchema, spec: &JobSpec) -> Result<TablePlan, Failure> {
        let tables = self.existing.into_iter().cloned().collect();
        let catalog = Catalog {
            source: self.source.clone(),
            target: self.target.clone(),
            tables: vec![InspectedTable {
                schema,
                key: KeySample::default(),
            }],
            objects: Vec::new(),
            mark: None,
            log: None,
            there: Some(Box::new(ExistingObjects {
                tables,
                objects: Vec::new(),
            })),
            notes: Vec::new(),
            servers: None,
            findings: Default::default(),
        };
        let spec = plan::with_applicable_rules(spec, &catalog);
        Ok(plan_assessment(catalog, &spec, 0, 1)?.tables.remove(0))
    }

    fn plan_table(&self, spec: &JobSpec) -> Result<TablePlan, Failure> {
        self.plan(
            TableSchema {
                foreign_keys: Vec::new(),
                ..self.table.clone()
            },
            spec,
        )
    }

    /// Plans a table that consists of `column` alone.
    pub(crate) fn plan_column(
        &self,
        column: &Column,
        spec: &JobSpec,
    ) -> Result<TablePlan, Failure> {
        let rule = spec.rule_of(self.table).map(|rule| TableRule {
            columns: rule.of(&column.name).into_iter().cloned().collect(),
            filter: None,
            derived_filter: None,
            computed: Vec::new(),
            ..rule.clone()
        });
        let table = TableSchema {
            name: self.table.name.clone(),
            schema: self.table.schema.clone(),
            columns: vec![column.clone()],
            ..TableSchema::default()
        };
        self.plan(
            table,
            &JobSpec {
                rules: rule.into_iter().collect(),
                ..spec.clone()
            },
        )
    }

    /// Returns the findings for the columns that prevent the table's plan, or else for the table.
    fn find_obstacles(&self, spec: &JobSpec) -> Result<Vec<Finding>, Failure> {
        let failure = match self.plan_table(spec) {
            Ok(_) => return Ok(Vec::new()),
            Err(failure) if failure.code == Code::RuleInvalid => return Err(failure),
            Err(failure) => failure,
        };
        let (name, mut reduced, mut findings) = (self.table.full_name(), spec.clone(), Vec::new());
        for column in &self.table.columns {
            let Err(failure) = self.plan_column(column, spec) else {
                continue;
            };
            let (code, instead) = match failure.code {
                Code::TargetDiffers => (
                    "column-not-on-target",
                    "`rename` it or alter the target table",
                ),
                Code::UnsupportedType | Code::UnsupportedTable => {
                    ("unsupported-column", "give it another type or name")
                }
                _ => continue,
            };
            Resolution::Drop.apply(&mut reduced, &name, &column.name);
            let finding = Finding::new(
                code,
                Severity::Blocking,
                (&name, &column.name),
                failure.what,
            );
            findings.push(finding.with_choice(
                Resolution::Drop,
                format!("the column is not copied; to keep it, {instead}"),
            ));
        }
        // A job file cannot name a column whose name is empty.
        if self.plan_table(&reduced).is_err()
            || findings.iter().any(|finding| finding.column.is_empty())
        {
            let mut advice = "the table is not copied, and its rows were not scanned".to_owned();
            if !failure.fixes.is_empty() {
                advice += &format!("; or: {}", failure.fixes.join("; "));
            }
            let finding = Finding::new(
                "unsupported-table",
                Severity::Blocking,
                (&name, ""),
                failure.what,
            );
            findings = vec![finding.with_choice(Resolution::ExcludeTable, advice)];
        }
        Ok(findings)
    }
}

/// A job that can be planned, with the findings for what it leaves out.
pub struct ScannableJob {
    pub spec: JobSpec,
    pub plan: Plan,
    pub findings: Vec<Finding>,
}

/// Reduces a job until it can be planned. Fails if its own rules are invalid.
pub fn make_scannable(catalog: &Catalog, given: &JobSpec) -> Result<ScannableJob, Failure> {
    let (mut spec, mut findings) = (given.clone(), Vec::new());
    spec.accept.push(LossAcceptance::implied(Loss::TypeCast));
    if let Ok(plan) = plan_remaining(catalog, &spec) {
        return Ok(ScannableJob {
            spec,
            plan,
            findings,
        });
    }
    let existing = TableIndex::new(
        catalog
            .there
            .as_ref()
            .map_or(&[][..], |existing| &existing.tables),
    );
    let (source, target) = (&catalog.source, &catalog.target);
    for InspectedTable { schema: table, .. } in &catalog.tables {
        let named = naming::target_table_ref(&spec, table, source.engine, target.engine);
        let named = TableSchema {
            name: named.name,
            schema: named.schema,
            ..TableSchema::default()
        };
        let existing = existing.find(&named, str::eq_ignore_ascii_case);
        findings.extend(
            TrialPlanner {
                source,
                target,
                table,
                existing,
            }
            .find_obstacles(&spec)?,
        );
    }
    for finding in &findings {
        if let Some(choice) = &finding.choice {
            choice.apply(&mut spec, &finding.table, &finding.column);
        }
    }
    let plan = plan_remaining(catalog, &spec)?;
    Ok(ScannableJob {
        spec,
        plan,
        findings,
    })
}
