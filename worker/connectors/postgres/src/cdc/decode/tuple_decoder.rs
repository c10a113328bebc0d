//! Maps a replicated relation to a planned table: checks that its columns still match the plan, and
//! decodes its tuples into rows of the copied columns.

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::base::remedy::{Action, Remedy};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::Column;
use connector_base::{Error, Result};

use super::generated_columns::{BatchColumn, GeneratedColumnRow, GeneratedColumns};
use super::pgoutput::{RelationMessage, TupleValue};
use crate::catalog::value_format::pgoutput_text_conversion::{self, TextConversion};
use crate::cdc::schema_history::TableVersions;
use crate::cdc::schema_history::enum_labels::LabelProjection;
use crate::connection::copy_format::column_codec;
use crate::connection::version::float_text::FloatColumns;

/// The resolved type of a column in a Relation message.
#[derive(Clone, Debug, serde::Deserialize)]
pub(crate) struct ColumnTypeRow {
    /// The column's type, as written in DDL.
    pub r#type: Option<String>,
    /// The name of the base type with domains resolved, if it is a built-in type.
    pub base: Option<String>,
    /// The type's `typlen` and `typcategory`, or `None` if it has been dropped.
    pub length: Option<i16>,
    pub category: Option<char>,
}

/// The origin of a planned column's values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FieldSource {
    /// An index in the type list, where omitted generated columns follow the relation's columns.
    Column(usize),
    /// The type's index in that list, and the cell, of a column that was added after the rows were
    /// logged.
    Backfill(usize, Option<Vec<u8>>),
}

/// A decoder from one relation's tuples to rows of a planned table.
#[derive(Debug)]
pub(crate) struct TupleDecoder {
    pub no: TableNo,
    /// The name of the planned table, for messages.
    pub name: String,
    fields: Vec<DecodedColumn>,
    /// True if the replica identity includes the whole change key. Otherwise, a key-only old row
    /// cannot identify the changed row.
    identity_covers_key: bool,
    /// True if the relation is a partition of the planned table.
    pub is_partition: bool,
    /// The floating-point numbers to rewrite, by index in the tuple.
    pub floats: FloatColumns,
    /// The transaction whose tuples are being decoded.
    pub xid: u32,
}

#[derive(Debug)]
struct DecodedColumn {
    name: String,
    source: FieldSource,
    /// The column's index in the tuple, or `None` for a backfill and for a generated column that the
    /// stream omits; see [`GeneratedColumns`].
    tuple_index: Option<usize>,
    conversion: TextConversion,
    /// The length n of a `bit(n)` column.
    width: Option<usize>,
    is_identity: bool,
    labels: Option<LabelProjection>,
}

impl TupleDecoder {
    /// Builds the decoder from the source of each copied column. The type list has one entry per
    /// relation column, followed by those of the columns that the relation omits.
    pub(crate) fn new(
        no: TableNo,
        plan: &TablePlan,
        relation: &RelationMessage,
        (types, sources): (&[ColumnTypeRow], Vec<FieldSource>),
        is_partition: bool,
        money_digits: u8,
    ) -> Result<TupleDecoder> {
        let name = plan.source.full_name();
        let mut fields = Vec::with_capacity(sources.len());
        for (column, source) in plan.source.copied_columns().zip(sources) {
            let (FieldSource::Column(at) | FieldSource::Backfill(at, _)) = source;
            let base = types.get(at).and_then(|facts| facts.base.as_deref());
            let canonical = &column.canonical;
            let render = pgoutput_text_conversion::select_conversion(
                column,
                canonical,
                plan.form,
                base,
                money_digits,
            );
            let render = render.map_err(|reason| {
                let what = format!("{name}.{}: CDC does not support {reason}", column.name);
                Error::permanent(Code::LogUnusable, what)
            })?;
            fields.push(DecodedColumn {
                name: column.name.clone(),
                source,
                tuple_index: relation.columns.get(at).map(|_| at),
                conversion: render,
                width: column_codec::bit_width(&column.native_type),
                is_identity: relation.columns.get(at).is_some_and(|c| c.is_identity),
                labels: None,
            });
        }
        let key = source_key(plan);
        let in_old = |name: &String| fields.iter().any(|f| f.is_identity && f.name == *name);
        Ok(TupleDecoder {
            no,
            name,
            identity_covers_key: !key.is_empty() && key.iter().all(in_old),
            fields,
            is_partition,
            floats: FloatColumns::default(),
            xid: 0,
        })
    }

