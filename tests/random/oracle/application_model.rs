//! The schema and transactions of a small shop, and the rows that they must produce.
//!
//! Each transaction adds a row to `journal`, so a database's journal identifies the state that all
//! other tables must be in. The shop runs on every engine, so it can follow a cutover.

use std::collections::{BTreeMap, BTreeSet};

use test_support::data::random_values::Random;
use test_support::test_env::Kind;

use super::optional_tables::{self, OptionalTables};
use crate::story::{Deployment, Setup, Story};

/// Every table that the shop or a deployment creates, except for [`optional_tables::TABLES`].
pub const TABLES: [&str; 7] = [
    "customer", "orders", "tag", "label", "visit", "review", "journal",
];
const INITIAL_CUSTOMERS: i64 = 40;
/// Customers up to this ID are never deleted, so that bystanders can refer to them. Customer 1 is
/// never updated either.
const PERMANENT_CUSTOMERS: i64 = 5;

#[derive(Clone, Copy)]
struct Customer {
    code: i64,
    balance: i64,
}

/// The shop's data after some transactions. A customer has one order and one tag with its own ID.
#[derive(Clone)]
pub struct Shop {
    pub transactions: i64,
    customers: BTreeMap<i64, Customer>,
    /// The rows of the keyless table, if the story has it.
    visits: Option<Vec<i64>>,
    reviews: BTreeSet<i64>,
    cascades: bool,
    deployed: BTreeSet<Deployment>,
    optional: OptionalTables,
}

fn references_customer(table: &str, cascades: bool) -> String {
    let action = if cascades { " ON DELETE CASCADE" } else { "" };
    format!("CONSTRAINT {table}_customer FOREIGN KEY (customer) REFERENCES customer (id){action}")
}

/// The application chooses the IDs of its orders. A copy advances a sequence that is behind them, so
/// dumps can be equal only if the source's is ahead.
fn reserve_order_ids(story: &Story) -> Option<&'static str> {
    let are_dumps_compared = [story.from, story.to] == [Kind::Postgres; 2];
    (story.has(Setup::SerialKey) && are_dumps_compared)
        .then_some("ALTER SEQUENCE orders_id_seq RESTART 100000")
}

/// Returns the statements that create the shop's tables and their constant rows.
pub fn schema(story: &Story, kind: Kind) -> Vec<String> {
    let serial = match kind {
        Kind::Postgres => "SERIAL PRIMARY KEY",
        Kind::Sqlite => "INTEGER PRIMARY KEY",
        _ => "INT AUTO_INCREMENT PRIMARY KEY",
    };
    let order_key = if story.has(Setup::SerialKey) {
        serial
    } else {
        "INTEGER PRIMARY KEY"
    };
    let mut sql = vec![
        "CREATE TABLE customer (id INTEGER PRIMARY KEY, code INT NOT NULL, balance INT NOT NULL, \
         city VARCHAR(20), fax INT, CONSTRAINT customer_code UNIQUE (code))"
            .to_owned(),
        format!(
            "CREATE TABLE orders (id {order_key}, tenant INT NOT NULL, customer INT, \
             amount INT NOT NULL, note VARCHAR(20), address VARCHAR(7), {})",
            references_customer("orders", story.has(Setup::Cascade))
        ),
        format!(
            "CREATE TABLE tag (id INTEGER PRIMARY KEY, customer INT, {})",
            references_customer("tag", false)
        ),
        format!("CREATE TABLE journal (id {serial}, number INT NOT NULL)"),
    ];
    sql.extend(reserve_order_ids(story).map(String::from));
    if story.has(Setup::KeylessTable) {
        sql.push("CREATE TABLE visit (page INT)".to_owned());
        if kind == Kind::Postgres {
            sql.push("ALTER TABLE visit REPLICA IDENTITY FULL".to_owned());
        }
    }
    if story.has(Setup::DecimalCascade) {
        sql.extend(OFFER_TABLES.map(String::from));
    }
    if story.has(Setup::JsonDocuments) {
        sql.push(optional_tables::receipt_table(kind));
    }
    if story.has(Setup::LostIndex) {
        sql.push("CREATE INDEX journal_number ON journal (number)".to_owned());
    }
    if story.has(Setup::CastRule) {
        sql.push("CREATE TABLE tax (id INTEGER PRIMARY KEY, rate SMALLINT)".to_owned());
        sql.push("INSERT INTO tax VALUES (1, 25)".to_owned());
    }
    if story.has(Setup::DeferredTable) {
        let (prefix, suffix) = match kind {
            _ if kind != story.from => ("", ""),
            Kind::Postgres => ("UNLOGGED", ""),
            _ => ("", basket_engine(story)),
        };
        sql.push(format!(
            "CREATE {prefix} TABLE basket (id INTEGER PRIMARY KEY, items INT) {suffix}"
        ));
    }
    sql
}

