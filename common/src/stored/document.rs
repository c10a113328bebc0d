//! Stored data as an untyped document, which migrations edit.
//!
//! A struct is a map from field names to values. A field that has its default value may be absent.

use rmpv::Value;

pub type Document = Value;

/// Access to the fields and items of a [`Document`]. Reading a part that is absent or nil yields nothing.
pub trait Edit {
    fn field(&mut self, name: &str) -> Option<&mut Document>;
    /// Removes a field and returns its value.
    fn take_field(&mut self, name: &str) -> Option<Document>;
    fn set_field(&mut self, name: &str, value: Document);
    /// Returns the values of a map, or the items of a list.
    fn items(&mut self) -> Vec<&mut Document>;
    /// Returns the items of a field.
    fn list(&mut self, name: &str) -> Vec<&mut Document> {
        self.field(name).map(Edit::items).unwrap_or_default()
    }
    /// Removes the matching items from the list in a field, and returns them.
    fn extract(&mut self, name: &str, matches: impl Fn(&Document) -> bool) -> Vec<Document> {
        match self.field(name) {
            Some(Value::Array(items)) => items.extract_if(.., |item| matches(item)).collect(),
            _ => Vec::new(),
        }
    }
}

impl Edit for Document {
    fn field(&mut self, name: &str) -> Option<&mut Document> {
        let Value::Map(fields) = self else {
            return None;
        };
        let (_, value) = fields
            .iter_mut()
            .find(|(key, _)| key.as_str() == Some(name))?;
        (!value.is_nil()).then_some(value)
    }

    fn take_field(&mut self, name: &str) -> Option<Document> {
        let Value::Map(fields) = self else {
            return None;
        };
        let position = fields
            .iter()
            .position(|(key, _)| key.as_str() == Some(name))?;
        Some(fields.remove(position).1).filter(|value| !value.is_nil())
    }

    fn set_field(&mut self, name: &str, value: Document) {
        *entry(entries(self), name.into()) = value;
    }

    fn items(&mut self) -> Vec<&mut Document> {
        match self {
            Value::Map(entries) => entries.iter_mut().map(|(_, value)| value).collect(),
            Value::Array(items) => items.iter_mut().collect(),
            _ => Vec::new(),
        }
    }
}

/// Parses JSON text. Invalid text yields nil.
pub fn from_json(text: &str) -> Document {
    serde_json::from_str(text).unwrap_or(Value::Nil)
}

/// Returns the entries of a map, which replaces an absent value.
pub fn entries(document: &mut Document) -> &mut Vec<(Value, Value)> {
    match document {
        Value::Map(entries) => entries,
        absent => {
            *absent = Value::Map(Vec::new());
            entries(absent)
        }
    }
}

/// Returns the value of `key`, which is added as nil if it is absent.
pub fn entry(map: &mut Vec<(Value, Value)>, key: Value) -> &mut Value {
    let position = map.iter().position(|(other, _)| *other == key);
    let position = position.unwrap_or_else(|| {
        map.push((key, Value::Nil));
        map.len() - 1
    });
    &mut map[position].1
}
