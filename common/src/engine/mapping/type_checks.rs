//! Gives a target column the CHECK constraint that stands for its source type: unsigned numbers, and
//! the values of an enum or a set. Every value that the source's type accepts satisfies it.
//!
//! The constraints have no names, so that renaming a table or column does not replace them.

use std::collections::BTreeSet;

use crate::engine::MappingContext;
use crate::engine::sql_dialect::Operation;
use crate::engine::type_name_parser::parse_canonical_type;
use crate::plan::data_loss::Loss;
use crate::schema::{CanonicalType, CheckConstraint, Column, Engine, TableSchema};
use crate::sql::lexer::TokenKind;

/// Adds the constraints to a table whose columns have their target types.
pub(crate) fn add_type_checks(
    source: &TableSchema,
    table: &mut TableSchema,
    context: &MappingContext<'_>,
) {
    let operators_and_operands = |sql: &str| {
        let tokens = context.to.syntax().tokens(sql);
        let tokens = tokens.filter(|token| {
            token.kind != TokenKind::Whitespace && !token.is_symbol('(') && !token.is_symbol(')')
        });
        Vec::from_iter(tokens.map(|token| token.value()))
    };
    for (from, to) in source.columns.iter().zip(&table.columns) {
        let Some(expression) = type_condition(from, to, context) else {
            continue;
        };
        // Django declares `CHECK (n >= 0)` on its unsigned columns.
        let wanted = operators_and_operands(&expression);
        let mut checks = table.checks.iter();
        if !checks.any(|check| operators_and_operands(&check.expression) == wanted) {
            let name = String::new();
            table.checks.push(CheckConstraint { name, expression });
        }
    }
}

fn is_unsigned(engine: Engine, column: &Column) -> bool {
    let mut attributes = column.native_type.split(' ').skip(1);
    !engine.facts().takes_any_value
        && (matches!(column.canonical, CanonicalType::Int { unsigned: true, .. })
            || attributes.any(|word| word.eq_ignore_ascii_case("unsigned")))
}

/// Returns the condition that the type of `source` implies and that of `target` does not.
fn type_condition(
    source: &Column,
    target: &Column,
    &MappingContext {
        from, to, version, ..
    }: &MappingContext<'_>,
) -> Option<String> {
    use CanonicalType as T;
    let lexis = &to.facts().lexis;
    let name = lexis.quoted(&target.name);
    let literal = |text: &str| format!("'{}'", text.replace('\'', "''"));
    let is_storable = |value: &&String| !value.contains('\0');
    match (
        &target.canonical,
        parse_canonical_type(to, &target.native_type)?,
    ) {
        (_, T::Int { .. } | T::Decimal { .. } | T::Numeric | T::Float32 | T::Float64) => {
            (is_unsigned(from, source) && !is_unsigned(to, target)).then(|| format!("{name} >= 0"))
        }
        // An engine that refuses other values writes this constraint with the column.
        (T::Enum { values }, T::Text { .. })
            if !to.dialect().refuses(Loss::NotAMember, target, version) =>
        {
            let values = values.iter().filter(is_storable);
            let values = Vec::from_iter(values.map(|value| literal(value)));
            Some(format!("{name} IN ({})", values.join(", ")))
        }
        // The members that occur must account for the whole length. Nested calls of `replace` would
        // overflow the parser stack of SQLite before 3.46.
        (T::Set { values }, T::Text { .. }) => {
            let position = to.sql_dialect().template(Operation::Position, version)?;
            let (start, end) = position.split_once("{1}")?;
            let start = start.replace("{0}", &format!("',' || {name} || ','"));
            let length = lexis.char_length;
            let members = BTreeSet::from_iter(values.iter().filter(is_storable));
            let terms = Vec::from_iter(members.into_iter().map(|member| {
                let enclosed = literal(&format!(",{member},"));
                format!(
                    "CASE WHEN {start}{enclosed}{end} > 0 THEN {length}({enclosed}) - 1 ELSE 0 END"
                )
            }));
            Some(format!(
                "{name} = '' OR {length}({name}) + 1 = {}",
                terms.join(" + ")
            ))
        }
        _ => None,
    }
}
