//! The columns of a planned table that Sterna decodes or converts.

use super::TablePlan;
use crate::schema::{Column, StoredForm};

impl TablePlan {
    /// Returns the source name of a column of [`TablePlan::rows`]. A computed column keeps its own.
    pub fn source_name<'a>(&'a self, name: &'a str) -> &'a str {
        let rule = self.rule.as_ref().and_then(|rule| rule.behind(name));
        rule.map_or(name, |rule| &rule.column)
    }

    /// Returns the source column of a column of [`TablePlan::rows`], or `None` if it is computed.
    pub fn source_column(&self, row: &Column) -> Option<&Column> {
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
                        .is_some_and(|it| it.inverse(&source.canonical).is_none())
            })
        })
    }
}
