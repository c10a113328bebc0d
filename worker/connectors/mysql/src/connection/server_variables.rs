//! Reads global server variables and the session's account name.

use super::session::{MysqlSession, SqlSession};
use crate::error::MysqlError;

/// Reads all global variables at once, for a short-lived session that checks many of them.
pub(crate) async fn cache_global_variables(session: &mut MysqlSession) -> Result<(), MysqlError> {
    let rows = match session.query_rows("SHOW GLOBAL VARIABLES").await {
        // Each check then reports the server's error for its own variable.
        Err(failed) if failed.number != 0 => return Ok(()),
        rows => rows?,
    };
    let pairs = rows.into_iter().filter_map(|row| {
        let mut cells = row.into_iter();
        cells.next()?.zip(cells.next()?)
    });
    session.global_variables = Some(pairs.collect());
    Ok(())
}

/// Returns the value of a global variable, or `None` if the server does not have it.
pub(crate) async fn global_variable(
    session: &mut MysqlSession,
    name: &str,
) -> Result<Option<String>, MysqlError> {
    if let Some(variables) = &session.global_variables {
        return Ok(variables.get(name).cloned());
    }
    let sql = format!("SHOW GLOBAL VARIABLES LIKE '{name}'");
    let row = session.query_row(&sql).await?;
    Ok(row.and_then(|row| row.into_iter().nth(1).flatten()))
}

/// Returns the session's account as `'user'@'host'`, for use in `GRANT` statements.
pub(crate) async fn current_account(session: &mut dyn SqlSession) -> Result<String, MysqlError> {
    let user = session.query_value("SELECT CURRENT_USER()").await?;
    let user = user.unwrap_or_default();
    Ok(match user.rsplit_once('@') {
        Some((user, from)) => format!("{}@{}", quote_account_part(user), quote_account_part(from)),
        None => quote_account_part(&user),
    })
}

/// Encloses a user or host name in single quotes.
fn quote_account_part(words: &str) -> String {
    format!("'{}'", words.replace('\'', "''"))
}

/// Makes the server abort each later query of the session after `limit`.
pub(crate) async fn limit_query_time(
    session: &mut dyn SqlSession,
    limit: std::time::Duration,
) -> Result<(), MysqlError> {
    let sql = if session.info().mariadb {
        format!(
            "SET SESSION max_statement_time = {:.3}",
            limit.as_secs_f64()
        )
    } else {
        format!("SET SESSION max_execution_time = {}", limit.as_millis())
    };
    session.query_rows(&sql).await?;
    Ok(())
}
