//! The Parquet schema and writer settings of backup files.
//!
//! A data file has one typed column per table column, plus `_exact` for cells that those types
//! cannot reproduce. A change file has three additional leading columns:
//!
//! - `_tx`: the number of the source transaction within the backup.
//! - `_op`: the operation.
//! - `_same`: for `p`, the names of the unchanged columns whose values the change log omits.
//!
//! The operations, in apply order, are:
//!
//! - `t`: truncate the table.
//! - `d`: delete the row with this key, or one matching row of a keyless table.
//! - `i`: insert this row, replacing any row with the same key.
//! - `k` followed by `p`: update the row with the key in `k`, if it exists, with the cells in `p`.

use std::sync::Arc;

use common::base::error_code::Code;
use common::schema::{CellForm, Column, Engine, SchemaObject, TableSchema};
use connector_base::api::native_value_conversion::{FormatStyle, ValueFormat};
use connector_base::{Error, Result};
use parquet::basic::{
    Compression, Encoding, LogicalType, Repetition, TimeUnit, Type as Physical, ZstdLevel,
};
use parquet::errors::Result as Parquet;
use parquet::file::properties::{
    EnabledStatistics, WriterProperties, WriterPropertiesBuilder, WriterPropertiesPtr,
};
use parquet::schema::types::{ColumnPath, SchemaDescPtr, SchemaDescriptor, Type, TypePtr};

use super::value_conversion::ParquetCodec;
use crate::source_format_lookup::engine_formats;

/// Name of the last column. Underscores are appended if the table has a column with this name.
const EXACT_COLUMN: &str = "_exact";

/// Number of metadata columns that precede the table's columns in a change file.
pub(crate) const CHANGE_COLUMNS: usize = 3;
const UINT64: ParquetCodec = ParquetCodec::Int {
    bits: 64,
    unsigned: true,
};

/// The columns, Parquet schema and writer settings for the files of one table.
pub(crate) struct ParquetLayout {
    /// Table name for error messages.
    pub table: String,
    pub columns: Vec<ParquetColumn>,
    /// Form of the cells given to the writer, which `_exact` preserves.
    pub form: CellForm,
    pub root: TypePtr,
    pub schema: SchemaDescPtr,
    pub properties: WriterPropertiesPtr,
}

/// A column's Parquet type and the source engine's text format for its values.
pub(crate) struct ParquetColumn {
    pub name: String,
    pub codec: ParquetCodec,
    pub value_format: Box<dyn ValueFormat>,
    /// Formatting style of the column's decimals and fractional seconds, cached from the value
    /// format.
    pub style: FormatStyle,
    pub is_plain: bool,
}

impl ParquetColumn {
    fn new(name: String, shape: ParquetCodec, spelling: Box<dyn ValueFormat>) -> ParquetColumn {
        ParquetColumn {
            style: spelling.style(),
            is_plain: spelling.is_always_identical(shape.is_free_form()),
            name,
            codec: shape,
            value_format: spelling,
        }
    }
}

impl ParquetLayout {
    /// Builds the layout of a table's data files, including generated columns. `objects` holds the
    /// schema objects of its database.
    pub(crate) fn new(
        table: &TableSchema,
        form: CellForm,
        engine: Engine,
        objects: &[SchemaObject],
    ) -> Result<ParquetLayout> {
        ParquetLayout::from_columns(
            table.full_name(),
            table_columns(table, engine, objects),
            form,
        )
    }

    /// Builds the layout of a table's change files.
    pub(crate) fn for_changes(
        table: &TableSchema,
        form: CellForm,
        engine: Engine,
        objects: &[SchemaObject],
    ) -> Result<ParquetLayout> {
        let about = [
            ("_tx", UINT64),
            ("_op", ParquetCodec::Text),
            ("_same", ParquetCodec::Json),
        ];
        let mut columns: Vec<ParquetColumn> = { about.into_iter() }
            .map(|(name, shape)| {
                let mut name = name.to_owned();
                while table.column(&name).is_some() {
                    name.push('_');
                }
                metadata_column(&name, shape)
            })
            .collect();
        columns.extend(table_columns(table, engine, objects));
        ParquetLayout::from_columns(table.full_name(), columns, form)
    }

