//! The stored state as an untyped MessagePack document, which migrations edit.
//!
//! A struct is a map from field names to values. A field that has its default value may be absent.

use control::record::Change;
use rmpv::Value;

use crate::StoreError;

pub type Document = Value;

/// Access to the fields and items of a [`Document`]. Reading a part that is absent or nil yields nothing.
pub trait Edit {
    fn field(&mut self, name: &str) -> Option<&mut Document>;
    /// Removes a field and returns its value.
    fn take_field(&mut self, name: &str) -> Option<Document>;
    fn set_field(&mut self, name: &str, value: Document);
    /// Returns the values of a map, or the items of a list.
    fn items(&mut self) -> Vec<&mut Document>;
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

pub fn decode(mut data: &[u8]) -> Result<Document, StoreError> {
    rmpv::decode::read_value(&mut data).map_err(StoreError::invalid)
}

pub fn encode(document: &Document) -> Vec<u8> {
    let mut data = Vec::new();
    rmpv::encode::write_value(&mut data, document).expect("writing to memory cannot fail");
    data
}

/// Applies a logged change without the types of the release that wrote it.
pub fn merge(document: &mut Document, change: Change) -> Result<(), StoreError> {
    match change {
        Change::Put(value) => *document = decode(&value)?,
        Change::Fields(fields) => {
            for (name, change) in fields {
                merge(entry(entries(document), name.into()), change)?;
            }
        }
        Change::Entries(changes) => {
            for (key, change) in changes {
                let (map, key) = (entries(document), decode(&key)?);
                match change {
                    Some(change) => merge(entry(map, key), change)?,
                    None => map.retain(|(other, _)| *other != key),
                }
            }
        }
        Change::Items {
            dropped,
            length,
            items,
        } => {
            let mut list =
                Vec::try_from(std::mem::replace(document, Value::Nil)).unwrap_or_default();
            list.drain(..dropped.min(list.len()));
            list.resize(length, Value::Nil);
            for (no, change) in items {
                let item = list.get_mut(no);
                merge(
                    item.ok_or_else(|| StoreError::invalid("no such item"))?,
                    change,
                )?;
            }
            *document = Value::Array(list);
        }
    }
    Ok(())
}

/// Returns the entries of a map, which replaces an absent value.
fn entries(document: &mut Document) -> &mut Vec<(Value, Value)> {
    match document {
        Value::Map(entries) => entries,
        absent => {
            *absent = Value::Map(Vec::new());
            entries(absent)
        }
    }
}

/// Returns the value of `key`, which is added as nil if it is absent.
fn entry(map: &mut Vec<(Value, Value)>, key: Value) -> &mut Value {
    let position = map.iter().position(|(other, _)| *other == key);
    let position = position.unwrap_or_else(|| {
        map.push((key, Value::Nil));
        map.len() - 1
    });
    &mut map[position].1
}
