//! Generates deterministic sample data for `sterna demo` and `sterna drill`.

use std::path::Path;

use connector_base::{Error, Result, Role};
use rusqlite::Connection;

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

/// Creates the sample database with about `rows` rows in four related tables, whose values depend on
/// `seed`. `path` must not exist.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn sample_is_deterministic_and_consistent() {
        let dir = tempfile::tempdir().expect("a folder");
        let (a, b) = (dir.path().join("a.db"), dir.path().join("b.db"));
        create_sample_database(&a, 2_000, 0).await.expect("made");
        create_sample_database(&b, 2_000, 0).await.expect("made");
        assert!(std::fs::read(&a).expect("read") == std::fs::read(&b).expect("read"));
        let conn = Connection::open(&b).expect("opened");
        let count = |table: &str| -> i64 {
            let sql = format!("SELECT count(*) FROM {table}");
            conn.query_row(&sql, (), |row| row.get(0)).expect("counted")
        };
        let tables = ["customers", "products", "orders", "order_items"];
        assert_eq!(tables.map(count).iter().sum::<i64>(), 2_000);
        assert_eq!(count("pragma_foreign_key_check"), 0);
    }
}