    /// Builds the layout of the transaction list: number, source commit time, and end position both
    /// in the server's notation and as sortable numbers. All cells are canonical.
    pub(crate) fn for_transactions() -> Result<ParquetLayout> {
        let timestamp = ParquetCodec::Timestamp {
            fraction: 3,
            zoned: true,
        };
        let columns = [
            ("_tx", UINT64),
            ("at", timestamp),
            ("position", ParquetCodec::Text),
            ("file", UINT64),
            ("offset", UINT64),
        ];
        let columns = columns
            .map(|(name, codec)| metadata_column(name, codec))
            .into();
        ParquetLayout::from_columns("transactions".to_owned(), columns, CellForm::Canonical)
    }

    fn from_columns(
        name: String,
        columns: Vec<ParquetColumn>,
        form: CellForm,
    ) -> Result<ParquetLayout> {
        let (root, schema, properties) = build_schema(&columns).map_err(|error| {
            let what = format!("cannot build a Parquet schema for table {name}: {error}");
            Error::permanent(Code::Internal, what)
        })?;
        Ok(ParquetLayout {
            table: name,
            columns,
            form,
            root,
            schema,
            properties,
        })
    }
}

fn table_columns(
    table: &TableSchema,
    engine: Engine,
    objects: &[SchemaObject],
) -> Vec<ParquetColumn> {
    let to_parquet = |column: &Column| {
        let codec = ParquetCodec::for_column(column, engine.dialect());
        let value_format = (engine_formats(engine).value_format)(column, objects);
        ParquetColumn::new(column.name.clone(), codec, value_format)
    };
    table.columns.iter().map(to_parquet).collect()
}

/// Creates a metadata column, which does not come from the source table.
fn metadata_column(name: &str, shape: ParquetCodec) -> ParquetColumn {
    ParquetColumn::new(name.to_owned(), shape, Box::new(IdentityFormat))
}

/// The value format of cells whose native and canonical forms are identical.
struct IdentityFormat;

impl ValueFormat for IdentityFormat {
    fn is_always_identical(&self, _: bool) -> bool {
        true
    }

    fn is_identical(&self, _: &[u8]) -> bool {
        true
    }

    fn write_canonical(&self, native: &[u8], out: &mut Vec<u8>) -> std::result::Result<(), String> {
        out.extend_from_slice(native);
        Ok(())
    }

    fn write_native(&self, canonical: &[u8], out: &mut Vec<u8>) -> std::result::Result<(), String> {
        out.extend_from_slice(canonical);
        Ok(())
    }

    fn style(&self) -> FormatStyle {
        FormatStyle {
            trim_decimals: false,
            trim_fractions: false,
        }
    }
}

/// Returns the writer settings shared by all columns, including Zstandard compression.
fn base_properties() -> Parquet<WriterPropertiesBuilder> {
    Ok(WriterProperties::builder()
        .set_compression(Compression::ZSTD(ZstdLevel::try_new(1)?))
        .set_created_by(concat!("sterna ", env!("CARGO_PKG_VERSION")).to_owned())
        .set_offset_index_disabled(true))
}

/// Returns writer settings that keep at most three copies of a huge row in memory. A dictionary,
/// statistics, or a page flushed before the column is closed would each add another copy.
pub(crate) fn low_memory_properties() -> Parquet<WriterPropertiesPtr> {
    let properties = base_properties()?
        .set_encoding(Encoding::PLAIN)
        .set_dictionary_enabled(false)
        .set_statistics_enabled(EnabledStatistics::None)
        .set_data_page_size_limit(usize::MAX);
    Ok(Arc::new(properties.build()))
}

