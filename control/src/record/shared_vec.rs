//! A list whose copies share their unchanged parts, so that copying and comparing a job with a million
//! partitions takes microseconds.

use std::collections::VecDeque;
use std::fmt;
use std::ops::{Index, IndexMut, Range};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Change, MergeError, Record, item_change, list_change};

/// Changing one item of a shared list copies this many.
const CHUNK_ITEMS: usize = 64;

/// A list that grows at the back and may shrink at the front.
#[derive(Clone)]
pub struct SharedVec<T> {
    /// Every chunk but the last is full. The first may begin with dropped items.
    chunks: VecDeque<Arc<Vec<T>>>,
    /// Number of items dropped from the front, which lines up the items of two copies.
    dropped: usize,
    length: usize,
}

impl<T> SharedVec<T> {
    pub fn len(&self) -> usize {
        self.length
    }

    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Returns the chunk of item `no`, and its position there.
    fn locate(&self, no: usize) -> (usize, usize) {
        let position = self.dropped % CHUNK_ITEMS + no;
        (position / CHUNK_ITEMS, position % CHUNK_ITEMS)
    }

    /// Returns the items from `no` to the end of its chunk.
    fn run_from(&self, no: usize) -> &[T] {
        let (chunk, position) = self.locate(no);
        let run = self
            .chunks
            .get(chunk)
            .and_then(|items| items.get(position..));
        run.unwrap_or_default()
    }

    pub fn get(&self, no: usize) -> Option<&T> {
        self.run_from(no).first()
    }

    pub fn last(&self) -> Option<&T> {
        self.get(self.length.checked_sub(1)?)
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &T> + ExactSizeIterator + Clone {
        self.range(0..self.length)
    }

    pub fn range(
        &self,
        positions: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = &T> + ExactSizeIterator + Clone {
        positions.map(|no| &self[no])
    }

    /// Returns the items that follow the leading ones for which `is_skipped` holds, by binary search.
    pub fn after(&self, is_skipped: impl Fn(&T) -> bool) -> impl DoubleEndedIterator<Item = &T> {
        self.range(self.partition_point(self.length, is_skipped)..self.length)
    }

    /// Counts the leading items for which `is_skipped` holds among the first `end`, by binary search.
    pub fn partition_point(&self, mut end: usize, is_skipped: impl Fn(&T) -> bool) -> usize {
        let mut first = 0;
        while first < end {
            let middle = first.midpoint(end);
            if is_skipped(&self[middle]) {
                first = middle + 1;
            } else {
                end = middle;
            }
        }
        first
    }

    /// Removes up to `count` items from the front.
    pub(crate) fn drop_front(&mut self, count: usize) {
        let count = count.min(self.length);
        self.chunks.drain(..self.locate(count).0);
        self.dropped += count;
        self.length -= count;
    }

    /// Returns the positions of the items that may differ from those of `old` after its first `dropped`.
    pub(crate) fn unshared(&self, old: &SharedVec<T>, dropped: usize) -> Vec<usize> {
        let (mut positions, mut no) = (Vec::new(), 0);
        while no < self.length {
            let run = self.run_from(no);
            if !std::ptr::eq(run, old.run_from(no + dropped)) {
                positions.extend(no..no + run.len());
            }
            no += run.len();
        }
        positions
    }
}

impl<T: Clone> SharedVec<T> {
    pub fn get_mut(&mut self, no: usize) -> Option<&mut T> {
        let (chunk, position) = self.locate(no);
        Arc::make_mut(self.chunks.get_mut(chunk)?).get_mut(position)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        let chunks = self.chunks.iter_mut();
        let items = chunks.flat_map(|chunk| Arc::make_mut(chunk).iter_mut());
        items.skip(self.dropped % CHUNK_ITEMS)
    }

    /// Removes the items after the first `length`.
    pub fn truncate(&mut self, length: usize) {
        if length < self.length {
            let (chunk, position) = self.locate(length);
            self.chunks.truncate(chunk + 1);
            Arc::make_mut(&mut self.chunks[chunk]).truncate(position);
            self.length = length;
        }
    }

    pub fn resize(&mut self, length: usize, item: T) {
        self.truncate(length);
        (self.length..length).for_each(|_| self.push(item.clone()));
    }

    pub fn push(&mut self, item: T) {
        match self
            .chunks
            .back_mut()
            .filter(|last| last.len() < CHUNK_ITEMS)
        {
            Some(last) => Arc::make_mut(last).push(item),
            None => self.chunks.push_back(Arc::new(vec![item])),
        }
        self.length += 1;
    }
}

impl<T: Record> Record for SharedVec<T> {
    fn change_from(&self, old: &Self) -> Option<Change> {
        let dropped = self.dropped.saturating_sub(old.dropped).min(old.length);
        let items = self.unshared(old, dropped).into_iter();
        let items =
            items.filter_map(|no| Some((no, item_change(&self[no], old.get(no + dropped))?)));
        list_change(dropped, (self.length, old.length), items.collect())
    }

    fn merge_change(&mut self, change: Change) -> Result<(), MergeError> {
        let Change::Items {
            dropped,
            length,
            items,
        } = change
        else {
            return change.into_value().map(|value| *self = value);
        };
        self.drop_front(dropped);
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

impl<T> Default for SharedVec<T> {
    fn default() -> Self {
        SharedVec {
            chunks: VecDeque::new(),
            dropped: 0,
            length: 0,
        }
    }
}

impl<T: Clone> FromIterator<T> for SharedVec<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut list = SharedVec::default();
        items.into_iter().for_each(|item| list.push(item));
        list
    }
}

impl<'a, T> IntoIterator for &'a SharedVec<T> {
    type Item = &'a T;
    type IntoIter = Box<dyn Iterator<Item = &'a T> + 'a>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.iter())
    }
}

impl<T> Index<usize> for SharedVec<T> {
    type Output = T;

    fn index(&self, no: usize) -> &T {
        self.get(no).expect("the position is within the list")
    }
}

impl<T: Clone> IndexMut<usize> for SharedVec<T> {
    fn index_mut(&mut self, no: usize) -> &mut T {
        self.get_mut(no).expect("the position is within the list")
    }
}

impl<T: PartialEq> PartialEq for SharedVec<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: fmt::Debug> fmt::Debug for SharedVec<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl<T: Serialize> Serialize for SharedVec<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

impl<'de, T: Deserialize<'de> + Clone> Deserialize<'de> for SharedVec<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::deserialize(deserializer).map(SharedVec::from_iter)
    }
}
