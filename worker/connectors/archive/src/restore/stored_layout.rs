//! Decodes files that may precede schema changes of their table, as rows of the restored definition.

use bytes::Bytes;
use common::base::error_code::Code;
use common::cdc::row_projection::{CellSource, RowProjection};
use common::row::batch::RowBatch;
use common::schema::difference::ColumnOrigin;
use common::schema::{CellForm, Engine, SchemaObject, TableSchema};
use connector_base::{Error, Result};

use crate::parquet_file::decode::{self, ParquetProjection};
use crate::parquet_file::schema_and_writer_settings::ParquetLayout;
use crate::store::schema_file::{ArchivedTable, BackupSchema};
use crate::store::schema_timeline::EarlierDefinition;

/// [`ParquetLayout::new`] or [`ParquetLayout::for_changes`].
type LayoutBuilder = fn(&TableSchema, CellForm, Engine, &[SchemaObject]) -> Result<ParquetLayout>;

/// The layout of some files, and its relation to the restored definition.
pub(crate) struct StoredLayout {
    pub(crate) restored: ParquetLayout,
    /// If the files have another layout, that layout and the source of each restored column.
    earlier: Option<(ParquetLayout, Vec<CellSource>)>,
}

impl StoredLayout {
    /// `alterations` leads from `table` back to the definition with which the files were written.
    pub(crate) fn new(
        schema: &BackupSchema,
        table: &ArchivedTable,
        alterations: &[EarlierDefinition],
        build: LayoutBuilder,
    ) -> Result<Self> {
        let restored = build(&table.schema, table.form, schema.engine, &schema.objects)?;
        let Some(first) = alterations.last() else {
            return Ok(Self {
                restored,
                earlier: None,
            });
        };
        let leading = restored.columns.len() - table.schema.columns.len();
        let mut sources = Vec::from_iter((0..leading).map(CellSource::Input));
        for column in &table.schema.columns {
            sources.push(
                trace_column(&column.name, alterations, leading).ok_or_else(|| {
                    let what = format!(
                        "the backup does not record the origin of column {}.{}",
                        restored.table, column.name
                    );
                    Error::permanent(Code::ArchiveDamaged, what)
                })?,
            );
        }
        let stored = build(&first.table, table.form, schema.engine, &schema.objects)?;
        Ok(Self {
            restored,
            earlier: Some((stored, sources)),
        })
    }

    /// Returns the name that each restored column has in the files; empty if they lack the column.
    pub(crate) fn stored_names(&self) -> Vec<String> {
        let Some((stored, sources)) = &self.earlier else {
            return Vec::from_iter(
                self.restored
                    .columns
                    .iter()
                    .map(|column| column.name.clone()),
            );
        };
        Vec::from_iter(sources.iter().map(|source| match source {
            CellSource::Input(index) => stored.columns[*index].name.clone(),
            _ => String::new(),
        }))
    }

    /// Like [`decode::decode_file`], for a projection of the restored layout.
    pub(crate) fn decode(
        &self,
        projection: &ParquetProjection,
        path: &str,
        data: Bytes,
        take: &mut dyn FnMut(RowBatch) -> bool,
    ) -> Result<u64> {
        let Some((stored, sources)) = &self.earlier else {
            return decode::decode_file(&self.restored, projection, path, data, take);
        };
        let (form, mut columns, mut outputs) = (projection.form, Vec::new(), Vec::new());
        for index in &projection.columns {
            outputs.push(match &sources[*index] {
                CellSource::Input(column) => {
                    columns.push(*column);
                    CellSource::Input(columns.len() - 1)
                }
                CellSource::Constant(Some(cell)) => CellSource::Constant(Some(
                    decode::convert_cell(&self.restored, (*index, form), cell)?,
                )),
                null => null.clone(),
            });
        }
        let (read, outputs) = (
            ParquetProjection { form, columns },
            RowProjection::new(outputs),
        );
        decode::decode_file(stored, &read, path, data, &mut |batch| {
            take(outputs.project_rows(&batch))
        })
    }
}

/// Finds the column `name` in the oldest definition, whose files have `leading` metadata columns.
fn trace_column(
    name: &str,
    alterations: &[EarlierDefinition],
    leading: usize,
) -> Option<CellSource> {
    let mut name = name;
    for alteration in alterations {
        match alteration.origins.get(name)? {
            ColumnOrigin::Kept(earlier) => name = earlier,
            ColumnOrigin::Added(backfill) => return CellSource::from_backfill(backfill),
        }
    }
    let position = alterations
        .last()?
        .table
        .columns
        .iter()
        .position(|column| column.name == name)?;
    Some(CellSource::Input(leading + position))
}
