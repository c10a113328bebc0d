//! Encodes row batches as Parquet files. All columns of a row group are encoded together, batch by
//! batch, so only one group is in progress at a time. A file ends at a row group boundary when it
//! approaches the size limit.

use std::sync::Arc;

use bytes::Bytes;
use common::base::error_code::Code;
use common::base::limits::BATCH_BYTES;
use common::row::batch::RowBatch;
use common::schema::CellForm;
use connector_base::{Error, Result};
use parquet::column::writer::{ColumnCloseResult, ColumnWriter, get_column_writer};
use parquet::data_type::{ByteArray, FixedLenByteArray};
use parquet::errors::{ParquetError, Result as Parquet};
use parquet::file::writer::{SerializedFileWriter, SerializedPageWriter, TrackedWrite};

use super::encoder_pool;
use super::schema_and_writer_settings::{self, ParquetColumn, ParquetLayout};
use super::unrepresentable_values::ExactCells;
use super::value_conversion::{ParquetCodec, ParquetValue};

/// Target uncompressed size of a row group, which bounds the memory use of readers and writers.
pub(crate) const ROW_GROUP_BYTES: usize = 8 << 20;
/// Target maximum size of a file, which stays in memory until it is stored. An oversized row group
/// can exceed it.
const FILE_BYTES: usize = 16 << 20;
/// Average row size from which row groups and files shrink by the factor `LARGE_ROW_DIVISOR`. Large
/// rows gain nothing from grouping, and encoding holds several copies of each.
const LARGE_ROW_BYTES: usize = 32 << 10;
const LARGE_ROW_DIVISOR: usize = 4;
/// Batch size above which the encoder assumes a huge row and minimizes copies in memory.
const HUGE_BATCH_BYTES: usize = 8 << 20;
/// Space reserved for the Parquet footer, sufficient for most tables.
const FOOTER_BYTES: usize = 64 << 10;
/// Size of a `FIXED_LEN_BYTE_ARRAY` value.
const FIXED_BYTES: usize = 16;

/// An encoded Parquet file in memory.
pub(crate) struct EncodedFile {
    pub data: Bytes,
    pub rows: u64,
    /// Number of cells stored in the `_exact` column.
    pub exact_cells: u64,
}

/// Encodes `first` and further batches from `more` into one file. Stops when `more` returns `None`
/// or the file is full.
pub(crate) fn encode_file(
    layout: &Arc<ParquetLayout>,
    first: RowBatch,
    more: &mut dyn FnMut() -> Option<RowBatch>,
) -> Result<EncodedFile> {
    write_row_groups(layout, first, more).map_err(|error| {
        let table = &layout.table;
        let what = format!("cannot encode table {table} as Parquet: {error}");
        Error::permanent(Code::Internal, what)
    })
}

fn write_row_groups(
    layout: &Arc<ParquetLayout>,
    first: RowBatch,
    more: &mut dyn FnMut() -> Option<RowBatch>,
) -> Parquet<EncodedFile> {
    let properties = layout.properties.clone();
    let mut open = ParquetFileBuilder {
        file: SerializedFileWriter::new(Vec::new(), layout.root.clone(), properties)?,
        rows: 0,
        exact_cells: 0,
    };
    let weight = |batch: &RowBatch| {
        // Count one bit per cell, so that NULLs also add to the size.
        batch.bytes() + batch.rows() * layout.schema.num_columns() / 8
    };
    let mut next = Some(first);
    while let Some(first) = next.take() {
        let mut bytes = weight(&first);
        let is_long = bytes >= first.rows() * LARGE_ROW_BYTES;
        let share = if is_long { LARGE_ROW_DIVISOR } else { 1 };
        let mut batches = vec![first];
        while bytes < ROW_GROUP_BYTES / share
            && let Some(batch) = more()
        {
            bytes += weight(&batch);
            batches.push(batch);
        }
        let layout = Arc::clone(layout);
        let before = open.file.bytes_written();
        let added = encoder_pool::run_on_pool(move || open.add_row_group(&layout, batches));
        let broken = || {
            ParquetError::General("a Parquet encoder thread panicked or is unavailable".to_owned())
        };
        open = added.ok_or_else(broken)??;
        let written = open.file.bytes_written();
        // Assume that the next row group is about as large as this one.
        if written + (written - before) <= FILE_BYTES / share {
            next = more();
        }
    }
    Ok(EncodedFile {
        data: Bytes::from(open.file.into_inner()?),
        rows: open.rows,
        exact_cells: open.exact_cells,
    })
}

