//! Asks the server how it sorts, hashes and stores the columns of a table.

use common::schema::TableSchema;
use common::verify::split::{KeyProperties, TextOrder};
use connector_base::{Result, Role};

use crate::connection::quote::{qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose};
use crate::connection::version::Feature;

/// Correlation between a column's order and the physical order below which the column is scattered.
const CORRELATION_MIN: f64 = 0.9;

/// Implements `RowQueries::key_properties`.
pub(crate) async fn read(host: &PgEndpoint, table: &TableSchema) -> Result<KeyProperties> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let sql = properties_query(
        host,
        table,
        session.server.has(Feature::DatabaseCollationVersion),
    );
    let mut properties = KeyProperties {
        lacks_sha256: !session.server.has(Feature::Sha256),
        prints_long_floats: !session.server.has(Feature::ShortestFloats),
        ..KeyProperties::default()
    };
    for row in session.rows(&sql).await? {
        let [
            Some(name),
            Some(encoding),
            Some(hash),
            is_ordered,
            is_bytewise,
            collation,
        ] = row.as_slice()
        else {
            continue;
        };
        properties.native_hash_id = format!("{encoding} {hash}");

        properties.has_unknown_encoding = encoding == "SQL_ASCII";
        if is_ordered.as_deref() != Some("true") {
            properties.scattered.insert(name.clone());
        }
        let order = match (collation, is_bytewise.as_deref()) {
            (None, _) => continue,
            (Some(_), Some("true")) if encoding == "UTF8" => TextOrder::Bytewise,
            (Some(collation), _) => TextOrder::Collation(format!("{encoding} {collation}")),
        };
        properties.text_orders.insert(name.clone(), order);
    }
    Ok(properties)
}

/// Catalog rows are read as JSON, because their locale columns vary by version. If a collation
/// library reports no version, the server's start time stands for it, which no other server shares.
fn properties_query(host: &PgEndpoint, table: &TableSchema, has_database_version: bool) -> String {
    let schema = host.schema_of(table.schema.as_deref());
    let database_version = if has_database_version {
        "pg_database_collation_actual_version(d.oid)"
    } else {
        "NULL"
    };
    format!(
        "SELECT a.attname::text, current_setting('server_encoding'), hashtext('byte order')::text, \
           (SELECT min(abs(s.correlation)) >= {CORRELATION_MIN} FROM pg_stats s \
            WHERE s.schemaname = {} AND s.tablename = {} AND s.attname = a.attname)::text, \
           (NOT is_padded AND is_c)::text, \
           CASE WHEN a.atttypid IN ('text'::regtype, 'varchar'::regtype, 'bpchar'::regtype) THEN \
             ROW(is_padded, provider, c.collisdeterministic, j ->> (p || 'collate'), \
               coalesce(j ->> (p || 'locale'), j ->> (p || 'iculocale')), j ->> (p || 'icurules'), \
               coalesce(CASE WHEN is_c THEN '' WHEN p = 'dat' THEN {database_version} \
                 ELSE pg_collation_actual_version(c.oid) END, pg_postmaster_start_time()::text))::text END \
         FROM pg_attribute a JOIN pg_database d ON d.datname = current_database() \
         LEFT JOIN pg_collation c ON c.oid = a.attcollation, \
         LATERAL (SELECT a.atttypid = 'bpchar'::regtype AS is_padded, \
           CASE c.collprovider WHEN 'd' THEN 'dat' ELSE 'coll' END AS p, \
           CASE c.collprovider WHEN 'd' THEN to_jsonb(d) ELSE to_jsonb(c) END AS j) AS definition, \
         LATERAL (SELECT coalesce(j ->> 'datlocprovider', j ->> 'collprovider', 'c') AS provider) AS library, \
         LATERAL (SELECT provider = 'b' OR (provider = 'c' AND j ->> (p || 'collate') IN ('C', 'POSIX')) AS is_c) AS kind \
         WHERE a.attrelid = {}::regclass AND a.attnum > 0 AND NOT a.attisdropped",
        quote_literal(schema),
        quote_literal(&table.name),
        quote_literal(&qualified(schema, &table.name))
    )
}
