//! Reads global server variables and the session's account name.

use super::error::Failed;
use super::session::Session;

/// Returns the value of a global variable, or `None` if the server does not have it.
pub async fn global(session: &mut Session, name: &str) -> Result<Option<String>, Failed> {
    let sql = format!("SHOW GLOBAL VARIABLES LIKE '{name}'");
    let row = session.row(&sql).await?;
    Ok(row.and_then(|row| row.into_iter().nth(1).flatten()))
}

/// Returns the session's account as `'user'@'host'`, for use in `GRANT` statements.
pub async fn grantee(session: &mut Session) -> Result<String, Failed> {
    let user = session.cell("SELECT CURRENT_USER()").await?;
    let user = user.unwrap_or_default();
    Ok(match user.rsplit_once('@') {
        Some((user, from)) => format!("{}@{}", quoted(user), quoted(from)),
        None => quoted(&user),
    })
}

/// Encloses a user or host name in single quotes.
fn quoted(words: &str) -> String {
    format!("'{}'", words.replace('\'', "''"))
}
