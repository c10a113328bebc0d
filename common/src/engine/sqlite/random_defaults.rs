//! Recognizes defaults that build a UUID or a hexadecimal token from `randomblob()`. SQLite has no
//! function for either, and applications spell them in many ways, so the expression is evaluated
//! to the pattern of its results.

use sqlparser::ast::{BinaryOperator, Expr, FunctionArg, FunctionArgExpr, FunctionArguments};

use crate::engine::sql_dialect::RandomValue;

/// In a pattern, `x` and `X` are random hexadecimal digits, and `y` is a UUID's variant digit.
const UUID_PATTERN: &str = "xxxxxxxx-xxxx-4xxx-yxxx-xxxxxxxxxxxx";
const DEPTH_MAX: usize = 32;

pub(super) fn recognize(default: &Expr) -> Option<RandomValue> {
    let pattern = result_pattern(default, DEPTH_MAX)?;
    let fits = |(found, wanted)| match wanted {
        '4' => "4x".contains(found),
        'y' => "89abxy".contains(found),
        _ => found == wanted,
    };
    if pattern.len() == UUID_PATTERN.len() && pattern.chars().zip(UUID_PATTERN.chars()).all(fits) {
        return Some(RandomValue::Uuid);
    }
    let digit = pattern.chars().next().filter(|c| "xX".contains(*c))?;
    let hex = RandomValue::Hex {
        digits: pattern.len(),
        upper_case: digit == 'X',
    };
    pattern.chars().all(|c| c == digit).then_some(hex)
}

fn result_pattern(expr: &Expr, depth_left: usize) -> Option<String> {
    let inner = |expr| result_pattern(expr, depth_left.checked_sub(1)?);
    match expr {
        Expr::Nested(expr) => inner(expr),
        Expr::Value(value) => {
            let text = value.clone().into_string()?;
            text.chars()
                .all(|c| c == '-' || c.is_ascii_hexdigit())
                .then_some(text)
        }
        Expr::BinaryOp {
            left,
            op: BinaryOperator::StringConcat,
            right,
        } => Some(inner(left)? + &inner(right)?),
        Expr::Substring {
            expr,
            substring_from: Some(start),
            substring_for,
            ..
        } => {
            let text = inner(expr)?;
            let length = substring_for
                .as_deref()
                .map_or(Some(usize::MAX), small_integer)?;
            if let Some(start) = small_integer(start) {
                return Some(
                    text.chars()
                        .skip(start.checked_sub(1)?)
                        .take(length)
                        .collect(),
                );
            }
            let among = |digits: &str| length == 1 && text.chars().all(|c| digits.contains(c));
            let variant = among("89ab")
                .then_some("y")
                .or(among("89AB").then_some("Y"));
            variant.map(str::to_owned)
        }
        _ => {
            let (name, argument) = unary_call(expr)?;
            match name.as_str() {
                "lower" => Some(inner(argument)?.to_ascii_lowercase()),
                "upper" => Some(inner(argument)?.to_ascii_uppercase()),
                "hex" => {
                    let (_, bytes) =
                        unary_call(argument).filter(|(name, _)| name == "randomblob")?;
                    Some("XX".repeat(small_integer(bytes)?))
                }
                _ => None,
            }
        }
    }
}

fn unary_call(expr: &Expr) -> Option<(String, &Expr)> {
    if let Expr::Function(call) = expr
        && let FunctionArguments::List(list) = &call.args
        && let [FunctionArg::Unnamed(FunctionArgExpr::Expr(argument))] = list.args.as_slice()
    {
        return Some((call.name.to_string().to_ascii_lowercase(), argument));
    }
    None
}

fn small_integer(expr: &Expr) -> Option<usize> {
    let Expr::Value(value) = expr else {
        return None;
    };
    value.to_string().parse::<u8>().ok().map(usize::from)
}