    /// Gives older rows the labels that renamed enum values have in the planned version.
    pub(crate) fn project_labels(&mut self, versions: &TableVersions) {
        for field in &mut self.fields {
            field.labels = LabelProjection::for_column(versions, &field.name);
        }
    }

    pub(crate) fn column_count(&self) -> usize {
        self.fields.len()
    }

    /// Returns the copied generated columns that the stream omits and that must be computed, if
    /// any.
    pub(crate) fn missing_generated(
        &self,
        generated: Vec<GeneratedColumnRow>,
    ) -> Option<GeneratedColumns> {
        let cell = |name: &str| {
            let at = self.fields.iter().position(|field| field.name == name)?;
            let DecodedColumn {
                conversion: render,
                width,
                ..
            } = self.fields[at];
            Some(BatchColumn {
                index: at,
                conversion: render,
                width,
            })
        };
        let is_missing = |column: &GeneratedColumnRow| {
            let mut fields = self.fields.iter();
            fields.any(|field| field.tuple_index.is_none() && field.name == column.name)
        };
        let missing = generated.into_iter().filter(is_missing).collect();
        GeneratedColumns::new(&self.name, missing, cell)
    }

    /// Fails if a key-only old row cannot identify the changed row, because the replica identity
    /// lacks key columns.
    pub(crate) fn check_key(&self) -> Result<()> {
        if self.identity_covers_key {
            return Ok(());
        }
        let what = format!(
            "cannot identify a changed row of table {} in the WAL: its replica identity does \
             not include the key",
            self.name
        );
        let mut error = Error::permanent(Code::LogUnusable, what);
        let fix = format!("ALTER TABLE {} REPLICA IDENTITY FULL", self.name);
        error.failure = error.failure.fix(fix);
        // A new replica identity does not change the WAL that is already written.
        error.failure = error
            .failure
            .remedy(Remedy::from(Action::Resume).effect("syncs this table after that change"));
        error.failure.table = Some(self.name.clone());
        Err(error)
    }

