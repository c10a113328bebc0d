//! A released type that Sterna itself does not use. Omissions are typed: see `schema::inventory`.

use std::fmt;

use super::legacy_messages;

const SEPARATOR: &str = ": ";

/// A statement about one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Note<'a> {
    pub subject: &'a str,
    pub statement: &'a str,
}

impl<'a> Note<'a> {
    /// The note for an object that is left out because source and target use different engines.
    pub fn not_migrated(subject: &'a str) -> Note<'a> {
        let statement = "not migrated to a different engine";
        Note { subject, statement }
    }

    /// Reads a stored note. Returns `None` if the note has no subject.
    pub fn parse(stored: &'a str) -> Option<Note<'a>> {
        if let Some(subject) = legacy_messages::unmigrated_object(stored) {
            return Some(Note::not_migrated(subject));
        }
        let (subject, statement) = stored.split_once(SEPARATOR)?;
        Some(Note { subject, statement })
    }
}

impl fmt::Display for Note<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{SEPARATOR}{}", self.subject, self.statement)
    }
}
