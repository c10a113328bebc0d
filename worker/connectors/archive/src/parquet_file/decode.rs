//! Decodes Parquet files into row batches. Holds about one batch of decoded values at a time, at
//! most a few thousand rows.

use bytes::Bytes;
use common::base::error_code::Code;
use common::base::limits::BATCH_BYTES;
use common::row::batch::RowBatch;
use common::schema::CellForm;
use connector_base::{Error, Result};
use parquet::basic::Type;
use parquet::column::reader::ColumnReader;
use parquet::data_type::{ByteArray, FixedLenByteArray};
use parquet::errors::{ParquetError, Result as Parquet};
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::reader::{FileReader, SerializedFileReader};

use super::encode::ROW_GROUP_BYTES;
use super::schema_and_writer_settings::{ParquetColumn, ParquetLayout};
use super::unrepresentable_values::ExactCells;
use super::value_conversion::{ParquetCodec, ParquetValue};

/// Number of rows in the first read, which is used to estimate the row size.
const FIRST_READ_ROWS: usize = 16;
const READ_ROWS_MAX: usize = 8 << 10;

/// The columns to read from a Parquet file and the cell form to return.
pub(crate) struct ParquetProjection {
    pub form: CellForm,
    /// Indexes of the columns in the file layout, in output order.
    pub columns: Vec<usize>,
}

/// A decoding failure: an invalid file, or a cell that cannot be converted.
enum ParquetDecodeError {
    File(ParquetError),
    Cell(String),
}

impl From<ParquetError> for ParquetDecodeError {
    fn from(error: ParquetError) -> ParquetDecodeError {
        ParquetDecodeError::File(error)
    }
}

/// Decodes a file and passes each batch to `take`, which returns `false` to stop early. Returns the
/// number of rows read.
pub(crate) fn decode_file(
    layout: &ParquetLayout,
    projection: &ParquetProjection,
    path: &str,
    data: Bytes,
    take: &mut dyn FnMut(RowBatch) -> bool,
) -> Result<u64> {
    read_row_groups(layout, projection, data, take).map_err(|broken| match broken {
        ParquetDecodeError::File(error) => {
            let what = format!("cannot read Parquet file {path}: {error}");
            Error::permanent(Code::ArchiveDamaged, what)
        }
        ParquetDecodeError::Cell(why) => {
            let what = format!("table {}: {why}", layout.table);
            Error::permanent(Code::NotRepresentable, what)
        }
    })
}

/// Returns a lower bound on the decoded size of the largest row in a file, in bytes, or 0 if the
/// file is unreadable.
pub(crate) fn estimate_largest_row(data: &Bytes) -> usize {
    let Ok(file) = SerializedFileReader::new(data.clone()) else {
        return 0;
    };
    let longest = file.metadata().row_groups().iter().map(|group| {
        // Count only byte arrays: a small number can take several times more space than its text
        // form.
        let texts =
            { group.columns().iter() }.filter(|column| column.column_type() == Type::BYTE_ARRAY);
        let bytes: i64 = texts.map(ColumnChunkMetaData::uncompressed_size).sum();
        let bytes = usize::try_from(bytes).unwrap_or_default();
        let rows = usize::try_from(group.num_rows()).unwrap_or_default();
        // A row group ends with the batch that fills it, so any excess belongs to one large row.
        (bytes / rows.max(1)).max(bytes.saturating_sub(ROW_GROUP_BYTES + BATCH_BYTES))
    });
    longest.max().unwrap_or_default()
}

/// Converts a cell of the column at index `index` from its stored form to `form`.
pub(crate) fn convert_cell(
    layout: &ParquetLayout,
    (index, form): (usize, CellForm),
    text: &[u8],
) -> Result<Vec<u8>> {
    let (column, mut cell) = (&layout.columns[index], Vec::new());
    let converted = append_raw_cell(column, (layout.form, form), text, &mut cell);
    converted.map(|()| cell).map_err(|why| {
        let what = format!("table {}: column {} {why}", layout.table, column.name);
        Error::permanent(Code::NotRepresentable, what)
    })
}

