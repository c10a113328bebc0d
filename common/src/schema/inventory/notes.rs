//! Collects what an inspection has to report.

use std::ops::{Deref, DerefMut};

use super::Item;

/// The items that are left out, and the notes for the user. It dereferences to the notes, to which
/// remarks about migrated items are pushed directly.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notes {
    pub texts: Vec<String>,
    pub items: Vec<Item>,
}

impl Notes {
    /// Lists an excluded or omitted item, and adds its note.
    pub fn list(&mut self, item: Item) {
        if !item.note.is_empty() && self.texts.last() != Some(&item.note) {
            self.texts.push(item.note.clone());
        }
        self.items.push(item);
    }

    pub fn list_all(&mut self, items: impl IntoIterator<Item = Item>) {
        for item in items {
            self.list(item);
        }
    }

    /// Runs `collect` for a caller that needs only the notes, which are added to `texts`.
    pub(crate) fn texts_of<T>(texts: &mut Vec<String>, collect: impl FnOnce(&mut Notes) -> T) -> T {
        let mut notes = Notes::default();
        let result = collect(&mut notes);
        texts.extend(notes.texts);
        result
    }

    pub fn merge(&mut self, other: Notes) {
        self.texts.extend(other.texts);
        self.items.extend(other.items);
    }
}

impl Deref for Notes {
    type Target = Vec<String>;

    fn deref(&self) -> &Vec<String> {
        &self.texts
    }
}

impl DerefMut for Notes {
    fn deref_mut(&mut self) -> &mut Vec<String> {
        &mut self.texts
    }
}
