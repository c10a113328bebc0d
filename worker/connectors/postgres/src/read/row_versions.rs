//! Finds the rows that were written after a horizon by their `xmin`, which vacuum preserves, and
//! hashes the keys of all other rows.
//!
//! A horizon has the format of the write marker: `end:open,… run`. It holds only during that run of
//! the server, and only while the catalog rows that give names and values their meaning precede it.

use std::collections::BTreeSet;

use async_trait::async_trait;
use common::row::digest::Digest;
use common::schema::{Column, TableSchema, WriteCounters};
use common::verify::changed_rows::{LISTED_KEYS_MAX, RowVersions};
use connector_base::shared::read::row_count::{self, deadline_ms};
use connector_base::shared::read::row_versions::RowVersionScanner;
use connector_base::{ReadRequest, Result, Role};

use super::heap_layout::page_sample;
use super::range_condition::range_condition;
use super::reader::{BEGIN_SNAPSHOT, TOLERATES_DAMAGE, relation};
use super::source_write_detection::SERVER_RUN;
use super::table_identity::qualified_name;
use crate::connection::quote::{ident, idents, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose};
use crate::connection::version::Feature;

/// Half of the distance at which 32-bit transaction IDs no longer compare correctly.
const HORIZON_AGE_MAX: u64 = 1 << 30;
/// Maximum number of transactions whose status is read for a target's horizon, and of those that
/// may be open.
const EXAMINED_TRANSACTIONS_MAX: u64 = 1_000_000;
const OPEN_TRANSACTIONS_MAX: u64 = 500;
/// A table is not scanned if more than this share of the rows on some random pages has changed.
const CHANGED_SHARE_MAX: f64 = 0.2;
const SAMPLE_PAGES: u32 = 64;
const RESULT_BYTES_MAX: u64 = 4 << 20;
/// The server's limit of function arguments.
const ARGUMENTS_MAX: usize = 100;
/// The first words of the key types whose text identifies a value on every server.
const KEY_TYPES: [&str; 10] = [
    "smallint",
    "integer",
    "bigint",
    "uuid",
    "text",
    "character",
    "bytea",
    "numeric",
    "date",
    "timestamp",
];

#[async_trait]
impl RowVersionScanner for PgEndpoint {
    async fn target_horizon(&self) -> Result<Option<WriteCounters>> {
        let mut session = self.open(Role::Target, PgPurpose::Read).await?;
        if !session.server.has(Feature::RecordHashes) {
            return Ok(None);
        }
        // The snapshot's xmin may precede the load, and its list omits open subtransactions.
        let sql = format!(
            "SELECT format('%s:%s %s', high, array_to_string(running, ','), {SERVER_RUN}) \
             FROM txid_current_snapshot() s, txid_snapshot_xmin(s) low, txid_snapshot_xmax(s) high, \
             LATERAL (SELECT array_agg(x) AS running FROM generate_series(greatest(low, high - \
             {EXAMINED_TRANSACTIONS_MAX}), high - 1) x WHERE NOT txid_visible_in_snapshot(x, s) OR \
             txid_status(x) = 'in progress') found WHERE high - low <= {EXAMINED_TRANSACTIONS_MAX} \
             AND coalesce(cardinality(running), 0) <= {OPEN_TRANSACTIONS_MAX}"
        );
        Ok(session.scalar(&sql).await?.map(WriteCounters))
    }

    async fn scan_versions(
        &self,
        role: Role,
        horizon: &WriteCounters,
        request: &ReadRequest,
    ) -> Result<Option<RowVersions>> {
        let Some(horizon) = Horizon::parse(role, &horizon.0) else {
            return Ok(None);
        };
        let mut session = self.open(role, PgPurpose::Read).await?;
        if !session.server.has(Feature::RecordHashes) || !has_supported_key(&request.table) {
            return Ok(None);
        }
        // The lock precedes the snapshot, so that the snapshot's catalog describes the scanned table.
        let sql = format!(
            "{BEGIN_SNAPSHOT}; SET LOCAL enable_sort = off; \
             LOCK TABLE {} IN ACCESS SHARE MODE; {}",
            relation(self, request),
            scan_query(self, &horizon, request)
        );
        let mut rows = session.rows_within(&sql, deadline_ms(request)).await?;
        session.run("COMMIT").await?;
        Ok(rows
            .pop()
            .and_then(|row| parse_versions(row.first()?.as_deref()?)))
    }

