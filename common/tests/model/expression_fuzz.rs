//! Expressions evaluate within a bounded stack and budget, and metering does not change their value.

use common::schema::TableSchema;
use common::transform::expression::{Expression, check_bounds};
use serde_json::json;
use test_support::data::fuzz::{awkward_name, chained_replace, for_each_seed, mutate, pick};

/// Expressions that are true for all strings `a` and `b`.
const IDENTITIES: [&str; 8] = [
    "a.split(b).join(b) == a",
    "a.replace(b, b) == a && a.replace('', b, 1) == b + a",
    "a.split('').map(c, c + c).join().size() == 2 * size(a)",
    "a.split('').all(c, [a, b].exists(s, s.contains(c)))",
    "[1, 2u, 3.0].filter(n, type(n) == int) == [1]",
    "[{'k': a}].exists_one(m, has(m.k) && m.k == row['a'])",
    "'%s-%d'.format([a, 7]) == a + '-7'",
    "a.matches('^') ? a.substring(0, 0) == '' : a.charAt(a.indexOf(b, 1)) in [b]",
];

fn compile(text: &str) -> Result<Expression, String> {
    let column = |name| {
        json!({
            "name": name, "native_type": "text", "nullable": true, "default": null, "auto_increment": false,
            "canonical": {"type": "text", "max_chars": null},
        })
    };
    let table = json!({
        "name": "t", "columns": [column("a"), column("b")], "primary_key": [], "indexes": [], "foreign_keys": [],
        "rows_estimate": 0, "bytes_estimate": 0,
    });
    Expression::compile(
        text,
        &serde_json::from_value::<TableSchema>(table).expect("a table"),
    )
}

fn is_true(expression: &Expression, a: &str, b: &str) -> Result<bool, String> {
    let value = expression.eval(&[Some(a.as_bytes()), Some(b.as_bytes())])?;
    Ok(value == true.into())
}

#[test]
fn metered_functions_keep_their_meaning() {
    for_each_seed(|rng| {
        let (text, a, b) = (pick(rng, &IDENTITIES), awkward_name(rng), awkward_name(rng));
        assert_eq!(
            is_true(&compile(text).expect(text), &a, &b),
            Ok(true),
            "{text}"
        );
    });
}

#[test]
fn explosive_expressions_are_errors() {
    let characters = format!("'{}'.split('')", "x".repeat(1_000));
    let nested_loops = format!("{characters}.all(c, ").repeat(5) + "true" + &")".repeat(5);
    for text in [
        chained_replace(),
        chained_replace() + " || true",
        nested_loops,
    ] {
        assert_eq!(check_bounds(&text), Ok(()));
        assert!(compile(&text).is_err(), "{text}");
    }
    // These are harmless until a row has a long value.
    let long = "x".repeat(20_000);
    for text in [
        "a.replace('', b)",
        "a.split('').join(b)",
        "a.split('').map(c, b)",
    ] {
        let expression = compile(text).expect(text);
        assert!(is_true(&expression, &long, &long).is_err(), "{text}");
        assert!(is_true(&expression, &long, "y").is_ok(), "{text}");
    }
}

#[test]
fn mutated_expressions_evaluate_or_are_refused() {
    let tokens = "( ) [ ] { } , . ? : ! - +a &&true ' \" r'\\' b' //'\n \\u \\x 9223372036854775807 1e999 null \
                  .replace('',a+b) .split('') .map(x,[x,x]) .trim() [0] size( % T{a:1} .?a `a`";
    for_each_seed(|rng| {
        let text = pick(rng, &["", "// '\n"]).to_owned() + pick(rng, &IDENTITIES);
        let text = mutate(rng, &text, tokens);
        if let Ok(expression) = compile(&text) {
            assert_eq!(check_bounds(&text), Ok(()));
            let _ = is_true(&expression, &awkward_name(rng), "é");
            let _ = expression.eval(&[None, None]);
        }
    });
}

#[test]
fn a_quote_cannot_hide_tokens() {
    let chain = "+a".repeat(3_000);
    for start in [
        "// '\na",
        r"r'\'",
        r"bR'\'",
        "''' ' '''",
        "a.`'`",
        r"1xr'\'",
        r"'\''",
    ] {
        assert!(
            check_bounds(&format!("({start}{chain}).trim()")).is_err(),
            "{start}"
        );
    }
    assert!(compile(&format!("a == '{chain}' // it's one token")).is_ok());
}
