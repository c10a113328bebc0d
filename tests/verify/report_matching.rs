//! Matches a verification report against expected differences. Each row must appear once with its
//! class, table, key, columns and both values, and no other row may appear.

use serde_json::Value as Json;
use test_support::data::sql_literal;
use test_support::test_env::Kind;

/// An engine-independent test value.
#[derive(Clone, Debug, PartialEq)]
pub enum TestValue {
    Null,
    /// A decimal number, compared by its digits without trailing fractional zeros.
    Number(String),
    Double(f64),
    Float(f32),
    Text(String),
    Bytes(Vec<u8>),
    Bool(bool),
    /// A date or timestamp, such as `2024-01-02` or `2024-01-02 03:04:05.678901`. The variant with
    /// a time zone uses the same format in UTC.
    Moment(String),
    Instant(String),
    Json(String),
    /// Bytes too long for a report to display, so only the column name is checked.
    Long(Vec<u8>),
}

impl TestValue {
    pub fn text(text: impl Into<String>) -> TestValue {
        TestValue::Text(text.into())
    }

    pub fn number(number: impl ToString) -> TestValue {
        TestValue::Number(number.to_string())
    }

    /// Returns the value as a SQL literal for `kind`.
    pub fn literal(&self, kind: Kind) -> String {
        match self {
            TestValue::Null => "NULL".to_owned(),
            // Quoted, because SQLite would read a long numeric literal as a double.
            TestValue::Number(digits) => format!("'{digits}'"),
            TestValue::Double(number) => format!("'{number:e}'"),
            TestValue::Float(number) => format!("'{number:e}'"),
            TestValue::Text(text) => sql_literal::text(kind, text),
            TestValue::Moment(text) | TestValue::Json(text) => format!("'{text}'"),
            TestValue::Instant(text) if kind == Kind::Postgres => format!("'{text}+00'"),
            TestValue::Instant(text) => format!("'{text}'"),
            TestValue::Bytes(bytes) | TestValue::Long(bytes) => sql_literal::bytes(kind, bytes),
            // Quoted, because the PostgreSQL column may be a boolean or a number.
            TestValue::Bool(yes) => format!("'{}'", u8::from(*yes)),
        }
    }

