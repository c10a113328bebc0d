//! Computes generated columns during CDC when they are copied as ordinary columns, because logical
//! decoding omits them. The source server evaluates the generation expressions on the replicated
//! values, since they are PostgreSQL SQL and may call user-defined functions.
//!
//! An update omits unchanged TOAST values. A column that depends only on such values is unchanged
//! too. A column that also has other inputs must be read from the source row, and is listed in
//! [`ChangeBatch::unknown`].

use std::collections::BTreeSet;

use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::base::limits;
use common::cdc::{ChangeBatch, ChangeOp};
use common::row::batch::RowBatch;
use connector_base::api::change_stream_and_applier::{
    ChangeEvent, DdlEffect, DdlEvidence, SchemaChangeEvent,
};
use connector_base::{Error, Result};
use serde::Deserialize;

use super::pgoutput::RelationColumn;
use crate::catalog::value_format::pgoutput_text_conversion::{self, TextConversion};
use crate::cdc::PgChangeStream;
use crate::connection::quote::ident;
use crate::connection::session::PgSession;

/// The catalog definition of a generated column.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct GeneratedColumnRow {
    pub name: String,
    /// The column's type, as written in DDL.
    pub r#type: String,
    type_oid: u32,
    modifier: i32,
    expression: String,
    /// The columns that the generation expression reads.
    inputs: Vec<InputColumn>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
struct InputColumn {
    name: String,
    r#type: String,
    /// The quoted collation name, or `None` if the type is not collatable.
    collation: Option<String>,
}

impl GeneratedColumnRow {
    /// Returns the column as a Relation message would describe it.
    pub(crate) fn to_relation_column(&self) -> RelationColumn {
        RelationColumn {
            name: self.name.clone(),
            is_identity: false,
            type_oid: self.type_oid,
            modifier: self.modifier,
        }
    }
}

/// The position of a column in a row batch, and the conversion applied to its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchColumn {
    pub index: usize,
    pub conversion: TextConversion,
    /// The length n of a `bit(n)` column.
    pub width: Option<usize>,
}

/// A set of (row, column) positions in a batch.
type CellPositions = BTreeSet<(u32, u32)>;

/// The generated columns that must be computed for one table's changes, with their inputs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct GeneratedColumns {
    table: String,
    columns: Vec<(BatchColumn, GeneratedColumnRow)>,
    inputs: Vec<(BatchColumn, InputColumn)>,
    /// An input column that the replicated rows lack, because it was added or renamed after they
    /// were written.
    missing_input: Option<String>,
}

impl GeneratedColumns {
    /// Prepares the computation of the `missing` columns, or returns `None` if there are none. The
    /// callback locates a column in the batch by name.
    pub(crate) fn new(
        table: &str,
        missing: Vec<GeneratedColumnRow>,
        cell: impl Fn(&str) -> Option<BatchColumn>,
    ) -> Option<GeneratedColumns> {
        let mut inputs: Vec<(BatchColumn, InputColumn)> = Vec::new();
        let mut lacking = None;
        for input in missing.iter().flat_map(|column| &column.inputs) {
            if inputs.iter().all(|(_, known)| known != input) {
                match cell(&input.name) {
                    Some(cell) => inputs.push((cell, input.clone())),
                    None => lacking = Some(input.name.clone()),
                }
            }
        }
        let placed = |column: GeneratedColumnRow| Some((cell(&column.name)?, column));
        let columns = Vec::from_iter(missing.into_iter().filter_map(placed));
        (!columns.is_empty()).then(|| GeneratedColumns {
            table: table.to_owned(),
            columns,
            inputs,
            missing_input: lacking,
        })
    }

    fn column_names(&self) -> String {
        let names = self.columns.iter().map(|(_, column)| column.name.as_str());
        names.collect::<Vec<_>>().join(", ")
    }

