//! Wraps a source reader to apply the job's transformation rules and the value checks for the
//! target's types. The resulting rows are the ones that are written and digested. [`Transform`]
//! implements the rules.

use std::collections::BTreeMap;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::cdc::FollowMode;
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::RangeKind;
use common::spec::transform_rules::{Mask, TableRule};
use common::transform::{NotNullRemedy, Transform};
use connector_base::{Connector, Error, ReadRequest, Result, SourceReader};
use secrecy::ExposeSecret;

use crate::runtime::work_unit_context::{TaskContext, WorkerServices};

/// Compiles the table's transformation rules and value checks. Returns `None` if its rows are
/// copied unchanged.
pub(crate) fn compile_transform(ctx: &TaskContext, table: &TablePlan) -> Result<Option<Transform>> {
    let salts = match &table.rule {
        Some(rule) => resolve_salts(rule, &ctx.shared)?,
        None => BTreeMap::new(),
    };
    let freed = match ctx.plan()?.follow {
        _ if !(ctx.job.spec.makes_tables() && ctx.job.spec.moves_rows()) => NotNullRemedy::Never,
        FollowMode::Off => NotNullRemedy::Anew,
        _ => NotNullRemedy::Alone,
    };
    let mut transform = Transform::compile(table, &salts).map_err(Error::refused)?;
    // A former source gets what it would have stored if the application had written to it.
    let target = &ctx.plan()?.target;
    if let Some(transform) = &mut transform
        && ctx.job.spec.rounds_in_reverse()
        && target
            .engine
            .dialect()
            .values()
            .rounds_times(&target.version)
    {
        transform.round_times();
    }
    Ok(transform.map(|transform| transform.freed(freed)))
}

/// Resolves the salts of a rule's hash-masked columns, keyed by column name.
pub(crate) fn resolve_salts(
    rule: &TableRule,
    shared: &WorkerServices,
) -> Result<BTreeMap<String, Vec<u8>>> {
    let mut salts = BTreeMap::new();
    for change in &rule.columns {
        let Some(Mask::Hash { salt }) = &change.mask else {
            continue;
        };
        let (table, column) = (&rule.table, &change.column);
        shared.policy.check_salt(salt)?;
        let found = shared.secrets.find(salt).map_err(|error| {
            let what = format!(
                "cannot read the masking salt of column {table}.{column}: {}",
                error.failure.what
            );
            Error::permanent(error.failure.code, what)
        })?;
        if found.expose_secret().is_empty() {
            let what = format!("the masking salt of column {table}.{column} is empty");
            return Err(Error::permanent(Code::AccessDenied, what));
        }
        salts.insert(column.clone(), found.expose_secret().as_bytes().to_vec());
    }
    Ok(salts)
}

/// Opens a reader of transformed source rows. The callback receives the number of rows and bytes
/// filtered out of each batch. A fully filtered batch is returned empty, so that throttling
/// accounts for reading it.
pub(crate) async fn read_transformed(
    source: &dyn Connector,
    request: ReadRequest,
    transform: Option<Transform>,
    left_out: impl Fn((u64, u64)) + Send + 'static,
) -> Result<Box<dyn SourceReader>> {
    Ok(with_rules(source.read(request).await?, transform, left_out))
}

/// Opens a reader of transformed source rows for the copy. It uses the job's snapshot, if any, and
/// fails at the end if the number of rows differs from the server's count.
pub(crate) fn read_for_copy<F: Fn((u64, u64)) + Send + 'static>(
    ctx: &TaskContext,
    request: ReadRequest,
    transform: Option<Transform>,
    left_out: F,
) -> Result<impl Future<Output = Result<Box<dyn SourceReader>>> + use<F>> {
    let source = ctx.source()?;
    let snapshot = match request.key.kind {
        RangeKind::SnapshotPages => Some(ctx.shared.snapshots.for_job(ctx.lease.job)?),
        _ => ctx.snapshot()?,
    };
    Ok(async move {
        let table = request.table.full_name();
        let reader = match snapshot {
            Some(snapshot) => snapshot.read(request).await?,
            None => source.read(request).await?,
        };
        Ok(with_rules(
            Box::new(CountCheckingReader {
                reader,
                table,
                rows: 0,
            }),
            transform,
            left_out,
        ))
    })
}

struct CountCheckingReader {
    reader: Box<dyn SourceReader>,
    table: String,
    rows: u64,
}

#[async_trait]
impl SourceReader for CountCheckingReader {
    fn snapshot(&self) -> Option<String> {
        self.reader.snapshot()
    }

    async fn next(&mut self) -> Result<Option<RowBatch>> {
        let batch = self.reader.next().await?;
        match (&batch, self.reader.server_count()) {
            (Some(batch), _) => self.rows += batch.rows() as u64,
            (None, Some(counted)) if counted != self.rows => {
                let (table, rows) = (&self.table, self.rows);
                let what = format!(
                    "table {table}: {rows} rows were read from a range in which the source counts {counted}"
                );
                return Err(Error::permanent(Code::RowCountMismatch, what));
            }
            (None, _) => {}
        }
        Ok(batch)
    }
}

pub(crate) fn with_rules(
    reader: Box<dyn SourceReader>,
    transform: Option<Transform>,
    left_out: impl Fn((u64, u64)) + Send + 'static,
) -> Box<dyn SourceReader> {
    match transform {
        None => reader,
        Some(transform) => Box::new(TransformingReader {
            reader,
            transform: Some(transform),
            on_filtered: Box::new(left_out),
        }),
    }
}

struct TransformingReader {
    reader: Box<dyn SourceReader>,
    /// The compiled rules. `None` while a blocking task is using them, or after that task was lost.
    transform: Option<Transform>,
    on_filtered: Box<dyn Fn((u64, u64)) + Send>,
}

#[async_trait]
impl SourceReader for TransformingReader {
    fn server_count(&self) -> Option<u64> {
        self.reader.server_count()
    }

    fn snapshot(&self) -> Option<String> {
        self.reader.snapshot()
    }

    async fn next(&mut self) -> Result<Option<RowBatch>> {
        let Some(batch) = self.reader.next().await? else {
            return Ok(None);
        };
        let Some(mut transform) = self.transform.take() else {
            let what = "cannot read more rows after a transformation rule failed";
            return Err(Error::permanent(Code::Internal, what));
        };
        let (before, read) = (transform.left_out(), batch.bytes());
        // Use a blocking thread: an expression takes microseconds per row, and a batch has
        // thousands of rows.
        let work = tokio::task::spawn_blocking(move || {
            let batch = transform.apply(batch);
            (transform, batch)
        });
        let (transform, batch) = work.await.map_err(|_| {
            Error::transient(
                Code::Internal,
                "the task that applies transformation rules panicked or was cancelled",
            )
        })?;
        let rows = transform.left_out() - before;
        self.transform = Some(transform);
        let batch = batch.map_err(Error::refused)?;
        (self.on_filtered)((rows, read.saturating_sub(batch.bytes()) as u64));
        Ok(Some(batch))
    }
}
