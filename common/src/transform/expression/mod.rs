//! CEL expressions over source columns, used for row filters and computed columns. Syntax errors,
//! unknown columns and functions, and type mismatches are reported during planning. Error messages
//! never include values, because a column may be masked.

mod complexity;
pub(crate) mod computed_column;
mod exact_numbers;
mod hash_functions;
mod memory_budget;

use std::sync::{Arc, OnceLock};

use cel::common::ast::{EntryExpr, Expr, IdedExpr, LiteralValue};
use cel::parser::PrattParser;
use cel::{Context, Env, ExecutionError, Value, extensions};

use crate::base::did_you_mean::closest_match;
use crate::row::partition_hash::HashedType;
use crate::schema::{CanonicalType, Column, TableSchema};

/// Maximum length of an expression, which bounds the parser's work.
const EXPRESSION_BYTES_MAX: usize = 8 << 10;
/// Maximum number of tokens in an expression; the next constant limits nesting. The parser and
/// evaluator recurse, using tens of KiB of stack per bracket in the worst build profile. A test
/// checks both limits with three quarters of a 2 MiB thread stack.
const TOKENS_MAX: usize = 80;
const DEPTH_MAX: usize = 12;
/// The variable for accessing columns whose names are not CEL identifiers, as in `row["order no"]`.
const ROW_VARIABLE: &str = "row";
/// CEL's type names, which are valid identifiers without being columns.
const CEL_TYPE_NAMES: [&str; 11] = [
    "bool",
    "int",
    "uint",
    "double",
    "bytes",
    "string",
    "list",
    "map",
    "null_type",
    "type",
    "dyn",
];
/// The functions and macros that an expression may call. Operators, whose internal names do not
/// start with a letter, are always allowed.
const ALLOWED_FUNCTIONS: [&str; 33] = [
    "size",
    "contains",
    "startsWith",
    "endsWith",
    "matches",
    "int",
    "uint",
    "double",
    "string",
    "bytes",
    "bool",
    "type",
    "dyn",
    "has",
    "all",
    "exists",
    "exists_one",
    "map",
    "filter",
    "join",
    "charAt",
    "indexOf",
    "lastIndexOf",
    "lowerAscii",
    "upperAscii",
    "trim",
    "replace",
    "split",
    "substring",
    "format",
    "reverse",
    HashedType::Text.function(),
    HashedType::Uuid.function(),
];

/// A CEL expression that has been compiled and validated against a table.
#[derive(Debug)]
pub struct Expression {
    program: IdedExpr,
    /// The columns referenced by identifier.
    direct_columns: Vec<ColumnBinding>,
    /// The columns referenced as `row["name"]` or `row.name`.
    row_columns: Vec<ColumnBinding>,
    /// The decimal columns that are also read as text. See [`exact_numbers`].
    exact_columns: Vec<ColumnBinding>,
    sample_result: Option<Value>,
}

#[derive(Debug)]
struct ColumnBinding {
    index: usize,
    name: String,
    canonical: CanonicalType,
}

impl Expression {
    /// Parses `text` and validates it against the table. The error lists all problems found.
    pub fn compile(text: &str, source: &TableSchema) -> Result<Expression, String> {
        let mut program = parse(text).map_err(|error| match error {
            ParseError::TooLarge(what) | ParseError::Syntax(what) => what,
        })?;
        let mut names = NameResolver::default();
        names.walk(&program, &mut Vec::new(), source);
        if !names.problems.is_empty() {
            return Err(names.problems.join(", "));
        }
        let bound = |used: &[String]| -> Vec<ColumnBinding> {
            let columns = source.copied_columns().enumerate();
            let columns = columns.filter(|(_, column)| used.contains(&column.name));
            columns
                .map(|(index, column)| ColumnBinding {
                    index,
                    name: column.name.clone(),
                    canonical: column.canonical.clone(),
                })
                .collect()
        };
        let mut exact = Vec::new();
        exact_numbers::rewrite(&mut program, (text, source), &mut exact)?;
        let is_slow = memory_budget::compiles_regexes_in_loop(&mut program, false);
        memory_budget::instrument(&mut program);
        let mut expression = Expression {
            direct_columns: bound(&names.columns),
            row_columns: bound(&names.row_columns),
            exact_columns: bound(&exact),
            program,
            sample_result: None,
        };
        // The trial runs on the coordinator's leader, which must not be held up.
        if is_slow
            || expression
                .bindings()
                .any(|column| column.canonical == CanonicalType::Any)
        {
            return Ok(expression);
        }
        let sample = |column: &ColumnBinding| Ok(sample_value(&column.canonical));
        match expression.evaluate_with(memory_budget::TRIAL_BYTES, sample, |_| {
            Some(b"1".as_slice())
        }) {
            Err(EvalError::TypeMismatch(what) | EvalError::OverBudget(what)) => return Err(what),
            Err(EvalError::Other(_)) => {}
            Ok(value) => expression.sample_result = Some(value),
        }
        Ok(expression)
    }

