//! Translates table definitions between MariaDB and MySQL. Values are transferred in native form,
//! but each flavor lacks some types, collations and clauses of the other. Tables are rebuilt from
//! their column metadata, and anything unsupported is reported in a note.

/// Whether a server of this version is MariaDB.
pub fn is_mariadb(version: &str) -> bool {
    version.contains("MariaDB")
}
