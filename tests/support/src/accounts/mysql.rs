//! Creates the accounts on MySQL and MariaDB, where privileges are granted per database. Nothing is written to the
//! binlog, and nothing is written at all if the account already has its privileges.

use std::process::Command;

use super::Account::{self, Cutover, Reader, Source, Target};
use crate::servers::postgres::ACCOUNT_PASSWORD;

/// The servers that a grant applies to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Flavor {
    Any,
    Mariadb,
    Mysql,
}

/// Placeholder for the database named in the URL.
const DATABASE: &str = "DATABASE";
const READERS: &[Account] = &[Reader, Source, Cutover];
const CDC: &[Account] = &[Source, Cutover];
const WRITERS: &[Account] = &[Target, Cutover];
const WRITE: &str =
    "CREATE, DROP, ALTER, INDEX, REFERENCES, SELECT, INSERT, UPDATE, DELETE, LOCK TABLES";

/// Grants as (accounts, server flavor, privileges, object). A test checks that the manual lists
/// each privilege.
pub const GRANTS: &[(&[Account], Flavor, &str, &str)] = &[
    (READERS, Flavor::Any, "REPLICATION CLIENT", "*.*"),
    (READERS, Flavor::Mariadb, "SELECT", "mysql.proc"),
    (READERS, Flavor::Mysql, "SHOW_ROUTINE", "*.*"),
    (CDC, Flavor::Any, "REPLICATION SLAVE, PROCESS", "*.*"),
    (CDC, Flavor::Mysql, "XA_RECOVER_ADMIN", "*.*"),
    (
        WRITERS,
        Flavor::Mysql,
        "XA_RECOVER_ADMIN, SESSION_VARIABLES_ADMIN",
        "*.*",
    ),
    (WRITERS, Flavor::Any, WRITE, "sterna.*"),
    (WRITERS, Flavor::Any, "ALL", "`sterna\\_%`.*"),
    (WRITERS, Flavor::Any, "SELECT (user, host)", "mysql.user"),
    (WRITERS, Flavor::Mariadb, "SET USER", "*.*"),
    (WRITERS, Flavor::Mariadb, "SELECT", "mysql.proc"),
    (
        WRITERS,
        Flavor::Mysql,
        "SET_ANY_DEFINER, SYSTEM_USER, SHOW_ROUTINE",
        "*.*",
    ),
    (WRITERS, Flavor::Any, "PROCESS", "*.*"),
    (WRITERS, Flavor::Mysql, "SELECT", "performance_schema.*"),
    (&[Cutover], Flavor::Any, "RELOAD", "*.*"),
    (
        READERS,
        Flavor::Any,
        "SELECT, SHOW VIEW, TRIGGER, EVENT",
        DATABASE,
    ),
    (CDC, Flavor::Mysql, "LOCK TABLES", DATABASE),
    (WRITERS, Flavor::Any, WRITE, DATABASE),
    (WRITERS, Flavor::Any, "CREATE TEMPORARY TABLES", DATABASE),
    (
        WRITERS,
        Flavor::Any,
        "CREATE VIEW, SHOW VIEW, TRIGGER, CREATE ROUTINE, ALTER ROUTINE, EXECUTE, EVENT",
        DATABASE,
    ),
];

/// Gives `account` its privileges for `database` on the server at `port`.
pub fn provision(port: u16, database: &str, account: Account) {
    let name = account.name();
    let hex = crate::oracle::hex(database.as_bytes());
    let query = format!(
        "SELECT COUNT(*), VERSION() FROM mysql.db WHERE user = '{name}' AND db = _utf8mb4 X'{hex}' LIMIT 1"
    );
    // A test may have stopped the server on purpose.
    let Ok(answer) = run(port, &query) else {
        return;
    };
    let Some(version) = answer.strip_prefix("0\t") else {
        return;
    };
    let server = if version.contains("MariaDB") {
        Flavor::Mariadb
    } else {
        Flavor::Mysql
    };
    let database = format!("`{}`.*", database.replace('`', "``"));
    let mut script = format!(
        "SET sql_log_bin = 0; SET SESSION TRANSACTION READ WRITE; \
         CREATE USER IF NOT EXISTS {name} IDENTIFIED BY '{ACCOUNT_PASSWORD}';"
    );
    for (accounts, flavor, privileges, object) in GRANTS {
        // MySQL 5.7 has the tables of both flavors, and the global privileges of neither.
        let applies = if version.starts_with("5.7.") {
            *object != "*.*"
        } else {
            *flavor == server
        };
        if accounts.contains(&account) && (*flavor == Flavor::Any || applies) {
            let object = object.replace(DATABASE, &database);
            script += &format!("GRANT {privileges} ON {object} TO {name};");
        }
    }
    if version.starts_with("8.0.") {
        script = script.replace("SET_ANY_DEFINER", "SET_USER_ID");
    }
    if let Err(error) = run(port, &script) {
        panic!("cannot create {name}; see harness::accounts::use_superuser: {error}");
    }
}

/// Runs statements as root. Returns the client's output, or its error output.
fn run(port: u16, sql: &str) -> Result<String, String> {
    let output = Command::new("mariadb")
        .args([
            "--no-defaults",
            "-h127.0.0.1",
            "-uroot",
            "-BN",
            "--connect-timeout=20",
        ])
        .args([
            "--default-character-set=utf8mb4",
            &format!("-P{port}"),
            "-e",
            sql,
        ])
        .output()
        .expect("the mariadb client runs");
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}