    /// Returns the result of evaluating the expression on sample values, if that was possible.
    pub fn tried(&self) -> Option<&Value> {
        self.sample_result.as_ref()
    }

    fn bindings(&self) -> impl Iterator<Item = &ColumnBinding> {
        self.direct_columns.iter().chain(&self.row_columns)
    }

    /// Returns the indexes of the columns that the expression reads.
    pub fn uses(&self) -> impl Iterator<Item = usize> {
        self.bindings().map(|bound| bound.index)
    }

    /// Evaluates the expression for one source row.
    pub fn eval(&self, cells: &[Option<&[u8]>]) -> Result<Value, String> {
        let used = self
            .uses()
            .filter_map(|index| cells.get(index).copied().flatten());
        let budget_bytes = memory_budget::row_budget_bytes(used.map(<[u8]>::len).sum());
        let cell = |bound: &ColumnBinding| cells.get(bound.index).copied().flatten();
        let convert = |bound: &ColumnBinding| match cell(bound) {
            None => Ok(Value::Null),
            Some(cell) => cell_to_cel_value(&bound.canonical, cell).ok_or_else(|| {
                format!(
                    "the value of column {} cannot be converted for use in an expression",
                    bound.name
                )
            }),
        };
        let value = self.evaluate_with(budget_bytes, convert, cell);
        value.map_err(|failed| match failed {
            EvalError::TypeMismatch(what)
            | EvalError::OverBudget(what)
            | EvalError::Other(what) => what,
        })
    }

    /// Returns whether the result for one source row is true, and neither another value nor an error.
    pub fn is_true(&self, cells: &[Option<&[u8]>]) -> bool {
        matches!(self.eval(cells), Ok(Value::Bool(true)))
    }

    fn evaluate_with<'c>(
        &self,
        budget_bytes: usize,
        value: impl Fn(&ColumnBinding) -> Result<Value, String>,
        cell: impl Fn(&ColumnBinding) -> Option<&'c [u8]>,
    ) -> Result<Value, EvalError> {
        let mut context = Context::with_env(Arc::clone(cel_environment()));
        for bound in &self.direct_columns {
            let value = value(bound).map_err(EvalError::Other)?;
            context.add_variable_from_value(bound.name.as_str(), value);
        }
        for bound in &self.exact_columns {
            let text = cell(bound).map(String::from_utf8_lossy);
            let digits = text.map(|text| Arc::new(exact_numbers::digits(&text).to_owned()));
            let name = format!("{}{}", exact_numbers::DIGITS_PREFIX, bound.name);
            context
                .add_variable_from_value(name.as_str(), digits.map_or(Value::Null, Value::String));
        }
        if !self.row_columns.is_empty() {
            let mut row = Vec::new();
            for bound in &self.row_columns {
                let key = cel::objects::Key::from(bound.name.clone());
                row.push((key, value(bound).map_err(EvalError::Other)?));
            }
            let map = Arc::new(row.into_iter().collect());
            context.add_variable_from_value(ROW_VARIABLE, Value::Map(cel::objects::Map { map }));
        }
        match memory_budget::with_budget(budget_bytes, || Value::resolve(&self.program, &context)) {
            Some(result) => result.map_err(|error| classify_error(&error)),
            None => Err(EvalError::OverBudget(format!(
                "processes more than {} MiB of intermediate values; use fewer nested loops or replacements",
                budget_bytes >> 20
            ))),
        }
    }
}

