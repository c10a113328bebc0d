//! Encodes row batches as Parquet files. All columns of a row group are encoded together, batch by
//! batch, so only one group is in progress at a time. A file ends at a row group boundary when it
//! approaches the size limit.

use std::sync::Arc;

use bytes::Bytes;
use common::code::Code;
use common::limits::BATCH_BYTES;
use common::schema::CellForm;
use common::value::RowBatch;
use parquet::column::writer::{ColumnCloseResult, ColumnWriter, get_column_writer};
use parquet::data_type::{ByteArray, FixedLenByteArray};
use parquet::errors::{ParquetError, Result as Parquet};
use parquet::file::writer::{SerializedFileWriter, SerializedPageWriter, TrackedWrite};

use super::exact::Exact;
use super::layout::{self, Kept, Layout};
use super::threads;
use super::typed::{Shape, Value};
use crate::connector::{Error, Result};

/// Target uncompressed size of a row group, which bounds the memory use of readers and writers.
pub const GROUP_BYTES: usize = 8 << 20;
/// Target maximum size of a file, which stays in memory until it is stored. An oversized row group
/// can exceed it.
const FILE_BYTES: usize = 16 << 20;
/// Average row size from which row groups and files shrink by the factor `LONG_ROWS_SHARE`. Large
/// rows gain nothing from grouping, and encoding holds several copies of each.
const LONG_ROW_BYTES: usize = 32 << 10;
const LONG_ROWS_SHARE: usize = 4;
/// Batch size above which the encoder assumes a huge row and minimizes copies in memory.
const HUGE_BYTES: usize = 8 << 20;
/// Space reserved for the Parquet footer, sufficient for most tables.
const FOOTER_BYTES: usize = 64 << 10;
/// Size of a `FIXED_LEN_BYTE_ARRAY` value.
const FIXED_BYTES: usize = 16;

/// An encoded Parquet file in memory.
pub struct File {
    pub data: Bytes,
    pub rows: u64,
    /// Number of cells stored in the `_exact` column.
    pub exact: u64,
}

/// Encodes `first` and further batches from `more` into one file. Stops when `more` returns `None`
/// or the file is full.
pub fn file(
    layout: &Arc<Layout>,
    first: RowBatch,
    more: &mut dyn FnMut() -> Option<RowBatch>,
) -> Result<File> {
    write(layout, first, more).map_err(|error| {
        let table = &layout.table;
        let what = format!("cannot encode table {table} as Parquet: {error}");
        Error::permanent(Code::Internal, what)
    })
}

fn write(
    layout: &Arc<Layout>,
    first: RowBatch,
    more: &mut dyn FnMut() -> Option<RowBatch>,
) -> Parquet<File> {
    let properties = layout.properties.clone();
    let mut open = Open {
        file: SerializedFileWriter::new(Vec::new(), layout.root.clone(), properties)?,
        rows: 0,
        exact: 0,
    };
    let weight = |batch: &RowBatch| {
        // Count one bit per cell, so that NULLs also add to the size.
        batch.bytes() + batch.rows() * layout.schema.num_columns() / 8
    };
    let mut next = Some(first);
    while let Some(first) = next.take() {
        let mut bytes = weight(&first);
        let is_long = bytes >= first.rows() * LONG_ROW_BYTES;
        let share = if is_long { LONG_ROWS_SHARE } else { 1 };
        let mut batches = vec![first];
        while bytes < GROUP_BYTES / share
            && let Some(batch) = more()
        {
            bytes += weight(&batch);
            batches.push(batch);
        }
        let layout = Arc::clone(layout);
        let before = open.file.bytes_written();
        let added = threads::run(move || open.add(&layout, batches));
        let broken = || ParquetError::General("a Parquet encoder thread panicked or is unavailable".to_owned());
        open = added.ok_or_else(broken)??;
        let written = open.file.bytes_written();
        // Assume that the next row group is about as large as this one.
        if written + (written - before) <= FILE_BYTES / share {
            next = more();
        }
    }
    Ok(File {
        data: Bytes::from(open.file.into_inner()?),
        rows: open.rows,
        exact: open.exact,
    })
}

/// A Parquet file under construction.
struct Open {
    file: SerializedFileWriter<Vec<u8>>,
    rows: u64,
    exact: u64,
}

