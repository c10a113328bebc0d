//! The columns of a planned table that Sterna decodes or converts.

use std::borrow::Cow;

use super::data_loss::{ColumnVerdict, Loss};
use super::{Plan, TablePlan};
use crate::row::conversion::CastClause;
use crate::schema::{
    CanonicalType, CellForm, Column, ColumnDefault, Engine, StoredForm, TableSchema,
};
use crate::spec::job::JobSpec;

impl Plan {
    pub(super) fn apply_conversions(&mut self, spec: &JobSpec) {
        let mut verdicts = self.tables.iter().flat_map(|table| &table.columns);
        if spec.source_encoding.is_some()
            && !spec.is_reload()
            && verdicts.all(|verdict| verdict.encoding.is_none())
        {
            let note = "the source encoding has no effect: it applies only to latin1 columns and \
                        to a SQL_ASCII database";
            self.notes.push(note.to_owned());
        }
        if spec.is_users_copy() {
            self.notes.extend(self.time_zone_notes(spec));
        }
        for table in &mut self.tables {
            table.apply_conversions(self.source.engine);
            if self.target.engine.facts().takes_any_value && spec.fed_side().is_source() {
                table.keep_time_notation();
            }
        }
    }

    /// Describes the stated time zones that convert nothing, and the SQL that a zone leaves unadapted.
    fn time_zone_notes(&self, spec: &JobSpec) -> Vec<String> {
        const NO_EFFECT: &str =
            "has no effect: it applies only between a type without a time zone and a type with one";
        let (mut notes, mut is_used) = (Vec::new(), false);
        for table in &self.tables {
            let is_zoned = |column: &Column| table.time_zone_name(&column.name).is_some();
            is_used = is_used
                || table
                    .columns
                    .iter()
                    .filter_map(ColumnVerdict::converter)
                    .any(|converter| converter.time_zone().is_some());
            for rule in table.rule.iter().flat_map(|rule| &rule.columns) {
                if matches!(rule.cast_clause(), Some(CastClause::TimeZone(zone)) if !zone.is_utc())
                    && !table.target_column(&rule.column).is_some_and(is_zoned)
                {
                    notes.push(format!(
                        "{}.{}: the time zone {NO_EFFECT}",
                        table.source.full_name(),
                        rule.column
                    ));
                }
            }
        }
        if !is_used && spec.time_zone().is_some_and(|zone| !zone.is_utc()) {
            notes.push(format!("the time zone {NO_EFFECT}"));
        } else if is_used && self.source.engine == self.target.engine {
            let note = "views, routines and expressions keep their SQL: review those that use a \
                        column with a converted time zone";
            notes.push(note.to_owned());
        }
        notes
    }
}

impl TablePlan {
    /// Marks the target's times as the application's text, whose notation the connector continues.
    fn keep_time_notation(&mut self) {
        use CanonicalType as T;
        for column in &mut self.target.columns {
            let is_time = matches!(
                column.canonical,
                T::Time { .. } | T::DateTime { .. } | T::Timestamp { .. }
            );
            if is_time && self.form == CellForm::Canonical && column.generated.is_none() {
                column.stored_as = Some(StoredForm::Iso8601Local);
            }
        }
    }

