//! Finds, creates and drops Sterna's metadata tables on the target: the fence, the ledger and the
//! CDC checkpoints.
//!
//! They are in a database named `sterna` if privileges allow. Otherwise they are `sterna_fence`,
//! `sterna_ledger` and `sterna_follow` in the target database. `Books` manages their content.

use common::code::Code;

use super::error::Failed;
use super::quote::{ident, text};
use super::session::Session;
use crate::connector::Current;
use crate::connector::recovery::books::Books;

/// Names of the tables that Sterna may create in a user database.
pub const BESIDE: [&str; 4] = [
    "sterna_fence",
    "sterna_ledger",
    "sterna_follow",
    "sterna_gate",
];
/// Name of Sterna's metadata database on a target.
const DATABASE: &str = "sterna";
/// Definition of the ledger's `snapshot` column, which the first Sterna version did not create.
const SNAPSHOT: &str = "snapshot LONGTEXT CHARACTER SET utf8mb4 NULL";
const DUPLICATE_COLUMN: u16 = 1060;

fn apart() -> Books {
    Books {
        fence: format!("{}.{}", ident(DATABASE), ident("fence")),
        ledger: format!("{}.{}", ident(DATABASE), ident("ledger")),
        follow: format!("{}.{}", ident(DATABASE), ident("follow")),
        apart: true,
    }
}

fn beside(database: &str) -> Books {
    Books {
        fence: format!("{}.{}", ident(database), ident("sterna_fence")),
        ledger: format!("{}.{}", ident(database), ident("sterna_ledger")),
        follow: format!("{}.{}", ident(database), ident("sterna_follow")),
        apart: false,
    }
}

/// Locates the metadata tables. Returns `None` if they do not exist or the user cannot see them.
pub async fn find(session: &mut Session, database: &str) -> Result<Option<Books>, Failed> {
    // Query one database at a time. With two in one condition, the server scans all databases.
    for (place, names, books) in [
        (DATABASE, "'fence', 'ledger'", apart()),
        (
            database,
            "'sterna_fence', 'sterna_ledger'",
            beside(database),
        ),
    ] {
        let sql = format!(
            "SELECT 1 FROM information_schema.tables WHERE table_schema = {} AND table_name IN ({names})",
            text(place)
        );
        if session.rows(&sql).await?.len() == 2 {
            return Ok(Some(books));
        }
    }
    Ok(None)
}

/// Locates the metadata tables, creating or upgrading them if necessary.
pub async fn ensure(
    session: &mut Session,
    database: &str,
    current: &Current,
) -> Result<Books, Failed> {
    if let Some(books) = find(session, database).await? {
        complete(&books, session, current).await?;
        return Ok(books);
    }
    let sql = format!("CREATE DATABASE IF NOT EXISTS {}", ident(DATABASE));
    check(current).await?;
    let apart = match session.run(&sql).await {
        Ok(_) => create(apart(), session, current).await,
        Err(failed) => Err(failed),
    };
    match apart {
        Ok(books) => Ok(books),
        Err(failed) if failed.error.failure.code == Code::Privileges => {
            create(beside(database), session, current).await
        }
        Err(failed) => Err(failed),
    }
}

async fn create(books: Books, session: &mut Session, current: &Current) -> Result<Books, Failed> {
    let options = "ENGINE=InnoDB DEFAULT CHARACTER SET ascii COLLATE ascii_bin";
    check(current).await?;
    session
        .run(&format!(
            "CREATE TABLE IF NOT EXISTS {} (job CHAR(32) NOT NULL, unit VARCHAR(24) NOT NULL, \
             epoch INT UNSIGNED NOT NULL, n BIGINT NOT NULL, session BIGINT UNSIGNED NOT NULL, \
             session_start BIGINT UNSIGNED NOT NULL, PRIMARY KEY (job, unit)) {options}",
            books.fence
        ))
        .await?;
    check(current).await?;
    session
        .run(&format!(
            "CREATE TABLE IF NOT EXISTS {} (job CHAR(32) NOT NULL, part INT UNSIGNED NOT NULL, \
             epoch INT UNSIGNED NOT NULL, row_count BIGINT UNSIGNED NOT NULL, \
             byte_count BIGINT UNSIGNED NOT NULL, digest CHAR(32) NOT NULL, \
             {SNAPSHOT}, PRIMARY KEY (job, part)) {options}",
            books.ledger
        ))
        .await?;
    complete(&books, session, current).await?;
    Ok(books)
}

