//! The tables and the trigger that the shop has only in some stories. The number of transactions and
//! the deployments determine the rows of these tables.

use test_support::test_env::Kind;

use crate::story::{Deployment, Event, Setup, Story};

/// Every table that this module creates.
pub const TABLES: [&str; 7] = [
    "wish", "stock", "ticket", "refund", "receipt", "blue", "green",
];
/// The tables that a deployment may drop.
pub const DROPPABLE_TABLES: [&str; 3] = ["wish", "ticket", "refund"];
/// The sequence of [`Setup::SharedSequence`].
pub const SEQUENCE: &str = "ticket_numbers";
/// The statement of [`Event::ReplaceKey`], which leaves the table without a replica identity.
pub const REPLACE_KEY: &str = "ALTER TABLE stock DROP CONSTRAINT stock_pkey, ADD UNIQUE (id)";

const CREATE_WISH: &str = "CREATE TABLE wish (id INTEGER PRIMARY KEY)";
/// The trigger has no effect, because the inactive side gets or loses it only at a switch.
const CREATE_TRIGGER: [&str; 2] = [
    "CREATE FUNCTION audit_row() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'",
    "CREATE TRIGGER audit BEFORE INSERT ON tag FOR EACH ROW EXECUTE FUNCTION audit_row()",
];
const CREATE_BLUE_AND_GREEN: [&str; 2] = [
    "CREATE TABLE blue (id SERIAL PRIMARY KEY, number INT)",
    "CREATE TABLE green (id SERIAL PRIMARY KEY, number INT)",
];

#[derive(Clone)]
pub struct OptionalTables {
    /// While `wish` exists, the first transaction since its creation.
    first_wish: Option<i64>,
    /// If `stock` exists, the value in its second row, with -1 for NULL.
    spare_units: Option<i64>,
    /// If `blue` exists, the first transaction that it holds. `green` holds the earlier ones.
    first_blue: Option<i64>,
    has_trigger: bool,
    has_sequence: bool,
    has_receipts: bool,
}

/// Returns the statement that creates `receipt`. An SQLite application keeps its JSON in text.
pub fn receipt_table(kind: Kind) -> String {
    let json = match kind {
        Kind::Postgres => "jsonb",
        Kind::Mariadb | Kind::Mysql9 => "JSON",
        Kind::Sqlite => "TEXT",
    };
    format!("CREATE TABLE receipt (id INTEGER PRIMARY KEY, body {json})")
}

/// The server builds the document, because only then does MySQL store the price as a decimal.
fn insert_receipt(number: i64, kind: Kind) -> String {
    let function = match kind {
        Kind::Postgres => "json_build_object",
        _ => "json_object",
    };
    format!("INSERT INTO receipt VALUES ({number}, {function}('price', {number}.50))")
}

fn select_receipts(kind: Kind) -> String {
    let cents = match kind {
        Kind::Postgres => "((body::json ->> 'price')::numeric * 100)::int",
        Kind::Mariadb | Kind::Mysql9 => "CAST(JSON_EXTRACT(body, '$.price') * 100 AS SIGNED)",
        Kind::Sqlite => "CAST(json_extract(body, '$.price') * 100 AS INTEGER)",
    };
    format!("SELECT id, {cents} FROM receipt")
}

fn create_sequence_and_tables(kind: Kind) -> [String; 3] {
    // On MariaDB, a cache would hide a sequence that is slightly behind its rows.
    let (options, name) = match kind {
        Kind::Postgres => ("", format!("'{SEQUENCE}'")),
        _ => (" NOCACHE", SEQUENCE.to_owned()),
    };
    let columns = format!("(id BIGINT PRIMARY KEY DEFAULT nextval({name}), number INT)");
    [
        format!("CREATE SEQUENCE {SEQUENCE}{options}"),
        format!("CREATE TABLE ticket {columns}"),
        format!("CREATE TABLE refund {columns}"),
    ]
}

/// Returns the script of a deployment on these tables. No transaction may run between its statements.
pub fn deployment_sql(deployment: Deployment, kind: Kind) -> String {
    match deployment {
        Deployment::DropTable => "DROP TABLE wish".to_owned(),
        Deployment::RecreateTable => format!("DROP TABLE IF EXISTS wish; {CREATE_WISH}"),
        Deployment::DropSequence => {
            format!("DROP TABLE IF EXISTS ticket, refund; DROP SEQUENCE {SEQUENCE}")
        }
        Deployment::DropTrigger => {
            "DROP TRIGGER IF EXISTS audit ON tag; DROP TRIGGER IF EXISTS audit ON label".to_owned()
        }
        Deployment::ExchangeTables => "ALTER TABLE blue RENAME TO teal; \
            ALTER TABLE green RENAME TO blue; ALTER TABLE teal RENAME TO green"
            .to_owned(),
        Deployment::RewriteValues if kind == Kind::Postgres => {
            "ALTER TABLE stock ALTER units TYPE INT USING COALESCE(units, 0), ALTER units SET NOT NULL"
                .to_owned()
        }
        Deployment::RewriteValues => "SET sql_mode = ''; ALTER TABLE stock MODIFY units INT NOT NULL; \
            SET sql_mode = 'STRICT_ALL_TABLES'"
            .to_owned(),
        _ => panic!("{deployment:?} changes a table that every story has"),
    }
}

