//! Removes what a drill's job left on the target: prepared transactions, metadata, tables and other
//! objects. It needs no cluster, so it also works after a failure or Ctrl-C, but the job's workers
//! must have exited.
//!
//! Only tables and objects that are in the job's plan and did not exist before the job are dropped.
//! Nothing is dropped with CASCADE.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use common::base::id::{JobUid, TableNo, TaskNo};
use common::plan::objects::port_objects;
use common::plan::{Plan, TablePlan};
use common::protocol::lease::{Epoch, TxnId};
use common::protocol::task::TaskKind;
use common::schema::ported_object::TargetObject;
use common::schema::{ObjectStage, SchemaObject};
use common::spec::job::JobSpec;
use connector_base::{Connector, DdlRequest, LeaseCheck, Result, Role};
use worker::task::{BEYOND_JOB, remove_job};

use super::databases::{Databases, file_path};

pub const ATTEMPTS: u32 = 3;
pub const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The suffixes of a database file and of its journals.
const FILE_SUFFIXES: [&str; 4] = ["", "-wal", "-shm", "-journal"];

/// The record of what one job may create on the target.
pub struct TargetCleanup {
    pub job: JobUid,
    /// Whether the job's tables and objects are dropped, in addition to its transactions.
    pub drops_schema: bool,
    target: Box<dyn Connector>,
    /// A job from the target to itself, which selects all of the target's objects.
    spec: JobSpec,
    tables: Vec<TablePlan>,
    objects: Vec<SchemaObject>,
    /// The objects that the job ports from another engine or flavor.
    ported: Vec<TargetObject>,
    durable_prepare: bool,
    /// The target's file, if it did not exist before the job.
    new_file: Option<PathBuf>,
    last_task: u32,
}

enum Removal {
    Table(usize),
    Object(SchemaObject),
}

impl TargetCleanup {
    /// Records the state of the target before the job starts.
    pub async fn before_job(
        databases: &Databases,
        plan: &Plan,
        job: JobUid,
    ) -> Result<TargetCleanup> {
        let endpoint = &databases.spec.target;
        let new_file = file_path(endpoint).filter(|file| file.symlink_metadata().is_err());
        let ported = port_objects(plan, &databases.spec).steps;
        let mut cleanup = TargetCleanup {
            job,
            drops_schema: true,
            target: databases.target().map_err(connector_base::Error::refused)?,
            spec: JobSpec::new("drill", endpoint.clone(), endpoint.clone()),
            tables: Vec::from_iter(plan.tables.iter().map(TablePlan::definitions)),
            objects: plan.objects.clone(),
            ported: Vec::from_iter(ported.into_iter().map(|step| step.target)),
            durable_prepare: plan.target.durable_prepare,
            new_file: new_file.map(PathBuf::from),
            last_task: BEYOND_JOB,
        };
        if cleanup.new_file.is_none() {
            let existing = cleanup.existing_objects().await?;
            let is_new = |object: &SchemaObject| !existing.contains(&object.title());
            cleanup.objects.retain(is_new);
            cleanup
                .ported
                .retain(|object| !existing.contains(&format!("{} {}", object.kind, object.name)));
        }
        Ok(cleanup)
    }

    async fn existing_objects(&self) -> Result<BTreeSet<String>> {
        if self.objects.is_empty() && self.ported.is_empty() {
            return Ok(BTreeSet::new());
        }
        let objects = self.target.inspect(Role::Source, &self.spec).await?.objects;
        Ok(objects.iter().map(SchemaObject::title).collect())
    }

    /// Lists the job's prepared transactions on the target.
    pub async fn prepared_transactions(&self) -> Result<Vec<TxnId>> {
        if !self.durable_prepare {
            return Ok(Vec::new());
        }
        let mut prepared = self.target.writable()?.prepared().await?;
        prepared.retain(|txn| txn.job == self.job);
        Ok(prepared)
    }