fn read_row_groups(
    layout: &ParquetLayout,
    projection: &ParquetProjection,
    data: Bytes,
    take: &mut dyn FnMut(RowBatch) -> bool,
) -> std::result::Result<u64, ParquetDecodeError> {
    let file = SerializedFileReader::new(data)?;
    let (mut rows, mut chunk_rows) = (0, FIRST_READ_ROWS);
    // The last chunk of a row group may be one huge row. To limit peak memory, assemble it after
    // dropping the column readers (and, for the last group, the file), and pass it on after its
    // pages are freed.
    let mut last: Option<DecodedColumns> = None;
    for group in 0..file.num_row_groups() {
        if let Some(last) = last.take()
            && !take(last.into_batch(layout, projection)?)
        {
            return Ok(rows);
        }
        let group = file.get_row_group(group)?;
        if group.num_columns() != layout.columns.len() + 1 {
            let what = format!(
                "the number of columns is {}, expected {}",
                group.num_columns(),
                layout.columns.len() + 1
            );
            return Err(ParquetError::General(what).into());
        }
        // The row group metadata reveals large rows before any is read.
        let (bytes, count) = (
            group.metadata().total_byte_size(),
            group.metadata().num_rows(),
        );
        let row_bytes = usize::try_from(bytes / count.max(1)).unwrap_or_default();
        chunk_rows = chunk_rows.min(BATCH_BYTES / row_bytes.max(1)).max(1);
        let indexes = projection
            .columns
            .iter()
            .copied()
            .chain([layout.columns.len()]);
        let readers = indexes.map(|index| group.get_column_reader(index));
        let mut readers = readers.collect::<Parquet<Vec<ColumnReader>>>()?;
        let mut chunk = DecodedColumns {
            columns: readers.iter().map(ColumnReadBuffer::new).collect(),
            rows: 0,
        };
        let end = rows + count.unsigned_abs();
        while chunk.fill(&mut readers, chunk_rows)? {
            rows += chunk.rows as u64;
            if rows >= end {
                last = Some(chunk);
                break;
            }
            let batch = chunk.build_batch(layout, projection)?;
            let row_bytes = (batch.bytes() / chunk.rows).max(1);
            chunk_rows = (BATCH_BYTES / row_bytes).clamp(1, READ_ROWS_MAX);
            if !take(batch) {
                return Ok(rows);
            }
        }
    }
    drop(file);
    if let Some(last) = last {
        take(last.into_batch(layout, projection)?);
    }
    Ok(rows)
}

/// A run of decoded values for each requested column, followed by the `_exact` column.
struct DecodedColumns {
    columns: Vec<ColumnReadBuffer>,
    rows: usize,
}

impl DecodedColumns {
    /// Replaces the buffered rows with the next ones. Returns `false` at the end of the row group.
    fn fill(&mut self, readers: &mut [ColumnReader], rows: usize) -> Parquet<bool> {
        let mut found = None;
        for (column, reader) in self.columns.iter_mut().zip(readers) {
            let rows = column.fill(reader, rows)?;
            if *found.get_or_insert(rows) != rows {
                let what = "the columns have different row counts";
                return Err(ParquetError::General(what.to_owned()));
            }
        }
        self.rows = found.unwrap_or_default();
        Ok(self.rows > 0)
    }

    fn build_batch(
        &mut self,
        layout: &ParquetLayout,
        projection: &ParquetProjection,
    ) -> std::result::Result<RowBatch, ParquetDecodeError> {
        let (columns, exact) = self.columns.split_at_mut(projection.columns.len());
        assemble_rows(layout, projection, columns, &mut exact[0], self.rows)
    }

    fn into_batch(
        mut self,
        layout: &ParquetLayout,
        projection: &ParquetProjection,
    ) -> std::result::Result<RowBatch, ParquetDecodeError> {
        self.build_batch(layout, projection)
    }
}

/// Assembles a row batch from column buffers.
fn assemble_rows(
    layout: &ParquetLayout,
    projection: &ParquetProjection,
    columns: &mut [ColumnReadBuffer],
    exact: &mut ColumnReadBuffer,
    rows: usize,
) -> std::result::Result<RowBatch, ParquetDecodeError> {
    let mut batch = RowBatch::new(columns.len());
    let mut canonical = Vec::new();
    for _ in 0..rows {
        let raw_cells = match exact.next() {
            Some(ParquetValue::Bytes(text)) => {
                let damaged = || {
                    ParquetError::General(
                        "the _exact column holds a value that is not a JSON object".to_owned(),
                    )
                };
                Some(ExactCells::parse(text).ok_or_else(damaged)?)
            }
            _ => None,
        };
        for (column, index) in columns.iter_mut().zip(&projection.columns) {
            let stored = &layout.columns[*index];
            let mut result = Ok(());
            match (column.next(), &raw_cells) {
                (Some(value), _) => batch.push_with(|cell| {
                    result =
                        append_typed_value(stored, projection.form, value, &mut canonical, cell);
                }),
                (None, Some(raw_cells)) => match raw_cells.cell(&stored.name) {
                    Some(text) => batch.push_with(|cell| {
                        result =
                            append_raw_cell(stored, (layout.form, projection.form), &text, cell);
                    }),
                    None => batch.push_null(),
                },
                (None, None) => batch.push_null(),
            }
            result
                .map_err(|why| ParquetDecodeError::Cell(format!("column {} {why}", stored.name)))?;
        }
        if columns.is_empty() {
            batch.push_bare_row();
        }
    }
    Ok(batch)
}

/// Formats a Parquet value in the requested form and appends it to `cell`.
#[inline(always)]
fn append_typed_value(
    column: &ParquetColumn,
    form: CellForm,
    value: ParquetValue<'_>,
    canonical: &mut Vec<u8>,
    cell: &mut Vec<u8>,
) -> std::result::Result<(), String> {
    if column.is_plain || form == CellForm::Canonical {
        return column.codec.format_value(column.style, value, cell);
    }
    if let (
        ParquetCodec::Text | ParquetCodec::Json | ParquetCodec::Bytes,
        ParquetValue::Bytes(bytes),
    ) = (&column.codec, &value)
    {
        return column.value_format.write_native(bytes, cell);
    }
    canonical.clear();
    column.codec.format_value(column.style, value, canonical)?;
    column.value_format.write_native(canonical, cell)
}

