//! The state of one translation, and the construction of target SQL within its limits.

use std::collections::BTreeSet;

use sqlparser::ast::Ident;

use super::parse::{self, NESTING_MAX, too_complex};
use super::relations::{Relations, TimeZones};
use super::scope::Scope;
use super::value::{Evaluated, Fidelity, Kind, Output, Value};
use super::{Purpose, Result, Server, Translator, refuse};
use crate::engine::sql_dialect::{Collation, Operation, Semantics, Typing};
use crate::schema::{TableRef, TableSchema};

/// The work allowed for one translation, in bytes of SQL built. Some rules repeat an operand, which
/// doubles the size with each level of nesting.
const WORK_MAX: usize = 16 << 20;
/// The work charged for a syntax node or a column.
pub(crate) const NODE_WORK: usize = 256;
const OUTPUT_BYTES_MAX: usize = 512 << 10;

/// A query named by WITH.
pub(super) struct CommonTable {
    pub name: String,
    pub target_name: String,
    pub outputs: Vec<Output>,
}

pub(super) struct Context<'a> {
    pub from: Server<'a>,
    pub to: Server<'a>,
    pub source: &'static Semantics,
    pub target: &'static Semantics,
    /// The SQL that is translated.
    pub input: &'a str,
    /// `None` for a view.
    pub purpose: Option<Purpose>,
    /// The source and target table of a scalar expression.
    pub table: Option<(&'a TableSchema, &'a TableSchema)>,
    /// The zones of the table whose columns are being read.
    pub time_zones: TimeZones,
    pub columns_read: Vec<String>,
    pub relations: &'a Relations,
    /// The schema of unqualified relations.
    pub schema: Option<&'a str>,
    pub scope: Scope<'a>,
    pub outer_scopes: Vec<Scope<'a>>,
    pub common_tables: Vec<CommonTable>,
    /// The table aliases on the target, in lower case. They are unique in the whole statement.
    pub table_aliases: BTreeSet<String>,
    pub reads: BTreeSet<TableRef>,
    pub volatile: bool,
    pub reads_session_zone: bool,
    pub caveats: BTreeSet<String>,
    /// For each UPPER and LOWER, whether its treatment of non-ASCII letters matters.
    pub case_conversions: Vec<bool>,
    /// The conditions under which a CHECK constraint is not enforced.
    pub exemptions: BTreeSet<String>,
    /// The caveats about unusual data, which every purpose tolerates.
    pub notes: BTreeSet<String>,
    /// The operands of the incomplete nodes of a CHECK constraint.
    pub evaluated: Vec<Evaluated>,
    depth: usize,
    work: usize,
}

impl<'a> Context<'a> {
    pub(super) fn new(
        Translator { from, to }: Translator<'a>,
        input: &'a str,
        relations: &'a Relations,
        purpose: Option<Purpose>,
    ) -> Self {
        Context {
            from,
            to,
            source: from.engine.sql_dialect().semantics(),
            target: to.engine.sql_dialect().semantics(),
            input,
            purpose,
            table: None,
            time_zones: TimeZones::new(),
            columns_read: Vec::new(),
            relations,
            schema: None,
            scope: Scope::default(),
            outer_scopes: Vec::new(),
            common_tables: Vec::new(),
            table_aliases: BTreeSet::new(),
            reads: BTreeSet::new(),
            volatile: false,
            reads_session_zone: false,
            caveats: BTreeSet::new(),
            case_conversions: Vec::new(),
            exemptions: BTreeSet::new(),
            notes: BTreeSet::new(),
            evaluated: Vec::new(),
            depth: 0,
            work: 0,
        }
    }

    pub(crate) fn source_is_strict(&self) -> bool {
        self.source.typing == Typing::Strict
    }

    pub(crate) fn source_is_dynamic(&self) -> bool {
        self.source.typing == Typing::Dynamic
    }

    pub(crate) fn target_is_dynamic(&self) -> bool {
        self.target.typing == Typing::Dynamic
    }

    pub(crate) fn is_same_engine(&self) -> bool {
        self.from.engine == self.to.engine
    }

    pub(super) fn caveat(&mut self, caveat: impl Into<String>) {
        self.caveats.insert(caveat.into());
    }

    pub(crate) fn all_caveats(&self) -> Vec<String> {
        let mut caveats = self.caveats.clone();
        if self.case_conversions.contains(&true) {
            caveats
                .insert("the engines convert the case of non-ASCII letters differently".to_owned());
        }
        caveats.into_iter().collect()
    }

    /// Refuses a construct whose result depends on more than the row, where the target forbids it.
    pub(crate) fn require_mutable(&self, dependency: &str) -> Result<()> {
        match self.purpose {
            None | Some(Purpose::Default(_)) => Ok(()),
            Some(_) => refuse(format!("it depends on {dependency}")),
        }
    }

    pub(super) fn charge(&mut self, work: usize) -> Result<()> {
        self.work = self.work.saturating_add(work);
        if self.work > WORK_MAX {
            too_complex()
        } else {
            Ok(())
        }
    }

    /// Accounts for SQL that was built.
    pub(crate) fn charge_sql(&mut self, sql: &str) -> Result<()> {
        if sql.len() > OUTPUT_BYTES_MAX {
            too_complex()
        } else {
            self.charge(sql.len())
        }
    }

