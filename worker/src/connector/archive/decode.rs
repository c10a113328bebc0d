//! Decodes Parquet files into row batches. Holds about one batch of decoded values at a time, at
//! most a few thousand rows.

use bytes::Bytes;
use common::code::Code;
use common::limits::BATCH_BYTES;
use common::schema::CellForm;
use common::value::RowBatch;
use parquet::basic::Type;
use parquet::column::reader::ColumnReader;
use parquet::data_type::{ByteArray, FixedLenByteArray};
use parquet::errors::{ParquetError, Result as Parquet};
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::reader::{FileReader, SerializedFileReader};

use super::encode::GROUP_BYTES;
use super::exact::Exact;
use super::layout::{Kept, Layout};
use super::typed::{Shape, Value};
use crate::connector::{Error, Result};

/// Number of rows in the first read, which is used to estimate the row size.
const ROWS_FIRST: usize = 16;
const ROWS_MAX: usize = 8 << 10;

/// The columns to read from a Parquet file and the cell form to return.
pub struct Wanted {
    pub form: CellForm,
    /// Indexes of the columns in the file layout, in output order.
    pub columns: Vec<usize>,
}

/// A decoding failure: an invalid file, or a cell that cannot be converted.
enum Broken {
    File(ParquetError),
    Cell(String),
}

impl From<ParquetError> for Broken {
    fn from(error: ParquetError) -> Broken {
        Broken::File(error)
    }
}

/// Decodes a file and passes each batch to `take`, which returns `false` to stop early. Returns the
/// number of rows read.
pub fn rows(
    layout: &Layout,
    wanted: &Wanted,
    path: &str,
    data: Bytes,
    take: &mut dyn FnMut(RowBatch) -> bool,
) -> Result<u64> {
    read(layout, wanted, data, take).map_err(|broken| match broken {
        Broken::File(error) => {
            let what = format!("cannot read Parquet file {path}: {error}");
            Error::permanent(Code::ArchiveDamaged, what)
        }
        Broken::Cell(why) => {
            let what = format!("table {}: {why}", layout.table);
            Error::permanent(Code::NotRepresentable, what)
        }
    })
}

/// Returns a lower bound on the decoded size of the largest row in a file, in bytes, or 0 if the
/// file is unreadable.
pub fn longest_row(data: &Bytes) -> usize {
    let Ok(file) = SerializedFileReader::new(data.clone()) else {
        return 0;
    };
    let longest = file.metadata().row_groups().iter().map(|group| {
        // Count only byte arrays: a small number can take several times more space than its text
        // form.
        let texts = { group.columns().iter() }.filter(|one| one.column_type() == Type::BYTE_ARRAY);
        let bytes: i64 = texts.map(ColumnChunkMetaData::uncompressed_size).sum();
        let bytes = usize::try_from(bytes).unwrap_or_default();
        let rows = usize::try_from(group.num_rows()).unwrap_or_default();
        // A row group ends with the batch that fills it, so any excess belongs to one large row.
        (bytes / rows.max(1)).max(bytes.saturating_sub(GROUP_BYTES + BATCH_BYTES))
    });
    longest.max().unwrap_or_default()
}

/// Converts a cell of the column at index `place` from its stored form to `form`.
pub fn cell(layout: &Layout, (place, form): (usize, CellForm), text: &[u8]) -> Result<Vec<u8>> {
    let (kept, mut cell) = (&layout.columns[place], Vec::new());
    let turned = untyped(kept, (layout.form, form), text, &mut cell);
    turned.map(|()| cell).map_err(|why| {
        let what = format!("table {}: column {} {why}", layout.table, kept.name);
        Error::permanent(Code::NotRepresentable, what)
    })
}

