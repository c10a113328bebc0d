//! Parses the output of `SHOW CREATE TABLE`.
//!
//! Between MySQL servers, the native DDL is reused so that even column attributes unknown to Sterna
//! are preserved. Secondary indexes and foreign keys are separated out, because they are created
//! after the data is loaded.

use common::schema::inventory::{Consequence, Item, Notes, Reason};
use common::schema::{
    CanonicalType, CheckConstraint, Column, ColumnDefault, Engine, ForeignKey, Index, IndexColumn,
    TableSchema,
};
use common::sql::condition;
use common::sql::lexer::TokenKind;

use crate::connection::quote::{parse_quoted, quote_ident};

/// Parses `SHOW CREATE TABLE` into `table`: the primary key, indexes, checks, options, and native
/// DDL without secondary indexes and foreign keys.
pub(crate) fn parse_create_table(create: &str, table: &mut TableSchema) {
    let mut items: Vec<String> = Vec::new();
    let mut lines = definition_lines(create).into_iter().skip(1);
    let mut options: Vec<&str> = Vec::new();
    let mut index_lines: Vec<String> = Vec::new();
    for line in lines.by_ref() {
        if let Some(rest) = line.strip_prefix(')') {
            options.push(rest.trim_start());
            break;
        }
        let item = line.trim_start().trim_end_matches(',');
        if let Some(rest) = item.strip_prefix("PRIMARY KEY ") {
            table.primary_key = key_columns(rest)
                .into_iter()
                .map(|part| part.name)
                .collect();
            items.push(item.to_owned());
        } else if is_index(item) {
            index_lines.push(item.to_owned());
        } else if !is_foreign_key(item) {
            items.push(item.to_owned());
        }
    }
    options.extend(lines.filter(|line| !line.is_empty()));
    table.indexes = index_lines
        .iter()
        .filter_map(|line| parse_index(line))
        .collect();
    // An auto-increment column must have a key from the start.
    let auto = table.columns.iter().find(|column| column.auto_increment);
    if let Some(auto) = auto.filter(|auto| table.primary_key.first() != Some(&auto.name)) {
        let prefix = format!("({}", quote_ident(&auto.name));
        let key = index_lines.iter().find(|line| line.contains(&prefix));
        // MyISAM needs no index that starts with the column: it can count per value of the
        // preceding key columns.
        items.push(match key {
            Some(key) => key.clone(),
            None => format!("KEY ({})", quote_ident(&auto.name)),
        });
    }
    detect_json_columns(&items, table);
    read_binary_defaults(&items, table);
    let body = format!("(\n  {}\n)", items.join(",\n  "));
    table.checks = condition::extract_checks(&body, Engine::Mysql);
    // The JSON type already implies a `json_valid` check.
    let is_json = |check: &CheckConstraint| {
        let mut columns = table.columns.iter();
        columns.any(|column| {
            column.canonical == CanonicalType::Json
                && check.expression == format!("json_valid({})", quote_ident(&column.name))
        })
    };
    table.checks.retain(|check| !is_json(check));
    table.native_ddl = Some(body);
    let (options, next) = without_auto_increment(&options.join("\n"));
    table.native_options = options;
    // For a table that was not opened recently, MySQL's catalog shows the last value instead of the
    // next.
    table.auto_increment = table.auto_increment.max(next);
}

/// Returns whether `SHOW CREATE TABLE` lists exactly the names of `columns`.
pub(crate) fn has_columns(create: &str, columns: &[Column]) -> bool {
    let items = definition_lines(create)
        .into_iter()
        .filter(|line| line.starts_with("  `"));
    let names = items.filter_map(split_identifier).map(|(name, _)| name);
    names.eq(columns.iter().map(|column| column.name.as_str()))
}

/// Splits a definition into lines, ignoring line breaks inside quoted identifiers and strings.
pub(crate) fn definition_lines(definition: &str) -> Vec<&str> {
    Engine::Mysql.syntax().split(definition, "\n")
}

/// Marks MariaDB's JSON columns. They are `LONGTEXT` columns with a `json_valid` check that only
/// the table definition shows.
fn detect_json_columns(items: &[String], table: &mut TableSchema) {
    for column in &mut table.columns {
        let name = quote_ident(&column.name);
        let check = format!(" CHECK (json_valid({name}))");
        let is_json = |item: &&String| item.starts_with(&name) && item.contains(&check);
        let is_text = column.native_type.eq_ignore_ascii_case("longtext");
        if is_text && items.iter().any(|item| is_json(&item)) {
            column.canonical = CanonicalType::Json;
        }
    }
}