impl Open {
    /// Adds a row group.
    fn add(mut self, layout: &Layout, batches: Vec<RowBatch>) -> Parquet<Open> {
        let columns = layout.schema.num_columns();
        let properties = if batches.iter().any(|batch| batch.bytes() > HUGE_BYTES) {
            layout::frugal()?
        } else {
            layout.properties.clone()
        };
        let mut sinks: Vec<TrackedWrite<Vec<u8>>> = (0..columns)
            .map(|_| TrackedWrite::new(Vec::new()))
            .collect();
        let mut writers: Vec<ColumnWriter<'_>> = Vec::with_capacity(columns);
        for (at, sink) in sinks.iter_mut().enumerate() {
            let pages = Box::new(SerializedPageWriter::new(sink));
            let column = layout.schema.column(at);
            writers.push(get_column_writer(column, properties.clone(), pages));
        }
        let mut filling = Filling::new(layout);
        for batch in batches {
            self.rows += batch.rows() as u64;
            filling.take(layout, &batch);
            drop(batch);
            for (buffer, writer) in filling.columns.iter_mut().zip(&mut writers) {
                buffer.flush(writer)?;
            }
        }
        self.exact += filling.exact;
        let closed = writers.into_iter().map(ColumnWriter::close);
        let closed: Parquet<Vec<ColumnCloseResult>> = closed.collect();
        let bytes: usize = sinks.iter().map(TrackedWrite::bytes_written).sum();
        // Reserve once: the allocator would retain the intermediate buffers of incremental growth.
        self.file.inner_mut().reserve(bytes + FOOTER_BYTES);
        let mut group = self.file.next_row_group()?;
        for (sink, closed) in sinks.into_iter().zip(closed?) {
            group.append_column(&Bytes::from(sink.into_inner()?), closed)?;
        }
        group.close()?;
        Ok(self)
    }
}

/// Values of one batch, column by column.
struct Filling {
    /// One buffer per table column, followed by one for `_exact`.
    columns: Vec<Buffer>,
    exact: u64,
}

/// Values of one column that await encoding. The definition level is 1 for a value and 0 for NULL.
struct Buffer {
    levels: Vec<i16>,
    values: Values,
}

enum Values {
    Bool(Vec<bool>),
    Int32(Vec<i32>),
    Int64(Vec<i64>),
    Float(Vec<f32>),
    Double(Vec<f64>),
    /// The concatenated values and the end offset of each.
    Bytes(Vec<u8>, Vec<usize>),
    Fixed(Vec<u8>),
}

/// Reusable scratch buffers for cell conversion.
#[derive(Default)]
struct Spare {
    canonical: Vec<u8>,
    text: Vec<u8>,
    back: Vec<u8>,
}

impl Filling {
    fn new(layout: &Layout) -> Filling {
        let shapes = layout.columns.iter().map(|column| &column.shape);
        Filling {
            columns: shapes.chain([&Shape::Json]).map(Buffer::new).collect(),
            exact: 0,
        }
    }

    fn take(&mut self, layout: &Layout, batch: &RowBatch) {
        let (mut spare, mut odd) = (Spare::default(), Exact::default());
        let native = layout.form == CellForm::Native;
        let mut cells = batch.cells();
        let Some((last, columns)) = self.columns.split_last_mut() else {
            return;
        };
        for _ in 0..batch.rows() {
            for (column, buffer) in layout.columns.iter().zip(columns.iter_mut()) {
                let Some(cell) = cells.next().flatten() else {
                    buffer.levels.push(0);
                    continue;
                };
                if !buffer.take(column, native, cell, &mut spare) {
                    buffer.levels.push(0);
                    odd.insert(&column.name, cell);
                    self.exact += 1;
                }
            }
            if odd.is_empty() {
                last.levels.push(0);
                continue;
            }
            spare.text.clear();
            odd.write(&mut spare.text);
            last.push(Value::Bytes(&spare.text));
        }
    }
}

impl Buffer {
    fn new(shape: &Shape) -> Buffer {
        let values = match shape {
            Shape::Bool => Values::Bool(Vec::new()),
            Shape::Int { bits: 64, .. } | Shape::Moment { .. } => Values::Int64(Vec::new()),
            Shape::Int { .. } | Shape::Date | Shape::Year => Values::Int32(Vec::new()),
            Shape::Decimal { precision, .. } => match precision {
                1..=9 => Values::Int32(Vec::new()),
                10..=18 => Values::Int64(Vec::new()),
                _ => Values::Fixed(Vec::new()),
            },
            Shape::Float32 => Values::Float(Vec::new()),
            Shape::Float64 => Values::Double(Vec::new()),
            Shape::Text
            | Shape::Json
            | Shape::Bytes
            | Shape::Bits { .. }
            | Shape::Dynamic
            | Shape::Time { .. }
            | Shape::Uuid => Values::Bytes(Vec::new(), Vec::new()),
        };
        Buffer {
            levels: Vec::new(),
            values,
        }
    }