fn read(
    layout: &Layout,
    wanted: &Wanted,
    data: Bytes,
    take: &mut dyn FnMut(RowBatch) -> bool,
) -> std::result::Result<u64, Broken> {
    let file = SerializedFileReader::new(data)?;
    let (mut rows, mut at_a_time) = (0, ROWS_FIRST);
    // The last chunk of a row group may be one huge row. To limit peak memory, assemble it after
    // dropping the column readers (and, for the last group, the file), and pass it on after its
    // pages are freed.
    let mut last: Option<Chunk> = None;
    for group in 0..file.num_row_groups() {
        if let Some(last) = last.take()
            && !take(last.into_batch(layout, wanted)?)
        {
            return Ok(rows);
        }
        let group = file.get_row_group(group)?;
        if group.num_columns() != layout.columns.len() + 1 {
            let what = "the number of columns does not match the table definition";
            return Err(ParquetError::General(what.to_owned()).into());
        }
        // The row group metadata reveals large rows before any is read.
        let (bytes, count) = (
            group.metadata().total_byte_size(),
            group.metadata().num_rows(),
        );
        let each = usize::try_from(bytes / count.max(1)).unwrap_or_default();
        at_a_time = at_a_time.min(BATCH_BYTES / each.max(1)).max(1);
        let places = wanted.columns.iter().copied().chain([layout.columns.len()]);
        let readers = places.map(|place| group.get_column_reader(place));
        let mut readers = readers.collect::<Parquet<Vec<ColumnReader>>>()?;
        let mut chunk = Chunk {
            columns: readers.iter().map(Column::new).collect(),
            rows: 0,
        };
        let end = rows + count.unsigned_abs();
        while chunk.fill(&mut readers, at_a_time)? {
            rows += chunk.rows as u64;
            if rows >= end {
                last = Some(chunk);
                break;
            }
            let batch = chunk.batch(layout, wanted)?;
            let each = (batch.bytes() / chunk.rows).max(1);
            at_a_time = (BATCH_BYTES / each).clamp(1, ROWS_MAX);
            if !take(batch) {
                return Ok(rows);
            }
        }
    }
    drop(file);
    if let Some(last) = last {
        take(last.into_batch(layout, wanted)?);
    }
    Ok(rows)
}

/// A run of decoded values for each requested column, followed by the `_exact` column.
struct Chunk {
    columns: Vec<Column>,
    rows: usize,
}

impl Chunk {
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

    fn batch(&mut self, layout: &Layout, wanted: &Wanted) -> std::result::Result<RowBatch, Broken> {
        let (columns, exact) = self.columns.split_at_mut(wanted.columns.len());
        assemble(layout, wanted, columns, &mut exact[0], self.rows)
    }

    fn into_batch(
        mut self,
        layout: &Layout,
        wanted: &Wanted,
    ) -> std::result::Result<RowBatch, Broken> {
        self.batch(layout, wanted)
    }
}

/// Assembles a row batch from column buffers.
fn assemble(
    layout: &Layout,
    wanted: &Wanted,
    columns: &mut [Column],
    exact: &mut Column,
    rows: usize,
) -> std::result::Result<RowBatch, Broken> {
    let mut batch = RowBatch::new(columns.len());
    let mut canonical = Vec::new();
    for _ in 0..rows {
        let odd = match exact.next() {
            Some(Value::Bytes(text)) => {
                let damaged = || ParquetError::General("the _exact column holds a value that is not a JSON object".to_owned());
                Some(Exact::read(text).ok_or_else(damaged)?)
            }
            _ => None,
        };
        for (column, place) in columns.iter_mut().zip(&wanted.columns) {
            let kept = &layout.columns[*place];
            let mut turned = Ok(());
            match (column.next(), &odd) {
                (Some(value), _) => batch.push_with(|cell| {
                    turned = typed(kept, wanted.form, value, &mut canonical, cell);
                }),
                (None, Some(odd)) => match odd.cell(&kept.name) {
                    Some(text) => batch.push_with(|cell| {
                        turned = untyped(kept, (layout.form, wanted.form), &text, cell);
                    }),
                    None => batch.push_null(),
                },
                (None, None) => batch.push_null(),
            }
            turned.map_err(|why| Broken::Cell(format!("column {} {why}", kept.name)))?;
        }
        if columns.is_empty() {
            batch.push_bare_row();
        }
    }
    Ok(batch)
}

/// Formats a Parquet value in the requested form and appends it to `cell`.
#[inline(always)]
fn typed(
    kept: &Kept,
    form: CellForm,
    value: Value<'_>,
    canonical: &mut Vec<u8>,
    cell: &mut Vec<u8>,
) -> std::result::Result<(), String> {
    if kept.is_plain || form == CellForm::Canonical {
        return kept.shape.print(kept.style, value, cell);
    }
    if let (Shape::Text | Shape::Json | Shape::Bytes, Value::Bytes(as_it_is)) =
        (&kept.shape, &value)
    {
        return kept.spelling.native(as_it_is, cell);
    }
    canonical.clear();
    kept.shape.print(kept.style, value, canonical)?;
    kept.spelling.native(canonical, cell)
}

