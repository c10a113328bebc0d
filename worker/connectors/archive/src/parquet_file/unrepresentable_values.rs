//! The `_exact` column, which preserves cells that their column's Parquet type cannot represent. It
//! holds a JSON object from column name to original text, with non-UTF-8 data in hexadecimal:
//! `{"born": "infinity", "raw": {"hex": "00ff"}}`.

use serde_json::{Map, Value};

/// The cells of one row that are stored verbatim in the `_exact` column.
#[derive(Debug, Default)]
pub(super) struct ExactCells(Map<String, Value>);

impl ExactCells {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn insert(&mut self, column: &str, cell: &[u8]) {
        let value = match std::str::from_utf8(cell) {
            Ok(text) => Value::from(text),
            Err(_) => serde_json::json!({ "hex": hex::encode(cell) }),
        };
        self.0.insert(column.to_owned(), value);
    }

    /// Appends the cells to `out` as a JSON object and clears `self`.
    pub(crate) fn drain_into(&mut self, out: &mut Vec<u8>) {
        let text = Value::Object(std::mem::take(&mut self.0)).to_string();
        out.extend_from_slice(text.as_bytes());
    }

    /// Parses a value of the `_exact` column. Returns `None` if it is not a JSON object.
    pub(super) fn parse(text: &[u8]) -> Option<ExactCells> {
        serde_json::from_slice(text).ok().map(ExactCells)
    }

    /// Returns the cell stored for `column`, if any.
    pub(super) fn cell(&self, column: &str) -> Option<Vec<u8>> {
        match self.0.get(column)? {
            Value::String(text) => Some(text.as_bytes().to_vec()),
            Value::Object(binary) => hex::decode(binary.get("hex")?.as_str()?).ok(),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_binary_cells_round_trip() {
        let mut exact = ExactCells::default();
        exact.insert("a", b"infinity");
        exact.insert("b \"c\"", b"\0\xff");
        let mut text = Vec::new();
        exact.drain_into(&mut text);
        assert!(exact.is_empty());
        assert_eq!(
            String::from_utf8_lossy(&text),
            r#"{"a":"infinity","b \"c\"":{"hex":"00ff"}}"#
        );
        let exact = ExactCells::parse(&text).expect("the JSON is valid");
        assert_eq!(exact.cell("a").as_deref(), Some(&b"infinity"[..]));
        assert_eq!(exact.cell("b \"c\"").as_deref(), Some(&b"\0\xff"[..]));
        assert_eq!(exact.cell("c"), None);
        assert!(ExactCells::parse(b"[]").is_none());
    }
}
