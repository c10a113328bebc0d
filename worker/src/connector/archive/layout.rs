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

use common::code::Code;
use common::schema::{CellForm, Column, Engine, SchemaObject, TableSchema};
use parquet::basic::{
    Compression, Encoding, LogicalType, Repetition, TimeUnit, Type as Physical, ZstdLevel,
};
use parquet::errors::Result as Parquet;
use parquet::file::properties::{
    EnabledStatistics, WriterProperties, WriterPropertiesBuilder, WriterPropertiesPtr,
};
use parquet::schema::types::{ColumnPath, SchemaDescPtr, SchemaDescriptor, Type, TypePtr};

use super::engine_formats::engine_formats;
use super::typed::Shape;
use crate::connector::spelling::{Spelling, Style};
use crate::connector::{Error, Result};

/// Name of the last column. Underscores are appended if the table has a column with this name.
const EXACT: &str = "_exact";

/// Number of metadata columns that precede the table's columns in a change file.
pub const CHANGE_COLUMNS: usize = 3;
const NUMBER: Shape = Shape::Int {
    bits: 64,
    unsigned: true,
};

/// The columns, Parquet schema and writer settings for the files of one table.
pub struct Layout {
    /// Table name for error messages.
    pub table: String,
    pub columns: Vec<Kept>,
    /// Form of the cells given to the writer, which `_exact` preserves.
    pub form: CellForm,
    pub root: TypePtr,
    pub schema: SchemaDescPtr,
    pub properties: WriterPropertiesPtr,
}

/// A column's Parquet type and the source engine's text format for its values.
pub struct Kept {
    pub name: String,
    pub shape: Shape,
    pub spelling: Box<dyn Spelling>,
    /// Formatting style of the column's decimals and fractional seconds, cached from the value
    /// format.
    pub style: Style,
    pub is_plain: bool,
}

impl Kept {
    fn new(name: String, shape: Shape, spelling: Box<dyn Spelling>) -> Kept {
        Kept {
            style: spelling.style(),
            is_plain: spelling.is_plain(shape.is_free()),
            name,
            shape,
            spelling,
        }
    }
}

impl Layout {
    /// Builds the layout of a table's data files, including generated columns. `objects` holds the
    /// schema objects of its database.
    pub fn new(
        table: &TableSchema,
        form: CellForm,
        engine: Engine,
        objects: &[SchemaObject],
    ) -> Result<Layout> {
        Layout::laid(table.full_name(), kept(table, engine, objects), form)
    }

    /// Builds the layout of a table's change files.
    pub fn of_changes(
        table: &TableSchema,
        form: CellForm,
        engine: Engine,
        objects: &[SchemaObject],
    ) -> Result<Layout> {
        let about = [
            ("_tx", NUMBER),
            ("_op", Shape::Text),
            ("_same", Shape::Json),
        ];
        let mut columns: Vec<Kept> = { about.into_iter() }
            .map(|(name, shape)| {
                let mut name = name.to_owned();
                while table.column(&name).is_some() {
                    name.push('_');
                }
                own(&name, shape)
            })
            .collect();
        columns.extend(kept(table, engine, objects));
        Layout::laid(table.full_name(), columns, form)
    }

    /// Builds the layout of the transaction list: number, source commit time, and end position both
    /// in the server's notation and as sortable numbers. All cells are canonical.
    pub fn of_transactions() -> Result<Layout> {
        let moment = Shape::Moment {
            fraction: 3,
            zoned: true,
        };
        let columns = [
            ("_tx", NUMBER),
            ("at", moment),
            ("position", Shape::Text),
            ("file", NUMBER),
            ("offset", NUMBER),
        ];
        let columns = columns.map(|(name, shape)| own(name, shape)).into();
        Layout::laid("transactions".to_owned(), columns, CellForm::Canonical)
    }

    fn laid(name: String, columns: Vec<Kept>, form: CellForm) -> Result<Layout> {
        let (root, schema, properties) = described(&columns).map_err(|error| {
            let what = format!("cannot build a Parquet schema for table {name}: {error}");
            Error::permanent(Code::Internal, what)
        })?;
        Ok(Layout {
            table: name,
            columns,
            form,
            root,
            schema,
            properties,
        })
    }
}

fn kept(table: &TableSchema, engine: Engine, objects: &[SchemaObject]) -> Vec<Kept> {
    let kept = |column: &Column| {
        let shape = Shape::of(column, engine.dialect());
        let spelling = (engine_formats(engine).spelling)(column, objects);
        Kept::new(column.name.clone(), shape, spelling)
    };
    table.columns.iter().map(kept).collect()
}

/// Creates a metadata column, which does not come from the source table.
fn own(name: &str, shape: Shape) -> Kept {
    Kept::new(name.to_owned(), shape, Box::new(AsIs))
}

/// The value format of cells whose native and canonical forms are identical.
struct AsIs;

impl Spelling for AsIs {
    fn is_plain(&self, _: bool) -> bool {
        true
    }

    fn is_same(&self, _: &[u8]) -> bool {
        true
    }