/// Converts `text` from the first of `forms` to the second and appends it to `cell`.
fn untyped(
    kept: &Kept,
    forms: (CellForm, CellForm),
    text: &[u8],
    cell: &mut Vec<u8>,
) -> std::result::Result<(), String> {
    match forms {
        (CellForm::Native, CellForm::Canonical) => kept.spelling.canonical(text, cell),
        (CellForm::Canonical, CellForm::Native) => kept.spelling.native(text, cell),
        _ => {
            cell.extend_from_slice(text);
            Ok(())
        }
    }
}

/// Buffered values of one Parquet column, with a read cursor.
struct Column {
    /// Parquet definition levels: 1 for a value, 0 for NULL.
    levels: Vec<i16>,
    held: Held,
    row: usize,
    value: usize,
}

enum Held {
    Bool(Vec<bool>),
    Int32(Vec<i32>),
    Int64(Vec<i64>),
    Float(Vec<f32>),
    Double(Vec<f64>),
    Bytes(Vec<ByteArray>),
    Fixed(Vec<FixedLenByteArray>),
}

impl Column {
    fn new(reader: &ColumnReader) -> Column {
        use ColumnReader as R;
        let held = match reader {
            R::BoolColumnReader(_) => Held::Bool(Vec::new()),
            R::Int32ColumnReader(_) => Held::Int32(Vec::new()),
            R::Int64ColumnReader(_) => Held::Int64(Vec::new()),
            R::FloatColumnReader(_) => Held::Float(Vec::new()),
            R::DoubleColumnReader(_) => Held::Double(Vec::new()),
            R::FixedLenByteArrayColumnReader(_) => Held::Fixed(Vec::new()),
            R::ByteArrayColumnReader(_) | R::Int96ColumnReader(_) => Held::Bytes(Vec::new()),
        };
        Column {
            levels: Vec::new(),
            held,
            row: 0,
            value: 0,
        }
    }

    /// Replaces the buffered rows with the next ones and returns their count.
    fn fill(&mut self, reader: &mut ColumnReader, rows: usize) -> Parquet<usize> {
        use ColumnReader as R;
        self.levels.clear();
        (self.row, self.value) = (0, 0);
        let levels = Some(&mut self.levels);
        let (found, _, _) = match (reader, &mut self.held) {
            (R::BoolColumnReader(reader), Held::Bool(values)) => {
                values.clear();
                reader.read_records(rows, levels, None, values)?
            }
            (R::Int32ColumnReader(reader), Held::Int32(values)) => {
                values.clear();
                reader.read_records(rows, levels, None, values)?
            }
            (R::Int64ColumnReader(reader), Held::Int64(values)) => {
                values.clear();
                reader.read_records(rows, levels, None, values)?
            }
            (R::FloatColumnReader(reader), Held::Float(values)) => {
                values.clear();
                reader.read_records(rows, levels, None, values)?
            }
            (R::DoubleColumnReader(reader), Held::Double(values)) => {
                values.clear();
                reader.read_records(rows, levels, None, values)?
            }
            (R::ByteArrayColumnReader(reader), Held::Bytes(values)) => {
                values.clear();
                reader.read_records(rows, levels, None, values)?
            }
            (R::FixedLenByteArrayColumnReader(reader), Held::Fixed(values)) => {
                values.clear();
                reader.read_records(rows, levels, None, values)?
            }
            _ => return Err(ParquetError::General("the deprecated INT96 type is not supported".to_owned())),
        };
        Ok(found)
    }

    /// Returns the value of the next row, or `None` for NULL.
    #[inline(always)]
    fn next(&mut self) -> Option<Value<'_>> {
        let level = self.levels.get(self.row).copied();
        self.row += 1;
        if level != Some(1) {
            return None;
        }
        let at = self.value;
        self.value += 1;
        Some(match &self.held {
            Held::Bool(values) => Value::Bool(*values.get(at)?),
            Held::Int32(values) => Value::Int32(*values.get(at)?),
            Held::Int64(values) => Value::Int64(*values.get(at)?),
            Held::Float(values) => Value::Float(*values.get(at)?),
            Held::Double(values) => Value::Double(*values.get(at)?),
            Held::Bytes(values) => Value::Bytes(values.get(at)?.data()),
            Held::Fixed(values) => Value::Fixed(values.get(at)?.data().try_into().ok()?),
        })
    }
}
