//! Changes to stored records: what the Raft log holds instead of commands.
//!
//! The leader applies commands to a copy of the state and logs the difference. Every member merges
//! that difference into its own state, so no member repeats a decision.
//!
//! Invariant: after `old.merge_change(new.change_from(&old))`, `old` equals `new`.
//!
//! A [`Change`] names fields and keys as they are serialized. It can therefore also be merged into an
//! untyped document, which is how a later release reads the log without today's types.

mod shared_map;
mod shared_vec;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Serialize};

pub use self::shared_map::SharedMap;
pub use self::shared_vec::SharedVec;

/// The error of a change that does not decode, or does not fit the record that it changes.
pub type MergeError = rmp_serde::decode::Error;

/// The difference between two versions of a record. Keys and values are MessagePack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Replaces the value. In a list or map, it may also add one.
    Put(Bytes),
    /// Changes some fields of a struct.
    Fields(Vec<(String, Change)>),
    /// Changes some entries of a map. `None` deletes one.
    Entries(Vec<(Bytes, Option<Change>)>),
    /// Removes `dropped` items from the front of a list, cuts the list to at most `length` items,
    /// and then changes or appends `items`, in ascending order of their positions.
    Items {
        dropped: usize,
        length: usize,
        items: Vec<(usize, Change)>,
    },
}

impl Change {
    /// Returns the change that stores all of `value`.
    pub fn put<T: Serialize>(value: &T) -> Change {
        Change::Put(encode(value))
    }

    /// Returns the change that replaces `old` with `new`, unless they are equal.
    pub(crate) fn replace<T: Serialize + PartialEq>(new: &T, old: &T) -> Option<Change> {
        (new != old).then(|| Change::put(new))
    }

    /// Decodes the value of a [`Change::Put`].
    pub(crate) fn into_value<T: DeserializeOwned>(self) -> Result<T, MergeError> {
        match self {
            Change::Put(value) => rmp_serde::from_slice(&value),
            _ => Err(mismatch("a partial change of a value that is stored whole")),
        }
    }
}

/// A part of the replicated state. By default, any change stores the whole value again.
pub trait Record: Serialize + DeserializeOwned + PartialEq + Clone {
    /// Returns the change that turns `old` into `self`, or `None` if they are equal.
    fn change_from(&self, old: &Self) -> Option<Change> {
        Change::replace(self, old)
    }

    /// Applies a change that was computed from an equal record.
    fn merge_change(&mut self, change: Change) -> Result<(), MergeError> {
        *self = change.into_value()?;
        Ok(())
    }
}

/// Implements [`Record`] for a struct whose fields change separately. A field under `whole` is stored
/// again whenever it differs, one under `nested` is a [`Record`], and one under `derived` is not
/// stored. The compiler rejects a list that omits a field.
macro_rules! record_fields {
    ($type:ty {
        whole: $($whole:ident),*;
        nested: $($nested:ident),*;
        $(derived: $($derived:ident),*;)?
    }) => {
        impl $crate::record::Record for $type {
            fn change_from(&self, old: &Self) -> Option<$crate::record::Change> {
                use $crate::record::Change;
                let Self { $($whole,)* $($nested,)* $($($derived: _,)*)? } = self;
                let fields = [
                    $((stringify!($whole), Change::replace($whole, &old.$whole)),)*
                    $((stringify!($nested), $nested.change_from(&old.$nested)),)*
                ];
                let changed = fields.into_iter();
                let changed = changed.filter_map(|(name, change)| Some((change?, name)));
                let changed = changed.map(|(change, name)| (name.to_owned(), change));
                let changed = Vec::from_iter(changed);
                (!changed.is_empty()).then_some(Change::Fields(changed))
            }

            fn merge_change(
                &mut self,
                change: $crate::record::Change,
            ) -> Result<(), $crate::record::MergeError> {
                let $crate::record::Change::Fields(fields) = change else {
                    return change.into_value().map(|value| *self = value);
                };
                for (name, change) in fields {
                    match name.as_str() {
                        $(stringify!($whole) => self.$whole = change.into_value()?,)*
                        $(stringify!($nested) => self.$nested.merge_change(change)?,)*
                        _ => return Err($crate::record::mismatch(&format!("unknown field {name}"))),
                    }
                }
                Ok(())
            }
        }
    };
}
pub(crate) use record_fields;

pub(crate) fn mismatch(what: &str) -> MergeError {
    MergeError::custom(what)
}

fn encode<T: Serialize>(value: &T) -> Bytes {
    let encoded = rmp_serde::to_vec_named(value);
    encoded.expect("stored types are serializable").into()
}

/// Copies of the state share a value until one of them changes it, which makes most comparisons free.
impl<T: Record> Record for Arc<T> {
    fn change_from(&self, old: &Self) -> Option<Change> {
        if Arc::ptr_eq(self, old) {
            return None;
        }
        T::change_from(self, old)
    }

    fn merge_change(&mut self, change: Change) -> Result<(), MergeError> {
        Arc::make_mut(self).merge_change(change)
    }
}

impl<T: Record> Record for Box<T> {
    fn change_from(&self, old: &Self) -> Option<Change> {
        T::change_from(self, old)
    }

    fn merge_change(&mut self, change: Change) -> Result<(), MergeError> {
        T::merge_change(self, change)
    }
}