/// Returns the statements that count and drop the index of [`Setup::LostIndex`].
pub fn lost_index_sql(kind: Kind) -> [&'static str; 2] {
    match kind {
        Kind::Postgres => [
            "SELECT COUNT(*) FROM pg_indexes WHERE indexname = 'journal_number'",
            "DROP INDEX journal_number",
        ],
        Kind::Mariadb | Kind::Mysql9 => [
            "SELECT COUNT(*) FROM information_schema.statistics \
             WHERE table_schema = DATABASE() AND index_name = 'journal_number'",
            "DROP INDEX journal_number ON journal",
        ],
        Kind::Sqlite => [
            "SELECT COUNT(*) FROM sqlite_schema WHERE name = 'journal_number'",
            "DROP INDEX journal_number",
        ],
    }
}

/// Returns the storage engine clause of the deferred table on a MySQL or MariaDB source.
pub fn basket_engine(story: &Story) -> &'static str {
    if story.from == Kind::Mariadb && story.seed % 5 > 1 {
        "ENGINE = Aria"
    } else {
        "ENGINE = MyISAM"
    }
}

/// Returns the `number`th write to the deferred table, which cannot take part in a transaction.
pub fn basket_write(number: usize) -> [String; 3] {
    [
        format!("INSERT INTO basket VALUES ({number}, 0)"),
        "UPDATE basket SET items = items + 1".to_owned(),
        "DELETE FROM basket WHERE items > 2".to_owned(),
    ]
}

const OLD_ORDERS: &str = "INSERT INTO orders SELECT -1000000 - n, 9, NULL, n, repeat('x', 20), 'archive' \
    FROM generate_series(1, 70000) n";

const OFFER_TABLES: [&str; 2] = [
    "CREATE TABLE price (id DECIMAL(6, 1) PRIMARY KEY)",
    "CREATE TABLE offer (id INTEGER PRIMARY KEY, price DECIMAL(6, 1), \
     CONSTRAINT offer_price FOREIGN KEY (price) REFERENCES price (id) ON DELETE CASCADE)",
];

/// Returns the `number`th write to the tables with the decimal cascade.
pub fn offer_write(number: usize) -> [String; 3] {
    [
        format!("INSERT INTO price VALUES ({number}.5)"),
        format!("INSERT INTO offer VALUES ({number}, {number}.5)"),
        format!("DELETE FROM price WHERE id < {number} - 1"),
    ]
}

/// Returns the statements that create the source's views, policies and privileges.
pub fn objects(story: &Story) -> Vec<&'static str> {
    let all: [(Setup, &[&str]); 6] = [
        (
            Setup::RestoreBeside,
            &[
                "CREATE SCHEMA cold",
                "CREATE TABLE season (id int PRIMARY KEY) PARTITION BY RANGE (id)",
                "CREATE TABLE cold.season_1 PARTITION OF season FOR VALUES FROM (0) TO (10)",
                "INSERT INTO season VALUES (1)",
            ],
        ),
        (
            Setup::ExtensionOperators,
            &[
                "CREATE EXTENSION citext",
                "CREATE TABLE alias (id int PRIMARY KEY, name citext CHECK (name <> 'root'))",
                "CREATE UNIQUE INDEX one_admin ON alias (name) WHERE name = 'admin'",
                "CREATE VIEW admin AS SELECT id FROM alias WHERE name = 'admin'",
                "INSERT INTO alias VALUES (1, 'Admin')",
            ],
        ),
        (
            Setup::LargeObjects,
            &["DO $$ BEGIN PERFORM lo_from_bytea(7000, 'a file'); END $$"],
        ),
        (
            Setup::View,
            &["CREATE VIEW debtor AS SELECT id, balance FROM customer WHERE balance < 0"],
        ),
        (
            Setup::RowSecurity,
            &[
                "ALTER TABLE customer ENABLE ROW LEVEL SECURITY",
                "CREATE POLICY nobody ON customer USING (id < 0)",
            ],
        ),
        (
            Setup::Grants,
            &["CREATE USER reader", "GRANT SELECT ON customer TO reader"],
        ),
    ];
    let drawn = all.into_iter().filter(|(setup, _)| story.has(*setup));
    drawn.flat_map(|(_, sql)| sql.iter().copied()).collect()
}

