//! Rows of the source after the job's rules and the guards of the target's types: what is written,
//! and what every digest is about. Knows no rule itself, see `common::transform`.

use std::collections::BTreeMap;

use async_trait::async_trait;
use common::change::FollowMode;
use common::code::Code;
use common::plan::TablePlan;
use common::rules::{Mask, TableRule};
use common::transform::{Freed, Transform};
use common::value::RowBatch;
use secrecy::ExposeSecret;

use crate::connector::{Connector, Error, ReadRequest, Result, SourceReader};
use crate::secret::Secrets;
use crate::unit::TaskContext;

/// What rows go through on their way; None = they travel as they are read.
pub fn transform(ctx: &TaskContext, table: &TablePlan) -> Result<Option<Transform>> {
    let salts = match &table.rule {
        Some(rule) => salts(rule, &ctx.shared.secrets)?,
        None => BTreeMap::new(),
    };
    let freed = match ctx.plan()?.follow {
        _ if !ctx.job.spec.makes_tables() => Freed::Never,
        FollowMode::Off => Freed::Anew,
        _ => Freed::Alone,
    };
    let transform = Transform::compile(table, &salts).map_err(Error::refused)?;
    Ok(transform.map(|transform| transform.freed(freed)))
}

/// The salts of a rule's masked columns, by column.
pub fn salts(rule: &TableRule, secrets: &Secrets) -> Result<BTreeMap<String, Vec<u8>>> {
    let mut salts = BTreeMap::new();
    for change in &rule.columns {
        let Some(Mask::Hash { salt }) = &change.mask else {
            continue;
        };
        let (table, column) = (&rule.table, &change.column);
        let found = secrets.find(salt).map_err(|error| {
            let what = format!("cannot read the masking salt of column {table}.{column}: {}", error.failure.what);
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

/// Opens the source's rows as they are written. A batch of which nothing goes on comes as an empty one: to read
/// it was work, too. `left_out` is told how many rows, and bytes, don't go on.
pub async fn read(
    source: &dyn Connector,
    request: ReadRequest,
    transform: Option<Transform>,
    left_out: impl Fn((u64, u64)) + Send + 'static,
) -> Result<Box<dyn SourceReader>> {
    Ok(with_rules(source.read(request).await?, transform, left_out))
}

/// Like [`read`], for a copy of the rows: in the job's snapshot if it has one, and failing at the end if the server
/// counted other rows than it sent.
pub fn read_for_copy<F: Fn((u64, u64)) + Send + 'static>(
    ctx: &TaskContext,
    request: ReadRequest,
    transform: Option<Transform>,
    left_out: F,
) -> Result<impl Future<Output = Result<Box<dyn SourceReader>>> + use<F>> {
    let (source, snapshot) = (ctx.source()?, ctx.snapshot()?);
    Ok(async move {
        let table = request.table.full_name();
        let reader = match snapshot {
            Some(snapshot) => snapshot.read(request).await?,
            None => source.read(request).await?,
        };
        Ok(with_rules(
            Box::new(CountChecked {
                reader,
                table,
                rows: 0,
            }),
            transform,
            left_out,
        ))
    })
}

struct CountChecked {
    reader: Box<dyn SourceReader>,
    table: String,
    rows: u64,
}

#[async_trait]
impl SourceReader for CountChecked {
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

fn with_rules(
    reader: Box<dyn SourceReader>,
    transform: Option<Transform>,
    left_out: impl Fn((u64, u64)) + Send + 'static,
) -> Box<dyn SourceReader> {
    match transform {
        None => reader,
        Some(transform) => Box::new(Shaped {
            reader,
            transform: Some(transform),
            left_out: Box::new(left_out),
        }),
    }
}

struct Shaped {
    reader: Box<dyn SourceReader>,
    /// None while it is at work, and after an error.
    transform: Option<Transform>,
    left_out: Box<dyn Fn((u64, u64)) + Send>,
}

#[async_trait]
impl SourceReader for Shaped {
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
        // Off the async threads: an expression takes microseconds a row, a batch has thousands.
        let work = tokio::task::spawn_blocking(move || {
            let batch = transform.apply(batch);
            (transform, batch)
        });
        let (transform, batch) = work
            .await
            .map_err(|_| Error::transient(Code::Internal, "the task that applies transformation rules panicked or was cancelled"))?;
        let rows = transform.left_out() - before;
        self.transform = Some(transform);
        let batch = batch.map_err(Error::refused)?;
        (self.left_out)((rows, read.saturating_sub(batch.bytes()) as u64));
        Ok(Some(batch))
    }
}
