//! Generates deterministic sample data for `sterna demo` and `sterna drill`, and checksums it. The
//! checksum shares no code with the copy path: it uses a separate reader, row order and hash algorithm.

use std::path::Path;

use connector_base::{Error, Result, Role};
use rusqlite::{Connection, OpenFlags};

/// The row count and checksum of one demo table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DemoTableChecksum {
    pub table: String,
    pub rows: u64,
    /// FNV-1a over all rows as SQL literals, sorted.
    pub hash: u64,
}

const SCHEMA_SQL: &str = "
CREATE TABLE customers (
    id INTEGER PRIMARY KEY,
    name TEXT NOT NULL,
    email TEXT NOT NULL,
    city TEXT,
    joined DATETIME NOT NULL,
    UNIQUE (email));
CREATE TABLE products (
    sku TEXT PRIMARY KEY NOT NULL,
    title TEXT NOT NULL,
    price_cents INTEGER NOT NULL,
    weight REAL,
    photo BLOB);
CREATE TABLE orders (
    id INTEGER PRIMARY KEY,
    customer_id INTEGER NOT NULL REFERENCES customers (id),
    placed_at DATETIME NOT NULL,
    note TEXT);
CREATE TABLE order_items (
    order_id INTEGER NOT NULL REFERENCES orders (id),
    line INTEGER NOT NULL,
    sku TEXT NOT NULL REFERENCES products (sku),
    quantity INTEGER NOT NULL,
    price_cents INTEGER NOT NULL,
    PRIMARY KEY (order_id, line));
CREATE INDEX orders_by_customer ON orders (customer_id);
CREATE INDEX order_items_by_sku ON order_items (sku);";

/// Creates the sample database with about `rows` rows in four related tables. `path` must not
/// exist.
pub(crate) async fn create_demo_database(path: &Path, rows: u32) -> Result<()> {
    create_sample_database(path, rows, 0).await
}

/// Like [`create_demo_database`], with values that depend on `seed`.
pub async fn create_sample_database(path: &Path, rows: u32, seed: u32) -> Result<()> {
    run_blocking(path, move |path| create_blocking(path, rows, seed)).await
}

/// Runs `work` on a blocking thread and classifies its error.
async fn run_blocking<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce(&Path) -> rusqlite::Result<T> + Send + 'static,
) -> Result<T> {
    let owned = path.to_owned();
    let done = tokio::task::spawn_blocking(move || work(&owned)).await;
    let to_error = |what: String| Error::permanent(common::base::error_code::Code::Internal, what);
    done.map_err(|error| to_error(error.to_string()))?
        .map_err(|error| {
            crate::error::classify(Role::Source, path, "accessing the demo database", &error)
        })
}

fn create_blocking(path: &Path, rows: u32, seed: u32) -> rusqlite::Result<()> {
    let conn = Connection::open(path)?;
    conn.execute_batch("PRAGMA synchronous = OFF")?;
    let rows = rows.max(1_000);
    let (customers, products, orders) = (rows / 10, rows / 100, rows * 3 / 10);
    let insert_series = |table, n, values: &str| insert_series(table, n, seed, values);
    let mut script = String::from("BEGIN;");
    script.push_str(SCHEMA_SQL);
    script.push_str(&insert_series(
        "customers",
        customers,
        "i, 'Customer ' || i || char(0x1F426 + r % 40), 'c' || i || '@example.org', \
         CASE r % 7 WHEN 0 THEN NULL ELSE 'Città ' || (r * 7919 % 500) END, \
         datetime(1500000000 + r * 977 % 200000000, 'unixepoch')",
    ));
    script.push_str(&insert_series(
        "products",
        products,
        "printf('SKU-%06d', i * 7 % 999983), 'Product ' || i, r * 37 % 100000, \
         r * 1.1 / 3.0, CAST(printf('%.*c', r % 200, char(65 + r % 26)) AS BLOB)",
    ));
    script.push_str(&insert_series(
        "orders",
        orders,
        &format!(
            "i, 1 + r * 48271 % {customers}, datetime(1600000000 + i * 13, 'unixepoch'), \
             CASE r % 3 WHEN 0 THEN NULL ELSE printf('%.*c', r % 60, 'x') || ' it''s ' || i END"
        ),
    ));
    script.push_str(&insert_series(
        "order_items",
        rows - customers - products - orders,
        &format!(
            "1 + (i - 1) / 2, 1 + (i - 1) % 2, \
             printf('SKU-%06d', (1 + r * 31 % {products}) * 7 % 999983), 1 + r % 9, r * 37 % 100000"
        ),
    ));
    script.push_str("COMMIT;");
    conn.execute_batch(&script)
}

