//! Translates table definitions between MariaDB and MySQL. Values are transferred in native form,
//! but each flavor lacks some types, collations and clauses of the other. Tables are rebuilt from
//! their column metadata, and anything unsupported is reported in a note.

mod charset_introducers;
mod default_expressions;
pub(super) mod show_create_table_properties;
pub(super) mod stored_programs;

use self::show_create_table_properties::{
    PREFIXED_KEY, extract_ddl_properties, note_omitted_clauses,
};
use super::{innodb_key_restrictions, long_unique_keys};
use crate::engine::MappingDiagnostics;
use crate::schema::{CanonicalType, Column, EndpointFacts, Engine, Index, Omission, TableSchema};

/// The maximum DECIMAL scale in MySQL. MariaDB allows 38.
const MYSQL_SCALE_MAX: u16 = 30;

/// Whether a server of this version is MariaDB.
pub(super) fn is_mariadb(version: &str) -> bool {
    version.contains("MariaDB")
}

/// Translates tables to the target's flavor. If both flavors are the same, only adjusts the keys of
/// tables without native DDL.
pub(crate) fn translate_flavor(
    tables: &mut [TableSchema],
    source: &EndpointFacts,
    target: &EndpointFacts,
    mapping: &mut MappingDiagnostics,
) {
    let to_mariadb = is_mariadb(&target.version);
    for table in tables
        .iter()
        .filter(|candidate| candidate.copied_columns().next().is_none())
    {
        let what = "has only generated columns, so its rows cannot be inserted";
        mapping.refuse_table(&table.full_name(), what);
    }
    if is_mariadb(&source.version) == to_mariadb {
        // An archive needs the primary key to identify changed rows, so the key is replaced only on
        // restore.
        let created = tables.iter_mut().filter(|_| target.archive.is_none());
        return created.for_each(|table| rebuild_keys(table, mapping));
    }
    for table in &mut *tables {
        note_omitted_clauses(table, mapping);
        extract_ddl_properties(table);
        table.native_ddl = None;
        rebuild_keys(table, mapping);
        table.native_options = translate_options(table, target);
        let name = table.full_name();
        if !to_mariadb && table.columns.iter().any(is_versioning_column) {
            mapping.tables.push(format!(
                "{name} has ROW START or ROW END columns for system versioning, which MySQL \
                 does not support"
            ));
        }
        for column in &mut table.columns {
            translate_column(&name, column, target, mapping);
        }
        let is_supported = |index: &Index| is_supported_index(index, to_mariadb);
        for index in table.indexes.iter().filter(|index| !is_supported(index)) {
            let note = format!(
                "{name}: index {} is not created, because the target does not support this \
                 kind of index",
                index.name
            );
            mapping.omit(Omission::index(table, index, note));
        }
        table.indexes.retain(is_supported);
        for index in &mut table.indexes {
            let plain = |word: &str| word.starts_with("FULLTEXT") || word.starts_with("SPATIAL");
            if !index.native.as_deref().is_some_and(plain) {
                index.native = None;
            }
        }
        if !to_mariadb {
            innodb_key_restrictions::limit_index_columns(table, false, mapping);
            let version = parse_version(&target.version);
            long_unique_keys::hash_long_keys(table, false, version, mapping);
        }
    }
    if !to_mariadb {
        innodb_key_restrictions::adapt_mariadb_foreign_keys(tables, mapping);
    }
}

/// Translates a column's type, default and collation to the target's flavor. `name` is the table
/// name.
fn translate_column(
    name: &str,
    column: &mut Column,
    target: &EndpointFacts,
    mapping: &mut MappingDiagnostics,
) {
    let to_mariadb = is_mariadb(&target.version);
    if to_mariadb {
        to_mariadb_type(column, target)
    } else {
        to_mysql_type(column)
    }
    default_expressions::translate_default(name, column, mapping);
    if to_mariadb {
        charset_introducers::remove_introducers(column);
    }
    if column.charset.as_deref() == Some("gb18030") && to_mariadb {
        mapping.types.push(format!(
            "{name}.{} uses the character set gb18030, which MariaDB does not support",
            column.name
        ));
    }
    if let Some(collation) = &column.collation {
        let other = closest_collation(collation, &target.version);
        if other != *collation {
            mapping.notes.push(format!(
                "{name}.{}: collation {collation} becomes {other}, which may sort or compare \
                 some strings differently",
                column.name
            ));
            column.collation = Some(other);
        }
    }
    if column.canonical == CanonicalType::Json && column.native_type == "longtext" {
        mapping.notes.push(format!(
            "{name}.{} is not validated as JSON on the target, because MySQL and MariaDB \
             differ in what they accept as JSON",
            column.name
        ));
    }
}

