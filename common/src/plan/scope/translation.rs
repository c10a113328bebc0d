//! Translates a CEL row filter into column tests. Anything whose meaning in SQL could differ has no
//! translation.

use cel::common::ast::{Expr, IdedExpr, LiteralValue, operators};

use super::predicate::{ColumnTest, Node, ValueKind, ValueTest, hashed_type};
use crate::row::partition_hash::HashedType;
use crate::schema::{Column, TableSchema};
use crate::transform::expression::{referenced_column, syntax_tree};

/// CEL's ordering functions, each with its operator and the operator for exchanged operands.
const ORDERINGS: [(&str, &str, &str); 4] = [
    (operators::LESS, "<", ">"),
    (operators::LESS_EQUALS, "<=", ">="),
    (operators::GREATER, ">", "<"),
    (operators::GREATER_EQUALS, ">=", "<="),
];

pub(super) fn translate_filter(filter: &str, table: &TableSchema) -> Option<Node> {
    translate(&syntax_tree(filter)?, table, false)
}

/// Returns whether `filter` has conditions besides `condition`, or `None` unless that is the whole
/// filter or its last conjunct. Column tests are compared, so their spelling is irrelevant.
pub(super) fn extends_condition(
    filter: &str,
    condition: &str,
    table: &TableSchema,
) -> Option<bool> {
    let (tree, wanted) = (syntax_tree(filter)?, translate_filter(condition, table)?);
    let is_wanted = |node: &IdedExpr| translate(node, table, false).as_ref() == Some(&wanted);
    match &tree.expr {
        _ if is_wanted(&tree) => Some(false),
        Expr::Call(call) if call.func_name == operators::LOGICAL_AND => {
            is_wanted(call.args.last()?).then_some(true)
        }
        _ => None,
    }
}

fn translate(node: &IdedExpr, table: &TableSchema, is_negated: bool) -> Option<Node> {
    if let Some(column) = referenced_column(node, table) {
        let is_boolean = ValueKind::from_column(column) == Some(ValueKind::Boolean);
        let operand = Operand::new(column);
        return is_boolean.then(|| operand.leaf(ValueTest::Integers(vec![1]), None, is_negated));
    }
    let Expr::Call(call) = &node.expr else {
        return None;
    };
    match (call.func_name.as_str(), call.args.as_slice()) {
        (operators::LOGICAL_NOT, [inner]) => translate(inner, table, !is_negated),
        (function @ (operators::LOGICAL_AND | operators::LOGICAL_OR), [left, right]) => {
            let left = Box::new(translate(left, table, is_negated)?);
            let right = Box::new(translate(right, table, is_negated)?);
            let is_conjunction = (function == operators::LOGICAL_AND) != is_negated;
            Some(if is_conjunction {
                Node::And(left, right)
            } else {
                Node::Or(left, right)
            })
        }
        (operators::IN, [left, right]) => match &right.expr {
            Expr::List(list) => Operand::parse(left, table)?.membership(&list.elements, is_negated),
            _ => None,
        },
        (function, [left, right]) => {
            let is_exchanged = matches!(left.expr, Expr::Literal(_));
            let (operand, value) = if is_exchanged {
                (right, left)
            } else {
                (left, right)
            };
            if [operators::EQUALS, operators::NOT_EQUALS].contains(&function) {
                let is_negated = is_negated != (function == operators::NOT_EQUALS);
                return Operand::parse(operand, table)?
                    .membership(std::slice::from_ref(value), is_negated);
            }
            let (_, direct, exchanged) = ORDERINGS
                .into_iter()
                .find(|ordering| ordering.0 == function)?;
            let operator = if is_exchanged { exchanged } else { direct };
            if let Expr::Literal(LiteralValue::String(bound)) = &value.expr {
                let test = ValueTest::TextOrder(operator, bound.inner().to_owned());
                return Some(Operand::parse_string(operand, table)?.leaf(test, None, is_negated));
            }
            let operand = Operand::parse(operand, table)?;
            let test = ValueTest::Order(operator, operand.integer(value)?);
            Some(operand.leaf(test, None, is_negated))
        }
        _ => None,
    }
}

/// A column, its remainder, or the remainder of its partition hash.
struct Operand<'a> {
    column: &'a Column,
    modulus: Option<i64>,
    hashed: Option<HashedType>,
}

