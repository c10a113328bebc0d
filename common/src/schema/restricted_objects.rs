//! The kinds of objects that belong to a whole database, or that only some accounts may create.
//!
//! Neither a lack of privileges nor the target's own version of such an object fails a job.

use super::SchemaObject;

/// The kind of the one entry that stands for all large objects of a database that has any.
pub const LARGE_OBJECT: &str = "large object";
/// The name of that entry.
pub const ALL_LARGE_OBJECTS: &str = "contents";
/// Stands for a password in a definition. Plans and backups never contain the password itself.
pub const SECRET_PLACEHOLDER: &str = "********";

/// The kinds that connect a database to other systems, or act on all of its tables.
const DATABASE_WIDE_KINDS: [&str; 9] = [
    "event trigger",
    "foreign data wrapper",
    "foreign server",
    "foreign table",
    "publication",
    "publication schema",
    "publication table",
    "subscription",
    "user mapping",
];

/// The kinds that extend the server, or need its configuration.
const SERVER_EXTENSION_KINDS: [&str; 10] = [
    "access method",
    "conversion",
    "language",
    "operator class",
    "operator family",
    "security label",
    "tablespace",
    "text search parser",
    "text search template",
    "transform",
];

impl SchemaObject {
    /// Returns whether only a job for the whole database migrates the object.
    pub fn is_database_wide(&self) -> bool {
        DATABASE_WIDE_KINDS.contains(&self.kind.as_str())
    }

    /// Returns whether objects of this kind are usually created by an administrator.
    pub fn is_administrative(&self) -> bool {
        self.is_database_wide() || SERVER_EXTENSION_KINDS.contains(&self.kind.as_str())
    }

    /// Returns whether an account that may create tables can lack the privilege to create this.
    pub fn is_restricted(&self) -> bool {
        let is_native = |sql: &String| {
            sql.contains("\n LANGUAGE c\n") || sql.contains("\n LANGUAGE internal\n")
        };
        self.is_administrative()
            || ["aggregate", "cast"].contains(&self.kind.as_str())
            || self.statements.iter().any(is_native)
    }

    /// Returns whether the definition has a [`SECRET_PLACEHOLDER`].
    pub fn has_secret(&self) -> bool {
        let mut statements = self.statements.iter();
        self.is_database_wide() && statements.any(|sql| sql.contains(SECRET_PLACEHOLDER))
    }
}

/// Returns whether `objects` come from a database that has large objects.
pub fn has_large_objects(objects: &[SchemaObject]) -> bool {
    objects.iter().any(|object| object.kind == LARGE_OBJECT)
}
