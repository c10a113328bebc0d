//! Implements the connector traits for an archive. As a source, an archive presents the engine and
//! schema of the database that was backed up. As a target, it adopts the source's engine and
//! accepts any table.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use common::archive::{backup_name, is_backup_name, taken_at};
use common::change::Mark;
use common::check::{Check, End};
use common::code::Code;
use common::engine::archive::{self, Until};
use common::epoch::TxnId;
use common::family::Family;
use common::fault::Fault;
use common::id::JobUid;
use common::job::{Endpoint, JobSpec};
use common::naming;
use common::plan::{Plan, TablePlan};
use common::schema::{
    CellForm, EndpointFacts, Engine, InspectedTable, KeyBound, KeySample, Member, SchemaObject,
    SourceMark, TableRef, TableSchema,
};
use common::task::TaskKind;
use tokio::sync::OnceCell;

use super::apply::{self, Applier};
use super::asked::{partitions, places, runs, whole};
use super::backup::{self, Backup};
use super::books::{BOOKS, Books, OBJECTS, Opened};
use super::bucket::Bucket;
use super::chain;
use super::check::Level;
use super::decode::Wanted;
use super::engine_formats::engine_formats;
use super::fit;
use super::kept::{Schema, Table, objects_of};
use super::layout::Layout;
use super::merge;
use super::parent;
use super::resolve;
use super::shelf::choice::{self, Chosen};
use super::shelf::{self, now};
use super::source::{Files, Reader};
use super::writer::Writer;
use crate::connector::answers::unasked;
use crate::connector::{
    ApplyWork, CheckRequest, Connector, DefineWork, Error, Inspection, Occupied, ReadRequest,
    ResolveWork, Result, Role, Sign, Signs, SourceReader, TargetApplier, TargetWriter, Writable,
};
use crate::faults;
use crate::secret::Secrets;

/// The connector that reads and writes the backups in an archive.
pub struct Archive {
    bucket: Bucket,
    engine: Engine,
    version: String,
    /// Name of the backup in the format of [`archive::Named`], or empty if the plan has not
    /// selected one yet.
    backup: String,
    /// Target time or position of a point-in-time restore.
    until: Option<Until>,
    /// The backup selected on first use, cached so that all calls read the same backup.
    chosen: OnceCell<Chosen>,
}

impl Archive {
    pub fn new(endpoint: &Endpoint, secrets: &Secrets) -> Result<Archive> {
        let (url, until) = Until::take_from(archive::place(&endpoint.url)).map_err(|why| {
            let what = format!("invalid archive URL: {why}");
            Error::permanent(Code::Usage, what)
        })?;
        let place = Endpoint {
            url,
            password: endpoint.password.clone(),
        };
        let planned = archive::planned(&endpoint.url);
        Ok(Archive {
            bucket: Bucket::open(&place, secrets)?,
            // Use a placeholder engine until the plan supplies the real one.
            engine: planned
                .as_ref()
                .map_or(Engine::ALL[0], |planned| planned.engine),
            backup: planned
                .as_ref()
                .map_or(String::new(), |planned| planned.backup.to_owned()),
            version: planned.map_or(String::new(), |planned| planned.version),
            until,
            chosen: OnceCell::new(),
        })
    }

    async fn open(&self) -> Result<Backup> {
        self.open_for(None).await
    }

    /// Opens the backup to read. The first call selects it, based on the tables that `spec`
    /// requests.
    async fn open_for(&self, spec: Option<&JobSpec>) -> Result<Backup> {
        if !self.backup.is_empty() {
            return Backup::open(&self.bucket, &self.backup).await;
        }
        let choosing = self.chosen.get_or_try_init(|| Box::pin(self.choose(spec)));
        Backup::open(&self.bucket, &choosing.await?.name).await
    }

    async fn choose(&self, spec: Option<&JobSpec>) -> Result<Chosen> {
        let wanted = spec
            .map(|spec| spec.backup_scope().selection)
            .unwrap_or_default();
        let name = match (&self.until, spec) {
            (Some(until), _) => chain::as_of(&self.bucket, until, &wanted).await?,
            // A comparison under rules needs the backup that was made with those rules.
            (None, Some(spec)) if !spec.source.is_archive() && wanted.rules.is_some() => {
                choice::in_series(&self.bucket, &spec.backup_scope()).await?
            }
            (None, _) => {
                let chosen = choice::for_restore(&self.bucket, &wanted).await?;
                // The URL may name a backup that is unfinished.
                shelf::choose(&shelf::folder_of(&self.bucket, &chosen.name)).await?;
                return Ok(chosen);
            }
        };
        Ok(Chosen {
            name,
            skipped: None,
        })
    }