enum ParseError {
    TooLarge(String),
    Syntax(String),
}

/// Checks the size and nesting of an expression. Planning reports all other mistakes together, once the table is known.
pub fn check_bounds(text: &str) -> Result<(), String> {
    match parse(text) {
        Err(ParseError::TooLarge(what)) => Err(what),
        Ok(_) | Err(ParseError::Syntax(_)) => Ok(()),
    }
}

/// Parses an expression, or returns `None` if it is invalid.
pub(crate) fn syntax_tree(text: &str) -> Option<IdedExpr> {
    parse(text).ok()
}

/// Returns the column that `node` names, outside any macro.
pub(crate) fn referenced_column<'a>(
    node: &IdedExpr,
    source: &'a TableSchema,
) -> Option<&'a Column> {
    let name = match &node.expr {
        Expr::Ident(name) => name.as_str(),
        Expr::Select(select) if !select.test && is_row(&select.operand, &[], source) => {
            select.field.as_str()
        }
        Expr::Call(call) if call.func_name == "_[_]" && is_row(call.args.first()?, &[], source) => {
            match &call.args.get(1)?.expr {
                Expr::Literal(LiteralValue::String(name)) => name.inner(),
                _ => return None,
            }
        }
        _ => return None,
    };
    source.copied_columns().find(|column| column.name == name)
}

fn parse(text: &str) -> Result<IdedExpr, ParseError> {
    if text.len() > EXPRESSION_BYTES_MAX {
        return Err(ParseError::TooLarge(format!(
            "is longer than {EXPRESSION_BYTES_MAX} bytes"
        )));
    }
    let too_long = || {
        ParseError::TooLarge(format!(
            "is too complex: the limits are {TOKENS_MAX} tokens and {DEPTH_MAX} levels of \
             nesting"
        ))
    };
    let (tokens, depth) = complexity::measure(text);
    if tokens > TOKENS_MAX || depth > DEPTH_MAX {
        return Err(too_long());
    }
    let parser = PrattParser::new()
        .max_recursion_depth(memory_budget::TREE_DEPTH_MAX)
        .max_expression_node_count(TOKENS_MAX * 10 + text.matches(',').count());
    let mut program = parser.parse(text).map_err(|errors| {
        let messages = errors.errors.iter().map(|error| {
            let (line, column) = error.pos;
            format!("{} at {line}:{column}", error.msg)
        });
        ParseError::Syntax(messages.collect::<Vec<_>>().join(", "))
    })?;
    if memory_budget::is_too_deep(&mut program, 0, 0) {
        return Err(ParseError::TooLarge(
            "has calls or operators that are nested too deeply".to_owned(),
        ));
    }
    Ok(program)
}

enum EvalError {
    /// A type error, which occurs for any values of these types.
    TypeMismatch(String),
    OverBudget(String),
    Other(String),
}

fn classify_error(error: &ExecutionError) -> EvalError {
    let what = match error {
        ExecutionError::NoSuchOverload(overload) => {
            let types = overload.argument_types().join(", ");
            let mut what = format!(
                "{} does not accept arguments of type ({types})",
                overload.function()
            );
            if overload
                .argument_types()
                .iter()
                .any(|ty| ty.starts_with("null"))
            {
                what.push_str("; test for NULL first, as in `x != null && …`");
            }
            return EvalError::TypeMismatch(what);
        }
        ExecutionError::UndeclaredReference(name) => {
            return EvalError::TypeMismatch(format!("unknown identifier {name}"));
        }
        ExecutionError::DivisionByZero(_) => "division by zero".to_owned(),
        ExecutionError::RemainderByZero(_) => "modulo by zero".to_owned(),
        ExecutionError::Overflow(operator, ..) => format!("numeric overflow in {operator}"),
        ExecutionError::IndexOutOfBounds(_) => "an index is out of bounds".to_owned(),
        ExecutionError::NoSuchKey(key) => format!("key {key} does not exist"),
        ExecutionError::ValuesNotComparable(..) => "the values cannot be compared".to_owned(),
        ExecutionError::UnexpectedType { got, want } => format!("expected {want}, found {got}"),
        ExecutionError::InvalidArgumentCount { expected, actual } => {
            format!("expected {expected} arguments, found {actual}")
        }
        // The function's own message is omitted because it may contain the value.
        ExecutionError::FunctionError { function, .. } => {
            format!("invalid argument value for {function}()")
        }
        _ => "the operands are incompatible".to_owned(),
    };
    EvalError::Other(what)
}

