//! Splits the table options and table partitions of `SHOW CREATE TABLE`.

use common::engine::top_level_words;
use common::schema::{Engine, TableSchema};

/// Splits a table's options from its partitioning clause.
pub(crate) fn split_options(table: &TableSchema) -> (Vec<&str>, &str) {
    let all = &table.native_options;
    let start = Engine::Mysql.dialect().partitions_in(all);
    let (options, partitions) = all.split_at(start.unwrap_or(all.len()));
    let mut options = top_level_words(Engine::Mysql.syntax(), options);
    options.retain(|word| {
        *word != "DEFAULT"
            && !word.starts_with("COMMENT=")
            && !word.starts_with("/*")
            && *word != "*/"
    });
    // MySQL encloses the clause in a version comment.
    let clause = &partitions[partitions.find("PARTITION").unwrap_or(0)..];
    (options, clause.trim_end().trim_end_matches("*/").trim_end())
}

/// Returns the table options that restore the storage `engine` of a table that was loaded as InnoDB.
pub(crate) fn engine_options(table: &TableSchema, engine: &str) -> String {
    const NAMES: &str = "AVG_ROW_LENGTH CHECKSUM DELAY_KEY_WRITE KEY_BLOCK_SIZE MAX_ROWS MIN_ROWS \
        PACK_KEYS PAGE_CHECKSUM ROW_FORMAT TRANSACTIONAL UNION";
    let mut options = format!("ENGINE={engine}");
    for option in split_options(table).0 {
        if NAMES
            .split(' ')
            .any(|name| option.split('=').next() == Some(name))
        {
            options.extend([" ", option]);
        }
    }
    options
}

/// A partitioning clause, split into the method and the definition of each table partition.
pub(crate) fn split_partitions(table: &TableSchema) -> (&str, Vec<&str>) {
    let (syntax, clause) = (Engine::Mysql.syntax(), split_options(table).1);
    let (method, list) =
        clause.split_at(syntax.find(clause, "(PARTITION ").unwrap_or(clause.len()));
    let list = &list[syntax.parenthesized(list).unwrap_or_default()];
    let items = syntax
        .split_top_level(list, &[','])
        .into_iter()
        .map(|range| list[range].trim());
    (method, items.filter(|item| !item.is_empty()).collect())
}

pub(crate) fn partition_name(definition: &str) -> String {
    let syntax = Engine::Mysql.syntax();
    syntax.unquote(
        top_level_words(syntax, definition)
            .get(1)
            .copied()
            .unwrap_or_default(),
    )
}