    /// Gives the rows the types of their converted values, which are written and verified.
    pub(super) fn apply_conversions(&mut self, from: Engine) {
        // Unless it was inherited from the source, `Number` describes an existing target column.
        for column in &mut self.target.columns {
            column
                .stored_as
                .take_if(|form| *form != StoredForm::Number || from.facts().takes_any_value);
        }
        if !self.columns.iter().any(ColumnVerdict::is_converted) {
            return;
        }
        let mut rows = self.rows().clone();
        let copied = rows
            .columns
            .iter_mut()
            .filter(|column| column.generated.is_none());
        for (column, verdict) in copied.zip(&self.columns) {
            if verdict
                .encoding
                .iter()
                .any(|encoding| encoding.is_read_as_latin1)
            {
                self.form = CellForm::Canonical;
            }
            let Some(conversion) = verdict.converter() else {
                continue;
            };
            let converted = conversion.output_type(&column.canonical);
            // A dynamically typed binary column that becomes text or a timestamp often holds text.
            if from.facts().takes_any_value
                && matches!(column.canonical, CanonicalType::Bytes { .. })
                && converted != CanonicalType::Uuid
            {
                let name = self.source_name(&column.name).to_owned();
                let sources = self
                    .source
                    .columns
                    .iter_mut()
                    .filter(|source| source.name == name);
                sources.for_each(|source| source.stored_as = Some(StoredForm::Bytes));
            }
            column.canonical = converted;
        }
        self.binary = false;
        self.shaped = Some(rows);
    }

    /// Returns [`TablePlan::rows`] with the types that the values have before their conversion.
    pub(crate) fn unconverted_rows(&self) -> Cow<'_, TableSchema> {
        let mut rows = Cow::Borrowed(self.rows());
        for (row, verdict) in self.rows().copied_columns().zip(&self.columns) {
            if verdict.conversion.is_some()
                && let Some(source) = self.source_column(row)
            {
                let columns = rows
                    .to_mut()
                    .columns
                    .iter_mut()
                    .filter(|column| column.name == row.name);
                columns.for_each(|column| column.canonical.clone_from(&source.canonical));
            }
        }
        rows
    }

    /// Returns the constant default of a target column's source, converted like its values.
    pub fn converted_default(&self, from: Engine, target_name: &str) -> Option<ColumnDefault> {
        let mut columns = self.rows().copied_columns().zip(&self.columns);
        let (row, verdict) = columns.find(|(_, verdict)| verdict.column == target_name)?;
        super::mapping::converted_default(from, self.source_column(row)?, verdict)
            .map(ColumnDefault::Literal)
    }

    /// Returns the source name of a column of [`TablePlan::rows`]. A computed column keeps its own.
    pub fn source_name<'a>(&'a self, name: &'a str) -> &'a str {
        let rule = self.rule.as_ref().and_then(|rule| rule.behind(name));
        rule.map_or(name, |rule| &rule.column)
    }

    /// Returns the source column of a column of [`TablePlan::rows`], or `None` if it is computed.
    pub(crate) fn source_column(&self, row: &Column) -> Option<&Column> {
        self.source.column(self.source_name(&row.name))
    }

    /// Returns the source columns whose stored values cannot be derived from the converted ones.
    pub fn irreversible_columns(&self) -> impl Iterator<Item = &Column> {
        let columns = self.rows().copied_columns().zip(&self.columns);
        columns.filter_map(|(row, verdict)| {
            self.source_column(row).filter(|source| {
                verdict.encoding.is_some()
                    || matches!(source.stored_as, Some(StoredForm::Text | StoredForm::Bytes))
                    || verdict
                        .converter()
                        .is_some_and(|converter| converter.inverse(&source.canonical).is_none())
            })
        })
    }

    /// Returns the source value of a value of the copied column at `index`, for looking up its row.
    /// Returns `None` if the conversion cannot be reversed.
    pub fn source_value<'a>(&self, index: usize, cell: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let Some(verdict) = self.columns.get(index) else {
            return Some(cell.into());
        };
        let is_rounded = verdict
            .losses
            .iter()
            .any(|possible| possible.accepted && possible.loss == Loss::NumberRange);
        let value = match verdict.converter() {
            Some(conversion) if is_rounded && conversion.inexact_values().is_some() => return None,
            Some(conversion) => {
                let source = self.source_column(self.rows().copied_columns().nth(index)?)?;
                conversion.inverse(&source.canonical)?.apply(cell)?
            }
            None => cell.into(),
        };
        (verdict.encoding.is_none() || value.is_ascii()).then_some(value)
    }
}