fn cel_environment() -> &'static Arc<Env> {
    static ENV: OnceLock<Arc<Env>> = OnceLock::new();
    ENV.get_or_init(|| {
        let mut env = Env::stdlib();
        env.add_extension(extensions::strings)
            .expect("the standard environment has no strings extension yet");
        memory_budget::register(&mut env);
        hash_functions::register(&mut env);
        exact_numbers::register(&mut env);
        Arc::new(env)
    })
}

/// Converts a canonical cell to a CEL value. Returns `None` if the cell is not valid for its type.
fn cell_to_cel_value(canonical: &CanonicalType, cell: &[u8]) -> Option<Value> {
    let text = || std::str::from_utf8(cell).ok();
    let string = || text().map(|text| Value::String(Arc::new(text.to_owned())));
    match canonical {
        CanonicalType::Bool => match cell {
            b"0" => Some(Value::Bool(false)),
            b"1" => Some(Value::Bool(true)),
            _ => None,
        },
        CanonicalType::Int {
            bits: 64,
            unsigned: true,
        }
        | CanonicalType::Bit { .. } => text()?.parse().ok().map(Value::UInt),
        CanonicalType::Int { .. } | CanonicalType::Year => text()?.parse().ok().map(Value::Int),
        CanonicalType::Decimal { .. }
        | CanonicalType::Numeric
        | CanonicalType::Float32
        | CanonicalType::Float64 => text()?.parse().ok().map(Value::Float),
        CanonicalType::Bytes { .. } => Some(Value::Bytes(Arc::new(cell.to_vec()))),
        CanonicalType::Any => {
            let (class, rest) = cell.split_first()?;
            match class {
                b'i' => cell_to_cel_value(
                    &CanonicalType::Int {
                        bits: 64,
                        unsigned: false,
                    },
                    rest,
                ),
                b'r' => Some(Value::Float(f64::from_be_bytes(rest.try_into().ok()?))),
                b't' => cell_to_cel_value(&CanonicalType::Text { max_chars: None }, rest),
                b'b' => Some(Value::Bytes(Arc::new(rest.to_vec()))),
                _ => None,
            }
        }
        CanonicalType::Text { .. }
        | CanonicalType::Date
        | CanonicalType::Time { .. }
        | CanonicalType::DateTime { .. }
        | CanonicalType::Timestamp { .. }
        | CanonicalType::Json
        | CanonicalType::Uuid
        | CanonicalType::Inet
        | CanonicalType::Enum { .. }
        | CanonicalType::Set { .. } => string(),
    }
}

/// Returns a sample value of the type, for type-checking an expression.
fn sample_value(canonical: &CanonicalType) -> Value {
    match canonical {
        CanonicalType::Bool => Value::Bool(true),
        CanonicalType::Int {
            bits: 64,
            unsigned: true,
        }
        | CanonicalType::Bit { .. } => Value::UInt(1),
        CanonicalType::Int { .. } | CanonicalType::Year => Value::Int(1),
        CanonicalType::Decimal { .. }
        | CanonicalType::Numeric
        | CanonicalType::Float32
        | CanonicalType::Float64 => Value::Float(1.0),
        CanonicalType::Bytes { .. } => Value::Bytes(Arc::new(Vec::new())),
        _ => Value::String(Arc::new(String::new())),
    }
}

/// Collects the column references of an expression and the errors for unknown names.
#[derive(Default)]
struct NameResolver {
    columns: Vec<String>,
    row_columns: Vec<String>,
    problems: Vec<String>,
}

