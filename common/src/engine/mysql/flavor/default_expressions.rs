//! Translates default expressions between MariaDB and MySQL, each of which has functions that the
//! other lacks.

use super::show_create_table_properties::strip_quoted;
use crate::engine::MappingDiagnostics;
use crate::schema::{Column, ColumnDefault, Omission};

/// Functions and keywords that may precede a parenthesis in both flavors.
const PORTABLE_FUNCTIONS: &str = "ABS AND BIT_LENGTH CASE CAST CEIL CEILING CHAR_LENGTH CHARACTER_LENGTH COALESCE CONCAT \
    CONCAT_WS CONV CONVERT_TZ CRC32 CURDATE CURRENT_DATE CURRENT_TIME CURRENT_TIMESTAMP CURTIME \
    DATE DATE_ADD DATE_FORMAT DATE_SUB DATEDIFF DAY DAYOFMONTH ELSE EXP FLOOR FROM_UNIXTIME \
    GREATEST HEX HOUR IF IFNULL IN INSTR INTERVAL JSON_ARRAY JSON_OBJECT LAST_DAY LCASE LEAST \
    LEFT LENGTH LOCATE LOG LOWER LPAD LTRIM MD5 MINUTE MOD MONTH NOT NOW NULLIF OCTET_LENGTH OR \
    POINT POW POWER QUARTER RAND REPEAT REPLACE REVERSE RIGHT ROUND RPAD RTRIM SECOND SHA SHA1 \
    SHA2 SIGN SPACE SQRT ST_GEOMETRYFROMTEXT ST_GEOMFROMTEXT SUBSTR SUBSTRING SYSDATE THEN TIME \
    TIMESTAMP TO_DAYS TRIM TRUNCATE UCASE UNHEX UNIX_TIMESTAMP UPPER UTC_DATE UTC_TIMESTAMP UUID \
    UUID_SHORT WEEK WHEN YEAR";

/// Keeps a column's default expression if both flavors support it; otherwise removes it and adds a
/// note.
pub(crate) fn translate_default(
    table: &str,
    column: &mut Column,
    mapping: &mut MappingDiagnostics,
) {
    let Some(ColumnDefault::Expression(text)) = &mut column.default else {
        return;
    };
    if text.eq_ignore_ascii_case("uuid_to_bin(uuid())") {
        "unhex(replace(uuid(), '-', ''))".clone_into(text);
    }
    if !is_portable(text) {
        let name = &column.name;
        let note = format!("{table}.{name}: the default {text} is not migrated");
        let clause = format!("DEFAULT {text}");
        mapping.omit(Omission::column_clause(
            "default", table, name, &clause, note,
        ));
        column.default = None;
    }
}

fn is_portable(expression: &str) -> bool {
    let bare = strip_quoted(expression).to_ascii_uppercase();
    let mut calls = bare.match_indices('(').map(|(at, _)| {
        let mut words = bare[..at].rsplit(|c: char| !c.is_alphanumeric() && c != '_');
        words.next().unwrap_or_default()
    });
    let is_known =
        |word: &str| word.is_empty() || PORTABLE_FUNCTIONS.split(' ').any(|known| known == word);
    // MariaDB cannot cast to JSON, and MySQL does not allow variables in defaults.
    !bare.contains(" AS JSON") && !bare.contains('@') && calls.all(is_known)
}

#[cfg(test)]
mod tests {
    use super::is_portable;

    #[test]
    fn only_portable_functions_are_kept() {
        for (expression, shared) in [
            ("uuid()", true),
            ("(`a` + 1) * 2", true),
            ("concat('sys_guid(', curdate())", true),
            ("sys_guid()", false),
            ("nextval(`s`)", false),
            ("uuid_to_bin(uuid(),1)", false),
            ("cast(_utf8mb4'[]' as json)", false),
        ] {
            assert_eq!(is_portable(expression), shared, "{expression}");
        }
    }
}