    /// Appends `cell` if it converts to the column's Parquet type and back without change. Returns
    /// `false` otherwise.
    fn take(&mut self, column: &Kept, native: bool, cell: &[u8], spare: &mut Spare) -> bool {
        let Spare {
            canonical,
            text,
            back,
        } = spare;
        let (spelling, style) = (&column.spelling, column.style);
        if !native || column.is_plain || spelling.is_same(cell) {
            return match column.shape.read(style, cell, text) {
                Some(value) => self.push(value),
                None => false,
            };
        }
        if let (Shape::Bytes | Shape::Text, Values::Bytes(bytes, ends)) =
            (&column.shape, &mut self.values)
            && spelling.unpack(cell, bytes)
        {
            ends.push(bytes.len());
            self.levels.push(1);
            return true;
        }
        canonical.clear();
        if spelling.canonical(cell, canonical).is_err() {
            return false;
        }
        back.clear();
        if spelling.native(canonical, back).is_err() || back.as_slice() != cell {
            return false;
        }
        if back.len() > HUGE_BYTES {
            *back = Vec::new();
        }
        match column.shape.read(style, canonical, text) {
            Some(value) => self.push(value),
            None => false,
        }
    }

    /// Appends `value`, or returns `false` if its type does not match the column.
    #[inline(always)]
    fn push(&mut self, value: Value<'_>) -> bool {
        match (&mut self.values, value) {
            (Values::Bool(values), Value::Bool(value)) => values.push(value),
            (Values::Int32(values), Value::Int32(value)) => values.push(value),
            (Values::Int64(values), Value::Int64(value)) => values.push(value),
            (Values::Float(values), Value::Float(value)) => values.push(value),
            (Values::Double(values), Value::Double(value)) => values.push(value),
            (Values::Fixed(values), Value::Fixed(value)) => {
                values.extend_from_slice(&value);
            }
            (Values::Bytes(bytes, ends), Value::Bytes(value)) => {
                bytes.extend_from_slice(value);
                ends.push(bytes.len());
            }
            _ => return false,
        }
        self.levels.push(1);
        true
    }

    fn flush(&mut self, writer: &mut ColumnWriter<'_>) -> Parquet<()> {
        use ColumnWriter as W;
        let levels = Some(self.levels.as_slice());
        match (&mut self.values, writer) {
            (Values::Bool(values), W::BoolColumnWriter(to)) => {
                to.write_batch(values, levels, None)?;
                values.clear();
            }
            (Values::Int32(values), W::Int32ColumnWriter(to)) => {
                to.write_batch(values, levels, None)?;
                values.clear();
            }
            (Values::Int64(values), W::Int64ColumnWriter(to)) => {
                to.write_batch(values, levels, None)?;
                values.clear();
            }
            (Values::Float(values), W::FloatColumnWriter(to)) => {
                to.write_batch(values, levels, None)?;
                values.clear();
            }
            (Values::Double(values), W::DoubleColumnWriter(to)) => {
                to.write_batch(values, levels, None)?;
                values.clear();
            }
            (Values::Fixed(bytes), W::FixedLenByteArrayColumnWriter(to)) => {
                let bytes = taken(bytes);
                let value = |start: usize| {
                    let value = bytes.slice(start..start + FIXED_BYTES);
                    FixedLenByteArray::from(ByteArray::from(value))
                };
                let starts = (0..bytes.len()).step_by(FIXED_BYTES);
                let values: Vec<FixedLenByteArray> = starts.map(value).collect();
                to.write_batch(&values, levels, None)?;
            }
            (Values::Bytes(bytes, ends), W::ByteArrayColumnWriter(to)) => {
                let bytes = taken(bytes);
                let mut start = 0;
                let value =
                    |end| ByteArray::from(bytes.slice(std::mem::replace(&mut start, end)..end));
                let values: Vec<ByteArray> = ends.drain(..).map(value).collect();
                to.write_batch(&values, levels, None)?;
            }
            _ => {
                let what = "the column buffer and the Parquet column have different types";
                return Err(ParquetError::General(what.to_owned()));
            }
        }
        self.levels.clear();
        Ok(())
    }
}

/// Takes the buffer's contents so that values can be sliced from them without copying. Leaves an
/// empty buffer of similar capacity, at most `BATCH_BYTES`.
fn taken(gathered: &mut Vec<u8>) -> Bytes {
    let room = Vec::with_capacity(gathered.len().min(BATCH_BYTES));
    Bytes::from(std::mem::replace(gathered, room))
}
