//! Applies the column clauses of `ALTER TABLE` to a list of columns, as the server does.

use common::plan::TablePlan;
use common::schema::difference::{Backfill, ColumnOrigin};
use common::schema::history::{ColumnId, TableHistory};
use common::schema::{CanonicalType, CellForm, Column, TableSchema};

use super::backfill::backfill;
use super::ddl_scan::equals_ignoring_case;
use crate::cdc::binlog::query_event::SessionContext;
use crate::cdc::ddl_parser::alter_table::{AlterClause, ColumnChange};
use crate::cdc::ddl_parser::column_definition::{ColumnDefinition, Placement, charset_of};
use crate::cdc::decode::rows_event::source_columns;
use crate::cdc::decode::type_change::{CellRewrite, has_charset, has_same_encoding};

pub(super) struct TracedColumn {
    pub id: ColumnId,
    pub column: Column,
    /// The column's name in the plan, unless it was added since.
    pub planned_name: Option<String>,
    /// The value in the rows of layouts that lack `id`.
    pub backfill: Backfill,
    /// Whether a statement may have changed values. The column has then received a new `id`.
    pub is_converted: bool,
    is_in_primary_key: bool,
}

impl TracedColumn {
    pub(super) fn origin(&self) -> ColumnOrigin {
        match &self.planned_name {
            Some(name) => ColumnOrigin::Kept(name.clone()),
            None => ColumnOrigin::Added(self.backfill.clone()),
        }
    }
}

pub(super) struct ColumnReplay {
    pub columns: Vec<TracedColumn>,
    pub last_id: ColumnId,
    form: CellForm,
    default_charset: Option<String>,
    /// Whether a replayed definition has taken the table's default character set.
    uses_default_charset: bool,
}

impl ColumnReplay {
    pub(super) fn new(
        plan: &TablePlan,
        history: &TableHistory,
        mut last_id: ColumnId,
    ) -> ColumnReplay {
        let trace = |column: Column| {
            let id = history
                .column_ids
                .get(&column.name)
                .copied()
                .unwrap_or_else(|| next_id(&mut last_id));
            TracedColumn {
                id,
                planned_name: Some(column.name.clone()),
                backfill: history
                    .backfills
                    .get(&id)
                    .cloned()
                    .unwrap_or(Backfill::Unknown),
                is_converted: false,
                is_in_primary_key: plan.source.primary_key.contains(&column.name),
                column: Column {
                    default: None,
                    collation: None,
                    comment: String::new(),
                    ..column
                },
            }
        };
        let columns = source_columns(&plan.source)
            .into_iter()
            .map(trace)
            .collect();
        ColumnReplay {
            columns,
            last_id,
            form: plan.form,
            default_charset: default_charset(&plan.source),
            uses_default_charset: false,
        }
    }

    pub(super) fn layout(&self) -> Vec<(ColumnId, Column)> {
        self.columns
            .iter()
            .map(|traced| (traced.id, traced.column.clone()))
            .collect()
    }

    /// Returns whether the replay has arrived at the columns of an inspected table.
    pub(super) fn matches(&self, table: &TableSchema) -> bool {
        let is_same = |(traced, inspected): (&TracedColumn, &Column)| {
            let column = &traced.column;
            equals_ignoring_case(&column.name, &inspected.name)
                && has_same_encoding(column, inspected)
                && column.nullable == inspected.nullable
        };
        self.columns.len() == table.columns.len()
            && self.columns.iter().zip(&table.columns).all(is_same)
            && (!self.uses_default_charset || self.default_charset == default_charset(table))
    }

    /// Applies one statement. Returns `None` if the resulting columns are unknown.
    ///
    /// Clauses refer to columns by their old names, but `AFTER` uses the new names.
    pub(super) fn alter(
        &mut self,
        clauses: &[AlterClause],
        session: &SessionContext,
    ) -> Option<()> {
        for clause in clauses {
            if let AlterClause::DefaultCharset(charset) = clause {
                self.default_charset = Some(charset.clone());
            }
        }
        let old_names =
            Vec::from_iter(self.columns.iter().map(|traced| traced.column.name.clone()));
        let old_index = |name: &str| {
            old_names
                .iter()
                .position(|old_name| equals_ignoring_case(old_name, name))
        };
        let (mut changed, mut dropped, mut placed) = (Vec::new(), Vec::new(), Vec::new());
        for clause in clauses {
            match clause {
                AlterClause::AddColumn {
                    definition,
                    if_not_exists,
                } => {
                    let definition = definition.as_deref()?;
                    if !if_not_exists || old_index(&definition.column.name).is_none() {
                        placed.push((definition, Some(self.added(definition, clauses, session)?)));
                    }
                }
                AlterClause::ChangeColumn {
                    name,
                    if_exists: true,
                    ..
                } if old_index(name).is_none() => {}
                AlterClause::ChangeColumn { name, change, .. } => {
                    let index = old_index(name).filter(|index| !changed.contains(index))?;
                    changed.push(index);
                    match change {
                        ColumnChange::Drop => dropped.push(self.columns[index].id),
                        ColumnChange::Rename(to) => self.columns[index].column.name.clone_from(to),
                        ColumnChange::Redefine(definition) => {
                            self.redefine(index, definition, session)?;
                            placed.push((definition.as_ref(), None));
                        }
                    }
                }
                AlterClause::Unknown => return None,
                _ => {}
            }
        }
        self.columns.retain(|column| !dropped.contains(&column.id));
        placed
            .into_iter()
            .try_for_each(|(definition, added)| self.place(definition, added))
    }