    /// Runs one level of recursion.
    pub(super) fn nested<T>(
        &mut self,
        translate: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        self.charge(NODE_WORK)?;
        if self.depth == NESTING_MAX {
            return too_complex();
        }
        self.depth += 1;
        let result = translate(self);
        self.depth -= 1;
        result
    }

    pub(super) fn name(&self, ident: &Ident) -> String {
        parse::name(ident, self.from.engine)
    }

    /// Compares column names as the source does.
    pub(super) fn same_name(&self, left: &str, right: &str) -> bool {
        self.from.engine.facts().names.alike(left, right)
    }

    pub(crate) fn same_table_name(&self, left: &str, right: &str) -> bool {
        left == right
            || (self.from.engine.facts().names.folds_tables && self.same_name(left, right))
    }

    pub(super) fn quote(&self, name: &str) -> String {
        self.to.engine.facts().lexis.quoted(name)
    }

    pub(super) fn string(&self, text: &str) -> Result<Value> {
        if text.contains('\0') {
            return refuse("a string contains a NUL character");
        }
        let mut escaped = text.replace('\'', "''");
        if self.to.engine.facts().lexis.escapes {
            escaped = escaped.replace('\\', "\\\\");
        }
        Ok(Value::constant(format!("'{escaped}'"), Kind::Text, text))
    }

    pub(super) fn template(&self, operation: Operation) -> Result<&'static str> {
        if let Some(template) = self
            .to
            .engine
            .sql_dialect()
            .template(operation, self.to.version)
        {
            return Ok(template);
        }
        let missing = match operation {
            Operation::Join { .. } => "string aggregate with DISTINCT or ORDER BY",
            Operation::FullJoin => "FULL JOIN",
            Operation::AddMonths | Operation::AddComputedMonths => {
                "addition of months that stops at the end of a month"
            }
            Operation::RandomHex => "function for random bytes",
            _ => "equivalent for one of its functions",
        };
        refuse(format!("the target has no portable {missing}"))
    }

    pub(super) fn apply(
        &mut self,
        operation: Operation,
        operands: &[&Value],
        kind: Kind,
    ) -> Result<Value> {
        self.build(self.template(operation)?, operands, kind)
    }

    /// Fills in a template, which must not contain names or strings from the input. The result
    /// inherits the properties of its operands.
    pub(super) fn build(
        &mut self,
        template: &str,
        operands: &[&Value],
        kind: Kind,
    ) -> Result<Value> {
        let texts: Vec<&str> = operands
            .iter()
            .map(|operand| operand.sql.as_str())
            .collect();
        let mut value = Value::new(fill_template(template, &texts), kind);
        self.charge_sql(&value.sql)?;
        for operand in operands.iter().filter(|_| kind != Kind::Boolean) {
            value.fidelity = value.fidelity.max(operand.fidelity);
            value.is_bigint |= operand.is_bigint;
            value.may_be_integer |= operand.may_be_integer;
            value.has_other_encoding |= operand.has_other_encoding;
        }
        // A dynamically typed engine keeps a collation only on a plain column.
        if kind.is_text() && !self.source_is_dynamic() {
            value.source_collation =
                merge_collations(operands.iter().map(|operand| operand.source_collation));
        }
        if kind.is_text() {
            value.target_collation =
                merge_collations(operands.iter().map(|operand| operand.target_collation));
        }
        Ok(value)
    }

    /// Adds a caveat if a value is inexact, before an operation that magnifies a small difference.
    pub(crate) fn require_exact(&mut self, value: &Value) {
        match value.fidelity {
            Fidelity::Exact => {}
            Fidelity::Unordered => {
                self.caveat("it depends on the unspecified order of a string aggregate")
            }
            Fidelity::Unrounded | Fidelity::Approximate => self.rounding_caveat(),
        }
    }

    pub(crate) fn rounding_caveat(&mut self) {
        self.caveat("it depends on the last digits of a number that the engines round differently");
    }
}

/// Returns the collation of an operation. Engines choose differently among collations that disagree,
/// so nothing is assumed about the result.
pub(crate) fn merge_collations(
    collations: impl Iterator<Item = Option<Collation>>,
) -> Option<Collation> {
    collations.flatten().reduce(|left, right| Collation {
        is_insensitive: left.is_insensitive
            || right.is_insensitive
            || left.ignores_trailing_spaces != right.ignores_trailing_spaces,
        ignores_trailing_spaces: left.ignores_trailing_spaces && right.ignores_trailing_spaces,
        sorts_by_code_point: left.sorts_by_code_point && right.sorts_by_code_point,
    })
}

/// Substitutes in one pass, so that braces inside an operand stay as they are.
fn fill_template(template: &str, operands: &[&str]) -> String {
    let (mut sql, mut rest) = (String::new(), template);
    while let Some((before, after)) = rest.split_once('{')
        && let Some((placeholder, after)) = after.split_once('}')
    {
        sql.push_str(before);
        match placeholder.parse::<usize>() {
            Ok(position) => sql.push_str(operands[position]),
            Err(_) => sql.push_str(&operands.join(placeholder)),
        }
        rest = after;
    }
    sql + rest
}