    async fn check_files(&self, spec: &JobSpec, level: Level) -> Result<()> {
        self.open_for(Some(spec))
            .await?
            .check_files(spec, level)
            .await
    }

    /// Returns the folder of the backup that the job writes.
    fn folder(&self) -> Result<Bucket> {
        if self.backup.is_empty() {
            let what = "the plan does not specify a backup to write to";
            Err(Error::permanent(Code::Internal, what))
        } else {
            Ok(self.bucket.within(&self.backup))
        }
    }

    async fn inspect_target(&self, spec: &JobSpec) -> Result<Inspection> {
        if self.bucket.name().is_some_and(is_backup_name) {
            let what = format!(
                "{} refers to a single backup, which cannot be overwritten; use the URL of \
                 the archive that contains it",
                self.bucket.url()
            );
            return Err(Error::permanent(Code::TargetRejected, what));
        }
        self.bucket.reach(Role::Target).await?;
        parent::check_database(&self.bucket, &spec.source.url).await?;
        let facts = EndpointFacts {
            engine: self.engine,
            version: self.version.clone(),
            durable_prepare: true,
            writers_max: super::WRITERS_MAX,
            folds_names: false,
            archive: Some(self.backup.clone()),
            schema: None,
        };
        Ok(Inspection {
            facts,
            tables: Vec::new(),
            mark: None,
            objects: Vec::new(),
            notes: Vec::new(),
        })
    }

    async fn inspect_source(&self, spec: &JobSpec) -> Result<Inspection> {
        let backup = self.open_for(Some(spec)).await?;
        let schema = &backup.schema;
        let facts = schema.facts(&backup.name);
        let mut tables: Vec<TableSchema> = schema
            .tables
            .iter()
            .map(|table| table.schema.clone())
            .collect();
        let mut notes: Vec<String> = backup.note().into_iter().collect();
        if let Some(Chosen {
            name,
            skipped: Some(skipped),
        }) = self.chosen.get()
        {
            notes.push(format!(
                "using backup {name}, because the newer backup {skipped} is partial"
            ));
        }
        if backup
            .manifest
            .as_ref()
            .is_some_and(|manifest| manifest.source.is_partial())
        {
            notes.push(
                "this backup is partial: it was created with table filters or transformation \
                 rules".to_owned(),
            );
        }
        if matches!(self.until, Some(Until::Time(_))) {
            let said = (engine_formats(schema.engine).moments)(&schema.version);
            notes.extend(said.map(str::to_owned));
        }
        let abroad = fit::is_abroad(schema.engine, spec);
        if !abroad && spec.source.is_archive() {
            naming::refuse_moves(&spec.reading(&facts), schema.engine).map_err(Error::refused)?;
        }
        // When a job verifies its own backup, the tables already reflect the job's rules.
        if abroad || spec.source.is_archive() {
            notes.extend(fit::tables(self, &mut tables, schema.engine, spec).await?);
        }
        Ok(Inspection {
            facts,
            tables,
            mark: Some(SourceMark(backup.name)),
            objects: schema.objects_for(spec, &mut notes),
            notes,
        })
    }

    /// Returns the files to read for `request`, grouped by table.
    async fn files(&self, backup: &Backup, request: &ReadRequest) -> Result<Vec<Files>> {
        let schema = &backup.schema;
        let table = schema.table(&request.table)?;
        let parted =
            request.form == CellForm::Canonical && table.schema.member == Some(Member::Root);
        let mut tables: Vec<&Table> = vec![table];
        if parted {
            let all = || schema.tables.iter().map(|table| &table.schema);
            let root = all().position(|other| other.place() == table.schema.place());
            let family = Family::new(schema.engine, all());
            let leaves = root.into_iter().flat_map(|root| family.partitions(root));
            tables.extend(leaves.map(|at| &schema.tables[at]));
        }
        let mut files = Vec::new();
        for table in tables {
            let layout = Layout::new(&table.schema, table.form, schema.engine, &schema.objects)?;
            files.push(Files {
                wanted: Arc::new(Wanted {
                    form: request.form,
                    columns: places(&layout, &request.canonical)?,
                }),
                layout: Arc::new(layout),
                objects: backup.objects(table, partitions(request)).await?,
                later: backup.later(table),
            });
        }
        let runs = match request.key.as_slice() {
            [key] if key == archive::OBJECTS => runs(request),
            _ => return Ok(files),
        };
        let mut no = 0;
        let mut is_asked = || {
            no += 1;
            runs.iter().any(|run| run.contains(&(no - 1)))
        };
        for table in &mut files {
            table.objects.retain(|_| is_asked());
            if let Some(later) = &mut table.later {
                later.slices.retain(|_| is_asked());
            }
        }
        Ok(files)
    }