impl<T: Record> Record for Option<T> {
    fn change_from(&self, old: &Self) -> Option<Change> {
        match (self, old) {
            (Some(new), Some(old)) => new.change_from(old),
            _ => Change::replace(self, old),
        }
    }

    fn merge_change(&mut self, change: Change) -> Result<(), MergeError> {
        match (self, change) {
            (option, change @ Change::Put(_)) => change.into_value().map(|value| *option = value),
            (Some(value), change) => value.merge_change(change),
            (None, _) => Err(mismatch("a change of a value that does not exist")),
        }
    }
}

impl<T: Record> Record for Vec<T> {
    fn change_from(&self, old: &Self) -> Option<Change> {
        let items = self.iter().enumerate();
        let items = items.filter_map(|(no, item)| Some((no, item_change(item, old.get(no))?)));
        list_change(0, (self.len(), old.len()), items.collect())
    }

    fn merge_change(&mut self, change: Change) -> Result<(), MergeError> {
        let Change::Items { length, items, .. } = change else {
            return change.into_value().map(|value| *self = value);
        };
        self.truncate(length);
        for (no, change) in items {
            match self.get_mut(no) {
                Some(item) => item.merge_change(change)?,
                None => self.push(change.into_value()?),
            }
        }
        Ok(())
    }
}

impl<K, V> Record for BTreeMap<K, V>
where
    K: Serialize + DeserializeOwned + Ord + Clone,
    V: Record,
{
    fn change_from(&self, old: &Self) -> Option<Change> {
        let mut entries = Vec::new();
        let mut earlier = old.iter().peekable();
        for (key, value) in self {
            while let Some((deleted, _)) = earlier.next_if(|(other, _)| *other < key) {
                entries.push((encode(deleted), None));
            }
            let before = earlier.next_if(|(other, _)| *other == key);
            if let Some(change) = item_change(value, before.map(|(_, value)| value)) {
                entries.push((encode(key), Some(change)));
            }
        }
        entries.extend(earlier.map(|(deleted, _)| (encode(deleted), None)));
        (!entries.is_empty()).then_some(Change::Entries(entries))
    }

    fn merge_change(&mut self, change: Change) -> Result<(), MergeError> {
        let Change::Entries(entries) = change else {
            return change.into_value().map(|value| *self = value);
        };
        for (key, change) in entries {
            let key: K = rmp_serde::from_slice(&key)?;
            match (self.get_mut(&key), change) {
                (Some(value), Some(change)) => value.merge_change(change)?,
                (None, Some(change)) => drop(self.insert(key, change.into_value()?)),
                (_, None) => drop(self.remove(&key)),
            }
        }
        Ok(())
    }
}

/// Returns the change of an item of a list or map. `old` is `None` if the item was added.
fn item_change<T: Record>(new: &T, old: Option<&T>) -> Option<Change> {
    old.map_or_else(|| Some(Change::put(new)), |old| new.change_from(old))
}

fn list_change(
    dropped: usize,
    (length, old_length): (usize, usize),
    items: Vec<(usize, Change)>,
) -> Option<Change> {
    let is_changed = dropped > 0 || length != old_length || !items.is_empty();
    is_changed.then_some(Change::Items {
        dropped,
        length,
        items,
    })
}

impl Record for bool {}
impl Record for u32 {}
impl Record for String {}
impl<A, B> Record for (A, B) where Self: Serialize + DeserializeOwned + PartialEq + Clone {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn assert_merges<T: Record + std::fmt::Debug>(mut old: T, new: &T) {
        match new.change_from(&old) {
            Some(change) => old.merge_change(change).expect("the change fits"),
            None => assert_eq!(old, *new, "a difference was missed"),
        }
        assert_eq!(old, *new);
    }

    proptest! {
        #[test]
        fn merging_the_difference_reproduces_nested_collections(
            [old, new] in prop::array::uniform2(prop::collection::btree_map(
                0..6u32,
                prop::option::of(prop::collection::vec(0..3u32, 0..4)),
                0..6,
            )),
        ) {
            assert_merges(old, &new);
        }

        #[test]
        fn merging_the_difference_reproduces_a_shared_list(
            length in 0..300u32,
            edits in prop::collection::vec((0..5u8, 0..200usize), 0..12),
        ) {
            let mut list = SharedVec::from_iter(0..length);
            let mut expected = Vec::from_iter(0..length);
            for (kind, count) in edits {
                let old = list.clone();
                match kind {
                    0 => (0..count).for_each(|_| { list.push(7); expected.push(7) }),
                    1 => { list.drop_front(count); expected.drain(..count.min(expected.len())); }
                    2 if count < list.len() => { list[count] += 1; expected[count] += 1 }
                    3 => { list.truncate(count); expected.truncate(count) }
                    _ => { expected.truncate(count); list = expected.iter().copied().collect() }
                }
                prop_assert!(list.iter().eq(&expected));
                assert_merges(old, &list);
            }
        }
    }

    #[test]
    fn a_change_holds_only_the_items_that_differ() {
        let old = SharedVec::from_iter(0..100_000u32);
        let mut new = old.clone();
        new.drop_front(1);
        new[70_000] = 0;
        new.push(1);
        let items = vec![(70_000, Change::put(&0)), (99_999, Change::put(&1))];
        let expected = list_change(1, (100_000, 100_000), items);
        assert_eq!(new.change_from(&old), expected);
    }
}
