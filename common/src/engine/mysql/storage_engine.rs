//! Decides which MyISAM and Aria tables keep their storage engine.
//!
//! Exactly-once loading needs transactions, so every table is loaded as InnoDB. The `native_key` of a
//! non-transactional table has the table options that restore its engine afterwards.

use super::flavor::is_mariadb;
use super::target_table_mapping::{PAGE_BYTES_MAX, POINTER_BYTES, page_bytes};
use crate::engine::MappingDiagnostics;
use crate::engine::type_name_parser::{ParsedTypeName, is_text_type_name};
use crate::schema::{Column, EndpointFacts, Engine, Omission, TableSchema};

/// InnoDB moves a value off the page only if its column can hold this many bytes.
const OFF_PAGE_BYTES_MIN: u32 = 256;
/// The server's limit on the row size, less a reserve for lengths and NULL flags.
const ROW_BYTES_MAX: u32 = 64_000;

/// Implements `TableFeatures::merged_tables`, from the table option `UNION=(a, db.b)`.
pub(crate) fn merged_tables(table: &TableSchema) -> Vec<String> {
    let (syntax, options) = (
        Engine::Mysql.syntax(),
        table.native_key.as_deref().unwrap_or_default(),
    );
    let Some(at) = syntax.find(options, "UNION=(") else {
        return Vec::new();
    };
    let list = syntax.split(&options[at + "UNION=(".len()..], ")")[0];
    let full_name = |member: &str| {
        let parts = syntax.split(member, ".").into_iter();
        let mut parts = Vec::from_iter(parts.map(|part| syntax.unquote(part.trim())));
        if let ([_], Some(schema)) = (&parts[..], &table.schema) {
            parts.insert(0, schema.clone());
        }
        parts.join(".")
    };
    syntax.split(list, ",").into_iter().map(full_name).collect()
}

/// Implements `TableFeatures::plan_storage_engine`.
pub(crate) fn plan_storage_engine(
    table: &mut TableSchema,
    is_wanted: bool,
    (source, target): (&EndpointFacts, &EndpointFacts),
    mapping: &mut MappingDiagnostics,
) {
    let (name, to_mariadb) = (table.full_name(), is_mariadb(&target.version));
    let is_too_wide = loading_definition(table).is_some();
    let Some(options) = table.native_key.take() else {
        return;
    };
    let clause = options.split(' ').next().unwrap_or_default();
    let engine = clause.trim_start_matches("ENGINE=");
    let is_available = match engine {
        "Aria" => to_mariadb,
        // MySQL 8 partitions only InnoDB tables.
        "MyISAM" => to_mariadb || !table.native_options.contains("PARTITION BY"),
        _ => false,
    };
    if !(is_available && (is_wanted || is_too_wide)) {
        let mut note =
            format!("table {name}: uses {engine} on the source and InnoDB on the target");
        if is_available {
            note.push_str("; ?storage-engine=keep in the target URL keeps the engine");
        }
        return mapping.omit(Omission::new("storage engine of", &name, &options, note));
    }
    if !is_wanted {
        mapping.notes.push(format!(
            "table {name}: keeps {engine}, because its rows can be too wide for InnoDB"
        ));
    }
    // The other options are specific to a flavor.
    let is_same_flavor = is_mariadb(&source.version) == to_mariadb;
    table.native_key = Some(
        if is_same_flavor {
            options.as_str()
        } else {
            clause
        }
        .to_owned(),
    );
}

/// Implements `TableFeatures::loading_definition`. Lengthens short string columns, the longest first, so that
/// InnoDB can move their values off the page.
pub(super) fn loading_definition(table: &TableSchema) -> Option<TableSchema> {
    if !table.keeps_storage_engine() {
        return None;
    }
    let on_page = |column: &Column| match string_bytes(column) {
        Some(OFF_PAGE_BYTES_MIN..) => POINTER_BYTES,
        Some(bytes) => bytes + 1,
        None => page_bytes(column),
    };
    if table.columns.iter().map(on_page).sum::<u32>() <= PAGE_BYTES_MAX {
        return None;
    }
    let in_row = |column: &Column| string_bytes(column).unwrap_or_else(|| page_bytes(column));
    let mut row_bytes: u32 = table.columns.iter().map(in_row).sum();
    let mut loaded = table.clone();
    let mut columns = Vec::from_iter(&mut loaded.columns);
    columns
        .retain(|column| column.generated.is_none() && !table.primary_key.contains(&column.name));
    columns.sort_by_key(|column| std::cmp::Reverse(string_bytes(column)));
    for column in columns {
        let Some(bytes @ POINTER_BYTES..OFF_PAGE_BYTES_MIN) = string_bytes(column) else {
            continue;
        };
        row_bytes += OFF_PAGE_BYTES_MIN - bytes;
        if row_bytes > ROW_BYTES_MAX {
            break;
        }
        let family = if is_text_type_name(&column.native_type) {
            "varchar"
        } else {
            "varbinary"
        };
        let wider = format!(
            "{family}({})",
            OFF_PAGE_BYTES_MIN.div_ceil(char_bytes(column))
        );
        if let Some(ddl) = &mut loaded.native_ddl {
            let start = format!("\n  `{}` ", column.name.replace('`', "``"));
            *ddl = ddl.replacen(
                &format!("{start}{}", column.native_type),
                &format!("{start}{wider}"),
                1,
            );
        }
        column.native_type = wider;
    }
    Some(loaded)
}

/// Returns the capacity of a string column with a declared length.
fn string_bytes(column: &Column) -> Option<u32> {
    let parsed = ParsedTypeName::of(&column.native_type)?;
    let is_string = ["char", "varchar", "binary", "varbinary"].contains(&parsed.head.as_str());
    Some(parsed.number(0).filter(|_| is_string)?.min(65_535) * char_bytes(column))
}

/// Returns the maximum size of a character of the column.
fn char_bytes(column: &Column) -> u32 {
    match column.charset.as_deref().unwrap_or_default() {
        "gb18030" | "utf16" | "utf16le" | "utf32" | "utf8mb4" => 4,
        "eucjpms" | "ujis" | "utf8" | "utf8mb3" => 3,
        "big5" | "cp932" | "euckr" | "gb2312" | "gbk" | "sjis" | "ucs2" => 2,
        _ => 1,
    }
}