impl NameResolver {
    /// Resolves all names in `node`. `local` holds the variables bound by enclosing macros.
    fn walk(&mut self, node: &IdedExpr, local: &mut Vec<String>, source: &TableSchema) {
        match &node.expr {
            Expr::Ident(name) => self.resolve_identifier(name, local, source),
            Expr::Select(select) if is_row(&select.operand, local, source) => {
                self.resolve_row_field(&select.field, source);
            }
            Expr::Select(select) => self.walk(&select.operand, local, source),
            Expr::Call(call) => {
                if let ("_[_]", [object, index]) = (call.func_name.as_str(), call.args.as_slice())
                    && is_row(object, local, source)
                {
                    return match &index.expr {
                        Expr::Literal(LiteralValue::String(name)) => {
                            self.resolve_row_field(name.inner(), source);
                        }
                        _ => self
                            .report("the column name in row[\"column\"] must be a string literal"),
                    };
                }
                let called = call.func_name.rsplit('.').next().unwrap_or_default();
                if called.starts_with(|c: char| c.is_ascii_alphabetic())
                    && !ALLOWED_FUNCTIONS.contains(&called)
                {
                    self.report(match closest_match(called, &ALLOWED_FUNCTIONS) {
                        Some(near) => {
                            format!("unknown function {called}, did you mean {near}?")
                        }
                        None => format!("unknown function {called}"),
                    });
                }
                for inner in call.target.as_deref().into_iter().chain(&call.args) {
                    self.walk(inner, local, source);
                }
            }
            Expr::Comprehension(inner) => {
                self.walk(&inner.iter_range, local, source);
                let outer = local.len();
                local.push(inner.accu_var.clone());
                self.walk(&inner.accu_init, local, source);
                local.push(inner.iter_var.clone());
                local.extend(inner.iter_var2.clone());
                for part in [&inner.loop_cond, &inner.loop_step, &inner.result] {
                    self.walk(part, local, source);
                }
                local.truncate(outer);
            }
            Expr::List(list) => {
                for element in &list.elements {
                    self.walk(element, local, source);
                }
            }
            Expr::Map(map) => {
                for entry in &map.entries {
                    if let EntryExpr::MapEntry(entry) = &entry.expr {
                        self.walk(&entry.key, local, source);
                        self.walk(&entry.value, local, source);
                    }
                }
            }
            Expr::Struct(_) => self.report("message (struct) literals are not supported"),
            Expr::Literal(_) | Expr::Unspecified => {}
        }
    }

    fn resolve_identifier(&mut self, name: &str, local: &[String], source: &TableSchema) {
        let name = name.strip_prefix('.').unwrap_or(name);
        if local.iter().any(|known| known == name) {
            return;
        }
        if source.copied_columns().any(|column| column.name == name) {
            self.columns.push(name.to_owned());
        } else if name == ROW_VARIABLE {
            self.report("`row` must be used with a column name, as in row[\"column\"]");
        } else if !CEL_TYPE_NAMES.contains(&name) {
            self.report_unknown_column(name, source);
        }
    }

    fn resolve_row_field(&mut self, name: &str, source: &TableSchema) {
        if source.copied_columns().any(|column| column.name == name) {
            self.row_columns.push(name.to_owned())
        } else {
            self.report_unknown_column(name, source)
        }
    }

    fn report_unknown_column(&mut self, name: &str, source: &TableSchema) {
        self.report(unknown_column_message(name, source));
    }

    fn report(&mut self, what: impl Into<String>) {
        let what = what.into();
        if !self.problems.contains(&what) {
            self.problems.push(what);
        }
    }
}

/// Builds the message for an unknown column, suggesting the most similar name.
pub(crate) fn unknown_column_message(name: &str, source: &TableSchema) -> String {
    let names: Vec<&str> = source.copied_columns().map(|c| c.name.as_str()).collect();
    match closest_match(name, &names) {
        Some(near) => format!("there is no column {name}, did you mean {near}?"),
        None => format!("there is no column {name}"),
    }
}

fn is_row(node: &IdedExpr, local: &[String], source: &TableSchema) -> bool {
    matches!(&node.expr, Expr::Ident(name) if name == ROW_VARIABLE && !local.iter().any(|l| l == ROW_VARIABLE))
        && !source
            .copied_columns()
            .any(|column| column.name == ROW_VARIABLE)
}