    async fn create(&self, work: &DefineWork) -> Result<()> {
        let books = Books(self.folder()?);
        if books.opened().await?.is_some() {
            return Ok(());
        }
        faults::point(Fault::CreateBeforeBooks).await?;
        let schema = Schema::of(self.engine, self.version.clone(), work);
        let parent = work.spec.since().map(|since| since.backup.clone());
        if let Some(parent) = &parent {
            parent::check_tables(&self.bucket, (&work.spec, parent), &schema).await?;
        }
        let text = schema.to_text()?;
        // Include the epoch: an interrupted attempt may have left a schema file with different
        // ciphertext.
        let path = format!("{BOOKS}/schema-{}.json", work.epoch.0);
        work.current.still_ours().await?;
        let schema = books.0.write(&path, text.into()).await?;
        faults::point(Fault::CreateMidway).await?;
        work.current.still_ours().await?;
        let opened = Opened {
            schema,
            began: now(),
            parent,
            database: archive::database(&work.spec.source.url),
            scope: Some(work.spec.backup_scope()),
        };
        books.open(&opened).await?;
        faults::point(Fault::CreateAfterBooks).await
    }
}

/// Returns the name for a backup that starts now. Names have one-second resolution, so an
/// incremental backup waits up to one second to sort after its parent.
pub async fn name_for(job: &JobUid, spec: &JobSpec) -> String {
    let before = spec.since().and_then(|since| taken_at(&since.backup));
    let left = before.map_or(0, |at| (at.0 + 1_000).saturating_sub(now().0.0));
    // A longer wait could only result from clock skew between machines.
    tokio::time::sleep(Duration::from_millis(left.min(1_000))).await;
    backup_name(now().0, job)
}

#[async_trait]
impl Connector for Archive {
    async fn inspect(&self, role: Role, spec: &JobSpec) -> Result<Inspection> {
        match role {
            Role::Source => self.inspect_source(spec).await,
            Role::Target => self.inspect_target(spec).await,
        }
    }

    async fn sample(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        let request = whole(&table, CellForm::Canonical);
        let files = self.files(&self.open().await?, &request).await?;
        let parts: usize = files.iter().map(Files::parts).sum();
        let buckets = if files.iter().all(Files::can_be_cut) {
            parts.min(buckets as usize).max(1)
        } else {
            1
        };
        let bound = |no: usize| KeyBound(vec![(no * parts / buckets).to_string()]);
        Ok(InspectedTable {
            schema: table,
            key: KeySample {
                columns: vec![archive::OBJECTS.to_owned()],
                bounds: (1..buckets).map(bound).collect(),
            },
        })
    }

    async fn mark(&self) -> Result<Option<SourceMark>> {
        Ok(Some(SourceMark(self.open().await?.name)))
    }

    async fn count(&self, table: &TableRef, most: u64) -> Result<u64> {
        let backup = self.open().await?;
        let same =
            |kept: &&Table| kept.schema.name == table.name && kept.schema.schema == table.schema;
        let Some(table) = backup.schema.tables.iter().find(same) else {
            return Ok(0);
        };
        let objects = backup.objects(table, None).await?;
        let rows: u64 = objects.iter().map(|object| object.rows).sum();
        Ok(rows.min(most))
    }

    async fn read(&self, mut request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        let backup = self.open().await?;
        let kept = backup.schema.table(&request.table)?.form;
        let dynamic = engine_formats(backup.schema.engine).dynamic.as_ref();
        let dynamic =
            dynamic.filter(|_| (kept, request.form) == (CellForm::Native, CellForm::Canonical));
        let reshape = dynamic
            .map(|dynamic| (dynamic.canonical)(&request))
            .transpose()?;
        if reshape.is_some() {
            request.form = CellForm::Native;
        }
        let files = self.files(&backup, &request).await?;
        Ok(Box::new(Reader::start(
            backup.folder,
            files,
            reshape,
            request.room,
        )))
    }