    /// Returns whether the report text `shown` represents this value.
    pub fn matches(&self, shown: Option<&str>) -> bool {
        let Some(shown) = shown else {
            return *self == TestValue::Null;
        };
        match self {
            TestValue::Null => false,
            TestValue::Long(_) => true,
            TestValue::Text(text) => shown == text,
            TestValue::Number(digits) => trim_fraction(digits) == trim_fraction(shown),
            TestValue::Double(one) => {
                let shown = shown.parse::<f64>().map(f64::to_bits);
                shown == Ok(one.to_bits())
            }
            TestValue::Float(one) => {
                let shown = shown.parse::<f32>().map(f32::to_bits);
                shown == Ok(one.to_bits())
            }
            TestValue::Bool(yes) => {
                [["0", "f", "false"], ["1", "t", "true"]][usize::from(*yes)].contains(&shown)
            }
            TestValue::Moment(text) | TestValue::Instant(text) => {
                let shown = shown.trim_end_matches('Z').trim_end_matches("+00");
                normalize_timestamp(shown) == normalize_timestamp(text)
            }
            TestValue::Json(text) => {
                let parsed = |text: &str| serde_json::from_str::<Json>(text).ok();
                parsed(shown).is_some() && parsed(shown) == parsed(text)
            }
            TestValue::Bytes(bytes) => shown == format!("0x{}", hex(bytes)),
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn normalize_timestamp(text: &str) -> String {
    let text = text.replace('T', " ");
    if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    } else {
        text
    }
}

fn trim_fraction(digits: &str) -> &str {
    if digits.contains('.') {
        digits.trim_end_matches('0').trim_end_matches('.')
    } else {
        digits
    }
}

/// A differing column: its name, source value and target value.
pub type ExpectedColumn = (&'static str, TestValue, TestValue);

/// A row difference that the report must contain.
#[derive(Clone, Debug, PartialEq)]
pub struct ExpectedDifference {
    pub class: &'static str,
    pub table: &'static str,
    /// Key values, or all values if the table has no key.
    pub key: Vec<TestValue>,
    pub columns: Vec<ExpectedColumn>,
    pub copies: u64,
}

impl ExpectedDifference {
    pub fn new(class: &'static str, table: &'static str, key: &[TestValue]) -> ExpectedDifference {
        ExpectedDifference {
            class,
            table,
            key: key.to_vec(),
            columns: Vec::new(),
            copies: 1,
        }
    }

    pub fn columns(mut self, columns: &[ExpectedColumn]) -> ExpectedDifference {
        self.columns = columns.to_vec();
        self
    }

    pub fn matches(&self, entry: &Json) -> bool {
        let text = |value: &Json| value.as_str().map(str::to_owned);
        let table = entry["table"].as_str().unwrap_or_default();
        let (_, table) = table.rsplit_once('.').unwrap_or(("", table));
        if table != self.table || entry["class"] != self.class || entry["copies"] != self.copies {
            return false;
        }
        let key = entry["key"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();
        let mut keys = self.key.iter().zip(key);
        if key.len() != self.key.len()
            || !keys.all(|(value, reported)| value.matches(text(&reported["value"]).as_deref()))
        {
            return false;
        }
        let reported = entry["columns"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();
        let mut columns = self.columns.iter().zip(reported);
        reported.len() == self.columns.len()
            && columns.all(|((name, source, target), reported)| {
                reported["column"] == *name
                    && source.matches(text(&reported["source"]).as_deref())
                    && target.matches(text(&reported["target"]).as_deref())
            })
    }
}

/// Returns the mismatches between a report and the expected differences. The list is empty if they
/// agree.
pub fn report_mismatches(report: &Json, expected: &[ExpectedDifference]) -> Vec<String> {
    let mut reported: Vec<&Json> = report["differences"]
        .as_array()
        .expect("a list")
        .iter()
        .collect();
    // Differences only in representation may or may not be reported.
    reported.retain(|entry| entry["class"] != "representation");
    let mut mismatches = Vec::new();
    for found in expected {
        match reported.iter().position(|entry| found.matches(entry)) {
            Some(at) => drop(reported.swap_remove(at)),
            None => mismatches.push(format!("not told: {found:?}")),
        }
    }
    mismatches.extend(
        reported
            .iter()
            .map(|entry| format!("reported but not expected: {entry}")),
    );
    for class in ["missing", "extra", "different", "in_flight"] {
        let in_class = expected.iter().filter(|found| found.class == class);
        let rows: u64 = in_class.map(|found| found.copies).sum();
        if report["counts"][class] != rows {
            let counted = &report["counts"][class];
            mismatches.push(format!("{class}: {counted} are counted, {rows} planted"));
        }
    }
    if report["schema_differences"]
        .as_array()
        .is_none_or(|list| !list.is_empty())
    {
        mismatches.push(format!("schema: {}", report["schema_differences"]));
    }
    mismatches
}

#[test]
fn values_match_equivalent_notations() {
    assert!(TestValue::number("1.50").matches(Some("1.5")));
    assert!(!TestValue::number("1.50").matches(Some("1.51")));
    assert!(!TestValue::number("9007199254740993").matches(Some("9007199254740992")));
    assert!(TestValue::Double(0.3).matches(Some("3e-1")));
    assert!(!TestValue::Double(0.3).matches(Some("0.30000000000000004")));
    assert!(!TestValue::Double(-0.0).matches(Some("0")));
    assert!(TestValue::Float(0.3).matches(Some("0.30000001192092896")));
    assert!(
        TestValue::Moment("2024-01-02 03:04:05.600000".into())
            .matches(Some("2024-01-02 03:04:05.6"))
    );
    assert!(TestValue::Json(r#"{"a": 1, "b": 2}"#.into()).matches(Some(r#"{"b":2,"a":1}"#)));
    assert!(!TestValue::text("").matches(None));
}