    /// Evaluates the generated columns on the source and fills them into `batch`.
    async fn fill(&self, session: &mut PgSession, mut batch: ChangeBatch) -> Result<ChangeBatch> {
        if let Some(input) = &self.missing_input {
            let what = format!(
                "the expression depends on column {input}, which the replicated rows do not \
                 contain"
            );
            return Err(Error::permanent(Code::LogUnusable, what));
        }
        let width = batch.rows.columns();
        let cells: Vec<Option<&[u8]>> = batch.rows.cells().collect();
        let rows: Vec<&[Option<&[u8]>]> = cells.chunks(width.max(1)).collect();
        let mut requested = full_row_indexes(&batch);
        let (unchanged, unknown) = self.unavailable_cells(&requested, &batch.unchanged);
        let is_available =
            |row: u32, cell: &BatchColumn| !unchanged.contains(&(row, cell.index as u32));
        requested.retain(|row| {
            self.columns
                .iter()
                .any(|(cell, _)| is_available(*row, cell))
        });
        let mut computed = Vec::new();
        if !requested.is_empty() {
            let sql = self.evaluation_query(&requested, &rows, is_available)?;
            computed = session
                .rows_within(&sql, limits::CATALOG_DEADLINE_MS)
                .await?;
        }
        if computed.len() != requested.len() {
            let what = format!(
                "table {}: the source returned the wrong number of rows when computing \
                 generated column {}",
                self.table,
                self.column_names()
            );
            return Err(Error::permanent(Code::Internal, what));
        }
        let mut computed = requested.iter().zip(computed).peekable();
        let mut filled = RowBatch::new(width);
        for (no, row) in (0u32..).zip(&rows) {
            let computed = computed.next_if(|(requested, _)| **requested == no);
            let computed = computed.map(|(_, values)| values).unwrap_or_default();
            for (at, cell) in row.iter().enumerate() {
                let own = self.columns.iter().position(|(cell, _)| cell.index == at);
                let value =
                    own.and_then(|own| Some((&self.columns[own], computed.get(own)?.as_ref()?)));
                match (value, cell) {
                    (Some(((cell, column), text)), _) => {
                        let (table, name) = (&self.table, &column.name);
                        pgoutput_text_conversion::push_converted(
                            table,
                            name,
                            cell.conversion,
                            text.as_bytes(),
                            &mut filled,
                        )?;
                    }
                    (None, Some(cell)) => filled.push(cell),
                    (None, None) => filled.push_null(),
                }
            }
        }
        batch.rows = filled;
        batch.unchanged = unchanged.into_iter().collect();
        batch.unknown = unknown.into_iter().collect();
        Ok(batch)
    }

    /// Returns two sets of positions: all values that are omitted from the WAL or cannot be
    /// computed because an input is omitted, and those among them that may have changed.
    fn unavailable_cells(
        &self,
        rows: &[u32],
        unchanged: &[(u32, u32)],
    ) -> (CellPositions, CellPositions) {
        let mut all: CellPositions = unchanged.iter().copied().collect();
        let mut unknown = CellPositions::new();
        for row in rows {
            for (cell, column) in &self.columns {
                let inputs = { self.inputs.iter() }
                    .filter(|(_, input)| column.inputs.contains(input))
                    .map(|(cell, _)| unchanged.binary_search(&(*row, cell.index as u32)).is_ok());
                let inputs: Vec<bool> = inputs.collect();
                let position = (*row, cell.index as u32);
                if inputs.contains(&true) {
                    all.insert(position);
                }
                if inputs.contains(&true) && inputs.contains(&false) {
                    unknown.insert(position);
                }
            }
        }
        (all, unknown)
    }