    fn index_of(&self, name: &str) -> Option<usize> {
        self.columns
            .iter()
            .position(|traced| equals_ignoring_case(&traced.column.name, name))
    }

    /// Inserts an added column, or moves a redefined one.
    fn place(&mut self, definition: &ColumnDefinition, added: Option<TracedColumn>) -> Option<()> {
        let (index, column) = match (self.index_of(&definition.column.name), added) {
            (None, Some(added)) => (self.columns.len(), added),
            (Some(index), None) => (index, self.columns.remove(index)),
            _ => return None,
        };
        let index = match &definition.placement {
            None => index,
            Some(Placement::First) => 0,
            Some(Placement::After(name)) => self.index_of(name)? + 1,
        };
        self.columns.insert(index, column);
        Some(())
    }

    /// Returns the defined column with its effective nullability and character set.
    fn resolve(
        &mut self,
        definition: &ColumnDefinition,
        session: &SessionContext,
    ) -> Option<Column> {
        let mut column = definition.column.clone();
        column.nullable &= !(definition.is_implicit_timestamp && session.has_required_timestamps);
        if !has_charset(&column) {
            column.charset = None;
        } else if column.charset.is_none() {
            column.charset = Some(self.default_charset.clone()?);
            self.uses_default_charset = true;
        }
        (!session.has_unusual_mode).then_some(column)
    }

    fn added(
        &mut self,
        definition: &ColumnDefinition,
        clauses: &[AlterClause],
        session: &SessionContext,
    ) -> Option<TracedColumn> {
        let column = self.resolve(definition, session)?;
        // MariaDB fills the column with a default that another clause sets.
        let has_other_default = clauses.iter().any(|clause| {
            matches!(clause, AlterClause::ColumnDefault(name) if equals_ignoring_case(name, &column.name))
        });
        Some(TracedColumn {
            id: next_id(&mut self.last_id),
            planned_name: None,
            backfill: if has_other_default {
                Backfill::Unknown
            } else {
                backfill(definition, &column, self.form, session)
            },
            is_converted: false,
            is_in_primary_key: false,
            column,
        })
    }

    fn redefine(
        &mut self,
        index: usize,
        definition: &ColumnDefinition,
        session: &SessionContext,
    ) -> Option<()> {
        let mut new = self.resolve(definition, session)?;
        let has_generated = self
            .columns
            .iter()
            .any(|traced| traced.column.generated.is_some());
        let traced = &mut self.columns[index];
        let old = &traced.column;
        new.nullable &= !traced.is_in_primary_key;
        // A TIMESTAMP replaces NULL with the current time even in strict mode.
        let replaces_null = match new.canonical {
            CanonicalType::Timestamp { .. } => !new.nullable || definition.is_implicit_timestamp,
            _ => !new.nullable && !session.is_strict(),
        };
        let computes_values = (old.nullable && replaces_null)
            || (new.auto_increment && !old.auto_increment)
            || old.generated.is_some()
            || new.generated.is_some();
        let rewrite = CellRewrite::between(old, &new, self.form, session.is_strict());
        // A generated column may depend on the text of the value.
        let rewrite =
            rewrite.filter(|rewrite| !has_generated || *rewrite == CellRewrite::Unchanged);
        match rewrite.filter(|_| !computes_values) {
            Some(rewrite) => {
                if let Backfill::Value(cell) = &mut traced.backfill {
                    rewrite.write(&std::mem::take(cell), cell);
                }
            }
            None => {
                traced.id = next_id(&mut self.last_id);
                (traced.backfill, traced.is_converted) = (Backfill::Unknown, true);
            }
        }
        traced.column = new;
        Some(())
    }
}

pub(super) fn next_id(last_id: &mut ColumnId) -> ColumnId {
    *last_id += 1;
    *last_id
}

fn default_charset(table: &TableSchema) -> Option<String> {
    let mut options = table.native_options.split_whitespace();
    charset_of(options.find_map(|option| {
        option
            .strip_prefix("CHARSET=")
            .or(option.strip_prefix("COLLATE="))
    })?)
}