/// A Parquet file under construction.
struct ParquetFileBuilder {
    file: SerializedFileWriter<Vec<u8>>,
    rows: u64,
    exact_cells: u64,
}

impl ParquetFileBuilder {
    /// Adds a row group.
    fn add_row_group(
        mut self,
        layout: &ParquetLayout,
        batches: Vec<RowBatch>,
    ) -> Parquet<ParquetFileBuilder> {
        let columns = layout.schema.num_columns();
        let properties = if batches.iter().any(|batch| batch.bytes() > HUGE_BATCH_BYTES) {
            schema_and_writer_settings::low_memory_properties()?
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
        let mut filling = ColumnarBatch::new(layout);
        for batch in batches {
            self.rows += batch.rows() as u64;
            filling.push_batch(layout, &batch);
            drop(batch);
            for (buffer, writer) in filling.columns.iter_mut().zip(&mut writers) {
                buffer.flush(writer)?;
            }
        }
        self.exact_cells += filling.exact_cells;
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
struct ColumnarBatch {
    /// One buffer per table column, followed by one for `_exact`.
    columns: Vec<ColumnWriteBuffer>,
    exact_cells: u64,
}

/// Values of one column that await encoding. The definition level is 1 for a value and 0 for NULL.
struct ColumnWriteBuffer {
    levels: Vec<i16>,
    values: BufferedValues,
}

enum BufferedValues {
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
struct ConversionScratch {
    canonical: Vec<u8>,
    text: Vec<u8>,
    round_trip: Vec<u8>,
}

impl ColumnarBatch {
    fn new(layout: &ParquetLayout) -> ColumnarBatch {
        let shapes = layout.columns.iter().map(|column| &column.codec);
        ColumnarBatch {
            columns: shapes
                .chain([&ParquetCodec::Json])
                .map(ColumnWriteBuffer::new)
                .collect(),
            exact_cells: 0,
        }
    }

    fn push_batch(&mut self, layout: &ParquetLayout, batch: &RowBatch) {
        let (mut scratch, mut exact) = (ConversionScratch::default(), ExactCells::default());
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
                if !buffer.try_push_cell(column, native, cell, &mut scratch) {
                    buffer.levels.push(0);
                    exact.insert(&column.name, cell);
                    self.exact_cells += 1;
                }
            }
            if exact.is_empty() {
                last.levels.push(0);
                continue;
            }
            scratch.text.clear();
            exact.drain_into(&mut scratch.text);
            last.push(ParquetValue::Bytes(&scratch.text));
        }
    }
}

impl ColumnWriteBuffer {
    fn new(shape: &ParquetCodec) -> ColumnWriteBuffer {
        let values = match shape {
            ParquetCodec::Bool => BufferedValues::Bool(Vec::new()),
            ParquetCodec::Int { bits: 64, .. } | ParquetCodec::Timestamp { .. } => {
                BufferedValues::Int64(Vec::new())
            }
            ParquetCodec::Int { .. } | ParquetCodec::Date | ParquetCodec::Year => {
                BufferedValues::Int32(Vec::new())
            }
            ParquetCodec::Decimal { precision, .. } => match precision {
                1..=9 => BufferedValues::Int32(Vec::new()),
                10..=18 => BufferedValues::Int64(Vec::new()),
                _ => BufferedValues::Fixed(Vec::new()),
            },
            ParquetCodec::Float32 => BufferedValues::Float(Vec::new()),
            ParquetCodec::Float64 => BufferedValues::Double(Vec::new()),
            ParquetCodec::Text
            | ParquetCodec::Json
            | ParquetCodec::Bytes
            | ParquetCodec::Bits { .. }
            | ParquetCodec::Dynamic
            | ParquetCodec::Time { .. }
            | ParquetCodec::Uuid => BufferedValues::Bytes(Vec::new(), Vec::new()),
        };
        ColumnWriteBuffer {
            levels: Vec::new(),
            values,
        }
    }

    /// Appends `cell` if it converts to the column's Parquet type and back without change. Returns
    /// `false` otherwise.
    fn try_push_cell(
        &mut self,
        column: &ParquetColumn,
        native: bool,
        cell: &[u8],
        scratch: &mut ConversionScratch,
    ) -> bool {
        let ConversionScratch {
            canonical,
            text,
            round_trip,
        } = scratch;
        let (value_format, style) = (&column.value_format, column.style);
        if !native || column.is_plain || value_format.is_identical(cell) {
            return match column.codec.parse_cell(style, cell, text) {
                Some(value) => self.push(value),
                None => false,
            };
        }
        if let (ParquetCodec::Bytes | ParquetCodec::Text, BufferedValues::Bytes(bytes, ends)) =
            (&column.codec, &mut self.values)
            && value_format.unpack(cell, bytes)
        {
            ends.push(bytes.len());
            self.levels.push(1);
            return true;
        }
        canonical.clear();
        if value_format.write_canonical(cell, canonical).is_err() {
            return false;
        }
        round_trip.clear();
        if value_format.write_native(canonical, round_trip).is_err()
            || round_trip.as_slice() != cell
        {
            return false;
        }
        if round_trip.len() > HUGE_BATCH_BYTES {
            *round_trip = Vec::new();
        }
        match column.codec.parse_cell(style, canonical, text) {
            Some(value) => self.push(value),
            None => false,
        }
    }

    /// Appends `value`, or returns `false` if its type does not match the column.
    #[inline(always)]
    fn push(&mut self, value: ParquetValue<'_>) -> bool {
        match (&mut self.values, value) {
            (BufferedValues::Bool(values), ParquetValue::Bool(value)) => values.push(value),
            (BufferedValues::Int32(values), ParquetValue::Int32(value)) => values.push(value),
            (BufferedValues::Int64(values), ParquetValue::Int64(value)) => values.push(value),
            (BufferedValues::Float(values), ParquetValue::Float(value)) => values.push(value),
            (BufferedValues::Double(values), ParquetValue::Double(value)) => values.push(value),
            (BufferedValues::Fixed(values), ParquetValue::Fixed(value)) => {
                values.extend_from_slice(&value);
            }
            (BufferedValues::Bytes(bytes, ends), ParquetValue::Bytes(value)) => {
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
            (BufferedValues::Bool(values), W::BoolColumnWriter(to)) => {
                to.write_batch(values, levels, None)?;
                values.clear();
            }
            (BufferedValues::Int32(values), W::Int32ColumnWriter(to)) => {
                to.write_batch(values, levels, None)?;
                values.clear();
            }
            (BufferedValues::Int64(values), W::Int64ColumnWriter(to)) => {
                to.write_batch(values, levels, None)?;
                values.clear();
            }
            (BufferedValues::Float(values), W::FloatColumnWriter(to)) => {
                to.write_batch(values, levels, None)?;
                values.clear();
            }
            (BufferedValues::Double(values), W::DoubleColumnWriter(to)) => {
                to.write_batch(values, levels, None)?;
                values.clear();
            }
            (BufferedValues::Fixed(bytes), W::FixedLenByteArrayColumnWriter(to)) => {
                let bytes = take_buffer(bytes);
                let value = |start: usize| {
                    let value = bytes.slice(start..start + FIXED_BYTES);
                    FixedLenByteArray::from(ByteArray::from(value))
                };
                let starts = (0..bytes.len()).step_by(FIXED_BYTES);
                let values: Vec<FixedLenByteArray> = starts.map(value).collect();
                to.write_batch(&values, levels, None)?;
            }
            (BufferedValues::Bytes(bytes, ends), W::ByteArrayColumnWriter(to)) => {
                let bytes = take_buffer(bytes);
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
fn take_buffer(buffer: &mut Vec<u8>) -> Bytes {
    let empty = Vec::with_capacity(buffer.len().min(BATCH_BYTES));
    Bytes::from(std::mem::replace(buffer, empty))
}