/// Adds the checkpoint table and the ledger's `snapshot` column if an older version did not create
/// them.
async fn complete(books: &Books, session: &mut Session, current: &Current) -> Result<(), Failed> {
    if !has_follow(session, books).await? {
        check(current).await?;
        session
            .run(&format!(
                "CREATE TABLE IF NOT EXISTS {} (job CHAR(32) CHARACTER SET ascii NOT NULL, \
                 lane INT UNSIGNED NOT NULL, mark LONGTEXT NOT NULL, PRIMARY KEY (job, lane)) \
                 ENGINE=InnoDB DEFAULT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin",
                books.follow
            ))
            .await?;
    }
    let snapshot = format!("SHOW COLUMNS FROM {} LIKE 'snapshot'", books.ledger);
    if session.row(&snapshot).await?.is_none() {
        check(current).await?;
        let add = format!("ALTER TABLE {} ADD COLUMN {SNAPSHOT}", books.ledger);
        match session.run(&add).await {
            // Another job may have added the column concurrently.
            Err(failed) if failed.number != DUPLICATE_COLUMN => return Err(failed),
            _ => {}
        }
    }
    Ok(())
}

async fn has_follow(session: &mut Session, books: &Books) -> Result<bool, Failed> {
    let (place, name) = if books.apart {
        (text(DATABASE), text("follow"))
    } else {
        ("DATABASE()".to_owned(), text("sterna_follow"))
    };
    let sql = format!(
        "SELECT 1 FROM information_schema.tables WHERE table_schema = {place} AND \
         table_name = {name}"
    );
    Ok(session.row(&sql).await?.is_some())
}

/// Drops the metadata tables and the `sterna` database unless another job uses them.
pub async fn drop(session: &mut Session, books: &Books) -> Result<(), Failed> {
    // Check before locking, because a pending table lock would stall running jobs.
    if !is_empty(session, &books.fence).await.unwrap_or(false) {
        return Ok(());
    }
    let mut tables = vec![&books.fence, &books.ledger];
    if has_follow(session, books).await? {
        tables.push(&books.follow);
    }
    let locks: Vec<String> = tables.iter().map(|name| format!("{name} WRITE")).collect();
    let lock = format!("LOCK TABLES {}", locks.join(", "));
    // If the lock fails, another job has just started using the tables.
    if session.run(&lock).await.is_err() {
        return Ok(());
    }
    let dropped = drop_if_empty(session, &tables).await;
    session.run("UNLOCK TABLES").await?;
    if !dropped? || !books.apart {
        return Ok(());
    }
    let count = format!(
        "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = {}",
        text(DATABASE)
    );
    if session.cell(&count).await?.as_deref() == Some("0") {
        // Without the DROP privilege, a harmless empty database remains.
        let drop = format!("DROP DATABASE IF EXISTS {}", ident(DATABASE));
        let _ = session.run(&drop).await;
    }
    Ok(())
}

/// Drops the tables if all are empty, and returns whether it did. The session must hold write locks
/// on them.
pub async fn drop_if_empty(session: &mut Session, tables: &[&String]) -> Result<bool, Failed> {
    for table in tables {
        if !is_empty(session, table).await? {
            return Ok(false);
        }
    }
    let names: Vec<&str> = tables.iter().map(|name| name.as_str()).collect();
    session
        .run(&format!("DROP TABLE {}", names.join(", ")))
        .await?;
    Ok(true)
}

async fn is_empty(session: &mut Session, table: &str) -> Result<bool, Failed> {
    let any = format!("SELECT 1 FROM {table} LIMIT 1");
    Ok(session.cell(&any).await?.is_none())
}

async fn check(current: &Current) -> Result<(), Failed> {
    let ours = current.still_ours().await;
    ours.map_err(|error| Failed { number: 0, error })
}