impl Shop {
    /// Returns the initial state and the statements that insert it.
    pub fn initial(story: &Story) -> (Shop, Vec<String>) {
        let mut shop = Shop {
            transactions: 0,
            customers: BTreeMap::new(),
            visits: story.has(Setup::KeylessTable).then(|| vec![-1]),
            reviews: BTreeSet::new(),
            cascades: story.has(Setup::Cascade),
            deployed: BTreeSet::new(),
            optional: OptionalTables::new(story),
        };
        let mut sql: Vec<_> = (1..=INITIAL_CUSTOMERS)
            .flat_map(|id| shop.add_customer(id))
            .collect();
        sql.push("UPDATE customer SET city = 'Tromsø', fax = id".to_owned());
        sql.push("UPDATE orders SET note = 'it''s paid', address = 'private'".to_owned());
        sql.extend(story.has(Setup::LargeTable).then(|| OLD_ORDERS.to_owned()));
        sql.extend(
            shop.visits
                .iter()
                .map(|_| "INSERT INTO visit VALUES (-1)".to_owned()),
        );
        sql.extend(shop.optional.initial_sql(story.from));
        (shop, sql)
    }

    /// Records a deployment, which affects the following transactions.
    pub fn deploy(&mut self, deployment: Deployment) {
        self.deployed.insert(deployment);
        self.optional.deploy(deployment, self.transactions);
    }

    fn tag_table(&self) -> &'static str {
        if self.deployed.contains(&Deployment::RenameTable) {
            "label"
        } else {
            "tag"
        }
    }

    fn add_customer(&mut self, id: i64) -> Vec<String> {
        self.customers.insert(
            id,
            Customer {
                code: id,
                balance: 0,
            },
        );
        let mut sql = vec![
            format!("INSERT INTO customer (id, code, balance) VALUES ({id}, {id}, 0)"),
            format!("INSERT INTO orders (id, tenant, customer, amount) VALUES ({id}, 1, {id}, 0)"),
            format!("INSERT INTO {} VALUES ({id}, {id})", self.tag_table()),
        ];
        if self.deployed.contains(&Deployment::AddTable) {
            self.reviews.insert(id);
            sql.push(format!("INSERT INTO review VALUES ({id}, {id})"));
        }
        sql
    }

    fn delete_customer(&mut self, id: i64) -> Vec<String> {
        self.customers.remove(&id);
        self.reviews.remove(&id);
        let mut tables = vec![self.tag_table()];
        tables.extend((!self.cascades).then_some("orders"));
        tables.push("customer");
        tables
            .iter()
            .map(|table| format!("DELETE FROM {table} WHERE id = {id}"))
            .collect()
    }

    fn exchange_codes(&mut self, first: i64, second: i64) -> Vec<String> {
        let (a, b) = (self.customers[&first].code, self.customers[&second].code);
        let set = |(id, code): (i64, i64)| {
            self.customers
                .entry(id)
                .and_modify(|customer| customer.code = code);
            format!("UPDATE customer SET code = {code} WHERE id = {id}")
        };
        [(first, 0), (second, a), (first, b)].map(set).into()
    }

    /// Applies a random transaction and returns its statements.
    pub fn transact(&mut self, random: &mut Random, kind: Kind) -> Vec<String> {
        self.transactions += 1;
        let number = self.transactions;
        let ids: Vec<i64> = self.customers.keys().copied().skip(1).collect();
        let id = random.pick(&ids);
        let deletable = &ids[ids.partition_point(|id| *id <= PERMANENT_CUSTOMERS)..];
        // The kinds take turns, so that the five writes after each event include all of them.
        let mut sql = match number % 5 {
            0 => self.add_customer(INITIAL_CUSTOMERS + number),
            1 => self.delete_customer(random.pick(deletable)),
            2 => self.exchange_codes(id, random.pick(&ids)),
            _ => Vec::new(),
        };
        let payer = 2 + number % (PERMANENT_CUSTOMERS - 1);
        let amount = random.below(100) as i64;
        self.customers
            .entry(payer)
            .and_modify(|customer| customer.balance -= amount);
        sql.push(format!(
            "UPDATE customer SET balance = balance - {amount} WHERE id = {payer}"
        ));
        sql.push(format!(
            "UPDATE orders SET amount = amount + {amount} WHERE id = {payer}"
        ));
        if let Some(visits) = &mut self.visits {
            let page = random.below(30) as i64;
            if page % 2 == 0 && random.below(3) == 0 {
                visits.retain(|other| *other != page);
                sql.push(format!("DELETE FROM visit WHERE page = {page}"));
            } else {
                visits.push(page);
                sql.push(format!("INSERT INTO visit VALUES ({page})"));
            }
        }
        sql.extend(self.optional.writes(number, kind));
        sql.push(format!("INSERT INTO journal (number) VALUES ({number})"));
        sql
    }

    /// Returns queries, each with the rows that it must return in this state.
    pub fn expected_rows(&self, kind: Kind) -> Vec<(String, Vec<Vec<i64>>)> {
        let per_customer = |row: fn(i64, Customer) -> Vec<i64>| {
            self.customers
                .iter()
                .map(|(id, customer)| row(*id, *customer))
                .collect()
        };
        let mut all: Vec<(String, Vec<Vec<i64>>)> = vec![
            (
                "SELECT number FROM journal".to_owned(),
                (1..=self.transactions).map(|number| vec![number]).collect(),
            ),
            (
                "SELECT id, code, balance FROM customer".to_owned(),
                per_customer(|id, customer| vec![id, customer.code, customer.balance]),
            ),
            (
                "SELECT id, customer, amount FROM orders WHERE tenant = 1".to_owned(),
                per_customer(|id, customer| vec![id, id, -customer.balance]),
            ),
            (
                format!("SELECT id, customer FROM {}", self.tag_table()),
                per_customer(|id, _| vec![id, id]),
            ),
        ];
        if let Some(visits) = &self.visits {
            let rows = visits.iter().map(|page| vec![*page]);
            all.push(("SELECT page FROM visit".to_owned(), rows.collect()));
        }
        if self.deployed.contains(&Deployment::AddTable) {
            let rows = self.reviews.iter().map(|id| vec![*id]);
            all.push(("SELECT id FROM review".to_owned(), rows.collect()));
        }
        all.extend(self.optional.expected_rows(self.transactions, kind));
        all
    }
}

