//! A fixture for schema-only jobs between two PostgreSQL databases.

use common::base::id::{JobUid, TableNo, TaskNo};
use common::plan::partitioner::TableSplit;
use common::plan::{Plan, TablePlan};
use common::protocol::lease::Epoch;
use common::protocol::task::TaskKind;
use common::schema::{CellForm, TableSchema};
use common::spec::job::{Endpoint, JobSpec};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{CatalogReader, DdlRequest, Inspection, Result, Role, TargetDdl};
use connector_postgres::Postgres;

/// A schema-only job with its target connector, source inspection and plan.
pub struct SchemaOnlyJob {
    pub target: Postgres,
    pub spec: JobSpec,
    pub inspection: Inspection,
    pub plan: Plan,
    uid: JobUid,
}

pub fn connector(url: &str) -> Postgres {
    Postgres::new(&endpoint(url), &Secrets::default()).expect("a connector")
}

pub fn endpoint(url: &str) -> Endpoint {
    Endpoint {
        url: url.to_owned(),
        password: None,
    }
}

/// Returns a plan that copies a table unchanged.
pub fn identity_plan(table: &TableSchema) -> TablePlan {
    TablePlan {
        binary: false,
        source: table.clone(),
        shaped: None,
        target: table.clone(),
        form: CellForm::Native,
        split: TableSplit::Whole,
        columns: Vec::new(),
        rule: None,
    }
}

impl SchemaOnlyJob {
    pub async fn new(source: &str, target: &str) -> SchemaOnlyJob {
        let spec = JobSpec::new("job", endpoint(source), endpoint(target));
        SchemaOnlyJob::from_spec(spec).await
    }

    /// Inspects the source and target of `spec` and builds a plan.
    pub async fn from_spec(spec: JobSpec) -> SchemaOnlyJob {
        let source = connector(&spec.source.url);
        let target = connector(&spec.target.url);
        let inspection = source.inspect(Role::Source, &spec).await.expect("source");
        let at_target = target.inspect(Role::Target, &spec).await.expect("target");
        let names: Vec<String> = inspection.tables.iter().map(|t| t.full_name()).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let (chosen, _) = spec.select(&names);
        let tables = inspection.tables.iter();
        let tables = tables.filter(|table| chosen.contains(&table.full_name().as_str()));
        let plan = Plan {
            follow: common::cdc::FollowMode::Off,
            source: inspection.facts.clone(),
            target: at_target.facts,
            tables: tables.map(identity_plan).collect(),
            objects: inspection.objects.clone(),
            former: None,
            ported: Vec::new(),
            omissions: Vec::new(),
            notes: Vec::new(),
            schema_differences: Vec::new(),
            surveyed: true,
            snapshot: false,
            strategy: Default::default(),
        };
        SchemaOnlyJob {
            target,
            spec,
            inspection,
            plan,
            uid: JobUid::parse(&"7".repeat(32)).expect("hex digits"),
        }
    }

    pub async fn run_ddl(&self, task: u32, epoch: u32, kind: TaskKind) -> Result<()> {
        let work = DdlRequest {
            job: self.uid.clone(),
            task: TaskNo(task),
            epoch: Epoch(epoch),
            kind,
            spec: self.spec.clone(),
            tables: self.plan.tables.clone(),
            objects: self.plan.objects.clone(),
            current: connector_base::LeaseCheck::always(),
        };
        self.target.define(work).await
    }

    pub async fn create(&self, epoch: u32) -> Result<()> {
        self.run_ddl(0, epoch, TaskKind::Create).await
    }

    /// Runs the post-data tasks: indexes, foreign keys and other objects.
    pub async fn finish(&self, epoch: u32) -> Result<()> {
        let tables = 0..self.plan.tables.len() as u32;
        // Use reverse order to check that nothing depends on the order of the tables.
        for table in tables.clone().rev() {
            let kind = TaskKind::Index {
                table: TableNo(table),
            };
            self.run_ddl(1 + table, epoch, kind).await?;
        }
        for table in tables {
            let kind = TaskKind::ForeignKeys {
                table: TableNo(table),
            };
            self.run_ddl(1_001 + table, epoch, kind).await?;
        }
        self.run_ddl(5_000, epoch, TaskKind::Objects).await
    }
}