    /// Returns the query that evaluates the generated columns, with one result row per requested
    /// row, in order. Values are in their types' output format, as in the stream. Inputs keep their
    /// collations, on which the expressions may depend.
    fn evaluation_query(
        &self,
        requested: &[u32],
        rows: &[&[Option<&[u8]>]],
        is_available: impl Fn(u32, &BatchColumn) -> bool,
    ) -> Result<String> {
        let mut list = Vec::with_capacity(requested.len());
        for (no, row) in requested.iter().enumerate() {
            let mut values = vec![no.to_string()];
            let available = self
                .columns
                .iter()
                .map(|(cell, _)| is_available(*row, cell));
            values.extend(available.map(|available| available.to_string()));
            for (cell, input) in &self.inputs {
                let value = self.input_literal(cell, input, rows[*row as usize][cell.index])?;
                values.push(format!("({value})::{}", input.r#type));
            }
            list.push(format!("({})", values.join(", ")));
        }
        let numbered = |word: &str, count: usize| -> String {
            (0..count).map(|no| format!(", \"{word}{no}\"")).collect()
        };
        let available = numbered("told ", self.columns.len());
        let input_names = numbered("input ", self.inputs.len());
        let inputs = self.inputs.iter().enumerate().map(|(no, (_, input))| {
            let collation = input.collation.as_ref();
            let collation = collation.map(|name| format!(" COLLATE {name}"));
            let (collation, name) = (collation.unwrap_or_default(), ident(&input.name));
            format!(", \"input {no}\"{collation} AS {name}")
        });
        let columns = self.columns.iter().enumerate().map(|(no, (_, column))| {
            let (expression, native) = (&column.expression, &column.r#type);
            format!(", CASE WHEN \"told {no}\" THEN ({expression})::{native} END AS c{no}")
        });
        let texts = (0..self.columns.len())
            .map(|no| format!("CASE num_nulls(c{no}) WHEN 0 THEN concat(c{no}) END"));
        Ok(format!(
            "SELECT {} FROM (SELECT \"row \"{} FROM (SELECT \"row \"{available}{} FROM (VALUES {}) v(\"row \"\
             {available}{input_names})) r) c ORDER BY \"row \"",
            texts.collect::<Vec<_>>().join(", "),
            columns.collect::<String>(),
            inputs.collect::<String>(),
            list.join(", "),
        ))
    }

    fn input_literal(
        &self,
        cell: &BatchColumn,
        input: &InputColumn,
        value: Option<&[u8]>,
    ) -> Result<String> {
        let Some(bytes) = value else {
            return Ok("NULL".to_owned());
        };
        if cell.conversion != TextConversion::Hex && std::str::from_utf8(bytes).is_err() {
            let what = format!(
                "{}.{} contains a value that is not valid UTF-8",
                self.table, input.name
            );
            return Err(Error::permanent(Code::LogUnusable, what));
        }
        Ok(pgoutput_text_conversion::to_sql_literal(
            cell.conversion,
            cell.width,
            bytes,
        ))
    }
}

/// Returns the indexes of the batch's complete rows, skipping old rows that contain only the key.
fn full_row_indexes(batch: &ChangeBatch) -> Vec<u32> {
    let mut rows = Vec::new();
    let mut next = 0;
    for op in &batch.ops {
        let olds = u32::from(matches!(op, ChangeOp::Update | ChangeOp::Delete));
        let end = next + op.rows() as u32;
        let first = if batch.old_is_key { next + olds } else { next };
        rows.extend(first..end);
        next = end;
    }
    rows
}

impl PgChangeStream {
    /// Records the generated columns to compute for a table. Returns `false` if another of its
    /// partitions defines them differently.
    pub(crate) fn register_generated(
        &mut self,
        no: TableNo,
        is_part: bool,
        computed: Option<GeneratedColumns>,
    ) -> bool {
        let known = self.generated.get(&no);
        if is_part && known.is_some() && known != computed.as_ref() {
            return false;
        }
        match computed {
            Some(computed) => self.generated.insert(no, computed),
            None => self.generated.remove(&no),
        };
        true
    }

    /// Fills in generated columns and queues the batches for the consumer. Reports a schema change
    /// if a column cannot be computed.
    pub(crate) async fn emit_batches(&mut self, batches: Vec<ChangeBatch>) -> Result<()> {
        for batch in batches {
            let no = batch.table;
            let Some(computed) = self.generated.get(&no) else {
                self.ready.push_back(ChangeEvent::Rows(batch));
                continue;
            };
            let session = Box::pin(self.catalog.session()).await?;
            match Box::pin(computed.fill(session, batch)).await {
                Ok(batch) => self.ready.push_back(ChangeEvent::Rows(batch)),
                Err(error) if error.class == ErrorClass::Permanent => {
                    let statement = format!(
                        "the values of generated column {} cannot be reproduced",
                        computed.column_names()
                    );
                    self.ready.push_back(ChangeEvent::Drift(SchemaChangeEvent {
                        evidence: DdlEvidence::Transaction {
                            at: self.committed_at,
                        },
                        position: self.poller.position(self.position),
                        tables: vec![no],
                        new: Vec::new(),
                        effect: DdlEffect::Rows,
                        added: None,
                        name: computed.table.clone(),
                        statement,
                        why: error.failure.what,
                    }));
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