    /// Cleans the target. It retries, because the server may still be running the last statement of
    /// a killed worker.
    pub async fn run(mut self) -> Result<()> {
        for _ in 1..ATTEMPTS {
            match self.run_once().await {
                Ok(()) => return Ok(()),
                Err(error) => tracing::info!(%error, "retrying the cleanup of the target"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        self.run_once().await
    }

    async fn run_once(&mut self) -> Result<()> {
        if let Some(file) = self.new_file.as_ref().filter(|_| self.drops_schema) {
            connector_base::shared::connection::pool::close_all().await;
            for suffix in FILE_SUFFIXES {
                let mut path = file.clone().into_os_string();
                path.push(suffix);
                // The next scenario reports a file that remains.
                drop(std::fs::remove_file(path));
            }
            return Ok(());
        }
        self.resolve().await?;
        if self.drops_schema {
            // DDL tasks run only for a job that is registered in the fence.
            self.define(TaskKind::Create, Vec::new(), Vec::new())
                .await?;
            let dropped = self.drop_schema().await;
            self.resolve().await?;
            dropped?;
        }
        Ok(())
    }

    async fn resolve(&mut self) -> Result<()> {
        let prepared = self.prepared_transactions().await?;
        let task = self.next_task();
        remove_job(&*self.target, &self.job, task, &prepared).await
    }

    /// Drops tables and objects in the reverse order of their creation. Those on which others still
    /// depend are retried for as long as any drop succeeds.
    async fn drop_schema(&mut self) -> Result<()> {
        if !self.ported.is_empty() {
            let request = self.ddl_request(TaskKind::Objects);
            let mut editor = self
                .target
                .writable()?
                .schema()
                .object_editor(request)
                .await?;
            editor
                .remove_own(&Vec::from_iter(self.ported.iter().rev()))
                .await?;
        }
        let existing = self.existing_objects().await?;
        let objects = |stage| {
            let created = self
                .objects
                .iter()
                .filter(|o| existing.contains(&o.title()));
            let in_stage = created.filter(move |o| o.stage == stage && !o.undo.is_empty());
            in_stage.cloned().map(Removal::Object)
        };
        let mut pending = Vec::from_iter(objects(ObjectStage::BeforeTables));
        pending.extend((0..self.tables.len()).map(Removal::Table));
        pending.extend(objects(ObjectStage::AfterData));
        pending.reverse();
        loop {
            let (count, mut last_error) = (pending.len(), None);
            for removal in std::mem::take(&mut pending) {
                if let Err(error) = self.remove(&removal).await {
                    pending.push(removal);
                    last_error = Some(error);
                }
            }
            match last_error {
                None => return Ok(()),
                Some(error) if pending.len() == count => return Err(error),
                Some(_) => {}
            }
        }
    }

    async fn remove(&mut self, removal: &Removal) -> Result<()> {
        match removal {
            Removal::Table(index) => {
                // The task first drops the foreign keys of the other tables that it is given.
                let table = &self.tables[*index];
                let references = |other: &&TablePlan| {
                    let mut keys = other.target.foreign_keys.iter();
                    keys.any(|key| key.references_table == table.target.name)
                };
                let tables = [table]
                    .into_iter()
                    .chain(self.tables.iter().filter(references));
                let (kind, tables) = (TaskKind::Drop { table: TableNo(0) }, tables.cloned());
                self.define(kind, tables.collect(), Vec::new()).await
            }
            Removal::Object(object) => {
                // The task runs the statements of any object that the target does not have.
                let removal = SchemaObject {
                    kind: "removal of".to_owned(),
                    name: object.title(),
                    stage: ObjectStage::AfterData,
                    statements: object.undo.clone(),
                    undo: Vec::new(),
                    optional: false,
                    needs: Vec::new(),
                };
                self.define(TaskKind::Objects, Vec::new(), vec![removal])
                    .await
            }
        }
    }

    async fn define(
        &mut self,
        kind: TaskKind,
        tables: Vec<TablePlan>,
        objects: Vec<SchemaObject>,
    ) -> Result<()> {
        let request = DdlRequest {
            tables,
            objects,
            ..self.ddl_request(kind)
        };
        self.target.writable()?.define(request).await
    }

    fn ddl_request(&mut self, kind: TaskKind) -> DdlRequest {
        DdlRequest {
            job: self.job.clone(),
            task: self.next_task(),
            epoch: Epoch(1),
            kind,
            spec: self.spec.clone(),
            tables: Vec::new(),
            objects: Vec::new(),
            current: LeaseCheck::always(),
        }
    }

    fn next_task(&mut self) -> TaskNo {
        self.last_task += 1;
        TaskNo(self.last_task)
    }
}