    async fn refresh(&self, _: &mut Vec<SchemaObject>, _: &JobSpec) -> Result<()> {
        Ok(())
    }

    async fn next_value(&self, table: &TableSchema) -> Result<Option<u64>> {
        Ok(table.auto_increment)
    }

    async fn check(&self, request: CheckRequest) -> Vec<Check> {
        let (end, tried) = match request.role {
            Role::Source => (
                End::Source,
                self.check_files(&request.spec, Level::Sizes).await,
            ),
            Role::Target => {
                let probe = format!(".sterna-check-{}", crate::connector::identity::lock_name());
                (End::Target, self.bucket.prove_create(&probe).await)
            }
        };
        let name = "archive";
        vec![match tried {
            Ok(()) => Check::passed(name, end, self.bucket.url()),
            // A named backup can be restored without the permission to list its files.
            Err(error) if end == End::Source && error.failure.code == Code::Privileges => {
                Check::warning(name, end, Code::Privileges, error.failure.what)
                    .means("missing backup files cannot be detected before the restore starts")
            }
            Err(error) if error.failure.code == Code::ArchiveDamaged => {
                unasked(name, end, error).means("the backup cannot be restored in full")
            }
            Err(error) => unasked(name, end, error),
        }]
    }

    async fn verify_checksums(&self, spec: &JobSpec) -> Result<()> {
        self.check_files(spec, Level::Checksums).await
    }

    async fn signs(&self) -> Result<Signs> {
        Ok(Signs {
            own: Vec::new(),
            upstream: Vec::new(),
            folds_names: false,
            held: None,
        })
    }

    async fn sees(&self, _: &Sign) -> Result<bool> {
        Ok(false)
    }

    fn writable(&self) -> Result<&dyn Writable> {
        Ok(self)
    }
}

#[async_trait]
impl Writable for Archive {
    async fn occupied(&self, tables: &[TableRef]) -> Result<Vec<Occupied>> {
        // Each job writes a new backup, so no table exists yet.
        Ok(vec![Occupied::Absent; tables.len()])
    }

    fn ddl(&self, _: &Plan) -> Vec<String> {
        Vec::new()
    }

    async fn define(&self, work: DefineWork) -> Result<()> {
        match &work.kind {
            TaskKind::Create => self.create(&work).await,
            TaskKind::Index { table } => {
                merge::run(Books(self.folder()?), self.engine, *table, &work).await
            }
            // Record the current schema objects. The schema file has them as of the start of the
            // job.
            TaskKind::Objects => {
                let books = Books(self.folder()?);
                books.put(OBJECTS, &objects_of(&work)).await.map(drop)
            }
            // Keys and other definitions are already in the schema file.
            _ => Ok(()),
        }
    }

    async fn writer(&self, txn: TxnId, table: TablePlan) -> Result<Box<dyn TargetWriter>> {
        let books = Books(self.folder()?);
        Ok(Box::new(Writer::new(books, txn, table, self.engine)))
    }

    async fn discard_partitions(
        &self,
        _: &DefineWork,
        outdated: &common::snapshot::Outdated,
        rows: &ReadRequest,
    ) -> Result<()> {
        let table = super::kept::folder(&rows.table.full_name());
        Books(self.folder()?)
            .discard(&table, &outdated.partitions)
            .await
    }

    async fn resolve(&self, work: ResolveWork) -> Result<(u32, u32)> {
        let folder = if self.backup.is_empty() {
            backup::of_job(&self.bucket, &work.job).await?
        } else {
            Some(self.folder()?)
        };
        match folder {
            Some(folder) => resolve::run(&self.bucket, folder, &work).await,
            None => Ok((0, 0)),
        }
    }

    async fn discard(&self, _: &str) -> Result<()> {
        Ok(())
    }

    async fn applier(&self, work: ApplyWork) -> Result<Box<dyn TargetApplier>> {
        Ok(Box::new(Applier::new(
            Books(self.folder()?),
            work,
            self.engine,
        )))
    }

    async fn follow_mark(&self, _: &JobUid) -> Result<Option<Mark>> {
        apply::mark(&Books(self.folder()?)).await
    }

    async fn prepared(&self) -> Result<Vec<TxnId>> {
        Ok(Vec::new())
    }
}