/// Appends `text` to `cell`, converted between the native and the canonical text format if the two
/// `forms` (stored, requested) differ.
fn append_raw_cell(
    column: &ParquetColumn,
    forms: (CellForm, CellForm),
    text: &[u8],
    cell: &mut Vec<u8>,
) -> std::result::Result<(), String> {
    match forms {
        (CellForm::Native, CellForm::Canonical) => column.value_format.write_canonical(text, cell),
        (CellForm::Canonical, CellForm::Native) => column.value_format.write_native(text, cell),
        _ => {
            cell.extend_from_slice(text);
            Ok(())
        }
    }
}

/// Buffered values of one Parquet column, with a read cursor.
struct ColumnReadBuffer {
    /// Parquet definition levels: 1 for a value, 0 for NULL.
    levels: Vec<i16>,
    values: DecodedValues,
    next_row: usize,
    next_value: usize,
}

enum DecodedValues {
    Bool(Vec<bool>),
    Int32(Vec<i32>),
    Int64(Vec<i64>),
    Float(Vec<f32>),
    Double(Vec<f64>),
    Bytes(Vec<ByteArray>),
    Fixed(Vec<FixedLenByteArray>),
}

impl ColumnReadBuffer {
    fn new(reader: &ColumnReader) -> ColumnReadBuffer {
        use ColumnReader as R;
        let held = match reader {
            R::BoolColumnReader(_) => DecodedValues::Bool(Vec::new()),
            R::Int32ColumnReader(_) => DecodedValues::Int32(Vec::new()),
            R::Int64ColumnReader(_) => DecodedValues::Int64(Vec::new()),
            R::FloatColumnReader(_) => DecodedValues::Float(Vec::new()),
            R::DoubleColumnReader(_) => DecodedValues::Double(Vec::new()),
            R::FixedLenByteArrayColumnReader(_) => DecodedValues::Fixed(Vec::new()),
            R::ByteArrayColumnReader(_) | R::Int96ColumnReader(_) => {
                DecodedValues::Bytes(Vec::new())
            }
        };
        ColumnReadBuffer {
            levels: Vec::new(),
            values: held,
            next_row: 0,
            next_value: 0,
        }
    }

    /// Replaces the buffered rows with the next ones and returns their count.
    fn fill(&mut self, reader: &mut ColumnReader, rows: usize) -> Parquet<usize> {
        use ColumnReader as R;
        self.levels.clear();
        (self.next_row, self.next_value) = (0, 0);
        let levels = Some(&mut self.levels);
        let (found, _, _) = match (reader, &mut self.values) {
            (R::BoolColumnReader(reader), DecodedValues::Bool(values)) => {
                values.clear();
                reader.read_records(rows, levels, None, values)?
            }
            (R::Int32ColumnReader(reader), DecodedValues::Int32(values)) => {
                values.clear();
                reader.read_records(rows, levels, None, values)?
            }
            (R::Int64ColumnReader(reader), DecodedValues::Int64(values)) => {
                values.clear();
                reader.read_records(rows, levels, None, values)?
            }
            (R::FloatColumnReader(reader), DecodedValues::Float(values)) => {
                values.clear();
                reader.read_records(rows, levels, None, values)?
            }
            (R::DoubleColumnReader(reader), DecodedValues::Double(values)) => {
                values.clear();
                reader.read_records(rows, levels, None, values)?
            }
            (R::ByteArrayColumnReader(reader), DecodedValues::Bytes(values)) => {
                values.clear();
                reader.read_records(rows, levels, None, values)?
            }
            (R::FixedLenByteArrayColumnReader(reader), DecodedValues::Fixed(values)) => {
                values.clear();
                reader.read_records(rows, levels, None, values)?
            }
            _ => {
                return Err(ParquetError::General(
                    "the deprecated INT96 type is not supported".to_owned(),
                ));
            }
        };
        Ok(found)
    }

    /// Returns the value of the next row, or `None` for NULL.
    #[inline(always)]
    fn next(&mut self) -> Option<ParquetValue<'_>> {
        let level = self.levels.get(self.next_row).copied();
        self.next_row += 1;
        if level != Some(1) {
            return None;
        }
        let at = self.next_value;
        self.next_value += 1;
        Some(match &self.values {
            DecodedValues::Bool(values) => ParquetValue::Bool(*values.get(at)?),
            DecodedValues::Int32(values) => ParquetValue::Int32(*values.get(at)?),
            DecodedValues::Int64(values) => ParquetValue::Int64(*values.get(at)?),
            DecodedValues::Float(values) => ParquetValue::Float(*values.get(at)?),
            DecodedValues::Double(values) => ParquetValue::Double(*values.get(at)?),
            DecodedValues::Bytes(values) => ParquetValue::Bytes(values.get(at)?.data()),
            DecodedValues::Fixed(values) => {
                ParquetValue::Fixed(values.get(at)?.data().try_into().ok()?)
            }
        })
    }
}
