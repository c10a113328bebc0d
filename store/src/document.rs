//! Reads, merges and writes the stored state as an untyped MessagePack document.

use common::stored::document::{Document, entries, entry};
use control::record::Change;
use rmpv::Value;

use crate::StoreError;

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