    /// Appends a complete row. An unchanged TOAST value is taken from `old` if possible, and is
    /// otherwise recorded in `unchanged` under the row index `row`.
    pub(crate) fn push_row(
        &self,
        rows: &mut RowBatch,
        new: ParsedTuple<'_>,
        old: Option<(ParsedTuple<'_>, bool)>,
        row: u32,
        unchanged: &mut Vec<(u32, u32)>,
    ) -> Result<()> {
        if self.fields.is_empty() {
            rows.push_bare_row();
        }
        for (at, field) in (0u32..).zip(&self.fields) {
            let Some(from) = field.tuple_index else {
                match &field.source {
                    FieldSource::Backfill(_, Some(cell)) => rows.push(cell),
                    _ => rows.push_null(),
                }
                continue;
            };
            match new.value(from) {
                Some(TupleValue::Null) => rows.push_null(),
                Some(TupleValue::Text { start, end }) => {
                    self.push_value(field, &new.data[start..end], rows)?
                }
                Some(TupleValue::Unchanged) => {
                    let before = old.filter(|(_, is_key)| !is_key || field.is_identity);
                    let before = before.and_then(|(old, _)| Some((old, old.value(from)?)));
                    match before {
                        Some((old, TupleValue::Text { start, end })) => {
                            self.push_value(field, &old.data[start..end], rows)?;
                        }
                        _ => {
                            rows.push_null();
                            unchanged.push((row, at));
                        }
                    }
                }
                None => return Err(self.too_few_columns()),
            }
        }
        Ok(())
    }

    /// Appends a row with the replica identity columns set and all other columns NULL.
    pub(crate) fn push_key(&self, rows: &mut RowBatch, row: ParsedTuple<'_>) -> Result<()> {
        for field in &self.fields {
            let Some(from) = field.tuple_index else {
                rows.push_null();
                continue;
            };
            match row.value(from) {
                Some(TupleValue::Text { start, end }) if field.is_identity => {
                    self.push_value(field, &row.data[start..end], rows)?;
                }
                Some(TupleValue::Unchanged) if field.is_identity => {
                    let what = format!(
                        "the WAL omits key column {} of a changed row of table {}, because it \
                         is an unchanged TOAST value",
                        field.name, self.name
                    );
                    return Err(Error::permanent(Code::LogUnusable, what));
                }
                Some(_) => rows.push_null(),
                None => return Err(self.too_few_columns()),
            }
        }
        Ok(())
    }

    fn push_value(&self, field: &DecodedColumn, text: &[u8], rows: &mut RowBatch) -> Result<()> {
        let relabeled = field
            .labels
            .as_ref()
            .map(|labels| labels.project(text, self.xid));
        let text = relabeled.as_deref().unwrap_or(text);
        let text = &field
            .tuple_index
            .map_or(text.into(), |at| self.floats.rewrite(at, text, false));
        pgoutput_text_conversion::push_converted(
            &self.name,
            &field.name,
            field.conversion,
            text,
            rows,
        )
    }

    fn too_few_columns(&self) -> Error {
        let what = format!(
            "a replicated row of table {} has too few columns",
            self.name
        );
        Error::permanent(Code::Internal, what)
    }
}

/// Returns the index of each planned column in the type list, where omitted generated columns
/// follow the relation's columns. Returns `None` if the relation does not match the plan.
pub(crate) fn match_columns(
    plan: &TablePlan,
    relation: &RelationMessage,
    (types, generated): (&[ColumnTypeRow], &[GeneratedColumnRow]),
    is_partition: bool,
) -> Option<Vec<usize>> {
    let planned: Vec<&Column> = plan.source.copied_columns().collect();
    let computed = |name: &str| generated.iter().position(|computed| computed.name == name);
    let is_planned = |name: &str| planned.iter().any(|column| column.name == name);
    // Newer servers can publish generated columns. Those that are not copied are ignored, because
    // the target computes them.
    let is_read = |name: &str| is_planned(name) || computed(name).is_none();
    let mut indexes = Vec::with_capacity(planned.len());
    let mut last = None;
    for column in &planned {
        let mut logged = relation.columns.iter();
        let logged = logged.position(|found| found.name == column.name);
        // A table partition can have a different column order than its root.
        if logged.is_some() && logged <= last && !is_partition {
            return None;
        }
        last = logged.or(last);
        let at = match logged {
            Some(at) => at,
            None => relation.columns.len() + computed(&column.name)?,
        };
        if types.get(at)?.r#type.as_ref() != Some(&column.native_type) {
            return None;
        }
        indexes.push(at);
    }
    let read = relation.columns.iter().filter(|found| is_read(&found.name));
    let logged = indexes.iter().filter(|at| **at < relation.columns.len());
    (read.count() == logged.count()).then_some(indexes)
}

/// A parsed tuple: the message bytes and the location of each value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ParsedTuple<'a> {
    pub data: &'a [u8],
    pub values: &'a [TupleValue],
}

impl ParsedTuple<'_> {
    fn value(&self, at: usize) -> Option<TupleValue> {
        self.values.get(at).copied()
    }
}

/// Returns the change key with the source's column names, before any renaming rule.
pub(crate) fn source_key(plan: &TablePlan) -> Vec<String> {
    let behind = |name: String| {
        let rule = plan.rule.as_ref().and_then(|rule| rule.behind(&name));
        rule.map_or(name, |rule| rule.column.clone())
    };
    plan.change_key().into_iter().map(behind).collect()
}

/// Describes a table's current column names and types for a schema change message.
pub(crate) fn describe_columns<'a>(columns: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let columns: Vec<String> = columns
        .map(|(name, native)| format!("{name} {native}"))
        .collect();
    format!("columns are now {}", columns.join(", "))
}