fn build_schema(
    columns: &[ParquetColumn],
) -> Parquet<(TypePtr, SchemaDescPtr, WriterPropertiesPtr)> {
    let mut exact = EXACT_COLUMN.to_owned();
    while columns.iter().any(|column| column.name == exact) {
        exact.push('_');
    }
    let mut properties = base_properties()?.set_statistics_enabled(EnabledStatistics::Chunk);
    let mut fields = Vec::with_capacity(columns.len() + 1);
    for column in columns {
        let field = column_field(&column.name, &column.codec)?;
        let path = ColumnPath::new(vec![column.name.clone()]);
        // In measurements, delta encoding was smallest for numbers and times, and dictionary
        // encoding for text with few distinct values.
        let (encoding, dictionary) = match field.get_physical_type() {
            Physical::INT32 | Physical::INT64 => (Encoding::DELTA_BINARY_PACKED, false),
            Physical::BYTE_ARRAY => {
                let bytes = column.codec == ParquetCodec::Bytes;
                (Encoding::DELTA_LENGTH_BYTE_ARRAY, !bytes)
            }
            Physical::FIXED_LEN_BYTE_ARRAY | Physical::BOOLEAN => (Encoding::PLAIN, false),
            _ => (Encoding::PLAIN, true),
        };
        // Range queries on JSON and binary data are unlikely, and min/max statistics would keep
        // whole batches in memory.
        let statistics = match column.codec {
            ParquetCodec::Bytes | ParquetCodec::Json => EnabledStatistics::None,
            _ => EnabledStatistics::Chunk,
        };
        properties = properties
            .set_column_encoding(path.clone(), encoding)
            .set_column_statistics_enabled(path.clone(), statistics)
            .set_column_dictionary_enabled(path, dictionary);
        fields.push(Arc::new(field));
    }
    fields.push(Arc::new(logical_field(
        &exact,
        Physical::BYTE_ARRAY,
        LogicalType::Json,
    )?));
    let root = Type::group_type_builder("schema")
        .with_fields(fields)
        .build()?;
    let root = Arc::new(root);
    let schema = Arc::new(SchemaDescriptor::new(Arc::clone(&root)));
    Ok((root, schema, Arc::new(properties.build())))
}

fn logical_field(name: &str, physical: Physical, logical: LogicalType) -> Parquet<Type> {
    optional_field(name, physical, Some(logical))
}

/// Builds a Parquet field. Every field is nullable, because a cell stored in `_exact` is NULL in
/// its own column.
fn optional_field(name: &str, physical: Physical, logical: Option<LogicalType>) -> Parquet<Type> {
    Type::primitive_type_builder(name, physical)
        .with_repetition(Repetition::OPTIONAL)
        .with_logical_type(logical)
        .build()
}

fn column_field(name: &str, shape: &ParquetCodec) -> Parquet<Type> {
    let micros = TimeUnit::MICROS;
    match shape {
        ParquetCodec::Bool => optional_field(name, Physical::BOOLEAN, None),
        ParquetCodec::Int { bits, unsigned } => {
            let physical = match bits {
                64 => Physical::INT64,
                _ => Physical::INT32,
            };
            logical_field(name, physical, LogicalType::integer(*bits as i8, !unsigned))
        }
        ParquetCodec::Decimal { precision, scale } => {
            let (precision, scale) = (i32::from(*precision), i32::from(*scale));
            let (physical, length) = match precision {
                1..=9 => (Physical::INT32, -1),
                10..=18 => (Physical::INT64, -1),
                _ => (Physical::FIXED_LEN_BYTE_ARRAY, 16),
            };
            Type::primitive_type_builder(name, physical)
                .with_repetition(Repetition::OPTIONAL)
                .with_logical_type(Some(LogicalType::decimal(scale, precision)))
                .with_length(length)
                .with_precision(precision)
                .with_scale(scale)
                .build()
        }
        ParquetCodec::Float32 => optional_field(name, Physical::FLOAT, None),
        ParquetCodec::Float64 => optional_field(name, Physical::DOUBLE, None),
        ParquetCodec::Text
        | ParquetCodec::Bits { .. }
        | ParquetCodec::Dynamic
        | ParquetCodec::Time { .. }
        | ParquetCodec::Uuid => logical_field(name, Physical::BYTE_ARRAY, LogicalType::String),
        ParquetCodec::Json => logical_field(name, Physical::BYTE_ARRAY, LogicalType::Json),
        ParquetCodec::Bytes => optional_field(name, Physical::BYTE_ARRAY, None),
        ParquetCodec::Date => logical_field(name, Physical::INT32, LogicalType::Date),
        ParquetCodec::Timestamp { zoned, .. } => logical_field(
            name,
            Physical::INT64,
            LogicalType::timestamp(*zoned, micros),
        ),
        ParquetCodec::Year => logical_field(name, Physical::INT32, LogicalType::integer(16, true)),
    }
}