impl<'a> Operand<'a> {
    fn new(column: &'a Column) -> Operand<'a> {
        Operand {
            column,
            modulus: None,
            hashed: None,
        }
    }

    /// Parses `string(column)` for a text column.
    fn parse_string(node: &IdedExpr, table: &'a TableSchema) -> Option<Operand<'a>> {
        let Expr::Call(call) = &node.expr else {
            return None;
        };
        let ("string", [argument]) = (call.func_name.as_str(), call.args.as_slice()) else {
            return None;
        };
        let column = referenced_column(argument, table)?;
        (ValueKind::from_column(column)? == ValueKind::Text).then(|| Operand::new(column))
    }

    fn kind(&self) -> Option<ValueKind> {
        match self.hashed {
            Some(_) => Some(ValueKind::Signed),
            None => ValueKind::from_column(self.column),
        }
    }

    fn parse(node: &IdedExpr, table: &'a TableSchema) -> Option<Operand<'a>> {
        if let Expr::Call(call) = &node.expr
            && let [key, divisor] = call.args.as_slice()
            && let Expr::Literal(LiteralValue::Int(modulus)) = &divisor.expr
            && let Some(column) = referenced_column(key, table)
            && let Some(hashed) =
                hashed_type(column).filter(|hashed| hashed.function() == call.func_name)
        {
            let modulus = *modulus.inner();
            return (modulus > 0).then_some(Operand {
                column,
                modulus: Some(modulus),
                hashed: Some(hashed),
            });
        }
        if let Expr::Call(call) = &node.expr
            && let (operators::MODULO, [dividend, divisor]) =
                (call.func_name.as_str(), call.args.as_slice())
        {
            let column = referenced_column(dividend, table)?;
            let modulus = match (ValueKind::from_column(column)?, &divisor.expr) {
                (ValueKind::Signed, Expr::Literal(LiteralValue::Int(value))) => *value.inner(),
                (ValueKind::Unsigned, Expr::Literal(LiteralValue::UInt(value))) => {
                    i64::try_from(*value.inner()).ok()?
                }
                _ => return None,
            };
            return (modulus > 0).then_some(Operand {
                modulus: Some(modulus),
                ..Operand::new(column)
            });
        }
        referenced_column(node, table).map(Operand::new)
    }

    /// Returns the value of an integer literal that CEL compares exactly with the operand.
    fn integer(&self, node: &IdedExpr) -> Option<i64> {
        let value = match &node.expr {
            Expr::Literal(LiteralValue::Int(value)) => *value.inner(),
            Expr::Literal(LiteralValue::UInt(value)) => i64::try_from(*value.inner()).ok()?,
            _ => return None,
        };
        match self.kind()? {
            ValueKind::Signed | ValueKind::Unsigned | ValueKind::WholeDecimal => Some(value),
            ValueKind::Boolean | ValueKind::Text => None,
        }
    }

    fn membership(&self, values: &[IdedExpr], is_negated: bool) -> Option<Node> {
        let (mut integers, mut strings, mut has_null) = (Vec::new(), Vec::new(), false);
        for value in values {
            let Expr::Literal(literal) = &value.expr else {
                return None;
            };
            match (literal, self.kind()) {
                (LiteralValue::Null, _) => has_null = true,
                (LiteralValue::String(text), Some(ValueKind::Text))
                    if !text.inner().contains('\0') =>
                {
                    strings.push(text.inner().to_owned());
                }
                (LiteralValue::Boolean(flag), Some(ValueKind::Boolean)) => {
                    integers.push(i64::from(*flag.inner()))
                }
                // In CEL, a Boolean equals no value of another type.
                (LiteralValue::Boolean(_), Some(_)) | (_, Some(ValueKind::Boolean)) => {}
                _ => integers.push(self.integer(value)?),
            }
        }
        let test = match (integers.is_empty(), strings.is_empty()) {
            (true, true) => ValueTest::Never,
            (true, false) => ValueTest::Strings(strings),
            (false, _) => ValueTest::Integers(integers),
        };
        Some(self.leaf(test, self.modulus.is_none().then_some(has_null), is_negated))
    }

    fn leaf(&self, test: ValueTest, on_null: Option<bool>, is_negated: bool) -> Node {
        Node::Leaf(Box::new(ColumnTest {
            column: self.column.clone(),
            modulus: self.modulus,
            hashed: self.hashed,
            test,
            is_negated,
            on_null: on_null.map(|result| result != is_negated),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::CanonicalType;

    #[test]
    fn a_condition_is_found_by_its_structure() {
        let integer = CanonicalType::Int {
            bits: 32,
            unsigned: false,
        };
        let table = TableSchema {
            columns: vec![Column::new("k", "int", integer)],
            ..TableSchema::default()
        };
        for (filter, expected) in [
            ("k!=null && 5>k // comment", Some(false)),
            ("(k * k > 1 && k > 0) && (k != null && k < 5)", Some(true)),
            ("k == 9 || (k != null && k < 5)", None),
            ("(k != null && k < 6)", None),
        ] {
            let found = extends_condition(filter, "(k != null && k < 5)", &table);
            assert_eq!(found, expected, "{filter}");
        }
    }
}
