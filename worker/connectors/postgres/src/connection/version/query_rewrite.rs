//! Adapts catalog queries that are written for PostgreSQL 14 to older servers.
//!
//! Only statements that start with SELECT or WITH change, and never the inside of a literal or a
//! quoted name. Row values and the user's definitions therefore reach the server as they are.

use std::borrow::Cow;

use common::sql::lexer::{Syntax, TokenKind};

use super::ServerVersion;

const SYNTAX: Syntax = Syntax {
    escape_strings: true,
    dollar_strings: true,
    ..Syntax::STANDARD
};

/// SQL text and its equivalent on older servers.
///
/// A qualifier before the text, such as `a.` or `pg_catalog.`, is replaced too and available as
/// `{q}`. Text that ends with `(` matches a whole call, whose arguments are `{0}` and `{1}`.
/// `{alias}` names a subquery unless the query does. The equivalent is itself adapted.
type Rule = (&'static str, &'static str);

/// The rules for the servers before each version, newest first.
const RULES: [(u32, &[Rule]); 5] = [
    (140_000, BEFORE_14),
    (130_000, BEFORE_13),
    (120_000, BEFORE_12),
    (110_000, BEFORE_11),
    (100_000, BEFORE_10),
];

const BEFORE_14: &[Rule] = &[
    ("attcompression", "''::\"char\""),
    ("inhdetachpending", "false"),
    ("rngmultitypid", "NULL::oid"),
];

const BEFORE_13: &[Rule] = &[
    ("pg_current_snapshot(", "{q}txid_current_snapshot()"),
    ("pg_snapshot_xmax(", "{q}txid_snapshot_xmax({0})"),
    (
        "pg_visible_in_snapshot(",
        "{q}txid_visible_in_snapshot({0}, {1})",
    ),
    ("::pg_snapshot", "::txid_snapshot"),
    ("::xid8", "::int8"),
    (
        "regcollation(",
        "(SELECT concat(CASE WHEN NOT pg_collation_is_visible(old_c.oid) THEN \
         old_c.collnamespace::regnamespace || '.' END, quote_ident(old_c.collname)) FROM \
         pg_collation old_c WHERE old_c.oid = {0})",
    ),
    // The triggers that a table partition inherits are marked as internal instead.
    ("tgparentid", "0::oid"),
    ("stxstattarget", "(-1)"),
    ("pubviaroot", "false"),
    ("wal_status", "'reserved'::text"),
    ("safe_wal_size", "NULL::int8"),
];

const BEFORE_12: &[Rule] = &[
    ("AS MATERIALIZED", "AS"),
    ("attgenerated", "''::\"char\""),
    ("collisdeterministic", "true"),
    ("reply_time", "NULL::timestamptz"),
    (
        "pg_partition_tree(",
        "LATERAL (WITH RECURSIVE old_t(relid, isleaf) AS (SELECT old_c.oid, old_c.relkind <> 'p' FROM \
         pg_class old_c WHERE old_c.oid = {0} AND (old_c.relkind = 'p' OR old_c.relispartition) \
         UNION ALL SELECT old_c.oid, old_c.relkind <> 'p' FROM old_t JOIN pg_inherits ON inhparent = \
         old_t.relid JOIN pg_class old_c ON old_c.oid = inhrelid) TABLE old_t){alias}",
    ),
    (
        "pg_partition_ancestors(",
        "LATERAL (WITH RECURSIVE old_t(relid) AS (SELECT old_c.oid FROM pg_class old_c WHERE \
         old_c.oid = {0} AND (old_c.relkind = 'p' OR old_c.relispartition) UNION ALL SELECT inhparent \
         FROM old_t JOIN pg_inherits ON inhrelid = old_t.relid) TABLE old_t){alias}",
    ),
];

const BEFORE_11: &[Rule] = &[
    (
        "prokind",
        "(CASE WHEN {q}proisagg THEN 'a' WHEN {q}proiswindow THEN 'w' ELSE 'f' END)",
    ),
    ("indnkeyatts", "{q}indnatts"),
    ("atthasmissing", "false"),
    ("attmissingval", "NULL::text[]"),
    ("conparentid", "0::oid"),
    ("aggfinalmodify", "'r'::\"char\""),
    // Schema polling detects TRUNCATE instead.
    ("pubtruncate", "true"),
    ("starts_with(", "(strpos({0}, {1}) = 1)"),
    ("hashtextextended(", "('x' || md5({0}))::bit(64)::int8"),
];