/// Reads the defaults of binary columns from the definition, because `information_schema` does not
/// report their exact bytes.
fn read_binary_defaults(items: &[String], table: &mut TableSchema) {
    let is_bytes = |column: &&mut Column| {
        matches!(column.canonical, CanonicalType::Bytes { .. }) && column.default.is_some()
    };
    for column in table.columns.iter_mut().filter(is_bytes) {
        let start = format!("{} ", quote_ident(&column.name));
        let mut items = items.iter().filter_map(|item| item.strip_prefix(&start));
        let default = items.next().and_then(|item| item.split_once(" DEFAULT "));
        let digits = default.and_then(|(_, value)| literal_to_hex(value));
        if let Some(digits) = digits {
            column.default = Some(ColumnDefault::Bytes(digits));
        }
    }
}

/// Returns the hexadecimal digits of a literal written as `'…'`, `0xff` or `(0xff)`, or `None` for
/// any other expression.
fn literal_to_hex(value: &str) -> Option<String> {
    let value = value.trim_start_matches('(').trim_start_matches("_binary");
    let value = value.trim_start();
    if value.starts_with('\'') {
        let (bytes, _) = parse_quoted(value.as_bytes());
        return Some(hex::encode(bytes));
    }
    let digits = value.strip_prefix("0x")?;
    let end = digits.find(|c: char| !c.is_ascii_hexdigit());
    Some(digits[..end.unwrap_or(digits.len())].to_ascii_lowercase())
}

pub(crate) fn is_index(item: &str) -> bool {
    [
        "KEY ",
        "UNIQUE KEY ",
        "FULLTEXT KEY ",
        "SPATIAL KEY ",
        "VECTOR KEY ",
    ]
    .iter()
    .any(|start| item.starts_with(start))
}

pub(crate) fn is_foreign_key(item: &str) -> bool {
    item.starts_with("FOREIGN KEY ")
        || (item.starts_with("CONSTRAINT ") && {
            let (_, rest) = split_identifier(item).unwrap_or_default();
            rest.trim_start().starts_with("FOREIGN KEY ")
        })
}

/// Returns the foreign keys in `SHOW CREATE TABLE`, ordered by name, and lists each key that
/// cannot be parsed. Only a key to another database has a `references_schema`.
///
/// `information_schema` cannot be used, because MariaDB hides constraints from accounts with only
/// `SELECT`.
pub(crate) fn parse_foreign_keys(
    create: &str,
    database: &str,
    table: &str,
    notes: &mut Notes,
) -> Vec<ForeignKey> {
    let mut keys = Vec::new();
    let items = definition_lines(create).into_iter().map(str::trim_start);
    for item in items.filter(|item| is_foreign_key(item)) {
        let Some(mut key) = parse_foreign_key(item) else {
            let name = split_identifier(item).unwrap_or_default().0;
            let name = format!("{name} on {table}");
            let note = format!("a foreign key of table {table} is not copied: cannot parse {item}");
            let omitted = Item::omitted(
                "foreign key",
                &name,
                Reason::Unsupported,
                Consequence::Integrity,
            );
            notes.list(omitted.with_parent(table).with_note(note));
            continue;
        };
        key.references_schema
            .take_if(|schema| schema.eq_ignore_ascii_case(database));
        keys.push(key);
    }
    keys.sort_by_key(|key| key.name.to_uppercase());
    keys
}

fn parse_foreign_key(item: &str) -> Option<ForeignKey> {
    let (name, rest) = split_identifier(item)?;
    let (columns, rest) = split_key_columns(rest.strip_prefix(" FOREIGN KEY")?)?;
    let (first, rest) = split_identifier(rest.strip_prefix(" REFERENCES ")?)?;
    let (references_schema, (references_table, rest)) = match rest.strip_prefix('.') {
        Some(rest) => (Some(first), split_identifier(rest)?),
        None => (None, (first, rest)),
    };
    let (referenced, actions) = split_key_columns(rest)?;
    // MariaDB's default is RESTRICT and MySQL's NO ACTION; InnoDB treats them alike.
    let action = |event: &str| {
        let mut known = ["CASCADE", "SET NULL", "SET DEFAULT"].into_iter();
        let action = known.find(|action| actions.contains(&format!("ON {event} {action}")));
        action.unwrap_or("NO ACTION").to_owned()
    };
    let names = |parts: Vec<IndexColumn>| parts.into_iter().map(|part| part.name).collect();
    Some(ForeignKey {
        name,
        columns: names(columns),
        references_schema,
        references_table,
        references_columns: names(referenced),
        on_delete: action("DELETE"),
        on_update: action("UPDATE"),
        deferred: false,
        native: None,
    })
}

