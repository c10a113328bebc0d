//! Bounds the memory and the iterations of one evaluation, which the CEL interpreter does not do itself.
//!
//! Only loops and a few string functions can produce much more than they are given. [`instrument`] inserts calls that
//! charge a byte budget before these run, and that return their first argument. Other expressions are left unchanged.

use std::cell::Cell;

use cel::common::ast::{CallExpr, EntryExpr, Expr, IdedExpr};
use cel::common::functions::Function;
use cel::common::types::{CelBytes, CelInt, CelMap, CelString, DYN_TYPE};
use cel::common::value::{CowVal, Val};
use cel::{Env, ExecutionError};

/// Budget of the trial evaluation during planning, in which all strings of the row are empty.
pub(crate) const TRIAL_BYTES: usize = 1 << 20;
/// Budget of a row, plus [`INPUT_FACTOR`] times the size of the columns that the expression reads.
const ROW_BYTES: usize = 64 << 20;
const INPUT_FACTOR: usize = 32;
/// Fixed memory overhead charged for each value.
const VALUE_BYTES: usize = 48;
/// The interpreter recurses once for each level of the syntax tree.
pub(crate) const TREE_DEPTH_MAX: u16 = 44;
/// Arguments of a metered function are evaluated twice, so nesting in them doubles the tree.
const METERED_NESTING_MAX: u16 = 5;

/// The internal function that charges the budget. Users cannot call it, because identifiers cannot
/// contain `@`.
const CHARGE: &str = "@charge";
const METERED: [(&str, Function); 4] = [
    ("replace", charge_replace),
    ("split", charge_split),
    ("join", charge_join),
    ("format", charge_format),
];
/// Maximum arity of a metered function: the receiver and the three arguments of `replace`.
const ARITY_MAX: usize = 4;

thread_local! {
    /// The remaining budget, or `None` once it is exhausted. It is thread-local because CEL
    /// functions are plain function pointers without state.
    static REMAINING_BYTES: Cell<Option<usize>> = const { Cell::new(None) };
}

pub(crate) fn row_budget_bytes(input_bytes: usize) -> usize {
    ROW_BYTES.saturating_add(input_bytes.saturating_mul(INPUT_FACTOR))
}

/// Runs `evaluate` with a budget of `bytes`. Returns `None` if the budget was exhausted, even if an
/// operator such as `||` absorbed the error.
pub(super) fn with_budget<T>(bytes: usize, evaluate: impl FnOnce() -> T) -> Option<T> {
    REMAINING_BYTES.set(Some(bytes));
    let result = evaluate();
    REMAINING_BYTES.get().map(|_| result)
}

/// Declares the functions that [`instrument`] inserts.
pub(super) fn register(env: &mut Env) {
    let mut add = |name: &str, arity: usize, function: Function| {
        let parameters = (0..arity).map(|_| DYN_TYPE).collect();
        env.add_overload(name, &format!("{name}/{arity}"), parameters, function)
            .expect("each name and arity is declared once");
    };
    add(CHARGE, 1, charge_value);
    for (name, function) in METERED {
        (2..=ARITY_MAX).for_each(|arity| add(&format!("@{name}"), arity, function));
    }
}

/// Whether evaluating `node` could overflow the stack, or instrumenting it could exhaust memory.
pub(crate) fn is_too_deep(node: &mut IdedExpr, depth: u16, metered_nesting: u16) -> bool {
    if depth > TREE_DEPTH_MAX || metered_nesting > METERED_NESTING_MAX {
        return true;
    }
    let metered = u16::from(matches!(&node.expr, Expr::Call(call) if is_metered(call)));
    children(node)
        .into_iter()
        .enumerate()
        .any(|(position, child)| {
            let in_argument = if position > 0 { metered } else { 0 };
            is_too_deep(child, depth + 1 + metered, metered_nesting + in_argument)
        })
}

/// Returns whether `matches` is called in a loop. It compiles its regex on every call, which takes
/// time that the budget does not measure.
pub(crate) fn compiles_regexes_in_loop(node: &mut IdedExpr, in_loop: bool) -> bool {
    let in_loop = in_loop || matches!(node.expr, Expr::Comprehension(_));
    (in_loop && matches!(&node.expr, Expr::Call(call) if call.func_name.ends_with("matches")))
        || children(node)
            .into_iter()
            .any(|child| compiles_regexes_in_loop(child, in_loop))
}

/// Turns `x.replace(a, b)` into `@replace(x, a, b).replace(a, b)`, and charges for a loop's range and for every value
/// that its body reads.
pub(crate) fn instrument(program: &mut IdedExpr) {
    instrument_node(program, None);
}

/// Instruments one node. `accumulator` belongs to the innermost loop and must stay unwrapped, or
/// the interpreter copies it on every iteration.
fn instrument_node(node: &mut IdedExpr, accumulator: Option<&str>) {
    if let Expr::Comprehension(inner) = &mut node.expr {
        instrument_node(&mut inner.iter_range, accumulator);
        wrap(&mut inner.iter_range, CHARGE, &[]);
        return instrument_node(&mut inner.loop_step, Some(&inner.accu_var));
    }
    for child in children(node) {
        instrument_node(child, accumulator);
    }
    match &mut node.expr {
        Expr::Ident(name) if accumulator == Some(name.as_str()) => {}
        Expr::Ident(_) | Expr::Literal(_) if accumulator.is_some() => wrap(node, CHARGE, &[]),
        Expr::Call(call) if is_metered(call) => {
            if let Some(receiver) = &mut call.target {
                wrap(receiver, &format!("@{}", call.func_name), &call.args);
            }
        }
        _ => {}
    }
}

