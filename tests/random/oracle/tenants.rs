//! The application of stories with several databases, and its model. Each tenant's rows must be in
//! exactly one database of each side. Tenant 0 stands for NULL.

use std::collections::{BTreeMap, BTreeSet};

use test_support::data::random_values::Random;
use test_support::test_env::{Database, Kind};

use super::{Checked, Oracle, query};
use crate::story::{Deployment, Setup, Story};

pub const TENANTS: std::ops::RangeInclusive<i64> = 1..=8;
/// The hash partition of each tenant among four, according to PostgreSQL's `satisfies_hash_partition`.
const HASH_PARTITIONS: [usize; 9] = [0, 0, 2, 1, 3, 1, 3, 3, 1];
/// Long enough for PostgreSQL to store a note out of line.
const NOTE_LENGTH: i64 = 4_000;

pub struct Tenants<'a> {
    story: &'a Story,
    random: Random,
    /// The tenant and the amount of each order.
    orders: BTreeMap<i64, (i64, i64)>,
    /// The tables that have one row for each order.
    children: Vec<&'static str>,
    /// The number of calls of [`Tenants::write`], which the reference table also holds.
    version: i64,
    has_added_column: bool,
}

/// Returns the index of a tenant's database among `count`.
pub fn home(story: &Story, tenant: i64, count: usize) -> usize {
    let tenant = tenant as usize;
    if story.has(Setup::ByHash) {
        HASH_PARTITIONS[tenant] % count
    } else if story.has(Setup::ByRange) {
        tenant.saturating_sub(1) * count / TENANTS.count()
    } else {
        tenant % count
    }
}