/// Returns the statements of a deployment, each of which commits separately.
pub fn deployment_steps(story: &Story, deployment: Deployment, kind: Kind) -> Vec<String> {
    if deployment != Deployment::AddColumn || !story.has(Setup::MultiStepMigration) {
        return vec![deployment_sql(deployment, kind)];
    }
    let steps = [
        "ALTER TABLE customer ADD draft VARCHAR(5)",
        "ALTER TABLE customer ALTER draft SET DEFAULT 'new'",
        "UPDATE customer SET draft = 'old' WHERE draft IS NULL",
        "ALTER TABLE customer RENAME COLUMN draft TO tier",
        if kind == Kind::Postgres {
            "ALTER TABLE customer ALTER tier TYPE VARCHAR(9), ALTER tier SET NOT NULL"
        } else {
            "ALTER TABLE customer MODIFY tier VARCHAR(9) NOT NULL DEFAULT 'new'"
        },
        "ALTER TABLE customer ALTER tier SET DEFAULT 'basic'",
    ];
    steps.map(String::from).into()
}

fn deployment_sql(deployment: Deployment, kind: Kind) -> String {
    match deployment {
        Deployment::AddColumn => "ALTER TABLE customer ADD tier VARCHAR(9) DEFAULT 'basic'".into(),
        Deployment::DropColumn => "ALTER TABLE customer DROP COLUMN fax".into(),
        Deployment::WidenColumn if kind == Kind::Postgres => {
            "ALTER TABLE customer ALTER city TYPE VARCHAR(50)".into()
        }
        Deployment::WidenColumn => "ALTER TABLE customer MODIFY city VARCHAR(50)".into(),
        Deployment::AddIndex => "CREATE INDEX orders_amount ON orders (amount)".into(),
        Deployment::AddTable => format!(
            "CREATE TABLE review (id INTEGER PRIMARY KEY, customer INT, {})",
            references_customer("review", true)
        ),
        Deployment::RenameTable => "ALTER TABLE tag RENAME TO label".into(),
        Deployment::DisableRowSecurity => "ALTER TABLE customer DISABLE ROW LEVEL SECURITY".into(),
        Deployment::DropTable
        | Deployment::RecreateTable
        | Deployment::RewriteValues
        | Deployment::DropSequence
        | Deployment::DropTrigger
        | Deployment::ExchangeTables => optional_tables::deployment_sql(deployment, kind),
    }
}

/// Returns names that occur in every line of a dump that the deployment changes.
pub fn changed_names(deployment: Deployment) -> &'static [&'static str] {
    match deployment {
        Deployment::AddColumn | Deployment::DropColumn | Deployment::WidenColumn => {
            &["city", "fax", "draft", "tier"]
        }
        Deployment::AddIndex => &["orders_amount"],
        Deployment::AddTable => &["review"],
        Deployment::RenameTable => &["tag", "label"],
        Deployment::DropTable | Deployment::RecreateTable => &["wish"],
        Deployment::RewriteValues => &["stock"],
        Deployment::DropSequence => &["ticket", "refund"],
        Deployment::DropTrigger => &["audit"],
        Deployment::ExchangeTables => &["blue", "green"],
        Deployment::DisableRowSecurity => &["ROW LEVEL SECURITY"],
    }
}