const BEFORE_10: &[Rule] = &[
    ("relispartition", "false"),
    ("relpartbound", "NULL::pg_node_tree"),
    ("pg_get_partkeydef(", "NULL::text"),
    ("attidentity", "''::\"char\""),
    ("polpermissive", "true"),
    (
        "collprovider",
        "(CASE {q}collname WHEN 'default' THEN 'd' ELSE 'c' END)",
    ),
    ("collversion", "NULL::text"),
    ("pg_collation_actual_version(", "NULL::text"),
    (
        "backend_type",
        "(CASE WHEN {q}query ~ '^autovacuum: ' THEN 'autovacuum worker' WHEN {q}state IS NOT NULL \
         THEN 'client backend' END)",
    ),
    (
        "pg_has_role('pg_read_all_stats', 'USAGE')",
        "current_setting('is_superuser')::bool",
    ),
    (
        "pg_has_role('pg_read_all_settings', 'MEMBER')",
        "current_setting('is_superuser')::bool",
    ),
    ("pg_current_wal_lsn(", "{q}pg_current_xlog_location()"),
    (
        "pg_last_wal_replay_lsn(",
        "{q}pg_last_xlog_replay_location()",
    ),
    (
        "pg_last_wal_receive_lsn(",
        "{q}pg_last_xlog_receive_location()",
    ),
    ("pg_is_wal_replay_paused(", "false"),
    ("pg_wal_lsn_diff(", "{q}pg_xlog_location_diff({0}, {1})"),
    // The function fails for an unreadable sequence, and does not report the cache size.
    (
        "pg_sequence",
        "(SELECT oid AS seqrelid, 'int8'::regtype::oid AS seqtypid, (p).start_value AS seqstart, \
         (p).increment AS seqincrement, (p).minimum_value AS seqmin, (p).maximum_value AS seqmax, \
         1::int8 AS seqcache, (p).cycle_option AS seqcycle FROM (SELECT oid, \
         pg_sequence_parameters(oid) AS p FROM pg_class WHERE relkind = 'S' AND \
         has_table_privilege(oid, 'SELECT')) old_s){alias}",
    ),
    (
        "pg_publication",
        "(SELECT 0::oid AS oid, ''::name AS pubname, 0::oid AS pubowner WHERE false){alias}",
    ),
    (
        "pg_subscription",
        "(SELECT 0::oid AS subdbid, ''::name AS subname WHERE false){alias}",
    ),
    (
        "pg_statistic_ext",
        "(SELECT 0::oid AS oid, 0::oid AS tableoid, 0::oid AS stxowner, 0::oid AS stxnamespace \
         WHERE false){alias}",
    ),
    ("'pg_publication'::regclass", "0::oid"),
    ("'pg_subscription'::regclass", "0::oid"),
    ("'pg_statistic_ext'::regclass", "0::oid"),
];

/// Returns the statements in `sql` in a form that the server understands.
pub(crate) fn adapt_statements(sql: &str, version: ServerVersion) -> Cow<'_, str> {
    let is_query = |sql: &str| {
        ["SELECT ", "WITH "]
            .iter()
            .any(|start| sql.trim_start().starts_with(start))
    };
    if version.0 >= RULES[0].0 || !(is_query(sql) || sql.starts_with("BEGIN")) {
        return Cow::Borrowed(sql);
    }
    let adapt = |statement: &str| {
        if is_query(statement) {
            adapt_fragment(statement, version)
        } else {
            statement.to_owned()
        }
    };
    Cow::Owned(Vec::from_iter(SYNTAX.split(sql, ";").into_iter().map(adapt)).join(";"))
}

/// Adapts a query or expression that becomes part of another kind of statement.
pub(crate) fn adapt_fragment(sql: &str, version: ServerVersion) -> String {
    let rules = RULES.iter().filter(|(first, _)| version.0 < *first);
    rules.fold(sql.to_owned(), |sql, (_, rules)| apply_rules(&sql, rules))
}

fn apply_rules(sql: &str, rules: &[Rule]) -> String {
    let (mut adapted, mut rest) = (String::with_capacity(sql.len()), sql);
    while let Some(token) = SYNTAX.first_token(rest) {
        let is_qualifier =
            token.kind == TokenKind::Word && rest[token.text.len()..].starts_with('.');
        let (qualifier, name) = rest.split_at(if is_qualifier {
            token.text.len() + 1
        } else {
            0
        });
        if let Some((replacement, after)) = rules
            .iter()
            .find_map(|rule| replace_start(name, qualifier, rule, rules))
        {
            adapted.push_str(&replacement);
            rest = after;
        } else {
            adapted.push_str(token.text);
            rest = &rest[token.text.len()..];
        }
    }
    adapted
}

/// If the rule matches the start of `sql`, returns the replacement and the remaining text.
fn replace_start<'a>(
    sql: &'a str,
    qualifier: &str,
    (text, equivalent): &Rule,
    rules: &[Rule],
) -> Option<(String, &'a str)> {
    let (mut after, mut arguments) = (sql.strip_prefix(text)?, Vec::new());
    if text.ends_with('(') {
        let range = SYNTAX.parenthesized(sql)?;
        after = &sql[range.end + 1..];
        let list = &sql[range];
        arguments.extend(
            SYNTAX
                .split_top_level(list, &[','])
                .into_iter()
                .map(|range| apply_rules(list[range].trim(), rules)),
        );
    } else if after.starts_with(|c: char| c == '_' || c.is_alphanumeric()) {
        return None;
    }
    // Keywords are in upper case, and aliases in lower case.
    let has_alias = after
        .trim_start()
        .starts_with(|c: char| c.is_ascii_lowercase());
    let mut replacement = String::new();
    for (at, part) in equivalent.split(['{', '}']).enumerate() {
        replacement.push_str(match part {
            _ if at % 2 == 0 => part,
            "q" => qualifier,
            "alias" if has_alias => "",
            "alias" => " unnamed",
            number => arguments.get(number.parse::<usize>().ok()?)?,
        });
    }
    Some((replacement, after))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_apply_only_before_their_version() {
        let sql = "SELECT starts_with(f(a, '{1})'), i.indnkeyatts), a.attcompression";
        assert_eq!(adapt_statements(sql, ServerVersion(140_000)), sql);
        assert_eq!(
            adapt_statements(sql, ServerVersion(100_023)),
            "SELECT (strpos(f(a, '{1})'), i.indnatts) = 1), ''::\"char\""
        );
    }

    #[test]
    fn values_names_and_definitions_are_unchanged() {
        for sql in [
            r#"SELECT 'prokind', E'\' prokind', t."prokind", prokind_2, my_prokind"#,
            "CREATE VIEW v AS SELECT prokind FROM t",
            "BEGIN; CREATE FUNCTION f() AS $f$ BEGIN; SELECT prokind; END $f$",
        ] {
            assert_eq!(adapt_statements(sql, ServerVersion(90_600)), sql);
        }
    }
}