impl<'a> Tenants<'a> {
    /// Creates the tables in the source's databases.
    pub async fn create(story: &'a Story, databases: &[Database]) -> Tenants<'a> {
        let serial = match story.from {
            Kind::Postgres => ", id BIGSERIAL PRIMARY KEY",
            _ => ", id BIGINT AUTO_INCREMENT PRIMARY KEY",
        };
        let cascade = ", PRIMARY KEY (order_id), FOREIGN KEY (order_id) REFERENCES orders (id) ON DELETE CASCADE";
        let mut sql = vec![
            "CREATE TABLE region (id INT PRIMARY KEY, version INT)".to_owned(),
            "INSERT INTO region VALUES (1, 0)".to_owned(),
            "CREATE TABLE orders (id BIGINT PRIMARY KEY, tenant BIGINT, amount INT, note TEXT, \
             region INT DEFAULT 1, FOREIGN KEY (region) REFERENCES region (id))"
                .to_owned(),
        ];
        let mut children = Vec::new();
        for (setup, table, rest) in [
            (Setup::KeylessTable, "visit", ""),
            (Setup::SerialKey, "ticket", serial),
            (Setup::Cascade, "item", cascade),
        ] {
            if story.has(setup) {
                sql.push(format!(
                    "CREATE TABLE {table} (order_id BIGINT, tenant BIGINT{rest})"
                ));
                children.push(table);
            }
        }
        for database in databases {
            database.exec(&sql).await;
        }
        Tenants {
            story,
            random: Random(story.seed),
            orders: BTreeMap::new(),
            children,
            version: 0,
            has_added_column: false,
        }
    }

    pub async fn deploy(&mut self, deployment: Deployment, databases: &[Database]) {
        let sql: &[&str] = if deployment == Deployment::AddTable {
            self.children.push("tag");
            &[
                "CREATE TABLE tag (order_id BIGINT PRIMARY KEY, tenant BIGINT)",
                "INSERT INTO tag SELECT id, tenant FROM orders",
            ]
        } else {
            self.has_added_column = true;
            &["ALTER TABLE orders ADD priority INT NOT NULL DEFAULT 1"]
        };
        for database in databases {
            database.exec(sql).await;
        }
    }

    /// Inserts, changes, moves and deletes orders on the active side.
    pub async fn write(&mut self, databases: &[Database]) {
        let story = self.story;
        let home = |tenant| home(story, tenant, databases.len());
        let mut scripts = vec![Vec::new(); databases.len()];
        for _ in 0..30 {
            let (id, other) = (self.random.below(60) as i64, self.random.below(9) as i64);
            let old = self.orders.remove(&id);
            let new = match (old, self.random.below(4)) {
                (Some(_), 0) => None,
                (Some((tenant, amount)), 1) => Some((tenant, amount + 1)),
                _ => Some((other, self.version)),
            };
            self.orders.extend(new.map(|order| (id, order)));
            for (index, script) in scripts.iter_mut().enumerate() {
                let is_here = |order: &(i64, i64)| home(order.0) == index;
                script.extend(self.transaction(
                    id,
                    old.filter(is_here).is_some(),
                    new.filter(is_here),
                ));
            }
        }
        self.version += 1;
        for (database, mut script) in databases.iter().zip(scripts) {
            script.push(format!("UPDATE region SET version = {}", self.version));
            database.exec(&script).await;
        }
    }

    /// Returns the statements that leave `new` as the order `id` in one database.
    fn transaction(&mut self, id: i64, exists: bool, new: Option<(i64, i64)>) -> Vec<String> {
        let mut sql = vec!["BEGIN".to_owned()];
        let children = self.children.iter();
        match (
            exists,
            new.map(|(tenant, amount)| (format!("NULLIF({tenant}, 0)"), amount)),
        ) {
            (false, None) => return Vec::new(),
            (false, Some((tenant, amount))) => {
                let words =
                    (0..NOTE_LENGTH / 16).map(|_| format!("{:016x}", self.random.next_u64()));
                let values = format!("{id}, {tenant}, {amount}, '{}'", String::from_iter(words));
                sql.push(format!(
                    "INSERT INTO orders (id, tenant, amount, note) VALUES ({values})"
                ));
                sql.extend(children.map(|child| {
                    format!("INSERT INTO {child} (order_id, tenant) VALUES ({id}, {tenant})")
                }));
            }
            (true, Some((tenant, amount))) => {
                sql.push(format!(
                    "UPDATE orders SET tenant = {tenant}, amount = {amount} WHERE id = {id}"
                ));
                sql.extend(children.map(|child| {
                    format!("UPDATE {child} SET tenant = {tenant} WHERE order_id = {id}")
                }));
            }
            (true, None) => {
                sql.push(format!("DELETE FROM orders WHERE id = {id}"));
                let without_cascade = children.filter(|child| **child != "item");
                sql.extend(
                    without_cascade
                        .map(|child| format!("DELETE FROM {child} WHERE order_id = {id}")),
                );
            }
        }
        sql.push("COMMIT".to_owned());
        sql
    }

    /// Requires that each database of a side has exactly its tenants' rows, and that no two shards have
    /// generated the same id.
    pub async fn check(&self, databases: &[Database]) -> Checked {
        let mut tickets = BTreeSet::new();
        let one = if self.has_added_column {
            "priority"
        } else {
            "1"
        };
        let read_orders =
            format!("SELECT id, tenant, amount * {one}, LENGTH(note) FROM orders ORDER BY id");
        for (index, database) in databases.iter().enumerate() {
            let all = self
                .orders
                .iter()
                .map(|(id, order)| vec![*id, order.0, order.1, NOTE_LENGTH]);
            let orders = Vec::from_iter(
                all.filter(|row| home(self.story, row[1], databases.len()) == index),
            );
            let keys = Vec::from_iter(orders.iter().map(|row| row[..2].to_vec()));
            expect_rows(
                database,
                "SELECT version FROM region",
                &[vec![self.version]],
            )
            .await?;
            expect_rows(database, &read_orders, &orders).await?;
            for table in &self.children {
                let sql = format!("SELECT order_id, tenant FROM {table} ORDER BY order_id");
                expect_rows(database, &sql, &keys).await?;
            }
            if self.story.has(Setup::SerialKey) && self.story.has(Setup::Split) {
                let ids = query(database, "SELECT id FROM ticket")
                    .await
                    .expect("just read");
                if let Some(id) = ids.iter().find(|id| !tickets.insert(id[0])) {
                    return Oracle::Application.reject("id on two shards", format!("{id:?}"));
                }
            }
        }
        Ok(())
    }
}

/// Requires that every database of the inactive side rejects writes.
pub async fn check_blocked(databases: &[Database]) -> Checked {
    for database in databases {
        let insert = "INSERT INTO orders (id, tenant) VALUES (-1, 1)";
        for sql in ["UPDATE region SET version = -1", insert] {
            if query(database, sql).await.is_ok() {
                return Oracle::Application
                    .reject("both sides writable", format!("{}: {sql}", database.url));
            }
        }
    }
    Ok(())
}

async fn expect_rows(database: &Database, sql: &str, expected: &[Vec<i64>]) -> Checked {
    match query(database, sql).await {
        Ok(rows) if rows == expected => Ok(()),
        found => {
            let details = format!(
                "{}: {sql}\nfound {found:?}\nexpected {expected:?}",
                database.url
            );
            Oracle::Application.reject("rows", details)
        }
    }
}