impl OptionalTables {
    pub fn new(story: &Story) -> OptionalTables {
        let deploys = |deployment| story.has_event(Event::Deploy(deployment));
        let has_wishes = deploys(Deployment::DropTable) || deploys(Deployment::RecreateTable);
        let has_stock = deploys(Deployment::RewriteValues) || story.has_event(Event::ReplaceKey);
        OptionalTables {
            first_wish: has_wishes.then_some(1),
            spare_units: has_stock.then_some(-1),
            first_blue: deploys(Deployment::ExchangeTables).then_some(1),
            has_trigger: deploys(Deployment::DropTrigger),
            has_sequence: story.has(Setup::SharedSequence),
            has_receipts: story.has(Setup::JsonDocuments),
        }
    }

    /// Returns the statements that prepare the source, on which [`receipt_table`] has run.
    pub fn initial_sql(&self, kind: Kind) -> Vec<String> {
        let mut sql = Vec::new();
        if self.first_wish.is_some() {
            sql.push(CREATE_WISH.to_owned());
        }
        if self.spare_units.is_some() {
            sql.push("CREATE TABLE stock (id INTEGER PRIMARY KEY, units INT)".to_owned());
            sql.push("INSERT INTO stock VALUES (1, 0), (2, NULL)".to_owned());
        }
        if self.first_blue.is_some() {
            sql.extend(CREATE_BLUE_AND_GREEN.map(String::from));
        }
        if self.has_trigger {
            sql.extend(CREATE_TRIGGER.map(String::from));
        }
        if self.has_sequence {
            sql.extend(create_sequence_and_tables(kind));
        }
        if self.has_receipts {
            sql.push(insert_receipt(0, kind));
        }
        sql
    }

    /// Records a deployment that follows the given number of transactions.
    pub fn deploy(&mut self, deployment: Deployment, transactions: i64) {
        match deployment {
            Deployment::DropTable => self.first_wish = None,
            Deployment::RecreateTable => self.first_wish = Some(transactions + 1),
            Deployment::RewriteValues => self.spare_units = Some(0),
            Deployment::DropSequence => self.has_sequence = false,
            Deployment::ExchangeTables => self.first_blue = Some(transactions + 1),
            _ => {}
        }
    }

    /// Returns the statements of the `number`th transaction.
    pub fn writes(&self, number: i64, kind: Kind) -> Vec<String> {
        let mut sql = Vec::new();
        if self.first_wish.is_some() {
            sql.push(format!("INSERT INTO wish VALUES ({number})"));
        }
        if self.spare_units.is_some() {
            sql.push(format!("UPDATE stock SET units = {number} WHERE id = 1"));
        }
        if self.first_blue.is_some() {
            sql.push(format!("INSERT INTO blue (number) VALUES ({number})"));
        }
        if self.has_sequence {
            let table = if number % 2 == 0 { "ticket" } else { "refund" };
            sql.push(format!("INSERT INTO {table} (number) VALUES ({number})"));
        }
        if self.has_receipts {
            sql.push(insert_receipt(number, kind));
        }
        sql
    }

    /// Returns queries, each with the rows that it must return after that many transactions.
    pub fn expected_rows(&self, transactions: i64, kind: Kind) -> Vec<(String, Vec<Vec<i64>>)> {
        let mut all: Vec<(String, Vec<Vec<i64>>)> = Vec::new();
        if let Some(first) = self.first_wish {
            let rows = (first..=transactions).map(|id| vec![id]);
            all.push(("SELECT id FROM wish".to_owned(), rows.collect()));
        }
        if let Some(units) = self.spare_units {
            let sql = "SELECT id, COALESCE(units, -1) FROM stock";
            all.push((sql.to_owned(), vec![vec![1, transactions], vec![2, units]]));
        }
        if let Some(first) = self.first_blue {
            for (table, numbers) in [("green", 1..first), ("blue", first..transactions + 1)] {
                let rows = numbers.map(|number| vec![number]);
                all.push((format!("SELECT number FROM {table}"), rows.collect()));
            }
        }
        if self.has_sequence {
            let sql = "SELECT COUNT(*), COUNT(DISTINCT id) \
                FROM (SELECT id FROM ticket UNION ALL SELECT id FROM refund) AS ids";
            all.push((sql.to_owned(), vec![vec![transactions, transactions]]));
        }
        if self.has_receipts {
            let rows = (0..=transactions).map(|id| vec![id, id * 100 + 50]);
            all.push((select_receipts(kind), rows.collect()));
        }
        all
    }
}