/// Returns the first backtick-quoted identifier in `item` and the text after it.
pub(crate) fn split_identifier(item: &str) -> Option<(String, &str)> {
    let mut tokens = Engine::Mysql.syntax().tokens(item);
    let name = tokens.find(|token| token.kind == TokenKind::QuotedIdentifier && token.is_closed)?;
    Some((name.value(), &item[name.end()..]))
}

/// Parses a parenthesized list of key columns. Returns an empty list if any key part is an
/// expression.
fn key_columns(list: &str) -> Vec<IndexColumn> {
    split_key_columns(list)
        .map(|(parts, _)| parts)
        .unwrap_or_default()
}

/// Parses a parenthesized list of key columns and also returns the text after it. Returns `None` if
/// any key part is an expression.
fn split_key_columns(list: &str) -> Option<(Vec<IndexColumn>, &str)> {
    let mut rest = list.trim_start().strip_prefix('(')?;
    let mut parts = Vec::new();
    loop {
        if !rest.starts_with('`') {
            return None;
        }
        let (name, mut after) = split_identifier(rest)?;
        let mut prefix = None;
        if let Some(length) = after.strip_prefix('(') {
            let (digits, tail) = length.split_once(')')?;
            prefix = digits.parse().ok();
            after = tail;
        }
        let descending = after.starts_with(" DESC");
        after = after.strip_prefix(" DESC").unwrap_or(after);
        parts.push(IndexColumn {
            name,
            prefix,
            descending,
        });
        match after.strip_prefix(',') {
            Some(next) => rest = next.trim_start(),
            None => return Some((parts, after.strip_prefix(')')?)),
        }
    }
}

/// Parses a `KEY` line. The native text is kept if the column list alone does not describe the
/// index.
fn parse_index(line: &str) -> Option<Index> {
    let (name, rest) = split_identifier(line)?;
    let plain = line.starts_with("KEY ") || line.starts_with("UNIQUE KEY ");
    let read = split_key_columns(rest).filter(|_| plain);
    let bare = |after: &str| matches!(after.trim(), "" | "USING BTREE");
    let (columns, native) = match read {
        Some((columns, after)) if bare(after) => (columns, None),
        Some((columns, _)) => (columns, Some(line.to_owned())),
        None => (key_columns(rest), Some(line.to_owned())),
    };
    Some(Index {
        partial: None,
        name,
        unique: line.starts_with("UNIQUE "),
        columns,
        native,
    })
}

/// Splits table options into the remaining options and the `AUTO_INCREMENT` value.
fn without_auto_increment(options: &str) -> (String, Option<u64>) {
    let key = "AUTO_INCREMENT=";
    let end = options.find(" COMMENT=").unwrap_or(options.len());
    let Some(start) = options[..end].find(key) else {
        return (options.to_owned(), None);
    };
    let value = &options[start + key.len()..];
    let after = value.trim_start_matches(|c: char| c.is_ascii_digit());
    let next = value[..value.len() - after.len()].parse().ok();
    let rest = format!("{}{}", &options[..start], after.trim_start());
    (rest, next)
}

