//! A mask on one column, whose values also reach other tables by a foreign key and by inheritance.
//! Any of those values on the target is a leak.

use test_support::test_env::{Database, Kind};

use super::{Checked, Oracle, query};

/// The column rule of `subscriber`. No rule names the other tables.
pub const RULE: &str =
    "column = [{ name = 'mail', mask = { hash = { salt = { env = 'MASK_SALT' } } } }]\n";

/// The tables on a source of this kind, with those that reference others first.
pub fn tables(kind: Kind) -> &'static [&'static str] {
    let all = &["former_subscriber", "bounce", "mailbox", "subscriber"];
    &all[usize::from(kind != Kind::Postgres)..]
}

pub async fn create(source: &Database) {
    let mut sql = vec![
        "CREATE TABLE subscriber (id INT PRIMARY KEY, mail VARCHAR(30) NOT NULL, CONSTRAINT subscriber_mail UNIQUE (mail))",
        "CREATE TABLE mailbox (address VARCHAR(30) NOT NULL PRIMARY KEY, CONSTRAINT mailbox_owner FOREIGN KEY (address) REFERENCES subscriber (mail))",
        "CREATE TABLE bounce (id INT PRIMARY KEY, recipient VARCHAR(30), CONSTRAINT bounce_mailbox FOREIGN KEY (recipient) REFERENCES mailbox (address))",
    ];
    if source.kind == Kind::Postgres {
        sql.push("CREATE TABLE former_subscriber (PRIMARY KEY (id)) INHERITS (subscriber)");
    }
    // A hash along a key that ignores case would need acceptance.
    let text = match source.kind {
        Kind::Mariadb | Kind::Mysql9 => "VARCHAR(30) COLLATE utf8mb4_bin",
        _ => "VARCHAR(30)",
    };
    source
        .exec(&Vec::from_iter(
            sql.iter().map(|sql| sql.replace("VARCHAR(30)", text)),
        ))
        .await;
    write(source, 0).await;
}

/// Inserts one address into every table, referenced tables first.
pub async fn write(source: &Database, id: usize) {
    let insert = |table: &&str| match *table {
        "mailbox" => format!("INSERT INTO mailbox VALUES ('{id}@example.test')"),
        _ => format!("INSERT INTO {table} VALUES ({id}, '{id}@example.test')"),
    };
    source
        .exec(&Vec::from_iter(
            tables(source.kind).iter().rev().map(insert),
        ))
        .await;
}

/// Checks that the target has no address and that its keys still join.
pub async fn check([source, target]: [&Database; 2]) -> Checked {
    for table in tables(source.kind) {
        let column = match *table {
            "mailbox" => "address",
            "bounce" => "recipient",
            _ => "mail",
        };
        let sql = format!(
            "SELECT COUNT(*), COUNT(CASE WHEN {column} LIKE '%@%' THEN 1 END) FROM {table}"
        );
        match query(target, &sql).await {
            Ok(rows) if rows[0][0] > 0 && rows[0][1] == 0 => {}
            found => return Oracle::Application.reject("leak", format!("{sql}: {found:?}")),
        }
    }
    let orphans = "SELECT id FROM bounce WHERE recipient NOT IN \
        (SELECT address FROM mailbox JOIN subscriber ON mail = address)";
    let found = query(target, orphans).await;
    if found != Ok(Vec::new()) {
        return Oracle::Application.reject("masked keys do not join", format!("{found:?}"));
    }
    Ok(())
}
