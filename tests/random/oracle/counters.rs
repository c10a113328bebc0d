//! Tables with generated keys, one for each value that a counter must pass: the source's counter, the
//! target's previous counter, and the column's maximum. A key that is issued again is a failure.

use test_support::test_env::{Database, Kind};

use super::{Checked, Oracle, query};

/// Starts the name of each table and sequence. Their dumps differ by design.
pub const PREFIX: &str = "ticket_";
/// Its highest keys were issued on the source, and their rows were deleted.
pub const SOLD: &str = "ticket_sold";
/// Its highest keys were issued on the target before the job, if the target had the table.
const REPLACED: &str = "ticket_replaced";
/// Its highest key is explicit, which does not advance a PostgreSQL sequence.
const IMPORTED: &str = "ticket_imported";

const SOLD_KEY: i64 = 900;
const REPLACED_KEY: i64 = 5_000;
const IMPORTED_KEY: i64 = 300;
/// The last key of [`SOLD`] after [`sell_more`].
const LATE_KEY: i64 = 9_000;

async fn create_tables(database: &Database) {
    let key = match database.kind {
        Kind::Postgres => "SERIAL PRIMARY KEY",
        Kind::Mariadb | Kind::Mysql9 => "INT AUTO_INCREMENT PRIMARY KEY",
        Kind::Sqlite => "INTEGER PRIMARY KEY AUTOINCREMENT",
    };
    for table in [SOLD, REPLACED, IMPORTED] {
        let create = format!("CREATE TABLE {table} (id {key}, seat INT)");
        let insert = format!("INSERT INTO {table} (seat) VALUES (1)");
        database.exec(&[create, insert]).await;
    }
}

/// Advances a counter as if the rows up to `key` had been inserted and deleted.
async fn issue_keys(database: &Database, table: &str, key: i64) {
    let statements = match database.kind {
        Kind::Postgres => vec![format!("SELECT setval('{table}_id_seq', {key})")],
        _ => vec![
            format!("INSERT INTO {table} (id) VALUES ({key})"),
            format!("DELETE FROM {table} WHERE id = {key}"),
        ],
    };
    database.exec(&statements).await;
}

pub async fn create_on_source(source: &Database) {
    create_tables(source).await;
    issue_keys(source, SOLD, SOLD_KEY).await;
    let import = format!("INSERT INTO {IMPORTED} VALUES ({IMPORTED_KEY}, 2)");
    source.exec(&[import]).await;
}

/// Creates the tables that the job replaces or empties.
pub async fn create_on_target(target: &Database) {
    create_tables(target).await;
    issue_keys(target, REPLACED, REPLACED_KEY).await;
}

/// Checks a copy or a restored database. `had_tables` says whether [`create_on_target`] ran there.
pub async fn check(target: &Database, had_tables: bool) -> Checked {
    check_table(target, SOLD, 1, SOLD_KEY).await?;
    let replaced_key = if had_tables { REPLACED_KEY } else { 1 };
    check_table(target, REPLACED, 1, replaced_key).await?;
    check_table(target, IMPORTED, 2, IMPORTED_KEY).await
}

/// Adds a row to [`SOLD`] after the copy, and issues further keys.
pub async fn sell_more(source: &Database) {
    let insert = format!("INSERT INTO {SOLD} (seat) VALUES (2)");
    source.exec(&[insert]).await;
    issue_keys(source, SOLD, LATE_KEY).await;
}

/// Checks the target after a repair has added the row of [`sell_more`].
pub async fn check_repaired(target: &Database) -> Checked {
    check_table(target, SOLD, 2, LATE_KEY).await
}

/// Requires `rows` rows, and that the next generated key is above `issued_key`.
async fn check_table(database: &Database, table: &str, rows: i64, issued_key: i64) -> Checked {
    let count = query(database, &format!("SELECT COUNT(*) FROM {table}")).await;
    if count != Ok(vec![vec![rows]]) {
        return Oracle::Application.reject("rows", format!("{table}: {count:?}, not {rows}"));
    }
    let inserted = query(database, &format!("INSERT INTO {table} (seat) VALUES (-1)")).await;
    let next = query(database, &format!("SELECT id FROM {table} WHERE seat = -1")).await;
    let next = inserted.and(next);
    if !next.as_ref().is_ok_and(|rows| rows[0][0] > issued_key) {
        let details = format!("{table}: the next key is {next:?}, but {issued_key} was issued");
        return Oracle::Application.reject("repeated key", details);
    }
    let delete = format!("DELETE FROM {table} WHERE seat = -1");
    database.exec(&[delete]).await;
    Ok(())
}
