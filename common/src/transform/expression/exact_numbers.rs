//! Makes comparisons with decimal columns exact, although CEL has no decimal type.
//!
//! A double has about 15 digits, so it would give neighboring 19-digit keys one value. The operands of
//! such a comparison are replaced with byte strings that sort like their numbers. `int`, `uint` and
//! `string` also receive the column's own digits. Arithmetic still uses doubles.

use std::collections::BTreeSet;

use cel::common::ast::{Expr, IdedExpr, LiteralValue, operators};
use cel::common::functions::Function;
use cel::common::types::{CelBytes, CelDouble, CelInt, CelString, CelUInt, DYN_TYPE};
use cel::common::value::{CowVal, Val};
use cel::{Env, ExecutionError};

use super::memory_budget::{children, wrap};
use super::referenced_column;
use crate::schema::{CanonicalType, TableSchema};

/// Starts the name of the variable that holds a column's digits. Users cannot write `@`.
pub(super) const DIGITS_PREFIX: &str = "@digits:";
const SORT_KEY: &str = "@sort_key";
const WHOLE_PART: &str = "@whole_part";
const COMPARISONS: [&str; 7] = [
    operators::EQUALS,
    operators::NOT_EQUALS,
    operators::LESS,
    operators::LESS_EQUALS,
    operators::GREATER,
    operators::GREATER_EQUALS,
    operators::IN,
];

pub(super) fn register(env: &mut Env) {
    let functions: [(&str, Function); 2] = [(SORT_KEY, to_sort_key), (WHOLE_PART, whole_part)];
    for (name, function) in functions {
        env.add_overload(name, name, vec![DYN_TYPE], function)
            .expect("each name is declared once");
    }
}

/// Rewrites `node`, which is part of the expression `text`, and adds the columns whose digits it now
/// reads to `used`. Fails if the parser has made two different literals equal.
pub(super) fn rewrite(
    node: &mut IdedExpr,
    (text, table): (&str, &TableSchema),
    used: &mut Vec<String>,
) -> Result<(), String> {
    if matches!(&node.expr, Expr::Comprehension(inner) if table.column(&inner.iter_var).is_some()) {
        return Ok(());
    }
    for child in children(node) {
        rewrite(child, (text, table), used)?;
    }
    let Expr::Call(call) = &mut node.expr else {
        return Ok(());
    };
    let function = call.func_name.as_str();
    let mut operands = match &mut call.args[..] {
        [left, right] if function == operators::IN => match &mut right.expr {
            Expr::List(list) => Vec::from_iter(list.elements.iter_mut().chain([left])),
            _ => return Ok(()),
        },
        args if COMPARISONS.contains(&function)
            || ["int", "uint", "string"].contains(&function) =>
        {
            Vec::from_iter(args)
        }
        _ => return Ok(()),
    };
    let (mut has_decimal, mut has_integer, mut has_double) = (false, false, false);
    for operand in &mut operands {
        has_double |= matches!(operand.expr, Expr::Literal(LiteralValue::Double(_)));
        let Some(column) = referenced_column(operand, table) else {
            continue;
        };
        has_integer |= matches!(column.canonical, CanonicalType::Int { .. });
        if matches!(
            column.canonical,
            CanonicalType::Decimal { .. } | CanonicalType::Numeric
        ) {
            operand.expr = Expr::Ident(format!("{DIGITS_PREFIX}{}", column.name));
            used.push(column.name.clone());
            has_decimal = true;
        }
    }
    if !(has_decimal || (has_integer && has_double)) || function == "string" {
        return Ok(());
    }
    for operand in operands {
        let key = match &operand.expr {
            Expr::Literal(LiteralValue::Double(double)) => written_key(text, *double.inner())?,
            Expr::Literal(literal) => sort_key_of(literal.to_val().as_ref()),
            _ => None,
        };
        match key {
            Some(key) => operand.expr = Expr::Literal(LiteralValue::Bytes(CelBytes::from(key))),
            None if COMPARISONS.contains(&function) => wrap(operand, SORT_KEY, &[]),
            None => wrap(operand, WHOLE_PART, &[]),
        }
    }
    Ok(())
}

/// Returns the sort key of the literal in `text` that the parser has rounded to `double`.
fn written_key(text: &str, double: f64) -> Result<Option<Vec<u8>>, String> {
    let sign = if double < 0.0 { "-" } else { "" };
    let shortest = || sort_key(&double.to_string());
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"._'\"".contains(c));
    let literals =
        words.filter(|word| word.contains(['.', 'e', 'E']) && word.parse() == Ok(double.abs()));
    let keys = literals.map(|word| sort_key(&format!("{sign}{word}")).or_else(shortest));
    let mut keys = BTreeSet::from_iter(keys);
    if keys.len() > 1 {
        return Err(format!(
            "several numbers are rounded to {double}; write them as integers or strings"
        ));
    }
    Ok(keys.pop_first().unwrap_or_else(shortest))
}