/// Builds an `INSERT` that generates one row for each `i` from 1 to `n`, with `r` = `i` + `seed`.
fn insert_series(table: &str, n: u32, seed: u32, values: &str) -> String {
    format!(
        "INSERT INTO {table} WITH RECURSIVE n(i) AS \
         (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {n}) \
         SELECT {values} FROM (SELECT i, i + {seed} AS r FROM n);"
    )
}

/// Returns the row count and checksum of every table except SQLite's internal tables.
pub(crate) async fn checksum_tables(path: &Path) -> Result<Vec<DemoTableChecksum>> {
    run_blocking(path, checksum_blocking).await
}

fn checksum_blocking(path: &Path) -> rusqlite::Result<Vec<DemoTableChecksum>> {
    let conn = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    let mut names = conn.prepare(
        "SELECT name FROM sqlite_schema WHERE type = 'table' \
         AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' ORDER BY name",
    )?;
    let names = names.query_map((), |row| row.get(0))?;
    names.map(|name| checksum_table(&conn, name?)).collect()
}

fn checksum_table(conn: &Connection, table: String) -> rusqlite::Result<DemoTableChecksum> {
    let quoted = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
    let mut columns = conn.prepare("SELECT name FROM pragma_table_info(?) ORDER BY cid")?;
    let cells = columns.query_map((&table,), |row| {
        let name: String = row.get(0)?;
        Ok(format!("quote(t.{})", quoted(&name)))
    })?;
    let sql = format!(
        "SELECT {} AS literals FROM {} AS t ORDER BY literals",
        cells
            .collect::<rusqlite::Result<Vec<_>>>()?
            .join(" || ',' || "),
        quoted(&table),
    );
    let (mut rows, mut hash) = (0, 0xcbf2_9ce4_8422_2325);
    let mut statement = conn.prepare(&sql)?;
    let mut found = statement.query(())?;
    while let Some(row) = found.next()? {
        rows += 1;
        let literals = row.get_ref(0)?.as_str()?;
        for byte in literals.bytes().chain([b'\n']) {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    Ok(DemoTableChecksum { table, rows, hash })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn sample_is_deterministic_and_checksum_detects_changes() {
        let dir = tempfile::tempdir().expect("a folder");
        let (a, b) = (dir.path().join("a.db"), dir.path().join("b.db"));
        create_demo_database(&a, 2_000).await.expect("made");
        create_demo_database(&b, 2_000).await.expect("made");
        let first = checksum_tables(&a).await.expect("read");
        assert_eq!(first, checksum_tables(&b).await.expect("read"));
        assert_eq!(first.iter().map(|t| t.rows).sum::<u64>(), 2_000);
        let conn = Connection::open(&b).expect("opened");
        let broken = "SELECT count(*) FROM pragma_foreign_key_check";
        let broken: i64 = conn.query_row(broken, (), |row| row.get(0)).expect("asked");
        assert_eq!(broken, 0);
        conn.execute("UPDATE orders SET note = '' WHERE id = 3", ())
            .expect("changed");
        let second = checksum_tables(&b).await.expect("read");
        let differ = first.iter().zip(&second).filter(|(a, b)| a != b);
        assert_eq!(differ.count(), 1);
    }
}