    fn key_condition(&self, table: &TableSchema, keys: &BTreeSet<String>) -> String {
        let list = Vec::from_iter(keys.iter().map(String::as_str)).join(",");
        lookup_condition(table, &quote_literal(&format!("[{list}]")))
    }
}

#[derive(Debug, PartialEq)]
struct Horizon<'a> {
    role: Role,
    /// All earlier transactions had ended, except for `open`.
    end: u64,
    open: Vec<u64>,
    /// On a standby, this includes the replay LSN and so matches no run.
    run: &'a str,
}

impl<'a> Horizon<'a> {
    fn parse(role: Role, marker: &'a str) -> Option<Horizon<'a>> {
        let (snapshot, run) = marker.split_once(' ')?;
        let (end, open) = snapshot.split_once(':')?;
        let mut end: u64 = end.parse().ok()?;
        let open = open.split_terminator(',').map(|xid| xid.parse().ok());
        let mut open: Vec<u64> = open.collect::<Option<_>>()?;
        if role == Role::Source {
            // A write marker omits subtransactions, whose IDs follow that of their parent.
            end = open.drain(..).fold(end, u64::min);
        }
        Some(Horizon {
            role,
            end,
            open,
            run,
        })
    }

    /// Returns the condition that the row `alias` was written after the horizon. A frozen row from
    /// before a wraparound can have any age, and is at worst compared needlessly.
    fn is_changed(&self, alias: &str) -> String {
        // IDs below 3 are reserved, and have no age.
        let end = (self.end as u32).max(3);
        let mut sql =
            format!("age({alias}.xmin) <= (SELECT age('{end}'::xid)) AND age({alias}.xmin) >= 0");
        if !self.open.is_empty() {
            let open = Vec::from_iter(self.open.iter().map(|xid| (*xid as u32).to_string()));
            sql = format!(
                "{sql} OR {alias}.xmin = ANY ('{{{}}}'::xid[])",
                open.join(",")
            );
        }
        format!("({sql})")
    }

    /// Returns the condition that the transaction IDs of this server's rows compare with the horizon.
    /// Those of a Citus table belong to other servers.
    fn is_current(&self) -> String {
        format!(
            "{SERVER_RUN} = {} AND NOT pg_is_in_recovery() AND NOT {TOLERATES_DAMAGE} AND \
             txid_snapshot_xmax(txid_current_snapshot()) - {} BETWEEN 0 AND {HORIZON_AGE_MAX} AND \
             to_regclass('pg_catalog.pg_dist_partition') IS NULL",
            quote_literal(self.run),
            self.end
        )
    }

    /// Returns the condition that the table has kept its name, its columns and its enum labels, and
    /// has no other type whose text depends on the catalog.
    fn has_same_definition(&self, name: &str) -> String {
        let (table, changed) = (quote_literal(name), self.is_changed("d"));
        // Foreign keys update the target's `pg_class` row. Renaming a table also renames its type.
        let is_altered = match self.role {
            Role::Source => self.is_changed("c"),
            Role::Target => "false".to_owned(),
        };
        format!(
            "EXISTS (WITH RECURSIVE used(oid) AS (SELECT atttypid FROM pg_attribute WHERE attrelid = \
             {table}::regclass AND attnum > 0 UNION SELECT (SELECT greatest(typbasetype, typelem) FROM \
             pg_type d WHERE d.oid = used.oid) FROM used) \
             SELECT FROM pg_class c WHERE c.oid = {table}::regclass AND c.relkind = 'r' \
             AND c.relpersistence = 'p' AND c.relam = (SELECT oid FROM pg_am WHERE amname = 'heap') \
             AND NOT row_security_active(c.oid) AND NOT {is_altered} AND NOT EXISTS (\
             SELECT FROM pg_namespace d WHERE d.oid = c.relnamespace AND {changed} UNION ALL \
             SELECT FROM pg_type d WHERE d.oid = c.reltype AND {changed} UNION ALL \
             SELECT FROM pg_attribute d WHERE d.attrelid = c.oid AND {changed} UNION ALL \
             SELECT FROM pg_enum d WHERE d.enumtypid = ANY (ARRAY(TABLE used)) AND {changed} UNION ALL \
             SELECT FROM pg_type d WHERE d.oid = ANY (ARRAY(TABLE used)) AND (d.typtype = 'c' OR \
             CASE WHEN d.typnamespace = 'pg_catalog'::regnamespace THEN d.typname ~ '^(reg|aclitem)' \
             ELSE d.typtype IN ('r', 'm') END)))"
        )
    }
}

fn key_columns(table: &TableSchema) -> impl Iterator<Item = &Column> {
    table
        .primary_key
        .iter()
        .filter_map(|name| table.column(name))
}

fn has_supported_key(table: &TableSchema) -> bool {
    key_columns(table).all(|column| {
        let word = column.native_type.split([' ', '(']).next();
        word.is_some_and(|word| KEY_TYPES.contains(&word)) && !column.native_type.ends_with(']')
    })
}

/// Returns the condition for the keys in a JSON array. The planner assumes that the array is short,
/// and so uses the primary key.
fn lookup_condition(table: &TableSchema, array: &str) -> String {
    let values = key_columns(table).enumerate();
    let values = values.map(|(at, column)| format!("(k.value ->> {at})::{}", column.native_type));
    format!(
        "({}) IN (SELECT {} FROM json_array_elements({array}) k)",
        idents(table.primary_key.iter().map(String::as_str)),
        Vec::from_iter(values).join(", ")
    )
}

/// Returns a 64-bit hash of the key of row `t`, in which each column seeds the next.
fn key_hash(table: &TableSchema, seed: String) -> String {
    key_columns(table).fold(seed, |seed, column| {
        let name = format!("t.{}", ident(&column.name));
        match column.native_type.as_str() {
            "smallint" | "integer" => format!("hashint4extended({name}, {seed})"),
            // This function folds its value to 32 bits, but not its seed.
            "bigint" => format!("hashint8extended({name}, ({seed}) # {name})"),
            "uuid" => format!("uuid_hash_extended({name}, {seed})"),
            _ => format!("hashtextextended({name}::text COLLATE \"C\", {seed})"),
        }
    })
}

/// Returns the query for each row's two hashes, whether it has changed, and its key if it is listed.
fn rows_query(host: &PgEndpoint, horizon: &Horizon<'_>, request: &ReadRequest) -> String {
    let table = &request.table;
    let pairs = table
        .copied_columns()
        .zip(request.canonical.copied_columns());
    let nullable = Vec::from_iter(
        pairs
            .filter(|(_, column)| column.nullable)
            .map(|(column, _)| ident(&column.name)),
    );
    let seed = nullable
        .chunks(ARGUMENTS_MAX)
        .fold("2".to_owned(), |seed, names| {
            format!("{seed} + num_nulls({})", names.join(", "))
        });
    let (first, second) = (key_hash(table, "1".to_owned()), key_hash(table, seed));
    // Like the change log, and unlike a cast, `concat` keeps the padding of `char(n)`.
    let key =
        Vec::from_iter(key_columns(table).map(|column| format!("concat({})", ident(&column.name))));
    let key = format!("to_json(ARRAY[{}])::text COLLATE \"C\"", key.join(", "));
    let from = relation(host, request);
    let ranges = Vec::from_iter(row_count::ranges(request).iter().map(|range| {
        range_condition(&from, &request.key, range).unwrap_or_else(|| "true".to_owned())
    }));
    // Under OR, a list of keys could not use the index.
    let (ranges, keys) = (
        ranges.join(") OR ("),
        request.condition.as_deref().unwrap_or("true"),
    );
    let unchanged = request
        .condition
        .as_deref()
        .map_or("NULL", |_| key.as_str());
    // OFFSET keeps the planner from sizing the aggregation for one group per row.
    format!(
        "SELECT {first} AS one, {second} AS two, CASE WHEN {} THEN '+' || {key} ELSE {unchanged} END \
         AS listed FROM {from} t WHERE (({ranges})) AND {keys} OFFSET 0",
        horizon.is_changed("t")
    )
}

/// Returns the query for lines of the form `rows sum sum [key]`, in which `+` precedes a
/// changed key. Its result is NULL if a limit is exceeded, or if a read by key would miss a row.
fn scan_query(host: &PgEndpoint, horizon: &Horizon<'_>, request: &ReadRequest) -> String {
    let changed_keys = "(SELECT json_agg(substr(listed, 2)::json) FROM found WHERE listed ^@ '+')";
    format!(
        "WITH found AS MATERIALIZED (SELECT listed, count(*) AS n, sum(one) AS one, \
         sum(two) AS two FROM ({rows}) hashed GROUP BY 1 LIMIT {LISTED_KEYS_MAX}) \
         SELECT CASE WHEN {is_current} AND {is_same} AND (SELECT coalesce(avg({changed}::int), 0) FROM \
         (SELECT xmin FROM {sample}) t) <= {CHANGED_SHARE_MAX} THEN (SELECT CASE WHEN n < {LISTED_KEYS_MAX} \
         AND octet_length(lines) < {RESULT_BYTES_MAX} AND changed = (SELECT count(*) FROM {table} WHERE \
         {lookup}) THEN lines END FROM (SELECT count(*) AS n, coalesce(sum(n) FILTER (WHERE listed ^@ '+'), 0) \
         AS changed, coalesce(string_agg(format('%s %s %s %s', n, one, two, listed), chr(10)), '') \
         AS lines FROM found) total) END",
        rows = rows_query(host, horizon, request),
        is_current = horizon.is_current(),
        is_same = horizon.has_same_definition(&qualified_name(host, &request.table)),
        changed = horizon.is_changed("t"),
        sample = page_sample(host, &request.table, SAMPLE_PAGES),
        table = relation(host, request),
        lookup = lookup_condition(&request.table, changed_keys)
    )
}

/// Returns `None` for a NULL or duplicate key, which only a damaged table has, and for a key that
/// was not valid UTF-8, which a read by key would miss.
fn parse_versions(lines: &str) -> Option<RowVersions> {
    if lines.contains(char::REPLACEMENT_CHARACTER) {
        return None;
    }
    let mut found = RowVersions::default();
    for line in lines.lines() {
        let mut fields = line.splitn(4, ' ');
        let mut number = || fields.next()?.parse::<i128>().ok();
        let rows = number()? as u64;
        let sum = (number()? << 64).wrapping_add(number()?) as u128;
        let key = fields.next().filter(|key| key.is_empty() || rows == 1)?;
        if let Some(key) = key.strip_prefix('+') {
            found.changed_keys.insert(key.to_owned());
            continue;
        }
        found.unchanged += Digest { rows, sum };
        if !key.is_empty() {
            found.unchanged_keys.insert(key.to_owned(), sum);
        }
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_horizon_precedes_every_open_transaction() {
        let parse =
            |role, marker| Horizon::parse(role, marker).map(|horizon| (horizon.end, horizon.open));
        assert_eq!(parse(Role::Source, "9:5,7 run"), Some((5, vec![])));
        assert_eq!(parse(Role::Target, "9:5,7 run"), Some((9, vec![5, 7])));
        assert_eq!(parse(Role::Source, "9: run"), Some((9, vec![])));
    }

    #[test]
    fn sums_add_up_and_damaged_keys_are_rejected() {
        let digest = |lines| parse_versions(lines).map(|versions| versions.unchanged);
        let sum = digest("2 1 -2 ").expect("valid");
        assert_eq!(
            digest("1 -4 -9 [\"a b\"]\n1 5 7 \n1 8 8 +[\"c\"]"),
            Some(sum)
        );
        assert_eq!(digest("1 8 8 +[\"\u{fffd}\"]"), None);
        assert_eq!(digest("1   +[null]"), None);
        assert_eq!(digest("2 8 8 +[\"c\"]"), None);
    }
}
