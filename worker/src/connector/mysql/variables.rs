//! What a session is told of its server and of itself, one thing at a time.

use super::error::Failed;
use super::session::Session;

/// A variable's global value; None = the server doesn't have it.
pub async fn global(session: &mut Session, name: &str) -> Result<Option<String>, Failed> {
    let sql = format!("SHOW GLOBAL VARIABLES LIKE '{name}'");
    let row = session.row(&sql).await?;
    Ok(row.and_then(|row| row.into_iter().nth(1).flatten()))
}

/// The user of the session, as GRANT writes it.
pub async fn grantee(session: &mut Session) -> Result<String, Failed> {
    let user = session.cell("SELECT CURRENT_USER()").await?;
    let user = user.unwrap_or_default();
    Ok(match user.rsplit_once('@') {
        Some((user, from)) => format!("{}@{}", quoted(user), quoted(from)),
        None => quoted(&user),
    })
}

/// As people write it.
fn quoted(words: &str) -> String {
    format!("'{}'", words.replace('\'', "''"))
}