/// Adjusts the keys of a table that is created without native DDL: the [`PREFIXED_KEY`] index
/// replaces the primary key, and the AUTO_INCREMENT column gets an index.
fn rebuild_keys(table: &mut TableSchema, mapping: &mut MappingDiagnostics) {
    if table.native_ddl.is_some() {
        return;
    }
    let is_key = |index: &Index| {
        let names = index.columns.iter().map(|column| &column.name);
        index.name == PREFIXED_KEY && names.eq(&table.primary_key)
    };
    if table.indexes.iter().any(is_key) {
        mapping.notes.push(format!(
            "{}: the primary key uses column prefixes and becomes a unique key on the target",
            table.full_name()
        ));
        table.primary_key.clear();
    }
    innodb_key_restrictions::index_auto_increment(table);
}

fn is_versioning_column(column: &Column) -> bool {
    let expression = column.generated.as_ref().map(|g| g.expression.as_str());
    expression.is_some_and(|e| matches!(e.to_ascii_uppercase().as_str(), "ROW START" | "ROW END"))
}

/// Returns the target's table options. Only character set, collation and comment are migrated;
/// other options are flavor-specific.
fn translate_options(table: &TableSchema, target: &EndpointFacts) -> String {
    let own = table.native_options.as_str();
    let comment_at = own.find(" COMMENT=").unwrap_or(own.len());
    let word = |key: &str| {
        let (_, rest) = own[..comment_at].split_once(key)?;
        rest.split_whitespace().next()
    };
    let mut options = "ENGINE=InnoDB".to_owned();
    if let Some(charset) = word("DEFAULT CHARSET=").filter(|charset| *charset != "gb18030") {
        options.push_str(&format!(" DEFAULT CHARSET={charset}"));
        if let Some(collation) = word("COLLATE=") {
            let collation = closest_collation(collation, &target.version);
            options.push_str(&format!(" COLLATE={collation}"));
        }
    }
    if let Some(rest) = own[comment_at..].strip_prefix(" COMMENT=")
        && let Some(comment) = Engine::Mysql.syntax().strings(rest).next()
    {
        options.extend([" COMMENT=", comment.text]);
    }
    options
}

fn set_ascii_type(column: &mut Column, native: String) {
    column.native_type = native;
    column.charset = Some("ascii".into());
    column.collation = Some("ascii_bin".into());
}

fn to_mysql_type(column: &mut Column) {
    let lower = column.native_type.to_ascii_lowercase();
    match (&column.canonical, lower.as_str()) {
        (CanonicalType::Uuid, _) => set_ascii_type(column, "char(36)".into()),
        (CanonicalType::Inet, _) => set_ascii_type(column, "varchar(45)".into()),
        (CanonicalType::Decimal { precision, scale }, _) if *scale > MYSQL_SCALE_MAX => {
            let chars = precision + 3;
            set_ascii_type(column, format!("varchar({chars})"));
        }
        // Remove a MariaDB-only comment, as in `blob /*M!100301 COMPRESSED*/`.
        (_, text) if text.contains(" /*m!") => {
            let end = text.find(" /*m!").unwrap_or(text.len());
            column.native_type.truncate(end);
        }
        _ => {}
    }
}

fn to_mariadb_type(column: &mut Column, target: &EndpointFacts) {
    let lower = column.native_type.to_ascii_lowercase();
    if lower == "json" {
        column.native_type = "longtext".into();
        column.charset = Some("utf8mb4".into());
        column.collation = Some("utf8mb4_bin".into());
    }
    if lower == "geomcollection" {
        column.native_type = "geometrycollection".into();
    }
    if lower.starts_with("vector") && !version_at_least(target, 11, 7) {
        column.native_type = "longblob".into();
    }
}

fn version_at_least(facts: &EndpointFacts, major: u32, minor: u32) -> bool {
    parse_version(&facts.version) >= (major, minor)
}

/// Parses the major and minor numbers of a server version.
pub(crate) fn parse_version(text: &str) -> (u32, u32) {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit());
    let mut next = || numbers.next().and_then(|n| n.parse::<u32>().ok());
    (next().unwrap_or(0), next().unwrap_or(0))
}