/// Returns the text of a decimal without the trailing zeros of its fraction.
pub(super) fn digits(text: &str) -> &str {
    if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.')
    } else {
        text
    }
}

/// Returns bytes that sort like the number in `text`, or `None` if it has none.
fn sort_key(text: &str) -> Option<Vec<u8>> {
    let magnitude = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
    let mut key = vec![u8::MAX];
    if ["Infinity", "inf"].contains(&magnitude) {
        key.push(u8::MAX);
    } else if !whole.is_empty()
        && whole
            .bytes()
            .chain(fraction.bytes())
            .all(|byte| byte.is_ascii_digit())
    {
        let (whole, fraction) = (
            whole.trim_start_matches('0'),
            fraction.trim_end_matches('0'),
        );
        key.extend((whole.len() as u64).to_be_bytes());
        key.extend(whole.bytes().chain(fraction.bytes()).chain([0]));
    } else {
        return None;
    }
    if text.starts_with('-') && magnitude.contains(|c| c != '0' && c != '.') {
        key.iter_mut().for_each(|byte| *byte = !*byte);
    }
    Some(key)
}

/// A double counts as the shortest decimal that identifies it, so that `0.1` is a tenth.
fn sort_key_of(value: &dyn Val) -> Option<Vec<u8>> {
    if let Some(text) = value.downcast_ref::<CelString>() {
        sort_key(text.inner())
    } else if let Some(signed) = value.downcast_ref::<CelInt>() {
        sort_key(&signed.inner().to_string())
    } else if let Some(unsigned) = value.downcast_ref::<CelUInt>() {
        sort_key(&unsigned.inner().to_string())
    } else {
        sort_key(&value.downcast_ref::<CelDouble>()?.inner().to_string())
    }
}

type Converted<'b, 'v> = Result<CowVal<'b, 'v>, ExecutionError>;

/// Leaves NULL, NaN and other values unchanged, so that they equal no number and cannot be ordered.
fn to_sort_key<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> Converted<'b, 'v> {
    Ok(match sort_key_of(args[0].as_ref()) {
        Some(key) => CowVal::owned(CelBytes::from(key)),
        None => args.swap_remove(0),
    })
}

fn whole_part<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> Converted<'b, 'v> {
    let text = args[0].downcast_ref::<CelString>();
    Ok(
        match text.and_then(|text| Some(text.inner().split_once('.')?.0.to_owned())) {
            Some(whole) => CowVal::owned(CelString::from(whole)),
            None => args.swap_remove(0),
        },
    )
}

#[cfg(test)]
mod tests {
    use cel::Value;

    use super::super::Expression;
    use super::*;
    use crate::schema::Column;

    #[test]
    fn decimals_are_compared_exactly() {
        let integer = CanonicalType::Int {
            bits: 64,
            unsigned: false,
        };
        let table = TableSchema {
            columns: vec![
                Column::new("n", "numeric", CanonicalType::Numeric),
                Column::new("i", "bigint", integer),
            ],
            ..TableSchema::default()
        };
        let long = Some("1000000000000000007.00");
        for (filter, n, expected) in [
            ("n == 1000000000000000007", long, Some(true)),
            ("n in [1000000000000000006, 1e18]", long, Some(false)),
            (
                "n > 1000000000000000006u && n == i && i != 1e18",
                long,
                Some(true),
            ),
            (
                "row['n'] < '1000000000000000007.000000000001'",
                long,
                Some(true),
            ),
            (
                "int(n) % 10 == 7 && string(n).endsWith('07')",
                long,
                Some(true),
            ),
            (
                "[i].exists(x, x == n) && [1].all(n, n == 1)",
                long,
                Some(true),
            ),
            (
                "n == 0.1 && n < 0.11 && n * 2.0 > n",
                Some("0.10"),
                Some(true),
            ),
            (
                "n < -1.5 && n > -10 && int(n) == -1",
                Some("-1.55"),
                Some(true),
            ),
            ("n == 1000000000000000007.0", long, Some(true)),
            ("i == 1000000000000000007.00", long, Some(true)),
            ("n < -0.1", Some("-0.10000000000000000001"), Some(true)),
            ("n > -0.10000000000000000001", Some("-0.1"), Some(true)),
            ("n == -0.0 && n > -0.01", Some("0"), Some(true)),
            ("n < -1e300", Some("-Infinity"), Some(true)),
            ("n == 1", Some("NaN"), Some(false)),
            ("n == null && n != 1", None, Some(true)),
            ("n > 1", None, None),
        ] {
            let compiled = Expression::compile(filter, &table).expect(filter);
            let result = compiled.eval(&[n.map(str::as_bytes), Some(b"1000000000000000007")]);
            assert_eq!(result.ok(), expected.map(Value::Bool), "{filter}");
        }
        for filter in [
            "n in [1000000000000000007.0, 1000000000000000008.0]",
            "i > 1e18 && i < 1000000000000000007.0",
            "n > 'a'",
        ] {
            assert!(Expression::compile(filter, &table).is_err(), "{filter}");
        }
    }
}