/// Removes `TABLESPACE` and `DATA DIRECTORY`, which may not exist on the target, from table
/// options. Returns `None` if neither is present.
pub(crate) fn without_storage_location(options: &str) -> Option<String> {
    let mut stripped = options.to_owned();
    if let Some(after) = options.strip_prefix("/*!50100 TABLESPACE ") {
        let (_, after) = after.split_once("*/")?;
        after.trim_start().clone_into(&mut stripped);
    }
    // DATA DIRECTORY follows the table comment, which can contain the same words.
    let folder = " DATA DIRECTORY=";
    let clause = Engine::Mysql
        .syntax()
        .strings(&stripped)
        .find(|path| stripped[..path.start].ends_with(folder))
        .map(|path| path.start - folder.len()..path.end());
    if let Some(clause) = clause {
        stripped.replace_range(clause, "");
    }
    (stripped != options).then_some(stripped)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ddl::sql_builder::index_sql;

    fn test_table(columns: &[(&str, bool)]) -> TableSchema {
        let column = |(name, auto): &(&str, bool)| Column {
            always_has_fraction: false,
            is_implicit: false,
            name: (*name).into(),
            native_type: "int".into(),
            canonical: CanonicalType::Any,
            nullable: false,
            default: None,
            auto_increment: *auto,
            charset: None,
            collation: None,
            updates_itself: false,
            stored_as: None,
            generated: None,
            comment: String::new(),
        };
        TableSchema {
            schema: None,
            member: None,
            name: "t".into(),
            columns: columns.iter().map(column).collect(),
            primary_key: vec![],
            indexes: vec![],
            foreign_keys: vec![],
            auto_increment: None,
            native_options: String::new(),
            native_ddl: None,
            native_key: None,
            non_transactional: false,
            admits_violations: false,
            sequence_ddl: Vec::new(),
            checks: Vec::new(),
            comment: String::new(),
            rows_estimate: 0,
            bytes_estimate: 0,
        }
    }

    #[test]
    fn ignores_line_breaks_inside_quotes() {
        let body = "a `x\n'y` int,\nb text DEFAULT 'it''s\\'\n`'\n)";
        assert_eq!(
            definition_lines(body),
            ["a `x\n'y` int,", "b text DEFAULT 'it''s\\'\n`'", ")"]
        );
    }

    #[test]
    fn parses_binary_defaults() {
        for (value, digits) in [
            ("'a''b\\\\c\\0' COMMENT 'x'", Some("6127625c6300")),
            ("0xFF01,", Some("ff01")),
            ("(0xfe00)", Some("fe00")),
            ("concat('a',0xff)", None),
        ] {
            assert_eq!(literal_to_hex(value).as_deref(), digits, "{value}");
        }
    }

    #[test]
    fn removes_tablespace_and_data_directory() {
        for (options, left) in [
            (
                "/*!50100 TABLESPACE `a` */ ENGINE=InnoDB COMMENT=' DATA DIRECTORY='",
                Some("ENGINE=InnoDB COMMENT=' DATA DIRECTORY='"),
            ),
            (
                "ENGINE=InnoDB COMMENT='it''s' DATA DIRECTORY='/a/'\n/*!50100 PARTITION BY KEY (`a`) */",
                Some("ENGINE=InnoDB COMMENT='it''s'\n/*!50100 PARTITION BY KEY (`a`) */"),
            ),
            ("ENGINE=InnoDB DEFAULT CHARSET=latin1", None),
        ] {
            assert_eq!(
                without_storage_location(options).as_deref(),
                left,
                "{options}"
            );
        }
    }

    #[test]
    fn parses_keys_indexes_checks_and_options() {
        let mut t = test_table(&[("a", false), ("x`y", true)]);
        parse_create_table(
            "CREATE TABLE `t` (\n  `a` int(11) NOT NULL COMMENT 'KEY, `k`',\n  `x``y` int,\n  \
             PRIMARY KEY (`a`,`x``y`),\n  UNIQUE KEY `u` (`x``y`(3) DESC,`a`) USING BTREE,\n  \
             KEY `c` (`a`) COMMENT 'hm',\n  FULLTEXT KEY `f` (`a`),\n  \
             CONSTRAINT `fk` FOREIGN KEY (`a`) REFERENCES `p` (`a`),\n  \
             CONSTRAINT `ck` CHECK (`a` > 0)\n) ENGINE=InnoDB AUTO_INCREMENT=7 \
             DEFAULT CHARSET=latin1 COMMENT='AUTO_INCREMENT=8'",
            &mut t,
        );
        assert_eq!(
            (t.auto_increment, &*t.primary_key),
            (Some(7), &["a".to_owned(), "x`y".to_owned()][..])
        );
        assert_eq!(
            t.native_options,
            "ENGINE=InnoDB DEFAULT CHARSET=latin1 COMMENT='AUTO_INCREMENT=8'"
        );
        let body = t.native_ddl.clone().expect("read");
        assert!(
            body.contains("CHECK (`a` > 0)") && !body.contains("FOREIGN") && t.checks.len() == 1,
            "{body}"
        );
        assert!(
            body.contains("UNIQUE KEY `u`") && !body.contains("FULLTEXT"),
            "{body}"
        );
        let natives: Vec<bool> = t.indexes.iter().map(|i| i.native.is_some()).collect();
        assert_eq!(natives, [false, true, true]);
        let first = &t.indexes[0];
        assert!(first.unique && first.columns[0].prefix == Some(3) && first.columns[0].descending);
        assert_eq!(index_sql(first), "UNIQUE KEY `u` (`x``y`(3) DESC, `a`)");
    }
}
