//! Tests the size limits of rule expressions: excessive nesting must return an error rather than
//! overflow the stack.

use common::schema::TableSchema;
use common::transform::expression::Expression;

/// Runtime threads have 2 MiB of stack. Three quarters of that must be sufficient.
#[test]
fn deep_expressions_fail_without_stack_overflow() {
    let source: TableSchema = serde_json::from_value(serde_json::json!({
        "name": "t", "primary_key": [], "indexes": [], "foreign_keys": [],
        "rows_estimate": 0, "bytes_estimate": 0,
        "columns": [{"name": "a", "native_type": "bigint", "nullable": true,
                     "canonical": {"type": "int", "bits": 64, "unsigned": false},
                     "default": null, "auto_increment": false}],
    }))
    .expect("a table");
    // (depth, length): at the limits, and far beyond them.
    let texts: Vec<String> = [(12, 76), (2_000, 4_000)]
        .into_iter()
        .flat_map(|(deep, long)| {
            let half = deep / 2;
            [
                "(".repeat(deep) + "a" + &")".repeat(deep),
                "[".repeat(deep) + &"]".repeat(deep),
                "{1:".repeat(deep) + "a" + &"}".repeat(deep),
                "size(".repeat(deep) + "'a'" + &")".repeat(deep),
                "[1].map(x,".repeat(half) + "a" + &")".repeat(half),
                "(a==1?".repeat(half) + "a" + &":a)".repeat(half),
                "a".to_owned() + &"==1?a:a".repeat(deep),
                "!".repeat(deep) + "true",
                "-".repeat(deep) + "a",
                "!-".repeat(half) + "a",
                "a".to_owned() + &".b".repeat(long / 2),
                "a".to_owned() + &"+1".repeat(long / 2),
                "true".to_owned() + &"&&true".repeat(long / 3),
                "a in ".repeat(long / 2) + "[a]",
                "(".repeat(deep) + "a" + &"+1".repeat(long / 3) + &")".repeat(deep),
            ]
        })
        .collect();
    let stack = std::thread::Builder::new().stack_size(3 << 19);
    let work = stack.spawn(move || {
        for text in texts {
            assert!(text.len() < 2_000 || Expression::compile(&text, &source).is_err());
            if let Ok(expression) = Expression::compile(&text, &source) {
                let _ = expression.eval(&[Some(b"1")]);
            }
        }
    });
    work.expect("a thread").join().expect("no overflow");
}