fn is_metered(call: &CallExpr) -> bool {
    (1..ARITY_MAX).contains(&call.args.len())
        && METERED.iter().any(|(name, _)| *name == call.func_name)
}

/// Replaces `node` with a call of `function`, whose first argument it becomes.
pub(super) fn wrap(node: &mut IdedExpr, function: &str, more_args: &[IdedExpr]) {
    let mut args = vec![std::mem::take(node)];
    args.extend_from_slice(more_args);
    node.expr = Expr::Call(CallExpr {
        func_name: function.to_owned(),
        target: None,
        args,
    });
}

/// The subexpressions that the user wrote; a call's receiver comes first.
pub(super) fn children(node: &mut IdedExpr) -> Vec<&mut IdedExpr> {
    match &mut node.expr {
        Expr::Call(call) => call
            .target
            .as_deref_mut()
            .into_iter()
            .chain(&mut call.args)
            .collect(),
        Expr::Comprehension(inner) => vec![&mut inner.iter_range, &mut inner.loop_step],
        Expr::List(list) => list.elements.iter_mut().collect(),
        Expr::Map(map) => {
            let entries = map
                .entries
                .iter_mut()
                .filter_map(|entry| match &mut entry.expr {
                    EntryExpr::MapEntry(entry) => Some([&mut entry.key, &mut entry.value]),
                    EntryExpr::StructField(_) => None,
                });
            entries.flatten().collect()
        }
        Expr::Select(select) => vec![&mut *select.operand],
        Expr::Ident(_) | Expr::Literal(_) | Expr::Struct(_) | Expr::Unspecified => Vec::new(),
    }
}

type Charged<'b, 'v> = Result<CowVal<'b, 'v>, ExecutionError>;

fn charge<'b, 'v>(
    mut args: Vec<CowVal<'b, 'v>>,
    cost: fn(&[CowVal<'_, '_>]) -> usize,
) -> Charged<'b, 'v> {
    let remaining = REMAINING_BYTES
        .get()
        .and_then(|bytes| bytes.checked_sub(cost(&args)));
    REMAINING_BYTES.set(remaining);
    match remaining {
        Some(_) => Ok(args.swap_remove(0)),
        None => Err(ExecutionError::function_error(CHARGE, "over budget")),
    }
}

fn charge_value<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Charged<'b, 'v> {
    charge(args, |args| deep_size(args[0].as_ref()))
}

fn charge_replace<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Charged<'b, 'v> {
    charge(args, |args| {
        occurrences(args, 3).saturating_mul(string_argument(args, 2).len())
    })
}

fn charge_split<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Charged<'b, 'v> {
    charge(args, |args| {
        occurrences(args, 2).saturating_mul(VALUE_BYTES)
    })
}

fn charge_join<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Charged<'b, 'v> {
    charge(args, |args| {
        let items = args[0]
            .as_sizer()
            .map_or(0, |list| *list.size().inner() as usize);
        items.saturating_mul(string_argument(args, 1).len())
    })
}

/// Charges twice the size of the arguments, because `%x` doubles its input.
fn charge_format<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Charged<'b, 'v> {
    charge(args, |args| 2 * deep_size(args[1].as_ref()))
}

/// Returns the string argument at `position`, or an empty string for any other type, which the
/// metered function then rejects.
fn string_argument<'a>(args: &'a [CowVal<'_, '_>], position: usize) -> &'a str {
    let value = args
        .get(position)
        .and_then(|arg| arg.downcast_ref::<CelString>());
    value.map_or("", |value| value.inner())
}

/// Counts the occurrences of the first argument in the receiver, up to the optional limit.
fn occurrences(args: &[CowVal<'_, '_>], limit_position: usize) -> usize {
    let limit = args
        .get(limit_position)
        .and_then(|arg| arg.downcast_ref::<CelInt>());
    let limit = limit.and_then(|limit| usize::try_from(*limit.inner()).ok());
    string_argument(args, 0)
        .matches(string_argument(args, 1))
        .take(limit.unwrap_or(usize::MAX))
        .count()
}

fn deep_size(value: &dyn Val) -> usize {
    let mut bytes = VALUE_BYTES;
    if let Some(text) = value.downcast_ref::<CelString>() {
        bytes += text.inner().len();
    } else if let Some(blob) = value.downcast_ref::<CelBytes>() {
        bytes += blob.inner().len();
    } else if let Some(iterable) = value.as_iterable() {
        let mut items = iterable.iter();
        while let Some(item) = items.next() {
            bytes += deep_size(item);
        }
    }
    // Iterating over a map gives only its keys.
    if let Some(map) = value.downcast_ref::<CelMap>() {
        bytes += map
            .inner()
            .values()
            .map(|value| deep_size(value.as_ref()))
            .sum::<usize>();
    }
    bytes
}
