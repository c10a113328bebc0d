//! A row filter as a tree of column tests, and its SQL and CEL forms.
//!
//! Negations occur only in the leaves. A test that is an error in CEL, such as `NULL > 5`, can
//! therefore count as false: the predicate holds exactly if the filter returns true.

use crate::engine::predicate_syntax::{in_list_sql, is_canonical_uuid};
use crate::row::partition_hash::HashedType;
use crate::schema::{CanonicalType, Column, Engine, TableSchema};
use crate::transform::expression::check_bounds;

/// A condition on the rows of one table that means the same in CEL and in the SQL of its engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowPredicate {
    engine: Engine,
    root: Node,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Node {
    And(Box<Node>, Box<Node>),
    Or(Box<Node>, Box<Node>),
    Leaf(Box<ColumnTest>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ColumnTest {
    pub column: Column,
    /// If set, the remainder of the division by this positive number is tested.
    pub modulus: Option<i64>,
    /// If set, the value's partition hash is divided by `modulus`.
    pub hashed: Option<HashedType>,
    pub test: ValueTest,
    /// Whether a non-NULL value must fail `test`.
    pub is_negated: bool,
    /// The result for NULL, after any negation. `None` is an error in CEL.
    pub on_null: Option<bool>,
}

/// A test of a non-NULL value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ValueTest {
    Never,
    /// One of these integers. Booleans are 0 and 1.
    Integers(Vec<i64>),
    Strings(Vec<String>),
    /// An ordering operator, which CEL and SQL spell alike, and its right operand.
    Order(&'static str, i64),
    /// Like `Order`, by the bytes of a text.
    TextOrder(&'static str, String),
}

/// The kinds of column whose values a predicate can compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueKind {
    Boolean,
    Signed,
    Unsigned,
    /// A decimal without a fraction, which is a double in CEL.
    WholeDecimal,
    Text,
}

impl ValueKind {
    pub(super) fn from_column(column: &Column) -> Option<ValueKind> {
        Some(match column.canonical {
            CanonicalType::Bool => ValueKind::Boolean,
            CanonicalType::Int {
                bits: 64,
                unsigned: true,
            } => ValueKind::Unsigned,
            CanonicalType::Int { .. } => ValueKind::Signed,
            CanonicalType::Decimal { scale: 0, .. } => ValueKind::WholeDecimal,
            CanonicalType::Text { .. } | CanonicalType::Uuid | CanonicalType::Enum { .. } => {
                ValueKind::Text
            }
            _ => return None,
        })
    }
}

impl RowPredicate {
    /// Builds the predicate for one side, whose column for each test `resolve` returns. Returns
    /// `None` if a column is missing or the engine cannot test it exactly.
    pub(super) fn bind(
        filter: &Node,
        engine: Engine,
        resolve: &dyn Fn(&ColumnTest) -> Option<Column>,
    ) -> Option<RowPredicate> {
        let bind = |node: &Node| Some(Box::new(RowPredicate::bind(node, engine, resolve)?.root));
        let root = match filter {
            Node::And(left, right) => Node::And(bind(left)?, bind(right)?),
            Node::Or(left, right) => Node::Or(bind(left)?, bind(right)?),
            Node::Leaf(leaf) => {
                let mut bound = leaf.clone();
                bound.column = resolve(leaf)?;
                bound.is_exact_in(engine).then_some(Node::Leaf(bound))?
            }
        };
        Some(RowPredicate { engine, root })
    }

    /// Returns a parenthesized condition that is never NULL. `qualifier`, such as `OLD` or a table
    /// alias, precedes each column verbatim.
    pub fn sql(&self, qualifier: Option<&str>) -> String {
        self.root.format(["AND", "OR"], &|leaf| {
            leaf.sql(self.engine, qualifier, false)
        })
    }

    /// Like [`RowPredicate::sql`], but also selects the rows for which the filter is an error, so
    /// that reading the source reports them instead of skipping them.
    pub fn candidate_sql(&self, qualifier: Option<&str>) -> String {
        self.root.format(["AND", "OR"], &|leaf| {
            leaf.sql(self.engine, qualifier, true)
        })
    }

    /// Returns an equivalent row filter that is never an error. Returns `None` if CEL cannot express
    /// it for these column types within the limits on expressions.
    pub(crate) fn cel(&self) -> Option<String> {
        let divides_double = |leaf: &&ColumnTest| {
            leaf.modulus.is_some() && leaf.kind() == Some(ValueKind::WholeDecimal)
        };
        let text = self.root.format(["&&", "||"], &ColumnTest::cel);
        (!self.root.leaves().iter().any(divides_double) && check_bounds(&text).is_ok())
            .then_some(text)
    }

    /// Returns the names of the tested columns, sorted and without duplicates.
    pub fn columns(&self) -> Vec<&str> {
        let leaves = self.root.leaves().into_iter();
        let mut names = Vec::from_iter(leaves.map(|leaf| leaf.column.name.as_str()));
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Returns whether the predicate selects particular values, as for a tenant or shard. One that
    /// only excludes values, tests flags, or tests a range or text outside a key is likely to match
    /// the rows of other writers too.
    pub fn selects_values(&self, table: &TableSchema) -> bool {
        let mut names = table.primary_key.clone();
        for index in table.indexes.iter().filter(|index| index.unique) {
            names.extend(index.columns.iter().map(|column| column.name.clone()));
        }
        for key in &table.foreign_keys {
            names.extend_from_slice(&key.columns);
        }
        self.root.selects_values(&names)
    }
}

impl Node {
    fn format(&self, operators: [&str; 2], format_leaf: &dyn Fn(&ColumnTest) -> String) -> String {
        let (left, operator, right) = match self {
            Node::And(left, right) => (left, operators[0], right),
            Node::Or(left, right) => (left, operators[1], right),
            Node::Leaf(leaf) => return format_leaf(leaf),
        };
        let [left, right] = [left, right].map(|node| node.format(operators, format_leaf));
        format!("({left} {operator} {right})")
    }

    fn leaves(&self) -> Vec<&ColumnTest> {
        match self {
            Node::And(left, right) | Node::Or(left, right) => {
                [left.leaves(), right.leaves()].concat()
            }
            Node::Leaf(leaf) => vec![&**leaf],
        }
    }

    fn selects_values(&self, key: &[String]) -> bool {
        match self {
            Node::And(left, right) => left.selects_values(key) || right.selects_values(key),
            Node::Or(left, right) => left.selects_values(key) && right.selects_values(key),
            Node::Leaf(leaf) => match &leaf.test {
                ValueTest::Never => false,
                ValueTest::Order(..) | ValueTest::TextOrder(..) => {
                    leaf.modulus.is_some() || key.contains(&leaf.column.name)
                }
                ValueTest::Strings(values) => {
                    let are_uuids = values.iter().all(|value| is_canonical_uuid(value));
                    !leaf.is_negated && (are_uuids || key.contains(&leaf.column.name))
                }
                _ => {
                    leaf.modulus.is_some()
                        || (!leaf.is_negated && leaf.kind() != Some(ValueKind::Boolean))
                }
            },
        }
    }
}

impl ColumnTest {
    fn kind(&self) -> Option<ValueKind> {
        ValueKind::from_column(&self.column)
    }

    fn is_exact_in(&self, engine: Engine) -> bool {
        let syntax = engine.predicate_syntax();
        let fits = match (&self.test, self.kind()) {
            // PostgreSQL's `IS NULL` also holds for a composite value whose fields are all NULL.
            (ValueTest::Never, _) => return !engine.dialect().is_own_kind(&self.column),
            (_, None) => false,
            _ if self.hashed.is_some() => {
                self.hashed == hashed_type(&self.column)
                    && self
                        .hashed
                        .and_then(|hashed| syntax.hash_sql(hashed, "", 1))
                        .is_some()
            }
            (ValueTest::TextOrder(..), Some(kind)) => {
                kind == ValueKind::Text && syntax.text_order_sql(&self.column, "", "", "").is_some()
            }
            (ValueTest::Strings(_), Some(kind)) => kind == ValueKind::Text,
            (ValueTest::Integers(values), Some(ValueKind::Boolean)) => {
                self.modulus.is_none() && values.iter().all(|value| matches!(value, 0 | 1))
            }
            (_, Some(kind)) => !matches!(kind, ValueKind::Text | ValueKind::Boolean),
        };
        fits && syntax.can_test(&self.column, self.modulus.is_some())
    }

    fn sql(&self, engine: Engine, qualifier: Option<&str>, selects_errors: bool) -> String {
        let syntax = engine.predicate_syntax();
        let prefix = qualifier
            .map(|qualifier| format!("{qualifier}."))
            .unwrap_or_default();
        let name = prefix + &engine.facts().lexis.quoted(&self.column.name);
        let operand = match self.modulus {
            Some(modulus) => self
                .hashed
                .and_then(|hashed| syntax.hash_sql(hashed, &name, modulus))
                .unwrap_or_else(|| format!("{name} % {modulus}")),
            None => name.clone(),
        };
        let literal = |value: &i64| match self.kind() {
            Some(ValueKind::Boolean) => syntax.boolean_literal(*value != 0).to_owned(),
            _ => value.to_string(),
        };
        let mut test = match &self.test {
            ValueTest::Never => "1 = 0".to_owned(),
            ValueTest::Integers(values) => in_list_sql(&operand, values.iter().map(literal)),
            ValueTest::Strings(values) => syntax.text_in_sql(&self.column, &name, values),
            ValueTest::TextOrder(operator, bound) => syntax
                .text_order_sql(&self.column, &name, operator, bound)
                .expect("binding has checked that the engine orders text"),
            ValueTest::Order(operator, value) => format!("{operand} {operator} {value}"),
        };
        if self.is_negated {
            test = format!("NOT ({test})");
        }
        if selects_errors
            && self.test != ValueTest::Never
            && let Some(mistyped) = syntax.mistyped_sql(&name, self.kind() == Some(ValueKind::Text))
        {
            test = format!("({test} OR {mistyped})");
        }
        if !self
            .on_null
            .unwrap_or(selects_errors && self.column.nullable)
        {
            format!("({name} IS NOT NULL AND {test})")
        } else if self.column.canonical.is_dated() {
            // In MySQL, `IS NULL` on a bare NOT NULL column also finds zero dates.
            format!("(COALESCE({name}, NULL) IS NULL OR {test})")
        } else {
            format!("({name} IS NULL OR {test})")
        }
    }

    fn cel(&self) -> String {
        let name = cel_column(&self.column.name);
        let operand = match (self.modulus, self.hashed) {
            (Some(modulus), Some(hashed)) => format!("{}({name}, {modulus})", hashed.function()),
            (Some(modulus), _) if self.kind() == Some(ValueKind::Unsigned) => {
                format!("{name} % {modulus}u")
            }
            (Some(modulus), _) => format!("{name} % {modulus}"),
            (None, _) => name.clone(),
        };
        // An engine without a Boolean type reports the column as an integer.
        let integer = |value: &i64| match self.kind() {
            Some(ValueKind::Boolean) => format!("{}, {value}", *value != 0),
            _ => value.to_string(),
        };
        let list = |values: Vec<String>| format!("{operand} in [{}]", values.join(", "));
        let mut test = match &self.test {
            ValueTest::Never => list(Vec::new()),
            ValueTest::Integers(values) => list(values.iter().map(integer).collect()),
            ValueTest::Strings(values) => {
                list(values.iter().map(|value| cel_string(value)).collect())
            }
            ValueTest::TextOrder(operator, bound) => {
                format!("string({name}) {operator} {}", cel_string(bound))
            }
            ValueTest::Order(operator, value) => format!("{operand} {operator} {value}"),
        };
        if self.is_negated {
            test = format!("!({test})");
        }
        let accepts_null = self.modulus.is_none()
            && !matches!(self.test, ValueTest::Order(..) | ValueTest::TextOrder(..));
        match self.on_null.unwrap_or(false) {
            on_null if accepts_null && on_null == self.is_negated => test,
            true => format!("({name} == null || {test})"),
            false => format!("({name} != null && {test})"),
        }
    }
}

pub(super) fn hashed_type(column: &Column) -> Option<HashedType> {
    match column.canonical {
        CanonicalType::Int { .. } => Some(HashedType::Integer),
        CanonicalType::Text { .. } => Some(HashedType::Text),
        CanonicalType::Uuid => Some(HashedType::Uuid),
        _ => None,
    }
}

pub(super) fn cel_column(name: &str) -> String {
    const RESERVED: &str = "as break const continue else false for function if import in let loop \
                            namespace null package return true var void while";
    let is_identifier = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && !RESERVED.split(' ').any(|word| word == name);
    if is_identifier {
        name.to_owned()
    } else {
        format!("row[{}]", cel_string(name))
    }
}

fn cel_string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