    fn canonical(&self, native: &[u8], out: &mut Vec<u8>) -> std::result::Result<(), String> {
        out.extend_from_slice(native);
        Ok(())
    }

    fn native(&self, canonical: &[u8], out: &mut Vec<u8>) -> std::result::Result<(), String> {
        out.extend_from_slice(canonical);
        Ok(())
    }

    fn style(&self) -> Style {
        Style {
            bare_decimals: false,
            bare_fractions: false,
        }
    }
}

/// Returns the writer settings shared by all columns, including Zstandard compression.
fn compressed() -> Parquet<WriterPropertiesBuilder> {
    Ok(WriterProperties::builder()
        .set_compression(Compression::ZSTD(ZstdLevel::try_new(1)?))
        .set_created_by(concat!("sterna ", env!("CARGO_PKG_VERSION")).to_owned())
        .set_offset_index_disabled(true))
}

/// Returns writer settings that keep at most three copies of a huge row in memory. A dictionary,
/// statistics, or a page flushed before the column is closed would each add another copy.
pub fn frugal() -> Parquet<WriterPropertiesPtr> {
    let properties = compressed()?
        .set_encoding(Encoding::PLAIN)
        .set_dictionary_enabled(false)
        .set_statistics_enabled(EnabledStatistics::None)
        .set_data_page_size_limit(usize::MAX);
    Ok(Arc::new(properties.build()))
}

fn described(columns: &[Kept]) -> Parquet<(TypePtr, SchemaDescPtr, WriterPropertiesPtr)> {
    let mut exact = EXACT.to_owned();
    while columns.iter().any(|column| column.name == exact) {
        exact.push('_');
    }
    let mut properties = compressed()?.set_statistics_enabled(EnabledStatistics::Chunk);
    let mut fields = Vec::with_capacity(columns.len() + 1);
    for column in columns {
        let field = field(&column.name, &column.shape)?;
        let path = ColumnPath::new(vec![column.name.clone()]);
        // In measurements, delta encoding was smallest for numbers and times, and dictionary
        // encoding for text with few distinct values.
        let (encoding, dictionary) = match field.get_physical_type() {
            Physical::INT32 | Physical::INT64 => (Encoding::DELTA_BINARY_PACKED, false),
            Physical::BYTE_ARRAY => {
                let bytes = column.shape == Shape::Bytes;
                (Encoding::DELTA_LENGTH_BYTE_ARRAY, !bytes)
            }
            Physical::FIXED_LEN_BYTE_ARRAY | Physical::BOOLEAN => (Encoding::PLAIN, false),
            _ => (Encoding::PLAIN, true),
        };
        // Range queries on JSON and binary data are unlikely, and min/max statistics would keep
        // whole batches in memory.
        let statistics = match column.shape {
            Shape::Bytes | Shape::Json => EnabledStatistics::None,
            _ => EnabledStatistics::Chunk,
        };
        properties = properties
            .set_column_encoding(path.clone(), encoding)
            .set_column_statistics_enabled(path.clone(), statistics)
            .set_column_dictionary_enabled(path, dictionary);
        fields.push(Arc::new(field));
    }
    fields.push(Arc::new(typed(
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

fn typed(name: &str, physical: Physical, logical: LogicalType) -> Parquet<Type> {
    plain(name, physical, Some(logical))
}

/// Builds a Parquet field. Every field is nullable, because a cell stored in `_exact` is NULL in
/// its own column.
fn plain(name: &str, physical: Physical, logical: Option<LogicalType>) -> Parquet<Type> {
    Type::primitive_type_builder(name, physical)
        .with_repetition(Repetition::OPTIONAL)
        .with_logical_type(logical)
        .build()
}

fn field(name: &str, shape: &Shape) -> Parquet<Type> {
    let micros = TimeUnit::MICROS;
    match shape {
        Shape::Bool => plain(name, Physical::BOOLEAN, None),
        Shape::Int { bits, unsigned } => {
            let physical = match bits {
                64 => Physical::INT64,
                _ => Physical::INT32,
            };
            typed(name, physical, LogicalType::integer(*bits as i8, !unsigned))
        }
        Shape::Decimal { precision, scale } => {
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
        Shape::Float32 => plain(name, Physical::FLOAT, None),
        Shape::Float64 => plain(name, Physical::DOUBLE, None),
        Shape::Text | Shape::Bits { .. } | Shape::Dynamic | Shape::Time { .. } | Shape::Uuid => {
            typed(name, Physical::BYTE_ARRAY, LogicalType::String)
        }
        Shape::Json => typed(name, Physical::BYTE_ARRAY, LogicalType::Json),
        Shape::Bytes => plain(name, Physical::BYTE_ARRAY, None),
        Shape::Date => typed(name, Physical::INT32, LogicalType::Date),
        Shape::Moment { zoned, .. } => typed(
            name,
            Physical::INT64,
            LogicalType::timestamp(*zoned, micros),
        ),
        Shape::Year => typed(name, Physical::INT32, LogicalType::integer(16, true)),
    }
}