/// Returns the closest collation that the target supports.
fn closest_collation(collation: &str, version: &str) -> String {
    let Some((charset, rest)) = collation.split_once('_') else {
        return collation.to_owned();
    };
    let sensitivity = || {
        let all = ["as_cs", "as_ci", "ai_cs"];
        let found = all.iter().find(|s| rest.contains(**s));
        found.copied().unwrap_or("ai_ci")
    };
    let wide = charset == "utf8mb4";
    match is_mariadb(version) {
        true if rest == "0900_bin" => "utf8mb4_nopad_bin".to_owned(),
        true if rest.contains("0900_") => {
            if parse_version(version) >= (10, 10) {
                format!("utf8mb4_uca1400_nopad_{}", sensitivity())
            } else {
                "utf8mb4_unicode_520_nopad_ci".to_owned()
            }
        }
        true => collation.to_owned(),
        false if rest == "nopad_bin" && wide => "utf8mb4_0900_bin".to_owned(),
        false if (rest.starts_with("uca1400") || rest.starts_with("unicode")) && wide => {
            match rest.contains("uca1400") || rest.contains("nopad") {
                true if sensitivity() == "ai_cs" => "utf8mb4_0900_as_cs".to_owned(),
                true => format!("utf8mb4_0900_{}", sensitivity()),
                false => collation.to_owned(),
            }
        }
        false if rest.starts_with("uca1400") => format!("{charset}_unicode_520_ci"),
        false if rest.contains("_w2") || rest.contains("mysql561") || rest.contains("myanmar") => {
            format!("{charset}_unicode_520_ci")
        }
        false => format!("{charset}_{}", rest.replace("nopad_", "")),
    }
}

/// Returns whether the target flavor supports the index. Functional indexes exist only in MySQL,
/// and indexes on periods only in MariaDB.
fn is_supported_index(index: &Index, to_mariadb: bool) -> bool {
    let native = index.native.as_deref().unwrap_or_default();
    let vector = native.starts_with("VECTOR");
    let parser = to_mariadb && native.contains("WITH PARSER");
    !(index.columns.is_empty() || vector || parser)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::flavors_differ;
    use crate::schema::Engine;

    fn facts(version: &str) -> EndpointFacts {
        EndpointFacts {
            archive: None,
            folds_names: false,
            engine: Engine::Mysql,
            version: version.to_owned(),
            durable_prepare: true,
            writers_max: 1,
            has_unknown_encoding: false,
            schema: None,
        }
    }

    #[test]
    fn collations_map_to_the_closest_equivalent() {
        let mysql = facts("9.1.0");
        let mariadb = facts("10.11.19-MariaDB");
        for (from, to) in [
            ("utf8mb4_nopad_bin", "utf8mb4_0900_bin"),
            ("utf8mb4_uca1400_ai_ci", "utf8mb4_0900_ai_ci"),
            ("utf8mb4_uca1400_nopad_as_cs", "utf8mb4_0900_as_cs"),
            ("utf8mb4_general_ci", "utf8mb4_general_ci"),
            ("utf8mb4_unicode_520_ci", "utf8mb4_unicode_520_ci"),
            ("latin1_swedish_nopad_ci", "latin1_swedish_ci"),
            ("utf8mb3_nopad_bin", "utf8mb3_bin"),
            ("utf8mb3_uca1400_ai_ci", "utf8mb3_unicode_520_ci"),
            ("binary", "binary"),
        ] {
            assert_eq!(closest_collation(from, &mysql.version), to, "{from}");
        }
        for (from, to) in [
            ("utf8mb4_0900_bin", "utf8mb4_nopad_bin"),
            ("utf8mb4_0900_ai_ci", "utf8mb4_uca1400_nopad_ai_ci"),
            ("utf8mb4_de_pb_0900_as_cs", "utf8mb4_uca1400_nopad_as_cs"),
            ("latin1_bin", "latin1_bin"),
        ] {
            assert_eq!(closest_collation(from, &mariadb.version), to, "{from}");
        }
        let old = facts("10.6.1-MariaDB");
        assert_eq!(
            closest_collation("utf8mb4_0900_ai_ci", &old.version),
            "utf8mb4_unicode_520_nopad_ci"
        );
    }

    #[test]
    fn quoted_text_is_ignored() {
        assert_eq!(
            show_create_table_properties::strip_quoted(
                "`a CHECK (` int COMMENT 'it''s INVISIBLE' x"
            ),
            " int COMMENT  x"
        );
        let (literal, _) = Engine::Mysql
            .syntax()
            .split_first("'it''s \\' x' ROW_FORMAT");
        assert_eq!(literal, "'it''s \\' x'");
    }

    #[test]
    fn flavors_are_distinguished() {
        assert!(flavors_differ(&facts("9.1"), &facts("10.11-MariaDB")));
        assert!(!flavors_differ(&facts("9.1"), &facts("8.0")));
    }
}
