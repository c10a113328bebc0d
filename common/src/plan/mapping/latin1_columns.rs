//! Finds the columns that are garbled if an application has stored UTF-8 in `latin1` columns.

use super::column_fidelity::TablePair;
use crate::engine::value_storage::SpecialType;
use crate::row::conversion::encoding::looks_like_utf8_in_latin1;
use crate::schema::{CanonicalType, Column, Engine, TableSchema};
use crate::spec::job::JobSpec;
use crate::transform::Expression;

fn special_type(engine: Engine, column: &Column) -> Option<SpecialType> {
    engine.dialect().values().special_type(column)
}

/// Reverse replication reads text that Sterna itself has encoded.
fn examines_latin1(spec: &JobSpec) -> bool {
    let feeds_source = spec.fed_side().is_source();
    !feeds_source && !spec.has_earlier_defaults
}

/// Returns the columns that an expression reads. Other checks report an invalid expression.
fn inputs<'a>(expression: &str, table: &'a TableSchema) -> Vec<&'a Column> {
    let compiled = Expression::compile(expression, table).ok();
    let indexes = compiled.iter().flat_map(Expression::uses);
    Vec::from_iter(indexes.filter_map(|index| table.copied_columns().nth(index)))
}

impl TablePair<'_> {
    /// Returns whether the column converts text from `latin1`, or is computed from such text.
    pub(super) fn may_garble(&self, source: &Column, target: &Column) -> bool {
        let may_hold_utf8 =
            |column: &Column| match (special_type(self.context.from, column), &column.canonical) {
                (Some(SpecialType::Latin1Text), _) => true,
                (
                    Some(SpecialType::Latin1Labels),
                    CanonicalType::Enum { values } | CanonicalType::Set { values },
                ) => values
                    .iter()
                    .any(|label| looks_like_utf8_in_latin1(label.as_bytes())),
                _ => false,
            };
        let reads_latin1 = match self.origin.expression(&source.name).zip(self.unshaped) {
            Some((expression, table)) => inputs(expression, table).into_iter().any(may_hold_utf8),
            None => may_hold_utf8(source),
        };
        let stays_latin1 = matches!(
            special_type(self.context.to, target),
            Some(SpecialType::Latin1Text | SpecialType::Latin1Labels)
        );
        reads_latin1 && !stays_latin1 && examines_latin1(self.spec)
    }

    /// Returns whether the row filter has text outside ASCII and reads the decoded column. The filter sees
    /// the value before it is decoded, so that text would not match.
    pub(super) fn filter_misreads(&self, decoded: &Column) -> bool {
        let filter = self.origin.rule.and_then(|rule| rule.filter.as_deref());
        let name = self.origin.column(&decoded.name);
        let is_misread = |(filter, table): (&str, &TableSchema)| {
            !filter.is_ascii() && inputs(filter, table).iter().any(|input| input.name == name)
        };
        examines_latin1(self.spec) && filter.zip(self.unshaped).is_some_and(is_misread)
    }
}
